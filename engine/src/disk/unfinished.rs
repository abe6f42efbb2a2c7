//! Marks a data directory while `restore` or `salvage` fills it, so that no node starts in what a kill leaves.

use std::fs;
use std::path::Path;

use super::backup::make_empty;
use super::{DiskError, sync_directory};

const UNFINISHED_FILE: &str = "unfinished";
const WHY: &str = "`restore` or `salvage` has not finished making it; remove it, and run that command again";

/// A directory that is being filled. It stays marked unless it is [finished](UnfinishedDirectory::finish).
#[derive(Debug)]
#[must_use]
pub struct UnfinishedDirectory<'a>(&'a Path);

impl<'a> UnfinishedDirectory<'a> {
    /// Makes the directory, and marks it.
    ///
    /// # Errors
    /// [`DiskError`]: it is not empty, or cannot be written.
    pub(super) fn begin(dir: &'a Path) -> Result<UnfinishedDirectory<'a>, DiskError> {
        make_empty(dir)?;
        // Its name is all that counts, so it gets no other one first.
        let mark = dir.join(UNFINISHED_FILE);
        fs::write(&mark, WHY).and_then(|()| sync_directory(dir)).map_err(DiskError::io("writing", &mark))?;
        Ok(UnfinishedDirectory(dir))
    }

    /// Lets nodes start in it.
    ///
    /// # Errors
    /// [`DiskError`]: the mark cannot be removed.
    pub fn finish(self) -> Result<(), DiskError> {
        let mark = self.0.join(UNFINISHED_FILE);
        fs::remove_file(&mark).and_then(|()| sync_directory(self.0)).map_err(DiskError::io("removing", &mark))
    }
}

/// Refuses a directory that is marked.
pub(super) fn require_finished(dir: &Path) -> Result<(), DiskError> {
    match dir.join(UNFINISHED_FILE).exists() {
        true => Err(DiskError::Layout { path: dir.to_owned(), why: WHY.to_owned() }),
        false => Ok(()),
    }
}
