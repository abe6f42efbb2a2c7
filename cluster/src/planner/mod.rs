//! The planner: decides how the map should change next.
//!
//! A pure function of the map and of the state of the nodes. The leader runs it (the lowest live voter). It
//! proposes one change at a time, and plans again when the map has it. Correctness does not depend on the leader:
//! two nodes that plan at once propose steps for the same shard epochs, and the map applies each step only once.
//!
//! ```text
//!   voters ─▶ nodes that leave ─▶ nodes that are lost ─▶ steps of shards, at most 1024 in one change:
//!                                      stages that can be left   (filled, read new, finish, abort)
//!                                      orderers that are down    (or whose clock is wrong: the next copy orders)
//!                                      exchanges of copies       (planner::assign); of good ones at most 64 at once
//!                                      copies of stopping nodes  (to another node, or the set gets smaller)
//!                                      orderers spread evenly    (when nothing else is to do)
//! ```
//!
//! Under the replicated log the orderer is the shard's primary (`primaries`), and the sizes of quorums are majorities
//! (`Map::sources`).
//!
//! Promises:
//! - A stage is left only when enough replicas have adopted it (`docs/internals/protocols/moves.md` has the reasons).
//!   Adoption is only read from [`PlannerView::adopted`] and from the map itself: if a node runs again under a new
//!   number, its former incarnation has surely ended and answers nobody.
//! - A stopping node may go as soon as its copies and its vote can be spared. If it never returns, nodes that can take
//!   its copies do so before; the same goes for copies that are being filled. It waits for that for seconds only.
//! - A node is given up only if the node itself seems to have failed, not the network or a zone. It takes much
//!   longer if a shard could not be completed any more without its copy ([`MERCY`]).
//!   `docs/internals/protocols/leaving.md` has the rules, and why they are safe.
//! - Data is given up only when no complete copy is left anywhere. All other cases wait for an operator.
//! - A cluster on disk waits for its nodes, which return with their data. It gives one up late, and only if no shard
//!   needs it and other nodes can take its copies.
//! - If the view stays the same, the planner comes to rest.
//!
//! Not here: agreeing on a change (the register), finding out which nodes are alive (membership), filling a
//! replica.

pub mod assign;
mod cores;
mod primaries;
pub mod rendezvous;
mod shares;
mod spread;
mod stopping;
#[cfg(test)]
mod tests;
mod voters;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use self::assign::{Exchange, assign};
pub(crate) use self::primaries::PrimaryCounts;
use self::primaries::{Primaries, can_promote};
use self::spread::spread_orderers;
use self::stopping::{Departures, Farewells, drained, is_completing, is_there, needs, spared};
use self::voters::voters;
use crate::health::Hindrance;
use crate::ids::NodeNo;
use crate::map::{Map, MapChange, Member, Placement, Replica, ShardStep, Stage, Standing, Transition};

/// Most steps in one change.
pub const MAX_STEPS: usize = 1024;

/// Factor for [`PlannerSettings::replace_after_ms`] before an incarnation is given up whose copy is needed to fill
/// another one. If it is only paused, waiting for it pays. If its node restarts, nobody has to wait.
pub const MERCY: Millis = 10;
/// Part of [`PlannerSettings::replace_after_ms`], as a divisor, after which an incarnation without complete copies is
/// given up: nothing is lost with it.
const SOON: Millis = 6;
/// A node counts as cut off when most voters have not answered it for this long, whatever gossip says. Where one answer
/// is enough for a read, no node with a copy is given up sooner.
pub const LEASE_MS: Millis = 10_000;

/// Time between two changes while moves go on as planned. Each change costs every node a new map and syncs of its disk.
const BETWEEN_STEPS_MS: Millis = 500;

/// Limits for the planner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannerSettings {
    /// A node that was down for this long is given up. Its memory is lost in any case: it restarts empty.
    pub replace_after_ms: Millis,
    /// Most shards that move at once while their copies are there.
    pub moves_at_once: usize,
    /// A node is slow if it is waited for so much longer than the others, and three times as long. With 0 none is.
    pub slow_after_ms: Millis,
}

impl Default for PlannerSettings {
    fn default() -> PlannerSettings {
        PlannerSettings { replace_after_ms: 30_000, moves_at_once: 64, slow_after_ms: 50 }
    }
}

/// What the leader knows about the other nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlannerView {
    /// Reachable incarnations, including this node's own.
    pub alive: BTreeSet<NodeNo>,
    /// The map epoch that every core of an incarnation has adopted.
    pub adopted: BTreeMap<NodeNo, u64>,
    /// Entries of shard, shard epoch and node: the node has all data that it needs to count at that epoch.
    pub filled: BTreeSet<(u16, u64, NodeNo)>,
    /// When an incarnation has last said how it is. Others count as heard.
    pub heard: BTreeMap<NodeNo, Millis>,
    /// Since when an incarnation is unreachable.
    pub down_since: BTreeMap<NodeNo, Millis>,
    /// Incarnations whose nodes are stopping, and whether each will return.
    pub leaving: BTreeMap<NodeNo, bool>,
    /// Incarnations on disk whose nodes are stopping. They keep their copies and votes, and give up only their
    /// primaries.
    pub restarting: BTreeSet<NodeNo>,
    /// Stopping incarnations that may have requests of clients under way, and will end them when they are relieved.
    pub answering: BTreeSet<NodeNo>,
    /// Incarnations that were admitted only a moment ago.
    pub fresh: BTreeSet<NodeNo>,
    /// Incarnations whose clock is wrong: they order nothing if another one can.
    pub quarantined: BTreeSet<NodeNo>,
    /// Incarnations that have no room for further shards.
    pub full: BTreeSet<NodeNo>,
    /// Incarnations with a copy that is complete in the map, but has fallen so far behind its log that it is in a full
    /// sync.
    pub syncing: BTreeSet<NodeNo>,
    /// Incarnations that are slow or have broken links, or were so lately.
    pub hindered: BTreeMap<NodeNo, Hindrance>,
    /// New voters did not answer lately, so the voters stay as they are for a while.
    pub voters_silent: bool,
    /// This node cannot reach a majority, so its view of the others is useless.
    pub isolated: bool,
}

impl PlannerView {
    fn has_adopted(&self, node: NodeNo, epoch: u64) -> bool {
        self.adopted.get(&node).is_some_and(|&adopted| adopted >= epoch)
    }

    /// Whether an incarnation is alive and will stay.
    fn stays(&self, node: NodeNo) -> bool {
        self.alive.contains(&node) && !self.leaving.contains_key(&node)
    }

    /// Whether both incarnations are stopping and never return. Each waits then while the other hands over a shard that
    /// they share: a node that will return is not held up by moves.
    fn go_for_good(&self, nodes: [Option<NodeNo>; 2]) -> bool {
        nodes.iter().all(|node| node.and_then(|no| self.leaving.get(&no)) == Some(&false))
    }

    /// Whether an incarnation can order conditional commands.
    fn can_order(&self, node: NodeNo) -> bool {
        self.stays(node) && !self.quarantined.contains(&node) && !self.restarting.contains(&node)
    }

    /// Whether a primary on this incarnation can end its open work before another one is named.
    pub(crate) fn can_hand_over(&self, map: &Map, node: NodeNo) -> bool {
        stopping::is_there(map, self, node) && self.hindered.get(&node) < Some(&Hindrance::BrokenLink)
    }

    /// Whether an incarnation on disk has no room, so that its disk may be full or hang.
    pub(crate) fn may_have_bad_disk(&self, map: &Map, node: NodeNo) -> bool {
        map.is_on_disk() && self.full.contains(&node)
    }
}

#[derive(Debug, Default)]
pub struct Planner {
    settings: PlannerSettings,
    /// Planned exchanges that have not begun, most urgent first.
    exchanges: VecDeque<Exchange>,
    /// The members for which they were planned, and whether each was alive. If this changes, plan again.
    found_for: Vec<(NodeNo, Standing, bool)>,
    /// The map epoch at which they were planned.
    found_at: u64,
    /// When it has last proposed steps.
    stepped_at: Option<Millis>,
    departures: Departures,
    farewells: Farewells,
    primaries: Primaries,
    /// The incarnation that would have left with the last plan, but is still [answering](PlannerView::answering).
    next_to_leave: Option<NodeNo>,
    deadline: Option<Millis>,
}

impl Planner {
    /// A planner without any state.
    pub fn new(settings: PlannerSettings) -> Planner {
        Planner { settings, ..Planner::default() }
    }

    /// Sets the shards whose primaries go to different nodes, as far as their copies allow.
    pub(crate) fn set_busy_shards(&mut self, shards: BTreeSet<ShardId>) {
        self.primaries.busy = shards;
    }

    /// The next change to propose. Call it when the map or the view has changed, and at
    /// [`Planner::next_deadline`].
    pub fn plan(&mut self, now: Millis, map: &Map, view: &PlannerView) -> Option<MapChange> {
        self.deadline = if map.has_log() { self.primaries.look(now, map, view) } else { None };
        let relieved = self.next_to_leave.take();
        if view.isolated {
            return None;
        }
        let spared = self.spared(now, map, view);
        let release = |incarnation: NodeNo| MapChange::Leave { incarnation, returns: view.leaving[&incarnation] };
        Some(view)
            .filter(|view| !view.voters_silent)
            .and_then(|view| voters(now, map, view, &spared))
            .or_else(|| {
                let free = spared.iter().copied().filter(|&no| decides_without(map, view, no));
                self.next_to_leave = free.min_by_key(|no| (view.answering.contains(no), relieved != Some(*no)));
                self.next_to_leave.take_if(|no| !view.answering.contains(no)).map(release)
            })
            .or_else(|| {
                self.lose(now, map, view).map(|incarnation| MapChange::GiveUp { incarnation, epoch: map.epoch })
            })
            .or_else(|| Some(self.steps(now, map, view)).filter(|steps| !steps.is_empty()).map(MapChange::Steps))
    }

    /// When a node will have been down for long enough to be given up.
    pub fn next_deadline(&self) -> Option<Millis> {
        self.deadline
    }

    /// The members that need not serve on after the last plan: the next one to leave, and those on disk that lead no
    /// shard which another node could take, and know that.
    pub(crate) fn relieved<'a>(&self, now: Millis, map: &'a Map, view: &PlannerView) -> Vec<&'a Member> {
        let has_successor = |shard| self.primaries.successor(now, map, view, shard, |_| 0).is_some();
        let is_needed = |no| {
            (0..).zip(&map.placements).any(|(shard, placement)| {
                placement.primary == no && has_successor(shard) || !view.has_adopted(no, placement.primary_epoch)
            })
        };
        let on_disk = view.restarting.iter().copied().filter(|no| view.alive.contains(no) && !is_needed(*no));
        on_disk.chain(self.next_to_leave).filter_map(|no| map.member(no)).collect()
    }

    /// Call this while another node plans.
    pub fn on_following(&mut self) {
        self.primaries.forget_terms();
    }

    /// The stopping incarnations that may end as soon as their votes are not needed.
    fn spared(&mut self, now: Millis, map: &Map, view: &PlannerView) -> Vec<NodeNo> {
        if map.has_log() && self.primaries.look_for_loss(now, map, view) {
            // However long a node has waited, there are copies to wait for now.
            self.farewells = Farewells::default();
        }
        self.farewells.look(now, view);
        if view.leaving.is_empty() {
            return Vec::new();
        }
        if self.found_at != map.epoch {
            // A shard has one exchange at a time. When it is done, another stopping node may need the next.
            self.found_for.clear();
        }
        self.find_exchanges(map, view);
        let exchanges = &self.exchanges;
        let hands_over = |no: NodeNo| {
            let shares = |e: &&Exchange| map.placements[usize::from(e.shard)].names(no);
            let takes_over = |e: &&Exchange| {
                e.joining.is_some() && view.go_for_good([e.leaving, Some(no)])
                    || regrows(map, &map.placements[usize::from(e.shard)], e.joining)
            };
            exchanges.iter().filter(takes_over).filter(shares).any(|e| matches!(begin(map, view, e), Begin::Now(_)))
        };
        let waiting: BTreeMap<NodeNo, Millis> = view
            .leaving
            .keys()
            .filter_map(|&no| Some((no, self.farewells.patience(now, no)?)))
            .filter_map(|(no, patience)| {
                match hands_over(no) || map.placements.iter().any(|p| is_completing(map, view, p, no)) {
                    true => Some((no, patience)),
                    false => Some((no, self.primaries.has_answered_until(map, view, no)?.min(patience))),
                }
            })
            .collect();
        self.deadline = waiting.values().copied().chain(self.deadline).min();
        let farewells = &self.farewells;
        let has_successor = |shard: u16, placement: &Placement| match map.has_log() {
            true => self.primaries.successor(now, map, view, shard, |_| 0).is_some(),
            false => {
                let takes_over = |r: &Replica| Some(r.node) != placement.orderer() && view.can_order(r.node);
                placement.read_set().iter().any(|r| !r.filling && takes_over(r))
            }
        };
        spared(map, view, has_successor, |no| {
            waiting.contains_key(&no) || !farewells.others_were_heard(now, map, view, no)
        })
    }

    /// Finds an incarnation to give up.
    fn lose(&mut self, now: Millis, map: &Map, view: &PlannerView) -> Option<NodeNo> {
        let there = map.present().filter(|m| m.standing == Standing::Up && view.alive.contains(&m.no)).count();
        if map.is_on_disk() && !(map.repairs_disks() && there >= usize::from(map.quorums.n)) {
            return None;
        }
        let holders = map.holders();
        let is_down = |m: &&Member| !view.alive.contains(&m.no) && view.down_since.contains_key(&m.no);
        // Incarnations without complete copies are not needed.
        let present: Vec<&Member> = map.present().filter(|m| holders.contains(&m.no)).collect();
        let down: Vec<&Member> = present.iter().copied().filter(is_down).collect();
        let few = if present.len() == 3 { down.len() <= 1 } else { 3 * down.len() < present.len() };
        let zones: BTreeSet<&str> = map.present().map(|m| m.about.zone.as_str()).collect();
        let is_zone_down = |zone: &str| {
            let of_zone = |m: &&&Member| m.about.zone == zone;
            let there = present.iter().filter(of_zone).count();
            zones.len() >= 2 && there >= 2 && down.iter().filter(of_zone).count() == there
        };
        let has_room = has_room(map, view);
        let mut over = None;
        for member in map.members.iter().filter(|m| m.standing != Standing::Lost).filter(is_down) {
            let replace_after = self.settings.replace_after_ms;
            let is_away = member.standing == Standing::Away;
            let patience = match () {
                () if map.is_on_disk() => {
                    let is_spare = map.needing(member.no, |other| view.alive.contains(&other)) == 0;
                    match is_spare && has_room && !is_zone_down(&member.about.zone) {
                        true => replace_after.saturating_mul(MERCY),
                        false => continue,
                    }
                }
                () if !is_away && !holders.contains(&member.no) => replace_after / SOON,
                () if is_zone_down(&member.about.zone) => continue,
                // Another node that is down may be the dead one, and this one only cut off.
                () if !is_away && map.needing(member.no, |other| view.alive.contains(&other)) > 0 => match few {
                    true => replace_after.saturating_mul(MERCY),
                    false => continue,
                },
                () if has_room => replace_after,
                () => continue,
            };
            // It may only be cut off, and answer reads alone until its lease is over.
            let has_copy = |p: &Placement| p.replicas.iter().any(|r| r.node == member.no && !r.filling);
            let may_answer = map.reads_alone() && !is_away && map.placements.iter().any(has_copy);
            let patience = if may_answer { patience.max(LEASE_MS + LEASE_MS / 5) } else { patience };
            let due = view.down_since[&member.no].saturating_add(patience);
            if due > now {
                self.deadline = Some(self.deadline.map_or(due, |at| at.min(due)));
            } else {
                over = over.or(Some(member.no));
            }
        }
        over
    }

    fn steps(&mut self, now: Millis, map: &Map, view: &PlannerView) -> Vec<ShardStep> {
        let mut steps: BTreeMap<u16, Transition> = BTreeMap::new();
        let mut counts = PrimaryCounts::of(map);
        for (shard, placement) in (0..).zip(&map.placements) {
            let step = match leave_stage(map, view, shard, placement) {
                step if !map.has_log() => step.or_else(|| replace_orderer(view, placement)),
                // A move goes on only when its primary has handed over.
                step @ (None | Some(Transition::ReadNew | Transition::Finish)) => {
                    let successor = self.primaries.successor(now, map, view, shard, |no| counts.load(map, no));
                    successor.inspect(|&no| counts.add(no)).map(|node| Transition::First { node }).or(step)
                }
                step => step,
            };
            if let Some(transition) = step.filter(|_| steps.len() < MAX_STEPS) {
                steps.insert(shard, transition);
            }
        }
        self.begin_exchanges(map, view, &mut steps);
        if let Some(due) = self.departures.plan(now, map, view, &mut steps) {
            self.deadline = Some(self.deadline.map_or(due, |at| at.min(due)));
        }
        let is_moving = map.placements.iter().any(|p| p.stage != Stage::Normal);
        if steps.is_empty() && !is_moving {
            match map.has_log() {
                true => self.primaries.spread(now, map, view, &mut steps),
                false => spread_orderers(map, view, &mut steps),
            }
        }
        let next = self.stepped_at.map(|at| at + BETWEEN_STEPS_MS).filter(|next| *next > now);
        if let Some(next) = next.filter(|_| can_wait(map, view, &steps)) {
            self.deadline = Some(self.deadline.map_or(next, |at| at.min(next)));
            return Vec::new();
        }
        if !steps.is_empty() {
            self.stepped_at = Some(now);
        }
        let step =
            |(shard, transition)| ShardStep { shard, epoch: map.placements[usize::from(shard)].epoch, transition };
        let steps: Vec<ShardStep> = steps.into_iter().map(step).collect();
        self.primaries.on_planned(map, &steps);
        steps
    }

    fn begin_exchanges(&mut self, map: &Map, view: &PlannerView, steps: &mut BTreeMap<u16, Transition>) {
        self.find_exchanges(map, view);
        if self.begin_found(map, view, steps) || self.found_at == map.epoch {
            return;
        }
        self.found_for.clear();
        self.find_exchanges(map, view);
        self.begin_found(map, view, steps);
    }

    /// Plans the exchanges, unless that was done for the same members.
    fn find_exchanges(&mut self, map: &Map, view: &PlannerView) {
        let members: Vec<_> = map.members.iter().map(|m| (m.no, m.standing, view.stays(m.no))).collect();
        if self.found_for == members {
            return;
        }
        let staying = view.alive.iter().copied().filter(|no| view.stays(*no)).collect();
        self.exchanges = assign(&drained(map, view), &staying).into();
        // A set gets smaller only when the node has gone: another one may come in its place.
        let is_up = |no: NodeNo| map.member(no).is_some_and(|m| m.standing == Standing::Up);
        let has_too_many = |e: &Exchange| map.placements[usize::from(e.shard)].replicas.len() > map.quorums.n.into();
        let shrinks = |e: &Exchange| e.joining.is_none() && e.leaving.is_some_and(is_up) && !has_too_many(e);
        self.exchanges.retain(|exchange| !shrinks(exchange));
        (self.found_for, self.found_at) = (members, map.epoch);
    }

    /// Begins planned exchanges, up to the limit of simultaneous moves. False if there is nothing to begin.
    fn begin_found(&mut self, map: &Map, view: &PlannerView, steps: &mut BTreeMap<u16, Transition>) -> bool {
        let mut moving = map.placements.iter().filter(|p| p.stage != Stage::Normal).count();
        let before = steps.len();
        let mut rest = VecDeque::new();
        while let Some(exchange) = self.exchanges.pop_front() {
            // A missing copy is replaced at once, like a lost one.
            let can_wait = !exchange.is_over && exchange.leaving.is_some_and(|no| view.alive.contains(&no));
            let full = steps.len() >= MAX_STEPS || can_wait && moving >= self.settings.moves_at_once;
            if full || steps.contains_key(&exchange.shard) {
                rest.push_back(exchange);
                continue;
            }
            match begin(map, view, &exchange) {
                Begin::Now(transition) => {
                    steps.insert(exchange.shard, transition);
                    moving += usize::from(!exchange.is_over);
                    // Kept until the map has it, because the change may fail.
                    rest.push_back(exchange);
                }
                Begin::Later => rest.push_back(exchange),
                Begin::Never => {}
            }
        }
        self.exchanges = rest;
        steps.len() > before
    }
}

/// Whether steps are better taken together with the next ones: all nodes are well, the steps only advance moves, and
/// other shards are still being filled.
fn can_wait(map: &Map, view: &PlannerView, steps: &BTreeMap<u16, Transition>) -> bool {
    let advances =
        |step: &Transition| matches!(step, Transition::Begin { .. } | Transition::ReadNew | Transition::Finish);
    let is_filling =
        |(shard, placement): (u16, &Placement)| placement.stage == Stage::WriteBoth && !steps.contains_key(&shard);
    !steps.is_empty()
        && steps.values().all(advances)
        && map.members.iter().all(|member| member.standing == Standing::Lost || view.stays(member.no))
        && (0..).zip(&map.placements).any(is_filling)
}

/// Whether a planned exchange still makes sense.
enum Begin {
    Now(Transition),
    /// It waits for nodes to return.
    Later,
    /// It is done, or the map has changed.
    Never,
}

fn begin(map: &Map, view: &PlannerView, exchange: &Exchange) -> Begin {
    let Exchange { shard, leaving, joining, is_over } = *exchange;
    let placement = &map.placements[usize::from(shard)];
    let holds = |no| placement.replicas.iter().any(|r| r.node == no);
    if placement.stage != Stage::Normal || joining.is_some_and(holds) || leaving.is_some_and(|no| !holds(no)) {
        return Begin::Never;
    }
    if joining.is_some_and(|no| is_lost(map, no)) {
        return Begin::Never;
    }
    if is_over {
        return match (leaving, joining) {
            (Some(old), Some(new)) => Begin::Now(Transition::Replace { old, new }),
            _ => Begin::Never,
        };
    }
    let copies = placement.replicas.len();
    if placement.replicas.iter().any(|r| r.filling || is_lost(map, r.node)) {
        return Begin::Never;
    }
    if leaving.is_none() && copies >= usize::from(map.quorums.n) {
        return Begin::Never;
    }
    let new_set = placement.replicas.iter().map(|r| r.node).filter(|&no| Some(no) != leaving).chain(joining);
    if would_block(map, view, joining, leaving) || cannot_commit(map, new_set, |no| is_there(map, view, no)) {
        return Begin::Later;
    }
    let regrows = regrows(map, placement, joining);
    let is_fresh = |no: NodeNo| view.fresh.contains(&no) && !regrows;
    if leaving.is_none() && joining.is_some_and(is_fresh) && !placement.replicas.iter().all(|r| is_fresh(r.node)) {
        // The larger set may need the copy of the node that has just joined. It may have replaced one whose loss nobody
        // has noticed yet, and may be gone as quickly.
        return Begin::Later;
    }
    let alive = placement.replicas.iter().filter(|r| view.alive.contains(&r.node)).count();
    let is_held_up =
        |no| Some(no) != leaving && view.leaving.contains_key(&no) && !view.go_for_good([leaving, Some(no)]);
    if !regrows && placement.replicas.iter().any(|r| is_held_up(r.node)) {
        return Begin::Later;
    }
    if joining.is_none() {
        if copies < 2 {
            return Begin::Never;
        }
        if alive < copies {
            return Begin::Later;
        }
    } else if alive < map.sources(copies) {
        return Begin::Later;
    } else if leaving.is_some_and(|no| view.stays(no)) && (alive < copies || joining.is_some_and(is_fresh)) {
        // Do not give up a good copy while another one is missing. A node that joined a moment ago may have
        // replaced one whose loss nobody has noticed yet.
        return Begin::Later;
    }
    Begin::Now(Transition::Begin { joining, leaving })
}

/// Whether a node that has restarted joins a set that got smaller when it stopped, and serves without it. That is like
/// filling a copy: it begins at once, and stopping nodes wait for it. It may take the place of one of them.
fn regrows(map: &Map, placement: &Placement, joining: Option<NodeNo>) -> bool {
    let has_returned = joining.and_then(|no| map.member(no)).is_some_and(|m| m.seat != m.no);
    has_returned && (3..usize::from(map.quorums.n)).contains(&placement.replicas.len())
}

/// Whether the only copy of a shard would move to a node without room. Its keys need both nodes until the move ends.
fn would_block(map: &Map, view: &PlannerView, joining: Option<NodeNo>, leaving: Option<NodeNo>) -> bool {
    map.quorums.n == 1 && joining.is_some_and(|no| view.full.contains(&no)) && leaving.is_some_and(|no| view.stays(no))
}

/// Whether the log could commit nothing in a set, because `counts` accepts no majority of it.
fn cannot_commit(map: &Map, set: impl Iterator<Item = NodeNo> + Clone, counts: impl Fn(NodeNo) -> bool) -> bool {
    map.has_log() && set.clone().filter(|&no| counts(no)).count() < map.to_commit(set.count())
}

fn is_lost(map: &Map, no: NodeNo) -> bool {
    map.member(no).is_none_or(Member::is_over)
}

/// Whether the reachable voters can change the map without this incarnation.
fn decides_without(map: &Map, view: &PlannerView, incarnation: NodeNo) -> bool {
    map.is_majority(|no| no != incarnation && view.alive.contains(&no))
}

/// Whether the reachable nodes can take over all copies without any of them holding one and a half times as much as
/// the fullest holds now. If not, waiting for the missing nodes is better than filling the memory of the others.
fn has_room(map: &Map, view: &PlannerView) -> bool {
    let mut held: BTreeMap<NodeNo, usize> = BTreeMap::new();
    let is_open = |no: NodeNo| view.alive.contains(&no) && !is_lost(map, no);
    for no in map.placements.iter().flat_map(Placement::written).filter(|no| is_open(*no)) {
        *held.entry(no).or_default() += 1;
    }
    let there = map.present().filter(|m| m.standing == Standing::Up && is_open(m.no)).count();
    let copies = there.min(usize::from(map.quorums.n)) * map.placements.len();
    2 * copies < 3 * there * held.into_values().max().unwrap_or(0)
}

/// Whether an incarnation has certainly ended, and was not only given up: its node runs again as another incarnation,
/// or another node has its address.
fn is_dead(map: &Map, no: NodeNo) -> bool {
    let is_followed = |m: &Member| map.members.iter().any(|other| map.succeeds(other, m));
    map.member(no).is_some_and(|m| m.standing == Standing::Lost && is_followed(m))
}

/// Whether nobody can read this set with an epoch before `epoch`. Where one answer is enough for a read, a node that is
/// cut off refuses it. So nobody waits for an incarnation that was given up. Under the log other reads need the
/// primary's word.
fn is_unread(map: &Map, view: &PlannerView, set: &[Replica], epoch: u64) -> bool {
    let r = map.to_read(set.len());
    let is_mute = |no| is_silent(map, view, no, epoch) || (r == 1 || map.has_log()) && is_lost(map, no);
    set.iter().filter(|replica| !is_mute(replica.node)).count() < r
}

/// Whether an incarnation no longer answers with any epoch before `epoch`.
fn is_silent(map: &Map, view: &PlannerView, no: NodeNo, epoch: u64) -> bool {
    view.has_adopted(no, epoch) || is_dead(map, no)
}

/// Whether a filled replica may count. Its former incarnation may still run, given up without knowing it. Together with
/// the replicas that have not adopted this epoch, it must not form a quorum for reads. The sources of a fill have
/// adopted the epoch, which is enough if `w` and `r` are majorities. A smaller `r` needs more of them.
fn may_count(map: &Map, view: &PlannerView, placement: &Placement) -> bool {
    let serving = || placement.replicas.iter().filter(|r| !r.filling && !is_lost(map, r.node));
    let adopted = serving().filter(|r| view.has_adopted(r.node, placement.epoch)).count();
    adopted >= map.blocks_reads(placement.replicas.len()).min(serving().count())
}

/// The transition out of a shard's current stage, if it is possible now.
fn leave_stage(map: &Map, view: &PlannerView, shard: u16, placement: &Placement) -> Option<Transition> {
    let copies = placement.replicas.len();
    let has_filled = |node| view.filled.contains(&(shard, placement.epoch, node));
    let old = || placement.replicas.iter().filter(|r| !r.filling).map(|r| r.node);
    match placement.stage {
        Stage::Normal => {
            let filling = || placement.replicas.iter().filter(|r| r.filling).map(|r| r.node);
            if let Some(node) = filling().find(|&node| has_filled(node) && !is_lost(map, node))
                && may_count(map, view, placement)
            {
                return Some(Transition::Filled { node });
            }
            let nobody_serves = filling().count() == copies && !map.is_on_disk();
            (nobody_serves && filling().any(|node| view.alive.contains(&node) && !is_lost(map, node)))
                .then_some(Transition::AcceptLoss)
        }
        Stage::WriteBoth => {
            let sources = map.sources(copies);
            // Whoever stays in a set that gets smaller has everything afterwards.
            let stay = || placement.new_set().into_iter().map(|r| r.node).filter(|&no| !is_lost(map, no));
            let is_up = |no| view.alive.contains(&no) && map.member(no).is_some_and(|m| m.standing == Standing::Up);
            // Abort if a node that must be filled is down, because writes would wait for nothing, or if it can never
            // be filled completely. A node that is stopping waits for a copy to join only if it must.
            let is_to_stop = |no| {
                let waits = placement.leaving == Some(no)
                    || view.go_for_good([placement.leaving, Some(no)])
                    || regrows(map, placement, placement.joining);
                view.leaving.contains_key(&no) && !waits && !needs(map, view, placement, no)
            };
            let is_in_vain = match placement.joining {
                Some(joining) => !is_up(joining) || old().any(is_to_stop),
                None => stay().next().is_none() || stay().any(|no| !view.alive.contains(&no)),
            };
            let blocks = would_block(map, view, placement.joining, placement.leaving)
                || cannot_commit(map, placement.new_set().iter().map(|r| r.node), |no| is_there(map, view, no));
            if is_in_vain || blocks || old().filter(|&node| !is_lost(map, node)).count() < sources {
                return Some(Transition::Abort);
            }
            let adopted = old().filter(|&node| view.has_adopted(node, placement.epoch)).count();
            let is_complete = match placement.joining {
                Some(node) => has_filled(node) && view.has_adopted(node, placement.epoch),
                None => stay().all(has_filled),
            };
            (adopted >= sources && is_complete).then_some(Transition::ReadNew)
        }
        Stage::ReadNew if map.has_log() => end_logged_move(map, view, shard, placement),
        Stage::ReadNew => match placement.joining {
            // No good copy is dropped for one on a node that may just have died.
            Some(joining) if view.alive.contains(&joining) && !view.has_adopted(joining, placement.epoch) => None,
            // If too many of the old set are lost, the joining node may have the only copy of a write.
            Some(joining)
                if !view.alive.contains(&joining)
                    && placement.leaving.is_none_or(|no| view.alive.contains(&no))
                    && old().filter(|&node| !is_lost(map, node)).count() >= map.sources(copies) =>
            {
                Some(Transition::Abort)
            }
            _ => is_unread(map, view, &placement.replicas, placement.epoch).then_some(Transition::Finish),
        },
    }
}

/// The way out of [`Stage::ReadNew`] under the log. Every commit has needed the old set, so turning back is safe.
fn end_logged_move(map: &Map, view: &PlannerView, shard: u16, placement: &Placement) -> Option<Transition> {
    let new_set = placement.new_set();
    let new = || new_set.iter().map(|r| r.node);
    let (is_there, is_left) = (|no| is_there(map, view, no), |no| !is_lost(map, no));
    let has_joiner = placement.joining.is_none_or(is_there);
    if (!has_joiner || cannot_commit(map, new(), is_there)) && can_promote(map, view, placement) {
        return Some(Transition::Abort);
    }
    // No good copy is dropped for one on a node that may just have died.
    let is_ready = has_joiner && placement.joining.is_none_or(|no| view.has_adopted(no, placement.epoch));
    let is_on_new_set = view.filled.contains(&(shard, placement.epoch, placement.primary));
    if is_ready && is_on_new_set && is_unread(map, view, &placement.replicas, placement.epoch) {
        return Some(Transition::Finish);
    }
    if placement.joining.is_some() && !placement.replicas.iter().any(|r| is_left(r.node)) {
        // The joining node has the only copy, which may lack the last writes.
        return is_ready.then_some(Transition::AcceptLoss);
    }
    // The report can never come. At rest, the slots of ended incarnations can be given away.
    cannot_commit(map, new(), is_left).then_some(Transition::Abort)
}

/// Replaces the node that orders conditional commands by another readable one, if it is down, is not complete, or
/// has a wrong clock.
fn replace_orderer(view: &PlannerView, placement: &Placement) -> Option<Transition> {
    let is_good = |node| view.can_order(node) && placement.is_readable(node);
    // A node that is stopping is better than none.
    let is_there =
        |node| view.alive.contains(&node) && placement.is_readable(node) && !view.quarantined.contains(&node);
    let orderer = placement.orderer();
    if orderer.is_some_and(is_good) {
        return None;
    }
    // A joining node takes the position of the leaving one, so only nodes of the old set can be named.
    let find = |can: &dyn Fn(NodeNo) -> bool| placement.replicas.iter().map(|r| r.node).find(|&node| can(node));
    let node = find(&is_good).or_else(|| if orderer.is_some_and(is_there) { None } else { find(&is_there) })?;
    Some(Transition::First { node })
}
