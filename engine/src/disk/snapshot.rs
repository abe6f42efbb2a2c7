//! Taking a snapshot: the core walks its shards in slices, and a separate thread writes them.
//!
//! ```text
//!   core                                thread
//!                                       syncs the log, makes the next one and the snapshot
//!   Step::Switch: appends there now
//!   Step::Walk: a slice of entries ───▶ a frame
//!   ...
//!   the last one ─────────────────────▶ syncs the new log, ends and syncs the snapshot, gives it its name,
//!                                       removes the files that it replaces
//!   Step::Done
//! ```
//!
//! A long collection is frozen when the walk meets it, and fills the next slices with its pages.

use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, SyncSender, TryRecvError, TrySendError, channel, sync_channel};
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;

use super::cold::{ColdCensus, PresentPieces};
use super::log::{Log, OpenLog};
use super::names::{FileKind, Name};
use super::space::LogFile;
use super::writers::SyncState;
use super::{DataDirectory, DiskError, HEAD, device};
use crate::cold::ColdShape;
use crate::facts::DataFacts;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Hlc;
use crate::journal::{FRAME_HEAD, JournalChange, JournalFrame};
use crate::store::{PendingCollections, Store};

/// Target size of a slice in bytes.
const SLICE_BYTES: usize = 256 << 10;
/// Most entries of a slice. It takes far less than half a millisecond.
const SLICE_ENTRIES: usize = 512;
/// Bytes of a page of a collection, which takes about as long.
const PAGE_BYTES: usize = 64 << 10;
/// Limit of slices queued for the thread.
const SLICES: usize = 8;

/// A running snapshot. Dropping it cancels it.
#[derive(Debug)]
pub struct Snapshot {
    slices: Option<SyncSender<Slice>>,
    said: Receiver<Said>,
    thread: Option<JoinHandle<()>>,
    /// Position of the walk; `None` before the switch.
    at: Option<(ShardId, KeyHash)>,
    /// Limit of entries for the next slice.
    limit: usize,
    /// Each page of a collection counts.
    entries: u64,
    pending: PendingCollections,
    /// Bytes of the logs that it replaces.
    covers: u64,
    /// [`Log::written`] at its last slice of entries.
    needs: u64,
    /// The last joint change at that time.
    needs_joint: u64,
    /// Up to there the new log has no changes, or says itself that it is on disk.
    confirmed: u64,
    /// A slice for which the queue had no room.
    waiting: Option<Slice>,
    /// The last slice that was as large as half of a usual queue. No further one is made until it is written.
    large: Weak<Vec<u8>>,
    /// The cold files that it refers to.
    census: ColdCensus,
}

/// Result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotStep {
    /// Call again now.
    More,
    /// The disk has work to do first: call again a little later.
    Wait,
    /// The snapshot is complete, with this many bytes.
    Done(u64),
}

#[derive(Debug)]
enum Slice {
    Records(Arc<Vec<u8>>, Hlc),
    /// The end, and what must be on disk before the snapshot counts.
    Last {
        entries: u64,
        facts: DataFacts,
        hlc: Hlc,
        log: Arc<LogFile>,
        cold: Option<(Vec<PathBuf>, PresentPieces)>,
    },
}

#[derive(Debug)]
enum Said {
    Begun(Box<OpenLog>),
    Done(u64),
    Failed(DiskError),
}

impl Snapshot {
    /// Begins a snapshot of the shards of a core's log, on a new thread.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn begin(log: &Log) -> io::Result<Snapshot> {
        let (place, old, shared, log) = (log.place.clone(), log.file(), log.shared(), log.next_name());
        let (slices, todo) = sync_channel(SLICES);
        let (says, said) = channel();
        let thread = place.writer_cpus().spawn(format!("gridkv-snap-{}", log.first), move || {
            let end = match write(&place, log, &|log| sync(&place, &shared, log), &old.file, &todo, &says) {
                Ok(Some(bytes)) => Said::Done(bytes),
                Ok(None) => return,
                Err(error) => Said::Failed(error),
            };
            // The disk frees the old log now, which takes long. After the message the core waits for this thread.
            drop(old);
            let _ = says.send(end);
        })?;
        let (slices, thread) = (Some(slices), Some(thread));
        Ok(Snapshot {
            slices,
            said,
            thread,
            at: None,
            limit: 1,
            entries: 0,
            pending: PendingCollections::default(),
            covers: 0,
            needs: 0,
            confirmed: 0,
            needs_joint: 0,
            waiting: None,
            large: Weak::new(),
            census: ColdCensus::default(),
        })
    }

    /// Does one slice of the work. `log` and `store` must be the core's.
    ///
    /// # Errors
    /// The snapshot has failed and must be dropped; the log continues.
    pub fn step(&mut self, log: &mut Log, store: &mut Store) -> Result<SnapshotStep, DiskError> {
        match self.said.try_recv() {
            Ok(Said::Begun(next)) => {
                self.covers = log.stats.since_snapshot;
                self.census = log.cold.as_ref().map(|cold| cold.borrow_mut().census()).unwrap_or_default();
                log.switch(*next, store.entries().last_hlc());
                self.confirmed = log.written();
                let first = ShardId(store.owned().start);
                self.at = Some((first, store.keyspace().first_hash(first)));
                return Ok(SnapshotStep::More);
            }
            Ok(Said::Done(bytes)) => {
                (log.stats.snapshots, log.stats.snapshot_bytes) = (log.stats.snapshots + 1, bytes);
                log.stats.since_snapshot -= self.covers;
                if let Some(cold) = &log.cold {
                    cold.borrow_mut().finished(&self.census);
                }
                return Ok(SnapshotStep::Done(bytes));
            }
            Ok(Said::Failed(error)) => {
                self.pending.release(store);
                log.stats.failed_snapshots += 1;
                return Err(error);
            }
            Err(TryRecvError::Empty) => {}
            Err(TryRecvError::Disconnected) => {
                log.stats.failed_snapshots += 1;
                let why = io::Error::other("the thread that writes it has ended");
                return Err(DiskError::io("taking a snapshot in", log.place().dir())(why));
            }
        }
        if let Some(slice) = self.waiting.take() {
            return Ok(self.send(slice));
        }
        let (Some((shard, from)), Some(_)) = (self.at, &self.slices) else { return Ok(SnapshotStep::Wait) };
        if shard.0 == store.owned().end && self.pending.is_empty() {
            // Damage to changes that the snapshot has must not pass for a torn end: it would be ahead of its log.
            if self.confirmed < self.needs && !log.has_failed() {
                if !log.confirm_synced(self.needs) {
                    return Ok(SnapshotStep::Wait);
                }
                (self.needs, self.confirmed) = (log.written(), log.written());
            }
            // The sync at the end covers only what the files have. It fails if the log has.
            if (log.appended() < self.needs || !log.joint.require_synced(self.needs_joint)) && !log.has_failed() {
                return Ok(SnapshotStep::Wait);
            }
            let cold = log.cold.as_ref().map(|cold| cold.borrow_mut().files_to_sync());
            let facts = store.entries_mut().journal().map(|journal| journal.facts.get());
            let last = Slice::Last {
                entries: self.entries,
                facts: facts.unwrap_or_default(),
                hlc: log.time_of(store.entries().last_hlc()),
                log: log.file(),
                cold,
            };
            return Ok(self.send(last));
        }
        if self.large.strong_count() > 0 {
            return Ok(SnapshotStep::Wait);
        }
        let mut records = Vec::with_capacity(SLICE_BYTES);
        match self.pending.is_empty() {
            true => self.walk(store, (shard, from), &mut records),
            false => self.pending.next_page(store, PAGE_BYTES, &mut |page| {
                page.write(&mut records);
                self.entries += 1;
            }),
        }
        (self.needs, self.needs_joint) = (log.written(), log.joint.last());
        if records.is_empty() {
            return Ok(SnapshotStep::More);
        }
        let records = Arc::new(records);
        if records.len() > SLICES * SLICE_BYTES / 2 {
            self.large = Arc::downgrade(&records);
        }
        Ok(self.send(Slice::Records(records, store.entries().last_hlc())))
    }

    /// Writes the records of the next entries.
    fn walk(&mut self, store: &mut Store, (shard, from): (ShardId, KeyHash), records: &mut Vec<u8>) {
        let next = store.changes_in_slices((shard, from), (self.limit, PAGE_BYTES), &mut self.pending, &mut |change| {
            change.write(records);
            self.entries += 1;
            if let JournalChange::Cold { key, len, place, .. } = change {
                self.census.add(place, key, ColdShape::of(len).len);
            }
        });
        self.limit = match records.len() {
            much if much > SLICE_BYTES => (self.limit / 2).max(1),
            little if little < SLICE_BYTES / 4 => (self.limit * 2).min(SLICE_ENTRIES),
            _ => self.limit,
        };
        let behind = ShardId(shard.0 + 1);
        self.at = Some(match next {
            Some(next) => (shard, next),
            None if behind.0 == store.owned().end => (behind, KeyHash(0)),
            None => (behind, store.keyspace().first_hash(behind)),
        });
    }

    /// Whether all entries are in slices. The snapshot ends with the next steps.
    pub fn has_walked(&self, store: &Store) -> bool {
        self.at.is_some_and(|(shard, _)| shard.0 == store.owned().end) && self.pending.is_empty()
    }

    /// It counts only with all that the log has so far.
    pub fn require(&mut self, log: &Log) {
        self.needs = log.written();
    }

    /// Whether the new log has begun. Notes in the older ones go with them.
    pub fn has_switched(&self) -> bool {
        self.at.is_some()
    }

    fn send(&mut self, slice: Slice) -> SnapshotStep {
        let Some(slices) = &self.slices else { return SnapshotStep::Wait };
        let is_last = matches!(slice, Slice::Last { .. });
        match slices.try_send(slice) {
            Ok(()) if is_last => {
                self.slices = None;
                SnapshotStep::Wait
            }
            // A thread that has ended has sent its reason. If not, the next call notices.
            Ok(()) | Err(TrySendError::Disconnected(_)) => SnapshotStep::More,
            Err(TrySendError::Full(slice)) => {
                self.waiting = Some(slice);
                SnapshotStep::Wait
            }
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.slices = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Syncs a file of the log.
type Sync<'a> = dyn Fn(&File) -> Result<(), DiskError> + 'a;

fn sync(place: &DataDirectory, shared: &SyncState, log: &File) -> Result<(), DiskError> {
    shared.sync(log).map_err(DiskError::io("syncing the log in", place.dir()))
}

/// Writes a snapshot, with the syncs and renames that belong to it. Returns its size in bytes, `None` if it was
/// cancelled.
fn write(
    place: &DataDirectory,
    log: Name,
    sync: &Sync<'_>,
    old: &File,
    todo: &Receiver<Slice>,
    says: &Sender<Said>,
) -> Result<Option<u64>, DiskError> {
    let _loan = place.lend_for_snapshot();
    // Syncs the old log early; only what is appended in the next moment is left for the sync at the end.
    sync(old)?;
    let _ = says.send(Said::Begun(Box::new(OpenLog::create(place, log)?)));
    let name = Name { kind: FileKind::Snapshot, ..log };
    let written = write_entries(place, &name, sync, old, todo);
    if !matches!(written, Ok(Some(_))) {
        let _ = std::fs::remove_file(place.dir().join(name.unfinished()));
    }
    written
}

fn write_entries(
    place: &DataDirectory,
    name: &Name,
    sync: &Sync<'_>,
    old: &File,
    todo: &Receiver<Slice>,
) -> Result<Option<u64>, DiskError> {
    let (file, salt) = place.begin(name)?;
    let path = place.dir().join(name.unfinished());
    let mut position = HEAD as u64;
    let mut append = |records: &[u8], hlc| -> io::Result<u64> {
        let frame = JournalFrame::new(records, position, 0, hlc, salt);
        device::append(&file, &frame.to_bytes(), records)?;
        let before = position;
        position += (FRAME_HEAD + records.len()) as u64;
        if let Some(bytes) = device::due_for_write_back(before..position) {
            device::write_back(&file, bytes);
        }
        Ok(position)
    };
    for slice in todo {
        match slice {
            Slice::Records(records, hlc) => {
                append(&records, hlc).map_err(DiskError::io("writing", &path))?;
            }
            Slice::Last { entries, facts, hlc, log, cold } => {
                facts.iter().try_for_each(|fact| place.store_fact(fact))?;
                // The snapshot refers to them, and the logs that have the same values are removed.
                if let Some((files, pieces)) = cold {
                    pieces.wait().map_err(DiskError::io("writing cold files in", place.dir()))?;
                    for path in files {
                        sync(&File::open(&path).map_err(DiskError::io("opening", &path))?)?;
                    }
                }
                place.sync()?;
                // Entries may be newer than the start of the new log, so that log must be on disk before the
                // snapshot counts.
                sync(old).and_then(|()| sync(&log.file))?;
                let mut end = Vec::new();
                JournalChange::End { entries }.write(&mut end);
                let bytes = append(&end, hlc).map_err(DiskError::io("writing", &path))?;
                place.finish(&file, name)?;
                place.remove_obsolete()?;
                return Ok(Some(bytes));
            }
        }
    }
    Ok(None)
}
