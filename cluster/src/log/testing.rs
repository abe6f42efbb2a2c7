//! Three cores that exchange their messages in memory, for tests that need no control plane.

use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::backend::Registry;
use gridkv_engine::collection::CollectionKind;
use gridkv_engine::evict::EvictionPolicy;
use gridkv_engine::store::{Growth, Store, StoreConfig};
use rkyv::util::AlignedVec;

use crate::ids::{NodeNo, Now};
use crate::log::{LogLimits, LogRequest, LogShards, RequestError, RequestKind, RequestRun, RequestRunner};
use crate::map::Map;
use crate::map::testing::three;
use crate::outbox::{Outbox, PrimaryDoubt};
use crate::planted::Planted;
use crate::quorum::Level;
use crate::view::View;

/// A request begins with a key of 8 bytes, which is read, or gets a value of 500 bytes.
#[derive(Default)]
pub(super) struct KeySetter {
    /// The requests that have ended; those that were refused; the reads that have found their key.
    pub(super) ended: usize,
    pub(super) refused: usize,
    pub(super) found: usize,
    /// Bytes that are added to each reply.
    pub(super) padding: usize,
    /// If not 0, the value goes to the end of a list instead, which keeps so many items.
    pub(super) queued: usize,
    /// Whether its requests may be computed in slices.
    pub(super) computes: bool,
    /// If set: how many further requests a turn has time for.
    pub(super) time_for: Option<usize>,
    /// The length of the last reply, or why there was none.
    pub(super) last: Option<Result<usize, RequestError>>,
}

impl RequestRunner for KeySetter {
    fn keys(&mut self, request: &[u8], each: &mut dyn FnMut(&[u8])) {
        each(&request[..8]);
    }

    fn run(&mut self, run: RequestRun<'_>, reply: &mut Vec<u8>) {
        let key = &run.request[..8];
        self.time_for = self.time_for.map(|left| left.saturating_sub(1));
        if run.kind == RequestKind::Read {
            return reply.push(1 + u8::from(run.store.get(run.store.locate(key), key, run.wall).is_some()));
        }
        if self.queued > 0 {
            let mut list = run.store.write_collection(key, CollectionKind::List, Growth::NONE, run.wall).unwrap();
            let len = list.view().len();
            list.insert(len, &[run.history.index() as u8; 500]);
            list.cut(0..usize::from(len == self.queued));
            return reply.push(1);
        }
        let set = run.store.set(run.store.locate(key), key, &[7; 500], 0, run.wall);
        reply.resize(1 + self.padding, set.is_ok().into());
    }

    fn may_be_prepared(&mut self, _: &[u8]) -> bool {
        self.computes
    }

    fn has_time(&self) -> bool {
        self.time_for != Some(0)
    }

    fn refuse_as_too_large(&mut self, _: &mut Vec<u8>) {
        unreachable!("all requests are short");
    }

    fn finish(&mut self, _: u64, _: &[u8], result: Result<&[u8], RequestError>) {
        self.refused += usize::from(!matches!(result, Ok([1 | 2, ..])));
        self.found += usize::from(result == Ok(&[2]));
        self.ended += 1;
        self.last = Some(result.map(<[u8]>::len));
    }
}

/// Three nodes of one core, each the primary of a third of the shards.
pub(super) struct TrioWorld {
    pub(super) nodes: Vec<(LogShards, Store)>,
    /// Milliseconds that a message to each node takes.
    pub(super) delays: [Millis; 3],
    pub(super) messages: Vec<(Millis, usize, NodeNo, AlignedVec)>,
    pub(super) now: Now,
    pub(super) written: u64,
    pub(super) runner: KeySetter,
    pub(super) doubts: Vec<PrimaryDoubt>,
}

impl TrioWorld {
    pub(super) fn new(limits: [u64; 3], eviction: EvictionPolicy) -> TrioWorld {
        TrioWorld::planted(limits, eviction, Planted::default())
    }

    pub(super) fn planted(limits: [u64; 3], eviction: EvictionPolicy, planted: Planted) -> TrioWorld {
        let mut map = three().with_log();
        map.placements.iter_mut().zip((1..=3).cycle()).for_each(|(placement, no)| placement.primary = NodeNo(no));
        let (map, now) = (Arc::new(map), Now { mono: 1000, wall: 1000 });
        let node = |(max_memory, no): (u64, u16)| {
            let (me, map, alive) = (NodeNo(no), map.clone(), (1..=3).map(NodeNo).collect());
            let view = View { me, map, alive, owned: 0..32, isolated: false, quarantined: false, ends_at: None };
            let (keyspace, owned) = (view.keyspace(), view.owned.clone());
            let config = StoreConfig { keyspace, owned, max_memory, eviction, ..StoreConfig::default() };
            let backend = Registry::default().make("memory-sharded", &config.backend()).unwrap();
            let (mut store, map) = (Store::new(config, backend), view.map.clone());
            let mut log = LogShards::new(view, LogLimits::default(), planted);
            log.on_map(now, &mut store, map, me, &mut Outbox::new());
            (log, store)
        };
        let nodes = limits.into_iter().zip(1..).map(node).collect();
        let (messages, runner, doubts) = Default::default();
        let mut world = TrioWorld { nodes, delays: [1; 3], messages, now, written: 0, runner, doubts };
        world.run(500, 0);
        world
    }

    pub(super) fn adopt(&mut self, map: Map) {
        for (log, store) in &mut self.nodes {
            log.on_map(self.now, store, Arc::new(map.clone()), log.view().me, &mut Outbox::new());
        }
    }

    /// Lets time pass, in which the first node writes so many new keys in each millisecond.
    pub(super) fn run(&mut self, ms: Millis, writes: u64) {
        for _ in 0..ms {
            self.now.mono += 1;
            for token in self.written..self.written + writes {
                let (key, (log, store)) = (token.to_le_bytes(), &mut self.nodes[0]);
                let (hash, kind, level) = (store.locate(&key), RequestKind::Blind, Level::Quorum);
                log.begin(self.now, LogRequest { token, hash, kind, level, bytes: &[&key] });
            }
            self.written += writes;
            (0..3).for_each(|at| self.turn(at));
        }
    }

    pub(super) fn turn(&mut self, at: usize) {
        let ((log, store), now, out) = (&mut self.nodes[at], self.now, &mut Outbox::new());
        log.set_lease_clock(now.mono);
        for (.., from, bytes) in self.messages.extract_if(.., |(due, to, ..)| *to == at && *due <= now.mono) {
            log.on_message(now, store, (from, &bytes), &mut self.runner, out).unwrap();
        }
        log.on_deadline(now, store, out);
        if log.has_work() || store.recorder().has_changes() {
            log.turn(now, store, &mut self.runner, out);
        }
        store.evict(now.wall, 512);
        self.doubts.extend(out.take_doubts());
        for (send, bytes) in out.sends() {
            let (to, mut aligned) = (usize::from(send.to.0) - 1, AlignedVec::new());
            aligned.extend_from_slice(bytes);
            self.messages.push((now.mono + self.delays[to], to, log.view().me, aligned));
        }
    }
}
