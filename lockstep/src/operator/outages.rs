//! The faults that end nodes. Each is drawn only where STORAGE and CONSISTENCY promise that it loses no write.

use super::fleet::Fleet;
use crate::model::chance::Chance;
use crate::model::time::{MILLI, SECOND};
use crate::scenario::host;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    Kill,
    KillOfAll,
    PowerCut,
    PowerCutOfAll,
    /// The node must exit with 1. Its disk then loses the writes that were not synced.
    FailingSyncs,
    /// `admin shutdown`, and a power cut after it.
    Shutdown,
}

impl Outage {
    pub(super) fn draw(fleet: &Fleet, chance: &mut Chance) -> Option<Outage> {
        let (scenario, has_spare) = (&fleet.stage.scenario, fleet.members().len() > 2);
        let weights = [
            (Self::Kill, 4, has_spare || scenario.is_on_disk()),
            (Self::KillOfAll, 1, scenario.is_on_disk()),
            (Self::PowerCut, 3, has_spare || scenario.syncs_always()),
            (Self::PowerCutOfAll, 3, scenario.syncs_always()),
            (Self::FailingSyncs, 2, scenario.syncs_always()),
            (Self::Shutdown, 1, scenario.is_on_disk() && scenario.is_cluster()),
        ];
        weights[0].2.then(|| chance.weighted(&weights))
    }

    pub(super) async fn cause(self, fleet: &Fleet, chance: &mut Chance) {
        let (stage, one) = (&fleet.stage, chance.pick(&fleet.members()));
        let is_of_all = matches!(self, Self::KillOfAll | Self::PowerCutOfAll | Self::Shutdown);
        let nodes = if is_of_all { fleet.members() } else { vec![one] };
        stage.history.borrow_mut().count(self);
        stage.note(format!("{self:?} at the nodes {nodes:?}"));
        match self {
            Self::FailingSyncs => fail_syncs(fleet, one).await,
            Self::Shutdown => shut_down(fleet, one).await,
            _ => nodes.iter().for_each(|node| fleet.withdraw(*node, None)),
        }
        stage.excuses.borrow_mut().deaths.push(stage.now());
        for &node in &nodes {
            let mut world = stage.simulation.world();
            world.kill(node);
            if !matches!(self, Self::Kill | Self::KillOfAll) {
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
    }
}

async fn fail_syncs(fleet: &Fleet, node: usize) {
    fleet.withdraw(node, Some(1));
    fleet.stage.simulation.world().machines[node].hardware.syncs_fail = true;
    // The clients may write to none of this node's shards.
    let provoke = async || {
        let reply = fleet.ask(node, &format!("SET probe:{} 1", fleet.stage.next_id())).await;
        if fleet.is_running(node) { Err(format!("it answers {reply:?}")) } else { Ok(()) }
    };
    fleet.until(&format!("the end of node {node}, whose syncs fail"), provoke).await;
    fleet.stage.simulation.world().machines[node].hardware.syncs_fail = false;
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
