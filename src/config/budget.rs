//! How the memory of a control group is divided, so that the process is never killed for exceeding it.
//!
//! ```text
//!   | maxmemory ... | beside it | clients | connections | peers | copies | process | cores |
//!     what is left    1/5 of it   1/8       1/12          1/24    1/16     16 MiB    12 MiB each, more with a disk
//! ```
//!
//! "Copies" are those of a value on its way from a request to its record, a log or a link. So the longest value is a
//! part of the group, too. "Connections" is what they take while they are idle. "Peers" is what a node of a cluster
//! holds for the others. A setting that the user gave is never changed.
//!
//! Not here: how the limit of the group is found (`system.rs`), and who enforces each part.

use super::{
    Config, CoreSet, MAX_REPLICATED_VALUE, MIN_MEMORY, SystemMemory, TlsMode, format_size, is_on_disk, parse_ranges,
    system,
};

const MIB: u64 = 1 << 20;
/// The program, its threads' stacks, and what the kernel holds for it.
const PROCESS: u64 = 16 * MIB;
/// Buffers of a core's sockets, lanes and links, and idle memory between its records.
const CORE: u64 = 12 * MIB;
/// What may be queued for a core's log, and as much for its cold files. A core stops taking requests a little earlier,
/// so it seldom has to wait for the disk itself.
pub(crate) const DISK_QUEUE: u64 = 10 * MIB;
/// Each such queue, with the part that is being filled, and the pages that the kernel has not written yet.
const PER_QUEUE: u64 = 2 * DISK_QUEUE;
/// By default a node takes no more cores than one for so much memory; with data on disk, for twice as much.
const GROUP_PER_CORE: u64 = 128 * MIB;
/// What data may take above `maxmemory`, as a divisor: its headroom of a sixteenth, and the ninth of its memory that
/// may lie idle between records.
const BESIDE_DATA: u64 = 5;
/// What must stay free while data is read from disk: once for the kernel, and once for each core, which needs buffers
/// and takes memory between two checks.
const LOADING_SPARE: u64 = 4 * MIB;
/// What a connection takes outside `maxmemory_clients`: its state, short requests and replies, and its socket in the
/// kernel. With TLS also the keys, and a buffer for one record.
const CONNECTION: u64 = 8 << 10;
const TLS_CONNECTION: u64 = 20 << 10;
/// With so much memory for other nodes a core keeps its fixed limits.
const MOST_FOR_PEERS: u64 = 48 * MIB;
/// Parts of the group, as divisors.
const CONNECTIONS: u64 = 12;
const PEERS: u64 = 24;
const PAGE_TABLES: u64 = 128;
const CLIENTS: u64 = 8;
const COPIES: u64 = 16;
const LONGEST_VALUE: u64 = 32;
const LEAST_DATA: u64 = 8;
/// The part of a machine that is for clients, as a divisor, and the least that they get there.
const CLIENTS_OF_MACHINE: u64 = 4;
const LEAST_FOR_CLIENTS: u64 = 512 * MIB;
/// How many times `maxmemory_clients` must hold a value that is replicated: a write has it four times, and may take
/// three quarters of the limit.
pub(super) const CLIENTS_PER_REPLICATED: usize = 6;

impl Config {
    /// Fits a process that only runs this node into a control group of `group` bytes ([`SystemMemory::group`]).
    /// Returns the names of the settings that it has changed. Call it with [`Config::cluster`] set, and before
    /// [`Config::complete`].
    ///
    /// `is_given` tells by the name of a setting whether the user has chosen its value. Without `maxmemory` the node
    /// gets the largest one that fits, and `cores`, `max_value`, `maxmemory_clients` and `max_connections` are lowered
    /// to match. With a `maxmemory` only the last two are lowered. Either way a node of a cluster gets its
    /// [`Config::memory_for_peers`]. With a `maxmemory` of 0 nothing changes.
    #[doc(hidden)]
    pub fn fit_into_group(&mut self, group: u64, is_given: impl Fn(&str) -> bool) -> Vec<&'static str> {
        let cores = self.expected_cores();
        self.fit_with_cores(group, cores, &is_given)
    }

    /// Lowers the default of `maxmemory_clients` on a small machine that has no control group.
    #[doc(hidden)]
    pub fn fit_into_machine(&mut self, machine: u64) {
        let clients = whole_mib(machine / CLIENTS_OF_MACHINE).max(LEAST_FOR_CLIENTS);
        self.limits.maxmemory_clients = self.limits.maxmemory_clients.min(clients as usize);
    }

    /// How many cores the node will take on this machine.
    fn expected_cores(&self) -> usize {
        let granted = std::thread::available_parallelism().map_or(1, |count| count.get());
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let allowed = status.lines().find_map(|line| parse_ranges(line.strip_prefix("Cpus_allowed_list:")?).ok());
        let allowed = allowed.unwrap_or_else(|| (0..granted).collect());
        // The start refuses cores that cannot be had.
        self.cores.choose(&allowed, &allowed, granted).map_or(1, |cores| cores.len())
    }

    fn fit_with_cores(&mut self, group: u64, mut cores: usize, is_given: &dyn Fn(&str) -> bool) -> Vec<&'static str> {
        let is_automatic = !is_given("maxmemory");
        let mut changed = Vec::new();
        if !is_automatic && self.max_memory == 0 {
            return changed;
        }
        let queues = u64::from(is_on_disk(&self.backend)) + u64::from(self.is_tiered());
        let most_cores = (group / GROUP_PER_CORE / (1 + queues.min(1))).max(1) as usize;
        if is_automatic && !is_given("cores") && cores > most_cores {
            (cores, self.cores) = (most_cores, CoreSet::Count(most_cores));
            changed.push("cores");
        }
        let for_peers = self.cluster.as_ref().map(|_| (group / PEERS / cores as u64).min(MOST_FOR_PEERS));
        self.memory_for_peers = for_peers.filter(|bytes| *bytes < MOST_FOR_PEERS).map(|bytes| bytes as usize);
        let per_core = CORE + queues * PER_QUEUE + for_peers.unwrap_or(0);
        let shared = group.saturating_sub(PROCESS + per_core * cores as u64 + group / COPIES);
        // What a `maxmemory` of the user leaves is for clients: a third for their connections.
        let of_data = if is_automatic { shared } else { self.max_memory.saturating_add(self.max_memory / BESIDE_DATA) };
        let connection = if self.tls_mode() == TlsMode::Off { CONNECTION } else { TLS_CONNECTION };
        let connections = ((shared.saturating_sub(of_data) / 3).max(group / CONNECTIONS) / connection).max(1);
        if !is_given("max_connections") && connections < u64::from(self.limits.max_connections) {
            self.limits.max_connections = connections as u32;
            changed.push("max_connections");
        }
        let shared = shared.saturating_sub(u64::from(self.limits.max_connections) * connection);
        let mut lower = |name: &'static str, setting: &mut usize, to: u64| {
            if !is_given(name) && whole_mib(to) < *setting as u64 {
                *setting = whole_mib(to) as usize;
                changed.extend(Some(name).filter(|name| !changed.contains(name)));
            }
        };
        let limits = &mut self.limits;
        if !is_automatic {
            let left = shared.saturating_sub(of_data);
            lower("maxmemory_clients", &mut limits.maxmemory_clients, left.max(group / CLIENTS));
            return changed;
        }
        lower("max_value", &mut limits.max_value, group / LONGEST_VALUE);
        // A request with the longest value must fit.
        let is_replicated = self.cluster.as_ref().is_some_and(|cluster| cluster.replicas > 1);
        let longest = limits.max_value.min(MAX_REPLICATED_VALUE);
        let mut clients = (group / CLIENTS).max(2 * limits.max_value as u64);
        if is_replicated && is_given("max_value") {
            clients = clients.max((group / 2).min((CLIENTS_PER_REPLICATED * longest) as u64));
        }
        lower("maxmemory_clients", &mut limits.maxmemory_clients, clients);
        let carried = limits.maxmemory_clients / CLIENTS_PER_REPLICATED;
        if is_replicated && carried < longest {
            lower("max_value", &mut limits.max_value, carried as u64);
        }
        let data = shared.saturating_sub(limits.maxmemory_clients as u64) / (BESIDE_DATA + 1) * BESIDE_DATA;
        (self.max_memory, self.is_memory_automatic) = (whole_mib(data.max(group / LEAST_DATA)), true);
        changed.push("maxmemory");
        changed
    }

    /// Checks, while a core reads its data from disk, that the process can take `more` bytes and still start its
    /// `cores`. With a `maxmemory` of 0 it always can.
    ///
    /// # Errors
    /// The limit that it would pass, in words.
    pub(crate) fn check_loading(&self, cores: usize, more: usize) -> Result<(), String> {
        let Some(group) = SystemMemory::read().group.filter(|_| self.max_memory != 0) else { return Ok(()) };
        let spare = LOADING_SPARE * (1 + cores as u64) + group / PAGE_TABLES;
        match system::own_memory() {
            Some(own) if own + more as u64 + spare > group => {
                Err(format!("the data does not fit into the {} of this control group", format_size(whole_mib(group))))
            }
            _ => Ok(()),
        }
    }

    /// A warning for the log if the system may end the process before the node reaches its memory limit.
    #[doc(hidden)]
    pub fn memory_warning(&self, system: SystemMemory) -> Option<String> {
        let total = system.total()?;
        let whose = if system.group.is_some() { "control group" } else { "machine" };
        let has = format!("the {} of this {whose}", format_size(whole_mib(total)));
        let risk = "the system kills the process when that is full";
        match self.max_memory {
            0 if system.group.is_some() => Some(format!("no maxmemory keeps the data within {has}: {risk}; set one")),
            limit if limit > total => {
                Some(format!("maxmemory {} is more than {has}: {risk}; lower maxmemory", format_size(limit)))
            }
            limit if !self.is_memory_automatic && limit + limit / BESIDE_DATA + PROCESS > total => {
                let limit = format_size(limit);
                Some(format!("maxmemory {limit} leaves too little of {has} for the rest of the node: {risk}; lower it"))
            }
            _ => None,
        }
    }
}

/// Rounds down, but not below the least that the settings take.
fn whole_mib(bytes: u64) -> u64 {
    (bytes / MIB * MIB).max(MIN_MEMORY)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ClusterConfig, RequestLimits};

    fn fitted(mut config: Config, mib: u64, cores: usize, given: &[&str]) -> (Config, Vec<&'static str>) {
        let changed = config.fit_with_cores(mib * MIB, cores, &|name| given.contains(&name));
        config.complete();
        config.validate().unwrap();
        (config, changed)
    }

    #[test]
    fn data_and_clients_fit_the_group_and_a_larger_group_is_used_better() {
        for (mib, cores, least_percent) in [(64, 1, 23), (256, 1, 50), (256, 2, 47), (1024, 4, 55), (65_536, 16, 75)] {
            let (config, _) = fitted(Config::default(), mib, cores, &[]);
            let (data, clients) = (config.max_memory, config.limits.maxmemory_clients as u64);
            assert!(config.is_memory_automatic && data * 100 >= mib * MIB * least_percent, "{mib}: {}", data / MIB);
            assert!(data + data / BESIDE_DATA + clients + PROCESS + CORE * cores as u64 <= mib * MIB, "{mib}");
            assert!(config.limits.max_value as u64 <= clients, "{mib}");
        }
        assert_eq!(fitted(Config::default(), 65_536, 16, &[]).1, ["maxmemory"], "no default is raised");
        assert_eq!(fitted(Config::default(), 4, 1, &[]).0.max_memory, MIN_MEMORY);
    }

    #[test]
    fn what_the_user_gave_stays() {
        assert_eq!(fitted(Config::default(), 256, 1, &["maxmemory"]).1, [""; 0], "0 is no limit");
        let (config, changed) = fitted(Config { max_memory: 64 * MIB, ..Config::default() }, 256, 1, &["maxmemory"]);
        assert_eq!((config.max_memory, config.is_memory_automatic), (64 * MIB, false));
        assert_eq!(
            (changed, config.limits.maxmemory_clients >> 20),
            (vec!["max_connections", "maxmemory_clients"], 90)
        );
        let mut generous = Config::default();
        generous.limits.maxmemory_clients = 100 << 20;
        let (config, changed) = fitted(generous, 256, 1, &["maxmemory_clients"]);
        assert_eq!((config.max_memory / MIB, changed), (75, vec!["max_connections", "max_value", "maxmemory"]));
    }

    #[test]
    fn the_memory_for_clients_carries_the_longest_replicated_value() {
        let limits = |mib, given: &[&str], change: fn(&mut RequestLimits)| {
            let mut config = Config { cluster: Some(ClusterConfig::default()), ..Config::default() };
            change(&mut config.limits);
            config.fit_with_cores(mib * MIB, 1, &|name| given.contains(&name));
            config.complete();
            (config.limits.max_value >> 20, config.limits.maxmemory_clients >> 20)
        };
        assert_eq!([256, 1024, 65_536].map(|mib| limits(mib, &[], |_| {})), [(5, 32), (21, 128), (64, 2048)]);
        assert_eq!(limits(256, &["max_value"], |limits| limits.max_value = 10 << 20), (10, 60));
        assert_eq!(limits(256, &["maxmemory_clients"], |limits| limits.maxmemory_clients = 12 << 20), (2, 12));
    }

    #[test]
    fn connections_have_a_part_of_the_group() {
        let of = |config, mib, given: &[&str]| {
            let (config, _) = fitted(config, mib, 1, given);
            (config.limits.max_connections, config.max_memory / MIB)
        };
        assert_eq!([64, 256, 1024].map(|mib| of(Config::default(), mib, &[]).0), [682, 2730, 10_000]);
        assert_eq!(of(Config { secret_file: Some("secret".into()), ..Config::default() }, 256, &[]), (1092, 132));
        assert_eq!(of(Config::default(), 256, &["max_connections"]), (10_000, 84), "the data makes room");
        assert_eq!(of(Config { max_memory: 64 * MIB, ..Config::default() }, 256, &["maxmemory"]), (5768, 64));
    }

    #[test]
    fn the_cores_of_a_cluster_node_share_a_part_for_other_nodes() {
        let of = |mib, cores| {
            let mut config = Config { cluster: Some(ClusterConfig::default()), ..Config::default() };
            config.fit_with_cores(mib * MIB, cores, &|_| false);
            (config.memory_for_peers.map(|bytes| bytes >> 20), config.max_memory / MIB)
        };
        assert_eq!([of(256, 1), of(256, 2)], [(Some(10), 123), (Some(5), 113)]);
        assert_eq!(of(65_536, 16).0, None, "the fixed limits fit");
        assert_eq!(fitted(Config::default(), 256, 1, &[]).0.memory_for_peers, None);
    }

    #[test]
    fn a_small_group_on_a_large_machine_takes_few_cores() {
        assert_eq!(fitted(Config::default(), 256, 32, &[]).0.cores, CoreSet::Count(2));
        assert_eq!(fitted(Config::default(), 256, 32, &["cores"]).0.cores, CoreSet::Half);
    }

    #[test]
    fn the_backend_cache_takes_the_automatic_limit() {
        let (config, _) = fitted(Config { backend: "cache".into(), ..Config::default() }, 256, 1, &[]);
        assert_eq!(config.eviction.to_string(), "allkeys-lfu");
    }

    #[test]
    fn a_limit_that_the_system_cannot_give_gets_a_warning() {
        let warning = |mib: u64, machine: Option<u64>, group: Option<u64>| {
            let system = SystemMemory { machine: machine.map(|mib| mib * MIB), group: group.map(|mib| mib * MIB) };
            Config { max_memory: mib * MIB, ..Config::default() }.memory_warning(system).unwrap_or_default()
        };
        assert!(warning(300, Some(1024), Some(256)).contains("300mb is more than the 256mb of this control group"));
        assert!(warning(2048, Some(1024), None).contains("2gb is more than the 1gb of this machine"));
        assert!(warning(256, None, Some(256)).contains("leaves too little"));
        assert!(warning(0, None, Some(256)).contains("no maxmemory"));
        for fits in [warning(200, Some(1024), Some(256)), warning(0, Some(1024), None), warning(9999, None, None)] {
            assert_eq!(fits, "");
        }
    }
}
