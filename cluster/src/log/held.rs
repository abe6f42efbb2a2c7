//! How many of its held records a copy may commit: none at or behind a part above the [watermark](super::watermark).
//!
//! All commits that come of counting copies pass here. A commit that another copy tells has passed here on that copy.

use super::context::ShardContext;
use super::copy::ShardCopy;
use crate::planted::Bug;

impl ShardCopy {
    /// The records up to an index are held. Returns the index up to which they may be committed.
    #[inline(always)]
    pub(super) fn on_held(&self, cx: &mut ShardContext<'_>, held: u64) -> u64 {
        if self.log.open_parts().is_empty() { held } else { self.count_parts(cx, held) }
    }

    #[inline(never)]
    fn count_parts(&self, cx: &mut ShardContext<'_>, held: u64) -> u64 {
        let (parts, watermark) = (self.log.open_parts(), &mut cx.core.watermark);
        let counts = !watermark.is_spread
            || cx.view.map.placement(cx.shard).primary == cx.view.me
            || cx.core.planted.has(Bug::ReplicaCountsInSpread);
        let counted = if counts { watermark.counted(cx.shard) } else { u64::MAX };
        let new = parts.range(parts.partition_point(|part| part.index <= counted)..);
        new.take_while(|part| part.index <= held).for_each(|part| watermark.count(cx.shard, part.index, part.tag));
        let mut held_parts = parts.iter().take_while(|part| part.index <= held);
        let Some(first) = held_parts.find(|part| !watermark.covers(cx.shard, part.tag.batch)) else {
            return held;
        };
        watermark.await_batch(cx.shard, first.tag.batch);
        first.index - 1
    }
}
