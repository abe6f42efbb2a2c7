//! How many shards each node orders, and how many it should.

use std::collections::BTreeMap;

use super::{PlannerView, assign};
use crate::ids::NodeNo;
use crate::map::{Map, Member, Placement, Replica, Standing, Transition};

/// How many shards a node orders.
#[derive(Clone, Copy)]
pub(super) struct Orders {
    pub(super) has: i64,
    /// The fair number, in 1/1024.
    pub(super) fair: i64,
}

impl Orders {
    /// By how many shards it is more than a tenth above its share; negative if it is that far below.
    pub(super) fn excess(&self) -> i64 {
        self.has - self.has.clamp((self.fair * 9 / 10) >> 10, (self.fair * 11 / 10 + 1023) >> 10)
    }

    pub(super) fn has_too_few(&self) -> bool {
        self.excess() < 0
    }
}

/// The nodes that take part.
#[derive(Clone)]
pub(super) struct OrderTable(pub(super) BTreeMap<NodeNo, Orders>);

impl OrderTable {
    pub(super) fn of(map: &Map, view: &PlannerView, takes: impl Fn(NodeNo) -> bool) -> OrderTable {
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

    pub(super) fn add(&mut self, no: NodeNo, shards: i64) {
        self.0.entry(no).and_modify(|orders| orders.has += shards);
    }

    /// How many shards the nodes have too many or too few.
    pub(super) fn misplaced(&self) -> i64 {
        self.0.values().map(|orders| orders.excess().abs()).sum()
    }

    /// The shards of a node that takes part, in relation to its share.
    pub(super) fn load(&self, no: NodeNo) -> i64 {
        (self.0[&no].has << 30) / self.0[&no].fair
    }

    /// Most shards that one of a node's cores should order, if the node takes part.
    pub(super) fn most_on_core(&self, no: NodeNo, cores: u16) -> Option<i64> {
        let (fair, cores) = (self.0.get(&no)?.fair, i64::from(cores));
        Some(if cores == 1 { i64::MAX } else { ((fair / cores + 1023) >> 10).max((fair * 11 / 10 / cores) >> 10) })
    }

    /// Whether both nodes stay within one shard of their shares if one gives the other a shard.
    pub(super) fn may_pass(&self, from: NodeNo, to: NodeNo) -> bool {
        let (giver, taker) = (self.0[&from], self.0[&to]);
        from == to || giver.has << 10 > giver.fair && taker.has << 10 < taker.fair
    }

    /// Gives a shard to its least loaded replica, if that evens the load and is `wanted` between giver and taker.
    pub(super) fn pass(
        &mut self,
        placement: &Placement,
        wanted: impl Fn(&Orders, &Orders) -> bool,
    ) -> Option<Transition> {
        let orders = &self.0;
        let from = placement.orderer().filter(|first| orders.contains_key(first))?;
        let can = |r: &&Replica| !r.filling && r.node != from && orders.contains_key(&r.node);
        let others = placement.replicas.iter().filter(can).map(|r| r.node);
        let to = others.min_by_key(|&no| self.load(no))?;
        let (giver, taker) = (&orders[&from], &orders[&to]);
        let is_better = (2 * taker.has + 1) * giver.fair < (2 * giver.has - 1) * taker.fair;
        (is_better && wanted(giver, taker)).then(|| {
            self.add(from, -1);
            self.add(to, 1);
            Transition::First { node: to }
        })
    }
}
