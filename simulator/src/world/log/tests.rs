//! Stories that are too rare for the seeds of a test run.

use gridkv_cluster::map::{MapChange, ShardStep, Transition};
use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Quorums;
use gridkv_engine::hash::ShardId;

use crate::authority::is_whole;
use crate::options::Options;
use crate::trace::Trace;
use crate::world::{PATIENCE, World};

fn until(world: &mut World, what: &str, condition: impl Fn(&World) -> bool) {
    let end = world.time + PATIENCE;
    while !condition(world) {
        let event = world.queue.pop().expect("a node always has something to do").0;
        world.time = event.at;
        world.handle(event.what);
        assert!(world.violation.is_none() && world.time < end, "{what}: {:?}, {:?}", world.violation, world.newest);
    }
}

/// After an accepted loss, two replicas are complete in the map and still sync from the third. If that one ends, no
/// replica has a log, and an operator sees nothing to accept. The shard must go on by itself, and count the loss.
#[test]
fn a_shard_whose_replicas_have_all_lost_their_source_is_served_again() {
    let quorums = Quorums { n: 3, w: 2, r: 2 };
    let drawn = Options::of_log(1, 1000);
    let mut options = Options { nodes: 3, quorums, clients: 0, loss: 0, delay_us: 1000, faults: Vec::new(), ..drawn };
    options.log.iter_mut().for_each(|log| (log.meddle_ms, log.is_reckless, log.cores) = (0, true, vec![1]));
    let world = &mut World::new(&options, Planted::default(), Trace::new());
    let is_at_rest = |world: &World| world.newest.present().count() == 3 && is_whole(&world.newest);
    until(world, "founding", |world| is_at_rest(world) && world.time > 15_000_000);
    let shard = world.newest.placements.iter().position(|p| p.primary != world.nodes[2].no).expect("they are spread");
    let shard = ShardId(shard as u16);

    [0, 1].into_iter().for_each(|node| world.stop(node));
    [0, 1].into_iter().for_each(|node| world.start(node));
    until(world, "return", |world| world.newest.placement(shard).replicas.iter().filter(|r| r.filling).count() == 2);
    let step =
        ShardStep { shard: shard.0, epoch: world.newest.placement(shard).epoch, transition: Transition::AcceptLoss };
    world.propose(MapChange::Steps(vec![step]));
    let syncs = |world: &World, node: usize| {
        let copy = world.nodes[node].cores[0].shards.log().map(|log| log.copy(shard));
        copy.is_some_and(|copy| !copy.is_whole && copy.last.index > 0)
    };
    until(world, "one syncs", |world| syncs(world, 0) || syncs(world, 1));
    let first = usize::from(!syncs(world, 0));
    world.network.cut(&[(2, first)]);
    until(world, "both sync", |world| syncs(world, 1 - first));
    world.stop(2);
    world.network.mend(&[(2, first)]);
    world.start(2);

    let serves = |world: &World| {
        let mut logs = world.nodes.iter().flat_map(|node| &node.cores).filter_map(|core| core.shards.log());
        logs.any(|log| log.copy(shard).is_serving)
    };
    until(world, "service", serves);
    assert_eq!(world.newest.placement(shard).losses, 2);
}
