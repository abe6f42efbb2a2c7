//! Clusters of processes that speak RESP: GridKV nodes, or a Valkey primary with its replicas.

use std::net::SocketAddr;
use std::time::Duration;

use super::cases::{ClusterCase, ClusterKind};
use super::{ClusterArgs, MeasuredCluster, QuorumSizes, WHOLE};
use crate::figures::failure::RunFailure;
use crate::figures::progress::ProgressDisplay;
use crate::load::fleet::{LoadFleet, LoadRun, LoadTarget};
use crate::load::report::LoadReport;
use crate::load::worker::RunLimit;
use crate::load::workload::{OperationKind, OperationMix};
use crate::servers::mode::ClusterMode;
use crate::servers::nodes::{NodePlace, NodeProcesses};
use crate::servers::replies::ServerProtocol;
use crate::servers::valkey::ValkeyServers;

/// Connects the clients, and writes all keys and counters. Each batch waits for so many `replicas`.
fn loaded(args: &ClusterArgs, addrs: Vec<SocketAddr>, replicas: u8) -> Result<LoadFleet, RunFailure> {
    let requests = args.data.requests(ServerProtocol::Resp, args.data.keys)?;
    let mut fleet = LoadFleet::connect(LoadTarget {
        connections: args.clients,
        threads: args.threads,
        check: true,
        sleeps: true,
        replicas,
        waits_for_disks: args.fsync.as_deref() == Some("always"),
        ..LoadTarget::new(addrs, requests, args.data.keys)
    })?;
    for kind in [OperationKind::Set, OperationKind::Incr] {
        fleet.load_by(kind, 1, args.progress())?;
    }
    Ok(fleet)
}

fn run_of(case: &ClusterCase, label: String, length: Duration) -> LoadRun {
    let mix = OperationMix::only(case.kind);
    LoadRun { label, mix, pipeline: case.together, rate: None, limit: RunLimit::Time(length) }
}

/// Node processes and the connections to them. The fleet is dropped first.
pub(super) struct NodeCluster {
    fleet: LoadFleet,
    nodes: NodeProcesses,
}

impl NodeCluster {
    /// Founds a cluster and writes all keys. `None`, with a note, if the program lacks a mode that was not asked for.
    pub(super) fn start(
        args: &ClusterArgs,
        quorums: QuorumSizes,
        (kind, mode): (ClusterKind, ClusterMode),
        places: Vec<NodePlace>,
    ) -> Result<Option<NodeCluster>, RunFailure> {
        let mut nodes = NodeProcesses::new(&args.each.part(kind.name()), places)?;
        if let Some(fsync) = args.fsync.as_ref().filter(|_| kind != ClusterKind::InMemory) {
            nodes.set("--backend", "file");
            nodes.set("--fsync", fsync);
        }
        nodes.set("--replicas", quorums.replicas);
        nodes.set("--write-quorum", quorums.write_quorum);
        nodes.set("--read-quorum", quorums.read_quorum);
        nodes.ask_for_mode(mode);
        let founded = nodes.found(args.nodes, WHOLE).and_then(|()| match nodes.mode() {
            Err(RunFailure::Usage(why)) if args.replication.is_empty() => {
                eprintln!("gridkv-bench: skipped: {why}");
                Ok(None)
            }
            Err(failure) => Err(failure),
            Ok(_) => nodes.wait_until_settled(WHOLE).and_then(|()| loaded(args, nodes.clients(), 0).map(Some)),
        });
        match founded {
            Ok(fleet) => Ok(fleet.map(|fleet| NodeCluster { fleet, nodes })),
            Err(failure) => {
                nodes.keep_logs();
                Err(failure)
            }
        }
    }
}

impl MeasuredCluster for NodeCluster {
    fn prepare(&mut self) -> Result<(), RunFailure> {
        self.nodes.wait_until_whole(WHOLE).map(drop).inspect_err(|_| self.nodes.keep_logs())
    }

    fn cpu_time(&self) -> Result<Option<Duration>, RunFailure> {
        (0..self.nodes.count()).map(|at| self.nodes.cpu_time(at)).sum::<Result<_, _>>().map(Some)
    }

    fn run(
        &mut self,
        case: &ClusterCase,
        label: String,
        length: Duration,
        progress: ProgressDisplay,
    ) -> Result<LoadReport, RunFailure> {
        self.fleet.run(&run_of(case, label, length), progress).inspect_err(|_| self.nodes.keep_logs())
    }
}

/// A primary, its replicas, and the connections to the primary. The fleet is dropped first.
pub(super) struct ValkeyCluster {
    fleet: LoadFleet,
    servers: ValkeyServers,
}

impl ValkeyCluster {
    /// Starts as many servers as GridKV has copies.
    pub(super) fn start(args: &ClusterArgs, quorums: QuorumSizes) -> Result<ValkeyCluster, RunFailure> {
        let servers = ValkeyServers::start(quorums.replicas, args.fsync.as_deref())?;
        Ok(ValkeyCluster { fleet: loaded(args, vec![servers.primary()], quorums.write_quorum - 1)?, servers })
    }
}

impl MeasuredCluster for ValkeyCluster {
    fn cpu_time(&self) -> Result<Option<Duration>, RunFailure> {
        self.servers.cpu_time().map(Some)
    }

    fn run(
        &mut self,
        case: &ClusterCase,
        label: String,
        length: Duration,
        progress: ProgressDisplay,
    ) -> Result<LoadReport, RunFailure> {
        self.fleet.run(&run_of(case, label, length), progress)
    }
}
