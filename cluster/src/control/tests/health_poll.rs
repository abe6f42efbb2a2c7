//! Health polls among three members, of which the first asks.

use super::*;
use crate::health::NodeFault;

fn peer(n: u16) -> SocketAddr {
    candidate(n, 0).peer
}

fn three() -> World {
    let mut world = World::default();
    for n in 1..=3 {
        world.start(n, 1, if n == 1 { founder() } else { seeds() });
        assert!(world.run_until(5_000, |world| world.nodes[&peer(n)].me() != NodeNo(0)));
    }
    world.run_until(4_000, |_| false);
    world
}

fn ask(world: &mut World) {
    let first = world.nodes.get_mut(&peer(1)).unwrap();
    first.health_poll(&first.alive().clone());
}

/// Lets the drivers give the reports that are wanted, with this fault.
fn report(world: &mut World, fault: Option<NodeFault>) {
    for at in std::mem::take(&mut world.wants_health) {
        let (report, mut out) =
            (HealthReport { faults: Vec::from_iter(fault), ..Default::default() }, Default::default());
        world.nodes.get_mut(&at).unwrap().on_health(report, &mut out);
        world.act(at, out);
    }
    world.run_until(20, |_| false);
}

#[test]
fn a_report_that_was_begun_before_a_question_does_not_answer_it() {
    let world = &mut three();
    for _ in 0..2 {
        ask(world);
        world.run_until(20, |_| false);
    }
    assert_eq!(world.wants_health.len(), 3, "a driver gathers one report at a time");
    report(world, None);
    assert_eq!(world.health_polls.len(), 1);
    report(world, Some(NodeFault::DiskFull));
    let faults =
        |health_poll: &HealthPoll| health_poll.reports.values().map(|report| report.faults.len()).sum::<usize>();
    assert_eq!(world.health_polls.iter().map(faults).collect::<Vec<_>>(), [0, 3]);
}

#[test]
fn a_lost_question_is_repeated_and_a_silent_member_is_named() {
    let world = &mut three();
    world.cut = vec![(peer(1), peer(2)), (peer(1), peer(3))];
    ask(world);
    world.run_until(20, |_| false);
    world.cut.remove(0);
    world.run_until(150, |_| false);
    report(world, None);
    assert!(world.health_polls.is_empty() && world.run_until(HEALTH_POLL_MS, |world| !world.health_polls.is_empty()));
    assert_eq!((world.health_polls[0].reports.len(), &world.health_polls[0].silent), (2, &[NodeNo(3)].into()));
}
