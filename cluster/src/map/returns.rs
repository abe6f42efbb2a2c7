//! What the map remembers for nodes that return with a disk, under the replicated log.
//!
//! Not here: what a returned copy is worth (the log), and when a node is given up (the planner).

use rkyv::{Archive, Deserialize, Serialize};

use super::{Candidate, Map, Member, NodeStorage, Placement, Standing};
use crate::ids::{NodeId, NodeNo};

/// Most nodes that may return after they were given up.
const MOST_REPLACED: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[doc(hidden)]
pub struct NodeReturns {
    /// Each member that has restarted, and its incarnation before. A directory that another incarnation has left is an
    /// old one.
    former: Vec<(NodeNo, NodeNo)>,
    /// Nodes that were given up while others had all their data. They may join again, and lose theirs.
    pub(super) replaced: Vec<NodeId>,
}

impl NodeReturns {
    /// The incarnation whose roles this one has taken over.
    pub fn former_incarnation(&self, incarnation: NodeNo) -> Option<NodeNo> {
        self.former.iter().find(|known| known.0 == incarnation).map(|known| known.1)
    }

    pub(super) fn note_replaced(&mut self, id: NodeId) {
        self.replaced.retain(|known| *known != id);
        self.replaced.drain(..self.replaced.len().saturating_sub(MOST_REPLACED - 1));
        self.replaced.push(id);
    }

    /// All incarnations that it names.
    pub(super) fn incarnations(&self) -> impl Iterator<Item = NodeNo> {
        self.former.iter().flat_map(|known| [known.0, known.1])
    }
}

impl Map {
    /// Whether the members keep their data on disk, and a bad disk is repaired from other copies.
    #[doc(hidden)]
    pub fn repairs_disks(&self) -> bool {
        self.is_on_disk() && self.has_log() && self.quorums.n > 1
    }

    /// The losses that were counted, in all shards.
    #[doc(hidden)]
    pub fn losses(&self) -> u64 {
        self.placements.iter().map(|placement| u64::from(placement.losses)).sum()
    }

    /// Whether each shard of an incarnation has a complete copy on another node.
    #[doc(hidden)]
    pub fn can_refill(&self, incarnation: NodeNo) -> bool {
        let is_other = |no: NodeNo| no != incarnation && self.member(no).is_some_and(|m| m.standing != Standing::Lost);
        let mut own = self.placements.iter().filter(|p| p.replicas.iter().any(|r| r.node == incarnation && !r.filling));
        self.repairs_disks() && own.all(|p| p.replicas.iter().any(|r| !r.filling && is_other(r.node)))
    }

    /// Whether a node returns to all roles of its `former` incarnation. One with an empty disk is filled, if that is
    /// possible.
    pub(super) fn inherits(&self, candidate: &Candidate, former: &Member) -> bool {
        let is_refilled = candidate.storage == NodeStorage::EmptyDisk && self.can_refill(former.no);
        self.is_on_disk() && former.standing != Standing::Lost && !is_refilled
    }

    /// Whether a counted loss must keep the replica that leaves the set. The others may have lost their ends, and
    /// every commit of the move has needed the old set. If too few of that set are left, the joining copy is as good.
    pub(super) fn needs_leaving_copy(&self, placement: &Placement) -> bool {
        let is_left = |no: NodeNo| self.member(no).is_some_and(|m| m.standing != Standing::Lost);
        let complete = || placement.replicas.iter().filter(|r| !r.filling && is_left(r.node));
        self.is_on_disk()
            && complete().any(|r| placement.leaving == Some(r.node))
            && complete().count() >= self.sources(placement.replicas.len())
    }

    /// Notes that `next` follows `former`.
    pub(super) fn note_return(&mut self, former: NodeNo, next: NodeNo) {
        if self.has_log() {
            self.returns.former.retain(|known| known.0 != former && self.members.iter().any(|m| m.no == known.0));
            self.returns.former.push((next, former));
        }
    }

    /// Lets an incarnation that is about to be given up return with its disk, if no shard needs it. Returns whether it
    /// may.
    pub(super) fn note_replaced(&mut self, incarnation: NodeNo) -> bool {
        let is_spare = |_: &&Member| self.repairs_disks() && self.needing(incarnation, |_| true) == 0;
        let Some(id) = self.member(incarnation).filter(is_spare).map(|member| member.about.id) else { return false };
        self.returns.note_replaced(id);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::testing::three;
    use crate::map::{MapChange, Replica};
    use crate::recorded::assert_recorded;

    fn on_disk() -> Map {
        let mut map = three().with_log();
        map.members.iter_mut().for_each(|member| member.about.storage = NodeStorage::UsedDisk);
        map
    }

    fn restarted(map: &Map, no: u16, storage: NodeStorage) -> MapChange {
        let about = map.member(NodeNo(no)).unwrap().about.clone();
        MapChange::Admit(Candidate { boot: about.boot + 1, storage, ..about })
    }

    fn has_everywhere(map: &Map, replica: Replica) -> bool {
        map.placements.iter().all(|placement| placement.replicas.contains(&replica))
    }

    #[test]
    fn a_node_returns_to_its_copies_and_an_empty_disk_is_filled() {
        let (map, node) = (on_disk(), NodeNo(4));
        let used = map.apply(&restarted(&map, 2, NodeStorage::UsedDisk)).unwrap();
        assert!(has_everywhere(&used, Replica { node, filling: false }));
        assert_eq!(used.returns.former_incarnation(node), Some(NodeNo(2)));
        assert_eq!(Map::decode(&used.encode()), Ok(used));

        let empty = map.apply(&restarted(&map, 2, NodeStorage::EmptyDisk)).unwrap();
        assert!(has_everywhere(&empty, Replica { node, filling: true }));
    }

    #[test]
    fn a_node_that_was_given_up_returns_with_its_disk_only_if_no_shard_has_needed_it() {
        let map = on_disk();
        let without_one = map.apply(&MapChange::Lose(NodeNo(2))).unwrap();
        let without_two = without_one.apply(&MapChange::Lose(NodeNo(3))).unwrap();
        assert!(without_two.apply(&restarted(&map, 2, NodeStorage::UsedDisk)).is_ok());
        assert!(without_two.apply(&restarted(&map, 3, NodeStorage::UsedDisk)).is_err());
    }

    #[test]
    fn the_number_of_copies_changes_only_under_the_log() {
        let quorums = on_disk().after(&MapChange::Replicas(5)).unwrap().quorums;
        assert_eq!((quorums.n, quorums.w, quorums.r), (5, 3, 3));
        assert_eq!(on_disk().after(&MapChange::Replicas(1)).unwrap().check(), Ok(()));
        assert!(on_disk().after(&MapChange::Replicas(8)).is_err());
        assert!(three().after(&MapChange::Replicas(3)).is_err());
    }

    #[test]
    fn returns_have_their_recorded_bytes() {
        let returns = NodeReturns { former: vec![(NodeNo(4), NodeNo(2))], replaced: vec![NodeId(9)] };
        assert_recorded("returns-7.txt", &[returns], |returns, to| {
            to.extend_from_slice(&rkyv::to_bytes::<rkyv::rancor::Error>(returns).unwrap());
        });
    }
}
