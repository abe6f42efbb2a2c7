//! One simulated node: its machines, its stores and its clock, and the part of a driver that runs commands.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::backend::Registry;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardCount, ShardId};
use gridkv_engine::store::{Store, StoreConfig};

use crate::files::CoreFiles;
use crate::held::DiskDriver;
use crate::history::EPOCH_MS;
use crate::options::Options;
use crate::plane::{Disk, Plane};
use crate::threads::ThreadCaches;
pub use crate::values::{bytes_of, value_of};
use gridkv_cluster::generation::SequenceLetter;
use gridkv_cluster::ids::{NodeId, NodeNo, Now};
use gridkv_cluster::leaderless::context::Pages;
use gridkv_cluster::leaderless::shards::Limits;
use gridkv_cluster::leaderless::wire::Ask;
use gridkv_cluster::log::CopyState;
use gridkv_cluster::map::{Candidate, Map, NORMAL_WEIGHT};
use gridkv_cluster::outbox::Outbox;
use gridkv_cluster::planted::{Bug, Planted};
use gridkv_cluster::replication::Replication;

/// One core.
#[derive(Debug)]
pub struct Core {
    /// Its machines.
    pub shards: Replication,
    /// Its data.
    pub store: Store,
    /// The output of the machines.
    pub out: Outbox,
    /// The earliest timer that is already set.
    pub armed: u64,
    /// What its driver knows, under the replicated log.
    pub driver: LogDriver,
}

/// The state of a core's driver under the replicated log.
#[derive(Debug, Default)]
pub struct LogDriver {
    /// The requests that it has begun, and that have not ended.
    pub requests: Vec<usize>,
    /// Its writes that were answered early, until it knows whether a failover has undone them.
    pub early: Vec<usize>,
    /// Whether it collects inputs for a later turn.
    pub is_collecting: bool,
    /// Whether the time for that turn has come.
    pub is_turn_due: bool,
    /// Whether it runs requests without the log.
    pub is_solo: bool,
    /// The incarnations whose links are closed.
    pub closed: Vec<NodeNo>,
    /// By shard: its replica, as it was last checked.
    pub copies: Vec<Option<CopyState>>,
    /// The letters that are on their way to it.
    pub letters: VecDeque<SequenceLetter>,
    /// Its part for a log on disk.
    pub disk: DiskDriver,
    /// Set in a world with leases.
    pub threads: Option<ThreadCaches>,
}

/// The origin of an ordered command.
#[derive(Clone, Copy, Debug)]
pub enum Asker {
    /// A client of this node: the number of its operation.
    Here(usize),
    /// A peer.
    There(NodeNo, Ask),
}

/// The purpose of an operation of the machines.
#[derive(Clone, Copy, Debug)]
pub enum Pending {
    /// It is the client's whole request.
    Plain(usize),
    /// It updates the keys of a command before the command runs.
    Prepare(Asker),
    /// It stores the changes of a command that ran with this result.
    Commit(Asker, u64),
    /// The orderer runs it.
    Forwarded(usize),
}

/// What to start after a process has ended.
#[derive(Clone, Copy, Debug)]
pub struct Next {
    /// The node: the same or another one.
    pub node: usize,
    /// The delay before it starts.
    pub down_ms: u64,
}

/// One node.
#[derive(Debug)]
pub struct Node {
    /// The same in all its incarnations.
    pub id: NodeId,
    /// The number of its incarnation; one more for each start of the process.
    pub boot: u64,
    /// The number of this incarnation in the map, once it is admitted.
    pub no: NodeNo,
    /// Whether the process runs.
    pub up: bool,
    /// Whether it has left the cluster for good.
    pub gone: bool,
    /// Set if it was told to stop: what to start after that.
    pub next: Option<Next>,
    /// The others have released it: its process ends on purpose.
    pub is_released: bool,
    /// It is paused until this time.
    pub paused_until: u64,
    /// The latest time at which it or a former incarnation was paused.
    pub stood_until: u64,
    /// The offset of its clock from the true time.
    pub offset_ms: i64,
    /// Its cores; empty if it is down.
    pub cores: Vec<Core>,
    /// The stores of its last incarnation, while it is down.
    pub former: Vec<Store>,
    /// The nodes that it considers alive, by index, with the numbers of their incarnations.
    pub sees: BTreeMap<usize, NodeNo>,
    /// The pending operations of the machines.
    pub pending: BTreeMap<u64, Pending>,
    /// The number of the next operation.
    pub next_token: u64,
    /// Its control plane, if this world has them and the node runs.
    pub plane: Option<Plane>,
    /// The data that survives its process.
    pub disk: Disk,
    /// By core: the files of a replicated log on disk.
    pub files: Vec<CoreFiles>,
    /// When its last process with such files ended.
    pub stopped_at: u64,
}

/// The key with a number.
pub fn key_of(key: u64, is_counter: bool) -> Vec<u8> {
    format!("{}{key}", if is_counter { "counter:" } else { "key:" }).into_bytes()
}

impl Node {
    /// A node that has never run.
    pub fn new(index: usize, offset_ms: i64) -> Node {
        Node {
            id: NodeId(index as u128 + 1),
            boot: 0,
            no: NodeNo(0),
            up: false,
            gone: false,
            next: None,
            is_released: false,
            paused_until: 0,
            stood_until: 0,
            offset_ms,
            cores: Vec::new(),
            former: Vec::new(),
            sees: BTreeMap::new(),
            pending: BTreeMap::new(),
            next_token: 1,
            plane: None,
            disk: Disk::new(NodeId(index as u128 + 1)),
            files: Vec::new(),
            stopped_at: 0,
        }
    }

    /// Its entry for the map.
    pub fn candidate(&self, cores: usize) -> Candidate {
        let host = (self.id.0 as u16).to_be_bytes();
        Candidate {
            id: self.id,
            boot: self.boot,
            peer: ([10, 0, host[0], host[1]], 7380).into(),
            client: ([10, 0, host[0], host[1]], 7379).into(),
            core_ports: 0,
            cores: cores as u16,
            zone: String::new(),
            weight: NORMAL_WEIGHT,
            storage: Default::default(),
        }
    }

    /// Begins a new incarnation: without data, unless that is on disk.
    pub fn start(&mut self, options: &Options, cores: usize, map: &Arc<Map>, planted: Planted) {
        (self.up, self.boot, self.no) = (true, self.boot + 1, NodeNo(0));
        self.sees.clear();
        self.pending.clear();
        let shards = ShardCount::new(u32::from(options.shards)).expect("a world has a valid number of shards");
        let keyspace = Keyspace { seed: map.seed, shards, by_slots: true };
        self.cores = ranges(options.shards, cores)
            .map(|owned| {
                let config = StoreConfig {
                    keyspace,
                    owned: owned.clone(),
                    keep_tombstones: options.log.is_none()
                        && !planted.has(Bug::ExpiredDropped)
                        && !planted.has(Bug::NoTombstones),
                    ..StoreConfig::default()
                };
                let name = if options.disks().is_some() { "file" } else { "memory-sharded" };
                let backend = Registry::default().make(name, &config.backend()).expect("the backend is built in");
                let mut limits = Limits::default();
                limits.coordinator.operations = options.operations;
                limits.coordinator.timeout_ms = options.timeout_ms;
                limits.coordinator.again_ms = options.again_ms;
                limits.hints.bytes = options.hint_bytes;
                limits.hints.under_way = 4;
                limits.fill.streams = options.fill_streams;
                limits.fill.bytes_per_second = options.fill_bytes;
                if let page @ 1.. = options.page {
                    limits.pages = Pages {
                        bytes: if page == 1 { 1 } else { limits.pages.bytes },
                        entries: page,
                        fetched: page,
                        compared: page,
                        window: page,
                        ..limits.pages
                    };
                }
                // The shards are small, but must still take several steps.
                limits.purge.slice = 3;
                (limits.purge.min_age_ms, limits.purge.rest_ms) = options.purge_ms;
                let mut shards = Replication::new(owned, map.clone(), limits, planted);
                options.log.iter().for_each(|log| shards.set_log_limits(log.limits));
                Core {
                    shards,
                    driver: LogDriver { copies: vec![None; options.shards.into()], ..LogDriver::default() },
                    store: limited(Store::new(config, backend), options.memory),
                    out: Outbox::new(),
                    armed: u64::MAX,
                }
            })
            .collect();
        let former = std::mem::take(&mut self.former);
        if options.is_on_disk && options.disks().is_none() {
            self.cores.iter_mut().zip(former).for_each(|(core, former)| restore(&mut core.store, former));
        }
    }

    /// Ends the process, which loses its memory.
    pub fn stop(&mut self) -> BTreeMap<u64, Pending> {
        (self.up, self.paused_until) = (false, 0);
        self.former = self.cores.drain(..).map(|core| core.store).collect();
        self.plane = None;
        self.disk.forget_unwritten();
        self.sees.clear();
        std::mem::take(&mut self.pending)
    }

    /// The time of its clock.
    pub fn wall(&self, at: u64) -> Millis {
        (EPOCH_MS + at / 1000).saturating_add_signed(self.offset_ms)
    }

    /// Both times for an input.
    pub fn now(&self, at: u64) -> Now {
        Now { mono: 1 + at / 1000, wall: self.wall(at) }
    }

    /// The incarnations that it considers alive, itself included.
    pub fn alive(&self) -> BTreeSet<NodeNo> {
        self.sees.values().copied().chain([self.no]).filter(|no| *no != NodeNo(0)).collect()
    }

    /// The core that owns a shard.
    pub fn core_of(&self, shard: u16) -> Option<usize> {
        self.cores.iter().position(|core| core.shards.view().owned.contains(&shard))
    }

    /// The core that owns a hash; `None` if the node is down.
    pub fn core_of_hash(&self, hash: KeyHash) -> Option<usize> {
        self.cores.iter().position(|core| core.store.entries().owns(hash))
    }

    /// Registers an operation and returns its number.
    pub fn token(&mut self, pending: Pending) -> u64 {
        let token = self.next_token;
        self.next_token += 1;
        self.pending.insert(token, pending);
        token
    }

    /// The lowest map epoch of its cores.
    pub fn adopted(&self) -> u64 {
        self.cores.iter().map(|core| core.shards.view().map.epoch).min().unwrap_or(0)
    }
}

/// Limits a store to `memory` bytes more than it uses now; 0: no limit.
fn limited(mut store: Store, memory: u64) -> Store {
    if memory > 0 {
        store.set_max_memory(store.memory_bytes() as u64 + memory);
    }
    store
}

fn ranges(shards: u16, cores: usize) -> impl Iterator<Item = Range<u16>> {
    let at = move |core: usize| (usize::from(shards) * core / cores) as u16;
    (0..cores).map(move |core| at(core)..at(core + 1))
}

/// Gives a new store what a log has of the former one: entries and the clock, but no floors.
fn restore(store: &mut Store, mut former: Store) {
    for shard in former.owned().map(ShardId) {
        former
            .entries_mut()
            .changes(shard, KeyHash::MIN, usize::MAX, &mut |change| store.restore(change).expect("it is in memory"));
    }
    store.restored(former.entries().last_hlc());
}
