//! The coordinator of one command: it asks the cores in rounds, and makes the reply from their answers.
//!
//! ```text
//!   FT.SEARCH     [Count] ─▶ Rank ─▶ [Load] ─▶ reply        Count only if scores depend on the whole index
//!                             ▲        │                    Load only for winners that came without content
//!                             └────────┘ once, if a winner has changed: all cores then load as they rank
//!   FT.AGGREGATE  [Count] ─▶ [Rank] ─▶ Aggregate ─▶ reply   Rank only for a KNN, or for the best score
//! ```
//!
//! Which core answers for which shards is the driver's choice, and may differ in each round.

mod description;
mod hits;
mod reply;

use std::collections::BTreeSet;
use std::sync::Arc;

use hits::GatheredHits;

use crate::allowance::WorkAllowance;
use crate::definition::SchemaFieldKind;
use crate::error::shown;
use crate::json_items::copied;
use crate::query::{IndexCounts, ScoreFormula, SearchRequest};
use crate::wire::{
    AnswerHead, IndexCensus, MOST_MESSAGE_BYTES, MessageReader, MessageWriter, QuestionHead, QuestionTask, malformed,
    too_large,
};
use crate::{
    AggregateCursor, AggregateOutcome, AggregatePartial, Aggregation, IndexDefinition, ReplyValue, SearchError,
    SearchMeter, ShardMask,
};

/// The tags that `FT.TAGVALS` lists.
const MOST_LISTED_TAGS: usize = 1_000_000;
/// What a listed tag takes beyond its text.
const LISTED_TAG_BYTES: usize = 96;

/// The command that a [`SearchInquiry`] serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InquiryKind {
    /// `FT.SEARCH`.
    Search,
    /// `FT.AGGREGATE`.
    Aggregate,
    /// `FT.INFO`.
    Info,
    /// `FT.TAGVALS`.
    TagValues,
}

/// What the driver is to do next.
#[derive(Debug)]
pub enum InquiryStep {
    /// Have each shard answered for exactly once, give all answers to [`SearchInquiry::take`], and go on.
    Ask {
        /// For [`CoreIndex::answer`](crate::CoreIndex::answer).
        question: Vec<u8>,
        /// `None` stands for all shards.
        shards: Option<ShardMask>,
    },
    /// The inquiry has ended with this reply.
    Reply(ReplyValue),
    /// The inquiry has ended. The first page of this cursor is the reply.
    Cursor(AggregateCursor),
}

/// One command on its way through the cores. After an error or a last step it is of no further use.
#[derive(Debug)]
pub struct SearchInquiry {
    definition: Arc<IndexDefinition>,
    is_resp3: bool,
    /// The question of the present round, or of the first before that is asked.
    head: QuestionHead,
    has_asked: bool,
    /// The bytes of the answers of this round.
    answer_bytes: usize,
    /// For a search or an aggregation.
    request: Option<SearchRequest>,
    hits: GatheredHits,
    aggregation: Option<Aggregation>,
    census: IndexCensus,
    /// See [`SearchInquiry::note_indexing`].
    built: Option<f64>,
    tags: BTreeSet<Vec<u8>>,
}

impl SearchInquiry {
    /// Reads the arguments behind the name of the index. Without `DIALECT` they have the default one, from 1 to 4.
    ///
    /// # Errors
    /// An argument is wrong, not supported or beyond a limit.
    pub fn new(
        definition: Arc<IndexDefinition>,
        kind: InquiryKind,
        arguments: &[&[u8]],
        is_resp3: bool,
        default_dialect: u8,
    ) -> Result<SearchInquiry, SearchError> {
        let is_aggregation = kind == InquiryKind::Aggregate;
        let (task, request) = match (kind, arguments) {
            (InquiryKind::Search | InquiryKind::Aggregate, _) => {
                let request = SearchRequest::parse(&definition, is_aggregation, arguments, default_dialect)?;
                (if request.needs_counts() { QuestionTask::Count } else { task_after_counts(&request) }, Some(request))
            }
            (InquiryKind::Info, []) => (QuestionTask::Describe, None),
            (InquiryKind::TagValues, [name]) => (QuestionTask::ListTags(tag_field(&definition, name)?), None),
            _ => return Err(SearchError::new("ERR wrong number of arguments")),
        };
        let arguments = arguments.iter().filter(|_| request.is_some()).map(|word| word.to_vec()).collect();
        let counts = IndexCounts::default();
        Ok(SearchInquiry {
            head: QuestionHead {
                definition: definition.fingerprint,
                task,
                is_aggregation,
                arguments,
                default_dialect,
                counts,
            },
            definition,
            is_resp3,
            has_asked: false,
            answer_bytes: 0,
            aggregation: request.as_ref().and_then(|request| request.aggregation.clone()).map(Aggregation::new),
            request,
            hits: GatheredHits::default(),
            census: IndexCensus::default(),
            built: None,
            tags: BTreeSet::new(),
        })
    }

    /// The first step, or the one that follows all answers of a round.
    ///
    /// # Errors
    /// A limit is exceeded, or a step of an aggregation fails.
    pub async fn next(&mut self, meter: &mut SearchMeter) -> Result<InquiryStep, SearchError> {
        let step = self.next_step(meter).await;
        if !matches!(step, Ok(InquiryStep::Ask { .. })) {
            self.shed(meter).await;
        }
        step
    }

    async fn next_step(&mut self, meter: &mut SearchMeter) -> Result<InquiryStep, SearchError> {
        let (mut named, mut shards) = (MessageWriter::default(), None);
        self.head.task = match (self.head.task, &self.request) {
            (task, _) if !self.has_asked => task,
            (QuestionTask::Count, Some(request)) => task_after_counts(request),
            (QuestionTask::Rank { .. }, Some(request)) if request.aggregation.is_some() => {
                self.hits.choose(request, meter).await;
                if request.plan.nearest().is_some() {
                    shards = Some(self.hits.name_unloaded(&mut named, meter).await?);
                }
                QuestionTask::Aggregate { best_score: self.hits.best_score }
            }
            (QuestionTask::Rank { .. }, Some(request)) => {
                self.hits.choose(request, meter).await;
                if !request.needs_content() {
                    return self.reply(meter).await;
                }
                shards = Some(self.hits.name_unloaded(&mut named, meter).await?);
                QuestionTask::Load
            }
            (QuestionTask::Load, Some(request)) => {
                if self.hits.take_loaded(request, meter).await {
                    return self.reply(meter).await;
                }
                self.hits.clear(meter).await;
                QuestionTask::Rank { must_load: true }
            }
            _ => return self.reply(meter).await,
        };
        if shards.as_ref().is_some_and(ShardMask::is_empty) {
            return self.reply(meter).await;
        }
        (self.has_asked, self.answer_bytes) = (true, 0);
        Ok(InquiryStep::Ask { question: named.finish(&self.head, meter).await?, shards })
    }

    /// Takes an answer to the last question. The answers of a round may come in any order.
    ///
    /// # Errors
    /// The answer is malformed or not for that question, or a limit is exceeded.
    pub async fn take(&mut self, answer: &[u8], meter: &mut SearchMeter) -> Result<(), SearchError> {
        let result = self.take_answer(answer, meter).await;
        if result.is_err() {
            self.shed(meter).await;
        }
        result
    }

    /// Frees all that it has gathered, with pauses, and so ends it. It does that itself at its last step and at its own
    /// errors; the driver calls this if a round fails. To drop a large inquiry would hold the core.
    pub async fn shed(&mut self, meter: &mut SearchMeter) {
        self.hits.clear(meter).await;
        meter.drop_each(std::mem::take(&mut self.tags), 4).await;
        if let Some(aggregation) = self.aggregation.take() {
            aggregation.shed(meter).await;
        }
    }

    async fn take_answer(&mut self, answer: &[u8], meter: &mut SearchMeter) -> Result<(), SearchError> {
        self.answer_bytes += answer.len();
        if self.answer_bytes > MOST_MESSAGE_BYTES {
            return Err(too_large());
        }
        let mut answer = MessageReader::new(answer)?;
        match (self.head.task, answer.value(meter).await?, &self.request) {
            (QuestionTask::Count, AnswerHead::Counted(counts), _) => self.head.counts.add(&counts),
            (QuestionTask::Rank { must_load }, AnswerHead::Ranked { total, best_score }, Some(request)) => {
                self.hits.add_ranked(request, (total, best_score), must_load, answer, meter).await?;
            }
            (QuestionTask::Load, AnswerHead::Loaded, Some(request)) => {
                self.hits.add_loaded(request, answer, meter).await?
            }
            (QuestionTask::Aggregate { .. }, AnswerHead::Aggregated { rows }, Some(request)) => {
                let mut partial = AggregatePartial { rows, batches: Vec::new() };
                while !answer.is_empty() {
                    partial.batches.push(copied(answer.frame()?, meter).await);
                    meter.spend(4).await;
                }
                let work = WorkAllowance::new(meter, request.timeout_ms);
                self.aggregation.as_mut().ok_or_else(malformed)?.merge(partial, work.meter).await?;
            }
            (QuestionTask::Describe, AnswerHead::Described(census), _) => description::add(&mut self.census, census),
            (QuestionTask::ListTags(_), AnswerHead::Tags, _) => {
                while !answer.is_empty() {
                    let tag = answer.frame()?;
                    self.tags.insert(tag.to_vec());
                    if self.tags.len() > MOST_LISTED_TAGS {
                        return Err(SearchError::new(format!("ERR FT.TAGVALS lists at most {MOST_LISTED_TAGS} tags")));
                    }
                    meter.hold(self.tags.len() * LISTED_TAG_BYTES)?;
                    meter.spend(30 + tag.len() / 8).await;
                }
            }
            _ => return Err(malformed()),
        }
        Ok(())
    }

    /// Has `FT.INFO` say that the index is behind its documents, and that it has this part of the shards, from 0 to 1.
    pub fn note_indexing(&mut self, built: f64) {
        self.built = Some(built);
    }

    async fn reply(&mut self, meter: &mut SearchMeter) -> Result<InquiryStep, SearchError> {
        let reply = match (self.aggregation.take(), &self.request) {
            (Some(aggregation), request) => {
                let work = WorkAllowance::new(meter, request.as_ref().ok_or_else(malformed)?.timeout_ms);
                match aggregation.finish(self.is_resp3, work.meter).await? {
                    AggregateOutcome::Reply(reply) => reply,
                    AggregateOutcome::Cursor(cursor) => return Ok(InquiryStep::Cursor(cursor)),
                }
            }
            (None, Some(request)) => {
                reply::make_room(request, &self.hits, meter).await?;
                reply::of_search(&self.definition, request, &mut self.hits, self.is_resp3, meter).await
            }
            (None, None) if self.head.task == QuestionTask::Describe => {
                description::reply(&self.definition, &self.census, self.built, self.is_resp3)
            }
            (None, None) => {
                let mut tags = Vec::with_capacity(self.tags.len());
                for tag in std::mem::take(&mut self.tags) {
                    tags.push(ReplyValue::Bulk(tag));
                    meter.spend(3).await;
                }
                ReplyValue::Set(tags)
            }
        };
        Ok(InquiryStep::Reply(reply))
    }
}

fn task_after_counts(request: &SearchRequest) -> QuestionTask {
    let needs_best_score = request.needs_scores() && request.formula == ScoreFormula::Normalised;
    if request.aggregation.is_some() && request.plan.nearest().is_none() && !needs_best_score {
        QuestionTask::Aggregate { best_score: 0.0 }
    } else {
        QuestionTask::Rank { must_load: false }
    }
}

fn tag_field(definition: &IndexDefinition, name: &[u8]) -> Result<u16, SearchError> {
    let number = definition
        .field_number(name)
        .ok_or_else(|| SearchError::new(format!("ERR No such field `{}`", shown(name))))?;
    match definition.fields[number].kind {
        SchemaFieldKind::Tag { .. } => Ok(number as u16),
        _ => Err(SearchError::new(format!("ERR Not a tag field: `{}`", shown(name)))),
    }
}
