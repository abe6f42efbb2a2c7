//! Walks: visiting many entries in bounded steps, while others write in between.
//!
//! All walks go in hash order and return the position to continue from. A walk that passes an entry's hash visits
//! the entry once, if it exists during the whole walk. An entry that is added or removed meanwhile may be visited
//! or not.
//!
//! Not here: SCAN's cursors ([`crate::command`]), and the walks that remove entries (`expiry.rs`, `tombstones.rs`).

use super::Store;
#[cfg(doc)]
use super::StoredEntries;
use super::entries::{is_live, is_shown};
use crate::Millis;
use crate::hash::{KeyHash, ShardId};
use crate::ledger::is_hidden;
use crate::record::Entry;

/// Entries after a random position, among which [`Store::random`] chooses.
const RANDOM_WINDOW: u64 = 64;

impl Store {
    /// Calls `look` with about `limit` live entries in hash order from position `from` on. A value that is only on disk
    /// is empty here: ask for it with [`Store::get`]. Returns the position to continue from, or `None` at the end of
    /// this store. It is a stop ([`KeyHash::stop_before`]): entries between two stops are visited together.
    pub fn scan(
        &mut self,
        from: KeyHash,
        limit: usize,
        now: Millis,
        look: &mut dyn FnMut(Entry<'_>),
    ) -> Option<KeyHash> {
        let owned = self.config.owned.clone();
        let mut shard = self.config.keyspace.shard(from).0.max(owned.start);
        let mut from = from;
        let (mut seen, mut last) = (0, KeyHash::MIN);
        while shard < owned.end {
            let next = self.entries.list(ShardId(shard), from, limit - seen, &mut |hash, entry| {
                (seen, last) = (seen + 1, hash);
                if is_shown(&entry, now) {
                    look(entry);
                }
            });
            match next {
                Some(next) if last < next.stop_before() => return Some(next.stop_before()),
                Some(next) => {
                    let stop = self.go_on_to_stop(ShardId(shard), next, now, look);
                    if stop.is_some() {
                        return stop;
                    }
                    shard += 1;
                }
                None => shard += 1,
            }
            if shard < owned.end {
                from = self.config.keyspace.first_hash(ShardId(shard));
                if seen >= limit {
                    return Some(from);
                }
            }
        }
        None
    }

    /// Visits the entries from `from` to the next stop, and returns that stop, or `None` at the shard's end.
    fn go_on_to_stop(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        now: Millis,
        look: &mut dyn FnMut(Entry<'_>),
    ) -> Option<KeyHash> {
        let stop = from.stop_behind();
        let is_before = |hash: KeyHash| stop.is_none_or(|stop| hash < stop);
        let mut next = Some(from);
        while let Some(from) = next.filter(|from| is_before(*from)) {
            next = self.entries.list(shard, from, 1, &mut |hash, entry| {
                if is_before(hash) && is_shown(&entry, now) {
                    look(entry);
                }
            });
        }
        next.and(stop)
    }

    /// Calls `look` with a live entry, chosen by `random`: first a shard, in proportion to its entries, then one
    /// of the first 64 entries after a random position in it. With few entries, all are equally likely; with many,
    /// nearly so. Always taking the first entry after a position would favour entries after large gaps.
    pub fn random(&mut self, random: u64, now: Millis, look: &mut dyn FnMut(Entry<'_>)) -> bool {
        let held: u64 = self.entries.all_books().iter().map(|shard| shard.live).sum();
        let Some(mut rank) = random.checked_rem(held) else { return false };
        let mut shard = ShardId(self.config.owned.start);
        while rank >= self.entries.books(shard).live {
            rank -= self.entries.books(shard).live;
            shard.0 += 1;
        }
        let mut from = self.config.keyspace.first_hash(shard);
        if self.entries.books(shard).live > RANDOM_WINDOW {
            from.0 |= random.rotate_left(32) >> self.config.keyspace.shards.bits();
            rank %= RANDOM_WINDOW;
        }
        let mut chosen = false;
        self.entries.list(shard, from, RANDOM_WINDOW as usize, &mut |_, entry| {
            if !chosen && is_shown(&entry, now) {
                chosen = rank == 0;
                if chosen {
                    look(entry);
                } else {
                    rank -= 1;
                }
            }
        });
        // Expired entries and tombstones may have left too few.
        chosen || self.first_from(from, now, look)
    }

    /// Finds the first live entry from a position on, continuing at the start after the end.
    fn first_from(&mut self, from: KeyHash, now: Millis, look: &mut dyn FnMut(Entry<'_>)) -> bool {
        let mut from = Some(from);
        let (mut found, mut wrapped) = (false, false);
        while !found {
            let Some(at) = from else {
                if wrapped {
                    return false;
                }
                wrapped = true;
                from = Some(KeyHash(0));
                continue;
            };
            from = self.scan(at, 1, now, &mut |entry| {
                if !found {
                    found = true;
                    look(entry);
                }
            });
        }
        true
    }

    /// As [`StoredEntries::snapshot`], with each entry's hash and whether it is live. A value that is only on disk is
    /// empty.
    pub fn list_keys(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        now: Millis,
        look: &mut dyn FnMut(KeyHash, Entry<'_>, bool),
    ) -> Option<KeyHash> {
        self.entries.list(shard, from, limit, &mut |hash, entry| {
            if !is_hidden(entry.key) {
                look(hash, entry, is_live(&entry, now));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest::Digest;
    use crate::hlc::Hlc;
    use crate::hlc::Version;
    use crate::store::Merged;
    use crate::store::testing::*;
    use proptest::prelude::*;

    #[test]
    fn a_snapshot_taken_in_pages_makes_an_equal_replica() {
        let (mut a, mut b) = (replicated(1), replicated(2));
        for n in 0..3000 {
            a.put(&format!("k{n}"), &n.to_string(), if n % 5 == 0 { 1 << 40 } else { 0 }, 10);
        }
        for n in (0..3000).step_by(7) {
            assert!(a.del(&format!("k{n}"), 20));
        }
        for shard in a.owned().map(ShardId) {
            let mut from = Some(a.keyspace().first_hash(shard));
            while let Some(at) = from {
                from = a.entries_mut().snapshot(shard, at, 4, &mut |entry| {
                    assert_eq!(b.merge(entry, 30), Ok(Merged::Applied), "each entry comes once");
                });
            }
            assert_eq!(a.entries().digest(shard), b.entries().digest(shard));
        }
        assert_eq!((b.len(), b.stats().tombstones), (a.len(), a.stats().tombstones));
        assert!(b.stats().tombstones > 400 && b.stats().expiring > 400);
        b.invariants();
    }

    #[test]
    fn random_takes_each_of_few_keys_as_often() {
        // For any hashes: close together or far apart, in one shard or in two.
        for (pair, keys) in [2, 3, 10].into_iter().flat_map(|keys| (0..20).map(move |pair| (pair, keys))) {
            let mut store = plain();
            for key in 0..keys {
                store.put(&format!("{pair}:{key}"), "v", 0, 1);
            }
            let mut counts = std::collections::BTreeMap::new();
            for random in 1..=1000u64 {
                let random = random.wrapping_mul(0x9e37_79b9_7f4a_7c15);
                assert!(store.random(random, 1, &mut |entry| *counts.entry(entry.key.to_vec()).or_insert(0) += 1));
            }
            let least = counts.values().min().copied().unwrap_or(0);
            assert!(counts.len() == keys && least * keys > 700, "{pair}: {counts:?}");
        }
    }

    #[test]
    fn random_reaches_all_of_many_keys() {
        let mut store = plain();
        for key in 0..40_000 {
            store.put(&format!("{key}"), "v", 0, 1);
        }
        let mut seen = std::collections::BTreeSet::new();
        for random in 1..=40_000u64 {
            let random = random.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            assert!(store.random(random, 1, &mut |entry| _ = seen.insert(entry.key.to_vec())));
        }
        // Random draws with equal chances would miss 1/e of them: 63 % are seen.
        assert!(seen.len() > 40_000 * 55 / 100, "{}", seen.len());
    }

    #[test]
    fn random_finds_any_key_that_is_there() {
        let mut store = plain();
        assert!(!store.random(7, 1, &mut |_| ()));
        store.put("only", "v", 0, 1);
        for random in 0..200u64 {
            assert!(store.random(random.wrapping_mul(0x9e37_79b9_7f4a_7c15), 1, &mut |e| assert_eq!(e.key, b"only")));
        }
    }

    proptest! {

        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 2 } else { 150 }))]

        /// A digest up to a version equals that of a store that has received nothing newer.
        #[test]
        fn a_digest_can_end_at_a_version(writes in writes(), at in 1..WRITTEN, budget in 1..6usize) {
            let until = Version { hlc: Hlc::new(at, 0), node: 2 };
            let (mut all, mut some) = (small(1), small(2));
            // One write per key, because a newer one would hide an older one.
            let first: std::collections::BTreeMap<_, _> = writes.iter().map(|write| (write.key, *write)).collect();
            for write in first.values() {
                write.apply(&mut all, WRITTEN);
                if write.version <= until {
                    write.apply(&mut some, WRITTEN);
                }
            }
            for shard in all.owned().map(ShardId) {
                let (mut digest, mut from) = (Digest::default(), Some(KeyHash(0)));
                while let Some(at) = from {
                    from = all.entries_mut().digest_until(shard, until, at, budget, &mut digest).next;
                }
                prop_assert_eq!(digest, some.entries().digest(shard));
            }
        }
    }
}
