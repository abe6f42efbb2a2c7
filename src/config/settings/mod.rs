//! Settings that can change while a node runs, and facts that never change.
//!
//! Every core has its own copy of [`Settings`], so reading one costs nothing. A change is checked against one copy,
//! gets a serial number from [`Facts`], and goes to all cores. A core applies a change only if its serial is higher
//! than the setting's. So all copies end up equal, even if changes of two clients arrive in different orders.
//!
//! `CONFIG` knows the changeable settings of [`SETTINGS`] by their Redis names, and the other parameters of Redis in
//! [`REDIS_WORDS`].
//!
//! The commands are in `config`; other modules apply the settings.

mod guarantees;
mod redis_words;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwapOption;
use gridkv_engine::Millis;
use gridkv_engine::evict::EvictionPolicy;
use gridkv_engine::store::{MemoryPool, Store};
use gridkv_engine::together::TogetherRules;
use gridkv_net::trust::ClusterSecret;
use serde::{Deserialize, Serialize};

use self::redis_words::TUNING;
pub(crate) use self::redis_words::{REDIS_WORDS, RedisWord, check_tuning};
use crate::clock;
use crate::config::table::{SETTINGS, SettingPlace, SettingValue, UNSAID_ORIGINS, instead_of, meant};
use crate::config::{Config, REQUEST_OVERHEAD};
use crate::config::{PipelineOrder, ScanScope, ServerMode};

/// Facts that are fixed when a node starts; shared by its cores.
#[derive(Debug)]
pub(crate) struct Facts {
    pub(crate) io: IoChoice,
    pub(crate) started: Instant,
    /// Identifies this run of the node: 40 hexadecimal digits.
    pub(crate) run_id: String,
    /// Identifies the node's data directory, or without one this run.
    pub(crate) data_id: u64,
    /// Where RESP clients connect.
    pub(crate) listen: Option<SocketAddr>,
    pub(crate) cores: usize,
    /// The configuration at the start.
    first: Config,
    /// For recovery passwords. It is replaced when its file changes.
    pub(crate) secret: ArcSwapOption<ClusterSecret>,
    /// Bytes that each core's data takes from the system, updated by the core now and then. Empty if the process
    /// also has other memory.
    pub(crate) held: Box<[AtomicU64]>,
    pool: Arc<MemoryPool>,
    serial: AtomicU64,
    /// When a write was last refused for lack of memory, in unix milliseconds; 0 = never.
    refused_at: AtomicU64,
    /// When a client of this node has last read the change feed, likewise.
    pub(crate) feed_read_at: AtomicU64,
    /// Whether the last look of the Sentinel port has named another node as the master.
    pub(crate) is_listed_replica: AtomicBool,
}

/// The I/O driver of a node, and why it has that one.
#[derive(Debug)]
pub(crate) struct IoChoice {
    pub(crate) io: super::Io,
    pub(crate) reason: String,
}

/// How long a refused write counts as news.
const REFUSED_MS: u64 = 60_000;

impl Facts {
    /// Notes that a write was refused for lack of memory. Returns whether that is news.
    pub(crate) fn note_refused_write(&self, now: Millis) -> bool {
        let before = self.refused_at.fetch_max(now, Ordering::Relaxed);
        before + REFUSED_MS < now
    }

    /// Whether a write was refused for lack of memory a moment ago.
    pub(crate) fn has_refused_writes(&self, now: Millis) -> bool {
        now < self.refused_at.load(Ordering::Relaxed) + REFUSED_MS
    }

    pub(crate) fn new(config: &Config, listen: Option<SocketAddr>, cores: usize) -> Facts {
        let digits: String = (0..3).map(|_| format!("{:016x}", clock::random_seed())).collect();
        Facts {
            io: IoChoice { io: config.io, reason: String::new() },
            started: Instant::now(),
            run_id: digits[..40].to_owned(),
            data_id: clock::random_seed(),
            listen,
            cores,
            first: config.clone(),
            secret: ArcSwapOption::empty(),
            pool: Arc::default(),
            held: (0..if config.is_whole_process { cores } else { 0 }).map(|_| AtomicU64::new(0)).collect(),
            serial: AtomicU64::new(0),
            refused_at: AtomicU64::new(0),
            feed_read_at: AtomicU64::new(0),
            is_listed_replica: AtomicBool::new(false),
        }
    }

    /// The same, for a node whose cores have that driver.
    pub(crate) fn with_io(self, io: IoChoice) -> Facts {
        Facts { io, ..self }
    }

    /// The same, for a node whose data directory may have an identity.
    pub(crate) fn with_data_id(self, data_id: Option<u64>) -> Facts {
        Facts { data_id: data_id.unwrap_or(self.data_id), ..self }
    }

    /// The serial number of the next change; higher than all before.
    pub(crate) fn next_serial(&self) -> u64 {
        self.serial.fetch_add(1, Ordering::Relaxed) + 1
    }
}

/// One core's copy of the configuration, with all changes since the start.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) config: Config,
    /// The rules of `config`, which never change. Those of the store name the keys.
    pub(crate) together: TogetherRules,
    /// Whether a background sweep removes expired keys.
    pub(crate) active_expire: bool,
    /// The databases in the map; 0 without one.
    pub(crate) databases_of_cluster: usize,
    /// Copies of each shard, present or planned.
    pub(crate) copies: usize,
    /// Whether a replicated log keeps those copies equal.
    pub(crate) has_log: bool,
    /// Whether the cluster is leaderless. Until this core has a map, neither this nor `has_log` is set.
    pub(crate) is_leaderless: bool,
    /// Whether the cluster keeps several copies, as soon as it has the nodes.
    pub(crate) is_replicated: bool,
    /// Whether a primary decides which keys there are.
    pub(crate) follows: bool,
    /// Whether the data from disk has no limit yet, because the cluster may have a higher one than this node.
    pub(crate) defers_limit: bool,
    pub(crate) facts: Arc<Facts>,
    serials: [u64; SETTINGS.len()],
}

/// A change of one setting: its index in [`SETTINGS`] and the value in Redis's notation.
pub(crate) type SettingChange = (usize, String);

/// A setting of one node, for its operator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SettingShown {
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) origin: String,
}

impl SettingShown {
    /// The origin of a value that `CONFIG SET` has given to one node.
    pub(crate) const SET: &'static str = "CONFIG SET on this node";
    /// The origin of a value that the catalog has.
    pub(crate) const OF_CLUSTER: &'static str = "cluster";
}

/// The changeable settings that describe one machine, or its link to a primary. A cluster shares all others, and
/// `requirepass` as the user `default`.
const OF_ONE_NODE: [&str; 12] = [
    "loglevel",
    "maxmemory",
    "maxmemory-clients",
    "maxclients",
    "masterauth",
    "masteruser",
    "requirepass",
    "tls-replication",
    "tls-replication-name",
    "tls-ca-cert-file",
    "tls-client-cert-file",
    "tls-client-key-file",
];

/// The setting that gives all nodes of a cluster their `maxmemory`.
pub(crate) const MEMORY_OF_ALL: &str = "cluster-maxmemory";

/// What to do about a peer port that leads around a login, while the node runs.
pub(crate) const GIVE_SECRET: &str = "first restart the nodes with --secret-file, or with --insecure";

/// The lowest `proto-max-bulk-len`: a client must still be able to set it back.
const MIN_VALUE_LIMIT: usize = 1 << 20;
/// The longest slow log and ACL log that can be set; limits their memory.
const MAX_LOG: usize = 1 << 20;

impl Settings {
    pub(crate) fn new(config: &Config, facts: Arc<Facts>) -> Settings {
        Settings {
            config: config.clone(),
            together: config.together_rules(),
            active_expire: true,
            databases_of_cluster: 0,
            copies: 1,
            has_log: false,
            is_leaderless: false,
            is_replicated: false,
            follows: false,
            defers_limit: false,
            facts,
            serials: [0; SETTINGS.len()],
        }
    }

    /// How many databases clients may use.
    #[inline]
    pub(crate) fn databases(&self) -> usize {
        self.config.limits.databases.max(self.databases_of_cluster)
    }

    /// The configuration at the start.
    fn first(&self) -> &Config {
        &self.facts.first
    }

    /// The configuration, with the server mode that the node has inherited.
    fn in_force(&self) -> Config {
        Config { server_mode: self.config.mode(), ..self.config.clone() }
    }

    /// Whether a command that took this long must be recorded; see [`crate::metrics::notes`].
    #[inline]
    pub(crate) fn is_slow(&self, took: Duration) -> bool {
        self.config.slowlog_threshold.is_some_and(|least| took >= least)
            || self.config.latency_threshold().is_some_and(|least| took >= least)
    }

    /// Whether pipelines are ordered on a single node, and under the replicated log.
    pub(crate) fn orders_runs(&self) -> bool {
        self.config.limits.pipeline_order != PipelineOrder::Off
    }

    /// Checks changes one after the other without applying them.
    ///
    /// # Errors
    /// Redis's name of the first setting that cannot have the new value, and why.
    pub(crate) fn check(&self, changes: &[SettingChange]) -> Result<(), (&'static str, String)> {
        let mut tried = self.clone();
        for (place, value) in changes {
            let name = running(*place).0;
            tried.set(*place, value).and_then(|()| tried.judge()).map_err(|why| (name, why))?;
            // Without a password everybody may log in.
            if name == "requirepass" && value.is_empty() && !tried.config.insecure {
                tried.config.find_open_port(false).map_err(|error| (name, error.problem))?;
            } else if name == "requirepass" && !tried.config.insecure {
                tried
                    .config
                    .find_way_around(true)
                    .map_err(|error| (name, format!("{}: {GIVE_SECRET}", error.problem)))?;
            }
        }
        Ok(())
    }

    /// Applies checked changes, except those that are older than the present value.
    pub(crate) fn apply(&mut self, serial: u64, changes: &[SettingChange]) {
        for (place, value) in changes {
            if self.serials[*place] < serial && self.set(*place, value).is_ok() {
                self.serials[*place] = serial;
            }
        }
    }

    fn set(&mut self, place: usize, value: &str) -> Result<(), String> {
        let (name, field) = running(place);
        let shared = self.config.cluster_max_memory;
        if name == "maxmemory" && shared > 0 {
            return Err(format!("{MEMORY_OF_ALL} gives all nodes their limit: change that instead"));
        }
        field(&mut self.config).read_for_redis(value)?;
        let (config, first) = (&mut self.config, &self.facts.first);
        config.is_memory_automatic &= name != "maxmemory";
        if config.cluster_max_memory != shared {
            (config.max_memory, config.is_memory_automatic) = match config.cluster_max_memory {
                0 => (first.max_memory, first.is_memory_automatic),
                bytes => (bytes, false),
            };
        }
        Ok(())
    }

    /// The change that a setting of the cluster is for this node; without a value, back to that of its start.
    pub(crate) fn shared_change(&self, name: &str, value: Option<&str>) -> Option<SettingChange> {
        let Parameter::Changeable(place) = Parameter::find(name.as_bytes()).filter(|it| it.is_shared())? else {
            return None;
        };
        Some((place, value.map_or_else(|| written(place, &self.facts.first), str::to_owned)))
    }

    /// The same for several.
    pub(crate) fn shared_changes(&self, values: &BTreeMap<String, Option<String>>) -> Vec<SettingChange> {
        values.iter().filter_map(|(name, value)| self.shared_change(name, value.as_deref())).collect()
    }

    /// The stored settings for which this node was started with another value: name, given value, stored value.
    pub(crate) fn differing_from<'a>(
        &self,
        stored: &'a BTreeMap<String, Option<String>>,
    ) -> Vec<(&'a str, String, &'a str)> {
        let differs = |(name, value): (&'a String, &'a Option<String>)| {
            let (place, _) = self.shared_change(name, None).filter(|(place, _)| self.is_given(*place))?;
            let (given, value) = (running(place).1(&mut self.first().clone()).write_for_redis(), value.as_deref()?);
            (given != value).then_some((name.as_str(), given, value))
        };
        stored.iter().filter_map(differs).collect()
    }

    /// Whether somebody has chosen the value that a changeable setting had at the start. Of an application, only a
    /// value that is not the default shows that.
    fn is_given(&self, place: usize) -> bool {
        match self.config.origins.iter().find(|(name, ..)| *name == SETTINGS[place].name) {
            Some((.., origin)) => !UNSAID_ORIGINS.contains(&origin.as_str()),
            None => written(place, self.first()) != written(place, &Config::default()),
        }
    }

    /// Whether the node has a `maxmemory` from its operator while the cluster has none.
    pub(crate) fn has_own_memory_limit(&self) -> bool {
        let own = if self.config.cluster_max_memory > 0 { &self.facts.first } else { &self.config };
        own.max_memory > 0 && !own.is_memory_automatic
    }

    /// Whether a changeable setting was set since the start.
    fn is_changed(&self, place: usize) -> bool {
        self.serials[place] > 0 || written(place, &self.config) != written(place, &self.facts.first)
    }

    /// Redis's names of the settings that a cluster can share, and that were set since the start.
    pub(crate) fn changed_since_start(&self) -> impl Iterator<Item = &'static str> {
        let is_changed = |it: &Parameter| matches!(it, Parameter::Changeable(place) if self.is_changed(*place));
        Parameter::all().filter(|it| it.is_shared()).filter(is_changed).map(Parameter::name)
    }

    /// All settings with their origins. `shared` are those of the cluster, if it shares any.
    pub(crate) fn shown(&self, shared: Option<&BTreeMap<String, Option<String>>>) -> Vec<SettingShown> {
        let shown = |place: usize| {
            let setting = &SETTINGS[place];
            let told = self.config.origins.iter().find(|(name, ..)| *name == setting.name);
            let first = told.map_or("application", |(.., origin)| origin).to_owned();
            let (value, origin) = match setting.at {
                SettingPlace::Running(name, _) => {
                    let parameter = Parameter::Changeable(place);
                    let is_limit = name == "maxmemory" && self.config.cluster_max_memory == self.config.max_memory;
                    let origin = match shared.filter(|_| parameter.is_shared()).map(|shared| shared.get(name)) {
                        Some(Some(Some(value))) if *value == parameter.get(self) => SettingShown::OF_CLUSTER.to_owned(),
                        Some(Some(Some(value))) => format!("{first}; it cannot take the cluster's {value}"),
                        None if is_limit && self.config.max_memory > 0 => "cluster_maxmemory".to_owned(),
                        None if self.is_changed(place) => SettingShown::SET.to_owned(),
                        _ => first,
                    };
                    (
                        if parameter.is_password() { parameter.get(self) } else { written(place, &self.in_force()) },
                        origin,
                    )
                }
                SettingPlace::Node(at) if told.is_none() => (at(&mut self.config.clone()).write()?, first),
                _ => (told?.1.clone(), first),
            };
            Some(SettingShown { name: setting.name.to_owned(), value, origin })
        };
        (0..SETTINGS.len()).filter_map(shown).collect()
    }

    /// Whether the running node can use these settings, given what it was started with.
    fn judge(&self) -> Result<(), String> {
        let (limits, first) = (&self.config.limits, &self.facts.first.limits);
        if limits.max_connections > first.max_connections {
            return Err(format!("this node was started for {} clients at most", first.max_connections));
        }
        let least = MIN_VALUE_LIMIT.min(first.max_value);
        let beside = limits.max_key + REQUEST_OVERHEAD;
        let most = limits.query_buffer.saturating_sub(beside).min(self.config.longest_value());
        if !(least..=most).contains(&limits.max_value) {
            return Err(format!("argument must be between {least} and {most} inclusive"));
        }
        if self.config.is_tiered() && self.config.max_memory == 0 {
            return Err(format!("the backend {} needs a memory limit", self.config.backend));
        }
        if self.config.log_level != self.facts.first.log_level {
            let filter = self.config.log_filter.ok_or("the application that embeds this node filters its log")?;
            (filter.check)(&self.config.log_level)?;
        }
        if self.config.slowlog_len.max(self.config.acllog_len) > MAX_LOG {
            return Err(format!("argument must be between 0 and {MAX_LOG} inclusive"));
        }
        self.config.validate_appearance().and_then(|()| limits.validate()).map_err(|error| error.problem)
    }

    /// Whether scans cover the whole cluster, if it has other nodes.
    pub(crate) fn scans_cluster(&self) -> bool {
        match self.config.scan_scope {
            ScanScope::Auto if self.has_log && self.is_replicated => true,
            // Cluster clients may add up the answers of the nodes.
            ScanScope::Auto => self.config.named_mode().is_some() || self.config.mode() == ServerMode::Standalone,
            scope => scope == ScanScope::Cluster,
        }
    }

    /// Why the eviction policy is not in force, if so.
    pub(crate) fn eviction_halted(&self) -> Option<String> {
        let (policy, copies) = (self.config.eviction, self.copies);
        let why = match policy {
            EvictionPolicy::NoEviction => return None,
            _ if self.config.is_tiered() => "the backend moves values to disk and evicts no key".to_owned(),
            _ if self.follows => "the node follows a primary".to_owned(),
            _ if copies > 1 && !self.has_log => format!("each shard has {copies} copies"),
            _ => return None,
        };
        Some(format!("maxmemory-policy {policy} is not in force, because {why}"))
    }

    /// Gives a core's store its limits and its policy.
    pub(crate) fn limit(&self, store: &mut Store) {
        let config = &self.config;
        store.set_max_memory(if self.defers_limit { 0 } else { self.max_memory_of_core() });
        store.set_eviction(if self.follows { EvictionPolicy::NoEviction } else { config.eviction });
        store.join_pool(&self.facts.pool, self.facts.cores);
        store.recorder_mut().limit_backlog(config.backlog_size);
        store.budget_mut().spare_restored(config.is_memory_automatic);
        // Each is in memory twice, and once more in its reply.
        store.tiers_mut().set_most_brought(config.limits.maxmemory_clients / 4);
        store.budget_mut().set_longest_write(self.longest_write());
    }

    /// The longest value that any command may make. A control group has no room for the copies of a longer one, which
    /// are more when it goes to other nodes.
    pub(crate) fn longest_write(&self) -> usize {
        let limits = &self.config.limits;
        match self.config.is_memory_automatic {
            true if self.copies > 1 => {
                limits.max_value.min(limits.maxmemory_clients / super::budget::CLIENTS_PER_REPLICATED)
            }
            true => limits.max_value,
            false => usize::MAX,
        }
    }

    /// One core's even share of the memory limit.
    pub(crate) fn max_memory_of_core(&self) -> u64 {
        match self.config.max_memory {
            0 => 0,
            total => (total / self.facts.cores as u64).max(1),
        }
    }
}

/// Further names of parameters, of Valkey or of an old Redis.
const OTHER_NAMES: [(&str, &str); 4] = [
    ("node-maxmemory", "maxmemory"),
    ("min-slaves-to-write", "min-replicas-to-write"),
    ("commandlog-execution-slower-than", "slowlog-log-slower-than"),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
];

/// A parameter of `CONFIG`.
#[derive(Clone, Copy)]
pub(crate) enum Parameter {
    /// A setting that can change, by its index in [`SETTINGS`].
    Changeable(usize),
    Word(&'static RedisWord),
    /// One of [`TUNING`], and its value.
    Tuning(&'static str, &'static str),
}

impl Parameter {
    pub(crate) fn all() -> impl Iterator<Item = Parameter> {
        let changeable = (0..SETTINGS.len()).filter(|place| matches!(SETTINGS[*place].at, SettingPlace::Running(..)));
        let tuning = TUNING.iter().map(|&(name, value)| Parameter::Tuning(name, value));
        changeable.map(Parameter::Changeable).chain(REDIS_WORDS.iter().map(Parameter::Word)).chain(tuning)
    }

    /// Finds a parameter by name, ignoring case.
    pub(crate) fn find(name: &[u8]) -> Option<Parameter> {
        let name = OTHER_NAMES
            .iter()
            .find(|(newer, _)| newer.as_bytes().eq_ignore_ascii_case(name))
            .map_or(name, |(_, known)| known.as_bytes());
        Parameter::all().find(|parameter| parameter.name().as_bytes().eq_ignore_ascii_case(name))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Parameter::Changeable(place) => running(place).0,
            Parameter::Word(word) => word.name,
            Parameter::Tuning(name, _) => name,
        }
    }

    /// Whether a `CONFIG SET` of it is for all nodes of a cluster that shares its settings.
    pub(crate) fn is_shared(self) -> bool {
        matches!(self, Parameter::Changeable(_)) && !OF_ONE_NODE.contains(&self.name())
    }

    /// Whether no log may show its value.
    pub(crate) fn is_password(self) -> bool {
        let Parameter::Changeable(place) = self else { return false };
        matches!(running(place).1(&mut Config::default()), SettingValue::Password(_))
    }

    pub(crate) fn get(self, settings: &Settings) -> String {
        match self {
            Parameter::Changeable(place) => running(place).1(&mut settings.in_force()).write_for_redis(),
            Parameter::Word(word) => (word.get)(settings),
            Parameter::Tuning(_, value) => value.to_owned(),
        }
    }
}

/// The value of a changeable setting as people write it; empty for a password.
fn written(place: usize, config: &Config) -> String {
    running(place).1(&mut config.clone()).write().unwrap_or_default()
}

/// Redis's name of a changeable setting, and its field in the configuration.
fn running(place: usize) -> (&'static str, fn(&mut Config) -> SettingValue<'_>) {
    match SETTINGS[place].at {
        SettingPlace::Running(name, at) => (name, at),
        _ => unreachable!("only settings that can change are looked up"),
    }
}

/// What to do instead of a `CONFIG SET` that is not possible.
pub(crate) fn advice(name: &str) -> String {
    if REDIS_WORDS.iter().any(|word| word.setting.is_empty() && word.name.eq_ignore_ascii_case(name)) {
        return "this value is fixed".to_owned();
    }
    match meant(name).map(|(setting, _)| (setting, &setting.at)) {
        Some((_, SettingPlace::Running(redis, _))) => format!("did you mean '{redis}'?"),
        Some((setting, _)) if setting.name == "together" => {
            "`gridkv-node admin together add` and `remove` change the rules".to_owned()
        }
        Some((setting, _)) if setting.name == "sequence" => "use `gridkv-node admin sequence on` or `off`".to_owned(),
        Some((setting, _)) => format!("start the node with another `{}`", setting.name),
        None => instead_of(name).unwrap_or("CONFIG GET * lists the settings").to_owned(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::config::{ClusterConfig, Secret};

    pub(crate) fn settings() -> Settings {
        let config = Config::default();
        let facts = Facts::new(&config, config.listen, 4);
        Settings::new(&config, Arc::new(facts))
    }

    fn change(name: &str, value: &str) -> SettingChange {
        match Parameter::find(name.as_bytes()) {
            Some(Parameter::Changeable(place)) => (place, value.to_owned()),
            _ => panic!("{name} cannot change"),
        }
    }

    fn get(settings: &Settings, name: &str) -> String {
        Parameter::find(name.as_bytes()).unwrap().get(settings)
    }

    #[test]
    fn every_setting_may_be_set_to_what_it_is() {
        let mut settings = settings();
        for parameter in Parameter::all() {
            let Parameter::Changeable(place) = parameter else { continue };
            let before = parameter.get(&settings);
            let same = [(place, before.clone())];
            settings.check(&same).unwrap_or_else(|error| panic!("{error:?}"));
            settings.apply(1, &same);
            assert_eq!(parameter.get(&settings), before, "{}", parameter.name());
        }
    }

    #[test]
    fn pipelines_are_ordered_until_their_own_setting_is_off() {
        for (value, is_ordered) in [("auto", true), ("on", true), ("off", false)] {
            let mut settings = settings();
            settings.apply(1, &[change("pipeline-order", value)]);
            assert_eq!((settings.orders_runs(), &*get(&settings, "pipeline-order")), (is_ordered, value));
        }
        let mut settings = settings();
        settings.config.core_ports = 7000;
        assert!(settings.orders_runs());
    }

    #[test]
    fn a_shared_setting_can_go_back_to_its_first_value() {
        let mut config = Config { script_time_limit: Duration::from_micros(61_000_500), ..Config::default() };
        config.limits.max_value = (3 << 20) + 1;
        let mut settings = Settings::new(&config, Arc::new(Facts::new(&config, None, 1)));
        assert_eq!(settings.changed_since_start().count(), 0);
        let back = Vec::from_iter(Parameter::all().filter_map(|it| settings.shared_change(it.name(), None)));
        assert_eq!(settings.check(&back), Ok(()));
        settings.apply(1, &[change("script-time-limit", "5"), change("maxmemory", "1gb")]);
        assert_eq!(Vec::from_iter(settings.changed_since_start()), ["script-time-limit"]);
        settings.apply(2, &back);
        assert_eq!(settings.config.script_time_limit, config.script_time_limit);
        assert_eq!(settings.config.limits.max_value, config.limits.max_value);
        assert!(OF_ONE_NODE.iter().all(|name| Parameter::find(name.as_bytes()).is_some()));
        assert!(!Parameter::all().any(|parameter| parameter.is_password() && parameter.is_shared()));
    }

    #[test]
    fn values_that_make_no_sense_are_refused_with_the_name() {
        let settings = settings();
        for (name, value) in [
            ("maxmemory", "lots"),
            ("maxmemory", "-1"),
            ("maxmemory-clients", "1000"),
            ("maxclients", "0"),
            ("maxclients", "10001"),
            ("slowlog-max-len", "-1"),
            ("slowlog-max-len", "9999999999"),
            ("slowlog-log-slower-than", "-2"),
            ("timeout", "soon"),
            ("proto-max-bulk-len", "1gb"),
            ("proto-max-bulk-len", "1"),
        ] {
            let (refused, why) = settings.check(&[change("timeout", "5"), change(name, value)]).expect_err(name);
            assert_eq!(refused, name, "{why}");
        }
        assert_eq!(get(&settings, "timeout"), "0", "nothing of a refused change was made");
    }

    #[test]
    fn values_may_be_written_as_at_the_start() {
        for (name, value, shown) in [
            ("maxmemory", "1.5 Gi", "1610612736"),
            ("timeout", "5M", "300"),
            ("timeout", " 5\r", "5"),
            ("slowlog-log-slower-than", "10ms", "10000"),
            ("slowlog-log-slower-than", "OFF", "-1"),
            ("maxmemory-policy", "AllKeys_LRU", "allkeys-lru"),
        ] {
            let mut settings = settings();
            settings.apply(1, &[change(name, value)]);
            assert_eq!(get(&settings, name), shown, "{value}");
        }
        assert!(settings().check(&[change("maxmemory", "1,5gb")]).unwrap_err().1.contains("comma"));
    }

    #[test]
    fn the_password_of_a_port_that_others_can_reach_stays() {
        let mut settings = settings();
        let none = [change("requirepass", "")];
        assert_eq!(settings.check(&none), Ok(()));
        settings.config.listen = Some(SocketAddr::from(([10, 0, 0, 1], 7379)));
        settings.apply(1, &[change("requirepass", "sesame")]);
        assert!(settings.check(&none).unwrap_err().1.contains("other machines"));
        assert_eq!(settings.check(&[change("requirepass", "other")]), Ok(()));
    }

    /// A node once accepted `CONFIG SET proto-max-bulk-len 512mb` although its peers take only 64 MiB.
    #[test]
    fn in_a_cluster_values_stay_as_short_as_its_frames() {
        let mut config = Config { cluster: Some(ClusterConfig::default()), ..Config::default() };
        config.complete();
        let settings = Settings::new(&config, Arc::new(Facts::new(&config, None, 1)));
        assert_eq!(get(&settings, "proto-max-bulk-len"), (64 << 20).to_string());
        assert!(settings.check(&[change("proto-max-bulk-len", "65mb")]).is_err());
        assert!(settings.check(&[change("proto-max-bulk-len", "32mb")]).is_ok());
    }

    #[test]
    fn changes_that_cross_on_their_way_end_alike_everywhere() {
        let first = [change("maxmemory", "100mb"), change("slowlog-log-slower-than", "-1")];
        let second = [change("MAXMEMORY", "200mb"), change("requirepass", "sesame")];
        let (mut here, mut there) = (settings(), settings());
        here.apply(1, &first);
        here.apply(2, &second);
        there.apply(2, &second);
        there.apply(1, &first);
        for parameter in Parameter::all() {
            assert_eq!(parameter.get(&here), parameter.get(&there), "{}", parameter.name());
        }
        assert_eq!(here.max_memory_of_core(), 50 << 20);
        assert_eq!(here.config.slowlog_threshold, None);
        assert_eq!(there.config.requirepass, Some(Secret::new("sesame")));
        assert_eq!(get(&there, "requirepass"), "(redacted)");
        assert!(there.check(&[change("requirepass", "(redacted)")]).is_err(), "it would be the new password");
    }

    #[test]
    fn an_automatic_limit_bounds_what_commands_make_until_a_limit_is_chosen() {
        let mut settings = settings();
        settings.config.fit_into_group(256 << 20, |_| false);
        assert_eq!(settings.longest_write(), 8 << 20);
        settings.copies = 3;
        assert_eq!(settings.longest_write() >> 20, 5);
        settings.apply(1, &[change("maxmemory", "100mb")]);
        assert_eq!((settings.longest_write(), settings.config.is_memory_automatic), (usize::MAX, false));
    }

    #[test]
    fn a_limit_for_all_nodes_holds_until_it_is_reset() {
        let config = Config { max_memory: 8 << 20, ..Config::default() };
        let mut settings = Settings::new(&config, Arc::new(Facts::new(&config, None, 1)));
        settings.apply(1, &[change("maxmemory", "32mb")]);
        settings.apply(2, &[change("cluster-maxmemory", "16mb")]);
        assert_eq!(settings.max_memory_of_core() >> 20, 16);
        let (name, why) = settings.check(&[change("maxmemory", "32mb")]).unwrap_err();
        assert!(name == "maxmemory" && why.contains("cluster-maxmemory"), "{why}");
        // It was checked before the limit for all came.
        settings.apply(3, &[change("maxmemory", "32mb")]);
        assert_eq!(settings.max_memory_of_core() >> 20, 16);
        settings.apply(4, &[change("cluster-maxmemory", "0")]);
        assert_eq!(settings.max_memory_of_core() >> 20, 8);
        assert_eq!(settings.check(&[change("maxmemory", "32mb")]), Ok(()));
    }

    #[test]
    fn a_run_has_a_name_of_forty_digits() {
        let id = settings().facts.run_id.clone();
        assert!(id.len() == 40 && id.chars().all(|c| c.is_ascii_hexdigit()), "{id}");
        assert_ne!(id, settings().facts.run_id);
    }
}
