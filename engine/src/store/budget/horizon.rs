//! The *horizon* of a store: when the keys that it evicts now were written. Pure.
//!
//! A sample has the keys of one shard, a core evicts only its own, and a primary only those of its shards. If a hash
//! tag or a rule puts many new keys into one place, that place would lose them while others keep old ones. So places
//! compare their horizons, and the one with much older keys makes the room.
//!
//! | between | where |
//! |---|---|
//! | the shards of a core | here: a *crowded* shard loses no key that is newer than the horizon |
//! | the cores of a node | `store/pool.rs` |
//! | the primaries of a cluster | the crate `gridkv-cluster` |

use std::collections::BTreeMap;

use crate::Millis;
use crate::backend::TableHand;

/// Each sample moves the age by this part, as a divisor. So it settles at their median.
const STEP: u64 = 16;
/// A sample in which all keys were read moves it further: they are in use, however long ago they were written.
const STEP_IF_READ: u64 = 4;
/// A shard is crowded with twice the average number of keys, and so many more.
const CROWD: u64 = 32;
/// Samples between two counts of that average.
const COUNTED_EVERY: u32 = 64;

#[derive(Debug, Default)]
pub(super) struct EvictionHorizon {
    /// `None` before the first sample. The time of the search, if that has found nothing.
    pub(super) at: Option<Millis>,
    /// Whether the last search has found nothing.
    pub(super) is_bare: bool,
    /// From so many keys on a shard is crowded; and the samples until that is counted again.
    crowd: u64,
    uncounted: u32,
    /// For crowded tables, where the hand has left them.
    left_at: BTreeMap<usize, TableHand>,
    /// The first that it has left since any other table has given a key, and whether it has come back there.
    first_left: Option<usize>,
    has_only_crowds: bool,
}

impl EvictionHorizon {
    /// A sample has given a key that was written then. `were_read` if it had no unread one.
    pub(super) fn on_victim(&mut self, now: Millis, written: Millis, were_read: bool) {
        let (seen, step) = if were_read { (0, STEP_IF_READ) } else { (now.saturating_sub(written), STEP) };
        let age = self.at.map_or(seen, |at| now.saturating_sub(at));
        let step = age / step + 1;
        (self.at, self.is_bare) = (Some(now - seen.clamp(age.saturating_sub(step), age + step)), false);
    }

    pub(super) fn on_nothing(&mut self, now: Millis) {
        (self.at, self.is_bare) = (Some(now), true);
    }

    /// Begins a sample at the hand. `counts` has the keys that may go of each shard that may lose any.
    pub(super) fn begin_sample(&mut self, hand: &mut TableHand, counts: impl Iterator<Item = u64>) {
        if self.uncounted == 0 {
            let (keys, shards) = counts.fold((0, 0), |(keys, shards), count| (keys + count, shards + 1));
            (self.crowd, self.uncounted) = (2 * keys / shards.max(1) + CROWD, COUNTED_EVERY);
        }
        self.uncounted -= 1;
        *hand = self.left_at.remove(&hand.table()).unwrap_or(*hand);
    }

    /// For a sample from a shard with so many keys: the time after which they are spared, if it is crowded.
    pub(super) fn spares_after(&mut self, keys: u64) -> Option<Millis> {
        if keys < self.crowd {
            (self.first_left, self.has_only_crowds) = (None, false);
        }
        (keys >= self.crowd && !self.has_only_crowds).then(|| self.at.unwrap_or(0))
    }

    /// The hand leaves a crowded table, whose sample had only keys to spare.
    pub(super) fn on_leaving(&mut self, hand: TableHand) {
        self.left_at.insert(hand.table(), hand);
        self.has_only_crowds = self.first_left == Some(hand.table());
        self.first_left.get_or_insert(hand.table());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::backend::Registry;
    use crate::evict::EvictionPolicy::{self, AllkeysLru, VolatileLru};
    use crate::evict::is_much_older;
    use crate::store::{Store, StoreConfig};

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Cores that share 8 MiB, and the time.
    struct Cores(Vec<Store>, Millis);

    impl Cores {
        fn new(cores: u16, eviction: EvictionPolicy) -> Cores {
            let (pool, max_memory, all) = (Arc::default(), 8 * MIB / u64::from(cores), StoreConfig::default());
            let each = all.keyspace.shards.get() / cores;
            let core = |core: u16| {
                let config = StoreConfig { max_memory, eviction, owned: core * each..(core + 1) * each, ..all.clone() };
                let backend = Registry::default().make("memory-sharded", &config.backend()).unwrap();
                let mut store = Store::new(config, backend);
                store.join_pool(&pool, cores.into());
                store
            };
            Cores((0..cores).map(core).collect(), 1)
        }

        fn owner(&mut self, key: &str) -> &mut Store {
            self.0.iter_mut().find(|core| core.entries().owns(core.locate(key.as_bytes()))).unwrap()
        }

        /// Writes one key in each millisecond.
        fn write(&mut self, key: &str, expires_at: Millis) -> bool {
            self.1 += 1;
            let (now, core) = (self.1, self.owner(key));
            let is_written = core.set(core.locate(key.as_bytes()), key.as_bytes(), &[0; 1000], expires_at, now).is_ok();
            for core in &mut self.0 {
                core.attend_pool();
                while core.evict(now, 512) {}
            }
            assert!(self.0.iter().map(Store::memory_bytes).sum::<usize>() as u64 <= 8 * MIB + MIB / 2);
            is_written
        }

        fn count(&mut self, keys: impl Iterator<Item = String>) -> usize {
            let has = |key: &String| {
                let core = self.owner(key);
                core.exists(core.locate(key.as_bytes()), key.as_bytes(), 1)
            };
            keys.filter(has).count()
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn new_keys_of_one_shard_take_the_room_of_old_keys_of_any_shard_and_core() {
        for (cores, policy, jobs_end) in
            [(1, AllkeysLru, 0), (4, AllkeysLru, 0), (4, VolatileLru, 0), (4, VolatileLru, 1 << 40)]
        {
            let (mut node, job) = (Cores::new(cores, policy), |number| format!("{{jobs}}:{number}"));
            (0..10_000).for_each(|number| assert!(node.write(&format!("old:{number}"), 1 << 40)));
            node.1 += 10_000;
            (0..4000).for_each(|number| assert!(node.write(&job(number), jobs_end), "{cores} {policy}: {number}"));
            let jobs = node.count((0..4000).map(job));
            assert!(jobs > 3950, "{cores} {policy}: {jobs}");
            // The jobs become the old keys.
            (0..30_000).for_each(|number| assert!(node.write(&format!("new:{number}"), 1 << 40)));
            let jobs = node.count((0..4000).map(job));
            assert!(
                if policy == VolatileLru && jobs_end == 0 { jobs == 4000 } else { jobs < 200 },
                "{cores} {policy}: {jobs}"
            );
        }
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_shard_that_has_all_keys_loses_its_oldest() {
        let (mut node, key) = (Cores::new(1, AllkeysLru), |number| format!("{{tag}}:{number}"));
        (0..30_000).for_each(|number| assert!(node.write(&key(number), 0)));
        assert!(node.count((0..10_000).map(key)) < 100 && node.count((28_000..30_000).map(key)) > 1950);
    }

    #[test]
    fn a_horizon_is_much_older_only_by_ratio_and_by_time() {
        let older = [(1300, 1000), (1600, 1000), (10_000, 9000), (1000, 1600)];
        let older = older.map(|(first, second)| is_much_older(20_000 - first, 20_000 - second, 20_000));
        assert_eq!(older, [false, true, false, false]);
    }
}
