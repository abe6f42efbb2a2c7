//! Restoring a store from the changes in logs and snapshots.
//!
//! All changes go straight into the backend. [`Store::restored`] counts everything once at the end.
//!
//! Not here: files, and torn or damaged data in them ([`crate::disk`]).

use super::{Store, StoreError};
use crate::collection::CollectionChange;
use crate::hlc::Hlc;
use crate::journal::JournalChange;

impl Store {
    /// Applies a change from disk. Changes that do not fit the current state are ignored, such as those of an
    /// entry that is gone: a snapshot may be newer than the changes that follow it. After the last change call
    /// [`Store::restored`], and nothing else before it.
    ///
    /// # Errors
    /// [`StoreError::Backend`].
    pub fn restore(&mut self, change: JournalChange<'_>) -> Result<(), StoreError> {
        match change {
            JournalChange::Edits { .. } => {
                CollectionChange::of(&change).map_or(Ok(()), |change| self.restore_edits(change))?;
            }
            _ => self.entries.restore(change)?,
        }
        self.cool_restored();
        Ok(())
    }

    /// Ends the restoring: drops parts of collections, counts all entries, and sets the clock to `hlc` at least.
    pub fn restored(&mut self, hlc: Hlc) {
        self.budget.on_restored(self.entries.recount(hlc));
    }
}
