//! A long reply that is needed whole, because it goes into a message, to a blocking command or to the application. It
//! is written in slices.
//!
//! Not here: replies that go to a client as it reads them (`clients/connections/long.rs`).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use gridkv_engine::buffer::reserve_ahead;
use gridkv_engine::reply::{LongReply, ReplyEncoder};
use gridkv_net::budget::{ClientBudget, FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::resp::{Protocol, Writer};

use crate::error::PANIC_REPLY;

/// Lets a write that is computed ahead encode its reply, too.
pub(crate) fn encoder_of(protocol: Protocol) -> ReplyEncoder {
    ReplyEncoder {
        is_resp3: protocol == Protocol::Resp3,
        append: |is_resp3, bytes, write| {
            write(&mut Writer::new(if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 }, bytes))
        },
    }
}

pub(crate) struct WholeReply {
    pub(crate) bytes: Vec<u8>,
    protocol: Protocol,
    rest: LongReply,
    /// Whether it is refused when the memory for clients is used up. The reply to a write never is.
    may_fail: bool,
    memory: Reservation,
}

impl WholeReply {
    /// Of a command that has written these bytes, and left that rest.
    pub(crate) fn new(bytes: Vec<u8>, protocol: Protocol, rest: LongReply, may_fail: bool) -> WholeReply {
        WholeReply { bytes, protocol, rest, may_fail, memory: Reservation::default() }
    }

    /// Writes some parts, and further ones until that time. Returns whether there are more.
    ///
    /// # Errors
    /// The text that replaces the reply.
    pub(crate) fn write_slice(&mut self, budget: Option<&Arc<ClientBudget>>, until: Instant) -> Result<bool, String> {
        let WholeReply { bytes, protocol, rest, may_fail, memory } = self;
        let write = || loop {
            reserve_ahead(bytes);
            let has_more = rest.write_next(&mut Writer::new(*protocol, bytes));
            if !has_more || Instant::now() >= until {
                return has_more;
            }
        };
        let has_more = catch_unwind(AssertUnwindSafe(write)).map_err(|_| PANIC_REPLY)?;
        let Some(budget) = budget else { return Ok(has_more) };
        let need = MemoryNeed::of(bytes.len() - memory.bytes());
        if !*may_fail {
            budget.count(memory, bytes.len());
        } else if need.bytes > FREE_BYTES && !budget.grant(memory, need, Urgency::Next) {
            return Err(budget.refusal(memory, need));
        }
        Ok(has_more)
    }
}
