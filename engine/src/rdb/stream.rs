//! Streams in RDB files, read and written.
//!
//! ```text
//!   stream     count (base:id16 block)*  length last:id [first:id max_deleted:id added]  count group*
//!   block      a listpack: live deleted count field* 0, then for each entry
//!              flags time-base sequence-base (value* | count (field value)*) its_items
//!   group      name last:id [entries_read]  count (id16 delivered_at:u64 deliveries)*  count consumer*
//!   consumer   name seen_at:u64 [active_at:u64] count id16*
//! ```
//!
//! Type 15 lacks all that is in brackets, 19 lacks `active_at`. Of Redis 8's additions, the IDs of idempotent producers
//! are dropped, and entries that were given back stay pending with a consumer whose name is empty.

use std::collections::BTreeMap;
use std::io::Read;
use std::ops::Range;

use super::packed::{BackLength, ListpackDraft, PackedForm, PackedItems};
use super::value::CollectionDecoder;
use super::write::{OutputPace, RdbOutput};
use super::{RdbError, skip};
use crate::stream::{
    BLOCK_ENTRIES, ConsumerGroup, EntryId, PendingEntry, StreamConsumer, StreamHeader, StreamView, append,
};

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
/// A written block ends after so many bytes of entries.
const BLOCK_BYTES: usize = 4096;
/// What a field or a pending entry takes while it is read.
const HELD_BYTES: usize = 128;

/// Redis writes -1 for none.
fn known(number: u64) -> Option<u64> {
    (number as i64 >= 0).then_some(number)
}

/// The last item of an entry with so many fields: the number of its other items.
fn items_of_entry(fields: usize, shares: bool) -> i64 {
    (if shares { fields + 3 } else { 2 * fields + 4 }) as i64
}

impl<R: Read> CollectionDecoder<'_, R> {
    fn id(&mut self) -> Result<EntryId, RdbError> {
        Ok(EntryId::new(self.input.length()?, self.input.length()?))
    }

    fn raw_id(&mut self) -> Result<EntryId, RdbError> {
        self.input.array().map(u128::from_be_bytes).map(EntryId)
    }

    fn time(&mut self) -> Result<u64, RdbError> {
        self.input.array().map(u64::from_le_bytes)
    }

    pub(super) async fn stream(&mut self) -> Result<(), RdbError> {
        let mut header = StreamHeader::default();
        header.store(self.draft);
        for _ in 0..self.input.length()? {
            self.block().await?;
        }
        let len = self.input.length()?;
        header.last = self.id()?;
        let stream = StreamView(self.draft.view());
        self.require(len == stream.entries().len() as u64 && stream.top() <= Some(header.last))?;
        if self.code > 15 {
            // The entries tell the first ID. `XSETID` of Redis 7.0.0 can move `last` below the highest deleted one.
            let (_first, max_deleted, added) = (self.id()?, self.id()?, self.input.length()?);
            (header.max_deleted, header.removed) = (max_deleted, self.sound(added.checked_sub(len))?);
        }
        header.store(self.draft);
        for _ in 0..self.input.length()? {
            self.group().await?;
        }
        if self.code >= 26 { skip::producers(self.input) } else { Ok(()) }
    }

    async fn block(&mut self) -> Result<(), RdbError> {
        let (base, bytes) = (self.string()?, self.string()?);
        let base = EntryId(u128::from_be_bytes(self.sound(base.try_into().ok())?));
        let mut items = self.sound(PackedItems::new(PackedForm::Listpack, &bytes))?;
        let mut shared = Vec::new();
        // The live and the deleted entries that are still to come.
        let mut missing = [self.sound(items.natural())?, self.sound(items.natural())?];
        for _ in 0..self.sound(items.natural())? {
            shared.push(self.sound(items.item())?);
            self.step(shared.len() * HELD_BYTES).await?;
        }
        self.require(items.number() == Some(0))?;
        while !items.is_done() {
            let [flags, time, sequence] = std::array::from_fn(|_| self.sound(items.number()));
            let id =
                EntryId::new(base.time().wrapping_add_signed(time?), base.sequence().wrapping_add_signed(sequence?));
            let (flags, mut pairs) = (flags?, Vec::new());
            let shares = flags & SAME_FIELDS != 0;
            let count = if shares { shared.len() } else { self.sound(items.natural())? as usize };
            for at in 0..count {
                let field = if shares { shared.get(at).cloned() } else { items.item() };
                pairs.extend([self.sound(field)?, self.sound(items.item())?]);
                self.step(at * HELD_BYTES).await?;
            }
            let is_known = flags & !(DELETED | SAME_FIELDS) == 0;
            self.require(is_known && count > 0 && items.number() == Some(items_of_entry(count, shares)))?;
            let left = &mut missing[(flags & DELETED) as usize];
            *left = self.sound(left.checked_sub(1))?;
            if flags & DELETED == 0 {
                self.require(StreamView(self.draft.view()).top().unwrap_or_default() < id)?;
                append(self.draft, id, &pairs.iter().map(|part| &part[..]).collect::<Vec<_>>());
            }
        }
        self.require(missing == [0, 0])?;
        self.step(0).await
    }

    async fn group(&mut self) -> Result<(), RdbError> {
        let (name, last) = (self.string()?, self.id()?);
        let stream = StreamView(self.draft.view());
        let read = if self.code == 15 { stream.counters().added_until(last) } else { known(self.input.length()?) };
        self.require(stream.group(&name).is_none())?;
        let (group, mut unowned) = (ConsumerGroup::create(self.draft, &name, last, read), BTreeMap::new());
        for _ in 0..self.input.length()? {
            let earlier = unowned.insert(self.raw_id()?, (self.time()?, self.input.length()?));
            self.require(earlier.is_none())?;
            self.step(unowned.len() * HELD_BYTES).await?;
        }
        for _ in 0..self.input.length()? {
            let (name, seen_at) = (self.string()?, self.time()?);
            let active_at = known(if self.code >= 21 { self.time()? } else { seen_at });
            self.require(group.consumer(StreamView(self.draft.view()), &name).is_none())?;
            let consumer = StreamConsumer { active_at, ..group.greet(self.draft, &name, seen_at) };
            group.store_consumer(self.draft, &name, consumer);
            self.owned(group, consumer.number, &mut unowned).await?;
        }
        if self.code == 27 {
            let mut owner = 0;
            if !unowned.is_empty() {
                let nobody = group.greet(self.draft, b"", 0);
                group.store_consumer(self.draft, b"", nobody);
                owner = nobody.number;
            }
            self.owned(group, owner, &mut unowned).await?;
        }
        self.require(unowned.is_empty())?;
        self.step(0).await
    }

    async fn owned(
        &mut self,
        group: ConsumerGroup,
        consumer: u64,
        unowned: &mut BTreeMap<EntryId, (u64, u64)>,
    ) -> Result<(), RdbError> {
        for _ in 0..self.input.length()? {
            let id = self.raw_id()?;
            let (delivered_at, deliveries) = self.sound(unowned.remove(&id))?;
            group.assign(self.draft, PendingEntry { id, consumer, delivered_at, deliveries });
            self.step(0).await?;
        }
        self.step(0).await
    }
}

impl RdbOutput {
    fn id(&mut self, id: EntryId) {
        self.length(id.time());
        self.length(id.sequence());
    }

    /// Returns whether the other form would give other bytes.
    pub(super) async fn stream(
        &mut self,
        stream: StreamView<'_>,
        has_active_times: bool,
        form: BackLength,
        pace: &mut impl OutputPace,
    ) -> bool {
        let (mut blocks, mut bytes) = (Vec::<Range<usize>>::new(), 0);
        for (rank, entry) in stream.entries().zip(stream.0.range(stream.entries())) {
            match blocks.last_mut().filter(|block| block.len() < BLOCK_ENTRIES && bytes < BLOCK_BYTES) {
                Some(block) => block.end += 1,
                None => {
                    blocks.push(rank..rank + 1);
                    bytes = 0;
                }
            }
            bytes += entry.value.len();
            pace.step(&mut self.0).await;
        }
        self.length(blocks.len() as u64);
        let mut is_disputed = false;
        for block in blocks {
            is_disputed |= self.block(stream, block.clone(), form);
            for _ in block {
                pace.step(&mut self.0).await;
            }
        }
        let counters = stream.counters();
        self.length(counters.len);
        [counters.last, counters.first, counters.max_deleted].into_iter().for_each(|id| self.id(id));
        self.length(counters.added);
        self.length(stream.groups().len() as u64);
        for element in stream.0.range(stream.groups()) {
            let (name, group) = ConsumerGroup::of(element);
            self.string(name);
            self.id(group.last);
            self.length(group.entries_read.unwrap_or(u64::MAX));
            self.pending(stream, group, None, pace).await;
            self.length(group.consumers(stream).len() as u64);
            for element in stream.0.range(group.consumers(stream)) {
                let (name, consumer) = StreamConsumer::of(element);
                self.string(name);
                self.word(consumer.seen_at);
                if has_active_times {
                    self.word(consumer.active_at.unwrap_or(u64::MAX));
                }
                self.pending(stream, group, Some(consumer.number), pace).await;
            }
        }
        is_disputed
    }

    fn block(&mut self, stream: StreamView<'_>, ranks: Range<usize>, form: BackLength) -> bool {
        let (schemas, first) = (stream.schemas(), stream.0.at(ranks.start).expect("a block has an entry"));
        let (base, shared) = (EntryId::of(first), schemas.fields(first).map(|[field, _]| field));
        let mut pack = ListpackDraft::new(form);
        [ranks.len(), 0, shared.len()].into_iter().for_each(|count| pack.number(count as i64));
        shared.clone().for_each(|field| pack.string(field));
        pack.number(0);
        for entry in stream.0.range(ranks) {
            let (id, fields) = (EntryId::of(entry), schemas.fields(entry));
            let (count, shares) = (fields.len(), fields.clone().map(|[field, _]| field).eq(shared.clone()));
            pack.number(if shares { SAME_FIELDS } else { 0 });
            pack.number(id.time().wrapping_sub(base.time()) as i64);
            pack.number(id.sequence().wrapping_sub(base.sequence()) as i64);
            if !shares {
                pack.number(count as i64);
            }
            fields.for_each(|pair| pair[usize::from(shares)..].iter().for_each(|part| pack.string(part)));
            pack.number(items_of_entry(count, shares));
        }
        let is_disputed = pack.is_disputed;
        self.string(&base.0.to_be_bytes());
        self.string(&pack.finish());
        is_disputed
    }

    async fn pending(
        &mut self,
        stream: StreamView<'_>,
        group: ConsumerGroup,
        consumer: Option<u64>,
        pace: &mut impl OutputPace,
    ) {
        let ranks = group.pending_in(stream, consumer, EntryId::ALL);
        self.length(ranks.len() as u64);
        for element in stream.0.range(ranks) {
            let entry = group.pending_of(stream, element);
            self.0.extend_from_slice(&entry.id.0.to_be_bytes());
            if consumer.is_none() {
                self.word(entry.delivered_at);
                self.length(entry.deliveries);
            }
            pace.step(&mut self.0).await;
        }
        pace.step(&mut self.0).await;
    }
}
