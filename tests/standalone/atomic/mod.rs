//! Transactions, scripts and commands are atomic: over the cores of a node, across a kill, and in a cluster's shard.

mod batches;
mod cores;
mod every_command;
mod limits;
mod moments;
mod runs;
mod script_calls;
mod scripts;
mod sequenced;
mod sort;

use crate::support;
use crate::support::resp::{Client, Reply, ask};

/// Enough keys to lie on all cores.
const ACCOUNTS: usize = 16;

fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// The reply of the EXEC.
fn multi(client: &mut Client, lines: &[impl AsRef<str>]) -> Reply {
    let lines = ["MULTI"].into_iter().chain(lines.iter().map(AsRef::as_ref)).chain(["EXEC"]);
    client.pipeline(&lines.map(words).collect::<Vec<_>>()).pop().unwrap()
}

fn eval(client: &mut Client, script: &str, keys: &[&str]) -> Reply {
    client.call(&[&["EVAL", script, &keys.len().to_string()], keys].concat())
}

#[track_caller]
fn assert_error(reply: Reply, part: &str) {
    assert!(matches!(&reply, Reply::Error(text) if text.contains(part)), "{reply:?} lacks {part:?}");
}

fn statistic(client: &mut Client, name: &str) -> u64 {
    let page = support::resp::text(&ask(client, "INFO everything"));
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.trim().parse().ok()).unwrap()
}
