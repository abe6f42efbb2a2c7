//! The primary of a shard in one term: runs requests on its store, and makes a record of each write.
//!
//! The store runs ahead of the commit, so writes of one key share a round trip; only their replies wait. The primary
//! *holds* its requests until the first record of its term is committed, and while a `Clear` is not, which has no undo.
//!
//! **Each write runs once.** Its record has its origin, its id and its reply. A write whose id is not above the last of
//! its origin is looked up, not run. One whose predecessor is not in the log is dropped, and its origin sends both
//! again.
//!
//! Not here: what is sent and committed (`followers`), when a reply leaves (`waiters`, `replies_ahead`), and requests
//! over several shards (`admission`).

use gridkv_engine::Millis;
use gridkv_engine::command::Spec;
use gridkv_engine::journal::JournalChange;
use gridkv_engine::store::{RequestName, ShardRole};

use super::api::{DiskRoom, RequestKind, RequestRunner, SHORT_REPLY};
use super::clean::outdate_caches;
use super::cold::is_at_hand;
use super::comparison::DigestComparisons;
use super::context::{RETRY_MS, ShardContext, USUAL_REPLY, prefetch_start};
use super::copy::{ShardCopy, digest_word, meets_expired};
use super::followers::Followers;
use super::kept_replies::{RepliesAhead, is_in_record};
use super::landmarks::pack_landmarks;
use super::open_batch::AdmittedRequests;
use super::origins::{OriginTable, is_of_namesake, is_step};
use super::record::{LogRecord, RecordKind};
use super::steps::StepRecord;
use super::stream::SentRecord;
use super::waiters::{WaiterAnswer, WaitingReplies, WaitingReply};
use super::wire::{Demand, Forward, LogSection, LogStanding, ReplyKind};
use super::{steps, stuck};
use crate::generation::PartTag;
use crate::ids::NodeNo;
use crate::map::{GenerationStage, majority};
use crate::planted::Bug;

/// On small values, no request of up to so many bytes is much work. So it need not be read to find that out.
const BRIEF_REQUEST: usize = 256;

/// What has become of a request at its primary.
#[derive(Debug)]
pub(super) enum ServedRequest {
    /// Nothing: it must wait.
    Later,
    /// The primary has sent its reply, or will. Or it has dropped the request.
    Taken,
    /// It is this core's, and keeps its reply itself. That holds once `index` is committed, and with `needs_echo` once
    /// a quorum has echoed the present round.
    Held { index: u64, needs_echo: bool, reply: Vec<u8> },
}

#[derive(Clone, Debug)]
#[repr(C)]
pub(super) struct Primary {
    /// The indexes of the first records of the term, and of the shard epoch.
    term_start: u64,
    /// The records up to here were streamed to all followers in reach, or the machine has had a turn since.
    sent: u64,
    /// Bytes of the tail that the core's usage counts.
    pub(super) counted_tail: usize,
    /// It [hands over](crate::hand_over), and so runs no further request.
    pub(super) is_closed: bool,
    pub(super) followers: Followers,
    pub(super) waiters: WaitingReplies,
    /// The last requests of this term, committed or not.
    pub(super) origins: OriginTable,
    pub(super) admitted: AdmittedRequests,
    pub(super) ahead: RepliesAhead,
    // The usual request needs none of the following.
    pub(super) epoch_start: u64,
    comparisons: DigestComparisons,
    echo_at: Millis,
    /// A write was answered early, which would have to wait for holders. So there are no grants until then.
    grants_from: Millis,
    /// Long writes that were not prepared when the runner was last asked. Asking takes a pass through their bytes.
    pub(super) unprepared: Vec<(NodeNo, u64)>,
}

impl Primary {
    /// Begins the term with the best log, and with what the promotion has heard.
    pub(super) fn new(cx: &mut ShardContext<'_>, copy: &mut ShardCopy, answers: &[(NodeNo, LogStanding)]) -> Primary {
        if copy.log.is_void() {
            copy.skip(cx.term);
            copy.note_state(cx.store, cx.core, cx.shard);
        }
        let is_cut =
            matches!(cx.view.map.sequence.stage, GenerationStage::Cut(_)) || cx.view.map.left_out(cx.shard).is_some();
        let is_above = |batch| is_cut && !cx.core.watermark.covers(cx.shard, batch);
        // No copy has committed a part above the cut, nor anything behind it.
        if let Some(first) = copy.log.open_parts().iter().find(|part| is_above(part.tag.batch))
            && !cx.core.planted.has(Bug::PromotionKeepsParts)
        {
            copy.log.cut(first.index - 1);
        }
        let term_start = copy.log.last().index + 1;
        let mut primary = Primary {
            term_start,
            epoch_start: term_start,
            sent: 0,
            followers: Followers::default(),
            waiters: WaitingReplies::default(),
            origins: OriginTable::default(),
            admitted: AdmittedRequests::new(),
            ahead: RepliesAhead::default(),
            counted_tail: 0,
            is_closed: false,
            comparisons: DigestComparisons::default(),
            echo_at: 0,
            grants_from: 0,
            unprepared: Vec::new(),
        };
        primary.begin_epoch(cx, copy);
        primary.followers.on_map(cx);
        for (node, standing) in answers {
            if let Some(follower) = primary.followers.get(*node) {
                follower.on_standing(cx, &mut copy.log, standing, u64::MAX);
                copy.on_sure_commit(standing.sure);
            }
        }
        cx.core.stats.promotions += 1;
        primary
    }

    /// The map has changed, and the term has not.
    pub(super) fn on_map(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy) {
        if copy.log.epoch != cx.placement().epoch {
            self.begin_epoch(cx, copy);
        }
        self.followers.on_map(cx);
        self.origins.prune(&cx.view.map);
    }

    /// A replica that holds this record has all that was committed in earlier shard epochs.
    fn begin_epoch(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy) {
        record_upkeep(cx, copy);
        let record = LogRecord::own(RecordKind::Epoch, cx.placement().epoch, &[], &[]);
        self.epoch_start = push(cx, copy, &LogRecord { note: &cx.term.to_le_bytes(), ..record });
        self.comparisons.on_epoch();
    }

    /// Whether it must not overwrite a replica before the map has counted a possible loss.
    pub(super) fn needs_counted_loss(&self) -> bool {
        self.comparisons.is_outvoted || self.followers.all.iter().any(|follower| follower.has_lost_commit)
    }

    /// Begins to load what the usual request needs of it.
    #[inline]
    pub(super) fn prefetch(&self) {
        prefetch_start(self, std::mem::offset_of!(Primary, epoch_start));
        self.followers.prefetch();
    }

    /// Whether it runs requests: its store shows the whole log, and all of former terms is committed.
    #[inline]
    pub(super) fn is_serving(&self, copy: &ShardCopy) -> bool {
        copy.log.commit() >= self.term_start && copy.applied == copy.log.last().index
    }

    #[inline]
    pub(super) fn tail_bytes(&self, cx: &ShardContext<'_>, copy: &ShardCopy) -> usize {
        // A read need not load the undo of a shard without a tail.
        match copy.log.tail_bytes() {
            0 => 0,
            bytes => bytes + cx.store.recorder().undo_bytes(cx.shard) + self.ahead.bytes(),
        }
    }

    /// Whether the tail takes one more record. Shards that cannot commit must not take the room of all others.
    #[inline]
    pub(super) fn has_room(&self, cx: &ShardContext<'_>, copy: &ShardCopy) -> bool {
        let (own, limits) = (self.tail_bytes(cx, copy), &cx.core.limits);
        let all = cx.core.usage.tail_bytes - self.counted_tail + own;
        own < limits.shard_tail_bytes && (all < limits.core_tail_bytes || own == 0 && all < limits.record_bytes)
    }

    /// The last record that a quorum and all holders of leases have, if that is of this term.
    #[inline]
    pub(super) fn held(&self, cx: &ShardContext<'_>) -> Option<u64> {
        let (mut held, planted) = (self.followers.reached(|follower| follower.confirmed), cx.core.planted);
        if !(planted.has(Bug::CommitSkipsHolders)
            || planted.has(Bug::LockSkipsHolders) && cx.store.entries().has_ledger(cx.shard))
        {
            held = held.min(self.followers.held_by_holders());
        }
        // A record of a former term may be on a quorum and still be replaced (Raft, figure 8).
        (held >= self.term_start).then_some(held)
    }

    /// Commits what is held, and opens the store if requests may run. `confirmed` is a record of this term.
    #[inline]
    pub(super) fn commit(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy, confirmed: Option<&SentRecord>) {
        if let Some(all) = self.held(cx) {
            let held = copy.on_held(cx, all);
            let held = if cx.core.planted.has(Bug::PrimaryIgnoresWatermark) { all } else { held };
            if let Some(next) = confirmed.filter(|record| record.index == copy.log.commit() + 1 && record.index <= held)
            {
                copy.log.commit_next(next.origin, next.id, next.bytes as usize);
            }
            copy.log.commit_until(held);
        }
        cx.store.commit(cx.shard, copy.log.commit());
        if copy.applied < copy.log.commit() {
            copy.apply_slice(cx, u64::MAX);
        }
        self.choose_role(cx, copy);
    }

    /// Opens the store if requests may run, and closes it otherwise.
    #[inline]
    pub(super) fn choose_role(&self, cx: &mut ShardContext<'_>, copy: &ShardCopy) {
        let is_held = cx.core.batch.held.has(cx.shard) && !cx.core.planted.has(Bug::HeldShardIsOpen);
        let role = match () {
            _ if cx.core.is_solo => ShardRole::Unlogged,
            _ if self.is_closed || is_held => ShardRole::Closed,
            _ if self.is_serving(copy) && copy.is_whole() && self.has_room(cx, copy) => ShardRole::Open,
            _ => ShardRole::Closed,
        };
        if cx.store.recorder().role(cx.shard) != role {
            cx.store.set_role(cx.shard, role);
        }
    }

    /// Sends the followers what they lack.
    #[inline]
    pub(super) fn send(&mut self, cx: &mut ShardContext<'_>, copy: &ShardCopy) {
        self.followers.send(cx, copy, self.term_start, self.waiters.needs_applied());
        self.sent = copy.log.last().index;
    }

    /// Streams the newest records. Returns false if some follower needs [`Primary::send`].
    #[inline]
    pub(super) fn stream(&mut self, cx: &mut ShardContext<'_>, copy: &ShardCopy) -> bool {
        if self.sent != copy.log.last().index {
            self.stream_answer(cx, copy, NodeNo(0));
        }
        self.sent == copy.log.last().index
    }

    /// Streams the newest records. Returns whether the last one has gone to `answered` as the reply to its request.
    #[inline]
    fn stream_answer(&mut self, cx: &mut ShardContext<'_>, copy: &ShardCopy, answered: NodeNo) -> bool {
        let (have_all, has_answered) = self.followers.stream(cx, &copy.log, self.term_start, answered);
        if have_all {
            self.sent = copy.log.last().index;
        }
        has_answered
    }

    /// Returns whether the shard needs a turn.
    pub(super) fn on_tick(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy) -> bool {
        // Other shards may have freed the room that this one lacked.
        let (now, mut is_due) = (cx.now.mono, cx.store.recorder().role(cx.shard) == ShardRole::Closed);
        if self.waiters.needs_echo() && self.echo_at <= now {
            self.echo_at = now + RETRY_MS / 2;
            self.followers.ask_for_echo(&mut cx.core.links);
        }
        if self.ahead.bytes() > 0 {
            self.give_up_late_origins(cx);
            is_due = true;
        }
        if !self.waiters.is_empty() {
            self.waiters.expire(cx, now);
            is_due = true;
        }
        is_due |= self.comparisons.on_tick(cx, &mut self.followers);
        let may_check = self.is_serving(copy) && !self.followers.all.is_empty() && !cx.core.batch.held.has(cx.shard);
        if self.comparisons.is_due(cx, copy) && may_check {
            self.check(cx, copy, (NodeNo(0), 0));
            is_due = true;
        }
        self.followers.all.iter_mut().for_each(|follower| follower.transfer.expire(now, cx.store));
        self.followers.on_tick(now, &copy.log) | self.followers.watch_holders(cx, &copy.log) | is_due
    }

    /// Has commits wait for a replica until that time, if it may have a lease. Returns whether so.
    pub(super) fn grant(&mut self, cx: &ShardContext<'_>, copy: &ShardCopy, node: NodeNo, until: Millis) -> bool {
        self.is_serving(copy) && self.grants_from <= cx.now.mono && self.followers.grant(cx, node, until)
    }

    fn check(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy, (origin, id): (NodeNo, u64)) -> u64 {
        record_upkeep(cx, copy);
        let digest = digest_word(&cx.store.entries().digest(cx.shard)).to_le_bytes();
        let index = push(cx, copy, &LogRecord { kind: RecordKind::Check, origin, id, note: &digest, changes: &[] });
        self.comparisons.on_record(cx.now.mono, index);
        index
    }

    /// Answers a replica's `Where`, which it has sent in `round`.
    #[inline]
    pub(super) fn on_where(&mut self, cx: &mut ShardContext<'_>, copy: &ShardCopy, origin: NodeNo, round: u64) {
        let Some(follower) = self.followers.get(origin) else { return };
        // Not the commit: a replica may have committed more, and shown it.
        let index = if cx.core.planted.has(Bug::ReadIndexIsCommit) { copy.log.commit() } else { copy.log.last().index };
        if follower.is_pair {
            let promises = follower.promise(cx, copy.log.last().index);
            return cx.send(follower.link, &LogSection::At { round, index, promises });
        }
        let reply = waiting(cx, (origin, round), index, WaiterAnswer::At, Vec::new());
        self.waiters.add_read(cx, Some(&self.followers), reply);
    }

    /// Runs a request, or finds that it has run. `token` is set if it is this core's.
    #[inline]
    pub(super) fn serve(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &mut ShardCopy,
        runner: &mut impl RequestRunner,
        (origin, token): (NodeNo, Option<u64>),
        request: &Forward<'_>,
    ) -> ServedRequest {
        if request.kind == RequestKind::Read {
            return self.read(cx, copy, runner, (origin, token), request);
        }
        if !self.is_serving(copy) {
            return ServedRequest::Later;
        }
        let last = self.origins.get(origin, request.id).or_else(|| copy.log.origins.get(origin, request.id));
        let last = last.filter(|&last| !is_of_namesake(last, request.id));
        let is_forgotten = || origin <= self.origins.forgotten.max(copy.log.origins.forgotten);
        if last.is_none() && is_forgotten() && cx.view.map.member(origin).is_none() {
            return ServedRequest::Taken;
        }
        let last = last.unwrap_or(0);
        if request.id <= last && !cx.core.planted.has(Bug::RetryRunsTwice) {
            self.answer_again(cx, copy, origin, request, last);
            return ServedRequest::Taken;
        }
        if (request.kind == RequestKind::Sequenced || !self.admitted.is_empty())
            && let Some(served) = self.admit(cx, copy, runner, (origin, last), request)
        {
            return served;
        }
        if request.after > last {
            return ServedRequest::Taken;
        }
        if cx.store.recorder().role(cx.shard) == ShardRole::Closed || !self.has_room(cx, copy) {
            return ServedRequest::Later;
        }
        let is_step = is_step(request.id);
        if request.kind.is_conditional()
            && token.is_none()
            && cx.core.links.find(origin, cx.shard).is_some_and(|link| cx.core.links[link].is_flooded())
        {
            return ServedRequest::Later;
        }
        if !is_step && steps::awaits_lock(cx, runner, request)
            || request.kind.is_conditional() && !is_at_hand(cx, runner, request.bytes)
        {
            return ServedRequest::Later;
        }
        let is_long = request.bytes.len() > Spec::SHORT_PAYLOAD;
        if (request.kind == RequestKind::Blind || request.kind.is_conditional())
            && !is_step
            && (cx.store.entries().has_large_values()
                || is_long
                || cx.store.is_preparing()
                || request.bytes.len() > BRIEF_REQUEST && runner.may_be_prepared(request.bytes))
        {
            if self.unprepared.contains(&(origin, request.id)) {
                return ServedRequest::Later;
            }
            cx.store.name_request(Some(RequestName::Logged(origin.0, request.id)));
            if !runner.is_prepared(cx.store, cx.shard, request.bytes, cx.now.wall) {
                cx.store.name_request(None);
                self.unprepared.extend(is_long.then_some((origin, request.id)));
                return ServedRequest::Later;
            }
        }
        let (index, answer, mut bytes) = match request.kind {
            _ if is_step => {
                let (index, reply) = step(cx, copy, runner, (origin, token), request);
                (index, WaiterAnswer::Reply(ReplyKind::Final), reply)
            }
            RequestKind::Barrier | RequestKind::Sync => {
                let (index, reply) = barrier(cx, copy, origin, request);
                (index, WaiterAnswer::Reply(ReplyKind::Final), reply)
            }
            RequestKind::Check => (self.check(cx, copy, (origin, request.id)), WaiterAnswer::Check, Vec::new()),
            RequestKind::Clear => {
                (clear(cx, copy, (origin, request.id), &[]), WaiterAnswer::Reply(ReplyKind::Final), Vec::new())
            }
            _ => {
                let (index, reply) = write(cx, copy, runner, (origin, token), request);
                cx.store.name_request(None);
                (index, WaiterAnswer::Reply(ReplyKind::Final), reply)
            }
        };
        let asked = (origin, request.id, demand_here(cx, copy, request));
        if bytes.len() > SHORT_REPLY && !copy.log.record(index).changes.is_empty() && may_remove(request) {
            let Some(reply) = self.send_ahead(cx, asked, (index, bytes)) else { return ServedRequest::Taken };
            bytes = reply;
        }
        self.answer(cx, copy, asked, (index, answer, bytes))
    }

    /// Sends the reply to a write whose record is the last one, or has it wait.
    #[inline(always)]
    pub(super) fn answer(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &ShardCopy,
        (origin, id, demand): (NodeNo, u64, Demand),
        (index, answer, bytes): (u64, WaiterAnswer, Vec<u8>),
    ) -> ServedRequest {
        self.origins.note(origin, id);
        if demand == Demand::Commit && origin == cx.view.me {
            return ServedRequest::Held { index, needs_echo: false, reply: bytes };
        }
        let is_kept = bytes.len() <= SHORT_REPLY || copy.log.record(index).reply().len() == bytes.len();
        let reply = waiting(cx, (origin, id), index, answer, bytes);
        if demand != Demand::Commit || !self.followers.get(origin).is_some_and(|follower| follower.commits_alone(cx)) {
            if matches!(demand, Demand::Copies(need) if usize::from(need) < majority(cx.copies)) {
                self.grants_from = cx.now.mono + cx.core.limits.lease_pause_ms;
            }
            self.waiters.add_write(cx, demand, reply);
        } else if self.stream_answer(cx, copy, if is_kept { origin } else { NodeNo(0) }) {
            cx.core.recycle(reply.bytes);
        } else {
            let answer = WaiterAnswer::Reply(ReplyKind::AtCommit);
            WaitingReply { answer, ..reply }.deliver(cx, &mut |_, _, _, _| {});
        }
        ServedRequest::Taken
    }

    /// Answers a write whose id is not above `last`, the last of its origin.
    #[cold]
    fn answer_again(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &ShardCopy,
        origin: NodeNo,
        request: &Forward<'_>,
        last: u64,
    ) {
        let mut records = (copy.log.base() + 1..=copy.log.last().index).rev().map(|at| (at, copy.log.record(at)));
        let is_before = |id: u64| id <= request.id && !is_step(id ^ request.id);
        let found = records.find(|(_, record)| record.origin == origin && is_before(record.id));
        let (index, answer, note) = match found {
            Some((index, record)) if record.id == request.id => match record.kind {
                RecordKind::Request | RecordKind::Sync | RecordKind::Part => {
                    (index, WaiterAnswer::Reply(ReplyKind::Final), record.reply())
                }
                RecordKind::Check => (index, WaiterAnswer::Check, &[][..]),
                _ => (index, WaiterAnswer::Reply(ReplyKind::Lost), &[][..]),
            },
            // That holds only once the later write is committed.
            Some(_) => (copy.log.last().index, WaiterAnswer::Reply(ReplyKind::Skipped), &[][..]),
            None if request.id == last => (copy.log.base(), WaiterAnswer::Reply(ReplyKind::Lost), &[][..]),
            None => (copy.log.base(), WaiterAnswer::Reply(ReplyKind::Unknown), &[][..]),
        };
        let demand = if answer == WaiterAnswer::Reply(ReplyKind::Skipped) {
            Demand::Commit
        } else {
            demand_here(cx, copy, request)
        };
        // The first answer may still wait, with the reply that the record could not keep.
        if !self.ahead.repeat(cx, origin, request.id) && !self.waiters.renew(cx, origin, request.id) {
            let bytes = match answer {
                WaiterAnswer::Reply(ReplyKind::Lost | ReplyKind::Unknown) => newest_landmarks(copy, index),
                _ => cx.core.copy_of(note),
            };
            self.waiters.add_write(cx, demand, waiting(cx, (origin, request.id), index, answer, bytes));
        }
    }

    /// Whether its tail may never be committed. A replica with little room may refuse the next record, and one that has
    /// refused all of this term still seems whole, so only their disks tell.
    #[cold]
    fn is_stuck(&self, cx: &ShardContext<'_>, copy: &ShardCopy, room: DiskRoom) -> bool {
        let confirms = self.followers.reached(|it| (it.is_whole && cx.core.links[it.link].is_alive).into());
        copy.log.commit() < copy.log.last().index
            && (confirms == 0 || room > DiskRoom::Removals)
            && !cx.core.planted.has(Bug::ReadsWaitForRoom)
    }

    #[inline]
    fn read(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &mut ShardCopy,
        runner: &mut impl RequestRunner,
        (origin, token): (NodeNo, Option<u64>),
        request: &Forward<'_>,
    ) -> ServedRequest {
        let is_hasty = cx.core.planted.has(Bug::ServesBeforeFirstCommit) && copy.log.commit() < self.term_start;
        let room = cx.shortage(0).map_or(DiskRoom::Plenty, |shortage| shortage.room);
        let passes = room != DiskRoom::Plenty
            && self.is_stuck(cx, copy, room)
            && stuck::may_pass(cx, copy, runner, request.bytes);
        if self.is_closed || cx.core.batch.held.has(cx.shard) || !self.is_serving(copy) && !is_hasty && !passes {
            return ServedRequest::Later;
        }
        let link = if token.is_none() { cx.core.links.find(origin, cx.shard) } else { None };
        // Without room for their removal, expired keys are only hidden.
        let keeps_expired = room > DiskRoom::Removals;
        if link.is_some_and(|link| !cx.core.links.has_room_for_reply(link))
            || steps::awaits_lock(cx, runner, request)
            || request.demand == Demand::Commit && steps::walk_waits(cx, runner, (origin, request.id), request.bytes)
            || passes && !keeps_expired && meets_expired(cx, runner, request.bytes)
            || !keeps_expired && !remove_expired(cx, runner, request.bytes)
            || !is_at_hand(cx, runner, request.bytes)
        {
            return ServedRequest::Later;
        }
        if passes {
            let bytes = stuck::read_past_tail(cx, copy, runner, request.bytes, token);
            let reply = waiting(cx, (origin, request.id), 0, WaiterAnswer::Reply(ReplyKind::Final), bytes);
            self.waiters.add_passing_read(cx, &self.followers, reply);
            return ServedRequest::Taken;
        }
        // A `WATCH` must not see these removals as later changes.
        record_upkeep(cx, copy);
        let bytes =
            copy.read(cx, runner, (origin, request.id, token), (request.bytes, request.demand == Demand::Commit));
        record_upkeep(cx, copy);
        let Some(bytes) = bytes else { return ServedRequest::Later };
        let index = if is_hasty { 0 } else { runner.take_frozen_index().unwrap_or(copy.applied) };
        let is_leased =
            request.may_lease && (cx.core.leases.want(cx.shard) || cx.core.planted.has(Bug::ForwardTrustsLease));
        let confirms = request.demand == Demand::Commit && !is_leased || cx.view.isolated;
        if token.is_some() {
            let needs_echo = confirms && !cx.core.planted.has(Bug::UnconfirmedRead);
            let index = if confirms && cx.core.planted.has(Bug::UncommittedRead) { 0 } else { index };
            return ServedRequest::Held { index, needs_echo, reply: bytes };
        }
        let reply = waiting(cx, (origin, request.id), index, WaiterAnswer::Reply(ReplyKind::Final), bytes);
        self.waiters.add_read(cx, confirms.then_some(&self.followers), reply);
        ServedRequest::Taken
    }
}

/// Whether the reply to a write that has changed something may show what that has removed.
fn may_remove(request: &Forward<'_>) -> bool {
    !is_step(request.id) || steps::runs_share(request.bytes)
}

#[inline]
pub(super) fn waiting(
    cx: &ShardContext<'_>,
    (origin, id): (NodeNo, u64),
    index: u64,
    answer: WaiterAnswer,
    bytes: Vec<u8>,
) -> WaitingReply {
    WaitingReply { origin, id, index, answer, bytes, expires_at: cx.now.mono + cx.core.limits.timeout_ms }
}

/// What a write waits for here. A primary that is cut off may have been replaced, so it answers nothing early.
/// Neither does one with an open part of a spread generation: a miss would drop the write although nothing has failed.
#[inline]
pub(super) fn demand_here(cx: &ShardContext<'_>, copy: &ShardCopy, request: &Forward<'_>) -> Demand {
    let need = majority(cx.copies);
    let is_safe = || !cx.view.isolated && (copy.log.open_parts().is_empty() || cx.view.map.gathers_primaries());
    match request.demand {
        _ if request.kind == RequestKind::Check => Demand::Applied,
        _ if is_step(request.id) && steps::is_answered_early(cx, request.bytes) => Demand::Copies(1),
        Demand::Copies(copies) if usize::from(copies) < need && request.kind == RequestKind::Blind && is_safe() => {
            request.demand
        }
        Demand::Copies(copies) if usize::from(copies) <= need => Demand::Commit,
        demand => demand,
    }
}

/// Appends a record whose changes the store shows, unless it holds earlier ones back.
#[inline]
fn push(cx: &mut ShardContext<'_>, copy: &mut ShardCopy, record: &LogRecord<'_>) -> u64 {
    let index = copy.log.push(record);
    if copy.applied + 1 == index {
        copy.applied = index;
        copy.note_applied(cx);
    }
    cx.core.stats.records += 1;
    index
}

/// Appends a record with the changes that the store has made since the last one.
#[inline]
pub(super) fn push_changes(cx: &mut ShardContext<'_>, copy: &mut ShardCopy, record: LogRecord<'_>) -> u64 {
    let index = match cx.store.recorder().untaken_changes(cx.shard) {
        changes if changes.len() <= cx.core.limits.page_bytes => copy.log.push(&LogRecord { changes, ..record }),
        _ => {
            let (buffer, start) = cx.store.recorder_mut().take_changes(cx.shard);
            copy.log.push_long(&record, buffer, start)
        }
    };
    cx.store.seal_changes(cx.shard, index);
    debug_assert_eq!(copy.applied + 1, index, "only a primary that serves changes its store");
    copy.applied = index;
    copy.note_applied(cx);
    cx.core.stats.records += 1;
    index
}

/// Makes a record of what expiry and eviction have changed, if anything. The changes of a held shard are its batch's.
#[inline]
pub(super) fn record_upkeep(cx: &mut ShardContext<'_>, copy: &mut ShardCopy) {
    if !cx.store.recorder().untaken_changes(cx.shard).is_empty() && !cx.core.batch.held.has(cx.shard) {
        push_changes(cx, copy, LogRecord::own(RecordKind::Upkeep, 0, &[], &[]));
    }
}

/// Removes the expired keys that a request names, so that it sees no absence that the log lacks. Returns false if
/// that is not possible now. Of a hash's expired fields it removes one slice: the shard must not wait for a million.
#[inline]
fn remove_expired(cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, request: &[u8]) -> bool {
    if !meets_expired(cx, runner, request) {
        return true;
    }
    let mut are_removed = cx.store.recorder().role(cx.shard) != ShardRole::Closed;
    runner.keys(request, &mut |key| {
        let hash = cx.store.locate(key);
        if are_removed && cx.view.shard(hash) == cx.shard && cx.store.has_expired(hash, key, cx.now.wall) {
            are_removed = cx.store.remove_expired(hash, key, cx.now.wall).is_ok();
        }
    });
    are_removed
}

/// Runs a write and appends its record. Returns the index and the reply.
#[inline]
fn write(
    cx: &mut ShardContext<'_>,
    copy: &mut ShardCopy,
    runner: &mut impl RequestRunner,
    (origin, token): (NodeNo, Option<u64>),
    request: &Forward<'_>,
) -> (u64, Vec<u8>) {
    if request.kind != RequestKind::Blind {
        // If the backend fails, so does the request.
        remove_expired(cx, runner, request.bytes);
    }
    let shortage = cx.shortage(0);
    let before = shortage.map(|shortage| cx.store.budget_mut().begin_shortage(shortage.room == DiskRoom::Removals));
    let mut reply = copy.run(cx, runner, (request.kind, request.bytes), token);
    before.into_iter().for_each(|before| cx.store.budget_mut().end_shortage(before));
    if runner.takes_back() {
        copy.undo_request(cx);
    }
    if reply.len() > USUAL_REPLY {
        let [memory, disk] = cx.full_nodes();
        runner.name_full_node(request.bytes, memory, disk, &mut reply);
    }
    let limits = &cx.core.limits;
    if cx.store.recorder().untaken_changes(cx.shard).len() > limits.record_bytes
        || token.is_none() && reply.len() > limits.message_bytes && !cx.core.is_solo
    {
        copy.undo_request(cx);
        reply = Vec::new();
        runner.refuse_as_too_large(&mut reply);
    }
    (push_request(cx, copy, (origin, request.id), &reply, || true), reply)
}

/// Appends the record of a request that has run.
#[inline]
pub(super) fn push_request(
    cx: &mut ShardContext<'_>,
    copy: &mut ShardCopy,
    (origin, id): (NodeNo, u64),
    reply: &[u8],
    may_remove: impl FnOnce() -> bool,
) -> u64 {
    let is_irreplaceable = || !cx.store.recorder().untaken_changes(cx.shard).is_empty() && may_remove();
    let (kind, note) = match is_in_record(cx, (origin, reply.len()), is_irreplaceable) {
        true => (RecordKind::Request, reply),
        false => (RecordKind::LongRequest, &[][..]),
    };
    push_changes(cx, copy, LogRecord { kind, origin, id, note, changes: &[] })
}

/// Appends the part of a shard that has admitted no request of its batch.
#[inline]
pub(super) fn record_part(cx: &mut ShardContext<'_>, copy: &mut ShardCopy, tag: PartTag) {
    push_changes(cx, copy, LogRecord::own(RecordKind::Part, 0, &tag.to_bytes(), &[]));
}

/// As [`write`], for a step of a transaction.
#[inline(never)]
fn step(
    cx: &mut ShardContext<'_>,
    copy: &mut ShardCopy,
    runner: &mut impl RequestRunner,
    (origin, token): (NodeNo, Option<u64>),
    request: &Forward<'_>,
) -> (u64, Vec<u8>) {
    // A step that is too large is undone, and must take nothing else along.
    record_upkeep(cx, copy);
    let recorded = match steps::run(cx, copy, runner, request.bytes, token.is_some()) {
        (reply, StepRecord::Plain) => {
            (push_request(cx, copy, (origin, request.id), &reply, || may_remove(request)), reply)
        }
        (reply, StepRecord::Clear) => (clear(cx, copy, (origin, request.id), &reply), reply),
        (reply, StepRecord::Synced) => {
            let record = LogRecord { kind: RecordKind::Sync, origin, id: request.id, note: &reply, changes: &[] };
            (push_changes(cx, copy, record), reply)
        }
    };
    if cx.core.leases.is_on {
        outdate_caches(cx, &copy.log.record(recorded.0));
    }
    // A step may be streamed or answered without a turn of its shard, which does this for all other unusual records.
    copy.note_tail(cx);
    cx.core.wants_sync |= std::mem::take(&mut copy.log.wants_sync);
    recorded
}

/// Appends a barrier. Returns its index and its reply: the newest landmarks if it has bytes, and otherwise nothing.
#[cold]
fn barrier(cx: &mut ShardContext<'_>, copy: &mut ShardCopy, origin: NodeNo, request: &Forward<'_>) -> (u64, Vec<u8>) {
    let reply = if request.bytes.is_empty() { Vec::new() } else { newest_landmarks(copy, copy.log.commit()) };
    let kind = if request.kind == RequestKind::Sync { RecordKind::Sync } else { RecordKind::Request };
    (push(cx, copy, &LogRecord { kind, origin, id: request.id, note: &reply, changes: &[] }), reply)
}

/// Appends a record that empties the shard. The store applies it at its commit, like a replica.
#[cold]
fn clear(cx: &mut ShardContext<'_>, copy: &mut ShardCopy, (origin, id): (NodeNo, u64), note: &[u8]) -> u64 {
    record_upkeep(cx, copy);
    let mut changes = Vec::new();
    JournalChange::Clear { shard: cx.shard }.write(&mut changes);
    if !cx.core.planted.has(Bug::FlushDropsLayout) {
        cx.store.write_layout_again(cx.shard, &mut changes);
    }
    if !cx.core.is_solo {
        cx.store.set_role(cx.shard, ShardRole::Closed);
    }
    cx.core.leases.hide(cx.shard);
    cx.core.stats.records += 1;
    copy.log.push(&LogRecord { kind: RecordKind::Request, origin, id, note, changes: &changes })
}

/// As many of the log's landmarks up to an index as a record can keep.
pub(super) fn newest_landmarks(copy: &ShardCopy, index: u64) -> Vec<u8> {
    let mut marks = pack_landmarks(copy.log.position(index).into_iter().flat_map(|end| copy.log.landmarks(end)));
    marks.drain(..marks.len().saturating_sub(SHORT_REPLY));
    marks
}
