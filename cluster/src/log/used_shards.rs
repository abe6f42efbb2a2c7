//! A set of shards that is cheap to fill, to ask and to empty.

use gridkv_engine::hash::ShardId;

/// The shards that requests have read or changed.
#[derive(Clone, Debug, Default)]
pub struct UsedShards {
    list: Vec<ShardId>,
    /// By the number of the shard.
    is_listed: Vec<bool>,
    /// Likewise: whether its primary is on another core, or it is left out.
    is_foreign: Vec<bool>,
}

impl UsedShards {
    /// Whether requests may use a shard at all. If not, they were divided for other primaries.
    #[inline]
    pub fn may_add(&self, shard: ShardId) -> bool {
        self.is_foreign.get(shard.index()) != Some(&true)
    }

    /// Says for each shard whether they must not.
    pub(super) fn set_foreign(&mut self, is_foreign: Vec<bool>) {
        self.is_foreign = is_foreign;
    }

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
