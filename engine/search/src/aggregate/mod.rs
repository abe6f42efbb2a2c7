//! `FT.AGGREGATE` behind its query: rows of matching documents go through steps that compute, filter, group and sort.
//!
//! ```text
//!   AggregateArguments ─▶ AggregatePlan                                          on every core, from the same words
//!
//!   each core:    Aggregation::add ─▶ APPLY, FILTER ─▶ the first GROUPBY, SORTBY or LIMIT ─▶ AggregatePartial
//!   coordinator:  Aggregation::merge ────────────────▶ the same step ─▶ the other steps ─▶ reply, or AggregateCursor
//! ```
//!
//! **A result depends only on the set of documents**, not on their cores or their order. Every row has a place, at
//! first its key, that breaks ties. Groups go by their values, sums are exact, and samples are chosen by a hash.
//!
//! The query is not here. The caller finds the documents, and gives each exactly once to some core's `Aggregation`.

mod admission;
mod arguments;
mod collector;
mod cursor;
mod dates;
mod evaluation;
mod exact_sum;
mod expression;
mod functions;
mod limits;
mod loading;
mod output;
mod plan;
mod reducers;
mod run;
mod shapes;
#[cfg(test)]
mod tests;
mod value;

pub(crate) use admission::DocumentFilter;
pub use arguments::AggregateArguments;
pub use cursor::AggregateCursor;
pub(crate) use limits::MAX_ROW_BYTES;
pub use loading::AggregateInput;
pub use output::AggregateOutcome;
pub use plan::{AggregateAttribute, AggregatePlan};
pub use run::{AggregatePartial, Aggregation};
pub(crate) use value::number_text;
