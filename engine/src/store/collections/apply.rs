//! Applies changes of collections that were decided before: by a primary, before a start, or as the inverse of an edit.

use super::writer::LentDraft;
use crate::backend::EditSite;
use crate::collection::{Collection, CollectionChange, CollectionDraft, CollectionPages};
use crate::hash::KeyHash;
use crate::hlc::Version;
use crate::journal::JournalChange;
use crate::record::Meta;
use crate::store::entries::unreadable;
use crate::store::{Store, StoreError};

impl Store {
    /// The collection after a change, and whether all its edits made sense: if not, the key must be removed. `None` if
    /// it builds on another version.
    fn edited(
        &mut self,
        hash: KeyHash,
        change: &CollectionChange<'_>,
        notes_inverses: bool,
    ) -> Result<Option<(LentDraft, bool)>, StoreError> {
        if self.entries.in_memory().is_none() {
            return Err(StoreError::BackendHasOnlyStrings);
        }
        let builds = change.base != Version::ZERO;
        let found = builds.then(|| self.entries.tables().find(hash, change.key)).flatten();
        if builds && found.is_none_or(|found| (found.meta.version, found.kind) != (change.base, Some(change.kind))) {
            return Ok(None);
        }
        if let Some(result) = self.take_rehearsed(change) {
            let is_sound = !result.view().is_empty();
            let draft = Box::new(CollectionDraft::new(result));
            return Ok(Some((LentDraft { draft, site: EditSite::Apart }, is_sound)));
        }
        if builds {
            self.entries.tables().warm(hash, change.key, true).map_err(unreadable)?;
        }
        let mut lent = self.lend_draft((hash, change.key), change.kind, found, true);
        lent.draft.begin(change.kind, change.base, false, notes_inverses);
        let is_sound = lent.editor(self).apply(change.edits).is_ok() && !lent.view(self).is_empty();
        if !is_sound {
            self.entries.tables().end_edits(hash, std::mem::take(&mut lent.site), &mut lent.draft.collection);
        }
        Ok(Some((lent, is_sound)))
    }

    /// See [`Store::restore`].
    pub(in crate::store) fn restore_edits(&mut self, change: CollectionChange<'_>) -> Result<(), StoreError> {
        let (hash, key) = (self.locate(change.key), change.key);
        let Some((LentDraft { mut draft, site }, is_sound)) = self.edited(hash, &change, false)? else { return Ok(()) };
        if !is_sound {
            self.entries.restore(JournalChange::Remove { key })?;
            return Err(StoreError::Misfit("an edit does not fit its collection"));
        }
        self.entries.restore_collection((hash, key), (&mut draft.collection, site), change.meta);
        self.return_draft(draft);
        Ok(())
    }

    /// See [`Store::replay`]. After edits that make no sense the key is gone: it would be in a state that it never had.
    pub(in crate::store) fn replay_edits(
        &mut self,
        hash: KeyHash,
        record: JournalChange<'_>,
    ) -> Result<(), StoreError> {
        self.replay_edits_after(hash, record, None)
    }

    /// The same. With the metadata that the collection has `before`, the recorder gets the inverse.
    #[inline]
    pub(in crate::store) fn replay_edits_after(
        &mut self,
        hash: KeyHash,
        record: JournalChange<'_>,
        before: Option<Meta>,
    ) -> Result<(), StoreError> {
        let change = CollectionChange::of(&record).ok_or(StoreError::Misfit("its type is unknown"))?;
        if !CollectionPages::is_partial(change.meta.version) {
            self.entries.resume_clock(change.meta.version.hlc);
        }
        let (LentDraft { mut draft, site }, is_sound) =
            self.edited(hash, &change, before.is_some())?.ok_or(StoreError::Misfit("it builds on another version"))?;
        if !is_sound {
            self.take_out(self.entries.shard_of(hash), hash, change.key)?;
            return Err(StoreError::Misfit("an edit makes no sense"));
        }
        self.entries.journal().into_iter().for_each(|journal| journal.note_edits(record));
        self.place((hash, change.key), (&mut draft.collection, site), change.meta);
        if let Some(before) = before {
            let (shard, (inverse, frozen)) = (self.entries.shard_of(hash), draft.invert(change.meta.version));
            self.recorder.save_edits(shard, hash, CollectionChange::record(change.key, inverse, before), frozen);
        }
        self.return_draft(draft);
        Ok(())
    }

    /// Takes back a change whose inverse begins at a frozen view. The journal gets the whole collection.
    pub(in crate::store) fn undo_from(&mut self, frozen: Collection, hash: KeyHash, inverse: CollectionChange<'_>) {
        self.reads.doomed = None;
        let mut draft = CollectionDraft::new(frozen);
        draft.apply(inverse.edits).expect("a draft has written them");
        if let Some(journal) = self.entries.journal().filter(|journal| journal.is_on()) {
            CollectionPages::new(draft.view().freeze(), inverse.meta).show_all(inverse.key, &mut |it| journal.note(it));
        }
        self.place((hash, inverse.key), (&mut draft.collection, EditSite::Apart), inverse.meta);
    }
}
