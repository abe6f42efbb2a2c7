//! Requests under leaderless replication. Each becomes an operation of this core's coordinator, whose result becomes
//! the reply.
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
//! The limits are those of the coordinator, which refuses further operations, and those of all requests. A value that
//! is too long for a link between nodes is refused here before anything is stored: see [`MAX_REPLICATED_VALUE`].
//!
//! A client's request reserves memory for clients before it reads, by the lengths of this node's own copies, and again
//! when it knows the values. If it gets none, it has changed nothing and is returned ([`returns`]). No other request
//! has to follow it: its session lets none begin that depends on it.

use std::time::Duration;

use futures_channel::oneshot;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::leaderless::coordinator;
use gridkv_cluster::leaderless::shards::{FOR_ANY_REPLICA, Operation};
use gridkv_cluster::leaderless::wire::{Ask, Why};
use gridkv_cluster::outbox::{Changed, Failure, Found, Outcome};
use gridkv_cluster::quorum::Level;
use gridkv_engine::Millis;
use gridkv_engine::command::{self, CommandId};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::hlc::Version;
use gridkv_engine::hot::KeyUse;
use gridkv_engine::record::Entry;
use gridkv_engine::store::{Store, StoreError};
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation};
use gridkv_net::frame::{Batch, Frame, FrameHead, FrameKind, HEAD_LEN, ReplyStatus};
use gridkv_net::request::packed::version_bytes;
use gridkv_net::request::{PART_WRITTEN, RemoteAnswer, Request};
use gridkv_net::resp::Protocol;
use gridkv_net::returns;
use slab::Slab;

use super::encoding::with_request_of;
use super::memory::{MissingRoom, RequestMemory, SHORT_NEED, VALUE_COPIES};
use super::permits;
use super::plan::{CROSS_SLOT, CommandClass, plan};
use super::polls::{self, OF_POLL, ReplicaPolls};
use super::replies::AskedRequest;
use super::{
    LONG_ANSWER, LONG_COMMAND, MAX_MESSAGE, OrderReply, Origin, RequestContext, RequestLoad, ShardOrder, failure_text,
    level_of, own_uses,
};
use crate::config::MAX_REPLICATED_VALUE;
use crate::data::replies::{AppendedReply, ReplySink};
use crate::data::room;
use crate::data::run::{Runner, StoreRole, time_of};
use crate::data::terms::ReplyTerms;
use crate::metrics::slowlog;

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
    memory: RequestMemory,
}

impl RequestContext<'_> {
    pub(super) fn start(&mut self, token: u64, operation: Operation<'_>) {
        self.shards.begin(self.now, self.store, token, operation, self.out);
    }
}

/// The leaderless requests of one core.
pub(crate) struct ScratchRequests {
    requests: Slab<ReplicatedRequest>,
    polls: ReplicaPolls,
    pub(super) load: RequestLoad,
    /// Where commands run on the values that were read.
    scratch: Store,
    /// Commands that wait for an orderer, and when to try them again.
    again: Vec<(Millis, u32)>,
    timeout: Millis,
    /// What the coordinator holds beyond the reservations: values of other nodes, for commands that wait for more.
    unforeseen: Reservation,
}

/// The step in which the coordinator's bytes are counted.
const COUNTED_STEP: usize = 1 << 20;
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

/// Pause before a command is tried again if its shard had no orderer.
const AGAIN_MS: Millis = 50;
impl ScratchRequests {
    pub(super) fn new(scratch: Store, timeout: Millis) -> ScratchRequests {
        ScratchRequests {
            requests: Slab::new(),
            polls: ReplicaPolls::default(),
            load: RequestLoad::default(),
            scratch,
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
            bytes =
                bytes.saturating_sub(self.requests.iter().map(|(_, request)| request.memory.reserved.bytes()).sum());
        }
        if bytes != self.unforeseen.bytes() {
            budget.count(&mut self.unforeseen, bytes);
        }
    }

    /// Makes a request hold `need` for its values and its reply. Returns false if it was returned or refused instead.
    /// `payload` is its own.
    fn make_room(&mut self, lent: &mut RequestContext<'_>, token: u32, payload: &[u8], need: MemoryNeed) -> bool {
        let Some(request) = self.requests.get_mut(token as usize) else { return false };
        let promised = match request.origin {
            Origin::Peer(..) => Some(0),
            origin if origin.client_core(&request.head, lent.room.here).is_some() => {
                returns::reserved_for(&request.head)
            }
            _ => return true,
        };
        match request.memory.hold(lent.room.budget, request.kind, promised, need) {
            Ok(()) => return true,
            Err(MissingRoom::Refuse(text)) => self.reply(token, ReplyStatus::Error, 0, text.into_bytes(), lent),
            Err(MissingRoom::Return) => self.give_back(lent, token, payload, need),
        }
        false
    }

    /// Returns a request that has changed nothing to its connection.
    #[cold]
    fn give_back(&mut self, lent: &mut RequestContext<'_>, token: u32, payload: &[u8], need: MemoryNeed) {
        let Some(ReplicatedRequest { origin, kind, head, .. }) = self.take(token) else { return };
        lent.give_back(origin, &Frame { kind, head, payload, payload_at: HEAD_LEN }, need);
    }

    /// Replaces the scratch store, for another seed of the key hash.
    pub(crate) fn set_scratch(&mut self, scratch: Store) {
        self.scratch = scratch;
    }

    fn insert(&mut self, request: ReplicatedRequest) -> u32 {
        self.load.add(request.origin, 1, request.bytes);
        self.requests.insert(request) as u32
    }

    fn take(&mut self, token: u32) -> Option<ReplicatedRequest> {
        let request = self.requests.try_remove(token as usize)?;
        self.load.remove(request.origin, 1, request.bytes);
        Some(request)
    }

    /// Begins a request. Returns `Err` if the request needs no replicas; the caller then runs it locally.
    pub(super) fn begin(
        &mut self,
        lent: &mut RequestContext<'_>,
        frame: &Frame<'_>,
        origin: Origin,
    ) -> Result<(), Origin> {
        let (hash, level) = (KeyHash(frame.head.hash), level_of(frame.head.level));
        let (budget, is_client) = (lent.room.budget, origin.client_core(&frame.head, lent.room.here).is_some());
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
            memory: RequestMemory::of_copies(budget, is_client, frame.payload.len()),
        };
        if let FrameKind::Command | FrameKind::Exec = frame.kind {
            // Its arguments are read later, by `run`.
            let spec = command::by_id(CommandId(frame.head.spec));
            if frame.kind == FrameKind::Command && spec.is_none_or(|spec| spec.first_key == 0) {
                return Err(origin);
            }
            let token = self.insert(request(RequestStage::Reading, frame.payload));
            let asks_uses = frame.kind == FrameKind::Command && spec.is_some_and(|spec| spec.name == "object|freq");
            match asks_uses.then(|| with_request_of(frame, None, |request| own_uses(lent, request?))).flatten() {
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
            if matches!(class, CommandClass::Blind | CommandClass::Ordered) && permits::step_of(&frame).is_none() {
                keys.iter().for_each(|(hash, _)| lent.store.revoke_permits(*hash));
            }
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
                        return self.reply(token, ReplyStatus::Error, 0, CROSS_SLOT.into(), lent);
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
                        let deletes = class == CommandClass::Loose && kind == FrameKind::Command;
                        lent.start(number, Operation::Prepare { keys, payload, deletes, level, deadline: patience });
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
        let frame = Frame { kind, head, payload: &payload, payload_at: HEAD_LEN };
        let values = found.iter().flat_map(|found| &found.value).map(|value| value.bytes.len());
        let need = need_of_values(&mut self.scratch, wall, &frame, values);
        if class != CommandClass::Blind && !self.make_room(lent, token, &payload, need) {
            return self.tidy(&found, wall);
        }
        permits::take_step(lent, &mut self.scratch, &frame, &mut found);
        self.scratch.take_reads();
        self.scratch.budget_mut().refuse_as(lent.store.budget());
        if self.scratch.config().eviction != lent.store.config().eviction {
            // For `OBJECT FREQ`. Without a memory limit it evicts nothing.
            self.scratch.set_eviction(lent.store.config().eviction);
        }
        let (mut args, mut bytes) = (Vec::new(), Vec::new());
        let mut answer = AppendedReply::new((head.flag != 0).then(|| Protocol::from_flag(head.flag)), &mut bytes);
        match Request::read(&frame, &mut args) {
            Ok(request) => {
                let is_limited =
                    kind == FrameKind::Exec && room::is_limited(&head) && !matches!(origin, Origin::Foreign(..));
                let terms =
                    &mut ReplyTerms::new(is_limited.then_some(lent.room.budget), false).with_promise(need.bytes);
                let (sender, accounts) = (origin.sender(&head, lent.room.here), lent.accounts.lend());
                let (store, role, now) = (&mut self.scratch, StoreRole::Scratch, time_of(head.level, wall));
                Runner { store, role, now, sender, accounts }.run_for_sender(
                    KeyHash(head.hash),
                    request,
                    terms,
                    &mut answer,
                );
            }
            Err(error) => answer.put_error(&format!("ERR malformed request: {error}")),
        }
        let (AppendedReply { status, aux, .. }, (hits, misses)) = (answer, self.scratch.take_reads());
        lent.store.count_reads(hits, misses);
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
            let after = self.scratch.entries_mut().raw(*hash, key).filter(|entry| !entry.tombstone);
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

    /// Begins a request to a whole shard of this core.
    pub(crate) fn order_shard(
        &mut self,
        lent: &mut RequestContext<'_>,
        shard: ShardId,
        order: (ShardOrder<'_>, Level),
        reply: oneshot::Sender<OrderReply>,
    ) {
        let deadline = lent.now.mono + self.timeout;
        self.polls.begin((lent, &mut self.load), shard, order, deadline, reply);
    }

    /// Runs a command for a peer, because this core orders its shard; or answers its poll.
    pub(crate) fn order(&mut self, lent: &mut RequestContext<'_>, from: NodeNo, ask: Ask, bytes: &[u8]) {
        if let Some(question) = bytes.strip_prefix(FOR_ANY_REPLICA) {
            return polls::answer(lent, from, ask, question);
        } else if let Some(choice) = bytes.strip_prefix(permits::REVOCATION) {
            permits::revoke(lent.store, ask.shard, choice);
            return lent.shards.answer_order(from, ask, Ok(b""), lent.out);
        }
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
            memory: RequestMemory::default(),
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
        let due: Vec<_> = self.again.extract_if(.., |(at, _)| *at <= lent.now.mono).collect();
        for (_, token) in due {
            self.run(lent, token, false);
        }
    }

    /// Handles the end of an operation.
    pub(crate) fn done(&mut self, lent: &mut RequestContext<'_>, token: u64, outcome: Outcome) {
        if token & OF_POLL != 0 {
            return self.polls.done(lent, &mut self.load, token, outcome);
        }
        let token = token as u32;
        if let Outcome::Found(Some(value)) = &outcome
            && let Some(request) = self.requests.get(token as usize)
            && matches!(request.stage, RequestStage::Get)
            && value.bytes.len() * VALUE_COPIES > request.memory.for_values + SHORT_NEED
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
            (Outcome::Failed(failure @ (Failure::Busy | Failure::TooLarge { .. })), _)
                if lent.room.budget.limit() / 2 < coordinator::Limits::default().bytes =>
            {
                (ReplyStatus::Error, 0, format!("{failure}, or raise maxmemory_clients").into_bytes())
            }
            (Outcome::Failed(failure), _) => {
                (ReplyStatus::Error, 0, failure_text(failure, lent.accounts.settings).into_bytes())
            }
            (Outcome::Part(failure), _) => (ReplyStatus::Error, 0, format!("{PART_WRITTEN}{failure}").into_bytes()),
            (Outcome::Unknown { have, need }, stage) => {
                let who = match stage {
                    RequestStage::Forwarded => {
                        "the primary of the shard, which runs the command, did not answer in time".into()
                    }
                    _ => format!("{have} of {need} replicas have confirmed the write"),
                };
                let text = format!("UNKNOWN {who}; it may have been done or not: repeat it only if that is safe");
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
        let ReplicatedRequest { origin, kind, head, payload, begun, memory, .. } = request;
        let answer = RemoteAnswer { status, aux, bytes: &bytes };
        if let Origin::Peer(from, ask) = origin {
            // The peer counts it, because it began there.
            return lent.shards.answer_order(from, ask, Ok(&pack_answer(answer)), lent.out);
        }
        let asked = AskedRequest { origin, kind, head: &head, payload: &payload };
        let took = lent.since.saturating_sub(begun);
        lent.replies.end((&mut lent.accounts, lent.room.here), asked, took, answer, memory.reserved);
    }
}

fn too_long() -> Vec<u8> {
    StoreError::ValueTooLong.to_string().into_bytes()
}

/// Encodes an orderer's answer.
fn pack_answer(RemoteAnswer { status, aux, bytes }: RemoteAnswer<'_>) -> Vec<u8> {
    let mut answer = vec![status as u8];
    answer.extend_from_slice(&aux.to_le_bytes());
    answer.extend_from_slice(bytes);
    answer
}

fn read_answer(bytes: &[u8]) -> (ReplyStatus, i64, Vec<u8>) {
    let parts = bytes.split_first().and_then(|(status, rest)| {
        let (aux, rest) = rest.split_first_chunk::<8>()?;
        Some((ReplyStatus::from_u8(*status)?, i64::from_le_bytes(*aux), rest.to_vec()))
    });
    parts.unwrap_or_else(|| (ReplyStatus::Error, 0, b"ERR the reply of the shard's primary cannot be read".to_vec()))
}

/// The write quorum and the read quorum of a request's shard.
fn quorums(lent: &RequestContext<'_>, head: &FrameHead) -> (usize, usize) {
    let view = lent.shards.view();
    view.map.quorums.of(view.placement_of(KeyHash(head.hash)).replicas.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::assert_recorded;

    #[test]
    fn the_answer_of_an_orderer_and_the_mark_of_a_poll_have_their_recorded_bytes() {
        let answer = pack_answer(RemoteAnswer { status: ReplyStatus::Encoded, aux: 2, bytes: b":3\r\n" });
        assert_recorded("orders-6.txt", &[&answer, FOR_ANY_REPLICA], |bytes, to| to.extend(*bytes));
    }
}
