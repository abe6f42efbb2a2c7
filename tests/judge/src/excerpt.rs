//! Cuts a history that is not linearizable down to a few operations that show it.
//!
//! Leaving out any operation would mislead: without its write, every read is a violation. So an excerpt has all writes
//! of a span of time, and fails whatever the key held before. Only reads are left out of it.

use std::collections::BTreeSet;
use std::fmt;

use crate::operation::{KeyState, Operation, Request};
use crate::search::{Budget, Span, decide};

/// Most operations that are printed.
const SHOWN: usize = 24;
/// Most values that are tried as the first of an excerpt.
const INITIAL: usize = 100_000;

/// Operations that no order explains.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CounterExample {
    /// The beginning of the excerpt, in microseconds, at which the key may hold anything. `None` is the beginning of
    /// the history, with an absent key.
    pub from_us: Option<u64>,
    /// The time of the answer that cannot be explained.
    pub until_us: u64,
    /// All writes under way in that time, and the reads that matter, by their start.
    pub operations: Vec<Operation>,
    /// Earlier writes of unknown outcome. They do not explain the answers either.
    pub earlier: Vec<Operation>,
}

/// `history` is sorted by start, and no order explains it until `until_us`. If the budget ends, the excerpt is longer
/// than it has to be.
pub(crate) fn cut(history: &[&Operation], until_us: u64) -> CounterExample {
    let history = &history[..history.partition_point(|op| op.start_us <= until_us)];
    let has_expiry = history.iter().any(|op| matches!(op.request, Request::Set { expires: true, .. }));
    let mut budget = Budget::of(history.len());
    let mut fails = |ops: &[&Operation], from_us: Option<u64>| {
        let initial = if from_us.is_some() { any_key(ops, has_expiry) } else { Some(vec![KeyState::ABSENT]) };
        let Some(initial) = initial else { return false };
        let span = Span { from_us: from_us.unwrap_or(0), until_us, initial: &initial };
        matches!(decide(ops, span, &mut budget), Ok(Some(_)))
    };
    let since = |from_us: u64| -> Vec<&Operation> {
        history.iter().copied().filter(|op| op.end_us().is_none_or(|end_us| end_us >= from_us)).collect()
    };

    // Go back by ever more operations until the excerpt fails, then halve the last stride.
    let start = |back: usize| history[history.len() - back].start_us;
    let (mut too_few, mut enough) = (0, None);
    while enough.unwrap_or(history.len() + 1) > too_few + 1 {
        let back = enough.map_or((2 * too_few).clamp(1, history.len()), |enough: usize| enough.midpoint(too_few));
        match fails(&since(start(back)), Some(start(back))) {
            true => enough = Some(back),
            false => too_few = back,
        }
    }
    let from_us = enough.map(start);

    // Leave out many reads at once, then fewer.
    let is_read = |op: &&Operation| op.only_reads();
    let (mut reads, writes): (Vec<_>, Vec<_>) = since(from_us.unwrap_or(0)).into_iter().partition(is_read);
    let (mut piece, mut tries) = (reads.len(), 0..4 * SHOWN);
    while piece > 0 {
        let mut at = 0;
        while at < reads.len() && tries.next().is_some() {
            let fewer = [&reads[..at], &reads[reads.len().min(at + piece)..]].concat();
            match fails(&by_start(&fewer, &writes), from_us) {
                true => reads = fewer,
                false => at += piece,
            }
        }
        piece /= 2;
    }
    let is_earlier = |op: &Operation| op.end_us().is_none() && Some(op.start_us) < from_us;
    let (earlier, operations) = by_start(&reads, &writes).into_iter().copied().partition(is_earlier);
    CounterExample { from_us, until_us, operations, earlier }
}

fn by_start<'a>(reads: &[&'a Operation], writes: &[&'a Operation]) -> Vec<&'a Operation> {
    let mut all = [reads, writes].concat();
    all.sort_by_key(|op| op.start_us);
    all
}

/// All states that these operations can tell apart; `None` if there are too many.
fn any_key(ops: &[&Operation], expires: bool) -> Option<Vec<KeyState>> {
    // A failed comparison may see a lower value, which unknown increments then raise to one that is sought.
    let compares = ops.iter().any(|op| matches!(op.request, Request::CompareAndSet { .. }));
    let increments = ops.iter().filter(|op| compares && op.request == Request::Increment && op.end_us().is_none());
    let increments = increments.count();
    let mut values = BTreeSet::new();
    for sought in ops.iter().filter_map(|op| op.looks_for()).collect::<BTreeSet<_>>() {
        let below = (0..=increments as i64).map(|less| sought.wrapping_sub(less));
        let new: Vec<i64> = below.take_while(|value| !values.contains(value)).collect();
        values.extend(new);
        if values.len() > INITIAL {
            return None;
        }
    }
    values.extend((i64::MIN..).find(|value| !values.contains(value)));
    let present = values.into_iter().map(|value| KeyState { value: Some(value), expires });
    Some(present.chain([KeyState::ABSENT]).collect())
}

impl fmt::Display for CounterExample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let before = if self.from_us.is_some() { "whatever the key held before" } else { "on a new key" };
        write!(f, "no order explains these answers, {before}")?;
        if !self.earlier.is_empty() {
            write!(f, ", even with {} earlier writes of unknown outcome", self.earlier.len())?;
        }
        let hidden = self.operations.len().saturating_sub(SHOWN);
        for (at, op) in self.operations.iter().enumerate() {
            if at == SHOWN / 2 && hidden > 0 {
                write!(f, "\n    ({hidden} more)")?;
            }
            if !(SHOWN / 2..SHOWN / 2 + hidden).contains(&at) {
                write!(f, "\n    {op}")?;
            }
        }
        Ok(())
    }
}
