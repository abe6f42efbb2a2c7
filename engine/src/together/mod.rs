//! The setting `together`: which keys share a shard, whatever their hash tags.
//!
//! ```text
//!   db:2      all keys of database 2
//!   bull:     all keys that begin so, in any database
//!   app:*:    the keys of each app:NAME:
//!   loose     no rule: it allows transactions in parts
//! ```
//!
//! The rule of a database wins, then the shortest prefix. So no rule splits the group of another within a database.
//!
//! Rules decide only what the inner key is, and that names its group ([`crate::database`]). **Every key of a client or
//! an application must pass [`TogetherRules::inner`]**: under other rules it is another entry. Not here: how
//! rules change ([`crate::together::layout`]), and how directories and links refuse other rules
//! (`docs/internals/decisions/0039-rules-in-keys.md`).

pub mod layout;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::database::{Database, DatabaseSet, KeyGroup, KeyMark, MAX_PARTS, is_marked, prefix_of};
use crate::hash::{Keyspace, ShardId};
use layout::GroupLayout;

/// Most prefixes: a key may be compared with each.
const MAX_PREFIXES: usize = 64;
/// Most bytes of the setting, which small files repeat.
const MAX_TEXT: usize = 2048;
/// Most bytes of a key that an error shows.
const SHOWN_KEY: usize = 100;

/// Why a text is no value of the setting. The operator must correct it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TogetherError {
    /// A word is no rule.
    #[error("{word:?} is no rule: {why}")]
    Rule {
        /// The word.
        word: String,
        /// What it lacks.
        why: &'static str,
    },
    /// There are too many rules.
    #[error("it has more than {MAX_PREFIXES} prefixes or {MAX_TEXT} bytes")]
    TooLong,
}

/// A value of the setting. The default has no rule. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TogetherRules {
    /// `None` without a rule.
    table: Option<Arc<RuleTable>>,
    is_loose: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct RuleTable {
    databases: DatabaseSet,
    /// Each with its number of parts; those with the fewest come first.
    prefixes: Vec<(u8, String)>,
    /// The rules in one order, each once.
    text: String,
    /// If rules have changed since, it takes the place of the other fields.
    layout: Option<GroupLayout>,
}

impl RuleTable {
    #[inline(never)]
    fn group_of(&self, database: Database, key: &[u8]) -> Option<KeyGroup> {
        if let Some(layout) = &self.layout {
            return layout.group_of(database, key);
        } else if self.databases.has(database) {
            return Some(KeyGroup::Database);
        }
        let found = self.prefixes.iter().find(|(_, prefix)| begins_with(key, prefix));
        found.map(|(parts, _)| KeyGroup::Prefix(*parts))
    }
}

/// A star takes all bytes up to the next colon.
fn begins_with(mut key: &[u8], prefix: &str) -> bool {
    prefix.bytes().all(|wanted| match wanted {
        b'*' => memchr::memchr(b':', key).and_then(|colon| key.split_off(..colon)).is_some(),
        _ => key.split_off_first() == Some(&wanted),
    })
}

fn is_separator(character: char) -> bool {
    character == ',' || character.is_whitespace()
}

/// The number of parts of a prefix, or why it is none.
fn count_parts(word: &str) -> Result<u8, &'static str> {
    let parts =
        word.strip_suffix(':').ok_or("a database is written as db:0, and a prefix ends with a colon")?.split(':');
    if word.contains(|it: char| it.is_control() || is_separator(it) || "'\"".contains(it)) {
        return Err("a prefix has no quotes and no control characters");
    }
    if parts.clone().any(|part| part != "*" && part.contains('*')) {
        return Err("a star stands for a whole part between colons");
    }
    u8::try_from(parts.count()).ok().filter(|parts| *parts <= MAX_PARTS).ok_or("a prefix has at most 8 colons")
}

impl FromStr for TogetherRules {
    type Err = TogetherError;

    fn from_str(text: &str) -> Result<TogetherRules, TogetherError> {
        let (mut databases, mut prefixes, mut is_loose) = (DatabaseSet::NONE, BTreeSet::new(), false);
        for word in text.split(is_separator).filter(|word| !word.is_empty()) {
            let wrong = |why| TogetherError::Rule { word: word.to_owned(), why };
            if word == "loose" {
                is_loose = true;
            } else if let Some(number) = word.strip_prefix("db:").filter(|_| !word.ends_with(':')) {
                let database = number.parse::<i64>().ok().and_then(Database::any);
                databases = databases.with(database.ok_or_else(|| wrong("a database has a number from 0 to 254"))?);
            } else {
                prefixes.insert((count_parts(word).map_err(wrong)?, word.to_owned()));
            }
        }
        if prefixes.len() > MAX_PREFIXES || text.len() > MAX_TEXT {
            return Err(TogetherError::TooLong);
        }
        let words = databases.iter().map(|database| format!("db:{}", database.index()));
        let text = words.chain(prefixes.iter().map(|(_, prefix)| prefix.clone())).collect::<Vec<_>>().join(" ");
        let table = RuleTable { databases, prefixes: prefixes.into_iter().collect(), text, layout: None };
        Ok(TogetherRules { table: (!table.text.is_empty()).then(|| Arc::new(table)), is_loose })
    }
}

impl fmt::Display for TogetherRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str([self.placement(), if self.is_loose { "loose" } else { "" }].join(" ").trim())
    }
}

impl TogetherRules {
    /// No rule.
    pub const NONE: TogetherRules = TogetherRules { table: None, is_loose: false };

    /// Whether some keys are kept together. The word `loose` is no rule. This and the text are those of the setting.
    pub fn has_rules(&self) -> bool {
        !self.placement().is_empty()
    }

    /// The same setting, whose keys are now named by a layout.
    #[must_use]
    pub fn with_layout(&self, layout: GroupLayout) -> TogetherRules {
        let table = RuleTable { text: self.placement().to_owned(), layout: Some(layout), ..RuleTable::default() };
        TogetherRules { table: Some(Arc::new(table)), is_loose: self.is_loose }
    }

    /// `None` unless the rules have changed.
    #[inline]
    pub fn layout(&self) -> Option<&GroupLayout> {
        self.table.as_ref()?.layout.as_ref()
    }

    /// The version of that layout, or 0.
    #[inline]
    pub fn version(&self) -> u64 {
        self.layout().map_or(0, |layout| layout.version)
    }

    /// Whether keys are moving, or are about to.
    #[inline]
    pub fn is_changing(&self) -> bool {
        self.layout().is_some_and(GroupLayout::is_changing)
    }

    /// Whether an inner key was made by an older layout, and is another one now.
    #[inline]
    pub fn is_outdated(&self, inner: &[u8]) -> bool {
        self.layout().is_some_and(|layout| {
            let (database, key) = Database::of(inner);
            layout.group_of(database, key) != KeyGroup::of(inner)
        })
    }

    /// The present inner key for one that may be outdated.
    pub fn renamed<'k>(&self, inner: &'k [u8]) -> Cow<'k, [u8]> {
        let (database, key) = Database::of(inner);
        if self.is_outdated(inner) { self.inner(database, key) } else { Cow::Borrowed(inner) }
    }

    #[inline(always)]
    pub(crate) fn group_of(&self, database: Database, key: &[u8]) -> Option<KeyGroup> {
        self.table.as_ref().and_then(|table| table.group_of(database, key))
    }

    /// Whether a transaction over several shards may run in parts.
    pub fn is_loose(&self) -> bool {
        self.is_loose
    }

    /// The rules in one order, without `loose`. **Directories store this text**, so its form never changes.
    pub fn placement(&self) -> &str {
        self.table.as_ref().map_or("", |table| &table.text)
    }

    /// A hash of [`TogetherRules::placement`], which nodes compare; 0 only without rules.
    pub fn digest(&self) -> u64 {
        self.table.as_ref().map_or(0, |table| xxh3_64(table.text.as_bytes()).max(1))
    }

    /// What the inner key has in front of a key; `None` if the key is its own inner key.
    #[inline(always)]
    pub fn mark(&self, database: Database, key: &[u8]) -> Option<KeyMark> {
        let group = self.group_of(database, key);
        (group.is_some() || database != Database::FIRST || is_marked(key)).then(|| KeyMark::new(database, group))
    }

    /// The inner key of a key.
    #[inline]
    pub fn inner<'k>(&self, database: Database, key: &'k [u8]) -> Cow<'k, [u8]> {
        self.mark(database, key).map_or(Cow::Borrowed(key), |mark| Cow::Owned(mark.before(key)))
    }

    /// Fails with the reason if a rule names a database that a node with so many lacks.
    pub fn fit_databases(&self, count: usize) -> Result<(), String> {
        let mut named = self.table.iter().flat_map(|table| table.databases.iter()).map(Database::index);
        named.find(|number| *number >= count).map_or(Ok(()), |number| {
            Err(format!("'db:{number}' is no rule: the databases are 0 to {}; see the setting databases", count - 1))
        })
    }

    /// The shards of the rules without a star. The groups of the others may be anywhere.
    pub fn shards(&self, keyspace: Keyspace) -> BTreeSet<ShardId> {
        let Some(table) = &self.table else { return BTreeSet::new() };
        let (whole, others): (Vec<_>, Vec<_>) =
            Database::all_of(Database::MOST).partition(|it| table.databases.has(*it));
        let prefixes = table.prefixes.iter().filter(|(_, prefix)| !prefix.contains('*'));
        let prefixes = prefixes.filter_map(|(_, prefix)| Some(self.inner(*others.first()?, prefix.as_bytes())));
        let keys = whole.iter().map(|database| self.inner(*database, b"")).chain(prefixes);
        keys.map(|key| keyspace.shard(keyspace.locate(&key))).collect()
    }
}

/// The last sentence of a `CROSSSLOT` error.
const ANY_KEYS: &str = "A cluster with the replicated log takes any keys";

/// The error for two inner keys that must be in one shard and are not. It names a rule that would join them.
#[cold]
pub fn apart(a_inner: &[u8], b_inner: &[u8]) -> String {
    let [(a_database, a), (b_database, b)] = [a_inner, b_inner].map(Database::of);
    let groups = [a_inner, b_inner].map(KeyGroup::of);
    let shown = |database: Database, key: &[u8]| {
        let cut = if key.len() > SHOWN_KEY { "..." } else { "" };
        let name = format!("'{}{cut}'", key[..key.len().min(SHOWN_KEY)].escape_ascii());
        if a_database == b_database { name } else { format!("{name} of database {}", database.index()) }
    };
    let is_common_rule =
        |prefix: &&str| b.starts_with(prefix.as_bytes()) && prefix.len() <= SHOWN_KEY && count_parts(prefix).is_ok();
    let prefix = str::from_utf8(prefix_of(a, 1)).ok().filter(is_common_rule).map(str::to_owned);
    let rule = prefix.or_else(|| (a_database == b_database).then(|| format!("db:{}", a_database.index())));
    // A rule wins over a hash tag.
    let tag = if groups == [None; 2] { ", or with a hash tag {...}" } else { "" };
    let advice = match rule {
        _ if groups.contains(&Some(KeyGroup::Database)) => {
            "The setting together gives a database a shard of its own: use keys of one database".to_owned()
        }
        Some(rule) => format!("Keep them in one with the setting together = {rule}{tag}"),
        None => format!("Keep them in one with a common prefix that the setting together names{tag}"),
    };
    let (a, b) = (shown(a_database, a), shown(b_database, b));
    format!("CROSSSLOT {a} and {b} are in different shards; nothing was done. {advice}. {ANY_KEYS}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::hash::{ShardCount, slot_of, slot_of_inner};

    fn rules(text: &str) -> TogetherRules {
        text.parse().unwrap()
    }

    fn database(number: i64) -> Database {
        Database::new(number).unwrap()
    }

    #[test]
    fn order_repeats_and_loose_do_not_change_the_placement() {
        let mixed = rules(" app:*:,rq: loose db:10 bull:\tdb:2 rq: db:");
        assert_eq!(mixed.to_string(), "db:2 db:10 bull: db: rq: app:*: loose");
        assert_eq!(mixed.digest(), rules(mixed.placement()).digest());
        assert_eq!((rules("loose").digest(), rules("loose").to_string()), (0, "loose".to_owned()));
        for wrong in ["bull", "bull:*", "db:255", "db:x", "a*:", "'a: b:", "a:b:c:d:e:f:g:h:i:", &"a: ".repeat(700)] {
            assert!(wrong.parse::<TogetherRules>().is_err(), "{wrong}");
        }
    }

    /// Files and other nodes rely on these bytes and slots.
    #[test]
    fn the_widest_rule_marks_a_key_and_gives_its_slot() {
        let rules = rules("db:1 bull: bull:mail: app:*: :1:");
        for (number, key, mark, slot) in [
            (1, "bull:a", &b"\xff\x11"[..], 8191),
            (0, "bull:mail:{t}", b"\xff\x20", slot_of(b"bull:")),
            (3, "bull:", b"\xff\x23", slot_of(b"bull:")),
            (0, "app:shop:cart:7", b"\xff\x30", slot_of(b"app:shop:")),
            (0, "app:{shop}:cart", b"\xff\x30", slot_of(b"shop")),
            (0, ":1:page", b"\xff\x30", slot_of(b":1:")),
            (0, "app:shop", b"", slot_of(b"app:shop")),
            (2, "bull", b"\xff\x02", slot_of(b"bull")),
        ] {
            let inner = rules.inner(database(number), key.as_bytes());
            assert_eq!((&*inner, slot_of_inner(&inner)), (&*[mark, key.as_bytes()].concat(), slot), "{key}");
        }
    }

    #[test]
    fn no_two_databases_share_a_shard() {
        let all: Vec<_> = (0..16).map(|number| format!("db:{number}")).collect();
        assert_eq!(
            rules(&all.join(" ")).shards(Keyspace { seed: 0, shards: ShardCount::MIN, by_slots: true }).len(),
            16
        );
    }

    #[test]
    fn the_error_names_a_rule_that_helps() {
        let rules = rules("db:1 app:*:");
        for (a, b, end) in [
            ((0, "rq:a"), (0, "rq:b"), "together = rq:, or with a hash tag {...}"),
            ((2, "\r\n:a"), (2, "\r\n:b"), "together = db:2, or with a hash tag {...}"),
            ((0, "app:a:1"), (0, "app:b:1"), "together = app:"),
            ((0, "rq:a"), (1, "rq:a"), "use keys of one database"),
        ] {
            let [a, b] = [a, b].map(|(number, key)| rules.inner(database(number), key.as_bytes()));
            assert!(
                apart(&a, &b).ends_with(&format!("{end}. {ANY_KEYS}")) && !apart(&a, &b).contains('\n'),
                "{}",
                apart(&a, &b)
            );
        }
    }

    proptest! {
        #[test]
        fn an_inner_key_gives_its_key_back_and_lies_in_its_slot(
            number in 0..3i64,
            key in proptest::collection::vec(proptest::sample::select(&b"\xff\x11\x20a::{}"[..]), 0..8),
        ) {
            let inner = rules("db:1 a: *:a: *:*:*:").inner(database(number), &key);
            prop_assert_eq!(Database::of(&inner), (database(number), &key[..]));
            let keyspace = Keyspace { seed: 7, shards: ShardCount::MAX, by_slots: true };
            prop_assert_eq!(keyspace.shard(keyspace.locate(&inner)).0, slot_of_inner(&inner));
        }
    }
}
