//! A core's *watermark*: the highest batch of [the sequence](crate::generation) up to which all parts are held.
//!
//! A record is *held* when it would be committed without the sequence. The sequencer counts the parts that a quorum has
//! confirmed. A replica that is a quorum with it counts those that it gets, so its clients wait for one round trip.
//! Any other replica is told. So there are several watermarks, and each is right.
//!
//! On a node with several cores only the [lead](crate::generation::letters) adds the weights up, and tells those that
//! wait. In a spread generation no replica has all parts. Only primaries count there, and the sequencer's lead adds up
//! for all.
//!
//! Not here: which records a copy may commit (`held`), and who wakes the shards (`shards/sequence`).

use std::collections::VecDeque;
use std::ops::Range;

use gridkv_engine::hash::ShardId;

use crate::generation::letters::HeldWeights;
use crate::generation::{BatchNumber, PartTag, WHOLE_WEIGHT};
use crate::map::{ClusterSequence, GenerationStage, LeftOutShard};
use crate::planted::{Bug, Planted};

/// The sequencer has at most so many batches above its watermark. A replica that is further behind stops counting.
const MOST_OPEN_BATCHES: u64 = 4096;

#[derive(Clone, Copy, Debug, Default)]
struct CountedShard {
    /// The index of the last part that was counted. A full sync may bring a part again, so no log can know that.
    counted: u64,
    /// The batch that its commit waits for; 0 if none.
    awaits: u64,
    /// Set if it is left out: the last batch that takes effect of the last generation of its parts.
    cut: Option<BatchNumber>,
}

/// What a core and its lead have to tell each other.
#[derive(Clone, Debug, Default)]
struct SharedCount {
    /// The shard by which the lead knows this core.
    core: u16,
    is_lead: bool,
    /// The weights that the lead has yet to get.
    weights: Vec<(u64, u32)>,
    /// The lead knows this watermark. A higher one is news, and due after a tick: the lead may lack a part for good.
    known: u64,
    is_due: bool,
    /// On the lead, for each other core: the last batch that it has counted, and the watermark that it knows.
    siblings: Vec<(u16, u64, u64)>,
}

#[derive(Clone, Debug)]
pub(super) struct Watermark {
    /// As in the map that the core has adopted.
    pub(super) sequence: ClusterSequence,
    number: u64,
    /// The weights of the held parts of each later batch.
    weights: VecDeque<u32>,
    first_shard: u16,
    shards: Vec<CountedShard>,
    /// The shards that await a batch.
    waiting: Vec<ShardId>,
    /// Whether it has risen since the last [`Watermark::take_passed`].
    pub(super) has_risen: bool,
    /// Whether the generation is open, and has its primaries on several nodes.
    pub(super) is_spread: bool,
    /// Set if this core counts only some parts.
    shared: Option<SharedCount>,
    planted: Planted,
}

impl Watermark {
    pub(super) fn new(owned: &Range<u16>, planted: Planted) -> Watermark {
        let (sequence, weights, waiting) = Default::default();
        let (first_shard, shards) = (owned.start, vec![CountedShard::default(); owned.len()]);
        Watermark {
            sequence,
            number: 0,
            weights,
            first_shard,
            shards,
            waiting,
            has_risen: false,
            is_spread: false,
            shared: None,
            planted,
        }
    }

    #[inline]
    pub(super) fn batch(&self) -> BatchNumber {
        BatchNumber { generation: self.sequence.generation, number: self.number }
    }

    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.sequence.stage == GenerationStage::Open
    }

    /// Whether the next turn has to wake shards, or to tell the lead.
    #[inline]
    pub(super) fn has_news(&self) -> bool {
        self.has_risen || self.shared.as_ref().is_some_and(|shared| shared.is_due)
    }

    /// Whether the batch behind this one may get a number.
    #[inline]
    pub(super) fn has_room_behind(&self, batch: BatchNumber) -> bool {
        batch.number < self.number + MOST_OPEN_BATCHES
    }

    /// The core adopts a map. All its shards get a turn afterwards. If it counts only some parts, `names` has the shard
    /// by which the lead knows it, and the lead's own.
    pub(super) fn on_map(&mut self, sequence: ClusterSequence, names: Option<(u16, ShardId)>, is_spread: bool) {
        if sequence.stage != GenerationStage::Open || self.sequence.generation != sequence.generation {
            self.has_risen = false;
            let is_open = sequence.stage == GenerationStage::Open;
            let shared =
                |(core, lead): (u16, ShardId)| SharedCount { core, is_lead: core == lead.0, ..Default::default() };
            self.shared = names.filter(|_| is_open).map(shared);
            self.is_spread = is_open && is_spread;
        }
        if std::mem::replace(&mut self.sequence, sequence).generation != sequence.generation {
            self.number = 0;
            self.weights.clear();
            self.waiting.clear();
            self.shards.fill(CountedShard::default());
        }
        if let GenerationStage::Cut(number) = sequence.stage {
            self.number = number;
        }
    }

    /// The next map has this cut. Returns whether that is of the generation which the core knows as closed.
    pub(super) fn on_cut(&mut self, cut: BatchNumber) -> bool {
        let is_own = self.sequence.generation == cut.generation && self.sequence.stage == GenerationStage::Closed;
        self.number = if is_own { cut.number } else { self.number };
        is_own
    }

    /// Takes the shards that the adopted map leaves out.
    pub(super) fn on_left_out(&mut self, all: &[LeftOutShard]) {
        self.shards.iter_mut().for_each(|shard| shard.cut = None);
        for it in all.iter().filter(|_| !self.planted.has(Bug::LeftOutKeepsParts)) {
            let own = it.shard.checked_sub(self.first_shard).and_then(|at| self.shards.get_mut(usize::from(at)));
            own.into_iter()
                .for_each(|shard| shard.cut = Some(BatchNumber { generation: it.generation, number: it.cut }));
        }
    }

    /// Whether the part of this batch in a shard may be committed once it is held.
    #[inline]
    pub(super) fn covers(&self, shard: ShardId, batch: BatchNumber) -> bool {
        (batch <= self.batch()
            || batch.generation == self.sequence.generation && self.sequence.stage == GenerationStage::Over)
            && self.shards[usize::from(shard.0 - self.first_shard)].cut.is_none_or(|cut| batch <= cut)
    }

    /// The index behind which the parts of a shard have yet to be counted.
    #[inline]
    pub(super) fn counted(&self, shard: ShardId) -> u64 {
        self.shards[usize::from(shard.0 - self.first_shard)].counted
    }

    /// The part at this index is held. Within a generation no term changes, so an index names one record.
    #[inline]
    pub(super) fn count(&mut self, shard: ShardId, index: u64, PartTag { batch, weight }: PartTag) {
        // A part of a later generation is counted when the map has come.
        if !self.is_open() || batch.generation != self.sequence.generation {
            return;
        }
        self.shards[usize::from(shard.0 - self.first_shard)].counted = index;
        let Some(shared) = &mut self.shared else { return self.add(batch, weight) };
        match shared.weights.iter_mut().rev().take(4).find(|(number, _)| *number == batch.number) {
            Some((_, sum)) => *sum = sum.saturating_add(weight),
            None => shared.weights.push((batch.number, weight)),
        }
        shared.is_due = true;
    }

    /// What the lead must hear, if anything.
    pub(super) fn take_held(&mut self) -> Option<HeldWeights> {
        let shared = self.shared.as_mut().filter(|shared| shared.is_due)?;
        (shared.is_due, shared.known) = (false, self.number);
        Some(HeldWeights { core: shared.core, watermark: self.number, weights: std::mem::take(&mut shared.weights) })
    }

    pub(super) fn on_tick(&mut self) {
        self.shared.iter_mut().for_each(|it| it.is_due |= self.number > it.known && !it.is_lead);
    }

    /// The lead gets the count of a core in the present generation.
    pub(super) fn on_held_elsewhere(&mut self, HeldWeights { core, watermark, weights }: &HeldWeights) {
        let generation = self.sequence.generation;
        self.raise(BatchNumber { generation, number: *watermark });
        weights.iter().for_each(|&(number, weight)| self.add(BatchNumber { generation, number }, weight));
        let Some(SharedCount { siblings, .. }) = self.shared.as_mut().filter(|own| *core != own.core) else { return };
        let at = siblings.iter().position(|sibling| sibling.0 == *core).unwrap_or_else(|| {
            siblings.push((*core, 0, 0));
            siblings.len() - 1
        });
        let (_, counted, known) = &mut siblings[at];
        *counted = weights.iter().fold(*counted, |last, (number, _)| last.max(*number));
        *known = (*known).max(*watermark);
    }

    /// A core that waits, and has yet to hear the lead's watermark.
    #[inline]
    pub(super) fn next_to_tell(&mut self) -> Option<ShardId> {
        let mut siblings = self.shared.as_mut()?.siblings.iter_mut();
        let (core, _, known) = siblings.find(|(_, counted, known)| *known < self.number.min(*counted))?;
        *known = self.number;
        Some(ShardId(*core))
    }

    pub(super) fn on_told_by_lead(&mut self, batch: BatchNumber) {
        self.raise(batch);
        self.shared.iter_mut().for_each(|shared| shared.known = shared.known.max(batch.number));
    }

    #[inline]
    fn add(&mut self, batch: BatchNumber, weight: u32) {
        let Some(at) = batch.number.checked_sub(self.number + 1).filter(|at| *at < MOST_OPEN_BATCHES) else { return };
        let at = at as usize;
        if self.weights.len() <= at {
            self.weights.resize(at + 1, 0);
        }
        self.weights[at] = self.weights[at].saturating_add(weight);
        if self.weights[at] == WHOLE_WEIGHT && (at == 0 || self.planted.has(Bug::WatermarkSkipsGaps)) {
            self.raise(batch);
        }
    }

    /// All parts up to this batch are held: the sequencer says so, or some copy has committed one of them.
    pub(super) fn raise(&mut self, batch: BatchNumber) {
        if !self.is_open() || batch.generation != self.sequence.generation || batch.number <= self.number {
            return;
        }
        self.weights.drain(..(batch.number - self.number).min(self.weights.len() as u64) as usize);
        (self.number, self.has_risen) = (batch.number, true);
        while self.weights.front() == Some(&WHOLE_WEIGHT) {
            self.weights.pop_front();
            self.number += 1;
        }
    }

    /// The commit of a shard waits for this batch.
    #[inline]
    pub(super) fn await_batch(&mut self, shard: ShardId, batch: BatchNumber) {
        // Any other is covered only by a map.
        if self.is_open() && batch.generation == self.sequence.generation {
            let awaits = &mut self.shards[usize::from(shard.0 - self.first_shard)].awaits;
            if std::mem::replace(awaits, batch.number) == 0 {
                self.waiting.push(shard);
            }
        }
    }

    /// Moves the shards whose wait is over to `passed`.
    pub(super) fn take_passed(&mut self, passed: &mut Vec<ShardId>) {
        self.has_risen = false;
        passed.extend(self.waiting.extract_if(.., |shard| {
            let awaits = &mut self.shards[usize::from(shard.0 - self.first_shard)].awaits;
            let is_passed = *awaits <= self.number;
            *awaits = if is_passed { 0 } else { *awaits };
            is_passed
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REST: u32 = WHOLE_WEIGHT - 1;
    const OPEN: ClusterSequence = ClusterSequence { is_wanted: true, generation: 9, stage: GenerationStage::Open };

    fn of(generation: u64, number: u64) -> BatchNumber {
        BatchNumber { generation, number }
    }

    fn open() -> Watermark {
        let mut watermark = Watermark::new(&(0..4), Planted::default());
        watermark.on_map(OPEN, None, false);
        watermark
    }

    #[test]
    fn it_rises_only_over_whole_batches_and_wakes_their_shards() {
        let (mut watermark, mut passed) = (open(), Vec::new());
        for (shard, index, number, weight) in [(0, 1, 1, 1), (2, 1, 2, 1), (3, 1, 2, REST), (0, 2, 3, 1)] {
            watermark.count(ShardId(shard), index, PartTag { batch: of(9, number), weight });
        }
        [(0, 1), (2, 2), (3, 3)].iter().for_each(|&(at, number)| watermark.await_batch(ShardId(at), of(9, number)));
        assert_eq!((watermark.batch(), watermark.has_risen), (of(9, 0), false));
        watermark.count(ShardId(1), 1, PartTag { batch: of(9, 1), weight: REST });
        watermark.take_passed(&mut passed);
        assert_eq!((watermark.batch(), passed), (of(9, 2), vec![ShardId(0), ShardId(2)]));
    }

    #[test]
    fn the_lead_adds_up_the_parts_of_all_cores_and_tells_each_that_waits_once() {
        let [mut lead, mut other] = [0..2, 2..4].map(|owned| Watermark::new(&owned, Planted::default()));
        [&mut lead, &mut other]
            .into_iter()
            .for_each(|core| core.on_map(OPEN, Some((core.first_shard, ShardId(0))), false));
        other.count(ShardId(2), 1, PartTag { batch: of(9, 1), weight: 1 });
        lead.on_held_elsewhere(&other.take_held().unwrap());
        lead.count(ShardId(0), 1, PartTag { batch: of(9, 1), weight: REST });
        assert_eq!((lead.batch(), lead.next_to_tell()), (of(9, 0), None));
        let own = lead.take_held().unwrap();
        lead.on_held_elsewhere(&own);
        assert_eq!((lead.batch(), lead.next_to_tell(), lead.next_to_tell()), (of(9, 1), Some(ShardId(2)), None));

        // Only the other core hears of a batch whose part a full sync has brought.
        other.raise(of(9, 2));
        other.on_tick();
        lead.on_held_elsewhere(&other.take_held().unwrap());
        assert_eq!((lead.batch(), lead.next_to_tell()), (of(9, 2), None));
    }

    #[test]
    fn only_the_map_covers_a_batch_of_another_generation_or_of_a_closed_one() {
        let mut watermark = open();
        watermark.raise(of(9, 5));
        watermark.raise(of(10, 8));
        let covered = |watermark: &Watermark| {
            [of(8, 99), of(9, 5), of(9, 6), of(9, 8), of(10, 1)]
                .map(|it| watermark.covers(ShardId(watermark.first_shard), it))
        };
        assert_eq!(covered(&watermark), [true, true, false, false, false]);
        watermark.on_map(ClusterSequence { stage: GenerationStage::Closed, ..OPEN }, None, false);
        watermark.count(ShardId(0), 1, PartTag { batch: of(9, 6), weight: WHOLE_WEIGHT });
        assert_eq!(covered(&watermark), [true, true, false, false, false]);
        watermark.on_map(ClusterSequence { stage: GenerationStage::Cut(7), ..OPEN }, None, false);
        assert_eq!(covered(&watermark), [true, true, true, false, false]);
        watermark.on_map(ClusterSequence { stage: GenerationStage::Over, ..OPEN }, None, false);
        assert_eq!(covered(&watermark), [true, true, true, true, false]);
    }
}
