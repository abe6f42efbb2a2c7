//! Disks that can be made to stand still: an ext4 file system in a file for each node, which needs root.
//!
//! If this process is killed, the mounts stay, and one may stay frozen: `fsfreeze --unfreeze` ends that.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::full_disk::OwnDisks;
use crate::figures::failure::RunFailure;
use crate::servers::child::run_quietly;
use crate::servers::nodes::NodeProcesses;

/// The file takes room only for what is written.
const BYTES: u64 = 4 << 30;

/// Mounts one at the directory of each node, before any starts.
pub(in crate::chaos) fn mount(nodes: &NodeProcesses) -> Result<OwnDisks, RunFailure> {
    OwnDisks::mount_with(nodes, |dir| {
        let image = dir.with_extension("ext4");
        let making = || RunFailure::io(format!("making {}", image.display()));
        File::create(&image).and_then(|file| file.set_len(BYTES)).map_err(making())?;
        run_quietly("mkfs.ext4", &[OsStr::new("-q"), image.as_ref()])?;
        run_quietly("mount", &[OsStr::new("-oloop"), image.as_ref(), dir.as_ref()])?;
        // The mount keeps the file's bytes, and a node wants an empty directory.
        fs::remove_file(&image).and_then(|()| fs::remove_dir(dir.join("lost+found"))).map_err(making())
    })
}

/// Every write to a file system waits until this is dropped.
pub(super) struct FrozenDisk(PathBuf);

impl FrozenDisk {
    pub(super) fn at(dir: &Path) -> Result<FrozenDisk, RunFailure> {
        // `fsfreeze` would take any directory, and stop the disk that it is on.
        run_quietly("mountpoint", &[OsStr::new("-q"), dir.as_ref()])?;
        run_quietly("fsfreeze", &[OsStr::new("--freeze"), dir.as_ref()]).map(|()| FrozenDisk(dir.to_owned()))
    }
}

impl Drop for FrozenDisk {
    fn drop(&mut self) {
        if let Err(failure) = run_quietly("fsfreeze", &[OsStr::new("--unfreeze"), self.0.as_ref()]) {
            eprintln!("{failure}");
        }
    }
}
