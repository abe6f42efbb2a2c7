//! The index of a `VECTOR` field on one core: exact for `FLAT`, and with a graph for `HNSW`.
//!
//! ```text
//!   insert ─▶ waiting ── upkeep ──▶ in the graph ── remove ──▶ masked ── upkeep ──▶ free
//!             (scanned)       └───▶ twin of an equal vector in the graph ── remove ──▶ free
//! ```
//!
//! `schema` reads definitions and vectors, and `distance` compares two. `graph` keeps the vectors and walks among
//! them, `linking` changes their links, and `index` is the face that knows documents. `query` chooses between a walk
//! and a scan. Keys, and the order of equally distant documents, are left to the caller.

mod chunks;
mod distance;
mod graph;
mod hits;
mod index;
mod linking;
mod query;
mod schema;
#[cfg(test)]
mod tests;

pub use distance::Vector;
pub use hits::VectorHit;
pub use index::VectorIndex;
pub use query::{HybridPolicy, VectorQueryOptions};
pub use schema::VectorSchema;
