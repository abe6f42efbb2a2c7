//! The options of a seed on a real network: zones, distance, and one lasting trouble.

use gridkv_cluster::log::LogLimits;
use gridkv_cluster::quorum::Quorums;
use gridkv_engine::Millis;

use super::{Fault, Gossip, Kind, Options};
use crate::random::Random;

/// The random stream of these options.
const NETWORK: u64 = 91;
/// Time in which new nodes get their copies, their votes and their primaries; what each node of a cluster adds to it;
/// and the round trips that this takes.
const SETTLING_MS: Millis = 3000;
const SETTLING_EACH_MS: Millis = 1400;
const SETTLING_TRIPS: Millis = 100;
/// Time for which the work around a trouble is judged.
const JUDGED_MS: Millis = 2000;
/// A zone is away for so long that its voters are replaced.
const ZONE_AWAY_MS: Millis = 15_000;

/// What happens to a cluster that is at rest, and lasts until the healing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkTrouble {
    /// Nothing: the nodes are only far apart.
    Nothing,
    /// The nodes of this zone are killed.
    ZoneKilled(usize),
    /// They are cut off from all others.
    ZoneCut(usize),
    /// These directed links lose everything.
    Links(Vec<(usize, usize)>),
    /// A node is slow, by so much.
    Slow(usize, Slowness, Millis),
}

/// In what a node is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slowness {
    /// It stands still again and again.
    Cpu,
    /// Messages to it are late.
    Network,
    /// What its logs send waits for its disk.
    Disk,
    /// As `Cpu`, but because it works. It must not count as slow.
    Work,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkOptions {
    /// The zone of each node.
    pub zones: Vec<usize>,
    /// The least round trip of each link.
    pub round_trip_ms: Millis,
    /// `None` in a world with all ordinary faults, where only safety and the recovery after healing are judged.
    pub trouble: Option<NetworkTrouble>,
    /// When the trouble begins, and from when on the cluster must have worked around it.
    pub times: (Millis, Millis),
    /// The trouble is absent between these times, which must not bring primaries back.
    pub lull: (Millis, Millis),
}

impl Options {
    /// The same world on a real network. In seven of eight seeds it has no other faults.
    pub fn on_a_network(mut self) -> Options {
        let r = &mut Random::new(self.seed, NETWORK);
        let Some(log) = &mut self.log else { return self };
        let round_trip_ms = *r.pick(&[1, 1, 1, 2, 5, 20, 60, 150]);
        if r.chance(125) {
            let zones = (0..self.max_nodes).map(|_| r.below(3) as usize).collect();
            let (trouble, times, lull) = Default::default();
            log.network = Some(NetworkOptions { zones, round_trip_ms: round_trip_ms.min(20), trouble, times, lull });
            return self;
        }
        let is_of_zones = r.chance(300);
        let nodes = *r.pick(if is_of_zones { &[3, 4, 5, 5, 6, 6, 7, 9] } else { &[3, 3, 3, 3, 3, 4, 4, 5] });
        let zones = if is_of_zones { zones(r, nodes) } else { vec![0; nodes] };
        let first = if is_of_zones { r.within(3, nodes as u64) as usize } else { nodes };
        let settling_ms = SETTLING_MS + SETTLING_EACH_MS * nodes as Millis + SETTLING_TRIPS * round_trip_ms;
        let (faults, quiet_at) = history(r, &zones, first, settling_ms);
        let trouble = if is_of_zones { zone_trouble(r) } else { trouble(r, nodes, round_trip_ms) };
        let begins = quiet_at + settling_ms;
        let judged = begins + trouble.grace_ms(round_trip_ms);
        let may_lull = matches!(trouble, NetworkTrouble::Links(_) | NetworkTrouble::Slow(..));
        let lull = (judged, judged + if may_lull && r.chance(100) { 7000 } else { 0 });
        let ends = lull.1 + JUDGED_MS;
        log.network =
            Some(NetworkOptions { zones, round_trip_ms, trouble: Some(trouble), times: (begins, judged), lull });
        log.limits = LogLimits { patience_ms: log.limits.patience_ms, ..LogLimits::default() };
        (log.meddle_ms, log.late_news, log.is_reckless, log.other_levels, log.calm_ms) = (0, 0, false, 0, 500);
        log.cores.iter_mut().for_each(|cores| *cores = if nodes > 4 { 1 } else { (*cores).min(2) });
        Options {
            nodes: first,
            max_nodes: nodes,
            quorums: Quorums { n: 3, w: 2, r: 2 },
            timeout_ms: log.limits.timeout_ms,
            seconds: ends.div_ceil(1000),
            faults,
            loss: 0,
            duplicates: 0,
            reorder: false,
            outlier: false,
            delay_us: self.delay_us.min(500),
            map_ms: 5,
            think_ms: 300,
            replace_after_ms: 30_000,
            moves_at_once: 64,
            gossip: Gossip { probe_ms: 500, suspect_ms: 2000, exchange_ms: 5000, disk_us: 1000 },
            ..self
        }
    }

    /// What only a world on a real network has.
    pub fn network(&self) -> Option<&NetworkOptions> {
        self.log.as_ref()?.network.as_ref()
    }
}

impl NetworkTrouble {
    /// The time that the cluster has to work around it.
    fn grace_ms(&self, round_trip_ms: Millis) -> Millis {
        match self {
            NetworkTrouble::Nothing => 0,
            NetworkTrouble::ZoneKilled(_) | NetworkTrouble::ZoneCut(_) => 3000,
            NetworkTrouble::Links(_) => 5000 + 10 * round_trip_ms,
            // A slower node gives fewer samples.
            NetworkTrouble::Slow(_, _, ms) => 10_000 + 10 * round_trip_ms + 10 * ms.saturating_sub(300),
        }
    }
}

/// Three zones, of any sizes and in any order.
fn zones(r: &mut Random, nodes: usize) -> Vec<usize> {
    let mut zones = vec![0, 1, 2];
    while zones.len() < nodes {
        zones.insert(r.below(zones.len() as u64 + 1) as usize, r.below(3) as usize);
    }
    zones
}

/// The other nodes join the first ones, and perhaps a zone goes and returns. Also returns when that is over.
fn history(r: &mut Random, zones: &[usize], first: usize, settling_ms: Millis) -> (Vec<Fault>, Millis) {
    let (mut faults, mut at) = (Vec::new(), 0);
    for _ in first..zones.len() {
        at += *r.pick(&[300, 300, 1500, 6000]);
        faults.push(Fault { at, kind: Kind::Join });
    }
    let zone = *r.pick(zones);
    if zones.len() > 3 && zones.iter().any(|other| *other != zone) && r.chance(250) {
        at += settling_ms;
        let nodes = (0..zones.len()).filter(|node| zones[*node] == zone);
        faults.extend(nodes.map(|node| Fault { at, kind: Kind::Kill { node, down_ms: ZONE_AWAY_MS } }));
        at += ZONE_AWAY_MS + 5000;
    }
    (faults, at)
}

fn zone_trouble(r: &mut Random) -> NetworkTrouble {
    let zone = r.below(3) as usize;
    if r.chance(500) { NetworkTrouble::ZoneKilled(zone) } else { NetworkTrouble::ZoneCut(zone) }
}

fn trouble(r: &mut Random, nodes: usize, round_trip_ms: Millis) -> NetworkTrouble {
    let node = r.below(nodes as u64) as usize;
    let other = (node + r.within(1, nodes as u64 - 1) as usize) % nodes;
    // Nodes that are far apart tolerate more.
    let ms = r.within(150, 300) + 3 * round_trip_ms;
    match r.below(10) {
        0 => NetworkTrouble::Nothing,
        1..=3 => NetworkTrouble::Links(vec![(node, other), (other, node)]),
        4..=6 => NetworkTrouble::Links(vec![(node, other)]),
        7 if round_trip_ms <= 5 => {
            NetworkTrouble::Slow(node, *r.pick(&[Slowness::Cpu, Slowness::Cpu, Slowness::Work]), 300)
        }
        8 if round_trip_ms <= 60 => NetworkTrouble::Slow(node, Slowness::Disk, ms),
        _ if round_trip_ms <= 60 => NetworkTrouble::Slow(node, Slowness::Network, ms),
        _ => NetworkTrouble::Nothing,
    }
}
