//! Advances: how a replica syncs a record while its primary does.
//!
//! ```text
//!   primary                                replica
//!     │ runs the write ── Advance ───────────▶│ notes it as the tail, in the journal only
//!     │ sync                                  │ sync
//!     ├────────────────── Record ────────────▶│ takes it as ever, and notes it again
//!     │◀───────────────── Receipt ────────────┤ waits for the first note, not for the second
//! ```
//!
//! An advance changes neither the log in memory nor the store, and nobody is told of it. So every quorum is counted as
//! without advances: a `Record` still says that the primary's disk has it, and a `Receipt` that the replica's has.
//!
//! Only a start reads an advance, as a part of the tail. Its primary may have lost that record. Then nobody was told
//! of it, and it is like any record of an ended term that a minority has: the next promotion keeps it or replaces it.
//! The start may also lack the second note of a record that the copy has shown. A returned copy answers no read alone
//! until it has applied its tail (`returning`).
//!
//! An advance may be lost, refused or late. Its record then waits for a sync of its own.
//!
//! Not here: which records get one (`links`), and which frames output waits for (the engine's journal).

use super::context::ShardContext;
use super::copy::ShardCopy;
use super::notes::TAIL;
use super::record::LogRecord;
use crate::ids::LogPosition;
use crate::planted::Bug;

/// The journal's tail is at most so many records ahead of the log.
const MOST_ADVANCES: u64 = 4096;

impl ShardCopy {
    /// Notes a record of the term's primary, if it is the next one that the journal lacks.
    pub(super) fn on_advance(&mut self, cx: &mut ShardContext<'_>, (index, bytes): (u64, &[u8])) {
        let is_usual = |(record, len): (LogRecord<'_>, usize)| len == bytes.len() && record.kind.is_usual();
        if !LogRecord::read(bytes).is_some_and(is_usual) {
            return;
        }
        let last = self.log.last();
        // Records of one term come from one primary, so a log that ends in this term is a prefix of the primary's.
        let end = if self.noted.term == last.term { self.noted.max(last) } else { last };
        let is_next = last.term == cx.term && index == end.index + 1 && index - last.index <= MOST_ADVANCES;
        let has_room = bytes.len() <= cx.core.limits.page_bytes && !cx.store.budget().is_disk_full();
        if !(is_next && has_room && self.is_whole() && syncs_always(cx)) {
            return;
        }
        self.note_tail(cx);
        let Some(journal) = cx.store.entries_mut().journal() else { return };
        let mark = journal.note_ahead(cx.shard, &[&[TAIL, 0], &end.index.to_le_bytes(), bytes]);
        // Those of an earlier term may never have got their records. They must not hide this one.
        while self.advances.pop_back_if(|(stale, _)| *stale >= index).is_some() {}
        self.advances.push_back((index, mark));
        self.noted = LogPosition { index, ..end };
    }

    /// Whether the journal's tail has the log up to that position. If so, the output of this turn waits for it.
    #[inline]
    pub(super) fn rests_on(&mut self, cx: &mut ShardContext<'_>, position: LogPosition) -> bool {
        if position.term != self.noted.term || position.index > self.noted.index {
            return false;
        }
        while let Some((_, mark)) = self.advances.pop_front_if(|(index, _)| *index <= position.index) {
            if let Some(journal) = cx.store.entries_mut().journal()
                && !cx.core.planted.has(Bug::AdvanceNotAwaited)
            {
                journal.await_frame(mark);
            }
        }
        true
    }

    /// Whether output need not wait for the note of the record that was just applied.
    #[inline]
    pub(super) fn rests_on_tail(&mut self, cx: &mut ShardContext<'_>) -> bool {
        self.applied <= self.noted.index
            && syncs_always(cx)
            && cx.placement().primary != cx.view.me
            && self.log.position(self.applied).is_some_and(|position| self.rests_on(cx, position))
    }
}

#[inline]
fn syncs_always(cx: &ShardContext<'_>) -> bool {
    cx.core.disk.is_some_and(|writer| writer.syncs_always)
}
