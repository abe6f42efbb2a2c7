//! A change of a collection as bytes: in logs and snapshots, and between replicas.
//!
//! ```text
//!   change   kind:u8 base_hlc:u64 base_node:u16 edits
//!   edit     put     1 len body            in a list: at its end
//!            remove  2 len name
//!            insert  3 rank len body       lists
//!            cut     4 rank count          lists, sorted sets, streams          numbers in edits are varints
//!            splice  5 offset removed len body      the body has the name, and the new bytes as its value
//! ```
//!
//! Edits are not absolute, so a change names the version that it builds on, its *base*, and applies to no other. That
//! lets a log follow a snapshot that already has some of its changes. The base zero is an empty collection, whatever
//! the key holds.
//!
//! A whole collection is a chain of such changes, its *pages*. Only the last gives it its true version, so a part is
//! never taken for the whole. Pages have the elements in the order of their tree, which the receiver builds tightly.

use super::{Collection, CollectionKind, Element};
use crate::buffer::reserve_long;
use crate::coding::{LONGEST_VARINT, push_varint, take_sized, take_varint, write_varint};
use crate::hlc::{Hlc, Version};
use crate::journal::{JournalChange, MalformedChange};
use crate::kind::ElementShape;
use crate::record::Meta;

pub(super) use crate::journal::CHANGE_HEAD;

pub(crate) fn head(kind: CollectionKind, base: Version) -> [u8; CHANGE_HEAD] {
    let mut head = [kind as u8; CHANGE_HEAD];
    head[1..9].copy_from_slice(&base.hlc.0.to_le_bytes());
    head[9..].copy_from_slice(&base.node.to_le_bytes());
    head
}

/// One step of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CollectionEdit<'a> {
    /// The element replaces any of its name; a list gets it at its end.
    Put(Element<'a>),
    /// No element has this name.
    Remove(&'a [u8]),
    /// A list gets the element at this rank.
    Insert(usize, Element<'a>),
    /// From this rank on, so many elements go.
    Cut(usize, usize),
    /// In the value of this name, from this offset on, so many bytes give way to these. The types of
    /// [`CollectionKind::ALL`] have no such edit.
    Splice(&'a [u8], usize, usize, &'a [u8]),
}

impl<'a> CollectionEdit<'a> {
    /// Appends its bytes.
    #[inline]
    pub fn write(&self, kind: CollectionKind, to: &mut Vec<u8>) {
        let [name, value] = self.write_head(kind, to);
        reserve_long(to, name.len() + value.len());
        to.extend_from_slice(name);
        to.extend_from_slice(value);
    }

    /// Appends its bytes before the name and the value, and returns those.
    #[inline(always)]
    pub(super) fn write_head(&self, kind: CollectionKind, to: &mut Vec<u8>) -> [&'a [u8]; 2] {
        let (code, rank, element, kind) = match *self {
            CollectionEdit::Put(element) => (1, None, element, kind),
            CollectionEdit::Remove(name) => (2, None, Element::plain(name), CollectionKind::Set),
            CollectionEdit::Insert(rank, element) => (3, Some(rank), element, kind),
            CollectionEdit::Cut(rank, count) => {
                to.push(4);
                push_varint(to, rank as u64);
                push_varint(to, count as u64);
                return [&[]; 2];
            }
            CollectionEdit::Splice(name, offset, removed, bytes) => {
                to.push(5);
                push_varint(to, offset as u64);
                push_varint(to, removed as u64);
                push_body_head(to, name.len(), bytes.len());
                return [name, bytes];
            }
        };
        to.push(code);
        if let Some(rank) = rank {
            push_varint(to, rank as u64);
        }
        element.with_body(kind, |[head, name, value]| {
            push_varint(to, (head.len() + name.len() + value.len()) as u64);
            to.extend_from_slice(head);
            [element.name, &element.value[..value.len()]]
        })
    }

    /// The edits of these bytes, up to a malformed one.
    pub fn all(kind: CollectionKind, mut bytes: &'a [u8]) -> impl Iterator<Item = CollectionEdit<'a>> {
        std::iter::from_fn(move || CollectionEdit::take(kind, &mut bytes))
    }

    /// Takes the first edit of these bytes; `None` if it is malformed, or no edit of this kind.
    pub fn take(kind: CollectionKind, from: &mut &'a [u8]) -> Option<CollectionEdit<'a>> {
        let number = |from: &mut &[u8]| usize::try_from(take_varint(from)?).ok();
        let is_list = kind.shape() == ElementShape::Items;
        Some(match from.split_off_first()? {
            1 => CollectionEdit::Put(Element::parse(kind, take_sized(from)?)?),
            2 if !is_list => CollectionEdit::Remove(take_sized(from)?),
            3 if is_list => CollectionEdit::Insert(number(from)?, Element::plain(take_sized(from)?)),
            4 if kind.is_ordered() => CollectionEdit::Cut(number(from)?, number(from)?),
            5 if kind.has_splices() => {
                let (offset, removed) = (number(from)?, number(from)?);
                let body = Element::parse(kind, take_sized(from)?).filter(|body| body.deadline() == 0)?;
                CollectionEdit::Splice(body.name, offset, removed, body.value)
            }
            _ => return None,
        })
    }
}

/// Appends the length of a pair's body, and the bytes of the body before its name.
fn push_body_head(to: &mut Vec<u8>, name_len: usize, value_len: usize) {
    let mut head = [0; LONGEST_VARINT];
    let len = write_varint(2 * name_len as u64, &mut head);
    push_varint(to, (len + name_len + value_len) as u64);
    to.extend_from_slice(&head[..len]);
}

/// What a record of the journal says about a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CollectionChange<'a> {
    /// Its key.
    pub key: &'a [u8],
    /// Its kind.
    pub kind: CollectionKind,
    /// The version that the edits build on; zero for an empty collection that replaces any entry.
    pub base: Version,
    /// Version and expiry afterwards.
    pub meta: Meta,
    /// For [`CollectionEdit::take`].
    pub edits: &'a [u8],
}

impl<'a> CollectionChange<'a> {
    /// `None` if the record is about something else.
    #[inline]
    pub fn of(change: &JournalChange<'a>) -> Option<CollectionChange<'a>> {
        let JournalChange::Edits { key, bytes, meta } = *change else { return None };
        let (&[kind, hlc @ .., low, high], edits) = bytes.split_first_chunk::<CHANGE_HEAD>()?;
        let base = Version { hlc: Hlc(u64::from_le_bytes(hlc)), node: u16::from_le_bytes([low, high]) };
        Some(CollectionChange { key, kind: CollectionKind::from_number(kind)?, base, meta, edits })
    }

    /// The record of the bytes of a change.
    #[inline]
    pub(crate) fn record(key: &'a [u8], bytes: &'a [u8], meta: Meta) -> JournalChange<'a> {
        JournalChange::Edits { key, bytes, meta }
    }
}

pub(super) const MALFORMED_EDIT: MalformedChange = MalformedChange("an edit does not fit its collection");

/// Bits of the time in the version of a part. It lies in the first weeks of 1970.
const PARTIAL_BITS: u32 = 48;

/// A frozen collection, as the changes that build it.
#[derive(Clone, Debug)]
pub struct CollectionPages {
    collection: Collection,
    meta: Meta,
    /// Elements in the pages so far.
    done: usize,
    page: Vec<u8>,
}

impl CollectionPages {
    /// Bytes of a page that takes a fraction of a millisecond to make or to apply.
    pub const USUAL_BYTES: usize = 32 << 10;

    /// The pages of a collection with this version and expiry.
    pub fn new(collection: Collection, meta: Meta) -> CollectionPages {
        CollectionPages { collection, meta, done: 0, page: Vec::new() }
    }

    /// The version of the collection while it has only its first so many elements. No clock makes it. Some bits of the
    /// true version keep the pages of one view from continuing those of another.
    fn partial(&self, elements: usize) -> Version {
        let view = self.meta.version.hlc.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (96 - PARTIAL_BITS);
        if elements == 0 { Version::ZERO } else { Version { hlc: Hlc(view << 32 | elements as u64), node: u16::MAX } }
    }

    /// Whether a collection of this version lacks pages.
    #[inline]
    pub fn is_partial(version: Version) -> bool {
        version.node == u16::MAX && version.hlc.0 >> PARTIAL_BITS == 0
    }

    /// Whether the last page has been made.
    pub fn is_done(&self) -> bool {
        self.done == self.collection.view().len()
    }

    pub(crate) fn collection(&self) -> &Collection {
        &self.collection
    }

    /// The frozen collection.
    pub fn into_collection(self) -> Collection {
        self.collection
    }

    /// The next page, of about so many bytes.
    pub fn next_page<'a>(&'a mut self, key: &'a [u8], bytes: usize) -> Option<JournalChange<'a>> {
        let view = Some(self.collection.view()).filter(|view| self.done < view.len())?;
        self.page.clear();
        self.page.extend_from_slice(&head(view.kind(), self.partial(self.done)));
        view.in_order(self.done, |element| {
            CollectionEdit::Put(element).write(view.kind(), &mut self.page);
            self.done += 1;
            self.page.len() < bytes
        });
        let version = if self.done < view.len() { self.partial(self.done) } else { self.meta.version };
        Some(CollectionChange::record(key, &self.page, Meta { version, ..self.meta }))
    }

    /// Shows all pages that are left.
    pub fn show_all(&mut self, key: &[u8], look: &mut dyn FnMut(JournalChange<'_>)) {
        while let Some(page) = self.next_page(key, Self::USUAL_BYTES) {
            look(page);
        }
    }
}
