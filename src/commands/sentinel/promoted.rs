//! Sends the notices and closes the connections that a [`MasterPromotion`] asks for.

use std::time::{Duration, Instant};

use gridkv_net::resp::Protocol;

use crate::clients::ClientView;
use crate::cluster::promotion::MasterPromotion;
use crate::cluster::sentinel_view::{NamedMaster, SentinelView};
use crate::commands::clients;
use crate::commands::inquiries::{Filter, with_control};
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, pause_moves};
use crate::messages::topics::TopicKind;
use crate::users::sentinel::AT_SENTINEL;

/// The default `configChannel` of StackExchange.Redis.
const NOTICE_CHANNEL: &[u8] = b"__Booksleeve_MasterChanged";
/// For how long after its demotion a node is slow to report its role, and by how much.
const AFTER_DEMOTION: Duration = Duration::from_secs(2);
const LEAD_OF_SUCCESSOR: Duration = Duration::from_millis(250);

/// Called on core 0 after each look of a node with a Sentinel port.
pub(super) async fn on_look(core: &CoreRc, old: &SentinelView, new: &SentinelView) {
    if !new.master.is_here {
        with_control(core, |control| {
            control.sentinel.promotion = None;
            control.sentinel.demoted_at = old.master.is_here.then(Instant::now).or(control.sentinel.demoted_at);
        });
    } else if !old.master.is_here {
        let _paused = pause_moves(core).await;
        let ids = |core: &CoreRc| Vec::from_iter(clients::views(core).into_iter().filter(keeps_role).map(|it| it.id));
        let unaware = each_core(core, ids).await.into_iter().flatten().collect();
        with_control(core, |control| control.sentinel.promotion = Some(MasterPromotion::new(Instant::now(), unaware)));
    }
    let step = |named: &mut NamedMaster| {
        named.lost_node_at = new.has_lost_node_since(old).then(Instant::now).or(named.lost_node_at);
        Some(named.promotion.as_mut()?.on_look(Instant::now(), named.lost_node_at))
    };
    let (notifies, closed) = with_control(core, |control| step(&mut control.sentinel)).flatten().unwrap_or_default();
    // An application that subscribes to `*` must not get the notice of a library that it does not use.
    if notifies && core.state.borrow().messages.has_listeners_here(NOTICE_CHANNEL, false) {
        each_core(core, notify).await;
    }
    if !closed.is_empty() {
        clients::kill_here(core, &Filter { ids: Some(closed), ..Filter::default() }).await;
    }
}

/// Called on core 0 before a client gets this node's role.
///
/// After a notice the library asks all nodes at once, and refuses writes while it knows no master. So the former master
/// lets its successor answer first.
pub(super) async fn on_role_asked(core: &CoreRc, client: u64, is_master: bool) {
    if is_master {
        with_control(core, |control| control.sentinel.promotion.iter_mut().for_each(|it| it.on_role_asked(client)));
    } else if with_control(core, |it| it.sentinel.demoted_at).flatten().is_some_and(|at| at.elapsed() < AFTER_DEMOTION)
    {
        crate::executor::sleep(LEAD_OF_SUCCESSOR).await;
    }
}

fn notify(core: &CoreRc) {
    core.state.borrow_mut().messages.publish_here(TopicKind::Channel, NOTICE_CHANNEL, b"*");
    core.kick();
}

/// Whether StackExchange.Redis sends commands for data on it. Its older versions show only in their default names.
fn keeps_role(client: &ClientView) -> bool {
    let only_listens = client.listening.to.is_subscribed && client.protocol == Protocol::Resp2;
    (client.lib_name.starts_with("SE.Redis") || client.name.contains("(SE.Redis"))
        && !only_listens
        && client.user != *AT_SENTINEL.name
}
