//! Going back through the history, and a disk that fills up or fails.

use super::*;
use crate::disk::device::testing::{DiskFault, set_fault};

const HOUR: Duration = Duration::from_secs(3600);

fn with_history(dir: &Scratch, cores: u16) -> (Node, Arc<DataDirectory>) {
    let node = Node::open(dir, cores).unwrap();
    let place = node.cores[0].log.borrow().place().clone();
    place.keep_history(HOUR);
    (node, place)
}

fn back_up(node: &Node, place: &DataDirectory, name: &str) -> PathBuf {
    let cuts = || Some(node.cores.iter().map(|core| core.log.borrow().cut()).collect());
    place.back_up_with_history(name, Millis::MAX, cuts).unwrap().path
}

/// Each second some keys change, or all are deleted. Between these, single cores take snapshots, and the node starts
/// with other numbers of cores. While the oldest steps go, each second is restored exactly or refused.
#[test]
fn each_earlier_state_is_restored_exactly_or_refused() {
    for (seed, limit) in [(1, 0), (2, TIGHT), (3, TIGHT)] {
        let mut draws = 0u64;
        let mut draw = |below: u64| {
            draws += 1;
            xxh3_64_with_seed(&draws.to_le_bytes(), seed) % below
        };
        let dir = Scratch::tiered(limit);
        let (mut node, mut place) = with_history(&dir, 2);
        let mut states = Vec::new();
        for second in 1..=14 {
            let now = NOW + second * 1000;
            for _ in 0..150 {
                let key = [draw(200) as u8];
                let (core, hash) = node.core(&key);
                core.store.set(hash, &key, &[second as u8; 300], 0, now).unwrap();
            }
            if second % 5 == 0 {
                node.cores.iter_mut().for_each(|core| core.store.clear(now).unwrap());
            }
            node.keep();
            states.push((now, node.held()));
            for core in node.cores.iter_mut().filter(|_| second % 5 == 0 || draw(2) == 0) {
                core.begin_snapshot();
                core.finish_snapshot();
            }
            if second % 5 == 0 || draw(4) == 0 {
                drop((node, place));
                (node, place) = with_history(&dir, 1 + draw(3) as u16);
            }
        }
        for round in 0..2 {
            let backup = back_up(&node, &place, &round.to_string());
            let mut oldest = 0;
            for (until, state) in &states {
                let copy = Scratch::tiered(limit);
                match restore(&backup, &copy.0, Some(*until)) {
                    Ok(_) => assert!(Node::open(&copy, 1).unwrap().held() == *state, "{seed}, {round}: {until}"),
                    Err(DiskError::TooNew { since }) => {
                        assert!(since > *until && (oldest == 0 || since == oldest), "{seed}, {round}: {until}");
                        oldest = since;
                    }
                    Err(error) => panic!("{seed}, {round}: {until}: {error}"),
                }
            }
            assert!(round > 0 || oldest == 0, "{seed}: the whole history reaches the beginning");
            assert!(round == 0 || oldest > 0, "{seed}: a part of it does not");
            (0..8).for_each(|_| _ = place.history.remove_oldest(|_| true));
        }
    }
}

#[test]
fn the_history_goes_when_it_is_old_or_the_disk_needs_its_space() {
    let dir = Scratch::new();
    let (mut node, place) = with_history(&dir, 1);
    for (kept, spared, stays) in [(HOUR, 0, true), (HOUR, u64::MAX, false), (Duration::ZERO, 0, false)] {
        node.set(b"k", b"v");
        node.keep();
        snapshot(&mut node);
        place.keep_history(kept);
        drop(DiskUpkeep::start(&place, spared).unwrap());
        let steps = fs::read_dir(dir.0.join("history")).unwrap().count();
        assert_eq!((steps, place.space().history > 0), (usize::from(stays), stays));
    }
}

/// Each attempt writes half of what is left of the frame.
#[test]
fn an_append_to_a_full_disk_goes_on_when_there_is_room() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    for value in [&[1][..], &[2; 5000]] {
        set_fault(&dir.0, Some(DiskFault { after: 0, lasts: 3, error: ErrorKind::StorageFull }));
        node.set(&value[..1], value);
        node.keep();
    }
    set_fault(&dir.0, None);
    let held = node.held();
    drop(node);
    let mut node = Node::open(&dir, 1).unwrap();
    assert_eq!((node.held(), &node.cores[0].restored.torn[..]), (held, &[][..]));
}

#[test]
fn a_core_that_ends_does_not_wait_for_room() {
    let dir = Scratch::new();
    let mut node = Node::open(&dir, 1).unwrap();
    set_fault(&dir.0, Some(DiskFault { after: 0, lasts: u32::MAX, error: ErrorKind::StorageFull }));
    node.set(b"k", b"v");
    let Core { store, log, .. } = &mut node.cores[0];
    store.entries_mut().journal().unwrap().take(|records| log.borrow_mut().append(records, crate::hlc::Hlc::ZERO));
    assert!(log.borrow_mut().close(crate::hlc::Hlc::ZERO).is_err() && log.borrow().is_short_of_room());
    set_fault(&dir.0, None);
}

/// One piece is written, and the next operation of the disk must be the sync of its file.
#[test]
fn a_cold_file_that_cannot_be_synced_when_it_is_closed_ends_the_log() {
    use crate::cold::{ColdValues, LeavingValue};

    let dir = Scratch::tiered(TIGHT);
    let node = Node::open(&dir, 1).unwrap();
    let log = node.cores[0].log.borrow();
    let mut cold = log.cold.clone().unwrap();
    set_fault(&dir.0, Some(DiskFault { after: 1, lasts: 1, error: ErrorKind::Other }));
    cold.store(LeavingValue { key: b"k", value: &[7; 100], version: Meta::default().version, expires_at: 0 }).unwrap();
    cold.borrow_mut().census();
    let (_, pieces) = cold.borrow_mut().files_to_sync();
    assert!(pieces.wait().is_err() && log.failure().is_some_and(|why| why.contains("syncing a cold file")));
    set_fault(&dir.0, None);
}
