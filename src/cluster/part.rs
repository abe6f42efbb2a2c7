//! A core's part in the cluster: turns requests into operations of the state machines, and sends the machines'
//! messages over the links.
//!
//! Not here: the course of a request (`requests`), and when a core does all this (`turn/`).

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use gridkv_cluster::ids::{NodeId, NodeNo, Now};
use gridkv_cluster::leaderless::coordinator;
use gridkv_cluster::leaderless::repair::SweepStats;
use gridkv_cluster::leaderless::shards::Limits;
use gridkv_cluster::leaderless::wire::{Ask, Message, Why};
use gridkv_cluster::log::{LogLimits, LogShards, is_log_message};
use gridkv_cluster::map::{Map, Placement, Replica, ReplicationMode, Stage};
use gridkv_cluster::outbox::{Class, Failure, Outbox, Send};
use gridkv_cluster::replication::Replication;
use gridkv_engine::Millis;
use gridkv_engine::backend::Registry;
use gridkv_engine::evict::EvictionPolicy;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::hlc::{Hlc, Version};
use gridkv_engine::store::{Store, StoreConfig};
use gridkv_net::frame::{Batch, Frame, FrameHead, Frames, Mark, ReplyStatus};
use gridkv_net::peer::{Hello, LinkConfig, LinkId, Links, PeerIdentity, Priority, SendError};
use gridkv_net::request::Request;
use gridkv_net::session::RemoteAnswer;

use crate::Error;
use crate::clock::{unix_ms, unix_us};
use crate::cluster::Level;
use crate::cluster::backlog::Backlog;
use crate::cluster::control::{self, ControlInput, ControlNews};
use crate::cluster::paused::{PausedRequest, PausedRequests, STILL_PAUSED};
use crate::cluster::requests::{
    EndedRequests, MAX_MESSAGE, OrderReply, Origin, RequestContext, RequestReplies, Requests, ShardOrder,
};
use crate::cluster::routes::Routes;
use crate::cluster::sharing::WaitingMap;
use crate::cluster::standstill::StandstillWatch;
use crate::cluster::unlogged::Unlogged;
use crate::config::Config;
use crate::data::CoreState;
use crate::data::exchange::ReplyTo;
use crate::data::gate::Gate;
use crate::data::owners::Owners;
use crate::data::room::ReplyRoom;
use crate::data::serve;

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
    waiting_map: Option<WaitingMap>,
    /// [`Replication::times_full`] at the last look, and when to look again.
    times_full: u64,
    look_for_room_at: Millis,
    /// Whether sessions must wait, because the disk is behind.
    is_disk_behind: bool,
    requests: Requests,
    replies: RequestReplies,
    /// Under the log: the time of all requests that begin before the next [`ClusterPart::pump`].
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
    let backend = Registry::default().make("memory", &config.backend()).map_err(|e| Error::Reply(e.to_string()))?;
    Ok(Store::new(config, backend))
}

/// Most batches of foreign threads that may wait for room.
const MAX_WAITING: usize = 16 << 10;
/// Time between two checks whether further shards fit.
const ROOM_MS: Millis = 200;
/// Shortest time between two checks of the operations' deadlines.
const LOOK_MS: Millis = 5;
/// Longest time between two of them.
const IDLE_LOOK_MS: Millis = 50;
/// Requests of a sibling whose cache misses overlap.
const PREFETCHED: usize = 32;
/// Parts of [`Config::memory_for_peers`], as divisors. Beside the hints it holds four queues: one for each of two other
/// replicas, one for answers, and one for answers that wait for the log.
const HINTS_PART: usize = 3;
const QUEUE_PART: usize = 6;
/// A shorter queue would refuse the pages of a fill, and the writes of an ordinary turn.
const LEAST_QUEUE: usize = 1 << 20;

impl ClusterPart {
    /// The part of a core with this `store`. Requests take at most `timeout`.
    pub(crate) fn new(
        store: &StoreConfig,
        timeout: Duration,
        config: Arc<Config>,
        identity: PeerIdentity,
    ) -> Result<ClusterPart, Error> {
        let scratch = scratch(store)?;
        let timeout_ms = timeout.as_millis() as Millis;
        let mut limits = Limits {
            coordinator: coordinator::Limits { timeout_ms, ..coordinator::Limits::default() },
            ..Limits::default()
        };
        if let Some(memory) = config.memory_for_peers {
            limits.hints.bytes = limits.hints.bytes.min(memory / HINTS_PART);
            // Both may fill half of a link's queue. What they send beyond that is only copied and lost.
            limits.hints.bytes_under_way = link_queue(memory) / 4;
            limits.pages.pushed_bytes = link_queue(memory) / 4;
        }
        let mut shards = Replication::new(store.owned.clone(), control::no_map(store), limits, Default::default());
        shards.set_log_limits(log_limits(timeout_ms, config.memory_for_peers));
        Ok(ClusterPart {
            shards,
            out: Outbox::new(),
            unlogged: Unlogged::new(config.memory_for_peers.map(link_queue)),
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
            started: Instant::now(),
            routes: Routes::new(store.keyspace.shards.get()),
            alive: BTreeSet::new(),
            is_isolated: false,
            standstill: StandstillWatch::default(),
            identity,
            unsent: 0,
            held_up: Vec::new(),
            looked_at: 0,
        })
    }

    pub(crate) fn now(&self) -> Now {
        Now { mono: self.mono(), wall: unix_ms() }
    }

    fn mono(&self) -> Millis {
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

    /// Reads the clocks for requests: [`RequestContext::now`] and [`RequestContext::since`].
    fn time(&mut self, state: &mut CoreState) -> (Now, Duration) {
        let (us, since) = (unix_us(), self.started.elapsed());
        let now = Now { mono: since.as_millis() as Millis, wall: us / 1000 };
        // Versions start from the microsecond, not the millisecond. Otherwise a client that writes a key twice within a
        // millisecond, through two nodes, could then read its first write. The clock is never too far ahead of itself.
        let _ = state.store.observe(version_at(us), now.wall);
        self.shards.set_isolated(self.standstill.look(now.mono) || self.is_isolated);
        (now, since)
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
            metrics: &mut state.metrics,
            settings: &state.settings,
            shards: &mut self.shards,
            out: &mut self.out,
            replies: &mut self.replies,
            room: ReplyRoom { budget, returning, here },
        };
        (&mut self.requests, lent)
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
                self.replies.put(origin, &frame.head, answer, Default::default());
            } else {
                self.begin_now(state, &frame, origin);
            }
            any = true;
        }
        any
    }

    /// Begins one request, or serves it at once if it needs no replicas.
    fn begin_now(&mut self, state: &mut CoreState, frame: &Frame<'_>, origin: Origin) {
        let time = self.begin_time.unwrap_or_else(|| self.time(state));
        self.begin_time = self.is_logged().then_some(time);
        let (requests, mut lent) = self.lend_at(state, time);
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
                self.replies.put(origin, &frame.head, answer, reserved);
            }
        }
    }

    /// Begins the requests of a batch from `mark` on.
    pub(crate) fn begin_all(&mut self, state: &mut CoreState, batch: Batch, mark: Mark, origin: Origin) {
        let batch = batch.flat(mark);
        let mut ahead = batch.frames().flatten();
        for (at, frame) in batch.frames().enumerate() {
            if at % PREFETCHED == 0 && self.is_logged() {
                ahead.clone().take(PREFETCHED).for_each(|next| state.store.prefetch_place(KeyHash(next.head.hash)));
                ahead.by_ref().take(PREFETCHED).for_each(|next| state.store.prefetch_entry(KeyHash(next.head.hash)));
            }
            self.begin(state, &frame.expect("batches inside a node are whole"), origin);
        }
        state.mesh.recycle(batch);
    }

    /// Begins a write to a whole shard of this core. Without a log to write it to, `reply` is dropped.
    pub(crate) fn order(
        &mut self,
        state: &mut CoreState,
        shard: ShardId,
        order: ShardOrder<'_>,
        reply: oneshot::Sender<OrderReply>,
    ) {
        if !state.solo && self.shards.view().owned.contains(&shard.0) {
            let (requests, mut lent) = self.lend(state);
            requests.direct.order(&mut lent, shard, order, reply);
        }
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

    /// Whether a session of this core may send one more request.
    pub(crate) fn has_room(&self) -> bool {
        self.requests.has_room() && !self.is_disk_behind && self.paused.has_room()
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

    /// Lets the log run requests and write its messages. Returns whether it had any work.
    fn turn_log(&mut self, state: &mut CoreState) -> bool {
        self.begin_time = None;
        let has_work = self.log_has_work(&state.store);
        if has_work {
            let started = self.started;
            let (requests, mut lent) = self.lend(state);
            requests.direct.turn(&mut lent, started);
        }
        has_work
    }

    #[inline]
    fn log_has_work(&self, store: &Store) -> bool {
        self.log().is_some_and(|log| log.has_work() || store.has_changes())
    }

    /// Whether a turn would find requests or replies that have come since the last one.
    pub(crate) fn has_work(&self, state: &CoreState) -> bool {
        self.replies.has_any() || self.log_has_work(&state.store)
    }

    /// Makes the core solo if it is alone and its log has ended all work. Returns the answer to the map then.
    pub(crate) fn become_solo(&mut self, state: &mut CoreState) -> Option<ControlInput> {
        let is_through = self.requests.under_way() == 0 && self.waiting.is_empty() && !self.paused.holds();
        let log = self.shards.log_mut().filter(|_| self.solo_after.is_some() && is_through)?;
        let epoch = self.solo_after.take_if(|_| log.is_idle())?;
        log.set_solo(&mut state.store, true);
        state.solo = true;
        Some(ControlInput::Adopted(epoch))
    }

    /// Takes this core's input for the control plane. The log must have got all changes.
    pub(crate) fn take_reports(&mut self, state: &CoreState) -> impl Iterator<Item = ControlInput> + use<> {
        let wanted = Some(self.out.take_wanted()).filter(|epoch| *epoch > 0).map(ControlInput::Wanted);
        let doubts = Some(self.out.take_doubts()).filter(|doubts| !doubts.is_empty()).map(ControlInput::Doubts);
        let is_syncing = self.looked_at >= self.look_for_room_at && self.log().is_some_and(LogShards::is_catching_up);
        let mut filled = self.out.take_filled();
        if let Some(kept) = &state.kept {
            filled = self.unlogged.synced(&mut kept.log.borrow_mut(), filled);
        }
        filled
            .into_iter()
            .map(|(shard, epoch)| ControlInput::Filled(shard, epoch))
            .chain(wanted)
            .chain(doubts)
            .chain(is_syncing.then_some(ControlInput::Syncing))
            .chain(self.take_switch_report(&state.store))
            .chain(self.lacks_room(&state.store).then_some(ControlInput::Full))
    }

    /// Says once in each stage of the switch to the log that this core is ready.
    fn take_switch_report(&mut self, store: &Store) -> Option<ControlInput> {
        let map = &self.shards.view().map;
        map.switch.stage.filter(|_| self.switch_ready != map.epoch)?;
        let ready = self.shards.switch_readiness(store, self.requests.under_way() == 0)?;
        self.switch_ready = ready.epoch;
        Some(ControlInput::SwitchReady(ready))
    }

    /// Whether further shards do not fit into this core. It says so a few times a second.
    fn lacks_room(&mut self, store: &Store) -> bool {
        if self.looked_at < self.look_for_room_at {
            return false;
        }
        self.look_for_room_at = self.looked_at + ROOM_MS;
        let before = std::mem::replace(&mut self.times_full, self.shards.times_full());
        store.is_disk_full() || before < self.times_full
    }

    /// Passes on the replies since the last call, and returns those for this core.
    pub(crate) fn take_ended(&mut self, state: &mut CoreState) -> Option<EndedRequests> {
        self.replies.pass_on(state)
    }

    /// Whether deadlines may be near, because requests or walks through shards are running.
    pub(crate) fn is_busy(&self) -> bool {
        self.requests.under_way() > 0 || self.shards.is_walking() || self.paused.holds()
    }

    /// How long the core may go without a look at its deadlines, if it is not busy.
    pub(crate) fn idle_time(&self) -> Duration {
        let now = self.now();
        let next = self.log().and_then(|_| self.shards.next_deadline(now));
        Duration::from_millis(next.map_or(IDLE_LOOK_MS, |at| at.saturating_sub(now.mono).clamp(LOOK_MS, IDLE_LOOK_MS)))
    }

    /// Checks whether a node that dials may have a link.
    ///
    /// # Errors
    /// The reason for a refusal, for the other node's log.
    pub(crate) fn judge(&self, hello: &Hello) -> Result<(), String> {
        self.identity.fits(&hello.from)
    }

    /// Decides whether the node that answers at a dialled address may be there.
    ///
    /// # Errors
    /// The reason, for this node's log.
    pub(crate) fn expects(&self, at: SocketAddr, peer: &PeerIdentity) -> Result<(), String> {
        match self.shards.view().map.may_answer(at, NodeId(peer.node), peer.boot) {
            true => Ok(()),
            false => {
                Err(format!("the member that listens at {} answers there: somebody redirects connections", peer.peer))
            }
        }
    }

    /// Handles a message of a peer.
    pub(crate) fn on_message(&mut self, state: &mut CoreState, links: &Links, from: NodeNo, bytes: &[u8]) {
        // Until both nodes have the same map, their modes may differ. The sender repeats what matters.
        if is_log_message(bytes) != self.is_logged() {
            return;
        }
        let now = self.now();
        if let Some(log) = self.shards.log_mut() {
            if let Err(error) = log.on_message(now, &mut state.store, from, bytes, &mut self.out) {
                tracing::warn!(from = from.0, %error, "dropped an invalid message from another node");
            }
            return;
        }
        let message = match Message::read(bytes) {
            Ok(message) => message,
            Err(error) => return tracing::warn!(from = from.0, %error, "dropped an invalid message from another node"),
        };
        let coming = self.coming_bytes();
        if !self.backlog.keeps(now.mono, from, &message, |shard| self.routes.has_room(links, from, shard, coming)) {
            self.shards.on_message(now, &mut state.store, from, &message, &mut self.out);
        }
    }

    /// A part of a long message has come from a node. Its heartbeats wait behind the rest.
    pub(crate) fn on_partial_message(&mut self, from: NodeNo) {
        let owned = self.shards.view().owned.clone();
        if let Some(log) = self.shards.log_mut() {
            self.routes.shards_at(from, owned).for_each(|shard| log.on_link_activity(from, shard));
        }
    }

    /// Whether reads of peers wait for room on their links: [`ClusterPart::answer_reads`].
    pub(crate) fn holds_reads(&self) -> bool {
        self.backlog.has_reads()
    }

    /// Answers the reads whose links have room again. Returns whether there were any.
    pub(crate) fn answer_reads(&mut self, state: &mut CoreState, links: &Links) -> bool {
        let (now, mut any) = (self.now(), false);
        loop {
            let coming = self.coming_bytes();
            let has_room = |to, shard| self.routes.has_room(links, to, shard, coming);
            let Some((from, read)) = self.backlog.next_read(now.mono, has_room) else { return any };
            self.shards.on_message(now, &mut state.store, from, &read.message(), &mut self.out);
            any = true;
        }
    }

    /// Bytes that will be passed to the links before the answer to a further question, at most. The head of a frame
    /// may nearly double a message.
    fn coming_bytes(&self) -> usize {
        2 * (self.out.bytes() + self.shards.awaited_bytes())
    }

    /// Replaces the empty stores by new ones with the hash seed of the cluster that this node joins, because
    /// tables place entries by hash. Happens only before the first map: a cluster's seed never changes, and
    /// clients come later.
    fn reseed(&mut self, state: &mut CoreState, keyspace: Keyspace) -> Result<(), Error> {
        if !state.store.is_empty() {
            return Err(Error::Failed("it read its data without the cluster's map, which it has now: start it again"));
        }
        let config = StoreConfig { keyspace, ..state.store.config().clone() };
        self.requests.scratch.set_scratch(scratch(&config)?);
        let backend = self.config.new_backend(&config)?;
        let mut old = std::mem::replace(&mut state.store, Store::new(config, backend));
        state.store.take_files_of(&mut old);
        state.settings.limit(&mut state.store);
        Ok(())
    }

    /// Keeps a map that must wait for requests on disk. Returns all other news.
    pub(crate) fn pass_news(&mut self, state: &CoreState, news: ControlNews) -> Option<ControlNews> {
        let ControlNews::Map(map, me) = &news else { return Some(news) };
        let (ends_solo, now) = (state.solo && !self.is_solo_in(map, *me), self.mono());
        match &mut self.waiting_map {
            Some(waiting) => waiting.news = news,
            None if ends_solo && state.store.is_tiered() => self.waiting_map = Some(WaitingMap::new(now, news)),
            None => return Some(news),
        }
        None
    }

    /// The map that has waited, when its time has come.
    pub(crate) fn due_news(&mut self, state: &mut CoreState) -> Option<ControlNews> {
        self.waiting_map.as_ref()?;
        let (now, are_lanes_served) = (self.mono(), !state.waits_for_disk());
        self.waiting_map.take_if(|map| map.is_due(now, &state.cold, are_lanes_served)).map(|map| map.news)
    }

    fn is_solo_in(&self, map: &Map, me: NodeNo) -> bool {
        self.shards.view().owned.clone().all(|shard| is_alone(map.placement(ShardId(shard)), me))
    }

    /// Applies news of the control plane. Returns the answer for it, if any.
    ///
    /// # Errors
    /// The core cannot go on in this cluster.
    pub(crate) fn on_news(
        &mut self,
        state: &mut CoreState,
        links: &mut Links,
        owners: &Owners,
        news: ControlNews,
    ) -> Result<Option<ControlInput>, Error> {
        match news {
            ControlNews::Map(map, me) => {
                let keyspace = Keyspace { seed: map.seed, ..owners.keyspace() };
                if state.store.keyspace() != keyspace {
                    self.reseed(state, keyspace)?;
                }
                owners.set_seed(map.seed);
                self.adopt(state, links, &map, me);
                if self.solo_after.is_some() {
                    // After the answer, sessions may take the node for alone. So it waits until the core is solo.
                    self.turn_log(state);
                    return Ok(self.become_solo(state));
                }
                return Ok(Some(ControlInput::Adopted(map.epoch)));
            }
            ControlNews::Alive { alive, isolated } => {
                self.shards.set_isolated(self.standstill.look(self.mono()) || isolated);
                (self.alive, self.is_isolated) = (alive, isolated);
                self.tell_alive(state);
            }
            ControlNews::Stopping(left) => {
                self.shards.set_ends_at(left.map(|left| self.mono() + left.as_millis() as Millis));
            }
            ControlNews::Clock { quarantined, behind } => {
                self.shards.set_quarantined(self.now(), &mut state.store, quarantined, behind);
            }
        }
        Ok(None)
    }

    /// Adopts a map, and decides whether this core is solo.
    fn adopt(&mut self, state: &mut CoreState, links: &mut Links, map: &Arc<Map>, me: NodeNo) {
        let now = self.now();
        if self.shards.view().me != me {
            self.routes.hang_up_all(links);
        }
        self.identity = PeerIdentity { cluster: map.cluster, number: me.0, boot: self.identity.boot, ..self.identity };
        if let Some(member) = map.member(me) {
            self.identity.boot = member.about.boot;
        }
        links.set_identity(self.identity);
        #[cfg(feature = "fault-injection")]
        crate::fault::maybe_freeze(map);
        self.paused.is_pausing = map.switch.is_pausing() && me != NodeNo(0);
        let is_lonely = self.is_solo_in(map, me);
        if map.replication == ReplicationMode::Log {
            let stays_solo = is_lonely && state.solo && self.is_logged() && self.shards.view().me == me;
            if let Some(log) = self.shards.log_mut().filter(|_| state.solo && !stays_solo) {
                log.set_solo(&mut state.store, false);
            }
            state.store.keep_tombstones(false);
            (state.solo, self.solo_after) = (stays_solo, (is_lonely && !stays_solo).then_some(map.epoch));
        } else {
            // If no other node has a copy, tombstones are not needed.
            state.store.keep_tombstones(!is_lonely);
            state.store.set_shared(|shard| !is_alone(map.placement(shard), me));
            state.solo = is_lonely;
        }
        state.settings.copies = usize::from(map.quorums.n).min(map.present().count());
        state.settings.has_log = map.has_log();
        state.tell_eviction();
        self.routes.on_map(now.mono, links, map, me, self.shards.view().owned.clone());
        self.shards.on_map(now, &mut state.store, map.clone(), me, &mut self.out);
        self.tell_alive(state);
    }

    fn tell_alive(&mut self, state: &mut CoreState) {
        let me = self.shards.view().me;
        let mut alive: BTreeSet<NodeNo> =
            self.alive.iter().copied().filter(|no| *no == me || !self.routes.is_broken(*no)).collect();
        if self.is_logged() {
            // A missing primary is replaced within moments. One whose own link is up is not missing, even if gossip
            // has not found it yet, or this core's link to it is being dialled again.
            alive.extend(self.routes.callers().filter(|no| self.shards.view().map.present().any(|it| it.no == *no)));
        }
        if alive != self.shards.view().alive {
            let now = self.now();
            self.shards.on_alive(now, &mut state.store, alive, &mut self.out);
        }
    }

    /// A node has dialled this core.
    pub(crate) fn on_accepted(&mut self, state: &mut CoreState, link: LinkId, from: NodeNo) {
        self.routes.on_accepted(link, from);
        self.tell_alive(state);
    }

    /// A link to a peer has come up or gone down.
    pub(crate) fn on_link(&mut self, state: &mut CoreState, link: LinkId, up: bool) {
        if self.routes.on_link(link, up) {
            self.tell_alive(state);
        }
    }

    /// Passes messages to the links; answers as far as the gate lets them pass.
    pub(crate) fn send(&mut self, links: &mut Links, gate: &Gate) {
        if self.routes.has_departed() {
            self.routes.leave_departed(self.mono(), links);
        }
        while let Some((send, bytes)) = self.unlogged.next_answer(gate) {
            self.send_one(links, send, &bytes);
        }
        if self.out.sends().next().is_none() {
            return;
        }
        let out = std::mem::take(&mut self.out);
        for (send, bytes) in out.sends() {
            match send.class {
                Class::Answer | Class::Bulk if !gate.is_open() => self.unlogged.keep_answer(gate, send, bytes),
                _ => self.send_one(links, send, bytes),
            }
        }
        self.out = out;
        self.out.clear_sends();
    }

    fn send_one(&mut self, links: &mut Links, send: Send, bytes: &[u8]) {
        debug_assert_ne!(send.to, self.shards.view().me, "a core does not write to its own node");
        let link = self.routes.link(send.to, send.shard);
        if link.is_none() && !self.routes.knows(send.to) {
            self.unsent += 1;
            return;
        }
        let priority = match send.class {
            Class::Answer => Priority::Answer,
            Class::Request => Priority::Request,
            Class::Background | Class::Bulk => Priority::Background,
        };
        match link.map(|link| links.send(link, priority, bytes)) {
            Some(Ok(())) => return,
            Some(Err(SendError::TooLong)) => tracing::error!(
                to = send.to.0,
                bytes = bytes.len(),
                "a message to another node is too long to send; its operation ends with an unknown result"
            ),
            _ => {}
        }
        self.unsent += 1;
        match (send.class, link) {
            (Class::Request | Class::Background, _) => self.held_up.push(send.op),
            (Class::Bulk, Some(link)) => {
                let ask = Ask { op: send.op, shard: send.shard, epoch: 0, left_ms: 0 };
                let mut busy = Vec::new();
                Message::Refused(ask, Why::Busy).write(&mut busy);
                // If this fails too, the link is down, and the peer knows that.
                let _ = links.send(link, Priority::Answer, &busy);
            }
            (Class::Bulk | Class::Answer, _) => {}
        }
    }

    /// The least number of replicas that have a write acknowledged at this level.
    pub(crate) fn written_to(&self, level: Level) -> usize {
        let map = &self.shards.view().map;
        let fewest = map.placements.iter().map(|placement| placement.replicas.len()).min().unwrap_or(0);
        level.need(map.quorums.of(fewest).0, fewest.max(1)).max(1)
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

    /// Whether a link to this node has ended or failed. That tells of a killed process seconds before gossip does.
    pub(crate) fn has_lost(&self, node: NodeNo) -> bool {
        self.routes.is_broken(node)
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

/// Limits and timeouts of a core's links.
pub(crate) fn link_config(core: usize, config: &Config) -> LinkConfig {
    let most = LinkConfig::default();
    let max_queued_bytes = config.memory_for_peers.map_or(usize::MAX, link_queue).min(most.max_queued_bytes);
    LinkConfig { seed: unix_ms() ^ (core as u64) << 48, redial_most: 1000, max_queued_bytes, ..most }
}

/// The limits of a core's replicated logs. `timeout_ms` is for one attempt, and `memory` is
/// [`Config::memory_for_peers`].
fn log_limits(timeout_ms: Millis, memory: Option<usize>) -> LogLimits {
    let (most, queue) = (LogLimits::default(), memory.map_or(usize::MAX, link_queue));
    LogLimits {
        timeout_ms: timeout_ms + timeout_ms / 2,
        // It may grow to twice as much, which is the part of hints in the other mode.
        backlog_bytes: most.backlog_bytes.min(queue),
        core_tail_bytes: most.core_tail_bytes.min(queue),
        shard_tail_bytes: most.shard_tail_bytes.min(queue / 4),
        // A full link would lose messages, which then have to be sent again.
        window_bytes: most.window_bytes.min(queue.min(LinkConfig::default().max_queued_bytes) / 2),
        message_bytes: MAX_MESSAGE,
        ..most
    }
}

/// Bytes of one queue of a core that has so much `memory` for other nodes.
fn link_queue(memory: usize) -> usize {
    (memory / QUEUE_PART).max(LEAST_QUEUE)
}

/// Begins a request of a session or future of this core for data that other nodes hold too.
pub(crate) fn begin_here(
    part: &RefCell<Option<ClusterPart>>,
    state: &mut CoreState,
    head: FrameHead,
    request: Request<'_>,
) {
    let mut batch = state.mesh.spare();
    request.write(head, &mut batch);
    if let Some(part) = &mut *part.borrow_mut() {
        for frame in batch.frames() {
            part.begin(state, &frame.expect("written just now"), Origin::Here);
        }
    }
    state.mesh.recycle(batch);
}
