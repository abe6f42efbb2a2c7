//! What a client asks: the text of a query as clauses, the options around it, and whether one document matches.
//!
//! The coordinator and each core read the same arguments with the same definition, and so get the same request.

mod clause;
mod explain;
mod judge;
mod parser;
mod request;
mod scanner;
mod scorer;

pub(crate) use clause::{ClauseKind, VectorReach};
pub use explain::explain;
pub(crate) use judge::DocumentJudge;
pub(crate) use request::{ReturnedValue, SearchRequest, SortTarget};
pub(crate) use scorer::{IndexCounts, ScoreFormula};
