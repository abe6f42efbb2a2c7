//! Measures for how long a shard takes no writes when a fault hits its primary.
//!
//! The clients cannot tell that: each waits for one shard at a time, and meets the next one late. So some of these
//! shards get a probe, a thread that increments a key of its shard again and again, from before the fault until all is
//! complete again. It repeats what fails at the next node.
//!
//! ```text
//!   acknowledged   ✓ ✓ ✓ ✓         ✗   ✗     ✓ ✓ ✓
//!                        ├─ fault ───────────┤        the longest gap; it is up to one interval too long
//! ```

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use gridkv_engine::hash::{SLOTS, slot_of};

use crate::servers::link::{ServerAnswer, ServerLink};

/// Most shards that are probed in one fault.
pub(super) const MOST_PROBES: usize = 8;
/// The pause between two writes of a probe.
const INTERVAL: Duration = Duration::from_millis(10);
/// Time limit for a reply, and for a success before the fault and after it.
const PATIENCE: Duration = Duration::from_secs(10);

/// What a probe saw.
#[derive(Clone, Copy, Debug, Default, PartialEq, serde::Serialize)]
pub(super) struct ProbedShard {
    /// The longest time between two acknowledged writes.
    pub(super) gap_s: f64,
    /// Error replies.
    pub(super) errors: u64,
}

/// Running probes.
#[derive(Debug)]
pub(super) struct ShardProbes {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<ProbedShard>>,
}

impl ShardProbes {
    /// Starts a probe for each of these `shards`, of `total`, at the `nodes` in turn. Returns when all have written.
    pub(super) fn start(shards: &[usize], total: usize, nodes: &[SocketAddr]) -> ShardProbes {
        let (stop, (ready, all_ready)) = (Arc::new(AtomicBool::new(false)), mpsc::channel::<()>());
        let spawn = |(nth, &shard): (usize, &usize)| {
            let (stop, ready) = (stop.clone(), ready.clone());
            let mut probe = ShardProbe { key: key_in(shard, total), nodes: nodes.to_vec(), at: nth, link: None };
            std::thread::spawn(move || {
                probe.write_until_done(|| true);
                drop(ready);
                probe.run(&stop)
            })
        };
        let threads = shards.iter().enumerate().map(spawn).collect();
        drop(ready);
        // It returns when the last sender is gone.
        let _ = all_ready.recv();
        ShardProbes { stop, threads }
    }

    pub(super) fn stop(mut self) -> Vec<ProbedShard> {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).map(|thread| thread.join().expect("no probe panics")).collect()
    }
}

impl Drop for ShardProbes {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

struct ShardProbe {
    key: String,
    nodes: Vec<SocketAddr>,
    at: usize,
    link: Option<ServerLink>,
}

impl ShardProbe {
    fn run(&mut self, stop: &AtomicBool) -> ProbedShard {
        let (mut seen, mut last) = (ProbedShard::default(), Instant::now());
        while !stop.load(Ordering::Relaxed) {
            std::thread::sleep(INTERVAL);
            seen.errors += self.write_until_done(|| stop.load(Ordering::Relaxed));
            seen.gap_s = seen.gap_s.max(last.elapsed().as_secs_f64());
            last = Instant::now();
        }
        seen
    }

    /// Returns the number of error replies. Gives up when the time limit has passed, and it `may_give_up`.
    fn write_until_done(&mut self, may_give_up: impl Fn() -> bool) -> u64 {
        let (start, mut errors) = (Instant::now(), 0);
        while start.elapsed() < PATIENCE || !may_give_up() {
            if self.link.is_none() {
                self.link = ServerLink::connect(self.nodes[self.at % self.nodes.len()], PATIENCE).ok();
            }
            match self.link.as_mut().map(|link| link.call(&[b"INCR", self.key.as_bytes()])) {
                Some(Ok(ServerAnswer::Number(_))) => break,
                Some(Ok(_)) => errors += 1,
                Some(Err(_)) | None => {}
            }
            (self.link, self.at) = (None, self.at + 1);
            std::thread::sleep(INTERVAL);
        }
        errors
    }
}

/// A key of that shard, of `total`. A shard is a range of slots.
pub(super) fn key_in(shard: usize, total: usize) -> String {
    let is_in = |key: &String| usize::from(slot_of(key.as_bytes())) * total / usize::from(SLOTS) == shard;
    (0..u32::MAX).map(|number| format!("probe:{number}")).find(is_in).expect("every slot has keys")
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_gap_lasts_from_one_acknowledged_write_to_the_next() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let (tell, recovered) = mpsc::channel();
        std::thread::spawn(move || {
            let mut replies = [":1", "-TRYAGAIN", "-UNKNOWN", "-TRYAGAIN"].into_iter();
            for mut stream in listener.incoming().flatten() {
                while stream.read(&mut [0; 256]).is_ok_and(|len| len > 0) {
                    let reply = replies.next().unwrap_or_else(|| {
                        let _ = tell.send(());
                        ":2"
                    });
                    stream.write_all(format!("{reply}\r\n").as_bytes()).unwrap();
                }
            }
        });
        let probes = ShardProbes::start(&[5], 32, &[addr]);
        recovered.recv().unwrap();
        let [seen] = probes.stop()[..] else { panic!("there is one probe") };
        assert_eq!(seen.errors, 3);
        assert!(seen.gap_s >= 4.0 * INTERVAL.as_secs_f64(), "{seen:?}");
        assert!((5 * 512..6 * 512).contains(&slot_of(key_in(5, 32).as_bytes())));
    }
}
