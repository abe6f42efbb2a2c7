//! Reads a question, does its task for the shards of a mask, and writes the answer. A core keeps nothing of it.

use super::selection::HitSelection;
use super::{CoreIndex, LOOKUP_UNITS};
use crate::allowance::WorkAllowance;
use crate::analysis::DocumentRefusal;
use crate::hit::FoundHit;
use crate::query::SearchRequest;
use crate::term::{TermSieve, tag_head};
use crate::wire::{AnswerHead, IndexCensus, MessageReader, MessageWriter, QuestionHead, QuestionTask, malformed};
use crate::{
    AggregateInput, Aggregation, DocumentLoader, LoadedDocument, SearchError, SearchMeter, ShardMask, WantedContent,
};

impl CoreIndex {
    /// Answers a question of a [`SearchInquiry`](crate::SearchInquiry) for the shards of the mask, and no others.
    ///
    /// # Errors
    /// The question is malformed or about another definition, it exceeds a limit, or the loader fails.
    pub async fn answer(
        &self,
        question: &[u8],
        mask: &ShardMask,
        loader: &mut impl DocumentLoader,
        meter: &mut SearchMeter,
    ) -> Result<Vec<u8>, SearchError> {
        let mut out = MessageWriter::of_answer();
        match self.write_answer(MessageReader::new(question)?, mask, loader, &mut out, meter).await {
            Ok(head) => out.finish(&head, meter).await,
            Err(error) => {
                out.shed(meter).await;
                Err(error)
            }
        }
    }

    /// Writes the frames of an answer, and returns its head.
    async fn write_answer(
        &self,
        mut question: MessageReader<'_>,
        mask: &ShardMask,
        loader: &mut impl DocumentLoader,
        out: &mut MessageWriter,
        meter: &mut SearchMeter,
    ) -> Result<AnswerHead, SearchError> {
        let head: QuestionHead = question.value(meter).await?;
        if head.definition != self.definition.fingerprint {
            return Err(SearchError::new("TRYAGAIN the definition of the index has changed during the query"));
        }
        Ok(match head.task {
            QuestionTask::Describe => AnswerHead::Described(self.census(mask, meter).await),
            QuestionTask::ListTags(field) => self.list_tags(field.into(), mask, out, meter).await?,
            task => {
                let arguments: Vec<&[u8]> = head.arguments.iter().map(Vec::as_slice).collect();
                let request =
                    SearchRequest::parse(&self.definition, head.is_aggregation, &arguments, head.default_dialect)?;
                meter
                    .spend(100 + 50 * request.plan.clauses.len() + arguments.first().map_or(0, |query| query.len()))
                    .await;
                let work = WorkAllowance::new(meter, request.timeout_ms);
                let mut selection = HitSelection::new(self, &request, &head.counts, mask, work).await?;
                let answer = match task {
                    QuestionTask::Rank { must_load } => selection.rank(must_load, loader, out).await?,
                    QuestionTask::Load => selection.load_named(question, mask, loader, out).await?,
                    QuestionTask::Aggregate { best_score } => {
                        selection.aggregate(question, best_score, mask, loader, out).await?
                    }
                    _ => AnswerHead::Counted(selection.counts().await?),
                };
                // A loop may have stopped early.
                selection.work.spend(0).await?;
                answer
            }
        })
    }

    async fn census(&self, mask: &ShardMask, meter: &mut SearchMeter) -> IndexCensus {
        let mut census = IndexCensus {
            terms: self.dictionary.term_count() as u64,
            dictionary_bytes: self.dictionary.memory_bytes() as u64,
            table_bytes: self.table.memory_bytes() as u64,
            vector_bytes: self.vector_bytes() as u64,
            ..IndexCensus::default()
        };
        for (_, shard) in self.table.shards().iter().filter(|(shard, _)| mask.contains(**shard)) {
            census.documents += shard.count;
            census.failures += shard.failed.len();
            census.records += shard.terms;
            census.places += shard.places;
            for entry in shard.failed.iter().map(|number| self.table.entry(number)) {
                if census.failure.as_ref().is_none_or(|(key, _)| *entry.key < key[..]) {
                    census.failure = entry
                        .analysed
                        .as_ref()
                        .err()
                        .and_then(DocumentRefusal::failure)
                        .map(|reason| (entry.key.to_vec(), reason.clone()));
                }
                meter.spend(10 + entry.key.len() / 32).await;
            }
            meter.spend(2).await;
        }
        census
    }

    async fn list_tags(
        &self,
        field: usize,
        mask: &ShardMask,
        out: &mut MessageWriter,
        meter: &mut SearchMeter,
    ) -> Result<AnswerHead, SearchError> {
        let head = tag_head(field);
        for (start, end) in TermSieve::prefix(&head, b"").ranges() {
            for (term, documents) in self.dictionary.range(start, end) {
                let (list, bitmap) = (documents.numbers().unwrap_or_default(), documents.numbers().err());
                for number in list.iter().copied().chain(bitmap.into_iter().flatten()) {
                    meter.spend(10).await;
                    if mask.contains(self.table.entry(number).shard) {
                        out.push(term[head.len()..].to_vec(), meter)?;
                        meter.spend(LOOKUP_UNITS + term.len() / 32).await;
                        break;
                    }
                }
            }
        }
        Ok(AnswerHead::Tags)
    }
}

impl HitSelection<'_> {
    /// The next hit of a question that is in the shards of the mask.
    async fn next_named(
        &mut self,
        question: &mut MessageReader<'_>,
        mask: &ShardMask,
    ) -> Result<Option<FoundHit>, SearchError> {
        while let Some((hit, _)) = question.hit(self.request.plan.vectors.len(), self.work.meter).await? {
            if mask.contains(hit.shard) {
                return Ok(Some(hit));
            }
        }
        Ok(None)
    }

    async fn load_named(
        &mut self,
        mut question: MessageReader<'_>,
        mask: &ShardMask,
        loader: &mut impl DocumentLoader,
        out: &mut MessageWriter,
    ) -> Result<AnswerHead, SearchError> {
        while let Some(hit) = self.next_named(&mut question, mask).await? {
            if let Some((present, content)) = self.load(&hit, &self.request.wanted, loader).await? {
                out.push_hit((present, Some(content)), self.work.meter).await?;
            }
        }
        Ok(AnswerHead::Loaded)
    }

    async fn aggregate(
        &mut self,
        question: MessageReader<'_>,
        best_score: f64,
        mask: &ShardMask,
        loader: &mut impl DocumentLoader,
        out: &mut MessageWriter,
    ) -> Result<AnswerHead, SearchError> {
        let mut aggregation = Aggregation::new(self.request.aggregation.clone().ok_or_else(malformed)?);
        if let Err(error) = self.add_rows(&mut aggregation, question, best_score, mask, loader).await {
            aggregation.shed(self.work.meter).await;
            return Err(error);
        }
        let partial = aggregation.into_partial(self.work.meter).await;
        for batch in partial.batches {
            out.push(batch, self.work.meter)?;
            self.work.meter.spend(20).await;
        }
        Ok(AnswerHead::Aggregated { rows: partial.rows })
    }

    async fn add_rows(
        &mut self,
        aggregation: &mut Aggregation,
        mut question: MessageReader<'_>,
        best_score: f64,
        mask: &ShardMask,
        loader: &mut impl DocumentLoader,
    ) -> Result<(), SearchError> {
        if self.request.plan.nearest().is_some() {
            while let Some(hit) = self.next_named(&mut question, mask).await? {
                self.add_row(aggregation, hit, best_score, loader).await?;
            }
        } else {
            let mut distances = Vec::new();
            for number in self.hits().await? {
                if let Some(score) = self.score_of(number, &mut distances).await? {
                    self.add_row(aggregation, self.hit_of(number, score, &distances), best_score, loader).await?;
                }
            }
        }
        Ok(())
    }

    async fn add_row(
        &mut self,
        aggregation: &mut Aggregation,
        hit: FoundHit,
        best_score: f64,
        loader: &mut impl DocumentLoader,
    ) -> Result<(), SearchError> {
        let wanted = aggregation.plan().wanted();
        let loaded = if *wanted == WantedContent::default() {
            Some((hit, LoadedDocument::default()))
        } else {
            self.load(&hit, wanted, loader).await?
        };
        let Some((FoundHit { key, score, distances, .. }, document)) = loaded else { return Ok(()) };
        let named = distances.into_iter().zip(&self.request.plan.vectors).filter(|(_, clause)| clause.name.is_some());
        let (score, distances) = (self.request.formula.shown(score, best_score), named.map(|own| own.0).collect());
        aggregation.add(AggregateInput { key, score, distances, document }, self.work.meter).await?;
        self.work.spend(4).await
    }
}
