//! Search for one core of a GridKV node: definitions of indexes, the indexes, queries, ranking and aggregation.
//!
//! An internal crate: any version may change it. Programs use the crate `gridkv`.
//!
//! **Pure.** It knows no store, clock, thread or socket. The driver gives it the documents of a core, and carries
//! questions to the cores and their answers back, as bytes that it does not read.
//!
//! ```text
//!   FT.SEARCH ─▶ Inquiry ── question ──▶ CoreIndex of each core that has some of the shards
//!                   ▲ │                       │ loads the winners through a DocumentLoader
//!                   │ └─▶ ReplyValue          │
//!                   └──────── answers ◀───────┘          one to three rounds; a core keeps nothing between them
//! ```

#![forbid(unsafe_code)]

mod aggregate;
mod document;
mod error;
mod reply;
mod shards;
mod sorting;
mod vector;
mod work;

pub use aggregate::{
    AggregateArguments, AggregateAttribute, AggregateCursor, AggregateInput, AggregateOutcome, AggregatePartial,
    AggregatePlan, Aggregation,
};
pub use document::{DocumentLoader, IndexedDocument, LoadedDocument, WantedContent};
pub use error::SearchError;
pub use reply::ReplyValue;
pub use shards::ShardMask;
pub use sorting::{sort_long_items, sort_with_pauses};
pub use vector::{HybridPolicy, Vector, VectorHit, VectorIndex, VectorQueryOptions, VectorSchema};
pub use work::{SearchMeter, without_pause};
