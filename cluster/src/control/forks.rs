//! What a node does when it meets a map of another branch than its own ([`crate::map`] says how that comes about).
//!
//! It does not adopt that map. Both sides choose the same winner, and from then on vote and propose only on the
//! winner's branch. Either may propose the map that abandons the loser. That map follows both, so all adopt it.
//!
//! Nothing here is on disk: a node that restarts meets the other branch again.
//!
//! Not here: which branch wins, and the map that joins them (`map/lineage.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;

use gridkv_engine::Millis;

use super::events::ControlOutput;
use super::incarnation::OwnIncarnation;
use super::message::Body;
use crate::ids::Now;
use crate::map::{Map, MapChange};
use crate::planted::{Bug, Planted};

/// How often a fork is reported and its end proposed.
const AGAIN_MS: Millis = 500;

#[derive(Debug, Default)]
pub(super) struct MapForks {
    /// The strongest map that has parted from this node's, and when to act on it next.
    rival: Option<(Arc<Map>, Millis)>,
    planted: Planted,
}

impl MapForks {
    pub(super) fn plant(&mut self, planted: Planted) {
        self.planted = planted;
    }

    pub(super) fn has_rival(&self) -> bool {
        self.rival.is_some()
    }

    /// Looks at a chosen map. Returns whether it is of another branch.
    pub(super) fn on_chosen(&mut self, now: Now, incarnation: &OwnIncarnation, map: &Map) -> bool {
        if !incarnation.map().is_some_and(|own| own.has_parted_from(map)) || self.planted.has(Bug::ForksUnnoticed) {
            return false;
        }
        let replaces = |known: &Map| match known.has_parted_from(map) {
            true => map.wins_against(known),
            false => map.epoch > known.epoch,
        };
        if self.rival.as_ref().is_none_or(|(known, _)| replaces(known)) {
            let act_at = self.next_deadline().unwrap_or(now.mono);
            self.rival = Some((Arc::new(map.clone()), act_at));
        }
        true
    }

    /// Call it when `incarnation` has taken a map.
    pub(super) fn on_map(&mut self, incarnation: &OwnIncarnation) {
        self.rival.take_if(|(rival, _)| !incarnation.map().is_some_and(|own| own.has_parted_from(rival)));
    }

    /// The map of another branch, if that wins against this node's.
    pub(super) fn winner(&self, incarnation: &OwnIncarnation) -> Option<&Arc<Map>> {
        let (rival, _) = self.rival.as_ref()?;
        rival.wins_against(incarnation.map()?).then_some(rival)
    }

    /// Whether a voter must refuse a value: it would undo a chosen map, or go on with another branch.
    pub(super) fn forbids(&self, incarnation: &OwnIncarnation, value: &[u8]) -> bool {
        let Some(chosen) = self.winner(incarnation).or(incarnation.map()).filter(|map| map.has_log()) else {
            return false;
        };
        Map::decode(value).is_ok_and(|map| map.is_superseded_by(chosen)) && !self.planted.has(Bug::ForksUnnoticed)
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.rival.as_ref().map(|(_, act_at)| *act_at)
    }

    /// Shows both maps to the nodes of both branches, if that is due. Returns the change that ends the fork.
    pub(super) fn on_deadline(
        &mut self,
        now: Now,
        incarnation: &OwnIncarnation,
        out: &mut ControlOutput,
    ) -> Option<MapChange> {
        let (rival, act_at) = self.rival.as_mut().filter(|(_, act_at)| *act_at <= now.mono)?;
        *act_at = now.mono + AGAIN_MS;
        let (own, rival) = (incarnation.map()?, &*rival);
        let (winner, loser) = if rival.wins_against(own) { (rival, own) } else { (own, rival) };
        let others = own.present().chain(rival.present()).filter(|member| member.about.id != incarnation.about().id);
        let peers: BTreeSet<_> = others.map(|member| member.about.peer).collect();
        for map in [winner, loser] {
            let bytes = incarnation.envelope(Body::Map(map.encode()));
            out.messages.extend(peers.iter().map(|&peer| (peer, bytes.clone())));
        }
        Some(MapChange::Abandon(Box::new((**loser).clone())))
    }
}
