//! Sets the files of a damaged directory aside, so that a node can start empty and get its data from other nodes.
//!
//! Nothing is deleted before those have replaced it: `salvage` reads the folder like any directory. Backups stay where
//! they are.
//!
//! Not here: whether other nodes have the data, and when they have sent it (the driver).

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::checksum::{read_checked, write_checked};
use super::names::is_data_name;
use super::{DataDirectory, DiskError, LIST, SHARDS_FILE, lock, make_directory, number_in, sync_directory};

const FOLDER: &str = "damaged";
/// Its name while files are moved there. A start that finds it goes on with that.
const UNFINISHED: &str = "damaged.moving";
/// The file in it with the cluster's count of losses when its first files came.
const LOSSES: &str = "losses";

impl DataDirectory {
    /// Moves all data files of a directory that no node uses into a folder, and returns that. If files of an
    /// earlier call are still there, it is a numbered folder among them.
    ///
    /// # Errors
    /// [`DiskError`]. A further call goes on with the rest.
    pub fn set_aside(dir: &Path) -> Result<PathBuf, DiskError> {
        let (_lock, moving, first) = (lock(dir)?, dir.join(UNFINISHED), dir.join(FOLDER));
        let later = (2..).map(|number: u32| first.join(number.to_string()));
        let folder = std::iter::once(first.clone()).chain(later).find(|path| !path.exists()).expect("a free number");
        make_directory(&moving).map_err(DiskError::io("making", &moving))?;
        for name in super::files_in(dir)? {
            if ["layout", "history", LIST, SHARDS_FILE].contains(&name.as_str()) || is_data_name(&name) {
                let from = dir.join(&name);
                fs::rename(&from, moving.join(&name)).map_err(DiskError::io("moving", &from))?;
            }
        }
        sync_directory(&moving).and_then(|()| sync_directory(dir)).map_err(DiskError::io("syncing", dir))?;
        let moved = fs::rename(&moving, &folder).and_then(|()| sync_directory(&first));
        moved.and_then(|()| sync_directory(dir)).map_err(DiskError::io("moving", &moving))?;
        Ok(folder)
    }

    /// Whether [`DataDirectory::set_aside`] was cut short. The directory has only some of its files then.
    pub fn is_half_set_aside(dir: &Path) -> bool {
        dir.join(UNFINISHED).exists()
    }

    /// The folder with the files that are set aside, if there are any.
    pub fn damaged_files(dir: &Path) -> Option<PathBuf> {
        Some(dir.join(FOLDER)).filter(|folder| folder.exists())
    }

    /// Notes the cluster's count of losses beside the files that are set aside, unless it is there from earlier ones.
    ///
    /// # Errors
    /// [`DiskError::Io`].
    pub fn note_losses(dir: &Path, losses: u64) -> Result<(), DiskError> {
        let (path, has_earlier) = (dir.join(FOLDER).join(LOSSES), dir.join(FOLDER).join("2").exists());
        if has_earlier { Ok(()) } else { write_checked(&path, &format!("{LOSSES} = {losses}\n")) }
    }

    /// Whether the files that are set aside may have what the cluster has lost, now that it counts so many losses.
    pub fn may_have_lost_data(dir: &Path, losses: u64) -> bool {
        let noted = read_checked(&dir.join(FOLDER).join(LOSSES)).ok();
        noted.and_then(|text| number_in(&text, LOSSES)).unwrap_or(0) != losses
    }

    /// Removes that folder.
    ///
    /// # Errors
    /// [`DiskError::Io`].
    pub fn remove_damaged_files(dir: &Path) -> Result<(), DiskError> {
        let folder = dir.join(FOLDER);
        match fs::remove_dir_all(&folder) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(DiskError::io("removing", &folder)(error)),
            _ => Ok(()),
        }
    }
}
