//! Space that a node holds on its disk, so that it can go on when another program has taken all the rest.
//!
//! ```text
//!   behind the end of each log    for the writes that are under way when the disk fills up, and then for deletes
//!   the file `reserve`            for a start, for the snapshot that frees space, and for an append that is too long
//! ```
//!
//! Both are allocated beyond the length of their file. So no reader sees them, and a copy of the directory does not
//! have them. On a file system that cannot do that, nothing is held.
//!
//! The other program may go on, and take whatever becomes free. So the reserve gives only what is needed, at the moment
//! when it is needed, and takes back what is left afterwards.
//!
//! Not here: the part of that space which a log has written (`padding.rs`), and which requests are refused on a full
//! disk (the driver).

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::names::FileKind;
use super::padding::LogPadding;
use super::{DataDirectory, lock, names_in};
use crate::journal::FRAME_HEAD;
use crate::system;

pub(super) const RESERVE: &str = "reserve";
pub(super) const RESERVE_BYTES: u64 = 32 << 20;
/// Most bytes behind one log, and behind all logs of a node. A core takes no requests while 8 MiB wait for its log.
const BEHIND_LOG: u64 = if cfg!(test) { 64 << 10 } else { 16 << 20 };
const BEHIND_ALL_LOGS: u64 = 96 << 20;
/// Logs leave so much, free or in the reserve, for a snapshot.
const LEFT_BY_LOGS: u64 = RESERVE_BYTES / 2;
/// Enough for the small files of a start. Cold files do not take these.
pub(super) const FOR_SMALL_FILES: u64 = 2 << 20;

/// The space on the disk of a data directory, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskSpace {
    /// What any program may take. `u64::MAX` if the system does not tell.
    pub free: u64,
    /// What the directory holds for a start or a snapshot on a full disk.
    pub reserved: u64,
    /// What replaced files take that are kept for a while.
    pub history: u64,
}

/// Whether an error says that the disk, or this user's share of it, is full.
pub fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

pub(super) fn free_bytes(dir: &Path) -> u64 {
    rustix::fs::statvfs(dir).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// The state of the file [`RESERVE`].
#[derive(Debug, Default)]
pub(super) struct DiskReserve {
    bytes: AtomicU64,
    /// A node runs in the directory. Programs that only read or convert it hold nothing.
    is_wanted: AtomicBool,
    /// The number of [`ReserveLoan`]s. Locked while the file changes.
    loans: Mutex<usize>,
    /// Locked while a core begins its log on a full disk.
    starts: Mutex<()>,
}

impl DataDirectory {
    /// The space on its disk now.
    pub fn space(&self) -> DiskSpace {
        DiskSpace { free: free_bytes(&self.dir), reserved: self.reserve.bytes(), history: self.history.bytes() }
    }

    /// If the disk is full, frees a little of the space that the last node has held in `dir`. Call it before a start
    /// writes other files to that disk.
    pub fn make_room_for_start(dir: &Path) {
        if DataDirectory::exists(dir)
            && free_bytes(dir) < FOR_SMALL_FILES
            && let Ok(_unused) = lock(dir)
        {
            trim_logs(dir);
            let held = held_in(dir);
            resize_reserve(dir, held - FOR_SMALL_FILES.min(held / 2));
        }
    }

    /// From now on the directory holds a reserve. Takes what is missing of it, as far as the disk has room.
    pub(super) fn keep_reserve(&self) {
        self.reserve.is_wanted.store(true, Ordering::Relaxed);
        self.fill_reserve(FOR_SMALL_FILES);
    }

    /// Takes what is missing of the reserve, unless it is lent, and leaves so many bytes free.
    pub(super) fn fill_reserve(&self, left: u64) {
        let (loans, held) = (self.reserve.loans(), self.reserve.bytes());
        if *loans == 0 && held < RESERVE_BYTES && self.reserve.is_wanted.load(Ordering::Relaxed) {
            let possible = match (free_bytes(&self.dir), left) {
                // The space that is kept for root does not show.
                (0, 0) => RESERVE_BYTES,
                (free, _) => held.saturating_add(free.saturating_sub(left)),
            };
            self.reserve.bytes.store(resize_reserve(&self.dir, possible.min(RESERVE_BYTES)), Ordering::Relaxed);
        }
    }

    /// On a full disk, cores begin their logs one after the other. Otherwise the space behind the log of one could take
    /// what was just freed for the file of another.
    pub(super) fn turn_to_start(&self) -> Option<MutexGuard<'_, ()>> {
        let is_full = free_bytes(&self.dir) < RESERVE_BYTES;
        is_full.then(|| self.reserve.starts.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// On a full disk, frees one core's part of half the reserve, for its new log.
    pub(super) fn lend_for_start(&self, cores: u64) -> ReserveLoan<'_> {
        self.lend(|held| if free_bytes(&self.dir) < LEFT_BY_LOGS { held - held / (2 * cores) } else { held })
    }

    /// On a full disk, frees all of the reserve but what a start needs.
    pub(super) fn lend_for_snapshot(&self) -> ReserveLoan<'_> {
        self.lend(|held| if free_bytes(&self.dir) < RESERVE_BYTES { held.min(FOR_SMALL_FILES) } else { held })
    }

    /// The same for an append that has found the disk full.
    pub(super) fn lend_for_append(&self) -> ReserveLoan<'_> {
        self.lend(|held| held.min(FOR_SMALL_FILES))
    }

    fn lend(&self, kept: impl FnOnce(u64) -> u64) -> ReserveLoan<'_> {
        let (mut loans, held) = (self.reserve.loans(), self.reserve.bytes());
        *loans += 1;
        let kept = kept(held);
        if kept < held {
            self.reserve.bytes.store(resize_reserve(&self.dir, kept), Ordering::Relaxed);
        }
        ReserveLoan(self)
    }
}

/// While one exists, the reserve takes no space back.
#[derive(Debug)]
pub(super) struct ReserveLoan<'a>(&'a DataDirectory);

impl Drop for ReserveLoan<'_> {
    fn drop(&mut self) {
        *self.0.reserve.loans() -= 1;
        self.0.fill_reserve(FOR_SMALL_FILES);
    }
}

impl DiskReserve {
    /// The reserve that an earlier node has left.
    pub(super) fn found_in(dir: &Path) -> DiskReserve {
        DiskReserve { bytes: held_in(dir).into(), ..DiskReserve::default() }
    }

    fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    fn loans(&self) -> MutexGuard<'_, usize> {
        self.loans.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The bytes that the reserve of a directory has on the disk.
fn held_in(dir: &Path) -> u64 {
    fs::metadata(dir.join(RESERVE)).map_or(0, |file| file.blocks() * 512).min(RESERVE_BYTES)
}

/// Makes the reserve so large, as far as that is possible. Returns what it has then.
fn resize_reserve(dir: &Path, bytes: u64) -> u64 {
    let held = held_in(dir);
    if bytes != held
        && let Ok(file) = super::durable::private_writer().create(true).truncate(false).open(dir.join(RESERVE))
    {
        if bytes < held {
            // Not every file system can free a part of the space behind the end.
            trim(&file);
        }
        // A call that fails may free all of its range.
        let from = if bytes < held { 0 } else { held };
        let _ = system::allocate(&file, from, bytes - from);
    }
    held_in(dir)
}

/// Frees the space behind the logs of a node that was killed. The caller has locked the directory.
pub(super) fn trim_logs(dir: &Path) {
    for name in names_in(dir).unwrap_or_default().iter().filter(|name| name.kind == FileKind::Log) {
        let path = dir.join(name.to_string());
        if let Ok(log) = fs::metadata(&path)
            && log.blocks() * 512 > log.len() + 4 * log.blksize()
            && let Ok(file) = File::options().write(true).open(&path)
        {
            trim(&file);
            // The start ends it with an empty frame.
            let _ = system::allocate(&file, log.len(), FRAME_HEAD as u64);
        }
    }
}

/// Frees the space behind the end of a file that nobody appends to.
fn trim(file: &File) {
    let _ = file.metadata().and_then(|about| file.set_len(about.len()));
}

/// A file of a log.
#[derive(Debug)]
pub(super) struct LogFile {
    pub(super) file: File,
    pub(super) path: PathBuf,
    /// The seed of its checksums.
    pub(super) salt: u64,
}

/// The space behind the end of a core's log. Only the thread that appends may use it.
#[derive(Debug)]
pub(super) struct LogSpace {
    pub(super) place: Arc<DataDirectory>,
    pub(super) cores: u64,
    /// The present file, and the offset up to which it has space.
    held: Option<(Arc<LogFile>, u64)>,
    /// Where the frames of that file end.
    end: u64,
    padding: LogPadding,
    is_possible: bool,
}

/// What a log has behind its end.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldSpace {
    pub(super) bytes: u64,
    /// The disk has no more.
    pub(super) is_short: bool,
}

impl LogSpace {
    /// For a core with so many shards.
    pub(super) fn new(place: &Arc<DataDirectory>, shards: usize) -> LogSpace {
        let cores = u64::from(place.keyspace.shards.get()).div_ceil(shards.max(1) as u64);
        LogSpace { place: place.clone(), cores, held: None, end: 0, padding: LogPadding::default(), is_possible: true }
    }

    /// Goes on with this file. The one before gives its space back.
    pub(super) fn turn_to(&mut self, log: &Arc<LogFile>) {
        if !self.held.as_ref().is_some_and(|(present, _)| Arc::ptr_eq(present, log)) {
            self.release();
            self.held = Some((log.clone(), 0));
        }
    }

    /// Takes more space if an eighth is used up. The frames of the present file end at `end`.
    pub(super) fn hold(&mut self, end: u64) -> HeldSpace {
        self.end = end;
        let Some((log, upto)) = self.held.as_mut().filter(|_| self.is_possible) else {
            return HeldSpace { bytes: 0, is_short: false };
        };
        let wanted = BEHIND_LOG.min(BEHIND_ALL_LOGS / self.cores);
        let enough = wanted - wanted / 8;
        // A new file takes what a loan has just freed, even if the disk shows none of it: it may keep its last space
        // for root.
        let least = if *upto == 0 { RESERVE_BYTES / 4 / self.cores } else { 0 };
        *upto = end.max(*upto);
        if *upto - end < enough {
            let left = LEFT_BY_LOGS.saturating_sub(self.place.reserve.bytes()).max(FOR_SMALL_FILES / 2);
            let share = free_bytes(self.place.dir()).saturating_sub(left) / self.cores;
            let mut more = share.max(least).min(end + wanted - *upto);
            let mut taken = if more > 0 { system::allocate(&log.file, *upto, more) } else { Ok(()) };
            if least > 0 && taken.as_ref().is_err_and(is_full) {
                // The log of another core has taken what was freed for this one.
                let _loan = self.place.lend(|held| held.saturating_sub(least).max(held.min(FOR_SMALL_FILES)));
                more = more.min(least / 2);
                taken = system::allocate(&log.file, *upto, more);
            }
            match taken {
                Ok(()) => *upto += more,
                Err(error) => self.is_possible = is_full(&error) || error.kind() == ErrorKind::Interrupted,
            }
        }
        HeldSpace { bytes: *upto - end, is_short: self.is_possible && *upto - end < enough }
    }

    /// Output has waited for a sync of so many bytes. Pads a part of the space if that makes the next ones cheaper.
    pub(super) fn on_sync(&mut self, bytes: u64) {
        if let Some((log, upto)) = &self.held {
            self.padding.on_sync(&log.file, bytes, (self.end, *upto));
        }
    }

    /// Gives the space back, with its padding.
    pub(super) fn release(&mut self) {
        match (self.held.take(), std::mem::take(&mut self.padding).is_beyond(self.end)) {
            (Some((log, _)), true) => _ = log.file.set_len(self.end),
            (Some((log, _)), false) => trim(&log.file),
            (None, _) => {}
        }
    }
}
