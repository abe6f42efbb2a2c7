//! A store's copies of the [layout](crate::together::layout), and the keys that it gives up when that changes.
//!
//! Not here: how the copies stay out of counts and walks. They are hidden like a ledger (`ledger.rs`).

use super::{RemoteEntry, Store, StoreError};
use crate::Millis;
use crate::database::Database;
use crate::hash::{KeyHash, ShardId};
use crate::journal::JournalChange;
use crate::together::layout::{self, GroupLayout, RuleSet, numbers_in};

/// What one step of a move looks at, and takes along: at least one key. Its shard waits meanwhile.
const LOOKED_AT: usize = 4096;
const MOVED_KEYS: usize = 256;
const MOVED_BYTES: usize = 1 << 20;
/// The entries of a shard from which its sizes are estimated.
const COUNTED: usize = 1024;

/// The keys of one step of a move.
#[derive(Debug, Default)]
pub struct MovingKeys {
    /// Under their old names.
    pub entries: Vec<RemoteEntry>,
    /// The position behind them; `None` after the last shard.
    pub next: Option<KeyHash>,
}

/// How much a rule holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupSize {
    pub keys: u64,
    pub bytes: u64,
}

impl Store {
    /// The value of a shard's copy.
    fn layout_value(&mut self, shard: ShardId) -> Option<&[u8]> {
        let key = self.entries.may_have_layout().then(|| layout::key_of(shard))?;
        Some(self.entries.raw(self.locate(&key), &key)?.value)
    }

    /// A shard's copy, if it is newer than this version.
    pub fn layout_after(&mut self, shard: ShardId, version: u64) -> Option<GroupLayout> {
        let value = self.layout_value(shard)?;
        numbers_in(value).filter(|(_, its)| *its > version).and_then(|_| GroupLayout::read(&value[8..]))
    }

    /// The oldest layout by which the keys of a request to this shard may be named; 0 without a copy.
    #[inline]
    pub fn layout_floor(&mut self, shard: ShardId) -> u64 {
        if !self.entries.may_have_layout() {
            return 0;
        }
        self.entries.known_floor(shard).unwrap_or_else(|| {
            let floor = self.layout_value(shard).and_then(numbers_in).map_or(0, |(floor, _)| floor);
            *self.entries.known_floor(shard).insert(floor)
        })
    }

    /// Appends the change that puts a shard's copy back, for a record that empties the shard.
    pub fn write_layout_again(&mut self, shard: ShardId, to: &mut Vec<u8>) {
        let key = layout::key_of(shard);
        if let Some(entry) = self.entries.may_have_layout().then(|| self.entries.raw(self.locate(&key), &key)).flatten()
        {
            JournalChange::Put { key: &key, value: entry.value, meta: entry.meta() }.write(to);
        }
    }

    /// Lets `empty` drop these shards, and puts their copies back.
    ///
    /// # Errors
    /// Those of `empty`.
    pub fn keeping_layouts<T>(
        &mut self,
        (shards, now): (std::ops::Range<u16>, Millis),
        empty: impl FnOnce(&mut Store) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let copy = |shard| Some((layout::key_of(shard), self.layout_value(shard)?.to_vec()));
        let copies: Vec<_> = shards.map(ShardId).filter_map(copy).collect();
        self.keep_unsplit(true);
        let result = empty(self);
        let kept = copies.into_iter().try_for_each(|(key, value)| self.put_layout(&key, value, now));
        self.keep_unsplit(false);
        kept.and(result)
    }

    /// Writes a copy. Its floor never falls, and a shard that has lost its copy trusts no older layout.
    pub(super) fn put_layout(&mut self, key: &[u8], mut value: Vec<u8>, now: Millis) -> Result<(), StoreError> {
        let (hash, writes) = (self.locate(key), self.writes);
        if let Some((floor, version)) = numbers_in(&value) {
            let known = self.layout_floor(self.entries.shard_of(hash));
            let floor = Some(floor.max(known)).filter(|floor| *floor > 0).unwrap_or(version);
            value[..8].copy_from_slice(&floor.to_le_bytes());
            self.without_limits(|store| store.set(hash, key, &value, 0, now))?;
        }
        self.writes = writes;
        Ok(())
    }

    /// Lends the next keys that the last move of a layout renames. They are all in the shard of its position.
    ///
    /// # Errors
    /// As [`Store::lend`].
    pub fn lend_moving(&mut self, layout: &GroupLayout) -> Result<MovingKeys, StoreError> {
        let (from, keyspace) = (layout.moves.last().map_or(KeyHash::MIN, |step| step.position), self.keyspace());
        // Under another seed the store has another order.
        let (start, limit) = if layout.keyspace == keyspace { (from, LOOKED_AT) } else { (KeyHash::MIN, usize::MAX) };
        let (shard, mut found) = (keyspace.shard(from), Vec::new());
        let next = self.list_keys(shard, start, limit, 0, &mut |_, entry, _| {
            if !entry.tombstone && layout.target_of(entry.key).is_some() {
                found.push((layout.keyspace.locate(entry.key), entry.key.to_vec()));
            }
        });
        found.retain(|(hash, _)| *hash >= from);
        found.sort_unstable();
        let mut moving = MovingKeys { entries: Vec::new(), next: next.or(keyspace.last_hash(shard).next()) };
        let (mut bytes, mut last) = (0, None);
        for (hash, key) in found {
            // Expired keys move, too: a clock may be wrong.
            let entry = self.lend(key, true, 0)?;
            bytes += entry.bytes();
            if last.replace(hash).is_some_and(|last| last < hash)
                && (moving.entries.len() >= MOVED_KEYS || bytes > MOVED_BYTES)
            {
                moving.next = Some(hash);
                break;
            }
            moving.entries.push(entry);
        }
        Ok(moving)
    }

    /// Estimates what a shard has of each set of rules. It is exact for a small shard.
    pub fn census(&mut self, shard: ShardId, rules: &[RuleSet]) -> Vec<GroupSize> {
        let (mut found, mut looked) = (Vec::new(), 0);
        self.list_keys(shard, KeyHash::MIN, COUNTED, 0, &mut |hash, entry, _| {
            let (database, key) = Database::of(entry.key);
            looked += 1;
            let sets = (0..rules.len()).filter(|nth| rules[*nth].has(database, key));
            found.extend(sets.map(|nth| (nth, hash, entry.key.to_vec())));
        });
        let (all, mut sizes) = (self.count_in(shard, None).max(looked), vec![GroupSize::default(); rules.len()]);
        for (nth, hash, key) in found {
            // A walk shows no value of a collection.
            let bytes = self.describe(hash, &key, 0).map_or(0, |entry| entry.footprint);
            sizes[nth].keys += 1;
            sizes[nth].bytes += (bytes + self.entries.tree_bytes(hash, &key)) as u64;
        }
        let scaled = |sum: u64| (u128::from(sum) * u128::from(all) / u128::from(looked.max(1))) as u64;
        sizes.into_iter().map(|size| GroupSize { keys: scaled(size.keys), bytes: scaled(size.bytes) }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::testing::*;
    use crate::together::TogetherRules;

    fn copy(store: &mut Store, shard: u16, version: u64, has_given_keys: bool) {
        let layout = GroupLayout { version, ..GroupLayout::of_setting(&TogetherRules::NONE, store.keyspace()) };
        store.take_over(RemoteEntry::of_layout(ShardId(shard), &layout, has_given_keys), 1).unwrap();
    }

    #[test]
    fn a_copy_is_hidden_and_outlasts_a_flush_and_its_floor_never_falls() {
        let store = &mut plain();
        assert_eq!(store.layout_floor(ShardId(3)), 0);
        let floors = [(4, false), (5, true), (6, true), (9, false)].map(|(version, has_given_keys)| {
            copy(store, 3, version, has_given_keys);
            store.layout_floor(ShardId(3))
        });
        assert_eq!(floors, [4, 5, 6, 6]);
        store.set(store.locate(b"key"), b"key", b"v", 0, 1).unwrap();
        assert_eq!(store.len(), 1);
        store.clear(2).unwrap();
        assert_eq!((store.len(), store.layout_floor(ShardId(3))), (0, 6));
        assert_eq!(store.layout_after(ShardId(3), 8).map(|layout| layout.version), Some(9));
        assert_eq!(store.entries_mut().take_layout_news(), [ShardId(3)]);
    }

    #[test]
    fn steps_lend_each_moving_key_once_also_under_another_seed() {
        for seed in [0, 1] {
            let store = &mut plain();
            let mut layout = GroupLayout::of_setting(&"q:".parse().unwrap(), store.keyspace());
            layout.keyspace.seed ^= seed;
            let keys: Vec<_> =
                (0..1000).map(|n| layout.rules().inner(Database::FIRST, format!("q:{n}").as_bytes())).collect();
            keys.iter().for_each(|key| _ = store.set(store.locate(key), key, b"v", 0, 1).unwrap());
            layout.change_to(RuleSet::default()).unwrap();
            let mut lent = Vec::new();
            while !layout.moves.is_empty() {
                let MovingKeys { entries, next } = store.lend_moving(&layout).unwrap();
                assert!(entries.len() <= MOVED_KEYS);
                layout.advance(entries.len(), next);
                lent.extend(entries.into_iter().map(|entry| entry.key));
            }
            assert!(lent.len() == keys.len() && keys.iter().all(|key| lent.contains(key)), "{}", lent.len());
        }
    }
}
