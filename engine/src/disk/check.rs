//! Looks at a directory without a node: what is missing, torn or damaged, and what can be saved of it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::backup::{self, listed_files};
use super::checksum::read_shards_file;
use super::cold::{ColdFiles, cold_values, has_cold_files};
use super::log::Log;
use super::migrations::StrayRecords;
use super::names::{FileKind, Newest};
use super::read::{CountedShards, LogFrames, shard_of};
use super::snapshot::{Snapshot, SnapshotStep};
use super::unfinished::{UnfinishedDirectory, require_finished};
use super::{DiskError, SHARDS_FILE, reopen, write_whole};
use crate::backend::{FILE_BACKEND, Registry, TIERED_BACKEND};
use crate::cold::{ColdPlace, ColdShape, ColdValues};
use crate::hlc::Hlc;
use crate::journal::{FrameChanges, JournalChange};
use crate::store::{Store, StoreConfig, with_loaded};

/// Pause while a snapshot waits for the disk.
const FOR_THE_DISK: Duration = Duration::from_millis(1);

/// Memory for saving a directory with cold files. Further values go to new ones.
const SALVAGE_MEMORY: u64 = if cfg!(test) { 32 << 10 } else { 64 << 20 };

/// The state of a file.
#[derive(Debug)]
pub enum FileState {
    /// All of it can be read.
    Whole,
    /// Its end was being written when the machine or the process stopped; the next start cuts off so many bytes.
    Torn(u64),
    /// A part that was on disk cannot be read, or the file is missing or too short.
    Faulty(DiskError),
}

/// What a check has found in a file.
#[derive(Debug)]
pub struct FileReport {
    /// The file.
    pub path: PathBuf,
    /// Bytes that can be read.
    pub bytes: u64,
    /// Changes in them; of a cold file, the values that are needed.
    pub records: u64,
    /// Its state.
    pub state: FileState,
}

/// What was saved of a damaged directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Salvaged {
    /// Entries in the new directory.
    pub entries: u64,
    /// Changes that were read from the old one.
    pub records: u64,
    /// Bytes of the old one that could not be read or were not used.
    pub lost_bytes: u64,
    /// Files that were missing or too short.
    pub missing: u64,
}

/// Reads all files of a directory that no node uses. Changes none of them.
///
/// # Errors
/// [`DiskError`] if the directory itself cannot be read. Faults of files are in their reports.
pub fn check(dir: &Path) -> Result<Vec<FileReport>, DiskError> {
    require_finished(dir)?;
    let place = Arc::new(reopen(dir)?);
    let mut cold = ColdCheck { files: cold_values(&place)?, reports: BTreeMap::new() };
    let names = place.names()?;
    let newest = Newest::new(&names);
    let (mut reports, list) = (Vec::new(), backup::list_in(dir)?);
    let of_backup = listed_files(dir, &list).unwrap_or_default();
    for name in names.iter().filter(|name| !newest.is_obsolete(name)) {
        let mut report = FileReport { path: place.path(name), bytes: 0, records: 0, state: FileState::Whole };
        let counts: Vec<bool> = (0..place.keyspace.shards.get()).map(|shard| newest.counts(name, shard)).collect();
        let look = |change: JournalChange<'_>| match change {
            JournalChange::Cold { key, len, place: at, .. }
                if counts[usize::from(shard_of(place.keyspace, &change))] =>
            {
                cold.examine(at, key, ColdShape::of(len).len);
            }
            _ => {}
        };
        let least = of_backup.iter().find(|(file, _)| *file == name.to_string()).map_or(0, |(_, length)| *length);
        let least = least.max(place.listed_length(name));
        if let Err(error) = examine((name.kind, least), LogFrames::open(&place, name), look, &mut report) {
            report.state = FileState::Faulty(error);
        }
        reports.push(report);
    }
    reports.extend(cold.reports.into_values());
    if let Err(error) = read_shards_file(dir) {
        reports.push(FileReport { path: dir.join(SHARDS_FILE), bytes: 0, records: 0, state: FileState::Faulty(error) });
    }
    for fault in place.faults()? {
        let (DiskError::Missing(path) | DiskError::Damaged { path, .. }) = &fault else { return Err(fault) };
        match reports.iter_mut().find(|report| report.path == *path) {
            Some(report) => report.state = FileState::Faulty(fault),
            None => {
                reports.push(FileReport { path: path.clone(), bytes: 0, records: 0, state: FileState::Faulty(fault) });
            }
        }
    }
    Ok(reports)
}

/// The cold files that snapshots refer to, with their reports by number.
struct ColdCheck {
    files: Rc<RefCell<ColdFiles>>,
    reports: BTreeMap<u64, FileReport>,
}

impl ColdCheck {
    fn examine(&mut self, place: ColdPlace, key: &[u8], len: usize) {
        let report = self.reports.entry(place.file()).or_insert_with(|| FileReport {
            path: self.files.borrow().path_of(place),
            bytes: 0,
            records: 0,
            state: FileState::Whole,
        });
        let damaged = |_| DiskError::damaged(&report.path, place.offset(), "the value there cannot be read");
        let present = self.files.borrow().require(place, key, len);
        match present.and_then(|()| self.files.load(place, key, len).map_err(damaged)) {
            Ok(_) => (report.records, report.bytes) = (report.records + 1, report.bytes + place.room(key.len(), len)),
            Err(error) => report.state = FileState::Faulty(error),
        }
    }
}

/// Reads a file, of which `least` bytes must be whole.
fn examine(
    (kind, least): (FileKind, u64),
    frames: Result<LogFrames, DiskError>,
    mut look: impl FnMut(JournalChange<'_>),
    report: &mut FileReport,
) -> Result<(), DiskError> {
    let mut frames = frames?;
    let (mut entries, mut end) = (0, None);
    while let Some((frame, records)) = frames.next()? {
        for change in FrameChanges::new(records) {
            let change = change.map_err(|error| DiskError::damaged(&report.path, frame.position, error.to_string()))?;
            report.records += 1;
            look(change);
            match change {
                JournalChange::End { entries } => end = Some(entries),
                JournalChange::Clear { .. } | JournalChange::After { .. } => {}
                _ => entries += 1,
            }
        }
    }
    let (to, len) = (frames.position(), frames.len());
    report.bytes = to;
    if kind == FileKind::Snapshot && (to < len || end != Some(entries)) {
        return Err(DiskError::damaged(&report.path, to, "the snapshot is incomplete"));
    }
    if to < least {
        return Err(DiskError::damaged(&report.path, to, "the data there was on disk, and cannot be read"));
    }
    if to < len && !frames.is_closed(to, len)? {
        frames.require_torn(to, len)?;
        if let torn @ 1.. = frames.unreadable_bytes(to, len)? {
            report.state = FileState::Torn(torn);
        }
    }
    Ok(())
}

/// Writes all that can be read of a directory into a new one, in which a node can start. Changes nothing in the old
/// one. Of a damaged file everything before the damage is used; with `beyond` whole frames behind it, too. Those may
/// bring back old values of entries whose later changes were lost.
///
/// The entries must fit into memory, as in a node; if there are cold files, only the keys.
///
/// # Errors
/// [`DiskError`]: the old directory is in use or has no layout, or the new one is not empty or cannot be written.
pub fn salvage(from: &Path, to: &Path, beyond: bool) -> Result<Salvaged, DiskError> {
    let (salvaged, unfinished) = begin_salvage(from, to, beyond)?;
    unfinished.finish().map(|()| salvaged)
}

/// As [`salvage`], for a caller that adds files of its own.
///
/// # Errors
/// The same.
pub fn begin_salvage<'a>(
    from: &Path,
    to: &'a Path,
    beyond: bool,
) -> Result<(Salvaged, UnfinishedDirectory<'a>), DiskError> {
    require_finished(from)?;
    let old = Arc::new(reopen(from)?);
    let unfinished = UnfinishedDirectory::begin(to)?;
    write_whole(&to.join("layout"), &old.layout_text()?)?;
    let place = Arc::new(reopen(to)?);
    let keyspace = place.keyspace();
    let (backend, max_memory) =
        if has_cold_files(from)? { (TIERED_BACKEND, SALVAGE_MEMORY) } else { (FILE_BACKEND, 0) };
    let config = StoreConfig { keyspace, owned: 0..keyspace.shards.get(), max_memory, ..StoreConfig::default() };
    let backend = Registry::default().make(backend, &config.backend()).expect("the backend exists");
    let mut store = Store::new(config, backend);
    let (mut log, _) = Log::open(&place, &mut store, || {})?;

    let mut cold = cold_values(&old)?;
    let missing = match old.faults() {
        // The list of a backup is damaged, and its files may be whole.
        Err(DiskError::Damaged { .. }) => 1,
        faults => faults?.len() as u64,
    };
    let (mut salvaged, mut hlc) = (Salvaged { missing, ..Salvaged::default() }, Hlc::ZERO);
    let names = old.names()?;
    let newest = Newest::new(&names);
    let strays = StrayRecords::of(&old)?;
    for name in names.iter().filter(|name| !newest.is_obsolete(name)) {
        let shards = CountedShards::new(&newest, name, &(0..keyspace.shards.get()));
        let Ok(mut frames) = LogFrames::open(&old, name) else {
            // Its first bytes are wrong, and with them the checksums of all others.
            salvaged.lost_bytes += fs::metadata(old.path(name)).map_or(0, |about| about.len());
            continue;
        };
        loop {
            while let Some((frame, records)) = frames.next()? {
                hlc = hlc.max(frame.hlc);
                for change in FrameChanges::new(records).map_while(Result::ok) {
                    // The new directory has all shards in one file, where no record is out of place.
                    if !shards.has(shard_of(keyspace, &change)) && !strays.has(name, &shards, &change) {
                        continue;
                    }
                    let restored = match change {
                        // Values that are not in memory come into it.
                        JournalChange::Cold { key, len, meta, place } => {
                            let ColdShape { len, kind } = ColdShape::of(len);
                            let Ok(value) = cold.load(place, key, len) else {
                                salvaged.lost_bytes += len as u64;
                                continue;
                            };
                            with_loaded((key, &value, meta), kind, |change| store.restore(change))
                        }
                        change => store.restore(change),
                    };
                    // What does not fit into the state is left out.
                    salvaged.records += u64::from(restored.is_ok());
                }
            }
            let (to, len) = (frames.position(), frames.len());
            if to >= len || !beyond || !frames.find_next()? {
                salvaged.lost_bytes += frames.unreadable_bytes(to, len)?;
                break;
            }
            salvaged.lost_bytes += frames.position() - to;
        }
    }
    store.restored(hlc);
    let mut snapshot = Snapshot::begin(&log).map_err(DiskError::io("starting a thread for", to))?;
    loop {
        match snapshot.step(&mut log, &mut store)? {
            SnapshotStep::More => {}
            SnapshotStep::Wait => std::thread::sleep(FOR_THE_DISK),
            SnapshotStep::Done(_) => break,
        }
    }
    log.close(hlc).map_err(|why| DiskError::io("writing", to)(std::io::Error::other(why)))?;
    salvaged.entries = store.len();
    Ok((salvaged, unfinished))
}
