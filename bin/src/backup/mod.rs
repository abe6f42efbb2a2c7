//! `gridkv-node backup` and `backups`, and `check` of such a backup: backups that lie outside of the cluster.
//!
//! ```text
//!   node ── DUMPALL ──▶ source ─▶ packing ◀─ reuse          shelf ─▶ stored ─▶ check, import
//!                                    ▼          ▲             ▲
//!            making, lease ─────▶  place: a folder, or a bucket; its objects are in `format`  ◀───── retention
//! ```
//!
//! This file has the command lines and the schedule. Not here: the backups that a node keeps on its own disk
//! (`offline`), and the restore (`import/remote.rs`).

mod format;
mod lease;
mod making;
mod packing;
mod place;
mod retention;
mod reuse;
mod shelf;
mod source;
mod stored;

use std::time::{Duration, SystemTime};

use clap::{Arg, ArgMatches, Command, value_parser};
use serde_json::json;

use crate::client::{self, NodeAccess};
use crate::flag::flag;
use crate::offline::{millis, written};
use crate::progress::size;
use crate::refusal::Refusal;
use crate::server::say;
use making::BackupMaker;
use retention::RetentionRule;
pub(crate) use shelf::locate;
use shelf::{BackupShelf, manifest_object};
pub(crate) use stored::StoredBackup;

/// The longest pause after a scheduled backup that has failed.
const AFTER_FAILURE: Duration = Duration::from_secs(60);
const LONGEST_TIME: Duration = Duration::from_secs(3650 * 24 * 3600);

/// What the command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PlaceOrder {
    Make(Box<BackupPlan>),
    /// With whether the list is JSON.
    List(String, bool),
    Check(String),
    /// `restore` cannot read these backups.
    Restore,
}

/// The command line of `backup`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct BackupPlan {
    to: String,
    from: NodeAccess,
    every: Option<Duration>,
    alert_after: Option<Duration>,
    retention: RetentionRule,
    adopts: bool,
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text).ok().filter(|time| *time <= LONGEST_TIME);
    time.ok_or_else(|| "write a time such as 30m, 1h or 2d".to_owned())
}

/// Defines the command lines.
pub(crate) fn commands() -> [Command; 2] {
    let option = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(value).help(help)
    };
    let count = |name, help| option(name, "N", help).value_parser(value_parser!(u32).range(1..));
    let pause = |text: &str| match parse_time(text)? {
        Duration::ZERO => Err("the time between two backups cannot be 0".to_owned()),
        time => Ok(time),
    };
    let backup = Command::new("backup")
        .about("Writes the keys, users, settings and libraries of a node or its cluster to a folder or to S3")
        .after_help(
            "A backup has one moment, and sends only what the place lacks. --node takes several addresses with commas \
             between them. S3 is set up by the usual variables and profiles, such as AWS_ACCESS_KEY_ID, AWS_PROFILE \
             and AWS_ENDPOINT_URL. To restore:\n\n  gridkv-node import PLACE/latest --into HOST:PORT",
        )
        .arg(option("to", "PLACE", "A folder, or s3://BUCKET/PREFIX").required(true))
        .arg(option("every", "TIME", "Keep running, and make a backup this often, such as 1h").value_parser(pause))
        .arg(count("keep", "After a backup, remove all but the newest N [default: keep all]"))
        .arg(count("keep-daily", "Also keep the newest backup of each of N days, in UTC"))
        .arg(
            option(
                "alert-after",
                "TIME",
                "Monitoring calls an older backup overdue; 0 for never [default: twice --every]",
            )
            .value_parser(parse_time),
        )
        .arg(flag("adopt", "Go on although the place has the backups of another cluster, or of data that is lost"))
        .args(client::options("node"));
    let backups = Command::new("backups")
        .about("Lists the backups that `gridkv-node backup` has written to a folder or to S3")
        .arg(Arg::new("PLACE").required(true).help("A folder, or s3://BUCKET/PREFIX"))
        .arg(flag("json", "Print JSON instead of a table"));
    [backup, backups]
}

/// Reads the command line of an order, if it is about a place.
pub(crate) fn order(name: &str, matches: &ArgMatches) -> Option<PlaceOrder> {
    let text = |name: &str| matches.get_one::<String>(name).expect("clap demands it").clone();
    match name {
        "backup" => Some(PlaceOrder::Make(Box::new(BackupPlan {
            to: text("to"),
            from: NodeAccess::from(matches, "node"),
            every: matches.get_one("every").copied(),
            alert_after: matches.get_one("alert-after").copied(),
            retention: RetentionRule {
                last: matches.get_one("keep").copied(),
                daily: matches.get_one("keep-daily").copied(),
            },
            adopts: matches.get_flag("adopt"),
        }))),
        "backups" => Some(PlaceOrder::List(text("PLACE"), matches.get_flag("json"))),
        "check" => locate(&text("DIR")).map(|_| PlaceOrder::Check(text("DIR"))),
        "restore" => locate(&text("BACKUP")).map(|_| PlaceOrder::Restore),
        _ => None,
    }
}

/// Runs an order. Returns the text to print.
///
/// # Errors
/// The place or the node cannot be used, or a check has found a fault.
pub(crate) fn run(order: &PlaceOrder) -> Result<String, Refusal> {
    match order {
        PlaceOrder::Make(plan) => back_up(plan),
        PlaceOrder::List(address, json) => list(address, *json),
        PlaceOrder::Check(address) => StoredBackup::open(locate(address).unwrap_or((address, "latest")))?.check(),
        PlaceOrder::Restore => Err(Refusal::new("a backup of `gridkv-node backup` is restored into a running node")
            .with_hint("start an empty node or cluster, and run `gridkv-node import PLACE/latest --into ADDRESS`")),
    }
}

/// A schedule ends only if its first backup fails, because that is most likely a mistake of its setup.
fn back_up(plan: &BackupPlan) -> Result<String, Refusal> {
    let access = plan.from.clone().with_password_read()?;
    if access.node.contains("://") {
        // It may hold a password, so it is not shown.
        let hint = "give HOST:PORT, and the rest with --user, --password-file and --tls";
        return Err(Refusal::new("the address of a node must not be a URL").with_hint(hint));
    }
    let nodes =
        &Vec::from_iter(access.node.split(',').map(|it| NodeAccess { node: it.trim().into(), ..access.clone() }));
    let overdue_after = plan.alert_after.or(plan.every.map(|every| 2 * every)).map(|time| time.as_millis() as u64);
    // The alert must fire also if no backup ever succeeds, or if a restart has made the cluster forget it.
    let arm_alert = || _ = overdue_after.map(|_| source::report(nodes, 0, overdue_after));
    arm_alert();
    shelf::require_place(&plan.to)?;
    let place = &place::open(&plan.to)?;
    let make = |adopts| {
        let (manifest, text) = BackupMaker { place, nodes, adopts, retention: plan.retention }.make()?;
        if let Err(why) = source::report(nodes, manifest.made, overdue_after) {
            eprintln!("warning: the backup is whole, but the cluster's monitoring does not know of it: {why}");
        }
        Ok::<_, Refusal>(text)
    };
    let mut began = SystemTime::now();
    let first = make(plan.adopts)?;
    let Some(every) = plan.every else { return Ok(first) };
    let mut made = Ok(first);
    loop {
        let pause = match &made {
            Ok(text) => {
                say(text.trim_end());
                every.saturating_sub(began.elapsed().unwrap_or_default())
            }
            Err(Refusal { message, hint }) => {
                eprintln!("error: {message}{}", hint.as_ref().map_or(String::new(), |hint| format!("\nhint: {hint}")));
                arm_alert();
                every.min(AFTER_FAILURE)
            }
        };
        std::thread::sleep(pause);
        (began, made) = (SystemTime::now(), make(false));
    }
}

fn list(address: &str, json: bool) -> Result<String, Refusal> {
    let place = &*place::open(address)?;
    if !place::is_url(address) && !std::path::Path::new(address).is_dir() {
        return Err(Refusal::new(format!("there is no folder {address}")).with_hint("check the path"));
    }
    let shelf = BackupShelf::read(place)?;
    for (name, fault) in &shelf.faulty {
        eprintln!("warning: {} {fault}", place.shown(&manifest_object(name)));
    }
    if json {
        let rows = shelf.backups.iter().map(|(name, it)| {
            let (made, source) = (written(it.made), &it.source);
            json!({ "name": name, "made": made, "keys": it.keys, "bytes": it.bytes, "sent": it.sent, "source": source })
        });
        return Ok(format!("{:#}\n", serde_json::Value::from_iter(rows)));
    }
    if shelf.backups.is_empty() {
        return Ok(format!("{} has no backup\n", place.shown("")));
    }
    let row = |[name, age, keys, bytes, sent, source]: [&str; 6]| {
        format!("{name:<19}  {age:>12}  {keys:>11}  {bytes:>9}  {sent:>9}  {source}\n")
    };
    let rows = shelf.backups.iter().map(|(name, it)| {
        let minutes = millis(SystemTime::now()).saturating_sub(it.made) / 60_000;
        let age = format!("{}d {:02}h {:02}m", minutes / 1440, minutes / 60 % 24, minutes % 60);
        row([name, &age, &it.keys.to_string(), &size(it.bytes), &size(it.sent), &it.source])
    });
    Ok(row(["NAME", "AGE", "KEYS", "SIZE", "SENT", "OF"]) + &rows.collect::<String>())
}
