//! When a restarted voter casts no vote, because its directory may be yesterday's.
//!
//! Such a directory lacks promises. Its vote and that of a voter that has missed a map could choose another map of the
//! same epoch. So the node first learns the maps of the others. If one names an incarnation of it that the directory
//! does not know, it leaves the vote to them for a while. Each wait ends, since all nodes may have restarted at once.
//!
//! Only for clusters that repair disks: in others an old directory is the operator's decision.

use gridkv_engine::Millis;

use super::incarnation::{OwnIncarnation, SILENT_MS};
use super::joining::JOIN_ALONE;
use crate::ids::Now;
use crate::planted::{Bug, Planted};

#[derive(Debug)]
pub(super) struct Abstention {
    /// The boot of the last incarnation that the directory knew. `None` once this process was admitted.
    known_boot: Option<u64>,
    /// Set once, when the directory turns out to be old.
    silent_until: Option<Millis>,
    planted: Planted,
}

impl Abstention {
    pub(super) fn new(known_boot: u64) -> Abstention {
        Abstention { known_boot: Some(known_boot), silent_until: None, planted: Planted::default() }
    }

    pub(super) fn plant(&mut self, planted: Planted) {
        self.planted = planted;
    }

    /// Call it when `incarnation` has taken a map.
    pub(super) fn on_map(&mut self, now: Now, incarnation: &OwnIncarnation) {
        self.known_boot = self.known_boot.filter(|_| !incarnation.is_member());
        let last = incarnation.map().and_then(|map| map.last_life_of(incarnation.about().id));
        if self.known_boot.zip(last).is_some_and(|(known, last)| last.about.boot > known) {
            self.silent_until.get_or_insert(now.mono + SILENT_MS);
        }
    }

    /// Whether to ignore a request for a vote. The node has asked to be admitted in so many `rounds`.
    /// `lacks_map`: the sender has a newer map, which this node will get and adopt.
    pub(super) fn abstains(&self, now: Now, incarnation: &OwnIncarnation, rounds: u32, lacks_map: bool) -> bool {
        let has_other_voters = incarnation
            .map()
            .is_some_and(|map| map.repairs_disks() && (map.voters.len() > 1 || map.next_voters.len() > 1));
        let is_in_doubt = rounds <= JOIN_ALONE
            // The node asks for that map, and the sender repeats its request.
            || lacks_map
            || self.silent_until.is_some_and(|until| now.mono < until);
        self.known_boot.is_some() && has_other_voters && is_in_doubt && !self.planted.has(Bug::OldVoterVotes)
    }
}
