//! How many replicas of a set are needed for what, in the map's replication mode.
//!
//! Leaderless replication follows the cluster's quorums. The log commits a record on a majority whatever they say: a
//! smaller write quorum only answers sooner, and a larger one later.
//!
//! | copies under the log | 1 | 2 | 3 | 4 | 5 |
//! |---|---|---|---|---|---|
//! | hold a committed record | 1 | 2 | 2 | 3 | 3 |
//! | [`Map::sources`]: answer in a promotion | 1 | 1 | 2 | 2 | 3 |
//!
//! Not here: counting the replies to one request.

use super::{Map, Placement, Replica, ReplicationMode, Stage};

/// More than half of so many replicas. The log commits a record on that many.
#[inline]
pub(crate) fn majority(copies: usize) -> usize {
    copies / 2 + 1
}

impl Map {
    /// Whether the shards have replicated logs.
    #[doc(hidden)]
    pub fn has_log(&self) -> bool {
        self.replication == ReplicationMode::Log
    }

    /// Replicas of a set that hold each write which must not be lost.
    pub(crate) fn to_commit(&self, copies: usize) -> usize {
        if self.has_log() { majority(copies) } else { self.quorums.of(copies).0 }
    }

    /// Replicas of a set that writes need to go on.
    #[doc(hidden)]
    pub fn to_write(&self, copies: usize) -> usize {
        self.to_commit(copies).max(self.quorums.of(copies).0)
    }

    /// Replicas of a set that a read needs at the cluster's own level.
    #[doc(hidden)]
    pub fn to_read(&self, copies: usize) -> usize {
        match self.has_log() {
            true if self.reads_alone() && copies <= self.quorums.n.into() => 1,
            true => self.to_commit(copies),
            false => self.quorums.of(copies).1,
        }
    }

    /// Replicas of a set that both reads and writes need.
    #[doc(hidden)]
    pub fn to_serve(&self, copies: usize) -> usize {
        self.to_write(copies).max(self.to_read(copies))
    }

    /// Any that many complete replicas of a set hold every committed write between them.
    #[doc(hidden)]
    pub fn sources(&self, copies: usize) -> usize {
        copies - self.to_commit(copies) + 1
    }

    /// Replicas whose adoption of an epoch keeps every read of an older epoch from being answered.
    pub(crate) fn blocks_reads(&self, copies: usize) -> usize {
        copies - self.to_read(copies) + 1
    }

    /// Whether a replica may answer a read at the cluster's own level without asking another one.
    pub(crate) fn reads_alone(&self) -> bool {
        let super::Quorums { n, w, r } = self.quorums;
        // In version 10 it does so whenever the quorums do not overlap.
        let may_be_old =
            if self.version < super::HIGHEST_VERSION { r + w <= n } else { self.quorums.allows_old_reads() };
        r == 1 || self.has_log() && may_be_old
    }

    /// Whether writes to a set are answered before their commit, so that its primary may have the only copy of some.
    pub(crate) fn answers_early(&self, copies: usize) -> bool {
        self.quorums.of(copies).0 < self.to_commit(copies)
    }

    /// The sets on which a shard's data depends. The log promotes its primaries in the old set until a move has ended.
    pub(crate) fn keeping_sets(&self, placement: &Placement) -> impl Iterator<Item = Vec<Replica>> + use<> {
        let old = (self.has_log() && placement.stage == Stage::ReadNew).then(|| placement.replicas.clone());
        std::iter::once(placement.read_set()).chain(old)
    }
}

#[cfg(test)]
mod tests {
    use crate::ids::NodeNo;
    use crate::map::testing::{candidate, step_all, three};
    use crate::map::{Map, MapChange, Quorums, Transition};

    #[test]
    fn the_log_keeps_data_by_majorities_and_serves_by_the_write_quorum_too() {
        let sizes = |w, r| {
            let map = Map::create(7, 0, 32, Quorums { n: 5, w, r }, candidate(1, 1)).with_log();
            [1, 2, 3, 4, 5].map(|copies| (map.sources(copies), map.to_serve(copies)))
        };
        let majorities = [(1, 1), (1, 2), (2, 2), (2, 3), (3, 3)];
        assert_eq!([sizes(3, 3), sizes(1, 5), sizes(1, 1)], [majorities; 3]);
        assert_eq!(sizes(5, 1), [(1, 1), (1, 2), (2, 3), (2, 4), (3, 5)]);
    }

    #[test]
    fn a_set_that_has_yet_to_shrink_keeps_quorums_that_meet() {
        for (before, after) in (1..=7).flat_map(|before| (1..before).map(move |after| (before, after as u8))) {
            let map = three().with_log().after(&MapChange::Replicas(after)).unwrap();
            let (w, r) = map.quorums.of(before);
            assert!(w + r > before && !map.answers_early(before), "from {before} to {after} copies: {w}, {r}");
            assert_eq!(map.to_read(before), before / 2 + 1);
        }
    }

    #[test]
    fn a_write_quorum_of_one_lets_a_node_go_only_under_the_log() {
        let map = Map { quorums: Quorums { n: 3, w: 1, r: 3 }, ..three() };
        assert_eq!(map.needing(NodeNo(1), |_| true), 32);
        assert_eq!(map.with_log().needing(NodeNo(1), |_| true), 0);
    }

    #[test]
    fn the_log_needs_the_leaving_copy_until_the_move_ends() {
        let map = three().with_log().apply(&MapChange::Admit(candidate(4, 1))).unwrap();
        let begun = step_all(&map, Transition::Begin { joining: Some(NodeNo(4)), leaving: Some(NodeNo(1)) });
        let map = step_all(&begun, Transition::ReadNew);
        assert!(map.holders().contains(&NodeNo(1)));
        assert_eq!(map.needing(NodeNo(1), |no| no != NodeNo(2)), 32, "one of the old set cannot promote a primary");
    }
}
