//! The change feed, as far as one shard is concerned.
//!
//! | file | contains |
//! |---|---|
//! | `cursor` | how far a reader is in each shard, and the text of that |
//! | `wire` | the bytes of a question to a shard, and of its answer |
//! | `step` | what a shard answers |
//!
//! A shard with a replicated log answers from that log's backlog, on any replica. A solo core has a backlog of its own
//! while somebody reads it. `docs/FEED.md` has the promises.
//!
//! Not here: asking all shards (`commands/changes/`).

pub(crate) mod cursor;
mod step;
pub(crate) mod wire;

use gridkv_cluster::ids::LogPosition;
use gridkv_cluster::log::ShardRecords;
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::{ShardBacklog, Store};

use crate::clock;
use crate::data::CoreState;
use step::{FeedStep, tickets};
use wire::FeedQuestion;

/// A solo core ends its backlog when nobody has read it for so long.
const FORSAKEN_MS: Millis = 60 * 60 * 1000;
/// The time between two releases of cold values that were read for readers who did not come back.
const RELEASE_MS: Millis = 10_000;
/// A frozen collection is freed when nobody has read a piece of it for so long.
const PIECES_MS: Millis = 30_000;
/// The terms of solo cores have this bit, and no epoch of a map has.
const SOLO_TERM: u64 = 1 << 63;

/// The backlog of a solo core's shard, with its term.
struct SoloRecords<'a>(u64, &'a ShardBacklog);

impl ShardRecords for SoloRecords<'_> {
    fn last(&self) -> LogPosition {
        LogPosition { term: self.0, index: self.1.span().1 }
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        let (base, last) = self.1.span();
        (base..=last).contains(&index).then_some(self.0)
    }

    fn changes(&self, index: u64) -> Option<&[u8]> {
        self.1.changes(index)
    }
}

/// Answers a [`FeedQuestion`]. `records` is `None` on a solo core.
///
/// # Errors
/// The error text for the client.
pub(crate) fn run_order(
    store: &mut Store,
    records: Option<&dyn ShardRecords>,
    shard: ShardId,
    bytes: &[u8],
    wall: Millis,
) -> Result<Vec<u8>, String> {
    let question = FeedQuestion::read(bytes).ok_or("ERR the order of the change feed is malformed")?;
    let mut step = FeedStep::new(shard, question, wall);
    let answer = match (question.ask, records) {
        (ask, Some(records)) => step.answer(store, records, ask),
        (ask, None) => {
            let fresh = if store.recorder().has_backlog() { 0 } else { clock::random_seed() | SOLO_TERM };
            store.read_backlog(shard, (wall, fresh), |store, term, backlog| {
                if question.takes_patches {
                    backlog.keep_patches();
                }
                step.answer(store, &SoloRecords(term, backlog), ask)
            })
        }
    };
    for (ticket, has_taken) in tickets(shard).into_iter().zip(step.has_taken) {
        if has_taken || answer.is_err() {
            store.release(ticket);
        }
    }
    answer
}

/// What a core knows of the feed's readers.
#[derive(Debug, Default)]
pub(crate) struct FeedReaders {
    /// Reads that have begun on this core, and not ended.
    pub(crate) under_way: usize,
    /// Those of them that are clients', and wait for a change.
    pub(crate) blocked: usize,
    released_at: Millis,
}

/// Frees what is kept for readers that are gone. Call it now and then.
pub(crate) fn tidy(CoreState { store, feed, .. }: &mut CoreState, now: Millis) {
    store.recorder_mut().end_backlog(now.saturating_sub(FORSAKEN_MS));
    store.end_pieces(now.saturating_sub(PIECES_MS));
    if store.entries().is_tiered() && now.abs_diff(feed.released_at) >= RELEASE_MS {
        feed.released_at = now;
        store.owned().map(ShardId).flat_map(tickets).for_each(|ticket| store.release(ticket));
    }
}
