//! Which links are broken or lossy and which members are slow, going by what all members say of their probes.
//!
//! ```text
//!   each member's sightings ──▶ NetworkJudge ──▶ NetworkFindings ──▶ the planner, the status, readiness
//! ```
//!
//! Every node judges for itself. They agree within a round, and nothing is unsafe if they do not: a finding only moves
//! primaries.
//!
//! A member is **slow** if even its nearest peer waits much longer for it than the cluster's usual member is waited
//! for. So members that are all equally slow are not, and neither is a distant region of several. An idle disk shows
//! nothing, so a member that writes is compared with the others that do.
//!
//! Not here: the probes, and when one end calls its link broken (`control/probes.rs`).

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;
use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::NodeNo;
use crate::planted::{Bug, Planted};

/// A slow member is waited for so many times as long as the usual one.
const SLOW_FACTOR: Millis = 3;
/// It must stay so for this long, and then counts as slow until it has not been so for the second time.
const LASTING_MS: Millis = 1000;
const RECOVERY_MS: Millis = 3000;
/// How long a member gets no primaries after its hindrance has ended. The time doubles with each relapse.
const PROBATION_MS: Millis = 10_000;
const LONGEST_PROBATION_MS: Millis = 320_000;
/// How long after its probation a new hindrance counts as a relapse.
const REMEMBERED_MS: Millis = 300_000;

/// What the probes of one member show of the link to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ProbedLink {
    /// An echo has come in the last round.
    Answers,
    /// None has.
    Silent,
    /// None has for a while, in which a third member has got echoes.
    Broken,
}

/// What one member says of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Sighting {
    /// The other member.
    pub node: NodeNo,
    /// The link to it.
    pub link: ProbedLink,
    /// How long it is usually waited for: the round trip, and what its disk and its other cores add.
    pub delay_ms: Option<u16>,
    /// Whether it has lately waited for its disk, however briefly.
    pub writes: bool,
}

/// Why a member should have no primaries; the least first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hindrance {
    /// It had one of the others a while ago. It keeps what it has, and gets no more.
    Probation,
    /// It is slow, or an end of a lossy link.
    Slow,
    /// The clients of some member cannot reach it.
    BrokenLink,
    /// Those of most members cannot.
    MostLinksBroken,
}

/// What is wrong between the members that are alive.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkFindings {
    /// The ends of each broken link, the lower number first.
    pub broken: BTreeSet<(NodeNo, NodeNo)>,
    /// The same for each link that loses many packets, or flaps. It may be broken at times, too.
    pub lossy: BTreeSet<(NodeNo, NodeNo)>,
    /// The slow members, and how long each is waited for.
    pub slow: BTreeMap<NodeNo, Millis>,
    /// What follows from these.
    pub hindered: BTreeMap<NodeNo, Hindrance>,
    /// Whether most voters have left this node's probes without an echo for two seconds.
    pub lacks_voters: bool,
    /// This node's usual round trip to each member that answers.
    pub round_trips: BTreeMap<NodeNo, Millis>,
}

impl NetworkFindings {
    /// Whether the link between two members is broken.
    pub fn is_broken(&self, one: NodeNo, other: NodeNo) -> bool {
        self.broken.contains(&(one.min(other), one.max(other)))
    }

    /// Whether the link between two members is lossy.
    pub fn is_lossy(&self, one: NodeNo, other: NodeNo) -> bool {
        self.lossy.contains(&(one.min(other), one.max(other)))
    }

    /// Whether a member is an end of any broken link.
    pub fn has_broken_link(&self, node: NodeNo) -> bool {
        self.broken.iter().any(|&(one, other)| one == node || other == node)
    }
}

#[derive(Clone, Copy, Debug)]
struct Probation {
    length_ms: Millis,
    until: Millis,
    has_begun: bool,
}

#[derive(Debug, Default)]
pub(crate) struct NetworkJudge {
    pub(crate) planted: Planted,
    /// A slow member is waited for by at least so much longer than the usual one. With 0 none is slow.
    pub(crate) slow_ms: Millis,
    /// Since when each member is above the bar.
    above_since: BTreeMap<NodeNo, Millis>,
    /// The slow members: when each was last above the bar, and its delay then.
    slow: BTreeMap<NodeNo, (Millis, Millis)>,
    probations: BTreeMap<NodeNo, Probation>,
}

/// The recent sightings of some members, by who has made them.
pub(crate) type Sightings<'a> = [(NodeNo, &'a [Sighting])];

impl NetworkJudge {
    /// The findings that follow from the sightings, and from the links that an end calls lossy.
    pub(crate) fn judge(
        &mut self,
        now: Millis,
        alive: &BTreeSet<NodeNo>,
        all: &Sightings<'_>,
        lossy: BTreeSet<(NodeNo, NodeNo)>,
    ) -> NetworkFindings {
        let seen = || {
            let of_alive = all.iter().flat_map(|(by, seen)| seen.iter().map(|sighting| (*by, sighting)));
            of_alive.filter(|(by, it)| *by != it.node && alive.contains(by) && alive.contains(&it.node))
        };
        let broken = seen().filter(|(_, it)| it.link == ProbedLink::Broken);
        let broken = broken.map(|(by, it)| (by.min(it.node), by.max(it.node))).collect();
        let mut nearest: BTreeMap<NodeNo, (Millis, usize)> = BTreeMap::new();
        for (node, ms) in seen().filter_map(|(_, it)| Some((it.node, Millis::from(it.delay_ms?)))) {
            nearest.entry(node).and_modify(|it| *it = (it.0.min(ms), it.1 + 1)).or_insert((ms, 1));
        }
        // A single witness may be the slow one itself.
        nearest.retain(|_, (_, witnesses)| *witnesses >= 2.min(alive.len() - 1));
        let writers = seen().filter(|(_, it)| it.writes).map(|(_, it)| it.node).collect();
        let slow = self.find_slow(now, nearest.into_iter().map(|(node, (ms, _))| (node, ms)).collect(), &writers);
        let mut hindered: BTreeMap<_, _> = slow.keys().map(|&node| (node, Hindrance::Slow)).collect();
        if !self.planted.has(Bug::BrokenLinkIgnored) {
            hindered.extend(blame(&lossy, alive.len()).into_keys().map(|node| (node, Hindrance::Slow)));
            hindered.extend(blame(&broken, alive.len()));
        }
        self.add_probations(now, &mut hindered);
        NetworkFindings { broken, lossy, slow, hindered, ..NetworkFindings::default() }
    }

    fn find_slow(
        &mut self,
        now: Millis,
        delays: BTreeMap<NodeNo, Millis>,
        writers: &BTreeSet<NodeNo>,
    ) -> BTreeMap<NodeNo, Millis> {
        let of_all = usual_delay(delays.values()).unwrap_or(Millis::from(u16::MAX));
        let of_writers = usual_delay(writers.iter().filter_map(|node| delays.get(node))).unwrap_or(of_all);
        let since = |(&node, &ms): (&NodeNo, &Millis)| {
            let usual = if writers.contains(&node) { of_writers.max(of_all) } else { of_all };
            let usual = if self.planted.has(Bug::DistantNodesAreSlow) { 0 } else { usual };
            let margin = self.slow_ms.max((SLOW_FACTOR - 1) * usual);
            // It must recover well, or it would change sides with each sample.
            let bar = usual + if self.slow.contains_key(&node) { margin / 2 } else { margin };
            (self.slow_ms > 0 && ms > bar).then(|| (node, self.above_since.get(&node).copied().unwrap_or(now)))
        };
        self.above_since = delays.iter().filter_map(since).collect();
        for (&node, &since) in &self.above_since {
            if since + LASTING_MS <= now || self.slow.contains_key(&node) {
                self.slow.insert(node, (now, delays[&node]));
            }
        }
        self.slow.retain(|node, (at, _)| *at + RECOVERY_MS > now && delays.contains_key(node));
        self.slow.iter().map(|(&node, &(_, ms))| (node, ms)).collect()
    }

    fn add_probations(&mut self, now: Millis, hindered: &mut BTreeMap<NodeNo, Hindrance>) {
        self.probations.retain(|_, probation| probation.until + REMEMBERED_MS > now);
        for &node in hindered.keys() {
            let new = Probation { length_ms: PROBATION_MS, until: now, has_begun: false };
            let probation = self.probations.entry(node).or_insert(new);
            if std::mem::take(&mut probation.has_begun) && probation.until <= now {
                probation.length_ms = LONGEST_PROBATION_MS.min(2 * probation.length_ms);
            }
            probation.until = now + probation.length_ms;
        }
        for (&node, probation) in self.probations.iter_mut().filter(|(_, probation)| probation.until > now) {
            probation.has_begun = !hindered.contains_key(&node);
            if probation.has_begun && !self.planted.has(Bug::NoProbation) {
                hindered.insert(node, Hindrance::Probation);
            }
        }
    }
}

/// The lower median of several delays.
fn usual_delay<'a>(delays: impl Iterator<Item = &'a Millis>) -> Option<Millis> {
    let mut sorted = Vec::from_iter(delays.copied());
    sorted.sort_unstable();
    (sorted.len() > 1).then(|| sorted[(sorted.len() - 1) / 2])
}

/// Both ends of a link give way, unless one of them has lost most of its links: the others could not all do so.
fn blame(broken: &BTreeSet<(NodeNo, NodeNo)>, members: usize) -> BTreeMap<NodeNo, Hindrance> {
    let mut counts: BTreeMap<NodeNo, usize> = BTreeMap::new();
    broken.iter().flat_map(|&(one, other)| [one, other]).for_each(|node| *counts.entry(node).or_default() += 1);
    let has_lost_most = |node: &NodeNo| 2 * counts[node] >= members;
    let ends = broken.iter().flat_map(|&(one, other)| [(one, other), (other, one)]);
    let blamed = ends.filter(|(node, other)| has_lost_most(node) || !has_lost_most(other));
    blamed
        .map(|(node, _)| (node, if has_lost_most(&node) { Hindrance::MostLinksBroken } else { Hindrance::BrokenLink }))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings of a cluster of so many, in which `see` tells the delay of a link, or that it is broken. Of seven,
    /// the first three write.
    fn judged(judge: &mut NetworkJudge, now: Millis, size: u16, see: fn(u16, u16) -> Option<u16>) -> NetworkFindings {
        let sighting = |by, of| {
            let link = if see(by, of).is_some() { ProbedLink::Answers } else { ProbedLink::Broken };
            Sighting { node: NodeNo(of), link, delay_ms: see(by, of), writes: size == 7 && of <= 3 }
        };
        let rows = Vec::from_iter((1..=size).map(|by| Vec::from_iter((1..=size).map(|of| sighting(by, of)))));
        let all = Vec::from_iter((1..).map(NodeNo).zip(rows.iter().map(Vec::as_slice)));
        judge.judge(now, &(1..=size).map(NodeNo).collect(), &all, BTreeSet::new())
    }

    fn hindered(size: u16, see: fn(u16, u16) -> Option<u16>) -> Vec<(u16, Hindrance)> {
        let judge = &mut NetworkJudge { slow_ms: 50, ..NetworkJudge::default() };
        judged(judge, 0, size, see);
        judged(judge, LASTING_MS, size, see).hindered.into_iter().map(|(node, why)| (node.0, why)).collect()
    }

    #[test]
    fn only_a_member_that_is_much_slower_for_all_than_the_usual_one_is_slow() {
        assert_eq!(hindered(3, |by, of| Some(if by == 3 || of == 3 { 200 } else { 1 })), [(3, Hindrance::Slow)]);
        assert_eq!(hindered(2, |_, of| Some(if of == 1 { 200 } else { 1 })), [(1, Hindrance::Slow)], "its disk");
        assert_eq!(hindered(3, |by, of| Some(if by == 3 || of == 3 { 40 } else { 1 })), []);
        assert_eq!(hindered(3, |by, of| Some(if by == 3 || of == 3 { 300 } else { 150 })), []);
        assert_eq!(hindered(5, |by, of| Some(if (by > 3) == (of > 3) { 1 } else { 150 })), [], "two regions");
        assert_eq!(hindered(7, |_, of| Some(if of <= 3 { 60 } else { 1 })), [], "only three of seven write");
        assert_eq!(hindered(7, |_, of| Some(if of == 3 { 60 } else { 1 })), [(3, Hindrance::Slow)]);
    }

    #[test]
    fn both_ends_of_a_link_give_way_unless_one_has_lost_most_of_its_links() {
        use Hindrance::{BrokenLink, MostLinksBroken};
        assert_eq!(hindered(3, |by, of| (by + of != 3).then_some(1)), [(1, BrokenLink), (2, BrokenLink)]);
        assert_eq!(hindered(5, |by, of| (by != 1 || of == 5).then_some(1)), [(1, MostLinksBroken)]);
        let between_two_zones = hindered(5, |by, of| (by.min(of) > 2 || !(3..=4).contains(&by.max(of))).then_some(1));
        assert_eq!(between_two_zones, [1, 2, 3, 4].map(|node| (node, BrokenLink)));
    }

    #[test]
    fn a_probation_doubles_with_each_relapse() {
        let (judge, mut now) = (&mut NetworkJudge::default(), 0);
        for length in [10_000, 20_000, 40_000] {
            assert_eq!(judged(judge, now, 3, |by, of| (by + of != 3).then_some(1)).hindered.len(), 2);
            let mended = [1, length - 1, length].map(|ms| judged(judge, now + ms, 3, |_, _| Some(1)).hindered);
            assert_eq!(mended.map(|it| it.get(&NodeNo(1)) == Some(&Hindrance::Probation)), [true, true, false]);
            now += length + 1;
        }
    }
}
