//! Sends the keys of an RDB file to a node, and counts what cannot be sent.

use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::io;

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::rdb::{LONG_VALUES, RdbEntry};
use gridkv_engine::record::MAX_KEY_LEN;

use super::{CommandFeed, shown_library};

pub(super) const HIGH_DATABASES: &str = "keys of databases that the node lacks (raise its --databases)";
pub(super) const LONG_KEYS: &str = "keys that are longer than 64 KiB";
/// Kinds that are counted one by one. The other server chooses the names of commands.
const MOST_KINDS: usize = 256;
/// Libraries that are named for each kind.
const MOST_NAMED: usize = 100;

/// Whether no node can hold this key.
pub(super) fn is_too_long(database: Database, key: &[u8]) -> bool {
    key.len() > MAX_KEY_LEN / 2 && database.inner(key).len() > MAX_KEY_LEN
}

/// A seed for collections that are built outside a store.
pub fn random_seed() -> u64 {
    RandomState::new().hash_one(0)
}

/// The command that writes a part of a collection to a node that takes words of up to `max_value` bytes.
pub(super) fn restore_words<'a>(
    key: &'a [u8],
    part: &'a [u8],
    keeps_existing: bool,
    max_value: usize,
) -> Vec<&'a [u8]> {
    let mode: &[u8] = if keeps_existing { b"NX" } else { b"REPLACE" };
    [b"RESTOREPART", key, mode].into_iter().chain(part.chunks(max_value.max(1))).collect()
}

/// What was sent from a file and what was left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadCounts {
    /// Strings that were sent.
    pub strings: u64,
    /// Keys of other types that were sent.
    pub collections: u64,
    /// Libraries of functions that were sent.
    pub libraries: u64,
    /// What was left out, in the plural, and how many.
    pub left_out: BTreeMap<String, u64>,
    /// For the kinds in `left_out` that are libraries, the names of the first ones.
    pub named: BTreeMap<String, Vec<String>>,
}

impl LoadCounts {
    /// The count of collections, or of strings.
    pub fn of(&mut self, is_collection: bool) -> &mut u64 {
        if is_collection { &mut self.collections } else { &mut self.strings }
    }

    /// What was sent: `8 strings and 2 collections`, or `8 strings, 2 collections and 1 function libraries`.
    pub fn keys(&self) -> String {
        let LoadCounts { strings, collections, libraries, .. } = self;
        match (collections, libraries) {
            (0, 0) => format!("{strings} strings"),
            (_, 0) => format!("{strings} strings and {collections} collections"),
            (0, _) => format!("{strings} strings and {libraries} function libraries"),
            _ => format!("{strings} strings, {collections} collections and {libraries} function libraries"),
        }
    }

    /// Counts one more of a kind of libraries, and keeps its name.
    pub fn leave_out_library(&mut self, what: &str, name: &[u8]) {
        self.leave_out(what);
        let names = self.named.entry(what.to_owned()).or_default();
        names.extend((names.len() < MOST_NAMED).then(|| shown_library(name)));
    }

    /// Counts one more of a kind. Returns whether it is the first.
    pub fn leave_out(&mut self, what: &str) -> bool {
        if let Some(count) = self.left_out.get_mut(what) {
            *count += 1;
            return false;
        }
        let what = if self.left_out.len() < MOST_KINDS { what } else { "of other kinds" };
        let count = self.left_out.entry(what.to_owned()).or_default();
        *count += 1;
        *count == 1
    }
}

/// Lists what was left out: `12 lists, 3 hashes`; `nothing` if that is so.
impl fmt::Display for LoadCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.left_out.is_empty() {
            return f.write_str("nothing");
        }
        for (at, (what, count)) in self.left_out.iter().enumerate() {
            write!(f, "{}{count} {what}", if at == 0 { "" } else { ", " })?;
            if let Some(names) = self.named.get(what) {
                write!(f, " ({}{})", names.join(", "), if *count > names.len() as u64 { ", …" } else { "" })?;
            }
        }
        Ok(())
    }
}

/// Turns the keys of a file into commands.
#[derive(Debug)]
pub struct RdbLoad {
    /// Longest value that the node takes.
    max_value: usize,
    /// Whether keys that the node has stay as they are. Their commands are answered with no value.
    pub keeps_existing: bool,
    /// How many databases the node has. Default: 16.
    pub databases: usize,
    /// What was sent and left out until now.
    pub counts: LoadCounts,
}

impl RdbLoad {
    /// For a node that takes values of up to `max_value` bytes.
    pub fn new(max_value: usize) -> RdbLoad {
        RdbLoad { max_value, keeps_existing: false, databases: Database::COUNT, counts: LoadCounts::default() }
    }

    /// The database to which the item must be sent. `None` if it is left out, which is counted.
    pub fn admit(&mut self, entry: &mut RdbEntry, now: Millis) -> Option<Database> {
        const EXPIRED: &str = "expired keys";
        entry.value = std::mem::replace(&mut entry.value, Err(EXPIRED)).and_then(|it| it.alive_at(now).ok_or(EXPIRED));
        let why = match (&entry.value, Database::among(self.databases, entry.database)) {
            (Err(kind), _) => *kind,
            (_, None) => HIGH_DATABASES,
            (_, Some(database)) if is_too_long(database, &entry.key) => LONG_KEYS,
            (Ok(value), _) if value.longest_string() > self.max_value => LONG_VALUES,
            _ if (1..=now).contains(&entry.expires_at) => EXPIRED,
            (_, database) => return database,
        };
        self.counts.leave_out(why);
        None
    }

    /// Sends an entry that was admitted, to a connection that has selected its database. `about` describes a command
    /// for the one who gets the reply, and is told whether more parts follow. If so, `goes_on` waits for that reply.
    ///
    /// # Errors
    /// As [`CommandFeed::send`].
    pub fn send<T: Send + 'static>(
        &mut self,
        entry: &RdbEntry,
        feed: &mut CommandFeed<T>,
        about: impl Fn(bool) -> T,
        goes_on: impl Fn() -> bool,
    ) -> io::Result<()> {
        let RdbEntry { key, value: Ok(value), expires_at, .. } = entry else { return Ok(()) };
        *self.counts.of(value.collection().is_some()) += 1;
        let mut parts = value.parts(*expires_at, self.max_value).peekable();
        while let Some(part) = parts.next() {
            let has_more = parts.peek().is_some();
            feed.send(&restore_words(key, &part, self.keeps_existing, self.max_value), about(has_more))?;
            if has_more && !feed.flush().map(|()| goes_on())? {
                break;
            }
        }
        let Some(value) = value.string() else { return Ok(()) };
        let expiry = expires_at.to_string();
        let mut words: Vec<&[u8]> = vec![b"SET", key, value];
        words.extend(self.keeps_existing.then_some(&b"NX"[..]));
        if *expires_at != 0 {
            words.extend([b"PXAT", expiry.as_bytes()]);
        }
        feed.send(&words, about(false))
    }
}
