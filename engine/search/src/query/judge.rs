//! Decides whether one document matches a clause, and scores it. It reads only the analysed document, so it serves
//! for those of an index and for one that has changed since.

use super::clause::{ClauseKind, WordProximity};
use super::request::SearchRequest;
use super::scorer::{IndexCounts, ScoreFormula};
use crate::allowance::WorkAllowance;
use crate::analysis::{AnalysedDocument, FIELD_BITS, field_of};
use crate::term::TermSieve;
use crate::{IndexDefinition, SearchError, sort_with_pauses};

/// The places of words that all clauses together may hold for one document.
const MOST_PLACES: usize = 4 << 20;

/// What a clause has found in the present document.
#[derive(Default)]
struct ClauseOutcome {
    /// `None` if the document does not match.
    score: Option<f64>,
    /// The places of its words, ascending, if somebody needs them.
    places: Vec<u32>,
}

/// Judges the documents of one request, one after the other.
pub(crate) struct DocumentJudge<'a> {
    request: &'a SearchRequest,
    definition: &'a IndexDefinition,
    /// For each clause; only those of words are read.
    rarities: Vec<f64>,
    average_length: f64,
    outcomes: Vec<ClauseOutcome>,
}

impl<'a> DocumentJudge<'a> {
    /// `counts` are those of the whole index if the request needs them, and else any.
    pub(crate) fn new(request: &'a SearchRequest, definition: &'a IndexDefinition, counts: &IndexCounts) -> Self {
        let clauses = &request.plan.clauses;
        let mut rarities = vec![0.0; clauses.len()];
        for ((at, _), with_words) in request.plan.scored_words().zip(&counts.with_words) {
            rarities[at] = request.formula.rarity(*with_words, counts.documents);
        }
        let outcomes = clauses.iter().map(|_| ClauseOutcome::default()).collect();
        DocumentJudge { request, definition, rarities, average_length: counts.average_length(), outcomes }
    }

    /// `distances` has an entry for each vector clause: the document's distance, if it is within reach.
    pub(crate) async fn matches(
        &mut self,
        clause: usize,
        document: &AnalysedDocument,
        distances: &[Option<f64>],
        work: &mut WorkAllowance<'_>,
    ) -> Result<bool, SearchError> {
        self.evaluate(clause, document, distances, false, work).await?;
        Ok(self.outcomes[clause].score.is_some())
    }

    /// The score for the whole query, or `None` if the document does not match.
    pub(crate) async fn score(
        &mut self,
        document: &AnalysedDocument,
        distances: &[Option<f64>],
        work: &mut WorkAllowance<'_>,
    ) -> Result<Option<f64>, SearchError> {
        let (request, root) = (self.request, self.request.plan.root());
        let minds_distance = request.formula.minds_distance();
        self.evaluate(root, document, distances, minds_distance, work).await?;
        let Some(sum) = self.outcomes[root].score else { return Ok(None) };
        let mut squares = 0.0;
        if minds_distance {
            for pair in self.places_of_parts(root).windows(2) {
                squares += f64::from(least_distance(pair[0], pair[1])).powi(2);
                work.spend(1 + (pair[0].len() + pair[1].len()) / 2).await?;
            }
        }
        work.spend(2 + request.payload.len() / 16).await?;
        Ok(Some(request.formula.of_document(sum, f64::sqrt(squares).floor().max(1.0), document, &request.payload)))
    }

    fn places_of_parts(&self, clause: usize) -> Vec<&[u32]> {
        let parts = self.request.plan.clauses[clause].parts.iter();
        parts.map(|part| &self.outcomes[*part].places[..]).filter(|places| !places.is_empty()).collect()
    }

    async fn evaluate(
        &mut self,
        top: usize,
        document: &AnalysedDocument,
        distances: &[Option<f64>],
        keeps_all_places: bool,
        work: &mut WorkAllowance<'_>,
    ) -> Result<(), SearchError> {
        let (request, mut held) = (self.request, 0);
        for at in request.plan.clauses[top].first..=top {
            let clause = &request.plan.clauses[at];
            let mut places = std::mem::take(&mut self.outcomes[at].places);
            places.clear();
            places.shrink_to(256);
            let mut kept = (at != top && (clause.needs_places || keeps_all_places)).then_some(&mut places);
            let mut scores = clause.parts.iter().map(|part| self.outcomes[*part].score);
            work.spend(3 + clause.parts.len()).await?;
            let score = match &clause.kind {
                ClauseKind::Nothing => None,
                ClauseKind::Everything => Some(1.0),
                ClauseKind::Words(sieve, fields) => {
                    let frequency = self.frequency(sieve, *fields, document, kept.take(), work).await?;
                    frequency.map(|own| request.formula.of_words(own, self.rarities[at], document, self.average_length))
                }
                ClauseKind::Tags(sieve) => next_term(sieve, document, None, work).await?.map(|_| 1.0),
                ClauseKind::Values(sieve) => next_term(sieve, document, None, work).await?.map(|_| 0.0),
                ClauseKind::Near(vector) => distances[*vector].map(|_| 0.0),
                ClauseKind::All(proximity) => match scores.sum::<Option<f64>>() {
                    Some(_)
                        if proximity.is_demanded()
                            && !are_close(&self.places_of_parts(at), *proximity, work).await? =>
                    {
                        None
                    }
                    sum => sum,
                },
                ClauseKind::Any if request.formula == ScoreFormula::DisMax => scores.flatten().reduce(f64::max),
                ClauseKind::Any => scores.flatten().reduce(|sum, score| sum + score),
                ClauseKind::Not => scores.all(|score| score.is_none()).then_some(0.0),
                ClauseKind::Optional => Some(scores.flatten().sum()),
            };
            if let Some(kept) = kept.filter(|_| score.is_some()) {
                for part in &clause.parts {
                    kept.extend_from_slice(&self.outcomes[*part].places);
                    work.spend(self.outcomes[*part].places.len() / 8).await?;
                }
            }
            held += places.len();
            if held > MOST_PLACES {
                return Err(SearchError::new("ERR the query compares too many positions of words in one document"));
            }
            if places.len() <= 4096 {
                places.sort_unstable();
                work.spend(places.len()).await?;
            } else {
                sort_with_pauses(&mut places, work.meter, u32::cmp).await;
            }
            self.outcomes[at] = ClauseOutcome { score: score.map(|score| score * clause.weight), places };
        }
        Ok(())
    }

    /// The sum of the weights of the occurrences of some words in some fields, if there are any.
    async fn frequency(
        &self,
        sieve: &TermSieve,
        fields: u128,
        document: &AnalysedDocument,
        mut kept: Option<&mut Vec<u32>>,
        work: &mut WorkAllowance<'_>,
    ) -> Result<Option<f64>, SearchError> {
        let (mut frequency, mut last) = (None, None);
        while let Some(at) = next_term(sieve, document, last, work).await? {
            last = Some(at);
            for chunk in document.places(at).chunks(4096) {
                for place in chunk.iter().filter(|place| fields >> field_of(**place) & 1 == 1) {
                    *frequency.get_or_insert(0.0) += self.definition.text_weights[field_of(*place)];
                    if let Some(kept) = &mut kept {
                        kept.push(*place);
                    }
                }
                work.spend(chunk.len() / 2).await?;
            }
        }
        Ok(frequency)
    }
}

/// The number of the next term of a document that the sieve has.
async fn next_term(
    sieve: &TermSieve,
    document: &AnalysedDocument,
    last: Option<usize>,
    work: &mut WorkAllowance<'_>,
) -> Result<Option<usize>, SearchError> {
    let Some((start, end)) = sieve.hull() else { return Ok(None) };
    work.spend(4 + start.len() / 16).await?;
    for at in last.map_or_else(|| document.terms_below(start), |last| last + 1)..document.term_count() {
        let term = document.term(at);
        if term >= end {
            break;
        }
        work.spend(sieve.units(term)).await?;
        if sieve.spans(term) && sieve.passes(term) {
            return Ok(Some(at));
        }
    }
    Ok(None)
}

/// Whether one place of each list can be chosen so that the proximity holds. No list is empty.
async fn are_close(
    lists: &[&[u32]],
    proximity: WordProximity,
    work: &mut WorkAllowance<'_>,
) -> Result<bool, SearchError> {
    if lists.len() < 2 {
        return Ok(true);
    }
    let widest = proximity.slop.map_or(usize::MAX, |slop| slop.saturating_add(lists.len() - 1));
    let mut lists = lists.to_vec();
    let head = |list: &[u32]| list[0] >> FIELD_BITS;
    loop {
        work.spend(lists.len()).await?;
        if proximity.is_ordered == Some(true) {
            for at in 1..lists.len() {
                let before = head(lists[at - 1]);
                lists[at] = &lists[at][lists[at].partition_point(|place| place >> FIELD_BITS <= before)..];
                if lists[at].is_empty() {
                    return Ok(false);
                }
            }
        }
        // No choice with the first of these places is narrower than this one.
        let last = lists.iter().map(|list| head(list)).max().unwrap_or_default();
        let first = lists.iter_mut().min_by_key(|list| head(list)).expect("there are lists");
        if (last - head(first)) as usize <= widest {
            return Ok(true);
        }
        *first = &first[1..];
        if first.is_empty() {
            return Ok(false);
        }
    }
}

/// The least distance between a position of one list and one of the other.
fn least_distance(mut one: &[u32], mut other: &[u32]) -> u32 {
    let mut least = u32::MAX;
    while let (Some(own), Some(others)) = (one.first(), other.first()) {
        least = least.min((own >> FIELD_BITS).abs_diff(others >> FIELD_BITS));
        if own < others { one = &one[1..] } else { other = &other[1..] }
    }
    least
}
