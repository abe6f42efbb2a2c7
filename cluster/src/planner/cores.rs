//! Spreads the primaries of each node over its cores.
//!
//! A core owns a range of shards, so a primary can only go to the core that has the same shard on another replica. That
//! is a matching. A crowded core passes one of its primaries to a core with room, or to one that can pass another on.
//!
//! Each such chain takes a primary from a crowded core and crowds none, so the steps come to an end. Not here: the
//! shares of the nodes (`shares`), which a chain may use up, but never leaves.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::hash::{ShardCount, ShardId};

use super::shares::OrderTable;
use crate::ids::NodeNo;
use crate::map::Map;

/// Most primaries that move in one chain. Each costs its shard a promotion.
const LONGEST_CHAIN: usize = 4;

/// A node, and one of its cores.
type CoreName = (NodeNo, u16);

struct CoreTable<'a> {
    map: &'a Map,
    shards: ShardCount,
    nodes: &'a mut OrderTable,
    may_move: &'a dyn Fn(u16) -> bool,
    primaries: &'a mut [NodeNo],
    of_cores: BTreeMap<CoreName, Vec<u16>>,
}

/// Changes `primaries`, which has one for each shard, and keeps the table of the nodes up to date.
pub(super) fn spread_over_cores(
    map: &Map,
    nodes: &mut OrderTable,
    may_move: &dyn Fn(u16) -> bool,
    primaries: &mut [NodeNo],
) {
    let Some(shards) = ShardCount::new(primaries.len() as u32) else { return };
    if map.present().all(|member| member.about.cores == 1) {
        return;
    }
    let mut table = CoreTable { map, shards, nodes, may_move, primaries, of_cores: BTreeMap::new() };
    for shard in 0..shards.get() {
        let core = table.core_of(table.primaries[usize::from(shard)], shard);
        table.of_cores.entry(core).or_default().push(shard);
    }
    for core in Vec::from_iter(table.of_cores.keys().copied()) {
        while table.room(core).is_some_and(|room| room < 0) && table.relieve(core) {}
    }
}

impl CoreTable<'_> {
    fn cores(&self, node: NodeNo) -> u16 {
        self.map.member(node).map_or(1, |member| member.about.cores.max(1))
    }

    fn core_of(&self, node: NodeNo, shard: u16) -> CoreName {
        (node, self.shards.core_of(ShardId(shard), self.cores(node)))
    }

    /// How many more primaries a core should take at most. `None` if its node takes no part.
    fn room(&self, core: CoreName) -> Option<i64> {
        Some(self.nodes.most_on_core(core.0, self.cores(core.0))? - self.of_cores.get(&core).map_or(0, Vec::len) as i64)
    }

    /// Takes one primary from a core, by the shortest chain. Returns whether there was one.
    fn relieve(&mut self, crowded: CoreName) -> bool {
        let (mut seen, mut chains) = (BTreeSet::from([crowded]), vec![(crowded, Vec::new())]);
        for _ in 0..LONGEST_CHAIN {
            let mut longer = Vec::new();
            for (core, chain) in &chains {
                for (shard, to) in self.moves_from(*core).filter(|(_, to)| seen.insert(*to)) {
                    longer.push((to, [chain, &[(shard, *core, to)][..]].concat()));
                }
            }
            let can_end = |to: CoreName| self.room(to) > Some(0) && self.nodes.may_pass(crowded.0, to.0);
            let ends = longer.iter().filter(|(to, _)| can_end(*to));
            if let Some((_, chain)) = ends.min_by_key(|(to, _)| self.nodes.load(to.0)) {
                chain.iter().for_each(|&(shard, from, to)| self.pass(shard, from, to));
                return true;
            }
            chains = longer;
        }
        false
    }

    /// Each primary of a core that may move, with each core that could take it.
    fn moves_from(&self, core: CoreName) -> impl Iterator<Item = (u16, CoreName)> {
        let shards = self.of_cores.get(&core).into_iter().flatten().copied().filter(|shard| (self.may_move)(*shard));
        let to_replicas = move |shard: u16| {
            let complete = self.map.placements[usize::from(shard)].replicas.iter().filter(|replica| !replica.filling);
            complete.map(move |replica| (shard, self.core_of(replica.node, shard)))
        };
        shards.flat_map(to_replicas).filter(|(_, to)| self.room(*to).is_some())
    }

    fn pass(&mut self, shard: u16, from: CoreName, to: CoreName) {
        self.of_cores.entry(from).or_default().retain(|other| *other != shard);
        self.of_cores.entry(to).or_default().push(shard);
        self.nodes.add(from.0, -1);
        self.nodes.add(to.0, 1);
        self.primaries[usize::from(shard)] = to.0;
    }
}
