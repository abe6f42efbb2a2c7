//! Keeps the libraries of functions: in a file of the data directory, and on the other nodes.
//!
//! One change runs at a time. It is on disk before any client can call it, and on all nodes in reach before it is
//! answered. The first core tells other nodes only what is new to it, and all libraries whenever a link comes up.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use futures_channel::oneshot;
use gridkv_engine::disk::{DiskError, FUNCTIONS_FILE, FileRole, read_functions, replace_file};

use crate::commands::{Answered, messages};
use crate::config::SCRATCH_BACKEND;
use crate::cores::gather::on_core;
use crate::cores::{CoreRc, spawn_counted};
use crate::data::atomic::libraries::{FunctionCatalog, LibraryRecords};

fn dir_of(core: &CoreRc) -> Option<PathBuf> {
    let state = core.state.borrow();
    let kept = state.kept.as_ref().filter(|_| state.settings.config.backend != SCRATCH_BACKEND)?;
    Some(kept.log.borrow().place().dir().to_owned())
}

fn records_in(dir: &Path) -> Result<LibraryRecords, DiskError> {
    let Some(bytes) = read_functions(dir)? else { return Ok(LibraryRecords::default()) };
    let why = "no key depends on it: remove this file, and load the libraries of functions again".to_owned();
    LibraryRecords::read(&bytes).ok_or(DiskError::Damaged { path: dir.join(FUNCTIONS_FILE), position: 0, why })
}

/// The code of the libraries in data directories or backups. Those of one cluster are merged, as its nodes would do.
///
/// # Errors
/// [`DiskError`]: a file with libraries is damaged, cannot be read, or is missing from its backup.
pub fn stored_libraries(dirs: &[&Path]) -> Result<Vec<Vec<u8>>, DiskError> {
    let catalog = FunctionCatalog::of_all(dirs.iter().map(|dir| records_in(dir)).collect::<Result<Vec<_>, _>>()?);
    Ok(catalog.libraries().map(|(_, library)| library.code.clone().into_bytes()).collect())
}

/// Reads the file when the first core starts.
pub(crate) fn restore(core: &CoreRc) -> Result<(), DiskError> {
    if let Some(dir) = dir_of(core).filter(|_| core.id.0 == 0) {
        adopt(core, records_in(&dir)?);
    }
    Ok(())
}

/// Replaces the file, if the node has one. Its format has one checksum for all libraries, so all are written.
async fn save(core: &CoreRc, bytes: impl FnOnce(&FunctionCatalog) -> Vec<u8>) -> io::Result<()> {
    let Some(dir) = dir_of(core) else { return Ok(()) };
    let bytes = bytes(&core.topology.scripts.functions.load());
    let (tell, told) = oneshot::channel();
    let write = move || _ = tell.send(replace_file(&dir.join(FUNCTIONS_FILE), &bytes, FileRole::Data));
    std::thread::Builder::new().name("gridkv-functions".into()).spawn(write)?;
    told.await.map_err(io::Error::other)?
}

/// Changes the libraries, unless `plan` fails.
pub(super) async fn change(
    core: &CoreRc,
    plan: impl FnOnce(&FunctionCatalog) -> Result<LibraryRecords, String>,
) -> Answered {
    let permit = core.topology.function_changes.take().await;
    let change = plan(&core.topology.scripts.functions.load())?;
    save(core, |catalog| catalog.to_bytes_with(&change))
        .await
        .map_err(|error| format!("MISCONF the libraries cannot be saved, and stay as they are: {error}"))?;
    let announce = move |core: &CoreRc| {
        adopt(core, change);
        messages::confirmed(core)
    };
    let confirmed = on_core(core, 0, announce).await.ok_or("UNKNOWN this node is stopping")?;
    drop(permit);
    confirmed.await;
    Ok(())
}

/// Merges, and tells the other nodes. Only the first core calls it. Returns whether anything was new.
fn adopt(core: &CoreRc, other: LibraryRecords) -> bool {
    let known = core.topology.scripts.clone();
    let was_overfull = known.functions.load().is_overfull();
    let Some(news) = known.functions.merge(other) else { return false };
    let all = move || known.functions.load().to_bytes();
    // A node that had no room for earlier news may have it now.
    let news = if was_overfull { all() } else { news.to_bytes() };
    core.state.borrow_mut().messages.announce_functions(&news, Box::new(all));
    true
}

/// Takes over what another node has told the first core.
pub(crate) fn on_heard(core: &CoreRc, bytes: &[u8]) {
    if LibraryRecords::read(bytes).is_some_and(|other| adopt(core, other)) {
        core.topology.unsaved_functions.fetch_add(1, Ordering::AcqRel);
        drop(spawn_counted(core, async |core| {
            if let Err(error) = save_heard(core).await {
                tracing::error!(%error, "the libraries of functions cannot be saved; a start gets them from other nodes");
            }
        }));
    }
}

/// Waits until the file has all that other nodes have told so far. One write serves all changes that wait for it.
pub(crate) async fn save_heard(core: &CoreRc) -> io::Result<()> {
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
