//! Spreads the role of orderer, or primary, over the nodes in proportion to their shares of the copies.
//!
//! Nothing is done unless some node is more than a tenth off. Each step reduces the sum of squares over shares, so the
//! steps come to an end. Not here: replacing an orderer that cannot do its job.
//!
//! A **busy** shard has all keys of a rule of `together`, and may have more work than all others. Such primaries are
//! spread first, among themselves, and never move to even out the rest.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::hash::ShardId;

use super::{MAX_STEPS, PlannerView, assign};
use crate::ids::NodeNo;
use crate::map::{Map, Member, Placement, Replica, Standing, Transition};

/// How many shards a node orders.
struct Orders {
    has: i64,
    /// The fair number, in 1/1024.
    fair: i64,
}

impl Orders {
    fn has_too_many(&self) -> bool {
        self.has << 10 > self.fair * 11 / 10 + 1023
    }

    fn has_too_few(&self) -> bool {
        (self.has + 1) << 10 <= self.fair * 9 / 10
    }
}

/// The nodes that take part.
struct OrderTable(BTreeMap<NodeNo, Orders>);

impl OrderTable {
    fn of(map: &Map, view: &PlannerView, takes: impl Fn(NodeNo) -> bool) -> OrderTable {
        let shares = assign::shares(map);
        let is_open = |m: &Member| m.standing == Standing::Up && view.can_order(m.no) && takes(m.no);
        let open = || map.members.iter().zip(&shares).filter(|(m, share)| is_open(m) && share.ceil > 0);
        let total: usize = open().map(|(_, share)| share.ceil).sum();
        let fair = |ceil: usize| ((map.placements.len() * ceil) << 10).div_ceil(total) as i64;
        let mut table =
            OrderTable(open().map(|(m, share)| (m.no, Orders { has: 0, fair: fair(share.ceil) })).collect());
        map.placements.iter().filter_map(Placement::orderer).for_each(|no| table.add(no, 1));
        table
    }

    fn add(&mut self, no: NodeNo, shards: i64) {
        self.0.entry(no).and_modify(|orders| orders.has += shards);
    }

    /// Gives a shard to its least loaded replica, if that evens the load and is `wanted` between giver and taker.
    fn pass(&mut self, placement: &Placement, wanted: impl Fn(&Orders, &Orders) -> bool) -> Option<Transition> {
        let orders = &self.0;
        let from = placement.orderer().filter(|first| orders.contains_key(first))?;
        let can = |r: &&Replica| !r.filling && r.node != from && orders.contains_key(&r.node);
        let others = placement.replicas.iter().filter(can).map(|r| r.node);
        let to = others.min_by_key(|no| (orders[no].has << 30) / orders[no].fair)?;
        let (giver, taker) = (&orders[&from], &orders[&to]);
        let is_better = (2 * taker.has + 1) * giver.fair < (2 * giver.has - 1) * taker.fair;
        (is_better && wanted(giver, taker)).then(|| {
            self.add(from, -1);
            self.add(to, 1);
            Transition::First { node: to }
        })
    }
}

/// Moves a few orderers of leaderless replication. Leaves out nodes that joined a moment ago: if an orderer fails, its
/// conditional commands are refused until that is noticed.
pub(super) fn spread_orderers(map: &Map, view: &PlannerView, steps: &mut BTreeMap<u16, Transition>) {
    let mut table = OrderTable::of(map, view, |no| !view.fresh.contains(&no));
    let is_wanted = |giver: &Orders, taker: &Orders| giver.has_too_many() || taker.has_too_few();
    let passed = (0..).zip(&map.placements).filter_map(|(shard, p)| Some((shard, table.pass(p, is_wanted)?)));
    steps.extend(passed.take((map.placements.len() / 32).clamp(8, MAX_STEPS)));
}

/// Moves primaries among the nodes that `takes` accepts. A primary does most of its shard's work, and clients feel each
/// change of the map. So one change makes the load as even as it can.
pub(super) fn spread_primaries(
    map: &Map,
    view: &PlannerView,
    busy: &BTreeSet<ShardId>,
    takes: impl Fn(NodeNo) -> bool,
    may_change: impl Fn(&Placement) -> bool,
    steps: &mut BTreeMap<u16, Transition>,
) {
    let mut table = OrderTable::of(map, view, takes);
    let busy_ones = || busy.iter().filter_map(|shard| Some((shard.0, map.placements.get(shard.index())?)));
    let mut of_busy = OrderTable(table.0.keys().map(|no| (*no, Orders { has: 0, fair: 1 })).collect());
    busy_ones().filter_map(|(_, placement)| placement.orderer()).for_each(|no| of_busy.add(no, 1));
    let open = busy_ones().filter(|(_, placement)| may_change(placement));
    steps.extend(open.filter_map(|(shard, p)| Some((shard, of_busy.pass(p, |_, _| true)?))));
    if !steps.is_empty() {
        return;
    }
    // Nodes that take no part keep their primaries. The others share the rest.
    let (has, shards) = (table.0.values().map(|orders| orders.has).sum::<i64>(), map.placements.len());
    table.0.values_mut().for_each(|orders| orders.fair = (orders.fair * has / shards as i64).max(1));
    if !table.0.values().any(|orders| orders.has_too_many() || orders.has_too_few()) {
        return;
    }
    // A core owns a range of shards. Strides of the golden ratio give all cores of a node some of its primaries.
    let stride = (shards * 618 / 1000) | 1;
    let scattered = (0..shards).map(|at| at * stride % shards).map(|shard| (shard as u16, &map.placements[shard]));
    // A node that has no more than its share gives only to one that has too few: else it would have to take again.
    let is_wanted = |giver: &Orders, taker: &Orders| giver.has << 10 > giver.fair || taker.has_too_few();
    let open = scattered.filter(|(shard, placement)| !busy.contains(&ShardId(*shard)) && may_change(placement));
    steps.extend(open.filter_map(|(shard, p)| Some((shard, table.pass(p, is_wanted)?))).take(MAX_STEPS));
}
