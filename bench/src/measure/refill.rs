//! `gridkv-bench refill`: how fast an idle cluster fills a node, compared with the same bytes over plain TCP.
//!
//! ```text
//!   refill   one node holds all keys, and an empty one joins: the time from its first entry to its last
//!   moved    this program sends as many bytes of its memory to another process of it, which keeps them
//!   dropped  it sends one page again and again, and the other process forgets it: what the sockets alone can do
//! ```
//!
//! A receiver that keeps bytes needs memory from the system. A virtual machine gives memory back to its host some
//! seconds after it was freed, and then takes several times as long for it. So every run follows the same pause.
//!
//! All pairs of processes run on the same two cores, in turn, round after round. The results are medians. The CPU time
//! of the sender and of the receiver says more than the rate on a machine that has other work, and which of the two
//! limits the rate.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::time::ClockId;
use serde_json::json;

use crate::figures::failure::RunFailure;
use crate::figures::latency::median;
use crate::figures::progress::ProgressDisplay;
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::distribution::SizeDistribution;
use crate::load::fleet::{LoadFleet, LoadTarget};
use crate::load::options::{DataArgs, SizeArgs, count};
use crate::servers::child::cpu_time;
use crate::servers::mode::ClusterMode;
use crate::servers::nodes::{NodeArgs, NodeProcesses, loopback};
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;

/// The hidden command of the reading process.
pub(crate) const SINK: &str = "refill-sink";
/// Time limit for filling a node.
const FILLED: Duration = Duration::from_secs(170);
/// Interval between checks of the progress. Each takes time from the node that is filled.
const GLANCE: Duration = Duration::from_millis(10);
/// Bytes of one write: about as much as a node sends at a time.
const PAGE: usize = 64 << 10;

/// Measure how fast an idle cluster fills a node, and compare it with bare TCP
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RefillArgs {
    /// Number of keys in the cluster
    #[arg(long, default_value = "400k", value_parser = units::number, value_name = "COUNT")]
    keys: u64,
    /// Length of the values
    #[arg(long, default_value = "500", value_name = "BYTES")]
    value_size: SizeDistribution,
    /// Number of rounds
    #[arg(long, default_value = "3", value_parser = count, value_name = "COUNT")]
    rounds: usize,
    /// Pause before each run that needs memory
    #[arg(long, default_value = "5", value_parser = units::duration, value_name = "TIME")]
    pause: Duration,
    /// Replication mode of the cluster
    #[arg(long, value_enum, default_value = "leaderless", value_name = "MODE")]
    replication: ClusterMode,
    #[command(flatten)]
    each: NodeArgs,
    /// Show no progress
    #[arg(long, short)]
    quiet: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// How bytes were moved: seconds of time, and of CPU time at both ends.
#[derive(Clone, Copy, Debug)]
struct MovedBytes {
    bytes: u64,
    took: f64,
    sending: f64,
    receiving: f64,
}

impl MovedBytes {
    fn rate(&self) -> f64 {
        self.bytes as f64 / self.took
    }

    /// Seconds of CPU time for a mebibyte, at the sender and at the receiver.
    fn cpu_per_mib(&self) -> [f64; 2] {
        [self.sending, self.receiving].map(|cpu| cpu * f64::from(1 << 20) / self.bytes as f64)
    }

    fn to_json(self) -> serde_json::Value {
        let [sending, receiving] = self.cpu_per_mib();
        json!({"per_second": self.rate(), "sender_cpu_per_mib": sending, "receiver_cpu_per_mib": receiving})
    }
}

#[derive(Clone, Copy, Debug)]
struct RefillRound {
    refill: MovedBytes,
    tcp: MovedBytes,
    kept: MovedBytes,
}

/// Founds a cluster with one node that holds all keys, and a place for a second one.
fn found(args: &RefillArgs) -> Result<NodeProcesses, RunFailure> {
    let mut nodes = NodeProcesses::new(&args.each, loopback(2, 1)?)?;
    nodes.set("--replicas", 2);
    nodes.set("--shutdown-timeout", "0s");
    nodes.ask_for_mode(args.replication);
    nodes.found(1, FILLED)?;
    nodes.mode()?;
    let sizes = SizeArgs { key_size: SizeDistribution::Fixed(16), value_size: args.value_size.clone() };
    let data = DataArgs { keys: args.keys, sizes };
    let (first, requests) = (nodes.clients()[..1].to_vec(), data.requests(ServerProtocol::Resp, data.keys)?);
    let target = LoadTarget::new(first, requests, data.keys);
    let mut fleet = LoadFleet::connect(LoadTarget { connections: 8, check: true, sleeps: true, ..target })?;
    fleet.load(1, ProgressDisplay::unless(args.quiet))?;
    Ok(nodes)
}

/// Starts the second node and watches its copies grow. The node is removed afterwards.
fn refill(nodes: &mut NodeProcesses) -> Result<MovedBytes, RunFailure> {
    nodes.start(1, &[0])?;
    let deadline = Instant::now() + FILLED;
    let look = |nodes: &NodeProcesses| -> Result<_, RunFailure> {
        Ok((Instant::now(), nodes.cpu_time(0)?.as_secs_f64(), nodes.cpu_time(1)?.as_secs_f64()))
    };
    let (mut begun, mut last) = (look(nodes)?, (0, look(nodes)?));
    loop {
        let status = nodes.ask(1, "STATUS").unwrap_or_default();
        let number = |path: &str| status.pointer(path).and_then(serde_json::Value::as_u64);
        let (now, bytes) = (look(nodes)?, number("/here/filled_bytes").unwrap_or(0));
        match bytes {
            0 => begun = now,
            more if more > last.0 => last = (more, now),
            _ => {}
        }
        let whole = number("/shards/degraded") == Some(0) && number("/shards/filling") == Some(0);
        if last.0 > 0 && whole {
            break;
        }
        nodes.check()?;
        if now.0 > deadline {
            return Err(RunFailure::Program { program: "node 1".into(), what: "was not filled in time".into() });
        }
        std::thread::sleep(GLANCE);
    }
    nodes.kill(1);
    let (bytes, end) = last;
    let took = (end.0 - begun.0).as_secs_f64();
    Ok(MovedBytes { bytes, took, sending: end.1 - begun.1, receiving: end.2 - begun.2 })
}

/// Sends that many bytes to another process on the cores `there`, which `keeps` them after a `pause`, or not.
fn over_tcp(bytes: u64, there: &[usize], keeps: bool, pause: Duration) -> Result<MovedBytes, RunFailure> {
    let program = std::env::current_exe().map_err(RunFailure::io("finding this program"))?;
    let kept = if keeps { bytes } else { 0 };
    let source = vec![7; (kept as usize).next_multiple_of(PAGE).max(PAGE)];
    if keeps {
        std::thread::sleep(pause);
    }
    let start =
        || Command::new(program).args([SINK, &kept.to_string()]).stdout(Stdio::piped()).stdin(Stdio::null()).spawn();
    let mut child = pin::while_on(there, start)?.map_err(RunFailure::io("starting a process"))?;
    let mut port = String::new();
    let said = child.stdout.take().expect("it was piped");
    let moved = BufReader::new(said).read_line(&mut port).and_then(|_| {
        let port = port.trim().parse().map_err(io::Error::other)?;
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        let own = || ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from).map_err(io::Error::from);
        let (begun, before, theirs) = (Instant::now(), own()?, cpu_time(&child));
        for (sent, page) in (0..bytes as usize).step_by(PAGE).zip(source.chunks(PAGE).cycle()) {
            stream.write_all(&page[..PAGE.min(bytes as usize - sent)])?;
        }
        stream.shutdown(Shutdown::Write)?;
        stream.read_exact(&mut [0])?;
        let (took, sending) = (begun.elapsed().as_secs_f64(), (own()? - before).as_secs_f64());
        Ok((MovedBytes { bytes, took, sending, receiving: 0.0 }, theirs, cpu_time(&child)))
    });
    let _ = child.kill();
    let _ = child.wait();
    let (moved, before, after) = moved.map_err(RunFailure::io("moving bytes to another process"))?;
    Ok(MovedBytes { receiving: (after? - before?).as_secs_f64(), ..moved })
}

/// The other process.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SinkArgs {
    /// How many bytes it keeps of what it reads
    kept: u64,
}

/// The other process: prints its port, reads all data, and reports the end.
pub(crate) fn run_sink(args: &SinkArgs) -> Result<(), RunFailure> {
    let serve = || {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        println!("{}", listener.local_addr()?.port());
        let (mut stream, _) = listener.accept()?;
        let (mut page, mut kept) = (vec![0; PAGE], Vec::with_capacity(args.kept as usize));
        Read::by_ref(&mut stream).take(args.kept).read_to_end(&mut kept)?;
        while stream.read(&mut page)? > 0 {}
        stream.write_all(&[1])?;
        // This process stays until its CPU time was read: its parent ends it.
        stream.read(&mut page).map(drop)
    };
    serve().map_err(RunFailure::io("reading what another process writes"))
}

/// Measures and prints.
pub(crate) fn run(args: RefillArgs) -> Result<(), RunFailure> {
    let mut nodes = found(&args)?;
    let (allowed, mut rounds) = (pin::allowed()?, Vec::new());
    let [here, there] = [0, 1].map(|nth| pin::turn(&allowed, nth, 1));
    while rounds.len() < args.rounds && !interrupt::requested() {
        std::thread::sleep(args.pause);
        let refill = refill(&mut nodes).inspect_err(|_| nodes.keep_logs())?;
        let [tcp, kept] =
            [false, true].map(|keeps| pin::while_on(&here, || over_tcp(refill.bytes, &there, keeps, args.pause)));
        rounds.push(RefillRound { refill, tcp: tcp??, kept: kept?? });
    }
    if rounds.is_empty() {
        return Ok(());
    }
    let middle = |of: &dyn Fn(&RefillRound) -> f64| median(&rounds.iter().map(of).collect::<Vec<_>>());
    let share = |of: fn(&RefillRound) -> MovedBytes| middle(&|round| round.refill.rate() / of(round).rate());
    let bytes = rounds[0].refill.bytes;
    if args.json {
        let each = |round: &RefillRound| {
            let [refill, tcp, kept] = [round.refill, round.tcp, round.kept].map(MovedBytes::to_json);
            json!({"refill": refill, "tcp": tcp, "tcp_kept": kept})
        };
        let all: Vec<_> = rounds.iter().map(each).collect();
        println!(
            "{:#}",
            json!({"bytes": bytes, "share": share(|round| round.tcp), "share_of_kept": share(|round| round.kept), "rounds": all})
        );
        return Ok(());
    }
    let mut table = TextTable::new(["", "bytes", "rate", "refill : this", "CPU per MiB: sender", "receiver"]);
    for (name, of) in [
        ("refilling a node", (|round| round.refill) as fn(&RefillRound) -> MovedBytes),
        ("TCP, memory to memory", |round| round.kept),
        ("TCP, bytes dropped", |round| round.tcp),
    ] {
        let rate = format!("{}/s", units::bytes(middle(&|round| of(round).rate())));
        let [sending, receiving] =
            [0, 1].map(|end| units::latency(1e6 * middle(&|round| of(round).cpu_per_mib()[end])));
        table.row([name.into(), units::bytes(bytes as f64), rate, units::ratio(share(of)), sending, receiving]);
    }
    print!("{table}");
    Ok(())
}
