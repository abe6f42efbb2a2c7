//! Takes the [heartbeats](crate::busy) of the members, and tells this node's cores of those that name a core or are
//! missing. The cores hear nothing of a member that is well, and so can sleep.
//!
//! A member's control plane runs on its first core. While that core is busy, a heartbeat stands for the answers that it
//! cannot give.

use std::collections::BTreeMap;

use gridkv_engine::Millis;

use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use crate::busy::{BusyNotice, CoreStall, NOTICE_MS};
use crate::ids::{NodeId, NodeNo};
use crate::map::MAX_MEMBERS;
use crate::planted::{Bug, Planted};

/// A heartbeat is missing so long after the last one.
const MISSING_MS: Millis = 2 * NOTICE_MS;
/// A member is not heard so long after its last heartbeat.
const UNHEARD_MS: Millis = 5 * NOTICE_MS;

#[derive(Debug, Default)]
pub(super) struct BusyMembers {
    pub(super) planted: Planted,
    /// For how long this node's own first core has been busy since the last round of planning.
    pub(super) own_ms: Millis,
    /// By member: when the cores are told that its heartbeat is missing.
    missed_at: BTreeMap<NodeNo, Millis>,
    /// By member: its last heartbeat, or the first map with it.
    heard_at: BTreeMap<NodeNo, Millis>,
}

impl BusyMembers {
    /// Expects heartbeats of the other members, if the cores rely on them.
    pub(super) fn on_map(&mut self, now: Millis, incarnation: &OwnIncarnation) {
        let map = incarnation.map_as_member().filter(|map| map.has_log());
        let others =
            map.iter().flat_map(|map| map.present()).map(|member| member.no).filter(|&no| no != incarnation.me());
        self.missed_at = others.map(|no| (no, self.missed_at.get(&no).copied().unwrap_or(now + MISSING_MS))).collect();
        self.heard_at = self.missed_at.keys().map(|no| (*no, self.heard_at.get(no).copied().unwrap_or(now))).collect();
    }

    /// `None` if no heartbeats of that member are expected.
    pub(super) fn hears(&self, now: Millis, member: NodeNo) -> Option<bool> {
        self.heard_at.get(&member).map(|at| now < at + UNHEARD_MS)
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.missed_at.values().copied().min()
    }

    pub(super) fn on_deadline(&mut self, now: Millis, out: &mut ControlOutput) {
        for (&member, at) in self.missed_at.iter_mut().filter(|(_, at)| **at <= now) {
            *at = now + NOTICE_MS;
            if !out.unheard.contains(&member) {
                out.unheard.push(member);
            }
        }
    }

    /// Returns the sender, if it is another member whose control plane is busy.
    pub(super) fn on_notice(
        &mut self,
        now: Millis,
        incarnation: &OwnIncarnation,
        notice: BusyNotice,
        out: &mut ControlOutput,
    ) -> Option<NodeId> {
        let map = incarnation
            .map_as_member()
            .filter(|map| map.cluster == notice.cluster && notice.incarnation != incarnation.me())?;
        let sender =
            map.present().find(|member| (member.no, member.about.boot) == (notice.incarnation, notice.boot))?;
        let is_excused = notice.cores.contains(&(0, CoreStall::Busy)) && !self.planted.has(Bug::BusyNodeIsDown);
        self.missed_at.entry(notice.incarnation).and_modify(|at| *at = now + MISSING_MS);
        self.heard_at.entry(notice.incarnation).and_modify(|at| *at = now);
        if notice.cores.len() + notice.held_up.len() > 0 && out.busy.len() < MAX_MEMBERS {
            out.busy.push(notice);
        }
        is_excused.then_some(sender.about.id)
    }
}
