//! What a control plane starts with: its settings, and the data of former incarnations.

use std::net::SocketAddr;

use gridkv_engine::Millis;

use crate::ids::{NodeId, NodeNo};
use crate::map::{Candidate, Map, NodeStorage, ReplicationMode};
use crate::quorum::Quorums;
use crate::{membership, planner, register};

/// The settings of a new cluster.
#[derive(Clone, Copy, Debug)]
pub struct NewCluster {
    /// Its number: random, not 0.
    pub cluster: u64,
    /// Seed of the key hash.
    pub seed: u64,
    /// Number of shards.
    pub shards: u16,
    /// Number of copies, and quorums.
    pub quorums: Quorums,
    /// The mode.
    pub replication: ReplicationMode,
}

/// How a node gets into its cluster.
#[derive(Clone, Debug)]
pub enum Start {
    /// It founds a cluster.
    Found(NewCluster),
    /// It founds a cluster, unless members of one call its address: it may have been their first node.
    FoundOrReturn(NewCluster),
    /// It joins through one of these peer addresses.
    Join(Vec<SocketAddr>),
    /// It joins in the same way. If nobody knows a cluster, one of `expect` instances founds it
    /// ([`crate::founding`]).
    Agree {
        /// Peer addresses of some instances.
        seeds: Vec<SocketAddr>,
        /// Expected number of instances.
        expect: usize,
        /// The settings of the cluster, if this node founds it.
        new: NewCluster,
    },
}

impl Start {
    pub(super) fn seeds(&self) -> &[SocketAddr] {
        match self {
            Start::Found(_) | Start::FoundOrReturn(_) => &[],
            Start::Join(seeds) | Start::Agree { seeds, .. } => seeds,
        }
    }
}

/// The data of former incarnations in a node's directory.
#[derive(Clone, Debug, Default)]
pub struct Remembered {
    /// The last map that it adopted.
    pub map: Option<Map>,
    /// Its state as a voter.
    pub voter: register::AcceptorState,
}

/// The boot of a process whose directory knows an incarnation with the boot `last`; `None` if there is no higher
/// number.
///
/// It is the time, unless `last` is ahead of the clock. Then the time still has a part in it: a directory that is
/// restored twice must not begin the same incarnation twice.
#[doc(hidden)]
pub fn boot_after(last: u64, wall: Millis) -> Option<u64> {
    if wall > last { Some(wall) } else { last.checked_add(1 + wall % (1 << 14)) }
}

impl Remembered {
    /// A map of the node's cluster: the last one that it adopted, or else one that it has only voted for. The
    /// latter shows which cluster it is and which nodes to ask. But it may not be chosen, so nobody may act on it.
    pub fn known(&self) -> Option<Map> {
        self.map.clone().or_else(|| self.accepted())
    }

    /// The newer of the map that it adopted and the one that it voted for. A change is answered once the vote is
    /// stored.
    pub fn newest(&self) -> Option<Map> {
        self.accepted().into_iter().chain(self.map.clone()).max_by_key(|map| map.epoch)
    }

    /// The boot of the last incarnation of a node that these data know; 0 if they know none.
    pub(super) fn last_boot(&self, id: NodeId) -> u64 {
        let boot = |map: &Map| Some(map.last_life_of(id)?.about.boot);
        self.accepted().iter().chain(&self.map).filter_map(boot).max().unwrap_or(0)
    }

    /// The last map that it voted for.
    fn accepted(&self) -> Option<Map> {
        self.voter.accepted.as_ref().and_then(|(_, value)| Map::decode(value).ok())
    }

    /// Returns the data for a node that is one of `expect`. Returns nothing if its cluster never had more than
    /// half of them: that cluster has served nobody, and the others may have founded another one since. The data
    /// is kept if the node may not forget its vote, because others voted too.
    pub fn if_founded(self, expect: usize, id: NodeId) -> Remembered {
        let Some(newest) = self.newest() else { return self };
        let may_forget = newest.votes_alone(id) || self.voter.promised == register::Ballot::default();
        match may_forget && 2 * usize::from(newest.next_no - 1) <= expect {
            true => Remembered::default(),
            false => self,
        }
    }
}

/// The settings of a control plane.
#[derive(Clone, Debug)]
pub struct ControlSettings {
    /// How this node gets into its cluster.
    pub start: Start,
    /// This node's number of shards. It and a cluster with another number refuse each other.
    pub shards: u16,
    /// This node's entry for the map.
    pub about: Candidate,
    /// Times for the membership.
    pub membership: membership::MembershipSettings,
    /// Limits for the planner.
    pub planner: planner::PlannerSettings,
}

impl ControlSettings {
    /// Corrects these settings and the remembered map by what former incarnations have left. Returns
    /// [`Remembered::known`].
    pub(super) fn resume(&mut self, remembered: &mut Remembered) -> Option<Map> {
        if let Some(accepted) = remembered.accepted().filter(|map| map.votes_alone(self.about.id))
            && remembered.map.as_ref().is_none_or(|map| map.epoch < accepted.epoch)
        {
            // A value accepted by the only voter is chosen, or will be. The previous voter set has this voter as a
            // group of its own, so no other value can be chosen. The voters of an older map may be gone.
            remembered.map = Some(accepted);
        }
        let known = remembered.known();
        // No cluster admits a new node with data.
        let is_empty = |about: &Candidate| about.storage != NodeStorage::UsedDisk;
        // A node that has moved, or has served for longer, may only have got the address of another cluster's member.
        let has_just_founded = |map: &Map| match &map.members[..] {
            [only] => only.no == NodeNo(1) && only.about.peer == self.about.peer && is_empty(&only.about),
            _ => false,
        };
        if let Start::FoundOrReturn(new) = self.start
            && !known.as_ref().map_or(is_empty(&self.about), has_just_founded)
        {
            self.start = Start::Found(new);
        }
        if let (None, Some(voted)) = (&remembered.map, &known)
            && voted.epoch > 1
        {
            // The node stopped before its first map was on disk. The members in the map that it voted for know
            // which one was chosen.
            let seeds = self.start.seeds();
            let others = voted.present().map(|m| m.about.peer).filter(|peer| !seeds.contains(peer));
            self.start = Start::Join(seeds.iter().copied().chain(others).collect());
        }
        if let Some(last) = known.as_ref().and_then(|map| map.last_life_of(self.about.id)) {
            // The clock may have been ahead when the last incarnation began. A node with a directory already has such a
            // number there.
            self.about.boot = self.about.boot.max(last.about.boot + 1);
        }
        known
    }
}
