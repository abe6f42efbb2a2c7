//! The two files of the catalog.
//!
//! | where | has | for |
//! |---|---|---|
//! | beside the map | all, as of some change | the records that were trimmed from the log |
//! | beside the data | the present users and settings | backups, and a node without a cluster |
//!
//! They are apart because a restore replaces the data, and must not take the cluster's users back. Threads read and
//! write them, except at the start. Following the catalog never waits for a write, because a disk may hang.

use std::path::{Path, PathBuf};
use std::{fs, io};

use gridkv_cluster::map::CatalogLog;
use gridkv_engine::disk::{
    DiskError, FUNCTIONS_FILE, FileRole, USERS_FILE, make_directory, read_functions, read_users, replace_file,
};

use crate::clock::random_seed;
use crate::cluster::catalog::{CatalogChange, CatalogCopy};
use crate::commands::inquiries::{on_first_core, with_control};
use crate::commands::{Answered, function_file};
use crate::config::Config;
use crate::config::settings::{MEMORY_OF_ALL, Parameter};
use crate::cores::gather::{STOPPING, in_thread};
use crate::cores::{CoreRc, spawn_counted};
use crate::data::atomic::libraries::{FunctionCatalog, LibraryRecords};
use crate::users::{DEFAULT_USER, NodeUsers};
use crate::{Error, StartError};

const FILE: &str = "catalog";
/// What an operator writes into that file to give up a catalog that no node has any more.
const RESET: &str = "reset";

fn path(core: &CoreRc) -> Option<PathBuf> {
    Some(core.state.borrow().settings.config.cluster.as_ref()?.dir.as_ref()?.join(FILE))
}

async fn bytes(core: &CoreRc) -> Option<Vec<u8>> {
    let path = path(core)?;
    in_thread(move || fs::read(path)).await.ok()
}

/// The catalog at the head of a log, as far as the log or the node's own directory has it.
fn whole_in(dir: Option<&Path>, log: &CatalogLog) -> Option<CatalogChange> {
    let saved = || CatalogCopy::from_file(&fs::read(dir?.join(FILE)).ok()?)?.at_head_of(log);
    CatalogCopy::default().at_head_of(log).or_else(saved)
}

/// The same for a node that runs.
pub(super) async fn own_whole(core: &CoreRc, log: &CatalogLog) -> Option<CatalogChange> {
    let (file, log) = (path(core), log.clone());
    in_thread(move || Ok(whole_in(file.as_deref().and_then(Path::parent), &log))).await.ok()?
}

/// Takes the libraries out of a change.
pub(super) fn take_libraries(change: &mut CatalogChange) -> impl Iterator<Item = LibraryRecords> {
    change.functions.drain(..).filter_map(|text| LibraryRecords::read(text.as_bytes()))
}

pub(super) async fn says_reset(core: &CoreRc) -> bool {
    bytes(core).await.is_some_and(|bytes| bytes.trim_ascii() == RESET.as_bytes())
}

/// Why a node does not start without the catalog.
pub(super) fn lost(core: &CoreRc) -> StartError {
    let file = path(core).unwrap_or_else(|| FILE.into());
    let file = file.display();
    StartError::Cluster {
        why: format!("neither {file} nor a node in reach has the users, settings and functions of its cluster"),
        hint: Some(format!("start the other nodes; to go on without all that, run `echo {RESET} > {file}`")),
    }
}

/// This node's catalog, with its libraries.
pub(in crate::commands) fn copy(core: &CoreRc) -> Option<CatalogCopy> {
    let mut copy = with_control(core, |control| control.catalog.copy.clone()).flatten()?;
    copy.all.functions = vec![function_file::as_text(core.topology.scripts.functions.load().to_bytes())];
    Some(copy)
}

/// The users of this node, the settings that were set since its start, and its libraries. `generation` is a new number.
pub(super) fn of_this_node(core: &CoreRc, generation: u64) -> Result<CatalogChange, String> {
    let state = core.state.borrow();
    let value = |name: &str| Parameter::find(name.as_bytes()).map(|parameter| parameter.get(&state.settings));
    Ok(CatalogChange {
        users: state.users.shared_since(None, &Default::default(), generation)?,
        settings: state.settings.changed_since_start().map(|name| (name.to_owned(), value(name))).collect(),
        functions: vec![function_file::as_text(core.topology.scripts.functions.load().to_bytes())],
    })
}

/// Returns whether the catalog now lasts as long as this node's vote.
pub(super) async fn save(core: &CoreRc) -> bool {
    let _turn = core.topology.catalog_files.take().await;
    let Some(copy) = copy(core) else { return false };
    let head = copy.head;
    if let Some(path) = path(core).filter(|_| with_control(core, |control| control.catalog.saved) != Some(head))
        && let Err(error) = in_thread(move || replace_file(&path, &copy.to_file(), FileRole::Private)).await
    {
        tracing::error!(%error, "the users, settings and functions of the cluster cannot be saved");
        return false;
    }
    with_control(core, |control| control.catalog.saved = head);
    true
}

/// Has a task write what the files lack.
pub(super) fn keep_soon(core: &CoreRc) {
    if with_control(core, |control| std::mem::replace(&mut control.catalog.is_saving, true)) != Some(false) {
        return;
    }
    drop(spawn_counted(core, async |core| {
        drop(core.topology.catalog_files.take().await);
        let saved = with_control(core, |control| {
            control.catalog.is_saving = false;
            control.catalog.saved
        });
        if let Err(error) = save_for_backups(core).await {
            tracing::error!(%error, "users, settings or functions cannot be copied to the data directory for backups");
        }
        // Only files have what was trimmed, and this node may be the next voter.
        if super::log(core).zip(saved).is_some_and(|(log, saved)| log.after(saved).is_none()) {
            save(core).await;
        }
    }));
}

/// Brings the files beside the data up to date.
pub(super) async fn save_for_backups(core: &CoreRc) -> io::Result<()> {
    let Some(path) = function_file::dir_of(core).map(|dir| dir.join(USERS_FILE)) else { return Ok(()) };
    let _turn = core.topology.catalog_files.take().await;
    let all = with_control(core, |control| control.catalog.copy.clone()).flatten().unwrap_or_default().all;
    let write = move || {
        let (is_empty, bytes) = (all == CatalogChange::default(), CatalogCopy { head: 0, all }.to_file());
        match fs::read(&path) {
            Ok(old) if old == bytes => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound && is_empty => Ok(()),
            _ => replace_file(&path, &bytes, FileRole::Private),
        }
    };
    in_thread(write).await.and(function_file::save_heard(core).await)
}

/// Waits until the files that a backup copies have all changes so far.
pub(in crate::commands) async fn before_backup(core: &CoreRc) -> io::Result<()> {
    if !super::is_shared(core) {
        return function_file::save_heard(core).await;
    }
    let save = async |core: &CoreRc| save_for_backups(core).await;
    on_first_core(core, save).await.unwrap_or_else(|| Err(io::Error::other("the node is stopping")))
}

fn users_and_settings_in(dir: &Path) -> Result<Option<CatalogChange>, DiskError> {
    let Some(bytes) = read_users(dir)? else { return Ok(None) };
    let why = "no key depends on it: remove this file, and make the users and settings again".to_owned();
    let copy =
        CatalogCopy::from_file(&bytes).ok_or(DiskError::Damaged { path: dir.join(USERS_FILE), position: 0, why });
    Ok(Some(copy?.all))
}

/// The users and settings that a node without a cluster finds beside its data.
pub(super) fn restored(core: &CoreRc) -> Result<Option<CatalogChange>, StartError> {
    let Some(dir) = function_file::dir_of(core) else { return Ok(None) };
    let all = users_and_settings_in(&dir)
        .map_err(|error| StartError::Os { doing: "reading users", cause: error.to_string() })?;
    if all.as_ref().is_some_and(|all| *all != CatalogChange::default()) {
        tracing::info!(file = ?dir.join(USERS_FILE), "this data has users or settings; they hold until this file is removed");
    }
    Ok(all)
}

fn write_users_and_settings(dir: &Path, all: CatalogChange) -> io::Result<()> {
    replace_file(&dir.join(USERS_FILE), &CatalogCopy { head: 0, all }.to_file(), FileRole::Private)
}

/// Replaces that file at the start.
pub(super) async fn replace_restored(core: &CoreRc, all: CatalogChange) -> Result<(), StartError> {
    let Some(dir) = function_file::dir_of(core) else { return Ok(()) };
    let written = in_thread(move || write_users_and_settings(&dir, all)).await;
    written.map_err(|error| StartError::Os { doing: "writing users and settings", cause: error.to_string() })
}

/// Writes the present users and settings of a node without a cluster into that file, if its next start would take them
/// from there. Until a change is about `default`, the file leaves that user to `requirepass`.
pub(in crate::commands) async fn keep_restored(core: &CoreRc, changes_default: bool) -> Answered {
    let takes_them = !core.clustered && core.state.borrow().settings.config.aclfile.is_none();
    let Some(dir) = function_file::dir_of(core).filter(|_| takes_them) else { return Ok(()) };
    let keep = async move |core: &CoreRc| {
        let _turn = core.topology.catalog_files.take().await;
        let mut all =
            CatalogChange { functions: Vec::new(), ..of_this_node(core, random_seed()).map_err(io::Error::other)? };
        let write = move || {
            let old = users_and_settings_in(&dir).map_err(io::Error::other)?.unwrap_or_default();
            let has_default = changes_default || old.users.contains_key(DEFAULT_USER);
            all.users.retain(|name, _| has_default || name != DEFAULT_USER);
            write_users_and_settings(&dir, all)
        };
        in_thread(write).await
    };
    on_first_core(core, keep).await.ok_or(STOPPING)?.map_err(|why| {
        format!("UNKNOWN the change holds only until a restart, because {USERS_FILE} cannot be written: {why}").into()
    })
}

/// Whether the catalog in a node's directory forbids anything to a client who has not logged in.
pub(crate) fn keeps_strangers_out(dir: Option<&Path>, log: &CatalogLog) -> bool {
    let default = whole_in(dir, log).and_then(|mut all| all.users.remove(DEFAULT_USER)?);
    default.is_some_and(|user| user.is_restricted())
}

/// Puts the catalog of a node in memory, whose directory is `dir`, where a cluster that it founds on disk finds it.
pub(crate) fn move_beside_data(dir: &Path, log: &CatalogLog, data: &Path) -> Result<(), Error> {
    let file = dir.join(FILE);
    let Some(mut all) = whole_in(Some(dir), log) else {
        let hint = "restore the file; or start once with --backend memory, which says how to go on without them";
        return Err(Error::directory(&file, "is missing or damaged, and had this node's users and settings", hint));
    };
    let functions = FunctionCatalog::of_all(take_libraries(&mut all)).to_bytes();
    let write = || {
        make_directory(data)?;
        if functions != FunctionCatalog::default().to_bytes() {
            replace_file(&data.join(FUNCTIONS_FILE), &functions, FileRole::Private)?;
        }
        write_users_and_settings(data, all)
    };
    write().map_err(|error| Error::os("writing users and settings", error))
}

/// The log of a cluster that this node would found: it begins with what lies beside the node's data.
pub(crate) fn first_log(config: &Config) -> Result<Option<CatalogLog>, DiskError> {
    let mut all = CatalogChange::default();
    if let Some(data) = &config.data {
        all = users_and_settings_in(&data.dir)?.unwrap_or_default();
        all.functions.extend(read_functions(&data.dir)?.map(function_file::as_text));
    }
    let records = Vec::from_iter((all != CatalogChange::default()).then(|| all.record(random_seed().max(1))));
    Ok(config.aclfile.is_none().then_some(CatalogLog { base: 0, records }))
}

/// The commands that give a server the indexes, settings and users of a data directory or a backup. That for `default`
/// is last.
///
/// # Errors
/// [`DiskError`]: their file is damaged, cannot be read, or is missing from its backup.
pub fn stored_catalog(dir: &Path) -> Result<Vec<Vec<Vec<u8>>>, DiskError> {
    let others = commands_for(users_and_settings_in(dir)?.unwrap_or_default());
    Ok([function_file::stored_indexes(dir), others].concat())
}

/// The same for this node, on core 0. Without a catalog these are its users, and the settings that were set since its
/// start.
pub(in crate::commands) fn present_commands(core: &CoreRc) -> Result<Vec<Vec<Vec<u8>>>, String> {
    let indexes = core.topology.scripts.functions.load().indexes().commands();
    let shared = with_control(core, |control| control.catalog.copy.clone()).flatten();
    if let Some(copy) = shared.filter(|_| super::is_shared(core)) {
        return Ok([indexes, commands_for(copy.all)].concat());
    }
    let mut all = of_this_node(core, 0)?;
    let untouched = NodeUsers::new(None).shared_since(None, &Default::default(), 0)?;
    all.users.retain(|name, user| untouched.get(name) != Some(user));
    Ok([indexes, commands_for(all)].concat())
}

fn commands_for(CatalogChange { users, settings, .. }: CatalogChange) -> Vec<Vec<Vec<u8>>> {
    let words = |words: &[&str]| Vec::from_iter(words.iter().map(|word| word.as_bytes().to_vec()));
    let mut users = Vec::from_iter(users.into_iter().filter_map(|(name, user)| Some((name, user?))));
    users.sort_by_key(|(name, _)| name == DEFAULT_USER);
    // The target may have other machines.
    let settings = settings
        .iter()
        .filter(|(name, _)| *name != MEMORY_OF_ALL)
        .filter_map(|(name, value)| Some(words(&["CONFIG", "SET", name, value.as_ref()?])));
    let users = users.iter().map(|(name, user)| [words(&["ACL", "SETUSER", name]), user.rules()].concat());
    settings.chain(users).collect()
}
