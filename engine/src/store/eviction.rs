//! Eviction: how a full store makes room for a write.
//!
//! ```text
//!   a write ─▶ does it fit the limit? ──────▶ yes: done
//!               │ no: evict, at most 64 entries
//!               ▼
//!              does it fit the headroom? ───▶ yes: done, above the limit for now
//!               │ no                              │
//!               ▼                                 ▼
//!              refused: OutOfMemory ──────▶ between requests slices free the rest, and room for such a write
//! ```
//!
//! So a large value does not have to wait until thousands of small ones are evicted.
//!
//! The backend `tiered` evicts only values: they go to disk, and their entries stay (`tiers.rs`). Nothing is lost, so a
//! write that does not fit the headroom evicts as many as it needs, and is not refused.
//!
//! Not here: which entries are evicted (`budget/victims.rs`).

use super::budget::BUCKET;
use super::tiers::has_values_to_move;
use super::{RemovalCause, ShardRole, Store};
use crate::Millis;
use crate::evict::{EvictionPolicy, LEAVING};
use crate::hash::{KeyHash, ShardId};

/// Most entries that one write evicts.
pub(super) const VICTIMS_OF_WRITE: usize = 64;
/// Search budget for the entries that one write evicts. See [`BUCKET`].
const SEARCH_OF_WRITE: usize = 8192;

/// The same for the next value that must go to disk. It ends a search among millions of keys for a few long values.
const SEARCH_FOR_VALUES: usize = 64 * SEARCH_OF_WRITE;
/// Attempts that free nothing before a write stops to make room.
const FRUITLESS: usize = 64;
/// The same for each entry that a slice may evict.
const SEARCH_OF_SLICE: usize = 8 * BUCKET;
/// Bytes of values that one slice moves to disk. They are compressed, which takes half a millisecond.
const MOVED_OF_SLICE: usize = 256 << 10;

impl Store {
    /// Sets the policy for a full store.
    pub fn set_eviction(&mut self, policy: EvictionPolicy) {
        self.config.eviction = policy;
        self.budget.set_policy(&mut self.entries, policy, self.config.keyspace.seed);
    }

    /// Sets which shards have copies on other nodes. These are left alone. By default no shard has copies.
    pub fn set_shared(&mut self, is_shared: impl Fn(ShardId) -> bool) {
        self.budget.set_shared(&mut self.entries, is_shared);
    }

    /// Frees the memory that writes have taken above the limit, and room for a refused write. Evicts at most
    /// `entries` entries. Returns whether there is more to do.
    pub fn evict(&mut self, now: Millis, entries: usize) -> bool {
        if !self.budget.owes_room() || !self.budget.allows_upkeep() {
            return false;
        }
        self.settle(now);
        let mut search = entries * SEARCH_OF_SLICE;
        let least = if self.entries.is_tiered() { self.memory_bytes().saturating_sub(MOVED_OF_SLICE) } else { 0 };
        for round in 0..entries.div_ceil(LEAVING) {
            if self.memory_bytes() < least {
                break;
            }
            if self.budget.has_owed_room(&self.entries)
                || !self.free_some((None, self.budget.owed_room()), &mut search, now)
            {
                if search == 0 && round > 0 {
                    // The tables are sparse, not empty: the next slice goes on.
                    return true;
                }
                self.budget.end_owing();
                return false;
            }
        }
        true
    }

    /// Makes room for `takes` more bytes, without evicting the key `written`. Returns whether the write may be
    /// done.
    pub(super) fn evict_for(&mut self, takes: u64, written: Option<KeyHash>, now: Millis) -> bool {
        if self.entries.is_tiered() {
            return self.move_values_for(takes, written, now);
        }
        let (before, mut search) = (self.budget.used_bytes(&self.entries), SEARCH_OF_WRITE);
        // One sample less than a write may take: the last one is taken below.
        for _ in 1..if self.budget.is_eviction_held() { 0 } else { VICTIMS_OF_WRITE / LEAVING } {
            if self.budget.has_room(&self.entries, takes) || !self.free_some((written, takes), &mut search, now) {
                break;
            }
        }
        if self.budget.has_room(&self.entries, takes) {
            return true;
        }
        self.budget.owe_room();
        if self.budget.fits_headroom(&self.entries, takes) {
            return true;
        }
        // After the limit was lowered, memory is far above it for a while. A write goes on if it frees more than it
        // takes.
        if !self.budget.is_eviction_held() {
            self.evict_some(written, &mut search, now);
        }
        if before.saturating_sub(self.budget.used_bytes(&self.entries)) as u64 > takes {
            return true;
        }
        self.budget.owe_room_for(takes);
        false
    }

    /// Evicts ahead what so many writes would one by one, until the `takes` bytes of all fit the headroom or were
    /// freed. Returns whether that is so.
    pub(super) fn evict_for_all(&mut self, takes: u64, writes: usize, now: Millis) -> bool {
        let (before, mut search) = (self.budget.used_bytes(&self.entries), writes * SEARCH_OF_WRITE);
        let mut samples = if self.budget.is_eviction_held() { 0 } else { writes * (VICTIMS_OF_WRITE / LEAVING) };
        while !self.budget.fits_headroom(&self.entries, takes)
            && before.saturating_sub(self.budget.used_bytes(&self.entries)) as u64 <= takes
        {
            if samples == 0 || !self.free_some((None, takes), &mut search, now) {
                return false;
            }
            samples -= 1;
        }
        true
    }

    /// As [`Store::evict_for`], where values go to disk. If the headroom is too small, it makes all the room that is
    /// needed, also during a transaction.
    fn move_values_for(&mut self, takes: u64, written: Option<KeyHash>, now: Millis) -> bool {
        let must = !self.budget.fits_headroom(&self.entries, takes);
        let (mut search, mut samples, mut fruitless) =
            if must { (SEARCH_FOR_VALUES, usize::MAX, 0) } else { (SEARCH_OF_WRITE, VICTIMS_OF_WRITE / LEAVING, 0) };
        if takes > 0 {
            self.tiers.retry_writing();
        }
        while !self.budget.has_room(&self.entries, takes) && fruitless < FRUITLESS && samples > 0 {
            let (before, was_stuck) = (self.budget.used_bytes(&self.entries), self.tiers.is_stuck());
            if !self.entries.free_idle() {
                samples -= 1;
                if (!has_values_to_move(&self.entries, self.budget.max_memory())
                    || !self.evict_some(written, &mut search, now))
                    && was_stuck == self.tiers.is_stuck()
                {
                    break;
                }
            } else if must {
                // Idle memory is freed slab by slab, after many moves. They come to an end.
                continue;
            }
            fruitless = if self.budget.used_bytes(&self.entries) < before { 0 } else { fruitless + 1 };
            if must && fruitless == 0 {
                search = SEARCH_FOR_VALUES;
            }
        }
        if self.budget.has_room(&self.entries, takes) {
            return true;
        }
        self.budget.owe_room();
        self.budget.fits_headroom(&self.entries, takes)
    }

    /// Evicts a few entries, moves some if that frees memory, or has other cores evict for a write that `takes` so many
    /// bytes. False if none of that helps.
    fn free_some(&mut self, (spared, takes): (Option<KeyHash>, u64), search: &mut usize, now: Millis) -> bool {
        self.entries.free_idle()
            || self.budget.claim_room(&self.entries, takes, now)
            || self.evict_some(spared, search, now)
            || self.budget.claim_room(&self.entries, takes, now)
    }

    /// Evicts the victims of one sample. False if there are none, or if one could not go.
    fn evict_some(&mut self, spared: Option<KeyHash>, search: &mut usize, now: Millis) -> bool {
        let Some(victims) = self.budget.choose_victims(&mut self.entries, &self.tiers, search, now) else {
            self.budget.after_search(0, now);
            return false;
        };
        let before = self.budget.used_bytes(&self.entries);
        let (have_expired, mut gone) = (!self.expiry.keeps_expired() && victims.have_expired(now), true);
        for (at, key) in victims.keys().iter().enumerate() {
            if at > 0 && self.budget.has_room_ahead(&self.entries) {
                break;
            }
            let hash = self.locate(key);
            let shard = self.entries.shard_of(hash);
            if spared == Some(hash) || self.budget.spares(shard) || self.is_locked(hash, key) {
                continue;
            }
            gone &= match have_expired && self.recorder.role(shard) != ShardRole::Closed {
                true => self.expire(shard, hash, key, now).is_ok(),
                false if self.entries.is_tiered() => self.tiers.cool(&mut self.entries, hash, key),
                false => self.drop_entry(shard, hash, key),
            };
        }
        self.budget.return_victims(victims);
        self.budget.after_search(before.saturating_sub(self.budget.used_bytes(&self.entries)), now);
        gone
    }

    /// Removes an entry and leaves only its ghost. False if the backend fails or the log has no room.
    fn drop_entry(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> bool {
        if self.budget.admit_removal(key).is_err() {
            return false;
        }
        let Ok(was_there) = self.remove_recorded(RemovalCause::Evicted, shard, hash, key) else { return false };
        if was_there {
            self.observers.name_event(key, ["evicted", ""]);
        }
        self.budget.on_evicted(&self.entries, hash);
        self.observers.note_eviction(&self.entries);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::{FILE_BACKEND, Registry};
    use crate::hlc::Hlc;
    use crate::hlc::Version;
    use crate::journal::{Changes, JournalChange};
    use crate::record::Meta;
    use crate::store::testing::*;
    use crate::store::{StoreConfig, StoreError};
    use std::cell::RefCell;
    use std::rc::Rc;

    const LIMIT: u64 = 1 << 20;
    /// The limit, plus the growth of a table after an accepted write.
    const MOST: u64 = LIMIT + (16 << 10);

    fn cache(policy: EvictionPolicy) -> Store {
        let mut store = store(StoreConfig { max_memory: LIMIT, ..StoreConfig::default() });
        store.set_eviction(policy);
        store
    }

    fn write(store: &mut Store, key: &str, len: usize, expires_at: Millis) -> Result<(), StoreError> {
        store.set(store.locate(key.as_bytes()), key.as_bytes(), &vec![b'v'; len], expires_at, 1).map(drop)
    }

    fn has(store: &mut Store, key: &str) -> bool {
        store.exists(store.locate(key.as_bytes()), key.as_bytes(), 1)
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_full_store_takes_writes_for_ever_and_keeps_what_is_read() {
        for (policy, name) in EvictionPolicy::NAMES.into_iter().skip(1) {
            let mut store = cache(policy);
            let expires_at = |n: u64| if policy.is_volatile() { 1 << 40 | n } else { 0 };
            for n in 0..12_000 {
                assert_eq!(write(&mut store, &format!("k{n}"), 100, expires_at(n)), Ok(()), "{name}: {n}");
                store.read(&format!("k{}", n % 500), 1);
                assert!(store.memory_bytes() as u64 <= MOST, "{name}: {}", store.memory_bytes());
            }
            let (hot, last) = ((0..500).filter(|n| has(&mut store, &format!("k{n}"))).count(), store.len());
            assert!(last > 4000 && store.stats().evicted == 12_000 - last, "{name}: {last} left");
            match name {
                _ if policy.counts_reads() => assert!(hot > 495, "{name}: {hot} of 500 that are read"),
                "volatile-ttl" => assert_eq!(hot, 0, "they expire first"),
                _ => assert!(hot < 300, "{name}: {hot}"),
            }
            assert_eq!(store.stats().refused, 0);
            store.invariants();
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn of_what_nobody_reads_the_oldest_go() {
        let mut store = cache(EvictionPolicy::AllkeysLru);
        (0..20_000).for_each(|n| write(&mut store, &format!("k{n}"), 100, 0).unwrap());
        let held = store.len() as usize;
        let newest = (20_000 - held / 2..20_000).filter(|n| has(&mut store, &format!("k{n}"))).count();
        assert!(newest > held / 2 * 95 / 100, "{newest} of the last {}", held / 2);
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn small_writes_go_on_while_a_lowered_limit_is_reached() {
        let mut store = cache(EvictionPolicy::AllkeysLfu);
        (0..6000).for_each(|n| write(&mut store, &format!("k{n}"), 100, 0).unwrap());
        store.set_max_memory(LIMIT / 5);
        for n in 0..2000 {
            assert_eq!(write(&mut store, &format!("new{n}"), 10, 0), Ok(()), "{n}");
        }
        assert!(store.memory_bytes() as u64 <= MOST / 5 + (16 << 10), "{}", store.memory_bytes());
    }

    /// Five large values in 256 tables: each sample must find all of them, or the newest one might be evicted.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn of_few_large_values_the_last_one_stays() {
        let mut store = cache(EvictionPolicy::AllkeysLfu);
        for n in 0..200 {
            write(&mut store, &format!("k{n}"), 200_000, 0).unwrap();
            for _ in 0..9 {
                assert!(store.read(&format!("k{n}"), 1).is_some() || n < 5, "{n}");
                store.read(&format!("k{}", n / 7), 1);
            }
        }
        assert!((4..=5).contains(&store.len()), "{}", store.len());
        store.invariants();
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn policies_of_expiring_keys_refuse_when_there_are_none() {
        for (policy, name) in EvictionPolicy::NAMES.into_iter().filter(|(policy, _)| policy.is_volatile()) {
            for backend in ["memory-single", "memory-sharded"] {
                let config = StoreConfig { max_memory: LIMIT, ..StoreConfig::default() };
                let backend = Registry::default().make(backend, &config.backend()).unwrap();
                let mut store = Store::new(config, backend);
                store.set_eviction(policy);
                (0..20).for_each(|n| write(&mut store, &format!("brief{n}"), 100, 1 << 40).unwrap());
                let lasting = (0..30_000).position(|n| write(&mut store, &format!("k{n}"), 100, 0).is_err()).unwrap();
                assert_eq!(store.stats().evicted, 20, "{name}");
                assert_eq!((store.len(), store.stats().refused), (lasting as u64, 1), "{name}: no other has gone");
                let most = LIMIT + LIMIT / 16;
                assert!(store.memory_bytes() as u64 <= most, "{} above {most}", store.memory_bytes());
            }
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_large_value_evicts_few_entries_at_once_and_gets_room_soon() {
        let mut store = cache(EvictionPolicy::AllkeysLfu);
        (0..20_000).for_each(|n| write(&mut store, &format!("k{n}"), 40, 0).unwrap());
        let (held, before) = (store.len(), store.stats().evicted);
        assert_eq!(write(&mut store, "large", 300_000, 0), Err(StoreError::OutOfMemory));
        assert!(held - store.len() <= 64, "{} went", held - store.len());
        let mut slices = 0;
        while store.evict(1, 100) {
            slices += 1;
            store.invariants();
        }
        assert!(slices > 20 && store.stats().evicted > before + 2000, "{slices} slices");
        assert_eq!(write(&mut store, "large", 300_000, 0), Ok(()));
        assert!(store.memory_bytes() as u64 <= MOST);
        let held = store.len();
        assert_eq!(write(&mut store, "monster", 900_000, 0), Err(StoreError::OutOfMemory));
        while store.evict(1, 100) {}
        assert!(store.len() >= held - 64, "for what takes nearly all nobody else goes");
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn what_is_being_changed_does_not_go_for_its_own_growth() {
        let mut store = cache(EvictionPolicy::AllkeysRandom);
        let hash = store.locate(b"log");
        write(&mut store, "log", 0, 0).unwrap();
        for n in 0..12_000 {
            assert_eq!(store.edit(hash, b"log", n..n + 1, 1, &mut |part| part[0] = b'a' + (n % 26) as u8), Ok(n + 1));
            // The other keys do not evict it.
            store.budget_mut().hold_eviction(true);
            write(&mut store, &format!("k{n}"), 200, 0).unwrap();
            store.budget_mut().hold_eviction(false);
        }
        assert!(store.stats().evicted > 500);
        let log = store.read("log", 1).unwrap();
        assert!(log.bytes().enumerate().all(|(n, byte)| byte == b'a' + (n % 26) as u8));
        store.invariants();
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn tombstones_and_shared_shards_are_left_alone() {
        let mut store = cache(EvictionPolicy::AllkeysLfu);
        store.keep_tombstones(true);
        for n in 0..1000 {
            write(&mut store, &format!("dead{n}"), 10, 0).unwrap();
            assert!(store.del(&format!("dead{n}"), 1));
        }
        let shared = ShardId(7);
        store.set_shared(|shard| shard == shared);
        let mut kept = Vec::new();
        for n in 0..20_000 {
            let key = format!("k{n}");
            write(&mut store, &key, 100, 0).unwrap();
            if store.keyspace().shard(store.locate(key.as_bytes())) == shared {
                kept.push(key);
            }
        }
        assert!(kept.len() > 30 && kept.iter().all(|key| has(&mut store, key)));
        assert_eq!(store.stats().tombstones, 1000);
        store.invariants();
        store.set_shared(|_| true);
        let before = store.stats().evicted;
        let refused = (0..30_000).any(|n| write(&mut store, &format!("more{n}"), 100, 0).is_err());
        assert!(refused && store.stats().evicted == before, "where all is shared nobody goes");
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn entries_from_disk_can_be_spared_while_newer_ones_go() {
        for restored in [2000, 20_000] {
            let mut store = cache(EvictionPolicy::AllkeysLru);
            for n in 0..restored {
                let meta = Meta { version: Version { hlc: Hlc(n + 1), node: 0 }, ..Meta::default() };
                store
                    .restore(JournalChange::Put { key: format!("old{n}").as_bytes(), value: &[0; 100], meta })
                    .unwrap();
            }
            store.restored(Hlc::ZERO);
            store.budget_mut().spare_restored(true);
            let is_over = store.memory_bytes() as u64 > LIMIT;
            let writes = if is_over { 100 } else { 20_000 };
            let refused = (0..writes).filter(|n| write(&mut store, &format!("new{n}"), 100, 0).is_err()).count();
            while store.evict(1, 100) {}
            assert_eq!(refused, if is_over { writes } else { 0 });
            assert!((0..restored).all(|n| has(&mut store, &format!("old{n}"))));
            store.budget_mut().spare_restored(false);
            while store.evict(1, 100) {}
            assert!(store.memory_bytes() as u64 <= MOST, "{} with {} of {restored}", store.memory_bytes(), store.len());
            store.invariants();
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_lowered_limit_leaves_the_store_about_as_full_as_it_allows() {
        for (backend, policy) in [("memory-sharded", "allkeys-lru"), ("memory-single", "allkeys-random")] {
            // One core of two: its only table has an empty segment for the shards of the other.
            let config = StoreConfig { eviction: policy.parse().unwrap(), owned: 0..128, ..StoreConfig::default() };
            let filled = |max_memory: u64, keys: u64| {
                let backend = Registry::default().make(backend, &config.backend()).unwrap();
                let mut store = Store::new(StoreConfig { max_memory, ..config.clone() }, backend);
                for key in (0..2 * keys).map(|n| format!("key:{n}")) {
                    if store.entries().owns(store.locate(key.as_bytes())) {
                        write(&mut store, &key, 10, 0).unwrap();
                    }
                }
                store
            };
            let mut store = filled(0, 200_000);
            for limit in [4 * LIMIT, LIMIT / 2] {
                store.set_max_memory(limit);
                while store.evict(1, 512) {}
                let (left, fresh) = (store.len(), filled(limit, limit / 40).len());
                assert!(store.memory_bytes() as u64 <= limit, "{backend}: {}", store.memory_bytes());
                assert!(left * 10 > fresh * 6, "{backend}, {limit}: {left} are left, and {fresh} fit a new store");
            }
            store.invariants();
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn who_goes_is_noted_in_the_journal() {
        let config = StoreConfig { max_memory: LIMIT, ..StoreConfig::default() };
        let make = || Registry::default().make(FILE_BACKEND, &config.backend()).unwrap();
        let (mut store, mut again) = (Store::new(config.clone(), make()), Store::new(config.clone(), make()));
        store.set_eviction(EvictionPolicy::AllkeysLfu);
        let noted = Rc::new(RefCell::new(Vec::new()));
        let spilled = noted.clone();
        store
            .entries_mut()
            .journal()
            .unwrap()
            .keep_with(move |records| spilled.borrow_mut().extend_from_slice(records));
        (0..20_000).for_each(|n| write(&mut store, &format!("k{n}"), 100, 0).unwrap());
        store.entries_mut().journal().unwrap().take(|records| noted.borrow_mut().extend_from_slice(records));
        let mut removed = 0;
        for change in Changes::new(&noted.borrow()) {
            let change = change.unwrap();
            removed += u64::from(matches!(change, JournalChange::Remove { .. }));
            again.restore(change).unwrap();
        }
        again.restored(store.entries().last_hlc());
        assert!(removed > 10_000 && removed == store.stats().evicted);
        assert_eq!(store.digests(), again.digests());
    }
}
