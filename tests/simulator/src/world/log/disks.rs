//! The driver of a core whose log is on disk: its output waits for its journal.
//!
//! ```text
//!   turn ──▶ journal ──▶ frame ──▶ appended ──▶ synced
//!     └────▶ messages, replies ───────┴── or ─────┴──▶ leave, in their order
//! ```
//!
//! A disk goes on while its process is paused. Not here: the bytes (`files.rs`), and crashes (`crashes.rs`).

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::LogShards;
use gridkv_cluster::planted::Bug;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::journal::JournalChange;

use super::LogEvent;
use crate::held::{CoreOutput, RunningSnapshot};
use crate::node::Core;
use crate::options::DiskOptions;
use crate::world::{MS, What, World};

/// Bytes of a collection in one slice of a snapshot.
const PAGE_BYTES: usize = 500;

/// With `always`, the notes that no output waits for are synced after this time.
const IDLE_SYNC_MS: u64 = 100;

const HASTY_STEP_US: u64 = 500;

/// An event of a core's disk.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum DiskEvent {
    /// The file has the log up to there.
    Appended(u64),
    /// So has the disk.
    Synced(u64),
    /// The interval is over.
    Interval,
    /// The process looks at what its disk has done.
    Release,
    /// The next step of a snapshot.
    Snapshot,
    /// A further step, in a hurry. So many more follow.
    HastySnapshot(u32),
}

impl World {
    fn disk_options(&self) -> DiskOptions {
        self.options.disks().expect("only worlds with disks come here")
    }

    pub(super) fn push_disk(&mut self, after: u64, node: usize, core: usize, event: DiskEvent) {
        let boot = self.nodes[node].boot;
        self.push(after, What::Log(LogEvent::Disk { node, boot, core, event }));
    }

    /// Lets output leave a core: at once, or when its disk has all that came before.
    pub(in crate::world) fn emit(&mut self, node: usize, core: usize, output: CoreOutput) {
        if self.options.disks().is_none() {
            return self.leave_core(node, core, output);
        }
        self.keep_journal(node, core);
        let disk = &mut self.nodes[node].cores[core].driver.disk;
        disk.held.push_back((disk.awaited, output));
        self.release_output(node, core);
    }

    /// Holds reports of filled shards back until a sync. Returns those that need none.
    pub(in crate::world) fn hold_filled(
        &mut self,
        node: usize,
        core: usize,
        filled: Vec<(ShardId, u64)>,
    ) -> Vec<(ShardId, u64)> {
        if self.options.disks().is_none() || filled.is_empty() {
            return filled;
        }
        self.keep_journal(node, core);
        let end = self.nodes[node].files[core].log.end();
        let disk = &mut self.nodes[node].cores[core].driver.disk;
        disk.filled.extend(filled.into_iter().map(|report| (end, report)));
        disk.wants_synced = end;
        self.run_disk(node, core);
        self.release_output(node, core);
        Vec::new()
    }

    fn leave_core(&mut self, node: usize, core: usize, output: CoreOutput) {
        match output {
            CoreOutput::Cached(reads) => {
                if let Some(threads) = self.nodes[node].cores.get_mut(core).and_then(|it| it.driver.threads.as_mut()) {
                    threads.reads.extend(reads.into_iter().map(|read| (read.hash, read)));
                }
            }
            CoreOutput::Message(from, to, shard, bytes) => self.transmit((node, from), to, shard, &bytes),
            CoreOutput::Letter(letter) => self.post_letter(node, letter),
            CoreOutput::End(op, told, error) => {
                self.end_request(op, told, error);
                self.on_answer(node, told);
            }
            CoreOutput::EndOfList(token, result) => self.end_list_request(node, token, result),
            CoreOutput::Copied(task) => self.release_copies(task),
            CoreOutput::Commit(report) => self.on_commit_report(&report),
            CoreOutput::Reached(shard, last) => self.on_reached(node, shard, last),
            CoreOutput::Admitted => self.nodes[node].cores[core].driver.disk.has_noted_incarnation = true,
            CoreOutput::Current(shard) => self.log.flaws.mend(node, shard, self.time),
            CoreOutput::Sync => {}
        }
    }

    /// Makes a frame of what the journal has collected.
    pub(in crate::world) fn keep_journal(&mut self, node: usize, core: usize) {
        let Some(options) = self.options.disks() else { return };
        let state = &mut self.nodes[node];
        let (Core { shards, store, driver, .. }, files) = (&mut state.cores[core], &mut state.files[core]);
        let (hlc, disk) = (store.entries().last_hlc(), &mut driver.disk);
        let journal = store.entries_mut().journal().expect("the backend has one");
        let awaited = journal.end_turn(files.log.end(), |records, _| {
            files.log.push(records, files.synced, hlc);
            files.log.end()
        });
        let end = files.log.end();
        disk.awaited = awaited.output;
        if shards.log_mut().is_some_and(LogShards::take_wants_sync) {
            disk.held.push_back((end, CoreOutput::Sync));
            disk.wants_synced = end;
        }
        if options.interval_ms.is_none() {
            disk.wants_synced = disk.wants_synced.max(awaited.soon);
        }
        self.run_disk(node, core);
    }

    /// Tells the judges of the copies that a turn has made current.
    pub(super) fn look_at_returns(&mut self, node: usize, core: usize) {
        let Core { shards, driver, .. } = &mut self.nodes[node].cores[core];
        let is_member = |log: &&LogShards| log.view().me != NodeNo(0);
        let Some(log) = shards.log().filter(is_member).filter(|_| self.options.disks().is_some()) else { return };
        let is_current = |shard: &mut u16| {
            let (copy, view) = (log.copy(ShardId(*shard)), log.view());
            let placement = view.map.placement(ShardId(*shard));
            !placement.names(view.me) || copy.is_whole && !copy.is_returning && !placement.is_filling(view.me)
        };
        let mut news: Vec<_> = driver.disk.flawed.extract_if(.., is_current).map(CoreOutput::Current).collect();
        news.extend((!std::mem::replace(&mut driver.disk.has_incarnation, true)).then_some(CoreOutput::Admitted));
        news.into_iter().for_each(|output| self.emit(node, core, output));
    }

    /// Begins the append and the sync that are due.
    fn run_disk(&mut self, node: usize, core: usize) {
        let (options, state) = (self.disk_options(), &mut self.nodes[node]);
        let (disk, files) = (&mut state.cores[core].driver.disk, &state.files[core]);
        let (end, appended) = (files.log.end(), files.appended);
        let begins = |is_running: &mut bool| !std::mem::replace(is_running, true);
        let appends = appended < end && begins(&mut disk.is_appending);
        let syncs = files.synced < disk.wants_synced.min(appended) && begins(&mut disk.is_syncing);
        let interval = options.interval_ms.or((disk.wants_synced < end).then_some(IDLE_SYNC_MS));
        let interval = interval.filter(|_| files.synced < end && begins(&mut disk.has_timer));
        if appends {
            let after = 1 + self.random.exponential(options.append_us);
            self.push_disk(after, node, core, DiskEvent::Appended(end));
        }
        if syncs {
            let after = 1 + self.random.exponential(options.sync_us);
            self.push_disk(after, node, core, DiskEvent::Synced(appended));
        }
        if let Some(ms) = interval {
            self.push_disk(ms * MS, node, core, DiskEvent::Interval);
        }
    }

    fn release_output(&mut self, node: usize, core: usize) {
        let syncs_always = self.disk_options().interval_ms.is_none() && !self.planted.has(Bug::AnswersBeforeSync);
        let (appended, synced) = (self.nodes[node].files[core].appended, self.nodes[node].files[core].synced);
        let is_safe = |(end, output): &(u64, CoreOutput)| {
            *end <= if syncs_always || matches!(output, CoreOutput::Sync) { synced } else { appended }
        };
        while self.nodes[node].cores[core].driver.disk.held.front().is_some_and(is_safe) {
            let (_, output) = self.nodes[node].cores[core].driver.disk.held.pop_front().expect("it has a front");
            self.leave_core(node, core, output);
        }
        let filled = &mut self.nodes[node].cores[core].driver.disk.filled;
        let count = filled.iter().take_while(|(end, _)| *end <= synced).count();
        let filled = filled.drain(..count).map(|(_, report)| report).collect();
        self.tell_plane(node, filled, 0);
    }

    pub(super) fn on_disk_event(&mut self, node: usize, core: usize, event: DiskEvent) {
        let state = &mut self.nodes[node];
        let (disk, files, boot) = (&mut state.cores[core].driver.disk, &mut state.files[core], state.boot);
        match event {
            DiskEvent::Appended(end) => (files.appended, disk.is_appending) = (end, false),
            DiskEvent::Synced(end) => (files.synced, disk.is_syncing) = (end, false),
            DiskEvent::Interval => (disk.wants_synced, disk.has_timer) = (files.log.end(), false),
            DiskEvent::Release => {}
            DiskEvent::Snapshot => {
                if self.awake(node, || What::Log(LogEvent::Disk { node, boot, core, event })) {
                    let after = self.step_snapshot(node, core);
                    self.push_disk(1 + after, node, core, event);
                }
                return;
            }
            DiskEvent::HastySnapshot(left) => {
                if left > 0 && self.nodes[node].paused_until <= self.time {
                    self.step_snapshot(node, core);
                    self.push_disk(HASTY_STEP_US, node, core, DiskEvent::HastySnapshot(left - 1));
                }
                return;
            }
        }
        self.run_disk(node, core);
        if self.awake(node, || What::Log(LogEvent::Disk { node, boot, core, event: DiskEvent::Release })) {
            self.release_output(node, core);
        }
    }

    /// The next append of a core begins no earlier than after that time, unless one is under way.
    pub(super) fn delay_append(&mut self, node: usize, core: usize, us: u64) {
        if !std::mem::replace(&mut self.nodes[node].cores[core].driver.disk.is_appending, true) {
            self.push_disk(us, node, core, DiskEvent::Appended(self.nodes[node].files[core].appended));
        }
    }

    /// Has all cores of a node make one snapshot after the other, for so long.
    pub(super) fn hurry_snapshots(&mut self, node: usize, us: u64) {
        for core in 0..self.nodes[node].cores.len() {
            self.push_disk(1, node, core, DiskEvent::HastySnapshot((us / HASTY_STEP_US) as u32));
        }
    }

    /// Begins a snapshot, adds a slice, or ends it. Returns the time until the next step.
    fn step_snapshot(&mut self, node: usize, core: usize) -> u64 {
        let options = self.disk_options();
        if self.is_disk_full(node) && self.nodes[node].cores[core].driver.disk.snapshot.is_none() {
            return 100 * MS;
        }
        // A slice must not contain changes that are not in the log.
        let Core { store, driver, .. } = &mut self.nodes[node].cores[core];
        if store.recorder().has_changes() {
            driver.is_turn_due = true;
            self.drain(node, core);
        }
        self.keep_journal(node, core);
        let state = &mut self.nodes[node];
        let (Core { shards, store, driver, .. }, files) = (&mut state.cores[core], &mut state.files[core]);
        let first = |shard: u16| store.owned().contains(&shard).then_some((ShardId(shard), KeyHash::MIN));
        let Some(log) = shards.log_mut() else { return options.snapshot_ms * MS };
        match &mut driver.disk.snapshot {
            None => {
                let (from, next) = (files.log.end(), first(store.owned().start));
                let (file, pending) = Default::default();
                driver.disk.snapshot = Some(RunningSnapshot { file, from, next, pending, needs: 0, is_settled: false });
                log.note_states(store);
            }
            Some(RunningSnapshot { file, next, pending, needs, .. }) if next.is_some() || !pending.is_empty() => {
                if log.make_way_for_slice() {
                    return 100;
                }
                let (mut records, limit) = (Vec::new(), self.random.within(1, 6) as usize);
                pending.next_page(store, PAGE_BYTES, &mut |page| page.write(&mut records));
                while let Some((shard, from)) = next.filter(|_| records.is_empty() && pending.is_empty()) {
                    let write = &mut |change: JournalChange<'_>| change.write(&mut records);
                    *next = match store.changes_in_slices((shard, from), (limit, PAGE_BYTES), pending, write) {
                        Some(hash) => Some((shard, hash)),
                        None => (shard.0 + 1 < store.owned().end).then(|| (ShardId(shard.0 + 1), KeyHash::MIN)),
                    };
                }
                file.push(&records, 0, store.entries().last_hlc());
                if next.is_none() {
                    (*needs, driver.disk.wants_synced) = (files.log.end(), files.log.end());
                }
            }
            Some(snapshot) if !snapshot.is_settled && log.view().map.sequence.generation > 0 => {
                snapshot.is_settled = log.settle_snapshot(store);
                self.keep_journal(node, core);
                let end = self.nodes[node].files[core].log.end();
                let disk = &mut self.nodes[node].cores[core].driver.disk;
                disk.snapshot.iter_mut().for_each(|snapshot| snapshot.needs = end);
                disk.wants_synced = end;
            }
            running => {
                if let Some(snapshot) = running.take_if(|snapshot| snapshot.needs <= files.synced) {
                    files.replace(snapshot.file, snapshot.from);
                    files.snapshot_needs = snapshot.needs;
                    // Once all is healed, they would only cost time.
                    return self.random.exponential(if self.healed { 5000 } else { options.snapshot_ms } * MS);
                }
            }
        }
        self.keep_journal(node, core);
        self.random.exponential(options.snapshot_ms * MS / 20)
    }
}
