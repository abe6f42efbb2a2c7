//! The step of a turn that moves messages. It comes after the log has the turn's changes, and before replies leave.

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use crate::clients::connections::Connections;
use crate::commands::functions::keeping;
use crate::cores::Core;
use crate::data::CoreState;
use crate::executor;

/// How long a stopping core waits for its last messages to arrive.
const LAST_MESSAGES: Duration = Duration::from_secs(2);

impl Core {
    /// Returns whether there was work.
    #[inline]
    pub(super) fn pass_messages(self: &Rc<Self>) -> bool {
        let mut state = self.state.borrow_mut();
        if !state.messages.needs_turn() && !state.store.has_events() {
            return false;
        }
        let (has_worked, heard) = (self.route_messages(&mut state), state.messages.take_heard_functions());
        drop(state);
        heard.iter().for_each(|functions| keeping::on_heard(self, functions));
        has_worked
    }

    /// Runs turns until the other nodes have the messages of this stopping core.
    pub(super) async fn deliver_the_last(self: &Rc<Self>) {
        let began = Instant::now();
        while self.clustered
            && !self.state.borrow_mut().messages.say_farewell()
            && self.may_delay_stop(began, LAST_MESSAGES)
        {
            match self.turn(true) {
                true => futures_lite::future::yield_now().await,
                false => executor::sleep(super::NAP).await,
            }
        }
    }

    #[inline(never)]
    fn route_messages(&self, state: &mut CoreState) -> bool {
        let CoreState { messages, store, settings, gate, now, mesh, .. } = state;
        let (config, mut connections) = (&mut settings.config, self.connections.borrow_mut());
        if connections.is_none() {
            // Otherwise the connections set it.
            mesh.budget().set_limit(config.limits.maxmemory_clients, 0);
        }
        messages.limit_tracked_keys(config.tracking_table_max_keys);
        messages.report_gaps(config.pubsub_disconnect_on_loss);
        messages.on_events(store.take_events(), config.notify_keyspace_events);
        let has_worked = Connections::deliver(connections.as_mut(), messages, *now, (gate.position(), gate.safe()));
        if let Some(chosen) = messages.chosen_events().filter(|_| !self.topology.shares_catalog.load(Ordering::Acquire))
        {
            config.notify_keyspace_events = chosen;
        }
        store.note_events(messages.room_for_events(config.notify_keyspace_events));
        messages.count(store.observers().event_bytes());
        has_worked
    }
}
