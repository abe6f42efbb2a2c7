//! The read cache of one thread for one node: its entries, its part of the budget, and the hits that it owes to the
//! cores.
//!
//! An entry answers a read only if its stamp is current and its time is not over. Everything that the thread holds
//! goes back when it ends. The entries of a stopped node go when the thread next reads that node, or a new one.

use std::cell::RefCell;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use gridkv_engine::Millis;
use gridkv_engine::changes::ChangeTable;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::posts::{BoardLook, EntryBuffer, PostBug};
use gridkv_engine::store::KeyStamp;
use gridkv_net::frame::{Batch, FrameHead};
use gridkv_net::mesh::CoreId;
use gridkv_net::sequence::SequenceBell;

use super::entries::{CachedEntries, CachedEntry, KeyKnowledge, KeyRead, MOST_UNREPORTED, weight_of};
use super::poster::ThreadPosts;
use crate::cluster::Level;
use crate::cores::inbox::{CoreInbox, CoreMessage};
use crate::cores::topology::Topology;
use crate::data::calls::CallHints;
use crate::data::lease::CacheLease;
use crate::data::read_cache::{ReadCache, ReadTally, holds};
use crate::handle::hop::OwnedKey;
use crate::node::RunningNode;

/// Longer keys are not cached.
const LONGEST_KEY: usize = 1024;
/// A value may take this part of the budget.
const LARGEST_PART: usize = 64;
/// Until a thread holds this part of the budget, it keeps all that it reads.
const EAGER_PART: usize = 16;
/// A thread's grant changes in steps of this size, so that few reads write to the shared budget.
const GRANT_STEP: usize = 16 << 10;
/// A thread with few hits reports each. One with many reports more at once, to stay near this rate if it can.
const REPORTS_PER_SECOND: f64 = 2000.0;
/// Reports leave when they have so many bytes, or this long after the last ones. Each wakes its core.
const REPORT_BYTES: usize = 12 << 10;
const REPORT_PAUSE: Duration = Duration::from_millis(10);
/// The owner gives a stripe back within a microsecond or two. A thread looks so often before it asks the owner.
pub(super) const LOOKS_AT_BOARD: usize = 24;
pub(super) const SPINS_PER_LOOK: usize = 4;

thread_local! {
    /// The cache for the node that this thread has read last, and those for other nodes.
    static CURRENT: RefCell<Option<Box<ThreadCache>>> = const { RefCell::new(None) };
    #[expect(clippy::vec_box, reason = "each change of the node moves two of them")]
    static OTHERS: RefCell<Vec<Box<ThreadCache>>> = const { RefCell::new(Vec::new()) };
}

/// Calls `work` with this thread's cache for a node. `None` if the node has no cache, or while the thread ends.
#[inline(always)]
pub(super) fn with<T>(node: &Arc<RunningNode>, work: impl FnOnce(&mut ThreadCache) -> T) -> Option<T> {
    let done = CURRENT.try_with(
        #[inline(always)]
        |current| {
            let current = &mut *current.try_borrow_mut().ok()?;
            if !current.as_ref().is_some_and(|cache| cache.is_for(node)) {
                switch_to(node, current)?;
            }
            current.as_deref_mut().map(work)
        },
    );
    done.ok().flatten()
}

#[inline(never)]
fn switch_to(node: &Arc<RunningNode>, current: &mut Option<Box<ThreadCache>>) -> Option<()> {
    let shared = node.topology.read_cache.as_ref().filter(|_| !node.topology.lifecycle.is_stopping())?;
    let switched = OTHERS.try_with(|others| {
        let others = &mut *others.try_borrow_mut().ok()?;
        let known = others.iter().position(|cache| cache.is_for(node)).map(|at| others.swap_remove(at));
        let is_new = known.is_none();
        others.extend(current.replace(known.unwrap_or_else(|| ThreadCache::new(node, shared).into())));
        if is_new {
            others.retain(|cache| cache.is_running());
        }
        Some(())
    });
    switched.ok().flatten()
}

/// Frees this thread's caches of nodes that have stopped.
#[cold]
pub(crate) fn forget_stopped() {
    let _ = CURRENT.try_with(|own| own.try_borrow_mut().map(|mut own| drop(own.take_if(|cache| !cache.is_running()))));
    let _ =
        OTHERS.try_with(|others| others.try_borrow_mut().map(|mut others| others.retain(|cache| cache.is_running())));
}

/// What a thread has for one core.
#[derive(Debug)]
pub(super) struct CachedCore {
    pub(super) table: ChangeTable,
    pub(super) lease: Arc<CacheLease>,
    pub(super) bell: Arc<SequenceBell>,
    pub(super) posts: ThreadPosts,
    /// Hits that were not sent yet, as groups of keys; the `index` of a key is its number of hits.
    reports: Batch,
    /// The core's eviction round when the last ones were sent.
    round: u8,
}

/// What a caller needs of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadNeed {
    Value,
    Existence,
    /// The value, from an entry of this thread. Only that has a stamp.
    Stamped,
}

/// What a hit has found.
#[derive(Clone, Copy)]
pub(super) enum CachedRead<'a> {
    Entry(&'a CachedEntry),
    /// A posted write or a shared copy, with its deadline.
    Shared(Option<&'a [u8]>, Millis),
}

impl CachedRead<'_> {
    #[inline(always)]
    pub(super) fn exists(self) -> bool {
        match self {
            CachedRead::Entry(entry) => entry.known() != KeyKnowledge::Absent,
            CachedRead::Shared(value, _) => value.is_some(),
        }
    }

    #[inline(always)]
    pub(super) fn value(self) -> Option<Bytes> {
        match self {
            CachedRead::Entry(entry) => self.exists().then(|| entry.value()),
            CachedRead::Shared(value, _) => value.map(Bytes::copy_from_slice),
        }
    }

    pub(super) fn expires_at(self) -> Millis {
        match self {
            CachedRead::Entry(entry) => entry.stamp.expires_at,
            CachedRead::Shared(_, expires_at) => expires_at,
        }
    }

    pub(super) fn stamp(self) -> Option<KeyStamp> {
        if let CachedRead::Entry(entry) = self { Some(entry.stamp) } else { None }
    }
}

/// The result of a look into the cache.
pub(crate) enum CacheLookup<T> {
    Hit(T),
    Miss(CallHints),
}

/// It has its own copy of all that a hit needs, so that a hit follows few pointers.
#[derive(Debug)]
pub(super) struct ThreadCache {
    /// Keeps another node from getting the same address.
    node: Weak<RunningNode>,
    pub(super) keyspace: Keyspace,
    /// For each shard.
    owners: Box<[CoreId]>,
    pub(super) cores: Box<[CachedCore]>,
    /// For each core.
    tally: Arc<[ReadTally]>,
    entries: CachedEntries,
    /// Bytes of the budget; at least those of `entries`.
    granted: usize,
    pub(super) shared: Arc<ReadCache>,
    /// For what it reads from a board.
    pub(super) buffer: Box<EntryBuffer>,
    /// Hits there since the last one that it has reported.
    shared_hits: u16,
    topology: Weak<Topology>,
    report_bytes: usize,
    /// When the last reports were sent, and the thread's hits until then.
    reported: Option<(Instant, u64)>,
    /// An entry reports at the latest when it has so many hits.
    report_at: u16,
}

#[inline(always)]
fn count_hit(tally: &ReadTally, need: ReadNeed, exists: bool) {
    (if exists { &tally.found } else { &tally.absent }).add_one();
    (if need == ReadNeed::Existence { &tally.exists } else { &tally.gets }).add_one();
}

impl ThreadCache {
    fn new(node: &Arc<RunningNode>, shared: &Arc<ReadCache>) -> ThreadCache {
        let (owners, keyspace) = (&node.topology.owners, node.topology.owners.keyspace());
        let core = |core: CoreId| CachedCore {
            table: shared.table(core).clone(),
            lease: shared.lease(core).clone(),
            bell: node.topology.bells[core.index()].clone(),
            posts: ThreadPosts::default(),
            reports: Batch::new(),
            round: 0,
        };
        ThreadCache {
            node: Arc::downgrade(node),
            keyspace,
            owners: (0..keyspace.shards.get()).map(|shard| owners.owner(ShardId(shard))).collect(),
            cores: (0..owners.cores() as u16).map(CoreId).map(core).collect(),
            tally: shared.enter(),
            entries: CachedEntries::default(),
            granted: 0,
            shared: shared.clone(),
            buffer: Box::default(),
            shared_hits: 0,
            topology: Arc::downgrade(&node.topology),
            report_bytes: 0,
            reported: None,
            report_at: 1,
        }
    }

    #[inline(always)]
    fn is_for(&self, node: &Arc<RunningNode>) -> bool {
        std::ptr::eq(self.node.as_ptr(), Arc::as_ptr(node))
    }

    fn is_running(&self) -> bool {
        self.topology.upgrade().is_some_and(|topology| !topology.lifecycle.is_stopping())
    }

    /// The hash and the owner of an inner key.
    #[inline(always)]
    pub(super) fn locate(&self, key: &[u8]) -> (KeyHash, CoreId) {
        let hash = self.keyspace.locate(key);
        (hash, self.owners[self.keyspace.shard(hash).index()])
    }

    /// Looks for an inner key of `node`. A hit is passed to `take`.
    #[inline(always)]
    pub(super) fn look<T>(
        &mut self,
        node: &RunningNode,
        key: &[u8],
        (need, level): (ReadNeed, Level),
        take: impl Fn(CachedRead<'_>) -> T,
    ) -> CacheLookup<T> {
        let (hash, core) = self.locate(key);
        let CachedCore { table, lease, bell, .. } = &self.cores[core.index()];
        let is_leased = !lease.serves(level);
        if is_leased {
            // The slot arrives while the clock is read.
            self.entries.prefetch(hash);
            if !lease.serves_leased(level, self.keyspace.shard(hash)) {
                let stamp = self.on_unserved(node, core, level) && self.admits(hash, key);
                return CacheLookup::Miss(CallHints { stamp, copy: false });
            }
        }
        if bell.is_behind() && !table.board().is_some_and(|board| board.has(PostBug::CallerIgnoresBell)) {
            return self.miss(node, (core, hash, key), false);
        }
        if table.board().is_some_and(|board| !board.is_silent(hash))
            && let Some(lookup) = self.look_at_board(node, (core, hash, key), need, &take)
        {
            return lookup;
        }
        let table = &self.cores[core.index()].table;
        // First, so that its cache miss overlaps those of the entry.
        let (current, round) = (table.counted(hash), table.eviction_round() as u8);
        let tells = |entry: &CachedEntry| need == ReadNeed::Existence || entry.known() != KeyKnowledge::Present;
        let entry = match self.entries.get(hash, key) {
            Some(entry) if holds(entry.stamp, current, &node.topology.clock) && tells(entry) => entry,
            known => {
                let has_changed = known.as_ref().is_some_and(|entry| entry.stamp.change != current);
                if known.map(CachedEntry::on_use).is_none() {
                    return self.miss(node, (core, hash, key), false);
                }
                // A key that is read and written is worth a copy for all threads.
                let stamp = self.on_miss(node, core);
                let is_shared = stamp && has_changed && self.cores[core.index()].lease.serves(Level::All);
                return CacheLookup::Miss(CallHints {
                    stamp,
                    copy: is_shared && self.shared.want_board(core).is_some(),
                });
            }
        };
        let tally = &self.tally[core.index()];
        count_hit(tally, need, entry.known() != KeyKnowledge::Absent);
        if is_leased {
            tally.leased.add_one();
        }
        if let Some(hits) = entry.on_hit(round, self.report_at) {
            let taken = take(CachedRead::Entry(entry));
            self.report(core, round, FrameHead { hash: hash.0, index: hits.into(), ..FrameHead::default() }, key);
            return CacheLookup::Hit(taken);
        }
        CacheLookup::Hit(take(CachedRead::Entry(entry)))
    }

    /// Looks for a posted write or a shared copy. `None` if an entry of this thread may tell.
    #[inline(never)]
    fn look_at_board<T>(
        &mut self,
        node: &RunningNode,
        (core, hash, key): OwnedKey<'_>,
        need: ReadNeed,
        take: &impl Fn(CachedRead<'_>) -> T,
    ) -> Option<CacheLookup<T>> {
        let table = &self.cores[core.index()].table;
        let board = table.board()?;
        if need == ReadNeed::Stamped {
            return (!board.is_settled(hash)).then(|| self.miss(node, (core, hash, key), false));
        }
        for _ in 0..LOOKS_AT_BOARD {
            match board.look(hash, key, &mut self.buffer) {
                BoardLook::InStore => return None,
                BoardLook::Busy => (0..SPINS_PER_LOOK).for_each(|_| std::hint::spin_loop()),
                BoardLook::Known(_, value, ends) if ends == 0 || node.topology.clock.now_ms() < ends => {
                    count_hit(&self.tally[core.index()], need, value.is_some());
                    let (taken, round) = (take(CachedRead::Shared(value, ends)), table.eviction_round());
                    // One hit stands for all since the last report. Eviction must learn of each key in each round.
                    self.shared_hits += 1;
                    let hits = match self.shared_hits >= self.report_at {
                        true => std::mem::take(&mut self.shared_hits),
                        false => (round != 0 && board.note_use(hash, round)).into(),
                    };
                    if hits > 0 {
                        let head = FrameHead { hash: hash.0, index: hits.into(), ..FrameHead::default() };
                        self.report(core, round as u8, head, key);
                    }
                    return Some(CacheLookup::Hit(taken));
                }
                BoardLook::Known(..) => return Some(self.miss(node, (core, hash, key), true)),
            }
        }
        Some(self.miss(node, (core, hash, key), false))
    }

    /// Counts a miss of a key that has no entry.
    fn miss<T>(&mut self, node: &RunningNode, (core, hash, key): OwnedKey<'_>, copy: bool) -> CacheLookup<T> {
        CacheLookup::Miss(CallHints { stamp: self.on_miss(node, core) && self.admits(hash, key), copy })
    }

    /// Counts a miss. Returns whether an answer of that core can be kept.
    #[inline(never)]
    fn on_miss(&mut self, node: &RunningNode, core: CoreId) -> bool {
        let gives_stamps = self.follow_node(node, core);
        if gives_stamps {
            self.tally[core.index()].missed.add_one();
        }
        gives_stamps
    }

    /// The stamps of a core do not serve a read. Returns whether its answer may serve later ones, under a read lease.
    #[inline(never)]
    fn on_unserved(&mut self, node: &RunningNode, core: CoreId, level: Level) -> bool {
        let may_lease = level != Level::All && self.cores[core.index()].lease.ends.are_used();
        self.follow_node(node, core) && may_lease && self.on_miss(node, core)
    }

    /// Notes a read of a key without an entry. Returns whether it should get one.
    #[inline(never)]
    fn admits(&mut self, hash: KeyHash, key: &[u8]) -> bool {
        let is_eager = self.granted < self.shared.limit() / EAGER_PART;
        key.len() <= LONGEST_KEY && (is_eager || self.entries.was_seen(hash))
    }

    /// This thread writes a key. Returns whether to keep the value.
    #[inline]
    pub(super) fn on_write(&mut self, hash: KeyHash) -> bool {
        self.entries.take_use(hash)
    }

    /// Learns what has become of the node. Returns whether that core gives stamps.
    #[inline(never)]
    fn follow_node(&mut self, node: &RunningNode, core: CoreId) -> bool {
        // A node takes the seed of a cluster that it joins. That outdates all entries.
        self.keyspace = node.topology.owners.keyspace();
        let gives_stamps = node.topology.inboxes[core.index()].gives_stamps();
        if !gives_stamps {
            self.give_back(node);
        }
        gives_stamps
    }

    /// Frees the entries if no core gives stamps any more: the node has stopped, or shares its data without a log.
    fn give_back(&mut self, node: &RunningNode) {
        if self.granted > 0 && !node.topology.inboxes.iter().any(CoreInbox::gives_stamps) {
            self.entries = CachedEntries::default();
            self.granted = self.shared.grant(self.granted, 0);
        }
    }

    /// Keeps an answer of `core`, if there is room.
    pub(super) fn keep(&mut self, core: CoreId, read: KeyRead<'_>) {
        let len = if let KeyKnowledge::Value(value) = read.known { value.len() } else { 0 };
        let table = &self.cores[core.index()].table;
        if len > self.shared.limit() / LARGEST_PART || table.counted(read.hash) != read.stamp.change {
            return;
        }
        let needed = self.entries.bytes_with(weight_of(read.key.len() + len));
        self.granted = self.shared.grant(self.granted, needed.next_multiple_of(GRANT_STEP));
        self.entries.put(read, table.eviction_round() as u8, self.granted);
    }

    /// Notes hits of a key for its core, which counts them for eviction and hot keys.
    #[cold]
    fn report(&mut self, core: CoreId, round: u8, head: FrameHead, key: &[u8]) {
        let CachedCore { reports, round: last_round, .. } = &mut self.cores[core.index()];
        let before = reports.bytes().len();
        reports.push_key(&head, key);
        self.report_bytes += reports.bytes().len() - before;
        let is_evicting = std::mem::replace(last_round, round) != round;
        if is_evicting
            || self.report_bytes >= REPORT_BYTES
            || self.reported.is_none_or(|(at, _)| at.elapsed() >= REPORT_PAUSE)
        {
            self.send_reports();
        }
    }

    /// Never waits: a core whose inbox is crowded gets none.
    pub(super) fn send_reports(&mut self) {
        let (now, hits) = (Instant::now(), self.tally.iter().map(ReadTally::hits).sum());
        if let Some((then, before)) = self.reported.replace((now, hits)).filter(|(_, before)| hits > *before) {
            let (hits, reports) = ((hits - before) as f64, now.duration_since(then).as_secs_f64() * REPORTS_PER_SECOND);
            self.report_at = (hits / reports.max(1.0)).clamp(1.0, MOST_UNREPORTED.into()) as u16;
        }
        self.report_bytes = 0;
        let Some(topology) = self.topology.upgrade() else { return };
        for (core, inbox) in self.cores.iter_mut().zip(&topology.inboxes) {
            if !core.reports.is_empty() {
                inbox.offer(CoreMessage::CacheHits(Box::new(std::mem::take(&mut core.reports))));
            }
        }
    }
}

impl Drop for ThreadCache {
    fn drop(&mut self) {
        self.send_reports();
        for CachedCore { table, posts, .. } in &self.cores {
            table.board().zip(posts.lane).into_iter().for_each(|(board, lane)| board.free_lane(lane));
        }
        self.entries = CachedEntries::default();
        self.shared.grant(self.granted, 0);
        self.shared.leave(&self.tally);
    }
}
