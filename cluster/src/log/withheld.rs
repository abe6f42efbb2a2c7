//! The changes of one shard that a start keeps from the store, because a cut may yet drop their records.
//!
//! A primary's journal has the changes of its tail, and no undo. For a plain record that does no harm: the log with
//! that record may always win. But a [part](crate::generation) may have to go, even from the only whole copy. So the
//! changes from the first open part on wait here until a later note tells of their commit. Those that are left at the
//! end become a tail that the store does not show, like a replica's.
//!
//! A snapshot has no such changes: it counts only once its parts are committed or undone (`shards/sequence`).
//!
//! Not here: the notes (`recovery`).

use std::collections::VecDeque;

use gridkv_engine::journal::{Changes, JournalChange};
use gridkv_engine::store::{Store, StoreError};

#[derive(Clone, Debug, Default)]
pub(super) struct WithheldChanges {
    /// Those of each record that has any, with its index.
    records: VecDeque<(u64, Vec<u8>)>,
    /// So many first ones are not withheld any more, and have yet to be restored.
    due: usize,
    /// So many next changes of the journal are those of the last record.
    to_pass: usize,
    /// The changes up to this record have gone to the store for good.
    floor: u64,
}

impl WithheldChanges {
    /// The next changes of the journal are these, of the record with that index.
    pub(super) fn withhold(&mut self, index: u64, changes: &[u8]) {
        self.to_pass = Changes::new(changes).count();
        self.records.extend((!changes.is_empty()).then(|| (index, changes.to_vec())));
    }

    /// The records before this one stay.
    pub(super) fn release_before(&mut self, index: u64) {
        self.due += self.records.range(self.due..).take_while(|(own, _)| *own < index).count();
    }

    /// The store must show all that the journal has had, which ends at this record.
    pub(super) fn release_all(&mut self, applied: u64) {
        (self.due, self.floor) = (self.records.len(), applied);
    }

    /// Takes the next change of the journal. One that is of no withheld record builds on all earlier ones.
    #[inline]
    pub(super) fn on_change(
        &mut self,
        store: &mut Store,
        change: JournalChange<'_>,
        applied: u64,
    ) -> Result<(), StoreError> {
        if self.to_pass > 0 {
            self.to_pass -= 1;
            return self.restore_due(store);
        }
        self.release_all(applied);
        self.restore_due(store)?;
        store.restore(change)
    }

    #[inline]
    pub(super) fn restore_due(&mut self, store: &mut Store) -> Result<(), StoreError> {
        for (_, changes) in self.records.drain(..std::mem::take(&mut self.due)) {
            Changes::new(&changes).flatten().try_for_each(|change| store.restore(change))?;
        }
        Ok(())
    }

    /// The last record that the store shows if the part with this index is open, and the changes behind that record.
    pub(super) fn take_rest(&mut self, first_open: u64) -> (u64, Vec<u8>) {
        (self.floor.max(first_open - 1), self.records.drain(..).flat_map(|(_, changes)| changes).collect())
    }
}
