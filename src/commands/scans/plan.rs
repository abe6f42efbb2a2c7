//! One step of a walk through some shards in hash order: which are asked next, for how much, and when it ends. Pure.
//!
//! A cursor is one position, so a page counts only if all shards before it are finished. A round asks as many shards
//! as the pages so far suggest: one if they are large, and many if they are nearly empty. The first round goes by the
//! sizes of this core's own copies.

use gridkv_engine::command::scan::MAX_COUNT;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};

use crate::data::scan::{KeyPage, PageLimits};

/// Most shards of a round. Together they have the limits of one page.
const WIDEST: usize = 256;

/// What a copy of a shard has.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ShardSize {
    /// Of the scan's database.
    pub(super) keys: usize,
    /// Of all databases.
    pub(super) entries: usize,
}

#[derive(Debug)]
pub(super) struct ScanPlan<'a> {
    keyspace: Keyspace,
    /// The shards that are not finished, in order.
    shards: &'a [ShardId],
    from: KeyHash,
    /// Keys of the database that the step looks at.
    count: usize,
    /// What the pages so far have taken.
    keys: usize,
    entries: usize,
    /// Shards that were finished since a page last ended within its shard.
    finished: usize,
    /// The width of the first round, until a page has come.
    expected_width: Option<usize>,
}

impl<'a> ScanPlan<'a> {
    pub(super) fn new(keyspace: Keyspace, shards: &'a [ShardId], from: KeyHash, count: usize) -> ScanPlan<'a> {
        let shards = &shards[shards.partition_point(|shard| *shard < keyspace.shard(from))..];
        ScanPlan { keyspace, shards, from, count, keys: 0, entries: 0, finished: 0, expected_width: None }
    }

    /// Has the first round ask so many shards that it probably is the only one. `known` is sorted by shard.
    pub(super) fn expect(&mut self, known: &[(ShardId, ShardSize)]) {
        let Some(&first) = self.shards.first().filter(|_| !known.is_empty()) else { return };
        let mean = |of: fn(ShardSize) -> usize| known.iter().map(|(_, size)| of(*size)).sum::<usize>() / known.len();
        // Too few shards cost a round trip, and so does a page that ends early.
        let guess = ShardSize { keys: mean(|it| it.keys).div_ceil(2), entries: 2 * mean(|it| it.entries) + 4 };
        let (mut width, mut keys, mut largest) = (0, 0, 0);
        for shard in self.shards.iter().take(WIDEST) {
            let size = known.binary_search_by_key(shard, |(shard, _)| *shard).map_or(guess, |at| known[at].1);
            largest = largest.max(size.entries + 1);
            if keys >= self.count || (width + 1) * largest > PageLimits::MOST.entries {
                break;
            }
            let is_begun = *shard == first && self.from > self.keyspace.first_hash(first);
            (width, keys) = (width + 1, keys + if is_begun { self.part_left(size.keys) / 2 } else { size.keys });
        }
        self.expected_width = Some(width);
    }

    /// How many of so many keys of the first shard lie behind the position, if they are spread evenly.
    fn part_left(&self, keys: usize) -> usize {
        let (first, last) = (self.keyspace.first_hash(self.shards[0]).0, self.keyspace.last_hash(self.shards[0]).0);
        (keys as u128 * u128::from(last - self.from.0) / u128::from(last - first)) as usize
    }

    /// Where the walk goes on; `None` at its end.
    pub(super) fn position(&self) -> Option<KeyHash> {
        Some(self.from.max(self.keyspace.first_hash(*self.shards.first()?)))
    }

    fn is_over(&self) -> bool {
        self.shards.is_empty() || self.keys >= self.count || self.entries >= MAX_COUNT
    }

    /// The shards to ask next and their common question, unless the step is over.
    pub(super) fn round(&self, choice: &[u8]) -> Option<(&'a [ShardId], Vec<u8>)> {
        if self.is_over() {
            return None;
        }
        let (keys, most) = (self.count - self.keys, PageLimits::MOST);
        let entries = most.entries.min(MAX_COUNT - self.entries);
        let needed = (keys * self.finished).div_ceil(self.keys.max(1));
        // Each gets twice the average, so that few end early.
        let fitting = entries * self.finished / (2 * self.entries).max(1);
        let width = self.expected_width.unwrap_or(needed.min(fitting).min(4 * self.finished));
        let width = width.min(most.bytes / choice.len()).clamp(1, WIDEST.min(self.shards.len()));
        let limits = PageLimits { keys, entries: entries.div_ceil(width), bytes: most.bytes / width };
        Some((&self.shards[..width], limits.question(self.from, choice)))
    }

    /// Takes the next page of the round. Returns whether the one behind it counts, too; `None` if this one leads
    /// backwards or out of its shard.
    pub(super) fn on_page(&mut self, page: &KeyPage) -> Option<bool> {
        self.expected_width = None;
        self.keys += page.keys;
        self.entries += page.entries;
        match page.next {
            Some(next) if next <= self.from || self.keyspace.shard(next) != self.shards[0] => return None,
            Some(next) => (self.from, self.finished) = (next, 0),
            None => (self.shards, self.finished) = (&self.shards[1..], self.finished + 1),
        }
        Some(page.next.is_none() && !self.is_over())
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::backend::Registry;
    use gridkv_engine::store::{Store, StoreConfig};

    use super::*;
    use crate::data::choice::KeyChoice;
    use crate::data::scan::run_order;

    #[test]
    fn a_walk_finds_each_key_once_in_few_steps_and_rounds() {
        // The keys with a tag make one shard far larger than its neighbours.
        // The sizes of no shard are known, of each third one, or of all.
        for (spread, tagged, count, known_each, most_rounds) in [
            (0, 0, 10, None, 12),
            (5, 0, 10, None, 14),
            (300, 900, 1000, None, 30),
            (3000, 0, 10, None, 600),
            (0, 0, 10, Some(3), 1),
            (500, 0, 10, Some(1), 52),
            (500, 0, 10, Some(3), 56),
            (300, 900, 1000, Some(1), 30),
            (3000, 0, 10, Some(1), 305),
            (20_000, 0, 1000, Some(1), 42),
        ] {
            let config = StoreConfig::default();
            let mut store = Store::new(config.clone(), Registry::default().make("memory", &config.backend()).unwrap());
            let keys = (0..spread).map(|n| format!("k{n:05}")).chain((0..tagged).map(|n| format!("{{b}}{n:04}")));
            let keys: Vec<Vec<u8>> = keys.map(String::into_bytes).collect();
            for key in &keys {
                store.set(store.locate(key), key, b"v", 0, 1).unwrap();
            }
            let (shards, choice) = (store.owned().map(ShardId).collect::<Vec<_>>(), KeyChoice::default().to_bytes());
            let size_of = |shard: &ShardId| {
                let keys = store.count_in(*shard, None) as usize;
                (*shard, ShardSize { keys, entries: keys })
            };
            let known =
                Vec::from_iter(known_each.into_iter().flat_map(|each| shards.iter().step_by(each)).map(size_of));
            let (mut next, mut found, mut steps, mut rounds) = (Some(KeyHash::MIN), Vec::new(), 0, 0);
            while let Some(from) = next {
                let mut plan = ScanPlan::new(store.keyspace(), &shards, from, count);
                plan.expect(&known);
                while let Some((asked, question)) = plan.round(&choice) {
                    rounds += 1;
                    for shard in asked {
                        let page = KeyPage::read(&run_order(&mut store, *shard, &question, 1).unwrap()).unwrap();
                        found.extend(page.chosen().map(<[u8]>::to_vec));
                        if !plan.on_page(&page).unwrap() {
                            break;
                        }
                    }
                }
                (next, steps) = (plan.position(), steps + 1);
            }
            found.sort();
            assert!(found == keys, "{} of {} keys", found.len(), keys.len());
            assert!(
                steps <= keys.len() / count + 1 && rounds <= most_rounds,
                "{spread}: {steps} steps, {rounds} rounds"
            );
        }
    }
}
