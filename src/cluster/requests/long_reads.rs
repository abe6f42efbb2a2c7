//! Reads under the replicated log whose long replies must be whole: for another node, a blocking command, or the
//! application.
//!
//! ```text
//!   the log asks ─▶ the read runs, and leaves the rest of its reply here ─▶ slices ─▶ the log asks again, and gets it
//! ```
//!
//! The reply comes from frozen views, so writers do not wait. Only a few are written at once. A further read is run
//! again when there is a place.

use std::sync::Arc;
use std::time::Instant;

use gridkv_cluster::log::ReadName;
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_net::budget::ClientBudget;
use gridkv_net::frame::ReplyStatus;

use super::encoding;
use crate::data::pace::LONG_WORK_SLICE;
use crate::data::whole_reply::WholeReply;

const MOST_READS: usize = 4;
/// A reply is dropped if the log has not asked for it in this time. Its request was given up, or has another term.
const KEPT_MS: Millis = 2000;

/// A read whose reply is not with the log yet.
pub(super) struct LongRead {
    pub(super) name: ReadName,
    pub(super) shard: ShardId,
    pub(super) reply: WholeReply,
    /// The index of the shard's history that the reply shows.
    pub(super) index: u64,
    /// Its hits and its misses.
    pub(super) reads: (u64, u64),
    /// Writing ends beyond so many bytes, where the log refuses the reply.
    pub(super) most_bytes: usize,
}

struct KeptRead {
    read: LongRead,
    is_whole: bool,
    /// When it was last seen that the log has asked; `None` until that is seen.
    asked_at: Option<Millis>,
}

#[derive(Default)]
pub(super) struct LongReads {
    /// The one that has had a slice last is last.
    kept: Vec<KeptRead>,
    /// Shards with reads that have found no place.
    waiting: Vec<ShardId>,
    /// The index of the reply that [`LongReads::take`] has just given, until the log has taken that, too.
    pub(super) taken_index: Option<u64>,
}

impl LongReads {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.kept.is_empty() && self.waiting.is_empty()
    }

    /// Whether [`LongReads::write_slice`] has something to do.
    #[inline]
    pub(super) fn has_work(&self) -> bool {
        self.kept.iter().any(|kept| !kept.is_whole) || !self.waiting.is_empty() && self.kept.len() < MOST_READS
    }

    pub(super) fn begin(&mut self, read: LongRead) {
        if self.kept.len() < MOST_READS {
            self.kept.push(KeptRead { read, is_whole: false, asked_at: None });
        } else if !self.waiting.contains(&read.shard) {
            self.waiting.push(read.shard);
        }
    }

    /// Gives the reply of that name, and returns true, if it is whole. `None` if it has not been begun.
    #[inline]
    pub(super) fn take(&mut self, name: ReadName, reply: &mut Vec<u8>) -> Option<bool> {
        let at = self.kept.iter().position(|kept| kept.read.name == name)?;
        self.kept[at].asked_at = None;
        if !self.kept[at].is_whole {
            return Some(false);
        }
        self.taken_index = Some(self.kept[at].read.index);
        *reply = self.kept.remove(at).read.reply.bytes;
        Some(true)
    }

    /// Drops the replies that nobody wants.
    pub(super) fn expire(&mut self, now: Millis) {
        self.kept.retain_mut(|kept| now < *kept.asked_at.get_or_insert(now) + KEPT_MS);
    }

    /// Works on the next reply. Returns the shards whose reads may get further.
    pub(super) fn write_slice(&mut self, budget: &Arc<ClientBudget>) -> Vec<ShardId> {
        let mut shards = if self.kept.len() < MOST_READS { std::mem::take(&mut self.waiting) } else { Vec::new() };
        let Some(at) = self.kept.iter().position(|kept| !kept.is_whole) else { return shards };
        let mut kept = self.kept.remove(at);
        let LongRead { shard, reply, reads, most_bytes, .. } = &mut kept.read;
        kept.is_whole = match reply.write_slice(Some(budget), Instant::now() + LONG_WORK_SLICE) {
            Ok(true) if reply.bytes.len() <= *most_bytes => false,
            Ok(_) => {
                encoding::end_reply(&mut reply.bytes, 0, ReplyStatus::Encoded, 0, *reads);
                true
            }
            Err(text) => {
                reply.bytes = Vec::new();
                encoding::push_error(&mut reply.bytes, &text);
                true
            }
        };
        shards.extend(kept.is_whole.then_some(*shard));
        self.kept.push(kept);
        shards
    }
}
