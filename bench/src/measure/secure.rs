//! `gridkv-bench secure`: what TLS, secured links and users' rights cost, beside redis-server and beside doing without.
//!
//! Each figure is the median of ratios of two measurements that follow each other. They compare the CPU time of the
//! servers, because encryption slows the load generator, too. Nodes do not poll (`--spin 0us`), as redis-server does
//! not: the time in which a node waits for the generator is no cost of a request.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use gridkv_net::trust::client::TrustedServers;
use gridkv_net::trust::{ClusterSecret, TlsKeys};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};

use crate::figures::bars::FigureBar::{AtLeast, AtMost};
use crate::figures::bars::{self, VerdictRow};
use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::latency::median;
use crate::load::distribution::SizeDistribution;
use crate::load::fleet::{LoadFleet, LoadTarget};
use crate::load::options::{DataArgs, PlaceArgs, SizeArgs};
use crate::load::workload::{OperationKind, OperationMix};
use crate::measure::rounds::{RoundArgs, each_us, in_turn};
use crate::servers::child::{ChildServer, ServerRecipe, free_port};
use crate::servers::mode::ClusterMode;
use crate::servers::nodes::{NodeArgs, NodePlace, NodeProcesses, loopback};
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;
use crate::servers::scratch::ScratchFolder;

const HOST: &str = "127.0.0.1";
/// Numbers of keys, with the bytes of their values.
const SHORT: (u64, u32) = (100_000, 64);
const LONG: (u64, u32) = (2000, 16 << 10);
/// New connections of each client in a round.
const GREETINGS: u64 = 8;
/// Pairs of clusters, each for all rounds. Two equal clusters differ by some percent for as long as they run, which is
/// as much as their links cost.
const CLUSTERS: usize = 6;
const FOUNDING: Duration = Duration::from_secs(60);

/// Measure what TLS, secured links and users' rights cost
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SecureArgs {
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    rounds: RoundArgs,
    /// Measure only this
    #[arg(long, value_enum, value_name = "WHAT")]
    only: Option<SecuredPart>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum SecuredPart {
    /// TLS on the port for clients.
    Clients,
    /// The check of rights.
    Users,
    /// Links between three nodes.
    Links,
}

/// Connections, and the CPU time of the servers behind them.
type TimedFleet<'a> = (LoadFleet, Box<dyn Fn() -> Result<Duration, RunFailure> + 'a>);

struct SecureRun {
    args: SecureArgs,
    files: ScratchFolder,
    verdicts: Vec<VerdictRow>,
}

fn target(addrs: Vec<SocketAddr>, (keys, value): (u64, u32)) -> Result<LoadTarget, RunFailure> {
    let sizes = SizeArgs { key_size: SizeDistribution::Fixed(16), value_size: SizeDistribution::Fixed(value) };
    Ok(LoadTarget::new(addrs, DataArgs { keys, sizes }.requests(ServerProtocol::Resp, keys)?, keys))
}

fn unusable(error: impl ToString) -> RunFailure {
    RunFailure::Usage(error.to_string())
}

/// Connects with a whole handshake, as a client without a ticket does, and asks once.
fn greet(certificate: &str, at: SocketAddr) -> io::Result<()> {
    let socket = TcpStream::connect(at)?;
    socket.set_nodelay(true)?;
    let mut stream = TrustedServers::new(certificate.as_bytes()).map_err(io::Error::other)?.connect(HOST, socket)?;
    stream.write_all(b"PING\r\n")?;
    stream.read_exact(&mut [0; b"+PONG\r\n".len()])
}

/// So many clients connect at the same time. For a single one the server would fall asleep four times in each
/// handshake, which limits no rate.
fn greet_together(certificate: &str, at: SocketAddr, clients: usize) -> io::Result<()> {
    std::thread::scope(|scope| {
        let client = |_| scope.spawn(|| (0..GREETINGS).try_for_each(|_| greet(certificate, at)));
        let clients: Vec<_> = (0..clients).map(client).collect();
        clients.into_iter().try_for_each(|client| client.join().expect("a client reports its errors"))
    })
}

impl SecureRun {
    fn start(&self, mut recipe: ServerRecipe, flags: &[&str]) -> Result<ChildServer, RunFailure> {
        recipe.args.extend(flags.iter().map(ToString::to_string));
        ChildServer::start(&recipe, &self.args.place.server_core.0)
    }

    fn node(&self, flags: &[&str]) -> Result<ChildServer, RunFailure> {
        self.start(ServerRecipe::ours(self.args.place.node.as_deref())?, &[flags, &["--spin", "0us"]].concat())
    }

    /// Connects to a server, and writes all keys.
    fn loaded<'a>(&self, server: &'a ChildServer, target: LoadTarget) -> Result<TimedFleet<'a>, RunFailure> {
        let mut fleet = LoadFleet::connect(self.args.place.hands(self.args.rounds.connections, target))?;
        fleet.load(1, self.args.rounds.progress())?;
        Ok((fleet, Box::new(|| server.cpu_time())))
    }

    /// The `cost` of two sides, in turn.
    fn pairs(
        &self,
        mut cost: impl FnMut(&SecureArgs, usize) -> Result<f64, RunFailure>,
    ) -> Result<Vec<[f64; 2]>, RunFailure> {
        let mut costs = [Vec::new(), Vec::new()];
        for (_, side) in in_turn(self.args.rounds.rounds, 2).take_while(|_| !interrupt::requested()) {
            costs[side].push(cost(&self.args, side)?);
        }
        Ok(costs[0].iter().zip(&costs[1]).map(|(first, second)| [*first, *second]).collect())
    }

    /// The CPU time of a request on two sides, in turn.
    fn request_pairs<'a>(
        &self,
        what: &str,
        (operation, pipeline): (OperationKind, usize),
        sides: [&mut TimedFleet<'a>; 2],
    ) -> Result<Vec<[f64; 2]>, RunFailure> {
        let run = self.args.rounds.run(what.to_owned(), &OperationMix::only(operation), pipeline);
        self.pairs(|SecureArgs { rounds, .. }, side| {
            let (fleet, cpu_time) = &mut *sides[side];
            let measured = rounds.measure_by(fleet, cpu_time, &run, rounds.progress())?;
            match measured.report.error_count() {
                0 => Ok(measured.cpu_us()),
                errors => Err(unusable(format!("{what}: {errors} requests got an error"))),
            }
        })
    }

    /// Notes how many times as much the first side does in the same CPU time.
    fn judge(&mut self, (what, least): (&'static str, f64), pairs: &[[f64; 2]]) {
        let ratios: Vec<f64> = pairs.iter().map(|[first, second]| second / first).collect();
        self.verdicts.push(VerdictRow { what, measured: median(&ratios), bar: AtLeast(least) });
    }

    fn compare<'a>(
        &mut self,
        bar: (&'static str, f64),
        load: (OperationKind, usize),
        sides: [&mut TimedFleet<'a>; 2],
    ) -> Result<(), RunFailure> {
        let pairs = self.request_pairs(bar.0, load, sides)?;
        self.judge(bar, &pairs);
        Ok(())
    }

    fn clients(&mut self) -> Result<(), RunFailure> {
        use OperationKind::Get;
        // The kind of key that a node makes for itself.
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(unusable)?;
        let made = CertificateParams::new([HOST.to_owned()]).and_then(|about| about.self_signed(&key));
        let pem = made.map_err(unusable)?.pem();
        let (cert, key) = (self.files.file("crt", &pem)?, self.files.file("key", &key.serialize_pem())?);
        let ours = self.node(&["--tls-cert", &cert, "--tls-key", &key])?;
        let redis_at = SocketAddr::new(ours.addr.ip(), free_port()?);
        let port = redis_at.port().to_string();
        let flags = ["--tls-port", &port, "--tls-cert-file", &cert, "--tls-key-file", &key, "--tls-auth-clients", "no"];
        let redis = self.start(ServerRecipe::other("redis", 1)?, &flags)?;
        let keys = Arc::new(TlsKeys::new(TrustedServers::new(pem.as_bytes()).map_err(unusable)?.keys()));
        let sealed = |at, data| target(vec![at], data).map(|plain| LoadTarget { tls: Some(keys.clone()), ..plain });

        let plain = &mut self.loaded(&ours, target(vec![ours.addr], SHORT)?)?;
        let tls = &mut self.loaded(&ours, sealed(ours.addr, SHORT)?)?;
        let theirs = &mut self.loaded(&redis, sealed(redis_at, SHORT)?)?;
        self.compare(("GET over TLS : plain", 0.85), (Get, 1), [tls, plain])?;
        self.compare(("GET over TLS : plain, pipeline 16", 0.85), (Get, 16), [tls, plain])?;
        self.compare(("GET over TLS : redis", 1.1), (Get, 1), [tls, theirs])?;
        self.compare(("GET over TLS : redis, pipeline 16", 2.5), (Get, 16), [tls, theirs])?;
        *tls = self.loaded(&ours, sealed(ours.addr, LONG)?)?;
        *theirs = self.loaded(&redis, sealed(redis_at, LONG)?)?;
        self.compare(("GET over TLS : redis, 16 KiB", 1.2), (Get, 1), [tls, theirs])?;

        let pairs = self.pairs(|args, side| {
            let (server, at) = [(&ours, ours.addr), (&redis, redis_at)][side];
            let before = server.cpu_time()?;
            let clients = args.rounds.connections;
            pin::while_on(&args.place.client_core.0, || greet_together(&pem, at, clients))?
                .map_err(RunFailure::io("connecting with TLS"))?;
            Ok(each_us(server.cpu_time()? - before, GREETINGS * clients as u64))
        })?;
        self.judge(("new TLS connections : redis", 2.0), &pairs);
        let each = median(&pairs.iter().map(|[ours, _]| *ours).collect::<Vec<_>>());
        let what = "part of a core for 500 of them per second";
        self.verdicts.push(VerdictRow { what, measured: 500.0 * each / 1e6, bar: AtMost(0.15) });
        Ok(())
    }

    fn users(&mut self) -> Result<(), RunFailure> {
        // The last pattern is the one that fits.
        let patterns: String = (1..10).map(|nth| format!("~app{nth}:* ")).collect();
        let names = (1..100).map(|nth| format!("user{nth}")).chain(["default".to_owned()]);
        let users: String = names.map(|name| format!("user {name} on nopass +@all {patterns}~key:*\n")).collect();
        let nodes = [self.node(&["--aclfile", &self.files.file("users", &users)?])?, self.node(&[])?];
        let [limited, free] = nodes.each_ref().map(|node| self.loaded(node, target(vec![node.addr], SHORT)?));
        let bar = ("GET with 10 key patterns : without, pipeline 16", 0.9);
        self.compare(bar, (OperationKind::Get, 16), [&mut limited?, &mut free?])
    }

    /// Starts three nodes, and writes all keys.
    fn cluster(
        &self,
        name: &str,
        places: Vec<NodePlace>,
        secret: Option<&str>,
    ) -> Result<TimedFleet<'static>, RunFailure> {
        let each = NodeArgs::in_folder(self.args.place.node.clone(), self.files.folder(name)?);
        let mut nodes = NodeProcesses::new(&each, places)?;
        nodes.set("--spin", "0us");
        secret.into_iter().for_each(|secret| nodes.set("--secret-file", secret));
        nodes.found(3, FOUNDING)?;
        if nodes.mode()? == ClusterMode::Log {
            nodes.wait_until_settled(FOUNDING)?;
        }
        let connections = self.args.rounds.connections;
        let mut fleet =
            LoadFleet::connect(LoadTarget { connections, sleeps: true, ..target(nodes.clients(), SHORT)? })?;
        fleet.load(1, self.args.rounds.progress())?;
        Ok((fleet, Box::new(move || (0..3).map(|at| nodes.cpu_time(at)).sum())))
    }

    fn links(&mut self) -> Result<(), RunFailure> {
        const LOADS: [(&str, usize); 2] = [("quorum SET, links secured : plain", 1), ("the same, pipeline 16", 16)];
        let secret = self.files.file("secret", &ClusterSecret::random().map_err(unusable)?.to_file())?;
        let mut pairs = [Vec::new(), Vec::new()];
        for nth in (0..CLUSTERS).take_while(|_| !interrupt::requested()) {
            let mut places = loopback(6, 1)?;
            (0..3).for_each(|at| places[at + 3].cores = places[at].cores.clone());
            // They take turns in starting first.
            let mut start = |side: usize| {
                let secret = (side == nth % 2).then_some(secret.as_str());
                self.cluster(&format!("cluster-{nth}-{side}"), places.drain(..3).collect(), secret)
            };
            let mut sides = [start(0)?, start(1)?];
            sides.rotate_left(nth % 2);
            for ((what, pipeline), pairs) in LOADS.into_iter().zip(&mut pairs) {
                pairs.extend(self.request_pairs(what, (OperationKind::Set, pipeline), sides.each_mut())?);
            }
        }
        LOADS.into_iter().zip(&pairs).for_each(|((what, _), pairs)| self.judge((what, 0.95), pairs));
        Ok(())
    }
}

/// Measures and prints.
pub(crate) fn run(args: SecureArgs) -> Result<(), RunFailure> {
    let mut run = SecureRun { args, files: ScratchFolder::new(&std::env::temp_dir())?, verdicts: Vec::new() };
    for part in run.args.only.as_ref().map_or(SecuredPart::value_variants(), std::slice::from_ref).to_vec() {
        match part {
            SecuredPart::Clients => run.clients()?,
            SecuredPart::Users => run.users()?,
            SecuredPart::Links => run.links()?,
        }
        if interrupt::requested() {
            return Ok(());
        }
    }
    match run.args.rounds.json {
        true => println!("{:#}", serde_json::json!(run.verdicts)),
        false => print!("{}", bars::table("work per CPU time", &run.verdicts)),
    }
    Ok(())
}
