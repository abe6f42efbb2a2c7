//! The values that one thread has read: a hash table that fits into a given number of bytes. Pure.
//!
//! ```text
//!   tags    a byte for each slot, 0 = free; a miss reads only these
//!   slots   64 bytes: hash, stamp, expiry, counts, and a handle of the key with its value behind it
//!   seen    two bytes of keys that were missed lately
//! ```
//!
//! Linear probing. A clock hand evicts: it takes a use from each entry that it passes, and removes the first that has
//! none. A cache beyond its first bytes admits only keys that were missed twice, so that a scan, or uniform reads of
//! far more keys than fit, cost no allocation and push nothing out.
//!
//! A write takes a use, too, and its value is kept only if there was one. So keys that are only written cost no copy.
//!
//! Not here: whether an entry is still current. The caller checks its stamp.

use bytes::Bytes;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::record::prefetch_to_write;
use gridkv_engine::store::KeyStamp;

const FEWEST_SLOTS: usize = 16;
const SLOT_BYTES: usize = size_of::<Option<CachedEntry>>() + size_of::<u8>() + size_of::<u16>();
/// Bytes for each allocation of a value beyond its length: the reference count, and the allocator's head.
const BLOCK_OVERHEAD: usize = 32;
const MOST_USES: u8 = 3;
/// An entry's hits are reported after 1, 4, 16, … of them, and at last after this many.
pub(super) const MOST_UNREPORTED: u16 = 256;

/// What a read has learned about a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyKnowledge<V> {
    Absent,
    /// It exists; its value was not asked for.
    Present,
    Value(V),
}

#[derive(Debug)]
#[repr(align(64))]
pub(super) struct CachedEntry {
    hash: KeyHash,
    pub(super) stamp: KeyStamp,
    /// The key, then the value.
    bytes: Bytes,
    key_len: u16,
    known: KeyKnowledge<()>,
    uses: u8,
    /// Hits that the owner has not heard of.
    unreported: u16,
    /// They are reported at `1 << report_at`.
    report_at: u8,
    /// The owner's eviction round at the last report.
    round: u8,
}

const _: () = assert!(size_of::<Option<CachedEntry>>() == 64);

impl CachedEntry {
    #[inline(always)]
    pub(super) fn known(&self) -> KeyKnowledge<()> {
        self.known
    }

    /// Shares the value; it is not copied.
    #[inline(always)]
    pub(super) fn value(&self) -> Bytes {
        self.bytes.slice(usize::from(self.key_len)..)
    }

    /// Counts a read, also one that finds the entry outdated.
    #[inline(always)]
    pub(super) fn on_use(&mut self) {
        self.uses = MOST_USES.min(self.uses + 1);
    }

    /// Counts a hit in the owner's eviction `round`. Returns a number of hits if it is time to report them:
    /// at the latest when there are `most`.
    #[inline(always)]
    pub(super) fn on_hit(&mut self, round: u8, most: u16) -> Option<u16> {
        self.on_use();
        self.unreported += 1;
        if self.unreported >> self.report_at == 0 && self.unreported < most && self.round == round {
            return None;
        }
        self.round = round;
        self.report_at = (self.report_at + 2).min(MOST_UNREPORTED.ilog2() as u8);
        Some(std::mem::take(&mut self.unreported))
    }

    fn weight(&self) -> usize {
        weight_of(self.bytes.len())
    }
}

/// Short keys and values lie in one block with their reference count, so that a hit misses the CPU's cache less often.
/// These are the lengths of such blocks, without the count.
macro_rules! short_blocks {
    ($($len:literal),*) => {
        /// Bytes that a key and a value of this length together take beside their slot.
        pub(super) fn weight_of(len: usize) -> usize {
            let block = [$($len),*].into_iter().find(|block| len <= *block);
            block.map_or(len + 2 * BLOCK_OVERHEAD, |block| block + BLOCK_OVERHEAD)
        }

        fn joined(key: &[u8], value: &[u8]) -> Bytes {
            $(if key.len() + value.len() <= $len {
                return short_block::<$len>(key, value);
            })*
            Bytes::from([key, value].concat())
        }
    };
}
short_blocks!(24, 56, 88, 120, 184, 248, 376, 504);

fn short_block<const LEN: usize>(key: &[u8], value: &[u8]) -> Bytes {
    let (mut block, len) = ([0; LEN], key.len() + value.len());
    block[..key.len()].copy_from_slice(key);
    block[key.len()..len].copy_from_slice(value);
    let mut bytes = Bytes::from_owner(block);
    bytes.truncate(len);
    bytes
}

/// At most three quarters of the slots are used.
#[derive(Debug, Default)]
pub(super) struct CachedEntries {
    /// These three have the same length: 0 or a power of two.
    tags: Vec<u8>,
    slots: Vec<Option<CachedEntry>>,
    seen: Vec<u16>,
    len: usize,
    /// The sum of the entries' weights.
    weight: usize,
    hand: usize,
}

/// Compares usual keys without a call.
#[inline(always)]
fn is_same(one: &[u8], other: &[u8]) -> bool {
    match (one.first_chunk::<8>(), other.first_chunk::<8>()) {
        (Some(first), Some(other_first)) if one.len() <= 16 && one.len() == other.len() => {
            first == other_first && one.last_chunk::<8>() == other.last_chunk::<8>()
        }
        _ => one == other,
    }
}

/// Bits of the hash that choose no shard and no slot.
#[inline(always)]
fn tag_of(hash: KeyHash) -> u8 {
    ((hash.0 >> 40) as u8).max(1)
}

impl CachedEntries {
    pub(super) fn bytes(&self) -> usize {
        self.slots.len() * SLOT_BYTES + self.weight
    }

    /// Its bytes with a further entry of this weight, if none is evicted.
    pub(super) fn bytes_with(&self, weight: usize) -> usize {
        self.slots_for_one_more() * SLOT_BYTES + self.weight + weight
    }

    fn slots_for_one_more(&self) -> usize {
        if self.len < self.slots.len() / 4 * 3 { self.slots.len() } else { FEWEST_SLOTS.max(self.slots.len() * 2) }
    }

    #[inline(always)]
    fn place_of(&self, hash: KeyHash, key: &[u8]) -> Option<usize> {
        self.find(
            hash,
            #[inline(always)]
            |entry| is_same(&entry.bytes[..usize::from(entry.key_len)], key),
        )
    }

    #[inline(always)]
    fn find(&self, hash: KeyHash, is_wanted: impl Fn(&CachedEntry) -> bool) -> Option<usize> {
        let (mask, tag) = (self.tags.len().wrapping_sub(1), tag_of(hash));
        let mut place = hash.0 as usize & mask;
        loop {
            match *self.tags.get(place)? {
                0 => return None,
                found if found == tag => {
                    let entry = self.slots[place].as_ref()?;
                    if entry.hash == hash && is_wanted(entry) {
                        return Some(place);
                    }
                }
                _ => {}
            }
            place = (place + 1) & mask;
        }
    }

    /// Begins to load the slot where a key most likely is.
    #[inline(always)]
    pub(super) fn prefetch(&self, hash: KeyHash) {
        if let Some(slot) = self.slots.get(hash.0 as usize & self.slots.len().wrapping_sub(1)) {
            prefetch_to_write(std::ptr::from_ref(slot).cast(), 2 * size_of_val(slot));
        }
    }

    #[inline(always)]
    pub(super) fn get(&mut self, hash: KeyHash, key: &[u8]) -> Option<&mut CachedEntry> {
        let place = self.place_of(hash, key)?;
        self.slots[place].as_mut()
    }

    /// Takes a use from an entry with this hash. Returns whether there was one.
    #[inline]
    pub(super) fn take_use(&mut self, hash: KeyHash) -> bool {
        let used = self.find(hash, |entry| entry.uses > 0).and_then(|place| self.slots[place].as_mut());
        used.map(|entry| entry.uses -= 1).is_some()
    }

    /// Notes a miss of a key without an entry. Returns whether it was missed lately.
    pub(super) fn was_seen(&mut self, hash: KeyHash) -> bool {
        let place = hash.0 as usize & self.seen.len().wrapping_sub(1);
        let print = ((hash.0 >> 32) as u16).max(1);
        self.seen.get_mut(place).is_none_or(|seen| std::mem::replace(seen, print) == print)
    }

    /// Keeps what was read in the owner's eviction `round`, and evicts so that all fits into `room` bytes.
    pub(super) fn put(&mut self, read: KeyRead<'_>, round: u8, room: usize) {
        let KeyRead { hash, key, stamp, known } = read;
        let (known, value) = match known {
            KeyKnowledge::Absent => (KeyKnowledge::Absent, &[][..]),
            KeyKnowledge::Present => (KeyKnowledge::Present, &[][..]),
            KeyKnowledge::Value(value) => (KeyKnowledge::Value(()), value),
        };
        let (weight, fits) = (weight_of(key.len() + value.len()), self.bytes() <= room);
        let place = self.place_of(hash, key);
        if let Some(old) =
            place.and_then(|place| self.slots[place].as_mut()).filter(|old| fits && old.weight() == weight)
        {
            // Several tasks may have asked for it at once.
            if (old.stamp, old.known) != (stamp, known) {
                (old.stamp, old.known, old.bytes, old.round) = (stamp, known, joined(key, value), round);
            }
            return;
        }
        // A key that changes often is still in use, and its hits are still to be reported.
        let old = place.and_then(|place| self.remove(place));
        let (uses, unreported, report_at) = old.map_or((0, 0, 0), |old| (old.uses, old.unreported, old.report_at));
        let Some(key_len) = u16::try_from(key.len()).ok().filter(|_| FEWEST_SLOTS * SLOT_BYTES + weight <= room) else {
            return self.shrink_to(room);
        };
        while self.bytes_with(weight) > room {
            self.evict();
        }
        self.resize(self.slots_for_one_more());
        let bytes = joined(key, value);
        self.place(CachedEntry { hash, stamp, bytes, key_len, known, uses, unreported, report_at, round });
        (self.len, self.weight) = (self.len + 1, self.weight + weight);
    }

    fn shrink_to(&mut self, room: usize) {
        while self.bytes() > room {
            self.evict();
        }
    }

    fn place(&mut self, entry: CachedEntry) {
        let mask = self.tags.len() - 1;
        let mut place = entry.hash.0 as usize & mask;
        while self.tags[place] != 0 {
            place = (place + 1) & mask;
        }
        self.tags[place] = tag_of(entry.hash);
        self.slots[place] = Some(entry);
    }

    /// Moves later entries into the gap, so that each is still found from its first place.
    fn remove(&mut self, mut gap: usize) -> Option<CachedEntry> {
        let removed = self.slots[gap].take()?;
        (self.len, self.weight) = (self.len - 1, self.weight - removed.weight());
        let mask = self.tags.len() - 1;
        let mut next = (gap + 1) & mask;
        while let Some(entry) = &self.slots[next] {
            if next.wrapping_sub(entry.hash.0 as usize) & mask >= next.wrapping_sub(gap) & mask {
                self.slots.swap(gap, next);
                self.tags[gap] = self.tags[next];
                gap = next;
            }
            next = (next + 1) & mask;
        }
        self.tags[gap] = 0;
        Some(removed)
    }

    /// Frees some memory: slots if few of them are used, or else an entry.
    fn evict(&mut self) {
        if self.len == 0 {
            return self.resize(0);
        }
        if self.len < self.slots.len() / 4 && self.slots.len() > FEWEST_SLOTS {
            return self.resize(self.slots.len() / 2);
        }
        // The hand jumps. If it went from slot to slot, entries would pile up in front of it.
        let (mask, step) = (self.tags.len() - 1, (self.tags.len() / 1024 * 633 + 10) | 1);
        loop {
            self.hand = (self.hand + step) & mask;
            match self.slots[self.hand].as_mut().filter(|_| self.tags[self.hand] != 0) {
                Some(entry) if entry.uses > 0 => entry.uses -= 1,
                Some(_) => return drop(self.remove(self.hand)),
                None => {}
            }
        }
    }

    fn resize(&mut self, slots: usize) {
        if slots != self.slots.len() {
            (self.tags, self.seen) = (vec![0; slots], vec![0; slots]);
            let old = std::mem::replace(&mut self.slots, (0..slots).map(|_| None).collect());
            old.into_iter().flatten().for_each(|entry| self.place(entry));
        }
    }
}

/// The answer of a core about a key, and how long it holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyRead<'a> {
    pub(super) hash: KeyHash,
    pub(super) key: &'a [u8],
    pub(super) stamp: KeyStamp,
    pub(super) known: KeyKnowledge<&'a [u8]>,
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};
    use gridkv_engine::changes::ChangeTable;
    use gridkv_engine::hash::Keyspace;
    use gridkv_engine::store::{Store, StoreConfig};
    use proptest::prelude::*;

    use super::*;

    fn stamp() -> KeyStamp {
        let config = StoreConfig::default();
        let mut store =
            Store::new(config.clone(), Registry::default().make(DEFAULT_BACKEND, &config.backend()).unwrap());
        store.track_changes(Some(&ChangeTable::new(1)));
        store.stamp(KeyHash(0), b"").unwrap()
    }

    proptest! {
        /// Few different hashes, so that keys collide and runs of slots wrap around.
        #[test]
        fn an_entry_has_the_last_value_of_its_key_and_all_fits_the_room(
            steps in proptest::collection::vec((0u8..120, 0usize..600, 0usize..40_000), 1..400),
        ) {
            let (mut entries, mut last, mut stamp) = (CachedEntries::default(), HashMap::new(), stamp());
            let hash = |key: u8| KeyHash(u64::from(key / 2).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 3);
            for (step, (key, len, room)) in steps.into_iter().enumerate() {
                stamp.expires_at += 1;
                let (value, room) = (vec![step as u8; len], if room % 16 == 0 { room / 8 } else { 20_000 });
                let known = KeyKnowledge::Value(&value[..]);
                entries.put(KeyRead { hash: hash(key), key: &[key], stamp, known }, 0, room);
                prop_assert!(entries.bytes() <= room);
                prop_assert!(room < 20_000 || entries.get(hash(key), &[key]).is_some());
                last.insert(key, value);
                let mut found = (0, 0);
                for (key, value) in &last {
                    if let Some(entry) = entries.get(hash(*key), &[*key]) {
                        prop_assert_eq!(&entry.value(), value);
                        found = (found.0 + 1, found.1 + entry.weight());
                    }
                }
                prop_assert_eq!(found, (entries.len, entries.weight));
            }
        }
    }

    #[test]
    fn keys_differ_by_any_byte_and_by_their_length() {
        for len in 0..40 {
            let key = vec![7; len];
            assert!(is_same(&key, &key.clone()) && !is_same(&key, &vec![7; len + 1]));
            for at in 0..len {
                assert!(!is_same(&key, &[&key[..at], &[8], &key[at + 1..]].concat()));
            }
        }
    }

    #[test]
    fn keys_that_are_hit_outlast_keys_that_are_not() {
        let (mut entries, stamp, mut hits) = (CachedEntries::default(), stamp(), 0);
        for number in 0..40_000u32 {
            let key = if number % 2 == 0 { number % 200 } else { 1000 + number }.to_le_bytes();
            let hash = Keyspace::default().locate(&key);
            match entries.get(hash, &key) {
                Some(entry) => hits += (entry.on_hit(0, 256), 1).1,
                None => entries.put(KeyRead { hash, key: &key, stamp, known: KeyKnowledge::Absent }, 0, 100_000),
            }
        }
        assert!(hits > 19_800, "{hits}");
    }

    #[test]
    fn every_hit_is_reported_first_soon_then_seldom_and_in_each_round_of_eviction() {
        let mut entries = CachedEntries::default();
        entries.put(KeyRead { hash: KeyHash(1), key: b"k", stamp: stamp(), known: KeyKnowledge::Absent }, 0, 10_000);
        let entry = entries.get(KeyHash(1), b"k").unwrap();
        let reports: Vec<u16> = (0..600).filter_map(|_| entry.on_hit(0, 256)).collect();
        assert_eq!(reports, [1, 4, 16, 64, 256, 256]);
        assert_eq!([256, 256, 2].map(|most| entry.on_hit(1, most)), [Some(4), None, Some(2)]);
    }
}
