//! Gives the keys of a store as of one moment, in [pages](crate::capture) of bounded size and work.
//!
//! A page first takes what writes have put into the queue, so that a reader who keeps up costs hardly any memory. Then
//! the walk goes on, in short pages if the store has other requests. A question may come twice, and gets the same page
//! again.
//!
//! Not here: keeping earlier values (`entries/captures.rs`), and one moment for several stores (the driver).

use std::collections::BTreeSet;

use super::Store;
use super::entries::captures::{
    CaptureBacklog, CapturedKey, CapturedLongValue, CapturedShard, CapturedValue, SHORT_VALUE, StoreCapture,
    changed_key, write_string,
};
use super::entries::is_shown;
use crate::Millis;
use crate::backend::{InMemory, WalkedValue};
use crate::capture::{CaptureFault, CaptureItem, CaptureProgress};
use crate::cold::ColdShape;
use crate::collection::{CollectionView, LeafView};
use crate::hash::{KeyHash, ShardId};
use crate::rdb::{KeyRecords, LongRecord, RdbDialect, encoded_bytes};
use crate::record::Entry;

/// A page ends after about so many bytes, or so many entries. Either takes less than half a millisecond.
const PAGE_BYTES: usize = 8 * SHORT_VALUE;
const PAGE_ENTRIES: usize = 1024;
/// A short page has this part of both.
const SHORT_PAGE: usize = 4;
/// Encoding so many elements costs as much as one entry.
const ELEMENTS_PER_ENTRY: usize = 4;
/// Most values that are read from disk at once.
const MOST_AWAITED: usize = 256;
/// Most captures of one store.
const MOST_CAPTURES: usize = 4;
/// A capture ends when nobody has asked for it for so long. After the shorter time it gives way to a new one.
const FORSAKEN_MS: Millis = 150_000;
const IDLE_MS: Millis = 10_000;

/// What a store tells of a shard that has joined a capture.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CaptureStart {
    /// Equal for all shards of this store, and another number for each other store.
    pub holder: u64,
    /// About how many keys the shard has.
    pub keys: u64,
    /// Whether fields of its hashes may expire.
    pub has_expiring_fields: bool,
}

/// Asks a store for the next page of a capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CaptureQuestion {
    /// The capture.
    pub id: u64,
    /// See [`CaptureStart::holder`].
    pub holder: u64,
    /// How many pages of this store the reader has.
    pub number: u64,
    /// Whether the walk of the shard goes on. Otherwise the page has only earlier values of changed keys.
    pub walks: bool,
    /// Whether the records have the dialect [`KeyRecords::EXACT`], or else that which most servers load.
    pub is_exact: bool,
}

/// A page while it is made.
struct CapturePage {
    bytes: Vec<u8>,
    entries: usize,
    dialect: RdbDialect,
    is_short: bool,
}

impl CapturePage {
    fn is_full(&self) -> bool {
        let times = if self.is_short { SHORT_PAGE } else { 1 };
        times * self.bytes.len() >= PAGE_BYTES || times * self.entries >= PAGE_ENTRIES
    }

    fn add_collection(&mut self, hash: Option<KeyHash>, key: (&[u8], Millis), view: CollectionView<'_>) {
        self.entries += view.len() / ELEMENTS_PER_ENTRY;
        CaptureItem::write(&mut self.bytes, hash, |to| {
            KeyRecords::write_collection(to, key, view, self.dialect);
            true
        });
    }
}

fn is_short(view: CollectionView<'_>) -> bool {
    view.is_packed() && view.kind().module().is_none() || encoded_bytes(view) <= SHORT_VALUE
}

/// The ticket under which the cold values of a capture are read. Nobody waits for it; the reader asks again.
fn ticket_of(id: u64) -> u64 {
    1 << 62 | 2 << 16 | id & 0xffff
}

impl Store {
    /// Makes this moment that of a shard in the capture `id`. `holder` is a random number, which counts only for the
    /// first shard of a capture.
    ///
    /// # Errors
    /// [`CaptureFault::TooMany`], or the fault of that capture.
    pub fn begin_capture(
        &mut self,
        (id, holder): (u64, u64),
        shard: ShardId,
        now: Millis,
    ) -> Result<CaptureStart, CaptureFault> {
        if self.entries.captures.iter().all(|capture| capture.id != id) {
            if self.entries.captures.len() == MOST_CAPTURES {
                let is_over = |it: &&StoreCapture| it.fault.is_some() || it.asked_at.abs_diff(now) >= IDLE_MS;
                self.end_capture(self.entries.captures.iter().find(is_over).ok_or(CaptureFault::TooMany)?.id);
            }
            let shards = self.owned().map(|_| None).collect();
            self.entries.captures.push(StoreCapture { id, holder, shards, asked_at: now, ..StoreCapture::default() });
        }
        let (index, next) = (self.entries.index_of(shard), Some(self.keyspace().first_hash(shard)));
        let capture = self.entries.captures.iter_mut().find(|capture| capture.id == id).expect("it was just added");
        let place = capture.shards.get_mut(index).ok_or(capture.fault.clone().unwrap_or(CaptureFault::Gone))?;
        place.get_or_insert(CapturedShard { at: now, next, changed: BTreeSet::new() });
        let (holder, books) = (capture.holder, self.entries.books(shard));
        Ok(CaptureStart { holder, keys: books.live, has_expiring_fields: books.fields.earliest != Millis::MAX })
    }

    /// Appends a page of a capture that has this shard.
    ///
    /// # Errors
    /// [`CaptureFault`]; nothing is appended.
    pub fn read_capture(
        &mut self,
        question: CaptureQuestion,
        shard: ShardId,
        now: Millis,
        to: &mut Vec<u8>,
    ) -> Result<CaptureProgress, CaptureFault> {
        let is_meant = |capture: &StoreCapture| (capture.id, capture.holder) == (question.id, question.holder);
        let at = self.entries.captures.iter().position(is_meant).ok_or(CaptureFault::Gone)?;
        // No entry changes while it is away.
        let mut capture = self.entries.captures.swap_remove(at);
        let progress = self.answer_capture(&mut capture, question, shard, now);
        if let (Ok(_), Some((.., page))) = (&progress, &capture.last) {
            to.extend_from_slice(page);
        }
        self.entries.captures.push(capture);
        if progress != Ok(CaptureProgress::Awaiting) {
            self.release(ticket_of(question.id));
        }
        progress
    }

    /// Frees what a capture holds, if there is one of that number.
    pub fn end_capture(&mut self, id: u64) {
        let Some(at) = self.entries.captures.iter().position(|capture| capture.id == id) else { return };
        let mut capture = self.entries.captures.swap_remove(at);
        self.entries.fail_capture(&mut capture, CaptureFault::Gone);
        self.release(ticket_of(id));
    }

    /// Ends the captures whose readers are gone, and those whose frozen collections take the place of data. Call it now
    /// and then.
    pub fn attend_captures(&mut self, now: Millis) {
        while let Some(forsaken) = self.entries.captures.iter().find(|it| it.asked_at.abs_diff(now) >= FORSAKEN_MS) {
            self.end_capture(forsaken.id);
        }
        let mut captures = std::mem::take(&mut self.entries.captures);
        for capture in &mut captures {
            let counted = capture.long.as_ref().and_then(|long| long.frozen.as_ref()?.1.as_ref());
            let mut is_burden = counted.is_some_and(|view| view.is_burden());
            for part in &mut capture.queue.parts {
                if let CaptureBacklog::Key(CapturedKey {
                    key, value: CapturedValue::Collection(frozen, view), ..
                }) = part
                {
                    *view = view.take().or_else(|| self.keep_view(key, frozen));
                    is_burden |= view.as_ref().is_some_and(|view| view.is_burden());
                }
            }
            if is_burden {
                self.entries.fail_capture(capture, CaptureFault::Outrun);
            }
        }
        self.entries.captures = captures;
    }

    /// The number of captures that have not ended.
    pub fn captures(&self) -> usize {
        self.entries.captures.len()
    }
}

impl Store {
    /// Leaves the page in [`StoreCapture::last`].
    fn answer_capture(
        &mut self,
        capture: &mut StoreCapture,
        CaptureQuestion { number, walks, is_exact, .. }: CaptureQuestion,
        shard: ShardId,
        now: Millis,
    ) -> Result<CaptureProgress, CaptureFault> {
        capture.fault.clone().map_or(Ok(()), Err)?;
        capture.shards.get(self.entries.index_of(shard)).and_then(Option::as_ref).ok_or(CaptureFault::Gone)?;
        match capture.last {
            Some((last, progress, _)) if last == number => return Ok(progress),
            _ if number != capture.last.as_ref().map_or(0, |last| last.0 + 1) => return Err(CaptureFault::Gone),
            _ => capture.asked_at = now,
        }
        let mut bytes = capture.last.take().map(|last| last.2).unwrap_or_default();
        bytes.clear();
        let dialect = if is_exact { KeyRecords::EXACT } else { RdbDialect::Redis70 };
        let activity = self.activity();
        // A reader that has fallen behind the writes must catch up.
        let keeps_up = capture.queue.bytes < PAGE_BYTES / SHORT_PAGE && capture.long.is_none();
        let is_short = std::mem::replace(&mut capture.activity, activity) != activity && walks && keeps_up;
        let mut page = CapturePage { bytes, entries: 0, dialect, is_short };
        let progress = match self.fill_capture_page(capture, walks.then_some(shard), &mut page) {
            Ok(CaptureProgress::More) if is_short => Ok(CaptureProgress::Busy),
            progress => progress,
        };
        match progress.clone() {
            Ok(progress) => capture.last = Some((number, progress, page.bytes)),
            Err(fault) => self.entries.fail_capture(capture, fault),
        }
        progress
    }

    fn fill_capture_page(
        &mut self,
        capture: &mut StoreCapture,
        walked: Option<ShardId>,
        page: &mut CapturePage,
    ) -> Result<CaptureProgress, CaptureFault> {
        let mut is_awaiting = self.load_captured(capture)?;
        while !page.is_full() {
            if capture.long.is_some() {
                self.continue_long_value(capture, None, page);
                return Ok(CaptureProgress::More);
            }
            match capture.queue.parts.front() {
                Some(CaptureBacklog::Key(CapturedKey { value: CapturedValue::Cold(..), .. })) if is_awaiting => {
                    return Ok(CaptureProgress::Awaiting);
                }
                Some(CaptureBacklog::Key(CapturedKey { value: CapturedValue::Cold(..), .. })) => {
                    is_awaiting = self.load_captured(capture)?;
                }
                Some(_) => self.give_queued(capture, page),
                None => {
                    if !walked.is_some_and(|shard| self.walk_capture(capture, shard, page)) {
                        return Ok(CaptureProgress::Done);
                    }
                }
            }
        }
        Ok(CaptureProgress::More)
    }

    /// Moves the first part of the queue to the page, or begins that.
    fn give_queued(&mut self, capture: &mut StoreCapture, page: &mut CapturePage) {
        let CapturedKey { hash, key, expires_at, value } = match capture.queue.pop() {
            Some(CaptureBacklog::Key(key)) => key,
            Some(CaptureBacklog::Items(mut items)) => return page.bytes.append(&mut items),
            None => return,
        };
        page.entries += 1;
        let (record, frozen) = match value {
            CapturedValue::String(string) if string.len() <= SHORT_VALUE => {
                return write_string(&mut page.bytes, hash, (&key, expires_at), &string);
            }
            CapturedValue::Collection(frozen, _) if is_short(frozen.view()) => {
                return page.add_collection(hash, (&key, expires_at), frozen.view());
            }
            CapturedValue::String(string) => (LongRecord::of_string(&key, string, expires_at), None),
            CapturedValue::Collection(frozen, view) => {
                let view = view.or_else(|| self.keep_view(&key, &frozen));
                (LongRecord::of_collection((&key, expires_at), frozen.clone(), page.dialect), Some((frozen, view)))
            }
            CapturedValue::Cold(..) => unreachable!("the caller has had it read"),
        };
        capture.long = Some(CapturedLongValue { record, frozen });
        self.continue_long_value(capture, hash, page);
    }

    /// Adds the next part of the long value. A part of a collection may be a whole page of work.
    fn continue_long_value(&mut self, capture: &mut StoreCapture, hash: Option<KeyHash>, page: &mut CapturePage) {
        let Some(long) = &mut capture.long else { return };
        let (room, start) = (PAGE_BYTES.saturating_sub(page.bytes.len()).max(SHORT_VALUE), page.bytes.len());
        let is_last = CaptureItem::write(&mut page.bytes, hash, |to| {
            // The first step gives only what stands before the value, or nothing.
            long.record.next_part(to, room) || long.frozen.is_none() && long.record.next_part(to, room)
        });
        page.entries += if is_last { (page.bytes.len() - start) * PAGE_ENTRIES / PAGE_BYTES } else { PAGE_ENTRIES };
        capture.long.take_if(|_| is_last).into_iter().for_each(|long| self.entries.free_long_value(long));
    }

    /// Has the first cold values of the queue read. Returns whether any must be waited for.
    fn load_captured(&mut self, capture: &mut StoreCapture) -> Result<bool, CaptureFault> {
        let seed = self.keyspace().seed;
        let Some(keeper) = self.entries.tiered().and_then(InMemory::keeper) else { return Ok(false) };
        let (queue, mut bytes, mut is_awaiting) = (&mut capture.queue, 0, false);
        for part in queue.parts.iter_mut().take(MOST_AWAITED) {
            let before = part.bytes();
            if let CaptureBacklog::Key(CapturedKey { key, value, .. }) = part
                && let CapturedValue::Cold(place, ColdShape { len, kind }) = *value
            {
                let at_once = keeper.load_at_once(place, key, len);
                let is_asked = at_once.is_none() && keeper.ask(place, key, len, ticket_of(capture.id));
                (bytes, is_awaiting) = (bytes + len, is_awaiting || is_asked);
                if !is_asked {
                    let loaded = at_once.unwrap_or_else(|| keeper.load(place, key, len));
                    let loaded = loaded.map_err(|error| CaptureFault::Unreadable(error.to_string()))?;
                    *value = match kind {
                        Some(_) => CapturedValue::Collection(
                            CollectionView::packed(LeafView::new(&loaded), seed).freeze(),
                            None,
                        ),
                        None => CapturedValue::String(loaded),
                    };
                }
            }
            let after = part.bytes();
            (queue.bytes, bytes) = (queue.bytes + after - before, bytes + before);
            queue.longest = queue.longest.max(after);
            if bytes >= 4 * PAGE_BYTES {
                break;
            }
        }
        Ok(is_awaiting)
    }

    /// Does one step of a shard's walk; the queue is empty. Returns false if the walk had ended.
    fn walk_capture(&mut self, capture: &mut StoreCapture, shard: ShardId, page: &mut CapturePage) -> bool {
        let (index, queue) = (self.entries.index_of(shard), &mut capture.queue);
        let Some(CapturedShard { at, next, changed }) = &mut capture.shards[index] else { return false };
        let (Some(from), mut queued) = (*next, 0) else { return false };
        let mut look = |hash, entry: Entry<'_>, walked: WalkedValue<'_>| {
            page.entries += 1;
            if !is_shown(&entry, *at) || !changed.is_empty() && changed.contains(&changed_key(hash, entry.key)) {
                return !page.is_full();
            }
            // Behind a key that waits in the queue, all others do: the hashes must rise.
            let (hash, key, is_first) = (Some(hash), (entry.key, entry.expires_at), queue.parts.is_empty());
            let value = match walked {
                WalkedValue::InEntry if is_first && entry.value.len() <= SHORT_VALUE => {
                    write_string(&mut page.bytes, hash, key, entry.value);
                    None
                }
                WalkedValue::InEntry => {
                    queue.push_string(hash, key.0, entry.value, key.1);
                    queued += entry.value.len();
                    None
                }
                WalkedValue::Collection(view) if is_first && is_short(view) => {
                    page.add_collection(hash, key, view);
                    None
                }
                WalkedValue::Collection(view) => {
                    queued += view.memory_bytes();
                    Some(CapturedValue::Collection(view.freeze(), None))
                }
                WalkedValue::Cold(cold, kind) => {
                    queued += cold.len;
                    Some(CapturedValue::Cold(cold.place, ColdShape { len: cold.len, kind }))
                }
            };
            if let Some(value) = value {
                queue.push(CapturedKey { hash, key: key.0.to_vec(), expires_at: key.1, value });
            }
            !page.is_full() && queued < PAGE_BYTES
        };
        *next = self.entries.stream_without_loading(shard, from, &mut look);
        let ahead = next.map_or_else(BTreeSet::new, |next| changed.split_off(&(next, 0)));
        capture.changed_keys -= std::mem::replace(changed, ahead).len();
        true
    }
}

#[cfg(test)]
mod tests;
