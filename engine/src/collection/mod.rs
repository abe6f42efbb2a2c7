//! Collections: hashes, lists, sets, sorted sets and streams, as one structure.
//!
//! A collection is a sequence of [elements](Element) with ranks. Its kind decides their order and what finds them:
//!
//! | kind | an element has | order | found by |
//! |---|---|---|---|
//! | hash | name, value, perhaps a deadline | unspecified | name |
//! | set | name | unspecified | name |
//! | list | name | as inserted | rank |
//! | sorted set | name, score | score, then name | name, score, rank |
//! | stream | name, value | name | name, rank |
//!
//! A small collection is *packed*: one leaf, which is the value of its record. A large one is a counted copy-on-write
//! B+ tree of such leaves, so a clone takes constant time, never changes, and may go to any thread: a *frozen* view.
//!
//! ```text
//!   element ─▶ leaf ─▶ tree ─▶ Collection ─▶ CollectionView    reads
//!                 │                       └▶ CollectionDraft   notes edits as a CollectionChange
//!                 └▶ in its record ───────────────┴▶ CollectionEditor   the five edits
//! ```
//!
//! Edits name no place in a leaf or a tree, so two replicas may hold one collection in different shapes.
//!
//! Not here: keys, versions and limits (`store/collections.rs`), and commands.

mod change;
mod draft;
mod editor;
mod element;
mod in_record;
mod leaf;
mod mark;
mod names;
mod relocation;
#[cfg(test)]
pub(crate) mod tests;
mod tree;
mod view;

use std::ops::Range;

use crate::buffer::ReadyMemory;
use crate::integer::parse_i64;
use leaf::{Leaf, LeafMemory};
use mark::TreeLineage;
use names::MemberNames;
use tree::{Tree, TreeOrder, TreePlace};

pub use crate::kind::{CollectionKind, ElementShape};
pub(crate) use change::head as change_head;
pub use change::{CollectionChange, CollectionEdit, CollectionPages};
pub use draft::CollectionDraft;
pub use editor::CollectionEditor;
pub use element::Element;
pub(crate) use in_record::LentRecord;
pub(crate) use leaf::LeafView;
pub(crate) use mark::{KeptView, TreeMark};
pub(crate) use relocation::RelocationCursor;
pub use relocation::{AllocatorPage, Relocation};
pub(crate) use tree::BELOW_STOP;
pub use tree::DroppedNodes;
pub use view::{CollectionView, Elements};

/// Most elements of a collection, as in Redis.
pub const MAX_ELEMENTS: usize = u32::MAX as usize;

/// Most bytes of a packed collection. With a usual key its record fits the arena's largest block.
const PACKED_BYTES: usize = 8000;
/// Most elements of a packed collection; of a packed hash, or a set of integers.
const PACKED_ELEMENTS: usize = 128;
const MANY_PACKED_ELEMENTS: usize = 512;

/// A collection that owns its memory, or shares it with its clones.
#[derive(Clone, Debug)]
pub struct Collection {
    /// For the hashes of names.
    seed: u64,
    shape: CollectionShape,
}

#[derive(Clone, Debug)]
enum CollectionShape {
    Packed(Leaf),
    Large(LargeCollection),
}

#[derive(Clone, Debug)]
struct LargeCollection {
    /// The elements in the order of their ranks.
    ranked: Tree,
    /// Of a sorted set: the same elements, by name.
    named: Option<MemberNames>,
    lineage: TreeLineage,
}

/// What putting an element did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PutOutcome {
    /// Its name is new.
    Added,
    /// It has replaced a different element of its name.
    Replaced,
    /// An equal element was there.
    Same,
}

impl Collection {
    /// An empty one. Clients must not know `seed`: they could choose names that fill one leaf.
    pub fn new(kind: CollectionKind, seed: u64) -> Collection {
        Collection { seed, shape: CollectionShape::Packed(Leaf::empty(kind, kind.is_hashed())) }
    }

    /// Reads it.
    #[inline]
    pub fn view(&self) -> CollectionView<'_> {
        match &self.shape {
            CollectionShape::Packed(leaf) => CollectionView::packed(leaf.view(), self.seed),
            CollectionShape::Large(large) => CollectionView::large(large, self.seed),
        }
    }

    /// Becomes a copy of a packed collection, or an empty one, in the memory that it has.
    #[inline]
    pub(crate) fn load(&mut self, packed: LeafView<'_>) {
        self.as_leaf().load(packed);
    }

    /// Its leaf, for a copy to come. A tree is dropped.
    #[inline]
    fn as_leaf(&mut self) -> &mut Leaf {
        if let CollectionShape::Large(large) = &self.shape {
            *self = Collection::new(large.ranked.kind(), self.seed);
        }
        let CollectionShape::Packed(leaf) = &mut self.shape else { unreachable!("a new one is packed") };
        leaf
    }

    /// Does a slice of a relocation, from a rank on. Returns the rank to go on from, or `None` at the end.
    pub(crate) fn relocate(&mut self, from: usize, relocation: &mut Relocation) -> Option<usize> {
        let CollectionShape::Large(LargeCollection { ranked, named, .. }) = &mut self.shape else { return None };
        let len = ranked.len();
        (from < len).then(|| ranked.relocate(from, relocation)).flatten().or_else(|| {
            let names = &mut named.as_mut()?.tree;
            Some(len + names.relocate(from.saturating_sub(len), relocation)?)
        })
    }

    /// Adds an element, or replaces the one of its name, which `old` sees if it differs. Not for a list.
    fn put(&mut self, element: Element<'_>, old: OldElement<'_>, ready: &mut ReadyMemory) -> PutOutcome {
        self.unpack_for(element);
        match &mut self.shape {
            CollectionShape::Packed(leaf) => {
                let outcome = put_packed(leaf, element, old);
                self.unpack_if_large();
                outcome
            }
            CollectionShape::Large(large) => large.put(element, old, ready),
        }
    }

    /// Removes the element of a name, which `old` sees. Not for a list.
    fn remove(&mut self, name: &[u8], old: &mut dyn FnMut(Element<'_>)) -> bool {
        match &mut self.shape {
            CollectionShape::Packed(leaf) => leaf.remove(leaf.view().find(name), old),
            CollectionShape::Large(LargeCollection { ranked, named: None, .. }) => {
                ranked.remove(Element::plain(name), old)
            }
            CollectionShape::Large(LargeCollection { ranked, named: Some(named), .. }) => {
                named.remove(ranked, name, old)
            }
        }
    }

    /// Writes over bytes that the value of a name has.
    fn overwrite(&mut self, name: &[u8], offset: usize, bytes: &[u8]) {
        match &mut self.shape {
            CollectionShape::Packed(leaf) => _ = leaf.overwrite(name, offset, bytes),
            CollectionShape::Large(large) => large.ranked.overwrite(name, offset, bytes),
        }
    }

    /// Inserts an element into a list.
    fn insert(&mut self, rank: usize, element: Element<'_>, ready: &mut ReadyMemory) {
        self.unpack_for(element);
        match &mut self.shape {
            CollectionShape::Packed(leaf) => {
                leaf.insert(rank, element);
                self.unpack_if_large();
            }
            CollectionShape::Large(large) => large.ranked.insert(rank, element, ready),
        }
    }

    /// Removes the elements of these ranks.
    fn cut(&mut self, ranks: Range<usize>, dropped: &mut DroppedNodes) {
        if ranks.len() == self.view().len() && !self.view().is_packed() {
            return dropped.add(std::mem::replace(self, Collection::new(self.view().kind(), self.seed)));
        }
        match &mut self.shape {
            CollectionShape::Packed(leaf) => leaf.cut(ranks),
            CollectionShape::Large(LargeCollection { ranked, named, .. }) => {
                if let Some(named) = named {
                    named.before_cut(ranked, ranks.clone());
                }
                ranked.cut(ranks, dropped);
            }
        }
    }

    /// Whether it is a sorted set that has names of members which were cut.
    #[inline]
    pub(crate) fn has_stale_names(&self) -> bool {
        matches!(&self.shape, CollectionShape::Large(LargeCollection { named: Some(named), .. }) if named.has_stale())
    }

    /// Removes at most so many of them. That frees memory, and changes no element.
    pub(crate) fn remove_stale_names(&mut self, most: usize) {
        if let CollectionShape::Large(LargeCollection { ranked, named: Some(named), .. }) = &mut self.shape {
            named.remove_stale(ranked, most);
        }
    }

    /// Becomes a tree before a long element comes, so that it is not copied twice.
    #[inline]
    fn unpack_for(&mut self, element: Element<'_>) {
        if leaf::is_long(element) && self.view().is_packed() {
            self.shape = CollectionShape::Large(LargeCollection::of(self.view(), self.seed));
        }
    }

    #[inline]
    fn unpack_if_large(&mut self) {
        if self.view().leaf().is_some_and(is_too_large) {
            self.shape = CollectionShape::Large(LargeCollection::of(self.view(), self.seed));
        }
    }
}

/// Sees the element that another replaces.
type OldElement<'a> = &'a mut dyn FnMut(Element<'_>);

/// Whether a packed collection must become a tree.
#[inline]
fn is_too_large(packed: LeafView<'_>) -> bool {
    let has_few = match packed.kind().shape() {
        _ if packed.len() <= PACKED_ELEMENTS => true,
        ElementShape::Fields => packed.len() <= MANY_PACKED_ELEMENTS,
        ElementShape::Members => packed.len() <= MANY_PACKED_ELEMENTS && ends_with_integer(packed),
        _ => false,
    };
    !has_few || packed.needed_bytes() > PACKED_BYTES
}

/// A packed set has its integers first, ascending: programs rely on that order in Redis. So all are, if the last is.
fn ends_with_integer(set: LeafView<'_>) -> bool {
    set.len().checked_sub(1).is_some_and(|last| parse_i64(set.at(last).name).is_some())
}

#[inline]
fn put_packed(leaf: &mut impl LeafMemory, element: Element<'_>, old: &mut dyn FnMut(Element<'_>)) -> PutOutcome {
    let packed = leaf.view();
    let (place, was_there) = match (packed.kind().shape(), packed.find(element.name)) {
        (ElementShape::Scores, Ok(spot)) if packed.on(spot) != element => {
            leaf.remove(Ok(spot), old);
            (leaf.view().search(element), true)
        }
        (ElementShape::Scores, Err(_)) => (packed.search(element), false),
        (ElementShape::Members, Err(end)) => {
            let among_integers =
                |number| packed.partition_point(|other| parse_i64(other.name).is_some_and(|other| other < number));
            (Err(parse_i64(element.name).map_or(end, among_integers)), false)
        }
        (_, place) => (place, false),
    };
    let outcome = leaf.put(place, element, old);
    if was_there { PutOutcome::Replaced } else { outcome }
}

impl LargeCollection {
    #[cold]
    fn of(packed: CollectionView<'_>, seed: u64) -> LargeCollection {
        let kind = packed.kind();
        let order = match kind.shape() {
            ElementShape::Fields | ElementShape::Members => TreeOrder::Hashed(seed),
            ElementShape::Scores | ElementShape::SortedFields => TreeOrder::Sorted,
            ElementShape::Items => TreeOrder::Inserted,
        };
        let named = (kind.shape() == ElementShape::Scores).then(|| MemberNames::new(seed));
        let mut large = LargeCollection { ranked: Tree::new(kind, order), named, lineage: TreeLineage::new() };
        for (rank, element) in packed.iter().enumerate() {
            match kind.shape() {
                ElementShape::Items => large.ranked.insert(rank, element, &mut ReadyMemory::default()),
                _ => _ = large.put(element, &mut |_| {}, &mut ReadyMemory::default()),
            }
        }
        large
    }

    fn put(&mut self, element: Element<'_>, old: OldElement<'_>, ready: &mut ReadyMemory) -> PutOutcome {
        match &mut self.named {
            Some(named) => named.put(&mut self.ranked, element, old, ready),
            None => self.ranked.put(element, old, ready),
        }
    }

    /// The tree in which a name finds its element, if that [counts](LargeCollection::counts).
    #[inline]
    fn by_name(&self) -> &Tree {
        self.named.as_ref().map_or(&self.ranked, |named| &named.tree)
    }

    #[inline]
    fn counts(&self, found: Element<'_>) -> bool {
        self.named.as_ref().is_none_or(|named| named.counts(&self.ranked, found))
    }

    #[inline]
    fn leaf_at(&self, rank: usize) -> (LeafView<'_>, usize) {
        self.ranked.leaf(TreePlace::Rank(rank))
    }
}
