//! The configuration of a node: plain data, defaults and validation.
//!
//! Everything is in [`Config`]. The builder, the node's flags, its file and its environment only fill it in.
//! [`Config::validate`] checks the values without looking at the machine; whether the machine supports them is checked
//! when the node starts. Text forms such as `all`, `0-3,6` and `4gb` are parsed here, once for all sources.

mod appearance;
mod budget;
mod hints;
pub(crate) mod migrations;
mod path;
mod protection;
pub(crate) mod settings;
mod system;
#[doc(hidden)]
pub mod table;
pub(crate) mod together;
mod transport;
mod units;
mod value;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

pub use appearance::ServerMode;
pub(crate) use budget::DISK_QUEUE;
pub use gridkv_cluster::map::ReplicationMode;
use gridkv_cluster::map::{MAX_COPIES, MAX_ZONE};
use gridkv_engine::Millis;
use gridkv_engine::backend::{Backend, DEFAULT_BACKEND, Registry, TIERED_NAMES};
pub use gridkv_engine::backend::{FILE_BACKEND, SCRATCH_BACKEND};
use gridkv_engine::collection::AllocatorPage;
use gridkv_engine::database::Database;
use gridkv_engine::evict::EvictionPolicy;
use gridkv_engine::hash::ShardCount;
use gridkv_engine::record::{MAX_KEY_LEN, MAX_VALUE_LEN};
use gridkv_engine::store::StoreConfig;
pub use gridkv_net::peer::LinkProtection;
pub use gridkv_net::ring::Io;
pub use gridkv_net::session::RedisVersion;
use gridkv_net::transport::{Tcp, TransportRegistry};
#[doc(hidden)]
pub use path::parse_path;
use subtle::ConstantTimeEq;
#[doc(hidden)]
pub use system::SystemMemory;
#[doc(hidden)]
pub use units::{format_size, parse_size};

use crate::error::{ConfigError, Error, StartError};

/// How long a client over its memory limit may read nothing before it is disconnected.
pub(crate) const PATIENCE_MS: Millis = 10_000;

/// The complete configuration of a node. Change fields freely; [`Config::validate`] checks them at the start.
#[derive(Clone, Debug)]
pub struct Config {
    /// Listening address for RESP clients; port 0 picks a free port, `None` disables them. Default: 127.0.0.1:7379.
    pub listen: Option<SocketAddr>,
    /// Listening address for the web page, `/metrics`, `/healthz` and `/readyz`; port 0 picks a free port, `None`
    /// disables them. Default: 127.0.0.1:9379.
    pub http: Option<SocketAddr>,
    /// Path of a Unix socket for RESP clients on this machine. They speak no TLS. Default: `None`.
    pub unixsocket: Option<PathBuf>,
    /// Permissions of that socket's file; whoever may write it may connect. Default: `0o700`.
    pub unixsocketperm: u32,
    /// First of the extra ports, one per core, on the address of `listen`. Clients of Redis Cluster are sent to
    /// the core that owns a key. 0 opens none. Default: 0.
    pub core_ports: u16,
    /// The address that such clients use, if it differs from the listening address. Default: `None`.
    pub advertise_client: Option<SocketAddr>,
    /// The host name to which clients of Redis Cluster and of Sentinel are sent, in place of an IP address. The node
    /// does not resolve it. Default: empty, for none.
    pub advertise_hostname: String,
    /// The version that `INFO`, `HELLO` and scripts report. It changes no command. Default: 8.4.0.
    pub redis_version: RedisVersion,
    /// The cores to run on. Default: half of the CPUs that the process may use. The others are for clients, or for
    /// the application.
    pub cores: CoreSet,
    /// Whether to pin cores that have a CPU to themselves. Default: true.
    pub pinned: bool,
    /// Whether a number of cores may exceed the number of CPUs. That is for tests, and makes a node slower.
    /// Default: false.
    pub oversubscribe: bool,
    /// The I/O driver. Default: io_uring where it works, otherwise `poll`.
    pub io: Io,
    /// Number of shards. Default: 256.
    pub shards: ShardCount,
    /// Rules that keep keys in one shard: see [`Builder::together`](crate::Builder::together). Default: none.
    pub together: String,
    /// Whether the node finds keys that are used together, and moves them to one shard. That changes
    /// [`CoreHandle::owns`](crate::CoreHandle::owns) while it runs. Default: false; `gridkv-node` has true.
    pub together_learning: bool,
    /// Seed of the key hash. Default: `None`, a new random seed at each start, so that nobody can choose keys that
    /// collide.
    pub seed: Option<u64>,
    /// Storage backend, by its name in [`Config::registry`]. Default: `memory-sharded`.
    pub backend: String,
    /// Data directory and fsync policy of a backend that is kept on disk, such as `file`; `None` for others.
    /// Default: `None`.
    pub data: Option<DataConfig>,
    /// How long files that a snapshot has replaced stay on disk, while there is room. A backup can go back that far.
    /// Default: one hour.
    pub keep_history: Duration,
    /// The available backends; an embedding application can add its own.
    pub registry: Registry,
    /// Limit in bytes for data, which all cores draw on. At the limit writes fail or entries are evicted.
    /// Default: 0, no limit.
    pub max_memory: u64,
    /// What `CONFIG SET cluster-maxmemory` has made the `max_memory` of all nodes. It is 0 at the start.
    #[doc(hidden)]
    pub cluster_max_memory: u64,
    /// The filter of the process's log, for `CONFIG`.
    #[doc(hidden)]
    pub log_level: String,
    /// How that changes. Default: it cannot.
    #[doc(hidden)]
    pub log_filter: Option<LogFilter>,
    /// Whether `max_memory` follows from a control group ([`Config::fit_into_group`]). Nobody has chosen such a limit,
    /// so it evicts no entry that was read from disk. Default: false.
    #[doc(hidden)]
    pub is_memory_automatic: bool,
    /// Bytes that each core may hold for other nodes: hints, queues of links, and answers that wait for the log.
    /// [`Config::fit_into_group`] sets it in a small group. Default: `None`, each of them has a fixed limit.
    #[doc(hidden)]
    pub memory_for_peers: Option<usize>,
    /// Which entries to evict at that limit; in force only if each shard has one copy. Default: none, writes fail.
    pub eviction: EvictionPolicy,
    /// Bytes of recent changes that each core keeps, for replicas that catch up and for the change feed. With
    /// `max_memory`, at most a 32nd of the core's part, or 1 MiB. Default: 16 MiB.
    pub backlog_size: usize,
    /// Bytes of each core's cache for hot keys of which this node has no copy. Reads at level `one` use it, and may
    /// then miss the writes through other nodes of the last 500 ms. Default: 0, which turns it off.
    pub hot_key_cache: usize,
    /// Whether this node's copies answer linearizable reads by themselves, under leases. Such reads rely on clocks
    /// that run within 10 % of real time and never stop, and writes wait for each copy with a lease. Default: no.
    pub read_leases: bool,
    /// Whether scans in a cluster cover all its keys, or the copies on this node. Default: [`ScanScope::Auto`].
    pub scan_scope: ScanScope,
    /// Whether `max_memory` limits the whole process as the operating system sees it: other memory then reduces
    /// the part for data. For a process that only runs a node; `gridkv-node` sets it. Default: false.
    #[doc(hidden)]
    pub is_whole_process: bool,
    /// Makes the allocator return idle memory to the system. Each core calls it for `MEMORY PURGE`, and when the
    /// process uses much more memory than its data. Default: does nothing, because most allocators return memory
    /// by themselves.
    #[doc(hidden)]
    pub give_memory_back: fn(),
    /// Lists the allocator's pages of the calling thread that are not full, so that a core can move its collections
    /// together. Default: lists none.
    #[doc(hidden)]
    pub pages_with_holes: fn() -> Vec<AllocatorPage>,
    /// Counts the allocations of the calling thread so far. Default: counts none.
    #[doc(hidden)]
    pub count_allocations: fn() -> u64,
    /// The program's commit for `INFO`: `0123abcd`, or `0123abcd-dirty`. It is no constant of this crate, because each
    /// commit would then compile the crate again. Default: empty, for an unknown commit.
    #[doc(hidden)]
    pub build_commit: &'static str,
    /// Each setting of the program that runs the node: its name, its value and where that is from. Default: none.
    #[doc(hidden)]
    pub origins: Vec<(&'static str, String, String)>,
    /// The name under which clients of Redis Sentinel ask for a node. With one, the ports for data answer
    /// `SENTINEL`, too. Default: empty, for `mymaster` wherever another setting turns Sentinel on.
    pub sentinel_name: String,
    /// Address of a port that is a Redis Sentinel and nothing else. With it, this node reports the role of a replica
    /// unless it is the one that Sentinel clients are sent to. It takes writes in any case. Default: `None`.
    pub sentinel_listen: Option<SocketAddr>,
    /// The address at which clients reach that port, if it differs from the listening address. Default: `None`.
    pub advertise_sentinel: Option<SocketAddr>,
    /// The password of that port. Default: it needs no login.
    pub sentinel_password: Option<Secret>,
    /// Which kind of Redis server clients see. Default: [`ServerMode::Inherited`].
    pub server_mode: ServerMode,
    /// What that default stands for. The node sets it at its start.
    #[doc(hidden)]
    pub inherited_mode: ServerMode,
    /// Password of the user `default`, which RESP clients must give (`AUTH`). Default: no password.
    pub requirepass: Option<Secret>,
    /// The user that the node logs in as at a server that it follows; empty for the default one.
    pub masteruser: String,
    /// The password for that server.
    pub masterauth: Option<Secret>,
    /// Whether the link to that server uses TLS. Default: false.
    pub tls_replication: bool,
    /// The authorities of that server's certificate: a PEM file. Default: `None`, those of the system.
    pub tls_replication_ca: Option<PathBuf>,
    /// The certificate that the node shows to that server: a PEM file. Default: `None`, [`Config::tls_cert`].
    pub tls_replication_cert: Option<PathBuf>,
    /// The private key of that certificate: a PEM file.
    pub tls_replication_key: Option<PathBuf>,
    /// The name in that server's certificate. Default: empty, the host that `REPLICAOF` names.
    pub tls_replication_name: String,
    /// The file with the secret of the cluster. All nodes have the same one; whoever has it is a node. Everything
    /// between nodes is then encrypted. Default: `None`.
    pub secret_file: Option<PathBuf>,
    /// Whether nodes without the secret are accepted, too: while a running cluster gets its first one. Default: no.
    pub peers: LinkProtection,
    /// Whether clients and browsers use TLS. Default: `None`, they may if there is a certificate or a secret to make
    /// one from.
    pub tls: Option<TlsMode>,
    /// The certificate that clients see, with those that lead to its authority: a PEM file. Default: `None`, made
    /// from the secret.
    pub tls_cert: Option<PathBuf>,
    /// The private key of that certificate: a PEM file.
    pub tls_key: Option<PathBuf>,
    /// More names and addresses for the certificate that is made from the secret. Default: none.
    pub tls_names: Vec<String>,
    /// Whether clients show a certificate, which then logs in the user whom it names. Default: `None`, they do not.
    pub tls_clients: Option<TlsMode>,
    /// The authorities that sign the certificates of clients: a PEM file. Default: `None`, that of the secret.
    pub tls_client_ca: Option<PathBuf>,
    /// Opens ports that other machines can reach although nothing protects them, and a peer port without a secret
    /// beside a password. Default: false.
    pub insecure: bool,
    /// The file of users, in Redis's format. Default: none; there is only `default`, who may do everything.
    pub aclfile: Option<PathBuf>,
    /// Refused commands and logins that each core keeps for `ACL LOG`. Default: 128.
    pub acllog_len: usize,
    /// Which changes of keys are published as keyspace notifications.
    pub notify_keyspace_events: gridkv_engine::events::KeyspaceEvents,
    /// Whether subscribers are told when messages for them may have been lost between nodes. Default: true.
    pub pubsub_disconnect_on_loss: bool,
    /// Most keys that each core remembers for `CLIENT TRACKING`; 0 = as many as fit.
    pub tracking_table_max_keys: usize,
    /// The CPU time after which a script is undone. Default: 5 s.
    pub script_time_limit: Duration,
    /// Limits on requests.
    pub limits: RequestLimits,
    /// How long an idle core polls before it sleeps, as long as that mostly finds work soon. Longer means lower
    /// latency after a pause, but more wasted CPU. Default: 50 µs.
    pub spin: Duration,
    /// `SLOWLOG` keeps commands that took at least this long; `None` keeps none. Default: 10 ms.
    pub slowlog_threshold: Option<Duration>,
    /// Commands that each core keeps for `SLOWLOG`. Default: 128.
    pub slowlog_len: usize,
    /// The dialect of a search without `DIALECT`, from 1 to 4. Default: 1.
    pub search_default_dialect: usize,
    /// `LATENCY` samples commands that took at least this long; 0 samples none. Default: 0.
    pub latency_monitor_threshold: Duration,
    /// Name of the process's allocator in `INFO` (`mem_allocator`). Default: `libc`.
    pub allocator: &'static str,
    /// Names the threads `<name>-<core>`. Linux shows the first 15 bytes. Default: `gridkv`.
    pub thread_name: String,
    /// The node's part in a cluster; `None` if it stands alone. Default: `None`.
    pub cluster: Option<ClusterConfig>,
    /// What carries the links to nodes that have chosen the same, by its name in `transports`. Default: `tcp`.
    pub peer_transport: String,
    /// The transports to choose from. Default: `tcp`, and `quic` with the feature of that name.
    pub transports: TransportRegistry,
    /// The first of the UDP ports of QUIC, one for each core. Default: 0, any free ones.
    pub quic_ports: u16,
    /// The shortest wait before TCP sends a lost packet of a link again; zero leaves the kernel's. Default: 20 ms.
    pub peer_tcp_min_rto: Duration,
}

/// The filter of the log of a program that runs a node.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct LogFilter {
    /// Says what is wrong with a level.
    pub check: fn(&str) -> Result<(), String>,
    /// Makes a checked level the present one.
    pub set: fn(&str),
}

/// How data is kept on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataConfig {
    /// The directory; no other node may use it. Created if missing.
    pub dir: PathBuf,
    /// What a power failure may lose.
    pub fsync: Fsync,
    /// Backups that the node makes by itself, if any.
    pub backups: Option<BackupSchedule>,
}

/// When a node makes backups by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupSchedule {
    /// Time between two backups.
    pub every: Duration,
    /// How many are kept; older ones are removed.
    pub kept: usize,
}

/// When written data is synced to the disk. This matters only if the machine loses power or its kernel crashes. A
/// process that ends or is killed never loses anything that it has acknowledged.
///
/// ```text
///   always   before each reply: no acknowledged write is lost. This is the default
///   5s       at this interval, in the background: writes since then may be lost (each core keeps a prefix)
///   never    when the operating system decides, usually after half a minute
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fsync {
    /// Before the reply.
    #[default]
    Always,
    /// At this interval.
    Every(Duration),
    /// When the operating system decides.
    Never,
}

/// Whether clients use TLS, on the ports for Redis clients and for HTTP; or whether they show a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// They cannot.
    Off,
    /// Each client chooses: the first byte that it sends tells.
    Optional,
    /// They must. Only `/healthz` and `/readyz` are answered without.
    Required,
}

/// The node's part in a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// Listening address for other nodes: peer links over TCP and gossip over UDP, on the same port; port 0 picks
    /// a free port. Default: 127.0.0.1:7380.
    pub peer_listen: SocketAddr,
    /// Whether the node listens there. If not, it is a cluster of one that nobody can join, as `gridkv-node` is by
    /// default. Default: true.
    #[doc(hidden)]
    pub has_peer_port: bool,
    /// The address that other nodes use, if it differs from the listening address, as behind NAT. Without it a node on
    /// 0.0.0.0 or `[::]` takes the address of its machine that reaches a seed.
    pub advertise: Option<SocketAddr>,
    /// Peer addresses (`host:port`) of the cluster to join. Names are resolved until the node is a member. Without
    /// seeds the node founds a cluster, unless its directory remembers one.
    pub seeds: Vec<String>,
    /// The number of instances that will be started. All have this number and the same seeds, which may include
    /// their own address. While none of them knows a cluster, one founds it as soon as more than half see each
    /// other. Default: 0, the node only joins.
    pub expect_nodes: u16,
    /// The zone of the node; copies of a shard are spread over zones. Default: none.
    pub zone: String,
    /// The node's share of the shards, relative to other nodes. Default: 100.
    pub weight: u16,
    /// Copies of each shard; only the founder's value counts. Default: 3.
    pub replicas: u8,
    /// Copies that must hold a write before it is acknowledged. Default: 2.
    pub write_quorum: u8,
    /// Replicas that answer a read. Default: 2.
    pub read_quorum: u8,
    /// How the copies are kept equal; only the founder's value counts. [`ReplicationMode::Log`] needs a backend in
    /// memory. Default: none, the founder chooses, and logs why.
    pub replication: Option<ReplicationMode>,
    /// Whether one node orders all pipelines and transactions; the first choice in a cluster counts. Default: none,
    /// which is yes if the quorums are majorities.
    pub sequence: Option<bool>,
    /// Where the node keeps its identity, its promises as a voter and the last map. Without a directory, every
    /// start is a new node, and the vote of a dead voter is lost. Default: none.
    pub dir: Option<PathBuf>,
    /// How long an operation may take before it fails. Default: 1 s.
    pub timeout: Duration,
    /// How long a node may be away before its copies are recreated elsewhere. Default: 30 s.
    pub replace_after: Duration,
    /// A node gives up its primaries if it lastingly answers so much later than the others, and three times as late.
    /// With 0 none does. Default: 50 ms.
    pub slow_after: Duration,
    /// How long a stopping node goes on while other nodes need its copies. After that it stops, and the cluster
    /// loses this data. With 0 it does not wait. Default: 60 s.
    pub shutdown_timeout: Duration,
}

impl Default for ClusterConfig {
    fn default() -> ClusterConfig {
        ClusterConfig {
            peer_listen: SocketAddr::from(([127, 0, 0, 1], 7380)),
            has_peer_port: true,
            advertise: None,
            seeds: Vec::new(),
            expect_nodes: 0,
            zone: String::new(),
            weight: 100,
            replicas: 3,
            write_quorum: 2,
            read_quorum: 2,
            replication: None,
            sequence: None,
            dir: None,
            timeout: Duration::from_secs(1),
            replace_after: Duration::from_secs(30),
            slow_after: Duration::from_millis(50),
            shutdown_timeout: Duration::from_secs(60),
        }
    }
}

/// Limits on requests. Exceeding each one has its own error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// Longest key in bytes. Default and maximum: 65 535.
    pub max_key: usize,
    /// How many databases clients may select, up to 255. A cluster has the highest of its nodes. Default: 16.
    pub databases: usize,
    /// Longest value in bytes. Default and maximum: 512 MiB, in a cluster 64 MiB.
    pub max_value: usize,
    /// Arguments of a command, including its name. Default: 1 048 576.
    pub max_args: usize,
    /// Bytes of incomplete and waiting requests per connection; beyond it the connection is closed. Default: 1 GiB.
    pub query_buffer: usize,
    /// Bytes of unread replies. Above it the client's further requests wait, as long as they take fewer bytes than
    /// the replies. Default: 1 MiB.
    pub output_high_water: usize,
    /// Bytes held for a client that writes and does not read: replies and waiting requests. Above it the socket is
    /// not read. The client is disconnected after ten seconds in which it reads nothing. Default: 64 MiB.
    pub client_output_buffer_limit: usize,
    /// Bytes of unread messages above which a subscriber is disconnected; 0 means no limit. Default: 32 MiB.
    pub pubsub_hard_limit: usize,
    /// The same, if it has more for longer than `pubsub_soft_time`. Default: 8 MiB.
    pub pubsub_soft_limit: usize,
    /// Default: 60 s.
    pub pubsub_soft_time: Duration,
    /// The silence of a client after which TCP probes whether it is still there; 0 means never. Default: 300 s.
    pub tcp_keepalive: Duration,
    /// Bytes of requests, transactions and replies of all clients together. A request without room waits, or is refused
    /// without effect. Default: 2 GiB.
    pub maxmemory_clients: usize,
    /// Requests of a connection that may wait for other cores at once. Above it the connection is not read.
    /// Default: 512.
    pub max_pending: usize,
    /// Commands between `MULTI` and `EXEC`. Default: 1 048 576.
    pub multi_queue: usize,
    /// Client connections on all cores; further ones get an error and are closed. Lowered at the start, with a
    /// warning, if the limit on open files is too low. Default: 10 000.
    pub max_connections: u32,
    /// How long a client may be idle before it is disconnected; 0 means no limit. Default: 0.
    pub timeout: Duration,
    /// Whether each request of a connection takes effect only after all earlier ones, whatever its keys.
    /// Default: [`PipelineOrder::Auto`].
    pub pipeline_order: PipelineOrder,
    /// Whether a request that cannot run as one step is refused, instead of running in parts. It has no effect with
    /// `loose` or in the leaderless mode. Default: yes.
    pub refuse_parts: bool,
    /// Whether a connection stays on the core that has accepted it. Default: no.
    pub pin_connections: bool,
}

/// Whether the commands of a Redis client take effect in the order in which it has sent them, whatever their keys.
/// `CLIENT ORDERED` chooses for one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PipelineOrder {
    /// `On`, except in a leaderless cluster of several nodes.
    #[default]
    Auto,
    /// They do. On a single node, or with a sequencer, the plain commands that arrive together also run without a gap.
    On,
    /// Only the commands for one key do.
    Off,
}

impl Default for RequestLimits {
    fn default() -> RequestLimits {
        RequestLimits {
            max_key: MAX_KEY_LEN,
            databases: Database::COUNT,
            max_value: MAX_VALUE_LEN,
            max_args: 1 << 20,
            query_buffer: 1 << 30,
            output_high_water: 1 << 20,
            client_output_buffer_limit: 64 << 20,
            pubsub_hard_limit: 32 << 20,
            pubsub_soft_limit: 8 << 20,
            pubsub_soft_time: Duration::from_secs(60),
            tcp_keepalive: gridkv_net::ring::KEEPALIVE_AFTER,
            maxmemory_clients: 2 << 30,
            max_pending: 512,
            multi_queue: 1 << 20,
            max_connections: 10_000,
            timeout: Duration::ZERO,
            pipeline_order: PipelineOrder::Auto,
            refuse_parts: true,
            pin_connections: false,
        }
    }
}

/// Most instances that can found a cluster together.
const MAX_EXPECTED: u16 = 1000;
/// Name for the default backend with `allkeys-lfu`.
const CACHE: &str = "cache";
/// Backends that keep nothing on disk.
const BUILT_IN: &[&str] = &[DEFAULT_BACKEND, "memory", "memory-single", CACHE];
/// Longest value in a cluster: with its key and the heads of all layers it must fit into one frame of a link.
pub(crate) const MAX_REPLICATED_VALUE: usize = 64 << 20;
/// Bytes that a request may need besides its longest key and value: framing, the command's name, options.
pub(crate) const REQUEST_OVERHEAD: usize = 1024;

/// Which keys of a cluster `SCAN`, `KEYS`, `DBSIZE`, `RANDOMKEY` and [`GridKv::scan`](crate::GridKv::scan) cover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScanScope {
    /// `Cluster`. But an address for clients of Redis Cluster covers its slots, and a node that has only inherited
    /// [`ServerMode::Auto`] takes `Node` if its cluster is leaderless or has one copy of each shard.
    #[default]
    Auto,
    /// All keys, each once.
    Cluster,
    /// The copies on this node, which may lag. No other node is asked.
    Node,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            listen: Some(SocketAddr::from(([127, 0, 0, 1], 7379))),
            http: Some(SocketAddr::from(([127, 0, 0, 1], 9379))),
            unixsocket: None,
            unixsocketperm: 0o700,
            core_ports: 0,
            advertise_client: None,
            advertise_hostname: String::new(),
            redis_version: RedisVersion::default(),
            cores: CoreSet::Half,
            pinned: true,
            oversubscribe: false,
            io: Io::Auto,
            together: String::new(),
            together_learning: false,
            shards: ShardCount::DEFAULT,
            seed: None,
            backend: DEFAULT_BACKEND.to_owned(),
            data: None,
            keep_history: Duration::from_secs(3600),
            registry: Registry::default(),
            max_memory: 0,
            cluster_max_memory: 0,
            log_level: "info".to_owned(),
            log_filter: None,
            is_memory_automatic: false,
            memory_for_peers: None,
            eviction: EvictionPolicy::NoEviction,
            backlog_size: 16 << 20,
            hot_key_cache: 0,
            read_leases: false,
            scan_scope: ScanScope::Auto,
            is_whole_process: false,
            give_memory_back: || {},
            pages_with_holes: Vec::new,
            count_allocations: || 0,
            build_commit: "",
            origins: Vec::new(),
            sentinel_name: String::new(),
            sentinel_listen: None,
            advertise_sentinel: None,
            sentinel_password: None,
            server_mode: ServerMode::Inherited,
            inherited_mode: ServerMode::Standalone,
            requirepass: None,
            masteruser: String::new(),
            masterauth: None,
            tls_replication: false,
            tls_replication_ca: None,
            tls_replication_cert: None,
            tls_replication_key: None,
            tls_replication_name: String::new(),
            secret_file: None,
            peers: LinkProtection::Secure,
            tls: None,
            tls_cert: None,
            tls_key: None,
            tls_names: Vec::new(),
            tls_clients: None,
            tls_client_ca: None,
            insecure: false,
            aclfile: None,
            acllog_len: 128,
            notify_keyspace_events: Default::default(),
            pubsub_disconnect_on_loss: true,
            tracking_table_max_keys: 1_000_000,
            script_time_limit: Duration::from_secs(5),
            limits: RequestLimits::default(),
            spin: Duration::from_micros(50),
            slowlog_threshold: Some(Duration::from_millis(10)),
            slowlog_len: 128,
            search_default_dialect: 1,
            latency_monitor_threshold: Duration::ZERO,
            allocator: "libc",
            thread_name: "gridkv".to_owned(),
            cluster: None,
            peer_transport: Tcp::NAME.to_owned(),
            transports: TransportRegistry::default(),
            quic_ports: 0,
            peer_tcp_min_rto: Tcp::MIN_RTO,
        }
    }
}

impl Config {
    /// Checks every setting that does not depend on the machine.
    ///
    /// # Errors
    /// [`Error::Config`] about the first invalid setting.
    pub fn validate(&self) -> Result<(), Error> {
        if self.cluster_max_memory != 0 {
            let error = ConfigError::new("cluster_maxmemory", "it is for a cluster that runs");
            return Err(error
                .with_hint("give each node `maxmemory`, or send `CONFIG SET cluster-maxmemory` later")
                .into());
        }
        Ok(self.validate_settings()?)
    }

    fn validate_settings(&self) -> Result<(), ConfigError> {
        if let (Some(listen), Some(http)) = (self.listen, self.http)
            && listen == http
            && listen.port() != 0
        {
            return Err(ConfigError::new("http", format!("`listen` already uses {http}"))
                .with_hint("give `listen` and `http` different ports"));
        }
        if self.is_cache() && self.max_memory == 0 {
            let problem = "the backend `cache` needs a memory limit: without one it never evicts";
            return Err(ConfigError::new("maxmemory", problem).with_hint("for example `4gb`"));
        }
        if !self.is_cache() && !self.registry.names().any(|name| name == self.backend) {
            let names: Vec<&str> = self.registry.names().chain([CACHE]).collect();
            return Err(ConfigError::new("backend", format!("there is no backend {:?}", self.backend))
                .with_hint(format!("the backends are {}", names.join(", "))));
        }
        self.validate_data()?;
        self.validate_together()?;
        if (1..MIN_MEMORY).contains(&self.max_memory) {
            return Err(ConfigError::new(
                "maxmemory",
                format!("{} leaves no room for data", format_size(self.max_memory)),
            )
            .with_hint(format!("0 means no limit; otherwise at least {}", format_size(MIN_MEMORY))));
        }
        self.validate_client_addresses()?;
        self.validate_appearance()?;
        if self.requirepass.as_ref().is_some_and(|password| password.0.is_empty()) {
            return Err(ConfigError::new("requirepass", "an empty password protects nothing")
                .with_hint("choose a password, or leave the setting out to ask for none"));
        }
        if let Some(cluster) = &self.cluster {
            cluster.validate()?;
            for (whose, addr) in [("RESP clients", self.listen), ("the pages over HTTP", self.http)] {
                if let Some(peer) = self.peer_port().filter(|peer| addr == Some(*peer) && peer.port() != 0) {
                    return Err(ConfigError::new("peer_listen", format!("{peer} is already the address of {whose}"))
                        .with_hint("choose another port for one of them"));
                }
            }
        }
        self.validate_tls()?;
        self.validate_transport()?;
        self.validate_protection()?;
        if !(64 << 10..=512 << 20).contains(&self.backlog_size) {
            let problem = format!("{} is not between 64kb and 512mb", format_size(self.backlog_size as u64));
            return Err(ConfigError::new("backlog_size", problem));
        }
        if self.hot_key_cache != 0 && !(64 << 10..=64 << 20).contains(&self.hot_key_cache) {
            let problem = format!("{} is neither 0 nor between 64kb and 64mb", format_size(self.hot_key_cache as u64));
            return Err(ConfigError::new("hot_key_cache", problem));
        }
        self.limits.validate()
    }

    /// Whether clients can use TLS.
    pub fn tls_mode(&self) -> TlsMode {
        let has_certificate = self.tls_cert.is_some() || self.secret_file.is_some();
        let default = match self.client_certificates() {
            TlsMode::Required => TlsMode::Required,
            _ if has_certificate => TlsMode::Optional,
            _ => TlsMode::Off,
        };
        self.tls.unwrap_or(default)
    }

    /// Whether clients show certificates.
    pub fn client_certificates(&self) -> TlsMode {
        self.tls_clients.unwrap_or(TlsMode::Off)
    }

    fn validate_client_certificates(&self) -> Result<(), ConfigError> {
        let clients = self.client_certificates();
        let wrong = |problem: &str, hint: &'static str| Err(ConfigError::new("tls_clients", problem).with_hint(hint));
        match self.tls_mode() {
            _ if clients == TlsMode::Off && self.tls_client_ca.is_none() => Ok(()),
            _ if clients == TlsMode::Off => {
                wrong("no client is asked for a certificate of `tls_client_ca`", "set it to `optional` or `required`")
            }
            _ if self.tls_client_ca.is_none() && self.secret_file.is_none() => wrong(
                "nobody signs the certificates of clients",
                "set `tls_client_ca` to the PEM file of your authority, or `secret_file`: then `gridkv-node secret client` \
                 makes them",
            ),
            TlsMode::Required => Ok(()),
            TlsMode::Optional if clients == TlsMode::Optional => Ok(()),
            _ => wrong("clients without TLS show no certificate", "leave `tls` out, or set it to `required`"),
        }
    }

    fn validate_tls(&self) -> Result<(), ConfigError> {
        if self.peers == LinkProtection::Either && self.secret_file.is_none() {
            return Err(ConfigError::new("peers", "`either` is for nodes that have a secret")
                .with_hint("set `secret_file`, or leave `peers` out"));
        }
        if self.tls_cert.is_some() != self.tls_key.is_some() {
            let (missing, given) =
                if self.tls_cert.is_some() { ("tls_key", "tls_cert") } else { ("tls_cert", "tls_key") };
            return Err(ConfigError::new(missing, format!("`{given}` is given without it"))
                .with_hint("give both PEM files: the certificate, and its private key; they may be the same file"));
        }
        if self.tls_mode() != TlsMode::Off && self.tls_cert.is_none() && self.secret_file.is_none() {
            return Err(ConfigError::new("tls", "there is no certificate to show to clients").with_hint(
                "set `tls_cert` and `tls_key`, or `secret_file`: then the node makes a certificate for itself",
            ));
        }
        self.validate_client_certificates()
    }

    fn validate_client_addresses(&self) -> Result<(), ConfigError> {
        if let Some(addr) = self.advertise_client.filter(|addr| addr.ip().is_unspecified() || addr.port() == 0) {
            return Err(ConfigError::new("advertise_client", format!("{addr} is not an address to connect to"))
                .with_hint("give the address and port at which clients reach this node"));
        }
        if self.unixsocketperm > 0o777 {
            let problem = format!("{:o} is not a set of permissions", self.unixsocketperm);
            return Err(
                ConfigError::new("unixsocketperm", problem).with_hint("write three octal digits, such as `770`")
            );
        }
        if self.core_ports == 0 {
            return Ok(());
        }
        let Some(listen) = self.listen else {
            return Err(ConfigError::new("core_ports", "no clients are served")
                .with_hint("set `listen` too: the cores listen on its address"));
        };
        if self.peer_port().is_none() && self.advertise_client.is_none() && listen.ip().is_unspecified() {
            return Err(ConfigError::new(
                "core_ports",
                format!("Redis Cluster clients cannot connect to {}", listen.ip()),
            )
            .with_hint("set `advertise_client` to the address at which clients reach this node"));
        }
        Ok(())
    }

    /// The listening address of each of `cores` cores; empty if [`Config::core_ports`] is 0.
    ///
    /// # Errors
    /// There are too few ports, or the node already uses one of them (`taken`).
    pub(crate) fn core_addresses(&self, cores: usize, taken: &[SocketAddr]) -> Result<Vec<SocketAddr>, ConfigError> {
        let (Some(listen), first @ 1..) = (self.listen, self.core_ports) else { return Ok(Vec::new()) };
        let ports = usize::from(first)..usize::from(first) + cores;
        let problem = if ports.end > usize::from(u16::MAX) + 1 {
            format!("{cores} cores need ports from {first} on, and the last port is 65535")
        } else if let Some(addr) = taken.iter().find(|addr| ports.contains(&usize::from(addr.port()))) {
            format!("{cores} cores need the ports {first} to {}, but this node already uses {addr}", ports.end - 1)
        } else {
            return Ok(ports.map(|port| SocketAddr::new(listen.ip(), port as u16)).collect());
        };
        Err(ConfigError::new("core_ports", problem).with_hint("choose a range of free ports"))
    }

    fn validate_data(&self) -> Result<(), ConfigError> {
        let wants_log = self.cluster.as_ref().is_some_and(|cluster| cluster.replication == Some(ReplicationMode::Log));
        let is_scratch = self.backend == SCRATCH_BACKEND;
        if wants_log && is_scratch {
            let problem = format!("`log` does not support the backend `{}`", self.backend);
            return Err(ConfigError::new("replication", problem)
                .with_hint("choose `leaderless` to keep this backend, or the backend `tiered`"));
        }
        let is_leaderless = |of: &ClusterConfig| is_scratch || of.replication == Some(ReplicationMode::Leaderless);
        match &self.data {
            None if is_on_disk(&self.backend) => {
                Err(ConfigError::new("dir", format!("the backend `{}` needs a directory", self.backend))
                    .with_hint("set `dir` to a directory that no other node uses"))
            }
            Some(_) if !is_on_disk(&self.backend) && BUILT_IN.contains(&self.backend.as_str()) => {
                Err(ConfigError::new("fsync", format!("the backend {:?} keeps nothing on disk", self.backend))
                    .with_hint("choose the backend `file`"))
            }
            Some(_) if self.cluster.as_ref().is_some_and(|cluster| cluster.replicas > 1 && is_leaderless(cluster)) => {
                let problem = format!("`{}` does not work with several leaderless copies", self.backend);
                Err(ConfigError::new("backend", problem).with_hint(
                    "choose `file` or `tiered` and leave `replication` out; or set `replicas` to 1, or `peer_listen` \
                     to `none`",
                ))
            }
            Some(_) if self.cluster.as_ref().is_some_and(|cluster| cluster.dir.is_none()) => {
                Err(ConfigError::new("dir", "a node with data on disk must keep its identity in its cluster, too")
                    .with_hint("set `dir` to a directory that no other node uses"))
            }
            Some(_) if self.is_tiered() && self.max_memory == 0 => {
                let why = "needs a memory limit: without one no value goes to disk";
                Err(ConfigError::new("maxmemory", format!("the backend `{}` {why}", self.backend))
                    .with_hint("for example `4gb`"))
            }
            Some(DataConfig { fsync: Fsync::Every(interval), .. })
                if !(Duration::from_millis(100)..=Duration::from_secs(3600)).contains(interval) =>
            {
                Err(ConfigError::new("fsync", format!("{interval:?} is not between 100ms and 1h"))
                    .with_hint("for example `1s`; or `always`, or `never`"))
            }
            _ => Ok(()),
        }
    }

    /// Checks a number of shards.
    ///
    /// # Errors
    /// Unless it is a power of two from 32 to 16384.
    pub fn shard_count(count: u32) -> Result<ShardCount, ConfigError> {
        ShardCount::new(count).ok_or_else(|| {
            let near = count.clamp(32, 16384).next_power_of_two();
            ConfigError::new("shards", format!("{count} is not a power of two from 32 to 16384"))
                .with_hint(format!("for example {near}; it cannot change while the data exists"))
        })
    }

    /// The longest value that the node can hold, regardless of its limits.
    pub(crate) fn longest_value(&self) -> usize {
        if self.cluster.is_some() { MAX_REPLICATED_VALUE } else { MAX_VALUE_LEN }
    }

    /// Where the node listens for other nodes, if it does.
    pub(crate) fn peer_port(&self) -> Option<SocketAddr> {
        self.cluster.as_ref().filter(|cluster| cluster.has_peer_port).map(|cluster| cluster.peer_listen)
    }

    /// Whether RESP clients can connect.
    pub(crate) fn serves_clients(&self) -> bool {
        self.listen.is_some() || self.unixsocket.is_some()
    }

    /// Whether the cores have sockets, or read values from disk.
    pub(crate) fn needs_ring(&self) -> bool {
        self.serves_clients() || self.http.is_some() || self.cluster.is_some() || self.is_tiered()
    }

    /// Whether the backend keeps only a part of the values in memory.
    pub(crate) fn is_tiered(&self) -> bool {
        TIERED_NAMES.contains(&self.backend.as_str())
    }

    /// Whether `backend` is the short name for the default backend with an eviction policy.
    fn is_cache(&self) -> bool {
        self.backend == CACHE && !self.registry.names().any(|name| name == CACHE)
    }

    /// Derives settings from others: lowers the limit on values to what the node can hold, and resolves the backend
    /// name `cache`. Every node does this at its start; call it in a program that shows the settings before.
    #[doc(hidden)]
    pub fn complete(&mut self) {
        self.limits.max_value = self.limits.max_value.min(self.longest_value());
        // Without a memory limit it stays `cache`, which `validate` refuses.
        if self.is_cache() && self.max_memory > 0 {
            self.backend = DEFAULT_BACKEND.to_owned();
            if self.eviction == EvictionPolicy::NoEviction {
                self.eviction = EvictionPolicy::AllkeysLfu;
            }
        }
    }

    pub(crate) fn latency_threshold(&self) -> Option<Duration> {
        Some(self.latency_monitor_threshold).filter(|least| !least.is_zero())
    }

    /// Chooses the cores, as [`CoreSet::choose`] does.
    pub(crate) fn choose_cores(
        &self,
        online: &[usize],
        allowed: &[usize],
        granted: usize,
    ) -> Result<Vec<Option<usize>>, StartError> {
        if let (CoreSet::Count(wanted), true) = (&self.cores, self.oversubscribe) {
            let shards = u32::from(self.shards.get());
            let fits = *wanted <= shards as usize;
            return fits.then(|| vec![None; *wanted]).ok_or(StartError::TooFewShards { cores: *wanted, shards });
        }
        let shares = self.cores == CoreSet::Half && !self.is_whole_process;
        let granted = if shares { granted.div_ceil(2) } else { granted };
        let mut cpus = self.cores.choose(online, allowed, granted)?;
        if !self.pinned {
            cpus.fill(None);
        }
        Ok(cpus)
    }

    /// Creates one core's instance of the backend.
    pub(crate) fn new_backend(&self, store: &StoreConfig) -> Result<Box<dyn Backend>, Error> {
        self.registry
            .make(&self.backend, &store.backend())
            .map_err(|error| StartError::Backend { name: self.backend.clone(), cause: error.to_string() }.into())
    }
}

/// Whether a backend of that name keeps data in a directory.
#[doc(hidden)]
pub fn is_on_disk(backend: &str) -> bool {
    backend == FILE_BACKEND || TIERED_NAMES.contains(&backend)
}

impl ClusterConfig {
    fn validate(&self) -> Result<(), ConfigError> {
        for seed in &self.seeds {
            let parts = seed.rsplit_once(':');
            let good = |(host, port): (&str, &str)| {
                let bracketed = host.starts_with('[') && host.ends_with(']');
                !host.is_empty() && (bracketed || !host.contains(':')) && port.parse::<u16>().is_ok_and(|port| port > 0)
            };
            if !parts.is_some_and(good) {
                return Err(ConfigError::new("seed", format!("{seed:?} is not a host and port"))
                    .with_hint("write a peer address such as `node1.example:7380` or `[::1]:7380`"));
            }
        }
        if self.expect_nodes > MAX_EXPECTED {
            let problem = format!("{} is more than {MAX_EXPECTED}", self.expect_nodes);
            return Err(ConfigError::new("expect_nodes", problem).with_hint("give the number of nodes that you start"));
        }
        if self.expect_nodes > 0 && self.seeds.is_empty() {
            let problem = format!(
                "{} nodes are expected, but without a seed this node cannot find the others",
                self.expect_nodes
            );
            return Err(ConfigError::new("expect_nodes", problem).with_hint(
                "set `seed` on all nodes to the peer addresses of all, or to one name that resolves to them",
            ));
        }
        if let Some(addr) = self.advertise.filter(|addr| addr.ip().is_unspecified() || addr.port() == 0) {
            return Err(ConfigError::new("advertise", format!("{addr} is not an address to connect to"))
                .with_hint("give the address and port at which other nodes reach this one"));
        }
        if self.zone.len() > MAX_ZONE {
            return Err(ConfigError::new("zone", format!("{:?} is longer than {MAX_ZONE} bytes", self.zone)));
        }
        if self.weight == 0 {
            return Err(ConfigError::new("weight", "with 0 the node would get no shards")
                .with_hint("100 is normal; to empty a node, use `gridkv-node admin drain`"));
        }
        if !(1..=MAX_COPIES).contains(&usize::from(self.replicas)) {
            return Err(ConfigError::new("replicas", format!("{} is not between 1 and {MAX_COPIES}", self.replicas))
                .with_hint("3 copies survive the loss of one node, 5 the loss of two"));
        }
        for (setting, quorum) in [("write_quorum", self.write_quorum), ("read_quorum", self.read_quorum)] {
            if !(1..=self.replicas).contains(&quorum) {
                let problem = format!("{quorum} is not between 1 and {}, the number of replicas", self.replicas);
                return Err(
                    ConfigError::new(setting, problem).with_hint(format!("a majority is {}", self.replicas / 2 + 1))
                );
            }
        }
        if !(Duration::from_millis(1)..=Duration::from_secs(60)).contains(&self.timeout) {
            return Err(ConfigError::new("cluster_timeout", format!("{:?} is not between 1ms and 60s", self.timeout))
                .with_hint("for example `1s`"));
        }
        if self.replace_after < Duration::from_secs(1) {
            let problem =
                format!("{:?} is too short: it takes longer to notice that a node is away", self.replace_after);
            return Err(ConfigError::new("replace_after", problem).with_hint("use at least `1s`; the default is `30s`"));
        }
        Ok(())
    }

    /// A warning for the log about settings that are allowed but probably not wanted.
    pub fn warning(&self) -> Option<String> {
        let (n, w, r) = (self.replicas, self.write_quorum, self.read_quorum);
        (u16::from(w) + u16::from(r) <= u16::from(n)).then(|| {
            format!(
                "reads may miss acknowledged writes: write_quorum {w} + read_quorum {r} is not more than {n} replicas"
            )
        })
    }
}

impl RequestLimits {
    fn validate(&self) -> Result<(), ConfigError> {
        let within = |setting, value: usize, least: usize, most: usize| {
            if (least..=most).contains(&value) {
                return Ok(());
            }
            Err(ConfigError::new(setting, format!("{value} is not between {least} and {most}")))
        };
        // Linux takes no more.
        within("tcp_keepalive", usize::try_from(self.tcp_keepalive.as_secs()).unwrap_or(usize::MAX), 0, 32_767)?;
        within("max_key", self.max_key, 1, MAX_KEY_LEN)?;
        within("databases", self.databases, 1, Database::MOST)?;
        within("max_value", self.max_value, 1, MAX_VALUE_LEN)?;
        within("max_args", self.max_args, 16, i32::MAX as usize)?;
        within("output_high_water", self.output_high_water, 16 << 10, 1 << 32)?;
        within("client_output_buffer_limit", self.client_output_buffer_limit, 64 << 10, 1 << 30)?;
        within("maxmemory_clients", self.maxmemory_clients, 1 << 20, 1 << 40)?;
        within("max_pending", self.max_pending, 1, 1 << 20)?;
        within("multi_queue", self.multi_queue, 1, 1 << 24)?;
        within("max_connections", self.max_connections as usize, 1, 1 << 20)?;
        within("query_buffer", self.query_buffer, 1, u32::MAX as usize)?;
        let least = self.max_key + self.max_value + REQUEST_OVERHEAD;
        if self.query_buffer < least {
            return Err(ConfigError::new(
                "query_buffer",
                format!(
                    "{} is too small for a SET with the longest key and value",
                    format_size(self.query_buffer as u64)
                ),
            )
            .with_hint(format!("use at least {least} bytes, or lower `max_value`")));
        }
        Ok(())
    }
}

/// The lowest memory limit: every core must get a part above zero.
const MIN_MEMORY: u64 = 1 << 20;

/// A password. It is never shown, and compared in constant time.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a password.
    pub fn new(password: impl Into<String>) -> Secret {
        Secret(password.into())
    }

    /// Whether `given` is the password. The time depends only on the length of `given`.
    pub fn matches(&self, given: &[u8]) -> bool {
        let known = self.0.as_bytes();
        // If the lengths differ, `given` is compared with itself, so that the time does not tell the password's length.
        let same_length = known.len() == given.len();
        let against = if same_length { known } else { given };
        bool::from(against.ct_eq(given)) & same_length
    }

    /// The password.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The cores that a node runs on, as in `--cores`.
///
/// ```text
///   half       half of the CPUs that the process may use       0-3,6    exactly these
///   all        all of these CPUs                               @3, 3-3  exactly core 3
///   2          this many
/// ```
///
/// With `all` or a list, each thread is pinned to a CPU that the node has to itself. Otherwise the kernel moves
/// threads to free CPUs, among clients, the application and other nodes.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub enum CoreSet {
    /// Half of the CPUs that the process may use, rounded up, but no more than the quota of its control group. A
    /// process that only runs a node ([`Config::is_whole_process`]) may use the whole quota; beside an
    /// application, the node takes half of it.
    #[default]
    Half,
    /// Every CPU that the process may use, but no more than its quota.
    All,
    /// This many CPUs.
    Count(usize),
    /// These CPUs, by their kernel numbers; ascending, each once.
    List(Vec<usize>),
}

/// Higher core numbers are typing errors. This also limits how far a range can expand.
const MAX_CORE: usize = 4095;

impl CoreSet {
    /// Chooses the cores of a node, and for each core the CPU to pin it to, if any. The node may use the `allowed`
    /// CPUs of the `online` ones, both ascending, and the time of `granted` CPUs.
    pub(crate) fn choose(
        &self,
        online: &[usize],
        allowed: &[usize],
        granted: usize,
    ) -> Result<Vec<Option<usize>>, StartError> {
        let pinned = |cpus: &[usize]| cpus.iter().copied().map(Some).collect();
        match self {
            CoreSet::Half => Ok(vec![None; allowed.len().div_ceil(2).min(granted).max(1)]),
            // Nobody knows which CPUs the quota's time will be spent on.
            CoreSet::All if granted < allowed.len() => Ok(vec![None; granted.max(1)]),
            CoreSet::All => Ok(pinned(allowed)),
            CoreSet::Count(wanted) if *wanted > allowed.len() => Err(StartError::TooFewCores {
                wanted: *wanted,
                available: allowed.len(),
                allowed: format_ranges(allowed),
            }),
            CoreSet::Count(wanted) => Ok(vec![None; *wanted]),
            CoreSet::List(cores) => {
                for &core in cores {
                    if !online.contains(&core) {
                        return Err(StartError::NoSuchCore { core, online: format_ranges(online) });
                    }
                    if !allowed.contains(&core) {
                        return Err(StartError::CoreForbidden { core, allowed: format_ranges(allowed) });
                    }
                }
                Ok(pinned(cores))
            }
        }
    }
}

impl FromStr for CoreSet {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<CoreSet, ConfigError> {
        let text = text.trim();
        let wrong = |problem: String| {
            ConfigError::new("cores", problem).with_hint(
                "write `half`, `all`, a count such as `2`, or a list such as `0-3,6`; one core by its number is `@3`",
            )
        };
        if text.eq_ignore_ascii_case("half") {
            return Ok(CoreSet::Half);
        }
        if text.eq_ignore_ascii_case("all") {
            return Ok(CoreSet::All);
        }
        if let Ok(count) = text.parse::<usize>() {
            return match count {
                0 => Err(wrong("a node needs at least one core".into())),
                count => Ok(CoreSet::Count(count)),
            };
        }
        let cores = parse_ranges(text.strip_prefix('@').unwrap_or(text)).map_err(wrong)?;
        Ok(CoreSet::List(cores))
    }
}

impl fmt::Display for CoreSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CoreSet::Half => f.write_str("half"),
            CoreSet::All => f.write_str("all"),
            CoreSet::Count(count) => write!(f, "{count}"),
            CoreSet::List(cores) if cores.len() == 1 => write!(f, "@{}", cores[0]),
            CoreSet::List(cores) => f.write_str(&format_ranges(cores)),
        }
    }
}

/// Parses `0-3,6` into ascending numbers, each once. The kernel's lists of CPUs have the same format.
pub(crate) fn parse_ranges(text: &str) -> Result<Vec<usize>, String> {
    let mut found = Vec::new();
    for part in text.split(',') {
        let number = |text: &str| {
            let number: usize = text.trim().parse().map_err(|_| format!("{:?} is not a core number", text.trim()))?;
            if number > MAX_CORE { Err(format!("core number {number} is too large")) } else { Ok(number) }
        };
        let (first, last) = match part.split_once('-') {
            Some((first, last)) => (number(first)?, number(last)?),
            None => (number(part)?, number(part)?),
        };
        if first > last {
            return Err(format!("the range {} runs backwards", part.trim()));
        }
        found.extend(first..=last);
    }
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

/// Writes ascending numbers as `0-3,6`.
pub(crate) fn format_ranges(numbers: &[usize]) -> String {
    let ranges = numbers.chunk_by(|one, next| one + 1 == *next).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        single => single[0].to_string(),
    });
    ranges.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_make_sense() {
        Config::default().validate().unwrap();
    }

    #[test]
    fn cores_are_written_in_four_ways() {
        for (text, expected) in [
            ("half", CoreSet::Half),
            ("all", CoreSet::All),
            (" ALL ", CoreSet::All),
            ("1", CoreSet::Count(1)),
            ("12", CoreSet::Count(12)),
            ("0-0", CoreSet::List(vec![0])),
            ("@3", CoreSet::List(vec![3])),
            ("0-3,6", CoreSet::List(vec![0, 1, 2, 3, 6])),
            ("6, 0-1,1", CoreSet::List(vec![0, 1, 6])),
        ] {
            let parsed: CoreSet = text.parse().unwrap();
            assert_eq!(parsed, expected, "{text}");
            assert_eq!(parsed.to_string().parse::<CoreSet>().unwrap(), expected, "{text} written and read again");
        }
        for text in ["", "0", "-1", "some", "3-1", "1,,2", "0-99999999999", "@", "1.5", "@all", "5000-5001"] {
            let error = text.parse::<CoreSet>().expect_err(text);
            assert_eq!(error.setting, "cores");
            assert!(error.hint.is_some());
        }
    }

    #[test]
    fn cores_are_chosen_inside_the_mask() {
        let online = [0, 1, 2, 3];
        let choose = |text: &str, allowed: &[usize]| text.parse::<CoreSet>().unwrap().choose(&online, allowed, 4);
        assert_eq!(choose("all", &[1, 3]), Ok(vec![Some(1), Some(3)]));
        assert_eq!(choose("@3", &[1, 3]), Ok(vec![Some(3)]));
        assert_eq!(choose("1", &[1, 3]), Ok(vec![None]), "two nodes with `--cores 1` do not meet on one CPU");
        assert_eq!(
            choose("3", &[1, 3]),
            Err(StartError::TooFewCores { wanted: 3, available: 2, allowed: "1,3".into() })
        );
        assert_eq!(choose("0-1", &[1, 2, 3]), Err(StartError::CoreForbidden { core: 0, allowed: "1-3".into() }));
        assert_eq!(choose("0,1999", &online), Err(StartError::NoSuchCore { core: 1999, online: "0-3".into() }));
    }

    /// A node with default settings once took every CPU, and its users measured how their own client waited for one.
    #[test]
    fn by_default_clients_keep_half_of_the_cpus() {
        for is_whole_process in [true, false] {
            let config = Config { is_whole_process, ..Config::default() };
            let cores = |cpus: usize, granted: usize| {
                let online: Vec<usize> = (0..cpus).collect();
                let chosen = config.choose_cores(&online, &online, granted).unwrap();
                assert!(chosen.iter().all(Option::is_none), "threads are not pinned to CPUs that others use");
                chosen.len()
            };
            assert_eq!([cores(1, 1), cores(2, 2), cores(3, 3), cores(64, 64)], [1, 1, 2, 32]);
            let expected = if is_whole_process { 4 } else { 2 };
            assert_eq!(cores(64, 4), expected, "a container's quota of four CPUs on a machine with 64");
        }
    }

    #[test]
    fn more_cores_than_cpus_need_the_setting_and_enough_shards() {
        let choose = |cores: usize, oversubscribe: bool| {
            let config = Config { cores: CoreSet::Count(cores), oversubscribe, ..Config::default() };
            config.choose_cores(&[0, 1], &[0, 1], 2)
        };
        assert!(matches!(choose(4, false), Err(StartError::TooFewCores { wanted: 4, available: 2, .. })));
        assert_eq!(choose(4, true), Ok(vec![None; 4]));
        assert!(matches!(choose(usize::MAX, true), Err(StartError::TooFewShards { .. })));
    }

    #[test]
    fn cores_that_share_their_cpus_are_not_pinned() {
        let choose = |text: &str, pinned: bool, granted: usize| {
            let config = Config { cores: text.parse().unwrap(), pinned, ..Config::default() };
            config.choose_cores(&[0, 1, 2, 3], &[0, 1, 2], granted).unwrap()
        };
        assert_eq!(choose("all", true, 3), [Some(0), Some(1), Some(2)]);
        assert_eq!(choose("all", false, 3), [None; 3]);
        assert_eq!(choose("1-2", false, 3), [None; 2]);
        assert_eq!(choose("all", true, 2), [None; 2], "a quota of two CPUs on a machine with three");
    }

    #[test]
    fn ranges_are_written_as_the_kernel_writes_them() {
        for text in ["0", "0-3", "0-3,6", "1,3,5", "0-1,4-5,4095"] {
            assert_eq!(format_ranges(&parse_ranges(text).unwrap()), text);
        }
        assert_eq!(format_ranges(&[]), "");
    }

    #[test]
    fn settings_that_make_no_sense_are_named() {
        type Change = fn(&mut Config);
        let changes: [(&str, Change); 8] = [
            ("http", |c| c.http = c.listen),
            ("backend", |c| c.backend = "abacus".into()),
            ("maxmemory", |c| c.max_memory = 1),
            ("requirepass", |c| c.requirepass = Some(Secret::new(""))),
            ("max_key", |c| c.limits.max_key = 1 << 16),
            ("max_value", |c| c.limits.max_value = 1 << 30),
            ("query_buffer", |c| c.limits.query_buffer = 1 << 20),
            ("max_connections", |c| c.limits.max_connections = 0),
        ];
        for (setting, change) in changes {
            let mut config = Config::default();
            change(&mut config);
            match config.validate() {
                Err(Error::Config(error)) => assert_eq!(error.setting, setting, "{error}"),
                other => panic!("{setting}: {other:?}"),
            }
        }
        assert!(Config::shard_count(256).is_ok());
        assert!(Config::shard_count(100).unwrap_err().hint.unwrap().contains("128"));
        assert!(Config::shard_count(u32::MAX).is_err());
    }

    /// Whoever reached the port of a node could once read and change all of its data.
    #[test]
    fn a_port_that_others_can_reach_is_protected_or_stays_shut() {
        type Change = fn(&mut Config, SocketAddr);
        let ports: [(&str, Change); 2] = [
            ("listen", |c, addr| c.listen = Some(addr)),
            ("peer_listen", |c, addr| {
                c.cluster =
                    Some(ClusterConfig { peer_listen: addr, advertise: Some(addr), ..ClusterConfig::default() });
            }),
        ];
        for (setting, change) in ports {
            for (addr, reachable) in [
                ("127.0.0.1:1", false),
                ("127.9.9.9:1", false),
                ("[::1]:1", false),
                ("[::ffff:127.0.0.1]:1", false),
                ("10.0.0.1:1", true),
                ("[fe80::1]:1", true),
                ("[::ffff:10.0.0.1]:1", true),
            ] {
                let mut config = Config::default();
                change(&mut config, addr.parse().unwrap());
                match config.validate() {
                    Ok(()) => assert!(!reachable, "{setting} {addr}"),
                    Err(Error::Config(error)) => {
                        assert!(reachable && error.setting == setting, "{error}");
                        assert!(error.hint.unwrap().contains("`insecure`"));
                    }
                    Err(other) => panic!("{other:?}"),
                }
                config.insecure = true;
                config.validate().unwrap();
            }
        }
        let everywhere = Some(SocketAddr::from(([0, 0, 0, 0], 7379)));
        let mut config = Config { listen: everywhere, ..Config::default() };
        assert!(config.validate().is_err());
        config.requirepass = Some(Secret::new("open sesame"));
        config.validate().unwrap();
        config.cluster =
            Some(ClusterConfig { peer_listen: SocketAddr::from(([10, 0, 0, 1], 7380)), ..ClusterConfig::default() });
        assert!(config.validate().is_err(), "the password is for clients");
        config.cluster = Some(ClusterConfig::default());
        assert!(config.validate().is_err(), "any user of the machine can reach a port on loopback");
        config.secret_file = Some("cluster.secret".into());
        config.validate().unwrap();
    }

    #[test]
    fn certificates_of_clients_need_tls_and_somebody_who_signs_them() {
        use TlsMode::{Off, Optional, Required};
        let config = |tls, clients, ca: bool, secret: bool| Config {
            tls,
            tls_clients: Some(clients),
            tls_client_ca: ca.then(|| "ca.crt".into()),
            secret_file: secret.then(|| "cluster.secret".into()),
            listen: Some(SocketAddr::from(([10, 0, 0, 1], 7379))),
            requirepass: (clients != Required).then(|| Secret::new("open sesame")),
            ..Config::default()
        };
        for good in [
            config(None, Required, false, true),
            config(Some(Required), Required, true, true),
            config(Some(Required), Optional, false, true),
            config(None, Optional, false, true),
        ] {
            good.validate().unwrap();
        }
        assert_eq!(config(None, Required, false, true).tls_mode(), Required);
        for bad in [
            config(Some(Optional), Required, false, true),
            config(Some(Off), Optional, false, true),
            config(None, Off, true, true),
        ] {
            assert!(bad.validate().unwrap_err().to_string().contains("tls_clients"), "{bad:?}");
        }
        assert!(config(None, Optional, false, false).validate().is_err());
    }

    #[test]
    fn a_password_is_never_printed() {
        let config = Config { requirepass: Some(Secret::new("open sesame")), ..Config::default() };
        assert!(!format!("{config:?}").contains("sesame"));
    }
}
