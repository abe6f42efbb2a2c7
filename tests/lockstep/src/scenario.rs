//! What a seed draws before its run begins: the machines, the nodes' settings, and the kinds of clients.
//!
//! Two seeds in three have the modes that a user gets without a flag, and only smaller limits. Each seed leaves many
//! features out, because one feature often hides the faults of another.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use clap::ValueEnum;

use crate::model::chance::Chance;
use crate::model::network::LinkHabits;
use crate::model::time::{MICRO, MILLI, Nanos};
use crate::options::{Demand, Events, Generations, Options, Storage, Workload};
use crate::world::TurnHabits;

pub(crate) const MACHINES: usize = 6;
pub(crate) const MOST_CORES: usize = 20;
pub(crate) const CLIENT_PORT: u16 = 7379;
pub(crate) const PEER_PORT: u16 = 7380;
pub(crate) const HTTP_PORT: u16 = 9379;
pub(crate) const CLIENT_HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);
pub(crate) const SECRET_FILE: &str = "/cluster.secret";

/// Node 0 has the address 192.0.2.10, in the simulated network.
pub(crate) fn host(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 10 + node as u8)
}

type Settings = BTreeMap<&'static str, &'static str>;
/// A setting that one seed in so many gives, with its values.
type OptionalSetting = (u64, &'static str, &'static [&'static str]);

/// One seed in so many may have other modes than the default ones.
const OTHER_MODES_ONE_IN: u64 = 3;
/// Only those seeds draw these.
const OTHER_MODES: &[OptionalSetting] = &[
    (3, "pipeline-order", &["off"]),
    (3, "together-learning", &["no"]),
    (3, "pin-connections", &["yes"]),
    (3, "refuse-parts", &["no"]),
    (2, "read-leases", &["yes"]),
    (4, "core-ports", &["7400"]),
];
/// All seeds draw these. Most are limits that a short run would not reach otherwise.
const LIMITS: &[OptionalSetting] = &[
    (2, "notify-keyspace-events", &["Kl", "KEA"]),
    (4, "max-pending", &["1", "2", "7"]),
    (4, "output-high-water", &["16kb"]),
    (4, "backlog-size", &["64kb", "256kb"]),
    (4, "tracking-table-max-keys", &["1", "4"]),
    (8, "maxmemory-clients", &["1mb", "4mb"]),
    (8, "spin", &["5us"]),
    (8, "shards", &["64", "256"]),
];

/// The keys that a node may evict at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EvictedKeys {
    None,
    Expiring,
    All,
}

#[derive(Debug)]
pub(crate) struct Scenario {
    /// So many machines have a node at first. A single node is standalone.
    pub(crate) nodes: usize,
    pub(crate) cores: [usize; MACHINES],
    pub(crate) events: Events,
    pub(crate) wants_sequence: bool,
    /// Whether some nodes run the last release, which orders pipelines by default only with a sequencer.
    pub(crate) has_release: bool,
    /// The settings name the default storage, which the nodes are not told.
    implies_storage: bool,
    /// Every outage is a power cut.
    pub(crate) cuts_power: bool,
    pub(crate) workloads: Vec<Workload>,
    pub(crate) settings: Settings,
    pub(crate) turns: TurnHabits,
    pub(crate) links: LinkHabits,
    pub(crate) sync_time: Nanos,
}

impl Scenario {
    pub(crate) fn draw(seed: u64, options: &Options) -> Scenario {
        let chance = &mut Chance::new(seed, "scenario");
        let nodes = chance.pick(&[1, 1, 1, 1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 4, 5, 6]);
        let nodes = usize::from(options.nodes.unwrap_or(match options.generations {
            Some(Generations::Gathered) => 3,
            Some(Generations::Spread) => 4 + (seed % 3) as u8,
            Some(Generations::None) | None => nodes,
        }));
        let cores = [(); MACHINES].map(|()| {
            let most = if chance.one_in(32) || nodes == 1 { MOST_CORES as u64 } else { 3 };
            let cores = chance.magnitude(1, most) as u8;
            usize::from(options.cores.unwrap_or(cores))
        });
        let events = chance.pick(&[Events::None, Events::Planned, Events::Planned, Events::Faults, Events::Faults]);
        // Releases have no indexes, and the same seeds test them.
        let all = Workload::value_variants();
        let drawn = Vec::from_iter(all.iter().copied().filter(|it| *it != Workload::Searches));
        let certain = chance.pick(&drawn);
        let mut workloads: Vec<Workload> = drawn.into_iter().filter(|it| chance.one_in(6) || *it == certain).collect();
        if !options.workloads.is_empty() {
            workloads = all.iter().copied().filter(|it| options.workloads.contains(it)).collect();
        }
        if !options.demand.is_empty() && !workloads.contains(&Workload::Lists) {
            workloads.push(Workload::Lists);
        }
        let turns = TurnHabits {
            streak: chance.pick(&[1, 3, 30]),
            preempt_one_in: chance.pick(&[0, 2, 10]),
            stall_one_in: chance.pick(&[0, 50, 500]),
        };
        let delay = chance.magnitude(10 * MICRO, 4 * MILLI);
        let links = LinkHabits {
            delay,
            has_bursts: !chance.one_in(4),
            // No server can keep others out of a pipeline that has not arrived whole.
            split_one_in: chance.pick(if nodes == 1 { &[0, 0, 0, 3, 20] } else { &[0, 3, 20] })
                * u64::from(!options.demand.contains(&Demand::NoGaps)),
            // A link carries at least 30 MB a second.
            window: chance.pick(&[8 << 10, 64 << 10, 1 << 20]).max(delay as usize / 32),
        };
        let (mut settings, sync_time) = (draw_some(LIMITS, chance), chance.magnitude(20 * MICRO, 4 * MILLI));
        settings.extend((chance.one_in(5) && nodes > 1).then_some(("secret-file", SECRET_FILE)));
        // Only this workload has replies that are long enough to meet the limit.
        if workloads.contains(&Workload::Private) && chance.one_in(3) {
            settings.insert("maxmemory-clients", "1mb");
        }

        let (chance, has_release) = (&mut Chance::new(seed, "modes"), options.old_program.is_some() && nodes > 2);
        let (mut storage, mut wants_sequence) = (Storage::Default, true);
        if chance.one_in(OTHER_MODES_ONE_IN) {
            settings.extend(draw_some(OTHER_MODES, chance));
            settings.extend((chance.one_in(3) && nodes > 1).then_some(("hot-key-cache", "1mb")));
            storage =
                chance.pick(&[Storage::Default, Storage::Unsynced, Storage::Tiered, Storage::Memory, Storage::Memory]);
            wants_sequence = chance.one_in(2);
        }
        let storage = options.storage.unwrap_or(if options.power_cuts { Storage::Default } else { storage });
        settings.extend(draw_storage(storage, nodes, chance));
        // The judges of the other workloads allow no eviction.
        if workloads == [Workload::Searches] && storage != Storage::Tiered && !options.power_cuts && chance.one_in(3) {
            let policy = chance.pick(&["volatile-lru", "volatile-random", "allkeys-lru"]);
            settings.extend([("maxmemory", "2mb"), ("maxmemory-policy", policy)]);
        }
        if has_release {
            // With these the release has no sequencer, and it knows no backend `memory-single`.
            settings.retain(|name, _| !["core-ports", "hot-key-cache"].contains(name));
            settings.extend((storage == Storage::Memory).then_some(("backend", "memory-sharded")));
        }
        Scenario {
            cuts_power: options.power_cuts,
            wants_sequence: nodes > 1
                && options.generations.map_or(wants_sequence, |generations| generations != Generations::None),
            // The release is in memory by default, and so is a node that may evict any key.
            implies_storage: storage == Storage::Default && !has_release && !settings.contains_key("maxmemory-policy"),
            has_release,
            nodes,
            cores,
            events: options.events.unwrap_or(if options.power_cuts { Events::Faults } else { events }),
            workloads,
            settings,
            turns,
            links,
            sync_time,
        }
    }

    pub(crate) fn is_cluster(&self) -> bool {
        self.nodes > 1
    }

    pub(crate) fn sets(&self, name: &str) -> bool {
        self.settings.contains_key(name)
    }

    /// What the manual promises for the pipelines of a client, which may have sent `CLIENT ORDERED on`.
    pub(crate) fn promises(&self, asks_for_order: bool) -> Vec<Demand> {
        let is_default = !self.has_release || self.wants_sequence;
        let by_setting = is_default && !self.sets("pipeline-order");
        // Between two generations, the commands of a cluster may go one by one.
        let has_runs = !self.is_cluster() || self.wants_sequence && self.events == Events::None;
        let arrives_whole = self.links.split_one_in == 0;
        let has_budget = !self.sets("maxmemory-clients") && !self.sets("output-high-water");
        [(Demand::Order, true), (Demand::Prefix, is_default), (Demand::NoGaps, has_runs && arrives_whole && has_budget)]
            .into_iter()
            .filter_map(|(rule, holds)| (holds && (asks_for_order || by_setting)).then_some(rule))
            .collect()
    }

    pub(crate) fn evicted_keys(&self) -> EvictedKeys {
        match self.settings.get("maxmemory-policy") {
            None => EvictedKeys::None,
            Some(policy) if policy.starts_with("volatile") => EvictedKeys::Expiring,
            Some(_) => EvictedKeys::All,
        }
    }

    pub(crate) fn is_on_disk(&self) -> bool {
        self.sets("fsync")
    }

    pub(crate) fn syncs_always(&self) -> bool {
        self.settings.get("fsync") == Some(&"always")
    }

    /// The arguments of a node. `overrides` have the form `name=value`.
    pub(crate) fn arguments(&self, node: usize, cores: usize, overrides: &[String]) -> Vec<String> {
        let address = |node, port| format!("{}:{port}", host(node));
        let mut flags = BTreeMap::from([
            ("listen", address(node, CLIENT_PORT)),
            ("http", address(node, HTTP_PORT)),
            ("peer-listen", "none".into()),
            ("cores", cores.to_string()),
        ]);
        if self.is_cluster() {
            let seeds = Vec::from_iter((0..self.nodes).map(|other| address(other, PEER_PORT))).join(",");
            flags.extend([("peer-listen", address(node, PEER_PORT)), ("seed", seeds)]);
            flags.insert("expect-nodes", self.nodes.to_string());
        }
        let folder = (self.is_cluster() || self.is_on_disk()).then_some(("dir", "/node"));
        let fixed = [("io", "poll"), ("insecure", "yes"), ("spin", "0"), ("shards", "32")].into_iter().chain(folder);
        let given = overrides.iter().map(|it| it.split_once('=').unwrap_or((it, "yes")));
        flags.extend(fixed.chain(self.settings.clone()).map(|(name, value)| (name, value.to_owned())));
        flags.retain(|name, _| !self.implies_storage || !["backend", "fsync"].contains(name));
        flags.extend(given.map(|(name, value)| (name, value.to_owned())));
        flags.iter().map(|(name, value)| format!("--{name}={value}")).collect()
    }
}

fn draw_some(optional: &[OptionalSetting], chance: &mut Chance) -> Settings {
    let draw = |(one_in, name, values): &OptionalSetting| chance.one_in(*one_in).then(|| (*name, chance.pick(values)));
    optional.iter().filter_map(draw).collect()
}

fn draw_storage(storage: Storage, nodes: usize, chance: &mut Chance) -> Settings {
    match storage {
        Storage::Default => [("backend", "file"), ("fsync", "always")].into(),
        Storage::Unsynced => [("backend", "file"), ("fsync", chance.pick(&["1s", "never"]))].into(),
        Storage::Tiered => {
            let fsync = chance.pick(&["always", "always", "1s", "never"]);
            [("backend", "tiered"), ("maxmemory", chance.pick(&["2mb", "16mb"])), ("fsync", fsync)].into()
        }
        Storage::Memory => match chance.below(4) {
            0 => [("backend", "memory-single")].into(),
            1 | 2 if nodes == 1 => [("backend", "memory-sharded"), ("maxmemory", "2mb")].into(),
            _ => [("backend", "memory-sharded")].into(),
        },
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn most_seeds_have_the_default_modes_and_some_have_each_other_one() {
        let options = Options::parse_from(["lockstep", "--program", "node"]);
        let all = Vec::from_iter((1..=300).map(|seed| Scenario::draw(seed, &options)));
        let count = |has: &dyn Fn(&Scenario) -> bool| all.iter().filter(|it| has(it)).count();
        let is_default = |it: &Scenario| {
            let has_flag = it.arguments(0, 1, &[]).iter().any(|flag| flag.starts_with("--backend"));
            it.wants_sequence == it.is_cluster() && !has_flag && OTHER_MODES.iter().all(|mode| !it.sets(mode.1))
        };
        assert!(count(&is_default) > 180);
        for nodes in [1..2, 2..4, 4..7] {
            assert!(count(&|it| is_default(it) && nodes.contains(&it.nodes)) > 30, "{nodes:?}");
        }
        assert!(count(&|it| it.is_cluster() && !it.wants_sequence) > 20);
        assert!(count(&|it| !it.is_on_disk()) > 20);
        assert!(OTHER_MODES.iter().all(|mode| count(&|it| it.sets(mode.1)) > 10));
    }
}
