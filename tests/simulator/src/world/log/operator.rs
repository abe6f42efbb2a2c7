//! An operator who moves shards and names primaries without a cause, and accepts the losses that block a shard.
//!
//! The planner alone does so only after a fault, and always chooses well. The log must be safe with any choice that
//! the map accepts, also with a primary that is far behind.

use gridkv_cluster::map::{MapChange, Placement, Replica, ShardStep, Stage, Standing, Transition};
use gridkv_engine::hash::ShardId;

use super::LogEvent;
use crate::node::Core;
use crate::world::{MS, What, World};

impl World {
    pub(in crate::world) fn meddle(&mut self) {
        let Some(options) = self.options.log.as_ref().filter(|log| log.meddle_ms > 0 && !self.healed) else { return };
        let (map, r) = (self.newest.clone(), &mut self.random);
        let shards = options.lists.as_ref().map_or(&options.shards, |lists| &lists.shards);
        let (shard, after) = (*r.pick(shards), r.exponential(options.meddle_ms * MS));
        let placement = map.placement(ShardId(shard));
        let holder = r.pick(&placement.replicas).node;
        let is_up = |no| map.member(no).is_some_and(|member| member.standing == Standing::Up);
        let is_whole =
            placement.stage == Stage::Normal && placement.replicas.iter().all(|r| !r.filling && is_up(r.node));
        let others: Vec<_> = map.present().map(|m| m.no).filter(|&no| is_up(no) && !placement.names(no)).collect();
        let transition = match () {
            () if !is_whole || r.chance(if options.meddle_ms < 100 { 900 } else { 400 }) => {
                Transition::First { node: holder }
            }
            () if !others.is_empty() => Transition::Begin { joining: Some(*r.pick(&others)), leaving: Some(holder) },
            () if placement.replicas.len() > 1 && r.chance(300) => {
                Transition::Begin { joining: None, leaving: Some(holder) }
            }
            () => Transition::First { node: holder },
        };
        self.propose(MapChange::Steps(vec![ShardStep { shard, epoch: placement.epoch, transition }]));
        if self.random.chance(200) {
            self.compare_replicas(shard);
        }
        self.push(after, What::Log(LogEvent::Meddle));
    }

    /// Turns the sequence on, in a world that has it. Now and then it turns it off for a moment.
    pub(in crate::world) fn choose_sequence(&mut self) {
        if self.list_options().is_none_or(|options| options.sequenced == 0) || !self.newest.has_log() {
            return;
        }
        let is_wanted = self.healed || self.is_calm() || !self.random.chance(30);
        if is_wanted != self.newest.sequence.is_wanted {
            self.propose(MapChange::Sequence(is_wanted));
        }
    }

    /// `admin accept-loss all`, once the map has stood still for a while. A primary that still serves needs none.
    pub(super) fn accept_losses(&mut self) {
        let map = self.newest.clone();
        if self.time < self.changed_at.max(self.options.seconds * 1000 * MS) + 3_000 * MS {
            return;
        }
        let is_blocked = |placement: &Placement| {
            let is_left = |replica: &&Replica| !replica.filling && map.present().any(|m| m.no == replica.node);
            placement.replicas.iter().filter(is_left).count() < map.sources(placement.replicas.len())
        };
        let blocked = (0..).zip(&map.placements).filter(|(_, placement)| is_blocked(placement));
        let transition = Transition::AcceptLoss;
        let steps: Vec<_> = blocked.map(|(shard, p)| ShardStep { shard, epoch: p.epoch, transition }).collect();
        if !steps.is_empty() {
            self.propose(MapChange::Steps(steps));
        }
    }

    /// `admin repair` of one shard, at any node.
    fn compare_replicas(&mut self, shard: u16) {
        let node = self.random.below(self.nodes.len() as u64) as usize;
        let now = self.nodes[node].now(self.time);
        let Some(core) = self.nodes[node].core_of(shard).filter(|_| self.nodes[node].paused_until <= self.time) else {
            return;
        };
        let Core { shards, store, driver, .. } = &mut self.nodes[node].cores[core];
        if let Some(log) = shards.log_mut().filter(|_| !driver.is_solo) {
            log.check_now(now, store, Some(ShardId(shard)));
            self.drain(node, core);
        }
    }
}
