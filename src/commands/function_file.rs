//! Reads and writes the file of the data directory that has the libraries of functions.
//!
//! Not here: who changes them (`functions`, `catalog`).

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use gridkv_engine::disk::{DiskError, FUNCTIONS_FILE, FileRole, read_functions, replace_file};

use crate::config::SCRATCH_BACKEND;
use crate::cores::CoreRc;
use crate::cores::gather::in_thread;
use crate::data::atomic::libraries::{FunctionCatalog, LibraryRecords};

pub(super) fn records_in(dir: &Path) -> Result<LibraryRecords, DiskError> {
    let Some(bytes) = read_functions(dir)? else { return Ok(LibraryRecords::default()) };
    let why = "no key depends on it: remove this file, then load libraries and create indexes again".to_owned();
    LibraryRecords::read(&bytes).ok_or(DiskError::Damaged { path: dir.join(FUNCTIONS_FILE), position: 0, why })
}

/// The commands that make the indexes of a data directory or a backup. `stored_libraries` tells of a damaged file.
pub(super) fn stored_indexes(dir: &Path) -> Vec<Vec<Vec<u8>>> {
    FunctionCatalog::of_all(records_in(dir)).indexes().commands()
}

/// The data directory, if it outlasts the process.
pub(super) fn dir_of(core: &CoreRc) -> Option<PathBuf> {
    let state = core.state.borrow();
    let kept = state.kept.as_ref().filter(|_| state.settings.config.backend != SCRATCH_BACKEND)?;
    Some(kept.log.borrow().place().dir().to_owned())
}

/// Replaces the file, if the node has one. Its format has one checksum for all libraries, so all are written.
pub(super) async fn save(core: &CoreRc, bytes: impl FnOnce(&FunctionCatalog) -> Vec<u8>) -> io::Result<()> {
    let Some(dir) = dir_of(core) else { return Ok(()) };
    let bytes = bytes(&core.topology.scripts.functions.load());
    let (path, is_empty) = (dir.join(FUNCTIONS_FILE), bytes == FunctionCatalog::default().to_bytes());
    in_thread(move || if is_empty && !path.exists() { Ok(()) } else { replace_file(&path, &bytes, FileRole::Private) })
        .await
}

/// The bytes of libraries, which are text.
pub(super) fn as_text(bytes: Vec<u8>) -> String {
    String::from_utf8(bytes).unwrap_or_default()
}

/// The file lacks a change.
pub(super) fn note_unsaved(core: &CoreRc) {
    core.topology.unsaved_functions.fetch_add(1, Ordering::AcqRel);
}

/// Waits until the file has all that other nodes have told so far. One write serves all changes that wait for it.
pub(super) async fn save_heard(core: &CoreRc) -> io::Result<()> {
    let unsaved = &core.topology.unsaved_functions;
    if unsaved.load(Ordering::Acquire) == 0 {
        return Ok(());
    }
    let _permit = core.topology.function_changes.take().await;
    if let count @ 1.. = unsaved.load(Ordering::Acquire) {
        save(core, FunctionCatalog::to_bytes).await?;
        unsaved.fetch_sub(count, Ordering::AcqRel);
    }
    Ok(())
}
