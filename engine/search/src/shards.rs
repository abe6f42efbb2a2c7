//! The shards for which a core answers a question.

/// A set of shards. The masks of one round of a query have each shard exactly once.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ShardMask {
    /// A bit for each shard. The last word has one.
    words: Vec<u64>,
}

impl ShardMask {
    /// Whether it has this shard.
    pub fn contains(&self, shard: u16) -> bool {
        self.words.get(usize::from(shard / 64)).is_some_and(|word| word >> (shard % 64) & 1 == 1)
    }

    /// Adds a shard.
    pub fn insert(&mut self, shard: u16) {
        let at = usize::from(shard / 64);
        self.words.resize(self.words.len().max(at + 1), 0);
        self.words[at] |= 1 << (shard % 64);
    }

    /// Whether it has no shard.
    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Its shards, ascending.
    pub fn iter(&self) -> impl Iterator<Item = u16> + '_ {
        (0..64 * self.words.len()).map(|shard| shard as u16).filter(|shard| self.contains(*shard))
    }
}

impl FromIterator<u16> for ShardMask {
    fn from_iter<T: IntoIterator<Item = u16>>(shards: T) -> ShardMask {
        let mut mask = ShardMask::default();
        shards.into_iter().for_each(|shard| mask.insert(shard));
        mask
    }
}
