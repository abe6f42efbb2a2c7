//! Reading a directory: when a core starts, and for tools that must see what a start would.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::PoisonError;

use memchr::memmem;

use super::backup::{self, listed_files};
use super::cold::ColdFiles;
use super::names::{Age, FileKind, Name, Newest};
use super::padding::unpadded_length;
use super::space::is_full;
use super::{DataDirectory, DiskError, FileHead, HEAD};
use crate::cold::ColdShape;
use crate::hash::{Keyspace, ShardId};
use crate::hlc::Hlc;
use crate::journal::{FRAME_HEAD, FRAME_MAGIC, FrameChanges, JournalChange, JournalFrame, ShardNote};
use crate::store::{Store, StoreError, key_of};

/// Bytes read at once.
const BUFFER: usize = 1 << 20;
/// Bytes by which the data may grow between two questions for room.
const UNASKED: usize = 1 << 20;
const MISFIT: &str = "a record cannot be applied";

/// What a core has read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Files that were read.
    pub files: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Bytes of logs among them. A snapshot would save the next start from reading these.
    pub log_bytes: u64,
    /// Records used.
    pub records: u64,
    /// Logs that were cut off because their end had not reached the disk, with the number of bytes lost.
    pub torn: Vec<(PathBuf, u64)>,
}

/// Takes the notes of a replicated log in their order, or says why one makes no sense.
pub(super) type NoteReader<'a> = dyn FnMut(ShardNote<'_>) -> Result<(), &'static str> + 'a;

/// A replicated log's part in a start. It gets the notes and the changes of the store's shards in their order.
pub trait StoreRecovery {
    /// # Errors
    /// Why the note makes no sense.
    fn on_note(&mut self, note: ShardNote<'_>) -> Result<(), &'static str>;

    /// Has the store [restore](Store::restore) a change now, later, or never.
    ///
    /// # Errors
    /// Those of the store.
    fn on_change(&mut self, store: &mut Store, shard: ShardId, change: JournalChange<'_>) -> Result<(), StoreError>;

    /// No further change comes. [`Store::restored`] follows.
    ///
    /// # Errors
    /// Those of the store.
    fn on_end(&mut self, store: &mut Store) -> Result<(), StoreError>;
}

/// Passes over the notes.
pub(super) struct PlainRestore;

impl StoreRecovery for PlainRestore {
    fn on_note(&mut self, _: ShardNote<'_>) -> Result<(), &'static str> {
        Ok(())
    }

    fn on_change(&mut self, store: &mut Store, _: ShardId, change: JournalChange<'_>) -> Result<(), StoreError> {
        store.restore(change)
    }

    fn on_end(&mut self, _: &mut Store) -> Result<(), StoreError> {
        Ok(())
    }
}

/// Reads the store's shards from the directory into the store, which must be empty. For `room` see
/// [`super::Log::open_within`].
pub(super) fn read(
    place: &DataDirectory,
    store: &mut Store,
    cold: Option<&RefCell<ColdFiles>>,
    room: &dyn Fn(usize) -> Result<(), String>,
    recovery: &mut dyn StoreRecovery,
) -> Result<Restored, DiskError> {
    let room = &|bytes| {
        room(bytes).map_err(|why| DiskError::io("reading", place.dir())(io::Error::new(ErrorKind::OutOfMemory, why)))
    };
    let names = place.names()?;
    let mut reading = DiskReading::new(place, &names, store.owned(), room, ReadingEffect::Settles);
    // The bytes that the store may reach before `room` is asked again.
    let (mut granted, mut records) = (store.memory_bytes() + UNASKED, 0);
    let recovery = RefCell::new(recovery);
    reading.files(&mut |note| recovery.borrow_mut().on_note(note), &mut |source, change| {
        let shard = shard_of(place.keyspace, &change);
        if !source.shards.has(shard) {
            return Ok(());
        }
        if let (JournalChange::Cold { key, len, place, .. }, Some(cold)) = (change, cold) {
            cold.borrow().require(place, key, ColdShape::of(len).len)?;
        }
        let more = match change {
            JournalChange::Put { value, .. } => value.len(),
            JournalChange::Edits { bytes, .. } => bytes.len(),
            JournalChange::Patch { at, bytes, .. } => at as usize + bytes.len(),
            _ => 0,
        };
        let needed = store.memory_bytes() + more;
        if needed > granted {
            room(more)?;
            granted = needed + UNASKED;
        }
        records += 1;
        recovery.borrow_mut().on_change(store, ShardId(shard), change).map_err(|error| source.misfit(&error))
    })?;
    let ended = recovery.into_inner().on_end(store);
    ended.map_err(|error| DiskError::damaged(place.dir(), 0, format!("{MISFIT}: {error}")))?;
    store.restored(reading.hlc);
    Ok(Restored { records, ..reading.restored })
}

/// Shows all changes that a start with one core would read, in its order, and changes no file. Of a backup it shows
/// only what belongs to it. Returns the latest time of a frame.
pub(super) fn replay(
    place: &DataDirectory,
    look: impl FnMut(&ChangeSource<'_>, JournalChange<'_>) -> Result<(), DiskError>,
) -> Result<Hlc, DiskError> {
    replay_with(place, ReadingHooks { ends: None, notes: &mut |_| Ok(()), turns: &|_| {} }, look)
}

/// What [`replay_with`] does besides.
pub(super) struct ReadingHooks<'a> {
    /// The lengths of the files, in the place of a backup's list.
    pub(super) ends: Option<&'a [(String, u64)]>,
    pub(super) notes: &'a mut NoteReader<'a>,
    /// It is called after each frame that has a time.
    pub(super) turns: &'a dyn Fn(Hlc),
}

/// See [`replay`].
pub(super) fn replay_with(
    place: &DataDirectory,
    hooks: ReadingHooks<'_>,
    mut look: impl FnMut(&ChangeSource<'_>, JournalChange<'_>) -> Result<(), DiskError>,
) -> Result<Hlc, DiskError> {
    let (names, path) = (place.names()?, place.dir.join(backup::LIST));
    // The last logs of a backup may have later changes.
    let list = backup::list_in(&place.dir)?;
    let mut ends = Vec::from_iter(hooks.ends.into_iter().flatten().map(|(name, end)| (name.as_str(), *end)));
    ends.extend(listed_files(&path, &list)?);
    let chains = if ends.is_empty() { place.unclosed_chains()? } else { Vec::new() };
    let cuts: Vec<_> = place.joint_cuts(&chains)?.iter().map(|(name, end)| (name.to_string(), *end)).collect();
    ends.extend(cuts.iter().map(|(name, end)| (name.as_str(), *end)));
    let all = 0..place.keyspace.shards.get();
    let effect = ReadingEffect::Looks { ends: &ends, turns: hooks.turns };
    let mut reading = DiskReading::new(place, &names, all, &|_| Ok(()), effect);
    reading.files(hooks.notes, &mut look)?;
    Ok(reading.hlc)
}

/// The shards for which a file counts: those of its name that have no newer snapshot.
pub(super) struct CountedShards(Vec<u16>);

impl CountedShards {
    pub(super) fn new(newest: &Newest<'_>, name: &Name, among: &Range<u16>) -> CountedShards {
        let shards = among.start.max(name.first)..among.end.min(name.end);
        CountedShards(shards.filter(|shard| newest.counts(name, *shard)).collect())
    }

    pub(super) fn has(&self, shard: u16) -> bool {
        self.0.binary_search(&shard).is_ok()
    }
}

/// The file and the frame that a change was read from.
pub(super) struct ChangeSource<'a> {
    pub(super) name: &'a Name,
    pub(super) shards: &'a CountedShards,
    path: &'a Path,
    position: u64,
}

impl ChangeSource<'_> {
    /// Applies the change to a store.
    pub(super) fn restore(&self, store: &mut Store, change: JournalChange<'_>) -> Result<(), DiskError> {
        store.restore(change).map_err(|error| self.misfit(&error))
    }

    fn misfit(&self, error: &StoreError) -> DiskError {
        self.damaged(format!("{MISFIT}: {error}"))
    }

    fn damaged(&self, why: String) -> DiskError {
        DiskError::damaged(self.path, self.position, why)
    }
}

/// What a reading does to the logs.
#[derive(Clone, Copy)]
enum ReadingEffect<'a> {
    /// It cuts off torn ends, and syncs the rest.
    Settles,
    /// Nothing. It reads these files only up to these lengths.
    Looks { ends: &'a [(&'a str, u64)], turns: &'a dyn Fn(Hlc) },
}

struct DiskReading<'a> {
    room: &'a dyn Fn(usize) -> Result<(), DiskError>,
    place: &'a DataDirectory,
    names: &'a [Name],
    owned: Range<u16>,
    effect: ReadingEffect<'a>,
    hlc: Hlc,
    /// For each log read, where its last change ends. An empty frame that a start appended does not count: the log
    /// that continues from there does not know of it.
    lengths: BTreeMap<(Age, u16), u64>,
    restored: Restored,
}

impl<'a> DiskReading<'a> {
    fn new(
        place: &'a DataDirectory,
        names: &'a [Name],
        owned: Range<u16>,
        room: &'a dyn Fn(usize) -> Result<(), DiskError>,
        effect: ReadingEffect<'a>,
    ) -> DiskReading<'a> {
        let (lengths, restored) = Default::default();
        DiskReading { room, place, names, owned, effect, hlc: Hlc::ZERO, lengths, restored }
    }

    /// Shows the changes of all files that count for an owned shard, those of other shards included.
    fn files(
        &mut self,
        notes: &mut NoteReader<'_>,
        look: &mut impl FnMut(&ChangeSource<'_>, JournalChange<'_>) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let names = self.names;
        names.iter().try_for_each(|name| self.file(name, notes, look))
    }

    fn file(
        &mut self,
        name: &Name,
        notes: &mut NoteReader<'_>,
        look: &mut impl FnMut(&ChangeSource<'_>, JournalChange<'_>) -> Result<(), DiskError>,
    ) -> Result<(), DiskError> {
        let newest = Newest::new(self.names);
        let shards = CountedShards::new(&newest, name, &self.owned);
        if shards.0.is_empty() {
            return Ok(());
        }
        let mut frames = LogFrames::open(self.place, name)?;
        if let ReadingEffect::Looks { ends, .. } = self.effect
            && let Some((_, end)) = ends.iter().find(|(file, _)| *file == name.to_string())
        {
            frames.len = frames.len.min(*end).max(frames.position);
        }
        let path = frames.path.clone();
        let (mut entries, mut end) = (0, None);
        let mut is_first = true;
        let (mut vouched, mut closed) = (HEAD as u64, false);
        self.lengths.insert((name.age(), name.first), HEAD as u64);
        while let Some((frame, records)) = frames.next_within(self.room)? {
            self.hlc = self.hlc.max(frame.hlc);
            vouched = vouched.max(frame.synced);
            closed = frame.len == 0 && frame.synced == frame.position;
            let end_of_frame = frame.position + FRAME_HEAD as u64 + u64::from(frame.len);
            let source = ChangeSource { name, shards: &shards, path: &path, position: frame.position };
            let mut changes = FrameChanges::new(records);
            loop {
                while let Some(note) = changes.next_note() {
                    if shards.has(note.shard.0) {
                        notes(note).map_err(|why| source.damaged(format!("a note makes no sense ({why})")))?;
                    }
                }
                let Some(change) = changes.next() else { break };
                let change = change.map_err(|error| source.damaged(error.to_string()))?;
                if let JournalChange::After { length } = change
                    && is_first
                    && !newest.has_base(name)
                    && !self.follows(name, length, &path)?
                {
                    // The records before it are lost, so this log cannot be used either.
                    return self.settle((name, &frames), HEAD as u64, HEAD as u64);
                }
                if let JournalChange::End { entries } = change {
                    end = Some(entries);
                }
                is_first = false;
                entries += u64::from(key_of(&change).is_some());
                look(&source, change)?;
            }
            if let ReadingEffect::Looks { turns, .. } = self.effect
                && frame.hlc != Hlc::ZERO
            {
                turns(frame.hlc);
            }
            if frame.len > 0 {
                self.lengths.insert((name.age(), name.first), end_of_frame);
            }
        }
        self.restored.files += 1;
        self.restored.bytes += frames.position;
        if name.kind == FileKind::Log {
            self.restored.log_bytes += frames.position;
            if closed && frames.position == frames.len {
                return Ok(());
            }
            return self.settle((name, &frames), vouched, frames.position);
        }
        if frames.position < frames.len || end != Some(entries) {
            return Err(DiskError::damaged(&path, frames.position, "the snapshot is incomplete"));
        }
        Ok(())
    }

    /// Whether the previous log is there with at least this length, so that this log can continue it.
    fn follows(&self, name: &Name, length: u64, path: &Path) -> Result<bool, DiskError> {
        let before = name.number.checked_sub(1).map(|number| ((name.start, number), name.first));
        match before.and_then(|before| self.lengths.get(&before)) {
            Some(found) => Ok(*found >= length),
            None => Err(DiskError::damaged(path, HEAD as u64, "the log before it is missing")),
        }
    }

    /// Makes sure that the part of a log that was read, up to `to`, is on disk, and marks it so at its end.
    ///
    /// Cuts off the rest, if it may be missing. A killed process left its last writes to the operating system, and
    /// after a failed sync the page cache differs from the disk. So the bytes from `vouched` on, which no frame
    /// confirms as synced, are written again in place. Then an empty frame says that all of it is on disk, and so
    /// does the list of files: a fault may take that frame together with the changes before it. Cores that share a log
    /// take turns, and the first one does the work.
    fn settle(&mut self, (name, frames): (&Name, &LogFrames), vouched: u64, to: u64) -> Result<(), DiskError> {
        if to < self.place.listed_length(name) {
            return Err(DiskError::damaged(&frames.path, to, "the data there was on disk, and cannot be read"));
        }
        if let ReadingEffect::Looks { .. } = self.effect {
            return frames.require_torn(to, frames.len);
        }
        let _one = self.place.shortening.lock().unwrap_or_else(PoisonError::into_inner);
        let len = frames.file.get_ref().metadata().map_err(DiskError::io("reading", &frames.path))?.len();
        let file = File::options().read(true).write(true).open(&frames.path);
        let file = file.map_err(DiskError::io("opening", &frames.path))?;
        let end = JournalFrame::new(&[], to, to, self.hlc, frames.salt);
        if len > to {
            if frames.is_closed(to, len)? {
                return Ok(());
            }
            frames.require_torn(to, len)?;
            let torn = frames.unreadable_bytes(to, len)?;
            file.set_len(to).map_err(DiskError::io("shortening", &frames.path))?;
            self.restored.torn.extend((torn > 0).then(|| (frames.path.clone(), torn)));
        }
        let again = || -> io::Result<()> {
            let mut bytes = vec![0; BUFFER];
            let mut at = vouched;
            while at < to {
                let here = &mut bytes[..(to - at).min(BUFFER as u64) as usize];
                file.read_exact_at(here, at)?;
                file.write_all_at(here, at)?;
                at += here.len() as u64;
            }
            file.sync_all()?;
            file.write_all_at(&end.to_bytes(), to)?;
            file.sync_data()
        };
        again().map_err(DiskError::io("syncing", &frames.path))?;
        match self.place.list(name, to + FRAME_HEAD as u64) {
            // The list only helps to notice a later loss.
            Err(DiskError::Io { source, .. }) if is_full(&source) => Ok(()),
            listed => listed,
        }
    }
}

/// The shard of a change. Changes without a shard belong to no store.
pub(super) fn shard_of(keyspace: Keyspace, change: &JournalChange<'_>) -> u16 {
    match change {
        JournalChange::Clear { shard } => shard.0,
        _ => key_of(change).map_or(u16::MAX, |key| keyspace.shard(keyspace.locate(key)).0),
    }
}

/// The frames of a file, up to the first incomplete one.
pub(super) struct LogFrames {
    path: PathBuf,
    file: BufReader<File>,
    salt: u64,
    len: u64,
    /// Offset of the next frame.
    position: u64,
    records: Vec<u8>,
}

impl LogFrames {
    pub(super) fn open(place: &DataDirectory, name: &Name) -> Result<LogFrames, DiskError> {
        let path = place.path(name);
        let file = File::open(&path).map_err(DiskError::io("opening", &path))?;
        let len = file.metadata().map_err(DiskError::io("reading", &path))?.len();
        let mut file = BufReader::with_capacity(BUFFER, file);
        let head = FileHead { name: *name, keyspace: place.keyspace };
        let mut found = [0; HEAD];
        // A file gets its name only after its header is on disk.
        if len < HEAD as u64 {
            return Err(DiskError::damaged(&path, 0, "it has no header"));
        }
        file.read_exact(&mut found).map_err(DiskError::io("reading", &path))?;
        if found != head.to_bytes() {
            return Err(DiskError::damaged(&path, 0, "its header does not match its name and its directory"));
        }
        Ok(LogFrames { path, file, salt: head.salt(), len, position: HEAD as u64, records: Vec::new() })
    }

    /// Offset of the next frame.
    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Length of the file.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// The next frame; `None` if there is no complete one.
    pub(super) fn next(&mut self) -> Result<Option<(JournalFrame, &[u8])>, DiskError> {
        self.next_within(&|_| Ok(()))
    }

    /// The same; it asks `room` before its buffer grows much.
    fn next_within(
        &mut self,
        room: &dyn Fn(usize) -> Result<(), DiskError>,
    ) -> Result<Option<(JournalFrame, &[u8])>, DiskError> {
        let left = self.len - self.position;
        if left < FRAME_HEAD as u64 {
            return Ok(None);
        }
        let mut head = [0; FRAME_HEAD];
        match self.file.read_exact(&mut head) {
            // Another core has cut off the rest.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            read => read.map_err(DiskError::io("reading", &self.path))?,
        }
        let Some(frame) = JournalFrame::from_bytes(&head, self.position) else { return Ok(None) };
        if u64::from(frame.len) > left - FRAME_HEAD as u64 {
            return Ok(None);
        }
        if frame.len as usize > self.records.capacity() + UNASKED {
            self.records = Vec::new();
            room(frame.len as usize)?;
            self.records.reserve_exact(frame.len as usize);
        }
        self.records.clear();
        let records = (&mut self.file).take(frame.len.into()).read_to_end(&mut self.records);
        records.map_err(DiskError::io("reading", &self.path))?;
        if !frame.covers(&self.records, self.salt) {
            return Ok(None);
        }
        self.position += FRAME_HEAD as u64 + u64::from(frame.len);
        Ok(Some((frame, &self.records)))
    }

    /// Whether the file ends with a frame at `position` that says that everything before it is on disk.
    pub(super) fn is_closed(&self, position: u64, len: u64) -> Result<bool, DiskError> {
        if len != position + FRAME_HEAD as u64 {
            return Ok(false);
        }
        let mut head = [0; FRAME_HEAD];
        let read = self.file.get_ref().read_exact_at(&mut head, position);
        read.map_err(DiskError::io("reading", &self.path))?;
        let frame = JournalFrame::from_bytes(&head, position);
        Ok(frame.is_some_and(|frame| frame.synced == position && frame.covers(&[], self.salt)))
    }

    /// Fails if a frame of the file, of length `len`, says that the unreadable data at `position` was on disk.
    pub(super) fn require_torn(&self, position: u64, len: u64) -> Result<(), DiskError> {
        let Some(later) = self.search(position, len, |frame| frame.synced > position)? else { return Ok(()) };
        let why = format!("the data there cannot be read, although the frame at {later} says that it was on disk");
        Err(DiskError::damaged(&self.path, position, why))
    }

    /// The bytes from `position` on of the file, of length `len`, without the padding at its end.
    pub(super) fn unreadable_bytes(&self, position: u64, len: u64) -> Result<u64, DiskError> {
        let end = unpadded_length(self.file.get_ref(), position, len).map_err(DiskError::io("reading", &self.path))?;
        Ok(end - position)
    }

    /// Reads on to the first incomplete frame, and returns its offset.
    pub(super) fn readable_length(&mut self) -> Result<u64, DiskError> {
        while self.next()?.is_some() {}
        Ok(self.position)
    }

    /// Goes on with the next complete frame behind an unreadable part. Returns whether there is one.
    pub(super) fn find_next(&mut self) -> Result<bool, DiskError> {
        let Some(found) = self.search(self.position + 1, self.len, |_| true)? else { return Ok(false) };
        self.file.seek(SeekFrom::Start(found)).map_err(DiskError::io("reading", &self.path))?;
        self.position = found;
        Ok(true)
    }

    /// Searches the file, of length `len`, for a complete frame from `position` on.
    fn search(
        &self,
        position: u64,
        len: u64,
        is_wanted: impl Fn(&JournalFrame) -> bool,
    ) -> Result<Option<u64>, DiskError> {
        let file = self.file.get_ref();
        let read_at =
            |bytes: &mut [u8], at| file.read_exact_at(bytes, at).map_err(DiskError::io("reading", &self.path));
        let finder = memmem::Finder::new(&FRAME_MAGIC);
        let mut window = vec![0; BUFFER];
        let mut at = position;
        while at + FRAME_HEAD as u64 <= len {
            let here = (len - at).min(BUFFER as u64) as usize;
            read_at(&mut window[..here], at)?;
            for found in finder.find_iter(&window[..here]) {
                let begin = at + found as u64;
                let mut head = [0; FRAME_HEAD];
                if begin + FRAME_HEAD as u64 > len {
                    break;
                }
                read_at(&mut head, begin)?;
                let Some(frame) = JournalFrame::from_bytes(&head, begin).filter(&is_wanted) else { continue };
                let from = begin + FRAME_HEAD as u64;
                if u64::from(frame.len) > len - from {
                    continue;
                }
                let mut records = vec![0; frame.len as usize];
                read_at(&mut records, from)?;
                if frame.covers(&records, self.salt) {
                    return Ok(Some(begin));
                }
            }
            // The magic may lie across the end of the window.
            at += (here - FRAME_MAGIC.len() + 1).max(1) as u64;
        }
        Ok(None)
    }
}
