//! A set of shards that is cheap to fill, to ask and to empty.

use gridkv_engine::hash::ShardId;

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

    #[inline(always)]
    pub(super) fn has(&self, shard: ShardId) -> bool {
        self.is_listed.get(shard.index()).is_some_and(|is_listed| *is_listed)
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

    /// Keeps only those for which `keeps` says so.
    pub(super) fn retain(&mut self, mut keeps: impl FnMut(ShardId) -> bool) {
        self.list.retain(|shard| {
            self.is_listed[shard.index()] = keeps(*shard);
            self.is_listed[shard.index()]
        });
    }
}
