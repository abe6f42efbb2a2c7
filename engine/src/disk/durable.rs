//! The one way in which a small file is replaced and a directory is made, so that a power failure undoes neither.
//!
//! ```text
//!   follow links ─▶ write NAME.new with the old owner and mode ─▶ sync it ─▶ rename ─▶ sync the directory
//! ```
//!
//! A name is on disk only when its directory is synced. Every function here has done that when it returns. All block.
//!
//! Not here: logs, snapshots and cold files, which grow while they are open.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions, Permissions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use super::device;
use crate::system;

/// As many symbolic links as Linux follows.
const MOST_LINKS: usize = 40;

/// Whose a file or directory is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FileRole {
    /// A part of a node's locked directories. Only its owner may read a new one.
    Private,
    /// A file that an operator keeps, such as a secret. Only its owner may read a new one. Several processes may write
    /// it at once, and it may have further names or be a mount point.
    Operator,
}

/// Opens a file for writing. Only its owner may read one that this makes.
pub(super) fn private_writer() -> OpenOptions {
    let mut options = File::options();
    options.write(true).mode(0o600);
    options
}

/// Gives a file new contents, or makes it. Owner, group, mode and access lists stay, and so do symbolic links to it. A
/// reader or a crash finds the old contents or the new ones.
///
/// A rename cannot keep an operator's file that has hard links, is a mount point, or has an owner that this process may
/// not give. Such a file is overwritten, while a whole copy lies beside it.
///
/// # Errors
/// The system's. The file is as it was, unless the disk failed at the last step.
pub fn replace_file(path: &Path, bytes: &[u8], role: FileRole) -> io::Result<()> {
    let path = follow_links(path)?;
    let old = match fs::metadata(&path) {
        Ok(old) if old.is_file() => Some(old),
        Ok(old) if old.is_dir() => return Err(ErrorKind::IsADirectory.into()),
        Ok(_) => return Err(io::Error::new(ErrorKind::InvalidInput, "it is not a regular file")),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let draft = FileDraft::begin(&path, role)?;
    let has_owner = old.as_ref().map_or(Ok(true), |old| draft.inherit(&path, old))?;
    draft.write(bytes)?;
    let is_operators = role == FileRole::Operator;
    if is_operators && old.is_some_and(|old| old.nlink() > 1 || !has_owner) {
        match File::options().write(true).open(&path) {
            // Whoever may write the directory may still replace it.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {}
            file => return overwrite(&file?, bytes),
        }
    }
    match device::rename(&draft.path, &path) {
        Err(error) if is_operators && error.kind() == ErrorKind::ResourceBusy => {
            overwrite(&File::options().write(true).open(&path)?, bytes)
        }
        renamed => renamed.and_then(|()| sync_directory(directory_of(&path))),
    }
}

/// Makes an operator's file that is not there yet. Of several processes at once, one makes it.
///
/// # Errors
/// The system's; [`ErrorKind::AlreadyExists`] if the file is there.
pub fn create_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = follow_links(path)?;
    let draft = FileDraft::begin(&path, FileRole::Operator)?;
    draft.write(bytes)?;
    // Unlike a rename, a link never replaces a file.
    fs::hard_link(&draft.path, &path)?;
    drop(draft);
    sync_directory(directory_of(&path))
}

/// Makes a directory and its parents, as far as they are missing.
///
/// # Errors
/// The system's.
pub fn make_directory(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> =
        dir.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    missing.into_iter().try_for_each(|made| sync_directory(directory_of(made)))
}

/// Brings the names in a directory to disk.
///
/// # Errors
/// The system's.
pub fn sync_directory(dir: &Path) -> io::Result<()> {
    match File::open(dir).and_then(|dir| dir.sync_all()) {
        // Some shared folders cannot sync a directory, and nobody can sync one that they may only write.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::PermissionDenied) => Ok(()),
        synced => synced,
    }
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The name at the end of all symbolic links. No file needs to have it yet.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..MOST_LINKS {
        if !path.is_symlink() {
            return Ok(path);
        }
        path = directory_of(&path).join(fs::read_link(&path)?);
    }
    Err(rustix::io::Errno::LOOP.into())
}

/// Writes over the contents of a file. The part that needs new space comes first, so a full disk changes nothing.
fn overwrite(file: &File, bytes: &[u8]) -> io::Result<()> {
    let old = file.metadata()?.len();
    let (over, behind) = bytes.split_at(bytes.len().min(usize::try_from(old).unwrap_or(usize::MAX)));
    device::write_at(file, behind, old).inspect_err(|_| _ = file.set_len(old))?;
    device::write_at(file, over, 0)?;
    file.set_len(bytes.len() as u64)?;
    device::sync_all(file)
}

/// A new file beside the one that it will become. Dropping it removes its temporary name.
struct FileDraft {
    file: File,
    path: PathBuf,
}

impl FileDraft {
    fn begin(of: &Path, role: FileRole) -> io::Result<FileDraft> {
        let mut path = of.as_os_str().to_owned();
        path.push(".new");
        if role == FileRole::Operator {
            // Processes of different containers may have the same id.
            path.push(format!("-{:016x}", RandomState::new().hash_one(of)));
        } else {
            // A crash may have left it.
            let _ = fs::remove_file(&path);
        }
        let file = private_writer().create_new(true).open(&path)?;
        Ok(FileDraft { file, path: path.into() })
    }

    /// Takes over who may use the old file. Returns whether it has that file's owner and group.
    fn inherit(&self, path: &Path, old: &Metadata) -> io::Result<bool> {
        let new = self.file.metadata()?;
        let has_group = new.gid() == old.gid() || fchown(&self.file, None, Some(old.gid())).is_ok();
        if has_group {
            system::copy_attributes(path, &self.file);
        }
        // Another group must not get the rights of the old one.
        let mode = old.mode() & if has_group { 0o777 } else { 0o707 };
        if new.mode() & 0o777 != mode {
            self.file.set_permissions(Permissions::from_mode(mode))?;
        }
        let has_user = new.uid() == old.uid() || fchown(&self.file, Some(old.uid()), None).is_ok();
        Ok(has_user && has_group)
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        device::append(&self.file, bytes, &[])?;
        device::sync_all(&self.file)
    }
}

impl Drop for FileDraft {
    fn drop(&mut self) {
        // After a rename there is no such name.
        let _ = fs::remove_file(&self.path);
    }
}
