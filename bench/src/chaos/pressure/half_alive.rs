//! A link, a node or a whole zone is lastingly unwell, and the other nodes must serve all keys *meanwhile*.
//!
//! Each fault gets a time in which the cluster must work around it. From then until its end, each healthy node is
//! ready, takes writes to all shards, and names the culprit; and the culprit is the primary of no shard.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rand::seq::IndexedRandom;
use serde_json::Value;

use super::freezing::FrozenDisk;
use super::{RECOVERY, check_recovery, errors, pipeline};
use crate::chaos::findings::Findings;
use crate::chaos::scene::Scene;
use crate::figures::failure::RunFailure;
use crate::servers::nodes::NodeProcesses;

/// The times to work around the loss of a zone, a broken link, and a slow node.
const ZONE_GRACE: Duration = Duration::from_secs(3);
const LINK_GRACE: Duration = Duration::from_secs(6);
const SLOW_GRACE: Duration = Duration::from_secs(12);
/// A node that cannot serve must say so within this time.
const UNREADY_WITHIN: Duration = Duration::from_secs(3);
/// A slow CPU or disk stands still for the first time, and then runs for the second. A slow network takes the first.
const STILL: Duration = Duration::from_millis(300);
const RUNS: Duration = Duration::from_millis(30);
const BETWEEN_LOOKS: Duration = Duration::from_millis(250);

/// In what a node is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::chaos) enum Slowness {
    Cpu,
    Network,
    Disk,
}

/// The zone of a node, of so many. Neighbours share theirs, so the first nodes to join are in the same one.
pub(in crate::chaos) fn zone_of(at: usize, nodes: usize) -> usize {
    3 * at / nodes
}

/// What must hold once the cluster has had its time.
struct Workaround<'a> {
    healthy: Vec<usize>,
    /// Nodes that must have no primaries, and the trouble that each status must name at one of them.
    culprits: &'a [usize],
    trouble: Option<&'a str>,
    grace: Duration,
}

impl Workaround<'_> {
    fn judge(&self, nodes: &NodeProcesses, findings: &mut Findings, lasts: Duration) {
        std::thread::sleep(self.grace);
        let (end, writes) = (Instant::now() + lasts, Vec::from_iter((0..256).map(|key| format!("INCR beside:{key}"))));
        let is_culprit = |it: &&Value| self.culprits.iter().any(|&at| it["peer"] == nodes.peer(at).to_string());
        while Instant::now() < end {
            for &at in &self.healthy {
                let replies = pipeline(nodes, at, &writes);
                let failed = Vec::from_iter(errors(&replies));
                let seen =
                    format!("node {at}: {} of {} writes failed {:?}", failed.len(), writes.len(), failed.first());
                findings.check("served meanwhile", failed.is_empty(), seen);
                let code = nodes.http_status(at, "/readyz");
                findings.check("healthy nodes ready", code == Some(200), format!("node {at}: {code:?}"));
                let [status, members] = ["STATUS", "MEMBERS"].map(|what| nodes.ask(at, what).unwrap_or_default());
                let mut named = status["troubles"].as_array().into_iter().flatten().filter(is_culprit);
                let is_named = self.trouble.is_none_or(|trouble| named.any(|it| it["trouble"] == trouble));
                let seen = format!("node {at}: {}, {}", status["state"], status["to_do"]);
                findings.check("culprit named", is_named && status["state"] != "ok", seen);
                let kept = members.as_array().into_iter().flatten().filter(is_culprit);
                let kept: u64 = kept.filter_map(|member| member["orders"].as_u64()).sum();
                findings.check(
                    "primaries given up",
                    kept == 0,
                    format!("node {at} sees {kept} at {:?}", self.culprits),
                );
            }
            std::thread::sleep(BETWEEN_LOOKS);
        }
    }
}

fn all_but(nodes: &NodeProcesses, hit: &[usize]) -> Vec<usize> {
    nodes.live().into_iter().filter(|at| !hit.contains(at)).collect()
}

/// The status is `ok` again, and the primaries return.
fn check_return(scene: &mut Scene<'_>) {
    check_recovery(scene);
    let spread = scene.nodes.wait_until_settled(super::WHOLE);
    scene.findings.check("primaries return", spread.is_ok(), format!("{spread:?}"));
}

/// Kills the nodes of a zone, and starts them again.
pub(in crate::chaos) fn lose_zone(scene: &mut Scene<'_>, hit: &[usize], lasts: Duration) -> Result<(), RunFailure> {
    let (healthy, nodes) = (all_but(scene.nodes, hit), &mut *scene.nodes);
    let critical = || nodes.ask(healthy[0], "STATUS").map(|status| status["critical_zones"].to_string());
    let _ = nodes.wait(RECOVERY, healthy[0], "", || critical().filter(|zones| zones == "[]"));
    let zones = critical().unwrap_or_default();
    if !scene.findings.check("any zone may fail", zones == "[]", format!("critical zones: {zones}")) {
        return Ok(());
    }
    nodes.kill_at_once(hit)?;
    let seeds = healthy.clone();
    Workaround { healthy, culprits: hit, trouble: None, grace: ZONE_GRACE }.judge(nodes, &mut scene.findings, lasts);
    hit.iter().try_for_each(|&at| nodes.start(at, &seeds))?;
    check_return(scene);
    Ok(())
}

/// Cuts the link between a node and another one; every second time in one direction only.
pub(in crate::chaos) fn break_link(scene: &mut Scene<'_>, hit: usize, nth: usize, lasts: Duration) {
    let network = scene.network.expect("a schedule with this fault has a network");
    let ends = [hit, *all_but(scene.nodes, &[hit]).choose(&mut scene.random).expect("several nodes run")];
    let set =
        |is_cut| [ends, [ends[1], hit]].into_iter().take(2 - nth % 2).for_each(|way| network.set_cut(way, is_cut));
    set(true);
    let workaround =
        Workaround { healthy: scene.nodes.live(), culprits: &ends, trouble: Some("broken link"), grace: LINK_GRACE };
    workaround.judge(scene.nodes, &mut scene.findings, lasts);
    set(false);
    check_return(scene);
}

/// Makes a node slow. A slow disk hangs at last.
pub(in crate::chaos) fn slow_down(
    scene: &mut Scene<'_>,
    hit: usize,
    slowness: Slowness,
    lasts: Duration,
) -> Result<(), RunFailure> {
    let (nodes, network, is_over) = (&*scene.nodes, scene.network, AtomicBool::new(false));
    let stand_still = || -> Result<(), RunFailure> {
        let _frozen = (slowness == Slowness::Disk).then(|| FrozenDisk::at(&nodes.directory(hit))).transpose()?;
        (slowness == Slowness::Cpu).then(|| nodes.stop(hit)).transpose()?;
        std::thread::sleep(STILL);
        (slowness == Slowness::Cpu).then(|| nodes.go_on(hit)).transpose().map(drop)
    };
    let delay =
        |time| network.filter(|_| slowness == Slowness::Network).inspect(|network| network.set_delay(hit, time));
    delay(STILL);
    std::thread::scope(|threads| {
        let stutter = threads.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                stand_still()?;
                std::thread::sleep(RUNS);
            }
            Ok::<(), RunFailure>(())
        });
        let workaround =
            Workaround { healthy: all_but(nodes, &[hit]), culprits: &[hit], trouble: Some("slow"), grace: SLOW_GRACE };
        workaround.judge(nodes, &mut scene.findings, lasts);
        is_over.store(true, Ordering::Relaxed);
        stutter.join().expect("it does not panic")
    })?;
    delay(Duration::ZERO);
    if slowness == Slowness::Disk {
        let _frozen = FrozenDisk::at(&nodes.directory(hit))?;
        let unready = nodes.wait(UNREADY_WITHIN, hit, "", || nodes.http_status(hit, "/readyz").filter(|it| *it == 503));
        scene.findings.check("hanging disk not ready", unready.is_ok(), format!("node {hit}: {:?}", unready.ok()));
    }
    check_return(scene);
    Ok(())
}
