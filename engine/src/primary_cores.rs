//! Which shards have their primaries on the same core of a cluster. A request over several shards has a piece for each
//! such core.
//!
//! Not here: which node has a primary, and what becomes of the pieces (the crate `gridkv-cluster`).

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::hash::{ShardCount, ShardId};

/// Numbers those cores from 0, in the order of their first shards. The default has one core with all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrimaryCores {
    /// By shard; `None` if there is one core.
    numbers: Option<Arc<[u16]>>,
    last: u16,
}

impl PrimaryCores {
    /// `primary_of` gives the node that has the primary of a shard, and the number of that node's cores.
    pub fn new(shards: ShardCount, primary_of: impl Fn(ShardId) -> (u16, u16)) -> PrimaryCores {
        let mut known = BTreeMap::new();
        let numbers = Arc::from_iter((0..shards.get()).map(ShardId).map(|shard| {
            let ((node, cores), next) = (primary_of(shard), known.len() as u16);
            *known.entry((node, shards.core_of(shard, cores))).or_insert(next)
        }));
        PrimaryCores { numbers: (known.len() > 1).then_some(numbers), last: known.len() as u16 - 1 }
    }

    /// How many there are.
    #[inline]
    pub fn count(&self) -> u16 {
        self.last + 1
    }

    /// The number of the one with this shard.
    #[inline]
    pub fn of(&self, shard: ShardId) -> u16 {
        self.numbers.as_ref().map_or(0, |numbers| numbers[shard.index()])
    }

    /// For each of so many shards, the first shard of its core.
    pub fn first_shards(&self, shards: ShardCount) -> Vec<u16> {
        let mut firsts = Vec::new();
        let first_of = |shard: u16| {
            let number = usize::from(self.of(ShardId(shard)));
            firsts.extend((number == firsts.len()).then_some(shard));
            firsts[number]
        };
        (0..shards.get()).map(first_of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_share_a_number_if_they_share_the_node_and_its_core() {
        // The even shards are on a node with two cores, and the odd ones on a node with one.
        let cores = PrimaryCores::new(ShardCount::MIN, |shard| if shard.0 % 2 == 0 { (7, 2) } else { (3, 1) });
        assert_eq!((cores.count(), [0, 1, 14, 16, 31].map(|shard| cores.of(ShardId(shard)))), (3, [0, 1, 0, 2, 1]));
        assert_eq!(cores.first_shards(ShardCount::MIN)[14..20], [0, 1, 16, 1, 16, 1]);
        assert_eq!(PrimaryCores::new(ShardCount::MIN, |_| (7, 1)), PrimaryCores::default());
    }
}
