//! What nodes say to each other when the whole cluster is shut down, and where it waits on core 0.
//!
//! ```text
//!   conductor ── Ask ──▶ each member ── Report ──▶      nothing changes
//!   conductor ── Stop ─▶ each member ── Stopping ─▶     the member ends a moment later, and hands nothing over
//! ```
//!
//! The conductor repeats what was lost. At most one question and one answer of each member wait.
//!
//! Not here: whether the cluster may stop (`commands/shutdown/`).

use std::collections::{BTreeMap, BTreeSet};

use gridkv_cluster::ids::NodeNo;
use gridkv_engine::Millis;
use serde::{Deserialize, Serialize};

/// How long a node stays after the order, so that its confirmation arrives, or can be asked for again.
const LINGER_MS: Millis = 250;

/// What ends with a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShutdownReport {
    /// Keys in all its copies.
    pub(crate) held: u64,
    /// Those of them that no other node counts.
    pub(crate) counted: u64,
    /// Whether it runs inside an application.
    pub(crate) is_embedded: bool,
}

/// A message about the shutdown `id`. It travels as JSON; its names differ from those of a backup's calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ShutdownCall {
    Ask {
        id: u64,
    },
    Report {
        id: u64,
        report: ShutdownReport,
    },
    /// Only for the incarnation `to`: a later one may have the same address.
    Stop {
        id: u64,
        to: u16,
    },
    Stopping {
        id: u64,
    },
}

/// What the node must do for a call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ShutdownEffect {
    /// Make a report for [`ShutdownMail::take_askers`].
    Report,
    Confirm(ShutdownCall),
}

/// What a conductor has heard.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShutdownAnswers {
    pub(crate) reports: BTreeMap<NodeNo, ShutdownReport>,
    pub(crate) stopping: BTreeSet<NodeNo>,
}

#[derive(Debug, Default)]
pub(crate) struct ShutdownMail {
    /// The shutdown that this node conducts.
    conducted: Option<u64>,
    pub(crate) answers: ShutdownAnswers,
    /// The conductors that wait for this node's report.
    askers: BTreeMap<NodeNo, u64>,
    is_ordered: bool,
    end_at: Option<Millis>,
}

impl ShutdownMail {
    pub(crate) fn on_call(&mut self, me: NodeNo, from: NodeNo, call: ShutdownCall) -> Option<ShutdownEffect> {
        match call {
            ShutdownCall::Ask { id } => {
                let is_first = self.askers.is_empty();
                self.askers.insert(from, id);
                return is_first.then_some(ShutdownEffect::Report);
            }
            ShutdownCall::Stop { id, to } if to == me.0 => {
                self.is_ordered = true;
                return Some(ShutdownEffect::Confirm(ShutdownCall::Stopping { id }));
            }
            ShutdownCall::Report { id, report } if self.conducted == Some(id) => {
                self.answers.reports.insert(from, report);
            }
            ShutdownCall::Stopping { id } if self.conducted == Some(id) => _ = self.answers.stopping.insert(from),
            _ => {}
        }
        None
    }

    pub(crate) fn take_askers(&mut self) -> BTreeMap<NodeNo, u64> {
        std::mem::take(&mut self.askers)
    }

    /// Keeps the answers about `id` from now on. False if another shutdown is under way here.
    pub(crate) fn begin(&mut self, id: u64) -> bool {
        !self.is_ordered && *self.conducted.get_or_insert(id) == id
    }

    pub(crate) fn finish(&mut self) {
        (self.conducted, self.answers) = Default::default();
    }

    /// Whether this node has the order to stop.
    pub(crate) fn is_ordered(&self) -> bool {
        self.is_ordered
    }

    /// Whether it must stop now. A conductor's time begins when it has told all others, so that its reply leaves.
    pub(crate) fn is_due(&mut self, now: Millis) -> bool {
        self.is_ordered && self.conducted.is_none() && *self.end_at.get_or_insert(now + LINGER_MS) <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::{assert_each_variant, assert_recorded};

    const ME: NodeNo = NodeNo(2);

    #[test]
    fn only_an_order_for_this_incarnation_stops_it_and_a_repeated_one_is_confirmed_without_delaying_the_end() {
        let mut mail = ShutdownMail::default();
        assert_eq!(mail.on_call(ME, NodeNo(1), ShutdownCall::Ask { id: 7 }), Some(ShutdownEffect::Report));
        assert_eq!(mail.on_call(ME, NodeNo(3), ShutdownCall::Ask { id: 8 }), None, "one report serves both");
        assert_eq!(mail.on_call(ME, NodeNo(1), ShutdownCall::Stop { id: 7, to: 5 }), None);
        assert!(!mail.is_ordered());
        for now in [0, 100] {
            let effect = mail.on_call(ME, NodeNo(1), ShutdownCall::Stop { id: 7, to: ME.0 });
            assert_eq!(effect, Some(ShutdownEffect::Confirm(ShutdownCall::Stopping { id: 7 })));
            assert!(!mail.is_due(now));
        }
        assert!(!mail.is_due(LINGER_MS - 1) && mail.is_due(LINGER_MS));
    }

    #[test]
    fn a_conductor_keeps_only_its_own_answers_and_goes_last() {
        let mut mail = ShutdownMail::default();
        assert!(mail.begin(7) && !mail.begin(8));
        mail.on_call(ME, NodeNo(1), ShutdownCall::Stopping { id: 7 });
        mail.on_call(ME, NodeNo(3), ShutdownCall::Stopping { id: 6 });
        mail.on_call(ME, ME, ShutdownCall::Stop { id: 7, to: ME.0 });
        assert_eq!(mail.answers.stopping, [NodeNo(1)].into());
        assert!(!mail.is_due(LINGER_MS));
        mail.finish();
        assert!(!mail.begin(9) && !mail.is_due(LINGER_MS) && mail.is_due(2 * LINGER_MS));
    }

    #[test]
    fn each_call_has_its_recorded_bytes() {
        use ShutdownCall::*;
        let (id, report) = (7, ShutdownReport { held: 1, counted: 2, is_embedded: true });
        let calls = [Ask { id }, Report { id, report }, Stop { id, to: 3 }, Stopping { id }];
        assert_each_variant!(calls, Ask { .. }, Report { .. }, Stop { .. }, Stopping { .. });
        assert_recorded("shutdown-calls-7.txt", &calls, |call, to| serde_json::to_writer(to, call).unwrap());
    }
}
