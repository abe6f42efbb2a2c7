//! The one time of a transaction over several shards. Pure.
//!
//! Each primary tells its clock with its lock, and may have removed keys that had expired by then. So the time is the
//! latest of those clocks. That of the coordinator plays no part.
//!
//! A key that was alive at its lock may have expired by that time. Its own primary decides that, and is asked again. If
//! the clocks agree, it has reached the time meanwhile. Otherwise the transaction goes by that slower clock, so that no
//! key ends early.

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

/// What a primary tells with a lock.
#[derive(Clone, Copy, Debug)]
pub struct ShardTime {
    /// Its clock.
    pub now: Millis,
    /// The first deadline of the keys.
    pub first_end: Millis,
}

#[derive(Debug, Default)]
pub struct TxnClock {
    latest: Option<Millis>,
    shards: BTreeMap<ShardId, ShardTime>,
    /// The next answers come from shards that were asked again.
    is_asking: bool,
}

impl TxnClock {
    /// Takes the answers to one round of steps.
    pub fn on_answers(&mut self, answers: impl IntoIterator<Item = (ShardId, ShardTime)>) {
        for (shard, ShardTime { now, first_end }) in answers {
            let known = self.shards.entry(shard).or_insert(ShardTime { now, first_end });
            *known = ShardTime { now, first_end: known.first_end.min(first_end) };
            self.latest = self.latest.max((!self.is_asking).then_some(now));
        }
    }

    /// The shards that must be asked again before the time is known. Call it once after each round.
    pub fn take_doubts(&mut self) -> Vec<ShardId> {
        let doubts = Vec::from_iter(self.behind().map(|(shard, _)| shard).filter(|_| !self.is_asking));
        self.is_asking = !doubts.is_empty();
        doubts
    }

    /// Some shards are asked again for another reason, so their clocks will not move the time.
    pub fn ask_again(&mut self) {
        self.is_asking = true;
    }

    /// The time, unless a shard in doubt stays behind it.
    pub fn latest(&self) -> Option<Millis> {
        self.latest
    }

    /// Whether the next answers come from shards that were asked again.
    pub fn is_asking(&self) -> bool {
        self.is_asking
    }

    /// The shards that have a key which would end by the clock of another, each with its own clock.
    fn behind(&self) -> impl Iterator<Item = (ShardId, Millis)> {
        let is_behind = |it: &ShardTime| self.latest.is_some_and(|latest| it.first_end <= latest && it.now < latest);
        self.shards.iter().filter(move |(_, it)| is_behind(it)).map(|(shard, it)| (*shard, it.now))
    }

    /// `None` if no shard has told its clock.
    pub fn time(&self) -> Option<Millis> {
        self.behind().map(|(_, now)| now).chain(self.latest).min()
    }

    /// The first deadline of all locked keys.
    pub fn first_end(&self) -> Millis {
        self.shards.values().map(|it| it.first_end).min().unwrap_or(Millis::MAX)
    }

    /// Whether no locked key ends by the latest clock.
    pub fn is_calm(&self) -> bool {
        self.latest.is_none_or(|latest| latest < self.first_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(shard: u16, now: Millis, first_end: Millis) -> (ShardId, ShardTime) {
        (ShardId(shard), ShardTime { now, first_end })
    }

    #[test]
    fn the_latest_clock_counts_unless_it_would_end_a_key_before_its_own_primary() {
        for (again, expected) in [(1003, 1002), (1001, 1001), (600, 600)] {
            let mut clock = TxnClock::default();
            clock.on_answers([told(0, 599, 1001), told(1, 1002, Millis::MAX), told(2, 500, 1003)]);
            assert!(!clock.is_calm() && clock.take_doubts() == [ShardId(0)]);
            clock.on_answers([told(0, again, Millis::MAX)]);
            assert_eq!((clock.take_doubts(), clock.time()), (Vec::new(), Some(expected)));
        }
    }

    #[test]
    fn further_locks_move_the_time_on_and_raise_new_doubts() {
        let mut clock = TxnClock::default();
        assert_eq!((clock.time(), clock.is_calm()), (None, true));
        clock.on_answers([told(0, 10, 15), told(1, 11, Millis::MAX)]);
        assert_eq!((clock.take_doubts(), clock.time(), clock.is_calm()), (Vec::new(), Some(11), true));
        clock.on_answers([told(2, 15, Millis::MAX)]);
        assert_eq!(clock.take_doubts(), [ShardId(0)]);
    }
}
