//! A log whose output waits for syncs: how many it makes, and what readers make of its padding.

use super::*;
use crate::disk::device::testing::hang;

/// Sets a key in a turn of its own, whose frame is to be synced.
fn set(node: &mut Node, key: u16, len: usize) {
    let (core, hash) = node.core(&key.to_le_bytes());
    core.store.set(hash, &key.to_le_bytes(), &vec![7; len], 0, NOW).unwrap();
    let hlc = core.store.entries().last_hlc();
    core.store.entries_mut().journal().unwrap().take(|records| core.log.borrow_mut().append_then(records, hlc, true));
}

fn until_synced(node: &Node) -> LogStats {
    let (log, deadline) = (node.cores[0].log.borrow(), Instant::now() + Duration::from_secs(30));
    log.wait_for_appends();
    while log.synced() < log.written() {
        assert!(Instant::now() < deadline, "the log is not synced");
        std::thread::sleep(Duration::from_millis(1));
    }
    log.stats()
}

fn length(dir: &Scratch) -> usize {
    fs::metadata(dir.files("log").pop().unwrap()).unwrap().len() as usize
}

/// The log of a node that is killed after ten writes, where its frames end, and the node's entries.
fn killed(dir: &Scratch) -> (Vec<u8>, usize, Held) {
    let mut node = Node::open(dir, 1).unwrap();
    for key in 0..10 {
        set(&mut node, key, 100);
        until_synced(&node);
    }
    let (path, end, held) = (dir.files("log").remove(0), HEAD + until_synced(&node).written as usize, node.held());
    let bytes = fs::read(&path).unwrap();
    drop(node);
    fs::write(path, &bytes).unwrap();
    (bytes, end, held)
}

#[test]
fn a_sync_covers_all_frames_that_arrive_during_the_last_one() {
    for (frames, len) in [(200, 100), (9, 100_000), (5, 190_000)] {
        let dir = Scratch::new();
        let mut node = Node::open(&dir, 1).unwrap();
        let hanging = hang();
        (0..frames).for_each(|key| set(&mut node, key, len));
        drop(hanging);
        let syncs = until_synced(&node).syncs;
        assert!((1..=2).contains(&syncs), "{syncs} for frames of {len} bytes");
    }
}

#[test]
fn few_short_syncs_change_the_length_of_the_file_and_long_ones_get_no_padding() {
    let dir = Scratch::new();
    let (mut node, mut lengths) = (Node::open(&dir, 1).unwrap(), Vec::new());
    for key in 0..100 {
        set(&mut node, key, 200);
        assert_eq!(until_synced(&node).syncs, u64::from(key) + 1);
        lengths.push(length(&dir));
    }
    lengths.dedup();
    let is_padded = crate::system::writes_in_place(&File::open(&dir.0).unwrap());
    assert_eq!(lengths.len() <= 2, is_padded, "{lengths:?}");
    (0..3).for_each(|key| set(&mut node, key, 400_000));
    assert_eq!(HEAD + until_synced(&node).written as usize, length(&dir));
}

#[test]
fn a_log_that_ends_gives_its_padding_back() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    set(&mut node, 1, 100);
    let (end, first) = (HEAD as u64 + until_synced(&node).written, File::open(&dir.files("log")[0]).unwrap());
    node.cores[0].begin_snapshot();
    node.cores[0].finish_snapshot();
    assert_eq!(first.metadata().unwrap().len(), end);
    set(&mut node, 2, 100);
    until_synced(&node);
    node.cores[0].log.borrow_mut().close(crate::hlc::Hlc::ZERO).unwrap();
    assert_eq!(length(&dir) as u64, node.cores[0].log.borrow().cut().length);
}

#[test]
fn padding_is_no_torn_end() {
    let (dir, saved) = (Scratch::new(), Scratch::new());
    let (_, end, held) = killed(&dir);
    assert!(check(&dir.0).unwrap().iter().all(|report| matches!(report.state, FileState::Whole)));
    assert_eq!(salvage(&dir.0, &saved.0, true).unwrap().lost_bytes, 0);
    let mut node = Node::open(&dir, 2).unwrap();
    assert!(node.held() == held && node.cores.iter().all(|core| core.restored.torn.is_empty()));
    assert_eq!(fs::metadata(&dir.files("log")[0]).unwrap().len() as usize, end + crate::journal::FRAME_HEAD);
}

#[test]
fn in_front_of_padding_a_torn_end_is_cut_off_and_damage_is_refused() {
    // Either end of the last frame has not reached the disk, or the disk has lost all of it; or an earlier one.
    for (from_end, count, byte, is_torn) in
        [(5, 5, b'~', true), (160, 50, b'~', true), (160, 160, 0, true), (400, 1, 0xff, false)]
    {
        let dir = Scratch::new();
        let (mut bytes, end, _) = killed(&dir);
        bytes[end - from_end..][..count].fill(byte);
        fs::write(&dir.files("log")[0], bytes).unwrap();
        match Node::open(&dir, 1) {
            Ok(mut node) => assert!(is_torn && node.held().len() == 9 && node.cores[0].restored.torn.len() == 1),
            Err(error) => assert!(!is_torn && matches!(error, DiskError::Damaged { .. }), "{error}"),
        }
    }
}
