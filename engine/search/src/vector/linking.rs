//! Which links a node gets when it enters the graph, and which replace them when it leaves.
//!
//! Both may pause anywhere, because nothing reads the graph until they have ended.

use super::chunks::SeenNumbers;
use super::graph::{NONE, VectorGraph, WalkGoal};
use super::hits::AtDistance;
use crate::SearchMeter;

const MOST_LAYERS: usize = 16;

/// A repair looks at so many nodes at most for links to the node that leaves.
const MOST_SEARCHED: usize = 2048;

impl VectorGraph {
    /// Puts a node into the graph, or behind an equal one. The random `lot` decides its height.
    pub(super) async fn link(&mut self, number: u32, mut lot: u64, meter: &mut SearchMeter) {
        let (m, mut height) = (self.settings.m, 1);
        while height < MOST_LAYERS && lot.is_multiple_of(m as u64) {
            (lot, height) = (lot / m as u64, height + 1);
        }

        let vector = &self.nodes[number].vector;
        let goal = WalkGoal::nearest(vector, self.space.of_links(), self.settings.ef_construction.max(m));
        let mut near = Vec::from_iter(self.descend(&goal, height - 1, meter).await);
        let mut chosen = Vec::new();
        for layer in (0..height.min(self.height())).rev() {
            near = self.walk(&goal, &near, layer, meter).await.expect("a walk without a budget does not give up");
            for found in &near {
                if self.space.are_twins(vector, &self.nodes[found.number].vector, found.distance()) {
                    return self.add_twin(found.number, number);
                }
                meter.spend(1).await;
            }
            chosen.push((layer, self.diverse(&near, m, meter).await));
        }

        self.raise(number, height);
        for (layer, links) in chosen {
            self.set_links(number, layer, &links);
            for neighbour in links {
                self.connect(neighbour, number, layer, meter).await;
            }
        }
    }

    fn add_twin(&mut self, host: u32, twin: u32) {
        let next = std::mem::replace(&mut self.nodes[host].next_twin, twin);
        (self.nodes[twin].previous_twin, self.nodes[twin].next_twin) = (host, next);
        if next != NONE {
            self.nodes[next].previous_twin = twin;
        }
    }

    /// Takes a twin out of its list. Returns the twin or the host in front of it.
    pub(super) fn remove_twin(&mut self, twin: u32) -> u32 {
        let (previous, next) = (self.nodes[twin].previous_twin, self.nodes[twin].next_twin);
        self.nodes[previous].next_twin = next;
        if next != NONE {
            self.nodes[next].previous_twin = previous;
        }
        previous
    }

    /// Chooses links in different directions among ascending candidates: none to which a chosen one is nearer.
    async fn diverse(&self, candidates: &[AtDistance], most: usize, meter: &mut SearchMeter) -> Vec<u32> {
        let mut chosen = Vec::with_capacity(most);
        'candidates: for candidate in candidates {
            for earlier in &chosen {
                meter.spend(self.space.units()).await;
                if self.measure(candidate.number, *earlier).distance() < candidate.distance() {
                    continue 'candidates;
                }
            }
            chosen.push(candidate.number);
            if chosen.len() == most {
                break;
            }
        }
        chosen
    }

    /// Adds a link. A node without room chooses anew among all its links, and may do without the new one.
    async fn connect(&mut self, from: u32, to: u32, layer: usize, meter: &mut SearchMeter) {
        let mut links = Vec::with_capacity(self.room(layer) + 1);
        links.extend(self.links(from, layer).iter().filter(|link| **link != to));
        links.push(to);
        meter.spend(8 + links.len()).await;
        if links.len() > self.room(layer) {
            links.retain(|link| self.in_layer(*link, layer).is_some());
        }
        if links.len() > self.room(layer) {
            let mut candidates = self.measure_all(from, &links, meter).await;
            candidates.sort_unstable();
            links = self.diverse(&candidates, self.room(layer), meter).await;
        }
        self.set_links(from, layer, &links);
    }

    #[inline]
    fn measure(&self, from: u32, to: u32) -> AtDistance {
        AtDistance::new(self.space.of_links().distance(&self.nodes[from].vector, &self.nodes[to].vector), to)
    }

    async fn measure_all(&self, from: u32, others: &[u32], meter: &mut SearchMeter) -> Vec<AtDistance> {
        let mut measured = Vec::with_capacity(others.len());
        for other in others {
            measured.push(self.measure(from, *other));
            meter.spend(self.space.units()).await;
        }
        measured
    }

    /// Takes a node out of the graph, and frees it. Each node that loses a link from or to it gets another.
    pub(super) async fn unlink(&mut self, leaving: u32, meter: &mut SearchMeter) {
        for layer in 0..usize::from(self.nodes[leaving].height) {
            let mut targets = self.links(leaving, layer).to_vec();
            targets.retain(|target| self.in_layer(*target, layer).is_some());
            let sources = self.sources(leaving, &targets, layer, meter).await;
            let around = self.measure_all(leaving, &targets, meter).await;

            for source in sources {
                let mut links = self.links(source, layer).to_vec();
                links.retain(|link| *link != leaving);
                let stand_in = self.stand_in(source, &around, |other| !links.contains(&other), meter).await;
                links.extend(stand_in);
                self.set_links(source, layer, &links);
                targets.retain(|target| Some(*target) != stand_in);
            }
            for target in targets {
                let lacks_link = |other| !self.links(other, layer).contains(&target);
                if let Some(source) = self.stand_in(target, &around, lacks_link, meter).await {
                    self.connect(source, target, layer, meter).await;
                }
            }
        }
        self.release(leaving, meter).await;
    }

    /// The nodes with a link to `leaving` that are at most two links away from it. Those are nearly all.
    async fn sources(&self, leaving: u32, targets: &[u32], layer: usize, meter: &mut SearchMeter) -> Vec<u32> {
        let mut seen = SeenNumbers::default();
        seen.insert(leaving);
        let mut sources = Vec::new();
        let second = targets.iter().flat_map(|target| self.links(*target, layer));
        let mut searched = 0;
        for number in targets.iter().chain(second) {
            meter.spend(1).await;
            if !seen.insert(*number) || self.in_layer(*number, layer).is_none() {
                continue;
            }
            if self.links(*number, layer).contains(&leaving) {
                sources.push(*number);
            }
            meter.spend(8 + self.room(layer) / 16).await;
            searched += 1;
            if searched == MOST_SEARCHED {
                break;
            }
        }
        sources
    }

    /// The node that takes the place of a leaving one for `bereft`, among those `around` the leaving one.
    ///
    /// It is the nearest, but those on the side of the leaving node come first. Otherwise a link between two clusters
    /// would be replaced by one within a cluster.
    async fn stand_in(
        &self,
        bereft: u32,
        around: &[AtDistance],
        is_new: impl Fn(u32) -> bool,
        meter: &mut SearchMeter,
    ) -> Option<u32> {
        let mut best = None;
        for other in around {
            meter.spend(self.space.units() + self.settings.m / 8).await;
            if other.number != bereft && is_new(other.number) {
                let found = self.measure(bereft, other.number);
                let rank = (found.distance() < other.distance(), found);
                best = Some(best.map_or(rank, |best| rank.min(best)));
            }
        }
        best.map(|(_, found)| found.number)
    }
}
