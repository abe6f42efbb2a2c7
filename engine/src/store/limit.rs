//! The memory limit: whether there is room for a write.
//!
//! A local write is refused at the limit. An entry from another replica, and a rename to a longer key, may exceed
//! it by the headroom: replicas fill unevenly, and one that refused entries that the others have would diverge.
//! Deletes are accepted at the limit, and on a full disk as long as the log has room for them.
//! No write ends above the headroom because its value is
//! large, and a value that is larger than the whole limit is refused before anything is evicted for it.
//!
//! Before a write is refused, memory that is waiting to be freed is freed. With an eviction policy, entries are
//! evicted before that (`eviction.rs`), and all writes may use the headroom.
//!
//! The primary of a replicated log may have a lower limit than its own, that of a replica (`replicas.rs`).
//!
//! Not here: how memory is allocated and freed (the arena).

use super::{Store, StoreError};
use crate::Millis;
use crate::evict::EvictionPolicy;
use crate::hash::KeyHash;
use crate::record::{Entry, MAX_KEY_LEN};

/// Entries freed before a write that found memory full checks again.
pub(super) const RECLAIMED_AT_ONCE: usize = 512;

/// Most bytes that a record and its place in a table take besides key and value.
const BESIDES_VALUE: usize = 48;

/// Size of the headroom, as a divisor of the memory limit.
const HEADROOM: u64 = 16;
/// A write that begins below the limit may end so far above it, however small the headroom is.
const LEAST_HEADROOM: u64 = 64 << 10;

/// Bytes of overdraft for each byte of a request, and the most rounds of eviction for an earlier overdraft.
const OVERDRAFT_FACTOR: usize = 4;
const REPAYING_ROUNDS: usize = 256;
/// Most bytes that the log takes for a removal besides its key, and for an emptied shard.
const LOGGED_REMOVAL: u64 = 26;
const LOGGED_CLEARING: u64 = 4;
/// Removals of single keys leave so much room in the log, for emptying the whole store and for a shutdown.
const FOR_CLEARING: u64 = 256 << 10;

/// What the limits of a store come from besides its settings, and what they are. In a limit, 0 means none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemoryBounds {
    /// See [`Store::set_taken`].
    pub(super) taken: u64,
    /// See [`Store::pooled_limit`].
    pub(super) pooled: Option<u64>,
    /// See [`Store::share_limit`].
    pub(super) shared: Option<(u64, u64)>,
    /// `max_memory`, or the lower limit of a replica.
    pub(super) most: u64,
    /// The use at which eviction stops.
    pub(super) evicts_to: u64,
}

/// Most bytes of a key and its value under this memory limit.
pub(super) fn largest_entry(max_memory: u64) -> usize {
    if max_memory == 0 { usize::MAX } else { usize::try_from(max_memory).unwrap_or(usize::MAX) }
}

impl Store {
    /// Bytes in use.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        self.entries.stored_bytes() + self.eviction.memory_bytes()
    }

    /// Sets whether the disk is full. While it is, writes that need room on it are refused.
    pub fn set_disk_full(&mut self, full: bool) {
        self.disk_full = full;
    }

    /// Whether writes that need room on disk are refused.
    pub fn is_disk_full(&self) -> bool {
        self.disk_full
    }

    /// Sets how many bytes deletes, expiry and eviction may add to the log from now on; at first `u64::MAX`. Beyond
    /// that, deletes are refused, and expired entries stay unseen until there is room.
    pub fn set_room_for_removals(&mut self, bytes: u64) {
        self.removal_room = bytes;
    }

    /// Whether the log on disk has room for removals, at least.
    pub fn has_room_for_removals(&self) -> bool {
        self.removal_room > FOR_CLEARING
    }

    /// Takes the room in the log for the removal of a key.
    #[inline]
    pub(super) fn admit_removal(&mut self, key: &[u8]) -> Result<(), StoreError> {
        if !self.has_room_for_removals() {
            return Err(StoreError::DiskFull);
        }
        self.removal_room = self.removal_room.saturating_sub(LOGGED_REMOVAL + key.len() as u64);
        Ok(())
    }

    /// The same for emptying all shards.
    pub(super) fn admit_clearing(&mut self) -> Result<(), StoreError> {
        let left = self.removal_room.saturating_sub(LOGGED_CLEARING * self.config.owned.len() as u64);
        if left < FOR_CLEARING / 2 {
            return Err(StoreError::DiskFull);
        }
        self.removal_room = left;
        Ok(())
    }

    #[cold]
    pub(super) fn refuse_for_disk(&mut self) -> StoreError {
        self.stats.refused += 1;
        self.stats.refused_by_disk += 1;
        StoreError::DiskFull
    }

    /// Changes the memory limit; 0 = none.
    pub fn set_max_memory(&mut self, bytes: u64) {
        (self.config.max_memory, self.bounds.taken, self.bounds.pooled) = (bytes, 0, None);
        self.derive_limits();
        self.largest_entry = largest_entry(bytes);
        self.recorder.on_max_memory(bytes);
        self.look_for_room();
    }

    /// Sets how many bytes of the limit something else uses. Local writes cannot use them. Entries from other
    /// replicas still can.
    pub fn set_taken(&mut self, bytes: u64) {
        self.bounds.taken = bytes;
        self.derive_limits();
    }

    /// See [`Store::set_taken`].
    #[doc(hidden)]
    pub fn taken_bytes(&self) -> u64 {
        self.bounds.taken
    }

    /// Called when one of the things has changed that the limits come from.
    pub(super) fn derive_limits(&mut self) {
        let max = self.pooled_limit();
        // Zero would mean no limit.
        let limit = if max == 0 { 0 } else { max.saturating_sub(self.bounds.taken).max(1) };
        let lower = |own: u64, shared: u64| match (own, shared) {
            (_, u64::MAX) => own,
            (0, _) => shared.max(1),
            _ => own.min(shared.max(1)),
        };
        (self.limit, self.bounds.most, self.bounds.evicts_to) = match self.bounds.shared {
            None => (limit, max, max),
            Some((most, _)) if self.entries.is_tiered() => (lower(limit, most), lower(max, most), lower(max, most)),
            Some((most, _)) if self.config.eviction == EvictionPolicy::NoEviction => {
                (lower(limit, most), lower(max, most), 0)
            }
            Some((most, evicts_to)) => (lower(limit, most.min(evicts_to)), lower(max, most), lower(0, evicts_to)),
        };
    }

    /// The memory limit, or a replica's if that is lower; 0 = none.
    pub fn limit_in_force(&self) -> u64 {
        self.bounds.most
    }

    /// The memory limit; 0 = none.
    pub fn max_memory(&self) -> u64 {
        self.config.max_memory
    }

    /// Whether the memory limit is reached, even after freeing cleared tables and evicting what may be evicted.
    #[inline]
    pub fn is_full(&mut self, now: Millis) -> bool {
        self.draw_on_pool(0);
        self.is_over(self.limit)
            && if self.eviction.is_on { !self.evict_for(0, None, now) } else { !self.make_room(self.limit) }
    }

    #[inline]
    fn is_over(&self, limit: u64) -> bool {
        limit != 0 && self.memory_bytes() as u64 >= limit
    }

    #[cold]
    fn make_room(&mut self, limit: u64) -> bool {
        while self.is_over(limit) {
            if !self.entries.reclaim(RECLAIMED_AT_ONCE) && !self.entries.tidy(RECLAIMED_AT_ONCE) {
                return !self.is_over(limit);
            }
        }
        true
    }

    /// Sets the longest value that a local write may make, if that is below [`super::StoreConfig::max_value`]. Entries
    /// from disk and from other replicas may be longer.
    pub fn set_longest_write(&mut self, bytes: usize) {
        self.longest_write = bytes.min(self.config.max_value);
    }

    /// Makes this store refuse the values that `other` can never hold, without a memory limit of its own.
    pub fn refuse_as(&mut self, other: &Store) {
        (self.longest_write, self.largest_entry) = (other.longest_write, other.largest_entry);
    }

    /// The length above which no value can be written, however empty the store is.
    pub(crate) fn longest_value(&self) -> usize {
        self.longest_write.min(self.largest_entry)
    }

    /// Checks whether a local write of that key and value could succeed in an empty store.
    #[inline]
    pub(crate) fn check_write(&mut self, key: &[u8], value_len: usize) -> Result<(), StoreError> {
        if key.len() > MAX_KEY_LEN || value_len > self.longest_write || key.len() + value_len > self.largest_entry {
            return self.refuse_write(key, value_len);
        }
        Ok(())
    }

    #[cold]
    fn refuse_write(&mut self, key: &[u8], value_len: usize) -> Result<(), StoreError> {
        self.check(key, value_len)?;
        if value_len > self.longest_write {
            return Err(StoreError::ValueTooLong);
        }
        self.refuse_unless(false)
    }

    /// For a command that must build a value before it writes it: refuses now what would be refused then. Evicts
    /// nothing, so the values that the command reads stay.
    pub(crate) fn foresee(&mut self, hash: KeyHash, key: &[u8], len: usize, now: Millis) -> Result<(), StoreError> {
        self.check_write(key, len)?;
        if self.eviction.is_on { Ok(()) } else { self.admit(hash, key, len, now) }
    }

    /// Checks whether a value of that length may be written now.
    ///
    /// # Errors
    /// [`StoreError::OutOfMemory`], which is also counted.
    #[inline]
    pub fn admit(&mut self, hash: KeyHash, key: &[u8], value_len: usize, now: Millis) -> Result<(), StoreError> {
        let most = key.len() + value_len + BESIDES_VALUE;
        if self.disk_full || (self.limit != 0 && (self.memory_bytes() + most) as u64 > self.limit) {
            return self.admit_when_full(hash, key, most, now);
        }
        Ok(())
    }

    #[cold]
    #[inline(never)]
    fn admit_when_full(&mut self, hash: KeyHash, key: &[u8], most: usize, now: Millis) -> Result<(), StoreError> {
        if self.disk_full {
            return self.admit_within(self.limit);
        }
        self.draw_on_pool(most);
        if (self.memory_bytes() + most) as u64 <= self.limit {
            return Ok(());
        }
        self.refuse_unless(most - BESIDES_VALUE <= self.largest_entry)?;
        let gives = self.entries.facts(hash, key).map_or(0, |replaced| replaced.footprint);
        let takes = most.saturating_sub(gives) as u64;
        if self.overdraft > takes as usize {
            self.overdraft -= takes as usize;
            self.eviction.is_owing |= self.eviction.is_on;
            return Ok(());
        }
        if !self.eviction.is_on {
            let end = self.limit_and_headroom().max(self.bounds.most.saturating_add(LEAST_HEADROOM));
            // Zero would mean no limit.
            return self.admit_within(self.limit.min(end.saturating_sub(takes)).max(1));
        }
        let may = self.evict_for(takes, Some(hash), now);
        self.refuse_unless(may)
    }

    /// Lets the transaction or script that begins now exceed the limit, so that it is not refused halfway. Ends with
    /// [`Store::hold_together`]. It is granted only within the headroom, so overdrafts do not add up.
    #[doc(hidden)]
    pub fn allow_overdraft(&mut self, request_bytes: usize, now: Millis) {
        if self.limit == 0 || self.entries.is_tiered() {
            return;
        }
        let end = self.limit_and_headroom();
        for _ in 0..REPAYING_ROUNDS {
            if !self.is_over(end) || !self.evict(now, RECLAIMED_AT_ONCE) {
                break;
            }
        }
        if !self.is_over(end) {
            self.overdraft =
                request_bytes.saturating_mul(OVERDRAFT_FACTOR).saturating_add((self.bounds.most / HEADROOM) as usize);
        }
    }

    fn refuse_unless(&mut self, may: bool) -> Result<(), StoreError> {
        self.stats.refused += u64::from(!may);
        if may { Ok(()) } else { Err(StoreError::OutOfMemory) }
    }

    fn admit_within(&mut self, limit: u64) -> Result<(), StoreError> {
        if self.disk_full {
            return Err(self.refuse_for_disk());
        }
        let may = !self.is_over(limit) || self.make_room(limit);
        self.refuse_unless(may)
    }

    /// As [`Store::admit`], for an entry from another replica. Replicas fill unevenly: with the same limit for
    /// all, the fullest one would refuse entries that the others have, and diverge. So these entries may use the
    /// headroom.
    pub(super) fn admit_copy(&mut self, hash: KeyHash, entry: &Entry<'_>, now: Millis) -> Result<(), StoreError> {
        if self.eviction.is_on || !self.config.keep_tombstones {
            return self.admit(hash, entry.key, entry.value.len(), now);
        }
        self.refuse_unless(entry.key.len() + entry.value.len() <= self.largest_entry)?;
        self.admit_within(self.limit_and_headroom())
    }

    /// As [`Store::admit`], for a write whose records take `takes` bytes and free `gives` bytes. It is always
    /// accepted if it needs no more memory than before. If it needs more, it may use the headroom.
    pub(super) fn admit_exchange(&mut self, takes: usize, gives: usize, now: Millis) -> Result<(), StoreError> {
        if self.bounds.most == 0 || takes <= gives {
            // The value is appended to the log again, however much memory it frees.
            return if self.disk_full { self.admit_within(0) } else { Ok(()) };
        }
        let more = (takes - gives) as u64;
        if self.eviction.is_on && !self.disk_full {
            let may = self.evict_for(more, None, now);
            return self.refuse_unless(may);
        }
        // Zero would mean no limit.
        self.admit_within(self.limit_and_headroom().saturating_sub(more).max(1))
    }

    pub(super) fn limit_and_headroom(&self) -> u64 {
        let max = self.bounds.most;
        max.saturating_add(max / HEADROOM)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hlc::{Hlc, Version};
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
        assert!(store.del("log", 1) && store.memory_bytes() < 4096 && store.held_bytes() < 2 << 20);
    }

    /// What is taken meanwhile is the request that brings the value.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_large_value_that_fits_is_written_while_other_memory_is_taken() {
        let mut store = store(StoreConfig { max_memory: 4 << 20, ..StoreConfig::default() });
        store.put("small", "v", 0, 1);
        store.set_taken(2 << 20);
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
}
