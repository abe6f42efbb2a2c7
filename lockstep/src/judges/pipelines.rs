//! Judges the transactions on lists: their strict serializability, and what a pipeline adds to that.
//!
//! | rule | demands | promised |
//! |---|---|---|
//! | `serializable` | one order of all transactions, which fits real time | always |
//! | `key-order` | no request sees less of a key than an earlier one of its pipeline has left | always |
//! | `order` | the one order also fits that of each pipeline | on ordered connections |
//! | `no-gaps` | each request sees a key exactly as its pipeline has left it | no |
//! | `prefix` | no write has an effect after one of its pipeline that has none | no |

use std::collections::{BTreeMap, BTreeSet};

use gridkv_judge::lists::{ListOutcome, ListTransaction, ListViolation, check_lists, check_lists_in_order};

use super::Violation;
use crate::options::Demand;

#[derive(Debug)]
pub(crate) struct SentPipeline {
    pub(crate) is_ordered: bool,
    /// Whether its reads of one key must keep their order among each other. The last release does not promise that.
    pub(crate) orders_reads: bool,
    /// Each with whether it appends.
    pub(crate) transactions: Vec<(ListTransaction, bool)>,
}

pub(crate) fn judge(pipelines: &[SentPipeline], lists: &BTreeMap<u64, Vec<u64>>, demands: &[Demand]) -> Vec<Violation> {
    let history = Vec::from_iter(pipelines.iter().flat_map(|it| &it.transactions).map(|(it, _)| it.clone()));
    if let Err(violation) = check_lists(&history, lists) {
        return vec![of_lists("serializable", &violation)];
    }
    let applied: BTreeSet<u64> = lists.values().flatten().copied().collect();
    let (mut found, mut pairs) = (Vec::new(), Vec::new());
    for pipeline in pipelines {
        found.extend(judge_keys(pipeline, demands.contains(&Demand::NoGaps)));
        if pipeline.is_ordered || demands.contains(&Demand::Order) {
            let done = pipeline.transactions.iter().filter(|(it, _)| matches!(it.outcome, ListOutcome::Done(..)));
            pairs.extend(done.clone().zip(done.skip(1)).map(|((first, _), (second, _))| (first.id, second.id)));
        }
        let mut writes = pipeline.transactions.iter().filter(|(_, appends)| *appends).map(|(it, _)| it.id);
        if demands.contains(&Demand::Prefix)
            && let Some(missing) = writes.find(|id| !applied.contains(id))
            && let Some(later) = writes.find(|id| applied.contains(id))
        {
            found.push(Violation::new("prefix", format!("{later} has an effect without {missing}"), [missing, later]));
        }
    }
    found.extend(check_lists_in_order(&history, lists, &pairs).err().map(|violation| of_lists("order", &violation)));
    found
}

fn judge_keys(pipeline: &SentPipeline, forbids_gaps: bool) -> Option<Violation> {
    let mut latest = BTreeMap::new();
    let is_whole = pipeline.transactions.iter().all(|(it, _)| matches!(it.outcome, ListOutcome::Done(..)));
    for (ListTransaction { id, outcome, .. }, _) in &pipeline.transactions {
        let ListOutcome::Done(_, accesses) = outcome else { continue };
        for access in accesses {
            let Some((earlier, before)) = latest.insert(access.key, (*id, access)) else { continue };
            let left = before.len + usize::from(before.appends);
            let rule = match access.len {
                len if len < left && (pipeline.orders_reads || before.appends || access.appends) => "key-order",
                len if len > left && forbids_gaps && is_whole => "no-gaps",
                _ => continue,
            };
            let text = format!("list {} had {left} ids after {earlier}, but {} before {id}", access.key, access.len);
            return Some(Violation::new(rule, text, [earlier, *id]));
        }
    }
    None
}

fn of_lists(rule: &'static str, violation: &ListViolation) -> Violation {
    use ListViolation::{AppliedTwice, Cycle, HalfApplied, Lost, Unexpected};
    let requests = match violation {
        Unexpected { id, .. } | AppliedTwice { id, .. } | HalfApplied { id, .. } | Lost { id, .. } => vec![*id],
        Cycle(ids) => ids.clone(),
        _ => Vec::new(),
    };
    Violation::new(rule, violation, requests)
}

#[cfg(test)]
mod tests {
    use gridkv_judge::lists::ListAccess;

    use super::*;

    fn done(id: u64, key: u64, len: usize, appends: bool) -> (ListTransaction, bool) {
        let outcome = ListOutcome::Done(9, vec![ListAccess { key, len, last: None, appends }]);
        (ListTransaction { id, call: 0, outcome }, appends)
    }

    /// Beside a pipeline that appends 1 to list 0, and then 2 to list 1.
    fn broken(other: [(ListTransaction, bool); 2], third_list: &[u64], demands: &[Demand]) -> Vec<&'static str> {
        let pipelines = [[done(1, 0, 0, true), done(2, 1, 0, true)], other];
        let pipelines =
            pipelines.map(|it| SentPipeline { is_ordered: false, orders_reads: true, transactions: it.into() });
        let lists = [(0, vec![1]), (1, vec![2]), (2, third_list.to_vec())].into();
        judge(&pipelines, &lists, demands).iter().map(|it| it.rule).collect()
    }

    #[test]
    fn reads_of_one_key_never_go_back() {
        assert_eq!(broken([done(3, 0, 1, false), done(4, 0, 0, false)], &[], &[]), ["key-order"]);
    }

    #[test]
    fn each_further_rule_holds_only_on_demand() {
        let failed = (ListTransaction { id: 3, call: 0, outcome: ListOutcome::Failed }, true);
        for (demand, rule, pipeline, list) in [
            (Demand::Order, "order", [done(3, 1, 1, false), done(4, 0, 0, false)], &[][..]),
            (Demand::NoGaps, "no-gaps", [done(3, 0, 0, false), done(4, 0, 1, false)], &[]),
            (Demand::Prefix, "prefix", [failed, done(4, 2, 0, true)], &[4]),
        ] {
            assert!(broken(pipeline.clone(), list, &[]).is_empty());
            assert_eq!(broken(pipeline, list, &[demand]), [rule]);
        }
    }
}
