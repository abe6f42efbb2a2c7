//! The faults that pass by themselves, and end no process. They run beside the changes and the outages.

use super::fleet::Fleet;
use crate::model::chance::Chance;
use crate::model::network::LinkFault;
use crate::model::time::{MILLI, SECOND, seconds};
use crate::scenario::host;

#[derive(Clone, Copy, Debug)]
pub(super) enum Disturbance {
    Freeze,
    StarvedThreads,
    WrongClock,
    SlowSyncs,
    CutLinks,
    SlowLinks,
    LossyLinks,
    ResetLinks,
}

impl Disturbance {
    pub(super) fn draw(fleet: &Fleet, chance: &mut Chance) -> Disturbance {
        let (has_links, has_disk) = (fleet.stage.scenario.is_cluster(), fleet.stage.scenario.is_on_disk());
        chance.weighted(&[
            (Self::Freeze, 2, true),
            (Self::StarvedThreads, 3, true),
            (Self::WrongClock, 1, true),
            (Self::SlowSyncs, 2, has_disk || has_links),
            (Self::CutLinks, 4, has_links),
            (Self::SlowLinks, 2, has_links),
            (Self::LossyLinks, 1, has_links),
            (Self::ResetLinks, 2, has_links),
        ])
    }

    /// Returns when the fault is over.
    pub(super) async fn cause(self, fleet: &Fleet, chance: &mut Chance) {
        let (stage, members) = (&fleet.stage, fleet.members());
        let (node, time, now) = (chance.pick(&members), chance.magnitude(50 * MILLI, 10 * SECOND), stage.now());
        let (world, mut clock_step) = (|| stage.simulation.world(), 0);
        let (links, delay) = (draw_links(&members, node, chance), chance.magnitude(5 * MILLI, 800 * MILLI));
        let spoil = |loss_one_in, delay| {
            let fault = LinkFault { loss_one_in, delay };
            world().network.faults.extend(links.iter().map(|(from, to)| ((host(*from), host(*to)), fault)));
            format!("{links:?}")
        };
        let details = match self {
            Self::Freeze | Self::StarvedThreads => {
                let mut threads = world().threads_of(node);
                threads.retain(|_| matches!(self, Self::Freeze) || chance.one_in(3));
                threads.iter().for_each(|thread| world().scheduler.hold(*thread, now + time));
                format!("{} threads of node {node}", threads.len())
            }
            Self::WrongClock => {
                clock_step = chance.magnitude(50 * MILLI, 3_600 * SECOND) as i64 * chance.pick(&[1, -1]);
                world().move_wall_clock(node, clock_step);
                stage.excuses.borrow_mut().clock_setbacks.push(if clock_step < 0 { now } else { now + time });
                format!("node {node} by {} ms", clock_step / MILLI as i64)
            }
            Self::SlowSyncs => {
                world().machines[node].hardware.sync_time = time / chance.magnitude(1, 16);
                format!("node {node}")
            }
            Self::CutLinks => spoil(1, 0),
            Self::SlowLinks => format!("{} by {} s", spoil(0, delay), seconds(delay)),
            Self::LossyLinks => spoil(chance.between(3, 30), 0),
            Self::ResetLinks => {
                links.iter().for_each(|(from, to)| world().network.reset_link(now, [host(*from), host(*to)]));
                format!("{links:?}")
            }
        };
        if matches!(self, Self::Freeze | Self::StarvedThreads | Self::SlowSyncs) {
            // A slow sync may begin at the last moment.
            let last_sync = world().machines[node].hardware.sync_time;
            fleet.slowed_until.update(|until| until.max(now + time + last_sync));
        }
        if !matches!(self, Self::WrongClock) {
            let last_sync = world().machines[node].hardware.sync_time;
            stage.excuses.borrow_mut().grave_faults.push(now..now + time + last_sync);
        }
        stage.history.borrow_mut().count(self);
        stage.note(format!("{self:?} until {}: {details}", seconds(now + time)));
        stage.simulation.sleep(time).await;
        world().network.faults.clear();
        world().move_wall_clock(node, -clock_step);
        world().machines[node].hardware.sync_time = stage.scenario.sync_time;
    }
}

/// The links from a node or a group to some or all others, in one direction or in both.
fn draw_links(members: &[usize], node: usize, chance: &mut Chance) -> Vec<(usize, usize)> {
    let companion = if members.len() > 3 && chance.one_in(2) { chance.pick(members) } else { node };
    let (near, mut far): (Vec<usize>, Vec<usize>) = members.iter().partition(|it| [node, companion].contains(it));
    if !far.is_empty() && chance.one_in(3) {
        far = vec![chance.pick(&far)];
    }
    let directions = chance.pick(&[0..1, 1..2, 0..2, 0..2]);
    let pairs = near.iter().flat_map(|here| far.iter().map(|there| [(*here, *there), (*there, *here)]));
    pairs.flat_map(|both| both[directions.clone()].to_vec()).collect()
}
