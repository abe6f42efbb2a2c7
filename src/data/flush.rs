//! Decides whether FLUSHALL and FLUSHDB may run: on all cores of the node, or on none.
//!
//! Each core runs FLUSHALL by itself, and learns by itself that other nodes hold copies. So the node decides as a whole
//! before the first core is emptied. A map that shares shards waits for a FLUSHALL that was allowed before it:
//!
//! ```text
//!   FLUSHALL                               core 0, with a map that shares shards
//!   adds a part per core                   marks the shards as shared
//!   then checks whether they are shared    then checks whether parts are left
//!     yes: removes the parts, refuses        yes: the cores get the map when the last part has ended
//!     no: every core does its part           no: the cores get it now
//! ```
//!
//! If both happen at once, at least one sees the other. Parts always end, because cores run them between any two
//! requests. No new FLUSHALL begins once shards are shared, so a map waits for only a turn or two.
//!
//! With one copy of each shard a node holds a part of the shards, and no other node has copies of them. It may then be
//! emptied in slices (`commands/databases.rs`), between two maps and while none of its shards moves.
//!
//! Under the replicated log none of this applies to shared shards: each is emptied by its primary, like any write. For
//! FLUSHDB that runs one [slice](run_order) at a time, as DELPREFIX does.
//!
//! Not here: how a store is emptied (the engine), and maps (`cluster`).

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use gridkv_engine::Millis;
use gridkv_engine::coding::take_numbers;
use gridkv_engine::command::{Merge, Route, Spec};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;

use super::choice::KeyChoice;

/// Error text for FLUSHALL in a cluster.
pub(crate) const NO_FLUSH: &str = "ERR FLUSHALL and FLUSHDB do not run on replicated data: one node cannot empty the copies of the others; delete keys instead, or switch the cluster to the replicated log";

/// Error text for a deletion in all shards that some shard has not confirmed.
pub(crate) fn unfinished(why: &str) -> String {
    format!("UNKNOWN some keys may be left: repeat the command when this is over: {why}")
}

/// Whether a command is FLUSHALL, which empties the node on every core.
#[inline]
pub(crate) fn empties(spec: &Spec) -> bool {
    spec.route == Route::Every(Merge::Ok)
}

/// The state that the cores of a node share to coordinate FLUSHALL, and the end of its cluster's transactions.
#[derive(Debug)]
pub(crate) struct Flushes {
    /// Other nodes hold copies, or it is not yet known that none do.
    shared: AtomicBool,
    /// The same for the shards that this node holds itself.
    copied: AtomicBool,
    /// Cores that still have to be emptied.
    parts: AtomicUsize,
    /// Whether the newest map leaves the node alone, and how many transactions over shards it still coordinates.
    is_left_alone: AtomicBool,
    spanning: AtomicUsize,
}

impl Flushes {
    /// For a node that has no map yet.
    pub(crate) fn new(clustered: bool) -> Flushes {
        let (parts, is_left_alone, spanning) = Default::default();
        Flushes { shared: clustered.into(), copied: clustered.into(), parts, is_left_alone, spanning }
    }

    /// Call it before the cores get a map.
    pub(crate) fn set_left_alone(&self, is_alone: bool) {
        self.is_left_alone.store(is_alone, Ordering::SeqCst);
    }

    /// Whether a transaction over shards may begin. No core becomes solo, and leaves its steps unanswered, until the
    /// result is dropped.
    pub(crate) fn begin_spanning(&self) -> Option<FlushPart<'_>> {
        self.spanning.fetch_add(1, Ordering::SeqCst);
        let part = FlushPart(&self.spanning);
        (!self.is_left_alone.load(Ordering::SeqCst)).then_some(part)
    }

    /// Whether such a transaction from before is still under way.
    pub(crate) fn awaits_spanning(&self) -> bool {
        self.is_left_alone.load(Ordering::SeqCst) && self.spanning.load(Ordering::SeqCst) > 0
    }

    /// Whether this number of cores may be emptied now. If so, each of them must call [`Flushes::part`].
    pub(crate) fn begin(&self, cores: usize) -> bool {
        self.parts.fetch_add(cores, Ordering::SeqCst);
        let alone = !self.shared.load(Ordering::SeqCst);
        if !alone {
            self.parts.fetch_sub(cores, Ordering::SeqCst);
        }
        alone
    }

    /// Whether this node's own shards may be emptied now, in slices. No map shares them until the result is dropped.
    pub(crate) fn begin_in_slices(&self) -> Option<FlushPart<'_>> {
        self.parts.fetch_add(1, Ordering::SeqCst);
        let part = self.part();
        (!self.copied.load(Ordering::SeqCst)).then_some(part)
    }

    /// Marks a core's part, which ends when the result is dropped.
    pub(crate) fn part(&self) -> FlushPart<'_> {
        FlushPart(&self.parts)
    }

    /// Forbids any further FLUSHALL. Returns false while an earlier one still runs.
    pub(crate) fn share(&self) -> bool {
        self.shared.store(true, Ordering::SeqCst);
        self.copied.store(true, Ordering::SeqCst);
        self.parts.load(Ordering::SeqCst) == 0
    }

    /// Whether other nodes hold copies, or it is not yet known that none do.
    #[inline]
    pub(crate) fn is_shared(&self) -> bool {
        self.shared.load(Ordering::SeqCst)
    }

    /// Allows FLUSHALL: no other node holds copies.
    pub(crate) fn unshare(&self) {
        self.allow_slices();
        self.shared.store(false, Ordering::SeqCst);
    }

    /// Allows [`Flushes::begin_in_slices`]: other nodes hold shards, but none of this node's.
    pub(crate) fn allow_slices(&self) {
        self.copied.store(false, Ordering::SeqCst);
    }
}

/// One core's part of a FLUSHALL, or other work that a change of the map waits for.
#[derive(Debug)]
pub(crate) struct FlushPart<'a>(&'a AtomicUsize);

impl Drop for FlushPart<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// Entries that a slice examines, and bytes that it deletes.
pub(crate) const SLICE_OF_SHARD: (usize, usize) = (256, 256 << 10);

/// The order for [`run_order`]: to delete some chosen keys of one shard, from a position on.
pub(crate) fn slice_order(choice: &KeyChoice, from: KeyHash) -> Vec<u8> {
    [&from.0.to_le_bytes()[..], &choice.to_bytes()].concat()
}

/// The reply to such an order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SliceEnd {
    pub(crate) deleted: u64,
    /// Where the shard goes on.
    pub(crate) next: Option<KeyHash>,
}

impl SliceEnd {
    /// The empty reply of a shard that was cleared is an end, too.
    pub(crate) fn read(bytes: &[u8]) -> Option<SliceEnd> {
        let (numbers, []) = bytes.as_chunks() else { return None };
        let mut numbers = numbers.iter().copied().map(u64::from_le_bytes);
        Some(SliceEnd { deleted: numbers.next().unwrap_or(0), next: numbers.next().map(KeyHash) })
    }
}

/// Runs a [`slice_order`] on the shard's primary. The reply is a [`SliceEnd`].
///
/// # Errors
/// The error text for the client.
pub(crate) fn run_order(store: &mut Store, shard: ShardId, mut bytes: &[u8], wall: Millis) -> Result<Vec<u8>, String> {
    let order = take_numbers(&mut bytes).zip(KeyChoice::read(bytes));
    let ([from], choice) = order.ok_or("ERR the order to delete keys is malformed")?;
    store.revoke_permits_in(shard, &choice.matcher());
    if store.count_in(shard, choice.database) == 0 {
        return Ok(Vec::new());
    }
    let keyspace = store.keyspace();
    let from = KeyHash(from).clamp(keyspace.first_hash(shard), keyspace.last_hash(shard));
    let (deleted, next) =
        store.delete_in(shard, &choice.matcher(), from, SLICE_OF_SHARD, wall).map_err(|e| e.to_string())?;
    Ok([deleted].into_iter().chain(next.map(|next| next.0)).flat_map(u64::to_le_bytes).collect())
}

#[cfg(test)]
mod tests {
    use gridkv_engine::backend::Registry;
    use gridkv_engine::store::StoreConfig;

    use super::*;

    #[test]
    fn each_slice_names_the_next_and_a_malformed_one_deletes_nothing() {
        let config = StoreConfig::default();
        let mut store = Store::new(config.clone(), Registry::default().make("memory", &config.backend()).unwrap());
        for key in (0..1000).map(|n| format!("{{a}}{n}").into_bytes()) {
            store.set(store.locate(&key), &key, b"v", 0, 1).unwrap();
        }
        let shard = store.keyspace().shard(store.locate(b"{a}"));
        for bytes in [&[][..], &[0; 8], &[0; 10], &[200; 9]] {
            assert!(run_order(&mut store, shard, bytes, 1).is_err(), "{bytes:?}");
        }
        assert_eq!(store.len(), 1000);
        let (mut next, mut deleted, mut slices) = (Some(KeyHash::MIN), 0, 0);
        while let Some(from) = next {
            let reply = run_order(&mut store, shard, &slice_order(&KeyChoice::default(), from), 1).unwrap();
            let end = SliceEnd::read(&reply).unwrap();
            (next, deleted, slices) = (end.next, deleted + end.deleted, slices + 1);
        }
        assert_eq!(deleted, 1000);
        assert!(store.is_empty() && slices > 1, "{slices}");
    }

    #[test]
    fn a_map_waits_for_what_began_before_and_nothing_begins_after() {
        let flushes = Flushes::new(false);
        assert!(flushes.begin(2));
        let first = flushes.part();
        assert!(!flushes.share(), "two cores are not empty yet");
        assert!(!flushes.begin(2), "no core may share its shards half way");
        drop(first);
        assert!(!flushes.share());
        drop(flushes.part());
        assert!(flushes.share());
        assert!(!flushes.begin(1));
        flushes.unshare();
        assert!(flushes.begin(1));
    }

    #[test]
    fn who_empties_and_who_shares_never_both_go_on() {
        use std::sync::Barrier;
        for _ in 0..2000 {
            let (flushes, start) = (Flushes::new(false), Barrier::new(2));
            let (emptied, shared) = std::thread::scope(|scope| {
                let emptying = scope.spawn(|| {
                    start.wait();
                    flushes.begin(2)
                });
                start.wait();
                let shared = flushes.share();
                (emptying.join().unwrap(), shared)
            });
            assert!(!(emptied && shared));
            assert_eq!(flushes.share(), !emptied);
        }
    }

    #[test]
    fn a_node_with_a_part_of_the_shards_is_emptied_in_slices_and_a_map_waits_for_that() {
        let flushes = Flushes::new(true);
        assert!(flushes.begin_in_slices().is_none());
        flushes.allow_slices();
        let part = flushes.begin_in_slices().expect("it is allowed");
        assert!(!flushes.begin(1) && !flushes.share() && flushes.begin_in_slices().is_none());
        drop(part);
        assert!(flushes.share());
    }

    #[test]
    fn a_node_that_knows_no_map_is_not_emptied() {
        assert!(!Flushes::new(true).begin(1));
    }
}
