//! The interface between a session and its core: data, lanes to siblings, tasks for commands about the whole node.
//!
//! Not here: running a request ([`crate::data::run`]).

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use gridkv_engine::Millis;
use gridkv_engine::buffer::{ArgumentNeed, KeptTables, LONG};
use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::{AtomicRole, CommandId, Flags, Route, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::reply::LongReply;
use gridkv_engine::store::{EventMark, PREPARATION_MS, RequestName};
use gridkv_engine::together::TogetherRules;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Urgency};
use gridkv_net::errors::ErrorCause;
use gridkv_net::frame::{Frame, FrameHead, FrameKind, GroupKey};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::packed::WatchedState;
use gridkv_net::request::{
    AccessRefusal, CallEnd, ClientAccess, KeyPlacement, PartedCall, Request, SessionUser, ShardSharing,
};
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::ring::ConnId;
use gridkv_net::session::{
    CallAccounts, Client, CoreFacts, Dispatch, KeyHints, Listeners, Listening, MemoryVerdict, NodeAppearance,
    NodeLogins, OwnCopies, OwnData, PausedCommands, ReplyMemory, SessionLimits, SessionNote,
};

use crate::clients::balance::KeyAffinity;
use crate::clients::connections::{ConnectedClient, KEEP_BUFFER, UnfinishedReply};
use crate::clients::memory::ConnectionMemory;
use crate::clients::writes::ConnectionWrites;
use crate::clients::{About, Caller, Clients, CoreParts, Question, WorkCall, listening};
use crate::cluster::requests::{level_of, writer_of};
use crate::cluster::{self, ClusterPart, Level};
use crate::config::ServerMode;
use crate::data::CoreState;
use crate::data::flush::{NO_FLUSH, empties};
use crate::data::pace::{TurnPace, may_take_long};
use crate::data::replies::{ReplySink, RespReply};
use crate::data::run::watch_absent;
use crate::data::run::{CallSender, Way, account};
use crate::data::terms::ReplyTerms;
use crate::data::{copies, room};
use crate::messages::Confirmation;
use crate::messages::authors::UsedKeys;
use crate::messages::topics::{Subscriber, TopicKind};
use crate::metrics::Watch;
use crate::users::address::ClientLabel;
use crate::users::{User, sentinel};

/// A core, borrowed by one session for one call.
pub(crate) struct CoreBackplane<'a> {
    pub(crate) core: &'a CoreParts<'a>,
    pub(crate) state: &'a mut CoreState,
    pub(crate) questions: &'a mut Vec<Question>,
    pub(crate) limits: &'a SessionLimits,
    pub(crate) conn: ConnId,
    pub(crate) client: &'a ConnectedClient,
    /// The consistency level for requests of this call.
    pub(crate) level: u32,
    /// Times commands that the session answers itself.
    pub(crate) watch: Option<Watch>,
    pub(crate) clients: &'a Clients,
    pub(crate) memory: &'a mut ConnectionMemory,
    pub(crate) pace: &'a mut TurnPace,
    pub(crate) affinity: &'a mut KeyAffinity,
    /// Whether earlier replies are on their way to the client.
    pub(crate) is_sending: bool,
    /// Bytes of the last grant for a reply.
    pub(crate) granted: usize,
    /// What the present command writes, if its client keeps a cache.
    pub(crate) written: Option<Box<UsedKeys>>,
    /// The rest of the last reply, until it has a slot; and those that have one.
    pub(crate) rest: Option<LongReply>,
    pub(crate) unfinished: &'a mut VecDeque<UnfinishedReply>,
}

/// What a task takes to describe one connection besides its names, and one entry of the slow log.
const PER_CLIENT: usize = 1 << 10;
const PER_SLOW_COMMAND: usize = 8 << 10;
/// Copies that a task may make of an argument or a name.
const COPIES_IN_TASK: usize = 3;

/// Whether a value needs no grant, because it is short or fits into the `free` bytes of a buffer that is counted.
#[inline(always)]
fn is_free(len: usize, free: usize) -> bool {
    len <= FREE_BYTES || len + FREE_BYTES / 4 <= free
}

/// The bytes of an output buffer that are counted and not used.
#[inline(always)]
fn free_in(out: &Vec<u8>) -> usize {
    out.capacity().min(KEEP_BUFFER).saturating_sub(out.len())
}

impl CoreBackplane<'_> {
    /// The rest of a GET whose long reply has its memory.
    #[cold]
    fn get_long(&mut self, hash: KeyHash, key: &[u8], mut reply: RespReply<'_>) -> MemoryVerdict {
        if self.awaits_copies(&Request::Get(key)) {
            return MemoryVerdict::Later;
        }
        self.state.short().get(hash, key, &mut reply);
        MemoryVerdict::Granted
    }

    /// Has the session resumed in the next turn if its request `waits`. Returns that.
    #[inline]
    fn awaits_turn(&mut self, waits: bool) -> bool {
        if waits {
            self.pace.end_turn();
        }
        waits
    }

    /// The label of the session's client, with a name that it has only just set.
    pub(super) fn label_of(&self, client: &Client) -> Arc<ClientLabel> {
        let label = &self.client.label;
        if label.name == client.name {
            label.clone()
        } else {
            ClientLabel { name: client.name.clone(), ..(**label).clone() }.into()
        }
    }
}

/// Notes for `WAIT`.
impl CoreBackplane<'_> {
    #[inline]
    pub(super) fn writes(&self) -> &Arc<ConnectionWrites> {
        let new =
            || ConnectionWrites::new(writer_of(self.core.id, self.conn.to_bits())).named_by(self.rules().version());
        self.client.writes.get_or_init(|| Arc::new(new()))
    }

    /// Notes work that a sequencer may get.
    fn note_sequenced(&self) {
        if self.core.cluster_part.borrow().as_ref().is_some_and(|part| part.wants_sequence()) {
            self.writes().on_sequenced();
        }
    }

    /// Notes a write to one shard, or to any.
    #[inline]
    fn note_write(&self, shard: Option<ShardId>) {
        if self.core.flushes.is_shared() {
            let epoch = || self.core.cluster_part.borrow().as_ref().and_then(|part| Some(part.log()?.view().map.epoch));
            self.writes().note(shard, level_of(self.level), || epoch().unwrap_or(0));
        }
    }

    #[inline]
    fn note_request(&self, hash: KeyHash, request: &Request<'_>) {
        match *request {
            Request::Get(_) | Request::Version(_) => {}
            Request::Command(spec, ..) if !spec.flags.contains(Flags::WRITE) => {}
            Request::Command(spec, args, _) if spec.route != Route::Key => self.note_command(spec, args),
            _ => self.note_write(Some(self.core.owners.keyspace().shard(hash))),
        }
    }

    /// The same for a frame of a run, which tells only its first key.
    pub(super) fn note_frame(&self, frame: &Frame<'_>) {
        let shard = Some(self.core.owners.keyspace().shard(KeyHash(frame.head.hash)));
        match account::command_of(frame.kind, &frame.head) {
            Some(spec) if spec.flags.contains(Flags::WRITE) => {
                self.note_write(shard.filter(|_| spec.route == Route::Key || frame.kind == FrameKind::Set))
            }
            Some(spec) if spec.id == CommandId::EXEC => self.note_write(None),
            _ => {}
        }
    }

    /// Notes the shards of a command that may write. A script may reach keys that it does not name.
    fn note_command(&self, spec: &'static Spec, args: &[&[u8]]) {
        let (keyspace, writes) = (self.core.owners.keyspace(), spec.flags.contains(Flags::WRITE));
        if spec.atomic_role() == AtomicRole::Script || spec.name == "exec" || writes && spec.first_key == 0 {
            self.note_write(None);
        } else if writes && self.core.flushes.is_shared() {
            spec.keys(args).for_each(|at| self.note_write(Some(keyspace.shard(keyspace.locate(args[at])))));
        }
    }
}

impl CoreFacts for CoreBackplane<'_> {
    #[inline]
    fn placement(&self) -> &KeyPlacement {
        self.core.owners
    }

    #[inline]
    fn rules(&self) -> &TogetherRules {
        self.state.store.together()
    }

    #[inline]
    fn databases(&self) -> usize {
        self.state.settings.databases()
    }

    #[inline]
    fn here(&self) -> CoreId {
        self.core.id
    }

    // Requests sent to siblings before the node began to share its shards are not considered: they end within a turn,
    // or before their core shares (`cluster/sharing.rs`).
    #[inline]
    fn sharing(&self) -> ShardSharing {
        let is_logged = || self.core.cluster_part.borrow().as_ref().is_some_and(ClusterPart::is_logged);
        match self.core.flushes.is_shared() {
            false => ShardSharing::Alone,
            true if !self.state.solo && is_logged() => ShardSharing::Logged,
            true => ShardSharing::Unordered,
        }
    }

    fn appearance(&self) -> NodeAppearance {
        let settings = &self.state.settings;
        NodeAppearance {
            is_cluster: settings.config.shows_cluster(),
            denies_cluster: settings.config.mode() == ServerMode::Standalone,
            is_replica: settings.facts.is_listed_replica.load(Ordering::Relaxed),
            version: settings.config.redis_version,
        }
    }

    #[inline]
    fn limits(&self) -> &SessionLimits {
        self.limits
    }

    #[inline]
    fn access(&self) -> ClientAccess {
        self.state.following.access()
    }

    #[inline]
    fn paused(&self) -> Option<PausedCommands> {
        self.state.blocked.pause.map(|pause| pause.commands)
    }

    #[inline]
    fn has_time(&mut self, spec: &'static Spec, args: &[&[u8]]) -> bool {
        self.pace.allows(may_take_long(spec, args))
    }
}

impl OwnData for CoreBackplane<'_> {
    #[inline]
    fn runs(&self, core: CoreId) -> bool {
        self.state.way_to(core) == Way::Here
    }

    #[inline]
    fn waits(&mut self, hash: KeyHash, request: &Request<'_>) -> bool {
        self.state.waits(hash, request)
    }

    #[inline]
    fn get(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        protocol: Protocol,
        out: &mut Vec<u8>,
        is_ahead: bool,
    ) -> MemoryVerdict {
        let (free, now, mut verdict) = (free_in(out), self.state.now, MemoryVerdict::Granted);
        let mut is_long = false;
        self.affinity.note_own(1);
        self.state.short().get_if(hash, key, &mut RespReply::new(protocol, out), |len| {
            is_free(len, free) || {
                verdict = self.memory.reserve(MemoryNeed::of_value(len), is_ahead || self.is_sending, now);
                is_long = verdict == MemoryVerdict::Granted && len >= LONG;
                verdict == MemoryVerdict::Granted && !is_long
            }
        });
        if is_long { self.get_long(hash, key, RespReply::new(protocol, out)) } else { verdict }
    }

    #[inline(never)]
    fn get_many<'k, K>(
        &mut self,
        keys: &[K],
        located: impl Fn(&K) -> (KeyHash, &'k [u8]),
        protocol: Protocol,
        out: &mut Vec<u8>,
        mut ended: impl FnMut(usize),
    ) -> usize {
        let high_water = self.limits.output_high_water;
        let CoreState { store, cold, .. } = &*self.state;
        let keys = if cold.may_hold(store) { cold.at_hand(store, keys, &located) } else { keys };
        if keys.is_empty() {
            return 0;
        }
        let mut lacks_room = false;
        let read = self.state.short().get_many(
            keys,
            located,
            #[inline(always)]
            |_, value| {
                match value {
                    Ok(Some(value))
                        if !is_free(value.len(), free_in(out))
                            && (value.len() >= LONG
                                || !self.memory.take(MemoryNeed::of_value(value.len()), Urgency::Ahead)) =>
                    {
                        lacks_room = true;
                        return false;
                    }
                    Ok(value) => RespReply::new(protocol, out).put_value(value),
                    Err(text) => RespReply::new(protocol, out).put_error(text),
                }
                ended(out.len());
                out.len() <= high_water
            },
        );
        if lacks_room {
            self.state.short().take_back_get();
        }
        self.affinity.note_own(read);
        read - usize::from(lacks_room)
    }

    #[inline]
    fn set(&mut self, hash: KeyHash, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let reply = &mut RespReply::new(Protocol::Resp2, out);
        self.affinity.note_own(1);
        self.state.short().set(hash, key, value, 0, reply);
    }

    fn run(&mut self, spec: &'static Spec, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) -> bool {
        let mut terms = ReplyTerms::new(self.memory.limit(), true);
        self.state.runner().of(CallSender::Known(&self.client.label), self.level).command(
            spec,
            args,
            &mut terms,
            &mut RespReply::new(protocol, out),
        );
        self.affinity.note_own(1);
        self.rest = terms.rest;
        self.state.serve_waiters();
        self.rest.is_some()
    }

    fn finish_later(&mut self, slot: u32) {
        self.unfinished.extend(self.rest.take().map(|rest| UnfinishedReply::new(self.conn, slot, rest)));
    }

    fn run_part(&mut self, call: &mut PartedCall, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) -> i64 {
        let terms = &mut ReplyTerms::new(self.memory.limit(), false);
        let (watch, reply) = (call.is_sample.map(|_| Watch::each()), &mut RespReply::new(protocol, out));
        let aux = self
            .state
            .runner()
            .of(CallSender::Known(&self.client.label), self.level)
            .call(call.spec, args, terms, reply);
        self.affinity.note_own(1);
        call.took = watch.map(|watch| watch.elapsed()).unwrap_or_default();
        aux
    }

    fn exec(&mut self, packed: &[u8], protocol: Protocol, out: &mut Vec<u8>) {
        self.affinity.note_own(1);
        let reply = &mut RespReply::new(protocol, out);
        let terms = &mut ReplyTerms::new(self.memory.limit(), false).with_promise(std::mem::take(&mut self.granted));
        self.state.runner().of(CallSender::Known(&self.client.label), self.level).run(
            KeyHash::MIN,
            Request::Exec(packed, protocol),
            terms,
            reply,
        );
        self.state.serve_waiters();
    }

    fn watch(&mut self, hash: KeyHash, key: &[u8]) -> WatchedState {
        self.affinity.note_own(1);
        let CoreState { store, now, .. } = &mut *self.state;
        store.version(hash, key, *now).map_or_else(|| watch_absent(store, hash, key), WatchedState::Present)
    }
}

impl KeyHints for CoreBackplane<'_> {
    #[inline]
    fn prefetch_place(&self, hash: KeyHash) {
        self.state.store.entries().prefetch_place(hash);
    }

    #[inline]
    fn prefetch_entry(&self, hash: KeyHash) {
        self.state.store.entries().prefetch_entry(hash);
    }

    #[inline]
    fn prefetch_collections(&self, hashes: &[KeyHash]) {
        self.state.store.entries().prefetch_collections(hashes);
    }
}

impl OwnCopies for CoreBackplane<'_> {
    #[inline(always)]
    fn has_hot_copies(&self) -> bool {
        self.state.hot.has_any()
    }

    #[inline]
    fn has_hot_copy(&self, hash: KeyHash) -> bool {
        self.state.hot.place_of(hash).is_some()
    }

    #[inline]
    fn get_hot(&mut self, hash: KeyHash, key: &[u8], protocol: Protocol, out: &mut Vec<u8>) -> bool {
        let CoreState { hot, store, metrics, .. } = &mut *self.state;
        let Some(value) = hot.read(hash, key) else { return false };
        let len = value.map_or(0, <[u8]>::len);
        if !is_free(len, free_in(out)) && !self.memory.take(MemoryNeed::of_value(len), Urgency::Ahead) {
            return false;
        }
        RespReply::new(protocol, out).put_value(value);
        store.count_reads(value.is_some().into(), value.is_none().into());
        metrics.record_gets(1);
        metrics.hot_copy_hits += 1;
        self.affinity.note_anywhere();
        true
    }

    #[inline]
    fn reads_copies(&self) -> bool {
        let may_lease = || self.state.settings.config.read_leases && self.level != gridkv_net::frame::OF_PRIMARY;
        !self.state.solo && (level_of(self.level) == Level::One || may_lease())
    }

    #[inline]
    fn shows<'k>(&mut self, keys: impl Iterator<Item = (KeyHash, &'k [u8])>) -> bool {
        self.core
            .cluster_part
            .borrow_mut()
            .as_mut()
            .is_some_and(|part| part.shows(self.state, level_of(self.level), keys))
    }

    fn need_of_read(&mut self, spec: &'static Spec, args: &[&[u8]]) -> MemoryNeed {
        room::of_command(&mut self.state.store, self.state.now, spec, args)
    }
}

impl Dispatch for CoreBackplane<'_> {
    fn set_level(&mut self, level: u32) {
        self.level = level;
    }

    #[inline]
    fn has_room(&self, to: CoreId) -> bool {
        match self.state.way_to(to) {
            Way::Lane => self.state.mesh.has_room(to),
            Way::Here => !self.state.cold.is_full(),
            Way::Replicas => self.core.cluster_part.borrow().as_ref().is_some_and(ClusterPart::has_room),
        }
    }

    #[inline]
    fn send(&mut self, to: CoreId, hash: KeyHash, slot: u32, index: u32, request: Request<'_>) {
        self.affinity.note(to, self.core.id);
        self.note_request(hash, &request);
        let head = FrameHead {
            conn: self.conn.to_bits(),
            hash: hash.0,
            slot,
            index,
            level: self.level,
            ..FrameHead::default()
        };
        match (self.state.way_to(to), request) {
            (Way::Here, _) => self.state.wait_here(head, request),
            (Way::Replicas, _) => cluster::begin_here(self.core.cluster_part, self.state, head, request),
            (Way::Lane, Request::Version(_)) => self.state.mesh.request_beyond(to, head, request),
            (Way::Lane, _) => {
                self.state.mesh.request(to, head, request).expect("the session asked whether there is room");
            }
        }
    }

    fn send_beyond(&mut self, to: CoreId, hash: KeyHash, slot: u32, request: Request<'_>) {
        if self.state.way_to(to) != Way::Lane {
            return self.send(to, hash, slot, 0, request);
        }
        self.note_request(hash, &request);
        let (conn, level) = (self.conn.to_bits(), self.level);
        let head = FrameHead { conn, hash: hash.0, slot, level, ..FrameHead::default() };
        self.state.mesh.request_beyond(to, head, request);
    }

    #[inline(always)]
    fn send_get(&mut self, to: CoreId, hash: KeyHash, slot: u32, key: &[u8]) {
        if !matches!(self.state.way_to(to), Way::Lane) {
            return self.send(to, hash, slot, 0, Request::Get(key));
        }
        let (conn, level) = (self.conn.to_bits(), self.level);
        let head = FrameHead { conn, hash: hash.0, slot, level, ..FrameHead::default() };
        let head = head.in_group();
        self.affinity.note(to, self.core.id);
        self.state.mesh.keys(to, &head, [GroupKey { hash: hash.0, index: head.index, bytes: key }].into_iter());
    }

    fn start_task(&mut self, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]]) {
        self.note_command(spec, args);
        let is_work = WorkCall::is_for(spec);
        if is_work {
            self.note_sequenced();
        }
        if is_work
            && let Some(Question { conn, about: About::Batch(_, calls), .. }) = self.questions.last_mut()
            && *conn == self.conn
        {
            return calls.push(WorkCall::new(slot, spec, args));
        }
        let Client { protocol, database, scans_cluster, ref user, .. } = *client;
        let is_at_core = client.is_at_core && !scans_cluster;
        let caller = Caller {
            client: self.label_of(client),
            protocol,
            level: self.level,
            database,
            is_at_core,
            is_at_sentinel: client.is_at_sentinel,
            tracking: is_work.then(|| self.state.messages.begin_work(self.conn.to_bits())).flatten(),
            scans_cluster,
            is_ordered: client.is_ordered.unwrap_or(self.limits().are_runs_ordered),
            sync_options: client.sync_options,
            reply_place: Some((self.conn, slot)),
            user: user.clone(),
            writes: Some(self.writes().clone()),
        };
        let about = match is_work {
            true => About::Batch(caller, vec![WorkCall::new(slot, spec, args)]),
            false => About::Command { caller, spec, args: args.iter().map(|arg| arg.to_vec()).collect() },
        };
        self.questions.push(Question { conn: self.conn, slot, about });
    }

    fn block(&mut self, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]]) {
        self.note_command(spec, args);
        self.note_sequenced();
        if let Some(hash) = spec.keys(args).next().map(|at| self.state.store.locate(args[at])) {
            self.affinity.note(self.core.owners.owner_of(hash), self.core.id);
        }
        self.state.block(self.conn, slot, client, spec, args);
    }

    fn needs_task(&self, client: &Client, spec: &Spec) -> bool {
        match self.core.flushes.is_shared() {
            true => empties(spec) || client.is_at_core || client.scans_cluster || self.state.settings.scans_cluster(),
            false => {
                let has_indexes = || self.core.scripts.functions.has_indexes();
                let spans_cores = self.core.owners.cores() > 1
                    && (empties(spec) || !self.rules().is_loose() && (!client.is_at_core || client.scans_cluster));
                self.rules().is_changing() || spans_cores || empties(spec) && has_indexes()
            }
        }
    }

    fn begin_every(&mut self, client: &Client, spec: &'static Spec) -> Result<(), &'static str> {
        if !empties(spec) {
            return Ok(());
        }
        self.state.log_flush(client.user_name(), || self.client.label.addr.to_string(), "FLUSHALL");
        let may = self.core.flushes.begin(self.core.owners.cores());
        if may { Ok(()) } else { Err(NO_FLUSH) }
    }
}

impl ReplyMemory for CoreBackplane<'_> {
    #[inline]
    fn need_of(&mut self, to: CoreId, hash: KeyHash, request: &Request<'_>) -> MemoryNeed {
        let CoreState { store, now, solo, .. } = &mut *self.state;
        match request {
            // It walks this core's own copies, wherever the others are.
            Request::Command(spec, ..) if spec.first_key == 0 => room::need_of(store, *now, hash, request),
            _ if *solo && to == self.core.id => room::need_of(store, *now, hash, request),
            _ if *solo || self.memory.is_beyond() => MemoryNeed::default(),
            _ => cluster::requests::need_of_copies(request),
        }
    }

    fn need_of_task(&mut self, spec: &'static Spec, args: &[&[u8]]) -> MemoryNeed {
        let reply = match spec.name {
            "client|list" | "client|kill" => {
                let [open, names] = [&self.clients.open, &self.clients.names].map(|sum| sum.load(Ordering::Relaxed));
                open as usize * PER_CLIENT + names as usize * COPIES_IN_TASK
            }
            "pubsub|channels" | "pubsub|shardchannels" => self.state.messages.topics().subscription_bytes(),
            "slowlog|get" | "commandlog|get" => {
                let count = args.get(2).and_then(|count| usize::try_from(parse_i64(count)?).ok());
                // The other cores' logs are taken to be as long as this one.
                count.unwrap_or(usize::MAX).min(self.state.logs.slow.len() + 1)
                    * self.core.owners.cores()
                    * PER_SLOW_COMMAND
            }
            "script|show" | "function|list" | "function|dump" => 1 << 20,
            "acl|list" | "acl|users" => self.state.users.all().map(User::shown_bytes).sum::<usize>() * COPIES_IN_TASK,
            "acl|getuser" => {
                args.get(2).and_then(|name| self.state.users.get(name)).map_or(0, User::shown_bytes) * COPIES_IN_TASK
            }
            // The other cores' logs are taken to be as long as this one.
            "acl|log" => self.state.logs.refusals.count() * self.core.owners.cores() * PER_CLIENT * COPIES_IN_TASK,
            _ => 0,
        };
        let copies: usize = args.iter().map(|arg| (arg.len() + size_of::<Vec<u8>>()) * COPIES_IN_TASK).sum();
        MemoryNeed::of(reply + copies)
    }

    fn reserve(&mut self, need: MemoryNeed, is_ahead: bool) -> MemoryVerdict {
        let verdict = self.memory.reserve(need, is_ahead || self.is_sending, self.state.now);
        self.granted = if verdict == MemoryVerdict::Granted { need.bytes } else { 0 };
        verdict
    }

    fn reserve_input(&mut self, need: MemoryNeed, is_ahead: bool) -> MemoryVerdict {
        let is_ahead = is_ahead || self.is_sending;
        if is_ahead && self.memory.take(need, Urgency::Next) {
            return MemoryVerdict::Granted;
        }
        self.memory.reserve(need, is_ahead, self.state.now)
    }

    fn reserve_arrived(&mut self, need: MemoryNeed) -> Result<(), Box<str>> {
        if self.memory.take(need, Urgency::Arrived) { Ok(()) } else { Err(self.memory.refusal(need)) }
    }

    #[inline]
    fn awaits_copies(&mut self, request: &Request<'_>) -> bool {
        let waits = copies::prepare(&mut self.state.store, request) == Some(false);
        self.awaits_turn(waits)
    }

    fn awaits_buffer(&mut self, to: CoreId, hash: KeyHash, len: usize) -> bool {
        let is_ready = match self.state.way_to(to) {
            Way::Replicas if self.sharing() != ShardSharing::Logged => true,
            Way::Replicas => self.state.store.prepare_buffer(hash, len) != Some(false),
            Way::Here | Way::Lane => self.state.mesh.prepare_request(to, len),
        };
        self.awaits_turn(!is_ready)
    }

    fn awaits_tables(&mut self, need: ArgumentNeed) -> bool {
        let is_ready = self.state.store.prepare_arguments(None, need);
        self.awaits_turn(!is_ready)
    }

    fn kept_tables(&self) -> &KeptTables {
        self.state.store.kept_tables()
    }

    fn has_patience(&self, since: &mut Option<Millis>) -> bool {
        self.state.now.abs_diff(*since.get_or_insert(self.state.now)) <= PREPARATION_MS
    }

    fn name_request(&mut self, name: Option<RequestName>) {
        self.state.store.name_request(name);
    }

    fn is_short_of_memory(&self) -> bool {
        self.state.mesh.budget().is_tight()
    }
}

impl Listeners for CoreBackplane<'_> {
    fn listen(&mut self, client: &Client, spec: &Spec, args: &[&[u8]], out: &mut Vec<u8>) -> Result<Listening, String> {
        let out = &mut Writer::new(client.protocol, out);
        listening::run(&mut self.state.messages, (self.conn.to_bits(), client.is_at_sentinel), spec, args, out)
    }

    fn confirm_later(&mut self, slot: u32) {
        self.state.messages.confirm(Confirmation::Slot(self.conn.to_bits(), slot));
    }

    fn stop_listening(&mut self) {
        self.state.messages.leave(Subscriber::Connection(self.conn.to_bits()));
    }

    fn publish(&mut self, spec: &Spec, args: &[&[u8]]) -> Result<Option<usize>, String> {
        if self.state.messages.late_ticket_of(self.client.label.id).is_some() {
            return Ok(None);
        }
        self.state.stage_events();
        let (kind, messages) = (TopicKind::of_command(spec.name), &mut self.state.messages);
        let receivers = messages.publish(kind, args[1], args[2])?;
        if receivers.is_some() && !self.state.solo && messages.may_leave_node(kind, args[1]) {
            messages.relay_for_client(self.client.label.id);
        }
        Ok(receivers)
    }

    fn track(&mut self, spec: &Spec, args: &[impl AsRef<[u8]>]) {
        if spec.flags.contains(Flags::WRITE) {
            self.written.get_or_insert_default().note(spec, args);
        } else if spec.atomic_role() != AtomicRole::Script {
            listening::track(&mut self.state.messages, self.conn.to_bits(), spec, args);
        }
    }

    fn own_invalidations(&mut self, is_vain: bool) -> Vec<Vec<u8>> {
        let (messages, conn) = (&mut self.state.messages, self.conn.to_bits());
        match self.written.take().filter(|keys| messages.redirect_of(conn) == 0 && (keys.is_partial || !is_vain)) {
            Some(keys) => messages.end_request(conn, *keys, self.core.flushes.is_shared()),
            None => Vec::new(),
        }
    }

    fn event_mark(&self) -> EventMark {
        self.state.store.observers().event_mark()
    }

    fn end_tracked(&mut self, since: EventMark, keeps_caching: bool) {
        self.state.store.observers_mut().credit_events(since, (self.core.id.0, self.conn.to_bits()));
        if !keeps_caching {
            self.state.messages.set_exception(self.conn.to_bits(), false);
        }
    }

    fn has_exception(&self) -> bool {
        self.state.messages.tracker(self.conn.to_bits()).is_some_and(|tracker| tracker.has_exception)
    }

    fn renew_exception(&mut self) {
        self.state.messages.set_exception(self.conn.to_bits(), true);
    }

    #[inline]
    fn is_monitored(&self) -> bool {
        self.state.messages.is_monitored() && !self.client.is_at_sentinel
    }

    fn show_to_monitors(&mut self, database: Database, args: &[&[u8]]) {
        self.state.messages.show_to_monitors(crate::clock::unix_us(), database, &self.client.label.addr, args);
    }
}

impl NodeLogins for CoreBackplane<'_> {
    fn login(&mut self, user: &[u8], password: &[u8]) -> Option<Arc<SessionUser>> {
        if self.client.is_at_sentinel {
            return sentinel::login(self.state.settings.config.sentinel_password.as_ref(), password);
        }
        self.state.users.login(user, password).or_else(|| {
            let secret = self.state.settings.facts.secret.load_full()?;
            gridkv_net::trust::recovery::is_valid(&secret, password, self.state.now / 1000).then(|| {
                tracing::warn!(target: "gridkv::audit", from = %self.client.label.addr, "a client has logged in with a recovery password");
                crate::users::shared::RECOVERING.clone()
            })
        })
    }

    fn refuse_later(&mut self, slot: u32, text: &'static str) {
        self.questions.push(Question { conn: self.conn, slot, about: About::RefusedLogin(text) });
    }

    fn needs_password(&self) -> bool {
        self.state.needs_login(self.client.is_at_sentinel)
    }

    #[inline]
    fn users_version(&self) -> u64 {
        self.state.users.version
    }

    fn user(&self, known: Option<&SessionUser>) -> Option<Arc<SessionUser>> {
        self.state.users.present(if self.client.is_at_sentinel { Some(&sentinel::AT_SENTINEL) } else { known }).cloned()
    }
}

impl CallAccounts for CoreBackplane<'_> {
    fn begin(&mut self, spec: &'static Spec, args: &[&[u8]]) {
        self.watch = self.state.accounts().begin(spec, args);
    }

    fn end(&mut self, spec: &'static Spec, args: &[&[u8]], end: CallEnd<'_>) {
        self.state.accounts().end(CallSender::Known(&self.client.label), spec, args, self.watch.take(), end);
    }

    fn begin_parts(&mut self, spec: &'static Spec, args: &[&[u8]]) -> PartedCall {
        self.state.accounts().begin_parts(spec, args)
    }

    fn end_parts(&mut self, call: &PartedCall, end: CallEnd<'_>) {
        self.state.accounts().end_parts(CallSender::Known(&self.client.label), call, end);
    }

    fn refuse(&mut self, command: Option<CommandId>, text: &[u8]) {
        self.state.accounts().refuse(command, text);
    }

    fn deny(&mut self, client: &Client, refusal: AccessRefusal<'_>) {
        self.state.deny((&self.label_of(client), client.database), refusal);
    }

    #[inline]
    fn logs_all(&self) -> bool {
        // On replicated data every request is timed.
        self.state.solo && self.state.settings.config.slowlog_threshold.is_some_and(|least| least.is_zero())
    }

    fn refuses_parts(&self) -> bool {
        self.state.refuses_parts()
    }

    #[cold]
    fn note(&mut self, note: SessionNote<'_>) {
        let (state, from) = (&mut *self.state, &self.client.label.addr);
        match note {
            SessionNote::Error(text) if matches!(ErrorCause::of(text), ErrorCause::ClientMemory { .. }) => {
                self.clients.note_no_room(from, text, state.now);
            }
            SessionNote::Error(_) => {}
            SessionNote::CutOff(why) => state.log_stranger(from, why),
            SessionNote::SentinelRefused(why) => {
                if let Some(left_out) = state.log_lines.sentinels.due(state.now) {
                    tracing::warn!(%from, why, left_out, "a command of a Sentinel was refused");
                }
            }
            SessionNote::TransactionInParts => state.note_parts(from),
        }
    }
}
