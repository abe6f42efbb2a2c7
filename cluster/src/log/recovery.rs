//! Reads the notes of a core's journal at a start, and makes of them the copies that its last life has left.
//!
//! The store gets the changes between the notes by itself. The records since the last snapshot become the backlog
//! again, as far as its bound allows. So replicas that stopped together even out by records, not by a full sync.
//!
//! Not here: the bytes of notes (`notes`), and files (the engine).

use std::ops::Range;

use gridkv_engine::hash::ShardId;
use gridkv_engine::journal::ShardNote;
use gridkv_engine::store::{ShardRole, Store};

use super::backlog::RecordLog;
use super::copy::ShardCopy;
use super::notes::{CLOSED, HAS_CLAIM, NoteWriter, RECORD, STATE, STATE_WORDS, SYNCS_ALWAYS, TAIL, WORTH_SHIFT};
use super::record::LogRecord;
use super::returning::{CopyWorth, ReturnedCopy};
use super::sync::FullSync;
use super::wire::unpack_origins;
use crate::ids::{LogPosition, NodeNo};

const CUT_SHORT: &str = "it is too short";
const MISPLACED: &str = "it does not follow the notes before it";

/// One shard, as far as its notes are read.
#[derive(Clone, Debug, Default)]
struct NotedCopy {
    writer: NoteWriter,
    log: RecordLog,
    applied: u64,
    claim: Option<LogPosition>,
    worth: CopyWorth,
    sure: LogPosition,
    is_closed: bool,
}

impl NotedCopy {
    fn on_state(&mut self, flags: u8, bytes: &[u8]) -> Result<(), &'static str> {
        let (words, rest) = bytes.split_at_checked(8 * STATE_WORDS).ok_or(CUT_SHORT)?;
        let word = |at: usize| u64::from_le_bytes(words.as_chunks().0[at]);
        let position = |at: usize| LogPosition { term: word(at), index: word(at + 1) };
        let (origins, records) = rest.split_at_checked(word(10) as usize).ok_or(CUT_SHORT)?;
        let (base, origins, claim) =
            (position(2), unpack_origins(origins), (flags & HAS_CLAIM != 0).then(|| position(6)));
        let continues = self.writer.cluster == word(0) && self.claim.is_none() && claim.is_none();
        if continues && self.log.has(base) && self.log.commit() <= base.index {
            self.log.cut(base.index);
            self.log.commit_until(base.index);
            (self.log.origins, self.log.epoch) = (origins, word(4));
        } else {
            self.log = RecordLog::after(base, origins, word(4));
        }
        let (cluster, life) = (word(0), NodeNo(word(1) as u16));
        self.writer = NoteWriter { cluster, life, syncs_always: flags & SYNCS_ALWAYS != 0 };
        (self.applied, self.claim, self.sure) = (word(5), claim, position(8));
        self.worth = CopyWorth::from_bits(flags >> WORTH_SHIFT);
        self.push_all(records)?;
        self.log.position(self.applied).map(drop).ok_or(MISPLACED)
    }

    fn push_all(&mut self, mut records: &[u8]) -> Result<(), &'static str> {
        while !records.is_empty() {
            let (record, length) = LogRecord::read(records).ok_or(CUT_SHORT)?;
            self.log.push(&record);
            records = &records[length..];
        }
        Ok(())
    }

    fn on_tail(&mut self, bytes: &[u8]) -> Result<(), &'static str> {
        let (after, records) = bytes.split_first_chunk().ok_or(CUT_SHORT)?;
        let after = u64::from_le_bytes(*after);
        if !(self.applied..=self.log.last().index).contains(&after) {
            return Err(MISPLACED);
        }
        self.log.cut(after);
        self.push_all(records)
    }

    fn on_record(&mut self, bytes: &[u8], most_bytes: usize) -> Result<(), &'static str> {
        let (ahead, record) = bytes.split_first_chunk().ok_or(CUT_SHORT)?;
        let (record, _) = LogRecord::read(record).ok_or(CUT_SHORT)?;
        // It may be the first one of the tail.
        if self.applied == self.log.last().index || self.log.record(self.applied + 1) != record {
            self.log.cut(self.applied);
            self.log.push(&record);
        }
        self.applied += 1;
        self.log.commit_until(self.applied.saturating_sub(u32::from_le_bytes(*ahead).into()));
        if self.worth == CopyWorth::Current {
            self.sure = self.log.committed();
        }
        if self.log.bytes_until(self.log.commit()) > most_bytes {
            self.log.trim(u64::MAX);
        }
        Ok(())
    }

    fn into_copy(mut self, store: &Store, shard: ShardId, is_torn: bool) -> ShardCopy {
        let by_its_end = match (self.is_closed, self.writer.syncs_always, is_torn) {
            (true, _, false) | (false, true, false) => CopyWorth::Intact,
            (_, true, true) => CopyWorth::Torn,
            (_, false, _) => CopyWorth::Short,
        };
        self.log.commit_until(self.applied);
        let (worth, life, shown) = (self.worth.max(by_its_end), self.writer.life, self.applied);
        ShardCopy {
            noted: self.log.last(),
            applied: self.applied,
            sync: self.claim.map(|claim| FullSync::new(store, shard, claim, false)),
            returned: Some(Box::new(ReturnedCopy { worth, life, epoch: 0, sure: self.sure, shown })),
            log: self.log,
        }
    }
}

/// See the file's head.
#[derive(Clone, Debug)]
pub struct LogRecovery {
    first: u16,
    cluster: u64,
    pub(super) syncs_always: bool,
    shard_bytes: usize,
    /// `None` until a shard's first `State`.
    shards: Vec<Option<NotedCopy>>,
    is_torn: bool,
}

impl LogRecovery {
    /// For a core that owns these shards. `cluster` is the one with the log that its node remembers, or 0.
    /// `syncs_always` says whether the output of this life waits for a sync.
    pub fn new(owned: Range<u16>, cluster: u64, syncs_always: bool, backlog_bytes: usize) -> LogRecovery {
        let (shard_bytes, shards) = (backlog_bytes / owned.len().max(1), vec![None; owned.len()]);
        LogRecovery { first: owned.start, cluster, syncs_always, shard_bytes, shards, is_torn: false }
    }

    /// Takes the next note. Those of other cores' shards are passed over.
    ///
    /// # Errors
    /// Why it makes no sense.
    pub fn on_note(&mut self, note: ShardNote<'_>) -> Result<(), &'static str> {
        let Some(place) = self.shards.get_mut(usize::from(note.shard.0.wrapping_sub(self.first))) else {
            return Ok(());
        };
        let (&[kind, flags], own) = note.bytes[..note.len].split_first_chunk().ok_or(CUT_SHORT)?;
        if kind == STATE {
            place.get_or_insert_default();
        }
        // A snapshot may have begun its log just before the `State`.
        let Some(copy) = place else { return Ok(()) };
        copy.is_closed = kind == CLOSED;
        match kind {
            STATE => copy.on_state(flags, own),
            TAIL => copy.on_tail(own),
            RECORD => copy.on_record(&note.bytes[2..], self.shard_bytes),
            CLOSED => Ok(()),
            _ => Err("its kind is unknown"),
        }
    }

    /// The end of the journal was unreadable.
    pub fn on_torn_end(&mut self) {
        self.is_torn = true;
    }

    /// Call it when the store is restored and its journal is kept again. Until the first map nothing changes a shard
    /// that has a position. Outside the cluster of its notes a shard loses that, for the store will go its own way.
    pub fn finish(&mut self, store: &mut Store) {
        for (shard, place) in (self.first..).map(ShardId).zip(&mut self.shards) {
            match place.take_if(|copy| copy.writer.cluster != self.cluster || self.cluster == 0) {
                Some(copy) if copy.writer.cluster == 0 => {}
                Some(_) => NoteWriter::default().note_state(store, shard, &ShardCopy::default(), true),
                None if place.is_some() => store.set_role(shard, ShardRole::Closed),
                None => {}
            }
        }
    }

    /// Whether the store has a position in some shard's log.
    pub fn has_positions(&self) -> bool {
        self.shards.iter().any(Option::is_some)
    }

    /// The copies, each with its place among the core's shards.
    pub(super) fn into_copies(self, store: &Store) -> impl Iterator<Item = (usize, ShardCopy)> {
        let (first, is_torn) = (self.first, self.is_torn);
        let noted = self.shards.into_iter().enumerate().filter_map(|(at, copy)| Some((at, copy?)));
        noted.map(move |(at, copy)| (at, copy.into_copy(store, ShardId(first + at as u16), is_torn)))
    }
}
