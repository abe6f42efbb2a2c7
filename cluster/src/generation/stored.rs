//! Finds ends for the stored logs of all shards at which each batch is whole. Pure.
//!
//! The files of a moment may have only some parts of the last batches: each core has a log of its own, and each shard
//! may come from another node. So each shard ends in front of its first part behind the last whole batch.
//!
//! Only recent parts count. A batch that a loss has torn stays as it is.
//!
//! Not here: reading the files (the driver), and the transactions of the ledger ([`crate::spanning::cut`]).

use std::collections::{BTreeMap, VecDeque};

use gridkv_engine::Millis;

use super::tag::{BatchNumber, PartTag, WHOLE_WEIGHT};

/// A part counts until its shard has gone on for so long, or has had so many further parts.
const RECENT: (Millis, usize) = (10_000, 1 << 14);

/// A place in the files of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredPlace {
    /// So many notes lie before it.
    pub notes: u64,
    /// Its turn.
    pub turn: u64,
    /// The time of that turn.
    pub time: Millis,
}

/// What a note of the replicated log says about parts.
#[derive(Clone, Copy, Debug, Default)]
pub struct NotedParts {
    /// The index of the last record that the store shows.
    pub(crate) applied: u64,
    /// The tag of that record, if the note tells of it.
    pub(crate) part: Option<PartTag>,
    /// The store shows earlier parts up to this batch, of which no note may tell.
    pub(crate) floor: BatchNumber,
}

#[derive(Clone, Copy, Debug)]
struct ShownPart {
    index: u64,
    tag: PartTag,
    place: StoredPlace,
}

/// The recent parts that one copy of a shard shows.
#[derive(Clone, Debug, Default)]
pub struct PartTrail {
    parts: VecDeque<ShownPart>,
    floor: BatchNumber,
    notes: u64,
    /// The notes of the present turn.
    pending: Vec<NotedParts>,
    /// The first turn with a part behind the moment.
    pub first_beyond: Option<u64>,
}

impl PartTrail {
    /// Takes the next note of the shard.
    pub fn on_note(&mut self, noted: NotedParts) {
        self.pending.push(noted);
    }

    /// How many notes it has had.
    pub fn notes(&self) -> u64 {
        self.notes + self.pending.len() as u64
    }

    /// A turn with changes or notes of the shard has ended at a time.
    pub fn on_turn(&mut self, turn: u64, time: Millis, is_before_moment: bool) {
        for NotedParts { applied, part, floor } in self.pending.drain(..) {
            let place = StoredPlace { notes: self.notes, turn, time };
            self.notes += 1;
            if !is_before_moment {
                self.first_beyond = self.first_beyond.or(part.map(|_| turn));
                continue;
            }
            while self.parts.back().is_some_and(|last| last.index > applied) {
                self.parts.pop_back();
            }
            self.parts.extend(part.map(|tag| ShownPart { index: applied, tag, place }));
            self.floor = self.floor.max(floor);
        }
        while let Some(first) = self.parts.front().filter(|_| is_before_moment)
            && (first.place.time.saturating_add(RECENT.0) < time || self.parts.len() > RECENT.1)
        {
            self.floor = self.floor.max(first.tag.batch);
            self.parts.pop_front();
        }
    }
}

/// For each of all shards, the place at which it must end, if any.
pub fn ends_of_whole_batches(all: &[&PartTrail]) -> Vec<Option<StoredPlace>> {
    let floor = all.iter().map(|trail| trail.floor).max().unwrap_or_default();
    let mut weights = BTreeMap::<BatchNumber, u64>::new();
    for part in all.iter().flat_map(|trail| &trail.parts).filter(|part| part.tag.batch > floor) {
        *weights.entry(part.tag.batch).or_default() += u64::from(part.tag.weight);
    }
    let mut last = floor;
    for (batch, weight) in weights {
        let expected = if batch.generation == last.generation { last.number + 1 } else { 1 };
        if batch.number != expected || weight != u64::from(WHOLE_WEIGHT) {
            break;
        }
        last = batch;
    }
    all.iter().map(|trail| trail.parts.iter().find(|part| part.tag.batch > last).map(|part| part.place)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const REST: u32 = WHOLE_WEIGHT - 1;

    /// Each note has a turn of its own: its time, the index that it shows, and the number and the weight of a part.
    fn trail(notes: &[(Millis, u64, u64, u32)]) -> PartTrail {
        let mut trail = PartTrail::default();
        for (turn, &(time, applied, number, weight)) in (0..).zip(notes) {
            let part = (weight > 0).then_some(PartTag { batch: BatchNumber { generation: 4, number }, weight });
            trail.on_note(NotedParts { applied, part, floor: BatchNumber::default() });
            trail.on_turn(turn, time, true);
        }
        trail
    }

    #[test]
    fn each_shard_ends_in_front_of_the_first_batch_that_lacks_a_part() {
        let cases: [([&[_]; 2], _); 5] = [
            ([&[(0, 1, 1, 1)], &[(0, 1, 1, REST)]], [None, None]),
            ([&[(0, 1, 1, 1), (0, 2, 2, 1), (0, 3, 3, 1)], &[(0, 1, 1, REST), (0, 2, 3, REST)]], [Some(1), Some(1)]),
            // All parts of the first batch are missing.
            ([&[(0, 1, 2, 1)], &[(0, 1, 2, REST)]], [Some(0), Some(0)]),
            // The part is undone.
            ([&[(0, 1, 1, 1), (0, 0, 0, 0)], &[]], [None, None]),
            // The shard has gone on after a loss.
            ([&[(0, 1, 1, 1), (20_000, 2, 0, 0)], &[]], [None, None]),
        ];
        for (notes, expected) in cases {
            let ends = ends_of_whole_batches(&notes.map(trail).each_ref());
            assert_eq!(Vec::from_iter(ends.iter().map(|end| end.map(|it| it.notes))), expected, "{notes:?}");
        }
    }
}
