//! `gridkv-node admin`: shows the state of a running cluster and sends orders to it.
//!
//! It sends `CLUSTER GRIDKV …` over RESP like any client, and waits for the reply. The node decides what an order
//! means and whether it is allowed. Replies are JSON; the tool prints them as tables, or unchanged with `--json`.

mod draining;
mod sharing;
mod shutdown;
mod together;

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use clap::{Arg, ArgMatches, Command};
use gridkv_net::feed::FeedReply;
use gridkv_net::line::{is_steering, json_line};
use serde_json::{Value, json};

use crate::client::{self, GIVE_PASSWORD, NodeAccess};
use crate::flag::flag;
use crate::refusal::Refusal;
use crate::switch;
use shutdown::ShutdownFlags;
use together::TogetherOrder;

/// Long-running orders: the tool starts them, then asks for their progress.
const REPAIR: &str = "repair";
const REPLICATION: &str = "replication";
const LINKS: &str = "links";
const PROGRESS: Duration = Duration::from_millis(200);
/// How long the tool waits for the next link to be replaced.
const STANDSTILL: Duration = Duration::from_secs(30);

const DRAIN: &str = "drain";
const BACKUP: &str = "backup";
const HOTKEYS: &str = "hotkeys";
const TAKEOVER: &str = "takeover";
const UPGRADE: &str = "upgrade";
const REPLICAS: &str = "replicas";
const SEQUENCE: &str = "sequence";
const SHUTDOWN: &str = "shutdown";
const SHARE: &str = "share";
const SETTINGS: &str = "settings";
/// Orders that may cost copies or data. The node is asked for that first.
const COSTLY: [&str; 6] = [DRAIN, "remove", "accept-loss", TAKEOVER, REPLICAS, SHUTDOWN];
/// Words that change nothing, and how long the tool waits for their reply. Whoever asks is often looking for a fault.
const QUESTIONS: [&str; 4] = ["status", "members", "shards", HOTKEYS];
const QUESTION_PATIENCE: Duration = Duration::from_secs(4);
const DRY_RUN: &str = "dry-run";
const LOCAL: &str = "local";
const WAIT: &str = "wait";

/// The orders: name, argument if any, and help text.
const WORDS: [(&str, Option<&str>, &str); 20] = [
    ("status", None, "Show the state of the cluster; the node asks all members for it"),
    ("members", None, "List the nodes and their shards"),
    ("shards", None, "List the shards and the nodes that hold them"),
    (HOTKEYS, None, "List the keys that get most of this node's requests now, with estimated rates"),
    (SETTINGS, None, "Show the value of each setting on each node, and where it is from"),
    ("unset", Some("NAME"), "Take back a CONFIG SET of the cluster: each node uses its own flag or file again"),
    (
        SHARE,
        None,
        "Make the users and settings of this node those of the cluster, for good; first shows the differences",
    ),
    (DRAIN, Some("ID"), "Move all shards away from a member, so that it can be stopped; warns if copies are lost"),
    ("undrain", Some("ID"), "End the drain: let the member hold shards again"),
    ("remove", Some("ID"), "Remove a member that was drained and stopped, or will not come back"),
    (REPAIR, None, "Compare this node's copies with all others now, and wait until they are equal"),
    (
        "accept-loss",
        Some("SHARD"),
        "Let a shard without a quorum (or `all`) go on with the copies left; writes that only the others held are lost",
    ),
    (
        TAKEOVER,
        None,
        "Go on without a majority of the voters, and declare all unreachable members dead. Only if they have ended: \
         in a partition both sides would serve",
    ),
    (
        UPGRADE,
        None,
        "Raise the cluster version, once all nodes run this program. Older programs are then refused, for good",
    ),
    (
        REPLICATION,
        Some("log"),
        "`replication log`: switch a leaderless cluster to the replicated log, for good. Requests wait for a moment",
    ),
    (
        LINKS,
        Some("reset"),
        "`links reset`: replace, one by one, this node's connections to other nodes that began with an old secret",
    ),
    (
        SEQUENCE,
        Some("on|off"),
        "Let one node order all pipelines and transactions, or spread the primaries over all nodes again",
    ),
    (REPLICAS, Some("N"), "Keep N copies of each shard from now on; needs the replicated log"),
    (
        BACKUP,
        Some("NAME"),
        "Make a backup of the data on disk, in data/backups/NAME of the --dir; under the replicated log, of the whole \
         cluster, with a part on each node",
    ),
    (SHUTDOWN, None, "Stop all nodes of the cluster at once; first says what would be lost, and asks if anything is"),
];

/// The request from the command line.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Request {
    access: NodeAccess,
    json: bool,
    is_dry_run: bool,
    is_local: bool,
    /// Whether `drain` ends only when the member is empty.
    waits: bool,
    /// Whether `share` may change what differs.
    agrees: bool,
    consent: ShutdownFlags,
    together: TogetherOrder,
    word: String,
    about: Option<String>,
}

/// Defines the command line of `admin`.
pub(crate) fn command() -> Command {
    let json = flag("json", "Print the answer as JSON");
    let command = Command::new("admin")
        .about("Sends an admin command to a running node: status, drain, backup and more")
        .subcommand_required(true)
        .disable_help_subcommand(true)
        .args(client::options("node").into_iter().chain([json]).map(|option| option.global(true)));
    let command = WORDS.iter().fold(command, |command, &(word, about, help)| {
        let dry_run = flag(DRY_RUN, "Only say what this would cost in copies and data");
        let local = flag(LOCAL, "Back up only this node's copies, as when some shards of the cluster are not served");
        let sub = Command::new(word).about(help).args(COSTLY.contains(&word).then_some(dry_run));
        let sub = sub.args((word == BACKUP).then_some(local));
        let wait = flag(WAIT, "End only when the member has no shard and no vote left, so that it can be stopped");
        let sub = sub.args((word == DRAIN).then_some(wait.conflicts_with(DRY_RUN)));
        command.subcommand(match about {
            None if word == SHARE => {
                sub.args([flag(DRY_RUN, "Only show the differences"), flag("yes", "Do not ask, even if nodes differ")])
            }
            None if word == SHUTDOWN => sub.args(ShutdownFlags::options()),
            Some(_) if word == SEQUENCE => {
                sub.arg(Arg::new("about").value_name("on|off").value_parser(["on", "off"]).required(true))
            }
            Some(name) => sub.arg(Arg::new("about").value_name(name).required(true)),
            None if word == REPAIR => sub.arg(
                Arg::new("about")
                    .long("shard")
                    .value_name("N")
                    .help("Compare only this shard; the node must have a copy"),
            ),
            None if word == HOTKEYS => sub.arg(
                Arg::new("about")
                    .long("count")
                    .value_name("N")
                    .help("List at most N keys, from 1 to 100 [default: 16]"),
            ),
            None => sub,
        })
    });
    command.subcommand(together::command())
}

/// Reads the request from the command line of `admin`.
pub(crate) fn request(matches: &ArgMatches) -> Request {
    let (word, below) = matches.subcommand().expect("clap demands one");
    Request {
        access: NodeAccess::from(below, "node"),
        json: below.get_flag("json"),
        agrees: word == SHARE && below.get_flag("yes"),
        is_dry_run: (COSTLY.contains(&word) || word == SHARE) && below.get_flag(DRY_RUN),
        is_local: word == BACKUP && below.get_flag(LOCAL),
        waits: word == DRAIN && below.get_flag(WAIT),
        consent: if word == SHUTDOWN { ShutdownFlags::from(below) } else { ShutdownFlags::default() },
        together: if word == together::WORD { TogetherOrder::from(below) } else { TogetherOrder::default() },
        word: word.to_owned(),
        about: below.try_get_one::<String>("about").ok().flatten().cloned(),
    }
}

/// Runs the request. Returns the text to print.
///
/// # Errors
/// Why it failed: the node's error, or a connection error.
pub(crate) fn run(request: &Request) -> Result<String, Refusal> {
    let access = &request.access;
    let is_question = QUESTIONS.contains(&request.word.as_str());
    let mut node = access.connect_with(if is_question { QUESTION_PATIENCE } else { client::ANSWER_PATIENCE })?;
    let mut ask = |words: &[&str]| client::ask(&mut node, words).map_err(|error| access.unreachable(error));
    let refused = |text: String| {
        let refusal = client::refused(&text);
        let hint = match () {
            () if text.starts_with("NOAUTH") => GIVE_PASSWORD,
            () if text.contains("TLS only") => client::GIVE_AUTHORITY,
            () if text.starts_with("NOPERM") => {
                "give a user with the right `+cluster|gridkv`; for `status`, `members` and `shards`, `+cluster|info` is \
                 enough"
            }
            () if request.word == SHUTDOWN && text.contains("cluster support disabled") => {
                "this node has no cluster: stop it with SIGTERM, or with `redis-cli shutdown`"
            }
            () if text.contains("cluster support disabled") => {
                "this node has no cluster: it runs with `--peer-listen none`; `redis-cli info` shows its state"
            }
            () if text.contains("unknown command") => "the server at this address is not a GridKV node",
            () => return refusal,
        };
        refusal.with_hint(hint)
    };
    if [SHUTDOWN, SHARE].contains(&request.word.as_str()) {
        let ask = |words: &[&str]| match ask(&[&["CLUSTER", "GRIDKV"], words].concat())? {
            FeedReply::Error(text) => Err(refused(text)),
            FeedReply::Value(Some(text)) => from_json(&text, access),
            _ => from_json(&[], access),
        };
        if request.word == SHARE {
            return sharing::share((request.agrees, request.is_dry_run, request.json), ask);
        }
        return shutdown::run(request.consent, request.is_dry_run, request.json, ask);
    }
    if request.word == together::WORD {
        return request.together.run(request.json, |words| match ask(&[&["CLUSTER", "GRIDKV"], words].concat())? {
            FeedReply::Error(text) => Err(refused(text)),
            FeedReply::Value(Some(text)) => from_json(&text, access),
            _ => from_json(&[], access),
        });
    }
    let mut words = vec!["CLUSTER", "GRIDKV", &request.word];
    words.extend(request.about.as_deref());
    words.extend(request.is_local.then_some(LOCAL));
    let mut cost = Value::Null;
    if COSTLY.contains(&request.word.as_str()) {
        match ask(&[&words[..2], &["COST"], &words[2..]].concat())? {
            FeedReply::Value(Some(text)) => {
                cost = serde_json::from_slice::<Value>(&text).unwrap_or_default()["cost"].clone()
            }
            FeedReply::Error(text) if request.is_dry_run => return Err(refused(text)),
            // A refusal comes again for the order.
            _ => {}
        }
    }
    if request.is_dry_run {
        return Ok(match cost {
            _ if request.json => as_json(&json!({ "cost": cost })),
            Value::Null => "nothing was changed; this would cost no copy and no data\n".to_owned(),
            _ => format!("nothing was changed; this would cost: {}\n", plain(&cost)),
        });
    }
    let warning = if cost.is_null() { String::new() } else { format!("warning: {}\n", plain(&cost)) };
    let done = |mut result: Value| {
        if !cost.is_null() {
            result["cost"] = cost.clone();
        }
        as_json(&result)
    };
    let mut answer = ask(&words)?;
    if request.waits && draining::is_under_way(&answer) {
        // The operator may want to take the drain back while it runs.
        eprint!("{warning}");
        let id = request.about.as_deref().expect("clap demands it");
        let text = draining::wait(id, || match ask(&["CLUSTER", "GRIDKV", "MEMBERS"])? {
            FeedReply::Error(text) => Err(refused(text)),
            FeedReply::Value(Some(text)) => from_json(&text, access),
            _ => from_json(&[], access),
        })?;
        return Ok(if request.json { done(json!({ "ok": true })) } else { text });
    }
    if request.word == REPAIR {
        let mut shown = Progress::default();
        while let FeedReply::Value(Some(text)) = &answer {
            let value: Value = serde_json::from_slice(text).unwrap_or_default();
            shown.show(&value);
            if value["running"] != Value::Bool(true) {
                break;
            }
            std::thread::sleep(PROGRESS);
            answer = ask(&["CLUSTER", "GRIDKV", "REPAIR-STATUS"])?;
        }
    }
    if let (REPLICATION, FeedReply::Value(Some(text))) = (request.word.as_str(), &answer) {
        let first: Value = serde_json::from_slice(text).unwrap_or_default();
        let mut last = first.clone();
        while switch::is_under_way(&last) && first["already"] != true {
            std::thread::sleep(PROGRESS);
            last = match ask(&["CLUSTER", "GRIDKV", "REPLICATION-STATUS"])? {
                FeedReply::Value(Some(text)) => serde_json::from_slice(&text).unwrap_or_default(),
                FeedReply::Error(text) => return Err(refused(text)),
                _ => Value::Null,
            };
        }
        return switch::outcome(&first, &last, plain).map(|text| if request.json { as_json(&last) } else { text });
    }
    if request.word == LINKS && matches!(answer, FeedReply::Number(1..)) {
        // The operator must know when a thief is out.
        let (mut least, mut since) = (u64::MAX, Instant::now());
        while let FeedReply::Value(Some(text)) = ask(&["CLUSTER", "GRIDKV", "STATUS"])? {
            std::thread::sleep(PROGRESS);
            match serde_json::from_slice::<Value>(&text).unwrap_or_default()["secret"]["outdated_links"].as_u64() {
                None | Some(0) => break,
                Some(left) if left < least => (least, since) = (left, Instant::now()),
                Some(left) if since.elapsed() > STANDSTILL => {
                    return Err(Refusal::new(format!("{left} old links are left")).with_hint("run this command again"));
                }
                Some(_) => {}
            }
        }
    }
    match answer {
        FeedReply::Error(text) => Err(refused(text)),
        FeedReply::Value(text) => {
            let value = from_json(&text.unwrap_or_default(), access)?;
            Ok(match request.word.as_str() {
                _ if request.json => as_json(&value),
                "status" => status(&with_access(value, access)),
                "members" => members(&value),
                SETTINGS => sharing::settings(&value),
                HOTKEYS => hot_keys(&value),
                REPAIR => repaired(&value),
                BACKUP => backup(&value),
                _ => shards(&value),
            })
        }
        FeedReply::Done if request.json => Ok(done(json!({ "ok": true }))),
        FeedReply::Done if request.word == TAKEOVER => {
            let next = "`gridkv-node admin status` names the next step";
            Ok(format!("done: the cluster goes on with the nodes in reach; {next}\n{warning}"))
        }
        FeedReply::Done if request.word == REPLICAS => {
            let next = "`gridkv-node admin status` shows how far";
            Ok(format!("done: copies are added or removed in the background; {next}\n{warning}"))
        }
        FeedReply::Done if request.word == SEQUENCE => Ok(match request.about.as_deref() {
            Some("on") => "done: `gridkv-node admin status` shows the sequencer, or why there is none\n",
            _ => "done: the primaries spread over all nodes, and ordered pipelines go command by command\n",
        }
        .to_owned()),
        FeedReply::Done => Ok(format!("done\n{warning}")),
        FeedReply::Number(version) if request.word == UPGRADE => Ok(match request.json {
            true => done(json!({ "ok": true, "version": version })),
            false => format!("done: the cluster has version {version}, and admits no older program\n"),
        }),
        FeedReply::Number(count) if request.json => {
            let counted = if request.word == LINKS { LINKS } else { "shards" };
            Ok(done(json!({ "ok": true, counted: count })))
        }
        FeedReply::Number(0) if request.word == LINKS => {
            Ok("no link of this node began with an old secret; ask every node\n".to_owned())
        }
        FeedReply::Number(count) if request.word == LINKS => Ok(format!(
            "{count} links of this node began with an old secret and were replaced; go on with the other nodes\n"
        )),
        FeedReply::Number(count) => {
            Ok(format!("done: {count} shards continue with the copies that are left\n{warning}"))
        }
    }
}

fn from_json(text: &[u8], access: &NodeAccess) -> Result<Value, Refusal> {
    serde_json::from_slice(text)
        .map_err(|error| Refusal::new(format!("{} did not answer with JSON: {error}", access.node)))
}

/// One line of JSON.
fn as_json(value: &Value) -> String {
    json_line(&value.to_string()) + "\n"
}

/// A value in readable form: texts without quotes, lists with commas, nothing as `-`.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) if text.is_empty() => "-".to_owned(),
        // Texts from other nodes must not control the terminal.
        Value::String(text) => text.chars().map(|c| if is_steering(c) { '?' } else { c }).collect(),
        Value::Null => "-".to_owned(),
        Value::Array(list) if list.is_empty() => "-".to_owned(),
        Value::Array(list) => list.iter().map(plain).collect::<Vec<_>>().join(","),
        Value::Bool(yes) => if *yes { "yes" } else { "no" }.to_owned(),
        other => json_line(&other.to_string()),
    }
}

/// Formats rows as a table; the first row has the headings. Each column is as wide as necessary.
fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.first().map_or(0, Vec::len);
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let line = |row: &Vec<String>| {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        cells.join("  ").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

fn heads(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// The folder of a backup; of a cluster's, all parts and how to gather them.
fn backup(value: &Value) -> String {
    let folder = |of: &Value| format!("{} ({} files, {} bytes)", plain(&of["path"]), of["files"], of["bytes"]);
    let Some(parts) = value["parts"].as_array() else { return folder(value) + "\n" };
    let rows: Vec<_> = parts.iter().map(|part| vec![plain(&part["node"]), folder(part)]).collect();
    format!(
        "the backup of the cluster has these parts, each on its node:\n{}\
         copy each into a subfolder of one folder, such as with `rsync -a HOST:PATH/ FOLDER/HOST/`; then \
         `gridkv-node check FOLDER` tests the backup, and `gridkv-node import FOLDER` restores it\n",
        table(&rows)
    )
}

/// What the node's disk has lacked, if anything.
fn disk_here(here: &Value) -> Option<String> {
    let counts = [
        ("returning", "copies from disk are catching up"),
        ("damaged_values", "damaged values were fetched again"),
        ("lost_commits", "times committed writes were lost"),
    ];
    let count = |(name, text): &(&str, &str)| Some(format!("{} {text}", here[*name].as_u64().filter(|n| *n > 0)?));
    let files = &here["damaged_files"];
    let files = files.is_string().then(|| format!("damaged files were moved to {}", plain(files)));
    let found: Vec<String> = counts.iter().filter_map(count).chain(files).collect();
    (!found.is_empty()).then(|| found.join("; "))
}

/// The state of the node itself, and its problems.
fn this_node(value: &Value) -> String {
    let mut text = format!(
        "{}, clock differs by up to {} ms from other nodes",
        plain(&value["me"]),
        plain(&value["clock_offset_ms"])
    );
    let faults = [
        ("isolated", "cut off: does not reach a majority of the voters"),
        ("quarantined", "coordinates no writes: its clock is wrong"),
        ("disk_failed", "does not vote: its directory cannot be written"),
    ];
    for (_, fault) in faults.iter().filter(|(key, _)| value[*key] == Value::Bool(true)) {
        text += &format!("; {fault}");
    }
    text
}

/// The quorums of the shards with the fewest copies, if their sets are smaller than configured.
fn smallest_set(status: &Value) -> String {
    let set = &status["smallest_set"];
    let [copies, write, read] = ["copies", "write_quorum", "read_quorum"].map(|name| plain(&set[name]));
    match set.is_null() || set["copies"] == status["replicas"] {
        true => String::new(),
        false => format!(" (now as few as {copies}, {write} to write, {read} to read)"),
    }
}

/// How many copies this node has, and how far it has filled incomplete ones.
fn copies_here(here: &Value) -> String {
    let (copies, to_fill) = (here["copies"].as_f64().unwrap_or(0.0), here["to_fill"].as_f64().unwrap_or(0.0));
    if to_fill == 0.0 {
        return format!("{copies}, complete");
    }
    let done = (100.0 * (1.0 - to_fill / copies.max(to_fill))).floor();
    let left = match here["fill_seconds_left"].as_u64() {
        Some(seconds) => format!("{seconds} s left"),
        None => "no data arrives at the moment".into(),
    };
    format!("{copies}, {done} % synced, {left}")
}

/// How far the other nodes are behind the primaries of the node that was asked.
fn replica_lag(lag: &Value) -> String {
    let Some(replicas) = lag["replicas"].as_array() else { return "not measured without the replicated log".into() };
    let of = |replica: &Value| {
        let (seconds, syncing) = (replica["seconds"].as_f64().unwrap_or(0.0), &replica["syncing"]);
        let behind = match replica["records"] == 0 && seconds == 0.0 {
            true => "none".to_owned(),
            false => format!("{} records, {seconds:.1} s", plain(&replica["records"])),
        };
        let syncing = if syncing == 0 { String::new() } else { format!(", {} shards not in sync", plain(syncing)) };
        format!("{}: {behind}{syncing}", plain(&replica["peer"]))
    };
    match replicas.iter().map(of).collect::<Vec<_>>().join("; ") {
        none if none.is_empty() => "this node is the primary of no shard with replicas; primaries measure it".into(),
        all => format!("behind this node's {} primaries: {all}", plain(&lag["primary_of"])),
    }
}

/// Has the commands of the line `to do` log in as this one did, at the node that was asked unless they name another.
fn with_access(mut value: Value, access: &NodeAccess) -> Value {
    if let Value::String(text) = &mut value["to_do"] {
        let flags = access.flags(!text.contains("admin --node"));
        *text = text.replace("`gridkv-node admin ", &format!("`gridkv-node admin {flags}"));
    }
    value
}

/// What carries the links of the node, and which of them stay on TCP.
fn transport(used: &Value) -> String {
    let Some(chosen) = used["chosen"].as_str().filter(|chosen| *chosen != "tcp") else { return "tcp".to_owned() };
    let moved = format!("{} on {} links", plain(&used["chosen"]), plain(&used["links"][chosen]));
    let node = |node: &Value| match &node["problem"] {
        Value::Null => plain(&node["peer"]),
        problem => format!("{} ({})", plain(&node["peer"]), plain(problem)),
    };
    match used["on_tcp"].as_array().into_iter().flatten().map(node).collect::<Vec<_>>().join(", ") {
        none if none.is_empty() => moved,
        nodes => format!("{moved}; tcp on {}, with {nodes}", plain(&used["links"]["tcp"])),
    }
}

/// Whether the nodes have a secret, how far its change is, and what to do next.
fn secret(secret: &Value) -> String {
    if secret.is_null() {
        return "not encrypted".to_owned();
    }
    let behind = plain(&secret["behind"]);
    let old = match secret["outdated_links"].as_u64() {
        None | Some(0) => String::new(),
        Some(count) => {
            format!("; {count} links began with an old secret: `gridkv-node admin links reset` replaces them")
        }
    };
    if secret["accepts_plain"] == Value::Bool(true) {
        let next = match behind.as_str() {
            "-" => "all nodes have it, so restart each one without `--peers`".to_owned(),
            behind => format!("without it, or not heard yet: {behind}"),
        };
        return format!("the cluster gets its first secret; anybody can still join; {next}");
    }
    let step = match secret["stage"].as_str() {
        Some("next added") => "encrypted; the secret changes, step 1 of 3",
        Some("old kept") => "encrypted; the secret changes, step 2 of 3",
        _ if behind == "-" => return format!("encrypted, one secret file on all nodes{old}"),
        _ => "encrypted",
    };
    match behind.as_str() {
        "-" => format!("{step}: all nodes have it, go on with `gridkv-node secret next`"),
        behind => format!("{step}; not heard lately, or with another secret file: {behind}"),
    }
}

/// The cluster version, and whether the node's program speaks a higher one.
fn version(value: &Value) -> String {
    match (value["version"].as_u64(), value["highest_version"].as_u64()) {
        (Some(version), Some(highest)) if version < highest => {
            format!("{version}; this node's program speaks {highest}")
        }
        _ => plain(&value["version"]),
    }
}

fn status(value: &Value) -> String {
    let at = |path: &str| plain(value.pointer(path).unwrap_or(&Value::Null));
    let rows = [
        ("state", at("/state")),
        ("cluster", at("/cluster")),
        ("epoch", at("/epoch")),
        ("version", version(value)),
        ("replication", at("/replication")),
        ("this node", this_node(value)),
        ("leader", at("/leader")),
        ("voters", at("/voters")),
        (
            "members",
            format!("{}, {} alive, {} draining", at("/members/present"), at("/members/alive"), at("/members/draining")),
        ),
        (
            "copies",
            format!(
                "{}, {} to write, {} to read{}; {} missing, {} more nodes may fail",
                at("/replicas"),
                at("/write_quorum"),
                at("/read_quorum"),
                smallest_set(value),
                at("/copies_missing"),
                at("/failures_tolerated")
            ),
        ),
        (
            "shards",
            format!(
                "{}, {} degraded, {} blocked, {} at risk, {} syncing, {} moving",
                at("/shards/total"),
                at("/shards/degraded"),
                at("/shards/blocked"),
                at("/shards/at_risk"),
                at("/shards/filling"),
                at("/shards/moving")
            ),
        ),
        ("copies here", copies_here(&value["here"])),
        ("replica lag", replica_lag(&value["lag"])),
        ("between nodes", secret(&value["secret"])),
        ("transport", transport(&value["transport"])),
        (
            "losses accepted",
            value["possible_loss"]
                .as_str()
                .map_or_else(|| at("/shards/losses"), |why| format!("{}: {why}", at("/shards/losses"))),
        ),
        (
            "operations here",
            format!(
                "{}, {} failed, {} unknown, {} running; {} refused because the nodes' maps differed",
                at("/here/operations"),
                at("/here/failed"),
                at("/here/unknown"),
                at("/here/under_way"),
                at("/here/refused_epoch")
            ),
        ),
        (
            "repaired here",
            format!(
                "{} by reads, {} by comparing; {} hints wait",
                at("/here/read_repairs"),
                at("/here/differences_repaired"),
                at("/here/hints")
            ),
        ),
    ];
    let to_do = value["to_do"].as_str().map(|_| ("to do", at("/to_do")));
    let rows = rows[..1].iter().cloned().chain(to_do).chain(rows[1..].iter().cloned());
    let rows = rows.chain(zones(value).map(|text| ("zones", text)));
    let rows = rows.chain(value["too_few_shards"].as_str().map(|_| ("sizing", at("/too_few_shards"))));
    let rows = rows.chain(value["read_leases"].as_str().map(|_| ("read leases", at("/read_leases"))));
    let rows = rows.chain(value["pipelines"].as_str().map(|_| ("pipelines", at("/pipelines"))));
    let rows = rows.chain(sequencer(value).map(|text| ("sequencer", text)));
    let rows = rows.chain(disk_here(&value["here"]).map(|text| ("disk here", text)));
    let rows = rows.chain(value.get("remote_backup").map(|backup| ("last backup", last_backup(backup))));
    let rows = rows.chain(value["exports"].as_array().into_iter().flatten().map(|it| ("export", export_lag(it))));
    let rows = rows.chain(value.get("users").map(|users| ("users", sharing::users(users))));
    table(&rows.map(|(name, value)| vec![name.to_owned(), value]).collect::<Vec<_>>())
}

/// The sequencer, or why there is none; nothing if the cluster neither has nor could have the sequence.
fn sequencer(status: &Value) -> Option<String> {
    if status["could_sequence"] == true {
        return Some("none; `gridkv-node admin sequence on` speeds up ordered pipelines and transactions".to_owned());
    }
    let sequence = status.get("sequence")?;
    let awaited = sequence["waits_for_shards"].as_array().map_or(0, Vec::len);
    let text = match (&sequence["peer"], &sequence["obstacle"]) {
        (Value::Null, _) if awaited > 0 => format!("none until {awaited} shards have a quorum again"),
        (Value::Null, Value::Null) if sequence["has_all_primaries"] == false => {
            "none yet: each shard needs a primary".to_owned()
        }
        (Value::Null, Value::Null) => {
            "none yet: one node needs a complete copy of every shard, and all primaries".to_owned()
        }
        (Value::Null, _) if status["members"]["present"] == 1 => return None,
        (Value::Null, obstacle) if sequence["lacks_copies"] == true => format!(
            "none: {}, so pipelines go command by command; `gridkv-node admin replicas 3` ends that",
            plain(obstacle)
        ),
        (Value::Null, obstacle) => format!(
            "none: {}, so pipelines go command by command; `CONFIG SET pipeline-order off` trades their order for speed",
            plain(obstacle)
        ),
        _ if sequence["sequencer"] == status["me"] => {
            format!("this node; {} batches await their commit", plain(&status["here"]["open_batches"]))
        }
        (peer, _) => plain(peer),
    };
    let is_spread = sequence["has_all_primaries"] == false && !sequence["peer"].is_null();
    Some(match sequence["left_out"].as_u64() {
        Some(count @ 1..) => format!("{text}; {count} shards take no part until they have a quorum again"),
        _ if is_spread => format!("{text}; all nodes have primaries, so a pipeline takes three round trips"),
        _ => text,
    })
}

/// What `gridkv-node backup` has reported.
fn last_backup(backup: &Value) -> String {
    let time = |name: &str| Some(humantime::format_duration(Duration::from_secs(backup[name].as_u64()?)));
    let age = time("age_seconds").map_or("none so far".to_owned(), |age| format!("{age} ago"));
    match time("max_age_seconds").filter(|_| backup["overdue"] == true) {
        Some(most) => format!("{age}; overdue after {most}: see the log of `gridkv-node backup`"),
        None => age,
    }
}

fn export_lag(export: &Value) -> String {
    format!("{} is {:.1} s behind", plain(&export["target"]), export["lag_ms"].as_f64().unwrap_or_default() / 1000.0)
}

/// The nodes of each zone, and the zones that the cluster cannot lose; nothing if no node has a zone.
fn zones(status: &Value) -> Option<String> {
    let zones = status["zones"].as_object().filter(|zones| zones.keys().any(|zone| !zone.is_empty()))?;
    let name = |zone: &str| if zone.is_empty() { "no zone".to_owned() } else { plain(&zone.into()) };
    let counts = Vec::from_iter(zones.iter().map(|(zone, count)| format!("{count} in {}", name(zone)))).join(", ");
    let critical = Vec::from_iter(status["critical_zones"].as_array()?.iter().filter_map(Value::as_str).map(name));
    Some(match critical.is_empty() {
        true => counts,
        false => format!("{counts}; the loss of the nodes in {} would stop the cluster", critical.join(" or ")),
    })
}

/// Shows the progress of a repair in one line that is overwritten, if a person watches.
#[derive(Default)]
struct Progress {
    written: bool,
}

impl Progress {
    fn show(&mut self, value: &Value) {
        if !io::stderr().is_terminal() {
            return;
        }
        if value["running"] == Value::Bool(true) {
            eprint!("\r{} of {} shards compared, {} differed", value["done"], value["shards"], value["differed"]);
            self.written = true;
        } else if std::mem::take(&mut self.written) {
            eprint!("\r\x1b[K");
        }
    }
}

fn repaired(value: &Value) -> String {
    let at = |name: &str| plain(&value[name]);
    let mut text = format!(
        "shards compared: {}, different: {}; entries sent: {}, received: {}\n",
        at("done"),
        at("differed"),
        at("sent"),
        at("received")
    );
    if value["incomplete"] != 0 {
        text += &format!(
            "not compared with every copy, or still different: {}; a copy was unreachable, in a full sync or too busy\n",
            at("incomplete")
        );
    }
    text
}

fn members(value: &Value) -> String {
    let mut rows = vec![heads(&[
        "NO",
        "ID",
        "STATE",
        "ROLES",
        "CLIENTS",
        "PEERS",
        "ZONE",
        "WEIGHT",
        "CORES",
        "SHARDS",
        "SYNCING",
        "PRIMARIES",
    ])];
    for member in value.as_array().into_iter().flatten() {
        let yes = |key: &str| member[key] == Value::Bool(true);
        let standing = plain(&member["standing"]);
        let state = match (yes("alive"), standing.as_str()) {
            (_, "lost") => "lost".to_owned(),
            (true, _) if yes("link_broken") => format!("{standing}, link broken"),
            (true, _) if yes("slow") => format!("{standing}, slow"),
            (true, _) => standing,
            (false, "up" | "away") => "away".to_owned(),
            (false, _) => format!("{standing}, away"),
        };
        let roles: Vec<&str> = [("me", "this"), ("sequencer", "sequencer"), ("leader", "leader"), ("voter", "voter")]
            .iter()
            .filter(|(key, _)| yes(key))
            .map(|(_, role)| *role)
            .collect();
        let mut row = vec![plain(&member["no"]), plain(&member["id"]), state];
        row.push(if roles.is_empty() { "-".to_owned() } else { roles.join(",") });
        let more = ["client", "peer", "zone", "weight", "cores", "shards", "filling", "orders"];
        row.extend(more.iter().map(|key| plain(&member[*key])));
        rows.push(row);
    }
    table(&rows)
}

/// The node has escaped the keys, so that redis-cli reads them between quotes.
fn hot_keys(value: &Value) -> String {
    let mut rows = vec![heads(&["READS/S", "WRITES/S", "DB", "KEY"])];
    for hot in value.as_array().into_iter().flatten() {
        let mut row = ["reads_per_second", "writes_per_second", "database"].map(|name| plain(&hot[name])).to_vec();
        let key = if hot["key"] == "" { String::new() } else { plain(&hot["key"]) };
        let rest =
            if hot["truncated"] == true { format!("... ({} bytes)", plain(&hot["key_len"])) } else { String::new() };
        row.push(format!("\"{key}\"{rest}"));
        rows.push(row);
    }
    if rows.len() == 1 {
        return "no hot keys now (a user with key patterns sees only those keys)\n".to_owned();
    }
    table(&rows)
}

fn shards(value: &Value) -> String {
    let keys = ["shard", "epoch", "stage", "replicas", "filling", "joining", "leaving", "orderer", "serving", "losses"];
    let mut rows = vec![heads(&[
        "SHARD", "EPOCH", "STAGE", "REPLICAS", "SYNCING", "JOINING", "LEAVING", "PRIMARY", "SERVING", "LOSSES", "STATE",
    ])];
    for shard in value.as_array().into_iter().flatten() {
        let yes = |key: &str| shard[key] == Value::Bool(true);
        let mut row: Vec<String> = keys.iter().map(|key| plain(&shard[*key])).collect();
        let state = match (yes("readable"), yes("writable")) {
            (true, true) => "ok",
            (true, false) => "no writes",
            (false, true) => "no reads",
            (false, false) => "blocked",
        };
        row.push(state.to_owned());
        rows.push(row);
    }
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(words: &[&str]) -> Result<Request, clap::Error> {
        command().try_get_matches_from([&["admin"], words].concat()).map(|matches| request(&matches))
    }

    #[test]
    fn options_stand_before_or_behind_the_word() {
        command().debug_assert();
        let request = asked(&["--node", "a:1", "drain", "3", "--json", "--user", "ann", "--password", "x"]).unwrap();
        let expected = Request {
            agrees: false,
            access: NodeAccess {
                node: "a:1".into(),
                user: "ann".into(),
                password: Some("x".into()),
                ..NodeAccess::default()
            },
            json: true,
            is_dry_run: false,
            is_local: false,
            waits: false,
            together: TogetherOrder::default(),
            consent: ShutdownFlags::default(),
            word: "drain".into(),
            about: Some("3".into()),
        };
        assert_eq!(request, expected);
        assert_eq!(asked(&["status", "--node", "b:2"]).unwrap().access.node, "b:2");
        assert!(asked(&[]).is_err() && asked(&["drain"]).is_err() && asked(&["status", "3"]).is_err());
    }

    #[test]
    fn a_repair_is_of_all_shards_or_of_one() {
        assert_eq!(asked(&["repair"]).unwrap().about, None);
        assert_eq!(asked(&["repair", "--shard", "7", "--json"]).unwrap().about.as_deref(), Some("7"));
        assert!(asked(&["repair", "7"]).is_err() && asked(&["status", "--shard", "7"]).is_err());
        let mut end = json!({"done": 32, "differed": 1, "incomplete": 0, "sent": 5, "received": 6});
        assert_eq!(repaired(&end), "shards compared: 32, different: 1; entries sent: 5, received: 6\n");
        end["incomplete"] = json!(2);
        assert!(repaired(&end).lines().nth(1).unwrap().contains("different: 2; a copy"));
    }

    #[test]
    fn whoever_changes_the_secret_reads_when_to_go_on() {
        let said = |stage: &str, behind: &[&str]| secret(&json!({"stage": stage, "behind": behind}));
        assert_eq!(secret(&Value::Null), "not encrypted");
        assert_eq!(said("one", &[]), "encrypted, one secret file on all nodes");
        let old = secret(&json!({"stage": "one", "behind": [], "outdated_links": 4}));
        assert!(old.ends_with("4 links began with an old secret: `gridkv-node admin links reset` replaces them"));
        assert!(said("one", &["10.0.0.3:7380"]).ends_with("or with another secret file: 10.0.0.3:7380"));
        assert!(said("next added", &[]).contains("step 1 of 3: all nodes have it, go on"));
        assert!(said("old kept", &["10.0.0.3:7380"]).contains("step 2 of 3; not heard lately"));
    }

    #[test]
    fn the_status_shows_the_quorums_of_sets_that_have_got_smaller() {
        let with = |copies: u8| {
            let set = json!({"copies": copies, "write_quorum": 1, "read_quorum": 1});
            smallest_set(&json!({"replicas": 3, "smallest_set": set}))
        };
        assert_eq!(with(1), " (now as few as 1, 1 to write, 1 to read)");
        assert_eq!(with(3) + &smallest_set(&json!({"replicas": 3})), "");
    }

    #[test]
    fn the_status_says_whether_the_cluster_can_be_upgraded() {
        assert_eq!(version(&json!({"version": 10, "highest_version": 11})), "10; this node's program speaks 11");
        assert_eq!(version(&json!({"version": 11, "highest_version": 11})), "11");
    }

    #[test]
    fn a_node_says_how_far_it_is_with_its_copies() {
        let here =
            |to_fill: f64, left: Option<u64>| json!({"copies": 256, "to_fill": to_fill, "fill_seconds_left": left});
        assert_eq!(copies_here(&here(0.0, Some(0))), "256, complete");
        assert_eq!(copies_here(&here(64.5, Some(7))), "256, 74 % synced, 7 s left");
        assert_eq!(copies_here(&here(256.0, None)), "256, 0 % synced, no data arrives at the moment");
    }

    #[test]
    fn the_status_names_what_the_disk_has_lacked() {
        assert!(!status(&json!({"here": {"returning": 0, "damaged_files": null}})).contains("disk here"));
        let text = status(&json!({"here": {"returning": 2, "lost_commits": 0, "damaged_files": "/d/damaged"}}));
        assert!(
            text.ends_with("2 copies from disk are catching up; damaged files were moved to /d/damaged\n"),
            "{text}"
        );
    }

    #[test]
    fn tables_are_aligned_and_plain() {
        let text = members(&json!([
            {"no": 1, "id": "00ff", "standing": "up", "alive": true, "me": true, "voter": true, "client": "10.0.0.1:7379",
             "zone": "", "shards": 256},
            {"no": 12, "id": "11ff", "standing": "draining", "alive": false, "client": "10.0.0.12:7379",
             "zone": "a\u{1b}[2J", "shards": 7},
        ]));
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 3);
        assert!(lines[1].starts_with("1   00ff  up              this,voter  10.0.0.1:7379   -  "), "{text}");
        assert!(lines[2].starts_with("12  11ff  draining, away  -           10.0.0.12:7379  -  "), "{text}");
        assert!(lines[2].contains("a?[2J") && text.is_ascii() && !text.contains('\u{1b}'), "{text}");
        let text = shards(&json!([
            {"shard": 0, "replicas": [1, 2, 3], "filling": [], "joining": null, "readable": true, "writable": false}
        ]));
        assert!(text.lines().nth(1).unwrap().ends_with("no writes") && text.contains("1,2,3"), "{text}");
        let text = status(&json!({"state": "ok", "members": {"present": 3, "alive": 2, "draining": 0}}));
        assert!(text.contains("state            ok\n") && text.contains("3, 2 alive, 0 draining\n"), "{text}");
        let mut sick = json!({"me": 2, "clock_offset_ms": 900, "isolated": false, "shards": {"at_risk": 7}});
        assert!(status(&sick).contains("2, clock differs by up to 900 ms from other nodes\n"), "{}", status(&sick));
        (sick["quarantined"], sick["disk_failed"]) = (true.into(), true.into());
        let text = status(&sick);
        assert!(
            text.contains("other nodes; coordinates no writes: its clock is wrong; does not vote: its directory"),
            "{text}"
        );
        assert!(text.contains(" 7 at risk,"), "{text}");
    }
}
