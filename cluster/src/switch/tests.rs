//! Three cores, one of each node, go through the maps of a switch. Messages arrive at once.

use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::backend::Registry;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::hlc::{Hlc, Version};
use gridkv_engine::record::Entry;
use gridkv_engine::store::StoreConfig;
use rkyv::util::AlignedVec;

use super::*;
use crate::leaderless::shards::{Limits, Operation};
use crate::leaderless::wire::Message;
use crate::log::{LogRequest, RequestError, RequestKind, RequestRun, RequestRunner, is_log_message};
use crate::map::switch_testing::{stages, step};
use crate::map::{Map, SwitchStep};
use crate::quorum::Level;
use crate::replication::Replication;

const WALL: Millis = 1_000_000_000;

/// A request is a key, whose value is the reply. A write also takes its expiry away, which changes the entry in part.
#[derive(Default)]
struct Persist(Vec<Vec<u8>>);

impl RequestRunner for Persist {
    fn keys(&mut self, request: &[u8], each: &mut dyn FnMut(&[u8])) {
        each(request);
    }

    fn run(&mut self, RequestRun { store, request, wall, .. }: RequestRun<'_>, reply: &mut Vec<u8>) {
        let hash = store.locate(request);
        reply.extend(store.peek(hash, request, wall).map_or(&[][..], |entry| entry.value));
        store.set_expiry(hash, request, 0, wall).unwrap();
    }

    fn refuse_as_too_large(&mut self, _: &mut Vec<u8>) {}

    fn finish(&mut self, _: u64, _: &[u8], result: Result<&[u8], RequestError>) {
        self.0.push(result.unwrap().to_vec());
    }
}

struct Core {
    shards: Replication,
    store: Store,
    out: Outbox,
}

struct Cores {
    cores: Vec<Core>,
    mono: Millis,
    replies: Persist,
}

impl Cores {
    fn new(map: &Map) -> Cores {
        let core = |_| {
            let shards = Replication::new(0..32, Arc::new(map.clone()), Limits::default(), Planted::default());
            let keyspace = shards.view().keyspace();
            let config = StoreConfig { keyspace, owned: 0..32, keep_tombstones: true, ..StoreConfig::default() };
            let backend = Registry::default().make("memory-sharded", &config.backend()).unwrap();
            Core { shards, store: Store::new(config, backend), out: Outbox::new() }
        };
        let mut cores = Cores { cores: (0..3).map(core).collect(), mono: 1, replies: Persist::default() };
        let now = cores.now();
        for Core { shards, store, out } in &mut cores.cores {
            shards.on_alive(now, store, [1, 2, 3].map(NodeNo).into(), out);
        }
        cores.adopt(map, 0..3);
        cores
    }

    /// The wall clock stands still.
    fn now(&self) -> Now {
        Now { mono: self.mono, wall: WALL }
    }

    fn adopt(&mut self, map: &Map, nodes: std::ops::Range<usize>) {
        for at in nodes {
            let (now, Core { shards, store, out }) = (self.now(), &mut self.cores[at]);
            shards.on_map(now, store, Arc::new(map.clone()), NodeNo(at as u16 + 1), out);
        }
    }

    fn run(&mut self, ms: Millis) {
        for _ in 0..ms {
            self.mono += 1;
            let (now, mut sent) = (self.now(), Vec::new());
            for (from, Core { shards, store, out }) in (1..).zip(&mut self.cores) {
                if shards.next_deadline(now).is_some_and(|at| at <= now.mono) {
                    shards.on_deadline(now, store, out);
                }
                shards.log_mut().into_iter().for_each(|log| log.turn(now, store, &mut self.replies, out));
                shards.invariants();
                sent.extend(out.sends().map(|(send, bytes)| (NodeNo(from), send.to, bytes.to_vec())));
                out.clear_sends();
            }
            for (from, to, bytes) in sent {
                let (Core { shards, store, out }, mut aligned) =
                    (&mut self.cores[usize::from(to.0) - 1], AlignedVec::<16>::new());
                aligned.extend_from_slice(&bytes);
                match (is_log_message(&bytes), shards.log_mut()) {
                    (true, Some(log)) => log.on_message(now, store, (from, &aligned), &mut self.replies, out).unwrap(),
                    (true, None) => {}
                    (false, _) => shards.on_message(now, store, from, &Message::read(&aligned).unwrap(), out),
                }
            }
        }
    }

    /// Gives one copy an entry, at a time of that node's clock. An empty value is a tombstone.
    fn put(&mut self, node: usize, (key, value): (&str, &str), version: u16, expires_at: Millis, wall: Millis) {
        let version = Version { hlc: Hlc::new(WALL, version), node: 1 };
        let (key, value) = (key.as_bytes(), value.as_bytes());
        let entry = Entry { key, value, version, expires_at, tombstone: value.is_empty() };
        self.cores[node].store.merge(entry, wall).unwrap();
    }

    /// The map with the log, if all cores are ready for it.
    fn finish(&self, seal: &Map) -> Option<Map> {
        let ready = self.cores.iter().map(|core| core.shards.switch_readiness(&core.store, true));
        let latest = ready.collect::<Option<Vec<_>>>()?.iter().map(|ready| ready.expired_until).max()?;
        step(seal, SwitchStep::Finish(latest)).ok()
    }

    fn ask(&mut self, key: &str) -> String {
        let (now, Core { shards, store, .. }) = (self.now(), &mut self.cores[0]);
        let (hash, kind) = (store.locate(key.as_bytes()), RequestKind::Conditional);
        let request = LogRequest { token: 0, hash, kind, level: Level::All, bytes: &[key.as_bytes()] };
        shards.log_mut().unwrap().begin(now, request);
        self.run(200);
        String::from_utf8(self.replies.0.pop().expect("it is answered")).unwrap()
    }

    fn assert_equal_without_a_sync(&mut self) {
        for Core { shards, store, .. } in &self.cores {
            let stats = shards.log().unwrap().stats();
            assert_eq!((stats.syncs, stats.mismatches, store.stats().tombstones), (0, 0, 0));
            assert!(
                (0..32)
                    .map(ShardId)
                    .all(|shard| store.entries().digest(shard) == self.cores[0].store.entries().digest(shard))
            );
        }
    }
}

#[test]
fn the_log_starts_from_the_newest_entry_of_any_copy_and_removes_the_tombstones() {
    let [rest, _, _, seal] = stages();
    let mut cores = Cores::new(&rest);
    for key in 0..300 {
        // One copy has each write alone, and another one has what it replaces or deletes.
        let (name, newest) = (format!("k{key}"), if key % 2 == 0 { "new" } else { "" });
        cores.put(key % 3, (&name, "old"), 1, 0, WALL);
        cores.put((key + 1 + key / 3 % 2) % 3, (&name, newest), 2, 0, WALL);
    }
    cores.adopt(&seal, 0..2);
    cores.run(100);
    assert!(cores.cores[..2].iter().any(|core| core.shards.switch_readiness(&core.store, true).is_none()));
    cores.adopt(&seal, 2..3);
    cores.run(200);
    let log = cores.finish(&seal).expect("the copies are equal");
    // The third core is frozen for a while, and misses a map.
    cores.adopt(&log, 0..2);
    cores.run(100);
    cores.adopt(&log.apply(&crate::map::MapChange::Drain(NodeNo(1), false)).unwrap(), 0..3);
    cores.run(1000);
    cores.assert_equal_without_a_sync();
    assert_eq!(cores.cores[2].store.len(), 150);
    assert_eq!(["k0", "k1", "k2", "k4"].map(|key| cores.ask(key)), ["new", "", "new", "new"]);
}

/// The primary has the entry, and its clock says that it lives. Another replica has its tombstone.
#[test]
fn a_key_that_any_replica_has_expired_stays_expired() {
    let [rest, _, _, seal] = stages();
    let mut cores = Cores::new(&rest);
    let hash = cores.cores[0].store.locate(b"key");
    let hasty = usize::from(cores.cores[0].shards.view().placement_of(hash).replicas[1].node.0) - 1;
    for node in 0..3 {
        cores.put(node, ("key", "value"), 1, WALL + 300, if node == hasty { WALL + 400 } else { WALL });
    }
    cores.adopt(&seal, 0..3);
    cores.run(20);
    cores.adopt(&cores.finish(&seal).unwrap(), 0..3);
    assert_eq!(cores.ask("key"), "");
    cores.assert_equal_without_a_sync();
}

#[test]
fn a_sealed_core_changes_nothing_until_the_switch_is_cancelled() {
    let [rest, _, _, seal] = stages();
    let mut cores = Cores::new(&rest);
    let write = |cores: &mut Cores, node: usize| {
        let (now, Core { shards, store, out }) = (cores.now(), &mut cores.cores[node]);
        let key: (KeyHash, &[u8]) = (store.locate(b"late"), b"late");
        shards.begin(now, store, 1, Operation::Write { key, value: Some(b"v"), expires_at: 0, level: Level::One }, out);
        cores.run(50);
    };
    (0..3).for_each(|node| cores.put(node, ("key", "value"), 1, WALL + 1, WALL));
    cores.adopt(&seal, 1..3);
    write(&mut cores, 1);
    write(&mut cores, 0);
    cores.adopt(&seal, 0..1);
    // The write has left a hint.
    cores.run(2000);
    for Core { store, .. } in &mut cores.cores {
        assert_eq!((store.sweep(WALL + 5, 100).expired, store.len()), (0, 1));
    }
    cores.adopt(&step(&seal, SwitchStep::Cancel).unwrap(), 0..3);
    write(&mut cores, 1);
    for Core { store, .. } in &mut cores.cores {
        assert_eq!((store.sweep(WALL + 5, 100).expired, store.exists(store.locate(b"late"), b"late", WALL)), (1, true));
    }
}
