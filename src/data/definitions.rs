//! The definitions of indexes, and their aliases. Each node has all, and merges what it hears from the others. Pure.
//!
//! They are stored and sent with the [libraries of functions](super::atomic::libraries), and merge by the same rule:
//! each name has a stamp, and the higher one wins. A dropped name stays until there are many. Then one change ends all
//! names up to its stamp, and gives those in use a later one.
//!
//! Not here: what a definition means (the crate `gridkv-search`), and the commands (`commands/search/`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Of all names and definitions. Nodes that were apart may bring twice as much together.
const MOST_BYTES: usize = 256 << 10;
/// Each write of a collection compares its key with the prefixes of each index.
const MOST_INDEXES: usize = 512;
const MOST_DROPPED: usize = 256;

/// Any bytes as text, with one character for each.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct StoredWord(String);

impl StoredWord {
    pub(crate) fn of(bytes: &[u8]) -> StoredWord {
        StoredWord(bytes.iter().copied().map(char::from).collect())
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.0.chars().map(|char| char as u8).collect()
    }
}

/// One definition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct StoredIndex {
    /// A random number. A definition that changes gets another one.
    pub(crate) id: u64,
    /// The arguments of `FT.CREATE`, the name first.
    words: Vec<StoredWord>,
}

impl StoredIndex {
    pub(crate) fn new(id: u64, arguments: &[Vec<u8>]) -> StoredIndex {
        StoredIndex { id, words: arguments.iter().map(|word| StoredWord::of(word)).collect() }
    }

    pub(crate) fn arguments(&self) -> Vec<Vec<u8>> {
        self.words.iter().map(StoredWord::to_bytes).collect()
    }
}

/// What a name stands for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NameMeaning {
    Dropped,
    /// With the name of its index.
    Alias(StoredWord),
    Index(StoredIndex),
}

/// The last state of some names: those of one change, or all that a node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IndexRecords {
    /// No name has this stamp or a lower one.
    ended: u64,
    names: BTreeMap<StoredWord, (u64, NameMeaning)>,
}

impl IndexRecords {
    pub(crate) fn is_empty(&self) -> bool {
        self.ended == 0 && self.names.is_empty()
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("it has only text and numbers")
    }

    /// The names in use.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&StoredWord, &NameMeaning)> {
        self.names.iter().map(|(name, (_, meaning))| (name, meaning)).filter(|(_, it)| **it != NameMeaning::Dropped)
    }

    pub(crate) fn indexes(&self) -> impl Iterator<Item = (&StoredWord, &StoredIndex)> {
        self.all().filter_map(|(name, it)| if let NameMeaning::Index(index) = it { Some((name, index)) } else { None })
    }

    pub(crate) fn meaning(&self, name: &StoredWord) -> &NameMeaning {
        self.names.get(name).map_or(&NameMeaning::Dropped, |(_, meaning)| meaning)
    }

    /// The index of a name or an alias, with its own name.
    pub(crate) fn find(&self, name: &StoredWord) -> Option<(StoredWord, &StoredIndex)> {
        let name = if let NameMeaning::Alias(target) = self.meaning(name) { target } else { name };
        if let NameMeaning::Index(index) = self.meaning(name) { Some((name.clone(), index)) } else { None }
    }

    /// The commands that give a server these indexes and aliases.
    pub(crate) fn commands(&self) -> Vec<Vec<Vec<u8>>> {
        let indexes = self.indexes().map(|(_, index)| [vec![b"FT.CREATE".to_vec()], index.arguments()].concat());
        let aliases = self.all().filter_map(|(name, _)| {
            let (target, _) = self.find(name).filter(|(target, _)| target != name)?;
            Some(vec![b"FT.ALIASUPDATE".to_vec(), name.to_bytes(), target.to_bytes()])
        });
        indexes.chain(aliases).collect()
    }

    fn next_stamp(&self, now_us: u64) -> u64 {
        let newest = self.names.values().map(|(stamp, _)| *stamp).fold(self.ended, u64::max);
        newest.saturating_add(1).max(now_us)
    }

    /// The change that gives these names their meanings.
    pub(crate) fn plan(&self, names: Vec<(StoredWord, NameMeaning)>, now_us: u64) -> Result<IndexRecords, String> {
        let (stamp, grows) = (self.next_stamp(now_us), names.iter().any(|(_, it)| *it != NameMeaning::Dropped));
        let change =
            IndexRecords { ended: 0, names: names.into_iter().map(|(name, it)| (name, (stamp, it))).collect() };
        let all = self.with(&change);
        if all.names.len() - all.all().count() <= MOST_DROPPED && all.fits() {
            return Ok(change);
        }
        // A change that this node has not heard of yet survives, unless it is older than those that are forgotten.
        let mut drops = Vec::from_iter(all.names.values().filter(|it| it.1 == NameMeaning::Dropped).map(|it| it.0));
        drops.sort_unstable();
        let halved = drops.get(drops.len() / 2).map(|middle| all.forgetting_drops(*middle));
        let anew = halved.filter(IndexRecords::fits).unwrap_or_else(|| all.forgetting_drops(stamp));
        if grows && !anew.fits() {
            return Err(format!(
                "OOM there may be {MOST_INDEXES} indexes, whose definitions and aliases have 256 KiB together: drop some"
            ));
        }
        Ok(anew)
    }

    /// The same names in use, without the dropped ones up to this stamp.
    fn forgetting_drops(&self, ended: u64) -> IndexRecords {
        let kept = self.names.iter().filter(|(_, (stamp, meaning))| *stamp > ended || *meaning != NameMeaning::Dropped);
        let kept = kept.map(|(name, (stamp, it))| (name.clone(), (ended.saturating_add(1).max(*stamp), it.clone())));
        IndexRecords { ended, names: kept.collect() }
    }

    fn fits(&self) -> bool {
        self.indexes().count() <= MOST_INDEXES && self.to_json().len() <= MOST_BYTES
    }

    /// The change that drops all.
    pub(crate) fn plan_flush(&self, now_us: u64) -> IndexRecords {
        let ended = if self.all().next().is_some() { self.next_stamp(now_us) } else { 0 };
        IndexRecords { ended, names: BTreeMap::new() }
    }

    /// What is newer in `other`. It is empty if there is nothing, or too much.
    pub(crate) fn news_in(&self, mut other: IndexRecords) -> IndexRecords {
        let ended = self.ended.max(other.ended);
        other.names.retain(|name, new| new.0 > ended && self.names.get(name).is_none_or(|known| *new > *known));
        other.ended = if ended > self.ended { ended } else { 0 };
        if other.is_empty() || self.with(&other).to_json().len() <= 2 * MOST_BYTES { other } else { Self::default() }
    }

    /// These records after a change.
    pub(crate) fn with(&self, change: &IndexRecords) -> IndexRecords {
        let (ended, mut names) = (self.ended.max(change.ended), self.names.clone());
        names.extend(change.names.clone());
        names.retain(|_, (stamp, _)| *stamp > ended);
        IndexRecords { ended, names }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(name: &str) -> (StoredWord, NameMeaning) {
        (StoredWord::of(name.as_bytes()), NameMeaning::Index(StoredIndex::new(7, &[name.into(), b"\xff\0".to_vec()])))
    }

    fn change(all: &mut IndexRecords, name: (StoredWord, NameMeaning)) {
        *all = all.with(&all.news_in(all.plan(vec![name], 10).unwrap()));
    }

    #[test]
    fn dropped_names_are_forgotten_and_a_node_that_has_missed_that_brings_none_back() {
        let mut all = IndexRecords::default();
        [index("stays"), index("goes")].into_iter().for_each(|name| change(&mut all, name));
        let old = all.clone();
        for name in ["goes".to_owned()].into_iter().chain((0..300).map(|number| number.to_string())) {
            change(&mut all, (index(&name).0, NameMeaning::Dropped));
        }
        assert!(all.names.len() < 200 && all.news_in(old.clone()).is_empty());
        assert_eq!(old.with(&old.news_in(all.clone())), all);
        assert_eq!(all.commands(), [[&b"FT.CREATE"[..], b"stays", b"\xff\0"]]);
        assert!(all.with(&all.plan_flush(0)).all().next().is_none());
    }

    #[test]
    fn forgetting_keeps_a_recent_change_of_another_node() {
        let mut all = IndexRecords::default();
        change(&mut all, index("goes"));
        (0..256).for_each(|number| change(&mut all, (index(&number.to_string()).0, NameMeaning::Dropped)));
        let elsewhere = all.plan(vec![index("new"), (index("goes").0, NameMeaning::Dropped)], 10).unwrap();
        change(&mut all, (index("one more").0, NameMeaning::Dropped));
        assert!(all.names.len() < 200);
        assert_eq!(all.with(&all.news_in(elsewhere)).commands(), [[&b"FT.CREATE"[..], b"new", b"\xff\0"]]);
    }

    #[test]
    fn definitions_end_at_their_limit_and_can_still_be_dropped() {
        let mut all = IndexRecords::default();
        let long = |number: usize| index(&format!("{number:010000}"));
        let taken = (0..).take_while(|number| all.plan(vec![long(*number)], 0).map(|it| all = all.with(&it)).is_ok());
        assert_eq!(taken.count(), 13);
        change(&mut all, (long(0).0, NameMeaning::Dropped));
        change(&mut all, long(13));
        assert_eq!(all.indexes().count(), 13);
    }
}
