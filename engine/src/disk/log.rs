//! The log that a core appends to, and the thread that syncs it.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::backup::LogCut;
use super::cold::{ColdFiles, has_cold_files};
use super::names::{FileKind, Name};
use super::read::{self, Restored};
use super::{DataDirectory, DiskError, HEAD, device};
use crate::hlc::Hlc;
use crate::journal::{FRAME_HEAD, JournalChange, JournalFrame};
use crate::store::Store;

/// Counters of a core's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Bytes appended since the start.
    pub written: u64,
    /// Of these, bytes known to be on disk.
    pub synced: u64,
    /// Times that the log was synced.
    pub syncs: u64,
    /// The longest time for which an append has held up the core.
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
    last: Weak<File>,
    syncer: Syncer,
    /// How far a sync was requested.
    asked: u64,
    failure: Option<String>,
    /// The values that are not in memory, with the backend `tiered`.
    pub(super) cold: Option<Rc<RefCell<ColdFiles>>>,
    pub(super) stats: LogStats,
}

/// The file that is appended to.
#[derive(Debug)]
pub(super) struct OpenLog {
    pub(super) name: Name,
    pub(super) file: Arc<File>,
    pub(super) salt: u64,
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
        Ok(OpenLog { name, file: Arc::new(file), salt, position: HEAD as u64, before: 0 })
    }

    fn append(&mut self, records: &[u8], synced: u64, hlc: Hlc) -> io::Result<u64> {
        // How much of this file is known to be on disk.
        let synced = synced.saturating_sub(self.before).saturating_add(HEAD as u64).min(self.position);
        let frame = JournalFrame::new(records, self.position, synced, hlc, self.salt);
        device::append(&self.file, &frame.to_bytes(), records)?;
        let grown = (FRAME_HEAD + records.len()) as u64;
        self.position += grown;
        Ok(grown)
    }
}

impl Log {
    /// Restores the store's shards from the directory into the store, which must be empty, and begins a new log
    /// for them. From now on, append what the store changes. `wake` is called from another thread when more is
    /// synced or when syncing has failed.
    ///
    /// # Errors
    /// [`DiskError`]; the store must not be used then.
    pub fn open(
        place: &Arc<DataDirectory>,
        store: &mut Store,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Result<(Log, Restored), DiskError> {
        let (owned, wake) = (store.owned(), Arc::new(wake));
        let syncer =
            Syncer::start(owned.start, wake.clone()).map_err(DiskError::io("starting a thread for", place.dir()))?;
        let mut cold = None;
        if store.is_tiered() {
            let files = ColdFiles::open(place, owned.clone(), syncer.shared.clone(), wake)?;
            let files = cold.insert(Rc::new(RefCell::new(files)));
            store.keep_cold_in(Box::new(files.clone()));
        } else if has_cold_files(place.dir())? {
            let why = "it has cold files, which only the backend `tiered` reads".to_owned();
            return Err(DiskError::Layout { path: place.dir().to_owned(), why });
        }
        let restored = read::read(place, store, cold.as_deref())?;
        let name = Name { start: place.start, number: 0, kind: FileKind::Log, first: owned.start, end: owned.end };
        let file = OpenLog::create(place, name)?;
        let stats = LogStats { since_snapshot: restored.log_bytes, ..LogStats::default() };
        let log = Log { place: place.clone(), file, last: Weak::new(), syncer, asked: 0, failure: None, cold, stats };
        Ok((log, restored))
    }

    /// Appends records as one frame. They go into the operating system's memory, so they survive this process.
    /// After an error nothing more is appended, because the state of the file's end is unknown.
    pub fn append(&mut self, records: &[u8], hlc: Hlc) {
        if self.failure.is_some() || records.is_empty() {
            return;
        }
        let began = Instant::now();
        let appended = self.file.append(records, self.synced(), hlc);
        self.stats.longest_append = self.stats.longest_append.max(began.elapsed());
        match appended {
            Ok(grown) => {
                if let Some(bytes) = device::due_for_write_back(self.file.position - grown..self.file.position) {
                    self.syncer.write_back(self.file.file.clone(), bytes);
                }
                self.stats.written += grown;
                self.stats.since_snapshot += grown;
            }
            Err(error) => self.failure = Some(format!("writing {}: {error}", self.path().display())),
        }
    }

    fn path(&self) -> PathBuf {
        self.place.path(&self.file.name)
    }

    /// Bytes appended.
    pub fn written(&self) -> u64 {
        self.stats.written
    }

    /// Appended bytes that are on disk.
    pub fn synced(&self) -> u64 {
        self.syncer.shared.synced.load(Ordering::Acquire)
    }

    /// Starts a sync of everything appended. Does nothing while another sync runs: call it again when that has
    /// ended.
    pub fn sync(&mut self) {
        if self.asked > self.synced() || self.asked == self.stats.written || self.has_failed() {
            return;
        }
        self.asked = self.stats.written;
        self.stats.syncs += 1;
        self.syncer.ask(self.file.file.clone(), self.asked);
    }

    /// Syncs everything appended, and waits for it.
    ///
    /// # Errors
    /// The failure, of this call or an earlier one.
    pub fn sync_now(&mut self) -> Result<(), String> {
        let mut files = self.last.upgrade().into_iter().chain([self.file()]);
        let synced = files.try_for_each(|file| self.syncer.shared.sync(&file));
        debug_assert!(synced.is_ok() || self.has_failed());
        if let Some(failure) = self.failure() {
            return Err(failure);
        }
        self.syncer.shared.synced.fetch_max(self.stats.written, Ordering::AcqRel);
        Ok(())
    }

    /// Must be the last call. Syncs everything appended, and marks the end of the file as synced. If the file
    /// cannot be read later, it is known to be damaged.
    ///
    /// # Errors
    /// As [`Log::sync_now`].
    pub fn close(&mut self, hlc: Hlc) -> Result<(), String> {
        self.sync_now()?;
        if self.stats.written == 0 {
            return Ok(());
        }
        let end = self.file.append(&[], self.synced(), hlc);
        self.stats.written += end.map_err(|error| format!("writing {}: {error}", self.path().display()))?;
        self.sync_now()?;
        self.place.list(&self.file.name, self.file.position).map_err(|error| error.to_string())
    }

    /// Where the log is now, for a backup.
    pub fn cut(&self) -> LogCut {
        LogCut { name: self.file.name, length: self.file.position }
    }

    /// Whether the log has failed and cannot be used any more.
    #[inline]
    pub fn has_failed(&self) -> bool {
        self.failure.is_some() || self.syncer.shared.failure.get().is_some()
    }

    /// Why the log has failed, if it has. Data appended since the last sync may be lost.
    pub fn failure(&self) -> Option<String> {
        self.failure.clone().or_else(|| self.syncer.shared.failure.get().cloned())
    }

    /// Counters.
    pub fn stats(&self) -> LogStats {
        LogStats { synced: self.synced(), ..self.stats }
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
        self.syncer.shared.clone()
    }

    /// The file that is appended to.
    pub(super) fn file(&self) -> Arc<File> {
        self.file.file.clone()
    }

    /// Continues in a new file.
    pub(super) fn switch(&mut self, mut next: OpenLog, hlc: Hlc) {
        next.before = self.stats.written;
        let old = std::mem::replace(&mut self.file, next);
        let mut records = Vec::new();
        JournalChange::After { length: old.position }.write(&mut records);
        self.asked = self.stats.written;
        // Sync the old file first, then the new one that follows it. A sync that is already running knows only the
        // old file, and ends before.
        self.syncer.ask(old.file.clone(), self.stats.written);
        self.last = Arc::downgrade(&old.file);
        self.append(&records, hlc);
    }
}

impl Drop for Log {
    /// Removes a log that is still empty. Otherwise a node that is restarted again and again, and fails each time,
    /// would leave a file each time.
    fn drop(&mut self) {
        if self.stats.written == 0 && self.place.take_off_list(&self.file.name).is_ok() {
            let _ = std::fs::remove_file(self.path());
        }
    }
}

/// A thread that syncs files. The operating system may take seconds for it.
#[derive(Debug)]
struct Syncer {
    jobs: Option<SyncSender<SyncJob>>,
    shared: Arc<SyncState>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
enum SyncJob {
    /// Afterwards the log is on disk up to there.
    Sync {
        file: Arc<File>,
        upto: u64,
    },
    WriteBack {
        file: Arc<File>,
        bytes: u64,
    },
}

/// State shared by a core and the threads that sync its log.
#[derive(Debug, Default)]
pub(super) struct SyncState {
    synced: AtomicU64,
    failure: OnceLock<String>,
    /// A [`SyncJob::WriteBack`] is queued.
    writes_back: AtomicBool,
    /// Held while a file is synced: the operating system reports an error only once, to the first caller.
    syncing: Mutex<()>,
}

impl SyncState {
    /// Ends the log, because something that it needs has failed.
    pub(super) fn fail(&self, why: String) {
        let _ = self.failure.set(why);
    }

    /// Syncs a file of the log. An error ends the log: the data may be lost, and a later successful sync would not
    /// report it.
    pub(super) fn sync(&self, file: &File) -> io::Result<()> {
        let _one = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(why) = self.failure.get() {
            return Err(io::Error::other(why.clone()));
        }
        device::sync(file).inspect_err(|error| {
            let _ = self.failure.set(format!("syncing the log: {error}"));
        })
    }
}

/// Limit of queued jobs: one sync, one write-back, and the syncs of switches, which are rare.
const JOBS: usize = 5;

impl Syncer {
    fn start(core: u16, wake: Arc<dyn Fn() + Send + Sync>) -> io::Result<Syncer> {
        let shared = Arc::new(SyncState::default());
        let (jobs, todo) = sync_channel(JOBS);
        let theirs = shared.clone();
        let thread = std::thread::Builder::new().name(format!("gridkv-sync-{core}"));
        let thread = thread.spawn(move || run(&todo, &theirs, &*wake))?;
        Ok(Syncer { jobs: Some(jobs), shared, thread: Some(thread) })
    }

    fn ask(&self, file: Arc<File>, upto: u64) {
        if let Some(jobs) = &self.jobs {
            let _ = jobs.send(SyncJob::Sync { file, upto });
        }
    }

    /// Does nothing while the last such job waits: the next one covers these bytes, too.
    fn write_back(&self, file: Arc<File>, bytes: u64) {
        if let Some(jobs) = self.jobs.as_ref().filter(|_| !self.shared.writes_back.swap(true, Ordering::Relaxed)) {
            let _ = jobs.send(SyncJob::WriteBack { file, bytes });
        }
    }
}

fn run(todo: &Receiver<SyncJob>, shared: &SyncState, wake: &dyn Fn()) {
    for job in todo {
        match job {
            SyncJob::Sync { file, .. } if shared.sync(&file).is_err() => return wake(),
            SyncJob::Sync { upto, .. } => {
                shared.synced.fetch_max(upto, Ordering::AcqRel);
                wake();
            }
            SyncJob::WriteBack { file, bytes } => {
                shared.writes_back.store(false, Ordering::Relaxed);
                device::write_back(&file, bytes);
            }
        }
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
