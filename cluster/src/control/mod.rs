//! The control plane of one node: which nodes are there, which map is valid, and what should change.
//!
//! There is one per node, on its first core. It connects four machines, and itself only decides which one gets an
//! input:
//!
//! ```text
//!   datagrams ──▶ membership ──── who is alive ────────────▶ all cores
//!                     │
//!                     ▼ view
//!                  planner ── change ──▶ proposer ──▶ voters (acceptors) of other nodes
//!                     ▲                     │ chosen
//!   status of peers ──┘                     ▼
//!                                        the map ──────────▶ all cores, all nodes, disk
//! ```
//!
//! - **Joining.** A node with seeds asks them one after the other to propose its admission, until it sees a map
//!   that names this life. The seed first sends a [`Ticket`], so that no node is admitted that has gone meanwhile.
//!   A node without seeds founds a cluster. In both cases it serves nothing before it has a chosen map that names
//!   it.
//! - **Learning.** Only chosen values are maps. The node that had a map chosen sends it to all others. A node that
//!   missed it sees the epoch in the next message of any peer, and asks.
//! - **Leading.** The lowest live voter plans. This convention saves work, but correctness does not depend on it:
//!   two leaders only make each other's proposals stale.
//! - **Watching.** Voters ask the nodes that shards move to for a sign of life (`joiners`). A silent one does not
//!   lead, and the planner takes it for down.
//! - **Taking over.** Without a majority of the voters the map never changes by itself. Only an operator can order
//!   that: [`Control::take_over`].
//! - **Leaving.** A stopping node says so, and continues to serve until the map has released it, so that no data
//!   is lost. See `docs/protocols/leaving.md`.
//! - **Dying.** A life that the map has given up cannot return: the driver gets [`ClusterEvent::Expelled`], and
//!   starts another life.
//!
//! A voter's messages leave only when its promises are on disk: see [`ControlOutput::disk`].

pub mod clocks;
mod joiners;
pub mod message;
#[cfg(test)]
mod tests;
pub mod watch;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use gridkv_engine::Millis;
use xxhash_rust::xxh3::xxh3_64;

use crate::founding::{self, DoubtfulSeeds, Founding, FoundingHello, Instance};
use crate::ids::{NodeId, NodeNo, Now};
use crate::map::{Candidate, Map, MapChange, MapRefusal, NodeStorage, Standing, TAKEOVER_EPOCHS};
use crate::membership::{self, Identity, Membership};
use crate::planner::{self, LEASE_MS, Planner};
use crate::planted::{Bug, Planted};
use crate::quorum::Quorums;
use crate::register::{self, Acceptor, Proposer, RegisterHead, RegisterMessage, Rules};
use clocks::Clocks;
use joiners::JoinerWatch;
use message::{Body, Envelope, Sender, Ticket};
use watch::Moved;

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
}

/// How a node gets into its cluster.
#[derive(Clone, Debug)]
pub enum Start {
    /// It founds a cluster.
    Found(NewCluster),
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
    fn seeds(&self) -> &[SocketAddr] {
        match self {
            Start::Found(_) => &[],
            Start::Join(seeds) | Start::Agree { seeds, .. } => seeds,
        }
    }
}

/// The data of former lives in a node's directory.
#[derive(Clone, Debug, Default)]
pub struct Remembered {
    /// The last map that it adopted.
    pub map: Option<Map>,
    /// Its state as a voter.
    pub voter: register::AcceptorState,
}

impl Remembered {
    /// A map of the node's cluster: the last one that it adopted, or else one that it has only voted for. The
    /// latter shows which cluster it is and which nodes to ask. But it may not be chosen, so nobody may act on it.
    pub fn known(&self) -> Option<Map> {
        self.map.clone().or_else(|| self.accepted())
    }

    /// The last map that it voted for.
    fn accepted(&self) -> Option<Map> {
        self.voter.accepted.as_ref().and_then(|(_, value)| Map::decode(value).ok())
    }

    /// Returns the data for a node that is one of `expect`. Returns nothing if its cluster never had more than
    /// half of them: that cluster has served nobody, and the others may have founded another one since. The data
    /// is kept if the node may not forget its vote, because others voted too.
    pub fn if_founded(self, expect: usize, id: NodeId) -> Remembered {
        // The value that it accepted as a voter may be newer than the map.
        let accepted = self.accepted();
        let Some(newest) = accepted.iter().chain(&self.map).max_by_key(|map| map.epoch) else { return self };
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

/// An event for logs, metrics and applications.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterEvent {
    /// This life was admitted.
    Admitted(NodeNo),
    /// Nobody knew a cluster, and this node was chosen to found one.
    Founds {
        /// The cluster's number.
        cluster: u64,
        /// Addresses of the other instances that it saw.
        with: Vec<SocketAddr>,
    },
    /// A node is reachable.
    Up(NodeId),
    /// A node is no longer reachable.
    Down(NodeId),
    /// A node left on purpose.
    Left(NodeId),
    /// Whether this node must assume that it is cut off.
    Isolated(bool),
    /// This node's clock differs too much from those of most others, or no longer does. While it does, the node
    /// makes no versions.
    Quarantined {
        /// Whether the clock differs too much.
        quarantined: bool,
        /// By how many milliseconds it is ahead of the others; negative if it is behind.
        ahead_ms: i64,
    },
    /// The clock of another node differs too much from this node's, and this node's clock is not known to be
    /// wrong.
    ClocksApart {
        /// The other node.
        node: NodeId,
        /// By how many milliseconds the other clock is ahead; negative if it is behind.
        ahead_ms: i64,
    },
    /// A new map was adopted.
    Map(u64),
    /// Complete copies of shards are on other nodes than in the previous map.
    Moved {
        /// The epoch of the new map.
        epoch: u64,
        /// The copies.
        copies: Vec<Moved>,
    },
    /// The data of this many shards is lost: no complete copy was left, and the cluster continues without it.
    Lost(usize),
    /// This many shards are at risk ([`watch`] defines it). Reported when the number has grown, and with 0 when
    /// none is left.
    AtRisk(usize),
    /// The cluster refuses this node for good, with this reason.
    Refused(String),
    /// Another process runs with this node's id.
    Duplicate {
        /// The life that the others know.
        boot: u64,
    },
    /// The cluster has continued without this life. The node may return as another life.
    Expelled,
    /// The only voter of the cluster, at that address, has been unreachable for a while. Without it the map cannot
    /// change: no node is admitted, and no copy is replaced. Reported once.
    Orphaned(SocketAddr),
    /// This node was told to stop ([`Control::stop`]) and now may: the others have its data, or its disk has.
    Released,
}

/// Work for the driver, which drains it.
#[derive(Debug, Default)]
pub struct ControlOutput {
    /// Datagrams to peer addresses.
    pub datagrams: Vec<(SocketAddr, Vec<u8>)>,
    /// Control messages to peer addresses. They may be lost.
    pub messages: Vec<(SocketAddr, Vec<u8>)>,
    /// In this order: the data that must be on disk, and the messages that may leave after that. If writing fails,
    /// these messages and all later ones in this list must not leave.
    pub disk: VecDeque<Disk>,
    /// A map for all cores, with this life's number in it (0 = none). Call [`Control::on_adopted`] when all cores
    /// have it.
    pub adopt: Option<(Arc<Map>, NodeNo)>,
    /// The reachable lives, for all cores, and whether this node must assume that it is cut off.
    pub alive: Option<(BTreeSet<NodeNo>, bool)>,
    /// Whether this node's clock is wrong, so that all cores must let other nodes make versions; and by how much
    /// the clock is behind. A right clock is reported every few seconds.
    pub quarantined: Option<(bool, Millis)>,
    /// Events.
    pub events: Vec<ClusterEvent>,
    /// Results of [`Control::propose`], by token: an error gives the reason of a refusal.
    pub proposed: Vec<(u64, Result<(), String>)>,
}

/// A step of the voter: first write to disk, then send the answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// The voter's state, if it has changed, in the format of [`register::slots`].
    pub voter: Option<Vec<u8>>,
    /// The address and the message to send after that.
    pub then: Option<(SocketAddr, Vec<u8>)>,
}

/// The register's rules for maps.
#[derive(Clone, Copy, Debug, Default)]
struct Maps;

impl Rules for Maps {
    type Change = MapChange;
    type Refusal = MapRefusal;

    fn head(&self, value: &[u8]) -> Option<RegisterHead> {
        let map = Map::decode(value).ok()?;
        let config = register::VoterSet { voters: map.voters, next: map.next_voters };
        Some(RegisterHead { epoch: map.epoch, config })
    }

    fn apply(&self, current: &[u8], change: &MapChange) -> Result<Vec<u8>, MapRefusal> {
        let map = Map::decode(current).map_err(MapRefusal::Invalid)?;
        map.apply(change).map(|next| next.encode())
    }
}

/// Who waits for the result of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Waits {
    /// A node that wants to join: its address, its id, its life.
    Joiner(SocketAddr, NodeId, u64),
    /// An operator on this node.
    Operator(u64),
    /// An operator on this node, who wants a takeover if the voters do not answer; and until when they may be
    /// asked again.
    Takeover(u64, Millis),
    /// This node, which checks for a chosen map that nobody has heard of.
    Reading,
    /// The planner, which wants to change the voters.
    Voters,
    /// A stopping node: its address.
    Leaver(SocketAddr),
    /// The planner, or nobody.
    Nobody,
}

/// A change of the map that waits to be proposed.
#[derive(Debug)]
struct PendingChange {
    change: MapChange,
    waits: Waits,
    /// When the request expires. It may become wrong with time: a node that waited to be admitted may be gone, and
    /// another one may have its address.
    until: Millis,
}

/// Whether this node knows the newest map. One that was cut off does not: others may have given it up meanwhile. So it
/// counts as cut off until a majority of the voters has told it that they know no newer one.
#[derive(Clone, Debug)]
enum Contact {
    /// It does not see enough voters, or they have not answered for [`LEASE_MS`].
    Lost,
    /// It sees them again, and asks them.
    Asking { since: Millis, by: BTreeSet<NodeNo> },
    /// It knew the newest map when it saw them again.
    Current,
}

/// The latest status of a peer.
#[derive(Clone, Debug, Default)]
struct Status {
    adopted: u64,
    filled: Vec<(u16, u64)>,
    quarantined: bool,
    leaving: Option<bool>,
    is_full: bool,
    /// When it came.
    at: Millis,
}

/// Most proposals that wait.
const MAX_WAITING: usize = 256;
/// How often a node that is not a member asks to join.
const JOIN_MS: Millis = 500;
/// How long a ticket is valid.
const TICKET_MS: Millis = 2000;
/// Number of members that are asked at once.
const JOIN_AT_ONCE: usize = 3;
/// After this many rounds without success, a former member proposes its admission itself: all other nodes may be
/// waiting in the same way.
const JOIN_ALONE: u32 = 3;
/// How long another process with this node's id may be seen before this node gives up. It is longer than it takes
/// to notice that a former life is gone.
const TAKEN_MS: Millis = 10_000;
/// How long a cluster must be silent before a node that waits for admission looks for another one.
const SILENT_MS: Millis = 10_000;
/// How long a new cluster may have too few members. The instances that chose the founder wait longer for it than
/// this.
const SETTLE_MS: Millis = 8000;
/// Reports of another process with this id count as separate if they are further apart than this.
const TAKEN_APART_MS: Millis = 8 * JOIN_MS;
/// How often a node sends its status, and the delay after a change.
const STATUS_MS: Millis = 1000;
const STATUS_SOON_MS: Millis = 20;
/// How often the leader plans if nothing has changed.
const PLAN_MS: Millis = 500;
/// How long a member counts as new. It is longer than it takes to notice that its predecessor is gone.
const FRESH_MS: Millis = 5000;
/// If a deadline is missed by this much, the process must have been paused.
pub const STILL_MS: Millis = 3000;
/// The delay before planning after a change.
const PLAN_SOON_MS: Millis = 10;
/// The shortest interval between two maps sent to one peer.
const SEND_MAP_MS: Millis = 200;
/// Number of peers that are asked for a newer map.
const ASKED_FOR_MAP: usize = 4;
/// The shortest interval between two reads of the register, so that reading does not delay planning.
const READ_MS: Millis = 5000;
/// How long the voters stay as they are after new voters did not answer.
const VOTERS_MS: Millis = 10_000;
/// How long a node that lacked room takes no shard.
const FULL_MS: Millis = 30_000;
/// How long a proposal may wait to be started.
const WAIT_MS: Millis = 5000;
/// How long a proposal may take.
const PROPOSE_MS: Millis = 3000;

/// See the file's head.
pub struct Control {
    settings: ControlSettings,
    /// The founding, until this node becomes a member, if its cluster may have to be founded.
    founding: Option<Founding>,
    /// When this node gives up its new cluster, unless more than half of the expected instances have joined by
    /// then. After that it stays `None`.
    settle_by: Option<Millis>,
    /// When the cluster that should admit this node was last heard, and the life and address that sent the
    /// invitation.
    heard_at: Millis,
    invited: Option<(SocketAddr, u64)>,
    cluster: u64,
    /// This life's number; 0 before it is admitted.
    me: NodeNo,
    map: Option<Arc<Map>>,
    membership: Option<Membership>,
    swim: membership::MembershipOutput,
    acceptor: Acceptor,
    proposer: Proposer<Maps>,
    planner: Planner,
    /// The current proposal, and those that wait.
    proposing: Option<Waits>,
    waiting: VecDeque<PendingChange>,
    statuses: BTreeMap<NodeNo, Status>,
    adopted: u64,
    filled: BTreeSet<(u16, u64)>,
    alive: BTreeSet<NodeNo>,
    contact: Contact,
    /// The value that the cores received last.
    isolated: bool,
    /// Whether `ClusterEvent::Isolated` was reported.
    was_cut_off: bool,
    /// Number of shards at risk.
    at_risk: usize,
    /// Whether the only voter is away.
    orphaned: bool,
    /// Since when each missing member is unreachable.
    away_since: BTreeMap<NodeNo, Millis>,
    /// Since when each reachable member is reachable.
    there_since: BTreeMap<NodeNo, Millis>,
    /// When this node sent the last question that each reachable member has answered, or first saw the member.
    answered: BTreeMap<NodeNo, Millis>,
    /// The boot and address of former members that ask to be admitted again. If all nodes start at new addresses, this
    /// is the only way to their votes.
    returning: BTreeMap<NodeId, (u64, SocketAddr)>,
    /// Why this node admits no new member, if it does not.
    closed: Option<&'static str>,
    /// When a map was last sent to each address.
    map_sent: BTreeMap<SocketAddr, Millis>,
    next_seed: usize,
    join_at: Option<Millis>,
    /// Number of rounds in which it asked to be admitted.
    asked: u32,
    /// Since when others report another process with this node's id, and when they did so last.
    taken: Option<(Millis, Millis)>,
    status_at: Millis,
    clocks: Clocks,
    clocks_at: Millis,
    joiners: JoinerWatch,
    plan_at: Millis,
    refused: bool,
    /// Set if this node is stopping: whether it will return.
    leaving: Option<bool>,
    /// Until when this node says that it has no room for further shards.
    full_until: Millis,
    /// Whether this node was the leader at the last check.
    led: bool,
    /// Whether a map may have been chosen that nobody knows.
    must_read: bool,
    /// The earliest time for that read.
    read_at: Millis,
    /// The earliest time for a change of voters.
    voters_at: Millis,
    seed: u64,
    planted: Planted,
}

impl std::fmt::Debug for Control {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let epoch = self.epoch();
        f.debug_struct("Control")
            .field("me", &self.me)
            .field("epoch", &epoch)
            .field("alive", &self.alive)
            .finish_non_exhaustive()
    }
}

/// A number that no other life has: see [`register::Ballot::life`].
fn life(about: &Candidate, seed: u64) -> u64 {
    let mut bytes = [0; 32];
    bytes[..16].copy_from_slice(&about.id.0.to_le_bytes());
    bytes[16..24].copy_from_slice(&about.boot.to_le_bytes());
    bytes[24..].copy_from_slice(&seed.to_le_bytes());
    xxh3_64(&bytes)
}

/// The boot of a life that follows another one in the same process. It is not stored on disk, so the next process may
/// count from an earlier life. It must not arrive at the same number: others would take it for this life, whose data
/// it does not have.
fn following(boot: u64, seed: u64) -> u64 {
    boot.saturating_add(2 + (seed & 0xf_ffff))
}

/// Whether the map knows a former life of this node, and not yet this one.
fn is_returning(map: &Map, id: NodeId, boot: u64) -> bool {
    map.last_life_of(id).is_some_and(|last| last.about.boot < boot)
}

impl Control {
    /// The control plane of one life. `seed` is for its random pauses and phases, and must differ between
    /// processes.
    pub fn new(mut settings: ControlSettings, mut remembered: Remembered, seed: u64) -> Control {
        if let Some(accepted) = remembered.accepted().filter(|map| map.votes_alone(settings.about.id))
            && remembered.map.as_ref().is_none_or(|map| map.epoch < accepted.epoch)
        {
            // A value accepted by the only voter is chosen, or will be. The previous voter set has this voter as a
            // group of its own, so no other value can be chosen. The voters of an older map may be gone.
            remembered.map = Some(accepted);
        }
        let known = remembered.known();
        if let (None, Some(voted)) = (&remembered.map, &known)
            && voted.epoch > 1
        {
            // The node stopped before its first map was on disk. The members in the map that it voted for know
            // which one was chosen.
            let seeds = settings.start.seeds();
            let others = voted.present().map(|m| m.about.peer).filter(|peer| !seeds.contains(peer));
            settings.start = Start::Join(seeds.iter().copied().chain(others).collect());
        }
        if let Some(last) = known.as_ref().and_then(|map| map.last_life_of(settings.about.id)) {
            // The clock may have been ahead when the last life began. A node with a directory already has such a
            // number there.
            settings.about.boot = settings.about.boot.max(last.about.boot + 1);
        }
        let cluster = match (&known, &settings.start) {
            (Some(map), _) => map.cluster,
            (None, Start::Found(new)) => new.cluster,
            (None, Start::Join(_) | Start::Agree { .. }) => 0,
        };
        let about = &settings.about;
        let founding = match &settings.start {
            Start::Agree { seeds, expect, new } if known.is_none() => {
                let me = Instance { id: about.id, boot: about.boot };
                Some(Founding::new(*expect, new.quorums, me, about.peer, seeds))
            }
            _ => None,
        };
        let hint = remembered.voter.accepted.as_ref().map(|(_, value)| value.as_slice());
        let mut proposer = Proposer::new(Maps, NodeNo(0), life(&settings.about, seed), seed, hint);
        if let Some(map) = &remembered.map {
            // It was adopted, so it was chosen.
            proposer.learn(&map.encode());
        }
        Control {
            planner: Planner::new(settings.planner),
            settle_by: founding.is_some().then_some(Millis::MAX),
            founding,
            heard_at: 0,
            invited: None,
            cluster,
            me: NodeNo(0),
            map: remembered.map.map(Arc::new),
            membership: None,
            swim: membership::MembershipOutput::default(),
            acceptor: Acceptor::new(remembered.voter),
            proposer,
            proposing: None,
            waiting: VecDeque::new(),
            statuses: BTreeMap::new(),
            adopted: 0,
            filled: BTreeSet::new(),
            alive: BTreeSet::new(),
            contact: Contact::Lost,
            isolated: true,
            was_cut_off: false,
            at_risk: 0,
            orphaned: false,
            away_since: BTreeMap::new(),
            there_since: BTreeMap::new(),
            answered: BTreeMap::new(),
            returning: BTreeMap::new(),
            closed: None,
            map_sent: BTreeMap::new(),
            next_seed: 0,
            join_at: Some(0),
            asked: 0,
            taken: None,
            status_at: Millis::MAX,
            clocks: Clocks::default(),
            clocks_at: Millis::MAX,
            joiners: JoinerWatch::default(),
            plan_at: Millis::MAX,
            refused: false,
            leaving: None,
            full_until: 0,
            led: false,
            must_read: false,
            read_at: 0,
            voters_at: 0,
            seed,
            planted: Planted::default(),
            settings,
        }
    }

    /// Breaks one rule on purpose, for tests with the feature `planted`.
    pub fn plant(&mut self, planted: Planted) {
        self.planted = planted;
        self.proposer.planted = planted;
    }

    /// The newest map that this node knows, even if not all cores have adopted it.
    pub fn map(&self) -> Option<&Arc<Map>> {
        self.map.as_ref()
    }

    /// The number of this life; 0 before it is admitted.
    pub fn me(&self) -> NodeNo {
        self.me
    }

    /// This node's entry for the map.
    pub fn about(&self) -> &Candidate {
        &self.settings.about
    }

    /// The other nodes, as the membership sees them.
    pub fn members(&self) -> impl Iterator<Item = &membership::MemberView> {
        self.membership.iter().flat_map(Membership::members)
    }

    /// The membership, once it exists.
    pub fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    /// The reachable lives.
    pub fn alive(&self) -> &BTreeSet<NodeNo> {
        &self.alive
    }

    /// The node that plans, as far as this node can see.
    pub fn leader(&self) -> Option<NodeNo> {
        let map = self.map.as_ref()?;
        let seats: BTreeSet<NodeNo> = map.voters.iter().copied().collect();
        seats.into_iter().filter_map(|seat| map.seated(seat)).map(|m| m.no).find(|no| self.answers(*no))
    }

    /// The members that have no room for further shards. Only the leader is told; on other nodes there are none.
    pub fn full_members(&self) -> Vec<NodeNo> {
        let is_told = self.leader() == Some(self.me);
        self.statuses.iter().filter(|(_, status)| is_told && status.is_full).map(|(&no, _)| no).collect()
    }

    /// Whether a life is reachable, and has not fallen silent while shards moved to it.
    fn answers(&self, no: NodeNo) -> bool {
        self.alive.contains(&no) && !self.joiners.is_silent(no)
    }

    fn epoch(&self) -> u64 {
        self.map.as_ref().map_or(0, |map| map.epoch)
    }

    /// This node's seat, if it was ever admitted.
    fn seat(&self) -> Option<NodeNo> {
        self.map.as_ref()?.seat_of(self.settings.about.id)
    }

    fn sender(&self) -> Sender {
        let about = &self.settings.about;
        Sender {
            cluster: self.cluster,
            shards: self.settings.shards,
            id: about.id,
            boot: about.boot,
            no: self.me,
            peer: about.peer,
            epoch: self.epoch(),
        }
    }

    fn envelope(&self, body: Body) -> Vec<u8> {
        Envelope { sender: self.sender(), body }.encode()
    }

    fn send(&self, to: SocketAddr, body: Body, out: &mut ControlOutput) {
        out.messages.push((to, self.envelope(body)));
    }

    /// Handles a datagram.
    pub fn on_datagram(&mut self, now: Now, from: SocketAddr, bytes: &[u8], out: &mut ControlOutput) {
        if let Some(membership) = &mut self.membership {
            membership.on_datagram(now, from, bytes, &mut self.swim);
            self.after_gossip(now, out);
        }
    }

    /// Handles a control message from another node or from this one. Messages of other clusters are refused or
    /// dropped.
    pub fn on_message(&mut self, now: Now, bytes: &[u8], out: &mut ControlOutput) {
        let Ok(Envelope { sender, body }) = Envelope::decode(bytes) else { return };
        if let Err(text) = self.fits(&sender) {
            // Unknown nodes get the reason. If a peer refuses us, that is handled below.
            let asks = match body {
                Body::Join { .. } => true,
                // It has no cluster yet, even if it names one.
                Body::Hello(_) => self.me != NodeNo(0) && sender.shards != self.settings.shards,
                _ => false,
            };
            if asks {
                self.send(sender.peer, Body::Refused { boot: sender.boot, why: text }, out);
                return;
            }
            if !matches!(body, Body::Refused { .. }) {
                return;
            }
        }
        if let Body::Hello(hello) = &body {
            return self.on_hello(now, &sender, hello, out);
        }
        if sender.no != NodeNo(0) {
            self.heard_at = now.mono;
            self.joiners.on_heard(now.mono, sender.no);
        }
        let answers = matches!(body, Body::JoinAgain { .. } | Body::Refused { .. } | Body::Taken { .. });
        if self.cluster == 0 && !answers {
            // The node belongs to the cluster of the node that answers it, not to that of any node that still
            // knows its address.
            return;
        }
        match body {
            // The sender has missed a takeover. Its values must not replace the one that this voter holds.
            Body::Register { message: RegisterMessage::Prepare { .. } | RegisterMessage::Accept { .. }, .. }
                if sender.epoch < self.epoch().saturating_sub(TAKEOVER_EPOCHS / 2) => {}
            Body::Register { to, from, message } => {
                // A node that is not a member proposes its own admission.
                if sender.no == NodeNo(0)
                    && matches!(message, RegisterMessage::Prepare { .. } | RegisterMessage::Accept { .. })
                    && let Some(at) = self.twin(sender.id, sender.peer)
                {
                    return self.send(sender.peer, Body::Taken { boot: sender.boot, at }, out);
                }
                self.on_register(now, (to, from), sender.peer, message, out);
            }
            Body::Gossip(bytes) => {
                if let Some(membership) = &mut self.membership {
                    membership.on_control(now, &bytes, &mut self.swim);
                    self.after_gossip(now, out);
                }
            }
            Body::Join { candidate, ticket } => self.on_join(now, candidate, ticket, out),
            Body::JoinAgain { boot, ticket } => {
                let founds = self.founding.as_ref().is_some_and(Founding::founds);
                if boot == self.settings.about.boot && self.me == NodeNo(0) && !self.refused && !founds {
                    (self.cluster, self.heard_at) = (sender.cluster, now.mono);
                    self.founding.iter_mut().for_each(Founding::on_cluster);
                    self.invited = Some((sender.peer, sender.boot));
                    let candidate = self.settings.about.clone();
                    self.send(sender.peer, Body::Join { candidate, ticket: Some(ticket) }, out);
                }
            }
            Body::Refused { boot, why } => {
                if boot == self.settings.about.boot && self.me == NodeNo(0) && !self.refused {
                    self.refused = true;
                    out.events.push(ClusterEvent::Refused(why));
                }
                return;
            }
            Body::Taken { boot, at } => {
                if boot == self.settings.about.boot {
                    self.on_taken(now, at, out);
                }
                return;
            }
            Body::Hello(_) => {}
            Body::MapWanted => self.send_map(now, sender.peer, out),
            Body::Map(bytes) => {
                if let Ok(map) = Map::decode(&bytes)
                    && (self.cluster == 0 || map.cluster == self.cluster)
                {
                    self.learn(now, map, out);
                }
            }
            Body::Status { adopted, filled, quarantined, leaving, is_full } => {
                self.on_status(now, sender.no, Status { adopted, filled, quarantined, leaving, is_full, at: now.mono });
            }
            Body::ClockAsked { sent } => self.send(sender.peer, Body::ClockTold { sent, wall: now.wall }, out),
            Body::ClockTold { sent, wall } if self.alive.contains(&sender.no) && sender.no != self.me => {
                self.clocks.on_answer(now, sender.no, sent, wall);
                self.look_at_clocks(now, out);
                self.answered.entry(sender.no).and_modify(|at| *at = sent.min(now.mono).max(*at));
                if let Contact::Asking { since, by } = &mut self.contact
                    && sent >= *since
                    && sender.epoch <= self.map.as_ref().map_or(0, |map| map.epoch)
                {
                    by.insert(sender.no);
                    self.after_gossip(now, out);
                }
            }
            Body::ClockTold { .. } => {}
        }
        // The side with the older map gets the newer one.
        if sender.epoch > self.epoch() {
            self.send(sender.peer, Body::MapWanted, out);
        } else if sender.epoch < self.epoch() && sender.no != NodeNo(0) && sender.id != self.settings.about.id {
            self.send_map(now, sender.peer, out);
        }
    }

    /// Handles a hello from an instance that knows no cluster. A member invites it. Other instances check whether
    /// they are enough to found a cluster.
    fn on_hello(&mut self, now: Now, sender: &Sender, hello: &FoundingHello, out: &mut ControlOutput) {
        // A node on disk may have data of a cluster that cannot admit it yet. No empty one may take its place.
        if self.me != NodeNo(0) || self.map.is_some() && self.settings.about.storage.lasts() {
            let ticket = Ticket { boot: self.settings.about.boot, at: now.mono };
            return self.send(sender.peer, Body::JoinAgain { boot: sender.boot, ticket }, out);
        }
        if self.invited.is_some_and(|(peer, boot)| peer == sender.peer && boot < sender.boot) {
            // The node that has invited this one has no cluster any more. Other members, if there are any, will
            // invite it again.
            self.forget_cluster(now);
        }
        if let Some(founding) = &mut self.founding {
            let (from, mut wants) =
                (Instance { id: sender.id, boot: sender.boot }, founding::FoundingOutput::default());
            founding.on_hello(now, from, sender.peer, hello, &mut wants);
            self.agree(now, wants, out);
        }
    }

    /// The cluster that should admit this node may be gone: look for another one.
    fn forget_cluster(&mut self, now: Now) {
        if let Some(founding) = self.founding.as_mut().filter(|founding| !founding.founds()) {
            (self.cluster, self.invited) = (0, None);
            founding.on_cluster_lost(now);
        }
    }

    /// Does the work that the founding requests.
    fn agree(&mut self, now: Now, wants: founding::FoundingOutput, out: &mut ControlOutput) {
        for (to, hello) in wants.hellos {
            self.send(to, Body::Hello(hello), out);
        }
        if let (true, Some(founding), Start::Agree { new, .. }) = (wants.founds, &self.founding, &self.settings.start) {
            self.cluster = new.cluster;
            out.events.push(ClusterEvent::Founds { cluster: new.cluster, with: founding.in_sight(now.mono) });
            self.join_at = Some(now.mono);
        }
    }

    /// The settings of the cluster that this node founds, if it does.
    fn new_cluster(&self) -> Option<&NewCluster> {
        match &self.settings.start {
            Start::Found(new) => Some(new),
            Start::Agree { new, .. } if self.founding.as_ref().is_some_and(Founding::founds) => Some(new),
            _ => None,
        }
    }

    /// Checks whether a sender may belong to our cluster.
    fn fits(&self, sender: &Sender) -> Result<(), String> {
        if sender.cluster != 0 && self.cluster != 0 && sender.cluster != self.cluster {
            return Err(format!(
                "this node belongs to cluster {:016x}, not {:016x}: remove the directory of one of them, or correct the seeds",
                self.cluster, sender.cluster
            ));
        }
        if sender.shards != self.settings.shards {
            return Err(format!(
                "the cluster has {} shards and the node {}: start it with --shards {0}",
                self.settings.shards, sender.shards
            ));
        }
        Ok(())
    }

    fn send_map(&mut self, now: Now, to: SocketAddr, out: &mut ControlOutput) {
        let Some(map) = &self.map else { return };
        let lately = self.map_sent.get(&to).is_some_and(|&at| at + SEND_MAP_MS > now.mono);
        if !lately {
            let body = Body::Map(map.encode());
            self.map_sent.retain(|_, at| *at + SEND_MAP_MS > now.mono);
            self.map_sent.insert(to, now.mono);
            self.send(to, body, out);
        }
    }

    fn on_register(
        &mut self,
        now: Now,
        (to, from): (NodeNo, NodeNo),
        peer: SocketAddr,
        message: RegisterMessage,
        out: &mut ControlOutput,
    ) {
        match &message {
            RegisterMessage::Prepare { .. } | RegisterMessage::Accept { .. } => {
                // A founder has no map yet when it asks itself. Any other node without a seat has no vote. If a
                // machine was replaced, the new node may be asked under the name of the old one, whose promises it
                // does not know.
                let founds = self.map.is_none() && self.new_cluster().is_some();
                if self.seat() != Some(to) && !(founds && peer == self.settings.about.peer) {
                    return;
                }
                if let Some(answer) = self.acceptor.on_message(message) {
                    let voter = answer.persist.then(|| self.acceptor.encode_state());
                    let body = Body::Register { to: from, from: to, message: answer.reply };
                    out.disk.push_back(Disk { voter, then: Some((peer, self.envelope(body))) });
                }
            }
            _ => {
                let mut wants = Vec::new();
                self.proposer.on_message(now, from, message, &mut wants);
                self.follow(now, wants, out);
            }
        }
    }

    /// Does the work that the proposer requests.
    fn follow(&mut self, now: Now, wants: Vec<register::ProposerOutput<MapRefusal>>, out: &mut ControlOutput) {
        for want in wants {
            match want {
                register::ProposerOutput::Send { to, message } => {
                    let at = match &self.map {
                        // A returning voter may have another address than the one in the map.
                        Some(_) if self.seat() == Some(to) => Some(self.settings.about.peer),
                        Some(map) => map.last_seated(to).map(|m| {
                            let returning = self.returning.get(&m.about.id).filter(|_| !self.alive.contains(&m.no));
                            returning.map_or(m.about.peer, |(_, peer)| *peer)
                        }),
                        None => Some(self.settings.about.peer),
                    };
                    if let Some(at) = at {
                        let from = self.seat().unwrap_or(NodeNo(0));
                        self.send(at, Body::Register { to, from, message }, out);
                    }
                }
                register::ProposerOutput::Learned(value) => {
                    if let Ok(map) = Map::decode(&value) {
                        let fresh = map.epoch > self.epoch();
                        self.learn(now, map, out);
                        if fresh {
                            self.spread(out);
                        }
                    }
                }
                register::ProposerOutput::Done(outcome) => self.proposed(now, outcome, out),
            }
        }
    }

    /// Sends the map to every member.
    fn spread(&self, out: &mut ControlOutput) {
        let Some(map) = &self.map else { return };
        let bytes = self.envelope(Body::Map(map.encode()));
        for member in map.present().filter(|m| m.about.id != self.settings.about.id) {
            out.messages.push((member.about.peer, bytes.clone()));
        }
    }

    fn proposed(&mut self, now: Now, outcome: register::ProposalOutcome<MapRefusal>, out: &mut ControlOutput) {
        use register::ProposalOutcome;
        let waits = self.proposing.take().unwrap_or(Waits::Nobody);
        let failed_to_read = waits == Waits::Reading && outcome == ProposalOutcome::Unavailable;
        self.must_read |= outcome == ProposalOutcome::Unknown || failed_to_read;
        let refused = match &outcome {
            ProposalOutcome::Chosen(_) | ProposalOutcome::Exists(_) => None,
            ProposalOutcome::Refused(refusal) => Some(refusal.to_string()),
            ProposalOutcome::Illegal => Some("the change makes no valid map".into()),
            ProposalOutcome::Unavailable => Some("too few voters answer; nothing was changed".into()),
            ProposalOutcome::Unknown => Some("too few voters answer; the change may still come".into()),
        };
        match waits {
            Waits::Joiner(peer, id, boot) => match &outcome {
                // The node will ask again.
                ProposalOutcome::Unavailable | ProposalOutcome::Unknown => {}
                // The node is already in the map, or its former life is.
                ProposalOutcome::Refused(MapRefusal::Duplicate { boot: known_boot, .. }) => {
                    let last = self.map.as_ref().and_then(|map| map.last_life_of(id));
                    let known = last.is_some_and(|m| m.about.peer == peer);
                    match known {
                        true => self.send_map(now, peer, out),
                        false => {
                            let why = MapRefusal::Duplicate { id, boot: *known_boot }.to_string();
                            self.send(peer, Body::Refused { boot, why }, out);
                        }
                    }
                }
                _ => match refused {
                    None => self.send_map(now, peer, out),
                    Some(why) => self.send(peer, Body::Refused { boot, why }, out),
                },
            },
            Waits::Operator(token) => out.proposed.push((token, refused.map_or(Ok(()), Err))),
            // Gossip may need a moment longer to tell which nodes are left.
            Waits::Takeover(_, until)
                if outcome == ProposalOutcome::Unavailable && !self.is_isolated() && now.mono < until =>
            {
                self.ask(now, MapChange::Steps(Vec::new()), waits, out);
            }
            Waits::Takeover(token, _) => match self.takeover_map(outcome == ProposalOutcome::Unavailable) {
                Ok(map) => return self.impose(now, token, &map, out),
                Err(why) => out.proposed.push((token, Err(why))),
            },
            // The node is no longer a member, so it gets the map separately.
            Waits::Leaver(peer) => {
                if let (ProposalOutcome::Chosen(map), true) = (outcome, peer != self.settings.about.peer) {
                    self.send(peer, Body::Map(map), out);
                }
            }
            Waits::Voters if matches!(outcome, ProposalOutcome::Unavailable | ProposalOutcome::Unknown) => {
                // A node that should vote is alive but does not answer, perhaps because its disk has failed.
                // Everything else continues.
                self.voters_at = now.mono + VOTERS_MS;
            }
            Waits::Reading | Waits::Voters | Waits::Nobody => {}
        }
        self.plan_at = self.plan_at.min(now.mono + PLAN_SOON_MS);
        self.next_proposal(now, out);
    }

    /// Checks for a chosen map that nobody has heard of, because its proposer died or got too few answers.
    fn read(&mut self, now: Now, out: &mut ControlOutput) {
        self.proposing = Some(Waits::Reading);
        let mut wants = Vec::new();
        if self.proposer.read(now, PROPOSE_MS, &mut wants).is_ok() {
            self.follow(now, wants, out);
        }
    }

    /// Proposes the next waiting change, if the proposer is free.
    fn next_proposal(&mut self, now: Now, out: &mut ControlOutput) {
        while !self.proposer.is_busy() {
            let Some(PendingChange { change, waits, until }) = self.waiting.pop_front() else { return };
            self.proposing = Some(waits);
            if until < now.mono {
                return self.proposed(now, register::ProposalOutcome::Unavailable, out);
            }
            let mut wants = Vec::new();
            if self.proposer.propose(now, change, PROPOSE_MS, &mut wants).is_ok() {
                self.follow(now, wants, out);
            }
        }
    }

    fn ask(&mut self, now: Now, change: MapChange, waits: Waits, out: &mut ControlOutput) {
        let known = self.waiting.iter().any(|known| known.waits == waits) || self.proposing.as_ref() == Some(&waits);
        if known && waits != Waits::Nobody {
            return;
        }
        if self.waiting.len() >= MAX_WAITING {
            if let Waits::Operator(token) | Waits::Takeover(token, _) = waits {
                out.proposed.push((token, Err("too many changes of the map are waiting; try again later".into())));
            }
            return;
        }
        // Before a takeover, all other changes would wait for voters in vain.
        let place = if matches!(waits, Waits::Takeover(..)) { 0 } else { self.waiting.len() };
        self.waiting.insert(place, PendingChange { change, waits, until: now.mono + WAIT_MS });
        self.next_proposal(now, out);
    }

    /// Requests a change of the map for an operator. The result comes in [`ControlOutput::proposed`].
    pub fn propose(&mut self, now: Now, token: u64, change: MapChange, out: &mut ControlOutput) {
        self.ask(now, change, Waits::Operator(token), out);
    }

    /// Lets the cluster go on without a majority of its voters, on an operator's word that it has ended
    /// ([`MapChange::TakeOver`]). The voters are asked once more before. The result comes in
    /// [`ControlOutput::proposed`].
    pub fn take_over(&mut self, now: Now, token: u64, out: &mut ControlOutput) {
        // This changes nothing, but only a majority can say so.
        self.ask(now, MapChange::Steps(Vec::new()), Waits::Takeover(token, now.mono + SILENT_MS), out);
    }

    /// The map after a takeover by this node, or the reason against one.
    fn takeover_map(&self, voters_are_silent: bool) -> Result<Map, String> {
        let Some(map) = self.map.as_ref().filter(|_| voters_are_silent) else {
            return Err(
                "a majority of the voters answers, so no takeover is needed: REMOVE the members that are gone".into()
            );
        };
        if !self.is_isolated() {
            return Err(
                "the voters do not vote, but gossip says that they run: stop them, or look at their logs".into()
            );
        }
        let change = MapChange::TakeOver { life: self.me, reachable: self.alive.iter().copied().collect() };
        map.apply(&change).map_err(|refusal| refusal.to_string())
    }

    /// Has a map chosen by this node's vote alone.
    fn impose(&mut self, now: Now, token: u64, map: &Map, out: &mut ControlOutput) {
        self.proposing = Some(Waits::Operator(token));
        let mut wants = Vec::new();
        if self.proposer.impose(now, map.encode(), PROPOSE_MS, &mut wants).is_ok() {
            self.follow(now, wants, out);
        }
    }

    fn on_join(&mut self, now: Now, candidate: Candidate, ticket: Option<Ticket>, out: &mut ControlOutput) {
        if self.map.as_ref().is_some_and(|map| is_returning(map, candidate.id, candidate.boot)) {
            self.returning.insert(candidate.id, (candidate.boot, candidate.peer));
        }
        let Some(map) = self.map.as_ref().filter(|_| self.me != NodeNo(0)) else { return };
        let admitted =
            map.life_of(candidate.id).is_some_and(|m| m.about.boot == candidate.boot && m.about == candidate);
        if admitted {
            return self.send_map(now, candidate.peer, out);
        }
        // If the former life is still alive at another address, two processes use one id. If it has the same
        // address it must be gone, or the new process could not listen there.
        if let Some(twin) = self.twin(candidate.id, candidate.peer) {
            return self.send(candidate.peer, Body::Taken { boot: candidate.boot, at: twin }, out);
        }
        let boot = self.settings.about.boot;
        let is_fresh = |at| now.mono.checked_sub(at).is_some_and(|age| age <= TICKET_MS);
        if !ticket.is_some_and(|ticket| ticket.boot == boot && is_fresh(ticket.at)) {
            let ticket = Ticket { boot, at: now.mono };
            return self.send(candidate.peer, Body::JoinAgain { boot: candidate.boot, ticket }, out);
        }
        if let Some(why) = self.closed.filter(|_| map.last_life_of(candidate.id).is_none()) {
            return self.send(candidate.peer, Body::Refused { boot: candidate.boot, why: why.to_owned() }, out);
        }
        let waits = Waits::Joiner(candidate.peer, candidate.id, candidate.boot);
        self.ask(now, MapChange::Admit(candidate), waits, out);
    }

    /// The address of the live node with that id, if it is not `at`.
    fn twin(&self, id: NodeId, at: SocketAddr) -> Option<SocketAddr> {
        let twin = self.map.as_ref()?.life_of(id).filter(|m| self.alive.contains(&m.no) && m.about.peer != at);
        twin.map(|twin| twin.about.peer)
    }

    /// A member reports another process with this node's id. It may be a former life whose end nobody has noticed
    /// yet.
    fn on_taken(&mut self, now: Now, at: SocketAddr, out: &mut ControlOutput) {
        if self.me != NodeNo(0) || self.refused {
            return;
        }
        // After a longer silence, the member may no longer see that process.
        let lately = self.taken.filter(|(_, last)| now.mono <= last + TAKEN_APART_MS);
        let since = lately.map_or(now.mono, |(since, _)| since);
        self.taken = Some((since, now.mono));
        self.asked = 0;
        if now.mono >= since + TAKEN_MS {
            self.refused = true;
            out.events.push(ClusterEvent::Refused(format!(
                "another process with this node's id runs at {at}: stop it, or give this one a directory of its own (--dir)"
            )));
        }
    }

    /// Handles a chosen map.
    fn learn(&mut self, now: Now, map: Map, out: &mut ControlOutput) {
        if map.placements.len() != usize::from(self.settings.shards) {
            if !self.refused {
                self.refused = true;
                let text = format!("the cluster has {} shards: start with --shards {0}", map.placements.len());
                out.events.push(ClusterEvent::Refused(text));
            }
            return;
        }
        if map.epoch <= self.epoch() && self.me != NodeNo(0) {
            return;
        }
        let about = &mut self.settings.about;
        let last = map.last_life_of(about.id).filter(|last| self.me == NodeNo(0) && last.about.peer == about.peer);
        let boot = about.boot;
        if let Some(last) = last.filter(|last| last.about.boot > boot || last.about.boot == boot && last.is_over()) {
            // Its former life began when the clock was ahead, or this one was given up before the node heard of it.
            about.boot = following(last.about.boot, self.seed);
            self.founding.iter_mut().for_each(|founding| founding.set_boot(about.boot));
        }
        if self.founding.is_some() && map.life_of(about.id).is_none_or(|life| life.about.boot != about.boot) {
            // The cluster may vanish before it admits this node, which then joins another one.
            return;
        }
        self.proposer.learn(&map.encode());
        let about = &self.settings.about;
        let life = map.life_of(about.id).filter(|m| m.about.boot == about.boot).map(|m| m.no);
        let (before, map) = (self.me, Arc::new(map));
        self.cluster = map.cluster;
        let last = self.map.replace(map.clone());
        self.me = life.unwrap_or(NodeNo(0));
        out.events.push(ClusterEvent::Map(map.epoch));
        let lost = last.as_ref().map_or(0, |last| watch::lost(last, &map));
        if lost > 0 {
            out.events.push(ClusterEvent::Lost(lost));
        }
        if let Some(last) = last.filter(|_| before != NodeNo(0)) {
            let copies = watch::moved(&last, &map);
            if !copies.is_empty() {
                out.events.push(ClusterEvent::Moved { epoch: map.epoch, copies });
            }
        }
        // A node that was released keeps its last map until it ends: its links still carry this map. And no map touches
        // data on disk before it names the node.
        let is_stranger = before == NodeNo(0) && self.settings.about.storage.lasts();
        if self.me != NodeNo(0) || self.leaving.is_none() && !is_stranger {
            out.adopt = Some((map.clone(), self.me));
        }
        self.proposer.set_node(self.seat().unwrap_or(NodeNo(0)));
        if let Contact::Asking { .. } = self.contact {
            self.clocks_at = now.mono;
        }
        match (before, self.me) {
            (NodeNo(0), NodeNo(0)) => {}
            (NodeNo(0), me) => {
                match self.settle_by {
                    None => out.events.push(ClusterEvent::Admitted(me)),
                    Some(_) => self.settle_by = Some(now.mono + SETTLE_MS),
                }
                (self.join_at, self.refused) = (None, false);
                (self.asked, self.taken, self.invited) = (0, None, None);
                self.start_membership(now, out);
                self.invite(now, out);
            }
            (_, NodeNo(0)) => self.on_over(now, out),
            _ => {}
        }
        if self.settle_by.is_some() && self.me != NodeNo(0) && self.has_come() {
            self.settle_by = None;
            out.events.push(ClusterEvent::Admitted(self.me));
        }
        // The statuses of lives that are gone no longer matter.
        self.returning.retain(|id, (boot, _)| is_returning(&map, *id, *boot));
        self.statuses.retain(|no, _| map.member(*no).is_some());
        self.filled.retain(|(shard, epoch)| map.placements[usize::from(*shard)].epoch == *epoch);
        if let Some(membership) = &mut self.membership {
            membership.on_map(now, map.present().map(|m| m.about.id), &mut self.swim);
            self.after_gossip(now, out);
        }
        if self.membership.is_some() {
            self.tell_risk(out);
        }
        self.watch_joiners(now);
        self.plan_at = self.plan_at.min(now.mono + PLAN_SOON_MS);
    }

    /// A voter watches the nodes that shards move to, and meanwhile the voters that would lead before it: it may have
    /// to turn the moves back in their place.
    fn watch_joiners(&mut self, now: Now) {
        let Some(map) = &self.map else { return };
        let mut watched = BTreeSet::new();
        if let Some(me) = map.member(self.me).filter(|me| map.voters.contains(&me.seat)) {
            watched.extend(map.placements.iter().filter_map(|placement| placement.joining));
            if !watched.is_empty() {
                let before = map.voters.iter().filter(|seat| **seat < me.seat);
                watched.extend(before.filter_map(|&seat| map.seated(seat)).map(|voter| voter.no));
            }
        }
        watched.retain(|no| *no != self.me && self.alive.contains(no));
        self.joiners.watch(now.mono, watched, &self.alive);
    }

    /// Asks the nodes that shards move to for a sign of life: their clocks.
    fn ask_joiners(&mut self, now: Now, out: &mut ControlOutput) {
        for no in self.joiners.on_deadline(now.mono) {
            if let Some(member) = self.map.as_ref().and_then(|map| map.member(no)) {
                self.send(member.about.peer, Body::ClockAsked { sent: now.mono }, out);
            }
            if self.joiners.is_silent(no) {
                self.plan_at = self.plan_at.min(now.mono);
            }
        }
    }

    /// Whether more than half of the expected instances have joined the cluster.
    fn has_come(&self) -> bool {
        let Start::Agree { expect, .. } = self.settings.start else { return true };
        self.map.as_ref().is_some_and(|map| 2 * usize::from(map.next_no - 1) > expect)
    }

    /// Ends this node because the others did not come, and may now found another cluster. This one has served
    /// nobody.
    fn give_up(&mut self, out: &mut ControlOutput) {
        let Start::Agree { expect, .. } = self.settings.start else { return };
        self.settle_by = None;
        self.refused = true;
        let came = self.map.as_ref().map_or(0, |map| map.next_no - 1);
        out.events.push(ClusterEvent::Refused(format!(
            "of {expect} expected nodes {came} came to the new cluster, and more than half are needed: start it again, and look why the others do not reach it"
        )));
    }

    /// Ends the founding, and invites the instances that waited for it.
    fn invite(&mut self, now: Now, out: &mut ControlOutput) {
        let Some(founding) = self.founding.take().filter(Founding::founds) else { return };
        for (peer, boot) in founding.others() {
            let ticket = Ticket { boot: self.settings.about.boot, at: now.mono };
            self.send(peer, Body::JoinAgain { boot, ticket }, out);
        }
    }

    fn start_membership(&mut self, now: Now, out: &mut ControlOutput) {
        let Some(map) = self.map.clone() else { return };
        let identity = |about: &Candidate, no| Identity { no, ..Identity::new(about.id, about.boot, about.peer) };
        let mut settings = self.settings.membership.clone();
        settings.seeds = self.settings.start.seeds().to_vec();
        let us = identity(&self.settings.about, self.me);
        let mut membership = Membership::new(self.cluster, us, settings, self.seed);
        let others = map.present().filter(|m| m.no != self.me).map(|m| identity(&m.about, m.no));
        membership.join(now, others, &mut self.swim);
        self.membership = Some(membership);
        (self.status_at, self.clocks_at, self.plan_at) = (now.mono, now.mono, now.mono);
        self.after_gossip(now, out);
    }

    /// Handles the end of this life: it was given up or released.
    fn on_over(&mut self, now: Now, out: &mut ControlOutput) {
        if self.leaving.is_some() {
            out.events.push(ClusterEvent::Released);
            (self.join_at, self.status_at, self.clocks_at, self.plan_at) =
                (None, Millis::MAX, Millis::MAX, Millis::MAX);
        } else {
            out.events.push(ClusterEvent::Expelled);
            self.reborn(now, out);
        }
    }

    /// Starts another life, because this one was given up.
    fn reborn(&mut self, now: Now, out: &mut ControlOutput) {
        self.settings.about.boot = now.wall.max(following(self.settings.about.boot, self.seed));
        if self.settings.about.storage.lasts() {
            self.settings.about.storage = NodeStorage::UsedDisk;
        }
        self.membership = None;
        self.adopted = 0;
        self.filled.clear();
        self.statuses.clear();
        self.alive.clear();
        self.away_since.clear();
        self.answered.clear();
        self.joiners = JoinerWatch::default();
        out.alive = Some((BTreeSet::new(), true));
        (self.contact, self.isolated) = (Contact::Lost, true);
        (self.join_at, self.status_at, self.plan_at) = (Some(now.mono), Millis::MAX, Millis::MAX);
        self.clocks_at = Millis::MAX;
    }

    /// Passes on the output of the membership, and tells the cores which lives are alive.
    fn after_gossip(&mut self, now: Now, out: &mut ControlOutput) {
        out.datagrams.extend(self.swim.datagrams());
        let control: Vec<_> = self.swim.control().collect();
        for (to, bytes) in control {
            self.send(to, Body::Gossip(bytes), out);
        }
        let events: Vec<_> = self.swim.events().collect();
        for event in events {
            use membership::MemberEvent as Seen;
            match event {
                Seen::Up { id, .. } => out.events.push(ClusterEvent::Up(id)),
                Seen::Down { id, .. } => out.events.push(ClusterEvent::Down(id)),
                Seen::Left { id, .. } => out.events.push(ClusterEvent::Left(id)),
                Seen::Renamed { .. } => {}
                // Only this matters: whether the map can be changed from here. See `is_isolated`.
                Seen::Isolated(_) => {}
                Seen::DuplicateId { boot } if boot > self.settings.about.boot => {
                    out.events.push(ClusterEvent::Duplicate { boot });
                }
                Seen::DuplicateId { .. } => {}
                Seen::Expelled => {
                    self.me = NodeNo(0);
                    if let Some(map) = &self.map {
                        out.adopt = Some((map.clone(), NodeNo(0)));
                    }
                    return self.on_over(now, out);
                }
            }
        }
        let (Some(map), Some(membership)) = (&self.map, &self.membership) else { return };
        let is_alive = |m: &&crate::map::Member| m.no == self.me || membership.is_alive(m.about.id, m.about.boot);
        let alive: BTreeSet<NodeNo> = map.present().filter(is_alive).map(|m| m.no).collect();
        let listed = map.members.iter().filter(|m| m.standing != Standing::Lost);
        let away: Vec<NodeNo> = listed.map(|m| m.no).filter(|no| !alive.contains(no)).collect();
        self.away_since.retain(|no, _| away.contains(no));
        for no in away {
            self.away_since.entry(no).or_insert_with(|| {
                // One that ended right after its admission was never alive here. The planner must count its time, too.
                self.plan_at = self.plan_at.min(now.mono + PLAN_SOON_MS);
                now.mono
            });
        }
        self.there_since.retain(|no, _| alive.contains(no));
        self.answered.retain(|no, _| alive.contains(no));
        for &no in &alive {
            self.there_since.entry(no).or_insert(now.mono);
            self.answered.entry(no).or_insert(now.mono);
        }
        let changed = alive != self.alive;
        // A node that is gone may have left a change unfinished.
        self.must_read |= self.led && changed;
        self.alive = alive;
        self.look_at_contact(now);
        let isolated = !matches!(self.contact, Contact::Current);
        if changed || isolated != self.isolated {
            if isolated != self.isolated && (isolated || self.was_cut_off) {
                self.was_cut_off = isolated;
                out.events.push(ClusterEvent::Isolated(isolated));
            }
            self.isolated = isolated;
            out.alive = Some((self.alive.clone(), isolated));
            self.plan_at = self.plan_at.min(now.mono + PLAN_SOON_MS);
            self.status_at = self.status_at.min(now.mono + STATUS_SOON_MS);
        }
        if changed {
            self.watch_joiners(now);
            self.tell_risk(out);
        }
    }

    /// Reports when more shards are at risk than before, and when none is left.
    fn tell_risk(&mut self, out: &mut ControlOutput) {
        let Some(map) = &self.map else { return };
        let at_risk = watch::at_risk(map, &self.alive);
        if at_risk > self.at_risk || at_risk == 0 && self.at_risk > 0 {
            out.events.push(ClusterEvent::AtRisk(at_risk));
        }
        self.at_risk = at_risk;
    }

    /// Sets the current addresses of the seeds.
    pub fn set_seeds(&mut self, now: Now, addresses: Vec<SocketAddr>) {
        self.founding.iter_mut().for_each(|founding| founding.set_seeds(&addresses));
        if let Start::Join(seeds) | Start::Agree { seeds, .. } = &mut self.settings.start {
            *seeds = addresses;
            self.join_at = self.join_at.map(|at| at.min(now.mono));
        }
    }

    /// Refuses new members with this reason, or admits them again.
    pub fn set_closed(&mut self, why: Option<&'static str>) {
        self.closed = why;
    }

    /// Sets the seeds that may know a cluster: [`Founding::set_doubtful`].
    pub fn set_doubtful(&mut self, seeds: DoubtfulSeeds) {
        self.founding.iter_mut().for_each(|founding| founding.set_doubtful(seeds));
    }

    /// Call this when all cores have adopted the map of that epoch.
    pub fn on_adopted(&mut self, now: Now, epoch: u64) {
        self.adopted = self.adopted.max(epoch);
        self.status_at = self.status_at.min(now.mono + STATUS_SOON_MS);
    }

    /// Call this when a core has all data of a shard that it needs at that shard epoch.
    pub fn on_filled(&mut self, now: Now, shard: u16, epoch: u64) {
        let fits =
            self.map.as_ref().and_then(|map| map.placements.get(usize::from(shard))).is_some_and(|p| p.epoch == epoch);
        if fits && self.me != NodeNo(0) {
            self.filled.insert((shard, epoch));
            self.status_at = self.status_at.min(now.mono + STATUS_SOON_MS);
        }
    }

    /// Call this when a core has no room for further entries. Returns whether that is news.
    pub fn on_full(&mut self, now: Now) -> bool {
        let is_news = std::mem::replace(&mut self.full_until, now.mono + FULL_MS) <= now.mono;
        if is_news {
            self.status_at = self.status_at.min(now.mono);
        }
        is_news
    }

    /// Call this when a core has met a peer with a newer map: a live node must have it.
    pub fn on_wanted(&mut self, epoch: u64, out: &mut ControlOutput) {
        let Some(map) = self.map.clone().filter(|_| epoch > self.epoch()) else { return };
        for member in map.present().filter(|m| m.no != self.me && self.alive.contains(&m.no)).take(ASKED_FOR_MAP) {
            self.send(member.about.peer, Body::MapWanted, out);
        }
    }

    fn on_status(&mut self, now: Now, from: NodeNo, status: Status) {
        let known = self.map.as_ref().and_then(|map| map.member(from)).is_some();
        if known {
            self.statuses.insert(from, status);
            self.plan_at = self.plan_at.min(now.mono + PLAN_SOON_MS);
        }
    }

    /// When to call [`Control::on_deadline`].
    pub fn next_deadline(&self) -> Option<Millis> {
        let own = [self.join_at, self.settle_by, Some(self.status_at), Some(self.clocks_at), Some(self.plan_at)];
        let machines = [
            self.proposer.next_deadline(),
            self.joiners.next_deadline(),
            self.membership.as_ref().and_then(Membership::next_deadline),
            self.founding.as_ref().and_then(Founding::next_deadline),
        ];
        own.into_iter().chain(machines).flatten().filter(|&at| at != Millis::MAX).min()
    }

    /// Does the work that is due.
    pub fn on_deadline(&mut self, now: Now, out: &mut ControlOutput) {
        if self.proposer.next_deadline().is_some_and(|at| at <= now.mono) {
            let mut wants = Vec::new();
            self.proposer.on_deadline(now, &mut wants);
            self.follow(now, wants, out);
        }
        if let Some(membership) = &mut self.membership
            && membership.next_deadline().is_some_and(|at| at <= now.mono)
        {
            membership.on_deadline(now, &mut self.swim);
            self.after_gossip(now, out);
        }
        if let Some(founding) = &mut self.founding
            && founding.next_deadline().is_some_and(|at| at <= now.mono)
        {
            let mut wants = founding::FoundingOutput::default();
            founding.on_deadline(now, &mut wants);
            self.agree(now, wants, out);
        }
        if self.join_at.is_some_and(|at| at <= now.mono) {
            self.join_at = Some(now.mono + JOIN_MS);
            self.join(now, out);
        }
        if self.settle_by.is_some_and(|at| at <= now.mono) {
            self.give_up(out);
        }
        if self.status_at <= now.mono {
            self.status_at = now.mono + STATUS_MS;
            self.tell_status(now, out);
        }
        if self.clocks_at <= now.mono {
            self.clocks_at = now.mono + clocks::ASK_MS;
            self.ask_clocks(now, out);
        }
        if self.joiners.next_deadline().is_some_and(|at| at <= now.mono) {
            self.ask_joiners(now, out);
        }
        if self.plan_at <= now.mono {
            if now.mono >= self.plan_at + STILL_MS {
                // This process stood still, and was not there to see whether the others were.
                self.away_since.values_mut().for_each(|since| *since = now.mono);
                // They may have given it up. Gossip would be slow to miss them, because it doubts itself now.
                self.contact = Contact::Lost;
                self.after_gossip(now, out);
            }
            self.plan_at = now.mono + PLAN_MS;
            self.plan(now, out);
        }
        self.next_proposal(now, out);
    }

    /// Tries again to be admitted.
    fn join(&mut self, now: Now, out: &mut ControlOutput) {
        if self.refused {
            return;
        }
        let about = self.settings.about.clone();
        if let (None, Some(new)) = (&self.map, self.new_cluster()) {
            if !self.proposer.is_busy() {
                let first = Map::create(new.cluster, new.seed, new.shards, new.quorums, about).encode();
                let mut wants = Vec::new();
                if self.proposer.create(now, first, PROPOSE_MS, &mut wants).is_ok() {
                    self.follow(now, wants, out);
                }
            }
            return;
        }
        self.asked += 1;
        self.look_for_lost_voter(out);
        if self.map.is_some() && !self.proposer.is_busy() && self.asked > JOIN_ALONE {
            // It knows voters from its former life, or from the life that was given up.
            self.ask(now, MapChange::Admit(about.clone()), Waits::Nobody, out);
        }
        if self.founding.is_some() {
            // Its hellos already ask.
            if self.cluster != 0 && now.mono > self.heard_at + SILENT_MS {
                self.forget_cluster(now);
            }
            return;
        }
        let seeds = self.asked();
        for _ in 0..seeds.len().min(JOIN_AT_ONCE) {
            self.next_seed = (self.next_seed + 1) % seeds.len();
            self.send(seeds[self.next_seed], Body::Join { candidate: about.clone(), ticket: None }, out);
        }
    }

    /// A node that its cluster has given up can return only while somebody votes there. This reports when the only
    /// voter has been silent for so long that it may not return.
    fn look_for_lost_voter(&mut self, out: &mut ControlOutput) {
        let Some(map) = self.map.as_ref().filter(|map| map.voters.len() == 1) else { return };
        let voter = map.seated(map.voters[0]).filter(|voter| voter.about.id != self.settings.about.id);
        if let (Some(voter), false) = (voter, self.orphaned)
            && u64::from(self.asked) * JOIN_MS >= SILENT_MS
        {
            out.events.push(ClusterEvent::Orphaned(voter.about.peer));
            self.orphaned = true;
        }
    }

    /// The addresses that a node asks before it is a member: the seeds, and nodes known from a former life or from
    /// others.
    pub fn asked(&self) -> Vec<SocketAddr> {
        let mut asked = self.settings.start.seeds().to_vec();
        let others = |m: &&crate::map::Member| m.about.id != self.settings.about.id;
        let members = self.map.iter().flat_map(|map| map.present()).filter(others).map(|m| m.about.peer);
        for peer in members.chain(self.founding.iter().flat_map(Founding::others).map(|(peer, _)| peer)) {
            if !asked.contains(&peer) {
                asked.push(peer);
            }
        }
        asked.retain(|&peer| peer != self.settings.about.peer);
        asked
    }

    /// Contacts seeds that are not members, if this node is one. They may belong to another cluster by mistake,
    /// which the links then detect.
    pub fn ask_strangers(&self, out: &mut ControlOutput) {
        let Some(map) = self.map.as_ref().filter(|_| self.me != NodeNo(0)) else { return };
        let seeds = self.settings.start.seeds().iter();
        for &seed in seeds.filter(|seed| !map.members.iter().any(|m| m.about.peer == **seed)).take(ASKED_FOR_MAP) {
            self.send(seed, Body::MapWanted, out);
        }
    }

    /// Whether this node knows a cluster that has no other active member.
    pub fn is_alone(&self) -> bool {
        self.map.as_ref().is_some_and(|map| map.members.iter().all(|m| m.no == self.me || m.standing == Standing::Lost))
    }

    fn tell_status(&mut self, now: Now, out: &mut ControlOutput) {
        if self.me == NodeNo(0) {
            return;
        }
        let filled = self.filled.iter().copied().take(message::MAX_FILLED).collect();
        let (quarantined, leaving) = (self.clocks.is_quarantined(), self.leaving);
        let is_full = now.mono < self.full_until;
        let status = Status { adopted: self.adopted, filled, quarantined, leaving, is_full, at: now.mono };
        match self.leader() {
            Some(leader) if leader == self.me => self.on_status(now, leader, status),
            Some(leader) => {
                let peer = self.map.as_ref().and_then(|map| map.member(leader)).map(|m| m.about.peer);
                if let Some(peer) = peer {
                    let Status { adopted, filled, quarantined, leaving, .. } = status;
                    self.send(peer, Body::Status { adopted, filled, quarantined, leaving, is_full }, out);
                }
            }
            None => {}
        }
    }

    /// Asks the others for their clocks, and evaluates the known ones.
    fn ask_clocks(&mut self, now: Now, out: &mut ControlOutput) {
        let Some(map) = self.map.clone().filter(|_| self.me != NodeNo(0)) else { return };
        for member in map.present().filter(|m| m.no != self.me && self.alive.contains(&m.no)) {
            self.send(member.about.peer, Body::ClockAsked { sent: now.mono }, out);
        }
        self.look_at_clocks(now, out);
        if self.clocks.is_right() {
            // The clock may have been wrong for a moment between two checks.
            out.quarantined = out.quarantined.or(Some((false, 0)));
        }
    }

    fn look_at_clocks(&mut self, now: Now, out: &mut ControlOutput) {
        let Some(map) = &self.map else { return };
        let found = self.clocks.look(now, &self.alive, map.present().count());
        out.quarantined = found.say.or(out.quarantined);
        if let Some((quarantined, ahead_ms)) = found.turned {
            out.events.push(ClusterEvent::Quarantined { quarantined, ahead_ms });
            self.status_at = self.status_at.min(now.mono + STATUS_SOON_MS);
        }
        for (no, ahead_ms) in found.apart {
            if let Some(member) = map.member(no) {
                out.events.push(ClusterEvent::ClocksApart { node: member.about.id, ahead_ms });
            }
        }
    }

    /// Whether this node's clock is wrong, and its largest difference in milliseconds from another node's clock.
    pub fn clock(&self) -> (bool, Millis) {
        (self.clocks.is_quarantined(), self.clocks.offset())
    }

    /// Reports when the only voter has been away for so long that it may not return.
    fn look_for_voter(&mut self, now: Now, map: &Map, out: &mut ControlOutput) {
        let ([seat], true) = (map.voters.as_slice(), self.me != NodeNo(0)) else { return };
        let is_missed = |no| self.away_since.get(&no).is_some_and(|since| since + SILENT_MS <= now.mono);
        let away = map.seated(*seat).filter(|voter| is_missed(voter.no));
        if let (Some(voter), false) = (away, self.orphaned) {
            out.events.push(ClusterEvent::Orphaned(voter.about.peer));
        }
        self.orphaned = away.is_some();
    }

    /// Plans the next change, if this node is the leader.
    fn plan(&mut self, now: Now, out: &mut ControlOutput) {
        let Some(map) = self.map.clone() else { return };
        self.look_for_voter(now, &map, out);
        let leads = self.me != NodeNo(0) && self.leader() == Some(self.me);
        self.must_read |= leads && !self.led;
        self.led = leads;
        if self.must_read && self.me != NodeNo(0) && !self.proposer.is_busy() && self.read_at <= now.mono {
            (self.must_read, self.read_at) = (false, now.mono + READ_MS);
            return self.read(now, out);
        }
        if !leads || self.proposer.is_busy() {
            return;
        }
        let filled = self
            .statuses
            .iter()
            .flat_map(|(&no, status)| status.filled.iter().map(move |&(shard, epoch)| (shard, epoch, no)));
        let adopted = match self.planted.has(Bug::HastyMove) {
            true => map.members.iter().map(|m| (m.no, u64::MAX)).collect(),
            false => self.statuses.iter().map(|(&no, status)| (no, status.adopted)).collect(),
        };
        let view = planner::PlannerView {
            alive: self.alive.iter().copied().filter(|no| self.answers(*no)).collect(),
            adopted,
            filled: filled.collect(),
            // Whoever leads since a moment ago has no report of the others yet: it has never heard them.
            heard: self
                .alive
                .iter()
                .filter(|&&no| no != self.me)
                .map(|no| (*no, self.statuses.get(no).map_or(0, |status| status.at)))
                .collect(),
            down_since: self.away_since.clone(),
            fresh: self
                .there_since
                .iter()
                .filter(|(_, since)| **since + FRESH_MS > now.mono)
                .map(|(&no, _)| no)
                .collect(),
            leaving: self.statuses.iter().filter_map(|(&no, s)| Some((no, s.leaving?))).collect(),
            quarantined: self.statuses.iter().filter(|(_, s)| s.quarantined).map(|(&no, _)| no).collect(),
            full: self.statuses.iter().filter(|(_, s)| s.is_full).map(|(&no, _)| no).collect(),
            isolated: self.is_isolated(),
            voters_silent: self.voters_at > now.mono,
        };
        let change = self.planner.plan(now.mono, &map, &view);
        if let Some(at) = self.planner.next_deadline() {
            self.plan_at = self.plan_at.min(at.max(now.mono + PLAN_SOON_MS));
        }
        if let Some(change) = change {
            let waits = match &change {
                MapChange::Voters(_) | MapChange::VotersDone => Waits::Voters,
                MapChange::Leave { life, .. } => {
                    map.member(*life).map_or(Waits::Nobody, |m| Waits::Leaver(m.about.peer))
                }
                _ => Waits::Nobody,
            };
            self.ask(now, change, waits, out);
        }
    }

    /// Whether this node must assume that it is cut off: it does not see a majority of the voters. The number of
    /// other nodes that it sees does not matter, because most nodes in the map may have been redeployed.
    pub fn is_isolated(&self) -> bool {
        self.membership.is_none() || !self.is_majority(&self.alive)
    }

    /// Whether this node was cut off or stood still, and has not heard from a majority of the voters since.
    pub fn was_cut_off(&self) -> bool {
        self.was_cut_off
    }

    /// Whether these lives are a majority of the voters.
    fn is_majority(&self, lives: &BTreeSet<NodeNo>) -> bool {
        self.map.as_ref().is_some_and(|map| map.is_majority(|no| lives.contains(&no)))
    }

    /// Updates what is known about the voters. They are asked when this node sees enough of them again.
    fn look_at_contact(&mut self, now: Now) {
        let has_answered = |no| no == self.me || self.answered.get(&no).is_some_and(|at| at + LEASE_MS > now.mono);
        let has_lease = self.map.as_ref().is_some_and(|map| map.is_majority(has_answered));
        self.contact = match std::mem::replace(&mut self.contact, Contact::Lost) {
            _ if self.is_isolated() || !has_lease => Contact::Lost,
            Contact::Lost => {
                self.clocks_at = now.mono;
                Contact::Asking { since: now.mono, by: BTreeSet::from([self.me]) }
            }
            contact => contact,
        };
        if matches!(&self.contact, Contact::Asking { by, .. } if self.is_majority(by)) {
            self.contact = Contact::Current;
        }
    }

    /// Begins to stop this node. It takes part until [`ClusterEvent::Released`]: then its data is on other nodes,
    /// and the driver may end it. `returns`: the node will run again with the same directory.
    pub fn stop(&mut self, now: Now, returns: bool, out: &mut ControlOutput) {
        if self.leaving.is_some() {
            return;
        }
        if self.settings.about.storage.lasts() {
            // Its shards wait for it on its disk.
            return out.events.push(ClusterEvent::Released);
        }
        self.leaving = Some(returns);
        // One of several instances is alone only for a moment: the next one is about to start.
        let expects_others = matches!(self.settings.start, Start::Agree { expect: 2.., .. });
        if self.me == NodeNo(0) || self.is_alone() && !expects_others {
            out.events.push(ClusterEvent::Released);
        }
        self.status_at = self.status_at.min(now.mono);
    }

    /// Number of shards that would lose data if this node ended now; 0 if it is not a member. Gossip takes seconds to
    /// notice a death, so nodes with a broken link (`is_lost`) do not count either.
    pub fn needing(&self, is_lost: impl Fn(NodeNo) -> bool) -> usize {
        let map = self.map.as_ref().filter(|_| self.me != NodeNo(0));
        map.map_or(0, |map| map.needing(self.me, |no| self.alive.contains(&no) && !is_lost(no)))
    }

    /// Tells the others that this node leaves.
    pub fn leave(&mut self, now: Now, out: &mut ControlOutput) {
        if let Some(membership) = &mut self.membership {
            membership.leave(now, &mut self.swim);
        }
        out.datagrams.extend(self.swim.datagrams());
        let control: Vec<_> = self.swim.control().collect();
        for (to, bytes) in control {
            self.send(to, Body::Gossip(bytes), out);
        }
    }

    /// What a node that is not a member waits for, as text. `None` if there is no more to say than that nobody
    /// answers.
    pub fn waits_for(&self, now: Now) -> Option<String> {
        const START_VOTERS: &str =
            "start them with their former --dir, or see \"Most voters are lost\" in OPERATIONS.md";
        let cluster = self.cluster;
        match (self.invited, &self.founding) {
            (Some((peer, _)), _) => {
                Some(format!("{peer} knows cluster {cluster:016x}, but too few of its voters answer: {START_VOTERS}"))
            }
            (None, Some(founding)) if cluster == 0 => Some(founding.waits_for(now)),
            (None, None) if self.map.is_some() => Some(format!(
                "its directory belongs to cluster {cluster:016x}, and too few of its voters answer: {START_VOTERS}"
            )),
            _ => None,
        }
    }

    /// Checks the invariants.
    pub fn invariants(&self) {
        self.founding.iter().for_each(Founding::invariants);
        assert!(self.waiting.len() <= MAX_WAITING, "proposals that wait are bounded");
        assert!(self.me == NodeNo(0) || self.map.as_ref().is_some_and(|map| map.member(self.me).is_some()));
        self.acceptor.invariants();
    }
}
