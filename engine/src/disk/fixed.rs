//! Keeps the files of a backup from changing after it is finished.
//!
//! A hard link shows each later write to its file. So a file that is still appended to is copied, and a log that has
//! ended is closed now, as the next start would do. Before a backup a long log gets a successor, so that little is
//! copied.
//!
//! Not here: which files belong to a backup, and linking or copying them (`backup.rs`).

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use super::log::{Log, OpenLog};
use super::names::Name;
use super::read::LogFrames;
use super::space::is_full;
use super::{DataDirectory, DiskError, FileHead, LogCut};
use crate::hlc::Hlc;
use crate::journal::{FrameChanges, JournalChange, JournalFrame};

/// A log of more bytes is not copied, but ended.
const LONG_LOG: u64 = if cfg!(test) { 1 << 10 } else { 16 << 20 };

/// The file in which a log will go on.
#[derive(Debug)]
pub struct NextLog(OpenLog);

impl Log {
    /// If the log is long: work for another thread that makes its successor. No snapshot may run until
    /// [`Log::go_on_in`].
    pub fn successor(&self) -> Option<impl FnOnce() -> Result<NextLog, DiskError> + Send + use<>> {
        let (place, old, shared, name) = (self.place.clone(), self.file(), self.shared(), self.next_name());
        (self.cut().length > LONG_LOG).then_some(move || {
            shared.sync(&old.file).map_err(DiskError::io("syncing", &old.path))?;
            OpenLog::create(&place, name).map(NextLog)
        })
    }

    /// Appends there from now on.
    pub fn go_on_in(&mut self, next: NextLog, hlc: Hlc) {
        self.switch(next.0, hlc);
    }
}

impl DataDirectory {
    /// Marks a log as whole and on disk, if its core has gone on in the next. All logs are synced up to there.
    pub(super) fn close_ended(&self, name: &Name) -> Result<(), DiskError> {
        let mut next = LogFrames::open(self, &Name { number: name.number + 1, ..*name })?;
        let Some((frame, records)) = next.next()? else { return Ok(()) };
        let Some(Ok(JournalChange::After { length })) = FrameChanges::new(records).next() else { return Ok(()) };
        let (path, salt) = (self.path(name), FileHead { name: *name, keyspace: self.keyspace }.salt());
        let close = || {
            let file = File::options().write(true).open(&path)?;
            if file.metadata()?.len() == length {
                file.write_all_at(&JournalFrame::new(&[], length, length, frame.hlc, salt).to_bytes(), length)?;
                file.sync_data()?;
            }
            Ok(())
        };
        // Then the next start does it.
        close().or_else(|error| if is_full(&error) { Ok(()) } else { Err(DiskError::io("closing", &path)(error)) })
    }

    /// Adds to the logs of a backup that is not finished what their cores have appended between two cuts. The list
    /// stays as it is, so only a reader that asks for these bytes gets them.
    ///
    /// # Errors
    /// [`DiskError`]; the backup is whole without them.
    pub fn add_tails(&self, backup: &Path, cuts: &[LogCut], later: &[LogCut]) -> Result<(), DiskError> {
        for (cut, later) in cuts.iter().zip(later) {
            let (from, to) = (self.path(&cut.name), backup.join(cut.name.to_string()));
            let add = || {
                let (mut source, mut copy) = (File::open(&from)?, File::options().write(true).open(&to)?);
                if source.metadata()?.ino() != copy.metadata()?.ino() {
                    let end = if later.name == cut.name { later.length } else { source.metadata()?.len() };
                    source.seek(SeekFrom::Start(copy.seek(SeekFrom::End(0))?))?;
                    io::copy(&mut source.take(end.saturating_sub(cut.length)), &mut copy)?;
                    copy.sync_data()?;
                }
                Ok(())
            };
            add().map_err(DiskError::io("copying", &from))?;
        }
        Ok(())
    }
}
