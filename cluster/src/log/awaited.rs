//! How a core without a whole copy of a shard learns that a key has changed, for its blocking commands.
//!
//! ```text
//!   any core                          primary
//!     ── Await: key, the stamp it knows ─▶  another stamp? answer at once; otherwise at the key's next change
//!     ◀─ Changed: key, its present stamp ─
//! ```
//!
//! A `Changed` is only a hint to try again, so it may come before the commit, or for nothing. `Await` is sent after
//! each one, to each new primary, and every [`RENEW_MS`]: a lost message only delays the hint. A primary forgets a key
//! that nobody asks for, and never gives a stamp twice.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::{KeyListener, Store};

use super::links::{CoreLinks, HEARTBEAT_MS};
use super::wire::LogSection;
use crate::ids::NodeNo;
use crate::view::View;

const RENEW_MS: Millis = 1000;
const FORGET_MS: Millis = 4 * RENEW_MS;
/// Keys that the primaries of a node keep for other nodes. For further ones they answer [`NO_STAMP`], and the asker
/// tries once in each [`RENEW_MS`].
const MOST_KEYS: usize = 64 << 10;
const NO_STAMP: u64 = 0;

/// Sends a section about a key, if the link has room. Returns whether it had.
fn send(links: &mut CoreLinks, view: &View, to: NodeNo, hash: KeyHash, section: &LogSection<'_>) -> bool {
    let link = links.find(to, view.shard(hash)).filter(|&link| links[link].is_alive && links.has_room(link));
    link.inspect(|&link| links.send(link, view.shard(hash), view.placement_of(hash).term(), section)).is_some()
}

/// What a core has asked the primary of a term.
#[derive(Clone, Copy, Debug, Default)]
struct KeyQuestion {
    term: u64,
    stamp: u64,
    renew_at: Millis,
    is_answered: bool,
}

impl KeyQuestion {
    fn ask_if_due(&mut self, now: Millis, links: &mut CoreLinks, view: &View, hash: KeyHash) {
        let placement = view.placement_of(hash);
        if self.term != placement.term() {
            *self = KeyQuestion { term: placement.term(), stamp: NO_STAMP, renew_at: 0, is_answered: false };
        }
        let section = LogSection::Await { hash, stamp: self.stamp };
        if self.renew_at <= now && send(links, view, placement.primary, hash, &section) {
            // A primary that has not adopted its term yet says nothing.
            self.renew_at = now + if self.is_answered { RENEW_MS } else { 2 * HEARTBEAT_MS };
        }
    }
}

/// The keys that this core waits for.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnAwaits {
    /// `None` while this core's own copy shows the changes.
    keys: BTreeMap<KeyHash, Option<KeyQuestion>>,
    pub(super) hints: BTreeSet<KeyHash>,
    look_at: Millis,
}

impl OwnAwaits {
    pub(super) fn add(&mut self, now: Millis, links: &mut CoreLinks, view: &View, hash: KeyHash, has_copy: bool) {
        if let Some(question) = self.keys.entry(hash).or_insert((!has_copy).then(KeyQuestion::default)) {
            question.ask_if_due(now, links, view, hash);
        }
    }

    pub(super) fn remove(&mut self, hash: KeyHash) {
        self.keys.remove(&hash);
        self.hints.remove(&hash);
    }

    pub(super) fn asks_for(&self, hash: KeyHash) -> bool {
        self.keys.get(&hash).is_some_and(Option::is_some)
    }

    /// A `Changed` has come. Stamps of two nodes cannot be compared, and a former primary names the new term, too.
    pub(super) fn on_changed(
        &mut self,
        now: Millis,
        links: &mut CoreLinks,
        view: &View,
        hash: KeyHash,
        (from, term, stamp): (NodeNo, u64, u64),
    ) {
        let is_of_primary = (from, term) == (view.placement_of(hash).primary, view.placement_of(hash).term());
        let Some(Some(question)) = self.keys.get_mut(&hash).filter(|_| is_of_primary) else { return };
        question.is_answered |= term == question.term;
        if stamp == NO_STAMP {
            self.hints.insert(hash);
        } else if term == question.term && stamp > question.stamp {
            self.hints.insert(hash);
            (question.stamp, question.renew_at) = (stamp, 0);
            question.ask_if_due(now, links, view, hash);
        }
    }

    pub(super) fn on_tick(
        &mut self,
        now: Millis,
        links: &mut CoreLinks,
        view: &View,
        has_copy: impl Fn(KeyHash) -> bool,
    ) {
        // Without links this may be the last tick.
        if now < self.look_at && links.iter().next().is_some() {
            return;
        }
        self.look_at = now + HEARTBEAT_MS;
        for (&hash, question) in &mut self.keys {
            if !has_copy(hash) {
                question.get_or_insert_default().ask_if_due(now, links, view, hash);
            } else if question.take().is_some() {
                self.hints.insert(hash);
            }
        }
    }
}

#[derive(Clone, Debug)]
struct StampedKey {
    stamp: u64,
    /// The nodes that know this stamp.
    askers: Vec<NodeNo>,
    asked_at: Millis,
}

/// The keys of this core's primaries that other nodes wait for.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerAwaits {
    keys: BTreeMap<KeyHash, StampedKey>,
    last_stamp: u64,
    look_at: Millis,
}

impl PeerAwaits {
    /// An `Await` has come.
    pub(super) fn on_await(
        &mut self,
        now: Millis,
        store: &mut Store,
        (links, view): (&mut CoreLinks, &View),
        from: NodeNo,
        (hash, known): (KeyHash, u64),
    ) {
        let most = MOST_KEYS * view.owned.len() / view.map.placements.len();
        if self.keys.len() >= most && !self.keys.contains_key(&hash) {
            send(links, view, from, hash, &LogSection::Changed { hash, stamp: NO_STAMP });
            return;
        }
        let key = self.keys.entry(hash).or_insert_with(|| {
            store.observers_mut().await_key(KeyListener::Peers, hash);
            self.last_stamp += 1;
            StampedKey { stamp: self.last_stamp, askers: Vec::new(), asked_at: now }
        });
        key.asked_at = now;
        if key.stamp != known {
            send(links, view, from, hash, &LogSection::Changed { hash, stamp: key.stamp });
        } else if !key.askers.contains(&from) {
            key.askers.push(from);
        }
    }

    /// Tells the askers what the store has noted.
    #[inline(never)]
    pub(super) fn on_changes(&mut self, store: &mut Store, links: &mut CoreLinks, view: &View) {
        for hash in store.observers_mut().take_awaited_changes(KeyListener::Peers) {
            let Some(key) = self.keys.get_mut(&hash) else { continue };
            self.last_stamp += 1;
            key.stamp = self.last_stamp;
            for asker in key.askers.drain(..) {
                send(links, view, asker, hash, &LogSection::Changed { hash, stamp: key.stamp });
            }
        }
    }

    pub(super) fn on_tick(&mut self, now: Millis, store: &mut Store) {
        if now < self.look_at {
            return;
        }
        self.look_at = now + RENEW_MS;
        self.keys.retain(|&hash, key| {
            let stays = now < key.asked_at + FORGET_MS;
            if !stays {
                store.observers_mut().unawait_key(KeyListener::Peers, hash);
            }
            stays
        });
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;

    use super::*;
    use crate::log::testing::TrioWorld;

    /// The map that replaces a primary counts as a change of all its keys, so it tells its askers once more.
    #[test]
    fn a_high_stamp_of_a_former_primary_hides_no_change() {
        let world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        let (view, links, hash) = (world.nodes[2].0.view(), &mut CoreLinks::new(0), KeyHash::MIN);
        let (placement, mut awaits) = (view.placement_of(hash), OwnAwaits::default());
        awaits.add(0, links, view, hash, false);
        for (from, stamp, is_hint) in
            [(NodeNo(2), 9, false), (placement.primary, 1, true), (placement.primary, 1, false)]
        {
            awaits.on_changed(0, links, view, hash, (from, placement.term(), stamp));
            assert_eq!(awaits.hints.remove(&hash), is_hint, "{from:?} {stamp}");
        }
    }
}
