//! Makes the first choice about [the sequence](crate::generation), in a cluster where nobody has made one.
//!
//! A founder chooses, unless its quorums or its replication mode allow no generation. Such a cluster stays without a
//! choice, and so does one that was upgraded without the sequence. In such a cluster
//!
//! - a member whose setting is `off` says so at once;
//! - otherwise the leader turns the sequence on, when the cluster suits it and all members have been there for a while.
//!   A member whose program speaks only version 10 cannot say `off`, so the leader waits until there is none.
//!
//! Not here: later choices, which only an operator makes; how the map remembers a choice (`map/sequence.rs`).

use std::collections::BTreeSet;

use gridkv_engine::Millis;

use crate::ids::NodeNo;
use crate::map::{HIGHEST_VERSION, Map, MapChange};

/// How long the members have to say `off`. Each looks once a second.
const VETO_MS: Millis = 3000;

#[derive(Debug)]
pub(super) struct SequenceChoice {
    /// The setting `sequence`.
    setting: Option<bool>,
    /// Since when this node has seen a cluster without a choice that suits the sequence and lacks no member.
    suits_since: Option<Millis>,
    /// The present incarnations whose programs are known to say `off` if that is their setting.
    able_to_refuse: BTreeSet<NodeNo>,
}

impl SequenceChoice {
    pub(super) fn new(setting: Option<bool>) -> SequenceChoice {
        SequenceChoice { setting, suits_since: None, able_to_refuse: BTreeSet::new() }
    }

    /// The program of this incarnation speaks versions up to `highest`.
    pub(super) fn on_heard(&mut self, map: &Map, incarnation: NodeNo, highest: u16) {
        if map.awaits_sequence_choice() && highest >= HIGHEST_VERSION && self.able_to_refuse.insert(incarnation) {
            self.able_to_refuse.retain(|known| map.present().any(|member| member.no == *known));
        }
    }

    /// The choice for the first map of a cluster that this node founds.
    pub(super) fn of_founder(&self, map: &Map) -> Option<bool> {
        self.setting.or(map.obstacle_of_quorums().is_none().then_some(true))
    }

    /// What a member should propose now.
    pub(super) fn on_tick(
        &mut self,
        now: Millis,
        map: &Map,
        alive: &BTreeSet<NodeNo>,
        is_leader: bool,
    ) -> Option<MapChange> {
        let suited_since = self.suits_since.take();
        if !map.awaits_sequence_choice() {
            return None;
        } else if self.setting == Some(false) {
            return Some(MapChange::FirstSequence(false));
        }
        let could_refuse =
            |no| alive.contains(&no) && (map.version >= HIGHEST_VERSION || self.able_to_refuse.contains(&no));
        let suits = map.obstacle_to_generations().is_none() && map.present().all(|member| could_refuse(member.no));
        self.suits_since = suits.then(|| suited_since.unwrap_or(now));
        (is_leader && now >= self.suits_since? + VETO_MS).then_some(MapChange::FirstSequence(true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::testing::three;
    use crate::map::{MapRefusal, OLDEST_VERSION};
    use crate::quorum::Quorums;

    fn logged() -> Map {
        three().with_log()
    }

    /// The second in which a node first proposes a choice, and that choice.
    fn first_choice(setting: Option<bool>, map: &Map, alive: u16, is_leader: bool) -> Option<(u64, MapChange)> {
        let (mut choice, alive) = (SequenceChoice::new(setting), (1..=alive).map(NodeNo).collect());
        (0..10).find_map(|second| Some((second, choice.on_tick(1000 * second, map, &alive, is_leader)?)))
    }

    #[test]
    fn the_leader_turns_the_sequence_on_after_the_members_had_time_to_refuse() {
        let [on, off] = [true, false].map(MapChange::FirstSequence);
        assert_eq!(first_choice(None, &logged(), 3, true), Some((3, on.clone())));
        assert_eq!(first_choice(Some(true), &logged(), 3, true), Some((3, on)));
        assert_eq!(first_choice(Some(false), &logged(), 3, false), Some((0, off)));
        assert_eq!(first_choice(None, &logged(), 3, false), None);
        assert_eq!(first_choice(None, &logged(), 2, true), None, "the missing member may refuse");
    }

    #[test]
    fn the_leader_waits_until_no_member_runs_an_older_program() {
        let (map, all) = (Map { version: OLDEST_VERSION, ..logged() }, BTreeSet::from([1, 2, 3].map(NodeNo)));
        let mut choice = SequenceChoice::new(None);
        [1, 2].into_iter().for_each(|incarnation| choice.on_heard(&map, NodeNo(incarnation), HIGHEST_VERSION));
        for (highest, from, proposal) in
            [(OLDEST_VERSION, 0, None), (HIGHEST_VERSION, 10, Some(MapChange::FirstSequence(true)))]
        {
            choice.on_heard(&map, NodeNo(3), highest);
            assert_eq!((from..from + 10).find_map(|second| choice.on_tick(1000 * second, &map, &all, true)), proposal);
        }
    }

    #[test]
    fn a_cluster_that_does_not_suit_the_sequence_stays_without_a_choice() {
        let hasty = Map { quorums: Quorums { n: 3, w: 1, r: 1 }, ..logged() };
        assert_eq!(SequenceChoice::new(None).of_founder(&hasty), None);
        for map in [hasty, three()] {
            assert_eq!(first_choice(None, &map, 3, true), None);
        }
    }

    #[test]
    fn no_first_choice_replaces_an_earlier_one() {
        let [on, off] = [true, false].map(MapChange::Sequence);
        for earlier in [vec![on.clone()], vec![off.clone()], vec![on, off], vec![MapChange::FirstSequence(false)]] {
            let map = earlier.iter().fold(logged(), |map, choice| map.after(choice).unwrap());
            for is_wanted in [true, false] {
                assert_eq!(first_choice(Some(is_wanted), &map, 3, true), None, "{earlier:?}");
                assert_eq!(map.after(&MapChange::FirstSequence(is_wanted)), Err(MapRefusal::Stale));
            }
        }
    }
}
