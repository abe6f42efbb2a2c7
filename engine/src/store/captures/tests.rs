//! A capture under writes is compared with one of the same moment that nothing has disturbed.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::backend::{Registry, TIERED_BACKEND};
use crate::cold::testing::HeldValues;
use crate::command::testing::Console;
use crate::store::StoreConfig;

/// The reader of one capture.
#[derive(Default)]
struct TestReader {
    id: u64,
    pages: u64,
    walked: Vec<ShardId>,
    last_hash: Option<KeyHash>,
    unfinished: Vec<u8>,
    records: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl TestReader {
    fn begin(console: &mut Console, id: u64) -> Result<TestReader, CaptureFault> {
        let walked = Vec::from_iter(console.store.owned().rev().map(ShardId));
        walked.iter().try_for_each(|shard| console.store.begin_capture((id, 7), *shard, console.now).map(drop))?;
        Ok(TestReader { id, walked, ..TestReader::default() })
    }

    /// Asks for a page twice. Returns false after the last.
    fn step(&mut self, console: &mut Console, walks: bool) -> Result<bool, CaptureFault> {
        let Some(&shard) = self.walked.last() else { return Ok(false) };
        let question = CaptureQuestion { id: self.id, holder: 7, number: self.pages, walks, is_exact: true };
        let (mut page, mut again) = (Vec::new(), Vec::new());
        let progress = console.store.read_capture(question, shard, console.now, &mut page)?;
        assert_eq!(
            (console.store.read_capture(question, shard, console.now, &mut again), &again),
            (Ok(progress), &page)
        );
        assert!(page.len() <= 4 * PAGE_BYTES, "a page of {} bytes", page.len());
        self.pages += 1;
        let mut rest = &page[..];
        while !rest.is_empty() {
            let item = CaptureItem::take(&mut rest).unwrap();
            assert!(item.hash.is_none() || self.unfinished.is_empty() && item.hash >= self.last_hash);
            self.last_hash = item.hash.or(self.last_hash);
            self.unfinished.extend(item.bytes);
            if !item.is_unfinished {
                let record = std::mem::take(&mut self.unfinished);
                let key = KeyRecords::reader(&record[..]).next_entry(1).unwrap().unwrap().key;
                assert_eq!(self.records.insert(key, record), None, "a key comes twice");
            }
        }
        if walks && progress == CaptureProgress::Done {
            self.walked.pop();
        }
        Ok(true)
    }

    fn finish(mut self, console: &mut Console) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, CaptureFault> {
        while self.step(console, true)? {}
        console.store.end_capture(self.id);
        Ok(self.records)
    }
}

/// Runs one of many kinds of writes. Some values are longer than a page.
fn write(console: &mut Console, (kind, key, size): (u8, u8, u16)) {
    let (text, other) = ("x".repeat(usize::from(size) + 1), (usize::from(key) + usize::from(size)) % 24);
    let many = |form: &str| String::from_iter((0..=size / 8).map(|nth| form.replace('#', &nth.to_string())));
    console.run(&match kind {
        0 | 1 => format!("SET s{key} {text}"),
        2 => format!("SET s{key} {} PX {}", text.repeat(3), size + 1),
        3 => format!("APPEND s{key} {text}"),
        4 => format!("SETRANGE s{key} 0 y{size}"),
        5 => format!("INCR n{key}"),
        6 => format!("DEL {}{key}", ["s", "n", "h", "l", "z", "e", "x"][usize::from(size) % 7]),
        7 => format!("PEXPIRE {}{key} {size}", ["s", "h", "l"][usize::from(size) % 3]),
        8 => format!("RENAME s{key} s{other}"),
        9 => format!("HSET h{key}{}", many(&format!(" field# {size}"))),
        10 => format!("HPEXPIRE h{key} 900000 FIELDS 1 field0"),
        11 => format!("RPUSH l{key}{}", many(" element#")),
        12 => format!("LMOVE l{key} l{other} LEFT RIGHT"),
        13 => format!("ZADD z{key}{}", many(&format!(" {size} member#"))),
        14 => format!("SADD e{key}{}", many(" #")),
        15 => format!("SUNIONSTORE e{key} e{other} e0"),
        16 => format!("XADD x{key} * field {size}"),
        _ => format!("PERSIST s{key}"),
    });
    console.now += 7;
}

fn tiered() -> Console {
    let config = StoreConfig { max_memory: 1 << 20, ..StoreConfig::default() };
    let backend = Registry::default().make(TIERED_BACKEND, &config.backend()).unwrap();
    let mut console = Console { store: Store::new(config, backend), ..Console::new() };
    console.store.entries_mut().keep_cold_in(Box::new(HeldValues::default()));
    console
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_capture_has_the_keys_of_its_moment_whatever_is_written_meanwhile(
        before in prop::collection::vec((0..18u8, 0..24u8, 0..4000u16), 0..150),
        after in prop::collection::vec(((0..18u8, 0..24u8, 0..4000u16), 0..8u8), 0..150),
    ) {
        let console = &mut Console::new();
        before.into_iter().for_each(|it| write(console, it));
        let expected = TestReader::begin(console, 1).unwrap().finish(console).unwrap();
        let keys = console.run("KEYS *");
        prop_assert_eq!(expected.len(), keys.matches('"').count() / 2);
        let mut reader = TestReader::begin(console, 2).unwrap();
        for (change, pages) in after {
            write(console, change);
            (4..=pages).for_each(|nth| _ = reader.step(console, nth > 4).unwrap());
        }
        prop_assert!(reader.finish(console).unwrap() == expected);
        prop_assert_eq!(console.store.captures(), 0);
    }
}

#[test]
#[cfg_attr(miri, ignore)]
fn values_on_disk_are_captured_also_if_they_are_replaced_first() {
    let console = &mut tiered();
    let set = |console: &mut Console, nth: usize, byte: u8| {
        let key = format!("k{nth}");
        console.store.set(console.store.locate(key.as_bytes()), key.as_bytes(), &[byte; 900], 0, 1).unwrap();
    };
    (0..3000).for_each(|nth| set(console, nth, nth as u8));
    let reader = TestReader::begin(console, 1).unwrap();
    (0..3000).step_by(5).for_each(|nth| set(console, nth, 0));
    let records = reader.finish(console).unwrap();
    assert!((0..3000).all(|nth| records[format!("k{nth}").as_bytes()].ends_with(&[nth as u8; 900])));
}

#[test]
#[cfg_attr(miri, ignore)]
fn a_capture_fails_rather_than_hold_up_a_write_or_hold_much_memory() {
    let console = &mut Console::new();
    let set_all = |console: &mut Console| {
        for key in (0..2000).map(|nth| format!("k{nth}")) {
            console.store.set(console.store.locate(key.as_bytes()), key.as_bytes(), &[1; 900], 0, 1).unwrap();
        }
    };
    set_all(console);
    let reader = TestReader::begin(console, 1).unwrap();
    set_all(console);
    assert_eq!(reader.finish(console), Err(CaptureFault::Outrun));
    let reader = TestReader::begin(console, 2).unwrap();
    console.run("FLUSHALL");
    assert_eq!(reader.finish(console), Err(CaptureFault::Cleared));
}

#[test]
fn captures_are_few_and_end_when_nobody_reads_them() {
    let console = &mut Console::new();
    let mut readers = Vec::from_iter((0..4).map(|id| TestReader::begin(console, id).unwrap()));
    assert_eq!(TestReader::begin(console, 4).err(), Some(CaptureFault::TooMany));
    console.now += IDLE_MS;
    (1..4).for_each(|nth| _ = readers[nth].step(console, false).unwrap());
    assert!(TestReader::begin(console, 4).is_ok());
    assert_eq!(readers[0].step(console, true), Err(CaptureFault::Gone));
    console.store.attend_captures(console.now + FORSAKEN_MS);
    assert_eq!(console.store.captures(), 0);
}
