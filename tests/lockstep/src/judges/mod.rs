//! Decides whether what the clients have seen keeps the promises of the manual. The judges see only values.
//!
//! Strict serializability and linearizability are judged by `gridkv-judge`.

pub(crate) mod documents;
pub(crate) mod excuses;
pub(crate) mod messages;
pub(crate) mod pipelines;
pub(crate) mod queues;
pub(crate) mod searches;

use crate::model::time::Nanos;

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    /// The name of the rule. A run reports the first violation of each.
    pub(crate) rule: &'static str,
    pub(crate) text: String,
    /// The ids of the requests that show it.
    pub(crate) requests: Vec<u64>,
}

impl Violation {
    pub(crate) fn new(rule: &'static str, text: impl ToString, requests: impl IntoIterator<Item = u64>) -> Violation {
        Violation { rule, text: text.to_string(), requests: requests.into_iter().collect() }
    }
}

/// What a client knows about the effect of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Done,
    Refused,
    Unknown,
}

/// One request, as every judge sees it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    /// Ids rise in the order in which a connection sends its requests.
    pub(crate) id: u64,
    pub(crate) connection: u64,
    pub(crate) sent: Nanos,
    pub(crate) ended: Nanos,
    pub(crate) fate: Fate,
}

#[cfg(test)]
impl Attempt {
    /// A request on a connection of its own, which takes the second with the number of its id.
    fn example(id: u64, fate: Fate) -> Attempt {
        let second = crate::model::time::SECOND;
        Attempt { id, connection: id, sent: id * second, ended: (id + 1) * second - 1, fate }
    }
}
