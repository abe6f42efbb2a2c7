//! `gridkv-bench hostile`: what a client notices while strangers harass a port of its node.
//!
//! ```text
//!   client     the same load all the time: quiet · harassed · quiet · harassed …      first one port, then the next
//!   strangers                                ▲ half handshakes, garbage, slow senders, failed logins; datagrams
//! ```
//!
//! Both halves of a pair follow each other, so a busy machine changes them equally. The strangers come at a fixed rate,
//! and use the cores of the client. So the client loses their part of a CPU even if the node notices nothing; the table
//! shows that part beside the rates.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use gridkv_net::trust::certificate::authorities;
use gridkv_net::trust::client::TrustedServers;
use gridkv_net::trust::{ClusterSecret, TrustError};
use nix::time::ClockId;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use serde::Serialize;

use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::latency::{Latencies, median};
use crate::figures::progress::ProgressDisplay;
use crate::figures::table::TextTable;
use crate::figures::units;
use crate::load::fleet::{LoadFleet, LoadRun, LoadTarget};
use crate::load::options::{DataArgs, PlaceArgs, count};
use crate::load::worker::RunLimit;
use crate::load::workload::{OperationKind, OperationMix};
use crate::servers::child::{ChildServer, ServerRecipe, free_port};
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;
use crate::servers::scratch::ScratchFolder;

const PASSWORD: &str = "open sesame";

/// Measure a client's rate while strangers harass each port of its node
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HostileArgs {
    #[command(flatten)]
    place: PlaceArgs,
    #[command(flatten)]
    data: DataArgs,
    /// How long each port is harassed
    #[arg(long, default_value = "10m", value_parser = units::duration, value_name = "TIME")]
    time: Duration,
    /// Harass all ports at the same time, each at the full rate
    #[arg(long)]
    together: bool,
    /// How long a harassed part is; a quiet one takes a second at most
    #[arg(long, default_value = "5", value_parser = units::duration, value_name = "TIME")]
    part: Duration,
    /// New connections of strangers per second; ten times as many datagrams
    #[arg(long, default_value = "1000", value_parser = count, value_name = "PER SECOND")]
    strangers: usize,
    /// Connections that strangers hold open on a port; then they leave the oldest
    #[arg(long, default_value = "2000", value_parser = count, value_name = "COUNT")]
    held: usize,
    /// All strangers do this; otherwise they take turns with everything that fits a port
    #[arg(long, value_enum, value_name = "WHAT")]
    only: Option<Opening>,
    /// Number of connections of the client
    #[arg(long, short, default_value = "50", value_parser = count, value_name = "COUNT")]
    connections: usize,
    /// Most requests in flight per connection
    #[arg(long, short = 'P', default_value = "1", value_parser = count, value_name = "COUNT")]
    pipeline: usize,
    /// Show no progress
    #[arg(long, short)]
    quiet: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// A port of the node, and what strangers do there.
#[derive(Clone, Copy, Debug)]
struct HarassedPort {
    name: &'static str,
    at: SocketAddr,
    is_udp: bool,
    /// The first bytes of connections; they are used in turn.
    openings: &'static [Opening],
}

/// What a stranger sends first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Opening {
    /// The first half of a TLS handshake.
    HalfHandshake,
    /// The whole of its first part, and nothing after the answer.
    Handshake,
    /// Random bytes.
    Garbage,
    /// One byte of a command or a request; another one now and then.
    Slow,
    /// A wrong password.
    Login,
}

/// The client during all quiet, or all harassed, parts.
#[derive(Clone, Debug, Default)]
struct ClientParts {
    rates: Vec<f64>,
    latencies: Option<Latencies>,
    /// Microseconds of the node's CPU time for each request.
    cpu_us: Vec<f64>,
}

#[derive(Debug, Serialize)]
struct ClientFigures {
    rate: f64,
    p99_us: f64,
    node_cpu_us_per_request: f64,
}

/// The results for one port.
#[derive(Debug, Serialize)]
struct HostileRow {
    port: &'static str,
    /// Connections or datagrams that the strangers have sent.
    strangers: u64,
    /// The part of a CPU that the strangers took from the client, in this process.
    strangers_cpu: f64,
    quiet: ClientFigures,
    harassed: ClientFigures,
}

impl ClientParts {
    fn figures(&self) -> ClientFigures {
        let p99_us = self.latencies.as_ref().map_or(0.0, |latencies| latencies.at_us(0.99));
        ClientFigures { rate: median(&self.rates), p99_us, node_cpu_us_per_request: median(&self.cpu_us) }
    }
}

fn text(rows: &[HostileRow]) -> String {
    let mut table = TextTable::new([
        "port",
        "strangers",
        "quiet",
        "harassed",
        "ratio",
        "client's CPU they took",
        "p99 quiet",
        "p99 harassed",
        "node CPU/request",
    ]);
    for row in rows {
        let (quiet, harassed) = (&row.quiet, &row.harassed);
        table.row([
            row.port.to_owned(),
            units::count(row.strangers as f64),
            units::rate(quiet.rate),
            units::rate(harassed.rate),
            units::ratio(harassed.rate / quiet.rate),
            format!("{:.0} %", 100.0 * row.strangers_cpu),
            units::latency(quiet.p99_us),
            units::latency(harassed.p99_us),
            format!("{:.2} → {:.2} µs", quiet.node_cpu_us_per_request, harassed.node_cpu_us_per_request),
        ]);
    }
    table.to_string()
}

/// The first message of a client that begins TLS.
fn client_hello(secret: &ClusterSecret) -> Result<Vec<u8>, RunFailure> {
    let failed = |error: TrustError| RunFailure::Usage(error.problem);
    let trusted = TrustedServers::new(authorities(secret).map_err(failed)?.as_bytes()).map_err(failed)?;
    let mut hello = vec![0; 16 << 10];
    let exchange = || {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let client = TcpStream::connect(listener.local_addr()?)?;
        // It ends with an error when the listener is gone.
        let greeting = std::thread::spawn(move || drop(trusted.connect("localhost", client)));
        let len = listener.accept()?.0.read(&mut hello)?;
        drop((listener, greeting));
        Ok(len)
    };
    let len = exchange().map_err(RunFailure::io("recording a TLS handshake"))?;
    hello.truncate(len);
    Ok(hello)
}

/// Sends datagrams that look sealed, until `ended` is set.
fn send_datagrams(at: SocketAddr, per_second: usize, ended: &AtomicBool, sent: &AtomicU64) {
    let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)) else { return };
    let (mut random, begun) = (SmallRng::seed_from_u64(1), Instant::now());
    let mut bytes = [0; 1200];
    while !ended.load(Ordering::Relaxed) {
        while (sent.load(Ordering::Relaxed) as f64) < begun.elapsed().as_secs_f64() * per_second as f64 {
            random.fill_bytes(&mut bytes);
            bytes[..2].copy_from_slice(&[0x53, 1]);
            let _ = socket.send_to(&bytes[..random.random_range(28..1200)], at);
            sent.fetch_add(1, Ordering::Relaxed);
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Opens connections, says something strange, and leaves the oldest ones, until `ended` is set.
fn connect_strangers(port: HarassedPort, hello: &[u8], args: &HostileArgs, ended: &AtomicBool, sent: &AtomicU64) {
    let per_second = args.strangers;
    let (mut random, begun) = (SmallRng::seed_from_u64(1), Instant::now());
    let mut held: VecDeque<(TcpStream, Opening)> = VecDeque::new();
    while !ended.load(Ordering::Relaxed) {
        while (sent.load(Ordering::Relaxed) as f64) < begun.elapsed().as_secs_f64() * per_second as f64 {
            let nth = sent.fetch_add(1, Ordering::Relaxed) as usize;
            // The node may refuse connections: that is its right.
            let Ok(mut stream) = TcpStream::connect_timeout(&port.at, Duration::from_millis(100)) else { break };
            let opening = args.only.unwrap_or(port.openings[nth % port.openings.len()]);
            let _ = stream.set_nonblocking(true);
            let _ = match opening {
                Opening::HalfHandshake => stream.write(&hello[..hello.len() / 2]),
                Opening::Handshake => stream.write(hello),
                Opening::Garbage => {
                    let mut bytes = [0; 512];
                    random.fill_bytes(&mut bytes);
                    stream.write(&bytes)
                }
                Opening::Slow => stream.write(b"*"),
                Opening::Login => stream.write(b"*2\r\n$4\r\nAUTH\r\n$5\r\nguess\r\n"),
            };
            held.push_back((stream, opening));
            if held.len() > args.held {
                held.pop_front();
            }
        }
        if let Some((stream, Opening::Slow)) = held.get_mut(random.random_range(0..args.held)) {
            let _ = stream.write(b"1");
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// The node that is harassed. Its secret lies in a file that is removed at the end.
struct HarassedNode {
    server: ChildServer,
    ports: [HarassedPort; 4],
    hello: Vec<u8>,
    _files: ScratchFolder,
}

impl HarassedNode {
    fn start(place: &PlaceArgs) -> Result<HarassedNode, RunFailure> {
        use Opening::{Garbage, HalfHandshake, Handshake, Login, Slow};
        let secret = ClusterSecret::random().map_err(|error| RunFailure::Usage(error.problem))?;
        let hello = client_hello(&secret)?;
        let files = ScratchFolder::new(&std::env::temp_dir())?;
        let file = files.file("secret", &secret.to_file())?;
        let [http, peers] = [free_port()?, free_port()?].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let mut recipe = ServerRecipe::ours(place.node.as_deref())?;
        for (flag, value) in [("--http", http.to_string()), ("--peer-listen", peers.to_string())] {
            let at = recipe.args.iter().position(|arg| arg == flag).expect("our recipe has this flag");
            recipe.args[at + 1] = value;
        }
        recipe.args.extend(["--secret-file", &file, "--requirepass", PASSWORD].map(str::to_owned));
        let server = ChildServer::start(&recipe, &place.server_core.0)?;
        let port = |name, at, openings| HarassedPort { name, at, is_udp: false, openings };
        let ports = [
            port("clients", server.addr, &[HalfHandshake, Handshake, Garbage, Slow, Login]),
            port("HTTP", http, &[HalfHandshake, Handshake, Garbage, Slow]),
            port("nodes, TCP", peers, &[HalfHandshake, Handshake, Garbage, Slow]),
            HarassedPort { name: "nodes, UDP", at: peers, is_udp: true, openings: &[] },
        ];
        Ok(HarassedNode { server, ports, hello, _files: files })
    }
}

pub(crate) fn run(args: HostileArgs) -> Result<(), RunFailure> {
    let node = HarassedNode::start(&args.place)?;
    let progress = ProgressDisplay::unless(args.quiet);
    let requests = args.data.requests(ServerProtocol::Resp, args.data.keys)?;
    let target = LoadTarget::new(vec![node.server.addr], requests, args.data.keys);
    let target = LoadTarget { password: Some(PASSWORD.to_owned()), ..target };
    let mut fleet = LoadFleet::connect(args.place.hands(args.connections, target))?;
    fleet.load(16, progress)?;
    let mix = OperationMix::new(vec![(OperationKind::Get, 9), (OperationKind::Set, 1)]).map_err(RunFailure::Usage)?;
    let pairs = (args.time.as_secs_f64() / args.part.as_secs_f64()).ceil().max(1.0) as usize;
    let mut rows = Vec::new();
    for ports in node.ports.chunks(if args.together { node.ports.len() } else { 1 }) {
        let name = if args.together { "all" } else { ports[0].name };
        let (mut parts, sent) = ([ClientParts::default(), ClientParts::default()], AtomicU64::new(0));
        let (took_us, mut harassed_for) = (AtomicU64::new(0), Duration::ZERO);
        for at in 0..2 * pairs {
            if interrupt::requested() {
                break;
            }
            let is_harassed = at % 2 == 1;
            let run = LoadRun {
                label: format!("{name}: {}", if is_harassed { "harassed" } else { "quiet" }),
                mix: mix.clone(),
                pipeline: args.pipeline,
                rate: None,
                limit: RunLimit::Time(if is_harassed { args.part } else { args.part.min(Duration::from_secs(1)) }),
            };
            let ended = AtomicBool::new(!is_harassed);
            let (before, begun) = (node.server.cpu_time()?, Instant::now());
            let report = std::thread::scope(|scope| {
                for port in ports {
                    scope.spawn(|| {
                        let came = AtomicU64::new(0);
                        let harass = || match port.is_udp {
                            true => send_datagrams(port.at, 10 * args.strangers, &ended, &came),
                            false => connect_strangers(*port, &node.hello, &args, &ended, &came),
                        };
                        pin::while_on(&args.place.client_core.0, harass).expect("the client runs on these cores");
                        sent.fetch_add(came.into_inner(), Ordering::Relaxed);
                        let own = ClockId::CLOCK_THREAD_CPUTIME_ID.now().map_or(Duration::ZERO, Duration::from);
                        took_us.fetch_add(own.as_micros() as u64, Ordering::Relaxed);
                    });
                }
                let report = fleet.run(&run, progress);
                ended.store(true, Ordering::Relaxed);
                report
            })?;
            let cpu = node.server.cpu_time()? - before;
            if is_harassed {
                harassed_for += begun.elapsed();
            }
            let part = &mut parts[usize::from(is_harassed)];
            part.rates.push(report.rate);
            part.cpu_us.push(cpu.as_secs_f64() * 1e6 / report.operations().max(1) as f64);
            part.latencies.get_or_insert_with(Latencies::new).add(&report.all());
        }
        let [quiet, harassed] = parts.map(|part| part.figures());
        let strangers_cpu = took_us.into_inner() as f64 / harassed_for.as_micros().max(1) as f64;
        rows.push(HostileRow { port: name, strangers: sent.into_inner(), strangers_cpu, quiet, harassed });
    }
    match args.json {
        true => println!("{}", serde_json::to_string_pretty(&rows).expect("figures are plain data")),
        false => print!("{}", text(&rows)),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_among_strangers_stands_beside_the_quiet_one() {
        let figures = |rate| ClientFigures { rate, p99_us: 90.0, node_cpu_us_per_request: 2.0 };
        let row = HostileRow {
            port: "HTTP",
            strangers: 5000,
            strangers_cpu: 0.04,
            quiet: figures(2000.0),
            harassed: figures(1900.0),
        };
        let text = text(&[row]);
        for part in ["HTTP", "2.00 k/s", "1.90 k/s", "0.95", "4 %"] {
            assert!(text.contains(part), "no '{part}' in\n{text}");
        }
    }

    #[test]
    fn a_handshake_is_recorded() {
        let hello = client_hello(&ClusterSecret::random().unwrap()).unwrap();
        assert!(hello.len() > 100 && hello[0] == 0x16);
    }
}
