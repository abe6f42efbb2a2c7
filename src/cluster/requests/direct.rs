//! Requests under the replicated log: how each begins and ends on the node of its client.
//!
//! ```text
//!   request ─▶ begin ─▶ the log ──▶ runner, on some node ──▶ the log ──▶ finish ──▶ reply
//!               └ keys of several shards: a request for each, merged ──────────┘
//! ```
//!
//! A client's request reserves memory for its reply when it begins, by the lengths of this node's own copies, or
//! when a short value is read. Without
//! memory it is returned to its connection ([`returns`]). Later requests of that connection follow it. A read asks
//! again when its reply is there; no write of its keys is under way behind it, and the reads that are follow it, too.
//!
//! The bytes of a request are written once, into its slot in the log. Only the way of its reply is kept here. The usual
//! request allocates nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use gridkv_cluster::generation::push_piece;
use gridkv_cluster::ids::{NodeNo, Now};
use gridkv_cluster::log::{CacheableRead, LogRequest, LogShards, LogWireError, RequestError, RequestKind};
use gridkv_cluster::outbox::{Failure, Outbox};
use gridkv_cluster::quorum::Level;
use gridkv_engine::coding::push_field;
use gridkv_engine::command::{CommandRefusal, Merge, Property, Route, Spec, blocking};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::hot::KeyUse;
use gridkv_engine::reply::LongReply;
use gridkv_engine::store::{Store, StoreError};
use gridkv_net::budget::{ClientBudget, MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::{Batch, Frame, FrameHead, FrameKind, HAS_REST, HEAD_LEN, OF_PRIMARY, ReplyStatus};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::packed::Transaction;
use gridkv_net::request::{CommandPart, Gathering, PartIndex, RemoteAnswer, Request, SplitCommand};
use gridkv_net::resp::Protocol;
use gridkv_net::returns;
use gridkv_net::sequence::RunTerms;
use slab::Slab;

use super::copy_reads::{CopyReads, UnfitReads};
use super::encoding::{self, LayoutStamp, RequestPrefix};
use super::ending::{
    AT_PRIMARY, OF_ORDER, OF_OWED, OF_RUN, OF_SHARE, RequestEnding, UNREADABLE, error, error_text, work_error,
};
use super::held::{self, HeldRequest, HeldRequests, LineErrand, RequestTicket};
use super::lent_steps::LentSteps;
use super::long_reads::LongReads;
use super::memory::{MissingRoom, RequestMemory, SHORT_NEED, VALUE_COPIES};
use super::plan::{self, CROSS_SLOT, CommandClass};
use super::replies::{AskedRequest, abridged};
use super::returned_reads::ReturnedReads;
use super::runner::{LONGEST_TURN, LogRunner};
use super::runs::{PendingRuns, RunErrand};
use super::searches::PeerSearches;
use super::{
    LONG_COMMAND, MAX_BYTES, MAX_MESSAGE, Origin, RequestContext, RequestLoad, give_back, level_of, own_uses, writer_of,
};
use crate::config::MAX_REPLICATED_VALUE;
use crate::config::settings::Settings;
use crate::data::atomic::WorkError;
use crate::data::atomic::remote_reads::RemoteRead;
use crate::data::blocked::is_attempt;
use crate::data::moved::STILL_MOVING;
use crate::data::room;
use crate::data::run::CallSender;
use crate::data::run::whole::writes;
use crate::messages::authors::SIGNATURE_LEN;
use crate::metrics::slowlog;

/// From so many pending parts or bytes on, requests are refused. Those of this core wait much earlier; those of
/// siblings cannot.
const MOST_PARTS: usize = 128 << 10;
const MOST_BYTES: usize = 2 * MAX_BYTES;
/// Most bytes of the replies that one command merges.
const MOST_MERGED: usize = 256 << 20;

/// A request to a whole shard.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ShardOrder<'a> {
    /// Removes all its keys.
    Clear,
    /// Has its primary run these bytes.
    Write(&'a [u8]),
    /// Has its primary run [`crate::data::atomic::AtomicWork`], whose keys are named by this layout.
    Work(&'a [u8], u64),
    /// Reads a part of its keys: [`crate::data::scan`].
    Scan(&'a [u8]),
    /// Has the node of its primary answer a question about indexes, under the replicated log only.
    #[cfg_attr(not(feature = "search"), expect(dead_code))]
    Search(&'a [u8]),
    /// Deletes one inner key, under leaderless replication only. The reply is one byte: whether it existed.
    Delete(&'a [u8]),
    /// Ends the permits of a choice of keys if the orderer is in reach, under leaderless replication only.
    Revoke(&'a [u8]),
    /// Reads a part of its changes: [`crate::data::feed`].
    Feed(&'a [u8]),
    /// Waits until the level's replicas hold this core's earlier writes, with `syncs` on their disks.
    Barrier { syncs: bool },
}

/// The reply to a [`ShardOrder`], or the error for a client.
pub(crate) type OrderReply = Result<Vec<u8>, String>;

/// What a request for a transaction over several shards is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShareKind {
    /// A [`gridkv_cluster::spanning::step::TxnStep`].
    Step,
    /// A release whose client has its reply. It lasts as long as its shard is down, so it takes no room of other
    /// requests: such a shard gives no further lock, so these are few.
    OwedStep,
    /// A [`crate::data::share::ShareRequest`] that only reads.
    Read,
    /// The same if only the primary can answer it. Its level must be linearizable.
    PrimaryRead,
    /// One that writes, like any plain request.
    Write,
    /// One that writes, and may use all shards of its core on the sequencer. Its reply is that of a single piece.
    Sequenced,
}

/// How such a part runs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShareTerms {
    pub(crate) kind: ShareKind,
    pub(crate) level: Level,
    /// Whether its reply is dropped if the clients' memory has no room for it.
    pub(crate) is_limited: bool,
    /// The version of the layout by which its keys are named. A step has that in its own bytes.
    pub(crate) layout: u64,
}

/// Its reply.
#[derive(Debug, Default)]
pub(crate) struct ShareAnswer {
    pub(crate) bytes: Vec<u8>,
    /// What a copy on this node has lent.
    pub(crate) lent: Option<RemoteRead>,
    /// That of the bytes, if they are limited.
    pub(crate) memory: Option<Reservation>,
}

/// That, or the error for a client.
pub(crate) type ShareReply = Result<ShareAnswer, WorkError>;

struct DirectRequest {
    origin: Origin,
    kind: FrameKind,
    head: FrameHead,
    /// The bytes in the log that come before the payload.
    prefix: u8,
    /// The parts that are charged to the limits.
    parts: u32,
    begun: Duration,
    is_read: bool,
    /// See [`RequestRunner::needs_primary`](gridkv_cluster::log::RequestRunner::needs_primary).
    needs_primary: bool,
    /// How it has entered the log: as in a [`RequestTicket`].
    entered: (u64, RequestKind, Level),
    memory: RequestMemory,
    split: Option<Box<SplitReply>>,
    /// The rest of the reply that its last run on this core has made.
    rest: Option<Box<LongReply>>,
}

impl DirectRequest {
    #[inline]
    fn new(
        lent: &RequestContext<'_>,
        (kind, head): (FrameKind, FrameHead),
        origin: Origin,
        is_read: bool,
    ) -> DirectRequest {
        let is_client = origin.client_core(&head, lent.room.here).is_some();
        let (memory, begun) = (RequestMemory::of_copies(lent.room.budget, is_client, head.len as usize), lent.since);
        let entered = (0, RequestKind::Read, Level::One);
        DirectRequest {
            origin,
            kind,
            head,
            prefix: 0,
            parts: 1,
            begun,
            is_read,
            needs_primary: false,
            entered,
            memory,
            split: None,
            rest: None,
        }
    }

    fn frame<'a>(&self, payload: &'a [u8]) -> Frame<'a> {
        Frame { kind: self.kind, head: self.head, payload, payload_at: HEAD_LEN }
    }

    /// The connection, if this is a read of a client.
    #[inline]
    fn reader(&self, here: CoreId) -> Option<u64> {
        // Nothing is under way beside a `WATCH`.
        (self.is_read && self.kind != FrameKind::Version).then_some(())?;
        self.origin.client_core(&self.head, here).map(|core| writer_of(core, self.head.conn))
    }

    /// As [`DirectRequest::make_room`], for the reply that a read has got from the shard of this hash.
    #[inline]
    fn accept_reply(
        &mut self,
        (ending, returned): (&RequestEnding<'_>, &ReturnedReads),
        hash: KeyHash,
        need: MemoryNeed,
    ) -> Result<(), MissingRoom> {
        if !returned.is_empty()
            && returns::reserved_for(&self.head).is_none()
            && let Some(reader) = self.reader(ending.here)
            && returned.is_followed_by(reader, ending.keyspace.shard(hash), self.entered.0)
        {
            return Err(MissingRoom::Return);
        }
        self.make_room(ending.budget, ending.here, need)
    }

    /// Holds memory for a reply of that size, if the request is a client's.
    #[inline]
    fn make_room(&mut self, budget: &Arc<ClientBudget>, here: CoreId, reply: MemoryNeed) -> Result<(), MissingRoom> {
        let need = for_copies(reply);
        if need.bytes <= SHORT_NEED || self.origin.client_core(&self.head, here).is_none() {
            return Ok(());
        }
        self.memory.hold(budget, self.kind, returns::reserved_for(&self.head), need)
    }
}

fn for_copies(reply: MemoryNeed) -> MemoryNeed {
    reply.with(reply.bytes.saturating_mul(VALUE_COPIES))
}

/// The replies to the parts of a command.
struct SplitReply {
    /// Dropped if the merged reply gets no memory.
    gathering: Result<Gathering, MissingRoom>,
    /// That of the whole command. Of a long write only what the slow log shows.
    payload: Vec<u8>,
    /// A hash of each part.
    hashes: Vec<KeyHash>,
    missing: usize,
    need: MemoryNeed,
    reads: (u64, u64),
}

/// How a request enters the log.
struct LogEntrance<'a> {
    kind: RequestKind,
    level: Level,
    /// The memory for its reply, by this node's own copies.
    need: MemoryNeed,
    split: Option<(SplitCommand<'a>, Merge)>,
}

/// The requests that one core has begun in the log.
#[derive(Default)]
pub(crate) struct DirectRequests {
    requests: Slab<DirectRequest>,
    orders: Slab<(ShardId, oneshot::Sender<OrderReply>)>,
    shares: Slab<((ShardId, usize), ShareAnswer, oneshot::Sender<ShareReply>)>,
    pub(super) load: RequestLoad,
    held: HeldRequests,
    copy_reads: CopyReads,
    runs: PendingRuns,
    returned_reads: ReturnedReads,
    /// That of the last request.
    serial: u64,
    /// A buffer for replies of the hot-key cache.
    cached_reply: Vec<u8>,
    pub(super) long_reads: LongReads,
    pub(crate) searches: PeerSearches,
    pub(super) lent_steps: LentSteps,
    /// When the present turn of the core should begin no further requests, as [`RequestContext::since`].
    until: Option<Duration>,
}

/// Beginning.
impl DirectRequests {
    /// Begins a request. Returns `Err` if the request needs no replicas; the caller then runs it locally.
    #[inline]
    pub(super) fn begin(
        &mut self,
        lent: &mut RequestContext<'_>,
        head: FrameHead,
        request: Request<'_>,
        origin: Origin,
    ) -> Result<(), Origin> {
        let is_read = match request {
            Request::Command(spec, ..) if spec.first_key == 0 => return Err(origin),
            Request::Command(spec, ..) => spec.is_plain_read(),
            Request::Get(key) => {
                lent.store.heat().note(KeyHash(head.hash), key, KeyUse::Read);
                true
            }
            _ => false,
        };
        let may_copy = is_read && !self.held.has_line(lent.store, KeyHash(head.hash));
        if !(may_copy && self.copy_reads.begin((lent, &mut self.load), (head, request, origin))) {
            // A write has waited in its session for the reads of its keys.
            let is_write = match request {
                Request::Command(spec, ..) => writes(spec),
                _ => matches!(request, Request::Set(..) | Request::Delete(_)),
            };
            if !is_write {
                let earlier = self.copy_reads.before_request(lent.store, &mut self.load, &head);
                self.begin_unfit(lent, earlier);
            }
            self.begin_in_log(lent, head, request, origin);
        }
        Ok(())
    }

    /// Begins a request that no copy here answers by itself.
    #[inline]
    fn begin_in_log(&mut self, lent: &mut RequestContext<'_>, head: FrameHead, request: Request<'_>, origin: Origin) {
        let (hash, level, nothing) = (KeyHash(head.hash), level_of(head.level), MemoryNeed::default());
        let plain = |kind, level, need| Ok(LogEntrance { kind, level, need, split: None });
        let entrance = match request {
            Request::Get(key) => return self.begin_get(lent, (head, origin), key),
            Request::Set(key, value, _) => {
                lent.store.heat().note(hash, key, KeyUse::Write);
                match value.len() <= MAX_REPLICATED_VALUE {
                    true => plain(RequestKind::Blind, level, nothing),
                    false => Err(StoreError::ValueTooLong.to_string()),
                }
            }
            Request::Delete(key) => {
                lent.store.heat().note(hash, key, KeyUse::Write);
                plain(RequestKind::Conditional, level, nothing)
            }
            // Linearizable whatever the quorums are, so that its position in the log outlasts a failover.
            Request::Version(_) => plain(RequestKind::Read, Level::All, nothing),
            Request::Exec(packed, _) => enter_transaction(lent, &head, packed),
            Request::Command(spec, args, _) => {
                if spec.name == "object|freq"
                    && let Some(bytes) = &own_uses(lent, request)
                {
                    end_at_once(
                        lent,
                        (head, request, origin),
                        RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes },
                    );
                    return;
                }
                enter_command(lent, &head, spec, args)
            }
        };
        if let Err(text) = entrance.and_then(|entrance| self.enter(lent, (head, request, origin), entrance)) {
            end_at_once(lent, (head, request, origin), error(&text));
        }
    }

    fn begin_get(&mut self, lent: &mut RequestContext<'_>, (head, origin): (FrameHead, Origin), key: &[u8]) {
        if lent.shards.log().is_some_and(|log| log.has_hot_key_cache()) && self.answer_cached(lent, head, key, origin) {
            return;
        }
        let is_client = origin.client_core(&head, lent.room.here).is_some();
        // A short value gets its memory when it is read, which saves a look at the table.
        let is_measured = lent.store.entries().has_large_values()
            || lent.store.entries().is_tiered()
            || returns::reserved_for(&head).is_some();
        let (hash, request) = (KeyHash(head.hash), (head, Request::Get(key), origin));
        let len = if is_client && is_measured { room::length(lent.store, lent.now.wall, hash, key) } else { 0 };
        let (kind, level, need) = (RequestKind::Read, level_of(head.level), MemoryNeed::of_value(len));
        if let Err(text) = self.enter(lent, request, LogEntrance { kind, level, need, split: None }) {
            end_at_once(lent, request, error(&text));
        }
    }

    /// Whether [`DirectRequests::read_copies`] has something to do.
    #[inline]
    pub(crate) fn has_copy_news(&self, log: &LogShards) -> bool {
        self.copy_reads.has_news(log) || self.runs.has_news(log)
    }

    /// Goes on with the reads that await their echoes.
    pub(crate) fn read_copies(&mut self, lent: &mut RequestContext<'_>) {
        let unfit = self.copy_reads.go_on(lent, &mut self.load);
        self.begin_unfit(lent, unfit);
        self.runs.go_on(lent, &mut self.load);
    }

    #[inline]
    pub(crate) fn has_run_errands(&self) -> bool {
        !self.runs.errands.is_empty()
    }

    #[inline]
    pub(crate) fn take_run_errands(&mut self) -> Vec<RunErrand> {
        std::mem::take(&mut self.runs.errands)
    }

    /// Ends a [`RunErrand::AwaitKeys`], with the first request whose shard has not answered.
    pub(crate) fn end_wait_of_run(&mut self, lent: &mut RequestContext<'_>, number: usize, end: Option<u32>) {
        self.runs.end_wait((lent, &mut self.load), number, end);
    }

    /// Ends a [`RunErrand::Carry`] with its reply, or with the text of its error.
    pub(crate) fn end_carried_run(
        &mut self,
        lent: &mut RequestContext<'_>,
        number: usize,
        result: Result<&[u8], &str>,
    ) {
        let ending = &mut RequestEnding::of(lent);
        self.runs.finish_carried((ending, &mut self.load), number, result);
        let (hits, misses) = ending.reads;
        lent.store.count_reads(hits, misses);
    }

    /// Begins a connection's run, or that of a group of calls. Leaves an empty buffer in the place of its frames.
    pub(crate) fn begin_run(
        &mut self,
        lent: &mut RequestContext<'_>,
        terms: (&RunTerms, Option<u32>),
        frames: &mut Batch,
    ) {
        self.runs.begin(lent, &mut self.load, terms, frames);
    }

    #[inline(never)]
    fn begin_unfit(&mut self, lent: &mut RequestContext<'_>, reads: UnfitReads) {
        let since = lent.since;
        for (read, payload) in reads {
            let client = read.origin.client_core(&read.head, lent.room.here);
            if client.is_some_and(|core| lent.room.returning.returns(core.0, &read.head)) {
                lent.give_back(read.origin, &read.frame(&payload), MemoryNeed::default());
                continue;
            }
            lent.since = read.begun;
            read.with_request(&payload, |request| self.begin_in_log(lent, read.head, request, read.origin));
        }
        lent.since = since;
    }

    /// Ends when such a read of a task should be judged again.
    pub(crate) fn await_copy_news(&mut self, news: u64) -> oneshot::Receiver<()> {
        self.copy_reads.await_news(news)
    }

    /// Ends a `GET` with a reply of the hot-key cache, if that has one.
    #[inline(never)]
    fn answer_cached(&mut self, lent: &mut RequestContext<'_>, head: FrameHead, key: &[u8], origin: Origin) -> bool {
        let (hash, layout) = (KeyHash(head.hash), held::layout_of(lent.store, &Request::Get(key)));
        let Some(stamp) = self.held.stamp(lent.store.keyspace().shard(hash), layout) else { return false };
        let read = CacheableRead { hash, key, bytes: &[stamp.bytes(), &[encoding::GET], key] };
        // A followed server's reads see expired keys.
        let Some(log) = lent.shards.log_mut().filter(|_| head.level != OF_PRIMARY) else { return false };
        let client = origin.client_core(&head, lent.room.here);
        if client.is_some_and(|core| log.would_hit_pass(lent.now, writer_of(core, head.conn), read)) {
            return false;
        }
        let cached = log.read_cached(lent.now, level_of(head.level), read);
        let Some(cached) = cached.filter(|reply| encoding::moved_floor(reply).is_none()) else { return false };
        let mut reply = std::mem::take(&mut self.cached_reply);
        cached.clone_into(&mut reply);
        self.load.add(origin, 1, key.len());
        let token = self.requests.insert(DirectRequest::new(lent, Request::Get(key).head(head), origin, true)) as u64;
        let ending = &mut RequestEnding::of(lent);
        self.finish(ending, token, key, Ok(&reply));
        let (hits, misses) = ending.reads;
        lent.store.count_reads(hits, misses);
        self.cached_reply = reply;
        true
    }

    /// Gives a request to the log, or returns it to its connection. Otherwise returns the error for its client.
    #[inline]
    fn enter(
        &mut self,
        lent: &mut RequestContext<'_>,
        (head, request, origin): (FrameHead, Request<'_>, Origin),
        LogEntrance { kind, level, need, split }: LogEntrance<'_>,
    ) -> Result<(), String> {
        let mut pending = DirectRequest::new(lent, request.head(head), origin, kind == RequestKind::Read);
        let client = origin.client_core(&head, lent.room.here);
        let prefix = self.admit(&pending, split.as_ref().map(|split| &split.0), client.is_some())?;
        match pending.make_room(lent.room.budget, lent.room.here, need) {
            Ok(()) => {}
            Err(MissingRoom::Refuse(text)) => return Err(text),
            Err(MissingRoom::Return) => {
                if let Some(client) = client {
                    lent.room.returning.begin(client.0, head.conn);
                }
                lent.give_back(origin, &pending.frame(&payload_of(request)), for_copies(need));
                return Ok(());
            }
        }
        let (token, log) = (self.requests.vacant_key() as u64, lent.shards.log_mut().expect("the caller has seen it"));
        self.serial += 1;
        let (whole, keyspace) = (
            RequestTicket {
                serial: self.serial,
                token,
                hash: KeyHash(head.hash),
                kind,
                level,
                reader: pending.reader(lent.room.here),
            },
            lent.store.keyspace(),
        );
        let signer = client.filter(|_| lent.store.observers().notes_events() && !pending.is_read);
        let marks =
            (held::layout_of(lent.store, &request), signer.and_then(|core| lent.messages.author_of(core.0, head.conn)));
        let is_of_primary = |spec: &Spec, _: &[&[u8]]| spec.has(Property::OF_PRIMARY);
        pending.needs_primary = match request {
            Request::Command(spec, args, _) => {
                is_of_primary(spec, args) || is_attempt(&head) && blocking::asks_for_arrivals(spec, args)
            }
            Request::Exec(packed, _) => {
                pending.is_read && Transaction::read(packed).is_ok_and(|it| it.any(is_of_primary))
            }
            _ => false,
        };
        (pending.prefix, pending.entered) = (prefix.bytes().len() as u8, (self.serial, kind, level));
        match split {
            None => self.held.begin((log, lent.now), (keyspace.shard(whole.hash), whole), marks, |bytes| {
                lent.store.reserve_request(bytes, prefix.bytes().len() + pending.head.len as usize);
                bytes.extend_from_slice(prefix.bytes());
                request.write_payload(bytes);
            }),
            Some((split, merge)) => {
                let mut hashes = Vec::new();
                for (number, CommandPart { hash, args, .. }) in (0u64..).zip(split.parts()) {
                    let part = RequestTicket { token: token | number << 32, hash, ..whole };
                    self.held.begin((log, lent.now), (keyspace.shard(hash), part), marks, |bytes| {
                        bytes.extend_from_slice(prefix.bytes());
                        args.iter().for_each(|arg| push_field(bytes, arg));
                    });
                    hashes.push(hash);
                }
                let short = if let (Request::Command(_, args, _), false) = (request, pending.is_read) {
                    abridged(args)
                } else {
                    None
                };
                let (payload, gathering) = (short.unwrap_or_else(|| payload_of(request)), Ok(split.gathering(merge)));
                let (missing, need) = (hashes.len(), MemoryNeed::default());
                pending.parts = missing as u32;
                pending.split = Some(Box::new(SplitReply { gathering, payload, hashes, missing, need, reads: (0, 0) }));
            }
        }
        self.load.add(origin, pending.parts as usize, pending.head.len as usize);
        self.requests.insert(pending);
        Ok(())
    }

    /// Checks the limits of sizes.
    #[inline]
    fn admit(
        &self,
        request: &DirectRequest,
        split: Option<&SplitCommand<'_>>,
        is_client: bool,
    ) -> Result<RequestPrefix, String> {
        let prefix = RequestPrefix::of(request.kind, &request.head, is_client || is_attempt(&request.head))
            .ok_or_else(|| StoreError::KeyTooLong.to_string())?;
        let is_long = |bytes: usize| bytes + prefix.bytes().len() + encoding::STAMP_LEN + SIGNATURE_LEN > MAX_MESSAGE;
        let is_long_part = |part: CommandPart<'_>| is_long(part.args.iter().map(|arg| 4 + arg.len()).sum());
        if is_long(request.head.len as usize) && split.is_none_or(|split| split.parts().any(is_long_part)) {
            return Err(LONG_COMMAND.to_owned());
        }
        if self.load.requests >= MOST_PARTS || self.load.bytes >= MOST_BYTES {
            return Err(Failure::Busy.to_string());
        }
        Ok(prefix)
    }

    /// Begins a request to a whole shard of this core.
    pub(crate) fn order(
        &mut self,
        lent: &mut RequestContext<'_>,
        shard: ShardId,
        (order, level): (ShardOrder<'_>, Level),
        reply: oneshot::Sender<OrderReply>,
    ) {
        let Some(log) = lent.shards.log_mut() else { return };
        let stamp = LayoutStamp::of(if let ShardOrder::Work(_, layout) = order { layout } else { 0 });
        let (kind, bytes): (_, &[&[u8]]) = match order {
            ShardOrder::Clear => (RequestKind::Clear, &[]),
            ShardOrder::Barrier { syncs } => (if syncs { RequestKind::Sync } else { RequestKind::Barrier }, &[]),
            ShardOrder::Write(bytes) => (RequestKind::Conditional, &[&[encoding::ORDER], bytes]),
            ShardOrder::Work(bytes, _) => (RequestKind::Conditional, &[stamp.bytes(), &[encoding::WORK], bytes]),
            ShardOrder::Scan(bytes) => (RequestKind::Read, &[&[encoding::SCAN], bytes]),
            ShardOrder::Search(bytes) => (RequestKind::Read, &[&[encoding::SEARCH], bytes]),
            ShardOrder::Delete(_) | ShardOrder::Revoke(_) => return,
            ShardOrder::Feed(bytes) => (RequestKind::Read, &[&[encoding::FEED], bytes]),
        };
        let (token, hash) =
            (OF_ORDER | self.orders.insert((shard, reply)) as u64, lent.store.keyspace().first_hash(shard));
        let token = if matches!(order, ShardOrder::Search(_)) { token | AT_PRIMARY } else { token };
        self.load.add(Origin::Here, 1, 0);
        log.begin(lent.now, LogRequest { token, hash, kind, level, bytes });
    }

    /// The same for a transaction over several shards.
    pub(crate) fn begin_share(
        &mut self,
        lent: &mut RequestContext<'_>,
        (shard, ShareTerms { kind, level, is_limited, layout }, bytes): (ShardId, ShareTerms, &[u8]),
        reply: oneshot::Sender<ShareReply>,
    ) {
        let Some(log) = lent.shards.log_mut() else { return };
        let answer = ShareAnswer { memory: is_limited.then(Reservation::default), ..ShareAnswer::default() };
        let token = OF_ORDER | OF_SHARE | self.shares.insert(((shard, bytes.len()), answer, reply)) as u64;
        let hash = lent.store.keyspace().first_hash(shard);
        if kind == ShareKind::OwedStep {
            return log.begin_owed_step(lent.now, lent.store, token | OF_OWED, (hash, level), bytes);
        }
        self.load.add(Origin::Here, 1, bytes.len());
        if kind == ShareKind::Step {
            return log.begin_step(lent.now, lent.store, token, (hash, level), bytes);
        }
        let stamp = LayoutStamp::of(layout);
        if kind == ShareKind::Sequenced {
            let request = LogRequest { token, hash, kind: RequestKind::Sequenced, level, bytes: &[] };
            let piece = |out: &mut Vec<u8>| [stamp.bytes(), bytes].iter().for_each(|it| out.extend_from_slice(it));
            return log.begin_with(lent.now, request, |out| push_piece(out, shard, piece));
        }
        let (token, kind) = match kind {
            ShareKind::Read => (token, RequestKind::Read),
            ShareKind::PrimaryRead => (token | AT_PRIMARY, RequestKind::Read),
            _ => (token, RequestKind::Conditional),
        };
        log.begin(lent.now, LogRequest { token, hash, kind, level, bytes: &[stamp.bytes(), bytes] });
    }

    /// Keeps what this core's copy lends to a pending read.
    pub(super) fn keep_lent(&mut self, token: u64, lent: RemoteRead) {
        self.shares[token as u32 as usize].1.lent = Some(lent);
    }
}

fn payload_of(request: Request<'_>) -> Vec<u8> {
    let mut payload = Vec::new();
    request.write_payload(&mut payload);
    payload
}

/// Counts and answers a request that does not enter the log.
#[cold]
fn end_at_once(
    lent: &mut RequestContext<'_>,
    (head, request, origin): (FrameHead, Request<'_>, Origin),
    answer: RemoteAnswer<'_>,
) {
    let payload = match request {
        Request::Set(key, value, _) => [key, &value[..value.len().min(slowlog::MAX_ARG_LEN)]].concat(),
        Request::Command(_, args, _) => abridged(args).unwrap_or_else(|| payload_of(request)),
        Request::Exec(..) => Vec::new(),
        _ => payload_of(request),
    };
    let pending = DirectRequest::new(lent, request.head(head), origin, false);
    RequestEnding::of(lent).end(pending, &payload, answer);
}

fn enter_command<'a>(
    lent: &mut RequestContext<'_>,
    head: &FrameHead,
    spec: &'static Spec,
    args: &'a [&'a [u8]],
) -> Result<LogEntrance<'a>, String> {
    plan::fits(spec, args)?;
    let (keyspace, mut split) = (lent.store.keyspace(), None);
    let is_apart = |at: usize| keyspace.shard(keyspace.locate(args[at])) != keyspace.shard(KeyHash(head.hash));
    if spec.route != Route::Key && spec.keys(args).any(is_apart) {
        let Route::Split(merge) = spec.route_of(args) else { return Err(CROSS_SLOT.to_owned()) };
        if spec.keys(args).last().is_some_and(|last| last + spec.step as usize > args.len()) {
            return Err(CommandRefusal::arity(spec).text().to_owned());
        }
        split = Some((SplitCommand::new(spec, args, keyspace, |hash| keyspace.shard(hash).0), merge));
    }
    spec.note_keys(args, lent.store);
    let kind = match plan::class(spec, args) {
        CommandClass::Read => RequestKind::Read,
        CommandClass::Blind => RequestKind::Blind,
        CommandClass::Loose | CommandClass::Ordered => RequestKind::Conditional,
    };
    let need = room::of_command(lent.store, lent.now.wall, spec, args);
    Ok(LogEntrance { kind, level: level_of(head.level), need, split })
}

fn enter_transaction(
    lent: &mut RequestContext<'_>,
    head: &FrameHead,
    packed: &[u8],
) -> Result<LogEntrance<'static>, String> {
    let (hash, level, keyspace) = (KeyHash(head.hash), level_of(head.level), lent.store.keyspace());
    let (class, keys) = plan::transaction(packed)?;
    if keys.iter().any(|key| keyspace.shard(keyspace.locate(key)) != keyspace.shard(hash)) {
        return Err(CROSS_SLOT.to_owned());
    }
    let (kind, level, used) = match class {
        CommandClass::Read => (RequestKind::Read, level, KeyUse::Read),
        // An old copy would not show that a watched key has changed, and no check rests on a lease.
        CommandClass::Loose => (RequestKind::Read, Level::All, KeyUse::Read),
        CommandClass::Blind | CommandClass::Ordered => (RequestKind::Conditional, level, KeyUse::Write),
    };
    lent.store.heat().note_many(keys.len(), |nth| Some((keyspace.locate(keys[nth]), keys[nth], used)));
    let need = room::need_of(lent.store, lent.now.wall, hash, &Request::Exec(packed, Protocol::Resp2));
    Ok(LogEntrance { kind, level, need, split: None })
}

/// Running and ending.
impl DirectRequests {
    /// Lets the log do its work. `started` is the start of [`RequestContext::since`].
    pub(crate) fn turn(&mut self, lent: &mut RequestContext<'_>, started: Instant) {
        if let Some(log) = lent.shards.log_mut().filter(|_| !self.long_reads.is_empty()) {
            self.long_reads.write_slice(lent.room.budget).into_iter().for_each(|shard| log.on_prepared(shard));
        }
        // However long its messages have taken, a turn begins one request at least.
        self.until = self.until.map(|until| until.max(lent.since + LONGEST_TURN / 8));
        let now = lent.now;
        self.run(lent, started, |log, store, runner, out| log.turn(now, store, runner, out));
    }

    /// Gives the log a message of a peer. Its requests run at once, while the core's turn has time.
    pub(crate) fn on_message(
        &mut self,
        lent: &mut RequestContext<'_>,
        started: Instant,
        message: (NodeNo, &[u8]),
    ) -> Result<(), LogWireError> {
        let now = lent.now;
        let read = self.run(lent, started, |log, store, runner, out| log.on_message(now, store, message, runner, out));
        read.unwrap_or(Ok(()))
    }

    /// Gives the log an input in which requests may run and end.
    #[inline]
    fn run<T>(
        &mut self,
        lent: &mut RequestContext<'_>,
        started: Instant,
        input: impl FnOnce(&mut LogShards, &mut Store, &mut LogRunner<'_>, &mut Outbox) -> T,
    ) -> Option<T> {
        let RequestContext { since, store, accounts, messages, shelf, tools, shards, out, replies, room, .. } = lent;
        let (map, is_quarantined) = (shards.view().map.clone(), shards.view().quarantined);
        let (log, until) = (shards.log_mut()?, *self.until.get_or_insert(*since + LONGEST_TURN));
        let (budget, here, keyspace) = (room.budget, room.here, store.keyspace());
        let ending = RequestEnding {
            since: *since,
            accounts: accounts.lend(),
            budget,
            replies,
            returning: room.returning,
            here,
            keyspace,
            reads: (0, 0),
        };
        let (requests, read, tables) = (self, None, Some(&store.kept_tables().clone()));
        let mut runner = LogRunner {
            requests,
            ending,
            messages,
            shelf,
            tools,
            map,
            is_quarantined,
            started,
            until,
            read,
            tables,
            takes_back: false,
        };
        let result = input(log, store, &mut runner, out);
        let (hits, misses) = runner.ending.reads;
        store.count_reads(hits, misses);
        Some(result)
    }

    /// The core's turn is over, whether the log has had one or not.
    #[inline]
    pub(crate) fn end_turn(&mut self) {
        self.until = None;
    }

    /// Whether a turn has a long reply to write.
    #[inline]
    pub(crate) fn has_long_reads(&self) -> bool {
        self.long_reads.has_work()
    }

    /// Drops the long replies that nobody wants.
    pub(crate) fn on_time(&mut self, now: Now) {
        self.long_reads.expire(now.mono);
        self.searches.expire(now.mono);
    }

    /// The hash in the frame of a pending request, and its sender.
    #[inline]
    pub(super) fn hash_and_sender(&self, token: u64, here: CoreId) -> (KeyHash, CallSender<'static>) {
        let DirectRequest { origin, head, .. } = &self.requests[token as u32 as usize];
        (KeyHash(head.hash), origin.sender(head, here))
    }

    #[inline]
    pub(super) fn needs_primary(&self, token: u64) -> bool {
        match token & OF_ORDER {
            0 => self.requests.get(token as u32 as usize).is_some_and(|it| it.needs_primary),
            _ => token & AT_PRIMARY != 0,
        }
    }

    /// The connection of a pending request, if it has one.
    #[inline]
    pub(super) fn writer(&self, token: u64, here: CoreId) -> Option<u64> {
        let request = self.requests.get(token as u32 as usize).filter(|_| token & OF_ORDER == 0)?;
        request.origin.client_core(&request.head, here).map(|core| writer_of(core, request.head.conn))
    }

    /// Holds the memory for a value that a pending `GET` has just read here. Returns false if it has to be returned.
    pub(super) fn hold_value(&mut self, token: u64, ending: &RequestEnding<'_>, len: usize) -> bool {
        let held =
            self.requests[token as u32 as usize].make_room(ending.budget, ending.here, MemoryNeed::of_value(len));
        !matches!(held, Err(MissingRoom::Return))
    }

    /// The bytes that its connection holds for the reply to a pending request.
    pub(super) fn reserved_for(&self, token: u64) -> usize {
        returns::reserved_for(&self.requests[token as u32 as usize].head).unwrap_or(0)
    }

    /// Whether a pending request of a client can take its reply in parts.
    pub(super) fn takes_rest(&self, token: u64) -> bool {
        !is_attempt(&self.requests[token as u32 as usize].head)
    }

    /// Keeps the rest of a pending read's reply.
    pub(super) fn keep_rest(&mut self, token: u64, rest: LongReply) {
        self.requests[token as u32 as usize].rest = Some(Box::new(rest));
    }

    /// The log has ended a request. Returns its bytes without the stamp, unless it was refused and waits in a line.
    #[inline]
    pub(super) fn on_end<'b>(
        &mut self,
        &RequestEnding { keyspace, here, .. }: &RequestEnding<'_>,
        token: u64,
        bytes: &'b [u8],
        reply: Option<&[u8]>,
    ) -> Option<&'b [u8]> {
        let bytes = encoding::unstamped(bytes).1;
        if token & OF_ORDER != 0 {
            return Some(bytes);
        }
        let DirectRequest { head, split, entered: (serial, kind, level), .. } = &self.requests[token as u32 as usize];
        let hash = split.as_ref().map_or(KeyHash(head.hash), |split| split.hashes[(token >> 32) as usize]);
        self.held.on_answer(keyspace.shard(hash));
        let Some(floor) = reply.and_then(encoding::moved_floor) else { return Some(bytes) };
        let ticket = RequestTicket {
            serial: *serial,
            token,
            hash,
            kind: *kind,
            level: *level,
            reader: self.requests[token as u32 as usize].reader(here),
        };
        self.held.on_refusal(keyspace.shard(hash), floor, HeldRequest { ticket, bytes: bytes.to_vec() });
        None
    }

    /// Whether requests wait because keys have left their shards.
    #[inline]
    pub(crate) fn holds_any(&self) -> bool {
        !self.held.is_empty()
    }

    /// Lets those go on. Each errand must end in [`DirectRequests::end_errand`].
    pub(crate) fn go_on(&mut self, lent: &mut RequestContext<'_>) -> Vec<(ShardId, LineErrand)> {
        lent.shards.log_mut().map(|log| self.held.go_on((log, lent.now), lent.store)).unwrap_or_default()
    }

    /// Takes the reply of a detour, if it was one. If the cluster has failed, so do the requests behind it.
    pub(crate) fn end_errand(
        &mut self,
        lent: &mut RequestContext<'_>,
        shard: ShardId,
        detour: Option<(HeldRequest, RemoteAnswer<'_>)>,
        has_failed: bool,
    ) {
        let others = self.held.end_errand(shard, has_failed).into_iter().map(|request| (request, error(STILL_MOVING)));
        for (HeldRequest { ticket, bytes }, answer) in detour.into_iter().chain(others) {
            self.finish(&mut RequestEnding::of(lent), ticket.token, &bytes, Ok(&held::encoded(answer)));
        }
    }

    /// Ends a request with these bytes, or a part of one.
    #[inline]
    pub(super) fn finish(
        &mut self,
        ending: &mut RequestEnding<'_>,
        token: u64,
        bytes: &[u8],
        result: Result<&[u8], RequestError>,
    ) {
        let number = token as u32 as usize;
        if token & OF_ORDER != 0 {
            return match token & OF_SHARE {
                0 if token & OF_RUN == OF_RUN => self.runs.finish((ending, &mut self.load), number, result),
                0 => self.finish_order(ending.accounts.settings, number, result),
                _ => self.finish_share(ending, token, result),
            };
        }
        let (request, part, text) = (&mut self.requests[number], (token >> 32) as usize, &mut String::new());
        let (answer, reads) = match result {
            Ok(reply) => encoding::read_reply(reply).unwrap_or((error(UNREADABLE), (0, 0))),
            Err(why) => {
                let hash = request.split.as_ref().map_or(KeyHash(request.head.hash), |split| split.hashes[part]);
                *text = error_text(why, ending.keyspace.shard(hash), ending.accounts.settings);
                (error(text), (0, 0))
            }
        };
        if request.split.is_some() {
            return self.finish_part(ending, number, part, answer, reads);
        }
        let dropped = encoding::dropped_value(&answer).filter(|_| request.kind == FrameKind::Get);
        let need = MemoryNeed::of_value(dropped.unwrap_or(answer.bytes.len()));
        let room = match dropped {
            Some(_) => Err(MissingRoom::Return),
            None if request.is_read => {
                request.accept_reply((ending, &self.returned_reads), KeyHash(request.head.hash), need)
            }
            None => Ok(()),
        };
        let (payload, request) = (&bytes[usize::from(request.prefix)..], self.take(number));
        match room {
            Ok(()) => ending.end_with_reads(request, payload, answer, reads),
            Err(missing) => self.end_without_room(ending, request, payload, missing, need),
        }
    }

    /// As [`DirectRequests::finish`]. A client's connection or a blocking command takes the reply over, in pieces.
    #[cold]
    pub(super) fn finish_long(&mut self, ending: &mut RequestEnding<'_>, token: u64, bytes: &[u8], reply: Vec<u8>) {
        let number = token as u32 as usize;
        let takes_rest = |request: &&mut DirectRequest| {
            let DirectRequest { origin, kind, head, split, .. } = &**request;
            token & OF_ORDER == 0
                && (origin.client_core(head, ending.here).is_some() || is_attempt(head))
                && matches!(kind, FrameKind::Get | FrameKind::Command)
                && split.is_none()
                && PartIndex::is_timed(head).is_none()
        };
        let request = self.requests.get_mut(number).filter(takes_rest);
        let (Some(request), Some((answer, reads))) = (request, encoding::read_reply(&reply)) else {
            return self.finish(ending, token, bytes, Ok(&reply));
        };
        let len = answer.bytes.len();
        let (head, start, end) = match answer.status {
            ReplyStatus::Value => (format!("${len}\r\n").into_bytes(), 0, &b"\r\n"[..]),
            ReplyStatus::Encoded if answer.aux != HAS_REST && !answer.is_error() => (reply[..1].to_vec(), 1, &b""[..]),
            _ => return self.finish(ending, token, bytes, Ok(&reply)),
        };
        let need = MemoryNeed::of_value(len);
        let room = if request.is_read {
            request.accept_reply((ending, &self.returned_reads), KeyHash(request.head.hash), need)
        } else {
            Ok(())
        };
        request.rest = Some(Box::new(LongReply::encoded(reply, start..len, end)));
        let (payload, request) = (&bytes[usize::from(request.prefix)..], self.take(number));
        let answer = RemoteAnswer { status: ReplyStatus::Encoded, aux: HAS_REST, bytes: &head };
        match room {
            Ok(()) => ending.end_with_reads(request, payload, answer, reads),
            Err(missing) => self.end_without_room(ending, request, payload, missing, need),
        }
    }

    fn finish_part(
        &mut self,
        ending: &mut RequestEnding<'_>,
        number: usize,
        part: usize,
        answer: RemoteAnswer<'_>,
        (hits, misses): (u64, u64),
    ) {
        let request = &mut self.requests[number];
        let mut split = request.split.take().expect("the caller has seen it");
        split.need = split.need.and(MemoryNeed::of_value(answer.bytes.len()));
        (split.missing, split.reads) = (split.missing - 1, (split.reads.0 + hits, split.reads.1 + misses));
        if split.need.bytes > MOST_MERGED {
            split.gathering = Err(MissingRoom::Refuse(Failure::TooLarge { mib: MOST_MERGED >> 20 }.to_string()));
        } else if request.is_read
            && split.gathering.is_ok()
            && let Err(missing) = request.accept_reply((ending, &self.returned_reads), split.hashes[part], split.need)
        {
            split.gathering = Err(missing);
        }
        if let Ok(gathering) = &mut split.gathering {
            gathering.add(part, &answer);
        }
        if split.missing > 0 {
            request.split = Some(split);
            return;
        }
        let (request, mut bytes) = (self.take(number), Vec::new());
        let aux = match split.gathering {
            Ok(gathering) => {
                gathering.finish(Protocol::from_flag(request.head.flag), &mut bytes);
                gathering.sum()
            }
            Err(missing) => return self.end_without_room(ending, request, &split.payload, missing, split.need),
        };
        let answer = RemoteAnswer { status: ReplyStatus::Encoded, aux, bytes: &bytes };
        ending.end_with_reads(request, &split.payload, answer, split.reads);
    }

    #[cold]
    fn finish_order(&mut self, settings: &Settings, number: usize, result: Result<&[u8], RequestError>) {
        let (shard, to) = self.orders.remove(number);
        self.load.remove(Origin::Here, 1, 0);
        let reply = match result.map(|reply| (reply, encoding::read_reply(reply))) {
            Ok(([], _)) => Ok(Vec::new()),
            Ok((_, Some((answer, _)))) if answer.is_error() => Err(String::from_utf8_lossy(answer.bytes).into_owned()),
            Ok((_, Some((answer, _)))) => Ok(answer.bytes.to_vec()),
            Ok((_, None)) => Err(UNREADABLE.to_owned()),
            Err(why) => Err(error_text(why, shard, settings)),
        };
        // Its task may have ended.
        let _ = to.send(reply);
    }

    #[inline(never)]
    fn finish_share(&mut self, ending: &RequestEnding<'_>, token: u64, result: Result<&[u8], RequestError>) {
        let ((shard, bytes), mut answer, to) = self.shares.remove(token as u32 as usize);
        if token & OF_OWED == 0 {
            self.load.remove(Origin::Here, 1, bytes);
        }
        let reply = result.map_err(|why| work_error(why, shard, ending.accounts.settings)).and_then(|bytes| {
            encoding::moved_floor(bytes).map_or(Ok(()), |_| Err(WorkError::Moved))?;
            let need = MemoryNeed::of_value(bytes.len());
            if let Some(memory) = answer.memory.as_mut().filter(|_| need.bytes > SHORT_NEED)
                && !ending.budget.grant(memory, need, Urgency::Next)
            {
                return Err(WorkError::NoRoom(ending.budget.refusal(memory, need)));
            }
            Ok(ShareAnswer { bytes: bytes.to_vec(), ..answer })
        });
        // Nobody waits for some steps.
        let _ = to.send(reply);
    }

    #[inline]
    fn take(&mut self, number: usize) -> DirectRequest {
        let request = self.requests.remove(number);
        self.load.remove(request.origin, request.parts as usize, request.head.len as usize);
        request
    }

    #[cold]
    fn end_without_room(
        &mut self,
        ending: &mut RequestEnding<'_>,
        request: DirectRequest,
        payload: &[u8],
        missing: MissingRoom,
        need: MemoryNeed,
    ) {
        if let MissingRoom::Refuse(text) = missing {
            return ending.end(request, payload, error(&text));
        }
        let DirectRequest { origin, head, .. } = request;
        if let Some(core) = origin.client_core(&head, ending.here) {
            ending.returning.begin(core.0, head.conn);
            self.returned_reads.add(writer_of(core, head.conn), ending.keyspace.shard(KeyHash(head.hash)), self.serial);
        }
        give_back(ending.replies, ending.here, origin, &request.frame(payload), for_copies(need));
    }
}

impl RequestEnding<'_> {
    #[inline]
    fn end_with_reads(
        &mut self,
        request: DirectRequest,
        payload: &[u8],
        answer: RemoteAnswer<'_>,
        (hits, misses): (u64, u64),
    ) {
        self.reads = (self.reads.0 + hits, self.reads.1 + misses);
        self.end(request, payload, answer);
    }

    /// Counts and answers a request that is not pending.
    #[inline]
    fn end(&mut self, request: DirectRequest, payload: &[u8], answer: RemoteAnswer<'_>) {
        let DirectRequest { origin, kind, head, begun, memory, rest, .. } = request;
        let has_rest = answer.aux == HAS_REST && answer.status == ReplyStatus::Encoded;
        let answer = if has_rest && rest.is_none() { error(UNREADABLE) } else { answer };
        let (asked, took) = (AskedRequest { origin, kind, head: &head, payload }, self.since.saturating_sub(begun));
        self.replies.end((&mut self.accounts, self.here), asked, took, answer, memory.reserved);
        if let Some(rest) = rest.filter(|_| has_rest) {
            self.replies.put_rest(origin, *rest);
        }
    }
}

#[cfg(debug_assertions)]
impl DirectRequests {
    pub(crate) fn invariants(&self) {
        assert!(!self.requests.is_empty() || !self.held.has_requests(), "a place at a shard ends with its request");
        if self.requests.len() + self.orders.len() + self.shares.len() == 0
            && self.copy_reads.is_empty()
            && self.runs.is_empty()
        {
            let RequestLoad { requests, bytes, foreign } = self.load;
            assert_eq!([requests, bytes, foreign], [0; 3], "the load ends with its requests");
        }
    }
}
