//! Notes which keys change while somebody listens, and keeps each event until its change cannot be undone.
//!
//! ```text
//!   change ─▶ fresh ─┬─ the shard has no log ──────────────────┬─▶ take_events
//!                    └─ seal_changes ─▶ sealed ─▶ commit ─▶ safe ┘
//! ```
//!
//! Only the store that decides a change notes it: a replica and a leaderless store note nothing. A sealed change that
//! is rolled back may still be committed by the next primary. So its event loses its names, and still outdates caches.
//!
//! Not here: waiting for the disk, and publishing (the crate `gridkv`).

use std::collections::{BTreeMap, VecDeque};

use crate::Millis;
use crate::events::KeyEvent;
use crate::hash::ShardId;
use crate::ledger::is_hidden;
use crate::record::Meta;
#[cfg(doc)]
use crate::store::Store;
use crate::store::{ChangeRecorder, KeyObservers, ShardRole};

/// A moment among the events of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventMark(u64);

/// What [`Store::take_events`] finds.
#[derive(Debug, Default)]
pub struct TakenEvents {
    /// In order for each shard.
    pub events: Vec<KeyEvent>,
    /// Whether a whole shard was emptied.
    pub is_cleared: bool,
    /// How many events found no room.
    pub dropped: u64,
}

/// The events that a command has announced, by their keys, each with its place in their order.
type AnnouncedEvents = BTreeMap<Box<[u8]>, (usize, [&'static str; 2])>;

#[derive(Debug, Default)]
pub(in crate::store) struct NotedEvents {
    /// Set while a command runs.
    announced: Option<AnnouncedEvents>,
    fresh: Vec<KeyEvent>,
    /// Each with the index of its record.
    sealed: BTreeMap<ShardId, VecDeque<(u64, KeyEvent)>>,
    safe: TakenEvents,
    next_serial: u64,
    /// Of all events above.
    bytes: usize,
    most_bytes: usize,
}

impl NotedEvents {
    #[cold]
    fn announce(&mut self, key: &[u8], names: &[&'static str]) {
        let names = [names[0], names.get(1).copied().unwrap_or_default()];
        self.announced.iter_mut().for_each(|all| _ = all.insert(key.into(), (all.len(), names)));
    }

    fn place_of(&self, mark: EventMark) -> usize {
        self.fresh.partition_point(|event| event.serial < mark.0)
    }

    #[inline(never)]
    fn on_seal(&mut self, shard: ShardId, index: u64) {
        let events = self.fresh.extract_if(.., |event| event.shard == shard);
        self.sealed.entry(shard).or_default().extend(events.map(|event| (index, event)));
    }

    #[inline(never)]
    fn on_commit(&mut self, shard: ShardId, index: u64) {
        let Some(sealed) = self.sealed.get_mut(&shard) else { return };
        let committed = sealed.partition_point(|(at, _)| *at <= index);
        self.safe.events.extend(sealed.drain(..committed).map(|(_, event)| event));
        if sealed.is_empty() {
            self.sealed.remove(&shard);
        }
    }

    fn on_roll_back(&mut self, shard: ShardId, index: u64) {
        let undone = self.fresh.extract_if(.., |event| event.shard == shard && event.is_recorded);
        self.bytes -= undone.map(|event| event.bytes()).sum::<usize>();
        let Some(sealed) = self.sealed.get_mut(&shard) else { return };
        let kept = sealed.partition_point(|(at, _)| *at <= index);
        self.safe.events.extend(sealed.drain(kept..).map(|(_, event)| KeyEvent { names: [""; 2], ..event }));
    }
}

fn is_final(recorder: &ChangeRecorder, fresh: &KeyEvent) -> bool {
    !fresh.is_recorded || recorder.role(fresh.shard) == ShardRole::Unlogged
}

impl KeyObservers {
    /// Notes events from now on, while they take less than `most_bytes`. `None` ends that.
    pub(in crate::store) fn note_events(&mut self, recorder: &mut ChangeRecorder, most_bytes: Option<usize>) {
        recorder.count_events(self.events.is_some(), most_bytes.is_some());
        match most_bytes {
            Some(most_bytes) => self.events.get_or_insert_default().most_bytes = most_bytes,
            None => self.events = None,
        }
    }

    /// Whether it notes events.
    #[inline(always)]
    pub fn notes_events(&self) -> bool {
        self.events.is_some()
    }

    /// Bytes of the events that nobody has taken.
    pub fn event_bytes(&self) -> usize {
        self.events.as_ref().map_or(0, |noted| noted.bytes)
    }

    /// Whether events wait for the commit of records of a shard.
    pub fn has_uncommitted_events(&self, shard: ShardId) -> bool {
        self.events.as_ref().and_then(|noted| noted.sealed.get(&shard)).is_some_and(|sealed| !sealed.is_empty())
    }

    /// The present moment.
    pub fn event_mark(&self) -> EventMark {
        EventMark(self.events.as_ref().map_or(0, |noted| noted.next_serial))
    }

    /// Removes the events since a mark that are in no record yet. Call it after their changes were undone.
    pub fn remove_events_since(&mut self, mark: EventMark) -> Vec<KeyEvent> {
        let Some(noted) = &mut self.events else { return Vec::new() };
        let removed = noted.fresh.split_off(noted.place_of(mark));
        noted.bytes -= removed.iter().map(KeyEvent::bytes).sum::<usize>();
        removed
    }

    /// Adds an event about one of this store's keys, which a scratch store may have noted.
    pub(in crate::store) fn add_event(&mut self, recorder: &ChangeRecorder, event: KeyEvent) {
        let is_recorded = recorder.is_open(event.shard);
        let Some(noted) = &mut self.events else { return };
        if noted.bytes >= noted.most_bytes {
            noted.safe.dropped += 1;
        } else {
            noted.bytes += event.bytes();
            noted.fresh.push(KeyEvent { is_recorded, serial: noted.next_serial, ..event });
        }
        noted.next_serial += 1;
    }

    /// Sets [`KeyEvent::writer`] for the changes of commands since a mark.
    pub fn credit_events(&mut self, mark: EventMark, writer: (u16, u64)) {
        let Some(noted) = &mut self.events else { return };
        let first = noted.place_of(mark);
        noted.fresh[first..].iter_mut().filter(|event| !event.is_upkeep()).for_each(|it| it.writer = Some(writer));
    }

    /// Whether [`KeyObservers::take_events`] would find anything.
    #[inline]
    pub(in crate::store) fn has_events(&self, recorder: &ChangeRecorder) -> bool {
        self.events.as_ref().is_some_and(|noted| {
            let TakenEvents { events, is_cleared, dropped } = &noted.safe;
            !events.is_empty()
                || *is_cleared
                || *dropped > 0
                || noted.fresh.iter().any(|event| is_final(recorder, event))
        })
    }

    /// Takes the events whose changes stay.
    pub(in crate::store) fn take_events(&mut self, recorder: &ChangeRecorder) -> TakenEvents {
        let Some(mut noted) = self.events.take() else { return TakenEvents::default() };
        let mut taken = std::mem::take(&mut noted.safe);
        for event in std::mem::take(&mut noted.fresh) {
            if is_final(recorder, &event) { &mut taken.events } else { &mut noted.fresh }.push(event);
        }
        noted.bytes -= taken.events.iter().map(KeyEvent::bytes).sum::<usize>();
        self.events = Some(noted);
        taken
    }

    /// Notes a change, still without a name.
    #[inline(always)]
    pub(in crate::store) fn note_event(
        &mut self,
        recorder: &ChangeRecorder,
        shard: ShardId,
        key: &[u8],
        is_new: bool,
        new: Option<Meta>,
    ) {
        if self.notes_events() {
            self.note_unnamed(recorder, shard, key, is_new, new.map(|meta| meta.expires_at));
        }
    }

    #[cold]
    fn note_unnamed(
        &mut self,
        recorder: &ChangeRecorder,
        shard: ShardId,
        key: &[u8],
        is_new: bool,
        expires_at: Option<Millis>,
    ) {
        if recorder.role(shard) != ShardRole::Closed && !is_hidden(key) {
            let (is_gone, expires) = (expires_at.is_none(), expires_at.is_some_and(|at| at != 0));
            let (key, writer, names) = (key.into(), None, [""; 2]);
            self.add_event(
                recorder,
                KeyEvent { key, writer, names, is_new, is_gone, expires, shard, is_recorded: false, serial: 0 },
            );
        }
    }

    #[inline]
    pub(crate) fn announce(&mut self, key: &[u8], names: &[&'static str]) {
        self.events.iter_mut().for_each(|noted| noted.announce(key, names));
    }

    pub(crate) fn swap_announced(&mut self, next: Option<AnnouncedEvents>) -> Option<AnnouncedEvents> {
        std::mem::replace(&mut self.events.as_mut()?.announced, next)
    }

    /// Names the change that was just made to a key.
    #[inline]
    pub(in crate::store) fn name_event(&mut self, key: &[u8], names: [&'static str; 2]) {
        if let Some(noted) = &mut self.events
            && let Some(last) = noted.fresh.last_mut()
            && last.serial + 1 == noted.next_serial
            && *last.key == *key
        {
            last.names = names;
        }
    }

    pub(in crate::store) fn note_clearing(&mut self) {
        self.events.iter_mut().for_each(|noted| noted.safe.is_cleared = true);
    }
}

/// What becomes of the changes that have events.
impl KeyObservers {
    #[inline]
    pub(in crate::store) fn on_seal(&mut self, shard: ShardId, index: u64) {
        self.events.iter_mut().for_each(|events| events.on_seal(shard, index));
        self.arrivals.on_seal(shard, index);
    }

    #[inline]
    pub(in crate::store) fn on_commit(&mut self, shard: ShardId, index: u64) {
        self.events.iter_mut().for_each(|events| events.on_commit(shard, index));
    }

    pub(in crate::store) fn on_roll_back(&mut self, shard: ShardId, index: u64) {
        self.events.iter_mut().for_each(|events| events.on_roll_back(shard, index));
        self.arrivals.on_roll_back(shard, index);
    }

    pub(in crate::store) fn begin_attempt(&mut self) {
        self.attempts.push(self.event_mark());
    }

    /// The events of an attempt that is kept stay in their order.
    pub(in crate::store) fn end_attempt(&mut self, is_kept: bool) {
        if let Some(mark) = self.attempts.pop().filter(|_| !is_kept) {
            self.remove_events_since(mark);
        }
    }

    /// Notes no event until [`KeyObservers::resume_events`]: an undo is none.
    pub(in crate::store) fn suspend_events(&mut self) -> Option<Box<NotedEvents>> {
        self.events.take()
    }

    pub(in crate::store) fn resume_events(&mut self, suspended: Option<Box<NotedEvents>>) {
        self.events = suspended;
    }
}
