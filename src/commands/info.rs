//! `INFO`: the node's state in Redis's sections and field names, so that Redis exporters and dashboards work, and
//! one section of our own with a line per core.
//!
//! Rendering uses only values ([`Host`] and [`NodeMetrics`]). If a field of Redis 7.0 is about something that this
//! node does not have (scripts, forks, Redis replicas), it is 0, so that no dashboard panel is
//! empty. If the node has the thing but does not measure it, the field is missing; a test lists these few.
//!
//! `redis_version` is the version whose commands are supported; `gridkv_version` is this node's own. `used_memory`
//! counts data (entries and tables), which `maxmemory` limits together with `maxmemory_overhead`; the whole process is
//! `used_memory_rss`.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::io::Write as _;
use std::sync::Arc;

use gridkv_engine::reply::Reply;
use gridkv_engine::store::KeyCount;
use gridkv_net::line::OneLine;

use crate::clients::Caller;
use crate::commands::Answered;
use crate::commands::messages::{INFO_FIELDS, info_counts};
use crate::commands::transports::{self, TransportUse};
use crate::config::settings::Settings;
use crate::config::{Fsync, SystemMemory, format_size};
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::data::atomic::sources::KnownScripts;
use crate::follow::{LinkState, PrimaryLink};
use crate::metrics::{CoreMetrics, NodeMetrics};

/// Ticks per second in `/proc/self/stat`: fixed in Linux's interface, whatever the kernel uses itself.
const TICKS_PER_SECOND: f64 = 100.0;

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;
/// How often per second a core does background work.
const BACKGROUND_HZ: u32 = 10;

/// Facts about the machine from the operating system.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Machine {
    /// Kernel and processor, as Redis writes them: `Linux 6.1.0 x86_64`.
    pub(crate) os: String,
    /// Bytes of memory that the process can get; 0 if that is not known.
    pub(crate) memory: u64,
}

impl Machine {
    pub(crate) fn read() -> Machine {
        let uname = rustix::system::uname();
        let words = [uname.sysname(), uname.release(), uname.machine()].map(|word| word.to_string_lossy());
        Machine { os: words.join(" "), memory: SystemMemory::read().total().unwrap_or(0) }
    }
}

/// Facts about this process from the operating system.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Process {
    pub(crate) id: u32,
    pub(crate) rss_bytes: u64,
    pub(crate) rss_peak_bytes: u64,
    pub(crate) virtual_bytes: u64,
    pub(crate) threads: u64,
    /// In seconds, as the times below.
    pub(crate) started_after_boot: f64,
    pub(crate) cpu_user: f64,
    pub(crate) cpu_system: f64,
    pub(crate) cpu_user_children: f64,
    pub(crate) cpu_system_children: f64,
}

impl Process {
    /// Reads `/proc`, which needs no disk. Values that cannot be read are 0.
    pub(crate) fn read() -> Process {
        let file = |name: &str| fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
        Process::parse(std::process::id(), &file("status"), &file("stat"))
    }

    fn parse(id: u32, status: &str, stat: &str) -> Process {
        let kilobytes = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            line.trim().trim_end_matches(" kB").parse::<u64>().unwrap_or(0) << 10
        };
        // The second field is the program's name in parentheses, which may contain anything; the third follows it.
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        let seconds = |field: usize| {
            let ticks: f64 = fields.get(field - 3).and_then(|ticks| ticks.parse().ok()).unwrap_or(0.0);
            ticks / TICKS_PER_SECOND
        };
        Process {
            id,
            rss_bytes: kilobytes("VmRSS:"),
            rss_peak_bytes: kilobytes("VmHWM:"),
            virtual_bytes: kilobytes("VmSize:"),
            threads: fields.get(20 - 3).and_then(|count| count.parse().ok()).unwrap_or(0),
            started_after_boot: seconds(22),
            cpu_user: seconds(14),
            cpu_system: seconds(15),
            cpu_user_children: seconds(16),
            cpu_system_children: seconds(17),
        }
    }
}

/// What INFO shows besides the metrics.
#[derive(Clone, Debug)]
pub(crate) struct Host {
    pub(crate) settings: Settings,
    pub(crate) process: Process,
    pub(crate) machine: Machine,
    pub(crate) scripts: Arc<KnownScripts>,
    /// Wall clock in unix microseconds.
    pub(crate) now_us: u64,
    /// The server that the node follows.
    pub(crate) primary: Option<Arc<PrimaryLink>>,
    /// Whether the cluster has only a part of a server's data, and whether only such a server may write.
    pub(crate) is_loading: bool,
    pub(crate) is_read_only: bool,
    /// The nodes that count as its replicas.
    pub(crate) replicas: Vec<std::net::SocketAddr>,
    /// The node that the Sentinel port names as the master, unless that is this one.
    pub(crate) master: Option<(String, u16)>,
    pub(crate) users: usize,
    /// The core whose own port was asked. Its clients take it for a node of a Redis Cluster.
    pub(crate) at_core: Option<usize>,
    pub(crate) transports: Option<TransportUse>,
    readers: Vec<CoreReaders>,
    /// How often a shard of the cluster has lost data.
    losses: u64,
    /// The keys of the whole cluster, if this node lacks some.
    cluster_keys: Option<Vec<KeyCount>>,
}

/// A core's readers of the change feed, and its hot-key cache.
#[derive(Clone, Debug)]
struct CoreReaders {
    of_feed: usize,
    blocked: usize,
    /// Hits, misses and bytes.
    hot: [u64; 3],
    messages: [usize; INFO_FIELDS.len()],
}

impl CoreReaders {
    fn of(core: &CoreRc) -> CoreReaders {
        let log = core.replicated_log().map(|log| log.stats()).unwrap_or_default();
        let feed = &core.state.borrow().feed;
        CoreReaders {
            of_feed: feed.under_way,
            blocked: feed.blocked + super::blocked::clients(core).len(),
            hot: [log.hot_hits, log.hot_misses, log.hot_bytes],
            messages: info_counts(core),
        }
    }
}

impl Host {
    /// With rules the common port hides the cluster: clients that see one refuse keys of several slots themselves.
    fn is_cluster(&self) -> bool {
        self.settings.config.shows_cluster() && !self.settings.together.has_rules() || self.at_core.is_some()
    }
}

/// Writes a section.
type Write = fn(&mut Section<'_>, &Host, &NodeMetrics, &CoreMetrics);

/// Every section: its name, whether a plain `INFO` shows it, and its writer.
static SECTIONS: [(&str, bool, Write); 15] = [
    ("Server", true, server),
    ("Clients", true, clients),
    ("Memory", true, memory),
    ("Persistence", true, persistence),
    ("Stats", true, stats),
    ("Replication", true, replication),
    ("CPU", true, cpu),
    ("Modules", true, |to, _, _, _| {
        for (name, version) in gridkv_engine::command::introspect::modules() {
            to.line("module", format_args!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"));
        }
    }),
    ("Search", false, |to, host, _, _| {
        to.line("search_number_of_indexes", host.scripts.functions.load().indexes().indexes().count());
        to.line("search_default_dialect", host.settings.config.search_default_dialect);
    }),
    ("Commandstats", false, commandstats),
    ("Errorstats", true, errorstats),
    ("Latencystats", false, latencystats),
    ("Cluster", true, cluster),
    ("Keyspace", true, keyspace),
    ("GridKV", true, gridkv),
];

/// `INFO [section …]`.
pub(crate) async fn info(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let wanted = wanted(&args[1..]);
    let settings = core.state.borrow().settings.clone();
    let (cores, readers) = each_core(core, |core| (core.metrics(), CoreReaders::of(core))).await.into_iter().unzip();
    let node = NodeMetrics { cores, uptime: settings.facts.started.elapsed() };
    let transports = transports::gather(core).await;
    let shows_role = wanted.iter().any(|place| SECTIONS[*place].0 == "Replication");
    let master = if shows_role { super::sentinel::other_master(core, caller).await } else { None };
    let shows_keys = wanted.iter().any(|place| SECTIONS[*place].0 == "Keyspace");
    let cluster_keys = if shows_keys { super::key_counts::of_cluster(core, caller).await } else { None };
    let host = Host {
        cluster_keys,
        settings,
        transports,
        readers,
        losses: core
            .replicated_log()
            .map_or(0, |log| log.view().map.placements.iter().map(|it| u64::from(it.losses)).sum()),
        process: Process::read(),
        machine: Machine::read(),
        scripts: core.topology.scripts.clone(),
        now_us: crate::commands::unix_us(),
        primary: core.state.borrow().following.link().cloned(),
        is_loading: core.state.borrow().following.is_cluster_incomplete(),
        is_read_only: core.state.borrow().following.is_on(),
        replicas: if master.is_some() { Vec::new() } else { super::waiting::replicas(core) },
        master,
        users: core.state.borrow().users.all().len(),
        at_core: caller.is_at_core.then(|| core.id.index()),
    };
    let page = render(&host, &node, &wanted);
    match str::from_utf8(&page) {
        Ok(text) => out.verbatim(text),
        // The code of a script's error may be any bytes.
        Err(_) => out.bulk(&page),
    }
    Ok(())
}

/// Indexes in [`SECTIONS`] of the requested sections; unknown names are ignored.
fn wanted(names: &[&[u8]]) -> BTreeSet<usize> {
    let is = |name: &[u8], word: &str| name.eq_ignore_ascii_case(word.as_bytes());
    let plain: &[&[u8]] = &[b"default"];
    let names = if names.is_empty() { plain } else { names };
    let mut wanted = BTreeSet::new();
    for name in names {
        let all = is(name, "all") || is(name, "everything");
        for (place, (title, in_default, _)) in SECTIONS.iter().enumerate() {
            if all || (*in_default && is(name, "default")) || is(name, title) {
                wanted.insert(place);
            }
        }
    }
    wanted
}

/// Renders the requested sections.
fn render(host: &Host, node: &NodeMetrics, wanted: &BTreeSet<usize>) -> Vec<u8> {
    let total = node.total();
    let mut text = Vec::new();
    for place in wanted {
        let (title, _, write) = SECTIONS[*place];
        if !text.is_empty() {
            text.extend(b"\r\n");
        }
        text.extend(format!("# {title}\r\n").bytes());
        write(&mut Section { text: &mut text }, host, node, &total);
    }
    text
}

/// Writes the lines of a section.
struct Section<'a> {
    text: &'a mut Vec<u8>,
}

impl Section<'_> {
    fn line(&mut self, name: impl Display, value: impl Display) {
        write!(self.text, "{}:{}\r\n", OneLine(name), OneLine(value)).expect("a Vec takes everything");
    }

    /// Writes 0 for fields about things that do not exist here.
    fn none(&mut self, names: &[&str]) {
        for name in names {
            self.line(name, 0);
        }
    }

    /// A number of bytes, as a number and in readable form.
    fn bytes(&mut self, name: &str, bytes: u64) {
        self.line(name, bytes);
        self.line(format_args!("{name}_human"), human(bytes));
    }
}

/// Bytes in Redis's readable form: `1.50M`.
pub(crate) fn human(bytes: u64) -> String {
    match ["K", "M", "G", "T", "P"].iter().zip(1..).take_while(|(_, power)| bytes >= 1 << (10 * power)).last() {
        None => format!("{bytes}B"),
        Some((unit, power)) => format!("{:.2}{unit}", bytes as f64 / (1u64 << (10 * power)) as f64),
    }
}

fn server(to: &mut Section<'_>, host: &Host, node: &NodeMetrics, _: &CoreMetrics) {
    let facts = &host.settings.facts;
    let seconds = node.uptime.as_secs();
    to.line("redis_version", host.settings.config.redis_version);
    to.line("gridkv_version", env!("CARGO_PKG_VERSION"));
    to.line("server_name", "gridkv");
    let commit = host.settings.config.build_commit;
    to.line("redis_git_sha1", if commit.is_empty() { "00000000" } else { commit.trim_end_matches("-dirty") });
    to.line("redis_git_dirty", u8::from(commit.ends_with("-dirty")));
    to.line("redis_build_id", env!("CARGO_PKG_VERSION"));
    to.line("redis_mode", if host.is_cluster() { "cluster" } else { "standalone" });
    to.line("os", &host.machine.os);
    to.line("arch_bits", usize::BITS);
    to.line("monotonic_clock", "POSIX clock_gettime");
    to.line("multiplexing_api", facts.io.io);
    to.line("io_driver", facts.io.io);
    to.line("io_driver_reason", &facts.io.reason);
    to.line("process_id", host.process.id);
    to.line("run_id", &facts.run_id);
    to.line("tcp_port", facts.listen.map_or(0, |addr| addr.port()));
    to.line("server_time_usec", host.now_us);
    to.line("uptime_in_seconds", seconds);
    to.line("uptime_in_days", seconds / SECONDS_PER_DAY);
    to.line("hz", BACKGROUND_HZ);
    to.line("configured_hz", BACKGROUND_HZ);
    to.line("lru_clock", host.now_us / 1_000_000 % (1 << 24));
    to.line("config_file", "");
    to.line("acl_users", host.users);
    to.line("io_threads_active", u8::from(facts.cores > 1));
}

fn clients(to: &mut Section<'_>, host: &Host, _: &NodeMetrics, total: &CoreMetrics) {
    to.line("connected_clients", total.connections);
    to.line("maxclients", host.settings.config.limits.max_connections);
    to.line("client_output_bytes", total.output_bytes);
    to.line("blocked_clients", host.readers.iter().map(|core| core.blocked).sum::<usize>());
    to.none(&["cluster_connections", "clients_in_timeout_table"]);
    messages(to, host, 0..2);
}

fn messages(to: &mut Section<'_>, host: &Host, fields: std::ops::Range<usize>) {
    fields.for_each(|at| to.line(INFO_FIELDS[at], host.readers.iter().map(|core| core.messages[at]).sum::<usize>()));
}

fn memory(to: &mut Section<'_>, host: &Host, _: &NodeMetrics, total: &CoreMetrics) {
    let (used, rss) = (total.store.memory_bytes, host.process.rss_bytes);
    // Readers expect that the peak is at least the present use, but only the peak of the process is measured.
    let peak = host.process.rss_peak_bytes.max(used);
    to.bytes("used_memory", used);
    to.bytes("used_memory_rss", rss);
    to.bytes("used_memory_rss_peak", host.process.rss_peak_bytes);
    to.bytes("used_memory_peak", peak);
    to.line("used_memory_peak_perc", format_args!("{:.2}%", used as f64 * 100.0 / peak.max(1) as f64));
    let dataset = used.saturating_sub(total.table_bytes);
    to.line("used_memory_overhead", total.table_bytes);
    to.none(&["used_memory_startup"]);
    to.line("used_memory_dataset", dataset);
    to.line("used_memory_dataset_perc", format_args!("{:.2}%", dataset as f64 * 100.0 / used.max(1) as f64));
    to.bytes("total_system_memory", host.machine.memory);
    let ((scripts, bytes), (libraries, functions)) = (host.scripts.size(), host.scripts.functions.load().counts());
    to.bytes("used_memory_lua", 0);
    to.bytes("used_memory_vm_total", 0);
    to.bytes("used_memory_scripts", bytes as u64);
    to.line("used_memory_scripts_eval", bytes);
    to.line("number_of_cached_scripts", scripts);
    to.line("number_of_functions", functions);
    to.line("number_of_libraries", libraries);
    to.none(&["used_memory_vm_eval", "used_memory_vm_functions", "used_memory_functions"]);
    to.bytes("maxmemory", host.settings.config.max_memory);
    to.line("maxmemory_automatic", u8::from(host.settings.config.is_memory_automatic));
    to.line("maxmemory_policy", host.settings.config.eviction);
    to.line("maxmemory_policy_halted", host.settings.eviction_halted().unwrap_or_default());
    to.line("maxmemory_overhead", total.memory_overhead_bytes);
    to.line("refused_writes", total.store.refused);
    to.line("mem_fragmentation_ratio", format_args!("{:.2}", rss as f64 / used.max(1) as f64));
    to.line("mem_fragmentation_bytes", rss as i64 - used as i64);
    to.line("mem_clients_normal", total.client_memory_bytes);
    to.none(&["mem_not_counted_for_evict", "mem_replication_backlog", "mem_total_replication_buffers"]);
    to.none(&["mem_clients_slaves", "mem_cluster_links", "mem_aof_buffer"]);
    to.line("mem_allocator", host.settings.config.allocator);
    to.none(&["active_defrag_running", "lazyfree_pending_objects", "lazyfreed_objects"]);
}

/// Uses the names of Redis. A snapshot here takes the place of both kinds of Redis's files.
fn persistence(to: &mut Section<'_>, host: &Host, node: &NodeMetrics, total: &CoreMetrics) {
    let disks = || node.cores.iter().map(|core| &core.disk);
    let status = |good: bool| if good { "ok" } else { "err" };
    let saving = u8::from(disks().any(|disk| disk.snapshotting));
    let kept = disks().any(|disk| disk.kept);
    let started = host.now_us.saturating_sub(node.uptime.as_micros() as u64) / 1000;
    let last = disks().map(|disk| if disk.kept { disk.last_snapshot } else { started }).min().unwrap_or(started) / 1000;
    let saved = status(!disks().any(|disk| disk.failed));
    let in_snapshots = disks().map(|disk| disk.snapshot_writes).sum::<u64>();
    let saves = disks().map(|disk| disk.snapshots).sum::<u64>();
    // As in Redis, -1 means "never".
    let took = disks().filter_map(|disk| disk.snapshot_took).max().map_or(-1, |took| took.as_secs() as i64);
    to.line("loading", u8::from(host.is_loading || host.primary.as_ref().is_some_and(|link| link.is_incomplete())));
    to.none(&["async_loading", "current_cow_peak", "current_cow_size", "current_cow_size_age"]);
    to.line("current_fork_perc", "0.00");
    to.none(&["current_save_keys_processed", "current_save_keys_total"]);
    to.line("rdb_changes_since_last_save", total.store.writes.saturating_sub(in_snapshots));
    to.line("rdb_bgsave_in_progress", saving);
    to.line("rdb_last_save_time", last);
    to.line("rdb_last_bgsave_status", saved);
    to.line("rdb_last_bgsave_time_sec", took);
    to.line("rdb_saves", saves);
    to.none(&["rdb_last_cow_size", "rdb_last_load_keys_expired"]);
    to.line("aof_enabled", u8::from(kept));
    to.line("aof_rewrite_in_progress", saving);
    to.line("aof_last_rewrite_time_sec", took);
    to.line("aof_last_bgrewrite_status", saved);
    to.line("aof_rewrites", saves);
    to.none(&["aof_rewrite_scheduled", "aof_rewrites_consecutive_failures", "aof_last_cow_size"]);
    // As in Redis, `err` goes with the refusal of writes. Any other fault of the disk stops the node.
    to.line("aof_last_write_status", status(total.disk.full_cores == 0));
    to.none(&["module_fork_in_progress", "module_fork_last_cow_size"]);
    if kept {
        to.line("aof_current_size", disks().map(|disk| disk.log.since_snapshot).sum::<u64>());
        to.line("aof_base_size", disks().map(|disk| disk.log.snapshot_bytes).sum::<u64>());
        to.none(&["aof_pending_rewrite", "aof_buffer_length", "aof_pending_bio_fsync", "aof_delayed_fsync"]);
        to.line("disk_full", u8::from(total.disk.full_cores > 0));
        to.line("disk_free_bytes", total.disk.free_bytes);
        to.line("history_bytes", total.disk.history_bytes);
    }
}

fn stats(to: &mut Section<'_>, host: &Host, node: &NodeMetrics, total: &CoreMetrics) {
    let now = node.per_second();
    to.line("total_connections_received", total.connections_total);
    to.line("total_commands_processed", total.operations());
    to.line("instantaneous_ops_per_sec", now.operations.round() as u64);
    to.line("total_net_input_bytes", total.bytes_in);
    to.line("total_net_output_bytes", total.bytes_out);
    to.none(&["total_net_repl_input_bytes", "total_net_repl_output_bytes"]);
    to.line("instantaneous_input_kbps", format_args!("{:.2}", now.bytes_in / 1024.0));
    to.line("instantaneous_output_kbps", format_args!("{:.2}", now.bytes_out / 1024.0));
    for fraction in ["instantaneous_input_repl_kbps", "instantaneous_output_repl_kbps", "expired_stale_perc"] {
        to.line(fraction, "0.00");
    }
    to.line("rejected_connections", total.connections_refused);
    to.none(&["sync_full", "sync_partial_ok", "sync_partial_err"]);
    to.line("expired_keys", total.store.expired);
    to.none(&["expired_time_cap_reached_count"]);
    to.line("evicted_keys", total.store.evicted);
    to.none(&["evicted_clients", "total_eviction_exceeded_time", "current_eviction_exceeded_time"]);
    to.line("keyspace_hits", total.store.hits);
    to.line("keyspace_misses", total.store.misses);
    messages(to, host, 2..INFO_FIELDS.len());
    to.none(&["latest_fork_usec", "total_forks"]);
    to.none(&["migrate_cached_sockets", "slave_expires_tracked_keys", "active_defrag_hits", "active_defrag_misses"]);
    to.none(&["active_defrag_key_hits", "active_defrag_key_misses", "total_active_defrag_time"]);
    to.none(&["current_active_defrag_time"]);
    to.none(&["unexpected_error_replies", "dump_payload_sanitizations"]);
    to.line("total_error_replies", total.errors().map(|(_, count)| count).sum::<u64>());
    to.line("total_writes", total.store.writes);
    to.line("panics", total.panics);
    to.line("connections_moved", total.connections_moved);
    to.line("hot_copy_hits", total.hot_copy_hits);
    to.line("holds", total.holds);
    to.line("split_transactions", total.split_transactions);
    to.line("spanning_transactions", total.spanning_transactions);
    to.line("spanning_usec", total.spanning_microseconds);
    to.line("spanning_retries", total.spanning_retries);
    to.line("spanning_waits", total.spanning_waits);
    to.line("feed_data_id", host.settings.facts.data_id);
    to.line("feed_shard_losses", host.losses);
    to.line("feed_readers", host.readers.iter().map(|core| core.of_feed).sum::<usize>());
    to.line("feed_changes", total.feed_changes);
    to.line("feed_resets", total.feed_resets);
    to.line("leased_reads", total.leased_reads);
    to.line("unleased_reads", total.unleased_reads);
    let leased = total.leased_reads as f64 / (total.leased_reads + total.unleased_reads).max(1) as f64;
    to.line("leased_reads_perc", format_args!("{:.2}%", 100.0 * leased));
    to.line("posted_writes", total.posted);
    to.line("read_cache_hits", total.read_cache.hits);
    to.line("read_cache_misses", total.read_cache.misses);
    to.line("read_cache_bytes", total.read_cache.bytes);
    for (nth, name) in ["hot_key_cache_hits", "hot_key_cache_misses", "hot_key_cache_bytes"].iter().enumerate() {
        to.line(name, host.readers.iter().map(|core| core.hot[nth]).sum::<u64>());
    }
}

/// Each shard has its own log, so the replicas have no offset; see `CLUSTER GRIDKV STATUS` for their lag.
fn replication(to: &mut Section<'_>, host: &Host, _: &NodeMetrics, _: &CoreMetrics) {
    to.line("role", if host.primary.is_some() || host.master.is_some() { "slave" } else { "master" });
    if let Some((name, port)) = host.master.as_ref().filter(|_| host.primary.is_none()) {
        to.line("master_host", name);
        to.line("master_port", port);
        // While the cluster follows a server, only the link to that one may be called up.
        to.line("master_link_status", if host.is_read_only { "down" } else { "up" });
        to.none(&["master_last_io_seconds_ago", "master_sync_in_progress", "slave_repl_offset"]);
        to.line("slave_read_only", u8::from(host.is_read_only));
        // A real Sentinel must not promote this node.
        to.line("slave_priority", 0);
    }
    let position = host.primary.as_ref().map_or(0, |link| primary(to, link, host.now_us / 1000));
    if host.is_read_only && host.primary.is_none() {
        to.line("cluster_following", 1);
    }
    to.line("connected_slaves", host.replicas.len());
    for (nth, at) in host.replicas.iter().enumerate() {
        to.line(format!("slave{nth}"), format!("ip={},port={},state=online,offset=0,lag=0", at.ip(), at.port()));
    }
    to.line("master_failover_state", "no-failover");
    to.line("master_replid", &host.settings.facts.run_id);
    to.line("master_replid2", "0".repeat(40));
    to.line("master_repl_offset", position);
    to.line("second_repl_offset", -1);
    to.none(&["repl_backlog_active", "repl_backlog_size", "repl_backlog_first_byte_offset", "repl_backlog_histlen"]);
}

/// The link to the server that the node follows, in Redis's fields. Returns the position up to which its changes are
/// applied.
fn primary(to: &mut Section<'_>, link: &PrimaryLink, now: u64) -> i64 {
    let (state, numbers) = (link.state(), link.numbers());
    let seconds_since = |then: u64| now.saturating_sub(then) / 1000;
    to.line("master_host", &link.host);
    to.line("master_port", link.port);
    to.line("master_link_status", if state == LinkState::Up { "up" } else { "down" });
    to.line("master_last_io_seconds_ago", seconds_since(numbers.heard));
    to.line("master_sync_in_progress", u8::from(matches!(state, LinkState::Waiting | LinkState::Copying)));
    to.line("slave_read_repl_offset", numbers.shown(numbers.read));
    to.line("slave_repl_offset", numbers.shown(numbers.applied));
    if state == LinkState::Copying {
        let (copied, all) = (numbers.copied_bytes, numbers.copy_bytes);
        to.line("master_sync_total_bytes", all);
        to.line("master_sync_read_bytes", copied);
        to.line("master_sync_left_bytes", all.saturating_sub(copied));
    }
    if state != LinkState::Up {
        to.line("master_link_down_since_seconds", seconds_since(numbers.down_since));
    }
    // A Sentinel must neither promote this node nor send clients to it: it feeds no replicas.
    to.line("slave_priority", 0);
    to.line("slave_read_only", 1);
    to.line("replica_announced", 0);
    // What Redis does not have: bytes that are read and not applied yet, what was left out, and what has failed.
    to.line("slave_lag_bytes", numbers.read - numbers.applied);
    to.line("slave_left_out", numbers.left_out);
    to.line("slave_copy_incomplete", u8::from(link.is_incomplete()));
    to.line("master_link_given_up", u8::from(state == LinkState::Ended));
    to.line("master_link_error", link.failure());
    numbers.shown(numbers.applied)
}

fn cpu(to: &mut Section<'_>, host: &Host, _: &NodeMetrics, _: &CoreMetrics) {
    let process = &host.process;
    for (name, seconds) in [
        ("used_cpu_sys", process.cpu_system),
        ("used_cpu_user", process.cpu_user),
        ("used_cpu_sys_children", process.cpu_system_children),
        ("used_cpu_user_children", process.cpu_user_children),
    ] {
        to.line(name, format_args!("{seconds:.6}"));
    }
}

/// In Redis's format; `metrics/commands.rs` says which times are estimates.
fn commandstats(to: &mut Section<'_>, _: &Host, _: &NodeMetrics, total: &CoreMetrics) {
    for (spec, called) in total.commands() {
        to.line(
            format_args!("cmdstat_{}", spec.name),
            format_args!(
                "calls={},usec={},usec_per_call={:.2},rejected_calls={},failed_calls={}",
                called.calls,
                called.usec(),
                called.usec_per_call(),
                called.rejected,
                called.failed,
            ),
        );
    }
}

fn errorstats(to: &mut Section<'_>, _: &Host, _: &NodeMetrics, total: &CoreMetrics) {
    for (code, count) in total.errors_by_code() {
        to.text.extend([b"errorstat_", code, format!(":count={count}\r\n").as_bytes()].concat());
    }
}

/// Call times are counted in classes that double, so a percentile is the upper end of its class.
fn latencystats(to: &mut Section<'_>, _: &Host, _: &NodeMetrics, total: &CoreMetrics) {
    for (spec, called) in total.commands() {
        let Some(times) = called.times.filter(|times| times.calls() > 0) else { continue };
        let percentile = |share: f64| {
            let wanted = (times.calls() as f64 * share).ceil() as u64;
            times.classes().find(|(_, below)| *below >= wanted).map_or(0, |(usec, _)| usec)
        };
        let [half, most, nearly_all] = [0.5, 0.99, 0.999].map(percentile);
        to.line(
            format_args!("latency_percentiles_usec_{}", spec.name),
            format_args!("p50={half}.000,p99={most}.000,p99.9={nearly_all}.000"),
        );
    }
}

fn cluster(to: &mut Section<'_>, host: &Host, _: &NodeMetrics, _: &CoreMetrics) {
    to.line("cluster_enabled", u8::from(host.is_cluster()));
    if let Some(used) = &host.transports {
        to.line("peer_transport", used.chosen);
        used.links.iter().for_each(|(name, links)| to.line(format_args!("peer_links_{name}"), links));
    }
}

fn keyspace(to: &mut Section<'_>, host: &Host, node: &NodeMetrics, total: &CoreMetrics) {
    let counted = host.at_core.and_then(|core| node.cores.get(core)).unwrap_or(total);
    let own = || counted.keys_by_database().copied().collect();
    for (number, KeyCount { keys, expiring }) in host.cluster_keys.clone().unwrap_or_else(own).iter().enumerate() {
        if *keys > 0 {
            to.line(format_args!("db{number}"), format_args!("keys={keys},expires={expiring},avg_ttl=0"));
        }
    }
}

fn gridkv(to: &mut Section<'_>, host: &Host, node: &NodeMetrics, _: &CoreMetrics) {
    to.line("cores", node.cores.len());
    to.line("backend", &host.settings.config.backend);
    match host.settings.config.data.as_ref().map(|data| data.fsync) {
        Some(Fsync::Always) => to.line("fsync", "always"),
        Some(Fsync::Every(interval)) => to.line("fsync", format_args!("{interval:?}")),
        Some(Fsync::Never) => to.line("fsync", "never"),
        None => {}
    }
    to.line("databases", host.settings.databases());
    to.line("proto_max_bulk_len", format_size(host.settings.config.limits.max_value as u64));
    for (core, metrics) in node.cores.iter().enumerate() {
        to.line(
            format_args!("core{core}"),
            format_args!(
                "keys={},ops={},hops={},hops_served={},batches={},sleeps={},wakes={},busy_turns={},idle_turns={},\
                 longest_turn_us={},long_turns={},connections={},memory={}",
                metrics.store.keys,
                metrics.operations(),
                metrics.hops,
                metrics.hops_served,
                metrics.batches,
                metrics.sleeps,
                metrics.wakes,
                metrics.busy_turns,
                metrics.idle_turns,
                metrics.longest_turn.as_micros(),
                metrics.long_turns,
                metrics.connections,
                metrics.store.memory_bytes,
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::settings::tests::settings;
    use gridkv_engine::command;
    use gridkv_engine::store::StoreStats;

    fn core(keys: u64) -> CoreMetrics {
        let mut metrics = CoreMetrics::new();
        let get = command::lookup(b"get").unwrap();
        metrics.record_command(get, 5);
        metrics.record_took(get.id, Duration::from_micros(3));
        metrics.record_error(b"OOM no room");
        metrics.store = StoreStats { keys, expiring: 1, writes: 7, memory_bytes: 3 << 20, ..StoreStats::default() };
        metrics.store.databases[0] = KeyCount { keys: keys - 1, expiring: 1 };
        metrics.store.databases[15] = KeyCount { keys: 1, expiring: 0 };
        metrics.connections = 2;
        metrics
    }

    fn text(names: &[&str]) -> String {
        let process = Process { id: 77, rss_bytes: 9 << 20, ..Process::default() };
        let machine = Machine { os: "Linux 6.1.0 x86_64".into(), memory: 8 << 30 };
        let host = Host {
            settings: settings(),
            process,
            machine,
            now_us: 1,
            scripts: Arc::default(),
            primary: None,
            is_loading: false,
            is_read_only: false,
            replicas: Vec::new(),
            master: None,
            users: 1,
            at_core: None,
            transports: None,
            losses: 0,
            cluster_keys: None,
            readers: vec![CoreReaders { of_feed: 2, blocked: 1, hot: [3, 4, 5], messages: Default::default() }; 2],
        };
        let node = NodeMetrics { cores: vec![core(4), core(6)], uptime: Duration::from_secs(90_000) };
        let names: Vec<&[u8]> = names.iter().map(|name| name.as_bytes()).collect();
        String::from_utf8(render(&host, &node, &wanted(&names))).unwrap()
    }

    #[test]
    fn the_numbers_are_sums_over_cores() {
        let text = text(&["all"]);
        for line in [
            "redis_git_sha1:00000000",
            "redis_git_dirty:0",
            "process_id:77",
            "uptime_in_seconds:90000",
            "uptime_in_days:1",
            "tcp_port:7379",
            "connected_clients:4",
            "blocked_clients:2",
            "feed_readers:4",
            "hot_key_cache_misses:8",
            "used_memory:6291456",
            "used_memory_human:6.00M",
            "role:master",
            "total_commands_processed:10",
            "total_error_replies:2",
            "cmdstat_get:calls=10,usec=6,usec_per_call=3.00,rejected_calls=0,failed_calls=0",
            "errorstat_OOM:count=2",
            "db0:keys=8,expires=2,avg_ttl=0",
            "db15:keys=2,expires=0,avg_ttl=0",
            "os:Linux 6.1.0 x86_64",
            "total_system_memory_human:8.00G",
            "mem_allocator:libc",
            "rdb_changes_since_last_save:14",
            "latency_percentiles_usec_get:p50=4.000,p99=4.000,p99.9=4.000",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
        assert_eq!(text.lines().filter(|line| line.starts_with("core") && line.contains("keys=")).count(), 2);
    }

    /// Fields of redis-server 7.0.15 that are missing here: they are about things that a node does not measure, or
    /// about how redis-server was built. Its other fields are below.
    const LEFT_OUT: &str = "process_supervised atomicvar_api gcc_version executable client_recent_max_input_buffer \
         client_recent_max_output_buffer allocator_allocated allocator_active allocator_resident \
         allocator_frag_ratio allocator_frag_bytes allocator_rss_ratio allocator_rss_bytes rss_overhead_ratio \
         rss_overhead_bytes rdb_current_bgsave_time_sec rdb_last_load_keys_loaded aof_current_rewrite_time_sec \
         expire_cycle_cpu_milliseconds total_reads_processed total_writes_processed io_threaded_reads_processed \
         io_threaded_writes_processed reply_buffer_shrinks reply_buffer_expands used_cpu_sys_main_thread \
         used_cpu_user_main_thread";
    const OF_REDIS: &str = "redis_version redis_git_sha1 redis_git_dirty redis_build_id redis_mode os arch_bits monotonic_clock \
         multiplexing_api process_id run_id tcp_port server_time_usec uptime_in_seconds uptime_in_days hz \
         configured_hz lru_clock config_file io_threads_active connected_clients cluster_connections maxclients \
         blocked_clients tracking_clients clients_in_timeout_table used_memory used_memory_human used_memory_rss \
         used_memory_rss_human used_memory_peak used_memory_peak_human used_memory_peak_perc used_memory_overhead \
         used_memory_startup used_memory_dataset used_memory_dataset_perc total_system_memory \
         total_system_memory_human used_memory_lua used_memory_vm_eval used_memory_lua_human \
         used_memory_scripts_eval number_of_cached_scripts number_of_functions number_of_libraries \
         used_memory_vm_functions used_memory_vm_total used_memory_vm_total_human used_memory_functions \
         used_memory_scripts used_memory_scripts_human maxmemory maxmemory_human maxmemory_policy \
         mem_fragmentation_ratio mem_fragmentation_bytes mem_not_counted_for_evict mem_replication_backlog \
         mem_total_replication_buffers mem_clients_slaves mem_clients_normal mem_cluster_links mem_aof_buffer \
         mem_allocator active_defrag_running lazyfree_pending_objects lazyfreed_objects loading async_loading \
         current_cow_peak current_cow_size current_cow_size_age current_fork_perc current_save_keys_processed \
         current_save_keys_total rdb_changes_since_last_save rdb_bgsave_in_progress rdb_last_save_time \
         rdb_last_bgsave_status rdb_last_bgsave_time_sec rdb_saves rdb_last_cow_size rdb_last_load_keys_expired \
         aof_enabled aof_rewrite_in_progress aof_rewrite_scheduled aof_last_rewrite_time_sec \
         aof_last_bgrewrite_status aof_rewrites aof_rewrites_consecutive_failures aof_last_write_status \
         aof_last_cow_size module_fork_in_progress module_fork_last_cow_size total_connections_received \
         total_commands_processed instantaneous_ops_per_sec total_net_input_bytes total_net_output_bytes \
         total_net_repl_input_bytes total_net_repl_output_bytes instantaneous_input_kbps instantaneous_output_kbps \
         instantaneous_input_repl_kbps instantaneous_output_repl_kbps rejected_connections sync_full \
         sync_partial_ok sync_partial_err expired_keys expired_stale_perc expired_time_cap_reached_count \
         evicted_keys evicted_clients total_eviction_exceeded_time current_eviction_exceeded_time keyspace_hits \
         keyspace_misses pubsub_channels pubsub_patterns pubsubshard_channels latest_fork_usec total_forks \
         migrate_cached_sockets slave_expires_tracked_keys active_defrag_hits active_defrag_misses \
         active_defrag_key_hits active_defrag_key_misses total_active_defrag_time current_active_defrag_time \
         tracking_total_keys tracking_total_items tracking_total_prefixes unexpected_error_replies \
         total_error_replies dump_payload_sanitizations role connected_slaves master_failover_state master_replid \
         master_replid2 master_repl_offset second_repl_offset repl_backlog_active repl_backlog_size \
         repl_backlog_first_byte_offset repl_backlog_histlen used_cpu_sys used_cpu_user used_cpu_sys_children \
         used_cpu_user_children cluster_enabled";

    /// Dashboards once had empty panels because `instantaneous_ops_per_sec` and other fields were missing.
    #[test]
    fn every_field_that_dashboards_read_is_there() {
        let text = text(&["everything"]);
        let has = |name: &&str| text.lines().any(|line| line.split_once(':').is_some_and(|(field, _)| field == *name));
        let missing: Vec<&str> = OF_REDIS.split_whitespace().filter(|name| !has(name)).collect();
        assert!(missing.is_empty(), "{missing:?}");
        let wrong: Vec<&str> = LEFT_OUT.split_whitespace().filter(has).collect();
        assert!(wrong.is_empty(), "these are shown: {wrong:?}");
    }

    #[test]
    fn sections_are_chosen_by_name_and_come_once() {
        let titles = |names: &[&str]| {
            let text = text(names);
            text.lines().filter_map(|line| line.strip_prefix("# ").map(str::to_owned)).collect::<Vec<_>>()
        };
        assert_eq!(titles(&["cpu", "sentinel"]), ["CPU"]);
        assert_eq!(titles(&["commandSTATS"]), ["Commandstats"]);
        assert_eq!(titles(&["everything", "cpu"]).len(), SECTIONS.len());
        assert_eq!(titles(&[]), titles(&["default", "memory"]));
        assert!(!titles(&[]).contains(&"Commandstats".to_owned()));
        assert!(titles(&["nothing"]).is_empty());
    }

    #[test]
    fn every_line_is_a_title_a_field_or_empty() {
        let text = text(&["all"]);
        let mut names = BTreeSet::new();
        for line in text.split("\r\n").filter(|line| !line.is_empty() && !line.starts_with("# ")) {
            let (name, _) = line.split_once(':').unwrap_or_else(|| panic!("no field: {line:?}"));
            // As in Redis, each module has a line of that name.
            assert!(!line.contains('\n') && (names.insert(name.to_owned()) || name == "module"), "{line:?}");
        }
    }

    #[test]
    fn proc_is_read_past_any_program_name() {
        let status = "Name:\tx\nVmHWM:\t    2048 kB\nVmRSS:\t    1024 kB\n";
        let stat = "77 (a) b (c) S 1 1 1 0 -1 4194560 10 20 30 40 250 150 5 6 20 0 3 0 1000 1 1";
        let process = Process::parse(77, status, stat);
        assert_eq!((process.rss_bytes, process.rss_peak_bytes), (1 << 20, 2 << 20));
        assert_eq!((process.cpu_user, process.cpu_system), (2.5, 1.5));
        assert_eq!((process.threads, process.started_after_boot), (3, 10.0));
        assert_eq!((process.cpu_user_children, process.cpu_system_children), (0.05, 0.06));
        assert_eq!(Process::parse(1, "", ""), Process { id: 1, ..Process::default() });
        assert!(Process::read().rss_bytes > 0);
    }

    #[test]
    fn bytes_are_written_for_people() {
        for (bytes, text) in [(0, "0B"), (1023, "1023B"), (1536, "1.50K"), (3 << 30, "3.00G")] {
            assert_eq!(human(bytes), text);
        }
    }
}
