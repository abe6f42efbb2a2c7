//! `Builder`: configures a node before it starts.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures_channel::oneshot;
use gridkv_engine::backend::{Backend, BackendConfig, BackendError, DEFAULT_BACKEND, FILE_BACKEND};
use gridkv_engine::evict::EvictionPolicy;
use gridkv_net::transport::TransportFactory;

use crate::config::{ClusterConfig, Config, CoreSet, DataConfig, Fsync, Io, PipelineOrder, ReplicationMode, Secret};
use crate::handle::waiting;
use crate::{Error, GridKv};

/// Configures an embedded node; made by [`GridKv::builder`].
///
/// Every setting has a default: half of the CPUs that the process may use, 256 shards in memory, no memory limit,
/// a read cache of 64 MiB, no server.
///
/// ```
/// # fn main() -> Result<(), gridkv::Error> {
/// let db = gridkv::GridKv::builder().cores("1")?.max_memory(64 << 20).start()?;
/// assert_eq!(db.cores(), 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Builder {
    config: Config,
    read_cache: Option<u64>,
    may_park: bool,
}

impl Builder {
    pub(crate) fn new() -> Builder {
        Builder::from_config(Config { listen: None, http: None, ..Config::default() })
    }

    /// Starts from a complete configuration.
    pub fn from_config(config: Config) -> Builder {
        Builder { config, read_cache: None, may_park: true }
    }

    /// The cores to run on, written as for the node's `--cores`: `half`, `all`, a count, or a list such as `0-3,6`.
    ///
    /// The default is half of the CPUs, because the application needs some too; in a container, half of its CPU
    /// quota. Choose `all` if the application's code runs on the cores of the node
    /// ([`GridKv::on_core`](crate::GridKv::on_core)).
    ///
    /// # Errors
    /// [`Error::Config`] when the text is none of these.
    pub fn cores(mut self, cores: &str) -> Result<Builder, Error> {
        self.config.cores = cores.parse::<CoreSet>()?;
        Ok(self)
    }

    /// Lets the kernel choose the CPUs for the cores. Otherwise, with `all` or a list, each core is pinned to a
    /// CPU of its own. Pinning is best when the node has these CPUs for itself. If application threads use them
    /// too, a pinned core waits behind such a thread although another CPU is free.
    pub fn unpinned(mut self) -> Builder {
        self.config.pinned = false;
        self
    }

    /// Number of shards: a power of two, 32 to 16384.
    ///
    /// # Errors
    /// [`Error::Config`] for any other number.
    pub fn shards(mut self, shards: u32) -> Result<Builder, Error> {
        self.config.shards = Config::shard_count(shards)?;
        Ok(self)
    }

    /// Keeps keys in one shard, so that their transactions need no locks: a database (`db:0`), all keys with
    /// a prefix (`bull:`), or those of each of many prefixes (`app:*:`). Spaces separate the rules.
    ///
    /// The start fails if they are invalid, or differ from those of the cluster or of the data on disk.
    pub fn together(mut self, rules: &str) -> Builder {
        self.config.together = rules.to_owned();
        self
    }

    /// Lets the node find keys that transactions and scripts use together, and move them to one shard. Default: false,
    /// because the core that [owns](crate::CoreHandle::owns) such a key changes.
    pub fn together_learning(mut self, is_on: bool) -> Builder {
        self.config.together_learning = is_on;
        self
    }

    /// Storage backend, by its name in the registry.
    pub fn backend(mut self, name: &str) -> Builder {
        self.config.backend = name.to_owned();
        self
    }

    /// Adds a backend of your own to the registry and selects it.
    ///
    /// `make` is called once on each core. Run [`gridkv_engine::backend::conformance`] on it in your tests.
    pub fn custom_backend(
        mut self,
        name: &str,
        make: fn(&BackendConfig) -> Result<Box<dyn Backend>, BackendError>,
    ) -> Builder {
        self.config.registry.register(name, make);
        self.config.backend = name.to_owned();
        self
    }

    /// What carries the links to other nodes, by name: `tcp`, or with the feature of that name `quic`, which needs a
    /// secret. A link stays on TCP unless both of its nodes choose the same.
    pub fn peer_transport(mut self, name: &str) -> Builder {
        self.config.peer_transport = name.to_owned();
        self
    }

    /// Adds a [transport](crate::transport) of your own to the registry and selects it.
    pub fn transport(mut self, factory: impl TransportFactory) -> Builder {
        self.config.peer_transport = factory.name().to_owned();
        self.config.transports.register(factory);
        self
    }

    /// The first of the UDP ports of QUIC, one for each core. By default it takes any free ones.
    pub fn quic_ports(mut self, first: u16) -> Builder {
        self.config.quic_ports = first;
        self
    }

    /// Keeps the data in this directory, which no other node may use. Selects the backend `file`, unless you chose
    /// another backend that is kept on disk. The next node started with this directory has the data.
    pub fn data(mut self, dir: impl Into<PathBuf>, fsync: Fsync) -> Builder {
        self.config.data = Some(DataConfig { dir: dir.into(), fsync, backups: None });
        if self.config.backend == DEFAULT_BACKEND {
            self.config.backend = FILE_BACKEND.to_owned();
        }
        self
    }

    /// Limit in bytes for the node's data; 0 means no limit. At the limit writes fail and reads go on, unless
    /// [`Builder::eviction`] sets a policy.
    pub fn max_memory(mut self, bytes: u64) -> Builder {
        self.config.max_memory = bytes;
        self
    }

    /// Bytes of recent changes that each core keeps; 16 MiB unless you set it. A reader of [`GridKv::changes`] or a
    /// replica that is further behind gets a full copy.
    pub fn backlog_size(mut self, bytes: usize) -> Builder {
        self.config.backlog_size = bytes;
        self
    }

    /// Bytes of each core's cache for hot keys of which this node has no copy; off unless you set it. Reads at
    /// [`Level::One`](crate::Level::One) use it, and may then miss the last second's writes through other nodes.
    pub fn hot_key_cache(mut self, bytes: usize) -> Builder {
        self.config.hot_key_cache = bytes;
        self
    }

    /// Whether this node answers linearizable reads of its copies without asking another node, also from the read
    /// cache; off unless you set it.
    ///
    /// Such reads rely on clocks that run within 10 % of real time. After a pause of its virtual machine, a node may
    /// return old values for 80 ms. Reads at [`Level::All`](crate::Level::All) never use a lease. Writes wait for each
    /// copy that has one, and once for about 100 ms when its node fails.
    pub fn read_leases(mut self, on: bool) -> Builder {
        self.config.read_leases = on;
        self
    }

    /// Whether the calls of a [pipeline](GridKv::pipeline), and the commands of a Redis client, take effect in their
    /// order whatever their keys. They do unless you set [`PipelineOrder::Off`], or the cluster is leaderless.
    pub fn pipeline_order(mut self, order: PipelineOrder) -> Builder {
        self.config.limits.pipeline_order = order;
        self
    }

    /// Whether [`GridKv::scan`], `SCAN` and their like cover the whole cluster, or the copies on this node.
    pub fn scan_scope(mut self, scope: crate::ScanScope) -> Builder {
        self.config.scan_scope = scope;
        self
    }

    /// Which entries to evict when memory is full, so that writes go on. This makes the node a cache.
    pub fn eviction(mut self, policy: EvictionPolicy) -> Builder {
        self.config.eviction = policy;
        self
    }

    /// Limit in bytes for the read caches of all threads together; 0 turns them off.
    ///
    /// Each thread of the application keeps values that it has read, and answers further reads itself until the key
    /// changes. That changes no answer: a read that begins after a write has completed sees it, whoever wrote. The
    /// default is 64 MiB, or a sixteenth of [`Builder::max_memory`] if that is less; it comes on top of that limit.
    /// One thread uses half of it at most.
    ///
    /// While other nodes hold copies of the data, only reads at [`Level::One`](crate::Level::One) use it.
    /// Nothing is cached in a leaderless cluster, or with a backend of your own that does not
    /// [allow it](crate::backend::Backend::allows_read_cache). [`Stats::read_cache`](crate::Stats::read_cache) counts
    /// hits and bytes.
    pub fn read_cache(mut self, bytes: u64) -> Builder {
        self.read_cache = Some(bytes);
        self
    }

    /// Also serves RESP clients at this address; port 0 picks a free port.
    pub fn listen(mut self, addr: SocketAddr) -> Builder {
        self.config.listen = Some(addr);
        self
    }

    /// Also serves RESP clients on a Unix socket, whose file gets the permissions `mode`, such as `0o700`.
    pub fn unixsocket(mut self, path: impl Into<std::path::PathBuf>, mode: u32) -> Builder {
        (self.config.unixsocket, self.config.unixsocketperm) = (Some(path.into()), mode);
        self
    }

    /// Password that RESP clients must give (`AUTH`).
    pub fn requirepass(mut self, password: &str) -> Builder {
        self.config.requirepass = Some(Secret::new(password));
        self
    }

    /// Opens ports that other machines can reach although nothing protects them. Otherwise the node does not start
    /// with such a port.
    pub fn insecure(mut self) -> Builder {
        self.config.insecure = true;
        self
    }

    /// Serves the web page, `/metrics`, `/healthz` and `/readyz` at this address; port 0 picks a free port.
    pub fn http(mut self, addr: SocketAddr) -> Builder {
        self.config.http = Some(addr);
        self
    }

    /// Names the threads `<name>-<core>`. Linux shows the first 15 bytes.
    pub fn thread_name(mut self, name: &str) -> Builder {
        self.config.thread_name = name.to_owned();
        self
    }

    /// The I/O driver. By default io_uring where it works, otherwise `poll`. Code in [`crate::GridKv::on_core`] that
    /// calls the executor of io_uring directly needs [`Io::IoUring`]: the start then fails where it is not to be had.
    pub fn io(mut self, io: Io) -> Builder {
        self.config.io = io;
        self
    }

    /// How long an idle core polls before it sleeps: longer means lower latency and more CPU use. A caller
    /// polls for its reply as long, but 10 µs at most, before it parks.
    pub fn spin(mut self, spin: Duration) -> Builder {
        self.config.spin = spin;
        self
    }

    /// For tests under tokio's paused clock: a task that waits for a call stays ready, and keeps its thread busy.
    /// Otherwise the runtime looks idle during a call, and its clock jumps to the next timeout.
    ///
    /// A call that waits for other callers still parks: a lock that is held, a blocking pop, a subscription, or the
    /// change feed.
    pub fn never_park(mut self) -> Builder {
        self.may_park = false;
        self
    }

    /// Joins a cluster and listens at this address for other nodes: TCP and UDP on the same port; port 0 picks a
    /// free one. If other nodes cannot reach this address, also set [`Builder::advertise`].
    ///
    /// This method and each one below, down to [`Builder::shutdown_timeout`], makes the node part of a cluster.
    pub fn peer_listen(mut self, addr: SocketAddr) -> Builder {
        self.cluster().peer_listen = addr;
        self
    }

    /// Peer addresses (`host:port`) of the cluster to join. Without seeds the node founds a cluster, unless its
    /// directory remembers one, or members of one call its address within 0.35 s. If they call later, it closes.
    pub fn seeds<S: Into<String>>(mut self, seeds: impl IntoIterator<Item = S>) -> Builder {
        self.cluster().seeds = seeds.into_iter().map(Into::into).collect();
        self
    }

    /// The number of instances that will be started. Give each instance this number and the same seeds, which may
    /// include its own address. While none of them knows a cluster, one founds it as soon as more than half see
    /// each other. [`Builder::start`] returns when the node is a member.
    pub fn expect_nodes(mut self, count: u16) -> Builder {
        self.cluster().expect_nodes = count;
        self
    }

    /// The address that other nodes use, if it differs from the listening address.
    pub fn advertise(mut self, addr: SocketAddr) -> Builder {
        self.cluster().advertise = Some(addr);
        self
    }

    /// The address that clients of Redis Cluster use, if it differs from the listening address.
    pub fn advertise_client(mut self, addr: SocketAddr) -> Builder {
        self.config.advertise_client = Some(addr);
        self
    }

    /// The zone of the node, at most 64 bytes. Copies of a shard are spread over zones.
    pub fn zone(mut self, zone: impl Into<String>) -> Builder {
        self.cluster().zone = zone.into();
        self
    }

    /// The node's share of the shards, relative to other nodes; 100 is normal.
    pub fn weight(mut self, weight: u16) -> Builder {
        self.cluster().weight = weight;
        self
    }

    /// Copies of each shard (1 to 7), how many of them must hold a write before it is acknowledged, and how many
    /// answer a read. Only the node that founds the cluster uses these values. Reads may miss acknowledged writes
    /// unless the two quorums add up to more than the copies. The cluster keeps the replicated log with any quorums.
    pub fn replicas(mut self, copies: u8, write_quorum: u8, read_quorum: u8) -> Builder {
        let cluster = self.cluster();
        (cluster.replicas, cluster.write_quorum, cluster.read_quorum) = (copies, write_quorum, read_quorum);
        self
    }

    /// How the copies are kept equal. Only the node that founds the cluster uses this value; without it, the cluster
    /// has the replicated log. Several copies on disk need [`ReplicationMode::Log`].
    pub fn replication(mut self, mode: ReplicationMode) -> Builder {
        self.cluster().replication = Some(mode);
        self
    }

    /// Whether one node of the cluster orders all pipelines and transactions. Only the node that founds the cluster
    /// uses this value; `gridkv-node admin sequence` changes it later.
    pub fn sequence(mut self, on: bool) -> Builder {
        self.cluster().sequence = Some(on);
        self
    }

    /// Where the node keeps its identity, its votes and the last map. Without a directory, every start is a new node.
    pub fn dir(mut self, path: impl Into<PathBuf>) -> Builder {
        self.cluster().dir = Some(path.into());
        self
    }

    /// How long a stopping node goes on while other nodes need its copies. With 0 it does not wait, and data may
    /// be lost.
    pub fn shutdown_timeout(mut self, timeout: Duration) -> Builder {
        self.cluster().shutdown_timeout = timeout;
        self
    }

    /// The file with the secret of the cluster, the same for all its nodes; `gridkv-node secret` makes one. Everything
    /// between nodes is then encrypted, and strangers are refused.
    pub fn secret_file(mut self, path: impl Into<PathBuf>) -> Builder {
        self.config.secret_file = Some(path.into());
        self
    }

    fn cluster(&mut self) -> &mut ClusterConfig {
        self.config.cluster.get_or_insert_default()
    }

    /// Starts the node from an async runtime. [`Builder::start`] would block the runtime, in a cluster for up to a
    /// minute.
    ///
    /// ```
    /// # fn main() -> Result<(), gridkv::Error> {
    /// # futures_lite::future::block_on(async {
    /// let db = gridkv::GridKv::builder().cores("1")?.start_async().await?;
    /// db.ready().await?;
    /// # Ok(())
    /// # })
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Builder::start`].
    pub async fn start_async(self) -> Result<GridKv, Error> {
        let ((done, mut started), may_park) = (oneshot::channel(), self.may_park);
        let start = thread::Builder::new().name(format!("{}-start", self.config.thread_name));
        // If nobody waits any more, the node is dropped here, which stops it.
        start.spawn(move || drop(done.send(self.start()))).map_err(|error| Error::os("starting a thread", error))?;
        let started = poll_fn(|cx| waiting::keep_ready(Pin::new(&mut started).poll(cx), may_park, cx));
        started.await.unwrap_or(Err(Error::Panicked))
    }

    /// Starts the node, and blocks until it serves; in a cluster, until it is a member.
    ///
    /// # Errors
    /// [`Error::Start`] and [`Error::Config`]: what is wrong and what to do. Nothing keeps running.
    pub fn start(self) -> Result<GridKv, Error> {
        if let Some(warning) = self.config.cluster.as_ref().and_then(ClusterConfig::warning) {
            tracing::warn!("{warning}");
        }
        Ok(GridKv::new(Arc::new(crate::node::start(self.config, self.read_cache)?), self.may_park))
    }

    /// Not for applications: starts only the first core, and returns the ends of the mesh for a benchmark that plays
    /// the others. The node must be alone, and in memory.
    #[doc(hidden)]
    pub fn start_first_core(mut self) -> Result<(GridKv, Vec<gridkv_net::mesh::Mesh>), Error> {
        let mut siblings = Vec::new();
        self.config.limits.pin_connections = true;
        let running = crate::node::start_once(self.config, Some(0), Some(&mut siblings))?;
        Ok((GridKv::new(Arc::new(running), self.may_park), siblings))
    }
}
