//! Reads the notes of a core's journal at a start, and makes of them the copies that its last incarnation has left.
//!
//! The store gets the changes between the notes, except those that are `withheld`. The records since the last snapshot
//! become the backlog again, as far as its bound allows. So replicas that stopped together even out by records, not by
//! a full sync.
//!
//! Not here: the bytes of notes (`notes`), and files (the engine).

use std::ops::Range;

use gridkv_engine::coding::take_u64;
use gridkv_engine::disk::StoreRecovery;
use gridkv_engine::hash::ShardId;
use gridkv_engine::journal::{JournalChange, ShardNote};
use gridkv_engine::store::{ShardRole, Store, StoreError};

use super::backlog::RecordLog;
use super::context::NoteWriter;
use super::copy::ShardCopy;
use super::notes::{CLOSED, HAS_CLAIM, RECORD, STATE, STATE_WORDS, SYNCS_ALWAYS, TAIL, TORN, WORTH_SHIFT, note};
use super::record::LogRecord;
use super::sync::FullSync;
use super::wire::unpack_origins;
use super::withheld::WithheldChanges;
use super::worth::{CopyWorth, ReturnedCopy};
use crate::generation::stored::NotedParts;
use crate::ids::{LogPosition, NodeNo};
use crate::planted::{Bug, Planted};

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
    withheld: WithheldChanges,
}

impl NotedCopy {
    /// The index of the first part that the journal shows, and that is not known to be committed.
    fn first_open(&self) -> Option<u64> {
        self.log.open_parts().front().map(|part| part.index).filter(|index| *index <= self.applied)
    }

    fn on_state(&mut self, flags: u8, bytes: &[u8]) -> Result<(), &'static str> {
        let (words, rest) = bytes.split_at_checked(8 * STATE_WORDS).ok_or(CUT_SHORT)?;
        let word = |at: usize| u64::from_le_bytes(words.as_chunks().0[at]);
        let position = |at: usize| LogPosition { term: word(at), index: word(at + 1) };
        let (origins, records) = rest.split_at_checked(word(10) as usize).ok_or(CUT_SHORT)?;
        let (base, origins, claim) =
            (position(2), unpack_origins(origins), (flags & HAS_CLAIM != 0).then(|| position(6)));
        let continues = self.writer.cluster == word(0) && self.claim.is_none() && claim.is_none();
        let continues = continues && self.log.has(base) && self.log.commit() <= base.index;
        if !continues || word(5) != self.applied {
            self.withheld.release_all(word(5));
        }
        if continues {
            self.log.cut(base.index);
            self.log.commit_until(base.index);
            (self.log.origins, self.log.epoch) = (origins, word(4));
        } else {
            self.log = RecordLog::after(base, origins, word(4));
        }
        let (cluster, incarnation) = (word(0), NodeNo(word(1) as u16));
        self.writer = NoteWriter { cluster, incarnation, syncs_always: flags & SYNCS_ALWAYS != 0 };
        (self.applied, self.claim, self.sure) = (word(5), claim, position(8));
        self.worth = CopyWorth::from_bits(flags >> WORTH_SHIFT);
        self.push_all(records)?;
        self.withheld.release_before(self.first_open().unwrap_or(u64::MAX));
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

    fn on_tail(&mut self, mut records: &[u8]) -> Result<(), &'static str> {
        let after = take_u64(&mut records).ok_or(CUT_SHORT)?;
        if !(self.applied..=self.log.last().index).contains(&after) {
            return Err(MISPLACED);
        }
        self.log.cut(after);
        self.push_all(records)
    }

    fn on_record(&mut self, bytes: &[u8], most_bytes: usize, withholds: bool) -> Result<(), &'static str> {
        let (ahead, record) = bytes.split_first_chunk().ok_or(CUT_SHORT)?;
        let (record, _) = LogRecord::read(record).ok_or(CUT_SHORT)?;
        // It may be the first one of the tail.
        if self.applied == self.log.last().index || self.log.record(self.applied + 1) != record {
            self.log.cut(self.applied);
            self.log.push(&record);
        }
        self.applied += 1;
        self.log.commit_until(self.applied.saturating_sub(u32::from_le_bytes(*ahead).into()));
        if withholds {
            let first_open = self.first_open();
            self.withheld.release_before(first_open.unwrap_or(u64::MAX));
            first_open.inspect(|_| self.withheld.withhold(self.applied, record.changes));
        }
        if self.worth == CopyWorth::Current {
            self.sure = self.log.committed();
        }
        if self.log.bytes_until(self.log.commit()) > most_bytes {
            self.log.trim(u64::MAX);
        }
        Ok(())
    }

    /// Makes a tail of the records whose changes are withheld. The journal gets their undo, as if it had stepped down.
    fn take_back(&mut self, store: &mut Store, shard: ShardId, is_torn: bool) -> Result<(), StoreError> {
        let Some(first_open) = self.first_open() else { return Ok(()) };
        let (applied, changes) = self.withheld.take_rest(first_open);
        self.applied = applied;
        store.entries_mut().journal().into_iter().for_each(|journal| journal.follow_log(true));
        store.take_back_withheld(shard, &changes)?;
        let copy = self.clone().into_copy(store, shard, is_torn);
        self.writer.note_state(store, shard, &copy, true);
        if self.is_closed && !is_torn {
            note(store, shard, &[&[CLOSED, 0]], &[]);
        }
        store.entries_mut().journal().into_iter().for_each(|journal| journal.follow_log(false));
        Ok(())
    }

    fn into_copy(mut self, store: &Store, shard: ShardId, is_torn: bool) -> ShardCopy {
        let by_its_end = match (self.is_closed, self.writer.syncs_always, is_torn) {
            (true, _, false) | (false, true, false) => CopyWorth::Intact,
            (_, true, true) => CopyWorth::Torn,
            (_, false, _) => CopyWorth::Short,
        };
        self.log.commit_until(self.applied);
        let (worth, incarnation, shown) = (self.worth.max(by_its_end), self.writer.incarnation, self.applied);
        ShardCopy {
            caught_up_at: 0,
            noted: self.log.last(),
            advances: Default::default(),
            applied: self.applied,
            sync: self.claim.map(|claim| FullSync::new(store, shard, claim, false)),
            returned: Some(Box::new(ReturnedCopy { worth, incarnation, epoch: 0, sure: self.sure, shown })),
            log: self.log,
            rehearsal: None,
        }
    }
}

#[derive(Clone, Debug)]
pub struct LogRecovery {
    first: u16,
    cluster: u64,
    pub(super) syncs_always: bool,
    shard_bytes: usize,
    /// `None` until a shard's first `State`.
    shards: Vec<Option<NotedCopy>>,
    is_torn: bool,
    planted: Planted,
}

impl LogRecovery {
    /// For a core that owns these shards. `cluster` is the one with the log that its node remembers, or 0.
    /// `syncs_always` says whether the output of this incarnation waits for a sync.
    pub fn new(owned: Range<u16>, cluster: u64, syncs_always: bool, backlog_bytes: usize) -> LogRecovery {
        let (shard_bytes, shards) = (backlog_bytes / owned.len().max(1), vec![None; owned.len()]);
        LogRecovery {
            first: owned.start,
            cluster,
            syncs_always,
            shard_bytes,
            shards,
            is_torn: false,
            planted: Planted::default(),
        }
    }

    /// The same with rules that are broken on purpose.
    #[must_use]
    pub fn with_planted(self, planted: Planted) -> LogRecovery {
        LogRecovery { planted, ..self }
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
            RECORD => {
                let is_member = self.cluster != 0 && copy.writer.cluster == self.cluster;
                let withholds = is_member && !self.planted.has(Bug::StartShowsOpenParts);
                copy.on_record(&note.bytes[2..], self.shard_bytes, withholds)
            }
            CLOSED => Ok(()),
            TORN => {
                copy.worth = copy.worth.max(CopyWorth::Torn);
                Ok(())
            }
            _ => Err("its kind is unknown"),
        }
    }

    /// What the note that it has just taken says about parts.
    pub fn parts_in(&self, note: ShardNote<'_>) -> NotedParts {
        let copy = self.shards.get(usize::from(note.shard.0.wrapping_sub(self.first))).and_then(Option::as_ref);
        let Some(NotedCopy { log, applied, .. }) = copy else { return NotedParts::default() };
        let part = note.bytes.get(6..).filter(|_| note.bytes[0] == RECORD).and_then(LogRecord::read);
        let floor = if note.bytes[0] == STATE { log.origins.last_batch } else { Default::default() };
        NotedParts { applied: *applied, part: part.and_then(|(record, _)| record.tag()), floor }
    }

    /// The end of the journal was unreadable.
    pub fn on_torn_end(&mut self) {
        self.is_torn = true;
    }

    /// Call it when the store is restored and its journal is kept again. Until the first map nothing changes a shard
    /// that has a position. Outside the cluster of its notes a shard loses that, for the store will go its own way.
    ///
    /// # Errors
    /// The store has failed.
    pub fn finish(&mut self, store: &mut Store) -> Result<(), StoreError> {
        for (shard, place) in (self.first..).map(ShardId).zip(&mut self.shards) {
            match place.take_if(|copy| copy.writer.cluster != self.cluster || self.cluster == 0) {
                Some(copy) if copy.writer.cluster == 0 => {}
                Some(_) => NoteWriter::default().note_state(store, shard, &ShardCopy::default(), true),
                None if place.is_some() => {
                    store.set_role(shard, ShardRole::Closed);
                    if let Some(copy) = place.as_mut().filter(|_| !self.planted.has(Bug::StartShowsOpenParts)) {
                        copy.take_back(store, shard, self.is_torn)?;
                    }
                    // The file no longer shows it, and this incarnation may end before its first `State`.
                    if self.is_torn {
                        note(store, shard, &[&[TORN, 0]], &[]);
                    }
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Whether the store has a position in some shard's log.
    pub fn has_positions(&self) -> bool {
        self.shards.iter().any(Option::is_some)
    }

    /// How far the notes so far take a shard, if they show a whole copy.
    pub fn position(&self, shard: ShardId) -> Option<LogPosition> {
        let copy = self.shards.get(usize::from(shard.0.wrapping_sub(self.first)))?.as_ref()?;
        copy.log.position(copy.applied).filter(|_| copy.claim.is_none() && copy.writer.cluster != 0)
    }

    /// The copies, each with its place among the core's shards.
    pub(super) fn into_copies(self, store: &Store) -> impl Iterator<Item = (usize, ShardCopy)> {
        let (first, is_torn) = (self.first, self.is_torn);
        let noted = self.shards.into_iter().enumerate().filter_map(|(at, copy)| Some((at, copy?)));
        noted.map(move |(at, copy)| (at, copy.into_copy(store, ShardId(first + at as u16), is_torn)))
    }
}

impl StoreRecovery for LogRecovery {
    fn on_note(&mut self, note: ShardNote<'_>) -> Result<(), &'static str> {
        LogRecovery::on_note(self, note)
    }

    #[inline]
    fn on_change(&mut self, store: &mut Store, shard: ShardId, change: JournalChange<'_>) -> Result<(), StoreError> {
        match self.shards.get_mut(usize::from(shard.0.wrapping_sub(self.first))) {
            Some(Some(copy)) => copy.withheld.on_change(store, change, copy.applied),
            _ => store.restore(change),
        }
    }

    fn on_end(&mut self, store: &mut Store) -> Result<(), StoreError> {
        self.shards.iter_mut().flatten().try_for_each(|copy| copy.withheld.restore_due(store))
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::backend::Registry;
    use gridkv_engine::journal::{FrameChanges, JournalChange};
    use gridkv_engine::store::StoreConfig;

    use super::super::record::RecordKind;
    use super::*;

    const SHARD: ShardId = ShardId(0);

    fn journaled_store() -> Store {
        let config = StoreConfig { owned: 0..1, ..StoreConfig::default() };
        let backend = Registry::default().make("file", &config.backend()).unwrap();
        let mut store = Store::new(config, backend);
        store.entries_mut().journal().unwrap().keep_with(|_| unreachable!("the notes are short"));
        store
    }

    /// A copy at (3, 10) that shows the next record, and holds one more.
    fn copy_with_tail() -> ShardCopy {
        let mut log = RecordLog::after(LogPosition { term: 3, index: 10 }, Default::default(), 3);
        for id in [1, 2] {
            log.push(&LogRecord { kind: RecordKind::Request, origin: NodeNo(2), id, note: b"OK", changes: &[] });
        }
        ShardCopy { log, applied: 11, ..ShardCopy::default() }
    }

    fn read(store: &mut Store, cluster: u64) -> LogRecovery {
        let mut recovery = LogRecovery::new(0..1, cluster, false, 1 << 20);
        store.entries_mut().journal().unwrap().take(|frame| {
            let mut changes = FrameChanges::new(frame);
            loop {
                while let Some(note) = changes.next_note() {
                    recovery.on_note(note).unwrap();
                }
                if changes.next().is_none() {
                    break;
                }
            }
        });
        recovery.finish(store).unwrap();
        recovery
    }

    fn writer(syncs_always: bool) -> NoteWriter {
        NoteWriter { cluster: 7, incarnation: NodeNo(4), syncs_always }
    }

    #[test]
    fn a_copy_returns_with_its_position_its_tail_and_what_it_knew_to_be_committed() {
        let store = &mut journaled_store();
        writer(true).note_state(store, SHARD, &copy_with_tail(), true);
        let (_, copy) = read(store, 7).into_copies(store).next().unwrap();
        assert_eq!((copy.applied, copy.log.last().index, copy.sure_commit().index), (11, 12, 10));
        assert_eq!(copy.log.record(12), copy_with_tail().log.record(12));
        assert_eq!((copy.log.origins.get(NodeNo(2), 0), store.recorder().role(SHARD)), (Some(1), ShardRole::Closed));
    }

    #[test]
    fn a_record_that_differs_from_the_tail_replaces_it() {
        let (store, mut changes, mut bytes) = (&mut journaled_store(), Vec::new(), Vec::new());
        writer(true).note_state(store, SHARD, &copy_with_tail(), true);
        JournalChange::Remove { key: b"k" }.write(&mut changes);
        let record = LogRecord::own(RecordKind::Upkeep, 0, &[], &changes);
        record.write(&mut bytes);
        note(store, SHARD, &[&[RECORD, 0, 0, 0, 0, 0], &bytes[..bytes.len() - changes.len()]], &changes);
        let (_, copy) = read(store, 7).into_copies(store).next().unwrap();
        assert_eq!((copy.applied, copy.log.record(12), copy.sure_commit().index), (12, record, 12));
    }

    #[test]
    fn a_copy_is_worth_what_its_last_incarnation_can_prove() {
        use CopyWorth::{Intact, Short, Torn};
        for (syncs_always, is_closed, is_torn, worth) in [
            (true, false, false, Intact),
            (true, false, true, Torn),
            (false, true, false, Intact),
            (false, false, false, Short),
            (false, true, true, Short),
        ] {
            let store = &mut journaled_store();
            writer(syncs_always).note_state(store, SHARD, &copy_with_tail(), true);
            if is_closed {
                note(store, SHARD, &[&[CLOSED, 0]], &[]);
            }
            let recovery = LogRecovery { is_torn, ..read(store, 7) };
            let (_, copy) = recovery.into_copies(store).next().unwrap();
            assert_eq!(copy.worth(), worth, "always {syncs_always}, closed {is_closed}, torn {is_torn}");

            // A clean stop does not mend what it may have lost before.
            writer(true).note_state(store, SHARD, &copy, true);
            note(store, SHARD, &[&[CLOSED, 0]], &[]);
            assert_eq!(read(store, 7).into_copies(store).next().unwrap().1.worth(), worth);
        }
    }

    #[test]
    fn a_start_outside_its_cluster_takes_the_positions_away_for_good() {
        let (store, mut all) = (&mut journaled_store(), Vec::new());
        writer(true).note_state(store, SHARD, &copy_with_tail(), true);
        assert!(!read(store, 0).has_positions());
        store.entries_mut().journal().unwrap().take(|frame| all = frame.clone());
        let mut recovery = LogRecovery::new(0..1, 7, false, 1 << 20);
        recovery.on_note(FrameChanges::new(&all).next_note().unwrap()).unwrap();
        assert!(recovery.shards[0].as_ref().unwrap().log.is_void());
    }
}
