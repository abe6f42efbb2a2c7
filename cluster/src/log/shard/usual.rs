//! What a shard does for the usual request, record and receipt: the one step that it needs, at once.
//!
//! Each input here returns whether the shard needs a turn all the same. So whatever is unusual, be it a gap, a full
//! window or a move, is left to the machines, and holds up no other shard.
//!
//! Not here: any rule of its own. The steps are those that a turn takes.

use super::{LogRole, LoggedShard, SectionSource};
use crate::ids::LogPosition;
use crate::log::api::{RequestKind, RequestRunner};
use crate::log::context::ShardContext;
use crate::log::incoming::run_forwarded;
use crate::log::record::LogRecord;
use crate::log::request_table::RequestTable;
use crate::log::stream::SentRecord;
use crate::log::wire::{Forward, LogSection, ReplyKind, StreamedRecord};

/// Other requests need more of a turn: a sync, or a record that is not streamed.
#[inline]
fn is_usual(kind: RequestKind) -> bool {
    matches!(kind, RequestKind::Read | RequestKind::Blind) || kind.is_conditional()
}

impl LoggedShard {
    /// Whether nothing waits for a turn, and no turn has anything to report.
    #[inline]
    fn is_calm(&self) -> bool {
        let has_settled = self.copy.sync.is_none() && self.copy.returned.is_none() && !self.is_changing;
        has_settled && !self.is_due && !self.requests.has_held && self.incoming.is_empty()
    }

    /// Takes a request of this core as far as it can go.
    #[inline]
    pub(in crate::log) fn attend(
        &mut self,
        cx: &mut ShardContext<'_>,
        (table, id): (&mut RequestTable, u64),
        runner: &mut impl RequestRunner,
    ) -> bool {
        let Some(request) = table.get(id) else { return false };
        if !is_usual(request.kind) || !self.is_calm() {
            return true;
        }
        let (mut route, requests) = self.route(cx);
        requests.attend(cx, (table, id), &mut route, runner);
        self.follow_up(cx, table, runner)
    }

    /// Runs the request of a peer where it lies, or keeps it.
    #[inline]
    pub(in crate::log) fn on_forward(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        (source, term, request): (&SectionSource, u64, &Forward<'_>),
        runner: &mut impl RequestRunner,
    ) -> bool {
        let may_run = is_usual(request.kind) && self.is_calm() && runner.has_time();
        let primary = if let LogRole::Primary(primary) = &mut self.role { Some(primary) } else { None };
        if may_run && run_forwarded(cx, (&mut self.copy, primary), runner, (source.from, term), request) {
            return self.follow_up(cx, table, runner);
        }
        self.incoming.add(cx, source.from, term, Ok(*request));
        true
    }

    /// Takes a record of the stream. Returns whether the receipt covers it, too.
    #[inline]
    pub(in crate::log) fn on_record(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        (source, term, streamed): (&SectionSource, u64, &StreamedRecord<'_>),
        runner: &mut impl RequestRunner,
    ) -> (bool, bool) {
        let record = LogRecord::read(streamed.bytes).filter(|read| read.1 == streamed.bytes.len()).map(|read| read.0);
        let is_of_primary = (source.from, term) == (self.primary, self.term);
        let (mut is_taken, had_parts) = (false, !self.copy.log.open_parts().is_empty());
        if let (LogRole::Replica(replica), Some(record), true) = (&mut self.role, &record, is_of_primary) {
            is_taken = replica.take(cx, &mut self.copy, (streamed, record));
            replica.promise = source.gaps.filter(|_| is_taken && streamed.promises);
        }
        if streamed.relays && is_taken && self.copy.is_whole() {
            let link = record.and_then(|record| cx.core.links.find(record.origin, self.id));
            if let Some(link) = link.filter(|&link| cx.core.links[link].is_alive && cx.core.links.has_room(link)) {
                cx.send(link, &LogSection::Commit { index: streamed.index });
            }
        } else if !is_taken {
            self.on_section(cx, table, source, term, &LogSection::Append(streamed.as_append(term)));
        }
        self.settle_early_writes(cx);
        let mut needs_turn = !is_taken || !self.is_calm();
        if let Some(own @ LogRecord { id, .. }) = record.filter(|it| it.origin == cx.view.me) {
            if streamed.answers {
                let at = LogPosition { term, index: streamed.index };
                self.on_reply(cx, (table, id), (at, ReplyKind::AtCommit), own.reply());
            }
            // Otherwise its reply follows, or has come ahead of a record that found no room in the window.
            needs_turn = needs_turn
                || !self.requests.end_if_committed(cx, (table, id), &self.copy, runner)
                    && streamed.answers
                    && streamed.commits
                    && self.copy.log.open_parts().is_empty();
        }
        if had_parts {
            // This part may have let earlier records pass.
            needs_turn |= !self.requests.on_commit(cx, table, &self.copy, runner);
        }
        if is_taken && !streamed.commits {
            // Its `Commit` may have come first, from another replica.
            needs_turn |= self.on_commit(cx, table, LogPosition { term, index: 0 }, runner);
        }
        (needs_turn, is_taken && self.copy.is_whole())
    }

    /// What this replica has of the records up to a position is committed.
    pub(in crate::log) fn on_commit(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        until: LogPosition,
        runner: &mut impl RequestRunner,
    ) -> bool {
        let LogRole::Replica(replica) = &mut self.role else { return false };
        if until.term != self.term || !replica.on_commit(cx, &mut self.copy, until.index) {
            return false;
        }
        self.settle_early_writes(cx);
        !self.requests.on_commit(cx, table, &self.copy, runner) || !self.is_calm() || self.copy.log.wants_sync
    }

    /// The watermark has reached the batch that its commit has waited for.
    #[inline]
    pub(in crate::log) fn on_watermark(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        runner: &mut impl RequestRunner,
    ) -> bool {
        let LogRole::Replica(replica) = &mut self.role else {
            return self.commit(cx, table, None, runner)
                || !self.is_calm()
                || self.as_primary().is_some_and(|it| it.waiters.has_unusual());
        };
        replica.on_watermark(cx, &mut self.copy);
        self.settle_early_writes(cx);
        !self.requests.on_commit(cx, table, &self.copy, runner) || !self.is_calm() || self.copy.log.wants_sync
    }

    /// Notes the reply to a request of this core. [`LoggedShard::attend`] or a turn must follow.
    #[inline]
    pub(in crate::log) fn on_reply(
        &mut self,
        cx: &mut ShardContext<'_>,
        (table, id): (&mut RequestTable, u64),
        (at, kind): (LogPosition, ReplyKind),
        reply: &[u8],
    ) {
        if let Some(request) = table.get_mut(id).filter(|request| cx.view.shard(request.hash) == self.id) {
            self.requests.on_reply(request, (at, at.term == self.term), kind, cx.core.copy_of(reply));
        }
    }

    /// Further records of its primary are not in the stream.
    pub(in crate::log) fn on_pause(&mut self) {
        if let LogRole::Replica(replica) = &mut self.role {
            replica.promise = None;
        }
    }

    /// A follower has taken a record of the stream.
    #[inline]
    pub(in crate::log) fn on_receipt(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        (source, record): (&SectionSource, &SentRecord),
        runner: &mut impl RequestRunner,
    ) -> bool {
        let LogRole::Primary(primary) = &mut self.role else { return false };
        let is_of_term = record.term == self.term && record.index <= self.copy.log.last().index;
        let Some(follower) = primary.followers.get(source.from).filter(|_| is_of_term) else { return false };
        follower.on_receipt(record);
        let needs_turn = primary.waiters.has_unusual();
        record.index > self.copy.log.commit() && self.commit(cx, table, Some(record), runner)
            || needs_turn
            || !self.is_calm()
    }

    /// Does what must follow a request, a record of the primary's own, or an echo.
    #[inline]
    pub(in crate::log) fn follow_up(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        runner: &mut impl RequestRunner,
    ) -> bool {
        let LogRole::Primary(primary) = &mut self.role else { return !self.is_calm() };
        let (has_tail, has_waiters) =
            (self.copy.log.commit() < self.copy.log.last().index, !primary.waiters.is_empty());
        let mut needs_turn = !primary.stream(cx, &self.copy) || primary.waiters.has_unusual();
        // A turn closes the store, so that expiry and eviction add no more.
        needs_turn |= has_tail && !primary.has_room(cx, &self.copy);
        if has_tail && primary.followers.are_needless() {
            needs_turn |= self.commit(cx, table, None, runner);
        } else if has_waiters {
            needs_turn |= self.release(cx, table);
        }
        needs_turn || !self.is_calm()
    }

    /// Commits what a quorum has, and ends what has waited for that.
    #[inline]
    fn commit(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        confirmed: Option<&SentRecord>,
        runner: &mut impl RequestRunner,
    ) -> bool {
        let LogRole::Primary(primary) = &mut self.role else { return false };
        primary.commit(cx, &mut self.copy, confirmed);
        let mut needs_turn = !primary.followers.tell_commit(cx, self.copy.log.commit(), primary.waiters.has_unusual());
        if !primary.waiters.is_empty() {
            needs_turn |= self.release(cx, table);
        }
        self.settle_early_writes(cx);
        !self.requests.on_commit(cx, table, &self.copy, runner) || needs_turn
    }
}
