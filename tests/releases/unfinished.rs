//! The recordings of unfinished moves and transactions are in those states.
//!
//! Not here: that a node finishes them, and has every key (`tests/standalone/stored_by_releases.rs`).

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use gridkv_cluster::map::Map;
use gridkv_engine::disk::read_entries;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;
use gridkv_engine::together::layout::LAYOUT_SHARD;

use crate::scratch::Scratch;

const RELEASES: [&str; 3] = ["a99fcc0a", "34661fe2", "864bf68e"];

/// The entries of a node as its files have them, without the recovery of any transaction.
fn stored_in(release: &str, recording: &str, node: &str) -> Store {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("stored/{release}/{recording}/{node}/data"));
    // The reader makes a lock file.
    let copy = Scratch::new("unfinished");
    for file in fs::read_dir(data).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), copy.join(file.file_name())).unwrap();
    }
    read_entries(&copy).unwrap()
}

#[test]
fn the_recorded_moves_have_keys_under_old_and_new_names() {
    for release in RELEASES {
        assert_move_is_open(release, "moving", &["dir"]);
        assert_move_is_open(release, "cluster-moving", &["node0", "node1"]);
    }
    assert_move_is_open("864bf68e", "cluster-replicated-moving", &["node0", "node1", "node2"]);
}

fn assert_move_is_open(release: &str, name: &str, nodes: &[&str]) {
    let mut stores = Vec::from_iter(nodes.iter().map(|node| stored_in(release, name, node)));
    let layout = stores.iter_mut().find_map(|store| store.layout_after(LAYOUT_SHARD, 0)).unwrap();
    let mut waiting = 0;
    for store in &mut stores {
        for shard in store.owned().map(ShardId) {
            store.list_keys(shard, KeyHash::MIN, usize::MAX, 0, &mut |_, entry, _| {
                waiting += usize::from(layout.target_of(entry.key).is_some());
            });
        }
    }
    assert!(layout.is_moving() && layout.moved_keys > 0 && waiting > 0, "{name}: {waiting} keys wait: {layout:?}");
}

#[test]
fn the_recorded_drain_has_shards_between_two_nodes() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("stored/864bf68e/cluster-draining/node3/map");
    // The file's type and checksum take 16 bytes.
    let map = Map::decode(&fs::read(file).unwrap()[16..]).unwrap();
    assert!(map.placements.iter().any(|shard| shard.joining.is_some() && shard.leaving.is_some()));
}

#[test]
fn the_recorded_transactions_hold_locks_before_and_after_their_commits() {
    RELEASES.into_iter().for_each(assert_transactions_are_open);
}

fn assert_transactions_are_open(release: &str) {
    let (mut store, mut fields) = (stored_in(release, "cluster-transactions", "node1"), BTreeSet::new());
    for shard in store.owned().map(ShardId) {
        if let Some(ledger) = store.ledger(shard) {
            fields.extend(ledger.iter().map(|field| field.name.to_vec()));
        }
    }
    // A ledger names each try that holds locks behind `t`, and each committed one behind `o`.
    let tries = |kind: &[u8]| BTreeSet::from_iter(fields.iter().filter_map(|name| name.strip_prefix(kind)));
    let (locking, committed) = (tries(b"t"), tries(b"o"));
    let (undecided, half_done) = (locking.difference(&committed).count(), locking.intersection(&committed).count());
    assert!(undecided >= 2 && half_done >= 2, "{release}: {undecided} are undecided, and {half_done} half done");
}
