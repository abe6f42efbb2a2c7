//! What a store does ahead for a request that copies a long value.
//!
//! | made ahead | so that the step |
//! |---|---|
//! | the pages of a new record, and of [buffers](crate::buffer) for a reply or a log | copies without page faults |
//! | the block of a long element | need not fill it with zeros |
//! | the values that the log and the reply will get, if the request has a [name](RequestName) | makes one long copy |
//! | a copy of the stored string, which an undo, a reply and a new key share | does not copy it out of the store |
//!
//! The copy of a string is named by its version, so a write in between only wastes it.
//!
//! Not here: what a command needs (`command/copies.rs`).

use std::ops::Deref;
use std::sync::Arc;

use super::{AheadClock, AheadStage, KEPT_MS, RequestName, WorkAhead};
use crate::Millis;
use crate::buffer::{FilledCopy, LONG, ReadyBlock, ReadyBuffer, ReadyMemory, SLICE};
use crate::collection::{CollectionChange, CollectionEdit};
use crate::hash::KeyHash;
use crate::hlc::Version;
use crate::journal::{Changes, JournalChange};
use crate::store::entries::StringCopy;
use crate::store::{ResultRoom, Store, StoredEntries};

/// Most keys of a core for which this work is done at once.
const MOST_KEYS: usize = 4;
/// A long element is among the first edits of its change.
const FIRST_EDITS: usize = 4;

/// The long value that a request gives to a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoggedBytes<'a> {
    /// An argument.
    Given(&'a [u8]),
    /// The result of the computation with that name. One request may have several, one after the other.
    Computed(&'a [u8], u128),
    /// The string that it takes out of the store.
    Taken,
}

/// What tells the bytes of one source from those of any other.
type SourceName = (RequestName, Option<u128>);

fn name_of(request: Option<RequestName>, logged: Option<LoggedBytes<'_>>) -> Option<SourceName> {
    Some((request?, if let LoggedBytes::Computed(_, result) = logged? { Some(result) } else { None }))
}

/// The long copies of one request. Lengths below [`LONG`] count as none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LongCopies<'a> {
    /// The key whose string it takes out of the store, and the length of that.
    pub(crate) taken: Option<(&'a [u8], usize)>,
    /// Bytes of key and value in a new record.
    pub(crate) record: usize,
    /// So many buffers get so many bytes.
    pub(crate) buffers: (usize, usize),
    /// Whether they are only for a request or its reply. Otherwise the first is for the journal, if there is one.
    pub(crate) is_unlogged: bool,
    /// What one further buffer gets. Only a request with a name may say so.
    pub(crate) logged: Option<LoggedBytes<'a>>,
    /// Whether its reply gets the taken string, besides. The same holds for this.
    pub(crate) shows_taken: bool,
    /// Bytes of a new element.
    pub(crate) element: usize,
}

impl<'a> LongCopies<'a> {
    /// What the log gets, and the reply.
    fn sources(&self) -> [Option<LoggedBytes<'a>>; 2] {
        [self.logged, self.shows_taken.then_some(LoggedBytes::Taken)]
    }
}

/// A string outside of its record.
#[derive(Clone, Debug)]
pub(crate) enum CopiedString {
    Own(Vec<u8>),
    Ahead(Arc<Vec<u8>>),
}

impl CopiedString {
    /// `ahead` is what [`StoredEntries::copied_ahead`] has said about this value.
    #[inline]
    pub(crate) fn of(value: &[u8], ahead: Option<CopiedString>) -> CopiedString {
        ahead.unwrap_or_else(|| CopiedString::Own(value.to_vec()))
    }
}

impl Deref for CopiedString {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            CopiedString::Own(bytes) => bytes,
            CopiedString::Ahead(bytes) => bytes,
        }
    }
}

/// The copy for a log or a reply. Only its request has the source, so it gets a slice each time that the request asks.
#[derive(Debug)]
struct FedCopy {
    source: SourceName,
    bytes: FilledCopy,
    /// The step after its last slice; `None` before that step.
    fed_at: Option<Millis>,
}

/// The work for one key.
#[derive(Debug)]
pub(super) struct CopiesAhead {
    hash: KeyHash,
    pub(super) clock: AheadClock,
    string: Option<StringCopy>,
    record: Option<usize>,
    buffers: Vec<ReadyBuffer>,
    block: Option<ReadyBlock>,
    /// Whether all of those are ready.
    is_touched: bool,
    /// As [`LongCopies::sources`].
    fed: [Option<FedCopy>; 2],
    _room: ResultRoom,
}

impl CopiesAhead {
    pub(super) fn is_working_for(&self, hash: KeyHash) -> bool {
        self.hash == hash && self.clock.is_working()
    }

    /// Copies or touches one slice. Returns true if none is left.
    fn step(&mut self, entries: &mut StoredEntries) -> bool {
        if let Some(copy) = &mut self.string {
            let (bytes, done) = (entries.string_at(self.hash, &copy.key, copy.version), copy.bytes.len());
            match bytes.map(|bytes| &bytes[done..]) {
                Some([]) => {}
                Some(rest) => {
                    Arc::make_mut(&mut copy.bytes).extend_from_slice(&rest[..rest.len().min(SLICE)]);
                    return false;
                }
                None => self.string = None,
            }
        }
        self.record.is_none_or(|bytes| entries.touch_record(bytes))
            && self.buffers.iter_mut().all(ReadyBuffer::touch_slice)
            && self.block.as_mut().is_none_or(ReadyBlock::zero_slice)
    }

    /// Takes the first open copy a slice further: once after each step, when all else is ready.
    fn feed(&mut self, request: Option<RequestName>, sources: [Option<LoggedBytes<'_>>; 2]) {
        let Some((place, logged)) = self.fed.iter_mut().zip(sources).find(|(copy, _)| is_open(copy)) else { return };
        let Some(copy) = place.as_mut().filter(|copy| Some(copy.source) == name_of(request, logged)) else { return };
        match source_of(logged, self.string.as_ref()) {
            Some(source) if copy.fed_at.take().is_some() => copy.bytes.fill_slice(source),
            Some(_) => {}
            None => *place = None,
        }
    }

    /// Whether a copy needs its request to ask again. All are given up if the request stays away.
    fn needs_request(&mut self, now: Millis) -> bool {
        let Some(copy) = self.fed.iter_mut().find(|copy| is_open(copy)).and_then(Option::as_mut) else { return false };
        let is_away = now.abs_diff(*copy.fed_at.get_or_insert(now)) > KEPT_MS;
        if is_away {
            self.fed = Default::default();
        }
        !is_away
    }

    /// Offers all that is ready to the request that runs next.
    fn offer(&mut self, request: Option<RequestName>, sources: [Option<LoggedBytes<'_>>; 2], to: &mut ReadyMemory) {
        self.clock.enter(AheadStage::Given, None);
        self.buffers.drain(..).for_each(|buffer| buffer.offer(to));
        self.block.take().into_iter().for_each(|block| block.offer(to));
        for (copy, logged) in std::mem::take(&mut self.fed).into_iter().zip(sources) {
            if let Some(copy) = copy.filter(|copy| Some(copy.source) == name_of(request, logged))
                && let Some(source) = source_of(logged, self.string.as_ref())
            {
                copy.bytes.offer(source, to);
            }
        }
    }
}

fn is_open(copy: &Option<FedCopy>) -> bool {
    copy.as_ref().is_some_and(|copy| !copy.bytes.is_full())
}

fn source_of<'a>(logged: Option<LoggedBytes<'a>>, taken: Option<&'a StringCopy>) -> Option<&'a [u8]> {
    match logged? {
        LoggedBytes::Given(bytes) | LoggedBytes::Computed(bytes, _) => Some(bytes),
        LoggedBytes::Taken => taken.map(|copy| &copy.bytes[..]),
    }
}

impl StoredEntries {
    /// The string under a key, if memory has that version of it.
    fn string_at(&mut self, hash: KeyHash, key: &[u8], version: Version) -> Option<&[u8]> {
        let is_at_hand = !self.is_cold(hash, key);
        is_at_hand.then(|| self.raw(hash, key))?.filter(|entry| entry.version == version).map(|entry| entry.value)
    }

    /// The string under a key, if it was copied ahead for the request that runs.
    #[inline]
    pub(crate) fn copied_ahead(&mut self, hash: KeyHash, key: &[u8]) -> Option<CopiedString> {
        let copy = self.copied.as_ref().filter(|copy| copy.key == key)?;
        let (version, bytes) = (copy.version, copy.bytes.clone());
        (self.string_at(hash, key, version)?.len() == bytes.len()).then_some(CopiedString::Ahead(bytes))
    }
}

impl WorkAhead {
    /// Takes the work for one key a slice further, and frees what has served. Returns whether it has worked.
    pub(super) fn step_copies(&mut self, entries: &mut StoredEntries, now: Millis) -> bool {
        for ahead in self.copies.extract_if(.., |it| it.clock.stage == AheadStage::Given || it.clock.is_unwanted(now)) {
            ahead.record.into_iter().for_each(|bytes| entries.forget_touched_record(bytes));
            entries.journal().into_iter().for_each(|journal| journal.ready = ReadyMemory::default());
            (self.ready, entries.copied, self.has_news) = (ReadyMemory::default(), None, true);
        }
        let mut has_worked = false;
        for ahead in self.copies.iter_mut().filter(|ahead| ahead.clock.is_working()) {
            let is_late = ahead.clock.is_late(now);
            if !is_late && !ahead.is_touched && !std::mem::replace(&mut has_worked, true) {
                ahead.is_touched = ahead.step(entries);
            }
            if ahead.is_touched && !ahead.needs_request(now) || is_late {
                ahead.clock.enter(AheadStage::Ready, Some(now));
            }
            self.has_news |= is_late || ahead.is_touched;
        }
        has_worked
    }
}

impl Store {
    /// Whether a request about this hash may run. If so, it must run in this turn to profit. If not, the work has
    /// begun, and [`Store::take_unblocked`] will name its shard. `None` if it makes no long copies.
    pub(crate) fn prepare_copies(&mut self, hash: KeyHash, copies: LongCopies<'_>) -> Option<bool> {
        let taken = copies.taken.filter(|(_, len)| *len >= LONG);
        let record = Some(copies.record).filter(|bytes| *bytes >= LONG);
        let (count, len) = if copies.buffers.1 >= LONG { copies.buffers } else { (0, 0) };
        let length = |source| match source {
            LoggedBytes::Given(bytes) | LoggedBytes::Computed(bytes, _) => bytes.len(),
            LoggedBytes::Taken => taken.map_or(0, |(_, len)| len),
        };
        let sources = copies.sources();
        let [logged, shown] = sources.map(|source| source.map(length).filter(|len| *len >= LONG));
        let element = Some(copies.element).filter(|len| *len >= LONG);
        let bytes = [taken.map(|(_, len)| len), record, logged, shown, element].into_iter().flatten().sum::<usize>();
        let bytes = bytes + count * len;
        if bytes == 0 {
            return None;
        }
        match self.ahead.copies.iter_mut().find(|ahead| ahead.hash == hash) {
            Some(ahead) if ahead.clock.is_working() => ahead.feed(self.ahead.request, sources),
            Some(ahead) => {
                if let Some(journal) = self.entries.journal().filter(|_| !copies.is_unlogged) {
                    ahead.buffers.pop().into_iter().for_each(|buffer| buffer.offer(&mut journal.ready));
                }
                ahead.offer(self.ahead.request, sources, &mut self.ahead.ready);
                self.entries.copied = ahead.string.take().or(self.entries.copied.take());
                return Some(true);
            }
            None => {
                let mut room = self.result_room();
                if self.ahead.copies.len() >= MOST_KEYS || room.hold(bytes).is_err() {
                    return Some(true);
                }
                let string = taken.map(|(key, len)| StringCopy {
                    key: key.to_vec(),
                    version: self.entries.newest(hash, key),
                    bytes: Arc::new(Vec::with_capacity(len)),
                });
                let fed = |source, bytes: Option<FilledCopy>| {
                    Some(FedCopy { source: name_of(self.ahead.request, source)?, bytes: bytes?, fed_at: None })
                };
                let fed = [
                    fed(sources[0], logged.map(FilledCopy::for_log)),
                    fed(sources[1], shown.map(FilledCopy::for_reply)),
                ];
                self.ahead.copies.push(CopiesAhead {
                    hash,
                    clock: AheadClock::default(),
                    string,
                    record,
                    buffers: (0..count).map(|_| ReadyBuffer::new(len)).collect(),
                    block: element.map(ReadyBlock::new),
                    is_touched: false,
                    fed,
                    _room: room,
                });
            }
        }
        self.ahead.note_waiting(self.entries.shard_of(hash));
        Some(false)
    }

    /// As [`Spec::prepare_copies`](crate::command::Spec::prepare_copies), for one copy of a request that is passed on.
    pub fn prepare_buffer(&mut self, hash: KeyHash, len: usize) -> Option<bool> {
        self.ahead.arguments.as_ref().is_none_or(|it| !it.memory.has_buffer(len)).then_some(())?;
        // It may run on this core next, and needs other work then. A neighbouring hash has the same shard.
        let copies = LongCopies { buffers: (1, len), is_unlogged: true, ..LongCopies::default() };
        self.prepare_copies(KeyHash(hash.0 ^ 1), copies)
    }

    /// Whether any string may be so long that a short request copies much.
    #[inline]
    pub fn has_long_strings(&self) -> bool {
        self.entries.in_memory().is_some_and(|tables| tables.arena().has_sliced_records())
    }

    /// No string has many more bytes, as far as the backend tells.
    #[inline]
    pub fn longest_string(&self) -> usize {
        self.entries.in_memory().map_or(usize::MAX, |tables| tables.arena().longest_record())
    }

    /// The bytes of a key's value, also if it is a large collection; 0 if there is none.
    pub fn value_bytes(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> usize {
        self.describe(hash, key, now).map_or(0, |entry| entry.value_len + self.entries.tree_bytes(hash, key))
    }

    /// The length of the string under a key and whether it expires, if it is in memory.
    pub(crate) fn string_in_memory(&mut self, hash: KeyHash, key: &[u8]) -> Option<(usize, bool)> {
        let is_there = self.entries.typed_meta(hash, key)?.1.is_none() && !self.entries.is_cold(hash, key);
        let facts = self.entries.facts(hash, key).filter(|facts| is_there && !facts.meta.tombstone)?;
        Some((facts.value_len, facts.meta.expires_at != 0))
    }

    /// How many logs get a copy of a change to this hash: the replicated one, and the one on disk.
    pub(crate) fn logs_of(&mut self, hash: KeyHash) -> usize {
        usize::from(self.has_undo(hash)) + usize::from(self.entries.journal().is_some())
    }

    /// Whether a change to this hash keeps the state before it.
    pub(crate) fn has_undo(&self, hash: KeyHash) -> bool {
        self.recorder.is_open(self.entries.shard_of(hash))
    }

    /// Whether [`Store::replay`] of these changes may run, or must wait for the pages of its first long copy.
    pub fn is_ready_to_replay(&mut self, changes: &[u8]) -> bool {
        let mut changes = Changes::new(changes).map_while(Result::ok);
        changes.find_map(|change| self.prepare_replay(change)) != Some(false)
    }

    fn prepare_replay(&mut self, change: JournalChange<'_>) -> Option<bool> {
        let (key, meta, new) = match change {
            JournalChange::Put { key, value, meta } if value.len() >= LONG => (key, meta, value),
            JournalChange::Patch { key, bytes, meta, .. } | JournalChange::Edits { key, bytes, meta }
                if bytes.len() >= LONG =>
            {
                (key, meta, bytes)
            }
            JournalChange::Meta { key, meta } => (key, meta, &[][..]),
            _ => return None,
        };
        let hash = Some(self.locate(key)).filter(|hash| self.entries.owns(*hash))?;
        let (old, mut element) = (self.string_in_memory(hash, key), 0);
        let buffers = (usize::from(self.entries.journal().is_some()), new.len());
        let len = match (change, CollectionChange::of(&change)) {
            (_, Some(change)) => {
                let length = |edit| match edit {
                    CollectionEdit::Put(it) | CollectionEdit::Insert(_, it) => it.name.len() + it.value.len(),
                    CollectionEdit::Splice(name, _, _, bytes) => name.len() + bytes.len(),
                    _ => 0,
                };
                // A change of many elements is rehearsed over many turns.
                let mut lengths = CollectionEdit::all(change.kind, change.edits).take(FIRST_EDITS).map(length);
                element = lengths.find(|len| *len >= LONG)?;
                0
            }
            (JournalChange::Patch { at, .. }, _) => old?.0.max(at as usize + new.len()),
            (JournalChange::Meta { .. }, _) => old?.0,
            _ => new.len(),
        };
        let record = if old == Some((len, meta.expires_at != 0)) { 0 } else { key.len() + len };
        self.prepare_copies(hash, LongCopies { record, buffers, element, ..LongCopies::default() })
    }
}
