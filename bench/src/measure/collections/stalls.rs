//! How long another client waits while a large collection is read whole, combined or deleted.
//!
//! That client sends a `GET` at fixed intervals, also while earlier ones wait. Otherwise a stall of a second would be
//! one slow request among many, and no percentile would show it. One thread polls both connections, because two
//! threads on the generator's core would delay each other.
//!
//! Not here: all other long commands, and clusters (`measure/long_commands.rs`).

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use serde::Serialize;

use super::server::{CheckedServer, PATIENCE};
use super::workloads::{Population, WantedReply, fill_key};
use crate::figures::failure::RunFailure;
use crate::figures::latency::{Latencies, median, spread};
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::collections::{LoadedType, encoded};
use crate::measure::rounds::{RoundArgs, in_turn};
use crate::servers::replies::{ReplyReader, ServerProtocol, ServerReply};

const INTERVAL: Duration = Duration::from_micros(250);
/// The other client goes on for at least this long, because a server may free a key after its reply.
const SHORTEST: Duration = Duration::from_millis(100);
/// A round takes seconds, since each deletion needs a new fill. A copy would share its memory with the original.
const MOST_ROUNDS: usize = 3;

#[derive(Debug, Serialize)]
pub(super) struct StallRow {
    operation: String,
    #[serde(flatten)]
    on: Population,
    server: String,
    /// The time of the long command. This and the next two are medians over the rounds.
    took_us: f64,
    p99_us: f64,
    max_us: f64,
    max_of_all_rounds_us: f64,
}

/// Measures servers that hold one large collection, and deletes it.
pub(super) fn measure(
    servers: &mut [CheckedServer],
    on: Population,
    args: &RoundArgs,
) -> Result<Vec<StallRow>, RunFailure> {
    let (key, size) = (on.key(0), on.elements);
    // The tag puts these keys into the shard of the first.
    let (other, target) = (format!("{{{key}}}other"), format!("{{{key}}}target"));
    let items = if matches!(on.kind, LoadedType::Hash | LoadedType::Zset) { 2 * size } else { size };
    let mut commands = vec![(on.kind.read_whole(&key), format!("*{items}\r\n"))];
    let union = match on.kind {
        LoadedType::Set => Some(format!("SUNIONSTORE {target} {key} {other}")),
        LoadedType::Zset => Some(format!("ZUNIONSTORE {target} 2 {key} {other}")),
        _ => None,
    };
    if let Some(union) = union {
        let half_new = size / 2..size / 2 + size;
        servers.iter_mut().try_for_each(|server| server.run(fill_key(on.kind, other.clone(), half_new.clone())))?;
        commands.push((union, format!(":{}\r\n", half_new.end)));
    }
    commands.push((format!("DEL {key}"), ":1\r\n".to_owned()));

    let (mut rows, rounds) = (Vec::new(), args.rounds.min(MOST_ROUNDS));
    for (line, header) in &commands {
        let operation = line.split(' ').next().unwrap_or_default();
        let mut progress = args.progress().phase(format!("{operation} of a large {}", on.kind.name()));
        let mut figures = vec![Vec::new(); servers.len()];
        for (round, at) in in_turn(rounds, servers.len()) {
            progress.show(round as f64 / rounds as f64, 0);
            if operation == "DEL" && round > 0 {
                servers[at].run(on.fill())?;
            }
            if interrupt::requested() {
                return Ok(rows);
            }
            servers.iter().try_for_each(CheckedServer::rest)?;
            let server = &mut servers[at];
            let (took, waits) = watch(server.process.addr, line, header).map_err(|error| server.failure(error))?;
            figures[at].push([took.as_secs_f64() * 1e6, waits.at_us(0.99), waits.max_us()]);
            server.run([(format!("DEL {target}"), WantedReply::AtLeast(0))])?;
        }
        for (server, figures) in servers.iter().zip(figures) {
            let [took, p99, max] = [0, 1, 2].map(|at| figures.iter().map(|round| round[at]).collect::<Vec<_>>());
            rows.push(StallRow {
                operation: operation.to_owned(),
                on,
                server: server.name.clone(),
                took_us: median(&took),
                p99_us: median(&p99),
                max_us: median(&max),
                max_of_all_rounds_us: spread(&max).1,
            });
        }
    }
    Ok(rows)
}

/// Runs a command whose reply must begin with `header`. Returns its time, and the waits of the other client.
fn watch(addr: SocketAddr, line: &str, header: &str) -> io::Result<(Duration, Latencies)> {
    let (mut long, mut other) = (WatchedSocket::connect(addr)?, WatchedSocket::connect(addr)?);
    let (probe, mut sent, mut waits) = (encoded("GET absent"), VecDeque::new(), Latencies::new());
    long.unsent = encoded(line);
    let start = Instant::now();
    let (mut due, mut took) = (start, None);
    while start.elapsed() < PATIENCE {
        if long.poll()? > 0 {
            took = Some(start.elapsed());
        }
        let now = Instant::now();
        match took.filter(|_| now - start >= SHORTEST) {
            Some(_) if !long.beginning.starts_with(header.as_bytes()) => {
                return Err(io::Error::other(format!("answered '{line}' with {}", long.beginning.escape_ascii())));
            }
            Some(took) if sent.is_empty() => return Ok((took, waits)),
            None if now >= due => {
                other.unsent.extend(&probe);
                sent.push_back(now);
                due = now + INTERVAL;
            }
            _ => {}
        }
        let answered = other.poll()?.min(sent.len());
        sent.drain(..answered).for_each(|at| waits.record(at.elapsed().as_nanos() as u64, 1));
    }
    Err(io::Error::other(format!("did not finish '{line}' within {} s", PATIENCE.as_secs())))
}

/// A connection that never blocks.
struct WatchedSocket {
    stream: TcpStream,
    replies: ReplyReader,
    unsent: Vec<u8>,
    /// The first bytes that were received.
    beginning: Vec<u8>,
}

impl WatchedSocket {
    /// Returns when the server has accepted the connection.
    fn connect(addr: SocketAddr) -> io::Result<WatchedSocket> {
        let mut stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(&encoded("PING"))?;
        stream.read_exact(&mut [0; b"+PONG\r\n".len()])?;
        stream.set_nonblocking(true)?;
        let replies = ReplyReader::new(ServerProtocol::Resp, false);
        Ok(WatchedSocket { stream, replies, unsent: Vec::new(), beginning: Vec::new() })
    }

    /// Sends and receives a little. Returns the number of replies that became complete.
    fn poll(&mut self) -> io::Result<usize> {
        let unless_blocked =
            |error: io::Error| if error.kind() == io::ErrorKind::WouldBlock { Ok(0) } else { Err(error) };
        if !self.unsent.is_empty() {
            let sent = self.stream.write(&self.unsent).or_else(unless_blocked)?;
            self.unsent.drain(..sent);
        }
        let mut bytes = [0; 16 << 10];
        let len = match self.stream.read(&mut bytes) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(len) => len,
            Err(error) => return unless_blocked(error),
        };
        self.beginning.extend(bytes[..len].iter().take(32 - self.beginning.len()));
        let (mut complete, mut refusal) = (0, None);
        let mut count = |reply: ServerReply<'_>| match reply {
            ServerReply::Error(text) => refusal = Some(io::Error::other(String::from_utf8_lossy(text).into_owned())),
            _ => complete += 1,
        };
        self.replies.feed(&bytes[..len], &mut count).map_err(|malformed| io::Error::other(malformed.0))?;
        refusal.map_or(Ok(complete), Err)
    }
}

pub(super) fn table(rows: &[StallRow]) -> TextTable {
    let mut table =
        TextTable::new(["long command", "type", "server", "took", "other client's p99", "max", "max of all rounds"]);
    for row in rows {
        let times = [row.took_us, row.p99_us, row.max_us, row.max_of_all_rounds_us].map(units::latency);
        table.row([row.operation.clone(), row.on.kind.name().to_owned(), row.server.clone()].into_iter().chain(times));
    }
    table
}
