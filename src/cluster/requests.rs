//! Client requests for shards that other nodes hold too. Each becomes an operation of this core's coordinator,
//! whose result becomes the reply.
//!
//! ```text
//!   session, future, sibling, foreign thread, peer        (origin)
//!        │ frame
//!        ▼
//!   GET SET DEL ───────────▶ one operation ─────────────────────────────────────────▶ reply
//!   other commands ────────▶ read their keys ──────────▶ run on the scratch store ─▶ write the changes ─▶ reply
//!        └ if the result depends on present values: forwarded to the shard's orderer, which does this
//! ```
//!
//! The scratch store holds the keys of one command while the command runs. So every command of the table works on
//! replicated data as it does on a single node, and no command needs to know about replication.
//!
//! The limits are those of the coordinator, which refuses further operations, and [`Requests::has_room`]. A value that
//! is too long for a link between nodes is refused here before anything is stored: see [`MAX_REPLICATED_VALUE`].
//!
//! A client's request reserves memory for clients before it reads, by the lengths of this node's own copies, and again
//! when it knows the values. If it gets none, it has changed nothing and is returned ([`returns`]). No other request
//! has to follow it: its session lets none begin that depends on it.

use std::collections::BTreeSet;
use std::time::Duration;

use gridkv_cluster::ids::{NodeNo, Now};
use gridkv_cluster::leaderless::coordinator;
use gridkv_cluster::leaderless::shards::Operation;
use gridkv_cluster::leaderless::wire::{Ask, Why};
use gridkv_cluster::outbox::{Changed, Failure, Found, Outbox, Outcome};
use gridkv_cluster::quorum::Level;
use gridkv_cluster::replication::Replication;
use gridkv_engine::Millis;
use gridkv_engine::command::{self, CommandContext, CommandId, Flags, Spec};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hlc::Version;
use gridkv_engine::hot::KeyUse;
use gridkv_engine::record::Entry;
use gridkv_engine::store::{Store, StoreError};
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::{Batch, Frame, FrameHead, FrameKind, HEAD_LEN, ReplyStatus};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::returns;
use gridkv_net::session::PART_WRITTEN;
use gridkv_net::session::transaction::{Transaction, TransactionStep, discarded, version_bytes};
use slab::Slab;

use crate::config::MAX_REPLICATED_VALUE;
use crate::config::settings::Settings;
use crate::data::LOCAL;
use crate::data::exchange::ReplyTo;
use crate::data::replies::FrameReply;
use crate::data::room::{self, ReplyRoom, TransactionRoom};
use crate::data::run::{Asker, Runner, SlowRequest};
use crate::data::serve::{self, Serving};
use crate::error::PANIC_REPLY;
use crate::metrics::CoreMetrics;
use crate::metrics::slowlog;

/// Where the reply must go.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    /// A session or a future of this core; the frame head says which.
    Here,
    /// A sibling.
    Sibling(CoreId),
    /// A foreign thread: its group, and the index in it.
    Foreign(u32, u32),
    /// Another node, for which this core orders the command.
    Peer(NodeNo, Ask),
}

/// How a command runs on replicated data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommandClass {
    /// It only reads. It runs on any node, on values from as many replicas as the client wants.
    Read,
    /// Its writes do not depend on present values. It runs on any node, without reading.
    Blind,
    /// It deletes what it finds, or checks that no watched key has changed, and may run twice without harm. It
    /// runs on any node, on values from a quorum.
    Loose,
    /// Its result depends on the values it finds. It runs at the shard's orderer.
    Ordered,
}

#[derive(Debug)]
enum RequestStage {
    Get,
    Set,
    Delete,
    Version,
    /// Its keys are being read.
    Reading,
    /// The orderer runs the command.
    Forwarded,
    /// The command has run; its changes are being written.
    Writing {
        status: ReplyStatus,
        aux: i64,
        bytes: Vec<u8>,
    },
}

#[derive(Debug)]
struct ReplicatedRequest {
    origin: Origin,
    kind: FrameKind,
    head: FrameHead,
    /// The whole payload of a command or transaction; otherwise only what the slow log shows.
    payload: Vec<u8>,
    /// Bytes charged to the limit.
    bytes: usize,
    stage: RequestStage,
    /// Until when to retry if the shard has no orderer.
    patience: Millis,
    /// The latest end of the request.
    deadline: Millis,
    /// Start time, as in [`RequestContext::since`].
    begun: Duration,
    /// How it runs; only for commands and transactions.
    class: CommandClass,
    /// Its memory for clients, and how much of that is for values and the reply instead of its own copies.
    reserved: Reservation,
    for_values: usize,
}

impl ReplicatedRequest {
    /// The core of its client, if it is one whose memory is limited.
    fn client_core(&self, here: CoreId) -> Option<CoreId> {
        let core = match self.origin {
            Origin::Here => here,
            Origin::Sibling(core) => core,
            Origin::Foreign(..) | Origin::Peer(..) => return None,
        };
        room::is_limited(&self.head).then_some(core)
    }
}

/// A reply with its destination.
#[derive(Debug)]
pub(crate) struct RoutedReply {
    pub(crate) head: FrameHead,
    pub(crate) status: ReplyStatus,
    pub(crate) aux: i64,
    pub(crate) bytes: Vec<u8>,
    /// The request's memory for clients, until the reply is passed on.
    pub(crate) _reserved: Reservation,
}

/// Requests of a foreign thread that are answered together.
#[derive(Debug)]
struct ReplyGroup {
    left: usize,
    replies: Vec<Option<RoutedReply>>,
    to: ReplyTo,
}

/// The parts of a core that running a request needs.
pub(crate) struct RequestContext<'a> {
    pub(crate) now: Now,
    /// Time since the core's part in the cluster was created: finer than [`RequestContext::now`], and never set back.
    pub(crate) since: Duration,
    pub(crate) store: &'a mut Store,
    pub(crate) metrics: &'a mut CoreMetrics,
    pub(crate) settings: &'a Settings,
    pub(crate) shards: &'a mut Replication,
    pub(crate) out: &'a mut Outbox,
    pub(crate) room: ReplyRoom<'a>,
}

impl RequestContext<'_> {
    fn start(&mut self, token: u64, operation: Operation<'_>) {
        self.shards.begin(self.now, self.store, token, operation, self.out);
    }
}

/// Results of finished requests for the core to pass on.
#[derive(Default)]
pub(crate) struct EndedRequests {
    /// Replies for sessions and futures of this core.
    pub(crate) here: Vec<RoutedReply>,
    /// Replies for siblings.
    pub(crate) siblings: Vec<(CoreId, RoutedReply)>,
    /// Replies for foreign threads.
    pub(crate) foreign: Vec<(Batch, ReplyTo)>,
    /// For the slow log and the latency monitor.
    pub(crate) slow: Vec<SlowRequest>,
}

/// The requests of one core.
pub(crate) struct Requests {
    requests: Slab<ReplicatedRequest>,
    /// Bytes of the pending requests.
    bytes: usize,
    /// Number of pending requests of foreign threads.
    foreign: usize,
    groups: Slab<ReplyGroup>,
    /// Where commands run on the values that were read.
    scratch: Store,
    /// For the replies of these commands.
    buffer: Vec<u8>,
    pub(crate) ended: EndedRequests,
    /// Commands that wait for an orderer, and when to try them again.
    again: Vec<(Millis, u32)>,
    timeout: Millis,
    /// What the coordinator holds beyond the reservations: values of other nodes, for commands that wait for more.
    unforeseen: Reservation,
}

/// Copies of a request while it is replicated: in the coordinator, and on the links to two other nodes.
const REQUEST_COPIES: usize = 3;
/// Copies of the value of a GET: as it was read, and as the reply.
const VALUE_COPIES: usize = 2;
/// The step in which the coordinator's bytes are counted.
const COUNTED_STEP: usize = 1 << 20;
/// A need of up to this size is not reserved: [`MAX_REQUESTS`] limits their sum.
const SHORT_NEED: usize = 1 << 10;

/// The memory that a session must be granted before it sends a request that is replicated.
pub(crate) fn need_of_copies(request: &Request<'_>) -> MemoryNeed {
    let need = match request {
        Request::Set(key, value, _) => MemoryNeed::of_value(key.len() + value.len()),
        Request::Command(_, args, _) => {
            args.iter().fold(MemoryNeed::default(), |need, arg| need.and(MemoryNeed::of_value(arg.len())))
        }
        _ => MemoryNeed::default(),
    };
    need.with(need.bytes * REQUEST_COPIES)
}

/// The memory for a request's `values` and its reply, by the data of `store`.
fn need_of_values(
    store: &mut Store,
    now: Millis,
    frame: &Frame<'_>,
    values: impl Iterator<Item = usize>,
) -> MemoryNeed {
    let values = values.fold(MemoryNeed::default(), |need, len| need.and(MemoryNeed::of_value(len)));
    let mut args = Vec::new();
    let request = Request::read(frame, &mut args);
    let reply = request.map_or(values, |request| room::need_of(store, now, KeyHash(frame.head.hash), &request));
    let is_one_value = values.is_one_value && (reply.is_one_value || reply.bytes <= FREE_BYTES);
    let bytes = values.bytes + reply.bytes;
    if is_one_value { MemoryNeed::of_value(bytes) } else { MemoryNeed::of(bytes) }
}

/// Most keys of one command.
const MAX_KEYS: usize = gridkv_cluster::leaderless::coordinator::MAX_JOINED;
/// Pause before a command is tried again if its shard had no orderer.
const AGAIN_MS: Millis = 50;
/// Most pending requests of one core; beyond it sessions wait.
const MAX_REQUESTS: usize = 8192;
/// Most bytes of pending requests: half of the coordinator's limit, so that it has room for all of them.
const MAX_BYTES: usize = 128 << 20;
/// Most pending requests of foreign threads, so that a large batch leaves room for sessions. Also the most that
/// one call of a task of this core begins.
const MAX_BATCHED: usize = 1024;
/// Longest command sent to its orderer, and longest answer from there.
const MAX_MESSAGE: usize = MAX_REPLICATED_VALUE + (128 << 10);
const LONG_COMMAND: &str =
    "ERR the command is too long: another node of the cluster runs it, and takes at most 64 MiB; nothing was done";
const LONG_ANSWER: &str = "ERR the reply is too long: another node of the cluster runs the command, and sends at most 64 MiB; nothing was done";

impl Requests {
    pub(crate) fn new(scratch: Store, timeout: Millis) -> Requests {
        Requests {
            requests: Slab::new(),
            bytes: 0,
            foreign: 0,
            groups: Slab::new(),
            scratch,
            buffer: Vec::new(),
            ended: EndedRequests::default(),
            again: Vec::new(),
            timeout,
            unforeseen: Reservation::default(),
        }
    }

    /// Keeps the coordinator within the memory for clients, and counts what it holds unforeseen.
    pub(crate) fn follow_budget(&mut self, lent: &mut RequestContext<'_>) {
        let (budget, most) = (lent.room.budget, coordinator::Limits::default());
        let half = budget.limit() / 2;
        lent.shards.limit_bytes(most.bytes.min(half), most.found_bytes.min(half.max(budget.passing())));
        let mut bytes = lent.shards.operation_bytes() / COUNTED_STEP * COUNTED_STEP;
        if bytes > 0 {
            bytes = bytes.saturating_sub(self.requests.iter().map(|(_, request)| request.reserved.bytes()).sum());
        }
        if bytes != self.unforeseen.bytes() {
            budget.count(&mut self.unforeseen, bytes);
        }
    }

    /// Makes a request hold `need` for its values and its reply. Returns false if it was returned or refused instead.
    /// `payload` is its own.
    fn make_room(&mut self, lent: &mut RequestContext<'_>, token: u32, payload: &[u8], need: MemoryNeed) -> bool {
        let Some(request) = self.requests.get_mut(token as usize) else { return false };
        let (budget, is_client) = (lent.room.budget, request.client_core(lent.room.here).is_some());
        let missing = need.with(need.bytes.saturating_sub(request.for_values));
        if missing.bytes <= SHORT_NEED || !is_client && !matches!(request.origin, Origin::Peer(..)) {
            return true;
        }
        let reserved = if is_client { returns::reserved_for(&request.head) } else { Some(0) };
        match reserved.map(|reserved| reserved.saturating_sub(request.for_values)) {
            Some(reserved) => {
                // Its connection holds the reserved part until the reply comes.
                let more = missing.with(missing.bytes.saturating_sub(reserved));
                if let Err(text) = room::insist(budget, &mut request.reserved, more, 0) {
                    let text = if request.kind == FrameKind::Exec { discarded(&text) } else { text };
                    self.reply(token, ReplyStatus::Error, 0, text.into_bytes(), lent);
                    return false;
                }
            }
            None if budget.grant(&mut request.reserved, missing, Urgency::Ahead) => {}
            None => {
                self.give_back(lent, token, payload, need);
                return false;
            }
        }
        request.for_values = need.bytes;
        true
    }

    /// Returns a request that has changed nothing to its connection.
    #[cold]
    fn give_back(&mut self, lent: &mut RequestContext<'_>, token: u32, payload: &[u8], need: MemoryNeed) {
        let Some(ReplicatedRequest { origin, kind, head, .. }) = self.take(token) else { return };
        self.return_frame(lent, origin, &Frame { kind, head, payload, payload_at: HEAD_LEN }, need);
    }

    #[cold]
    fn return_frame(&mut self, lent: &mut RequestContext<'_>, origin: Origin, frame: &Frame<'_>, need: MemoryNeed) {
        let (bytes, _reserved) = (returns::payload(lent.room.here.0, frame, need), Reservation::default());
        self.route(lent, origin, RoutedReply { head: frame.head, status: ReplyStatus::Nil, aux: 0, bytes, _reserved });
    }

    /// Replaces the scratch store, for another seed of the key hash.
    pub(crate) fn set_scratch(&mut self, scratch: Store) {
        self.scratch = scratch;
    }

    /// Whether a session may send one more request.
    pub(crate) fn has_room(&self) -> bool {
        self.requests.len() < MAX_REQUESTS && self.bytes < MAX_BYTES
    }

    /// Whether one more request of a foreign thread may begin.
    pub(crate) fn has_room_for_foreign(&self) -> bool {
        self.has_room() && self.foreign < MAX_BATCHED
    }

    /// How many requests a task of this core may begin at once. The rest of the room is for sessions.
    pub(crate) fn room_for_task(&self) -> usize {
        let free = if self.has_room() { MAX_REQUESTS - self.requests.len() } else { 0 };
        free.div_ceil(2).min(MAX_BATCHED)
    }

    fn insert(&mut self, request: ReplicatedRequest) -> u32 {
        self.bytes += request.bytes;
        self.foreign += usize::from(matches!(request.origin, Origin::Foreign(..)));
        self.requests.insert(request) as u32
    }

    fn take(&mut self, token: u32) -> Option<ReplicatedRequest> {
        let request = self.requests.try_remove(token as usize)?;
        self.bytes -= request.bytes;
        self.foreign -= usize::from(matches!(request.origin, Origin::Foreign(..)));
        Some(request)
    }

    /// Number of pending requests.
    pub(crate) fn under_way(&self) -> usize {
        self.requests.len()
    }

    /// Creates a group for `requests` requests of a foreign thread, which are answered together.
    pub(crate) fn group(&mut self, requests: usize, to: ReplyTo) -> u32 {
        let replies = (0..requests).map(|_| None).collect();
        self.groups.insert(ReplyGroup { left: requests, replies, to }) as u32
    }

    /// Begins a request. Returns `Err` if the request needs no replicas; the caller then runs it locally.
    pub(crate) fn begin(
        &mut self,
        lent: &mut RequestContext<'_>,
        frame: &Frame<'_>,
        origin: Origin,
    ) -> Result<(), Origin> {
        let (hash, level) = (KeyHash(frame.head.hash), level_of(frame.head.level));
        let from = match origin {
            Origin::Here => Some(lent.room.here),
            Origin::Sibling(core) => Some(core),
            Origin::Foreign(..) | Origin::Peer(..) => None,
        };
        let from = from.filter(|_| room::is_limited(&frame.head));
        if from.is_some_and(|from| lent.room.returning.returns(from.0, &frame.head)) {
            self.return_frame(lent, origin, frame, MemoryNeed::default());
            return Ok(());
        }
        let (budget, copies) = (lent.room.budget, frame.payload.len() * REQUEST_COPIES);
        // Its session has asked for them.
        let reserved = || {
            let mut reserved = Reservation::default();
            if from.is_some() && copies > FREE_BYTES {
                budget.count(&mut reserved, copies);
            }
            reserved
        };
        let patience = lent.now.mono + self.timeout;
        // Leaves some time for writing a command's changes, even if everything before took as long as allowed.
        let deadline = patience + self.timeout / 2;
        let request = |stage, payload: &[u8]| ReplicatedRequest {
            patience,
            deadline,
            begun: lent.since,
            origin,
            kind: frame.kind,
            head: frame.head,
            payload: payload.to_vec(),
            bytes: frame.payload.len(),
            stage,
            class: CommandClass::Read,
            reserved: reserved(),
            for_values: 0,
        };
        if let FrameKind::Command | FrameKind::Exec = frame.kind {
            // Its arguments are read later, by `run`.
            let spec = command::by_id(CommandId(frame.head.spec));
            if frame.kind == FrameKind::Command && spec.is_none_or(|spec| spec.first_key == 0) {
                return Err(origin);
            }
            let token = self.insert(request(RequestStage::Reading, frame.payload));
            let asks_uses = frame.kind == FrameKind::Command && spec.is_some_and(|spec| spec.name == "object|freq");
            match asks_uses.then(|| own_uses(lent, frame)).flatten() {
                Some(reply) => self.reply(token, ReplyStatus::Encoded, 0, reply, lent),
                None => {
                    self.run(lent, token, spec.is_none_or(|spec| frame.kind == FrameKind::Exec || spec.uses_keys()))
                }
            }
            return Ok(());
        }
        match Request::read(frame, &mut Vec::new()) {
            Ok(Request::Get(key)) => {
                lent.store.heat().note(hash, key, KeyUse::Read);
                let token = self.insert(request(RequestStage::Get, key));
                let need = room::length(lent.store, lent.now.wall, hash, key) * VALUE_COPIES;
                if self.make_room(lent, token, key, MemoryNeed::of_value(need)) {
                    lent.start(u64::from(token), Operation::Read { key: (hash, key), level });
                }
            }
            Ok(Request::Set(key, value, expires_at)) => {
                lent.store.heat().note(hash, key, KeyUse::Write);
                let shown = key.len() + value.len().min(slowlog::MAX_ARG_LEN);
                let token = self.insert(request(RequestStage::Set, &frame.payload[..shown]));
                if value.len() > MAX_REPLICATED_VALUE {
                    self.reply(token, ReplyStatus::Error, 0, too_long(), lent);
                    return Ok(());
                }
                lent.start(
                    u64::from(token),
                    Operation::Write { key: (hash, key), value: Some(value), expires_at, level },
                );
            }
            Ok(Request::Delete(key)) => {
                lent.store.heat().note(hash, key, KeyUse::Write);
                let token = u64::from(self.insert(request(RequestStage::Delete, key)));
                lent.start(token, Operation::Delete { key: (hash, key), level });
            }
            Ok(Request::Version(key)) => {
                let token = self.insert(request(RequestStage::Version, &[]));
                let need = room::length(lent.store, lent.now.wall, hash, key);
                if self.make_room(lent, token, key, MemoryNeed::of_value(need)) {
                    lent.start(u64::from(token), Operation::Read { key: (hash, key), level: Level::Quorum });
                }
            }
            _ => return Err(origin),
        }
        Ok(())
    }

    /// Decides how a command runs, and begins. `heats` says whether its keys count for the hot keys: they do once, at
    /// the node that a client has asked.
    fn run(&mut self, lent: &mut RequestContext<'_>, token: u32, heats: bool) {
        let Some(request) = self.requests.get_mut(token as usize) else { return };
        let payload = std::mem::take(&mut request.payload);
        let (kind, head, patience, deadline) = (request.kind, request.head, request.patience, request.deadline);
        let is_peer = matches!(request.origin, Origin::Peer(..));
        let frame = Frame { kind, head, payload: &payload, payload_at: HEAD_LEN };
        let keyspace = lent.shards.view().keyspace();
        let plan = plan(&frame).map(|(class, keys)| {
            let hashed: Vec<(KeyHash, &[u8])> = keys.iter().map(|key| (keyspace.locate(key), *key)).collect();
            (class, hashed)
        });
        if let Ok((class, keys)) = &plan {
            request.class = *class;
            if heats {
                let kind = if *class == CommandClass::Read { KeyUse::Read } else { KeyUse::Write };
                lent.store.heat().note_many(keys.len(), |nth| Some((keys[nth].0, keys[nth].1, kind)));
            }
        }
        match plan {
            Err(text) => self.reply(token, ReplyStatus::Error, 0, text.as_bytes().to_vec(), lent),
            Ok((class, keys)) => {
                let shard = keyspace.shard(KeyHash(head.hash));
                let apart = keys.iter().any(|(hash, _)| keyspace.shard(*hash) != shard);
                let orderer = match class {
                    // A peer's command always runs here, so its keys must belong to the shard that the peer named.
                    _ if apart && (is_peer || class == CommandClass::Ordered) => {
                        let text = "CROSSSLOT Keys in request don't hash to the same slot; a hash tag {...} puts them together";
                        return self.reply(token, ReplyStatus::Error, 0, text.into(), lent);
                    }
                    CommandClass::Ordered => lent.shards.orderer(lent.now, KeyHash(head.hash)).map(Some),
                    _ => Ok(None),
                };
                if class != CommandClass::Blind {
                    let now = lent.now.wall;
                    let values: Vec<_> =
                        keys.iter().map(|(hash, key)| room::length(lent.store, now, *hash, key)).collect();
                    let need = need_of_values(lent.store, now, &frame, values.into_iter());
                    if !self.make_room(lent, token, &payload, need) {
                        return;
                    }
                }
                let number = u64::from(token);
                match orderer {
                    Err(failure) => {
                        if let Some(request) = self.requests.get_mut(token as usize) {
                            request.payload = payload;
                        }
                        return self.without_orderer(lent, token, failure);
                    }
                    Ok(Some(orderer)) if orderer != lent.shards.view().me && !is_peer => {
                        if payload.len() > MAX_MESSAGE {
                            return self.reply(token, ReplyStatus::Error, 0, LONG_COMMAND.into(), lent);
                        }
                        let mut batch = Batch::new();
                        batch.push(head, kind, &[&payload]);
                        if let Some(request) = self.requests.get_mut(token as usize) {
                            request.stage = RequestStage::Forwarded;
                        }
                        let hash = KeyHash(head.hash);
                        let request = batch.bytes();
                        lent.start(number, Operation::Forward { hash, request, to: orderer, deadline });
                    }
                    _ if class == CommandClass::Blind => {
                        let nothing = |&(hash, key): &(KeyHash, &[u8])| Found {
                            hash,
                            key: key.into(),
                            value: None,
                            newest: Version::ZERO,
                            since: Version::ZERO,
                        };
                        let nothing = keys.iter().map(nothing).collect();
                        self.requests.get_mut(token as usize).expect("begun above").payload = payload;
                        return self.execute(lent, token, nothing);
                    }
                    _ => {
                        let (level, view) = (level_of(head.level), lent.shards.view());
                        let level = match class {
                            CommandClass::Read => level,
                            CommandClass::Ordered => {
                                level.ordered(view.placement_of(KeyHash(head.hash)), view.map.quorums)
                            }
                            CommandClass::Blind | CommandClass::Loose => level.at_least(quorums(lent, &head).1),
                        };
                        let (keys, payload) = (&keys, payload.len());
                        lent.start(number, Operation::Prepare { keys, payload, level, deadline: patience });
                    }
                }
            }
        }
        if let Some(request) = self.requests.get_mut(token as usize) {
            request.payload = payload;
        }
    }

    /// Runs a command on the values found, and writes its changes.
    fn execute(&mut self, lent: &mut RequestContext<'_>, token: u32, mut found: Vec<Found>) {
        let Some(request) = self.requests.get_mut(token as usize) else { return };
        let (origin, kind, head, class) = (request.origin, request.kind, request.head, request.class);
        let deadline = request.deadline;
        let ordered = class == CommandClass::Ordered;
        let payload = std::mem::take(&mut request.payload);
        let wall = lent.now.wall;
        if ordered {
            lent.shards.freshest(lent.now, lent.store, &mut found);
        }
        for Found { key, value, .. } in &found {
            if let Some(value) = value {
                let entry = Entry {
                    key,
                    value: &value.bytes,
                    version: value.version,
                    expires_at: value.expires_at,
                    tombstone: false,
                };
                if let Err(error) = self.scratch.fill(self.scratch.locate(key), entry, wall) {
                    self.tidy(&found, wall);
                    return self.reply(token, ReplyStatus::Error, 0, error.to_string().into_bytes(), lent);
                }
            }
        }
        let mut replies = Batch::new();
        let frame = Frame { kind, head, payload: &payload, payload_at: HEAD_LEN };
        let values = found.iter().flat_map(|found| &found.value).map(|value| value.bytes.len());
        let need = need_of_values(&mut self.scratch, wall, &frame, values);
        if class != CommandClass::Blind && !self.make_room(lent, token, &payload, need) {
            return self.tidy(&found, wall);
        }
        self.scratch.take_reads();
        self.scratch.refuse_as(lent.store);
        if self.scratch.config().eviction != lent.store.config().eviction {
            // For `OBJECT FREQ`. Without a memory limit it evicts nothing.
            self.scratch.set_eviction(lent.store.config().eviction);
        }
        let runner = Runner { store: &mut self.scratch, metrics: lent.metrics, now: wall, own: None };
        let mut serving = Serving { runner, buffer: &mut self.buffer, from: None, cold: None, room: None, pace: None };
        if kind == FrameKind::Exec && room::is_limited(&head) && !matches!(origin, Origin::Foreign(..)) {
            let (room, protocol) = (TransactionRoom::new(lent.room.budget, need.bytes), Protocol::from_flag(head.flag));
            let answer = &mut FrameReply::new(&head, &mut replies, serving.buffer);
            serving.runner.exec_within(Some(room), &payload, protocol, Asker::APPLICATION, answer);
        } else {
            serve::one(&mut serving, &frame, &mut Vec::new(), &mut replies);
        }
        let (hits, misses) = self.scratch.take_reads();
        lent.store.count_reads(hits, misses);
        let (status, aux, bytes) = match replies.frames().next() {
            Some(Ok(reply)) => (reply.status(), reply.head.aux, reply.payload.to_vec()),
            _ => (ReplyStatus::Error, 0, PANIC_REPLY.as_bytes().to_vec()),
        };
        drop(replies);
        if let Some(request) = self.requests.get_mut(token as usize) {
            request.payload = payload;
        }
        if matches!(origin, Origin::Peer(..)) && bytes.len() > MAX_MESSAGE {
            // Check this before writing: if the command deletes something, its answer would be lost with the data.
            self.tidy(&found, wall);
            return self.reply(token, ReplyStatus::Error, 0, LONG_ANSWER.into(), lent);
        }
        let mut changes = Vec::new();
        for place in &found {
            let Found { hash, key, value, .. } = place;
            let before = value.as_ref().map(|value| value.version);
            let after = self.scratch.raw(*hash, key).filter(|entry| !entry.tombstone);
            // A key whose expiry is past is absent afterwards. It was not read, so it may have existed.
            let gone = class == CommandClass::Blind && after.is_none() && status != ReplyStatus::Error;
            if gone || after.map(|entry| entry.version) != before {
                changes.push(Changed {
                    hash: *hash,
                    key: key.clone(),
                    value: after.map(|entry| entry.value.to_vec()),
                    expires_at: after.map_or(0, |entry| entry.expires_at),
                    version: place.version(),
                });
            }
        }
        self.tidy(&found, wall);
        if changes.is_empty() {
            return self.reply(token, status, aux, bytes, lent);
        }
        if let Some(request) = self.requests.get_mut(token as usize) {
            request.stage = RequestStage::Writing { status, aux, bytes };
        }
        let mut level = level_of(head.level);
        if ordered {
            // On fewer replicas, the next command's read might miss the change.
            level = level.at_least(quorums(lent, &head).0);
        }
        lent.start(u64::from(token), Operation::Commit { changes, level, ordered, deadline });
    }

    /// Empties the scratch store.
    fn tidy(&mut self, found: &[Found], wall: u64) {
        for Found { hash, key, .. } in found {
            // `delete` ignores an expired entry; a read removes it.
            let _ = self.scratch.delete(*hash, key, wall);
            let _ = self.scratch.exists(*hash, key, wall);
        }
    }

    /// Runs a command for a peer, because this core orders its shard.
    pub(crate) fn order(&mut self, lent: &mut RequestContext<'_>, from: NodeNo, ask: Ask, bytes: &[u8]) {
        let batch = Batch::from_bytes(bytes).unwrap_or_default();
        let shard = lent.shards.view().keyspace();
        let frame = batch.frames().flatten().next().filter(|frame| {
            matches!(frame.kind, FrameKind::Command | FrameKind::Exec)
                && shard.shard(KeyHash(frame.head.hash)) == ask.shard
        });
        let Some(frame) = frame else { return lent.shards.answer_order(from, ask, Err(Why::Broken), lent.out) };
        let left = Millis::from(ask.left_ms).min(2 * self.timeout);
        let token = self.insert(ReplicatedRequest {
            patience: lent.now.mono + left * 2 / 3,
            deadline: lent.now.mono + left,
            begun: lent.since,
            origin: Origin::Peer(from, ask),
            kind: frame.kind,
            head: frame.head,
            payload: frame.payload.to_vec(),
            bytes: frame.payload.len(),
            stage: RequestStage::Reading,
            class: CommandClass::Read,
            reserved: Reservation::default(),
            for_values: 0,
        });
        self.run(lent, token, false);
    }

    /// Called when the shard's orderer is away or has changed: nothing was done. Retries while there is time.
    fn without_orderer(&mut self, lent: &mut RequestContext<'_>, token: u32, failure: Failure) {
        let Some(request) = self.requests.get_mut(token as usize) else { return };
        if let Origin::Peer(from, ask) = request.origin {
            self.take(token);
            return lent.shards.answer_order(from, ask, Err(Why::NotHere), lent.out);
        }
        if lent.now.mono + AGAIN_MS >= request.patience {
            return self.reply(token, ReplyStatus::Error, 0, failure.to_string().into_bytes(), lent);
        }
        request.stage = RequestStage::Reading;
        self.again.push((lent.now.mono + AGAIN_MS, token));
    }

    /// Retries commands that waited for an orderer.
    pub(crate) fn try_again(&mut self, lent: &mut RequestContext<'_>) {
        let now = lent.now.mono;
        let mut due = Vec::new();
        self.again.retain(|&(at, token)| {
            if at <= now {
                due.push(token);
            }
            at > now
        });
        for token in due {
            self.run(lent, token, false);
        }
    }

    /// Handles the end of an operation.
    pub(crate) fn done(&mut self, lent: &mut RequestContext<'_>, token: u64, outcome: Outcome) {
        let token = token as u32;
        if let Outcome::Found(Some(value)) = &outcome
            && let Some(request) = self.requests.get(token as usize)
            && matches!(request.stage, RequestStage::Get)
            && value.bytes.len() * VALUE_COPIES > request.for_values + SHORT_NEED
        {
            let (key, need) = (request.payload.clone(), MemoryNeed::of_value(value.bytes.len() * VALUE_COPIES));
            if !self.make_room(lent, token, &key, need) {
                return;
            }
        }
        let Some(request) = self.requests.get_mut(token as usize) else { return };
        if let (Outcome::Found(found), RequestStage::Get) = (&outcome, &request.stage) {
            lent.store.count_reads(u64::from(found.is_some()), u64::from(found.is_none()));
        }
        let (status, aux, bytes) = match (outcome, &mut request.stage) {
            (Outcome::Ready(found), RequestStage::Reading) => return self.execute(lent, token, found),
            (Outcome::Found(Some(value)), RequestStage::Version) => {
                (ReplyStatus::Value, 0, version_bytes(value.version).to_vec())
            }
            (Outcome::Found(Some(value)), _) => (ReplyStatus::Value, 0, value.bytes),
            (Outcome::Found(None), _) => (ReplyStatus::Nil, 0, Vec::new()),
            (Outcome::Written { .. }, _) => (ReplyStatus::Done, 0, Vec::new()),
            (Outcome::Deleted(deleted), _) => (ReplyStatus::Integer, i64::from(deleted), Vec::new()),
            (Outcome::Committed, RequestStage::Writing { status, aux, bytes }) => {
                (*status, *aux, std::mem::take(bytes))
            }
            (Outcome::Ordered(bytes), _) => read_answer(&bytes),
            (Outcome::Failed(failure @ Failure::NoOrderer { .. }), _) => {
                return self.without_orderer(lent, token, failure);
            }
            (Outcome::Failed(Failure::Full), _) => {
                let why = lent.settings.eviction_halted().map_or(String::new(), |why| format!(" {why}."));
                (ReplyStatus::Error, 0, format!("{}{why}", Failure::Full).into_bytes())
            }
            (Outcome::Failed(failure @ (Failure::Busy | Failure::TooLarge { .. })), _)
                if lent.room.budget.limit() / 2 < coordinator::Limits::default().bytes =>
            {
                (ReplyStatus::Error, 0, format!("{failure}, or raise maxmemory_clients").into_bytes())
            }
            (Outcome::Failed(failure), _) => (ReplyStatus::Error, 0, failure.to_string().into_bytes()),
            (Outcome::Part(failure), _) => (ReplyStatus::Error, 0, format!("{PART_WRITTEN}{failure}").into_bytes()),
            (Outcome::Unknown { have, need }, stage) => {
                let who = match stage {
                    RequestStage::Forwarded => {
                        "the orderer of the shard, which runs the command, did not answer in time".into()
                    }
                    _ => format!("{have} of {need} replicas have confirmed the write"),
                };
                let text = format!("UNKNOWN {who}; it may have been done or not: read to find out");
                (ReplyStatus::Error, 0, text.into_bytes())
            }
            (Outcome::Ready(_) | Outcome::Committed, _) => {
                (ReplyStatus::Error, 0, b"ERR internal error: stages mixed up".to_vec())
            }
        };
        self.reply(token, status, aux, bytes, lent);
    }

    fn reply(&mut self, token: u32, status: ReplyStatus, aux: i64, bytes: Vec<u8>, lent: &mut RequestContext<'_>) {
        let Some(request) = self.take(token) else { return };
        self.count(&request, status, &bytes, lent);
        let ReplicatedRequest { origin, head, reserved: _reserved, .. } = request;
        self.route(lent, origin, RoutedReply { head, status, aux, bytes, _reserved });
    }

    /// Counts a finished request by its command. A peer's request is counted by the peer, where it began.
    fn count(&mut self, request: &ReplicatedRequest, status: ReplyStatus, bytes: &[u8], lent: &mut RequestContext<'_>) {
        let error = match status {
            ReplyStatus::Error => Some(bytes),
            ReplyStatus::Encoded => bytes.strip_prefix(b"-"),
            _ => None,
        };
        if let Origin::Peer(..) = request.origin {
            return;
        }
        let of_session = request.head.conn != LOCAL;
        // Sessions count the errors that they forward.
        if let Some(text) = error.filter(|_| !of_session) {
            lent.metrics.record_error(text);
        }
        let took = lent.since.saturating_sub(request.begun);
        let id = command_of(request.kind, &request.head, lent.metrics);
        if of_session && lent.settings.is_slow(took) {
            let is_kept = lent.settings.config.slowlog_threshold.is_some_and(|least| took >= least);
            self.ended.slow.extend(id.and_then(command::by_id).map(|spec| slow(request, spec, took, is_kept)));
        }
        match id {
            // The client's session counts the EXEC itself; an application has no session.
            Some(id) if request.kind == FrameKind::Exec => {
                if let Some(spec) = command::by_id(id).filter(|_| !of_session) {
                    lent.metrics.record_command(spec, 1);
                }
                lent.metrics.record_took(id, took);
                if error.is_some() {
                    lent.metrics.record_failed(id);
                }
            }
            Some(id) => lent.metrics.record_call(id, took, error),
            None => {}
        }
    }

    /// Sends a reply to its receiver.
    pub(crate) fn route(&mut self, lent: &mut RequestContext<'_>, origin: Origin, reply: RoutedReply) {
        match origin {
            Origin::Here => self.ended.here.push(reply),
            Origin::Sibling(core) => self.ended.siblings.push((core, reply)),
            Origin::Foreign(group, at) => self.place(group, at, reply),
            Origin::Peer(from, ask) => {
                let answer = pack_answer(reply);
                lent.shards.answer_order(from, ask, Ok(&answer), lent.out);
            }
        }
    }

    /// Adds a reply to its group. The last reply sends them all.
    fn place(&mut self, group: u32, at: u32, reply: RoutedReply) {
        let Some(place) = self.groups.get_mut(group as usize) else { return };
        place.left -= 1;
        place.replies[at as usize] = Some(reply);
        if place.left == 0
            && let Some(group) = self.groups.try_remove(group as usize)
        {
            let mut batch = Batch::new();
            for RoutedReply { head, status, aux, bytes, .. } in group.replies.iter().flatten() {
                batch.push_reply(head, *status, *aux, bytes);
            }
            self.ended.foreign.push((batch, group.to));
        }
    }
}

/// The command that a request is counted as.
fn command_of(kind: FrameKind, head: &FrameHead, metrics: &CoreMetrics) -> Option<CommandId> {
    match kind {
        FrameKind::Get => Some(metrics.get_id()),
        FrameKind::Set => Some(metrics.set_id()),
        FrameKind::Delete => Some(metrics.delete_id()),
        FrameKind::Command => Some(CommandId(head.spec)),
        FrameKind::Exec => Some(metrics.exec_id()),
        FrameKind::Version | FrameKind::Group | FrameKind::Reply => None,
    }
}

/// Describes a slow request. Copies only as much of its arguments as the slow log shows, and nothing if the log
/// does not keep the request.
fn slow(request: &ReplicatedRequest, spec: &'static Spec, took: Duration, is_kept: bool) -> SlowRequest {
    let (head, payload) = (request.head, request.payload.as_slice());
    let mut args = vec![spec.name.as_bytes()];
    match request.kind {
        FrameKind::Get | FrameKind::Delete => args.push(payload),
        FrameKind::Set => {
            let (key, value) = payload.split_at((head.a as usize).min(payload.len()));
            args.extend([key, value]);
        }
        FrameKind::Command => {
            // If a request ends while `run` uses its arguments, they are missing here.
            let frame = Frame { kind: request.kind, head, payload, payload_at: HEAD_LEN };
            if frame.args(&mut args).is_err() {
                args = vec![spec.name.as_bytes()];
            }
        }
        _ => {}
    }
    let shown = if is_kept { slowlog::shown(&args) } else { Vec::new() };
    let core = if let Origin::Sibling(core) = request.origin { Some(core) } else { None };
    SlowRequest { core, conn: head.conn, spec, took, shown }
}

fn too_long() -> Vec<u8> {
    StoreError::ValueTooLong.to_string().into_bytes()
}

/// Encodes an orderer's answer.
fn pack_answer(reply: RoutedReply) -> Vec<u8> {
    let RoutedReply { status, aux, bytes, .. } = reply;
    let mut answer = vec![status as u8];
    answer.extend_from_slice(&aux.to_le_bytes());
    answer.extend_from_slice(&bytes);
    answer
}

fn read_answer(bytes: &[u8]) -> (ReplyStatus, i64, Vec<u8>) {
    let parts = bytes.split_first().and_then(|(status, rest)| {
        let (aux, rest) = rest.split_first_chunk::<8>()?;
        Some((ReplyStatus::from_u8(*status)?, i64::from_le_bytes(*aux), rest.to_vec()))
    });
    parts.unwrap_or_else(|| (ReplyStatus::Error, 0, b"ERR the orderer's answer cannot be read".to_vec()))
}

/// The encoding of a consistency level in a frame head.
pub(crate) fn level_word(level: Level) -> u32 {
    match level {
        Level::Quorum => 0,
        Level::One => 1,
        Level::All => 2,
        Level::Exactly(k) => 0x100 | u32::from(k),
    }
}

/// Decodes the level in a frame head; unknown values mean the cluster's default.
pub(crate) fn level_of(word: u32) -> Level {
    match word {
        1 => Level::One,
        2 => Level::All,
        word if word >> 8 == 1 => Level::Exactly(word as u8),
        _ => Level::Quorum,
    }
}

/// The write quorum and the read quorum of a request's shard.
fn quorums(lent: &RequestContext<'_>, head: &FrameHead) -> (usize, usize) {
    let view = lent.shards.view();
    view.map.quorums.of(view.placement_of(KeyHash(head.hash)).replicas.len())
}

/// Decides how a command runs, and on which keys.
fn plan<'f>(frame: &Frame<'f>) -> Result<(CommandClass, Vec<&'f [u8]>), String> {
    let mut args = Vec::new();
    if frame.kind == FrameKind::Exec {
        return transaction(frame.payload, &mut args);
    }
    let args = frame.args(&mut args).map_err(|error| format!("ERR {error}"))?;
    let spec = command::by_id(CommandId(frame.head.spec)).ok_or("ERR unknown command number")?;
    fits(spec, args)?;
    let keys: BTreeSet<&[u8]> = spec.keys(args).map(|at| args[at]).collect();
    if keys.len() > MAX_KEYS {
        return Err(format!(
            "ERR a command in a cluster may name at most {MAX_KEYS} keys of one core: send it in parts"
        ));
    }
    Ok((class(spec, args), keys.into_iter().collect()))
}

/// Checks a command's arguments. Sessions check them first, but a peer may not have.
fn fits(spec: &Spec, args: &[&[u8]]) -> Result<(), String> {
    let refusal = match spec.accepts(args.len()) {
        true if spec.first_key == 0 => None,
        true => command::CommandRefusal::keyless(spec, args),
        false => Some(command::CommandRefusal::arity(spec)),
    };
    refusal.map_or(Ok(()), |refusal| Err(refusal.text().to_owned()))
}

fn transaction<'f>(payload: &'f [u8], args: &mut Vec<&'f [u8]>) -> Result<(CommandClass, Vec<&'f [u8]>), String> {
    let mut keys: BTreeSet<&[u8]> = BTreeSet::new();
    let mut packed = Transaction::new(payload);
    let mut only_reads = true;
    packed
        .watched(|_, key, _| {
            keys.insert(key);
            true
        })
        .map_err(|error| format!("ERR {error}"))?;
    let watches = !keys.is_empty();
    let steps = packed.steps().map_err(|error| format!("ERR {error}"))?;
    for _ in 0..steps {
        if let TransactionStep::Command(spec) = packed.step(args).map_err(|error| format!("ERR {error}"))? {
            fits(spec, args)?;
            keys.extend(spec.keys(args).map(|at| args[at]));
            only_reads &= class(spec, args) == CommandClass::Read;
        }
        if keys.len() > MAX_KEYS {
            return Err(format!("ERR a transaction in a cluster may name at most {MAX_KEYS} keys: send it in parts"));
        }
    }
    let class = match () {
        _ if !only_reads => CommandClass::Ordered,
        _ if watches => CommandClass::Loose,
        _ => CommandClass::Read,
    };
    Ok((class, keys.into_iter().collect()))
}

fn class(spec: &Spec, args: &[&[u8]]) -> CommandClass {
    if !spec.flags.contains(Flags::WRITE) {
        return CommandClass::Read;
    }
    match spec.name {
        "setex" | "psetex" | "mset" => CommandClass::Blind,
        "del" | "unlink" => CommandClass::Loose,
        // Options that set an expiry read nothing; NX, XX, GET, KEEPTTL and similar ones do.
        "set" | "msetex" => {
            let value = spec.keys(args).last().map_or(args.len(), |key| key + 1);
            let mut rest = args.get(value + 1..).unwrap_or_default().iter();
            let mut blind = true;
            while let Some(option) = rest.next() {
                let gives_expiry =
                    ["EX", "PX", "EXAT", "PXAT"].iter().any(|name| option.eq_ignore_ascii_case(name.as_bytes()));
                blind &= gives_expiry;
                rest.next();
            }
            if blind { CommandClass::Blind } else { CommandClass::Ordered }
        }
        _ => CommandClass::Ordered,
    }
}

/// The reply to `OBJECT FREQ` if this node has a copy of the key. Each copy counts for itself, and a read of the
/// replicas would be one more use.
#[cold]
fn own_uses(lent: &mut RequestContext<'_>, frame: &Frame<'_>) -> Option<Vec<u8>> {
    let (mut args, mut reply, now) = (Vec::new(), Vec::new(), lent.now.wall);
    let Ok(Request::Command(spec, args, Some(protocol))) = Request::read(frame, &mut args) else { return None };
    let key = args.get(2)?;
    let hash = lent.store.locate(key);
    if !lent.store.owns(hash) || !lent.store.exists(hash, key, now) {
        return None;
    }
    let out = &mut Writer::new(protocol, &mut reply);
    spec.run?(&mut CommandContext { store: lent.store, args, now, out, aux: 0 });
    Some(reply)
}

#[cfg(test)]
mod tests {
    use gridkv_engine::store::StoreConfig;

    use super::*;

    #[test]
    fn sessions_wait_while_commands_under_way_hold_too_many_bytes() {
        let mut requests = Requests::new(crate::cluster::part::scratch(&StoreConfig::default()).unwrap(), 1000);
        let half = |at| ReplicatedRequest {
            origin: Origin::Foreign(0, at),
            kind: FrameKind::Command,
            head: FrameHead::default(),
            payload: Vec::new(),
            bytes: MAX_BYTES / 2,
            stage: RequestStage::Reading,
            patience: 0,
            deadline: 0,
            begun: Duration::ZERO,
            reserved: Reservation::default(),
            for_values: 0,
            class: CommandClass::Read,
        };
        let first = requests.insert(half(0));
        assert!(requests.has_room());
        let second = requests.insert(half(1));
        assert!(!requests.has_room());
        assert!(requests.take(first).is_some() && requests.take(first).is_none());
        assert!(requests.has_room());
        requests.take(second);
        assert_eq!((requests.bytes, requests.under_way()), (0, 0));
    }

    /// A long argument is copied only as far as it is shown, and not at all if nothing is kept. The name is always
    /// there.
    #[test]
    fn a_slow_request_is_told_briefly() {
        let spec = command::lookup(b"APPEND").unwrap();
        let mut batch = Batch::new();
        batch.push_command(FrameHead { spec: spec.id.0, ..FrameHead::default() }, &[b"append", b"k", &[b'v'; 1 << 20]]);
        let frame = batch.frames().next().unwrap().unwrap();
        let mut request = ReplicatedRequest {
            origin: Origin::Here,
            kind: FrameKind::Command,
            head: frame.head,
            payload: frame.payload.to_vec(),
            bytes: frame.payload.len(),
            stage: RequestStage::Reading,
            patience: 0,
            deadline: 0,
            begun: Duration::ZERO,
            reserved: Reservation::default(),
            for_values: 0,
            class: CommandClass::Ordered,
        };
        let shown = slow(&request, spec, Duration::ZERO, true).shown;
        assert_eq!((shown.len(), &*shown[0], &*shown[1]), (3, &b"append"[..], &b"k"[..]));
        assert!(shown[2].len() < 200 && shown[2].ends_with(b"more bytes)"));
        assert!(slow(&request, spec, Duration::ZERO, false).shown.is_empty());
        request.payload.clear();
        assert_eq!(slow(&request, spec, Duration::ZERO, true).shown, [b"append"]);
    }
}
