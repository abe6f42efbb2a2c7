//! All that a node can propose to the register of the map, and which rule makes the next map of each.
//!
//! A change never leaves its node: only the map that results from it does.

use super::{
    Candidate, CatalogStep, ClusterFollowing, GenerationStep, MAX_COPIES, Map, MapRefusal, Quorums, ShardStep,
    Standing, SwitchStep, TAKEOVER_EPOCHS, check_program, invalid, majority,
};
use crate::ids::NodeNo;

/// The possible changes of a map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MapChange {
    /// Begins a new incarnation of a node. It changes only the epoch if that has no free number for the incarnation.
    Admit(Candidate),
    /// The same for another node that has asked for it, and may have ended since. Stale if a further node has got its
    /// address meanwhile, whose incarnation it would end. Refused unless its program speaks the cluster's version.
    AdmitAsked {
        /// The node.
        candidate: Candidate,
        /// The highest version that its program speaks.
        highest: u16,
        /// The incarnation that it would have displaced when it asked.
        displaces: Option<NodeNo>,
    },
    /// An incarnation has ended, or the cluster continues without it.
    Lose(NodeNo),
    /// As [`MapChange::Lose`], but only if the map has not changed since the decision. A node that was paused for
    /// a while does not know which nodes have returned since.
    GiveUp {
        /// The incarnation.
        incarnation: NodeNo,
        /// The epoch of the map at the decision.
        epoch: u64,
    },
    /// Whether to move a node's shards away. `false` cancels it.
    Drain(NodeNo, bool),
    /// Ends an incarnation because its node stops. Refused while this would lose data ([`Map::needing`]): if several
    /// nodes leave at once, only as many may go as can be spared.
    Leave {
        /// The incarnation.
        incarnation: NodeNo,
        /// Whether the node will return as another incarnation.
        returns: bool,
    },
    /// Begins to change the voters to these seats.
    Voters(Vec<NodeNo>),
    /// Ends the change of voters.
    VotersDone,
    /// Changes of placements. Those whose epoch matches are applied.
    Steps(Vec<ShardStep>),
    /// Goes on without a majority of the voters, on an operator's word that it is lost: one incarnation votes alone,
    /// and all incarnations that it cannot reach are given up. The former voters are not asked
    /// (`docs/internals/protocols/map.md`).
    TakeOver {
        /// The incarnation that votes from now on.
        incarnation: NodeNo,
        /// The incarnations that it can reach.
        reachable: Vec<NodeNo>,
    },
    /// Raises the cluster version to this program's highest. Stale if a present incarnation or a voter has not
    /// confirmed.
    Upgrade {
        /// The incarnations that are known to speak that version.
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
    Catalog {
        /// The head of the catalog for which the step was planned; `None` if the cluster had none.
        head: Option<u64>,
        /// The step.
        step: CatalogStep,
    },
    /// Sets whether the cluster wants [the sequence](crate::generation). The planner then gathers or spreads the
    /// primaries.
    Sequence(bool),
    /// The same, if it is the first choice. Otherwise it is stale.
    FirstSequence(bool),
    /// Raises [`Map::databases`]. Stale if the map has as many, or a switch is under way.
    Databases(u8),
    /// Takes a generation that is ending further. Stale if it is another one, or has taken that step.
    Generation {
        /// The generation.
        generation: u64,
        /// The step.
        step: GenerationStep,
    },
}

impl Map {
    /// The incarnation of another node that this map has at a candidate's address.
    pub(crate) fn displaced_by(&self, candidate: &Candidate) -> Option<NodeNo> {
        self.present().find(|m| m.about.id != candidate.id && m.about.peer == candidate.peer).map(|m| m.no)
    }

    /// Whether the cluster has fewer databases, and can get more now. A proposal would cancel a switch.
    pub(crate) fn lacks_databases(&self, count: u8) -> bool {
        self.databases < count && self.switch.stage.is_none()
    }

    /// Returns the map that the register chooses for a change.
    ///
    /// # Errors
    /// As [`Map::apply`].
    #[doc(hidden)]
    pub fn after(&self, change: &MapChange) -> Result<Map, MapRefusal> {
        self.apply(change).map(Map::stamped)
    }

    /// Returns the map after a change, without an id of its own. That is enough to look ahead.
    ///
    /// # Errors
    /// A [`MapRefusal`]. The result depends only on the map and the change, so every node gets the same map.
    #[doc(hidden)]
    pub fn apply(&self, change: &MapChange) -> Result<Map, MapRefusal> {
        let mut next = self.clone();
        next.epoch += 1;
        match change {
            MapChange::Admit(candidate) => next.admit(candidate)?,
            MapChange::AdmitAsked { candidate, highest, displaces } => {
                if self.displaced_by(candidate).is_some_and(|incarnation| Some(incarnation) != *displaces) {
                    return Err(MapRefusal::Stale);
                }
                check_program(self.version, *highest).map_err(invalid)?;
                next.admit(candidate)?;
            }
            MapChange::GiveUp { epoch, .. } if *epoch != self.epoch => return Err(MapRefusal::Stale),
            MapChange::Lose(no) | MapChange::GiveUp { incarnation: no, .. } => {
                next.known(*no)?;
                next.note_replaced(*no);
                next.lose(*no);
            }
            MapChange::Drain(no, draining) => {
                let member = next.known(*no)?;
                if member.is_over() {
                    return Err(invalid("this life of the node is over"));
                }
                member.standing = if *draining { Standing::Draining } else { Standing::Up };
            }
            MapChange::Leave { incarnation, returns } => {
                if next.known(*incarnation)?.is_over() {
                    return Err(MapRefusal::Stale);
                }
                let needing = self.needing(*incarnation, |_| true).max(self.moving_with(*incarnation, |_| true));
                if needing > 0 {
                    return Err(MapRefusal::Needed(needing));
                }
                next.end(*incarnation, if *returns { Standing::Away } else { Standing::Lost });
            }
            MapChange::Voters(seats) => next.begin_voters(seats)?,
            MapChange::VotersDone => {
                if next.next_voters.is_empty() {
                    return Err(MapRefusal::Stale);
                }
                next.voters = std::mem::take(&mut next.next_voters);
            }
            MapChange::Steps(steps) => next.take_steps(steps)?,
            MapChange::TakeOver { incarnation, reachable } => {
                next.epoch = self.epoch + TAKEOVER_EPOCHS * u64::from(incarnation.0);
                next.take_over(*incarnation, reachable)?;
            }
            MapChange::Switch { epoch, step } => return self.switched(*epoch, *step),
            MapChange::Upgrade { confirmed } => next = self.upgraded(confirmed)?,
            MapChange::Abandon(other) => next = self.abandoning(other)?,
            MapChange::Catalog { head, step } => next = self.with_catalog_step(*head, step)?,
            MapChange::FirstSequence(_) if !self.awaits_sequence_choice() => return Err(MapRefusal::Stale),
            &MapChange::Sequence(is_wanted) | &MapChange::FirstSequence(is_wanted) => {
                next = self.wanting_sequence(is_wanted)?;
            }
            MapChange::Generation { generation, step } => next = self.after_generation_step(*generation, step)?,
            &MapChange::Databases(count) if self.lacks_databases(count) => next.databases = count,
            MapChange::Databases(_) => return Err(MapRefusal::Stale),
            MapChange::Replicas(_) | MapChange::Following(_) if !self.has_log() => {
                return Err(invalid("this needs the replicated log: run `gridkv-node admin replication log`"));
            }
            &MapChange::Replicas(n) if (1..=MAX_COPIES).contains(&usize::from(n)) => {
                let most = majority(n.into()) as u8;
                next.quorums = Quorums { n, w: most, r: most };
            }
            MapChange::Replicas(_) => return Err(invalid(format!("a shard has 1 to {MAX_COPIES} copies"))),
            &MapChange::Following(following) => next.following = following,
            &MapChange::StillFollowing(now) if self.following.is_some_and(|before| before.by == now.by) => {
                next.following = Some(now);
            }
            MapChange::StillFollowing(_) => {
                return Err(invalid("this node no longer follows a server for the cluster"));
            }
        }
        next.cancel_switch();
        next.settle_primaries();
        next.forget_lost();
        next.rest_numbers(self);
        next.settle_generation(self);
        debug_assert_eq!(next.check(), Ok(()));
        Ok(next)
    }
}
