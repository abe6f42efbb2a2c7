//! Clusters that have given all numbers for incarnations.

use super::*;

/// Three nodes, whose incarnations have the numbers 1, 65,533 and 65,534. The next epochs have the turns of these.
fn run_out() -> World {
    let mut world = World::default();
    world.start(1, 1, founder());
    world.nodes.get_mut(&peer(1)).unwrap().found_aged(65_400, 65_533);
    for n in 2..=3 {
        world.start(n, 1, seeds());
        assert!(world.run_until(30_000, |world| world.at_rest(n.into(), n.into())));
    }
    world
}

fn peer(n: u16) -> SocketAddr {
    candidate(n, 0).peer
}

#[test]
fn a_node_restarts_through_the_turns_of_numbers_that_are_in_use() {
    let (mut world, mut boot) = (run_out(), 1);
    while world.nodes[&peer(1)].map().unwrap().epoch < 65_560 {
        boot += 1;
        world.start(3, boot, seeds());
        assert!(world.run_until(30_000, |world| world.at_rest(3, 3)), "incarnation {boot}");
    }
    assert!(world.nodes[&peer(3)].me() < NodeNo(100));
}

/// The second node has slept for a lap. Meanwhile a fourth one has got the number of the third.
#[test]
fn incarnations_with_one_number_are_not_taken_for_each_other() {
    let (mut world, mut out) = (run_out(), ControlOutput::default());
    let (now, mut later) = (world.clock(), Map::clone(world.nodes[&peer(1)].map().unwrap()));
    later.epoch += 1 << 16;
    later.members.last_mut().unwrap().about = candidate(4, 1);
    let from_third = world.nodes[&peer(3)].incarnation.envelope(Body::ClockAsked { sent: 0 });

    let second = world.nodes.get_mut(&peer(2)).unwrap();
    second.learn(now, later, &mut out);
    assert!(out.events.contains(&ClusterEvent::Expelled) && second.me() == NodeNo(0), "its cores begin anew");

    out.messages.clear();
    second.on_message(now, &from_third, &mut out);
    let bodies = Vec::from_iter(out.messages.iter().map(|(_, bytes)| Envelope::decode(bytes).unwrap().body));
    assert!(matches!(bodies[..], [Body::Map(_)]), "the former incarnation only learns that it has ended");
}
