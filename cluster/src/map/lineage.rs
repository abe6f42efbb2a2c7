//! Which maps a map descends from, and how two branches become one again. Only under the log.
//!
//! The register gives an epoch one map as long as the voters remember. A voter with an old directory has forgotten.
//! With a voter that was away it may choose further maps for epochs that had one:
//!
//! ```text
//!   7 ─┬─ 8 ── 9 ── 10                 A and C; then A gets its directory of epoch 7 back
//!      │              ╲
//!      └─ 8' ─ 9' ───── 11             A and B; C returns, and map 11 abandons its branch
//! ```
//!
//! Nobody can prevent that: A and B see what they would see after any restart. So each map has an id, a hash of its
//! bytes, and lists those of its ancestors. A term has a part of the id of the map that began it, so 8 and 8' begin
//! different terms.
//!
//! Not here: who notices a fork (`control/forks.rs`), and what becomes of the copies of an abandoned branch (the log).

use rkyv::{Archive, Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Map, MapRefusal, Member, Placement, Standing, TAKEOVER_EPOCHS};

/// Ancestors that a map lists, and as many abandoned maps.
const MOST_LISTED: usize = 256;
/// Bits of a term below its epoch.
const TAG_BITS: u32 = 20;

/// One map.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
struct MapStamp {
    epoch: u64,
    id: u64,
}

impl MapStamp {
    /// Never 0, which marks a stored term without a tag.
    fn tag(self) -> u32 {
        (self.id as u32 % (1 << TAG_BITS)).max(1)
    }
}

fn term_of(epoch: u64, tag: u32) -> u64 {
    if tag == 0 { epoch } else { epoch << TAG_BITS | u64::from(tag) }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[doc(hidden)]
pub struct MapLineage {
    /// Oldest first. The last one is this map.
    ancestors: Vec<MapStamp>,
    /// The maps of other branches that have ended in this one, oldest first.
    abandoned: Vec<MapStamp>,
    /// How often branches were joined. It is higher than in any of them.
    pub reunions: u32,
}

impl MapLineage {
    /// Whether a term was begun on a branch that is abandoned.
    pub(crate) fn has_abandoned(&self, term: u64) -> bool {
        self.abandoned.iter().any(|map| term_of(map.epoch, map.tag()) == term)
    }

    fn lists(&self, map: MapStamp) -> bool {
        self.ancestors.contains(&map) || self.abandoned.contains(&map)
    }

    /// Whether each ancestor of that epoch is listed.
    fn reaches(&self, epoch: u64) -> bool {
        self.ancestors.first().is_some_and(|oldest| oldest.epoch <= epoch)
    }
}

fn keep_newest(maps: &mut Vec<MapStamp>) {
    maps.drain(..maps.len().saturating_sub(MOST_LISTED));
}

impl Placement {
    /// The term of its primary's records. A later one is higher.
    #[inline]
    pub fn term(&self) -> u64 {
        term_of(self.primary_epoch, self.term_tag)
    }

    /// Whether a loss was counted after that term had begun.
    pub fn has_counted_loss_since(&self, term: u64) -> bool {
        term < self.loss_epoch << TAG_BITS
    }
}

impl Map {
    /// Gives a new map its id, and the terms that it begins their tag.
    pub(crate) fn stamped(mut self) -> Map {
        if self.has_log() {
            let stamp = MapStamp { epoch: self.epoch, id: xxh3_64(&self.encode()) };
            self.lineage.ancestors.push(stamp);
            keep_newest(&mut self.lineage.ancestors);
            let begun = self.placements.iter_mut().filter(|placement| placement.primary_epoch == stamp.epoch);
            begun.for_each(|placement| placement.term_tag = stamp.tag());
        }
        self
    }

    /// Its stamp, if the cluster mends forks. With one copy of each shard, only an operator can choose a branch.
    fn stamp(&self) -> Option<MapStamp> {
        self.lineage.ancestors.last().copied().filter(|own| own.epoch == self.epoch && self.quorums.n > 1)
    }

    /// Whether the cluster may go on from this map although its voters have forgotten it.
    pub(crate) fn mends_forks(&self) -> bool {
        self.stamp().is_some()
    }

    /// Whether the two maps are on different branches. A takeover makes one on purpose, and wins by its epoch.
    #[doc(hidden)]
    pub fn has_parted_from(&self, other: &Map) -> bool {
        let (older, newer) = if self.epoch <= other.epoch { (self, other) } else { (other, self) };
        let (Some(stamp), Some(_)) = (older.stamp(), newer.stamp()) else { return false };
        // Where the list ends, the incarnations may still tell: none follows a later one of its node.
        let goes_back = || {
            let mut incarnations = newer.members.iter().filter(|incarnation| incarnation.standing != Standing::Lost);
            incarnations.any(|incarnation| {
                older.last_life_of(incarnation.about.id).is_some_and(|last| last.about.boot > incarnation.about.boot)
            })
        };
        newer.epoch - older.epoch < TAKEOVER_EPOCHS / 2
            && !newer.lineage.lists(stamp)
            && (newer.lineage.reaches(older.epoch) || goes_back())
    }

    /// Whether this map can be neither the `chosen` one nor one that follows it.
    pub(crate) fn is_superseded_by(&self, chosen: &Map) -> bool {
        chosen.mends_forks() && (self.epoch < chosen.epoch || self.has_parted_from(chosen))
    }

    /// Whether the cluster goes on with this branch rather than the other. That on which a node has started last wins,
    /// for clients have used it last. Wrong clocks may choose the other one, but all nodes choose the same.
    pub(crate) fn wins_against(&self, other: &Map) -> bool {
        let rank = |map: &Map| {
            let mut boots: Vec<u64> = map.members.iter().map(|member| member.about.boot).collect();
            boots.sort_unstable_by(|a, b| b.cmp(a));
            (boots, map.lineage.reunions, map.stamp())
        };
        rank(self) > rank(other)
    }

    /// Whether this map has abandoned a `former` one, in which some number names another incarnation or some
    /// incarnation has another number.
    pub(crate) fn renumbers(&self, former: &Map) -> bool {
        let incarnation = |member: &Member| (member.about.id, member.about.boot);
        let differs =
            |old: &Member| self.members.iter().any(|new| (new.no == old.no) != (incarnation(new) == incarnation(old)));
        self.lineage.reunions > former.lineage.reunions && former.members.iter().any(differs)
    }

    /// The map that follows this one and ends the `other` branch. Each shard counts a possible loss, and begins a term
    /// above those of both.
    pub(super) fn abandoning(&self, other: &Map) -> Result<Map, MapRefusal> {
        if !self.has_parted_from(other) || self.placements.len() != other.placements.len() {
            return Err(MapRefusal::Stale);
        }
        let epoch = self.epoch.max(other.epoch) + 1;
        let mut next = Map { epoch, next_no: self.next_no.max(other.next_no), ..self.clone() };
        next.databases = next.databases.max(other.databases);
        for (shard, theirs) in other.placements.iter().enumerate() {
            next.begin_term(shard);
            let placement = &mut next.placements[shard];
            (placement.losses, placement.loss_epoch) = (placement.losses.max(theirs.losses) + 1, epoch);
        }
        // A node that has joined only the other branch is refilled.
        let strangers = other.members.iter().map(|member| member.about.id);
        strangers.filter(|&id| self.last_life_of(id).is_none()).for_each(|id| next.returns.note_replaced(id));

        let (ours, theirs, lineage) = (&self.lineage, &other.lineage, &mut next.lineage);
        // One that is older than our list may be a common ancestor.
        let ancestors = theirs.ancestors.iter().filter(|map| ours.reaches(map.epoch));
        let ended = ancestors.chain(&theirs.abandoned).filter(|map| !ours.lists(**map));
        lineage.abandoned.extend(ended);
        lineage.abandoned.sort_unstable();
        keep_newest(&mut lineage.abandoned);
        if let Some(last) = other.stamp().filter(|last| !lineage.abandoned.contains(last)) {
            lineage.abandoned.insert(0, last);
        }
        lineage.reunions = ours.reunions.max(theirs.reunions).saturating_add(1);
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeNo;
    use crate::map::MapChange;
    use crate::map::testing::{candidate, three};
    use crate::migrations::read_stored_map;
    use crate::recorded::recorded_bytes;

    fn root() -> Map {
        three().with_log().stamped()
    }

    fn restarted(map: &Map, node: u16, boot: u64) -> Map {
        map.after(&MapChange::Admit(candidate(node, boot))).unwrap()
    }

    fn much_later(map: &Map) -> Map {
        (0..=MOST_LISTED).fold(map.clone(), |map, _| map.after(&MapChange::Replicas(3)).unwrap())
    }

    #[test]
    fn two_maps_of_one_epoch_begin_different_terms() {
        let [first, second] = [5, 6].map(|boot| restarted(&root(), 1, boot).placements.remove(0));
        assert_eq!((first.primary, first.primary_epoch), (second.primary, second.primary_epoch));
        assert_ne!(first.term(), second.term());
        assert!(first.term().min(second.term()) > root().placements[0].term());
    }

    #[test]
    fn a_map_has_parted_from_its_siblings_at_any_distance_and_never_from_its_ancestors() {
        let (lost, kept) = (restarted(&root(), 3, 5), restarted(&root(), 1, 6));
        for later in [kept.clone(), restarted(&kept, 2, 7), much_later(&kept)] {
            assert!(later.has_parted_from(&lost) && lost.has_parted_from(&later));
            assert!(later.wins_against(&lost) && !lost.wins_against(&later));
            assert!(!later.has_parted_from(&root()) && !later.has_parted_from(&kept));
        }
        let takeover = MapChange::TakeOver { incarnation: NodeNo(2), reachable: Vec::new() };
        assert!(!kept.after(&takeover).unwrap().has_parted_from(&lost));
    }

    #[test]
    fn a_reunion_follows_both_branches_and_counts_a_loss() {
        let (first, kept) = (restarted(&root(), 1, 5), restarted(&root(), 1, 9));
        let lost = restarted(&restarted(&first, 2, 6), 4, 7);
        let reunite = MapChange::Abandon(Box::new(lost.clone()));
        let next = kept.after(&reunite).unwrap();
        for map in [&root(), &first, &lost, &kept] {
            assert!(!next.has_parted_from(map) && next.epoch > map.epoch && next.next_no >= map.next_no);
            let (before, now) = (&map.placements[0], &next.placements[0]);
            assert!(now.term() > before.term() && now.has_counted_loss_since(before.term()));
            assert_eq!(next.lineage.has_abandoned(before.term()), [&first, &lost].contains(&map));
        }
        assert!(next.placements.iter().all(|p| p.losses == 1 && !p.has_counted_loss_since(p.term())));
        assert_eq!(next.after(&reunite), Err(MapRefusal::Stale));
        assert_eq!(Map::decode(&next.encode()), Ok(next));
    }

    #[test]
    fn a_stored_lineage_is_read() {
        let (ancestors, abandoned) = (vec![MapStamp { epoch: 3, id: 4 }], vec![MapStamp { epoch: 1, id: 2 }]);
        let mut map = Map { lineage: MapLineage { ancestors, abandoned, reunions: 5 }, ..root() };
        map.placements.truncate(1);
        map.resting.push(crate::ids::NodeNo(8));
        (map.placements[0].term_tag, map.placements[0].loss_epoch) = (6, 7);
        let stored = read_stored_map(&recorded_bytes("lineage-8.txt")[0]);
        assert_eq!(stored, Ok(Map { version: crate::map::OLDEST_VERSION, ..map }));
    }
}
