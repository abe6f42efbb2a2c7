//! Every setting of a node, each described once, in [`SETTINGS`].
//!
//! The flags of `gridkv-node`, its environment variables, the keys of its file, `--help`, `--print-config`, `CONFIG`,
//! `docs/CONFIGURATION.md` and `docs/gridkv.example.toml` all follow from that table. To add a setting:
//!
//! 1. Give [`Config`] or [`ClusterConfig`] a field with its default.
//! 2. Describe it here:
//!
//!    ```text
//!    Setting {
//!        name: "max_key",                               --max-key, GRIDKV_MAX_KEY, max_key = … in the file
//!        group: LIMITS,                                 its heading in --help
//!        at: Node(|c| Size(&mut c.limits.max_key)),     the field, and how people write it: see `SettingValue`
//!        help: "Longest key",                           the line of --help
//!        more: "65535 bytes at most.",                  what the reference page says beyond that; may be empty
//!    }
//!    ```
//!
//!    A setting of the cluster has `at: Process(|p| Count(&mut p.cluster.replicas))`. One that `CONFIG SET` changes has
//!    `at: Running("maxmemory", |c| …)`, with Redis's name for it.
//! 3. Run `cargo test -p gridkv-node`: it rewrites the two documents.
//!
//! [`Config::validate`] checks whether values make sense. If a setting has several sources, the program chooses one.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use gridkv_net::text::{bare, oddity, password};

pub use super::hints::{instead_of, meant};
pub use super::migrations::retired_settings::{convert_stored_commands, retired};
pub(crate) use super::value::SettingValue;
use super::{ClusterConfig, Config, Fsync, path, units};
use crate::error::ConfigError;

use SettingPlace::{Node, Process, Running};
use SettingValue::{
    Address, Choice, Cores, Count, Events, FsyncWhen, IoDriver, Millis, Names, Nodes, Order, OtherAddress, Password,
    Path, Peers, Permissions, Policy, Port, Replicating, Scope, Seconds, Seed, Serving, Shards, Size, SocketPath, Text,
    Threshold, Time, TlsUse, Version, YesNo,
};

/// The configuration of a program that runs one node. The program completes `node` from the other fields: cluster,
/// data on disk, password.
#[derive(Clone, Debug)]
pub struct ProcessConfig {
    /// Settings of any node, embedded or not.
    pub node: Config,
    /// Settings of the cluster; unused if the node stands alone.
    pub cluster: ClusterConfig,
    /// Listening address for other nodes; `None` if the node stands alone.
    pub peer_listen: Option<SocketAddr>,
    /// When data on disk is synced, if set.
    pub fsync: Option<Fsync>,
    /// Time between two backups of data on disk; zero for none.
    pub backup_interval: Duration,
    /// How many of these backups are kept.
    pub backups_kept: usize,
    /// The file with the password.
    pub requirepass_file: Option<PathBuf>,
    /// The file with the password of the Sentinel port.
    pub sentinel_password_file: Option<PathBuf>,
    /// The log filter, once the program has checked that of `node`.
    pub log_level: String,
    /// The format of log lines.
    pub log_format: String,
}

impl Default for ProcessConfig {
    fn default() -> ProcessConfig {
        let cluster = ClusterConfig::default();
        ProcessConfig {
            node: Config { together_learning: true, ..Config::default() },
            peer_listen: Some(cluster.peer_listen),
            cluster,
            fsync: None,
            backup_interval: Duration::ZERO,
            backups_kept: 7,
            requirepass_file: None,
            sentinel_password_file: None,
            log_level: "info".to_owned(),
            log_format: "text".to_owned(),
        }
    }
}

/// The description of one setting.
#[derive(Debug)]
pub struct Setting {
    /// Its name, with `_` between words. The names of the flag and the environment variable follow from it.
    pub name: &'static str,
    /// The group of related settings.
    pub group: &'static str,
    pub(crate) at: SettingPlace,
    /// The line in `--help`.
    pub help: &'static str,
    /// More for the reference page, such as what happens at the limit; in Markdown.
    pub more: &'static str,
}

/// Where a setting is stored, and whether it can change.
#[derive(Debug)]
pub(crate) enum SettingPlace {
    /// In [`Config`]; fixed when the node starts.
    Node(fn(&mut Config) -> SettingValue<'_>),
    /// In [`Config`], but `CONFIG SET` can change it; with Redis's name for it.
    Running(&'static str, fn(&mut Config) -> SettingValue<'_>),
    /// In `ProcessConfig`; fixed.
    Process(fn(&mut ProcessConfig) -> SettingValue<'_>),
}

const ADDRESSES: &str = "Addresses";
const DATA: &str = "Cores and data";
const CLUSTER: &str = "Cluster";
const ACCESS: &str = "Access";
const LIMITS: &str = "Limits on clients";
const TUNING: &str = "Tuning";
const OBSERVE: &str = "Log and slow log";

/// The origins of values that nobody has given: a default, and one that fits the control group.
#[doc(hidden)]
pub const UNSAID_ORIGINS: [&str; 2] = ["default", "control group"];

/// All settings, in the order of `--help`, `--print-config` and the documentation.
pub static SETTINGS: &[Setting] = &[
    Setting {
        name: "listen",
        group: ADDRESSES,
        at: Node(|c| Address(&mut c.listen)),
        help: "Address for Redis clients: address:port, or `none`; port 0 takes a free port",
        more: "An address that other machines can reach needs a password or `insecure`. Redis Cluster clients are \
               sent to it, unless `advertise_client` is set.",
    },
    Setting {
        name: "unixsocket",
        group: ADDRESSES,
        at: Node(|c| SocketPath(&mut c.unixsocket)),
        help: "Path of a Unix socket for Redis clients, besides or instead of --listen; or `none`",
        more: "Passwords, users and limits apply; TLS never does. The node removes the file when it stops, and \
               replaces one left by a killed node. It does not start if another process listens there, or if the path \
               is no socket. Clients that connect before it is ready wait.",
    },
    Setting {
        name: "unixsocketperm",
        group: ADDRESSES,
        at: Node(|c| Permissions(&mut c.unixsocketperm)),
        help: "Permissions of the Unix socket, in octal: `700` for the node's user alone, `770` for its group, too",
        more: "Whoever may write the socket may connect. In the file, use quotes: `\"770\"`.",
    },
    Setting {
        name: "core_ports",
        group: ADDRESSES,
        at: Node(|c| Port(&mut c.core_ports)),
        help: "Open one more port per core for Redis Cluster clients, from this number on; 0 opens none",
        more: "With 4 cores and `7400`: 7400 to 7403, on the address of `listen`, also without a peer port. See \
               [OPERATIONS](OPERATIONS.md#ports).",
    },
    Setting {
        name: "advertise_client",
        group: ADDRESSES,
        at: Node(|c| OtherAddress(&mut c.advertise_client)),
        help: "Address to which Redis Cluster and Sentinel clients are sent, if it differs from --listen",
        more: "Needed behind NAT, or if a container's port has another number outside. A node on `0.0.0.0` otherwise \
               names the host of `advertise` and the port of `listen`.",
    },
    Setting {
        name: "advertise_hostname",
        group: ADDRESSES,
        at: Node(|c| Text(&mut c.advertise_hostname)),
        help: "Host name to which Redis Cluster and Sentinel clients are sent, in place of an IP address",
        more: "Clients need it to check a certificate that has only names. Give each node its own. A name in \
               `advertise_client` is the default.",
    },
    Setting {
        name: "server_mode",
        group: ADDRESSES,
        at: Running("server-mode", |c| Serving(&mut c.server_mode)),
        help: "`auto` serves clients of Redis Cluster, too; a new node is `standalone`, like one plain Redis",
        more: "Unless given: `auto` with `core_ports`, else the mode of the node's directory, or of the cluster that it \
               joins. See [CONNECT](CONNECT.md#one-plain-server).",
    },
    Setting {
        name: "redis_version",
        group: ADDRESSES,
        at: Node(|c| Version(&mut c.redis_version)),
        help: "The version of Redis that INFO, HELLO and scripts report",
        more: "Clients decide by it which commands they use. It changes no command of the node.",
    },
    Setting {
        name: "search_default_dialect",
        group: ADDRESSES,
        at: Running("search-default-dialect", |c| Count(&mut c.search_default_dialect)),
        help: "The dialect of a search that names none, from 1 to 4",
        more: "[SEARCH](SEARCH.md) explains the dialects.",
    },
    Setting {
        name: "sentinel_listen",
        group: ADDRESSES,
        at: Node(|c| Address(&mut c.sentinel_listen)),
        help: "Address of a port that is a Redis Sentinel and nothing else: address:port, or `none`",
        more: "All nodes but one then report the role of a replica. See [CONNECT](CONNECT.md#sentinel-clients).",
    },
    Setting {
        name: "advertise_sentinel",
        group: ADDRESSES,
        at: Node(|c| OtherAddress(&mut c.advertise_sentinel)),
        help: "Address at which clients reach the Sentinel port, if it differs from --sentinel-listen",
        more: "A Sentinel port on `0.0.0.0` otherwise names the host that Redis clients are sent to.",
    },
    Setting {
        name: "http",
        group: ADDRESSES,
        at: Node(|c| Address(&mut c.http)),
        help: "Address for the web page, /metrics and the health checks: address:port, or `none`",
        more: "Only keys, commands and clients on the page need a login. See [MONITORING](MONITORING.md).",
    },
    Setting {
        name: "cores",
        group: DATA,
        at: Node(|c| Cores(&mut c.cores)),
        help: "CPU cores to run on: `half`, `all`, a number of cores (`2`), or a list (`0-3,6`; one core: `@3`)",
        more: "One thread each. `half`, rounded up, leaves CPUs to local clients; use `all` on a dedicated machine. \
               Neither exceeds the CPU quota. `all` and a list pin each thread to its CPU. A core that the process \
               may not use (`taskset`, cpuset) is refused.",
    },
    Setting {
        name: "oversubscribe",
        group: DATA,
        at: Node(|c| YesNo(&mut c.oversubscribe)),
        help: "Allow a number of cores above the number of CPUs, for tests",
        more: "`--cores 8 --oversubscribe` shows on a small machine how eight cores behave. They take turns on the \
               CPUs, so the node is slower than with fewer cores.",
    },
    Setting {
        name: "shards",
        group: DATA,
        at: Node(|c| Shards(&mut c.shards)),
        help: "Number of shards: a power of two from 32 to 16384, at least one per core",
        more: "The same on all nodes of a cluster.",
    },
    Setting {
        name: "together",
        group: DATA,
        at: Node(|c| Text(&mut c.together)),
        help: "Keys to keep in one shard: a database (`db:0`), a prefix (`bull:`), or a pattern (`app:*:`)",
        more: "Rules are optional, and make transactions faster. Spaces separate them. The setting is the same on all \
               nodes, and stays as it is once there is a cluster or data on disk: `gridkv-node admin together` changes \
               the rules from then on. See [TOGETHER](TOGETHER.md), also for the word `loose`.",
    },
    Setting {
        name: "together_learning",
        group: DATA,
        at: Node(|c| YesNo(&mut c.together_learning)),
        help: "Move keys that transactions and scripts use together, such as those of a job queue, to one shard",
        more: "In a cluster, turn it off on every node. Rules that were learned then stay until \
               `gridkv-node admin together remove` ends them. See [TOGETHER](TOGETHER.md).",
    },
    Setting {
        name: "backend",
        group: DATA,
        at: Node(|c| Text(&mut c.backend)),
        help: "Storage: `file` (on disk), `memory` (keeps nothing), `cache`, `tiered` (more data than memory)",
        more: "Unless given, the node [takes that of its directory or its cluster](STORAGE.md#the-default-backend). \
               `cache` is `memory` with `allkeys-lfu`. `cache` and `tiered` need `maxmemory`. [STORAGE](STORAGE.md) \
               compares them, and has their other names.",
    },
    Setting {
        name: "fsync",
        group: DATA,
        at: Process(|p| FsyncWhen(&mut p.fsync)),
        help: "When `file` and `tiered` sync to disk: `always` (the default), `never`, or at an interval",
        more: "From 100ms to 1h. Other backends refuse it. [DURABILITY](DURABILITY.md) says what a power failure \
               loses.",
    },
    Setting {
        name: "backup_interval",
        group: DATA,
        at: Process(|p| Seconds(&mut p.backup_interval)),
        help: "Time between scheduled backups of the backends `file` and `tiered`, such as `1h`; 0 means none",
        more: "Other backends refuse it. See [DURABILITY](DURABILITY.md#backup-and-restore).",
    },
    Setting {
        name: "backups_kept",
        group: DATA,
        at: Process(|p| Count(&mut p.backups_kept)),
        help: "Number of scheduled backups to keep; older ones are removed",
        more: "Those of `admin backup` do not count, and stay.",
    },
    Setting {
        name: "keep_history",
        group: DATA,
        at: Node(|c| Seconds(&mut c.keep_history)),
        help: "How far back a point-in-time restore of `file` and `tiered` can go; 0 keeps no history",
        more: "The history takes at most half of the free disk space; its oldest files go first.",
    },
    Setting {
        name: "maxmemory",
        group: DATA,
        at: Running("maxmemory", |c| Size(&mut c.max_memory)),
        help: "Memory limit for data, such as `4gb`; see --maxmemory-policy; 0 means no limit",
        more: "At least `1mb`, for all cores together. Reads and deletes work at the limit. In a \
               [container](OPERATIONS.md#memory-in-a-container) the default is the largest that fits.",
    },
    Setting {
        name: "cluster_maxmemory",
        group: DATA,
        at: Running("cluster-maxmemory", |c| Size(&mut c.cluster_max_memory)),
        help: "Only for CONFIG SET: the `maxmemory` of all nodes of a cluster; 0 gives each its own again",
        more: "The cluster keeps it, also for nodes that restart or join.",
    },
    Setting {
        name: "maxmemory_policy",
        group: DATA,
        at: Running("maxmemory-policy", |c| Policy(&mut c.eviction)),
        help: "What to evict at --maxmemory: `noeviction` (writes fail), `allkeys-lfu`, or another Redis policy",
        more: "[CACHE](CACHE.md) has all eight. A leaderless cluster evicts only with `replicas` = 1.",
    },
    Setting {
        name: "backlog_size",
        group: DATA,
        at: Node(|c| Size(&mut c.backlog_size)),
        help: "Memory per core for recent changes, which lagging replicas and the change feed read",
        more: "From `64kb` to `512mb`. With `maxmemory`, at most a 32nd of the core's part, or `1mb`. See \
               [FEED](FEED.md#slow-readers).",
    },
    Setting {
        name: "hot_key_cache",
        group: DATA,
        at: Node(|c| Size(&mut c.hot_key_cache)),
        help: "Memory per core to cache hot keys of other nodes, for reads at level `one`; 0 turns it off",
        more: "From `64kb` to `64mb`. See [CONSISTENCY](CONSISTENCY.md#cached-reads).",
    },
    Setting {
        name: "read_leases",
        group: DATA,
        at: Running("read-leases", |c| YesNo(&mut c.read_leases)),
        help: "In a cluster, answer linearizable reads from this node's copies, which relies on its clock",
        more: "Writes then wait for each copy that is read. See [CONSISTENCY](CONSISTENCY.md#read-leases).",
    },
    Setting {
        name: "scan_scope",
        group: DATA,
        at: Running("scan-scope", |c| Scope(&mut c.scan_scope)),
        help: "What SCAN, KEYS, DBSIZE and RANDOMKEY cover: the whole `cluster`, this `node`, or `auto`",
        more: "`auto` is `cluster`, but an address for clients of Redis Cluster covers its slots. See \
               [CONSISTENCY](CONSISTENCY.md#scans).",
    },
    Setting {
        name: "pipeline_order",
        group: DATA,
        at: Running("pipeline-order", |c| Order(&mut c.limits.pipeline_order)),
        help: "Whether the commands of a pipeline take effect in their order, even if their keys differ",
        more: "`auto` is `on`, except in a leaderless cluster. `CLIENT ORDERED` chooses for one connection. See \
               [CONSISTENCY](CONSISTENCY.md#the-order-of-a-pipeline).",
    },
    Setting {
        name: "refuse_parts",
        group: DATA,
        at: Running("refuse-parts", |c| YesNo(&mut c.limits.refuse_parts)),
        help: "Refuse a request that cannot be atomic; with `no` it runs in parts",
        more: "It has no effect with `loose` or `leaderless`. See \
               [TRANSACTIONS](TRANSACTIONS.md#transactions-in-parts).",
    },
    Setting {
        name: "pin_connections",
        group: DATA,
        at: Running("pin-connections", |c| YesNo(&mut c.limits.pin_connections)),
        help: "Keep each connection on the core that has accepted it, instead of moving it to a better one",
        more: "See [CONNECT](CONNECT.md#connections-and-cores).",
    },
    Setting {
        name: "sentinel_name",
        group: DATA,
        at: Running("sentinel-name", |c| Text(&mut c.sentinel_name)),
        help: "The master name that clients of Redis Sentinel ask for; with one, the port for data answers them",
        more: "`mymaster` if only another setting turns Sentinel on. See [CONNECT](CONNECT.md#sentinel-clients).",
    },
    Setting {
        name: "hash_seed",
        group: DATA,
        at: Node(|c| Seed(&mut c.seed)),
        help: "Seed of the key hash: a 64-bit number, or `random`, so that nobody can choose keys that collide",
        more: "A number makes a run repeatable. A node takes the seed of the cluster that it joins, or of the data in \
               its directory.",
    },
    Setting {
        name: "peer_listen",
        group: CLUSTER,
        at: Process(|p| Address(&mut p.peer_listen)),
        help: "Address for other nodes, TCP and UDP; without it, 127.0.0.1:7380 only if the node has a cluster",
        more: "Unless given, the port opens only with `seed` or `advertise`, or if the directory remembers other \
               members. It needs `secret_file` or `insecure` beside a password, and if other machines can reach it. \
               `none` makes a node that can never have peers: it takes values of up to 512mb, and has no status.",
    },
    Setting {
        name: "seed",
        group: CLUSTER,
        at: Process(|p| Nodes(&mut p.cluster.seeds)),
        help: "Peer address of a node of the cluster to join; repeat it for several, or use commas",
        more: "In the file it may be an array. Without a seed the node bootstraps a cluster, unless its directory \
               remembers one.",
    },
    Setting {
        name: "expect_nodes",
        group: CLUSTER,
        at: Process(|p| Count(&mut p.cluster.expect_nodes)),
        help: "Number of nodes of a new cluster; it is bootstrapped when more than half of them see each other",
        more: "With `0` a node with seeds only joins. See [OPERATIONS](OPERATIONS.md#setup).",
    },
    Setting {
        name: "advertise",
        group: CLUSTER,
        at: Process(|p| OtherAddress(&mut p.cluster.advertise)),
        help: "Address at which other nodes reach this one, if it differs from --peer-listen",
        more: "Needed behind NAT. A node on `0.0.0.0` or `[::]` otherwise [finds its \
               own](CONTAINERS.md#the-address-of-a-node).",
    },
    Setting {
        name: "peer_transport",
        group: CLUSTER,
        at: Node(|c| Text(&mut c.peer_transport)),
        help: "Protocol between nodes: `tcp`, or `quic`, which needs --secret-file",
        more: "A link stays on TCP unless both of its nodes choose the same. See [TRANSPORTS](TRANSPORTS.md).",
    },
    Setting {
        name: "quic_ports",
        group: CLUSTER,
        at: Node(|c| Port(&mut c.quic_ports)),
        help: "First of the UDP ports of --peer-transport quic, one per core; 0 takes any free ones",
        more: "With 4 cores and `7500`: 7500 to 7503, on the address of `peer_listen`. Set it behind a firewall.",
    },
    Setting {
        name: "peer_tcp_min_rto",
        group: CLUSTER,
        at: Node(|c| Time(&mut c.peer_tcp_min_rto)),
        help: "Shortest wait before TCP resends a lost packet to another node; 0 leaves the kernel's 200ms",
        more: "2ms to 200ms, [if the kernel can](TRANSPORTS.md#tcp). Give all nodes the same.",
    },
    Setting {
        name: "dir",
        group: CLUSTER,
        at: Process(|p| Path(&mut p.cluster.dir)),
        help: "Directory for the node's data, its users and its identity in a cluster; one node uses it at a time",
        more: "A node in memory has none unless given; each of its starts is then a new node. Data lies in the folder \
               `data`, always with the same `shards` and `hash_seed`; `cores` may change.",
    },
    Setting {
        name: "zone",
        group: CLUSTER,
        at: Process(|p| Text(&mut p.cluster.zone)),
        help: "Name of this node's rack or availability zone; the copies of a shard are spread over zones",
        more: "64 bytes at most.",
    },
    Setting {
        name: "weight",
        group: CLUSTER,
        at: Process(|p| Count(&mut p.cluster.weight)),
        help: "This node's share of the shards, relative to the other nodes",
        more: "At least 1. A node with 200 gets twice as many as one with 100.",
    },
    Setting {
        name: "replicas",
        group: CLUSTER,
        at: Process(|p| Count(&mut p.cluster.replicas)),
        help: "Copies of each key in a new cluster, primary included: 1 to 7; `admin replicas` changes it later",
        more: "With fewer nodes than this, there is one copy per node.",
    },
    Setting {
        name: "write_quorum",
        group: CLUSTER,
        at: Process(|p| Count(&mut p.cluster.write_quorum)),
        help: "Copies that must hold a write before it is acknowledged",
        more: "1 to `replicas`; a majority unless given.",
    },
    Setting {
        name: "read_quorum",
        group: CLUSTER,
        at: Process(|p| Count(&mut p.cluster.read_quorum)),
        help: "Copies that must answer a read",
        more: "1 to `replicas`; a majority unless given. If both quorums together do not exceed `replicas`, reads may \
               miss acknowledged writes, and the log warns.",
    },
    Setting {
        name: "replication",
        group: CLUSTER,
        at: Process(|p| Replicating(&mut p.cluster.replication)),
        help: "Replication mode of a new cluster: `log` (each shard has a primary and replicas), or `leaderless`",
        more: "`auto` chooses `log` with any quorums. A node that \
               joins takes the cluster's mode, and warns if it was given the other one.",
    },
    Setting {
        name: "sequence",
        group: CLUSTER,
        at: Process(|p| Choice(&mut p.cluster.sequence)),
        help: "Whether one node of a new cluster orders all pipelines and transactions: `on`, `off` or `auto`",
        more: "`auto` is `on`, except with a single copy, or with quorums that are no majorities. A leaderless cluster \
               has none. Without it, ordered pipelines go command by command. `admin sequence on` and `off` change a \
               running cluster. See \
               [CONSISTENCY](CONSISTENCY.md#the-sequence).",
    },
    Setting {
        name: "cluster_timeout",
        group: CLUSTER,
        at: Process(|p| Time(&mut p.cluster.timeout)),
        help: "How long a request waits for other nodes before it fails",
        more: "1ms to 60s; half as long again for a command that reads and then writes. The write may still have \
               happened.",
    },
    Setting {
        name: "replace_after",
        group: CLUSTER,
        at: Process(|p| Time(&mut p.cluster.replace_after)),
        help: "How long a node may be down before it is declared dead and other nodes take over its copies",
        more: "At least 1s; ten times as long on disk, or if it is the only source for a full sync. The leader's value \
               applies, \
               so give all nodes the same.",
    },
    Setting {
        name: "slow_after",
        group: CLUSTER,
        at: Process(|p| Time(&mut p.cluster.slow_after)),
        help: "A node that keeps answering so much later than the others gives up its primaries; `0` for never",
        more: "It must also take three times as long as they do. Give all nodes the same.",
    },
    Setting {
        name: "shutdown_timeout",
        group: CLUSTER,
        at: Process(|p| Time(&mut p.cluster.shutdown_timeout)),
        help: "How long a stopping node waits while other nodes still need its copies",
        more: "`0` does not wait. See [OPERATIONS](OPERATIONS.md#rolling-restart-and-upgrade).",
    },
    Setting {
        name: "requirepass",
        group: ACCESS,
        at: Running("requirepass", |c| Password(&mut c.requirepass)),
        help: "Password that clients must give (AUTH); prefer --requirepass-file: `ps` shows flags to everybody",
        more: "It is that of the user `default`, which a cluster may [share](USERS.md#users-in-a-cluster). `CONFIG GET` shows `(redacted)`.",
    },
    Setting {
        name: "requirepass_file",
        group: ACCESS,
        at: Process(|p| Path(&mut p.requirepass_file)),
        help: "File whose first line is the password that clients must give (AUTH)",
        more: "Of this and `requirepass`, a flag beats a variable, which beats the file; both in one place are \
               refused.",
    },
    Setting {
        name: "sentinel_password",
        group: ACCESS,
        at: Node(|c| Password(&mut c.sentinel_password)),
        help: "Password of the Sentinel port; prefer --sentinel-password-file: `ps` shows flags to everybody",
        more: "Without one that port needs no login. It gives no access to data.",
    },
    Setting {
        name: "sentinel_password_file",
        group: ACCESS,
        at: Process(|p| Path(&mut p.sentinel_password_file)),
        help: "File whose first line is the password of the Sentinel port",
        more: "It is read at the start.",
    },
    Setting {
        name: "masterauth",
        group: ACCESS,
        at: Running("masterauth", |c| Password(&mut c.masterauth)),
        help: "Password of the Redis or Valkey primary that REPLICAOF names",
        more: "See [MOVING](MOVING.md).",
    },
    Setting {
        name: "masteruser",
        group: ACCESS,
        at: Running("masteruser", |c| Text(&mut c.masteruser)),
        help: "User on the Redis or Valkey primary that REPLICAOF names",
        more: "",
    },
    Setting {
        name: "tls_replication",
        group: ACCESS,
        at: Running("tls-replication", |c| YesNo(&mut c.tls_replication)),
        help: "Use TLS to the Redis or Valkey primary that REPLICAOF names",
        more: "See [MOVING](MOVING.md#a-server-with-tls).",
    },
    Setting {
        name: "tls_replication_ca",
        group: ACCESS,
        at: Running("tls-ca-cert-file", |c| SocketPath(&mut c.tls_replication_ca)),
        help: "PEM file with the CA of the primary that REPLICAOF names; otherwise the system's CAs",
        more: "",
    },
    Setting {
        name: "tls_replication_cert",
        group: ACCESS,
        at: Running("tls-client-cert-file", |c| SocketPath(&mut c.tls_replication_cert)),
        help: "PEM file with the certificate to show to the primary that REPLICAOF names; otherwise --tls-cert",
        more: "",
    },
    Setting {
        name: "tls_replication_key",
        group: ACCESS,
        at: Running("tls-client-key-file", |c| SocketPath(&mut c.tls_replication_key)),
        help: "PEM file with the private key of --tls-replication-cert",
        more: "",
    },
    Setting {
        name: "tls_replication_name",
        group: ACCESS,
        at: Running("tls-replication-name", |c| Text(&mut c.tls_replication_name)),
        help: "Name in the certificate of the primary that REPLICAOF names, if it is not the host given there",
        more: "",
    },
    Setting {
        name: "secret_file",
        group: ACCESS,
        at: Node(|c| Path(&mut c.secret_file)),
        help: "File with the cluster's secret, the same on all nodes; make it with `gridkv-node secret`",
        more: "It authenticates and encrypts all traffic between nodes: [SECURITY](SECURITY.md).",
    },
    Setting {
        name: "peers",
        group: ACCESS,
        at: Node(|c| Peers(&mut c.peers)),
        help: "Nodes to accept: `secure` (those with the secret), or `either` (any node, while you add a secret)",
        more: "See [SECURITY](SECURITY.md#a-secret-for-a-cluster-that-runs-without-one).",
    },
    Setting {
        name: "tls",
        group: ACCESS,
        at: Node(|c| TlsUse(&mut c.tls)),
        help: "TLS for Redis clients and HTTP, on their usual ports: `off`, `optional` or `required`",
        more: "Unless given: `optional` with a certificate or a secret, otherwise `off`.",
    },
    Setting {
        name: "tls_cert",
        group: ACCESS,
        at: Node(|c| Path(&mut c.tls_cert)),
        help: "PEM file with the node's TLS certificate and its chain; otherwise one is made from the secret",
        more: "Read again each second, like the key.",
    },
    Setting {
        name: "tls_key",
        group: ACCESS,
        at: Node(|c| Path(&mut c.tls_key)),
        help: "PEM file with the private key of --tls-cert",
        more: "Unencrypted: RSA with 2048, 3072 or 4096 bits, ECDSA P-256 or P-384, or Ed25519. It may be the same \
               file.",
    },
    Setting {
        name: "tls_names",
        group: ACCESS,
        at: Node(|c| Names(&mut c.tls_names)),
        help: "More names for the TLS certificate that is made from the secret, such as `redis.example`",
        more: "It already has the host name, `localhost`, and the addresses of `listen`, `advertise` and \
               `advertise_client`.",
    },
    Setting {
        name: "tls_clients",
        group: ACCESS,
        at: Node(|c| TlsUse(&mut c.tls_clients)),
        help: "Whether clients log in with a certificate: `off`, `optional` or `required`",
        more: "See [USERS](USERS.md#certificates). `required` holds for HTTP, too, and implies `tls` = `required`.",
    },
    Setting {
        name: "tls_client_ca",
        group: ACCESS,
        at: Node(|c| Path(&mut c.tls_client_ca)),
        help: "PEM file with the CAs that sign the certificates of clients; otherwise the secret does",
        more: "Read again each second.",
    },
    Setting {
        name: "insecure",
        group: ACCESS,
        at: Node(|c| YesNo(&mut c.insecure)),
        help: "Open unprotected ports to other machines, and a peer port without a secret beside a password",
        more: "Only for a network that nobody else can reach, such as a container's private one.",
    },
    Setting {
        name: "aclfile",
        group: ACCESS,
        at: Node(|c| Path(&mut c.aclfile)),
        help: "ACL file with the users, their passwords and their permissions, in the format of Redis",
        more: "It must exist, and may be empty. See [USERS](USERS.md#the-acl-file).",
    },
    Setting {
        name: "acllog_len",
        group: ACCESS,
        at: Running("acllog-max-len", |c| Count(&mut c.acllog_len)),
        help: "Maximum number of refused commands and logins that each core keeps for ACL LOG",
        more: "",
    },
    Setting {
        name: "script_time_limit",
        group: LIMITS,
        at: Running("script-time-limit", |c| Millis(&mut c.script_time_limit)),
        help: "Maximum CPU time of a script; a longer script is rolled back and fails; 0 means one minute",
        more: "See [SCRIPTS](SCRIPTS.md).",
    },
    Setting {
        name: "max_connections",
        group: LIMITS,
        at: Running("maxclients", |c| Count(&mut c.limits.max_connections)),
        help: "Maximum number of client connections; further ones get an error and are closed",
        more: "Also `--maxclients`. Lowered at the start, with a warning, to what the limit on open files allows; \
               `CONFIG SET` cannot raise it above the value at the start. HTTP has 64 connections of its own: a \
               further one replaces the longest silent, or gets a 503 if all are busy.",
    },
    Setting {
        name: "notify_keyspace_events",
        group: LIMITS,
        at: Running("notify-keyspace-events", |c| Events(&mut c.notify_keyspace_events)),
        help: "Which changes of keys are published to subscribers, in Redis's letters, such as `KEA`",
        more: "See [MESSAGES](MESSAGES.md#keyspace-notifications).",
    },
    Setting {
        name: "pubsub_disconnect_on_loss",
        group: LIMITS,
        at: Running("pubsub-disconnect-on-loss", |c| YesNo(&mut c.pubsub_disconnect_on_loss)),
        help: "Disconnect a subscriber when a failure between nodes may have lost a message for it",
        more: "See [MESSAGES](MESSAGES.md#lost-messages).",
    },
    Setting {
        name: "tracking_table_max_keys",
        group: LIMITS,
        at: Running("tracking-table-max-keys", |c| Count(&mut c.tracking_table_max_keys)),
        help: "Maximum number of keys that each core remembers for CLIENT TRACKING; 0 means as many as fit",
        more: "",
    },
    Setting {
        name: "databases",
        group: LIMITS,
        at: Node(|c| Count(&mut c.limits.databases)),
        help: "Number of databases that clients may select, up to 255",
        more: "A cluster has the highest of its nodes. See [LIMITS](LIMITS.md#databases).",
    },
    Setting {
        name: "max_key",
        group: LIMITS,
        at: Node(|c| Size(&mut c.limits.max_key)),
        help: "Maximum length of a key",
        more: "65535 bytes at most. A command with a longer key fails.",
    },
    Setting {
        name: "max_value",
        group: LIMITS,
        at: Running("proto-max-bulk-len", |c| Size(&mut c.limits.max_value)),
        help: "Maximum length of a value: up to 64mb; with `--peer-listen none`, up to 512mb",
        more: "A longer value is a protocol error, as in Redis, and closes the connection. A command that another \
               node runs, and its answer, are limited to 64 MiB, too.",
    },
    Setting {
        name: "max_args",
        group: LIMITS,
        at: Node(|c| Count(&mut c.limits.max_args)),
        help: "Maximum number of arguments of one command, its name included",
        more: "More are a protocol error, and close the connection.",
    },
    Setting {
        name: "query_buffer",
        group: LIMITS,
        at: Node(|c| Size(&mut c.limits.query_buffer)),
        help: "Maximum size of the unfinished requests of one connection; above it, the connection is closed",
        more: "Waiting requests count. It must hold the longest key plus the longest value.",
    },
    Setting {
        name: "output_high_water",
        group: LIMITS,
        at: Node(|c| Size(&mut c.limits.output_high_water)),
        help: "Size of a connection's unread replies above which the node may delay its further requests",
        more: "They wait while it has more bytes of replies than of requests.",
    },
    Setting {
        name: "client_output_buffer_limit",
        group: LIMITS,
        at: Running("normal-output-limit", |c| Size(&mut c.limits.client_output_buffer_limit)),
        help: "Maximum size of the unread replies and waiting requests of a client that does not read",
        more: "The smaller of the two amounts counts, so a client may send a million small requests before it reads. \
               Above it the node stops reading from the client, and closes it if it takes nothing for ten seconds. \
               `CONFIG` also has it as the soft limit of the class `normal` in `client-output-buffer-limit`.",
    },
    Setting {
        name: "pubsub_hard_limit",
        group: LIMITS,
        at: Running("pubsub-hard-limit", |c| Size(&mut c.limits.pubsub_hard_limit)),
        help: "Size of unread messages above which a subscriber is closed; 0 means no limit",
        more: "`maxmemory_clients` applies, too. This and the next two are the class `pubsub` in \
               `client-output-buffer-limit`.",
    },
    Setting {
        name: "pubsub_soft_limit",
        group: LIMITS,
        at: Running("pubsub-soft-limit", |c| Size(&mut c.limits.pubsub_soft_limit)),
        help: "Size of unread messages above which a subscriber is closed after --pubsub-soft-time",
        more: "`0` means no limit.",
    },
    Setting {
        name: "pubsub_soft_time",
        group: LIMITS,
        at: Running("pubsub-soft-time", |c| Seconds(&mut c.limits.pubsub_soft_time)),
        help: "How long a subscriber may stay above --pubsub-soft-limit",
        more: "",
    },
    Setting {
        name: "maxmemory_clients",
        group: LIMITS,
        at: Running("maxmemory-clients", |c| Size(&mut c.limits.maxmemory_clients)),
        help: "Memory for the requests and replies of all clients; a request without room waits or is refused",
        more: "Partly on top of `maxmemory`. See [OPERATIONS](OPERATIONS.md#memory-for-clients).",
    },
    Setting {
        name: "max_pending",
        group: LIMITS,
        at: Node(|c| Count(&mut c.limits.max_pending)),
        help: "Maximum number of requests of one connection that other cores work on at a time; further ones wait",
        more: "The plain commands of an [ordered pipeline](CONSISTENCY.md#the-order-of-a-pipeline) count as one.",
    },
    Setting {
        name: "multi_queue",
        group: LIMITS,
        at: Node(|c| Count(&mut c.limits.multi_queue)),
        help: "Maximum number of commands between MULTI and EXEC",
        more: "A further one gets an error, and `EXEC` does nothing.",
    },
    Setting {
        name: "timeout",
        group: LIMITS,
        at: Running("timeout", |c| Seconds(&mut c.limits.timeout)),
        help: "How long a client may be idle before it is closed; 0 means for ever",
        more: "",
    },
    Setting {
        name: "tcp_keepalive",
        group: LIMITS,
        at: Running("tcp-keepalive", |c| Seconds(&mut c.limits.tcp_keepalive)),
        help: "How long a client may be silent before TCP checks that it is still there; 0 means never",
        more: "A vanished client is closed after twice this time. A change applies to new connections.",
    },
    Setting {
        name: "io",
        group: TUNING,
        at: Node(|c| IoDriver(&mut c.io)),
        help: "I/O driver: `io_uring`, `poll` (epoll), or `auto`, which takes io_uring where it works",
        more: "io_uring needs Linux 6.1 and 0.2 MiB of locked memory a core (`ulimit -l`), and most containers forbid \
               it; `io_uring` then refuses to start. The log and `INFO server` name the driver and why. Set `poll` \
               where a seccomp filter kills the process for a call of io_uring. The nodes of a cluster may differ.",
    },
    Setting {
        name: "spin",
        group: TUNING,
        at: Node(|c| Time(&mut c.spin)),
        help: "How long an idle core polls before it sleeps: longer lowers latency, shorter saves CPU time",
        more: "A core polls only while that pays: while on average it polls for less than two fifths of this time for \
               each wake-up that it saves. An embedded node polls more readily.",
    },
    Setting {
        name: "slowlog_threshold",
        group: OBSERVE,
        at: Running("slowlog-log-slower-than", |c| Threshold(&mut c.slowlog_threshold)),
        help: "SLOWLOG keeps commands that took at least this long; `off` keeps none",
        more: "`0` keeps all that it sees: [MONITORING](MONITORING.md#slow-log).",
    },
    Setting {
        name: "slowlog_len",
        group: OBSERVE,
        at: Running("slowlog-max-len", |c| Count(&mut c.slowlog_len)),
        help: "Maximum number of commands that each core keeps for SLOWLOG",
        more: "",
    },
    Setting {
        name: "latency_monitor_threshold",
        group: OBSERVE,
        at: Running("latency-monitor-threshold", |c| Millis(&mut c.latency_monitor_threshold)),
        help: "LATENCY records commands that took at least this long; 0 records none",
        more: "",
    },
    Setting {
        name: "log_level",
        group: OBSERVE,
        at: Running("loglevel", |c| Text(&mut c.log_level)),
        help: "Log level: off, error, warn, info, debug, trace; or by module: `info,gridkv=debug`",
        more: "",
    },
    Setting {
        name: "log_format",
        group: OBSERVE,
        at: Process(|p| Text(&mut p.log_format)),
        help: "Format of the log on standard error: `text`, or `json` with one object per line",
        more: "",
    },
];

impl Setting {
    /// The name of the flag, without `--`.
    pub fn flag(&self) -> String {
        self.name.replace('_', "-")
    }

    /// The name of the environment variable.
    pub fn variable(&self) -> String {
        format!("GRIDKV_{}", self.name.to_ascii_uppercase())
    }

    /// Parses `text` and sets the value in `told`.
    ///
    /// # Errors
    /// What is wrong with the text. [`Config::validate`] checks whether the value makes sense.
    pub fn set(&self, told: &mut ProcessConfig, text: &str) -> Result<(), ConfigError> {
        match self.value(told) {
            // Under Redis's name, a number has Redis's unit.
            value @ (Millis(_) | Seconds(_)) if self.redis_name().is_some() && units::digits(bare(text)).is_some() => {
                value.read_for_redis(text).map_err(|problem| ConfigError::new(self.name, problem))
            }
            // Without a directory, a node keeps nothing.
            Path(place) if self.name == "dir" && bare(text).is_empty() => {
                *place = None;
                Ok(())
            }
            value => value.read(self.name, text),
        }
    }

    /// A warning about a text that [`Setting::set`] accepts, if its author may have meant something else.
    #[doc(hidden)]
    pub fn doubt(&self, text: &str) -> Option<String> {
        let name = self.name;
        match self.value(&mut ProcessConfig::default()) {
            FsyncWhen(_) | Millis(_) | Seconds(_) | Threshold(_) | Time(_) if units::has_capital_m(text) => {
                Some(format!("{name}: the `M` of {text:?} is read as minutes; write `m`, or days for a longer time"))
            }
            Path(_) | SocketPath(_) if path::is_taken_literally(text) => {
                Some(format!("{name}: {text:?} exists, so it is used exactly so, with its `~`, quotes or blanks"))
            }
            Path(_) | SocketPath(_) | Text(_) => oddity(bare(text).as_bytes())
                .map(|what| format!("{name}: {text:?} has {what}; type it again unless that is meant")),
            // The node itself warns of `requirepass`, wherever it comes from.
            Password(_) if name != "requirepass" => password::suspicion(text.as_bytes())
                .map(|what| format!("{name}: the password {what}, and is sent so; remove that unless it is meant")),
            _ => None,
        }
    }

    /// The value in a form that [`Setting::set`] can read; `None` if it is not set, or secret.
    pub fn show(&self, told: &ProcessConfig) -> Option<String> {
        // `none` would forbid the cluster of one that such a node has.
        let is_closed = self.name == "peer_listen" && !told.cluster.has_peer_port;
        self.value(&mut told.clone()).write().filter(|_| !is_closed)
    }

    /// The placeholder for the value in `--help`.
    pub fn placeholder(&self) -> &'static str {
        match self.value(&mut ProcessConfig::default()) {
            Address(_) | OtherAddress(_) => "ADDR",
            Cores(_) => "CORES",
            Count(_) | Shards(_) => "COUNT",
            FsyncWhen(_) => "WHEN",
            Events(_) => "LETTERS",
            IoDriver(_) => "auto|io_uring|poll",
            Names(_) => "NAME",
            Nodes(_) => "HOST:PORT",
            Password(_) => "PASSWORD",
            Path(_) | SocketPath(_) => "PATH",
            Peers(_) => "secure|either",
            Permissions(_) => "OCTAL",
            Policy(_) => "POLICY",
            Scope(_) => "SCOPE",
            Port(_) => "PORT",
            Serving(_) => "auto|standalone",
            Replicating(_) => "auto|log|leaderless",
            Seed(_) => "SEED",
            Size(_) => "SIZE",
            Text(_) if self.name == "together" => "RULES",
            Text(_) => "NAME",
            Millis(_) | Seconds(_) | Threshold(_) | Time(_) => "TIME",
            TlsUse(_) => "off|optional|required",
            Version(_) => "VERSION",
            Choice(_) | Order(_) => "auto|on|off",
            YesNo(_) => "yes|no",
        }
    }

    /// Whether the flag may be given more than once.
    pub fn is_list(&self) -> bool {
        matches!(self.value(&mut ProcessConfig::default()), Names(_) | Nodes(_))
    }

    /// Whether the flag may stand without a value, which then is `yes`.
    pub fn is_switch(&self) -> bool {
        matches!(self.value(&mut ProcessConfig::default()), YesNo(_))
    }

    /// Whether a file may give it as `true` or `false`.
    #[doc(hidden)]
    pub fn takes_boolean(&self) -> bool {
        let is_choice = matches!(self.value(&mut ProcessConfig::default()), Choice(_));
        is_choice || self.is_switch() || self.placeholder().starts_with("off|")
    }

    /// Whether its digits are octal. A file must have them as text: a number there may be written in any base.
    pub fn is_octal(&self) -> bool {
        matches!(self.value(&mut ProcessConfig::default()), Permissions(_))
    }

    /// Redis's name of the setting, if `CONFIG SET` can change it while the node runs.
    pub fn redis_name(&self) -> Option<&'static str> {
        if let Running(name, _) = self.at { Some(name) } else { None }
    }

    fn value<'a>(&self, told: &'a mut ProcessConfig) -> SettingValue<'a> {
        match self.at {
            Node(at) | Running(_, at) => at(&mut told.node),
            Process(at) => at(told),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_help_is_a_line() {
        for (place, setting) in SETTINGS.iter().enumerate() {
            assert!(
                SETTINGS[..place].iter().all(|other| other.name != setting.name),
                "{} is there twice",
                setting.name
            );
            assert!(
                setting.help.len() <= 100 && !setting.help.ends_with('.'),
                "one line, without a stop: {}",
                setting.help
            );
        }
    }

    #[test]
    fn defaults_are_written_so_that_they_can_be_read() {
        for setting in SETTINGS {
            let mut told = ProcessConfig::default();
            let Some(text) = setting.show(&told) else { continue };
            setting.set(&mut told, &text).unwrap();
            assert_eq!(setting.show(&told), Some(text), "{}", setting.name);
        }
    }

    fn shown(name: &str, text: &str) -> Result<Option<String>, ConfigError> {
        let (setting, mut told) = (SETTINGS.iter().find(|it| it.name == name).unwrap(), ProcessConfig::default());
        setting.set(&mut told, text).map(|()| setting.show(&told))
    }

    #[test]
    fn capitals_blanks_and_quotes_change_no_default() {
        for setting in SETTINGS.iter().filter(|setting| setting.placeholder() != "NAME") {
            let Some(text) = setting.show(&ProcessConfig::default()) else { continue };
            for typed in [text.to_uppercase(), format!(" {text}\r"), format!("\"{text}\""), format!("“{text}”\u{a0}")]
            {
                assert_eq!(shown(setting.name, &typed), Ok(Some(text.clone())), "{}", setting.name);
            }
        }
    }

    #[test]
    fn a_value_that_only_looks_like_another_gets_a_warning() {
        let doubt = |name: &str, text: &str| SETTINGS.iter().find(|it| it.name == name).unwrap().doubt(text);
        assert!(doubt("zone", "rack\u{a0}7").unwrap().contains("non-breaking space"));
        let password = doubt("masterauth", "sesame\n").unwrap();
        assert!(password.contains("line end") && !password.contains("sesame"));
        assert_eq!([doubt("zone", "rack 7\r"), doubt("masterauth", "open sesame")], [None, None]);
    }

    #[test]
    fn values_are_read_as_their_authors_mean_them() {
        for (name, text, expected) in [
            ("insecure", "True", "yes"),
            ("insecure", "OFF", "no"),
            ("tls", "Required", "required"),
            ("tls", "no", "off"),
            ("fsync", "everysec", "1s"),
            ("fsync", "No", "never"),
            ("maxmemory_policy", "ALLKEYS_LRU", "allkeys-lru"),
            ("backup_interval", "30M", "30m"),
            ("timeout", "300", "5m"),
            ("latency_monitor_threshold", "100", "100ms"),
            ("slowlog_threshold", "-1", "off"),
            ("max_connections", "+10_000", "10000"),
            ("unixsocketperm", "0o770", "770"),
            ("seed", "\"a:1\", 'b:2' c:3", "a:1,b:2,c:3"),
            ("zone", "Rack 7\r", "Rack 7"),
            ("aclfile", "\"/no where/users.acl\"\r", "/no where/users.acl"),
        ] {
            assert_eq!(shown(name, text), Ok(Some(expected.to_owned())), "{name}");
        }
        for (name, text, why) in [
            ("maxmemory", "", "empty"),
            ("secret_file", " ", "empty"),
            ("backup_interval", "3600", "no unit"),
            ("tls", "yes", "none of the choices"),
            ("dir", "$DATA/x", "variable"),
        ] {
            assert!(shown(name, text).unwrap_err().problem.contains(why), "{name}");
        }
    }
}
