//! The clauses of a query: a tree while it is parsed, and then a list in which each clause follows its parts.

use crate::term::TermSieve;
use crate::{Vector, VectorQueryOptions};

/// What a clause demands of a document.
#[derive(Debug)]
pub(crate) enum ClauseKind {
    Nothing,
    Everything,
    /// One of these words or stems is in one of these text fields. They are scored together, as one word.
    Words(TermSieve, u128),
    /// It has one of these tags, which scores 1.
    Tags(TermSieve),
    /// It has one of these numbers, points or marks of a missing field, which scores nothing.
    Values(TermSieve),
    /// It is within the radius of the [`VectorClause`] with this number.
    Near(usize),
    All(WordProximity),
    Any,
    Not,
    /// Every document matches, but those that match its part score more.
    Optional,
}

/// How close the words of the parts of a clause must be. Parts without words do not count.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct WordProximity {
    /// The other words between them, together.
    pub(crate) slop: Option<usize>,
    pub(crate) is_ordered: Option<bool>,
}

impl WordProximity {
    pub(crate) fn is_demanded(self) -> bool {
        self.slop.is_some() || self.is_ordered == Some(true)
    }
}

/// A `KNN` or a `VECTOR_RANGE`.
#[derive(Debug)]
pub(crate) struct VectorClause {
    pub(crate) field: usize,
    pub(crate) vector: Vector,
    pub(crate) reach: VectorReach,
    pub(crate) options: VectorQueryOptions,
    /// The name under which the distance is returned.
    pub(crate) name: Option<Vec<u8>>,
}

/// Which documents a [`VectorClause`] wants.
#[derive(Clone, Copy, Debug)]
pub(crate) enum VectorReach {
    Nearest(usize),
    Within(f64),
}

/// A clause with its parts.
pub(super) struct ClauseTree {
    pub(super) kind: ClauseKind,
    pub(super) parts: Vec<ClauseTree>,
    pub(super) weight: f64,
    /// What `FT.EXPLAIN` shows for a clause without parts. It is empty for other commands.
    pub(super) label: String,
}

impl ClauseTree {
    pub(super) fn new(kind: ClauseKind, parts: Vec<ClauseTree>) -> ClauseTree {
        ClauseTree { kind, parts, weight: 1.0, label: String::new() }
    }

    /// All or any of these. `None` if there are none, as when each was a stop word.
    pub(super) fn joined(is_all: bool, mut parts: Vec<ClauseTree>) -> Option<ClauseTree> {
        if parts.len() <= 1 {
            return parts.pop();
        }
        let mut flat = Vec::with_capacity(parts.len());
        for part in parts {
            let is_alike = match part.kind {
                ClauseKind::All(proximity) => is_all && proximity == WordProximity::default(),
                ClauseKind::Any => !is_all,
                _ => false,
            };
            if is_alike && part.weight == 1.0 { flat.extend(part.parts) } else { flat.push(part) }
        }
        Some(ClauseTree::new(if is_all { ClauseKind::All(WordProximity::default()) } else { ClauseKind::Any }, flat))
    }

    /// Applies the `SLOP` and `INORDER` of the command, or of a clause above, where a clause has none of its own.
    pub(super) fn inherit(&mut self, default: WordProximity) {
        if let ClauseKind::All(own) = &mut self.kind {
            *own = WordProximity { slop: own.slop.or(default.slop), is_ordered: own.is_ordered.or(default.is_ordered) };
        }
        self.parts.iter_mut().for_each(|part| part.inherit(default));
    }
}

/// A clause in a [`QueryPlan`].
#[derive(Debug)]
pub(crate) struct QueryClause {
    pub(crate) kind: ClauseKind,
    pub(crate) parts: Vec<usize>,
    /// The clauses from this number up to its own are all that lie below it.
    pub(crate) first: usize,
    pub(super) weight: f64,
    pub(super) label: String,
    /// Whether a clause above it demands a proximity.
    pub(super) needs_places: bool,
    /// Whether it can add to a score: no negation lies above it.
    pub(crate) is_scored: bool,
    /// Whether a [`ClauseKind::Near`] is in it.
    pub(crate) has_vectors: bool,
}

/// A parsed query.
#[derive(Debug)]
pub(crate) struct QueryPlan {
    /// The last one is the whole query, but for its `KNN`.
    pub(crate) clauses: Vec<QueryClause>,
    /// A `KNN` is the last one.
    pub(crate) vectors: Vec<VectorClause>,
}

impl QueryPlan {
    pub(super) fn new(tree: ClauseTree, vectors: Vec<VectorClause>) -> QueryPlan {
        let mut plan = QueryPlan { clauses: Vec::new(), vectors };
        plan.push(tree, false, true);
        plan
    }

    /// The parser bounds the depth.
    fn push(&mut self, tree: ClauseTree, needs_places: bool, is_scored: bool) -> usize {
        let ClauseTree { kind, parts, weight, label } = tree;
        let first = self.clauses.len();
        let is_not = matches!(kind, ClauseKind::Not);
        let is_near = matches!(kind, ClauseKind::All(proximity) if proximity.is_demanded());
        let push = |part| self.push(part, (needs_places || is_near) && !is_not, is_scored && !is_not);
        let parts: Vec<usize> = parts.into_iter().map(push).collect();
        let has_vectors = matches!(kind, ClauseKind::Near(_)) || parts.iter().any(|at| self.clauses[*at].has_vectors);
        self.clauses.push(QueryClause { kind, parts, first, weight, label, needs_places, is_scored, has_vectors });
        self.clauses.len() - 1
    }

    pub(crate) fn root(&self) -> usize {
        self.clauses.len() - 1
    }

    /// The `KNN`, and its number of documents.
    pub(crate) fn nearest(&self) -> Option<(&VectorClause, usize)> {
        let last = self.vectors.last()?;
        if let VectorReach::Nearest(count) = last.reach { Some((last, count)) } else { None }
    }

    /// The number of the vector clause whose distance has this name.
    pub(crate) fn distance_named(&self, name: &[u8]) -> Option<usize> {
        self.vectors.iter().position(|clause| clause.name.as_deref() == Some(name))
    }

    /// The numbers of the clauses whose score depends on how many documents have their words.
    pub(crate) fn scored_words(&self) -> impl Iterator<Item = (usize, &TermSieve)> {
        self.clauses.iter().enumerate().filter_map(|(at, clause)| match &clause.kind {
            ClauseKind::Words(sieve, _) if clause.is_scored => Some((at, sieve)),
            _ => None,
        })
    }

    /// Whether all matching documents match the same scored clauses, and none of these has words.
    pub(crate) fn matches_alike(&self) -> bool {
        let differs =
            |kind: &ClauseKind| matches!(kind, ClauseKind::Words(..) | ClauseKind::Any | ClauseKind::Optional);
        !self.clauses.iter().any(|clause| clause.is_scored && differs(&clause.kind))
    }
}
