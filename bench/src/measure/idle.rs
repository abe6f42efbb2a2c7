//! `gridkv-bench idle`: measures how long a sleeping node takes for one request, and fails if that is too long.
//!
//! ```text
//!   every 5 ms:   rest · ask the echo · rest · ask the node · rest · ask the embedded node …     the first one changes
//! ```
//!
//! - The pause before each request lets every server fall asleep, so that the time to wake up is measured.
//! - All servers are asked in turn, so a busy machine delays all of them equally. The medians are compared with
//!   the echo's.
//! - Client and echo use plain blocking sockets. They share no code with the node's ring, and so none of its
//!   faults.
//!
//! With `--against`, and in `compare`, other servers are asked in the same way, and their CPU time is shown too
//! ([`measure_resting`]).

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use gridkv_engine::resp::{NoToken, RespToken};
use serde::Serialize;

use crate::figures::failure::RunFailure;
use crate::figures::latency::Latencies;
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::options::{PlaceArgs, count};
use crate::measure::rounds::each_us;
use crate::servers::child::{ChildServer, ServerRecipe, names};
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;

/// Number of requests per second to each server.
pub(crate) const REQUESTS_PER_SECOND: u32 = 200;
/// Time limit for one reply.
const PATIENCE: Duration = Duration::from_secs(5);
/// Most connections that are opened to find one on each core.
const MOST_CONNECTIONS: usize = 200;

/// Limit for a node, as a multiple of the echo's median.
const MOST_FOR_NODE: f64 = 3.0;
/// The same if a request wakes two cores, one after the other.
const MOST_FOR_TWO_CORES: f64 = 6.0;
/// The same for a request from another thread of the node's process.
const MOST_FOR_THREAD: f64 = 5.0;

/// Fail if an idle node answers much later than a plain blocking echo server
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct IdleArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Compare latency and CPU time with these servers instead, such as valkey; written as for `compare`
    #[arg(long, value_name = "LIST")]
    against: Option<String>,
    /// Number of requests to each server, at 200 per second
    #[arg(long, short = 'n', default_value = "400", value_parser = count, value_name = "COUNT")]
    requests: usize,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

/// Sends one request and returns when its reply has arrived.
pub(crate) type Ask<'a> = Box<dyn FnMut() -> Result<(), RunFailure> + 'a>;

/// Asks all in turn, each `requests` times, with a pause before each request.
pub(crate) fn ask_in_turn(asks: &mut [Ask<'_>], requests: usize) -> Result<Vec<Latencies>, RunFailure> {
    let rest = Duration::from_secs(1) / REQUESTS_PER_SECOND / asks.len() as u32;
    let mut latencies = vec![Latencies::new(); asks.len()];
    for round in 0..requests {
        for turn in 0..asks.len() {
            let at = (round + turn) % asks.len();
            std::thread::sleep(rest);
            let start = Instant::now();
            asks[at]()?;
            latencies[at].record(start.elapsed().as_nanos() as u64, 1);
        }
        if interrupt::requested() {
            break;
        }
    }
    Ok(latencies)
}

/// A blocking connection. It asks for a key that does not exist, so that replies are one line.
pub(crate) struct BlockingClient {
    addr: SocketAddr,
    stream: TcpStream,
    request: &'static [u8],
}

impl BlockingClient {
    pub(crate) fn connect(addr: SocketAddr, protocol: ServerProtocol) -> Result<BlockingClient, RunFailure> {
        let request: &[u8] = match protocol {
            ServerProtocol::Resp => b"*2\r\n$3\r\nGET\r\n$5\r\nnoone\r\n",
            ServerProtocol::Memcached => b"get noone\r\n",
        };
        let connect = || {
            let stream = TcpStream::connect_timeout(&addr, PATIENCE)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(PATIENCE))?;
            Ok(stream)
        };
        let stream = connect().map_err(|source| RunFailure::Connect { addr, source })?;
        Ok(BlockingClient { addr, stream, request })
    }

    pub(crate) fn ask(&mut self) -> Result<(), RunFailure> {
        self.exchange(self.request, &mut [0; 256]).map(drop)
    }

    /// The core of the node that serves this connection.
    fn core(&mut self) -> Result<usize, RunFailure> {
        let mut answer = [0; 4096];
        let len = self.exchange(b"CLIENT INFO\r\n", &mut answer)?;
        let info = String::from_utf8_lossy(&answer[..len]);
        let core = info.split_whitespace().find_map(|word| word.strip_prefix("core=")?.parse().ok());
        core.ok_or_else(|| RunFailure::Refused { addr: self.addr, reply: format!("no core in {info:?}") })
    }

    /// Sends a request and reads until its reply is whole. Returns the length of the reply.
    fn exchange(&mut self, request: &[u8], answer: &mut [u8]) -> Result<usize, RunFailure> {
        let mut len = 0;
        let mut exchange = || {
            self.stream.write_all(request)?;
            while let Err(NoToken::Incomplete | NoToken::ValueLacks(_)) = RespToken::take(&mut &answer[..len]) {
                match self.stream.read(&mut answer[len..]) {
                    Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                    Ok(more) => len += more,
                    // Somebody pressed Ctrl-C.
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(())
        };
        exchange().map_err(RunFailure::io(format!("asking {}", self.addr)))?;
        match RespToken::take(&mut &answer[..len]) {
            Ok(RespToken::Error(_)) | Err(_) => {
                Err(RunFailure::Refused { addr: self.addr, reply: String::from_utf8_lossy(&answer[..len]).into() })
            }
            Ok(_) => Ok(len),
        }
    }
}

/// One way to send a request, and its time limit.
struct IdleCase<'a> {
    name: &'static str,
    /// The limit as a multiple of the echo's median; `None` for the echo.
    most: Option<f64>,
    ask: Ask<'a>,
}

/// The results of one case.
#[derive(Debug, Serialize)]
struct IdleRow {
    case: &'static str,
    p50_us: f64,
    p99_us: f64,
    times_echo: f64,
    most_times_echo: Option<f64>,
}

impl IdleRow {
    fn is_late(&self) -> bool {
        self.most_times_echo.is_some_and(|most| self.times_echo > most)
    }
}

/// The results of all cases; the first is the echo. Of several cases with the same name, the slowest counts.
fn rows<'a>(cases: impl IntoIterator<Item = (&'static str, Option<f64>, &'a Latencies)>) -> Vec<IdleRow> {
    let mut rows: Vec<IdleRow> = Vec::new();
    for (case, most_times_echo, latencies) in cases {
        let (p50_us, p99_us) = (latencies.at_us(0.5), latencies.at_us(0.99));
        let times_echo = rows.first().map_or(1.0, |echo| p50_us / echo.p50_us);
        let row = IdleRow { case, p50_us, p99_us, times_echo, most_times_echo };
        match rows.iter_mut().find(|known| known.case == case) {
            Some(known) if known.p50_us < p50_us => *known = row,
            Some(_) => {}
            None => rows.push(row),
        }
    }
    rows
}

fn text(rows: &[IdleRow]) -> String {
    let mut table = TextTable::new(["one request at a time", "p50", "p99", "times echo", "allowed"]);
    for row in rows {
        table.row([
            row.case.to_owned(),
            units::latency(row.p50_us),
            units::latency(row.p99_us),
            units::ratio(row.times_echo),
            row.most_times_echo.map_or("–".into(), units::ratio),
        ]);
    }
    table.to_string()
}

/// The results of a server for one client that pauses between its requests.
#[derive(Debug, Serialize)]
pub(crate) struct RestingRow {
    server: String,
    requests: u64,
    p50_us: f64,
    p99_us: f64,
    /// CPU time of the server's process per request, including its work in between.
    cpu_us: f64,
    /// Our median and our CPU time, each divided by theirs.
    p50_ours_to_theirs: f64,
    cpu_ours_to_theirs: f64,
}

/// The rows of servers with their latencies and their CPU time. GridKV is the first.
fn resting_rows<'a>(servers: impl IntoIterator<Item = (&'a str, &'a Latencies, Duration)>) -> Vec<RestingRow> {
    let mut rows: Vec<RestingRow> = Vec::new();
    for (server, latencies, cpu) in servers {
        let (p50_us, cpu_us) = (latencies.at_us(0.5), each_us(cpu, latencies.count()));
        let (our_p50_us, our_cpu_us) = rows.first().map_or((p50_us, cpu_us), |ours| (ours.p50_us, ours.cpu_us));
        rows.push(RestingRow {
            server: server.to_owned(),
            requests: latencies.count(),
            p50_us,
            p99_us: latencies.at_us(0.99),
            cpu_us,
            p50_ours_to_theirs: our_p50_us / p50_us,
            cpu_ours_to_theirs: our_cpu_us / cpu_us,
        });
    }
    rows
}

pub(crate) fn resting_text(rows: &[RestingRow]) -> String {
    let mut table = TextTable::new([
        "one connection, 200 requests per second",
        "p50",
        "p99",
        "CPU each",
        "ours/theirs: p50",
        "in CPU",
    ]);
    for row in rows {
        table.row([
            row.server.clone(),
            units::latency(row.p50_us),
            units::latency(row.p99_us),
            units::latency(row.cpu_us),
            units::ratio(row.p50_ours_to_theirs),
            units::ratio(row.cpu_ours_to_theirs),
        ]);
    }
    table.to_string()
}

/// Asks each server and a plain echo over one connection, with pauses between requests. GridKV is the first.
pub(crate) fn measure_resting(
    place: &PlaceArgs,
    servers: Vec<(&str, &ChildServer, ServerProtocol)>,
    requests: usize,
) -> Result<Vec<RestingRow>, RunFailure> {
    let echo = ChildServer::start(&ServerRecipe::blocking_echo()?, &place.server_core.0)?;
    let servers: Vec<_> = servers.into_iter().chain([("blocking echo", &echo, ServerProtocol::Resp)]).collect();
    let mut asks: Vec<Ask<'_>> = Vec::new();
    for &(_, server, protocol) in &servers {
        let mut client = BlockingClient::connect(server.addr, protocol)?;
        asks.push(Box::new(move || client.ask()));
    }
    let cpu_times = || servers.iter().map(|(_, server, _)| server.cpu_time()).collect::<Result<Vec<_>, _>>();
    let before = cpu_times()?;
    let latencies = pin::while_on(&place.client_core.0, || ask_in_turn(&mut asks, requests))??;
    let after = cpu_times()?;
    Ok(resting_rows((0..servers.len()).map(|at| (servers[at].0, &latencies[at], after[at] - before[at]))))
}

/// Compares our node with the servers of a list. No figure fails.
fn compare(args: &IdleArgs, against: &str) -> Result<(), RunFailure> {
    let (node, cores) = (args.place.node.as_deref(), &args.place.server_core.0);
    let mut recipes = vec![ServerRecipe::ours(node)?];
    recipes.extend(ServerRecipe::list(against, node, cores.len())?);
    let started = recipes.iter().map(|recipe| ChildServer::start(recipe, cores)).collect::<Result<Vec<_>, _>>()?;
    let names = names(&recipes);
    let servers = (0..recipes.len()).map(|at| (names[at].as_str(), &started[at], recipes[at].protocol));
    let rows = measure_resting(&args.place, servers.collect(), args.requests)?;
    match args.json {
        true => println!("{}", serde_json::to_string_pretty(&rows).expect("figures are plain data")),
        false => print!("{}", resting_text(&rows)),
    }
    Ok(())
}

/// Opens a connection to each of a node's two cores.
fn one_connection_per_core(addr: SocketAddr) -> Result<[BlockingClient; 2], RunFailure> {
    let mut first = BlockingClient::connect(addr, ServerProtocol::Resp)?;
    let core = first.core()?;
    // All stay open meanwhile, because the core of a connection depends on its port.
    let mut others = Vec::new();
    while others.len() < MOST_CONNECTIONS {
        let mut other = BlockingClient::connect(addr, ServerProtocol::Resp)?;
        if other.core()? != core {
            return Ok([first, other]);
        }
        others.push(other);
    }
    Err(RunFailure::Usage(format!("{addr} served {MOST_CONNECTIONS} connections on one core")))
}

pub(crate) fn run(args: IdleArgs) -> Result<(), RunFailure> {
    if let Some(against) = &args.against {
        return compare(&args, against);
    }
    let (server, client) = (&args.place.server_core.0, &args.place.client_core.0);
    let ours = ServerRecipe::ours(args.place.node.as_deref())?;
    let echo = ChildServer::start(&ServerRecipe::blocking_echo()?, server)?;
    let node = ChildServer::start(&ours, server)?;
    let mut echo_client = BlockingClient::connect(echo.addr, ServerProtocol::Resp)?;
    let mut node_client = BlockingClient::connect(node.addr, ServerProtocol::Resp)?;
    let mut cases = vec![
        IdleCase { name: "blocking echo", most: None, ask: Box::new(|| echo_client.ask()) },
        IdleCase { name: "node", most: Some(MOST_FOR_NODE), ask: Box::new(|| node_client.ask()) },
    ];

    // The key belongs to one of two cores, so one of two connections asks the wrong core.
    let both: Vec<usize> = server.iter().chain(client).copied().collect::<BTreeSet<_>>().into_iter().take(2).collect();
    let pair = if both.len() == 2 { Some(ChildServer::start(&ours, &both)?) } else { None };
    for mut client in
        pair.iter().map(|pair| one_connection_per_core(pair.addr)).collect::<Result<Vec<_>, _>>()?.into_iter().flatten()
    {
        let ask = Box::new(move || client.ask());
        cases.push(IdleCase { name: "node, key of another core", most: Some(MOST_FOR_TWO_CORES), ask });
    }

    #[cfg(feature = "embedded")]
    let embedded = gridkv::GridKv::builder().cores(&pin::words(server))?.read_cache(0).start()?;
    #[cfg(feature = "embedded")]
    {
        let node = embedded.blocking();
        let ask = Box::new(move || Ok(node.get("noone").map(drop)?));
        cases.push(IdleCase { name: "embedded node, from a thread", most: Some(MOST_FOR_THREAD), ask });
    }

    let (labels, mut asks): (Vec<_>, Vec<_>) = cases.into_iter().map(|case| ((case.name, case.most), case.ask)).unzip();
    let latencies = pin::while_on(client, || ask_in_turn(&mut asks, args.requests))??;
    let rows = rows(labels.iter().zip(&latencies).map(|(&(name, most), latencies)| (name, most, latencies)));
    match args.json {
        true => println!("{}", serde_json::to_string_pretty(&rows).expect("figures are plain data")),
        false => print!("{}", text(&rows)),
    }
    let late: Vec<&str> = rows.iter().filter(|row| row.is_late()).map(|row| row.case).collect();
    if late.is_empty() { Ok(()) } else { Err(RunFailure::Late(late.join("; "))) }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn always(us: u64) -> Latencies {
        let mut latencies = Latencies::new();
        latencies.record(us * 1000, 100);
        latencies
    }

    #[test]
    fn a_case_is_late_beyond_its_multiple_of_the_echo() {
        let rows = rows([
            ("echo", None, &always(100)),
            ("quick", Some(3.0), &always(290)),
            ("slow", Some(3.0), &always(310)),
            ("echo on a worse day", None, &always(900)),
        ]);
        let late: Vec<&str> = rows.iter().filter(|row| row.is_late()).map(|row| row.case).collect();
        assert_eq!(late, ["slow"]);
    }

    #[test]
    fn the_slowest_case_of_a_name_counts() {
        let rows = rows([("echo", None, &always(100)), ("key", None, &always(500)), ("key", None, &always(200))]);
        assert_eq!((rows.len(), rows[1].times_echo.round()), (2, 5.0));
    }

    #[test]
    fn our_median_and_cpu_time_are_divided_by_theirs() {
        let ms = Duration::from_millis;
        let rows = resting_rows([("gridkv", &always(300), ms(2)), ("valkey", &always(100), ms(4))]);
        assert_eq!((rows[0].cpu_us, rows[0].p50_ours_to_theirs, rows[0].cpu_ours_to_theirs), (20.0, 1.0, 1.0));
        assert_eq!((rows[1].p50_ours_to_theirs.round(), rows[1].cpu_ours_to_theirs), (3.0, 0.5));
    }

    #[test]
    fn every_server_is_asked_as_often() {
        let counts = [Cell::new(0), Cell::new(0), Cell::new(0)];
        let mut asks: Vec<Ask<'_>> = Vec::new();
        for count in &counts {
            asks.push(Box::new(|| {
                count.set(count.get() + 1);
                Ok(())
            }));
        }
        let latencies = ask_in_turn(&mut asks, 4).unwrap();
        assert!(latencies.iter().all(|latencies| latencies.count() == 4));
        drop(asks);
        assert_eq!(counts.map(|count| count.get()), [4; 3]);
    }
}
