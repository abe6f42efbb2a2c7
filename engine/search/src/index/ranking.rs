//! Chooses the first hits of a core, and loads them.
//!
//! The store goes on while a question pauses, and between two rounds. So each loaded document is compared with what
//! was judged, and judged again if its indexed values differ: a returned document matches in the returned state.

use roaring::RoaringBitmap;

use super::LOOKUP_UNITS;
use super::selection::HitSelection;
use crate::aggregate::MAX_ROW_BYTES;
use crate::allowance::MOST_INPUT_BYTES;
use crate::analysis::{AnalysedDocument, SortValue, fingerprint_of};
use crate::definition::SchemaFieldKind;
use crate::hit::{FoundHit, HitOrder, HitStanding};
use crate::query::{SortTarget, VectorReach};
use crate::wire::{AnswerHead, MOST_MESSAGE_BYTES, MessageWriter};
use crate::{DocumentLoader, LoadAllowance, LoadedDocument, SearchError, WantedContent};

/// To load a document, without its bytes, in the units of the meter.
const LOAD_UNITS: usize = 60;
/// To free a hit.
const DROP_UNITS: usize = 8;

/// A hit with the number of its document. It is boxed, so that a long list of them is small.
type NumberedHit = (u32, Box<FoundHit>);

/// The state of one ranking.
struct RankProgress {
    order: HitOrder,
    /// The documents that are not sent or dropped yet; `None` stands for all of the index, before a `KNN`.
    candidates: Option<RoaringBitmap>,
    /// The hits that have turned out not to match any more.
    lost: u64,
    best_score: f64,
    /// The hits that are being chosen, and being sent. They lie here to be freed with pauses after an error.
    first: Vec<NumberedHit>,
    unsent: std::vec::IntoIter<NumberedHit>,
}

impl HitSelection<'_> {
    /// Writes the hits that may be among the first of the whole index.
    pub(super) async fn rank(
        &mut self,
        must_load: bool,
        loader: &mut impl DocumentLoader,
        out: &mut MessageWriter,
    ) -> Result<AnswerHead, SearchError> {
        let request = self.request;
        let (order, missing) = HitOrder::chosen(request);
        let is_nearest = order == HitOrder::Nearest;
        let candidates = if is_nearest && self.is_everything() { None } else { Some(self.hits().await?) };
        let total = candidates.as_ref().unwrap_or(self.index.table.indexed()).len();
        // Few hits are probably all among the winners, or cheaper to load than another round is.
        let (sent, count) = ((total as usize).min(missing), request.count);
        let are_few = request.offset == 0 && (sent <= count.min(4) || total as usize <= count.min(16).max(count / 8));
        let loads = request.needs_content() && (must_load || are_few);

        let (first, unsent) = Default::default();
        let mut progress = RankProgress { order, candidates, lost: 0, best_score: 0.0, first, unsent };
        let result = self.send_first(&mut progress, missing, loads, loader, out).await;
        self.work.meter.drop_each(progress.first.into_iter().chain(progress.unsent), DROP_UNITS).await;
        result.map(|()| AnswerHead::Ranked { total: total - progress.lost, best_score: progress.best_score })
    }

    async fn send_first(
        &mut self,
        progress: &mut RankProgress,
        mut missing: usize,
        loads: bool,
        loader: &mut impl DocumentLoader,
        out: &mut MessageWriter,
    ) -> Result<(), SearchError> {
        let (request, order) = (self.request, progress.order);
        while missing > 0 {
            self.choose_first(progress, missing, loader).await?;
            let is_last = progress.first.len() < missing;
            progress.unsent = std::mem::take(&mut progress.first).into_iter();
            while let Some((number, hit)) = progress.unsent.next() {
                if !loads {
                    missing -= 1;
                    out.push_hit((*hit, None), self.work.meter).await?;
                    continue;
                }
                let Some((present, content)) = self.load(&hit, &request.wanted, loader).await? else {
                    progress.lost += 1;
                    self.exclude(progress, number).await?;
                    continue;
                };
                // A hit that has fallen back may now lie behind one that is not sent yet, so it does not count.
                missing -= usize::from(order.compare(present.standing(), hit.standing()).is_le());
                progress.best_score = progress.best_score.max(present.score);
                self.exclude(progress, number).await?;
                out.push_hit((present, Some(content)), self.work.meter).await?;
            }
            if is_last {
                break;
            }
        }
        Ok(())
    }

    async fn exclude(&mut self, progress: &mut RankProgress, number: u32) -> Result<(), SearchError> {
        progress.candidates.get_or_insert_with(|| self.index.table.indexed().clone()).remove(number);
        self.work.spend(4).await
    }

    /// Sets `progress.first` to the first `count` candidates, in their order; to fewer only if no others are left.
    async fn choose_first(
        &mut self,
        progress: &mut RankProgress,
        count: usize,
        loader: &mut impl DocumentLoader,
    ) -> Result<(), SearchError> {
        loop {
            let narrowed = self.narrowed(progress, count).await?;
            let lost = self.first_among(narrowed, progress, count, loader).await?;
            progress.lost += lost.len();
            for number in &lost {
                self.exclude(progress, number).await?;
            }
            if lost.is_empty() || progress.first.len() == count {
                return Ok(());
            }
            self.work.meter.drop_each(std::mem::take(&mut progress.first), DROP_UNITS).await;
        }
    }

    /// Fewer candidates that still have the first `count`, if there is a way to find those without looking at all.
    async fn narrowed(&mut self, progress: &RankProgress, count: usize) -> Result<Option<RoaringBitmap>, SearchError> {
        let (request, table) = (self.request, &self.index.table);
        if let Some((clause, _)) = request.plan.nearest() {
            let (index, number) = (&self.index.vectors[&clause.field], request.plan.vectors.len() - 1);
            let filter = progress.candidates.as_ref();
            let found = index.nearest(&clause.vector, count, filter, &clause.options, self.work.meter).await;
            self.note_reached(number, found).await?;
            return self.reached_by(number).await.map(Some);
        }
        let candidates = progress.candidates.as_ref().unwrap_or(table.indexed());
        if progress.order != HitOrder::Score
            || !request.scores_alike(&self.index.definition)
            || candidates.len() <= 4 * count as u64
        {
            return Ok(None);
        }
        // Keys alone decide. If hits are common, the first keys of the index soon have enough of them.
        let (mut first, mut missing) = (RoaringBitmap::new(), count);
        for number in table.by_key().take(candidates.len() as usize) {
            self.work.spend(3).await?;
            missing -= usize::from(candidates.contains(number) && first.insert(number));
            if missing == 0 {
                return Ok(Some(first));
            }
        }
        Ok(None)
    }

    /// Sets `progress.first` to the first `count` of some candidates, and returns those that do not match any more.
    async fn first_among(
        &mut self,
        narrowed: Option<RoaringBitmap>,
        progress: &mut RankProgress,
        count: usize,
        loader: &mut impl DocumentLoader,
    ) -> Result<RoaringBitmap, SearchError> {
        let (request, table, order) = (self.request, &self.index.table, progress.order);
        let numbers = narrowed.as_ref().or(progress.candidates.as_ref()).unwrap_or(table.indexed());
        let sorted_field = match request.sort {
            Some((SortTarget::Field(field), _)) => Some((field, &self.index.definition.fields[field])),
            _ => None,
        };
        let to_load = sorted_field.filter(|(_, field)| !SortValue::is_kept(field));
        let to_load = to_load
            .map(|(_, field)| (field, WantedContent { whole: false, identifiers: vec![field.identifier.clone()] }));

        // Whenever the list is full, it is sorted and cut. Its entry `count - 1` then turns later hits away.
        let room = 2 * count + 64;
        let first = &mut progress.first;
        first.reserve_exact(room.min(numbers.len() as usize));
        let (mut is_cut, mut lost, mut distances) = (false, RoaringBitmap::new(), Vec::new());
        let mut held = 0;
        for number in numbers {
            let Some(score) = self.score_of(number, &mut distances).await? else { continue };
            progress.best_score = progress.best_score.max(score);
            let distance = sorted_distance(request.sort, &distances);
            let sort_value =
                sorted_field.and_then(|(field, _)| table.analysed(number).sort_value(field)).or(distance.as_ref());
            let standing = HitStanding { key: &table.entry(number).key, score, sort_value, distances: &distances };
            self.work.spend(4 + (standing.key.len() + sort_value.map_or(0, SortValue::bytes)) / 32).await?;
            if is_cut && to_load.is_none() && order.compare(standing, first[count - 1].1.standing()).is_gt() {
                continue;
            }
            let mut hit = FoundHit { sort_value: sort_value.cloned(), ..self.hit_of(number, score, &distances) };
            if let Some((field, wanted)) = &to_load {
                let Some((present, content)) = self.load(&hit, wanted, loader).await? else {
                    lost.insert(number);
                    continue;
                };
                let value = content.values.first().and_then(Option::as_deref);
                hit = FoundHit {
                    sort_value: SortValue::of(&self.index.definition, field, value, self.work.meter).await,
                    ..present
                };
            }
            held += hit.memory_bytes();
            self.work.meter.hold(held)?;
            first.push((number, Box::new(hit)));
            if first.len() == room {
                order.keep_first(first, count, |own| &own.1, self.work.meter).await;
                (is_cut, held) = (true, 0);
                for (_, hit) in &*first {
                    held += hit.memory_bytes();
                    self.work.spend(1).await?;
                }
            }
        }
        order.keep_first(first, count, |own| &own.1, self.work.meter).await;
        Ok(lost)
    }

    /// The score of a hit, or 0 if nobody needs it. It also sets the hit's distances.
    pub(super) async fn score_of(
        &mut self,
        number: u32,
        distances: &mut Vec<Option<f64>>,
    ) -> Result<Option<f64>, SearchError> {
        self.distances_of(number, distances);
        self.work.spend(10 + 4 * distances.len()).await?;
        if !self.request.needs_scores() {
            return Ok(Some(0.0));
        }
        self.judge.score(self.index.table.analysed(number), distances, &mut self.work).await
    }

    pub(super) fn hit_of(&self, number: u32, score: f64, distances: &[Option<f64>]) -> FoundHit {
        let entry = self.index.table.entry(number);
        let (key, distances) = (entry.key.to_vec(), distances.to_vec());
        FoundHit { key, shard: entry.shard, fingerprint: entry.fingerprint, score, sort_value: None, distances }
    }

    /// The content of a hit, and the hit as it is for that content. `None` if the document does not match any more.
    pub(super) async fn load(
        &mut self,
        hit: &FoundHit,
        wanted: &WantedContent,
        loader: &mut impl DocumentLoader,
    ) -> Result<Option<(FoundHit, LoadedDocument)>, SearchError> {
        let (table, definition) = (&self.index.table, &*self.index.definition);
        let entry = table.number_of(hit.shard, &hit.key).map(|number| table.entry(number));
        self.work.spend(LOOKUP_UNITS).await?;
        let most = if self.request.aggregation.is_some() { MAX_ROW_BYTES } else { MOST_MESSAGE_BYTES };
        if let Some(entry) = entry.filter(|entry| entry.fingerprint == hit.fingerprint) {
            match self.fetch(hit, wanted, most, loader).await? {
                Some(content) if content.version != entry.version => {}
                content => return Ok(content.map(|content| (hit.clone(), content))),
            }
        }
        // One call gives the content and the inputs, so that both are of one state.
        let identifiers = [&wanted.identifiers, definition.inputs()].concat();
        let both = WantedContent { whole: wanted.whole, identifiers };
        let Some(mut content) = self.fetch(hit, &both, most + MOST_INPUT_BYTES, loader).await? else { return Ok(None) };
        let inputs = content.values.split_off(wanted.identifiers.len().min(content.values.len()));
        let fingerprint = fingerprint_of(&inputs, self.work.meter).await;
        if fingerprint == hit.fingerprint {
            return Ok(Some((hit.clone(), content)));
        }
        let present = self.judge_anew(FoundHit { fingerprint, ..hit.clone() }, &inputs).await?;
        Ok(present.map(|present| (present, content)))
    }

    async fn fetch(
        &mut self,
        hit: &FoundHit,
        wanted: &WantedContent,
        most_bytes: usize,
        loader: &mut impl DocumentLoader,
    ) -> Result<Option<LoadedDocument>, SearchError> {
        self.work.spend(LOAD_UNITS).await?;
        loader.load(&hit.key, hit.shard, wanted, &mut LoadAllowance::new(self.work.meter, most_bytes)).await
    }

    /// The hit that a document with these inputs is, if it is one.
    async fn judge_anew(
        &mut self,
        mut hit: FoundHit,
        inputs: &[Option<Vec<u8>>],
    ) -> Result<Option<FoundHit>, SearchError> {
        let (request, definition) = (self.request, &*self.index.definition);
        let Ok((document, vectors)) = AnalysedDocument::of(definition, &hit.key, inputs, self.work.meter).await else {
            return Ok(None);
        };
        hit.distances.clear();
        for clause in &request.plan.vectors {
            let mut least = None::<f64>;
            if let SchemaFieldKind::Vector(schema) = &definition.fields[clause.field].kind {
                for vector in vectors.iter().filter(|own| own.0 == clause.field).flat_map(|own| &own.1) {
                    let distance = schema.distance(&clause.vector, vector);
                    least = Some(least.map_or(distance, |least| least.min(distance)));
                    self.work.spend(1 + schema.dimensions() / 16).await?;
                }
            }
            hit.distances.push(match clause.reach {
                VectorReach::Within(radius) => least.filter(|least| *least <= radius),
                VectorReach::Nearest(_) if least.is_none() => return Ok(None),
                VectorReach::Nearest(_) => least,
            });
        }
        let Some(score) = self.judge.score(&document, &hit.distances, &mut self.work).await? else { return Ok(None) };
        hit.score = if request.needs_scores() { score } else { 0.0 };
        hit.sort_value = match request.sort {
            Some((SortTarget::Field(field), _)) => {
                let field = &definition.fields[field];
                SortValue::of(definition, field, inputs.get(field.input).and_then(Option::as_deref), self.work.meter)
                    .await
            }
            sort => sorted_distance(sort, &hit.distances),
        };
        Ok(Some(hit))
    }
}

/// The sort value of a hit, if the hits are sorted by a distance.
fn sorted_distance(sort: Option<(SortTarget, bool)>, distances: &[Option<f64>]) -> Option<SortValue> {
    let (SortTarget::Distance(clause), _) = sort? else { return None };
    distances[clause].map(|distance| SortValue::Number(distance + 0.0))
}
