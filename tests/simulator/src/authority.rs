//! Decides on the map in a simulated cluster, with the real planner, and with a single holder of the map instead
//! of the register.
//!
//! Nodes are never asked. They report what they have adopted and filled, and the reports are delayed. So the
//! planner's view is old, and differs from that of each node. A world only uses [`MapSource`], so that real
//! control machines can take its place.

use std::collections::BTreeMap;
use std::sync::Arc;

use gridkv_engine::Millis;

use gridkv_cluster::ids::{NodeId, NodeNo};
use gridkv_cluster::map::{Candidate, Map, MapChange, MapRefusal, Stage};
use gridkv_cluster::planner::{Planner, PlannerSettings, PlannerView};
use gridkv_cluster::planted::{Bug, Planted};

/// The interface between a world and whatever decides on its map.
pub trait MapSource {
    /// The newest map.
    fn map(&self) -> &Arc<Map>;
    /// Requests a change of the map. A refused change has no effect.
    ///
    /// # Errors
    /// As [`Map::apply`].
    fn ask(&mut self, change: &MapChange) -> Result<(), MapRefusal>;
    /// Every core of an incarnation has adopted the map of that epoch.
    fn on_adopted(&mut self, node: NodeNo, epoch: u64);
    /// An incarnation has all data of a shard that it needs at that epoch.
    fn on_filled(&mut self, shard: u16, epoch: u64, node: NodeNo);
    /// A node is reachable as that incarnation, or is no longer reachable.
    fn on_seen(&mut self, now: Millis, node: NodeId, incarnation: Option<NodeNo>);
    /// Whether it considers an incarnation reachable.
    fn sees(&self, node: NodeNo) -> bool;
    /// Plans the next change. Returns whether the map has changed.
    fn think(&mut self, now: Millis) -> bool;
}

#[derive(Debug)]
pub struct Authority {
    map: Arc<Map>,
    planner: Planner,
    view: PlannerView,
    seen: BTreeMap<NodeId, NodeNo>,
    planted: Planted,
    /// Number of applied changes.
    pub changes: u64,
}

impl Authority {
    /// An authority that starts with this map.
    pub fn new(map: Map, settings: PlannerSettings, planted: Planted) -> Authority {
        let view = PlannerView::default();
        let seen = BTreeMap::new();
        Authority { map: Arc::new(map), planner: Planner::new(settings), view, seen, planted, changes: 0 }
    }

    fn refresh(&mut self, now: Millis) {
        let Authority { map, view, seen, .. } = self;
        let is_seen = |no: &NodeNo| seen.values().any(|seen| seen == no);
        view.alive = map.present().map(|m| m.no).filter(is_seen).collect();
        view.down_since.retain(|no, _| map.member(*no).is_some() && !is_seen(no));
        for member in map.present() {
            if !is_seen(&member.no) {
                view.down_since.entry(member.no).or_insert(now);
            }
        }
        view.adopted.retain(|no, _| map.member(*no).is_some());
        view.filled.retain(|(shard, epoch, _)| map.placements[usize::from(*shard)].epoch == *epoch);
        view.isolated = 2 * view.alive.len() <= map.present().count();
    }
}

impl MapSource for Authority {
    fn map(&self) -> &Arc<Map> {
        &self.map
    }

    fn ask(&mut self, change: &MapChange) -> Result<(), MapRefusal> {
        self.map = Arc::new(self.map.apply(change)?);
        self.changes += 1;
        Ok(())
    }

    fn on_adopted(&mut self, node: NodeNo, epoch: u64) {
        let adopted = self.view.adopted.entry(node).or_default();
        *adopted = epoch.max(*adopted);
    }

    fn on_filled(&mut self, shard: u16, epoch: u64, node: NodeNo) {
        self.view.filled.insert((shard, epoch, node));
    }

    fn on_seen(&mut self, now: Millis, node: NodeId, incarnation: Option<NodeNo>) {
        match incarnation {
            Some(no) => drop(self.seen.insert(node, no)),
            None => drop(self.seen.remove(&node)),
        }
        self.refresh(now);
    }

    fn sees(&self, node: NodeNo) -> bool {
        self.seen.values().any(|seen| *seen == node)
    }

    fn think(&mut self, now: Millis) -> bool {
        self.refresh(now);
        if self.planted.has(Bug::HastyMove) {
            // Assume that every node has adopted the map, without any report.
            self.view.adopted = self.map.members.iter().map(|m| (m.no, u64::MAX)).collect();
        }
        let Some(change) = self.planner.plan(now, &self.map, &self.view) else { return false };
        self.ask(&change).is_ok()
    }
}

/// The map of a new world, with its shards distributed over all nodes in turn.
pub fn first_map(candidates: &[Candidate], shards: u16, seed: u64, quorums: gridkv_cluster::quorum::Quorums) -> Map {
    let mut map = Map::create(seed, seed, shards, quorums, candidates[0].clone());
    for candidate in &candidates[1..] {
        map = map.apply(&MapChange::Admit(candidate.clone())).expect("a new node is admitted");
    }
    let nodes = candidates.len();
    let copies = usize::from(quorums.n).min(nodes);
    for (shard, placement) in map.placements.iter_mut().enumerate() {
        let node = |copy| NodeNo(((shard + copy) % nodes) as u16 + 1);
        placement.replicas =
            (0..copies).map(|copy| gridkv_cluster::map::Replica { node: node(copy), filling: false }).collect();
    }
    map.check().expect("the first map keeps the rules");
    map
}

/// Whether every shard is complete, and none is moving.
pub fn is_whole(map: &Map) -> bool {
    let up = map.present().filter(|m| m.standing == gridkv_cluster::map::Standing::Up).count();
    let copies = usize::from(map.quorums.n).min(up);
    map.placements.iter().all(|p| {
        let serve = p.replicas.iter().all(|r| !r.filling && map.present().any(|m| m.no == r.node));
        p.stage == Stage::Normal && serve && p.replicas.len() >= copies
    })
}
