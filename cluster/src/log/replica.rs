//! A replica that is not the primary: takes the records of its term's primary, and applies those that are committed.
//!
//! It takes nothing of another term. So once it has told a new primary where its log stands, no former primary can
//! commit with it.
//!
//! Not here: which records conflict (`backlog`), how many are applied at once (`applying`), and pages (`sync`).

use gridkv_engine::journal::Changes;
use gridkv_engine::store::key_of;

use super::backlog::{LogCursor, RecordLog};
use super::clean::outdate_caches;
use super::context::ShardContext;
use super::copy::ShardCopy;
use super::disk_room::{FOR_NOTES, FOR_REMOVALS};
use super::links::{CoreLink, LinkIndex};
use super::record::LogRecord;
use super::sync::{MOST_MORE_SYNCS, SyncPage, is_too_full_to_fill};
use super::wire::{Ack, Append, LogSection, StreamedRecord, unpack_origins};
use crate::ids::LogPosition;
use crate::planted::{Bug, Planted};

/// Beside large collections a longer record goes to the machine, which spreads such work over turns.
const SHORT_EDITS: usize = 1 << 10;

/// A replica in one term.
#[derive(Clone, Debug)]
pub(super) struct LogReplica {
    /// Its log is the primary's up to here; 0 until the primary has sent something that fits.
    verified: u64,
    /// Set while it has the primary's [promise](super::stream): how many gaps the stream had when that came.
    pub(super) promise: Option<u64>,
    /// The last record that is held, if it has had to wait for the watermark.
    held: u64,
    /// The highest index of a `Commit`.
    told_commit: u64,
    owes_ack: bool,
    owes_standing: bool,
    /// Set if its disk is full, so that it has refused the last records: the bytes that it lacked.
    refused: Option<usize>,
    /// It has left committed records to further turns.
    is_applying: bool,
}

impl LogReplica {
    /// It tells the primary where it stands without being asked: the question may have come before the map.
    pub(super) fn new() -> LogReplica {
        LogReplica {
            verified: 0,
            promise: None,
            held: 0,
            told_commit: 0,
            owes_ack: false,
            owes_standing: true,
            refused: None,
            is_applying: false,
        }
    }

    /// Whether the primary sends it records.
    #[inline]
    pub(super) fn is_following(&self) -> bool {
        self.verified > 0 && !self.is_refusing()
    }

    #[inline]
    pub(super) fn is_refusing(&self) -> bool {
        self.refused.is_some()
    }

    /// The index that a read must wait for after an echo, if that is all that it needs.
    #[inline]
    pub(super) fn promised_index(&self, primary: &CoreLink, planted: Planted) -> Option<u64> {
        let gaps = self.promise?;
        (gaps == primary.incoming.gaps || planted.has(Bug::GapIgnored)).then_some(self.verified)
    }

    /// The primary's log ends at that index, and it gives this promise.
    pub(super) fn on_promise(&mut self, index: u64, promise: Option<u64>) {
        self.promise = promise.filter(|_| self.is_at(index) && self.is_following());
    }

    /// Takes the next record of the primary, and applies it if that is committed. Returns false, and does nothing, if
    /// anything is unusual.
    #[inline]
    pub(super) fn take(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &mut ShardCopy,
        (streamed, record): (&StreamedRecord<'_>, &LogRecord<'_>),
    ) -> bool {
        let (before, len) = (LogPosition { term: cx.term, index: streamed.index - 1 }, streamed.bytes.len());
        let commits = streamed.commits && copy.log.open_parts().is_empty() && !record.kind.is_part();
        let is_usual = copy.log.last() == before
            && self.verified == before.index
            && (copy.applied == before.index || !commits)
            && record.kind.is_usual()
            && copy.is_whole()
            && !self.is_refusing()
            && !cx.store.budget().is_disk_full()
            && len <= cx.core.limits.page_bytes
            && (len <= SHORT_EDITS || !cx.store.entries().has_large_collections())
            && (!cx.store.has_long_strings() || cx.store.is_ready_to_replay(record.changes));
        if !is_usual || !copy.log.push_usual(record, streamed.bytes) {
            return false;
        }
        self.verified = streamed.index;
        if cx.core.leases.is_on {
            outdate_caches(cx, record);
        }
        if commits {
            copy.log.commit_next(record.origin, record.id, len);
            copy.apply_usual(cx, record.changes, streamed.hash);
            self.owes_ack |= !copy.is_whole();
        } else if streamed.commits {
            self.held = streamed.index;
            self.on_watermark(cx, copy);
        } else if cx.core.planted.has(Bug::CountsOnArrival) {
            copy.on_held(cx, streamed.index);
        }
        copy.note_tail(cx);
        true
    }

    /// Commits the held records that the watermark allows.
    #[inline]
    fn commit_held(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy) {
        if self.held > copy.log.commit() && copy.is_whole() {
            let is_hasty = cx.core.planted.has(Bug::ReplicaIgnoresWatermark);
            let index = copy.on_held(cx, self.held);
            copy.log.commit_until(if is_hasty { self.held } else { index });
        }
    }

    /// The same, and applies them.
    #[inline]
    pub(super) fn on_watermark(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy) {
        if copy.is_whole() {
            self.commit_held(cx, copy);
            self.apply(cx, copy);
            self.owes_ack |= !copy.is_whole();
        }
    }

    /// Takes a `Commit`, and applies what it has of those records. Returns whether there were any. In an unusual state
    /// it leaves them to the primary's next `Append`.
    pub(super) fn on_commit(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy, index: u64) -> bool {
        self.told_commit = self.told_commit.max(index);
        let last = LogPosition { term: cx.term, index: self.told_commit.min(self.verified) };
        let is_usual = last.index > copy.log.commit()
            && copy.log.has(last)
            && copy.is_whole()
            && !self.is_refusing()
            && !cx.store.budget().is_disk_full();
        if is_usual {
            copy.log.commit_until(last.index);
            self.apply(cx, copy);
            self.owes_ack |= !copy.is_whole();
        }
        is_usual
    }

    /// Handles a section of the primary.
    #[inline]
    pub(super) fn on_section(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &mut ShardCopy,
        from: LinkIndex,
        section: &LogSection<'_>,
    ) {
        if !matches!(section, LogSection::Append(Append { bytes: [], .. })) {
            self.promise = None;
        }
        match *section {
            LogSection::Append(append) => self.on_append(cx, copy, &append),
            LogSection::Probe => self.owes_standing = true,
            LogSection::Restart { base, answers, epoch, origins } => {
                // A late one must not take back what has come since.
                // A copy that has the base has only not heard of its commit, and may be the last other one.
                let has_base = copy.is_whole() && copy.log.commit() < base.index && copy.log.has(base);
                if self.is_at(base.index) || has_base {
                    copy.commit_for_sync(cx, base.index);
                } else if answers == copy.log.committed() {
                    copy.begin_sync(cx, false);
                    (copy.log, copy.applied) = (RecordLog::after(base, unpack_origins(origins), epoch), base.index);
                    (self.verified, self.held) = (base.index, 0);
                    copy.on_new_base(cx);
                }
                self.owes_standing = true;
            }
            LogSection::Fetch { after, offset } => match copy.log.position(after) {
                Some(prev) => {
                    let (bytes, _) = copy.log.slice(LogCursor { after, offset }, cx.core.limits.page_bytes);
                    let (commit, commits, asks, insists) = (copy.log.commit(), false, false, false);
                    let append = Append { prev, offset, commit, commits, asks, insists, bytes };
                    cx.send(from, &LogSection::Append(append));
                }
                None => self.owes_standing = true,
            },
            LogSection::Page { number, commit, next, has_pieces, kept, changes } => {
                if let Some(sync) = copy.sync.as_mut().filter(|_| commit >= copy.applied) {
                    sync.on_page(
                        number,
                        SyncPage { commit, next, has_pieces, kept: kept.to_vec(), changes: changes.to_vec() },
                    );
                }
            }
            LogSection::Piece { page, offset, is_last, bytes } => {
                if let Some(transfer) = copy.sync.as_mut().and_then(|sync| sync.transfer.as_mut()) {
                    transfer.on_piece((page, offset), is_last, bytes);
                }
            }
            _ => {}
        }
    }

    pub(super) fn is_at(&self, index: u64) -> bool {
        self.verified >= index
    }

    #[inline]
    fn on_append(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy, append: &Append<'_>) {
        // A change that the journal cannot take would hold up all output of this core.
        self.refused = if cx.store.budget().is_disk_full() { self.lack_for(cx, copy, append) } else { None };
        if self.is_refusing() {
            self.owes_ack = true;
            return;
        }
        let before = copy.log.last().index;
        let Some(LogCursor { after: index, .. }) = copy.log.accept(append.prev, append.offset, append.bytes, cx.term)
        else {
            self.owes_standing = true;
            return;
        };
        if cx.core.leases.is_on {
            let new = self.verified.max(copy.applied) + 1..=index;
            new.for_each(|index| outdate_caches(cx, &copy.log.record(index)));
        }
        self.verified = self.verified.max(index);
        self.owes_ack |= append.asks || !append.bytes.is_empty();
        let commits = append.commits && (copy.is_whole() || cx.core.planted.has(Bug::SyncingCounts));
        let is_plain = copy.log.open_parts().is_empty();
        copy.log.commit_until(if commits && is_plain { index } else { append.commit.min(index) });
        if commits && !is_plain {
            self.held = self.held.max(index);
            self.commit_held(cx, copy);
        }
        for index in before + 1..=copy.log.last().index {
            let first = Changes::new(copy.log.record(index).changes).next().and_then(Result::ok);
            if let Some(key) = first.as_ref().and_then(key_of) {
                cx.core.prefetch(cx.store, cx.store.locate(key));
            }
        }
    }

    /// Finds room for an append on a full disk, or else returns the bytes that it needs. Once the others have committed
    /// more than this copy has, it is left behind instead, and needs no room.
    #[cold]
    fn lack_for(&self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy, append: &Append<'_>) -> Option<usize> {
        // A long record comes in parts. One that waits for its commit is noted before, too.
        let long = LogRecord::length(append.bytes).filter(|_| append.offset == 0).unwrap_or(0);
        let new = append.bytes.len() * if append.commits { 1 } else { 2 };
        let bytes = (copy.log.pending_bytes() + new.max(long)).max(self.refused.unwrap_or(0));
        let kept = if append.insists || bytes == 0 { FOR_NOTES } else { FOR_REMOVALS };
        if !cx.has_room_in_log(0, FOR_NOTES / 2) {
            return Some(bytes);
        }
        if copy.sync.as_ref().is_some_and(|sync| sync.has_gap()) {
            return None;
        }
        if cx.has_room_in_log(bytes, kept) {
            cx.take_room_in_log(new);
            return None;
        }
        let was_whole = copy.is_whole();
        let is_needed = copy.sync.is_none() && (!was_whole || append.commit <= copy.log.last().index);
        if is_needed || cx.core.planted.has(Bug::FullReplicaIgnoresRemovals) {
            return Some(bytes);
        }
        if was_whole {
            copy.begin_sync(cx, false);
        }
        copy.sync.iter_mut().for_each(|sync| sync.begin_gap(cx, bytes, was_whole));
        None
    }

    /// Applies what is committed, goes on with a full sync, and answers the primary.
    #[inline]
    pub(super) fn turn(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy, primary: Option<LinkIndex>) {
        self.commit_held(cx, copy);
        match copy.sync.is_some() {
            true => self.sync(cx, copy, primary),
            false => self.apply(cx, copy),
        }
        let Some(primary) = primary else { return };
        // Its first answer in a term counts in the promotion.
        let waits = || self.verified == 0 && cx.is_bound() && !cx.core.planted.has(Bug::PromotionDoesNotWait);
        if self.owes_standing && !waits() {
            self.owes_standing = false;
            cx.send(primary, &LogSection::Standing(copy.standing(cx)));
        }
        if std::mem::take(&mut self.owes_ack) {
            let is_whole = copy.is_whole() && !self.is_refusing() || cx.core.planted.has(Bug::SyncingCounts);
            let differed = copy.sync.as_ref().is_some_and(|sync| sync.differed);
            cx.send(primary, &LogSection::Ack(Ack { index: self.verified, applied: copy.applied, is_whole, differed }));
        }
    }

    #[inline]
    fn apply(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy) {
        let (before, is_done) = (copy.applied, copy.apply_slice(cx, u64::MAX));
        // A write may wait until all replicas have applied it.
        self.owes_ack |= std::mem::replace(&mut self.is_applying, !is_done) && copy.applied > before;
    }

    #[cold]
    fn sync(&mut self, cx: &mut ShardContext<'_>, copy: &mut ShardCopy, primary: Option<LinkIndex>) {
        let Some(sync) = &mut copy.sync else { return };
        sync.follow_room(cx);
        let is_filling = cx.placement().is_filling(cx.view.me);
        let more = primary.map_or(1, |link| cx.core.links[link].distance.stretch().min(MOST_MORE_SYNCS));
        let has_place = sync.is_running() || cx.core.usage.syncs < more * cx.core.limits.syncs_at_once;
        // On a long link many large pages are under way, which were asked for while there was room.
        if sync.page_commit().is_some() && more > 1 && is_filling && is_too_full_to_fill(cx.store, cx.core.planted) {
            sync.abandon_page(cx);
        }
        let overtakes = cx.core.planted.has(Bug::PageOvertakes);
        let is_done = match sync.page_commit().filter(|&commit| self.is_at(commit) || overtakes) {
            Some(commit) => {
                if !overtakes {
                    copy.commit_for_sync(cx, commit);
                    if !copy.apply_slice(cx, commit) {
                        return;
                    }
                }
                copy.sync.as_mut().map_or(Ok(false), |sync| sync.install(cx))
            }
            None => {
                sync.expire(cx.now.mono);
                sync.step_transfer(cx)
            }
        };
        match is_done {
            Ok(false) => {}
            Ok(true) => {
                (copy.sync, self.owes_ack) = (None, true);
                cx.core.stats.syncs += 1;
                copy.note_state(cx.store, cx.core, cx.shard);
                // Its next answer may confirm a `Sync` that it has never seen.
                cx.core.wants_sync = true;
            }
            Err(_) => return copy.on_mismatch(cx),
        }
        if copy.sync.as_ref().is_some_and(|sync| sync.is_asking()) {
            return;
        }
        self.apply(cx, copy);
        let primary = primary.filter(|&primary| has_place && self.is_following() && cx.core.links[primary].is_alive);
        if let (Some(sync), Some(primary)) = (&mut copy.sync, primary) {
            // A copy that is only behind goes on: its sync also removes entries.
            match is_filling && (is_too_full_to_fill(cx.store, cx.core.planted) || cx.store.budget().is_disk_full()) {
                true => cx.core.stats.times_full += 1,
                false if cx.store.is_disk_behind() => {}
                false => sync.ask(cx, primary),
            }
        }
    }
}
