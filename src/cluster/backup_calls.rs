//! What nodes say to each other during a backup of the cluster, and where it waits on core 0.
//!
//! A node conducts at most one backup and takes part in at most one. Only the newest step and the newest answer of each
//! node wait: the conductor repeats what was lost.
//!
//! Not here: what the steps do (`commands/cluster_backup.rs`, `commands/backup_part.rs`).

use std::collections::BTreeMap;

use gridkv_cluster::ids::NodeNo;
use gridkv_engine::Millis;
use serde::{Deserialize, Serialize};

/// What the conductor of a backup asks of a node, in this order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BackupStep {
    /// Make the folder, and let no snapshot end.
    Prepare { name: String, made: Millis, has_history: bool },
    /// Note where the logs are, and hold all later output. All cores must have the map of that epoch.
    Hold { epoch: u64 },
    /// Let the output go, and confirm that it was held until now.
    Release { epoch: u64 },
    /// Link the files.
    Link,
    /// Write this manifest.
    Seal { manifest: String },
    /// All parts are whole. Keep so many scheduled backups.
    Finish { kept: Option<usize> },
    /// Remove the part. It may follow any step.
    Abort,
}

impl BackupStep {
    /// Its place in the order.
    pub(crate) fn rank(&self) -> u8 {
        match self {
            BackupStep::Prepare { .. } => 0,
            BackupStep::Hold { .. } => 1,
            BackupStep::Release { .. } => 2,
            BackupStep::Link => 3,
            BackupStep::Seal { .. } => 4,
            BackupStep::Finish { .. } => 5,
            BackupStep::Abort => 6,
        }
    }
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StepDone {
    Done,
    /// The shards that the node serves as primary, each with the term and the index of its last record.
    Held(Vec<(u16, u64, u64)>),
    Linked {
        path: String,
        files: u64,
        bytes: u64,
    },
}

/// Why a step has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StepFailure {
    pub(crate) why: String,
    /// Whether another attempt may succeed in a moment.
    pub(crate) is_passing: bool,
}

impl StepFailure {
    pub(crate) fn passing(why: impl Into<String>) -> StepFailure {
        StepFailure { why: why.into(), is_passing: true }
    }

    pub(crate) fn lasting(why: impl ToString) -> StepFailure {
        StepFailure { why: why.to_string(), is_passing: false }
    }
}

pub(crate) type StepAnswer = Result<StepDone, StepFailure>;

/// A message about the backup `id`. It travels as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BackupCall {
    Step { id: u64, step: BackupStep },
    Answer { id: u64, rank: u8, answer: StepAnswer },
}

/// What the node must do for a call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CallEffect {
    /// Start the task that takes part in this backup.
    Begin(u64),
    Reply(BackupCall),
}

#[derive(Debug, Default)]
pub(crate) struct BackupMail {
    /// The backup that this node conducts, and the rank of its present step.
    awaited: Option<(u64, u8)>,
    answers: BTreeMap<NodeNo, StepAnswer>,
    /// The backup in which this node takes part, and its conductor.
    part: Option<(u64, NodeNo)>,
    step: Option<BackupStep>,
    /// Whether a task conducts a backup.
    pub(crate) is_conducting: bool,
}

impl BackupMail {
    pub(crate) fn on_call(&mut self, from: NodeNo, call: BackupCall) -> Option<CallEffect> {
        let (id, step) = match call {
            BackupCall::Answer { id, rank, answer } => {
                self.answers.extend((self.awaited == Some((id, rank))).then_some((from, answer)));
                return None;
            }
            BackupCall::Step { id, step } => (id, step),
        };
        if self.part == Some((id, from)) {
            if self.step.as_ref().is_none_or(|waiting| waiting.rank() < step.rank()) {
                self.step = Some(step);
            }
            return None;
        }
        let answer = match step {
            BackupStep::Prepare { .. } if self.part.is_none() => {
                (self.part, self.step) = (Some((id, from)), Some(step));
                return Some(CallEffect::Begin(id));
            }
            BackupStep::Prepare { .. } => Err(StepFailure::passing("another backup is under way")),
            BackupStep::Finish { .. } | BackupStep::Abort => Ok(StepDone::Done),
            _ => Err(StepFailure::passing("it has waited too long, and given up")),
        };
        Some(CallEffect::Reply(BackupCall::Answer { id, rank: step.rank(), answer }))
    }

    /// Keeps the answers to this step from now on.
    pub(crate) fn await_answers(&mut self, id: u64, step: &BackupStep) {
        self.awaited = Some((id, step.rank()));
        self.answers.clear();
    }

    pub(crate) fn take_answers(&mut self) -> BTreeMap<NodeNo, StepAnswer> {
        std::mem::take(&mut self.answers)
    }

    pub(crate) fn take_step(&mut self) -> Option<BackupStep> {
        self.step.take()
    }

    /// This node's part has ended.
    pub(crate) fn end_part(&mut self) {
        (self.part, self.step) = (None, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::{assert_each_variant, assert_recorded};

    #[test]
    fn a_node_takes_part_in_one_backup_and_a_late_step_does_not_replace_a_newer_one() {
        let mut mail = BackupMail::default();
        let mut call = |from, id, step| mail.on_call(NodeNo(from), BackupCall::Step { id, step });
        let prepare = || BackupStep::Prepare { name: "a".into(), made: 1, has_history: false };
        let is_refusal = |effect| matches!(effect, Some(CallEffect::Reply(BackupCall::Answer { answer: Err(_), .. })));
        assert!(is_refusal(call(1, 7, BackupStep::Link)));
        assert_eq!(call(1, 7, prepare()), Some(CallEffect::Begin(7)));
        assert!(is_refusal(call(2, 8, prepare())));
        assert!(!is_refusal(call(2, 8, BackupStep::Abort)));
        assert_eq!([call(1, 7, BackupStep::Link), call(1, 7, prepare())], [None, None]);
        assert_eq!(mail.take_step(), Some(BackupStep::Link));
    }

    #[test]
    fn only_answers_to_the_present_step_are_kept() {
        let mut mail = BackupMail::default();
        mail.await_answers(7, &BackupStep::Link);
        for (from, id, rank) in [(1, 7, 3), (2, 7, 2), (3, 6, 3)] {
            mail.on_call(NodeNo(from), BackupCall::Answer { id, rank, answer: Ok(StepDone::Done) });
        }
        assert_eq!(Vec::from_iter(mail.take_answers().into_keys()), [NodeNo(1)]);
    }

    #[test]
    fn each_call_has_its_recorded_bytes() {
        use {BackupStep::*, StepDone::*};
        let steps = [
            Prepare { name: "monday".into(), made: 1, has_history: true },
            Hold { epoch: 2 },
            Release { epoch: 3 },
            Link,
            Seal { manifest: "text".into() },
            Finish { kept: Some(4) },
            Abort,
        ];
        let answers = [
            Ok(Done),
            Ok(Held(vec![(1, 2, 3)])),
            Ok(Linked { path: "/backups/monday".into(), files: 4, bytes: 5 }),
            Err(StepFailure::passing("why")),
        ];
        assert_each_variant!(
            &steps,
            Prepare { .. },
            Hold { .. },
            Release { .. },
            Link,
            Seal { .. },
            Finish { .. },
            Abort
        );
        assert_each_variant!(&answers, Ok(Done), Ok(Held(_)), Ok(Linked { .. }), Err(StepFailure { .. }));
        let mut calls = Vec::new();
        for (step, answer) in steps.into_iter().zip(answers.into_iter().cycle()) {
            calls.push(BackupCall::Answer { id: 7, rank: step.rank(), answer });
            calls.push(BackupCall::Step { id: 7, step });
        }
        assert_each_variant!(&calls, BackupCall::Step { .. }, BackupCall::Answer { .. });
        assert_recorded("backup-calls-7.txt", &calls, |call, to| serde_json::to_writer(to, call).unwrap());
    }
}
