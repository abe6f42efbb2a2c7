//! Joint changes: those that several cores make as one. After any crash all of their parts count, or none.
//!
//! They are numbered within a start. Every core of the node ends a frame with the number, as a note for the shard
//! 65535; its part is in that frame. A new log repeats the last number.
//!
//! ```text
//!   core 0   ── 7 ── 8 ──┤ 9 ──      all logs have 8, so a start cuts each before its frame with 9
//!   core 1   ─ 7 ─── 8 ─────         nothing from there on was answered: `Log::safe`
//! ```
//!
//! A snapshot gets its name only when the joint changes in it are synced everywhere, so no cut goes back behind one.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{OnceLock, PoisonError};

use super::format::FormatFeature;
use super::names::{FileKind, Name, Newest};
use super::read::LogFrames;
use super::writers::Wake;
use super::{DataDirectory, DiskError, HEAD};
use crate::hash::ShardId;
use crate::journal::{FRAME_HEAD, FrameChanges, JournalChange, write_note};

const OF_JOINT: ShardId = ShardId(u16::MAX);
/// A log remembers its parts until all logs have synced theirs. With so many it syncs, whatever `fsync` says.
const MOST_UNSYNCED: usize = 64 << 10;

struct LogProgress {
    /// The first shard of the next log.
    end: u16,
    /// The last numbers that are appended, and synced.
    reached: [AtomicU64; 2],
    wake: AssertUnwindSafe<Wake>,
}

/// How far the logs of a node have come with their joint changes.
pub(super) struct JointProgress {
    /// By first shard.
    logs: Box<[OnceLock<LogProgress>]>,
    /// A snapshot waits until this number is synced.
    wanted: AtomicU64,
}

impl std::fmt::Debug for JointProgress {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.logs().map(|log| &log.reached)).finish()
    }
}

impl JointProgress {
    pub(super) fn new(shards: u16) -> JointProgress {
        JointProgress { logs: (0..shards).map(|_| OnceLock::new()).collect(), wanted: AtomicU64::new(0) }
    }

    pub(super) fn add(&self, owned: &Range<u16>, wake: Wake) {
        let log = LogProgress { end: owned.end, reached: Default::default(), wake: AssertUnwindSafe(wake) };
        self.logs[usize::from(owned.start)].get_or_init(|| log);
    }

    fn logs(&self) -> impl Iterator<Item = &LogProgress> {
        std::iter::successors(self.logs[0].get(), |log| self.logs.get(usize::from(log.end))?.get())
    }

    fn everywhere(&self, is_synced: bool) -> u64 {
        self.logs().map(|log| log.reached[usize::from(is_synced)].load(Ordering::SeqCst)).min().unwrap_or(0)
    }

    /// Whether all logs have synced this number. If not, they are asked to.
    pub(super) fn require_synced(&self, number: u64) -> bool {
        if self.wanted.fetch_max(number, Ordering::SeqCst) < number {
            self.logs().for_each(|log| (log.wake.0)());
        }
        self.everywhere(true) >= number
    }
}

/// The joint changes in one log.
#[derive(Debug, Default)]
pub(super) struct JointParts {
    /// The number of the last one.
    pub(super) last: u64,
    /// The frames of the last ones, in bytes since the start, as far as some log has not synced them.
    pub(super) frames: VecDeque<Range<u64>>,
}

impl JointParts {
    /// The number before that of the first frame.
    fn base(&self) -> u64 {
        self.last - self.frames.len() as u64
    }

    /// Appends the note with the last number, if there is one.
    pub(super) fn write_last(&self, records: &mut Vec<u8>) {
        if self.last > 0 {
            write_note(OF_JOINT, &[&self.last.to_le_bytes()], records);
        }
    }

    /// The number of the last one that ends at this position or before.
    pub(super) fn reached(&self, position: u64) -> u64 {
        self.base() + self.frames.partition_point(|it| it.end <= position) as u64
    }

    pub(super) fn needs_sync(&self, all: &JointProgress, synced: u64) -> bool {
        self.frames.len() >= MOST_UNSYNCED || all.wanted.load(Ordering::SeqCst) > synced
    }

    /// Tells the other logs the numbers that the log of `shard` has reached. Returns where its first unsafe part is.
    pub(super) fn first_unsafe(&mut self, all: &JointProgress, shard: u16, reached: [u64; 2], is_synced: bool) -> u64 {
        let own = all.logs[usize::from(shard)].get().expect("an open log is added");
        for (known, reached) in own.reached.iter().zip(reached) {
            if known.load(Ordering::Relaxed) < reached {
                known.store(reached, Ordering::SeqCst);
                all.logs().filter(|log| log.end != own.end).for_each(|log| (log.wake.0)());
            }
        }
        self.frames.drain(..(all.everywhere(true) - self.base()) as usize);
        let first = all.everywhere(is_synced).saturating_sub(self.base());
        self.frames.get(first as usize).map_or(u64::MAX, |frame| frame.start)
    }
}

impl DataDirectory {
    /// Cuts off the joint changes of the last start that lack a part, and all that follows them.
    pub(super) fn cut_unfinished_joints(&self) -> Result<(), DiskError> {
        let chains = self.unclosed_chains()?;
        // Later logs first: a crash in between must not leave one whose predecessor is too short.
        let cuts = self.joint_cuts(&chains)?;
        for name in chains.iter().flatten().rev() {
            let path = self.path(name);
            let file = File::options().write(true).open(&path).map_err(DiskError::io("opening", &path))?;
            if let Some(&length) = cuts.get(name) {
                let listed =
                    self.listed.lock().unwrap_or_else(PoisonError::into_inner).files().find(|it| it.0 == *name);
                if listed.is_some_and(|(_, least)| least > length) {
                    self.list(name, length)?;
                }
                file.set_len(length).map_err(DiskError::io("shortening", &path))?;
            }
            // The next start will not look at them again.
            file.sync_all().map_err(DiskError::io("syncing", &path))?;
        }
        Ok(())
    }

    /// The logs of each core of the last start, unless they cannot have an unfinished joint change.
    pub(super) fn unclosed_chains(&self) -> Result<Vec<Vec<Name>>, DiskError> {
        let names = if self.allows(FormatFeature::JointChanges) { self.names()? } else { Vec::new() };
        let (newest, start, mut chains) = (Newest::new(&names), names.last().map(|it| it.start), BTreeMap::new());
        for name in names.iter().filter(|it| it.kind == FileKind::Log && Some(it.start) == start) {
            if !newest.is_obsolete(name) {
                chains.entry(name.first).or_insert_with(Vec::new).push(*name);
            }
        }
        let is_closed = |name: &Name| {
            let frames = LogFrames::open(self, name)?;
            frames.is_closed(frames.len() - FRAME_HEAD as u64, frames.len())
        };
        let are_closed = chains.values().filter_map(|chain| chain.last()).all(|it| is_closed(it).unwrap_or(false));
        Ok(if are_closed { Vec::new() } else { chains.into_values().collect() })
    }

    /// The logs that must be shorter, with their lengths.
    pub(super) fn joint_cuts(&self, chains: &[Vec<Name>]) -> Result<BTreeMap<Name, u64>, DiskError> {
        let (mut lasts, mut cuts) = (Vec::new(), BTreeMap::new());
        for chain in chains {
            match self.read_numbers(chain, u64::MAX) {
                // Damage is no reason to cut the others. The reading that follows reports it.
                Err(DiskError::Damaged { .. }) => return Ok(cuts),
                read => lasts.push(read?.0),
            }
        }
        let whole = lasts.iter().copied().min().unwrap_or(0);
        for (chain, _) in chains.iter().zip(lasts).filter(|(_, last)| *last > whole) {
            if let (_, Some((at, position))) = self.read_numbers(chain, whole)? {
                cuts.insert(chain[at], position);
                cuts.extend(chain[at + 1..].iter().map(|later| (*later, HEAD as u64)));
            }
        }
        Ok(cuts)
    }

    /// Reads a core's logs up to the first number above `most`. Returns the last number before, and that log and frame.
    fn read_numbers(&self, chain: &[Name], most: u64) -> Result<(u64, Option<(usize, u64)>), DiskError> {
        let (mut last, mut length_before) = (0, u64::MAX);
        for (at, name) in chain.iter().enumerate() {
            let (mut frames, mut end) = (LogFrames::open(self, name)?, HEAD as u64);
            while let Some((frame, records)) = frames.next()? {
                if let Some(Ok(JournalChange::After { length })) = FrameChanges::new(records).next()
                    && length > length_before
                {
                    return frames.require_torn(HEAD as u64, frames.len()).map(|()| (last, None));
                }
                match number_of(records) {
                    Some(number) if number > most => return Ok((last, Some((at, frame.position)))),
                    number => last = number.unwrap_or(last),
                }
                if frame.len > 0 {
                    end = frames.position();
                }
            }
            frames.require_torn(frames.position(), frames.len())?;
            length_before = end;
        }
        Ok((last, None))
    }
}

/// The number of the joint change whose part a frame has. The first frame of a log only repeats one.
pub(super) fn part_in(records: &[u8]) -> Option<u64> {
    number_of(records).filter(|_| !matches!(FrameChanges::new(records).next(), Some(Ok(JournalChange::After { .. }))))
}

fn number_of(records: &[u8]) -> Option<u64> {
    let mut changes = FrameChanges::new(records);
    loop {
        match changes.next_note() {
            Some(note) if note.shard == OF_JOINT => return note.bytes.first_chunk().copied().map(u64::from_le_bytes),
            Some(_) => {}
            None => _ = changes.next()?,
        }
    }
}
