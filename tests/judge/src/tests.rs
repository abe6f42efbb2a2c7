//! The checker against forged histories, against brute force, and on long histories.

use super::Answer::{Changed, Done, Found};
use super::Request::{Delete, Erase, Get, Increment};
use super::*;

fn set(value: i64) -> Request {
    Request::Set { value, expires: false }
}

fn swap(expected: Option<i64>, new: Option<i64>) -> Request {
    Request::CompareAndSet { expected, new }
}

fn op(start: u64, end: u64, request: Request, answer: Answer) -> Operation {
    Operation::new(0, start, request, Outcome::Answered(end, answer))
}

fn get(at: u64, value: Option<i64>) -> Operation {
    op(at, at, Get, Found(value))
}

fn unknown(start: u64, request: Request) -> Operation {
    Operation::new(0, start, request, Outcome::Unknown)
}

fn violation(history: &[Operation]) -> Option<CounterExample> {
    match check(history) {
        Judgement::Linearizable => None,
        Judgement::Violated(example) => Some(example),
        Judgement::Undecided(why) => panic!("{why}"),
    }
}

#[test]
fn each_forged_history_fails_and_its_honest_twin_passes() {
    let one = op(0, 1, set(1), Done);
    let expiring = op(0, 1, Request::Set { value: 1, expires: true }, Done);
    let refused = Operation::new(0, 2, set(2), Outcome::Refused);
    let count = |start, end, sum| op(start, end, Increment, Found(Some(sum)));
    let del = |start, end, was| op(start, end, Delete, Changed(was));
    let lock = |value, won| op(0, 5, swap(None, Some(value)), Changed(won));
    // A history, and its last operation: honest, and forged.
    let table = [
        ("two deletions", vec![one, del(2, 5, true)], del(3, 6, false), del(3, 6, true)),
        ("a lost write", vec![one], get(2, Some(1)), get(2, None)),
        ("equal times overlap", vec![one], get(1, None), get(2, None)),
        ("an old value", vec![one, op(2, 3, set(2), Done)], get(4, Some(2)), get(4, Some(1))),
        ("reads go back", vec![one, op(2, 9, set(2), Done), get(3, Some(2))], get(4, Some(2)), get(4, Some(1))),
        ("a value of the future", vec![op(5, 6, set(1), Done)], get(5, Some(1)), get(4, Some(1))),
        ("a deletion undone", vec![one, op(2, 3, Erase, Done)], get(4, None), get(4, Some(1))),
        ("a refused write", vec![one, refused], get(4, Some(1)), get(4, Some(2))),
        ("a late write", vec![unknown(0, set(2)), one, get(5, Some(1))], get(9, Some(2)), get(9, Some(3))),
        ("done twice", vec![unknown(0, set(2)), get(1, Some(2)), del(2, 3, true)], get(4, None), get(4, Some(2))),
        ("one number twice", vec![count(0, 5, 1)], count(1, 6, 2), count(1, 6, 1)),
        ("counted twice", vec![unknown(0, Increment)], count(1, 2, 2), count(1, 2, 3)),
        ("two hold a lock", vec![lock(1, true)], lock(2, false), lock(2, true)),
        ("a false condition", vec![one, unknown(2, swap(Some(7), None))], get(3, Some(1)), get(3, None)),
        ("an expiry undone", vec![expiring, get(2, Some(1)), get(3, None)], get(4, None), get(4, Some(1))),
        ("an answer of another kind", vec![], get(0, None), op(0, 0, Get, Done)),
    ];
    for (name, history, honest, forged) in table {
        assert_eq!(violation(&[&history[..], &[honest]].concat()), None, "{name}");
        assert!(violation(&[&history[..], &[forged]].concat()).is_some(), "{name}");
    }
}

#[test]
fn a_counter_example_has_only_what_matters() {
    let mut history: Vec<_> = (0..50).map(|at| op(2 * at, 2 * at + 1, set(at as i64), Done)).collect();
    history.extend([op(100, 110, Delete, Changed(true)), get(102, Some(49)), op(103, 111, Delete, Changed(true))]);
    history.extend([get(104, None), op(120, 121, set(99), Done)]);
    let text = "not linearizable: no order explains these answers, whatever the key held before
    0.000100 to 0.000110 s, client 0: DEL -> 1
    0.000103 to 0.000111 s, client 0: DEL -> 1";
    assert_eq!(check(&history).to_string(), text);
}

/// SplitMix64.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let x = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (x ^ x >> 31) % end
    }
}

/// A value, and whether it expires. The tests have a model of their own.
type Held = Option<(i64, bool)>;

fn serve(held: &mut Held, request: Request) -> Answer {
    let value = held.map(|(value, _)| value);
    match request {
        Get => return Found(value),
        Request::Set { value, expires } => *held = Some((value, expires)),
        Erase => *held = None,
        Delete => return Changed(held.take().is_some()),
        Increment => {
            held.get_or_insert((0, false)).0 += 1;
            return Found(held.map(|(sum, _)| sum));
        }
        Request::CompareAndSet { expected, new } => {
            if expected == value {
                *held = new.map(|new| (new, false));
            }
            return Changed(expected == value);
        }
    }
    Done
}

/// Tries every order of `left`. An operation that is not `needed` may be left out.
fn brute_force(left: &[Operation], held: Held, needed: &dyn Fn(&Operation) -> bool) -> bool {
    let comes_next = |(at, op): (usize, &Operation)| {
        let is_before = |other: &Operation| other.end_us().is_some_and(|end| end < op.start_us);
        let mut held = held;
        let answer = serve(&mut held, op.request);
        let fits = op.outcome == Outcome::Unknown || matches!(op.outcome, Outcome::Answered(_, got) if got == answer);
        fits && !left.iter().any(|other| is_before(other) && needed(other)) && {
            let rest = left.iter().enumerate().filter(|(index, other)| *index != at && !is_before(other));
            brute_force(&rest.map(|(_, other)| *other).collect::<Vec<_>>(), held, needed)
        }
    };
    !left.iter().any(needed)
        || left.iter().enumerate().any(comes_next)
        || matches!(held, Some((_, true))) && brute_force(left, None, needed)
}

/// The history of a single copy. Of 1,000 operations `unknown` get no answer; these take effect late, or never.
fn honest(
    dice: &mut Dice,
    [count, clients, unknown]: [u64; 3],
    mut draw: impl FnMut(&mut Dice, i64, Held) -> Request,
) -> Vec<Operation> {
    let (mut free, mut moments) = (vec![0; clients as usize], Vec::new());
    for _ in 0..count {
        let client = (0..free.len()).min_by_key(|&client| free[client]).unwrap();
        let (start, is_unknown) = (free[client] + dice.below(4), dice.below(1000) < unknown);
        let longest = if dice.below(20) == 0 { 60 } else { 8 };
        let moment = start + dice.below(if is_unknown { 5 * longest } else { longest });
        let end = (!is_unknown).then(|| moment + dice.below(longest));
        free[client] = end.unwrap_or(start) + 1;
        moments.push((moment, client, start, end));
    }
    moments.sort_unstable();
    let mut held = None;
    let run = |(number, (_, client, start, end)): (i64, (u64, usize, u64, Option<u64>))| {
        let request = draw(dice, number, held);
        held = held.filter(|&(_, expires)| !expires || dice.below(3) > 0);
        let answer = (end.is_some() || dice.below(3) > 0).then(|| serve(&mut held, request));
        let outcome = end.zip(answer).map_or(Outcome::Unknown, |(end, answer)| Outcome::Answered(end, answer));
        Operation::new(client, start, request, outcome)
    };
    (1..).zip(moments).map(run).collect()
}

/// A short history with some kinds of requests, few values, and up to two forged answers.
fn small(seed: u64) -> Vec<Operation> {
    let dice = &mut Dice(seed);
    let (kinds, values) = (dice.below(128) | dice.below(128) | 1 << dice.below(7), 2 + dice.below(4));
    let value = |dice: &mut Dice| dice.below(values + 1).checked_sub(1).map(|value| value as i64);
    let shape = [2 + dice.below(9), 1 + dice.below(5), 150 * dice.below(4)];
    let mut history = honest(dice, shape, |dice, _, _| {
        match std::iter::repeat_with(|| dice.below(7)).find(|kind| kinds & 1 << kind != 0).unwrap() {
            0 => Get,
            kind @ (1 | 2) => Request::Set { value: dice.below(values) as i64, expires: kind == 2 },
            3 => Erase,
            4 => Delete,
            5 => Increment,
            _ => swap(value(dice), value(dice)),
        }
    });
    for _ in 0..dice.below(3) {
        match &mut history[dice.below(shape[0]) as usize].outcome {
            Outcome::Answered(_, Found(found)) => *found = value(dice),
            Outcome::Answered(_, Changed(changed)) => *changed ^= true,
            outcome => *outcome = Outcome::Refused,
        }
    }
    history
}

#[test]
fn the_checker_agrees_with_brute_force_and_its_counter_examples_hold() {
    const SEEDS: u64 = 100_000;
    let mut violations = 0;
    for seed in 0..SEEDS {
        let (history, example) = (small(seed), violation(&small(seed)));
        let has_order = brute_force(&history, None, &|op| op.end_us().is_some());
        assert_eq!(example.is_none(), has_order, "seed {seed}: {history:#?}");
        let Some(CounterExample { from_us, until_us, operations, earlier }) = example else { continue };
        violations += 1;
        let excerpt = [operations, earlier].concat();
        assert!(excerpt.iter().all(|op| history.contains(op)), "seed {seed}");
        let needed = |op: &Operation| Some(op.start_us) >= from_us && op.end_us().is_some_and(|end| end <= until_us);
        let values = (-3..12).filter(|_| from_us.is_some()).map(|value| Some((value, false)));
        for held in values.chain([None]) {
            assert!(!brute_force(&excerpt, held, &needed), "seed {seed}, from {held:?}: {excerpt:#?}");
        }
    }
    assert!((SEEDS / 10..SEEDS / 2).contains(&violations), "{violations}");
}

/// All requests but increments, each write with a value of its own.
fn register(dice: &mut Dice, number: i64, held: Held) -> Request {
    match dice.below(20) {
        0..9 => Get,
        9..15 => Request::Set { value: number, expires: dice.below(5) == 0 },
        15 | 16 => Delete,
        17 => Erase,
        18 => swap(None, Some(number)),
        _ => swap(held.map(|(value, _)| value), Some(number)),
    }
}

fn counter(dice: &mut Dice, _: i64, _: Held) -> Request {
    if dice.below(3) == 0 { Get } else { Increment }
}

#[test]
fn a_million_operations_on_one_key_are_judged() {
    assert_eq!(violation(&honest(&mut Dice(1), [1_000_000, 4, 2], register)), None);
}

#[test]
fn one_old_value_is_found_among_many_clients_and_unknown_outcomes() {
    let draws: [fn(&mut Dice, i64, Held) -> Request; 2] = [register, counter];
    for (seed, shape) in (1..).zip([[10_000, 8, 10], [10_000, 4, 200], [3_000, 12, 0]]) {
        for draw in draws {
            let mut history = honest(&mut Dice(seed), shape, draw);
            assert_eq!(check(&history), Judgement::Linearizable, "{shape:?}");
            let is_read = |op: &Operation| op.request == Get && op.looks_for().is_some();
            let old = history.iter().find(|op| is_read(op)).unwrap().looks_for();
            let forged = history.iter_mut().rfind(|op| is_read(op)).unwrap();
            forged.outcome = Outcome::Answered(forged.end_us().unwrap(), Found(old));
            let forged = *forged;
            let example = violation(&history).expect("the value is long gone");
            assert!(example.operations.contains(&forged), "{shape:?}: {example}");
            assert!(example.operations.len() <= 50, "{shape:?}: {example}");
        }
    }
}

#[test]
fn a_history_that_is_too_hard_does_not_pass() {
    let crowd: Vec<_> = (0..200).map(|at| op(at, 500, Get, Found(None))).collect();
    assert_eq!(check(&crowd), Judgement::Undecided(GaveUp::TooWide(128)));
    let pairs = (0..40).flat_map(|value| [op(0, 9, set(value), Done), op(0, 9, Get, Found(Some(value)))]);
    assert_eq!(check(&pairs.collect::<Vec<_>>()), Judgement::Undecided(GaveUp::TooWide(9)));
    let mut long = honest(&mut Dice(1), [1000, 4, 0], register);
    long.sort_by_key(|op| op.start_us);
    let long: Vec<_> = long.iter().collect();
    assert_eq!(search::decide(&long, Span::WHOLE, &mut Budget(2000)), Err(GaveUp::TooLong));
}
