//! Turns written steps into stages: it gives each property an index, and finds what must be loaded.
//!
//! A *stage* is some steps that take one row at a time, and then one that must see all rows: a grouping, or an
//! arrangement, which sorts and limits. Cores run the first stage. The last stage is always an arrangement.

use std::collections::{BTreeMap, BTreeSet};

use super::arguments::{AggregateArguments, PagingOptions, WrittenReducer, WrittenStep, bad_arguments};
use super::expression::{ExpressionInstruction, parse_expression};
use super::limits::{MAX_PROPERTIES, check_count};
use super::loading::{PropertySource, RowRecipe};
use super::reducers::GroupReducer;
use crate::error::{named_twice, shown};
use crate::{SearchError, WantedContent};

/// As in Redis, the rows of a last `SORTBY` that has neither `MAX` nor `LIMIT`.
const DEFAULT_SORTED_ROWS: usize = 10;

/// What an aggregation needs to know of an attribute of the schema.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AggregateAttribute {
    /// Its field or path.
    pub identifier: Vec<u8>,
    /// Whether it is `NUMERIC`.
    pub is_numeric: bool,
    /// Whether it is `SORTABLE`.
    pub is_sortable: bool,
    /// Whether steps see it in lower case unless `LOAD` names it: text or tags that are `SORTABLE` without `UNF`.
    pub is_folded: bool,
}

#[derive(Clone, Debug)]
pub(super) enum RowStep {
    /// Sets the property with this index.
    Apply(Vec<ExpressionInstruction>, usize),
    Filter(Vec<ExpressionInstruction>),
}

/// The rows of its groups have the properties `by`, those of the reducers, and up to `width` those of later steps.
#[derive(Clone, Debug)]
pub(super) struct RowGrouping {
    pub(super) by: Vec<usize>,
    pub(super) reducers: Vec<GroupReducer>,
    pub(super) width: usize,
}

/// Sorts by properties, each with whether it descends, and then by place. It keeps the rows from `offset` to `end`.
#[derive(Clone, Debug)]
pub(super) struct RowArrangement {
    pub(super) by: Vec<(usize, bool)>,
    pub(super) offset: usize,
    pub(super) end: usize,
}

#[derive(Clone, Debug)]
pub(super) enum StageEnd {
    Group(RowGrouping),
    Arrange(RowArrangement),
}

#[derive(Clone, Debug)]
pub(super) struct AggregateStage {
    pub(super) steps: Vec<RowStep>,
    pub(super) end: StageEnd,
}

/// How an aggregation runs. The same arguments, schema and query give the same plan on every core.
#[derive(Clone, Debug)]
pub struct AggregatePlan {
    pub(super) recipe: RowRecipe,
    pub(super) stages: Vec<AggregateStage>,
    /// The properties that the reply shows, by name.
    pub(super) shown: BTreeMap<Vec<u8>, usize>,
    pub(super) paging: Option<PagingOptions>,
    needs_scores: bool,
}

impl AggregatePlan {
    /// `distances` are the names that the query yields. `attribute` finds an attribute of the schema by its name.
    ///
    /// # Errors
    /// An expression or a reducer is malformed, a property is unknown, or a limit is exceeded.
    pub fn new(
        arguments: &AggregateArguments,
        is_json: bool,
        distances: &[Vec<u8>],
        attribute: impl Fn(&[u8]) -> Option<AggregateAttribute>,
    ) -> Result<AggregatePlan, SearchError> {
        let mut planner = StagePlanner {
            attribute: &attribute,
            recipe: RowRecipe { is_json, ..RowRecipe::default() },
            stages: Vec::new(),
            steps: Vec::new(),
            names: BTreeMap::new(),
            last_grouping: None,
            computed: Vec::new(),
        };
        for (index, name) in distances.iter().enumerate() {
            planner.define(name, PropertySource::Distance(index))?;
        }
        if arguments.adds_scores {
            planner.define(b"__score", PropertySource::Score)?;
        }
        planner.recipe.wanted.whole = arguments.steps.iter().any(|step| matches!(step, WrittenStep::LoadAll));
        for step in in_running_order(&arguments.steps) {
            planner.add(&step)?;
        }
        Ok(planner.finish(arguments))
    }

    /// What each matching document must be loaded with. If that is nothing, none need be loaded.
    pub fn wanted(&self) -> &WantedContent {
        &self.recipe.wanted
    }

    /// Whether it reads the scores of documents.
    pub fn needs_scores(&self) -> bool {
        self.needs_scores
    }

    /// Whether it ends in a cursor.
    pub fn has_cursor(&self) -> bool {
        self.paging.is_some()
    }
}

/// Applies two rules of Redis about a `SORTBY` and the `LIMIT` that belongs to it.
fn in_running_order(written: &[WrittenStep]) -> Vec<WrittenStep> {
    let mut steps = written.to_vec();
    let is_limit = |step: &WrittenStep| matches!(step, WrittenStep::Limit { .. });
    let is_sort = |step: &WrittenStep| matches!(step, WrittenStep::Sort { .. });
    let mut parts = steps.split_mut(|step| matches!(step, WrittenStep::Group { .. })).peekable();
    while let Some(part) = parts.next() {
        // A limit just before the first sort limits the sorted rows.
        if let Some(sort) = part.iter().position(is_sort).filter(|&sort| sort > 0 && is_limit(&part[sort - 1])) {
            part.swap(sort - 1, sort);
        }
        if parts.peek().is_none()
            && let Some(WrittenStep::Sort { max, .. }) = part.iter_mut().rfind(|step| is_sort(step) || is_limit(step))
        {
            max.get_or_insert(DEFAULT_SORTED_ROWS);
        }
    }
    steps
}

struct StagePlanner<'a> {
    attribute: &'a dyn Fn(&[u8]) -> Option<AggregateAttribute>,
    recipe: RowRecipe,
    stages: Vec<AggregateStage>,
    /// The steps of the stage that has not ended yet.
    steps: Vec<RowStep>,
    /// The properties since the last grouping. Their indexes count from 0 without a gap.
    names: BTreeMap<Vec<u8>, usize>,
    /// The index of the stage that ends in the last grouping.
    last_grouping: Option<usize>,
    /// The properties that an `APPLY` has set.
    computed: Vec<usize>,
}

impl StagePlanner<'_> {
    /// The index of a property. `source` counts only if the property is new.
    fn define(&mut self, name: &[u8], source: PropertySource) -> Result<usize, SearchError> {
        if let Some(&index) = self.names.get(name) {
            return Ok(index);
        }
        let index = self.names.len();
        check_count(index + 1, MAX_PROPERTIES, "properties in a row")?;
        self.names.insert(name.to_vec(), index);
        match self.last_grouping.map(|stage| &mut self.stages[stage].end) {
            Some(StageEnd::Group(grouping)) => grouping.width += 1,
            _ => self.recipe.sources.push(source),
        }
        Ok(index)
    }

    fn content(&mut self, identifier: &[u8], is_numeric: bool, is_folded: bool) -> PropertySource {
        let wanted = &mut self.recipe.wanted.identifiers;
        let index = wanted.iter().position(|known| known == identifier).unwrap_or_else(|| {
            wanted.push(identifier.to_vec());
            wanted.len() - 1
        });
        PropertySource::Content { index, is_numeric, is_folded }
    }

    fn load(&mut self, source: &[u8], name: &[u8]) -> Result<(), SearchError> {
        let yielded = self.names.get(source).map(|&index| self.recipe.sources[index]);
        let source = match (yielded, (self.attribute)(source)) {
            (Some(yielded @ (PropertySource::Distance(_) | PropertySource::Score)), _) => yielded,
            _ if source == b"__key" => PropertySource::Key,
            (_, Some(attribute)) => self.content(&attribute.identifier, attribute.is_numeric, false),
            _ if self.recipe.is_json && !source.starts_with(b"$") => PropertySource::Nothing,
            _ => self.content(source, false, false),
        };
        let index = self.define(name, source)?;
        // An earlier step may have loaded it by naming it.
        match (&mut self.recipe.sources[index], source) {
            (PropertySource::Content { index: known, is_folded, .. }, PropertySource::Content { index, .. })
                if *known == index =>
            {
                *is_folded = false;
            }
            (_, PropertySource::Nothing) => {}
            (known @ PropertySource::Nothing, _) if !self.computed.contains(&index) => *known = source,
            (known, _) if *known == source => {}
            _ => return Err(named_twice(name)),
        }
        Ok(())
    }

    /// The index of a property that a step reads. Before the first grouping, an attribute is loaded by being named.
    fn find(&mut self, name: &[u8], is_in_expression: bool) -> Result<usize, SearchError> {
        if let Some(&index) = self.names.get(name) {
            return Ok(index);
        }
        let unknown = |place| SearchError::new(format!("ERR Property `{}` not loaded nor in {place}", shown(name)));
        if self.last_grouping.is_some() {
            return Err(unknown("pipeline"));
        }
        let (is_json, is_whole) = (self.recipe.is_json, self.recipe.wanted.whole);
        let source = match (self.attribute)(name) {
            _ if name == b"__key" => PropertySource::Key,
            // As in Redis, `LOAD *` gives an expression a JSON document as `$` alone.
            Some(found) if is_json && is_whole && is_in_expression && !found.is_sortable => {
                return Err(unknown("pipeline"));
            }
            Some(found) => self.content(&found.identifier, found.is_numeric, found.is_folded && !is_whole),
            None if is_whole && (!is_json || name == b"$") => self.content(name, false, false),
            None => return Err(unknown("schema")),
        };
        self.define(name, source)
    }

    fn end_stage(&mut self, end: StageEnd) {
        self.stages.push(AggregateStage { steps: std::mem::take(&mut self.steps), end });
    }

    fn add(&mut self, step: &WrittenStep) -> Result<(), SearchError> {
        match step {
            WrittenStep::LoadAll | WrittenStep::Load(_) if self.last_grouping.is_some() => {
                return Err(bad_arguments("LOAD", "it cannot follow GROUPBY, because a group has no document"));
            }
            WrittenStep::LoadAll => {}
            WrittenStep::Load(loads) => loads.iter().try_for_each(|(source, name)| self.load(source, name))?,
            WrittenStep::Apply { expression, name } => {
                let code = parse_expression(expression, &mut |name| self.find(name, true))?;
                let index = self.define(name, PropertySource::Nothing)?;
                self.computed.push(index);
                self.steps.push(RowStep::Apply(code, index));
            }
            WrittenStep::Filter(expression) => {
                let code = parse_expression(expression, &mut |name| self.find(name, true))?;
                self.steps.push(RowStep::Filter(code));
            }
            WrittenStep::Group { by, reducers } => self.group(by, reducers)?,
            WrittenStep::Sort { by, max } => {
                // A property that is named again decides nothing. Without it, a comparison reads at most one row.
                let (mut keys, mut seen) = (Vec::new(), BTreeSet::new());
                for (name, is_descending) in by {
                    let property = self.find(name, false)?;
                    keys.extend(seen.insert(property).then_some((property, *is_descending)));
                }
                self.end_stage(StageEnd::Arrange(RowArrangement {
                    by: keys,
                    offset: 0,
                    end: max.unwrap_or(usize::MAX),
                }));
            }
            WrittenStep::Limit { offset, count } => self.limit(*offset, *count),
        }
        Ok(())
    }

    fn group(&mut self, names: &[Vec<u8>], written: &[WrittenReducer]) -> Result<(), SearchError> {
        let by = names.iter().map(|name| self.find(name, false)).collect::<Result<_, _>>()?;
        let reducers = written.iter().map(|reducer| GroupReducer::parse(reducer, |name| self.find(name, false)));
        let reducers = reducers.collect::<Result<_, _>>()?;
        self.last_grouping = Some(self.stages.len());
        self.end_stage(StageEnd::Group(RowGrouping { by, reducers, width: 0 }));
        self.names.clear();
        for (index, name) in names.iter().chain(written.iter().map(|reducer| &reducer.name)).enumerate() {
            if self.define(name, PropertySource::Nothing)? != index {
                return Err(named_twice(name));
            }
        }
        Ok(())
    }

    /// Joins the arrangement before it unless a filter lies between, so that a sort keeps only the rows that count.
    fn limit(&mut self, offset: usize, count: usize) {
        let keeps_rows = self.steps.iter().all(|step| matches!(step, RowStep::Apply(..)));
        match self.stages.last_mut().map(|stage| &mut stage.end) {
            Some(StageEnd::Arrange(arrangement)) if keeps_rows => {
                arrangement.offset = arrangement.offset.saturating_add(offset);
                arrangement.end = arrangement.end.min(arrangement.offset.saturating_add(count));
            }
            _ => {
                let end = offset.saturating_add(count);
                self.end_stage(StageEnd::Arrange(RowArrangement { by: Vec::new(), offset, end }));
            }
        }
    }

    fn finish(mut self, arguments: &AggregateArguments) -> AggregatePlan {
        if !self.steps.is_empty()
            || !matches!(self.stages.last(), Some(AggregateStage { end: StageEnd::Arrange(_), .. }))
        {
            self.end_stage(StageEnd::Arrange(RowArrangement { by: Vec::new(), offset: 0, end: usize::MAX }));
        }
        let StagePlanner { mut recipe, stages, names: mut shown, last_grouping, computed, .. } = self;
        if last_grouping.is_some() {
            recipe.wanted.whole = false;
        } else if recipe.is_json && arguments.shows_all_matches {
            shown.retain(|name, property| match recipe.sources[*property] {
                PropertySource::Content { index, .. } if !computed.contains(property) => {
                    recipe.verbatim.push((index, name.clone()));
                    false
                }
                _ => true,
            });
            recipe.verbatim.sort();
        }
        AggregatePlan { recipe, stages, shown, paging: arguments.paging, needs_scores: arguments.adds_scores }
    }
}
