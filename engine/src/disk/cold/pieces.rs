//! The thread that writes cold files, so that their core does not wait for the disk. It also makes and removes them.
//!
//! ```text
//!   core                                              thread
//!     values that leave memory ─▶ a piece is full ──▶ writes it
//!     reads values in it here                            │
//!     lets go of it  ◀────────── written ────────────────┘
//! ```
//!
//! **If the disk is slower than the clients**, pieces pile up. From [`MANY_BYTES`] on, [`PieceWriter::is_behind`] tells
//! the driver to hold back writes; reads go on. Whoever does not ask (a start, code on a core) waits at [`MOST_BYTES`].
//!
//! **If the disk is full**, the thread tries again until there is room, and no further value leaves memory. Any other
//! error ends the log, and the node with it.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;

use super::super::names::ColdName;
use crate::cold::ColdPlace;
use crate::disk::space::{FOR_SMALL_FILES, free_bytes, is_full};
use crate::disk::writers::{SyncState, WHILE_FULL, Wake};
use crate::disk::{DataDirectory, device};

/// From this many bytes on, the disk is behind.
const MANY_BYTES: usize = 8 << 20;
/// The core itself waits when it has so many.
const MOST_BYTES: usize = 4 * MANY_BYTES;
/// Buffers that are kept for the next pieces: as many as a busy turn fills.
const SPARES: usize = 8;

/// A part of a cold file.
#[derive(Clone, Debug)]
pub(super) struct ColdPiece {
    pub(super) name: ColdName,
    pub(super) offset: u64,
    pub(super) bytes: Arc<Vec<u8>>,
}

#[derive(Debug)]
enum PieceJob {
    Write(ColdPiece),
    /// The present file is full.
    Finish,
    Remove(Vec<PathBuf>),
    /// Tells when everything before is written.
    Tell(Sender<()>),
}

/// What the core and the thread share.
#[derive(Debug, Default)]
struct WriterState {
    /// The disk has no room for the present piece.
    is_full: AtomicBool,
    /// What is not written yet is not needed any more.
    is_closing: AtomicBool,
}

/// Hands pieces to the thread, and keeps them until they are written.
#[derive(Debug)]
pub(super) struct PieceWriter {
    jobs: Option<Sender<PieceJob>>,
    /// One message for each written piece, in order.
    written: Receiver<()>,
    /// Ordered by file and offset.
    pieces: VecDeque<ColdPiece>,
    bytes: usize,
    most_bytes: usize,
    /// The memory of written pieces, for the next ones.
    spare: Vec<Vec<u8>>,
    state: Arc<WriterState>,
    thread: Option<JoinHandle<()>>,
}

impl PieceWriter {
    /// `wake` is called when a piece was written.
    pub(super) fn start(place: &Arc<DataDirectory>, sync: Arc<SyncState>, wake: Wake) -> io::Result<PieceWriter> {
        let ((jobs, todo), (says, written)) = (channel(), channel());
        let state = Arc::new(WriterState::default());
        let (theirs, dir) = (state.clone(), place.clone());
        let thread = place
            .writer_cpus()
            .spawn("gridkv-cold".to_owned(), move || run(&dir, &todo, &theirs, &sync, &says, &*wake))?;
        let (jobs, thread) = (Some(jobs), Some(thread));
        Ok(PieceWriter {
            jobs,
            written,
            pieces: VecDeque::new(),
            bytes: 0,
            most_bytes: MOST_BYTES,
            spare: Vec::new(),
            state,
            thread,
        })
    }

    /// Lowers the number of bytes at which the core itself waits.
    pub(super) fn limit(&mut self, bytes: usize) {
        self.most_bytes = bytes.clamp(MANY_BYTES, MOST_BYTES);
    }

    fn ask(&self, job: PieceJob) {
        if let Some(jobs) = &self.jobs {
            // A thread that has ended has ended the log before.
            let _ = jobs.send(job);
        }
    }

    /// Lets go of the pieces that are written.
    pub(super) fn collect(&mut self) {
        while !self.pieces.is_empty() && self.written.try_recv().is_ok() {
            self.drop_first();
        }
    }

    fn drop_first(&mut self) {
        let Some(piece) = self.pieces.pop_front() else { return };
        self.bytes -= piece.bytes.len();
        if let Some(mut bytes) = Arc::into_inner(piece.bytes)
            && self.spare.len() < SPARES
            && bytes.capacity() <= 2 * super::BUFFER
        {
            bytes.clear();
            self.spare.push(bytes);
        }
    }

    /// An empty buffer for the next piece.
    pub(super) fn buffer(&mut self) -> Vec<u8> {
        self.collect();
        let mut buffer = self.spare.pop().unwrap_or_default();
        // The last value ends behind the mark.
        buffer.reserve(super::BUFFER + super::BUFFER / 16);
        buffer
    }

    /// Has a piece written. Pieces must come in the order of their places.
    pub(super) fn write(&mut self, piece: ColdPiece) {
        self.bytes += piece.bytes.len();
        self.pieces.push_back(piece.clone());
        self.ask(PieceJob::Write(piece));
    }

    /// Waits until a further piece may be handed over.
    ///
    /// # Errors
    /// The disk is full, or the log has ended.
    #[inline]
    pub(super) fn wait_for_room(&mut self) -> io::Result<()> {
        loop {
            if self.state.is_full.load(Ordering::Acquire) {
                return Err(ErrorKind::StorageFull.into());
            }
            if self.bytes < self.most_bytes {
                return Ok(());
            }
            match self.written.recv_timeout(WHILE_FULL) {
                Ok(()) => self.drop_first(),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Err(ended()),
            }
        }
    }

    /// Whether the disk is so far behind that clients should wait.
    pub(super) fn is_behind(&mut self) -> bool {
        if self.bytes < MANY_BYTES {
            return false;
        }
        self.collect();
        // A full disk is another matter: nothing more comes, and writes are refused.
        self.bytes >= MANY_BYTES && !self.state.is_full.load(Ordering::Acquire)
    }

    /// The bytes from a place on, if they are not written yet.
    pub(super) fn held(&self, place: ColdPlace) -> Option<&[u8]> {
        let at = (place.file(), place.offset());
        let behind = self.pieces.partition_point(|piece| (piece.name.number, piece.offset) <= at);
        let piece = self.pieces.get(behind.checked_sub(1)?).filter(|piece| piece.name.number == at.0)?;
        piece.bytes.get((at.1 - piece.offset) as usize..).filter(|bytes| !bytes.is_empty())
    }

    /// No further piece of the present file follows.
    pub(super) fn finish(&self) {
        self.ask(PieceJob::Finish);
    }

    /// Removes files.
    pub(super) fn remove(&self, paths: Vec<PathBuf>) {
        self.ask(PieceJob::Remove(paths));
    }

    /// For another thread, which must wait until the pieces of now are written.
    pub(super) fn present_pieces(&self) -> PresentPieces {
        let (says, written) = channel();
        self.ask(PieceJob::Tell(says));
        PresentPieces { written, state: self.state.clone() }
    }
}

impl Drop for PieceWriter {
    fn drop(&mut self) {
        // No snapshot refers to what is missing.
        self.state.is_closing.store(true, Ordering::Release);
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// The pieces of one moment.
#[derive(Debug)]
pub(in crate::disk) struct PresentPieces {
    written: Receiver<()>,
    state: Arc<WriterState>,
}

impl PresentPieces {
    /// Waits until they are written.
    ///
    /// # Errors
    /// They will not be, or the disk has no room for them now.
    pub(in crate::disk) fn wait(&self) -> io::Result<()> {
        loop {
            match self.written.recv_timeout(WHILE_FULL) {
                Ok(()) => return Ok(()),
                Err(RecvTimeoutError::Timeout) if self.state.is_full.load(Ordering::Acquire) => {
                    return Err(ErrorKind::StorageFull.into());
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Err(ended()),
            }
        }
    }
}

fn ended() -> io::Error {
    io::Error::other("the thread that writes cold files has ended")
}

/// Writes a piece to the present `file`, which is created if there is none.
fn write_piece(place: &DataDirectory, file: &mut Option<File>, piece: &ColdPiece) -> io::Result<()> {
    if free_bytes(place.dir()) < FOR_SMALL_FILES + piece.bytes.len() as u64 {
        return Err(ErrorKind::StorageFull.into());
    }
    let file = match file {
        Some(file) => file,
        None => {
            let made = crate::disk::durable::private_writer()
                .read(true)
                .create_new(true)
                .open(place.dir().join(piece.name.to_string()))?;
            place.cold.lock().insert(piece.name, 0);
            file.insert(made)
        }
    };
    device::write_at(file, &piece.bytes, piece.offset)?;
    if let Some(bytes) = device::due_for_write_back(piece.offset..piece.offset + piece.bytes.len() as u64) {
        device::write_back(file, bytes);
    }
    Ok(())
}

/// Syncs a file and closes it. Returns false if that has failed, which ends the log.
///
/// The kernel may forget a failed write of a file that nobody has open. A later sync would then succeed, and a snapshot
/// would replace the logs that have the only good copy of these values.
fn close(place: &DataDirectory, file: Option<File>, sync: &SyncState) -> bool {
    let Some(file) = file else { return true };
    let synced = if place.is_scratch { Ok(()) } else { device::sync(&file) };
    device::write_back(&file, 0);
    synced.map_err(|error| sync.fail(format!("syncing a cold file in {}: {error}", place.dir().display()))).is_ok()
}

fn run(
    place: &DataDirectory,
    todo: &Receiver<PieceJob>,
    state: &WriterState,
    sync: &SyncState,
    says: &Sender<()>,
    wake: &(dyn Fn() + Send + Sync),
) {
    let mut file = None;
    for job in todo {
        let is_closing = || state.is_closing.load(Ordering::Acquire);
        match job {
            // A snapshot that waits for pieces which are left out must fail.
            PieceJob::Write(_) | PieceJob::Finish | PieceJob::Tell(_) if is_closing() => {}
            PieceJob::Write(piece) => {
                while let Err(error) = write_piece(place, &mut file, &piece) {
                    if !is_full(&error) {
                        sync.fail(format!("writing a cold file: {error}"));
                        return wake();
                    }
                    state.is_full.store(true, Ordering::Release);
                    sync.note_cold_full(true);
                    if is_closing() {
                        break;
                    }
                    std::thread::sleep(WHILE_FULL);
                }
                state.is_full.store(false, Ordering::Release);
                sync.note_cold_full(false);
                drop(piece);
                let _ = says.send(());
                wake();
            }
            PieceJob::Finish => {
                if !close(place, file.take(), sync) {
                    return wake();
                }
            }
            PieceJob::Remove(paths) => place.retire_cold(&paths),
            PieceJob::Tell(says) => _ = says.send(()),
        }
    }
    close(place, file, sync);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::ShardCount;

    #[test]
    fn a_snapshot_does_not_take_pieces_for_written_that_a_closing_writer_leaves_out() {
        let dir = std::env::temp_dir().join(format!("gridkv-pieces-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let place = Arc::new(DataDirectory::open(&dir, ShardCount::new(32).unwrap(), None, 1).unwrap());
        let mut writer = PieceWriter::start(&place, Arc::default(), Arc::new(|| {})).unwrap();
        assert!(writer.present_pieces().wait().is_ok());
        writer.state.is_closing.store(true, Ordering::Release);
        let name = ColdName { number: 1, first: 0, end: 32 };
        writer.write(ColdPiece { name, offset: 0, bytes: Arc::new(vec![1; 100]) });
        let waited = writer.present_pieces().wait();
        drop(writer);
        std::fs::remove_dir_all(dir).unwrap();
        assert!(waited.is_err());
    }
}
