//! Directories whose data does not outlast the node (backend `lsm-memory`).
//!
//! A file `scratch` marks such a directory. It is emptied at the start, and again at the end. A killed process leaves
//! its files until the next start. Only files with names of this crate are removed, and a directory with data but
//! without the mark is refused.

use std::path::Path;

use super::names::is_data_name;
use super::{DataDirectory, DiskError, files_in, remove_if_present};
use crate::hash::ShardCount;

const MARK: &str = "scratch";

impl DataDirectory {
    /// As [`DataDirectory::open`], without the data that is there, and removes its files at the end.
    ///
    /// # Errors
    /// As [`DataDirectory::open`], and if the directory has data that is meant to last.
    pub fn open_scratch(
        dir: &Path,
        shards: ShardCount,
        seed: Option<u64>,
        random: u64,
    ) -> Result<DataDirectory, DiskError> {
        let mark = dir.join(MARK);
        if dir.join("layout").exists() && !mark.exists() {
            let why = "it holds data that is to last, and this backend would remove it".to_owned();
            return Err(DiskError::Layout { path: dir.to_owned(), why });
        }
        // Another node may be using it.
        let lock = super::lock(dir)?;
        remove_all(dir)?;
        super::write_whole(&mark, "The files here are removed at each start.\n")?;
        drop(lock);
        let mut place = DataDirectory::open(dir, shards, seed, random)?;
        place.is_scratch = true;
        Ok(place)
    }
}

/// Removes the data in a directory, but not its lock and its mark.
pub(super) fn remove_all(dir: &Path) -> Result<(), DiskError> {
    for file in files_in(dir)? {
        let name = file.strip_suffix(".new").unwrap_or(&file);
        if ["layout", super::LIST, super::space::RESERVE].contains(&name) || is_data_name(name) {
            remove_if_present(&dir.join(&file))?;
        }
    }
    Ok(())
}
