//! Random commands on random documents, beside a plain tree of values. They run on a store without a log, and on a
//! primary that first undoes each; a replica then replays what the primary has logged.

use serde_json::{Value, json};

use super::{JsonDice, run, text_of};
use crate::command::testing::Console;
use crate::store::ShardRole;

/// The objects of `serde_json` do not keep the order of their members.
#[derive(Clone, Debug, PartialEq)]
enum PlainJson {
    Scalar(Value),
    /// Whether it is an object; and its children, which have empty names in an array.
    Container(bool, Vec<(String, PlainJson)>),
}

use PlainJson::{Container, Scalar};

/// The number of each child on the way to a value.
type PlainWay = Vec<usize>;

fn name(dice: &mut JsonDice) -> String {
    let names = dice.pick(&[3, 3, 60]);
    format!("m{}", dice.below(names))
}

fn string(dice: &mut JsonDice) -> String {
    (0..dice.pick(&[0, 2, 9, 45, 150])).map(|_| dice.pick(b"abcdefg\"\\\n\x01,]}") as char).collect()
}

impl PlainJson {
    fn random(dice: &mut JsonDice, size: usize) -> PlainJson {
        match dice.below(if size > 1 { 14 } else { 6 }) {
            0 => Scalar(Value::Null),
            1 => Scalar(json!(dice.below(2) == 0)),
            2 | 3 => Scalar(json!(dice.below(9))),
            4 => Scalar(json!(dice.below(99) as f64 / 4.0)),
            5 => Scalar(json!(string(dice))),
            kind => PlainJson::container(dice, kind % 2 == 0, size),
        }
    }

    fn container(dice: &mut JsonDice, is_object: bool, size: usize) -> PlainJson {
        let (count, mut children) = (dice.pick(&[0, 2, 4, size]).min(size), Vec::<(String, PlainJson)>::new());
        for _ in 0..count {
            let name = if is_object { name(dice) } else { String::new() };
            if !is_object || children.iter().all(|child| child.0 != name) {
                children.push((name, PlainJson::random(dice, size / count)));
            }
        }
        Container(is_object, children)
    }

    fn text(&self) -> String {
        let child = |(name, value): &(String, PlainJson)| match &name[..] {
            "" => value.text(),
            _ => format!("\"{name}\":{}", value.text()),
        };
        match self {
            Scalar(value) => value.to_string(),
            Container(true, children) => format!("{{{}}}", Vec::from_iter(children.iter().map(child)).join(",")),
            Container(false, children) => format!("[{}]", Vec::from_iter(children.iter().map(child)).join(",")),
        }
    }

    fn children(&self) -> &[(String, PlainJson)] {
        if let Container(_, children) = self { children } else { &[] }
    }

    fn at(&mut self, way: &[usize]) -> &mut PlainJson {
        match (self, way) {
            (Container(_, children), [first, rest @ ..]) => children[*first].1.at(rest),
            (value, _) => value,
        }
    }

    /// A value and all within it.
    fn within(&mut self, way: PlainWay) -> Vec<PlainWay> {
        let children = (0..self.at(&way).children().len()).map(|nth| [&way[..], &[nth]].concat());
        let inner = Vec::from_iter(children).into_iter().flat_map(|child| self.within(child));
        [way.clone()].into_iter().chain(inner).collect()
    }

    /// A path that mostly matches, and the ways to its matches.
    fn random_path(&mut self, dice: &mut JsonDice) -> (String, Vec<PlainWay>) {
        let (mut path, mut ways) = ("$".to_owned(), vec![PlainWay::new()]);
        for _ in 0..dice.below(4) {
            let Some(children) = ways.first().map(|way| self.at(way).children().to_vec()).filter(|it| !it.is_empty())
            else {
                break;
            };
            if dice.below(8) == 0 {
                (path, ways) = (path + "..", ways.into_iter().flat_map(|way| self.within(way)).collect());
            }
            let (nth, other, form) = (dice.below(children.len()), dice.below(children.len()), dice.below(8));
            let name = &children[nth].0;
            path += &match form {
                0 => "[*]".to_owned(),
                _ if !name.is_empty() => format!("['{name}']"),
                1 => format!("[{nth}:{other}:2]"),
                2 => format!("[{nth},{other}]"),
                3 => format!("[-{}]", nth + 1),
                _ => format!("[{nth}]"),
            };
            let choose = |value: &PlainJson| match (value, form) {
                (_, 0) => Vec::from_iter(0..value.children().len()),
                _ if !name.is_empty() => Vec::from_iter(value.children().iter().position(|child| child.0 == *name)),
                (Container(false, _), 1) => Vec::from_iter((nth..other).step_by(2)),
                (Container(false, _), 2) => vec![nth, other],
                (Container(false, items), 3) => Vec::from_iter(items.len().checked_sub(nth + 1)),
                (Container(false, _), _) => vec![nth],
                _ => Vec::new(),
            };
            for way in std::mem::take(&mut ways) {
                let value = self.at(&way);
                let chosen = choose(value).into_iter().filter(|nth| *nth < value.children().len());
                ways.extend(chosen.map(|nth| [&way[..], &[nth]].concat()));
            }
        }
        (path, ways)
    }

    fn merge(&mut self, patch: &PlainJson) {
        let Container(true, patches) = patch else { return *self = patch.clone() };
        let mut members = if let Container(true, members) = self { std::mem::take(members) } else { Vec::new() };
        for (name, patch) in patches {
            if members.iter().all(|member| member.0 != *name) {
                members.push((name.clone(), Scalar(Value::Null)));
            }
            members.iter_mut().filter(|member| member.0 == *name).for_each(|member| member.1.merge(patch));
            members.retain(|member| member.0 != *name || *patch != Scalar(Value::Null));
        }
        *self = Container(true, members);
    }

    /// Changes each match, the last and innermost first. Returns the array of the results.
    fn each(&mut self, ways: &[PlainWay], mut change: impl FnMut(&mut PlainJson) -> Option<String>) -> String {
        let (mut order, mut results) = (Vec::from_iter(0..ways.len()), vec![String::new(); ways.len()]);
        order.sort_by(|a, b| ways[*b].cmp(&ways[*a]));
        order.into_iter().for_each(|nth| results[nth] = change(self.at(&ways[nth])).unwrap_or("(nil)".into()));
        format!("[{}]", results.join(", "))
    }

    fn each_array(
        &mut self,
        ways: &[PlainWay],
        mut change: impl FnMut(&mut Vec<(String, PlainJson)>) -> Option<String>,
    ) -> String {
        self.each(ways, |value| if let Container(false, items) = value { change(items) } else { None })
    }

    /// Runs a random command, and returns it with its reply.
    fn random_command(&mut self, dice: &mut JsonDice) -> (String, String) {
        let ((path, ways), size) =
            (self.random_path(dice), if self.text().len() > 6000 { 1 } else { dice.pick(&[1, 4, 40]) });
        let (given, index) = (PlainJson::random(dice, size / ways.len().max(1)), dice.below(50));
        let mut outermost =
            Vec::from_iter(ways.iter().filter(|way| !ways.iter().any(|it| it != *way && way.starts_with(it))).cloned());
        outermost.sort();
        outermost.dedup();
        let is_one = ways.len() == 1 && !["*", ":", ",", ".."].iter().any(|sign| path.contains(sign));
        let (line, reply) = match dice.below(16) {
            0 if !ways.is_empty() && path != "$" => {
                self.each(&outermost, |value| Some(std::mem::replace(value, given.clone()).text()));
                (format!("SET k {path} {}", given.text()), "OK".into())
            }
            1 | 2 if is_one && matches!(self.at(&ways[0]), Container(true, _)) => {
                let (name, Container(_, members)) = (name(dice), self.at(&ways[0])) else { unreachable!() };
                match members.iter_mut().find(|member| member.0 == name) {
                    Some(member) => member.1 = given.clone(),
                    None => members.push((name.clone(), given.clone())),
                }
                (format!("SET k {path}.{name} {}", given.text()), "OK".into())
            }
            3 | 4 if !ways.is_empty() => {
                let patch = if path == "$" { PlainJson::container(dice, true, size) } else { given };
                self.each(&ways, |value| {
                    value.merge(&patch);
                    None
                });
                (format!("MERGE k {path} {}", patch.text()), "OK".into())
            }
            5 if path != "$" => {
                for (last, parent) in outermost.iter().rev().flat_map(|way| way.split_last()) {
                    let Container(_, children) = self.at(parent) else { unreachable!() };
                    children.remove(*last);
                }
                (format!("DEL k {path}"), outermost.len().to_string())
            }
            6 | 7 => {
                let added = vec![(String::new(), given.clone()); 1 + index % 3];
                let words = vec![given.text(); added.len()].join(" ");
                let lengths = ways.iter().filter_map(|way| {
                    if let Container(false, items) = self.at(way) { Some(items.len()) } else { None }
                });
                let at = (index > 15).then_some(index % (lengths.min().unwrap_or(0) + 1));
                let reply = self.each_array(&ways, |items| {
                    let at = at.unwrap_or(items.len());
                    items.splice(at..at, added.clone());
                    Some(items.len().to_string())
                });
                (
                    at.map_or(format!("ARRAPPEND k {path} {words}"), |at| format!("ARRINSERT k {path} {at} {words}")),
                    reply,
                )
            }
            8 => {
                let pop = |items: &mut Vec<(String, PlainJson)>| {
                    let last = items.len().checked_sub(1)?;
                    Some(format!("\"{}\"", items.remove(index.min(last)).1.text()))
                };
                (format!("ARRPOP k {path} {index}"), self.each_array(&ways, pop))
            }
            9 => {
                let reply = self.each_array(&ways, |items| {
                    *items = items.iter().take(index + 1).skip(index / 5).cloned().collect();
                    Some(items.len().to_string())
                });
                (format!("ARRTRIM k {path} {} {index}", index / 5), reply)
            }
            10 => {
                let added = string(dice);
                let reply = self.each(&ways, |value| {
                    let Scalar(Value::String(string)) = value else { return None };
                    string.push_str(&added);
                    Some(string.len().to_string())
                });
                (format!("STRAPPEND k {path} {}", json!(added)), reply)
            }
            11 => {
                let reply = self.each(&ways, |value| {
                    let Scalar(number @ Value::Number(_)) = value else { return None };
                    *number = number.as_i64().map_or(json!(number.as_f64()? + 99999.0), |it| json!(it + 99999));
                    Some(number.to_string())
                });
                (
                    format!("NUMINCRBY k {path} 99999"),
                    format!("\"{}\"", reply.replace("(nil)", "null").replace(' ', "")),
                )
            }
            12 => {
                let count = |value: &mut PlainJson| {
                    matches!(value, Container(true, _)).then(|| value.children().len().to_string())
                };
                (format!("OBJLEN k {path}"), self.each(&ways, count))
            }
            13 if is_one && matches!(self.at(&ways[0]), Container(false, items) if !items.is_empty()) => {
                let values = Vec::from_iter(self.at(&ways[0]).children().iter().map(|item| item.1.text()));
                let (wanted, read) =
                    (&values[index % values.len()], |text: &String| serde_json::from_str::<Value>(text).unwrap());
                (
                    format!("ARRINDEX k {path} {wanted}"),
                    format!("[{}]", values.iter().position(|it| read(it) == read(wanted)).unwrap()),
                )
            }
            _ => {
                let values = Vec::from_iter(ways.iter().map(|way| self.at(way).text()));
                (format!("GET k {path}"), format!("\"[{}]\"", values.join(",")))
            }
        };
        (format!("JSON.{line}"), reply)
    }
}

#[test]
fn random_commands_do_what_the_model_does_also_after_undo_and_replay() {
    for seed in 0..20 {
        let (mut dice, [mut alone, mut primary, mut replica]) =
            (JsonDice(seed << 32), [(); 3].map(|()| Console::new()));
        let hash = primary.store.locate(b"k");
        let shard = primary.store.keyspace().shard(hash);
        primary.store.set_role(shard, ShardRole::Open);
        let mut model = PlainJson::container(&mut dice, seed % 2 == 0, 10 + 9 * seed as usize);
        for console in [&mut alone, &mut primary] {
            run(console, &format!("JSON.SET k $ {}", model.text()));
        }
        for _ in 0..100 {
            let (before, (line, reply)) = (model.text(), model.random_command(&mut dice));
            let after = model.text();
            assert_eq!(
                (run(&mut alone, &line), text_of(&mut alone, "k")),
                (reply.clone(), after.clone()),
                "{seed}: {line}"
            );
            for (is_kept, expected) in [(false, &before), (true, &after)] {
                primary.store.begin_attempt(primary.now);
                primary.store.attempt_on(hash);
                assert_eq!(run(&mut primary, &line), reply, "{seed}: {line}");
                primary.store.end_attempt(is_kept).unwrap();
                assert_eq!(text_of(&mut primary, "k"), *expected, "{seed}: {line}");
            }
        }
        replica.store.replay(shard, primary.store.recorder().untaken_changes(shard), None).unwrap();
        assert_eq!(text_of(&mut replica, "k"), model.text(), "{seed}");
    }
}
