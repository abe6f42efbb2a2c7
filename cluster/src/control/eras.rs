//! Ends an era of [the sequence](crate::era): collects the reports of all primaries, and proposes what they ask for.
//!
//! The reports go to the primary of the first shard, not to the leader. The leader may be the node that has just died,
//! while that primary has to be alive for a report of its own. It usually has all shards, so no report leaves its node.
//! Cores repeat their reports, so lost messages and failed proposals need no care.

use std::collections::BTreeMap;

use super::events::ControlOutput;
use super::life::OwnLife;
use super::message::Body;
use crate::era::{EraReport, next_step};
use crate::ids::NodeNo;
use crate::map::MapProposal;
use crate::planted::Planted;

/// Brings the report of one of this node's cores to the node that collects them.
pub(super) fn send_report(life: &OwnLife, report: EraReport, out: &mut ControlOutput) {
    if let Some(peer) = life.map_as_member().and_then(|map| life.address_of(map.placements[0].primary)) {
        life.send(peer, Body::EraReport(Box::new(report)), out);
    }
}

/// The reports that were made by the newest map.
#[derive(Debug, Default)]
pub(super) struct EraReports {
    /// The era and the epoch of all reports.
    of: (u64, u64),
    /// By their first shards.
    reports: BTreeMap<u16, EraReport>,
}

impl EraReports {
    /// Returns the step to propose, if all shards have reported.
    pub(super) fn on_report(
        &mut self,
        life: &OwnLife,
        (from, report): (NodeNo, EraReport),
        planted: Planted,
    ) -> Option<MapProposal> {
        let (map, of) = (life.map_as_member()?, (report.era, report.epoch));
        if map.member(from).is_none() || usize::from(report.first_shard) >= map.placements.len() || of < self.of {
            return None;
        }
        if std::mem::replace(&mut self.of, of) != of {
            self.reports.clear();
        }
        self.reports.insert(report.first_shard, report);
        let shards: usize = self.reports.values().map(|report| usize::from(report.shards)).sum();
        (shards == map.placements.len())
            .then(|| MapProposal::Era { era: of.0, step: next_step(self.reports.values(), planted) })
    }
}
