//! Full disks: which writes a shard still takes, and which records a replica does.
//!
//! Each core tells all others its [`DiskRoom`]. So a write that its quorum has no room for is refused where it begins,
//! at once and for certain, and leaves no record. The primary decides again for those that were under way.
//!
//! | nodes without room | the shard | those nodes |
//! |---|---|---|
//! | the write quorum does without them | goes on | take records but for [`FOR_REMOVALS`]; then they are *left behind* |
//! | it needs one | takes what that one has room for | take all records, because the primary *insists* |
//!
//! A replica that is left behind confirms nothing. It follows the log in memory and applies only the removals, until a
//! full sync has room (`sync`).
//!
//! Nothing here is needed for safety, and any message may be lost. Not here: how much room a disk has (the driver), and
//! reads of a shard that cannot commit (`stuck`).

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::api::{DiskRoom, DiskShortage};
use super::links::{CoreLinks, DiskReport, HEARTBEAT_MS};
use super::wire::LogSection;
use crate::ids::NodeNo;
use crate::map::majority;
use crate::view::View;

/// Bytes of its log that a replica keeps for removals, while its shard can do without it.
pub(super) const FOR_REMOVALS: u64 = 4 << 20;
/// Removals are refused so early that those under way still fit, and the records of a flush behind them.
const FOR_CLEARING: u64 = 1 << 20;
/// No record takes these. They are for a clean stop, and for dropping the copies.
pub(super) const FOR_NOTES: u64 = 128 << 10;

fn room_of(store: &Store) -> DiskRoom {
    match store.budget().room_in_log() {
        _ if !store.budget().is_disk_full() => DiskRoom::Plenty,
        bytes if bytes > FOR_CLEARING => DiskRoom::Removals,
        bytes if bytes > FOR_NOTES => DiskRoom::Clearing,
        _ => DiskRoom::Nothing,
    }
}

/// This core's own report, and when it is told.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskWatch {
    pub(super) own: DiskReport,
    /// Whether this core or a peer lacks room. Otherwise no shard has a shortage.
    pub(super) is_any_short: bool,
    told_at: Millis,
}

impl DiskWatch {
    /// Call it before requests run. Returns whether this core's room has changed.
    #[inline]
    pub(super) fn look(&mut self, store: &Store, links: &CoreLinks) -> bool {
        let before = std::mem::replace(&mut self.own.room, room_of(store));
        self.is_any_short =
            self.own.room != DiskRoom::Plenty || links.iter().any(|link| link.disk.room != DiskRoom::Plenty);
        before != self.own.room
    }

    /// Whether the peers should be told again.
    pub(super) fn is_due(&self, now: Millis) -> bool {
        self.is_any_short && self.told_at + HEARTBEAT_MS <= now
    }

    /// Tells all peers, also those that only send requests. It asks those that lack room whether they still do.
    #[cold]
    pub(super) fn tell(&mut self, now: Millis, left_behind: Vec<u16>, links: &mut CoreLinks) {
        let shards = Vec::from_iter(left_behind.iter().flat_map(|shard| shard.to_le_bytes()));
        (self.told_at, self.own.left_behind) = (now, left_behind);
        for link in links.iter_mut().filter(|link| link.is_alive) {
            link.owes_echo = true;
            link.wants_echo |= link.disk.room != DiskRoom::Plenty;
        }
        if self.own.room != DiskRoom::Plenty {
            links.send_to_all(&LogSection::LeftBehind { shards: &shards });
        }
    }

    /// The shortage of a write that needs the primary and so many copies. Copies out of reach are another failure.
    #[cold]
    pub(super) fn shortage(&self, links: &CoreLinks, view: &View, shard: ShardId, need: usize) -> Option<DiskShortage> {
        let placement = view.map.placement(shard);
        let of = |node: NodeNo| {
            let link = || links.find(node, shard).map(|link| &links[link]).filter(|link| link.is_alive);
            let report = if node == view.me { &self.own } else { &link()?.disk };
            Some(DiskShortage { room: report.room_for(shard), node })
        };
        let mut copies = Vec::from_iter(placement.replicas.iter().filter(|r| !r.filling).filter_map(|r| of(r.node)));
        copies.sort_unstable();
        let last_needed = copies.get(need.max(majority(placement.replicas.len())) - 1).copied();
        last_needed.max(of(placement.primary)).filter(|shortage| shortage.room != DiskRoom::Plenty)
    }
}

/// What the log on disk takes for so many bytes of records, with their notes and frames.
#[inline]
pub(super) fn logged(bytes: usize) -> u64 {
    (bytes + bytes / 4) as u64
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;

    use super::*;
    use crate::log::testing::TrioWorld;
    use crate::log::{LogRecovery, LogRequest, RequestKind};
    use crate::quorum::Level;

    /// Returns whether a barrier is answered when all logs have so much room left, and how many records it has made.
    fn barrier_with(room: u64) -> (bool, u64) {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        for (log, store) in &mut world.nodes {
            log.keep_on_disk(store, LogRecovery::new(0..32, 0, true, 0));
            store.budget_mut().set_disk_full(true);
            store.budget_mut().set_room_for_removals(room);
        }
        world.run(200, 0);
        let (log, store) = &mut world.nodes[0];
        let (before, hash) = (log.stats().records, store.keyspace().first_hash(ShardId(0)));
        let (kind, level) = (RequestKind::Barrier, Level::Quorum);
        log.begin(world.now, LogRequest { token: 0, hash, kind, level, bytes: &[] });
        world.run(20, 0);
        (world.runner.last.unwrap().is_ok(), world.nodes[0].0.stats().records - before)
    }

    #[test]
    fn barriers_leave_the_last_room_to_flushes() {
        assert_eq!(barrier_with(2 * FOR_CLEARING), (true, 1));
        assert_eq!(barrier_with(FOR_CLEARING), (false, 0));
    }
}
