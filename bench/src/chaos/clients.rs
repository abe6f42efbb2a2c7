//! Clients that write, read and delete at quorum level on all nodes, each with its own keys, and record the
//! replies.
//!
//! A client is a thread with a connection to each node. Each operation goes to a random node, or to the next one
//! that accepts connections. A client has one request in flight at a time, so it knows which values a read of its
//! keys may find ([`super::ledger`]). Counters are kept by node, to tell the sides of a partition apart.
//!
//! [`KeyHabit`] chooses the next operation on a key.
//!
//! While all keys must be served ([`ChaosClients::insist`]), a refused client repeats the same request, at any
//! node, until it is served. So it measures how long the key was not served.
//!
//! Each client also increments a counter of its own: the only conditional command on its keys ([`super::counter`]).
//!
//! Under the log or with `--linearizable`, the clients also race on shared keys ([`super::contention`]), and record
//! every command ([`super::histories`]).
//!
//! While nodes are paused ([`ChaosClients::set_aside`]), every second client avoids them, so that the load
//! continues. The others keep asking them and wait, however long it takes: after the pause the node answers with
//! an outdated view. They must wait. A node still reads a request that its client has given up, after everything
//! that the client did elsewhere meanwhile, and then nothing could be said about the key.
//!
//! At the end, `check` reads every key from every node.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::SmallRng;

use super::contention::{Contender, SharedRequest};
use super::counter::CounterLedger;
use super::habits::{KeyHabit, KeyOperation};
use super::histories::KeyHistories;
use super::ledger::{Contradiction, KeyLedger, WriteEnding};
use super::observations::Observations;
use crate::figures::units;
use crate::load::options::count;
use crate::load::random::seeded;
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::mode::ClusterMode;

/// How long a client waits for a reply before it considers the connection dead. It is longer than any pause of a
/// node, because a node still runs an abandoned request after its pause.
const REPLY_PATIENCE: Duration = Duration::from_secs(60);
/// How long to avoid a node that refuses connections.
const AWAY: Duration = Duration::from_millis(50);
/// One in this many operations uses the counter, and one in this many of those is a read.
const COUNTS: u64 = 32;
const COUNT_READS: u64 = 4;
/// How long a key may be refused in the final check.
const CHECK_PATIENCE: Duration = Duration::from_secs(20);

/// How many clients there are, and their load.
#[derive(Clone, Debug, clap::Args)]
pub(super) struct ClientArgs {
    /// Number of clients; each has its own thread
    #[arg(long, default_value = "4", value_parser = count, value_name = "COUNT", help_heading = "Load")]
    clients: usize,
    /// Keys of each client
    #[arg(long, default_value = "500", value_parser = count, value_name = "COUNT", help_heading = "Load")]
    keys: usize,
    /// Operations per second of all clients together; 0 means no limit [default: 2000; 400 with --fsync always]
    #[arg(long, value_parser = units::number, value_name = "RATE", help_heading = "Load")]
    pub(super) rate: Option<u64>,
    /// Size of a value in bytes
    #[arg(long, default_value = "100", value_parser = count, value_name = "BYTES", help_heading = "Load")]
    value_size: usize,
    /// Seed of the random choices
    #[arg(long, default_value = "1", value_name = "NUMBER", help_heading = "Load")]
    pub(super) seed: u64,
    /// Let the clients also race on shared keys, and demand that the history of each key is linearizable. Always on
    /// under the log; leaderless replication does not promise it
    #[arg(long, help_heading = "Load")]
    linearizable: bool,
}

impl ClientArgs {
    pub(super) fn clients(&self) -> usize {
        self.clients
    }
}

#[derive(Debug)]
struct SharedByClients {
    mode: ClusterMode,
    addresses: Vec<SocketAddr>,
    /// How many of the nodes are in use, counted from the first.
    used: AtomicU64,
    /// For each node, how often it was set aside or taken back: odd while it is paused.
    aside: Vec<AtomicU64>,
    /// For each client, how many operations it has begun.
    begun: Vec<AtomicU64>,
    insist: AtomicBool,
    stop: AtomicBool,
    start: Instant,
    seen: Vec<Mutex<Observations>>,
}

/// Running clients.
#[derive(Debug)]
pub(super) struct ChaosClients {
    shared: Arc<SharedByClients>,
    threads: Vec<JoinHandle<ChaosClient>>,
}

/// Clients that have stopped.
#[derive(Debug)]
pub(super) struct RestedClients {
    clients: Vec<ChaosClient>,
    nodes: usize,
}

impl ChaosClients {
    /// Starts the clients, each in a thread, with the first `used` nodes.
    pub(super) fn start(args: &ClientArgs, mode: ClusterMode, addresses: Vec<SocketAddr>, used: usize) -> ChaosClients {
        let seen = (0..args.clients).map(|_| Mutex::new(Observations::new(addresses.len()))).collect();
        let used = AtomicU64::new(used as u64);
        let [insist, stop] = [false; 2].map(AtomicBool::new);
        let aside = addresses.iter().map(|_| AtomicU64::new(0)).collect();
        let begun = (0..args.clients).map(|_| AtomicU64::new(0)).collect();
        let shared = Arc::new(SharedByClients {
            mode,
            addresses,
            used,
            aside,
            begun,
            insist,
            stop,
            start: Instant::now(),
            seen,
        });
        let spawn = |number: usize| {
            let mut client = ChaosClient::new(number, args, shared.clone());
            std::thread::spawn(move || {
                client.run();
                client
            })
        };
        let threads = (0..args.clients).map(spawn).collect();
        ChaosClients { shared, threads }
    }

    /// Sets the number of nodes to use, counted from the first.
    pub(super) fn use_nodes(&self, used: usize) {
        self.shared.used.store(used as u64, Ordering::Relaxed);
    }

    /// Makes every second client avoid a node that will be paused.
    pub(super) fn set_aside(&self, node: usize) {
        let before = self.shared.aside[node].fetch_add(1, Ordering::Relaxed);
        assert!(!is_aside(before), "a node is set aside once");
    }

    /// Waits until the clients that avoid paused nodes have ended their present operations, or until `deadline`.
    pub(super) fn wait_until_turned_away(&self, deadline: Instant) {
        let counts = || self.shared.begun.iter().step_by(2).map(|begun| begun.load(Ordering::Relaxed));
        let before: Vec<u64> = counts().collect();
        while counts().zip(&before).any(|(now, before)| now == *before) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Lets all clients use a node again.
    pub(super) fn take_back(&self, node: usize) {
        let before = self.shared.aside[node].fetch_add(1, Ordering::Relaxed);
        assert!(is_aside(before), "who is taken back was set aside");
    }

    /// Sets whether refused clients repeat their request until it is served.
    pub(super) fn insist(&self, insist: bool) {
        self.shared.insist.store(insist, Ordering::Relaxed);
    }

    /// Returns the observations since the last call.
    pub(super) fn take(&self) -> Observations {
        let nodes = self.shared.addresses.len();
        let mut all = Observations::new(nodes);
        for seen in &self.shared.seen {
            let seen = std::mem::replace(&mut *seen.lock().expect("no client panics"), Observations::new(nodes));
            all.add(&seen);
        }
        all
    }

    pub(super) fn stop(mut self) -> (RestedClients, Observations) {
        self.shared.stop.store(true, Ordering::Relaxed);
        let threads = std::mem::take(&mut self.threads);
        let clients = threads.into_iter().map(|thread| thread.join().expect("no client panics")).collect();
        (RestedClients { clients, nodes: self.shared.addresses.len() }, self.take())
    }
}

impl Drop for ChaosClients {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

impl RestedClients {
    /// Reads every key from each of `nodes`, in parallel. Errors are retried for a while. A key that still cannot
    /// be read counts as lost. Also returns the histories of the whole run, if they were recorded.
    pub(super) fn check(self, nodes: &[usize]) -> (Observations, Option<KeyHistories>) {
        let check = |mut client: ChaosClient| {
            std::thread::spawn({
                let nodes = nodes.to_vec();
                move || (client.check(&nodes), client.histories)
            })
        };
        let threads: Vec<_> = self.clients.into_iter().map(check).collect();
        let mut all = Observations::new(self.nodes);
        let ended = threads.into_iter().map(|thread| thread.join().expect("no client panics"));
        let histories = ended.inspect(|(seen, _)| all.add(seen)).filter_map(|(_, histories)| histories);
        let histories = histories.reduce(KeyHistories::join);
        (all, histories)
    }
}

#[derive(Debug)]
struct ChaosClient {
    number: usize,
    shared: Arc<SharedByClients>,
    random: SmallRng,
    keys: Vec<KeyLedger>,
    counter: CounterLedger,
    contender: Contender,
    /// `None` if linearizability is not demanded; the client then uses no shared key.
    histories: Option<KeyHistories>,
    /// The refused operation that is being repeated, and when it began.
    refused: Option<(ClientOperation, Instant)>,
    links: Vec<Option<ServerLink>>,
    away_until: Vec<Instant>,
    gap: Option<Duration>,
    value_size: usize,
}

/// A request of a client.
#[derive(Clone, Copy, Debug)]
enum ClientOperation {
    Key(usize, KeyOperation),
    /// Increments or reads the counter.
    Counter {
        increments: bool,
    },
    Shared(SharedRequest),
}

enum Reached {
    Yes,
    No,
    /// The node refused a connection a moment ago.
    NotTried,
}

impl ChaosClient {
    fn new(number: usize, args: &ClientArgs, shared: Arc<SharedByClients>) -> ChaosClient {
        let nodes = shared.addresses.len();
        let gap =
            args.rate.filter(|rate| *rate > 0).map(|rate| Duration::from_secs_f64(args.clients as f64 / rate as f64));
        ChaosClient {
            number,
            random: seeded(args.seed, number as u64),
            keys: vec![KeyLedger::new(shared.mode); args.keys],
            counter: CounterLedger::default(),
            contender: Contender::new(number, args.clients),
            histories: (args.linearizable || shared.mode == ClusterMode::Log).then(|| KeyHistories::new(args.clients)),
            refused: None,
            links: (0..nodes).map(|_| None).collect(),
            away_until: vec![shared.start; nodes],
            gap,
            value_size: args.value_size,
            shared,
        }
    }

    fn key(&self, key: usize) -> Vec<u8> {
        format!("chaos:{}:{key}", self.number).into_bytes()
    }

    fn run(&mut self) {
        let mut due = Instant::now();
        while !self.shared.stop.load(Ordering::Relaxed) {
            if let Some(gap) = self.gap {
                due += gap;
                let now = Instant::now();
                match due.checked_duration_since(now) {
                    Some(early) => std::thread::sleep(early),
                    // Missed operations are not repeated later.
                    None if now - due > Duration::from_millis(100) => due = now,
                    None => {}
                }
            }
            let Some(node) = self.any_node() else { continue };
            self.shared.begun[self.number].fetch_add(1, Ordering::Relaxed);
            let (op, start) = (self.refused.map_or_else(|| self.draw(), |(op, _)| op), Instant::now());
            let ending = match op {
                ClientOperation::Key(key, op) => self.operate(node, key, op),
                ClientOperation::Counter { increments } => self.count(node, increments),
                ClientOperation::Shared(request) => self.contend(node, request),
            };
            self.insist(op, [start, Instant::now()], ending);
        }
    }

    /// Records how long the operation of this attempt has not been served, if it must be.
    fn insist(&mut self, op: ClientOperation, [start, end]: [Instant; 2], ending: WriteEnding) {
        let since = self.refused.take().map_or(start, |(_, since)| since);
        if !self.shared.insist.load(Ordering::Relaxed) {
            return;
        }
        let depends = matches!(op, ClientOperation::Counter { increments: true })
            || matches!(op, ClientOperation::Shared(request) if request.is_conditional());
        self.seen().attempted(end - since, depends);
        if ending != WriteEnding::Acknowledged {
            self.refused = Some((op, since));
            self.seen().unserved(start - since, depends);
        }
    }

    /// A random node, or the next one that accepts connections.
    fn any_node(&mut self) -> Option<usize> {
        let used = self.shared.used.load(Ordering::Relaxed) as usize;
        let first = self.random.random_range(..used);
        for node in (first..used).chain(0..first) {
            if !self.waits() && is_aside(self.aside(node)) {
                continue;
            }
            match self.reach(node) {
                Reached::Yes => return Some(node),
                Reached::No => self.seen().counts[node].unreached += 1,
                Reached::NotTried => {}
            }
        }
        None
    }

    /// Whether this client keeps asking paused nodes.
    fn waits(&self) -> bool {
        !self.number.is_multiple_of(2)
    }

    /// How often a node was set aside or taken back.
    fn aside(&self, node: usize) -> u64 {
        self.shared.aside[node].load(Ordering::Relaxed)
    }

    /// Whether a node was paused at any time since `before` was read.
    fn was_aside(&self, node: usize, before: u64) -> bool {
        is_aside(before) || before != self.aside(node)
    }

    fn seen(&self) -> MutexGuard<'_, Observations> {
        self.shared.seen[self.number].lock().expect("nobody panics with it")
    }

    /// Chooses an operation. There always is one, because the first key is a busy one.
    fn draw(&mut self) -> ClientOperation {
        if self.histories.is_some()
            && let Some(request) = SharedRequest::draw(&mut self.random)
        {
            return ClientOperation::Shared(request);
        }
        if self.random.random_range(..COUNTS) == 0 {
            return ClientOperation::Counter { increments: self.random.random_range(..COUNT_READS) > 0 };
        }
        loop {
            let key = self.random.random_range(..self.keys.len());
            if let Some(op) = KeyHabit::of(key).next(&self.keys[key], &mut self.random) {
                return ClientOperation::Key(key, op);
            }
        }
    }

    /// Connects to a node, if there is no connection yet.
    fn reach(&mut self, node: usize) -> Reached {
        if self.links[node].is_some() {
            return Reached::Yes;
        }
        if Instant::now() < self.away_until[node] {
            return Reached::NotTried;
        }
        self.links[node] = ServerLink::connect(self.shared.addresses[node], REPLY_PATIENCE).ok();
        if self.links[node].is_some() {
            return Reached::Yes;
        }
        self.away_until[node] = Instant::now() + AWAY;
        Reached::No
    }

    /// Sends a command to a node that was reached, and records it. A connection that fails is dropped.
    fn call(&mut self, node: usize, words: &[&[u8]]) -> io::Result<ServerAnswer> {
        let start = self.shared.start.elapsed();
        let answer = self.links[node].as_mut().expect("it was reached a moment ago").call(words);
        if let Some(histories) = &mut self.histories {
            histories.record(self.number, words, [start, self.shared.start.elapsed()], &answer);
        }
        if answer.is_err() {
            self.links[node] = None;
        }
        answer
    }

    /// Sends a request on a shared key.
    fn contend(&mut self, node: usize, request: SharedRequest) -> WriteEnding {
        let (command, aside, start) = (self.contender.command(request), self.aside(node), Instant::now());
        let answer = self.call(node, &command.iter().map(String::as_bytes).collect::<Vec<_>>());
        let (took, held) = (start.elapsed(), self.was_aside(node, aside));
        let ending = self.seen().ended(node, took, held, &answer);
        self.seen().counts[node].shared[usize::from(ending != WriteEnding::Acknowledged)] += 1;
        if ending == WriteEnding::Acknowledged {
            self.contender.answered(request, answer.ok().and_then(found).flatten());
            let counts = &mut self.seen().counts[node];
            *match request {
                SharedRequest::Get(_) | SharedRequest::ReadCounter => &mut counts.reads,
                SharedRequest::Set(_) | SharedRequest::Swap(_) => &mut counts.writes,
                SharedRequest::Delete(_) => &mut counts.deletes,
                SharedRequest::Increment => &mut counts.increments,
            } += 1;
        }
        ending
    }

    fn operate(&mut self, node: usize, key: usize, op: KeyOperation) -> WriteEnding {
        let (name, aside) = (self.key(key), self.aside(node));
        let number = if matches!(op, KeyOperation::Read) { 0 } else { self.keys[key].next() };
        let start = Instant::now();
        let answer = match op {
            KeyOperation::Read => self.call(node, &[b"GET", &name]),
            KeyOperation::Write => self.call(node, &[b"SET", &name, &value(number, self.value_size)]),
            KeyOperation::Delete => self.call(node, &[b"DEL", &name]),
        };
        let (took, held) = (start.elapsed(), self.was_aside(node, aside));
        let mut seen = self.shared.seen[self.number].lock().expect("nobody panics with it");
        let ledger = &mut self.keys[key];
        let time = (start - self.shared.start, start + took - self.shared.start);
        let ending = seen.ended(node, took, held, &answer);
        let what = match (op, ending) {
            (KeyOperation::Read, WriteEnding::Acknowledged) => "read",
            (KeyOperation::Read, _) => "failed read",
            (KeyOperation::Write, WriteEnding::Acknowledged) => "write",
            (KeyOperation::Write, WriteEnding::Unknown) => "unknown write",
            (KeyOperation::Write, WriteEnding::Refused) => "refused write",
            (KeyOperation::Delete, WriteEnding::Acknowledged) => "deletion",
            (KeyOperation::Delete, WriteEnding::Unknown) => "unknown deletion",
            (KeyOperation::Delete, WriteEnding::Refused) => "refused deletion",
        };
        ledger.remember(what, number, node, time);
        match op {
            KeyOperation::Read => {
                if ending == WriteEnding::Acknowledged {
                    seen.counts[node].reads += 1;
                    let found = found(answer.expect("it was answered"));
                    let result = found.map_or(Err(Contradiction::Unmade), |found| ledger.found(found));
                    if let Err(what) = result {
                        seen.contradicted(what, || told(&name, node, found, ledger));
                    }
                }
            }
            KeyOperation::Write => {
                ledger.ended(number, false, ending);
                seen.counts[node].writes += u64::from(ending == WriteEnding::Acknowledged);
            }
            KeyOperation::Delete if ending == WriteEnding::Acknowledged => {
                seen.counts[node].deletes += 1;
                let expected = ledger.expected();
                let existed = answer.ok().as_ref().and_then(existed);
                let result = existed.map_or(Err(Contradiction::Unmade), |existed| ledger.deleted(number, existed));
                if let Err(what) = result {
                    let what_it_says = match existed {
                        Some(true) => "a deletion found something",
                        Some(false) => "a deletion found nothing",
                        None => "a strange answer to a deletion",
                    };
                    seen.contradicted(what, || in_words(&name, node, what_it_says, &expected, ledger));
                }
            }
            KeyOperation::Delete => ledger.ended(number, true, ending),
        }
        ending
    }

    /// Increments the counter, or reads it.
    fn count(&mut self, node: usize, increments: bool) -> WriteEnding {
        let (name, aside) = (self.counter_key(), self.aside(node));
        let start = Instant::now();
        let answer = self.call(node, &[if increments { b"INCR" } else { b"GET" }, &name]);
        let (took, held) = (start.elapsed(), self.was_aside(node, aside));
        let mut seen = self.shared.seen[self.number].lock().expect("nobody panics with it");
        let (ending, expected) = (seen.ended(node, took, held, &answer), self.counter.expected());
        let says = answer.ok().as_ref().and_then(counted);
        let result = match (ending, increments) {
            (WriteEnding::Acknowledged, true) => {
                seen.counts[node].increments += 1;
                says.map_or(Err(Contradiction::Unmade), |says| self.counter.incremented(says))
            }
            (WriteEnding::Acknowledged, false) => {
                seen.counts[node].reads += 1;
                says.map_or(Err(Contradiction::Unmade), |says| self.counter.found(says))
            }
            (_, true) => {
                self.counter.failed(ending);
                Ok(())
            }
            (_, false) => Ok(()),
        };
        if let Err(what) = result {
            let what_it_is = if increments { "an increment" } else { "a read" };
            seen.miscounts(what, || miscounted(&name, node, what_it_is, says, &expected));
        }
        ending
    }

    fn counter_key(&self) -> Vec<u8> {
        counter_key_of(self.number)
    }

    /// Reads a key at a node for the final check. `None` if that fails for too long.
    fn read_at_last(&mut self, node: usize, name: &[u8], seen: &mut Observations) -> Option<ServerAnswer> {
        let deadline = Instant::now() + CHECK_PATIENCE;
        loop {
            seen.counts[node].unreached += u64::from(matches!(self.reach(node), Reached::No));
            match self.links[node].is_some().then(|| self.call(node, &[b"GET", name])) {
                Some(Ok(ServerAnswer::Error(text))) => seen.error(&text),
                Some(Ok(answer)) => return Some(answer),
                Some(Err(_)) => seen.error("(disconnected)"),
                None => {}
            }
            if Instant::now() > deadline {
                return None;
            }
            std::thread::sleep(AWAY);
        }
    }

    fn check(&mut self, nodes: &[usize]) -> Observations {
        let mut seen = Observations::new(self.shared.addresses.len());
        for (key, ledger) in self.keys.iter().enumerate() {
            if let KeyHabit::Cold { deleted, .. } = KeyHabit::of(key) {
                seen.cold.0 += u64::from(KeyHabit::step(deleted, ledger).is_none());
                seen.cold.1 += 1;
            }
        }
        // Earlier disconnections, by nodes that were killed, are expected. From here on each one counts.
        self.links.iter_mut().for_each(|link| *link = None);
        for &node in nodes {
            for key in 0..self.keys.len() {
                let name = self.key(key);
                let answer = self.read_at_last(node, &name, &mut seen);
                let ledger = &mut self.keys[key];
                let found = answer.and_then(found);
                match found {
                    Some(number) => {
                        seen.counts[node].reads += 1;
                        if let Err(what) = ledger.found(number) {
                            seen.contradicted(what, || told(&name, node, found, ledger));
                        }
                    }
                    None => seen.contradicted(Contradiction::Lost, || told(&name, node, None, ledger)),
                }
            }
            if self.histories.is_some() {
                SharedRequest::reads().for_each(|read| _ = self.read_at_last(node, read.key().as_bytes(), &mut seen));
            }
            let name = self.counter_key();
            let says = self.read_at_last(node, &name, &mut seen).as_ref().and_then(counted);
            let result = says.map_or(Err(Contradiction::Lost), |says| self.counter.found(says));
            if let Err(what) = result {
                seen.miscounts(what, || miscounted(&name, node, "the last read", says, &self.counter.expected()));
            }
        }
        seen
    }
}

/// Whether a node that was set aside or taken back `times` times is paused.
fn is_aside(times: u64) -> bool {
    !times.is_multiple_of(2)
}

/// A value that contains its number.
fn value(number: u64, size: usize) -> Vec<u8> {
    let mut value = format!("{number} ").into_bytes();
    value.resize(value.len().max(size), b'x');
    value
}

/// The number in the value that was found, if there was one; the outer `None` if the value is not one of ours.
fn found(answer: ServerAnswer) -> Option<Option<u64>> {
    match answer {
        ServerAnswer::Nothing => Some(None),
        ServerAnswer::Value(bytes) => {
            let digits = bytes.split(|&byte| byte == b' ').next()?;
            Some(Some(std::str::from_utf8(digits).ok()?.parse().ok()?))
        }
        ServerAnswer::Done | ServerAnswer::Number(_) | ServerAnswer::Error(_) => None,
    }
}

/// The number in the reply to a read or an increment of a counter; 0 before the first increment.
fn counted(answer: &ServerAnswer) -> Option<i64> {
    match answer {
        ServerAnswer::Number(number) => Some(*number),
        ServerAnswer::Value(digits) => std::str::from_utf8(digits).ok()?.parse().ok(),
        ServerAnswer::Nothing => Some(0),
        ServerAnswer::Done | ServerAnswer::Error(_) => None,
    }
}

/// Whether a deletion found a value.
fn existed(answer: &ServerAnswer) -> Option<bool> {
    match answer {
        ServerAnswer::Number(0) => Some(false),
        ServerAnswer::Number(1) => Some(true),
        _ => None,
    }
}

fn told(key: &[u8], node: usize, found: Option<Option<u64>>, ledger: &KeyLedger) -> String {
    let found = match found {
        Some(Some(number)) => number.to_string(),
        Some(None) => "nothing".into(),
        None => "no reply, or an unexpected one".into(),
    };
    in_words(key, node, &found, &ledger.expected(), ledger)
}

fn miscounted(key: &[u8], node: usize, what: &str, says: Option<i64>, expected: &str) -> String {
    let (key, says) = (String::from_utf8_lossy(key), says.map_or("no number".into(), |says| says.to_string()));
    format!("{key} at node {node}: {what} returned {says}, but {expected} were acknowledged or may have been done")
}

fn in_words(key: &[u8], node: usize, found: &str, expected: &str, ledger: &KeyLedger) -> String {
    let key = String::from_utf8_lossy(key);
    format!("{key} at node {node}: found {found} instead of {expected}; last operations: {}", ledger.past())
}

/// The key of a client's own counter.
pub(super) fn counter_key_of(client: usize) -> Vec<u8> {
    format!("chaos:{client}:counter").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two clients of two nodes, without their threads.
    fn unstarted(addresses: Vec<SocketAddr>) -> (ClientArgs, ChaosClients) {
        let shared = SharedByClients {
            begun: vec![AtomicU64::new(0), AtomicU64::new(0)],
            mode: ClusterMode::Leaderless,
            addresses,
            used: AtomicU64::new(2),
            aside: vec![AtomicU64::new(0), AtomicU64::new(0)],
            insist: AtomicBool::new(false),
            stop: AtomicBool::new(false),
            start: Instant::now(),
            seen: [(); 2].map(|()| Mutex::new(Observations::new(2))).into(),
        };
        let args = ClientArgs { clients: 2, keys: 4, rate: None, value_size: 10, seed: 1, linearizable: false };
        (args, ChaosClients { shared: Arc::new(shared), threads: Vec::new() })
    }

    #[test]
    fn values_say_their_number() {
        let read = |bytes: Vec<u8>| found(ServerAnswer::Value(bytes));
        assert_eq!(value(7, 10), b"7 xxxxxxxx");
        assert_eq!(read(value(7, 10)), Some(Some(7)));
        assert_eq!(read(value(1234, 1)), Some(Some(1234)));
        assert_eq!(read(b"".to_vec()), None);
        assert_eq!(found(ServerAnswer::Nothing), Some(None));
    }

    #[test]
    fn a_counter_that_contradicts_itself_is_not_clean() {
        let read = |bytes: &[u8]| counted(&ServerAnswer::Value(bytes.to_vec()));
        assert_eq!(
            (counted(&ServerAnswer::Number(3)), read(b"12"), counted(&ServerAnswer::Nothing)),
            (Some(3), Some(12), Some(0))
        );
        assert_eq!((read(b"12 x"), counted(&ServerAnswer::Done)), (None, None));
        let (mut seen, mut all) = (Observations::new(1), Observations::new(1));
        seen.miscounts(Contradiction::Lost, || miscounted(b"c", 0, "a read", Some(4), "5"));
        all.add(&seen);
        assert!(!all.is_clean());
        assert_eq!(
            all.told,
            ["Lost increment: c at node 0: a read returned 4, but 5 were acknowledged or may have been done"]
        );
    }

    #[test]
    fn the_time_until_success_includes_every_attempt() {
        let (args, load) = unstarted(Vec::new());
        let mut client = ChaosClient::new(0, &args, load.shared.clone());
        load.insist(true);
        let (increment, began) = (ClientOperation::Counter { increments: true }, Instant::now());
        let ms = Duration::from_millis;
        for (op, attempt, ending) in [
            (increment, [0, 100], WriteEnding::Refused),
            (increment, [2600, 2610], WriteEnding::Unknown),
            (increment, [2610, 2700], WriteEnding::Acknowledged),
            (increment, [5000, 5001], WriteEnding::Acknowledged),
            (ClientOperation::Key(0, KeyOperation::Read), [6000, 6040], WriteEnding::Acknowledged),
        ] {
            client.insist(op, attempt.map(|time| began + ms(time)), ending);
        }
        let seen = load.take();
        assert_eq!((seen.until_success, seen.unserved), ([ms(40), ms(2700)], [ms(0), ms(2600)]));
    }

    /// If a client gave up a paused node, its request would be done later than its operations elsewhere.
    #[test]
    fn half_of_the_clients_turn_away_from_a_node_that_stands_still() {
        let listeners = [0, 1].map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses: Vec<_> = listeners.iter().map(|listener| listener.local_addr().unwrap()).collect();
        let (args, load) = unstarted(addresses);
        let nodes = |number| {
            let mut client = ChaosClient::new(number, &args, load.shared.clone());
            (0..64).filter_map(|_| client.any_node()).collect::<std::collections::BTreeSet<_>>().len()
        };
        assert_eq!((nodes(0), nodes(1)), (2, 2));
        load.set_aside(1);
        assert_eq!((nodes(0), nodes(1)), (1, 2));
        load.take_back(1);
        assert_eq!((nodes(0), nodes(1)), (2, 2));
    }
}
