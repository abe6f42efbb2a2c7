//! Small histories, each next to the one that differs from it in a single fault.

use gridkv_cluster::ids::NodeNo;

use super::*;
use crate::log::history::{CommandRun, ShardRemains};
use LogCommand::{Clear, Get, Increment, Set, Transaction, Watched};

const NEVER: u64 = u64::MAX;

#[derive(Clone, Default)]
struct Story(LogHistory);

impl Story {
    /// A request that runs on what the run `after` has left, and is answered by that run unless it never ends.
    fn ask(&mut self, node: usize, command: LogCommand, after: RunNo, (call, end): (u64, u64)) -> RunNo {
        let (origin, level) = ((node, NodeNo(node as u16 + 1)), Level::Quorum);
        let no = self.0.runs.len() + 1;
        let told = match command {
            _ if end == NEVER => Told::Nothing,
            Clear => Told::Done,
            _ => Told::Reply(no),
        };
        self.0.ops.push(LogOp { client: node, origin, shard: 0, keys: [0, 1], command, level, call, end, told });
        if command == Clear { 0 } else { self.run_last(after) }
    }

    fn run_last(&mut self, after: RunNo) -> RunNo {
        let (op, no) = (self.0.ops.len() - 1, self.0.runs.len() + 1);
        let before = if after == 0 { ShardContents::default() } else { self.0.run(after).after };
        let mut after = before;
        let written = match self.0.ops[op].command {
            Get => 0..0,
            Transaction | Watched(_) => 0..2,
            Set(1..) => {
                after.expiring |= 4;
                1..3
            }
            _ => 0..1,
        };
        written.for_each(|key| (after.entries[key], after.last_change) = (no as u64, no));
        self.0.runs.push(CommandRun { op, before, after, is_watch_intact: true, ..CommandRun::default() });
        no
    }

    fn last_op(&mut self) -> &mut LogOp {
        self.0.ops.last_mut().expect("there is one")
    }

    /// Makes the last run, a read, miss a key.
    fn hide(&mut self, key: usize) {
        let run = self.0.runs.last_mut().expect("there is one");
        run.before.entries[key] = 0;
        run.after = run.before;
    }

    fn judged(&self, fate: ShardFate) -> Option<Rule> {
        check(&self.0, Quorums { n: 3, w: 2, r: 2 }, 0, fate).err().map(|violation| violation.rule)
    }

    /// The broken rule after these further requests.
    fn then(&self, more: impl FnOnce(&mut Story)) -> Option<Rule> {
        let mut story = self.clone();
        more(&mut story);
        story.judged(ShardFate::Rests(1))
    }
}

/// Runs 1 and 2 are writes at node 0, from 10 to 20 and from 30 to 40.
fn two_writes() -> Story {
    let mut story = Story::default();
    story.ask(0, Set(0), 0, (10, 20));
    story.ask(0, Transaction, 1, (30, 40));
    story
}

#[test]
fn a_read_may_miss_only_a_write_that_has_not_ended() {
    let read = |after, times| two_writes().then(|story| _ = story.ask(1, Get, after, times));
    assert_eq!([read(2, (41, 50)), read(1, (39, 50)), read(0, (19, 50))], [None; 3]);
    assert_eq!([read(1, (41, 50)), read(0, (21, 50))], [Some(Rule::Linearizable), Some(Rule::Durability)]);
}

#[test]
fn a_write_of_unknown_outcome_may_be_lost_until_somebody_has_seen_it() {
    let mut story = two_writes();
    let open = story.ask(0, Increment, 2, (50, NEVER));
    assert_eq!(story.then(|story| _ = story.ask(1, Increment, 2, (80, 90))), None);
    story.ask(1, Get, open, (60, 70));
    assert_eq!(story.then(|story| _ = story.ask(1, Increment, open, (80, 90))), None);
    assert_eq!(story.then(|story| _ = story.ask(1, Increment, 2, (80, 90))), Some(Rule::Durability));
    assert_eq!(story.then(|story| _ = story.ask(2, Get, 2, (80, 90))), Some(Rule::Linearizable));
}

/// The only copy that is left has one of two keys. A read may lack the other key, and nothing else may differ.
#[test]
fn a_shard_without_a_whole_copy_goes_on_with_exactly_its_remains() {
    for (level, rule) in [(Level::Quorum, Rule::Linearizable), (Level::One, Rule::Committed)] {
        let read = |hidden, edit: fn(&mut ShardRemains)| {
            two_writes().then(|story| {
                let mut remains = ShardRemains { shard: 0, at: 45, runs: 2, contents: story.0.run(2).after };
                remains.contents.entries[1] = 0;
                edit(&mut remains);
                story.0.remains.push(remains);
                story.ask(1, Get, 2, (50, 60));
                story.last_op().level = level;
                story.hide(hidden);
            })
        };
        assert_eq!(read(1, |_| {}), None);
        assert_eq!(read(0, |_| {}), Some(rule), "it lacks a key that has remained");
        assert_eq!(read(1, |remains| remains.shard = 1), Some(rule), "the loss is another shard's");
        assert_eq!(read(1, |remains| remains.runs = 3), Some(rule), "the loss follows the read");
        assert_eq!(read(1, |remains| remains.contents.entries[0] = 9), Some(Rule::Committed), "nobody wrote that");
    }
}

#[test]
fn half_of_a_transaction_is_never_seen() {
    for (level, rule) in [(Level::Quorum, Rule::Linearizable), (Level::One, Rule::Committed)] {
        let half = |story: &mut Story| {
            story.ask(1, Get, 2, (35, 50));
            story.last_op().level = level;
            story.hide(1);
        };
        assert_eq!(two_writes().then(half), Some(rule));
    }
}

#[test]
fn a_key_expires_at_any_time_and_for_good() {
    let mut story = Story::default();
    story.ask(0, Set(5), 0, (10, 20));
    story.ask(1, Get, 1, (30, 40));
    story.hide(2);
    assert_eq!(story.then(|story| _ = story.ask(2, Get, 1, (35, 50))), None);
    assert_eq!(story.then(|story| _ = story.ask(2, Get, 1, (45, 50))), Some(Rule::Linearizable));
    assert_eq!(story.then(|story| _ = story.ask(2, Increment, 1, (45, 50))), Some(Rule::Linearizable));
}

#[test]
fn a_request_takes_effect_once_as_its_client_was_told_and_in_order() {
    let again = |after, told| {
        two_writes().then(|story| {
            story.ask(1, Increment, 2, (50, 60));
            let second = story.run_last(after);
            story.last_op().told = told;
            story.ask(2, Get, second, (70, 80));
        })
    };
    assert_eq!(again(2, Told::Reply(4)), None);
    assert_eq!(again(3, Told::Reply(4)), Some(Rule::ExactlyOnce));
    assert_eq!(again(2, Told::Failed), Some(Rule::FailedNeverSeen));
    let mut story = two_writes();
    story.0.ops.swap(0, 1);
    (story.0.runs[0].op, story.0.runs[1].op) = (1, 0);
    assert_eq!(story.then(|_| {}), Some(Rule::WriteOrder));
}

#[test]
fn each_emptying_needs_its_own_clear_and_each_clear_empties() {
    assert_eq!(two_writes().then(|story| _ = story.ask(1, Increment, 0, (70, 80))), Some(Rule::Durability));
    for end in [60, NEVER] {
        let mut story = two_writes();
        story.ask(1, Clear, 0, (50, end));
        let unseen = story.then(|story| _ = story.ask(2, Get, 2, (70, 80)));
        assert_eq!(unseen, (end != NEVER).then_some(Rule::Linearizable));
        assert_eq!(story.then(|story| _ = story.ask(2, Get, 0, (42, 48))), Some(Rule::Durability));
        assert_eq!(story.then(|story| _ = story.ask(2, Get, 0, (42, 52))), None);
        story.ask(2, Increment, 0, (70, 80));
        assert_eq!(story.then(|_| {}), None);
        assert_eq!(story.then(|story| _ = story.ask(2, Increment, 0, (90, 95))), Some(Rule::Durability));
        assert_eq!(story.then(|story| _ = story.ask(2, Get, 0, (90, 95))), Some(Rule::Durability));
    }
}

#[test]
fn a_read_at_one_may_be_old_but_sees_its_own_writes_and_those_at_all() {
    let old = |node, level| {
        two_writes().then(|story| {
            story.last_op().level = level;
            story.ask(node, Get, 1, (50, 60));
            story.last_op().level = Level::One;
        })
    };
    assert_eq!(old(1, Level::Quorum), None);
    assert_eq!([old(0, Level::Quorum), old(1, Level::All)], [Some(Rule::OwnWrites); 2]);
}

#[test]
fn only_a_failover_or_a_counted_loss_may_lose_an_answered_write() {
    let mut story = two_writes();
    story.ask(0, Set(0), 2, (50, 60));
    story.ask(1, Increment, 2, (70, 80));
    assert_eq!(story.judged(ShardFate::Rests(1)), Some(Rule::Durability));
    assert_eq!(story.judged(ShardFate::JudgedUntil(65)), None);
    story.0.ops[2].level = Level::One;
    assert_eq!([0, 1].map(|term| story.judged(ShardFate::Rests(term))), [Some(Rule::Durability), None]);
}

#[test]
fn a_watch_misses_no_write() {
    let exec = |seen, times| {
        two_writes().then(|story| {
            let watch = story.ask(1, Get, seen, times);
            story.ask(1, Watched(watch), 2, (60, 70));
        })
    };
    assert_eq!([exec(2, (45, 50)), exec(1, (22, 28))], [None, Some(Rule::Linearizable)]);
}
