//! The writes of unknown outcome that have begun, and which of them can explain an answer.
//!
//! Such a write never ends, so a plain search doubles with each one. Three rules avoid that, and lose no order:
//!
//! - A write is used only just before an operation whose answer needs it.
//! - Equal writes are counted, not told apart.
//! - Values that no later operation looks for are equal: all become one *stand-in*. This does not hold for a key with
//!   increments, where any value may lead to one that is looked for.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::operation::{Answer, KeyState, Operation, Outcome, Request};

/// How many writes of each kind an order has used. No count is 0.
pub(crate) type UsedWrites = Rc<BTreeMap<Request, usize>>;

pub(crate) struct UnknownWrites {
    /// The writes that have begun, less those that all orders have used. No count is 0.
    left: BTreeMap<Request, usize>,
    /// For each value, until when an operation looks for it.
    sought_until: BTreeMap<i64, u64>,
    /// The kinds in `left` whose value will become the stand-in, by the time after which it does.
    fading: BTreeMap<u64, Vec<Request>>,
    /// No operation looks for this value.
    stand_in: i64,
    has_increments: bool,
}

impl UnknownWrites {
    pub(crate) fn new(history: &[&Operation]) -> UnknownWrites {
        let mut sought_until = BTreeMap::new();
        for (value, op) in history.iter().filter_map(|op| Some((op.looks_for()?, op))) {
            let until = sought_until.entry(value).or_insert(0);
            *until = op.end_us().unwrap_or(u64::MAX).max(*until);
        }
        let stand_in = (i64::MIN..).find(|value| !sought_until.contains_key(value)).expect("a history is finite");
        let has_increments = history.iter().any(|op| op.request == Request::Increment);
        UnknownWrites { left: BTreeMap::new(), sought_until, fading: BTreeMap::new(), stand_in, has_increments }
    }

    pub(crate) fn begin(&mut self, request: Request) {
        // Without its answer, a deletion has read nothing.
        let request = if request == Request::Delete { Request::Erase } else { request };
        *self.left.entry(request).or_default() += 1;
        if let Some(value) = written(request).filter(|_| !self.has_increments) {
            self.fading.entry(self.sought_until.get(&value).copied().unwrap_or(0)).or_default().push(request);
        }
    }

    /// Gives the stand-in to a kind of write whose value nobody looks for from `now` on. Returns the kind before and
    /// after; `None` if there are no more.
    pub(crate) fn fade(&mut self, now: u64) -> Option<[Request; 2]> {
        loop {
            let mut due = self.fading.first_entry().filter(|due| *due.key() < now)?;
            let Some(old) = due.get_mut().pop() else {
                due.remove();
                continue;
            };
            let new = match old {
                Request::Set { expires, .. } => Request::Set { value: self.stand_in, expires },
                Request::CompareAndSet { expected, .. } => {
                    Request::CompareAndSet { expected, new: Some(self.stand_in) }
                }
                other => other,
            };
            if let Some(count) = self.left.remove(&old) {
                *self.left.entry(new).or_default() += count;
                return Some([old, new]);
            }
        }
    }

    /// Takes writes from all orders.
    pub(crate) fn spend(&mut self, kind: Request, count: usize) {
        subtract(&mut self.left, kind, count);
    }

    /// How much an order has given up, for ranking: the writes with a value that is still sought, and all writes.
    pub(crate) fn cost(&self, used: &UsedWrites) -> (usize, usize) {
        let sought = used.iter().filter(|(kind, _)| written(**kind).is_some_and(|value| value != self.stand_in));
        (sought.count(), used.values().sum())
    }

    /// The unused writes that may bring `key` closer to what `op` saw. A blind write hides those before it, so it is
    /// only offered as the `first`.
    pub(crate) fn toward(
        &self,
        op: &Operation,
        key: KeyState,
        used: &UsedWrites,
        first: bool,
    ) -> impl Iterator<Item = Request> {
        let swap = |expected, new| Request::CompareAndSet { expected, new };
        let blind = self.left.range(..=Request::Erase).take_while(move |_| first);
        let swaps = self.left.range(swap(key.value, None)..=swap(key.value, Some(i64::MAX)));
        let has_swaps = self.left.range(swap(None, None)..).next().is_some();
        let is_past = match op.outcome {
            Outcome::Answered(_, Answer::Found(_)) => op.looks_for() <= Some(key.value.unwrap_or(0)),
            _ => false,
        };
        let increments = self.left.get_key_value(&Request::Increment).filter(|_| has_swaps || !is_past);
        let kinds = blind.chain(swaps).chain(increments);
        kinds.filter(move |(kind, count)| used.get(kind).unwrap_or(&0) < count).map(|(kind, _)| *kind)
    }
}

/// Lowers a count, but not below 0.
pub(crate) fn subtract(counts: &mut BTreeMap<Request, usize>, kind: Request, count: usize) {
    match counts.get(&kind).map_or(0, |held| held.saturating_sub(count)) {
        0 => counts.remove(&kind),
        rest => counts.insert(kind, rest),
    };
}

fn written(request: Request) -> Option<i64> {
    match request {
        Request::Set { value, .. } => Some(value),
        Request::CompareAndSet { new, .. } => new,
        _ => None,
    }
}
