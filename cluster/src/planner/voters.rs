//! Which nodes vote on the map.
//!
//! Not here: how the voters change without a moment of two majorities (the register).

use gridkv_engine::Millis;

use super::{PlannerView, decides_without};
use crate::health::ShardReach;
use crate::ids::NodeNo;
use crate::map::{Map, MapChange, Member, Standing};

/// How long a voter may be away before another node gets its vote.
const VOTER_AWAY_MS: Millis = 10_000;

/// Chooses the voters for the map: 1, 3 or 5 seats, depending on the number of nodes. They spread over the zones, and
/// within that, current voters are preferred if they are alive and stay. Nodes that hold no complete copy are
/// not chosen, and one that joined a moment ago only as the third beside two that stay: it may soon be gone again. If
/// there is none, a stopping node votes as the third until it is `spared`.
pub(super) fn voters(now: Millis, map: &Map, view: &PlannerView, spared: &[NodeNo]) -> Option<MapChange> {
    if !map.next_voters.is_empty() {
        return Some(MapChange::VotersDone);
    }
    let incarnation = |seat: &NodeNo| map.last_seated(*seat);
    let takes_part = |m: &&Member| matches!(m.standing, Standing::Up | Standing::Away);
    let holders = map.holders();
    let staying = map.present().filter(|m| view.stays(m.no) && holders.contains(&m.no)).count();
    // A voter that will return keeps its vote, unless its absence would block changes; or would do so after one more
    // failure, which three other voters could bear.
    let keeps_vote = |incarnation: NodeNo| {
        let spare = map.spare_votes(&map.voters, |no| no != incarnation && view.alive.contains(&no));
        decides_without(map, view, incarnation) && (staying < 3 || spare != Some(0))
    };
    let goes = |m: &Member| view.leaving.get(&m.no).is_some_and(|&returns| !returns || !keeps_vote(m.no));
    // A voter that is down is waited for, unless other nodes have taken all its places.
    let is_replaced = |m: &Member| m.standing == Standing::Up && !map.placements.iter().any(|p| p.names(m.no));
    let is_awaited = ShardReach { map, alive: &view.alive }.keeps_absent_voters();
    let is_missed = |m: &Member| {
        view.down_since.get(&m.no).is_some_and(|&since| since + VOTER_AWAY_MS <= now && !is_awaited || is_replaced(m))
    };
    let stays = |m: &&Member| takes_part(m) && !goes(m) && !is_missed(m);
    let mut kept: Vec<&Member> = map.voters.iter().filter_map(incarnation).filter(stays).collect();
    kept.sort_by_key(|m| (!view.alive.contains(&m.no), m.seat));
    // If all current voters are new too, the cluster has just been founded. Three voters that may leave are then
    // better than one.
    let all_fresh = map.voters.iter().filter_map(incarnation).all(|m| view.fresh.contains(&m.no));
    let may_vote = |m: &&Member| {
        m.standing == Standing::Up && view.stays(m.no) && holders.contains(&m.no) && !map.voters.contains(&m.seat)
    };
    let (mut others, fresh): (Vec<&Member>, Vec<&Member>) =
        map.present().filter(may_vote).partition(|m| all_fresh || !view.fresh.contains(&m.no));
    others.sort_by_key(|m| m.seat);
    if kept.len() + others.len() == 2 {
        // Otherwise one node would vote alone. The two decide without the newcomer if it disappears.
        others.extend(fresh.first());
    }
    if kept.is_empty() && others.is_empty() {
        // All nodes are stopping. One with copies ends later than one without.
        let waits = |m: &&Member| view.alive.contains(&m.no) && holders.contains(&m.no);
        kept = map.present().filter(waits).collect();
        kept.sort_by_key(|m| (!map.voters.contains(&m.seat), m.seat));
        kept.truncate(1);
    }
    if kept.len() + others.len() == 2 && kept.iter().all(|m| view.stays(m.no)) {
        // A stopping node may run for a minute, and one of the two may fail meanwhile. They decide without it.
        let runs =
            |m: &&Member| goes(m) && view.alive.contains(&m.no) && holders.contains(&m.no) && !spared.contains(&m.no);
        kept.extend(map.present().filter(runs).min_by_key(|m| (!map.voters.contains(&m.seat), m.seat)));
    }
    let there = kept.iter().filter(|m| view.alive.contains(&m.no)).count() + others.len();
    let seats_for = |nodes: usize| match nodes {
        0..=2 => 1,
        3 | 4 => 3,
        _ => 5,
    };
    // A voter that is away for a moment keeps its seat, and does not cause more seats.
    let mut want = seats_for(kept.len() + others.len()).min(seats_for(there).max(map.voters.len()));
    if map.placements.iter().any(|placement| placement.joining.is_some()) {
        // More than three voters can wait. If new ones do not answer, no move can be turned back for seconds.
        want = want.min(map.voters.len().max(3));
    }
    if there == 0 {
        return None;
    }
    let all = [&kept[..], &others].concat();
    if want > 3 && map.quorums.n <= 3 && has_deciding_zone(&all, want) && !has_deciding_zone(&all, 3) {
        // Fewer seats survive the loss of a zone, and as many failures as the copies do.
        want = 3;
    }
    if kept.iter().all(|m| view.stays(m.no)) && (kept.len() == map.voters.len() || kept.len() > want) {
        // While all voters are well, any of them may give its seat to a node in another zone.
        others.splice(0..0, kept.drain(..));
    }
    kept.truncate(want);
    fill_seats(&mut kept, &mut others, want);
    // The reachable nodes must be able to decide, whoever kept a seat.
    let is_there = |m: &&Member| view.alive.contains(&m.no);
    if !others.is_empty() && !kept.iter().any(&is_there) {
        kept.push(others.remove(0));
    }
    let deciding = kept.iter().copied().filter(is_there).count();
    while want > 1 && deciding <= want / 2 {
        want -= 2;
    }
    kept.sort_by_key(|m| !view.alive.contains(&m.no));
    kept.truncate(want);
    let mut seats: Vec<NodeNo> = kept.iter().map(|m| m.seat).collect();
    seats.sort();
    let mut present = map.voters.clone();
    present.sort();
    (seats != present).then_some(MapChange::Voters(seats))
}

/// Gives each free seat to the first of the `others` whose zone has the fewest seats.
fn fill_seats<'a>(seated: &mut Vec<&'a Member>, others: &mut Vec<&'a Member>, seats: usize) {
    while seated.len() < seats
        && let Some(at) = (0..others.len()).min_by_key(|&at| seats_beside(seated, others[at]))
    {
        seated.push(others.remove(at));
    }
}

/// The seats of a member's zone.
fn seats_beside(seated: &[&Member], member: &Member) -> usize {
    seated.iter().filter(|other| other.about.zone == member.about.zone).count()
}

/// Whether one zone gets most of so many seats, however these members share them.
fn has_deciding_zone(members: &[&Member], seats: usize) -> bool {
    let mut seated = Vec::new();
    fill_seats(&mut seated, &mut members.to_vec(), seats);
    seated.iter().any(|member| 2 * seats_beside(&seated, member) > seated.len())
}
