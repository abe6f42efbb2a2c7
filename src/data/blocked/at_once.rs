//! Serves waiting calls between two commands, on a core that shares no shard. As in Redis, the next command does not
//! find an element that a client has waited for.
//!
//! Only an attempt that needs nothing but this core's store runs here.
//!
//! Not here: all other attempts, and the end of a call. Those are left to the turn's own step (`turn/blocked/`).

use std::sync::Arc;
use std::time::Instant;

use gridkv_engine::command::{self, Spec};
use gridkv_engine::store::KeyListener;
use gridkv_net::request::Request;

use super::call::BlockedCall;
use super::lines::LineTurn;
use super::reply::AttemptReply;
use super::{AttemptPurpose, BlockedWork};
use crate::data::CoreState;
use crate::data::replies::RespReply;
use crate::data::terms::ReplyTerms;

impl CoreState {
    /// Call it when a command, a script or a transaction has ended. Returns whether an awaited key had changed.
    #[inline(always)]
    pub(crate) fn serve_waiters(&mut self) -> bool {
        let has_changes = self.store.observers().has_awaited_changes(KeyListener::Here) && self.solo;
        if has_changes {
            self.serve_changed_keys();
        }
        has_changes
    }

    #[inline(never)]
    fn serve_changed_keys(&mut self) {
        loop {
            let CoreState { store, blocked, now, following, .. } = self;
            let changed = store.observers_mut().take_awaited_changes(KeyListener::Here);
            changed.into_iter().for_each(|hash| blocked.lines.on_change(hash));
            let supply = |call: &BlockedCall, key: usize| call.command.supply(key, store, *now);
            let may_serve = blocked.pause.is_none() && !following.is_on();
            let Some((call, turn)) = may_serve.then(|| blocked.lines.next_turn(supply)).flatten() else { return };
            self.try_at_once(call, turn);
        }
    }

    fn try_at_once(&mut self, call: Arc<BlockedCall>, turn: LineTurn) {
        let words = call.command.marked_attempt(turn.key..turn.key + 1, false);
        let args: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        let is_here = call.command.target().is_none_or(|target| self.store.entries().owns(self.store.locate(target)));
        let hash = call.hashes[turn.key];
        let spec = command::resolve(&args).ok().filter(|spec| {
            let request = Request::Command(spec, &args, Some(call.terms.protocol));
            is_here && !self.waits(hash, &request)
        });
        let Some(spec) = spec else { return self.blocked.push(BlockedWork::Turn(call.clone(), turn)) };
        let number = self.blocked.attempts.vacant_key();
        match self.attempt_here(&call, (spec, &args), number) {
            Some(reply) if !reply.is_null() && reply.error_text().is_none() => {
                self.blocked.lines.end_last_turn(&call, turn);
                self.blocked.push(BlockedWork::Served(call.clone(), reply));
            }
            reply => {
                self.blocked.attempts.insert((call.clone(), AttemptPurpose::Woken(turn)));
                reply.into_iter().for_each(|reply| self.blocked.push(BlockedWork::Tried(number, reply)));
            }
        }
    }

    /// Runs an attempt on this core's store. A long reply comes later, with this number.
    pub(crate) fn attempt_here(
        &mut self,
        call: &BlockedCall,
        (spec, args): (&'static Spec, &[&[u8]]),
        number: usize,
    ) -> Option<AttemptReply> {
        let (began, mut bytes, budget) = (Instant::now(), Vec::new(), self.mesh.budget().clone());
        let terms = &mut ReplyTerms::new(call.terms.client.map(|_| &budget), true);
        let aux = self.runner().call(spec, args, terms, &mut RespReply::new(call.terms.protocol, &mut bytes));
        call.add_work(began.elapsed());
        let Some(rest) = terms.rest.take() else { return Some(AttemptReply::new(bytes, &budget).with_aux(aux)) };
        self.blocked.write_later(call, number, bytes, rest);
        None
    }
}
