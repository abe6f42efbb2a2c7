//! The observations of clients: operations by node and outcome, their latencies, and contradictions.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use super::ledger::{Contradiction, WriteEnding};
use crate::figures::latency::Latencies;
use crate::servers::link::ServerAnswer;

/// Most contradictions that are described in detail.
const TOLD: usize = 20;
/// If an operation at a node that was set aside took at least this long, it waited while the node was paused. The
/// pause begins a moment after setting the node aside.
const HELD: Duration = Duration::from_millis(150);

/// Operations at one node, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(super) struct OperationCounts {
    pub(super) writes: u64,
    pub(super) deletes: u64,
    pub(super) reads: u64,
    pub(super) increments: u64,
    pub(super) refused: u64,
    pub(super) unknown: u64,
    /// The connection ended, or no reply came for longer than any operation may take.
    pub(super) cut: u64,
    /// Refused connections. No operation began on them.
    pub(super) unreached: u64,
    /// How many of all these operations were on shared keys: successful ones, and others.
    pub(super) shared: [u64; 2],
}

impl OperationCounts {
    pub(super) fn done(&self) -> u64 {
        self.writes + self.deletes + self.reads + self.increments
    }

    /// Acknowledged operations that are no reads.
    pub(super) fn written(&self) -> u64 {
        self.done() - self.reads
    }

    /// Operations on the clients' own keys. Only these are spread evenly over the shards.
    pub(super) fn sample(&self) -> u64 {
        (self.done() + self.refused + self.unknown + self.cut).saturating_sub(self.shared[0] + self.shared[1])
    }

    /// The share of successful operations among those; 0 if there were none.
    pub(super) fn share(&self) -> f64 {
        self.done().saturating_sub(self.shared[0]) as f64 / self.sample().max(1) as f64
    }

    pub(super) fn add(&mut self, other: &OperationCounts) {
        self.writes += other.writes;
        self.deletes += other.deletes;
        self.reads += other.reads;
        self.increments += other.increments;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.cut += other.cut;
        self.unreached += other.unreached;
        self.shared = [0, 1].map(|at| self.shared[at] + other.shared[at]);
    }
}

/// Outcomes of operations that waited for a paused node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub(super) struct HeldOperations {
    pub(super) done: u64,
    pub(super) refused: u64,
    pub(super) unknown: u64,
}

/// All observations of clients in a period.
#[derive(Clone, Debug, Default)]
pub(super) struct Observations {
    /// By node.
    pub(super) counts: Vec<OperationCounts>,
    /// Errors by their first word.
    pub(super) errors: BTreeMap<String, u64>,
    /// An example of each error.
    pub(super) examples: BTreeMap<String, String>,
    /// Latencies of all operations, with any outcome, at nodes that were not paused.
    pub(super) took: Latencies,
    /// Outcomes of operations that waited for a paused node. They are also included in the other counts, but not
    /// in `took`.
    pub(super) held: HeldOperations,
    /// The longest time for which a key was not served although it had to be: for plain requests, and for those
    /// that depend on the value that they find.
    pub(super) unserved: [Duration; 2],
    /// For the same two kinds, the longest time from the start of a request's first attempt to the end of its last.
    /// Unlike `took` it includes repetitions after errors, and unlike `unserved` the attempt that succeeds.
    pub(super) until_success: [Duration; 2],
    /// Reads that contradict an acknowledged or refused write, by kind.
    pub(super) lost: u64,
    pub(super) resurrected: u64,
    pub(super) unmade: u64,
    /// Replies of counters that contradict acknowledged increments.
    pub(super) miscounted: u64,
    /// Number of cold keys whose writes are all done, and number of all cold keys. Only set at the end.
    pub(super) cold: (u64, u64),
    /// Some of the contradictions, as text.
    pub(super) told: Vec<String>,
}

impl Observations {
    pub(super) fn new(nodes: usize) -> Observations {
        Observations { counts: vec![OperationCounts::default(); nodes], ..Observations::default() }
    }

    /// The sum over all nodes.
    pub(super) fn total(&self) -> OperationCounts {
        self.without(&[])
    }

    /// The sum over all nodes except these.
    pub(super) fn without(&self, nodes: &[usize]) -> OperationCounts {
        let mut total = OperationCounts::default();
        self.counts.iter().enumerate().filter(|(at, _)| !nodes.contains(at)).for_each(|(_, counts)| total.add(counts));
        total
    }

    /// Seconds of the longest operation.
    pub(super) fn longest(&self) -> f64 {
        self.took.max_us() / 1e6
    }

    /// Whether there was no contradiction.
    pub(super) fn is_clean(&self) -> bool {
        self.lost + self.resurrected + self.unmade + self.miscounted == 0
    }

    pub(super) fn add(&mut self, other: &Observations) {
        self.counts.resize(self.counts.len().max(other.counts.len()), OperationCounts::default());
        self.counts.iter_mut().zip(&other.counts).for_each(|(mine, theirs)| mine.add(theirs));
        other.errors.iter().for_each(|(kind, count)| *self.errors.entry(kind.clone()).or_default() += count);
        for (kind, example) in &other.examples {
            self.examples.entry(kind.clone()).or_insert_with(|| example.clone());
        }
        self.took.add(&other.took);
        self.held.done += other.held.done;
        self.held.refused += other.held.refused;
        self.held.unknown += other.held.unknown;
        self.unserved = [0, 1].map(|class| self.unserved[class].max(other.unserved[class]));
        self.until_success = [0, 1].map(|class| self.until_success[class].max(other.until_success[class]));
        self.lost += other.lost;
        self.resurrected += other.resurrected;
        self.unmade += other.unmade;
        self.miscounted += other.miscounted;
        self.cold = (self.cold.0 + other.cold.0, self.cold.1 + other.cold.1);
        let room = TOLD.saturating_sub(self.told.len());
        self.told.extend(other.told.iter().take(room).cloned());
    }

    pub(super) fn error(&mut self, text: &str) {
        let kind = text.split_whitespace().next().unwrap_or("?").to_owned();
        self.examples.entry(kind.clone()).or_insert_with(|| text.to_owned());
        *self.errors.entry(kind).or_default() += 1;
    }

    pub(super) fn contradicted(&mut self, what: Contradiction, told: impl FnOnce() -> String) {
        match what {
            Contradiction::Lost => self.lost += 1,
            Contradiction::Resurrected => self.resurrected += 1,
            Contradiction::Unmade => self.unmade += 1,
        }
        self.tell(|| format!("{what:?}: {}", told()));
    }

    pub(super) fn miscounts(&mut self, what: Contradiction, told: impl FnOnce() -> String) {
        self.miscounted += 1;
        self.tell(|| format!("{what:?} increment: {}", told()));
    }

    /// Records how long a key has not been served. `depends`: the operation depends on the value that it finds.
    pub(super) fn unserved(&mut self, time: Duration, depends: bool) {
        let longest = &mut self.unserved[usize::from(depends)];
        *longest = time.max(*longest);
    }

    /// Records how long a request has taken so far, with all its attempts.
    pub(super) fn attempted(&mut self, time: Duration, depends: bool) {
        let longest = &mut self.until_success[usize::from(depends)];
        *longest = time.max(*longest);
    }

    fn tell(&mut self, told: impl FnOnce() -> String) {
        if self.told.len() < TOLD {
            self.told.push(told());
        }
    }

    /// Counts an operation and returns its outcome. `held`: its node was set aside meanwhile.
    pub(super) fn ended(
        &mut self,
        node: usize,
        took: Duration,
        held: bool,
        answer: &io::Result<ServerAnswer>,
    ) -> WriteEnding {
        if !held {
            self.took.record(took.as_nanos() as u64, 1);
        }
        let ending = self.ending(node, answer);
        if held && took >= HELD {
            *match ending {
                WriteEnding::Acknowledged => &mut self.held.done,
                WriteEnding::Refused => &mut self.held.refused,
                WriteEnding::Unknown => &mut self.held.unknown,
            } += 1;
        }
        ending
    }

    fn ending(&mut self, node: usize, answer: &io::Result<ServerAnswer>) -> WriteEnding {
        match answer {
            Ok(ServerAnswer::Error(text)) => {
                let is_unknown = text.starts_with("UNKNOWN");
                let counts = &mut self.counts[node];
                *if is_unknown { &mut counts.unknown } else { &mut counts.refused } += 1;
                self.error(text);
                if is_unknown { WriteEnding::Unknown } else { WriteEnding::Refused }
            }
            Ok(_) => WriteEnding::Acknowledged,
            Err(error) => {
                self.counts[node].cut += 1;
                let silent = matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut);
                self.error(if silent { "(silence)" } else { "(disconnected)" });
                WriteEnding::Unknown
            }
        }
    }

    /// A summary, on one line.
    pub(super) fn in_words(&self) -> String {
        let OperationCounts { writes, deletes, reads, increments, .. } = self.total();
        let errors = self.errors_in_words();
        format!("{writes} writes, {deletes} deletions, {reads} reads, {increments} increments; errors: {errors}")
    }

    /// `CLUSTERDOWN 12, UNKNOWN 3`.
    pub(super) fn errors_in_words(&self) -> String {
        let words: Vec<String> = self.errors.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        if words.is_empty() { "none".into() } else { words.join(", ") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_of_what_was_done_leaves_a_node_out() {
        let mut seen = Observations::new(2);
        seen.counts[0] =
            OperationCounts { reads: 15, refused: 2, unknown: 2, cut: 1, unreached: 4, ..OperationCounts::default() };
        seen.counts[1] = OperationCounts { writes: 10, refused: 10, unreached: 1, ..OperationCounts::default() };
        assert_eq!(seen.without(&[1]).share(), 0.75);
        assert_eq!(seen.without(&[0]).unreached, 1);
        assert_eq!(seen.without(&[0, 1]).share(), 0.0);
        assert_eq!(seen.total().share(), 0.625);
        assert_eq!(OperationCounts::default().share(), 0.0);
        seen.counts[0].shared = [3, 1];
        assert_eq!(seen.without(&[1]).share(), 0.75);
        seen.counts[1].shared = [0, 10];
        assert_eq!(seen.without(&[0]).share(), 1.0, "a few shared keys say nothing about all shards");
    }

    #[test]
    fn what_waited_for_a_node_that_stood_still_is_told_apart() {
        let mut seen = Observations::new(1);
        let ended = |seen: &mut Observations, held, answer| seen.ended(0, Duration::from_secs(9), held, &answer);
        assert_eq!(ended(&mut seen, true, Ok(ServerAnswer::Done)), WriteEnding::Acknowledged);
        assert_eq!(ended(&mut seen, true, Ok(ServerAnswer::Error("TIMEOUT no answer".into()))), WriteEnding::Refused);
        assert_eq!(ended(&mut seen, true, Ok(ServerAnswer::Error("UNKNOWN outcome".into()))), WriteEnding::Unknown);
        assert_eq!(ended(&mut seen, true, Err(io::ErrorKind::UnexpectedEof.into())), WriteEnding::Unknown);
        let early = seen.ended(0, Duration::from_millis(10), true, &Ok(ServerAnswer::Done));
        assert_eq!(early, WriteEnding::Acknowledged);
        assert_eq!(
            seen.held,
            HeldOperations { done: 1, refused: 1, unknown: 2 },
            "not what was over before it stood still"
        );
        assert_eq!((seen.counts[0].refused, seen.counts[0].unknown, seen.counts[0].cut), (1, 1, 1));
        assert_eq!(seen.longest(), 0.0);
        ended(&mut seen, false, Ok(ServerAnswer::Done));
        let mut all = Observations::new(1);
        all.add(&seen);
        all.add(&seen);
        assert_eq!(all.held, HeldOperations { done: 2, refused: 2, unknown: 4 });
        assert!(all.longest() >= 8.9);
    }

    #[test]
    fn errors_are_counted_by_their_first_word() {
        let mut seen = Observations::new(2);
        seen.error("CLUSTERDOWN too few");
        seen.error("CLUSTERDOWN too few of others");
        let mut all = Observations::new(2);
        all.add(&seen);
        all.add(&seen);
        assert_eq!(all.errors_in_words(), "CLUSTERDOWN 4");
        assert_eq!(all.examples["CLUSTERDOWN"], "CLUSTERDOWN too few");
        assert!(all.is_clean());
    }
}
