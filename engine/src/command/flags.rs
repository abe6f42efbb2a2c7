//! Flags of commands and of their keys, and ACL categories: bit sets with Redis's names, written as words in the table.
//!
//! Words are read at compile time; an unknown word does not compile.

use crate::kind::CollectionKind;

/// Redis's command flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Flags(u32);

/// ACL categories.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Categories(u32);

/// What a command does to a key.
///
/// `RO`, `RW`, `OW` (overwritten unread) and `RM` (removed unread) describe the whole entry. The words after them
/// describe what the client sees of the value, or what happens to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyFlags(u16);

/// In the order of `COMMAND INFO`, as are those of keys.
const FLAG_NAMES: [&str; 19] = [
    "write",
    "readonly",
    "denyoom",
    "admin",
    "pubsub",
    "noscript",
    "blocking",
    "loading",
    "stale",
    "skip_monitor",
    "skip_commandlog",
    "asking",
    "fast",
    "no_auth",
    "no_mandatory_keys",
    "no_async_loading",
    "no_multi",
    "movablekeys",
    "allow_busy",
];

const KEY_FLAG_NAMES: [&str; 10] =
    ["RO", "RW", "OW", "RM", "access", "update", "insert", "delete", "not_key", "variable_flags"];

/// In the order of `ACL CAT`. Categories of features that GridKV does not have are there too, without commands: rules
/// written for Redis name them.
const COMMON_CATEGORIES: [&str; 22] = [
    "keyspace",
    "read",
    "write",
    "set",
    "sortedset",
    "list",
    "hash",
    "string",
    "bitmap",
    "hyperloglog",
    "geo",
    "stream",
    "pubsub",
    "admin",
    "fast",
    "slow",
    "blocking",
    "dangerous",
    "connection",
    "transaction",
    "scripting",
    "search",
];

/// The common categories, then those that types bring; and how many these are.
const ALL_CATEGORIES: ([&str; 32], usize) = {
    let (mut names, mut len, mut kinds) = ([""; 32], COMMON_CATEGORIES.len(), CollectionKind::EVERY);
    names.split_at_mut(len).0.copy_from_slice(&COMMON_CATEGORIES);
    while let [kind, later @ ..] = kinds {
        if let Some((_, category)) = kind.description().group_and_category {
            (names[len], len) = (category, len + 1);
        }
        kinds = later;
    }
    (names, len)
};
const CATEGORY_NAMES: [&str; ALL_CATEGORIES.1] = *ALL_CATEGORIES.0.first_chunk().expect("they are among all");

/// The category that a type brings for the rows of its group; empty if there is none.
const fn category_of_type(group: &str) -> &'static str {
    let mut kinds = CollectionKind::EVERY;
    while let [kind, later @ ..] = kinds {
        match kind.description().group_and_category {
            Some((own, category)) if same(own.as_bytes(), group.as_bytes()) => return category,
            _ => kinds = later,
        }
    }
    ""
}

impl super::Spec {
    /// Whether it belongs to a type that Redis has in a module. Its work may be many times the size of its values.
    pub fn is_of_module(&self) -> bool {
        !category_of_type(self.group).is_empty()
    }
}

impl Flags {
    /// Changes data.
    pub const WRITE: Flags = Flags::of("write");
    /// Refused when memory is full.
    pub const DENYOOM: Flags = Flags::of("denyoom");
    /// Reads data only.
    pub const READONLY: Flags = Flags::of("readonly");
    /// Allowed while the data is being loaded.
    pub const LOADING: Flags = Flags::of("loading");
    /// May wait, for data or for replicas.
    pub const BLOCKING: Flags = Flags::of("blocking");
    /// For operators.
    pub const ADMIN: Flags = Flags::of("admin");
    /// Takes constant or logarithmic time.
    pub const FAST: Flags = Flags::of("fast");
    /// Allowed before authentication.
    pub const NO_AUTH: Flags = Flags::of("no_auth");
    /// Left out of the slow log.
    pub const SKIP_SLOWLOG: Flags = Flags::of("skip_commandlog");
    /// Not allowed in a script.
    pub const NO_SCRIPT: Flags = Flags::of("noscript");
    /// Not allowed in a transaction.
    pub const NO_MULTI: Flags = Flags::of("no_multi");

    /// The flags of a list of words.
    pub(super) const fn of(words: &str) -> Flags {
        Flags(bits(words, &FLAG_NAMES) as u32)
    }

    /// Whether all of `other` are set.
    #[inline]
    pub const fn contains(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Names of the set flags.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        names(self.0, &FLAG_NAMES)
    }
}

impl KeyFlags {
    pub(super) const NONE: KeyFlags = KeyFlags(0);
    /// The argument is a sharded channel.
    pub(super) const NOT_KEY: KeyFlags = KeyFlags::of("not_key");

    pub(crate) const fn of(words: &str) -> KeyFlags {
        KeyFlags(bits(words, &KEY_FLAG_NAMES) as u16)
    }

    /// Whether all of `other` are set.
    pub(super) const fn contains(self, other: KeyFlags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether any of `other` is set.
    pub(super) const fn intersects(self, other: KeyFlags) -> bool {
        self.0 & other.0 != 0
    }

    pub(super) fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        names(self.0.into(), &KEY_FLAG_NAMES)
    }
}

impl Categories {
    /// The categories that the words name, and those that follow from flags and group.
    pub(super) const fn of(words: &str, flags: Flags, group: &str) -> Categories {
        let mut all = bits(words, &CATEGORY_NAMES);
        if flags.contains(Flags::WRITE) {
            all |= bits("write", &CATEGORY_NAMES);
        }
        // `+@read` must not let a user run scripts.
        if flags.contains(Flags::READONLY) && !matches!(group.as_bytes(), b"scripting") {
            all |= bits("read", &CATEGORY_NAMES);
        }
        if flags.contains(Flags::ADMIN) {
            all |= bits("admin dangerous", &CATEGORY_NAMES);
        }
        all |= bits(if flags.contains(Flags::FAST) { "fast" } else { "slow" }, &CATEGORY_NAMES);
        let of_group = match group.as_bytes() {
            // A container has no flags, and only its subcommands belong to a type.
            _ if flags.0 == 0 => "",
            b"string" | b"bitmap" | b"hash" | b"list" | b"set" | b"stream" | b"geo" | b"hyperloglog" => group,
            b"sorted-set" => "sortedset",
            b"transactions" => "transaction",
            b"search" => group,
            _ => category_of_type(group),
        };
        Categories((all | bits(of_group, &CATEGORY_NAMES)) as u32)
    }

    /// All categories of Redis, in the order of `ACL CAT`, without `@`.
    pub fn all_names() -> &'static [&'static str] {
        &CATEGORY_NAMES
    }

    /// Whether the category of that name (without `@`, lower case) is set.
    pub fn contains(self, name: &str) -> bool {
        self.names().any(|known| known == name)
    }

    /// Names of the set categories, without `@`.
    pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
        names(self.0, &CATEGORY_NAMES)
    }
}

fn names<const N: usize>(bits: u32, of: &'static [&'static str; N]) -> impl Iterator<Item = &'static str> + Clone {
    of.iter().enumerate().filter(move |(at, _)| bits >> at & 1 == 1).map(|(_, name)| *name)
}

/// The bits of the words (separated by one space) that are in `names`.
pub(super) const fn bits(words: &str, names: &[&str]) -> u64 {
    let words = words.as_bytes();
    let (mut all, mut from) = (0, 0);
    while from < words.len() {
        let mut to = from;
        while to < words.len() && words[to] != b' ' {
            to += 1;
        }
        let (_, rest) = words.split_at(from);
        let (word, _) = rest.split_at(to - from);
        let mut at = 0;
        while !same(names[at].as_bytes(), word) {
            at += 1;
            assert!(at < names.len(), "unknown word in the command table");
        }
        all |= 1 << at;
        from = to + 1;
    }
    all
}

pub(super) const fn same(a: &[u8], b: &[u8]) -> bool {
    if a.len() != b.len() {
        return false;
    }
    let mut at = 0;
    while at < a.len() {
        if a[at] != b[at] {
            return false;
        }
        at += 1;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_become_bits_and_names_again() {
        let flags = Flags::of("write fast");
        assert!(flags.contains(Flags::WRITE) && flags.contains(Flags::FAST) && !flags.contains(Flags::READONLY));
        assert_eq!(flags.names().collect::<Vec<_>>(), ["write", "fast"]);
        let categories = Categories::of("keyspace", flags, "generic");
        assert_eq!(categories.names().collect::<Vec<_>>(), ["keyspace", "write", "fast"]);
    }
}
