//! Whether a single copy of a shard, running one request after the other, explains what clients were told.
//!
//! No search is needed: each run knows the change that it follows. The runs that clients have heard of, and all that
//! these follow, must form one *chain*. Only a `Clear` may break it.
//!
//! ```text
//!   gap ─ 3 ─ 4 ─ 9 ─ gap ─ 12 ─ 15 ─ gap        a gap: the shard is empty
//!              └─ 7                              undone: no client may have heard of run 7
//! ```
//!
//! The chain and the reads between its links are the only order that is possible. The shard is linearizable if each
//! run in it finds what the one before has left, and if the order agrees with the times of the clients. A key with an
//! expiry may vanish at any place. If a shard has lost all whole copies, the next run finds its
//! [remains](super::history::ShardRemains) instead.
//!
//! Not here: what a command should answer. The store's own tests check that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use gridkv_cluster::log::{MOST_AGE_MS, RequestKind};
use gridkv_cluster::quorum::{Level, Quorums};

use super::history::{CommandRun, LogCommand, LogHistory, LogOp, RunNo, ShardContents, Told};
use crate::history::{Rule, Violation};
use crate::options::MOST_KEYS;

#[cfg(test)]
mod tests;

/// What the map says about a shard when the world ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardFate {
    /// The world came to rest with the primary of this term. It must have all writes that it has answered early.
    Rests(u64),
    /// Only answers before this time count: the map has counted a loss, or the world has ended.
    JudgedUntil(u64),
}

/// A place in the chain at which the shard may be empty.
#[derive(Debug)]
struct Gap {
    /// The number of changes before it.
    at: usize,
    /// The times between which it must lie.
    from: u64,
    until: u64,
    /// The earliest time at which the shard can have been emptied there; `None` if no `Clear` fits.
    emptied: Option<u64>,
}

/// A run in the order, with the time by which it has taken effect.
#[derive(Clone, Copy)]
struct Placed {
    run: RunNo,
    call: u64,
    end: u64,
}

struct ShardJudge<'a> {
    history: &'a LogHistory,
    quorums: Quorums,
    shard: u16,
    /// The requests of the shard, by number, with what counts of their answers.
    ops: BTreeMap<usize, LogOp>,
    chain: Vec<RunNo>,
    /// For each request with a run in the chain, its place there.
    places: BTreeMap<usize, usize>,
}

/// Checks the history of one shard.
///
/// # Errors
/// The first promise that was found broken.
pub fn check(history: &LogHistory, quorums: Quorums, shard: u16, fate: ShardFate) -> Result<(), Violation> {
    let ops = answers(history, shard, fate);
    let mut judge = ShardJudge { history, quorums, shard, ops, chain: Vec::new(), places: BTreeMap::new() };
    judge.check_remains()?;
    judge.find_chain(fate)?;
    judge.check_requests()?;
    judge.check_watches()?;
    let order = judge.order();
    judge.check_order(&order)?;
    let mut gaps = judge.gaps(&order);
    let clears = judge.place_clears(&mut gaps)?;
    judge.check_weak_reads(&gaps, &clears)?;
    if history.has_leases { judge.check_reads_of_keys() } else { Ok(()) }
}

/// The requests of a shard. One without an answer has no end, and a lost reply is that of the only run.
fn answers(history: &LogHistory, shard: u16, fate: ShardFate) -> BTreeMap<usize, LogOp> {
    let answer = |(number, op): (usize, &LogOp)| {
        let told = match op.told {
            _ if matches!(fate, ShardFate::JudgedUntil(until) if op.end >= until) => Told::Nothing,
            Told::Done if op.command != LogCommand::Clear => {
                let mut runs = history.runs.iter().zip(1..).filter(|(run, _)| run.op == number);
                match (runs.next(), runs.next()) {
                    (Some((run, no)), None) if !run.may_be_refused => Told::Reply(no),
                    _ => Told::Done,
                }
            }
            told => told,
        };
        // It is linearizable for its own keys only, so it is checked with the weak reads, against all their writes.
        let level = if matches!(told, Told::Reply(run) if history.run(run).is_passing) { Level::One } else { op.level };
        (number, LogOp { told, level, end: if told == Told::Nothing { u64::MAX } else { op.end }, ..*op })
    };
    history.ops.iter().enumerate().filter(|(_, op)| op.shard == shard).map(answer).collect()
}

impl ShardJudge<'_> {
    fn broken<T>(&self, rule: Rule, at: u64, what: String) -> Result<T, Violation> {
        let shard = self.shard;
        Err(Violation { rule, what: format!("shard {shard}: {what}"), at, key: Some((shard.into(), false)) })
    }

    /// The requests with a reply, and the runs that gave it.
    fn replies(&self) -> impl Iterator<Item = (&LogOp, RunNo)> {
        self.ops.values().filter_map(|op| if let Told::Reply(run) = op.told { Some((op, run)) } else { None })
    }

    fn op_of(&self, run: RunNo) -> &LogOp {
        &self.ops[&self.history.run(run).op]
    }

    /// A time after a run, for the drawing of a report.
    fn after(&self, run: RunNo) -> u64 {
        self.history.ops[self.history.run(run).op].end
    }

    /// Each entry that remains after a loss is one that a run has left.
    fn check_remains(&self) -> Result<(), Violation> {
        for remains in self.history.remains.iter().filter(|remains| remains.shard == self.shard) {
            let runs = || self.history.runs[..remains.runs].iter().filter(|run| self.ops.contains_key(&run.op));
            for (key, &entry) in remains.contents.entries.iter().enumerate() {
                if entry != 0 && runs().all(|run| run.after.entries[key] != entry) {
                    let what = format!("after a loss, key {key} remains as it never was");
                    return self.broken(Rule::Committed, remains.at, what);
                }
            }
        }
        Ok(())
    }

    fn find_chain(&mut self, fate: ShardFate) -> Result<(), Violation> {
        let history = self.history;
        // For each change, the run whose reply rests on it.
        let mut heard: BTreeMap<RunNo, RunNo> = BTreeMap::new();
        for (op, witness) in self.replies() {
            let is_early = op.command.kind() == RequestKind::Blind && op.is_weak(self.quorums);
            let counts = |at: &u64| !matches!(fate, ShardFate::JudgedUntil(until) if *at >= until);
            let is_confirmed = history.confirmed.get(&history.run(witness).op).is_some_and(counts);
            if is_early && !is_confirmed && fate != ShardFate::Rests(history.run(witness).term) {
                continue;
            }
            let mut change = history.run(witness).after.last_change;
            if op.command.kind() == RequestKind::Read && op.is_weak(self.quorums) {
                // It does not wait for changes of keys that it does not name.
                let is_seen = |no: &RunNo| history.runs.get(no - 1).is_none_or(|run| run.has_changed(op.named_keys()));
                change = history.lineage(change).find(is_seen).unwrap_or(0);
            }
            while change != 0 && !heard.contains_key(&change) {
                let run = history.runs.get(change - 1).filter(|run| run.is_change() && self.ops.contains_key(&run.op));
                let Some(run) = run else {
                    let what = format!("{} rests on a value that nobody wrote", history.describe(witness));
                    return self.broken(Rule::Linearizable, op.end, what);
                };
                heard.insert(change, witness);
                change = run.before.last_change;
            }
        }
        self.chain = heard.keys().copied().collect();
        for pair in self.chain.windows(2) {
            if ![0, pair[0]].contains(&history.run(pair[1]).before.last_change) {
                let [lost, next] = [pair[0], pair[1]].map(|run| history.describe(run));
                let [witness, other] = [pair[0], pair[1]].map(|run| history.describe(heard[&run]));
                let what =
                    format!("{lost} is missing in {next}; the first was seen by {witness}, the second by {other}");
                return self.broken(Rule::Durability, self.after(pair[1]).max(self.after(heard[&pair[0]])), what);
            }
        }
        Ok(())
    }

    /// Each request takes effect at most once, as its client was told, and in the order of its origin.
    fn check_requests(&mut self) -> Result<(), Violation> {
        let mut last_of_origin = BTreeMap::new();
        for (place, &run) in self.chain.iter().enumerate() {
            let (number, op) = (self.history.run(run).op, self.op_of(run));
            let broken = |rule, what: String| {
                self.broken(rule, self.after(run), format!("{} took effect, {what}", self.history.describe(run)))
            };
            if let Some(&first) = self.places.get(&number) {
                return broken(Rule::ExactlyOnce, format!("and so did its run {}", self.chain[first]));
            }
            match op.told {
                Told::Failed => return broken(Rule::FailedNeverSeen, "although it failed".into()),
                Told::Reply(other) if other != run && !op.is_weak(self.quorums) => {
                    return broken(Rule::ExactlyOnce, "but another run has answered".into());
                }
                _ => {}
            }
            if let Some(later) = last_of_origin.insert(op.origin, number).filter(|&last| last > number) {
                return broken(Rule::WriteOrder, format!("but after {later} {}", self.ops[&later]));
            }
            self.places.insert(number, place);
        }
        Ok(())
    }

    /// A transaction runs only if nothing has written its key since the `WATCH`.
    fn check_watches(&self) -> Result<(), Violation> {
        for (place, &run) in self.chain.iter().enumerate().filter(|(_, run)| self.history.run(**run).is_watch_intact) {
            let LogOp { command: LogCommand::Watched(watch), keys: [key, _], .. } = *self.op_of(run) else { continue };
            let seen = self.history.run(watch).before.last_change;
            // An empty shard does not say where in the chain it was watched, but it was before all that ran later.
            let since = self.chain[..place].iter().rev().take_while(|&&run| run > if seen == 0 { watch } else { seen });
            if let Some(&missed) = since.clone().find(|&&run| self.history.run(run).has_changed(1 << key)) {
                let [exec, missed] = [run, missed].map(|run| self.history.describe(run));
                return self.broken(
                    Rule::Linearizable,
                    self.after(run),
                    format!("the WATCH of {exec} missed {missed}"),
                );
            }
        }
        Ok(())
    }

    /// The replies of runs that changed nothing and must be linearizable.
    fn strong_reads(&self) -> impl Iterator<Item = Placed> {
        let replies =
            self.replies().filter(|(op, run)| !op.is_weak(self.quorums) && !self.history.run(*run).is_change());
        replies.map(|(op, run)| Placed { run, call: op.call, end: op.end })
    }

    /// The chain, with the reads after the changes that they saw. Reads of the empty shard are left out.
    fn order(&self) -> Vec<Placed> {
        let changes = self.chain.iter().map(|&run| {
            let op = self.op_of(run);
            let is_answered = op.told == Told::Reply(run) || op.told == Told::Done;
            Placed { run, call: op.call, end: if is_answered { op.end } else { u64::MAX } }
        });
        let reads = self.strong_reads().filter(|read| self.history.run(read.run).after.last_change != 0);
        let mut order: Vec<Placed> = changes.chain(reads).collect();
        // Between two changes, keys only expire.
        order.sort_by_cached_key(|placed| {
            let run = self.history.run(placed.run);
            (run.after.last_change, !run.is_change(), Reverse(run.before.count()), placed.call)
        });
        order
    }

    fn check_order(&self, order: &[Placed]) -> Result<(), Violation> {
        let (mut held, mut latest, mut previous) = (ShardContents::default(), None::<Placed>, 0);
        for placed in order {
            let run = self.history.run(placed.run);
            if run.before.last_change == 0 {
                held = ShardContents::default();
            }
            if let Some(key) = held.unexplained(&run.before)
                && !self.history.finds_remains(previous, placed.run)
            {
                let [this, previous] = [placed.run, previous].map(|run| self.history.describe(run));
                let what = format!("{this} does not find key {key} as it was left by {previous}");
                return self.broken(Rule::Linearizable, self.after(placed.run), what);
            }
            if let Some(latest) = latest.filter(|latest| latest.call > placed.end) {
                let [stale, missed] = [latest.run, placed.run].map(|run| self.history.describe(run));
                let what = format!("{stale} shows an earlier state than {missed}, which had ended");
                return self.broken(Rule::Linearizable, self.after(latest.run), what);
            }
            latest = latest.filter(|latest| latest.call >= placed.call).or(Some(*placed));
            (held, previous) = (run.after, placed.run);
        }
        Ok(())
    }

    /// The start of the chain, its breaks, and its end.
    fn gaps(&self, order: &[Placed]) -> Vec<Gap> {
        let (mut gaps, mut at, mut from) = (Vec::<Gap>::new(), 0, 0);
        for placed in order {
            let run = self.history.run(placed.run);
            if run.before.last_change == 0 {
                gaps.push(Gap { at, from, until: u64::MAX, emptied: None });
            }
            gaps.iter_mut().for_each(|gap| gap.until = gap.until.min(placed.end));
            (at, from) = (at + usize::from(run.is_change()), from.max(placed.call));
        }
        gaps.push(Gap { at, from, until: u64::MAX, emptied: None });
        gaps[0].emptied = Some(0);
        gaps
    }

    /// The first and the last gap in which a `Clear` can have taken effect.
    fn gaps_of(&self, gaps: &[Gap], number: usize) -> Option<(usize, usize)> {
        let clear = &self.ops[&number];
        let is_own = |(number, _): &(&usize, &usize)| self.ops[number].origin == clear.origin;
        let after = self.places.range(..number).rev().find(is_own).map_or(0, |(_, place)| place + 1);
        let before = self.places.range(number..).find(is_own).map_or(usize::MAX, |(_, place)| *place);
        let fits = |gap: &Gap| gap.from <= clear.end && clear.call <= gap.until && (after..=before).contains(&gap.at);
        Some((gaps.iter().position(fits)?, gaps.iter().rposition(fits)?))
    }

    /// Every `Clear` that was done, and every read of the empty shard, needs a gap. Every break needs its own `Clear`.
    /// Returns the first gap of each one that was done.
    fn place_clears(&self, gaps: &mut [Gap]) -> Result<Vec<(&LogOp, usize)>, Violation> {
        let (mut unused, mut done) = (BTreeSet::new(), Vec::new());
        for (&number, op) in
            self.ops.iter().filter(|(_, op)| op.command == LogCommand::Clear && op.told != Told::Failed)
        {
            let Some((first, last)) = self.gaps_of(gaps, number) else {
                if op.told == Told::Done {
                    return self.broken(Rule::Linearizable, op.end, format!("{number} {op} has not emptied it"));
                }
                continue;
            };
            for gap in &mut gaps[first..=last] {
                gap.emptied = Some(gap.emptied.map_or(op.call, |emptied| emptied.min(op.call)));
            }
            unused.insert((last, first, number));
            done.extend((op.told == Told::Done).then_some((op, first)));
        }
        let mut breaks = gaps.len().saturating_sub(2);
        for read in self.strong_reads().filter(|read| self.history.run(read.run).after.last_change == 0) {
            let fits = |gap: &Gap| gap.emptied.is_some_and(|at| at.max(gap.from) <= read.end) && read.call <= gap.until;
            let is_explained =
                self.history.run(read.run).before.count() == 0 || self.history.finds_remains(0, read.run);
            match gaps.iter().position(fits).filter(|_| is_explained) {
                Some(gap) => breaks = breaks.max(gap),
                None => {
                    let what = format!("{} misses what was written", self.history.describe(read.run));
                    return self.broken(Rule::Durability, read.end, what);
                }
            }
        }
        // The `Clear` whose last chance comes first is the best choice.
        for (index, gap) in gaps.iter().enumerate().skip(1).take(breaks) {
            let Some(clear) = unused.iter().copied().find(|&(last, first, _)| (first..=last).contains(&index)) else {
                let lost = self.history.describe(self.chain[gap.at - 1]);
                let at = self.after(self.chain[gap.at.min(self.chain.len() - 1)]);
                return self.broken(Rule::Durability, at, format!("it was empty after {lost}, without a Clear"));
            };
            unused.remove(&clear);
        }
        Ok(done)
    }

    /// No linearizable read shows an earlier state of a key than one that had ended, even if it passes other keys.
    fn check_reads_of_keys(&self) -> Result<(), Violation> {
        let is_judged = |op: &LogOp| op.command.kind() == RequestKind::Read && !op.is_weak(self.quorums);
        let reads = Vec::from_iter(self.replies().filter(|it| is_judged(&self.history.ops[self.history.run(it.1).op])));
        for key in 0..MOST_KEYS - 1 {
            let changes = Vec::from_iter(self.chain.iter().filter(|&&run| self.history.run(run).has_changed(1 << key)));
            // The number of its changes, and whether it has expired since. An empty shard does not tell.
            let state = |run: RunNo| {
                let seen = &self.history.run(run).before;
                let last = self.history.lineage(seen.last_change).find(|run| self.chain.binary_search(run).is_ok())?;
                Some((changes.partition_point(|&&change| change <= last), seen.entries[key] == 0))
            };
            let named = reads.iter().filter(|(op, _)| op.named_keys() >> key & 1 == 1);
            let by_call = Vec::from_iter(named.filter_map(|&(op, run)| Some((op, (state(run)?, run)))));
            let mut by_end = by_call.clone();
            by_end.sort_by_key(|(op, _)| op.end);
            let (mut ended, mut floor) = (by_end.into_iter().peekable(), ((0, false), 0));
            for (op, (state, run)) in by_call {
                while let Some((_, seen)) = ended.next_if(|(earlier, _)| earlier.end < op.call) {
                    floor = floor.max(seen);
                }
                if state < floor.0 {
                    let [stale, missed] = [run, floor.1].map(|run| self.history.describe(run));
                    let what = format!("{stale} shows an earlier state of key {key} than {missed}, which had ended");
                    return self.broken(Rule::Linearizable, op.end, what);
                }
            }
        }
        Ok(())
    }

    /// A read that may be old shows a state of the chain. It misses no finished write of its origin, and none at level
    /// `all`, unless its replica has left the set: no write waits for that one. A cached one misses no write of
    /// its key that its origin has finished, or that is older than [`MOST_AGE_MS`].
    fn check_weak_reads(&self, gaps: &[Gap], clears: &[(&LogOp, usize)]) -> Result<(), Violation> {
        // Gaps and changes in one scale: the change at a place has rank 2 * place + 1.
        let changes = self.chain.iter().enumerate().filter(|(_, run)| self.op_of(**run).told == Told::Reply(**run));
        let changes = changes.map(|(place, &run)| (self.op_of(run), 2 * place + 1));
        let mut writes: Vec<_> = changes.chain(clears.iter().map(|&(op, gap)| (op, 2 * gaps[gap].at))).collect();
        writes.sort_by_key(|(op, _)| op.end);
        let (mut ended, mut floors) = (writes.iter().copied().peekable(), BTreeMap::<_, (usize, &LogOp)>::new());
        let is_weak_read = |op: &LogOp| op.command.kind() == RequestKind::Read && op.is_weak(self.quorums);
        for (op, run) in self.replies().filter(|(op, _)| is_weak_read(op)) {
            while let Some((write, rank)) = ended.next_if(|(write, _)| write.end < op.call) {
                let floor = floors.entry((write.level != Level::All).then_some(write.origin)).or_insert((rank, write));
                *floor = std::cmp::max_by_key(*floor, (rank, write), |floor| floor.0);
            }
            let seen = &self.history.run(run).before;
            let place = self.history.lineage(seen.last_change).find_map(|run| self.chain.binary_search(&run).ok());
            let gap = || gaps.iter().rev().find(|gap| gap.emptied.is_some_and(|at| at <= op.end));
            let rank = place.map_or_else(|| gap().map_or(0, |gap| 2 * gap.at), |place| 2 * place + 1);
            let last = self.history.runs.get(seen.last_change.wrapping_sub(1));
            let written = last.map_or(ShardContents::default(), |run| run.after);
            if let Some(key) = written.unexplained(seen)
                && !self.history.finds_remains(seen.last_change, run)
            {
                let what = format!("{} shows key {key} as it never was in that state", self.history.describe(run));
                return self.broken(Rule::Committed, op.end, what);
            }
            let CommandRun { is_cached, is_passing, .. } = *self.history.run(run);
            if is_cached || is_passing {
                let age = if is_cached { MOST_AGE_MS * 1000 } else { 0 };
                let is_due = |write: &LogOp| write.end + if write.origin == op.origin { 0 } else { age } < op.call;
                let has_changed = |write: &LogOp| match write.told {
                    Told::Reply(run) => self.history.run(run).has_changed(op.named_keys() & write.named_keys()),
                    _ => true,
                };
                if let Some((write, _)) =
                    writes.iter().find(|(write, at)| rank < *at && is_due(write) && has_changed(write))
                {
                    let what = format!("{} misses {write} of its keys", self.history.describe(run));
                    return self.broken(Rule::OwnWrites, op.end, what);
                }
                continue;
            }
            let of_all = floors.get(&None).filter(|_| !self.history.run(run).is_dismissed);
            let floors = of_all.into_iter().chain(floors.get(&Some(op.origin)));
            if let Some((_, write)) = floors.into_iter().find(|(floor, _)| rank < *floor) {
                return self.broken(Rule::OwnWrites, op.end, format!("{} misses {write}", self.history.describe(run)));
            }
        }
        Ok(())
    }
}
