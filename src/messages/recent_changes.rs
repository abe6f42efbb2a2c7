//! Which keys may have changed while a script ran.
//!
//! The keys that a script has read are known only with its reply, and one of them may have changed by then. So the core
//! remembers when it has last heard of each, by a hash. Two keys with one hash cost an invalidation too many.

use xxhash_rust::xxh3::xxh3_64;

use super::topics::Subscriber;

const HASHES: usize = 4096;

/// The last change of the keys with one hash.
#[derive(Clone, Copy, Debug, Default)]
struct HeardChange {
    number: u64,
    /// Its author, if that needs no invalidation; and then the last change that it does need.
    spared: Option<Subscriber>,
    foreign: u64,
}

/// Numbers the changes that a core hears of.
#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    /// Empty until a client with a cache sends coordinated work.
    by_hash: Vec<HeardChange>,
    last: u64,
    last_of_all: u64,
}

impl RecentChanges {
    pub(super) fn mark(&mut self) -> u64 {
        self.by_hash.resize(HASHES, HeardChange::default());
        self.last
    }

    pub(super) fn note(&mut self, key: &[u8], spared: Option<Subscriber>) {
        if !self.by_hash.is_empty() {
            self.last += 1;
            let known = &mut self.by_hash[xxh3_64(key) as usize % HASHES];
            let foreign = if known.spared == spared { known.foreign } else { known.number };
            *known = HeardChange { number: self.last, spared, foreign };
        }
    }

    pub(super) fn note_all(&mut self) {
        self.last += 1;
        self.last_of_all = self.last;
    }

    pub(super) fn concerns(&self, reader: Subscriber, key: &[u8], mark: u64) -> bool {
        let known = self.by_hash[xxh3_64(key) as usize % HASHES];
        self.last_of_all.max(if known.spared == Some(reader) { known.foreign } else { known.number }) > mark
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_during_a_script_concerns_all_but_its_spared_author() {
        let (mut recent, [own, other]) = (RecentChanges::default(), [1, 2].map(Subscriber::Connection));
        recent.mark();
        recent.note(b"early", None);
        let mark = recent.mark();
        for (key, spared) in [("own", Some(own)), ("both", None), ("both", Some(own)), ("both", Some(own))] {
            recent.note(key.as_bytes(), spared);
        }
        let seen =
            |recent: &RecentChanges, by| ["early", "own", "both"].map(|key| recent.concerns(by, key.as_bytes(), mark));
        assert_eq!([seen(&recent, own), seen(&recent, other)], [[false, false, true], [false, true, true]]);
        recent.note_all();
        assert_eq!(seen(&recent, own), [true; 3]);
    }
}
