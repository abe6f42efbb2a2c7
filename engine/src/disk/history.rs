//! The history: files that snapshots have replaced, kept for a while so that a mistake can be undone.
//!
//! ```text
//!   <dir>/history/000003-000002-00000-00128/     one step: what the snapshot of this name has replaced
//!       files                                    its logs and snapshots, with their lengths (list.rs)
//!       *.log, *.snapshot                        hard links, made before the snapshot gets its name
//!       *.cold                                   cold files that were given up while this was the newest step
//! ```
//!
//! A snapshot can be exchanged for its step: the logs then lead to the same state, and through all states before it.
//! Steps are removed oldest first, so the cold files of a step are in that one, in a later one, or still in use.
//!
//! A start reads none of this, and nothing fails if a step cannot be made. Not here: when steps are removed
//! (`upkeep.rs`), and going back (`restore.rs`).

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::list::FileList;
use super::names::{ColdName, Name, Newest};
use super::space::{RESERVE_BYTES, free_bytes};
use super::{DataDirectory, FileRole, LIST, cold_names, make_directory, replace_file, sync_directory};
use crate::migrations;

/// Its folder, in a data directory and in a backup.
const FOLDER: &str = "history";

/// The history of a directory.
#[derive(Debug, Default)]
pub(super) struct FileHistory {
    /// How long a step is kept; 0 if none is made.
    kept_ms: AtomicU64,
    /// Oldest first.
    steps: Mutex<VecDeque<HistoryStep>>,
    /// The sum of the steps, for cores, which take no lock.
    bytes: AtomicU64,
}

#[derive(Debug)]
struct HistoryStep {
    folder: PathBuf,
    /// The epoch, for a step that cannot be used.
    made: SystemTime,
    bytes: u64,
}

/// The folder with the files that a snapshot has replaced.
pub(super) fn step_of(dir: &Path, snapshot: &Name) -> PathBuf {
    dir.join(FOLDER).join(snapshot.to_string()).with_extension("")
}

/// The cold files in the history of a directory or backup.
pub(super) fn former_cold_files(dir: &Path) -> Vec<(ColdName, PathBuf)> {
    let of_step = |step: PathBuf| {
        cold_names(&step).unwrap_or_default().into_iter().map(move |name| (name, step.join(name.to_string())))
    };
    paths_in(&dir.join(FOLDER)).flat_map(of_step).collect()
}

/// What can be listed of a folder.
fn paths_in(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path())
}

impl FileHistory {
    /// The steps that earlier nodes have left in a directory.
    pub(super) fn found_in(dir: &Path) -> FileHistory {
        let present = Vec::from_iter(cold_names(dir).unwrap_or_default().iter().map(|name| name.number));
        let former = former_cold_files(dir).into_iter().map(|(name, _)| name.number);
        let is_usable = !migrations::has_reused_cold_numbers(former, &present);
        let step = |folder: PathBuf| {
            let made = fs::metadata(folder.join(LIST)).and_then(|list| list.modified());
            let bytes = paths_in(&folder).flat_map(fs::metadata).map(|file| file.len()).sum();
            HistoryStep { folder, made: made.ok().filter(|_| is_usable).unwrap_or(UNIX_EPOCH), bytes }
        };
        let mut steps: Vec<_> = paths_in(&dir.join(FOLDER)).map(step).collect();
        steps.sort_by(|a, b| (a.made, &a.folder).cmp(&(b.made, &b.folder)));
        let bytes = steps.iter().map(|step| step.bytes).sum::<u64>().into();
        FileHistory { kept_ms: 0.into(), steps: Mutex::new(steps.into()), bytes }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(super) fn kept(&self) -> Duration {
        Duration::from_millis(self.kept_ms.load(Ordering::Relaxed))
    }

    fn steps(&self) -> MutexGuard<'_, VecDeque<HistoryStep>> {
        self.steps.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the oldest step if `is_due` says so, which gets the time when that was made. Returns whether it did.
    pub(super) fn remove_oldest(&self, is_due: impl FnOnce(SystemTime) -> bool) -> bool {
        let mut steps = self.steps();
        if !steps.front().is_some_and(|oldest| is_due(oldest.made)) {
            return false;
        }
        let Some(oldest) = steps.pop_front() else { return false };
        drop(steps);
        // What is left of it after an error is no step any more, and the next start removes it.
        let _ = fs::remove_file(oldest.folder.join(LIST));
        let _ = fs::remove_dir_all(&oldest.folder);
        self.bytes.fetch_sub(oldest.bytes, Ordering::Relaxed);
        true
    }
}

impl DataDirectory {
    /// Sets how long the files that snapshots replace are kept; zero, as at first, keeps none. A
    /// [`DiskUpkeep`](super::DiskUpkeep) must run to remove them.
    pub fn keep_history(&self, time: Duration) {
        let ms = if self.is_scratch { 0 } else { u64::try_from(time.as_millis()).unwrap_or(u64::MAX) };
        self.history.kept_ms.store(ms, Ordering::Relaxed);
    }

    /// Makes the step of a snapshot that is about to get its name. The caller has locked all changes.
    pub(super) fn add_to_history(&self, snapshot: &Name) {
        // On a full disk the snapshot is taken to free these very files.
        if self.history.kept().is_zero() || free_bytes(&self.dir) < 2 * RESERVE_BYTES {
            return;
        }
        let folder = step_of(&self.dir, snapshot);
        match self.link_replaced(snapshot, &folder) {
            Ok(bytes) => {
                let mut steps = self.history.steps();
                steps.push_back(HistoryStep { folder, made: SystemTime::now(), bytes });
                self.history.bytes.fetch_add(bytes, Ordering::Relaxed);
            }
            // A restore that needs this step says how far back it can go.
            Err(_) => _ = fs::remove_dir_all(&folder),
        }
    }

    fn link_replaced(&self, snapshot: &Name, folder: &Path) -> io::Result<u64> {
        let names = self.names().map_err(io::Error::other)?;
        let newest = Newest::new(&names);
        let is_replaced = |name: &&Name| {
            let mut shared = name.first.max(snapshot.first)..name.end.min(snapshot.end);
            name.age() < snapshot.age() && shared.any(|shard| newest.counts(name, shard))
        };
        make_directory(folder)?;
        let (mut list, mut bytes) = (FileList::default(), 0);
        for name in names.iter().filter(is_replaced) {
            let link = folder.join(name.to_string());
            fs::hard_link(self.path(name), &link)?;
            let len = fs::metadata(&link)?.len();
            list.add(*name, len);
            bytes += len;
        }
        replace_file(&folder.join(LIST), list.text().as_bytes(), FileRole::Private)?;
        Ok(bytes)
    }

    /// Takes cold files out of the directory that no snapshot in it refers to any more. A file that stays is taken out
    /// after a later start.
    pub(super) fn retire_cold(&self, paths: &[PathBuf]) {
        let mut left = Vec::new();
        let mut steps = self.history.steps();
        let mut newest = steps.back_mut().filter(|_| !self.history.kept().is_zero());
        for path in paths {
            let bytes = fs::metadata(path).map_or(0, |file| file.len());
            match (&mut newest, path.file_name()) {
                (Some(step), Some(name)) if fs::rename(path, step.folder.join(name)).is_ok() => {
                    step.bytes += bytes;
                    self.history.bytes.fetch_add(bytes, Ordering::Relaxed);
                }
                _ => left.push(path),
            }
        }
        let folder = newest.map(|step| step.folder.clone());
        drop(steps);
        let _ = folder.as_deref().map(sync_directory);
        left.into_iter().for_each(|path| _ = fs::remove_file(path));
    }

    /// Links the history into a backup that has the present files already.
    pub(super) fn link_history(&self, backup: &Path) -> io::Result<()> {
        let steps = self.history.steps();
        for (at, step) in steps.iter().enumerate().filter(|(_, step)| step.made != UNIX_EPOCH) {
            let to = backup.join(FOLDER).join(step.folder.file_name().unwrap_or_default());
            let mut files: Vec<_> = paths_in(&step.folder).collect();
            if at + 1 == steps.len() {
                // Cold files that are on their way to the newest step.
                let cold = cold_names(&self.dir).map_err(io::Error::other)?.into_iter().map(|name| name.to_string());
                files.extend(cold.filter(|name| !backup.join(name).exists()).map(|name| self.dir.join(name)));
            }
            make_directory(&to)?;
            for file in files {
                match fs::hard_link(&file, to.join(file.file_name().unwrap_or_default())) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    linked => linked?,
                }
            }
            sync_directory(&to)?;
        }
        Ok(())
    }
}
