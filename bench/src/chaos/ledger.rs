//! Which values a read of a key may find. Each key has one writer, and the replies to its writes decide.
//!
//! ```text
//!   acknowledged   it becomes the floor: no older value may be found
//!   unknown        it may be found, now or later, until a later write is acknowledged or found
//!   refused        it may never be found
//!   found          it becomes the floor: quorum reads do not go back
//! ```
//!
//! Under the log, writes take effect in the order in which they reach the primary, not in that of their versions. So
//! an unknown write stays possible after later ones, until it is found.
//!
//! A deletion first reads, and reports whether there was a value, so it counts as a read too. If there was none,
//! it has written nothing and sets no floor: an earlier unknown write may still appear.
//!
//! Each write of a key, including deletions, has the next number, and a value contains its number. The last few
//! operations are kept for error messages. Not here: the clients.

use std::collections::VecDeque;
use std::time::Duration;

use crate::servers::mode::ClusterMode;

/// Number of operations kept.
const REMEMBERED: usize = 6;

/// A write with its number. It leaves a value, or deletes the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct NumberedWrite {
    number: u64,
    deletes: bool,
}

/// The result of a write, as its writer sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteEnding {
    Acknowledged,
    /// Neither acknowledged nor refused, or the connection ended.
    Unknown,
    Refused,
}

/// How a read contradicts earlier replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contradiction {
    /// The value is missing, or older than one that was acknowledged or read before: a write is lost.
    Lost,
    /// The value from before an acknowledged deletion is back.
    Resurrected,
    /// The value comes from a refused write, or from no write at all.
    Unmade,
}

/// The last write of a key that was certainly done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SureWrite {
    /// There was none.
    Never,
    Written,
    Deleted,
}

#[derive(Clone, Debug)]
pub(super) struct KeyLedger {
    mode: ClusterMode,
    last: u64,
    floor: NumberedWrite,
    /// Unknown writes that may still be found, in order.
    unknown: Vec<NumberedWrite>,
    past: VecDeque<PastOperation>,
}

/// A past operation: its times and its node.
#[derive(Clone, Copy, Debug)]
struct PastOperation {
    what: &'static str,
    number: u64,
    node: usize,
    began: Duration,
    ended: Duration,
}

impl KeyLedger {
    /// A key that was never written.
    pub(super) fn new(mode: ClusterMode) -> KeyLedger {
        KeyLedger {
            mode,
            last: 0,
            floor: NumberedWrite { number: 0, deletes: true },
            unknown: Vec::new(),
            past: VecDeque::new(),
        }
    }

    /// The number of the next write.
    pub(super) fn next(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Records the result of the write `number`.
    pub(super) fn ended(&mut self, number: u64, deletes: bool, ending: WriteEnding) {
        let write = NumberedWrite { number, deletes };
        match ending {
            WriteEnding::Acknowledged => {
                self.floor = write;
                self.unknown.retain(|other| other.number > number || self.mode == ClusterMode::Log);
            }
            WriteEnding::Unknown => self.unknown.push(write),
            WriteEnding::Refused => {}
        }
    }

    /// Records the result of a quorum read: the number of a value, or none.
    pub(super) fn found(&mut self, found: Option<u64>) -> Result<(), Contradiction> {
        let is_it = |write: &NumberedWrite| match found {
            Some(number) => !write.deletes && write.number == number,
            None => write.deletes,
        };
        if is_it(&self.floor) {
            return Ok(());
        }
        if let Some(at) = self.unknown.iter().position(is_it) {
            // Of several deletions, take the earliest one, because later ones may still be unfinished.
            self.floor = self.unknown[at];
            self.unknown.drain(if self.mode == ClusterMode::Log { at } else { 0 }..=at);
            return Ok(());
        }
        Err(match found {
            Some(number) if number > self.floor.number => Contradiction::Unmade,
            Some(_) if self.floor.deletes => Contradiction::Resurrected,
            _ => Contradiction::Lost,
        })
    }

    /// Records that the deletion `number` was acknowledged, and whether it reported a value. From then on no older
    /// value may be found, even after a contradiction, so that one error is reported once.
    pub(super) fn deleted(&mut self, number: u64, existed: bool) -> Result<(), Contradiction> {
        if !existed {
            return self.found(None);
        }
        let possible = !self.floor.deletes || self.unknown.iter().any(|write| !write.deletes);
        let wrong = if self.floor.number > 0 { Contradiction::Resurrected } else { Contradiction::Unmade };
        self.ended(number, true, WriteEnding::Acknowledged);
        if possible { Ok(()) } else { Err(wrong) }
    }

    /// The last write that was certainly done.
    pub(super) fn floor(&self) -> SureWrite {
        match self.floor {
            NumberedWrite { number: 0, .. } => SureWrite::Never,
            NumberedWrite { deletes: true, .. } => SureWrite::Deleted,
            NumberedWrite { .. } => SureWrite::Written,
        }
    }

    /// Whether a write after the floor has an unknown outcome.
    pub(super) fn is_open(&self) -> bool {
        self.unknown.iter().any(|write| write.number > self.floor.number)
    }

    /// Keeps an operation for error messages.
    pub(super) fn remember(&mut self, what: &'static str, number: u64, node: usize, time: (Duration, Duration)) {
        if self.past.len() == REMEMBERED {
            self.past.pop_front();
        }
        self.past.push_back(PastOperation { what, number, node, began: time.0, ended: time.1 });
    }

    /// The last operations, as text.
    pub(super) fn past(&self) -> String {
        let word = |past: &PastOperation| {
            let PastOperation { what, number, node, began, ended } = past;
            let number = if *number > 0 { format!(" {number}") } else { String::new() };
            format!("{what}{number} at node {node} from {:.6} to {:.6} s", began.as_secs_f64(), ended.as_secs_f64())
        };
        self.past.iter().map(word).collect::<Vec<_>>().join("; ")
    }

    /// The values that a read may find, as text.
    pub(super) fn expected(&self) -> String {
        let word = |write: &NumberedWrite| match write {
            NumberedWrite { number: 0, .. } => "nothing".to_owned(),
            NumberedWrite { number, deletes: true } => format!("nothing (deletion {number})"),
            NumberedWrite { number, .. } => format!("{number}"),
        };
        let mut text = word(&self.floor);
        for write in &self.unknown {
            text += &format!(" or {}", word(write));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(endings: &[(bool, WriteEnding)]) -> KeyLedger {
        let mut ledger = KeyLedger::new(ClusterMode::Leaderless);
        for &(deletes, ending) in endings {
            let number = ledger.next();
            ledger.ended(number, deletes, ending);
        }
        ledger
    }

    const SET: bool = false;
    const DELETE: bool = true;

    #[test]
    fn nothing_older_than_what_was_acknowledged_is_found() {
        let mut ledger = written(&[(SET, WriteEnding::Acknowledged), (SET, WriteEnding::Acknowledged)]);
        assert_eq!(ledger.found(Some(2)), Ok(()));
        assert_eq!(ledger.found(Some(1)), Err(Contradiction::Lost));
        assert_eq!(ledger.found(None), Err(Contradiction::Lost));
        assert_eq!(ledger.found(Some(3)), Err(Contradiction::Unmade));
    }

    #[test]
    fn an_unknown_write_is_found_or_not_but_never_taken_back() {
        let endings = [(SET, WriteEnding::Acknowledged), (SET, WriteEnding::Unknown), (SET, WriteEnding::Unknown)];
        let mut ledger = written(&endings);
        assert_eq!(ledger.found(Some(1)), Ok(()));
        assert_eq!(ledger.found(Some(2)), Ok(()));
        assert_eq!(ledger.found(Some(1)), Err(Contradiction::Lost));
        assert_eq!(ledger.found(Some(3)), Ok(()), "it may come later");
        assert_eq!(ledger.found(Some(2)), Err(Contradiction::Lost));
        let mut ledger = written(&[(SET, WriteEnding::Unknown), (SET, WriteEnding::Acknowledged)]);
        assert_eq!(ledger.found(Some(1)), Err(Contradiction::Lost), "a later one was acknowledged");
        assert_eq!(ledger.found(Some(2)), Ok(()));
    }

    #[test]
    fn under_the_log_an_unknown_write_may_arrive_after_later_ones_but_only_once() {
        let mut ledger = KeyLedger::new(ClusterMode::Log);
        for ending in [WriteEnding::Unknown, WriteEnding::Unknown, WriteEnding::Acknowledged] {
            let number = ledger.next();
            ledger.ended(number, SET, ending);
        }
        assert!(!ledger.is_open());
        assert_eq!([3, 2, 1].map(|number| ledger.found(Some(number))), [Ok(()); 3]);
        assert!(ledger.found(Some(2)).is_err() && ledger.found(Some(3)).is_err());
    }

    #[test]
    fn what_was_deleted_stays_deleted() {
        let mut ledger = written(&[(SET, WriteEnding::Acknowledged), (DELETE, WriteEnding::Acknowledged)]);
        assert_eq!(ledger.found(None), Ok(()));
        assert_eq!(ledger.found(Some(1)), Err(Contradiction::Resurrected));
        let mut ledger = written(&[(SET, WriteEnding::Acknowledged), (DELETE, WriteEnding::Unknown)]);
        assert_eq!(ledger.found(Some(1)), Ok(()));
        assert_eq!(ledger.found(None), Ok(()));
        assert_eq!(ledger.found(Some(1)), Err(Contradiction::Resurrected), "its deletion was seen");
    }

    #[test]
    fn a_deletion_says_what_it_found() {
        let mut ledger = written(&[(SET, WriteEnding::Acknowledged)]);
        let number = ledger.next();
        assert_eq!(ledger.clone().deleted(number, true), Ok(()));
        assert_eq!(ledger.deleted(number, false), Err(Contradiction::Lost), "there was an acknowledged value");
        let mut ledger = written(&[(SET, WriteEnding::Acknowledged), (DELETE, WriteEnding::Acknowledged)]);
        let number = ledger.next();
        assert_eq!(ledger.clone().deleted(number, false), Ok(()));
        assert_eq!(ledger.deleted(number, true), Err(Contradiction::Resurrected));
        assert_eq!(ledger.found(None), Ok(()), "it is told once");
        assert_eq!(KeyLedger::new(ClusterMode::Leaderless).deleted(1, false), Ok(()));
        assert_eq!(KeyLedger::new(ClusterMode::Leaderless).deleted(1, true), Err(Contradiction::Unmade));
    }

    #[test]
    fn a_deletion_that_found_nothing_leaves_open_what_was_open() {
        let mut ledger = written(&[(DELETE, WriteEnding::Acknowledged), (SET, WriteEnding::Unknown)]);
        let number = ledger.next();
        assert_eq!(ledger.clone().deleted(number, true), Ok(()), "the unknown write was there");
        assert_eq!(ledger.deleted(number, false), Ok(()));
        assert_eq!(ledger.found(Some(2)), Ok(()), "it wrote nothing, so that one may still come");
        let mut ledger = written(&[(DELETE, WriteEnding::Acknowledged), (SET, WriteEnding::Unknown)]);
        let number = ledger.next();
        assert_eq!(ledger.deleted(number, true), Ok(()));
        assert_eq!(ledger.found(Some(2)), Err(Contradiction::Resurrected));
    }

    #[test]
    fn a_refused_write_is_never_found() {
        let mut ledger = written(&[(SET, WriteEnding::Acknowledged), (SET, WriteEnding::Refused)]);
        assert_eq!(ledger.found(Some(1)), Ok(()));
        assert_eq!(ledger.found(Some(2)), Err(Contradiction::Unmade));
        assert_eq!(KeyLedger::new(ClusterMode::Leaderless).found(None), Ok(()));
        assert_eq!(KeyLedger::new(ClusterMode::Leaderless).found(Some(1)), Err(Contradiction::Unmade));
    }
}
