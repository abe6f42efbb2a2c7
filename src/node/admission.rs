//! Prepares a cluster node before its cores start: its identity, what it remembers, and whom it asks.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use gridkv_cluster::control::{ClusterEvent, NewCluster, Start};
use gridkv_cluster::map::{Candidate, HIGHEST_VERSION, NodeStorage, ReplicationMode};
use gridkv_cluster::quorum::Quorums;
use gridkv_cluster::register::Ballot;
use gridkv_engine::hash::Keyspace;
use gridkv_net::peer::PeerIdentity;

use crate::clock;
use crate::cluster::control::{self, EVENTS, Opening};
use crate::cluster::directory::Opened;
use crate::cluster::mode::choose_mode;
use crate::cluster::seeds::Seeds;
use crate::cluster::start_stage::StartStage;
use crate::commands::catalog;
use crate::config::Config;
use crate::node::address;
use crate::node::platform::Patience;
use crate::node::remembered::has_several_nodes;
use crate::{Error, StartError};

/// How long a node waits for admission before it gives up.
const ADMISSION: Duration = Duration::from_secs(60);

/// What the map says of a node without a peer port.
const NO_PEER_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// What the cores need to start, and what the node then waits for.
pub(crate) struct Prepared {
    pub(crate) identity: PeerIdentity,
    pub(crate) peer: SocketAddr,
    pub(crate) opening: Opening,
    /// The hash seed that the node remembers.
    pub(crate) seed: Option<u64>,
    pub(crate) verdict: flume::Receiver<Result<(), Error>>,
    pub(crate) events: flume::Receiver<ClusterEvent>,
}

/// Collects what the control plane needs. A node on all addresses gets its own as `advertise`, unless that is set.
///
/// # Errors
/// [`Error::Start`] and [`Error::Config`], each with what to do.
pub(crate) fn prepare(
    config: &mut Config,
    patience: &Patience,
    member: Option<(Opened, NodeStorage)>,
    client: Option<SocketAddr>,
    cores: usize,
    seed: u64,
    stage: &Arc<StartStage>,
) -> Result<Option<Prepared>, Error> {
    let rules = config.together_rules();
    let may_found = member.as_ref().is_some_and(|(opened, _)| opened.remembered.map.is_none());
    let catalog = if may_found { catalog::files::first_log(config)? } else { None };
    // A single node could admit another before it follows its catalog. That of a larger cluster may have changed.
    let own_map = member.as_ref().and_then(|(opened, _)| opened.remembered.newest());
    let own_map = own_map.filter(|map| !has_several_nodes(map));
    let own_log = own_map.as_ref().and_then(|map| map.catalog.as_ref()).or(catalog.as_ref());
    let dir = config.cluster.as_ref().and_then(|cluster| cluster.dir.as_deref());
    if !config.insecure && config.peer_port().is_some() {
        config.find_way_around(own_log.is_some_and(|log| catalog::files::keeps_strangers_out(dir, log)))?;
    }
    let (Some(cluster), Some((opened, storage))) = (&mut config.cluster, member) else { return Ok(None) };
    stage.enter("this node is looking up its own address and its seeds");
    let peer = if cluster.has_peer_port { patience.peer_port(cluster.peer_listen)? } else { NO_PEER_PORT };
    if cluster.advertise.is_none() && peer.ip().is_unspecified() {
        cluster.advertise = Some(address::find(peer, &cluster.seeds)?);
    }
    let advertised = cluster.advertise.unwrap_or(peer);
    let shards = config.shards.get();
    let has_data = storage == NodeStorage::UsedDisk;
    let remembered = opened.remembered.if_founded(if has_data { 0 } else { cluster.expect_nodes.into() }, opened.id);
    let known = remembered.known();
    let has_lost_map = has_data && opened.lost_map.is_some();
    if has_lost_map && cluster.seeds.is_empty() {
        let why = "its data belongs to a cluster, but its file `map` is missing or damaged, and it has no seeds to ask";
        return refused(why, "set --seed to nodes of that cluster");
    }
    if !cluster.has_peer_port && known.as_ref().is_some_and(has_several_nodes) {
        let why = "its directory belongs to a cluster with other nodes, and it has no peer port";
        return refused(why, "start it with --peer-listen as before, or choose another --dir");
    }
    if has_data && known.is_none() && cluster.expect_nodes > 0 && !has_lost_map {
        let why = "it has data on disk, and only the first node of a new cluster may start with data";
        return refused(why, "start it once without --seed and --expect-nodes, before the others");
    }
    if known.as_ref().is_some_and(|map| map.is_on_disk() != storage.lasts()) {
        let there = if storage.lasts() { "in memory" } else { "on disk" };
        let why = format!("its directory belongs to a cluster that keeps its data {there}");
        return refused(&why, &format!("start it with a backend {there}, or choose another --dir"));
    }
    if known.as_ref().is_some_and(|map| map.replication == ReplicationMode::Log) && storage == NodeStorage::Scratch {
        let why = "its directory belongs to a cluster with --replication log, which `lsm-memory` lacks";
        return refused(why, "start it with a backend in memory, or choose another --dir");
    }
    let will_found = known.is_none() && (cluster.seeds.is_empty() || cluster.expect_nodes > 0);
    if will_found && storage == NodeStorage::Scratch && cluster.replication.is_none() {
        let why = "`lsm-memory` works only in a leaderless cluster, which has neither collections nor transactions";
        return refused(why, "choose the backend `tiered`, or accept that with --replication leaderless");
    }
    if known.is_none() && remembered.voter.promised != Ballot::default() && cluster.seeds.is_empty() {
        let why = "its directory holds a vote, but not the cluster's map, and it has no seeds to ask";
        return refused(why, "set --seed to nodes of that cluster, or choose another --dir");
    }
    if let Some(map) = known.as_ref().filter(|map| map.placements.len() != usize::from(shards)) {
        let of_cluster = map.placements.len();
        let why = format!("its directory belongs to a cluster with {of_cluster} shards, not {shards}");
        return refused(&why, &format!("start it with --shards {of_cluster}, or choose another --dir"));
    }
    let seeds = Seeds::look_up(&cluster.seeds);
    let quorums = Quorums { n: cluster.replicas, w: cluster.write_quorum, r: cluster.read_quorum };
    let mode = choose_mode(cluster);
    let new = NewCluster { cluster: clock::random_seed().max(1), seed, shards, quorums, replication: mode.mode };
    let start = match cluster.expect_nodes {
        _ if has_lost_map => Start::Join(seeds.addresses()),
        0 if cluster.seeds.is_empty() => Start::Found(new),
        0 => Start::Join(seeds.addresses()),
        expect => Start::Agree { seeds: seeds.addresses(), expect: expect.into(), new },
    };
    // Clients of other nodes get this address. If the node advertises an address for peers, it is on that host.
    let client = config.advertise_client.or(client).unwrap_or_else(|| SocketAddr::new(advertised.ip(), 0));
    let client = if client.ip().is_unspecified() { SocketAddr::new(advertised.ip(), client.port()) } else { client };
    let about = Candidate {
        id: opened.id,
        boot: opened.boot,
        peer: advertised,
        client,
        core_ports: config.core_ports,
        cores: cores as u16,
        zone: cluster.zone.clone(),
        weight: cluster.weight,
        storage,
    };
    let identity = PeerIdentity {
        cluster: known.as_ref().map_or(0, |map| map.cluster),
        number: 0,
        node: opened.id.0,
        boot: opened.boot,
        shards,
        cores: cores as u16,
        peer: advertised,
        highest: HIGHEST_VERSION,
        rules: rules.digest(),
    };
    let remembered_seed = known.map(|map| map.seed).or(opened.lost_map.and_then(|held| held.seed));
    let (verdict_to, verdict) = flume::bounded(4);
    let (events_to, events) = flume::bounded(EVENTS);
    let opening = Opening {
        settings: control::settings(cluster, start, shards, about),
        new,
        mode,
        catalog,
        sequence: cluster.sequence,
        databases: config.limits.databases.try_into().expect("the configuration is valid"),
        busy_shards: rules.shards(Keyspace { seed, shards: config.shards, by_slots: true }),
        seeds,
        remembered,
        disk: opened.disk,
        data: config.data.as_ref().filter(|_| storage.lasts()).map(|data| data.dir.clone()),
        seed: clock::random_seed(),
        verdict: verdict_to,
        stage: stage.clone(),
        events: events_to,
        returns: cluster.dir.is_some(),
        shutdown_timeout: cluster.shutdown_timeout,
    };
    Ok(Some(Prepared { identity, peer, opening, seed: remembered_seed, verdict, events }))
}

/// Waits until the node is a member of its cluster.
///
/// # Errors
/// [`StartError::Cluster`]: the node is refused, or nobody answers.
pub(crate) fn wait(verdict: &flume::Receiver<Result<(), Error>>) -> Result<(), Error> {
    match verdict.recv_timeout(ADMISSION) {
        Ok(verdict) => verdict,
        Err(flume::RecvTimeoutError::Timeout) => {
            let why = format!(
                "no node admitted it within {} s: no seed answers or has an address, or too few voters answer (see the log)",
                ADMISSION.as_secs()
            );
            let hint = "--seed must name peer addresses (--peer-listen) of running nodes of one cluster, and most of \
                        its voters must run and reach this node's address (--advertise); if they are lost, \
                        see \"Most voters are lost\" in OPERATIONS.md";
            refused(&why, hint)
        }
        Err(flume::RecvTimeoutError::Disconnected) => {
            Err(StartError::Cluster { why: "the node stopped before it was admitted".into(), hint: None }.into())
        }
    }
}

fn refused<T>(why: &str, hint: &str) -> Result<T, Error> {
    Err(StartError::Cluster { why: why.to_owned(), hint: Some(hint.to_owned()) }.into())
}
