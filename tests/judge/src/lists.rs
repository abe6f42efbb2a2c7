//! Checks whether transactions over several keys are strictly serializable.
//!
//! Each key is a list, and a transaction only reads lists and appends its own id to them. So the final lists show the
//! order of all writes, and a read is a length. That gives the edges between transactions directly (Kingsbury and
//! Alvaro, "Elle", 2020), and the history is right if they form no cycle:
//!
//! | A before B, because | |
//! |---|---|
//! | B's id follows that of A in a list | write, write |
//! | B has seen a list that ends with A | write, read |
//! | B's id follows what A has seen | read, write |
//! | A was answered before B began | real time |
//!
//! Time and memory are linear in the history, apart from one sort.

use std::collections::BTreeMap;
use std::fmt;

/// What a transaction has found in one list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListAccess {
    /// The list.
    pub key: u64,
    /// Its length before the transaction.
    pub len: usize,
    /// The id at its end then, if the client has learned that.
    pub last: Option<u64>,
    /// Whether the transaction has appended to it.
    pub appends: bool,
}

/// What the client of a transaction was told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListOutcome {
    /// It has run, and was answered at that time.
    Done(u64, Vec<ListAccess>),
    /// Nothing was done.
    Failed,
    /// It has appended to so many lists, or to none.
    Unknown(usize),
}

/// One transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListTransaction {
    /// No other one has it.
    pub id: u64,
    /// When it began.
    pub call: u64,
    /// How it ended.
    pub outcome: ListOutcome,
}

/// Why no order of the transactions explains a history. The numbers are ids, and keys where they are named so.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the fields of each variant are as the enum says")]
pub enum ListViolation {
    /// A list has an id that no transaction has, or that of one which has failed.
    Unexpected { id: u64, key: u64 },
    /// A list has an id twice.
    AppliedTwice { id: u64, key: u64 },
    /// A transaction is in another number of lists than it has appended to.
    HalfApplied { id: u64, lists: usize, of: usize },
    /// An append is not where its transaction was told, or a read has seen what the final list lacks.
    Lost { id: u64, key: u64 },
    /// Each of these comes before the next, and the last before the first.
    Cycle(Vec<u64>),
}

impl fmt::Display for ListViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ListViolation::Unexpected { id, key } => write!(f, "list {key} has {id}, which has failed or never begun"),
            ListViolation::AppliedTwice { id, key } => write!(f, "list {key} has {id} twice"),
            ListViolation::HalfApplied { id, lists, of } => write!(f, "{id} is in {lists} lists, not in {of}"),
            ListViolation::Lost { id, key } => write!(f, "what {id} has seen or appended is not in list {key}"),
            ListViolation::Cycle(ids) => {
                write!(f, "each of {ids:?} comes before the next, and the last before the first")
            }
        }
    }
}

/// Checks transactions, given in any order, against the lists after the last of them. A list is empty at first.
///
/// # Errors
/// The first violation that is found.
pub fn check_lists(history: &[ListTransaction], lists: &BTreeMap<u64, Vec<u64>>) -> Result<(), ListViolation> {
    check_lists_after_loss(history, lists, |_| false)
}

/// The same, if a loss of data may have taken appends of some transactions, or what they have seen. The appends that
/// are left of those must still be in one order with all others.
///
/// # Errors
/// As [`check_lists`].
pub fn check_lists_after_loss(
    history: &[ListTransaction],
    lists: &BTreeMap<u64, Vec<u64>>,
    is_excused: impl Fn(u64) -> bool,
) -> Result<(), ListViolation> {
    check_with(history, lists, is_excused, &[])
}

/// As [`check_lists`], and the first id of each pair must also come before the second, as in an ordered pipeline.
///
/// # Errors
/// As [`check_lists`].
///
/// # Panics
/// If the history lacks an id of a pair.
pub fn check_lists_in_order(
    history: &[ListTransaction],
    lists: &BTreeMap<u64, Vec<u64>>,
    pairs: &[(u64, u64)],
) -> Result<(), ListViolation> {
    check_with(history, lists, |_| false, pairs)
}

fn check_with(
    history: &[ListTransaction],
    lists: &BTreeMap<u64, Vec<u64>>,
    is_excused: impl Fn(u64) -> bool,
    pairs: &[(u64, u64)],
) -> Result<(), ListViolation> {
    let places: BTreeMap<u64, usize> = history.iter().enumerate().map(|(at, it)| (it.id, at)).collect();
    let (mut edges, mut seen_in) = (Vec::new(), vec![(0, None); history.len()]);
    for (&key, list) in lists {
        for &id in list {
            let at = places.get(&id).filter(|at| history[**at].outcome != ListOutcome::Failed);
            let (count, last_key) = &mut seen_in[*at.ok_or(ListViolation::Unexpected { id, key })?];
            if last_key.replace(key) == Some(key) {
                return Err(ListViolation::AppliedTwice { id, key });
            }
            *count += 1;
        }
        edges.extend(list.windows(2).map(|pair| (places[&pair[0]], places[&pair[1]])));
    }
    for (at, (&ListTransaction { id, ref outcome, .. }, (count, _))) in history.iter().zip(seen_in).enumerate() {
        let of = match outcome {
            _ if is_excused(id) => continue,
            ListOutcome::Done(_, accesses) => {
                for &ListAccess { key, len, last, appends } in accesses {
                    let list = lists.get(&key).map_or(&[][..], Vec::as_slice);
                    let (before, next) =
                        (list.get(..len).ok_or(ListViolation::Lost { id, key })?.last(), list.get(len));
                    if last.is_some_and(|last| before != Some(&last)) || appends && next != Some(&id) {
                        return Err(ListViolation::Lost { id, key });
                    }
                    edges.extend(before.map(|before| (places[before], at)));
                    edges.extend(next.filter(|next| **next != id).map(|next| (at, places[next])));
                }
                accesses.iter().filter(|access| access.appends).count()
            }
            ListOutcome::Unknown(lists) if count > 0 => *lists,
            ListOutcome::Unknown(_) | ListOutcome::Failed => 0,
        };
        if count != of {
            return Err(ListViolation::HalfApplied { id, lists: count, of });
        }
    }
    edges.extend(pairs.iter().map(|(first, second)| (places[first], places[second])));
    let nodes = add_real_time(history, &mut edges);
    let ids = |cycle: Vec<usize>| cycle.into_iter().filter_map(|at| Some(history.get(at)?.id)).collect();
    cycle_in(nodes, edges).map_or(Ok(()), |cycle| Err(ListViolation::Cycle(ids(cycle))))
}

/// Adds a node for each answer, in a chain, so that few edges stand for all pairs. Returns the number of all nodes.
fn add_real_time(history: &[ListTransaction], edges: &mut Vec<(usize, usize)>) -> usize {
    let end_of = |(at, it): (usize, &ListTransaction)| {
        if let ListOutcome::Done(end, _) = it.outcome { Some((end, at)) } else { None }
    };
    let (mut ends, first) = (history.iter().enumerate().filter_map(end_of).collect::<Vec<_>>(), history.len());
    ends.sort_unstable();
    edges.extend(ends.iter().enumerate().map(|(nth, (_, at))| (*at, first + nth)));
    edges.extend((1..ends.len()).map(|nth| (first + nth - 1, first + nth)));
    for (at, transaction) in history.iter().enumerate() {
        let answered = ends.partition_point(|(end, _)| *end < transaction.call);
        edges.extend(answered.checked_sub(1).map(|last| (first + last, at)));
    }
    first + ends.len()
}

/// Removes the nodes without a predecessor until none is left. Each of the others then has one among them.
fn cycle_in(nodes: usize, mut edges: Vec<(usize, usize)>) -> Option<Vec<usize>> {
    edges.sort_unstable();
    let mut waits = vec![0; nodes];
    edges.iter().for_each(|(_, to)| waits[*to] += 1);
    let mut free: Vec<usize> = (0..nodes).filter(|node| waits[*node] == 0).collect();
    while let Some(node) = free.pop() {
        for &(_, to) in edges[edges.partition_point(|edge| edge.0 < node)..].iter().take_while(|edge| edge.0 == node) {
            waits[to] -= 1;
            free.extend((waits[to] == 0).then_some(to));
        }
    }
    let before: BTreeMap<usize, usize> =
        edges.iter().filter(|(from, _)| waits[*from] > 0).map(|&(from, to)| (to, from)).collect();
    let (mut path, mut places) = (Vec::new(), BTreeMap::new());
    let mut node = *before.keys().next()?;
    while *places.entry(node).or_insert(path.len()) == path.len() {
        path.push(node);
        node = before[&node];
    }
    Some(path.drain(places[&node]..).rev().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its accesses are a key, the length that it has seen, and whether it appends.
    fn done(id: u64, (call, end): (u64, u64), accesses: &[(u64, usize, bool)]) -> ListTransaction {
        let accesses = accesses.iter().map(|&(key, len, appends)| ListAccess { key, len, last: None, appends });
        ListTransaction { id, call, outcome: ListOutcome::Done(end, accesses.collect()) }
    }

    fn check(history: &[ListTransaction], lists: [&[u64]; 2]) -> Result<(), ListViolation> {
        check_lists(history, &(0..).zip(lists.map(<[u64]>::to_vec)).collect())
    }

    fn cycle(history: &[ListTransaction], lists: [&[u64]; 2]) -> Vec<u64> {
        let Err(ListViolation::Cycle(mut ids)) = check(history, lists) else { return Vec::new() };
        ids.sort_unstable();
        ids
    }

    #[test]
    fn a_reader_sees_all_of_a_transaction_or_nothing() {
        let with_reader = |lens: [usize; 2]| {
            [
                done(1, (0, 9), &[(0, 0, true), (1, 0, true)]),
                done(2, (0, 9), &[(0, lens[0], false), (1, lens[1], false)]),
            ]
        };
        assert_eq!([[0, 0], [1, 1]].map(|lens| check(&with_reader(lens), [&[1], &[1]])), [Ok(()), Ok(())]);
        assert_eq!(cycle(&with_reader([1, 0]), [&[1], &[1]]), [1, 2]);
    }

    #[test]
    fn two_writers_have_one_order_in_all_lists_even_if_nobody_has_heard_of_them() {
        let unknown = [1, 2].map(|id| ListTransaction { id, call: 0, outcome: ListOutcome::Unknown(2) });
        assert_eq!(check(&unknown, [&[2], &[2]]), Ok(()));
        assert_eq!(cycle(&unknown, [&[1, 2], &[2, 1]]), [1, 2]);
        assert_eq!(check(&unknown, [&[1, 2], &[2]]), Err(ListViolation::HalfApplied { id: 1, lists: 1, of: 2 }));
    }

    #[test]
    fn a_loss_excuses_missing_appends_of_its_own_transactions_and_no_wrong_order() {
        let both = [1, 2].map(|id| done(id, (0, 9), &[(0, id as usize - 1, true), (1, id as usize - 1, true)]));
        let check = |lists: [&[u64]; 2], excused: &[u64]| {
            check_lists_after_loss(&both, &(0..).zip(lists.map(<[u64]>::to_vec)).collect(), |id| excused.contains(&id))
        };
        assert_eq!(check([&[1, 2], &[1]], &[2]), Ok(()));
        assert_eq!(check([&[1, 2], &[1]], &[1]), Err(ListViolation::Lost { id: 2, key: 1 }));
        assert!(matches!(check([&[1, 2], &[2, 1]], &[1, 2]), Err(ListViolation::Cycle(_))));
    }

    #[test]
    fn a_reader_of_ordered_writes_cannot_see_only_the_second() {
        let reader = done(3, (0, 9), &[(0, 0, false), (1, 1, false)]);
        let history = [done(1, (0, 9), &[(0, 0, true)]), done(2, (0, 9), &[(1, 0, true)]), reader];
        let check = |pair| check_lists_in_order(&history, &[(0, vec![1]), (1, vec![2])].into(), &[pair]);
        assert!(matches!([(2, 1), (1, 2)].map(check), [Ok(()), Err(ListViolation::Cycle(_))]));
    }

    #[test]
    fn write_skew_and_a_stale_read_are_cycles() {
        let skew = [done(1, (0, 9), &[(0, 0, false), (1, 0, true)]), done(2, (0, 9), &[(1, 0, false), (0, 0, true)])];
        assert_eq!(cycle(&skew, [&[2], &[1]]), [1, 2]);
        let read_at = |call| [done(1, (0, 5), &[(0, 0, true)]), done(2, (call, 9), &[(0, 0, false)])];
        assert_eq!((check(&read_at(5), [&[1], &[]]), cycle(&read_at(6), [&[1], &[]])), (Ok(()), vec![1, 2]));
    }

    #[test]
    fn lost_doubled_and_refused_appends_and_dirty_reads_are_named() {
        let (one, failed) =
            ([done(1, (0, 1), &[(0, 0, true)])], ListTransaction { id: 1, call: 0, outcome: ListOutcome::Failed });
        assert_eq!(check(&one, [&[], &[]]), Err(ListViolation::Lost { id: 1, key: 0 }));
        assert_eq!(check(&one, [&[1, 1], &[]]), Err(ListViolation::AppliedTwice { id: 1, key: 0 }));
        assert_eq!(check(&[failed], [&[], &[1]]), Err(ListViolation::Unexpected { id: 1, key: 1 }));
        let outcome = ListOutcome::Done(3, vec![ListAccess { key: 0, len: 1, last: Some(7), appends: false }]);
        let dirty = [one[0].clone(), ListTransaction { id: 2, call: 2, outcome }];
        assert_eq!(check(&dirty, [&[1], &[]]), Err(ListViolation::Lost { id: 2, key: 0 }));
    }
}
