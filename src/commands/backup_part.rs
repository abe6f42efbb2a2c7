//! A node's part in a backup of the cluster: a task on core 0 that does the steps of the conductor.
//!
//! A repeated step gets the same answer again. If the conductor falls silent, the node gives up and removes its part,
//! unless that has its manifest: the backup may be whole then.
//!
//! Not here: why the steps give one moment (`cluster_backup`).

use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_cluster::ids::NodeNo;
use gridkv_engine::Millis;
use gridkv_engine::disk::{BackupManifest, BackupSummary, DataDirectory, DiskError, LogCut, is_backup_name};
use gridkv_engine::hash::ShardId;

use crate::cluster::backup_calls::{BackupCall, BackupMail, BackupStep, StepAnswer, StepDone, StepFailure};
use crate::commands::backup_thread::{BackupThread, end_long_logs, in_thread, note_backup};
use crate::cores::gather::each_core;
use crate::cores::{CoreRc, Counted};
use crate::data::keep::{CoreLog, SCHEDULED};
use crate::executor;

/// Longest time for which a core holds its output.
pub(super) const HOLD: Duration = Duration::from_millis(250);
/// How long a node waits for a snapshot to end, or for its logs to be written.
pub(super) const FOR_THE_DISK: Duration = Duration::from_secs(2);
/// How long a node waits for its replicas to reach the moment of the backup.
const FOR_REPLICAS: Duration = Duration::from_secs(2);
/// After this time without a step the node gives up.
const SILENCE: Duration = Duration::from_secs(5);
/// Time between two looks at the mail.
pub(super) const LOOK: Duration = Duration::from_millis(1);

const STOPS: &str = "it is stopping";
const NEW_MAP: &str = "shards have moved meanwhile";
const OPEN_TRANSACTION: &str = "a flush or a transaction over several shards does not end";
const SLOW_DISK: &str = "its disk is too slow";

/// Looks at the mail of core 0.
pub(super) fn with_mail<T>(core: &CoreRc, look: impl FnOnce(&mut BackupMail) -> T) -> Option<T> {
    core.control.borrow_mut().as_mut().map(|control| look(&mut control.backups))
}

/// Does the steps of the backup `id`, until it has ended.
pub(crate) async fn take_part(core: CoreRc, conductor: NodeNo, id: u64) {
    let _working = Counted::new(&core);
    let (mut part, mut heard, mut last) = (BackupPart::default(), Instant::now(), None::<(u8, StepAnswer)>);
    while heard.elapsed() < SILENCE && !core.stopping() {
        let Some(step) = with_mail(&core, BackupMail::take_step).flatten() else {
            executor::sleep(LOOK).await;
            continue;
        };
        let (rank, is_last) = (step.rank(), matches!(step, BackupStep::Finish { .. } | BackupStep::Abort));
        let (rank, answer) = match last.take().filter(|(done, _)| *done >= rank) {
            Some(done) => done,
            None => (rank, part.on_step(&core, step).await),
        };
        core.call_member(conductor, &BackupCall::Answer { id, rank, answer: answer.clone() });
        if is_last {
            with_mail(&core, BackupMail::end_part);
            return;
        }
        (heard, last) = (Instant::now(), Some((rank, answer)));
    }
    if !part.is_sealed {
        let _ = part.abort(&core).await;
    }
    with_mail(&core, BackupMail::end_part);
}

/// How far this node's part is.
#[derive(Default)]
struct BackupPart {
    name: String,
    /// From `Prepare` to `Link`.
    thread: Option<BackupThread>,
    /// Where the log of each core was when it began to hold.
    cuts: Vec<LogCut>,
    is_holding: bool,
    /// The folder, once this part has filled it. One of that name that was there before is never touched.
    linked: Option<BackupSummary>,
    is_sealed: bool,
}

impl BackupPart {
    async fn on_step(&mut self, core: &CoreRc, step: BackupStep) -> StepAnswer {
        match step {
            BackupStep::Prepare { name, made, has_history } => self.prepare(core, name, made, has_history).await,
            BackupStep::Hold { epoch } => self.hold(core, epoch).await,
            BackupStep::Release { epoch } => self.release(core, epoch).await,
            BackupStep::Link => self.link(core).await,
            BackupStep::Seal { manifest } => self.seal(core, &manifest).await,
            BackupStep::Finish { kept } => self.finish(core, kept).await,
            BackupStep::Abort => self.abort(core).await,
        }
    }

    async fn prepare(&mut self, core: &CoreRc, name: String, made: Millis, has_history: bool) -> StepAnswer {
        if !is_backup_name(&name) {
            return Err(StepFailure::lasting("no backup can have this name"));
        }
        end_long_logs(core).await;
        let thread = BackupThread::start(core, name.clone(), made, has_history).map_err(StepFailure::lasting)?;
        let until = Instant::now() + FOR_THE_DISK;
        while !thread.has_begun() {
            if Instant::now() > until {
                return Err(StepFailure::passing(SLOW_DISK));
            }
            executor::sleep(LOOK).await;
        }
        if !thread.is_ready().await {
            return Err(StepFailure::lasting(thread.finish(core, None).await.err().unwrap_or_default()));
        }
        (self.name, self.thread) = (name, Some(thread));
        // A backup has no open transaction, so that it needs nobody to finish one.
        let until = Instant::now() + HOLD;
        while each_core(core, |core| pause_transactions(core, 2 * HOLD)).await.contains(&true) && Instant::now() < until
        {
            executor::sleep(LOOK).await;
        }
        Ok(StepDone::Done)
    }

    async fn hold(&mut self, core: &CoreRc, epoch: u64) -> StepAnswer {
        self.is_holding = true;
        let until = Instant::now() + HOLD;
        // Otherwise a batch could run on one core before its hold, and on another behind it.
        if each_core(core, |core| pause_transactions(core, HOLD)).await.contains(&true) {
            return Err(StepFailure::passing(OPEN_TRANSACTION));
        }
        let cores: Result<Vec<_>, _> =
            each_core(core, move |core| hold_core(core, epoch, until)).await.into_iter().collect();
        let (cuts, shards): (Vec<_>, Vec<_>) = cores.map_err(StepFailure::passing)?.into_iter().unzip();
        if cuts.len() < core.topology.cores() {
            return Err(StepFailure::passing(STOPS));
        }
        self.cuts = cuts;
        Ok(StepDone::Held(shards.concat()))
    }

    async fn release(&mut self, core: &CoreRc, epoch: u64) -> StepAnswer {
        self.is_holding = false;
        let cores = each_core(core, |core| (release_core(core), epoch_of(core))).await;
        match () {
            () if cores.len() < core.topology.cores() => Err(StepFailure::passing(STOPS)),
            () if cores.iter().any(|(_, now)| *now != Some(epoch)) => Err(StepFailure::passing(NEW_MAP)),
            () if cores.iter().any(|(has_held, _)| !has_held) => {
                Err(StepFailure::passing("the nodes are too busy to agree on a moment"))
            }
            () => Ok(StepDone::Done),
        }
    }

    async fn link(&mut self, core: &CoreRc) -> StepAnswer {
        if !are_written(core, &self.cuts).await {
            return Err(StepFailure::passing(SLOW_DISK));
        }
        let thread = self.thread.take().ok_or_else(|| StepFailure::passing("it was not prepared"))?;
        let made = thread.finish(core, Some(self.cuts.clone())).await.map_err(StepFailure::lasting)?;
        let BackupSummary { path, files, bytes, .. } = self.linked.insert(made);
        Ok(StepDone::Linked { path: path.to_string_lossy().into_owned(), files: *files, bytes: *bytes })
    }

    async fn seal(&mut self, core: &CoreRc, manifest: &str) -> StepAnswer {
        let manifest =
            BackupManifest::parse(manifest).ok_or_else(|| StepFailure::lasting("it cannot read the manifest"))?;
        let path = self.linked.as_ref().ok_or_else(|| StepFailure::passing("it has linked no files"))?.path.clone();
        let (cuts, later) = (self.cuts.clone(), cuts_behind(core, &manifest).await);
        let seal = move |place: &DataDirectory| {
            if let Err(error) = place.add_tails(&path, &cuts, &later) {
                tracing::warn!(%error, "this node's part of the backup may not stand in for one that gets lost");
            }
            manifest.write(&path)
        };
        let done = on_disk(core, seal).await;
        self.is_sealed = done.is_ok();
        done
    }

    async fn finish(&mut self, core: &CoreRc, kept: Option<usize>) -> StepAnswer {
        if let Some(BackupSummary { path, files, bytes, made }) = &self.linked {
            tracing::info!(?path, files, bytes, "a backup of the cluster was made; this is this node's part");
            note_backup(core, *made).await;
        }
        let Some(kept) = kept else { return Ok(StepDone::Done) };
        let removed = on_disk(core, move |place| place.remove_backups(SCHEDULED, kept)).await;
        removed.inspect_err(|failure| tracing::error!(why = failure.why, "old backups cannot be removed"))
    }

    async fn abort(&mut self, core: &CoreRc) -> StepAnswer {
        if std::mem::take(&mut self.is_holding) {
            each_core(core, release_core).await;
        }
        if let Some(thread) = self.thread.take() {
            // It removes its folder.
            let _ = thread.finish(core, None).await;
        }
        let Some(name) = self.linked.take().map(|_| self.name.clone()) else { return Ok(StepDone::Done) };
        let removed = on_disk(core, move |place| place.remove_backup(&name)).await;
        removed.inspect_err(|failure| tracing::warn!(why = failure.why, "a part of a failed backup is left: remove it"))
    }
}

/// Waits until the files of all cores have everything before their cuts. Returns false if that takes too long.
async fn are_written(core: &CoreRc, cuts: &[LogCut]) -> bool {
    let (cuts, until) = (Arc::<[LogCut]>::from(cuts), Instant::now() + FOR_THE_DISK);
    let has_reached = move |core: &CoreRc| {
        let state = core.state.borrow();
        state.kept.as_ref().zip(cuts.get(core.id.index())).is_some_and(|(kept, cut)| kept.log.borrow().has_reached(cut))
    };
    while each_core(core, has_reached.clone()).await.into_iter().filter(|has| *has).count() < core.topology.cores() {
        if Instant::now() > until {
            return false;
        }
        executor::sleep(LOOK).await;
    }
    true
}

/// Where the logs are when this node's replicas have applied the last records of the backup, or have had their time for
/// that. With the logs up to there, the part can stand in for the parts of their primaries.
async fn cuts_behind(core: &CoreRc, manifest: &BackupManifest) -> Vec<LogCut> {
    let (shards, until) = (Arc::<[_]>::from(&manifest.shards[..]), Instant::now() + FOR_REPLICAS);
    let is_behind = move |core: &CoreRc| {
        let (Some(log), mut owned) = (core.replicated_log(), core.state.borrow().store.owned()) else { return false };
        owned.any(|shard| {
            let (view, last) = (log.view(), shards.get(usize::from(shard)).map_or(0, |(_, _, index)| *index));
            let copy = log.copy(ShardId(shard));
            view.map.placement(ShardId(shard)).written().any(|no| no == view.me) && copy.is_whole && copy.applied < last
        })
    };
    while each_core(core, is_behind.clone()).await.contains(&true) && Instant::now() < until {
        executor::sleep(LOOK).await;
    }
    let cut = |core: &CoreRc| {
        core.keep();
        core.state.borrow().kept.as_ref().map(|kept| kept.log.borrow().cut())
    };
    let cuts: Vec<_> = each_core(core, cut).await.into_iter().flatten().collect();
    if are_written(core, &cuts).await { cuts } else { Vec::new() }
}

/// A core's log at the start of its hold, and the shards that it serves as primary: see [`StepDone::Held`].
type HeldCore = (LogCut, Vec<(u16, u64, u64)>);

/// Holds the output of a core, if it has the map of that epoch.
fn hold_core(core: &CoreRc, epoch: u64, until: Instant) -> Result<HeldCore, &'static str> {
    core.keep();
    if pause_transactions(core, HOLD) {
        return Err(OPEN_TRANSACTION);
    }
    let (part, state) = (core.cluster_part.borrow(), &mut *core.state.borrow_mut());
    let log = part.as_ref().and_then(|part| part.log()).filter(|log| log.view().map.epoch == epoch).ok_or(NEW_MAP)?;
    let served = |shard: u16| {
        let (view, copy) = (log.view(), log.copy(ShardId(shard)));
        let serves = view.map.placement(ShardId(shard)).primary == view.me && (state.solo || copy.is_serving);
        serves.then_some((shard, copy.last.term, copy.last.index))
    };
    let shards = state.store.owned().filter_map(served).collect();
    Ok((state.kept.as_mut().ok_or(NEW_MAP)?.hold(until), shards))
}

/// Lets no further transaction or batch begin on this core's primaries for so long. Returns whether one is open.
fn pause_transactions(core: &CoreRc, time: Duration) -> bool {
    let mut part = core.cluster_part.borrow_mut();
    let Some((now, log)) = part.as_mut().and_then(|part| Some((part.now(), part.log_mut()?))) else { return false };
    log.pause_transactions(now.mono + time.as_millis() as Millis);
    log.is_within_batch() || log.locked_shard(&mut core.state.borrow_mut().store).is_some()
}

/// Returns whether the core has held its output until now.
fn release_core(core: &CoreRc) -> bool {
    pause_transactions(core, Duration::ZERO);
    let has_held = core.state.borrow_mut().kept.as_mut().is_some_and(CoreLog::release);
    core.kick();
    has_held
}

fn epoch_of(core: &CoreRc) -> Option<u64> {
    Some(core.replicated_log()?.view().map.epoch)
}

async fn on_disk(
    core: &CoreRc,
    work: impl FnOnce(&DataDirectory) -> Result<(), DiskError> + Send + 'static,
) -> StepAnswer {
    in_thread(core, work).await.map(|()| StepDone::Done).map_err(StepFailure::lasting)
}
