//! Keeps the libraries of functions: in a file of the data directory, and on the other nodes.
//!
//! One change runs at a time. It is on disk before any client can call it, and on all nodes in reach before it is
//! answered. The first core tells a node all libraries again whenever its link comes up.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use futures_channel::oneshot;
use gridkv_engine::disk::{DiskError, FUNCTIONS_FILE, FileRole, replace_file};

use crate::commands::{Refused, messages};
use crate::config::SCRATCH_BACKEND;
use crate::cores::gather::on_core;
use crate::cores::{CoreRc, Counted};
use crate::data::atomic::libraries::FunctionCatalog;
use crate::executor;

fn file_of(core: &CoreRc) -> Option<PathBuf> {
    let state = core.state.borrow();
    let kept = state.kept.as_ref().filter(|_| state.settings.config.backend != SCRATCH_BACKEND)?;
    Some(kept.log.borrow().place().dir().join(FUNCTIONS_FILE))
}

/// Reads the file when the first core starts.
pub(crate) fn restore(core: &CoreRc) -> Result<(), DiskError> {
    let Some(path) = file_of(core).filter(|_| core.id.0 == 0) else { return Ok(()) };
    let bytes = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        read => read.map_err(|source| DiskError::Io { what: "reading", path: path.clone(), source })?,
    };
    let why = "no key depends on it: remove this file, and load the libraries of functions again".to_owned();
    let catalog = FunctionCatalog::read(&bytes).ok_or(DiskError::Damaged { path, position: 0, why })?;
    core.topology.scripts.functions.store(Arc::new(catalog));
    core.state.borrow_mut().messages.announce_functions(bytes);
    Ok(())
}

async fn save(core: &CoreRc, catalog: &FunctionCatalog) -> io::Result<()> {
    let Some(path) = file_of(core) else { return Ok(()) };
    let (bytes, (tell, told)) = (catalog.to_bytes(), oneshot::channel());
    let write = move || _ = tell.send(replace_file(&path, &bytes, FileRole::Data));
    std::thread::Builder::new().name("gridkv-functions".into()).spawn(write)?;
    told.await.map_err(io::Error::other)?
}

/// Changes the libraries, unless `change` fails.
pub(super) async fn change<T>(
    core: &CoreRc,
    change: impl AsyncFnOnce(&mut FunctionCatalog) -> Result<T, Refused>,
) -> Result<T, Refused> {
    let (known, _permit) = (&core.topology.scripts.functions, core.topology.function_changes.take().await);
    let mut next = FunctionCatalog::clone(&known.load());
    let result = change(&mut next).await?;
    save(core, &next)
        .await
        .map_err(|error| format!("MISCONF the libraries cannot be saved, and stay as they are: {error}"))?;
    let announce = move |core: &CoreRc| {
        adopt(core, next);
        messages::confirmed(core)
    };
    on_core(core, 0, announce).await.ok_or("UNKNOWN this node is stopping")?.await;
    Ok(result)
}

/// Only the first core calls it, so no merge is lost. Returns whether anything was new.
fn adopt(core: &CoreRc, other: FunctionCatalog) -> bool {
    let known = &core.topology.scripts.functions;
    let Some(both) = known.load().merged(other) else { return false };
    core.state.borrow_mut().messages.announce_functions(both.to_bytes());
    known.store(Arc::new(both));
    true
}

/// Takes over what another node has told the first core.
pub(crate) fn on_heard(core: &CoreRc, bytes: &[u8]) {
    if FunctionCatalog::read(bytes).is_some_and(|other| adopt(core, other)) {
        let (core, counted) = (core.clone(), Counted::new(core));
        executor::spawn_later(async move {
            let _held = (counted, core.topology.function_changes.take().await);
            if let Err(error) = save(&core, &core.topology.scripts.functions.load_full()).await {
                tracing::error!(%error, "the libraries of functions cannot be saved; a start gets them from other nodes");
            }
        });
    }
}
