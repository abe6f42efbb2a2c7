//! The vectors of an index as numbered nodes, and the walk along their links. `linking` makes the links.
//!
//! The graph is that of Malkov and Yashunin, "Efficient and robust approximate nearest neighbor search using
//! Hierarchical Navigable Small World graphs": each layer has about one in M of the nodes of the layer below.
//!
//! - Links have one direction, and no node knows all links to it. So a link may outlive its target. It counts only
//!   while a node of that number is in that layer; if that is a new node, the link is a harmless detour.
//! - Of equal vectors only one, their *host*, is in the graph. The others are its *twins*, in a list behind it.
//!   Otherwise they would fill each other's links, and no walk could leave them.

use super::chunks::{ChunkedArray, SeenNumbers};
use super::distance::{Vector, VectorSpace};
use super::hits::{AtDistance, HEAP_UNITS, ascending};
use super::schema::HnswSettings;
use crate::SearchMeter;
use prefetch_index::prefetch_index;
use roaring::RoaringBitmap;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// No node, or no document.
pub(super) const NONE: u32 = u32::MAX;

/// So many vectors are on their way from memory while one is measured, each with at most so many bytes.
const FETCHED_AHEAD: usize = 2;
const FETCHED_BYTES: usize = 2048;

/// One vector of one document. It fills a cache line.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct VectorNode {
    /// Empty while the node is free.
    pub(super) vector: Vector,
    /// For each layer from the lowest: the number of its links, and room for 2 M in the lowest and M in the others.
    links: Box<[u32]>,
    /// `NONE` if the node is masked or free.
    pub(super) document: u32,
    /// The next node of the same document.
    pub(super) sibling: u32,
    /// The first twin of a host, or the next one of a twin.
    pub(super) next_twin: u32,
    /// The twin or the host in front of a twin. `NONE` for all other nodes.
    pub(super) previous_twin: u32,
    /// The number of layers that have it; 0 unless it is in the graph.
    pub(super) height: u8,
}

impl VectorNode {
    fn new(vector: Vector, document: u32, sibling: u32) -> VectorNode {
        VectorNode { vector, links: Box::default(), document, sibling, next_twin: NONE, previous_twin: NONE, height: 0 }
    }

    fn heap_bytes(&self) -> usize {
        self.vector.as_bytes().len().next_multiple_of(16) + size_of_val(&*self.links).next_multiple_of(16)
    }
}

/// What a walk through one layer looks for.
pub(super) struct WalkGoal<'a> {
    pub(super) query: &'a Vector,
    pub(super) space: VectorSpace,
    /// It keeps so many nodes, and ends when no link leads to a nearer one.
    pub(super) ef: usize,
    /// It also keeps all nodes within this distance, which do not count for `ef`.
    pub(super) reach: f64,
    /// If set, it keeps only nodes that have such a document, or a twin with one. It passes through the others.
    pub(super) documents: Option<&'a dyn Fn(u32) -> bool>,
    /// It gives up after so many nodes.
    pub(super) budget: usize,
}

impl<'a> WalkGoal<'a> {
    /// The `ef` nearest nodes, whatever they cost.
    pub(super) fn nearest(query: &'a Vector, space: VectorSpace, ef: usize) -> WalkGoal<'a> {
        WalkGoal { query, space, ef, reach: f64::NEG_INFINITY, documents: None, budget: usize::MAX }
    }

    #[inline]
    fn measure(&self, graph: &VectorGraph, number: u32) -> AtDistance {
        AtDistance::new(self.space.distance(self.query, &graph.nodes[number].vector), number)
    }
}

#[derive(Debug)]
pub(super) struct VectorGraph {
    pub(super) space: VectorSpace,
    pub(super) settings: HnswSettings,
    /// The last one is not free.
    pub(super) nodes: ChunkedArray<VectorNode>,
    free: RoaringBitmap,
    /// The nodes of the graph, by their height less one. The last set is not empty.
    by_height: Vec<RoaringBitmap>,
    /// What the nodes point to.
    heap_bytes: usize,
}

impl VectorGraph {
    pub(super) fn new(space: VectorSpace, settings: HnswSettings) -> VectorGraph {
        let settings = HnswSettings { m: settings.m.max(2), ..settings };
        let (nodes, free) = (ChunkedArray::new(), RoaringBitmap::new());
        VectorGraph { space, settings, nodes, free, by_height: Vec::new(), heap_bytes: 0 }
    }

    /// A node is in at most two bitmaps, here and in the index, with at most two bytes in each.
    pub(super) fn memory_bytes(&self) -> usize {
        self.nodes.memory_bytes() + self.heap_bytes + 4 * self.nodes.len()
    }

    /// Makes a node outside the graph. It takes the lowest free number, so that the highest ones fall out of use.
    pub(super) fn add(&mut self, vector: Vector, document: u32, sibling: u32) -> u32 {
        let node = VectorNode::new(vector, document, sibling);
        self.heap_bytes += node.heap_bytes();
        if let Some(number) = self.free.min() {
            self.free.remove(number);
            self.nodes[number] = node;
            return number;
        }
        self.nodes.push(node);
        u32::try_from(self.nodes.len() - 1).expect("the memory of a core holds fewer than 2³² nodes")
    }

    /// Frees a node, and takes it out of the graph if it is there.
    pub(super) async fn release(&mut self, number: u32, meter: &mut SearchMeter) {
        let node = std::mem::replace(&mut self.nodes[number], VectorNode::new(Vector::default(), NONE, NONE));
        self.heap_bytes -= node.heap_bytes();
        if node.height > 0 {
            self.by_height[usize::from(node.height) - 1].remove(number);
            while self.by_height.pop_if(|nodes| nodes.is_empty()).is_some() {}
        }
        self.free.insert(number);
        meter.spend(16).await;
        while self.nodes.len().checked_sub(1).is_some_and(|last| self.free.remove(last as u32)) {
            self.nodes.pop();
            meter.spend(4).await;
        }
    }

    pub(super) async fn shed(&mut self, meter: &mut SearchMeter) {
        while let Some(node) = self.nodes.pop() {
            self.heap_bytes -= node.heap_bytes();
            meter.spend(8 + self.space.units()).await;
        }
        *self = VectorGraph::new(self.space, self.settings);
    }

    /// Puts a node into so many layers, without links.
    pub(super) fn raise(&mut self, number: u32, height: usize) {
        let words = self.start_of(height);
        let node = &mut self.nodes[number];
        self.heap_bytes -= node.heap_bytes();
        (node.links, node.height) = (vec![0; words].into(), height as u8);
        self.heap_bytes += node.heap_bytes();
        if self.by_height.len() < height {
            self.by_height.resize(height, RoaringBitmap::new());
        }
        self.by_height[height - 1].insert(number);
    }

    /// The number of layers.
    pub(super) fn height(&self) -> usize {
        self.by_height.len()
    }

    /// The most links of a node in this layer.
    pub(super) fn room(&self, layer: usize) -> usize {
        if layer == 0 { 2 * self.settings.m } else { self.settings.m }
    }

    #[inline]
    fn start_of(&self, layer: usize) -> usize {
        if layer == 0 { 0 } else { self.settings.m + layer * (self.settings.m + 1) }
    }

    /// The links of a node of this layer. Some may lead to no node of the layer.
    #[inline]
    pub(super) fn links(&self, number: u32, layer: usize) -> &[u32] {
        let words = &self.nodes[number].links[self.start_of(layer)..];
        &words[1..=words[0] as usize]
    }

    pub(super) fn set_links(&mut self, number: u32, layer: usize, links: &[u32]) {
        assert!(links.len() <= self.room(layer));
        let start = self.start_of(layer);
        let words = &mut self.nodes[number].links[start..];
        words[0] = links.len() as u32;
        words[1..=links.len()].copy_from_slice(links);
    }

    /// The node, if this layer has it.
    #[inline]
    pub(super) fn in_layer(&self, number: u32, layer: usize) -> Option<&VectorNode> {
        self.nodes.get(number).filter(|node| usize::from(node.height) > layer)
    }

    /// Where a walk through this layer begins: the nearest node found in those above. `None` if the graph is empty.
    pub(super) async fn descend(
        &self,
        goal: &WalkGoal<'_>,
        layer: usize,
        meter: &mut SearchMeter,
    ) -> Option<AtDistance> {
        let greedy = WalkGoal::nearest(goal.query, goal.space, 1);
        let mut nearest = goal.measure(self, self.by_height.last()?.min()?);
        for layer in (layer + 1..self.height()).rev() {
            nearest = self.walk(&greedy, &[nearest], layer, meter).await?[0];
        }
        Some(nearest)
    }

    /// The nodes that a walk from `starts` keeps, the nearest first. `None` if it has given up.
    pub(super) async fn walk(
        &self,
        goal: &WalkGoal<'_>,
        starts: &[AtDistance],
        layer: usize,
        meter: &mut SearchMeter,
    ) -> Option<Vec<AtDistance>> {
        let units = self.space.units();
        let mut seen = SeenNumbers::default();
        let mut kept = BinaryHeap::<AtDistance>::with_capacity(goal.ef.min(4096) + 1);
        let mut frontier = BinaryHeap::with_capacity(2 * kept.capacity());
        let mut fresh = Vec::with_capacity(self.room(layer));
        let mut measured = starts.to_vec();
        measured.retain(|start| seen.insert(start.number));
        let (mut bound, mut visits, mut within_reach) = (None, 0, 0);
        loop {
            for found in measured.drain(..) {
                // A tie with the last node is not followed, or a plateau of equal distances would be walked whole.
                if bound.is_some_and(|bound| found.distance() >= bound) {
                    continue;
                }
                frontier.push(Reverse(found));
                if let Some(passes) = goal.documents {
                    let mut next = found.number;
                    while next != NONE && (self.nodes[next].document == NONE || !passes(self.nodes[next].document)) {
                        (next, visits) = (self.nodes[next].next_twin, visits + 1);
                        meter.spend(4).await;
                    }
                    if next == NONE {
                        continue;
                    }
                }
                kept.push(found);
                within_reach += usize::from(found.distance() <= goal.reach);
                if kept.len() > goal.ef + within_reach {
                    kept.pop();
                }
                bound = kept.peek().filter(|_| kept.len() == goal.ef + within_reach).map(|last| last.distance());
                meter.spend(2 * HEAP_UNITS).await;
            }

            let next = frontier.pop().filter(|next| bound.is_none_or(|bound| next.0.distance() <= bound));
            let Some(Reverse(next)) = next else { return Some(ascending(kept, meter).await) };
            fresh.clear();
            let links = self.links(next.number, layer);
            fresh.extend(links.iter().copied().filter(|link| seen.insert(*link)));
            fresh.retain(|link| self.in_layer(*link, layer).is_some());
            meter.spend(HEAP_UNITS + links.len()).await;
            visits += fresh.len();
            if visits > goal.budget {
                return None;
            }
            fresh.iter().take(FETCHED_AHEAD).for_each(|number| self.prefetch(*number));
            for (nth, number) in fresh.iter().enumerate() {
                match fresh.get(nth + FETCHED_AHEAD) {
                    Some(later) => self.prefetch(*later),
                    None if nth + 1 == fresh.len() => {
                        frontier.peek().inspect(|next| prefetch_index(&self.nodes[next.0.number].links, 0));
                    }
                    None => {}
                }
                measured.push(goal.measure(self, *number));
                meter.spend(units).await;
            }
        }
    }

    /// Has the CPU load the start of a node's vector, while it measures others.
    #[inline]
    fn prefetch(&self, number: u32) {
        let bytes = self.nodes[number].vector.as_bytes();
        (0..bytes.len().min(FETCHED_BYTES)).step_by(64).for_each(|at| prefetch_index(bytes, at));
    }
}
