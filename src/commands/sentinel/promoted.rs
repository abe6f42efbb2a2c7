//! Sends the notices and closes the connections that a [`MasterPromotion`] asks for.

use std::time::Instant;

use gridkv_net::resp::Protocol;

use crate::clients::ClientView;
use crate::cluster::promotion::MasterPromotion;
use crate::cluster::sentinel_view::SentinelView;
use crate::commands::clients;
use crate::commands::inquiries::{Filter, with_control};
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, pause_moves};
use crate::messages::topics::TopicKind;
use crate::users::sentinel::AT_SENTINEL;

/// The default `configChannel` of StackExchange.Redis.
const NOTICE_CHANNEL: &[u8] = b"__Booksleeve_MasterChanged";

/// Called on core 0 after each look of a node with a Sentinel port.
pub(super) async fn on_look(core: &CoreRc, old: &SentinelView, new: &SentinelView) {
    if !new.master.is_here {
        with_control(core, |control| control.sentinel.promotion = None);
    } else if !old.master.is_here {
        let _paused = pause_moves(core).await;
        let ids = |core: &CoreRc| Vec::from_iter(clients::views(core).into_iter().filter(keeps_role).map(|it| it.id));
        let unaware = each_core(core, ids).await.into_iter().flatten().collect();
        with_control(core, |control| control.sentinel.promotion = Some(MasterPromotion::new(Instant::now(), unaware)));
    }
    let step = |promotion: &mut MasterPromotion| promotion.on_look(Instant::now(), new.has_lost_node_since(old));
    let (notifies, closed) =
        with_control(core, |control| control.sentinel.promotion.as_mut().map(step)).flatten().unwrap_or_default();
    // An application that subscribes to `*` must not get the notice of a library that it does not use.
    if notifies && core.state.borrow().messages.has_listeners_here(NOTICE_CHANNEL, false) {
        each_core(core, notify).await;
    }
    if !closed.is_empty() {
        clients::kill_here(core, &Filter { ids: Some(closed), ..Filter::default() }).await;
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
