//! A core's part in the [layout](gridkv_engine::together::layout) of keys: taking a newer one over, and what its shards
//! tell about it.
//!
//! Not here: when a core takes it over (`cores/layout.rs`), and changing it (`coordinate/spanning/layout.rs`).

use std::sync::atomic::Ordering;

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::{GroupSize, MovingKeys, RemoteEntry, Store};
use gridkv_engine::together::TogetherRules;
use gridkv_engine::together::layout::{GroupLayout, RuleSet};

use super::CoreState;
use super::atomic::remote_reads::RemoteRead;
use super::blocked::call::Interruption;
use super::share::MOST_SHARED;
use crate::config::settings::Settings;

/// For so long after a read the change feed counts as being in use.
const FEED_IN_USE: Millis = 60 * 60 * 1000;

impl CoreState {
    /// Names keys by these rules from now on, if they are newer.
    pub(crate) fn adopt_rules(&mut self, rules: TogetherRules) {
        if rules.version() <= self.store.together().version() {
            return;
        }
        if self.store.observers().has_stamps() {
            self.store.observers_mut().outdate(None);
        }
        let moved =
            Vec::from_iter(self.blocked.callers.calls().filter(|call| call.command.is_outdated(&rules)).cloned());
        moved.iter().for_each(|call| _ = self.blocked.interrupt(call, Interruption::Moved));
        self.store.set_together(rules);
    }
}

/// Lends the keys of the next step of a move. The one number is the position behind them, if there is one.
pub(crate) fn sweep(store: &mut Store, layout: &GroupLayout) -> Result<RemoteRead, String> {
    let MovingKeys { entries, next } = store.lend_moving(layout).map_err(|error| error.to_string())?;
    Ok(RemoteRead { entries, names: Vec::new(), numbers: Vec::from_iter(next.map(|next| next.0)) })
}

/// Whether that is more than a log should get at once.
pub(crate) fn is_too_large(loan: &RemoteRead) -> bool {
    loan.entries.iter().map(RemoteEntry::bytes).sum::<usize>() > MOST_SHARED
}

/// What [`sweep`] has lent.
pub(crate) fn swept(RemoteRead { entries, numbers, .. }: RemoteRead) -> MovingKeys {
    MovingKeys { entries, next: numbers.first().copied().map(KeyHash) }
}

/// What one copy of a shard says about some sets of rules, and about its node.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardCensus {
    /// One for each set.
    pub(crate) sizes: Vec<GroupSize>,
    /// As [`memory_of`].
    pub(crate) memory: (u64, u64),
    pub(crate) has_feed_readers: bool,
}

/// The bytes of a node's data, and their limit or 0.
pub(crate) fn memory_of(store: &Store, settings: &Settings) -> (u64, u64) {
    let used = match &*settings.facts.held {
        [] => store.memory_bytes() as u64 * settings.facts.cores as u64,
        held => held.iter().map(|held| held.load(Ordering::Relaxed)).sum(),
    };
    (used, settings.config.max_memory)
}

impl ShardCensus {
    /// The bytes that ask for it.
    pub(crate) fn question(sets: &[RuleSet]) -> Vec<u8> {
        let mut bytes = Vec::new();
        sets.iter().for_each(|set| set.write(&mut bytes));
        bytes
    }

    pub(crate) fn of(
        (store, settings): (&mut Store, &Settings),
        shard: ShardId,
        mut question: &[u8],
        now: Millis,
    ) -> ShardCensus {
        let sets = Vec::from_iter(std::iter::from_fn(|| RuleSet::take(&mut question)).take(u8::MAX.into()));
        let has_feed_readers = now < settings.facts.feed_read_at.load(Ordering::Relaxed) + FEED_IN_USE;
        ShardCensus { sizes: store.census(shard, &sets), memory: memory_of(store, settings), has_feed_readers }
    }

    /// The sizes of each set in all these shards.
    pub(crate) fn sum(censuses: &[ShardCensus]) -> Vec<GroupSize> {
        let mut sums = vec![GroupSize::default(); censuses.first().map_or(0, |census| census.sizes.len())];
        for (nth, size) in censuses.iter().flat_map(|census| census.sizes.iter().enumerate()) {
            sums[nth] = GroupSize {
                keys: sums[nth].keys.saturating_add(size.keys),
                bytes: sums[nth].bytes.saturating_add(size.bytes),
            };
        }
        sums
    }

    pub(crate) fn write(&self, to: &mut Vec<u8>) {
        let head = [self.has_feed_readers.into(), self.memory.0, self.memory.1];
        let sizes = self.sizes.iter().flat_map(|size| [size.keys, size.bytes]);
        to.extend(head.into_iter().chain(sizes).flat_map(u64::to_le_bytes));
    }

    /// `None` unless the bytes are about so many sets.
    pub(crate) fn read(bytes: &[u8], sets: usize) -> Option<ShardCensus> {
        let numbers = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        let ([readers, used, limit], sizes) =
            numbers.split_first_chunk().filter(|_| bytes.len() == 8 * (3 + 2 * sets))?;
        let sizes = sizes.as_chunks().0.iter().map(|&[keys, bytes]| GroupSize { keys, bytes }).collect();
        Some(ShardCensus { sizes, memory: (*used, *limit), has_feed_readers: *readers != 0 })
    }
}
