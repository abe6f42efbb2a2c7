//! A request that this core has begun: where it runs, and when it is sent again or given up.
//!
//! ```text
//!   New ─┬─ this is the primary: it runs ─┬─ a write ──────────────┬─▶ Running ── the commit ─┐
//!        │                                └─ a read ─▶ AwaitsEcho ─┘                          │
//!        ├─ a read that may be old or has a lease, a copy here ───────────────────────────────┼─▶ its reply
//!        ├─ another read, a copy here ─┬─ with a promise ─▶ AwaitsEcho ─┬─▶ Cleared: it runs ─┤
//!        │                             └─ Where ──▶ Asked ── At ────────┘                     │
//!        └─ Forward ──▶ Sent ── its record, or a Reply ───────────────────────────────────────┘
//! ```
//!
//! After a silence, and in a new term, a request is new again. That is safe for writes, too: the primary runs each only
//! once. Writes are sent in their order, and each names the one before it that has not ended.
//!
//! Only long work that a stuck primary has got is not sent to the next one: it may be what has stopped that core.
//!
//! A write that never left fails for certain. Of one that has, nothing is known until a primary answers.
//!
//! Not here: where requests are kept (`request_table`), and what their ends mean for their shard (`requests`).

use std::num::NonZeroU64;

use gridkv_engine::Millis;
use gridkv_engine::hash::KeyHash;

use super::api::{DiskRoom, LogRequest, RequestError, RequestKind, RequestRunner};
use super::clean::names_its_keys;
use super::cold::is_at_hand;
use super::context::{AwaitedEcho, RETRY_MS, ShardContext, may_be_old};
use super::copy::{ShardCopy, meets_expired, meets_tail};
use super::incoming::can_read_alone;
use super::landmarks::{RecordFate, unpack_landmarks};
use super::links::LinkIndex;
use super::origins::is_step;
use super::primary::{Primary, ServedRequest};
use super::read_chain::ChainLink;
use super::steps::{is_held_up_by_bulk, may_miss_share, meets_lock, walk_waits};
use super::wire::{Demand, Forward, LogSection, ReplyKind};
use crate::generation::PieceRefusal;
use crate::generation::pieces::{pieces_of, write_refusal};
use crate::ids::LogPosition;
use crate::map::{GenerationStage, majority};
use crate::outbox::Failure;
use crate::planted::Bug;
use crate::quorum::Level;

/// Bytes that a busy link moves in a millisecond, at least.
pub(super) const SENT_PER_MS: usize = 32_000;
/// The same for parts, each window of which takes a round trip. That may then last 0.4 s.
const PARTED_PER_MS: usize = 4_000;

/// A failover and the request's next attempt take so many round trips, which a timeout is not meant for.
pub(super) const TRIPS_TO_FAIL_OVER: Millis = 10;

/// A request whose work may go in slices gets so many timeouts more, and so do the requests behind such a write.
/// So does one that a bulk transaction holds up.
const TIMEOUTS_TO_PREPARE: Millis = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestProgress {
    New,
    /// It has run in this core's primary, and its reply waits.
    Running,
    /// A read waits for the echo of its round: at a primary with its reply, at a replica before it runs.
    AwaitsEcho,
    Sent,
    Asked,
    /// The read may run when the copy has applied this index.
    Cleared(u64),
    Ended(Result<(), RequestError>),
}

/// The one object of a request on the core of its client.
#[derive(Clone, Debug)]
pub(super) struct OwnRequest {
    pub(super) id: u64,
    pub(super) token: u64,
    pub(super) hash: KeyHash,
    pub(super) kind: RequestKind,
    pub(super) level: Level,
    pub(super) progress: RequestProgress,
    /// How often it has left, or run here.
    pub(super) attempts: u8,
    /// The hub has an [`AwaitedEcho`] for it.
    pub(super) is_listed: bool,
    /// A read that this core's copy has not answered.
    forwards: bool,
    /// The number of its keys, up to 255, if it is a read that may use a lease.
    leasable_keys: u8,
    /// A write that may be answered before its commit, or a barrier that asks for the fates of such writes.
    pub(super) is_early: bool,
    /// The share of a transaction whose client has its reply. It waits for its shard without a deadline.
    pub(super) is_owed: bool,
    /// The position that its reply has named.
    pub(super) at: LogPosition,
    pub(super) deadline: Millis,
    /// Whether the deadline has been put off for long records and messages.
    is_extended: bool,
    /// The term in which its primary was stuck, with this request under way.
    stuck_in: Option<NonZeroU64>,
    /// Whether its work may go in slices, once the runner was asked.
    may_be_sliced: Option<bool>,
    /// Its reply has come, and holds when the copy has committed this index. Only a new term takes that back.
    pub(super) holds_at: Option<NonZeroU64>,
    /// The round in which it last left, and when it is sent again.
    round: u64,
    retry_at: Millis,
    pub(super) bytes: Vec<u8>,
    pub(super) reply: Vec<u8>,
    pub(super) chain: ChainLink,
}

/// What the shard is on this core, for its requests.
pub(super) struct RequestRoute<'a> {
    pub(super) copy: &'a mut ShardCopy,
    pub(super) primary: Option<&'a mut Primary>,
    /// The link to the primary, if that is another node.
    pub(super) link: Option<LinkIndex>,
    /// Whether the copy gets the records of that primary.
    pub(super) follows: bool,
    /// Set while the copy has that primary's [promise](super::stream): the last index that it has got.
    pub(super) promised: Option<u64>,
    /// Complete replicas in reach.
    pub(super) reachable: usize,
}

/// The unfinished reads of a shard before the present one. A read under a lease passes no read of its keys: it might
/// have to [run again](super::read_order).
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum EarlierReads {
    /// None of them will read a key that is clean now.
    #[default]
    Apart,
    /// A turn must first give them the lease, too.
    Unseen,
    MayOverlap,
}

/// The state of one pass through the requests.
#[derive(Default)]
pub(super) struct RequestPass {
    /// The last write that has not ended.
    pub(super) last_write: u64,
    /// A write could not leave, so later ones stay; a write is sent again, so later ones are.
    pub(super) holds_writes: bool,
    repeats_writes: bool,
    /// A `Where` is in this round's batch. It asks for all reads of the shard.
    pub(super) has_asked: bool,
    /// A request has run here. The first one does so even if the turn's time is used up, or it might wait for ever.
    has_run: bool,
    /// An earlier write is late, and may be waiting for its computation.
    is_preparing: bool,
    /// The share of a transaction that this core has begun before the present request has not ended.
    pub(super) owes_share: bool,
    pub(super) earlier_reads: EarlierReads,
}

/// Inputs.
impl OwnRequest {
    /// `bytes` stand for those of the `request`.
    #[inline]
    pub(super) fn new(id: u64, request: &LogRequest<'_>, bytes: Vec<u8>, deadline: Millis) -> OwnRequest {
        let LogRequest { token, hash, kind, level, .. } = *request;
        OwnRequest {
            id,
            token,
            hash,
            kind,
            level,
            progress: RequestProgress::New,
            attempts: 0,
            is_listed: false,
            forwards: false,
            leasable_keys: 0,
            is_early: false,
            is_owed: false,
            at: LogPosition::default(),
            deadline,
            is_extended: false,
            stuck_in: None,
            may_be_sliced: None,
            holds_at: None,
            round: 0,
            retry_at: 0,
            bytes,
            reply: Vec::new(),
            chain: ChainLink::default(),
        }
    }

    /// This core's role in the shard has ended at that commit. A reply that is not committed by then holds only if
    /// its primary goes on, which is the one of the `lasting` term, or if the next one says that it has the record.
    pub(super) fn on_role(&mut self, lasting: Option<u64>, commit: u64) {
        if self.kind != RequestKind::Read && self.is_committed(commit) {
            self.progress = RequestProgress::Ended(Ok(()));
        } else if !matches!(self.progress, RequestProgress::Ended(_)) {
            self.holds_at.take_if(|_| lasting != Some(self.at.term));
            (self.progress, self.forwards) = (RequestProgress::New, false);
        }
    }

    /// The core of this term's primary is stuck, perhaps in this request if it has got it.
    pub(super) fn on_stuck_primary(&mut self, term: u64) {
        if self.holds_at.is_some() || [RequestProgress::Sent, RequestProgress::Running].contains(&self.progress) {
            self.stuck_in = NonZeroU64::new(term);
        }
    }

    /// This incarnation has ended, and with it the meaning of its ids.
    pub(super) fn on_incarnation_over(&mut self) {
        if !matches!(self.progress, RequestProgress::Ended(_)) {
            self.progress = RequestProgress::Ended(Err(self.error(Failure::NotAdmitted)));
        }
    }

    /// The map counts a loss. The parts of a sequenced request may have outlived its record, so no primary can tell
    /// whether it has run.
    pub(super) fn on_loss(&mut self) {
        if self.may_have_parts() && !matches!(self.progress, RequestProgress::Ended(_)) {
            self.progress = RequestProgress::Ended(Err(RequestError::Unknown));
        }
    }

    /// A primary has answered in the term of `at`. `is_current` says whether this core is in that term, too.
    #[inline]
    pub(super) fn on_reply(&mut self, at: LogPosition, is_current: bool, kind: ReplyKind, reply: Vec<u8>) {
        self.progress = match (self.progress, kind) {
            (RequestProgress::Ended(_), _) => return,
            // Its record may outlast its term.
            (progress, ReplyKind::AtCommit) if !is_current => match self.holds_at {
                None if self.kind != RequestKind::Read && at > self.at => progress,
                _ => return,
            },
            (progress, ReplyKind::AtCommit) => {
                self.holds_at = NonZeroU64::new(at.index);
                progress
            }
            (_, ReplyKind::Ahead) if self.kind == RequestKind::Read || at <= self.at => return,
            (progress, ReplyKind::Ahead) => progress,
            (_, ReplyKind::Final) => RequestProgress::Ended(Ok(())),
            // This core has got the reply that the record could not keep, or whose record is trimmed.
            (_, ReplyKind::Lost | ReplyKind::Unknown)
                if is_current && self.holds_at.is_some_and(|index| index.get() <= at.index)
                    || self.at.index > 0 && RecordFate::of(self.at, unpack_landmarks(&reply)) == RecordFate::Kept =>
            {
                return self.progress = RequestProgress::Ended(Ok(()));
            }
            (_, ReplyKind::Lost) => RequestProgress::Ended(Err(RequestError::ReplyLost)),
            (_, ReplyKind::Unknown | ReplyKind::Skipped) => RequestProgress::Ended(Err(RequestError::Unknown)),
        };
        (self.reply, self.at) = (reply, at);
    }

    /// A part of its reply has come, so that is not lost.
    pub(super) fn on_reply_part(&mut self, now: Millis, bytes: usize) {
        self.retry_at = now + self.pause_ms();
        self.allow_for_parts(bytes);
    }

    /// The silence after which it is sent again. A long request takes a while to be copied to the replicas, too.
    fn pause_ms(&self) -> Millis {
        (RETRY_MS << self.attempts.min(2)) + (self.bytes.len() >> 16) as Millis
    }

    /// Puts the deadline off for so many bytes in parts, unless attempts keep losing some.
    fn allow_for_parts(&mut self, bytes: usize) {
        if self.attempts <= 2 {
            self.deadline += (bytes / PARTED_PER_MS) as Millis;
        }
    }

    /// The primary has answered the `Where` of that round.
    pub(super) fn on_at(&mut self, round: u64, index: u64) {
        if self.progress == RequestProgress::Asked && self.round <= round {
            self.progress = RequestProgress::Cleared(index);
        }
    }
}

impl OwnRequest {
    /// Whether it waits for something that only a turn of its shard notices.
    #[inline]
    pub(super) fn is_held(&self) -> bool {
        matches!(self.progress, RequestProgress::New | RequestProgress::Cleared(_))
    }

    /// Whether it is a read that has yet to run, and may do so on a key that is clean. It has just been advanced.
    #[inline]
    pub(super) fn may_read_clean_key(&self) -> bool {
        let awaits_its_key = self.leasable_keys == 1 && self.progress != RequestProgress::New;
        self.kind == RequestKind::Read && self.holds_at.is_none() && !awaits_its_key
    }

    /// Whether it has its reply, and this commit is all that it has waited for.
    #[inline]
    pub(super) fn is_committed(&self, commit: u64) -> bool {
        self.holds_at.is_some_and(|index| commit >= index.get())
            && !matches!(self.progress, RequestProgress::AwaitsEcho | RequestProgress::Ended(_))
    }

    /// Whether it may have changed other shards than that of its record.
    #[inline]
    fn may_have_parts(&self) -> bool {
        self.attempts > 0 && self.kind == RequestKind::Sequenced
    }

    #[inline]
    pub(super) fn is_barrier(&self) -> bool {
        matches!(self.kind, RequestKind::Barrier | RequestKind::Sync)
    }

    /// A write that ends before this core's copy shows it takes its keys out of the caches, for its client's next read.
    /// So does a read that shows more than the hot-key cache, and a barrier, which stands for any sequenced work.
    pub(super) fn outdate_caches(
        &self,
        cx: &mut ShardContext<'_>,
        copy: &ShardCopy,
        runner: &mut impl RequestRunner,
        seen: LogPosition,
    ) {
        if self.kind == RequestKind::Read && !cx.core.hot.is_empty() {
            runner.keys(&self.bytes, &mut |key| cx.core.hot.on_read(cx.store, (cx.shard, key), self.at, &self.reply));
        }
        if self.is_barrier() {
            cx.core.hot.on_write(cx.store, (cx.shard, None), seen);
        }
        if !self.kind.may_change() || copy.shows(seen) || cx.core.planted.has(Bug::CacheMissesOwnWrite) {
            return;
        }
        let mut outdate = |key: Option<&[u8]>| {
            let hash = key.map(|key| cx.store.locate(key));
            cx.core.hot.on_write(cx.store, (cx.shard, hash), seen);
            cx.store.observers_mut().outdate(hash);
        };
        let mut has_keys = false;
        if !matches!(self.kind, RequestKind::Clear | RequestKind::Sequenced) {
            runner.keys(&self.bytes, &mut |key| {
                has_keys = true;
                outdate(Some(key));
            });
        }
        if !has_keys {
            outdate(None);
        }
    }

    /// The error of a request that cannot go on.
    fn error(&self, failure: Failure) -> RequestError {
        match self.attempts > 0 && self.kind != RequestKind::Read {
            true => RequestError::Unknown,
            false => RequestError::Failed(failure),
        }
    }

    /// Takes it as far as it can go. `seen` is the last position that a reply of its shard has shown.
    #[inline(always)]
    pub(super) fn advance(
        &mut self,
        cx: &mut ShardContext<'_>,
        route: &mut RequestRoute<'_>,
        runner: &mut impl RequestRunner,
        pass: &mut RequestPass,
        seen: LogPosition,
    ) {
        use RequestProgress::{Asked, AwaitsEcho, Cleared, Ended, New, Running, Sent};
        let (is_write, planted) = (self.kind != RequestKind::Read, cx.core.planted);
        let is_overdue = cx.now.mono >= self.deadline
            && !self.extend(cx, route)
            && !self.may_wait_for_computation(cx, route, runner, pass);
        if self.leasable_keys > 0 && !is_overdue && pass.earlier_reads == EarlierReads::Apart {
            self.look_for_lease(cx, route.copy, runner);
        }
        if self.progress == AwaitsEcho {
            self.look_for_echo(cx, route);
        }
        match self.progress {
            Ended(_) => return,
            _ if self.is_committed(route.copy.log.commit()) => return self.progress = Ended(Ok(())),
            Cleared(_) if pass.has_run && !runner.has_time() => return,
            Cleared(index) if route.copy.applied >= index || planted.has(Bug::HastyReplicaRead) => {
                if route.copy.is_whole()
                    && (planted.has(Bug::ReplicaExpires) || !meets_expired(cx, runner, &self.bytes))
                    && !meets_lock(cx, runner, &self.bytes)
                {
                    if !walk_waits(cx, runner, (cx.view.me, self.id), &self.bytes) {
                        pass.has_run = true;
                        self.read_here(cx, route.copy, runner, true);
                    }
                    if !is_overdue || self.progress != Cleared(index) {
                        return;
                    }
                }
                (self.progress, self.forwards) = (New, true);
            }
            _ if is_overdue && self.is_owed => {
                // Reads wait for it, and they need no more than its commit.
                (self.level, self.deadline) = (Level::One, cx.now.mono + cx.core.limits.timeout_ms);
                (self.progress, pass.repeats_writes) = (New, true);
            }
            _ if is_overdue => {
                let shard = cx.shard.0;
                let failure =
                    if self.progress == New { Failure::NoOrderer { shard } } else { Failure::TimedOut { shard } };
                return self.progress = Ended(Err(self.error(failure)));
            }
            New | Running => {}
            Sent if is_write && pass.repeats_writes => self.progress = New,
            Sent | Asked | AwaitsEcho | Cleared(_) if cx.now.mono >= self.retry_at => {
                if let Some(primary) = route.primary.as_ref().filter(|_| self.progress == AwaitsEcho) {
                    primary.followers.ask_for_echo(&mut cx.core.links);
                    return self.retry_at = cx.now.mono + RETRY_MS / 2;
                }
                // A peer that has not echoed the round is only slow, or the echo will show the loss.
                match route.link.map(|link| &mut cx.core.links[link]).filter(|link| link.is_alive) {
                    Some(link) if link.echoed_round < self.round => {
                        (link.wants_echo, self.retry_at) = (true, cx.now.mono + RETRY_MS / 4);
                    }
                    _ => {
                        pass.repeats_writes |= is_write;
                        (self.progress, self.forwards) = (New, true);
                    }
                }
            }
            Sent | Asked | AwaitsEcho | Cleared(_) => {}
        }
        if self.progress == New && !(is_write && pass.holds_writes) {
            if !pass.has_run || runner.has_time() {
                self.start(cx, route, runner, pass, seen);
                pass.has_run |= self.holds_at.is_some() || matches!(self.progress, Running | Ended(_));
            }
            pass.holds_writes |= is_write && self.progress == New;
        } else if self.progress == New && is_step(self.id) {
            // An owed step before it may stay for long, and this one's transaction has locks elsewhere.
            self.fail_without_quorum(cx, route, self.demand(cx).1);
        }
    }

    /// Ends a request that needs more replicas than are in reach, unless it may have run or must. Returns whether so.
    #[inline]
    fn fail_without_quorum(&mut self, cx: &ShardContext<'_>, route: &RequestRoute<'_>, need: usize) -> bool {
        let fails = route.reachable < need && (self.kind == RequestKind::Read || self.attempts == 0) && !self.is_owed;
        if fails {
            let failure = Failure::NoQuorum { shard: cx.shard.0, have: route.reachable, need };
            self.progress = RequestProgress::Ended(Err(RequestError::Failed(failure)));
        }
        fails
    }

    /// Goes on if the echo of its round has come. Otherwise it has the hub call again after an echo.
    #[inline]
    fn look_for_echo(&mut self, cx: &mut ShardContext<'_>, route: &RequestRoute<'_>) {
        let echoed = match (&route.primary, route.link) {
            (Some(primary), _) => primary.followers.confirmed_round(&cx.core.links),
            (None, _) if cx.core.planted.has(Bug::ReadBeforeEcho) => u64::MAX,
            (None, link) => link.map_or(0, |link| cx.core.links[link].incoming.echoed_round),
        };
        if echoed < self.round {
            self.await_echo(cx, route);
        } else if route.primary.is_some() {
            self.progress = RequestProgress::Running;
        } else {
            self.progress = route.promised.map_or(RequestProgress::New, RequestProgress::Cleared);
        }
    }

    #[inline]
    fn await_echo(&mut self, cx: &mut ShardContext<'_>, route: &RequestRoute<'_>) {
        if !std::mem::replace(&mut self.is_listed, true) {
            cx.core.echoes.push(AwaitedEcho { round: self.round, link: route.link, id: self.id, hash: self.hash });
        }
    }

    /// It has run in this core's primary; see [`ServedRequest::Held`].
    #[inline]
    fn hold(&mut self, cx: &mut ShardContext<'_>, route: &RequestRoute<'_>, index: u64, needs_echo: bool) {
        (self.at, self.holds_at) = (LogPosition { term: cx.term, index }, NonZeroU64::new(index.max(1)));
        self.on_left(cx, if needs_echo { RequestProgress::AwaitsEcho } else { RequestProgress::Running });
        if let Some(primary) = route.primary.as_ref().filter(|_| needs_echo) {
            primary.followers.ask_for_echo(&mut cx.core.links);
            self.look_for_echo(cx, route);
        }
        if self.is_committed(route.copy.log.commit()) {
            self.progress = RequestProgress::Ended(Ok(()));
        }
    }

    /// Puts the deadline off, once, by the time that long records, messages and links take. Returns whether it is ahead
    /// now.
    #[cold]
    fn extend(&mut self, cx: &ShardContext<'_>, route: &RequestRoute<'_>) -> bool {
        if !std::mem::replace(&mut self.is_extended, true) {
            let is_receiving = route.link.is_some_and(|link| cx.core.links[link].is_receiving());
            let coming = if is_receiving { cx.core.limits.message_bytes } else { 0 };
            // A request travels to the primary, and its record to the other replicas.
            let bytes = 3 * self.bytes.len().max(route.copy.log.pending_bytes()) + coming;
            self.deadline += (bytes / SENT_PER_MS) as Millis + TRIPS_TO_FAIL_OVER * cx.core.links.farthest_ms();
        }
        cx.now.mono < self.deadline
    }

    #[cold]
    fn may_wait_for_computation(
        &mut self,
        cx: &ShardContext<'_>,
        route: &RequestRoute<'_>,
        runner: &mut impl RequestRunner,
        pass: &mut RequestPass,
    ) -> bool {
        // Gossip needs seconds to notice that this node is cut off.
        let (links, replicas) = (&cx.core.links, &cx.placement().replicas);
        let is_silent = |link: LinkIndex| links[link].is_silent_for(cx.core.limits.timeout_ms * 2 / 3);
        let heard = replicas.iter().filter(|replica| !links.find(replica.node, cx.shard).is_some_and(is_silent));
        let is_served =
            route.primary.is_some() || route.link.is_some_and(|link| links[link].is_alive && !is_silent(link));
        if pass.is_preparing {
            // It needs a timeout of its own afterwards.
            self.deadline = cx.now.mono + cx.core.limits.timeout_ms;
        }
        let may_wait = is_served
            && route.reachable.min(heard.count()) >= majority(replicas.len())
            && cx.now.mono < self.deadline + TIMEOUTS_TO_PREPARE * cx.core.limits.timeout_ms;
        if may_wait && is_held_up_by_bulk(cx, &self.bytes) {
            return true;
        }
        let may_wait = may_wait
            && matches!(self.kind, RequestKind::Conditional | RequestKind::Read)
            && (pass.is_preparing || self.may_be_sliced(runner));
        // Nothing waits behind a read.
        pass.is_preparing |= may_wait && self.kind != RequestKind::Read;
        pass.is_preparing || may_wait
    }

    fn may_take_long(&self, runner: &mut impl RequestRunner) -> bool {
        match self.kind {
            RequestKind::Sequenced => pieces_of(&self.bytes).any(|(_, piece)| runner.may_take_long(piece)),
            _ => runner.may_take_long(&self.bytes),
        }
    }

    fn may_be_sliced(&mut self, runner: &mut impl RequestRunner) -> bool {
        *self.may_be_sliced.get_or_insert_with(|| runner.may_be_prepared(&self.bytes))
    }

    /// Runs a read on this core's copy, unless it must wait for the disk or for the end of its reply.
    #[inline]
    fn read_here(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &ShardCopy,
        runner: &mut impl RequestRunner,
        is_present: bool,
    ) {
        if !is_at_hand(cx, runner, &self.bytes) {
            return;
        }
        if let Some(reply) = copy.read(cx, runner, (cx.view.me, self.id, Some(self.token)), (&self.bytes, is_present)) {
            // Unless it was cleared some time ago, it has begun just now, and shows all that ended reads have shown.
            let floor = if self.progress == RequestProgress::New { self.chain.floor } else { LogPosition::default() };
            self.at = copy.position_of_read(runner).max(floor);
            (self.reply, self.progress) = (reply, RequestProgress::Ended(Ok(())));
        }
    }

    /// The same under a lease. Returns false if the read has to ask another node.
    #[inline(never)]
    fn read_under_lease(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &ShardCopy,
        runner: &mut impl RequestRunner,
        earlier: EarlierReads,
    ) -> bool {
        let earlier = if cx.core.planted.has(Bug::LeasedReadOvertakes) { EarlierReads::Apart } else { earlier };
        let is_leased = cx.core.leases.want(cx.shard)
            && earlier != EarlierReads::MayOverlap
            && copy.are_clean(cx, runner, &self.bytes);
        if self.leasable_keys == 0 {
            runner.keys(&self.bytes, &mut |_| {
                self.leasable_keys = self.leasable_keys.saturating_add(1);
                cx.core.count_read(cx.shard, is_leased);
            });
        }
        if is_leased && earlier == EarlierReads::Apart {
            self.read_here(cx, copy, runner, true);
        }
        is_leased
    }

    /// Begins again if it waits for another node, and need not any more.
    #[inline(never)]
    fn look_for_lease(&mut self, cx: &mut ShardContext<'_>, copy: &ShardCopy, runner: &mut impl RequestRunner) {
        use RequestProgress::{Asked, AwaitsEcho, Cleared, New, Sent};
        if matches!(self.progress, Sent | Asked | AwaitsEcho | Cleared(_))
            && self.holds_at.is_none()
            && cx.core.may_lease(cx.view, cx.copies, self.level)
            && cx.core.leases.clock < cx.core.leases.end_of(cx.shard)
            && copy.are_clean(cx, runner, &self.bytes)
        {
            self.progress = New;
        }
    }

    /// What its level means now, and how many replicas that needs.
    #[inline]
    fn demand(&self, cx: &ShardContext<'_>) -> (Demand, usize) {
        let copies = cx.copies;
        let (commit, (w, _)) = ((Demand::Commit, majority(copies)), cx.view.map.quorums.of(copies));
        // A node that is cut off may have been replaced, and must not rely on few copies.
        let may_be_alone = !cx.view.isolated;
        let need = self.level.need(w, copies);
        match (self.kind, self.level) {
            (RequestKind::Read, level) if may_be_alone && may_be_old(cx.view, copies, level) => (Demand::Copies(1), 1),
            (RequestKind::Read | RequestKind::Check, _) => commit,
            (_, Level::All) => (Demand::Applied, copies),
            (RequestKind::Blind, _) if need < commit.1 && may_be_alone => (Demand::Copies(need as u8), need),
            _ if need > commit.1 => (Demand::Copies(need as u8), need),
            _ => commit,
        }
    }

    #[inline]
    fn start(
        &mut self,
        cx: &mut ShardContext<'_>,
        route: &mut RequestRoute<'_>,
        runner: &mut impl RequestRunner,
        pass: &mut RequestPass,
        seen: LogPosition,
    ) {
        if self.stuck_in.is_some_and(|term| term.get() != cx.term) && !self.is_owed && self.may_take_long(runner) {
            return self.progress = RequestProgress::Ended(Err(self.error(Failure::TimedOut { shard: cx.shard.0 })));
        }
        if self.may_have_parts() && cx.view.map.sequence.stage == GenerationStage::Closed {
            // Only a cut makes sure that a request without a record has left no parts.
            return;
        }
        let ((demand, need), is_read) = (self.demand(cx), self.kind == RequestKind::Read);
        let may_be_old = is_read && demand != Demand::Commit;
        let is_alone = may_be_old && can_read_alone(cx.view, cx.shard, route.copy, seen);
        if pass.owes_share && (self.is_barrier() || may_be_old && may_miss_share(cx, runner, &self.bytes, is_alone)) {
            return;
        }
        if is_alone && !meets_tail(cx, runner, &self.bytes) {
            // No position tells by which time such a read has hidden expired keys, so it runs in its order.
            if self.chain.awaits_earlier {
                // The earlier read has a deadline of its own, which may be later.
                self.deadline = self.deadline.max(cx.now.mono + cx.core.limits.timeout_ms);
            } else {
                self.read_here(cx, route.copy, runner, false);
            }
            return;
        }
        let may_stay = is_read && !runner.needs_primary(self.token);
        let may_lease =
            may_stay && cx.core.may_lease(cx.view, cx.copies, self.level) && names_its_keys(cx, runner, &self.bytes);
        if may_lease && self.read_under_lease(cx, route.copy, runner, pass.earlier_reads) {
            return;
        }
        if self.fail_without_quorum(cx, route, need) {
            return;
        }
        if cx.core.disks.is_any_short && self.attempts == 0 {
            // A barrier is a record, too. The last room is for `FLUSHALL`.
            if self.is_barrier() && cx.shortage(need).is_some_and(|shortage| shortage.room >= DiskRoom::Clearing) {
                let failure = Failure::TimedOut { shard: cx.shard.0 };
                return self.progress = RequestProgress::Ended(Err(RequestError::Failed(failure)));
            } else if self.refuse_for_disk(cx, runner, need) {
                return self.progress = RequestProgress::Ended(Ok(()));
            }
        }
        let after = if is_read { seen.index } else { pass.last_write };
        self.is_early |= self.kind == RequestKind::Blind && need < majority(cx.copies);
        let bytes = if self.is_early && self.is_barrier() { &[1] } else { &self.bytes[..] };
        let request = Forward { id: self.id, after, hash: self.hash, kind: self.kind, demand, may_lease, bytes };
        if let Some(primary) = &mut route.primary {
            match primary.serve(cx, route.copy, runner, (cx.view.me, Some(self.token)), &request) {
                ServedRequest::Later => {}
                ServedRequest::Taken => self.on_left(cx, RequestProgress::Running),
                ServedRequest::Held { index, needs_echo, reply } => {
                    self.reply = reply;
                    self.hold(cx, route, index, needs_echo);
                }
            }
            return;
        }
        let link = route.link.filter(|&link| cx.core.links[link].is_alive);
        let Some(link) = link.or_else(|| may_be_old.then(|| other_replica(cx)).flatten()) else { return };
        if may_stay && !may_be_old && !self.forwards && route.follows && route.copy.is_whole() {
            if route.promised.is_some() {
                cx.core.links[link].wants_echo = true;
                self.on_left(cx, RequestProgress::AwaitsEcho);
                return self.look_for_echo(cx, route);
            } else if !std::mem::replace(&mut pass.has_asked, true) {
                cx.send(link, &LogSection::Where);
            }
            return self.on_left(cx, RequestProgress::Asked);
        }
        if self.bytes.len() > cx.core.limits.message_bytes {
            // It has run here, before this node ceased to be the primary.
            let has_run = self.attempts > 0 && !is_read;
            self.reply.clear();
            match self.kind {
                RequestKind::Sequenced => write_refusal(&mut self.reply, PieceRefusal::Unfit),
                _ => runner.refuse_as_too_large(&mut self.reply),
            }
            self.progress = RequestProgress::Ended(if has_run { Err(RequestError::Unknown) } else { Ok(()) });
        } else if cx.core.links.is_long(request.bytes.len()) || cx.core.links.has_room(link) {
            let term = if may_be_old { seen.term } else { cx.term };
            let (links, has_disk) = (&mut cx.core.links, cx.core.disk.is_some());
            if !links.is_long(request.bytes.len()) {
                links.forward(link, cx.shard, term, request, has_disk);
            } else {
                let (bytes, is_last) = links.forward_in_parts(link, (cx.shard, term), request, has_disk);
                self.allow_for_parts(bytes);
                if !is_last {
                    return;
                }
            }
            cx.core.stats.forwarded += 1;
            self.on_left(cx, RequestProgress::Sent);
        }
    }

    /// Makes the reply of a write that has never left, if the disks of so many copies have no room for it.
    #[cold]
    fn refuse_for_disk(&mut self, cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, need: usize) -> bool {
        let Some(shortage) = cx.shortage(need).filter(|_| self.kind.may_change() && !is_step(self.id)) else {
            return false;
        };
        if self.kind == RequestKind::Sequenced {
            // While there is room for removals, each command finds out for itself.
            let is_refused = shortage.room > DiskRoom::Removals;
            is_refused.then(|| write_refusal(&mut self.reply, PieceRefusal::Unfit));
            return is_refused;
        }
        let has_room = self.kind == RequestKind::Clear && shortage.room <= DiskRoom::Clearing;
        let is_refused = !has_room && runner.refuse_for_disk(&self.bytes, shortage, &mut self.reply);
        if is_refused {
            cx.store.budget_mut().refuse_for_disk();
        }
        is_refused
    }

    #[inline]
    fn on_left(&mut self, cx: &mut ShardContext<'_>, progress: RequestProgress) {
        cx.core.stats.retried += u64::from(self.attempts > 0);
        let pause = self.pause_ms();
        (self.progress, self.attempts) = (progress, self.attempts.saturating_add(1));
        (self.round, self.retry_at) = (cx.core.links.round(), cx.now.mono + pause);
    }
}

/// A complete replica in reach, while the primary is not.
#[cold]
fn other_replica(cx: &ShardContext<'_>) -> Option<LinkIndex> {
    let complete = cx.placement().replicas.iter().filter(|replica| !replica.filling);
    complete.filter_map(|replica| cx.core.links.find(replica.node, cx.shard)).find(|&link| cx.core.links[link].is_alive)
}
