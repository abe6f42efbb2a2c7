//! Hands the history of each key to the linearizability checker.
//!
//! Level `one` promises too little to be judged: its reads are left out, and its writes count as unknown. Such a
//! write can explain a wrong answer at any later time, so the clients of a world that is judged avoid that level.
//!
//! A value with an expiry may vanish at any time; [`crate::history`] checks when it does.

use std::collections::BTreeMap;

use gridkv_judge::{Answer, Judgement, Operation, Outcome, Request};

use crate::history::{Asked, Came, History, Op, Rule, Violation};

/// The earliest violation on any key. Without one, a key on which the checker gave up.
pub fn violation(history: &History) -> Option<Violation> {
    let mut keys: BTreeMap<(u64, bool), Vec<Operation>> = BTreeMap::new();
    history.ops.iter().for_each(|op| keys.entry((op.key, op.is_counter)).or_default().push(operation(op)));
    let end = history.ops.iter().map(|op| op.end).max()?;
    let violations = keys.into_iter().filter_map(|((key, is_counter), operations)| {
        let judgement = gridkv_judge::check(&operations);
        let (rule, at) = match &judgement {
            Judgement::Linearizable => return None,
            Judgement::Violated(example) => (Rule::Linearizable, example.until_us),
            _ => (Rule::Undecided, end),
        };
        let what = format!("{} {key} is {judgement}", if is_counter { "counter" } else { "key" });
        Some(Violation { rule, what, at, key: Some((key, is_counter)) })
    });
    violations.min_by_key(|violation| (violation.rule, violation.at))
}

fn operation(op: &Op) -> Operation {
    let request = match op.asked {
        Asked::Set { value, expires_at } => Request::Set { value: value.cast_signed(), expires: expires_at != 0 },
        Asked::Erase => Request::Erase,
        Asked::Delete => Request::Delete,
        Asked::Get => Request::Get,
        Asked::Count => Request::Increment,
    };
    let answered = |answer| if op.quorum { Outcome::Answered(op.end, answer) } else { Outcome::Unknown };
    let outcome = match op.came {
        Came::Failed => Outcome::Refused,
        Came::Unknown => Outcome::Unknown,
        Came::Written(_) => answered(Answer::Done),
        Came::Deleted(existed) => answered(Answer::Changed(existed)),
        Came::Found(seen) => answered(Answer::Found(seen.map(|seen| seen.value.cast_signed()))),
        Came::Counted(count) => answered(Answer::Found(Some(count.cast_signed()))),
    };
    Operation::new(op.client, op.call, request, outcome)
}

#[cfg(test)]
mod tests {
    use gridkv_cluster::planted::Planted;

    use super::*;
    use crate::options::Options;

    /// No faults, and equal clocks.
    fn calm(seed: u64, clients: usize) -> Options {
        let options = Options::calm(seed, 2);
        Options {
            control: crate::options::Control::Authority,
            clients,
            keys: 4,
            think_ms: 2,
            skew_ms: 0,
            quiet_ms: 0,
            ..options
        }
    }

    /// A leaderless deletion reads and then writes, so two that overlap both find the value. That breaks no promise
    /// of the mode: the same world passes if the check is not asked for.
    #[test]
    fn two_leaderless_deletions_of_one_value_both_answer_1() {
        let found = (1..=20).find_map(|seed| {
            let run = crate::run(&Options { linearizable: true, ..calm(seed, 8) }, Planted::default());
            let violation = run.violation.filter(|violation| violation.rule == Rule::Linearizable)?;
            let lines: Vec<&str> = violation.what.lines().skip(1).collect();
            (lines.len() == 2 && lines.iter().all(|line| line.ends_with("DEL -> 1"))).then_some(seed)
        });
        let seed = found.expect("a seed shows it");
        assert_eq!(crate::run(&calm(seed, 8), Planted::default()).violation, None);
    }

    #[test]
    fn a_single_client_with_equal_clocks_sees_a_linearizable_history() {
        for seed in 1..=3 {
            let run = crate::run(&Options { linearizable: true, ..calm(seed, 1) }, Planted::default());
            assert_eq!(run.violation, None, "seed {seed}");
            assert!(run.stats.checked > 100, "seed {seed}: {}", run.stats.checked);
        }
    }

    #[test]
    fn a_key_that_the_checker_gives_up_on_fails_the_run() {
        let (asked, came) = (Asked::Get, Came::Found(None));
        let read = |client| Op {
            client,
            node: 0,
            key: 0,
            is_counter: false,
            asked,
            quorum: true,
            call: 0,
            end: 1,
            wall: 0,
            came,
        };
        let history = History { ops: (0..200).map(read).collect(), ..History::default() };
        assert_eq!(violation(&history).map(|violation| violation.rule), Some(Rule::Undecided));
    }
}
