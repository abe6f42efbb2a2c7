//! Pipelines of mixed commands on keys that only one client uses. The commands of a connection take effect on each key
//! in their order, so a model of those keys knows every reply. Some values are long, to fill buffers and memory.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use super::bulky;
use super::client::{self, Client};
use crate::model::chance::Chance;
use crate::stage::{Reply, Request, Stage};

/// The kinds of keys, and how many there are of each. The strings `c` are seldom used, so `tiered` moves them to disk.
const KINDS: [(char, usize); 8] = [('s', 3), ('s', 3), ('c', 60), ('c', 60), ('l', 2), ('t', 3), ('h', 2), ('z', 1)];

pub(super) async fn run(stage: &Rc<Stage>) {
    client::start(stage, "private", &Rc::default(), work).await;
}

async fn work(mut client: Client, _: &RefCell<()>) {
    let mut keys = PrivateKeys::new(&mut client);
    while client.goes_on().await {
        let (mut requests, mut expected) = (Vec::new(), Vec::new());
        // Commands for the same two keys must wait for each other.
        let focus = client.chance.one_in(3).then(|| (client.chance.pick(&['s', 'c', 'l', 't']), 2));
        for id in client.next_ids() {
            let count = if client.chance.one_in(5) { client.chance.between(2, 4) } else { 1 };
            let (commands, mut replies): (Vec<_>, Vec<_>) =
                (0..count).map(|_| keys.step(id, focus, &mut client.chance)).unzip();
            requests.push(if count == 1 { Request { id, commands } } else { client.atomically(id, commands) });
            expected.push(if count == 1 { replies.remove(0) } else { Reply::List(replies) });
        }
        if !client.send_predicted(&requests, &expected).await {
            // The model no longer knows the old keys.
            keys = PrivateKeys::new(&mut client);
        }
        if client.chance.one_in(40) {
            bulky::send_one(&mut client).await;
        }
    }
}

/// A command, and its reply.
type ModelStep = (String, Reply);

#[derive(Default)]
struct PrivateKeys {
    prefix: String,
    longest_value: u64,
    strings: BTreeMap<String, String>,
    lists: BTreeMap<String, VecDeque<String>>,
    sets: BTreeMap<String, BTreeSet<u64>>,
    /// By key and field.
    fields: BTreeMap<String, String>,
    scores: BTreeMap<u64, u64>,
}

fn text(value: Option<impl ToString>) -> Reply {
    value.map_or(Reply::Nil, |it| Reply::Text(it.to_string()))
}

fn texts(values: impl IntoIterator<Item = impl ToString>) -> Reply {
    Reply::List(values.into_iter().map(Some).map(text).collect())
}

fn count(count: impl Into<usize>) -> Reply {
    Reply::Number(count.into() as i64)
}

impl PrivateKeys {
    fn new(client: &mut Client) -> PrivateKeys {
        let (id, longest_value) = (client.stage.next_id(), client.chance.pick(&[16, 2_000, 60_000]));
        let prefix = if client.chance.one_in(5) { format!("private:{{{id}}}") } else { format!("private:{id}:") };
        PrivateKeys { prefix, longest_value, ..PrivateKeys::default() }
    }

    /// Draws a command, and applies it to the model.
    fn step(&mut self, id: u64, focus: Option<(char, usize)>, chance: &mut Chance) -> ModelStep {
        let value = format!("{id}.").repeat(1 + chance.between(0, self.longest_value) as usize / 5);
        let (kind, keys) = focus.unwrap_or_else(|| chance.pick(&KINDS));
        let first = chance.below(keys);
        let [key, other] = [first, (first + 1) % keys].map(|nth| format!("{}{kind}{nth}", self.prefix));
        let (choice, member) = (chance.below(60), chance.between(1, 6));
        match kind {
            'l' => self.on_lists(choice, key, other, value),
            't' => self.on_sets(choice, key, other, member),
            'h' => self.on_field(choice, format!("{key} {member}"), value),
            'z' => self.on_scores(choice, &key, member, id),
            _ => self.on_strings(choice, key, other, value),
        }
    }

    fn on_strings(&mut self, choice: usize, key: String, other: String, value: String) -> ModelStep {
        let (strings, ok) = (&mut self.strings, text(Some("OK")));
        let old = strings.get(&key).cloned();
        match (choice % 12, old) {
            (0, _) => (format!("GETDEL {key}"), text(strings.remove(&key))),
            (1, _) => (format!("SET {key} {value} GET"), text(strings.insert(key, value))),
            (2, old) => (format!("MGET {key} {other}"), Reply::List(vec![text(old), text(strings.get(&other))])),
            (3, _) => {
                (format!("DEL {key} {other}"), count([key, other].iter().filter_map(|it| strings.remove(it)).count()))
            }
            (4, _) => {
                strings.extend([(key.clone(), value.clone()), (other.clone(), value.clone())]);
                (format!("MSET {key} {value} {other} {value}"), ok)
            }
            (5, Some(old)) => {
                strings.remove(&key);
                strings.insert(other.clone(), old);
                (format!("RENAME {key} {other}"), ok)
            }
            (6, Some(old)) => {
                strings.insert(other.clone(), old);
                (format!("COPY {key} {other} REPLACE"), count(true))
            }
            (7, old) => {
                strings.insert(key.clone(), old.unwrap_or_default() + &value);
                (format!("APPEND {key} {value}"), count(strings[&key].len()))
            }
            (8 | 9, old) => (format!("GET {key}"), text(old)),
            _ => {
                strings.insert(key.clone(), value.clone());
                (format!("SET {key} {value}"), ok)
            }
        }
    }

    fn on_lists(&mut self, choice: usize, key: String, other: String, value: String) -> ModelStep {
        let list = self.lists.entry(key.clone()).or_default();
        match choice % 6 {
            0 => (format!("LRANGE {key} 0 3"), texts(list.iter().take(4))),
            1 => (format!("RPOP {key}"), text(list.pop_back())),
            2 if !list.is_empty() => {
                (format!("BLPOP {key} {other} 0"), texts([key].into_iter().chain(list.pop_front())))
            }
            3 => {
                let moved = list.pop_front();
                self.lists.entry(other.clone()).or_default().extend(moved.clone());
                (format!("LMOVE {key} {other} LEFT RIGHT"), text(moved))
            }
            _ => {
                list.push_back(value.clone());
                (format!("RPUSH {key} {value}"), count(list.len()))
            }
        }
    }

    fn on_sets(&mut self, choice: usize, key: String, other: String, member: u64) -> ModelStep {
        let others = self.sets.get(&other).cloned().unwrap_or_default();
        let set = self.sets.entry(key.clone()).or_default();
        match choice % 6 {
            0 => (format!("SORT {key}"), texts(set.iter())),
            1 => (format!("SREM {key} {member}"), count(set.remove(&member))),
            2 => {
                set.extend(others);
                (format!("SUNIONSTORE {key} {key} {other}"), count(set.len()))
            }
            3 => {
                let moved = set.take(&member);
                self.sets.entry(other.clone()).or_default().extend(moved);
                (format!("SMOVE {key} {other} {member}"), count(moved.is_some()))
            }
            _ => (format!("SADD {key} {member}"), count(set.insert(member))),
        }
    }

    fn on_field(&mut self, choice: usize, field: String, value: String) -> ModelStep {
        match choice % 4 {
            0 => (format!("HGET {field}"), text(self.fields.get(&field))),
            1 => (format!("HDEL {field}"), count(self.fields.remove(&field).is_some())),
            _ => (format!("HSET {field} {value}"), count(self.fields.insert(field, value).is_none())),
        }
    }

    fn on_scores(&mut self, choice: usize, key: &str, member: u64, score: u64) -> ModelStep {
        let ranking = BTreeSet::from_iter(self.scores.iter().map(|(member, score)| (*score, *member)));
        match choice % 4 {
            0 => (format!("ZRANGE {key} 0 -1"), texts(ranking.iter().map(|(_, member)| member))),
            1 => (format!("ZREM {key} {member}"), count(self.scores.remove(&member).is_some())),
            _ => (format!("ZADD {key} {score} {member}"), count(self.scores.insert(member, score).is_none())),
        }
    }
}
