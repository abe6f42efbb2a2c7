//! Faults that last, and press on the nodes. Each has a course of its own, and checks its promises meanwhile.
//!
//! | file | |
//! |---|---|
//! | [`full_disk`], [`full_memory`] | how some nodes become full, and get room again |
//! | [`full`] | what must hold while they are |
//! | [`busy`] | a script or a transaction that holds a core for seconds |
//! | [`half_alive`], [`freezing`] | a lost zone, a broken link, a slow node; disks that can stand still |
//! | [`squeeze`] | all kinds of pressure at once, for minutes |
//! | [`old_majority`] | a majority that has missed writes, one node of it by an old directory |
//! | [`ballast`], [`feed`] | collections that take memory; a reader of the change feed |
//!
//! This file has the small steps that they share. The usual clients work on, and judge what they read.

mod ballast;
pub(super) mod busy;
mod feed;
pub(super) mod freezing;
mod full;
pub(super) mod full_disk;
pub(super) mod full_memory;
pub(super) mod half_alive;
pub(super) mod old_majority;
pub(super) mod squeeze;

use std::io;
use std::time::{Duration, Instant};

use super::WHOLE;
use super::scene::Scene;
use crate::figures::failure::RunFailure;
use crate::load::collections::encoded;
use crate::servers::nodes::NodeProcesses;
use crate::servers::pipeline::{PipelinedLink, ReplyOutline};

/// Time limit for a reply.
const REPLY: Duration = Duration::from_secs(30);
/// Time limit for a cluster to get over a pressure that has ended, or for a restarted node to get its copies.
const RECOVERY: Duration = Duration::from_secs(60);
/// Time limit for a node that says `ok` to take writes. A failover may be under way.
const AFTER_OK: Duration = Duration::from_secs(3);

/// Sends commands to a node at once. If the connection fails, that is the error of each.
fn pipeline(nodes: &NodeProcesses, at: usize, lines: &[String]) -> Vec<ReplyOutline> {
    let replies = || -> io::Result<Vec<ReplyOutline>> {
        let mut link = PipelinedLink::connect(nodes.clients()[at], REPLY)?;
        link.send(&lines.iter().flat_map(|line| encoded(line)).collect::<Vec<u8>>())?;
        lines.iter().map(|_| link.receive(|_| {})).collect()
    };
    replies().unwrap_or_else(|error| vec![ReplyOutline::Error(format!("(no reply: {error})")); lines.len()])
}

/// The texts of the errors among replies.
fn errors(replies: &[ReplyOutline]) -> impl Iterator<Item = &str> {
    replies.iter().filter_map(|reply| if let ReplyOutline::Error(text) = reply { Some(text.as_str()) } else { None })
}

/// Repeats commands until none fails, or the time is over. Returns the last error then.
fn insist(nodes: &NodeProcesses, at: usize, lines: &[String], patience: Duration) -> Result<(), String> {
    let deadline = Instant::now() + patience;
    loop {
        let replies = pipeline(nodes, at, lines);
        let Some(error) = errors(&replies).next() else { return Ok(()) };
        nodes.pause(deadline, at, "").map_err(|_| format!("node {at}: {error}"))?;
    }
}

/// The same for commands that prepare a fault.
fn prepare(nodes: &NodeProcesses, at: usize, lines: &[String]) -> Result<(), RunFailure> {
    insist(nodes, at, lines, RECOVERY).map_err(|reply| RunFailure::Refused { addr: nodes.clients()[at], reply })
}

/// The state in the status of a node, and its line `to do`.
fn state(nodes: &NodeProcesses, at: usize) -> Option<[String; 2]> {
    let status = nodes.ask(at, "STATUS")?;
    Some(["state", "to_do"].map(|field| status[field].as_str().unwrap_or_default().to_owned()))
}

/// Waits until every node has the state `ok`, and checks that this comes.
fn check_recovery(scene: &mut Scene<'_>) {
    let (nodes, began) = (&*scene.nodes, Instant::now());
    for at in nodes.live() {
        let _ = nodes.wait(RECOVERY, at, "", || state(nodes, at).filter(|[state, _]| state == "ok"));
        let writes: Vec<String> = (0..64).map(|key| format!("SET recovered:{key} {at}")).collect();
        let written = insist(nodes, at, &writes, AFTER_OK);
        let seen = nodes.wait(REPLY / 10, at, "", || state(nodes, at).filter(|[state, _]| state == "ok")).ok();
        let text = match (&written, &seen) {
            (Err(error), _) => error.clone(),
            (_, None) => format!("node {at} says {:?}", state(nodes, at)),
            _ => format!("node {at} is ok and takes writes after {:.1} s", began.elapsed().as_secs_f64()),
        };
        scene.findings.check("well again", written.is_ok() && seen.is_some(), text);
    }
}

/// Has a node make the `nth` backup of the cluster, and checks that it succeeds at the first try.
pub(super) fn back_up(scene: &mut Scene<'_>, at: usize, nth: usize) {
    let began = Instant::now();
    let made = insist(scene.nodes, at, &[format!("CLUSTER GRIDKV BACKUP chaos-{nth}")], Duration::ZERO);
    let took = format!("node {at} has made one in {:.1} s", began.elapsed().as_secs_f64());
    scene.findings.check("backup", made.is_ok(), made.err().unwrap_or(took));
}

/// Stops a node politely, starts it again, and checks that it gets its copies back. Returns whether it did.
fn restart(scene: &mut Scene<'_>, at: usize) -> Result<bool, RunFailure> {
    let (nodes, deadline) = (&mut *scene.nodes, Instant::now() + WHOLE);
    nodes.tell_to_stop(at)?;
    while !nodes.has_left(at)? {
        nodes.pause(deadline, at, "was told to stop, but still runs")?;
    }
    nodes.start(at, &nodes.live())?;
    let whole = nodes.wait_until_whole(RECOVERY);
    let seen = match &whole {
        Ok(time) => format!("node {at} has its copies {:.1} s after its start", time.as_secs_f64()),
        Err(_) => format!("{} s after its start node {at} reports {:?}", RECOVERY.as_secs(), nodes.health(at)),
    };
    Ok(scene.findings.check("data fits again", whole.is_ok(), seen))
}
