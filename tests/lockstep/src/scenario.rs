//! What a seed draws before its run begins: the machines, the nodes' settings, and the kinds of clients.
//!
//! Each seed leaves many features out, because one feature often hides the faults of another.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use clap::ValueEnum;

use crate::model::chance::Chance;
use crate::model::network::LinkHabits;
use crate::model::time::{MICRO, MILLI, Nanos};
use crate::options::{Demand, Events, Options, Workload};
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

/// Settings that one seed in so many gives, with their values.
const OPTIONAL_SETTINGS: &[(u64, &str, &[&str])] = &[
    (4, "ordered-pipelines", &["yes", "no"]),
    (3, "together-learning", &["no"]),
    (4, "pin-connections", &["yes"]),
    (4, "refuse-parts", &["no"]),
    (4, "read-leases", &["yes"]),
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
    /// Whether nodes may run the last release, which orders pipelines by default only if it has runs.
    has_release: bool,
    /// Every outage is a power cut. The settings then name the default storage, which the nodes are not told.
    pub(crate) cuts_power: bool,
    pub(crate) workloads: Vec<Workload>,
    pub(crate) settings: BTreeMap<&'static str, &'static str>,
    pub(crate) turns: TurnHabits,
    pub(crate) links: LinkHabits,
    pub(crate) sync_time: Nanos,
}

impl Scenario {
    pub(crate) fn draw(seed: u64, options: &Options) -> Scenario {
        let chance = &mut Chance::new(seed, "scenario");
        let nodes = chance.pick(&[1, 1, 1, 1, 2, 3, 3, 3, 3, 3, 3, 3, 4, 4, 5, 6]);
        let with_sequence = if options.spread { 4 + (seed % 3) as u8 } else { 3 };
        let nodes = usize::from(options.nodes.unwrap_or(if options.sequence { with_sequence } else { nodes }));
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
        let (mut settings, sync_time) = (draw_settings(nodes, chance), chance.magnitude(20 * MICRO, 4 * MILLI));
        // Only this workload has replies that are long enough to meet the limit.
        if workloads.contains(&Workload::Private) && chance.one_in(3) {
            settings.insert("maxmemory-clients", "1mb");
        }
        // The judges of the other workloads allow no eviction.
        let chance = &mut Chance::new(seed, "eviction");
        if workloads == [Workload::Searches] && settings.get("backend") != Some(&"tiered") && chance.one_in(3) {
            let policy = chance.pick(&["volatile-lru", "volatile-random", "allkeys-lru"]);
            settings.extend([("maxmemory", "2mb"), ("maxmemory-policy", policy)]);
        }
        // None of these gives up the order. Without a sequencer, only unordered pipelines have requests side by side.
        let (chance, has_release) = (&mut Chance::new(seed, "order"), options.old_program.is_some());
        if has_release {
            // The release knows that backend by another name.
            settings.retain(|_, value| *value != "memory-single");
        } else {
            settings.extend(chance.one_in(8).then_some(("core-ports", "7400")));
            settings.extend((chance.one_in(4) && nodes > 1).then_some(("hot-key-cache", "1mb")));
            settings
                .extend((chance.one_in(3) && nodes > 1 && !options.sequence).then_some(("ordered-pipelines", "no")));
        }
        if options.power_cuts {
            settings.retain(|name, _| !["maxmemory", "maxmemory-policy"].contains(name));
            settings.extend([("backend", "file"), ("fsync", "always")]);
        }
        Scenario {
            cuts_power: options.power_cuts,
            wants_sequence: options.sequence && nodes > 1,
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
        let is_default = !self.has_release || !self.is_cluster() || self.wants_sequence;
        let by_setting = self.settings.get("ordered-pipelines").map_or(is_default, |value| *value == "yes");
        // Between two eras, the commands of a cluster may go one by one.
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
        let fixed = fixed.chain([("backend", "memory-sharded")]);
        let given = overrides.iter().map(|it| it.split_once('=').unwrap_or((it, "yes")));
        flags.extend(fixed.chain(self.settings.clone()).map(|(name, value)| (name, value.to_owned())));
        flags.retain(|name, _| !self.cuts_power || !["backend", "fsync"].contains(name));
        flags.extend(given.map(|(name, value)| (name, value.to_owned())));
        flags.iter().map(|(name, value)| format!("--{name}={value}")).collect()
    }
}

fn draw_settings(nodes: usize, chance: &mut Chance) -> BTreeMap<&'static str, &'static str> {
    let mut settings = BTreeMap::new();
    for (one_in, name, values) in OPTIONAL_SETTINGS {
        settings.extend(chance.one_in(*one_in).then(|| (*name, chance.pick(values))));
    }
    let fsync = ("fsync", chance.pick(&["always", "always", "1s", "never"]));
    match chance.below(8) {
        0 | 1 => settings.extend([("backend", "file"), fsync]),
        2 => settings.extend([("backend", "tiered"), ("maxmemory", chance.pick(&["2mb", "16mb"])), fsync]),
        3 => settings.extend([("backend", "memory-single")]),
        4 if nodes == 1 => settings.extend([("maxmemory", "2mb")]),
        _ => {}
    }
    settings.extend((chance.one_in(5) && nodes > 1).then_some(("secret-file", SECRET_FILE)));
    settings
}
