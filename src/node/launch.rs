//! Starts and joins the executors of a node.
//!
//! Every core reports over a channel that it is ready, or why not. A node starts with all its cores or not at all.

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use gridkv_cluster::log::LogRecovery;
use gridkv_engine::backend::Backend;
use gridkv_engine::changes::ChangeTable;
use gridkv_engine::disk::{DataDirectory, Restored};
use gridkv_engine::store::{Store, StoreConfig};
use gridkv_net::mesh::{CoreId, Mesh};
use gridkv_net::peer::{Links, PeerIdentity};
use gridkv_net::ring::Ring;
use gridkv_net::seal::Seal;
use gridkv_net::sequence::SequenceLanes;
use gridkv_net::signal::Signal;

use crate::Error;
use crate::clients::connections::{Connections, ring_config};
use crate::clients::{ClientAddresses, Clients, ConnectionKeys};
use crate::clock::unix_ms;
use crate::cluster::control::{ControlDriver, Opening};
use crate::cluster::part::{self, ClusterPart};
use crate::commands::functions::keeping;
use crate::commands::readiness;
use crate::config::settings::{Facts, Settings};
use crate::config::{Config, Fsync, SCRATCH_BACKEND};
use crate::cores::Core;
use crate::cores::inbox::CoreMessage;
use crate::cores::permits::{ROUNDS, STARTS, TaskPermits};
use crate::cores::topology::Topology;
use crate::data::atomic::direct::ScriptRunner;
use crate::data::cold::ColdRequests;
use crate::data::gate::Gate;
use crate::data::keep::CoreLog;
use crate::data::read_cache::CachedReads;
use crate::data::run::account::CallLogs;
use crate::data::sequenced::CoreSequence;
use crate::data::waiters::Waiters;
use crate::data::{CoreState, hot_copies};
use crate::error::StartError;
use crate::executor::{CoreSleep, WokenBy};
use crate::follow::Following;
use crate::messages::CoreMessages;
use crate::metrics::CoreMetrics;
use crate::node::Alive;
use crate::node::threads::ExecutorThread;
use crate::turn::timer::CoreTimer;
use crate::users::NodeUsers;

/// What one core needs to start.
pub(crate) struct CoreStart {
    pub(crate) id: CoreId,
    pub(crate) topology: Arc<Topology>,
    pub(crate) inbox: flume::Receiver<CoreMessage>,
    pub(crate) signal: Arc<Signal>,
    pub(crate) alarm: OwnedFd,
    pub(crate) mesh: Mesh,
    pub(crate) sequence: SequenceLanes,
    pub(crate) store: StoreConfig,
    pub(crate) config: Arc<Config>,
    pub(crate) addresses: ClientAddresses,
    pub(crate) clients: Arc<Clients>,
    pub(crate) keys: ConnectionKeys,
    pub(crate) facts: Arc<Facts>,
    pub(crate) users: Arc<NodeUsers>,
    pub(crate) cluster: Option<ClusterStart>,
    /// The node's data directory, if it has one.
    pub(crate) place: Option<Arc<DataDirectory>>,
    /// The cluster with the replicated log that the node remembers, or 0.
    pub(crate) logged_cluster: u64,
    /// Whether the node remembers itself as the only member of its cluster.
    pub(crate) was_alone: bool,
    /// The databases in which it may have keys.
    pub(crate) databases: usize,
}

/// What a core needs to start in a cluster.
pub(crate) struct ClusterStart {
    pub(crate) identity: PeerIdentity,
    /// Listening address for other nodes.
    pub(crate) peer: SocketAddr,
    /// The control plane, for core 0.
    pub(crate) opening: Option<Opening>,
    /// What seals its datagrams.
    pub(crate) seal: Option<Seal>,
}

/// Starts a core on its thread. `ready` gets the core's result; `alive` is dropped when the core ends.
pub(crate) fn start_core(
    thread: ExecutorThread,
    start: CoreStart,
    ready: flume::Sender<Result<(), Error>>,
    alive: Alive,
) -> JoinHandle<()> {
    let pulse = thread.pulse.clone();
    thread.run(move |executor, ring| {
        crate::cores::ON_CORE.set(Some(Arc::as_ptr(&start.signal)));
        // The executor ends first, with the tasks that are left.
        let (_alive, executor) = (alive, executor);
        executor.run(async move {
            match build(start, ring).and_then(|core| Ok(keeping::restore(&core).map(|()| core)?)) {
                Ok(core) => {
                    if let Some(link) = Following::left_over(&core.topology.lifecycle.copy) {
                        core.state.borrow_mut().follow(Some(link));
                    }
                    core.update_for_threads();
                    let timer = CoreTimer::start(&core, pulse);
                    if core.clustered && core.id.0 == 0 {
                        readiness::watch(&core);
                    }
                    let _ = ready.send(Ok(()));
                    drop(ready);
                    core.clone().run(timer).await;
                    crate::executor::drop_tasks();
                }
                Err(error) => {
                    let _ = ready.send(Err(error));
                }
            }
        });
    })
}

/// Reads the data that the node has on disk for this core's shards.
fn open_kept(
    start: &CoreStart,
    place: &Arc<DataDirectory>,
    store: &mut Store,
) -> Result<(CoreLog, LogRecovery), Error> {
    let Some(config) = &start.config.data else { unreachable!("a place is where the configuration says") };
    let (signal, began) = (start.signal.clone(), Instant::now());
    tracing::info!(core = start.id.0, "reading data from disk");
    let room = |more| start.config.check_loading(start.facts.cores, more);
    let backlog = part::backlog_bytes(&start.config);
    let mut recovery = LogRecovery::new(store.owned(), start.logged_cluster, config.fsync == Fsync::Always, backlog);
    let (history, wake) = (start.config.keep_history, move || signal.post());
    let (kept, restored) = CoreLog::open(place, config, history, store, wake, &room, &mut recovery)?;
    if !restored.torn.is_empty() {
        recovery.on_torn_end();
    }
    // The recovery closes the shards of a cluster, whose primaries finish a flush. An only copy needs no primary.
    if start.was_alone {
        store.finish_flushes(unix_ms())?;
    }
    recovery.finish(store)?;
    store.finish_flushes(unix_ms())?;
    require_databases(start.databases, place, store)?;
    let core = start.id.0;
    for (path, bytes) in &restored.torn {
        tracing::warn!(
            core,
            ?path,
            bytes,
            "the end of a log is incomplete and is cut off: the power failed, or the disk was full"
        );
    }
    let Restored { files, bytes, records, .. } = restored;
    let keys = store.stats().keys;
    tracing::info!(core, files, bytes, records, keys, took = ?began.elapsed(), "data was read from disk");
    crate::node::migrations::old_keys::warn_of_doubt(core, place, store)?;
    Ok((kept, recovery))
}

/// Refuses to hide keys. Some clients would go on in database 0 when their `SELECT` fails.
fn require_databases(count: usize, place: &DataDirectory, store: &Store) -> Result<(), StartError> {
    let Some(last) = store.all_counts().iter().rposition(|it| it.keys > 0).filter(|last| *last >= count) else {
        return Ok(());
    };
    Err(StartError::Directory {
        path: place.dir().to_owned(),
        problem: format!("has keys in database {last}, and this node has only {count} databases"),
        hint: "start the node with the --databases that it had, or with 255; to lower it, first empty the higher databases".to_owned(),
    })
}

/// Opens the transport to which this core's links move, if the node has chosen one.
fn open_transport(connections: &mut Connections, config: &Config, peer: SocketAddr, core: CoreId) -> Result<(), Error> {
    let (Some(factory), Some((links, mut port))) = (config.chosen_transport(), connections.links()) else {
        return Ok(());
    };
    let addr = config.transport_address(peer, core.0)?;
    links.choose(&mut port, factory, addr).map_err(|error| {
        let cause = format!("`{}` at {addr}: {error}", factory.name());
        StartError::Os { doing: "opening the transport", cause }.into()
    })
}

fn build(mut start: CoreStart, ring: Option<Ring>) -> Result<Rc<Core>, Error> {
    if start.config.is_whole_process || start.config.has_outside_code() {
        crate::executor::allow_plain_wakers();
    }
    let backend: Box<dyn Backend> = start.config.new_backend(&start.store)?;
    let mut store = Store::new(start.store.clone(), backend);
    store.set_together(start.topology.owners.together.clone());
    if let Some(place) = start.place.as_ref().filter(|_| start.config.backend != SCRATCH_BACKEND) {
        start.topology.lifecycle.copy.open(place.dir());
    }
    let (kept, recovery) = start.place.take().map(|place| open_kept(&start, &place, &mut store)).transpose()?.unzip();
    // The ring also reads values from disk, which a backend of the application may have.
    let new_ring = || Ring::with_io(ring_config(&start.config.limits), start.facts.io.io);
    let ring = if ring.is_none() && store.entries().is_tiered() { Some(new_ring()?) } else { ring };
    let (mut connections, woken_by) = match ring {
        None => (None, WokenBy::Alarm(start.alarm)),
        Some(ring) => {
            let mut connections =
                Connections::open(ring, &start.config.limits, start.clients.clone(), start.keys.clone());
            // Otherwise, listen only when the whole node is ready for clients.
            if start.config.cluster.is_none() && start.config.data.is_none() {
                connections.listen(start.addresses)?;
            }
            connections.ring().watch_alarm(start.alarm);
            let woken_by = connections.ring().wake_fd().try_clone_to_owned();
            let woken_by = WokenBy::Ring(woken_by.map_err(|e| Error::os("duplicating a descriptor", e))?);
            (Some(connections), woken_by)
        }
    };
    let (mut cluster_part, mut control) = (None, None);
    if let (Some(place), Some(connections), Some(config)) =
        (start.cluster.take(), &mut connections, &start.config.cluster)
    {
        let core = start.id.index();
        let links = Links::new(part::link_config(core, &start.config), place.identity, start.id.0);
        let gossip =
            connections.open_links(links, (core == 0 && config.has_peer_port).then_some(place.peer), place.seal)?;
        open_transport(connections, &start.config, place.peer, start.id)?;
        let (identity, started) = (place.identity, start.facts.started);
        let part = ClusterPart::new(&start.store, config.timeout, start.config.clone(), identity, started)?;
        let part = cluster_part.insert(part);
        recovery.into_iter().for_each(|recovery| part.set_disk(recovery));
        if let Some(opening) = place.opening {
            control = Some(ControlDriver::new(opening, gossip, start.topology.cores(), start.topology.busy.clone()));
        }
    }
    let clustered = cluster_part.is_some();
    let changes = start.topology.read_cache.as_ref().map(|cache| cache.table(start.id).clone());
    let changes = changes.or_else(|| (start.topology.cores() > 1).then(|| ChangeTable::new(hot_copies::COUNTERS)));
    let core = Rc::new(Core {
        changes,
        id: start.id,
        bell: start.sequence.bell.clone(),
        is_log_closed: Cell::new(false),
        #[cfg(feature = "search")]
        indexes: Default::default(),
        state: RefCell::new(CoreState {
            store,
            messages: CoreMessages::new(
                start.id.0,
                start.topology.post_office.clone(),
                start.mesh.budget().clone(),
                clustered,
            ),
            mesh: start.mesh,
            gate: if kept.is_some() { Gate::default() } else { Gate::open() },
            kept,
            gated: Default::default(),
            waiters: Waiters::new(),
            tools: Default::default(),
            shelf: Default::default(),
            scripts: ScriptRunner::new(start.topology.scripts.clone(), start.topology.cores()),
            blocked: Default::default(),
            cold: ColdRequests::default(),
            locks: Default::default(),
            sequence: CoreSequence::new(start.sequence),
            feed: Default::default(),
            metrics: CoreMetrics::new(),
            cached_reads: CachedReads::default(),
            buffer: Vec::new(),
            siblings: Default::default(),
            hot: Default::default(),
            clock: start.topology.clock.clone(),
            now: unix_ms(),
            settings: Settings::new(&start.config, start.facts),
            logs: CallLogs::new(start.id.index(), start.topology.cores()),
            users: start.users,
            log_lines: Default::default(),
            following: Following::default(),
            copy_mark: start.topology.lifecycle.copy.clone(),
            solo: !clustered,
            flushes: start.topology.flushes.clone(),
        }),
        cluster_part: RefCell::new(cluster_part),
        control: RefCell::new(control),
        keys_by_owner: RefCell::default(),
        lines: Default::default(),
        reply_window: Default::default(),
        met: RefCell::default(),
        clustered,
        visits: Cell::new(0),
        connections: RefCell::new(connections),
        topology: start.topology,
        inbox: start.inbox,
        signal: start.signal,
        calls: Cell::new(None),
        keeper: RefCell::default(),
        will_reopen: Cell::default(),
        sleeper: CoreSleep::new(woken_by),
        asleep: Cell::new(false),
        tasks: Cell::new(0),
        rounds: TaskPermits::new(ROUNDS),
        starts: TaskPermits::new(STARTS),
        stopping: Cell::new(false),
        spin: start.config.spin,
    });
    core.follow_layout();
    Ok(core)
}
