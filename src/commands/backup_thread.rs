//! The thread that links and syncs the files of a backup. It first makes sure that no snapshot ends meanwhile.

use std::thread;
use std::time::Duration;

use gridkv_engine::Millis;
use gridkv_engine::disk::{BackupSummary, DataDirectory, DiskError, LogCut};

use crate::cores::gather::{each_core, on_core};
use crate::cores::{CoreRc, spawn_counted};
use crate::data::CoreState;

const GIVEN_UP: &str = "the node is stopping";
const INCOMPLETE: &str = "this node has an incomplete copy of its primary's data";
/// The files are held still no longer than this.
const PATIENCE: Duration = Duration::from_secs(8);

/// The result of a thread that works on the data directory.
type DiskResult<T> = flume::Receiver<Result<T, DiskError>>;

fn start_thread<T: Send + 'static>(
    core: &CoreRc,
    work: impl FnOnce(&DataDirectory) -> Result<T, DiskError> + Send + 'static,
) -> Result<DiskResult<T>, String> {
    let place = core.state.borrow().kept.as_ref().map(|kept| kept.log.borrow().place().clone()).ok_or(GIVEN_UP)?;
    let (end, ended) = flume::bounded(1);
    // The client may have gone.
    let work: Box<dyn FnOnce() + Send> = Box::new(move || drop(end.send(work(&place))));
    let thread = thread::Builder::new().name("gridkv-backup".to_owned()).spawn(work);
    thread.map(|_| ended).map_err(|error| format!("no thread can be started: {error}"))
}

async fn result_of<T>(ended: DiskResult<T>) -> Result<T, String> {
    ended.recv_async().await.map_err(|_| GIVEN_UP)?.map_err(|error| error.to_string())
}

/// Does work on the data directory that blocks.
pub(super) async fn in_thread<T: Send + 'static>(
    core: &CoreRc,
    work: impl FnOnce(&DataDirectory) -> Result<T, DiskError> + Send + 'static,
) -> Result<T, String> {
    result_of(start_thread(core, work)?).await
}

/// Has each core whose log is long go on in a new one, so that a backup links the old one instead of copying it.
pub(super) async fn end_long_logs(core: &CoreRc) {
    for end in each_core(core, |core| spawn_counted(core, async |core| end_long_log(core).await)).await {
        let _ = end.await;
    }
}

async fn end_long_log(core: &CoreRc) {
    let make =
        core.state.borrow_mut().kept.as_mut().filter(|kept| !kept.snapshotting && !kept.is_full()).and_then(|kept| {
            let make = kept.log.borrow().successor();
            kept.snapshotting = make.is_some();
            make
        });
    let Some(make) = make else { return };
    let next = in_thread(core, |_| make()).await;
    core.keep();
    let CoreState { store, kept: Some(kept), .. } = &mut *core.state.borrow_mut() else { return };
    kept.snapshotting = false;
    match next {
        Ok(next) => kept.log.borrow_mut().go_on_in(next, store.entries().last_hlc()),
        Err(why) => tracing::warn!(core = core.id.0, why, "no new log can be begun; the backup copies the whole log"),
    }
    core.kick();
}

/// The thread that makes a backup of this node. If this is dropped, the thread gives up and leaves nothing.
pub(super) struct BackupThread {
    /// Gets a message when no snapshot can end any more.
    ready: flume::Receiver<()>,
    cuts: flume::Sender<Vec<LogCut>>,
    ended: DiskResult<BackupSummary>,
    whole_since: u64,
}

impl BackupThread {
    pub(super) fn start(core: &CoreRc, name: String, made: Millis, has_history: bool) -> Result<BackupThread, String> {
        let whole_since = core.topology.lifecycle.copy.whole_since().ok_or(INCOMPLETE)?;
        let ((tell_ready, ready), (cuts, told)) = (flume::bounded(1), flume::bounded(1));
        let ended = start_thread(core, move |place| {
            let cuts = || {
                tell_ready.send(()).ok()?;
                // A core may wait for a snapshot, which waits for this thread.
                told.recv_timeout(PATIENCE).ok()
            };
            match has_history {
                true => place.back_up_with_history(&name, made, cuts),
                false => place.back_up(&name, made, cuts),
            }
        })?;
        Ok(BackupThread { ready, cuts, ended, whole_since })
    }

    /// Whether [`BackupThread::is_ready`] would answer at once.
    pub(super) fn has_begun(&self) -> bool {
        !self.ready.is_empty() || self.ready.is_disconnected()
    }

    /// Waits until the thread wants the cuts. `false`: it has failed before.
    pub(super) async fn is_ready(&self) -> bool {
        self.ready.recv_async().await.is_ok()
    }

    /// Has the thread link the files up to the cuts of all cores. Without them it gives up.
    pub(super) async fn finish(self, core: &CoreRc, cuts: Option<Vec<LogCut>>) -> Result<BackupSummary, String> {
        let is_whole = core.topology.lifecycle.copy.whole_since() == Some(self.whole_since);
        let mut saved = Ok(());
        if let Some(cuts) = cuts.filter(|_| is_whole) {
            saved = super::catalog::files::before_backup(core).await.map(|()| _ = self.cuts.send(cuts));
        }
        drop(self.cuts);
        let made = result_of(self.ended).await;
        saved.map_err(|error| format!("users, settings or libraries of functions cannot be saved: {error}")).and(made)
    }
}

/// Notes for the metrics that a backup is whole.
pub(super) async fn note_backup(core: &CoreRc, made: Millis) {
    on_core(core, 0, move |core| core.state.borrow_mut().kept.iter_mut().for_each(|kept| kept.last_backup = made))
        .await;
}
