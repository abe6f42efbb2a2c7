//! How much of its committed records a copy applies in one turn, whatever its role.
//!
//! Edits of collections take far longer than strings of their length. So a long record is *rehearsed* in slices beside
//! the store, and then applied in one step; and a run of short ones is spread over turns, unless they come in a stream,
//! whose window bounds them. A record that copies a long value waits until the store has the pages for that.
//!
//! Not here: what applying a record does (`copy`).

use gridkv_engine::buffer::LONG;
use gridkv_engine::collection::{CollectionChange, CollectionEdit};
use gridkv_engine::journal::Changes;
use gridkv_engine::store::ChangeRehearsal;

use super::context::ShardContext;
use super::copy::ShardCopy;
use super::transfer::piece_bytes;

/// A turn applies at least this part of what waits beyond a quarter of a backlog, so that a copy cannot fall further
/// and further behind.
const LEAST_PART: usize = 32;
/// An edit takes about as long as so many bytes of strings.
const EDIT_BYTES: usize = 64;

fn edits_in(changes: &[u8]) -> usize {
    let changes = Changes::new(changes).map_while(Result::ok).filter_map(|change| CollectionChange::of(&change));
    changes.map(|change| CollectionEdit::all(change.kind, change.edits).count()).sum()
}

impl ShardCopy {
    /// Applies committed records up to an index. Returns false if it has left some to further turns.
    #[inline]
    pub(super) fn apply_slice(&mut self, cx: &mut ShardContext<'_>, index: u64) -> bool {
        let (until, page_bytes) = (index.min(self.log.commit()), cx.core.limits.page_bytes);
        let (mut applied, mut edits) = (0, 0);
        while self.applied < until {
            let next = self.applied + 1;
            let bytes = self.log.bytes_until(next) - self.log.bytes_until(self.applied);
            let waiting = || self.log.bytes_until(until) - self.log.bytes_until(self.applied);
            let has_had_enough = applied + edits * EDIT_BYTES > page_bytes
                && cx.store.entries().has_large_collections()
                && applied > waiting().saturating_sub(cx.core.limits.backlog_bytes / 4) / LEAST_PART;
            let awaits_pages = !has_had_enough
                && (bytes >= LONG || cx.store.has_long_strings())
                && self.rehearsal.is_none()
                && !cx.store.is_ready_to_replay(self.log.record(next).changes);
            if has_had_enough || awaits_pages || bytes > page_bytes && !self.apply_long(cx, next) {
                cx.core.unfinished.push(cx.shard);
                return false;
            }
            if next < until && bytes <= page_bytes && cx.store.entries().has_large_collections() {
                edits += edits_in(self.log.record(next).changes);
            }
            self.apply_until(cx, next);
            applied += bytes;
        }
        true
    }

    /// Rehearses a slice of a long record, and applies the record after the last one. Returns whether it has.
    #[cold]
    fn apply_long(&mut self, cx: &mut ShardContext<'_>, index: u64) -> bool {
        let position = self.log.position(index).expect("what is not applied is in the log");
        let begun = self.rehearsal.take().filter(|begun| begun.0 == position);
        let mut rehearsal = begun.map(|begun| begun.1).unwrap_or_default();
        if !cx.store.rehearse(&mut rehearsal, self.log.record(index).changes, piece_bytes(cx)) {
            self.rehearsal = Some(Box::new((position, rehearsal)));
            return false;
        }
        cx.store.offer_rehearsal(rehearsal);
        self.apply_until(cx, index);
        cx.store.offer_rehearsal(ChangeRehearsal::default());
        true
    }
}
