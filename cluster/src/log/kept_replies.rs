//! Where the reply of a write is kept: in its record, or at its primary until its origin has it.
//!
//! Not here: the course of such a reply (`replies_ahead`).

use std::collections::VecDeque;
use std::sync::Arc;

use gridkv_engine::Millis;

use super::api::SHORT_REPLY;
use super::context::ShardContext;
use super::parts::ReplyHead;
use super::wire::{Demand, ReplyKind};
use crate::ids::NodeNo;

/// A reply whose record waits until its origin has it.
#[derive(Clone, Debug)]
pub(super) struct ReplyAhead {
    pub(super) origin: NodeNo,
    pub(super) id: u64,
    pub(super) index: u64,
    pub(super) demand: Demand,
    pub(super) bytes: Arc<Vec<u8>>,
    /// For how much longer its record is withheld. The time in which either core is busy does not count.
    pub(super) left_ms: Millis,
    pub(super) looked_at: Millis,
}

/// Those of a primary that their origins have not confirmed, by rising indexes.
#[derive(Clone, Debug, Default)]
pub(super) struct RepliesAhead {
    pub(super) bytes: usize,
    pub(super) queue: VecDeque<ReplyAhead>,
}

impl RepliesAhead {
    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn place_of(&self, origin: NodeNo, id: u64) -> Option<usize> {
        self.queue.iter().position(|reply| (reply.origin, reply.id) == (origin, id))
    }

    /// Sends the reply to a request that has come again. Returns false if it is not here.
    pub(super) fn repeat(&self, cx: &mut ShardContext<'_>, origin: NodeNo, id: u64) -> bool {
        self.place_of(origin, id).map(|at| self.queue[at].send(cx)).is_some()
    }
}

impl ReplyAhead {
    pub(super) fn send(&self, cx: &mut ShardContext<'_>) {
        let head = ReplyHead { shard: cx.shard, term: cx.term, id: self.id, index: self.index, kind: ReplyKind::Ahead };
        if let Some(link) = cx.core.links.find(self.origin, cx.shard) {
            cx.core.links.shared_reply(link, head, &self.bytes);
        }
    }
}

/// Whether a record has a reply of so many bytes. `is_irreplaceable` is asked only about a long one.
#[inline]
pub(super) fn is_in_record(
    cx: &ShardContext<'_>,
    (origin, bytes): (NodeNo, usize),
    is_irreplaceable: impl FnOnce() -> bool,
) -> bool {
    bytes <= SHORT_REPLY || bytes <= cx.core.limits.kept_reply_bytes && origin != cx.view.me && is_irreplaceable()
}
