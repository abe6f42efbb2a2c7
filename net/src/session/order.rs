//! Ordered pipelines: each request of a connection takes effect after all earlier ones, whatever its keys.
//!
//! Without that, requests for different cores or shards run side by side, and only those for one key keep their order
//! (`claims`). With it a request waits for the replies to all earlier ones. Only writes to one shard of the replicated
//! log go on together, because they enter that log in their order.

use gridkv_engine::command::{CommandId, Spec};

use super::claims::Touch;
use super::route::touch_of;
use super::{Ahead, Backplane, Session};
use crate::request::RequestPlan;
use crate::resp::Short;

impl Session {
    /// Whether its pipelines are ordered, by its own choice or by that of the node.
    #[inline]
    pub(super) fn is_ordered(&self, back: &impl Backplane) -> bool {
        self.client.is_ordered.unwrap_or(back.limits().are_pipelines_ordered)
    }

    /// Runs the command at an offset on the short path, if it is a usual GET or SET. Returns where reading goes on;
    /// the session has stalled if that is the same offset. `ahead` is empty.
    #[inline(never)]
    pub(super) fn run_short_in_order(
        &mut self,
        ahead: &mut Vec<Ahead>,
        (input, at): (&[u8], usize),
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let Short { key, value, consumed } = self.decoder.short(&input[at..], &back.limits().wire)?;
        self.may_run_short(key.of(&input[at..]), value.is_some()).then_some(())?;
        self.look_ahead(input, at..at + consumed, back);
        let command = Ahead::new(input, at, (key, value), self.client.database, &mut self.inner_keys, back);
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
    pub(super) fn awaits_earlier(&mut self, spec: &Spec, plan: &RequestPlan, back: &impl Backplane) -> bool {
        let shard = match plan {
            RequestPlan::Owner(hash) if touch_of(spec, back) == Touch::OrderedWrite => {
                Some(back.placement().keyspace().shard(*hash))
            }
            _ => None,
        };
        // Behind a barrier only the MULTI and EXEC of a batch come here, and those run in turn.
        if self.is_waiting() && self.barrier.is_none() {
            return shard.is_none() || shard != self.written_shard;
        }
        self.written_shard = shard;
        false
    }
}
