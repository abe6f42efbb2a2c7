//! What scans and the change feed read from clients and other nodes: cursors, questions to a shard, and its answers.
//! Arbitrary bytes are read or refused, and what is read can be written and read again.
//!
//! These parsers are pure and private, so their files are compiled here, without the rest of the crate `gridkv`.
#![no_main]
#![allow(dead_code, reason = "the driver uses the rest of these files")]

#[path = "../../../src/data/choice.rs"]
mod choice;
#[path = "../../../src/data/feed/cursor.rs"]
mod cursor;
#[path = "../../../src/data/scan.rs"]
mod scan;
#[path = "../../../src/data/scan_cursor.rs"]
mod scan_cursor;
#[path = "../../../src/data/feed/wire.rs"]
mod wire;

use choice::KeyChoice;
use cursor::ChangeCursor;
use gridkv_engine::hash::Keyspace;
use libfuzzer_sys::fuzz_target;
use wire::{FeedAnswer, FeedQuestion};

/// As much of `gridkv::Error` as they need.
pub enum Error {
    Reply(String),
}

fn feed(bytes: &[u8]) {
    // No fuzzer guesses the check of a cursor.
    let check = (xxhash_rust::xxh3::xxh3_64(bytes) as u32).to_le_bytes();
    let checked = data_encoding::BASE64URL_NOPAD.encode(&[bytes, &check].concat());
    for cursor in [bytes, checked.as_bytes()].into_iter().flat_map(ChangeCursor::parse) {
        assert_eq!(ChangeCursor::parse(cursor.to_string().as_bytes()), Ok(cursor));
    }
    if let Some(question) = FeedQuestion::read(bytes) {
        assert_eq!(FeedQuestion::read(&question.to_bytes()), Some(question));
    }
    if let Some(answer) = FeedAnswer::read(bytes) {
        let again = FeedAnswer::finish(answer.changes.to_vec(), answer.mark, answer.progress);
        assert_eq!(FeedAnswer::read(&again), Some(answer));
    }
}

fn scans(bytes: &[u8]) {
    match [true, false].map(|has_all_keys| scan_cursor::read(bytes, has_all_keys)) {
        [Ok(from), Err(_)] => {
            assert_eq!(scan_cursor::write(Some(from), true).to_string().as_bytes(), bytes)
        }
        [wide, narrow] => assert_eq!(wide, narrow),
    }
    if let Some(choice) = KeyChoice::read(bytes) {
        choice.matcher()(b"{user}:1");
        assert_eq!(choice.to_bytes(), bytes);
    }
    let merged = |copies| scan::merge(Keyspace::default(), &vec![bytes.to_vec(); copies]);
    assert_eq!(merged(1), merged(2), "equal replicas add nothing");
    assert!(merged(1).is_none_or(|page| scan::KeyPage::read(&page).is_some()));
}

fuzz_target!(|bytes: &[u8]| {
    feed(bytes);
    scans(bytes);
});
