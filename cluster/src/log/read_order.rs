//! Keeps the reads of one connection from going back, although they are under way together.
//!
//! Reads take different ways, wait for different keys, and are repeated. So nothing orders their runs; their results
//! are checked instead. The reads of one *reader* in one shard form a chain, and end in its order. Each reply has the
//! position of the log that it shows. A read that shows less than the one before it runs again.
//!
//! ```text
//!   MGET a b ── waits for the lock of a ───── runs at 11 ─▶ ends
//!   GET b ───── runs at 5 ── parked ──────────────────────── 5 < 11: runs again, at 11 ─▶ ends
//! ```
//!
//! Not here: a read that begins after the last one has ended (`OwnRequests::seen`), and reads that are no requests.

use gridkv_engine::hash::ShardId;

use super::context::ShardContext;
use super::read_chain::{ChainLink, ParkedReply};
use super::request::{OwnRequest, RequestProgress};
use super::request_table::RequestTable;
use crate::ids::LogPosition;

/// So many reads of a shard are searched for a reader without the index.
const MOST_SEARCHED: usize = 8;
/// No budget counts a parked reply. So a longer one is dropped, and its read runs again when it is the first.
const LONGEST_PARKED: usize = 4 << 10;

/// What has become of a read that has its result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChainVerdict {
    Ends,
    Parked,
    RunsAgain,
}

fn run_again(cx: &ShardContext<'_>, read: &mut OwnRequest) {
    if std::mem::take(&mut read.chain.parked) != ParkedReply::None {
        read.deadline = read.deadline.max(cx.now.mono + cx.core.limits.timeout_ms);
    }
    (read.progress, read.holds_at, read.at) = (RequestProgress::New, None, LogPosition::default());
}

impl RequestTable {
    #[inline]
    fn link_of(&mut self, id: u64) -> &mut ChainLink {
        &mut self.get_mut(id).expect("a chain has only unfinished reads").chain
    }

    /// The last unfinished read of a reader, among the read `newest` and the older ones of its shard.
    #[inline]
    pub(super) fn last_of_reader(&mut self, shard: ShardId, reader: u64, newest: u64) -> Option<u64> {
        let mut read = self.get(newest)?;
        for _ in 0..MOST_SEARCHED {
            if read.chain.is_linked && read.chain.reader == reader {
                return Some(read.id);
            }
            read = self.previous(read.id)?;
        }
        self.index_from(shard, read.id);
        self.chain_ends.get(&(shard, reader)).copied()
    }

    #[inline(never)]
    fn index_from(&mut self, shard: ShardId, mut id: u64) {
        while id > 0 && !std::mem::replace(&mut self.link_of(id).is_indexed, true) {
            if let ChainLink { is_linked: true, next: 0, reader, .. } = *self.link_of(id) {
                self.chain_ends.insert((shard, reader), id);
            }
            id = self.previous(id).map_or(0, |read| read.id);
        }
    }

    /// Adds the newest request, which is a read, to the chain of its reader.
    #[inline]
    pub(super) fn link_newest(&mut self, shard: ShardId, reader: u64) {
        let id = self.last_id;
        let earlier = self.previous(id).map(|read| read.id).and_then(|from| self.last_of_reader(shard, reader, from));
        let link = self.link_of(id);
        (link.reader, link.is_linked, link.awaits_earlier) = (reader, true, earlier.is_some());
        if let Some(earlier) = earlier.map(|id| self.link_of(id)) {
            earlier.next = id;
            if earlier.is_indexed {
                self.chain_ends.remove(&(shard, reader));
            }
        }
    }

    /// Judges a linked read whose progress is `Ended`. Asks for a turn of the shard if other reads can go on now.
    /// `has_held`: a request of the shard may wait for a turn.
    #[inline]
    pub(super) fn judge_order(&mut self, cx: &mut ShardContext<'_>, id: u64, has_held: bool) -> ChainVerdict {
        let read = self.get_mut(id).expect("it has not left the table");
        let ChainLink { reader, next, floor, awaits_earlier, is_indexed, parked, .. } = read.chain;
        if awaits_earlier {
            if read.reply.len() > LONGEST_PARKED {
                (read.reply, read.chain.parked) = (Vec::new(), ParkedReply::Dropped);
            } else if parked == ParkedReply::None {
                read.chain.parked = ParkedReply::Kept;
            }
            return ChainVerdict::Parked;
        }
        // The index 0 names no position: the primary can commit nothing.
        let shown = Some(read.at).filter(|at| at.index > 0 && read.progress == RequestProgress::Ended(Ok(())));
        if parked == ParkedReply::Dropped || shown.is_some_and(|at| at < floor) {
            self.run_chain_again(cx, id);
            return ChainVerdict::RunsAgain;
        }
        if next > 0 {
            let later = self.get_mut(next).expect("a chain ends in its order");
            (later.chain.awaits_earlier, later.chain.floor) = (false, shown.unwrap_or(floor));
            if has_held || later.chain.parked != ParkedReply::None {
                cx.core.unfinished.push(cx.shard);
            }
        } else if is_indexed {
            self.chain_ends.remove(&(cx.shard, reader));
        }
        ChainVerdict::Ends
    }

    /// The parked reads behind the first one would be too old after its next run, so they share its round trip.
    #[cold]
    fn run_chain_again(&mut self, cx: &mut ShardContext<'_>, first: u64) {
        let is_answered = |read: &OwnRequest| {
            read.progress == RequestProgress::Ended(Ok(())) && read.chain.parked != ParkedReply::Dropped
        };
        let mut id = first;
        while let Some(read) = self.get_mut(id).filter(|read| id == first || is_answered(read)) {
            run_again(cx, read);
            id = read.chain.next;
        }
        cx.core.unfinished.push(cx.shard);
    }
}
