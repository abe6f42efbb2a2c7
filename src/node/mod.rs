//! A running node: starts and stops its cores.

mod address;
pub(crate) mod admission;
mod change_of_backend;
mod driver;
mod files;
pub(crate) mod keys;
pub(crate) mod launch;
mod migrations;
pub(crate) mod platform;
mod probes;
pub(crate) mod remembered;
pub(crate) mod stand_in;
pub(crate) mod stored;
mod system;
#[cfg(test)]
mod tests;
pub(crate) mod threads;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use gridkv_cluster::control::ClusterEvent;
use gridkv_engine::hash::Keyspace;
use gridkv_engine::store::StoreConfig;
use gridkv_net::mesh::{CoreId, Mesh};
use gridkv_net::ring::{Io, LocalSocket, PortClaim};
use gridkv_net::sequence::SequenceLanes;
use gridkv_net::signal::Signal;
use gridkv_net::system::{AlarmEnds, alarm};

use crate::clients::{ClientAddresses, Clients};
use crate::clock;
use crate::cluster::public_view::ViewPublisher;
use crate::cluster::start_stage::StartStage;
use crate::commands::{catalog, messages};
use crate::config::LinkProtection;
use crate::config::settings::Facts;
use crate::cores::CoreRc;
use crate::cores::inbox::{CoreInbox, CoreMessage, Listen};
use crate::cores::topology::Topology;
use crate::data::read_cache::{self, ReadCache};
use crate::node::files::NodeFiles;
use crate::node::keys::NodeKeys;
use crate::node::launch::{ClusterStart, CoreStart};
use crate::node::migrations::older_cluster;
use crate::node::platform::Patience;
use crate::node::probes::StartProbes;
use crate::turn::watch;
use crate::users::NodeUsers;
use crate::{Config, Error, ServerMode, StartError, StorageKind, cores};
use gridkv_net::request::shards_of;

/// Held by the thread of a core while it runs. If that thread ends for any reason, including a panic of the loop,
/// the whole node stops: without some of its shards, their clients would wait for ever.
pub(crate) struct Alive {
    topology: Arc<Topology>,
    core: CoreId,
    _alive: flume::Sender<()>,
}

impl Drop for Alive {
    fn drop(&mut self) {
        self.topology.lifecycle.stop();
        // A core that has failed answers no more, so its siblings must not wait for that.
        self.topology.lifecycle.note_answered();
        self.topology.inboxes[self.core.index()].close();
        self.topology.read_cache.iter().for_each(|cache| cache.table(self.core).close());
    }
}

/// State shared by all handles of a node.
pub(crate) struct RunningNode {
    pub(crate) topology: Arc<Topology>,
    pub(crate) resp_addr: Option<SocketAddr>,
    pub(crate) http_addr: Option<SocketAddr>,
    pub(crate) sentinel_addr: Option<SocketAddr>,
    pub(crate) started: Instant,
    /// How long an idle core polls.
    pub(crate) spin: Duration,
    /// The driver in use.
    pub(crate) io: Io,
    /// Listening address for other nodes, in a cluster.
    pub(crate) peer_addr: Option<SocketAddr>,
    /// Events of the cluster.
    pub(crate) events: Option<flume::Receiver<ClusterEvent>>,
    /// Views of the cluster for applications.
    pub(crate) views: ViewPublisher,
    /// Nothing is ever sent: the channel disconnects when every core has ended.
    pub(crate) ended: flume::Receiver<()>,
    /// The keys, if they come from files. No core locks them.
    keys: Option<Arc<Mutex<NodeKeys>>>,
    /// The threads that nobody has joined, and whether another one has panicked. No core locks it.
    threads: Mutex<(Vec<JoinHandle<()>>, bool)>,
    /// What keeps others from the node's addresses, until its cores have ended.
    addresses: Mutex<(Vec<PortClaim>, Option<Arc<LocalSocket>>)>,
}

impl RunningNode {
    /// See [`NodeKeys::reload`]; `None` without files of keys.
    pub(crate) fn reload_keys(&self) -> Option<bool> {
        Some(self.keys.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner).reload(&self.topology))
    }

    /// Waits until every core's thread has ended.
    pub(crate) fn join(&self) -> Result<(), Error> {
        // A second caller waits for the lock.
        let (threads, has_panicked) = &mut *self.threads.lock().unwrap_or_else(PoisonError::into_inner);
        threads.drain(..).for_each(|thread| *has_panicked |= thread.join().is_err());
        let result = if *has_panicked { Err(Error::Panicked) } else { Ok(()) };
        *self.addresses.lock().unwrap_or_else(PoisonError::into_inner) = Default::default();
        match self.topology.lifecycle.failure() {
            Some(why) => result.and(Err(Error::Failed(why))),
            None => result,
        }
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        self.topology.lifecycle.stop();
        // The last handle may be dropped on a core (inside `on_core`), which cannot wait for itself.
        if !cores::on_core() {
            let _ = self.join();
        }
    }
}

/// Starts a node. `read_cache` is the budget for the caches of application threads; `None` takes the default.
///
/// # Errors
/// [`Error::Start`]: what is missing and how to get it. Nothing keeps running.
pub(crate) fn start(config: Config, read_cache: Option<u64>) -> Result<RunningNode, Error> {
    match start_once(config.clone(), read_cache, None) {
        Err(error) if files::set_damage_aside(&config, &error) => start_once(config, read_cache, None),
        Err(Error::Start(why))
            if why.storage_of_cluster() == Some(StorageKind::Memory) || older_cluster::is_refusal(&why) =>
        {
            files::remove_unused(&config);
            Err(why.into())
        }
        started => started,
    }
}

/// With `absent`, only the first core runs, and that list gets the mesh of the others.
pub(crate) fn start_once(
    mut config: Config,
    read_cache: Option<u64>,
    mut absent: Option<&mut Vec<Mesh>>,
) -> Result<RunningNode, Error> {
    config.validate()?;
    // Apply the limits of a cluster even before other nodes join: longer values would be a problem then.
    config.complete();
    let users = Arc::new(NodeUsers::at_start(&config)?);
    config.tolerate(config.find_open_port(users.need_login()))?;
    config.tolerate(config.find_way_around(users.keep_strangers_out()))?;
    if config.peers == LinkProtection::Either && config.peer_port().is_some() {
        tracing::warn!(
            "nodes without the secret are accepted, too: when all nodes have it, start them again without `peers`"
        );
    }
    if config.ignores_quic_ports() {
        tracing::warn!("`quic_ports` has no effect: it needs a node of a cluster whose `peer_transport` is `quic`");
    }
    if config.is_transport_open() {
        tracing::warn!("insecure: the transport `{}` neither authenticates nor encrypts", config.peer_transport);
    }
    let cpus = platform::prepare(&mut config)?;
    let (threads, io) = driver::start_threads(&config, &cpus)?;
    let patience = Patience::new();
    let resp = config.listen.map(|addr| patience.port(addr)).transpose()?;
    let http = config.http.map(|addr| patience.port(addr)).transpose()?;
    let sentinel = config.sentinel_listen.map(|addr| patience.port(addr)).transpose()?;
    config.sentinel_listen = sentinel;
    // The cores of any other node listen as soon as they run.
    let listens_late = config.cluster.is_some() || config.data.is_some();
    let stage = Arc::new(StartStage::default());
    let probes = http.filter(|_| listens_late).map(|addr| StartProbes::open(addr, &config, stage.clone()));
    let probes = probes.transpose().map_err(|e| Error::os("opening the HTTP port", e))?;
    let local = config.unixsocket.as_ref().map(|path| patience.local_socket(path, config.unixsocketperm));
    let local = local.transpose()?.map(Arc::new);
    let peer = config.peer_port();
    let taken: Vec<SocketAddr> = [resp, http, peer, sentinel].into_iter().flatten().collect();
    let core_addresses = config.core_addresses(cpus.len(), &taken)?;
    core_addresses.iter().try_for_each(|addr| patience.port(*addr).map(drop))?;
    if let Some(peer) = peer {
        (0..cpus.len() as u16).try_for_each(|core| patience.udp_port(config.transport_address(peer, core)?))?;
    }
    let seed = config.seed.unwrap_or_else(clock::random_seed);
    stage.enter("this node is opening its directory");
    let NodeFiles { member, place, logged_cluster, was_alone, databases, mut mode } =
        NodeFiles::open(&config, &patience, seed)?;
    config.inherited_mode = mode.mode;
    let seed = place.as_ref().map_or(seed, |place| place.keyspace().seed);
    let mut cluster = admission::prepare(&mut config, &patience, member, resp, cpus.len(), seed, &stage)?;
    // Files need not have the cluster's seed: a key's shard is the same with any.
    let seed = cluster.as_ref().and_then(|cluster| cluster.seed).unwrap_or(seed);
    // In a cluster, with core ports or with rules, shards follow the slots of Redis Cluster. Others save that cost.
    let together = config.together_rules();
    let needs_slots = cluster.is_some() || config.core_ports != 0 || together.has_rules();
    let by_slots = place.as_ref().map_or(needs_slots, |place| place.keyspace().by_slots);
    let keyspace = Keyspace { seed, shards: config.shards, by_slots };
    let member = cluster.as_ref().map(|cluster| (cluster.identity, cluster.peer));
    let (verdict, events) = cluster.as_ref().map(|c| (c.verdict.clone(), c.events.clone())).unzip();
    let mut opening = cluster.take().map(|cluster| cluster.opening);

    let addresses = |core: usize| ClientAddresses {
        resp,
        own: core_addresses.get(core).copied(),
        http,
        sentinel,
        local: local.clone(),
    };

    let mut alarms = Vec::new();
    let mut inboxes = Vec::new();
    let mut receivers = Vec::new();
    for _ in &cpus {
        let AlarmEnds { heard, rung, .. } = alarm().map_err(|e| Error::os("creating the wake-up of a core", e))?;
        let (inbox, receiver) = CoreInbox::new(Arc::new(Signal::new(rung)));
        inboxes.push(inbox);
        receivers.push(receiver);
        alarms.push(heard);
    }
    let signals: Vec<_> = inboxes.iter().map(|inbox| inbox.signal.clone()).collect();
    let mut topology = Topology::new(keyspace, inboxes.into_boxed_slice(), member.is_some());
    topology.owners.together = together;
    let clock = topology.clock.clone();
    let sequences = SequenceLanes::build(&signals, move || clock.now_ms());
    let read_cache = read_cache.unwrap_or_else(|| read_cache::default_bytes(config.max_memory));
    topology.read_cache =
        ReadCache::new(read_cache, cpus.len(), keyspace.shards).map(|cache| Arc::new(cache.with_lanes(&config)));
    topology.bells = sequences.iter().map(|lanes| lanes.bell.clone()).collect();
    // The first core may answer a probe before the last one listens.
    topology.lifecycle.set_opening(true);
    let topology = Arc::new(topology);
    let config = Arc::new(config);
    let keys = NodeKeys::open(&config, resp)?;
    let mut seal = keys.seal()?;
    let clients = Arc::new(Clients::new(cpus.len()));
    let data_id = place.as_ref().and_then(|place| place.identity());
    let facts = Arc::new(Facts::new(&config, resp, cpus.len()).with_io(io).with_data_id(data_id));
    facts.secret.store(keys.secret().map(Arc::new));
    let (ready, verdicts) = flume::bounded(cpus.len());
    let (alive, ended) = flume::bounded(0);
    let shards = u32::from(keyspace.shards.get());
    let mut running = RunningNode {
        topology: topology.clone(),
        resp_addr: resp,
        http_addr: http,
        sentinel_addr: sentinel,
        started: Instant::now(),
        spin: config.spin,
        io: facts.io.io,
        peer_addr: peer.and(member).map(|(_, peer)| peer),
        events,
        views: ViewPublisher::default(),
        ended,
        keys: None,
        threads: Mutex::default(),
        addresses: Mutex::new((patience.into_claims(), local.clone())),
    };

    stage.enter(if place.is_some() { "this node is reading its data from disk" } else { "this node is starting" });
    let mut pulses = Vec::with_capacity(cpus.len());
    let ends = Mesh::build(&signals).into_iter().zip(sequences).zip(receivers).zip(alarms).zip(threads);
    for (core, ((((mesh, sequence), inbox), alarm), thread)) in ends.enumerate() {
        if let Some(absent) = absent.as_mut().filter(|_| core > 0) {
            absent.push(mesh);
            topology.inboxes[core].close();
            topology.lifecycle.note_answered();
            let _ = ready.send(Ok(()));
            continue;
        }
        let owned = shards_of(core, cpus.len(), shards);
        let start = CoreStart {
            id: mesh.here(),
            topology: topology.clone(),
            inbox,
            signal: signals[core].clone(),
            alarm,
            mesh,
            sequence,
            store: StoreConfig {
                keyspace,
                owned: owned.start as u16..owned.end as u16,
                node: 0,
                max_memory: config.max_memory / cpus.len() as u64,
                eviction: config.eviction,
                max_value: config.longest_value(),
                keep_tombstones: false,
            },
            config: config.clone(),
            addresses: addresses(core),
            clients: clients.clone(),
            facts: facts.clone(),
            cluster: member.map(|(identity, peer)| ClusterStart {
                identity,
                peer,
                opening: opening.take(),
                seal: seal.take(),
            }),
            keys: keys.shared(),
            users: users.clone(),
            place: place.clone(),
            logged_cluster,
            was_alone,
            databases,
        };
        let alive = Alive { topology: topology.clone(), core: start.id, _alive: alive.clone() };
        pulses.push(thread.pulse.clone());
        let thread = launch::start_core(thread, start, ready.clone(), alive);
        running.threads.get_mut().unwrap_or_else(|e| e.into_inner()).0.push(thread);
    }
    drop((ready, alive));
    let (ended, busy) = (running.ended.clone(), running.topology.busy.clone());
    let watch = thread::Builder::new().name(format!("{}-watch", config.thread_name));
    let watch =
        watch.spawn(move || watch::watch(&pulses, &busy, &ended)).map_err(|e| Error::os("starting a thread", e))?;
    running.threads.get_mut().unwrap_or_else(PoisonError::into_inner).0.push(watch);
    if keys.has_files() {
        let (topology, ended) = (running.topology.clone(), running.ended.clone());
        let keys = running.keys.insert(Arc::new(Mutex::new(keys))).clone();
        let watch = thread::Builder::new().name(format!("{}-keys", config.thread_name));
        let watch = watch.spawn(move || NodeKeys::watch(&keys, &topology, &ended));
        let watch = watch.map_err(|e| Error::os("starting a thread", e))?;
        running.threads.get_mut().unwrap_or_else(PoisonError::into_inner).0.push(watch);
    }
    for _ in &cpus {
        match verdicts.recv() {
            Ok(verdict) => verdict?,
            Err(_) => {
                running.topology.lifecycle.stop();
                return Err(running.join().err().unwrap_or(Error::Panicked));
            }
        }
    }
    if let Some(verdict) = verdict {
        stage.enter("this node is not a member of a cluster yet");
        admission::wait(&verdict)?;
    }
    if listens_late {
        stage.enter("this node is getting the users and settings of its cluster");
        let opened = get_catalog(&topology, mode.is_guess).and_then(|inherited| {
            inherited.map(|inherited| mode.settle(inherited)).transpose()?;
            stage.enter("this node is opening its ports");
            listen(&topology, addresses)
        });
        // A member obeys `admin shutdown` also now. Its cores then end, and leave these steps undone.
        opened.map_err(|error| if topology.lifecycle.is_shut_down() { StartError::ShutDown.into() } else { error })?;
        drop(probes);
    }
    topology.lifecycle.set_opening(false);
    Ok(running)
}

/// Waits until the cores have the users, settings and subscriptions of the cluster, so that no client meets older ones.
/// With `inherits_mode` they also get its server mode, which it returns.
fn get_catalog(topology: &Topology, inherits_mode: bool) -> Result<Option<ServerMode>, Error> {
    let (done, result) = flume::bounded(1);
    let get = move |core: &CoreRc| {
        drop(cores::spawn_counted(core, async move |core| {
            let got = match catalog::follow::start(core).await {
                Ok(()) if inherits_mode => catalog::server_mode::inherit(core).await,
                got => got.map(|()| None),
            };
            if got.is_ok() && core.clustered {
                cores::gather::each_core(core, |core| {
                    let state = &mut *core.state.borrow_mut();
                    state.settings.defers_limit = false;
                    state.settings.limit(&mut state.store);
                })
                .await;
                messages::meet_members(core).await;
            }
            done.send(got)
        }))
    };
    topology.inboxes[0].send_blocking(CoreMessage::Run(Box::new(get)), None);
    let stopped = || StartError::Cluster { why: "the node stopped before it had its users".into(), hint: None };
    Ok(result.recv().unwrap_or_else(|_| Err(stopped()))?)
}

/// Starts to listen for clients on all cores. The node is a member of its cluster, so the hash seed is final, or
/// it has read its data.
fn listen(topology: &Topology, addresses: impl Fn(usize) -> ClientAddresses) -> Result<(), Error> {
    let (done, results) = flume::bounded(topology.cores());
    for (core, inbox) in topology.inboxes.iter().enumerate() {
        let listen = Listen { addresses: addresses(core), done: done.clone() };
        inbox.send_blocking(CoreMessage::Listen(Box::new(listen)), None);
    }
    drop(done);
    for _ in &topology.inboxes {
        results.recv().map_err(|_| Error::Panicked)??;
    }
    Ok(())
}
