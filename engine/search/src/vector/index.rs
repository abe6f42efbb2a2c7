//! The vectors of each document, and the work that writes leave for later. `query` reads the index.
//!
//! No future of an index may be dropped while it is pending if it changes the index.

use super::chunks::ChunkedArray;
use super::distance::Vector;
use super::graph::{NONE, VectorGraph};
use super::schema::VectorSchema;
use crate::SearchMeter;
use roaring::RoaringBitmap;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Up to so many vectors, a scan costs about as much as a walk, and it is exact.
const SCANNED_UP_TO: usize = 1024;

/// The vectors of one field on one core.
#[derive(Debug)]
pub struct VectorIndex {
    schema: VectorSchema,
    pub(super) graph: VectorGraph,
    /// The first node of each document, or `NONE`.
    pub(super) first_nodes: ChunkedArray<u32>,
    /// The documents that have a node.
    pub(super) documents: RoaringBitmap,
    /// The nodes that have a document.
    pub(super) vectors: usize,
    /// The nodes that have a document, and are neither in the graph nor twins. `FLAT` notes none.
    pub(super) waiting: RoaringBitmap,
    /// The nodes in the graph that have neither a document nor a twin.
    masked: RoaringBitmap,
    /// With at most so many vectors, nothing is linked, and all queries scan.
    pub(super) scanned_up_to: usize,
    seed: u64,
    /// How many nodes have been linked.
    lots: u64,
}

impl VectorIndex {
    /// An empty index. Equal seeds and equal calls give equal graphs.
    pub fn new(schema: VectorSchema, seed: u64) -> VectorIndex {
        VectorIndex {
            graph: VectorGraph::new(schema.space, schema.hnsw.unwrap_or_default()),
            first_nodes: ChunkedArray::new(),
            documents: RoaringBitmap::new(),
            vectors: 0,
            waiting: RoaringBitmap::new(),
            masked: RoaringBitmap::new(),
            scanned_up_to: if schema.is_hnsw() { SCANNED_UP_TO } else { usize::MAX },
            schema,
            seed,
            lots: 0,
        }
    }

    /// Its definition.
    pub fn schema(&self) -> &VectorSchema {
        &self.schema
    }

    /// The documents that have a vector.
    pub fn documents(&self) -> &RoaringBitmap {
        &self.documents
    }

    /// Gives a document these vectors of the index's schema, in place of any that it has. Queries find them at once.
    pub async fn insert(&mut self, document: u32, vectors: Vec<Vector>, meter: &mut SearchMeter) {
        assert_ne!(document, NONE, "the numbers of documents are dense");
        self.remove(document, meter).await;
        if vectors.is_empty() {
            return;
        }
        while self.first_nodes.len() <= document as usize {
            self.first_nodes.push(NONE);
            meter.spend(1).await;
        }
        self.documents.insert(document);
        for vector in vectors {
            assert_eq!(vector.as_bytes().len(), self.schema.space.vector_bytes(), "the vector is of another schema");
            let number = self.graph.add(vector, document, self.first_nodes[document]);
            self.first_nodes[document] = number;
            self.vectors += 1;
            if self.schema.is_hnsw() {
                self.waiting.insert(number);
            }
            meter.spend(16).await;
        }
    }

    /// Removes the vectors of a document, if it has any. Its number can be used again at once.
    pub async fn remove(&mut self, document: u32, meter: &mut SearchMeter) {
        if !self.documents.remove(document) {
            return;
        }
        let mut next = std::mem::replace(&mut self.first_nodes[document], NONE);
        while next != NONE {
            let (number, node) = (next, &mut self.graph.nodes[next]);
            (next, node.document) = (node.sibling, NONE);
            self.vectors -= 1;
            if node.height > 0 {
                self.mask_if_unused(number);
            } else {
                if node.previous_twin != NONE {
                    let previous = self.graph.remove_twin(number);
                    self.mask_if_unused(previous);
                }
                self.waiting.remove(number);
                self.graph.release(number, meter).await;
            }
            meter.spend(8).await;
        }
    }

    /// A host stays in the graph without a document for as long as it has twins.
    fn mask_if_unused(&mut self, number: u32) {
        let node = &self.graph.nodes[number];
        if node.document == NONE && node.next_twin == NONE {
            self.masked.insert(number);
        }
    }

    /// Whether [`VectorIndex::upkeep`] has work. Queries are right without it, but slower, and memory is held.
    pub fn has_upkeep(&self) -> bool {
        !self.masked.is_empty() || (!self.waiting.is_empty() && self.vectors > self.scanned_up_to)
    }

    /// Whether that upkeep frees memory. Otherwise it takes some.
    pub fn has_removals(&self) -> bool {
        !self.masked.is_empty()
    }

    /// Takes one removed vector out of the graph, or else links one new vector. So no link is made to a masked node.
    pub async fn upkeep(&mut self, meter: &mut SearchMeter) {
        if let Some(number) = self.masked.min() {
            self.masked.remove(number);
            self.graph.unlink(number, meter).await;
        } else if let Some(number) = self.waiting.min().filter(|_| self.has_upkeep()) {
            self.waiting.remove(number);
            self.lots += 1;
            self.graph.link(number, xxh3_64_with_seed(&self.lots.to_le_bytes(), self.seed), meter).await;
        }
    }

    /// Frees all in slices, and leaves an empty index. To drop a large index would hold the core.
    pub async fn shed(&mut self, meter: &mut SearchMeter) {
        self.graph.shed(meter).await;
        while self.first_nodes.pop().is_some() {
            meter.spend(1).await;
        }
        *self = VectorIndex::new(self.schema.clone(), self.seed);
    }

    /// The bytes that it has allocated, with an estimate for its bitmaps. It takes constant time.
    pub fn memory_bytes(&self) -> usize {
        self.graph.memory_bytes() + self.first_nodes.memory_bytes() + self.first_nodes.len() / 8
    }
}
