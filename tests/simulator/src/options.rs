//! The options of one seed: the size of the world, the quality of its network, and every fault with its time.
//!
//! All options are data, so a run can be repeated with fewer of them: that is how a failure is shrunk. Each seed
//! first draws *which* kinds of trouble exist, and then how strong they are. A run with all kinds at once hides
//! faults that a run with one kind shows (Groce et al., "Swarm Testing", ISSTA 2012).

mod busy;
mod disks;
mod full;
mod leases;
mod log;
mod network;
mod usual;

use gridkv_engine::Millis;

pub use self::busy::BusyCompany;
pub use self::disks::{DirectoryPart, DiskDamage, DiskOptions};
pub use self::full::FullOptions;
pub use self::leases::LeaseOptions;
pub use self::log::{ListOptions, LogOptions, MOST_KEYS};
pub use self::network::{NetworkOptions, NetworkTrouble, Slowness};
use crate::random::Random;
use gridkv_cluster::map::{HIGHEST_VERSION, Stage};
use gridkv_cluster::quorum::Quorums;

/// The random stream that chooses who decides on the map.
const PLANES: u64 = 11;
/// The random stream for the purge times.
const PURGES: u64 = 13;
/// The random stream for the quiet time before the last check.
const QUIET: u64 = 14;
/// The random stream for the page size.
const PAGES: u64 = 15;
/// The random stream for the memory limit.
const MEMORY: u64 = 16;
/// The random stream of ordinary weeks.
const WEEK: u64 = 17;
/// The random stream of the weeks with a fault in a move.
const MOVES: u64 = 18;
/// The random stream that decides whether clients use new keys all the time.
const NEW_KEYS: u64 = 19;
/// Used as a node index: the instance that is redeployed again and again, while the others stay.
pub const THIRD: usize = usize::MAX;
/// Time in which a cluster is usually founded and has grown to its first size.
const FOUNDING_MS: Millis = 8_000;

/// Which part of a world decides on the map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Control {
    /// A single holder of the map, which is told which nodes are alive.
    Authority,
    /// The control planes of all nodes.
    Planes,
}

/// Times of the control planes, and of the disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gossip {
    /// Interval between probes.
    pub probe_ms: Millis,
    /// How long a suspect may take to object.
    pub suspect_ms: Millis,
    /// How often lists are exchanged.
    pub exchange_ms: Millis,
    /// Mean time of a write to a node's disk.
    pub disk_us: u64,
}

/// A kind of fault, without its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A process dies and loses its memory. Its next incarnation starts after `down_ms`.
    Kill {
        /// The node.
        node: usize,
        /// Time until the next incarnation.
        down_ms: Millis,
    },
    /// A machine is replaced: its process dies, and a new node at the same address starts with an empty directory.
    Replace {
        /// The node.
        node: usize,
        /// Time until the new node starts.
        down_ms: Millis,
    },
    /// Machines lose power, and with it what their disks have not synced.
    PowerCut {
        /// The node; `None` for all.
        node: Option<usize>,
        /// Least time until the next incarnation.
        down_ms: Millis,
    },
    /// Waits until a primary answers a write. From then on its messages are held back, and all other nodes crash.
    CrashAtAnswer {
        /// Whether they lose power; otherwise they are killed.
        cuts_power: bool,
        /// Time from the answer to the crash.
        after_ms: Millis,
        /// For how long the messages are held back.
        ms: Millis,
    },
    /// Waits until a step of a move has taken keys along. Then all nodes lose power.
    PowerCutInMove {
        /// Time from the step's commit to the cut.
        after_ms: Millis,
    },
    /// The disk of a node is full.
    FullDisk {
        /// The node.
        node: usize,
        /// The bytes that its logs may still take.
        room: u64,
        /// For how long.
        ms: Millis,
    },
    /// A node has a memory limit near its use.
    FullMemory {
        /// The node.
        node: usize,
        /// The bytes between the two.
        spare: u64,
        /// For how long.
        ms: Millis,
    },
    /// A process dies, and its next incarnation finds a spoilt directory.
    BadDisk {
        /// The node.
        node: usize,
        /// What happens to it.
        damage: DiskDamage,
        /// Time until the next incarnation.
        down_ms: Millis,
    },
    /// The directories of all nodes are copied, for a later [`Kind::Rewind`].
    CopyDirectories,
    /// A process dies if it runs, and its next incarnation finds a copied directory.
    Rewind {
        /// The node.
        node: usize,
        /// Which copy: 0 is the last one.
        back: usize,
        /// What goes back.
        part: DirectoryPart,
        /// Time until the next incarnation.
        down_ms: Millis,
    },
    /// Kills a node that takes part in a move at that time, if there is one.
    KillMover {
        /// Selects one of these nodes.
        pick: usize,
        /// Time until the next incarnation.
        down_ms: Millis,
    },
    /// Waits until a sequencer has an open batch, and kills it.
    KillInBatch {
        /// Time from that moment to the kill.
        after_us: u64,
        /// Time until the next incarnation.
        down_ms: Millis,
    },
    /// Waits until a batch is open, and pauses a majority of a shard that has lists, but not the sequencer.
    BlockInBatch {
        /// Time from that moment to the pauses.
        after_us: u64,
        /// The length of each pause.
        ms: Millis,
    },
    /// Waits until a sequencer has an open batch, and kills all nodes before one of its cores has appended its parts.
    KillAllInBatch {
        /// Time from that moment to the kills.
        after_us: u64,
        /// Time until the next incarnations.
        down_ms: Millis,
    },
    /// Waits until a sequencer has an open batch. One of its cores delays its parts, while the others make snapshots.
    /// Then all nodes are killed.
    SnapshotInBatch {
        /// Time until the next incarnations.
        down_ms: Millis,
    },
    /// Waits until a sequencer answers a client of its own node. Then it is paused before others hear of its watermark,
    /// and a shard of that batch loses its quorum.
    LoseLeadAtAnswer {
        /// The length of the pauses.
        ms: Millis,
    },
    /// Waits until a shard is in this stage of a move, and kills the node that joins or leaves there.
    KillInStage {
        /// The stage.
        stage: Stage,
        /// Selects one of these nodes.
        pick: usize,
        /// Time until the next incarnation.
        down_ms: Millis,
    },
    /// Waits until a shard is in this stage, and cuts off some nodes. Most voters stay on the other side.
    CutInStage {
        /// The stage.
        stage: Stage,
        /// Selects the nodes.
        pick: usize,
        /// For how long.
        ms: Millis,
    },
    /// A process is paused.
    Pause {
        /// The node.
        node: usize,
        /// The length of the pause.
        ms: Millis,
    },
    /// Messages to a node are delayed.
    Slow {
        /// The node.
        node: usize,
        /// The additional delay.
        extra_ms: Millis,
        /// For how long.
        ms: Millis,
    },
    /// Some directed links lose everything.
    Partition {
        /// The links, from and to.
        cut: Vec<(usize, usize)>,
        /// Nodes that the map's authority cannot reach during that time.
        far: Vec<usize>,
        /// For how long.
        ms: Millis,
    },
    /// A directed link holds back all messages until the fault ends.
    Clog {
        /// From.
        from: usize,
        /// To.
        to: usize,
        /// For how long.
        ms: Millis,
    },
    /// Sets a clock.
    Clock {
        /// The node.
        node: usize,
        /// The new offset from the true time, in milliseconds.
        offset_ms: i64,
    },
    /// A new node joins.
    Join,
    /// Begins to drain a node. It leaves when it holds nothing.
    Drain {
        /// The node.
        node: usize,
    },
    /// A process is told to stop and is started again, as by a service manager.
    Restart {
        /// Selects a running node, counted from the youngest.
        pick: usize,
        /// Time from its end to its next incarnation.
        down_ms: Millis,
    },
    /// An instance leaves for good, and a new one starts with another address and an empty disk, like a pod.
    Redeploy {
        /// Selects a running node, counted from the youngest.
        pick: usize,
        /// Whether it is told to stop; otherwise it is killed.
        polite: bool,
        /// Time from its end to the start of the new one.
        down_ms: Millis,
    },
}

impl Kind {
    /// A short name, for counters.
    pub fn name(&self) -> &'static str {
        match self {
            Kind::Kill { .. } => "kill",
            Kind::Replace { .. } => "machine replaced",
            Kind::KillMover { .. } | Kind::KillInStage { .. } => "kill in a move",
            Kind::KillInBatch { .. } => "kill in a batch",
            Kind::BlockInBatch { .. } => "quorum lost in a batch",
            Kind::KillAllInBatch { .. } => "kill of all in a batch",
            Kind::SnapshotInBatch { .. } => "snapshot in a batch",
            Kind::LoseLeadAtAnswer { .. } => "lead lost at an answer",
            Kind::PowerCut { node: Some(_), .. } => "power cut",
            Kind::PowerCut { node: None, .. } => "power cut of all",
            Kind::FullDisk { .. } => "full disk",
            Kind::FullMemory { .. } => "full memory",
            Kind::CrashAtAnswer { .. } => "crash at an answer",
            Kind::PowerCutInMove { .. } => "power cut in a move",
            Kind::BadDisk { damage: DiskDamage::Empty, .. } => "empty disk",
            Kind::BadDisk { damage: DiskDamage::FlippedBit, .. } => "flipped bit",
            Kind::BadDisk { .. } => "old directory",
            Kind::CopyDirectories => "copy of directories",
            Kind::Rewind { .. } => "rewind",
            Kind::Pause { .. } => "pause",
            Kind::Slow { .. } => "slow",
            Kind::Partition { .. } | Kind::CutInStage { .. } => "partition",
            Kind::Clog { .. } => "clog",
            Kind::Clock { .. } => "clock",
            Kind::Join => "join",
            Kind::Drain { .. } => "drain",
            Kind::Restart { .. } => "restart",
            Kind::Redeploy { polite: true, .. } => "redeploy",
            Kind::Redeploy { polite: false, .. } => "killed and redeployed",
        }
    }
}

/// A fault and its time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Milliseconds from the start.
    pub at: Millis,
    /// What happens.
    pub kind: Kind,
}

/// All inputs of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The seed for everything that is not listed here: each delay, each loss, each operation.
    pub seed: u64,
    /// Simulated seconds until all faults are healed.
    pub seconds: u64,
    /// Nodes at the start.
    pub nodes: usize,
    /// Most nodes at any time.
    pub max_nodes: usize,
    /// Cores per node.
    pub cores: usize,
    /// Number of copies, and quorums.
    pub quorums: Quorums,
    /// Shards.
    pub shards: u16,
    /// Number of keys that are written and read.
    pub keys: u64,
    /// After how long all clients go on to the next key; 0 if they pick keys at random.
    pub new_key_ms: Millis,
    /// Number of keys that are only incremented.
    pub counters: u64,
    /// Number of clients.
    pub clients: usize,
    /// Mean time between the operations of a client.
    pub think_ms: Millis,
    /// Most bytes of a value besides its number.
    pub value_bytes: usize,
    /// Lost messages per 1,000.
    pub loss: u64,
    /// Messages per 1,000 that are delivered twice.
    pub duplicates: u64,
    /// Mean delay of a message.
    pub delay_us: u64,
    /// Whether messages of one link may overtake each other.
    pub reorder: bool,
    /// Whether a node counts as alive if this node cannot reach it but others can.
    pub indirect: bool,
    /// The least and the most time until the end or the return of a node is noticed.
    pub detect_ms: (Millis, Millis),
    /// Most time until a node receives a new map.
    pub map_ms: Millis,
    /// Timeout of an operation.
    pub timeout_ms: Millis,
    /// Time after which replicas that have not answered are asked again.
    pub again_ms: Millis,
    /// Most simultaneous operations of a core.
    pub operations: usize,
    /// Most bytes of hints in a core.
    pub hint_bytes: usize,
    /// Most shards that a core fills at once.
    pub fill_streams: usize,
    /// Most bytes per second for filling.
    pub fill_bytes: u64,
    /// Largest offset of a normal clock from the true time.
    pub skew_ms: i64,
    /// Whether one node may have a clock that is far off.
    pub outlier: bool,
    /// An incarnation that is away for this long is given up.
    pub replace_after_ms: Millis,
    /// Most shards that move at once.
    pub moves_at_once: usize,
    /// The least age of tombstones before they are purged, and the pause after each round of purging.
    pub purge_ms: (Millis, Millis),
    /// Entries of a shard that are sent, compared or written at a time; 0: as many as in a real node.
    pub page: usize,
    /// Bytes that the store of each core may use in addition to what it uses when empty; 0: no limit.
    pub memory: u64,
    /// Time without requests, after everything has settled, before everything is read for the last time.
    pub quiet_ms: Millis,
    /// Which part of the world decides on the map.
    pub control: Control,
    /// Times of the control planes.
    pub gossip: Gossip,
    /// Whether this is an ordinary week, in which maintenance must not disturb clients (`world/week.rs`).
    pub is_week: bool,
    /// Whether the entries of a node outlast its process.
    pub is_on_disk: bool,
    /// The first epoch, and the number of the second incarnation, if the cluster begins as an old one.
    pub age: Option<(u64, u16)>,
    /// The version at which the control planes found a cluster with the log, if not at the highest.
    pub version: Option<u16>,
    /// Whether the history of each key must be linearizable. The clients then never ask for level `one`.
    pub linearizable: bool,
    /// Set if the cluster is founded with the replicated log.
    pub log: Option<LogOptions>,
    /// Whether an operator switches the leaderless cluster to the log.
    pub switches: bool,
    /// Whether the world goes on after a check inside the replicas has failed, to see what the clients notice.
    pub is_patient: bool,
    /// The faults, by time.
    pub faults: Vec<Fault>,
}

impl Options {
    /// Draws the options of a seed.
    pub fn draw(seed: u64, seconds: u64) -> Options {
        let options = Options::draw_with_authority(seed, seconds);
        // From separate streams, so that other worlds do not depend on them.
        let options = if Random::new(seed, NEW_KEYS).chance(100) { options.with_new_keys() } else { options };
        match Random::new(seed, PLANES).chance(500) {
            true => options.with_planes(),
            false => options,
        }
    }

    /// The same world, in which the clients go on to a new key several times a second. A read that finds nothing is
    /// not written back, so it relies on other rules than a read of a key that has been there for long.
    #[must_use]
    pub fn with_new_keys(self) -> Options {
        Options { new_key_ms: 150, keys: self.seconds * 1000 / 150, memory: 0, ..self }
    }

    /// The same world with an authority instead of control planes.
    #[must_use]
    pub fn with_authority(self) -> Options {
        Options::draw_with_authority(self.seed, self.seconds)
    }

    fn draw_with_authority(seed: u64, seconds: u64) -> Options {
        let r = &mut Random::new(seed, 1);
        let quorums = *r.pick(&[
            Quorums { n: 3, w: 2, r: 2 },
            Quorums { n: 3, w: 2, r: 2 },
            Quorums { n: 3, w: 2, r: 2 },
            Quorums { n: 3, w: 2, r: 3 },
            Quorums { n: 3, w: 3, r: 1 },
            Quorums { n: 2, w: 1, r: 2 },
            Quorums { n: 5, w: 3, r: 3 },
        ]);
        let few = usize::from(quorums.n);
        let nodes = if r.chance(100) { 2 } else { (few + r.below(3) as usize).min(6) };
        let bad = |r: &mut Random, permille| r.chance(permille);
        let mut options = Options {
            seed,
            seconds,
            nodes,
            max_nodes: nodes + r.below(3) as usize,
            cores: 1 + r.below(2) as usize,
            quorums,
            shards: 32,
            keys: *r.pick(&[1, 4, 12, 50]),
            new_key_ms: 0,
            counters: r.within(1, 3),
            clients: r.within(3, 10) as usize,
            think_ms: r.within(2, 60),
            value_bytes: *r.pick(&[0, 8, 100, 100, 4000]),
            loss: if bad(r, 500) { r.within(1, 300).min(r.within(1, 300)) } else { 0 },
            duplicates: if bad(r, 500) { r.within(1, 300) } else { 0 },
            delay_us: *r.pick(&[200, 1000, 5000, 30_000, 100_000]),
            reorder: r.chance(500),
            indirect: r.chance(500),
            detect_ms: (r.within(200, 1000), r.within(1000, 5000)),
            map_ms: *r.pick(&[5, 100, 2000]),
            timeout_ms: *r.pick(&[300, 1000, 1000, 3000]),
            again_ms: *r.pick(&[50, 100, 200]),
            operations: *r.pick(&[4, 16, 1000]),
            hint_bytes: *r.pick(&[0, 400, 4000, 1 << 20]),
            fill_streams: {
                // This number belonged to an option that was removed. It is still drawn, so that seeds keep their
                // worlds.
                r.next();
                *r.pick(&[1, 1, 4])
            },
            fill_bytes: *r.pick(&[20_000, 200_000, 100 << 20]),
            // Any two right clocks differ by less than [`gridkv_cluster::control::clocks::AGREED_MS`].
            skew_ms: *r.pick(&[0, 20, 190]),
            outlier: r.chance(100),
            replace_after_ms: *r.pick(&[8_000, 15_000, 30_000]),
            moves_at_once: *r.pick(&[1, 8, 64]),
            purge_ms: *Random::new(seed, PURGES).pick(&[(60_500, 60_000), (20_500, 5_000), (5_500, 1_000)]),
            quiet_ms: *Random::new(seed, QUIET).pick(&[0, 0, 5_000, 10_000, 30_000, 130_000]),
            page: Random::new(seed, PAGES).below(9).saturating_sub(5) as usize,
            memory: 0,
            control: Control::Authority,
            gossip: Gossip { probe_ms: 500, suspect_ms: 2000, exchange_ms: 5000, disk_us: 1000 },
            is_week: false,
            is_on_disk: false,
            age: None,
            version: None,
            linearizable: false,
            log: None,
            switches: false,
            is_patient: false,
            faults: Vec::new(),
        };
        if quorums.w == 1 {
            // If one copy is enough for a reply, giving up a node gives up data.
            options.replace_after_ms = 3_600_000;
        }
        let m = &mut Random::new(seed, MEMORY);
        if m.chance(100) {
            let all = (options.keys + options.counters) * (options.value_bytes as u64 / 2 + 100);
            options.memory = all * m.within(10, 90) / 100 / options.cores as u64;
            // A full replica may refuse a message and accept its duplicate, although it was sent only once.
            options.duplicates = 0;
        }
        options.faults = faults(r, &options);
        options
    }

    /// The same world in a cluster that has at most six unused numbers for incarnations. Under the log its epochs soon
    /// reach the turns of those numbers; a leaderless cluster has a version in which they would not rest.
    #[must_use]
    pub fn aged(self) -> Options {
        let epoch = if self.log.is_some() { (1 << 16) - 20 - self.seed % 61 } else { 1 };
        Options { age: Some((epoch, u16::MAX - (self.seed % 7) as u16)), ..self }
    }

    /// The same world at the cluster version of the last release, as after an upgrade of its programs.
    #[must_use]
    pub fn before_upgrade(self) -> Options {
        Options { version: Some(HIGHEST_VERSION - 1), ..self }
    }

    /// The same world with control planes instead of the authority.
    #[must_use]
    pub fn with_planes(mut self) -> Options {
        if self.control == Control::Planes {
            return self;
        }
        let r = &mut Random::new(self.seed, PLANES + 1);
        self.control = Control::Planes;
        self.gossip = Gossip {
            probe_ms: *r.pick(&[200, 300, 500]),
            suspect_ms: *r.pick(&[600, 1000, 2000]),
            exchange_ms: *r.pick(&[1000, 2000, 5000]),
            disk_us: *r.pick(&[100, 2000, 20_000]),
        };
        self.moves_at_once = self.moves_at_once.max(4);
        // Usually the cluster is founded before the first fault. Some worlds have faults from the beginning.
        let grace = if r.chance(300) { 0 } else { FOUNDING_MS.min(self.seconds * 250) };
        let end = self.seconds * 1000;
        for fault in &mut self.faults {
            fault.at = grace + fault.at * (end - grace) / end;
            if let Kind::Kill { node, down_ms } = fault.kind
                && r.chance(200)
            {
                fault.kind = Kind::Replace { node, down_ms };
            }
        }
        self
    }

    /// The same world without faults.
    pub fn calm(seed: u64, seconds: u64) -> Options {
        Options {
            loss: 0,
            duplicates: 0,
            delay_us: 500,
            outlier: false,
            faults: Vec::new(),
            operations: 1000,
            timeout_ms: 1000,
            ..Options::draw(seed, seconds)
        }
    }

    /// A cluster with one copy of each shard, on disk. Any node may be killed at any time, and all at once.
    pub fn on_disk(seed: u64, seconds: u64) -> Options {
        let r = &mut Random::new(seed, WEEK);
        let drawn = Options::draw(seed, seconds);
        let drawn = if drawn.control == Control::Planes { drawn } else { drawn.with_planes() };
        let mut options = Options { is_on_disk: true, quorums: Quorums { n: 1, w: 1, r: 1 }, memory: 0, ..drawn };
        // One copy survives neither the loss of its disk nor a clock that nobody contradicts.
        options.faults.retain(|fault| !matches!(fault.kind, Kind::Replace { .. } | Kind::Clock { .. }));
        for _ in 0..seconds / 8 {
            let (at, node, down_ms) = (r.below(seconds * 1000), r.below(16) as usize, r.within(1, 4000));
            let kinds = match r.below(8) {
                0 => (0..options.max_nodes).map(|node| Kind::Kill { node, down_ms }).collect(),
                1 | 2 => vec![Kind::Join],
                3 | 4 => vec![Kind::Drain { node }, Kind::KillMover { pick: node, down_ms }],
                _ => vec![Kind::KillMover { pick: node, down_ms }],
            };
            options.faults.extend(kinds.into_iter().map(|kind| Fault { at, kind }));
        }
        options
    }

    /// An ordinary week of a cluster: deploys, restarts and mistakes, with the times of a real cluster and an
    /// almost perfect network.
    pub fn week(seed: u64, seconds: u64) -> Options {
        let r = &mut Random::new(seed, WEEK);
        let quorums = *r.pick(&[
            Quorums { n: 3, w: 2, r: 2 },
            Quorums { n: 3, w: 2, r: 2 },
            Quorums { n: 5, w: 3, r: 3 },
            Quorums { n: 2, w: 2, r: 1 },
        ]);
        // Fewer nodes than copies are common, too: an application with two instances.
        let nodes = usize::from(quorums.n).max(3) - 1 + r.below(4) as usize;
        let mut options = Options {
            nodes,
            max_nodes: nodes,
            quorums,
            keys: *r.pick(&[12, 50]),
            new_key_ms: 0,
            delay_us: *r.pick(&[200, 1000, 5000]),
            map_ms: 5,
            again_ms: 100,
            hint_bytes: 1 << 20,
            fill_streams: 4,
            fill_bytes: *r.pick(&[5_000, 50_000, 100 << 20]),
            skew_ms: 20,
            replace_after_ms: 30_000,
            moves_at_once: 64,
            memory: 0,
            page: 0,
            ..Options::calm(seed, seconds).with_planes()
        };
        options.gossip = Gossip { probe_ms: 500, suspect_ms: 2000, exchange_ms: 5000, disk_us: 1000 };
        options.is_week = true;
        let moves = &mut Random::new(seed, MOVES);
        options.faults = if moves.chance(400) { fault_in_a_move(moves, nodes) } else { week(r, &options) };
        options.max_nodes += usize::from(options.faults.iter().any(|fault| fault.kind == Kind::Join));
        options
    }

    /// The number of cores of a node.
    pub fn cores_of(&self, node: usize) -> usize {
        self.log.as_ref().map_or(self.cores, |log| log.cores[node % log.cores.len()])
    }

    /// Whether a clock is so far ahead that its node stores versions which no other replica accepts. Such a world
    /// is only checked for safety: its replicas cannot become equal before that time has come.
    pub fn is_poisoned(&self) -> bool {
        self.ahead_ms() > 500
    }

    /// Whether clocks differ by more than is allowed. A new orderer may then write with lower versions than those that
    /// the previous one left unacknowledged, until its node notices its wrong clock. So counters prove nothing.
    pub fn clocks_are_apart(&self) -> bool {
        self.is_poisoned() || self.offsets().any(|offset| offset < -500)
    }

    /// How far ahead of the true time a clock can be at most.
    pub fn ahead_ms(&self) -> Millis {
        self.offsets().chain([self.skew_ms]).max().unwrap_or(0).max(0) as Millis
    }

    /// The offsets that faults give to clocks.
    fn offsets(&self) -> impl Iterator<Item = i64> + '_ {
        self.faults.iter().filter_map(|fault| match fault.kind {
            Kind::Clock { offset_ms, .. } => Some(offset_ms),
            _ => None,
        })
    }
}

/// A node joins or leaves for good, and while the shards move a node is killed or some are cut off: soon, or when the
/// move ends.
fn fault_in_a_move(r: &mut Random, nodes: usize) -> Vec<Fault> {
    let (at, pick, down_ms) = (3 * FOUNDING_MS, r.below(8) as usize, *r.pick(&[1000, 5000, 50_000]));
    let cause = match nodes > 2 && r.chance(500) {
        true => Kind::Redeploy { pick: r.below(8) as usize, polite: true, down_ms: 50_000 },
        false => Kind::Join,
    };
    let stage = *r.pick(&[Stage::WriteBoth, Stage::ReadNew]);
    let kind = match r.chance(500) {
        true => Kind::KillInStage { stage, pick, down_ms },
        false => Kind::CutInStage { stage, pick: r.below(1000) as usize, ms: *r.pick(&[2500, 8000, 15_000]) },
    };
    vec![Fault { at, kind: cause }, Fault { at, kind }]
}

/// Maintenance: one kind of action over and over, with a constant pause.
fn week(r: &mut Random, options: &Options) -> Vec<Fault> {
    let pause = *r.pick(&[0, 300, 1000, 3000, 5000, 10_000, 20_000]);
    // After the longest pause the others have gone on with fewer copies.
    let down_ms = *r.pick(&[0, 100, 1000, 5000, 50_000]);
    // If one of two nodes is killed, nothing is promised.
    let (habit, manners) = (r.below(5), if options.nodes == 2 { 0 } else { r.below(3) });
    let (mut at, end, mut faults) = (2 * FOUNDING_MS, options.seconds * 1000, Vec::new());
    if options.nodes >= 4 && r.chance(250) {
        // One or two nodes are told to stop, and a machine fails: before that, perhaps unnoticed, or soon after.
        at += 10_000;
        let fails_first = r.chance(500);
        if fails_first {
            faults.push(Fault { at, kind: Kind::Redeploy { pick: r.below(8) as usize, polite: false, down_ms } });
        }
        for _ in 0..r.within(1, 2).min(options.nodes as u64 - 3) {
            let pick = r.below(8) as usize;
            let kind = match r.chance(500) {
                true => Kind::Redeploy { pick, polite: true, down_ms },
                false => Kind::Restart { pick, down_ms },
            };
            at += r.within(10, 3000);
            faults.push(Fault { at, kind });
        }
        if !fails_first {
            faults.push(Fault { at: at + r.within(10, 3000), kind: Kind::Kill { node: node(r, options), down_ms } });
        }
        return faults;
    }
    for turn in 0.. {
        if at >= end || turn >= 20 {
            break;
        }
        let all = options.nodes;
        match habit {
            // One instance is redeployed again and again, and the others stay. It may be killed: the others must
            // tolerate that.
            0 | 1 => {
                let polite = manners == 0 || manners == 1 && r.chance(500);
                faults.push(Fault { at, kind: Kind::Redeploy { pick: THIRD, polite, down_ms } });
            }
            // One after the other, beginning with the oldest.
            2 => faults.push(Fault { at, kind: Kind::Restart { pick: all - 1 - turn % all, down_ms } }),
            3 => faults.push(Fault { at, kind: Kind::Redeploy { pick: all - 1, polite: true, down_ms } }),
            // Several at once.
            _ => {
                for pick in 0..r.within(2, all as u64) as usize {
                    let kind = match manners {
                        0 => Kind::Redeploy { pick: 0, polite: true, down_ms },
                        _ => Kind::Restart { pick, down_ms },
                    };
                    faults.push(Fault { at, kind });
                }
                at += 10_000;
            }
        }
        at += pause + r.within(50, 500);
    }
    faults
}

fn faults(r: &mut Random, options: &Options) -> Vec<Fault> {
    type Draw = fn(&mut Random, &Options) -> Kind;
    let kinds: [(u64, Draw); 9] = [
        (700, |r, o| Kind::Kill { node: node(r, o), down_ms: r.within(100, 12_000) }),
        (400, |r, _| Kind::KillMover { pick: r.below(8) as usize, down_ms: r.within(100, 12_000) }),
        (500, |r, o| Kind::Pause {
            node: node(r, o),
            ms: if r.chance(100) { r.within(10_000, 60_000) } else { r.within(50, 8_000) },
        }),
        (400, |r, o| Kind::Slow { node: node(r, o), extra_ms: r.within(5, 500), ms: r.within(500, 10_000) }),
        (700, partition),
        (500, |r, o| Kind::Clog { from: node(r, o), to: node(r, o), ms: r.within(100, 5_000) }),
        (400, |r, o| Kind::Clock { node: node(r, o), offset_ms: r.signed(-o.skew_ms, o.skew_ms) }),
        (500, |_, _| Kind::Join),
        (400, |r, o| Kind::Drain { node: node(r, o) }),
    ];
    let mut drawn: Vec<Draw> =
        kinds.iter().filter(|(permille, _)| r.chance(*permille)).map(|(_, draw)| *draw).collect();
    if drawn.len() < 3 {
        // Joins and drains alone soon reach their limits, and then nothing happens.
        drawn.extend([kinds[0].1, kinds[4].1, kinds[5].1]);
    }
    let end = options.seconds * 1000;
    let count = r.within(36, 64);
    let mut faults: Vec<Fault> = (0..count)
        .map(|_| {
            let draw = *r.pick(&drawn);
            Fault { at: r.within(500, end.saturating_sub(500).max(500)), kind: draw(r, options) }
        })
        .collect();
    if options.outlier {
        let (node, at) = (node(r, options), r.within(500, end / 2));
        let offset_ms = *r.pick(&[-3_600_000, -10_000, 10_000, 3_600_000]);
        faults.push(Fault { at, kind: Kind::Clock { node, offset_ms } });
    }
    faults.sort_by_key(|fault| fault.at);
    faults
}

fn node(r: &mut Random, options: &Options) -> usize {
    r.below(options.max_nodes as u64) as usize
}

fn partition(r: &mut Random, o: &Options) -> Kind {
    let all = o.max_nodes;
    let mut cut = Vec::new();
    let both = |cut: &mut Vec<(usize, usize)>, a: usize, b: usize| cut.extend([(a, b), (b, a)]);
    let mut far = Vec::new();
    match r.below(5) {
        // One isolated node.
        0 => {
            let one = node(r, o);
            (0..all).filter(|&other| other != one).for_each(|other| both(&mut cut, one, other));
            far.push(one);
        }
        // One node receives nothing, or its messages reach nobody.
        1 => {
            let (one, deaf) = (node(r, o), r.chance(500));
            let others = (0..all).filter(|&other| other != one);
            others.for_each(|other| cut.push(if deaf { (other, one) } else { (one, other) }));
        }
        // Two halves.
        2 => {
            let side: Vec<bool> = (0..all).map(|_| r.chance(500)).collect();
            for a in 0..all {
                (0..all).filter(|&b| side[a] && !side[b]).for_each(|b| both(&mut cut, a, b));
            }
            far = (0..all).filter(|&a| side[a]).collect();
        }
        // Two halves, and one node that reaches both.
        3 => {
            let bridge = node(r, o);
            let side: Vec<bool> = (0..all).map(|_| r.chance(500)).collect();
            for a in (0..all).filter(|&a| a != bridge) {
                (0..all).filter(|&b| b != bridge && side[a] && !side[b]).for_each(|b| both(&mut cut, a, b));
            }
        }
        // One direction of one link.
        _ => cut.push((node(r, o), node(r, o))),
    }
    if r.chance(400) {
        far.clear();
    }
    let most = o.replace_after_ms.saturating_sub(5_500).max(1_000);
    Kind::Partition { cut, far, ms: r.within(100, 15_000).min(most) }
}
