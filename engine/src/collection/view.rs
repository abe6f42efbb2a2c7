//! Reading a collection, packed or large: by name, by rank, by order, and step by step.
//!
//! A view shows expired fields like any other. It knows no time.

use std::ops::Range;

use super::leaf::{Leaf, LeafView};
use super::mark::TreeMark;
use super::tree::{Tree, TreePlace};
use super::{Collection, CollectionKind, CollectionShape, Element, LargeCollection, ends_with_integer};
use crate::Millis;
use crate::kind::ElementShape;

/// A borrowed collection.
#[derive(Clone, Copy, Debug)]
pub struct CollectionView<'a> {
    seed: u64,
    shape: ViewShape<'a>,
}

#[derive(Clone, Copy, Debug)]
enum ViewShape<'a> {
    Packed(LeafView<'a>),
    Large(&'a LargeCollection),
}

use ViewShape::{Large, Packed};

impl<'a> CollectionView<'a> {
    #[inline]
    pub(crate) fn packed(leaf: LeafView<'a>, seed: u64) -> CollectionView<'a> {
        CollectionView { seed, shape: Packed(leaf) }
    }

    #[inline]
    pub(super) fn large(large: &'a LargeCollection, seed: u64) -> CollectionView<'a> {
        CollectionView { seed, shape: Large(large) }
    }

    /// Its one leaf, if it is packed.
    #[inline]
    pub(crate) fn leaf(&self) -> Option<LeafView<'a>> {
        if let Packed(leaf) = self.shape { Some(leaf) } else { None }
    }

    /// Whether it lies in its record.
    #[inline]
    pub fn is_packed(&self) -> bool {
        matches!(self.shape, Packed(_))
    }

    /// Its kind.
    #[inline]
    pub fn kind(&self) -> CollectionKind {
        match self.shape {
            Packed(leaf) => leaf.kind(),
            Large(large) => large.ranked.kind(),
        }
    }

    /// What Redis calls the encoding of such a value.
    pub fn encoding(&self) -> &'static str {
        if let Some(own) = self.kind().description().encoding {
            return own;
        }
        match (self.kind().shape(), self.shape) {
            (ElementShape::Members, Packed(leaf)) if ends_with_integer(leaf) => "intset",
            (_, Packed(_)) => "listpack",
            (ElementShape::Items, _) => "quicklist",
            (ElementShape::Scores, _) => "skiplist",
            _ => "hashtable",
        }
    }

    /// The number of its elements.
    #[inline]
    pub fn len(&self) -> usize {
        match self.shape {
            Packed(leaf) => leaf.len(),
            Large(large) => large.ranked.len(),
        }
    }

    /// Whether it has no element. A stored one always has.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Its bytes in memory, which are more than all names and values.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        match self.shape {
            Packed(leaf) => leaf.needed_bytes(),
            Large(large) => {
                large.ranked.memory_bytes() + large.named.as_ref().map_or(0, |named| named.tree.memory_bytes())
            }
        }
    }

    /// A copy that later changes leave alone. It costs a leaf at most.
    pub fn freeze(&self) -> Collection {
        let shape = match self.shape {
            Packed(leaf) => CollectionShape::Packed(Leaf::copy_of(leaf)),
            Large(large) => CollectionShape::Large(large.clone()),
        };
        Collection { seed: self.seed, shape }
    }

    /// The element of a name. Not for a list.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<Element<'a>> {
        match self.shape {
            Packed(leaf) => leaf.find(name).ok().map(|spot| leaf.on(spot)),
            Large(large) => large.by_name().get(Element::plain(name)).filter(|found| large.counts(*found)),
        }
    }

    /// The element of a rank.
    #[inline]
    pub fn at(&self, rank: usize) -> Option<Element<'a>> {
        let (leaf, at) = match self.shape {
            _ if rank >= self.len() => return None,
            Packed(leaf) => (leaf, rank),
            Large(large) => large.leaf_at(rank),
        };
        Some(leaf.at(at))
    }

    /// All elements.
    #[inline]
    pub fn iter(&self) -> Elements<'a> {
        self.range(0..self.len())
    }

    /// The elements of these ranks, as far as there are any.
    #[inline]
    pub fn range(&self, ranks: Range<usize>) -> Elements<'a> {
        let source = match self.shape {
            Packed(leaf) => ElementSource::Leaf(leaf),
            Large(large) => ElementSource::Tree(&large.ranked),
        };
        Elements { source, ranks: ranks.start..ranks.end.min(self.len()), front: None, back: None }
    }

    /// Shows the elements behind the `skipped` ones, in the order that builds the smallest tree, while `look` says so.
    pub(super) fn in_order(&self, skipped: usize, look: impl FnMut(Element<'a>) -> bool) {
        match self.shape {
            Packed(leaf) => _ = leaf.iter().skip(skipped).all(look),
            Large(large) => large.ranked.in_order(skipped, look),
        }
    }

    /// Its present state, if it is a tree.
    pub(crate) fn mark(&self) -> Option<TreeMark> {
        let Large(large) = self.shape else { return None };
        let shed = large.ranked.shed_bytes() + large.named.as_ref().map_or(0, |named| named.tree.shed_bytes());
        Some(TreeMark { lineage: large.lineage, shed, bytes: self.memory_bytes() })
    }

    /// In a sorted set or a stream: how many elements come before this one, be it there or not.
    pub fn rank_of(&self, element: Element<'_>) -> usize {
        let kind = self.kind();
        self.count_before(Some(element.sort_key(kind)), |other| other.order(&element, kind).is_lt())
    }

    /// In a sorted set: how many scores are below this one; with `or_equal`, not above it.
    pub fn count_below(&self, score: f64, or_equal: bool) -> usize {
        let key = Element::scored(&[], score).sort_key(CollectionKind::SortedSet);
        self.count_before(Some(key), |other| other.score() < score || or_equal && other.score() == score)
    }

    /// As [`slice::partition_point`]. It reads more leaves than the two searches above.
    pub fn partition_point(&self, is_before: impl FnMut(Element<'_>) -> bool) -> usize {
        self.count_before(None, is_before)
    }

    fn count_before(&self, key: Option<u64>, mut is_before: impl FnMut(Element<'_>) -> bool) -> usize {
        match self.shape {
            Packed(leaf) => leaf.partition_point(is_before).at,
            Large(large) => large.ranked.partition_point(key, &mut is_before),
        }
    }

    /// A step of a walk through a hash, a set or a sorted set, which begins and ends at the position 0. It shows about
    /// `count` elements, or all of a packed collection. The walk misses none that is there throughout, on any replica.
    pub fn scan(&self, from: u64, count: usize, look: &mut dyn FnMut(Element<'a>)) -> u64 {
        match self.shape {
            Large(large) => large.by_name().scan(from, count.max(1), &mut |found| {
                if large.counts(found) {
                    look(found);
                }
            }),
            Packed(leaf) => {
                leaf.iter().for_each(look);
                0
            }
        }
    }

    /// When the first field of a hash expires; `Millis::MAX` if none does.
    #[inline]
    pub fn earliest_deadline(&self) -> Millis {
        match self.shape {
            Packed(leaf) => leaf.earliest_deadline(),
            Large(large) => large.ranked.earliest_deadline(),
        }
    }

    /// False only if no field has a deadline. It reads no element.
    #[inline]
    pub fn may_have_deadlines(&self) -> bool {
        self.leaf().map_or_else(|| self.earliest_deadline() != Millis::MAX, |leaf| leaf.may_have_deadlines())
    }

    /// The names of up to `most` fields that have expired at `now`; of fewer, if they are long.
    pub(crate) fn expired_names(&self, now: Millis, most: usize) -> Vec<Vec<u8>> {
        const MOST_BYTES: usize = 64 << 10;
        let (mut names, mut bytes) = (Vec::new(), 0);
        self.expired(now, &mut |field| {
            names.push(field.name.to_vec());
            bytes += field.name.len();
            names.len() < most && bytes < MOST_BYTES
        });
        names
    }

    /// Shows the fields of a hash that have expired at `now`, until `look` returns false.
    pub fn expired(&self, now: Millis, look: &mut dyn FnMut(Element<'a>) -> bool) {
        let mut search =
            |leaf: LeafView<'a>| leaf.iter().filter(|it| (1..=now).contains(&it.deadline())).all(&mut *look);
        match self.shape {
            _ if self.kind() != CollectionKind::Hash || !self.may_have_deadlines() => {}
            Packed(leaf) => _ = search(leaf),
            Large(large) => large.ranked.expired_leaves(now, &mut search),
        }
    }

    /// Checks its structure by walking everything. For tests and the simulator.
    ///
    /// # Panics
    /// If that is broken.
    pub fn invariants(&self) {
        if let Large(large) = self.shape {
            large.ranked.invariants();
            large.named.iter().for_each(|named| named.invariants(&large.ranked));
        }
        let kind = self.kind();
        assert!(
            kind.shape() == ElementShape::Items || self.iter().all(|it| self.get(it.name) == Some(it)),
            "a lost name"
        );
        let is_sorted = || self.iter().is_sorted_by(|a, b| a.order(b, kind).is_lt());
        assert!(kind.shape() == ElementShape::Items || !kind.is_ordered() || is_sorted(), "elements out of order");
    }
}

/// By their elements, whatever their shapes.
impl PartialEq for CollectionView<'_> {
    fn eq(&self, other: &Self) -> bool {
        match self.kind() {
            kind if kind != other.kind() || self.len() != other.len() => false,
            kind if kind.is_ordered() => self.iter().eq(other.iter()),
            _ => self.iter().all(|element| other.get(element.name) == Some(element)),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum ElementSource<'a> {
    Leaf(LeafView<'a>),
    Tree(&'a Tree),
}

/// A place between two elements of a leaf.
#[derive(Clone, Copy, Debug)]
struct LeafCursor<'a> {
    leaf: LeafView<'a>,
    at: usize,
    offset: usize,
}

/// Elements in the order of their ranks, from either end. It descends once for each leaf.
#[derive(Clone, Debug)]
pub struct Elements<'a> {
    source: ElementSource<'a>,
    ranks: Range<usize>,
    front: Option<LeafCursor<'a>>,
    back: Option<LeafCursor<'a>>,
}

impl<'a> Elements<'a> {
    pub(super) fn of_tree(tree: &'a Tree, ranks: Range<usize>) -> Elements<'a> {
        Elements { source: ElementSource::Tree(tree), ranks, front: None, back: None }
    }

    fn cursor(&self, rank: usize, is_behind: bool) -> LeafCursor<'a> {
        let (leaf, at) = match self.source {
            ElementSource::Leaf(leaf) => (leaf, rank),
            ElementSource::Tree(tree) => tree.leaf(TreePlace::Rank(rank)),
        };
        let at = at + usize::from(is_behind);
        LeafCursor { leaf, at, offset: leaf.spot(at).offset }
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = Element<'a>;

    #[inline]
    fn next(&mut self) -> Option<Element<'a>> {
        let rank = self.ranks.next()?;
        if self.front.as_ref().is_none_or(|cursor| cursor.at == cursor.leaf.len()) {
            self.front = Some(self.cursor(rank, false));
        }
        let LeafCursor { leaf, at, offset } = self.front.as_mut()?;
        let body = *offset..*offset + leaf.body_len(*at);
        (*at, *offset) = (*at + 1, body.end);
        Some(leaf.element(body))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl DoubleEndedIterator for Elements<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let rank = self.ranks.next_back()?;
        if self.back.as_ref().is_none_or(|cursor| cursor.at == 0) {
            self.back = Some(self.cursor(rank, true));
        }
        let LeafCursor { leaf, at, offset } = self.back.as_mut()?;
        let body = *offset - leaf.body_len(*at - 1)..*offset;
        (*at, *offset) = (*at - 1, body.start);
        Some(leaf.element(body))
    }
}

impl ExactSizeIterator for Elements<'_> {}
