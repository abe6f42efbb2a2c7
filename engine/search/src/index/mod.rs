//! The index of one definition on one core.
//!
//! ```text
//!   put ─▶ analysis ─▶ table        number ─▶ key, shard, the terms of the document
//!                  ├─▶ dictionary   term   ─▶ numbers
//!                  └─▶ vectors      one index for each vector field
//!
//!   answer ─▶ selection (the set of hits) ─▶ ranking (the first ones, loaded and checked)
//! ```
//!
//! **Invariant.** The dictionary has a number under a term exactly if the table's document has that term. No answer
//! depends on the numbers, which differ with the order of writes.

mod answers;
mod dictionary;
mod ranking;
mod selection;
mod table;
mod visibility;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use dictionary::TermDictionary;
use table::{DocumentEntry, DocumentTable, ShardDocuments};

use crate::analysis::{AnalysedDocument, DocumentRefusal, DocumentVectors, fingerprint_of};
use crate::definition::SchemaFieldKind;
use crate::{IndexDefinition, IndexedDocument, SearchMeter, VectorIndex};

/// A step through the dictionary or the table, in the units of the meter.
const LOOKUP_UNITS: usize = 30;

/// The index of the documents that one core has. A future that changes it must be run to its end.
#[derive(Debug)]
pub struct CoreIndex {
    definition: Arc<IndexDefinition>,
    table: DocumentTable,
    dictionary: TermDictionary,
    /// By the number of the field.
    vectors: BTreeMap<usize, VectorIndex>,
}

impl CoreIndex {
    /// An empty index. The seed decides the levels in the graphs of vectors.
    pub fn new(definition: Arc<IndexDefinition>, seed: u64) -> CoreIndex {
        let vectors = definition.fields.iter().enumerate().filter_map(|(number, field)| match &field.kind {
            SchemaFieldKind::Vector(schema) => Some((number, VectorIndex::new(schema.clone(), seed ^ number as u64))),
            _ => None,
        });
        let vectors = vectors.collect();
        CoreIndex { definition, table: DocumentTable::default(), dictionary: TermDictionary::default(), vectors }
    }

    /// Its definition.
    pub fn definition(&self) -> &Arc<IndexDefinition> {
        &self.definition
    }

    /// Adds or replaces the document of a key in a shard. One that cannot be indexed counts as a failure, and no query
    /// finds it; one that the filter rejects is no failure. Only terms and vectors that have changed are touched.
    pub async fn put(&mut self, document: IndexedDocument, meter: &mut SearchMeter) {
        let IndexedDocument { key, shard, version, deadline, values } = document;
        meter.spend(LOOKUP_UNITS + key.len() / 16).await;
        let known = self.table.number_of(shard, &key);
        if known
            .map(|number| self.table.entry(number))
            .is_some_and(|old| (old.version, old.deadline) == (version, deadline))
        {
            return;
        }
        let fingerprint = match &values {
            Ok(values) => fingerprint_of(values, meter).await,
            Err(error) => !fingerprint_of(&[Some(error.text().into())], meter).await,
        };
        meter.spend(2 * LOOKUP_UNITS).await;
        if let Some(number) = known.filter(|number| self.table.entry(*number).fingerprint == fingerprint) {
            let mut entry = self.table.take(number);
            (entry.version, entry.deadline) = (version, deadline);
            return self.table.insert(number, entry);
        }
        let analysed = match values {
            Ok(values) => AnalysedDocument::of(&self.definition, &key, &values, meter).await,
            Err(error) => Err(DocumentRefusal::Failed(error.reason())),
        };
        let (analysed, vectors) = match analysed {
            Ok((analysed, vectors)) => (Ok(analysed), vectors),
            // With a deadline it stays in the table, because the filter may admit it once a field has expired.
            Err(DocumentRefusal::Filtered) if deadline == 0 => return self.remove(shard, &key, meter).await,
            Err(refusal) => (Err(refusal), Vec::new()),
        };
        let number = known.unwrap_or_else(|| self.table.free_number());
        let old = known.and_then(|number| self.table.take(number).analysed.ok()).unwrap_or_default();
        self.replace(number, &old, analysed.as_ref().unwrap_or(&AnalysedDocument::default()), vectors, meter).await;
        self.table.insert(
            number,
            Box::new(DocumentEntry { key: key.into(), shard, version, deadline, fingerprint, analysed }),
        );
    }

    /// Forgets the document of a key in a shard, if there is one.
    pub async fn remove(&mut self, shard: u16, key: &[u8], meter: &mut SearchMeter) {
        meter.spend(LOOKUP_UNITS + key.len() / 16).await;
        if let Some(number) = self.table.number_of(shard, key) {
            self.remove_number(number, meter).await;
        }
    }

    /// Forgets all documents of a shard.
    pub async fn clear_shard(&mut self, shard: u16, meter: &mut SearchMeter) {
        while let Some(number) = self.table.shards().get(&shard).and_then(ShardDocuments::any) {
            self.remove_number(number, meter).await;
        }
    }

    async fn remove_number(&mut self, number: u32, meter: &mut SearchMeter) {
        meter.spend(2 * LOOKUP_UNITS).await;
        if let Ok(old) = self.table.take(number).analysed {
            self.replace(number, &old, &AnalysedDocument::default(), Vec::new(), meter).await;
        }
    }

    /// Walks through both ascending lists of terms, and changes the dictionary where they differ.
    async fn replace(
        &mut self,
        number: u32,
        old: &AnalysedDocument,
        new: &AnalysedDocument,
        vectors: DocumentVectors,
        meter: &mut SearchMeter,
    ) {
        let mut old_terms = (0..old.term_count()).map(|at| old.term(at)).peekable();
        let mut new_terms = (0..new.term_count()).map(|at| new.term(at)).peekable();
        loop {
            let (order, term) = match (old_terms.peek(), new_terms.peek()) {
                (Some(old), Some(new)) => (old.cmp(new), *old.min(new)),
                (Some(old), None) => (Ordering::Less, *old),
                (None, Some(new)) => (Ordering::Greater, *new),
                (None, None) => break,
            };
            match order {
                Ordering::Less => self.dictionary.remove(term, number),
                Ordering::Greater => self.dictionary.insert(term, number),
                Ordering::Equal => {}
            }
            old_terms.next_if(|_| order.is_le());
            new_terms.next_if(|_| order.is_ge());
            meter.spend(term.len() / 16 + if order.is_eq() { 2 } else { LOOKUP_UNITS }).await;
        }

        let hash_in = |document: &AnalysedDocument, field: usize| {
            document.vector_hashes.binary_search_by_key(&field, |own| own.0).ok().map(|at| document.vector_hashes[at].1)
        };
        let mut vectors = vectors.into_iter().peekable();
        for (field, index) in &mut self.vectors {
            let own = vectors.next_if(|own| own.0 == *field).map(|own| own.1).unwrap_or_default();
            if hash_in(old, *field) != hash_in(new, *field) {
                index.insert(number, own, meter).await;
            }
        }
    }

    /// Up to `most` documents whose deadline is not after `now`, each as its shard and key, the earliest first.
    pub fn due(&self, now: u64, most: usize) -> Vec<(u16, Vec<u8>)> {
        self.table.due(now).take(most).map(|entry| (entry.shard, entry.key.to_vec())).collect()
    }

    /// Whether [`CoreIndex::upkeep`] has work. Answers are right without it.
    pub fn has_upkeep(&self) -> bool {
        self.vectors.values().any(VectorIndex::has_upkeep)
    }

    /// Whether its next step frees memory. Otherwise it takes some.
    pub fn has_removals(&self) -> bool {
        self.vectors.values().any(VectorIndex::has_removals)
    }

    /// Does one short piece of work in the background.
    pub async fn upkeep(&mut self, meter: &mut SearchMeter) {
        let indexes = self.vectors.values_mut().filter(|index| index.has_upkeep());
        if let Some(index) = indexes.min_by_key(|index| !index.has_removals()) {
            index.upkeep(meter).await;
        }
    }

    /// The number of documents that queries can find.
    pub fn documents(&self) -> usize {
        self.table.indexed().len() as usize
    }

    /// The same with those that could not be indexed.
    pub fn known_keys(&self) -> usize {
        self.table.len()
    }

    /// About the bytes that it has allocated. The time does not depend on the documents.
    pub fn memory_bytes(&self) -> usize {
        self.table.memory_bytes() + self.dictionary.memory_bytes() + self.vector_bytes()
    }

    fn vector_bytes(&self) -> usize {
        self.vectors.values().map(VectorIndex::memory_bytes).sum()
    }

    /// Frees all in slices, and leaves an empty index. To drop a large index would hold the core.
    pub async fn shed(&mut self, meter: &mut SearchMeter) {
        self.dictionary.shed(meter).await;
        self.table.shed(meter).await;
        for index in self.vectors.values_mut() {
            index.shed(meter).await;
        }
    }
}
