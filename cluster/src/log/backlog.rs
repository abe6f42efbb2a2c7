//! The records that a replica keeps of a shard, and what it remembers of older ones.
//!
//! ```text
//!   trimmed ┤ base │ committed: the backlog        │ the tail            │
//!                                                commit                 last
//! ```
//!
//! As in Raft, two logs with one position have the same records up to it, and a tail is cut only where it conflicts.
//!
//! The changes of a *long* record stay in the buffer in which they were made or have arrived. So neither to add it, nor
//! to add or trim others, copies them.
//!
//! Other records lie in two buffers, an older and a newer one. The usual trim drops the older one, and so moves no
//! byte.
//!
//! Invariants: `base <= commit <= last`; terms never sink; `origins` covers exactly the committed records.
//!
//! Not here: what is committed (`followers`), and what the store shows (`copy`).

use std::collections::VecDeque;

use gridkv_engine::record::prefetch_to_write;

use super::origins::OriginTable;
use super::record::{LogRecord, RecordKind};
use crate::generation::PartTag;
use crate::ids::{LogPosition, NodeNo};

/// Bytes of one shard's records that a replica takes at most. Primaries stay far below.
const MAX_BYTES: usize = 1 << 31;
/// Bytes of the next record whose place is loaded ahead.
const PREFETCHED: usize = 192;
/// Terms that a log knows the beginning of, although it has trimmed that.
const TRIMMED_TERMS: usize = 32;

/// A place in the bytes of a log: so many bytes into the record after the index `after`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogCursor {
    pub(super) after: u64,
    pub(super) offset: usize,
}

/// The changes of a long record.
#[derive(Clone, Debug)]
struct LongChanges {
    index: u64,
    /// They begin at `start`.
    buffer: Vec<u8>,
    start: usize,
    /// Their bytes, with those of all earlier long records in the log.
    sum: usize,
}

/// A [part](crate::generation) of a batch that is not committed.
#[derive(Clone, Copy, Debug)]
pub(super) struct UncommittedPart {
    pub(super) index: u64,
    pub(super) tag: PartTag,
}

#[derive(Clone, Debug, Default)]
#[repr(C)]
pub(super) struct RecordLog {
    /// The last record that was trimmed. (0, 0) only in a log that has never had a state: a *void* one.
    base: LogPosition,
    commit: u64,
    /// Where the record `commit` ends, as in `ends`.
    committed_bytes: usize,
    /// Where each record after `base` ends, or would end if `bytes` had the changes of long ones.
    ends: Vec<u32>,
    /// The term of the last record.
    last_term: u64,
    /// The records after `base`, without the changes of long ones: the first are in `older`, and the others here.
    bytes: Vec<u8>,
    older: Vec<u8>,
    /// Sorted by index.
    long: Vec<LongChanges>,
    /// The parts in the tail, oldest first.
    open_parts: VecDeque<UncommittedPart>,
    pub(super) origins: OriginTable,
    // The usual request needs none of the following.
    /// The last record in `older`, unless that is empty.
    last_older: u64,
    /// The first position of each term after that of `base`.
    terms: Vec<LogPosition>,
    /// The [landmarks](super::landmarks) up to `base`.
    trimmed_terms: Vec<LogPosition>,
    /// The newest shard epoch whose first record this log has had.
    pub(super) epoch: u64,
    /// It has got a `Sync` since its shard's last turn.
    pub(super) wants_sync: bool,
    /// The first bytes of a long record, and the position before it.
    part: Option<Box<(LogPosition, Vec<u8>)>>,
}

impl RecordLog {
    /// An empty log after a committed position.
    pub(super) fn after(base: LogPosition, origins: OriginTable, epoch: u64) -> RecordLog {
        let (commit, last_term, trimmed_terms) = (base.index, base.term, vec![base]);
        RecordLog { base, commit, last_term, trimmed_terms, origins, epoch, ..RecordLog::default() }
    }

    pub(super) fn is_void(&self) -> bool {
        self.base == LogPosition::default()
    }

    #[inline]
    pub(super) fn base(&self) -> u64 {
        self.base.index
    }

    #[inline]
    pub(super) fn commit(&self) -> u64 {
        self.commit
    }

    #[inline]
    pub(super) fn last(&self) -> LogPosition {
        LogPosition { term: self.last_term, index: self.base.index + self.ends.len() as u64 }
    }

    /// The position of a record from `base` to `last`.
    #[inline]
    pub(super) fn position(&self, index: u64) -> Option<LogPosition> {
        let term = self.terms.iter().rev().find(|first| first.index <= index).map_or(self.base.term, |at| at.term);
        (self.base.index..=self.last().index).contains(&index).then_some(LogPosition { term, index })
    }

    #[inline]
    pub(super) fn has(&self, position: LogPosition) -> bool {
        self.position(position.index) == Some(position)
    }

    /// The last position that another log has, too, if that is not before its commit. Records of one term come from
    /// one primary, so the other log has all of its last term that this one has.
    pub(super) fn common_with(&self, last: LogPosition, commit: LogPosition) -> Option<LogPosition> {
        let later = self.terms.iter().find(|first| first.term > last.term);
        let end = later.map_or(self.last().index, |first| first.index - 1);
        let shared = LogPosition { index: last.index.min(end), ..last };
        [shared, commit].into_iter().find(|&position| position.index >= commit.index && self.has(position))
    }

    /// Its [landmarks](super::landmarks) up to one of its positions.
    pub(super) fn landmarks(&self, end: LogPosition) -> impl Iterator<Item = LogPosition> {
        let firsts = self.trimmed_terms.iter().chain(&self.terms).copied();
        firsts.take_while(move |first| first.index <= end.index).chain([end])
    }

    pub(super) fn committed(&self) -> LogPosition {
        self.position(self.commit).expect("only committed records are trimmed")
    }

    /// Bytes of the records up to an index.
    #[inline]
    pub(super) fn bytes_until(&self, index: u64) -> usize {
        let records = (index.saturating_sub(self.base.index) as usize).min(self.ends.len());
        records.checked_sub(1).map_or(0, |last| self.ends[last] as usize)
    }

    /// The long records up to an index.
    #[inline]
    fn long_until(&self, index: u64) -> &[LongChanges] {
        if self.long.is_empty() { &[] } else { &self.long[..self.long.partition_point(|long| long.index <= index)] }
    }

    /// Where the record with that index ends in `older` and `bytes`, as if they were one.
    #[inline]
    fn end_of(&self, index: u64) -> usize {
        self.bytes_until(index) - self.long_until(index).last().map_or(0, |long| long.sum)
    }

    /// The changes of a record, if it is a long one.
    #[inline]
    fn long_changes(&self, index: u64) -> Option<&[u8]> {
        self.long_until(index).last().filter(|long| long.index == index).map(|long| &long.buffer[long.start..])
    }

    /// Bytes that have come or were written, and are not committed.
    pub(super) fn pending_bytes(&self) -> usize {
        let part = self.part.as_ref().map_or(0, |part| LogRecord::length(&part.1).unwrap_or(0));
        self.tail_bytes() + part
    }

    /// Bytes of the records after the commit.
    #[inline]
    pub(super) fn tail_bytes(&self) -> usize {
        self.bytes() - self.committed_bytes
    }

    #[inline(always)]
    pub(super) fn open_parts(&self) -> &VecDeque<UncommittedPart> {
        &self.open_parts
    }

    /// Begins to load what the next record changes.
    #[inline]
    pub(super) fn prefetch(&self) {
        prefetch_to_write(self.bytes.as_ptr_range().end, PREFETCHED);
        prefetch_to_write(self.ends.as_ptr_range().end.wrapping_sub(1).cast(), 1);
    }

    /// Bytes of all records.
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.older.len() + self.bytes.len() + self.long.last().map_or(0, |long| long.sum)
    }

    /// A record after `base`, up to `last`.
    #[inline]
    pub(super) fn record(&self, index: u64) -> LogRecord<'_> {
        let record = LogRecord::read_start(self.records(index - 1, index)).expect("it was read before it was kept");
        LogRecord { changes: self.long_changes(index).unwrap_or(record.changes), ..record }
    }

    /// The bytes of the records after one index, up to another, without the changes of long ones. They must lie in
    /// one buffer, as a single record does.
    #[inline]
    pub(super) fn records(&self, after: u64, until: u64) -> &[u8] {
        let (start, end) = (self.end_of(after), self.end_of(until));
        match start.checked_sub(self.older.len()) {
            Some(start) => &self.bytes[start..end - self.older.len()],
            None => &self.older[start..end],
        }
    }

    /// The last record up to an index that lies in one buffer with the record after `after`.
    #[inline]
    fn last_adjacent(&self, after: u64, until: u64) -> u64 {
        if !self.older.is_empty() && after < self.last_older { until.min(self.last_older) } else { until }
    }

    /// All their bytes, in pieces.
    #[inline]
    pub(super) fn pieces<'a>(&'a self, mut after: u64, until: u64, mut each: impl FnMut(&'a [u8])) {
        while after < until {
            let end = self.last_adjacent(after, until);
            for long in &self.long_until(end)[self.long_until(after).len()..] {
                each(self.records(std::mem::replace(&mut after, long.index), long.index));
                each(&long.buffer[long.start..]);
            }
            each(self.records(std::mem::replace(&mut after, end), end));
        }
    }

    /// The bytes of a record before its changes.
    #[inline]
    pub(super) fn head_of(&self, index: u64) -> &[u8] {
        let bytes = self.records(index - 1, index);
        &bytes[..bytes.len() - LogRecord::read_start(bytes).map_or(0, |record| record.changes.len())]
    }

    /// Appends a record. Returns its index.
    #[inline]
    pub(super) fn push(&mut self, record: &LogRecord<'_>) -> u64 {
        record.write(&mut self.bytes);
        self.on_pushed(record)
    }

    /// The same for a long one, whose changes are those of the `buffer` from `start` on.
    #[cold]
    pub(super) fn push_long(&mut self, record: &LogRecord<'_>, buffer: Vec<u8>, start: usize) -> u64 {
        LogRecord { changes: &buffer[start..], ..*record }.write_head(&mut self.bytes);
        let sum = self.long.last().map_or(0, |long| long.sum) + buffer.len() - start;
        self.long.push(LongChanges { index: self.last().index + 1, buffer, start, sum });
        self.on_pushed(record)
    }

    #[inline]
    fn on_pushed(&mut self, record: &LogRecord<'_>) -> u64 {
        self.ends.push(self.bytes() as u32);
        let index = self.last().index;
        self.wants_sync |= record.kind == RecordKind::Sync;
        self.note_part(record);
        if record.kind == RecordKind::Epoch {
            self.epoch = record.id;
            if record.word() != self.last_term {
                self.last_term = record.word();
                self.terms.push(LogPosition { term: self.last_term, index });
            }
        }
        index
    }

    /// Appends the bytes of a [usual](RecordKind::is_usual) record. Returns false if the log has no room.
    #[inline]
    pub(super) fn push_usual(&mut self, record: &LogRecord<'_>, bytes: &[u8]) -> bool {
        let has_room = self.bytes() <= MAX_BYTES;
        if has_room {
            self.bytes.extend_from_slice(bytes);
            self.ends.push(self.bytes() as u32);
            self.note_part(record);
        }
        has_room
    }

    /// Notes the last record, if it is a part.
    #[inline(always)]
    fn note_part(&mut self, record: &LogRecord<'_>) {
        if let Some(tag) = record.tag() {
            self.open_parts.push_back(UncommittedPart { index: self.last().index, tag });
        }
    }

    /// Commits the record after the commit without a look at it: it is that request, of so many bytes.
    #[inline]
    pub(super) fn commit_next(&mut self, origin: NodeNo, id: u64, bytes: usize) {
        if origin != NodeNo(0) {
            self.origins.note(origin, id);
        }
        (self.commit, self.committed_bytes) = (self.commit + 1, self.committed_bytes + bytes);
        if let Some(&UncommittedPart { tag, .. }) = self.open_parts.front().filter(|part| part.index == self.commit) {
            self.open_parts.pop_front();
            self.origins.last_batch = self.origins.last_batch.max(tag.batch);
        }
    }

    /// Drops the records after an index that is not below `commit`.
    pub(super) fn cut(&mut self, index: u64) {
        assert!(index >= self.commit, "a committed record stays");
        let end = self.end_of(index);
        self.bytes.truncate(end.saturating_sub(self.older.len()));
        self.older.truncate(end);
        self.last_older = self.last_older.min(index);
        self.long.truncate(self.long_until(index).len());
        self.ends.truncate((index - self.base.index) as usize);
        self.terms.retain(|first| first.index <= index);
        self.open_parts.retain(|part| part.index <= index);
        self.last_term = self.terms.last().map_or(self.base.term, |first| first.term);
    }

    #[inline]
    pub(super) fn commit_until(&mut self, index: u64) {
        while self.commit < index.min(self.last().index) {
            let LogRecord { origin, id, .. } = self.record(self.commit + 1);
            self.commit_next(origin, id, self.bytes_until(self.commit + 1) - self.committed_bytes);
        }
    }

    /// Drops committed records up to `index`, but little more than it takes to halve the bytes.
    pub(super) fn trim(&mut self, index: u64) {
        let half = self.ends.partition_point(|&end| (end as usize) < self.bytes() / 2) as u64 + 1;
        let is_older_half = (3 * self.bytes() / 8..=5 * self.bytes() / 8).contains(&self.bytes_until(self.last_older));
        let most = if !self.older.is_empty() && is_older_half { self.last_older } else { self.base.index + half };
        let base = self.position(index.min(self.commit).min(most)).unwrap_or(self.base);
        let bytes = self.bytes_until(base.index);
        let (short, long) = (self.end_of(base.index), self.long_until(base.index).len());
        self.bytes.drain(..short.saturating_sub(self.older.len()));
        self.older.drain(..short.min(self.older.len()));
        self.long.drain(..long);
        self.long.iter_mut().for_each(|long| long.sum -= bytes - short);
        self.committed_bytes -= bytes;
        self.ends.drain(..(base.index - self.base.index) as usize);
        self.ends.iter_mut().for_each(|end| *end -= bytes as u32);
        self.trimmed_terms.extend(self.terms.extract_if(.., |first| first.index <= base.index));
        self.trimmed_terms.drain(..self.trimmed_terms.len().saturating_sub(TRIMMED_TERMS));
        self.base = base;
        if self.older.is_empty() {
            std::mem::swap(&mut self.older, &mut self.bytes);
            self.last_older = self.last().index;
        }
        let kept = self.older.len() + self.bytes.len();
        if self.older.capacity() + self.bytes.capacity() > 5 * kept {
            self.older.shrink_to_fit();
            self.bytes.shrink_to(kept);
            self.ends.shrink_to(2 * self.ends.len());
        }
    }

    /// Whole records from a cursor on, `most` bytes at most, or a part of a longer one. Returns them and their end.
    #[inline]
    pub(super) fn slice(&self, from: LogCursor, most: usize) -> (&[u8], LogCursor) {
        let (start, ends) = (self.bytes_until(from.after), &self.ends[(from.after - self.base.index) as usize..]);
        let Some(&first_end) = ends.first() else { return (&[], from) };
        let long = self.long_changes(from.after + 1);
        if from.offset > 0 || first_end as usize - start > most || long.is_some() {
            let near = self.records(from.after, from.after + 1);
            let rest = match from.offset.checked_sub(near.len()) {
                Some(offset) => long.and_then(|changes| changes.get(offset..)).unwrap_or_default(),
                None => &near[from.offset..],
            };
            let part = &rest[..rest.len().min(most)];
            let (offset, next) = (from.offset + part.len(), LogCursor { after: from.after + 1, offset: 0 });
            return (part, if offset < first_end as usize - start { LogCursor { offset, ..from } } else { next });
        }
        let next_long = self.long.get(self.long_until(from.after).len()).map_or(u64::MAX, |long| long.index);
        let until = (from.after + ends.partition_point(|&end| end as usize - start <= most) as u64).min(next_long - 1);
        let until = self.last_adjacent(from.after, until);
        (self.records(from.after, until), LogCursor { after: until, offset: 0 })
    }

    /// Forgets the first bytes of a long record: its sender has changed.
    pub(super) fn drop_part(&mut self) {
        self.part = None;
    }

    /// Takes a [`RecordLog::slice`] of another log, which follows `prev` there and has no term above `term`. Returns up
    /// to where the logs are now equal; `None` if something before it is missing, or it is malformed.
    #[inline]
    pub(super) fn accept(&mut self, prev: LogPosition, offset: usize, bytes: &[u8], term: u64) -> Option<LogCursor> {
        // The sender has checked that it has this log's committed records.
        if self.is_void() || prev.index >= self.commit && !self.has(prev) || self.bytes() > MAX_BYTES {
            return None;
        }
        if offset > 0 || !bytes.is_empty() && LogRecord::length(bytes).is_none_or(|length| length > bytes.len()) {
            return self.accept_part(prev, offset, bytes, term);
        }
        let (mut at, mut rest) = (prev, bytes);
        while !rest.is_empty() {
            let (record, length) = LogRecord::read(rest)?;
            let is_new;
            (at, is_new) = self.make_place(at, &record, term)?;
            rest = &rest[length..];
            if is_new {
                self.push(&record);
            }
        }
        Some(LogCursor { after: at.index, offset: 0 })
    }

    /// Cuts off what conflicts with a record that follows `before` in another log. Returns its position, and whether
    /// this log lacks it.
    #[inline]
    fn make_place(&mut self, before: LogPosition, record: &LogRecord<'_>, term: u64) -> Option<(LogPosition, bool)> {
        let own_term = if record.kind == RecordKind::Epoch { record.word() } else { before.term };
        let at = (before.term..=term)
            .contains(&own_term)
            .then_some(LogPosition { term: own_term, index: before.index + 1 })?;
        if before != self.last() {
            if at.index <= self.commit || self.has(at) {
                return Some((at, false));
            }
            self.has(before).then(|| self.cut(before.index))?;
        }
        Some((at, true))
    }

    #[cold]
    fn accept_part(&mut self, prev: LogPosition, offset: usize, bytes: &[u8], term: u64) -> Option<LogCursor> {
        if offset == 0 && self.part.as_ref().is_none_or(|part| part.0 != prev) {
            self.part = Some(Box::new((prev, Vec::new())));
        }
        let (_, part) = &mut **self.part.as_mut().filter(|part| part.0 == prev)?;
        // Some of the bytes may have come before.
        part.extend_from_slice(bytes.get(part.len().checked_sub(offset)?..).unwrap_or_default());
        match LogRecord::length(part) {
            Some(length) if length > MAX_BYTES / 2 => None,
            Some(length) if length <= part.len() => {
                let (_, whole) = *self.part.take()?;
                let (record, _) = LogRecord::read(&whole).filter(|_| length == whole.len())?;
                let (at, is_new) = self.make_place(prev, &record, term)?;
                if is_new {
                    let (start, note) = (length - record.changes.len(), record.note.to_vec());
                    let LogRecord { kind, origin, id, .. } = record;
                    self.push_long(&LogRecord { kind, origin, id, note: &note, changes: &[] }, whole, start);
                }
                Some(LogCursor { after: at.index, offset: 0 })
            }
            length => {
                // To double would copy all that has come. A system that has no addresses to spare lets it.
                let _ = part.try_reserve_exact(length.map_or(0, |length| length - part.len()));
                Some(LogCursor { after: prev.index, offset: part.len() })
            }
        }
    }

    pub(super) fn invariants(&self) {
        assert!((self.base.index..=self.last().index).contains(&self.commit), "the commit is in the log");
        assert_eq!(self.bytes_until(u64::MAX), self.bytes(), "records fill the bytes");
        assert_eq!(self.bytes_until(self.commit), self.committed_bytes, "the commit is at the end of its record");
        let tail = self.commit + 1..=self.last().index;
        assert!(self.open_parts.iter().all(|part| tail.contains(&part.index)), "open parts are in the tail");
        assert!(self.terms.is_sorted() && self.has(self.last()), "terms never sink");
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A log of a common first record, then a record for each term and length.
    fn log_of(records: &[(u64, usize)]) -> RecordLog {
        let mut log = RecordLog::after(LogPosition { term: 1, index: 1 }, OriginTable::default(), 0);
        for &(term, length) in records {
            match term == log.last_term {
                true if length > 60 => {
                    log.push_long(&LogRecord::own(RecordKind::Upkeep, 0, &[], &[]), vec![term as u8; length], 0)
                }
                true => log.push(&LogRecord::own(RecordKind::Upkeep, 0, &[], &vec![term as u8; length])),
                false => log.push(&LogRecord::own(RecordKind::Epoch, term, &term.to_le_bytes(), &[])),
            };
        }
        log
    }

    fn all_bytes(log: &RecordLog) -> Vec<u8> {
        let mut bytes = Vec::new();
        log.pieces(log.base(), log.last().index, |piece| bytes.extend_from_slice(piece));
        bytes
    }

    #[test]
    fn a_record_that_comes_in_parts_stays_where_its_first_parts_were_put() {
        let (source, mut log, mut from) =
            (log_of(&[(1, 5000), (1, 5)]), log_of(&[]), LogCursor { after: 1, offset: 0 });
        let mut addresses = Vec::new();
        while from.after < source.last().index {
            let (bytes, next) = source.slice(from, 100);
            log.accept(source.position(from.after).unwrap(), from.offset, bytes, 1);
            addresses.extend(
                log.part.iter().map(|part| part.1.as_ptr()).chain(log.long.iter().map(|it| it.buffer.as_ptr())),
            );
            from = next;
        }
        assert!(addresses.len() > 50 && addresses.iter().all(|at| *at == addresses[0]) && log.bytes.len() < 100);
    }

    #[test]
    fn a_log_that_is_halved_whenever_it_is_full_soon_moves_no_record() {
        let (mut log, mut moves) = (log_of(&[]), Vec::new());
        for _ in 0..400 {
            let last = log.push(&LogRecord::own(RecordKind::Upkeep, 0, &[], &[1; 1000]));
            log.commit_until(last);
            if log.bytes() > 40_000 {
                let address = log.record(last).changes.as_ptr();
                log.trim(u64::MAX);
                moves.push(log.record(last).changes.as_ptr() != address);
            }
        }
        assert!(moves.len() > 10 && !moves[2..].contains(&true), "{moves:?}");
    }

    proptest! {
        #[test]
        fn slices_of_any_size_replace_a_conflicting_tail_even_if_each_comes_twice(
            common in prop::collection::vec(0usize..90, 0..5),
            own in 0usize..5,
            theirs in prop::collection::vec(0usize..90, 1..5),
            most in 1usize..200,
        ) {
            let common = common.into_iter().map(|length| (1, length));
            let mut log = log_of(&common.clone().chain(vec![(2, 3); own]).collect::<Vec<_>>());
            let source = log_of(&common.chain(theirs.into_iter().map(|length| (3, length))).collect::<Vec<_>>());
            let mut from = LogCursor { after: 1, offset: 0 };
            while from.after < source.last().index {
                let ((bytes, next), prev) = (source.slice(from, most), source.position(from.after).unwrap());
                prop_assert_eq!(log.accept(prev, from.offset, bytes, 3), Some(next));
                log.accept(prev, from.offset, bytes, 3);
                from = next;
            }
            log.invariants();
            prop_assert_eq!((log.last(), all_bytes(&log)), (source.last(), all_bytes(&source)));
            log.commit_until(u64::MAX);
            while log.base() < log.last().index {
                prop_assert!((log.base() + 1..=log.last().index).all(|at| log.record(at) == source.record(at)));
                log.trim(u64::MAX);
                log.invariants();
            }
            prop_assert_eq!((log.bytes(), log.long.len()), (0, 0));
        }

        /// A length adds a record, and `None` trims. The last records are never committed, and are cut at times.
        #[test]
        fn a_log_that_is_trimmed_and_cut_as_it_grows_has_the_records_of_one_that_is_not(
            steps in prop::collection::vec(prop::option::weighted(0.8, 0usize..70), 1..80),
        ) {
            let (mut log, mut whole) = (log_of(&[]), log_of(&[]));
            let bare = LogRecord::own(RecordKind::Upkeep, 0, &[], &[]);
            for (nth, step) in steps.into_iter().enumerate() {
                let (changes, commit) = (vec![nth as u8; step.unwrap_or(0)], log.commit());
                for log in [&mut log, &mut whole] {
                    match step {
                        Some(0..4) => log.cut(commit),
                        Some(61..) => _ = log.push_long(&bare, changes.clone(), 0),
                        _ => _ = log.push(&LogRecord::own(RecordKind::Upkeep, 0, &[], &changes)),
                    }
                    log.commit_until(log.last().index.saturating_sub(2));
                }
                step.is_none().then(|| log.trim(u64::MAX));
                log.invariants();
                let (mut from, mut sliced) = (LogCursor { after: log.base(), offset: 0 }, Vec::new());
                while from.after < log.last().index {
                    let bytes;
                    (bytes, from) = log.slice(from, 200);
                    sliced.extend_from_slice(bytes);
                }
                prop_assert_eq!(&sliced[..], &all_bytes(&whole)[whole.bytes_until(log.base())..]);
                prop_assert_eq!(sliced, all_bytes(&log));
            }
        }

        #[test]
        fn no_bytes_break_a_log(bytes in prop::collection::vec(0u8..6, 0..60), index in 0u64..5, offset in 0usize..2) {
            let mut log = log_of(&[(1, 1), (2, 0)]);
            log.commit_until(2);
            log.accept(LogPosition { term: 1, index }, offset, &bytes, 9);
            log.invariants();
        }
    }

    /// A former primary has not heard what its replica has committed, and that one has trimmed those records.
    #[test]
    fn a_log_that_goes_further_in_a_former_term_needs_no_full_sync() {
        let mut log = log_of(&[(1, 5), (1, 5), (1, 5), (2, 0)]);
        log.commit_until(4);
        (0..3).for_each(|_| log.trim(u64::MAX));
        let common = |last: (u64, u64), commit: (u64, u64)| {
            let [last, commit] = [last, commit].map(|(term, index)| LogPosition { term, index });
            log.common_with(last, commit).map(|at| (at.term, at.index))
        };
        assert_eq!(common((1, 6), (1, 2)), Some((1, 4)));
        assert_eq!(common((2, 5), (1, 2)), Some((2, 5)));
        assert_eq!(common((1, 3), (1, 2)), None, "it lacks a record that is trimmed");
        assert_eq!(common((1, 6), (1, 5)), None, "it has committed another history");
        assert_eq!(common((0, 0), (0, 0)), None, "it is void");
    }

    #[test]
    fn an_old_slice_cuts_nothing_and_trimming_keeps_the_tail() {
        let mut log = log_of(&[(1, 5), (2, 0), (2, 5), (2, 5)]);
        let old = log.slice(LogCursor { after: 1, offset: 0 }, 30).0.to_vec();
        log.accept(LogPosition { term: 1, index: 1 }, 0, &old, 2);
        log.commit_until(3);
        (0..3).for_each(|_| log.trim(u64::MAX));
        assert_eq!((log.base, log.last()), (LogPosition { term: 2, index: 3 }, LogPosition { term: 2, index: 5 }));
        log.invariants();
    }
}
