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

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use gridkv_engine::evict::{EvictionPolicy, UnknownPolicy};
use gridkv_engine::hash::ShardCount;

use super::settings::REDIS_WORDS;
use super::{ClusterConfig, Config, CoreSet, Fsync, Io, LinkProtection, Secret, TlsMode, format_size, parse_size};
use crate::error::ConfigError;

use SettingPlace::{Node, Process, Running};
use SettingValue::{
    Address, Cores, Count, FsyncWhen, IoDriver, Millis, Names, Nodes, OtherAddress, Password, Path, Peers, Permissions,
    Policy, Port, Seconds, Seed, Shards, Size, SocketPath, Text, Threshold, Time, TlsUse, YesNo,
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
    /// The log filter.
    pub log_level: String,
    /// The format of log lines.
    pub log_format: String,
}

impl Default for ProcessConfig {
    fn default() -> ProcessConfig {
        let cluster = ClusterConfig::default();
        ProcessConfig {
            node: Config::default(),
            peer_listen: Some(cluster.peer_listen),
            cluster,
            fsync: None,
            backup_interval: Duration::ZERO,
            backups_kept: 7,
            requirepass_file: None,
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

/// A reference to a field. The variant says how people write the value, and how Redis does if that differs.
pub(crate) enum SettingValue<'a> {
    /// A listening address: `127.0.0.1:7379`, or `none`.
    Address(&'a mut Option<SocketAddr>),
    /// `half`, `all`, `2`, `0-3,6`, `@3`.
    Cores(&'a mut CoreSet),
    /// A whole number.
    Count(&'a mut dyn Unsigned),
    /// `always`, `5s`, `never`.
    FsyncWhen(&'a mut Option<Fsync>),
    /// `auto`, `io_uring`, `poll`.
    IoDriver(&'a mut Io),
    /// A time: `10ms`. For Redis a number of milliseconds.
    Millis(&'a mut Duration),
    /// Names of this machine, separated by commas.
    Names(&'a mut Vec<String>),
    /// Addresses of other nodes, separated by commas.
    Nodes(&'a mut Vec<String>),
    /// An optional address.
    OtherAddress(&'a mut Option<SocketAddr>),
    /// Never shown.
    Password(&'a mut Option<Secret>),
    /// A file or a directory.
    Path(&'a mut Option<PathBuf>),
    /// `secure` or `either`.
    Peers(&'a mut LinkProtection),
    /// Of a file, in octal: `770`.
    Permissions(&'a mut u32),
    /// An eviction policy, by its Redis name.
    Policy(&'a mut EvictionPolicy),
    /// The number of a port.
    Port(&'a mut u16),
    /// A time: `10s`. For Redis a number of seconds.
    Seconds(&'a mut Duration),
    /// A number, or `random`.
    Seed(&'a mut Option<u64>),
    /// A power of two.
    Shards(&'a mut ShardCount),
    /// A number of bytes: `512mb`.
    Size(&'a mut dyn Unsigned),
    /// A file to listen at, or `none`.
    SocketPath(&'a mut Option<PathBuf>),
    /// A word.
    Text(&'a mut String),
    /// A time, or `off`. For Redis a number of microseconds, or -1.
    Threshold(&'a mut Option<Duration>),
    /// A time: `50us`.
    Time(&'a mut Duration),
    /// `off`, `optional`, `required`.
    TlsUse(&'a mut Option<TlsMode>),
    /// `yes` or `no`; a flag without a value means `yes`.
    YesNo(&'a mut bool),
}

/// Any unsigned integer.
pub(crate) trait Unsigned {
    /// The value.
    fn get(&self) -> u64;
    /// Sets the value and returns true, unless it is too large.
    fn set(&mut self, value: u64) -> bool;
}

impl<T: Copy + TryFrom<u64> + TryInto<u64>> Unsigned for T {
    fn get(&self) -> u64 {
        (*self).try_into().unwrap_or(u64::MAX)
    }

    fn set(&mut self, value: u64) -> bool {
        T::try_from(value).map(|value| *self = value).is_ok()
    }
}

/// What `CONFIG GET` shows of a password.
const HIDDEN: &str = "(redacted)";

const ADDRESSES: &str = "Addresses";
const DATA: &str = "Cores and data";
const CLUSTER: &str = "Cluster";
const ACCESS: &str = "Access";
const LIMITS: &str = "Limits on clients";
const TUNING: &str = "Tuning";
const OBSERVE: &str = "Log and slow log";

/// All settings, in the order of `--help`, `--print-config` and the documentation.
pub static SETTINGS: &[Setting] = &[
    Setting {
        name: "listen",
        group: ADDRESSES,
        at: Node(|c| Address(&mut c.listen)),
        help: "Address for Redis clients: address:port, or `none`; port 0 takes a free port",
        more: "If another process uses the address, the node waits up to 5 s for that process to end, and then refuses \
               to start. An address that other machines can reach needs a password (`requirepass_file`), or \
               `insecure`. In a cluster, other nodes send clients to this address (see \
               `advertise_client`), so `127.0.0.1` works only for clients on the same machine.",
    },
    Setting {
        name: "unixsocket",
        group: ADDRESSES,
        at: Node(|c| SocketPath(&mut c.unixsocket)),
        help: "Path of a Unix socket for Redis clients on this machine, besides or instead of `listen`; or `none`",
        more: "Passwords, users and limits apply as on a port; TLS does not, whatever `tls` and `tls_clients` say. The \
               node removes the file when it stops, and replaces one that a killed node has left. It refuses to start \
               if another process listens there, or if the path is another kind of file. Clients that connect before \
               the node is ready wait.",
    },
    Setting {
        name: "unixsocketperm",
        group: ADDRESSES,
        at: Node(|c| Permissions(&mut c.unixsocketperm)),
        help: "Permissions of the Unix socket, in octal: `700` for the node's user alone, `770` for its group, too",
        more: "Whoever may write the file may connect. In the file of settings, write it in quotes: `\"770\"`.",
    },
    Setting {
        name: "core_ports",
        group: ADDRESSES,
        at: Node(|c| Port(&mut c.core_ports)),
        help: "First of one extra port per core, for Redis Cluster clients; 0 means no extra ports",
        more: "The ports are on the address of `listen`, which still serves every client. With 4 cores and `7400` they \
               are 7400 to 7403, and `CLUSTER SLOTS` names them, also on a node that stands alone. A Redis Cluster \
               client then sends each command to the core that owns its key. This saves the way from one core to \
               another, which costs more than most commands. It asks every port for `SCAN`, `KEYS` and `DBSIZE`, and \
               each answers for the keys of its core. The client must reach all of these ports under their own \
               numbers. Other clients notice nothing.",
    },
    Setting {
        name: "advertise_client",
        group: ADDRESSES,
        at: Node(|c| OtherAddress(&mut c.advertise_client)),
        help: "Address that Redis Cluster clients get, if it differs from the listening address",
        more: "Clients read it from `CLUSTER SLOTS` and similar commands. Set it behind NAT, and for a container whose \
               port has another number outside. If the node listens on `0.0.0.0` and this is not set, clients get the \
               host of `advertise` and the port of `listen`.",
    },
    Setting {
        name: "http",
        group: ADDRESSES,
        at: Node(|c| Address(&mut c.http)),
        help: "Address of the HTTP pages /metrics, /healthz and /readyz: address:port, or `none`",
        more: "`/safe-to-restart` is there too. The pages need no password. In a cluster they answer only when the \
               node is a member, which can take up to a minute: give liveness probes more time than that. `/metrics` \
               (Prometheus) explains each number; those of a cluster begin with `gridkv_cluster_`.",
    },
    Setting {
        name: "cores",
        group: DATA,
        at: Node(|c| Cores(&mut c.cores)),
        help: "CPU cores to run on: `half`, `all`, a number of cores (`2`), or a list (`0-3,6`; one core: `@3`)",
        more: "Each core has one thread. `half` of the CPUs, rounded up, leaves the others to clients on the same \
               machine. Use `all` if the machine runs nothing but this node. Neither takes more than the CPU quota of \
               the container or service. With `all` and with a list, each thread is pinned to its CPU; with `half` and \
               with a number, the kernel places the threads, so several nodes and other programs can share a machine. \
               The node refuses to start on a core that the machine does not have, or that the process may not use \
               (`taskset`, cpuset).",
    },
    Setting {
        name: "shards",
        group: DATA,
        at: Node(|c| Shards(&mut c.shards)),
        help: "Parts that the keys are divided into: a power of two from 32 to 16384, at least one per core",
        more: "All nodes of a cluster need the same number; a node with another number is refused.",
    },
    Setting {
        name: "backend",
        group: DATA,
        at: Node(|c| Text(&mut c.backend)),
        help: "How data is kept: `memory-sharded`, `memory`, `cache`, `file` (on disk), `tiered` (beyond memory)",
        more: "`memory-sharded` has one table per shard, `memory` one table per core; both keep data in memory only. \
               `cache` means `memory-sharded` with `maxmemory_policy` = `allkeys-lfu`, and needs `maxmemory`. `file` \
               is `memory-sharded` that also keeps the data on disk, in the folder `data` of `dir`. It needs `dir` \
               and, for now, `peer_listen` = `none`. `tiered` (or `lsm`) is `file` for more data than `maxmemory`: \
               values that are seldom read are only on disk. `lsm-memory` is the same with files that do not outlast \
               the node. [STORAGE](STORAGE.md) compares them.",
    },
    Setting {
        name: "fsync",
        group: DATA,
        at: Process(|p| FsyncWhen(&mut p.fsync)),
        help: "When `file` and `tiered` sync to disk: `always`, at an interval (`5s`), or `never`",
        more: "Other backends refuse this setting. `always`: before a write is answered. A time from 100ms to 1h: at \
               this interval, in the background; the default is `5s`. `never`: when the operating system does it. A \
               power failure loses the writes since the last sync. If only the process ends or is killed, no answered \
               write is lost, whatever the setting.",
    },
    Setting {
        name: "backup_interval",
        group: DATA,
        at: Process(|p| Seconds(&mut p.backup_interval)),
        help: "How often the backend `file` makes a backup by itself, such as `1h`; 0 means never",
        more: "See [DURABILITY](DURABILITY.md#backup). Other backends refuse this setting.",
    },
    Setting {
        name: "backups_kept",
        group: DATA,
        at: Process(|p| Count(&mut p.backups_kept)),
        help: "How many of these backups are kept; older ones are removed",
        more: "Backups made by `gridkv-node admin backup` do not count, and stay until you remove them.",
    },
    Setting {
        name: "maxmemory",
        group: DATA,
        at: Running("maxmemory", |c| Size(&mut c.max_memory)),
        help: "Memory for data, such as `4gb`; at this limit, `maxmemory_policy` applies; 0 means no limit",
        more: "Divided evenly among the cores; the least is `1mb`. At the limit, a write that needs memory fails with \
               `-OOM`, or evicts other keys; reads and deletes still work. If it is not given, a node in a \
               [container with a memory limit](OPERATIONS.md#memory-in-a-container) takes the largest that fits.",
    },
    Setting {
        name: "maxmemory_policy",
        group: DATA,
        at: Running("maxmemory-policy", |c| Policy(&mut c.eviction)),
        help: "What to evict at that limit: `noeviction` (writes fail), `allkeys-lfu`, or another Redis policy",
        more: "All eight policies of Redis, explained in [CACHE](CACHE.md): `noeviction`, `allkeys-lru`, \
               `allkeys-lfu`, `allkeys-random`, `volatile-lru`, `volatile-lfu`, `volatile-random`, `volatile-ttl`. \
               Keys are evicted only where each shard has one copy: on a node that stands alone, and in a cluster with \
               `replicas` = 1.",
    },
    Setting {
        name: "hash_seed",
        group: DATA,
        at: Node(|c| Seed(&mut c.seed)),
        help: "Seed of the key hash: a number, or `random` (safer); a node that joins a cluster takes its seed",
        more: "64 bits. `random` takes a new seed, so that nobody can choose keys that collide; a fixed seed makes a \
               run repeatable. A node that finds data in its directory takes the seed of the data.",
    },
    Setting {
        name: "peer_listen",
        group: CLUSTER,
        at: Process(|p| Address(&mut p.peer_listen)),
        help: "Address for other nodes, over TCP and UDP: address:port, or `none` to stand alone",
        more: "TCP links and UDP gossip use the same port. With `none`, nobody can join the node, and the other \
               settings of the cluster do nothing. An address that other machines can reach needs `secret_file`, or \
               `insecure`.",
    },
    Setting {
        name: "seed",
        group: CLUSTER,
        at: Process(|p| Nodes(&mut p.cluster.seeds)),
        help: "Peer address of a node of the cluster to join; repeat it for several, or separate them with commas",
        more: "In the file it may be an array. The node looks names up again until it is a member, so a name may get \
               its address later. Without a seed the node founds a cluster, unless its directory remembers one.",
    },
    Setting {
        name: "expect_nodes",
        group: CLUSTER,
        at: Process(|p| Count(&mut p.cluster.expect_nodes)),
        help: "How many nodes start with the same seeds; if there is no cluster, more than half of them found one",
        more: "Give all nodes the same number and the same seeds. The seeds may include the node itself, or be one \
               name with the addresses of all: [founding](protocols/founding.md). With `0`, a node that has seeds only \
               joins.",
    },
    Setting {
        name: "advertise",
        group: CLUSTER,
        at: Process(|p| OtherAddress(&mut p.cluster.advertise)),
        help: "Address that other nodes get, if it differs from the listening address",
        more: "Needed behind NAT. Without it a node on `0.0.0.0` or `[::]` \
               [finds its own address](CONTAINERS.md#the-address-of-a-node) at the start, and logs it.",
    },
    Setting {
        name: "dir",
        group: CLUSTER,
        at: Process(|p| Path(&mut p.cluster.dir)),
        help: "Directory for identity, votes, last map and data of `file`; without it, each start is a new node",
        more: "The backend `file` keeps its data in the folder `data` there; other backends keep no data. If a voter \
               without a directory dies, its vote is lost. Only one node at a time can use a folder `data`. The folder \
               belongs to the `shards` that it was made with, and to its hash seed: with another number of shards, or \
               another `hash_seed`, the node refuses to start. The number of `cores` may change.",
    },
    Setting {
        name: "zone",
        group: CLUSTER,
        at: Process(|p| Text(&mut p.cluster.zone)),
        help: "Where the node is, such as a rack; the copies of a shard are spread over zones",
        more: "64 bytes at most.",
    },
    Setting {
        name: "weight",
        group: CLUSTER,
        at: Process(|p| Count(&mut p.cluster.weight)),
        help: "This node's share of the shards, relative to the other nodes",
        more: "A node with 200 gets twice as many shards as one with 100. At least 1.",
    },
    Setting {
        name: "replicas",
        group: CLUSTER,
        at: Process(|p| Count(&mut p.cluster.replicas)),
        help: "Copies of each shard, 1 to 7; the node that founds the cluster sets this and the two quorums",
        more: "Nodes that join take over these values, which cannot change later. While there are fewer nodes than \
               this, there are as many copies as nodes.",
    },
    Setting {
        name: "write_quorum",
        group: CLUSTER,
        at: Process(|p| Count(&mut p.cluster.write_quorum)),
        help: "Copies that must hold a write before it is acknowledged",
        more: "From 1 to `replicas`. Unless it is given, a majority of them.",
    },
    Setting {
        name: "read_quorum",
        group: CLUSTER,
        at: Process(|p| Count(&mut p.cluster.read_quorum)),
        help: "Copies that must answer a read",
        more: "From 1 to `replicas`. Unless it is given, a majority of them. Unless the two quorums add up to more than `replicas`, reads may miss \
               acknowledged writes; the log warns about this.",
    },
    Setting {
        name: "cluster_timeout",
        group: CLUSTER,
        at: Process(|p| Time(&mut p.cluster.timeout)),
        help: "How long an operation waits for other nodes before it ends with an error",
        more: "From 1ms to 60s. After this error, a write may or may not have been done. A command that reads and then \
               writes may take half as long again.",
    },
    Setting {
        name: "replace_after",
        group: CLUSTER,
        at: Process(|p| Time(&mut p.cluster.replace_after)),
        help: "How long a node may be away before other nodes replace its copies",
        more: "At least 1s. Ten times as long if another copy can only be filled from this node. The value of the node \
               that plans applies, so give all nodes the same.",
    },
    Setting {
        name: "shutdown_timeout",
        group: CLUSTER,
        at: Process(|p| Time(&mut p.cluster.shutdown_timeout)),
        help: "How long a stopping node waits while other nodes still need its copies",
        more: "They need them until their own copies are complete. After this time the node ends anyway, with an error \
               that names the number of shards that lose data. `0` does not wait. Make the service manager wait longer \
               than this before it kills the node.",
    },
    Setting {
        name: "requirepass",
        group: ACCESS,
        at: Running("requirepass", |c| Password(&mut c.requirepass)),
        help: "Password that clients must give (AUTH); better use --requirepass-file: `ps` shows flags to everybody",
        more: "It is the password of the user `default`. `HELLO 3 AUTH default …` works too. Before that, every other \
               command gets `-NOAUTH`. The password is for this node only: set the same on all.",
    },
    Setting {
        name: "requirepass_file",
        group: ACCESS,
        at: Process(|p| Path(&mut p.requirepass_file)),
        help: "File with that password in its first line",
        more: "If both are given, the one in the higher layer applies; both in one layer are refused.",
    },
    Setting {
        name: "masterauth",
        group: ACCESS,
        at: Running("masterauth", |c| Password(&mut c.masterauth)),
        help: "Password of the Redis or Valkey server that REPLICAOF names",
        more: "See [MOVING](MOVING.md).",
    },
    Setting {
        name: "masteruser",
        group: ACCESS,
        at: Running("masteruser", |c| Text(&mut c.masteruser)),
        help: "User for that password, if the server has users",
        more: "",
    },
    Setting {
        name: "secret_file",
        group: ACCESS,
        at: Node(|c| Path(&mut c.secret_file)),
        help: "File with the cluster's secret, the same on all nodes; make it with `gridkv-node secret`",
        more: "Whoever has it is a node. With it, everything between nodes is encrypted, and strangers are refused. The \
               node also makes a certificate from it for clients ([SECURITY](SECURITY.md)). All nodes of a cluster \
               need it, or none.",
    },
    Setting {
        name: "peers",
        group: ACCESS,
        at: Node(|c| Peers(&mut c.peers)),
        help: "Which nodes are accepted: `secure` (those with the secret), or `either`, for a short time",
        more: "`either` also accepts nodes without the secret, and so everybody. With it a running cluster gets its first \
               secret: [SECURITY](SECURITY.md#a-secret-for-a-cluster-that-runs-without-one).",
    },
    Setting {
        name: "tls",
        group: ACCESS,
        at: Node(|c| TlsUse(&mut c.tls)),
        help: "TLS for Redis clients and HTTP, on their usual ports: `off`, `optional` or `required`",
        more: "Without this setting it is `optional` if there is a certificate or a secret to make one from, and `off` \
               otherwise. With `required`, a client without TLS gets an error, and of the HTTP pages only `/healthz` \
               and `/readyz` answer.",
    },
    Setting {
        name: "tls_cert",
        group: ACCESS,
        at: Node(|c| Path(&mut c.tls_cert)),
        help: "PEM file with the certificate for clients; otherwise the node makes one from the secret",
        more: "Also with those that lead to its authority. The node looks at the files each second and takes new \
               ones for new connections, without a restart. Files that do not fit change nothing; the log says so.",
    },
    Setting {
        name: "tls_key",
        group: ACCESS,
        at: Node(|c| Path(&mut c.tls_key)),
        help: "PEM file with the private key of that certificate",
        more: "Without a password.",
    },
    Setting {
        name: "tls_names",
        group: ACCESS,
        at: Node(|c| Names(&mut c.tls_names)),
        help: "More names for the certificate that is made from the secret, such as `redis.example`",
        more: "It is valid for the name of the machine, for `localhost`, and for the addresses of `listen`, `advertise` \
               and `advertise_client`. Add the names that clients use beyond those.",
    },
    Setting {
        name: "tls_clients",
        group: ACCESS,
        at: Node(|c| TlsUse(&mut c.tls_clients)),
        help: "Whether clients log in with a certificate: `off`, `optional` or `required`",
        more: "The certificate names a user of the node, by its common name or a URI ([USERS](USERS.md#certificates)). \
               With `required`, a connection without one ends, over HTTP too, and `tls` is `required`.",
    },
    Setting {
        name: "tls_client_ca",
        group: ACCESS,
        at: Node(|c| Path(&mut c.tls_client_ca)),
        help: "PEM file with the authorities that sign the certificates of clients; otherwise the secret does",
        more: "`gridkv-node secret client NAME cluster.secret` makes certificates that need no such file. The node looks at \
               it each second, as at `tls_cert`.",
    },
    Setting {
        name: "insecure",
        group: ACCESS,
        at: Node(|c| YesNo(&mut c.insecure)),
        help: "Open ports that other machines can reach although nothing protects them: `yes` or `no`",
        more: "Otherwise the node does not start with such a port. Loopback addresses need no protection. Say `yes` only \
               if the network itself keeps strangers away, such as the private network of a container.",
    },
    Setting {
        name: "aclfile",
        group: ACCESS,
        at: Node(|c| Path(&mut c.aclfile)),
        help: "File of users with their passwords and rights, in the format of Redis",
        more: "[USERS](USERS.md) explains it. The file must exist; it may be empty. `ACL SAVE` writes it, `ACL LOAD` \
               reads it again. If it describes the user `default`, `requirepass` has no effect at the start. If it \
               does not, `default` needs `requirepass`, and without one nobody can log in as `default`. Each node has \
               its own users: give all the same file.",
    },
    Setting {
        name: "acllog_len",
        group: ACCESS,
        at: Running("acllog-max-len", |c| Count(&mut c.acllog_len)),
        help: "Most refused commands and logins that each core keeps for ACL LOG",
        more: "The oldest are dropped first.",
    },
    Setting {
        name: "max_connections",
        group: LIMITS,
        at: Running("maxclients", |c| Count(&mut c.limits.max_connections)),
        help: "Most client connections at once; further ones get an error and are closed",
        more: "Counted on all cores together. The error is `-ERR max number of clients reached`. HTTP connections are \
               not counted: a node has 64 of them. For a further one, it closes the one that was silent for longest; \
               if all are busy, the new one gets a 503. If the limit on open files allows fewer connections, the node \
               lowers this value at the start and logs a warning. `CONFIG SET` cannot raise it above the value at the \
               start. The flag may also be written `--maxclients`, as in Redis.",
    },
    Setting {
        name: "max_key",
        group: LIMITS,
        at: Node(|c| Size(&mut c.limits.max_key)),
        help: "Longest key",
        more: "65535 bytes at most. A command with a longer key gets an error and changes nothing.",
    },
    Setting {
        name: "max_value",
        group: LIMITS,
        at: Running("proto-max-bulk-len", |c| Size(&mut c.limits.max_value)),
        help: "Longest value",
        more: "512 MiB at most, and 64 MiB unless `peer_listen` is `none`, because a value travels between nodes in \
               one frame. A longer value is a protocol error, as in Redis: the client gets an error with the limit, \
               and its connection is closed. The same 64 MiB are the limit for a command that another node runs (one \
               that depends on the data that it finds), and for its answer.",
    },
    Setting {
        name: "max_args",
        group: LIMITS,
        at: Node(|c| Count(&mut c.limits.max_args)),
        help: "Most words of one command, its name included",
        more: "More are a protocol error: the client gets an error, and its connection is closed.",
    },
    Setting {
        name: "query_buffer",
        group: LIMITS,
        at: Node(|c| Size(&mut c.limits.query_buffer)),
        help: "Most bytes of unfinished requests of one connection; above it, the connection is closed",
        more: "Requests that wait count too. Must hold the longest key and the longest value together.",
    },
    Setting {
        name: "output_high_water",
        group: LIMITS,
        at: Node(|c| Size(&mut c.limits.output_high_water)),
        help: "Bytes of unread replies of one connection, above which its requests may have to wait",
        more: "They wait until the client has read, as long as more bytes of replies wait than of requests. Nothing is \
               lost, and no other client waits.",
    },
    Setting {
        name: "client_output_buffer_limit",
        group: LIMITS,
        at: Node(|c| Size(&mut c.limits.client_output_buffer_limit)),
        help: "Most bytes held for a client that does not read: unread replies, and requests behind them",
        more: "A client may write all its requests before it reads the first reply; the node holds up to this much for \
               it. Of the two amounts, replies and requests, the smaller one counts, so 64 MiB are enough for a \
               million requests with small keys. Above the limit, the node reads nothing more from that client until \
               it has read. If the client takes nothing for ten seconds, the node closes it and says so in the log. \
               `CONFIG GET client-output-buffer-limit` shows it as a soft limit.",
    },
    Setting {
        name: "maxmemory_clients",
        group: LIMITS,
        at: Running("maxmemory-clients", |c| Size(&mut c.limits.maxmemory_clients)),
        help: "Memory for the requests and replies of all clients; a request without room waits or is refused",
        more: "It comes on top of `maxmemory`. One request and its reply may take three quarters of it; without \
               `maxmemory` a single value may be longer. Clients that hold much of it and stall are closed, with a \
               line in the log.",
    },
    Setting {
        name: "max_pending",
        group: LIMITS,
        at: Node(|c| Count(&mut c.limits.max_pending)),
        help: "Most requests of one connection that other cores work on; further ones wait",
        more: "",
    },
    Setting {
        name: "multi_queue",
        group: LIMITS,
        at: Node(|c| Count(&mut c.limits.multi_queue)),
        help: "Most commands between MULTI and EXEC",
        more: "A further one gets an error, and `EXEC` then does nothing.",
    },
    Setting {
        name: "timeout",
        group: LIMITS,
        at: Running("timeout", |c| Seconds(&mut c.limits.timeout)),
        help: "How long a client may be silent before it is closed; 0 means for ever",
        more: "",
    },
    Setting {
        name: "io",
        group: TUNING,
        at: Node(|c| IoDriver(&mut c.io)),
        help: "I/O driver: `io_uring`, `poll` (epoll), or `auto`, which takes io_uring where it works",
        more: "io_uring needs Linux 6.1 or newer and locked memory, and most containers forbid it; `auto` then takes \
               `poll`. The log and `INFO server` name the driver and the reason. With `io_uring` the node refuses to \
               start instead. `poll` makes no call of io_uring at all: set it where a seccomp filter kills the process \
               for such a call. Nodes of a cluster may have different drivers.",
    },
    Setting {
        name: "spin",
        group: TUNING,
        at: Node(|c| Time(&mut c.spin)),
        help: "How long an idle core looks for work before it sleeps, such as `50us`: latency against CPU use",
        more: "Longer: the first request after a pause is answered sooner. Shorter: an idle node uses less CPU. A \
               core whose last four pauses were each over four times as long sleeps at once.",
    },
    Setting {
        name: "slowlog_threshold",
        group: OBSERVE,
        at: Running("slowlog-log-slower-than", |c| Threshold(&mut c.slowlog_threshold)),
        help: "SLOWLOG keeps commands that took at least this long; `off` keeps none",
        more: "`0` keeps all. SLOWLOG and `LATENCY` see only what the core of the connection runs by itself. They do \
               not see a `GET`, a `SET` without options, or what another core runs. Of a transaction they see the \
               commands, not `EXEC`. If this and `latency_monitor_threshold` are a millisecond or more, they see only \
               one in 512 of the short commands (`INCR`, `MGET`, `DEL`, `SETEX`, `APPEND`, `SETBIT`): those that [are \
               timed](OPERATIONS.md#numbers-by-command). On keys of which other nodes have copies, they see every \
               command, and `EXEC` as a whole. The time then runs from the begin to the answer and includes the wait \
               for those nodes, and of a `SET` only the first 128 bytes of the value are shown.",
    },
    Setting {
        name: "slowlog_len",
        group: OBSERVE,
        at: Running("slowlog-max-len", |c| Count(&mut c.slowlog_len)),
        help: "Most commands that each core keeps for SLOWLOG",
        more: "The oldest are dropped first.",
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
        at: Process(|p| Text(&mut p.log_level)),
        help: "What to log: off, error, warn, info, debug, trace; or by part: `info,gridkv=debug`",
        more: "",
    },
    Setting {
        name: "log_format",
        group: OBSERVE,
        at: Process(|p| Text(&mut p.log_format)),
        help: "Format of the log, which is written to standard error: `text` or `json`",
        more: "`json` writes one object per line.",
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
        self.value(told).read(self.name, text)
    }

    /// The value in a form that [`Setting::set`] can read; `None` if it is not set, or secret.
    pub fn show(&self, told: &ProcessConfig) -> Option<String> {
        self.value(&mut told.clone()).write()
    }

    /// The placeholder for the value in `--help`.
    pub fn placeholder(&self) -> &'static str {
        match self.value(&mut ProcessConfig::default()) {
            Address(_) | OtherAddress(_) => "ADDR",
            Cores(_) => "CORES",
            Count(_) | Shards(_) => "COUNT",
            FsyncWhen(_) => "WHEN",
            IoDriver(_) => "auto|io_uring|poll",
            Names(_) => "NAME",
            Nodes(_) => "HOST:PORT",
            Password(_) => "PASSWORD",
            Path(_) | SocketPath(_) => "PATH",
            Peers(_) => "secure|either",
            Permissions(_) => "OCTAL",
            Policy(_) => "POLICY",
            Port(_) => "PORT",
            Seed(_) => "SEED",
            Size(_) => "SIZE",
            Text(_) => "NAME",
            Millis(_) | Seconds(_) | Threshold(_) | Time(_) => "TIME",
            TlsUse(_) => "off|optional|required",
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

impl SettingValue<'_> {
    fn read(self, name: &'static str, text: &str) -> Result<(), ConfigError> {
        match self {
            Address(place) | OtherAddress(place) => *place = address(name, text)?,
            Cores(place) => *place = text.parse()?,
            Count(place) => {
                let text = text.trim();
                let is_number = !text.is_empty() && text.chars().all(|c| c.is_ascii_digit());
                if !text.parse().is_ok_and(|number| is_number && place.set(number)) {
                    let problem = if is_number {
                        format!("{text} is too large")
                    } else {
                        format!("{text:?} is not a whole number")
                    };
                    return Err(ConfigError::new(name, problem).with_hint("use digits only, without a sign or a unit"));
                }
            }
            FsyncWhen(place) => {
                *place = Some(match text {
                    "always" => Fsync::Always,
                    "never" => Fsync::Never,
                    interval => Fsync::Every(
                        time(name, interval)
                            .map_err(|error| error.with_hint("write `always`, `never`, or a time such as `5s`"))?,
                    ),
                });
            }
            IoDriver(place) => *place = text.parse().map_err(|problem: String| ConfigError::new(name, problem))?,
            Names(place) | Nodes(place) => {
                let nodes = text.split(',').map(str::trim).filter(|node| !node.is_empty());
                *place = nodes.map(str::to_owned).collect();
            }
            Password(place) => *place = Some(Secret::new(text)),
            Path(place) => *place = Some(text.into()),
            Peers(place) => {
                *place = match text.trim() {
                    "secure" => LinkProtection::Secure,
                    "either" => LinkProtection::Either,
                    _ => {
                        let error = ConfigError::new(name, format!("{text:?} is none of the choices"));
                        return Err(error.with_hint("write `secure` or `either`"));
                    }
                };
            }
            Policy(place) => {
                *place = text.trim().parse().map_err(|known: UnknownPolicy| {
                    ConfigError::new(name, format!("{text:?} is not a policy"))
                        .with_hint(format!("the policies are {known}"))
                })?;
            }
            Permissions(place) => {
                *place = u32::from_str_radix(text.trim(), 8).map_err(|_| {
                    ConfigError::new(name, format!("{text:?} is not a set of permissions"))
                        .with_hint("write three octal digits, such as `770`")
                })?;
            }
            Port(place) => Count(place).read(name, text)?,
            Seed(place) => {
                *place = None;
                if text != "random" {
                    Count(place.insert(0)).read(name, text)?;
                }
            }
            Shards(place) => {
                let mut count = 0u32;
                Count(&mut count).read(name, text)?;
                *place = Config::shard_count(count)?;
            }
            Size(place) => {
                let bytes = parse_size(text)
                    .map_err(|problem| ConfigError::new(name, problem).with_hint("for example `512mb`"))?;
                if !place.set(bytes) {
                    return Err(ConfigError::new(name, format!("{text} is too large")));
                }
            }
            SocketPath(place) => *place = (!["none", ""].contains(&text)).then(|| text.into()),
            Text(place) => *place = text.to_owned(),
            Threshold(place) => *place = if text == "off" { None } else { Some(time(name, text)?) },
            Millis(place) | Seconds(place) | Time(place) => *place = time(name, text)?,
            TlsUse(place) => {
                *place = Some(match text.trim() {
                    "off" => TlsMode::Off,
                    "optional" => TlsMode::Optional,
                    "required" => TlsMode::Required,
                    _ => {
                        let error = ConfigError::new(name, format!("{text:?} is none of the choices"));
                        return Err(error.with_hint("write `off`, `optional` or `required`"));
                    }
                });
            }
            YesNo(place) => {
                *place = match text.trim() {
                    "yes" | "true" | "1" => true,
                    "no" | "false" | "0" | "" => false,
                    _ => {
                        let error = ConfigError::new(name, format!("{text:?} is neither yes nor no"));
                        return Err(error.with_hint("write `yes` or `no`"));
                    }
                };
            }
        }
        Ok(())
    }

    fn write(self) -> Option<String> {
        let time = |time: Duration| match time {
            Duration::ZERO => "0".to_owned(),
            time => humantime::format_duration(time).to_string(),
        };
        match self {
            Address(place) => Some(place.map_or("none".to_owned(), |address| address.to_string())),
            Cores(place) => Some(place.to_string()),
            Count(place) => Some(place.get().to_string()),
            FsyncWhen(place) => place.map(|fsync| match fsync {
                Fsync::Always => "always".to_owned(),
                Fsync::Never => "never".to_owned(),
                Fsync::Every(interval) => time(interval),
            }),
            IoDriver(place) => Some(place.to_string()),
            Names(place) | Nodes(place) => (!place.is_empty()).then(|| place.join(",")),
            OtherAddress(place) => place.map(|address| address.to_string()),
            Password(_) => None,
            Path(place) | SocketPath(place) => place.as_ref().map(|path| path.display().to_string()),
            Peers(LinkProtection::Secure) => Some("secure".to_owned()),
            Peers(LinkProtection::Either) => Some("either".to_owned()),
            Permissions(place) => Some(format!("{place:o}")),
            Policy(place) => Some(place.to_string()),
            Port(place) => Some(place.to_string()),
            Seed(place) => Some(place.map_or("random".to_owned(), |seed| seed.to_string())),
            Shards(place) => Some(place.get().to_string()),
            Size(place) => Some(format_size(place.get())),
            Text(place) => (!place.is_empty()).then(|| place.clone()),
            Threshold(place) => Some(place.map_or("off".to_owned(), time)),
            Millis(place) | Seconds(place) | Time(place) => Some(time(*place)),
            TlsUse(place) => place.map(|mode| {
                match mode {
                    TlsMode::Off => "off",
                    TlsMode::Optional => "optional",
                    TlsMode::Required => "required",
                }
                .to_owned()
            }),
            YesNo(place) => Some(if *place { "yes" } else { "no" }.to_owned()),
        }
    }

    /// The value as `CONFIG GET` shows it.
    pub(crate) fn write_for_redis(self) -> String {
        match self {
            // Rounded up, as are seconds, because 0 has another meaning.
            Millis(place) => place.as_micros().div_ceil(1000).to_string(),
            Password(place) => place.as_ref().map_or("", |_| HIDDEN).to_owned(),
            Seconds(place) => place.as_millis().div_ceil(1000).to_string(),
            Size(place) => place.get().to_string(),
            Threshold(place) => place.map_or("-1".to_owned(), |least| least.as_micros().to_string()),
            other => other.write().unwrap_or_default(),
        }
    }

    /// Parses a value of `CONFIG SET`.
    pub(crate) fn read_for_redis(self, text: &str) -> Result<(), String> {
        let number = |least: i64| match text.parse::<i64>() {
            Ok(number) if number >= least => Ok(number),
            Ok(_) => Err(format!("argument must be {least} or more")),
            Err(_) => Err("argument couldn't be parsed into an integer".to_owned()),
        };
        match self {
            Millis(place) => *place = Duration::from_millis(number(0)?.unsigned_abs()),
            // Some tools read all settings and write them back.
            Password(_) if text == HIDDEN => return Err(format!("{HIDDEN} stands for the password; give a new one")),
            Password(place) => *place = (!text.is_empty()).then(|| Secret::new(text)),
            Seconds(place) => *place = Duration::from_secs(number(0)?.unsigned_abs()),
            Size(place) => {
                let bytes = parse_size(text).map_err(|_| "argument must be a memory value".to_owned())?;
                if !place.set(bytes) {
                    return Err(format!("{text} is too large"));
                }
            }
            Policy(place) => {
                *place =
                    text.parse().map_err(|known: UnknownPolicy| format!("argument must be one of these: {known}"))?;
            }
            Threshold(place) => *place = u64::try_from(number(-1)?).ok().map(Duration::from_micros),
            Count(place) => {
                if !place.set(number(0)?.unsigned_abs()) {
                    return Err(format!("{text} is too large"));
                }
            }
            other => other.read("", text).map_err(|error| error.problem)?,
        }
        Ok(())
    }
}

fn time(name: &'static str, text: &str) -> Result<Duration, ConfigError> {
    // A longer time cannot be added to the time of day: its nanoseconds do not fit into 64 bits.
    let time = humantime::parse_duration(text.trim()).ok().filter(|time| u64::try_from(time.as_nanos()).is_ok());
    time.ok_or_else(|| {
        ConfigError::new(name, format!("{text:?} is not a time"))
            .with_hint("write a whole number with ns, us, ms, s or m, such as `50us`")
    })
}

fn address(name: &'static str, text: &str) -> Result<Option<SocketAddr>, ConfigError> {
    if text == "none" {
        return Ok(None);
    }
    let wrong = || {
        let hint = match text.trim_start_matches(':').parse::<u16>() {
            Ok(port) => {
                format!("write `127.0.0.1:{port}` for this machine alone, `0.0.0.0:{port}` for all networks")
            }
            Err(_) if text.contains('/') => "a path for Redis clients is set by `unixsocket`".to_owned(),
            Err(_) => "write an address and a port such as `127.0.0.1:7379` or `[::1]:7379`, or `none`".to_owned(),
        };
        ConfigError::new(name, format!("{text:?} is not an address")).with_hint(hint)
    };
    if let Ok(address) = text.parse() {
        return Ok(Some(address));
    }
    // A name such as `localhost:7379`. The system resolves it only if it looks like one.
    let plain = |c: char| c.is_ascii_alphanumeric() || "-._:".contains(c);
    if !text.contains(':') || !text.chars().all(plain) {
        return Err(wrong());
    }
    text.to_socket_addrs().ok().and_then(|mut found| found.next()).map(Some).ok_or_else(wrong)
}

/// Guesses which setting an unknown name means. If it is Redis's name for one, also returns advice.
pub fn meant(word: &str) -> Option<(&'static Setting, &'static str)> {
    let wanted = word.to_ascii_lowercase().replace('-', "_");
    if let Some(word) = REDIS_WORDS.iter().find(|word| word.name.replace('-', "_") == wanted) {
        return SETTINGS.iter().find(|setting| setting.name == word.setting).map(|setting| (setting, word.more));
    }
    let names = SETTINGS.iter().flat_map(|setting| {
        let redis = setting.redis_name().map(|name| name.replace('-', "_"));
        [Some(setting.name.to_owned()), redis].into_iter().flatten().map(move |name| (name, setting))
    });
    let is_begin = |name: &str| wanted.len() > 2 && name.replace('_', "").starts_with(&wanted.replace('_', ""));
    // Prefer the shortest match: `maxmem` means `maxmemory`, not `maxmemory_clients`.
    let begun = names.clone().filter(|(name, _)| is_begin(name)).min_by_key(|(name, _)| name.len());
    let near = || {
        let (distance, name, setting) = names
            .map(|(name, setting)| (strsim::damerau_levenshtein(&wanted, &name), name, setting))
            .min_by_key(|(distance, ..)| *distance)?;
        (distance <= 1 + name.len() / 3).then_some((name, setting))
    };
    begun.or_else(near).map(|(_, setting)| (setting, ""))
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

    #[test]
    fn times_are_written_with_a_unit() {
        for (text, nanos) in [
            ("0", 0),
            ("50us", 50_000),
            ("50 µs", 50_000),
            ("10ms", 10_000_000),
            ("1s", 1_000_000_000),
            ("1m", 60_000_000_000),
        ] {
            let mut read = Duration::MAX;
            Time(&mut read).read("spin", text).unwrap();
            assert_eq!(read, Duration::from_nanos(nanos), "{text}");
            let written = Time(&mut read).write().unwrap();
            assert_eq!(time("spin", &written).unwrap(), read, "{text} written and read again");
        }
        for text in ["", "us", "50", "-1s", "99999999999999999999s", "99999999999s"] {
            assert!(time("spin", text).is_err(), "{text}");
        }
    }
}
