//! The control plane of a simulated node, and the disk that outlives its process.
//!
//! The plane is the real one. The disk is a queue: writes become durable in order, each after its delay, and a
//! process that ends loses those that are not durable yet. A voter's answer leaves when all earlier writes are on
//! disk.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

use gridkv_engine::Millis;

use crate::options::Options;
use gridkv_cluster::control::{self, Control, ControlOutput, ControlSettings, NewCluster, Remembered, Start};
use gridkv_cluster::ids::{NodeId, NodeNo};
use gridkv_cluster::map::{Candidate, Map, NORMAL_WEIGHT, NodeStorage, ReplicationMode};
use gridkv_cluster::planted::{Bug, Planted};
use gridkv_cluster::quorum::Quorums;
use gridkv_cluster::register::{self, slots};
use gridkv_cluster::{membership, planner};

/// A running control plane with the state of its driver.
#[derive(Debug)]
pub struct Plane {
    /// The machine.
    pub control: Control,
    /// Its output.
    pub out: ControlOutput,
    /// Messages to the same node.
    pub own: VecDeque<Vec<u8>>,
    /// The epoch that the cores are adopting, and the number of cores that have not.
    pub adopting: Option<(u64, usize)>,
    /// The earliest timer that is already set.
    pub armed: u64,
    /// The epoch of the last map that was checked.
    pub looked: u64,
    /// For each core, the arrival time of the last message.
    pub posted: Vec<u64>,
}

/// A write to the disk.
#[derive(Debug)]
pub enum Job {
    /// A voter's state, with the answer that waits for it.
    Voter(control::Disk),
    /// The map that was adopted last.
    Map(Arc<Map>),
}

/// The contents of a node's directory.
#[derive(Debug)]
pub struct Disk {
    /// The id of the node.
    pub id: NodeId,
    /// The number of the last incarnation, as its cluster knows it.
    pub boot: u64,
    /// The last map.
    pub map: Option<Arc<Map>>,
    /// The voter's state.
    pub voter: register::AcceptorState,
    /// Writes that are not durable yet.
    pub queue: VecDeque<Job>,
    /// When the last of them will be durable.
    pub done_at: u64,
    /// Whether its last start has found data files that are not empty.
    pub has_data: bool,
}

impl Disk {
    /// The empty directory of a new node.
    pub fn new(id: NodeId) -> Disk {
        let voter = register::AcceptorState::default();
        Disk { id, boot: 0, map: None, voter, queue: VecDeque::new(), done_at: 0, has_data: false }
    }

    /// Drops the writes that are not durable, because the process has ended.
    pub fn forget_unwritten(&mut self) {
        self.queue.clear();
        self.done_at = 0;
    }

    /// Completes the oldest write.
    pub fn write(&mut self) -> Option<(SocketAddr, Vec<u8>)> {
        match self.queue.pop_front()? {
            Job::Map(map) => {
                self.map = Some(map);
                None
            }
            Job::Voter(control::Disk { voter, then }) => {
                if let Some(bytes) = voter {
                    self.voter = slots::decode_state(&bytes).expect("a voter writes what it can read");
                }
                then
            }
        }
    }

    /// The data for the next incarnation.
    pub fn remembered(&self, planted: Planted) -> Remembered {
        let map = self.map.as_ref().map(|map| (**map).clone());
        let voter =
            if planted.has(Bug::VoterForgets) { register::AcceptorState::default() } else { self.voter.clone() };
        Remembered { map, voter }
    }
}

/// The peer address of a node.
pub fn address(index: usize) -> SocketAddr {
    let host = (index as u16 + 1).to_be_bytes();
    ([10, 0, host[0], host[1]], 7380).into()
}

/// The node at a peer address.
pub fn index_of(address: SocketAddr) -> Option<usize> {
    match address {
        SocketAddr::V4(v4) => {
            let [_, _, high, low] = v4.ip().octets();
            usize::from(u16::from_be_bytes([high, low])).checked_sub(1)
        }
        SocketAddr::V6(_) => None,
    }
}

/// The map of a node that knows no cluster.
pub fn no_map(options: &Options) -> Arc<Map> {
    let nobody = candidate(NodeId(0), 0, 0, 1);
    let mut map = Map::create(0, options.seed, options.shards, Quorums { n: 1, w: 1, r: 1 }, nobody);
    map.epoch = 0;
    map.placements.iter_mut().for_each(|placement| placement.epoch = 0);
    Arc::new(map)
}

fn candidate(id: NodeId, boot: u64, index: usize, cores: usize) -> Candidate {
    let peer = address(index);
    let client = SocketAddr::new(peer.ip(), 7379);
    Candidate {
        id,
        boot,
        peer,
        client,
        core_ports: 0,
        cores: cores as u16,
        zone: String::new(),
        weight: NORMAL_WEIGHT,
        storage: Default::default(),
    }
}

impl Plane {
    /// Starts a control plane with the data on its disk. It asks `seeds` first.
    pub fn start(
        options: &Options,
        disk: &mut Disk,
        index: usize,
        seeds: &[usize],
        wall: Millis,
        planted: Planted,
        seed: u64,
    ) -> Plane {
        let named =
            disk.map.as_ref().and_then(|map| map.last_life_of(disk.id)).map_or(0, |incarnation| incarnation.about.boot);
        disk.boot = match planted.has(Bug::SameIncarnation) && disk.boot > 0 {
            true => disk.boot,
            false => control::boot_after(disk.boot.max(named), wall).expect("no clock is that far ahead"),
        };
        let quorums = options.quorums;
        let start = match disk.id == NodeId(1) {
            true => Start::Found(NewCluster {
                cluster: options.seed.max(1),
                seed: options.seed,
                shards: options.shards,
                quorums,
                replication: if options.log.is_some() { ReplicationMode::Log } else { ReplicationMode::Leaderless },
            }),
            false => Start::Join(seeds.iter().copied().map(address).collect()),
        };
        let storage = match () {
            () if disk.has_data => NodeStorage::UsedDisk,
            () if options.is_on_disk => NodeStorage::EmptyDisk,
            () => NodeStorage::Memory,
        };
        let zone =
            options.network().and_then(|network| network.zones.get(index)).map(usize::to_string).unwrap_or_default();
        let gossip = &options.gossip;
        let mut membership = membership::MembershipSettings::default();
        (membership.probe_period, membership.probe_rtt) = (gossip.probe_ms, gossip.probe_ms * 2 / 5);
        (membership.suspect, membership.exchange) = (gossip.suspect_ms, gossip.exchange_ms);
        membership.announce_down = gossip.exchange_ms;
        let settings = ControlSettings {
            start,
            shards: options.shards,
            about: Candidate { storage, zone, ..candidate(disk.id, disk.boot, index, options.cores_of(index)) },
            membership,
            planner: planner::PlannerSettings {
                replace_after_ms: options.replace_after_ms,
                moves_at_once: options.moves_at_once,
                ..planner::PlannerSettings::default()
            },
        };
        let mut control = Control::new(settings, disk.remembered(planted), seed);
        control.plant(planted);
        control.found_at(options.version);
        if let Some((epoch, next_no)) = options.age {
            control.found_aged(epoch, next_no);
        }
        Plane {
            control,
            out: ControlOutput::default(),
            own: VecDeque::new(),
            adopting: None,
            armed: u64::MAX,
            looked: 0,
            posted: vec![0; options.cores_of(index)],
        }
    }

    /// The number of its incarnation; 0 if it has none.
    pub fn me(&self) -> NodeNo {
        self.control.me()
    }
}
