//! Which clients must go because they have not logged in, or never end their TLS handshake.
//!
//! Clients that nobody knows yet may hold an eighth of all places. Beyond that, those that connected first make room
//! for others, so that nobody without a password can take all places, however much he sends. Whoever has just connected
//! is spared while there are free places: after a restart of a node all clients come at once.

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_net::ring::ConnId;

/// How long a client may take to log in.
pub(crate) const LOGIN_MS: Millis = 60_000;
/// How long a TLS handshake may take.
pub(crate) const HANDSHAKE_MS: Millis = 10_000;
/// While places are free, nobody makes room who connected less than this ago.
const SPARED_MS: Millis = 1000;
/// The part of all places that strangers may hold.
const PART: u64 = 8;

/// The clients of a core that have not logged in. Its methods take the number of `all` strangers of the node, and its
/// `places` for clients.
#[derive(Debug, Default)]
pub(crate) struct Strangers {
    /// With the time of their arrival, numbered in that order.
    here: BTreeMap<u64, (ConnId, Millis)>,
    last: u64,
}

fn too_many(all: u64, places: u64) -> u64 {
    all.saturating_sub((places / PART).max(1))
}

impl Strangers {
    /// Returns its number for [`Strangers::remove`].
    pub(crate) fn add(&mut self, id: ConnId, now: Millis) -> u64 {
        self.last += 1;
        self.here.insert(self.last, (id, now));
        self.last
    }

    pub(crate) fn remove(&mut self, number: u64) {
        self.here.remove(&number);
    }

    /// Those that must go now.
    pub(crate) fn leaving(&self, now: Millis, all: u64, places: u64) -> impl Iterator<Item = ConnId> {
        // Each core closes its share.
        let share = (too_many(all, places) * self.here.len() as u64).div_ceil(all.max(1)) as usize;
        self.here.values().enumerate().filter_map(move |(nth, &(id, since))| {
            let age = now.saturating_sub(since);
            (age > LOGIN_MS || nth < share && age > SPARED_MS).then_some(id)
        })
    }

    /// The one that gives its place to a new client of a full node.
    pub(crate) fn displaced(&self, all: u64, places: u64) -> Option<ConnId> {
        self.here.values().next().filter(|_| too_many(all, places) > 0).map(|&(id, _)| id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strangers(arrivals: impl IntoIterator<Item = (u64, Millis)>) -> Strangers {
        let mut here = Strangers::default();
        arrivals.into_iter().for_each(|(id, since)| _ = here.add(ConnId::from_bits(id), since));
        here
    }

    #[test]
    fn who_came_first_makes_room_and_who_has_just_come_is_spared() {
        let now = 1_000_000;
        let here = strangers((0..20).rev().map(|id| (id, now - 100 * id)));
        let ids = |all, places| -> Vec<u64> { here.leaving(now, all, places).map(ConnId::to_bits).collect() };
        assert!(ids(20, 160).is_empty(), "an eighth is theirs");
        assert_eq!(ids(20, 136), [19, 18, 17]);
        assert_eq!(ids(20, 8).len(), 9, "the others have come within a second");
        assert_eq!(ids(40, 288), [19, 18], "another core closes its two");
        assert_eq!([160, 159].map(|places| here.displaced(20, places)), [None, Some(ConnId::from_bits(19))]);
    }

    #[test]
    fn a_login_does_not_take_a_minute() {
        let here = strangers([(1, 0), (2, 10_000)]);
        assert_eq!(here.leaving(60_000, 2, 10_000).count(), 0);
        assert_eq!(here.leaving(60_001, 2, 10_000).collect::<Vec<_>>(), [ConnId::from_bits(1)]);
    }
}
