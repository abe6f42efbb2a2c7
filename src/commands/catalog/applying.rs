//! Gives all cores other users or settings, whether the catalog has them or this node alone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::commands::LONGEST_WAIT;
use crate::config::settings::SettingChange;
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, pause_moves};
use crate::executor;
use crate::users::NodeUsers;

/// Applies checked changes on all cores.
pub(in crate::commands) async fn give_settings(core: &CoreRc, changes: Vec<SettingChange>) {
    let serial = core.state.borrow().settings.facts.next_serial();
    each_core(core, move |core| {
        let level = core.state.borrow().settings.config.log_level.clone();
        core.state.borrow_mut().settings.apply(serial, &changes);
        core.follow_lease_setting();
        let state = &mut *core.state.borrow_mut();
        state.follow_settings();
        if core.id.0 == 0 {
            let config = &state.settings.config;
            if let Some(filter) = config.log_filter.filter(|_| config.log_level != level) {
                (filter.set)(&config.log_level);
            }
        }
    })
    .await;
}

/// Returns when no core uses older users.
pub(in crate::commands) async fn give_users(core: &CoreRc, users: Arc<NodeUsers>) {
    let _paused = pause_moves(core).await;
    each_core(core, move |core| adopt(core, &users)).await;
    outwait_attempts(core).await;
}

/// Takes the users, unless this core has newer ones, and ends the connections and waits that they do not allow.
fn adopt(core: &CoreRc, users: &Arc<NodeUsers>) {
    let state = &mut *core.state.borrow_mut();
    if state.users.version < users.version {
        state.users = users.clone();
    }
    if let Some(connections) = &mut *core.connections.borrow_mut() {
        connections.follow_users(state);
    }
    core.kick();
}

/// Waits until the blocking commands that were called off have ended. One may have an attempt under way, which must
/// not find an element that is written after the reply to the change.
async fn outwait_attempts(core: &CoreRc) {
    let tickets = |core: &CoreRc| -> Vec<u64> {
        let callers = &core.state.borrow().blocked.callers;
        callers.calls().filter(|call| call.is_called_off()).map(|call| call.ticket).collect()
    };
    let (mut left, began) = (BTreeSet::from_iter(each_core(core, tickets).await.concat()), Instant::now());
    while !left.is_empty() && began.elapsed() < LONGEST_WAIT && !core.stopping() {
        executor::sleep(Duration::from_millis(1)).await;
        left = each_core(core, tickets).await.into_iter().flatten().filter(|ticket| left.contains(ticket)).collect();
    }
}
