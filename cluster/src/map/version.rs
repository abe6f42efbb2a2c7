//! The cluster version: which formats and messages the members may use, and how an operator raises it.
//!
//! A program speaks the versions from [`OLDEST_VERSION`] to [`HIGHEST_VERSION`]. The version in the map only rises,
//! and every present incarnation speaks it: no upgrade passes an older program, and none is admitted afterwards.
//!
//! Not here: how a node learns what the others speak (`control/versions.rs`), and stored maps of older versions
//! ([`crate::migrations`]).

use super::{Map, MapRefusal, Member};
use crate::ids::{NodeId, NodeNo};

/// The oldest cluster version that this program speaks.
pub const OLDEST_VERSION: u16 = 10;
/// The highest one. It adds staged shares, and further commands that a transaction defers.
pub const HIGHEST_VERSION: u16 = 11;

/// Checks whether a program that speaks versions up to `highest` may be a member of a cluster with this `version`.
///
/// # Errors
/// The reason, for the log of that program.
pub(crate) fn check_program(version: u16, highest: u16) -> Result<(), String> {
    if highest >= version {
        return Ok(());
    }
    Err(format!(
        "the cluster has version {version}, and this node's program speaks only version {highest}: start the node with \
         the newer program"
    ))
}

impl Map {
    /// The incarnations whose programs must speak a version before the cluster takes it: the present ones, and the last
    /// incarnation of each voter.
    pub(crate) fn speakers(&self) -> impl Iterator<Item = &Member> {
        let votes = |member: &Member| {
            self.voters.iter().chain(&self.next_voters).any(|&seat| self.last_seated(seat) == Some(member))
        };
        self.members.iter().filter(move |member| !member.is_over() || votes(member))
    }

    /// The bytes of a map that tells an incarnation that it has ended, if its program speaks only [`OLDEST_VERSION`].
    /// That program cannot read this map, and would take itself for a member for ever.
    ///
    /// They are no chosen map. They say so in a way that the older program keeps when it passes them on: all numbers
    /// for incarnations are used up.
    pub(crate) fn farewell(&self) -> Vec<u8> {
        Map { version: OLDEST_VERSION, next_no: u16::MAX, ..self.clone() }.encode()
    }

    /// Whether this map, from a program that speaks versions up to `highest`, may be a [`Map::farewell`]. It is none
    /// if it names its sender, the incarnation `boot` of the node `id`, as present: that cluster has really used all
    /// numbers.
    pub(crate) fn is_farewell(&self, highest: u16, id: NodeId, boot: u64) -> bool {
        highest < HIGHEST_VERSION && self.reuses_numbers() && self.life_of(id).is_none_or(|m| m.about.boot != boot)
    }

    /// The map at [`HIGHEST_VERSION`], which the `confirmed` incarnations are known to speak.
    pub(super) fn upgraded(&self, confirmed: &[NodeNo]) -> Result<Map, MapRefusal> {
        if self.version >= HIGHEST_VERSION || self.speakers().any(|member| !confirmed.contains(&member.no)) {
            return Err(MapRefusal::Stale);
        }
        Ok(Map { epoch: self.epoch + 1, version: HIGHEST_VERSION, ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::testing::{self, candidate};
    use crate::map::{Candidate, MapChange, NodeStorage, Quorums};

    fn three() -> Map {
        Map { version: OLDEST_VERSION, ..testing::three() }
    }

    fn upgrade(incarnations: &[u16]) -> MapChange {
        MapChange::Upgrade { confirmed: incarnations.iter().copied().map(NodeNo).collect() }
    }

    #[test]
    fn an_upgrade_changes_only_the_version_and_the_epoch() {
        let (before, after) = (three(), three().after(&upgrade(&[1, 2, 3])).unwrap());
        assert_eq!((before.version, after.version), (OLDEST_VERSION, HIGHEST_VERSION));
        assert_eq!(Map { version: OLDEST_VERSION, epoch: after.epoch - 1, ..after.clone() }, before);
        assert_eq!(after.after(&upgrade(&[1, 2, 3])), Err(MapRefusal::Stale));
    }

    #[test]
    fn an_upgrade_is_stale_if_an_incarnation_was_admitted_after_the_others_answered() {
        for newcomer in [candidate(4, 1), candidate(2, 2)] {
            let map = three().apply(&MapChange::Admit(newcomer)).unwrap();
            assert_eq!(map.after(&upgrade(&[1, 2, 3])), Err(MapRefusal::Stale));
        }
    }

    #[test]
    fn an_upgrade_waits_for_a_voter_that_is_away_but_not_for_another_member() {
        let without =
            |incarnation| three().apply(&MapChange::Leave { incarnation: NodeNo(incarnation), returns: true }).unwrap();
        assert_eq!(without(1).after(&upgrade(&[2, 3])), Err(MapRefusal::Stale));
        assert!(without(3).after(&upgrade(&[1, 2])).is_ok());
    }

    #[test]
    fn an_admission_that_waited_while_the_cluster_was_upgraded_refuses_an_old_program() {
        let admit = |highest| MapChange::AdmitAsked { candidate: candidate(4, 1), highest, displaces: None };
        assert!(three().after(&admit(OLDEST_VERSION)).is_ok());
        let upgraded = three().after(&upgrade(&[1, 2, 3])).unwrap();
        assert!(upgraded.after(&admit(OLDEST_VERSION)).unwrap_err().to_string().contains("the newer program"));
        assert_eq!(upgraded.after(&admit(HIGHEST_VERSION)).unwrap().version, HIGHEST_VERSION);
    }

    #[test]
    fn a_cluster_with_the_log_admits_no_node_with_scratch_files() {
        let map = Map::create(7, 0, 32, Quorums { n: 1, w: 1, r: 1 }, candidate(1, 1));
        let admit = MapChange::Admit(Candidate { storage: NodeStorage::Scratch, ..candidate(2, 1) });
        assert!(map.apply(&admit).is_ok());
        assert!(map.with_log().apply(&admit).unwrap_err().to_string().contains("`lsm-memory`"));
    }
}
