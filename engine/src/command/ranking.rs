//! Sorting that can pause after each item, and that keeps only as many items as are wanted: a heap sort.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::long::WorkMeter;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum DirectedKey<K> {
    Ascending(K),
    Descending(Reverse<K>),
}

/// The first of some elements in the order of their keys. Equal keys keep the order in which they were added.
#[derive(Debug)]
pub(crate) struct ElementRanking<K> {
    /// Key, time of arrival and rank in the collection; the last in the order is on top.
    heap: BinaryHeap<(DirectedKey<K>, u32, u32)>,
    added: u32,
    wanted: usize,
    is_descending: bool,
}

impl<K: Ord> ElementRanking<K> {
    /// Reserves memory for `wanted` elements, so that it never has to move them.
    pub(crate) fn new(wanted: usize, is_descending: bool) -> ElementRanking<K> {
        ElementRanking { heap: BinaryHeap::with_capacity(wanted), added: 0, wanted, is_descending }
    }

    /// Its memory, with that of the ranks which [`ElementRanking::finish`] makes.
    pub(crate) fn held_bytes(&self) -> usize {
        self.heap.len() * (size_of::<(DirectedKey<K>, u32, u32)>() + size_of::<usize>())
    }

    pub(crate) fn is_full(&self) -> bool {
        self.heap.len() == self.wanted
    }

    pub(crate) fn add(&mut self, key: K, rank: usize) {
        let key = if self.is_descending { DirectedKey::Descending(Reverse(key)) } else { DirectedKey::Ascending(key) };
        let item = (key, self.added, rank as u32);
        self.added += 1;
        if !self.is_full() {
            self.heap.push(item);
        } else if let Some(mut last) = self.heap.peek_mut().filter(|last| item < **last) {
            *last = item;
        }
    }

    /// The ranks of the elements in order, without the first `skipped`.
    pub(crate) async fn finish(mut self, skipped: usize) -> Vec<usize> {
        let (mut ranks, mut meter) = (vec![0; self.heap.len().saturating_sub(skipped)], WorkMeter::default());
        for rank in ranks.iter_mut().rev() {
            *rank = self.heap.pop().expect("the heap has so many").2 as usize;
            meter.tick().await;
        }
        ranks
    }
}
