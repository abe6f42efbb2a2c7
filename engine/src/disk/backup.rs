//! Backups: the files of a running node at one moment, as hard links.
//!
//! ```text
//!   <dir>/backups/<name>/backup     when it was made, and each file with the bytes that belong to the backup
//!                       /layout     a copy
//!                       /functions  a copy, if the node has had libraries of functions; the list then says so
//!                       /manifest   if it is a part of a cluster's backup: see `manifest.rs`
//!                       /*          links to logs, snapshots and cold files
//!                       /history/   links to the history, if it was asked for
//! ```
//!
//! Only the files that still grow are copied (`fixed.rs`), whatever the size of the data. A log may have bytes from
//! after the moment of the backup, so the list says how much of it counts. A node does not start in a backup;
//! `restore.rs` makes a directory of it.
//!
//! Not here: the moment, which all cores must agree on.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::checksum::{read_checked, read_shards_file, write_checked};
use super::names::{FileKind, Name, Newest, is_data_name};
use super::space::free_bytes;
use super::{
    DataDirectory, DiskError, FUNCTIONS_FILE, FileRole, SHARDS_FILE, USERS_FILE, files_in, make_directory, number_in,
    replace_file, write_whole,
};
use crate::Millis;

/// The list of a backup.
pub(super) const LIST: &str = "backup";
/// The folder of all backups.
const FOLDER: &str = "backups";
/// The format of a list. That of the data is in the backup's `layout`.
pub(super) const FORMAT: u64 = 2;
/// Longest name.
const MAX_NAME: usize = 100;
/// A copy must leave so much free, so that the node goes on taking writes.
const LEFT_FREE: u64 = 512 << 20;

/// Where the log of a core was at the moment of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogCut {
    pub(super) name: Name,
    pub(super) length: u64,
    /// [`Log::written`](super::Log::written) at that moment.
    pub(super) written: u64,
}

/// A finished backup, or one that was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// Its folder.
    pub path: PathBuf,
    /// Number of files.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// When it was made.
    pub made: Millis,
}

/// Whether a backup can have this name: a word without slashes, which hides nothing.
pub fn is_backup_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    !name.is_empty() && name.len() <= MAX_NAME && !name.starts_with('.') && name.chars().all(is_plain)
}

impl DataDirectory {
    /// Makes a backup. `cuts` is called when no snapshot can end any more; it must return where the logs of all cores
    /// are at one moment after that, or `None` to give up.
    ///
    /// # Errors
    /// [`DiskError`]; nothing of the backup is left then.
    pub fn back_up(
        &self,
        name: &str,
        made: Millis,
        cuts: impl FnOnce() -> Option<Vec<LogCut>>,
    ) -> Result<BackupSummary, DiskError> {
        self.make_backup(name, made, false, cuts)
    }

    /// As [`DataDirectory::back_up`], with the replaced files that are still kept: a restore can then go back to
    /// moments before the last snapshots. The summary does not count these files.
    ///
    /// # Errors
    /// As [`DataDirectory::back_up`].
    pub fn back_up_with_history(
        &self,
        name: &str,
        made: Millis,
        cuts: impl FnOnce() -> Option<Vec<LogCut>>,
    ) -> Result<BackupSummary, DiskError> {
        self.make_backup(name, made, true, cuts)
    }

    fn make_backup(
        &self,
        name: &str,
        made: Millis,
        has_history: bool,
        cuts: impl FnOnce() -> Option<Vec<LogCut>>,
    ) -> Result<BackupSummary, DiskError> {
        let path = self.dir.join(FOLDER).join(name);
        let _unchanged = self.lock_changes();
        // A process that was killed in this function may have left it empty.
        let _ = fs::remove_dir(&path);
        if path.symlink_metadata().is_ok() {
            let why = match path.join(LIST).exists() {
                true => "there is a backup of this name already",
                false => "it is there already, and is no whole backup: remove it, or choose another name",
            };
            return Err(DiskError::Layout { path, why: why.to_owned() });
        }
        make_directory(&path).map_err(DiskError::io("making", &path))?;
        let linked = match cuts() {
            Some(cuts) => self.link(&path, made, has_history, &cuts),
            None => Err(DiskError::io("making", &path)(io::Error::other("the cores did not agree on a moment"))),
        };
        if linked.is_err() {
            let _ = fs::remove_dir_all(&path);
        }
        linked
    }

    /// Removes backups whose names begin with `prefix`, except the last `kept` by name, and what a crash has left of
    /// such backups: their links would hold the space of replaced files for ever.
    ///
    /// # Errors
    /// [`DiskError`]; the rest is removed next time.
    pub fn remove_backups(&self, prefix: &str, kept: usize) -> Result<(), DiskError> {
        let unfinished: Vec<PathBuf> = {
            // No backup is being made meanwhile.
            let _unchanged = self.lock_changes();
            self.folders(prefix)?.into_iter().filter(|path| is_unfinished(path)).collect()
        };
        for path in unfinished {
            fs::remove_dir_all(&path).map_err(DiskError::io("removing", &path))?;
        }
        let backups = self.backups(prefix)?;
        backups[..backups.len().saturating_sub(kept)].iter().try_for_each(|path| remove(path))
    }

    /// Removes one backup.
    ///
    /// # Errors
    /// [`DiskError`] if there is none of that name, or it cannot be removed.
    pub fn remove_backup(&self, name: &str) -> Result<(), DiskError> {
        remove(&self.dir.join(FOLDER).join(name))
    }

    /// When the newest backup of any name was made; 0 if there is none.
    pub fn newest_backup(&self) -> Millis {
        let made = |path: &PathBuf| number_in(&fs::read_to_string(path.join(LIST)).ok()?, "made");
        self.backups("").unwrap_or_default().iter().filter_map(made).max().unwrap_or(0)
    }

    /// When the last backup whose name begins with `prefix` was made; 0 if there is none.
    pub fn last_backup(&self, prefix: &str) -> Millis {
        let last = self.backups(prefix).ok().and_then(|backups| fs::read_to_string(backups.last()?.join(LIST)).ok());
        last.and_then(|list| number_in(&list, "made")).unwrap_or(0)
    }

    /// The folders of backups whose names begin with `prefix`, in order.
    fn backups(&self, prefix: &str) -> Result<Vec<PathBuf>, DiskError> {
        Ok(self.folders(prefix)?.into_iter().filter(|path| path.join(LIST).exists()).collect())
    }

    /// The same with all else of such a name.
    fn folders(&self, prefix: &str) -> Result<Vec<PathBuf>, DiskError> {
        let folder = self.dir.join(FOLDER);
        let read = || fs::read_dir(&folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>();
        let mut found = match read() {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.map_err(DiskError::io("reading", &folder))?,
        };
        found.retain(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(prefix)));
        found.sort();
        Ok(found)
    }

    fn link(&self, to: &Path, made: Millis, has_history: bool, cuts: &[LogCut]) -> Result<BackupSummary, DiskError> {
        let names = self.names()?;
        let newest = Newest::new(&names);
        let mut list = format!("made = {made}\n");
        let mut summary = BackupSummary { path: to.to_owned(), files: 0, bytes: 0, made };
        let mut ended = Vec::new();
        for name in names.iter().filter(|name| !newest.is_obsolete(name)) {
            let cut = cuts.iter().find(|cut| (cut.name.start, cut.name.first) == (name.start, name.first));
            if name.kind == FileKind::Log && cut.is_some_and(|cut| cut.name.number < name.number) {
                // Its core continues there since the cut, or will.
                continue;
            }
            let (from, link) = (self.path(name), to.join(name.to_string()));
            match cut.filter(|_| name.kind == FileKind::Log) {
                Some(cut) if cut.name == *name => copy_start(&from, &link, Some(cut.length)),
                cut => fs::hard_link(&from, &link).map(|()| ended.extend(cut.map(|_| name))),
            }
            .map_err(DiskError::io("linking", &from))?;
            let file = File::open(&link).map_err(DiskError::io("opening", &link))?;
            file.sync_all().map_err(DiskError::io("syncing", &link))?;
            let length = match cut.filter(|cut| cut.name == *name) {
                Some(cut) => cut.length,
                None => file.metadata().map_err(DiskError::io("reading", &link))?.len(),
            };
            list += &format!("{name} {length}\n");
            (summary.files, summary.bytes) = (summary.files + 1, summary.bytes + length);
        }
        ended.into_iter().try_for_each(|name| self.close_ended(name))?;
        let mut has_newest = BTreeSet::new();
        for name in self.cold.needed().into_iter().rev() {
            let (from, link) = (self.dir.join(name.to_string()), to.join(name.to_string()));
            let is_newest = !has_newest.contains(&(name.first, name.end));
            match if is_newest { copy_start(&from, &link, None) } else { fs::hard_link(&from, &link) } {
                // Nothing referred to it any more.
                Err(error) if error.kind() == ErrorKind::NotFound && !self.cold.needed().contains(&name) => continue,
                linked => linked.map_err(DiskError::io("linking", &from))?,
            }
            let length = fs::metadata(&link).map_err(DiskError::io("reading", &link))?.len();
            // A power failure must not make it shorter than the list says. Older files of a core were synced when full.
            if has_newest.insert((name.first, name.end)) {
                File::open(&link).and_then(|file| file.sync_all()).map_err(DiskError::io("syncing", &link))?;
            }
            list += &format!("{name} {length}\n");
            (summary.files, summary.bytes) = (summary.files + 1, summary.bytes + length);
        }
        if has_history {
            self.link_history(to).map_err(DiskError::io("linking the history into", to))?;
        }
        copy_small_files(&self.dir, to)?;
        for name in [FUNCTIONS_FILE, USERS_FILE].into_iter().filter(|name| to.join(name).exists()) {
            list += &format!("{name} = 1\n");
        }
        write_whole(&to.join("layout"), &self.layout_text()?)?;
        // Without its list the folder is no backup.
        write_checked(&to.join(LIST), &format!("format = {FORMAT}\n{list}"))?;
        Ok(summary)
    }
}

/// Gives a backup the first bytes of a file that may grow. On a disk without room for them it gets a link.
fn copy_start(from: &Path, to: &Path, length: Option<u64>) -> io::Result<()> {
    let source = File::open(from)?;
    let about = source.metadata()?;
    let length = length.unwrap_or(about.len());
    // The node's own files must not fall behind the links that follow this one.
    source.sync_all()?;
    if free_bytes(from) < length.saturating_add(LEFT_FREE) {
        return fs::hard_link(from, to);
    }
    let mut copy = File::options().write(true).create_new(true).mode(about.mode()).open(to)?;
    match io::copy(&mut source.take(length), &mut copy)? == length {
        true => Ok(()),
        false => Err(ErrorKind::UnexpectedEof.into()),
    }
}

/// Whether a folder has no list, and only files that a scheduled backup gets before its list. So it is none of an
/// operator's, such as one with the gathered parts of a cluster's backup.
fn is_unfinished(folder: &Path) -> bool {
    let is_early = |name: &str| {
        let is_small = ["layout", SHARDS_FILE, FUNCTIONS_FILE, USERS_FILE].contains(&name) || name.ends_with(".new");
        is_small || is_data_name(name)
    };
    files_in(folder).is_ok_and(|files| files.iter().all(|name| is_early(name)))
}

fn remove(backup: &Path) -> Result<(), DiskError> {
    // What is left of it after an error is no backup any more.
    let removed = fs::remove_file(backup.join(LIST)).and_then(|()| fs::remove_dir_all(backup));
    removed.map_err(DiskError::io("removing", backup))
}

/// Copies [`SHARDS_FILE`], [`FUNCTIONS_FILE`] and [`USERS_FILE`], as far as they exist.
pub(super) fn copy_small_files(from: &Path, to: &Path) -> Result<(), DiskError> {
    let shards = read_shards_file(from)?.map(String::into_bytes);
    for (name, bytes) in
        [(SHARDS_FILE, shards), (FUNCTIONS_FILE, read_functions(from)?), (USERS_FILE, read_users(from)?)]
    {
        let (Some(bytes), path) = (bytes, to.join(name)) else { continue };
        replace_file(&path, &bytes, FileRole::Private).map_err(DiskError::io("writing", &path))?;
    }
    Ok(())
}

fn read_small(path: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(DiskError::io("reading", path)),
    }
}

/// The bytes of [`FUNCTIONS_FILE`] in a data directory or a backup, if it has ever had that file.
///
/// # Errors
/// [`DiskError`]: the file cannot be read, or a backup has lost it.
pub fn read_functions(dir: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    read_listed(dir, FUNCTIONS_FILE)
}

/// The same for [`USERS_FILE`].
///
/// # Errors
/// As [`read_functions`].
pub fn read_users(dir: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    read_listed(dir, USERS_FILE)
}

fn read_listed(dir: &Path, name: &str) -> Result<Option<Vec<u8>>, DiskError> {
    let path = dir.join(name);
    let is_listed = || fs::read_to_string(dir.join(LIST)).is_ok_and(|list| number_in(&list, name).is_some());
    match read_small(&path)? {
        None if is_listed() => Err(DiskError::Missing(path)),
        bytes => Ok(bytes),
    }
}

/// The text of a backup's list; empty if the directory is no backup.
pub(super) fn list_in(dir: &Path) -> Result<String, DiskError> {
    match read_checked(&dir.join(LIST)) {
        Err(DiskError::Missing(_)) => Ok(String::new()),
        read => read,
    }
}

/// The files in the text of a backup's list, with their lengths.
pub(super) fn listed_files<'a>(path: &Path, list: &'a str) -> Result<Vec<(&'a str, u64)>, DiskError> {
    let parse = |line: &'a str| {
        let file = line.split_once(' ').filter(|(name, _)| is_data_name(name));
        let file = file.and_then(|(name, length)| Some((name, length.parse().ok()?)));
        file.ok_or_else(|| DiskError::damaged(path, 0, format!("{line:?} is no file")))
    };
    list.lines().filter(|line| !line.contains('=')).map(parse).collect()
}

/// Makes a directory that must not have any files yet.
pub(super) fn make_empty(dir: &Path) -> Result<(), DiskError> {
    make_directory(dir).map_err(DiskError::io("making", dir))?;
    let mut files = fs::read_dir(dir).map_err(DiskError::io("reading", dir))?;
    match files.next() {
        Some(_) => Err(DiskError::Layout { path: dir.to_owned(), why: "it is not empty".to_owned() }),
        None => Ok(()),
    }
}
