//! Whether the data of this node is only a part of a primary's. The mark outlives links, and on disk the process.
//!
//! ```text
//!   write and sync `incomplete` ─▶ remove the old data ─▶ copy ─▶ sync the logs ─▶ remove `incomplete`
//! ```
//!
//! So wherever a process or the power fails, a directory without that file has a whole state.
//!
//! In a cluster of several nodes the map has the place of the file. The link changes a mark of its own, and waits until
//! a task has published that. The mark of each node repeats the map.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use gridkv_engine::disk::{FileRole, INCOMPLETE_FILE, replace_file, sync_directory};

/// The mark of a node. Only one thread at a time changes it.
#[derive(Debug, Default)]
pub(crate) struct CopyMark {
    /// Counts the changes; odd while the copy is incomplete.
    changes: AtomicU64,
    /// The data directory, if its files outlive the process.
    dir: OnceLock<PathBuf>,
    /// The primary of a copy that an earlier process has not completed.
    found: OnceLock<(String, u16)>,
    /// Of a link for a cluster: the last value of `changes` that is in the map.
    published: Option<AtomicU64>,
}

impl CopyMark {
    /// The mark of a link for a cluster, which says what the map does.
    pub(crate) fn for_cluster(is_whole: bool) -> CopyMark {
        let changes = u64::from(!is_whole);
        CopyMark { changes: changes.into(), published: Some(changes.into()), ..CopyMark::default() }
    }

    /// The count of changes, if the last one is not in the map yet.
    pub(crate) fn unpublished(&self) -> Option<u64> {
        let published = self.published.as_ref()?.load(Ordering::Acquire);
        Some(self.changes.load(Ordering::Acquire)).filter(|changes| *changes != published)
    }

    /// Notes that the map has the state after so many changes.
    pub(crate) fn on_published(&self, changes: u64) {
        self.published.iter().for_each(|published| published.store(changes, Ordering::Release));
    }

    /// Changes the mark in memory alone.
    pub(crate) fn set_whole(&self, is_whole: bool) {
        match is_whole {
            true => _ = self.changes.fetch_add(u64::from(self.is_incomplete()), Ordering::AcqRel),
            false => self.raise(),
        }
    }

    /// Looks for the mark of an earlier process. Each core calls it at its start; the first one looks.
    pub(crate) fn open(&self, dir: &Path) {
        self.dir.get_or_init(|| {
            self.find(&dir.join(INCOMPLETE_FILE));
            dir.to_owned()
        });
    }

    fn find(&self, path: &Path) {
        let text = match fs::read_to_string(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return,
            // The name alone counts.
            read => read.unwrap_or_default(),
        };
        let mut words = text.split_whitespace();
        let (host, port) = (words.next().unwrap_or("?"), words.next().and_then(|port| port.parse().ok()).unwrap_or(0));
        tracing::error!(
            host,
            port,
            mark = ?path,
            "the data on disk is an incomplete copy of a primary, so it is not served: REPLICAOF host port copies \
             again, REPLICAOF NO ONE empties this node; to serve the part as it is, remove the mark and start again"
        );
        self.found.get_or_init(|| (host.to_owned(), port));
        self.raise();
    }

    /// The primary that [`CopyMark::open`] has found.
    pub(super) fn found(&self) -> Option<&(String, u16)> {
        self.found.get()
    }

    #[inline]
    pub(crate) fn is_incomplete(&self) -> bool {
        self.whole_since().is_none()
    }

    /// A number that stays the same for as long as the data stays whole; `None` if it is not.
    #[inline]
    pub(crate) fn whole_since(&self) -> Option<u64> {
        Some(self.changes.load(Ordering::Acquire)).filter(|changes| changes.is_multiple_of(2))
    }

    /// Stops readers at once. The disk does not know it yet.
    pub(super) fn raise(&self) {
        self.changes.fetch_or(1, Ordering::AcqRel);
    }

    /// Raises the mark for a new copy. That is a change even if it was raised: a link for a cluster must ask the map
    /// whether it may still remove all data.
    pub(super) fn raise_anew(&self) {
        self.raise();
        self.changes.fetch_add(2, Ordering::AcqRel);
    }

    /// Writes the file, with the host and the port of the primary. Blocks.
    pub(super) fn write(&self, host: &str, port: u16) -> io::Result<()> {
        let Some(dir) = self.dir.get() else { return Ok(()) };
        let path = dir.join(INCOMPLETE_FILE);
        replace_file(&path, format!("{host} {port}\n").as_bytes(), FileRole::Private).or_else(|_| {
            // An empty file needs no block of a full disk.
            File::options().append(true).create(true).open(&path)?;
            sync_directory(dir)
        })
    }

    /// Declares the data whole. The logs must have all of it; whatever `fsync` says, they are synced. Blocks.
    ///
    /// # Errors
    /// The system's error. The mark stays then.
    pub(crate) fn clear(&self) -> io::Result<()> {
        if let Some(dir) = self.dir.get() {
            for entry in fs::read_dir(dir)? {
                let path = entry?.path();
                if path.extension().is_some_and(|kind| kind == "log") {
                    // A snapshot that replaces a log is synced before the log goes.
                    unless_gone(File::open(path).and_then(|log| log.sync_data()))?;
                }
            }
            unless_gone(fs::remove_file(dir.join(INCOMPLETE_FILE)))?;
            sync_directory(dir)?;
        }
        self.set_whole(true);
        Ok(())
    }
}

fn unless_gone(done: io::Result<()>) -> io::Result<()> {
    done.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A directory in the place of the temporary file stands for a full disk.
    #[test]
    fn a_mark_whose_text_cannot_be_written_is_found_after_a_restart() {
        let dir = crate::scratch::Scratch::new("mark");
        fs::create_dir_all(dir.join("incomplete.new/in the way")).unwrap();
        let (before, after) = (CopyMark::default(), CopyMark::default());
        before.open(&dir);
        before.write("host", 6379).unwrap();
        after.open(&dir);
        assert_eq!(after.found(), Some(&("?".to_owned(), 0)));
    }
}
