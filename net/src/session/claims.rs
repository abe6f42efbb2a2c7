//! The keys of a connection's pending requests.
//!
//! A core serves requests in order, so on a single node the commands of a connection cannot overtake each other.
//! If other nodes hold copies of the data, each request takes several messages: a read may end before a deletion
//! that was sent earlier. So a session records the keys of each pending request, and a command waits for earlier
//! ones that it depends on:
//!
//! | earlier | later | waits |
//! |---|---|---|
//! | read | read | no: the log keeps them from going back |
//! | ordered write | ordered write | no: the core keeps their order |
//! | any other pair, of one key | | yes |
//!
//! Under the replicated log all writes are ordered: a core's writes enter the log of their shard in turn. Under
//! leaderless replication only a SET without options is: the core gives those ascending versions.
//!
//! Nothing orders the reads of a leaderless cluster, nor a read that is split. Those claim their keys like a write.
//!
//! A command that waits may be [held](super::unsequenced). Then all later ones for its key wait, too.
//!
//! A pipeline of only reads, or only ordered writes, never waits. So it is only counted, and keys are looked up from
//! the first command on that could have to wait.

use std::collections::VecDeque;

use gridkv_engine::hash::{KeyHash, NumberMap};

/// A request with more keys claims all: a table of a million would hold up the core.
const MOST_KEYS: usize = 8192;

/// How a request uses its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Touch {
    Read,
    OrderedWrite,
    Write,
    /// It has not started.
    Held,
}

impl Touch {
    /// The claim of a request that may run after a later read.
    #[inline]
    pub(super) fn unordered(self) -> Touch {
        if self == Touch::Read { Touch::Write } else { self }
    }
}

/// Number of pending requests for a key, by kind of use.
#[derive(Clone, Copy, Debug, Default)]
struct Users([u32; 4]);

impl Users {
    fn forbid(self, touch: Touch) -> bool {
        self.0[Touch::Held as usize] > 0 || self.could_be_overtaken_by(touch)
    }

    fn could_be_overtaken_by(self, touch: Touch) -> bool {
        let Users([reads, ordered, writes, _]) = self;
        match touch {
            Touch::Read => ordered + writes > 0,
            Touch::OrderedWrite => reads + writes > 0,
            Touch::Write | Touch::Held => reads + ordered + writes > 0,
        }
    }
}

#[derive(Debug)]
struct Claim {
    keys: Keys,
    touch: Touch,
}

impl Claim {
    fn add_to(&self, users: &mut NumberMap<u64, Users>) {
        self.keys.as_slice().iter().for_each(|key| users.entry(key.0).or_default().0[self.touch as usize] += 1);
    }
}

/// A single key needs no allocation.
#[derive(Debug)]
pub(super) enum Keys {
    One(KeyHash),
    Many(Vec<KeyHash>),
    All,
}

impl Keys {
    #[inline]
    fn listed_bytes(&self) -> usize {
        if let Keys::Many(keys) = self { size_of_val(&keys[..]) } else { 0 }
    }

    pub(super) fn as_slice(&self) -> &[KeyHash] {
        match self {
            Keys::One(key) => std::slice::from_ref(key),
            Keys::Many(keys) => keys,
            Keys::All => &[],
        }
    }
}

/// The claims of a connection. Limited by the replies that it may wait for, and by the keys that a command may
/// have.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// By slot, from `first_slot` on. The first one is a claim.
    by_slot: VecDeque<Option<Claim>>,
    first_slot: u32,
    /// The claims of any keys, and those of all keys.
    users_of_any: Users,
    users_of_all: Users,
    /// Has all claims if `is_indexed`, and otherwise none.
    users: NumberMap<u64, Users>,
    is_indexed: bool,
    /// A Bloom filter of the keys that were claimed since there was no claim.
    filter: u64,
    /// The bytes of all lists of keys.
    listed_bytes: usize,
}

impl Claims {
    /// Whether no pending request could be overtaken.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.by_slot.is_empty()
    }

    /// Bytes of its tables, about.
    #[inline]
    pub(super) fn held_bytes(&self) -> usize {
        self.users.capacity() * size_of::<(u64, Users)>()
            + self.by_slot.capacity() * size_of::<Option<Claim>>()
            + self.listed_bytes
    }

    /// Frees empty tables.
    pub(super) fn trim(&mut self) {
        if self.by_slot.is_empty() {
            *self = Claims::default();
        }
    }

    /// Whether any pending request may use this key.
    #[inline]
    pub(super) fn may_have(&self, key: KeyHash) -> bool {
        !self.is_empty() && self.filter >> (key.0 % 64) & 1 == 1
    }

    /// Whether a request may have to wait, depending on its keys.
    #[inline]
    fn may_forbid(&self, touch: Touch) -> bool {
        !self.is_empty() && self.users_of_any.forbid(touch)
    }

    /// Whether a request for this key has to wait.
    #[inline]
    pub(super) fn forbid(&mut self, key: KeyHash, touch: Touch) -> bool {
        self.may_forbid(touch) && self.look_up(key, touch)
    }

    /// The same for several keys.
    #[inline]
    pub(super) fn forbid_any(&mut self, mut keys: impl Iterator<Item = KeyHash>, touch: Touch) -> bool {
        self.may_forbid(touch) && keys.any(|key| self.look_up(key, touch))
    }

    fn look_up(&mut self, key: KeyHash, touch: Touch) -> bool {
        if !std::mem::replace(&mut self.is_indexed, true) {
            self.by_slot.iter().flatten().for_each(|claim| claim.add_to(&mut self.users));
        }
        self.users_of_all.forbid(touch) || self.users.get(&key.0).is_some_and(|users| users.forbid(touch))
    }

    /// Adds the request of that slot, which follows the slots of all others.
    #[inline]
    pub(super) fn hold(&mut self, slot: u32, keys: impl IntoIterator<Item = KeyHash>, touch: Touch) {
        let mut keys = keys.into_iter();
        let Some(first) = keys.next() else { return };
        if self.by_slot.is_empty() {
            (self.first_slot, self.filter) = (slot, 0);
        }
        self.filter |= 1 << (first.0 % 64);
        let keys = match keys.next() {
            None => Keys::One(first),
            Some(second) => {
                self.filter = u64::MAX;
                let listed = [first, second].into_iter().chain(&mut keys).take(MOST_KEYS).collect();
                if keys.next().is_some() { Keys::All } else { Keys::Many(listed) }
            }
        };
        let claim = Claim { keys, touch };
        self.users_of_any.0[touch as usize] += 1;
        self.users_of_all.0[touch as usize] += u32::from(matches!(claim.keys, Keys::All));
        self.listed_bytes += claim.keys.listed_bytes();
        if self.is_indexed {
            claim.add_to(&mut self.users);
        }
        let at = slot.wrapping_sub(self.first_slot) as usize;
        debug_assert!(at >= self.by_slot.len(), "slots are claimed in their order, each once");
        while self.by_slot.len() < at {
            self.by_slot.push_back(None);
        }
        self.by_slot.push_back(Some(claim));
    }

    /// Whether the request of that slot is held.
    pub(super) fn is_held(&self, slot: u32) -> bool {
        let claim = self.by_slot.get(slot.wrapping_sub(self.first_slot) as usize);
        matches!(claim, Some(Some(Claim { touch: Touch::Held, .. })))
    }

    /// Gives the first held request of a key its real use. Returns false if it must go on waiting. The oldest
    /// request never must: a claim of all keys is then a later one, whose reply may wait for its own.
    pub(super) fn start(&mut self, slot: u32, key: KeyHash, touch: Touch) -> bool {
        let users = self.users.get_mut(&key.0).expect("a request is held after a look at the table");
        if slot != self.first_slot && [self.users_of_all, *users].iter().any(|it| it.could_be_overtaken_by(touch)) {
            return false;
        }
        for users in [users, &mut self.users_of_any] {
            users.0[Touch::Held as usize] -= 1;
            users.0[touch as usize] += 1;
        }
        self.by_slot[slot.wrapping_sub(self.first_slot) as usize] = Some(Claim { keys: Keys::One(key), touch });
        true
    }

    /// Removes the request of that slot after its reply, and returns its keys.
    #[inline]
    pub(super) fn release(&mut self, slot: u32) -> Option<Keys> {
        let at = slot.wrapping_sub(self.first_slot) as usize;
        let Claim { keys, touch } = self.by_slot.get_mut(at)?.take()?;
        self.users_of_any.0[touch as usize] -= 1;
        self.users_of_all.0[touch as usize] -= u32::from(matches!(keys, Keys::All));
        self.listed_bytes -= keys.listed_bytes();
        for key in keys.as_slice().iter().filter(|_| self.is_indexed) {
            if let Some(users) = self.users.get_mut(&key.0) {
                users.0[touch as usize] -= 1;
                if users.0 == [0; 4] {
                    self.users.remove(&key.0);
                }
            }
        }
        while self.by_slot.front().is_some_and(Option::is_none) {
            self.by_slot.pop_front();
            self.first_slot = self.first_slot.wrapping_add(1);
        }
        self.is_indexed &= !self.by_slot.is_empty();
        Some(keys)
    }
}

impl Claims {
    pub(super) fn invariants(&self, is_open: impl Fn(u32) -> bool) {
        let (mut slot, mut of_any, mut of_all, mut bytes) = (self.first_slot, [0; 4], [0; 4], 0);
        for claim in &self.by_slot {
            if let Some(Claim { keys, touch }) = claim {
                assert!(is_open(slot), "a claim ends with its request");
                of_any[*touch as usize] += 1;
                of_all[*touch as usize] += u32::from(matches!(keys, Keys::All));
                bytes += keys.listed_bytes();
            }
            slot = slot.wrapping_add(1);
        }
        let counted = (self.users_of_any.0, self.users_of_all.0, self.listed_bytes);
        assert_eq!(counted, (of_any, of_all, bytes), "the claims are counted");
        assert!(!self.is_empty() || self.users.is_empty(), "a key is claimed only by a request");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_waits_that_depends_on_its_order() {
        use Touch::{OrderedWrite, Read, Write};
        for (before, behind, waits) in [
            (Read, Read, false),
            (Read, OrderedWrite, true),
            (Read, Write, true),
            (OrderedWrite, Read, true),
            (OrderedWrite, OrderedWrite, false),
            (OrderedWrite, Write, true),
            (Write, Read, true),
            (Write, OrderedWrite, true),
            (Write, Write, true),
        ] {
            let mut claims = Claims::default();
            claims.hold(7, [KeyHash(1), KeyHash(2)], before);
            assert_eq!(claims.forbid(KeyHash(2), behind), waits, "{before:?} {behind:?}");
            assert!(!claims.forbid(KeyHash(3), behind), "another key");
            claims.release(7);
            assert!(!claims.forbid(KeyHash(2), behind), "it has been answered");
            assert!(claims.users.is_empty() && claims.by_slot.is_empty());
        }
    }

    #[test]
    fn a_key_is_free_when_all_that_touch_it_are_answered() {
        let mut claims = Claims::default();
        claims.hold(u32::MAX, [KeyHash(1), KeyHash(1)], Touch::Write);
        claims.hold(0, [KeyHash(1)], Touch::Read);
        claims.release(u32::MAX);
        assert!(claims.forbid(KeyHash(1), Touch::OrderedWrite) && !claims.forbid(KeyHash(1), Touch::Read));
        claims.release(5);
        claims.release(0);
        assert!(!claims.forbid(KeyHash(1), Touch::Write));
    }

    #[test]
    fn a_request_with_very_many_keys_claims_all_without_a_table() {
        let (mut claims, last) = (Claims::default(), KeyHash(100_000));
        claims.hold(7, (0..=last.0).map(KeyHash), Touch::Read);
        claims.hold(8, [KeyHash(1)], Touch::Read);
        assert!(claims.forbid(last, Touch::Write) && !claims.forbid(last, Touch::Read) && claims.held_bytes() < 1000);
        claims.release(7);
        assert!(!claims.forbid(last, Touch::Write));
    }

    #[test]
    fn the_oldest_held_request_starts_although_a_later_one_claims_all_keys() {
        let (mut claims, key) = (Claims::default(), KeyHash(0));
        claims.hold(7, [key], Touch::Read);
        assert!(claims.forbid(key, Touch::OrderedWrite));
        claims.hold(8, [key], Touch::Held);
        claims.hold(9, (1..100_000).map(KeyHash), Touch::Read);
        assert!(!claims.start(8, key, Touch::OrderedWrite));
        claims.release(7);
        assert!(claims.start(8, key, Touch::OrderedWrite));
    }

    #[test]
    fn keys_are_looked_up_only_while_a_pipeline_mixes_reads_and_writes() {
        let mut claims = Claims::default();
        for slot in [3, 4, 6] {
            assert!(!claims.forbid(KeyHash(slot.into()), Touch::Read));
            claims.hold(slot, [KeyHash(slot.into())], Touch::Read);
        }
        claims.release(4);
        assert_eq!(claims.users.capacity(), 0);
        assert_eq!([3, 4, 6].map(|key| claims.forbid(KeyHash(key), Touch::OrderedWrite)), [true, false, true]);
        claims.hold(7, [KeyHash(4)], Touch::OrderedWrite);
        assert!(claims.forbid(KeyHash(4), Touch::Read));
        [6, 3, 7].into_iter().for_each(|slot| _ = claims.release(slot));
        assert!(claims.is_empty() && claims.users.is_empty() && !claims.is_indexed);
    }
}
