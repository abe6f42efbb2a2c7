//! The step of a turn that serves blocking commands. No command, transaction or script is under way meanwhile.
//!
//! This file routes the work, and does a home's part. `owner` has the course of a call at its keys, `probe` its first
//! look at many keys, and `attempts` the ways to run a command for it.
//!
//! Not here: the state, and its drawing ([`crate::data::blocked`]).

mod attempts;
mod owner;
mod probe;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use gridkv_net::errors::ErrorCode;
use gridkv_net::mesh::CoreId;
use gridkv_net::request::CallEnd;

use crate::cores::{Core, CoreRc};
use crate::data::CoreState;
use crate::data::blocked::BlockedWork;
use crate::data::blocked::call::{BlockedCall, Interruption};
use crate::data::blocked::callers::CallRecipient;
use crate::data::blocked::reply::AttemptReply;
use crate::data::run::CallSender;
use crate::metrics::slowlog;

const UNBLOCKED: &str = "UNBLOCKED client unblocked via CLIENT UNBLOCK";

/// A core during this step.
struct BlockedStep<'a> {
    core: &'a CoreRc,
    state: &'a mut CoreState,
}

impl Core {
    /// Returns whether there was any work. Sessions must be resumed afterwards.
    #[inline(never)]
    pub(super) fn serve_blocked(self: &Rc<Self>, clock_due: bool) -> bool {
        let (step, mut any) = (&mut BlockedStep { core: self, state: &mut self.state.borrow_mut() }, false);
        if let Some(connections) = &*self.connections.borrow() {
            connections.closing().for_each(|conn| step.state.blocked.on_closing(conn));
        }
        if clock_due && step.state.blocked.next_deadline().is_some() {
            step.on_time(Instant::now());
        }
        step.take_hints();
        any |= step.write_reply();
        loop {
            // Those who wait come before those who arrive.
            any |= step.serve_lines();
            let Some(work) = step.state.blocked.work.pop_front() else { break };
            step.on_work(work);
            any = true;
        }
        step.state.blocked.is_used = !step.state.blocked.is_empty();
        any
    }

    /// Sends the work for other cores that the gate lets pass. Returns whether there was any.
    #[inline(never)]
    pub(super) fn hand_over_blocked(&self, state: &mut CoreState) -> bool {
        let mut any = false;
        while let Some((to, work)) = state.next_blocked_output() {
            self.topology.inboxes[to.index()].send_blocked(work);
            any = true;
        }
        any
    }
}

impl BlockedStep<'_> {
    fn on_time(&mut self, now: Instant) {
        let blocked = &mut self.state.blocked;
        while let Some(call) = blocked.callers.next_overdue(now) {
            blocked.interrupt(&call, Interruption::Timeout);
        }
        let due = blocked.delayed.partition_point(|(at, _)| *at <= now);
        blocked.work.extend(blocked.delayed.drain(..due).map(|(_, work)| work));
        if blocked.pause.is_some_and(|pause| pause.until <= now) {
            self.state.set_pause(None);
        }
    }

    fn on_work(&mut self, work: BlockedWork) {
        match work {
            BlockedWork::Visit(call, pass) => {
                // Its client may have hung up while earlier commands ran.
                if let Some(conn) = self.state.blocked.callers.connection(call.ticket)
                    && self.core.connections.borrow().as_ref().is_some_and(|all| !all.is_listening(conn))
                {
                    self.state.blocked.on_closing(conn);
                }
                // Another thread may have named its keys.
                if call.terms.home == self.core.id && call.command.is_outdated(self.state.store.together()) {
                    self.state.blocked.interrupt(&call, Interruption::Moved);
                }
                self.visit(call, pass);
            }
            BlockedWork::Probe(call, probe, key) => self.ask_key(&call, probe, key),
            BlockedWork::Look(call) => (0..call.hashes.len()).for_each(|key| self.state.blocked.lines.look(&call, key)),
            BlockedWork::Leave(call) => self.leave(&call),
            BlockedWork::Done(call, reply) => self.on_done(call, reply),
            BlockedWork::Undo(call, reply) => self.undo(call, reply),
            BlockedWork::Turn(call, turn) => self.take_turn(call, turn),
            BlockedWork::Served(call, reply) => self.finish(call, Some(reply)),
            BlockedWork::Tried(number, reply) => {
                let (call, purpose) = self.state.blocked.attempts.remove(number);
                self.on_reply(call, purpose, reply);
            }
            BlockedWork::Retry => {
                for hash in std::mem::take(&mut self.state.blocked.retried) {
                    self.state.blocked.lines.on_change(hash);
                    if self.state.blocked.lines.awaits_idle_entries(hash) {
                        self.open_later(hash);
                    }
                }
            }
            BlockedWork::Refused(recipient, reply) => _ = self.deliver(recipient, reply, false),
        }
    }

    fn send(&mut self, to: CoreId, work: BlockedWork) {
        if to == self.core.id { self.state.blocked.push(work) } else { self.state.blocked.push_gated(to, work) }
    }

    /// Gives work to each owner of a call's keys.
    fn tell_owners(&mut self, call: &Arc<BlockedCall>, work: fn(Arc<BlockedCall>) -> BlockedWork) {
        let mut owners: Vec<_> = call.hashes.iter().map(|hash| self.core.topology.owners.owner_of(*hash).0).collect();
        owners.sort_unstable();
        owners.dedup();
        owners.into_iter().for_each(|owner| self.send(CoreId(owner), work(call.clone())));
    }

    fn on_done(&mut self, call: Arc<BlockedCall>, reply: Option<AttemptReply>) {
        // The owner that has found a reply has taken the call out of its own lines.
        if reply.is_none() || call.hashes.len() > 1 {
            self.tell_owners(&call, BlockedWork::Leave);
        }
        if reply.is_none() && call.interruption() == Some(Interruption::Moved) && call.command.timeout_ms.is_some() {
            return self.state.blocked.begin_again(call.renamed(&self.state.store));
        }
        let reply = reply.unwrap_or_else(|| match call.interruption() {
            Some(Interruption::Gone) => AttemptReply::default(),
            Some(Interruption::Denied) => self.refuse(&call),
            Some(Interruption::Unblocked) => AttemptReply::error(UNBLOCKED),
            _ => AttemptReply::null(call.terms.protocol),
        });
        self.account(&call, &reply);
        let recipient = self.state.blocked.callers.remove(call.ticket).expect("a call ends once");
        if let Some(untaken) = self.deliver(recipient, reply, call.command.timeout_ms.is_some()) {
            self.undo(call, untaken);
        }
    }

    /// Logs that the user of a call has lost a right, and returns the error.
    fn refuse(&mut self, call: &BlockedCall) -> AttemptReply {
        let callers = &mut self.state.blocked.callers;
        let denial = callers.take_denial(call.ticket).expect("a denied call has its reason");
        if let Some(conn) = callers.connection(call.ticket)
            && let Some(connections) = &*self.core.connections.borrow()
        {
            connections.log_denial(conn, &denial, self.state);
        }
        AttemptReply::error(&denial.text)
    }

    /// Accounts a call once, without its wait.
    fn account(&mut self, call: &BlockedCall, reply: &AttemptReply) {
        let conn = self.state.blocked.callers.connection(call.ticket);
        let sender = conn.map_or(CallSender::APPLICATION, |conn| CallSender::Connection(self.core.id, conn.to_bits()));
        let shown = || slowlog::shown(&call.command.words.iter().map(|word| &**word).collect::<Vec<_>>());
        let (spec, mut accounts) = (call.command.spec, self.state.accounts());
        match CallEnd::of_reply(&reply.bytes) {
            CallEnd::Failed(text) if reply.error_code() == Some(ErrorCode::NoPermission) => {
                accounts.refuse(Some(spec.id), text)
            }
            end => accounts.account(sender, spec, &shown, Some(call.work().into()), end),
        }
    }

    /// Returns a reply that nobody takes. A command that `may_wait` gives none to a client that has hung up.
    fn deliver(&mut self, recipient: CallRecipient, reply: AttemptReply, may_wait: bool) -> Option<AttemptReply> {
        let (conn, slot) = match recipient {
            CallRecipient::Application(future) => return future.send(reply).err(),
            CallRecipient::Client(conn, slot) => (conn, slot),
        };
        let mut connections = self.core.connections.borrow_mut();
        let connections = connections.as_mut().expect("a client has come through them");
        let (bytes, untaken) =
            if may_wait && !connections.is_listening(conn) { (None, Some(reply)) } else { (Some(reply.bytes), None) };
        connections.unblock(conn, slot, bytes, self.state.now);
        untaken
    }
}
