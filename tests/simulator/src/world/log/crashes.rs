//! The ends and starts of processes whose log is on disk, and what happens to their directories in between.
//!
//! Any process may be killed, and any machine lose power, at any time. A disk goes bad only while all other nodes run
//! and all copies are current. Not here: what that may cost (`losses.rs`).

use std::sync::Arc;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::LogRecovery;
use gridkv_cluster::map::{Map, Placement, Stage};
use gridkv_cluster::register::AcceptorState;

use super::LogEvent;
use super::disks::DiskEvent;
use super::losses::CopyHarm;
use crate::files::CoreFiles;
use crate::log::history::Told;
use crate::node::{Core, Node};
use crate::options::{DiskDamage, Kind};
use crate::world::{MS, What, World};

/// Time after which the kernel has written what a killed process has appended.
const WRITTEN_BACK: u64 = 100 * MS;

/// A copy of a node's directory.
#[derive(Clone, Debug)]
pub(super) struct OldDirectory {
    pub(super) files: Vec<CoreFiles>,
    pub(super) map: Arc<Map>,
    pub(super) voter: AcceptorState,
    /// A power cut has followed, so its files may have records that the disk has lost.
    may_be_ahead: bool,
}

impl OldDirectory {
    /// What a kill would leave now, if the node knows its cluster.
    pub(super) fn of(node: &Node) -> Option<OldDirectory> {
        let mut files = node.files.clone();
        files.iter_mut().for_each(CoreFiles::kill);
        Some(OldDirectory { files, map: node.disk.map.clone()?, voter: node.disk.voter.clone(), may_be_ahead: false })
    }
}

impl World {
    /// A process reads its files, before its control plane starts.
    pub(in crate::world) fn read_files(&mut self, node: usize) {
        let (Some(disks), Some(log)) = (self.options.disks(), &self.options.log) else { return };
        let state = &mut self.nodes[node];
        if state.files.iter().any(CoreFiles::is_damaged) {
            self.trace.note(self.time, node, None, || "sets its damaged files aside".into());
            state.files.clear();
        }
        state.files.resize_with(state.cores.len(), CoreFiles::default);
        state.disk.has_data = !state.files.iter().all(CoreFiles::is_empty);
        let cluster = state.disk.remembered(self.planted).known().map_or(0, |map| map.cluster);
        for (Core { shards, store, driver, .. }, files) in state.cores.iter_mut().zip(&mut state.files) {
            let syncs_always = disks.interval_ms.is_none();
            let recovery = LogRecovery::new(store.owned(), cluster, syncs_always, log.limits.backlog_bytes);
            let mut recovery = recovery.with_planted(self.planted);
            if files.replay(store, &mut recovery) {
                self.trace.note(self.time, node, None, || format!("finds a torn end for {:?}", store.owned()));
                self.log.flaws.add(node, store.owned(), CopyHarm::Torn);
            }
            if cluster == 0 && !files.is_empty() {
                // It has not kept the map that admitted it, so its positions mean nothing.
                self.log.flaws.add(node, store.owned(), CopyHarm::Doubted);
            }
            store
                .entries_mut()
                .journal()
                .expect("the backend has one")
                .keep_with(|_| panic!("no turn here writes that much"));
            recovery.finish(store).expect("what is withheld fits the store");
            shards.set_disk(recovery);
            driver.disk.flawed = store.owned().collect();
        }
        for core in 0..self.nodes[node].cores.len() {
            self.keep_journal(node, core);
            let after = self.random.exponential(disks.snapshot_ms * MS);
            self.push_disk(after, node, core, DiskEvent::Snapshot);
        }
    }

    /// A process ends: cleanly if the others have released it.
    pub(super) fn close_files(&mut self, node: usize) {
        let Some(disks) = self.options.disks() else { return };
        let state = &mut self.nodes[node];
        for (Core { shards, store, driver, .. }, files) in state.cores.iter_mut().zip(&mut state.files) {
            if let Some(log) = shards.log_mut().filter(|_| state.is_released) {
                log.close(store);
                let hlc = store.entries().last_hlc();
                store
                    .entries_mut()
                    .journal()
                    .expect("it has one")
                    .take(|records| files.log.push(records, files.synced, hlc));
                files.sync();
            }
            files.kill();
            // The map may have admitted this incarnation. Files that do not name it look like yesterday's.
            if !driver.disk.has_noted_incarnation || !state.is_released && disks.interval_ms.is_some() {
                self.log.flaws.add(node, store.owned(), CopyHarm::Doubted);
            }
        }
        state.stopped_at = self.time;
        if let Some(old) = OldDirectory::of(state)
            && (!self.log.old_directories.contains_key(&state.id) || self.random.chance(500))
        {
            self.log.old_directories.insert(state.id, old);
        }
    }

    /// One machine loses power, or all do.
    pub(in crate::world) fn cut_power(&mut self, node: Option<usize>, down_ms: u64) -> bool {
        let has_interval = self.options.disks().is_some_and(|disks| disks.interval_ms.is_some());
        // The only copy of a shard loses its end without a count, as that of a single node does.
        let is_single = |p: &Placement| p.replicas.len() < 2 || p.stage != Stage::Normal && p.new_set().len() < 2;
        if self.healed || self.newest.epoch == 0 || has_interval && self.newest.placements.iter().any(is_single) {
            return false;
        }
        let count = self.nodes.len();
        let mut has_happened = false;
        for node in node.map_or(0..count, |node| node % count..node % count + 1) {
            let down_ms = down_ms + self.random.below(down_ms);
            has_happened |= self.kill(node, down_ms);
            let state = &mut self.nodes[node];
            if state.up || state.stopped_at + WRITTEN_BACK < self.time {
                continue;
            }
            self.trace.note(self.time, node, None, || "loses power".into());
            state.files.iter_mut().for_each(|files| files.cut_power(&mut self.random));
            self.log.old_directories.get_mut(&state.id).into_iter().for_each(|old| old.may_be_ahead = true);
            if has_interval {
                self.log.flaws.add(node, 0..self.options.shards, CopyHarm::Cut(self.time));
            }
        }
        has_happened
    }

    /// Lets a fault wait for the next answer to a write. False if another one waits.
    pub(in crate::world) fn await_answer(&mut self, fault: usize) -> bool {
        self.log.awaits_answer.replace(fault).is_none()
    }

    /// A client of a node has got an answer. The other replicas may not know yet that the write is committed.
    pub(super) fn on_answer(&mut self, primary: usize, told: Told) {
        let Told::Reply(run) = told else { return };
        let run = self.log.history.run(run);
        let Some(fault) = self.log.awaits_answer.take_if(|_| run.node == primary && run.is_change()) else { return };
        let Kind::CrashAtAnswer { cuts_power, after_ms, ms } = self.options.faults[fault].kind else { return };
        let until = (self.time + ms * MS).min(self.options.seconds * 1000 * MS);
        self.trace.note(self.time, primary, None, || format!("its messages are held back for {ms} ms"));
        for node in (0..self.nodes.len()).filter(|&node| node != primary) {
            self.network.clog(primary, node, until);
            self.push(after_ms * MS, What::Log(LogEvent::Crash { node, cuts_power }));
        }
    }

    pub(super) fn crash(&mut self, node: usize, cuts_power: bool) {
        if cuts_power {
            self.cut_power(Some(node), 20);
        } else if !self.healed {
            self.kill(node, 20);
        }
    }

    /// Whether the other nodes have all that any one of them has, and know it.
    pub(in crate::world) fn can_spare_a_disk(&self) -> bool {
        let is_whole =
            |p: &Placement| p.stage == Stage::Normal && p.replicas.len() > 1 && p.replicas.iter().all(|r| !r.filling);
        let mut staying = (0..self.nodes.len()).filter(|&node| !self.nodes[node].gone);
        self.newest.placements.iter().all(is_whole)
            && staying.all(|index| {
                let node = &self.nodes[index];
                node.up && node.no != NodeNo(0) && node.next.is_none() && !self.log.flaws.has_open(index)
            })
    }

    /// Kills a process, and spoils its directory.
    pub(in crate::world) fn damage_disk(&mut self, node: usize, damage: DiskDamage, down_ms: u64) -> bool {
        let old = self.log.old_directories.get(&self.nodes[node].id).cloned();
        // With fewer than three voters, one that forgets its votes is the majority. It goes by its old map until it
        // hears of a newer one. The fork that may follow is a matter of `rewinds.rs`.
        let was_only_voter = old.as_ref().is_some_and(|old| old.map.voters.len() == 1);
        let has_voters = self.newest.voters.len() >= 3 && self.newest.next_voters.is_empty() && !was_only_voter;
        if self.healed || !self.can_spare_a_disk() || !self.kill(node, down_ms) {
            return false;
        }
        self.trace.note(self.time, node, None, || format!("has a bad disk: {damage:?}"));
        let (state, may_be_ahead) = (&mut self.nodes[node], old.as_ref().is_some_and(|old| old.may_be_ahead));
        if may_be_ahead && !matches!(damage, DiskDamage::FlippedBit | DiskDamage::Empty) {
            self.log.flaws.add(node, 0..self.options.shards, CopyHarm::Old);
        }
        match (damage, old) {
            (DiskDamage::FlippedBit, _) => {
                let core = self.random.below(state.files.len() as u64) as usize;
                state.files[core].flip_bit(&mut self.random);
            }
            (DiskDamage::Empty, _) | (_, None) => state.files.clear(),
            (DiskDamage::OldDirectory, Some(old)) if has_voters => {
                (state.files, state.disk.map, state.disk.voter) = (old.files, Some(old.map), old.voter);
                self.votes.forget(state.id);
            }
            (_, Some(old)) => state.files = old.files,
        }
        self.note_bad_disk(node);
        true
    }

    /// A node's copies may lack anything.
    pub(in crate::world) fn note_bad_disk(&mut self, node: usize) {
        if self.options.disks().is_some() {
            self.nodes[node].files.iter_mut().for_each(CoreFiles::sync);
            self.log.flaws.add(node, 0..self.options.shards, CopyHarm::Bad);
        }
    }
}
