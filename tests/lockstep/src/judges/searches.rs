//! Judges the reply of a query by the states that each document may have had while the query ran.
//!
//! Each key is judged alone, because a query need not show one moment across shards. Not here: which states those are
//! (`documents`), and which errors a query may get (`excuses`).

use std::collections::{BTreeMap, BTreeSet};

use super::documents::{DocumentFields, DocumentHistory, DocumentKey};
use super::{Attempt, Violation};

/// What a query asks for. A document must meet all conditions.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct QueryConditions {
    pub(crate) is_json: bool,
    pub(crate) tag: Option<u64>,
    pub(crate) other_than_tag: Option<u64>,
    pub(crate) least_number: Option<u64>,
}

impl QueryConditions {
    fn match_document(&self, key: DocumentKey, fields: &DocumentFields) -> bool {
        key.is_covered
            && key.is_json == self.is_json
            && self.tag.is_none_or(|tag| fields.tag == Some(tag))
            && self.other_than_tag.is_none_or(|tag| fields.tag != Some(tag))
            && self.least_number <= fields.number
    }
}

/// The fields of its hits that a reply has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub(crate) enum ShownFields {
    None,
    Tag,
    TagAndNumber,
    All,
}

impl ShownFields {
    fn of(self, fields: &DocumentFields) -> DocumentFields {
        DocumentFields {
            tag: fields.tag.filter(|_| self >= ShownFields::Tag),
            number: fields.number.filter(|_| self >= ShownFields::TagAndNumber),
            padding: fields.padding.filter(|_| self == ShownFields::All),
        }
    }
}

/// A query that has got a reply.
#[derive(Clone, Debug)]
pub(crate) struct AnsweredQuery {
    pub(crate) attempt: Attempt,
    pub(crate) conditions: QueryConditions,
    pub(crate) shown: ShownFields,
    /// The query asks only for so many hits, with the lowest numbers.
    pub(crate) limit: Option<usize>,
    pub(crate) total: usize,
    pub(crate) hits: Vec<(DocumentKey, DocumentFields)>,
}

impl AnsweredQuery {
    pub(crate) fn judge(&self, history: &DocumentHistory) -> Result<(), Violation> {
        let (id, time) = (self.attempt.id, self.attempt.sent..self.attempt.ended);
        let blame = |rule, key, text: String| {
            let writes = BTreeSet::from_iter(history.writes(key, time.clone()));
            Err(Violation::new(rule, text, writes.into_iter().chain([id])))
        };
        let mut hits = BTreeMap::new();
        for &(key, shown) in &self.hits {
            if hits.insert(key, shown).is_some() {
                return blame("double-hit", key, format!("{id} has found {key} twice"));
            }
            let states = history.states(key, time.clone());
            let fits = |it: &DocumentFields| self.conditions.match_document(key, it) && self.shown.of(it) == shown;
            if !states.iter().flatten().any(fits) {
                return blame(
                    "extra-hit",
                    key,
                    format!("{id} has found {key} as {shown:?}, which was one of {states:?}"),
                );
            }
        }

        // A full page may leave out the documents that can sort behind it.
        let is_full = self.limit.is_some_and(|limit| hits.len() >= limit);
        let last = hits.values().filter_map(|shown| shown.number).max();
        let (mut least, mut most) = (0, 0);
        for key in history.keys() {
            let states = history.states(key, time.clone());
            let matches = |state: &Option<_>| state.is_some_and(|it| self.conditions.match_document(key, &it));
            let is_certain = states.iter().all(matches);
            if is_certain
                && !hits.contains_key(&key)
                && (!is_full || states.iter().flatten().all(|it| it.number < last))
            {
                return blame("missed-hit", key, format!("{id} has missed {key}, which was one of {states:?}"));
            }
            (least, most) = (least + usize::from(is_certain), most + usize::from(states.iter().any(matches)));
        }
        let (total, count) = (self.total, hits.len());
        if !(least..=most).contains(&total) || count != total.min(self.limit.unwrap_or(total)) {
            let text = format!("{id} has counted {total} hits and returned {count}, where {least} to {most} match");
            return Err(Violation::new("hit-count", text, [id]));
        }
        Ok(())
    }
}

/// The read of one key in a scan.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadAtRest {
    pub(crate) attempt: Attempt,
    pub(crate) fields: Option<DocumentFields>,
}

/// Judges queries that have run between two scans, after all writes. A key that differs between the scans was evicted,
/// and may be in either state.
pub(crate) fn judge_at_rest(
    mut history: DocumentHistory,
    scans: &BTreeMap<DocumentKey, [ReadAtRest; 2]>,
    queries: &[AnsweredQuery],
) -> Result<(), Violation> {
    for (&key, ReadAtRest { attempt, fields }) in scans.iter().flat_map(|(key, its)| its.map(|it| (key, it))) {
        let time = attempt.sent..attempt.ended;
        let states = history.states(key, time.clone());
        if !states.contains(&fields) {
            let text = format!("a read has found {key} as {fields:?}, and the writes leave one of {states:?}");
            return Err(Violation::new("model", text, history.writes(key, time).chain([attempt.id])));
        }
    }
    scans.iter().for_each(|(key, reads)| history.settle(*key, &reads.map(|read| (read.attempt.id, read.fields))));
    queries.iter().try_for_each(|it| it.judge(&history)).map_err(|it| Violation { rule: "unlike-scan", ..it })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::judges::Fate::{Done, Refused, Unknown};
    use crate::judges::documents::DocumentEdit::{Delete, ExpireAt};
    use crate::judges::documents::DocumentWrite;
    use crate::judges::documents::tests::{A, B, fields, history, set, write};
    use crate::model::time::SECOND;

    /// A query for the tag 1 in the second 5. Each hit has a tag and a number.
    fn query(hits: &[(DocumentKey, u64, u64)]) -> AnsweredQuery {
        AnsweredQuery {
            attempt: Attempt::example(5, Done),
            conditions: QueryConditions { tag: Some(1), ..QueryConditions::default() },
            shown: ShownFields::TagAndNumber,
            limit: None,
            total: hits.len(),
            hits: hits.iter().map(|&(key, tag, number)| (key, fields(tag, number))).collect(),
        }
    }

    /// Before these writes, `A` has got the tag 1 and the number 10.
    fn broken(writes: &[DocumentWrite], query: AnsweredQuery) -> Option<&'static str> {
        query.judge(&history(&[&[write(1, Done, &[(A, set(1, 10))])], writes].concat())).err().map(|it| it.rule)
    }

    #[test]
    fn a_hit_has_a_state_from_the_time_of_its_query() {
        let verdicts =
            |id, fate| [10, 20].map(|number| broken(&[write(id, fate, &[(A, set(1, 20))])], query(&[(A, 1, number)])));
        assert_eq!(verdicts(3, Done), [Some("extra-hit"), None]);
        assert_eq!(verdicts(5, Done), [None, None]);
        assert_eq!(verdicts(7, Done), [None, Some("extra-hit")]);
        assert_eq!(verdicts(3, Unknown), [None, None]);
        assert_eq!(verdicts(5, Refused), [None, Some("extra-hit")]);
    }

    #[test]
    fn a_hit_matches_in_the_state_that_is_returned_and_mixes_no_states() {
        let writes = [write(5, Done, &[(A, set(2, 20))])];
        assert_eq!(broken(&writes, query(&[(A, 1, 10)])), None);
        assert_eq!(broken(&writes, query(&[(A, 2, 20)])), Some("extra-hit"));
        assert_eq!(broken(&writes, query(&[(A, 1, 20)])), Some("extra-hit"));
    }

    #[test]
    fn a_key_that_is_gone_or_belongs_to_no_such_index_is_no_hit() {
        for edit in [Delete, ExpireAt(4 * SECOND)] {
            let keys_only =
                AnsweredQuery { shown: ShownFields::None, hits: vec![(A, Default::default())], ..query(&[]) };
            assert_eq!(broken(&[write(2, Done, &[(A, edit)])], keys_only), Some("extra-hit"));
        }
        assert_eq!(broken(&[], query(&[(A, 1, 10), (B, 1, 10)])), Some("extra-hit"));
        for key in [DocumentKey { is_json: true, ..B }, DocumentKey { is_covered: false, ..B }] {
            let writes = [write(2, Done, &[(key, set(1, 20))])];
            assert_eq!(broken(&writes, query(&[(A, 1, 10)])), None);
            assert_eq!(broken(&writes, query(&[(A, 1, 10), (key, 1, 20)])), Some("extra-hit"));
        }
    }

    #[test]
    fn a_document_that_matches_all_the_time_is_found_once() {
        assert_eq!(broken(&[], query(&[])), Some("missed-hit"));
        assert_eq!(broken(&[], query(&[(A, 1, 10), (A, 1, 10)])), Some("double-hit"));
        assert_eq!(broken(&[write(5, Done, &[(A, Delete), (A, set(1, 20))])], query(&[])), Some("missed-hit"));
        assert_eq!(broken(&[write(5, Refused, &[(A, Delete)])], query(&[])), Some("missed-hit"));
        assert_eq!(broken(&[write(5, Done, &[(A, set(2, 20))])], query(&[])), None);
        assert_eq!(broken(&[write(2, Unknown, &[(A, Delete)])], query(&[])), None);
    }

    #[test]
    fn a_page_has_the_lowest_numbers_and_the_total_counts_all() {
        let page = |limit, total, hits: &[_]| {
            broken(&[write(2, Done, &[(B, set(1, 20))])], AnsweredQuery { limit, total, ..query(hits) })
        };
        assert_eq!(page(Some(1), 2, &[(A, 1, 10)]), None);
        assert_eq!(page(Some(1), 2, &[(B, 1, 20)]), Some("missed-hit"));
        assert_eq!(page(Some(2), 2, &[(A, 1, 10)]), Some("missed-hit"));
        assert_eq!(page(Some(1), 2, &[(A, 1, 10), (B, 1, 20)]), Some("hit-count"));
        assert_eq!([1, 2, 3].map(|total| page(Some(0), total, &[])), [Some("hit-count"), None, Some("hit-count")]);
    }

    #[test]
    fn at_rest_a_query_equals_the_scan_even_where_the_writes_leave_a_doubt() {
        let history = history(&[write(1, Unknown, &[(A, set(1, 10))])]);
        let verdict = |found: Option<DocumentFields>, hits: &[_]| {
            let scans = [4, 6].map(|id| ReadAtRest { attempt: Attempt::example(id, Done), fields: found });
            judge_at_rest(history.clone(), &[(A, scans)].into(), &[query(hits)]).err().map(|it| it.rule)
        };
        assert_eq!([verdict(None, &[]), verdict(Some(fields(1, 10)), &[(A, 1, 10)])], [None, None]);
        assert_eq!([verdict(None, &[(A, 1, 10)]), verdict(Some(fields(1, 10)), &[])], [Some("unlike-scan"); 2]);
        assert_eq!(verdict(Some(fields(1, 20)), &[(A, 1, 20)]), Some("model"));
    }
}
