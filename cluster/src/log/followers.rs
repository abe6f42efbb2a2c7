//! A primary's view of the other replicas: what each is sent, and what they have confirmed together.
//!
//! ```text
//!   probing ── Standing that fits the log ──▶ following ── Standing after a gap ──▶ following, from further back
//!      ▲ └──── Standing behind the backlog: Restart │
//!      └────────────────────────────────────────────┘ its next record was trimmed
//! ```
//!
//! A follower that is whole and lacks only a few usual records gets them in its link's [stream](super::stream), and any
//! other in appends.
//!
//! A quorum is a majority of the old set's slots, and in the last stage of a move also of the new set's. A filling
//! replica and a joining one before that stage get every record, but never count.
//!
//! A commit also needs each [holder of a lease](super::lease). A follower that would commit what it gets must then wait
//! for a `Commit`, unless it is the only holder.
//!
//! Not here: replies that wait for a quorum (`waiters`).

use std::num::NonZeroU64;

use gridkv_engine::Millis;

use super::api::{DiskRoom, ReplicaLag};
use super::backlog::{LogCursor, RecordLog};
use super::context::{LogCommons, RETRY_MS, ShardContext, prefetch_start};
use super::copy::ShardCopy;
use super::landmarks::RecordFate;
use super::lease::LeaseHolders;
use super::links::{CoreLinks, LinkIndex};
use super::origins::OriginTable;
use super::record::{LogRecord, RecordKind};
use super::stream::SentRecord;
use super::sync::WantedPage;
use super::transfer::OutgoingTransfer;
use super::wire::{Ack, Append, LogSection, LogStanding, StreamedRecord, pack_origins};
use crate::ids::{LogPosition, NodeNo};
use crate::map::{MAX_COPIES, Stage, majority};
use crate::planted::Bug;

/// A follower gets so many pages of a shard in one turn, or this share of the window if that is more. A whole window at
/// once would need new buffers all the way to the socket. Much smaller parts would be many messages, of which each one
/// that is overtaken has the rest sent again.
const PAGES_AT_ONCE: usize = 4;
const PARTS_OF_WINDOW: usize = 8;

/// A follower is late if it lacks a record that a quorum has had for so long.
const LATE_MS: Millis = 20;
/// A holder's round trip is at most so much longer than that to a quorum.
const FARTHER_MS: Millis = 10;

/// Another replica of the shard.
#[derive(Clone, Debug)]
#[repr(C, align(64))]
pub(super) struct LogFollower {
    pub(super) link: LinkIndex,
    pub(super) node: NodeNo,
    /// Whether it counts in the old set, and in the new one.
    counts: [bool; 2],
    /// It and the primary are a quorum.
    pub(super) is_pair: bool,
    pub(super) is_whole: bool,
    /// It was given the stream's promise, and no `Pause` since.
    is_promised: bool,
    /// A receipt has come since the last tick.
    has_spoken: bool,
    /// What it is sent next; `None` while probing.
    next: Option<LogCursor>,
    /// It has the records up to here, and up to `confirmed` it had them while it was whole.
    holds: u64,
    pub(super) confirmed: u64,
    pub(super) applied: u64,
    /// The last record that it was sent while another replica held a lease.
    awaits_commit: u64,
    // The usual request needs none of the following.
    /// What it had applied when it last said that it differs.
    pub(super) differed_at: u64,
    /// A majority has the primary's digest, so its full sync goes on although it has another.
    pub(super) is_overruled: bool,
    /// It knows a committed record that this log lacks. It keeps that until the map has counted the loss.
    pub(super) has_lost_commit: bool,
    told_commit: u64,
    /// It is asked where it stands in the next turn.
    is_due: bool,
    /// Since when it lacks something, and has said nothing.
    quiet_since: Option<Millis>,
    /// The round in which it was last sent records again. Each message before may bring word of the same gap.
    rewound_round: u64,
    /// An index that it had not confirmed at that time.
    lacks: Option<(u64, Millis)>,
    /// How long it took to confirm the index before, if it has lacked one ever since.
    took_ms: Millis,
    pub(super) page: Option<Box<WantedPage>>,
    pub(super) transfer: OutgoingTransfer,
}

impl LogFollower {
    fn new(node: NodeNo, link: LinkIndex) -> LogFollower {
        LogFollower {
            node,
            link,
            counts: [false; 2],
            is_pair: false,
            is_whole: false,
            is_promised: false,
            next: None,
            holds: 0,
            confirmed: 0,
            applied: 0,
            awaits_commit: 0,
            differed_at: 0,
            is_overruled: false,
            has_lost_commit: false,
            told_commit: 0,
            is_due: true,
            has_spoken: false,
            quiet_since: None,
            rewound_round: 0,
            lacks: None,
            took_ms: 0,
            page: None,
            transfer: OutgoingTransfer::default(),
        }
    }

    /// It is no follower of this primary any more.
    pub(super) fn end(&mut self, cx: &mut ShardContext<'_>) {
        self.pause(cx);
        self.transfer.end(cx.store);
    }

    /// Whether it is part of some quorum.
    #[inline]
    pub(super) fn counts(&self) -> bool {
        self.counts[0] || self.counts[1]
    }

    /// For how long it has lacked a record of a log that ends at `last`, to within a tick.
    pub(super) fn lag_ms(&self, now: Millis, last: u64) -> Millis {
        let lacks = self.lacks.filter(|_| self.confirmed < last);
        lacks.map_or(0, |(_, since)| now.saturating_sub(since).max(self.took_ms))
    }

    /// Whether it has another digest than the primary, and waits for its first page.
    #[inline]
    pub(super) fn disputes(&self) -> bool {
        self.page.as_ref().is_some_and(|page| page.disputes) && !self.is_overruled
    }

    /// Whether it commits the records that it gets, and gets them at once.
    #[inline]
    pub(super) fn commits_alone(&self, cx: &ShardContext<'_>) -> bool {
        let link = &cx.core.links[self.link];
        // With a full disk it may refuse them, and its own requests would wait for a commit that it never sees.
        let takes_records = link.is_alive && !link.is_stalled && link.disk.room == DiskRoom::Plenty;
        self.is_pair && self.is_whole && self.next.is_some() && takes_records
    }

    /// Whether it takes records and answers, as far as a hand-over can tell.
    pub(super) fn is_responsive(&self, links: &CoreLinks) -> bool {
        self.next.is_some() && links[self.link].is_responsive() && links[self.link].disk.room == DiskRoom::Plenty
    }

    /// Whether it has the records up to this commit, and has been sent all that it needs to commit them.
    pub(super) fn knows_commit(&self, commit: u64) -> bool {
        self.holds >= commit && (!self.needs_commit() || self.told_commit >= commit)
    }

    /// `echo_round` is the last round that the replica had heard of.
    pub(super) fn on_standing(
        &mut self,
        cx: &mut ShardContext<'_>,
        log: &mut RecordLog,
        standing: &LogStanding,
        echo_round: u64,
    ) {
        if echo_round < self.rewound_round {
            return;
        }
        (self.rewound_round, self.quiet_since) = (cx.core.links.round(), None);
        // A full sync may have begun at what a returned primary only showed. It takes no page of an earlier commit, and
        // the commit may need this replica to advance. So it begins again.
        let syncs_ahead = standing.claim.is_some() && standing.commit.index > log.commit().max(standing.sure.index);
        let Some(common) = log.common_with(standing.last, standing.commit).filter(|_| !syncs_ahead) else {
            (self.next, self.is_whole, self.is_due, self.holds, self.confirmed) = (None, false, false, 0, 0);
            let is_lost = knows_lost_commit(standing, log);
            self.has_lost_commit = is_lost
                && !cx.placement().has_counted_loss_since(standing.sure.term)
                && !cx.core.planted.has(Bug::LostCommitsUncounted);
            if self.has_lost_commit {
                return;
            }
            cx.core.stats.lost_commits += u64::from(is_lost);
            // A new copy gets the backlog, too, so that readers of the change feed can go on there. Its origins are
            // right once it has applied the records that are committed now.
            let oldest = log.position(log.base()).filter(|_| standing.last == LogPosition::default());
            let (base, origins) = (oldest.unwrap_or(log.committed()), pack_origins(&log.origins));
            let origins = match cx.core.planted.has(Bug::SyncForgetsBatch) {
                true => pack_origins(&OriginTable { last_batch: Default::default(), ..log.origins.clone() }),
                false => origins,
            };
            // The record that begins the epoch may be among those that it never gets.
            let begun = (base.index + 1..=log.last().index).all(|index| !begins_epoch(log, index));
            let epoch = if begun { log.epoch } else { 0 };
            return cx
                .send(self.link, &LogSection::Restart { base, answers: standing.commit, epoch, origins: &origins });
        };
        let is_hasty = cx.core.planted.has(Bug::StandingSkipsHolders) && self.is_pair && common.term == cx.term;
        log.commit_until(if is_hasty { common.index } else { standing.sure.index.min(common.index) });
        // Those parts will not be counted any more.
        cx.core.watermark.raise(log.origins.last_batch);
        (self.next, self.is_due) = (Some(LogCursor { after: common.index, offset: 0 }), true);
        (self.is_whole, self.holds) = (standing.claim.is_none(), common.index);
        if self.is_whole {
            self.confirmed = self.confirmed.max(common.index);
        }
    }

    #[inline]
    pub(super) fn on_ack(&mut self, ack: &Ack, last: u64) {
        let index = ack.index.min(last);
        if self.next.is_none() || index < self.holds {
            return;
        }
        (self.holds, self.applied, self.is_whole) = (index, ack.applied, ack.is_whole);
        self.quiet_since = None;
        if ack.is_whole {
            (self.confirmed, self.is_overruled) = (self.confirmed.max(index), false);
        } else if ack.differed {
            self.differed_at = ack.applied;
        }
    }

    /// It has taken a record of the stream while it was whole.
    #[inline]
    pub(super) fn on_receipt(&mut self, record: &SentRecord) {
        if self.next.is_some() && self.is_whole && record.index >= self.holds {
            (self.holds, self.confirmed, self.has_spoken) = (record.index, self.confirmed.max(record.index), true);
            self.applied = if record.commits { record.index } else { self.applied };
        }
    }

    /// Gives the stream's promise, if it has been sent all records up to `last`. Returns whether it has.
    pub(super) fn promise(&mut self, cx: &ShardContext<'_>, last: u64) -> bool {
        let may = cx.core.limits.streamed_records > 0;
        let promises = may && self.is_pair && self.has_been_sent(last);
        self.is_promised |= promises;
        promises
    }

    #[inline]
    fn has_been_sent(&self, last: u64) -> bool {
        self.next == Some(LogCursor { after: last, offset: 0 })
    }

    /// Ends the promise. Its link is looked up, because a map may just have moved it.
    #[inline]
    pub(super) fn pause(&mut self, cx: &mut ShardContext<'_>) {
        if std::mem::take(&mut self.is_promised)
            && let Some(link) = cx.core.links.find(self.node, cx.shard)
            && !cx.core.planted.has(Bug::PauseUntold)
        {
            cx.core.links.pause(link, cx.shard, cx.term);
        }
    }

    /// It is sent records up to an index. Returns whether they are committed as soon as it has them.
    #[inline]
    fn commits(&mut self, holders: &LeaseHolders, index: u64, is_hasty: bool) -> bool {
        if holders.is_empty() || self.is_pair && (holders.are_among(&[self.node]) || is_hasty) {
            return self.is_pair;
        }
        self.awaits_commit = self.awaits_commit.max(index);
        false
    }

    /// Whether it must be told when records are committed.
    #[inline]
    fn needs_commit(&self) -> bool {
        !(self.is_pair && self.is_whole) || self.awaits_commit > 0 && self.told_commit < self.awaits_commit
    }

    /// Whether its next record may go into its link's stream.
    #[inline]
    fn takes_stream(&self, links: &mut CoreLinks) -> bool {
        self.is_whole && links[self.link].is_alive && links.has_room(self.link)
    }

    /// Sends what it lacks up to `last`, as far as the window allows. Records from `term_start` on may be committed by
    /// counting.
    #[inline]
    fn send(
        &mut self,
        cx: &mut ShardContext<'_>,
        (copy, holders): (&ShardCopy, &LeaseHolders),
        (term_start, last): (u64, u64),
        asks: bool,
    ) {
        let log = &copy.log;
        if !cx.core.links[self.link].is_alive {
            return;
        }
        self.is_due |= self.next.take_if(|next| next.after < log.base()).is_some();
        let Some(mut next) = self.next else {
            if self.is_due && cx.core.links.has_room(self.link) {
                self.is_due = false;
                cx.send(self.link, &LogSection::Probe);
            }
            return;
        };
        // The receipt for a part does not say that it was applied.
        let needs_commit = self.needs_commit() || asks && cx.core.watermark.is_open() && self.applied < log.commit();
        let (limits, mut sent) = (&cx.core.limits, 0);
        let most = (PAGES_AT_ONCE * limits.page_bytes).max(limits.window_bytes / PARTS_OF_WINDOW);
        while (next.after < last || self.is_due || needs_commit && self.told_commit < log.commit())
            && cx.core.links.has_room(self.link)
        {
            if sent >= most {
                cx.core.unfinished.push(cx.shard);
                break;
            }
            let prev = log.position(next.after).expect("it was not trimmed");
            let left = log.bytes_until(last).saturating_sub(log.bytes_until(next.after));
            let (bytes, end) = log.slice(next, cx.core.limits.page_bytes.min(left));
            let (commit, commits) = (log.commit(), self.commits(holders, end.after, false) && end.after >= term_start);
            let asks = std::mem::take(&mut self.is_due) || asks;
            // A primary that is back from disk does not know its commit before that of its term.
            let told = if commit < term_start && cx.core.disk.is_some() { 0 } else { commit };
            let insists = cx.core.disks.is_any_short && needs_a_full_disk(cx);
            let append = Append { prev, offset: next.offset, commit: told, commits, asks, insists, bytes };
            cx.send(self.link, &LogSection::Append(append));
            (next, self.told_commit, sent) = (end, commit, sent + bytes.len());
        }
        self.next = Some(next);
        // A page claims to show the commit. The store of a new primary may still be applying long records.
        let may_answer =
            !self.disputes() && (copy.applied >= log.commit() || cx.core.planted.has(Bug::PageBeforeApply));
        if let Some(page) = self.page.take_if(|_| may_answer && cx.core.links.has_room(self.link)) {
            let shows = if cx.core.planted.has(Bug::PageShowsTail) { log.last().index } else { log.commit() };
            cx.store.commit(cx.shard, shows);
            self.page = (!page.answer(cx, self.link, log.commit(), &mut self.transfer)).then_some(page);
        }
        self.transfer.send(cx, self.link);
    }
}

/// A follower may not be able to count the open parts of a log, so it must be told the watermark.
#[inline]
fn await_watermark(links: &mut CoreLinks, link: LinkIndex, log: &RecordLog) {
    let last = log.open_parts().back().map_or(log.origins.last_batch, |part| part.tag.batch);
    links[link].awaits_watermark = links[link].awaits_watermark.max(last);
}

#[inline(never)]
fn nth_highest(values: impl Iterator<Item = u64>, nth: usize) -> u64 {
    let mut sorted = [0; MAX_COPIES];
    sorted.iter_mut().zip(values).for_each(|(place, value)| *place = value);
    sorted.sort_unstable();
    sorted[MAX_COPIES - nth.min(MAX_COPIES)]
}

/// Whether a commit or the write quorum needs a copy that lacks room.
#[cold]
fn needs_a_full_disk(cx: &ShardContext<'_>) -> bool {
    let (write_quorum, _) = cx.view.map.quorums.of(cx.placement().replicas.len());
    cx.shortage(0).or_else(|| cx.shortage(write_quorum)).is_some()
}

/// Whether a replica knows a committed record that the primary's log lacks. Index 1 is no record.
fn knows_lost_commit(standing: &LogStanding, log: &RecordLog) -> bool {
    let fate = RecordFate::of(standing.sure, log.landmarks(log.last()));
    matches!(fate, RecordFate::Undone | RecordFate::Open) && standing.sure.index > 1 && standing.claim.is_none()
}

fn begins_epoch(log: &RecordLog, index: u64) -> bool {
    log.record(index).kind == RecordKind::Epoch
}

#[derive(Clone, Debug, Default)]
pub(super) struct Followers {
    pub(super) all: Vec<LogFollower>,
    /// Replicas that a quorum needs of the old set, and of the new one (0: none), besides the primary.
    needs: [usize; 2],
    /// The first record that [waits for its origin](super::replies_ahead). Nobody is sent it, or a later one.
    withheld: Option<NonZeroU64>,
    holders: LeaseHolders,
    /// The last index that a quorum had at some tick, and the time of that.
    had: (u64, Millis),
}

impl Followers {
    /// Follows the shard's placement.
    pub(super) fn on_map(&mut self, cx: &mut ShardContext<'_>) {
        let (placement, me, planted) = (cx.placement(), cx.view.me, cx.core.planted);
        let is_joint = placement.stage == Stage::ReadNew && !planted.has(Bug::MoveCommitsOldOnly);
        let new = if is_joint { placement.new_set() } else { Vec::new() };
        let sets = [&placement.replicas, &new];
        let counts = |node| {
            sets.map(|set| set.iter().any(|r| r.node == node && (!r.filling || planted.has(Bug::FillingCounts))))
        };
        let own = counts(me);
        self.needs =
            [0, 1].map(|at| if sets[at].is_empty() { 0 } else { majority(sets[at].len()) - usize::from(own[at]) });
        let mut known = std::mem::take(&mut self.all);
        for node in placement.written() {
            let Some(link) = cx.core.links.find(node, cx.shard) else { continue };
            let old = known.iter().position(|follower| follower.node == node).map(|at| known.swap_remove(at));
            let counts = counts(node);
            let is_pair = (0..2).all(|at| usize::from(counts[at]) >= self.needs[at]) && counts != [false; 2];
            let mut follower =
                LogFollower { link, counts, is_pair, ..old.unwrap_or_else(|| LogFollower::new(node, link)) };
            if !is_pair {
                follower.pause(cx);
            }
            self.all.push(follower);
        }
        known.iter_mut().for_each(|gone| gone.end(cx));
        self.holders.remove(|node, _| planted.has(Bug::HolderLeavesWithSet) && !placement.names(node));
    }

    /// Puts the newest records into the streams, and ends the promise to each follower that does not get them all.
    /// Returns whether every follower in reach has been sent them now, and whether the last one has gone to `answered`
    /// as the reply to its request.
    #[inline]
    pub(super) fn stream(
        &mut self,
        cx: &mut ShardContext<'_>,
        log: &RecordLog,
        term_start: u64,
        answered: NodeNo,
    ) -> (bool, bool) {
        let (LogCommons { links, limits, disks, planted, watermark, .. }, sendable) =
            (&mut *cx.core, self.sendable(log));
        let (last, shard, term, mut has_answered) = (log.last().index, cx.shard, cx.term, false);
        let lowest = term_start.max(log.base()).max(last.saturating_sub(limits.streamed_records));
        let mut index = last;
        if !disks.is_any_short {
            let sent = self.all.iter().filter(|it| links[it.link].is_alive).filter_map(|it| Some(it.next?.after));
            index = sent.filter(|&after| after >= lowest).fold(last, u64::min);
        }
        while index < sendable {
            index += 1;
            let bytes = log.records(index - 1, index);
            let Some((LogRecord { kind, origin, id, .. }, len)) = LogRecord::read(bytes) else { break };
            if !kind.is_usual() || len > limits.page_bytes {
                continue;
            }
            let hash = cx.store.recorder().only_key_of(shard, index);
            let is_plain = log.open_parts().front().is_none_or(|part| part.index > index);
            let may_relay = !self.holders.are_among(&[origin])
                && self.all.iter().any(|it| it.node == origin)
                && (is_plain || planted.has(Bug::RelaysPart));
            for follower in &mut self.all {
                if !follower.has_been_sent(index - 1) || !follower.takes_stream(links) {
                    continue;
                }
                let commits = follower.commits(&self.holders, index, planted.has(Bug::AnswerOnReceipt));
                let (promises, answers) =
                    (follower.is_pair && index == last, follower.node == answered && index == last);
                let relays = may_relay && follower.is_pair && self.holders.are_among(&[follower.node, origin]);
                let record = StreamedRecord { index, hash, commits, promises, answers, relays, bytes };
                links.stream(
                    follower.link,
                    SentRecord { shard, commits: commits && is_plain, term, index, origin, id, bytes: len as u32 },
                    record,
                );
                follower.next = Some(LogCursor { after: index, offset: 0 });
                if !is_plain && (!commits || watermark.is_spread) {
                    await_watermark(links, follower.link, log);
                }
                follower.is_promised |= record.promises;
                has_answered |= answers;
            }
        }
        let mut have_all = true;
        for follower in self.all.iter_mut().filter(|follower| !follower.has_been_sent(last)) {
            follower.pause(cx);
            await_watermark(&mut cx.core.links, follower.link, log);
            have_all &= !cx.core.links[follower.link].is_alive;
        }
        (have_all, has_answered)
    }

    pub(super) fn withhold_from(&mut self, index: Option<u64>) {
        self.withheld = index.and_then(NonZeroU64::new);
    }

    /// The last record that may be sent.
    #[inline]
    fn sendable(&self, log: &RecordLog) -> u64 {
        self.withheld.map_or(log.last().index, |first| first.get() - 1)
    }

    /// Whether the primary is a quorum by itself.
    #[inline]
    pub(super) fn are_needless(&self) -> bool {
        self.needs == [0; 2]
    }

    /// Tells the commit to those that wait for it because of leases, unless it `needs_acks`. Returns false if a
    /// follower in reach needs an `Append` for that.
    #[inline]
    pub(super) fn tell_commit(&mut self, cx: &mut ShardContext<'_>, commit: u64, needs_acks: bool) -> bool {
        let mut are_told = true;
        for follower in self.all.iter_mut().filter(|follower| follower.needs_commit()) {
            let is_usual = follower.told_commit < follower.awaits_commit && !needs_acks && !cx.core.disks.is_any_short;
            if !is_usual || !follower.takes_stream(&mut cx.core.links) {
                are_told &= !cx.core.links[follower.link].is_alive;
            } else if std::mem::replace(&mut follower.told_commit, commit) < commit {
                cx.send(follower.link, &LogSection::Commit { index: commit });
            }
        }
        are_told
    }

    /// The highest round that a quorum has echoed without a later term.
    #[inline]
    pub(super) fn confirmed_round(&self, links: &CoreLinks) -> u64 {
        self.reached(|follower| links[follower.link].confirmed_round)
    }

    /// Has the next batches ask all that count for an echo.
    #[inline]
    pub(super) fn ask_for_echo(&self, links: &mut CoreLinks) {
        for follower in self.all.iter().filter(|follower| follower.counts()) {
            let link = &mut links[follower.link];
            link.wants_echo |= link.is_alive;
        }
    }

    /// Begins to load what the usual request needs of each.
    #[inline]
    pub(super) fn prefetch(&self) {
        self.all.iter().for_each(|follower| prefetch_start(follower, std::mem::offset_of!(LogFollower, differed_at)));
    }

    #[inline]
    pub(super) fn get(&mut self, node: NodeNo) -> Option<&mut LogFollower> {
        self.all.iter_mut().find(|follower| follower.node == node)
    }

    /// The highest value that `need` followers of a set have reached.
    #[inline(always)]
    fn reached_by(&self, set: usize, need: usize, of: impl Fn(&LogFollower) -> u64) -> u64 {
        let values = self.all.iter().filter(|follower| follower.counts[set]).map(of);
        match need {
            0 => u64::MAX,
            1 => values.max().unwrap_or(0),
            _ => nth_highest(values, need),
        }
    }

    /// The highest value that a quorum has reached, if the primary has reached any.
    #[inline]
    pub(super) fn reached(&self, of: impl Fn(&LogFollower) -> u64 + Copy) -> u64 {
        self.reached_by(0, self.needs[0], of).min(self.reached_by(1, self.needs[1], of))
    }

    /// The last index that so many replicas of the old set have, with the primary.
    pub(super) fn held_by(&self, copies: usize) -> u64 {
        self.reached_by(0, copies - 1, |follower| follower.confirmed)
    }

    /// The last index that a majority of a move's new set has.
    pub(super) fn held_by_new_set(&self) -> u64 {
        self.reached_by(1, self.needs[1], |follower| follower.confirmed)
    }

    /// With `asks`, replicas also answer when they only learn of a commit.
    #[inline]
    pub(super) fn send(&mut self, cx: &mut ShardContext<'_>, copy: &ShardCopy, term_start: u64, asks: bool) {
        self.stream(cx, &copy.log, term_start, NodeNo(0));
        let records = (term_start, self.sendable(&copy.log));
        self.all.iter_mut().for_each(|follower| follower.send(cx, (copy, &self.holders), records, asks));
    }

    /// The last index that no replica in reach still needs.
    pub(super) fn spare(&self, is_alive: impl Fn(NodeNo) -> bool) -> u64 {
        let following = self.all.iter().filter(|follower| follower.next.is_some() && is_alive(follower.node));
        following.map(|follower| follower.holds).min().unwrap_or(u64::MAX)
    }

    /// Has those asked again that lack something and are quiet. Returns whether there are any.
    pub(super) fn on_tick(&mut self, now: Millis, log: &RecordLog) -> bool {
        let (last, mut any) = (log.last().index, false);
        for follower in &mut self.all {
            follower.quiet_since.take_if(|_| follower.has_spoken);
            follower.has_spoken = false;
            let lacks = follower.lacks.filter(|&(index, _)| follower.confirmed < index);
            if lacks.is_none() {
                follower.took_ms = follower.lacks.map_or(0, |(_, since)| now.saturating_sub(since));
            }
            follower.lacks = lacks.or((follower.confirmed < last).then_some((last, now)));
            // One that does not count may have answered by an older map, and drops its copy when it adopts the next.
            if follower.next.is_some()
                && follower.counts()
                && follower.is_whole
                && follower.lacks.is_none()
                && follower.applied >= log.commit()
            {
                follower.quiet_since = None;
            } else if *follower.quiet_since.get_or_insert(now) + RETRY_MS / 2 <= now {
                (follower.is_due, follower.quiet_since, any) = (true, Some(now), true);
            }
        }
        any
    }

    /// Adds each follower's lag to that of its node.
    pub(super) fn add_lags(&self, now: Millis, last: u64, mut add: impl FnMut(NodeNo, ReplicaLag)) {
        for follower in &self.all {
            // How far a replica is that has not answered in this term is not known.
            let records = if follower.holds == 0 { 0 } else { last.saturating_sub(follower.holds) };
            let ms = if follower.counts() { follower.lag_ms(now, last) } else { 0 };
            add(follower.node, ReplicaLag { records, ms, syncing: u64::from(!follower.is_whole) });
        }
    }
}

/// Leases.
impl Followers {
    /// Makes a follower a holder until that time, unless it might keep writers waiting. Returns whether it has.
    pub(super) fn grant(&mut self, cx: &ShardContext<'_>, node: NodeNo, until: Millis) -> bool {
        // The complement turns the highest value that a quorum reaches into the lowest.
        let quorum_ms = !self.reached(|follower| !cx.core.links[follower.link].distance.ms());
        let grants = self.get(node).is_some_and(|follower| {
            let link = &cx.core.links[follower.link];
            let is_well = link.is_alive && link.grants_from <= cx.now.mono && link.disk.room == DiskRoom::Plenty;
            let is_near = link.distance.ms() <= quorum_ms.saturating_add(FARTHER_MS).min(cx.core.limits.lease_ms);
            is_well && is_near && follower.counts() && follower.is_whole && follower.next.is_some()
        });
        if grants {
            self.holders.add(node, until);
        }
        grants
    }

    /// The last index that all holders have.
    #[inline]
    pub(super) fn held_by_holders(&self) -> u64 {
        let confirmed = |node| self.all.iter().find(|it| it.node == node).map_or(0, |it| it.confirmed);
        self.holders.nodes().map(confirmed).min().unwrap_or(u64::MAX)
    }

    /// Notes who is late, and forgets the holders whose time is over. Returns whether a commit may have waited for one.
    pub(super) fn watch_holders(&mut self, cx: &mut ShardContext<'_>, log: &RecordLog) -> bool {
        let (now, (index, since)) = (cx.now.mono, self.had);
        if since + LATE_MS <= now {
            for late in self.all.iter().filter(|it| it.counts() && it.is_whole && it.confirmed < index) {
                cx.core.links[late.link].grants_from = now + cx.core.limits.lease_pause_ms;
            }
            self.had = (self.reached(|follower| follower.confirmed).min(log.last().index), now);
        }
        self.holders.remove(|_, until| until <= now) && log.commit() < log.last().index
    }
}
