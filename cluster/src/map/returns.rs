//! What the map remembers for nodes that return with a disk, under the replicated log.
//!
//! Not here: what a returned copy is worth (the log), and when a node is given up (the planner).

use rkyv::{Archive, Deserialize, Serialize};

use super::{Candidate, Map, Member, NodeStorage, Standing};
use crate::ids::{NodeId, NodeNo};

/// Most nodes that may return after they were given up.
const MOST_REPLACED: usize = 64;

/// See the file's head.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[doc(hidden)]
pub struct NodeReturns {
    /// Each member that has restarted, and its life before. A directory that another life has left is an old one.
    former: Vec<(NodeNo, NodeNo)>,
    /// Nodes that were given up while others had all their data. They may join again, and lose theirs.
    pub(super) replaced: Vec<NodeId>,
}

impl NodeReturns {
    /// The life whose roles this one has taken over.
    pub fn former_life(&self, life: NodeNo) -> Option<NodeNo> {
        self.former.iter().find(|known| known.0 == life).map(|known| known.1)
    }
}

impl Map {
    /// Whether the members keep their data on disk, and a bad disk is repaired from other copies.
    #[doc(hidden)]
    pub fn repairs_disks(&self) -> bool {
        self.is_on_disk() && self.has_log() && self.quorums.n > 1
    }

    /// Whether each shard of a life has a complete copy on another node.
    #[doc(hidden)]
    pub fn can_refill(&self, life: NodeNo) -> bool {
        let is_other = |no: NodeNo| no != life && self.member(no).is_some_and(|m| m.standing != Standing::Lost);
        let mut own = self.placements.iter().filter(|p| p.replicas.iter().any(|r| r.node == life && !r.filling));
        self.repairs_disks() && own.all(|p| p.replicas.iter().any(|r| !r.filling && is_other(r.node)))
    }

    /// Whether a node returns to all roles of its `former` life. One with an empty disk is filled, if that is possible.
    pub(super) fn inherits(&self, candidate: &Candidate, former: &Member) -> bool {
        let is_refilled = candidate.storage == NodeStorage::EmptyDisk && self.can_refill(former.no);
        self.is_on_disk() && former.standing != Standing::Lost && !is_refilled
    }

    /// Notes that `next` follows `former`.
    pub(super) fn note_return(&mut self, former: NodeNo, next: NodeNo) {
        if self.has_log() {
            self.returns.former.retain(|known| known.0 != former && self.members.iter().any(|m| m.no == known.0));
            self.returns.former.push((next, former));
        }
    }

    /// Lets a life that is about to be given up return with its disk, if no shard needs it. Returns whether it may.
    pub(super) fn note_replaced(&mut self, life: NodeNo) -> bool {
        let is_spare = |_: &&Member| self.repairs_disks() && self.needing(life, |_| true) == 0;
        let Some(id) = self.member(life).filter(is_spare).map(|member| member.about.id) else { return false };
        let replaced = &mut self.returns.replaced;
        replaced.retain(|known| *known != id);
        replaced.drain(..replaced.len().saturating_sub(MOST_REPLACED - 1));
        replaced.push(id);
        true
    }
}
