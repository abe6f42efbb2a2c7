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
use crate::servers::child::{ChildServer, ServerRecipe};
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::mode::ClusterMode;
use crate::servers::nodes::{NodePlace, NodeProcesses};
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;
use crate::servers::scratch::ScratchFolder;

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
    servers: Vec<ChildServer>,
    _files: ScratchFolder,
}

impl ValkeyCluster {
    /// Starts as many servers as GridKV has copies. The kernel places them: the primary has most of the work.
    pub(super) fn start(args: &ClusterArgs, quorums: QuorumSizes) -> Result<ValkeyCluster, RunFailure> {
        let (files, cpus) = (ScratchFolder::named(&std::env::temp_dir(), "valkey")?, pin::allowed()?);
        let mut servers: Vec<ChildServer> = Vec::new();
        for at in 0..quorums.replicas {
            let dir = files.folder(&at.to_string())?.display().to_string();
            let mut flags = vec!["--dir".into(), dir, "--repl-diskless-sync-delay".into(), "0".into()];
            if let Some(fsync) = &args.fsync {
                let fsync = if fsync == "always" { "always" } else { "everysec" };
                flags.extend(["--appendonly", "yes", "--appendfsync", fsync].map(String::from));
            }
            if let Some(primary) = servers.first().map(|primary| primary.addr) {
                flags.extend(["--replicaof".into(), primary.ip().to_string(), primary.port().to_string()]);
            }
            servers.push(ChildServer::start(&ServerRecipe::other("valkey", 1)?.with_flags(flags), &cpus)?);
        }
        servers[0].wait_until(|addr| is_followed(addr, quorums.replicas - 1))?;
        let fleet = loaded(args, vec![servers[0].addr], quorums.write_quorum - 1)?;
        Ok(ValkeyCluster { fleet, servers, _files: files })
    }
}

/// Whether so many replicas confirm a write.
fn is_followed(primary: SocketAddr, replicas: u8) -> bool {
    let confirmed = ServerLink::connect(primary, Duration::from_secs(1)).and_then(|mut link| {
        link.call(&[b"SET", b"followed", b"yes"])?;
        link.call(&[b"WAIT", replicas.to_string().as_bytes(), b"100"])
    });
    confirmed.is_ok_and(|count| count == ServerAnswer::Number(replicas.into()))
}

impl MeasuredCluster for ValkeyCluster {
    fn cpu_time(&self) -> Result<Option<Duration>, RunFailure> {
        self.servers.iter().map(ChildServer::cpu_time).sum::<Result<_, _>>().map(Some)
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
