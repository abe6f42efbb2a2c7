//! The events of a run: a hash for comparing runs, and a drawing for reading them.

use std::collections::VecDeque;
use std::fmt::Write;

/// Width of a node's column.
const COLUMN: usize = 22;

#[derive(Debug, Default)]
pub struct Trace {
    hash: u64,
    /// Events hashed.
    pub events: u64,
    entries: VecDeque<(u64, usize, String)>,
    is_kept: bool,
    only: Option<u16>,
    shown: usize,
    until: u64,
}

impl Trace {
    /// A trace that only hashes events.
    pub fn new() -> Trace {
        Trace::default()
    }

    /// A trace that records the last `shown` events up to `until`, only those of one shard if `only` is set.
    pub fn kept(until: u64, only: Option<u16>, shown: usize) -> Trace {
        Trace { is_kept: true, until, only, shown, ..Trace::default() }
    }

    /// Adds an event to the hash.
    pub fn hash(&mut self, words: &[u64]) {
        self.events += 1;
        for word in words {
            let mixed = (self.hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            self.hash = mixed ^ mixed >> 29;
        }
    }

    /// The hash. Equal runs have the same one.
    pub fn sum(&self) -> u64 {
        self.hash
    }

    /// Records an event for the drawing.
    pub fn note(&mut self, at: u64, node: usize, shard: Option<u16>, text: impl FnOnce() -> String) {
        if !self.is_kept || at > self.until || self.only.is_some() && shard.is_some() && shard != self.only {
            return;
        }
        if self.entries.len() >= self.shown {
            self.entries.pop_front();
        }
        self.entries.push_back((at, node, text()));
    }

    /// The only shard that is drawn, if it is limited to one.
    pub fn only(&self) -> Option<u16> {
        self.only
    }

    /// A drawing with a line per event and a column per node. Time runs downwards.
    pub fn drawing(&self) -> String {
        let nodes =
            self.entries.iter().filter(|(_, node, _)| *node < 100).map(|(_, node, _)| node + 1).max().unwrap_or(0);
        let mut text = String::from("      time ms");
        for node in 0..nodes {
            let _ = write!(text, " | {:<COLUMN$}", format!("node {node}"));
        }
        text.push('\n');
        for (at, node, what) in &self.entries {
            let _ = write!(text, "{:>9}.{:03}", at / 1000, at % 1000);
            if *node >= nodes {
                let _ = writeln!(text, " | {what}");
                continue;
            }
            let _ = write!(text, "{}", format!(" | {:COLUMN$}", "").repeat(*node));
            let _ = writeln!(text, " | {what}");
        }
        text
    }
}
