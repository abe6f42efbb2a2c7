//! The backends `file` and `tiered` on disk: one append log per core, and snapshots that make logs short.
//!
//! ```text
//!   <dir>/LOCK        held as long as the node lives
//!   <dir>/layout      format, seed of the key hash, number of shards, rules of `together`: of all other files
//!   <dir>/*.log       what changed, in frames (crate::journal), appended at the end of each turn of a core
//!   <dir>/*.snapshot  all entries of a core's shards; stands for every older file of these shards
//!   <dir>/*.cold      values that are not in memory; only with the backend `tiered`
//!   <dir>/files       the files that must be there
//!   <dir>/shards      which shards of a cluster are here
//!   <dir>/functions   the libraries of Lua functions
//!   <dir>/backups/    links to the files of earlier moments
//!   <dir>/history/    files that snapshots have replaced, for a while
//!   <dir>/damaged/    files that a start could not read, until other nodes have replaced their data
//!   <dir>/reserve     empty; holds space for the case of a full disk
//!   <dir>/*.new       not finished; removed at the next start
//! ```
//!
//! Unlike the rest of the crate, this module blocks and has threads. They do all the writing for a running
//! core. Answer a write when [`Log::appended`] has passed it, and it survives a killed process. Wait for
//! [`Log::synced`], and it survives a power failure too.
//!
//! **Snapshots**: the core walks its entries in slices between its turns, while entries change. A new log is begun
//! before the first slice. Since records are absolute, the snapshot and the new log together give the state at any
//! moment after the snapshot's end. When both are on disk up to there, the snapshot gets its final name, and the
//! files that it replaces are removed.
//!
//! **Starting**: for each shard, read the newest snapshot and the logs that follow it. Each start appends to new
//! files. The number of cores may change: every core reads all files that contain any of its shards.
//!
//! **Unreadable data** at the end of a log was being written when power failed. It was never promised, so it is
//! cut off. Anywhere else it is damage: the node does not start, and names the file. See [`crate::journal`].
//!
//! Promises: after the process was killed, all answered writes are there. After a power failure, all synced writes
//! are there, and per core a prefix of the later ones.

mod aside;
mod backup;
mod check;
mod checksum;
mod cold;
mod cpus;
mod device;
mod direct;
mod durable;
mod entries;
mod fixed;
mod history;
mod joint;
mod layout;
mod list;
mod log;
mod manifest;
pub mod migrations;
mod moments;
mod names;
mod padding;
mod read;
mod restore;
mod scratch;
mod snapshot;
mod space;
#[cfg(test)]
mod tests;
mod unfinished;
mod upkeep;
mod writers;

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub use self::backup::{BackupSummary, LogCut, is_backup_name};
pub use self::backup::{read_functions, read_users};
pub use self::check::{FileReport, FileState, Salvaged, check, salvage};
pub use self::checksum::{read_shards_file, with_checksum};
pub use self::cold::has_cold_files;
pub use self::direct::{BlockFile, FileRead};
pub use self::durable::{FileRole, create_file, make_directory, replace_file, sync_directory};
pub use self::entries::read_entries;
pub use self::entries::{read_shards, require_whole};
pub use self::fixed::NextLog;
pub use self::joint::{JointChange, JointCut};
pub use self::log::{Log, LogStats};
pub use self::manifest::BackupManifest;
pub use self::moments::{StoredItem, StoredNode};
pub use self::read::Restored;
pub use self::read::StoreRecovery;
pub use self::restore::restore;
pub use self::snapshot::{Snapshot, SnapshotStep};
pub use self::space::{DiskSpace, is_full};
pub use self::upkeep::DiskUpkeep;
pub use self::{check::begin_salvage, unfinished::UnfinishedDirectory};

use self::cold::ColdNumbers;
use self::cpus::WriterCpus;
use self::history::FileHistory;
use self::joint::JointProgress;
use self::layout::DirectoryLayout;
use self::list::FileList;
use self::names::{ColdName, FileKind, Name, Newest};
use self::space::DiskReserve;
use crate::Millis;
use crate::hash::{Keyspace, ShardCount};
use crate::journal::FRAME_HEAD;
use crate::lines::number_in;
use crate::system::Cpus;

/// The form of the header of a log, a snapshot or a cold file. The format of the data is in `layout.rs`.
const HEAD_FORM: u32 = 1;
/// Bytes of a file's header.
const HEAD: usize = 64;
const LOG_MAGIC: [u8; 8] = *b"GRIDKV L";
const SNAPSHOT_MAGIC: [u8; 8] = *b"GRIDKV S";

/// Why data on disk cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The operating system reported an error.
    #[error("{what} {}: {source}", path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error("{} is in use by another process", .0.display())]
    Locked(PathBuf),
    /// The directory was made with other settings, or by another version.
    #[error("{}: {why}", path.display())]
    Layout {
        /// The file with the settings.
        path: PathBuf,
        /// The difference.
        why: String,
    },
    /// A file of the directory is not there.
    #[error("{} is missing, though it belongs to this directory", .0.display())]
    Missing(PathBuf),
    /// The directory holds no backup.
    #[error("{} is no backup", .0.display())]
    NoBackup(PathBuf),
    /// A backup has no state as old as the one that is asked for.
    #[error("the backup has no state as old as that")]
    TooNew {
        /// The first moment that it can restore.
        since: Millis,
    },
    /// The contents of a file are not what was written.
    #[error("{} is damaged at byte {position}: {why}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset.
        position: u64,
        /// The fault.
        why: String,
    },
}

impl DiskError {
    fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DiskError {
        let path = path.to_owned();
        move |source| DiskError::Io { what, path, source }
    }

    fn damaged(path: &Path, position: u64, why: impl Into<String>) -> DiskError {
        DiskError::Damaged { path: path.to_owned(), position, why: why.into() }
    }

    /// Whether the files are at fault, and not the rights or the resources of this process.
    pub fn is_damage(&self) -> bool {
        match self {
            DiskError::Missing(_) | DiskError::Damaged { .. } => true,
            DiskError::Io { source, .. } => source.raw_os_error() == Some(libc::EIO),
            _ => false,
        }
    }

    /// Advice for the operator.
    pub fn hint(&self) -> String {
        match self {
            DiskError::Io { source, .. } if source.kind() == ErrorKind::PermissionDenied => {
                "give the user that runs the node read and write access to it".into()
            }
            DiskError::Io { source, .. } if space::is_full(source) => {
                "free some space on that disk and start again; no stored data is lost".into()
            }
            DiskError::Io { source, .. } if source.kind() == ErrorKind::OutOfMemory => {
                "give the node more memory, or start it with the backend `tiered`, which keeps only keys in memory if \
                 it must; no stored data is lost"
                    .into()
            }
            DiskError::Io { source, .. } if source.kind() == ErrorKind::ReadOnlyFilesystem => {
                "choose a directory that can be written; in a container, mount a volume there".into()
            }
            DiskError::Io { .. } => "check the disk and start again".into(),
            DiskError::Locked(_) => "stop the other node, or give this one another directory".into(),
            DiskError::Layout { .. } => {
                "start with the settings that the directory was made with, or use an empty directory".into()
            }
            DiskError::NoBackup(_) => "a node keeps its backups in its own directory: DIR/data/backups/NAME".into(),
            DiskError::TooNew { .. } => "use an older backup".into(),
            DiskError::Missing(path) if path.ends_with("layout") => {
                "copy this file from a backup; without it no file in the directory can be read".into()
            }
            DiskError::Damaged { path, .. } if path.ends_with("layout") => {
                "copy this file from the newest backup; without one, correct its lines and remove `format_checksum`"
                    .into()
            }
            DiskError::Damaged { path, .. } if path.ends_with(SHARDS_FILE) => {
                "remove this file, if you know that the directory has all shards that it should; no data is in it"
                    .into()
            }
            DiskError::Missing(_) | DiskError::Damaged { .. } => {
                "restore the directory from a backup; without one, `gridkv-node salvage DIR NEW` saves what can be read"
                    .into()
            }
        }
    }
}

/// The data directory of a node.
#[derive(Debug)]
pub struct DataDirectory {
    dir: PathBuf,
    keyspace: Keyspace,
    start: u32,
    /// Held by a core while it shortens a file, as other cores may be reading it, or changes the layout.
    shortening: Mutex<()>,
    /// Held while a snapshot gets its name, while files are removed, and while a backup is made.
    changing: Mutex<()>,
    listed: Mutex<FileList>,
    cold: ColdNumbers,
    history: FileHistory,
    reserve: DiskReserve,
    joint: Arc<JointProgress>,
    /// Whether its files are removed at the end.
    is_scratch: bool,
    /// The CPUs of the thread that opened it.
    cpus: Cpus,
    /// Keeps the directory locked. The kernel releases the lock however the process ends.
    _lock: File,
}

impl DataDirectory {
    /// Opens a data directory, or creates it, for a node with this many shards. `seed` is the required seed of the
    /// key hash, if there is one; without it a new directory gets `random`.
    ///
    /// # Errors
    /// [`DiskError`]: the directory is in use, has other settings, or cannot be read and written.
    pub fn open(dir: &Path, shards: ShardCount, seed: Option<u64>, random: u64) -> Result<DataDirectory, DiskError> {
        if dir.join(backup::LIST).exists() {
            let why = "it is a backup; `gridkv-node restore` makes a directory for a node of it".to_owned();
            return Err(DiskError::Layout { path: dir.to_owned(), why });
        }
        unfinished::require_finished(dir)?;
        let mut place = DataDirectory::open_damaged(dir, shards, seed, random)?;
        if let Some(fault) = place.faults()?.into_iter().next() {
            return Err(fault);
        }
        place.remove_unfinished()?;
        space::trim_logs(dir);
        (place.history, place.reserve) = (FileHistory::found_in(dir), DiskReserve::found_in(dir));
        place.cut_unfinished_joints()?;
        Ok(place)
    }

    /// The same, even if files are missing. Changes no file of the directory.
    fn open_damaged(
        dir: &Path,
        shards: ShardCount,
        seed: Option<u64>,
        random: u64,
    ) -> Result<DataDirectory, DiskError> {
        let lock = lock(dir)?;
        let begin_anew = || {
            let keyspace = Keyspace { seed: seed.unwrap_or(random), shards, by_slots: true };
            DirectoryLayout::new(keyspace).write(dir).map(|()| keyspace)
        };
        let keyspace = match DirectoryLayout::read(dir) {
            // A cluster refuses a start for its number of shards only after the directory was made.
            Ok(layout) if layout.keyspace.shards != shards && layout.is_plain() && is_unused(dir)? => begin_anew()?,
            Ok(layout) => layout.admit(dir, shards, seed).map(|()| layout.keyspace)?,
            // Never begin anew where data is.
            Err(DiskError::Missing(_)) if names_in(dir)?.is_empty() => begin_anew()?,
            Err(error) => return Err(error),
        };
        let listed = match read_list(&dir.join(LIST)) {
            // It is one of the faults, and no data is lost with it.
            Err(DiskError::Damaged { .. }) => FileList::default(),
            listed => listed?,
        };
        let (listed, cold) = (Mutex::new(listed), ColdNumbers::open(dir)?);
        let mut place = DataDirectory {
            dir: dir.to_owned(),
            keyspace,
            start: 0,
            shortening: Mutex::default(),
            changing: Mutex::default(),
            listed,
            cold,
            history: FileHistory::default(),
            reserve: DiskReserve::default(),
            joint: JointProgress::new(shards.get()),
            is_scratch: false,
            cpus: Cpus::of_thread(),
            _lock: lock,
        };
        place.start = place.names()?.iter().map(|name| name.start).max().unwrap_or(0) + 1;
        place.sync()?;
        Ok(place)
    }

    /// The mapping of keys to shards in all files.
    pub fn keyspace(&self) -> Keyspace {
        self.keyspace
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// A number that outlasts restarts, and that no copy or restored backup of the directory has. No content could be
    /// such a number, so it is the file system's name of the lock file.
    pub fn identity(&self) -> Option<u64> {
        let lock = fs::metadata(self.dir.join("LOCK")).ok().filter(|_| !self.is_scratch)?;
        let born = lock.created().ok().and_then(|at| at.duration_since(std::time::UNIX_EPOCH).ok()).unwrap_or_default();
        let inode = std::os::unix::fs::MetadataExt::ino(&lock);
        Some(xxh3_64_with_seed(&born.as_nanos().to_le_bytes(), inode))
    }

    /// Whether a node has ever opened a data directory at `dir`.
    pub fn exists(dir: &Path) -> bool {
        dir.join("layout").exists()
    }

    /// Whether `dir` is a backup, in which no node may run.
    pub fn is_backup(dir: &Path) -> bool {
        DataDirectory::exists(dir) && dir.join(backup::LIST).is_file()
    }

    /// Whether anything was ever written to the store that is kept here.
    ///
    /// # Errors
    /// [`DiskError`] if the directory cannot be read.
    pub fn has_changes(&self) -> Result<bool, DiskError> {
        // A start ends the log of a killed process with an empty frame.
        let is_empty = |name| fs::metadata(self.path(name)).is_ok_and(|file| file.len() <= (HEAD + FRAME_HEAD) as u64);
        let names = self.names()?;
        Ok(!names.iter().all(is_empty))
    }

    /// Where the threads of the calling core run.
    fn writer_cpus(&self) -> WriterCpus {
        WriterCpus::of_this_core(self.cpus)
    }

    /// The names of all data files, in order.
    fn names(&self) -> Result<Vec<Name>, DiskError> {
        names_in(&self.dir)
    }

    /// The files that are missing or shorter than they were.
    fn faults(&self) -> Result<Vec<DiskError>, DiskError> {
        let names = self.names()?;
        let (newest, mut faults) = (Newest::new(&names), Vec::new());
        let listed = self.listed.lock().unwrap_or_else(PoisonError::into_inner);
        faults.extend(read_list(&self.dir.join(LIST)).err());
        let mut needed: Vec<_> = listed.needed(&newest).map(|(name, least)| (self.path(name), least)).collect();
        let of_backup = self.dir.join(backup::LIST);
        let list = backup::list_in(&self.dir)?;
        let files = backup::listed_files(&of_backup, &list)?;
        needed.extend(files.into_iter().map(|(name, least)| (self.dir.join(name), least)));
        for (path, least) in needed {
            match fs::metadata(&path) {
                Ok(about) if about.len() >= least => {}
                Ok(about) => {
                    let why = format!("it ends there, but it had {least} bytes when the node used it last");
                    faults.push(DiskError::damaged(&path, about.len(), why));
                }
                Err(error) if error.kind() == ErrorKind::NotFound => faults.push(DiskError::Missing(path)),
                Err(error) => return Err(DiskError::io("reading", &path)(error)),
            }
        }
        Ok(faults)
    }

    /// Notes that a file must be there with at least this length.
    fn list(&self, name: &Name, least: u64) -> Result<(), DiskError> {
        self.change_list(|list| list.add(*name, least))
    }

    /// How many bytes of a log the list knows to have been on disk. The frame that closes it has no changes.
    fn listed_length(&self, name: &Name) -> u64 {
        let listed = self.listed.lock().unwrap_or_else(PoisonError::into_inner);
        listed.files().find(|file| file.0 == *name).map_or(0, |(_, least)| least.saturating_sub(FRAME_HEAD as u64))
    }

    /// Notes that a file may be missing from now on.
    fn take_off_list(&self, name: &Name) -> Result<(), DiskError> {
        self.change_list(|list| list.remove(name))
    }

    fn change_list(&self, change: impl FnOnce(&mut FileList)) -> Result<(), DiskError> {
        let list = &mut *self.listed.lock().unwrap_or_else(PoisonError::into_inner);
        change(list);
        write_whole(&self.dir.join(LIST), &list.text())
    }

    fn remove_unfinished(&self) -> Result<(), DiskError> {
        for name in files_in(&self.dir)? {
            let (path, stem) = (self.dir.join(&name), name.strip_suffix(".new"));
            if stem.is_some_and(|stem| ["layout", LIST, SHARDS_FILE].contains(&stem) || Name::parse(stem).is_some()) {
                fs::remove_file(&path).map_err(DiskError::io("removing", &path))?;
            }
        }
        Ok(())
    }

    fn path(&self, name: &Name) -> PathBuf {
        self.dir.join(name.to_string())
    }

    /// Syncs the directory: the names of its files are then on disk.
    fn sync(&self) -> Result<(), DiskError> {
        sync_directory(&self.dir).map_err(DiskError::io("syncing", &self.dir))
    }

    /// Begins a file under its temporary name. Returns the seed for its checksums, too.
    fn begin(&self, name: &Name) -> Result<(File, u64), DiskError> {
        let path = self.dir.join(name.unfinished());
        let file = durable::private_writer().create(true).truncate(true).open(&path);
        let file = file.map_err(DiskError::io("making", &path))?;
        let head = FileHead { name: *name, keyspace: self.keyspace };
        device::append(&file, &head.to_bytes(), &[]).map_err(DiskError::io("writing", &path))?;
        Ok((file, head.salt()))
    }

    /// Syncs a file and gives it its final name.
    fn finish(&self, file: &File, name: &Name) -> Result<(), DiskError> {
        let unfinished = self.dir.join(name.unfinished());
        device::sync(file).map_err(DiskError::io("syncing", &unfinished))?;
        let len = file.metadata().map_err(DiskError::io("reading", &unfinished))?.len();
        let _changing = (name.kind == FileKind::Snapshot).then(|| self.lock_changes());
        if name.kind == FileKind::Snapshot {
            self.add_to_history(name);
        }
        device::rename(&unfinished, &self.path(name)).map_err(DiskError::io("renaming", &unfinished))?;
        self.sync()?;
        self.list(name, len)
    }

    fn lock_changes(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes files that newer snapshots replace.
    fn remove_obsolete(&self) -> Result<(), DiskError> {
        let _changing = self.lock_changes();
        let names = self.names()?;
        let newest = Newest::new(&names);
        for name in names.iter().filter(|name| newest.is_obsolete(name)) {
            remove_if_present(&self.path(name))?;
        }
        let left = self.names()?;
        self.change_list(|list| list.retain(&left))
    }
}

impl Drop for DataDirectory {
    fn drop(&mut self) {
        if self.is_scratch {
            // What stays is removed at the next start.
            let _ = scratch::remove_all(&self.dir);
        } else {
            // The logs have given their space back, and the next start may need it.
            self.fill_reserve(0);
        }
    }
}

/// The file in which a node of a cluster notes which shards it has. Backups and restores carry it along.
pub const SHARDS_FILE: &str = "shards";

/// The file with which a node marks its data as only a part of a primary's. The name alone counts.
pub const INCOMPLETE_FILE: &str = "incomplete";

/// The file with the libraries of `FUNCTION LOAD`. Backups and restores carry it along.
pub const FUNCTIONS_FILE: &str = "functions";
/// The file with the users and settings of a cluster. Backups and restores carry it along, too.
pub const USERS_FILE: &str = "users-and-settings";
/// The file with the list of files.
const LIST: &str = "files";

/// Makes or replaces a small file of a data directory.
fn write_whole(path: &Path, text: &str) -> Result<(), DiskError> {
    replace_file(path, text.as_bytes(), FileRole::Private).map_err(DiskError::io("writing", path))
}

/// Removes a file, unless it is gone already.
fn remove_if_present(path: &Path) -> Result<(), DiskError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(DiskError::io("removing", path)(error)),
        _ => Ok(()),
    }
}

/// The names of everything in a directory.
fn files_in(dir: &Path) -> Result<Vec<String>, DiskError> {
    let names = |all: fs::ReadDir| all.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect();
    fs::read_dir(dir).and_then(names).map_err(DiskError::io("reading", dir))
}

/// The names of all data files in a directory, in order.
fn names_in(dir: &Path) -> Result<Vec<Name>, DiskError> {
    let mut names: Vec<_> = files_in(dir)?.iter().filter_map(|name| Name::parse(name)).collect();
    names.sort();
    Ok(names)
}

/// The cold files of a directory.
fn cold_names(dir: &Path) -> Result<Vec<ColdName>, DiskError> {
    Ok(files_in(dir)?.iter().filter_map(|name| ColdName::parse(name)).collect())
}

/// The list of files; empty if there is none, as after a restore.
fn read_list(path: &Path) -> Result<FileList, DiskError> {
    match fs::read(path) {
        Ok(text) => FileList::parse(&String::from_utf8_lossy(&text))
            .ok_or_else(|| DiskError::damaged(path, 0, "it is not what was written")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(FileList::default()),
        Err(error) => Err(DiskError::io("reading", path)(error)),
    }
}

/// Opens a directory with the settings that it was made with.
fn reopen(dir: &Path) -> Result<DataDirectory, DiskError> {
    let layout = DirectoryLayout::read(dir).map_err(|error| match error {
        DiskError::Missing(path) => {
            let why = "it is missing, and nothing can be read without it; copy that of a backup".to_owned();
            DiskError::Layout { path, why }
        }
        error => error,
    })?;
    DataDirectory::open_damaged(dir, layout.keyspace.shards, None, 0)
}

/// Creates the directory if it is missing, and locks it.
fn lock(dir: &Path) -> Result<File, DiskError> {
    make_directory(dir).map_err(DiskError::io("making", dir))?;
    let path = dir.join("LOCK");
    let lock = durable::private_writer().create(true).truncate(false).open(&path);
    let lock = lock.map_err(DiskError::io("opening", &path))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(fs::TryLockError::WouldBlock) => Err(DiskError::Locked(dir.to_owned())),
        Err(fs::TryLockError::Error(error)) => Err(DiskError::io("locking", &path)(error)),
    }
}

/// Whether nothing depends on the layout of a directory: it has no data, misses none, and holds no shards of a cluster.
fn is_unused(dir: &Path) -> Result<bool, DiskError> {
    let is_bare = files_in(dir)?.iter().all(|name| ["LOCK", "layout", LIST, space::RESERVE].contains(&name.as_str()));
    Ok(is_bare && read_list(&dir.join(LIST)).is_ok_and(|list| list.files().next().is_none()))
}

/// The header of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileHead {
    name: Name,
    keyspace: Keyspace,
}

impl FileHead {
    /// The seed for the checksums of the file's frames. With it, a frame of another file or directory is not
    /// accepted.
    fn salt(&self) -> u64 {
        xxh3_64(&self.to_bytes())
    }

    fn to_bytes(self) -> [u8; HEAD] {
        let FileHead { name, keyspace } = self;
        let magic = if name.kind == FileKind::Log { LOG_MAGIC } else { SNAPSHOT_MAGIC };
        file_head(magic, u64::from(name.number) << 32 | u64::from(name.start), name.shards(), keyspace)
    }
}

/// The first bytes of a log, a snapshot or a cold file.
fn file_head(magic: [u8; 8], number: u64, shards: Range<u16>, keyspace: Keyspace) -> [u8; HEAD] {
    let mut head = [0; HEAD];
    head[..8].copy_from_slice(&magic);
    head[8..12].copy_from_slice(&HEAD_FORM.to_le_bytes());
    head[12..20].copy_from_slice(&number.to_le_bytes());
    head[20..22].copy_from_slice(&shards.start.to_le_bytes());
    head[22..24].copy_from_slice(&shards.end.to_le_bytes());
    head[24..26].copy_from_slice(&keyspace.shards.get().to_le_bytes());
    head[32..40].copy_from_slice(&keyspace.seed.to_le_bytes());
    let check = xxh3_64_with_seed(&head[..HEAD - 8], u64::from(HEAD_FORM));
    head[HEAD - 8..].copy_from_slice(&check.to_le_bytes());
    head
}
