//! What a start must know about a data directory before it reads the entries. The directory's `layout` lists these
//! facts. Each is stored before the first record that makes it true, and only [`DataFact::Rules`] is ever taken back.
//!
//! A new kind of record is no fact: it needs a new format (`disk/layout.rs`).

use std::cell::Cell;
use std::rc::Rc;

/// Something that a directory has, or has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataFact {
    /// Notes of a replicated log: a member of a cluster has written the data.
    Notes,
    /// Collections, which a leaderless cluster cannot take.
    Collections,
    /// Rules of the setting `together`, so that their loss is noticed.
    Rules,
    /// Rules that were [changed or learned](crate::together::layout), which a leaderless cluster would not follow.
    ChangedRules,
    /// Changes that several cores made as one. After a crash, a start then reads the last logs twice.
    JointChanges,
}

impl DataFact {
    pub(crate) const ALL: [DataFact; 5] =
        [DataFact::Notes, DataFact::Collections, DataFact::Rules, DataFact::ChangedRules, DataFact::JointChanges];

    /// Its word in `layout`.
    pub(crate) fn word(self) -> &'static str {
        match self {
            DataFact::Notes => "notes",
            DataFact::Collections => "collections",
            DataFact::Rules => "rules",
            DataFact::ChangedRules => "changed-rules",
            DataFact::JointChanges => "joint-changes",
        }
    }
}

/// A set of facts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DataFacts(u8);

impl DataFacts {
    #[inline]
    pub(crate) fn with(self, fact: DataFact) -> DataFacts {
        DataFacts(self.0 | 1 << fact as u8)
    }

    pub(crate) fn without(self, fact: DataFact) -> DataFacts {
        DataFacts(self.0 & !(1 << fact as u8))
    }

    pub(crate) fn has(self, fact: DataFact) -> bool {
        self.with(fact) == self
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = DataFact> {
        DataFact::ALL.into_iter().filter(move |fact| self.has(*fact))
    }

    /// Their line in `layout`.
    pub(crate) fn line(self) -> String {
        format!("has ={}\n", String::from_iter(self.iter().flat_map(|fact| [" ", fact.word()])))
    }
}

impl FromIterator<DataFact> for DataFacts {
    fn from_iter<I: IntoIterator<Item = DataFact>>(facts: I) -> DataFacts {
        facts.into_iter().fold(DataFacts::default(), DataFacts::with)
    }
}

/// The facts that a store has made true. Its journal shares them with the log on disk, which stores them.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedFacts(Rc<Cell<DataFacts>>);

impl SharedFacts {
    #[inline]
    pub(crate) fn add(&self, fact: DataFact) {
        self.0.update(|facts| facts.with(fact));
    }

    #[inline]
    pub(crate) fn get(&self) -> DataFacts {
        self.0.get()
    }
}
