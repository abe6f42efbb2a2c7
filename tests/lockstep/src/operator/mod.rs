//! The course of a run: the nodes start, things happen to them, they recover, and the clients work once more.
//!
//! ```text
//!   start ─ calm ─┬─ changes and outages, one at a time ─┬─ recovery ─ the last rush, in which nothing may fail
//!                 └─ disturbances, one at a time ────────┘
//! ```

mod changes;
mod disturbances;
mod fleet;
mod outages;
mod pauses;
mod votes;

use std::rc::Rc;

use changes::PlannedChange;
use disturbances::Disturbance;
pub(crate) use fleet::Fleet;
use outages::Outage;

use crate::judges::Violation;
use crate::model::chance::Chance;
use crate::model::time::{MILLI, NEVER, Nanos, SECOND};
use crate::options::{Events, Workload};

/// How long clients may still notice a fault after every node has reported the state `ok`.
const AFTERMATH: Nanos = 3 * SECOND;
/// The same for subscribers. They learn of a lost message when later ones have waited 5 s for it (MESSAGES).
const AFTERMATH_OF_MESSAGES: Nanos = 6 * SECOND;
/// Lines of `INFO` at a node whose only client is the one that asks.
const DESERTED: [&str; 4] = ["connected_clients:1", "blocked_clients:0", "tracking_clients:0", "pubsub_channels:0"];

pub(crate) async fn start_nodes(fleet: &Fleet) {
    let (stage, chance) = (&fleet.stage, &mut fleet.stage.chance("start"));
    if stage.scenario.has_release {
        // More than half, so that one of them takes part in the bootstrap.
        let (nodes, mut old) = (stage.scenario.nodes, fleet.old.borrow_mut());
        while old.len() <= nodes / 2 || chance.one_in(2) {
            old.insert(chance.below(nodes));
        }
    }
    fleet.start(&fleet.members(), chance).await;
    fleet.await_health().await;
    if stage.scenario.wants_sequence {
        await_sequence(fleet).await;
    }
}

/// Returns when each node knows the sequencer, or why there can be none.
async fn await_sequence(fleet: &Fleet) {
    for node in fleet.members() {
        let has_begun = async || {
            let sequence = &fleet.report(node, "STATUS").await?["sequence"];
            let is_known = !sequence["sequencer"].is_null() || !sequence["obstacle"].is_null();
            if is_known { Ok(()) } else { Err(sequence.to_string()) }
        };
        fleet.until(&format!("a sequencer at node {node}"), has_begun).await;
    }
    fleet.await_health().await;
}

/// Returns when the last rush has begun.
pub(crate) async fn direct(fleet: &Rc<Fleet>) {
    let (stage, chance) = (&fleet.stage, &mut fleet.stage.chance("course"));
    let (events, is_mixed) = (stage.scenario.events, !fleet.old.borrow().is_empty());
    fleet.rush(chance, false).await;
    stage.simulation.sleep(SECOND).await;

    // The clients of the last release may notice planned changes, too.
    let is_troubled = events == Events::Faults || is_mixed;
    stage.excuses.borrow_mut().has_old_nodes = is_mixed;
    stage.excuses.borrow_mut().grave_faults.extend(is_mixed.then_some(0..NEVER));
    if is_troubled {
        stage.excuses.borrow_mut().trouble = stage.now()..NEVER;
        // The messages of the calm time leave before the first fault.
        stage.simulation.sleep(300 * MILLI).await;
    }
    drop(stage.simulation.spawn(votes::rush_at_votes(stage.clone())));
    let disturbances = stage.simulation.spawn(disturb(fleet.clone()));
    // Where requests cost less CPU time, more happens.
    let is_cheap = events == Events::None || !stage.scenario.is_cluster();
    for _ in 0..chance.between(2, 4) * if is_cheap { 2 } else { 1 } {
        fleet.await_safety().await;
        fleet.rush(chance, false).await;
        match (events, Outage::draw(fleet, chance)) {
            (Events::None, _) => {}
            (Events::Faults, Some(outage)) if !chance.one_in(3) => outage.cause(fleet, chance).await,
            _ => PlannedChange::draw(fleet, chance).make(fleet, chance).await,
        }
        stage.simulation.sleep(chance.between(50 * MILLI, SECOND)).await;
    }
    disturbances.await;
    if is_mixed {
        upgrade(fleet, chance).await;
    }

    fleet.await_health().await;
    if is_troubled {
        let has_subscribers = stage.scenario.workloads.contains(&Workload::Messages);
        stage.simulation.sleep(if has_subscribers { AFTERMATH_OF_MESSAGES } else { AFTERMATH }).await;
        stage.note("the cluster has recovered");
        stage.excuses.borrow_mut().trouble.end = stage.now();
    }
    // A close that a fault excuses reaches its client before the last rush.
    stage.simulation.sleep(stage.scenario.links.delay).await;
    fleet.rush(chance, true).await;
}

/// When the clients have left, no node keeps anything of them. So a flush gets all locks, and then a write has room.
pub(crate) async fn clear_up(fleet: &Fleet) {
    for node in fleet.members() {
        let is_deserted = async || {
            let info = fleet.ask(node, "INFO").await?;
            let lacks = |line: &&&str| !info.lines().any(|it| it == **line);
            let Some(line) = DESERTED.iter().find(lacks) else { return Ok(()) };
            Err(format!("its INFO lacks {line}, and it lists\n{}", fleet.ask(node, "CLIENT LIST").await?))
        };
        fleet.until(&format!("node {node} to forget its clients"), is_deserted).await;
    }
    if let Err(error) = fleet.ask(0, "FLUSHALL").await {
        fleet.stage.report([Violation::new("error", format!("the last FLUSHALL has failed: {error}"), [])]);
    }
    for node in fleet.members() {
        fleet.order(node, &format!("SET last:{node} 1"), &[]).await;
    }
}

async fn disturb(fleet: Rc<Fleet>) {
    let chance = &mut fleet.stage.chance("disturbances");
    let count = if fleet.stage.scenario.events == Events::Faults { chance.between(1, 4) } else { 0 };
    for _ in 0..count {
        fleet.stage.simulation.sleep(chance.magnitude(10 * MILLI, 2 * SECOND)).await;
        if chance.one_in(2) || !votes::await_vote(&fleet.stage, 2 * SECOND).await {
            fleet.rush(chance, false).await;
        }
        Disturbance::draw(&fleet, chance).cause(&fleet, chance).await;
    }
}

async fn upgrade(fleet: &Fleet, chance: &mut Chance) {
    let old = fleet.old.borrow().clone();
    for node in old {
        fleet.await_safety().await;
        fleet.rush(chance, false).await;
        changes::restart(fleet, node, chance).await;
    }
    fleet.rush(chance, false).await;
    fleet.order(0, "CLUSTER GRIDKV UPGRADE", &["already"]).await;
}
