//! Which records of a core are recent. The backlog drops them last, so that a burst in one shard does not push out its
//! own records before a reader of the change feed has come for them.
//!
//! Age is counted in bytes of all shards, in two generations. So no record needs a time.

#[derive(Clone, Debug, Default)]
pub(super) struct RecentRecords {
    /// For each shard, its last index when the former generation began, and when the present one did.
    begins: Vec<(u64, u64)>,
    /// The bytes of the present generation, and of the backlog at the last look.
    grown: usize,
    kept: usize,
}

impl RecentRecords {
    /// The backlog has so many bytes now. After a `generation` of new ones, the next begins at each shard's `last`.
    #[inline]
    pub(super) fn on_size(&mut self, bytes: usize, generation: usize, last: impl ExactSizeIterator<Item = u64>) {
        self.grown += bytes.saturating_sub(std::mem::replace(&mut self.kept, bytes));
        if self.grown >= generation {
            self.grown = 0;
            self.begins.resize(last.len(), (0, 0));
            self.begins.iter_mut().zip(last).for_each(|(begins, last)| *begins = (begins.1, last));
        }
    }

    /// The last index that is not recent, of the shard at a place.
    pub(super) fn last_old(&self, at: usize) -> u64 {
        self.begins.get(at).map_or(0, |begins| begins.0)
    }
}
