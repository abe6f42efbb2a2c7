//! All that a node can propose to the register of the map.
//!
//! [`MapChange`] is part of the released API and gains no variant, so other changes are added here. A proposal never
//! leaves its node: only the map that results from it does.

use rkyv::{Archive, Deserialize, Serialize};

use super::{
    Candidate, CatalogStep, EraStep, LOG_4_VERSION, MAX_COPIES, Map, MapChange, MapRefusal, Quorums, SwitchStep,
    invalid, majority,
};
use crate::ids::{NodeId, NodeNo};

/// A cluster that copies a Redis or Valkey server. Only that server's changes are written, and no key ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterFollowing {
    /// The node that has the link.
    pub by: NodeId,
    /// Whether the cluster has all data of some moment of that server.
    pub is_whole: bool,
}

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
    /// Sets the number of copies, with majorities as quorums. The planner then moves the shards. Only under the log.
    Replicas(u8),
    /// Sets [`Map::following`]. Only under the log.
    Following(Option<ClusterFollowing>),
    /// The same, but only if that node still follows: it may have been replaced while it was cut off.
    StillFollowing(ClusterFollowing),
    /// Ends the branch of that map, which voters with old directories have made possible. Stale if it has ended.
    Abandon(Box<Map>),
    /// Changes the users, settings or functions that all nodes share.
    #[doc(hidden)]
    Catalog {
        /// The head of the catalog for which the step was planned; `None` if the cluster had none.
        head: Option<u64>,
        /// The step.
        step: CatalogStep,
    },
    /// As [`MapProposal::Admit`], for a node that may have ended since it asked. Stale if another node has got its
    /// address meanwhile, whose life it would end.
    #[doc(hidden)]
    AdmitAsked {
        /// The node.
        candidate: Candidate,
        /// The highest version that its program speaks.
        highest: u16,
        /// The life that it would have displaced when it asked.
        displaces: Option<NodeNo>,
    },
    /// Sets whether the cluster wants [the sequence](crate::era). The planner then gathers or spreads the primaries.
    #[doc(hidden)]
    Sequence(bool),
    /// The same, if it is the first choice. Otherwise it is stale.
    #[doc(hidden)]
    FirstSequence(bool),
    /// Raises [`Map::databases`]. Stale if the map has as many, is of an older version, or a switch is under way.
    #[doc(hidden)]
    Databases(u8),
    /// Takes an era that is ending further. Stale if it is another one, or has taken that step.
    #[doc(hidden)]
    Era {
        /// The era.
        era: u64,
        /// The step.
        step: EraStep,
    },
}

impl From<MapChange> for MapProposal {
    fn from(change: MapChange) -> MapProposal {
        MapProposal::Change(change)
    }
}

impl Map {
    /// The life of another node that this map has at a candidate's address.
    pub(crate) fn displaced_by(&self, candidate: &Candidate) -> Option<NodeNo> {
        self.present().find(|m| m.about.id != candidate.id && m.about.peer == candidate.peer).map(|m| m.no)
    }

    /// Whether the cluster has fewer databases, and can get more now. A proposal would cancel a switch.
    pub(crate) fn lacks_databases(&self, count: u8) -> bool {
        self.databases < count && self.version >= LOG_4_VERSION && self.switch.stage.is_none()
    }

    /// Returns the map after a proposal.
    ///
    /// # Errors
    /// A [`MapRefusal`]. The result depends only on the map and the proposal.
    #[doc(hidden)]
    pub fn after(&self, proposal: &MapProposal) -> Result<Map, MapRefusal> {
        let mut next = match proposal {
            MapProposal::Switch { epoch, step } => return self.switched(*epoch, *step).map(Map::stamped),
            MapProposal::Abandon(other) => self.abandoning(other),
            MapProposal::Catalog { head, step } => self.with_catalog_step(*head, step),
            MapProposal::Change(change) => self.apply(change),
            MapProposal::AdmitAsked { candidate, displaces, .. }
                if self.displaced_by(candidate).is_some_and(|life| Some(life) != *displaces) =>
            {
                Err(MapRefusal::Stale)
            }
            MapProposal::Admit { candidate, highest } | MapProposal::AdmitAsked { candidate, highest, .. } => {
                self.admitting(candidate, *highest)
            }
            MapProposal::Upgrade { confirmed } => self.upgraded(confirmed),
            &MapProposal::Sequence(is_wanted) => self.wanting_sequence(is_wanted),
            &MapProposal::FirstSequence(is_wanted) if self.awaits_sequence_choice() => self.wanting_sequence(is_wanted),
            MapProposal::FirstSequence(_) => Err(MapRefusal::Stale),
            &MapProposal::Databases(databases) if self.lacks_databases(databases) => {
                Ok(Map { epoch: self.epoch + 1, databases, ..self.clone() })
            }
            MapProposal::Databases(_) => Err(MapRefusal::Stale),
            MapProposal::Era { era, step } => self.after_era_step(*era, step),
            MapProposal::Replicas(_) | MapProposal::Following(_) if !self.has_log() => Err(invalid(
                "this needs the replicated log: run `gridkv-node admin upgrade`, then `admin replication log`",
            )),
            MapProposal::Replicas(n) if !(1..=MAX_COPIES).contains(&usize::from(*n)) => {
                Err(invalid(format!("a shard has 1 to {MAX_COPIES} copies")))
            }
            &MapProposal::Replicas(n) => {
                let most = majority(n.into()) as u8;
                Ok(Map { epoch: self.epoch + 1, quorums: Quorums { n, w: most, r: most }, ..self.clone() })
            }
            &MapProposal::StillFollowing(now) => match self.following.filter(|before| before.by == now.by) {
                Some(_) => Ok(Map { epoch: self.epoch + 1, following: Some(now), ..self.clone() }),
                None => Err(invalid("this node no longer follows a server for the cluster")),
            },
            &MapProposal::Following(following) => Ok(Map { epoch: self.epoch + 1, following, ..self.clone() }),
        }?;
        next.cancel_switch();
        next.settle_era(self);
        Ok(next.stamped())
    }
}
