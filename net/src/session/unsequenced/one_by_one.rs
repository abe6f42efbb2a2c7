//! An ordered pipeline without runs: each command waits for the replies to all earlier ones. Only writes to one shard
//! of the replicated log go on together, because they enter that log in their order.

use gridkv_engine::command::{CommandId, Route, Spec};

use crate::request::RequestPlan;
use crate::resp::Short;
use crate::session::claims::Touch;
use crate::session::route::touch_of;
use crate::session::{Ahead, CoreFacts, KeyedRequests, Session};

impl Session {
    /// Runs the command at an offset on the short path, if it is a usual GET or SET. Returns where reading goes on;
    /// the session has stalled if that is the same offset. `ahead` is empty.
    #[inline(never)]
    pub(in crate::session) fn run_short_in_order(
        &mut self,
        ahead: &mut Vec<Ahead>,
        (input, at): (&[u8], usize),
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let Short { key, value, consumed } = self.input.decoder.short(&input[at..], &back.limits().wire)?;
        self.may_run_short(key.of(&input[at..]), value.is_some()).then_some(())?;
        self.look_ahead(input, at..at + consumed, back);
        let command = Ahead::new(input, at, (key, value), self.client.database, &mut self.input.inner_keys, back);
        let id = if value.is_some() { CommandId::SET } else { CommandId::GET };
        if self.awaits_earlier(id.spec(), &RequestPlan::Owner(command.hash), back) {
            self.stalled = true;
            return Some(at);
        }
        ahead.push(command);
        Some(self.run_ahead(ahead, input, back, out).unwrap_or(at + consumed))
    }

    /// Whether a command of an ordered pipeline must wait for earlier replies.
    #[inline(never)]
    pub(in crate::session) fn awaits_earlier(
        &mut self,
        spec: &Spec,
        plan: &RequestPlan,
        back: &impl CoreFacts,
    ) -> bool {
        let shard = match plan {
            // A command like `MSET` that is no transaction has an owner if one core has all its shards.
            _ if matches!(spec.route, Route::Split(_)) && !back.placement().is_all_atomic(back.sharing()) => None,
            RequestPlan::Owner(hash) if touch_of(spec, back) == Touch::OrderedWrite => {
                Some(back.placement().keyspace().shard(*hash))
            }
            _ => None,
        };
        // Behind a barrier only the MULTI and EXEC of a batch come here, and those run in turn.
        if self.is_waiting() && self.barrier.slot.is_none() {
            return shard.is_none() || shard != self.order.written_shard;
        }
        self.order.written_shard = shard;
        false
    }
}
