//! Decides which errors and closed connections the manual allows, given what was done to the nodes.
//!
//! Without a fault there is no excuse, except for the clients of a node that stops (OPERATIONS, "What clients
//! notice"), and for a dump beside a flush (BACKUPS). During faults,
//! only the errors in CONNECT's table "Errors and retries" are allowed.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Attempt, Fate, Violation};
use crate::model::time::{Nanos, SECOND};

const ERRORS_OF_FAULTS: [&str; 7] = ["TRYAGAIN", "TIMEOUT", "OVERLOADED", "CLUSTERDOWN", "LOADING", "CLOCK", "UNKNOWN"];
/// A node holds a message for less than this: the longest fault, and the wait for an earlier message.
const LONGEST_HOLD: Nanos = 16 * SECOND;

/// A cluster has overcome a grave fault so long after its end.
const RECOVERY: Nanos = 8 * SECOND;

/// The periods that are still open end at `NEVER`.
#[derive(Debug, Default)]
pub(crate) struct Excuses {
    /// From the first fault until the cluster has recovered from the last one.
    pub(crate) trouble: Range<Nanos>,
    /// Nodes that were stopped as planned, from the signal to the exit.
    pub(crate) stops: Vec<(usize, Range<Nanos>)>,
    /// From a new rule until its keys have been spread again, with the prefix of the rule.
    pub(crate) key_moves: Vec<(&'static str, Range<Nanos>)>,
    /// The requests that flush a database, by their ids, each until its reply.
    pub(crate) flushes: BTreeMap<u64, Range<Nanos>>,
    /// The end of the last pause of writes, which lets the reads of a pipeline go ahead, as in Redis.
    pub(crate) paused_until: Nanos,
    /// When a wall clock was set back. A key that has just expired then returns unless it was removed, as in Redis.
    pub(crate) clock_setbacks: Vec<Nanos>,
    /// Faults beyond the death of one node among three or more: a client's node, or a majority, may have been unwell.
    pub(crate) grave_faults: Vec<Range<Nanos>>,
    /// When a node has ended without a hand-over.
    pub(crate) deaths: Vec<Nanos>,
    /// Whether the cluster has begun with nodes of the last release, which promises less.
    pub(crate) has_old_nodes: bool,
    /// Whether the settings leave so little memory that `OOM` is a proper reply.
    pub(crate) is_memory_short: bool,
}

fn overlap(one: &Range<Nanos>, other: &Range<Nanos>) -> bool {
    one.start <= other.end && other.start < one.end
}

/// Whether an error is one of a cluster that could not serve the request.
pub(crate) fn is_of_fault(text: &str) -> bool {
    // `EXECABORT` and the error of a script quote their cause.
    text.split([' ', ':']).any(|word| ERRORS_OF_FAULTS.contains(&word))
}

pub(crate) fn fate_of_error(text: &str) -> Fate {
    if text.starts_with("UNKNOWN") { Fate::Unknown } else { Fate::Refused }
}

impl Excuses {
    pub(crate) fn is_troubled(&self, time: Range<Nanos>) -> bool {
        overlap(&self.trouble, &time)
    }

    pub(crate) fn is_in_grave_fault(&self, time: Range<Nanos>) -> bool {
        self.grave_faults.iter().any(|fault| overlap(&(fault.start..fault.end.saturating_add(RECOVERY)), &time))
    }

    pub(crate) fn is_stopping(&self, node: usize, time: Range<Nanos>) -> bool {
        self.stops.iter().any(|(stopped, period)| *stopped == node && overlap(period, &time))
    }

    pub(crate) fn may_move(&self, key: &str, time: Range<Nanos>) -> bool {
        self.key_moves.iter().any(|(prefix, period)| key.starts_with(prefix) && overlap(period, &time))
    }

    /// Whether a node may have died with a message that was published then.
    pub(crate) fn is_before_death(&self, time: Range<Nanos>) -> bool {
        self.deaths.iter().any(|death| (time.start..time.end + LONGEST_HOLD).contains(death))
    }

    pub(crate) fn allow_error(&self, node: usize, time: Range<Nanos>, text: &str) -> bool {
        let has = |code: &str| text.split([' ', ':']).any(|word| word == code);
        if has("TRYAGAIN") && has("flushed") && self.flushes.values().any(|flush| overlap(flush, &time)) {
            return true;
        }
        let is_disturbed = self.is_troubled(time.clone()) || self.is_stopping(node, time);
        self.is_memory_short && has("OOM") || is_disturbed && is_of_fault(text)
    }

    /// The violation that an error of this node is, unless it is allowed.
    pub(crate) fn blame(&self, node: usize, attempt: Attempt, text: &str) -> Option<Violation> {
        let is_allowed = self.allow_error(node, attempt.sent..attempt.ended, text);
        (!is_allowed).then(|| Violation::new("error", format!("nothing excuses {text}"), [attempt.id]))
    }

    /// The fate of the unanswered requests of a connection that has ended in this time, if it was allowed to end.
    pub(crate) fn allow_close(&self, node: usize, time: Range<Nanos>) -> Option<Fate> {
        if self.is_troubled(time.clone()) {
            return Some(Fate::Unknown);
        }
        self.is_stopping(node, time).then_some(Fate::Refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_excuses_only_its_own_node_and_a_fault_only_the_listed_errors() {
        let excuses = Excuses { trouble: 50..60, stops: vec![(1, 10..20)], ..Excuses::default() };
        assert_eq!([0, 1].map(|node| excuses.allow_error(node, 12..13, "TRYAGAIN later")), [false, true]);
        assert_eq!([0, 1].map(|node| excuses.allow_close(node, 12..13)), [None, Some(Fate::Refused)]);
        assert_eq!(["UNKNOWN x", "ERR x", "OOM x"].map(|it| excuses.allow_error(0, 45..55, it)), [true, false, false]);
        assert!(!excuses.allow_error(0, 60..61, "UNKNOWN x"));
    }

    #[test]
    fn a_flush_excuses_only_the_reading_that_it_ends() {
        let excuses = Excuses { flushes: [(1, 10..20)].into(), ..Excuses::default() };
        let ended = "TRYAGAIN the keys were flushed or replaced meanwhile";
        assert_eq!([5..15, 21..30].map(|time| excuses.allow_error(0, time, ended)), [true, false]);
        assert!(!excuses.allow_error(0, 5..15, "TRYAGAIN later"));
    }
}
