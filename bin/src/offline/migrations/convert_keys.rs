//! `gridkv-node convert-keys`: shows the keys that the first release may have stored with `0xFF` in front, and moves
//! them to database 0 or leaves them for good. The work is in `engine/src/disk/migrations/old_keys/`.

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Arg, ArgMatches, Command};
use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::disk::migrations::{KeyReport, OldKey, convert_keys};

use crate::flag::flag;
use crate::offline::{data_of, millis, parse_time, refused, written};
use crate::refusal::Refusal;

pub(crate) const NAME: &str = "convert-keys";
/// Keys that are listed without `--all`.
const LISTED: usize = 20;

/// What the operator has said about the keys in doubt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyDecision {
    /// Only keys written before this moment are converted.
    before: Option<Millis>,
    writes: bool,
    lists_all: bool,
}

impl KeyDecision {
    pub(crate) fn of(matches: &ArgMatches) -> KeyDecision {
        let keeps = matches.get_flag("keep");
        let before = if keeps { Some(0) } else { matches.get_one::<SystemTime>("before").copied().map(millis) };
        KeyDecision { before, writes: keeps || matches.get_flag("yes"), lists_all: matches.get_flag("all") }
    }
}

/// Defines the command line, but for the directory.
pub(crate) fn command() -> Command {
    let before = Arg::new("before").long("before").value_name("TIME").value_parser(parse_time);
    Command::new(NAME)
        .about("Shows or converts a stopped node's keys that the first release stored with the byte 0xFF in front")
        .arg(flag("yes", "Convert the keys; without it nothing is changed"))
        .arg(before.help("Only keys written before the upgrade at this time; in UTC, such as '2026-12-24 18:00:00'"))
        .arg(
            flag("keep", "Leave the listed keys in their databases, and end the warning")
                .conflicts_with_all(["yes", "before"]),
        )
        .arg(flag("all", "List all keys, not only the oldest and the newest"))
}

/// Returns the text to print.
pub(crate) fn run(dir: &Path, decision: KeyDecision) -> Result<String, Refusal> {
    if let Some(before) = decision.before.filter(|before| *before > millis(SystemTime::now())) {
        let message = format!("--before {} is in the future; nothing was changed", written(before));
        return Err(Refusal::new(message).with_hint("give the time of the upgrade in UTC, or with its offset: +01:00"));
    }
    let report = convert_keys(&data_of(dir), decision.before, decision.writes).map_err(refused)?;
    Ok(describe(&report, decision))
}

fn describe(report: &KeyReport, decision: KeyDecision) -> String {
    if *report == KeyReport::default() {
        return "no key needs a conversion\n".to_owned();
    }
    let (keys, mut text) = (&report.in_doubt, String::new());
    let left_out = match decision.lists_all {
        true => 0..0,
        false => LISTED / 2..keys.len().saturating_sub(LISTED / 2),
    };
    for (at, key) in keys.iter().enumerate() {
        if !left_out.contains(&at) {
            text += &line(key);
        } else if at == left_out.start {
            writeln!(text, "… {} more; --all lists them", left_out.len()).expect("a String takes everything");
        }
    }
    let count = |is: fn(&OldKey) -> bool| keys.iter().filter(|key| is(key)).count() as u64;
    let (are, stay) = if decision.writes { ("were", "stay") } else { ("would be", "would stay") };
    for (count, what) in [
        (count(|key| key.moves), format!("{are} converted to keys of database 0")),
        (count(|key| !key.is_chosen), format!("{stay} in their databases for good")),
        (
            count(|key| key.is_chosen && !key.moves),
            format!("{stay}: their names are in use in database 0, or too long"),
        ),
        (report.migrated, format!("that only the first release can have written {are} moved to database 0")),
        (report.replaced, format!("{are} dropped: a later release has written or deleted them")),
        (report.too_long, format!("{stay} unreadable: they are longer than 65533 bytes")),
    ] {
        if count > 0 {
            writeln!(text, "{count} keys {what}").expect("a String takes everything");
        }
    }
    if !decision.writes {
        text += "nothing was changed: --yes does this, for good\nif applications wrote some of these keys after the \
                 upgrade, give its time with --before; if they wrote all, use --keep\n";
    }
    text
}

fn line(old: &OldKey) -> String {
    let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(old.written));
    let (database, key) = Database::of(&old.key);
    let fate = if old.moves { format!("-> database 0 \"{}\"", old.key.escape_ascii()) } else { "stays".to_owned() };
    format!("{time}  database {} \"{}\" {fate}\n", database.index(), key.escape_ascii())
}
