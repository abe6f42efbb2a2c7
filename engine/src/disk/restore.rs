//! Makes a data directory of a backup, as of the backup's moment or of an earlier one.
//!
//! ```text
//!   the files in the backup's list ─▶ each snapshot that is too new is exchanged for its step of the history
//!   ─▶ copy ─▶ cut the logs at the moment ─▶ add the cold files that the older snapshots refer to
//! ```
//!
//! Not here: what a backup has (`backup.rs`, `history.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::backup::{self, BackupSummary, copy_small_files, listed_files};
use super::checksum::read_checked;
use super::history::{former_cold_files, step_of};
use super::joint::JointNote;
use super::names::{FileKind, Name, Newest};
use super::read::{LogFrames, shard_of};
use super::unfinished::UnfinishedDirectory;
use super::{
    DataDirectory, DiskError, LIST, cold_names, migrations, number_in, read_list, reopen, sync_directory, write_whole,
};
use crate::Millis;
use crate::hlc::Hlc;
use crate::journal::{FRAME_HEAD, FrameChanges, JournalChange, JournalFrame};
use crate::migrations::{is_earlier_list, members_among};

/// The files to copy, by name: where each is, and how many of its bytes count if that is known.
type ChosenFiles = BTreeMap<String, (PathBuf, Option<u64>)>;

/// Copies a backup into a new directory, in which a node can start, with any number of cores. With `until`, changes
/// after that moment are left out.
///
/// # Errors
/// [`DiskError`]: it is no backup, a file is missing or too short, it has no state as old as `until`, or the new
/// directory is not empty. The new directory is empty again then.
pub fn restore(backup: &Path, to: &Path, until: Option<Millis>) -> Result<BackupSummary, DiskError> {
    let unfinished = UnfinishedDirectory::begin(to)?;
    // It was empty before.
    let summary = fill(backup, to, until).inspect_err(|_| _ = fs::remove_dir_all(to))?;
    unfinished.finish().map(|()| summary)
}

fn fill(backup: &Path, to: &Path, until: Option<Millis>) -> Result<BackupSummary, DiskError> {
    let (made, mut files) = contents(backup)?;
    let has_older_snapshots = until.map_or(Ok(false), |until| go_back(backup, &mut files, until))?;
    let mut summary = BackupSummary { path: to.to_owned(), files: 0, bytes: 0, made };
    for (name, (from, length)) in &files {
        copy(from, *length, &to.join(name), &mut summary)?;
    }
    copy_small_files(backup, to)?;
    sync_directory(to).map_err(DiskError::io("syncing", to))?;
    let text = read_checked(&backup.join("layout"))?;
    write_whole(&to.join("layout"), &text)?;
    let place = reopen(to)?;
    for (name, (from, length)) in &files {
        // A start would take damage near the end of a log for a tear, and cut the rest off.
        if let (Some(name @ Name { kind: FileKind::Log, .. }), Some(length)) = (Name::parse(name), length) {
            let readable = LogFrames::open(&place, &name)?.readable_length()?;
            if readable < *length && from.parent() == Some(backup) {
                return Err(DiskError::damaged(from, readable, "the data there cannot be read"));
            }
        }
    }
    let Some(until) = until else { return Ok(summary) };
    summary.bytes -= cut_back(&place, until)?;
    migrations::forget_moves_after(&place, until)?;
    if has_older_snapshots {
        add_cold_files(backup, &place, &mut summary)?;
    }
    Ok(BackupSummary { made: until.min(made), ..summary })
}

/// When a backup was made, and the files of that moment.
pub(super) fn contents(backup: &Path) -> Result<(Millis, ChosenFiles), DiskError> {
    let path = backup.join(backup::LIST);
    let list = read_checked(&path).map_err(|error| match error {
        DiskError::Missing(_) => DiskError::NoBackup(backup.to_owned()),
        error => error,
    })?;
    let format = number_in(&list, "format").unwrap_or(0);
    if format != backup::FORMAT && !is_earlier_list(format) {
        let why = format!("its format is {format}, but this version reads only the formats 1 to {}", backup::FORMAT);
        return Err(DiskError::Layout { path, why });
    }
    let cold = migrations::unlisted_cold_files(backup)?.into_iter().map(|name| (name, None));
    let listed = listed_files(&path, &list)?.into_iter().map(|(name, length)| (name.to_owned(), Some(length)));
    let mut files = ChosenFiles::new();
    for (name, length) in cold.chain(listed) {
        let from = backup.join(&name);
        files.insert(name, (from, length));
    }
    Ok((number_in(&list, "made").unwrap_or(0), files))
}

/// Exchanges each snapshot with changes after `until` for the files that it has replaced. Returns whether there was
/// one.
pub(super) fn go_back(backup: &Path, files: &mut ChosenFiles, until: Millis) -> Result<bool, DiskError> {
    let is_snapshot = |name: &Name| name.kind == FileKind::Snapshot;
    let mut unseen: Vec<Name> = files.keys().filter_map(|name| Name::parse(name)).filter(is_snapshot).collect();
    let (mut exchanged, mut since) = (BTreeSet::new(), None);
    while let Some(snapshot) = unseen.pop() {
        let name = snapshot.to_string();
        let end = end_of_snapshot(&files[&name].0)?;
        if end <= until {
            continue;
        }
        let step = step_of(backup, &snapshot);
        if !step.join(LIST).exists() {
            since = since.max(Some(end));
            continue;
        }
        files.remove(&name);
        exchanged.insert(snapshot);
        // Several steps have a file of a start with fewer cores.
        for (older, length) in read_list(&step.join(LIST))?.files() {
            let name = older.to_string();
            if !exchanged.contains(&older) && !files.contains_key(&name) {
                files.insert(name.clone(), (step.join(name), Some(length)));
                unseen.extend(Some(older).filter(is_snapshot));
            }
        }
    }
    match since {
        // People read and type whole seconds.
        Some(since) => Err(DiskError::TooNew { since: since.next_multiple_of(1000) }),
        None => Ok(!exchanged.is_empty()),
    }
}

/// The time of the newest change in a snapshot, which its last frame tells. [`cut_back`] checks all frames later.
fn end_of_snapshot(path: &Path) -> Result<Millis, DiskError> {
    let mut end = Vec::new();
    JournalChange::End { entries: 0 }.write(&mut end);
    let file = open(path)?;
    let len = file.metadata().map_err(DiskError::io("reading", path))?.len();
    let (at, mut head) = (len.saturating_sub((FRAME_HEAD + end.len()) as u64), [0; FRAME_HEAD]);
    let frame = file.read_exact_at(&mut head, at).ok().and_then(|()| JournalFrame::from_bytes(&head, at));
    frame.map(|frame| frame.hlc.millis()).ok_or_else(|| DiskError::damaged(path, at, "the snapshot is incomplete"))
}

fn open(path: &Path) -> Result<File, DiskError> {
    File::open(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => DiskError::Missing(path.to_owned()),
        _ => DiskError::io("opening", path)(error),
    })
}

fn copy(from: &Path, length: Option<u64>, to: &Path, summary: &mut BackupSummary) -> Result<(), DiskError> {
    let file = open(from)?;
    let copied = || {
        let mut new = super::durable::private_writer().create(true).truncate(true).open(to)?;
        let bytes = io::copy(&mut file.take(length.unwrap_or(u64::MAX)), &mut new)?;
        new.sync_all()?;
        Ok(bytes)
    };
    let bytes = copied().map_err(DiskError::io("copying", from))?;
    if length.is_some_and(|length| bytes < length) {
        return Err(DiskError::damaged(from, bytes, "it is shorter than when the backup was made"));
    }
    (summary.files, summary.bytes) = (summary.files + 1, summary.bytes + bytes);
    Ok(())
}

/// Copies the cold files that the snapshots of `place` refer to, and that only the backup's history has.
fn add_cold_files(backup: &Path, place: &DataDirectory, summary: &mut BackupSummary) -> Result<(), DiskError> {
    let names = place.names()?;
    let newest = Newest::new(&names);
    let mut needed = BTreeSet::new();
    for name in names.iter().filter(|name| name.kind == FileKind::Snapshot) {
        let counts: Vec<bool> = (0..place.keyspace.shards.get()).map(|shard| newest.counts(name, shard)).collect();
        let mut frames = LogFrames::open(place, name)?;
        while let Some((_, records)) = frames.next()? {
            for change in FrameChanges::new(records).map_while(Result::ok) {
                if let JournalChange::Cold { place: at, .. } = change
                    && counts[usize::from(shard_of(place.keyspace, &change))]
                {
                    needed.insert(at.file());
                }
            }
        }
    }
    for present in cold_names(place.dir())? {
        needed.remove(&present.number);
    }
    for (name, from) in former_cold_files(backup) {
        if needed.remove(&name.number) {
            copy(&from, None, &place.dir().join(name.to_string()), summary)?;
        }
    }
    match needed.first() {
        Some(number) => Err(DiskError::Missing(backup.join(format!("history/*/{number:010}-*.cold")))),
        None => place.sync(),
    }
}

/// Shortens the logs to what was written until a moment. Returns the number of bytes removed.
///
/// The cores log their parts of a joint change at different moments. If one part is too late, all go.
fn cut_back(place: &DataDirectory, until: Millis) -> Result<u64, DiskError> {
    let (names, mut removed, mut too_late) = (place.names()?, 0, BTreeMap::new());
    loop {
        let before = too_late.clone();
        removed += cut_logs(place, &names, until, &mut too_late)?;
        if too_late == before {
            return Ok(removed);
        }
    }
}

/// The first joint change that a log leaves out, by its start and its first shard.
type LateChanges = BTreeMap<(u64, u16), u64>;

fn cut_logs(
    place: &DataDirectory,
    names: &[Name],
    until: Millis,
    too_late: &mut LateChanges,
) -> Result<u64, DiskError> {
    let (mut removed, mut shortened) = (0, BTreeSet::new());
    for name in names {
        let (mut frames, is_log, start) =
            (LogFrames::open(place, name)?, name.kind == FileKind::Log, name.start.into());
        let of_start = names.iter().filter(|other| other.kind == FileKind::Log && other.start == name.start);
        let all = Vec::from_iter(of_start.map(|log| log.first));
        // Frames without a time are the first parts of a long turn.
        let (mut end, mut newest) = (frames.position(), Hlc::ZERO);
        let mut is_later = is_log && shortened.contains(&(start, name.first));
        while let Some((frame, records)) = frames.next()? {
            let part = JointNote::of_part(records).filter(|_| is_log);
            let late = too_late.get(&(start, name.first));
            is_later |=
                frame.hlc.millis() > until || part.as_ref().zip(late).is_some_and(|(it, late)| it.number >= *late);
            newest = newest.max(frame.hlc);
            if let Some(part) = part.filter(|_| is_later) {
                for log in members_among(part.members(), &all) {
                    let first = too_late.entry((start, log)).or_insert(part.number);
                    *first = part.number.min(*first);
                }
            }
            if !is_later && frame.hlc != Hlc::ZERO {
                end = frames.position();
            }
        }
        if !is_later {
            continue;
        }
        if !is_log {
            return Err(DiskError::TooNew { since: newest.millis() });
        }
        shortened.insert((start, name.first));
        let path = place.path(name);
        let cut = || {
            let file = File::options().write(true).open(&path)?;
            file.set_len(end)?;
            file.sync_all()
        };
        cut().map_err(DiskError::io("shortening", &path))?;
        removed += frames.len() - end;
    }
    Ok(removed)
}
