//! `gridkv-node import --from`: copies a running Redis, Valkey or Redis Cluster with `SCAN` and `DUMP`.
//!
//! ```text
//!   source ── SCAN ──▶ walk ────┐
//!                               ├─▶ names of keys ── DUMP ──▶ copier (ownership) ── WATCH, MULTI ──▶ target
//!   source ── events ──▶ listener┘
//! ```
//!
//! An event only names a key, which is then copied whole. So the order of events does not matter, and a walk through
//! all keys mends any that were lost. This file has the command line, and `importer` the loop. Decision 66 has the
//! design.

mod copier;
mod event_setting;
mod fingerprint;
mod importer;
mod layout;
mod libraries;
mod listener;
mod names;
mod ownership;
mod source;
mod target;
mod walk;

use clap::{Arg, ArgMatches};

use crate::client::{self, NodeAccess};
use crate::flag::flag;
use crate::refusal::Refusal;

/// The import from a server that the command line asks for.
#[derive(Debug)]
pub(crate) struct LiveImport {
    from: NodeAccess,
    into: NodeAccess,
    follows: bool,
    replaces: bool,
    keeps_existing: bool,
    skips_functions: bool,
}

/// The options of `import` that are about a server.
pub(super) fn options() -> impl Iterator<Item = Arg> {
    let [from, access @ ..] =
        client::second_options("from", "The Redis or Valkey to copy, or any node of a Redis Cluster");
    let follow = flag("follow", "Keeps up by keyspace events; at Ctrl-C it compares both sides, mends, and ends");
    let replace = flag("replace", "Overwrites the keys that the node has at the start, and deletes those not copied");
    let modes = [from, follow.requires("from"), replace.requires("from").conflicts_with("keep-existing")];
    let all = modes.into_iter().chain(access).map(|option| option.conflicts_with_all(["file", "until", "no-users"]));
    all.map(|option| option.help_heading("From a running Redis or Valkey"))
}

/// Reads the command line of `import`; `None` if it names a file.
pub(crate) fn order(matches: &ArgMatches) -> Option<LiveImport> {
    Some(LiveImport {
        from: NodeAccess::second(matches, "from")?,
        into: NodeAccess::from(matches, "into"),
        follows: matches.get_flag("follow"),
        replaces: matches.get_flag("replace"),
        keeps_existing: matches.get_flag("keep-existing"),
        skips_functions: matches.get_flag("no-functions"),
    })
}

/// Runs the import. Returns the text to print.
///
/// # Errors
/// A server cannot be used, or the target lacks data of the source.
pub(crate) fn run(order: LiveImport) -> Result<String, Refusal> {
    let order = LiveImport { from: order.from.with_password_read()?, into: order.into.with_password_read()?, ..order };
    importer::LiveImporter::new(&order).run()
}
