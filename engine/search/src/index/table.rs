//! The documents of an index by number, by key, by shard and by deadline.
//!
//! A new document gets the least free number, so bitmaps stay dense. A document that cannot be indexed has a number
//! too, for its version and its deadline, but no query finds it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use roaring::RoaringBitmap;

use super::visibility::MaskedDocuments;
use crate::SearchMeter;
use crate::analysis::{AnalysedDocument, DocumentRefusal};

/// Entries lie in pages, so that a growing table copies little.
const PAGE_ENTRIES: usize = 256;
const PAGE_BYTES: usize = PAGE_ENTRIES * size_of::<usize>();
/// What the trees and bitmaps take for a document, for its deadline, and for a shard.
const LOOKUP_BYTES: usize = 56;
const DEADLINE_BYTES: usize = 32;
const SHARD_BYTES: usize = 320;

/// What an index knows of a key in a shard.
#[derive(Debug)]
pub(super) struct DocumentEntry {
    pub(super) key: Arc<[u8]>,
    pub(super) shard: u16,
    pub(super) version: u128,
    pub(super) deadline: u64,
    pub(super) fingerprint: u128,
    /// Or why no query finds it.
    pub(super) analysed: Result<AnalysedDocument, DocumentRefusal>,
}

impl DocumentEntry {
    fn memory_bytes(&self) -> usize {
        let own = size_of::<DocumentEntry>() + (16 + self.key.len()).next_multiple_of(16) + LOOKUP_BYTES;
        let deadline = if self.deadline == 0 { 0 } else { DEADLINE_BYTES };
        let of_refusal = |refusal: &DocumentRefusal| refusal.failure().map_or(0, String::capacity);
        own + deadline + self.analysed.as_ref().map_or_else(of_refusal, AnalysedDocument::heap_bytes)
    }
}

/// The documents of one shard. There is at least one.
#[derive(Debug, Default)]
pub(super) struct ShardDocuments {
    pub(super) indexed: RoaringBitmap,
    pub(super) failed: RoaringBitmap,
    /// Those that the filter rejects, if they have a deadline.
    filtered: RoaringBitmap,
    /// The number of the indexed ones, and the sums of their lengths, terms and places.
    pub(super) count: u64,
    pub(super) length: u128,
    pub(super) terms: u64,
    pub(super) places: u64,
}

impl ShardDocuments {
    /// The number of one of them.
    pub(super) fn any(&self) -> Option<u32> {
        self.indexed.max().or(self.failed.max()).or(self.filtered.max())
    }
}

#[derive(Debug, Default)]
struct EntryPage {
    /// Empty while no entry is used.
    entries: Vec<Option<Box<DocumentEntry>>>,
    used: usize,
}

/// All documents of one core.
#[derive(Debug, Default)]
pub(super) struct DocumentTable {
    pages: Vec<EntryPage>,
    /// The unused numbers within the pages.
    free: RoaringBitmap,
    numbers: BTreeMap<(Arc<[u8]>, u16), u32>,
    deadlines: BTreeSet<(u64, u32)>,
    shards: BTreeMap<u16, ShardDocuments>,
    /// The documents of all shards that queries can find.
    indexed: RoaringBitmap,
    pub(super) masked: MaskedDocuments,
    bytes: usize,
}

impl DocumentTable {
    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    pub(super) fn number_of(&self, shard: u16, key: &[u8]) -> Option<u32> {
        self.numbers.get(&(key.into(), shard)).copied()
    }

    /// The numbers of a key in all shards.
    pub(super) fn numbers_of(&self, key: &[u8]) -> impl Iterator<Item = u32> {
        let key: Arc<[u8]> = key.into();
        self.numbers.range((key.clone(), 0)..=(key, u16::MAX)).map(|(_, number)| *number)
    }

    /// All numbers in the order of their keys.
    pub(super) fn by_key(&self) -> impl Iterator<Item = u32> {
        self.numbers.values().copied()
    }

    pub(super) fn entry(&self, number: u32) -> &DocumentEntry {
        let slot = &self.pages[number as usize / PAGE_ENTRIES].entries[number as usize % PAGE_ENTRIES];
        slot.as_deref().expect("a number is forgotten with its document")
    }

    /// A document that a query has found.
    pub(super) fn analysed(&self, number: u32) -> &AnalysedDocument {
        self.entry(number).analysed.as_ref().expect("queries find only indexed documents")
    }

    pub(super) fn indexed(&self) -> &RoaringBitmap {
        &self.indexed
    }

    pub(super) fn shards(&self) -> &BTreeMap<u16, ShardDocuments> {
        &self.shards
    }

    pub(super) fn due(&self, now: u64) -> impl Iterator<Item = &DocumentEntry> {
        self.deadlines.range(..=(now, u32::MAX)).map(|(_, number)| self.entry(*number))
    }

    /// The least number that no document has.
    pub(super) fn free_number(&self) -> u32 {
        self.free.min().unwrap_or((self.pages.len() * PAGE_ENTRIES) as u32)
    }

    /// Adds a document under [`DocumentTable::free_number`], or under the number that was just taken out.
    pub(super) fn insert(&mut self, number: u32, entry: Box<DocumentEntry>) {
        while self.pages.len() <= number as usize / PAGE_ENTRIES {
            let first = (self.pages.len() * PAGE_ENTRIES) as u32;
            self.free.insert_range(first..first + PAGE_ENTRIES as u32);
            self.pages.push(EntryPage::default());
        }
        self.free.remove(number);
        self.numbers.insert((entry.key.clone(), entry.shard), number);
        if entry.deadline != 0 {
            self.deadlines.insert((entry.deadline, number));
        }
        let shard = self.shards.entry(entry.shard).or_default();
        if let Ok(document) = &entry.analysed {
            self.indexed.insert(number);
            self.masked.insert(entry.shard, number);
            shard.indexed.insert(number);
            shard.count += 1;
            shard.length += u128::from(document.length);
            shard.terms += document.term_count() as u64;
            shard.places += document.place_count() as u64;
        } else if matches!(entry.analysed, Err(DocumentRefusal::Filtered)) {
            shard.filtered.insert(number);
        } else {
            shard.failed.insert(number);
        }
        let page = &mut self.pages[number as usize / PAGE_ENTRIES];
        if page.used == 0 {
            page.entries.resize_with(PAGE_ENTRIES, || None);
            self.bytes += PAGE_BYTES;
        }
        page.used += 1;
        self.bytes += entry.memory_bytes();
        page.entries[number as usize % PAGE_ENTRIES] = Some(entry);
    }

    pub(super) fn take(&mut self, number: u32) -> Box<DocumentEntry> {
        let page = &mut self.pages[number as usize / PAGE_ENTRIES];
        let entry = page.entries[number as usize % PAGE_ENTRIES].take().expect("the number is in use");
        self.bytes -= entry.memory_bytes();
        page.used -= 1;
        if page.used == 0 {
            page.entries = Vec::new();
            self.bytes -= PAGE_BYTES;
        }
        self.free.insert(number);
        self.numbers.remove(&(entry.key.clone(), entry.shard));
        self.deadlines.remove(&(entry.deadline, number));
        let shard = self.shards.get_mut(&entry.shard).expect("a document is in its shard");
        if let Ok(document) = &entry.analysed {
            self.indexed.remove(number);
            self.masked.remove(number);
            shard.indexed.remove(number);
            shard.count -= 1;
            shard.length -= u128::from(document.length);
            shard.terms -= document.term_count() as u64;
            shard.places -= document.place_count() as u64;
        } else {
            shard.failed.remove(number);
            shard.filtered.remove(number);
        }
        if shard.count == 0 && shard.any().is_none() {
            self.shards.remove(&entry.shard);
        }
        if self.numbers.is_empty() {
            *self = DocumentTable::default();
        }
        entry
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let bitmaps = 2 + self.masked.count();
        self.bytes
            + self.shards.len() * SHARD_BYTES
            + self.pages.len() * (size_of::<EntryPage>() + bitmaps * PAGE_ENTRIES / 8)
    }

    /// Frees all, with pauses.
    pub(super) async fn shed(&mut self, meter: &mut SearchMeter) {
        let DocumentTable { pages, numbers, deadlines, shards, .. } = std::mem::take(self);
        for _ in numbers.into_iter().map(drop).chain(deadlines.into_iter().map(drop)) {
            meter.spend(4).await;
        }
        for shard in shards.into_values() {
            meter.spend(16 + shard.count as usize / 64).await;
        }
        for entry in pages.into_iter().flat_map(|page| page.entries).flatten() {
            meter.spend(20 + entry.memory_bytes() / 1024).await;
        }
    }
}
