//! A document that a query has found, and the order of such hits. The order is total: ties go by key.

use std::cmp::Ordering;

use rkyv::{Archive, Deserialize, Serialize};

use crate::analysis::SortValue;
use crate::query::SearchRequest;
use crate::{SearchMeter, sort_long_items};

/// A hit, without the content of its document.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) struct FoundHit {
    pub(crate) key: Vec<u8>,
    pub(crate) shard: u16,
    /// Of the values that were judged. Unlike a version, it means the same on every core.
    pub(crate) fingerprint: u128,
    pub(crate) score: f64,
    pub(crate) sort_value: Option<SortValue>,
    /// For each vector clause, if the document is within its reach.
    pub(crate) distances: Vec<Option<f64>>,
}

/// What decides the place of a hit.
#[derive(Clone, Copy)]
pub(crate) struct HitStanding<'a> {
    pub(crate) key: &'a [u8],
    pub(crate) score: f64,
    pub(crate) sort_value: Option<&'a SortValue>,
    pub(crate) distances: &'a [Option<f64>],
}

impl FoundHit {
    /// About what it takes in a box, with its places in a list and in a sort.
    pub(crate) fn memory_bytes(&self) -> usize {
        let sorted = self.sort_value.as_ref().map_or(0, SortValue::bytes);
        size_of::<FoundHit>() + 64 + self.key.len() + sorted + size_of_val(&self.distances[..])
    }

    pub(crate) fn standing(&self) -> HitStanding<'_> {
        HitStanding {
            key: &self.key,
            score: self.score,
            sort_value: self.sort_value.as_ref(),
            distances: &self.distances,
        }
    }
}

/// An order of hits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum HitOrder {
    /// By the distance of the `KNN`.
    Nearest,
    /// By the sort value, descending or not. Hits without one are last.
    Sorted(bool),
    Score,
}

impl HitOrder {
    /// The order of the reply.
    pub(crate) fn shown(request: &SearchRequest) -> HitOrder {
        request.sort.map_or(HitOrder::Score, |(_, is_descending)| HitOrder::Sorted(is_descending))
    }

    /// The order in which hits are chosen, and how many: a `KNN` chooses first.
    pub(crate) fn chosen(request: &SearchRequest) -> (HitOrder, usize) {
        match request.plan.nearest() {
            Some((_, count)) => (HitOrder::Nearest, count),
            // An aggregation ranks only to learn the best score.
            None if request.aggregation.is_some() => (HitOrder::Score, 1),
            None => (HitOrder::shown(request), request.offset + request.count),
        }
    }

    pub(crate) fn compare(self, one: HitStanding, other: HitStanding) -> Ordering {
        let distance = |hit: HitStanding| hit.distances.last().copied().flatten().unwrap_or(f64::INFINITY) + 0.0;
        let order = match (self, one.sort_value, other.sort_value) {
            (HitOrder::Nearest, ..) => distance(one).total_cmp(&distance(other)),
            (HitOrder::Score, ..) => other.score.total_cmp(&one.score),
            (HitOrder::Sorted(false), Some(one), Some(other)) => one.compare(other),
            (HitOrder::Sorted(true), Some(one), Some(other)) => other.compare(one),
            (HitOrder::Sorted(_), one, other) => one.is_none().cmp(&other.is_none()),
        };
        order.then_with(|| one.key.cmp(other.key))
    }

    /// Sorts things that have a hit, and keeps the first `count`.
    pub(crate) async fn keep_first<T>(
        self,
        items: &mut Vec<T>,
        count: usize,
        hit: impl Fn(&T) -> &FoundHit,
        meter: &mut SearchMeter,
    ) {
        let bytes = |item: &T| 256 + hit(item).key.len() + hit(item).sort_value.as_ref().map_or(0, SortValue::bytes);
        sort_long_items(items, meter, bytes, |one, other| self.compare(hit(one).standing(), hit(other).standing()))
            .await;
        while items.len() > count {
            items.pop();
            meter.spend(8).await;
        }
    }
}
