//! A folder for the files of the measured servers.

use std::fs;
use std::path::{Path, PathBuf};

use crate::figures::failure::RunFailure;

/// A folder that is removed when this is dropped.
#[derive(Debug)]
pub(crate) struct ScratchFolder(PathBuf);

impl ScratchFolder {
    /// Makes a folder in `below`, for this process.
    pub(crate) fn new(below: &Path) -> Result<ScratchFolder, RunFailure> {
        ScratchFolder::named(below, "bench")
    }

    /// The same for one of several.
    pub(crate) fn named(below: &Path, name: &str) -> Result<ScratchFolder, RunFailure> {
        let folder = below.join(format!("gridkv-{name}-{}", std::process::id()));
        fs::create_dir(&folder).map_err(RunFailure::io(format!("making {}", folder.display())))?;
        Ok(ScratchFolder(folder))
    }

    /// A new file in it. Returns its path, for a command line.
    pub(crate) fn file(&self, name: &str, text: &str) -> Result<String, RunFailure> {
        let path = self.0.join(name).display().to_string();
        fs::write(&path, text).map_err(RunFailure::io(format!("writing {path}")))?;
        Ok(path)
    }

    /// A new folder in it.
    pub(crate) fn folder(&self, name: &str) -> Result<PathBuf, RunFailure> {
        let folder = self.0.join(name);
        fs::create_dir(&folder).map_err(RunFailure::io(format!("making {}", folder.display())))?;
        Ok(folder)
    }
}

impl Drop for ScratchFolder {
    fn drop(&mut self) {
        // What stays is named after this program.
        let _ = fs::remove_dir_all(&self.0);
    }
}
