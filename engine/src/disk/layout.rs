//! The file `layout`, which says how all other files of a directory are read.
//!
//! ```text
//!   format_checksum = 1 8c2f0d6b1a7e4c55    see `checksum.rs`
//!   format = 2049                           a program refuses a higher number than its own
//!   has = collections rules                 see `facts.rs`
//!   together = db:2 bull:                   with `rules` only: those of the setting `together`
//!   rules_checksum = 912384712              an edit of the rules would hide keys, so it counts as damage
//!   by_slots = 1
//!   seed = 5
//!   shards = 256                            the last line must be there, so a text that was cut off is noticed
//! ```
//!
//! A start writes [`FORMAT`] once, before it begins its first log. Reading never changes the file. Backups, restores
//! and salvages copy it. Reading entries needs no rules: each inner key names its group.
//!
//! Not here: the layouts with lower numbers (`engine/src/migrations/layouts.rs`).

use std::path::Path;
use std::sync::PoisonError;

use super::checksum::{read_checked, with_checksum, write_checked};
use super::{DataDirectory, DiskError};
use crate::facts::{DataFact, DataFacts};
use crate::hash::{Keyspace, ShardCount};
use crate::lines::{number_in, value_in};
use crate::migrations;
use crate::together::TogetherRules;

/// The format that this program writes. A release that stores anything that the last one cannot read takes the next
/// number.
pub(super) const FORMAT: u64 = 2049;
/// The name of the file.
pub(super) const LAYOUT: &str = "layout";

/// What the file says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DirectoryLayout {
    pub(super) keyspace: Keyspace,
    pub(super) facts: DataFacts,
    rules: TogetherRules,
    /// The lines in which migrations note how far they are.
    marks: String,
}

impl DirectoryLayout {
    /// That of a directory without data.
    pub(super) fn new(keyspace: Keyspace) -> DirectoryLayout {
        DirectoryLayout { keyspace, facts: DataFacts::default(), rules: TogetherRules::NONE, marks: String::new() }
    }

    /// Reads the layout of a directory, in whatever format it is.
    pub(super) fn read(dir: &Path) -> Result<DirectoryLayout, DiskError> {
        let path = dir.join(LAYOUT);
        DirectoryLayout::parse(&read_checked(&path)?).map_err(|why| DiskError::Layout { path, why })
    }

    pub(super) fn write(&self, dir: &Path) -> Result<(), DiskError> {
        write_checked(&dir.join(LAYOUT), &self.text())
    }

    fn parse(stored: &str) -> Result<DirectoryLayout, String> {
        let text = &*migrations::present_layout(stored);
        let number = |name: &str| number_in(text, name).ok_or_else(|| format!("the number '{name}' is missing"));
        let format = number("format")?;
        if format != FORMAT {
            return Err(format!("its format is {format}, but this version reads only the formats 1 to {FORMAT}"));
        }
        let shards = u32::try_from(number("shards")?).ok().and_then(ShardCount::new);
        let shards = shards.ok_or("the number 'shards' makes no sense")?;
        let keyspace = Keyspace { seed: number("seed")?, shards, by_slots: number("by_slots")? == 1 };
        let fact = |word| DataFact::ALL.into_iter().find(|fact| fact.word() == word);
        let facts = value_in(text, "has").and_then(|words| words.split_whitespace().map(fact).collect());
        let facts: DataFacts = facts.ok_or("it is damaged: `has` is not what was written")?;
        // No header of a file would show this fault.
        if !keyspace.by_slots && (facts.has(DataFact::Notes) || facts.has(DataFact::Rules)) {
            return Err("it is damaged: notes and rules need the line `by_slots = 1`".to_owned());
        }
        let is_whole = |rules: &TogetherRules| {
            rules.digest() == number("rules_checksum").unwrap_or(0) && rules.has_rules() == facts.has(DataFact::Rules)
        };
        let rules = value_in(text, "together").unwrap_or_default().parse().ok().filter(is_whole);
        let rules = rules.ok_or("it is damaged: `together` is not what was written")?;
        let marks = text.split_inclusive('\n').filter(|line| migrations::is_mark(line)).collect();
        Ok(DirectoryLayout { keyspace, facts, rules, marks })
    }

    fn text(&self) -> String {
        let DirectoryLayout { keyspace: Keyspace { seed, shards, by_slots }, facts, rules, marks } = self;
        let mut text = format!("{marks}format = {FORMAT}\n{}", facts.line());
        if rules.has_rules() {
            text += &format!("together = {}\nrules_checksum = {}\n", rules.placement(), rules.digest());
        }
        text + &format!("by_slots = {}\nseed = {seed}\nshards = {}\n", u8::from(*by_slots), shards.get())
    }

    fn with_rules(self, rules: TogetherRules) -> DirectoryLayout {
        let facts = if rules.has_rules() { DataFacts::with } else { DataFacts::without }(self.facts, DataFact::Rules);
        DirectoryLayout { facts, rules, ..self }
    }

    /// Whether the directory has never had more than strings of one node.
    pub(super) fn is_plain(&self) -> bool {
        self.facts.without(DataFact::Rules) == DataFacts::default()
    }

    /// Refuses a node with another number of shards, or one that requires another seed.
    pub(super) fn admit(&self, dir: &Path, shards: ShardCount, seed: Option<u64>) -> Result<(), DiskError> {
        let Keyspace { seed: own_seed, shards: own_shards, .. } = self.keyspace;
        let why = match seed {
            _ if shards != own_shards => format!("it was made with {} shards, not {}", own_shards.get(), shards.get()),
            Some(seed) if seed != own_seed => format!("it was made with the hash seed {own_seed}, not {seed}"),
            _ => return Ok(()),
        };
        Err(DiskError::Layout { path: dir.join(LAYOUT), why })
    }
}

impl DataDirectory {
    /// Gives the layout this program's [`FORMAT`] and a checksum, unless it has both. The file is replaced in one step,
    /// and no other file changes, so a crash leaves a whole directory of either format.
    pub(super) fn store_format(&self) -> Result<(), DiskError> {
        let _one = self.shortening.lock().unwrap_or_else(PoisonError::into_inner);
        let layout = DirectoryLayout::read(&self.dir)?;
        if self.layout_text()? == with_checksum(&layout.text()) { Ok(()) } else { layout.write(&self.dir) }
    }

    /// Adds a fact to the layout, unless it is there, and syncs it.
    pub(super) fn store_fact(&self, fact: DataFact) -> Result<(), DiskError> {
        let _one = self.shortening.lock().unwrap_or_else(PoisonError::into_inner);
        let layout = DirectoryLayout::read(&self.dir)?;
        if layout.facts.has(fact) {
            return Ok(());
        }
        let _loan = self.lend_for_append();
        DirectoryLayout { facts: layout.facts.with(fact), ..layout }.write(&self.dir)
    }

    pub(super) fn has(&self, fact: DataFact) -> bool {
        DirectoryLayout::read(&self.dir).is_ok_and(|layout| layout.facts.has(fact))
    }

    /// The file as it is, for a copy.
    pub(super) fn layout_text(&self) -> Result<String, DiskError> {
        read_checked(&self.dir.join(LAYOUT))
    }

    /// Whether a node of a cluster with the replicated log has used the directory.
    pub fn has_notes(&self) -> bool {
        self.has(DataFact::Notes)
    }

    /// Whether a collection was ever written to the directory.
    pub fn has_had_collections(&self) -> bool {
        self.has(DataFact::Collections)
    }

    /// Whether the rules of `together` have ever changed in the directory.
    pub fn has_changed_rules(&self) -> bool {
        self.has(DataFact::ChangedRules)
    }

    /// Whether a newer program has made the layout in `dir`. That is no damage.
    pub fn is_of_later_format(dir: &Path) -> bool {
        read_checked(&dir.join(LAYOUT)).is_ok_and(|text| number_in(&text, "format") > Some(FORMAT))
    }

    /// Gives these rules to a directory that never had a key, if its shards follow the slots. Returns the rules that
    /// the directory has afterwards. Call it before a core starts.
    ///
    /// # Errors
    /// [`DiskError`] if the layout cannot be read or written.
    pub fn offer_rules(&self, rules: &TogetherRules) -> Result<TogetherRules, DiskError> {
        let layout = DirectoryLayout::read(&self.dir)?;
        if layout.rules.placement() == rules.placement() || !self.keyspace.by_slots || self.has_changes()? {
            return Ok(layout.rules);
        }
        layout.with_rules(rules.clone()).write(&self.dir)?;
        Ok(rules.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str = "format = 2049\nhas = notes\nby_slots = 1\nseed = 5\nshards = 64\n";

    #[test]
    fn rules_come_and_go_and_no_edit_of_them_is_read() {
        let plain = DirectoryLayout::parse(PLAIN).unwrap();
        let ruled = plain.with_rules("db:2 bull:".parse().unwrap());
        let text = ruled.text();
        assert!(text.starts_with("format = 2049\nhas = notes rules\ntogether = db:2 bull:\n"), "{text}");
        assert_eq!(DirectoryLayout::parse(&text).as_ref(), Ok(&ruled));
        assert_eq!(ruled.with_rules(TogetherRules::NONE).text(), PLAIN);
        for (from, to) in [("db:2", "db:3"), ("together", "#"), ("notes rules", "notes")] {
            assert!(DirectoryLayout::parse(&text.replace(from, to)).is_err(), "{to}");
        }
    }

    #[test]
    fn a_layout_that_makes_no_sense_is_refused_with_its_fault() {
        for (from, to, fault) in [
            ("2049", "2050", "its format is 2050"),
            ("2049", "0", "its format is 0"),
            ("notes", "nuts", "`has`"),
            ("has = notes\n", "", "`has`"),
            ("by_slots = 1\n", "", "'by_slots' is missing"),
            ("by_slots = 1", "by_slots = 0", "by_slots = 1"),
            ("64", "65", "'shards' makes no sense"),
        ] {
            let why = DirectoryLayout::parse(&PLAIN.replace(from, to)).unwrap_err();
            assert!(why.contains(fault), "{why}");
        }
    }
}
