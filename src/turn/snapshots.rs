//! Appends a core's changes to its log every turn, and takes its snapshots in slices between turns.

use std::time::{Duration, Instant};

use gridkv_engine::disk::{Snapshot, SnapshotStep};

use crate::clock::unix_ms;
use crate::cluster::ClusterPart;
use crate::commands::saving::back_up_by_schedule;
use crate::cores::slices::SlicePauses;
use crate::cores::{Core, CoreRc, Counted};
use crate::executor::{self, BackgroundQueue};

/// Pause after a snapshot that failed.
const AFTER_FAILURE: Duration = Duration::from_secs(60);
/// Pause when a snapshot waits for the disk.
const FOR_THE_DISK: Duration = Duration::from_millis(2);

impl Core {
    /// Appends the changes since the last call to the log. Tells the gate what new output must wait for, and how
    /// far the log is on disk. Every code path that releases output of this core calls it first.
    #[inline]
    pub(crate) fn keep(&self) {
        let state = &mut *self.state.borrow_mut();
        if let Some(kept) = &mut state.kept {
            kept.keep(&mut state.store, &mut state.gate, &self.topology.lifecycle);
        }
    }

    /// Called after the last turn: brings everything to disk. Cancels a running snapshot first.
    pub(crate) async fn finish_log(&self) {
        while self.state.borrow().kept.as_ref().is_some_and(|kept| kept.snapshotting) {
            executor::sleep(FOR_THE_DISK).await;
        }
        self.close_joint_changes();
        if let Some(part) = &mut *self.cluster_part.borrow_mut() {
            part.close(&mut self.state.borrow_mut().store);
        }
        self.keep();
        let state = &mut *self.state.borrow_mut();
        if let Some(kept) = &mut state.kept {
            kept.finish(state.store.entries().last_hlc(), &mut state.gate, &self.topology.lifecycle);
        }
        // Release the directory, even if a task of the application keeps the core alive.
        state.kept = None;
        if let Some(journal) = state.store.entries_mut().journal() {
            journal.stop();
        }
    }
}

/// The background work's part for the log. If it starts a snapshot, a separate task takes it.
pub(crate) fn attend(core: &CoreRc, queue: BackgroundQueue) {
    core.keep();
    let state = &mut *core.state.borrow_mut();
    let Some(kept) = &mut state.kept else { return };
    kept.attend(&mut state.store, &mut state.gate, &core.topology.lifecycle);
    let is_allowed = core.cluster_part.borrow().as_ref().is_none_or(ClusterPart::allows_snapshot);
    if is_allowed && !kept.snapshotting && kept.needs_snapshot(&mut state.store) && !core.stopping() {
        (kept.wanted, kept.snapshotting) = (false, true);
        queue.spawn_later(counted(core, run_snapshot(core.clone())));
    }
    if kept.next_backup.is_some_and(|then| then <= Instant::now())
        && let Some(schedule) = state.settings.config.data.as_ref().and_then(|data| data.backups)
    {
        kept.next_backup = None;
        queue.spawn_later(counted(core, back_up_by_schedule(core.clone(), schedule)));
    }
}

/// `work`, counted as a task of the core from now to its end.
fn counted<F: Future<Output = ()>>(core: &CoreRc, work: F) -> impl Future<Output = ()> + use<F> {
    let working = Counted::new(core);
    async move {
        let _working = working;
        work.await;
    }
}

async fn run_snapshot(core: CoreRc) {
    let began = Instant::now();
    let writes = core.state.borrow().store.stats().writes;
    let done = take_snapshot(&core).await;
    // The next turn begins to empty cold files, if some are hardly needed. Nothing else may wake an idle core.
    core.kick();
    let state = &mut *core.state.borrow_mut();
    let Some(kept) = &mut state.kept else { return };
    kept.snapshotting = false;
    match done {
        Ok(Some(bytes)) => {
            (kept.last_snapshot, kept.last_failed) = (unix_ms(), false);
            (kept.snapshots, kept.snapshot_writes) = (kept.snapshots + 1, writes);
            kept.snapshot_took = Some(began.elapsed());
            tracing::info!(core = core.id.0, bytes, took = ?began.elapsed(), "a snapshot was taken");
        }
        Ok(None) => {}
        Err(why) => {
            (kept.wanted, kept.last_failed) = (true, true);
            kept.not_before = Some(Instant::now() + AFTER_FAILURE);
            tracing::error!(
                core = core.id.0,
                why,
                "a snapshot failed; this node tries again, and the log grows until then"
            );
        }
    }
}

/// Takes a snapshot in slices. Returns its bytes, or `None` if the core stops.
async fn take_snapshot(core: &CoreRc) -> Result<Option<u64>, String> {
    let begun = core.state.borrow().kept.as_ref().map(|kept| Snapshot::begin(&kept.log.borrow()));
    let Some(mut snapshot) = begun.transpose().map_err(|error| error.to_string())? else { return Ok(None) };
    let (mut pauses, mut is_settled) = (SlicePauses::default(), false);
    while !core.stopping() {
        let (has_walked, mut may_go_on) = (snapshot.has_walked(&core.state.borrow().store), true);
        if let Some(part) = &mut *core.cluster_part.borrow_mut() {
            let state = &mut *core.state.borrow_mut();
            // A slice must not contain changes that are not in the log.
            part.record_changes(state);
            may_go_on = is_settled || part.lets_snapshot_go_on(&mut state.store, has_walked);
            if part.has_work(state) {
                core.kick();
            }
        }
        core.keep();
        match (may_go_on, has_walked) {
            (false, false) => pauses.pause(core).await,
            (false, true) => executor::sleep(FOR_THE_DISK).await,
            (true, true) if !std::mem::replace(&mut is_settled, true) => {
                core.state.borrow().kept.iter().for_each(|kept| snapshot.require(&kept.log.borrow()));
            }
            (true, _) => {}
        }
        if !may_go_on {
            continue;
        }
        let step = {
            let state = &mut *core.state.borrow_mut();
            let Some(kept) = &mut state.kept else { return Ok(None) };
            if kept.is_full() {
                return Err("the disk is nearly full".to_owned());
            }
            let had_switched = snapshot.has_switched();
            let step = snapshot.step(&mut kept.log.borrow_mut(), &mut state.store);
            if let Some(part) =
                core.cluster_part.borrow_mut().as_mut().filter(|_| snapshot.has_switched() && !had_switched)
            {
                part.on_new_log(&mut state.store);
            }
            step.map_err(|error| error.to_string())?
        };
        match step {
            SnapshotStep::More => pauses.pause(core).await,
            SnapshotStep::Wait => executor::sleep(FOR_THE_DISK).await,
            SnapshotStep::Done(bytes) => return Ok(Some(bytes)),
        }
    }
    Ok(None)
}
