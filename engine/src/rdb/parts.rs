//! A value outside a store, and the parts in which one of any size travels: in `DUMPPART` and `RESTOREPART`.
//!
//! ```text
//!   kind:u8 expires_at:u64 stamp:u64 start:u64 total:u64 content        little endian; kind 0 is a string
//! ```
//!
//! The content is the bytes of a string from `start` on, or the elements from that rank on, as the `put` edits of
//! [`CollectionEdit`]. Parts with one stamp are of one version of a value.

use crate::Millis;
use crate::collection::{Collection, CollectionDraft, CollectionEdit, CollectionKind, CollectionView, Element};
use crate::kind::ElementShape;

/// A part ends after so many bytes or elements, so that it is short work.
const PART_BYTES: usize = 256 << 10;
const PART_ELEMENTS: usize = 512;

/// The value of a key, of any type.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum WholeValue {
    /// A string.
    String(Vec<u8>),
    /// One of the five other types.
    Collection(Collection),
}

impl WholeValue {
    /// `None` for a collection.
    pub fn string(&self) -> Option<&[u8]> {
        if let WholeValue::String(string) = self { Some(string) } else { None }
    }

    /// `None` for a string.
    pub fn collection(&self) -> Option<CollectionView<'_>> {
        if let WholeValue::Collection(collection) = self { Some(collection.view()) } else { None }
    }

    /// The length of the string, or of the longest name or value of an element.
    pub fn longest_string(&self) -> usize {
        match self {
            WholeValue::String(string) => string.len(),
            WholeValue::Collection(all) => {
                all.view().iter().map(|it| longest_in(all.view().kind(), it)).max().unwrap_or(0)
            }
        }
    }

    /// Without the hash fields that have expired; `None` if nothing is left.
    pub fn alive_at(self, now: Millis) -> Option<WholeValue> {
        let Some(view) = self.collection().filter(|view| view.earliest_deadline() <= now) else { return Some(self) };
        let mut draft = CollectionDraft::new(view.freeze());
        view.expired(now, &mut |field| draft.remove(field.name));
        (!draft.view().is_empty()).then(|| WholeValue::Collection(draft.into_collection()))
    }

    /// The parts of a collection, each with at most one element beyond so many bytes. A string has none.
    pub fn parts(&self, expires_at: Millis, bytes: usize) -> impl Iterator<Item = Vec<u8>> {
        let mut start = 0;
        std::iter::from_fn(move || {
            let view = self.collection().filter(|view| start < view.len())?;
            Some(DumpedPart::of_collection(view, [expires_at, 0], &mut start, bytes))
        })
    }
}

/// What `max_value` limits. An element of a stream has several values in one.
pub(crate) fn longest_in(kind: CollectionKind, element: Element<'_>) -> usize {
    if kind == CollectionKind::Stream { 0 } else { element.name.len().max(element.value.len()) }
}

/// A part that was read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DumpedPart<'a> {
    pub(crate) kind: Option<CollectionKind>,
    pub(crate) expires_at: Millis,
    stamp: u64,
    pub(crate) start: usize,
    total: usize,
    content: &'a [u8],
}

fn head(kind: u8, [expires_at, stamp]: [u64; 2], start: usize, total: usize) -> Vec<u8> {
    [&[kind], [expires_at, stamp, start as u64, total as u64].map(u64::to_le_bytes).as_flattened()].concat()
}

impl<'a> DumpedPart<'a> {
    pub(crate) fn of_string(string: &[u8], expiry_and_stamp: [u64; 2], start: usize) -> Vec<u8> {
        let rest = string.get(start..).unwrap_or_default();
        [&head(0, expiry_and_stamp, start, string.len()), &rest[..rest.len().min(16 * PART_BYTES)]].concat()
    }

    /// Moves `start` behind the part.
    pub(crate) fn of_collection(
        view: CollectionView<'_>,
        expiry_and_stamp: [u64; 2],
        start: &mut usize,
        bytes: usize,
    ) -> Vec<u8> {
        let mut part = head(view.kind() as u8, expiry_and_stamp, *start, view.len());
        for (nth, element) in view.range(*start..view.len()).take(PART_ELEMENTS).enumerate() {
            // The longest element that a cluster takes fills a command.
            if nth > 0 && element.name.len() + element.value.len() > PART_BYTES {
                break;
            }
            CollectionEdit::Put(element).write(view.kind(), &mut part);
            *start += 1;
            if part.len() >= bytes.min(PART_BYTES) {
                break;
            }
        }
        part
    }

    pub(crate) fn parse(mut content: &'a [u8]) -> Option<DumpedPart<'a>> {
        let kind = match *content.split_off_first()? {
            0 => None,
            number => Some(CollectionKind::from_number(number)?),
        };
        let mut word = || content.split_off(..8)?.try_into().ok().map(u64::from_le_bytes);
        let (expires_at, stamp, start, total) =
            (word()?.min(i64::MAX as u64), word()?, word()? as usize, word()? as usize);
        Some(DumpedPart { kind, expires_at, stamp, start, total, content })
    }

    /// `None` if they are malformed, or too many.
    pub(crate) fn elements(mut self) -> Option<Vec<Element<'a>>> {
        let (kind, mut elements) = (self.kind?, Vec::new());
        let latest = if kind == CollectionKind::Hash { i64::MAX as u64 } else { 0 };
        while !self.content.is_empty() && elements.len() < PART_ELEMENTS {
            match CollectionEdit::take(kind, &mut self.content)? {
                CollectionEdit::Put(it) if kind.shape() == ElementShape::Scores || it.deadline() <= latest => {
                    elements.push(it)
                }
                _ => return None,
            }
        }
        self.content.is_empty().then_some(elements)
    }
}

/// Joins the first reply of `DUMPPART` and those that `next` gets for later starts into a value and its expiry. `None`
/// if `next` has none, or they do not belong together. `seed` is as in [`Collection::new`].
///
/// # Errors
/// Those of `next`.
pub fn join_parts<E>(
    mut bytes: Vec<u8>,
    seed: u64,
    mut next: impl FnMut(usize) -> Result<Option<Vec<u8>>, E>,
) -> Result<Option<(WholeValue, Millis)>, E> {
    let Some(DumpedPart { kind, expires_at, stamp, total, .. }) = DumpedPart::parse(&bytes) else { return Ok(None) };
    let (mut string, mut draft) = (Vec::new(), kind.map(|kind| CollectionDraft::new(Collection::new(kind, seed))));
    let mut done = 0;
    while let Some(part) =
        DumpedPart::parse(&bytes).filter(|it| (it.kind, it.stamp, it.start, it.total) == (kind, stamp, done, total))
    {
        match &mut draft {
            Some(draft) => part.elements().into_iter().flatten().for_each(|element| _ = draft.put(element)),
            None => string.extend_from_slice(part.content),
        }
        done = draft.as_ref().map_or(string.len(), |draft| draft.view().len());
        if done == total {
            let value =
                draft.map_or(WholeValue::String(string), |draft| WholeValue::Collection(draft.into_collection()));
            return Ok(Some((value, expires_at)));
        }
        bytes = if done > part.start { next(done)?.unwrap_or_default() } else { Vec::new() };
    }
    Ok(None)
}
