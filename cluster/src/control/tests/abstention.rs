//! Voters on disk that restart, with their last directory or with an older one.

use super::*;
use crate::control::old_members::LISTEN_MS;
use crate::map::{NodeStorage, ReplicationMode};
use crate::planted::Bug;

pub(super) fn peer(n: u16) -> SocketAddr {
    candidate(n, 0).peer
}

pub(super) fn restart(world: &mut World, n: u16, boot: u64) {
    world.start_as(Candidate { storage: NodeStorage::UsedDisk, ..candidate(n, boot) }, seeds());
}

pub(super) fn on_disk() -> World {
    let mut world = World::default();
    let new = NewCluster { cluster: 77, seed: 5, shards: 32, quorums: QUORUMS, replication: ReplicationMode::Log };
    for n in 1..=3 {
        let about = Candidate { storage: NodeStorage::EmptyDisk, ..candidate(n, 1) };
        world.start_as(about, if n == 1 { Start::Found(new) } else { seeds() });
        assert!(world.run_until(5_000, |world| is_member(world, n)));
    }
    world.run_until(7_000, |_| false);
    let map = world.nodes[&peer(1)].map().unwrap();
    assert!(world.at_rest(3, 3) && map.repairs_disks() && map.voters.len() == 3);
    world
}

pub(super) fn is_member(world: &World, n: u16) -> bool {
    world.nodes[&peer(n)].me() != NodeNo(0)
}

#[test]
fn a_lone_node_restarts_at_once_or_listens_briefly_if_it_has_a_port() {
    for (port, waits) in [(0, 0), (peer(1).port(), LISTEN_MS)] {
        let (mut world, at) = (World::default(), SocketAddr::new(peer(1).ip(), port));
        for (boot, storage) in [(1, NodeStorage::EmptyDisk), (2, NodeStorage::UsedDisk)] {
            let began = world.now;
            world.start_as(Candidate { storage, peer: at, ..candidate(1, boot) }, founder());
            assert!(world.run_until(5_000, |world| world.nodes[&at].me() != NodeNo(0)));
            assert!(boot == 1 || (waits..waits + 50).contains(&(world.now - began)), "{} ms", world.now - began);
            world.run_until(1_000, |_| false);
        }
    }
}

/// Node 3 returns with the directory of its last incarnation but one, while node 2 is dead. Returns after how long it
/// votes.
fn silence_of_old_directory(planted: Planted) -> Millis {
    let (mut world, id) = (on_disk(), candidate(3, 0).id);
    let yesterday = world.disks[&id].clone();
    restart(&mut world, 3, 2);
    assert!(world.run_until(5_000, |world| is_member(world, 3)));
    world.kill(2);
    world.disks.insert(id, yesterday);
    restart(&mut world, 3, 3);
    world.nodes.get_mut(&peer(3)).unwrap().plant(planted);
    let began = world.now;
    assert!(world.run_until(4 * SILENT_MS, |world| is_member(world, 3)), "the wait ends");
    world.now - began
}

#[test]
fn a_voter_with_yesterdays_directory_leaves_the_vote_to_the_others_for_a_while() {
    assert!(silence_of_old_directory(Planted::default()) >= SILENT_MS);
    assert!(silence_of_old_directory(Planted::with(Bug::OldVoterVotes)) < 1_000);
}

#[test]
fn a_restarted_voter_listens_for_some_rounds_before_it_votes() {
    let mut world = on_disk();
    world.kill(2);
    restart(&mut world, 3, 2);
    assert!(!world.run_until(1_400, |world| is_member(world, 3)));
    assert!(world.run_until(4_000, |world| is_member(world, 3)));
}

#[test]
fn all_voters_that_restart_at_once_come_up() {
    let mut world = on_disk();
    for boot in 2..6 {
        (1..=3).for_each(|n| restart(&mut world, n, boot));
        assert!(world.run_until(6_000, |world| (1..=3).all(|n| is_member(world, n))), "boot {boot}");
    }
}

#[test]
fn only_members_call_each_other() {
    let (mut logged, mut old) = (on_disk(), World::default());
    old.three();
    let received = |world: &mut World| {
        let (mut sent, mut got, now) = (ControlOutput::default(), ControlOutput::default(), world.clock());
        world.nodes[&peer(1)].call(NodeNo(2), vec![7], &mut sent);
        world.nodes[&peer(1)].call(NodeNo(9), vec![8], &mut sent);
        for (to, bytes) in sent.messages {
            world.nodes.get_mut(&to).unwrap().on_message(now, &bytes, &mut got);
        }
        got.calls
    };
    assert_eq!(received(&mut logged), [(NodeNo(1), vec![7])]);
    assert_eq!(received(&mut old), [(NodeNo(1), vec![7])]);
    restart(&mut logged, 2, 2);
    assert_eq!(received(&mut logged), []);
}
