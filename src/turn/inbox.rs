//! The step of a turn that serves the inbox: requests of foreign threads, and messages of other cores.
//!
//! Not here: how a thread sends and waits ([`crate::handle`]), and how a call runs ([`super::calls`]).

use std::rc::Rc;

use super::{control, peers};
use crate::cores::Core;
use crate::cores::inbox::{CoreMessage, Listen};
use crate::cores::lanes::TakenCalls;
use crate::cores::sequence::NewParts;

/// Most messages served per turn.
const INBOX_PER_TURN: usize = 256;
/// Most looks in a row while messages keep coming.
const LOOKS: usize = 3;

/// Fails the calls that a core has taken when its loop ends, also by a panic. A task may keep the core itself.
pub(super) struct CallsGuard<'a>(pub(super) &'a Core);

impl Drop for CallsGuard<'_> {
    fn drop(&mut self) {
        self.0.calls.take();
    }
}

impl Core {
    #[inline]
    pub(super) fn is_inbox_due(&self) -> bool {
        self.signal.has_post() || self.topology.inboxes[self.id.index()].lanes.waiting() > 0
    }

    /// Takes the calls, and counts the messages that will run behind them. The count comes first, so that no message
    /// overtakes a call: the lock of a transaction must not pass a write that its caller has dropped.
    fn look(&self, calls: &mut TakenCalls) {
        for _ in 0..LOOKS {
            if self.signal.take_post() {
                calls.messages = self.inbox.len();
            }
            calls.due = self.topology.inboxes[self.id.index()].lanes.take(&mut calls.arrived);
            // A task that one of these calls starts should see the messages before it, such as reports of hits.
            if !self.signal.has_post() {
                break;
            }
        }
    }

    /// Serves the calls and messages of one look, as many as a turn takes.
    pub(super) fn serve_inbox(self: &Rc<Self>, has_read_clock: bool) {
        let mut calls = self.calls.take().unwrap_or_default();
        if calls.due == 0 && calls.messages == 0 {
            self.look(&mut calls);
        }
        self.stopping.set(self.topology.lifecycle.is_stopping());
        if !has_read_clock {
            // A thread asks because its cached value has expired: an old time would bring that value back.
            self.state.borrow_mut().now = self.topology.clock.now_ms();
        }
        // A task that was spawned with glommio directly has left them.
        self.met.borrow_mut().clear();
        for work in self.topology.inboxes[self.id.index()].take_blocked() {
            self.state.borrow_mut().blocked.push(work);
        }
        for letter in self.topology.inboxes[self.id.index()].take_letters() {
            self.cluster_part.borrow_mut().as_mut().expect("only a cluster has letters").on_letter(letter);
        }
        self.take_shares(NewParts::Welcome);
        self.serve_calls(&mut calls, None);
        let messages = if calls.due == 0 { calls.messages.min(INBOX_PER_TURN) } else { 0 };
        calls.messages -= messages;
        if calls.messages > 0 || !calls.arrived.is_empty() {
            self.signal.post();
        }
        self.calls.set(Some(calls));
        for _ in 0..messages {
            let Ok(message) = self.inbox.try_recv() else { break };
            match message {
                CoreMessage::CacheHits(hits) => self.on_cache_hits(&hits),
                CoreMessage::Run(run) => self.visit(run),
                CoreMessage::Listen(listen) => self.listen(*listen),
                CoreMessage::TakeLink(handed) => peers::take_link(self, *handed),
                CoreMessage::TakeClient(moved) => {
                    let mut connections = self.connections.borrow_mut();
                    connections.as_mut().expect("all cores have sockets, or none").take_moved(&self.parts(), *moved);
                }
                CoreMessage::News(news) => peers::on_news(self, news),
                CoreMessage::Control(input) => control::on_input(self, *input),
            }
        }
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
