//! The step of a turn that serves the inbox: requests of foreign threads, and messages of other cores.
//!
//! Not here: how a thread sends and waits ([`crate::handle`]), and how a call runs ([`super::calls`]).

use std::rc::Rc;

use super::{control, peers};
use crate::clock::unix_ms;
use crate::cores::Core;
use crate::cores::inbox::{CoreMessage, Listen};

/// Most messages served per turn.
const INBOX_PER_TURN: usize = 256;

impl Core {
    #[inline]
    pub(super) fn is_inbox_due(&self) -> bool {
        self.signal.has_post() || self.topology.inboxes[self.id.index()].lanes.waiting() > 0
    }

    /// Serves the calls and messages that are there now. Later ones have their own signal.
    pub(super) fn serve_inbox(self: &Rc<Self>, has_read_clock: bool) {
        // Shares and messages that were sent before a call must run before it, so they are looked for after it.
        let mut calls = self.calls.take().unwrap_or_default();
        if calls.due == 0 {
            calls.due = self.topology.inboxes[self.id.index()].lanes.take(&mut calls.arrived);
        }
        let waiting = if self.signal.take_post() { self.inbox.len() } else { 0 };
        self.stopping.set(self.topology.lifecycle.is_stopping());
        if !has_read_clock {
            // A thread asks because its cached value has expired: an old time would bring that value back.
            self.state.borrow_mut().now = unix_ms();
        }
        // A task that was spawned with glommio directly has left them.
        self.met.borrow_mut().clear();
        self.take_shares();
        for work in self.topology.inboxes[self.id.index()].take_blocked() {
            self.state.borrow_mut().blocked.push(work);
        }
        for _ in 0..waiting.min(INBOX_PER_TURN) {
            let Ok(message) = self.inbox.try_recv() else { break };
            match message {
                CoreMessage::CacheHits(hits) => self.on_cache_hits(&hits),
                CoreMessage::Run(run) => self.visit(run),
                CoreMessage::Listen(listen) => self.listen(*listen),
                CoreMessage::TakeLink(handed) => peers::take_link(self, *handed),
                CoreMessage::News(news) => peers::on_news(self, news),
                CoreMessage::Control(input) => control::on_input(self, *input),
            }
        }
        self.serve_calls(&mut calls);
        if waiting > INBOX_PER_TURN || !calls.arrived.is_empty() {
            self.signal.post();
        }
        self.calls.set(Some(calls));
    }

    /// Runs code of another thread.
    pub(super) fn visit(self: &Rc<Self>, run: impl FnOnce(&Rc<Self>)) {
        self.visits.set(self.visits.get() + 1);
        run(self);
    }

    /// Starts to listen for clients.
    fn listen(&self, Listen { addresses, done }: Listen) {
        let listened = self.connections.borrow_mut().as_mut().map_or(Ok(()), |all| all.listen(addresses));
        let _ = done.send(listened);
    }
}
