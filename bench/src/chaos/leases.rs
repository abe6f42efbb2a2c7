//! Clients that mostly read a few keys at every node, so that all copies hold read leases, and one that turns those off
//! and on.
//!
//! The other clients avoid a node that is paused or cut off. These stay there, and ask again after a short wait: a
//! stale answer shows only if its read has begun after a write elsewhere.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rand::RngExt;

use super::histories::KeyHistories;
use super::verdict::Verdict;
use crate::load::random::seeded;
use crate::servers::door::DoorLink;
use crate::servers::link::{ServerAnswer, ServerLink};

const KEYS: u32 = 8;
/// Other keys follow after so long, so that no history has many writes of unknown outcome.
const KEYS_LAST: Duration = Duration::from_secs(20);
/// One in so many requests is a write.
const WRITES: u32 = 20;
const PATIENCE: Duration = Duration::from_millis(300);
/// The pauses after a write, and after a failure.
const REST: Duration = Duration::from_millis(2);
const AFTER_FAILURE: Duration = Duration::from_millis(20);
/// The time between two looks at a node's counts. Leases are off between one in so many.
const LOOK: Duration = Duration::from_millis(250);
const LOOKS: usize = 13;

/// The running clients.
#[derive(Debug)]
pub(super) struct LeaseClients {
    stop: Arc<AtomicBool>,
    readers: Vec<JoinHandle<KeyHistories>>,
    switcher: Option<JoinHandle<LeaseUse>>,
}

/// What shows that the histories are about leases.
#[derive(Debug, Default)]
pub(super) struct LeaseUse {
    switches: u64,
    /// Reads under a lease, and those in the caches of threads.
    reads: [u64; 2],
    is_embedded: bool,
}

/// One client.
struct LeaseReader {
    number: usize,
    node: SocketAddr,
    calls_crate: bool,
    link: Option<ServerLink>,
    door: Option<DoorLink>,
}

impl LeaseReader {
    /// `None` if nothing was sent.
    fn call(&mut self, words: &[&[u8]]) -> Option<io::Result<ServerAnswer>> {
        if self.calls_crate {
            self.door = self.door.take().or_else(|| DoorLink::connect(self.node, PATIENCE).ok());
            return Some(self.door.as_mut()?.call(words));
        }
        let mut link = self.link.take().or_else(|| ServerLink::connect(self.node, PATIENCE).ok())?;
        let reply = link.call(words);
        self.link = reply.is_ok().then_some(link);
        Some(reply)
    }

    fn run(mut self, (clients, seed): (usize, u64), began: Instant, stop: &AtomicBool) -> KeyHistories {
        let (mut histories, mut random) = (KeyHistories::new(clients), seeded(seed, (1 << 32) + self.number as u64));
        let mut has_failed = false;
        for value in (self.number..).step_by(clients).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let (start, writes) = (began.elapsed(), !has_failed && random.random_ratio(1, WRITES));
            let key = format!("chaos:leased:{}:{}", start.as_secs() / KEYS_LAST.as_secs(), random.random_range(..KEYS));
            let value = value.to_string();
            let words: &[&[u8]] =
                if writes { &[b"SET", key.as_bytes(), value.as_bytes()] } else { &[b"GET", key.as_bytes()] };
            let reply = self.call(words);
            reply.iter().for_each(|reply| histories.record(self.number, words, [start, began.elapsed()], reply));
            has_failed =
                !matches!(reply, Some(Ok(ServerAnswer::Done | ServerAnswer::Value(_) | ServerAnswer::Nothing)));
            if has_failed || writes {
                std::thread::sleep(if has_failed { AFTER_FAILURE } else { REST });
            }
        }
        histories
    }
}

/// A node's counts end with its process, so they are read throughout the run.
fn switch_and_count(nodes: &[SocketAddr], is_embedded: bool, stop: &AtomicBool) -> LeaseUse {
    let (mut sum, mut last, mut is_on) =
        (LeaseUse { is_embedded, ..LeaseUse::default() }, vec![[0; 2]; nodes.len()], true);
    for look in (1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        std::thread::sleep(LOOK);
        let Ok(mut link) = ServerLink::connect(nodes[look % nodes.len()], PATIENCE) else { continue };
        let Ok(ServerAnswer::Value(text)) = link.call(&[b"INFO", b"stats"]) else { continue };
        let text = String::from_utf8_lossy(&text);
        for (at, name) in ["leased_reads:", "read_cache_hits:"].into_iter().enumerate() {
            let count: u64 = text.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).unwrap_or(0);
            sum.reads[at] += count.saturating_sub(std::mem::replace(&mut last[look % nodes.len()][at], count));
        }
        if look % LOOKS == 0 || !is_on {
            let reply = link.call(&[b"CONFIG", b"SET", b"read-leases", if is_on { b"no" } else { b"yes" }]);
            let is_done = matches!(reply, Ok(ServerAnswer::Done));
            // After a failure the setting may be either.
            (is_on, sum.switches) = (is_done && !is_on, sum.switches + u64::from(is_done));
        }
    }
    sum
}

impl LeaseClients {
    /// Starts a client for the port of each node. If that `is_embedded`, another one calls it through the crate.
    pub(super) fn start(nodes: &[SocketAddr], is_embedded: bool, seed: u64) -> LeaseClients {
        let (stop, began) = (Arc::new(AtomicBool::new(false)), Instant::now());
        let clients = nodes.len() * if is_embedded { 2 } else { 1 };
        let spawn = |number: usize| {
            let (node, calls_crate, stop) = (nodes[number % nodes.len()], number >= nodes.len(), stop.clone());
            let reader = LeaseReader { number, node, calls_crate, link: None, door: None };
            std::thread::spawn(move || reader.run((clients, seed), began, &stop))
        };
        let (readers, nodes, stopped) = ((0..clients).map(spawn).collect(), nodes.to_vec(), stop.clone());
        let switcher = Some(std::thread::spawn(move || switch_and_count(&nodes, is_embedded, &stopped)));
        LeaseClients { stop, readers, switcher }
    }

    /// Adds their histories to those of the other clients.
    pub(super) fn stop(mut self, histories: &mut Option<KeyHistories>) -> LeaseUse {
        self.stop.store(true, Ordering::Relaxed);
        let own = self.readers.drain(..).map(|reader| reader.join().expect("no client panics"));
        *histories = own.chain(histories.take()).reduce(KeyHistories::join);
        self.switcher.take().expect("it is stopped once").join().expect("no client panics")
    }
}

impl Drop for LeaseClients {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

impl LeaseUse {
    pub(super) fn judge(&self, verdict: &mut Verdict) {
        let LeaseUse { switches, reads: [leased, cached], is_embedded } = *self;
        let figure = format!("{leased} reads, {cached} of them in threads; switched {switches} times");
        verdict.check("leases used", leased > 0 && switches >= 2 && (cached > 0 || !is_embedded), figure);
    }
}
