//! Faults within a batch, and checks of what the next failover would rely on.
//!
//! A client would notice a hasty step only if a node failed in the same millisecond. So these checks look into the
//! copies:
//!
//! - When a batch is answered, a majority has had all that each piece has written or seen.
//! - When a generation ends after a cut, a majority has had the term that drops the later parts.
//! - The same holds when a shard that was left out takes part again.
//! - Each whole copy knows the last batch of which it has committed a part.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use gridkv_cluster::generation::PieceReplies;
use gridkv_cluster::ids::{LogPosition, NodeNo};
use gridkv_cluster::log::CopyState;
use gridkv_cluster::map::{GenerationStage, Map};
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use super::{CoreOutput, LogEvent};
use crate::history::Rule;
use crate::log::lists::PiecePlace;
use crate::options::{Fault, Kind};
use crate::world::{MS, What, World};

/// Enough for a core to make a snapshot in a hurry.
const SNAPSHOT_TIME: u64 = 100 * MS;

/// What a world knows about its sequence.
#[derive(Debug, Default)]
pub(super) struct SequenceWatch {
    /// The fault that waits for an open batch.
    awaits_batch: Option<usize>,
    /// The fault that waits until the sequencer answers a client of its own node.
    awaits_answer: Option<usize>,
    /// By shard and node: the highest position that has been in its log, and in its journal.
    reached: BTreeMap<(u16, usize), LogPosition>,
    /// By shard: the last batch that a primary has committed, and its commit then.
    committed: BTreeMap<u16, ((u64, u64), LogPosition)>,
    /// The epoch of the newest map that a core has adopted.
    epoch: u64,
    /// The map that has chosen the cut of a generation that has not ended.
    cut: Option<Arc<Map>>,
}

impl World {
    pub(in crate::world) fn await_batch(&mut self, fault: usize) -> bool {
        self.log.sequence.awaits_batch.replace(fault).is_none()
    }

    pub(in crate::world) fn await_answer_of_lead(&mut self, fault: usize) -> bool {
        self.log.sequence.awaits_answer.replace(fault).is_none()
    }

    /// Call it after each input that may have changed the logs of a core.
    pub(super) fn look_at_sequence(&mut self, node: usize, core: usize) {
        let Some(options) = self.list_options().filter(|options| options.sequenced > 0) else { return };
        let Some(log) = self.nodes[node].cores[core].shards.log() else { return };
        let own = options.shards.iter().filter(|shard| log.view().owned.contains(shard));
        let (copies, map) =
            (Vec::from_iter(own.map(|&shard| (shard, log.copy(ShardId(shard))))), log.view().map.clone());
        let has_open_batch = |_: &mut usize| log.is_within_batch() || log.stats().open_batches > 0;
        let awaited = self.log.sequence.awaits_batch.take_if(has_open_batch);
        match awaited.map(|fault| self.options.faults[fault].kind.clone()) {
            Some(Kind::KillInBatch { after_us, down_ms }) => {
                self.push(after_us, What::Log(LogEvent::Kill { node, down_ms }));
            }
            Some(Kind::BlockInBatch { after_us, ms }) if !self.healed => self.block_a_shard(&map, after_us, ms),
            Some(Kind::KillAllInBatch { after_us, down_ms }) => self.tear_batch(node, core, after_us, down_ms),
            Some(Kind::SnapshotInBatch { down_ms }) if !self.healed => {
                self.hurry_snapshots(node, SNAPSHOT_TIME);
                self.tear_batch(node, core, SNAPSHOT_TIME, down_ms);
            }
            _ => {}
        }
        for (shard, copy) in copies {
            if self.log.sequence.reached.get(&(shard, node)) < Some(&copy.last) {
                self.emit(node, core, CoreOutput::Reached(shard, copy.last));
            }
            self.judge_last_batch(shard, copy, &map);
        }
        if map.epoch > self.log.sequence.epoch {
            self.log.sequence.epoch = map.epoch;
            self.judge_returns(&map);
            self.judge_end_of_generation(map);
        }
    }

    /// Kills all nodes after that time, in which the next core of this node appends nothing.
    fn tear_batch(&mut self, node: usize, core: usize, after_us: u64, down_ms: Millis) {
        self.delay_append(node, (core + 1) % self.nodes[node].cores.len(), after_us + 1);
        (0..self.nodes.len()).for_each(|node| self.push(after_us, What::Log(LogEvent::Kill { node, down_ms })));
    }

    fn block_a_shard(&mut self, map: &Map, after_us: u64, ms: Millis) {
        let shards = self.list_options().map(|options| options.shards.clone()).unwrap_or_default();
        let placement = map.placement(ShardId(*self.random.pick(&shards)));
        let mut copies =
            Vec::from_iter(placement.replicas.iter().map(|it| it.node).filter(|no| Some(*no) != map.sequencer()));
        let first = self.random.below(copies.len().max(1) as u64) as usize;
        copies.rotate_left(first);
        copies.truncate(placement.replicas.len().div_ceil(2));
        // Then the generation must stay without a cut.
        copies.extend(map.sequencer().filter(|_| self.random.chance(300)));
        self.pause_incarnations(&copies, after_us, ms);
    }

    /// Returns false if that batch has no shard which one further node can block, without stopping the control plane.
    fn lose_lead(&mut self, node: usize, places: &[PiecePlace], ms: Millis) -> bool {
        let (map, lead) = (self.newest.clone(), self.nodes[node].no);
        let placements = places.iter().map(|place| map.placement(place.shard));
        let mut copies = placements.filter(|it| it.names(lead)).flat_map(|it| &it.replicas).map(|it| it.node);
        // The reports go to shard 0.
        let is_fit = |other: &NodeNo| {
            !map.placement(ShardId(0)).names(*other) && map.is_majority(|voter| ![lead, *other].contains(&voter))
        };
        let Some(other) = copies.find(is_fit).filter(|_| map.sequencer() == Some(lead)) else { return false };
        self.hold_messages_of(node, self.time + ms * MS);
        self.pause_incarnations(&[lead, other], 0, ms);
        true
    }

    /// No message of a node arrives before that time, not even one that is on its way.
    fn hold_messages_of(&mut self, node: usize, until: u64) {
        let (sender, until) = (self.nodes[node].no, until.min(self.options.seconds * 1000 * MS));
        (0..self.nodes.len()).filter(|to| *to != node).for_each(|to| self.network.clog(node, to, until));
        let mut events = std::mem::take(&mut self.queue).into_vec();
        for Reverse(event) in &mut events {
            if matches!(event.what, What::Deliver { from, to, .. } if from == sender && to != node) {
                event.at = event.at.max(until);
            }
        }
        self.queue = events.into();
    }

    fn pause_incarnations(&mut self, incarnations: &[NodeNo], after_us: u64, ms: Millis) {
        for no in incarnations {
            let Some(node) = self.incarnations.get(no).map(|incarnation| incarnation.0) else { continue };
            self.options.faults.push(Fault { at: self.time / MS, kind: Kind::Pause { node, ms } });
            self.push(after_us, What::Fault { at: self.options.faults.len() - 1, tries: 0 });
        }
    }

    fn judge_last_batch(&mut self, shard: u16, copy: CopyState, map: &Map) {
        let known = self.log.sequence.committed.entry(shard).or_default();
        let (batch @ (generation, _), since) = *known;
        if copy.is_serving && copy.last_batch > batch {
            *known = (copy.last_batch, copy.commit);
        }
        // A later term may have lost it with all its copies.
        let has_it = copy.commit.term == since.term && copy.commit >= since;
        // Only the choice of a cut needs it.
        let matters = generation == map.sequence.generation
            && matches!(map.sequence.stage, GenerationStage::Open | GenerationStage::Closed);
        if matters && copy.is_whole && !copy.is_returning && has_it && copy.last_batch < batch {
            let what = format!(
                "a copy of shard {shard} has committed {:?}, and knows nothing of batch {batch:?}",
                copy.commit
            );
            self.violate(Rule::Committed, what);
        }
    }

    fn judge_returns(&mut self, map: &Map) {
        let Some(before) = self.maps.get(&(map.epoch - 1)).cloned() else { return };
        let shards = self.list_options().map(|options| options.shards.clone()).unwrap_or_default();
        for entry in before.left_out.iter().filter(|it| shards.contains(&it.shard) && !map.left_out.contains(it)) {
            let first = self.maps.values().find(|it| it.left_out.contains(entry)).unwrap_or(&before);
            let (shard, epoch) = (ShardId(entry.shard), first.epoch);
            let position = LogPosition { term: first.placement(shard).term(), index: 0 };
            self.demand_majority("a shard has returned", PiecePlace { shard, position, epoch });
        }
    }

    /// `map` is the newest one that a core has adopted.
    fn judge_end_of_generation(&mut self, map: Arc<Map>) {
        let is_cut = matches!(map.sequence.stage, GenerationStage::Cut(_));
        let ended = self.log.sequence.cut.take_if(|cut| !is_cut || cut.sequence.generation != map.sequence.generation);
        // A takeover skips epochs, and ends a generation at any stage.
        if let Some(cut) = ended.filter(|cut| (cut.epoch..map.epoch).all(|epoch| self.maps.contains_key(&epoch))) {
            let shards = self.list_options().map(|options| options.shards.clone()).unwrap_or_default();
            let is_cut = |shard: &ShardId| cut.placement(*shard).primary_epoch == cut.epoch;
            // One that is left out is judged at its return.
            let was_left_out =
                |shard: &ShardId| self.maps.range(cut.epoch..).any(|(_, it)| it.left_out(*shard).is_some());
            for shard in Vec::from_iter(shards.into_iter().map(ShardId).filter(|it| is_cut(it) && !was_left_out(it))) {
                let position = LogPosition { term: cut.placement(shard).term(), index: 0 };
                self.demand_majority("a generation has ended", PiecePlace { shard, position, epoch: cut.epoch });
            }
        }
        if is_cut
            && self.maps.get(&(map.epoch - 1)).is_some_and(|before| before.sequence.stage == GenerationStage::Closed)
        {
            self.log.sequence.cut = Some(map);
        }
    }

    pub(super) fn on_reached(&mut self, node: usize, shard: u16, last: LogPosition) {
        let known = self.log.sequence.reached.entry((shard, node)).or_default();
        *known = last.max(*known);
    }

    /// The reply to a sequenced request leaves its node.
    pub(super) fn on_sequenced_reply(&mut self, node: usize, reply: &[u8]) {
        let Some(replies) = PieceReplies::read(reply).filter(|replies| replies.refused.is_none()) else { return };
        let places = Vec::from_iter(replies.filter_map(|reply| self.log.lists.cells.borrow().place_of_piece(reply)));
        if let Some(fault) = self.log.sequence.awaits_answer.filter(|_| !self.healed)
            && let Kind::LoseLeadAtAnswer { ms } = self.options.faults[fault].kind
            && self.lose_lead(node, &places, ms)
        {
            self.log.sequence.awaits_answer = None;
        }
        places.into_iter().for_each(|place| self.demand_majority("a batch is answered", place));
    }

    fn demand_majority(&mut self, event: &str, PiecePlace { shard, position, epoch }: PiecePlace) {
        let voters = self
            .maps
            .range(epoch..)
            .map(|(_, map)| map.placement(shard).replicas.iter().filter(|replica| !replica.filling).count());
        // A single copy may work without a log, and the lists of a world with moves are in any shard.
        let Some(voters @ 2..) = voters.min().filter(|_| !self.has_moves()) else { return };
        let reached = self.log.sequence.reached.range((shard.0, 0)..=(shard.0, usize::MAX));
        let copies = reached.filter(|(_, last)| **last >= position).count();
        if copies <= voters / 2 {
            self.violate(
                Rule::Committed,
                format!("{event} with {position:?} of {shard:?} on {copies} of {voters} copies"),
            );
        }
    }
}
