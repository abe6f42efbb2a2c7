//! Decides which keys of the target an import may write. Pure.
//!
//! The import *owns* a key while the target has what the import left there, less what has expired. It also owns an
//! absent key that it has never met. Any other key has been written by another client, and is *kept* from then on.
//!
//! Not here: the transaction that makes the look at a key and its write one step (`copier`).

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use gridkv_engine::Millis;
use gridkv_net::feed::LoadCounts;

use super::fingerprint::ValueFingerprint;
use crate::server::DatabaseKey;

/// A key may expire so much earlier than the import expects: the clocks of nodes differ.
const EARLY_MS: u64 = 2000;
/// Most writes of one key whose outcome is unknown.
const MOST_UNCONFIRMED: usize = 8;

/// What a server has under a key; `None` if nothing.
pub(super) type KeyContent = Option<ValueFingerprint>;

/// Stands for the database and the name of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct KeyId([u64; 2]);

/// How the target's key compares with the source's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyLikeness {
    Equal,
    Different,
    Missing,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum KeyVerdict {
    /// The import owns the key, and it is up to date.
    Current,
    /// The import owns the key, and must write or delete it.
    Outdated,
    /// The key is another client's. `is_news` if the last look has found something else.
    Kept { likeness: KeyLikeness, is_news: bool },
}

enum KeyClaim {
    Owned(KeyContent),
    Kept(KeyLikeness),
}

/// What the target has at the end.
#[derive(Debug, Default)]
pub(super) struct ImportTally {
    pub(super) counts: LoadCounts,
    /// Kept keys that differ from the source's, and those that the target lacks.
    pub(super) different: u64,
    pub(super) missing: u64,
}

/// Each note has the number of the last walk in which its key was read from the source.
#[derive(Default)]
pub(super) struct KeyOwnership {
    hashers: [RandomState; 2],
    claims: BTreeMap<KeyId, (u32, KeyClaim)>,
    /// Writes that were sent, and may have been applied. Each of these keys has a claim.
    unconfirmed: BTreeMap<KeyId, Vec<KeyContent>>,
    /// Why a key of the source is not on the target, in the plural.
    left_out: BTreeMap<KeyId, (u32, String)>,
    walk: u32,
    /// The number of claims after the expired ones were last dropped.
    purged_at: usize,
    /// How far apart two expiry times may be, and count as equal.
    pub(super) slack_ms: u64,
}

impl KeyOwnership {
    pub(super) fn id_of(&self, key: &DatabaseKey) -> KeyId {
        KeyId(self.hashers.each_ref().map(|hasher| hasher.hash_one(key)))
    }

    /// The source has been asked for a key. Returns whether it was left out until now.
    pub(super) fn on_read(&mut self, id: KeyId) -> bool {
        self.claims.entry(id).and_modify(|claim| claim.0 = self.walk);
        self.left_out.remove(&id).is_some()
    }

    pub(super) fn leave_out(&mut self, id: KeyId, why: &str) {
        self.left_out.insert(id, (self.walk, why.to_owned()));
    }

    pub(super) fn has_met(&self, id: KeyId) -> bool {
        self.claims.contains_key(&id)
    }

    pub(super) fn is_kept(&self, id: KeyId) -> bool {
        matches!(self.claims.get(&id), Some((_, KeyClaim::Kept(_))))
    }

    /// Whether the target has `wanted`, unless another client has written there since the last look.
    pub(super) fn seems_current(&self, id: KeyId, wanted: &KeyContent, now: Millis) -> bool {
        match self.claims.get(&id) {
            None => wanted.is_none(),
            Some((_, KeyClaim::Owned(own))) => !self.unconfirmed.contains_key(&id) && self.is_equal(wanted, own, now),
            Some((_, KeyClaim::Kept(_))) => false,
        }
    }

    fn is_equal(&self, wanted: &KeyContent, found: &KeyContent, now: Millis) -> bool {
        ValueFingerprint::ages_into(wanted.as_ref(), found.as_ref(), now, self.slack_ms)
    }

    /// Judges a key of which the source has `wanted`, and the target `found`.
    pub(super) fn judge(&mut self, id: KeyId, wanted: &KeyContent, found: KeyContent, now: Millis) -> KeyVerdict {
        let explains = |own: &KeyContent| ValueFingerprint::ages_into(own.as_ref(), found.as_ref(), now + EARLY_MS, 0);
        let (is_owned, before) = match self.claims.get(&id) {
            None => (found.is_none(), None),
            Some((_, KeyClaim::Owned(own))) => {
                (explains(own) || self.unconfirmed.get(&id).is_some_and(|sent| sent.iter().any(explains)), None)
            }
            Some((_, KeyClaim::Kept(likeness))) => (false, Some(*likeness)),
        };
        let likeness = match &found {
            found if self.is_equal(wanted, found, now) => KeyLikeness::Equal,
            Some(_) => KeyLikeness::Different,
            None => KeyLikeness::Missing,
        };
        if is_owned {
            self.own(id, found);
            return if likeness == KeyLikeness::Equal { KeyVerdict::Current } else { KeyVerdict::Outdated };
        }
        self.unconfirmed.remove(&id);
        match (wanted, found) {
            (None, None) => self.claims.remove(&id),
            _ => self.claims.insert(id, (self.walk, KeyClaim::Kept(likeness))),
        };
        KeyVerdict::Kept { likeness, is_news: before != Some(likeness) }
    }

    /// Notes what the target has under a key that the import may write.
    pub(super) fn own(&mut self, id: KeyId, content: KeyContent) {
        match content {
            None if !self.unconfirmed.contains_key(&id) => self.claims.remove(&id),
            content => self.claims.insert(id, (self.walk, KeyClaim::Owned(content))),
        };
    }

    /// A write is about to be sent. Without an answer it stays possible, because it may even arrive late.
    pub(super) fn on_sent(&mut self, id: KeyId, content: &KeyContent) {
        self.claims.entry(id).or_insert((self.walk, KeyClaim::Owned(None)));
        let sent = self.unconfirmed.entry(id).or_default();
        if sent.len() == MOST_UNCONFIRMED {
            sent.remove(0);
        }
        sent.push(content.clone());
    }

    /// The last write of a key is applied.
    pub(super) fn on_applied(&mut self, id: KeyId) {
        let content = self.unconfirmed.remove(&id).and_then(|mut sent| sent.pop());
        self.own(id, content.expect("a write was sent"));
    }

    /// The last write of a key has changed nothing.
    pub(super) fn on_rejected(&mut self, id: KeyId) {
        let sent = self.unconfirmed.get_mut(&id).expect("a write was sent");
        sent.pop();
        if sent.is_empty() {
            self.unconfirmed.remove(&id);
            if let Some((_, KeyClaim::Owned(None))) = self.claims.get(&id) {
                self.claims.remove(&id);
            }
        }
    }

    pub(super) fn begin_walk(&mut self) {
        self.walk += 1;
    }

    /// Whether the import has met a key before, and has not read it in this walk. The source may have lost it.
    pub(super) fn is_unvisited(&self, id: KeyId) -> bool {
        self.claims.get(&id).is_some_and(|claim| claim.0 != self.walk)
    }

    pub(super) fn has_unvisited(&self) -> bool {
        self.claims.values().any(|claim| claim.0 != self.walk)
    }

    /// Forgets the keys that this walk has found on neither side.
    pub(super) fn end_walk(&mut self) {
        self.claims.retain(|_, claim| claim.0 == self.walk);
        self.left_out.retain(|_, note| note.0 == self.walk);
        self.unconfirmed.retain(|id, _| self.claims.contains_key(id));
    }

    /// Forgets expired keys, whenever the claims have doubled. The source may send no event for them.
    pub(super) fn forget_expired(&mut self, now: Millis) {
        if self.claims.len() > 2 * self.purged_at {
            let is_over = |own: &ValueFingerprint| own.ends_at() < now.saturating_sub(EARLY_MS);
            self.claims.retain(|id, (_, claim)| {
                !matches!(claim, KeyClaim::Owned(Some(own)) if is_over(own)) || self.unconfirmed.contains_key(id)
            });
            self.purged_at = self.claims.len();
        }
    }

    pub(super) fn tally(&self) -> ImportTally {
        let mut tally = ImportTally::default();
        for (_, (_, claim)) in self.claims.iter().filter(|(id, _)| !self.left_out.contains_key(id)) {
            match claim {
                KeyClaim::Owned(own) => own.iter().for_each(|own| *tally.counts.of(own.is_collection) += 1),
                KeyClaim::Kept(KeyLikeness::Equal) => _ = tally.counts.leave_out("equal keys that the node had"),
                KeyClaim::Kept(KeyLikeness::Different) => tally.different += 1,
                KeyClaim::Kept(KeyLikeness::Missing) => tally.missing += 1,
            }
        }
        self.left_out.values().for_each(|(_, why)| _ = tally.counts.leave_out(why));
        tally
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::rdb::WholeValue;

    use super::KeyLikeness::{Different, Equal, Missing};
    use super::KeyVerdict::{Current, Outdated};
    use super::*;

    const KEY: KeyId = KeyId([0, 0]);

    /// 0 is an absent key.
    fn value(number: u64) -> KeyContent {
        (number > 0).then(|| ValueFingerprint::of_content(number))
    }

    fn kept(likeness: KeyLikeness, is_news: bool) -> KeyVerdict {
        KeyVerdict::Kept { likeness, is_news }
    }

    #[test]
    fn a_key_is_owned_only_while_the_target_has_what_the_import_left_there() {
        for (own, wanted, found, verdict) in [
            (0, 1, 0, Outdated),
            (0, 1, 1, kept(Equal, true)),
            (0, 1, 2, kept(Different, true)),
            (1, 1, 1, Current),
            (1, 2, 1, Outdated),
            (1, 0, 1, Outdated),
            (1, 2, 2, kept(Equal, true)),
            (1, 0, 2, kept(Different, true)),
            (1, 2, 0, kept(Missing, true)),
        ] {
            let mut keys = KeyOwnership::default();
            keys.own(KEY, value(own));
            assert_eq!(keys.judge(KEY, &value(wanted), value(found), 0), verdict, "{own} {wanted} {found}");
        }
    }

    #[test]
    fn a_kept_key_stays_kept_until_both_sides_lack_it() {
        let mut keys = KeyOwnership::default();
        keys.own(KEY, value(1));
        assert_eq!(keys.judge(KEY, &value(3), value(2), 0), kept(Different, true));
        assert_eq!(keys.judge(KEY, &value(3), value(1), 0), kept(Different, false));
        assert_eq!(keys.judge(KEY, &value(3), None, 0), kept(Missing, true));
        assert_eq!(keys.tally().missing, 1);
        keys.judge(KEY, &None, None, 0);
        assert_eq!(keys.judge(KEY, &value(3), None, 0), Outdated);
    }

    #[test]
    fn a_write_without_an_answer_may_arrive_late_and_a_rejected_one_never() {
        let mut keys = KeyOwnership::default();
        keys.on_sent(KEY, &value(1));
        assert!(!keys.seems_current(KEY, &None, 0));
        assert_eq!(keys.judge(KEY, &None, None, 0), Current);
        assert_eq!(keys.judge(KEY, &value(2), value(1), 0), Outdated);
        keys.on_sent(KEY, &value(2));
        keys.on_rejected(KEY);
        assert_eq!(keys.judge(KEY, &value(3), value(2), 0), kept(Different, true));
    }

    #[test]
    fn an_expired_key_is_owned_and_forgotten() {
        let timed = Some(ValueFingerprint::of(&WholeValue::String(Vec::new()), 9000, &RandomState::new()));
        for (now, verdict, is_remembered) in [(1000, kept(Missing, true), true), (99_000, Outdated, false)] {
            let mut keys = KeyOwnership::default();
            keys.own(KEY, timed.clone());
            assert_eq!(keys.judge(KEY, &value(1), None, now), verdict);
            keys.own(KEY, timed.clone());
            keys.forget_expired(now);
            assert_eq!(keys.has_met(KEY), is_remembered);
        }
    }
}
