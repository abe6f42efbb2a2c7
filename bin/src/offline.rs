//! `gridkv-node check`, `salvage`, `restore` and `convert-keys`: orders about data on disk that no node uses at the
//! moment.

mod migrations;
pub(crate) mod parts;

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::{Arg, ArgMatches, Command};
use gridkv_engine::Millis;
use gridkv_engine::backend::{FILE_BACKEND, TIERED_BACKEND};
use gridkv_engine::disk::{self, BackupSummary, DiskError, FUNCTIONS_FILE, FileState, INCOMPLETE_FILE, USERS_FILE};

use self::migrations::convert_keys::{self, KeyDecision};
use self::parts::BackupParts;
use crate::flag::flag;
use crate::refusal::Refusal;

/// The folder of the data in the directory of a node.
const DATA: &str = "data";
/// What [`INCOMPLETE_FILE`] in it means.
const IS_A_PART: &str = "the data is an incomplete copy of a primary: a node serves none of it until told to\n";

const PART_BY_ITSELF: &str = "warning: this is one part of a cluster's backup, so it may lack the last writes, and \
    have only a part of a transaction; `gridkv-node import FOLDER [--until TIME]` takes all parts at once\n";

const CHECKED: &str = "The --dir of the node, its backup, a folder with the parts of a cluster's backup, or \
    PLACE/latest or PLACE/NAME of `gridkv-node backup`";

/// An order about a directory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DirectoryOrder {
    /// Say which files are whole.
    Check(PathBuf),
    /// Write what can be read into a new directory; with `true` also what lies behind damage.
    Salvage(PathBuf, PathBuf, bool),
    /// Make a directory of a backup, with the changes until a moment.
    Restore(PathBuf, PathBuf, Option<SystemTime>),
    /// Show or decide what becomes of the keys in doubt that begin with `0xFF`.
    ConvertKeys(PathBuf, KeyDecision),
}

/// Defines the command lines.
pub(crate) fn commands() -> [Command; 4] {
    let path = |name: &'static str, help: &'static str| Arg::new(name).value_name(name).required(true).help(help);
    [
        Command::new("check")
            .about("Reads the data of a stopped node or a backup, and names files that are missing or damaged")
            .arg(path("DIR", CHECKED)),
        Command::new("salvage")
            .about("Saves what can be read of a damaged directory into a new one")
            .arg(path("DIR", "The --dir of the node; nothing in it is changed"))
            .arg(path("NEW", "The new directory, to start a node in"))
            .arg(flag(
                "beyond-damage",
                "Also use changes behind a damaged part; some keys may get values that are out of date",
            )),
        Command::new("restore")
            .about("Restores a backup into a new directory, to start a node in")
            .arg(path("BACKUP", "The folder that `gridkv-node admin backup` named, or a copy of it"))
            .arg(path("DIR", "The new directory"))
            .arg(
                Arg::new("until")
                    .long("until")
                    .value_name("TIME")
                    .value_parser(parse_time)
                    .help("Restore to this point in time; in UTC, such as '2026-12-24 18:00:00'"),
            ),
        convert_keys::command().arg(path("DIR", "The --dir of the node")),
    ]
}

/// Reads the command line of an order, if it is one of these.
pub(crate) fn order(name: &str, matches: &ArgMatches) -> Option<DirectoryOrder> {
    let path = |name: &str| PathBuf::from(matches.get_one::<String>(name).expect("clap demands it"));
    match name {
        "check" => Some(DirectoryOrder::Check(path("DIR"))),
        "salvage" => Some(DirectoryOrder::Salvage(path("DIR"), path("NEW"), matches.get_flag("beyond-damage"))),
        "restore" => {
            let until = matches.get_one::<SystemTime>("until").copied();
            Some(DirectoryOrder::Restore(path("BACKUP"), path("DIR"), until))
        }
        convert_keys::NAME => Some(DirectoryOrder::ConvertKeys(path("DIR"), KeyDecision::of(matches))),
        _ => None,
    }
}

/// A moment in UTC, or with an offset such as `+01:00`. The seconds may be left out.
pub(crate) fn parse_time(text: &str) -> Result<SystemTime, String> {
    let offset = |end: &str| {
        let (hours, minutes) = end.get(1..)?.split_once(':')?;
        let (hours, minutes) = (hours.parse::<u64>().ok()?, minutes.parse::<u64>().ok()?);
        (end.starts_with(['+', '-']) && hours < 24 && minutes < 60)
            .then(|| Duration::from_secs(hours * 3600 + minutes * 60))
    };
    let split = text.split_at_checked(text.len().saturating_sub("+01:00".len()));
    let (local, is_east, offset) = split
        .and_then(|(local, end)| Some((local.trim_end(), end.starts_with('+'), offset(end)?)))
        .unwrap_or((text, false, Duration::ZERO));
    let seconds = if local.len() == "2026-12-24 18:00".len() { ":00" } else { "" };
    let time = humantime::parse_rfc3339_weak(&format!("{local}{seconds}"))
        .map_err(|error| format!("{error}; a time looks like '2026-12-24 18:00:00' in UTC, or ends like '+01:00'"))?;
    Ok(if is_east { time - offset } else { time + offset })
}

/// A moment in Unix milliseconds.
pub(crate) fn millis(time: SystemTime) -> Millis {
    time.duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as Millis)
}

pub(crate) fn written(time: Millis) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time)).to_string()
}

/// Runs an order. Returns the text to print.
///
/// # Errors
/// What cannot be read or written, or what a check has found.
pub(crate) fn run(order: &DirectoryOrder) -> Result<String, Refusal> {
    let (DirectoryOrder::Check(source)
    | DirectoryOrder::ConvertKeys(source, _)
    | DirectoryOrder::Salvage(source, ..)
    | DirectoryOrder::Restore(source, ..)) = order;
    if source.try_exists().is_ok_and(|exists| !exists) {
        return Err(Refusal::new(format!("there is no directory {}", source.display())).with_hint("check the path"));
    }
    match order {
        DirectoryOrder::Restore(file, ..) if file.is_file() => {
            let file = file.display();
            Err(Refusal::new(format!("{file} is a file, and a backup is a folder"))
                .with_hint(format!("send an RDB file to a running node: `gridkv-node import {file} --into ADDRESS`")))
        }
        DirectoryOrder::Check(dir) => match BackupParts::find(dir)? {
            Some(parts) => check_parts(&parts),
            None => check(&data_of(dir)),
        },
        DirectoryOrder::Restore(backup, _, until) if parts::are_gathered_in(backup) => {
            let until = until.map(|time| format!(" --until {}", written(millis(time)))).unwrap_or_default();
            Err(Refusal::new(format!("{} has the parts of a cluster's backup", backup.display())).with_hint(format!(
                "start an empty node or cluster, and send it the data: `gridkv-node import {}{until} --into ADDRESS`",
                backup.display()
            )))
        }
        DirectoryOrder::ConvertKeys(dir, decision) => convert_keys::run(dir, *decision),
        DirectoryOrder::Salvage(dir, new, beyond) => {
            let from = data_of(dir);
            // An application that embeds a node has no folder in its directory.
            let to = if from == *dir { new.clone() } else { new.join(DATA) };
            let (saved, unfinished) = disk::begin_salvage(&from, &to, *beyond).map_err(refused)?;
            let (keys, lost) = (saved.entries, saved.lost_bytes);
            let mut text = format!("{keys} keys were saved into {}; {lost} bytes could not be used\n", new.display());
            if from.join(INCOMPLETE_FILE).exists() {
                copy_file(INCOMPLETE_FILE, &from, &to)?;
                text += IS_A_PART;
            }
            match gridkv::stored_libraries(&[&from]).map(|libraries| libraries.len()) {
                Ok(0) if !from.join(FUNCTIONS_FILE).exists() => {}
                Ok(count) => {
                    copy_file(FUNCTIONS_FILE, &from, &to)?;
                    text += &format!("{count} function libraries were saved\n");
                }
                Err(_) => {
                    text += "left out: all function libraries and definitions of indexes, because their file cannot be read\n"
                }
            }
            match gridkv::stored_catalog(&from) {
                Ok(commands) if commands.is_empty() || !from.join(USERS_FILE).exists() => {}
                Ok(_) => copy_file(USERS_FILE, &from, &to)?,
                Err(_) => text += "left out: all users and settings, because their file cannot be read\n",
            }
            unfinished.finish().map_err(refused)?;
            if saved.missing > 0 {
                text += &format!(
                    "{} files are missing or too short: keys may be missing or have old values\n",
                    saved.missing
                );
            }
            Ok(text)
        }
        DirectoryOrder::Restore(backup, dir, until) => {
            let until = until.map(millis);
            let restored = disk::restore(backup, &dir.join(DATA), until).map_err(|error| match error {
                DiskError::Damaged { ref path, .. } if path.ends_with(disk::SHARDS_FILE) => refused(error),
                DiskError::Missing(_) | DiskError::Damaged { .. } => {
                    Refusal::new(error.to_string()).with_hint("copy the whole backup again, or use another one")
                }
                error => refused(error),
            })?;
            let backend = backend_for(&restored.path);
            let backend = if backend == TIERED_BACKEND { "tiered --maxmemory SIZE" } else { backend };
            let next = match part_of_shards(&restored.path) {
                _ if dir.join("identity").exists() => "start the node as before".to_owned(),
                Some((here, all)) => format!(
                    "it is the part of one node of a cluster, with only {here} of {all} shards: `gridkv-node import \
                     {}` sends them to any",
                    dir.display()
                ),
                None => format!(
                    "start a node with: --backend {backend} --dir {}{}",
                    dir.display(),
                    together_flag(&restored.path)
                ),
            };
            let doubt = until.and_then(|until| doubt_about(&restored, until));
            let mut warning = doubt.map(|doubt| format!("warning: {doubt}; --until is in UTC\n")).unwrap_or_default();
            if parts::has_siblings(backup) {
                warning += PART_BY_ITSELF;
            }
            match gridkv::stored_libraries(&[&restored.path]) {
                Err(error) => warning += &format!("warning: {error}\n"),
                Ok(_) if until == Some(restored.made) && restored.path.join(FUNCTIONS_FILE).exists() => {
                    warning += "warning: the function libraries are those of the backup; --until applies to keys\n";
                }
                Ok(_) => {}
            }
            Ok(format!("{} bytes were restored, as of {}\n{warning}{next}\n", restored.bytes, written(restored.made)))
        }
    }
}

fn copy_file(name: &str, from: &Path, to: &Path) -> Result<(), Refusal> {
    let path = from.join(name);
    let copied =
        std::fs::read(&path).and_then(|bytes| disk::replace_file(&to.join(name), &bytes, disk::FileRole::Private));
    copied.map_err(|source| refused(DiskError::Io { what: "copying", path, source }))
}

/// How many shards the data in a folder has, and how many there are, if it lacks some.
pub(crate) fn part_of_shards(data: &Path) -> Option<(usize, usize)> {
    let holdings = disk::read_shards_file(data).ok()??;
    let shards = holdings.lines().find_map(|line| line.strip_prefix("shards = "))?;
    Some((shards.matches('1').count(), shards.len())).filter(|(here, all)| here < all)
}

/// The flag that a node on this data needs, behind a space; usually none. A rule has no quotes.
fn together_flag(data: &Path) -> String {
    let layout = std::fs::read_to_string(data.join("layout")).unwrap_or_default();
    let rules = layout.lines().find_map(|line| line.strip_prefix("together = "));
    rules.map(|rules| format!(" --together '{}'", rules.escape_debug())).unwrap_or_default()
}

/// Why the moment of a restore may not be the one that was meant.
fn doubt_about(restored: &BackupSummary, until: Millis) -> Option<&'static str> {
    if until > restored.made {
        return Some("the backup is older than that moment, so no change was left out");
    }
    // A directory without keys is small, and reading a large one again would take long.
    let is_empty = restored.bytes < 1 << 20 && disk::read_entries(&restored.path).is_ok_and(|store| store.is_empty());
    is_empty.then_some("there was no key at that moment")
}

/// The backend that reads the data in a folder.
pub(crate) fn backend_for(data: &Path) -> &'static str {
    if disk::has_cold_files(data).unwrap_or(false) { TIERED_BACKEND } else { FILE_BACKEND }
}

/// The folder with the data: in the directory of a node, or the directory itself.
pub(crate) fn data_of(dir: &Path) -> PathBuf {
    let inner = dir.join(DATA);
    if inner.is_dir() { inner } else { dir.to_owned() }
}

pub(crate) fn refused(error: DiskError) -> Refusal {
    let refusal = Refusal::new(error.to_string());
    match error {
        DiskError::TooNew { since } => refusal
            .with_hint(format!("use an older backup; this one can restore each moment from {} on", written(since))),
        DiskError::Layout { why, .. } if why == "it is not empty" => {
            refusal.with_hint("choose a new or empty directory")
        }
        // Its advice is for the start of a node.
        DiskError::Layout { .. } => {
            refusal.with_hint("choose another directory; the help of this command explains them")
        }
        error => refusal.with_hint(error.hint()),
    }
}

/// Checks the files of the parts that are there, and then that they have all shards.
fn check_parts(parts: &BackupParts) -> Result<String, Refusal> {
    for (folder, manifest) in &parts.0 {
        println!("{}, the part of {}:", folder.display(), manifest.parts[manifest.this]);
        print!("{}", check(folder).map_err(|refusal| refusal.with_hint(parts::COPY_AGAIN))?);
    }
    parts.stand_ins()?;
    if let Some(missing) = parts.missing() {
        return Ok(format!("{missing}\nthe others have every shard as of {}, so it can be imported\n", parts.made()));
    }
    Ok(format!("the backup of the cluster, as of {}, has all its {} parts\n", parts.made(), parts.0.len()))
}

fn check(dir: &Path) -> Result<String, Refusal> {
    let reports = disk::check(dir).map_err(refused)?;
    let (mut text, mut faults, mut bytes) = (String::new(), Vec::new(), 0);
    for report in &reports {
        bytes += report.bytes;
        let name = report.path.file_name().unwrap_or_default().to_string_lossy();
        text += &format!("{name}: {} records, ", report.records);
        text += &match &report.state {
            FileState::Whole => "whole\n".to_owned(),
            FileState::Torn(end) => format!("torn: the next start cuts off {end} bytes that were not on disk yet\n"),
            FileState::Faulty(error) => {
                faults.push(error.to_string());
                if matches!(error, DiskError::Missing(_)) { "missing\n" } else { "damaged\n" }.to_owned()
            }
        };
    }
    match gridkv::stored_libraries(&[dir]).map(|libraries| libraries.len()) {
        Ok(0) => {}
        Ok(count) => text += &format!("{FUNCTIONS_FILE}: {count} libraries, whole\n"),
        Err(error) => {
            let state = if matches!(error, DiskError::Missing(_)) { "missing" } else { "damaged" };
            text += &format!("{FUNCTIONS_FILE}: {state}\n");
            faults.push(error.to_string());
        }
    }
    if let Err(error) = gridkv::stored_catalog(dir) {
        let state = if matches!(error, DiskError::Missing(_)) { "missing" } else { "damaged" };
        text += &format!("{USERS_FILE}: {state}\n");
        faults.push(error.to_string());
    }
    if dir.join(INCOMPLETE_FILE).exists() {
        text += IS_A_PART;
    }
    if faults.is_empty() {
        return Ok(format!("{text}{} files with {bytes} bytes are in order\n", reports.len()));
    }
    print!("{text}");
    let hint = "restore the directory from a backup; without one, `gridkv-node salvage DIR NEW` saves what can be read";
    Err(Refusal::new(faults.join("\n       ")).with_hint(hint))
}
