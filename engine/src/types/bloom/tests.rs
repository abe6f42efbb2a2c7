//! Filters beside the examples of Redis's manual, and beside a model with plain arrays of bits.

use super::*;
use crate::collection::tests::EditDice;
use crate::collection::{CollectionChange, CollectionEdit, Element};
use crate::command::testing::Console;
use crate::hlc::Hlc;
use crate::journal::Changes;
use crate::rdb::{DumpPayload, RdbDialect, RdbReader, RdbWriter, WholeValue, crc64, dump_collection};
use crate::store::{Growth, MirroredChange, ShardRole, StoreConfig};

fn frozen(console: &mut Console, key: &str) -> Collection {
    console.store.frozen_collection(console.store.locate(key.as_bytes()), key.as_bytes()).unwrap()
}

fn with_items(line: &str, numbers: std::ops::Range<usize>) -> String {
    numbers.fold(line.to_owned(), |line, number| format!("{line} item{number}"))
}

/// Copies a filter chunk by chunk. Returns the number of chunks.
fn copy_in_chunks(console: &mut Console, from: &str, to: &str) -> usize {
    let mut cursor = "0".to_owned();
    for chunks in 0.. {
        let reply = console.run(&format!("BF.SCANDUMP {from} {cursor}"));
        let (next, chunk) = reply["[(integer) ".len()..reply.len() - 1].split_once(", ").unwrap();
        if next == "0" {
            return chunks;
        }
        assert_eq!(console.run(&format!("BF.LOADCHUNK {to} {next} {chunk}")), "OK");
        cursor = next.to_owned();
    }
    unreachable!()
}

/// Redis's page on `BF.SCANDUMP` shows these bytes, and that on `BF.INFO` these numbers.
#[test]
fn a_filter_has_the_header_the_bits_and_the_size_of_redis() {
    let mut console = Console::new();
    console.script("BF.RESERVE f 0.1 10 => OK \n BF.ADD f item1 => (true) \n BF.ADD default x => (true)");
    let filter = frozen(&mut console, "f");
    let words = [1, 5 << 32 | 1, 8 << 32 | 2, 64 << 32, 1 << 32].map(u64::to_le_bytes);
    let rest = b"\0\0\0\0\x9a\x99\x99\x99\x99\x99\xa9?J\xf7\xd4\x9e\xde\xf0\x18@\x05\0\0\0\x0a\0\0\0\0\0\0\0\0";
    assert_eq!(FilterHeader::of(filter.view()).unwrap().dumped(), [words.as_flattened(), rest].concat());
    console.script(
        r#"
        BF.SCANDUMP f 1 => [(integer) 9, "\x01\b\x00\x80\x00\x04 \x00"]
        BF.SCANDUMP f 9 => [(integer) 0, ""]
        BF.INFO default => {Capacity: (integer) 100, Size: (integer) 240, Number of filters: (integer) 1, \
            Number of items inserted: (integer) 1, Expansion rate: (integer) 2}
        BF.DEBUG f => ["size:1", "bytes:8 bits:64 hashes:5 hashwidth:64 capacity:10 size:1 ratio:0.05"]
        TYPE f => MBbloom--
        OBJECT ENCODING f => "raw"
        "#,
    );
}

#[test]
fn a_write_has_an_event_unless_it_changes_nothing() {
    let mut console = Console::new();
    for (line, expected) in [
        ("BF.RESERVE f 0.01 100", "bf.reserve"),
        ("BF.RESERVE f 0.01 100", ""),
        ("BF.ADD f a", "bf.add"),
        ("BF.MADD f a", ""),
        ("BF.MADD f a b c", "bf.add"),
        ("BF.INSERT new ITEMS a", "bf.add"),
        ("BF.LOADCHUNK f 9 12345678", "bf.loadchunk"),
    ] {
        assert_eq!(console.events_of(line), expected, "{line}");
    }
}

#[test]
fn commands_answer_as_in_redis_and_a_refused_one_changes_nothing() {
    let mut console = Console::new();
    console.script(
        r#"
        BF.MADD f a b a => [(true), (true), (false)]
        BF.MEXISTS f a c => [(true), (false)]
        BF.MEXISTS none a => [(false)]
        BF.CARD f => (integer) 2
        BF.CARD none => (integer) 0
        BF.INSERT f NOCREATE ITEMS c => [(true)]
        BF.INSERT two CAPACITY 2 ERROR 0.001 NONSCALING ITEMS a b a c d => \
            [(true), (true), (false), ERR non scaling filter is full]
        BF.INFO two EXPANSION => [(nil)]
        BF.RESERVE fixed 0.9 10 EXPANSION 0 => OK
        BF.DEBUG fixed => ["size:0", "bytes:8 bits:64 hashes:3 hashwidth:64 capacity:10 size:0 ratio:0.25"]
        SET s v => OK
        BF.EXISTS s a => (false)
        "#,
    );
    let writes = console.store.stats().writes;
    console.script(
        r#"
        BF.ADD f a => (false)
        BF.ADD two c => ERR non scaling filter is full
        BF.RESERVE f 0.01 10 => ERR item exists
        BF.RESERVE n x 10 => ERR bad error rate
        BF.RESERVE n 1 10 => ERR error rate must be in the range (0.000000, 1.000000)
        BF.RESERVE n 0.1 0 => ERR capacity must be in the range [1, 1073741824]
        BF.RESERVE n 0.1 9 EXPANSION => ERR no expansion
        BF.RESERVE n 0.1 9 EXPANSION -1 => ERR expansion must be in the range [0, 32768]
        BF.RESERVE n 0.1 9 NONSCALING EXPANSION 1 => ERR Nonscaling filters cannot expand
        BF.RESERVE n 0.1 9 SOON => ERR syntax error
        BF.INSERT n NOCREATE ITEMS a => ERR not found
        BF.INSERT n NOCREATE ERROR 0.1 ITEMS a => ERR NOCREATE cannot be used together with CAPACITY or ERROR
        BF.INSERT n CAPACITY 5 ITEMS => ERR wrong number of arguments for 'bf.insert' command
        BF.INSERT n SOON ITEMS a => ERR Unknown argument received
        BF.INFO n => ERR not found
        BF.INFO f AGE => ERR Invalid information value
        BF.SCANDUMP n 0 => ERR not found
        BF.SCANDUMP f -1 => ERR Second argument must be numeric
        BF.LOADCHUNK n 1 short => ERR received bad data
        BF.LOADCHUNK n 2 x => ERR not found
        BF.LOADCHUNK f 2 xx => ERR received bad data
        BF.LOADCHUNK f 146 xx => ERR invalid chunk - Too big for current filter
        BF.LOADCHUNK f 147 xx => ERR invalid offset - no link found
        "#,
    );
    let others = "RESERVE s 0.1 9, ADD s a, MADD s a, INSERT s ITEMS a, CARD s, INFO s, DEBUG s, SCANDUMP s 0, \
                  LOADCHUNK s 1 x, LOADCHUNK s 2 x";
    others.split(", ").for_each(|line| assert!(console.run(&format!("BF.{line}")).starts_with("WRONGTYPE"), "{line}"));
    assert_eq!(console.store.stats().writes, writes);
    console.is_resp3 = true;
    console.script("BF.INFO f items => {Number of items inserted: (integer) 3}");
}

/// Layers as plain bytes, with the hash written as its author did.
struct ModelFilter(Vec<(Vec<u8>, u64, u64, f64)>);

impl ModelFilter {
    fn hash(item: &[u8], seed: u64) -> u64 {
        const M: u64 = 0xc6a4_a793_5bd1_e995;
        let mut hash = seed ^ (item.len() as u64).wrapping_mul(M);
        for chunk in item.chunks(8) {
            let mut word = chunk.iter().enumerate().map(|(at, byte)| u64::from(*byte) << (8 * at)).sum::<u64>();
            if chunk.len() == 8 {
                word = word.wrapping_mul(M);
                word = (word ^ word >> 47).wrapping_mul(M);
            }
            hash = (hash ^ word).wrapping_mul(M);
        }
        hash = (hash ^ hash >> 47).wrapping_mul(M);
        hash ^ hash >> 47
    }

    fn grow(&mut self, capacity: u64, error: f64) {
        let bits = (capacity as f64 * -error.ln() / 2f64.ln().powi(2)) as usize;
        self.0.push((vec![0; bits.div_ceil(64) * 8], capacity, 0, error));
    }

    fn add(&mut self, item: &[u8]) -> bool {
        let a = Self::hash(item, 0xc6a4_a793_5bd1_e995);
        let b = Self::hash(item, a);
        let bits = |len: usize, error: f64| {
            (0..(-error.log2()).ceil() as u64).map(move |nth| a.wrapping_add(nth.wrapping_mul(b)) as usize % (8 * len))
        };
        if self
            .0
            .iter()
            .any(|(bytes, .., error)| bits(bytes.len(), *error).all(|at| bytes[at / 8] >> (at % 8) & 1 == 1))
        {
            return false;
        }
        if let Some(&(_, capacity, _, error)) = self.0.last().filter(|last| last.1 == last.2) {
            self.grow(3 * capacity, error / 2.0);
        }
        let (bytes, _, items, error) = self.0.last_mut().unwrap();
        bits(bytes.len(), *error).for_each(|at| bytes[at / 8] |= 1 << (at % 8));
        *items += 1;
        true
    }
}

#[test]
fn a_growing_filter_and_all_its_copies_have_the_bits_of_the_model() {
    let (mut console, mut model, mut dice) = (Console::new(), ModelFilter(Vec::new()), EditDice(0));
    console.script("BF.RESERVE f 0.03 200 EXPANSION 3 => OK");
    model.grow(200, 0.015);
    for round in 0..60 {
        let (count, width) = ([1, 5, 200][round % 3], if round == 9 { 70_001 } else { round % 20 });
        let items = Vec::from_iter((0..count).map(|_| format!("{}{}", "-".repeat(width), dice.below(2000))));
        let expected = Vec::from_iter(items.iter().map(|item| format!("({})", model.add(item.as_bytes()))));
        assert_eq!(console.run(&format!("BF.MADD f {}", items.join(" "))), format!("[{}]", expected.join(", ")));
        assert!(!console.run(&format!("BF.MEXISTS f {}", items.join(" "))).contains("false"));
        assert_eq!(console.run(&format!("BF.EXISTS f {}", items[0])), "(true)");
    }
    let filter = frozen(&mut console, "f");
    assert_eq!((model.0.len(), FilterHeader::of(filter.view()).unwrap().layers.len()), (4, 4));
    for (layer, (bytes, ..)) in model.0.iter().enumerate() {
        assert!(bits::bytes_of(filter.view(), layer, 0..bytes.len()) == *bytes, "layer {layer}");
        assert!(bits::bytes_of(filter.view(), layer, 13..bytes.len() - 5) == bytes[13..bytes.len() - 5]);
    }
    let payload = console.run("DUMP f");
    console.script(&format!("RESTORE restored 0 {payload} => OK \n BF.ADD loaded replaced => (true)"));
    assert_eq!(copy_in_chunks(&mut console, "f", "loaded"), 5);
    assert!(["restored", "loaded"].iter().all(|key| frozen(&mut console, key).view() == filter.view()));
}

#[test]
fn a_large_filter_takes_memory_as_it_fills_and_is_copied_in_chunks_and_slices() {
    let mut console = Console::new();
    console.script("BF.RESERVE f 0.01 1000000 => OK");
    assert!(frozen(&mut console, "f").view().memory_bytes() < 20_000);
    console.run(&with_items("BF.MADD f", 0..100));
    let filter = frozen(&mut console, "f");
    assert_eq!(copy_in_chunks(&mut console, "f", "loaded"), 4);
    assert!(frozen(&mut console, "loaded").view() == filter.view());

    let (mut dumping, mut steps) = (Box::pin(dump_collection(filter.view())), 0);
    let payload = std::iter::repeat_with(|| crate::work::advance(dumping.as_mut(), 1)).inspect(|_| steps += 1);
    let payload = payload.flatten().flatten().next().unwrap();
    assert!(payload.len() > 1_300_000 && steps > 60, "{} bytes in {steps} steps", payload.len());
    let restored = DumpPayload::open(&payload).unwrap().value(0, usize::MAX).unwrap();
    assert!(restored.collection() == Some(filter.view()));
    assert!(DumpPayload::open(&payload).unwrap().value(0, 1 << 20).is_err());

    // Zeros over the bits of a page remove the page.
    let zeros = vec![0; 1_000_000];
    assert_eq!(console.run_args(&[b"BF.LOADCHUNK", b"f", b"1000001", &zeros]), "OK");
    assert!(frozen(&mut console, "f").view().len() < filter.view().len() / 2);
}

#[test]
fn sizes_beyond_the_bounds_are_refused() {
    let mut console = Console::with(StoreConfig { max_memory: 1 << 20, ..StoreConfig::default() });
    for line in ["BF.RESERVE f 0.01 1000000", "BF.INSERT f CAPACITY 1073741824 ITEMS a"] {
        assert!(console.run(line).contains("'maxmemory'"), "{line}");
    }
    for rate in ["1e-200", "5e-324"] {
        assert!(console.run(&format!("BF.RESERVE f {rate} 1")).contains("320 hashes"), "{rate}");
    }
    assert!(console.run(&with_items("BF.INSERT wide CAPACITY 1 EXPANSION 32768 ITEMS", 0..2)).ends_with("(true)]"));
    assert!(
        console.run(&with_items("BF.INSERT deep CAPACITY 1 EXPANSION 1 ITEMS", 0..900)).contains("256 sub-filters")
    );
    assert!(console.run(&with_items("BF.INSERT soon CAPACITY 99 EXPANSION 32768 ITEMS", 0..110)).contains("max_value"));
    console.script("BF.CARD soon => (integer) 99");

    // Each filter fits, but the bits of all do not.
    let fill = |key: usize| console.run(&with_items(&format!("BF.INSERT k{key} CAPACITY 200000 ITEMS"), 0..100));
    let replies = Vec::from_iter((0..9).map(fill));
    assert!(replies[0].starts_with("[(true)") && replies[8].starts_with("OOM"), "{}", replies[8]);
    assert!(console.store.memory_bytes() < 9 << 17 && console.run("EXISTS k8") == "(integer) 0");
}

#[test]
fn an_item_logs_a_few_dozen_bytes_which_a_mirror_takes_once_and_an_undo_takes_back() {
    let (mut console, mut mirror) = (Console::new(), Console::new());
    let shard = console.store.keyspace().shard(console.store.locate(b"f"));
    console.run(&with_items("BF.INSERT f CAPACITY 10000 ITEMS", 0..300));
    let (before, mut whole) = (frozen(&mut console, "f"), Vec::new());
    console.store.set_role(shard, ShardRole::Open);
    console.script("BF.ADD f new => (true)");
    let logged = console.store.recorder().untaken_changes(shard).to_vec();
    let change = CollectionChange::of(&Changes::new(&logged).next().unwrap().unwrap()).unwrap();
    assert!((40..100).contains(&change.edits.len()), "{}", change.edits.len());

    before.view().iter().for_each(|element| CollectionEdit::Put(element).write(Bloom, &mut whole));
    for (time, edits) in [(1, &whole[..]), (2, change.edits), (2, b"\x05\x00\x00\x02\x00x")] {
        let change = MirroredChange { kind: Bloom, replaces: time == 1, version: Hlc(time), expires_at: 0, edits };
        assert_eq!(mirror.run_args(&[b"APPLYEDITS", b"f", &change.to_bytes()]), "(integer) 1");
    }
    assert!(frozen(&mut mirror, "f").view() == frozen(&mut console, "f").view());
    console.store.roll_back(shard, 0).unwrap();
    assert!(frozen(&mut console, "f").view() == before.view());
}

/// The parts of a filter of 64 bits, with its id, as the head of `rdb.rs` lists them.
fn redis_value(encoding: u8, options: u8) -> Vec<u8> {
    let id = [0x81, 0x30, 0x16, 0xe5, 0xa2, 0x89, 0xbe, 0xf8, encoding];
    let double = |number: f64| [&[4][..], &number.to_le_bytes()].concat();
    let (head, bits) =
        ([2, 1, 2, 1, 2, options, 2, 2, 2, 10], b"\x02\x40\x40\x02\0\x05\x08\x01\x08\0\x80\0\x04 \0\x02\x01\0");
    [&id[..], &head, &double(0.05), &[2, 5], &double(f64::from_bits(0x4018_f0de_9ed4_f74a)), bits].concat()
}

#[test]
fn a_file_has_filters_in_the_form_of_redis_and_goes_on_behind_one_that_is_left_out() {
    let mut console = Console::new();
    console.script("BF.RESERVE f 0.1 10 => OK \n BF.ADD f item1 => (true)");
    let (filter, mut file) = (WholeValue::Collection(frozen(&mut console, "f")), Vec::new());
    let mut writer = RdbWriter::new(&mut file, RdbDialect::Redis70);
    writer.write(crate::database::Database::FIRST, b"f", &filter, 0).unwrap();
    writer.finish().unwrap();
    assert_eq!(file[11..file.len() - 9], [b"\x07\x01f", &redis_value(4, 5)[..]].concat());

    let mut foreign = redis_value(4, 5);
    foreign[1] += 1;
    let values = [redis_value(3, 5), redis_value(4, 4), foreign, redis_value(4, 5)];
    let keys = values.map(|value| [b"\x07\x01f", &value[..]].concat());
    let file = [&b"REDIS0012"[..], &keys.concat(), b"\xff\0\0\0\0\0\0\0\0"].concat();
    let mut reader = RdbReader::new(&file[..]).unwrap();
    let read = Vec::from_iter(std::iter::from_fn(|| reader.next_entry(0).unwrap()).map(|entry| entry.value));
    let left_out = Vec::from_iter(read.iter().map(|value| value.as_ref().err().map(|why| &why[..13])));
    assert_eq!(left_out, [Some("Bloom filters"), Some("Bloom filters"), Some("values of mod"), None]);
    assert!(read[3].as_ref().unwrap().collection() == filter.collection());
}

#[test]
fn no_payload_and_no_elements_make_a_command_panic() {
    let (mut console, mut dice) = (Console::new(), EditDice(1));
    let lines = ["BF.MADD f a b", "BF.EXISTS f a", "BF.INFO f", "BF.DEBUG f", "BF.SCANDUMP f 0", "BF.SCANDUMP f 3"];
    console.run(&with_items("BF.INSERT model CAPACITY 9 ITEMS", 0..20));
    let header = frozen(&mut console, "model").view().get(header::HEADER).unwrap().value.to_vec();
    for _ in 0..400 {
        let (mut payload, mut header) = ([&[7], &redis_value(4, 5)[..], &[8, 0]].concat(), header.clone());
        for bytes in [&mut payload, &mut header] {
            let at = dice.below(bytes.len());
            bytes[at] = [0, 1, 8, 0x80, 0xff][dice.below(5)];
        }
        payload.extend(crc64(0, &payload).to_le_bytes());
        console.run_args(&[b"RESTORE", b"f", b"0", &payload, b"REPLACE"]);
        lines.iter().for_each(|line| _ = console.run(line));

        let mut writer = console.store.write_collection(b"f", Bloom, Growth::NONE, console.now).unwrap();
        writer.put(Element::pair(header::HEADER, &header));
        writer.put(Element::pair(&[0; 6][..1 + dice.below(5)], &vec![1; dice.below(600)]));
        drop(writer);
        lines.iter().for_each(|line| _ = console.run(line));
        let payload = console.run("DUMP f");
        assert_eq!(console.run(&format!("RESTORE f 0 {payload} REPLACE")), "OK");
    }
}

#[test]
fn the_category_bloom_allows_these_commands_and_no_others() {
    let is_bloom = |spec: &&Spec| spec.categories.contains("bloom");
    assert!(crate::command::all().filter(is_bloom).map(|spec| spec.name).eq(ROWS.iter().map(|spec| spec.name)));
}
