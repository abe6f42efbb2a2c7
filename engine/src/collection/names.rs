//! The members of a large sorted set by name, beside the tree that has them by score.
//!
//! Cutting a range out of that tree takes logarithmic time, but its names are scattered all over this one. So a long
//! cut leaves them here as *stale* names, together with the part that was cut, and they are removed later, a few at a
//! time.
//!
//! ```text
//!   ranked   a b ✂ c d e ✂ f      a b f
//!   names    e a c f b d     ─▶   e a c f b d      a name counts only if `ranked` has it with the same score
//!   cuts                          [c d e]          what is left to look up and remove
//! ```
//!
//! Invariants: each member is here with its score, and each stale name is in one of the cuts. Every new member removes
//! two stale names, so they cannot pile up.
//!
//! Not here: who removes the others (`backend/collections.rs`).

use std::ops::Range;
use std::sync::Arc;

use super::tree::{Tree, TreeOrder};
use super::{CollectionKind, DroppedNodes, Element, Elements, PutOutcome};
use crate::buffer::ReadyMemory;

/// The names of a cut of at most so many members are removed at once.
const SHORT_CUT: usize = 32;
const REMOVED_BY_PUT: usize = 2;

#[derive(Clone, Debug)]
pub(super) struct MemberNames {
    pub(super) tree: Tree,
    /// Never empty, and no tree in it is.
    cuts: Option<Arc<Vec<Tree>>>,
}

impl MemberNames {
    pub(super) fn new(seed: u64) -> MemberNames {
        MemberNames { tree: Tree::new(CollectionKind::SortedSet, TreeOrder::Hashed(seed)), cuts: None }
    }

    #[inline]
    pub(super) fn has_stale(&self) -> bool {
        self.cuts.is_some()
    }

    /// Whether an element of [`MemberNames::tree`] is a member.
    #[inline]
    pub(super) fn counts(&self, ranked: &Tree, element: Element<'_>) -> bool {
        !self.has_stale() || ranked.get(element).is_some()
    }

    #[inline]
    pub(super) fn put(
        &mut self,
        ranked: &mut Tree,
        element: Element<'_>,
        old: &mut dyn FnMut(Element<'_>),
        ready: &mut ReadyMemory,
    ) -> PutOutcome {
        let mut was_member = false;
        if self.tree.put(element, &mut |replaced| was_member = ranked.remove(replaced, old), ready) == PutOutcome::Same
            && self.counts(ranked, element)
        {
            return PutOutcome::Same;
        }
        ranked.put(element, old, ready);
        if self.has_stale() {
            self.remove_stale(ranked, REMOVED_BY_PUT);
        }
        if was_member { PutOutcome::Replaced } else { PutOutcome::Added }
    }

    pub(super) fn remove(&mut self, ranked: &mut Tree, name: &[u8], old: &mut dyn FnMut(Element<'_>)) -> bool {
        let mut was_member = false;
        self.tree.remove(Element::plain(name), &mut |element| was_member = ranked.remove(element, old));
        was_member
    }

    /// Call it before these ranks are cut out of `ranked`.
    pub(super) fn before_cut(&mut self, ranked: &Tree, ranks: Range<usize>) {
        if ranks.len() <= SHORT_CUT {
            return Elements::of_tree(ranked, ranks).for_each(|member| _ = self.tree.remove(member, &mut |_| {}));
        }
        // `ranked` still has all nodes that the part loses, so none is freed here.
        let mut part = ranked.clone();
        for outside in [ranks.end..ranked.len(), 0..ranks.start].into_iter().filter(|ranks| !ranks.is_empty()) {
            part.cut(outside, &mut DroppedNodes::default());
        }
        Arc::make_mut(self.cuts.get_or_insert_default()).push(part);
    }

    /// Goes through at most so many members that were cut.
    #[cold]
    pub(super) fn remove_stale(&mut self, ranked: &Tree, most: usize) {
        let Some(cuts) = self.cuts.as_mut().map(Arc::make_mut) else { return };
        let part = cuts.last_mut().expect("it is never empty");
        let ranks = part.len().saturating_sub(most)..part.len();
        for member in Elements::of_tree(part, ranks.clone()) {
            // The name may have become a member again, with any score.
            if self.tree.get(member) == Some(member) && ranked.get(member).is_none() {
                self.tree.remove(member, &mut |_| {});
            }
        }
        match ranks.start {
            0 => _ = cuts.pop(),
            _ => part.cut(ranks, &mut DroppedNodes::default()),
        }
        if cuts.is_empty() {
            self.cuts = None;
        }
    }

    pub(super) fn into_trees(self) -> impl Iterator<Item = Tree> {
        self.cuts.and_then(Arc::into_inner).into_iter().flatten().chain([self.tree])
    }

    /// Checks the invariants in the file's head, as far as `CollectionView::invariants` does not.
    pub(super) fn invariants(&self, ranked: &Tree) {
        self.tree.invariants();
        let is_cut = |name| self.cuts.iter().flat_map(|cuts| cuts.iter()).any(|part| part.get(name).is_some());
        let names = || Elements::of_tree(&self.tree, 0..self.tree.len());
        assert_eq!(names().filter(|name| self.counts(ranked, *name)).count(), ranked.len(), "a name for each member");
        assert!(names().all(|name| self.counts(ranked, name) || is_cut(name)), "a stale name that nobody will remove");
    }
}
