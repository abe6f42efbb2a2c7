//! A [place](super) that is a folder. Only its owner may read it, because a backup has all keys and users.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};

use gridkv_net::feed::random_seed;

use super::super::format::LEASES;
use super::{BackupPlace, ListedObject, PlacedBytes};
use crate::refusal::Refusal;

pub(super) struct FolderPlace(pub(super) PathBuf);

fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Makes the name of a file last. Some network file systems do that by themselves, and refuse the call.
fn sync_name(path: &Path) -> io::Result<()> {
    match File::open(parent_of(path))?.sync_all() {
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => Ok(()),
        synced => synced,
    }
}

fn make_folder(path: &Path) -> io::Result<()> {
    if !path.try_exists()? {
        make_folder(parent_of(path))?;
        DirBuilder::new().mode(0o700).recursive(true).create(path)?;
        sync_name(path)?;
    }
    Ok(())
}

/// Writes a file under another name, and has `publish` give it its own.
fn write_whole<T>(path: &Path, bytes: &[u8], publish: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    make_folder(parent_of(path))?;
    let draft = parent_of(path).join(format!(".{:016x}.tmp", random_seed()));
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
    let published = file.write_all(bytes).and_then(|()| file.sync_all()).and_then(|()| publish(&draft));
    _ = fs::remove_file(&draft);
    published.and_then(|it| sync_name(path).map(|()| it))
}

fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl FolderPlace {
    fn failed(&self, doing: &str, name: &str, error: &io::Error) -> Refusal {
        Refusal::new(format!("{} cannot be {doing}: {error}", self.shown(name))).with_hint(match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "free some space there, or lower --keep",
            ErrorKind::PermissionDenied => "run this as the user who owns that folder",
            _ => "check the path, and the disk behind it",
        })
    }

    fn list_into(&self, folder: &str, all: &mut Vec<ListedObject>) -> io::Result<()> {
        for entry in unless_absent(fs::read_dir(self.0.join(folder)))?.into_iter().flatten() {
            let entry = entry?;
            let name = format!("{folder}/{}", entry.file_name().to_string_lossy());
            if entry.file_type()?.is_dir() {
                self.list_into(&name, all)?;
            } else if let Some(about) = unless_absent(fs::metadata(entry.path()))? {
                all.push(ListedObject { name, bytes: about.len(), written: about.modified().ok() });
            }
        }
        Ok(())
    }
}

impl BackupPlace for FolderPlace {
    fn shown(&self, name: &str) -> String {
        self.0.join(name).display().to_string()
    }

    fn read(&self, name: &str, most: usize) -> Result<Option<PlacedBytes>, Refusal> {
        let read = File::open(self.0.join(name)).and_then(|file| {
            let mut bytes = Vec::with_capacity(most.min(file.metadata()?.len() as usize));
            file.take(most as u64).read_to_end(&mut bytes).map(|_| PlacedBytes { bytes, tag: String::new() })
        });
        unless_absent(read).map_err(|error| self.failed("read", name, &error))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<String, Refusal> {
        let path = self.0.join(name);
        let written = write_whole(&path, bytes, |draft| {
            // Root may read the backups of another user, whose retention must be able to read that lease.
            if let Some(place) = name.starts_with(LEASES).then(|| fs::metadata(&self.0).ok()).flatten() {
                _ = [parent_of(draft), draft].map(|own| lchown(own, Some(place.uid()), None));
            }
            fs::rename(draft, &path)
        });
        written.map(|()| String::new()).map_err(|error| self.failed("written", name, &error))
    }

    fn write_new(&self, name: &str, bytes: &[u8]) -> Result<bool, Refusal> {
        let path = self.0.join(name);
        let publish = |draft: &Path| match fs::hard_link(draft, &path) {
            Ok(()) => Ok(true),
            Err(_) if path.try_exists()? => Ok(false),
            // The file system has no links.
            Err(_) => fs::rename(draft, &path).map(|()| true),
        };
        write_whole(&path, bytes, publish).map_err(|error| self.failed("written", name, &error))
    }

    fn list(&self, folder: &str) -> Result<Vec<ListedObject>, Refusal> {
        let mut all = Vec::new();
        self.list_into(folder, &mut all).map(|()| all).map_err(|error| self.failed("listed", folder, &error))
    }

    fn remove(&self, name: &str) -> Result<(), Refusal> {
        let path = self.0.join(name);
        let removed = match unless_absent(fs::remove_file(&path)) {
            // It goes with its last file. The folders of the first level stay, because others write there.
            Ok(_) if name.matches('/').count() > 1 => fs::remove_dir(parent_of(&path)).or(Ok(())),
            Ok(Some(())) => sync_name(&path),
            other => other.map(drop),
        };
        removed.map_err(|error| self.failed("removed", name, &error))
    }
}
