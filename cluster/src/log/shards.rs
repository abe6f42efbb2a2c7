//! The hub of a core under the replicated log: which shard gets which input, and which shards get a turn.
//!
//! The usual request, record and receipt get the one step that they need (`messages`, `turns`). Any other input marks
//! its shard for a turn. So an idle shard costs nothing but a look at each tick, until the core rests (`rest`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::{KeyStamp, ShardRole, Store};

use self::batches::BatchBooks;
pub use self::copy_reads::{CopyRead, CopyVerdict, ReadTicket};
use self::hand_over::ClosingPrimaries;
pub use self::leases::LeasedRead;
use self::rest::CoreRest;
pub use self::rest::REST_MS;
use self::sequence::SequenceBooks;
pub use self::whole_reads::{WholeReadWait, WholeShardsRead};
use super::api::{
    CheckProgress, CopyState, DiskRoom, DiskShortage, LogLimits, LogRequest, ReplicaLag, ReplicationStats, RequestKind,
};
use super::awaited::{OwnAwaits, PeerAwaits};
use super::cold_reads::ColdReads;
use super::context::{LogCommons, LogUsage, NoteWriter, ShardContext, may_be_old};
use super::disk_room::DiskWatch;
use super::early::UndoneWrites;
use super::hot::{CacheableRead, HotEntry, HotKeyCache};
use super::incoming::can_read_alone;
use super::internal::{BARRIER_TOKEN, CHECK_TOKEN, REFRESH_TOKEN};
use super::lease::{HeldLeases, LeaseBonds};
use super::links::CoreLinks;
use super::memory::SharedMemory;
use super::notes;
use super::open_batch::OpenBatch;
use super::origins::first_id;
use super::progress::SyncPace;
use super::recent::RecentRecords;
use super::recovery::LogRecovery;
use super::request::OwnRequest;
use super::request_table::RequestTable;
use super::shard::LoggedShard;
use super::steps;
use super::stream::SentRecord;
use super::tombstones::TombstoneRemoval;
use super::watermark::Watermark;
use crate::health::HealthReport;
use crate::ids::{NodeNo, Now};
use crate::map::{ClusterSequence, Map, Replica, Stage};
use crate::outbox::Outbox;
use crate::planted::{Bug, Planted};
use crate::quorum::Level;
use crate::spanning::LockTables;
use crate::spanning::moving::is_below_floor;
use crate::view::View;

/// How often a doubt is repeated.
const DOUBT_MS: Millis = 50;
/// Sections, requests or receipts whose cache misses overlap.
const AT_ONCE: usize = 16;

/// The machines of one core.
#[derive(Clone, Debug)]
pub struct LogShards {
    view: View,
    core: LogCommons,
    shards: Vec<LoggedShard>,
    /// The places of the shards that get the next turn.
    due: VecDeque<u16>,
    /// Those of primaries whose next reply to a peer waits for an echo.
    confirming: Vec<u16>,
    requests: RequestTable,
    /// The requests that the next turn attends, with their hashes: those that have begun, or got their echo.
    attended: VecDeque<(u64, KeyHash)>,
    /// The shards that were due have used up the last turn, so the next one begins with those requests.
    attends_first: bool,
    /// See [`LogShards::copy_news`].
    copy_news: u64,
    /// A buffer for the records of a receipt.
    confirmed: Vec<SentRecord>,
    /// The ids of this incarnation's requests follow the first one.
    first_id: u64,
    /// The usage when it was last looked at for freed room.
    usage_seen: LogUsage,
    ticked_at: Millis,
    /// Something has waited at the last tick, or begun since.
    is_busy: bool,
    /// See [`LogShards::busy_ms`].
    busy_ms: Millis,
    /// For how much longer some core of the cluster counts as busy.
    any_busy_ms: Millis,
    rest: CoreRest,
    doubt_at: Millis,
    check: CheckProgress,
    memory: SharedMemory,
    pace: SyncPace,
    recent: RecentRecords,
    tombstones: TombstoneRemoval,
    own_awaits: OwnAwaits,
    peer_awaits: PeerAwaits,
    closing: ClosingPrimaries,
    sequence: SequenceBooks,
    generation_reporter: generation_reports::GenerationReporter,
    batches: BatchBooks,
}

/// The shard at a place, and what it is lent.
macro_rules! lend {
    ($self:ident, $at:expr, $now:expr, $store:expr, $out:expr) => {{
        let shard = &mut $self.shards[$at];
        let (view, core) = (&$self.view, &mut $self.core);
        let (term, copies) = (shard.term, usize::from(shard.copies));
        let cx = ShardContext { now: $now, shard: shard.id, term, copies, store: $store, view, core, out: $out };
        (shard, cx)
    }};
}

mod batches;
mod copy_reads;
mod flushing;
mod generation_reports;
mod hand_over;
#[cfg(test)]
mod lease_tests;
mod leases;
mod lending;
mod loading;
mod messages;
mod post;
#[cfg(test)]
mod read_tests;
mod rest;
mod sequence;
mod stalls;
#[cfg(test)]
mod tests;
mod transactions;
mod trimming;
mod turns;
mod whole_reads;

/// Inputs.
impl LogShards {
    /// The machines of a core with this view. They hold nothing until [`LogShards::on_map`].
    pub fn new(view: View, limits: LogLimits, planted: Planted) -> LogShards {
        let core = LogCommons {
            links: CoreLinks::new(limits.window_bytes),
            limits,
            planted,
            stats: ReplicationStats::default(),
            usage: LogUsage::default(),
            wanted: Vec::new(),
            echoes: Vec::new(),
            is_solo: false,
            disk: None,
            wants_sync: false,
            unfinished: Vec::new(),
            disks: DiskWatch::default(),
            fullest: None,
            cold: ColdReads::default(),
            hot: HotKeyCache::default(),
            undone: UndoneWrites::default(),
            locks: LockTables::default(),
            leases: HeldLeases::new(&view.owned, limits.lease_ms),
            bonds: LeaseBonds::default(),
            watermark: Watermark::new(&view.owned, planted),
            batch: OpenBatch::default(),
            spare: Vec::new(),
        };
        LogShards {
            shards: view.owned.clone().map(|shard| LoggedShard::new(ShardId(shard))).collect(),
            requests: RequestTable::new(&view.owned),
            view: View { me: NodeNo(0), ..view },
            core,
            due: VecDeque::new(),
            confirming: Vec::new(),
            attended: VecDeque::new(),
            attends_first: false,
            copy_news: 0,
            confirmed: Vec::new(),
            first_id: 0,
            usage_seen: LogUsage::default(),
            ticked_at: 0,
            is_busy: false,
            busy_ms: 0,
            any_busy_ms: 0,
            rest: CoreRest::default(),
            doubt_at: 0,
            check: CheckProgress::default(),
            memory: SharedMemory::default(),
            pace: SyncPace::default(),
            recent: RecentRecords::default(),
            tombstones: TombstoneRemoval::default(),
            own_awaits: OwnAwaits::default(),
            peer_awaits: PeerAwaits::default(),
            closing: ClosingPrimaries::default(),
            sequence: SequenceBooks::default(),
            generation_reporter: Default::default(),
            batches: BatchBooks::default(),
        }
    }

    /// As [`LogShards::new`], for a store whose copies are equal to all others that the view's map names. Each is
    /// whole, at a position that only they have: all terms of the log come after that map.
    pub(crate) fn from_equal_copies(view: View, limits: LogLimits, planted: Planted) -> LogShards {
        let (map, me) = (view.map.clone(), view.me);
        let mut log = LogShards::new(view, limits, planted);
        for shard in log.shards.iter_mut().filter(|shard| map.placement(shard.id).names(me)) {
            shard.copy.skip(map.epoch);
        }
        log
    }

    /// Has the store's journal follow the log, and takes over the copies that it has kept. Only before the first map.
    pub(crate) fn keep_on_disk(&mut self, store: &mut Store, recovery: LogRecovery) {
        self.core.disk = Some(NoteWriter { syncs_always: recovery.syncs_always, ..NoteWriter::default() });
        self.core.links.syncs_always = recovery.syncs_always;
        recovery.into_copies(store).for_each(|(at, copy)| self.shards[at].copy = copy);
        store.entries_mut().journal().into_iter().for_each(|journal| journal.follow_log(true));
    }

    /// A snapshot has begun a new log. Notes there what the older ones say of each copy, for they will go.
    pub fn note_states(&mut self, store: &mut Store) {
        let has_tail = ![Bug::TailLostWithOldLog, Bug::TailNotNoted].iter().any(|&bug| self.core.planted.has(bug));
        for shard in &mut self.shards {
            self.core.disk.iter().for_each(|writer| writer.note_state(store, shard.id, &shard.copy, has_tail));
            shard.copy.on_noted();
        }
        self.sequence.snapshot_awaits = None;
    }

    /// Notes that the node stops cleanly. No turn may follow, and the journal must be synced.
    pub fn close(&mut self, store: &mut Store) {
        for shard in self.shards.iter_mut().filter(|_| self.core.disk.is_some()) {
            if self.view.me != NodeNo(0) && shard.as_primary().is_some() {
                // No record says that its last ones are committed.
                shard.copy.note_state(store, &self.core, shard.id);
            }
            notes::note(store, shard.id, &[&[notes::CLOSED, 0]], &[]);
        }
    }

    /// Whether the output of the last turns must wait for a sync, whatever `fsync` says.
    #[inline]
    pub fn take_wants_sync(&mut self) -> bool {
        std::mem::take(&mut self.core.wants_sync)
    }

    /// The disk has read a value for each of these tickets.
    pub fn on_disk(&mut self, arrived: &[u64]) {
        for &ticket in arrived {
            if let Some(at) = self.core.cold.on_arrived(ticket).and_then(|shard| self.place(shard)) {
                self.mark(at);
            }
        }
    }

    /// Writes of this shard that were not [prepared](super::RequestRunner::is_prepared) may be now, or the reply to a
    /// [read](super::RequestRunner::read) may be whole.
    pub fn on_prepared(&mut self, shard: ShardId) {
        if let Some(at) = self.place(shard) {
            self.shards[at].on_prepared();
            self.mark(at);
        }
    }

    #[inline]
    fn place(&self, shard: ShardId) -> Option<usize> {
        self.view.owned.contains(&shard.0).then(|| usize::from(shard.0 - self.view.owned.start))
    }

    #[inline]
    fn mark(&mut self, at: usize) {
        if !std::mem::replace(&mut self.shards[at].is_due, true) {
            self.due.push_back(at as u16);
        }
    }

    /// Marks all shards. Another one is first each time, so that none is always last at a full window.
    fn mark_all(&mut self) {
        let (first, shards) = (self.core.links.round() as usize * 97, self.shards.len());
        (0..shards).for_each(|at| self.mark((first + at) % shards));
    }

    /// Begins a request. It ends in [`RequestRunner::finish`], after this call.
    ///
    /// # Panics
    /// If its shard is another core's.
    ///
    /// [`RequestRunner::finish`]: super::RequestRunner::finish
    pub fn begin(&mut self, now: Now, request: LogRequest<'_>) {
        self.begin_with(now, request, |_| {});
    }

    /// The same for a request with further bytes, which `write` appends where they will stay.
    #[inline]
    pub fn begin_with(&mut self, now: Now, request: LogRequest<'_>, write: impl FnOnce(&mut Vec<u8>)) {
        self.begin_in(0, now, request, write);
    }

    /// The read of this shard that has just begun shows no older state than the earlier ones of this `reader`, such as
    /// a connection, and ends after them.
    #[inline]
    pub fn order_last_read(&mut self, shard: ShardId, reader: u64) {
        self.requests.link_newest(shard, reader);
    }

    /// Begins a request in the sequence whose ids have these bits.
    #[inline(always)]
    fn begin_in(&mut self, sequence: u64, now: Now, request: LogRequest<'_>, write: impl FnOnce(&mut Vec<u8>)) {
        let (shard, mut bytes) = (self.view.shard(request.hash), self.core.buffer());
        let at = self.place(shard).expect("a request begins on the core that owns its shard");
        request.bytes.iter().for_each(|part| bytes.extend_from_slice(part));
        write(&mut bytes);
        let deadline = now.mono + self.core.limits.timeout_ms;
        let id = self.requests.add(shard, |id| OwnRequest::new(id | sequence, &request, bytes, deadline));
        if self.view.me == NodeNo(0) {
            self.shards[at].requests.on_incarnation_over(&mut self.requests, shard);
        }
        self.attended.push_back((id, request.hash));
        if request.kind != RequestKind::Read {
            self.core.leases.count_own_write(shard);
        }
        self.core.stats.begun += 1;
        self.is_busy = true;
    }

    /// This core adopts a map. `me` is this node's present incarnation.
    pub fn on_map(&mut self, now: Now, store: &mut Store, map: Arc<Map>, me: NodeNo, out: &mut Outbox) {
        if map.epoch <= self.view.map.epoch && self.view.me == me && self.shards[0].term > 0 {
            return;
        }
        let alone = [Replica { node: me, filling: false }];
        let is_alone = |shard| {
            Some(map.placement(ShardId(shard))).is_some_and(|p| p.stage == Stage::Normal && p.replicas == alone)
        };
        if !self.view.owned.clone().all(is_alone) {
            self.set_solo(store, false);
        }
        let is_other_generation =
            |old: ClusterSequence| (old.generation, old.stage) != (map.sequence.generation, map.sequence.stage);
        let resets_batches = is_other_generation(self.core.watermark.sequence) || self.view.me != me;
        if resets_batches {
            self.take_batch_back(now, store, out);
            self.commit_until_cut(now, store, &map, out);
        }
        if self.view.me != me && self.view.me != NodeNo(0) {
            for at in 0..self.shards.len() {
                let (shard, mut cx) = lend!(self, at, now, store, out);
                shard.on_incarnation_over(&mut cx, &mut self.requests);
            }
            self.core.links.clear();
        }
        // An incarnation that gossip has expelled may be named by a later map, and must count on.
        let first_id =
            map.member(me).map_or(self.first_id, |incarnation| first_id(&incarnation.about, self.core.planted));
        if first_id != self.first_id {
            (self.first_id, self.requests.last_id) = (first_id, first_id);
        }
        let writer = self.core.disk.as_mut().filter(|_| self.view.me != me && me != NodeNo(0));
        let is_new_incarnation =
            writer.map(|writer| (writer.cluster, writer.incarnation) = (map.cluster, me)).is_some();
        let has_lost = map.has_lost_since(&self.view.map);
        if self.view.owned.clone().map(ShardId).any(|it| map.placement(it).epoch != self.view.map.placement(it).epoch) {
            store.doubt_reads(now.wall);
        }
        store.follow_reads(|shard| map.placement(*shard).primary != me);
        (self.view.map, self.view.me, self.is_busy) = (map, me, true);
        self.copy_news += 1;
        store.set_node(me.0);
        store.keep_tombstones(false);
        // A copy that threads have read may get no further records.
        store.observers_mut().outdate(None);
        self.core.links.on_map(now.mono, &self.view);
        self.follow_generation(now.mono);
        if resets_batches {
            self.reset_batches();
        }
        self.end_leases_of_map(store);
        self.respect_predecessor(now.mono);
        self.attended.extend(self.core.echoes.drain(..).map(|echo| (echo.id, echo.hash)));
        self.limit_memory(now, store);
        for at in 0..self.shards.len() {
            let (shard, mut cx) = lend!(self, at, now, store, out);
            cx.term = cx.placement().term();
            if is_new_incarnation {
                shard.on_new_incarnation(&mut cx);
            }
            shard.on_map(&mut cx, &mut self.requests);
            if has_lost {
                shard.on_loss_in_cluster(&mut self.requests);
            }
            if cx.placement().names(me) {
                cx.core.hot.forget(cx.store, shard.id, None);
            }
            // A shard that is alone serves when this returns, so that the core can be solo.
            if cx.placement().replicas.len() == 1 {
                shard.settle(&mut cx, &mut self.requests);
                shard.settle(&mut cx, &mut self.requests);
            }
            shard.recount(&mut cx);
        }
        self.choose_home();
        self.mark_all();
    }

    /// The reachable incarnations have changed.
    pub fn on_alive(&mut self, now: Now, store: &mut Store, alive: BTreeSet<NodeNo>, out: &mut Outbox) {
        (self.view.alive, self.is_busy) = (alive, true);
        self.copy_news += 1;
        self.core.links.on_alive(now.mono, &self.view);
        if self.core.planted.has(Bug::CloseEndsLease) {
            self.core.bonds.break_with(|node| !self.view.is_alive(node));
        }
        for at in 0..self.shards.len() {
            let (shard, cx) = lend!(self, at, now, store, out);
            shard.on_alive(&cx);
        }
        self.choose_home();
        self.mark_all();
    }

    /// Bytes of a long message are arriving from the core of that node which owns this shard: it is not silent.
    pub fn on_link_activity(&mut self, node: NodeNo, shard: ShardId) {
        if let Some(link) = self.place(shard).and_then(|_| self.core.links.find(node, shard)) {
            self.core.links[link].on_activity();
        }
    }

    /// The driver has dropped a message for the core of that node which owns this shard.
    pub fn on_unsent(&mut self, node: NodeNo, shard: ShardId) {
        if let Some(link) = self.place(shard).and_then(|_| self.core.links.find(node, shard)) {
            self.core.links[link].reads.are_lost = true;
        }
    }

    /// When to call [`LogShards::on_deadline`].
    pub fn next_deadline(&self) -> Option<Millis> {
        let is_needed = self.is_busy || self.core.disks.is_any_short || self.core.links.iter().next().is_some();
        is_needed.then(|| self.next_tick().min(self.core.bonds.next_end().unwrap_or(Millis::MAX)))
    }

    /// Finds the work that is due. The next turn does it.
    pub fn on_deadline(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        if self.next_deadline().is_none_or(|at| at > now.mono) {
            return;
        }
        let walked = self.begin_tick(now.mono);
        self.expire_bonds(now.mono);
        self.copy_news += 1;
        self.limit_memory(now, store);
        self.watch_disks(now, store);
        if !self.is_resting() || store.has_first_reads() || self.memory.has_news(store, &self.core.links) {
            self.memory.report(now, store, &mut self.core.links, &self.view);
        }
        if walked > 0 {
            self.pace.on_tick(now.mono, &self.view, &self.shards);
        }
        let (view, shards) = (&self.view, &self.shards);
        let has_copy = |hash| shards[usize::from(view.shard(hash).0 - view.owned.start)].shows_changes(view);
        self.own_awaits.on_tick(now.mono, &mut self.core.links, view, has_copy);
        self.peer_awaits.on_tick(now.mono, store);
        self.requests.rest();
        self.core.echoes.retain(|echo| self.requests.get(echo.id).is_some());
        let doubts = self.doubt_at <= now.mono;
        for at in 0..walked {
            let (shard, mut cx) = lend!(self, at, now, store, out);
            if let Some(doubt) = doubts.then(|| shard.doubt(&cx)).flatten() {
                cx.out.doubt(doubt);
                (self.doubt_at, self.is_busy) = (now.mono + DOUBT_MS, true);
            }
            let is_serving = shard.as_primary().is_some_and(|it| it.is_serving(&shard.copy) && !it.is_closed);
            self.is_busy |= steps::on_tick(&mut cx, is_serving) | shard.is_waiting(&self.requests);
            let (id, needs_barrier) = (shard.id, shard.requests.early.on_tick(now.mono));
            if shard.on_tick(&mut cx, &self.requests) {
                self.mark(at);
            }
            if needs_barrier {
                let (hash, kind, level) = (store.keyspace().first_hash(id), RequestKind::Barrier, Level::Quorum);
                self.begin(now, LogRequest { token: BARRIER_TOKEN, hash, kind, level, bytes: &[] });
            }
        }
        for (shard, question) in self.core.hot.on_tick(now.mono, store) {
            let (hash, kind, level) = (store.keyspace().first_hash(shard), RequestKind::Read, Level::All);
            self.begin(now, LogRequest { token: REFRESH_TOKEN, hash, kind, level, bytes: &[&question] });
        }
        self.on_sequence_tick(now, store, out);
        self.is_busy |= !self.core.hot.is_empty();
        self.rest.is_alerted |= !self.due.is_empty();
        if self.view.map.switch.expired_until > 0 {
            self.is_busy |= self.tombstones.on_tick(store, &self.view, &self.core.limits);
        }
    }

    #[inline]
    fn limit_memory(&mut self, now: Now, store: &mut Store) {
        let lent = (&self.view, &self.shards[..], self.core.planted);
        self.is_busy |= self.memory.limit(now, store, &mut self.core.links, lent);
        self.core.fullest = self.memory.fullest;
    }

    /// Tells the peers about this core's disk, and holds expiry and eviction back while a quorum cannot log them.
    #[inline]
    fn watch_disks(&mut self, now: Now, store: &mut Store) {
        let LogCommons { disks, links, disk: Some(_), .. } = &mut self.core else { return };
        let was_short = disks.is_any_short;
        if disks.look(store, links) || disks.is_due(now.mono) || was_short != disks.is_any_short {
            let left_behind = self.shards.iter().filter(|shard| shard.is_left_behind()).map(|shard| shard.id.0);
            disks.tell(now.mono, left_behind.collect(), links);
            let led = self.shards.iter().filter(|shard| shard.as_primary().is_some() && !self.core.is_solo);
            let least = led.filter_map(|shard| self.disk_shortage(shard.id)).max();
            store.budget_mut().hold_upkeep(least.is_some_and(|shortage| shortage.room > DiskRoom::Removals));
        }
    }

    /// Sets whether the driver runs requests on the store itself, unrecorded. It may while [`LogShards::is_idle`], if
    /// no other node holds or gets a copy of any shard of this core.
    pub fn set_solo(&mut self, store: &mut Store, is_solo: bool) {
        if std::mem::replace(&mut self.core.is_solo, is_solo) == is_solo {
            return;
        }
        store.budget_mut().hold_upkeep(false);
        for shard in &mut self.shards {
            let role = if is_solo { ShardRole::Unlogged } else { ShardRole::Closed };
            // No record has what is written while the core is solo, nor what has expired since the last turn.
            shard.copy.skip(shard.term);
            store.seal_changes(shard.id, 0);
            store.commit(shard.id, shard.copy.applied);
            store.set_role(shard.id, role);
            shard.copy.note_state(store, &self.core, shard.id);
        }
        if self.core.disk.is_some() {
            store.entries_mut().journal().into_iter().for_each(|journal| journal.follow_log(!is_solo));
        }
        self.mark_all();
    }

    /// Begins to compare the replicas of all shards that have a copy here, or of one. `false`: that is under way.
    pub fn check_now(&mut self, now: Now, store: &mut Store, only: Option<ShardId>) -> bool {
        if self.check.done < self.check.shards {
            return false;
        }
        self.check = CheckProgress { only: only.map(|shard| shard.0), ..CheckProgress::default() };
        for shard in self.view.owned.clone().map(ShardId).filter(|&shard| only.is_none_or(|only| only == shard)) {
            if self.view.map.placement(shard).names(self.view.me) {
                let (hash, kind) = (store.keyspace().first_hash(shard), RequestKind::Check);
                self.begin(now, LogRequest { token: CHECK_TOKEN, hash, kind, level: Level::Quorum, bytes: &[] });
                self.check.shards += 1;
            }
        }
        true
    }

    /// What the hub of the other mode keeps of the control plane's news, too.
    pub(crate) fn view_mut(&mut self) -> &mut View {
        &mut self.view
    }
}

/// Keys that blocking commands wait for.
impl LogShards {
    /// From now on each change of a key of this core shows in its store, or in [`LogShards::take_hints`].
    pub fn await_key(&mut self, now: Now, hash: KeyHash) {
        if let Some(at) = self.place(self.view.shard(hash)) {
            let has_copy = self.shards[at].shows_changes(&self.view);
            self.own_awaits.add(now.mono, &mut self.core.links, &self.view, hash, has_copy);
        }
    }

    /// Ends that.
    pub fn unawait_key(&mut self, hash: KeyHash) {
        self.own_awaits.remove(hash);
    }

    /// Whether only hints tell of an awaited key at present.
    pub fn awaits_elsewhere(&self, hash: KeyHash) -> bool {
        self.own_awaits.asks_for(hash)
    }

    /// The awaited keys that may have changed elsewhere since the last call.
    pub fn take_hints(&mut self) -> BTreeSet<KeyHash> {
        std::mem::take(&mut self.own_awaits.hints)
    }
}

/// Caches, for reads that may be old.
impl LogShards {
    /// Whether [`LogShards::read_cached`] may ever have a reply.
    #[inline]
    pub fn has_hot_key_cache(&self) -> bool {
        self.core.limits.hot_bytes > 0
    }

    /// The reply to a read from the hot-key cache. Without one the driver begins the read, and its key may become hot.
    ///
    /// A sequenced write passes only one shard of its node. Its writer sends barriers to the others before it reads at
    /// a level that may be old, and those empty the caches of their shards.
    pub fn read_cached(&mut self, now: Now, level: Level, read: CacheableRead<'_>) -> Option<&[u8]> {
        let shard = self.view.shard(read.hash);
        let is_allowed = may_be_old(&self.view, self.view.map.placement(shard).replicas.len(), level)
            || self.core.planted.has(Bug::CacheForAllLevels);
        let has_copy = self.view.map.placement(shard).names(self.view.me);
        if !is_allowed || self.view.isolated || has_copy {
            return None;
        }
        if self.hot_entry(now, read.hash, read.key).is_none() {
            self.core.stats.hot_misses += 1;
            self.core.hot.on_miss(now.mono, &self.core.limits, shard, read);
            return None;
        }
        self.core.stats.hot_hits += 1;
        self.hot_entry(now, read.hash, read.key).map(|entry| &entry.reply[..])
    }

    /// Whether a hit in the hot-key cache would pass an unfinished read of this [reader](LogShards::order_last_read).
    pub fn would_hit_pass(&mut self, now: Now, reader: u64, read: CacheableRead<'_>) -> bool {
        let shard = self.view.shard(read.hash);
        self.requests.last_of_reader(shard, reader, self.requests.newest_read(shard)).is_some()
            && self.hot_entry(now, read.hash, read.key).is_some()
    }

    fn hot_entry(&self, now: Now, hash: KeyHash, key: &[u8]) -> Option<&HotEntry> {
        let shard = self.view.shard(hash);
        let entry = self.core.hot.get(now.mono, shard, hash, key).filter(|_| !self.owes_share(shard))?;
        (entry.expires_at == 0 || now.wall < entry.expires_at).then_some(entry)
    }

    /// As [`Store::stamp`], if this core answers reads of the key that may be old by itself. The stamp is outdated when
    /// that answer changes, and by this core's writes. It says nothing while the node is cut off.
    ///
    /// With leases, only a clean key gets one, which `layout` has named. It then serves
    /// [`LeaseEnds`](super::LeaseEnds), too.
    pub fn stamp(
        &mut self,
        (now, store): (Now, &mut Store),
        layout: u64,
        (hash, key): (KeyHash, &[u8]),
    ) -> Option<KeyStamp> {
        let (at, planted) = (self.place(self.view.shard(hash))?, self.core.planted);
        let shard = &self.shards[at];
        if can_read_alone(&self.view, shard.id, &shard.copy, shard.requests.seen) {
            if self.uses_leases() {
                let is_clean = shard.copy.is_clean((store, now.wall), (shard.id, hash, key), planted)
                    && !is_below_floor(layout, store.layout_floor(shard.id), planted);
                let stamp = (is_clean || planted.has(Bug::StampOfUnsettled)).then(|| store.stamp(hash, key))?;
                self.show_lease(store, at);
                return stamp;
            }
            let may_change = self.owes_share(shard.id) && store.lock_of(hash).is_some();
            return store.stamp(hash, key).filter(|_| !may_change);
        }
        let expires_at = self.hot_entry(now, hash, key)?.expires_at;
        let mut stamp = store.stamp(hash, key)?;
        stamp.expires_at = expires_at;
        Some(stamp)
    }

    /// Whether reads at the cluster's default level may be old, in all shards of this core.
    pub fn may_default_be_old(&self) -> bool {
        self.shards
            .iter()
            .all(|shard| may_be_old(&self.view, self.view.map.placement(shard.id).replicas.len(), Level::Quorum))
    }
}

/// What the driver may look at.
impl LogShards {
    /// What this core knows of the cluster.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Its bounds and times.
    pub fn limits(&self) -> &LogLimits {
        &self.core.limits
    }

    /// This core's requests that have not ended.
    pub fn under_way(&self) -> usize {
        self.requests.len()
    }

    /// Their bytes.
    pub fn request_bytes(&self) -> usize {
        self.requests.bytes()
    }

    /// Whether something waits, so that [`LogShards::on_deadline`] should be called on time.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Whether no request waits, and every shard is served here with all its records committed.
    pub fn is_idle(&self) -> bool {
        let is_at_rest = |state: CopyState| state.is_serving && state.commit == state.last;
        self.shards.iter().all(|shard| !shard.is_waiting(&self.requests) && is_at_rest(shard.state()))
    }

    /// Whether this core has begun a write on a shard since its last [`RequestKind::Barrier`] for so many copies, or
    /// with `syncs` since such a [`RequestKind::Sync`].
    pub fn needs_barrier(&self, shard: ShardId, syncs: bool, copies: u8) -> bool {
        self.place(shard).is_some_and(|at| self.shards[at].requests.needs_barrier(&self.requests, shard, syncs, copies))
    }

    /// Whether a [writer](super::RequestRunner::writer) has a write on a shard that a failover may yet undo, or may
    /// have. A barrier finds out.
    pub fn has_open_write(&self, shard: ShardId, writer: u64) -> bool {
        self.place(shard).is_some_and(|at| self.shards[at].requests.early.has_writer(writer))
    }

    /// Whether a failover has undone a write of that writer since the last call. It has written since that map epoch.
    pub fn take_undone(&mut self, writer: u64, since_epoch: u64) -> bool {
        self.core.undone.take(writer, since_epoch)
    }

    /// Whether a copy that the map calls complete is in a full sync: it has fallen behind the backlog.
    pub fn is_catching_up(&self) -> bool {
        let is_complete = |shard: &LoggedShard| self.view.map.placement(shard.id).is_readable(self.view.me);
        self.shards.iter().any(|shard| shard.copy.sync.is_some() && is_complete(shard))
    }

    /// The state of this core's copy of a shard.
    ///
    /// # Panics
    /// If the shard is another core's.
    pub fn copy(&self, shard: ShardId) -> CopyState {
        self.shards[self.place(shard).expect("a shard of this core")].state()
    }

    /// The term of a record that this core keeps, or has trimmed last.
    pub fn term_at(&self, shard: ShardId, index: u64) -> Option<u64> {
        Some(self.shards[self.place(shard)?].copy.log.position(index)?.term)
    }

    /// What [`Outbox::take_filled`] has told of the present shard epochs.
    pub fn filled(&self) -> impl Iterator<Item = (ShardId, u64)> + '_ {
        let is_current = |shard: &&LoggedShard| shard.filled_epoch == self.view.map.placement(shard.id).epoch;
        self.shards.iter().filter(is_current).map(|shard| (shard.id, shard.filled_epoch))
    }

    /// How far [`LogShards::check_now`] is.
    pub fn check(&self) -> CheckProgress {
        self.check
    }

    /// Counters and sizes.
    pub fn stats(&self) -> ReplicationStats {
        let mut stats = ReplicationStats {
            primaries: self.shards.iter().filter_map(LoggedShard::as_primary).count() as u64,
            syncing: self.shards.iter().filter(|shard| shard.copy.sync.is_some()).count() as u64,
            returning: self.shards.iter().filter(|shard| shard.copy.returned.is_some()).count() as u64,
            left_behind: self.shards.iter().filter(|shard| shard.is_left_behind()).count() as u64,
            tail_bytes: self.core.usage.tail_bytes as u64,
            backlog_bytes: self.core.usage.backlog_bytes as u64,
            hot_bytes: self.core.hot.bytes as u64,
            sections: self.core.links.sent_sections,
            open_batches: self.open_batches(),
            ..self.core.stats
        };
        self.pace.add_to(&mut stats, &self.view, &self.shards);
        stats
    }

    /// The node whose memory limit this core's primaries meet before their own.
    pub fn fullest_replica(&self) -> Option<NodeNo> {
        self.memory.fullest
    }

    /// The nodes in reach that lack room on their disks, this one too. A node may come once for each of its cores.
    pub fn full_disks(&self) -> impl Iterator<Item = DiskShortage> {
        let peers = self.core.links.iter().filter(|link| link.is_alive).map(|link| (link.node, link.disk.room));
        let all = peers.chain([(self.view.me, self.core.disks.own.room)]);
        all.filter(|(_, room)| *room != DiskRoom::Plenty).map(|(node, room)| DiskShortage { room, node })
    }

    /// Why a shard of this core refuses writes at the default level, if full disks make it.
    pub fn disk_shortage(&self, shard: ShardId) -> Option<DiskShortage> {
        let LogCommons { disks, links, .. } = &self.core;
        disks.is_any_short.then(|| disks.shortage(links, &self.view, shard, 0)).flatten()
    }

    /// How far each other node is behind.
    pub fn lags(&self, now: Now) -> BTreeMap<NodeNo, ReplicaLag> {
        let mut lags: BTreeMap<NodeNo, ReplicaLag> = BTreeMap::new();
        self.each_lag(now, |_, node, lag| {
            let sum = lags.entry(node).or_default();
            (sum.records, sum.syncing) = (sum.records + lag.records, sum.syncing + lag.syncing);
            sum.ms = sum.ms.max(lag.ms);
        });
        lags
    }

    /// Tells how far each replica of this core's primaries is behind.
    pub fn each_lag(&self, now: Now, mut tell: impl FnMut(ShardId, NodeNo, ReplicaLag)) {
        for shard in &self.shards {
            let Some(primary) = shard.as_primary() else { continue };
            let last = shard.copy.log.last().index;
            primary.followers.add_lags(now.mono, last, |node, lag| tell(shard.id, node, lag));
        }
    }

    /// Adds the shards that stand still, and the copies that are behind.
    pub(crate) fn add_health(&self, now: Now, report: &mut HealthReport) {
        self.shards.iter().for_each(|shard| super::health::add(now.mono, shard, &self.view, &self.core, report));
        report.stuck_locks.extend(self.core.locks.stuck(now.mono));
    }

    /// Checks the invariants.
    pub fn invariants(&self) {
        self.shards.iter().for_each(LoggedShard::invariants);
        self.requests.invariants();
        assert!(self.core.batch.held.is_empty() || self.core.watermark.is_open(), "a generation takes its batch along");
        self.core.hot.invariants(&self.core.limits);
        assert_eq!(self.due.len(), self.shards.iter().filter(|shard| shard.is_due).count(), "a shard is due once");
    }
}
