//! The two threads that write a core's log, so that the core never waits for the disk.
//!
//! ```text
//!   core ── frames ──▶ log thread: checksum, write ──▶ `appended` grows: these frames survive the process
//!        ── sync! ───▶     │ after the frames before it
//!                          └──▶ sync thread: fdatasync ──▶ `synced` grows: they survive a power failure
//! ```
//!
//! Even a write into the page cache may take long: it waits for the journal of the file system, and for the disk when
//! many pages are dirty. Syncs have a thread of their own, so that frames are written meanwhile.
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
use super::format::FormatFeature;
use super::space::{LogFile, LogSpace, is_full};
use crate::hlc::Hlc;
use crate::journal::{FRAME_HEAD, JournalFrame};

/// Buffers of written frames that are kept for the next ones, and the most bytes of each.
const SPARES: usize = 3;
const SPARE_BYTES: usize = 2 << 20;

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
}

#[derive(Debug)]
enum LogJob {
    Append(QueuedFrame),
    Sync(Arc<LogFile>),
    /// Takes space behind a file of this length.
    Hold(Arc<LogFile>, u64),
    /// Gives that space back.
    Release,
    /// Raises the format of the directory.
    Allow(FormatFeature),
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
        let (state, woken) = (shared.clone(), wake.clone());
        let append = move || {
            append_all(LogThreadPlace { cpus, away_for: 0 }, space, &to_append, &syncs, &emptied, &state, &*woken)
        };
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

    /// Takes space behind the present file, whose length is `end` when all frames so far are appended.
    pub(super) fn hold(&self, log: Arc<LogFile>, end: u64) {
        self.ask(LogJob::Hold(log, end));
    }

    /// Gives that space back. No frame should follow.
    pub(super) fn release(&self) {
        self.ask(LogJob::Release);
    }

    pub(super) fn allow(&self, feature: FormatFeature) {
        self.ask(LogJob::Allow(feature));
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

/// Appends a frame at `position`, the end of its file. On a full disk it uses the reserve, and then waits for room.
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

fn append_all(
    mut place: LogThreadPlace,
    mut space: LogSpace,
    jobs: &Receiver<LogJob>,
    syncs: &Sender<SyncJob>,
    emptied: &SyncSender<Vec<u8>>,
    shared: &SyncState,
    wake: &dyn Fn(),
) {
    for job in jobs {
        match job {
            LogJob::Append(QueuedFrame { to, mut records, position, synced, hlc }) => {
                place.on_frame(records.len());
                let (frame, began) = (JournalFrame::new(&records, position, synced, hlc, to.salt), Instant::now());
                space.turn_to(&to);
                if let Err(error) = append_whole(&to, position, [&frame.to_bytes(), &records], &space, shared) {
                    // Nothing more is appended, because the state of the file's end is unknown.
                    shared.fail(format!("writing {}: {error}", to.path.display()));
                    return wake();
                }
                let grown = (FRAME_HEAD + records.len()) as u64;
                shared.longest_append_us.fetch_max(began.elapsed().as_micros() as u64, Ordering::Relaxed);
                shared.appended.fetch_add(grown, Ordering::AcqRel);
                wake();
                shared.hold(&mut space, position + grown);
                if records.capacity() <= SPARE_BYTES {
                    records.clear();
                    let _ = emptied.try_send(records);
                }
                // While the last such job waits there is no need for another: the next one covers these bytes, too.
                if let Some(bytes) = device::due_for_write_back(position..position + grown)
                    && !shared.writes_back.swap(true, Ordering::Relaxed)
                {
                    let _ = syncs.send(SyncJob::WriteBack { log: to, bytes });
                }
            }
            LogJob::Sync(log) => _ = syncs.send(SyncJob::Sync { log, upto: shared.appended() }),
            LogJob::Hold(log, end) => {
                space.turn_to(&log);
                shared.hold(&mut space, end);
            }
            LogJob::Release => space.release(),
            LogJob::Allow(feature) => {
                if let Err(error) = space.place.allow(feature) {
                    shared.fail(error.to_string());
                    return wake();
                }
            }
            LogJob::Tell(says) => drop(says),
        }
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
            SyncJob::Sync { log, .. } if shared.sync(&log.file).is_err() => return wake(),
            SyncJob::Sync { upto, .. } => {
                shared.note_synced(upto);
                wake();
            }
            SyncJob::WriteBack { log, bytes } => {
                shared.writes_back.store(false, Ordering::Relaxed);
                device::write_back(&log.file, bytes);
            }
        }
    }
}
