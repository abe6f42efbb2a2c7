//! Notices that a watched key was created and removed again, in a store without a replicated log.
//!
//! A key that exists has a version, which shows any change. One that is absent has none, so the store remembers the
//! last removal of each absent key that somebody has watched. Nobody tells it when a watch ends: it forgets the older
//! half of those keys when they are too many, and a key that it has forgotten counts as changed.
//!
//! Not here: the same with a log, whose records tell (the crate `gridkv-cluster`).

use super::Store;
use crate::hash::{KeyHash, NumberMap};
use crate::hlc::Hlc;

/// Most bytes of each half.
const MOST_BYTES: usize = 2 << 20;

#[derive(Debug)]
struct AbsentKey {
    key: Box<[u8]>,
    /// The store's time at the first watch.
    since: Hlc,
    /// The newest version that was removed.
    removed: Hlc,
}

#[derive(Debug, Default)]
pub(super) struct WatchedAbsences {
    /// The newer half, and the older one.
    halves: [NumberMap<KeyHash, AbsentKey>; 2],
    /// Of the newer half.
    bytes: usize,
    /// What the open attempts have replaced in `removed`, and where each of them begins in that.
    replaced: Vec<(KeyHash, Hlc)>,
    attempts: Vec<usize>,
}

impl WatchedAbsences {
    fn get(&mut self, hash: KeyHash) -> Option<&mut AbsentKey> {
        self.halves.iter_mut().find_map(|half| half.get_mut(&hash))
    }

    #[inline(never)]
    pub(super) fn on_removal(&mut self, hash: KeyHash, version: Hlc) {
        let Some(known) = self.get(hash) else { return };
        let before = known.removed;
        known.removed = before.max(version);
        if !self.attempts.is_empty() {
            self.replaced.push((hash, before));
        }
    }

    pub(super) fn begin_attempt(&mut self) {
        self.attempts.push(self.replaced.len());
    }

    /// Call it after the undo, whose own removals do not count either.
    pub(super) fn end_attempt(&mut self, is_kept: bool) {
        let Some(first) = self.attempts.pop() else { return };
        if !is_kept {
            for (hash, before) in self.replaced.split_off(first).into_iter().rev() {
                self.get(hash).into_iter().for_each(|known| known.removed = before);
            }
        } else if self.attempts.is_empty() {
            self.replaced = Vec::new();
        }
    }
}

impl Store {
    /// Somebody watches a key that is absent. Returns the time for [`Store::has_stayed_absent`].
    pub fn watch_absent(&mut self, hash: KeyHash, key: &[u8]) -> Hlc {
        let (now, all) = (self.entries.last_hlc(), self.absent.get_or_insert_default());
        if !all.halves[0].contains_key(&hash) {
            let known = all.halves[1].remove(&hash);
            if all.bytes > MOST_BYTES {
                (all.halves[1], all.bytes) = (std::mem::take(&mut all.halves[0]), 0);
            }
            all.bytes += key.len() + size_of::<(KeyHash, AbsentKey)>();
            let new = || AbsentKey { key: key.into(), since: now, removed: Hlc(0) };
            all.halves[0].insert(hash, known.unwrap_or_else(new));
        }
        now
    }

    /// Whether a key is known not to have been written since it was watched. One that had expired by then may have been
    /// removed.
    pub fn has_stayed_absent(&mut self, hash: KeyHash, key: &[u8], watched: Hlc) -> bool {
        let known = self.absent.as_mut().and_then(|all| all.get(hash));
        known.is_some_and(|known| known.since <= watched && known.removed <= watched)
            && self.entries.facts(hash, key).is_none_or(|entry| entry.meta.version.hlc <= watched)
    }

    /// Call it before all entries are dropped at once.
    pub(super) fn note_watched_before_clearing(&mut self) {
        for (hash, known) in self.absent.iter_mut().flat_map(|all| all.halves.iter_mut().flatten()) {
            let version = self.entries.facts(*hash, &known.key).map(|entry| entry.meta.version.hlc);
            known.removed = known.removed.max(version.unwrap_or(Hlc(0)));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::store::testing::*;

    #[test]
    fn each_end_of_a_new_key_is_noticed_and_that_of_an_expired_one_is_not() {
        let mut store = plain();
        let hash = store.locate(b"k");
        store.put("k", "expired", 5, 1);
        let watched = store.watch_absent(hash, b"k");
        store.put("other", "v", 0, 9);
        store.clear(9).unwrap();
        assert!(store.has_stayed_absent(hash, b"k", watched));
        for end in ["delete", "expire", "clear"] {
            let watched = store.watch_absent(hash, b"k");
            store.put("k", "v", 20, 10);
            match end {
                "delete" => assert!(store.del("k", 10)),
                "clear" => store.clear(10).unwrap(),
                _ => {}
            }
            assert!(!store.has_stayed_absent(hash, b"k", watched), "{end}");
        }
    }

    #[test]
    fn what_an_undone_attempt_has_created_and_deleted_does_not_count() {
        for (deletes, is_kept) in [(false, false), (true, false), (true, true)] {
            let mut store = plain();
            let hash = store.locate(b"k");
            let watched = store.watch_absent(hash, b"k");
            (0..2).for_each(|_| store.begin_attempt(1));
            store.attempt_on(hash);
            store.put("k", "v", 0, 1);
            assert!(!deletes || store.del("k", 1));
            [true, is_kept].into_iter().for_each(|is_kept| store.end_attempt(is_kept).unwrap());
            assert_eq!(store.has_stayed_absent(hash, b"k", watched), !is_kept);
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_forgotten_key_counts_as_changed_even_if_it_is_watched_again() {
        let mut store = plain();
        let hash = store.locate(b"k");
        let watched = store.watch_absent(hash, b"k");
        for key in (0..5000).map(|n| format!("{n:01000}")) {
            store.watch_absent(store.locate(key.as_bytes()), key.as_bytes());
        }
        store.put("k", "v", 0, 1);
        assert!(store.del("k", 1));
        let again = store.watch_absent(hash, b"k");
        assert!(!store.has_stayed_absent(hash, b"k", watched) && store.has_stayed_absent(hash, b"k", again));
    }
}
