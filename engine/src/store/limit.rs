//! Lets a write in, or refuses it: asks the [`MemoryBudget`], and evicts if that says so.
//!
//! Not here: the limit and its headroom (`budget/`), and how much is evicted for a write (`eviction.rs`).

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::budget::{RECLAIMED_AT_ONCE, RoomVerdict};
use super::{MemoryBudget, MemoryPool, Store, StoreError};
use crate::Millis;
use crate::hash::KeyHash;
use crate::record::Entry;

/// The most rounds of eviction for an earlier overdraft.
const REPAYING_ROUNDS: usize = 256;

impl Store {
    /// Bytes in use.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.budget.memory_bytes(&self.entries)
    }

    /// Changes the memory limit; 0 = none.
    pub fn set_max_memory(&mut self, bytes: u64) {
        self.config.max_memory = bytes;
        self.budget.set_max_memory(bytes);
        self.recorder.on_max_memory(bytes);
    }

    /// Whether the memory limit is reached, even after freeing cleared tables and evicting what may be evicted.
    #[inline]
    pub fn is_full(&mut self, now: Millis) -> bool {
        self.budget.is_reached(&self.entries)
            && !if self.budget.evicts() {
                self.evict_for(0, None, now)
            } else {
                self.budget.free_below_limit(&mut self.entries)
            }
    }

    /// For a command that must build a value before it writes it: refuses now what would be refused then. Evicts
    /// nothing, so the values that the command reads stay.
    pub(crate) fn foresee(&mut self, hash: KeyHash, key: &[u8], len: usize, now: Millis) -> Result<(), StoreError> {
        self.budget.check_write(key, len)?;
        if self.budget.evicts() { Ok(()) } else { self.admit(hash, key, len, now) }
    }

    /// For a command that writes values of these lengths, all or none: refuses now if they would end above the
    /// headroom. It calls [`MemoryBudget::grant_rest`] when the first is written.
    pub(crate) fn foresee_all<'a>(
        &mut self,
        values: impl Iterator<Item = (&'a [u8], usize)> + Clone,
        now: Millis,
    ) -> Result<(), StoreError> {
        values.clone().try_for_each(|(key, len)| self.budget.check_write(key, len))?;
        let (keyspace, writes) = (self.keyspace(), values.map(|(key, len)| (key, key.len() + len)));
        match self.budget.admit_all(&mut self.entries, writes.clone(), keyspace)? {
            RoomVerdict::EvictFor(takes) if self.evict_for_all(takes, writes.count(), now) => Ok(()),
            verdict => self.follow(verdict, None, now),
        }
    }

    /// The same for this store's part of such a command. The stores of all parts add their growth to the `sum`.
    pub fn foresee_part<'a>(
        &mut self,
        values: impl Iterator<Item = (&'a [u8], usize)> + Clone,
        sum: &AtomicUsize,
        now: Millis,
    ) -> Result<(), StoreError> {
        self.foresee_all(values.clone(), now)?;
        let (keyspace, writes) = (self.keyspace(), values.map(|(key, len)| (key, key.len() + len)));
        let own = MemoryBudget::growth_by(&mut self.entries, writes, keyspace);
        self.budget.admit_in_pool(&mut self.entries, sum.fetch_add(own, Ordering::Relaxed) + own)
    }

    /// Whether keys and values of these lengths may later be written [without limits](Store::without_limits), besides
    /// the bytes that are `promised` to others. If so, it adds theirs. It may evict, and counts no refusal.
    pub fn promise_room(
        &mut self,
        lengths: impl Iterator<Item = (usize, usize)>,
        promised: &mut usize,
        now: Millis,
    ) -> bool {
        let (mut bytes, mut writes) = (*promised, 0);
        for (key, value) in lengths {
            let Some(most) = self.budget.most_bytes_of(key, value) else { return false };
            (bytes, writes) = (bytes + most, writes + 1);
        }
        let has_room = self.budget.fits_with_pool(&mut self.entries, bytes)
            || self.budget.evicts()
                && (self.evict_for(bytes as u64, None, now)
                    || !self.entries.is_tiered() && self.evict_for_all(bytes as u64, writes, now));
        if has_room {
            *promised = bytes;
        }
        has_room
    }

    /// Checks whether a value of that length may be written now.
    ///
    /// # Errors
    /// [`StoreError::OutOfMemory`], which is also counted.
    #[inline]
    pub fn admit(&mut self, hash: KeyHash, key: &[u8], value_len: usize, now: Millis) -> Result<(), StoreError> {
        let bytes = key.len() + value_len;
        if self.budget.fits(&self.entries, bytes) { Ok(()) } else { self.admit_when_full(hash, key, bytes, now) }
    }

    #[cold]
    #[inline(never)]
    fn admit_when_full(&mut self, hash: KeyHash, key: &[u8], bytes: usize, now: Millis) -> Result<(), StoreError> {
        self.entries.free_dropped_for(bytes);
        let verdict = self.budget.admit_when_full(&mut self.entries, (hash, key), bytes)?;
        self.follow(verdict, Some(hash), now)
    }

    /// As [`Store::admit`], for an entry from another replica. Replicas fill unevenly: with the same limit for
    /// all, the fullest one would refuse entries that the others have, and diverge. So these entries may use the
    /// headroom.
    pub(super) fn admit_copy(&mut self, hash: KeyHash, entry: &Entry<'_>, now: Millis) -> Result<(), StoreError> {
        if self.budget.evicts() || !self.config.keep_tombstones {
            return self.admit(hash, entry.key, entry.value.len(), now);
        }
        self.budget.admit_copy(&mut self.entries, entry.key.len() + entry.value.len())
    }

    /// As [`Store::admit`], for a write whose records take `takes` bytes and free `gives` bytes.
    pub(super) fn admit_exchange(&mut self, takes: usize, gives: usize, now: Millis) -> Result<(), StoreError> {
        let verdict = self.budget.admit_exchange(&mut self.entries, takes, gives)?;
        self.follow(verdict, None, now)
    }

    /// As [`Store::admit`], for changes that will be [taken over](Store::take_over).
    pub fn admit_changes(&mut self, bytes: usize, now: Millis) -> Result<(), StoreError> {
        self.admit_exchange(bytes, 0, now)
    }

    /// Evicts if the budget asks for that, but not the key `written`.
    fn follow(&mut self, verdict: RoomVerdict, written: Option<KeyHash>, now: Millis) -> Result<(), StoreError> {
        let RoomVerdict::EvictFor(takes) = verdict else { return Ok(()) };
        let may = self.evict_for(takes, written, now);
        self.budget.refuse_unless(may)
    }

    /// Lets the transaction or script that begins now exceed the limit, so that it is not refused halfway. Ends with
    /// [`Store::hold_together`]. It is granted only within the headroom, so overdrafts do not add up.
    pub fn allow_overdraft(&mut self, request_bytes: usize, now: Millis) {
        for _ in 0..REPAYING_ROUNDS {
            if self.budget.grant_overdraft(&self.entries, request_bytes) {
                return;
            }
            if !self.evict(now, RECLAIMED_AT_ONCE) {
                break;
            }
        }
        self.budget.grant_overdraft(&self.entries, request_bytes);
    }

    /// Whether the running transaction may be refused a growth of so many bytes.
    #[inline]
    pub fn may_refuse(&self, bytes: usize) -> bool {
        self.budget.may_refuse(&self.entries, bytes)
    }

    /// How many bytes work that has begun to free memory may still take from a full store.
    pub fn room_to_finish(&self) -> u64 {
        self.budget.room_to_finish(&self.entries)
    }

    /// Lets the running script take those, until [`Store::hold_together`] ends it.
    pub fn allow_to_finish(&mut self) {
        self.budget.grant_to_finish(&self.entries);
    }

    /// Makes the memory limit this store's part of one that so many stores share.
    pub fn join_pool(&mut self, pool: &Arc<MemoryPool>, cores: usize) {
        self.budget.join_pool(&self.entries, pool, cores);
    }

    /// Tells the pool this store's use, and takes over what the others have told. Call it in each turn.
    #[inline]
    pub fn attend_pool(&mut self) {
        self.attend_views();
        self.budget.attend_pool(&self.entries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hlc::{Hlc, Version};
    use crate::store::budget::HEADROOM;
    use crate::store::testing::*;
    use crate::store::{Merged, StoreConfig};

    #[test]
    fn writes_beyond_the_limit_are_refused_and_deletes_make_room() {
        let mut store = store(StoreConfig { max_memory: 1 << 20, ..StoreConfig::default() });
        let value = "x".repeat(1000);
        let refused = (0..10_000).find(|n| {
            let key = format!("k{n}");
            let hash = store.locate(key.as_bytes());
            store.set(hash, key.as_bytes(), value.as_bytes(), 0, 1) == Err(StoreError::OutOfMemory)
        });
        let refused = refused.expect("the limit is enforced");
        assert!(refused > 300, "{refused}");
        assert_eq!(store.read("k0", 1).as_deref(), Some(&value[..]));
        for n in 0..refused {
            assert!(store.del(&format!("k{n}"), 1));
        }
        store.put("k", "v", 0, 1);
        assert_eq!(store.stats().refused, 1);
        store.invariants();
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn no_value_passes_the_limit_and_nothing_is_evicted_for_one_that_cannot_fit() {
        const LIMIT: usize = 4 << 20;
        for (policy, name) in crate::evict::EvictionPolicy::NAMES {
            let mut store = store(StoreConfig { max_memory: LIMIT as u64, eviction: policy, ..StoreConfig::default() });
            (0..100).for_each(|n| store.put(&format!("k{n}"), "v", 1 << 40, 1));
            let (hash, long) = (store.locate(b"k0"), vec![0; LIMIT + 1]);
            assert_eq!(store.set(hash, b"k0", &long, 0, 1), Err(StoreError::OutOfMemory), "{name}");
            assert_eq!(store.edit(hash, b"k0", LIMIT..LIMIT + 1, 1, &mut |_| {}), Err(StoreError::OutOfMemory));
            let version = Version { hlc: Hlc::new(9, 0), node: 9 };
            for keeps in [true, false] {
                store.keep_tombstones(keeps);
                let entry = Entry { key: b"k0", value: &long, version, expires_at: 0, tombstone: false };
                assert_eq!(store.merge(entry, 9), Err(StoreError::OutOfMemory), "{name}");
            }
            while store.evict(1, 100) {}
            assert_eq!((store.len(), store.stats().refused), (100, 4), "{name}");
            for key in [b"a", b"a", b"b", b"c"] {
                let written = store.set(store.locate(key), key, &long[..LIMIT / 4 * 3], 0, 9);
                assert!(written.is_ok() || key != b"a", "{name}: the first fits, and may be replaced");
                assert!(store.memory_bytes() <= LIMIT + LIMIT / 16, "{name}: {}", store.memory_bytes());
            }
            store.invariants();
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_value_that_grows_is_seldom_copied_and_counts_with_its_length() {
        const STEP: usize = 3000;
        let mut store = plain();
        let (hash, mut copied, mut place) = (store.locate(b"log"), 0, 0);
        for end in (1..=12_000).map(|n| n * STEP) {
            store.edit(hash, b"log", end - 1..end, 1, &mut |last| last[0] = 1).unwrap();
            let now = store.peek(hash, b"log", 1).unwrap().value.as_ptr().addr();
            copied += if std::mem::replace(&mut place, now) == now { 0 } else { end };
            assert!(copied <= 20 * end + (1 << 20), "{copied} bytes were copied for {end}");
            assert!((end..end + (1 << 20)).contains(&store.memory_bytes()), "{end}: {}", store.memory_bytes());
        }
        let value = store.peek(hash, b"log", 1).unwrap().value;
        assert!(value.chunks(STEP).all(|part| part[..STEP - 1] == [0; STEP - 1] && part[STEP - 1] == 1));
        assert!(store.del("log", 1) && store.memory_bytes() < 4096 && store.entries().held_bytes() < 2 << 20);
    }

    /// What is taken meanwhile is the request that brings the value.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_large_value_that_fits_is_written_while_other_memory_is_taken() {
        let mut store = store(StoreConfig { max_memory: 4 << 20, ..StoreConfig::default() });
        store.put("small", "v", 0, 1);
        store.budget_mut().set_taken(2 << 20);
        store.set(store.locate(b"k"), b"k", &vec![0; 3 << 20], 0, 1).unwrap();
    }

    #[test]
    fn what_was_cleared_makes_room_for_writes() {
        let mut store = plain();
        for n in 0..20_000 {
            store.put(&format!("k{n}"), &"v".repeat(100), 0, 1);
        }
        store.set_max_memory(store.memory_bytes() as u64);
        store.clear(2).unwrap();
        let hash = store.locate(b"k");
        store.set(hash, b"k", b"v", 0, 3).expect("there is room behind what is being freed");
        assert_eq!(store.stats().refused, 0);
    }

    #[test]
    fn a_full_store_renames_and_longer_names_stay_within_the_headroom() {
        for keep_tombstones in [false, true] {
            let limit = 1 << 20;
            let mut store = store(StoreConfig { max_memory: limit, keep_tombstones, ..StoreConfig::default() });
            let mut held = 0;
            while store.set(store.locate(name(held).as_bytes()), name(held).as_bytes(), &[b'v'; 1000], 0, 1).is_ok() {
                held += 1;
            }
            fn name(n: u64) -> String {
                format!("k{n:09}")
            }
            let rename = |store: &mut Store, from: &str, to: &str| {
                let (from, to) = ((store.locate(from.as_bytes()), from), (store.locate(to.as_bytes()), to));
                store.rename((from.0, from.1.as_bytes()), (to.0, to.1.as_bytes()), 1)
            };
            let full = store.memory_bytes();
            assert_eq!(rename(&mut store, &name(0), "k"), Ok(true));
            assert_eq!(rename(&mut store, &name(0), "k2"), Ok(false), "it is gone");
            assert_eq!(rename(&mut store, &name(1), &name(2)), Ok(true), "what is replaced gives room");
            let (mut at, long) = (3, "x".repeat(10_000));
            while rename(&mut store, &name(at), &format!("{long}{at}")) == Ok(true) {
                at += 1;
            }
            assert!((5..held).contains(&at), "{at} of {held}: some, not all");
            let most = (limit + limit / HEADROOM) as usize;
            assert!(store.memory_bytes() <= most + 8192, "{} above {most}, of {full}", store.memory_bytes());
            assert!(store.memory_bytes() > most - 20_000, "and it is used");
            assert_eq!(store.read(&name(at), 1).map(|value| value.len()), Some(1000), "refused, nothing is lost");
            assert_eq!(store.len(), held - 1);
            // Far above a lowered limit, a rename that needs no more memory is still accepted.
            store.set_max_memory(1);
            let same = name(at).replace('k', "K");
            let tried = rename(&mut store, &name(at), &same);
            assert_eq!(tried, if keep_tombstones { Err(StoreError::OutOfMemory) } else { Ok(true) });
            assert_eq!(store.stats().refused, 2 + u64::from(keep_tombstones));
            store.invariants();
        }
    }

    #[test]
    fn copies_have_headroom_and_tombstones_are_always_taken() {
        let limit = 1 << 20;
        let mut store = store(StoreConfig { max_memory: limit, keep_tombstones: true, ..StoreConfig::default() });
        let value = "x".repeat(1000);
        let mut n = 0;
        let mut next = || {
            n += 1;
            (format!("k{n}"), Version { hlc: Hlc::new(1, n), node: 9 })
        };
        let mut client = Ok(Version::ZERO);
        while client.is_ok() {
            let (key, _) = next();
            client = store.set(store.locate(key.as_bytes()), key.as_bytes(), value.as_bytes(), 0, 1);
        }
        let at_limit = store.memory_bytes() as u64;
        let mut merged = Ok(Merged::Applied);
        while merged.is_ok() {
            let (key, version) = next();
            let entry =
                Entry { key: key.as_bytes(), value: value.as_bytes(), version, expires_at: 0, tombstone: false };
            merged = store.merge(entry, 1);
        }
        assert_eq!((client, merged), (Err(StoreError::OutOfMemory), Err(StoreError::OutOfMemory)));
        assert!((limit..limit + 8192).contains(&at_limit), "{at_limit}");
        let full = store.memory_bytes() as u64;
        assert!((limit + limit / 16..limit + limit / 16 + 8192).contains(&full), "{full}");
        let (key, version) = next();
        let grave = Entry { key: key.as_bytes(), value: b"", version, expires_at: 0, tombstone: true };
        assert_eq!(store.merge(grave, 1), Ok(Merged::Applied));
        assert_eq!(store.stats().refused, 2);
        store.invariants();
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_write_of_many_keys_stays_within_the_headroom_of_a_store_that_evicts() {
        use crate::evict::EvictionPolicy::{AllkeysLru, VolatileLru};
        const LIMIT: usize = 4 << 20;
        // Each key evicts a few entries. A long value needs the background for that, as in SET.
        for (eviction, len, replies) in [
            (AllkeysLru, 1000, ["OK", "OK"]),
            (AllkeysLru, 100_000, ["OOM", "OK"]),
            (VolatileLru, 1000, ["OOM", "OOM"]),
        ] {
            let config = StoreConfig { max_memory: LIMIT as u64, eviction, ..StoreConfig::default() };
            let (mut console, short) = (crate::command::testing::Console::with(config), "v".repeat(100));
            while console.store.memory_bytes() < LIMIT - LIMIT / 32 {
                console.store.put(&format!("k{}", console.store.len()), &short, 0, 1);
            }
            let pairs: String = (0..1_000_000 / len).map(|n| format!(" new{n} {}", "v".repeat(len))).collect();
            for reply in replies {
                assert!(console.run(&format!("MSET{pairs}")).starts_with(reply), "{eviction:?} {len}");
                assert!(reply == "OK" || console.store.read("new0", 1).is_none());
                assert!(console.store.memory_bytes() <= LIMIT + LIMIT / 16, "{}", console.store.memory_bytes());
                while console.store.evict(console.now, 100) {}
            }
        }
    }
}
