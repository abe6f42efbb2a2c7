//! RDB files, and the parts of `RESTOREPART`: arbitrary bytes are read or refused, within a bound on memory.
//!
//! A collection that was read is sound, travels in parts unchanged, and can be written and read again. A part may hold
//! any elements, so the commands of streams must answer whatever a stream is made of.
#![no_main]

use gridkv_engine::command::testing::Console;
use gridkv_engine::database::Database;
use gridkv_engine::rdb::{RdbDialect, RdbReader, RdbWriter, join_parts};
use libfuzzer_sys::fuzz_target;

const COMMANDS: &str = "xinfo stream k full|dump k|xadd k minid 2 * f v|xreadgroup group g c streams k k > 0|\
                        xpending k g|xautoclaim k g d 0 0|xgroup delconsumer k g d|xgroup destroy k g";

fn file(bytes: &[u8]) -> Option<()> {
    let mut reader = RdbReader::new(bytes).ok()?;
    reader.skip_values_above(1 << 16);
    reader.refuse_collections_above(1 << 20);
    loop {
        let Ok(value) = reader.next_entry(1).ok()??.value else { continue };
        let Some(view) = value.collection() else { continue };
        view.invariants();
        let mut parts = value.parts(0, 100);
        let joined = join_parts::<()>(parts.next().unwrap(), 2, |_| Ok(parts.next())).unwrap().unwrap();
        assert_eq!(joined.0.collection(), Some(view));
        let mut written = Vec::new();
        let mut writer = RdbWriter::new(&mut written, RdbDialect::Valkey9);
        writer.write(Database::FIRST, b"k", &value, 0).and_then(|()| writer.finish()).unwrap();
        let again = RdbReader::new(&written[..]).unwrap().next_entry(1).unwrap().unwrap().value.unwrap();
        assert_eq!(again.collection().map(|again| again.len()), Some(view.len()));
    }
}

fn part(bytes: &[u8]) {
    let mut console = Console::new();
    if console.run_args(&[b"restorepart", b"k", b"replace", bytes]) == "OK" {
        COMMANDS.split('|').for_each(|line| _ = console.run(line));
    }
}

fuzz_target!(|bytes: &[u8]| if bytes.first() > Some(&5) { _ = file(bytes) } else { part(bytes) });
