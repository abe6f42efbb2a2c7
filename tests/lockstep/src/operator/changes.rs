//! The planned changes, each done as OPERATIONS describes it.

use super::fleet::Fleet;
use super::pauses::pause;
use crate::clients::prefix;
use crate::model::chance::Chance;
use crate::model::time::{MILLI, NEVER, Nanos, SECOND};
use crate::options::Events;
use crate::scenario::{MACHINES, PEER_PORT, host};
use crate::stage::{Connection, Rush};

/// Without a fault, the keys of a workload have moved so soon after the order.
const LONGEST_MOVE: Nanos = 3 * SECOND;

#[derive(Clone, Copy, Debug)]
pub(super) enum PlannedChange {
    Restart,
    Join,
    Drain,
    Replicas,
    Together,
    Leases,
    Repair,
    Snapshot,
    /// `admin backup`, into the directories of the nodes.
    Backup,
    /// `backup --to`, through the client port.
    Dump,
    Pause,
}

impl PlannedChange {
    /// One of the changes that must lose nothing in this cluster.
    pub(super) fn draw(fleet: &Fleet, chance: &mut Chance) -> PlannedChange {
        let (scenario, members) = (&fleet.stage.scenario, fleet.members().len());
        // One of two nodes has no quorum, so its clients notice a restart of the other.
        let can_restart = members > 2 || scenario.is_on_disk() && (members == 1 || scenario.events == Events::Faults);
        let weights = [
            (Self::Restart, 6, can_restart),
            (Self::Join, 2, scenario.is_cluster() && fleet.used.get() < MACHINES),
            (Self::Drain, 3, members > 2),
            (Self::Replicas, 2, members > 3),
            (Self::Together, 2, true),
            (Self::Leases, 1, scenario.is_cluster()),
            (Self::Repair, 1, scenario.is_cluster()),
            (Self::Snapshot, 2, scenario.is_on_disk()),
            (Self::Backup, 2, scenario.is_on_disk()),
            (Self::Dump, 2, true),
            (Self::Pause, 2, true),
        ];
        chance.weighted(&weights)
    }

    pub(super) async fn make(self, fleet: &Fleet, chance: &mut Chance) {
        let (stage, node) = (&fleet.stage, chance.pick(&fleet.members()));
        stage.history.borrow_mut().count(self);
        let command = match self {
            Self::Restart => return restart(fleet, node, chance).await,
            Self::Join => return join(fleet, chance).await,
            Self::Drain => return drain(fleet, node, chance).await,
            Self::Together => return regroup(fleet, node, chance).await,
            Self::Pause => return pause(fleet, node, chance).await,
            Self::Dump => return dump(fleet, node).await,
            Self::Replicas => format!("CLUSTER GRIDKV REPLICAS {}", chance.between(3, fleet.members().len() as u64)),
            Self::Leases => format!("CONFIG SET read-leases {}", chance.pick(&["yes", "yes", "no"])),
            Self::Repair => "CLUSTER GRIDKV REPAIR".into(),
            Self::Snapshot => "BGREWRITEAOF".into(),
            Self::Backup => format!("CLUSTER GRIDKV BACKUP b{}", stage.next_id()),
        };
        fleet.order(node, &command, &["already", "exists"]).await;
    }
}

/// A node of the last release returns with the new program.
pub(super) async fn restart(fleet: &Fleet, node: usize, chance: &mut Chance) {
    fleet.stop(node).await;
    fleet.old.borrow_mut().remove(&node);
    fleet.stage.simulation.sleep(chance.magnitude(MILLI, 2 * SECOND)).await;
    fleet.rush(chance, false).await;
    fleet.start(&[node], chance).await;
}

async fn dump(fleet: &Fleet, node: usize) {
    if let Some(mut connection) = Connection::open(&fleet.stage, node).await {
        connection.call_for_pages("DUMPALL").await;
    }
}

async fn join(fleet: &Fleet, chance: &mut Chance) {
    let node = fleet.used.replace(fleet.used.get() + 1);
    fleet.start(&[node], chance).await;
    fleet.members.borrow_mut().push(node);
    await_member(fleet, node, "shards on the new node", |member| member["shards"] != 0).await;
}

async fn await_member(fleet: &Fleet, node: usize, goal: &str, is_reached: fn(&serde_json::Value) -> bool) {
    let look = async || {
        let members = fleet.report(node, "MEMBERS").await?;
        let member = members.as_array().into_iter().flatten().find(|it| it["me"] == true).ok_or("no member")?;
        if is_reached(member) { Ok(()) } else { Err(member.to_string()) }
    };
    fleet.until(goal, look).await;
}

/// Removes the node afterwards if enough others stay for all copies. Node 0 stays as a seed.
async fn drain(fleet: &Fleet, node: usize, chance: &mut Chance) {
    let command = |name: &str| format!("CLUSTER GRIDKV {name} {}:{PEER_PORT}", host(node));
    fleet.order(0, &command("DRAIN"), &["already"]).await;
    await_member(fleet, node, "the end of the drain", |it| it["shards"] == 0 && it["voter"] == false).await;
    let copies = fleet.report(0, "STATUS").await.ok().and_then(|status| status["replicas"].as_u64());
    fleet.rush(chance, false).await;
    if node != 0 && copies.is_some_and(|copies| fleet.members().len() as u64 > copies) {
        fleet.members.borrow_mut().retain(|other| *other != node);
        fleet.old.borrow_mut().remove(&node);
        fleet.stop(node).await;
        fleet.order(0, &command("REMOVE"), &["no member"]).await;
    } else {
        fleet.order(0, &command("UNDRAIN"), &["not drain"]).await;
        await_member(fleet, node, "shards on the undrained node", |member| member["shards"] != 0).await;
    }
}

/// Moves the keys of a workload to one shard, and spreads them again.
async fn regroup(fleet: &Fleet, node: usize, chance: &mut Chance) {
    let rule = prefix(chance.pick(&fleet.stage.scenario.workloads));
    // A move of so few keys is short, so the clients send without pauses.
    let hurry = || fleet.stage.begin(Rush { began: fleet.stage.now(), pipelines: 8, ..Rush::default() });
    hurry();
    let period = fleet.stage.now()..NEVER;
    fleet.stage.excuses.borrow_mut().key_moves.push((rule, period));
    // A move rests while a shard has no room, and further changes of the rules are then refused (TROUBLESHOOTING).
    let may_rest = fleet.stage.scenario.sets("maxmemory");
    let accepted = |done| Vec::from_iter([done].into_iter().chain(may_rest.then_some("earlier changes")));
    fleet.order(node, &format!("CLUSTER GRIDKV TOGETHER ADD {rule}"), &accepted("already")).await;
    fleet.stage.simulation.sleep(chance.magnitude(10 * MILLI, 2 * SECOND)).await;
    hurry();
    fleet.order(node, &format!("CLUSTER GRIDKV TOGETHER REMOVE {rule}"), &accepted("no rule")).await;
    let end = if may_rest { NEVER } else { fleet.stage.now() + LONGEST_MOVE };
    fleet.stage.excuses.borrow_mut().key_moves.last_mut().expect("it was added above").1.end = end;
}
