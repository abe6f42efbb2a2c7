//! Draws the transactions that [`lists`](crate::lists) judges, writes them as commands, and reads their replies.
//!
//! A command is a line of words with one space between them. Not here: connections, and the names of the keys.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::lists::{ListAccess, ListOutcome};

/// A list that is kept in a string has so many digits for each id.
pub const ID_DIGITS: usize = 8;

/// Its arguments are a command, a key, and an element or `-`, for each list. It has no space.
const SCRIPT: &str = "local\tlengths={}for\ti=3,#ARGV,3\tdo\t\
    lengths[i/3]=redis.call(unpack(ARGV,i-2,ARGV[i]=='-'and\ti-1\tor\ti))end\treturn\tlengths";

/// Where a list is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListKey {
    /// The key.
    pub name: String,
    /// Whether the key holds a string, which grows by `APPEND`.
    pub is_string: bool,
}

/// A transaction that appends its id to some lists, and reads the lengths of others.
#[derive(Clone, Debug)]
pub struct ListRequest {
    /// No other one has it.
    pub id: u64,
    /// For each of its lists, whether it appends.
    pub steps: BTreeMap<u64, bool>,
    /// The key of a list.
    pub key_of: fn(u64) -> ListKey,
}

impl ListRequest {
    /// A transaction on one to three of these lists. `draw` returns a random number of its range.
    pub fn draw(
        id: u64,
        lists: Range<u64>,
        key_of: fn(u64) -> ListKey,
        mut draw: impl FnMut(Range<u64>) -> u64,
    ) -> Self {
        let count = if draw(0..8) == 0 { 1 } else { draw(2..4) };
        ListRequest { id, steps: (0..count).map(|_| (draw(lists.clone()), draw(0..5) < 3)).collect(), key_of }
    }

    /// One command for each list.
    pub fn commands(&self) -> impl Iterator<Item = String> {
        self.steps.iter().map(|(list, appends)| {
            let (ListKey { name, is_string }, id) = ((self.key_of)(*list), self.id);
            match (appends, is_string) {
                (true, false) => format!("RPUSH {name} {id}"),
                (true, true) => format!("APPEND {name} {id:0ID_DIGITS$}"),
                (false, false) => format!("LLEN {name}"),
                (false, true) => format!("STRLEN {name}"),
            }
        })
    }

    /// The commands, between `MULTI` and `EXEC` if there are several.
    pub fn as_transaction(&self) -> Vec<String> {
        let around = |word: &str| (self.steps.len() > 1).then(|| word.to_owned());
        around("MULTI").into_iter().chain(self.commands()).chain(around("EXEC")).collect()
    }

    /// An `EVAL` that declares at most so many of its keys.
    pub fn as_script(&self, declared: usize) -> String {
        let keys: String = self.steps.keys().take(declared).map(|list| (self.key_of)(*list).name + " ").collect();
        let calls = self.commands().zip(self.steps.values()).map(|(it, appends)| it + if *appends { "" } else { " -" });
        format!("EVAL {SCRIPT} {} {keys}{}", declared.min(self.steps.len()), Vec::from_iter(calls).join(" "))
    }

    /// The outcome by the numbers in a reply that came at `now`. Without a number for each list it is unknown.
    pub fn outcome(&self, lengths: &[usize], now: u64) -> ListOutcome {
        let access = |((&key, &appends), len): ((&u64, &bool), &usize)| {
            let len = if (self.key_of)(key).is_string { len / ID_DIGITS } else { *len };
            ListAccess { key, len: len.saturating_sub(appends.into()), last: None, appends }
        };
        match lengths.len() == self.steps.len() {
            true => ListOutcome::Done(now, self.steps.iter().zip(lengths).map(access).collect()),
            false => ListOutcome::Unknown(self.steps.values().filter(|appends| **appends).count()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_string_counts_in_ids_like_a_list() {
        let key_of = |list| ListKey { name: format!("k{list}"), is_string: list == 4 };
        let request = ListRequest { id: 9, steps: [(4, true), (7, false)].into(), key_of };
        assert_eq!(request.as_transaction(), ["MULTI", "APPEND k4 00000009", "LLEN k7", "EXEC"]);
        assert!(request.as_script(1).ends_with("lengths 1 k4 APPEND k4 00000009 LLEN k7 -"));
        let found =
            [(4, 2, true), (7, 3, false)].map(|(key, len, appends)| ListAccess { key, len, last: None, appends });
        assert_eq!(request.outcome(&[24, 3], 5), ListOutcome::Done(5, found.into()));
    }
}
