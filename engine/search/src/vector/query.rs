//! Queries for the nearest documents and for those within a radius, and the choice between a scan and a walk.
//!
//! A scan is exact. A walk may miss documents, but a hit always passes the filter, and has its exact distance. A walk
//! that costs as much as a scan, or finds too few documents, gives way to one.

use super::chunks::SeenNumbers;
use super::distance::Vector;
use super::graph::{NONE, WalkGoal};
use super::hits::{AtDistance, HEAP_UNITS, NearestDocuments, VectorHit, push_of_at_most};
use super::index::VectorIndex;
use crate::SearchMeter;
use roaring::RoaringBitmap;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// No walk visits more nodes. That bounds its heaps, which are copied when they grow.
const MOST_VISITS: usize = 1 << 17;

/// A walk keeps at least so many nodes outside a radius. They lead into it, and from one part of it to another.
const LEAST_EF_OF_RANGE: usize = 32;

/// How a query with a filter uses the graph: `HYBRID_POLICY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HybridPolicy {
    /// By the number of documents that pass.
    #[default]
    Automatic,
    /// `ADHOC_BF`: it scans the documents that pass.
    AdHoc,
    /// `BATCHES`: it tries the graph first, unless the index is small.
    Batches,
}

/// What a query can set. `FLAT` needs none of it.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct VectorQueryOptions {
    /// How many candidates a walk keeps, in place of the schema's number. It keeps at least `k`.
    pub ef_runtime: Option<usize>,
    /// By which part of the radius a walk looks beyond it, in place of the schema's.
    pub epsilon: Option<f64>,
    /// Whether to scan.
    pub policy: HybridPolicy,
}

/// The documents that a query has found outside a scan.
struct FoundDocuments<'a> {
    query: &'a Vector,
    filter: Option<&'a RoaringBitmap>,
    seen: SeenNumbers,
}

impl FoundDocuments<'_> {
    /// The document of this node with its distance, if it passes and is new. `known` is the node's distance.
    async fn of_node(
        &mut self,
        index: &VectorIndex,
        number: u32,
        known: Option<f64>,
        meter: &mut SearchMeter,
    ) -> Option<VectorHit> {
        meter.spend(2 * HEAP_UNITS).await;
        let node = &index.graph.nodes[number];
        let document = node.document;
        if document == NONE || !passes(self.filter, document) || !self.seen.insert(document) {
            return None;
        }
        let distance = match known {
            Some(distance) if node.sibling == NONE && index.first_nodes[document] == number => distance,
            _ => index.distance_of(document, self.query, meter).await?,
        };
        Some(VectorHit { document, distance })
    }
}

fn passes(filter: Option<&RoaringBitmap>, document: u32) -> bool {
    filter.is_none_or(|filter| filter.contains(document))
}

impl VectorIndex {
    /// The least distance between the query and a vector of the document. `None` if it has no vector.
    pub async fn distance_of(&self, document: u32, query: &Vector, meter: &mut SearchMeter) -> Option<f64> {
        let (mut next, mut least) = (self.first_nodes.get(document).copied().unwrap_or(NONE), None);
        while next != NONE {
            let node = &self.graph.nodes[next];
            let distance = self.graph.space.distance(query, &node.vector);
            (next, least) = (node.sibling, Some(least.map_or(distance, |least| distance.min(least))));
            meter.spend(self.graph.space.units()).await;
        }
        least
    }

    /// The `k` nearest documents that pass the filter, and all others found at the distance of the last one.
    ///
    /// The nearest comes first; equally distant ones have no order. There are fewer than `k` only if fewer pass.
    pub async fn nearest(
        &self,
        query: &Vector,
        k: usize,
        filter: Option<&RoaringBitmap>,
        options: &VectorQueryOptions,
        meter: &mut SearchMeter,
    ) -> Vec<VectorHit> {
        if k == 0 {
            return Vec::new();
        }
        let mut ef = options.ef_runtime.unwrap_or(self.graph.settings.ef_runtime).max(k);
        while let Some(budget) = self.budget_of_walk(ef, filter, options.policy) {
            let documents = |document| passes(filter, document);
            let goal =
                WalkGoal { documents: Some(&documents), budget, ..WalkGoal::nearest(query, self.graph.space, ef) };
            let Some(nodes) = self.walk(&goal, meter).await else { break };
            let nearest = self.nearest_among(&nodes, query, k, filter, meter).await;
            if nearest.is_full() {
                return nearest.into_hits(meter).await;
            }
            if nodes.len() < ef {
                break;
            }
            // Many of the nodes belong to the same documents.
            ef *= 4;
        }

        let mut nearest = NearestDocuments::new(k, self.documents.len() as usize);
        self.scan(query, filter, |hit| nearest.offer(hit.document, hit.distance), meter).await;
        nearest.into_hits(meter).await
    }

    /// The nearest documents of these ascending nodes, of their twins, and of the waiting nodes.
    async fn nearest_among(
        &self,
        nodes: &[AtDistance],
        query: &Vector,
        k: usize,
        filter: Option<&RoaringBitmap>,
        meter: &mut SearchMeter,
    ) -> NearestDocuments {
        let mut nearest = NearestDocuments::new(k, self.documents.len() as usize);
        let mut found = FoundDocuments { query, filter, seen: SeenNumbers::default() };
        for host in nodes {
            if host.distance() > nearest.bound() + self.graph.space.spread_of_twins() {
                break;
            }
            for (number, known) in self.with_twins(*host) {
                if let Some(hit) = found.of_node(self, number, known, meter).await {
                    nearest.offer(hit.document, hit.distance);
                }
            }
        }
        for number in &self.waiting {
            if let Some(hit) = found.of_node(self, number, None, meter).await {
                nearest.offer(hit.document, hit.distance);
            }
        }
        nearest
    }

    /// The documents that pass the filter and are at most `radius` away, ascending by their numbers.
    pub async fn within(
        &self,
        query: &Vector,
        radius: f64,
        filter: Option<&RoaringBitmap>,
        options: &VectorQueryOptions,
        meter: &mut SearchMeter,
    ) -> Vec<VectorHit> {
        if let Some(hits) = self.within_by_walk(query, radius, filter, options, meter).await {
            return hits;
        }
        let (mut hits, most) = (Vec::new(), self.documents.len() as usize);
        let keep = |hit: VectorHit| {
            if hit.distance <= radius {
                push_of_at_most(&mut hits, hit, most);
            }
        };
        self.scan(query, filter, keep, meter).await;
        hits
    }

    /// `None` if a scan is better.
    async fn within_by_walk(
        &self,
        query: &Vector,
        radius: f64,
        filter: Option<&RoaringBitmap>,
        options: &VectorQueryOptions,
        meter: &mut SearchMeter,
    ) -> Option<Vec<VectorHit>> {
        let ef = options.ef_runtime.unwrap_or(self.graph.settings.ef_runtime).max(LEAST_EF_OF_RANGE);
        let budget = self.budget_of_walk(ef, filter, options.policy).filter(|_| radius.is_finite())?;
        let of_hosts = radius + self.graph.space.spread_of_twins();
        let reach = of_hosts + radius.abs() * options.epsilon.unwrap_or(self.graph.settings.epsilon).max(0.0);
        let nodes =
            self.walk(&WalkGoal { reach, budget, ..WalkGoal::nearest(query, self.graph.space, ef) }, meter).await?;

        let hosts = nodes.iter().take_while(|host| host.distance() <= of_hosts);
        let waiting = self.waiting.iter().map(|number| (number, None));
        let mut found = FoundDocuments { query, filter, seen: SeenNumbers::default() };
        let mut by_number = BinaryHeap::new();
        for (number, known) in hosts.flat_map(|host| self.with_twins(*host)).chain(waiting) {
            if let Some(hit) = found.of_node(self, number, known, meter).await.filter(|hit| hit.distance <= radius) {
                by_number.push(Reverse((hit.document, hit.distance.to_bits())));
            }
            if by_number.len() > MOST_VISITS {
                return None;
            }
        }
        let mut hits = Vec::with_capacity(by_number.len());
        while let Some(Reverse((document, distance))) = by_number.pop() {
            hits.push(VectorHit { document, distance: f64::from_bits(distance) });
            meter.spend(HEAP_UNITS).await;
        }
        Some(hits)
    }

    /// A host with its distance, and then its twins.
    fn with_twins(&self, host: AtDistance) -> impl Iterator<Item = (u32, Option<f64>)> {
        std::iter::successors(Some((host.number, Some(host.distance()))), |(number, _)| {
            Some((self.graph.nodes[*number].next_twin, None)).filter(|(twin, _)| *twin != NONE)
        })
    }

    /// How many nodes a walk may visit. `None` if a scan is better.
    fn budget_of_walk(&self, ef: usize, filter: Option<&RoaringBitmap>, policy: HybridPolicy) -> Option<usize> {
        if self.vectors <= self.scanned_up_to || ef >= self.vectors.min(MOST_VISITS) || policy == HybridPolicy::AdHoc {
            return None;
        }
        let (vectors, documents) = (self.vectors as f64, self.documents.len() as f64);
        let share = filter.map_or(1.0, |filter| (filter.len() as f64 / documents).min(1.0));
        let scan = share * vectors;
        // A walk measures about M nodes for each that it keeps, and those that pass are so much rarer.
        let walk = (ef * self.graph.settings.m) as f64 / share + self.waiting.len() as f64;
        let walks = match policy {
            HybridPolicy::Batches => share > 0.0,
            _ => scan > walk.max(self.scanned_up_to as f64),
        };
        let budget = if policy == HybridPolicy::Batches { vectors } else { scan };
        walks.then_some((budget as usize).min(MOST_VISITS))
    }

    /// `None` if the graph is empty, or the walk has given up.
    async fn walk(&self, goal: &WalkGoal<'_>, meter: &mut SearchMeter) -> Option<Vec<AtDistance>> {
        let start = self.graph.descend(goal, 0, meter).await?;
        self.graph.walk(goal, &[start], 0, meter).await
    }

    /// Measures all documents that pass, ascending by their numbers.
    async fn scan(
        &self,
        query: &Vector,
        filter: Option<&RoaringBitmap>,
        mut each: impl FnMut(VectorHit),
        meter: &mut SearchMeter,
    ) {
        let (listed, filter) = match filter {
            Some(filter) if filter.len() <= self.documents.len() => (filter, None),
            _ => (&self.documents, filter),
        };
        for document in listed {
            meter.spend(2).await;
            if meter.is_overdue() {
                return;
            } else if passes(filter, document)
                && let Some(distance) = self.distance_of(document, query, meter).await
            {
                each(VectorHit { document, distance });
            }
        }
    }
}
