//! A stream as a collection: which elements hold its entries, groups, consumers and pending entries.
//!
//! The format is stored and replicated. Elements are in the order of their names:
//!
//! ```text
//!   name                         value
//!   00                           last:id max_deleted:id removed trimmed groups_made    the header; always there
//!   01 index                     (len field)*                                          a schema
//!   02 group_name                group last_delivered:id entries_read+1                a group; 0 = unknown
//!   03 group consumer_name       consumer seen_at active_at+1                          a consumer; 0 = never
//!   04 group id                  consumer delivered_at deliveries                      a pending entry
//!   05 group consumer            consumer_name
//!   05 group consumer id                                                               the same, by consumer
//!   id (begins with 10 to FF)    see `entry.rs`                                        an entry
//! ```
//!
//! Groups and consumers have numbers; `id.rs` has the bytes of numbers and IDs. Adding an entry appends one element and
//! changes no other, because the header counts the entries that were *removed*, and the last entry overrides `last`.
//!
//! Reading never fails: a missing part counts as zero. Not here: commands (`types/stream/`) and RDB
//! (`rdb/stream.rs`).

mod entry;
mod group;
mod id;

use std::ops::{Range, RangeInclusive};

use crate::collection::{CollectionDraft, CollectionView, Element};
use id::{ShortBytes, take_number};

pub(crate) use entry::{EntrySchemas, append};
pub(crate) use group::{ConsumerGroup, PendingEntry, StreamConsumer};
pub(crate) use id::EntryId;

const HEADER: u8 = 0;
const SCHEMA: u8 = 1;
const GROUP: u8 = 2;
const CONSUMER: u8 = 3;
const PENDING: u8 = 4;
const OWNED: u8 = 5;
const ENTRY: u8 = 0x10;

/// Entries in a node of Redis. Approximate trimming and RDB files work with such blocks.
pub(crate) const BLOCK_ENTRIES: usize = 100;

/// What a stream knows beyond its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamHeader {
    /// New entries need a higher ID.
    pub(crate) last: EntryId,
    /// The highest ID that `XDEL` has removed.
    pub(crate) max_deleted: EntryId,
    /// Entries ever added, less those that are there.
    pub(crate) removed: u64,
    /// Entries that the first block has lost.
    pub(crate) trimmed: u64,
    pub(crate) groups_made: u64,
}

impl StreamHeader {
    pub(crate) fn store(&self, draft: &mut CollectionDraft) {
        let ids = ShortBytes::EMPTY.id(self.last).id(self.max_deleted);
        draft.put(Element::pair(&[HEADER], &ids.number(self.removed).number(self.trimmed).number(self.groups_made)));
    }
}

/// Reads a collection as a stream. Ranges are ranks in the collection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamView<'a>(pub(crate) CollectionView<'a>);

impl StreamView<'_> {
    pub(crate) fn header(self) -> StreamHeader {
        let value = &mut self.0.at(0).map_or(&[][..], |header| header.value);
        StreamHeader {
            last: EntryId::take(value).max(self.top().unwrap_or_default()),
            max_deleted: EntryId::take(value),
            removed: take_number(value),
            trimmed: take_number(value),
            groups_made: take_number(value),
        }
    }

    /// The ID of the last entry.
    pub(crate) fn top(self) -> Option<EntryId> {
        self.0.at(self.0.len().checked_sub(1)?).filter(|last| last.name.first() >= Some(&ENTRY)).map(EntryId::of)
    }

    fn rank(self, name: &[u8]) -> usize {
        self.0.rank_of(Element::plain(name))
    }

    /// The elements whose names are a prefix and one of these IDs.
    fn between(self, prefix: ShortBytes, ids: RangeInclusive<EntryId>) -> Range<usize> {
        let start = self.rank(&prefix.id(*ids.start()));
        start..self.rank(&prefix.id(*ids.end()).number(0)).max(start)
    }

    pub(crate) fn entries(self) -> Range<usize> {
        self.rank(&[ENTRY])..self.0.len()
    }

    pub(crate) fn entries_in(self, ids: RangeInclusive<EntryId>) -> Range<usize> {
        self.between(ShortBytes::EMPTY, ids)
    }

    pub(crate) fn counters(self) -> StreamCounters {
        let (StreamHeader { last, max_deleted, removed, .. }, entries) = (self.header(), self.entries());
        let (first, len) = (self.0.at(entries.start).map(EntryId::of).unwrap_or_default(), entries.len() as u64);
        StreamCounters { first, last, max_deleted, len, added: removed.wrapping_add(len) }
    }
}

/// The numbers from which Redis derives the lag of a group. They decide when it is unknown, too.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamCounters {
    pub(crate) first: EntryId,
    pub(crate) last: EntryId,
    pub(crate) max_deleted: EntryId,
    pub(crate) len: u64,
    pub(crate) added: u64,
}

impl StreamCounters {
    fn has_gap_from(&self, id: EntryId) -> bool {
        self.len > 0 && self.max_deleted != EntryId::ZERO && self.max_deleted >= id
    }

    /// How many entries were added up to an ID, if the counters tell.
    pub(crate) fn added_until(&self, id: EntryId) -> Option<u64> {
        if self.added == 0 || id == self.last || self.len == 0 && id < self.last {
            return Some(self.added);
        }
        let is_known =
            id <= self.first && (id == EntryId::ZERO || id >= self.max_deleted) && !self.has_gap_from(self.first);
        is_known.then(|| self.added.wrapping_sub(self.len).wrapping_add(u64::from(id == self.first)))
    }

    /// The entries that a group has yet to read.
    pub(crate) fn lag(&self, group: &ConsumerGroup) -> Option<i64> {
        let read = group.entries_read.filter(|_| self.added > 0 && !self.has_gap_from(group.last));
        read.or_else(|| self.added_until(group.last)).map(|read| self.added.wrapping_sub(read) as i64)
    }

    /// Moves a group on to the next entry.
    pub(crate) fn advance(&self, group: &mut ConsumerGroup, id: EntryId) {
        let read = group.entries_read.filter(|_| group.last >= self.first && !self.has_gap_from(group.last));
        (group.entries_read, group.last) = (read.map(|read| read.wrapping_add(1)).or_else(|| self.added_until(id)), id);
    }
}
