//! The writes of this core that were answered before their commit, and whose writes a failover has undone.
//!
//! A write is noted with its position and its *writer*, the driver's number for a connection. The note goes when this
//! core's copy has committed that far. A core without a copy sends a barrier instead, whose reply has the primary's
//! [landmarks](super::landmarks). A write whose fate nobody can tell any more counts as undone.
//!
//! Writes that wait for their commit are not noted: only a counted loss takes them back, and the map shows that.

use std::collections::{BTreeSet, VecDeque};

use gridkv_engine::Millis;

use super::backlog::RecordLog;
use super::landmarks::{RecordFate, unpack_landmarks};
use crate::ids::LogPosition;

/// How long a write is noted before a barrier asks for its fate.
const ASK_MS: Millis = 1000;
/// Writers that a core remembers. Their connections may have closed long ago.
const MOST_UNDONE: usize = 1 << 16;

/// The writers that have lost a write, on any shard of a core.
#[derive(Clone, Debug, Default)]
pub(super) struct UndoneWrites {
    writers: BTreeSet<u64>,
    /// The map epoch in which there were too many. All that had written by then count as such writers.
    overflow_epoch: Option<u64>,
}

impl UndoneWrites {
    fn add(&mut self, writer: u64, epoch: u64) {
        if self.writers.len() >= MOST_UNDONE {
            *self = UndoneWrites { writers: BTreeSet::new(), overflow_epoch: Some(epoch) };
        }
        self.writers.insert(writer);
    }

    /// Whether a writer, whose first write was in that epoch, has lost one since the last call.
    pub(super) fn take(&mut self, writer: u64, since_epoch: u64) -> bool {
        self.writers.remove(&writer) || self.overflow_epoch.is_some_and(|epoch| since_epoch < epoch)
    }
}

/// Those of one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct EarlyWrites {
    /// Of consecutive writes of one writer in one term, only the last: a log that has it has the others.
    open: VecDeque<(LogPosition, u64)>,
    ask_at: Millis,
}

impl EarlyWrites {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn has_writer(&self, writer: u64) -> bool {
        self.open.iter().any(|write| write.1 == writer)
    }

    /// Whether a barrier in this term must ask for landmarks.
    pub(super) fn has_older_than(&self, term: u64) -> bool {
        self.open.iter().any(|(at, _)| at.term < term)
    }

    #[inline]
    pub(super) fn add(&mut self, now: Millis, at: LogPosition, writer: u64) {
        match self.open.back_mut() {
            Some((last, known)) if (last.term, *known) == (at.term, writer) => *last = at.max(*last),
            Some(_) => self.open.push_back((at, writer)),
            None => {
                self.open.push_back((at, writer));
                self.ask_at = now + ASK_MS;
            }
        }
    }

    /// Returns whether to send a barrier now.
    pub(super) fn on_tick(&mut self, now: Millis) -> bool {
        if self.open.is_empty() {
            self.open.shrink_to(16);
        }
        let asks = !self.open.is_empty() && self.ask_at <= now;
        if asks {
            self.ask_at = now + ASK_MS;
        }
        asks
    }

    /// Drops the oldest notes, as far as this core's own log knows their fates. `epoch` is that of the map.
    pub(super) fn on_commit(&mut self, now: Millis, log: Option<&RecordLog>, undone: &mut UndoneWrites, epoch: u64) {
        while let (Some(&(at, writer)), Some(log)) = (self.open.front(), log) {
            let fate = match at.index <= log.commit() && log.has(at) {
                true => RecordFate::Kept,
                false => RecordFate::of(at, log.landmarks(log.committed())),
            };
            match fate {
                RecordFate::Kept => {}
                RecordFate::Undone => undone.add(writer, epoch),
                RecordFate::Open | RecordFate::Forgotten => return,
            }
            self.open.pop_front();
            self.ask_at = now + ASK_MS;
        }
    }

    /// A primary has said that a barrier is committed. `landmarks` are `None` unless it was asked for them, and empty
    /// if its program has none.
    pub(super) fn on_barrier(
        &mut self,
        barrier: LogPosition,
        landmarks: Option<&[u8]>,
        undone: &mut UndoneWrites,
        epoch: u64,
    ) {
        self.open.retain(|&(at, writer)| {
            let fate = match landmarks {
                _ if at.term == barrier.term && at.index <= barrier.index => RecordFate::Kept,
                Some([]) if at.term < barrier.term => RecordFate::Forgotten,
                landmarks => RecordFate::of(at, unpack_landmarks(landmarks.unwrap_or_default())),
            };
            if matches!(fate, RecordFate::Undone | RecordFate::Forgotten) {
                undone.add(writer, epoch);
            }
            fate == RecordFate::Open
        });
    }
}

#[cfg(test)]
mod tests {
    use super::super::landmarks::pack_landmarks;
    use super::*;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition { term, index }
    }

    #[test]
    fn a_barrier_tells_a_core_without_a_copy_whose_writes_are_undone() {
        let marks = pack_landmarks([at(3, 1), at(5, 8), at(5, 9)].into_iter());
        for (landmarks, lost, is_settled) in [
            (Some(&marks[..]), [false, true, false], true),
            (Some(&[]), [true, true, false], true),
            (None, [false; 3], false),
        ] {
            let (mut early, undone) = (EarlyWrites::default(), &mut UndoneWrites::default());
            for (position, writer) in [(at(3, 6), 1), (at(3, 7), 2), (at(3, 8), 2), (at(5, 9), 3)] {
                early.add(0, position, writer);
            }
            assert!(!early.on_tick(ASK_MS - 1) && early.on_tick(ASK_MS));
            early.on_barrier(at(5, 10), landmarks, undone, 5);
            assert_eq!(([1, 2, 3].map(|writer| undone.take(writer, 3)), early.open.is_empty()), (lost, is_settled));
            assert!(!undone.take(2, 3), "a writer is told once");
        }
    }

    #[test]
    fn a_writer_that_is_not_remembered_any_more_has_still_lost_its_write() {
        let mut undone = UndoneWrites::default();
        (0..=MOST_UNDONE as u64).for_each(|writer| undone.add(writer, 5));
        assert!(undone.writers.len() == 1 && undone.take(0, 3) && !undone.take(0, 5));
    }
}
