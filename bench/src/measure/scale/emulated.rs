//! One real core of a node, whose siblings and clients are all played by one polling thread.
//!
//! ```text
//!   clients ── GETs of uniform keys, over TCP ──▶ the real core ◀── lanes ──▶ emulated siblings
//! ```
//!
//! A sibling answers each key with the same value. For each batch that it gets, it sends the real core one of the same
//! shape, with keys of that core. So the real core sends and serves as much as any core of such a node would. Real
//! siblings on too few CPUs cannot show that: they sleep, and empty each other's caches.
//!
//! The siblings take no part in the node's sequence, so the pipelines are unordered.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use gridkv::config::{PipelineOrder, RequestLimits};
use gridkv::{Builder, Config, CoreHandle, GridKv};
use gridkv_engine::hash::Keyspace;
use gridkv_net::frame::{FrameHead, GroupKey};
use gridkv_net::mesh::{CoreId, Mesh, WakeWhen};
use gridkv_net::request::KeyPlacement;

use crate::figures::failure::RunFailure;
use crate::servers::pin;

const REAL: CoreId = CoreId(0);
/// The emulated siblings return no request for lack of memory, so replies must stay short.
const LONGEST_VALUE: usize = 1 << 10;
const PATIENCE: Duration = Duration::from_secs(30);
/// The bytes of a GET, and of its key.
const GET_BYTES: usize = 36;
const KEY_BYTES: usize = 16;

/// The clients of the real core.
#[derive(Clone, Copy, Debug)]
pub(super) struct EmulatedLoad {
    pub(super) connections: usize,
    pub(super) pipeline: usize,
}

/// Their requests, and the time of that core for them.
#[derive(Clone, Copy, Debug)]
pub(super) struct EmulatedRound {
    pub(super) requests: u64,
    pub(super) busy: Duration,
    pub(super) elapsed: Duration,
}

pub(super) struct EmulatedNode {
    db: GridKv,
    /// The CPU of the emulation.
    cpu: usize,
    siblings: Vec<Mesh>,
    value: Vec<u8>,
    /// A GET of each key, and the keys of the real core, both in random order, with the next one of each.
    gets: (Vec<u8>, usize),
    own: (Vec<(u64, [u8; KEY_BYTES])>, usize),
}

fn key_of(number: u64) -> [u8; KEY_BYTES] {
    format!("{number:016x}").into_bytes().try_into().expect("a number has 16 digits")
}

impl EmulatedNode {
    /// The real core runs on the first of the `cpus`, and has its share of the `keys`.
    pub(super) fn start(
        cpus: [usize; 2],
        cores: usize,
        keys: u64,
        value_size: usize,
    ) -> Result<EmulatedNode, RunFailure> {
        let keyspace = Keyspace { seed: 1, ..Keyspace::default() };
        let config = Config {
            seed: Some(keyspace.seed),
            shards: keyspace.shards,
            oversubscribe: true,
            http: None,
            limits: RequestLimits { pipeline_order: PipelineOrder::Off, ..RequestLimits::default() },
            ..Config::default()
        };
        let builder = Builder::from_config(config).cores(&cores.to_string())?.listen((Ipv4Addr::LOCALHOST, 0).into());
        let builder = builder.spin(Duration::from_millis(1));
        let (db, siblings) = pin::while_on(&cpus[..1], || builder.start_first_core())??;
        // With fewer, a key would be hot, or the real core would have none.
        let all = (0..keys.max(64 * cores as u64)).map(key_of).map(|key| (keyspace.locate(&key), key));
        let (mut all, placement) = (Vec::from_iter(all), KeyPlacement::new(keyspace, cores));
        let (is_own, value) = (|hash| placement.owner_of(hash) == REAL, vec![b'v'; value_size.min(LONGEST_VALUE)]);
        for (_, key) in all.iter().filter(|(hash, _)| is_own(*hash)) {
            block_on(db.set(key, &value))?;
        }
        all.sort_by_cached_key(|(_, key)| xxhash_rust::xxh3::xxh3_64_with_seed(key, 2));
        let gets =
            all.iter().flat_map(|(_, key)| [&b"*2\r\n$3\r\nGET\r\n$16\r\n"[..], key, b"\r\n"].concat()).collect();
        let own = all.iter().filter(|(hash, _)| is_own(*hash)).map(|(hash, key)| (hash.0, *key)).collect();
        Ok(EmulatedNode { db, cpu: cpus[1], siblings, value, gets: (gets, 0), own: (own, 0) })
    }

    pub(super) fn measure(
        &mut self,
        load: EmulatedLoad,
        warmup: Duration,
        time: Duration,
    ) -> Result<EmulatedRound, RunFailure> {
        let (addr, failed) = (self.db.resp_addr().expect("it listens"), || RunFailure::io("asking the real core"));
        let connect = |_| {
            let client = TcpStream::connect(addr)?;
            client.set_nodelay(true).and_then(|()| client.set_nonblocking(true)).map(|()| client)
        };
        let clients = (0..load.connections).map(connect).collect::<Result<Vec<_>, _>>().map_err(failed())?;
        pin::while_on(&[self.cpu], || {
            self.play(&clients, load.pipeline, warmup).map_err(failed())?;
            let (before, began) = (self.busy_time()?, Instant::now());
            let requests = self.play(&clients, load.pipeline, time).map_err(failed())?;
            Ok(EmulatedRound { requests, elapsed: began.elapsed(), busy: self.busy_time()? - before })
        })?
    }

    fn busy_time(&self) -> Result<Duration, RunFailure> {
        Ok(block_on(self.db.on_core(0, async |core: CoreHandle| core.busy_time()))?)
    }

    /// Each client sends a pipeline whenever it has all replies. Returns the number of requests.
    fn play(&mut self, clients: &[TcpStream], pipeline: usize, time: Duration) -> std::io::Result<u64> {
        let reply_bytes = format!("${}\r\n\r\n", self.value.len()).len() + self.value.len();
        let (began, mut requests, mut buffer) = (Instant::now(), 0, vec![0; 64 << 10]);
        let mut open = vec![(Vec::new(), 0usize); clients.len()];
        loop {
            let goes_on = requests == 0 || began.elapsed() < time;
            for (mut client, (unsent, missing)) in clients.iter().zip(&mut open) {
                if *missing > 0 {
                    *missing = missing.saturating_sub(unless_blocked(client.read(&mut buffer))?);
                }
                if *missing == 0 && goes_on {
                    for _ in 0..pipeline {
                        self.gets.1 = (self.gets.1 + GET_BYTES) % self.gets.0.len();
                        unsent.extend_from_slice(&self.gets.0[self.gets.1..][..GET_BYTES]);
                    }
                    (*missing, requests) = (pipeline * reply_bytes, requests + pipeline as u64);
                }
                if !unsent.is_empty() {
                    unsent.drain(..unless_blocked(client.write(unsent))?);
                }
                self.play_siblings();
            }
            if open.iter().all(|(_, missing)| *missing == 0) && self.siblings.iter().all(|it| it.in_flight() == 0) {
                return Ok(requests);
            } else if began.elapsed() > time + PATIENCE {
                return Err(ErrorKind::TimedOut.into());
            }
        }
    }

    fn play_siblings(&mut self) {
        let (own, next) = &mut self.own;
        for sibling in self.siblings.iter_mut().filter(|sibling| sibling.has_work(u64::MAX)) {
            let mut read = None;
            sibling.take_replies(|_, batch| read = Some(batch));
            read.into_iter().for_each(|batch| sibling.recycle(batch));
            if let Some(batch) = sibling.next_requests(REAL) {
                for frame in batch.frames().flatten() {
                    for GroupKey { index, .. } in frame.keys(0).flatten() {
                        sibling.replies(REAL).push_value(&frame.head, index, Some(&self.value));
                        *next = (*next + 1) % own.len();
                        let (hash, ref bytes) = own[*next];
                        sibling.keys(
                            REAL,
                            &FrameHead { hash, ..frame.head },
                            [GroupKey { hash, index, bytes }].into_iter(),
                        );
                    }
                }
                sibling.recycle(batch);
            }
            sibling.hand_over(0, 0, WakeWhen::Now);
        }
    }
}

fn unless_blocked(moved: std::io::Result<usize>) -> std::io::Result<usize> {
    match moved {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(0),
        moved => moved,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_real_core_finds_as_many_keys_as_its_clients_ask_for() {
        let cpus = pin::allowed().unwrap();
        let mut node = EmulatedNode::start([cpus[0], cpus[cpus.len() - 1]], 5, 1000, 7).unwrap();
        let round =
            node.measure(EmulatedLoad { connections: 3, pipeline: 16 }, Duration::ZERO, Duration::ZERO).unwrap();
        assert!(round.requests == 48 && !round.busy.is_zero());
        let info = node.db.command("INFO").arg("stats").wait().unwrap();
        let lines = Vec::from_iter(info.as_str().unwrap().lines().filter(|line| line.starts_with("keyspace_")));
        assert_eq!(lines, ["keyspace_hits:96", "keyspace_misses:0"], "the warm-up has as many");
    }
}
