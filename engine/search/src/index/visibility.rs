//! The documents of the masks that questions have had lately.
//!
//! A core gets the same few masks for as long as no shard moves. With their documents at hand, a broad query hides the
//! other shards by one operation on two bitmaps.
//!
//! **Invariant.** Each set has exactly the indexed documents of its shards. No answer depends on which sets are kept.

use std::cell::RefCell;
use std::sync::Arc;

use roaring::RoaringBitmap;

use crate::ShardMask;

/// Each write of a document changes all sets.
const MOST_MASKS: usize = 4;

/// Some masks with their documents, the one that was used last first. Questions share the index, and add to it.
#[derive(Debug, Default)]
pub(super) struct MaskedDocuments(RefCell<Vec<(ShardMask, Arc<RoaringBitmap>)>>);

impl MaskedDocuments {
    pub(super) fn get(&self, mask: &ShardMask) -> Option<Arc<RoaringBitmap>> {
        let mut sets = self.0.borrow_mut();
        let at = sets.iter().position(|(own, _)| own == mask)?;
        sets[..=at].rotate_right(1);
        Some(sets[0].1.clone())
    }

    /// Keeps the documents of a mask, in place of those that were used least lately.
    pub(super) fn keep(&self, mask: &ShardMask, documents: Arc<RoaringBitmap>) {
        let mut sets = self.0.borrow_mut();
        sets.retain(|(own, _)| own != mask);
        sets.truncate(MOST_MASKS - 1);
        sets.insert(0, (mask.clone(), documents));
    }

    /// No question runs during a write, so no set is shared, and none is copied.
    pub(super) fn insert(&mut self, shard: u16, number: u32) {
        for (_, documents) in self.0.get_mut().iter_mut().filter(|(mask, _)| mask.contains(shard)) {
            Arc::make_mut(documents).insert(number);
        }
    }

    pub(super) fn remove(&mut self, number: u32) {
        for (_, documents) in self.0.get_mut() {
            Arc::make_mut(documents).remove(number);
        }
    }

    pub(super) fn count(&self) -> usize {
        self.0.borrow().len()
    }
}
