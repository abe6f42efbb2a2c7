//! The shards for which a core answers a question.

use roaring::RoaringBitmap;

/// A set of shards. The masks of one round of a query have each shard exactly once.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShardMask(RoaringBitmap);

impl ShardMask {
    /// Whether it has this shard.
    pub fn contains(&self, shard: u16) -> bool {
        self.0.contains(shard.into())
    }

    /// Adds a shard.
    pub fn insert(&mut self, shard: u16) {
        self.0.insert(shard.into());
    }

    /// Whether it has no shard.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Its shards, ascending.
    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        self.0.iter().map(|shard| shard as u16)
    }
}

impl FromIterator<u16> for ShardMask {
    fn from_iter<T: IntoIterator<Item = u16>>(shards: T) -> ShardMask {
        ShardMask(shards.into_iter().map(u32::from).collect())
    }
}
