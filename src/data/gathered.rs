//! Begins the short batches of all siblings together: it reads the keys at their fronts as one group, and prefetches
//! those of the other requests.
//!
//! It stops at anything unusual, and leaves the rest of a batch to [`super::serve`].

use gridkv_engine::hash::KeyHash;
use gridkv_net::frame::{Batch, FrameHead, FrameKind, Frames, GroupKey, Mark};
use gridkv_net::mesh::CoreId;

use super::CoreState;
use super::run::ShortRunner;

/// A batch with more requests hides its cache misses by itself.
const SHORT_BATCH: usize = 16;
/// A longer value has its own way to get memory.
const SHORT_VALUE: usize = 1 << 10;

/// A sibling's batch that is out of its lane.
pub(crate) struct TakenBatch {
    pub(crate) from: CoreId,
    pub(crate) requests: Batch,
    /// Its first request that is not served.
    pub(crate) next: Option<Mark>,
}

/// What a core has taken from the lanes of its siblings.
#[derive(Default)]
pub(crate) struct SiblingBatches {
    /// Requests that are being served. The first ones are `unfinished`: in an earlier turn their replies grew large,
    /// or they took long.
    pub(crate) taken: Vec<TakenBatch>,
    pub(crate) unfinished: usize,
    /// An empty list for the replies of siblings.
    pub(crate) replies: Vec<Batch>,
}

impl SiblingBatches {
    pub(crate) fn has_batch_of(&self, from: CoreId) -> bool {
        self.taken.iter().any(|batch| batch.from == from)
    }

    /// Whether no further batch of a sibling may be taken yet.
    #[inline]
    pub(crate) fn is_behind_with(&self, from: CoreId) -> bool {
        self.taken.iter().take(self.unfinished).any(|batch| batch.from == from)
    }

    #[cfg(debug_assertions)]
    pub(crate) fn invariants(&self) {
        assert!(self.unfinished <= self.taken.len(), "an unfinished batch is kept");
        assert!(self.replies.is_empty(), "the replies of siblings are read in the turn that takes them");
    }
}

/// A key to read, and where its value goes.
struct GatheredKey<'a> {
    key: GroupKey<'a>,
    conn: u64,
    slot: u32,
    from: CoreId,
    /// The number of its batch, and its place there.
    batch: u16,
    mark: Mark,
}

impl CoreState {
    /// `taken` has only batches of which nothing is served. Those of one sibling follow each other.
    #[inline(never)]
    pub(crate) fn begin_together(&mut self, taken: &mut [TakenBatch]) {
        if !self.may_hold_requests() && self.mesh.reply_room().1.is_empty() {
            self.read_together(taken);
        }
        if taken.len() > 1 {
            let short = taken.iter().filter(|batch| batch.requests.len() <= SHORT_BATCH);
            let frames = short.filter_map(|batch| Some(Frames::from(batch.requests.bytes(), batch.next?.at)));
            let hashes = Vec::from_iter(frames.flatten().flatten().map(|frame| KeyHash(frame.head.hash)));
            hashes.iter().for_each(|hash| self.store.entries().prefetch_place(*hash));
            hashes.iter().for_each(|hash| self.store.entries().prefetch_entry(*hash));
        }
    }

    fn read_together(&mut self, taken: &mut [TakenBatch]) {
        let (mut keys, mut held_up, most) = (Vec::new(), None, taken.len() * 4);
        for (batch, TakenBatch { from, requests, next }) in (0..).zip(taken.iter_mut()) {
            if held_up != Some(*from) && requests.len() <= SHORT_BATCH {
                *next = None;
                for frame in requests.frames().map(|frame| frame.expect("batches inside a node are whole")) {
                    let (FrameHead { conn, slot, .. }, at) = (frame.head, frame.at());
                    if frame.kind != FrameKind::Group {
                        *next = Some(Mark { at, keys: 0 });
                        break;
                    }
                    keys.reserve(if keys.is_empty() { most } else { 0 });
                    for (done, key) in frame.keys(0).map_while(Result::ok).enumerate() {
                        keys.push(GatheredKey { key, conn, slot, from: *from, batch, mark: Mark { at, keys: done } });
                    }
                }
            }
            held_up = next.map(|_| *from);
        }
        if keys.is_empty() {
            return;
        }
        let CoreState { store, metrics, mesh, now, .. } = self;
        let mut is_long = false;
        let read = ShortRunner { store, metrics, now: *now }.get_many(
            &keys,
            |it| (KeyHash(it.key.hash), it.key.bytes),
            #[inline(always)]
            |it, value| {
                let head = FrameHead { conn: it.conn, slot: it.slot, ..FrameHead::default() };
                match value {
                    Ok(Some(value)) if value.len() > SHORT_VALUE => is_long = true,
                    Ok(value) => mesh.replies(it.from).push_value(&head, it.key.index, value),
                    Err(text) => mesh.replies(it.from).push_error_of_key(&head, it.key.index, text),
                }
                !is_long
            },
        );
        if is_long {
            self.short().take_back_get();
            let unread = Vec::from_iter(keys[read - 1..].iter().rev().map(|it| (usize::from(it.batch), it.mark)));
            unread.into_iter().for_each(|(batch, mark)| taken[batch].next = Some(mark));
        }
    }
}
