//! The replicas to which a primary has granted leases. Its commits wait for them, even for one that has left the set.
//!
//! Nothing revokes a grant. The primary only ceases to renew it, which is always safe.

use gridkv_engine::Millis;

use crate::ids::NodeNo;

#[derive(Clone, Debug, Default)]
pub(in crate::log) struct LeaseHolders {
    /// Each with the time until which commits wait for it.
    all: Vec<(NodeNo, Millis)>,
}

impl LeaseHolders {
    #[inline]
    pub(in crate::log) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    #[inline]
    pub(in crate::log) fn nodes(&self) -> impl Iterator<Item = NodeNo> {
        self.all.iter().map(|holder| holder.0)
    }

    /// Whether a record is on all of them once these nodes have it.
    #[inline]
    pub(in crate::log) fn are_among(&self, nodes: &[NodeNo]) -> bool {
        self.nodes().all(|holder| nodes.contains(&holder))
    }

    pub(in crate::log) fn add(&mut self, node: NodeNo, until: Millis) {
        self.all.retain(|holder| holder.0 != node);
        self.all.push((node, until));
    }

    /// Forgets these, which are given with their ends. Returns whether there were any.
    pub(in crate::log) fn remove(&mut self, has_ended: impl Fn(NodeNo, Millis) -> bool) -> bool {
        self.all.extract_if(.., |holder| has_ended(holder.0, holder.1)).count() > 0
    }
}
