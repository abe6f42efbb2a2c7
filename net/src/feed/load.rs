//! Sends the strings of an RDB file to a node, and counts what cannot be sent.

use std::collections::BTreeMap;
use std::fmt;
use std::io;

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::rdb::RdbItem;

use super::CommandFeed;

/// What was sent from a file and what was left out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadCounts {
    /// Strings that were sent.
    pub strings: u64,
    /// What was left out, in the plural, and how many.
    pub left_out: BTreeMap<&'static str, u64>,
}

impl LoadCounts {
    fn leave_out(&mut self, what: &'static str) {
        *self.left_out.entry(what).or_default() += 1;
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
    /// The database that the node has selected.
    database: u64,
    /// Longest value that the node takes.
    max_value: usize,
    /// Whether keys that the node has stay as they are. Their commands are answered with no value.
    pub keeps_existing: bool,
    /// What was sent and left out until now.
    pub counts: LoadCounts,
}

impl RdbLoad {
    /// For a connection that has selected `database`, to a node that takes values of up to `max_value` bytes.
    pub fn new(database: u64, max_value: usize) -> RdbLoad {
        RdbLoad { database, max_value, keeps_existing: false, counts: LoadCounts::default() }
    }

    /// The database that the node has selected.
    pub fn database(&self) -> u64 {
        self.database
    }

    /// Sends a key. `about` describes each command for the one who gets the reply.
    ///
    /// # Errors
    /// As [`CommandFeed::send`].
    pub fn send<T: Send + 'static>(
        &mut self,
        item: &RdbItem,
        now: Millis,
        feed: &mut CommandFeed<T>,
        about: impl Fn(&[u8]) -> T,
    ) -> io::Result<()> {
        let (database, key, value, expires_at) = match item {
            RdbItem::String { database, key, value, expires_at } => (*database, key, value, *expires_at),
            RdbItem::Other { kind, .. } => {
                self.counts.leave_out(kind);
                return Ok(());
            }
        };
        if database >= Database::COUNT as u64 {
            self.counts.leave_out("keys of databases above 15");
        } else if value.len() > self.max_value {
            self.counts.leave_out("values that are longer than the node's max_value");
        } else if expires_at != 0 && expires_at <= now {
            self.counts.leave_out("expired keys");
        } else {
            if database != self.database {
                feed.send(&[b"SELECT", database.to_string().as_bytes()], about(b""))?;
                self.database = database;
            }
            let expiry = expires_at.to_string();
            let mut words: Vec<&[u8]> = vec![b"SET", key, value];
            words.extend(self.keeps_existing.then_some(&b"NX"[..]));
            if expires_at != 0 {
                words.extend([b"PXAT", expiry.as_bytes()]);
            }
            feed.send(&words, about(key))?;
            self.counts.strings += 1;
        }
        Ok(())
    }
}
