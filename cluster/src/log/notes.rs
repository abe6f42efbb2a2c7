//! What a copy notes in its core's journal, so that the next start knows where the store stands in the log.
//!
//! ```text
//!   State   1 flags | cluster incarnation base epoch applied claim sure origins_len | origins | records after `base`
//!   Tail    2 0     | the index before them | records that the store does not show yet
//!   Record  3 0     | index - commit:u32 | a record that the store now shows; its changes follow as the journal's own
//!   Closed  4 0     the node has stopped cleanly
//!   Torn    5 0     a start has cut a torn end off here
//! ```
//!
//! The journal follows the store: it has a primary's changes when they are made, and their undo if that comes. So a
//! reader that skips the notes gets the entries. What no record says, such as a page, is
//! [journaled](Store::journaled) as it happens. A copy in a full sync notes only its claim.
//!
//! **The driver lets nothing leave a core before the journal has it.** So a crash takes back only what nobody has seen,
//! and no machine waits for a disk. For a replica's record, the first note that has it is enough (`advance`).
//!
//! Not here: reading notes (`recovery`), and what a copy is worth afterwards (`returning`).

use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;
use smallvec::SmallVec;

use super::backlog::RecordLog;
use super::context::{LogCommons, NoteWriter, ShardContext};
use super::copy::ShardCopy;
use super::wire::pack_origins;
use crate::planted::Bug;

pub(super) const STATE: u8 = 1;
pub(super) const TAIL: u8 = 2;
pub(super) const RECORD: u8 = 3;
pub(super) const CLOSED: u8 = 4;
pub(super) const TORN: u8 = 5;

/// Flags of a `State`. Its [worth](super::worth) is above them.
pub(super) const HAS_CLAIM: u8 = 1;
pub(super) const SYNCS_ALWAYS: u8 = 2;
pub(super) const WORTH_SHIFT: u8 = 2;
pub(super) const STATE_WORDS: usize = 11;

pub(super) fn note(store: &mut Store, shard: ShardId, parts: &[&[u8]], changes: &[u8]) {
    if let Some(journal) = store.entries_mut().journal() {
        journal.note_log(shard, parts, changes);
    }
}

/// Notes these parts, and behind them the records after one index up to another.
#[inline]
fn note_records(store: &mut Store, shard: ShardId, parts: &[&[u8]], log: &RecordLog, (after, until): (u64, u64)) {
    let mut parts = SmallVec::<&[u8], 4>::from(parts);
    log.pieces(after, until, |piece| parts.push(piece));
    note(store, shard, &parts, &[]);
}

impl NoteWriter {
    /// Notes all that a start must know of a copy.
    pub(super) fn note_state(self, store: &mut Store, shard: ShardId, copy: &ShardCopy, has_tail: bool) {
        let log = &copy.log;
        let base = log.position(copy.applied.min(log.commit())).expect("what is applied is in the log");
        let (claim, origins) = (copy.sync.as_ref().map(|sync| sync.claim), pack_origins(&log.origins));
        let (applied, until) = match claim {
            Some(_) => (base.index, base.index),
            None => (copy.applied, if has_tail { log.last().index } else { copy.applied }),
        };
        let flags = u8::from(claim.is_some()) * HAS_CLAIM + u8::from(self.syncs_always) * SYNCS_ALWAYS;
        let (claim, sure) = (claim.unwrap_or_default(), copy.sure_commit());
        let words: [u64; STATE_WORDS] = [
            self.cluster,
            self.incarnation.0.into(),
            base.term,
            base.index,
            log.epoch,
            applied,
            claim.term,
            claim.index,
            sure.term,
            sure.index,
            origins.len() as u64,
        ];
        let (head, words) = ([STATE, flags | (copy.worth() as u8) << WORTH_SHIFT], words.map(u64::to_le_bytes));
        note_records(store, shard, &[&head, words.as_flattened(), &origins], log, (base.index, until));
    }
}

impl ShardCopy {
    /// Call it when anything but a record or the tail has changed, before the store changes again.
    pub(super) fn note_state(&mut self, store: &mut Store, core: &LogCommons, shard: ShardId) {
        if let Some(writer) = core.disk {
            writer.note_state(store, shard, self, !core.planted.has(Bug::TailNotNoted));
            self.on_noted();
        }
    }

    /// A note that output waits for has made the journal's log end where this one does.
    pub(super) fn on_noted(&mut self) {
        self.noted = self.log.last();
        self.advances.clear();
    }

    /// Notes the record that the store has just begun to show.
    #[inline]
    pub(super) fn note_applied(&mut self, cx: &mut ShardContext<'_>) {
        if cx.core.disk.is_some() && self.sync.is_none() {
            let is_again = self.rests_on_tail(cx);
            let (head, changes) = (self.log.head_of(self.applied), self.log.record(self.applied).changes);
            let ahead = self.applied.saturating_sub(self.log.commit()) as u32;
            let parts: [&[u8]; 3] = [&[RECORD, 0], &ahead.to_le_bytes(), head];
            match cx.store.entries_mut().journal() {
                Some(journal) if is_again => journal.note_again(cx.shard, &parts, changes),
                Some(journal) => journal.note_log(cx.shard, &parts, changes),
                None => {}
            }
        }
    }

    /// Notes the records that this copy may confirm, and that its store does not show.
    #[inline]
    pub(super) fn note_tail(&mut self, cx: &mut ShardContext<'_>) {
        let last = self.log.last();
        if cx.core.disk.is_none() || last.index == self.applied || self.sync.is_some() || self.rests_on(cx, last) {
            return;
        }
        let noted = self.noted;
        self.on_noted();
        let after = if self.log.has(noted) { noted.index.max(self.applied) } else { self.applied };
        if !cx.core.planted.has(Bug::TailNotNoted) {
            note_records(cx.store, cx.shard, &[&[TAIL, 0], &after.to_le_bytes()], &self.log, (after, last.index));
        }
    }
}
