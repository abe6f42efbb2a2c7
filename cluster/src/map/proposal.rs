//! All that a node can propose to the register of the map.
//!
//! [`MapChange`] is part of the released API and gains no variant, so other changes are added here. A proposal never
//! leaves its node: only the map that results from it does.

use super::{Candidate, Map, MapChange, MapRefusal, SwitchStep};
use crate::ids::NodeNo;

/// A change of the map.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MapProposal {
    /// A change that every cluster version has.
    Change(MapChange),
    /// As [`MapChange::Admit`], if the node's program speaks the cluster's version.
    Admit {
        /// The node.
        candidate: Candidate,
        /// The highest version that its program speaks.
        highest: u16,
    },
    /// Raises the cluster version to this program's highest. Stale if a present life or a voter has not confirmed.
    Upgrade {
        /// The lives that are known to speak that version.
        confirmed: Vec<NodeNo>,
    },
    /// A step of the switch to the replicated log. Any other change cancels the switch.
    Switch {
        /// The epoch of the map that it follows. It is stale at any other.
        epoch: u64,
        /// The step.
        step: SwitchStep,
    },
}

impl From<MapChange> for MapProposal {
    fn from(change: MapChange) -> MapProposal {
        MapProposal::Change(change)
    }
}

impl Map {
    /// Returns the map after a proposal.
    ///
    /// # Errors
    /// A [`MapRefusal`]. The result depends only on the map and the proposal.
    #[doc(hidden)]
    pub fn after(&self, proposal: &MapProposal) -> Result<Map, MapRefusal> {
        let mut next = match proposal {
            MapProposal::Switch { epoch, step } => return self.switched(*epoch, *step),
            MapProposal::Change(change) => self.apply(change),
            MapProposal::Admit { candidate, highest } => self.admitting(candidate, *highest),
            MapProposal::Upgrade { confirmed } => self.upgraded(confirmed),
        }?;
        next.cancel_switch();
        Ok(next)
    }
}
