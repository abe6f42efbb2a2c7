//! Whether this node is ready.
//!
//! Its **first** readiness is for tools that restart nodes one after the other and check `/readyz` in between: the next
//! node may stop, because this one holds its copies, and the voters can bear a loss. Other tools start the next node
//! only then. So a node waits for nothing that needs a further node.
//!
//! **Afterwards** ready only says that the node serves, even if it must fill copies or the cluster lacks a voter.
//! It is not ready while clients should go elsewhere: while it is cut off, has a wrong clock, or will stop,
//! and while its disk hangs or no shard is served. Full memory and full disks leave it ready, for reads and removals.
//! It must not wait for ever, so after a minute only copies that are still being filled delay it.

use std::time::Duration;

use gridkv_cluster::health::MemberTrouble;
use gridkv_cluster::map::Placement;

use crate::cluster::NodeView;
use crate::cluster::view::{serves_nothing, serving, shard_counts};
use crate::commands::{health, view};
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, on_core};
use crate::executor;

/// How long a member waits for copies that no other node can provide, and for copies and votes that other nodes lack.
const READY_PATIENCE: Duration = Duration::from_secs(60);

/// Time for a newcomer's links to tell of a killed process, whose copies it will get. Gossip takes seconds.
const LINKED: Duration = Duration::from_millis(200);

/// How often a new node looks whether it is ready.
const LOOK: Duration = Duration::from_millis(100);

/// The facts that decide whether a node is ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Readiness {
    /// Copies that the map assigns to this node.
    held: usize,
    /// Those of them that are not complete yet.
    filling: usize,
    /// Shards of the cluster with too few complete, reachable copies.
    degraded: usize,
    /// Whether the nodes in reach are about to get copies or votes without which they cannot bear a loss.
    is_mending: bool,
    /// Whether the node ran before. If so, it got its copies back on admission; a new node gets them bit by bit.
    returned: bool,
    /// Copies that its cores are filling, except those whose sources are unreachable.
    going_on: u64,
    member_for: Duration,
}

impl Readiness {
    fn is_ready(self) -> bool {
        let none_lacks = self.degraded == 0 && (self.held > 0 || self.member_for >= LINKED);
        let whole = self.filling == 0 && !self.is_mending && (self.returned && self.held > 0 || none_lacks);
        whole || self.member_for >= READY_PATIENCE && self.going_on == 0
    }
}

fn readiness(view: &NodeView, member_for: Duration, going_on: u64) -> Option<Readiness> {
    let member = view.map.member(view.me)?;
    let count = |of: &dyn Fn(&Placement) -> bool| view.map.placements.iter().filter(|placement| of(placement)).count();
    // Under the log a copy is filled by its primary, which enough complete replicas must have promoted.
    let has_source =
        |p: &Placement| view.alive.contains(&p.primary) && serving(p, view) >= view.map.sources(p.replicas.len());
    let going_on =
        if view.map.has_log() { count(&|p| p.is_filling(view.me) && has_source(p)) as u64 } else { going_on };
    let reach = view.facts().reach;
    Some(Readiness {
        held: count(&|placement| placement.names(view.me)),
        filling: count(&|placement| placement.is_filling(view.me)),
        degraded: shard_counts(view).degraded,
        is_mending: reach.awaits_copies() || reach.awaits_votes(),
        returned: member.seat != member.no,
        going_on,
        member_for,
    })
}

/// Whether this node is ready. The first positive result is recorded for the rest of the node's life.
pub(crate) async fn look(core: &CoreRc) -> bool {
    let filling = |core: &CoreRc| core.cluster_part.borrow().as_ref().map(|part| part.stats().fill);
    let going_on = each_core(core, filling).await.into_iter().flatten().map(|fill| fill.filling - fill.blocked).sum();
    let seen = |core: &CoreRc| Some((view::seen(core)?, core.control.borrow().as_ref()?.member_for()?));
    let seen = on_core(core, 0, seen).await.flatten();
    let adopted = |core: &CoreRc| {
        let part = core.cluster_part.borrow();
        part.as_ref().map(|part| (part.me(), part.log().map_or(0, |log| log.stats().returning as usize)))
    };
    let (incarnations, returning): (Vec<_>, Vec<_>) = each_core(core, adopted).await.into_iter().flatten().unzip();
    // A core knows what its copies are worth only when it has adopted this incarnation.
    let seen = seen
        .filter(|(view, _)| !serves_nothing(view) && incarnations.iter().all(|incarnation| *incarnation == view.me));
    let ready = seen.as_ref().and_then(|(view, member_for)| {
        // A copy that is back from disk cannot stand in for another one until it has caught up.
        let behind = if view.map.repairs_disks() { returning.iter().sum() } else { 0 };
        readiness(view, *member_for, going_on).map(|facts| Readiness { filling: facts.filling + behind, ..facts })
    });
    let mut ready = ready.is_some_and(Readiness::is_ready);
    if let Some((view, member_for)) = seen.filter(|_| ready && !core.topology.lifecycle.is_ready()) {
        ready = member_for >= READY_PATIENCE || do_all_answer(core, &view).await;
    }
    if ready && core.topology.lifecycle.set_ready() {
        tracing::info!("this node is ready for traffic");
    }
    core.topology.lifecycle.is_ready()
}

/// Whether the other members in reach are really there. One that has vanished without closing its links counts as alive
/// for some seconds, with its copies and its vote.
async fn do_all_answer(core: &CoreRc, view: &NodeView) -> bool {
    let is_silent = |&(trouble, node): &_| trouble == MemberTrouble::Silent && node != view.me;
    view.alive.len() == 1 || !health::verdict(core, view).await.troubles.iter().any(is_silent)
}

/// The answer of `/readyz`: whether this node is ready, and the members' reports do not speak against it.
pub(crate) async fn probe(core: &CoreRc) -> bool {
    if !look(core).await {
        return false;
    }
    let Some(view) = on_core(core, 0, view::seen).await.flatten() else { return true };
    !health::verdict(core, &view).await.turns_clients_away(view.me)
}

/// Starts the task that looks until this node is ready, so that the answer does not depend on when somebody asks.
pub(crate) fn watch(core: &CoreRc) {
    let core = std::rc::Rc::downgrade(core);
    executor::spawn(async move {
        loop {
            executor::sleep(LOOK).await;
            let Some(core) = core.upgrade().filter(|core| !core.stopping()) else { return };
            if look(&core).await {
                return;
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use gridkv_cluster::ids::NodeNo;
    use gridkv_cluster::map::Replica;

    use super::*;
    use crate::commands::restart::tests::three;

    fn soon(view: &NodeView) -> bool {
        readiness(view, Duration::ZERO, 0).is_some_and(Readiness::is_ready)
    }

    #[test]
    fn a_node_is_ready_when_none_of_its_copies_is_being_filled() {
        let mut view = three();
        assert!(soon(&view), "all copies are there");
        let me = view.me;
        assert!(!soon(&NodeView { me: NodeNo(0), ..view.clone() }), "not a member");
        // The node returns under another number, and the map gives it its copies back.
        let map = Arc::make_mut(&mut view.map);
        map.members.iter_mut().filter(|member| member.no == me).for_each(|member| member.seat = NodeNo(77));
        let slot = |replica: &Replica| replica.node == me;
        for placement in &mut map.placements {
            placement.replicas.iter_mut().filter(|replica| slot(replica)).for_each(|replica| replica.filling = true);
        }
        assert!(!soon(&view));
        let map = Arc::make_mut(&mut view.map);
        for placement in &mut map.placements {
            placement.replicas.iter_mut().for_each(|replica| replica.filling = false);
        }
        // The absence of a third node does not matter to this one.
        view.alive.retain(|no| no.0 <= 2 || *no == me);
        assert!(soon(&view));
    }

    #[test]
    fn a_new_node_waits_until_no_shard_lacks_a_copy() {
        let mut view = three();
        let me = view.me;
        let map = Arc::make_mut(&mut view.map);
        map.placements.iter_mut().for_each(|placement| placement.replicas.retain(|replica| replica.node != me));
        assert!(!soon(&view), "two copies where three could be");
        Arc::make_mut(&mut view.map).quorums.n = 2;
        let after = |time| readiness(&view, time, 0).is_some_and(Readiness::is_ready);
        assert!(after(LINKED), "there is nothing for it to hold");
        assert!(!after(LINKED / 2), "its links may yet tell of a node whose place it takes");
    }

    #[test]
    fn a_node_waits_for_the_votes_that_three_nodes_can_have_and_for_none_that_needs_a_further_node() {
        let mut view = three();
        Arc::make_mut(&mut view.map).voters.truncate(1);
        assert!(!soon(&view), "the loss of the only voter would stop the cluster");
        let map = Arc::make_mut(&mut view.map);
        let gone = map.members.iter().map(|member| member.no).rfind(|no| *no != view.me).unwrap();
        map.members.retain(|member| member.no != gone);
        map.placements.iter_mut().for_each(|placement| placement.replicas.retain(|replica| replica.node != gone));
        view.alive.remove(&gone);
        assert!(soon(&view), "two nodes have one voter");
    }

    #[test]
    fn a_node_that_has_returned_waits_for_the_copies_that_its_shards_have_lost_meanwhile() {
        let mut view = three();
        let (me, map) = (view.me, Arc::make_mut(&mut view.map));
        let seat = |no| if no == me { NodeNo(77) } else { no };
        map.members.iter_mut().for_each(|member| member.seat = seat(member.no));
        map.voters.iter_mut().for_each(|voter| *voter = seat(*voter));
        assert!(soon(&view));
        Arc::make_mut(&mut view.map).placements[0].replicas.retain(|replica| replica.node != me);
        assert!(!soon(&view));
    }

    #[test]
    fn under_the_log_a_copy_is_waited_for_while_it_has_a_primary() {
        let mut view = three();
        let mut map = (*view.map).clone().with_log();
        map.placements[0].replicas.iter_mut().for_each(|replica| replica.filling = replica.node == NodeNo(3));
        (view.map, view.me) = (Arc::new(map), NodeNo(3));
        let late = |view: &NodeView, syncing| readiness(view, READY_PATIENCE, syncing).unwrap().is_ready();
        assert!(!late(&view, 0));
        view.alive.remove(&NodeNo(1));
        assert!(late(&view, 1), "its sync cannot go on");
    }

    #[test]
    fn nothing_that_may_never_come_is_waited_for_longer_than_a_minute() {
        let stuck = Readiness {
            held: 32,
            filling: 32,
            degraded: 32,
            is_mending: true,
            returned: true,
            going_on: 0,
            member_for: READY_PATIENCE - Duration::from_millis(1),
        };
        assert!(!stuck.is_ready(), "sources are not linked at once");
        assert!(Readiness { member_for: READY_PATIENCE, ..stuck }.is_ready(), "they cannot be reached");
        let slow = Readiness { going_on: 1, member_for: Duration::from_secs(3600), ..stuck };
        assert!(!slow.is_ready(), "a filling that goes on is waited for");
        let unwanted = Readiness { held: 0, filling: 0, returned: false, ..stuck };
        assert!(!unwanted.is_ready() && Readiness { member_for: READY_PATIENCE, ..unwanted }.is_ready());
    }
}
