//! Cold files: the values of a core that are not in memory.
//!
//! A core appends to one file, and begins the next when that is full. Values are collected in a buffer, which a thread
//! writes when it is full (`pieces.rs`). Nothing here is needed to restore a store before a snapshot refers to it:
//! until then the logs have every value. The snapshot syncs all cold files before it gets its name.
//!
//! **Removing**: a snapshot walks all entries, so it learns which files nobody refers to any more. They leave the
//! directory when it is finished. Logs never refer to cold files, and older snapshots are not needed then. If several
//! cores have values in a file, the last one removes it. Files that are hardly needed are emptied before (`gather.rs`).
//!
//! **Reading**: the driver reads values with the ring of the core's sockets (`Log::next_read`), and the request waits
//! (`fetch.rs`). Full files are read past the page cache, which costs more than the read: memory is what `maxmemory` is
//! for.
//!
//! Not here: the bytes of a file (`format.rs`), and which values are cold ([`crate::store`]).

mod fetch;
mod format;
mod gather;
mod pieces;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::history::former_cold_files;
use super::names::ColdName;
use super::space::is_full;
use super::writers::{SyncState, Wake};
use super::{BlockFile, DataDirectory, DiskError, FileRead, HEAD, cold_names};
use crate::cold::{COLD_HEAD, ColdError, ColdPlace, ColdValues, LeavingValue};
use crate::record::prefetch_behind;
use fetch::Fetches;
use format::{StoredValue, ValueWriter};
use gather::ColdGathering;
pub(super) use pieces::PresentPieces;
use pieces::{ColdPiece, PieceWriter};

/// A file is full when it has this many bytes. One longer value may be alone in a file.
const FILE_BYTES: u64 = if cfg!(test) { 64 << 10 } else { 64 << 20 };
const _: () = assert!(FILE_BYTES <= ColdPlace::MAX_OFFSET);
/// Bytes collected before they are written.
const BUFFER: usize = if cfg!(test) { 4 << 10 } else { 256 << 10 };
/// Files that are kept open for reading.
const MOST_OPEN: usize = 256;
/// In the tag of a read: it is for [`ColdGathering`], whose round follows. The tag of a value is its place, which is
/// lower.
const GATHERED: u64 = 1 << 63;

/// What the cores of a node share about their cold files.
#[derive(Debug, Default)]
pub(super) struct ColdNumbers {
    next: AtomicU64,
    /// The files that a core may need, each with the number of its shards that have no value in it any more.
    needed: Mutex<BTreeMap<ColdName, u16>>,
}

impl ColdNumbers {
    pub(super) fn open(dir: &Path) -> Result<ColdNumbers, DiskError> {
        let names = cold_names(dir)?;
        // Snapshots in the history name their files by number, too.
        let former = former_cold_files(dir).into_iter().map(|(name, _)| name);
        let next = names.iter().copied().chain(former).map(|name| name.number + 1).max().unwrap_or(0);
        Ok(ColdNumbers { next: next.into(), needed: Mutex::new(names.into_iter().map(|name| (name, 0)).collect()) })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ColdName, u16>> {
        self.needed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The files that must be there.
    pub(super) fn needed(&self) -> Vec<ColdName> {
        self.lock().keys().copied().collect()
    }

    /// A core has no value in a file any more. Returns whether no other core has one either.
    fn release(&self, name: ColdName, owned: &Range<u16>) -> bool {
        let mut needed = self.lock();
        let shards = needed.entry(name).or_default();
        *shards += shared(name, owned);
        *shards == name.end - name.first && needed.remove(&name).is_some()
    }
}

/// How many shards of a file a core owns.
fn shared(name: ColdName, owned: &Range<u16>) -> u16 {
    name.end.min(owned.end).saturating_sub(name.first.max(owned.start))
}

/// Reads the values that are not in memory.
pub(super) fn cold_values(place: &Arc<DataDirectory>) -> Result<Rc<RefCell<ColdFiles>>, DiskError> {
    let files = ColdFiles::open(place, 0..place.keyspace().shards.get(), Arc::default(), Arc::new(|| {}))?;
    Ok(Rc::new(RefCell::new(files)))
}

/// Whether a directory has cold files, which only the backend `tiered` reads.
///
/// # Errors
/// [`DiskError`] if the directory cannot be read.
pub fn has_cold_files(dir: &Path) -> Result<bool, DiskError> {
    Ok(!cold_names(dir)?.is_empty())
}

/// A file that may have values of this core.
#[derive(Debug)]
struct ColdFile {
    name: ColdName,
    /// The seed of its checks.
    salt: u64,
    /// Its length, the part in the buffer included.
    len: u64,
    opened: Option<BlockFile>,
    /// Whether all of it is on disk.
    is_synced: bool,
    /// Its values could not be moved out of it.
    is_stuck: bool,
}

/// The file that a core appends to.
#[derive(Debug)]
struct ColdTail {
    name: ColdName,
    /// Bytes handed over.
    written: u64,
    /// Bytes behind them.
    buffer: Vec<u8>,
}

impl ColdTail {
    fn end(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }
}

/// The cold files of one core.
#[derive(Debug)]
pub(super) struct ColdFiles {
    place: Arc<DataDirectory>,
    owned: Range<u16>,
    files: BTreeMap<u64, ColdFile>,
    /// How many of them are open.
    open: usize,
    /// Files with lower numbers are synced when the present snapshot is finished.
    syncing: u64,
    tail: Option<ColdTail>,
    writer: ValueWriter,
    pieces: PieceWriter,
    sync: Arc<SyncState>,
    fetches: Fetches,
    gathering: ColdGathering,
    /// The last read of a value that has failed, until the driver asks.
    pub(super) failed_read: Option<ColdError>,
}

/// What a snapshot knows about cold files.
#[derive(Debug, Default)]
pub(super) struct ColdCensus {
    /// Files with lower numbers were full when it began.
    before: u64,
    /// Bytes that the values of this core take, by file.
    used: BTreeMap<u64, u64>,
}

impl ColdCensus {
    /// Counts a value that the snapshot refers to.
    pub(super) fn add(&mut self, place: ColdPlace, key: &[u8], len: usize) {
        *self.used.entry(place.file()).or_default() += place.room(key.len(), len);
    }
}

impl ColdFiles {
    pub(super) fn open(
        place: &Arc<DataDirectory>,
        owned: Range<u16>,
        sync: Arc<SyncState>,
        wake: Wake,
    ) -> Result<ColdFiles, DiskError> {
        let mut files = BTreeMap::new();
        for name in cold_names(place.dir())?.into_iter().filter(|name| shared(*name, &owned) > 0) {
            let path = place.dir().join(name.to_string());
            let len = match fs::metadata(&path) {
                Ok(found) => found.len(),
                // Another core that was faster has removed it.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Err(error) => return Err(DiskError::io("reading", &path)(error)),
            };
            // The snapshot that refers to it has synced it.
            files.insert(
                name.number,
                ColdFile {
                    name,
                    salt: name.salt(place.keyspace()),
                    len,
                    opened: None,
                    is_synced: true,
                    is_stuck: false,
                },
            );
        }
        let pieces = PieceWriter::start(place, sync.clone(), wake);
        Ok(ColdFiles {
            place: place.clone(),
            owned,
            files,
            open: 0,
            syncing: 0,
            tail: None,
            writer: ValueWriter::default(),
            pieces: pieces.map_err(DiskError::io("starting a thread for", place.dir()))?,
            sync,
            fetches: Fetches::default(),
            gathering: ColdGathering::default(),
            failed_read: None,
        })
    }

    fn path(&self, name: ColdName) -> PathBuf {
        self.place.dir().join(name.to_string())
    }

    /// The path of the file with a value. Of a missing file only the number is known.
    pub(super) fn path_of(&self, place: ColdPlace) -> PathBuf {
        match self.files.get(&place.file()) {
            Some(file) => self.path(file.name),
            None => self.place.dir().join(format!("{:010}-*.cold", place.file())),
        }
    }

    /// Checks, without reading, that the file of a value is there and long enough.
    pub(super) fn require(&self, place: ColdPlace, key: &[u8], len: usize) -> Result<(), DiskError> {
        // A place knows the stored length only to an eighth.
        let least = place.offset() + (size(place, key, len) - len.div_ceil(8)) as u64;
        match self.files.get(&place.file()) {
            Some(file) if file.len >= least => Ok(()),
            Some(file) => Err(DiskError::damaged(&self.path(file.name), file.len, "it ends before its last value")),
            None => Err(DiskError::Missing(self.path_of(place))),
        }
    }

    /// This core's part of all files that can be emptied.
    fn bytes(&self) -> u64 {
        self.files.values().filter(|file| !file.is_stuck).map(|file| self.share(file)).sum()
    }

    /// Files that are begun from now on have this number or a higher one.
    fn next_number(&self) -> u64 {
        self.place.cold.next.load(Ordering::Relaxed)
    }

    fn share(&self, ColdFile { name, len, .. }: &ColdFile) -> u64 {
        len / u64::from(name.end - name.first) * u64::from(shared(*name, &self.owned))
    }

    /// Begins a new file. The thread creates it with its first piece.
    fn begin(&mut self) {
        let number = self.place.cold.next.fetch_add(1, Ordering::Relaxed);
        let name = ColdName { number, first: self.owned.start, end: self.owned.end };
        let salt = name.salt(self.place.keyspace());
        let begun = ColdFile { name, salt, len: HEAD as u64, opened: None, is_synced: false, is_stuck: false };
        self.files.insert(number, begun);
        let mut buffer = self.pieces.buffer();
        buffer.extend_from_slice(&name.head(self.place.keyspace()));
        self.tail = Some(ColdTail { name, written: 0, buffer });
    }

    fn keep_open(&mut self, number: u64, file: BlockFile) {
        if self.open >= MOST_OPEN
            && let Some(other) = self.files.values_mut().find(|file| file.opened.is_some())
        {
            (other.opened, self.open) = (None, self.open - 1);
        }
        if let Some(known) = self.files.get_mut(&number) {
            (known.opened, self.open) = (Some(file), self.open + 1);
        }
    }

    /// Has the thread write what was collected.
    fn flush(&mut self) {
        let Some(tail) = self.tail.as_mut().filter(|tail| !tail.buffer.is_empty()) else { return };
        let bytes = Arc::new(std::mem::replace(&mut tail.buffer, self.pieces.buffer()));
        let (name, offset) = (tail.name, tail.written);
        tail.written += bytes.len() as u64;
        self.pieces.write(ColdPiece { name, offset, bytes });
    }

    /// Appends no more to the present file.
    fn end_tail(&mut self) {
        self.flush();
        if let Some(full) = self.tail.take().and_then(|tail| self.files.get_mut(&tail.name.number)) {
            // It is opened again, for direct reads.
            self.open -= usize::from(full.opened.take().is_some());
            self.pieces.finish();
        }
    }

    /// Appends a value of at most `size` bytes with `write`, which gets the buffer and the seed of the check, and
    /// returns the eighths.
    fn append(
        &mut self,
        size: usize,
        write: impl FnOnce(&mut ValueWriter, &mut Vec<u8>, u64) -> u64,
    ) -> io::Result<ColdPlace> {
        self.pieces.wait_for_room()?;
        if self.tail.as_ref().is_none_or(|tail| tail.end() + size as u64 > FILE_BYTES) {
            self.end_tail();
            self.begin();
        }
        let Some(tail) = &mut self.tail else { unreachable!("begun above") };
        let offset = tail.end();
        let file = self.files.get_mut(&tail.name.number).expect("a file is not removed while it is appended to");
        let eighths = write(&mut self.writer, &mut tail.buffer, file.salt ^ offset);
        let place = ColdPlace::new(tail.name.number, offset, eighths);
        file.len = tail.end();
        prefetch_behind(&tail.buffer, size);
        if tail.buffer.len() >= BUFFER {
            self.flush();
        }
        Ok(place)
    }

    /// See `Log::limit_queues`.
    pub(super) fn limit_queue(&mut self, bytes: usize) {
        self.pieces.limit(bytes);
    }

    /// Copies a value into the newest file.
    fn copy(&mut self, value: &StoredValue<'_>, place: ColdPlace) -> Result<ColdPlace, ColdError> {
        let eighths = place.eighths();
        let copied = self.append(value.room(), |_, to, seed| {
            format::copy(to, seed, value);
            eighths
        });
        copied.map_err(|error| self.cannot_write(&error))
    }

    fn file(&mut self, number: u64) -> Result<BlockFile, ColdError> {
        let known = self.files.get(&number).ok_or_else(|| ColdError(format!("the cold file {number} is missing")))?;
        let name = known.name;
        if let Some(file) = &known.opened {
            return Ok(file.clone());
        }
        let path = self.path(name);
        // A direct read of the newest file would wait until the kernel has written what it has in memory anyway.
        let open =
            if self.tail.as_ref().is_some_and(|tail| tail.name == name) { BlockFile::cached } else { BlockFile::open };
        let file = open(&path).map_err(|error| ColdError(format!("opening {}: {error}", path.display())))?;
        self.keep_open(number, file.clone());
        Ok(file)
    }

    /// The value in the bytes at a place.
    fn unpack(&self, place: ColdPlace, key: &[u8], len: usize, bytes: &[u8]) -> Result<Vec<u8>, ColdError> {
        let Some(file) = self.files.get(&place.file()) else {
            return Err(ColdError(format!("the cold file {} is missing", place.file())));
        };
        let found = StoredValue::parse(bytes, file.salt ^ place.offset());
        let value = found.and_then(|found| match (found.key == key, found.len == len) {
            (true, true) => found.value(),
            _ => Err("there is the value of another key"),
        });
        value.map_err(|why| self.unreadable(place, &why))
    }

    fn unreadable(&self, place: ColdPlace, why: &dyn std::fmt::Display) -> ColdError {
        ColdError(format!("{} at byte {}: {why}", self.path_of(place).display(), place.offset()))
    }

    /// Reads a value, and waits for it.
    fn read(&mut self, place: ColdPlace, key: &[u8], len: usize) -> Result<Vec<u8>, ColdError> {
        let mut read = self.file(place.file())?.read(place.offset(), size(place, key, len));
        self.unpack(place, key, len, read.wait().map_err(|error| self.unreadable(place, &error))?)
    }

    /// Passes the result of a read on, and keeps an error for the log.
    fn noted(&mut self, value: Result<Vec<u8>, ColdError>) -> Result<Vec<u8>, ColdError> {
        value.inspect_err(|error| self.failed_read = Some(error.clone()))
    }

    /// The value, if it has arrived for a request, or is not written yet.
    fn held(&mut self, place: ColdPlace, key: &[u8], len: usize) -> Option<Result<Vec<u8>, ColdError>> {
        if let Some(value) = self.fetches.value(place) {
            return Some(self.noted(value.clone()));
        }
        self.pieces.collect();
        Some(self.unpack(place, key, len, self.unwritten(place)?))
    }

    /// The bytes from a place on, if they are not written yet.
    fn unwritten(&self, place: ColdPlace) -> Option<&[u8]> {
        let tail = self.tail.as_ref().filter(|tail| tail.name.number == place.file());
        let in_tail = tail.and_then(|tail| tail.buffer.get(place.offset().checked_sub(tail.written)? as usize..));
        in_tail.or_else(|| self.pieces.held(place))
    }

    /// What the driver should read next: values that requests wait for, then garbage.
    pub(super) fn next_read(&mut self) -> Option<(FileRead, u64)> {
        self.pieces.collect();
        while let Some((place, asked)) = self.fetches.next() {
            let len = size(place, &asked.key, asked.len);
            if let Some(bytes) = self.unwritten(place).map(|bytes| bytes[..len.min(bytes.len())].to_vec()) {
                self.on_value(place, Ok(&bytes));
                continue;
            }
            match self.file(place.file()) {
                Ok(file) => return Some((file.read(place.offset(), len), place.to_bits())),
                Err(error) => self.fetches.done(place, Err(error)),
            }
        }
        let (number, offset, len) = self.gathering.next()?;
        let tag = GATHERED | self.gathering.round;
        match self.file(number) {
            Ok(file) => Some((file.read(offset, len), tag)),
            // It stays, and its values are errors when somebody asks for them.
            Err(_) => {
                self.give_up();
                None
            }
        }
    }

    fn on_value(&mut self, place: ColdPlace, bytes: io::Result<&[u8]>) {
        let Some(asked) = self.fetches.asked(place) else { return };
        let value = match bytes {
            Ok(bytes) => self.unpack(place, &asked.key, asked.len, bytes),
            Err(why) => Err(self.unreadable(place, &why)),
        };
        self.fetches.done(place, value);
    }

    /// Called when a snapshot begins. What is written from now on goes to a new file.
    pub(super) fn census(&mut self) -> ColdCensus {
        self.end_tail();
        ColdCensus { before: self.next_number(), used: BTreeMap::new() }
    }

    /// Called when a snapshot has all its entries. Returns the files to sync before it is valid, after the pieces of
    /// them that are being written.
    pub(super) fn files_to_sync(&mut self) -> (Vec<PathBuf>, PresentPieces) {
        self.flush();
        self.syncing = self.tail.as_ref().map_or(self.next_number(), |tail| tail.name.number);
        let unsynced = self.files.values().filter(|file| !file.is_synced).map(|file| self.path(file.name));
        (unsynced.collect(), self.pieces.present_pieces())
    }

    /// Called when a snapshot is finished: removes the files that nobody refers to, and begins to empty those that are
    /// hardly needed.
    pub(super) fn finished(&mut self, census: &ColdCensus) {
        let mut gone = Vec::new();
        self.gathering = ColdGathering::after(&self.gathering);
        self.files.range_mut(..self.syncing).for_each(|(_, file)| file.is_synced = true);
        // What was begun later has values that it has not counted.
        for number in self.files.range(..census.before).map(|(number, _)| *number).collect::<Vec<_>>() {
            let used = census.used.get(&number).copied().unwrap_or(0);
            let file = &self.files[&number];
            if used == 0 {
                let file = self.files.remove(&number).expect("seen just now");
                self.open -= usize::from(file.opened.is_some());
                if self.place.cold.release(file.name, &self.owned) {
                    gone.push(self.path(file.name));
                }
            } else if 2 * used < self.share(file) && !file.is_stuck {
                self.gathering.files.push_back(number);
            }
        }
        if !gone.is_empty() {
            self.pieces.remove(gone);
        }
    }

    fn cannot_write(&self, error: &io::Error) -> ColdError {
        let why = format!("writing a cold file in {}: {error}", self.place.dir().display());
        // If the disk is full, values stay in memory, and writes are refused. Other errors are those of a broken disk.
        if !is_full(error) {
            self.sync.fail(why.clone());
        }
        ColdError(why)
    }
}

/// The most bytes to read for a value.
fn size(place: ColdPlace, key: &[u8], len: usize) -> usize {
    COLD_HEAD + key.len() + place.stored(len)
}

impl ColdValues for Rc<RefCell<ColdFiles>> {
    fn store(&mut self, entry: LeavingValue<'_>) -> Result<ColdPlace, ColdError> {
        let files = &mut *self.borrow_mut();
        let size = COLD_HEAD + entry.key.len() + entry.value.len();
        files.append(size, |writer, to, seed| writer.write(to, seed, entry)).map_err(|error| files.cannot_write(&error))
    }

    fn load(&mut self, place: ColdPlace, key: &[u8], len: usize) -> Result<Vec<u8>, ColdError> {
        let files = &mut *self.borrow_mut();
        if let Some(value) = files.held(place, key, len) {
            return value;
        }
        let value = files.read(place, key, len);
        files.noted(value)
    }

    fn load_at_once(&mut self, place: ColdPlace, key: &[u8], len: usize) -> Option<Result<Vec<u8>, ColdError>> {
        // Not from the page cache: a `preadv2` that must not wait has the kernel begin to read what is missing, one
        // value after the other, before the ring asks for it again.
        self.borrow_mut().held(place, key, len)
    }

    fn ask(&mut self, place: ColdPlace, key: &[u8], len: usize, ticket: u64) -> bool {
        self.borrow_mut().fetches.ask(place, key, len, ticket)
    }

    fn arrived(&mut self, look: &mut dyn FnMut(u64)) {
        self.borrow_mut().fetches.arrived(look);
    }

    fn release(&mut self, ticket: u64) {
        self.borrow_mut().fetches.release(ticket);
    }

    fn is_behind(&mut self) -> bool {
        self.borrow_mut().pieces.is_behind()
    }
}
