//! Checks whether the history of one key is linearizable: whether each operation can be given one moment between its
//! start and its answer, so that a single copy of the key would have given the same answers.
//!
//! ```text
//!   SET 7 ├──┤ OK     DEL ├───────┤ 1
//!                        DEL ├───────┤ 1      no order explains both
//! ```
//!
//! The checker sees requests, answers and times, and nothing of GridKV. A history is linearizable if that of each key
//! is (Herlihy and Wing, 1990). Not here: the time at which a value expires.
//!
//! | file | decides |
//! |---|---|
//! | `operation` | what a single copy answers |
//! | `search` | whether an order exists |
//! | `unknown` | which writes of unknown outcome can explain an answer |
//! | [`lists`] | whether transactions over several keys are strictly serializable |
//! | [`list_requests`] | which such transactions a client sends |
//! | `excerpt` | which few operations show a violation |
//!
//! Why no library: `porcupine-rs` keeps a bit for each operation of the history in each state that it visits. Its
//! memory grows with the square of a key's history, and has no limit.

#![forbid(unsafe_code)]

mod excerpt;
pub mod list_requests;
pub mod lists;
mod operation;
mod search;
#[cfg(test)]
mod tests;
mod unknown;

pub use excerpt::CounterExample;
pub use operation::{Answer, Operation, Outcome, Request};
pub use search::GaveUp;

use search::{Budget, Span};

/// The result of a check. Only [`Judgement::Linearizable`] is a pass.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
#[non_exhaustive]
pub enum Judgement {
    /// An order explains all answers.
    Linearizable,
    /// No order does.
    Violated(CounterExample),
    /// The history may be linearizable or not.
    Undecided(GaveUp),
}

impl std::fmt::Display for Judgement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Judgement::Linearizable => write!(f, "linearizable"),
            Judgement::Violated(example) => write!(f, "not linearizable: {example}"),
            Judgement::Undecided(why) => write!(f, "undecided: {why}"),
        }
    }
}

/// Checks all operations on one key, given in any order. The key is absent at first.
///
/// The limit on the work is linear in the number of operations. It counts steps, not seconds, so a history gets the
/// same judgement on every machine.
///
/// # Panics
/// If an operation was answered before its start.
pub fn check(history: &[Operation]) -> Judgement {
    let mut history: Vec<&Operation> = history.iter().filter(|op| op.tells_something()).collect();
    history.sort_by_key(|op| op.start_us);
    match search::decide(&history, Span::WHOLE, &mut Budget::of(history.len())) {
        Ok(None) => Judgement::Linearizable,
        Ok(Some(at_us)) => Judgement::Violated(excerpt::cut(&history, at_us)),
        Err(why) => Judgement::Undecided(why),
    }
}
