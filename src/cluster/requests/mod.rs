//! Requests for shards that other nodes hold too: where they come from, how many may be pending, and which replication
//! mode gets them.
//!
//! ```text
//!   session, future, sibling, foreign thread ── frame ──┬─▶ scratch: operations of the leaderless coordinator ─┐
//!                     ▲                                 └─▶ direct:  requests of the replicated log ───────────┤
//!                     └──────────────────────────────── replies ◀──────────────────────────────────────────────┘
//! ```
//!
//! | file | contains |
//! |---|---|
//! | `scratch` | the course of a request under leaderless replication |
//! | `polls` | that of an order to a whole shard, such as a scan |
//! | `direct` | its beginning and its end under the replicated log |
//! | `copy_reads` | a read of one key that this core's own copy answers instead |
//! | `held` | its order while keys move to other shards |
//! | `runner` | how the node that the log chooses checks and runs it |
//! | `spanning` | the same for a shard's part in a transaction over several shards |
//! | `runs` | the whole course of a connection's run, in a cluster with a sequencer |
//! | `lent`, `lent_steps` | how a sequencer runs what needs the keys of several cores at once |
//! | `long_reads` | writing a long reply in slices, where it must be whole |
//! | `searches` | a search that another node has asked for, until it has its answer |
//! | `encoding` | its bytes and those of its reply, in the log |
//! | `ending` | what its end needs, whatever its kind |
//! | `plan` | what a command does to the data |
//! | `memory` | its memory for clients |
//! | `reply_window` | how many long replies a core may have ordered |
//! | `refusals` | its reply if a node is full |
//! | `replies` | accounting it, and the way of its reply |
//!
//! The mode is chosen for each request. So it may change whenever none is under way.

mod copy_reads;
mod direct;
mod encoding;
mod ending;
mod held;
mod lent;
mod lent_steps;
mod long_reads;
mod memory;
mod permits;
mod plan;
mod polls;
mod refusals;
mod replies;
mod reply_window;
mod returned_reads;
mod runner;
mod runs;
mod scratch;
pub(crate) mod searches;
mod spanning;

use std::time::Duration;

use gridkv_cluster::ids::{NodeNo, Now};
use gridkv_cluster::leaderless::wire::Ask;
use gridkv_cluster::outbox::{Failure, Outbox};
use gridkv_cluster::quorum::Level;
use gridkv_cluster::replication::Replication;
use gridkv_engine::Millis;
use gridkv_engine::command::CommandContext;
use gridkv_engine::store::Store;
use gridkv_net::budget::{MemoryNeed, Reservation};
use gridkv_net::frame::{Frame, FrameHead, LEVEL_ALL, LEVEL_EXACTLY, LEVEL_ONE, ReplyStatus};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::{RemoteAnswer, Request};
use gridkv_net::resp::Writer;
use gridkv_net::returns;

pub(crate) use copy_reads::has_plain_values;
pub(crate) use direct::{OrderReply, ShardOrder, ShareAnswer, ShareKind, ShareReply, ShareTerms};
pub(crate) use held::{HeldRequest, LineErrand, layout_of};
pub(crate) use memory::need_of_copies;
pub(crate) use replies::{AskedRequest, EndedRequests, RequestReplies};
pub(crate) use reply_window::{ReplyWindow, WINDOW_BYTES};
pub(crate) use runs::{REPLY_LOST as RUN_REPLY_LOST, RunErrand, keys_of_run, may_join_run, terms_of_calls};

use crate::config::MAX_REPLICATED_VALUE;
use crate::config::settings::Settings;
use crate::data::atomic::WorkTools;
use crate::data::atomic::questions::AnswerShelf;
use crate::data::room::{self, ReplyRoom};
use crate::data::run::{CallSender, CoreAccounts};
use crate::messages::CoreMessages;
use crate::users::address::OF_CLUSTER;
use direct::DirectRequests;
use scratch::ScratchRequests;

/// Most pending requests of one core, each part of a split command counted; beyond it sessions wait.
pub(crate) const MAX_REQUESTS: usize = 8192;
/// Most bytes of pending requests: half of the coordinator's limit, so that it has room for all of them.
const MAX_BYTES: usize = 128 << 20;
/// Most pending requests of foreign threads, so that a large batch leaves room for sessions. Also the most that
/// one call of a task of this core begins.
const MAX_BATCHED: usize = 1024;
/// Longest command that is sent to another node, and longest answer from there.
pub(crate) const MAX_MESSAGE: usize = MAX_REPLICATED_VALUE + (128 << 10);
pub(crate) const LONG_COMMAND: &str =
    "ERR the command is too long: another node of the cluster may run it, and takes at most 64 MiB; nothing was done";
const LONG_ANSWER: &str = "ERR the reply is too long: another node of the cluster may run the command, and sends at most 64 MiB; nothing was done";

/// Where the reply must go.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    /// A session or a future of this core; the frame head says which.
    Here,
    /// A sibling.
    Sibling(CoreId),
    /// A foreign thread: its group, and the index in it.
    Foreign(u32, u32),
    /// Another node, for which this core orders the command. Only under leaderless replication.
    Peer(NodeNo, Ask),
}

impl Origin {
    /// The core of the request's client, if it is one whose memory is limited.
    #[inline]
    fn client_core(self, head: &FrameHead, here: CoreId) -> Option<CoreId> {
        let core = match self {
            Origin::Here => here,
            Origin::Sibling(core) => core,
            Origin::Foreign(..) | Origin::Peer(..) => return None,
        };
        room::is_limited(head).then_some(core)
    }

    /// Whose request it is.
    #[inline]
    fn sender(self, head: &FrameHead, here: CoreId) -> CallSender<'static> {
        match self {
            Origin::Here => CallSender::of(head, Some(here)),
            Origin::Sibling(core) => CallSender::of(head, Some(core)),
            Origin::Foreign(..) => CallSender::APPLICATION,
            Origin::Peer(..) => CallSender::Known(&OF_CLUSTER),
        }
    }
}

/// The parts of a core that running a request needs.
pub(crate) struct RequestContext<'a> {
    pub(crate) now: Now,
    /// Time since the core's part in the cluster was created: finer than [`RequestContext::now`], and never set back.
    pub(crate) since: Duration,
    pub(crate) store: &'a mut Store,
    pub(crate) accounts: CoreAccounts<'a>,
    pub(crate) messages: &'a mut CoreMessages,
    pub(crate) shelf: &'a mut AnswerShelf,
    pub(crate) tools: &'a WorkTools,
    pub(crate) shards: &'a mut Replication,
    pub(crate) out: &'a mut Outbox,
    pub(crate) replies: &'a mut RequestReplies,
    pub(crate) room: ReplyRoom<'a>,
}

impl RequestContext<'_> {
    fn give_back(&mut self, origin: Origin, frame: &Frame<'_>, need: MemoryNeed) {
        give_back(self.replies, self.room.here, origin, frame, need);
    }
}

/// Returns a request that has changed nothing to its connection.
#[cold]
fn give_back(replies: &mut RequestReplies, here: CoreId, origin: Origin, frame: &Frame<'_>, need: MemoryNeed) {
    let bytes = &returns::payload(here.0, frame, need);
    let answer = RemoteAnswer { status: ReplyStatus::Nil, aux: 0, bytes };
    replies.put(origin, &frame.head, answer, Duration::ZERO, Reservation::default());
}

/// What the pending requests of a mode amount to.
#[derive(Clone, Copy, Debug, Default)]
struct RequestLoad {
    requests: usize,
    bytes: usize,
    /// Requests of foreign threads.
    foreign: usize,
}

impl RequestLoad {
    #[inline]
    fn add(&mut self, origin: Origin, parts: usize, bytes: usize) {
        self.requests += parts;
        self.bytes += bytes;
        self.foreign += usize::from(matches!(origin, Origin::Foreign(..)));
    }

    #[inline]
    fn remove(&mut self, origin: Origin, parts: usize, bytes: usize) {
        self.requests -= parts;
        self.bytes -= bytes;
        self.foreign -= usize::from(matches!(origin, Origin::Foreign(..)));
    }
}

/// The requests of one core.
pub(crate) struct Requests {
    pub(crate) scratch: ScratchRequests,
    pub(crate) direct: DirectRequests,
}

impl Requests {
    pub(crate) fn new(scratch: Store, timeout: Millis) -> Requests {
        Requests { scratch: ScratchRequests::new(scratch, timeout), direct: DirectRequests::default() }
    }

    /// Number of pending requests.
    #[inline]
    pub(crate) fn under_way(&self) -> usize {
        self.scratch.load.requests + self.direct.load.requests
    }

    /// Whether a session may send one more request.
    pub(crate) fn has_room(&self) -> bool {
        self.under_way() < MAX_REQUESTS && self.scratch.load.bytes + self.direct.load.bytes < MAX_BYTES
    }

    /// Whether one more request of a foreign thread may begin.
    pub(crate) fn has_room_for_foreign(&self) -> bool {
        self.has_room() && self.scratch.load.foreign + self.direct.load.foreign < MAX_BATCHED
    }

    /// How many requests a task of this core may begin at once. The rest of the room is for sessions.
    pub(crate) fn room_for_task(&self) -> usize {
        let free = if self.has_room() { MAX_REQUESTS - self.under_way() } else { 0 };
        free.div_ceil(2).min(MAX_BATCHED)
    }

    /// Begins a request. Returns `Err` if the request needs no replicas; the caller then runs it locally.
    #[inline]
    pub(crate) fn begin(
        &mut self,
        lent: &mut RequestContext<'_>,
        frame: &Frame<'_>,
        origin: Origin,
    ) -> Result<(), Origin> {
        let from = origin.client_core(&frame.head, lent.room.here);
        if from.is_some_and(|from| lent.room.returning.returns(from.0, &frame.head)) {
            lent.give_back(origin, frame, MemoryNeed::default());
            return Ok(());
        }
        match lent.shards.log() {
            Some(_) => encoding::with_request_of(frame, Some(&lent.store.kept_tables().clone()), |request| {
                self.direct.begin(lent, frame.head, request.ok_or(origin)?, origin)
            }),
            None => self.scratch.begin(lent, frame, origin),
        }
    }

    /// Begins a request of this core without a frame. Returns false, and does nothing, if it needs one.
    #[inline]
    pub(crate) fn begin_unframed(
        &mut self,
        lent: &mut RequestContext<'_>,
        head: FrameHead,
        request: Request<'_>,
    ) -> bool {
        lent.shards.log().is_some()
            && lent.room.returning.is_empty()
            && self.direct.begin(lent, head, request, Origin::Here).is_ok()
    }
}

/// The error for a client.
#[cold]
fn failure_text(failure: Failure, settings: &Settings) -> String {
    match settings.eviction_halted().filter(|_| failure == Failure::Full) {
        Some(why) => format!("{failure} {why}."),
        None => failure.to_string(),
    }
}

/// The error that the log has put in the place of a reply with a form of its own.
pub(crate) fn error_in(reply: &[u8]) -> String {
    match encoding::read_reply(reply).filter(|(answer, _)| answer.status == ReplyStatus::Error) {
        Some((answer, _)) => String::from_utf8_lossy(answer.bytes).into_owned(),
        None => "UNKNOWN the reply of another node cannot be read: read to find out".to_owned(),
    }
}

/// The number by which the log knows a connection as a writer. A connection's own number has 56 bits.
pub(crate) fn writer_of(core: CoreId, conn: u64) -> u64 {
    conn ^ u64::from(core.0).reverse_bits()
}

/// The encoding of a consistency level in a frame head.
pub(crate) fn level_word(level: Level) -> u32 {
    match level {
        Level::Quorum => 0,
        Level::One => LEVEL_ONE,
        Level::All => LEVEL_ALL,
        Level::Exactly(k) => LEVEL_EXACTLY | u32::from(k),
    }
}

/// Decodes the level in a frame head; unknown values mean the cluster's default.
pub(crate) fn level_of(word: u32) -> Level {
    match word {
        LEVEL_ONE => Level::One,
        LEVEL_ALL => Level::All,
        word if word & !0xff == LEVEL_EXACTLY => Level::Exactly(word as u8),
        _ => Level::Quorum,
    }
}

/// The reply to `OBJECT FREQ` if this node has a copy of the key. Each copy counts for itself, and a read of the
/// replicas would be one more use.
#[cold]
fn own_uses(lent: &mut RequestContext<'_>, request: Request<'_>) -> Option<Vec<u8>> {
    let (mut reply, now) = (Vec::new(), lent.now.wall);
    let Request::Command(spec, args, Some(protocol)) = request else { return None };
    let key = args.get(2)?;
    let hash = lent.store.locate(key);
    if !lent.store.entries().owns(hash) || !lent.store.exists(hash, key, now) {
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
    fn each_failure_of_the_cluster_ends_the_writes_of_a_pipeline() {
        use gridkv_cluster::outbox::Failure::*;
        let is_outage = |text: &str| gridkv_net::session::is_outage(text.as_bytes());
        for failure in [NoQuorum { shard: 1, have: 1, need: 2 }, NoOrderer { shard: 1 }, TimedOut { shard: 1 }, Busy] {
            assert!(is_outage(&failure.to_string()), "{failure}");
        }
        assert!(is_outage(RUN_REPLY_LOST) && is_outage(crate::data::atomic::NO_LOG));
        assert!(!is_outage("TRYAGAIN says a script") && !is_outage(&TooLarge { mib: 1 }.to_string()));
    }

    #[test]
    fn sessions_wait_while_commands_under_way_hold_too_many_bytes() {
        let mut requests = Requests::new(crate::cluster::part::scratch(&StoreConfig::default()).unwrap(), 1000);
        requests.scratch.load.add(Origin::Foreign(0, 0), 1, MAX_BYTES / 2);
        assert!(requests.has_room());
        requests.direct.load.add(Origin::Here, 1, MAX_BYTES / 2);
        assert!(!requests.has_room());
        requests.scratch.load.remove(Origin::Foreign(0, 0), 1, MAX_BYTES / 2);
        assert!(requests.has_room());
        assert_eq!((requests.under_way(), requests.scratch.load.foreign), (1, 0));
    }
}
