//! Which number a new incarnation gets. Numbers have 16 bits, and a node that crashes again and again uses them up in
//! days.
//!
//! The first 65,534 incarnations are counted. From then on an incarnation gets the low 16 bits of the epoch that admits
//! it:
//!
//! ```text
//!   epoch    … 196,614   196,615   196,616 …      each number has its turn once in a *lap* of 65,536 epochs
//!   number         6         7         8
//!              in use    resting     free         the first two changes admit nobody, and the node asks again
//! ```
//!
//! A number is not given while the map names it, nor in the [`REST_EPOCHS`] after that.
//! What may remember it for longer tells its incarnations apart: `docs/internals/protocols/map.md` has the list.
//! Numbers no longer say which of two incarnations is the later one.

use std::collections::BTreeSet;

use super::{Map, Member};
use crate::ids::{NodeId, NodeNo};

/// For so many epochs a number rests when its incarnation has left the map: nodes still have links and timers for that
/// incarnation.
const REST_EPOCHS: u16 = 1024;

impl Map {
    /// Whether all numbers have been given once.
    #[inline]
    pub(crate) fn reuses_numbers(&self) -> bool {
        self.next_no == u16::MAX
    }

    /// The number for an incarnation that this map admits; `None` if it is not free.
    pub(super) fn take_number(&mut self) -> Option<NodeNo> {
        if !self.reuses_numbers() {
            self.next_no += 1;
            return Some(NodeNo(self.next_no - 1));
        }
        let no = NodeNo(self.epoch as u16);
        let is_free = !self.named_numbers().contains(&no) && !self.resting.contains(&no);
        Some(no).filter(|no| is_free && (1..u16::MAX).contains(&no.0))
    }

    fn named_numbers(&self) -> BTreeSet<NodeNo> {
        let members = self.members.iter().flat_map(|member| [member.no, member.seat]);
        let primaries = self.placements.iter().map(|placement| placement.primary);
        let voters = self.voters.iter().chain(&self.next_voters).copied();
        members.chain(primaries).chain(voters).chain(self.returns.incarnations()).chain([self.switch.by]).collect()
    }

    /// Lets the numbers rest that only the map `before` names, if their turn is near.
    pub(super) fn rest_numbers(&mut self, before: &Map) {
        if self.next_no >= u16::MAX - REST_EPOCHS {
            let (named, turn) = (self.named_numbers(), self.epoch as u16);
            self.resting.extend(before.named_numbers().difference(&named));
            self.resting.retain(|no| no.0.wrapping_sub(turn) <= REST_EPOCHS);
        }
    }

    /// Whether one of the next maps may admit an incarnation with this number.
    pub(crate) fn may_soon_give(&self, no: NodeNo) -> bool {
        let is_near_the_end = self.next_no >= u16::MAX - REST_EPOCHS;
        no.0 >= self.next_no || is_near_the_end && (1..=REST_EPOCHS).contains(&no.0.wrapping_sub(self.epoch as u16))
    }

    /// Whether a process that says that it has this number is another incarnation than the member with that number.
    #[inline]
    #[doc(hidden)]
    pub fn is_namesake(&self, no: NodeNo, id: NodeId, boot: u64) -> bool {
        self.reuses_numbers() && self.member(no).is_some_and(|m| (m.about.id, m.about.boot) != (id, boot))
    }

    /// Whether this map gives the number of an older map's member to another incarnation.
    pub(crate) fn reuses_number_of(&self, older: &Map) -> bool {
        older.members.iter().any(|m| self.is_namesake(m.no, m.about.id, m.about.boot))
    }

    /// Whether `other` is known to have begun after `member`, as the same node or at its address.
    pub(crate) fn succeeds(&self, other: &Member, member: &Member) -> bool {
        match () {
            () if other.about.id != member.about.id && other.about.peer != member.about.peer => false,
            () if !self.reuses_numbers() => other.no > member.no,
            () if other.about.id == member.about.id => other.about.boot > member.about.boot,
            // An admission ends the incarnation that has the address.
            () => !other.is_over(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::map::testing::{candidate, step_all, three};
    use crate::map::{Candidate, MapChange, Quorums, Transition};

    /// Three nodes that have used all numbers, just before an epoch with these low bits.
    fn run_out(turn: u16) -> Map {
        let epoch = (3 << 16) + u64::from(turn) - 1;
        Map { epoch, next_no: u16::MAX, ..three().with_log() }
    }

    fn admitted(mut map: Map, about: &Candidate) -> (Map, NodeNo) {
        loop {
            map = map.apply(&MapChange::Admit(about.clone())).unwrap();
            if let Some(incarnation) = map.life_of(about.id).filter(|incarnation| incarnation.about == *about) {
                return (map.clone(), incarnation.no);
            }
        }
    }

    #[test]
    fn a_node_starts_again_and_again_beyond_the_last_number() {
        let founder = Map::create(7, 0, 1, Quorums { n: 1, w: 1, r: 1 }, candidate(1, 1));
        // The turns of the last counted numbers come soon after their incarnations.
        let mut map = Map { epoch: (1 << 16) + 63_500, next_no: 64_000, ..founder };
        let mut given = BTreeMap::new();
        for boot in 1..3000 {
            let no;
            (map, no) = admitted(map, &candidate(2, boot));
            let before = given.insert(no, map.epoch);
            assert!(before.is_none_or(|epoch| map.epoch > epoch + u64::from(REST_EPOCHS)) && no != NodeNo(1));
            assert_eq!(map.last_life_of(NodeId(2)).map(|incarnation| incarnation.no), Some(no));
        }
        assert!(map.reuses_numbers() && map.members.len() == 2 && map.resting.is_empty());
    }

    #[test]
    fn no_incarnation_gets_a_number_that_is_in_use_or_has_just_been() {
        let (map, no) = admitted(run_out(u16::MAX), &candidate(4, 1));
        assert_eq!((no, map.epoch as u16), (NodeNo(4), 4), "0 is none, and the members have 1 to 3");

        let map = Map { epoch: 5 << 16, ..map }.apply(&MapChange::Lose(no)).unwrap();
        assert_eq!((map.member(no), &map.resting[..]), (None, &[no][..]));
        assert_eq!(Map::decode(&map.encode()).as_ref(), Ok(&map));
        let (map, no) = admitted(map, &candidate(5, 1));
        assert_eq!((no, map.resting.len()), (NodeNo(5), 0));
        assert_eq!(admitted(Map { epoch: 6 << 16, ..map }, &candidate(6, 1)).1, NodeNo(4), "a lap later");
    }

    #[test]
    fn a_later_incarnation_may_have_a_lower_number() {
        let (map, first) = admitted(run_out(900), &candidate(2, 2));
        let map = step_all(&map, Transition::Filled { node: first });
        let (map, _) = admitted(map, &candidate(4, 1));
        let joining = map.life_of(NodeId(4)).map(|incarnation| incarnation.no);
        let map = step_all(&map, Transition::Begin { joining, leaving: Some(NodeNo(3)) });
        // The move keeps the first incarnation in its slots.
        let (map, second) = admitted(Map { epoch: (4 << 16) + 9, ..map }, &candidate(2, 3));
        let [former, later] = [first, second].map(|no| map.member(no).unwrap());
        assert!(second < first && map.succeeds(later, former) && !map.succeeds(former, later));
        assert_eq!((map.last_life_of(NodeId(2)), map.last_seated(NodeNo(2))), (Some(later), Some(later)));
        assert!(map.apply(&MapChange::Admit(candidate(2, 3))).is_err());
    }

    #[test]
    fn a_number_may_be_given_soon_only_before_its_turn() {
        assert_eq!([7, 8].map(|turn| run_out(turn).may_soon_give(NodeNo(7))), [true, false]);
        assert_eq!([3, 4].map(|no| three().may_soon_give(NodeNo(no))), [false, true]);
    }
}
