//! When the switch to the replicated log takes its next step, and when it is cancelled.
//!
//! ```text
//!   cores ── ready ──▶ their node ── report ──▶ the node that switches ── all are ready: next step ──▶ the map
//! ```
//!
//! The node that got the operator's order takes the steps. The voters cancel the switch if that node fails. Time only
//! decides when to cancel, which is always safe: each step names its map epoch, and the register chooses one of them.
//!
//! Not here: what a step changes (`map/switching.rs`), and when a core is ready (`switch.rs`).

// The text of each failure is its documentation.
#![allow(missing_docs)]

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use gridkv_engine::Millis;

use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use super::message::{Body, Sender, SwitchReport};
use crate::ids::{NodeNo, Now};
use crate::map::{Map, MapChange, ReplicationMode, SwitchStage, SwitchStep};

/// How long requests may wait before the switch is cancelled.
const PAUSE_MS: Millis = 1000;
/// How much longer the first voter leaves that to the node that switches, and each further voter to the one before.
const VOTER_MS: Millis = 300;
/// The time between two reports of a member.
const REPORT_MS: Millis = 50;
/// The pause begins only if every report is at most this old.
const FRESH_MS: Millis = 500;
/// A member that is silent for so long ends the repair pass.
const SILENT_MS: Millis = 3000;
/// When a step is proposed again, if the proposer was busy.
const AGAIN_MS: Millis = 5;
/// By how much the times up to which members have expired entries may differ. Entries may expire so much too early.
const APART_MS: Millis = 5000;

/// A core has done its part of a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoreReady {
    /// The epoch of the map that has this stage.
    pub epoch: u64,
    /// The core's first shard.
    pub first_shard: u16,
    /// It has turned no entry into a tombstone that expires after this time.
    pub expired_until: Millis,
}

/// Why the cluster has stayed leaderless. Nothing is lost, and the switch can be begun again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SwitchFailure {
    #[error("member {0} does not answer: start it, or remove it if it will not return")]
    Silent(NodeNo),
    #[error("the clock of member {0} is too far from those of the others: correct it (NTP)")]
    WrongClock(NodeNo),
    #[error(
        "member {0} has expired keys {1} s ahead of time, because a clock is or was wrong: correct the clocks, then \
         wait that long or restart this member"
    )]
    ExpiredEarly(NodeNo, u64),
    #[error("member {0} is stopping: wait until it is back or gone")]
    Stopping(NodeNo),
    #[error("member {0} did not end its requests within {PAUSE_MS} ms: check that it runs, or choose a quieter time")]
    StillServing(NodeNo),
    #[error(
        "member {0} did not find its copies equal to all others within {PAUSE_MS} ms: check that all members run and \
         have free memory, and try again in two minutes"
    )]
    Unequal(NodeNo),
    #[error("the map has changed meanwhile, or this node was too slow: wait until `gridkv-node admin status` says ok")]
    Interrupted,
}

/// How the last switch that this node began has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SwitchEnd {
    /// `None` if the cluster uses the log.
    pub failure: Option<SwitchFailure>,
    /// For how long this node's map made requests wait.
    pub paused_ms: Millis,
}

#[derive(Debug, Default)]
pub(super) struct Switching {
    /// When to report and to look at the reports; `None` while no switch is under way.
    look_at: Option<Millis>,
    report_at: Millis,
    /// When this node learned of the stage, and of the pause.
    stage_at: Millis,
    paused_at: Option<Millis>,
    /// The cores that are ready in this stage, by their first shards, each with [`CoreReady::expired_until`].
    cores: BTreeMap<u16, Millis>,
    /// If this node switches: the last report of each member in this stage, and when it came.
    reports: BTreeMap<NodeNo, (SwitchReport, Millis)>,
    is_mine: bool,
    /// Why this node has proposed to cancel.
    failure: Option<SwitchFailure>,
    end: Option<SwitchEnd>,
}

impl Switching {
    pub(super) fn end(&self) -> Option<SwitchEnd> {
        self.end
    }

    /// A new map has ended the stage, if there was one.
    pub(super) fn on_map(&mut self, now: Now, map: &Map, me: NodeNo) {
        let is_mine = map.switch.stage.is_some() && map.switch.by == me;
        let mut end = self.end.filter(|_| map.switch.stage.is_none());
        if self.is_mine && !is_mine {
            let failure = self.failure.unwrap_or(SwitchFailure::Interrupted);
            let paused_ms = self.paused_at.map_or(0, |at| now.mono - at);
            end = Some(SwitchEnd { failure: (map.replication != ReplicationMode::Log).then_some(failure), paused_ms });
        }
        *self = Switching {
            look_at: map.switch.stage.map(|_| now.mono),
            stage_at: now.mono,
            paused_at: map.switch.is_pausing().then(|| self.paused_at.unwrap_or(now.mono)),
            is_mine,
            end,
            ..Switching::default()
        };
    }

    pub(super) fn on_core_ready(&mut self, now: Now, incarnation: &OwnIncarnation, ready: CoreReady) {
        if self.look_at.is_some() && ready.epoch == incarnation.epoch() {
            self.cores.insert(ready.first_shard, ready.expired_until);
            (self.look_at, self.report_at) = (Some(now.mono), now.mono);
        }
    }

    pub(super) fn on_report(&mut self, now: Now, incarnation: &OwnIncarnation, sender: &Sender, report: SwitchReport) {
        let is_member = incarnation.map().is_some_and(|map| map.member(sender.no).is_some());
        if self.is_mine && is_member && sender.epoch == incarnation.epoch() {
            // Reports may overtake each other, and a member that was ready stays so.
            if report != SwitchReport::Working || !self.reports.contains_key(&sender.no) {
                self.reports.insert(sender.no, (report, now.mono));
            }
            self.reports.entry(sender.no).and_modify(|(_, at)| *at = now.mono);
            self.look_at = Some(now.mono);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.look_at
    }

    /// Reports to the node that switches, and returns the step that is due. `trouble` is this node's, if it has any.
    pub(super) fn on_deadline(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        alive: &BTreeSet<NodeNo>,
        trouble: Option<SwitchReport>,
        out: &mut ControlOutput,
    ) -> Option<MapChange> {
        self.look_at.take_if(|at| *at <= now.mono)?;
        let map = incarnation.map_as_member()?;
        let stage = map.switch.stage?;
        if self.report_at <= now.mono {
            self.report_at = now.mono + REPORT_MS;
            let report = trouble.unwrap_or(match self.cores.len() == usize::from(incarnation.about().cores) {
                true => SwitchReport::Ready { expired_until: self.cores.values().fold(now.wall, |a, &b| a.max(b)) },
                false => SwitchReport::Working,
            });
            incarnation
                .address_of(map.switch.by)
                .into_iter()
                .for_each(|to| incarnation.send(to, Body::Switch(report), out));
        }
        let step = if self.is_mine {
            self.next_step(now, map, stage, alive).unwrap_or_else(|failure| {
                self.failure.get_or_insert(failure);
                Some(SwitchStep::Cancel)
            })
        } else {
            self.is_abandoned(now, incarnation, map, alive).then_some(SwitchStep::Cancel)
        };
        self.look_at = Some(if step.is_some() { now.mono + AGAIN_MS } else { self.report_at });
        step.map(|step| MapChange::Switch { epoch: map.epoch, step })
    }

    /// The addresses of the members whose first report in this stage is late. They may lack its map.
    pub(super) fn unheard(&self, now: Now, incarnation: &OwnIncarnation) -> Vec<SocketAddr> {
        let map = incarnation.map().filter(|_| self.is_mine && self.stage_at + REPORT_MS <= now.mono);
        let members = map.into_iter().flat_map(|map| map.present());
        members.filter(|member| !self.reports.contains_key(&member.no)).map(|member| member.about.peer).collect()
    }

    /// The step of the node that switches; `None` while it waits for a member.
    fn next_step(
        &self,
        now: Now,
        map: &Map,
        stage: SwitchStage,
        alive: &BTreeSet<NodeNo>,
    ) -> Result<Option<SwitchStep>, SwitchFailure> {
        if let Some(failure) = self.failure {
            return Err(failure);
        }
        let (mut awaited, mut earliest, mut latest) = (None, now.wall, (now.wall, map.switch.by));
        let mut quietest = (now.mono, map.switch.by);
        for no in map.present().map(|member| member.no) {
            let (report, at) = self.reports.get(&no).copied().unwrap_or((SwitchReport::Working, self.stage_at));
            quietest = quietest.min((at, no));
            match report {
                _ if !alive.contains(&no) || at + SILENT_MS <= now.mono => return Err(SwitchFailure::Silent(no)),
                SwitchReport::WrongClock => return Err(SwitchFailure::WrongClock(no)),
                SwitchReport::Stopping => return Err(SwitchFailure::Stopping(no)),
                SwitchReport::Ready { expired_until } if stage != SwitchStage::Repair || now.mono < at + FRESH_MS => {
                    (earliest, latest) = (earliest.min(expired_until), latest.max((expired_until, no)));
                }
                // The one that has been silent longest holds the others up.
                _ => awaited = Some(awaited.unwrap_or((at, no)).min((at, no))),
            }
        }
        let is_overdue = self.paused_at.is_some_and(|at| at + PAUSE_MS <= now.mono);
        match (awaited, stage) {
            // It may be ready itself, and owe the others its digests.
            (Some(_), _) if is_overdue && quietest.0 + FRESH_MS <= now.mono => Err(SwitchFailure::Silent(quietest.1)),
            (Some((_, no)), SwitchStage::Pause) if is_overdue => Err(SwitchFailure::StillServing(no)),
            (Some((_, no)), SwitchStage::Seal) if is_overdue => Err(SwitchFailure::Unequal(no)),
            (Some(_), _) => Ok(None),
            _ if latest.0 - earliest > APART_MS => {
                Err(SwitchFailure::ExpiredEarly(latest.1, (latest.0 - earliest).div_ceil(1000)))
            }
            (None, SwitchStage::Repair) => Ok(Some(SwitchStep::Pause)),
            (None, SwitchStage::Pause) => Ok(Some(SwitchStep::Seal)),
            (None, SwitchStage::Seal) => Ok(Some(SwitchStep::Finish(latest.0))),
        }
    }

    /// Whether this node is a voter, and must cancel in place of the node that switches.
    fn is_abandoned(&self, now: Now, incarnation: &OwnIncarnation, map: &Map, alive: &BTreeSet<NodeNo>) -> bool {
        let Some(rank) = map.voters.iter().position(|seat| Some(*seat) == incarnation.seat()) else { return false };
        let patience = PAUSE_MS + VOTER_MS * (rank as Millis + 1);
        !alive.contains(&map.switch.by) || self.paused_at.is_some_and(|at| at + patience <= now.mono)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::switch_testing::stages;

    const WALL: Millis = 1_000_000;
    const READY: SwitchReport = SwitchReport::Ready { expired_until: WALL };

    /// The step at `mono` of a stage that began at 0. Two members are ready, and the third has said this at that time.
    fn step(stage: usize, mono: Millis, third: (SwitchReport, Millis)) -> Result<Option<SwitchStep>, SwitchFailure> {
        let (map, mut switching) = (&stages()[stage], Switching::default());
        switching.on_map(Now { mono: 0, wall: WALL }, map, NodeNo(1));
        switching.reports = [(NodeNo(1), (READY, mono)), (NodeNo(2), (READY, mono)), (NodeNo(3), third)].into();
        let alive = [1, 2, 3].map(NodeNo).into();
        switching.next_step(Now { mono, wall: WALL }, map, map.switch.stage.unwrap(), &alive)
    }

    #[test]
    fn a_member_that_is_ready_and_falls_silent_is_named_instead_of_those_that_wait_for_it() {
        let (map, mut switching) = (&stages()[3], Switching::default());
        assert_eq!(map.switch.stage, Some(SwitchStage::Seal));
        switching.on_map(Now { mono: 0, wall: WALL }, map, NodeNo(1));
        let waiting = (SwitchReport::Working, PAUSE_MS);
        switching.reports = [(NodeNo(1), waiting), (NodeNo(2), waiting), (NodeNo(3), (READY, 10))].into();
        let alive = [1, 2, 3].map(NodeNo).into();
        let step = switching.next_step(Now { mono: PAUSE_MS, wall: WALL }, map, SwitchStage::Seal, &alive);
        assert_eq!(step, Err(SwitchFailure::Silent(NodeNo(3))));
    }

    #[test]
    fn a_step_needs_every_member_and_a_failure_names_the_one_that_is_missing() {
        use SwitchFailure::*;
        let (working, third) = (SwitchReport::Working, NodeNo(3));
        let ahead = |ms| SwitchReport::Ready { expired_until: WALL + ms };
        let cases = [
            // The repair pass may take long, but the pause begins only if all have just been heard.
            (1, 60_000, (working, 60_000), Ok(None)),
            (1, 2000, (READY, 1000), Ok(None)),
            (1, 4000, (READY, 1000), Err(Silent(third))),
            (1, 10, (READY, 10), Ok(Some(SwitchStep::Pause))),
            (1, 10, (SwitchReport::WrongClock, 10), Err(WrongClock(third))),
            (1, 10, (SwitchReport::Stopping, 10), Err(Stopping(third))),
            (1, 10, (ahead(60_000), 10), Err(ExpiredEarly(third, 60))),
            (2, PAUSE_MS - 1, (working, 990), Ok(None)),
            (2, PAUSE_MS, (working, 990), Err(StillServing(third))),
            (2, PAUSE_MS, (working, 0), Err(Silent(third))),
            (2, 10, (READY, 10), Ok(Some(SwitchStep::Seal))),
            (3, PAUSE_MS, (working, 990), Err(Unequal(third))),
            (3, 10, (ahead(300), 10), Ok(Some(SwitchStep::Finish(WALL + 300)))),
        ];
        for (stage, mono, report, wanted) in cases {
            assert_eq!(step(stage, mono, report), wanted, "stage {stage} at {mono}: {report:?}");
        }
    }
}
