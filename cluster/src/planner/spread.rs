//! Spreads the role of orderer, or primary, over the nodes in proportion to their shares of the copies.
//!
//! Nothing is done unless some node is more than a tenth off. Each step reduces the sum of squares over shares, so the
//! steps come to an end. Not here: replacing an orderer that cannot do its job.
//!
//! A **busy** shard has all keys of a rule of `together`, and may have more work than all others. Such primaries are
//! spread first, among themselves, and never move to even out the rest.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::hash::ShardId;

use super::cores::spread_over_cores;
use super::shares::{OrderTable, Orders};
use super::{MAX_STEPS, PlannerView};
use crate::ids::NodeNo;
use crate::map::{Map, Placement, Transition};

/// Moves a few orderers of leaderless replication. Leaves out nodes that joined a moment ago: if an orderer fails, its
/// conditional commands are refused until that is noticed.
pub(super) fn spread_orderers(map: &Map, view: &PlannerView, steps: &mut BTreeMap<u16, Transition>) {
    let mut table = OrderTable::of(map, view, |no| !view.fresh.contains(&no));
    let is_wanted = |giver: &Orders, taker: &Orders| giver.excess() > 0 || taker.has_too_few();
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
    let may_move = |shard: u16| !busy.contains(&ShardId(shard)) && may_change(map.placement(ShardId(shard)));
    let mut primaries = Vec::from_iter(map.placements.iter().map(|placement| placement.primary));
    if table.misplaced() > 0 {
        let (mut evened, mut chosen) = (table.clone(), primaries.clone());
        even_out(map, &mut evened, &may_move, &mut chosen);
        // Steps that help no node would undo those for the cores, again and again.
        if evened.misplaced() < table.misplaced() {
            (table, primaries) = (evened, chosen);
        }
    }
    spread_over_cores(map, &mut table, &may_move, &mut primaries);
    let changed = (0..).zip(primaries).filter(|&(shard, node)| map.placement(ShardId(shard)).primary != node);
    steps.extend(changed.map(|(shard, node)| (shard, Transition::First { node })).take(MAX_STEPS));
}

/// Passes primaries to less loaded nodes, for as long as that evens the load.
fn even_out(map: &Map, table: &mut OrderTable, may_move: &dyn Fn(u16) -> bool, primaries: &mut [NodeNo]) {
    // A core owns a range of shards. Strides of the golden ratio give all cores of a node some of its primaries.
    let (shards, stride) = (primaries.len(), (primaries.len() * 618 / 1000) | 1);
    let mut open = Vec::from_iter((0..shards).map(|at| at * stride % shards).filter(|&shard| may_move(shard as u16)));
    // A node that has no more than its share gives only to one that has too few: else it would have to take again.
    let is_wanted = |giver: &Orders, taker: &Orders| giver.has << 10 > giver.fair || taker.has_too_few();
    loop {
        let before = open.len();
        open.retain(|&shard| {
            let Some(Transition::First { node }) = table.pass(&map.placements[shard], is_wanted) else { return true };
            primaries[shard] = node;
            false
        });
        if open.len() == before {
            return;
        }
    }
}
