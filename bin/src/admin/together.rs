//! `gridkv-node admin together add | remove | list`: changes the rules, and waits until the keys have moved.

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use clap::{Arg, ArgMatches, Command};
use serde_json::Value;

use super::{PROGRESS, as_json, heads, plain, table};
use crate::flag::flag;
use crate::refusal::Refusal;

pub(super) const WORD: &str = "together";
const NO_WAIT: &str = "no-wait";
/// How often the progress is written to a pipe or a file.
const BETWEEN_LINES: Duration = Duration::from_secs(3);

/// What the command line asks for.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct TogetherOrder {
    /// Those behind `CLUSTER GRIDKV TOGETHER`.
    words: Vec<String>,
    waits: bool,
}

pub(super) fn command() -> Command {
    let change = |name: &'static str, about: &'static str| {
        let rules = Arg::new("rules").value_name("RULE").required(true).num_args(1..);
        Command::new(name)
            .about(about)
            .arg(rules.help("A prefix (`bull:`), a pattern (`app:*:`), or a database (`db:1`)"))
            .arg(flag(NO_WAIT, "Return at once; the keys move in the background"))
    };
    Command::new(WORD)
        .about("Show or change the rules that keep keys in one shard, while clients are served")
        .subcommand_required(true)
        .subcommand(Command::new("list").about("List the rules, where each comes from, and how much it holds"))
        .subcommand(change("add", "Add rules, and wait until their keys have moved to one shard"))
        .subcommand(change("remove", "Remove rules as `list` shows them, and wait until their keys are spread again"))
}

impl TogetherOrder {
    pub(super) fn from(matches: &ArgMatches) -> TogetherOrder {
        let (word, below) = matches.subcommand().expect("clap demands one");
        let rules = below.try_get_many::<String>("rules").ok().flatten().into_iter().flatten();
        let words = [word].into_iter().chain(rules.flat_map(|rules| rules.split_whitespace()));
        TogetherOrder { words: words.map(str::to_owned).collect(), waits: word != "list" && !below.get_flag(NO_WAIT) }
    }

    /// Returns the text to print. `ask` sends the words behind `CLUSTER GRIDKV`.
    pub(super) fn run(
        &self,
        json: bool,
        mut ask: impl FnMut(&[&str]) -> Result<Value, Refusal>,
    ) -> Result<String, Refusal> {
        let first = ask(&Vec::from_iter([WORD].into_iter().chain(self.words.iter().map(String::as_str))))?;
        let (mut last, is_watched, mut told) = (first.clone(), io::stderr().is_terminal(), Instant::now());
        while self.waits && !last["moving"].is_null() && last["moving"]["obstacle"].is_null() {
            if is_watched {
                eprint!("\r\x1b[K{}", progress(&last["moving"]).trim_end());
            } else if told.elapsed() >= BETWEEN_LINES {
                eprint!("{}", progress(&last["moving"]));
                told = Instant::now();
            }
            std::thread::sleep(PROGRESS);
            last = ask(&[WORD, "progress"]).map_err(|why| {
                why.with_hint("the rules are changed; `gridkv-node admin together list` shows how far the keys are")
            })?;
        }
        if is_watched && self.waits {
            eprint!("\r\x1b[K");
        }
        match &last["moving"] {
            moving if self.waits && !moving.is_null() => Err(Refusal::new(progress(moving).trim_end().to_owned())
                .with_hint("all keys are still served, and the move is tried again every 10 seconds")),
            _ if json => Ok(as_json(&last)),
            moving if last["rules"].is_array() => Ok(list(&last) + &progress(moving)),
            Value::Null if first["moving"].is_null() => Ok("done: the rules were like that already\n".to_owned()),
            Value::Null => Ok("done: the keys have moved\n".to_owned()),
            _ => Ok("the rules are changed; `gridkv-node admin together list` shows how far the keys are\n".to_owned()),
        }
    }
}

fn progress(moving: &Value) -> String {
    let Some(done) = moving["done"].as_f64() else { return String::new() };
    // The last shard may have most of the keys.
    let percent = (100.0 * done).min(99.0);
    let so_far = format!("{percent:.0} % of the shards are done, and {} keys have moved", plain(&moving["keys"]));
    match &moving["obstacle"] {
        Value::Null => format!("keys are moving: {so_far}\n"),
        why => format!("keys cannot move on, because {}; {so_far}\n", plain(why)),
    }
}

fn size(bytes: &Value) -> String {
    match bytes.as_f64() {
        None => plain(bytes),
        Some(bytes) if bytes < 1e6 => format!("{:.0} kB", (bytes / 1e3).ceil()),
        Some(bytes) => format!("{:.1} MB", bytes / 1e6),
    }
}

fn list(value: &Value) -> String {
    let mut rows = vec![heads(&["RULE", "ORIGIN", "DB", "KEYS", "SIZE", "GROUP", "WHY"])];
    for rule in value["rules"].as_array().into_iter().flatten() {
        let why = match (&rule["transactions_per_second"], &rule["hot_key"]) {
            (Value::Null, _) => "-".to_owned(),
            (rate, Value::Null) => format!("{rate} transactions a second over several shards"),
            (rate, key) => format!("{rate} transactions a second over several shards, most with \"{}\"", plain(key)),
        };
        let why = if rule["group"].is_null() { why } else { format!("{why}; in the group {}", plain(&rule["group"])) };
        let cells = ["rule", "origin", "database", "keys"].map(|name| plain(&rule[name]));
        rows.push(cells.into_iter().chain([size(&rule["bytes"]), size(&rule["group_bytes"]), why]).collect());
    }
    let rules = if rows.len() > 1 { table(&rows) } else { "there are no rules\n".to_owned() };
    let learning = if value["learning"] == true { "on" } else { "off" };
    let pause = match value["waits_for_feed"] == true {
        true => ", but changes no rule until an hour after the last read of the change feed, as by an export",
        false => "",
    };
    format!("{rules}learning is {learning} at this node{pause}\n")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn run(line: &str, answers: &[Value]) -> Result<String, String> {
        let (order, mut answers) = (TogetherOrder::from(&command().get_matches_from(line.split(' '))), answers.iter());
        order.run(false, |_| Ok(answers.next().unwrap().clone())).map_err(|refusal| format!("{refusal:?}"))
    }

    #[test]
    fn a_change_waits_for_the_keys_or_says_what_stops_them() {
        let moving = |obstacle: Option<&str>| json!({ "moving": { "done": 0.5, "keys": 7, "obstacle": obstacle } });
        assert_eq!(
            run("together add a:", &[moving(None), json!({ "moving": null })]).unwrap(),
            "done: the keys have moved\n"
        );
        assert!(run("together add a: --no-wait", &[moving(None)]).unwrap().starts_with("the rules are changed"));
        let stopped = run("together remove a:", &[moving(Some("it is full"))]).unwrap_err();
        assert!(stopped.contains("because it is full; 50 % of the shards are done, and 7 keys"), "{stopped}");
    }

    #[test]
    fn the_list_says_why_a_rule_was_learned() {
        let rule = json!({ "rule": "q:", "origin": "learned", "database": 0, "keys": 3, "bytes": 10, "group_bytes": 2_500_000,
            "transactions_per_second": 80, "hot_key": "q:\u{1b}" });
        let text = run("together list", &[json!({ "moving": null, "learning": true, "rules": [rule] })]).unwrap();
        let row =
            "q:    learned  0   3     1 kB  2.5 MB  80 transactions a second over several shards, most with \"q:?\"";
        assert_eq!(Vec::from_iter(text.lines().skip(1)), [row, "learning is on at this node"]);
    }
}
