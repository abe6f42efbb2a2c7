//! The calls whose home is this core: who gets each reply, and when each has waited long enough.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use gridkv_engine::command::Spec;
use gridkv_net::budget::{MemoryNeed, Reservation, Urgency};
use gridkv_net::request::{CallEnd, CommandDenial};
use gridkv_net::ring::ConnId;
use gridkv_net::session::Client;

use super::call::{BlockedCall, CallTerms, Interruption};
use super::reply::AttemptReply;
use super::{BlockedCalls, BlockedWork, FirstPass};
use crate::data::CoreState;
use crate::data::run::CallSender;

/// The end of a wait of so many milliseconds. Timers take no time beyond some decades.
pub(crate) fn after_ms(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms.min(1 << 40))
}

/// Who gets the reply of a call.
pub(crate) enum CallRecipient {
    /// A slot of a connection.
    Client(ConnId, u32),
    Application(oneshot::Sender<AttemptReply>),
}

struct BlockedCaller {
    call: Arc<BlockedCall>,
    recipient: CallRecipient,
    deadline: Option<Instant>,
    /// Set with [`Interruption::Denied`].
    denial: Option<CommandDenial>,
}

/// The numbers are tickets.
#[derive(Default)]
pub(crate) struct BlockedCallers {
    all: BTreeMap<u64, BlockedCaller>,
    of_connections: BTreeMap<ConnId, u64>,
    deadlines: BTreeSet<(Instant, u64)>,
}

impl BlockedCallers {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn calls(&self) -> impl Iterator<Item = &Arc<BlockedCall>> {
        self.all.values().map(|caller| &caller.call)
    }

    /// The clients that wait for a change.
    pub(crate) fn parked_clients(&self) -> impl Iterator<Item = u64> {
        self.calls().filter(|call| call.is_parked()).filter_map(|call| call.terms.client)
    }

    /// The calls of clients that may wait, each with its connection.
    pub(crate) fn of_clients(&self) -> impl Iterator<Item = (ConnId, &Arc<BlockedCall>)> {
        let all = self.of_connections.iter().map(|(conn, ticket)| (*conn, &self.all[ticket].call));
        all.filter(|(_, call)| call.command.timeout_ms.is_some())
    }

    /// Why the user of a call may no longer run it.
    pub(crate) fn take_denial(&mut self, ticket: u64) -> Option<CommandDenial> {
        self.all.get_mut(&ticket)?.denial.take()
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// The next call whose time is over; each comes once.
    pub(crate) fn next_overdue(&mut self, now: Instant) -> Option<Arc<BlockedCall>> {
        self.next_deadline().filter(|at| *at <= now)?;
        self.deadlines.pop_first().map(|(_, ticket)| self.all[&ticket].call.clone())
    }

    pub(crate) fn remove(&mut self, ticket: u64) -> Option<CallRecipient> {
        let BlockedCaller { recipient, deadline, .. } = self.all.remove(&ticket)?;
        if let Some(at) = deadline {
            self.deadlines.remove(&(at, ticket));
        }
        if let CallRecipient::Client(conn, _) = &recipient {
            self.of_connections.remove(conn);
        }
        Some(recipient)
    }

    /// The connection of a call.
    pub(crate) fn connection(&self, ticket: u64) -> Option<ConnId> {
        if let CallRecipient::Client(conn, _) = self.all.get(&ticket)?.recipient { Some(conn) } else { None }
    }
}

impl BlockedCalls {
    /// Begins a call whose home is this core.
    pub(crate) fn begin(&mut self, call: Arc<BlockedCall>, recipient: CallRecipient) {
        let deadline = call.command.timeout_ms.filter(|ms| *ms > 0).map(after_ms);
        self.callers.deadlines.extend(deadline.map(|at| (at, call.ticket)));
        if let CallRecipient::Client(conn, _) = recipient {
            self.callers.of_connections.insert(conn, call.ticket);
        }
        self.callers.all.insert(call.ticket, BlockedCaller { call: call.clone(), recipient, deadline, denial: None });
        self.push(BlockedWork::Visit(call, FirstPass::default()));
    }

    /// Puts a call in the place of the one that has had its ticket, and has ended without a reply.
    pub(crate) fn begin_again(&mut self, call: Arc<BlockedCall>) {
        self.callers.all.get_mut(&call.ticket).expect("its caller has no reply yet").call = call.clone();
        self.push(BlockedWork::Visit(call, FirstPass::default()));
    }

    /// Ends the wait of a call of this home, because its user has lost a right.
    pub(crate) fn deny(&mut self, call: &Arc<BlockedCall>, denial: CommandDenial) {
        self.callers.all.get_mut(&call.ticket).expect("the call has not ended").denial = Some(denial);
        self.interrupt(call, Interruption::Denied);
    }

    /// A connection ends, or has ended.
    pub(crate) fn on_closing(&mut self, conn: ConnId) {
        let call = self.callers.of_connections.get(&conn).map(|ticket| self.callers.all[ticket].call.clone());
        if let Some(call) = call.filter(|call| call.command.timeout_ms.is_some()) {
            self.interrupt(&call, Interruption::Gone);
        }
    }
}

impl CoreState {
    /// Begins the command of a client, if the clients' memory has room for it.
    pub(crate) fn block(&mut self, conn: ConnId, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]]) {
        let recipient = CallRecipient::Client(conn, slot);
        let (budget, mut memory) = (self.mesh.budget(), Reservation::default());
        let (need, home) = (MemoryNeed::of(BlockedCall::bytes(spec, args)), self.mesh.here());
        let terms = CallTerms { home, client: Some(client.id), protocol: client.protocol, level: client.level };
        // Calls may stay for ever, so they leave room for the pushes that end them.
        let call = match !budget.is_crowded() && budget.grant(&mut memory, need, Urgency::Next) {
            true => BlockedCall::new((spec, args), self.store.keyspace(), terms, memory),
            false => Err(budget.refusal(&memory, need)),
        };
        match call {
            Ok(call) => self.blocked.begin(call, recipient),
            Err(text) => {
                let end = CallEnd::Failed(text.as_bytes());
                self.accounts().end(CallSender::Connection(home, conn.to_bits()), spec, args, None, end);
                self.blocked.push(BlockedWork::Refused(recipient, AttemptReply::error(&text)));
            }
        }
    }
}

#[cfg(debug_assertions)]
impl BlockedCallers {
    pub(crate) fn invariants(&self) {
        let indexed = self.of_connections.len().max(self.deadlines.len());
        assert!(indexed <= self.all.len(), "a deadline and a connection's entry end with their call");
    }
}
