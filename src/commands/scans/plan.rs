//! One step of a walk through some shards in hash order: which are asked next, for how much, and when it ends. Pure.
//!
//! A cursor is one position, so a page counts only if all shards before it are finished. A round asks as many shards
//! as the pages so far suggest: one if they are large, and many if they are nearly empty.

use gridkv_engine::command::scan::MAX_COUNT;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};

use crate::data::scan::{KeyPage, PageLimits};

/// Most shards of a round. Together they have the limits of one page.
const WIDEST: usize = 32;

/// See the file's head.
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
}

impl<'a> ScanPlan<'a> {
    pub(super) fn new(keyspace: Keyspace, shards: &'a [ShardId], from: KeyHash, count: usize) -> ScanPlan<'a> {
        let shards = &shards[shards.partition_point(|shard| *shard < keyspace.shard(from))..];
        ScanPlan { keyspace, shards, from, count, keys: 0, entries: 0, finished: 0 }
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
        let width = needed.min(fitting).min(4 * self.finished).min(most.bytes / choice.len());
        let width = width.clamp(1, WIDEST.min(self.shards.len()));
        let limits = PageLimits { keys, entries: entries.div_ceil(width), bytes: most.bytes / width };
        Some((&self.shards[..width], limits.question(self.from, choice)))
    }

    /// Takes the next page of the round. Returns whether the one behind it counts, too; `None` if this one leads
    /// backwards or out of its shard.
    pub(super) fn on_page(&mut self, page: &KeyPage) -> Option<bool> {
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
        for (spread, tagged, count, most_rounds) in
            [(0, 0, 10, 12), (5, 0, 10, 14), (300, 900, 1000, 30), (3000, 0, 10, 600)]
        {
            let config = StoreConfig::default();
            let mut store = Store::new(config.clone(), Registry::default().make("memory", &config.backend()).unwrap());
            let keys = (0..spread).map(|n| format!("k{n:04}")).chain((0..tagged).map(|n| format!("{{b}}{n:04}")));
            let keys: Vec<Vec<u8>> = keys.map(String::into_bytes).collect();
            for key in &keys {
                store.set(store.locate(key), key, b"v", 0, 1).unwrap();
            }
            let (shards, choice) = (store.owned().map(ShardId).collect::<Vec<_>>(), KeyChoice::default().to_bytes());
            let (mut next, mut found, mut steps, mut rounds) = (Some(KeyHash::MIN), Vec::new(), 0, 0);
            while let Some(from) = next {
                let mut plan = ScanPlan::new(store.keyspace(), &shards, from, count);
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
