//! The simulator: whole clusters in one thread, under virtual time, from one seed.
//!
//! ```text
//!   seed ─▶ options (how bad; every fault) ─▶ world (real machines, simulated network) ─▶ history ─▶ rules
//! ```
//!
//! | file | |
//! |---|---|
//! | [`options`] | the options that follow from a seed, as data |
//! | [`world`] | the queue of events, the nodes, the faults, the clients |
//! | [`node`] | one node: its machines, its stores, its clock |
//! | [`files`] | the data files of a core, under the replicated log on disk |
//! | [`network`] | what arrives, and when |
//! | [`authority`] | the map's decisions, if one holder makes them |
//! | [`plane`] | the control plane of a node and its disk, if the nodes decide together |
//! | [`founding`] | instances that start together, and agree on one cluster |
//! | [`history`] | the results that clients got, and the check of the promises |
//! | [`linearizable`] | the same results, for the linearizability checker |
//! | [`log`] | the commands and the checker of worlds with the replicated log |
//! | [`forged`] | wrong histories, to test the checkers |
//! | [`trace`] | the events of a run, as a hash and as a drawing |
//!
//! Run it with `scripts/sim`; `docs/internals/TESTING.md` explains its output. Not here: sockets, threads, real files.

pub mod authority;
pub mod files;
pub mod forged;
pub mod founding;
pub mod held;
pub mod history;
pub mod linearizable;
pub mod log;
pub mod network;
pub mod node;
pub mod options;
pub mod plane;
pub mod random;
pub mod small;
pub mod threads;
pub mod trace;
pub mod values;
pub mod world;

use std::panic::{AssertUnwindSafe, catch_unwind};

use gridkv_cluster::planted::Planted;
use history::{Rule, Violation};
use options::Options;
use trace::Trace;
use world::{Stats, World};

/// The result of a run.
#[derive(Debug)]
pub struct Run {
    /// The first broken promise, if there is one.
    pub violation: Option<Violation>,
    /// A hash of all events. Equal runs have the same one.
    pub hash: u64,
    /// Counters.
    pub stats: Stats,
    /// The last events, if they were recorded.
    pub drawing: String,
    /// The shard of the key that the violation is about.
    pub shard: Option<u16>,
}

/// Runs a world to its end.
pub fn run(options: &Options, planted: Planted) -> Run {
    run_traced(options, planted, Trace::new())
}

fn run_traced(options: &Options, planted: Planted, trace: Trace) -> Run {
    let mut world = World::new(options, planted, trace);
    let ended = catch_unwind(AssertUnwindSafe(|| world.run()));
    let at = world.time();
    let violation = ended.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().cloned();
        let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
        Some(Violation { rule: Rule::Invariants, what: format!("panic: {}", text.unwrap_or_default()), at, key: None })
    });
    let shard = violation.as_ref().and_then(|violation| violation.key).map(|(key, counts)| world.shard_of(key, counts));
    let drawing = world.trace.drawing();
    Run { violation, hash: world.trace.sum(), stats: std::mem::take(&mut world.stats), drawing, shard }
}

/// Repeats the run and draws the last `shown` events before the violation. If the violation is about a key, or if
/// `shard` is set, only the events of that shard are drawn.
pub fn draw(options: &Options, planted: Planted, run: &Run, shard: Option<u16>, shown: usize) -> String {
    let Some(violation) = &run.violation else { return String::new() };
    run_traced(options, planted, Trace::kept(violation.at, shard.or(run.shard), shown)).drawing
}

/// Finds options with as few faults as possible that still break the same rule. Also returns the number of runs.
pub fn shrink(options: &Options, planted: Planted, rule: Rule, most: usize) -> (Options, usize) {
    let mut best = options.clone();
    let mut runs = 0;
    let mut fails = |options: &Options| {
        runs += 1;
        runs <= most && run(options, planted).violation.is_some_and(|violation| violation.rule == rule)
    };
    // Remove large parts first, then single faults.
    let mut piece = best.faults.len().div_ceil(2).max(1);
    loop {
        let mut at = 0;
        while at < best.faults.len() {
            let mut fewer = best.clone();
            fewer.faults.drain(at..(at + piece).min(best.faults.len()));
            if fails(&fewer) {
                best = fewer;
            } else {
                at += piece;
            }
        }
        if piece == 1 {
            break;
        }
        piece = piece.div_ceil(2);
    }
    let simpler: [fn(&mut Options); 9] = [
        |o| o.duplicates = 0,
        |o| o.loss = 0,
        |o| o.reorder = false,
        |o| o.skew_ms = 0,
        |o| o.cores = 1,
        |o| o.clients = 1,
        |o| o.log.iter_mut().for_each(|log| log.cores = vec![1]),
        |o| o.log.iter_mut().for_each(|log| log.meddle_ms = 0),
        |o| o.log.iter_mut().for_each(|log| log.turn_us = 0),
    ];
    for simplify in simpler {
        let mut simple = best.clone();
        simplify(&mut simple);
        if simple != best && fails(&simple) {
            best = simple;
        }
    }
    (best, runs)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Worlds without faults, and some with many, keep all promises.
    #[test]
    fn a_few_seeds() {
        for seed in 1..=3 {
            let run = run(&Options::calm(seed, 30), Planted::default());
            assert_eq!(run.violation, None, "calm seed {seed}");
            assert!(run.stats.ended[0] > 20 * (run.stats.ended[1] + run.stats.ended[2]), "{:?}", run.stats);
        }
        for seed in 1..=4 {
            for options in [Options::draw(seed, 15).with_authority(), Options::draw(seed, 15).with_planes()] {
                let run = run(&options, Planted::default());
                assert_eq!(run.violation, None, "seed {seed} with {:?}", options.control);
            }
        }
    }

    #[test]
    fn a_few_usual_seeds() {
        for seed in 1..=2 {
            assert_eq!(run(&Options::usual(seed, 6), Planted::default()).violation, None, "seed {seed}");
        }
    }

    #[test]
    fn a_few_seeds_of_the_log() {
        for seed in 1..=3 {
            let options = Options::of_log(seed, 6);
            let [first, second] = [0, 1].map(|_| run(&options, Planted::default()));
            assert_eq!((first.violation, first.hash), (None, second.hash), "seed {seed}");
            assert!(first.stats.checked > 50, "seed {seed}: {:?}", first.stats);
        }
    }

    #[test]
    fn a_few_seeds_of_the_log_on_disk() {
        for seed in 1..=3 {
            assert_eq!(run(&Options::of_log_on_disk(seed, 7), Planted::default()).violation, None, "seed {seed}");
        }
    }

    #[test]
    fn a_few_seeds_with_directories_that_go_back() {
        for seed in 1..=2 {
            let run = run(&Options::of_log_on_disk(seed, 9).with_rewinds(), Planted::default());
            assert!(run.violation.is_none() && run.stats.faults["rewind"] > 0, "seed {seed}: {:?}", run.violation);
        }
    }

    #[test]
    fn a_few_seeds_with_collections() {
        for options in [Options::of_log(4, 6), Options::of_log_on_disk(5, 7)] {
            assert_eq!(run(&options.with_collections(), Planted::default()).violation, None);
        }
    }

    #[test]
    fn a_few_seeds_with_transactions() {
        for options in [Options::of_log(1, 6), Options::of_log_on_disk(2, 6)] {
            let run = run(&options.with_transactions(), Planted::default());
            assert!(run.violation.is_none() && run.stats.transactions[0] > 0, "{:?}", run.violation);
        }
    }

    #[test]
    fn a_few_seeds_with_a_sequencer() {
        let mut sum = [0; 3];
        for seed in [1, 4, 5] {
            let run = run(&Options::of_log(seed, 8).with_transactions().with_sequence(), Planted::default());
            assert_eq!(run.violation, None, "seed {seed}");
            sum = [0, 1, 2].map(|at| sum[at] + run.stats.sequenced[at]);
        }
        assert!(!sum.contains(&0), "transactions, generations and cuts: {sum:?}");
    }

    #[test]
    fn a_seed_with_spread_generations() {
        let run = run(&Options::of_log(7, 5).with_transactions().with_spread_sequence(), Planted::default());
        assert_eq!(run.violation, None);
        assert!(run.stats.sequenced[0] > 0, "no transaction has passed a sequencer");
    }

    #[test]
    fn a_few_seeds_with_keys_that_move() {
        for options in [Options::of_log(3, 6), Options::of_log_on_disk(2, 6)] {
            let run = run(&options.with_transactions().with_moves(), Planted::default());
            assert_eq!(run.violation, None);
            assert!(run.stats.transactions[0] > 0 && run.stats.moves.iter().all(|count| *count > 0), "{:?}", run.stats);
        }
    }

    #[test]
    fn a_few_seeds_on_a_real_network() {
        for seed in 1..=12 {
            let run = run(&Options::of_log(seed, 10).on_a_network(), Planted::default());
            assert!(run.violation.is_none(), "seed {seed}: {:?}", run.violation);
        }
    }

    #[test]
    fn a_few_seeds_with_leases() {
        let mut leased = [0; 2];
        for options in [Options::of_log(1, 6), Options::of_log(3, 6), Options::of_log_on_disk(5, 6).with_transactions()]
        {
            let run = run(&options.with_leases(), Planted::default());
            assert_eq!(run.violation, None);
            leased = [0, 1].map(|at| leased[at] + run.stats.leased[at]);
        }
        assert!(!leased.contains(&0), "{leased:?}");
    }

    #[test]
    fn a_few_seeds_with_busy_cores() {
        for seed in 1..=3 {
            let run = run(&Options::of_log(seed, 10).with_busy_cores(), Planted::default());
            assert!(run.violation.is_none() && run.stats.faults["busy"] > 0, "seed {seed}: {:?}", run.violation);
        }
    }

    #[test]
    fn a_few_seeds_with_full_nodes() {
        for options in [Options::of_log(1, 9), Options::of_log_on_disk(2, 9)] {
            assert_eq!(run(&options.with_full_nodes(), Planted::default()).violation, None);
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_run() {
        for seed in [7, 8] {
            let [first, second] = [0, 1].map(|_| run(&Options::draw(seed, 10).with_planes(), Planted::default()));
            assert_eq!((first.hash, first.stats.events), (second.hash, second.stats.events), "seed {seed}");
        }
    }
}
