//! Records each command of the clients with its reply, and has the history of each key judged.
//!
//! A run that could not be judged in full breaks the promise, like one with a violation.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use gridkv_judge::{Answer, Judgement, Operation, Outcome, Request};

use super::verdict::Verdict;
use crate::servers::link::ServerAnswer;

/// Most operations that all clients together record. Each takes 72 bytes.
const MOST_RECORDED: usize = 10_000_000;
/// Most keys whose judgement is printed.
const TOLD: usize = 3;

#[derive(Debug)]
pub(super) struct KeyHistories {
    keys: BTreeMap<Vec<u8>, Vec<Operation>>,
    /// How many more operations may be recorded.
    room: usize,
    unrecorded: u64,
}

impl KeyHistories {
    /// The record of one of so many clients.
    pub(super) fn new(clients: usize) -> KeyHistories {
        KeyHistories { keys: BTreeMap::new(), room: MOST_RECORDED / clients, unrecorded: 0 }
    }

    /// Records a command that was sent after `start`, and had ended at `end`.
    pub(super) fn record(
        &mut self,
        client: usize,
        words: &[&[u8]],
        [start, end]: [Duration; 2],
        reply: &io::Result<ServerAnswer>,
    ) {
        if self.room == 0 {
            self.unrecorded += 1;
            return;
        }
        self.room -= 1;
        let request = request(words);
        let outcome = match reply {
            Ok(ServerAnswer::Error(text)) if !text.starts_with("UNKNOWN") => Outcome::Refused,
            Ok(ServerAnswer::Error(_)) | Err(_) => Outcome::Unknown,
            Ok(reply) => Outcome::Answered(end.as_micros() as u64, answer(request, reply)),
        };
        let operation = Operation::new(client, start.as_micros() as u64, request, outcome);
        self.keys.entry(words[1].to_vec()).or_default().push(operation);
    }

    /// Joins the records of two clients.
    pub(super) fn join(mut self, other: KeyHistories) -> KeyHistories {
        other.keys.into_iter().for_each(|(key, operations)| self.keys.entry(key).or_default().extend(operations));
        self.unrecorded += other.unrecorded;
        self
    }

    pub(super) fn judge(&self, verdict: &mut Verdict) {
        if self.unrecorded > 0 {
            let figure = format!(
                "not judged: {} operations found no room in the record; lower --rate, or cause fewer faults",
                self.unrecorded
            );
            return verdict.check("linearizable", false, figure);
        }
        let (mut violated, mut undecided) = (0, 0);
        for (key, operations) in &self.keys {
            let judgement = gridkv_judge::check(operations);
            match judgement {
                Judgement::Linearizable => continue,
                Judgement::Violated(_) => violated += 1,
                _ => undecided += 1,
            }
            if violated + undecided <= TOLD {
                verdict.told.push(format!("{} is {judgement}", String::from_utf8_lossy(key)));
            }
        }
        let (keys, operations) = (self.keys.len(), self.keys.values().map(Vec::len).sum::<usize>());
        let figure = format!("{violated} of {keys} keys are not, {undecided} undecided; {operations} operations");
        verdict.check("linearizable", violated + undecided == 0, figure);
    }
}

/// The number that a value begins with.
fn number(value: &[u8]) -> Option<i64> {
    std::str::from_utf8(value.split(|&byte| byte == b' ').next()?).ok()?.parse().ok()
}

fn request(words: &[&[u8]]) -> Request {
    let ours = |value| number(value).expect("the clients write numbers");
    match *words {
        [b"GET", _] => Request::Get,
        [b"DEL", _] => Request::Delete,
        [b"INCR", _] => Request::Increment,
        [b"SET", _, value] => Request::Set { value: ours(value), expires: false },
        [b"SET", _, value, b"NX"] => Request::CompareAndSet { expected: None, new: Some(ours(value)) },
        [b"SET", _, value, b"IFEQ", old] => {
            Request::CompareAndSet { expected: Some(ours(old)), new: Some(ours(value)) }
        }
        _ => unreachable!("the clients send no other command"),
    }
}

/// A reply that the command cannot have becomes an answer of the wrong kind, which no order explains.
fn answer(request: Request, reply: &ServerAnswer) -> Answer {
    match (request, reply) {
        (Request::Get, ServerAnswer::Nothing) => Answer::Found(None),
        (Request::Get, ServerAnswer::Value(value)) if number(value).is_some() => Answer::Found(number(value)),
        (Request::Increment, ServerAnswer::Number(sum)) => Answer::Found(Some(*sum)),
        (Request::Delete, ServerAnswer::Number(count @ (0 | 1))) => Answer::Changed(*count == 1),
        (Request::CompareAndSet { .. }, ServerAnswer::Done) => Answer::Changed(true),
        (Request::CompareAndSet { .. }, ServerAnswer::Nothing) => Answer::Changed(false),
        (Request::Set { .. }, reply) if *reply != ServerAnswer::Done => Answer::Changed(false),
        _ => Answer::Done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ServerAnswer::{Done, Nothing, Number};

    /// The verdict on commands that follow each other, from a client each.
    fn judged(room: usize, commands: &[(&str, ServerAnswer)]) -> Verdict {
        let record = |(at, (command, reply)): (usize, &(&str, ServerAnswer))| {
            let mut histories = KeyHistories { room, ..KeyHistories::new(1) };
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            histories.record(at, &words, [Duration::from_secs(at as u64); 2], &Ok(reply.clone()));
            histories
        };
        let mut verdict = Verdict::default();
        commands.iter().enumerate().map(record).reduce(KeyHistories::join).unwrap().judge(&mut verdict);
        verdict
    }

    #[test]
    fn the_replies_of_all_clients_are_judged_by_key() {
        let value = |text: &str| ServerAnswer::Value(text.into());
        let error = |text: &str| ServerAnswer::Error(text.into());
        let honest = [
            ("SET a 1 NX", Done),
            ("SET a 2 NX", Nothing),
            ("INCR b", Number(1)),
            ("SET a 3 IFEQ 1", Done),
            ("GET a", value("3 xx")),
            ("SET a 4", error("UNKNOWN outcome")),
            ("SET a 5", error("TIMEOUT no answer")),
            ("DEL a", Number(1)),
            ("GET a", Nothing),
        ];
        let with = |last| judged(1, &[&honest[..], &[last]].concat());
        assert!(with(("GET a", value("4"))).is_good());
        for forged in [("GET a", value("5")), ("GET a", value("x")), ("INCR b", Number(1)), ("SET a 6", Nothing)] {
            assert!(!with(forged.clone()).is_good(), "{forged:?}");
        }
        let twice = judged(1, &[("SET a 1", Done), ("DEL a", Number(1)), ("DEL a", Number(1))]);
        assert!(!twice.is_good());
        assert_eq!(twice.to_string().matches("DEL -> 1").count(), 2, "{twice}");
    }

    #[test]
    fn a_run_that_cannot_be_judged_does_not_pass() {
        assert!(!judged(0, &[("GET a", Nothing)]).is_good());
        let (mut crowd, mut verdict) = (KeyHistories::new(1), Verdict::default());
        (0..200).for_each(|client| crowd.record(client, &[b"GET", b"a"], [Duration::ZERO; 2], &Ok(Nothing)));
        crowd.judge(&mut verdict);
        assert!(!verdict.is_good() && verdict.told[0].starts_with("a is undecided"), "{verdict}");
    }
}
