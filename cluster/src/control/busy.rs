//! Takes the [notices](crate::busy) of members whose cores are late, and passes them on to this node's cores.
//!
//! A member's control plane runs on its first core. While that core is busy, a notice stands for the answers that it
//! cannot give.

use gridkv_engine::Millis;

use super::events::ControlOutput;
use super::life::OwnLife;
use crate::busy::{BusyNotice, CoreStall};
use crate::ids::NodeId;
use crate::map::MAX_MEMBERS;
use crate::planted::{Bug, Planted};

/// See the file's head.
#[derive(Debug, Default)]
pub(super) struct BusyMembers {
    pub(super) planted: Planted,
    /// For how long this node's own first core has been busy since the last round of planning.
    pub(super) own_ms: Millis,
}

impl BusyMembers {
    /// Returns the sender, if it is another member whose control plane is busy.
    pub(super) fn on_notice(&self, life: &OwnLife, notice: BusyNotice, out: &mut ControlOutput) -> Option<NodeId> {
        let map = life.map_as_member().filter(|map| map.cluster == notice.cluster && notice.life != life.me())?;
        let sender = map.present().find(|member| (member.no, member.about.boot) == (notice.life, notice.boot))?;
        let is_excused = notice.cores.contains(&(0, CoreStall::Busy)) && !self.planted.has(Bug::BusyNodeIsDown);
        if out.busy.len() < MAX_MEMBERS {
            out.busy.push(notice);
        }
        is_excused.then_some(sender.about.id)
    }
}
