//! The steps of the map that take a running cluster from leaderless replication to the log.
//!
//! ```text
//!                Begin          Pause         Seal         Finish
//!   leaderless ───────▶ Repair ──────▶ Pause ──────▶ Seal ───────▶ the log, for good
//!       ▲                 │              │             │
//!       └─────────────────┴──────────────┴─────────────┘  Cancel, or any other change of the map
//! ```
//!
//! A stage lasts for exactly one map epoch. So a member that is ready in that epoch is ready in that stage, and a step
//! that names it cannot come late. `Seal` and its cancellation each begin a new epoch of every shard.
//!
//! Not here: when a step is due (`control/switching.rs`), and what a core does in a stage (`switch.rs`).

use gridkv_engine::Millis;
use rkyv::{Archive, Deserialize, Serialize};

use super::{Map, MapRefusal, NodeStorage, ReplicationMode, Stage, Standing, invalid};
use crate::ids::NodeNo;

/// How far a switch is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SwitchStage {
    /// Clients are served, and all replicas run a repair pass.
    Repair,
    /// New requests wait, and those under way end.
    Pause,
    /// Replicas take nothing but each other's entries, until they are equal.
    Seal,
}

impl SwitchStage {
    /// Its name for operators.
    pub fn name(self) -> &'static str {
        match self {
            SwitchStage::Repair => "repair",
            SwitchStage::Pause => "pause",
            SwitchStage::Seal => "seal",
        }
    }
}

/// What the map holds about the switch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ModeSwitch {
    /// `None` while no switch is under way.
    pub stage: Option<SwitchStage>,
    /// The incarnation that takes the steps; 0 while no switch is under way.
    pub by: NodeNo,
    /// After a switch: some replica may have turned entries that expire up to this time into tombstones. The log never
    /// runs a command at an earlier time.
    pub expired_until: Millis,
}

impl ModeSwitch {
    /// Whether new requests have to wait.
    pub fn is_pausing(&self) -> bool {
        matches!(self.stage, Some(SwitchStage::Pause | SwitchStage::Seal))
    }
}

/// A step of the switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SwitchStep {
    /// Begins [`SwitchStage::Repair`]. That incarnation takes the other steps.
    Begin(NodeNo),
    /// Begins [`SwitchStage::Pause`].
    Pause,
    /// Begins [`SwitchStage::Seal`].
    Seal,
    /// The cluster uses the log from now on, with this [`ModeSwitch::expired_until`].
    Finish(Millis),
    /// The cluster stays leaderless.
    Cancel,
}

impl Map {
    /// Why no switch can begin in this map, and what to do about it.
    #[doc(hidden)]
    pub fn switch_obstacle(&self) -> Option<String> {
        let member = |standing| self.members.iter().find(|m| m.standing == standing).map(|m| m.no);
        let is_over = |no| self.member(no).is_none_or(|member| member.is_over());
        let unsettled = self.placements.iter().filter(|placement| {
            placement.stage != Stage::Normal || placement.replicas.iter().any(|r| r.filling || is_over(r.node))
        });
        Some(if self.replication == ReplicationMode::Log {
            "the cluster uses the replicated log already".into()
        } else if self.switch.stage.is_some() {
            format!("member {} is switching the cluster already: wait until that has ended", self.switch.by)
        } else if self.present().any(|member| member.about.storage == NodeStorage::Scratch) {
            "the replicated log does not support the backend `lsm-memory`, which a node of this cluster has".into()
        } else if let Some(no) = member(Standing::Away) {
            format!("member {no} has stopped: start it again, or `gridkv-node admin remove {no}`")
        } else if let Some(no) = member(Standing::Draining) {
            format!("member {no} is draining: stop and remove it, or `gridkv-node admin undrain {no}`")
        } else if let count @ 1.. = unsettled.count() {
            format!("{count} shards are moving or lack a copy: wait until `gridkv-node admin status` shows none")
        } else if !self.next_voters.is_empty() {
            "the voters are being changed: try again in a few seconds".into()
        } else {
            return None;
        })
    }

    /// The map after a step that was planned at this epoch.
    pub(super) fn switched(&self, epoch: u64, step: SwitchStep) -> Result<Map, MapRefusal> {
        if epoch != self.epoch {
            return Err(MapRefusal::Stale);
        }
        let mut next = Map { epoch: epoch + 1, ..self.clone() };
        next.step_switch(step)?;
        debug_assert_eq!(next.check(), Ok(()));
        Ok(next)
    }

    fn step_switch(&mut self, step: SwitchStep) -> Result<(), MapRefusal> {
        match (self.switch.stage, step) {
            (_, SwitchStep::Begin(by)) => {
                if let Some(obstacle) = self.switch_obstacle() {
                    return Err(invalid(obstacle));
                }
                if self.present().all(|member| member.no != by) {
                    return Err(MapRefusal::Unknown(by));
                }
                (self.switch.stage, self.switch.by) = (Some(SwitchStage::Repair), by);
            }
            (Some(SwitchStage::Repair), SwitchStep::Pause) => self.switch.stage = Some(SwitchStage::Pause),
            (Some(SwitchStage::Pause), SwitchStep::Seal) => {
                self.switch.stage = Some(SwitchStage::Seal);
                self.fence_shards();
            }
            (Some(SwitchStage::Seal), SwitchStep::Finish(expired_until)) => {
                self.switch = ModeSwitch { expired_until, ..ModeSwitch::default() };
                *self = self.clone().with_log();
            }
            (Some(_), SwitchStep::Cancel) => self.cancel_switch(),
            _ => return Err(MapRefusal::Stale),
        }
        Ok(())
    }

    /// Ends the switch that is under way, if there is one.
    pub(super) fn cancel_switch(&mut self) {
        if self.switch.stage.take() == Some(SwitchStage::Seal) {
            self.fence_shards();
        }
        self.switch.by = NodeNo(0);
    }

    fn fence_shards(&mut self) {
        self.placements.iter_mut().for_each(|placement| placement.epoch = self.epoch);
    }

    /// Whether a switch is under way only where one can be.
    pub(super) fn is_switch_sound(&self) -> bool {
        self.switch.stage.is_none()
            || self.replication == ReplicationMode::Leaderless && self.member(self.switch.by).is_some()
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use crate::map::testing::three;

    pub(crate) fn step(map: &Map, step: SwitchStep) -> Result<Map, MapRefusal> {
        map.switched(map.epoch, step)
    }

    /// Three nodes at rest, and then the map of each stage.
    pub(crate) fn stages() -> [Map; 4] {
        let mut map = three();
        let steps = [None, Some(SwitchStep::Begin(NodeNo(1))), Some(SwitchStep::Pause), Some(SwitchStep::Seal)];
        steps.map(|next| {
            map = next.map_or(map.clone(), |next| step(&map, next).unwrap());
            map.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{stages, step};
    use super::*;
    use crate::map::MapChange;
    use crate::map::testing::candidate;

    #[test]
    fn only_a_sealed_map_turns_to_the_log_and_none_turns_back() {
        let [rest, repair, pause, seal] = stages();
        for map in [&rest, &repair, &pause] {
            assert_eq!(step(map, SwitchStep::Finish(7)), Err(MapRefusal::Stale));
        }
        assert!(seal.placements.iter().all(|placement| placement.epoch == seal.epoch));
        let log = step(&seal, SwitchStep::Finish(7)).unwrap();
        assert_eq!((log.replication, log.switch.stage, log.switch.expired_until), (ReplicationMode::Log, None, 7));
        assert!(log.placements.iter().all(|placement| placement.primary_epoch > seal.epoch));
        assert_eq!(step(&log, SwitchStep::Cancel), Err(MapRefusal::Stale));
        assert_eq!(log.apply(&MapChange::Lose(NodeNo(3))).unwrap().switch.expired_until, 7);
        for map in [repair, pause, seal, log] {
            assert_eq!(Map::decode(&map.encode()), Ok(map));
        }
    }

    #[test]
    fn any_other_change_cancels_the_switch_and_makes_its_steps_stale() {
        let [_, repair, pause, seal] = stages();
        for map in [&repair, &pause, &seal] {
            let next = map.apply(&MapChange::Admit(candidate(2, 9))).unwrap();
            assert_eq!((next.switch, next.replication), (ModeSwitch::default(), ReplicationMode::Leaderless));
        }
        let mut again = step(&seal, SwitchStep::Cancel).unwrap();
        assert!(again.placements.iter().all(|placement| placement.epoch > seal.epoch));
        for next in [SwitchStep::Begin(NodeNo(2)), SwitchStep::Pause, SwitchStep::Seal] {
            again = step(&again, next).unwrap();
        }
        assert_eq!(again.switched(seal.epoch, SwitchStep::Finish(0)), Err(MapRefusal::Stale));
    }

    #[test]
    fn a_switch_begins_only_in_a_cluster_at_rest() {
        let [rest, repair, ..] = stages();
        let mut on_disk = rest.clone();
        on_disk.members[1].about.storage = NodeStorage::Scratch;
        let refused = [
            (repair, "member 1 is switching"),
            (on_disk, "lsm-memory"),
            (rest.apply(&MapChange::Drain(NodeNo(2), true)).unwrap(), "member 2 is draining"),
            (rest.apply(&MapChange::Leave { incarnation: NodeNo(3), returns: true }).unwrap(), "member 3 has stopped"),
            (rest.apply(&MapChange::Lose(NodeNo(3))).unwrap(), "lack a copy"),
            (rest.apply(&MapChange::Admit(candidate(2, 9))).unwrap(), "lack a copy"),
            (rest.with_log(), "already"),
        ];
        for (map, text) in refused {
            let refusal = step(&map, SwitchStep::Begin(NodeNo(1))).unwrap_err().to_string();
            assert!(refusal.contains(text), "{refusal}");
        }
    }
}
