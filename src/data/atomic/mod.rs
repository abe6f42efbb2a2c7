//! Atomic work that is more than one request to one core: scripts, and transactions or commands over several cores.
//!
//! ```text
//!   work ──▶ steps ──▶ reach ──▶ part: this core's store
//!              │         ▲  └──▶ hold ──▶ part: a sibling's, which does nothing else until the work ends
//!              └▶ script ┘
//! ```
//!
//! Work runs within a [`KeySpan`]. If a script names a key beyond it, all is undone, and the [`WorkHalt`] says where to
//! try again. So nobody sees the first try.
//!
//! | file | decides |
//! |---|---|
//! | `work` | what is asked and answered, also as bytes for a primary |
//! | `steps` | which cores check a transaction, and which of its commands travel together |
//! | `reach` | which store runs a command |
//! | `across`, `patterns` | commands whose keys are on several cores, and those for all shards; the patterns of SORT |
//! | `lent` | which keys work of a cluster has in a scratch store, and which it has missed |
//! | `hold` | how a sibling is held and asked |
//! | `script`, `calls` | a core's interpreter and its budgets; what a script may call |
//! | `questions` | how a script gets the reply of a command about the node |
//! | `sources`, `libraries` | which scripts and functions a node remembers |
//!
//! Not here: what one store does ([`WorkPart`]), choosing the span, and waiting (`coordinate/`). The reasons:
//! `docs/internals/decisions/0036-holds.md`.

mod across;
#[cfg(feature = "lua")]
mod calls;
pub(crate) mod hold;
mod lent;
pub(crate) mod libraries;
mod patterns;
pub(crate) mod questions;
mod reach;
#[cfg_attr(not(feature = "lua"), path = "no_script.rs")]
pub(crate) mod script;
pub(crate) mod sources;
mod steps;
mod work;

pub(crate) use crate::data::run::WorkPart;
pub(crate) use lent::LentKeys;
pub(crate) use reach::{KeySpan, WorkReach};
pub(crate) use steps::run;
pub(crate) use work::{AtomicWork, DeferredCommand, WorkHalt, WorkResult, in_database, read_result, write_result};
