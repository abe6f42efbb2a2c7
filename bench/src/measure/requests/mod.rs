//! `gridkv-bench requests`: what applications send to a cluster: many keys, mixed commands, scripts and transactions.
//!
//! | figure | measured |
//! |---|---|
//! | round trips and bytes between nodes | for one client, through a relay that passes them on in steps |
//! | CPU time and packets | for many clients (`loads`), in turn with a Valkey that has two replicas |
//!
//! Loopback hides all waiting, so a request may look cheap in the second part and still be slow on a real network.
//! Learning is off, so that no key moves meanwhile.

mod loads;

use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;

use self::loads::{FILLS, LOADS, LoadClient, RequestLoad, crowd};
use crate::figures::failure::RunFailure;
use crate::figures::latency::{median, median_ratio};
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::options::{count, is_chosen};
use crate::measure::rounds::{each_us, in_turn};
use crate::servers::nodes::{NodeArgs, NodeProcesses, loopback};
use crate::servers::stepped::SteppedRelay;
use crate::servers::valkey::ValkeyServers;

const WHOLE: Duration = Duration::from_secs(180);
/// How often the round trips of one request are counted. A count is never too low.
const TRIES: usize = 3;
/// Steps after a reply, in which the rest of its work crosses.
const AFTER_REPLY: u64 = 8;
/// For so many steps all clients send a request for hot keys.
const HOT_STEPS: u32 = 80;

/// Count round trips, bytes and packets of what applications send to a cluster, and its CPU time beside Valkey
#[derive(Debug, clap::Args)]
pub(crate) struct RequestsArgs {
    /// Number of nodes
    #[arg(long, default_value = "3", value_parser = clap::value_parser!(u8).range(3..=9), value_name = "COUNT")]
    nodes: u8,
    /// Only the requests whose names begin with one of these, with slashes between them; a wrong name lists all
    #[arg(long, value_delimiter = '/', value_name = "NAME/NAME")]
    only: Vec<String>,
    /// Requests that a client sends at once
    #[arg(long, default_value = "1,16", value_delimiter = ',', value_parser = count, value_name = "LIST")]
    pipelines: Vec<usize>,
    /// Number of clients, over all nodes
    #[arg(long, default_value = "32", value_parser = count, value_name = "COUNT")]
    clients: usize,
    /// Number of keys of each kind
    #[arg(long, default_value = "20k", value_parser = count, value_name = "COUNT")]
    keys: usize,
    /// Half a round trip while those are counted; 0 leaves that out
    #[arg(long, default_value = "5ms", value_parser = units::duration, value_name = "TIME")]
    step: Duration,
    /// Rounds for the CPU time; 0 leaves that out
    #[arg(long, default_value = "5", value_name = "COUNT")]
    rounds: usize,
    /// Length of each measurement of CPU time
    #[arg(long, default_value = "300ms", value_parser = units::duration, value_name = "TIME")]
    seconds: Duration,
    /// Cores of each node
    #[arg(long, default_value = "1", value_parser = count, value_name = "COUNT")]
    cores: usize,
    /// Give the cluster the sequence, also with flags under which it has none by default
    #[arg(long)]
    sequence: bool,
    #[command(flatten)]
    each: NodeArgs,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Default, Serialize)]
struct RequestRow {
    request: &'static str,
    pipeline: usize,
    /// For the whole pipeline.
    round_trips: Option<f64>,
    /// With all clients, for hot keys.
    requests_per_round_trip: Option<f64>,
    /// The rest is per request.
    bytes: Option<f64>,
    packets: Option<f64>,
    valkey_packets: Option<f64>,
    cpu_us: Option<f64>,
    /// The median of the ratios within the rounds.
    cpu_to_valkey: Option<f64>,
}

type RequestCase = (RequestLoad, RequestRow);

/// The TCP packets that this machine has sent.
fn sent_packets() -> Result<f64, RunFailure> {
    let table = std::fs::read_to_string("/proc/net/snmp").map_err(RunFailure::io("reading /proc/net/snmp"))?;
    let mut lines = table.lines().filter(|line| line.starts_with("Tcp:")).map(str::split_whitespace);
    let found = lines.next().zip(lines.next()).and_then(|(names, sums)| names.zip(sums).find(|it| it.0 == "OutSegs"));
    found.and_then(|(_, sum)| sum.parse().ok()).ok_or(RunFailure::Usage("/proc/net/snmp counts no packets".into()))
}

impl RequestsArgs {
    fn planned_nodes(&self, name: &'static str) -> Result<NodeProcesses, RunFailure> {
        let mut nodes = NodeProcesses::new(&self.each.part(name), loopback(self.nodes.into(), 1)?)?;
        if self.cores > 1 {
            nodes.set_cores(&[self.cores]);
        }
        if self.sequence {
            nodes.set("--sequence", "on");
        }
        nodes.set("--slowlog-threshold", "off");
        // The relay holds messages back on purpose.
        nodes.set("--cluster-timeout", "20s");
        nodes.set_flag("--together-learning=false");
        Ok(nodes)
    }

    fn found(&self, nodes: &mut NodeProcesses) -> Result<Vec<LoadClient>, RunFailure> {
        let started = nodes.found(self.nodes.into(), WHOLE).and_then(|()| nodes.wait_until_settled(WHOLE));
        started.inspect_err(|_| nodes.keep_logs())?;
        self.connect(&nodes.clients(), false)
    }

    /// Connects the clients, and writes the keys that they will read.
    fn connect(&self, addrs: &[SocketAddr], is_rival: bool) -> Result<Vec<LoadClient>, RunFailure> {
        let connect =
            |nth: usize| LoadClient::connect(addrs[nth % addrs.len()], nth as u64, self.keys as u64, is_rival);
        let mut clients = (0..self.clients).map(connect).collect::<Result<Vec<_>, _>>()?;
        for fill in &FILLS[..if self.loads().any(|load| load.name == "GET of 16 kB") { 2 } else { 1 }] {
            clients[0].last = 0;
            (0..self.keys.div_ceil(100)).try_for_each(|_| clients[0].send(fill, 100).map(drop))?;
        }
        Ok(clients)
    }

    fn loads(&self) -> impl Iterator<Item = RequestLoad> {
        LOADS.into_iter().filter(|load| is_chosen(&self.only, load.name))
    }

    fn count_trips(&self, cases: &mut [RequestCase]) -> Result<(), RunFailure> {
        let mut nodes = self.planned_nodes("relayed")?;
        let relay = SteppedRelay::between(&mut nodes)?;
        let clients = &mut self.found(&mut nodes)?;
        self.count_through(&relay, clients, cases).inspect_err(|_| nodes.keep_logs())
    }

    fn count_through(
        &self,
        relay: &SteppedRelay,
        clients: &mut [LoadClient],
        cases: &mut [RequestCase],
    ) -> Result<(), RunFailure> {
        eprintln!("gridkv-bench: counting round trips");
        // A connection's first pipeline has few requests under way at once.
        clients[0].send(&LOADS[0], 100)?;
        relay.set_step(self.step);
        for (load, row) in cases.iter_mut().take_while(|_| !interrupt::requested()) {
            let (mut least_trips, mut least_bytes) = (f64::MAX, u64::MAX);
            clients[0].prepare(load)?;
            for _ in 0..TRIES {
                relay.await_steps(1);
                let (trips, bytes) = relay.counts();
                clients[0].send(load, row.pipeline)?;
                least_trips = least_trips.min(relay.counts().0 - trips);
                relay.await_steps(AFTER_REPLY);
                least_bytes = least_bytes.min(relay.counts().1 - bytes);
            }
            (row.round_trips, row.bytes) = (Some(least_trips), Some(least_bytes as f64 / row.pipeline as f64));
            if load.is_hot && row.pipeline == 1 {
                let (trips, sent) = (relay.counts().0, crowd(clients, load, 1, self.step * HOT_STEPS)?);
                row.requests_per_round_trip = Some(sent as f64 / (relay.counts().0 - trips).max(1.0));
            }
        }
        Ok(())
    }

    fn measure_cpu(&self, cases: &mut [RequestCase]) -> Result<(), RunFailure> {
        let mut nodes = self.planned_nodes("direct")?;
        let clients = self.found(&mut nodes)?;
        self.measure_on(&nodes, vec![clients], cases).inspect_err(|_| nodes.keep_logs())
    }

    /// `clients` has those of the nodes, and gets those of Valkey.
    fn measure_on(
        &self,
        nodes: &NodeProcesses,
        mut clients: Vec<Vec<LoadClient>>,
        cases: &mut [RequestCase],
    ) -> Result<(), RunFailure> {
        eprintln!("gridkv-bench: measuring CPU time");
        let rival = ValkeyServers::is_installed().then(|| ValkeyServers::start(3, None)).transpose()?;
        clients.extend(rival.as_ref().map(|rival| self.connect(&[rival.primary()], true)).transpose()?);
        let cpu_time = |server: usize| match rival.as_ref().filter(|_| server == 1) {
            Some(rival) => rival.cpu_time(),
            None => (0..nodes.count()).map(|at| nodes.cpu_time(at)).sum(),
        };
        for (load, row) in cases.iter_mut().take_while(|_| !interrupt::requested()) {
            let ([mut cpu, mut packets], pipeline) = (<[[Vec<f64>; 2]; 2]>::default(), row.pipeline);
            for (_, server) in in_turn(self.rounds, clients.len()) {
                let clients = &mut clients[server];
                clients.iter_mut().try_for_each(|client| client.prepare(load))?;
                crowd(clients, load, pipeline, self.seconds / 8)?;
                let (time, sent) = (cpu_time(server)?, sent_packets()?);
                let requests = crowd(clients, load, pipeline, self.seconds)?;
                cpu[server].push(each_us(cpu_time(server)? - time, requests));
                packets[server].push((sent_packets()? - sent) / requests as f64);
            }
            let middle = |figures: &[f64]| (!figures.is_empty()).then(|| median(figures));
            (row.cpu_us, row.cpu_to_valkey) = (middle(&cpu[0]), median_ratio(&cpu[0], &cpu[1]));
            (row.packets, row.valkey_packets) = (middle(&packets[0]), middle(&packets[1]));
        }
        Ok(())
    }
}

/// Measures and prints.
pub(crate) fn run(args: RequestsArgs) -> Result<(), RunFailure> {
    let case = |load: RequestLoad, &pipeline| (load, RequestRow { request: load.name, pipeline, ..Default::default() });
    let mut cases = Vec::from_iter(args.loads().flat_map(|load| args.pipelines.iter().map(move |it| case(load, it))));
    if cases.is_empty() {
        let names = LOADS.map(|load| load.name).join(" / ");
        return Err(RunFailure::Usage(format!("--only names no request; these are all: {names}")));
    }
    if !args.step.is_zero() {
        args.count_trips(&mut cases)?;
    }
    if args.rounds > 0 && !interrupt::requested() {
        args.measure_cpu(&mut cases)?;
    }
    let rows = Vec::from_iter(cases.into_iter().map(|(_, row)| row));
    if args.json {
        let document = serde_json::json!({
            "command": "requests", "nodes": args.nodes, "cores": args.cores, "clients": args.clients, "keys": args.keys,
            "interrupted": interrupt::requested(), "rows": rows,
        });
        println!("{document:#}");
    } else {
        let cores = if args.cores == 1 { "one core".to_owned() } else { format!("{} cores", args.cores) };
        println!("{} nodes of {cores}, {} clients, {} keys\n\n{}", args.nodes, args.clients, args.keys, text(&rows));
    }
    Ok(())
}

fn text(rows: &[RequestRow]) -> String {
    let names =
        ["request", "at once", "round trips", "crowd", "bytes", "packets", "Valkey's packets", "CPU", "CPU : Valkey"];
    let mut table = TextTable::new(names);
    let shown = |figure: Option<f64>, decimals: usize| figure.map(|it| format!("{it:.decimals$}")).unwrap_or_default();
    for row in rows {
        table.row([
            row.request.to_owned(),
            row.pipeline.to_string(),
            shown(row.round_trips, 1),
            shown(row.requests_per_round_trip, 1),
            shown(row.bytes, 0),
            shown(row.packets, 2),
            shown(row.valkey_packets, 2),
            row.cpu_us.map(units::latency).unwrap_or_default(),
            row.cpu_to_valkey.map(units::ratio).unwrap_or_default(),
        ]);
    }
    format!(
        "{table}round trips: between nodes, for the whole pipeline of one client.\n\
         crowd, for hot keys: requests of all clients per round trip. The rest is per request.\n\
         bytes: between nodes. packets: all TCP packets of this machine, those of the clients too.\n\
         CPU: of all servers. Each pipeline of writes to Valkey ends with WAIT 1."
    )
}
