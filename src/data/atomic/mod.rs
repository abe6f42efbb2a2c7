//! Atomic work that is more than one request to one core: scripts, and transactions or commands over several cores.
//!
//! ```text
//!   work ──▶ steps ──▶ reach ──▶ part: this core's store, or a scratch store with remote keys
//!              └▶ script ─┘
//! ```
//!
//! Work runs within a [`KeySpan`]. If a script names a key beyond it, all is undone, and the [`WorkHalt`] says where to
//! try again. So nobody sees the first try.
//!
//! | file | decides |
//! |---|---|
//! | `work` | what is asked and answered, also as bytes for a primary |
//! | `error` | what a failure says about the work |
//! | `steps` | what is checked before the first step, and how each kind of step runs |
//! | `direct` | how a script runs without a task, on the core of its keys |
//! | `reach` | whether work may use a key |
//! | `remote_keys` | which keys work has in a scratch store, and which it has missed |
//! | `scratch` | that store itself |
//! | `remote_reads` | what their owners give for that |
//! | `distant`, `distant_commands` | how commands run on a large collection that stays with its owner |
//! | `all_keys` | commands like `KEYS` and `FLUSHDB` on such keys |
//! | `swap` | `SWAPDB` on them |
//! | `script`, `calls` | a core's interpreter and its budgets; what a script may call |
//! | `questions` | how a script gets the reply of a command about the node |
//! | `sources`, `libraries` | which scripts and functions a node remembers |
//!
//! Not here: what one store does ([`WorkPart`]), choosing the span, and waiting (`coordinate/`). The reasons:
//! `docs/internals/decisions/0036-locks-between-cores.md`.

mod all_keys;
#[cfg(feature = "lua")]
mod calls;
pub(crate) mod direct;
pub(crate) mod distant;
mod distant_commands;
mod error;
pub(crate) mod libraries;
pub(crate) mod questions;
mod reach;
mod remote_keys;
pub(crate) mod remote_reads;
pub(crate) mod repeats;
mod scratch;
#[cfg_attr(not(feature = "lua"), path = "no_script.rs")]
pub(crate) mod script;
pub(crate) mod sources;
mod steps;
mod swap;
mod work;

pub(crate) use crate::data::run::WorkPart;
pub(crate) use error::{NO_LOG, WorkError};
pub(crate) use reach::{FurtherShards, KeySpan, WorkReach, is_in_the_way};
pub(crate) use remote_keys::{ROUND_SLICE, RemoteKeys, RemoteKeysRun, SEQUENCED_SCRIPT, is_blind, is_prepared};
pub(crate) use scratch::foresee;
pub(crate) use steps::run;
pub(crate) use work::{
    AtomicWork, DeferredCommand, MessageTurn, ROUND_BYTES, ReplyAllowance, WorkHalt, WorkResult, in_database,
    read_result, write_result,
};

/// The scratch store and the interpreter of a core. Each is made at its first use, and is lost in a panic.
#[derive(Default)]
pub(crate) struct WorkTools {
    scratch: scratch::ScratchSlot,
    #[cfg(feature = "lua")]
    lua: script::CoreInterpreter,
}

impl WorkTools {
    /// The hashes of the keys that work has read on loan since the last call.
    pub(crate) fn take_first_reads(&mut self) -> Vec<gridkv_engine::hash::KeyHash> {
        self.scratch.take_first_reads()
    }
}
