//! Keeps libraries of functions and definitions of indexes: in a file of the data directory, and on the other nodes.
//!
//! In a cluster that shares its users they are a part of its [catalog](crate::commands::catalog), and the file is a
//! copy for backups. Otherwise one change runs at a time. It is on disk before any client can call it, and on all nodes
//! in reach before it is answered. The first core tells other nodes only what is new to it, and all libraries whenever
//! a link comes up.

use std::path::Path;

use gridkv_engine::disk::DiskError;

use crate::clients::Caller;
use crate::cluster::catalog::CatalogChange;
use crate::commands::function_file::{as_text, dir_of, note_unsaved, records_in, save, save_heard};
use crate::commands::{Answered, catalog, messages};
use crate::cores::gather::on_core;
use crate::cores::{CoreRc, spawn_counted};
use crate::data::atomic::libraries::{FunctionCatalog, LibraryRecords};
use crate::data::definitions::IndexRecords;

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

/// Changes the definitions of indexes, unless `plan` fails.
pub(in crate::commands) async fn change_indexes(
    core: &CoreRc,
    caller: &Caller,
    plan: impl Fn(&IndexRecords) -> Result<IndexRecords, String> + Send + 'static,
) -> Answered {
    change(core, caller, move |catalog| plan(catalog.indexes()).map(LibraryRecords::of_indexes)).await
}

/// Changes the libraries, unless `plan` fails.
pub(super) async fn change(
    core: &CoreRc,
    caller: &Caller,
    plan: impl Fn(&FunctionCatalog) -> Result<LibraryRecords, String> + Send + 'static,
) -> Answered {
    if catalog::is_shared(core) {
        let plan = move |core: &CoreRc, _: &CatalogChange| {
            let functions = vec![as_text(plan(&core.topology.scripts.functions.load())?.to_bytes())];
            Ok((CatalogChange { functions, ..CatalogChange::default() }, ()))
        };
        return catalog::change(core, caller, plan).await;
    }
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
    if !catalog::is_shared(core) && LibraryRecords::read(bytes).is_some_and(|other| adopt(core, other)) {
        note_unsaved(core);
        drop(spawn_counted(core, async |core| {
            if let Err(error) = save_heard(core).await {
                tracing::error!(%error, "the libraries of functions cannot be saved; a start gets them from other nodes");
            }
        }));
    }
}
