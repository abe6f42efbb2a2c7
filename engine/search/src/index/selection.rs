//! Finds the exact set of documents that match a query, among the shards of a mask.
//!
//! An intersection begins with its rarest part. Each other part then either reads the dictionary, or judges the
//! remaining candidates one by one, whichever is less work. So the cost follows the rarest part, not the index.

use std::sync::Arc;

use roaring::RoaringBitmap;

use super::table::ShardDocuments;
use super::{CoreIndex, LOOKUP_UNITS};
use crate::allowance::WorkAllowance;
use crate::query::{ClauseKind, DocumentJudge, IndexCounts, SearchRequest, VectorReach};
use crate::term::TermSieve;
use crate::{SearchError, ShardMask, VectorHit, sort_with_pauses};

/// So few candidates are judged, whatever the clause is.
const FEW_CANDIDATES: u64 = 16;
/// To judge a document costs about as much as to read so many terms of the dictionary.
const TERMS_PER_JUDGEMENT: usize = 8;

/// One request at work on one core.
pub(super) struct HitSelection<'a> {
    pub(super) index: &'a CoreIndex,
    pub(super) request: &'a SearchRequest,
    mask: &'a ShardMask,
    /// The shards of the index that are not in the mask.
    hidden: Vec<&'a ShardDocuments>,
    pub(super) judge: DocumentJudge<'a>,
    /// For each vector clause, the documents that it has found, by ascending number.
    pub(super) reached: Vec<Vec<VectorHit>>,
    pub(super) work: WorkAllowance<'a>,
}

/// The work of an operation on a bitmap.
fn units_of(bitmap: &RoaringBitmap) -> usize {
    4 + bitmap.len() as usize / 16
}

impl<'a> HitSelection<'a> {
    pub(super) async fn new(
        index: &'a CoreIndex,
        request: &'a SearchRequest,
        counts: &IndexCounts,
        mask: &'a ShardMask,
        mut work: WorkAllowance<'a>,
    ) -> Result<HitSelection<'a>, SearchError> {
        let shards = index.table.shards();
        let hidden = shards.iter().filter(|(shard, _)| !mask.contains(**shard)).map(|(_, own)| own).collect();
        work.spend(shards.len()).await?;
        let (judge, reached) =
            (DocumentJudge::new(request, &index.definition, counts), vec![Vec::new(); request.plan.vectors.len()]);
        Ok(HitSelection { index, request, mask, hidden, judge, reached, work })
    }

    /// The counts of the shards in the mask.
    pub(super) async fn counts(&mut self) -> Result<IndexCounts, SearchError> {
        let mut counts = IndexCounts::default();
        for (_, shard) in self.index.table.shards().iter().filter(|(shard, _)| self.mask.contains(**shard)) {
            counts.documents += shard.count;
            counts.length += shard.length;
        }
        for (_, sieve) in self.request.plan.scored_words() {
            let documents = self.gather(sieve, None, usize::MAX).await?.unwrap_or_default();
            counts.with_words.push(self.visible(documents).await?.len());
        }
        Ok(counts)
    }

    /// Whether every document of the index is a hit, so that a `KNN` needs no filter.
    pub(super) fn is_everything(&self) -> bool {
        let plan = &self.request.plan;
        self.hidden.is_empty()
            && self.request.keys.is_none()
            && matches!(plan.clauses[plan.root()].kind, ClauseKind::Everything)
    }

    /// The documents that match the query, before a `KNN` chooses among them.
    pub(super) async fn hits(&mut self) -> Result<RoaringBitmap, SearchError> {
        let (plan, mut hits) = (&self.request.plan, None);
        for key in self.request.keys.iter().flatten() {
            let numbers =
                self.index.table.numbers_of(key).filter(|number| self.index.table.indexed().contains(*number));
            hits.get_or_insert_with(RoaringBitmap::new).extend(numbers);
            self.work.spend(LOOKUP_UNITS + key.len() / 16).await?;
        }
        let mut hits = self.request.keys.as_ref().map(|_| hits.unwrap_or_default());
        let root = &plan.clauses[plan.root()];
        if root.has_vectors {
            // Distances are dear, so the parts without vectors narrow the candidates first.
            if matches!(root.kind, ClauseKind::All(_)) {
                let plain: Vec<usize> =
                    root.parts.iter().copied().filter(|at| !plan.clauses[*at].has_vectors).collect();
                hits = self.intersect(&plain, hits).await?;
            }
            if hits.is_some() || !self.hidden.is_empty() {
                let candidates = self.or_all(hits).await?;
                hits = Some(self.visible(candidates).await?);
            }
            self.find_ranges(hits.as_ref()).await?;
        }
        let hits = self.select(plan.root(), hits.as_ref()).await?;
        self.visible(hits).await
    }

    async fn find_ranges(&mut self, candidates: Option<&RoaringBitmap>) -> Result<(), SearchError> {
        for (number, clause) in self.request.plan.vectors.iter().enumerate() {
            if let VectorReach::Within(radius) = clause.reach {
                let index = &self.index.vectors[&clause.field];
                let found = index.within(&clause.vector, radius, candidates, &clause.options, self.work.meter).await;
                self.note_reached(number, found).await?;
            }
        }
        Ok(())
    }

    /// Notes what a vector clause has found.
    pub(super) async fn note_reached(&mut self, clause: usize, mut found: Vec<VectorHit>) -> Result<(), SearchError> {
        sort_with_pauses(&mut found, self.work.meter, |one, other| one.document.cmp(&other.document)).await;
        self.reached[clause] = found;
        self.work.spend(1).await
    }

    /// The documents that a vector clause has found.
    pub(super) async fn reached_by(&mut self, clause: usize) -> Result<RoaringBitmap, SearchError> {
        let mut documents = RoaringBitmap::new();
        for chunk in self.reached[clause].chunks(1024) {
            documents.extend(chunk.iter().map(|hit| hit.document));
            self.work.spend(chunk.len()).await?;
        }
        Ok(documents)
    }

    /// Sets `distances` to those of a document.
    pub(super) fn distances_of(&self, number: u32, distances: &mut Vec<Option<f64>>) {
        let distance =
            |hits: &Vec<VectorHit>| Some(hits[hits.binary_search_by_key(&number, |hit| hit.document).ok()?].distance);
        distances.clear();
        distances.extend(self.reached.iter().map(distance));
    }

    /// The documents of the mask, if some shards are hidden, and if that set is at hand or worth making for so many.
    async fn of_mask(&mut self, wanted: u64) -> Result<Option<Arc<RoaringBitmap>>, SearchError> {
        let table = &self.index.table;
        if self.hidden.is_empty() {
            return Ok(None);
        } else if let Some(documents) = table.masked.get(self.mask) {
            return Ok(Some(documents));
        } else if wanted * 16 < self.hidden.iter().map(|shard| shard.count + 16).sum() {
            return Ok(None);
        }
        let mut documents = table.indexed().clone();
        for shard in &self.hidden {
            documents -= &shard.indexed;
            self.work.spend(units_of(&documents) / 16 + shard.count as usize / 4).await?;
        }
        let documents = Arc::new(documents);
        table.masked.keep(self.mask, documents.clone());
        Ok(Some(documents))
    }

    /// Those that are in the shards of the mask.
    async fn visible(&mut self, mut documents: RoaringBitmap) -> Result<RoaringBitmap, SearchError> {
        if self.hidden.is_empty() {
            return Ok(documents);
        } else if let Some(of_mask) = self.of_mask(documents.len()).await? {
            self.work.spend(units_of(&documents) / 16).await?;
            documents &= &*of_mask;
            return Ok(documents);
        }
        let mut kept = RoaringBitmap::new();
        for number in &documents {
            kept.extend(self.mask.contains(self.index.table.entry(number).shard).then_some(number));
            self.work.spend(8).await?;
        }
        Ok(kept)
    }

    async fn or_all(&mut self, candidates: Option<RoaringBitmap>) -> Result<RoaringBitmap, SearchError> {
        let documents = candidates.unwrap_or_else(|| self.index.table.indexed().clone());
        self.work.spend(units_of(&documents) / 16).await?;
        Ok(documents)
    }

    /// The candidates that match a clause; `None` stands for all documents. The parser bounds the depth.
    async fn select(&mut self, at: usize, candidates: Option<&RoaringBitmap>) -> Result<RoaringBitmap, SearchError> {
        let clause = &self.request.plan.clauses[at];
        if let Some(few) = candidates.filter(|candidates| candidates.len() <= FEW_CANDIDATES) {
            return self.judge_each(at, few).await;
        }
        match &clause.kind {
            ClauseKind::Nothing | ClauseKind::Words(_, 0) => Ok(RoaringBitmap::new()),
            ClauseKind::Everything | ClauseKind::Optional => self.or_all(candidates.cloned()).await,
            ClauseKind::Words(sieve, _) | ClauseKind::Tags(sieve) | ClauseKind::Values(sieve) => {
                let most = candidates.map_or(usize::MAX, |candidates| candidates.len() as usize * TERMS_PER_JUDGEMENT);
                // The dictionary does not know in which fields a word is.
                let text_fields = self.index.definition.text_weights.len();
                let is_exact =
                    !matches!(clause.kind, ClauseKind::Words(_, fields) if fields.count_ones() as usize != text_fields);
                match (self.gather(sieve, candidates, most).await?, candidates) {
                    (Some(found), _) if is_exact => Ok(found),
                    (Some(found), _) => self.judge_each(at, &found).await,
                    (None, candidates) => self.judge_each(at, candidates.unwrap_or(self.index.table.indexed())).await,
                }
            }
            ClauseKind::Near(vector) => {
                let found = self.reached_by(*vector).await?;
                Ok(candidates.map(|candidates| candidates & &found).unwrap_or(found))
            }
            ClauseKind::All(proximity) => {
                let found = self.intersect(&clause.parts, candidates.cloned()).await?.unwrap_or_default();
                if proximity.is_demanded() { self.judge_each(at, &found).await } else { Ok(found) }
            }
            ClauseKind::Any | ClauseKind::Not => {
                let mut found = RoaringBitmap::new();
                for part in &clause.parts {
                    found |= Box::pin(self.select(*part, candidates)).await?;
                    self.work.spend(units_of(&found) / 4).await?;
                }
                if matches!(clause.kind, ClauseKind::Not) {
                    found = self.or_all(candidates.cloned()).await? - found;
                }
                Ok(found)
            }
        }
    }

    /// The candidates that match all these clauses.
    async fn intersect(
        &mut self,
        parts: &[usize],
        mut candidates: Option<RoaringBitmap>,
    ) -> Result<Option<RoaringBitmap>, SearchError> {
        let most = candidates.as_ref().unwrap_or(self.index.table.indexed()).len() as usize;
        let mut sized: Vec<(usize, usize)> = parts.iter().map(|part| (usize::MAX, *part)).collect();
        // A bound that grows lets the rarest part limit what is read of the others.
        let mut bound = 32;
        while parts.len() > 1 && bound < 8 * most && sized.iter().all(|(size, _)| *size >= bound / 8) {
            for (size, part) in &mut sized {
                *size = self.estimate(*part, bound).await?;
            }
            bound *= 8;
        }
        sized.sort_unstable();
        for (_, part) in sized {
            let found = Box::pin(self.select(part, candidates.as_ref())).await?;
            self.work.spend(units_of(&found) / 4).await?;
            if candidates.insert(found).is_empty() {
                break;
            }
        }
        Ok(candidates)
    }

    /// About the work of selecting a clause among all documents. It stops counting at `bound`.
    async fn estimate(&mut self, top: usize, bound: usize) -> Result<usize, SearchError> {
        let clauses = &self.request.plan.clauses;
        let (first, mut sizes) = (clauses[top].first, Vec::<usize>::new());
        for clause in &clauses[first..=top] {
            let parts = clause.parts.iter().map(|part| sizes[part - first]);
            self.work.spend(1 + parts.len()).await?;
            let size = match &clause.kind {
                ClauseKind::Nothing => 0,
                ClauseKind::Everything | ClauseKind::Not | ClauseKind::Optional => usize::MAX,
                ClauseKind::Near(vector) => self.reached[*vector].len(),
                ClauseKind::All(_) => parts.min().unwrap_or_default(),
                ClauseKind::Any => parts.fold(0, usize::saturating_add),
                ClauseKind::Words(sieve, _) | ClauseKind::Tags(sieve) | ClauseKind::Values(sieve) => {
                    self.documents_in_ranges(sieve, bound).await?
                }
            };
            sizes.push(size);
        }
        Ok(sizes[top - first])
    }

    async fn documents_in_ranges(&mut self, sieve: &TermSieve, bound: usize) -> Result<usize, SearchError> {
        let mut count = 0;
        for (start, end) in sieve.ranges() {
            self.work.spend(LOOKUP_UNITS + start.len() / 16).await?;
            for (_, documents) in self.index.dictionary.range(start, end) {
                count += documents.count();
                if count >= bound {
                    return Ok(count);
                }
                self.work.spend(1).await?;
            }
        }
        Ok(count)
    }

    /// The candidates that have a term of the sieve. It gives up behind `most` steps through the dictionary.
    async fn gather(
        &mut self,
        sieve: &TermSieve,
        candidates: Option<&RoaringBitmap>,
        mut most: usize,
    ) -> Result<Option<RoaringBitmap>, SearchError> {
        let mut found = RoaringBitmap::new();
        let mut goes_on = |steps: usize| most.checked_sub(steps).map(|left| most = left).is_some();
        for (start, end) in sieve.ranges() {
            if !goes_on(4) {
                return Ok(None);
            }
            self.work.spend(LOOKUP_UNITS + start.len() / 16).await?;
            for (term, documents) in self.index.dictionary.range(start, end) {
                if !goes_on(1 + documents.count().min(256) / 8) {
                    return Ok(None);
                }
                self.work.spend(sieve.units(term)).await?;
                if !sieve.passes(term) {
                    continue;
                }
                let is_wanted = |number: &u32| candidates.is_none_or(|candidates| candidates.contains(*number));
                let units = match (documents.numbers(), candidates) {
                    (Ok(numbers), _) => {
                        numbers.iter().copied().filter(is_wanted).for_each(|number| _ = found.insert(number));
                        4 * numbers.len()
                    }
                    (Err(bitmap), Some(candidates)) => {
                        found |= bitmap & candidates;
                        units_of(candidates).min(documents.count()) + units_of(&found) / 16
                    }
                    (Err(bitmap), None) => {
                        found |= bitmap;
                        units_of(bitmap) + units_of(&found) / 16
                    }
                };
                self.work.spend(units).await?;
            }
        }
        Ok(Some(found))
    }

    /// It may leave out documents of hidden shards. No clause needs the truth about those.
    async fn judge_each(&mut self, clause: usize, candidates: &RoaringBitmap) -> Result<RoaringBitmap, SearchError> {
        let (mut found, mut distances) = (RoaringBitmap::new(), Vec::new());
        let of_mask = self.of_mask(candidates.len()).await?.map(|of_mask| candidates & &*of_mask);
        self.work.spend(units_of(candidates) / 16).await?;
        for number in of_mask.as_ref().unwrap_or(candidates) {
            self.distances_of(number, &mut distances);
            self.work.spend(10 + 4 * distances.len()).await?;
            if self.judge.matches(clause, self.index.table.analysed(number), &distances, &mut self.work).await? {
                found.insert(number);
            }
        }
        Ok(found)
    }
}
