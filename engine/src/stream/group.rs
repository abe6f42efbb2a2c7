//! Groups, their consumers, and their pending entries, which are listed twice: by group and by consumer.

use std::ops::{Range, RangeInclusive};

use super::id::{ShortBytes, take_number};
use super::{CONSUMER, EntryId, GROUP, OWNED, PENDING, StreamView};
use crate::Millis;
use crate::collection::{CollectionDraft, Element};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsumerGroup {
    number: u64,
    /// The last entry that it has delivered.
    pub(crate) last: EntryId,
    pub(crate) entries_read: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamConsumer {
    pub(crate) number: u64,
    /// When it has last asked for entries, and last got one.
    pub(crate) seen_at: Millis,
    pub(crate) active_at: Option<Millis>,
}

/// An entry that was delivered and not acknowledged. The entry itself may be gone.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PendingEntry {
    pub(crate) id: EntryId,
    pub(crate) consumer: u64,
    pub(crate) delivered_at: Millis,
    pub(crate) deliveries: u64,
}

/// A name without its first numbers. Its first byte counts as one.
fn after(numbers: usize, mut name: &[u8]) -> &[u8] {
    (0..numbers).for_each(|_| _ = take_number(&mut name));
    name
}

fn optional(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number.wrapping_add(1))
}

impl StreamView<'_> {
    pub(crate) fn groups(self) -> Range<usize> {
        self.rank(&[GROUP])..self.rank(&[CONSUMER])
    }

    pub(crate) fn group(self, name: &[u8]) -> Option<ConsumerGroup> {
        self.0.get(&[&[GROUP], name].concat()).map(|element| ConsumerGroup::of(element).1)
    }
}

impl StreamConsumer {
    /// The name and the state of one of [`ConsumerGroup::consumers`].
    pub(crate) fn of(mut element: Element<'_>) -> (&[u8], StreamConsumer) {
        let [number, seen_at, active] = std::array::from_fn(|_| take_number(&mut element.value));
        (after(2, element.name), StreamConsumer { number, seen_at, active_at: active.checked_sub(1) })
    }
}

impl ConsumerGroup {
    /// The name and the state of one of [`StreamView::groups`].
    pub(crate) fn of(mut element: Element<'_>) -> (&[u8], ConsumerGroup) {
        let value = &mut element.value;
        let (number, last, read) = (take_number(value), EntryId::take(value), take_number(value));
        (after(1, element.name), ConsumerGroup { number, last, entries_read: read.checked_sub(1) })
    }

    /// Adds a group with a new name, and the stream's header if it has none.
    pub(crate) fn create(draft: &mut CollectionDraft, name: &[u8], last: EntryId, entries_read: Option<u64>) -> Self {
        let mut header = StreamView(draft.view()).header();
        let group = ConsumerGroup { number: header.groups_made, last, entries_read };
        header.groups_made = header.groups_made.wrapping_add(1);
        header.store(draft);
        group.store(draft, name);
        group
    }

    pub(crate) fn store(self, draft: &mut CollectionDraft, name: &[u8]) {
        let value = ShortBytes::EMPTY.number(self.number).id(self.last).number(optional(self.entries_read));
        draft.put(Element::pair(&[&[GROUP], name].concat(), &value));
    }

    pub(crate) fn destroy(self, draft: &mut CollectionDraft, name: &[u8]) {
        draft.remove(&[&[GROUP], name].concat());
        for section in [CONSUMER, PENDING, OWNED] {
            draft.cut(self.section(StreamView(draft.view()), section));
        }
    }

    fn prefix(self, section: u8) -> ShortBytes {
        ShortBytes::EMPTY.bytes(&[section]).number(self.number)
    }

    fn section(self, stream: StreamView<'_>, section: u8) -> Range<usize> {
        let next = ConsumerGroup { number: self.number.saturating_add(1), ..self };
        stream.rank(&self.prefix(section))..stream.rank(&next.prefix(section))
    }

    pub(crate) fn consumers(self, stream: StreamView<'_>) -> Range<usize> {
        self.section(stream, CONSUMER)
    }

    pub(crate) fn consumer(self, stream: StreamView<'_>, name: &[u8]) -> Option<StreamConsumer> {
        stream.0.get(&[&self.prefix(CONSUMER), name].concat()).map(|element| StreamConsumer::of(element).1)
    }

    pub(crate) fn consumer_name(self, stream: StreamView<'_>, consumer: u64) -> &[u8] {
        stream.0.get(&self.prefix(OWNED).number(consumer)).map_or(&[], |element| element.value)
    }

    /// Finds or begins a consumer that is seen now. The caller must [store](Self::store_consumer) it.
    pub(crate) fn greet(self, draft: &mut CollectionDraft, name: &[u8], now: Millis) -> StreamConsumer {
        let stream = StreamView(draft.view());
        if let Some(known) = self.consumer(stream, name) {
            return StreamConsumer { seen_at: now, ..known };
        }
        let highest = stream.0.range(self.section(stream, OWNED)).next_back();
        let number = optional(highest.map(|element| take_number(&mut after(2, element.name))));
        draft.put(Element::pair(&self.prefix(OWNED).number(number), name));
        StreamConsumer { number, seen_at: now, active_at: None }
    }

    pub(crate) fn store_consumer(self, draft: &mut CollectionDraft, name: &[u8], consumer: StreamConsumer) {
        let value = ShortBytes::EMPTY.number(consumer.number).number(consumer.seen_at);
        draft.put(Element::pair(&[&self.prefix(CONSUMER), name].concat(), &value.number(optional(consumer.active_at))));
    }

    /// Removes a consumer that has no pending entries.
    pub(crate) fn remove_consumer(self, draft: &mut CollectionDraft, name: &[u8], consumer: u64) {
        draft.remove(&[&self.prefix(CONSUMER), name].concat());
        draft.remove(&self.prefix(OWNED).number(consumer));
    }

    /// The pending entries of one consumer, or of all.
    pub(crate) fn pending_in(
        self,
        stream: StreamView<'_>,
        consumer: Option<u64>,
        ids: RangeInclusive<EntryId>,
    ) -> Range<usize> {
        stream.between(consumer.map_or(self.prefix(PENDING), |consumer| self.prefix(OWNED).number(consumer)), ids)
    }

    /// Reads one of [`Self::pending_in`].
    pub(crate) fn pending_of(self, stream: StreamView<'_>, mut element: Element<'_>) -> PendingEntry {
        if element.name.first() == Some(&OWNED) {
            return self.pending(stream, EntryId::take(&mut after(3, element.name))).unwrap_or_default();
        }
        let [consumer, delivered_at, deliveries] = std::array::from_fn(|_| take_number(&mut element.value));
        PendingEntry { id: EntryId::take(&mut after(2, element.name)), consumer, delivered_at, deliveries }
    }

    /// The same, by its rank.
    pub(crate) fn pending_at(self, stream: StreamView<'_>, rank: usize) -> PendingEntry {
        stream.0.at(rank).map(|element| self.pending_of(stream, element)).unwrap_or_default()
    }

    pub(crate) fn pending(self, stream: StreamView<'_>, id: EntryId) -> Option<PendingEntry> {
        stream.0.get(&self.prefix(PENDING).id(id)).map(|element| self.pending_of(stream, element))
    }

    /// Makes an entry pending, and takes it from any other consumer.
    pub(crate) fn assign(self, draft: &mut CollectionDraft, entry: PendingEntry) {
        let owned = |consumer| self.prefix(OWNED).number(consumer).id(entry.id);
        let owner = self.pending(StreamView(draft.view()), entry.id).map(|old| old.consumer);
        if owner != Some(entry.consumer) {
            owner.into_iter().for_each(|owner| _ = draft.remove(&owned(owner)));
            draft.put(Element::plain(&owned(entry.consumer)));
        }
        let value = ShortBytes::EMPTY.number(entry.consumer).number(entry.delivered_at).number(entry.deliveries);
        draft.put(Element::pair(&self.prefix(PENDING).id(entry.id), &value));
    }

    /// Returns whether the entry was pending.
    pub(crate) fn acknowledge(self, draft: &mut CollectionDraft, id: EntryId) -> bool {
        let Some(entry) = self.pending(StreamView(draft.view()), id) else { return false };
        draft.remove(&self.prefix(OWNED).number(entry.consumer).id(id));
        draft.remove(&self.prefix(PENDING).id(id))
    }
}
