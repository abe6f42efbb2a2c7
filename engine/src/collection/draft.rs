//! A collection while it is edited. It can note its edits, for logs and replicas, and their inverses, for an undo.
//!
//! Where the inverses would be long, it keeps a frozen view instead: an undo begins there, and applies the inverses of
//! the edits before it.
//!
//! Not here: the edits themselves (`editor.rs`).

use std::ops::Range;

use super::change::{CHANGE_HEAD, head};
use super::in_record::{EditedElements, LentRecord};
use super::{
    Collection, CollectionEdit, CollectionEditor, CollectionKind, CollectionView, DroppedNodes, Element, PutOutcome,
};
use crate::buffer::{HeadedBuffer, LONG, ReadyMemory, reserve_ahead};
use crate::hlc::Version;
use crate::journal::MalformedChange;
use crate::work::{STEP, WorkMeter};

/// Beyond so many bytes of inverses a frozen view is cheaper.
pub(super) const INVERSE_BYTES: usize = 16 << 10;
/// An emptied buffer keeps this much memory.
const KEPT_BYTES: usize = 64 << 10;

/// The way back from the edits of a draft.
#[derive(Debug, Default)]
pub(super) struct InverseEdits {
    pub(super) is_on: bool,
    /// Oldest first, and where each begins.
    pub(super) bytes: Vec<u8>,
    starts: Vec<usize>,
    pub(super) frozen: Option<Collection>,
}

/// What a draft knows of its edits.
#[derive(Debug)]
pub(super) struct EditNotes {
    pub(super) kind: CollectionKind,
    /// The bytes of the change; empty if edits are not noted.
    change: HeadedBuffer,
    pub(super) inverses: InverseEdits,
    pub(super) is_changed: bool,
    pub(super) ready: ReadyMemory,
}

impl EditNotes {
    #[inline]
    pub(super) fn note(&mut self, edit: CollectionEdit<'_>) {
        self.is_changed = true;
        if !self.change.is_empty() {
            // Behind a long element there is room for further edits.
            if self.change.capacity() < 2 * LONG && !self.change.has_room_before() {
                reserve_ahead(self.change.end());
            }
            let parts = edit.write_head(self.kind, self.change.end());
            parts.into_iter().for_each(|part| self.change.append(part, &mut self.ready));
        }
    }
}

impl InverseEdits {
    #[inline]
    pub(super) fn note(&mut self, kind: CollectionKind, edit: CollectionEdit<'_>) {
        if self.is_on {
            self.starts.push(self.bytes.len());
            edit.write(kind, &mut self.bytes);
        }
    }
}

#[derive(Debug)]
pub struct CollectionDraft {
    pub(crate) collection: Collection,
    pub(crate) dropped: DroppedNodes,
    /// The version that the collection had; zero if it began empty.
    base: Version,
    notes: EditNotes,
}

impl CollectionDraft {
    /// Edits a collection, and notes nothing.
    pub fn new(collection: Collection) -> CollectionDraft {
        let (change, inverses, ready) = Default::default();
        let notes = EditNotes { kind: collection.view().kind(), change, inverses, is_changed: false, ready };
        CollectionDraft { collection, dropped: DroppedNodes::default(), base: Version::ZERO, notes }
    }

    /// A draft whose change is known. It builds all of the collection.
    pub(crate) fn with_change(collection: Collection, change: Vec<u8>) -> CollectionDraft {
        let mut draft = CollectionDraft::new(collection);
        draft.notes.change = change.into();
        draft
    }

    /// A draft whose change builds all of a collection, in at most so many bytes.
    pub(crate) async fn noting_all(collection: Collection, bytes: usize) -> CollectionDraft {
        let (view, mut change, mut done) = (collection.view(), Vec::with_capacity(bytes), 0);
        change.extend_from_slice(&head(view.kind(), Version::ZERO));
        while done < view.len() {
            view.in_order(done, |element| {
                CollectionEdit::Put(element).write(view.kind(), &mut change);
                done += 1;
                !done.is_multiple_of(STEP)
            });
            WorkMeter::pause().await;
        }
        CollectionDraft::with_change(collection, change)
    }

    /// Begins a change of the collection that it has now.
    #[inline]
    pub(crate) fn begin(&mut self, kind: CollectionKind, base: Version, notes_edits: bool, notes_inverses: bool) {
        let notes = &mut self.notes;
        (notes.kind, self.base, notes.is_changed, notes.inverses.is_on) = (kind, base, false, notes_inverses);
        if notes_edits {
            notes.change.end().extend_from_slice(&head(kind, base));
        }
    }

    #[inline]
    pub(crate) fn ready_memory(&mut self) -> &mut ReadyMemory {
        &mut self.notes.ready
    }

    /// Forgets the change.
    #[inline]
    pub(crate) fn end(&mut self) {
        self.notes.change.truncate(0);
        for buffer in [self.notes.change.end(), &mut self.notes.inverses.bytes] {
            buffer.clear();
            buffer.shrink_to(KEPT_BYTES);
        }
        self.notes.inverses.starts.clear();
        self.notes.inverses.frozen = None;
    }

    #[inline]
    pub(crate) fn base(&self) -> Version {
        self.base
    }

    /// The bytes of the change, if its edits were noted.
    #[inline]
    pub(crate) fn change(&self) -> Option<&[u8]> {
        (self.notes.change.len() >= CHANGE_HEAD).then_some(&self.notes.change)
    }

    /// The same in their own buffer, if a log can take that over.
    #[inline]
    pub(crate) fn take_long_change(&mut self) -> Option<HeadedBuffer> {
        self.notes.change.has_room_before().then(|| std::mem::take(&mut self.notes.change))
    }

    /// Turns the change into its inverse, which builds on the version `base`, or on the frozen view if there is one.
    pub(crate) fn invert(&mut self, base: Version) -> (&[u8], Option<Collection>) {
        let EditNotes { kind, change, inverses, .. } = &mut self.notes;
        change.truncate(0);
        let change = change.end();
        change.extend_from_slice(&head(*kind, base));
        let mut end = inverses.bytes.len();
        for &start in inverses.starts.iter().rev() {
            change.extend_from_slice(&inverses.bytes[start..std::mem::replace(&mut end, start)]);
        }
        (change, inverses.frozen.take())
    }

    /// The collection with the edits so far.
    #[inline]
    pub fn view(&self) -> CollectionView<'_> {
        self.collection.view()
    }

    /// Its memory, and that of the copy which a log makes of its edits.
    #[inline]
    pub(crate) fn held_bytes(&self) -> usize {
        self.view().memory_bytes() + 2 * self.notes.change.len()
    }

    /// Ends the editing.
    pub fn into_collection(self) -> Collection {
        self.collection
    }

    /// Whether an edit has changed something.
    #[inline]
    pub fn is_changed(&self) -> bool {
        self.notes.is_changed
    }

    /// Counts as a change, so that the key gets a new version, and `WATCH` sees it.
    #[inline]
    pub fn touch(&mut self) {
        self.notes.is_changed = true;
    }

    /// Edits its collection.
    #[inline]
    pub fn editor(&mut self) -> CollectionEditor<'_> {
        self.editor_in(None)
    }

    /// Edits the collection of a record instead, until that leaves it for the draft.
    #[inline]
    pub(crate) fn editor_in<'a>(&'a mut self, lent: Option<LentRecord<'a>>) -> CollectionEditor<'a> {
        let CollectionDraft { collection, dropped, notes, .. } = self;
        CollectionEditor { elements: EditedElements { lent, collection }, dropped, notes }
    }

    /// See [`CollectionEditor::put`].
    #[inline]
    pub fn put(&mut self, element: Element<'_>) -> PutOutcome {
        self.editor().put(element)
    }

    /// The same for a new name whose value has a buffer of its own, in which the change goes on.
    #[cold]
    pub(crate) fn put_long(&mut self, name: &[u8], value: HeadedBuffer) {
        let (element, mut change) = (Element::pair(name, &value), std::mem::take(&mut self.notes.change));
        if self.put(element) != PutOutcome::Same && !change.is_empty() {
            CollectionEdit::Put(element).write_head(self.notes.kind, change.end());
            change.end().extend_from_slice(name);
            change.join(value);
        }
        self.notes.change = change;
    }

    /// See [`CollectionEditor::remove`].
    #[inline]
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.editor().remove(name)
    }

    /// See [`CollectionEditor::insert`].
    #[inline]
    pub fn insert(&mut self, rank: usize, item: &[u8]) {
        self.editor().insert(rank, item);
    }

    /// See [`CollectionEditor::cut`].
    #[inline]
    pub fn cut(&mut self, ranks: Range<usize>) {
        self.editor().cut(ranks);
    }

    /// See [`CollectionEditor::splice`].
    #[inline]
    pub fn splice(&mut self, name: &[u8], range: Range<usize>, bytes: &[u8]) -> bool {
        self.editor().splice(name, range, bytes)
    }

    /// See [`CollectionEditor::revise`].
    #[inline]
    pub fn revise(&mut self, name: &[u8], value: &[u8]) -> PutOutcome {
        self.editor().revise(name, value)
    }

    /// See [`CollectionEditor::apply`].
    ///
    /// # Errors
    /// As there.
    pub fn apply(&mut self, edits: &[u8]) -> Result<(), MalformedChange> {
        self.editor().apply(edits)
    }
}
