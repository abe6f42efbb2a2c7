//! Ends a generation of [the sequence](crate::generation): collects the reports of the primaries, and proposes what
//! they ask for.
//!
//! The reports go to the primary of the lead's shard, not to the leader. The leader may be the node that has just died,
//! while that primary has to be alive for a report of its own. It is usually the sequencer, so a shard that cannot
//! reach the sequencer stays left out. Cores repeat their reports, so lost messages and failed proposals need no care.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use super::message::Body;
use crate::generation::{GenerationReport, PartsReport, next_step};
use crate::ids::NodeNo;
use crate::map::{GenerationStage, GenerationStep, Map, MapChange};
use crate::planted::{Bug, Planted};

/// For how long a spread generation waits for the report of a shard. That is time for the usual promotion.
const PATIENCE_MS: Millis = 400;

/// Brings the report of one of this node's cores to the node that collects them.
pub(super) fn send_report(incarnation: &OwnIncarnation, report: GenerationReport, out: &mut ControlOutput) {
    if let Some(peer) =
        incarnation.map_as_member().and_then(|map| incarnation.address_of(map.placement(map.lead_shard()).primary))
    {
        incarnation.send(peer, Body::GenerationReport(Box::new(report)), out);
    }
}

/// The reports that were made by the newest map.
#[derive(Debug, Default)]
pub(super) struct GenerationReports {
    /// The epoch of all reports, and when the first of them has come.
    epoch: u64,
    since: Millis,
    /// By the node and the first shard of their cores.
    reports: BTreeMap<(NodeNo, u16), PartsReport>,
}

impl GenerationReports {
    /// Returns the step to propose, if any.
    pub(super) fn on_report(
        &mut self,
        (now, incarnation): (Millis, &OwnIncarnation),
        (from, report): (NodeNo, GenerationReport),
        planted: Planted,
    ) -> Option<MapChange> {
        let map = incarnation.map_as_member().filter(|map| map.member(from).is_some())?;
        let report = match report {
            GenerationReport::Parts(report) => report,
            GenerationReport::Stalled(generation) => {
                return Some(MapChange::Generation { generation, step: GenerationStep::Close });
            }
            GenerationReport::Returned(shards) => {
                return Some(MapChange::Generation {
                    generation: map.sequence.generation,
                    step: GenerationStep::Readmit(shards),
                });
            }
        };
        if report.epoch < self.epoch || usize::from(report.first_shard) >= map.placements.len() {
            return None;
        } else if report.epoch > self.epoch {
            *self = GenerationReports { epoch: report.epoch, since: now, reports: BTreeMap::new() };
        }
        self.reports.insert((from, report.first_shard), report);
        // Only the map of the reports says which shards take part.
        let step = (map.epoch == self.epoch).then(|| self.step(now, map, planted))??;
        Some(MapChange::Generation { generation: map.sequence.generation, step })
    }

    fn step(&self, now: Millis, map: &Map, planted: Planted) -> Option<GenerationStep> {
        let reported = BTreeSet::from_iter(self.reports.values().flat_map(|report| &report.shards));
        let is_missing = |shard: &u16| !reported.contains(shard) && map.left_out(ShardId(*shard)).is_none();
        let mut left_out = Vec::from_iter((0..map.placements.len() as u16).filter(is_missing));
        let knows_cut = map.sequence.stage != GenerationStage::Closed
            || self.reports.values().any(|report| report.watermark.is_some())
            || planted.has(Bug::CutWithoutLead);
        let may_go_on = map.may_leave_out() && self.since + PATIENCE_MS <= now && knows_cut;
        if !left_out.is_empty() && !may_go_on {
            return None;
        }
        left_out.extend(self.reports.values().flat_map(|report| &report.blocked));
        match map.sequence.stage {
            GenerationStage::Closed => Some(next_step(self.reports.values(), left_out, planted)),
            GenerationStage::Cut(_) => Some(GenerationStep::End(left_out)),
            GenerationStage::Open | GenerationStage::Over => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::testing::{candidate, three};
    use crate::map::{ClusterSequence, MapChange};

    #[test]
    fn a_cut_that_lacks_a_report_waits_for_the_watermark_of_the_lead() {
        let sequence = ClusterSequence { is_wanted: true, generation: 1, stage: GenerationStage::Closed };
        let map = Map { sequence, ..three().with_log().apply(&MapChange::Admit(candidate(4, 1))).unwrap() };
        let step = |now, watermark, planted| {
            let report = PartsReport { shards: (1..32).collect(), watermark, ..PartsReport::default() };
            GenerationReports { reports: [((NodeNo(1), 0), report)].into(), ..GenerationReports::default() }
                .step(now, &map, planted)
        };
        let cut = |number| Some(GenerationStep::Cut { number, shards: Vec::new(), left_out: vec![0] });
        assert_eq!(step(PATIENCE_MS - 1, Some(7), Planted::default()), None);
        assert_eq!(step(PATIENCE_MS, Some(7), Planted::default()), cut(7));
        assert_eq!(step(PATIENCE_MS, None, Planted::default()), None);
        // Without the rule, batches that were answered would be dropped.
        assert_eq!(step(PATIENCE_MS, None, Planted::with(Bug::CutWithoutLead)), cut(0));
    }
}
