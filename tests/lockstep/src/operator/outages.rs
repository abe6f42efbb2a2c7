//! The faults that end nodes. Each is drawn only where STORAGE and CONSISTENCY promise that it loses no write.

use std::rc::Rc;

use super::fleet::Fleet;
use crate::judges::Violation;
use crate::model::chance::Chance;
use crate::model::time::{MILLI, Nanos, SECOND};
use crate::scenario::host;
use crate::stage::{Rush, Stage};

/// A node exits so soon after a sync in the background has failed (DURABILITY, "Disk failure").
const EXIT_TIME: Nanos = 100 * MILLI;
/// Room for the stalls that the scheduler adds to the threads of an exiting node.
const STALLS: Nanos = 100 * MILLI;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    Kill,
    KillOfAll,
    PowerCut,
    PowerCutOfAll,
    /// The node must exit with 1. With `fsync always`, its disk then loses the writes that were not synced.
    FailingSyncs,
    /// `admin shutdown`, and a power cut after it.
    Shutdown,
}

impl Outage {
    pub(super) fn draw(fleet: &Fleet, chance: &mut Chance) -> Option<Outage> {
        let (scenario, has_spare) = (&fleet.stage.scenario, fleet.members().len() > 2);
        if scenario.cuts_power {
            return Some(chance.pick(&[Self::PowerCut, Self::PowerCutOfAll]));
        }
        let weights = [
            (Self::Kill, 4, has_spare || scenario.is_on_disk()),
            (Self::KillOfAll, 1, scenario.is_on_disk()),
            (Self::PowerCut, 3, has_spare || scenario.syncs_always()),
            (Self::PowerCutOfAll, 3, scenario.syncs_always()),
            (Self::FailingSyncs, 2, scenario.settings.get("fsync").is_some_and(|it| *it != "never")),
            (Self::Shutdown, 1, scenario.is_on_disk() && scenario.is_cluster()),
        ];
        weights[0].2.then(|| chance.weighted(&weights))
    }

    pub(super) async fn cause(self, fleet: &Fleet, chance: &mut Chance) {
        let (stage, one) = (&fleet.stage, chance.pick(&fleet.members()));
        let is_of_all = matches!(self, Self::KillOfAll | Self::PowerCutOfAll | Self::Shutdown);
        let nodes = if is_of_all { fleet.members() } else { vec![one] };
        let (began, is_grave) = (stage.now(), is_of_all || fleet.members().len() < 3);
        stage.history.borrow_mut().count(self);
        stage.note(format!("{self:?} at the nodes {nodes:?}"));
        match self {
            Self::FailingSyncs => fail_syncs(fleet, one).await,
            Self::Shutdown => shut_down(fleet, one).await,
            _ => nodes.iter().for_each(|node| fleet.withdraw(*node, None)),
        }
        stage.excuses.borrow_mut().deaths.push(stage.now());
        let loses_power = match self {
            Self::Kill | Self::KillOfAll => false,
            Self::FailingSyncs => stage.scenario.syncs_always(),
            Self::PowerCut | Self::PowerCutOfAll | Self::Shutdown => true,
        };
        for &node in &nodes {
            let mut world = stage.simulation.world();
            world.kill(node);
            if loses_power {
                world.machines[node].hardware.disk.lose_power(chance);
                world.network.lose_flights(host(node));
                world.network.unplugged.insert(host(node));
            }
        }
        // After 30 s, a cluster in memory gives a node up.
        let downtime = if chance.one_in(12) { 36 * SECOND } else { chance.magnitude(10 * MILLI, 5 * SECOND) };
        stage.simulation.sleep(downtime).await;
        stage.simulation.world().network.unplugged.clear();
        fleet.rush(chance, false).await;
        fleet.start(&nodes, chance).await;
        stage.excuses.borrow_mut().grave_faults.extend(is_grave.then(|| began..stage.now()));
    }
}

async fn fail_syncs(fleet: &Fleet, node: usize) {
    fleet.withdraw(node, Some(1));
    fleet.stage.simulation.world().machines[node].hardware.syncs_fail = true;
    if !fleet.stage.scenario.syncs_always() {
        drop(fleet.stage.simulation.spawn(rush_at_failure(fleet.stage.clone(), node)));
    }
    // The clients may write to none of this node's shards.
    let provoke = async || {
        let reply = fleet.ask(node, &format!("SET probe:{} 1", fleet.stage.next_id())).await;
        if fleet.is_running(node) { Err(format!("it answers {reply:?}")) } else { Ok(()) }
    };
    fleet.until(&format!("the end of node {node}, whose syncs fail"), provoke).await;
    let machine = &mut fleet.stage.simulation.world().machines[node];
    machine.hardware.syncs_fail = false;
    let is_promised = |failed: &Nanos| !fleet.stage.scenario.syncs_always() && fleet.slowed_until.get() < *failed;
    let took = machine.hardware.log_sync_failed.take().filter(is_promised).map(|failed| machine.ended - failed);
    if let Some(took) = took.filter(|took| *took > EXIT_TIME + STALLS) {
        let text = format!("node {node} has exited {} ms after a sync in the background had failed", took / MILLI);
        fleet.stage.report([Violation::new("late-exit", text, [])]);
    }
}

/// A sync in the background comes at a time of its own, and writes must meet its failure.
async fn rush_at_failure(stage: Rc<Stage>, node: usize) {
    while stage.simulation.world().machines[node].is_running() {
        if stage.simulation.world().machines[node].hardware.log_sync_failed.is_some() {
            return stage.begin(Rush { began: stage.now(), pipelines: 2, ..Rush::default() });
        }
        stage.simulation.sleep(MILLI / 10).await;
    }
}

/// The nodes that the command has not reached get an order of their own.
async fn shut_down(fleet: &Fleet, asked: usize) {
    fleet.members().into_iter().for_each(|node| fleet.withdraw(node, Some(0)));
    let reply = fleet.ask(asked, "CLUSTER GRIDKV SHUTDOWN YES FORCE").await;
    fleet.stage.note(format!("the shutdown is answered with {reply:?}"));
    fleet.stage.excuses.borrow_mut().deaths.push(fleet.stage.now());
    fleet.stage.simulation.sleep(SECOND).await;
    for node in fleet.members() {
        fleet.order(node, "SHUTDOWN NOW", &["no connection", "no reply"]).await;
        fleet.await_exit(node).await;
    }
}
