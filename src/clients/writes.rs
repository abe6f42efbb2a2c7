//! What `WAIT` must know of a connection's writes under the replicated log: their shards, and their levels.
//!
//! The session notes a write when it sends it, and the task of a `WAIT` reads the notes. Both run on one core, so the
//! atomics only make the type `Send`, and cost a plain load or store.
//!
//! Not here: whether a failover has undone a write. The core that owns its shard knows ([`gridkv_cluster::log`]).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};

use gridkv_cluster::map::MAX_COPIES;
use gridkv_cluster::quorum::Level;
use gridkv_engine::hash::ShardId;

/// Words of the set of shards. With more shards than these have bits, some share a bit.
const WORDS: usize = 4;

#[derive(Debug, Default)]
pub(crate) struct ConnectionWrites {
    /// The connection's number among those of all cores.
    writer: AtomicU64,
    /// The epoch of the map at its first write.
    since_epoch: AtomicU64,
    shards: [AtomicU64; WORDS],
    /// The oldest layout of keys by which those shards may have been found.
    layout: AtomicU64,
    /// A bit for each level of which a write may have no more copies than the level demands.
    levels: AtomicU16,
    /// `WAIT` has said that a write is lost. It says so until the next write, which begins the notes anew.
    has_failed: AtomicBool,
    /// Whether a sequencer has had requests of it. Each has passed through one shard, unknown to the others.
    is_sequenced: AtomicBool,
    /// The shards since the last barriers of a `WAIT`; and for those the copies, whether they have synced, and the map.
    recent: [AtomicU64; WORDS],
    passed: (AtomicU16, AtomicBool, AtomicU64),
    /// As `is_sequenced`, since all shards have last passed a barrier.
    is_ahead_of_copies: AtomicBool,
}

fn bit_of(level: Level) -> u16 {
    match level {
        Level::Quorum => 1,
        Level::All => 2,
        Level::One => 4,
        Level::Exactly(copies) => 2 << copies.clamp(1, MAX_COPIES as u8),
    }
}

impl ConnectionWrites {
    pub(crate) fn new(writer: u64) -> ConnectionWrites {
        ConnectionWrites { writer: writer.into(), ..ConnectionWrites::default() }
    }

    pub(crate) fn named_by(self, layout: u64) -> ConnectionWrites {
        ConnectionWrites { layout: layout.into(), ..self }
    }

    pub(crate) fn writer(&self) -> u64 {
        self.writer.load(Relaxed)
    }

    /// The connection has come to another core, which has this layout.
    pub(crate) fn on_moved(&self, writer: u64, layout: u64) {
        self.writer.store(writer, Relaxed);
        self.layout.fetch_min(layout, Relaxed);
    }

    /// A write may have followed its key to any shard, if the node knows a newer layout. Later writes are named by that
    /// of the core.
    pub(crate) fn follow_layout(&self, of_node: u64, of_core: u64) {
        if self.layout.swap(of_core, Relaxed) != of_node {
            self.shards.iter().chain(&self.recent).for_each(|word| word.store(u64::MAX, Relaxed));
        }
    }

    /// Notes a write to one shard, or to any. `epoch` gives that of the map.
    #[inline]
    pub(crate) fn note(&self, shard: Option<ShardId>, level: Level, epoch: impl FnOnce() -> u64) {
        if self.levels.load(Relaxed) == 0 || self.has_failed() {
            self.shards.iter().for_each(|word| word.store(0, Relaxed));
            self.levels.store(0, Relaxed);
            self.has_failed.store(false, Relaxed);
            self.since_epoch.store(epoch(), Relaxed);
        }
        self.levels.store(self.levels.load(Relaxed) | bit_of(level), Relaxed);
        match shard.map(|shard| (shard.index() / 64 % WORDS, shard.index() % 64)) {
            Some((at, bit)) => {
                for word in [&self.shards[at], &self.recent[at]] {
                    word.store(word.load(Relaxed) | 1 << bit, Relaxed);
                }
            }
            None => self.shards.iter().chain(&self.recent).for_each(|word| word.store(u64::MAX, Relaxed)),
        }
    }

    #[inline]
    pub(crate) fn on_sequenced(&self) {
        self.is_sequenced.store(true, Relaxed);
        self.is_ahead_of_copies.store(true, Relaxed);
    }

    /// Whether a shard may have got a write through a sequencer that has passed no such barrier under this map.
    pub(crate) fn lacks_barrier(&self, shard: ShardId, (copies, syncs, epoch): (u8, bool, u64)) -> bool {
        let is_recent = self.recent[shard.index() / 64 % WORDS].load(Relaxed) >> (shard.index() % 64) & 1 != 0;
        let (held, has_synced, known) = &self.passed;
        let is_covered =
            held.load(Relaxed) >= copies.into() && (has_synced.load(Relaxed) || !syncs) && known.load(Relaxed) == epoch;
        self.is_sequenced.load(Relaxed) && (is_recent || !is_covered)
    }

    /// All writes so far have passed such barriers.
    pub(crate) fn on_barriers(&self, (copies, syncs, epoch): (u8, bool, u64)) {
        self.recent.iter().for_each(|word| word.store(0, Relaxed));
        self.passed.0.store(copies.into(), Relaxed);
        self.passed.1.store(syncs, Relaxed);
        self.passed.2.store(epoch, Relaxed);
    }

    pub(crate) fn is_ahead_of_copies(&self) -> bool {
        self.is_ahead_of_copies.load(Relaxed)
    }

    pub(crate) fn on_all_barriers(&self) {
        self.is_ahead_of_copies.store(false, Relaxed);
    }

    /// Whether a write may have gone to that shard.
    pub(crate) fn has_shard(&self, shard: ShardId) -> bool {
        self.shards[shard.index() / 64 % WORDS].load(Relaxed) >> (shard.index() % 64) & 1 != 0
    }

    pub(crate) fn levels(&self) -> impl Iterator<Item = Level> {
        let all = [Level::Quorum, Level::All].into_iter().chain((1..=MAX_COPIES as u8).map(Level::Exactly));
        let bits = self.levels.load(Relaxed);
        all.filter(move |level| bits & bit_of(*level) != 0)
    }

    pub(crate) fn since_epoch(&self) -> u64 {
        self.since_epoch.load(Relaxed)
    }

    /// So many copies, a majority at least, have all writes so far.
    pub(crate) fn confirm(&self, copies: usize) {
        self.levels.store(bit_of(Level::Exactly(copies as u8)), Relaxed);
    }

    pub(crate) fn fail(&self) {
        self.has_failed.store(true, Relaxed);
    }

    #[inline]
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sequenced_write_needs_barriers_until_it_has_passed_some_that_are_as_strong() {
        let writes = ConnectionWrites::new(1);
        let lacking = |terms| (0..256).filter(|&shard| writes.lacks_barrier(ShardId(shard), terms)).count();
        writes.note(None, Level::Quorum, || 7);
        assert_eq!(lacking((3, false, 7)), 0);
        writes.on_sequenced();
        assert_eq!(lacking((3, false, 7)), 256);
        writes.on_barriers((3, false, 7));
        writes.note(Some(ShardId(3)), Level::Quorum, || 7);
        assert_eq!([(3, false, 7), (4, false, 7), (2, true, 7), (3, false, 8)].map(lacking), [1, 256, 256, 256]);
    }

    #[test]
    fn the_notes_cover_all_writes_until_one_follows_a_failure() {
        let writes = ConnectionWrites::new(1);
        let state = || {
            let shards = Vec::from_iter((0..256).filter(|&shard| writes.has_shard(ShardId(shard))));
            (shards, Vec::from_iter(writes.levels()), writes.since_epoch())
        };
        writes.note(Some(ShardId(3)), Level::One, || 7);
        writes.note(Some(ShardId(456)), Level::All, || 8);
        assert_eq!(state(), (vec![3, 200], vec![Level::All, Level::Exactly(1)], 7));
        writes.confirm(2);
        assert_eq!(state(), (vec![3, 200], vec![Level::Exactly(2)], 7));
        writes.fail();
        writes.note(Some(ShardId(5)), Level::Quorum, || 9);
        assert_eq!((state(), writes.has_failed()), ((vec![5], vec![Level::Quorum], 9), false));
    }
}
