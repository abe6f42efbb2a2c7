//! The options of a seed under the replicated log.
//!
//! Limits are tiny in most worlds, so that a few keys cause full syncs, split records and stalls. Faults are shorter
//! and denser than in leaderless worlds: a failover takes a fraction of a second, and its races need a second fault.

use gridkv_cluster::log::{LogLimits, SHORT_REPLY};
use gridkv_cluster::map::Stage;
use gridkv_cluster::quorum::Quorums;
use gridkv_engine::Millis;

use super::{
    BusyCompany, Control, DiskOptions, Fault, FullOptions, Gossip, Kind, LeaseOptions, NetworkOptions, Options, node,
    partition,
};
use crate::random::Random;

/// Most keys of a shard.
pub const MOST_KEYS: usize = 12;
/// The random streams of these options.
const LOG: u64 = 20;
const CACHE: u64 = 40;
const COLLECTIONS: u64 = 50;
const LISTS: u64 = 57;
const MOVES: u64 = 59;
const SEQUENCE: u64 = 97;
const AIMED_FAULTS: u64 = 98;

/// The transactions of a world.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListOptions {
    /// The shards with lists, unless a rule moves these. They have no other keys.
    pub shards: Vec<u16>,
    /// Lists in each.
    pub lists: usize,
    /// Clients, which each run one transaction at a time.
    pub clients: usize,
    /// The mean time between two.
    pub think_ms: Millis,
    /// How often a coordinator stands still for seconds after a step, in 1/1000. A quarter as often it ends.
    pub stalls: u64,
    /// Whether the world has no faults, so that no transaction may fail.
    pub is_calm: bool,
    /// Whether a read of several copies runs long after its echo, while the link from one of their primaries lags.
    pub has_lagging_reads: bool,
    /// The mean time between edits of the rules, walks and flushes; 0 if keys never move.
    pub errand_ms: Millis,
    /// The share of transactions that ask the sequencer first, in 1/1000; 0 if the cluster wants no sequence.
    pub sequenced: u64,
}

/// Time in which a cluster usually has its first copies.
const FOUNDING_MS: Millis = 2_500;
/// A smaller window takes about one step of a transaction in each round trip. A move ends with a step in each shard, so
/// it needs a timeout in which all of those can pass.
const NARROW_WINDOW: usize = 1000;
const NARROW_TIMEOUT_MS: Millis = 4000;
const HOUR_MS: i64 = 3_600_000;

/// What only a world with the replicated log has. Shares are per 1,000.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// The limits of every core.
    pub limits: LogLimits,
    /// The cores of the nodes, in turn.
    pub cores: Vec<usize>,
    /// The shards that have keys.
    pub shards: Vec<u16>,
    /// Keys in each of them.
    pub keys: usize,
    /// Most time for which a core collects inputs before its turn.
    pub turn_us: u64,
    /// Mean time after which the operator moves one of these shards, or names another primary; 0: never.
    pub meddle_ms: Millis,
    /// The share of maps and other news that reach a core late.
    pub late_news: u64,
    /// Whether nodes are killed although data may be lost with them.
    pub is_reckless: bool,
    /// Whether a core that is alone with its shards runs requests without the log.
    pub goes_solo: bool,
    /// Whether peers notice the end of a process by its closed links.
    pub closes_links: bool,
    /// How long the map must not change before the last checks. The planner's longest wait takes most time.
    pub calm_ms: Millis,
    /// Set if cores are busy for seconds.
    pub busy: Option<BusyCompany>,
    /// Set if the nodes have zones and distances.
    pub network: Option<NetworkOptions>,
    /// The share of reads.
    pub reads: u64,
    /// The share of requests that give a key an expiry.
    pub expiries: u64,
    /// The share of requests that empty a shard.
    pub clears: u64,
    /// The share of requests with another level than the default.
    pub other_levels: u64,
    /// The share of writes that edit a collection.
    pub collections: u64,
    /// Set if clients run transactions over several shards.
    pub lists: Option<ListOptions>,
    /// Set if disks or memory fill up.
    pub full: Option<FullOptions>,
    /// Set if the copies are on disk.
    pub disks: Option<DiskOptions>,
    /// Set if the nodes use read leases.
    pub leases: Option<LeaseOptions>,
}

impl Options {
    /// Draws a world with the replicated log.
    pub fn of_log(seed: u64, seconds: u64) -> Options {
        let r = &mut Random::new(seed, LOG);
        let n = *r.pick(&[1, 2, 2, 3, 3, 3, 3, 3, 3, 3, 4, 5, 5]);
        let mut any = || r.within(1, u64::from(n)) as u8;
        let (w, read) = (any(), any());
        let quorums = if r.chance(300) { Quorums { n, w, r: read } } else { Quorums { n, w: n / 2 + 1, r: n / 2 + 1 } };
        let nodes = if r.chance(100) { 2 } else { (usize::from(n) + r.below(3) as usize).clamp(2, 6) };
        let mut log = LogOptions::draw(r);
        // With a low limit, records travel in appends as they do to a replica that lags.
        log.limits.streamed_records = [0, 1, 3].get(seed as usize % 8).copied().unwrap_or(log.limits.streamed_records);
        let mut options = Options {
            nodes,
            max_nodes: nodes + r.below(2) as usize,
            quorums,
            clients: r.within(2, 6) as usize,
            think_ms: *r.pick(&[10, 30, 60, 150]),
            value_bytes: *r.pick(&[0, 20, 100, 600]),
            loss: if r.chance(400) { r.within(1, 200).min(r.within(1, 200)) } else { 0 },
            duplicates: if r.chance(400) { r.within(1, 300) } else { 0 },
            delay_us: *r.pick(&[200, 1000, 1000, 5000, 5000, 30_000]),
            map_ms: *r.pick(&[5, 100, 1000]),
            timeout_ms: log.limits.timeout_ms,
            outlier: r.chance(250),
            replace_after_ms: *r.pick(&[4_000, 8_000, 15_000]),
            moves_at_once: *r.pick(&[8, 64]),
            control: Control::Planes,
            gossip: Gossip {
                probe_ms: *r.pick(&[300, 500]),
                suspect_ms: *r.pick(&[600, 1000, 2000]),
                exchange_ms: *r.pick(&[2000, 5000]),
                disk_us: *r.pick(&[100, 2000, 20_000]),
            },
            memory: 0,
            log: Some(log),
            ..Options::draw(seed, seconds)
        };
        options.faults = faults(r, &options);
        if n >= 3 && r.chance(200) { options.with_short_terms(r) } else { options }
    }

    /// A world in which some nodes have no copy of a few keys, and cache them.
    pub fn of_log_with_cache(seed: u64, seconds: u64) -> Options {
        let (mut options, r) = (Options::of_log(seed, seconds), &mut Random::new(seed, CACHE));
        options.nodes = options.nodes.max(usize::from(options.quorums.n) + 1);
        (options.max_nodes, options.clients) = (options.max_nodes.max(options.nodes), 6);
        options.think_ms = *r.pick(&[5, 10, 30]);
        if let Some(log) = &mut options.log {
            (log.limits.hot_bytes, log.limits.hot_misses) = (*r.pick(&[1500, 1 << 20]), *r.pick(&[1, 1, 2]));
            (log.reads, log.other_levels, log.keys) = (*r.pick(&[700, 900, 970]), 700, log.keys.min(3));
            log.shards.truncate(2);
        }
        options
    }

    /// The same world with transactions over several shards, and few other requests. In each third seed keys move.
    pub fn with_transactions(mut self) -> Options {
        let Some(log) = &mut self.log else { return self };
        let (r, is_calm) = (&mut Random::new(self.seed, LISTS), self.seed % 8 == 2 && log.busy.is_none());
        log.shards.truncate(1);
        let free: Vec<u16> = (0..self.shards).filter(|shard| !log.shards.contains(shard)).collect();
        let shards = free.chunks(free.len() / r.within(2, 4) as usize + 1).map(|some| *r.pick(some)).collect();
        let (clients, think_ms) = (r.within(3, 6) as usize, *r.pick(&[5, 20, 50]));
        let stalls = if is_calm { 0 } else { *r.pick(&[0, 4, 20]) };
        let lists = r.within(2, 3) as usize;
        let has_lagging_reads = matches!(self.seed % 8, 5 | 6) && log.busy.is_none();
        log.lists = Some(ListOptions {
            shards,
            lists,
            clients,
            think_ms,
            stalls,
            is_calm,
            has_lagging_reads,
            errand_ms: 0,
            sequenced: 0,
        });
        let LogLimits { message_bytes, record_bytes, .. } = LogLimits::default();
        (log.limits.message_bytes, log.limits.record_bytes, log.goes_solo) = (message_bytes, record_bytes, false);
        self.clients = 1;
        if is_calm {
            (log.limits, log.meddle_ms, log.late_news) = (LogLimits::default(), 0, 0);
            log.disks.iter_mut().for_each(|disks| (disks.append_us, disks.sync_us) = (100, 200));
            (self.timeout_ms, self.loss, self.duplicates, self.delay_us) = (log.limits.timeout_ms, 0, 0, 300);
            // The log takes a message that is overtaken for a lost one, and repeats it only after 100 ms.
            (self.faults, self.skew_ms, self.outlier, self.reorder) = (Vec::new(), 0, false, false);
        }
        if self.seed.is_multiple_of(3) { self.with_moves() } else { self }
    }

    /// The same world with transactions, most of which go to a sequencer. Its nodes have every shard, but for a
    /// further one that may join.
    pub fn with_sequence(self) -> Options {
        self.with_generations(false)
    }

    /// The same with more nodes than copies, at least for a while.
    pub fn with_spread_sequence(self) -> Options {
        self.with_generations(true)
    }

    fn with_generations(mut self, may_spread: bool) -> Options {
        let r = &mut Random::new(self.seed, SEQUENCE);
        let Some(log) = &mut self.log else { return self };
        let Some(lists) = log.lists.take() else { return self };
        let (clients, think_ms) = (r.within(4, 10) as usize, *r.pick(&[2, 10, 30]));
        log.lists = Some(ListOptions { sequenced: *r.pick(&[700, 1000, 1000]), clients, think_ms, ..lists });
        // The operator's choices of primaries leave little time for generations.
        log.meddle_ms = if log.meddle_ms > 0 { log.meddle_ms.max(500) } else { 0 };
        // Misses without a pause would keep a calm world from coming to rest.
        let caution_ms = *r.pick(&[0, 5, 100, 10_000]);
        log.limits.caution_ms = if lists.is_calm { log.limits.caution_ms } else { caution_ms };
        let most_cores = *r.pick(&[1, 2, 4, 4]);
        log.cores = (0..5).map(|_| r.within(1, most_cores) as usize).collect();
        let n = self.quorums.n.max(if may_spread { 3 } else { 2 });
        self.quorums = Quorums { n, w: n / 2 + 1, r: n / 2 + 1 };
        self.nodes = if may_spread { usize::from(n) + r.below(4) as usize } else { self.nodes.min(n.into()) };
        self.max_nodes = self.nodes + usize::from(r.chance(100) || may_spread);
        if self.faults.is_empty() {
            return self;
        }
        self.faults = faults(r, &self);
        let options = if self.is_on_disk { self.with_disk_faults(r) } else { self };
        let aimed = &mut Random::new(options.seed, AIMED_FAULTS);
        if (may_spread || options.is_on_disk) && aimed.chance(250) {
            return options.with_aimed_faults(aimed, may_spread);
        }
        if r.chance(500) { options.with_faults_in_batches(r, may_spread) } else { options }
    }

    /// The same world with only faults that each need several things to happen within one batch. Nothing else ends a
    /// generation or holds up a batch, and no node is given up.
    fn with_aimed_faults(mut self, r: &mut Random, may_spread: bool) -> Options {
        (self.faults, self.loss, self.outlier, self.delay_us) = (Vec::new(), 0, false, self.delay_us.min(1000));
        (self.replace_after_ms, self.map_ms) = (15_000, self.map_ms.min(100));
        if may_spread {
            // Two of them are paused, and the other voters must go on.
            (self.quorums, self.nodes, self.max_nodes) = (Quorums { n: 3, w: 2, r: 2 }, 5, 5);
        }
        if let Some(log) = &mut self.log {
            log.limits = LogLimits { patience_ms: self.replace_after_ms, ..LogLimits::default() };
            log.cores.iter_mut().for_each(|cores| *cores = 2.max(*cores));
            (self.timeout_ms, log.meddle_ms, log.is_reckless) = (log.limits.timeout_ms, 0, false);
            log.lists.iter_mut().for_each(|it| (it.sequenced, it.stalls, it.errand_ms, it.think_ms) = (1000, 0, 0, 30));
        }
        let mut at = r.within(FOUNDING_MS, 4000);
        while at + 1000 < self.seconds * 1000 {
            let (longest, down_ms) = (*r.pick(&[300, 3000, 20_000]), *r.pick(&[20, 500, 1500]));
            let (kind, ms) = if may_spread && (!self.is_on_disk || r.chance(400)) {
                let ms = r.within(2000, 3800);
                (Kind::LoseLeadAtAnswer { ms }, ms)
            } else if r.chance(500) {
                (Kind::SnapshotInBatch { down_ms }, down_ms)
            } else {
                (Kind::KillAllInBatch { after_us: r.within(1, longest), down_ms }, down_ms)
            };
            self.faults.push(Fault { at, kind });
            at += ms + r.within(300, 1500);
        }
        self
    }

    /// Few other faults are left, so that there are generations.
    fn with_faults_in_batches(mut self, r: &mut Random, may_spread: bool) -> Options {
        let kept = *r.pick(&[0, 200, 500]);
        self.faults.retain(|_| r.chance(kept));
        let mut at = r.within(1000, 3000);
        while at + 1000 < self.seconds * 1000 {
            let (longest, down_ms) = (*r.pick(&[50, 300, 3000]), *r.pick(&[5, 20, 100, 500]));
            let after_us = r.within(1, longest);
            if may_spread && r.chance(600) {
                let ms = r.within(1500, 3500);
                self.faults.push(Fault { at, kind: Kind::BlockInBatch { after_us, ms } });
                at += ms;
            } else {
                self.faults.push(Fault { at, kind: Kind::KillInBatch { after_us, down_ms } });
            }
            at += r.within(100, 1500);
        }
        self.faults.sort_by_key(|fault| fault.at);
        self
    }

    /// Whether transactions write records much faster than its window lets a new copy fetch them.
    pub fn has_long_backlog(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.lists.is_some() && log.limits.window_bytes < NARROW_WINDOW)
    }

    /// The same world with transactions, whose rules of `together` change without pause.
    pub fn with_moves(mut self) -> Options {
        let lists = self.log.as_mut().and_then(|log| log.lists.as_mut());
        let Some(lists) = lists.filter(|lists| lists.errand_ms == 0) else { return self };
        let (r, is_calm) = (&mut Random::new(self.seed, MOVES), lists.is_calm);
        lists.errand_ms = *r.pick(&[100, 250, 600]);
        if let Some(log) = self.log.as_mut().filter(|log| log.limits.window_bytes < NARROW_WINDOW) {
            (log.limits.timeout_ms, self.timeout_ms) = (NARROW_TIMEOUT_MS, NARROW_TIMEOUT_MS);
        }
        let has_interval = self.disks().is_some_and(|disks| disks.interval_ms.is_some());
        if has_interval && !is_calm && r.chance(500) { self.with_power_cuts_in_moves(r) } else { self }
    }

    /// The same world with collections, many of which are longer than a page.
    pub fn with_collections(mut self) -> Options {
        let r = &mut Random::new(self.seed, COLLECTIONS);
        if let Some(log) = &mut self.log {
            (log.collections, log.limits.page_bytes) = (*r.pick(&[500, 900, 980]), *r.pick(&[200, 400, 2000]));
            (log.keys, log.reads) = (log.keys.min(3), log.reads.min(450));
            log.shards.truncate(2);
        }
        self
    }

    /// The same world with a new primary many times a second, of which the cores hear at different times. Several terms
    /// then overlap, and logs have tails of each.
    fn with_short_terms(mut self, r: &mut Random) -> Options {
        (self.map_ms, self.think_ms, self.clients) = (*r.pick(&[100, 400]), 30, 6);
        (self.delay_us, self.gossip.disk_us) = (self.delay_us.min(5000), 100);
        if let Some(log) = &mut self.log {
            (log.meddle_ms, log.late_news) = (60, 300);
            log.shards.truncate(1);
        }
        self
    }

    /// An ordinary week ([`Options::week`]) with the replicated log. In some, the only fault is a partition.
    pub fn week_of_log(seed: u64, seconds: u64) -> Options {
        let r = &mut Random::new(seed, LOG);
        let drawn = LogOptions::draw(r);
        let usual = LogLimits::default();
        let backlog_bytes = *r.pick(&[2_000, usual.backlog_bytes]);
        let log = LogOptions {
            limits: LogLimits { backlog_bytes, page_entries: *r.pick(&[2, usual.page_entries]), ..usual },
            shards: shards(r, 8),
            meddle_ms: 0,
            is_reckless: false,
            other_levels: 0,
            ..drawn
        };
        let mut options = Options {
            clients: 8,
            think_ms: 100,
            value_bytes: 100,
            timeout_ms: usual.timeout_ms,
            log: Some(log),
            ..Options::week(seed, seconds)
        };
        if r.chance(150) {
            let kind = Kind::CutInStage { stage: Stage::Normal, pick: r.below(1000) as usize, ms: r.within(700, 9000) };
            options.faults = vec![Fault { at: r.within(12_000, 16_000), kind }];
        }
        // Nothing happens in the rest of a short schedule.
        let last = options.faults.iter().map(|fault| fault.at).max().unwrap_or(0);
        options.seconds = seconds.min(last / 1000 + 20);
        options
    }
}

impl LogOptions {
    fn draw(r: &mut Random) -> LogOptions {
        let most_cores = *r.pick(&[1, 1, 2, 3]);
        let busy = *r.pick(&[1, 2, 4, 8]);
        LogOptions {
            limits: limits(r),
            cores: (0..5).map(|_| r.within(1, most_cores) as usize).collect(),
            shards: shards(r, busy),
            keys: *r.pick(&[2, 3, 6, MOST_KEYS - 1]),
            turn_us: *r.pick(&[0, 100, 2000]),
            meddle_ms: *r.pick(&[0, 200, 500, 1500]),
            late_news: 100,
            is_reckless: r.chance(150),
            goes_solo: r.chance(700),
            closes_links: r.chance(700),
            busy: None,
            network: None,
            reads: *r.pick(&[200, 450, 700, 900]),
            expiries: *r.pick(&[0, 30, 200]),
            clears: *r.pick(&[0, 0, 3, 30]),
            other_levels: *r.pick(&[0, 200, 600]),
            calm_ms: if r.chance(100) { 12_000 } else { 500 },
            collections: 0,
            lists: None,
            full: None,
            disks: None,
            leases: None,
        }
    }
}

fn shards(r: &mut Random, most: usize) -> Vec<u16> {
    let mut shards: Vec<u16> = (0..most).map(|_| r.below(32) as u16).collect();
    shards.sort_unstable();
    shards.dedup();
    shards
}

fn limits(r: &mut Random) -> LogLimits {
    let usual = LogLimits::default();
    LogLimits {
        kept_reply_bytes: SHORT_REPLY,
        timeout_ms: *r.pick(&[400, 1500, 1500, 4000]),
        backlog_bytes: *r.pick(&[300, 1000, 5000, usual.backlog_bytes]),
        shard_tail_bytes: *r.pick(&[200, 2000, usual.shard_tail_bytes]),
        core_tail_bytes: *r.pick(&[3000, usual.core_tail_bytes, usual.core_tail_bytes]),
        window_bytes: *r.pick(&[300, 3000, usual.window_bytes]),
        page_bytes: *r.pick(&[100, 400, usual.page_bytes]),
        page_entries: *r.pick(&[1, 2, 5, usual.page_entries]),
        syncs_at_once: *r.pick(&[1, usual.syncs_at_once, 32]),
        message_bytes: if r.chance(100) { 1500 } else { usual.message_bytes },
        record_bytes: if r.chance(100) { 700 } else { usual.record_bytes },
        check_ms: *r.pick(&[300, 2000, usual.check_ms]),
        ..usual
    }
}

/// The length of a fault: mostly about as long as a failover takes.
fn length_ms(r: &mut Random) -> Millis {
    if r.chance(100) { r.within(2_000, 9_000) } else { r.within(30, 2_000) }
}

fn faults(r: &mut Random, options: &Options) -> Vec<Fault> {
    type Draw = fn(&mut Random, &Options) -> Kind;
    let cut: Draw = |r, o| match partition(r, o) {
        Kind::Partition { cut, far, .. } => Kind::Partition { cut, far, ms: length_ms(r) },
        other => other,
    };
    let clog: Draw = |r, o| Kind::Clog { from: node(r, o), to: node(r, o), ms: length_ms(r) };
    let common: [(u64, Draw); 7] = [
        (700, |r, o| Kind::Kill { node: node(r, o), down_ms: length_ms(r) }),
        (300, |r, _| Kind::KillMover { pick: r.below(8) as usize, down_ms: length_ms(r) }),
        (500, |r, o| Kind::Pause { node: node(r, o), ms: length_ms(r) }),
        (300, |r, o| Kind::Slow { node: node(r, o), extra_ms: r.within(5, 500), ms: length_ms(r) }),
        (700, cut),
        (500, clog),
        (300, |r, _| Kind::Restart { pick: r.below(8) as usize, down_ms: length_ms(r) }),
    ];
    let rare: [(u64, Draw); 4] = [
        (500, |_, _| Kind::Join),
        (250, |r, o| Kind::Drain { node: node(r, o) }),
        (250, |r, _| Kind::Redeploy { pick: r.below(8) as usize, polite: true, down_ms: length_ms(r) }),
        (250, |r, o| Kind::Replace { node: node(r, o), down_ms: length_ms(r) }),
    ];
    let mut drawn: Vec<Draw> = common.iter().filter(|(share, _)| r.chance(*share)).map(|(_, draw)| *draw).collect();
    if drawn.len() < 3 {
        drawn.extend([common[0].1, cut, clog]);
    }
    let count = r.within(options.seconds, 2 * options.seconds);
    let mut draws: Vec<Draw> = (0..count).map(|_| *r.pick(&drawn)).collect();
    draws.extend(rare.iter().filter(|(share, _)| r.chance(*share)).map(|(_, draw)| *draw));
    if options.outlier {
        let jump: Draw = |r, o| {
            let most = *r.pick(&[0, 2_000, 5 * HOUR_MS, 5 * HOUR_MS]);
            Kind::Clock { node: node(r, o), offset_ms: r.signed(-most, most) }
        };
        draws.extend(std::iter::repeat_n(jump, r.within(2, 10) as usize));
    }
    let end = (options.seconds * 1000).saturating_sub(300);
    let first = if r.chance(150) { 0 } else { FOUNDING_MS.min(end) };
    let mut faults: Vec<Fault> =
        draws.into_iter().map(|draw| Fault { at: r.within(first, end), kind: draw(r, options) }).collect();
    faults.sort_by_key(|fault| fault.at);
    faults
}
