//! Promotion: whose log a new primary continues.
//!
//! It asks `n - c + 1` complete replicas of the old set where their logs stand. These refuse the former primary from
//! then on, and one of them has each record that `c` had. So the log with the highest last position has all committed
//! records, and the new primary fetches what it lacks of it. A move changes nothing here: until its end, every commit
//! needs the old set.
//!
//! A replica in a full sync has no log to offer. It counts, but only beside a whole one that is as far as it ever was.
//! If there is none, the new primary reports that: the map cannot show it.
//!
//! A replica that is back from disk may not count (`returning`). If too few do once all have answered, the new primary
//! reports that, too. The map then counts a possible loss, and the best of them wins. That promotion needs all answers
//! again, unless the patience has run out before the count.
//!
//! Not here: who is named (the map), and the first record of the term (`primary`).

use gridkv_engine::Millis;

use super::backlog::LogCursor;
use super::context::{RETRY_MS, ShardContext};
use super::copy::ShardCopy;
use super::wire::{Append, LogSection, LogStanding};
use super::worth::CopyWorth;
use crate::ids::{LogPosition, NodeNo};
use crate::map::{Standing, majority};
use crate::planted::Bug;

/// How long the former primary is waited for if it seems to be alive. Its tail has the writes that were answered early.
const FORMER_MS: Millis = 50;
/// A source that sends nothing for so long is given up.
const SOURCE_MS: Millis = 500;

/// Beside a replica that is back from disk, those in reach are waited for: this part of the patience, as a divisor.
const IN_REACH_PART: Millis = 3;

/// The replica whose records are being fetched.
#[derive(Clone, Debug)]
struct FetchSource {
    node: NodeNo,
    last: LogPosition,
    cursor: LogCursor,
    ask_at: Millis,
    gives_up_at: Millis,
}

#[derive(Clone, Debug)]
pub(super) struct Promotion {
    pub(super) answers: Vec<(NodeNo, LogStanding)>,
    /// The former primary, and until when it is waited for.
    former: (NodeNo, Millis),
    began: Millis,
    ask_at: Millis,
    source: Option<FetchSource>,
    /// This copy cannot continue the best log, which is that node's.
    pub(super) behind: Option<NodeNo>,
    /// Every complete replica that is left has answered, and none has a log that may be continued.
    pub(super) is_hopeless: bool,
    /// The term before has waited out the patience, and ended with a counted loss. So torn copies count at once.
    pub(super) has_waited: bool,
}

impl Promotion {
    pub(super) fn new(now: Millis, former: NodeNo) -> Box<Promotion> {
        let former = (former, now + FORMER_MS);
        Box::new(Promotion {
            answers: Vec::new(),
            former,
            began: now,
            ask_at: now,
            source: None,
            behind: None,
            is_hopeless: false,
            has_waited: false,
        })
    }

    pub(super) fn on_standing(&mut self, from: NodeNo, standing: LogStanding) {
        self.answers.retain(|answer| answer.0 != from);
        self.answers.push((from, standing));
        self.source.take_if(|source| source.node == from && source.cursor.after < standing.base);
    }

    pub(super) fn on_append(&mut self, cx: &ShardContext<'_>, copy: &mut ShardCopy, from: NodeNo, append: &Append<'_>) {
        let cursor = LogCursor { after: append.prev.index, offset: append.offset };
        let Some(source) = self.source.as_mut().filter(|source| (source.node, source.cursor) == (from, cursor)) else {
            return;
        };
        match copy.log.accept(append.prev, append.offset, append.bytes, cx.term) {
            Some(cursor) => (source.cursor, source.ask_at, source.gives_up_at) = (cursor, 0, cx.now.mono + SOURCE_MS),
            // The histories have parted before the commit, after an accepted loss.
            None => (self.source, self.behind) = (None, Some(from)),
        }
    }

    /// Asks and fetches. Returns true when the copy has the best log.
    pub(super) fn turn(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy) -> bool {
        if cx.placement().replicas.len() == 1 && copy.sync.is_some() {
            // There is nothing better than what the store has.
            copy.skip(cx.term);
            copy.note_state(cx.store, cx.core, cx.shard);
        }
        if let Some(source) = self.source.take_if(|source| source.gives_up_at <= cx.now.mono) {
            self.answers.retain(|answer| answer.0 != source.node);
        }
        if let Some(gone) = self.behind.take_if(|best| !cx.view.is_alive(*best)) {
            self.answers.retain(|answer| answer.0 != gone);
        }
        self.ask(cx);
        self.is_hopeless = false;
        if self.source.is_none() {
            let Some((node, best)) = self.best(cx, copy) else {
                self.is_hopeless = self.have_all_answered(cx) || self.has_waited_in_vain(cx, copy);
                return false;
            };
            if node == cx.view.me {
                return true;
            }
            let last = copy.log.last();
            let after = if last.term == best.last.term { last.index } else { copy.log.commit() };
            if !copy.is_whole() || !(best.base..=best.last.index).contains(&after) || self.behind == Some(node) {
                self.behind = Some(node);
                return false;
            }
            copy.log.drop_part();
            self.behind = None;
            let (cursor, gives_up_at) = (LogCursor { after, offset: 0 }, cx.now.mono + SOURCE_MS);
            self.source = Some(FetchSource { node, last: best.last, cursor, ask_at: 0, gives_up_at });
        }
        let Some(source) = &mut self.source else { return false };
        if copy.log.has(source.last) {
            return true;
        }
        if let Some(link) = cx.core.links.find(source.node, cx.shard).filter(|_| source.ask_at <= cx.now.mono) {
            source.ask_at = cx.now.mono + RETRY_MS;
            cx.send(link, &LogSection::Fetch { after: source.cursor.after, offset: source.cursor.offset });
        }
        false
    }

    fn has_answered(&self, node: NodeNo) -> bool {
        self.answers.iter().any(|answer| answer.0 == node)
    }

    /// Whether no further complete replica can answer. On disk, a node that is away may return with its copy.
    fn have_all_answered(&self, cx: &ShardContext<'_>) -> bool {
        let has_ended = |standing| standing == Standing::Lost || standing == Standing::Away && cx.core.disk.is_none();
        let is_gone = |node| !cx.view.is_alive(node) && cx.view.map.member(node).is_none_or(|m| has_ended(m.standing));
        let mut others = cx.placement().replicas.iter().filter(|r| !r.filling && r.node != cx.view.me);
        others.all(|r| is_gone(r.node) || self.has_answered(r.node))
    }

    /// Whether enough replicas have answered long ago, but some of them may have lost their ends.
    fn has_waited_in_vain(&self, cx: &ShardContext<'_>, copy: &ShardCopy) -> bool {
        let replicas = &cx.placement().replicas;
        let complete = self.answers.iter().filter(|answer| replicas.iter().any(|r| r.node == answer.0 && !r.filling));
        let worths = || complete.clone().map(|answer| answer.1.worth).chain([copy.worth()]);
        self.began + cx.core.limits.patience_ms <= cx.now.mono
            && worths().count() >= cx.view.map.sources(replicas.len())
            && worths().any(|worth| worth > CopyWorth::Intact)
    }

    fn ask(&mut self, cx: &mut ShardContext<'_>) {
        if self.ask_at > cx.now.mono {
            return;
        }
        self.ask_at = cx.now.mono + RETRY_MS / 2;
        for node in cx.placement().written().filter(|&node| !self.has_answered(node)) {
            if let Some(link) = cx.core.links.find(node, cx.shard).filter(|&link| cx.core.links.has_room(link)) {
                cx.send(link, &LogSection::Probe);
            }
        }
    }

    /// The replica with the best log, once enough have answered.
    fn best(&self, cx: &ShardContext<'_>, copy: &ShardCopy) -> Option<(NodeNo, LogStanding)> {
        let (replicas, me, planted) = (&cx.placement().replicas, cx.view.me, cx.core.planted);
        let counts = |node| replicas.iter().any(|r| r.node == node && (!r.filling || planted.has(Bug::FillingCounts)));
        // This node is the last, so that it wins a tie.
        let own = (me, copy.standing(cx));
        let answers = || self.answers.iter().chain([&own]).filter(|answer| counts(answer.0));
        let need = replicas.len() - majority(replicas.len()) + 1;
        let least = match () {
            () if replicas.len() == 1 || planted.has(Bug::ShortCounts) => CopyWorth::Short,
            () if self.has_waited || self.have_all_answered(cx) => CopyWorth::Torn,
            () => CopyWorth::Intact,
        };
        if answers().filter(|answer| answer.1.worth <= least).count() < need && !planted.has(Bug::PromotionAsksNobody) {
            return None;
        }
        let rank = |at: LogPosition| if planted.has(Bug::LongestLogWins) { (0, at.index) } else { (at.term, at.index) };
        let best = answers().filter(|answer| answer.1.claim.is_none()).max_by_key(|answer| rank(answer.1.last))?;
        let may_answer = |node| node != me && counts(node) && cx.view.is_alive(node) && !self.has_answered(node);
        // After an accepted loss void replicas count. They must not outvote one that has more data.
        let has_void = answers().any(|answer| answer.1.last == LogPosition::default());
        // Neither must one that is back from disk: it may be older than it seems.
        let has_returned = answers().any(|answer| answer.1.worth != CopyWorth::Current)
            && cx.now.mono < self.began + cx.core.limits.patience_ms / IN_REACH_PART
            && !planted.has(Bug::ShortCounts)
            && !planted.has(Bug::OldDirectoryCounts);
        // If the best is void, the node with the data may be starting from its disk, and not yet count as alive.
        let may_lose_all = best.1.last == LogPosition::default()
            && cx.core.disk.is_some()
            && cx.placement().losses > 0
            && !self.has_waited
            && !planted.has(Bug::EmptyCopyWinsAlone)
            && cx.now.mono < self.began + cx.core.limits.patience_ms;
        let waits = answers().any(|answer| answer.1.claim.is_some_and(|claim| claim > best.1.last))
            || may_answer(self.former.0) && cx.now.mono < self.former.1 && !planted.has(Bug::PromotionAsksNobody)
            || (has_void || has_returned) && replicas.iter().any(|r| may_answer(r.node))
            || may_lose_all && !self.have_all_answered(cx);
        (!waits).then_some(*best)
    }
}
