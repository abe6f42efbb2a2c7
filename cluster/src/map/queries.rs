//! The questions to a map whose answers do not depend on the replication mode.

use std::net::SocketAddr;

use gridkv_engine::hash::ShardId;

use super::{Map, Member, Placement, Replica, Stage, Standing};
use crate::ids::{NodeId, NodeNo};

impl Placement {
    /// The set for reads.
    pub fn read_set(&self) -> Vec<Replica> {
        if self.stage == Stage::ReadNew { self.new_set() } else { self.replicas.clone() }
    }

    /// The set after the move: the old one with `joining`, without `leaving`.
    pub fn new_set(&self) -> Vec<Replica> {
        let mut set = self.replicas.clone();
        match (self.leaving.and_then(|node| set.iter().position(|r| r.node == node)), self.joining) {
            // The joining node takes the position of the leaving one.
            (Some(at), Some(node)) => set[at] = Replica { node, filling: false },
            (Some(at), None) => drop(set.remove(at)),
            (None, Some(node)) => set.push(Replica { node, filling: false }),
            (None, None) => {}
        }
        set
    }

    /// Whether `node` holds a copy, or will hold one.
    pub fn names(&self, node: NodeNo) -> bool {
        self.joining == Some(node) || self.replicas.iter().any(|r| r.node == node)
    }

    /// All nodes that writes go to, each once.
    pub fn written(&self) -> impl Iterator<Item = NodeNo> + '_ {
        self.replicas.iter().map(|r| r.node).chain(self.joining)
    }

    /// Whether `node` still lacks some data, because it is being filled as a replica or for a move.
    pub fn is_filling(&self, node: NodeNo) -> bool {
        self.stage == Stage::WriteBoth && self.joining == Some(node)
            || self.replicas.iter().any(|r| r.node == node && r.filling)
    }

    /// Whether `node` must take over what the others hold: the set gets smaller, and `node` stays in it.
    pub fn is_merging(&self, node: NodeNo) -> bool {
        let stays = |r: &Replica| r.node == node && !r.filling && self.leaving != Some(node);
        self.stage == Stage::WriteBoth && self.joining.is_none() && self.replicas.iter().any(stays)
    }

    /// Whether `node` may answer reads.
    pub fn is_readable(&self, node: NodeNo) -> bool {
        match self.stage {
            Stage::ReadNew => self.new_set().iter().any(|r| r.node == node && !r.filling),
            _ => self.replicas.iter().any(|r| r.node == node && !r.filling),
        }
    }
}

impl Map {
    /// Whether the members keep their data over restarts. All of them do, or none.
    pub fn is_on_disk(&self) -> bool {
        self.members.first().is_some_and(|member| member.about.storage.lasts())
    }

    /// The incarnation with that number.
    pub fn member(&self, no: NodeNo) -> Option<&Member> {
        self.members.binary_search_by_key(&no, |m| m.no).ok().map(|at| &self.members[at])
    }

    /// The current incarnation of a node.
    pub fn life_of(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().rev().find(|m| m.about.id == id && !m.is_over())
    }

    /// Whether a node that answers at the address `at` may be there. It may not if the address is another
    /// member's, and this incarnation of the node is known to listen elsewhere: somebody has redirected the
    /// connection.
    ///
    /// A node that was started again may have moved to the address of another one, and a new node may take it
    /// over.
    pub fn may_answer(&self, at: SocketAddr, id: NodeId, boot: u64) -> bool {
        let is_elsewhere = self.present().any(|m| m.about.id == id && m.about.boot == boot && m.about.peer != at);
        !is_elsewhere || !self.present().any(|m| m.about.peer == at)
    }

    /// The latest incarnation of a node that the map still names. It may be over. The next one needs a greater boot
    /// number.
    pub fn last_life_of(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().filter(|m| m.about.id == id).max_by_key(|m| m.about.boot)
    }

    /// The seat of a node, if it ever was a member.
    pub fn seat_of(&self, id: NodeId) -> Option<NodeNo> {
        self.last_life_of(id).map(|m| m.seat)
    }

    /// Whether a node is the only voter. Then every value that it has accepted is chosen, or will be.
    pub fn votes_alone(&self, id: NodeId) -> bool {
        self.next_voters.is_empty() && self.seat_of(id).is_some_and(|seat| self.voters == [seat])
    }

    /// The current incarnation of the node with that seat.
    pub fn seated(&self, seat: NodeNo) -> Option<&Member> {
        self.members.iter().rev().find(|m| m.seat == seat && !m.is_over())
    }

    /// The latest incarnation of the node with that seat. It may be over.
    pub fn last_seated(&self, seat: NodeNo) -> Option<&Member> {
        self.members.iter().filter(|m| m.seat == seat).max_by_key(|m| m.about.boot)
    }

    /// How many more votes than a majority a group of seats has among the current incarnations that `counts` accepts.
    /// `None` if they are no majority.
    pub fn spare_votes(&self, group: &[NodeNo], counts: impl Fn(NodeNo) -> bool) -> Option<usize> {
        let votes = |seat: &&NodeNo| self.seated(**seat).is_some_and(|m| counts(m.no));
        group.iter().filter(votes).count().checked_sub(group.len() / 2 + 1)
    }

    /// Whether the incarnations that `counts` accepts can change the map: they are a majority of each group of voters.
    pub fn is_majority(&self, counts: impl Fn(NodeNo) -> bool) -> bool {
        let mut groups = [&self.voters, &self.next_voters].into_iter().filter(|group| !group.is_empty());
        groups.all(|group| self.spare_votes(group, &counts).is_some())
    }

    /// The replicas of a shard.
    pub fn placement(&self, shard: ShardId) -> &Placement {
        &self.placements[shard.index()]
    }

    /// Members whose incarnation has not ended: up or draining.
    pub fn present(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|m| !m.is_over())
    }

    /// Members that may still have their data: the present ones, and on disk those that are away.
    pub fn remembering(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|m| !m.is_over() || m.standing == Standing::Away && self.is_on_disk())
    }
}
