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
pub(crate) use super::value::SettingValue;
use super::{ClusterConfig, Config, Fsync, path, units};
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

const ADDRESSES: &str = "Addresses";
const DATA: &str = "Cores and data";
const CLUSTER: &str = "Cluster";
const ACCESS: &str = "Access";
const LIMITS: &str = "Limits on clients";
const TUNING: &str = "Tuning";
const OBSERVE: &str = "Log and slow log";

/// Settings of earlier releases that have no effect any more. A program accepts them, with a warning.
#[doc(hidden)]
pub static RETIRED: &[&str] = &["change_log_entries"];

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
        name: "keep_history",
        group: DATA,
        at: Node(|c| Seconds(&mut c.keep_history)),
        help: "How long `file` and `tiered` keep replaced files, so that a mistake can be undone; 0 keeps none",
        more: "They take at most half of the disk's free space; the oldest go first. See \
               [DURABILITY](DURABILITY.md#going-back-before-a-mistake).",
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
        more: "If both are given, the one in the higher layer applies; both in one layer are refused. See \
               [how files are read](#how-files-are-read).",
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
        name: "tls_replication",
        group: ACCESS,
        at: Running("tls-replication", |c| YesNo(&mut c.tls_replication)),
        help: "Speak TLS to the Redis or Valkey server that REPLICAOF names: `yes` or `no`",
        more: "See [MOVING](MOVING.md#a-server-with-tls).",
    },
    Setting {
        name: "tls_replication_ca",
        group: ACCESS,
        at: Running("tls-ca-cert-file", |c| SocketPath(&mut c.tls_replication_ca)),
        help: "PEM file with the authority of the server that REPLICAOF names; otherwise those of the system count",
        more: "It has no effect on clients of this node: for them there is `tls_client_ca`.",
    },
    Setting {
        name: "tls_replication_cert",
        group: ACCESS,
        at: Running("tls-client-cert-file", |c| SocketPath(&mut c.tls_replication_cert)),
        help: "PEM file with the certificate to show to the server that REPLICAOF names; otherwise --tls-cert",
        more: "",
    },
    Setting {
        name: "tls_replication_key",
        group: ACCESS,
        at: Running("tls-client-key-file", |c| SocketPath(&mut c.tls_replication_key)),
        help: "PEM file with the private key of the certificate that --tls-replication-cert names",
        more: "",
    },
    Setting {
        name: "tls_replication_name",
        group: ACCESS,
        at: Running("tls-replication-name", |c| Text(&mut c.tls_replication_name)),
        help: "Name in the certificate of the server that REPLICAOF names, if it is not the host given there",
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
        more: "Without a password: RSA with 2048, 3072 or 4096 bits, ECDSA P-256 or P-384, or Ed25519. It may be in \
               the file of `tls_cert`: then name that file twice.",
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
