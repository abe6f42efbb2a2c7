//! The five edits of a collection, wherever it is: in a draft, or still in its record.
//!
//! Each edit is noted in the same way for both, so logs, replicas and undo cannot tell them apart.

use std::ops::Range;

use super::change::MALFORMED_EDIT;
use super::draft::{EditNotes, INVERSE_BYTES};
use super::in_record::EditedElements;
use super::leaf::{LeafMemory, is_long};
use super::{CollectionEdit, CollectionKind, CollectionView, DroppedNodes, Element, PutOutcome, put_packed};
use crate::buffer::LONG;
use crate::coding::{LONGEST_VARINT, write_varint};
use crate::journal::MalformedChange;
use crate::kind::ElementShape;

/// For a cut of more elements a frozen view is cheaper than the inverses.
const INVERSE_CUT: usize = 64;
/// A splice that changes the length of a value copies it. So that a few bytes of edits cannot cost much, the value has
/// at most so many bytes, before and after.
pub(super) const LONGEST_RESIZED: usize = 16 << 10;

/// Whether a splice may put `added` bytes in the place of `removed` ones, in a value of this length.
pub(super) fn may_splice(len: usize, removed: usize, added: usize) -> bool {
    removed == added || len.max(len - removed + added) <= LONGEST_RESIZED
}

/// Edits the collection of a [`CollectionDraft`](super::CollectionDraft), or of an open key.
#[derive(Debug)]
pub struct CollectionEditor<'a> {
    pub(super) elements: EditedElements<'a>,
    pub(super) dropped: &'a mut DroppedNodes,
    pub(super) notes: &'a mut EditNotes,
}

impl CollectionEditor<'_> {
    /// The collection with the edits so far.
    #[inline(always)]
    pub fn view(&self) -> CollectionView<'_> {
        self.elements.view()
    }

    /// Counts as a change, so that the key gets a new version, and `WATCH` sees it.
    #[inline]
    pub fn touch(&mut self) {
        self.notes.is_changed = true;
    }

    #[inline]
    fn note(&mut self, edit: CollectionEdit<'_>) {
        self.notes.note(edit);
        self.freeze_if(self.notes.inverses.bytes.len() > INVERSE_BYTES);
    }

    #[inline]
    fn freeze_if(&mut self, is_due: bool) {
        if is_due && self.notes.inverses.is_on {
            (self.notes.inverses.frozen, self.notes.inverses.is_on) = (Some(self.view().freeze()), false);
        }
    }

    /// Takes a frozen view if the inverse of an edit of this name would be a long copy. `may_replace` a value.
    #[inline]
    fn freeze_before(&mut self, name: &[u8], may_replace: impl FnOnce(CollectionKind) -> bool) {
        if self.notes.inverses.is_on {
            let view = self.view();
            let has_long_value = || view.get(name).is_some_and(|old| old.value.len() >= LONG);
            let may_have = view.memory_bytes() >= LONG && may_replace(self.notes.kind);
            self.freeze_if(name.len() >= LONG || may_have && has_long_value());
        }
    }

    /// Adds an element, or replaces the one of its name. A list gets it at its end.
    pub fn put(&mut self, element: Element<'_>) -> PutOutcome {
        let (outcome, removal) = if self.notes.kind.shape() == ElementShape::Items {
            let end = self.view().len();
            self.insert_item(end, element);
            (PutOutcome::Added, CollectionEdit::Cut(end, 1))
        } else {
            self.freeze_before(element.name, |kind| kind.shape() == ElementShape::Fields || kind.has_splices());
            self.leave_record_for(element);
            let old = &mut |old: Element<'_>| self.notes.inverses.note(self.notes.kind, CollectionEdit::Put(old));
            let outcome = self.elements.edit_record(|leaf| put_packed(leaf, element, old));
            (
                outcome.unwrap_or_else(|| self.elements.collection.put(element, old, &mut self.notes.ready)),
                CollectionEdit::Remove(element.name),
            )
        };
        if outcome == PutOutcome::Added {
            self.notes.inverses.note(self.notes.kind, removal);
        }
        if outcome != PutOutcome::Same {
            self.note(CollectionEdit::Put(element));
        }
        outcome
    }

    /// Removes the element of a name. Returns whether there was one.
    ///
    /// # Panics
    /// In a list.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        assert_ne!(self.notes.kind.shape(), ElementShape::Items, "items are cut by rank");
        self.freeze_before(name, |kind| matches!(kind.shape(), ElementShape::Fields | ElementShape::SortedFields));
        let old = &mut |old: Element<'_>| self.notes.inverses.note(self.notes.kind, CollectionEdit::Put(old));
        let was_there = self.elements.edit_record(|leaf| leaf.remove(leaf.view().find(name), old));
        let was_there = was_there.unwrap_or_else(|| self.elements.collection.remove(name, old));
        if was_there {
            self.note(CollectionEdit::Remove(name));
        }
        was_there
    }

    /// Inserts an item into a list, where it gets this rank.
    ///
    /// # Panics
    /// In another kind, or beyond the end.
    pub fn insert(&mut self, rank: usize, item: &[u8]) {
        assert!(self.notes.kind.shape() == ElementShape::Items && rank <= self.view().len(), "a place in a list");
        self.insert_item(rank, Element::plain(item));
        self.notes.inverses.note(self.notes.kind, CollectionEdit::Cut(rank, 1));
        self.note(CollectionEdit::Insert(rank, Element::plain(item)));
    }

    #[inline]
    fn insert_item(&mut self, rank: usize, item: Element<'_>) {
        self.leave_record_for(item);
        if self.elements.edit_record(|leaf| leaf.insert(rank, item)).is_none() {
            self.elements.collection.insert(rank, item, &mut self.notes.ready);
        }
    }

    /// A long element goes straight into a tree.
    #[inline]
    fn leave_record_for(&mut self, element: Element<'_>) {
        if is_long(element) {
            self.elements.leave_record();
        }
    }

    /// Removes the elements of these ranks. That takes logarithmic time.
    ///
    /// # Panics
    /// In a hash or a set, whose ranks differ between replicas; or beyond the end.
    pub fn cut(&mut self, ranks: Range<usize>) {
        if ranks.is_empty() {
            return;
        }
        let kind = self.notes.kind;
        assert!(kind.is_ordered() && ranks.end <= self.view().len(), "ranks that all replicas have");
        if self.notes.inverses.is_on {
            let is_long = |it: Element<'_>| it.name.len() + it.value.len() > INVERSE_BYTES;
            self.freeze_if(ranks.len() > INVERSE_CUT || self.view().range(ranks.clone()).any(is_long));
        }
        if self.notes.inverses.is_on {
            for element in self.elements.view().range(ranks.clone()) {
                let inverse = match kind.shape() {
                    ElementShape::Items => CollectionEdit::Insert(ranks.start, element),
                    _ => CollectionEdit::Put(element),
                };
                self.notes.inverses.note(kind, inverse);
            }
        }
        if self.elements.edit_record(|leaf| leaf.cut(ranks.clone())).is_none() {
            self.elements.collection.cut(ranks.clone(), self.dropped);
        }
        self.note(CollectionEdit::Cut(ranks.start, ranks.len()));
    }

    /// Replaces these bytes in the value of a name. Returns false, and changes nothing, if it has no such bytes.
    /// As many new bytes are written in place. Otherwise the value is copied, and false is also returned if it has
    /// more than 16 KiB before or after.
    ///
    /// # Panics
    /// In a kind that has no [splices](CollectionEdit::Splice).
    pub fn splice(&mut self, name: &[u8], range: Range<usize>, bytes: &[u8]) -> bool {
        assert!(self.notes.kind.has_splices(), "a kind with splices");
        let old = self.view().get(name).and_then(|old| {
            old.value.get(range.clone()).filter(|removed| may_splice(old.value.len(), removed.len(), bytes.len()))
        });
        let Some(is_same) = old.map(|old| old == bytes) else { return false };
        if !is_same {
            self.splice_known(name, range, bytes);
        }
        true
    }

    /// Gives a name this value, as [`put`](CollectionEditor::put) does. It notes the smallest splice instead, if that
    /// is shorter and allowed.
    ///
    /// # Panics
    /// As [`CollectionEditor::splice`].
    pub fn revise(&mut self, name: &[u8], value: &[u8]) -> PutOutcome {
        assert!(self.notes.kind.has_splices(), "a kind with splices");
        let Some(old) = self.view().get(name).map(|old| old.value) else { return self.put(Element::pair(name, value)) };
        let front = common_front(old, value);
        if front == old.len() && front == value.len() {
            return PutOutcome::Same;
        }
        let back = common_back(&old[front..], &value[front..]);
        let removed = front..old.len() - back;
        let width = |number: usize| write_varint(number as u64, &mut [0; LONGEST_VARINT]);
        if front + back <= width(front) + width(removed.len())
            || !may_splice(old.len(), removed.len(), value.len() - front - back)
        {
            return self.put(Element::pair(name, value));
        }
        self.splice_known(name, removed, &value[front..value.len() - back]);
        PutOutcome::Replaced
    }

    /// Splices a value that has this range, and other bytes in it.
    fn splice_known(&mut self, name: &[u8], range: Range<usize>, bytes: &[u8]) {
        self.freeze_if(name.len() + range.len() > INVERSE_BYTES);
        let old = self.elements.view().get(name).expect("the caller has found it");
        let inverse = CollectionEdit::Splice(name, range.start, bytes.len(), &old.value[range.clone()]);
        self.notes.inverses.note(self.notes.kind, inverse);
        if range.len() == bytes.len() {
            if self.elements.edit_record(|leaf| leaf.overwrite(name, range.start, bytes)).is_none() {
                self.elements.collection.overwrite(name, range.start, bytes);
            }
        } else {
            let value = [&old.value[..range.start], bytes, &old.value[range.end..]].concat();
            let element = Element::pair(name, &value).until(old.deadline());
            self.leave_record_for(element);
            if self.elements.edit_record(|leaf| put_packed(leaf, element, &mut |_| {})).is_none() {
                self.elements.collection.put(element, &mut |_| {}, &mut self.notes.ready);
            }
        }
        self.note(CollectionEdit::Splice(name, range.start, range.len(), bytes));
    }

    /// Makes the edits of a [change](super::CollectionChange).
    ///
    /// # Errors
    /// One is malformed, or names a rank or bytes beyond the end. The earlier ones are made.
    pub fn apply(&mut self, mut edits: &[u8]) -> Result<(), MalformedChange> {
        while !edits.is_empty() {
            match CollectionEdit::take(self.notes.kind, &mut edits).ok_or(MALFORMED_EDIT)? {
                CollectionEdit::Put(element) => _ = self.put(element),
                CollectionEdit::Remove(name) => _ = self.remove(name),
                CollectionEdit::Insert(rank, item) if rank <= self.view().len() => self.insert(rank, item.name),
                CollectionEdit::Cut(rank, count) if rank.saturating_add(count) <= self.view().len() => {
                    self.cut(rank..rank + count);
                }
                CollectionEdit::Splice(name, offset, removed, bytes) => {
                    let fits = self.splice(name, offset..offset.saturating_add(removed), bytes);
                    fits.then_some(()).ok_or(MALFORMED_EDIT)?;
                }
                _ => return Err(MALFORMED_EDIT),
            }
        }
        Ok(())
    }
}

/// So many bytes are compared at once.
const COMPARED: usize = 32;

/// The number of equal bytes with which both begin.
fn common_front(a: &[u8], b: &[u8]) -> usize {
    let blocks = a.as_chunks::<COMPARED>().0.iter().zip(b.as_chunks::<COMPARED>().0);
    let len = COMPARED * blocks.take_while(|(a, b)| a == b).count();
    len + a[len..].iter().zip(&b[len..]).take_while(|(a, b)| a == b).count()
}

/// The number of equal bytes with which both end.
fn common_back(a: &[u8], b: &[u8]) -> usize {
    let blocks = a.as_rchunks::<COMPARED>().1.iter().rev().zip(b.as_rchunks::<COMPARED>().1.iter().rev());
    let len = COMPARED * blocks.take_while(|(a, b)| a == b).count();
    let rest = a[..a.len() - len].iter().rev().zip(b[..b.len() - len].iter().rev());
    len + rest.take_while(|(a, b)| a == b).count()
}
