//! What holds for the copies of all shards, so that `WAIT` need not walk through the map.
//!
//! A core counts them again after each new map, and after each change of the nodes in reach.

use std::net::SocketAddr;

use gridkv_cluster::map::Replica;
use gridkv_cluster::view::View;

use super::ClusterPart;
use crate::cluster::Level;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CopyCounts {
    /// The copies of the shard with the fewest, and of that with the most.
    fewest: usize,
    pub(crate) most: usize,
    /// Whether each copy is complete and in reach.
    are_all_there: bool,
    /// The last epoch in which any shard has lost data.
    pub(crate) loss_epoch: u64,
}

impl CopyCounts {
    pub(super) fn of(view: &View) -> CopyCounts {
        let (placements, mut replicas) =
            (view.map.placements.iter(), view.map.placements.iter().flat_map(|it| &it.replicas));
        let sizes = placements.clone().map(|placement| placement.replicas.len());
        CopyCounts {
            fewest: sizes.clone().min().unwrap_or(0),
            most: sizes.max().unwrap_or(0),
            are_all_there: replicas.all(|replica| CopyCounts::is_there(view, replica)),
            loss_epoch: placements.map(|placement| placement.loss_epoch).max().unwrap_or(0),
        }
    }

    /// Whether a copy is complete and in reach.
    pub(crate) fn is_there(view: &View, replica: &Replica) -> bool {
        !replica.filling && (replica.node == view.me || view.is_alive(replica.node))
    }

    /// The copies in reach, if each shard has as many as the others, and lacks none.
    pub(crate) fn of_each_shard(self) -> Option<usize> {
        (self.are_all_there && self.fewest == self.most).then_some(self.most)
    }
}

impl ClusterPart {
    /// The other members in reach, as clients address them.
    pub(crate) fn others_in_reach(&self) -> impl Iterator<Item = SocketAddr> {
        let view = self.shards.view();
        view.map.present().filter(|it| it.no != view.me && view.is_alive(it.no)).map(|member| member.about.client)
    }

    /// The least number of replicas that have a write acknowledged at this level.
    pub(crate) fn written_to(&self, level: Level) -> usize {
        let fewest = self.copies.fewest;
        level.need(self.shards.view().map.quorums.of(fewest).0, fewest.max(1)).max(1)
    }
}
