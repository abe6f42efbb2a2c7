//! A core's part in the cluster: turns requests into operations of the state machines, and sends the machines'
//! messages over the links.
//!
//! Not here: the course of a request (`requests`), and when a core does all this (`turn/`). Its links are in `peers`,
//! and its exchange with the control plane is in `news`.

mod copies;
mod copy_reads;
mod deadlines;
mod disk;
#[cfg(debug_assertions)]
mod invariants;
mod letters;
mod limits;
mod news;
mod peers;

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use gridkv_cluster::generation::SequenceLetter;
use gridkv_cluster::health::{HealthReport, NodeFault};
use gridkv_cluster::ids::{NodeNo, Now};
use gridkv_cluster::leaderless::repair::SweepStats;
use gridkv_cluster::log::LogShards;
use gridkv_cluster::map::{GenerationStage, Placement, Replica, Stage};
use gridkv_cluster::outbox::{Failure, Outbox};
use gridkv_cluster::replication::Replication;
use gridkv_engine::Millis;
use gridkv_engine::backend::Registry;
use gridkv_engine::evict::EvictionPolicy;
use gridkv_engine::hash::ShardId;
use gridkv_engine::hlc::{Hlc, Version};
use gridkv_engine::primary_cores::PrimaryCores;
use gridkv_engine::store::{KeyListener, Store, StoreConfig};
use gridkv_net::frame::{Batch, Frame, FrameHead, Frames, Mark, ReplyStatus};
use gridkv_net::peer::PeerIdentity;
use gridkv_net::request::{RemoteAnswer, Request};
use gridkv_net::sequence::{ClusterSequencer, RunTerms};

pub(crate) use self::copies::CopyCounts;
pub(crate) use self::limits::{backlog_bytes, link_config};
use self::limits::{leaderless_limits, link_queue, log_limits};
pub(crate) use self::news::may_be_locked;
use crate::Error;
use crate::clock::{lease_ms, unix_ms, unix_us};
use crate::cluster::Level;
use crate::cluster::backlog::Backlog;
use crate::cluster::control;
use crate::cluster::lead_load::{LeadLoad, LeadTotals};
use crate::cluster::paused::{PausedRequest, PausedRequests, STILL_PAUSED};
use crate::cluster::requests::{
    AskedRequest, EndedRequests, HeldRequest, LineErrand, MAX_REQUESTS, OrderReply, Origin, RequestContext,
    RequestReplies, Requests, RunErrand, ShardOrder, ShareKind, ShareReply, ShareTerms, terms_of_calls,
};
use crate::cluster::routes::Routes;
use crate::cluster::sharing::WaitingMap;
use crate::cluster::standstill::StandstillWatch;
use crate::cluster::unlogged::Unlogged;
use crate::config::Config;
use crate::data::CoreState;
use crate::data::calls::ReplyTo;
use crate::data::gate::GatedQueue;
use crate::data::keep::CoreLog;
use crate::data::room::ReplyRoom;
use crate::data::run::CoreAccounts;
use crate::data::serve;

/// So many requests under way keep a core and its short links busy. Their memory still fits a CPU's cache.
const ENOUGH_REQUESTS: usize = 1024;

/// The same for links that need so many times as much. Busy cores make a link look long, too. So a quarter of the room
/// always stays for the clients without a deep pipeline.
fn enough_requests(stretch: usize) -> usize {
    (ENOUGH_REQUESTS * stretch).min(MAX_REQUESTS / 4 * 3)
}

/// A batch of a foreign thread of which some requests have begun.
struct BegunBatch {
    batch: Batch,
    /// Position of the first request that has not begun.
    at: usize,
    /// Index of that request.
    next: u32,
    /// The group that collects the replies.
    group: u32,
}

/// A core's part in the cluster.
pub(crate) struct ClusterPart {
    shards: Replication,
    out: Outbox,
    unlogged: Unlogged,
    /// Letters of the sequence that wait for the log.
    letters: GatedQueue<SequenceLetter>,
    waiting_map: Option<WaitingMap>,
    /// [`Replication::times_full`] at the last look, and when to look again.
    times_full: u64,
    look_for_room_at: Millis,
    /// Whether sessions must wait, because the disk is behind.
    is_disk_behind: bool,
    requests: Requests,
    replies: RequestReplies,
    /// Under the log: the time of all requests that begin before any can run.
    begin_time: Option<(Now, Duration)>,
    /// The epoch of a map in which this core is alone, while its log still has work. Then the core becomes solo.
    solo_after: Option<u64>,
    /// Requests of foreign threads that wait for room.
    waiting: VecDeque<BegunBatch>,
    paused: PausedRequests,
    /// The last epoch in whose stage of the switch this core has said that it is ready.
    switch_ready: u64,
    backlog: Backlog,
    started: Instant,
    routes: Routes,
    /// Reachable nodes according to the control plane.
    alive: BTreeSet<NodeNo>,
    /// Whether this node is cut off according to the control plane.
    is_isolated: bool,
    standstill: StandstillWatch,
    lead_load: LeadLoad,
    pub(crate) copies: CopyCounts,
    identity: PeerIdentity,
    config: Arc<Config>,
    /// Messages that could not be sent.
    pub(crate) unsent: u64,
    /// Operations of such messages; they are told in the next turn.
    held_up: Vec<u64>,
    /// When deadlines were last checked.
    looked_at: Millis,
}

/// Creates the store in which commands run on the values that were read.
pub(crate) fn scratch(store: &StoreConfig) -> Result<Store, Error> {
    let (owned, eviction) = (0..store.keyspace.shards.get(), EvictionPolicy::NoEviction);
    let config = StoreConfig { owned, max_memory: 0, eviction, keep_tombstones: false, ..store.clone() };
    let backend =
        Registry::default().make("memory-single", &config.backend()).map_err(|e| Error::Reply(e.to_string()))?;
    let mut scratch = Store::new(config, backend);
    scratch.set_leaderless(true);
    Ok(scratch)
}

/// Most batches of foreign threads that may wait for room.
const MAX_WAITING: usize = 16 << 10;
/// Shortest time between two checks of the operations' deadlines.
const LOOK_MS: Millis = 5;

impl ClusterPart {
    /// The part of a core with this `store`. Requests take at most `timeout`. Its clock counts from `started`.
    pub(crate) fn new(
        store: &StoreConfig,
        timeout: Duration,
        config: Arc<Config>,
        identity: PeerIdentity,
        started: Instant,
    ) -> Result<ClusterPart, Error> {
        let scratch = scratch(store)?;
        let timeout_ms = timeout.as_millis() as Millis;
        let limits = leaderless_limits(timeout_ms, config.memory_for_peers);
        let mut shards = Replication::new(store.owned.clone(), control::no_map(store), limits, Default::default());
        shards.set_log_limits(log_limits(timeout_ms, &config));
        Ok(ClusterPart {
            shards,
            out: Outbox::new(),
            unlogged: Unlogged::new(config.memory_for_peers.map(link_queue)),
            letters: GatedQueue::default(),
            waiting_map: None,
            times_full: 0,
            look_for_room_at: 0,
            is_disk_behind: false,
            requests: Requests::new(scratch, timeout_ms),
            replies: RequestReplies::default(),
            begin_time: None,
            solo_after: None,
            waiting: VecDeque::new(),
            paused: PausedRequests::default(),
            switch_ready: 0,
            backlog: Backlog::default(),
            config,
            started,
            routes: Routes::new(store.keyspace.shards),
            alive: BTreeSet::new(),
            is_isolated: false,
            standstill: StandstillWatch::default(),
            lead_load: LeadLoad::default(),
            copies: CopyCounts::default(),
            identity,
            unsent: 0,
            held_up: Vec::new(),
            looked_at: 0,
        })
    }

    pub(crate) fn now(&self) -> Now {
        Now { mono: self.mono(), wall: unix_ms() }
    }

    /// The incarnation that this core has adopted.
    pub(crate) fn me(&self) -> NodeNo {
        self.shards.view().me
    }

    /// See [`Replication::health`].
    pub(crate) fn health(&self, store: &mut Store, has_refused: bool) -> HealthReport {
        let mut report = self.shards.health(self.now(), store, has_refused);
        report.add_fault(NodeFault::SequencerAtLimit, self.lead_load.is_at_limit(self.started.elapsed()));
        report
    }

    /// Takes the time in which this core has worked since its start.
    pub(crate) fn note_busy_time(&mut self, busy_time: Duration) {
        let batches = self.log().map_or(0, LogShards::spread_batches);
        self.lead_load.on_tick(LeadTotals { now: self.started.elapsed(), busy_time, batches });
    }

    pub(crate) fn mono(&self) -> Millis {
        self.started.elapsed().as_millis() as Millis
    }

    /// Whether the cluster's mode is the replicated log.
    #[inline]
    pub(crate) fn is_logged(&self) -> bool {
        self.log().is_some()
    }

    /// The replicated logs of this core, in that mode.
    #[inline]
    pub(crate) fn log(&self) -> Option<&LogShards> {
        self.shards.log()
    }

    pub(crate) fn log_mut(&mut self) -> Option<&mut LogShards> {
        self.shards.log_mut()
    }

    /// Reads the clocks for requests: [`RequestContext::now`] and [`RequestContext::since`].
    fn time(&mut self, state: &mut CoreState) -> (Now, Duration) {
        let (us, since) = (unix_us(), self.started.elapsed());
        let now = Now { mono: since.as_millis() as Millis, wall: us / 1000 };
        // Versions start from the microsecond, not the millisecond. Otherwise a client that writes a key twice within a
        // millisecond, through two nodes, could then read its first write. The clock is never too far ahead of itself.
        let _ = state.store.entries_mut().observe(version_at(us), now.wall);
        self.shards.set_isolated(self.standstill.look(now.mono) || self.is_isolated);
        self.read_lease_clock();
        (now, since)
    }

    /// No earlier time will do for a lease: this thread may have stood still before a request arrived.
    #[inline]
    fn read_lease_clock(&mut self) {
        if let Some(log) = self.shards.log_mut().filter(|log| log.uses_leases()) {
            log.set_lease_clock(lease_ms());
        }
    }

    /// Borrows the state that a request needs.
    fn lend<'a>(&'a mut self, state: &'a mut CoreState) -> (&'a mut Requests, RequestContext<'a>) {
        let time = self.time(state);
        self.lend_at(state, time)
    }

    #[inline]
    fn lend_at<'a>(
        &'a mut self,
        state: &'a mut CoreState,
        (now, since): (Now, Duration),
    ) -> (&'a mut Requests, RequestContext<'a>) {
        let (here, (budget, returning)) = (state.mesh.here(), state.mesh.reply_room());
        let lent = RequestContext {
            now,
            since,
            store: &mut state.store,
            accounts: CoreAccounts { metrics: &mut state.metrics, logs: &mut state.logs, settings: &state.settings },
            messages: &mut state.messages,
            tools: &state.tools,
            shelf: &mut state.shelf,
            shards: &mut self.shards,
            out: &mut self.out,
            replies: &mut self.replies,
            room: ReplyRoom { budget, returning, here },
        };
        (&mut self.requests, lent)
    }

    /// The time of the requests that begin now.
    #[inline]
    fn time_to_begin(&mut self, state: &mut CoreState) -> (Now, Duration) {
        let time = self.begin_time.unwrap_or_else(|| self.time(state));
        self.begin_time = self.is_logged().then_some(time);
        time
    }

    #[inline]
    fn lend_to_begin<'a>(&'a mut self, state: &'a mut CoreState) -> (&'a mut Requests, RequestContext<'a>) {
        let time = self.time_to_begin(state);
        self.lend_at(state, time)
    }

    /// Begins one request, unless it must wait for the switch to the replicated log.
    #[inline]
    pub(crate) fn begin(&mut self, state: &mut CoreState, frame: &Frame<'_>, origin: Origin) {
        match self.paused.holds() {
            true => self.paused.push(self.mono(), frame, origin),
            false => self.begin_now(state, frame, origin),
        }
    }

    /// Begins the requests that have waited for the switch, as far as there is room. While it lasts, refuses those that
    /// have waited too long. Returns whether there were any.
    #[cold]
    fn resume(&mut self, state: &mut CoreState) -> bool {
        let (now, mut any) = (self.mono(), false);
        while (self.paused.is_pausing || self.requests.has_room())
            && let Some(PausedRequest { batch, origin, .. }) = self.paused.pop(now)
        {
            let frame = batch.frames().flatten().next().expect("it was written whole");
            if self.paused.is_pausing {
                let answer = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: STILL_PAUSED.as_bytes() };
                let (here, asked) = (state.mesh.here(), AskedRequest::of(origin, &frame));
                self.replies.end((&mut state.accounts(), here), asked, Duration::ZERO, answer, Default::default());
            } else {
                self.begin_now(state, &frame, origin);
            }
            any = true;
        }
        any
    }

    /// Begins one request, or serves it at once if it needs no replicas.
    fn begin_now(&mut self, state: &mut CoreState, frame: &Frame<'_>, origin: Origin) {
        let (requests, mut lent) = self.lend_to_begin(state);
        if let Err(origin) = requests.begin(&mut lent, frame, origin) {
            let mut replies = Batch::new();
            let from = match origin {
                Origin::Sibling(core) => Some(core),
                Origin::Here => Some(state.mesh.here()),
                Origin::Foreign(..) | Origin::Peer(..) => None,
            };
            serve::one(&mut state.serving(from), frame, &mut Vec::new(), &mut replies);
            let reserved = std::mem::take(replies.reservation());
            if let Some(reply) = replies.frames().flatten().next() {
                let answer = RemoteAnswer { status: reply.status(), aux: reply.head.aux, bytes: reply.payload };
                self.replies.put(origin, &frame.head, answer, reply.took(), reserved);
            }
        }
    }

    /// Begins the requests of a batch from `mark` on.
    pub(crate) fn begin_all(&mut self, state: &mut CoreState, batch: Batch, mark: Mark, origin: Origin) {
        let batch = batch.flat(mark);
        for frame in batch.frames().map(|frame| frame.expect("batches inside a node are whole")) {
            match origin {
                // It was sent while the node was alone, and goes back.
                Origin::Sibling(from) if serve::is_script(&frame) => state.serve_script(from, &frame, &mut Vec::new()),
                _ => self.begin(state, &frame, origin),
            }
        }
        state.mesh.recycle(batch);
    }

    /// Begins a request to a whole shard of this core. If the present mode cannot run it, `reply` is dropped.
    pub(crate) fn order(
        &mut self,
        state: &mut CoreState,
        shard: ShardId,
        order: (ShardOrder<'_>, Level),
        reply: oneshot::Sender<OrderReply>,
    ) {
        if !state.solo && self.shards.view().owned.contains(&shard.0) {
            let (is_logged, is_pausing) = (self.is_logged(), self.paused.is_pausing);
            let (requests, mut lent) = self.lend(state);
            if is_logged {
                requests.direct.order(&mut lent, shard, order, reply);
            } else if !is_pausing {
                requests.scratch.order_shard(&mut lent, shard, order, reply);
            }
        }
    }

    /// The same for a transaction over several shards. A solo core takes these, too: it may have to finish one.
    pub(crate) fn begin_share(
        &mut self,
        state: &mut CoreState,
        shard: ShardId,
        terms: ShareTerms,
        request: &[u8],
        reply: oneshot::Sender<ShareReply>,
    ) {
        if self.is_logged()
            && (!state.solo || matches!(terms.kind, ShareKind::Step | ShareKind::OwedStep))
            && self.shards.view().owned.contains(&shard.0)
        {
            let (requests, mut lent) = self.lend(state);
            requests.direct.begin_share(&mut lent, (shard, terms, request), reply);
        }
    }

    pub(crate) fn wants_sequence(&self) -> bool {
        self.shards.view().map.sequence.is_wanted
    }

    /// What the sequence of the cluster is to a request at this level. Its watermark knows only quorums.
    #[inline]
    pub(crate) fn sequencer(&self, level: u32) -> ClusterSequencer {
        let map = &self.shards.view().map;
        match map.sequence.stage {
            _ if !map.sequence.is_wanted || level != 0 => ClusterSequencer::Missing,
            GenerationStage::Open => ClusterSequencer::Present,
            _ if self.log().is_some_and(LogShards::is_generation_overdue) => ClusterSequencer::Missing,
            // Requests wait for the next generation.
            GenerationStage::Closed | GenerationStage::Cut(_) if map.keeps_sequence() => ClusterSequencer::Present,
            _ => ClusterSequencer::Missing,
        }
    }

    /// The cores that run the requests of the sequencer.
    #[inline]
    pub(crate) fn primary_cores(&self) -> PrimaryCores {
        self.shards.log().map(|log| log.primary_cores().clone()).unwrap_or_default()
    }

    /// Whether one core of a sequencer has all primaries, and each replica all shards.
    pub(crate) fn has_lone_sequencer_core(&self) -> bool {
        self.shards.log().is_some_and(|log| log.primary_cores().count() == 1 && !log.are_primaries_spread())
    }

    /// Begins the run that a session of this core has written, and leaves an empty buffer in the place of its frames.
    pub(crate) fn begin_run(&mut self, state: &mut CoreState, terms: &RunTerms, frames: &mut Batch) {
        let (requests, mut lent) = self.lend(state);
        requests.direct.begin_run(&mut lent, (terms, None), frames);
    }

    /// The same for calls of the application.
    pub(crate) fn begin_calls_as_run(&mut self, state: &mut CoreState, to: ReplyTo, frames: &mut Batch) {
        let terms = terms_of_calls(frames, state.store.keyspace(), self.primary_cores());
        let group = self.replies.group(frames.len(), to);
        let (requests, mut lent) = self.lend(state);
        requests.direct.begin_run(&mut lent, (&terms, Some(group)), frames);
    }

    /// Each must get [`ClusterPart::end_carried_run`] or [`ClusterPart::end_wait_of_run`].
    #[inline]
    pub(crate) fn take_run_errands(&mut self) -> Vec<RunErrand> {
        self.requests.direct.take_run_errands()
    }

    pub(crate) fn end_wait_of_run(&mut self, state: &mut CoreState, number: usize, end: Option<u32>) {
        let (requests, mut lent) = self.lend(state);
        requests.direct.end_wait_of_run(&mut lent, number, end);
    }

    pub(crate) fn end_carried_run(&mut self, state: &mut CoreState, number: usize, result: Result<&[u8], &str>) {
        let (requests, mut lent) = self.lend(state);
        requests.direct.end_carried_run(&mut lent, number, result);
    }

    /// Begins the requests of a foreign thread, behind those that wait. Refuses them if too many wait.
    pub(crate) fn begin_group(&mut self, state: &mut CoreState, batch: Batch, to: ReplyTo) {
        if batch.is_empty() {
            to.send(batch);
            return;
        }
        let batch = batch.flat(Mark::default());
        if self.waiting.len() >= MAX_WAITING {
            let (mut replies, busy) = (Batch::new(), Failure::Busy.to_string());
            for frame in batch.frames() {
                let head = &frame.expect("batches inside a node are whole").head;
                replies.push_reply(head, ReplyStatus::Error, 0, busy.as_bytes());
            }
            to.send(replies);
            return;
        }
        let group = self.replies.group(batch.len(), to);
        self.waiting.push_back(BegunBatch { batch, at: 0, next: 0, group });
        self.go_on(state);
    }

    /// Begins waiting requests while there is room. The rest is tried again when a request has ended.
    fn go_on(&mut self, state: &mut CoreState) {
        while let Some(BegunBatch { batch, at, mut next, group }) = self.waiting.pop_front() {
            for frame in Frames::from(batch.bytes(), at) {
                let frame = frame.expect("batches inside a node are whole");
                if !self.requests.has_room_for_foreign() || !self.paused.has_room() {
                    let at = frame.at();
                    return self.waiting.push_front(BegunBatch { batch, at, next, group });
                }
                self.begin(state, &frame, Origin::Foreign(group, next));
                next += 1;
            }
            state.mesh.recycle(batch);
        }
    }

    /// Whether requests of foreign threads are under way.
    pub(crate) fn has_calls(&self) -> bool {
        self.replies.has_groups()
    }

    /// Whether a session of this core may send one more request.
    pub(crate) fn has_room(&self) -> bool {
        self.requests.has_room() && !self.is_disk_behind && self.paused.has_room()
    }

    /// Whether more requests under way would only wait longer, and cost more each.
    #[inline]
    pub(crate) fn is_saturated(&self) -> bool {
        let under_way = self.requests.under_way();
        under_way > ENOUGH_REQUESTS && self.log().is_some_and(|log| under_way > enough_requests(log.stretch()))
    }

    /// How many requests a task of this core may begin at once.
    pub(crate) fn room_for_task(&self) -> usize {
        if self.paused.has_room() { self.requests.room_for_task() } else { 0 }
    }

    /// Ends operations, runs commands that peers want ordered, and checks deadlines. Returns whether there was any
    /// work.
    pub(crate) fn pump(&mut self, state: &mut CoreState, clock_due: bool) -> bool {
        let mut work = false;
        let now = if clock_due { self.now() } else { Now::default() };
        if clock_due {
            self.requests.direct.on_time(now);
        }
        if clock_due && now.mono >= self.looked_at + LOOK_MS {
            self.looked_at = now.mono;
            let (requests, mut lent) = self.lend(state);
            requests.scratch.follow_budget(&mut lent);
            requests.scratch.try_again(&mut lent);
            if self.shards.next_deadline(now).is_some_and(|at| at <= now.mono) {
                self.shards.on_deadline(now, &mut state.store, &mut self.out);
                work = true;
            }
        }
        if let Some((from, question)) = self.backlog.next_page() {
            self.shards.on_message(self.now(), &mut state.store, from, &question, &mut self.out);
            work = true;
        }
        if !state.cold.for_cluster.is_empty() || self.shards.holds_writes() {
            self.shards.on_disk(self.now(), &mut state.store, &state.cold.for_cluster, &mut self.out);
            work |= state.cold.for_cluster.drain(..).len() > 0;
        }
        self.is_disk_behind = state.store.is_disk_behind();
        if !self.held_up.is_empty() {
            let now = self.now();
            for op in std::mem::take(&mut self.held_up) {
                self.shards.on_unsent(now, &mut state.store, op, &mut self.out);
            }
        }
        if self.paused.holds() {
            work |= self.resume(state);
        }
        if self.is_logged() {
            work |= self.turn_log(state);
        }
        loop {
            self.go_on(state);
            let done = self.out.take_done();
            let orders = self.shards.take_orders();
            if done.is_empty() && orders.is_empty() {
                return work;
            }
            work = true;
            let (requests, mut lent) = self.lend(state);
            for (token, outcome) in done {
                requests.scratch.done(&mut lent, token, outcome);
            }
            for order in orders {
                requests.scratch.order(&mut lent, order.from, order.ask, &order.request);
            }
        }
    }

    /// Lets the requests go on that wait because keys have left their shards. Returns what tasks must do for them.
    #[inline]
    pub(crate) fn take_errands(&mut self, state: &mut CoreState) -> Vec<(ShardId, LineErrand)> {
        if !self.requests.direct.holds_any() {
            return Vec::new();
        }
        let (requests, mut lent) = self.lend(state);
        requests.direct.go_on(&mut lent)
    }

    /// A task has done such an errand. A detour has its reply.
    pub(crate) fn end_errand(
        &mut self,
        state: &mut CoreState,
        shard: ShardId,
        detour: Option<(HeldRequest, RemoteAnswer<'_>)>,
        has_failed: bool,
    ) {
        let (requests, mut lent) = self.lend(state);
        requests.direct.end_errand(&mut lent, shard, detour, has_failed);
    }

    /// Writes of this shard that wait for a computation may get further.
    pub(crate) fn on_prepared(&mut self, shard: gridkv_engine::hash::ShardId) {
        self.shards.log_mut().into_iter().for_each(|log| log.on_prepared(shard));
    }

    /// The searches that other nodes have asked for.
    #[inline]
    pub(crate) fn searches(&mut self) -> &mut super::requests::searches::PeerSearches {
        &mut self.requests.direct.searches
    }

    /// Lets the log run requests and write its messages. Returns whether it had any work.
    fn turn_log(&mut self, state: &mut CoreState) -> bool {
        self.begin_time = None;
        let has_work = self.log_has_work(&state.store);
        if self.log().is_some_and(|log| self.requests.direct.has_copy_news(log)) {
            let (requests, mut lent) = self.lend(state);
            requests.direct.read_copies(&mut lent);
        }
        if has_work && self.log_has_work(&state.store) {
            let started = self.started;
            let (requests, mut lent) = self.lend(state);
            requests.direct.turn(&mut lent, started);
            if self.shards.log_mut().is_some_and(LogShards::take_wants_sync) {
                state.kept.iter_mut().for_each(CoreLog::sync_first);
            }
        }
        self.requests.direct.end_turn();
        has_work
    }

    #[inline]
    fn log_has_work(&self, store: &Store) -> bool {
        let has_changes =
            || store.recorder().has_changes() || store.observers().has_awaited_changes(KeyListener::Peers);
        let direct = &self.requests.direct;
        self.log()
            .is_some_and(|log| log.has_work() || has_changes() || direct.has_long_reads() || direct.has_copy_news(log))
    }

    /// Whether a turn would find requests or replies that have come since the last one.
    pub(crate) fn has_work(&self, state: &CoreState) -> bool {
        self.replies.has_any() || self.requests.direct.has_run_errands() || self.log_has_work(&state.store)
    }

    /// Passes on the replies since the last call, and returns those for this core.
    pub(crate) fn take_ended(&mut self, state: &mut CoreState) -> Option<EndedRequests> {
        self.replies.pass_on(state)
    }

    /// As [`LogShards::take_undone`].
    pub(crate) fn take_undone(&mut self, writer: u64, since_epoch: u64) -> bool {
        self.shards.log_mut().is_some_and(|log| log.take_undone(writer, since_epoch))
    }

    /// Starts to compare this core's copies of all shards, or of one, with all other copies. Returns false if it
    /// already does.
    pub(crate) fn repair_now(&mut self, state: &mut CoreState, only: Option<u16>) -> bool {
        self.shards.repair_now(self.now(), &mut state.store, only.map(ShardId), &mut self.out)
    }

    /// Progress or result of [`ClusterPart::repair_now`].
    pub(crate) fn sweep(&self) -> SweepStats {
        self.shards.sweep()
    }

    /// Metrics of the state machines.
    pub(crate) fn stats(&self) -> gridkv_cluster::leaderless::shards::ShardStats {
        self.shards.stats()
    }
}

/// Whether this node has all data of a shard, and no other node has, or will get, a copy.
pub(crate) fn is_alone(placement: &Placement, me: NodeNo) -> bool {
    placement.stage == Stage::Normal && placement.replicas == [Replica { node: me, filling: false }]
}

/// Converts a time in unix microseconds into a version.
fn version_at(us: u64) -> Version {
    // A millisecond has 65,536 counter values for 1000 microseconds: 65 versions for each.
    Version { hlc: Hlc::new(us / 1000, (us % 1000 * 65) as u16), node: 0 }
}

/// Begins a request of a session or future of this core for data that other nodes hold too.
pub(crate) fn begin_here(
    part: &RefCell<Option<ClusterPart>>,
    state: &mut CoreState,
    head: FrameHead,
    request: Request<'_>,
) {
    let Some(part) = &mut *part.borrow_mut() else { return };
    if !part.paused.holds() {
        let (requests, mut lent) = part.lend_to_begin(state);
        if requests.begin_unframed(&mut lent, head, request) {
            return;
        }
    }
    let mut batch = state.mesh.spare();
    request.write(head, &mut batch);
    for frame in batch.frames() {
        part.begin(state, &frame.expect("written just now"), Origin::Here);
    }
    state.mesh.recycle(batch);
}
