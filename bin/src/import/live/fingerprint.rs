//! Stands for a value and its expiry in a few bytes, and tells whether time alone can turn one into another. Pure.

use std::hash::{BuildHasher, RandomState};

use gridkv_engine::Millis;
use gridkv_engine::collection::CollectionKind;
use gridkv_engine::rdb::WholeValue;

/// Only fingerprints of one hasher can be compared.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ValueFingerprint {
    /// The sum of the hashes of the type, and of all elements that do not expire by themselves.
    lasting: u64,
    has_lasting_elements: bool,
    /// The deadline and the hash of each hash field that expires, in order.
    timed: Box<[(Millis, u64)]>,
    /// When the key expires; `Millis::MAX` = never.
    expires_at: Millis,
    pub(super) is_collection: bool,
}

impl ValueFingerprint {
    /// `expires_at` is 0 for a key that stays.
    pub(super) fn of(value: &WholeValue, expires_at: Millis, hasher: &RandomState) -> ValueFingerprint {
        let mut print = ValueFingerprint::of_content(match value.string() {
            // PFCOUNT caches its result in these bytes of a HyperLogLog, and is no write.
            Some(all @ [b'H', b'Y', b'L', b'L', 0 | 1, 0, 0, 0, ..]) if all.len() > 16 => {
                hasher.hash_one([&all[..8], &all[16..]])
            }
            string => hasher.hash_one((string, value.collection().map(|view| view.kind()))),
        });
        if expires_at != 0 {
            print.expires_at = expires_at;
        }
        let Some(view) = value.collection() else { return print };
        let mut timed = Vec::new();
        for (rank, element) in view.iter().enumerate() {
            let detail = match view.kind() {
                CollectionKind::List => rank as u64,
                // The sum makes -0 equal to 0.
                CollectionKind::SortedSet => (element.score() + 0.0).to_bits(),
                _ => 0,
            };
            let hash = hasher.hash_one((element.name, element.value, detail));
            match element.deadline() {
                deadline @ 1.. if view.kind() == CollectionKind::Hash => timed.push((deadline, hash)),
                _ => print.lasting = print.lasting.wrapping_add(hash),
            }
        }
        timed.sort_unstable();
        let has_lasting_elements = timed.len() < view.len();
        ValueFingerprint { has_lasting_elements, timed: timed.into(), is_collection: true, ..print }
    }

    /// A string without an expiry, whose content has this hash.
    pub(super) fn of_content(lasting: u64) -> ValueFingerprint {
        let (timed, expires_at) = (Box::default(), Millis::MAX);
        ValueFingerprint { lasting, has_lasting_elements: true, timed, expires_at, is_collection: false }
    }

    /// When nothing is left of the key.
    pub(super) fn ends_at(&self) -> Millis {
        let last_field = self.timed.last().filter(|_| !self.has_lasting_elements);
        last_field.map_or(self.expires_at, |field| field.0.min(self.expires_at))
    }

    /// Whether `later` is `earlier`, less some of what has expired until `now`. `None` is an absent key. The expiry
    /// times of the two keys may be `slack_ms` apart.
    pub(super) fn ages_into(earlier: Option<&Self>, later: Option<&Self>, now: Millis, slack_ms: u64) -> bool {
        let Some(earlier) = earlier else { return later.is_none() };
        let Some(later) = later else { return earlier.ends_at() <= now };
        let [(due, alive), (left, still_alive)] =
            [earlier, later].map(|it| it.timed.split_at(it.timed.partition_point(|field| field.0 <= now)));
        earlier.lasting == later.lasting
            && earlier.expires_at.abs_diff(later.expires_at) <= slack_ms
            && alive == still_alive
            && left.iter().all(|field| due.binary_search(field).is_ok())
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::collection::{Collection, CollectionDraft, Element};

    use super::*;

    /// Fields with their deadlines.
    type Fields<'a> = &'a [(&'a str, Millis)];

    #[test]
    fn a_hash_ages_only_by_losing_fields_that_are_due() {
        let hasher = RandomState::new();
        let hash = |fields: Fields<'_>, seed| {
            let mut draft = CollectionDraft::new(Collection::new(CollectionKind::Hash, seed));
            fields.iter().for_each(|(name, at)| _ = draft.put(Element::pair(name.as_bytes(), b"v").until(*at)));
            let value = WholeValue::Collection(draft.into_collection());
            (!fields.is_empty()).then(|| ValueFingerprint::of(&value, 0, &hasher))
        };
        let all: Fields<'_> = &[("a", 0), ("b", 10), ("c", 20), ("d", 30)];
        let cases: [(Fields<'_>, Fields<'_>, bool); 8] = [
            (all, &[("d", 30), ("c", 20), ("b", 10), ("a", 0)], true),
            (all, &[("a", 0), ("b", 10), ("d", 30)], true),
            (all, &[("a", 0)], false),
            (all, &[("d", 30)], false),
            (all, &[("a", 0), ("x", 10), ("d", 30)], false),
            (all, &[("a", 0), ("d", 0)], false),
            (&all[1..3], &[], true),
            (&all[..3], &[], false),
        ];
        for (earlier, later, ages) in cases {
            let prints = [hash(earlier, 1), hash(later, 2)];
            assert_eq!(ValueFingerprint::ages_into(prints[0].as_ref(), prints[1].as_ref(), 25, 0), ages, "{later:?}");
        }
    }

    #[test]
    fn the_cached_count_of_a_hyperloglog_is_no_change_and_an_expiry_is_one() {
        let hasher = RandomState::new();
        let string = |text: &str, at| ValueFingerprint::of(&WholeValue::String(text.into()), at, &hasher);
        let [counted, stale, other] =
            ["00000000a", "11111111a", "00000000b"].map(|it| string(&format!("HYLL\0\0\0\0{it}"), 0));
        assert!(counted == stale && counted != other);
        let ages = |at, slack| ValueFingerprint::ages_into(Some(&string("v", 50)), Some(&string("v", at)), 0, slack);
        assert!(ages(50, 0) && ages(51, 1) && !ages(51, 0) && !ages(0, 100));
    }
}
