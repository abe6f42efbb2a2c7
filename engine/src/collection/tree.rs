//! A counted copy-on-write B+ tree of leaves.
//!
//! Each branch knows the elements, the bytes and the earliest deadline below it. So ranks, the use of memory and
//! expired fields cost one descent. A change copies the nodes on its path if a clone shares them.
//!
//! Queues and streams change at the ends. That has a short way, which chooses no branch and only corrects the counts.
//! If the leaf must be split or made smaller afterwards, the usual way does that.
//!
//! Invariants ([`Tree::invariants`]): all leaves have one depth, and only the root may be empty. In hashed order a
//! branch's key is the lowest hash that goes there, except in the first branch, which takes lower ones too; equal
//! hashes share a leaf, and a leaf has no order. In sorted order it is the sort key of the branch's first element.

use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::leaf::{
    ARC_HEAD, LEAF_OVERHEAD, Leaf, LeafEntry, LeafMemory, LeafSpot, LeafView, bytes_for, is_long, tightest_prefix,
};
use super::{Collection, CollectionKind, CollectionShape, Element, OldElement, PutOutcome, Relocation};
use crate::Millis;
use crate::buffer::ReadyMemory;
use crate::kind::ElementShape;

/// Most branches of a node. Tests get deep trees.
const FANOUT: usize = if cfg!(test) { 8 } else { 32 };
/// Most elements of a leaf.
const LEAF_ELEMENTS: usize = 256;
/// A leaf of so few elements may have so many bytes: with each in its own, the branches would cost too much.
const FEW_ELEMENTS: usize = 8;
const BYTES_OF_FEW: usize = (16 << 10) - LEAF_OVERHEAD;
/// What a node takes for each branch. Its vector has half as much again as spare room, on average.
const BRANCH_BYTES: usize = size_of::<Branch>() * 3 / 2;
/// The usual directory of a leaf with tags.
const DIRECTORY_BYTES: usize = 256;
/// A position in a walk is a hash, and clients may keep it in a double.
const HASH_BITS: u32 = 53;
/// A step of a walk ends at a **stop**: a hash of which so many low bits are 0.
pub(crate) const BELOW_STOP: u32 = HASH_BITS - 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TreeOrder {
    /// By a hash of the name, with this seed.
    Hashed(u64),
    Sorted,
    Inserted,
}

/// What a descent looks for.
#[derive(Clone, Copy, Debug)]
pub(super) enum TreePlace<'a> {
    Hash(u64),
    /// A sort key and a name.
    Sorted(u64, &'a [u8]),
    /// Within the present node.
    Rank(usize),
}

impl TreePlace<'_> {
    /// The index of the branch to take, of branches with `len` elements.
    #[inline(always)]
    fn choose(&mut self, branches: &[Branch], len: usize) -> usize {
        match self {
            TreePlace::Hash(hash) => branches[1..].partition_point(|branch| branch.key <= *hash),
            TreePlace::Sorted(key, name) => branches[1..]
                .partition_point(|branch| branch.key < *key || branch.key == *key && branch.first().name <= *name),
            TreePlace::Rank(rank) if *rank < len / 2 => {
                let mut at = 0;
                while *rank >= branches[at].len {
                    (*rank, at) = (*rank - branches[at].len, at + 1);
                }
                at
            }
            TreePlace::Rank(rank) => {
                let mut at = branches.len() - 1;
                let mut start = len - branches[at].len;
                while *rank < start {
                    (start, at) = (start - branches[at - 1].len, at - 1);
                }
                *rank -= start;
                at
            }
        }
    }

    #[inline]
    fn rank(&self) -> usize {
        if let TreePlace::Rank(rank) = self { *rank } else { 0 }
    }
}

#[derive(Clone, Debug)]
enum TreeNode {
    Leaf(Leaf),
    Inner(Arc<Vec<Branch>>),
}

/// A node, and what its parent knows of it.
#[derive(Clone, Debug)]
struct Branch {
    key: u64,
    node: TreeNode,
    len: usize,
    bytes: usize,
    /// `Millis::MAX` if no field expires.
    deadline: Millis,
}

impl Branch {
    fn first(&self) -> Element<'_> {
        match &self.node {
            TreeNode::Leaf(leaf) => leaf.view().at(0),
            TreeNode::Inner(branches) => branches[0].first(),
        }
    }

    /// As [`Tree::relocate`].
    fn relocate(&mut self, from: usize, relocation: &mut Relocation) -> Option<usize> {
        let branches = match &mut self.node {
            TreeNode::Inner(branches) => Arc::get_mut(branches)?,
            TreeNode::Leaf(leaf) => {
                let Poll::Ready(new) = relocation.new_block(leaf.address(), || leaf.moved()) else { return Some(0) };
                new.into_iter().for_each(|new| *leaf = new);
                return None;
            }
        };
        // A plug must not share the children, so the new vector is filled only when it has its place.
        let empty = || {
            let new = Vec::<Branch>::with_capacity(branches.capacity());
            let address = new.as_ptr().addr();
            Some((new, address, branches.capacity() * size_of::<Branch>()))
        };
        match relocation.new_block(branches.as_ptr().addr(), empty) {
            Poll::Pending => return Some(from),
            Poll::Ready(None) => {}
            Poll::Ready(Some(mut new)) => {
                new.append(branches);
                *branches = new;
            }
        }
        let mut start = 0;
        for child in branches {
            let rest = (from < start + child.len).then(|| child.relocate(from.saturating_sub(start), relocation));
            if let Some(rank) = rest.flatten() {
                return Some(start + rank);
            }
            start += child.len;
        }
        None
    }
}

/// Whether a leaf would fit into less than half of its memory.
#[inline]
fn is_roomy(leaf: &Leaf) -> bool {
    leaf.view().needed_bytes() + 64 < leaf.memory_bytes() / 2
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TreeEnd {
    First,
    Last,
}

/// Whether a node is the first, and whether it is the last of its depth.
type TreeEdges = (bool, bool);

/// The index at which a leaf was changed. With a second leaf, the element of that one belongs there.
type LeafChange = (usize, Option<Leaf>);

/// What all nodes of a tree go by.
#[derive(Clone, Copy, Debug)]
struct TreeRules {
    kind: CollectionKind,
    order: TreeOrder,
}

impl TreeRules {
    #[inline]
    fn place_of<'a>(self, element: Element<'a>) -> TreePlace<'a> {
        match self.order {
            TreeOrder::Hashed(_) => TreePlace::Hash(self.key_of(element)),
            _ => TreePlace::Sorted(self.key_of(element), element.name),
        }
    }

    #[inline]
    fn key_of(self, element: Element<'_>) -> u64 {
        match self.order {
            TreeOrder::Hashed(seed) => xxh3_64_with_seed(element.name, seed) >> (64 - HASH_BITS),
            TreeOrder::Sorted => element.sort_key(self.kind),
            TreeOrder::Inserted => 0,
        }
    }

    /// A stream grows at its end, where a large leaf costs little. A list has no bytes to spare for smaller ones.
    #[inline]
    fn leaf_bytes(self) -> usize {
        match self.kind.shape() {
            ElementShape::SortedFields => 4096 - LEAF_OVERHEAD,
            ElementShape::Items => 2560 - LEAF_OVERHEAD,
            _ => 2048 - LEAF_OVERHEAD,
        }
    }

    #[inline]
    fn is_overfull(self, elements: usize, bytes: usize) -> bool {
        let most = if elements <= FEW_ELEMENTS { BYTES_OF_FEW } else { self.leaf_bytes() };
        elements > LEAF_ELEMENTS || elements > 1 && bytes > most
    }

    /// A change by score searches all over its leaf, and moves half of it.
    #[inline]
    fn prefetch(self, leaf: &Leaf) {
        let is_by_score = self.order == TreeOrder::Sorted && self.kind.shape() == ElementShape::Scores;
        leaf.prefetch(if is_by_score { self.leaf_bytes() } else { DIRECTORY_BYTES });
    }

    fn branch(self, key: u64, node: TreeNode) -> Branch {
        let mut branch = Branch { key, node, len: 0, bytes: 0, deadline: Millis::MAX };
        self.sum_up(&mut branch);
        branch
    }

    fn inner(self, branches: Vec<Branch>) -> Branch {
        self.branch(branches[0].key, TreeNode::Inner(Arc::new(branches)))
    }

    #[inline]
    fn sum_up(self, branch: &mut Branch) {
        match &branch.node {
            TreeNode::Leaf(leaf) => {
                let view = leaf.view();
                (branch.len, branch.bytes, branch.deadline) =
                    (view.len(), leaf.memory_bytes(), view.earliest_deadline());
                if self.order == TreeOrder::Sorted && branch.len > 0 {
                    branch.key = self.key_of(view.at(0));
                }
            }
            TreeNode::Inner(branches) => {
                let own = ARC_HEAD + size_of::<Vec<Branch>>() + branches.len() * BRANCH_BYTES;
                (branch.len, branch.bytes, branch.deadline) = branches
                    .iter()
                    .fold((0, own, Millis::MAX), |sum, it| (sum.0 + it.len, sum.1 + it.bytes, sum.2.min(it.deadline)));
                if self.order == TreeOrder::Sorted && branch.len > 0 {
                    branch.key = branches[0].key;
                }
            }
        }
    }

    /// Lets `change` work on the leaf of a place. It gets the rank within the leaf. The result has the branches that
    /// were split off, which follow this one.
    fn change(
        self,
        branch: &mut Branch,
        mut place: TreePlace<'_>,
        edges: TreeEdges,
        change: impl FnOnce(&mut Leaf, usize) -> LeafChange,
    ) -> Vec<Branch> {
        let branches = match &mut branch.node {
            TreeNode::Inner(branches) => Arc::make_mut(branches),
            TreeNode::Leaf(leaf) => {
                self.prefetch(leaf);
                let (at, apart) = change(leaf, place.rank());
                let len = leaf.view().len() + usize::from(apart.is_some());
                let edges = (edges.0 && at == 0, edges.1 && at + 1 == len);
                let Some(apart) = apart else { return self.fit_leaf(branch, edges) };
                let (mut entries, mut pieces) = (leaf.entries(), Vec::new());
                entries.insert(at, apart.entries()[0]);
                self.split(&mut entries, branch.key, edges, &mut pieces);
                *branch = pieces.remove(0);
                return pieces;
            }
        };
        let at = place.choose(branches, branch.len);
        let edges = (edges.0 && at == 0, edges.1 && at + 1 == branches.len());
        let child = &mut branches[at];
        let (len, bytes, deadline) = (child.len, child.bytes, child.deadline);
        let split = self.change(child, place, edges, change);
        let has_shrunk = child.len == 0 || child.bytes < bytes && split.is_empty();
        if split.is_empty() && !has_shrunk && child.deadline == deadline {
            (branch.len, branch.bytes) = (branch.len + child.len - len, branch.bytes + child.bytes - bytes);
            if at == 0 && self.order == TreeOrder::Sorted {
                branch.key = child.key;
            }
            return split;
        }
        branches.splice(at + 1..at + 1, split);
        if has_shrunk {
            self.merge_around(branches, at);
        }
        let upper = (branches.len() > FANOUT).then(|| branches.split_off(branches.len() / 2));
        if upper.is_some() {
            branches.shrink_to_fit();
        }
        self.sum_up(branch);
        upper.map(|upper| self.inner(upper)).into_iter().collect()
    }

    /// Lets `change` work on the leaf at an end, unless that is shared or has a long element. It returns whether it has
    /// done so, and leaves the leaf an element. Not in a hash, which has deadlines. The result says whether the leaf
    /// still fits; `None` if nothing was changed.
    fn change_end(self, branch: &mut Branch, end: TreeEnd, change: impl FnOnce(&mut Leaf) -> bool) -> Option<bool> {
        let moves_key = end == TreeEnd::First && self.order == TreeOrder::Sorted;
        match &mut branch.node {
            TreeNode::Inner(branches) => {
                let branches = Arc::make_mut(branches);
                let child = if end == TreeEnd::First { branches.first_mut()? } else { branches.last_mut()? };
                let (len, bytes) = (child.len, child.bytes);
                let fits = self.change_end(child, end, change)?;
                (branch.len, branch.bytes) = (branch.len + child.len - len, branch.bytes + child.bytes - bytes);
                branch.key = if moves_key { child.key } else { branch.key };
                Some(fits)
            }
            TreeNode::Leaf(leaf) => {
                if leaf.is_shared() || leaf.has_long_element() || !change(leaf) {
                    return None;
                }
                let view = leaf.view();
                (branch.len, branch.bytes) = (view.len(), leaf.memory_bytes());
                branch.key = if moves_key { self.key_of(view.at(0)) } else { branch.key };
                Some(!self.is_overfull(view.len(), view.needed_bytes()) && !is_roomy(leaf))
            }
        }
    }

    /// Splits a leaf that has grown too much, or frees the room of one that has shrunk.
    #[inline]
    fn fit_leaf(self, branch: &mut Branch, edges: TreeEdges) -> Vec<Branch> {
        let TreeNode::Leaf(leaf) = &mut branch.node else { unreachable!("the caller has changed a leaf") };
        let (view, mut pieces) = (leaf.view(), Vec::new());
        let needed = view.needed_bytes();
        if self.is_overfull(view.len(), needed) {
            self.split(&mut leaf.entries(), branch.key, edges, &mut pieces);
            *branch = pieces.remove(0);
            return pieces;
        }
        if is_roomy(leaf) {
            *leaf = Leaf::copy_of(view);
        }
        self.sum_up(branch);
        pieces
    }

    /// A leaf that has grown at an end of the tree stays full: more will come there. At the last end it keeps as many
    /// elements as waste least. So a tree that is built in its order, as from pages, is the smallest of its elements.
    #[cold]
    fn split(self, entries: &mut [LeafEntry<'_>], key: u64, edges: TreeEdges, pieces: &mut Vec<Branch>) {
        let key_of = |entry: &LeafEntry<'_>| entry.key.unwrap_or_else(|| self.key_of(entry.element(self.kind)));
        let len = entries.len();
        let at = match (self.order, edges) {
            _ if !self.is_overfull(len, bytes_for(entries)) => None,
            (TreeOrder::Hashed(_), _) => {
                entries.iter_mut().for_each(|entry| entry.key = Some(key_of(entry)));
                entries.sort_by_cached_key(key_of);
                let differs = |at: usize| key_of(&entries[at - 1]) != key_of(&entries[at]);
                match edges {
                    (_, true) => tightest_prefix(entries, BRANCH_BYTES, differs),
                    _ => (len / 2..len).chain(1..len / 2).find(|at| differs(*at)),
                }
            }
            (_, (true, _)) => Some(1),
            (_, (_, true)) => tightest_prefix(entries, BRANCH_BYTES, |_| true),
            _ => Some(len / 2),
        };
        let Some(at) = at else { return pieces.push(self.branch(key, TreeNode::Leaf(Leaf::of(entries)))) };
        let (upper_key, (lower, upper)) = (key_of(&entries[at]), entries.split_at_mut(at));
        self.split(lower, key, (false, false), pieces);
        self.split(upper, upper_key, (false, false), pieces);
    }

    /// Removes a branch that has become empty, or joins a small one with a neighbour.
    fn merge_around(self, branches: &mut Vec<Branch>, at: usize) {
        if branches[at].len == 0 {
            branches.remove(at);
            return;
        }
        for left in at.saturating_sub(1)..(at + 1).min(branches.len() - 1) {
            let (a, b) = (&branches[left], &branches[left + 1]);
            let node = match (&a.node, &b.node) {
                (TreeNode::Leaf(x), TreeNode::Leaf(y))
                    if a.bytes + b.bytes <= self.leaf_bytes() * 3 / 4 && a.len + b.len <= LEAF_ELEMENTS * 3 / 4 =>
                {
                    TreeNode::Leaf(Leaf::of(&x.view().entries().chain(y.view().entries()).collect::<Vec<_>>()))
                }
                (TreeNode::Inner(x), TreeNode::Inner(y)) if x.len() + y.len() <= FANOUT * 3 / 4 => {
                    let mut all = [&x[..], &y[..]].concat();
                    // It is the first no more, so its key counts.
                    all[x.len()].key = b.key;
                    TreeNode::Inner(Arc::new(all))
                }
                _ => continue,
            };
            branches[left] = self.branch(a.key, node);
            branches.remove(left + 1);
            return;
        }
    }

    /// Removes some of the elements of a branch, not all.
    fn cut(self, branch: &mut Branch, ranks: Range<usize>, dropped: &mut DroppedNodes) {
        match &mut branch.node {
            TreeNode::Leaf(leaf) => {
                leaf.cut(ranks);
                *leaf = Leaf::copy_of(leaf.view());
            }
            TreeNode::Inner(branches) => {
                let (branches, mut start, mut seam) = (Arc::make_mut(branches), 0, 0);
                let covered = branches.extract_if(.., |child| {
                    let within = ranks.start.saturating_sub(start)..ranks.end.saturating_sub(start).min(child.len);
                    let is_covered = within.len() == child.len;
                    start += child.len;
                    seam += usize::from(start <= ranks.start);
                    if !is_covered && !within.is_empty() {
                        self.cut(child, within, dropped);
                    }
                    is_covered
                });
                covered.collect::<Vec<_>>().into_iter().for_each(|child| dropped.add_branch(child));
                let seam = seam.min(branches.len() - 1);
                self.merge_around(branches, seam);
            }
        }
        self.sum_up(branch);
    }
}

#[derive(Clone, Debug)]
pub(super) struct Tree {
    rules: TreeRules,
    root: Branch,
    /// Bytes of the leaves that it has left to its clones, by copying or cutting them. It never falls.
    shed: usize,
}

impl Tree {
    pub(super) fn new(kind: CollectionKind, order: TreeOrder) -> Tree {
        let (rules, leaf) = (TreeRules { kind, order }, Leaf::empty(kind, matches!(order, TreeOrder::Hashed(_))));
        Tree { rules, root: rules.branch(0, TreeNode::Leaf(leaf)), shed: 0 }
    }

    #[inline]
    pub(super) fn kind(&self) -> CollectionKind {
        self.rules.kind
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.root.len
    }

    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.root.bytes
    }

    #[inline]
    pub(super) fn earliest_deadline(&self) -> Millis {
        self.root.deadline
    }

    /// Moves its nodes out of vacated pages, from a rank on. Returns the rank at which the slice has ended.
    pub(super) fn relocate(&mut self, from: usize, relocation: &mut Relocation) -> Option<usize> {
        self.root.relocate(from, relocation)
    }

    pub(super) fn shed_bytes(&self) -> usize {
        self.shed
    }

    /// Shows the elements in the tree's order, from the place of this rank on, until `look` returns false. In hashed
    /// order that differs from the ranks within each leaf.
    pub(super) fn in_order<'a>(&'a self, mut rank: usize, mut look: impl FnMut(Element<'a>) -> bool) {
        let mut elements = Vec::new();
        while rank < self.len() {
            let (leaf, at) = self.leaf(TreePlace::Rank(rank));
            elements.extend(leaf.iter().map(|element| (0, element)));
            if let TreeOrder::Hashed(_) = self.rules.order {
                elements.iter_mut().for_each(|(hash, element)| *hash = self.rules.key_of(*element));
                elements.sort_by_key(|(hash, _)| *hash);
            }
            if !elements.drain(..).skip(at).all(|(_, element)| look(element)) {
                return;
            }
            rank += leaf.len() - at;
        }
    }

    /// The leaf of a place, and the rank within it.
    #[inline]
    pub(super) fn leaf(&self, mut place: TreePlace<'_>) -> (LeafView<'_>, usize) {
        let mut branch = &self.root;
        loop {
            match &branch.node {
                TreeNode::Inner(branches) => branch = &branches[place.choose(branches, branch.len)],
                TreeNode::Leaf(leaf) => {
                    leaf.prefetch(DIRECTORY_BYTES);
                    return (leaf.view(), place.rank());
                }
            }
        }
    }

    /// The element that has the place of this one: its name, and in a tree by score also its score.
    #[inline]
    pub(super) fn get(&self, element: Element<'_>) -> Option<Element<'_>> {
        let (leaf, _) = self.leaf(self.rules.place_of(element));
        leaf.locate(element).ok().map(|spot| leaf.on(spot))
    }

    /// The number of elements for which `is_before` holds. With a `key` it is asked only where sort keys equal that.
    pub(super) fn partition_point(&self, key: Option<u64>, is_before: &mut dyn FnMut(Element<'_>) -> bool) -> usize {
        let (mut branch, mut rank) = (&self.root, 0);
        loop {
            let branches = match &branch.node {
                TreeNode::Inner(branches) => branches,
                TreeNode::Leaf(leaf) => return rank + leaf.view().partition_point(is_before).at,
            };
            let at = branches[1..].partition_point(|branch| match key {
                Some(key) if key != branch.key => branch.key < key,
                _ => is_before(branch.first()),
            });
            rank += branches[..at].iter().map(|branch| branch.len).sum::<usize>();
            branch = &branches[at];
        }
    }

    /// Shows about `count` elements from a hash on. Returns the stop to go on from, or 0 at the end.
    pub(super) fn scan<'a>(&'a self, mut from: u64, mut count: usize, look: &mut dyn FnMut(Element<'a>)) -> u64 {
        let (stop_before, mut last) = (|hash: u64| hash >> BELOW_STOP << BELOW_STOP, from);
        loop {
            let (mut branch, mut next) = (&self.root, 0);
            let leaf = loop {
                match &branch.node {
                    TreeNode::Leaf(leaf) => break leaf.view(),
                    TreeNode::Inner(branches) => {
                        let at = TreePlace::Hash(from).choose(branches, branch.len);
                        (branch, next) = (&branches[at], branches.get(at + 1).map_or(next, |next| next.key));
                    }
                }
            };
            let mut found: Vec<_> =
                leaf.iter().map(|it| (self.rules.key_of(it), it)).filter(|it| it.0 >= from).collect();
            found.sort_unstable_by_key(|(hash, _)| *hash);
            for (hash, element) in found {
                if count == 0 && stop_before(hash) > last {
                    return stop_before(hash);
                }
                look(element);
                (count, last) = (count.saturating_sub(1), hash);
            }
            if next == 0 || count == 0 && stop_before(next) > last {
                return stop_before(next);
            }
            from = next;
        }
    }

    /// Shows the leaves that have expired fields, until `look` returns false.
    pub(super) fn expired_leaves<'a>(&'a self, now: Millis, look: &mut dyn FnMut(LeafView<'a>) -> bool) {
        fn walk<'a>(branch: &'a Branch, now: Millis, look: &mut dyn FnMut(LeafView<'a>) -> bool) -> bool {
            match &branch.node {
                _ if branch.deadline > now => true,
                TreeNode::Leaf(leaf) => look(leaf.view()),
                TreeNode::Inner(branches) => branches.iter().all(|branch| walk(branch, now, look)),
            }
        }
        walk(&self.root, now, look);
    }

    #[inline]
    fn change(&mut self, place: TreePlace<'_>, change: impl FnOnce(&mut Leaf, usize) -> LeafChange) {
        let mut split = self.rules.change(&mut self.root, place, (true, true), |leaf, rank| {
            self.shed += if leaf.is_shared() { leaf.memory_bytes() + BRANCH_BYTES } else { 0 };
            change(leaf, rank)
        });
        if !split.is_empty() {
            split.insert(0, self.root.clone());
            self.root = self.rules.inner(split);
        }
        self.lower_root();
    }

    /// The short way, as [`TreeRules::change_end`]. Returns whether it was taken.
    #[inline]
    fn change_end(&mut self, end: TreeEnd, change: impl FnOnce(&mut Leaf) -> bool) -> bool {
        let fits = self.rules.change_end(&mut self.root, end, change);
        if fits == Some(false) {
            self.fit_end(end);
        }
        fits.is_some()
    }

    #[cold]
    fn fit_end(&mut self, end: TreeEnd) {
        self.change(TreePlace::Rank(if end == TreeEnd::First { 0 } else { self.len() - 1 }), |_, at| (at, None));
    }

    /// The end at which these ranks are, if any.
    #[inline]
    fn end_of(&self, ranks: &Range<usize>) -> Option<TreeEnd> {
        if ranks.end == self.len() { Some(TreeEnd::Last) } else { (ranks.start == 0).then_some(TreeEnd::First) }
    }

    /// Adds an element to a stream by the short way, if it belongs at the end.
    #[inline]
    fn append(&mut self, element: Element<'_>) -> bool {
        let TreeNode::Inner(branches) = &self.root.node else { return false };
        branches.last().is_some_and(|last| last.key <= self.rules.key_of(element))
            && self.change_end(TreeEnd::Last, |leaf| {
                let is_last = leaf.view().ends_before(element);
                is_last && leaf.put(Err(leaf.view().end()), element, &mut |_| {}) == PutOutcome::Added
            })
    }

    #[inline]
    fn lower_root(&mut self) {
        while let TreeNode::Inner(branches) = &self.root.node
            && let [only] = &branches[..]
        {
            self.root = only.clone();
        }
    }

    pub(super) fn put(&mut self, element: Element<'_>, old: OldElement<'_>, ready: &mut ReadyMemory) -> PutOutcome {
        if self.rules.kind.shape() == ElementShape::SortedFields && !is_long(element) && self.append(element) {
            return PutOutcome::Added;
        }
        let mut outcome = PutOutcome::Same;
        self.change(self.rules.place_of(element), |leaf, _| {
            let place @ (Ok(LeafSpot { at, .. }) | Err(LeafSpot { at, .. })) = leaf.view().locate(element);
            if !is_long(element) && !leaf.has_long_element() || place.is_ok_and(|it| leaf.view().on(it) == element) {
                outcome = leaf.put(place, element, old);
                return (at, None);
            }
            outcome = if leaf.remove(place, old) { PutOutcome::Replaced } else { PutOutcome::Added };
            (at, Some(leaf.sibling_with(element, ready)))
        });
        outcome
    }

    pub(super) fn overwrite(&mut self, name: &[u8], offset: usize, bytes: &[u8]) {
        self.change(self.rules.place_of(Element::plain(name)), |leaf, _| (leaf.overwrite(name, offset, bytes), None));
    }

    pub(super) fn remove(&mut self, element: Element<'_>, old: &mut dyn FnMut(Element<'_>)) -> bool {
        let mut was_there = false;
        self.change(self.rules.place_of(element), |leaf, _| {
            let place @ (Ok(spot) | Err(spot)) = leaf.view().locate(element);
            was_there = leaf.remove(place, old);
            (spot.at, None)
        });
        was_there
    }

    pub(super) fn insert(&mut self, rank: usize, element: Element<'_>, ready: &mut ReadyMemory) {
        if let Some(end) = self.end_of(&(rank..rank)).filter(|_| !is_long(element))
            && self.change_end(end, |leaf| {
                leaf.insert(if end == TreeEnd::First { 0 } else { leaf.view().len() }, element);
                true
            })
        {
            return;
        }
        self.change(TreePlace::Rank(rank), |leaf, at| {
            if is_long(element) || leaf.has_long_element() {
                return (at, Some(leaf.sibling_with(element, ready)));
            }
            leaf.insert(at, element);
            (at, None)
        });
    }

    /// Removes some elements, not all.
    pub(super) fn cut(&mut self, ranks: Range<usize>, dropped: &mut DroppedNodes) {
        if let Some(end) = self.end_of(&ranks)
            && self.change_end(end, |leaf| {
                let Some(left @ 1..) = leaf.view().len().checked_sub(ranks.len()) else { return false };
                leaf.cut(if end == TreeEnd::First { 0..ranks.len() } else { left..left + ranks.len() });
                true
            })
        {
            return;
        }
        if ranks.len() == 1 {
            return self.change(TreePlace::Rank(ranks.start), |leaf, at| {
                leaf.cut(at..at + 1);
                (at, None)
            });
        }
        let before = self.memory_bytes();
        self.rules.cut(&mut self.root, ranks, dropped);
        self.shed += before.saturating_sub(self.memory_bytes());
        self.lower_root();
    }

    /// Checks the invariants in the file's head.
    pub(super) fn invariants(&self) {
        /// Returns the depth.
        fn check(rules: TreeRules, branch: &Branch, (low, high): (u64, u64)) -> usize {
            let anew = rules.branch(branch.key, branch.node.clone());
            let facts = |it: &Branch| (it.key, it.len, it.bytes, it.deadline);
            assert_eq!(facts(branch), facts(&anew), "what a parent knows");
            let branches = match &branch.node {
                TreeNode::Inner(branches) => branches,
                TreeNode::Leaf(leaf) => {
                    assert!(leaf.view().iter().all(|it| (low..=high).contains(&rules.key_of(it))), "a stray element");
                    return 0;
                }
            };
            let mut depths = branches.iter().enumerate().map(|(at, child)| {
                assert!(child.len > 0, "an empty node");
                let high = branches.get(at + 1).map_or(high, |next| next.key);
                check(rules, child, (if at == 0 { low } else { child.key }, high))
            });
            let depth = depths.next().expect("a branch");
            assert!(depths.all(|other| other == depth), "leaves of several depths");
            depth + 1
        }
        check(self.rules, &self.root, (0, u64::MAX));
    }
}

/// Parts of trees that nobody needs. They are freed in slices: a million elements would take milliseconds.
#[derive(Debug, Default)]
pub struct DroppedNodes(Vec<Arc<Vec<Branch>>>);

impl DroppedNodes {
    /// Nodes of at most so many bytes are freed at once.
    const AT_ONCE: usize = 128 << 10;

    /// Takes a collection. What its clones share stays.
    pub fn add(&mut self, collection: Collection) {
        if let CollectionShape::Large(large) = collection.shape {
            let names = large.named.into_iter().flat_map(|named| named.into_trees());
            names.chain([large.ranked]).for_each(|tree| self.add_branch(tree.root));
        }
    }

    fn add_branch(&mut self, branch: Branch) {
        if let (TreeNode::Inner(node), true) = (branch.node, branch.bytes > Self::AT_ONCE) {
            self.0.push(node);
        }
    }

    /// Takes all that `other` has.
    #[inline]
    pub fn append(&mut self, other: &mut DroppedNodes) {
        if !other.is_empty() {
            self.0.append(&mut other.0);
        }
    }

    /// Whether all is freed.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Frees about so many nodes. Returns whether there are more.
    pub fn free(&mut self, mut nodes: usize) -> bool {
        while nodes > 0
            && let Some(node) = self.0.pop()
        {
            let branches = Arc::into_inner(node).unwrap_or_default();
            nodes = nodes.saturating_sub(1 + branches.len());
            for branch in branches {
                if let TreeNode::Inner(node) = branch.node {
                    self.0.push(node);
                }
            }
        }
        !self.is_empty()
    }
}
