//! The packed forms at each length where their bytes change, and with each of their statements made false.

use super::PackedForm::{Intset, Listpack, Ziplist, Zipmap};
use super::*;

fn read(form: PackedForm, bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut items, mut all) = (PackedItems::new(form, bytes)?, Vec::new());
    while !items.is_done() {
        all.push(items.item()?.into_owned());
    }
    Some(all)
}

fn texts(all: &[impl ToString]) -> Option<Vec<Vec<u8>>> {
    Some(all.iter().map(|it| it.to_string().into_bytes()).collect())
}

fn listpack(count: u16, items: &[u8]) -> Vec<u8> {
    [&(items.len() as u32 + 7).to_le_bytes()[..], &count.to_le_bytes(), items, &[END]].concat()
}

/// The items come with their heads, but without the length of the one before.
fn ziplist(items: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let (mut body, mut tail) = (Vec::new(), 0);
    for item in items {
        let previous = body.len() - std::mem::replace(&mut tail, body.len());
        body.extend(old_length(previous));
        body.extend(item.as_ref());
    }
    let [bytes, tail] = [body.len() + 11, tail + 10].map(|number| (number as u32).to_le_bytes());
    [&bytes[..], &tail, &(items.len().min(65_535) as u16).to_le_bytes(), &body, &[END]].concat()
}

fn old_length(len: usize) -> Vec<u8> {
    if len < 254 { vec![len as u8] } else { [&[254][..], &(len as u32).to_le_bytes()].concat() }
}

/// The bytes are those of Redis 7.0 and of Valkey 9.1.
#[test]
fn the_two_forms_of_a_back_length_differ_at_three_lengths() {
    for (len, shortest, is_padded) in [
        (1, &b"\x01"[..], false),
        (127, b"\x7f", false),
        (128, b"\x01\x80", false),
        (16_382, b"\x7f\xfe", false),
        (16_383, b"\x7f\xff", true),
        (16_384, b"\x01\x80\x80", false),
        (2_097_150, b"\x7f\xff\xfe", false),
        (2_097_151, b"\x7f\xff\xff", true),
        (2_097_152, b"\x01\x80\x80\x80", false),
        (268_435_454, b"\x7f\xff\xff\xfe", false),
        (268_435_455, b"\x7f\xff\xff\xff", true),
        (268_435_456, b"\x01\x80\x80\x80\x80", false),
    ] {
        let padded = if is_padded { [&[0, 0xFF], &shortest[1..]].concat() } else { shortest.to_vec() };
        assert_eq!(BackLength::Shortest.bytes(len).collect::<Vec<_>>(), shortest, "{len}");
        assert_eq!(BackLength::Padded.bytes(len).collect::<Vec<_>>(), padded, "{len}");
    }
}

#[test]
fn a_listpack_is_read_in_both_forms() {
    for len in
        [0, 63, 125, 4095, 16_378, 2_097_146].into_iter().flat_map(|edge: usize| edge.saturating_sub(1)..edge + 3)
    {
        for form in [BackLength::Padded, BackLength::Shortest] {
            let (mut draft, items) = (ListpackDraft::new(form), vec![vec![0; len], b"y".to_vec(), vec![END; len]]);
            items.iter().for_each(|item| draft.string(item));
            assert_eq!(draft.is_disputed, [16_378, 2_097_146].contains(&len));
            assert!(read(Listpack, &draft.finish()) == Some(items), "{len} {form:?}");
        }
    }
}

#[test]
fn the_lowest_and_the_highest_number_of_each_width_are_read() {
    let of_listpack: [&[u8]; 3] = [
        b"\x00\x01\x7f\x01\xd0\x00\x02\xcf\xff\x02\xf1\x00\x80\x03\xf1\xff\x7f\x03",
        b"\xf2\0\0\x80\x04\xf2\xff\xff\x7f\x04\xf3\0\0\0\x80\x05\xf3\xff\xff\xff\x7f\x05",
        b"\xf4\0\0\0\0\0\0\0\x80\x09\xf4\xff\xff\xff\xff\xff\xff\xff\x7f\x09",
    ];
    let ends = |bits: u32| [i64::MIN >> (64 - bits), i64::MAX >> (64 - bits)];
    let expected = [[0, 127], ends(13), ends(16), ends(24), ends(32), ends(64)];
    assert_eq!(read(Listpack, &listpack(12, &of_listpack.concat())), texts(expected.as_flattened()));

    assert_eq!(read(Ziplist, &ziplist(&[b"\xf1", b"\xfd"])), texts(&[0, 12]));
    for (head, width) in [(0xFE, 1), (0xC0, 2), (0xF0, 3), (0xD0, 4), (0xE0, 8)] {
        let numbers = ends(8 * width as u32);
        let bytes = numbers.map(|number| number.to_le_bytes()[..width].to_vec());
        assert_eq!(read(Ziplist, &ziplist(&bytes.clone().map(|it| [vec![head], it].concat()))), texts(&numbers));
        let intset = [&[width as u8, 0, 0, 0, 2, 0, 0, 0][..], &bytes.concat()].concat();
        assert_eq!(read(Intset, &intset), texts(&numbers).filter(|_| width % 2 == 0));
    }
}

#[test]
fn ziplists_and_zipmaps_are_read_at_each_edge_of_their_lengths() {
    for len in (62..66).chain(248..257).chain(16_382..16_386) {
        let (head, item) = match len {
            ..64 => (vec![len as u8], vec![END; len]),
            64..16_384 => ((0x4000 | len as u16).to_be_bytes().to_vec(), vec![END; len]),
            _ => ([&[0x80][..], &(len as u32).to_be_bytes()].concat(), vec![END; len]),
        };
        let (packed, expected) = ([&head[..], &item].concat(), Some(vec![item.clone(), item.clone()]));
        assert!(read(Ziplist, &ziplist(&[&packed, &packed])) == expected, "{len}");
        let zipmap = [&[1][..], &old_length(len), &item, &old_length(len), &[2], &item, b"..\xff"].concat();
        assert!(read(Zipmap, &zipmap) == expected, "{len}");
    }
    // The item before has shrunk, and its length has kept five bytes.
    assert_eq!(read(Ziplist, b"\x13\0\0\0\x0c\0\0\0\x02\0\0\xf2\xfe\x02\0\0\0\xf3\xff"), texts(&[1, 2]));
}

#[test]
fn the_highest_count_stands_for_any_number_of_items() {
    for count in [65_534, 65_535, 65_536] {
        let mut draft = ListpackDraft::default();
        (0..count).for_each(|_| draft.number(1));
        let bytes = draft.finish();
        assert_eq!(bytes, listpack(count.min(65_535) as u16, &b"\x01\x01".repeat(count)));
        assert_eq!(read(Listpack, &bytes).unwrap().len(), count);
        assert_eq!(read(Ziplist, &ziplist(&vec![b"\xf2"; count])).unwrap().len(), count);
    }
    for count in [253, 254, 255] {
        let zipmap = [&[count.min(254) as u8][..], &b"\0\0\0".repeat(count), &[END]].concat();
        assert_eq!(read(Zipmap, &zipmap).unwrap().len(), 2 * count);
    }
    // A server does not count again when it removes items.
    assert_eq!(read(Listpack, &listpack(65_535, b"\x01\x01")), texts(&[1]));
    assert_eq!(read(Ziplist, b"\x0d\0\0\0\x0a\0\0\0\xff\xff\0\xf2\xff"), texts(&[1]));
    assert_eq!(read(Zipmap, b"\xfe\x01f\x01\0v\xff"), texts(&["f", "v"]));
}

/// The strings are `x` and `y`. Every other byte says something about the structure.
#[test]
fn no_byte_of_a_structure_can_change_unnoticed() {
    for (form, sound) in [
        (Listpack, listpack(2, b"\x81x\x02\x81y\x02")),
        (Listpack, listpack(0, b"")),
        (Ziplist, ziplist(&[b"\x01x", b"\x01y"])),
        (Ziplist, ziplist(&[b""; 0])),
        (Zipmap, b"\x01\x01x\x01\0y\xff".to_vec()),
        (Intset, b"\x02\0\0\0\x02\0\0\0xxyy".to_vec()),
    ] {
        assert!(read(form, &sound).is_some());
        assert_eq!(read(form, &[&sound[..], &[END]].concat()), None, "{form:?} with a byte more");
        for at in 0..sound.len() {
            assert_eq!(read(form, &sound[..at]), None, "{form:?} cut at {at}");
            for change in [1, 2, 255].into_iter().filter(|_| !b"xy".contains(&sound[at])) {
                let mut bytes = sound.clone();
                bytes[at] = bytes[at].wrapping_add(change);
                assert_eq!(read(form, &bytes), None, "{form:?} {bytes:?}");
            }
        }
    }
}

#[test]
fn what_no_server_writes_is_refused() {
    for (what, form, bytes) in [
        ("a padded length that nobody pads", Listpack, &listpack(1, b"\x01\x00\x81")[..]),
        ("an end before the end", Listpack, &listpack(65_535, b"\x01\x01\xff\x01")),
        ("an unknown encoding", Listpack, &listpack(1, b"\xf5\x01")),
        ("numbers out of order", Intset, b"\x02\0\0\0\x02\0\0\0\x01\0\xff\xff"),
        ("a number twice", Intset, b"\x02\0\0\0\x02\0\0\0\x01\0\x01\0"),
        ("a short length in five bytes", Zipmap, b"\x01\xfe\x01\0\0\0f\x01\0v\xff"),
    ] {
        assert_eq!(read(form, bytes), None, "{what}");
    }
}
