//! The sequencer's batch: which shards its requests have used, and the tags of its [parts](crate::era).
//!
//! ```text
//!   request 1 ── uses 3 and 7 ──▶ its record in 3: weight 1
//!   request 2 ── uses 9 and 7 ──▶ its record in 9: weight 1
//!   the seal ───────────────────▶ the changes of both in 7: the remaining weight
//! ```
//!
//! Requests that arrive together share a batch, so a shard gets one record for all of them. Only the shard to which a
//! request was sent gets a record at once, which has its id and its reply. A shard that was only read gets a part, too:
//! the batch must not outlast what it has seen there.
//!
//! Contract: the hub seals the batch before a shard gets any other input (`shards/sequence`).

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use crate::era::{BatchNumber, PartTag, WHOLE_WEIGHT};

/// Most requests of a batch. All wait for its slowest shard.
const MOST_REQUESTS: u32 = 256;

/// The shards that requests have read or changed.
#[derive(Clone, Debug, Default)]
pub struct UsedShards {
    list: Vec<ShardId>,
    /// By the number of the shard.
    is_listed: Vec<bool>,
}

impl UsedShards {
    /// Call it before a request looks at a key of this shard.
    #[inline]
    pub fn add(&mut self, shard: ShardId) {
        if self.is_listed.len() <= shard.index() {
            self.is_listed.resize(shard.index() + 1, false);
        }
        if !std::mem::replace(&mut self.is_listed[shard.index()], true) {
            self.list.push(shard);
        }
    }

    pub(super) fn all(&self) -> &[ShardId] {
        &self.list
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    #[inline]
    pub(super) fn pop(&mut self) -> Option<ShardId> {
        self.list.pop().inspect(|shard| self.is_listed[shard.index()] = false)
    }

    pub(super) fn remove(&mut self, shard: ShardId) {
        if self.is_listed.get_mut(shard.index()).is_some_and(std::mem::take) {
            let at = self.list.iter().rposition(|listed| *listed == shard).expect("it is marked as listed");
            self.list.swap_remove(at);
        }
    }
}

/// See the file's head.
#[derive(Clone, Debug, Default)]
pub(super) struct OpenBatch {
    /// The shards that have yet to get their parts. The batch is open while there are any.
    pub(super) used: UsedShards,
    /// The last batch that has got a part.
    last: BatchNumber,
    /// The parts of the open batch so far.
    parts: u32,
    /// Whether it takes no further request.
    pub(super) is_full: bool,
    /// Whether its one request was too large, so that the seal takes its changes back.
    pub(super) is_undone: bool,
    /// The shards whose requests wait for other shards, or for the watermark.
    pub(super) waiting: UsedShards,
    /// Until when requests wait for the next era.
    pub(super) awaits_era_until: Millis,
}

impl OpenBatch {
    #[inline(always)]
    pub(super) fn is_open(&self) -> bool {
        !self.used.is_empty()
    }

    /// The number of the last batch of this era.
    pub(super) fn last_of(&self, era: u64) -> u64 {
        if self.last.era == era { self.last.number } else { 0 }
    }

    /// The tag for the record of a request that has just run in this shard; `None` if that is a plain record.
    pub(super) fn tag_of_request(&mut self, era: u64, shard: ShardId) -> Option<PartTag> {
        self.used.remove(shard);
        if self.is_undone || self.parts == 0 && !self.is_open() {
            self.end_if_done();
            return None;
        }
        self.is_full |= self.parts + 1 >= MOST_REQUESTS;
        Some(self.next_tag(era))
    }

    /// The next shard to seal, with the tag of its part; `None` for that if its changes are taken back.
    pub(super) fn next_to_seal(&mut self, era: u64) -> Option<(ShardId, Option<PartTag>)> {
        let shard = self.used.pop()?;
        let tag = (!self.is_undone).then(|| self.next_tag(era));
        self.end_if_done();
        Some((shard, tag))
    }

    /// The part that leaves no shard behind gets the remaining weight.
    fn next_tag(&mut self, era: u64) -> PartTag {
        if self.parts == 0 {
            self.last = BatchNumber { era, number: self.last_of(era) + 1 };
        }
        let weight = if self.is_open() { 1 } else { WHOLE_WEIGHT - self.parts };
        self.parts += 1;
        self.end_if_done();
        PartTag { batch: self.last, weight }
    }

    fn end_if_done(&mut self) {
        if !self.is_open() {
            (self.parts, self.is_full, self.is_undone) = (0, false, false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs requests, each in the first of its shards, and seals. Returns the shard, number and weight of each part.
    fn parts(batch: &mut OpenBatch, era: u64, requests: &[&[u16]]) -> Vec<(u16, u64, u32)> {
        let mut tags = Vec::new();
        for shards in requests {
            shards.iter().for_each(|&shard| batch.used.add(ShardId(shard)));
            tags.push((ShardId(shards[0]), batch.tag_of_request(era, ShardId(shards[0]))));
        }
        tags.extend(std::iter::from_fn(|| batch.next_to_seal(era)));
        tags.into_iter().filter_map(|(shard, tag)| Some((shard.0, tag?.batch.number, tag?.weight))).collect()
    }

    #[test]
    fn the_weights_of_a_batch_are_whole_and_numbers_have_no_gaps() {
        let batch = &mut OpenBatch::default();
        assert_eq!(parts(batch, 5, &[&[3, 7], &[9, 7]]), [(3, 1, 1), (9, 1, 1), (7, 1, WHOLE_WEIGHT - 2)]);
        assert_eq!(parts(batch, 5, &[&[3, 3]]), [], "one shard needs no number");
        assert_eq!(parts(batch, 5, &[&[3, 7], &[7]]), [(3, 2, 1), (7, 2, WHOLE_WEIGHT - 1)]);
        batch.is_undone = true;
        assert_eq!(parts(batch, 5, &[&[3, 7]]), []);
        assert_eq!(parts(batch, 5, &[&[3, 7]]), [(3, 3, 1), (7, 3, WHOLE_WEIGHT - 1)]);
        assert_eq!(parts(batch, 6, &[&[3, 7]]), [(3, 1, 1), (7, 1, WHOLE_WEIGHT - 1)]);
    }
}
