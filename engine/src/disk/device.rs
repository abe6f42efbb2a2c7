//! Where the data directory writes, syncs and renames, so that a test can let the disk fail.
//!
//! Outside of tests these are the functions of `std`. A test names a directory and the operation at which its disk
//! fails: then a write is done by half, and ends with an error.

use std::fs::{self, File};
use std::io::{self, IoSlice, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::system;

/// Appends both parts, usually with one system call.
pub(super) fn append(mut file: &File, head: &[u8], body: &[u8]) -> io::Result<()> {
    #[cfg(test)]
    testing::on_write(file, head.len() + body.len(), &mut |half| file.write_all(&[head, body].concat()[..half]))?;
    let written = loop {
        match file.write_vectored(&[IoSlice::new(head), IoSlice::new(body)]) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            other => break other?,
        }
    };
    file.write_all(head.get(written..).unwrap_or_default())?;
    file.write_all(&body[written.saturating_sub(head.len())..])
}

/// Writes bytes at a place of a file.
pub(super) fn write_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    #[cfg(test)]
    testing::on_write(file, bytes.len(), &mut |half| file.write_all_at(&bytes[..half], offset))?;
    file.write_all_at(bytes, offset)
}

/// Forces the contents of a file to disk.
pub(super) fn sync(file: &File) -> io::Result<()> {
    #[cfg(test)]
    if testing::on_sync(file)? {
        return Ok(());
    }
    file.sync_data()
}

/// Forces a file to disk, with its owner and mode.
pub(super) fn sync_all(file: &File) -> io::Result<()> {
    #[cfg(test)]
    if testing::on_sync(file)? {
        return Ok(());
    }
    file.sync_all()
}

/// After this part of a file was appended: how many of its first bytes to [`write_back`], if it is time for that.
pub(super) fn due_for_write_back(appended: Range<u64>) -> Option<u64> {
    const EVERY: u64 = 4 << 20;
    Some(appended.end / EVERY * EVERY).filter(|mark| *mark > appended.start)
}

/// Has the kernel begin to write the first `bytes` of a file (0: all), and forget the pages it has written. Left to
/// itself, it collects pages until it stops all writers. It is a hint: the next sync reports errors.
pub(super) fn write_back(file: &File, bytes: u64) {
    system::uncache(file, bytes);
}

/// Gives a file another name.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    #[cfg(test)]
    testing::on_operation(from, false)?;
    fs::rename(from, to)
}

#[cfg(test)]
pub(super) mod testing {
    use std::collections::BTreeMap;
    use std::io::ErrorKind;
    use std::os::fd::AsRawFd;
    use std::path::PathBuf;
    use std::sync::{Mutex, PoisonError};

    use super::*;

    /// From a certain operation on, all fail for a while.
    #[derive(Clone, Copy, Debug)]
    pub(in crate::disk) struct DiskFault {
        /// How many operations succeed before.
        pub(in crate::disk) after: u32,
        /// How many fail.
        pub(in crate::disk) lasts: u32,
        /// A full disk fails only writes.
        pub(in crate::disk) error: ErrorKind,
    }

    static FAULTS: Mutex<BTreeMap<PathBuf, DiskFault>> = Mutex::new(BTreeMap::new());

    /// Sets the fault of a directory, or ends it.
    pub(in crate::disk) fn set_fault(dir: &Path, fault: Option<DiskFault>) {
        let faults = &mut *FAULTS.lock().unwrap_or_else(PoisonError::into_inner);
        match fault {
            Some(fault) => _ = faults.insert(dir.to_owned(), fault),
            None => _ = faults.remove(dir),
        }
    }

    /// Lets every disk hang until the result is dropped.
    pub(in crate::disk) fn hang() -> impl Drop {
        FAULTS.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn on_operation(path: &Path, is_write: bool) -> io::Result<()> {
        let faults = &mut *FAULTS.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(fault) = path.parent().and_then(|dir| faults.get_mut(dir)) else { return Ok(()) };
        if fault.after > 0 {
            fault.after -= 1;
        } else if fault.lasts > 0 && (is_write || fault.error != ErrorKind::StorageFull) {
            fault.lasts -= 1;
            return Err(fault.error.into());
        }
        Ok(())
    }

    fn path(file: &File) -> PathBuf {
        fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).unwrap_or_default()
    }

    /// `write` gets the number of bytes that are written before the error.
    pub(super) fn on_write(file: &File, len: usize, write: &mut dyn FnMut(usize) -> io::Result<()>) -> io::Result<()> {
        on_operation(&path(file), true).or_else(|error| write(len / 2).and(Err(error)))
    }

    /// Returns whether the disk is one of a test, for which nothing needs to be synced.
    pub(super) fn on_sync(file: &File) -> io::Result<bool> {
        let path = path(file);
        on_operation(&path, false)?;
        let faults = FAULTS.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(path.parent().is_some_and(|dir| faults.contains_key(dir)))
    }
}
