//! Checks this node's wall clock against those of the others.
//!
//! The last writer wins, by the clock of the node that coordinated the write. If a node's clock is far ahead, its
//! peers refuse its writes. If it is far behind, its writes lose to older ones. Such a node must notice this
//! itself, and let others make the versions: it is **quarantined**.
//!
//! ```text
//!   every 3 s, to each member in reach      Clock{sent} ─────▶
//!                                                       ◀───── Clock{sent, wall}     their clock half a round trip ago
//! ```
//!
//! - An answer gives the difference of the two clocks, with an error of half its round trip. The error is
//!   subtracted in favour of the node. Answers that took longer than [`ROUND_TRIP_MS`] are ignored: one of the two
//!   nodes was paused.
//! - The node is wrong if more than half of all nodes, itself included, agree to within [`BOUND_MS`], and it
//!   differs from the median of all by more than that. With two nodes, or without such a majority, nobody knows
//!   which clock is right. That is reported, and nothing else happens.
//! - While a majority finds the clock right, the cores are told so after each round of questions. The wall clock
//!   may have been ahead between two checks, and its values from then must not count any more.
//! - The clock is right again when it differs from such a median by less than [`AGREED_MS`]. While nobody can
//!   tell, it stays wrong. For each peer, the node stores the difference between the peer's wall clock and its own
//!   monotonic clock. So a corrected wall clock is noticed at once.
//!
//! Not here: the effect of quarantine on operations ([`crate::replication`]) and on the map ([`crate::planner`]).

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;
use gridkv_engine::hlc::Clock;

use crate::ids::{NodeNo, Now};

/// The largest allowed difference between clocks. A version may be ahead of a replica's clock by the same amount.
pub const BOUND_MS: Millis = Clock::DEFAULT_MAX_DRIFT_MS;
/// Below this difference, a clock that was wrong counts as right again.
pub const AGREED_MS: Millis = BOUND_MS * 4 / 5;
/// Slower answers are ignored.
pub const ROUND_TRIP_MS: Millis = BOUND_MS / 2;
/// How often each member is asked.
pub(super) const ASK_MS: Millis = 3000;
/// How long an answer is used.
const FRESH_MS: Millis = 4 * ASK_MS;

#[derive(Clone, Copy, Debug)]
struct Peer {
    /// Its wall clock minus our monotonic clock.
    ahead_of_mono: i64,
    /// The largest error: half of the round trip.
    error: i64,
    /// When the answer arrived.
    at: Millis,
    /// Whether the difference was reported.
    told: bool,
}

impl Peer {
    /// The least amount by which its clock is ahead of ours; negative if it is behind.
    fn ahead(&self, now: Now) -> i64 {
        let ahead = self.ahead_of_mono.saturating_add(now.mono as i64).saturating_sub(now.wall as i64);
        ahead.signum() * (ahead.saturating_abs() - self.error).max(0)
    }
}

/// The result of a check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ClockFindings {
    /// Set if this node's quarantine has begun or ended, with the amount by which its clock is ahead of the
    /// others; negative if it is behind.
    pub(super) turned: Option<(bool, i64)>,
    /// For the cores: whether the node is quarantined, and by how much its clock is behind.
    pub(super) say: Option<(bool, Millis)>,
    /// Peers whose difference was not reported yet, and how far their clocks are ahead.
    pub(super) apart: Vec<(NodeNo, i64)>,
}

/// The clocks of the other nodes.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    peers: BTreeMap<NodeNo, Peer>,
    quarantined: bool,
    /// Whether a majority agrees with this clock.
    right: bool,
    /// By how much this clock is behind, as last reported to the cores.
    behind: Millis,
    offset: Millis,
}

impl Clocks {
    /// Handles a peer's answer to a question that was sent at `sent`, by our monotonic clock.
    pub(super) fn on_answer(&mut self, now: Now, from: NodeNo, sent: Millis, wall: Millis) {
        let Some(took) = now.mono.checked_sub(sent).filter(|&took| took <= ROUND_TRIP_MS) else { return };
        // The peer's clock was `wall` half a round trip ago.
        let wall = i64::try_from(wall).unwrap_or(i64::MAX);
        let ahead_of_mono = wall.saturating_sub((sent + took / 2) as i64);
        let told = self.peers.get(&from).is_some_and(|peer| peer.told);
        let error = took.div_ceil(2) as i64;
        self.peers.insert(from, Peer { ahead_of_mono, error, at: now.mono, told });
    }

    /// Evaluates the clocks of the reachable members, in a cluster of `members`.
    pub(super) fn look(&mut self, now: Now, alive: &BTreeSet<NodeNo>, members: usize) -> ClockFindings {
        self.peers.retain(|no, peer| alive.contains(no) && peer.at + FRESH_MS > now.mono);
        let mut found = ClockFindings::default();
        let offsets = || self.peers.values().map(|peer| peer.ahead(now));
        self.offset = offsets().map(i64::unsigned_abs).max().unwrap_or(0);
        let mut all: Vec<i64> = offsets().chain([0]).collect();
        all.sort_unstable();
        let middle = all[(all.len() - 1) / 2];
        let agree = all.iter().filter(|offset| offset.abs_diff(middle) <= BOUND_MS).count();
        let bound = if self.quarantined { AGREED_MS } else { BOUND_MS + 1 };
        // While nobody can tell, the state does not change.
        let can_tell = agree * 2 > all.len() && (all.len() > 1 || members <= 1);
        let wrong = if can_tell { middle.unsigned_abs() >= bound } else { self.quarantined && members > 1 };
        if wrong != self.quarantined {
            self.quarantined = wrong;
            found.turned = Some((wrong, middle.saturating_neg()));
        }
        self.right = can_tell && !wrong;
        let behind = if wrong { u64::try_from(middle).unwrap_or(0) } else { 0 };
        if found.turned.is_some() || can_tell && behind.abs_diff(self.behind) > BOUND_MS / 5 {
            self.behind = behind;
            found.say = Some((wrong, behind));
        }
        for (&no, peer) in self.peers.iter_mut().filter(|_| !wrong) {
            let ahead = peer.ahead(now);
            if ahead.unsigned_abs() > BOUND_MS && !peer.told {
                peer.told = true;
                found.apart.push((no, ahead));
            } else if ahead.unsigned_abs() < AGREED_MS {
                peer.told = false;
            }
        }
        found
    }

    /// Whether this node's clock is wrong.
    pub(super) fn is_quarantined(&self) -> bool {
        self.quarantined
    }

    /// Whether a majority agrees with this node's clock.
    pub(super) fn is_right(&self) -> bool {
        self.right
    }

    /// The largest difference from a peer's clock.
    pub(super) fn offset(&self) -> Millis {
        self.offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(mono: Millis, wall: Millis) -> Now {
        Now { mono, wall }
    }

    const WALL: Millis = 1_000_000_000;

    /// The findings of a node whose peers' clocks are ahead of its own by these amounts.
    fn verdict(ahead: &[i64]) -> (bool, usize) {
        let mut clocks = Clocks::default();
        let alive = (1..=ahead.len() as u16).map(NodeNo).collect();
        for (no, ahead) in (1..).zip(ahead) {
            // The question was sent 10 ms ago.
            let wall = WALL.saturating_add_signed(*ahead) - 5;
            clocks.on_answer(at(1000, WALL), NodeNo(no), 990, wall);
        }
        let found = clocks.look(at(1000, WALL), &alive, ahead.len() + 1);
        (clocks.is_quarantined(), found.apart.len())
    }

    #[test]
    fn the_one_that_differs_from_a_majority_that_agrees_is_wrong() {
        assert_eq!(verdict(&[10_000, 10_000]), (true, 0));
        assert_eq!(verdict(&[-10_000, -10_200]), (true, 0));
        assert_eq!(verdict(&[10_000, 0]), (false, 1), "the other one is wrong");
        assert_eq!(verdict(&[10_000]), (false, 1), "one of two: nobody knows which");
        assert_eq!(verdict(&[10_000, 20_000]), (false, 2), "no two agree");
        assert_eq!(verdict(&[10_000, 10_000, 0]), (false, 2), "two against two");
        assert_eq!(verdict(&[10_000, 10_000, 10_100, 0]), (true, 0), "two of five");
        assert_eq!(verdict(&[505, 505]), (false, 0), "so much may be the round trip");
        assert_eq!(verdict(&[506, 506]), (true, 0));
        assert_eq!(verdict(&[i64::MAX, i64::MAX]), (true, 0));
        assert_eq!(verdict(&[]), (false, 0));
    }

    #[test]
    fn what_stood_still_says_nothing_and_a_mended_clock_is_seen_at_once() {
        let (one, two) = (NodeNo(1), NodeNo(2));
        let alive: BTreeSet<NodeNo> = [one, two].into();
        let mut clocks = Clocks::default();
        for no in [one, two] {
            clocks.on_answer(at(10_000, WALL + 10_000), no, 1000, WALL + 1000);
        }
        assert_eq!(
            clocks.look(at(10_000, WALL + 10_000), &alive, 3),
            ClockFindings::default(),
            "this node stood still"
        );
        for no in [one, two] {
            clocks.on_answer(at(10_002, WALL + 70_002), no, 10_000, WALL + 10_001);
        }
        let found = clocks.look(at(10_002, WALL + 70_002), &alive, 3);
        assert_eq!((found.turned, found.say, found.apart), (Some((true, 59_999)), Some((true, 0)), vec![]));
        assert_eq!(clocks.offset(), 59_999);
        assert_eq!(clocks.look(at(10_003, WALL + 10_453), &alive, 3), ClockFindings::default(), "nearly mended");
        assert_eq!(clocks.look(at(10_003, WALL + 10_403), &alive, 3).turned, Some((false, 399)));
        // If the clock is behind, the cores are told by how much, and again after it is set.
        for (wall, say) in [(WALL, Some((true, 10_002))), (WALL + 50, None), (WALL - 60_000, Some((true, 70_002)))] {
            assert_eq!(clocks.look(at(10_003, wall), &alive, 3).say, say);
        }
        // Old answers, and those of nodes that are away, no longer count. A wrong clock stays wrong until somebody
        // can tell.
        clocks.look(at(10_003, WALL + 90_000), &alive, 3);
        assert!(clocks.is_quarantined());
        for (alive, members, expected) in [([one].into(), 3, true), ([].into(), 3, true), ([].into(), 1, false)] {
            clocks.look(at(10_004, WALL + 90_000), &alive, members);
            assert_eq!((clocks.is_quarantined(), clocks.offset() > 0), (expected, alive.len() == 1));
        }
    }
}
