//! Imports a backup that `gridkv-node backup` has made: its rules, its keys, its libraries, and its users.
//!
//! All pieces are verified first, so nothing is written of a backup that is not whole.
//!
//! Not here: reading it (`backup/stored.rs`).

use std::time::Instant;

use gridkv_engine::rdb::RdbEntry;
use gridkv_net::feed::{FeedReply, LoadCounts};
use serde_json::Value;

use super::users::StoredUsers;
use super::{Import, send};
use crate::backup::StoredBackup;
use crate::client;
use crate::refusal::Refusal;

/// Returns the text to print.
pub(super) fn run(import: &Import, address: (&str, &str)) -> Result<String, Refusal> {
    if import.until.is_some() {
        return Err(Refusal::new("a backup of `gridkv-node backup` has only its own moment")
            .with_hint("leave --until out, and name the backup; `gridkv-node backups PLACE` lists them"));
    }
    let (began, backup) = (Instant::now(), StoredBackup::open(address)?);
    // The check may take long, and would be in vain.
    import.into.connect()?;
    backup.require_whole().map_err(|why| Refusal { message: why.message + "; nothing was imported", ..why })?;
    let users = StoredUsers::of(import, backup.commands.clone());
    let rules = send_rules(import, &backup.rules)?;
    let libraries = backup.libraries.iter().map(|code| Ok(RdbEntry::of_library(code.clone())));
    let items = backup.entries().chain(libraries).zip(0..).map(|(item, nth)| Ok((item?, backup.keys().min(nth))));
    let counts = send(import, users.marking(import, items), backup.keys(), LoadCounts::default())?;
    let (keys, seconds) = (counts.keys(), began.elapsed().as_secs_f64());
    let text = format!("{keys} were imported from {} in {seconds:.1} s\nleft out: {counts}\n", backup.shown());
    Ok(text + &rules + &users.send(import)?)
}

/// Gives the rules to a node without keys, before any key would have to move. Returns the line to print.
fn send_rules(import: &Import, rules: &[String]) -> Result<String, Refusal> {
    if rules.is_empty() {
        return Ok(String::new());
    }
    let mut node = import.into.connect()?;
    let mut ask = |words: &[&str]| client::ask(&mut node, words).map_err(|error| import.into.unreachable(error));
    let together = ["CLUSTER", "GRIDKV", "TOGETHER"];
    let known: Value = match ask(&[&together[..], &["LIST"]].concat())? {
        FeedReply::Value(Some(json)) => serde_json::from_slice(&json).unwrap_or_default(),
        _ => Value::Null,
    };
    let is_known = |rule: &str| known["rules"].as_array().into_iter().flatten().any(|it| it["rule"] == rule);
    let lacking = Vec::from_iter(rules.iter().map(String::as_str).filter(|rule| !is_known(rule)));
    let has_keys =
        |reply| !matches!(reply, FeedReply::Value(Some(it)) if !String::from_utf8_lossy(&it).contains(":keys="));
    let why_not = match () {
        () if lacking.is_empty() => return Ok(String::new()),
        () if import.skips_users => "of --no-users".to_owned(),
        () if has_keys(ask(&["INFO", "keyspace"])?) => "the node has keys already, or does not show them".to_owned(),
        () => match ask(&[&together[..], &["ADD"], &lacking].concat())? {
            FeedReply::Error(text) => format!("the node refuses them: {}", client::refused(&text)),
            _ => return Ok(format!("{} rules that keep keys together were restored\n", lacking.len())),
        },
    };
    let lacking = lacking.join(" ");
    Ok(format!("left out: the rules {lacking:?} of `gridkv-node admin together`, because {why_not}\n"))
}
