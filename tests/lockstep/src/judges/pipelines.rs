//! Judges the transactions on lists: their strict serializability, and what a pipeline adds to that.
//!
//! | rule | demands | promised |
//! |---|---|---|
//! | `serializable` | one order of all transactions, which fits real time | always |
//! | `key-order` | no request sees less of a key than an earlier one of its pipeline has left | always |
//! | `order` | the one order also fits that of each pipeline | on ordered connections |
//! | `no-gaps` | no other request comes between plain commands that follow each other | on those with runs |
//! | `prefix` | no write has an effect after one of its pipeline that was lost | on ordered connections |

use std::collections::{BTreeMap, BTreeSet};

use gridkv_judge::lists::{ListAccess, ListOutcome, ListTransaction, ListViolation, check_lists, check_lists_in_order};

use super::Violation;
use crate::options::Demand;

#[derive(Debug)]
pub(crate) struct SentPipeline {
    /// What the manual promises for it, and what is demanded besides.
    pub(crate) rules: Vec<Demand>,
    pub(crate) requests: Vec<SentRequest>,
}

#[derive(Clone, Debug)]
pub(crate) struct SentRequest {
    pub(crate) transaction: ListTransaction,
    pub(crate) appends: bool,
    /// Whether it is one command, and no script.
    pub(crate) is_plain: bool,
    /// Whether it has failed by itself, or may have.
    pub(crate) may_fail: bool,
}

/// Plain commands that follow each other: the first one, and what they have found and left of each list.
struct PlainStretch {
    id: u64,
    lengths: BTreeMap<u64, (usize, usize)>,
}

impl PlainStretch {
    /// Whether some list shows that it has begun before the end of the other.
    fn begins_before_end_of(&self, other: &PlainStretch) -> bool {
        self.lengths.iter().any(|(key, (found, _))| other.lengths.get(key).is_some_and(|(_, left)| found < left))
    }
}

/// Stretches that meet are at most so far apart in the history.
const NEIGHBOURS: usize = 256;

pub(crate) fn judge(pipelines: &[SentPipeline], lists: &BTreeMap<u64, Vec<u64>>) -> Vec<Violation> {
    let history = Vec::from_iter(pipelines.iter().flat_map(|it| &it.requests).map(|it| it.transaction.clone()));
    if let Err(violation) = check_lists(&history, lists) {
        return vec![of_lists("serializable", &violation)];
    }
    let applied: BTreeSet<u64> = lists.values().flatten().copied().collect();
    let (mut found, mut pairs, mut stretches) = (Vec::new(), Vec::new(), Vec::new());
    for pipeline in pipelines {
        found.extend(judge_keys(pipeline));
        if pipeline.rules.contains(&Demand::Order) {
            let all = pipeline.requests.iter().map(|it| &it.transaction);
            let done = all.filter(|it| matches!(it.outcome, ListOutcome::Done(..)));
            pairs.extend(done.clone().zip(done.skip(1)).map(|(first, second)| (first.id, second.id)));
        }
        if pipeline.rules.contains(&Demand::NoGaps) {
            for requests in pipeline.requests.split(|it| !it.is_plain) {
                stretch_of(requests).map_or_else(|gap| found.push(gap), |stretch| stretches.extend(stretch));
            }
        }
        let mut writes = pipeline.requests.iter().filter(|it| it.appends).map(|it| (it.transaction.id, it.may_fail));
        if pipeline.rules.contains(&Demand::Prefix)
            && let Some((missing, _)) = writes.find(|(id, may_fail)| !applied.contains(id) && !may_fail)
            && let Some((later, _)) = writes.find(|(id, _)| applied.contains(id))
        {
            found.push(Violation::new("prefix", format!("{later} has an effect without {missing}"), [missing, later]));
        }
    }
    for (at, one) in stretches.iter().enumerate() {
        let overlaps = |other: &&PlainStretch| one.begins_before_end_of(other) && other.begins_before_end_of(one);
        found.extend(stretches[at + 1..].iter().take(NEIGHBOURS).find(overlaps).map(|other| {
            let text = format!("the plain commands from {} on are mixed with those from {} on", one.id, other.id);
            Violation::new("no-gaps", text, [one.id, other.id])
        }));
    }
    found.extend(check_lists_in_order(&history, lists, &pairs).err().map(|violation| of_lists("order", &violation)));
    found
}

fn accesses_of(request: &SentRequest) -> impl Iterator<Item = (u64, &ListAccess)> {
    let ListTransaction { id, outcome, .. } = &request.transaction;
    let accesses = if let ListOutcome::Done(_, accesses) = outcome { &accesses[..] } else { &[] };
    accesses.iter().map(|access| (*id, access))
}

fn judge_keys(pipeline: &SentPipeline) -> Option<Violation> {
    let mut latest = BTreeMap::new();
    for (id, access) in pipeline.requests.iter().flat_map(accesses_of) {
        let Some((earlier, before)) = latest.insert(access.key, (id, access)) else { continue };
        let left = before.len + usize::from(before.appends);
        if access.len < left {
            let text = format!("list {} had {left} ids after {earlier}, but {} before {id}", access.key, access.len);
            return Some(Violation::new("key-order", text, [earlier, id]));
        }
    }
    None
}

/// Fails if a list has grown between two of the commands.
fn stretch_of(requests: &[SentRequest]) -> Result<Option<PlainStretch>, Violation> {
    let Some(first) = requests.first().map(|it| it.transaction.id) else { return Ok(None) };
    let known = requests.iter().take_while(|it| !matches!(it.transaction.outcome, ListOutcome::Unknown(_)));
    let mut lengths = BTreeMap::new();
    for (id, access) in known.flat_map(accesses_of) {
        let (_, left) = lengths.entry(access.key).or_insert((access.len, access.len));
        if access.len > *left {
            let text = format!("list {} had {left} ids behind {first}, but {} before {id}", access.key, access.len);
            return Err(Violation::new("no-gaps", text, [first, id]));
        }
        *left = access.len + usize::from(access.appends);
    }
    Ok(Some(PlainStretch { id: first, lengths }))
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
    use super::*;

    fn request(id: u64, outcome: ListOutcome, appends: bool) -> SentRequest {
        SentRequest { transaction: ListTransaction { id, call: 0, outcome }, appends, is_plain: true, may_fail: false }
    }

    fn done(id: u64, key: u64, len: usize, appends: bool) -> SentRequest {
        request(id, ListOutcome::Done(9, vec![ListAccess { key, len, last: None, appends }]), appends)
    }

    /// Beside a pipeline that appends 1 to list 0, and then 2 to list 1.
    fn broken(other: [SentRequest; 2], third_list: &[u64], rules: &[Demand]) -> Vec<&'static str> {
        let pipelines = [[done(1, 0, 0, true), done(2, 1, 0, true)], other];
        let pipelines = pipelines.map(|it| SentPipeline { rules: rules.into(), requests: it.into() });
        let lists = [(0, vec![1]), (1, vec![2]), (2, third_list.to_vec())].into();
        judge(&pipelines, &lists).iter().map(|it| it.rule).collect()
    }

    #[test]
    fn reads_of_one_key_never_go_back() {
        assert_eq!(broken([done(3, 0, 1, false), done(4, 0, 0, false)], &[], &[]), ["key-order"]);
    }

    #[test]
    fn each_further_rule_holds_only_on_demand() {
        let failed = request(3, ListOutcome::Failed, true);
        for (demand, rule, pipeline, list) in [
            (Demand::Order, "order", [done(3, 1, 1, false), done(4, 0, 0, false)], &[][..]),
            (Demand::NoGaps, "no-gaps", [done(3, 0, 0, false), done(4, 0, 1, false)], &[]),
            (Demand::NoGaps, "no-gaps", [done(3, 0, 1, false), done(4, 1, 0, false)], &[]),
            (Demand::Prefix, "prefix", [failed, done(4, 2, 0, true)], &[4]),
        ] {
            assert!(broken(pipeline.clone(), list, &[]).is_empty());
            assert_eq!(broken(pipeline, list, &[demand]), [rule]);
        }
    }
}
