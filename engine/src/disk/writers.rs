//! The two threads that write a core's log, so that the core never waits for the disk.
//!
//! ```text
//!   core ── frames ──▶ log thread: checksum, write ──▶ `appended` grows: these frames survive the process
//!        ── sync! ───▶     │ after the frames before it
//!                          └──▶ either thread: fdatasync ──▶ `synced` grows: they survive a power failure
//! ```
//!
//! Even a write into the page cache may take long: it waits for the journal of the file system, and for the disk when
//! many pages are dirty. The log thread writes all short frames that have arrived with one call.
//!
//! If output waits for a sync of few bytes, the log thread makes it, and wakes the core only then. The frames that
//! arrive meanwhile share the next write and the next sync. Other syncs go to the sync thread, so that frames are
//! written meanwhile.
//!
//! If the disk is full, the log thread tries again until there is room. The space that it holds (`space.rs`) makes
//! that rare. Any other error ends both threads for good.
//!
//! Not here: what waits for the two positions (the driver's gate).

use std::fs::File;
use std::io::{self, Seek};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::cpus::WriterCpus;
use super::device;
use super::space::{LogFile, LogSpace, is_full};
use crate::facts::DataFact;
use crate::hlc::Hlc;
use crate::journal::JournalFrame;

/// Buffers of written frames that are kept for the next ones, and the most bytes of each.
const SPARES: usize = 3;
const SPARE_BYTES: usize = 2 << 20;

/// The log thread leaves a sync of more bytes to the sync thread.
const BRIEF_SYNC: u64 = 1 << 20;

/// Time between two attempts to write to a full disk.
pub(super) const WHILE_FULL: Duration = Duration::from_millis(50);

/// Tells a core that one of its threads has news.
pub(super) type Wake = Arc<dyn Fn() + Send + Sync>;

/// A frame on its way to a file. See [`JournalFrame`] for the fields.
#[derive(Debug)]
pub(super) struct QueuedFrame {
    pub(super) to: Arc<LogFile>,
    pub(super) records: Vec<u8>,
    pub(super) position: u64,
    pub(super) synced: u64,
    pub(super) hlc: Hlc,
    /// A [`LogJob::SyncNow`] follows. As two jobs, they could wake the log thread twice.
    pub(super) is_sync_due: bool,
}

#[derive(Debug)]
enum LogJob {
    Append(QueuedFrame),
    Sync(Arc<LogFile>),
    /// A sync for which output waits, and no output waits for an append alone.
    SyncNow(Arc<LogFile>),
    /// Takes space behind a file of this length.
    Hold(Arc<LogFile>, u64),
    /// Gives that space back.
    Release,
    /// Adds a fact to the layout.
    StoreFact(DataFact),
    /// Dropped when everything before is appended.
    Tell(Sender<()>),
}

#[derive(Debug)]
enum SyncJob {
    /// Afterwards the log is on disk up to there.
    Sync {
        log: Arc<LogFile>,
        upto: u64,
    },
    WriteBack {
        log: Arc<LogFile>,
        bytes: u64,
    },
}

/// State shared by a core and the threads that write its files. Positions count bytes since the core's start.
#[derive(Debug, Default)]
pub(super) struct SyncState {
    appended: AtomicU64,
    synced: AtomicU64,
    /// How often either thread has synced the log.
    syncs: AtomicU64,
    /// The log has space on the disk up to there.
    room_upto: AtomicU64,
    /// The disk has refused the log more space, or a cold file.
    is_log_short: AtomicBool,
    is_cold_full: AtomicBool,
    /// The core ends: a full disk is an error like any other.
    is_closing: AtomicBool,
    longest_append_us: AtomicU64,
    failure: OnceLock<String>,
    /// A [`SyncJob::WriteBack`] is queued.
    writes_back: AtomicBool,
    /// Held while a file is synced: the operating system reports an error only once, to the first caller.
    syncing: Mutex<()>,
}

impl SyncState {
    #[inline]
    pub(super) fn appended(&self) -> u64 {
        self.appended.load(Ordering::Acquire)
    }

    #[inline]
    pub(super) fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    pub(super) fn note_synced(&self, upto: u64) {
        self.synced.fetch_max(upto, Ordering::AcqRel);
    }

    pub(super) fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }

    /// Syncs the log, which this file has up to `upto`. Returns false if the log has failed.
    fn sync_upto(&self, log: &LogFile, upto: u64) -> bool {
        self.syncs.fetch_add(1, Ordering::Relaxed);
        self.sync(&log.file).map(|()| self.note_synced(upto)).is_ok()
    }

    pub(super) fn room_upto(&self) -> u64 {
        self.room_upto.load(Ordering::Relaxed)
    }

    #[inline]
    pub(super) fn is_short(&self) -> bool {
        self.is_log_short.load(Ordering::Relaxed) | self.is_cold_full.load(Ordering::Relaxed)
    }

    pub(super) fn note_cold_full(&self, is_full: bool) {
        self.is_cold_full.store(is_full, Ordering::Relaxed);
    }

    pub(super) fn give_up_waiting(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// Takes space behind the present file, which has all frames so far and ends at `end`.
    fn hold(&self, space: &mut LogSpace, end: u64) {
        let held = space.hold(end);
        self.room_upto.store(self.appended() + held.bytes, Ordering::Relaxed);
        self.is_log_short.store(held.is_short, Ordering::Relaxed);
    }

    pub(super) fn longest_append(&self) -> Duration {
        Duration::from_micros(self.longest_append_us.load(Ordering::Relaxed))
    }

    #[inline]
    pub(super) fn failure(&self) -> Option<&String> {
        self.failure.get()
    }

    /// Ends the log, because something that it needs has failed.
    pub(super) fn fail(&self, why: String) {
        let _ = self.failure.set(why);
    }

    /// Syncs a file of the log. An error ends the log: the data may be lost, and a later successful sync would not
    /// report it.
    pub(super) fn sync(&self, file: &File) -> io::Result<()> {
        let _one = self.syncing.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(why) = self.failure() {
            return Err(io::Error::other(why.clone()));
        }
        device::sync(file).inspect_err(|error| self.fail(format!("syncing the log: {error}")))
    }
}

/// The core's end of both threads. Dropping it waits until they have done all jobs. The log bounds what it queues.
#[derive(Debug)]
pub(super) struct LogWriters {
    jobs: Option<Sender<LogJob>>,
    spares: Receiver<Vec<u8>>,
    pub(super) shared: Arc<SyncState>,
    threads: Vec<JoinHandle<()>>,
}

impl LogWriters {
    /// Starts the threads of the core whose first shard is `first`.
    pub(super) fn start(space: LogSpace, first: u16, wake: &Wake) -> io::Result<LogWriters> {
        let (shared, cpus) = (Arc::new(SyncState::default()), space.place.writer_cpus());
        let ((jobs, to_append), (syncs, to_sync), (emptied, spares)) = (channel(), channel(), sync_channel(SPARES));
        let (state, woken) = (shared.clone(), wake.clone());
        let syncing = cpus.spawn(format!("gridkv-sync-{first}"), move || sync_all(&to_sync, &state, &*woken))?;
        let (place, state, wake) = (LogThreadPlace { cpus, away_for: 0 }, shared.clone(), wake.clone());
        let group = FrameGroup::default();
        let thread = LogThread { place, space, group, syncs, delegated: 0, emptied, shared: state, wake };
        let append = move || thread.run(&to_append);
        let appending = std::thread::Builder::new().name(format!("gridkv-log-{first}")).spawn(append)?;
        Ok(LogWriters { jobs: Some(jobs), spares, shared, threads: vec![appending, syncing] })
    }

    fn ask(&self, job: LogJob) {
        if let Some(jobs) = &self.jobs {
            // A thread that has ended has noted its failure.
            let _ = jobs.send(job);
        }
    }

    /// An empty buffer for the next records.
    pub(super) fn buffer(&self) -> Vec<u8> {
        self.spares.try_recv().unwrap_or_default()
    }

    pub(super) fn append(&self, frame: QueuedFrame) {
        self.ask(LogJob::Append(frame));
    }

    /// Syncs a file when all frames so far are appended. All earlier files must be synced, or asked to be.
    pub(super) fn sync(&self, log: Arc<LogFile>) {
        self.ask(LogJob::Sync(log));
    }

    /// The same for a sync that all further output waits for.
    pub(super) fn sync_now(&self, log: Arc<LogFile>) {
        self.ask(LogJob::SyncNow(log));
    }

    /// Takes space behind the present file, whose length is `end` when all frames so far are appended.
    pub(super) fn hold(&self, log: Arc<LogFile>, end: u64) {
        self.ask(LogJob::Hold(log, end));
    }

    /// Gives that space back. No frame should follow.
    pub(super) fn release(&self) {
        self.ask(LogJob::Release);
    }

    pub(super) fn store_fact(&self, fact: DataFact) {
        self.ask(LogJob::StoreFact(fact));
    }

    /// Waits until all frames so far are appended, or the log has failed.
    pub(super) fn wait(&self) {
        let (says, said) = channel();
        self.ask(LogJob::Tell(says));
        let _ = said.recv();
    }
}

impl Drop for LogWriters {
    fn drop(&mut self) {
        self.jobs = None;
        self.threads.drain(..).for_each(|thread| _ = thread.join());
    }
}

/// Where the log thread runs. For short frames it stays with its core: waking another CPU costs more than the append.
/// Long ones are written elsewhere, while the core makes the next one.
struct LogThreadPlace {
    cpus: WriterCpus,
    /// How many more short frames bring it back.
    away_for: u32,
}

impl LogThreadPlace {
    const LONG_FRAME: usize = 128 << 10;
    const SHORT_FRAMES: u32 = 256;

    fn on_frame(&mut self, len: usize) {
        let away_for = if len >= Self::LONG_FRAME { Self::SHORT_FRAMES } else { self.away_for.saturating_sub(1) };
        match (std::mem::replace(&mut self.away_for, away_for), away_for) {
            (0, 1..) => self.cpus.leave_core(),
            (1.., 0) => self.cpus.join_core(),
            _ => {}
        }
    }
}

/// Appends frames at `position`, the end of its file. On a full disk it uses the reserve, and then waits for room.
fn append_whole(
    to: &LogFile,
    position: u64,
    parts: [&[u8]; 2],
    space: &LogSpace,
    shared: &SyncState,
) -> io::Result<()> {
    let ([head, records], mut done, mut loan) = (parts, 0, None);
    loop {
        let rest = &records[usize::saturating_sub(done, head.len())..];
        let error = match device::append(&to.file, head.get(done..).unwrap_or_default(), rest) {
            Err(error) if is_full(&error) => error,
            appended => return appended,
        };
        shared.is_log_short.store(true, Ordering::Relaxed);
        done = ((&to.file).stream_position()? - position) as usize;
        match loan {
            None => loan = Some(space.place.lend_for_append()),
            Some(_) if shared.is_closing.load(Ordering::Relaxed) => return Err(error),
            Some(_) => std::thread::sleep(WHILE_FULL),
        }
    }
}

/// The short frames that the log thread has taken and not yet written, and the sync that is to follow them.
#[derive(Default)]
struct FrameGroup {
    /// Their file, and the position of the first.
    start: Option<(Arc<LogFile>, u64)>,
    bytes: Vec<u8>,
    sync: Option<Arc<LogFile>>,
}

/// The log has failed, and [`SyncState::failure`] says why.
struct LogFailed;

/// The state of the thread that appends.
struct LogThread {
    place: LogThreadPlace,
    space: LogSpace,
    group: FrameGroup,
    syncs: Sender<SyncJob>,
    /// The sync thread was asked to sync up to there. Until it has, that may be in an earlier file.
    delegated: u64,
    emptied: SyncSender<Vec<u8>>,
    shared: Arc<SyncState>,
    wake: Wake,
}

impl LogThread {
    fn run(mut self, jobs: &Receiver<LogJob>) {
        while let Ok(first) = jobs.recv() {
            let mut arrived = std::iter::once(first).chain(jobs.try_iter());
            if arrived.try_for_each(|job| self.on_job(job)).and_then(|()| self.end_group()).is_err() {
                // Nothing more is appended, because the state of the file's end is unknown.
                return (self.wake)();
            }
        }
    }

    fn on_job(&mut self, job: LogJob) -> Result<(), LogFailed> {
        if !matches!(job, LogJob::Append(_) | LogJob::SyncNow(_)) {
            self.end_group()?;
        }
        match job {
            LogJob::Append(frame) => self.on_frame(frame)?,
            LogJob::SyncNow(log) => self.group.sync = Some(log),
            LogJob::Sync(log) => self.delegate_sync(log),
            LogJob::Hold(log, end) => {
                self.space.turn_to(&log);
                self.shared.hold(&mut self.space, end);
            }
            LogJob::Release => self.space.release(),
            LogJob::StoreFact(fact) => {
                self.space.place.store_fact(fact).map_err(|error| self.fail(error.to_string()))?
            }
            LogJob::Tell(says) => drop(says),
        }
        Ok(())
    }

    fn on_frame(&mut self, frame: QueuedFrame) -> Result<(), LogFailed> {
        let QueuedFrame { to, mut records, position, synced, hlc, is_sync_due } = frame;
        let file = self.group.start.as_ref().map(|(file, _)| file).or(self.group.sync.as_ref());
        // Frames that keep coming must not put the sync of earlier ones off for long.
        if file.is_some_and(|file| !Arc::ptr_eq(file, &to)) || self.group.sync.is_some() && self.unsynced() > BRIEF_SYNC
        {
            self.end_group()?;
        } else if self.group.bytes.len() + records.len() >= LogThreadPlace::LONG_FRAME {
            self.write_group()?;
        }
        self.place.on_frame(records.len());
        let head = JournalFrame::new(&records, position, synced, hlc, to.salt).to_bytes();
        if is_sync_due {
            self.group.sync = Some(to.clone());
        }
        if records.len() < LogThreadPlace::LONG_FRAME {
            self.group.start.get_or_insert((to, position));
            self.group.bytes.extend_from_slice(&head);
            self.group.bytes.extend_from_slice(&records);
        } else {
            self.write(to, position, [&head, &records])?;
        }
        if records.capacity() <= SPARE_BYTES {
            records.clear();
            let _ = self.emptied.try_send(records);
        }
        Ok(())
    }

    fn unsynced(&self) -> u64 {
        self.shared.appended().saturating_sub(self.shared.synced())
    }

    fn write_group(&mut self) -> Result<(), LogFailed> {
        if let Some((to, position)) = self.group.start.take() {
            let mut bytes = std::mem::take(&mut self.group.bytes);
            self.write(to, position, [&[], &bytes])?;
            bytes.clear();
            self.group.bytes = bytes;
        }
        Ok(())
    }

    /// Writes the frames of the group, and begins or makes its sync.
    fn end_group(&mut self) -> Result<(), LogFailed> {
        self.write_group()?;
        let Some(log) = self.group.sync.take() else { return Ok(()) };
        let (appended, unsynced) = (self.shared.appended(), self.unsynced());
        if self.shared.synced() < self.delegated || unsynced > BRIEF_SYNC {
            self.delegate_sync(log);
            (self.wake)();
        } else if unsynced == 0 || self.shared.sync_upto(&log, appended) {
            (self.wake)();
            self.space.on_sync(unsynced);
        } else {
            return Err(LogFailed);
        }
        Ok(())
    }

    fn write(&mut self, to: Arc<LogFile>, position: u64, parts: [&[u8]; 2]) -> Result<(), LogFailed> {
        let (began, grown) = (Instant::now(), (parts[0].len() + parts[1].len()) as u64);
        self.space.turn_to(&to);
        append_whole(&to, position, parts, &self.space, &self.shared)
            .map_err(|error| self.fail(format!("writing {}: {error}", to.path.display())))?;
        self.shared.longest_append_us.fetch_max(began.elapsed().as_micros() as u64, Ordering::Relaxed);
        self.shared.appended.fetch_add(grown, Ordering::AcqRel);
        if self.group.sync.is_none() {
            (self.wake)();
        }
        self.shared.hold(&mut self.space, position + grown);
        // While the last such job waits there is no need for another: the next one covers these bytes, too.
        if let Some(bytes) = device::due_for_write_back(position..position + grown)
            && !self.shared.writes_back.swap(true, Ordering::Relaxed)
        {
            let _ = self.syncs.send(SyncJob::WriteBack { log: to, bytes });
        }
        Ok(())
    }

    fn delegate_sync(&mut self, log: Arc<LogFile>) {
        self.delegated = self.shared.appended();
        let _ = self.syncs.send(SyncJob::Sync { log, upto: self.delegated });
    }

    fn fail(&self, why: String) -> LogFailed {
        self.shared.fail(why);
        LogFailed
    }
}

fn sync_all(jobs: &Receiver<SyncJob>, shared: &SyncState, wake: &dyn Fn()) {
    let mut next = None;
    while let Some(job) = next.take().or_else(|| jobs.recv().ok()) {
        next = jobs.try_recv().ok();
        let is_next = |log| matches!(&next, Some(SyncJob::Sync { log: same, .. }) if Arc::ptr_eq(same, log));
        match job {
            // The later sync covers this one.
            SyncJob::Sync { ref log, .. } if is_next(log) => {}
            SyncJob::Sync { log, upto } if shared.sync_upto(&log, upto) => wake(),
            SyncJob::Sync { .. } => return wake(),
            SyncJob::WriteBack { log, bytes } => {
                shared.writes_back.store(false, Ordering::Relaxed);
                device::write_back(&log.file, bytes);
            }
        }
    }
}
