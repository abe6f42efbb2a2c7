//! Voters with old directories that let the map part, and the nodes that bring the other branch back.

use super::abstention::{is_member, on_disk, peer, restart};
use super::*;
use crate::planted::Bug;

/// Nodes 1 and 3 restart without node 2, and make so many further maps. Then node 1 gets its former directory back, and
/// goes on with node 2. Returns the last map of each branch. Node 3 is dead.
fn parted(further: usize, planted: Planted) -> (World, [Arc<Map>; 2]) {
    let (mut world, id) = (on_disk(), candidate(1, 0).id);
    let yesterday = world.disks[&id].clone();
    let run = |world: &mut World, nodes: [u16; 2], boot, further| {
        (1..=3).for_each(|n| world.kill(n));
        world.network.clear();
        for n in nodes {
            restart(world, n, boot);
            world.nodes.get_mut(&peer(n)).unwrap().plant(planted);
        }
        assert!(world.run_until(9_000, |world| nodes.iter().all(|&n| is_member(world, n))));
        for _ in 0..further {
            let (now, mut out) = (world.clock(), ControlOutput::default());
            world.nodes.get_mut(&peer(1)).unwrap().propose(now, 0, MapChange::Replicas(3), &mut out);
            world.act(peer(1), out);
            world.run_until(50, |_| false);
        }
        world.nodes[&peer(1)].map().unwrap().clone()
    };
    let lost = run(&mut world, [1, 3], 2, further);
    world.disks.insert(id, yesterday);
    let kept = run(&mut world, [1, 2], 10, 3);
    assert!(kept.has_parted_from(&lost));
    (world, [lost, kept])
}

/// Whether all nodes come to one map that goes on with the later branch, and has counted the loss of the other.
fn reunites(further: usize, dies: Option<u16>, planted: Planted) -> bool {
    let (mut world, [lost, kept]) = parted(further, planted);
    dies.into_iter().for_each(|n| world.kill(n));
    restart(&mut world, 3, 3);
    world.nodes.get_mut(&peer(3)).unwrap().plant(planted);
    world.run_until(9_000, |world| {
        let first = world.nodes[&peer(1)].map().unwrap();
        world.nodes.values().all(|node| node.me() != NodeNo(0) && node.map() == Some(first))
            && !first.has_parted_from(&lost)
            && first.life_of(candidate(1, 0).id) == kept.life_of(candidate(1, 0).id)
            && first.placements.iter().all(|placement| placement.losses == 1)
    })
}

#[test]
fn a_node_of_an_abandoned_branch_has_its_loss_counted_whether_its_epoch_is_lower_or_higher() {
    for further in [0, 3, 9] {
        assert!(reunites(further, None, Planted::default()), "{further} further maps");
        assert!(reunites(further, Some(2), Planted::default()), "{further} further maps, with its own vote");
    }
    assert!(!reunites(0, None, Planted::with(Bug::ForksUnnoticed)));
}

#[test]
fn a_map_that_most_voters_have_forgotten_is_continued_without_a_loss() {
    let mut world = on_disk();
    let yesterday = world.disks.clone();
    restart(&mut world, 3, 2);
    assert!(world.run_until(5_000, |world| is_member(world, 3)));
    // Only the map file of node 3 knows its admission.
    let last = world.disks[&candidate(3, 0).id].map.clone();
    world.disks = yesterday;
    world.disks.get_mut(&candidate(3, 0).id).unwrap().map = last;
    (1..=3).for_each(|n| restart(&mut world, n, 5));
    assert!(world.run_until(9_000, |world| (1..=3).all(|n| is_member(world, n))));
    assert_eq!(world.nodes[&peer(1)].map().unwrap().lineage.reunions, 0);
}

#[test]
fn voters_whose_directories_are_older_than_their_first_vote_go_on_from_the_chosen_map() {
    let mut world = on_disk();
    (1..=3).for_each(|n| world.kill(n));
    world.disks.values_mut().for_each(|disk| disk.voter = Default::default());
    (1..=3).for_each(|n| restart(&mut world, n, 5));
    assert!(world.run_until(9_000, |world| (1..=3).all(|n| is_member(world, n))));
}
