//! Directories that go back to any earlier moment: of any nodes, also of the same incarnation, whatever the others do.
//!
//! No protocol can keep every answer then, and an epoch may get two maps. From the first rewind on, this must hold:
//!
//! | rule | |
//! |---|---|
//! | `OneMap` | no two maps begin the same term |
//! | `Committed` | no replica gives up a record that it knows to be committed, unless the map has counted a loss |
//! | `EqualCopies` | replicas at one position have equal contents, and no digests differ |
//! | `Liveness` | after healing, all nodes have one map and equal copies, and serve |
//! | all others | for the answers before the first rewind, and for those after healing |
//!
//! A directory may go back into the middle of a full sync. If no whole copy is left, the map counts a loss, and the
//! shard goes on with the keys that its primary has. The answers after healing must then follow from exactly those.
//!
//! Not here: one old directory among current ones, which must lose nothing (`crashes.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;

use gridkv_cluster::ids::{LogPosition, NodeId, NodeNo};
use gridkv_cluster::map::Map;
use gridkv_engine::hash::ShardId;

use super::crashes::OldDirectory;
use crate::history::{Rule, Violation};
use crate::log::history::{ShardRemains, Told};
use crate::log::serial::{self, ShardFate};
use crate::node::Core;
use crate::options::DirectoryPart;
use crate::plane::index_of;
use crate::world::{AUTHORITY, World};

#[derive(Debug, Default)]
pub(super) struct DirectoryRewinds {
    /// The directories of each moment, oldest first.
    moments: Vec<BTreeMap<NodeId, OldDirectory>>,
    /// When the first one has gone back.
    pub(super) first_at: Option<u64>,
    /// By shard and term: the map that has begun it.
    terms: BTreeMap<(u16, u64), Arc<Map>>,
}

impl World {
    pub(in crate::world) fn has_rewound(&self) -> bool {
        self.log.rewinds.first_at.is_some()
    }

    /// Copies the directory of each node, as a snapshot of its file system would.
    pub(in crate::world) fn copy_directories(&mut self) -> bool {
        let copy = |node| Some((node, OldDirectory::of(&self.nodes[node])?));
        let copies = (0..self.nodes.len()).filter_map(copy).map(|(node, old)| (self.nodes[node].id, old));
        self.log.rewinds.moments.push(copies.collect());
        self.trace.note(self.time, AUTHORITY, None, || "all directories are copied".into());
        true
    }

    /// Kills a process if it runs, and gives it the directory of so many moments before the last.
    pub(in crate::world) fn rewind(&mut self, node: usize, back: usize, part: DirectoryPart, down_ms: u64) -> bool {
        let (moments, state) = (&self.log.rewinds.moments, &self.nodes[node]);
        let moment = moments.iter().nth_back(back % moments.len().max(1));
        let Some(old) = moment.and_then(|moment| moment.get(&state.id)).cloned() else { return false };
        if self.healed || state.gone || state.up && !self.kill(node, down_ms) {
            return false;
        }
        self.trace.note(self.time, node, None, || format!("goes back to map {}: {part:?}", old.map.epoch));
        self.log.rewinds.first_at.get_or_insert(self.time);
        let state = &mut self.nodes[node];
        if part != DirectoryPart::Votes {
            state.files = old.files;
        }
        if part != DirectoryPart::Data {
            (state.disk.map, state.disk.voter, state.disk.boot) = (Some(old.map), old.voter, 0);
            self.votes.forget(state.id);
        }
        self.note_bad_disk(node);
        true
    }

    /// The operator empties the data of a node that the cluster refuses, as the refusal says.
    pub(in crate::world) fn on_refusal(&mut self, node: usize) {
        if self.has_rewound() {
            self.nodes[node].files.clear();
        }
    }

    /// The process at the address that a node's map has for an incarnation. Two branches give incarnations the same
    /// numbers.
    pub(in crate::world) fn process_for(&self, from: usize, incarnation: NodeNo) -> Option<(usize, u64)> {
        if !self.has_rewound() {
            return self.incarnations.get(&incarnation).copied();
        }
        let member = self.nodes[from].cores.iter().find_map(|core| core.shards.view().map.member(incarnation))?;
        let node = index_of(member.about.peer)?;
        Some((node, self.nodes[node].boot))
    }

    /// Checks the terms that a chosen map begins.
    pub(in crate::world) fn judge_terms(&mut self, map: &Arc<Map>) {
        let begun = (0..).zip(&map.placements).filter(|(_, placement)| placement.primary_epoch == map.epoch);
        for (shard, placement) in begun.filter(|_| self.options.disks().is_some()).collect::<Vec<_>>() {
            if self.log.rewinds.terms.entry((shard, placement.term())).or_insert_with(|| map.clone()) != map {
                return self.violate(Rule::OneMap, format!("shard {shard}: term {} is given twice", placement.term()));
            }
        }
    }

    /// A member has adopted a map. The newest one is that of the branch which has moved last.
    pub(in crate::world) fn follow_branches(&mut self, map: &Arc<Map>) {
        self.judge_terms(map);
        if map.epoch > self.newest.epoch || map.has_parted_from(&self.newest) {
            let text = || format!("map {} after {} reunions", map.epoch, map.lineage.reunions);
            self.trace.note(self.time, AUTHORITY, None, text);
            (self.newest, self.changed_at) = (map.clone(), self.time);
            self.bears_losses(map);
        }
    }

    /// A replica is no longer whole. It knew `sure` to be committed, and its core has that map.
    pub(super) fn judge_overwritten(&self, shard: ShardId, sure: LogPosition, map: &Map) -> Result<(), String> {
        let placement = map.placement(shard);
        let logs = self.nodes.iter().flat_map(|node| &node.cores).filter_map(|core| core.shards.log());
        let mut primaries = logs.filter(|log| {
            log.view().owned.contains(&shard.0) && {
                let copy = log.copy(shard);
                copy.is_serving && copy.last.term == placement.term() && copy.commit.index >= sure.index
            }
        });
        match primaries.find_map(|log| log.term_at(shard, sure.index)) {
            Some(term) if term != sure.term && sure.index > 1 && !placement.has_counted_loss_since(sure.term) => {
                Err(format!("{sure:?} was committed, and gives way to term {term} without a counted loss"))
            }
            _ => Ok(()),
        }
    }

    /// The contents of each copy of a core that is not whole, and is named primary after a counted loss.
    pub(super) fn possible_remains(&mut self, node: usize, core: usize) -> Vec<ShardRemains> {
        let (has_rewound, at, runs) = (self.has_rewound(), self.time, self.log.history.runs.len());
        let Core { shards, store, .. } = &mut self.nodes[node].cores[core];
        let (Some(log), Some(options), true) = (shards.log(), &self.options.log, has_rewound) else {
            return Vec::new();
        };
        let is_left = |shard: &u16| {
            let (view, placement) = (log.view(), log.view().map.placement(ShardId(*shard)));
            view.owned.contains(shard)
                && placement.primary == view.me
                && placement.losses > 0
                && !log.copy(ShardId(*shard)).is_whole
        };
        let remains =
            |shard| ShardRemains { shard, at, runs, contents: self.log.keys[usize::from(shard)].contents(store) };
        options.shards.iter().copied().filter(is_left).map(remains).collect()
    }

    /// Keeps those of them with which the core has begun a log in its last input.
    pub(super) fn note_remains(&mut self, node: usize, core: usize, possible: Vec<ShardRemains>) {
        let Some(log) = self.nodes[node].cores[core].shards.log() else { return };
        self.log.history.remains.extend(possible.into_iter().filter(|it| log.copy(ShardId(it.shard)).is_whole));
    }

    /// Judges the answers before the first rewind, and then those after healing.
    pub(super) fn judge_across_rewinds(&self, shard: u16, first_at: u64, fate: ShardFate) -> Result<(), Violation> {
        self.judge_across_losses(shard, ShardFate::JudgedUntil(first_at))?;
        let Some(first_probe) = self.log.first_probe else { return Ok(()) };
        let mut history = self.log.history.clone();
        history.ops[..first_probe].iter_mut().for_each(|op| op.told = Told::Nothing);
        history.runs.iter_mut().for_each(|run| run.is_watch_intact = false);
        serial::check(&history, self.options.quorums, shard, fate)
    }
}
