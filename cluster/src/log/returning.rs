//! How a copy that an earlier incarnation of its node has left gets its [worth](super::worth), and becomes current
//! again.
//!
//! A former primary's store shows its tail, and the undo is gone. So a returned copy treats all that it shows as
//! committed, and gets a full sync if the log has gone another way. It tells nobody of that commit, and answers no read
//! alone. It is *current* again when it has the first record of a shard epoch of this incarnation: all that it ever
//! confirmed and that was committed comes before. It answers reads alone once it has also applied that record.
//!
//! Not here: what a promotion does if too few count (`promotion`).

use super::backlog::RecordLog;
use super::context::ShardContext;
use super::copy::ShardCopy;
use super::worth::{CopyWorth, ReturnedCopy};
use crate::ids::{LogPosition, NodeNo};
use crate::planted::Bug;

impl ShardCopy {
    #[inline]
    pub(super) fn worth(&self) -> CopyWorth {
        self.returned.as_ref().map_or(CopyWorth::Current, |returned| returned.worth)
    }

    /// The last record that is known to be committed.
    pub(super) fn sure_commit(&self) -> LogPosition {
        let is_unsure = |returned: &&ReturnedCopy| self.log.commit() <= returned.shown;
        self.returned.as_deref().filter(is_unsure).map_or(self.log.committed(), |returned| returned.sure)
    }

    /// The last record that the backlog may drop. Reads that pass the tail must know all that may not be committed.
    #[inline]
    pub(super) fn last_to_trim(&self) -> u64 {
        if self.returned.is_none() { self.log.commit() } else { self.sure_commit().index.max(self.log.base()) }
    }

    /// Another replica knows that a record is committed. While full disks keep a primary from committing, its reads
    /// need that ([`super::stuck`]).
    pub(super) fn on_sure_commit(&mut self, sure: LogPosition) {
        if let Some(returned) = self.returned.as_mut().filter(|_| self.log.has(sure) && sure.index <= self.log.commit())
        {
            returned.sure = returned.sure.max(sure);
        }
    }

    /// Its log, unless that may call records committed which are not.
    #[inline]
    pub(super) fn current_log(&self) -> Option<&RecordLog> {
        self.returned.is_none().then_some(&self.log)
    }

    /// The incarnation has ended, and the process goes on.
    pub(super) fn on_incarnation_over(&mut self, incarnation: NodeNo) {
        let (worth, sure) = (self.worth().max(CopyWorth::Intact), self.sure_commit());
        self.returned = Some(Box::new(ReturnedCopy { worth, incarnation, epoch: 0, sure, shown: self.log.commit() }));
    }

    /// A new incarnation adopts its first map.
    pub(super) fn on_new_incarnation(&mut self, cx: &mut ShardContext<'_>) {
        let is_abandoned = cx.view.map.lineage.has_abandoned(self.log.last().term);
        if self.log.last().term > cx.placement().term() {
            // The voters have lost the map of that term. The primary must still hear what was committed in it.
            let (worth, sure) = (CopyWorth::Short, self.sure_commit());
            let returned = Some(Box::new(ReturnedCopy { worth, incarnation: NodeNo(0), epoch: 0, sure, shown: 0 }));
            *self = ShardCopy { returned, ..ShardCopy::default() };
        }
        let former = cx.view.map.returns.former_incarnation(cx.view.me);
        if former.is_none() && self.log.is_void() {
            self.returned = None;
            return;
        }
        let nothing = ReturnedCopy {
            worth: CopyWorth::Short,
            incarnation: NodeNo(0),
            epoch: 0,
            sure: LogPosition::default(),
            shown: 0,
        };
        let returned = self.returned.get_or_insert_with(|| Box::new(nothing));
        returned.epoch = cx.placement().epoch;
        let is_old = former != Some(returned.incarnation) && !cx.core.planted.has(Bug::OldDirectoryCounts);
        if is_old {
            returned.worth = CopyWorth::Short;
        }
        if former.is_some()
            && cx.placement().is_readable(cx.view.me)
            && cx.placement().replicas.len() > 1
            && !is_abandoned
        {
            cx.core.stats.old_copies += u64::from(is_old);
            cx.core.stats.short_copies += u64::from(returned.worth == CopyWorth::Short);
        }
    }

    /// A full sync begins at the primary's commit. One of an earlier term may only be what a returned primary shows, so
    /// this copy treats it in the same way.
    pub(super) fn on_new_base(&mut self, cx: &ShardContext<'_>) {
        let base = self.log.committed();
        if cx.core.disk.is_some() && base.term < cx.term {
            let (worth, incarnation, sure) = (self.worth().max(CopyWorth::Intact), cx.view.me, LogPosition::default());
            let epoch = self.returned.as_ref().map_or(0, |returned| returned.epoch);
            self.returned = Some(Box::new(ReturnedCopy { worth, incarnation, epoch, sure, shown: base.index }));
        } else if let Some(returned) = &mut self.returned {
            returned.shown = 0;
        }
    }

    /// The same for the commit that a page shows.
    pub(super) fn commit_for_sync(&mut self, cx: &ShardContext<'_>, index: u64) {
        if index > self.log.commit() {
            self.log.commit_until(index);
            self.on_new_base(cx);
        }
    }

    /// The map has counted a loss. If the shard `has_waited` out its patience, the copy counts as it is. Otherwise a
    /// short or void one counts as a torn one: the replica with the best log may fall silent before it is fetched.
    pub(super) fn on_loss(&mut self, cx: &ShardContext<'_>, has_waited: bool) {
        let (placement, incarnation) = (cx.placement(), cx.view.me);
        let worth = if has_waited { CopyWorth::Intact } else { CopyWorth::Torn };
        if cx.core.disk.is_some() && self.log.is_void() && placement.names(incarnation) && placement.replicas.len() > 1
        {
            let (epoch, sure) = (placement.epoch, LogPosition::default());
            self.returned = Some(Box::new(ReturnedCopy { worth, incarnation, epoch, sure, shown: 0 }));
        } else if let Some(returned) = &mut self.returned {
            returned.worth = returned.worth.min(worth);
        }
    }

    /// Makes the copy current, if it has caught up.
    #[inline]
    pub(super) fn settle_return(&mut self, cx: &mut ShardContext<'_>) {
        let Some(returned) = &self.returned else { return };
        if self.is_whole() && self.log.epoch >= returned.epoch && self.log.commit() > returned.shown {
            (self.returned, self.caught_up_at) = (None, self.log.last().index);
            self.note_state(cx.store, cx.core, cx.shard);
        }
    }
}
