//! The map: the nodes of a cluster, and which of them hold each shard.
//!
//! A map is a value, numbered by its epoch. The register makes sure that all nodes agree on one map per epoch.
//! This file defines the map, and how one follows from another. The planner decides *when* to change it.
//!
//! ```text
//!              Begin{joining, leaving}          ReadNew                 Finish
//!   Normal ──────────────────────▶ WriteBoth ─────────────▶ ReadNew ─────────────▶ Normal (the new set)
//!     ▲  ▲                            │                        │
//!     │  └────────── Abort ───────────┴────────────────────────┘
//!     └── Replace{old, new}: the slot of an ended incarnation gets a filling replica; Filled{node} makes it count
//! ```
//!
//! **Incarnations.** A node that restarts has lost its memory, so for the map it is another replica, with a new number.
//! The slots of its former incarnation get a filling replica. The theory of quorums that forget: Michael, Ports,
//! Sharma, Szekeres, "Recovering Shared Objects Without Stable Storage", DISC 2017. Epochs do here what crash vectors
//! do there.
//!
//! **On disk** ([`Map::is_on_disk`]) a new incarnation takes every role of the former one as it is. The log finds out
//! what its copies are worth: `docs/internals/protocols/disks.md`.
//!
//! Invariants, checked by [`Map::check`]: no two members have one number; placements name only members; no set
//! has a node twice; a shard has at most one move; a placement's epoch is at most the map's; each change adds one
//! to the epoch, except a takeover and the end of a fork (`lineage`).
//!
//! Not here: how many replies are needed ([`crate::quorum`]), where shards should be (the planner).

// rkyv's derive copies the fields of enum variants without their docs.
#![allow(missing_docs)]

pub(crate) mod bytes;
mod catalog;
mod change;
mod lineage;
mod numbers;
mod primaries;
mod queries;
mod returns;
mod sequence;
mod sizes;
mod switching;
mod version;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::{NodeId, NodeNo};
#[doc(hidden)]
pub use catalog::{CatalogLog, CatalogRecord, CatalogStep};
pub use change::MapChange;
#[doc(hidden)]
pub use lineage::MapLineage;
#[doc(hidden)]
pub use returns::NodeReturns;
#[doc(hidden)]
pub use sequence::{ClusterSequence, GenerationStage, GenerationStep, LeftOutShard};
pub(crate) use sizes::majority;
#[cfg(test)]
pub(crate) use switching::testing as switch_testing;
pub use switching::{ModeSwitch, SwitchStage, SwitchStep};
pub(crate) use version::check_program;
pub use version::{HIGHEST_VERSION, OLDEST_VERSION};

/// Most members of a cluster.
pub const MAX_MEMBERS: usize = 1024;
/// Most copies of a shard.
pub const MAX_COPIES: usize = 7;
/// Longest name of a zone, in bytes.
pub const MAX_ZONE: usize = 64;
/// The default weight of a node.
pub const NORMAL_WEIGHT: u16 = 100;
/// What [`MapChange::TakeOver`] adds to the epoch, times the number of the incarnation. That is more than the former
/// voters can have added meanwhile, or another incarnation that has taken over.
pub const TAKEOVER_EPOCHS: u64 = 1_000_000;

/// The data that a node sends when it asks to be admitted.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Candidate {
    /// Its id, the same in all incarnations.
    pub id: NodeId,
    /// The number of this incarnation, greater than that of every earlier incarnation.
    pub boot: u64,
    /// Its address for peers: TCP links and gossip.
    pub peer: SocketAddr,
    /// Its address for clients.
    pub client: SocketAddr,
    /// The port that leads directly to its first core; those of the other cores follow. 0 if there are no such
    /// ports.
    pub core_ports: u16,
    /// Number of its cores, which divide the shards into contiguous ranges.
    pub cores: u16,
    /// Copies of a shard are spread over zones.
    pub zone: String,
    /// Its share of the shards, relative to the others'; 100 is normal.
    pub weight: u16,
    /// Where it keeps its data.
    pub storage: NodeStorage,
}

/// Where a node keeps its data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum NodeStorage {
    /// In memory.
    #[default]
    Memory,
    /// In memory, and in files that end with its process.
    Scratch,
    /// In files that outlast its process, and that were empty when this incarnation began.
    EmptyDisk,
    /// In such files, with data from before this incarnation.
    UsedDisk,
}

impl NodeStorage {
    /// Whether the data outlasts the process.
    pub fn lasts(self) -> bool {
        matches!(self, NodeStorage::EmptyDisk | NodeStorage::UsedDisk)
    }
}

/// The state of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Standing {
    /// It is a normal member.
    Up,
    /// Its shards are being moved away. It may be removed when it has none.
    Draining,
    /// This incarnation has ended: its memory is gone, or the cluster has decided to continue without it. It stays
    /// listed until nothing refers to it.
    Lost,
    /// This incarnation has ended too: the node has left, and will soon return as another incarnation. Its slots and
    /// its vote wait for that.
    Away,
}

/// One incarnation of a node.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Member {
    /// The number of this incarnation.
    pub no: NodeNo,
    /// The number of this node's first incarnation. It is the node's name as a voter, whose promises survive a restart.
    pub seat: NodeNo,
    /// The data that it sent.
    pub about: Candidate,
    /// Its state.
    pub standing: Standing,
}

/// A copy of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Replica {
    /// The incarnation that holds it.
    pub node: NodeNo,
    /// It does not have all data yet. It is written to, but never counted and never read.
    pub filling: bool,
}

/// The progress of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Stage {
    /// No move.
    Normal,
    /// Writes go to the old and the new set, reads to the old one. The joining replica is being filled.
    WriteBoth,
    /// Writes go to both sets, reads to the new one. If a node joins, reads ask the old set as well, so that the move
    /// can still be aborted.
    ReadNew,
}

/// The databases of a cluster that has not chosen another number.
const DEFAULT_DATABASES: u8 = gridkv_engine::database::Database::COUNT as u8;

/// The replicas of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The map epoch of its last change: the *shard epoch* in every request.
    pub epoch: u64,
    /// The old set, or the only one. Its first replica orders conditional commands.
    pub replicas: Vec<Replica>,
    /// The progress of a move.
    pub stage: Stage,
    /// The node that joins the set in this move.
    pub joining: Option<NodeNo>,
    /// The node that leaves the set in this move.
    pub leaving: Option<NodeNo>,
    /// How often data of this shard was accepted as lost.
    pub losses: u32,
    /// Under [`ReplicationMode::Log`], the replica that runs the shard's commands; 0 otherwise. It may be an
    /// incarnation that has ended, if no other has a complete copy.
    pub primary: NodeNo,
    /// The shard epoch in which it was named.
    pub primary_epoch: u64,
    /// The part of its [term](Placement::term) that tells maps of one epoch apart. A stored term may have none: 0.
    #[doc(hidden)]
    pub term_tag: u32,
    /// The epoch in which `losses` has last risen under the log; 0 if that is not known.
    #[doc(hidden)]
    pub loss_epoch: u64,
}

impl Member {
    /// Whether this incarnation has ended for the map, so that its copies no longer count.
    pub fn is_over(&self) -> bool {
        matches!(self.standing, Standing::Lost | Standing::Away)
    }
}

impl Placement {
    /// The node that orders conditional commands, if it has all data.
    pub fn orderer(&self) -> Option<NodeNo> {
        if self.primary != NodeNo(0) {
            return self.replicas.iter().find(|r| r.node == self.primary && !r.filling).map(|r| r.node);
        }
        let first = match self.stage {
            Stage::ReadNew => self.new_set().first().copied(),
            _ => self.replicas.first().copied(),
        };
        first.filter(|r| !r.filling).map(|r| r.node)
    }
}

/// How many copies a cluster keeps, and how many answers make a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Quorums {
    /// Copies of each shard, as soon as there are as many nodes.
    pub n: u8,
    /// Copies that must hold a write before it is acknowledged.
    pub w: u8,
    /// Replicas that must answer a read.
    pub r: u8,
}

impl Quorums {
    /// Whether reads at the default level may be old under the replicated log. A read quorum that is a majority gives
    /// linearizable reads, whatever the write quorum is.
    pub fn allows_old_reads(self) -> bool {
        self.r + self.w <= self.n && usize::from(self.r) < majority(self.n.into())
    }

    /// The quorums of a set of `n` copies. A cluster with fewer nodes than copies works with what there is: every read
    /// still meets every write, and as few answers are asked for as that allows. A set that has yet to shrink to a
    /// lower number of copies keeps majorities of its own size.
    pub fn of(self, n: usize) -> (usize, usize) {
        let (mut w, mut r) = (usize::from(self.w), usize::from(self.r));
        if n == usize::from(self.n) {
            return (w, r);
        } else if n > usize::from(self.n) {
            let raised =
                |quorum: usize| if quorum < majority(self.n.into()) { quorum } else { quorum.max(majority(n)) };
            return (raised(w), raised(r));
        }
        (w, r) = (w.min(n), r.min(n));
        while w > n / 2 + 1 && w + r - 1 > n {
            w -= 1;
        }
        while r > n / 2 + 1 && w + r - 1 > n {
            r -= 1;
        }
        (w, r)
    }

    /// Replicas from which a filling one must have everything: each write that was acknowledged is held by one of any
    /// that many, the filling one's former self not counted.
    pub fn sources(self, n: usize) -> usize {
        n - self.of(n).0 + 1
    }

    /// Replicas whose adoption of an epoch keeps every quorum of an older epoch from forming, for reads.
    pub fn blocks_reads(self, n: usize) -> usize {
        n - self.of(n).1 + 1
    }
}

impl std::fmt::Display for Quorums {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "replicas {} (write quorum {}, read quorum {})", self.n, self.w, self.r)
    }
}

/// How the copies of a cluster's shards are kept equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReplicationMode {
    /// Any node coordinates a write, and the newest version wins.
    #[default]
    Leaderless,
    /// One replicated log per shard: its primary runs each command, and the other replicas apply what changed.
    Log,
}

impl std::fmt::Display for ReplicationMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            ReplicationMode::Leaderless => "leaderless",
            ReplicationMode::Log => "log",
        })
    }
}

/// A cluster that copies a Redis or Valkey server. Only that server's changes are written, and no key ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterFollowing {
    /// The node that has the link.
    pub by: NodeId,
    /// Whether the cluster has all data of some moment of that server.
    pub is_whole: bool,
}

/// The whole map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Map {
    /// The cluster's random number, made when it was created.
    pub cluster: u64,
    /// The version of the map: each change adds one.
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
    /// The number of the next incarnation. At 65,535 it stays, and numbers are given again.
    pub next_no: u16,
    /// By shard.
    pub placements: Vec<Placement>,
    /// How copies are kept equal.
    pub replication: ReplicationMode,
    /// The cluster version. The program of every member speaks it.
    pub version: u16,
    /// The switch from leaderless replication to the log.
    pub switch: ModeSwitch,
    /// Set while the cluster copies a Redis or Valkey server.
    pub following: Option<ClusterFollowing>,
    #[doc(hidden)]
    pub returns: NodeReturns,
    #[doc(hidden)]
    pub lineage: MapLineage,
    /// Numbers that are not given at their next turn, because their incarnations have only just left the map.
    #[doc(hidden)]
    pub resting: Vec<NodeNo>,
    /// The last changes of the users, settings and functions that all nodes share; `None` if each has its own.
    #[doc(hidden)]
    pub catalog: Option<CatalogLog>,
    /// Whether one node numbers the requests over several shards.
    #[doc(hidden)]
    pub sequence: ClusterSequence,
    /// The shards that take no part in that. Ascending.
    #[doc(hidden)]
    pub left_out: Vec<LeftOutShard>,
    /// How many databases the clients of every member may select. It never falls, so no member hides keys.
    #[doc(hidden)]
    pub databases: u8,
}

/// A change of one shard's placement.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardStep {
    /// The shard.
    pub shard: u16,
    /// The shard epoch for which it was planned. It is refused at any other.
    pub epoch: u64,
    /// The change.
    pub transition: Transition,
}

/// The possible changes of a placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Transition {
    /// The slot of an incarnation that has ended, or is given up, goes to a node that will be filled.
    Replace {
        /// The former holder.
        old: NodeNo,
        /// The new holder.
        new: NodeNo,
    },
    /// A filling replica has all data.
    Filled {
        /// The replica.
        node: NodeNo,
    },
    /// Begins a move. Without `leaving` the set grows, without `joining` it shrinks.
    Begin {
        /// The node that joins.
        joining: Option<NodeNo>,
        /// The node that leaves.
        leaving: Option<NodeNo>,
    },
    /// The joining replica has all data: read the new set.
    ReadNew,
    /// Nobody reads the old set any more: drop it.
    Finish,
    /// Returns to the old set. A set that gets smaller can do so only in [`Stage::WriteBoth`].
    Abort,
    /// Makes this replica the orderer of conditional commands.
    First {
        /// The replica.
        node: NodeNo,
    },
    /// Accepts the loss of data that no live replica holds. Filling replicas count as they are, slots of ended
    /// incarnations are removed (except the last), and a move ends where it is. So it leads out of every stage.
    /// On disk a move turns back instead, if the leaving replica may have the best log.
    AcceptLoss,
}

/// Why a change was refused. The map is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MapRefusal {
    /// The map knows an incarnation of the same node that is as new or newer: two processes use one node id, or an old
    /// message came late.
    #[error("node {id} runs already with boot {boot}: stop one of the two, or give each its own directory")]
    Duplicate {
        /// The node.
        id: NodeId,
        /// The incarnation that the map knows.
        boot: u64,
    },
    /// The map has no such member.
    #[error("there is no node number {0} in the map")]
    Unknown(NodeNo),
    /// The cluster has the maximum number of members.
    #[error("the cluster has {MAX_MEMBERS} members, which is the most")]
    Full,
    /// The change would violate a limit or a rule of the map.
    #[error("{0}")]
    Invalid(String),
    /// The incarnation may not leave yet: without its copies, this many shards would have too few complete ones.
    #[error("{0} shards still need its copies")]
    Needed(usize),
    /// No part of the change applies any more: another change came first.
    #[error("the map has changed meanwhile: look at the status again")]
    Stale,
    /// The head that a [`CatalogStep::Check`] names is the newest.
    #[error("the catalog is up to date")]
    CatalogUpToDate,
}

fn invalid(text: impl Into<String>) -> MapRefusal {
    MapRefusal::Invalid(text.into())
}

impl Map {
    /// The first map of a new cluster, in which the creator holds everything.
    #[doc(hidden)]
    pub fn create(cluster: u64, seed: u64, shards: u16, quorums: Quorums, creator: Candidate) -> Map {
        let no = NodeNo(1);
        let placement = Placement {
            epoch: 1,
            replicas: vec![Replica { node: no, filling: false }],
            stage: Stage::Normal,
            joining: None,
            leaving: None,
            losses: 0,
            primary: NodeNo(0),
            primary_epoch: 0,
            term_tag: 0,
            loss_epoch: 0,
        };
        Map {
            cluster,
            epoch: 1,
            seed,
            quorums,
            members: vec![Member { no, seat: no, about: creator, standing: Standing::Up }],
            voters: vec![no],
            next_voters: Vec::new(),
            next_no: 2,
            placements: vec![placement; usize::from(shards)],
            replication: ReplicationMode::Leaderless,
            version: HIGHEST_VERSION,
            switch: ModeSwitch::default(),
            following: None,
            returns: NodeReturns::default(),
            lineage: MapLineage::default(),
            resting: Vec::new(),
            catalog: None,
            sequence: ClusterSequence::default(),
            left_out: Vec::new(),
            databases: DEFAULT_DATABASES,
        }
    }

    /// The incarnations that hold a complete copy of some shard. If any other incarnation ends, no data is lost.
    pub fn holders(&self) -> BTreeSet<NodeNo> {
        let sets = self.placements.iter().flat_map(|placement| self.keeping_sets(placement));
        sets.flatten().filter(|r| !r.filling).map(|r| r.node).collect()
    }

    /// Number of shards that lose data if this incarnation ends: it has a complete copy, and too few other complete
    /// copies are on incarnations accepted by `counts`. Every acknowledged write is on at least one of any
    /// [`Quorums::sources`] complete copies; under the log, of any half of a set, rounded up.
    pub fn needing(&self, incarnation: NodeNo, counts: impl Fn(NodeNo) -> bool) -> usize {
        let needs = |set: Vec<Replica>| {
            let has_copy = set.iter().any(|r| r.node == incarnation && !r.filling);
            has_copy && self.others(&set, incarnation, &counts) < self.sources(set.len())
        };
        self.placements.iter().filter(|placement| self.keeping_sets(placement).any(needs)).count()
    }

    /// Number of moving shards that, without this incarnation, could not be served or could not finish their move. A
    /// move that has only begun would depend on the joining node, so it is aborted first. A set that gets smaller waits
    /// for its end: with the slot of an ended incarnation in it, it would need more copies than there are.
    pub fn moving_with(&self, incarnation: NodeNo, counts: impl Fn(NodeNo) -> bool) -> usize {
        let needs = |placement: &&Placement| {
            let old = &placement.replicas;
            let (w, silent) = (self.to_write(old.len()), self.blocks_reads(old.len()));
            let is_needed = match placement.stage {
                Stage::Normal => false,
                Stage::WriteBoth => placement.leaving != Some(incarnation) || placement.joining.is_none(),
                Stage::ReadNew => self.others(old, incarnation, &counts) < w.max(silent),
            };
            is_needed && old.iter().any(|r| r.node == incarnation)
        };
        self.placements.iter().filter(needs).count()
    }

    /// Number of complete copies in a set on live members, without that incarnation.
    fn others(&self, set: &[Replica], incarnation: NodeNo, counts: &impl Fn(NodeNo) -> bool) -> usize {
        let is_there = |no: NodeNo| no != incarnation && counts(no) && self.member(no).is_some_and(|m| !m.is_over());
        set.iter().filter(|r| !r.filling && is_there(r.node)).count()
    }

    fn known(&mut self, no: NodeNo) -> Result<&mut Member, MapRefusal> {
        match self.members.binary_search_by_key(&no, |m| m.no) {
            Ok(at) => Ok(&mut self.members[at]),
            Err(_) => Err(MapRefusal::Unknown(no)),
        }
    }

    fn admit(&mut self, candidate: &Candidate) -> Result<(), MapRefusal> {
        if candidate.zone.len() > MAX_ZONE || candidate.weight == 0 || candidate.cores == 0 {
            return Err(invalid("a node needs a weight and a core, and a zone of 64 bytes at most"));
        }
        let former = self.last_life_of(candidate.id).cloned();
        if let Some(former) = &former
            && former.about.boot >= candidate.boot
        {
            return Err(MapRefusal::Duplicate { id: candidate.id, boot: former.about.boot });
        }
        let inherits = former.as_ref().is_some_and(|former| self.inherits(candidate, former));
        self.check_storage(candidate.storage, inherits || self.returns.replaced.contains(&candidate.id))?;
        // The next epoch has another number.
        let Some(no) = self.take_number() else { return Ok(()) };
        self.returns.replaced.retain(|id| *id != candidate.id);
        // Two nodes cannot listen on one address, so the member that is listed there has ended.
        match self.displaced_by(candidate) {
            // A new node has come in its place.
            Some(no) if former.is_none() && self.note_replaced(no) => self.lose(no),
            // It may return with its data at another address.
            Some(no) if self.is_on_disk() => self.known(no)?.standing = Standing::Away,
            Some(no) => self.lose(no),
            None => {}
        }
        if self.members.len() >= MAX_MEMBERS {
            return Err(MapRefusal::Full);
        }
        let (seat, standing) = match &former {
            Some(former) if former.standing == Standing::Draining => (former.seat, Standing::Draining),
            Some(former) => (former.seat, Standing::Up),
            None => (no, Standing::Up),
        };
        let at = self.members.partition_point(|member| member.no < no);
        self.members.insert(at, Member { no, seat, about: candidate.clone(), standing });
        if let Some(former) = former {
            if inherits {
                self.pass_on(former.no, no);
                self.note_return(former.no, no);
            }
            self.lose(former.no);
            for shard in 0..self.placements.len() {
                let held = self.placements[shard].replicas.iter().any(|r| r.node == former.no);
                if held && self.placements[shard].stage == Stage::Normal {
                    self.replace(shard, former.no, no);
                }
            }
        }
        Ok(())
    }

    /// Checks whether a node's storage fits the cluster's. `is_known`: its data is this cluster's.
    fn check_storage(&self, storage: NodeStorage, is_known: bool) -> Result<(), MapRefusal> {
        Err(invalid(match storage {
            _ if self.is_on_disk() && !storage.lasts() => {
                "the cluster keeps its data on disk, and this node does not: start it with --backend file or tiered, \
                 and --dir"
            }
            _ if !self.is_on_disk() && storage.lasts() => {
                "the cluster keeps its data in memory, and this node on disk: start it with a backend in memory"
            }
            NodeStorage::Scratch if self.replication == ReplicationMode::Log => {
                "the cluster has --replication log, which `lsm-memory` does not support: choose another backend, or \
                 bootstrap the cluster with --replication leaderless"
            }
            NodeStorage::Scratch if self.quorums.n > 1 => {
                "the cluster keeps several copies, and values on disk need --replicas 1: choose a backend in memory"
            }
            NodeStorage::UsedDisk if !is_known => {
                "this node has data on disk but is no member, so joining would delete that data: start it with an \
                 empty --dir; `gridkv-node import OLD_DIR` sends the data to the cluster"
            }
            _ => return Ok(()),
        }))
    }

    /// Gives every role of an incarnation to the next one, which has all its data.
    fn pass_on(&mut self, former: NodeNo, next: NodeNo) {
        for placement in &mut self.placements {
            let slots = placement.replicas.iter_mut().map(|replica| &mut replica.node);
            for role in slots.chain(&mut placement.joining).chain(&mut placement.leaving).filter(|no| **no == former) {
                (*role, placement.epoch) = (next, self.epoch);
            }
        }
    }

    fn lose(&mut self, no: NodeNo) {
        self.end(no, Standing::Lost);
    }

    /// Ends an incarnation. Moves that depend on it are aborted or shortened. Slots keep naming it until they are
    /// replaced.
    fn end(&mut self, no: NodeNo, standing: Standing) {
        let epoch = self.epoch;
        if let Ok(member) = self.known(no) {
            member.standing = standing;
        }
        for placement in &mut self.placements {
            if placement.joining == Some(no) {
                placement.normal(epoch);
            } else if placement.leaving == Some(no) && placement.stage == Stage::WriteBoth {
                // The leaving node's slot goes to the joining node, which is being filled anyway.
                if let Some(joining) = placement.joining
                    && let Some(slot) = placement.replicas.iter_mut().find(|r| r.node == no)
                {
                    *slot = Replica { node: joining, filling: true };
                }
                placement.normal(epoch);
            }
        }
    }

    fn replace(&mut self, shard: usize, old: NodeNo, new: NodeNo) {
        let placement = &mut self.placements[shard];
        if let Some(slot) = placement.replicas.iter_mut().find(|r| r.node == old) {
            *slot = Replica { node: new, filling: true };
            placement.epoch = self.epoch;
        }
    }

    fn begin_voters(&mut self, seats: &[NodeNo]) -> Result<(), MapRefusal> {
        if !self.next_voters.is_empty() {
            return Err(invalid("the voters are being changed already"));
        }
        let distinct: BTreeSet<_> = seats.iter().collect();
        if distinct.len() != seats.len() || ![1, 3, 5].contains(&seats.len()) {
            return Err(invalid("a cluster has 1, 3 or 5 voters"));
        }
        let is_known = |seat: NodeNo| self.members.iter().any(|m| m.seat == seat && m.standing != Standing::Lost);
        if let Some(&seat) = seats.iter().find(|&&seat| !is_known(seat)) {
            return Err(MapRefusal::Unknown(seat));
        }
        if seats == self.voters {
            return Err(MapRefusal::Stale);
        }
        self.next_voters = seats.to_vec();
        Ok(())
    }

    fn take_over(&mut self, incarnation: NodeNo, reachable: &[NodeNo]) -> Result<(), MapRefusal> {
        let seat = self.present().find(|m| m.no == incarnation).ok_or(MapRefusal::Unknown(incarnation))?.seat;
        (self.voters, self.next_voters) = (vec![seat], Vec::new());
        // On disk, too: this map may be too old to say which shards such a node has. It keeps its files.
        let gone = self.members.iter().map(|m| m.no).filter(|no| *no != incarnation && !reachable.contains(no));
        gone.collect::<Vec<_>>().into_iter().for_each(|no| self.lose(no));
        // The former voters may have chosen maps that this one does not know. No request of those may be served.
        self.placements.iter_mut().for_each(|placement| placement.epoch = self.epoch);
        (0..self.placements.len()).for_each(|shard| self.begin_term(shard));
        Ok(())
    }

    fn take_steps(&mut self, steps: &[ShardStep]) -> Result<(), MapRefusal> {
        let mut taken = 0;
        for step in steps {
            let Some(placement) = self.placements.get(usize::from(step.shard)) else {
                return Err(invalid(format!("there is no shard {}", step.shard)));
            };
            if placement.epoch == step.epoch {
                taken += usize::from(self.take(usize::from(step.shard), step.transition)?);
            }
        }
        if taken == 0 { Err(MapRefusal::Stale) } else { Ok(()) }
    }

    /// Applies one transition. Returns false if it changes nothing.
    fn take(&mut self, shard: usize, transition: Transition) -> Result<bool, MapRefusal> {
        let epoch = self.epoch;
        let is_present = |map: &Map, no| map.member(no).is_some_and(|m| !m.is_over());
        let placement = &self.placements[shard];
        match transition {
            Transition::Replace { old, new } => {
                if placement.stage != Stage::Normal || placement.names(new) || !is_present(self, new) {
                    return Err(invalid(
                        "a slot is replaced outside of moves, by a node that is there and holds no copy",
                    ));
                }
                if !placement.replicas.iter().any(|r| r.node == old) {
                    return Err(MapRefusal::Unknown(old));
                }
                self.replace(shard, old, new);
                return Ok(true);
            }
            Transition::Begin { joining, leaving } => {
                let all_serve = placement.replicas.iter().all(|r| !r.filling);
                if placement.stage != Stage::Normal || !all_serve {
                    return Err(invalid("a shard moves when it is at rest and complete"));
                }
                if joining.is_some_and(|no| placement.names(no) || !is_present(self, no)) {
                    return Err(invalid("who joins a set must be there and not be in it"));
                }
                if leaving.is_some_and(|no| !placement.names(no)) || joining.is_none() && leaving.is_none() {
                    return Err(invalid("who leaves a set must be in it"));
                }
                if leaving.is_none() && placement.replicas.len() >= usize::from(self.quorums.n) {
                    return Err(invalid("the shard has all its copies"));
                }
                if joining.is_none() && placement.replicas.len() < 2 {
                    return Err(invalid("the last copy of a shard stays"));
                }
            }
            _ => {}
        }
        if self.replication == ReplicationMode::Log {
            match transition {
                Transition::First { node } => return Ok(self.name_primary(shard, node)),
                // Every commit of a move needs the old set, also where the set gets smaller.
                Transition::Abort if placement.stage != Stage::Normal => {
                    self.placements[shard].normal(epoch);
                    return Ok(true);
                }
                // Now, while the map still tells complete replicas from filling ones.
                Transition::AcceptLoss => {
                    self.begin_term(shard);
                    self.placements[shard].loss_epoch = epoch;
                    // One of them may have what is missing.
                    self.returns.replaced.clear();
                    if self.needs_leaving_copy(&self.placements[shard]) {
                        self.placements[shard].normal(epoch);
                    }
                }
                _ => {}
            }
        }
        let placement = &self.placements[shard];
        let is_lost = |no: &NodeNo| !is_present(self, *no);
        let lost: Vec<NodeNo> = placement.written().filter(is_lost).collect();
        let placement = &mut self.placements[shard];
        match transition {
            Transition::Replace { .. } => unreachable!("done above"),
            Transition::Begin { joining, leaving } => {
                (placement.joining, placement.leaving, placement.stage) = (joining, leaving, Stage::WriteBoth);
            }
            Transition::Filled { node } => match placement.replicas.iter_mut().find(|r| r.node == node && r.filling) {
                Some(replica) => replica.filling = false,
                None => return Ok(false),
            },
            Transition::ReadNew if placement.stage == Stage::WriteBoth => placement.stage = Stage::ReadNew,
            Transition::Finish if placement.stage == Stage::ReadNew => {
                placement.replicas = placement.new_set();
                placement.normal(epoch);
            }
            Transition::Abort if placement.stage == Stage::WriteBoth || placement.joining.is_some() => {
                placement.normal(epoch);
            }
            Transition::First { node } => match placement.replicas.iter().position(|r| r.node == node && !r.filling) {
                Some(at) if at > 0 => placement.replicas.swap(0, at),
                _ => return Ok(false),
            },
            Transition::AcceptLoss => {
                if placement.stage == Stage::ReadNew {
                    placement.replicas = placement.new_set();
                }
                placement.normal(epoch);
                if placement.replicas.iter().any(|r| !lost.contains(&r.node)) {
                    placement.replicas.retain(|r| !lost.contains(&r.node));
                }
                placement.replicas.iter_mut().for_each(|r| r.filling = false);
                placement.losses += 1;
            }
            Transition::ReadNew | Transition::Finish | Transition::Abort => return Err(invalid("wrong stage")),
        }
        self.placements[shard].epoch = epoch;
        Ok(true)
    }

    /// Removes ended incarnations that nothing refers to, except the last incarnation of each voting node.
    fn forget_lost(&mut self) {
        let voting: Vec<NodeNo> = self.voters.iter().chain(&self.next_voters).copied().collect();
        let mut named: BTreeSet<NodeNo> = self.placements.iter().flat_map(|p| p.written()).collect();
        for &seat in &voting {
            if let Some(last) = self.last_seated(seat) {
                named.insert(last.no);
            }
        }
        // A later incarnation, or another node at the same address, proves that an earlier incarnation has ended. That
        // holds even if the later one has ended too.
        let proof = |member: &Member| match self.reuses_numbers() {
            true => self.last_life_of(member.about.id),
            false => self.members.iter().rev().find(|other| self.succeeds(other, member)),
        };
        let proofs: Vec<&Member> = self.members.iter().filter(|m| named.contains(&m.no)).filter_map(proof).collect();
        named.extend(proofs.iter().map(|proof| proof.no));
        self.members.retain(|m| m.standing != Standing::Lost || named.contains(&m.no));
    }

    /// Checks the invariants of the map.
    ///
    /// # Errors
    /// A description of the violation.
    pub fn check(&self) -> Result<(), String> {
        let ensure = |holds: bool, what: &str| if holds { Ok(()) } else { Err(what.to_string()) };
        ensure(self.members.windows(2).all(|w| w[0].no < w[1].no), "members are in order")?;
        ensure(self.members.len() <= MAX_MEMBERS, "there are not too many members")?;
        ensure(self.members.iter().all(|m| m.no.0 < self.next_no && m.no.0 > 0), "numbers were given")?;
        ensure(!self.voters.is_empty() && self.voters.len() <= 5 && self.next_voters.len() <= 5, "there are voters")?;
        ensure(self.placements.len().is_power_of_two() && self.placements.len() <= 16384, "shards are a power of two")?;
        ensure((OLDEST_VERSION..=HIGHEST_VERSION).contains(&self.version), "this program speaks the version")?;
        ensure(self.is_switch_sound(), "a member switches a leaderless cluster")?;
        let left_out = self.left_out.iter().map(|it| usize::from(it.shard)).chain([self.placements.len()]);
        ensure(left_out.is_sorted_by(|one, next| one < next), "the shards that are left out are in order")?;
        let Quorums { n, w, r } = self.quorums;
        ensure(n >= 1 && usize::from(n) <= MAX_COPIES && (1..=n).contains(&w) && (1..=n).contains(&r), "quorums fit")?;
        for (shard, placement) in self.placements.iter().enumerate() {
            let wrong = |what: &str| Err(format!("shard {shard}: {what}"));
            // The log's number of copies may have been lowered.
            let most = if self.has_log() { MAX_COPIES } else { usize::from(n) };
            if placement.replicas.is_empty() || placement.replicas.len() > most {
                return wrong("too few or too many copies");
            }
            if placement.written().enumerate().any(|(at, no)| placement.written().take(at).any(|other| other == no)) {
                return wrong("a node is named twice");
            }
            if placement.epoch > self.epoch {
                return wrong("its epoch is ahead of the map's");
            }
            if placement.written().any(|no| self.member(no).is_none()) {
                return wrong("a node is named that is no member");
            }
            let moving = placement.joining.is_some() || placement.leaving.is_some();
            if (placement.stage == Stage::Normal) == moving {
                return wrong("stage and move do not fit");
            }
            if placement.leaving.is_some_and(|no| !placement.replicas.iter().any(|r| r.node == no)) {
                return wrong("who leaves is not in the set");
            }
            if (placement.primary != NodeNo(0)) != (self.replication == ReplicationMode::Log)
                || placement.primary_epoch > placement.epoch
            {
                return wrong("its primary does not fit the replication mode");
            }
        }
        Ok(())
    }
}

impl Placement {
    /// Ends a move, if there is one, and keeps the old set.
    fn normal(&mut self, epoch: u64) {
        (self.stage, self.joining, self.leaving, self.epoch) = (Stage::Normal, None, None, epoch);
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;

    /// A node for tests. Its number determines everything.
    pub(crate) fn candidate(n: u16, boot: u64) -> Candidate {
        Candidate {
            id: NodeId(u128::from(n)),
            boot,
            peer: SocketAddr::from(([10, 0, (n >> 8) as u8, n as u8], 7380)),
            client: SocketAddr::from(([10, 0, (n >> 8) as u8, n as u8], 7379)),
            core_ports: 0,
            cores: 1,
            zone: String::new(),
            weight: NORMAL_WEIGHT,
            storage: NodeStorage::Memory,
        }
    }

    /// A cluster of three nodes with every shard on all of them.
    pub(crate) fn three() -> Map {
        let quorums = Quorums { n: 3, w: 2, r: 2 };
        let mut map = Map::create(7, 0, 32, quorums, candidate(1, 1));
        for n in 2..=3 {
            map = map.apply(&MapChange::Admit(candidate(n, 1))).unwrap();
            for transition in
                [Transition::Begin { joining: Some(NodeNo(n)), leaving: None }, Transition::ReadNew, Transition::Finish]
            {
                map = step_all(&map, transition);
            }
        }
        map
    }

    /// Applies the same transition to every shard.
    pub(crate) fn step_all(map: &Map, transition: Transition) -> Map {
        let steps = map.placements.iter().enumerate();
        let steps = steps.map(|(shard, p)| ShardStep { shard: shard as u16, epoch: p.epoch, transition }).collect();
        map.apply(&MapChange::Steps(steps)).unwrap()
    }
}

#[cfg(test)]
mod tests {
    use super::testing::*;
    use super::*;

    /// All members have the same key, so someone in the middle can let another member answer than the one dialled.
    #[test]
    fn a_member_answers_only_at_its_own_address() {
        let map = three();
        let at = |n| candidate(n, 1).peer;
        assert!(map.may_answer(at(1), NodeId(1), 1));
        assert!(!map.may_answer(at(1), NodeId(2), 1), "redirected");
        assert!(map.may_answer(at(1), NodeId(2), 2), "started again, it may have taken over the address");
        assert!(map.may_answer(at(1), NodeId(9), 1), "a new node on the same machine");
        assert!(map.may_answer(at(9), NodeId(2), 1), "a seed may be another name of a member");
    }

    #[test]
    fn the_proof_that_an_incarnation_is_over_is_kept_as_long_as_something_names_it() {
        let map = three().apply(&MapChange::Lose(NodeNo(2))).unwrap();
        let elsewhere = Candidate { id: NodeId(9), ..candidate(2, 2) };
        let proven = map.apply(&MapChange::Admit(elsewhere)).unwrap();
        let gone = proven.apply(&MapChange::Lose(NodeNo(4))).unwrap();
        assert_eq!(gone.member(NodeNo(4)).map(|m| m.about.id), Some(NodeId(9)), "shards still name node 2");
        let other = map.apply(&MapChange::Admit(candidate(9, 1))).unwrap().apply(&MapChange::Lose(NodeNo(4))).unwrap();
        assert!(other.member(NodeNo(4)).is_none());
    }

    #[test]
    fn an_incarnation_is_given_up_only_in_the_map_in_which_that_was_right() {
        let map = three();
        let give_up = MapChange::GiveUp { incarnation: NodeNo(2), epoch: map.epoch };
        let other = map.apply(&MapChange::Drain(NodeNo(3), true)).unwrap();
        assert_eq!(other.apply(&give_up), Err(MapRefusal::Stale));
        assert_eq!(map.apply(&give_up).unwrap().member(NodeNo(2)).unwrap().standing, Standing::Lost);
    }

    #[test]
    fn a_node_that_comes_back_is_another_replica_to_be_filled() {
        let map = three();
        let next = map.apply(&MapChange::Admit(candidate(2, 2))).unwrap();
        let newcomer = next.life_of(NodeId(2)).unwrap();
        assert_eq!((newcomer.no, newcomer.seat), (NodeNo(4), NodeNo(2)));
        assert!(next.member(NodeNo(2)).is_none(), "nothing names its former life any more");
        for placement in &next.placements {
            assert!(placement.is_filling(NodeNo(4)) && !placement.is_readable(NodeNo(4)));
            assert_eq!((placement.epoch, placement.replicas.len()), (next.epoch, 3));
        }
        let filled = step_all(&next, Transition::Filled { node: NodeNo(4) });
        assert!(filled.placements.iter().all(|p| p.is_readable(NodeNo(4)) && p.epoch == filled.epoch));
    }

    #[test]
    fn an_older_or_equal_incarnation_is_refused() {
        let map = three().apply(&MapChange::Admit(candidate(2, 5))).unwrap();
        for boot in [1, 5] {
            let refused = map.apply(&MapChange::Admit(candidate(2, boot))).unwrap_err();
            assert_eq!(refused, MapRefusal::Duplicate { id: NodeId(2), boot: 5 });
        }
    }

    #[test]
    fn a_move_goes_through_its_stages_and_no_other_way() {
        let map = three().apply(&MapChange::Admit(candidate(4, 1))).unwrap();
        let begun = step_all(&map, Transition::Begin { joining: Some(NodeNo(4)), leaving: Some(NodeNo(1)) });
        let placement = &begun.placements[0];
        assert!(
            placement.is_filling(NodeNo(4)) && placement.is_readable(NodeNo(1)) && !placement.is_readable(NodeNo(4))
        );
        let finish = ShardStep { shard: 0, epoch: placement.epoch, transition: Transition::Finish };
        assert!(begun.apply(&MapChange::Steps(vec![finish])).is_err());
        let read_new = step_all(&begun, Transition::ReadNew);
        assert!(read_new.placements[0].is_readable(NodeNo(4)) && !read_new.placements[0].is_readable(NodeNo(1)));
        let done = step_all(&read_new, Transition::Finish);
        let nodes: Vec<_> = done.placements[0].written().map(|no| no.0).collect();
        assert_eq!(nodes, [4, 2, 3], "the joiner takes the leaver's place");
    }

    #[test]
    fn losing_either_end_of_a_move_leaves_a_shard_at_rest() {
        let map = three().apply(&MapChange::Admit(candidate(4, 1))).unwrap();
        let begun = step_all(&map, Transition::Begin { joining: Some(NodeNo(4)), leaving: Some(NodeNo(1)) });
        let back = begun.apply(&MapChange::Lose(NodeNo(4))).unwrap();
        assert_eq!(back.placements[0].written().collect::<Vec<_>>(), [NodeNo(1), NodeNo(2), NodeNo(3)]);
        let cut = begun.apply(&MapChange::Lose(NodeNo(1))).unwrap();
        assert!(cut.placements[0].is_filling(NodeNo(4)) && cut.placements[0].stage == Stage::Normal);
        assert!(!cut.placements[0].names(NodeNo(1)));
    }

    #[test]
    fn a_step_that_was_thought_out_for_another_epoch_is_refused() {
        let map = three();
        let step = ShardStep {
            shard: 3,
            epoch: map.placements[3].epoch - 1,
            transition: Transition::First { node: NodeNo(2) },
        };
        assert_eq!(map.apply(&MapChange::Steps(vec![step])), Err(MapRefusal::Stale));
    }

    #[test]
    fn voters_change_in_two_steps() {
        let map = three();
        let joint = map.apply(&MapChange::Voters(vec![NodeNo(1), NodeNo(2), NodeNo(3)])).unwrap();
        assert_eq!((joint.voters.len(), joint.next_voters.len()), (1, 3));
        assert!(joint.apply(&MapChange::Voters(vec![NodeNo(2)])).is_err());
        let done = joint.apply(&MapChange::VotersDone).unwrap();
        assert_eq!((done.voters.len(), done.next_voters.len()), (3, 0));
        assert!(done.apply(&MapChange::Voters(vec![NodeNo(1), NodeNo(2)])).is_err());
        assert!(done.apply(&MapChange::Voters(vec![NodeNo(9)])).is_err());
    }

    #[test]
    fn a_map_survives_its_bytes_and_garbage_does_not() {
        let map = three();
        assert_eq!(Map::decode(&map.encode()), Ok(map.clone()));
        let bytes = map.encode();
        for cut in [0, 1, bytes.len() / 2, bytes.len() - 1] {
            assert!(Map::decode(&bytes[..cut]).is_err());
        }
    }
}
