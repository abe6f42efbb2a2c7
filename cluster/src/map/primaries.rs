//! Which replica is the primary of a shard, under [`ReplicationMode::Log`].
//!
//! The primary is always a complete replica of the old set. Each naming begins a new *term*, in which the named replica
//! must first be promoted. So naming one is always safe: a bad choice only costs time.

use super::{Map, Placement, ReplicationMode};
use crate::ids::NodeNo;

impl Map {
    /// The same map under the replicated log. Each shard's first complete replica becomes its primary.
    #[doc(hidden)]
    #[must_use]
    pub fn with_log(mut self) -> Map {
        self.replication = ReplicationMode::Log;
        for shard in 0..self.placements.len() {
            self.placements[shard].primary = self.placements[shard].replicas[0].node;
            self.begin_term(shard);
        }
        self
    }

    fn can_be_primary(&self, placement: &Placement, node: NodeNo) -> bool {
        placement.replicas.iter().any(|r| r.node == node && !r.filling)
            && self.member(node).is_some_and(|member| !member.is_over())
    }

    /// The present primary, or else the first replica that can be one. A replica that leaves the set comes last.
    fn choose_primary(&self, placement: &Placement) -> Option<NodeNo> {
        let staying = placement.replicas.iter().map(|r| r.node).filter(|&node| placement.leaving != Some(node));
        // A gathered generation needs the same choice in all shards.
        let gathers = self.sequence.is_wanted && !self.has_more_nodes_than_copies();
        let lowest = staying.clone().filter(|&node| gathers && self.can_be_primary(placement, node));
        let mut all = std::iter::once(placement.primary).chain(lowest.min()).chain(staying).chain(placement.leaving);
        all.find(|&node| self.can_be_primary(placement, node))
    }

    /// Returns false if that node is the primary already, or cannot be.
    pub(super) fn name_primary(&mut self, shard: usize, node: NodeNo) -> bool {
        let is_news = self.placements[shard].primary != node && self.can_be_primary(&self.placements[shard], node);
        if is_news {
            self.placements[shard].primary = node;
            self.begin_term(shard);
        }
        is_news
    }

    /// Begins a term, with the same primary if it can stay.
    pub(super) fn begin_term(&mut self, shard: usize) {
        if self.replication == ReplicationMode::Log {
            let chosen = self.choose_primary(&self.placements[shard]);
            // The tag is replaced when the map gets its id.
            let placement = &mut self.placements[shard];
            (placement.primary, placement.term_tag) = (chosen.unwrap_or(placement.primary), 1);
            (placement.epoch, placement.primary_epoch) = (self.epoch, self.epoch);
        }
    }

    /// Replaces each primary whose incarnation has ended, or whose replica has left the set.
    pub(super) fn settle_primaries(&mut self) {
        if self.replication == ReplicationMode::Log {
            for shard in 0..self.placements.len() {
                if let Some(node) = self.choose_primary(&self.placements[shard]) {
                    self.name_primary(shard, node);
                }
            }
        }
    }
}
