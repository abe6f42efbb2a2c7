//! Reads files that Redis and Valkey have written, files of other versions made here, and damaged ones.
//!
//! The files in `golden/` have the same content as far as their server allows: strings in every form, one in database
//! 3, one with an expiry, and a key of each other type.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::collection::{CollectionKind, Element};
use crate::command::testing::Console;
use crate::database::Database;

type Strings = BTreeMap<(u64, String), (String, Millis)>;

/// All strings, the number of other things by kind, and the error that ended the reading.
fn read(bytes: &[u8]) -> (Strings, BTreeMap<&'static str, usize>, Option<RdbError>) {
    let (mut strings, mut others) = (Strings::new(), BTreeMap::new());
    let mut reader = match RdbReader::new(bytes) {
        Ok(reader) => reader,
        Err(error) => return (strings, others, Some(error)),
    };
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    loop {
        match reader.next_item() {
            Ok(Some(RdbItem::String { database, key, value, expires_at })) => {
                strings.insert((database, text(key)), (text(value), expires_at));
            }
            Ok(Some(RdbItem::Other { kind, .. })) => *others.entry(kind).or_default() += 1,
            Ok(None) => {
                assert_eq!(reader.position(), bytes.len() as u64);
                return (strings, others, None);
            }
            Err(error) => return (strings, others, Some(error)),
        }
    }
}

const GOLDEN: [(&str, &[u8], RdbFormat); 5] = [
    ("Redis 6.2", include_bytes!("golden/redis-6.2.rdb"), RdbFormat { valkey: false, version: 9 }),
    ("Redis 7.0", include_bytes!("golden/redis-7.0.rdb"), RdbFormat { valkey: false, version: 10 }),
    ("Redis 8.8", include_bytes!("golden/redis-8.8.rdb"), RdbFormat { valkey: false, version: 14 }),
    ("Valkey 8.1", include_bytes!("golden/valkey-8.1.rdb"), RdbFormat { valkey: false, version: 11 }),
    ("Valkey 9.1", include_bytes!("golden/valkey-9.1.rdb"), RdbFormat { valkey: true, version: 80 }),
];

#[test]
fn files_of_real_servers_are_read() {
    let expected = [
        (0, "plain", "hello", 0),
        (0, "number", "12345", 0),
        (0, "negative", "-7", 0),
        (0, "large", "2000000000", 0),
        (0, "repeated", &"a".repeat(68), 0),
        (0, "timed", "soon", 4_102_444_800_000),
        (0, "empty", "", 0),
        (3, "other", "in three", 0),
    ];
    let expected: Strings = expected
        .into_iter()
        .map(|(database, key, value, expiry)| ((database, key.to_owned()), (value.to_owned(), expiry)))
        .collect();
    for (name, bytes, format) in GOLDEN {
        assert_eq!(RdbReader::new(bytes).unwrap().format(), format, "{name}");
        let (strings, mut others, error) = read(bytes);
        assert!(error.is_none(), "{name}: {error:?}");
        assert_eq!(strings, expected, "{name}");
        // Redis 6.2 has no functions.
        assert_eq!(others.remove("function libraries"), (format.version > 9).then_some(1), "{name}");
        let expected = [("hashes", 1), ("lists", 1), ("sets", 2), ("sorted sets", 1), ("streams", 1)];
        assert_eq!(others.into_iter().collect::<Vec<_>>(), expected, "{name}");
    }
}

#[test]
fn the_producers_that_a_stream_loses_are_named_behind_it() {
    // Redis 8.8 after `XADD s IDMP p i * f v`.
    let stream = b"\x1b\x01\x73\x01\x10\0\0\x01\xa2\xbf\x55\x50\xcb\0\0\0\0\0\0\0\0\x1d\x1d\0\0\0\x0a\0\x01\x01\0\
        \x01\x01\x01\x81\x66\x02\0\x01\x02\x01\0\x01\0\x01\x81\x76\x02\x04\x01\xff\x01\x81\0\0\x01\xa2\
        \xbf\x55\x50\xcb\0\x81\0\0\x01\xa2\xbf\x55\x50\xcb\0\0\0\x01\0\x40\x64\x40\x64\x01\x01\x70\x01\
        \x01\x69\x81\0\0\x01\xa2\xbf\x55\x50\xcb\0\x01\0";
    let bytes = file(b"REDIS0014", &[stream]);
    let mut reader = RdbReader::new(&bytes[..]).unwrap();
    let found = std::iter::from_fn(|| reader.next_entry(1).unwrap()).map(|entry| entry.value.err());
    assert_eq!(found.collect::<Vec<_>>(), [None, Some("lists of idempotent producers of streams")]);
}

/// A file with its checksum.
fn file(head: &[u8], body: &[&[u8]]) -> Vec<u8> {
    let mut bytes = [head, &body.concat(), &[255]].concat();
    if !head.starts_with(b"REDIS000") || head[8] >= b'5' {
        let sum = crc64(0, &bytes);
        bytes.extend_from_slice(&sum.to_le_bytes());
    }
    bytes
}

#[test]
fn the_oldest_versions_have_seconds_and_no_checksum() {
    for version in 1..=4 {
        let head = format!("REDIS000{version}");
        let body: [&[u8]; 4] = [b"\xfe\x00", b"\xfd\x40\xe2\x01\x00", b"\x00\x01k\x01v", b"\x09\x01h\x02\x00\xff"];
        let (strings, others, error) = read(&file(head.as_bytes(), &body));
        assert!(error.is_none(), "{error:?}");
        assert_eq!(strings[&(0, "k".to_owned())], ("v".to_owned(), 123_456_000));
        assert_eq!(others["hashes"], 1);
    }
}

/// Everything that servers write which none of the files above has.
#[test]
fn rare_parts_are_skipped() {
    let expiring = [&b"\x18\x01a"[..], &[0; 8], b"\x01\x05\x01f\x01v"].concat();
    let packed = [&b"\x19\x01b"[..], &[0; 8], b"\x02xx"].concat();
    let parts: [&[u8]; 17] = [
        b"\xfa\x09redis-ver\x057.4.0",
        b"\xf7\x05\x02\x02\x02\x07\x05\x02ab\x00",
        b"\xfe\x01\xfb\x05\x01",
        b"\xf4\x01\x02\x03",
        b"\xf3\x01spec\x02\x05\x00",
        b"\xf8\x0a\x00\x01k\x01v",
        b"\xf9\x0a\x00\x01l\x01v",
        &expiring,
        &packed,
        b"\x01\x01c\x02\x01x\xc0\x05",
        b"\x03\x01d\x03\x01x\x031.5\x01y\xfe\x01z\xff",
        b"\x04\x01e\x01\x01x\x01y",
        b"\x07\x01f\x05\x01\x01\x03abcd\x04abcdefgh\x05\x01s\x00",
        b"\x0e\x01g\x01\x02zz",
        b"\x12\x01h\x02\x01\x01x\x02\xc3\x02\x02\x00x",
        b"\x14\x01i\x02zz",
        b"\xfe\x0f\x00\x01m\xc3\x03\x02\x01no",
    ];
    let (strings, others, error) = read(&file(b"REDIS0012", &parts));
    assert!(error.is_none(), "{error:?}");
    let keys: Vec<_> = strings.keys().map(|(database, key)| (*database, key.as_str())).collect();
    assert_eq!(keys, [(1, "k"), (1, "l"), (15, "m")]);
    assert_eq!(others.values().sum::<usize>(), 11, "{others:?}");
    assert_eq!((others["states of modules"], others["notes of modules about keys"]), (1, 1));
}

#[test]
fn the_newest_types_of_each_family_are_skipped() {
    let last: &[u8] = b"\x00\x01k\x01v";
    let redis: [&[u8]; 11] = [
        // Two arrays of Redis 8.8: with each form of element, and with a place for the next one.
        b"\x1c\x01a\x04\x00\x00\x00\x02ab\x01\x01\x01\0\0\0\0\0\0\0\x02\x02\0\0\0\0\0\0\xf8?\x80\0\x0fB@\x03\x01z",
        b"\x1c\x01b\x01\x01\x00\x00\x03\x01x",
        b"\x16\x01c\x01\x05\x01f\x01v",
        b"\x17\x01d\x02xx",
        b"\xf2\x07\x02\x01f\x01g",
        b"\x1d\x01e\x01\x01\x01f\x02xx",
        b"\x1e\x01f\x02xx",
        b"\x1f\x01g\x00\x0a\x0a\0\0\0\x01\0\x81f\x02\xff\x01v",
        b"\x20\x01h\x07\x01v\x01w",
        b"\xfa\x03lua\x08return 1",
        last,
    ];
    let valkey: [&[u8]; 3] = [b"\xf3\x03job\x02\x00\x05\x07\x09", b"\x16\x01h\x01\x01f\x01v12345678", last];
    for (bytes, expected) in [
        (file(b"REDIS0015", &redis), &[("arrays", 2), ("hashes", 6), ("scripts", 1)][..]),
        (file(b"VALKEY080", &valkey), &[("hashes", 1), ("unfinished imports of slots", 1)]),
    ] {
        let (strings, others, error) = read(&bytes);
        assert!(error.is_none() && strings.len() == 1, "{error:?}");
        assert_eq!(others.into_iter().collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_key_that_redis_protects_from_eviction_is_read_with_its_expiry() {
    let marked: [&[u8]; 2] = [b"\xfc\x09\0\0\0\0\0\0\0\xf1\x00\x01a\x01v", b"\x00\x01b\x01w"];
    let (strings, others, error) = read(&file(b"REDIS0017", &marked));
    assert!(error.is_none(), "{error:?}");
    assert_eq!(Vec::from_iter(strings.into_values()), [("v".into(), 9), ("w".into(), 0)]);
    assert_eq!(Vec::from_iter(others), [("marks that protect keys from eviction", 1)]);
    let summed = b"\xf1\x00\x01v\x11\0";
    let payload = [&summed[..], &crc64(0, summed).to_le_bytes()].concat();
    assert_eq!(DumpPayload::open(&payload).unwrap().value(0, 9).unwrap().string(), Some(&b"v"[..]));
}

#[test]
fn a_reader_tells_what_is_not_in_an_item() {
    let parts: [&[u8]; 7] = [
        b"\xfa\x0erepl-stream-db\xc0\x05\xfa\x08aof-base\xc0\x01\xfe\x02",
        b"\xfc\x09\0\0\0\0\0\0\0\x00\x01a\x04long",
        b"\x00\x01b\xc3\x05\x04\x03long",
        b"\x00\x01c\xc1\xe8\x03",
        // An expiry is still that of its key when something else is returned between them.
        b"\xfc\x07\0\0\0\0\0\0\0\xf3\x01spec\x00",
        b"\x00\x01d\x03fit",
        b"\xfc\0\0\0\0\0\0\0\0\x00\x01e\x00",
    ];
    let bytes = [&file(b"REDIS0013", &parts)[..], b"rest"].concat();
    let mut reader = RdbReader::new(&bytes[..]).unwrap();
    reader.skip_values_above(3);
    for (key, expires_at) in [(b"a", 9), (b"b", 0), (b"c", 0)] {
        let entry = reader.next_entry(0).unwrap().unwrap();
        assert_eq!(
            (entry.database, &entry.key[..], entry.expires_at, entry.value.err()),
            (2, &key[..], expires_at, Some(LONG_VALUES))
        );
    }
    assert_eq!((reader.stream_database(), reader.begins_log()), (Some(5), true));
    assert!(matches!(reader.next_item(), Ok(Some(RdbItem::Other { .. }))));
    assert!(matches!(reader.next_item(), Ok(Some(RdbItem::String { expires_at: 7, .. }))));
    assert!(matches!(reader.next_item(), Ok(Some(RdbItem::String { expires_at: 1, .. }))), "1970 is not never");
    assert_eq!(reader.next_item().unwrap(), None);
    assert_eq!(reader.into_rest(), b"rest");
}

fn collections(bytes: &[u8]) -> Result<BTreeMap<Vec<u8>, WholeValue>, RdbError> {
    let (mut reader, mut all) = (RdbReader::new(bytes)?, BTreeMap::new());
    reader.refuse_collections_above(1 << 16);
    while let Some(RdbEntry { key, value, .. }) = reader.next_entry(1)? {
        all.extend(value.ok().filter(|value| value.collection().is_some()).map(|value| (key, value)));
    }
    Ok(all)
}

#[test]
fn collections_of_real_servers_agree_and_are_written_again() {
    let oldest = collections(GOLDEN[0].1).unwrap();
    for (name, bytes, _) in GOLDEN {
        let all = collections(bytes).unwrap();
        assert_eq!(all.len(), 6, "{name}");
        for (key, value) in all {
            let new = value.collection().unwrap();
            // That file has other collections, and hashes and streams have times.
            if name != "Redis 8.8" && !matches!(new.kind(), CollectionKind::Hash | CollectionKind::Stream) {
                assert_eq!(oldest[&key].collection(), Some(new), "{name}");
            }
            for dialect in [RdbDialect::Redis74, RdbDialect::Valkey9] {
                let written = |value: &WholeValue| {
                    let mut bytes = Vec::new();
                    let mut writer = RdbWriter::new(&mut bytes, dialect);
                    writer.write(Database::FIRST, &key, value, 0).and_then(|()| writer.finish()).unwrap();
                    bytes
                };
                let again = &collections(&written(&value)).unwrap()[&key];
                assert_eq!(written(again), written(&value), "{name}");
                // The consumers of a stream may get other numbers.
                let again = again.collection().unwrap();
                assert!(again == new || new.kind() == CollectionKind::Stream && again.len() == new.len(), "{name}");
            }
        }
    }
}

#[test]
fn rare_encodings_of_a_hash_are_read() {
    for (body, deadline) in [
        (&b"\x09\x01h\x09\x01\x01f\x01\x02vxx\xff"[..], 0),
        (b"\x16\x01h\x01\x09\x01f\x01v", 9),
        (b"\x17\x01h\x0f\x0f\0\0\0\x03\0\x81f\x02\x81v\x02\x09\x01\xff", 9),
        (b"\x18\x01h\x07\0\0\0\0\0\0\0\x01\x03\x01f\x01v", 9),
        (b"\xf2\x07\x01\x01f\x1e\x01h\x0c\x0c\0\0\0\x02\0\x07\x01\x81v\x02\xff", 0),
        (b"\x1f\x01h\x01\x01\x01f\x01v", 0),
        (b"\xf2\x07\x01\x01f\x20\x01h\x07\x01v", 0),
    ] {
        let all = collections(&file(b"REDIS0015", &[body])).unwrap();
        assert!(
            all[&b"h"[..]].collection().unwrap().iter().eq([Element::pair(b"f", b"v").until(deadline)]),
            "{body:?}"
        );
    }
}

#[test]
fn damaged_and_endless_collections_are_refused() {
    for body in
        [&b"\x02\x01k\x02\x01a\x01a"[..], b"\x03\x01k\x01\x01a\x03nan", b"\x14\x01k\x08\x08\0\0\0\x01\0\x85\xff"]
    {
        assert!(matches!(collections(&file(b"REDIS0012", &[body])), Err(RdbError::Damaged { .. })), "{body:?}");
    }
    let endless = file(b"REDIS0012", &[b"\x01\x01k\x80\xff\0\0\0", &[60; 1 << 17]]);
    assert!(matches!(collections(&endless), Err(RdbError::TooLong { .. })));
}

fn is_damaged(head: &[u8], body: &[u8]) -> bool {
    matches!(collections(&file(head, &[body])), Err(RdbError::Damaged { .. }))
}

#[test]
fn values_that_contradict_themselves_are_refused() {
    for (what, body) in [
        ("a field twice", &b"\x04\x01k\x02\x01f\x01v\x01f\x01w"[..]),
        ("a member twice, once as a number", b"\x14\x01k\x0c\x0c\0\0\0\x02\0\x01\x01\x811\x02\xff"),
        ("a scored member twice", b"\x03\x01k\x02\x01a\x011\x01a\x012"),
        ("a field without a value", b"\x10\x01k\x09\x09\0\0\0\x01\0\x01\x01\xff"),
        ("a member without a score", b"\x11\x01k\x09\x09\0\0\0\x01\0\x01\x01\xff"),
        ("NaN in bits", b"\x05\x01k\x01\x01a\0\0\0\0\0\0\xf8\x7f"),
        ("NaN as a length", b"\x03\x01k\x01\x01a\xfd"),
        ("a node of a list of no known kind", b"\x12\x01k\x01\x03\x01a"),
        ("a negative deadline", b"\x17\x01k\x0e\x0e\0\0\0\x03\0\x01\x01\x01\x01\xdf\xff\x02\xff"),
        ("a deadline beyond 48 bits", b"\x18\x01k\xff\xff\xff\xff\xff\xff\0\0\x01\x02\x01f\x01v"),
        ("a template twice", b"\xf2\x07\x01\x01f\xf2\x07\x01\x01g"),
        ("names of no known form", b"\x1f\x01k\x02\x01\x01f\x01v"),
        ("LZF that gives too little", b"\x00\x01k\xc3\x02\x02\x00a"),
        ("LZF that gives too much", b"\x00\x01k\xc3\x04\x03\x00a\x20\x00"),
        ("LZF that repeats what is not there", b"\x00\x01k\xc3\x04\x04\x00a\x20\x01"),
        ("4 GiB of LZF for one byte", b"\x00\x01k\xc3\x80\xff\xff\xff\xff\x01\x00a"),
    ] {
        assert!(is_damaged(b"REDIS0015", body), "{what}");
    }
    assert!(is_damaged(b"VALKEY080", &[&b"\x16\x01k\x01\x01f\x01v"[..], &(-2i64).to_le_bytes()].concat()));
}

/// A stream of one block with the base 5-0, whose items are these numbers. `rest` follows the block.
fn stream(items: &[i64], rest: &[&[u8]]) -> Vec<u8> {
    let (mut out, mut block) = (write::RdbOutput(b"\x13\x01k\x01".to_vec()), packed::ListpackDraft::default());
    items.iter().for_each(|item| block.number(*item));
    out.string(&(5u128 << 64).to_be_bytes());
    out.string(&block.finish());
    [out.0, rest.concat()].concat()
}

#[test]
fn a_stream_that_contradicts_itself_is_refused() {
    // The head with its one field; 5-0 with that field; 6-0, deleted; 7-0 with a field of its own.
    let items = [2, 1, 1, 9, 0, /**/ 2, 0, 0, 9, 4, /**/ 3, 1, 0, 9, 4, /**/ 0, 2, 0, 1, 8, 9, 6];
    // The length; the last, the first and the highest deleted ID; the entries ever added.
    let counters: &[u8] = b"\x02\x07\0\x05\0\x06\0\x03";
    let (id, time) = (&(5u128 << 64).to_be_bytes()[..], &[0; 8][..]);
    let (pending, owner, idle) =
        ([id, time, b"\x01"].concat(), [b"\x01a", time, b"\x01", id].concat(), [b"\x01b", time, b"\0"].concat());
    let with_group = |parts: &[&[u8]]| stream(&items, &[counters, b"\x01\x01g\x05\0\x01", &parts.concat()]);
    let sound = with_group(&[b"\x01", &pending, b"\x02", &owner, &idle]);
    assert_eq!(collections(&file(b"REDIS0010", &[&sound])).unwrap().len(), 1);

    for (what, at, wrong) in [
        ("too few live entries", 0, 3),
        ("too many live entries", 0, 1),
        ("too few deleted entries", 1, 2),
        ("too many deleted entries", 1, 0),
        ("a negative number of fields", 2, -1),
        ("no end of the head", 4, 1),
        ("an unknown flag", 5, 6),
        ("the ID 0-0", 6, -5),
        ("a wrong count behind shared fields", 9, 5),
        ("a wrong count behind a deleted entry", 14, 3),
        ("an ID twice", 16, 0),
        ("a wrong count behind own fields", 21, 4),
    ] {
        let mut items = items;
        items[at] = wrong;
        assert!(is_damaged(b"REDIS0010", &stream(&items, &[counters, b"\0"])), "{what}");
    }
    for (what, body) in [
        ("a wrong length", stream(&items, &[b"\x03\x07\0\x05\0\x06\0\x03\0"])),
        ("an entry above the last ID", stream(&items, &[b"\x02\x06\0\x05\0\x06\0\x03\0"])),
        ("more entries than were added", stream(&items, &[b"\x02\x07\0\x05\0\x06\0\x01\0"])),
        ("a pending entry twice", with_group(&[b"\x02", &pending, &pending, b"\x01", &owner])),
        ("a pending entry without an owner", with_group(&[b"\x01", &pending, b"\x01", &idle])),
        ("an owned entry that is not pending", with_group(&[b"\0\x01", &owner])),
        ("a consumer twice", with_group(&[b"\0\x02", &idle, &idle])),
    ] {
        assert!(is_damaged(b"REDIS0010", &body), "{what}");
    }
}

#[test]
fn a_key_that_is_too_long_to_be_read_hides_no_other() {
    let long = b"\xfc\x09\0\0\0\0\0\0\0\x00\xc3\x02\x80\x20\0\0\x01..\x01v";
    let (strings, others, error) = read(&file(b"REDIS0010", &[long, b"\x00\x01k\x01v"]));
    assert!(error.is_none(), "{error:?}");
    assert_eq!((strings[&(0, "k".to_owned())].1, others["keys that are longer than 512 MiB"]), (0, 1));
}

#[test]
fn a_long_element_has_a_part_of_its_own() {
    let mut draft = CollectionDraft::new(Collection::new(CollectionKind::List, 1));
    [&b"a"[..], &[0; 300_000], b"b"].into_iter().for_each(|item| _ = draft.put(Element::plain(item)));
    assert_eq!(WholeValue::Collection(draft.into_collection()).parts(0, usize::MAX).count(), 3);
}

#[test]
fn parts_count_only_in_their_order_and_of_one_version() {
    let list = &collections(&file(b"REDIS0010", &[b"\x01\x01k\x03\x01a\x01b\x01c"])).unwrap()[&b"k"[..]];
    let (mut console, mut parts) = (Console::new(), list.parts(2_000_000, 1).collect::<Vec<_>>());
    for (nth, reply) in [(1, "ERR"), (0, "OK"), (0, "(nil)"), (2, "ERR"), (1, "OK"), (1, "ERR"), (2, "OK")] {
        let (front, back) = parts[nth].split_at(5);
        assert!(console.run_args(&[b"restorepart", b"k", b"nx", front, back]).starts_with(reply), "{nth} {reply}");
    }
    console.script("lrange k 0 -1 => [\"a\", \"b\", \"c\"]\n ttl k => (integer) 1000");
    let join =
        |parts: &[Vec<u8>]| join_parts::<()>(parts[0].clone(), 1, |start| Ok(parts.get(start).cloned())).unwrap();
    assert_eq!(join(&parts).unwrap().0.collection(), list.collection());
    parts[2][9] ^= 1;
    assert!(join(&parts).is_none());
}

#[test]
fn a_file_that_cannot_be_read_says_why() {
    let (_, whole, _) = GOLDEN[1];
    for cut in 0..whole.len() {
        match read(&whole[..cut]).2 {
            Some(RdbError::Foreign) => assert!(cut < 9),
            Some(RdbError::Short { position }) => assert!(position <= cut as u64),
            other => panic!("cut at {cut}: {other:?}"),
        }
    }
    let mut damaged = whole.to_vec();
    let last = damaged.len() - 1;
    damaged[last] ^= 1;
    let error = read(&damaged).2.unwrap();
    assert!(error.to_string().ends_with("its checksum is wrong"), "{error}");
    // A server that was told not to compute it writes 0.
    damaged[last - 7..].fill(0);
    assert!(read(&damaged).2.is_none());
    for foreign in [&b""[..], b"PK\x03\x04 and more", b"REDIS00x1 and more", b"*1\r\n$4\r\nPING\r\n"] {
        assert!(matches!(read(foreign).2, Some(RdbError::Foreign)), "{foreign:?}");
    }
    let newer = file(b"REDIS0099", &[b"\x00\x01k\x01v", b"\x63\x01l\x01v"]);
    let (strings, _, error) = read(&newer);
    assert!(strings.len() == 1 && matches!(error, Some(RdbError::Unknown { code: 99, .. })), "{error:?}");
}

proptest! {
    #[test]
    fn whatever_follows_the_head_nothing_panics(body in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = read(&[b"REDIS0012", &body[..]].concat());
        let _ = read(&[b"VALKEY080", &body[..]].concat());
    }

    #[test]
    fn a_changed_byte_is_noticed(at in 9usize..500, change in 1u8..) {
        let mut bytes = GOLDEN[1].1.to_vec();
        bytes[at] ^= change;
        prop_assert!(read(&bytes).2.is_some() && collections(&bytes).is_err());
    }
}
