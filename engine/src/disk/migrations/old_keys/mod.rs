//! Keys of the first release that begin with `0xFF`. That release had no databases and stored such a key as it is;
//! today the same bytes name a database ([`crate::database`]). Only directories without slots can have them, but
//! later releases write to those, too.
//!
//! - **Certain**: no later release can have written the key. Either no client can name it, or its record is **stray**:
//!   it lies in a file of the shard that the first release gave it, and not of today's. The first start moves such keys
//!   to database 0.
//! - **In doubt**: it reads as a key of a database, and may be one. It stays there until an operator decides.
//!
//! The moves are ordinary records in a log of their own, which gets its name when it is whole. Lines in `layout`, which
//! all releases skip, say how far the work is; each step can be done again after a crash:
//!
//! ```text
//!   old_keys_until = HLC      before the log: entries with later versions are not the first release's
//!   old_keys_migrated = HLC   after the log, with its time: the certain keys have moved
//!   old_keys_decided = HLC    the same for the keys in doubt
//! ```
//!
//! Not here: where a single key goes (`traces.rs`).

#[cfg(test)]
mod tests;
mod traces;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;
use std::sync::{Arc, PoisonError};

use self::traces::{KeyTraces, RecordOrigin, RecordReaders, TracedEntry, can_move, is_reachable, old_shard};
use crate::Millis;
use crate::cold::ColdValues;
use crate::database::{KeyGroup, is_further, is_marked};
use crate::disk::cold::cold_values;
use crate::disk::names::{FileKind, Name, Newest};
use crate::disk::read::{CountedShards, replay, shard_of};
use crate::disk::{DataDirectory, DiskError, HEAD, LIST, backup, device, number_in, reopen, write_whole};
use crate::hash::{KeyHash, Keyspace, ShardId};
use crate::hlc::Hlc;
use crate::journal::{FRAME_HEAD, JournalChange, JournalFrame};
use crate::migrations::MARK_PREFIX;
use crate::store::Store;

/// Bytes of records after which a frame ends.
const FRAME_BYTES: usize = 1 << 20;

/// What happens, or would happen, to the keys of the first release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyReport {
    /// Certain keys that move to database 0.
    pub migrated: u64,
    /// Certain keys that are dropped, because a later release has written them again.
    pub replaced: u64,
    /// Certain keys that stay unreadable: with their database in front they would be too long.
    pub too_long: u64,
    /// The keys in doubt, the oldest first. A start does not list them.
    pub in_doubt: Vec<OldKey>,
}

/// A key in doubt.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OldKey {
    /// Its stored bytes: the key in database 0 if the first release wrote it, otherwise an inner key.
    pub key: Vec<u8>,
    /// When it was changed last.
    pub written: Millis,
    /// Whether it is old enough to be converted.
    pub is_chosen: bool,
    /// Whether it is converted: it is chosen, and database 0 can take it.
    pub moves: bool,
}

/// The lines in `layout`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct KeyMarks {
    until: Option<Hlc>,
    migrated: Option<Hlc>,
    decided: Option<Hlc>,
}

impl KeyMarks {
    fn read(place: &DataDirectory) -> Result<KeyMarks, DiskError> {
        if place.keyspace.by_slots {
            return Ok(KeyMarks { until: Some(Hlc::ZERO), migrated: Some(Hlc::ZERO), decided: Some(Hlc::ZERO) });
        }
        let text = place.layout_text()?;
        let mark = |name| number_in(&text, &format!("{MARK_PREFIX}{name}")).map(Hlc);
        Ok(KeyMarks { until: mark("until"), migrated: mark("migrated"), decided: mark("decided") })
    }

    /// They come first: the last line must be one whose loss is noticed.
    fn write(self, place: &DataDirectory) -> Result<(), DiskError> {
        let mut text = String::new();
        for (name, mark) in [("until", self.until), ("migrated", self.migrated), ("decided", self.decided)] {
            if let Some(Hlc(mark)) = mark {
                writeln!(text, "{MARK_PREFIX}{name} = {mark}").expect("a String takes everything");
            }
        }
        text.extend(place.layout_text()?.split_inclusive('\n').filter(|line| !line.starts_with(MARK_PREFIX)));
        write_whole(&place.dir.join("layout"), &text)
    }
}

/// The key of a change, if it begins with `0xFF`, and the version that the change gives it.
fn marked<'a>(change: &JournalChange<'a>) -> Option<(&'a [u8], Option<Hlc>)> {
    let (key, version) = match *change {
        JournalChange::Put { key, meta, .. }
        | JournalChange::Meta { key, meta }
        | JournalChange::Patch { key, meta, .. }
        | JournalChange::Edits { key, meta, .. }
        | JournalChange::Cold { key, meta, .. } => (key, Some(meta.version.hlc)),
        JournalChange::Remove { key } => (key, None),
        JournalChange::Clear { .. } | JournalChange::End { .. } | JournalChange::After { .. } => return None,
    };
    is_marked(key).then_some((key, version))
}

/// Tells which records are stray. There are none once the certain keys have moved.
pub(in crate::disk) struct StrayRecords {
    keyspace: Keyspace,
    is_migrated: bool,
    /// The files that later releases wrote, in order. A restored backup has no list, so there may be more.
    listed: Vec<Name>,
}

impl StrayRecords {
    pub(in crate::disk) fn of(place: &DataDirectory) -> Result<StrayRecords, DiskError> {
        let list = place.listed.lock().unwrap_or_else(PoisonError::into_inner);
        let listed = list.files().map(|(name, _)| name).collect();
        Ok(StrayRecords { keyspace: place.keyspace, is_migrated: KeyMarks::read(place)?.migrated.is_some(), listed })
    }

    /// Whether a change in a file that counts for `shards` is stray.
    pub(in crate::disk) fn has(&self, name: &Name, shards: &CountedShards, change: &JournalChange<'_>) -> bool {
        let readers = marked(change).map(|(key, _)| self.readers(name, shards, key));
        readers.is_some_and(|readers| readers.first && !readers.node)
    }

    fn is_listed(&self, name: &Name) -> bool {
        self.listed.binary_search(name).is_ok()
    }

    fn readers(&self, name: &Name, shards: &CountedShards, key: &[u8]) -> RecordReaders {
        let shard = shard_of(self.keyspace, &JournalChange::Remove { key });
        // Only releases that migrate know such marks. The second one has kept these keys in their old shards.
        let has_new_mark = is_further(key) || KeyGroup::of(key).is_some();
        // A later release has read the record, and its snapshot says what became of it.
        let is_replaced =
            || !has_new_mark && name.shards().contains(&shard) && !Newest::new(&self.listed).counts(name, shard);
        let node = shards.has(shard);
        let may_be_old =
            !self.is_migrated && (has_new_mark || !self.is_listed(name)) && shards.has(old_shard(self.keyspace, key));
        RecordReaders { node, first: may_be_old && (node || !is_replaced()) }
    }
}

/// What must be written.
struct KeyPlan {
    report: KeyReport,
    /// The marks on disk, and those after the work.
    found: KeyMarks,
    marks: KeyMarks,
    changes: Vec<(Vec<u8>, Option<TracedEntry>)>,
    /// Later than all that the files have.
    time: Hlc,
}

impl KeyPlan {
    /// Reads all files, twice if any key may move. With `before` the plan ends the doubt, too. `None` if that work is
    /// done.
    fn new(place: &DataDirectory, before: Option<Hlc>) -> Result<Option<KeyPlan>, DiskError> {
        let found = KeyMarks::read(place)?;
        let before = before.filter(|_| found.decided.is_none());
        if found.migrated.is_some() && before.is_none() {
            return Ok(None);
        }
        let strays = StrayRecords::of(place)?;
        let (mut keys, mut until, mut last) = (BTreeMap::<Vec<u8>, bool>::new(), Hlc::ZERO, Hlc::ZERO);
        // The last start that is known to be the first release's.
        let mut first_until = 0;
        let frames = replay(place, |source, change| {
            let Some((key, version)) = marked(&change) else { return Ok(()) };
            let by = strays.readers(source.name, source.shards, key);
            last = last.max(version.unwrap_or(Hlc::ZERO));
            // A snapshot also has what earlier releases wrote.
            let may_be_old = source.name.kind == FileKind::Snapshot || !strays.is_listed(source.name);
            if may_be_old && is_reachable(key, strays.is_migrated) && (by.node || by.first) {
                until = until.max(version.unwrap_or(Hlc::ZERO));
            }
            let is_stray = by.first && !by.node;
            // Later releases only copy or remove a key that no client can name.
            let is_written = source.name.kind == FileKind::Log && version.is_some() && !strays.is_listed(source.name);
            if is_stray && !strays.is_listed(source.name) || is_written && !is_reachable(key, strays.is_migrated) {
                first_until = source.name.start;
            }
            if is_stray || by.node && (!is_reachable(key, strays.is_migrated) || before.is_some()) {
                *keys.entry(key.to_vec()).or_default() |= is_stray;
            }
            Ok(())
        })?;
        let until = found.until.unwrap_or(until);
        let time = Hlc(frames.max(last).max(until).0.saturating_add(1));
        let has_keys = !keys.is_empty();
        let mut traces = KeyTraces::new(place.keyspace, keys, until, time);
        traces.is_migrated = strays.is_migrated;
        if has_keys {
            replay(place, |source, change| {
                let (name, shards) = (source.name, source.shards);
                match (change, marked(&change)) {
                    (JournalChange::Clear { shard }, _) if shards.has(shard.0) => traces.on_clear(shard.0),
                    (_, Some((key, _))) => {
                        let from =
                            RecordOrigin { start: name.start.max(first_until), is_listed: strays.is_listed(name) };
                        traces.on_record(key, change, strays.readers(name, shards, key), from);
                    }
                    _ => {}
                }
                Ok(())
            })?;
            traces.on_end();
        }
        let mut report = KeyReport::default();
        if found.migrated.is_none() {
            traces.migrate(&mut report);
        }
        if let Some(before) = before {
            traces.decide(before, &mut report);
        }
        let decided = (before.is_some() || until == Hlc::ZERO).then_some(time);
        let marks = KeyMarks { until: Some(until), migrated: found.migrated.or(Some(time)), decided };
        Ok(Some(KeyPlan { report, found, marks, changes: traces.into_changes(), time }))
    }

    /// Passes the records of the plan to `take`.
    fn records(
        self,
        place: &Arc<DataDirectory>,
        mut take: impl FnMut(JournalChange<'_>) -> io::Result<()>,
    ) -> Result<KeyReport, DiskError> {
        let mut cold = cold_values(place)?;
        for (key, entry) in self.changes {
            let taken = match entry {
                None => take(JournalChange::Remove { key: &key }),
                Some(TracedEntry { value, meta, .. }) => {
                    let loaded = value.cold.as_ref().map(|(key, len, at)| {
                        let damaged = |path: &Path| DiskError::damaged(path, at.offset(), "a value cannot be read");
                        cold.borrow().require(*at, key, *len)?;
                        cold.load(*at, key, *len).map_err(|_| damaged(&cold.borrow().path_of(*at)))
                    });
                    let loaded = loaded.transpose()?;
                    take(JournalChange::Put { key: &key, value: &value.whole(loaded), meta })
                }
            };
            taken.map_err(DiskError::io("moving keys in", &place.dir))?;
        }
        Ok(self.report)
    }

    /// Writes the log and the marks. The log takes the number of the directory's next start.
    fn write(self, place: &Arc<DataDirectory>) -> Result<KeyReport, DiskError> {
        let (marks, time) = (self.marks, self.time);
        if self.changes.is_empty() && marks.until == Some(Hlc::ZERO) {
            return marks.write(place).map(|()| self.report);
        }
        if self.found.until.is_none() {
            KeyMarks { until: marks.until, ..self.found }.write(place)?;
        }
        // The moves must not outlast a power failure without the records that they follow from.
        for path in place.names()?.iter().map(|name| place.path(name)) {
            File::open(&path).and_then(|file| device::sync(&file)).map_err(DiskError::io("syncing", &path))?;
        }
        // Even without records its time raises the clocks of all cores above the doubt.
        let name =
            Name { start: place.start, number: 0, kind: FileKind::Log, first: 0, end: place.keyspace.shards.get() };
        let (file, salt) = place.begin(&name)?;
        let (mut records, mut position) = (Vec::new(), HEAD as u64);
        let mut append = |records: &mut Vec<u8>| {
            // All before the frame is on disk when the file has its name.
            let frame = JournalFrame::new(records, position, position, time, salt);
            position += (FRAME_HEAD + records.len()) as u64;
            device::append(&file, &frame.to_bytes(), records).map(|()| records.clear())
        };
        let report = self.records(place, |change| {
            change.write(&mut records);
            if records.len() < FRAME_BYTES { Ok(()) } else { append(&mut records) }
        })?;
        // An empty frame closes a log.
        let ended = append(&mut records).and_then(|()| append(&mut records));
        ended.map_err(DiskError::io("moving keys in", &place.dir))?;
        give_to_node(place, &name.unfinished());
        place.finish(&file, &name)?;
        give_to_node(place, LIST);
        marks.write(place).map(|()| report)
    }
}

/// Gives a new file to the owner of the layout, if this process may: root converts the data of a node's user.
fn give_to_node(place: &DataDirectory, name: &str) {
    if let Ok(layout) = fs::metadata(place.dir.join("layout")) {
        let _ = lchown(place.dir.join(name), Some(layout.uid()), Some(layout.gid()));
    }
}

impl DataDirectory {
    /// Moves the certain keys of the first release to database 0, unless that is done. Call it before any log is
    /// opened.
    ///
    /// # Errors
    /// [`DiskError`], as at a start. No key is lost, and the next call does the work.
    pub fn migrate_keys(self) -> Result<(DataDirectory, KeyReport), DiskError> {
        let Some(plan) = KeyPlan::new(&self, None)? else { return Ok((self, KeyReport::default())) };
        let place = Arc::new(self);
        let report = plan.write(&place)?;
        let mut place = Arc::into_inner(place).expect("the cold files are closed");
        place.start += 1;
        Ok((place, report))
    }

    /// Counts the keys in doubt of a store that was read from this directory.
    ///
    /// # Errors
    /// [`DiskError`] if the layout cannot be read.
    pub fn keys_in_doubt(&self, store: &mut Store) -> Result<u64, DiskError> {
        let KeyMarks { until: Some(until), decided: None, .. } = KeyMarks::read(self)? else { return Ok(0) };
        let mut count = 0;
        for shard in store.owned().map(ShardId) {
            store.list_keys(shard, KeyHash::MIN, usize::MAX, 0, &mut |_, entry, _| {
                // A key that no client can name waits for its target.
                let is_in_doubt =
                    || if is_reachable(entry.key, true) { entry.version.hlc <= until } else { can_move(entry.key) };
                count += u64::from(is_marked(entry.key) && is_in_doubt());
            });
        }
        Ok(count)
    }
}

/// Ends the doubt in a directory that no node uses: the keys in doubt that were written before a moment become keys of
/// database 0, and the others stay where they are. Without `writes` it only reports, and changes no file.
///
/// # Errors
/// [`DiskError`]: the directory is in use or damaged, or it is a backup and `writes` is set. Either all keys have
/// moved then, or none.
pub fn convert_keys(dir: &Path, before: Option<Millis>, writes: bool) -> Result<KeyReport, DiskError> {
    let place = Arc::new(reopen(dir)?);
    if writes && dir.join(backup::LIST).exists() {
        let why = "it is a backup; convert the directory that `gridkv-node restore` makes of it".to_owned();
        return Err(DiskError::Layout { path: dir.to_owned(), why });
    }
    if let Some(fault) = place.faults()?.into_iter().next() {
        return Err(fault);
    }
    let before = before.filter(|before| *before <= Hlc(u64::MAX).millis()).map_or(Hlc(u64::MAX), Hlc::at);
    match KeyPlan::new(&place, Some(before))? {
        Some(plan) if writes => plan.write(&place),
        plan => Ok(plan.map(|plan| plan.report).unwrap_or_default()),
    }
}

/// Moves the certain keys in a store with all entries of a directory, and changes no file.
pub(in crate::disk) fn move_keys_in(place: &Arc<DataDirectory>, store: &mut Store) -> Result<(), DiskError> {
    let Some(plan) = KeyPlan::new(place, None)? else { return Ok(()) };
    plan.records(place, |change| store.restore(change).map_err(io::Error::other)).map(drop)
}

/// Notes that the logs lose what was written after a moment, and with it later moves.
pub(in crate::disk) fn forget_moves_after(place: &DataDirectory, until: Millis) -> Result<(), DiskError> {
    let found = KeyMarks::read(place)?;
    let kept = |mark: Option<Hlc>| mark.filter(|mark| mark.millis() <= until);
    let marks = KeyMarks { migrated: kept(found.migrated), decided: kept(found.decided), ..found };
    if marks == found { Ok(()) } else { marks.write(place) }
}
