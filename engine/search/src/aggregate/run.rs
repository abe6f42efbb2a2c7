//! Runs the stages of a plan, and carries the state of the first stage from the cores to the coordinator.

use std::sync::Arc;

use rkyv::rancor::Failure;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use super::collector::{LeadingRows, RowGroups};
use super::evaluation::{applied, evaluate};
use super::limits::{MAX_ROW_BYTES, check_size, hold, malformed_partial, units_for};
use super::loading::AggregateInput;
use super::output::{AggregateOutcome, outcome};
use super::plan::{AggregatePlan, AggregateStage, RowStep, StageEnd};
use super::reducers::{LOOKUP_UNITS, ReducerShare};
use super::value::{AggregateRow, PropertyScalar, PropertyValue, scalars_bytes, shed_rows};
use crate::{SearchError, SearchMeter};

/// A batch ends when its pieces take so many bytes in memory.
const BATCH_BYTES: usize = 32 << 10;

#[derive(Debug, Archive, Serialize, Deserialize)]
enum PartialPiece {
    Row(AggregateRow),
    /// Begins the group with these values.
    Group(Vec<PropertyScalar>),
    /// For the reducer with this index in the group that has begun last.
    Share(u32, ReducerShare),
}

impl PartialPiece {
    fn memory_bytes(&self) -> usize {
        size_of::<PartialPiece>()
            + match self {
                PartialPiece::Row(row) => row.memory_bytes(),
                PartialPiece::Group(values) => scalars_bytes(values),
                PartialPiece::Share(_, share) => share.memory_bytes(),
            }
    }
}

/// What one core has made of its documents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AggregatePartial {
    /// The rows that have reached the end of the first stage.
    pub(crate) rows: u64,
    /// Each is an archived list of pieces. They are written and read with pauses, so that the whole is a plain copy.
    pub(crate) batches: Vec<Vec<u8>>,
}

#[derive(Default)]
struct PartialWriter {
    batches: Vec<Vec<u8>>,
    pieces: Vec<PartialPiece>,
    bytes: usize,
}

impl PartialWriter {
    async fn push(&mut self, piece: PartialPiece, meter: &mut SearchMeter) {
        let bytes = piece.memory_bytes();
        self.bytes += bytes;
        self.pieces.push(piece);
        if self.bytes >= BATCH_BYTES {
            self.end_batch();
        }
        meter.spend(2 * units_for(bytes)).await;
    }

    fn end_batch(&mut self) {
        if !self.pieces.is_empty() {
            self.batches.push(rkyv::to_bytes::<Failure>(&self.pieces).expect("a batch is far below 2 GiB").to_vec());
            self.pieces.clear();
            self.bytes = 0;
        }
    }
}

/// The state of one stage. Its end decides which of the two collectors it uses.
#[derive(Debug, Default)]
struct StageProgress {
    /// The rows that have reached its end.
    rows: u64,
    leading: LeadingRows,
    groups: RowGroups,
}

/// Runs the steps of a stage on a row, and returns whether it passes.
async fn passes(stage: &AggregateStage, row: &mut AggregateRow, meter: &mut SearchMeter) -> Result<bool, SearchError> {
    let mut added_bytes = 0;
    for step in &stage.steps {
        match step {
            RowStep::Apply(code, property) => {
                let (value, bytes) = applied(evaluate(code, &row.values, meter).await?)?;
                added_bytes += bytes;
                check_size(added_bytes, MAX_ROW_BYTES, "what APPLY adds to a row")?;
                std::mem::replace(&mut row.values[*property], value).shed(meter).await;
                meter.spend(units_for(bytes)).await;
            }
            RowStep::Filter(code) => {
                if !evaluate(code, &row.values, meter).await?.is_true() {
                    return Ok(false);
                }
            }
        }
    }
    Ok(true)
}

impl StageProgress {
    async fn add(
        &mut self,
        stage: &AggregateStage,
        mut row: AggregateRow,
        meter: &mut SearchMeter,
    ) -> Result<(), SearchError> {
        let passes = passes(stage, &mut row, meter).await;
        self.rows += u64::from(passes == Ok(true));
        let result = match (&stage.end, passes) {
            (StageEnd::Arrange(arrangement), Ok(true)) => return self.leading.add(arrangement, row, meter).await,
            (StageEnd::Group(grouping), Ok(true)) => self.groups.add(grouping, &row, meter).await,
            (_, passes) => passes.map(drop),
        };
        row.shed(meter).await;
        result
    }

    async fn shed(self, meter: &mut SearchMeter) {
        self.leading.shed(meter).await;
        self.groups.shed(meter).await;
    }

    async fn finish(self, stage: &AggregateStage, meter: &mut SearchMeter) -> Result<Vec<AggregateRow>, SearchError> {
        match &stage.end {
            StageEnd::Group(grouping) => self.groups.finish(grouping, meter).await,
            StageEnd::Arrange(arrangement) => Ok(self.leading.finish(arrangement, meter).await),
        }
    }
}

/// An aggregation under way. A core adds documents and ends with a partial result; the coordinator merges those and
/// finishes. One value may do both. After an error it is of no further use, and is to be [shed](Aggregation::shed).
#[derive(Debug)]
pub struct Aggregation {
    plan: Arc<AggregatePlan>,
    first: StageProgress,
}

impl Aggregation {
    /// Begins without rows.
    pub fn new(plan: impl Into<Arc<AggregatePlan>>) -> Aggregation {
        Aggregation { plan: plan.into(), first: StageProgress::default() }
    }

    /// Its plan.
    pub fn plan(&self) -> &AggregatePlan {
        &self.plan
    }

    /// Takes a matching document.
    ///
    /// # Errors
    /// An expression fails on it, or a limit is exceeded.
    pub async fn add(&mut self, input: AggregateInput, meter: &mut SearchMeter) -> Result<(), SearchError> {
        let row = self.plan.recipe.row(input, meter).await?;
        self.first.add(&self.plan.stages[0], row, meter).await
    }

    /// Frees it with pauses. To drop a large aggregation would hold the core.
    pub async fn shed(self, meter: &mut SearchMeter) {
        self.first.shed(meter).await;
    }

    /// Ends the work of a core.
    pub async fn into_partial(self, meter: &mut SearchMeter) -> AggregatePartial {
        let mut writer = PartialWriter::default();
        if let StageEnd::Arrange(arrangement) = &self.plan.stages[0].end {
            for row in self.first.leading.into_part(arrangement, meter).await {
                writer.push(PartialPiece::Row(row), meter).await;
            }
        }
        for (values, states) in self.first.groups.groups {
            writer.push(PartialPiece::Group(values), meter).await;
            for (index, state) in (0..).zip(states) {
                for share in state.into_shares() {
                    writer.push(PartialPiece::Share(index, share), meter).await;
                }
            }
        }
        writer.end_batch();
        AggregatePartial { rows: self.first.rows, batches: writer.batches }
    }

    /// Takes the result of a core, in any order.
    ///
    /// # Errors
    /// A limit is exceeded, or the result does not fit the plan.
    pub async fn merge(&mut self, partial: AggregatePartial, meter: &mut SearchMeter) -> Result<(), SearchError> {
        self.first.rows = self.first.rows.saturating_add(partial.rows);
        let (end, width) = (&self.plan.stages[0].end, self.plan.recipe.sources.len());
        let mut group = None;
        for batch in partial.batches {
            let mut aligned = AlignedVec::<16>::with_capacity(batch.len());
            aligned.extend_from_slice(&batch);
            let pieces = rkyv::from_bytes::<Vec<PartialPiece>, Failure>(&aligned).map_err(|_| malformed_partial())?;
            for piece in pieces {
                meter.work(LOOKUP_UNITS + units_for(piece.memory_bytes())).await?;
                match (end, piece) {
                    (StageEnd::Arrange(arrangement), PartialPiece::Row(row)) if row.values.len() == width => {
                        self.first.leading.add(arrangement, row, meter).await?;
                    }
                    (StageEnd::Group(grouping), PartialPiece::Group(values)) if values.len() == grouping.by.len() => {
                        group = Some(self.first.groups.group(grouping, values)?);
                    }
                    (StageEnd::Group(grouping), PartialPiece::Share(index, share)) => {
                        let found = group.as_mut().zip(grouping.reducers.get(index as usize));
                        let ((states, held), reducer) = found.ok_or_else(malformed_partial)?;
                        reducer.merge(&mut states[index as usize], share, held)?;
                    }
                    _ => return Err(malformed_partial()),
                }
            }
            hold(group.as_ref().map_or(0, |(_, held)| **held), meter)?;
        }
        Ok(())
    }

    /// Runs the other stages, and makes the reply or the cursor.
    ///
    /// # Errors
    /// An expression fails on a row, or a limit is exceeded.
    pub async fn finish(self, is_resp3: bool, meter: &mut SearchMeter) -> Result<AggregateOutcome, SearchError> {
        let Aggregation { plan, first: mut progress } = self;
        // The reply counts the rows that reach the first arrangement behind the last grouping.
        let mut total = progress.rows;
        for (stage, next) in plan.stages.iter().zip(&plan.stages[1..]) {
            let width = if let StageEnd::Group(grouping) = &stage.end { Some(grouping.width) } else { None };
            let mut rows = std::mem::take(&mut progress).finish(stage, meter).await?.into_iter();
            while let Some(mut row) = rows.next() {
                if let Some(width) = width {
                    row.values.reserve_exact(width - row.values.len());
                    row.values.resize(width, PropertyValue::Missing);
                }
                if let Err(error) = progress.add(next, row, meter).await {
                    shed_rows(rows, meter).await;
                    progress.shed(meter).await;
                    return Err(error);
                }
            }
            if width.is_some() {
                total = progress.rows;
            }
        }
        let rows = progress.finish(plan.stages.last().expect("a plan has a stage"), meter).await?;
        outcome(&plan, rows, total, is_resp3, meter).await
    }
}
