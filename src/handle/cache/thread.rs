//! The read cache of one thread for one node: its entries, its part of the budget, and the hits that it owes to the
//! cores.
//!
//! An entry answers a read only if its stamp is current and its time is not over. Everything that the thread holds
//! goes back when it ends. The entries of a stopped node go when the thread next reads that node, or a new one.

use std::cell::RefCell;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use gridkv_engine::changes::ChangeTable;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::store::KeyStamp;
use gridkv_net::frame::{Batch, FrameHead};
use gridkv_net::mesh::CoreId;
use gridkv_net::sequence::SequenceBell;

use super::entries::{CachedEntries, CachedEntry, KeyKnowledge, KeyRead, MOST_UNREPORTED, weight_of};
use crate::cluster::Level;
use crate::cores::inbox::{CoreInbox, CoreMessage};
use crate::cores::topology::Topology;
use crate::data::lease::CacheLease;
use crate::data::read_cache::{ReadCache, ReadTally, holds};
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

thread_local! {
    /// The cache for the node that this thread has read last, and those for other nodes.
    static CURRENT: RefCell<Option<ThreadCache>> = const { RefCell::new(None) };
    static OTHERS: RefCell<Vec<ThreadCache>> = const { RefCell::new(Vec::new()) };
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
            current.as_mut().map(work)
        },
    );
    done.ok().flatten()
}

#[cold]
fn switch_to(node: &Arc<RunningNode>, current: &mut Option<ThreadCache>) -> Option<()> {
    let shared = node.topology.read_cache.as_ref().filter(|_| !node.topology.lifecycle.is_stopping())?;
    let switched = OTHERS.try_with(|others| {
        let others = &mut *others.try_borrow_mut().ok()?;
        let known = others.iter().position(|cache| cache.is_for(node)).map(|at| others.swap_remove(at));
        let is_new = known.is_none();
        others.extend(current.replace(known.unwrap_or_else(|| ThreadCache::new(node, shared))));
        if is_new {
            others.retain(ThreadCache::is_running);
        }
        Some(())
    });
    switched.ok().flatten()
}

/// Frees this thread's caches of nodes that have stopped.
#[cold]
pub(crate) fn forget_stopped() {
    let _ = CURRENT.try_with(|own| own.try_borrow_mut().map(|mut own| drop(own.take_if(|cache| !cache.is_running()))));
    let _ = OTHERS.try_with(|others| others.try_borrow_mut().map(|mut others| others.retain(ThreadCache::is_running)));
}

/// What a thread has for one core.
#[derive(Debug)]
struct CachedCore {
    table: ChangeTable,
    lease: Arc<CacheLease>,
    bell: Arc<SequenceBell>,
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
}

/// The result of a look into the cache.
pub(crate) enum CacheLookup<T> {
    Hit(T),
    /// `keep`: the cache wants the core's answer.
    Miss {
        keep: bool,
    },
}

/// See the file's head. It has its own copy of all that a hit needs, so that a hit follows few pointers.
#[derive(Debug)]
pub(super) struct ThreadCache {
    /// Keeps another node from getting the same address.
    node: Weak<RunningNode>,
    keyspace: Keyspace,
    /// For each shard.
    owners: Box<[CoreId]>,
    cores: Box<[CachedCore]>,
    /// For each core.
    tally: Arc<[ReadTally]>,
    entries: CachedEntries,
    /// Bytes of the budget; at least those of `entries`.
    granted: usize,
    shared: Arc<ReadCache>,
    topology: Weak<Topology>,
    report_bytes: usize,
    /// When the last reports were sent, and the thread's hits until then.
    reported: Option<(Instant, u64)>,
    /// An entry reports at the latest when it has so many hits.
    report_at: u16,
}

impl ThreadCache {
    fn new(node: &Arc<RunningNode>, shared: &Arc<ReadCache>) -> ThreadCache {
        let (owners, keyspace) = (&node.topology.owners, node.topology.owners.keyspace());
        let core = |core: CoreId| CachedCore {
            table: shared.table(core).clone(),
            lease: shared.lease(core).clone(),
            bell: node.topology.bells[core.index()].clone(),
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

    /// Looks for an inner key of `node`. A hit is passed to `take`.
    #[inline(always)]
    pub(super) fn look<T>(
        &mut self,
        node: &RunningNode,
        key: &[u8],
        (need, level): (ReadNeed, Level),
        take: impl FnOnce(&CachedEntry) -> T,
    ) -> CacheLookup<T> {
        let hash = self.keyspace.locate(key);
        let core = self.owners[self.keyspace.shard(hash).index()];
        let CachedCore { table, lease, bell, .. } = &self.cores[core.index()];
        let is_leased = !lease.serves(level);
        if is_leased {
            // The slot arrives while the clock is read.
            self.entries.prefetch(hash);
            if !lease.serves_leased(level, self.keyspace.shard(hash)) {
                return CacheLookup::Miss { keep: self.on_unserved(node, core, level) && self.admits(hash, key) };
            }
        }
        if bell.is_behind() {
            return CacheLookup::Miss { keep: self.on_miss(node, core) && self.admits(hash, key) };
        }
        // First, so that its cache miss overlaps those of the entry.
        let (current, round) = (table.current(hash), table.eviction_round() as u8);
        let tells = |entry: &CachedEntry| need != ReadNeed::Value || entry.known() != KeyKnowledge::Present;
        let entry = match self.entries.get(hash, key) {
            Some(entry) if holds(entry.stamp, current) && tells(entry) => entry,
            outdated => {
                let is_known = outdated.map(CachedEntry::on_use).is_some();
                let keep = is_known || self.admits(hash, key);
                let stamp = if keep { self.refresh(core, hash, key, is_known) } else { None };
                match stamp.and_then(|stamp| self.entries.get(hash, key).filter(|it| it.stamp == stamp && tells(it))) {
                    Some(entry) => entry,
                    None => return CacheLookup::Miss { keep: self.on_miss(node, core) && keep },
                }
            }
        };
        let (tally, exists) = (&self.tally[core.index()], entry.known() != KeyKnowledge::Absent);
        (if exists { &tally.found } else { &tally.absent }).add_one();
        (if need == ReadNeed::Value { &tally.gets } else { &tally.exists }).add_one();
        if is_leased {
            tally.leased.add_one();
        }
        if let Some(hits) = entry.on_hit(round, self.report_at) {
            let taken = take(entry);
            self.report(core, round, FrameHead { hash: hash.0, index: hits.into(), ..FrameHead::default() }, key);
            return CacheLookup::Hit(taken);
        }
        CacheLookup::Hit(take(entry))
    }

    /// Keeps the value that the owner has left for a key, if that is current. Returns its stamp.
    #[inline(never)]
    fn refresh(&mut self, core: CoreId, hash: KeyHash, key: &[u8], is_outdated: bool) -> Option<KeyStamp> {
        let table = if is_outdated { self.shared.want_fresh_values(core) } else { self.shared.fresh_values(core) };
        let fresh = table?.get(hash, key)?;
        let stamp = Some(fresh.stamp).filter(|stamp| holds(*stamp, self.cores[core.index()].table.current(hash)))?;
        self.keep(core, KeyRead { hash, key, stamp, known: super::knowledge(fresh.value()) });
        Some(stamp)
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
        if len > self.shared.limit() / LARGEST_PART || table.current(read.hash) != read.stamp.change {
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
        self.entries = CachedEntries::default();
        self.shared.grant(self.granted, 0);
        self.shared.leave(&self.tally);
    }
}
