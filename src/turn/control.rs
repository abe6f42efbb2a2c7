//! The control plane's part in the turns of core 0: sends its news to every core and its promises to the disk.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clients::connections::{Connections, OwedToClients};
use crate::cluster::control::{ControlInput, ControlNews};
use crate::commands::{backup_part, catalog, findings, health, scripts, shutdown};
use crate::cores::gather::each_core;
use crate::cores::inbox::CoreMessage;
use crate::cores::topology::Topology;
use crate::cores::{self, Core, CoreRc};
use crate::data::lifecycle::Lifecycle;
use crate::executor;

/// How long the disk thread waits for room in the inbox of core 0.
const DELIVERY: Duration = Duration::from_secs(1);
/// The time between two looks at the clients of a stopping node.
const LOOK: Duration = Duration::from_millis(5);
/// A node that has answered its last clients is released within this time, if at all.
const LEAVING: Duration = Duration::from_secs(2);

/// The control plane's part of a turn. Returns whether there was any work.
pub(crate) fn turn(core: &CoreRc, clock_due: bool) -> bool {
    let mut control = core.control.borrow_mut();
    let Some(control) = control.as_mut().filter(|control| control.has_work(clock_due)) else { return false };
    control.set_following(core.state.borrow().following.primary.is_some());
    let topology = &core.topology;
    let (work, orders) = match &*core.cluster_part.borrow() {
        Some(part) => control.turn(clock_due, part, &topology.lifecycle, &topology.flushes),
        None => return false,
    };
    for vote in orders.votes {
        let topology = topology.clone();
        control.vote(vote.voter, move || {
            if let Some((to, bytes)) = vote.then {
                deliver(&topology, ControlInput::Durable(to, bytes));
            }
        });
    }
    if let Some(why) = orders.end_if_empty {
        if_empty(core, move |lifecycle| lifecycle.fail(why));
    }
    if orders.stop_if_empty {
        if_empty(core, Lifecycle::stop);
    }
    if let Some((conductor, id)) = orders.backup {
        executor::spawn_later(backup_part::take_part(core.clone(), conductor, id));
    }
    if orders.ends_clients {
        executor::spawn_later(answer_before_leaving(core.clone()));
    }
    if orders.shutdown_report {
        executor::spawn_later(shutdown::report(core.clone()));
    }
    if orders.health_report {
        executor::spawn_later(health::answer_health_poll(core.clone()));
    }
    orders.inquiries.into_iter().for_each(|inquiry| findings::answer(core, inquiry));
    if orders.has_new_catalog {
        executor::spawn_later(catalog::follow::on_new_log(core.clone()));
    }
    orders.relinked.into_iter().for_each(|peer| scripts::on_relinked(core, peer));
    for news in orders.news {
        for (to, inbox) in topology.inboxes.iter().enumerate() {
            let message = CoreMessage::News(news.clone());
            match news {
                // They must not fill the inbox of a core that is busy itself.
                ControlNews::Busy(_) | ControlNews::Unheard(_) | ControlNews::HandOver(_) => inbox.offer(message),
                _ => topology.post(to, message),
            }
        }
    }
    work
}

/// Goes on with ending the connections of a core.
pub(super) fn end_clients(core: &CoreRc) -> OwedToClients {
    core.kick();
    let is_cut_off = core.replicated_log().is_some_and(|log| log.view().isolated);
    core.connections.borrow_mut().as_mut().map_or(OwedToClients::Nothing, |all| all.end_all(Instant::now(), is_cut_off))
}

/// Ends the connections of all cores while the node is still a member, and says when no request is under way.
async fn answer_before_leaving(core: CoreRc) {
    while each_core(&core, end_clients).await.contains(&OwedToClients::Replies) {
        executor::sleep(LOOK).await;
    }
    core.topology.tell_control(ControlInput::Answered);
    let until = Instant::now() + LEAVING;
    while Instant::now() < until && !core.stopping() {
        each_core(&core, end_clients).await;
        executor::sleep(LOOK).await;
    }
    // Another node has failed meanwhile, so this one is needed, and operators must reach it.
    let stay = |core: &CoreRc| {
        core.connections.borrow_mut().iter_mut().filter(|_| !core.stopping()).for_each(Connections::call_off_ending);
    };
    each_core(&core, stay).await;
}

/// Asks all cores, and ends the node in that way if none has a key.
fn if_empty(core: &CoreRc, end: impl FnOnce(&Lifecycle) + 'static) {
    let core = core.clone();
    executor::spawn(async move {
        let keys = each_core(&core, |core| core.state.borrow().store.len()).await;
        if keys.iter().sum::<u64>() == 0 {
            end(&core.topology.lifecycle);
        }
    });
}

/// Passes a result of the disk thread to core 0.
fn deliver(topology: &Arc<Topology>, input: ControlInput) {
    let to = &topology.inboxes[0];
    if let Err(flume::TrySendError::Full(message)) = to.try_send(CoreMessage::Control(Box::new(input)))
        && !cores::on_core()
    {
        // The disk thread may wait a little. If an answer is dropped, it is requested again.
        to.send_blocking(message, Some(DELIVERY));
    }
}

/// Passes input from the rest of the node to the control plane.
pub(crate) fn on_input(core: &Core, input: ControlInput) {
    let Topology { lifecycle, flushes, .. } = &*core.topology;
    match &mut *core.control.borrow_mut() {
        Some(control) => control.on_input(input, lifecycle, flushes),
        // A node that stands alone waits for nobody.
        None if matches!(input, ControlInput::Stop) => lifecycle.stop(),
        None => {}
    }
}

/// Tells the other nodes that this node leaves. The last turns send the message.
pub(crate) fn leave(core: &Core) {
    if let Some(control) = &mut *core.control.borrow_mut() {
        control.leave();
    }
}
