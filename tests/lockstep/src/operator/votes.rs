//! Aims requests and faults at changes of the cluster map, each of which is over within milliseconds.
//!
//! A change begins when a voter writes its file, which the tool can see without asking a node.

use std::rc::Rc;

use crate::model::time::{MICRO, Nanos, SECOND};
use crate::stage::{Rush, Stage};

const VOTER_FILES: [&str; 2] = ["/node/voter.a", "/node/voter.b"];
/// Bounds the cost of a seed whose map changes very often.
const MOST_RUSHES: usize = 16;

/// Returns whether a voter has written within that time.
pub(super) async fn await_vote(stage: &Stage, patience: Nanos) -> bool {
    let dates = || {
        let world = stage.simulation.world();
        let disks = world.machines.iter().map(|machine| &machine.hardware.disk);
        Vec::from_iter(disks.map(|disk| VOTER_FILES.map(|path| disk.find(path).map(|id| disk.file(id).modified))))
    };
    let (before, deadline) = (dates(), stage.now() + patience);
    while dates() == before && stage.now() < deadline {
        stage.simulation.sleep(stage.scenario.sync_time.max(400 * MICRO)).await;
    }
    dates() != before
}

/// Makes the clients send a few pipelines during changes of the map, until the last rush.
pub(super) async fn rush_at_votes(stage: Rc<Stage>) {
    let (chance, round) = (&mut stage.chance("votes"), stage.scenario.sync_time + stage.scenario.links.delay);
    let mut rushes = 0;
    while rushes < MOST_RUSHES && stage.scenario.is_cluster() && !stage.rush.get().is_last {
        if await_vote(&stage, SECOND).await && !stage.rush.get().is_last {
            if chance.one_in(2) {
                stage.begin(Rush { began: stage.now(), pipelines: 4, pause: round, ..Rush::default() });
                rushes += 1;
            }
            stage.simulation.sleep(4 * round).await;
        }
    }
}
