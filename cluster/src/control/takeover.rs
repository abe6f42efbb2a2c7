//! Whether this node may go on without a majority of the voters, on an operator's word that they have ended.
//!
//! The map never changes that way by itself. The voters are asked once more first, and both their silence and gossip
//! must agree with the operator.

use gridkv_engine::Millis;

use super::contact::Contact;
use super::incarnation::OwnIncarnation;
use super::proposals::MapOutcome;
use crate::ids::Now;
use crate::map::{Map, MapChange};

/// The question to the voters. It changes nothing, but only a majority can say so.
pub(super) fn probe() -> MapChange {
    MapChange::Steps(Vec::new())
}

/// What follows from the outcome of a [`probe`].
#[derive(Debug)]
pub(super) enum TakeoverStep {
    /// Gossip may need a moment longer to tell which nodes are left.
    ProbeAgain,
    /// This map is chosen by this node's vote alone.
    Force(Box<Map>),
    /// There is no takeover, for this reason.
    Refuse(String),
}

/// Decides on a takeover. The voters may be asked again `until` then.
pub(super) fn decide(
    now: Now,
    incarnation: &OwnIncarnation,
    contact: &Contact,
    outcome: &MapOutcome,
    until: Millis,
) -> TakeoverStep {
    let (voters_are_silent, is_isolated) = (*outcome == MapOutcome::Unavailable, contact.is_isolated(incarnation));
    if voters_are_silent && !is_isolated && now.mono < until {
        return TakeoverStep::ProbeAgain;
    }
    let Some(map) = incarnation.map().filter(|_| voters_are_silent) else {
        return TakeoverStep::Refuse(
            "a majority of the voters answers, so no takeover is needed: REMOVE the members that are gone".into(),
        );
    };
    if !is_isolated {
        return TakeoverStep::Refuse(
            "the voters do not vote, but gossip says that they run: stop them, or look at their logs".into(),
        );
    }
    match map.apply(&MapChange::TakeOver {
        incarnation: incarnation.me(),
        reachable: contact.alive().iter().copied().collect(),
    }) {
        Ok(map) => TakeoverStep::Force(Box::new(map.stamped())),
        Err(refusal) => TakeoverStep::Refuse(refusal.to_string()),
    }
}
