//! Lossy and flapping links between control planes: all members name them, and primaries leave their ends once.

use super::failover::{cluster, peer};
use super::*;

/// Whether each member finds just the link between the first two at fault, and their primaries have left.
fn is_worked_around(world: &World) -> bool {
    world.nodes.values().all(|control| {
        control.network().lossy.union(&control.network().broken).eq([&(NodeNo(1), NodeNo(2))])
            && control.map().unwrap().placements.iter().all(|placement| placement.primary == NodeNo(3))
    })
}

fn is_well(world: &World) -> bool {
    let primaries =
        |control: &Control| BTreeSet::from_iter(control.map().unwrap().placements.iter().map(|p| p.primary));
    world.nodes.values().all(|control| control.network().hindered.is_empty() && primaries(control).len() == 3)
}

#[test]
fn primaries_leave_a_lossy_link_until_it_is_repaired() {
    for (there, back) in [(30, 30), (0, 15)] {
        let mut world = cluster(3);
        world.loss = [((peer(1), peer(2)), there), ((peer(2), peer(1)), back)].into();
        assert!(world.run_until(20_000, is_worked_around), "{there} % and {back} %");
        assert!(!world.run_until(25_000, |world| !is_worked_around(world)), "{there} % and {back} %");
        world.loss.clear();
        assert!(world.run_until(60_000, is_well), "{there} % and {back} %");
    }
}

#[test]
fn a_link_that_loses_one_packet_of_a_hundred_keeps_its_primaries() {
    let mut world = cluster(3);
    assert!(world.run_until(60_000, is_well));
    world.loss = [((peer(1), peer(2)), 1), ((peer(2), peer(1)), 1)].into();
    assert!(!world.run_until(40_000, |world| !is_well(world)));
}

#[test]
fn a_flapping_link_is_named_while_it_works() {
    for (down, up) in [(1500, 1500), (4000, 4000)] {
        let mut world = cluster(3);
        for flap in 0..6 {
            for (cut, ms) in [(vec![(peer(1), peer(2))], down), (Vec::new(), up)] {
                world.cut = cut;
                assert!(!world.run_until(ms, |world| flap > 3 && !is_worked_around(world)), "{down}, {up}: {flap}");
            }
        }
    }
}
