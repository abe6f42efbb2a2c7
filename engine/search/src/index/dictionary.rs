//! The terms of an index in their order, each with the documents that have it.
//!
//! It is a B-tree, so no insertion rehashes or moves much. Most terms are short and belong to one document; such a
//! term allocates nothing of its own.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound;

use roaring::RoaringBitmap;

use crate::SearchMeter;

const SHORT_TERM_BYTES: usize = 22;
/// A longer list becomes a bitmap, and a bitmap of half as many documents a list again.
const MOST_LISTED: usize = 64;
/// An entry in nodes that are about two thirds full.
const ENTRY_BYTES: usize = (size_of::<StoredTerm>() + size_of::<TermDocuments>()) * 5 / 3;

#[derive(Debug)]
enum StoredTerm {
    Short(u8, [u8; SHORT_TERM_BYTES]),
    Long(Box<[u8]>),
}

impl StoredTerm {
    fn new(term: &[u8]) -> StoredTerm {
        let mut bytes = [0; SHORT_TERM_BYTES];
        let Some(used) = bytes.get_mut(..term.len()) else { return StoredTerm::Long(term.into()) };
        used.copy_from_slice(term);
        StoredTerm::Short(term.len() as u8, bytes)
    }

    fn bytes(&self) -> &[u8] {
        match self {
            StoredTerm::Short(length, bytes) => &bytes[..usize::from(*length)],
            StoredTerm::Long(bytes) => bytes,
        }
    }
}

impl Borrow<[u8]> for StoredTerm {
    fn borrow(&self) -> &[u8] {
        self.bytes()
    }
}

impl Ord for StoredTerm {
    fn cmp(&self, other: &StoredTerm) -> Ordering {
        self.bytes().cmp(other.bytes())
    }
}

impl PartialOrd for StoredTerm {
    fn partial_cmp(&self, other: &StoredTerm) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for StoredTerm {
    fn eq(&self, other: &StoredTerm) -> bool {
        self.bytes() == other.bytes()
    }
}

impl Eq for StoredTerm {}

/// The numbers of the documents that have a term. There is at least one.
#[derive(Debug)]
pub(super) enum TermDocuments {
    One(u32),
    /// Ascending.
    Listed(Box<[u32]>),
    /// With their count.
    Many(u32, Box<RoaringBitmap>),
}

impl TermDocuments {
    fn of(numbers: Vec<u32>) -> TermDocuments {
        match numbers[..] {
            [number] => TermDocuments::One(number),
            _ if numbers.len() <= MOST_LISTED => TermDocuments::Listed(numbers.into()),
            _ => TermDocuments::Many(numbers.len() as u32, Box::new(numbers.into_iter().collect())),
        }
    }

    /// Its numbers, as a list or as a bitmap.
    pub(super) fn numbers(&self) -> Result<&[u32], &RoaringBitmap> {
        match self {
            TermDocuments::One(number) => Ok(std::slice::from_ref(number)),
            TermDocuments::Listed(numbers) => Ok(numbers),
            TermDocuments::Many(_, bitmap) => Err(bitmap),
        }
    }

    pub(super) fn count(&self) -> usize {
        match self {
            TermDocuments::One(_) => 1,
            TermDocuments::Listed(numbers) => numbers.len(),
            TermDocuments::Many(count, _) => *count as usize,
        }
    }

    /// For a bitmap it is an estimate: a sparse one takes two bytes for a number, in lists that have room to grow.
    fn heap_bytes(&self) -> usize {
        match self {
            TermDocuments::One(_) => 0,
            TermDocuments::Listed(numbers) => size_of_val(&**numbers).next_multiple_of(16),
            TermDocuments::Many(count, _) => 160 + 3 * *count as usize,
        }
    }

    fn insert(&mut self, number: u32) {
        if let TermDocuments::Many(count, bitmap) = self {
            *count += u32::from(bitmap.insert(number));
        } else if let Ok(numbers) = self.numbers()
            && let Err(at) = numbers.binary_search(&number)
        {
            *self = TermDocuments::of([&numbers[..at], &[number], &numbers[at..]].concat());
        }
    }

    /// It has this number, and another.
    fn remove(&mut self, number: u32) {
        if let TermDocuments::Many(count, bitmap) = self {
            *count -= u32::from(bitmap.remove(number));
            if *count as usize <= MOST_LISTED / 2 {
                *self = TermDocuments::of(bitmap.iter().collect());
            } else if count.is_power_of_two() && *count <= 1 << 16 {
                // The lists of a bitmap never give memory back, but those of a copy are as long as they must be.
                **bitmap = (**bitmap).clone();
            }
        } else if let Ok(numbers) = self.numbers()
            && let Ok(at) = numbers.binary_search(&number)
        {
            *self = TermDocuments::of([&numbers[..at], &numbers[at + 1..]].concat());
        }
    }
}

/// The inverted index of one core.
#[derive(Debug, Default)]
pub(super) struct TermDictionary {
    terms: BTreeMap<StoredTerm, TermDocuments>,
    bytes: usize,
}

fn entry_bytes(term: &[u8]) -> usize {
    ENTRY_BYTES + if term.len() > SHORT_TERM_BYTES { term.len().next_multiple_of(16) } else { 0 }
}

impl TermDictionary {
    pub(super) fn insert(&mut self, term: &[u8], number: u32) {
        if let Some(documents) = self.terms.get_mut(term) {
            self.bytes -= documents.heap_bytes();
            documents.insert(number);
            self.bytes += documents.heap_bytes();
        } else {
            self.terms.insert(StoredTerm::new(term), TermDocuments::One(number));
            self.bytes += entry_bytes(term);
        }
    }

    /// The document has this term.
    pub(super) fn remove(&mut self, term: &[u8], number: u32) {
        let documents = self.terms.get_mut(term).expect("the dictionary has the terms of each indexed document");
        if documents.count() == 1 {
            self.terms.remove(term);
            self.bytes -= entry_bytes(term);
        } else {
            self.bytes -= documents.heap_bytes();
            documents.remove(number);
            self.bytes += documents.heap_bytes();
        }
    }

    /// The terms from `start` up to, but without, `end`, which is greater.
    pub(super) fn range<'a>(
        &'a self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a TermDocuments)> + use<'a> {
        let range = self.terms.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        range.map(|(term, documents)| (term.bytes(), documents))
    }

    pub(super) fn term_count(&self) -> usize {
        self.terms.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Frees all, with pauses.
    pub(super) async fn shed(&mut self, meter: &mut SearchMeter) {
        for (_, documents) in std::mem::take(self).terms {
            meter.spend(6 + documents.count() / 1024).await;
        }
    }
}
