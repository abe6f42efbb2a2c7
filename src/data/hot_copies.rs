//! Copies of the keys that are read most and hardly written, so that each core answers its own clients' GETs.
//!
//! ```text
//!   owner: stamps and copies a hot key ─▶ (its log is safe) ─▶ board ─▶ sibling: answers while the stamp is current
//!          counts the hits for eviction and hot keys ◀──────────────────────────┘
//! ```
//!
//! A copy is as exact as the [read cache](gridkv_engine::changes) of a thread, and no writer waits for a reader. All
//! else happens at the timer of a core, so an outdated copy is replaced within a few milliseconds.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use gridkv_engine::Millis;
use gridkv_engine::changes::ChangeTable;
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hot::HotKey;
use gridkv_engine::store::KeyStamp;
use gridkv_net::request::Request;
use gridkv_net::sequence::SequenceBell;

use super::CoreState;
use super::read_cache::holds;
use crate::clock::NodeClock;

/// Most keys of one core that have copies, and the longest value of one.
const MOST_KEYS: usize = 2;
const LONGEST_VALUE: usize = 64 << 10;
/// The rates of such a key, in a second.
const LEAST_READS: f64 = 2000.0;
const MOST_WRITES: f64 = 50.0;
const BETWEEN_CHOICES_MS: Millis = 100;
/// The change counters of a core whose node has no read cache.
pub(crate) const COUNTERS: usize = 16 << 10;

struct HotCopy {
    hash: KeyHash,
    key: Box<[u8]>,
    value: Option<Box<[u8]>>,
    stamp: KeyStamp,
    /// Those of its owner.
    changes: ChangeTable,
    bell: Arc<SequenceBell>,
    clock: NodeClock,
    /// Hits that the owner has not counted.
    hits: AtomicU32,
}

impl HotCopy {
    fn is_current(&self) -> bool {
        holds(self.stamp, self.changes.current(self.hash), &self.clock)
    }
}

type HotCopyList = Vec<Arc<HotCopy>>;

/// The copies of all cores of a node.
pub(crate) struct HotCopyBoard {
    by_owner: Box<[ArcSwap<HotCopyList>]>,
    version: AtomicU64,
}

impl HotCopyBoard {
    pub(crate) fn new(cores: usize) -> HotCopyBoard {
        HotCopyBoard { by_owner: (0..cores).map(|_| ArcSwap::default()).collect(), version: 0.into() }
    }
}

/// One core's part, as an owner and as a reader.
#[derive(Default)]
pub(crate) struct HotCopies {
    /// The inner keys that it has chosen, and when.
    chosen: (Vec<Box<[u8]>>, Millis),
    own: HotCopyList,
    /// The position of the log for which these wait, if the board lacks them.
    unpublished: Option<u64>,
    /// Those of its siblings in the order of their hashes, with the hits that it has not told.
    known: Vec<(KeyHash, Arc<HotCopy>, u32)>,
    version: u64,
}

impl HotCopies {
    #[inline(always)]
    pub(crate) fn has_any(&self) -> bool {
        !self.known.is_empty()
    }

    #[inline]
    pub(crate) fn place_of(&self, hash: KeyHash) -> Option<usize> {
        self.known.binary_search_by_key(&hash, |(hash, ..)| *hash).ok()
    }

    /// What the owner of a key would answer now, if a copy tells.
    #[inline]
    pub(crate) fn read(&mut self, hash: KeyHash, key: &[u8]) -> Option<Option<&[u8]>> {
        let at = self.place_of(hash)?;
        let (_, copy, hits) = &mut self.known[at];
        (*copy.key == *key && !copy.bell.is_behind() && copy.is_current()).then(|| *hits += 1)?;
        Some(copy.value.as_deref())
    }

    fn follow(&mut self, board: &HotCopyBoard, here: usize) {
        for (_, copy, hits) in self.known.iter_mut().filter(|(.., hits)| *hits > 0) {
            copy.hits.fetch_add(std::mem::take(hits), Ordering::Relaxed);
        }
        let version = board.version.load(Ordering::Acquire);
        if std::mem::replace(&mut self.version, version) != version {
            let others = board.by_owner.iter().enumerate().filter(|(owner, _)| *owner != here);
            self.known = others.flat_map(|(_, all)| all.load().to_vec()).map(|copy| (copy.hash, copy, 0)).collect();
            self.known.sort_unstable_by_key(|(hash, ..)| *hash);
        }
    }
}

impl CoreState {
    /// Call it at the timer, when the log has all changes. `changes` are the counters of this core.
    pub(crate) fn attend_hot_copies(&mut self, board: &HotCopyBoard, changes: &ChangeTable) {
        self.hot.follow(board, self.mesh.here().index());
        for copy in &self.hot.own {
            self.store.note_reads(copy.hash, &copy.key, copy.hits.swap(0, Ordering::Relaxed), self.now);
        }
        if self.now.abs_diff(self.hot.chosen.1) >= BETWEEN_CHOICES_MS {
            self.hot.chosen = (if self.solo { self.choose_hot() } else { Vec::new() }, self.now);
        }
        let chosen = std::mem::take(&mut self.hot.chosen.0);
        let copies = Vec::from_iter(chosen.iter().filter_map(|key| self.hot_copy(key, changes)).take(MOST_KEYS));
        self.hot.chosen.0 = chosen;
        if !copies.iter().map(Arc::as_ptr).eq(self.hot.own.iter().map(Arc::as_ptr)) {
            (self.hot.own, self.hot.unpublished) = (copies, Some(self.gate.position()));
        }
        if self.hot.unpublished.take_if(|position| self.gate.passes(*position)).is_some() {
            board.by_owner[self.mesh.here().index()].store(Arc::new(self.hot.own.clone()));
            board.version.fetch_add(1, Ordering::Release);
        }
    }

    fn choose_hot(&mut self) -> Vec<Box<[u8]>> {
        let is_worth = |it: &HotKey| it.reads_per_second >= LEAST_READS && it.writes_per_second <= MOST_WRITES;
        let hottest = self.hot_keys().into_iter().filter(HotKey::is_whole).filter(is_worth).take(8 * MOST_KEYS);
        let inner = |it: HotKey| Some(self.store.together().inner(Database::any(it.database)?, &it.key).into());
        hottest.filter_map(inner).collect()
    }

    /// A current copy of a key, if it may have one now.
    fn hot_copy(&mut self, key: &[u8], changes: &ChangeTable) -> Option<Arc<HotCopy>> {
        let hash = self.store.locate(key);
        if let Some(copy) = self.hot.own.iter().find(|copy| *copy.key == *key && copy.is_current()) {
            return Some(copy.clone());
        } else if !self.solo || !self.store.entries().owns(hash) || self.waits(hash, &Request::Get(key)) {
            return None;
        }
        let stamp = self.store.stamp(hash, key)?;
        let value = self.store.peek_string(hash, key, self.now).ok()?.map(|entry| entry.value);
        value.is_none_or(|value| value.len() <= LONGEST_VALUE).then_some(())?;
        let (changes, bell) = (changes.clone(), self.sequence.lanes.bell.clone());
        Some(Arc::new(HotCopy {
            hash,
            key: key.into(),
            value: value.map(Box::from),
            stamp,
            changes,
            bell,
            clock: self.clock.clone(),
            hits: 0.into(),
        }))
    }
}
