//! Reads the keys of all shards as of one moment, page by page. The hashes of the keys rise.
//!
//! One shard is walked at a time. Writes go on in all, and their stores keep the earlier values. So now and then each
//! other store is asked for those, and holds only what has changed since.
//!
//! Invariant: no page of another store lies between the parts of a record.
//!
//! Not here: the moment (`spanning/capture.rs`), and where the pages go (`commands/dumps`).

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::yield_now;
use gridkv_engine::capture::{CaptureItem, CaptureProgress};
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::CaptureQuestion;

use super::spanning::capture::{ask, begin};
use crate::clock::random_seed;
use crate::cores::{CoreRc, spawn_counted};
use crate::data::capture::{CaptureStep, UNREADABLE_CAPTURE, page_in, start_in};
use crate::executor;

/// The least time between two rounds over the other stores, and the most pages of one store in a round.
const BETWEEN_ROUNDS: Duration = Duration::from_millis(20);
const PAGES_IN_ROUND: usize = 8;
/// How often a question is asked of a shard that cannot be reached.
const TRIES: usize = 3;
/// The least time from one page to the next while its store has other requests.
const FOR_CLIENTS: Duration = Duration::from_micros(400);
/// The pause while values come from a disk.
const FOR_DISK: Duration = Duration::from_micros(200);

/// A store that takes part.
struct CaptureHolder {
    /// The last of its shards; questions for the whole store go there.
    last_shard: ShardId,
    /// How many of its pages were read.
    pages: u64,
}

/// Dropping it frees what the stores hold.
pub(crate) struct CaptureReader {
    core: CoreRc,
    id: u64,
    /// About how many keys there are.
    pub(crate) keys: u64,
    pub(crate) has_expiring_fields: bool,
    /// As [`CaptureQuestion::is_exact`]. Set it before the first page.
    pub(crate) is_exact: bool,
    /// The shards whose walks have not ended, each with its holder.
    shards: VecDeque<(ShardId, u64)>,
    holders: BTreeMap<u64, CaptureHolder>,
    /// The holders that the present round has yet to ask, each with the pages that it may still give.
    round: Vec<(u64, usize)>,
    next_round: Instant,
    /// Whether the last page has ended within a record.
    is_within_record: bool,
}

fn try_again(why: impl std::fmt::Display) -> String {
    format!("TRYAGAIN the keys of one moment cannot be read to their end: {why}")
}

impl CaptureReader {
    /// Takes the moment.
    ///
    /// # Errors
    /// The error for a client.
    pub(crate) async fn begin(core: &CoreRc) -> Result<CaptureReader, String> {
        let (id, (shards, holders, round)) = (random_seed(), Default::default());
        let (keys, has_expiring_fields, is_exact, is_within_record) = Default::default();
        let (core, next_round) = (core.clone(), Instant::now());
        let mut reader = CaptureReader {
            core,
            id,
            keys,
            has_expiring_fields,
            is_exact,
            shards,
            holders,
            round,
            next_round,
            is_within_record,
        };
        let (replies, mut failure) = (begin(&reader.core, id).await?, None);
        for shard in (0..reader.core.topology.owners.keyspace().shards.get()).map(ShardId) {
            match replies.get(&shard).map_or_else(|| Err("a shard has not answered".into()), |reply| start_in(reply)) {
                Ok(start) => {
                    reader.keys = reader.keys.saturating_add(start.keys);
                    reader.has_expiring_fields |= start.has_expiring_fields;
                    reader.shards.push_back((shard, start.holder));
                    reader.holders.insert(start.holder, CaptureHolder { last_shard: shard, pages: 0 });
                }
                Err(why) => failure = Some(try_again(why)),
            }
        }
        failure.map_or(Ok(reader), Err)
    }

    /// The next page, which may be empty; `None` after the last.
    ///
    /// # Errors
    /// The error for a client.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Bytes>, String> {
        let Some(&(walked, walker)) = self.shards.front() else { return Ok(None) };
        if self.round.is_empty() && !self.is_within_record && Instant::now() >= self.next_round {
            let others = self.holders.iter().filter(|(name, it)| **name != walker && it.last_shard > walked);
            self.round = others.map(|(name, _)| (*name, PAGES_IN_ROUND)).collect();
        }
        let Some((holder, pages)) = self.round.pop() else {
            // A walk ends only when its store has nothing queued.
            let (progress, page) = self.read(walker, Some(walked)).await?;
            if progress == CaptureProgress::Done {
                self.shards.pop_front();
            }
            return Ok(Some(page));
        };
        let began = Instant::now();
        let (progress, page) = self.read(holder, None).await?;
        if self.is_within_record || progress == CaptureProgress::More && pages > 1 {
            self.round.push((holder, pages.saturating_sub(1)));
        }
        // Among many stores that are far away and have little, the walk still gets most of the time.
        let in_vain = if progress == CaptureProgress::Done { 4 * began.elapsed() } else { Duration::ZERO };
        self.next_round = (self.next_round.max(began) + in_vain + began.elapsed()).max(Instant::now() + BETWEEN_ROUNDS);
        Ok(Some(page))
    }

    async fn read(&mut self, holder: u64, walked: Option<ShardId>) -> Result<(CaptureProgress, Bytes), String> {
        let CaptureHolder { last_shard, pages } = self.holders.get_mut(&holder).expect("each shard has its holder");
        let (id, walks, is_exact) = (self.id, walked.is_some(), self.is_exact);
        let step = CaptureStep::Read(CaptureQuestion { id, holder, number: *pages, walks, is_exact });
        let (mut tries, began) = (1.., Instant::now());
        let reply = loop {
            match ask(&self.core, walked.unwrap_or(*last_shard), step).await {
                Err(_) if tries.next() < Some(TRIES) && !self.core.stopping() => executor::sleep(BETWEEN_ROUNDS).await,
                reply => break Bytes::from(reply.map_err(try_again)?),
            }
        };
        *pages += 1;
        let (progress, page) = page_in(&reply).map_err(try_again)?;
        let mut rest = page;
        while !rest.is_empty() {
            let item = CaptureItem::take(&mut rest).ok_or_else(|| try_again(UNREADABLE_CAPTURE))?;
            self.is_within_record = item.is_unfinished;
        }
        match progress {
            CaptureProgress::Awaiting => executor::sleep(FOR_DISK).await,
            CaptureProgress::Busy if began.elapsed() < FOR_CLIENTS => {
                executor::sleep(FOR_CLIENTS.saturating_sub(began.elapsed())).await;
            }
            _ => yield_now().await,
        }
        Ok((progress, reply.slice_ref(page)))
    }
}

impl Drop for CaptureReader {
    fn drop(&mut self) {
        let step = CaptureStep::End(self.id);
        // A store that does not hear of it ends the capture by itself.
        for shard in self.holders.values().map(|holder| holder.last_shard).filter(|_| !self.core.stopping()) {
            drop(spawn_counted(&self.core, async move |core| drop(ask(core, shard, step).await)));
        }
    }
}
