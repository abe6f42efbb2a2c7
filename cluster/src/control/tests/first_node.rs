//! A first node without seeds, which restarts with nothing on its disk.

use super::abstention::peer;
use super::*;
use crate::control::old_members::LISTEN_MS;

/// The node that has the address of node 1 in its next process.
fn successor() -> Candidate {
    Candidate { peer: peer(1), ..candidate(9, 100) }
}

fn start_successor(world: &mut World) {
    let Start::Found(new) = founder() else { unreachable!() };
    world.start_as(successor(), Start::FoundOrReturn(NewCluster { cluster: 88, ..new }));
}

/// The cluster of which the successor is a member.
fn its_cluster(world: &World) -> Option<u64> {
    let node = &world.nodes[&peer(1)];
    node.map().filter(|_| node.me() != NodeNo(0)).map(|map| map.cluster)
}

/// The heartbeat of a member of cluster 77 with that boot arrives from the address of node `n`.
fn heartbeat(world: &mut World, n: u16, boot: u64) {
    let notice = BusyNotice { cluster: 77, boot, incarnation: NodeNo(n), cores: Vec::new(), held_up: Vec::new() };
    world.push(peer(n), peer(1), What::Datagram(peer(n), notice.encode()));
    world.run_until(10, |_| false);
}

fn is_old_member(world: &World, n: u16) -> bool {
    world.nodes[&peer(1)].is_old_member(world.clock(), peer(n))
}

fn founded() -> World {
    let mut world = World::default();
    start_successor(&mut world);
    assert!(world.run_until(LISTEN_MS + 50, |world| its_cluster(world) == Some(88)));
    assert!(world.now >= LISTEN_MS);
    world
}

#[test]
fn a_heartbeat_during_the_wait_leads_back_to_the_cluster() {
    let mut world = World::default();
    world.three();
    start_successor(&mut world);
    heartbeat(&mut world, 2, 1);
    assert!(world.run_until(30_000, |world| world.at_rest(3, 3)));
    assert_eq!(its_cluster(&world), Some(77));
}

/// Node 1 was the only voter of two nodes.
#[test]
fn a_cluster_that_cannot_admit_the_node_is_waited_for_until_it_is_gone() {
    let mut world = World::default();
    world.start(1, 1, founder());
    world.start(2, 1, seeds());
    assert!(world.run_until(30_000, |world| world.at_rest(2, 2)));
    start_successor(&mut world);
    heartbeat(&mut world, 2, 1);
    assert!(!world.run_until(4 * SILENT_MS, |world| its_cluster(world).is_some()));
    world.kill(2);
    assert!(world.run_until(SILENT_MS + 100, |world| its_cluster(world) == Some(88)));
}

#[test]
fn a_late_heartbeat_counts_only_from_a_member_that_ran_before_the_node() {
    let mut world = founded();
    heartbeat(&mut world, 2, successor().boot + 1);
    heartbeat(&mut world, 3, successor().boot - 1);
    assert_eq!([2, 3].map(|n| is_old_member(&world, n)), [false, true]);
}

/// The old members have started after the successor, and do not reach it.
fn founded_beside_old_members() -> World {
    let mut world = World::default();
    world.start(1, 1, founder());
    (2..=3).for_each(|n| world.start(n, successor().boot + 1, seeds()));
    assert!(world.run_until(30_000, |world| world.at_rest(3, 3)));
    world.cut = vec![(peer(2), peer(1)), (peer(3), peer(1))];
    world.kill(1);
    world.run_until(60_000, |_| false);
    start_successor(&mut world);
    assert!(world.run_until(1000, |world| its_cluster(world) == Some(88)));
    world
}

#[test]
fn late_gossip_counts_whenever_its_sender_has_started() {
    let mut world = founded_beside_old_members();
    world.cut.clear();
    assert!(world.run_until(6000, |world| is_old_member(world, 2) || is_old_member(world, 3)));
}

#[test]
fn no_call_counts_once_another_node_has_joined() {
    let mut world = founded();
    world.start(4, 1, seeds());
    assert!(world.run_until(30_000, |world| world.at_rest(2, 2)));
    heartbeat(&mut world, 2, 1);
    assert!(!is_old_member(&world, 2));
}

/// A restart must not make a cluster that was founded by mistake look right.
#[test]
fn late_gossip_counts_also_after_a_restart_of_the_founder() {
    let mut world = founded_beside_old_members();
    start_successor(&mut world);
    assert!(world.run_until(3000, |world| its_cluster(world) == Some(88)));
    world.cut.clear();
    assert!(world.run_until(6000, |world| is_old_member(world, 2) || is_old_member(world, 3)));
}

/// It may only have got the address of a member that the other cluster has removed.
#[test]
fn a_node_that_has_served_for_longer_heeds_no_gossip() {
    let mut world = founded_beside_old_members();
    for _ in 0..2 {
        start_successor(&mut world);
        assert!(world.run_until(3000, |world| its_cluster(world) == Some(88)));
        world.run_until(1000, |_| false);
    }
    world.cut.clear();
    assert!(!world.run_until(6000, |world| is_old_member(world, 2) || is_old_member(world, 3)));
}

/// Any node that was given a wrong seed may have started before this incarnation.
#[test]
fn a_node_that_remembers_its_cluster_heeds_no_heartbeat() {
    let mut world = founded();
    start_successor(&mut world);
    heartbeat(&mut world, 2, 1);
    assert!(world.run_until(3000, |world| its_cluster(world) == Some(88)));
    heartbeat(&mut world, 2, 1);
    assert!(!is_old_member(&world, 2));
}
