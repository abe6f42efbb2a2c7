//! A replica applies a record in one step, but a record may have a million edits. So the replica first *rehearses* the
//! long changes in slices, on frozen copies, and its replay only installs the results.
//!
//! A rehearsal changes nothing. A change that it cannot make is left to the replay, which reports the fault.

use crate::collection::{Collection, CollectionChange, CollectionDraft, CollectionEdit};
use crate::hlc::Version;
use crate::journal::Changes;
use crate::store::Store;

/// Most edits of one slice. Each may copy a leaf in two trees.
const MOST_EDITS: usize = 512;

/// The result of a change, with the versions before and after it.
pub(super) type RehearsedChange = ([Version; 2], Collection);

/// How far the changes of one record are rehearsed.
#[derive(Clone, Debug, Default)]
pub struct ChangeRehearsal {
    /// Where the present change begins.
    at: usize,
    /// Its collection after so many bytes of its edits.
    present: Option<(Collection, usize)>,
    results: Vec<RehearsedChange>,
}

impl Store {
    /// Makes up to about so many bytes of edits, of the changes that are longer. Returns whether none is left. Each
    /// call must get the same changes.
    pub fn rehearse(&mut self, rehearsal: &mut ChangeRehearsal, changes: &[u8], bytes: usize) -> bool {
        let mut rest = Changes::new(&changes[rehearsal.at..]);
        while let Some(Ok(change)) = rest.next() {
            if let Some(change) = CollectionChange::of(&change).filter(|change| change.edits.len() > bytes)
                && let Some((collection, done)) = rehearsal.present.take().or_else(|| Some((self.base_of(&change)?, 0)))
            {
                let (mut draft, edits) = (CollectionDraft::new(collection), &change.edits[done..]);
                let mut left = edits;
                for _ in 0..MOST_EDITS {
                    if edits.len() - left.len() >= bytes || CollectionEdit::take(change.kind, &mut left).is_none() {
                        break;
                    }
                }
                let len = edits.len() - left.len();
                self.ahead.ready.pass_to(draft.ready_memory());
                let applied = draft.apply(&edits[..len]);
                draft.ready_memory().pass_to(&mut self.ahead.ready);
                match applied {
                    Ok(()) if left.is_empty() => {
                        rehearsal.results.push(([change.base, change.meta.version], draft.into_collection()));
                    }
                    Ok(()) => {
                        rehearsal.present = Some((draft.into_collection(), done + len));
                        return false;
                    }
                    Err(_) => self.entries.free_later(draft.into_collection()),
                }
            }
            rehearsal.at = changes.len() - rest.rest().len();
        }
        true
    }

    /// The collection that a change builds on, if memory has it now.
    fn base_of(&mut self, change: &CollectionChange<'_>) -> Option<Collection> {
        if change.base == Version::ZERO {
            return Some(Collection::new(change.kind, self.config.keyspace.seed));
        }
        let hash = Some(self.locate(change.key))
            .filter(|&hash| self.entries.owns(hash) && !self.entries.is_cold(hash, change.key))?;
        let (view, meta) = self.entries.raw_collection(hash, change.key)?;
        (meta.version == change.base && view.kind() == change.kind).then(|| view.freeze())
    }

    /// Gives [`Store::replay`] the results of a rehearsal, in the place of any others. Pass an empty one afterwards.
    pub fn offer_rehearsal(&mut self, rehearsal: ChangeRehearsal) {
        let unused =
            std::mem::replace(&mut self.collections.rehearsed, rehearsal.results).into_iter().map(|(_, result)| result);
        unused
            .chain(rehearsal.present.map(|(part, _)| part))
            .for_each(|collection| self.entries.free_later(collection));
    }

    /// The result of a change, if it was rehearsed.
    #[inline]
    pub(super) fn take_rehearsed(&mut self, change: &CollectionChange<'_>) -> Option<Collection> {
        let at = self
            .collections
            .rehearsed
            .iter()
            .position(|(versions, _)| *versions == [change.base, change.meta.version])?;
        Some(self.collections.rehearsed.swap_remove(at).1)
    }
}
