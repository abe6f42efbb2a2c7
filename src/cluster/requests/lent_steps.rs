//! The *steps* of a batch on lent keys: each work of its requests, and each run.
//!
//! Not here: finding and running them (`lent`).

use std::time::Duration;

use gridkv_cluster::generation::PieceRefusal;

use crate::data::atomic::AtomicWork;

/// What the lead keeps from round to round.
#[derive(Default)]
pub(super) struct LentSteps {
    pub(super) steps: Vec<LentStep>,
    pub(super) seed: u64,
    pub(super) now_us: u64,
    /// The time of all tries.
    pub(super) spent: Duration,
}

pub(super) struct LentStep {
    /// The place of its request in the batch.
    pub(super) request: usize,
    /// The oldest version of the layout by which its keys are named.
    pub(super) layout: u64,
    pub(super) content: StepContent,
}

pub(super) enum StepContent {
    Work(AtomicWork),
    /// With the first command that must not run, and why.
    Run(Option<(u32, PieceRefusal)>),
}
