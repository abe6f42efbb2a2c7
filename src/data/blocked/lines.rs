//! The calls that wait at the keys of one core, and whose turn it is. Pure.
//!
//! Calls that compete for the same elements stand in one *line*, in the order of their arrival. A change of the key
//! opens the line, and an attempt that finds nothing closes it. So a change costs at most one round of vain attempts,
//! however long the line is, and nothing is tried until the driver tells of a change.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::command::blocking::AwaitedElements;
use gridkv_engine::hash::KeyHash;

use super::call::BlockedCall;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct LineName {
    hash: KeyHash,
    /// A call that competes with nobody has a line for itself: its ticket, and the number of the key.
    reader: Option<(u64, usize)>,
    /// With the idle time of the entries that its calls claim. `None` only in the bound of a search.
    elements: Option<(Arc<[u8]>, AwaitedElements, Option<Millis>)>,
}

impl LineName {
    fn of(call: &BlockedCall, key: usize) -> LineName {
        let reader = (call.command.awaits == AwaitedElements::Entries).then_some((call.ticket, key));
        let elements = Some((call.command.keys()[key].clone(), call.command.awaits.clone(), call.command.min_idle_ms));
        LineName { hash: call.hashes[key], reader, elements }
    }

    fn before(hash: KeyHash) -> LineName {
        LineName { hash, reader: None, elements: None }
    }
}

#[derive(Default)]
struct WaitingLine {
    /// By ticket, each with the number that the key has in it. Never empty.
    calls: BTreeMap<u64, (Arc<BlockedCall>, usize)>,
    /// Changes so far, and how many of them a vain attempt has seen. The line is open while they differ.
    changes: u64,
    exhausted: u64,
    /// Turns that have not ended.
    turns: usize,
    is_due: bool,
}

/// The right of a call to one attempt at one of its keys.
#[derive(Clone, Copy)]
pub(crate) struct LineTurn {
    pub(crate) key: usize,
    changes: u64,
}

#[derive(Default)]
pub(crate) struct WaitingLines {
    lines: BTreeMap<LineName, WaitingLine>,
    /// Lines in which a call may get a turn.
    due: VecDeque<LineName>,
}

impl WaitingLines {
    pub(crate) fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.due.is_empty()
    }

    pub(crate) fn is_due(&self) -> bool {
        !self.due.is_empty()
    }

    fn has(&self, hash: KeyHash) -> bool {
        self.lines.range(LineName::before(hash)..).next().is_some_and(|(name, _)| name.hash == hash)
    }

    /// Whether a call at that hash claims entries when they have been idle for some time.
    pub(crate) fn awaits_idle_entries(&self, hash: KeyHash) -> bool {
        let names = self.lines.range(LineName::before(hash)..).map(|(name, _)| name);
        names.take_while(|name| name.hash == hash).any(|name| matches!(name.elements, Some((.., Some(_)))))
    }

    /// Returns whether it is the first call at that hash.
    pub(crate) fn join(&mut self, call: &Arc<BlockedCall>, key: usize) -> bool {
        let is_first = !self.has(call.hashes[key]);
        self.lines.entry(LineName::of(call, key)).or_default().calls.insert(call.ticket, (call.clone(), key));
        is_first
    }

    /// Returns whether it was the last call at that hash.
    pub(crate) fn leave(&mut self, call: &BlockedCall, key: usize) -> bool {
        let name = LineName::of(call, key);
        let Some(line) = self.lines.get_mut(&name) else { return false };
        line.calls.remove(&call.ticket);
        if line.calls.is_empty() {
            self.lines.remove(&name);
        }
        !self.has(name.hash)
    }

    pub(crate) fn on_change(&mut self, hash: KeyHash) {
        for (name, line) in self.lines.range_mut(LineName::before(hash)..).take_while(|(name, _)| name.hash == hash) {
            line.changes += 1;
            self.due.extend((!std::mem::replace(&mut line.is_due, true)).then(|| name.clone()));
        }
    }

    /// A call of this line may be free for a turn.
    pub(crate) fn look(&mut self, call: &BlockedCall, key: usize) {
        let name = LineName::of(call, key);
        if self.lines.get_mut(&name).is_some_and(|line| !std::mem::replace(&mut line.is_due, true)) {
            self.due.push_back(name);
        }
    }

    /// Claims the next call that should make an attempt. `supply` says how many a key may serve.
    pub(crate) fn next_turn(
        &mut self,
        mut supply: impl FnMut(&BlockedCall, usize) -> usize,
    ) -> Option<(Arc<BlockedCall>, LineTurn)> {
        loop {
            if let Some(line) = self.lines.get_mut(self.due.front()?) {
                if line.changes > line.exhausted
                    && line.calls.values().next().is_some_and(|(call, key)| supply(call, *key) > line.turns)
                    && let Some((call, key)) = line.calls.values().find(|(call, _)| call.claim())
                {
                    line.turns += 1;
                    return Some((call.clone(), LineTurn { key: *key, changes: line.changes }));
                }
                line.is_due = false;
            }
            self.due.pop_front();
        }
    }

    pub(crate) fn end_turn(&mut self, call: &BlockedCall, turn: LineTurn, was_vain: bool) {
        let line = self.lines.get_mut(&LineName::of(call, turn.key)).expect("a claimed call stays in its lines");
        line.turns -= 1;
        if was_vain {
            line.exhausted = line.exhausted.max(turn.changes);
        }
        self.look(call, turn.key);
    }

    /// Ends the turn of a call that has its reply. The last call of a line stays until it [leaves](Self::leave).
    pub(crate) fn end_last_turn(&mut self, call: &BlockedCall, turn: LineTurn) {
        self.end_turn(call, turn, false);
        if let Some(line) = self.lines.get_mut(&LineName::of(call, turn.key)).filter(|line| line.calls.len() > 1) {
            line.calls.remove(&call.ticket);
        }
    }
}

#[cfg(debug_assertions)]
impl WaitingLines {
    /// Whether one of the first calls is known to its line alone, so that nobody will take it out.
    pub(crate) fn has_orphan(&self) -> bool {
        const MOST_CHECKED: usize = 64;
        let mut calls = self.lines.values().flat_map(|line| line.calls.values()).take(MOST_CHECKED);
        let has_orphan = calls.any(|(call, _)| Arc::strong_count(call) == 1);
        // The caller then sees all that the last other holder has seen.
        std::sync::atomic::fence(std::sync::atomic::Ordering::Acquire);
        has_orphan
    }
}
