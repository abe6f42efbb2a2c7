//! The map with exactly the fields of cluster version 6. These types never change.
//!
//! - They are the archive of that version, with which every encoded map begins (`bytes`).
//! - Applications know them as `gridkv::cluster::{Map, Placement}`, and may build them field by field.
//!
//! No node acts on them: it works with [`Map`], which may gain fields.

use std::collections::BTreeSet;

use rkyv::{Archive, Deserialize, Serialize};

use super::{
    Candidate, LEADERLESS_VERSION, Map, MapChange, MapRefusal, Member, ModeSwitch, Placement, Quorums, Replica,
    ReplicationMode, Stage,
};
use crate::ids::NodeNo;

/// The nodes of a cluster, and which of them hold each shard.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReleasedMap {
    /// The cluster's random number, made when it was created.
    pub cluster: u64,
    /// The number of the map: each change adds one.
    pub epoch: u64,
    /// Seed of the key hash.
    pub seed: u64,
    /// Number of copies, and of replies that are needed.
    pub quorums: Quorums,
    /// In the order of their numbers.
    pub members: Vec<Member>,
    /// Seats that vote on the map.
    pub voters: Vec<NodeNo>,
    /// While the voters change: seats that vote as well. Otherwise empty.
    pub next_voters: Vec<NodeNo>,
    /// The number of the next life. At 65,535 it stays, and numbers are given again.
    pub next_no: u16,
    /// By shard.
    pub placements: Vec<ReleasedPlacement>,
}

/// The replicas of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ReleasedPlacement {
    /// The map epoch of its last change: the *shard epoch* in every request.
    pub epoch: u64,
    /// The old set, or the only one. Its first replica orders conditional commands; under the replicated log, it is
    /// the primary.
    pub replicas: Vec<Replica>,
    /// The progress of a move.
    pub stage: Stage,
    /// The node that joins the set in this move.
    pub joining: Option<NodeNo>,
    /// The node that leaves the set in this move.
    pub leaving: Option<NodeNo>,
    /// How often data of this shard was accepted as lost.
    pub losses: u32,
}

impl Map {
    /// The fields of version 6, as they are.
    pub(super) fn fields_of_version_6(&self) -> ReleasedMap {
        let placement = |placement: &Placement| {
            let Placement { epoch, stage, joining, leaving, losses, .. } = *placement;
            ReleasedPlacement { epoch, replicas: placement.replicas.clone(), stage, joining, leaving, losses }
        };
        let Map { cluster, epoch, seed, quorums, next_no, .. } = *self;
        let (members, voters, next_voters) = (self.members.clone(), self.voters.clone(), self.next_voters.clone());
        let placements = self.placements.iter().map(placement).collect();
        ReleasedMap { cluster, epoch, seed, quorums, members, voters, next_voters, next_no, placements }
    }

    /// The map for applications. Each primary is the first of its replicas.
    pub fn released(&self) -> ReleasedMap {
        let mut map = self.fields_of_version_6();
        for (shown, placement) in map.placements.iter_mut().zip(&self.placements) {
            if let Some(at) = shown.replicas.iter().position(|replica| replica.node == placement.primary) {
                shown.replicas[..=at].rotate_right(1);
            }
        }
        map
    }

    /// The leaderless map of version 6 with these fields.
    pub(super) fn of_version_6(map: ReleasedMap) -> Map {
        let placement = |ReleasedPlacement { epoch, replicas, stage, joining, leaving, losses }| Placement {
            epoch,
            replicas,
            stage,
            joining,
            leaving,
            losses,
            primary: NodeNo(0),
            primary_epoch: 0,
            term_tag: 0,
            loss_epoch: 0,
        };
        let ReleasedMap { cluster, epoch, seed, quorums, members, voters, next_voters, next_no, placements } = map;
        Map {
            cluster,
            epoch,
            seed,
            quorums,
            members,
            voters,
            next_voters,
            next_no,
            placements: placements.into_iter().map(placement).collect(),
            replication: ReplicationMode::Leaderless,
            version: LEADERLESS_VERSION,
            switch: ModeSwitch::default(),
            following: None,
            returns: Default::default(),
            lineage: Default::default(),
            resting: Vec::new(),
            catalog: None,
            left_out: Vec::new(),
            databases: super::DEFAULT_DATABASES,
            sequence: Default::default(),
        }
    }
}

impl ReleasedPlacement {
    /// The node that orders conditional commands, if it has all data. Under the replicated log it is the primary,
    /// except in the last stage of a move that takes the primary's copy away.
    pub fn orderer(&self) -> Option<NodeNo> {
        self.first_if_complete()
    }
}

/// These follow the rules of a leaderless cluster.
impl ReleasedMap {
    fn leaderless(&self) -> Map {
        Map::of_version_6(self.clone())
    }

    /// The first map of a new cluster, in which the creator holds everything.
    #[doc(hidden)]
    pub fn create(cluster: u64, seed: u64, shards: u16, quorums: Quorums, creator: Candidate) -> ReleasedMap {
        Map::create(cluster, seed, shards, quorums, creator).released()
    }

    /// The lives that hold a complete copy of some shard. If any other life ends, no data is lost.
    pub fn holders(&self) -> BTreeSet<NodeNo> {
        self.leaderless().holders()
    }

    /// Number of shards that lose data if this life ends: it has a complete copy, and too few other complete
    /// copies are on lives accepted by `counts`.
    pub fn needing(&self, life: NodeNo, counts: impl Fn(NodeNo) -> bool) -> usize {
        self.leaderless().needing(life, counts)
    }

    /// Number of moving shards that, without this life, could not be served or could not finish their move.
    pub fn moving_with(&self, life: NodeNo, counts: impl Fn(NodeNo) -> bool) -> usize {
        self.leaderless().moving_with(life, counts)
    }

    /// Returns the map after a change.
    ///
    /// # Errors
    /// Why the change is refused.
    #[doc(hidden)]
    pub fn apply(&self, change: &MapChange) -> Result<ReleasedMap, MapRefusal> {
        self.leaderless().apply(change).map(|map| map.released())
    }

    /// Checks the invariants of the map.
    ///
    /// # Errors
    /// A description of the violation.
    pub fn check(&self) -> Result<(), String> {
        self.leaderless().check()
    }

    /// Serialises the map, in the format of cluster version 6.
    pub fn encode(&self) -> Vec<u8> {
        self.leaderless().encode()
    }

    /// Reads a map of any cluster version that this program speaks, from untrusted bytes.
    ///
    /// # Errors
    /// If they are not a map, or one that violates its invariants.
    pub fn decode(bytes: &[u8]) -> Result<ReleasedMap, String> {
        Map::decode(bytes).map(|map| map.released())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::Transition;
    use crate::map::testing::{step_all, three};

    #[test]
    fn a_leaderless_map_is_the_same_in_both_types() {
        let map = step_all(&three(), Transition::First { node: NodeNo(3) });
        assert_eq!(Map::of_version_6(map.released()), map);
        assert_eq!(map.released().encode(), map.encode());
    }

    #[test]
    fn applications_find_the_primary_first_and_the_bytes_keep_the_order() {
        let map = step_all(&three().with_log(), Transition::First { node: NodeNo(3) });
        let shown = &map.released().placements[0];
        assert_eq!((shown.orderer(), shown.written().map(|no| no.0).collect()), (Some(NodeNo(3)), vec![3, 1, 2]));
        assert_eq!(Map::decode(&map.encode()), Ok(map));
    }
}
