//! The operations of a history, and what a single copy of a key answers to them.

use std::fmt;

/// What a client asks of a key. Values are numbers; the check is sharpest and fastest if no two writes have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Request {
    /// Answers [`Answer::Found`].
    Get,
    /// Answers [`Answer::Done`].
    Set {
        /// The new value.
        value: i64,
        /// Whether the value may vanish, at any moment and for good.
        expires: bool,
    },
    /// Deletes without reading. Answers [`Answer::Done`].
    Erase,
    /// Answers [`Answer::Changed`]: whether there was a value.
    Delete,
    /// Adds one, to 0 if the key is absent, and keeps the expiry. Answers [`Answer::Found`] with the sum.
    Increment,
    /// `SET NX`, `SET IFEQ` or `DELIFEQ`; `None` is the absent key. Answers [`Answer::Changed`].
    CompareAndSet {
        /// The condition.
        expected: Option<i64>,
        /// What the key holds afterwards, without an expiry, if the condition held.
        new: Option<i64>,
    },
}

/// What a client was told. An answer of the wrong kind for its request is a violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer {
    /// An unconditional write was done.
    Done,
    /// The value of the key.
    Found(Option<i64>),
    /// Whether a conditional write was done.
    Changed(bool),
}

/// How an operation ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// It took effect between its start and this time, in microseconds. Operations that share a time overlap.
    Answered(u64, Answer),
    /// It takes effect once at any time after its start, or never.
    Unknown,
    /// It never takes effect.
    Refused,
}

/// One request, and its outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Operation {
    /// Who asked. Only counter-examples use it.
    pub client: usize,
    /// A time before the request was sent, in microseconds. All clients read one clock.
    pub start_us: u64,
    /// The request.
    pub request: Request,
    /// The outcome.
    pub outcome: Outcome,
}

impl Operation {
    /// An operation with these fields.
    pub fn new(client: usize, start_us: u64, request: Request, outcome: Outcome) -> Operation {
        Operation { client, start_us, request, outcome }
    }

    pub(crate) fn tells_something(&self) -> bool {
        !matches!((self.request, self.outcome), (_, Outcome::Refused) | (Request::Get, Outcome::Unknown))
    }

    pub(crate) fn end_us(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Answered(end_us, _) => Some(end_us),
            Outcome::Unknown | Outcome::Refused => None,
        }
    }

    /// Whether the operation is known to have changed nothing.
    pub(crate) fn only_reads(&self) -> bool {
        self.request == Request::Get || matches!(self.outcome, Outcome::Answered(_, Answer::Changed(false)))
    }

    /// The value that the operation saw, or compared the key with.
    pub(crate) fn looks_for(&self) -> Option<i64> {
        match (self.request, self.outcome) {
            (Request::CompareAndSet { expected, .. }, _) => expected,
            (Request::Increment, Outcome::Answered(_, Answer::Found(sum))) => sum.map(|sum| sum.wrapping_sub(1)),
            (_, Outcome::Answered(_, Answer::Found(value))) => value,
            _ => None,
        }
    }

    /// The key after this operation, if the key gives the recorded answer.
    pub(crate) fn after(&self, key: KeyState) -> Option<KeyState> {
        let (next, answer) = key.run(self.request);
        matches!(self.outcome, Outcome::Answered(_, recorded) if recorded == answer).then_some(next)
    }
}

impl Request {
    /// Whether neither the effect nor the answer depends on the key.
    pub(crate) fn is_blind(self) -> bool {
        matches!(self, Request::Set { .. } | Request::Erase)
    }
}

/// What a single copy holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyState {
    pub(crate) value: Option<i64>,
    /// Never set without a value.
    pub(crate) expires: bool,
}

impl KeyState {
    pub(crate) const ABSENT: KeyState = KeyState { value: None, expires: false };

    pub(crate) fn run(self, request: Request) -> (KeyState, Answer) {
        match request {
            Request::Get => (self, Answer::Found(self.value)),
            Request::Set { value, expires } => (KeyState { value: Some(value), expires }, Answer::Done),
            Request::Erase => (KeyState::ABSENT, Answer::Done),
            Request::Delete => (KeyState::ABSENT, Answer::Changed(self.value.is_some())),
            Request::Increment => {
                let value = Some(self.value.unwrap_or(0).wrapping_add(1));
                (KeyState { value, ..self }, Answer::Found(value))
            }
            Request::CompareAndSet { expected, new } if expected == self.value => {
                (KeyState { value: new, expires: false }, Answer::Changed(true))
            }
            Request::CompareAndSet { .. } => (self, Answer::Changed(false)),
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |us: u64| format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
        let text = |value: Option<i64>| value.map_or("nil".into(), |value| value.to_string());
        let request = match self.request {
            Request::Get => "GET".into(),
            Request::Set { value, expires } => format!("SET {value}{}", if expires { " with expiry" } else { "" }),
            Request::Erase | Request::Delete => "DEL".into(),
            Request::Increment => "INCR".into(),
            Request::CompareAndSet { expected, new } => format!("SET {} if {}", text(new), text(expected)),
        };
        let answer = match self.outcome {
            Outcome::Answered(_, Answer::Done) => "OK".into(),
            Outcome::Answered(_, Answer::Found(value)) => text(value),
            Outcome::Answered(_, Answer::Changed(changed)) => u8::from(changed).to_string(),
            Outcome::Unknown => "unknown".into(),
            Outcome::Refused => "refused".into(),
        };
        let (start, end) = (seconds(self.start_us), self.end_us().map_or("?".into(), seconds));
        write!(f, "{start} to {end} s, client {}: {request} -> {answer}", self.client)
    }
}
