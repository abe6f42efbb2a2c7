//! `gridkv-node export --follow`: keeps a Redis or Valkey equal to a node or a cluster, with ordinary commands.
//!
//! ```text
//!   source ── CHANGES ──▶ change ──▶ writes (list, stream) ──▶ MULTI commands, ledger EXEC ──▶ target
//! ```
//!
//! This file has the command line, and `exporter` the loop. Decision 60 has the design.

mod change;
mod commands;
mod evictions;
mod exporter;
mod ledger;
mod libraries;
mod list;
mod migrations;
mod origin;
mod progress;
mod source;
mod stream;
mod sweep;
mod target;
mod writes;

use std::sync::Arc;

use clap::{Arg, ArgMatches};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::client::{self, NodeAccess};
use crate::flag::flag;
use crate::refusal::Refusal;

/// The export into a server that the command line asks for.
#[derive(Clone, Debug)]
pub(crate) struct FollowOrder {
    from: NodeAccess,
    into: NodeAccess,
    replaces: bool,
    allows_emptying: bool,
    finishes: bool,
    skips_functions: bool,
    skips_field_expiry: bool,
}

/// The options of `export` that are about a server.
pub(super) fn options() -> impl Iterator<Item = Arg> {
    let flags = [
        ("follow", "Keeps the server of --into equal to the source; --from may name several nodes, with commas"),
        ("replace", "Accepts a target that has data: overwrites it, and deletes all that the source lacks"),
        ("finish", "Ends when switching is safe, and removes the key gridkv:export from the target"),
        ("allow-emptying", "Goes on even if the source is another one, has lost data, or lacks nearly all keys"),
        ("no-field-expiry", "Leaves out the expiry times of hash fields, for a target that has none"),
    ];
    let [into, access @ ..] = client::second_options("into", "The Redis or Valkey to write to; it must be a primary");
    let modes =
        flags.map(|(name, help)| flag(name, help).requires("into")).into_iter().chain([into.requires("follow")]);
    let modes = modes.map(|option| option.conflicts_with_all(["file", "format"]));
    modes.chain(access).map(|option| option.help_heading("Into a running Redis or Valkey"))
}

/// Reads the command line of `export`; `None` if it asks for a file.
pub(crate) fn order(matches: &ArgMatches) -> Option<FollowOrder> {
    Some(FollowOrder {
        into: NodeAccess::second(matches, "into")?,
        from: NodeAccess::from(matches, "from"),
        replaces: matches.get_flag("replace"),
        allows_emptying: matches.get_flag("allow-emptying"),
        finishes: matches.get_flag("finish"),
        skips_functions: matches.get_flag("no-functions"),
        skips_field_expiry: matches.get_flag("no-field-expiry"),
    })
}

/// Runs the export. Returns the text to print after `--finish`.
///
/// # Errors
/// The operator must act. The same command resumes afterwards.
pub(crate) fn run(order: FollowOrder) -> Result<String, Refusal> {
    // The process may end at any moment. A script must not take an interrupted `--finish` for a success.
    for signal in [SIGINT, SIGTERM] {
        let code = if order.finishes { 128 + signal } else { 0 };
        signal_hook::flag::register_conditional_shutdown(signal, code, Arc::new(true.into()))
            .map_err(|error| Refusal::new(format!("cannot listen for signals: {error}")))?;
    }
    let order = FollowOrder { from: order.from.with_password_read()?, into: order.into.with_password_read()?, ..order };
    exporter::FollowingExporter::new(&order).run()?;
    Ok(format!("finished: give the clients the address {}\n", order.into.node))
}
