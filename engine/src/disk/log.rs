//! The log of a core: its frames, its files, and how far it has come.
//!
//! ```text
//!   ──────────── synced ──────────── appended ──────────── written ──▶ bytes since the start
//!    survives a power failure │ survives the process │ waits for the log's thread
//! ```
//!
//! Not here: the threads that do the work (`writers.rs`).

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::backup::LogCut;
use super::cold::{ColdFiles, has_cold_files};
use super::joint::{JointChange, JointCut, JointParts};
use super::names::{FileKind, Name};
use super::read::{self, PlainRestore, Restored, StoreRecovery};
use super::space::{LogFile, LogSpace, is_full};
use super::writers::{LogWriters, QueuedFrame, SyncState, Wake};
use super::{DataDirectory, DiskError, FileRead, HEAD};
use crate::cold::ColdError;
use crate::facts::{DataFact, DataFacts, SharedFacts};
use crate::hlc::Hlc;
use crate::journal::{FRAME_HEAD, JournalChange};
use crate::store::Store;

/// Most bytes that wait for the log's thread, besides the last frame.
const MOST_QUEUED: u64 = 64 << 20;

/// Counters of a core's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Bytes appended since the start.
    pub written: u64,
    /// Of these, bytes known to be on disk.
    pub synced: u64,
    /// Times that the log was synced.
    pub syncs: u64,
    /// The longest time that an append has taken. Replies wait for it.
    pub longest_append: Duration,
    /// Bytes of logs that the next start has to read.
    pub since_snapshot: u64,
    /// Snapshots finished since the start.
    pub snapshots: u64,
    /// Snapshots that failed since the start.
    pub failed_snapshots: u64,
    /// Bytes of the last snapshot.
    pub snapshot_bytes: u64,
}

/// The log of one core.
#[derive(Debug)]
pub struct Log {
    pub(super) place: Arc<DataDirectory>,
    file: OpenLog,
    /// The previous file, whose end may not be on disk while another thread has it. The last owner of a removed file
    /// waits until the disk has freed it, so that must not be the core.
    last: Weak<LogFile>,
    pub(super) writers: LogWriters,
    pub(super) joint: JointParts,
    /// How far a sync was requested.
    asked: u64,
    most_queued: u64,
    /// The latest time of a frame.
    latest: Hlc,
    /// The values that are not in memory, with the backend `tiered`.
    pub(super) cold: Option<Rc<RefCell<ColdFiles>>>,
    pub(super) stats: LogStats,
    /// The facts that the store has made true, and those of them that were passed on to the layout.
    facts: SharedFacts,
    stored_facts: DataFacts,
}

/// The file that is appended to.
#[derive(Debug)]
pub(super) struct OpenLog {
    pub(super) name: Name,
    file: Arc<LogFile>,
    /// Its length in bytes.
    position: u64,
    /// Bytes appended to all earlier files. The total of appended bytes is at most this plus `position`.
    before: u64,
}

impl OpenLog {
    /// Creates a log under its final name.
    pub(super) fn create(place: &DataDirectory, name: Name) -> Result<OpenLog, DiskError> {
        let (file, salt) = place.begin(&name)?;
        place.finish(&file, &name)?;
        let file = Arc::new(LogFile { file, path: place.path(&name), salt });
        Ok(OpenLog { name, file, position: HEAD as u64, before: 0 })
    }
}

impl Log {
    /// Restores the store's shards from the directory into the store, which must be empty, and begins a new log
    /// for them. That gives the directory this program's format. From now on, append what the store changes. `wake` is
    /// called from another thread when more is appended or synced, or when the log has failed.
    ///
    /// # Errors
    /// [`DiskError`]; the store must not be used then.
    pub fn open(
        place: &Arc<DataDirectory>,
        store: &mut Store,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Result<(Log, Restored), DiskError> {
        Log::open_within(place, store, wake, &|_| Ok(()))
    }

    /// As [`Log::open`]. Whenever the data has grown by about a MiB, it asks `room` whether the process may take so
    /// many further bytes.
    ///
    /// # Errors
    /// As [`Log::open`]. A refusal of `room` becomes [`DiskError::Io`] of the kind `OutOfMemory`, with its text.
    pub fn open_within(
        place: &Arc<DataDirectory>,
        store: &mut Store,
        wake: impl Fn() + Send + Sync + 'static,
        room: &dyn Fn(usize) -> Result<(), String>,
    ) -> Result<(Log, Restored), DiskError> {
        Log::open_with_notes(place, store, wake, room, &mut PlainRestore)
    }

    /// As [`Log::open_within`]. `notes` gets what a replicated log has noted about the store's shards.
    pub fn open_with_notes(
        place: &Arc<DataDirectory>,
        store: &mut Store,
        wake: impl Fn() + Send + Sync + 'static,
        room: &dyn Fn(usize) -> Result<(), String>,
        notes: &mut dyn StoreRecovery,
    ) -> Result<(Log, Restored), DiskError> {
        let (owned, wake): (_, Wake) = (store.owned(), Arc::new(wake));
        let space = LogSpace::new(place, owned.len());
        let cores = space.cores;
        let writers = LogWriters::start(space, owned.start, &place.joint.waking_waiters(owned.start, wake.clone()))
            .map_err(DiskError::io("starting a thread for", place.dir()))?;
        place.joint.add(owned.start, writers.shared.clone(), wake.clone());
        let mut cold = None;
        if store.entries().is_tiered() {
            let files = ColdFiles::open(place, owned.clone(), writers.shared.clone(), wake)?;
            let files = cold.insert(Rc::new(RefCell::new(files)));
            store.entries_mut().keep_cold_in(Box::new(files.clone()));
        } else if has_cold_files(place.dir())? {
            let why = "it has cold files, which only the backend `tiered` reads".to_owned();
            return Err(DiskError::Layout { path: place.dir().to_owned(), why });
        }
        let restored = read::read(place, store, cold.as_deref(), room, notes)?;
        let name = Name { start: place.start, number: 0, kind: FileKind::Log, first: owned.start, end: owned.end };
        let _turn = place.turn_to_start();
        let _loan = place.lend_for_start(cores);
        place.store_format()?;
        let file = OpenLog::create(place, name)?;
        let stats = LogStats { since_snapshot: restored.log_bytes, ..LogStats::default() };
        let log = Log {
            place: place.clone(),
            file,
            last: Weak::new(),
            writers,
            joint: JointParts::new(place.joint.clone(), owned.start),
            asked: 0,
            most_queued: MOST_QUEUED,
            latest: Hlc::ZERO,
            cold,
            stats,
            facts: store.entries_mut().journal().map(|journal| journal.facts.clone()).unwrap_or_default(),
            stored_facts: DataFacts::default(),
        };
        log.look_for_room();
        log.wait_for_appends();
        Ok((log, restored))
    }

    /// Lowers how many bytes may be queued for the log, and how many for cold files, before the core itself waits for
    /// the disk.
    pub fn limit_queues(&mut self, bytes: u64) {
        self.most_queued = bytes.min(MOST_QUEUED);
        if let Some(cold) = &self.cold {
            cold.borrow_mut().limit_queue(self.most_queued as usize);
        }
    }

    /// Has the layout say that the directory has notes, before any further frame is appended. The log fails if that is
    /// not possible.
    pub fn announce_notes(&self) {
        self.writers.store_fact(DataFact::Notes);
    }

    /// Takes the records, and has them appended as one frame. [`Log::appended`] tells when that is done.
    ///
    /// It waits only if 64 MiB are queued already, or the amount of [`Log::limit_queues`]. A caller that must not wait
    /// holds its writers back before.
    pub fn append(&mut self, records: &mut Vec<u8>, hlc: Hlc) {
        self.append_then(records, hlc, false);
    }

    /// As [`Log::append`], and with `is_sync_due` as [`Log::require_synced`] for that frame. The core is then woken
    /// only after the sync.
    pub fn append_then(&mut self, records: &mut Vec<u8>, hlc: Hlc, is_sync_due: bool) {
        if self.written() - self.appended() >= self.most_queued {
            self.wait_for_appends();
        }
        if !records.is_empty() {
            let records = std::mem::replace(records, self.writers.buffer());
            self.stats.since_snapshot += self.queue(records, hlc, is_sync_due);
        }
    }

    /// Passes a frame to the thread. Returns its length.
    fn queue(&mut self, records: Vec<u8>, hlc: Hlc, is_sync_due: bool) -> u64 {
        if self.facts.get() != self.stored_facts {
            self.stored_facts = self.facts.get();
            self.stored_facts.iter().for_each(|fact| self.writers.store_fact(fact));
        }
        self.latest = self.latest.max(hlc);
        let (position, grown) = (self.file.position, (FRAME_HEAD + records.len()) as u64);
        // How much of this file is known to be on disk.
        let synced = self.synced().saturating_sub(self.file.before).saturating_add(HEAD as u64).min(position);
        self.writers.append(QueuedFrame { to: self.file(), records, position, synced, hlc, is_sync_due });
        self.file.position += grown;
        self.stats.written += grown;
        if is_sync_due {
            self.asked = self.stats.written;
        }
        grown
    }

    /// Syncs the log up to `upto`, and then appends a frame that says so. Returns whether that is done.
    pub(super) fn confirm_synced(&mut self, upto: u64) -> bool {
        if self.synced() < upto {
            self.sync();
            return false;
        }
        // An empty frame would mean that the log is closed. Readers of a log skip this record.
        let mut records = Vec::new();
        JournalChange::End { entries: 0 }.write(&mut records);
        self.append(&mut records, self.latest);
        true
    }

    /// The time for a frame that follows all present ones, when the store's clock says `hlc`.
    pub(super) fn time_of(&self, hlc: Hlc) -> Hlc {
        hlc.max(self.latest)
    }

    /// Bytes that the log can take even if the disk is full.
    pub fn room(&self) -> u64 {
        self.writers.shared.room_upto().saturating_sub(self.written())
    }

    /// Whether the disk has refused the log or a cold file more space. Stop making changes then: a frame for which
    /// there is no room waits until there is, and all later ones with it.
    #[inline]
    pub fn is_short_of_room(&self) -> bool {
        self.writers.shared.is_short()
    }

    /// Has the log's thread ask the disk for space again.
    pub fn look_for_room(&self) {
        self.writers.hold(self.file(), self.file.position);
    }

    /// Waits until all frames are appended, or the log has failed.
    pub fn wait_for_appends(&self) {
        self.writers.wait();
    }

    /// Bytes of all frames since the start.
    #[inline]
    pub fn written(&self) -> u64 {
        self.stats.written
    }

    /// Of these, the bytes that the operating system has. They survive this process.
    #[inline]
    pub fn appended(&self) -> u64 {
        self.writers.shared.appended()
    }

    /// Of these, the bytes that are on disk.
    #[inline]
    pub fn synced(&self) -> u64 {
        self.writers.shared.synced()
    }

    /// Starts a sync of everything appended. Does nothing while another sync runs: call it again when that has
    /// ended.
    pub fn sync(&mut self) {
        if self.asked > self.synced() || self.asked == self.stats.written || self.has_failed() {
            return;
        }
        self.asked = self.stats.written;
        self.writers.sync(self.file());
    }

    /// Has the log synced up to that position as soon as possible. Appends may wait for that sync, so it is for a
    /// caller whose output waits for syncs anyway.
    #[inline]
    pub fn require_synced(&mut self, position: u64) {
        if self.asked < position.min(self.stats.written) {
            self.asked = self.stats.written;
            self.writers.sync_now(self.file());
        }
    }

    /// Syncs everything appended, and waits for it.
    ///
    /// # Errors
    /// The failure, of this call or an earlier one.
    pub fn sync_now(&mut self) -> Result<(), String> {
        self.wait_for_appends();
        let mut files = self.last.upgrade().into_iter().chain([self.file()]);
        let synced = files.try_for_each(|log| self.writers.shared.sync(&log.file));
        debug_assert!(synced.is_ok() || self.has_failed());
        if let Some(failure) = self.failure() {
            return Err(failure);
        }
        self.writers.shared.note_synced(self.stats.written);
        self.place.joint.wake_waiters(self.file.name.first);
        Ok(())
    }

    /// Must be the last call. Syncs everything appended, and marks the end of the file as synced. If the file
    /// cannot be read later, it is known to be damaged.
    ///
    /// # Errors
    /// As [`Log::sync_now`].
    pub fn close(&mut self, hlc: Hlc) -> Result<(), String> {
        self.writers.shared.give_up_waiting();
        self.sync_now()?;
        if self.stats.written == 0 {
            return Ok(());
        }
        self.queue(Vec::new(), self.time_of(hlc), false);
        self.writers.release();
        self.sync_now()?;
        match self.place.list(&self.file.name, self.file.position) {
            // All data is on disk. The list only helps to notice a later loss.
            Err(DiskError::Io { source, .. }) if is_full(&source) => Ok(()),
            listed => listed.map_err(|error| error.to_string()),
        }
    }

    /// Where the log is now, for a backup.
    pub fn cut(&self) -> LogCut {
        LogCut { name: self.file.name, length: self.file.position, written: self.written() }
    }

    /// Whether the file of a cut has everything before it.
    pub fn has_reached(&self, cut: &LogCut) -> bool {
        self.appended() >= cut.written
    }

    /// Whether the log has failed and cannot be used any more.
    #[inline]
    pub fn has_failed(&self) -> bool {
        self.writers.shared.failure().is_some()
    }

    /// Why the log has failed, if it has. Data appended since the last sync may be lost.
    pub fn failure(&self) -> Option<String> {
        self.writers.shared.failure().cloned()
    }

    /// Counters.
    pub fn stats(&self) -> LogStats {
        let shared = &self.writers.shared;
        LogStats { synced: self.synced(), syncs: shared.syncs(), longest_append: shared.longest_append(), ..self.stats }
    }

    /// The node's data directory.
    pub fn place(&self) -> &Arc<DataDirectory> {
        &self.place
    }

    /// The name of the log that follows this one.
    pub(super) fn next_name(&self) -> Name {
        Name { number: self.file.name.number + 1, ..self.file.name }
    }

    /// State for other threads that sync this log.
    pub(super) fn shared(&self) -> Arc<SyncState> {
        self.writers.shared.clone()
    }

    /// The file that is appended to.
    pub(super) fn file(&self) -> Arc<LogFile> {
        self.file.file.clone()
    }

    /// Continues in a new file.
    pub(super) fn switch(&mut self, mut next: OpenLog, hlc: Hlc) {
        next.before = self.stats.written;
        let old = std::mem::replace(&mut self.file, next);
        let mut records = Vec::new();
        JournalChange::After { length: old.position }.write(&mut records);
        self.joint.write_last(&mut records);
        self.asked = self.stats.written;
        // Sync the old file first, then the new one that follows it. A sync that is already running knows only the
        // old file, and ends before.
        self.last = Arc::downgrade(&old.file);
        self.writers.sync(old.file);
        self.append(&mut records, self.time_of(hlc));
    }

    /// Why a value could not be read since the last call, if one could not.
    pub fn take_failed_read(&mut self) -> Option<ColdError> {
        self.cold.as_ref()?.borrow_mut().failed_read.take()
    }

    /// The next part of a cold file that is to be read, if the kernel should have more reads now. Pass the result to
    /// [`Log::on_read`], with the number as its tag.
    pub fn next_read(&mut self) -> Option<(FileRead, u64)> {
        self.cold.as_ref()?.borrow_mut().next_read()
    }

    /// Takes the result of a read.
    ///
    /// # Errors
    /// Values could not be moved out of a file. It stays as it is.
    pub fn on_read(&mut self, store: &mut Store, tag: u64, bytes: io::Result<&[u8]>) -> Result<(), ColdError> {
        self.cold.as_ref().map_or(Ok(()), |cold| ColdFiles::on_read(cold, store, tag, bytes))
    }

    /// Bytes of cold files that no value needs, when `needed` bytes are. None while it is being collected.
    pub fn cold_garbage(&self, needed: u64) -> u64 {
        self.cold.as_ref().map_or(0, |cold| cold.borrow().garbage(needed))
    }
}

impl Log {
    /// Appends this core's part of a joint change, which may be empty. All its members must do so, with one number
    /// that is above their earlier ones.
    pub fn append_joint(&mut self, change: (u64, &Arc<JointChange>), records: &mut Vec<u8>, hlc: Hlc) {
        if self.joint.last() == 0 {
            self.writers.store_fact(DataFact::JointChanges);
        }
        self.joint.add(change, records, self.cut());
        self.append(records, hlc);
    }

    /// As [`Log::cut`], for a node whose cores make joint changes.
    pub fn joint_cut(&self) -> JointCut {
        self.joint.cut(self.cut())
    }

    /// [`Log::synced`] or [`Log::appended`], but not beyond a joint change that a start might cut. Call it after each
    /// wake-up: other logs may need a sync of this one.
    #[inline]
    pub fn safe(&mut self, is_synced: bool) -> u64 {
        let own = if is_synced { self.synced() } else { self.appended() };
        if self.joint.is_settled() { own } else { own.min(self.first_unsafe_part(is_synced)) }
    }

    fn first_unsafe_part(&mut self, is_synced: bool) -> u64 {
        if self.joint.needs_sync(self.synced()) {
            self.sync();
        }
        self.joint.first_unsafe(is_synced)
    }

    /// Has all logs sync what this one's joint changes so far depend on.
    pub fn sync_joint_changes(&self) {
        self.joint.require_synced(self.joint.last());
    }

    /// Starts a sync of its parts of joint changes, even if another sync runs. For a core that may be away for long.
    pub fn sync_own_parts(&mut self) {
        self.require_synced(self.joint.end());
    }
}

impl Drop for Log {
    /// Removes a log that is still empty. Otherwise a node that is restarted again and again, and fails each time,
    /// would leave a file each time.
    fn drop(&mut self) {
        self.writers.shared.give_up_waiting();
        self.writers.release();
        self.wait_for_appends();
        if self.stats.written == 0 && self.place.take_off_list(&self.file.name).is_ok() {
            let _ = std::fs::remove_file(&self.file.file.path);
        }
    }
}
