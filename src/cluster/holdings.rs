//! Which shards of a cluster a data directory has: the file `shards` in it, and in its backups. Pure.
//!
//! ```text
//!   format_checksum = 1 8c2f0d6b1a7e4c55
//!   cluster = 3436707645712405516
//!   node = a9ff8a4c94caffc20e322f89ff93a2ba
//!   epoch = 17
//!   shards = 0110…          a digit for each shard: 1 if it is complete here
//!   seed = 912384712        of the cluster's key hash; a stored file may lack it
//!   copies = 1              only if other nodes have copies of them, under the replicated log
//! ```
//!
//! A shard without entries looks like one that was never here. With this file a start notices the data of another
//! node, a backup from before shards moved, and a part of a cluster that is taken for the whole.

use gridkv_cluster::ids::NodeId;
use gridkv_cluster::map::Map;
use gridkv_engine::disk::with_checksum;

/// The shards of one node in one map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Holdings {
    pub(crate) cluster: u64,
    pub(crate) seed: Option<u64>,
    node: NodeId,
    epoch: u64,
    shards: Vec<bool>,
    /// Whether they have copies on other nodes.
    pub(crate) has_copies: bool,
}

impl Holdings {
    /// What `map` expects of a node.
    pub(crate) fn of(map: &Map, node: NodeId) -> Holdings {
        let incarnation = map.last_life_of(node);
        let shards = map
            .placements
            .iter()
            .map(|placement| incarnation.is_some_and(|incarnation| placement.is_readable(incarnation.no)));
        let has_copies = map.has_log() && map.placements.iter().any(|placement| placement.replicas.len() > 1);
        let (cluster, seed, epoch) = (map.cluster, Some(map.seed), map.epoch);
        Holdings { cluster, seed, node, epoch, shards: shards.collect(), has_copies }
    }

    pub(crate) fn parse(text: &str) -> Option<Holdings> {
        let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = "));
        Some(Holdings {
            cluster: value("cluster")?.parse().ok()?,
            seed: value("seed").and_then(|seed| seed.parse().ok()),
            node: value("node")?.parse().ok()?,
            epoch: value("epoch")?.parse().ok()?,
            shards: value("shards")?.chars().map(|digit| digit == '1').collect(),
            has_copies: value("copies").is_some(),
        })
    }

    /// The text of the file.
    pub(crate) fn text(&self) -> String {
        let Holdings { cluster, node, epoch, .. } = self;
        let shards: String = self.shards.iter().map(|is_here| if *is_here { '1' } else { '0' }).collect();
        let copies = if self.has_copies { "copies = 1\n" } else { "" };
        let seed = self.seed.map(|seed| format!("seed = {seed}\n")).unwrap_or_default();
        with_checksum(&format!(
            "cluster = {cluster}\nnode = {node}\nepoch = {epoch}\nshards = {shards}\n{seed}{copies}"
        ))
    }

    pub(crate) fn is_of(&self, node: NodeId) -> bool {
        self.node == node
    }

    pub(crate) fn is_of_same_cluster(&self, other: &Holdings) -> bool {
        self.cluster == other.cluster
    }

    /// How many shards are here.
    pub(crate) fn count(&self) -> usize {
        self.shards.iter().filter(|is_here| **is_here).count()
    }

    /// How many of the `expected` shards are not here.
    pub(crate) fn lacks(&self, expected: &Holdings) -> usize {
        match () {
            () if self.cluster != expected.cluster && self.shards.contains(&false) => expected.count(),
            // This file is written before the map, so the map on disk may be the older one.
            () if self.node == expected.node && self.epoch >= expected.epoch => 0,
            () => expected.shards.iter().zip(&self.shards).filter(|(expected, here)| **expected && !**here).count(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_lacks_shards_unless_it_is_newer_than_the_map() {
        let of = |cluster, node, epoch, shards: [u8; 3]| Holdings {
            cluster,
            seed: Some(5),
            node: NodeId(node),
            epoch,
            shards: shards.map(|n| n == 1).into(),
            has_copies: node == 1,
        };
        let expected = of(1, 1, 5, [1, 1, 0]);
        assert_eq!(Holdings::parse(&expected.text()).as_ref(), Some(&expected));
        for (found, lacks) in [
            (of(1, 1, 2, [1, 1, 1]), 0),
            (of(1, 1, 4, [1, 0, 0]), 1),
            (of(1, 1, 6, [1, 0, 0]), 0),
            (of(1, 2, 6, [0, 0, 1]), 2),
            (of(2, 1, 5, [1, 1, 0]), 2),
        ] {
            assert_eq!(found.lacks(&expected), lacks, "{found:?}");
        }
    }

    #[test]
    fn the_file_has_its_recorded_bytes() {
        let held = Holdings {
            cluster: 7,
            seed: Some(5),
            node: NodeId(9),
            epoch: 17,
            shards: vec![false, true],
            has_copies: true,
        };
        crate::recorded::assert_recorded("shards-file-1.txt", &[held.text()], |text, to| to.extend(text.bytes()));
    }
}
