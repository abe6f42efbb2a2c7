//! `gridkv-bench resp`: puts load on one server of any kind, or on several that hold the same data.
//!
//! The steps: connect, write every key (if the mix reads, or if requested), warm up, measure, print.

use std::fs;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use gridkv_net::trust::TlsKeys;
use gridkv_net::trust::client::TrustedServers;
use serde::Serialize;

use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::progress::ProgressDisplay;
use crate::figures::units;
use crate::load::distribution::KeyDistribution;
use crate::load::fleet::{LoadFleet, LoadRun, LoadTarget};
use crate::load::options::{CpuList, DataArgs, HandArgs, cores, count};
use crate::load::pace::Arrivals;
use crate::load::report::{LoadReport, ReportFigures};
use crate::load::worker::RunLimit;
use crate::load::workload::{OperationKind, OperationMix};
use crate::servers::keeping::ask_how_kept;
use crate::servers::replies::ServerProtocol;

/// Most new keys in a run with a time limit. Keys must be long enough to tell them apart.
const MOST_INSERTS: u64 = 1_000_000_000;

/// Put load on a server that speaks RESP or memcached's text protocol
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RespArgs {
    /// Address of the server; with several, such as the nodes of a cluster, connections go to each in turn
    #[arg(long, short, default_value = "127.0.0.1:7379", value_delimiter = ',', value_name = "HOST:PORT")]
    addr: Vec<String>,
    /// Act as a Redis Cluster client: ask the server which node has each key, and send requests there
    #[arg(long)]
    cluster: bool,
    /// Protocol of the server: resp or memcached
    #[arg(long, default_value = "resp")]
    protocol: ServerProtocol,
    /// Send this password on every connection
    #[arg(long, env = "GRIDKV_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// Speak TLS, and trust the authority in this PEM file; `gridkv-node secret ca` prints that of a cluster
    #[arg(long, value_name = "FILE")]
    tls: Option<PathBuf>,
    #[command(flatten)]
    hands: HandArgs,
    /// Cores for the threads of the load generator, such as 1 or 1-3
    #[arg(long, value_parser = cores, value_name = "CPULIST")]
    pin: Option<CpuList>,
    /// Requests in flight per connection
    #[arg(long, short = 'P', default_value = "1", value_parser = count, value_name = "COUNT")]
    pipeline: usize,
    #[command(flatten)]
    data: DataArgs,
    /// Distribution of the keys: uniform, zipf(:SKEW), latest(:SKEW) [default: uniform, or that of the YCSB workload]
    #[arg(long, short)]
    distribution: Option<KeyDistribution>,
    /// Operations: get, set, insert, rmw and del with weights, such as get=95,set=5, or
    /// READS:WRITES, such as 9:1
    #[arg(long, short, default_value = "get=95,set=5", conflicts_with = "ycsb")]
    mix: OperationMix,
    /// A YCSB core workload: a, b, c, d or f
    #[arg(long, value_name = "LETTER")]
    ycsb: Option<String>,
    /// Send this many requests per second, however slow the server is; latency counts from when each was due
    #[arg(long, short, value_parser = count, value_name = "PER SECOND")]
    rate: Option<usize>,
    /// Spacing of the requests with --rate: even or poisson
    #[arg(long, default_value = "poisson", requires = "rate")]
    arrivals: Arrivals,
    /// End after this many operations
    #[arg(long, short = 'n', value_parser = count, value_name = "COUNT", conflicts_with = "seconds")]
    requests: Option<usize>,
    /// End after this time, such as 10 or 500ms [default: 10]
    #[arg(long, short, value_parser = units::duration, value_name = "TIME")]
    seconds: Option<Duration>,
    /// Warm-up time before the measurement [default: 500ms, or none with --requests]
    #[arg(long, value_parser = units::duration, value_name = "TIME")]
    warmup: Option<Duration>,
    /// Write every key once before the measurement; the default if the mix reads
    #[arg(long, conflicts_with = "no_load")]
    load: bool,
    /// Do not write the keys before the measurement
    #[arg(long)]
    no_load: bool,
    /// Compare every value read with the one written
    #[arg(long)]
    check: bool,
    /// Seed of the random choices
    #[arg(long, default_value = "1")]
    seed: u64,
    /// Show no progress
    #[arg(long, short)]
    quiet: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Serialize)]
struct RespDocument {
    addr: String,
    protocol: String,
    /// How the first server keeps its data, if it tells.
    mode: Option<String>,
    connections: usize,
    threads: usize,
    pipeline: usize,
    keys: u64,
    key_size: String,
    value_size: String,
    distribution: String,
    mix: String,
    rate: Option<usize>,
    loaded_per_second: Option<f64>,
    interrupted: bool,
    #[serde(flatten)]
    figures: ReportFigures,
}

/// Resolves a name and a port to an address.
pub(crate) fn resolve(text: &str) -> Result<SocketAddr, RunFailure> {
    let found = text.to_socket_addrs().map_err(RunFailure::io(format!("looking up {text}")))?;
    found.into_iter().next().ok_or_else(|| RunFailure::Usage(format!("{text} has no address")))
}

/// The result, and that of writing the keys, if they were written.
struct RespMeasured {
    report: LoadReport,
    loaded: Option<LoadReport>,
}

impl RespArgs {
    fn workload(&self) -> Result<(OperationMix, KeyDistribution), RunFailure> {
        let (mix, usual) = match &self.ycsb {
            Some(letter) => OperationMix::ycsb(letter).map_err(RunFailure::Usage)?,
            None => (self.mix.clone(), KeyDistribution::Uniform),
        };
        if self.cluster && (self.protocol == ServerProtocol::Memcached || mix.has(OperationKind::Insert)) {
            return Err(RunFailure::Usage(
                "--cluster works only with RESP and without inserts, because it needs the keys in advance".into(),
            ));
        }
        if self.protocol == ServerProtocol::Memcached && self.password.is_some() {
            return Err(RunFailure::Usage("memcached's text protocol has no password".into()));
        }
        Ok((mix, self.distribution.unwrap_or(usual)))
    }

    /// The servers to trust, if the connections are encrypted.
    fn trusted(&self) -> Result<Option<TrustedServers>, RunFailure> {
        let Some(path) = &self.tls else { return Ok(None) };
        let pem = fs::read(path).map_err(RunFailure::io(format!("reading {}", path.display())))?;
        let trusted = TrustedServers::new(&pem);
        let trusted =
            trusted.map_err(|error| RunFailure::Usage(format!("--tls: {}; {}", error.problem, error.hint)))?;
        Ok(Some(trusted))
    }

    /// How the first server keeps its data, if it tells.
    fn mode(&self) -> Result<Option<String>, RunFailure> {
        let Some(addr) = self.addr.first().filter(|_| self.protocol == ServerProtocol::Resp) else { return Ok(None) };
        Ok(ask_how_kept(resolve(addr)?, self.password.as_deref(), self.trusted()?.as_ref()))
    }

    fn measure(&self, mix: &OperationMix, distribution: KeyDistribution) -> Result<RespMeasured, RunFailure> {
        let progress = ProgressDisplay::unless(self.quiet);
        let inserts = match (mix.has(OperationKind::Insert), self.requests) {
            (false, _) => 0,
            (true, Some(requests)) => requests as u64,
            (true, None) => MOST_INSERTS,
        };
        let mut fleet = LoadFleet::connect(LoadTarget {
            addrs: self.addr.iter().map(|addr| resolve(addr)).collect::<Result<_, _>>()?,
            by_slots: self.cluster,
            protocol: self.protocol,
            password: self.password.clone(),
            tls: self.trusted()?.map(|trusted| Arc::new(TlsKeys::new(trusted.keys()))),
            connections: self.hands.connections,
            threads: self.hands.threads,
            pins: self.pin.clone().unwrap_or_default().0,
            requests: self.data.requests(self.protocol, self.data.keys + inserts)?,
            keys: self.data.keys,
            distribution,
            check: self.check,
            sleeps: false,
            replicas: 0,
            waits_for_disks: false,
            seed: self.seed,
        })?;
        let loads = self.load || (mix.reads() && !self.no_load);
        let loaded = if loads { Some(fleet.load(self.pipeline, progress)?) } else { None };
        let mut run = LoadRun {
            label: "warming up".into(),
            mix: mix.clone(),
            pipeline: self.pipeline,
            rate: self.rate.map(|rate| (rate as f64, self.arrivals)),
            limit: RunLimit::Time(self.warmup.unwrap_or(match self.requests {
                Some(_) => Duration::ZERO,
                None => Duration::from_millis(500),
            })),
        };
        if run.limit != RunLimit::Time(Duration::ZERO) && !interrupt::requested() {
            fleet.run(&run, progress)?;
        }
        run.label = format!("measuring {mix}");
        run.limit = match self.requests {
            Some(requests) => RunLimit::Count(requests as u64),
            None => RunLimit::Time(self.seconds.unwrap_or(Duration::from_secs(10))),
        };
        let report = if interrupt::requested() { LoadReport::new() } else { fleet.run(&run, progress)? };
        Ok(RespMeasured { report, loaded })
    }
}

pub(crate) fn run(args: RespArgs) -> Result<(), RunFailure> {
    let (mix, distribution) = args.workload()?;
    let RespMeasured { report, loaded } = args.measure(&mix, distribution)?;
    let mode = args.mode()?;
    let loaded = loaded.map(|report| report.rate);
    if args.json {
        let told = RespDocument {
            addr: args.addr.join(","),
            protocol: args.protocol.to_string(),
            mode,
            connections: args.hands.connections,
            threads: args.hands.threads,
            pipeline: args.pipeline,
            keys: args.data.keys,
            key_size: args.data.sizes.key_size.to_string(),
            value_size: args.data.sizes.value_size.to_string(),
            distribution: distribution.to_string(),
            mix: mix.to_string(),
            rate: args.rate,
            loaded_per_second: loaded,
            interrupted: interrupt::requested(),
            figures: report.figures(),
        };
        println!("{}", serde_json::to_string_pretty(&told).expect("figures are plain data"));
        return Ok(());
    }
    println!(
        "{}: {} connections, {} thread(s), pipeline {}, {} keys of {}, values of {} ({} in all), {distribution}, {mix}{}",
        args.addr.join(","),
        args.hands.connections,
        args.hands.threads,
        args.pipeline,
        units::count(args.data.keys as f64),
        args.data.sizes.key_size,
        args.data.sizes.value_size,
        units::bytes(args.data.sizes.bytes(args.data.keys)),
        args.rate.map(|rate| format!(", {} due", units::rate(rate as f64))).unwrap_or_default(),
    );
    if let Some(mode) = mode {
        println!("the server: {mode}");
    }
    if let Some(rate) = loaded {
        println!("the keys were written at {}", units::rate(rate));
    }
    if interrupt::requested() {
        println!("interrupted; so far:");
    }
    print!("\n{}", report.text());
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;

    use clap::Parser;

    use super::*;
    use crate::measure::echo::EchoServer;

    #[derive(Parser)]
    struct ClientLine {
        #[command(flatten)]
        args: RespArgs,
    }

    fn args(line: &str) -> RespArgs {
        ClientLine::try_parse_from(format!("resp --quiet {line}").split_whitespace()).unwrap().args
    }

    /// Runs an echo server and measures it.
    fn measured(line: &str) -> Result<RespMeasured, RunFailure> {
        let stop = Arc::new(AtomicBool::new(false));
        let (tell, listening) = mpsc::channel();
        let told = Arc::clone(&stop);
        let server = std::thread::spawn(move || {
            let mut echo = EchoServer::listen("127.0.0.1:0".parse().unwrap(), 64).unwrap();
            tell.send(echo.addr()).unwrap();
            echo.serve(&told)
        });
        let args = args(&format!("--addr {} {line}", listening.recv().unwrap()));
        let (mix, distribution) = args.workload()?;
        let measured = args.measure(&mix, distribution);
        stop.store(true, Ordering::Relaxed);
        server.join().unwrap().unwrap();
        measured
    }

    #[test]
    fn every_request_is_counted_once() {
        let RespMeasured { report, loaded } =
            measured("--threads 2 --connections 5 --pipeline 7 --keys 1k --requests 10001 --mix get=3,set=1").unwrap();
        assert_eq!(loaded.unwrap().of(OperationKind::Set).count(), 1000);
        assert_eq!(report.operations(), 10_001);
        assert_eq!(report.of(OperationKind::Get).count() + report.of(OperationKind::Set).count(), 10_001);
        assert!(report.of(OperationKind::Get).count() > report.of(OperationKind::Set).count());
        assert_eq!((report.error_count(), report.misses, report.wrong), (0, 0, 0));
        assert!(report.rate > 0.0 && report.elapsed > Duration::ZERO);
    }

    #[test]
    fn open_loops_and_read_modify_writes_are_counted_once() {
        let line = "--threads 2 --connections 3 --keys 100 --requests 2000 --mix rmw=1,insert=1,del=1 --no-load";
        for pace in ["--pipeline 4", "--pipeline 4 --rate 1m", "--rate 100k --arrivals even"] {
            let RespMeasured { report, loaded } = measured(&format!("{line} {pace}")).unwrap();
            assert!(loaded.is_none());
            let counts =
                [OperationKind::Rmw, OperationKind::Insert, OperationKind::Del].map(|kind| report.of(kind).count());
            assert_eq!(counts.iter().sum::<u64>(), 2000, "{pace}: {counts:?}");
            assert!(counts.iter().all(|&count| count > 500), "{pace}: {counts:?}");
        }
    }

    #[test]
    fn values_of_other_keys_are_found_out() {
        // The echo server answers all GETs with the same value, so every value is wrong.
        let report = measured("--keys 1k --requests 1000 --mix get --check").unwrap().report;
        assert_eq!((report.operations(), report.wrong), (1000, 1000));
    }

    #[test]
    fn nobody_there_is_said_plainly() {
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let args = args(&format!("--addr {free}"));
        let (mix, distribution) = args.workload().unwrap();
        let failure = args.measure(&mix, distribution).err().unwrap().to_string();
        assert!(failure.starts_with(&format!("cannot connect to {free}: ")), "{failure}");
    }

    #[test]
    fn a_server_that_takes_no_more_clients_is_quoted() {
        // The error may come before the first request, or as the reply to it.
        [0, 1].into_iter().for_each(is_refused_after_bytes);
    }

    fn is_refused_after_bytes(bytes: usize) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let args = args(&format!("--addr {} --connections 1", listener.local_addr().unwrap()));
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            std::io::Read::read_exact(&mut stream, &mut vec![0; bytes]).unwrap();
            std::io::Write::write_all(&mut stream, b"-ERR max number of clients reached\r\n").unwrap();
            // Wait until the client disconnects: a reset must not overtake the reply.
            let _ = std::io::Read::read_to_end(&mut stream, &mut Vec::new());
        });
        let (mix, distribution) = args.workload().unwrap();
        let failure = args.measure(&mix, distribution).err().unwrap().to_string();
        assert!(failure.contains("refused: ERR"), "{failure}");
        server.join().unwrap();
    }

    #[test]
    fn a_server_that_hangs_up_is_a_failure_not_a_panic() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let args = args(&format!("--addr {} --connections 1", listener.local_addr().unwrap()));
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            std::io::Read::read_exact(&mut stream, &mut [0; 100]).unwrap();
        });
        let (mix, distribution) = args.workload().unwrap();
        let failure = args.measure(&mix, distribution).err().unwrap();
        assert!(matches!(failure, RunFailure::HungUp { .. }), "{failure}");
        server.join().unwrap();
    }
}
