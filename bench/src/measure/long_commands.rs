//! `gridkv-bench stalls`: for how long each long command holds up the nodes of a cluster, or a single one.
//!
//! Each command is sent through each node in turn, so through its primary, its replicas, and a node without a copy.
//! Meanwhile a thread for each node sends `PING` after `PING`. It notes the longest wait, and the most CPU time that
//! the node has used during one wait. On a machine with fewer CPUs than nodes only the second figure is the node's own.
//!
//! Not here: the comparison with other servers (`collections/stalls.rs`).

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::figures::failure::RunFailure;
use crate::figures::table::TextTable;
use crate::figures::{interrupt, units};
use crate::load::options::count;
use crate::load::requests::command;
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::mode::ClusterMode;
use crate::servers::nodes::{NodeArgs, NodeProcesses, loopback};
use crate::servers::replies::{ReplyReader, ServerProtocol, ServerReply};

const PATIENCE: Duration = Duration::from_secs(120);
const BETWEEN_PINGS: Duration = Duration::from_micros(500);
/// A node rests if it uses less than a fifth of this time.
const GLANCE: Duration = Duration::from_millis(50);
const MOST_GLANCES: usize = 100;
/// A command has at most so many words.
const MOST_WORDS: u64 = 1_040_000;
/// A command in a cluster has at most so many different keys.
const MOST_KEYS_IN_CLUSTER: u64 = 4096;
/// No command should hold a core for longer.
const LONGEST_STALL: Duration = Duration::from_millis(20);

/// Commands that fill the key `:k`, and those that are measured, each on a fresh copy `:w` of it. All keys are in one
/// shard. `#` is the number of elements, and `%` half of it; `@` stands for that many numbers, `@@` for pairs, `&`
/// for as many keys and `&&` for keys with values; `$` for a long string, and `!` for the `DUMP` of `:k`. Commands
/// before the last `;` are not measured.
#[rustfmt::skip]
const CASES: [(&str, &[&str]); 8] = [
    (
        "HSET :k @@",
        &[
            "HGETALL :w", "HRANDFIELD :w # WITHVALUES", "HMGET :w @", "HSET :to @@", "HDEL :w @",
            "HPEXPIRE :w 900000 FIELDS % @", "HPEXPIRE :w 1 FIELDS % @; HLEN :w", "HPEXPIRE :w 1 FIELDS % @; HKEYS :w",
            "HGETDEL :w FIELDS % @", "DUMP :w", "COPY :w :to", "RENAME :w :to", "DEL :w",
        ],
    ),
    (
        "RPUSH :k @",
        &[
            "LRANGE :w 0 -1", "LPOS :w none", "LINSERT :w AFTER none v", "LREM :w 0 none", "LTRIM :w 5 9", "LPUSH :w @",
            "LPOP :w %", "BLMPOP 1 1 :w LEFT COUNT #", "SORT :w DESC", "SORT_RO :w ALPHA", "SORT :w STORE :to",
        ],
    ),
    (
        "SADD :k @",
        &[
            "SMEMBERS :w", "SRANDMEMBER :w #", "SMISMEMBER :w @", "SADD :to @", "SREM :w @", "SPOP :w %", "SPOP :w #",
            "SINTER :w :k", "SINTERCARD 2 :w :k", "SUNIONSTORE :to :w :k",
        ],
    ),
    (
        "ZADD :k @@",
        &[
            "ZRANGE :w 0 -1 WITHSCORES", "ZMSCORE :w @", "ZADD :to @@", "ZREM :w @", "ZREMRANGEBYSCORE :w 5 #",
            "ZREMRANGEBYRANK :w 0 %", "ZPOPMIN :w %", "BZMPOP 1 1 :w MAX COUNT %", "ZRANGESTORE :to :w 0 -1",
            "ZUNION 2 :w :k", "ZINTERSTORE :to 2 :w :k", "GEOPOS :w @", "GEORADIUS :w -180 -85 999 km",
        ],
    ),
    (
        "XADD :k @ f v",
        &[
            "XRANGE :w - +", "XREAD BLOCK 1 STREAMS :w 0", "XDEL :w @", "XTRIM :w MAXLEN 5",
            "XGROUP CREATE :w g 0; XREADGROUP GROUP g c STREAMS :w >",
            "XGROUP CREATE :w g 0; XREADGROUP GROUP g c STREAMS :w >; XACK :w g @",
            "XGROUP CREATE :w g 0; XREADGROUP GROUP g c STREAMS :w >; XAUTOCLAIM :w g d 0 - COUNT #",
            "XGROUP CREATE :w g 0; XREADGROUP GROUP g c STREAMS :w >; XTRIM :w MAXLEN 5 DELREF",
            "XGROUP CREATE :w g 0; XREADGROUP GROUP g c STREAMS :w >; XGROUP DELCONSUMER :w g c",
        ],
    ),
    (
        "SET :k $",
        &[
            "GET :w", "GETRANGE :w 1 -1", "SET :to $", "SET :w $", "SET :w $ EX 900", "GETSET :w $", "GETDEL :w",
            "APPEND :w v", "APPEND :to $", "SETRANGE :w 1 $", "EXPIRE :w 900", "BITCOUNT :w", "BITOP NOT :to :w",
            "BITOP XOR :to :w :k", "DIGEST :w", "DUMP :w", "RESTORE :to 0 !", "COPY :w :to", "RENAME :w :to", "DEL :w",
            "RPUSH :to $", "RPUSH :to $; RPUSH :to v", "RPUSH :to $; LPOP :to", "HSET :to f $", "XADD :to * f $",
            "HSET :to f $; HGET :to f", "HSET :to f $; HSET :to f v", "HSET :to f $ g v; HDEL :to f",
            "SADD :to v; SADD :to $",
        ],
    ),
    ("SETRANGE :k 4095 v", &["LCS :w :k", "PFADD :to @"]),
    ("SET :k v", &["MSET &&", "MSET &&; EXISTS &", "MSET &&; MGET &", "MSET &&; DEL &"]),
];

/// Measure for how long each long command holds up the nodes
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StallsArgs {
    /// Number of nodes; with more than three, some have no copy of a key
    #[arg(long, default_value = "4", value_parser = count, value_name = "COUNT")]
    nodes: usize,
    /// Cores of each node, instead of one; the CPU time is then that of all
    #[arg(long, value_parser = count, value_name = "COUNT")]
    cores: Option<usize>,
    /// Elements of a collection; a request names half as many
    #[arg(long, default_value = "1m", value_parser = units::number, value_name = "COUNT")]
    elements: u64,
    /// Length of the long string
    #[arg(long, default_value = "60mb", value_parser = units::bytes_of, value_name = "BYTES")]
    value_size: u64,
    /// Measure only these commands, such as ZPOPMIN,SORT
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    only: Vec<String>,
    /// Send each command through so many nodes, instead of all
    #[arg(long, value_parser = count, value_name = "COUNT")]
    through: Option<usize>,
    #[command(flatten)]
    each: NodeArgs,
}

/// The longest wait for a `PING`, and the most CPU time of a node during one.
#[derive(Clone, Copy, Debug, Default)]
struct LongestStall {
    wait: Duration,
    cpu: Duration,
}

impl StallsArgs {
    /// The bytes of a line. `@` stands for these numbers, and `!` for that payload.
    fn request(&self, line: &str, numbers: std::ops::Range<u64>, dump: &[u8]) -> Vec<u8> {
        let mut words: Vec<Vec<u8>> = Vec::new();
        let keys = if self.nodes > 1 { MOST_KEYS_IN_CLUSTER } else { u64::MAX };
        let key = |number: u64| format!("{{stalls}}{}", number % keys).into_bytes();
        for word in line.split(' ') {
            match word {
                "@" => words.extend(numbers.clone().map(|number| number.to_string().into())),
                "@@" => words.extend(numbers.clone().flat_map(|number| [number; 2]).map(|it| it.to_string().into())),
                "&" => words.extend(numbers.clone().map(key)),
                "&&" => words.extend(numbers.clone().flat_map(|number| [key(number), b"v".to_vec()])),
                "!" => words.push(dump.to_vec()),
                "#" => words.push(self.elements.to_string().into()),
                "%" => words.push((numbers.end - numbers.start).to_string().into()),
                "$" => words.push((0..self.value_size).map(|at| ((at * at) >> 7) as u8).collect()),
                _ => words.push(word.replace(':', "{stalls}").into()),
            }
        }
        let mut request = Vec::new();
        command(&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), &mut request);
        request
    }

    fn half(&self, line: &str, dump: &[u8]) -> Vec<u8> {
        self.request(line, 1..self.elements.min(MOST_WORDS) / 2 + 1, dump)
    }

    fn fill(&self, addr: SocketAddr, line: &str) -> io::Result<()> {
        let (each, end) = (if line.starts_with("XADD") { 1 } else { 1000 }, self.elements + 1);
        let starts: Vec<u64> = (1..if line.contains('@') { end } else { 2 }).step_by(each as usize).collect();
        call(addr, &self.half("DEL :k", &[]), 1)?;
        starts.chunks(1000 / each as usize).try_for_each(|starts| {
            let requests: Vec<_> = starts.iter().map(|&at| self.request(line, at..end.min(at + each), &[])).collect();
            call(addr, &requests.concat(), starts.len())
        })
    }
}

/// Sends requests, and reads so many replies. An error among them is one of this function.
fn call(addr: SocketAddr, requests: &[u8], mut replies: usize) -> io::Result<()> {
    let (mut stream, mut reader) = (TcpStream::connect(addr)?, ReplyReader::new(ServerProtocol::Resp, false));
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(requests)?;
    let (mut bytes, mut refusal) = (vec![0; 256 << 10], None);
    while replies > 0 {
        let len = Some(stream.read(&mut bytes)?).filter(|len| *len > 0).ok_or(io::ErrorKind::UnexpectedEof)?;
        let mut count = |reply: ServerReply<'_>| {
            replies -= 1;
            if let ServerReply::Error(text) = reply {
                refusal = Some(io::Error::other(String::from_utf8_lossy(text).into_owned()));
            }
        };
        reader.feed(&bytes[..len], &mut count).map_err(|malformed| io::Error::other(malformed.0))?;
    }
    refusal.map_or(Ok(()), Err)
}

fn dump(addr: SocketAddr) -> io::Result<Vec<u8>> {
    match ServerLink::connect(addr, PATIENCE)?.call(&[b"DUMP", b"{stalls}k"])? {
        ServerAnswer::Value(payload) => Ok(payload),
        other => Err(io::Error::other(format!("{other:?}"))),
    }
}

/// Waits until no node works in the background, as it does when it applies a record or frees a key.
fn rest(nodes: &NodeProcesses) -> Result<(), RunFailure> {
    let used = || (0..nodes.count()).map(|at| nodes.cpu_time(at)).collect::<Result<Vec<_>, _>>();
    for _ in 0..MOST_GLANCES {
        let before = used()?;
        std::thread::sleep(GLANCE);
        if used()?.into_iter().zip(before).all(|(after, before)| after - before < GLANCE / 5) {
            break;
        }
    }
    Ok(())
}

fn ping_until(nodes: &NodeProcesses, at: usize, is_over: &AtomicBool) -> Result<LongestStall, RunFailure> {
    let (addr, mut longest) = (nodes.clients()[at], LongestStall::default());
    let mut link = ServerLink::connect(addr, PATIENCE).map_err(|source| RunFailure::Connect { addr, source })?;
    while !is_over.load(Ordering::Relaxed) {
        let (start, cpu) = (Instant::now(), nodes.cpu_time(at)?);
        if let ServerAnswer::Error(reply) = link.call(&[b"PING"]).map_err(RunFailure::io(format!("asking {addr}")))? {
            return Err(RunFailure::Refused { addr, reply });
        }
        longest =
            LongestStall { wait: longest.wait.max(start.elapsed()), cpu: longest.cpu.max(nodes.cpu_time(at)? - cpu) };
        std::thread::sleep(BETWEEN_PINGS);
    }
    Ok(longest)
}

/// Sends a request through a node. Returns its time or its error, and what it has done to each node.
fn watch(nodes: &NodeProcesses, through: usize, request: &[u8]) -> Result<(String, Vec<LongestStall>), RunFailure> {
    let is_over = &AtomicBool::new(false);
    std::thread::scope(|scope| {
        let pings: Vec<_> = (0..nodes.count()).map(|at| scope.spawn(move || ping_until(nodes, at, is_over))).collect();
        let start = Instant::now();
        let took = call(nodes.clients()[through], request, 1).map(|()| shown(start.elapsed()));
        let rested = rest(nodes);
        is_over.store(true, Ordering::Relaxed);
        let stalls = pings.into_iter().map(|ping| ping.join().expect("it does not panic")).collect::<Result<_, _>>()?;
        rested.map(|()| (took.unwrap_or_else(|error| format!("{:.40}", error.to_string())), stalls))
    })
}

fn shown(time: Duration) -> String {
    units::latency(time.as_secs_f64() * 1e6)
}

fn measure(args: &StallsArgs, nodes: &NodeProcesses, table: &mut TextTable) -> Result<(), RunFailure> {
    let first = nodes.clients()[0];
    for (fill, lines) in CASES {
        let is_wanted = |line: &&&str| {
            let name = line.rsplit("; ").next().and_then(|line| line.split(' ').next()).unwrap_or_default();
            args.only.is_empty() || args.only.iter().any(|only| only.eq_ignore_ascii_case(name))
        };
        for (nth, line) in lines.iter().filter(is_wanted).enumerate() {
            if nth == 0 {
                args.fill(first, fill).map_err(RunFailure::io(format!("running {fill}")))?;
            }
            let mut steps: Vec<&str> = ["DEL :w :to", "COPY :k :w"].into_iter().chain(line.split("; ")).collect();
            let measured = steps.pop().expect("a line has a command");
            let dump =
                if measured.contains('!') { dump(first).map_err(RunFailure::io("running DUMP"))? } else { Vec::new() };
            let request = args.half(measured, &dump);
            for through in 0..args.through.unwrap_or(args.nodes).min(args.nodes) {
                if interrupt::requested() {
                    return Ok(());
                }
                for (nth, step) in steps.iter().enumerate() {
                    call(first, &args.half(step, &[]), 1).map_err(RunFailure::io(format!("running {step}")))?;
                    // Fields that have just expired must still be there.
                    if nth == 1 || !step.starts_with("HPEXPIRE") {
                        rest(nodes)?;
                    }
                }
                let (took, stalls) = watch(nodes, through, &request)?;
                let of_each = |time: fn(&LongestStall) -> Duration| {
                    stalls.iter().map(|stall| time(stall).as_millis().to_string()).collect::<Vec<_>>().join(" ")
                };
                let (waits, cpu) = (of_each(|stall| stall.wait), of_each(|stall| stall.cpu));
                let verdict = if stalls.iter().any(|stall| stall.cpu > LONGEST_STALL) { "yes" } else { "" };
                table.row([measured.replace(':', ""), (through + 1).to_string(), took, waits, cpu, verdict.into()]);
            }
        }
    }
    Ok(())
}

pub(crate) fn run(args: StallsArgs) -> Result<(), RunFailure> {
    if args.elements < 10 {
        return Err(RunFailure::Usage("--elements must be at least 10".into()));
    }
    let mut nodes = NodeProcesses::new(&args.each, loopback(args.nodes, 1)?)?;
    nodes.ask_for_mode(ClusterMode::Log);
    nodes.set_cores(args.cores.as_slice());
    let waits = "longest wait at each node, ms";
    let mut table = TextTable::new(["command", "through node", "took", waits, "CPU time in it", "over 20 ms"]);
    let measured = nodes.found(args.nodes, PATIENCE).and_then(|()| {
        nodes.wait_until_settled(PATIENCE)?;
        measure(&args, &nodes, &mut table)
    });
    println!(
        "# is {} elements, % is half as many, @ names those, and & as many keys; $ and ! have {} bytes\n",
        args.elements, args.value_size
    );
    print!("{table}");
    measured.inspect_err(|_| nodes.keep_logs())
}
