//! Search for one core of a GridKV node: definitions of indexes, the indexes, queries, ranking and aggregation.
//!
//! An internal crate: any version may change it. Programs use the crate `gridkv`.
//!
//! **Pure.** It knows no store, clock, thread or socket. The driver gives it the documents of a core, and carries
//! questions to the cores and their answers back, as bytes that it does not read.
//!
//! ```text
//!   FT.SEARCH ─▶ SearchInquiry ── question ──▶ CoreIndex of each core that has some of the shards
//!                   ▲ │                       │ loads the winners through a DocumentLoader
//!                   │ └─▶ ReplyValue          │
//!                   └──────── answers ◀───────┘          one to four rounds; a core keeps nothing between them
//! ```

#![forbid(unsafe_code)]

mod aggregate;
mod allowance;
mod analysis;
mod definition;
mod document;
mod error;
mod geo;
mod hit;
mod index;
mod inquiry;
mod json_items;
mod options;
mod query;
mod reply;
mod shards;
mod sorting;
mod term;
#[cfg(test)]
mod tests;
mod text;
mod vector;
mod wire;
mod work;

pub use aggregate::{
    AggregateArguments, AggregateAttribute, AggregateCursor, AggregateInput, AggregateOutcome, AggregatePartial,
    AggregatePlan, Aggregation,
};
pub use allowance::LoadAllowance;
pub use definition::{DocumentSource, IndexDefinition};
pub use document::{DocumentLoader, IndexedDocument, LoadedDocument, WantedContent};
pub use error::SearchError;
pub use index::CoreIndex;
pub use inquiry::{InquiryKind, InquiryStep, SearchInquiry};
pub use query::explain;
pub use reply::ReplyValue;
pub use shards::ShardMask;
pub use sorting::{sort_long_items, sort_with_pauses};
pub use vector::{HybridPolicy, Vector, VectorHit, VectorIndex, VectorQueryOptions, VectorSchema};
pub use work::{SearchMeter, SearchRoom, without_pause};
