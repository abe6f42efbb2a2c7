//! Things with a distance, and the nearest of them with all ties.

use crate::SearchMeter;
use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// A document that a query has found.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct VectorHit {
    /// Its number.
    pub document: u32,
    /// The least distance between the query and one of its vectors.
    pub distance: f64,
}

/// The number of a node or of a document, ordered by its distance first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct AtDistance {
    /// The distance as an integer of the same order, which heaps compare without a branch.
    rank: i64,
    pub(super) number: u32,
}

/// Turns the bits of a float into an integer of the same order, and back.
#[inline]
fn flip(bits: i64) -> i64 {
    bits ^ ((bits >> 63) & i64::MAX)
}

impl AtDistance {
    #[inline]
    pub(super) fn new(distance: f64, number: u32) -> AtDistance {
        AtDistance { rank: flip(distance.to_bits() as i64), number }
    }

    #[inline]
    pub(super) fn distance(self) -> f64 {
        f64::from_bits(flip(self.rank) as u64)
    }

    #[inline]
    fn key(self) -> i128 {
        i128::from(self.rank) << 64 | i128::from(self.number)
    }
}

impl Ord for AtDistance {
    #[inline]
    fn cmp(&self, other: &AtDistance) -> Ordering {
        self.key().cmp(&other.key())
    }
}

impl PartialOrd for AtDistance {
    #[inline]
    fn partial_cmp(&self, other: &AtDistance) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// What a push or a pop of a heap costs on a meter.
pub(super) const HEAP_UNITS: usize = 4;

/// Pushes one of at most `most` items. A long list takes all that room at once, untouched, so it is not copied again.
pub(super) fn push_of_at_most<T>(list: &mut Vec<T>, item: T, most: usize) {
    if list.len() == list.capacity() && list.len() >= 16_384 {
        list.reserve(most.saturating_sub(list.len()));
    }
    list.push(item);
}

/// The items of a heap, the nearest first.
pub(super) async fn ascending(mut heap: BinaryHeap<AtDistance>, meter: &mut SearchMeter) -> Vec<AtDistance> {
    let mut items = Vec::with_capacity(heap.len());
    while let Some(item) = heap.pop() {
        items.push(item);
        meter.spend(HEAP_UNITS).await;
    }
    let length = items.len();
    for place in 0..length / 2 {
        items.swap(place, length - 1 - place);
        meter.spend(1).await;
    }
    items
}

/// The `k` nearest documents so far, and all others at the distance of the last one.
pub(super) struct NearestDocuments {
    k: usize,
    /// How many documents can be offered.
    most: usize,
    nearest: BinaryHeap<AtDistance>,
    ties: Vec<AtDistance>,
}

impl NearestDocuments {
    pub(super) fn new(k: usize, most: usize) -> NearestDocuments {
        assert!(k > 0);
        NearestDocuments { k, most, nearest: BinaryHeap::with_capacity(k.min(most)), ties: Vec::new() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.nearest.len() == self.k
    }

    /// No document beyond this distance is kept.
    pub(super) fn bound(&self) -> f64 {
        self.nearest.peek().filter(|_| self.is_full()).map_or(f64::INFINITY, |last| last.distance())
    }

    /// Each document may be offered once.
    pub(super) fn offer(&mut self, document: u32, distance: f64) {
        let (offered, bound) = (AtDistance::new(distance, document), self.bound());
        if !self.is_full() {
            self.nearest.push(offered);
        } else if distance == bound {
            push_of_at_most(&mut self.ties, offered, self.most);
        } else if distance < bound {
            let displaced = std::mem::replace(&mut *self.nearest.peek_mut().expect("k is above 0"), offered);
            if self.bound() == bound {
                push_of_at_most(&mut self.ties, displaced, self.most);
            } else {
                self.ties.clear();
            }
        }
    }

    /// The nearest first.
    pub(super) async fn into_hits(self, meter: &mut SearchMeter) -> Vec<VectorHit> {
        let mut hits = Vec::with_capacity(self.nearest.len() + self.ties.len());
        for found in ascending(self.nearest, meter).await.into_iter().chain(self.ties) {
            hits.push(VectorHit { document: found.number, distance: found.distance() });
            meter.spend(1).await;
        }
        hits
    }
}
