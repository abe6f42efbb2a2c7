//! Keeps the clients' busiest keys in the nodes' hot-key caches, where a linearizable read must never look.
//!
//! Each node gets a thread that reads these keys at level `one`. Its answers may be old, so they are in no history.
//! A node's count of hits ends with its process, so the thread also asks for that count throughout the run.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use super::ChaosArgs;
use super::clients::counter_key_of;
use super::contention::SharedRequest;
use crate::figures::failure::RunFailure;
use crate::servers::http::HttpLink;
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::mode::ClusterMode;
use crate::servers::nodes::{NodeProcesses, http_beside};

/// The pause between two rounds over the keys. Four reads in a second make a key hot.
const INTERVAL: Duration = Duration::from_millis(50);
/// Rounds between two looks at the hits.
const ROUNDS: usize = 20;
/// Most clients whose counters are read, so that a round stays short.
const MOST_COUNTERS: usize = 8;
/// Time limit for a reply.
const PATIENCE: Duration = Duration::from_secs(2);
const HITS: &str = "gridkv_cluster_hot_key_cache_hits_total";

/// Refuses a run in which no cache could have a hit.
pub(super) fn check_args(args: &ChaosArgs) -> Result<(), RunFailure> {
    if args.replication == Some(ClusterMode::Leaderless) {
        return Err(RunFailure::Usage("--hot-key-cache needs --replication log".into()));
    }
    if args.nodes <= args.replicas {
        return Err(RunFailure::Usage(format!(
            "--hot-key-cache needs more nodes than copies, because only a node without a copy caches a key; \
             use --nodes {} or more",
            args.replicas + 1
        )));
    }
    Ok(())
}

/// Turns the caches on, for nodes that have not started yet.
pub(super) fn turn_on(nodes: &mut NodeProcesses) {
    nodes.ask_for_mode(ClusterMode::Log);
    nodes.set("--hot-key-cache", "16mb");
    nodes.serve_http();
}

/// Running readers.
#[derive(Debug)]
pub(super) struct HotKeyReaders {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<u64>>,
}

impl HotKeyReaders {
    /// Starts a reader for each of `nodes`. It waits for a node that does not run.
    pub(super) fn start(nodes: &[SocketAddr], clients: usize) -> HotKeyReaders {
        let stop = Arc::new(AtomicBool::new(false));
        let shared = SharedRequest::reads().map(|read| read.key().into_bytes());
        let keys: Vec<_> = shared.chain((0..clients.min(MOST_COUNTERS)).map(counter_key_of)).collect();
        let spawn = |&node: &SocketAddr| {
            let (stop, keys) = (stop.clone(), keys.clone());
            std::thread::spawn(move || {
                let (mut sum, mut last) = (0, 0);
                while !stop.load(Ordering::Relaxed) {
                    if read_rounds(node, &keys, &stop).is_err() {
                        std::thread::sleep(INTERVAL);
                    } else if let Ok(now) = hits_of(node) {
                        // A lower count is that of a new process.
                        sum += now.checked_sub(last).unwrap_or(now);
                        last = now;
                    }
                }
                sum
            })
        };
        let threads = nodes.iter().map(spawn).collect();
        HotKeyReaders { stop, threads }
    }

    /// Returns the hits of all caches, without those just before a process ended.
    pub(super) fn stop(mut self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).map(|thread| thread.join().expect("no reader panics")).sum()
    }
}

impl Drop for HotKeyReaders {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

fn read_rounds(node: SocketAddr, keys: &[Vec<u8>], stop: &AtomicBool) -> io::Result<()> {
    let mut link = ServerLink::connect(node, PATIENCE)?;
    if let ServerAnswer::Error(error) = link.call(&[b"CLIENT", b"CONSISTENCY", b"one"])? {
        return Err(io::Error::other(error));
    }
    for _ in (0..ROUNDS).take_while(|_| !stop.load(Ordering::Relaxed)) {
        keys.iter().try_for_each(|key| link.call(&[b"GET", key]).map(drop))?;
        std::thread::sleep(INTERVAL);
    }
    Ok(())
}

/// The hits of a node's current process.
fn hits_of(node: SocketAddr) -> io::Result<u64> {
    let (_, page) = HttpLink::new(http_beside(node), PATIENCE).get("/metrics")?;
    let counts = page.lines().filter_map(|line| line.strip_prefix(HITS)?.rsplit(' ').next()?.parse::<u64>().ok());
    counts.reduce(|sum, count| sum + count).ok_or_else(|| io::ErrorKind::NotFound.into())
}
