//! Sends the strings of an RDB file to a node, and counts what cannot be sent.

use std::collections::BTreeMap;
use std::fmt;
use std::io;

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::rdb::{LONG_VALUES, RdbItem};
use gridkv_engine::record::MAX_KEY_LEN;

use super::CommandFeed;

pub(super) const HIGH_DATABASES: &str = "keys of databases above 15";
pub(super) const LONG_KEYS: &str = "keys that are longer than 64 KiB";
/// Kinds that are counted one by one. The other server chooses the names of commands.
const MOST_KINDS: usize = 256;

pub(super) fn database_of(number: u64) -> Option<Database> {
    Database::new(i64::try_from(number).ok()?)
}

/// Whether no node can hold this key.
pub(super) fn is_too_long(database: Database, key: &[u8]) -> bool {
    key.len() > MAX_KEY_LEN / 2 && database.inner(key).len() > MAX_KEY_LEN
}

/// What was sent from a file and what was left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadCounts {
    /// Strings that were sent.
    pub strings: u64,
    /// What was left out, in the plural, and how many.
    pub left_out: BTreeMap<String, u64>,
}

impl LoadCounts {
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
    /// What was sent and left out until now.
    pub counts: LoadCounts,
}

impl RdbLoad {
    /// For a node that takes values of up to `max_value` bytes.
    pub fn new(max_value: usize) -> RdbLoad {
        RdbLoad { max_value, keeps_existing: false, counts: LoadCounts::default() }
    }

    /// The database to which the item must be sent. `None` if it is left out, which is counted.
    pub fn admit(&mut self, item: &RdbItem, now: Millis) -> Option<Database> {
        let why = match item {
            RdbItem::Other { kind, .. } => kind,
            RdbItem::String { database, key, value, expires_at } => match database_of(*database) {
                None => HIGH_DATABASES,
                Some(database) if is_too_long(database, key) => LONG_KEYS,
                Some(_) if value.len() > self.max_value => LONG_VALUES,
                Some(_) if (1..=now).contains(expires_at) => "expired keys",
                database => return database,
            },
        };
        self.counts.leave_out(why);
        None
    }

    /// Sends an item that was admitted, to a connection that has selected its database. `about` describes the key for
    /// the one who gets the reply.
    ///
    /// # Errors
    /// As [`CommandFeed::send`].
    pub fn send<T: Send + 'static>(
        &mut self,
        item: &RdbItem,
        feed: &mut CommandFeed<T>,
        about: impl FnOnce(&[u8]) -> T,
    ) -> io::Result<()> {
        let RdbItem::String { key, value, expires_at, .. } = item else { return Ok(()) };
        let expiry = expires_at.to_string();
        let mut words: Vec<&[u8]> = vec![b"SET", key, value];
        words.extend(self.keeps_existing.then_some(&b"NX"[..]));
        if *expires_at != 0 {
            words.extend([b"PXAT", expiry.as_bytes()]);
        }
        feed.send(&words, about(key))?;
        self.counts.strings += 1;
        Ok(())
    }
}
