//! A target in memory, for an append-only file.
//!
//! The file's `FLUSHALL`, `DEL` and `INCR` are about the data of its own server. They must not touch what a node has
//! under the same keys, so they are repeated here, and only the keys at the end go to the node.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};
use gridkv_engine::command::{self, CommandContext};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId, slot_of};
use gridkv_engine::store::{Store, StoreConfig};

use super::{Replay, ReplayTarget, ReplayTicket, WholeChange};
use crate::feed::{FeedReply, LibraryCodes, LoadCounts, read_reply};
use crate::resp::{Protocol, Writer};

/// The keys of all databases.
#[derive(Default)]
pub struct ReplayedKeys {
    /// One store for each database that has keys. Its keys are not inner keys.
    stores: BTreeMap<Database, Store>,
    replies: VecDeque<(ReplayTicket, FeedReply)>,
    /// The libraries of functions.
    pub libraries: LibraryCodes,
    /// What was left out.
    pub counts: LoadCounts,
}

impl ReplayedKeys {
    /// The store of each database, with the keys as clients name them.
    pub fn into_stores(self) -> impl Iterator<Item = (Database, Store)> {
        self.stores.into_iter()
    }

    fn store(&mut self, database: Database) -> &mut Store {
        self.stores.entry(database).or_insert_with(new_store)
    }
}

impl ReplayTarget for ReplayedKeys {
    fn send(&mut self, database: Database, words: &[&[u8]], ticket: Option<ReplayTicket>) -> io::Result<()> {
        match words {
            [b"FLUSHALL"] => self.stores.clear(),
            [b"FLUSHDB"] => _ = self.stores.remove(&database),
            _ => {
                let reply = run(self.store(database), words);
                self.replies.extend(ticket.filter(|ticket| ticket.loses_key(&reply)).map(|ticket| (ticket, reply)));
            }
        }
        Ok(())
    }

    fn ask(&mut self, database: Database, words: &[&[u8]]) -> io::Result<FeedReply> {
        Ok(if words[0] == b"ECHO" { FeedReply::Done } else { run(self.store(database), words) })
    }

    fn next_reply(&mut self) -> Option<(ReplayTicket, FeedReply)> {
        self.replies.pop_front()
    }

    fn remove_libraries(&mut self, name: Option<&[u8]>) -> io::Result<()> {
        match name {
            Some(name) => _ = self.libraries.0.remove(name),
            None => self.libraries.0.clear(),
        }
        Ok(())
    }

    fn load_libraries(&mut self, libraries: LibraryCodes) -> io::Result<()> {
        self.libraries.0.extend(libraries.0);
        Ok(())
    }

    fn leave_out(&mut self, what: &str) {
        self.counts.leave_out(what);
    }
}

impl Replay<ReplayedKeys> {
    /// Makes a change of whole databases.
    ///
    /// # Errors
    /// As [`Replay::empty`].
    pub fn change_whole(&mut self, change: &WholeChange) -> io::Result<()> {
        self.settle()?;
        self.lengths.clear();
        match change {
            WholeChange::Swap(one, other) => match (self.database_of(*one), self.database_of(*other)) {
                (Some(one), Some(other)) => {
                    let stores = [(other, self.target.stores.remove(&one)), (one, self.target.stores.remove(&other))];
                    self.target.stores.extend(stores.into_iter().filter_map(|(to, store)| Some((to, store?))));
                    self.absent.swap(one, other);
                }
                (Some(database), None) | (None, Some(database)) => {
                    self.target.stores.remove(&database);
                    self.absent.lose_all(database);
                    self.target.leave_out("exchanges with a database above 254");
                }
                (None, None) => {}
            },
            WholeChange::DropSlots(slots) => {
                let is_dropped = |key: &[u8]| slots.iter().any(|slots| slots.contains(&slot_of(key).into()));
                for store in self.target.stores.values_mut() {
                    let mut keys = Vec::new();
                    for shard in store.owned().map(ShardId) {
                        store.entries_mut().stream(shard, KeyHash::MIN, &mut |_, entry| {
                            keys.extend(is_dropped(entry.key).then(|| entry.key.to_vec()));
                            true
                        });
                    }
                    keys.iter().for_each(|key| _ = run(store, &[b"DEL", key]));
                }
            }
        }
        Ok(())
    }
}

fn new_store() -> Store {
    let config = StoreConfig::default();
    let backend = Registry::default().make(DEFAULT_BACKEND, &config.backend()).expect("the default backend exists");
    Store::new(config, backend)
}

/// Runs a command at the time 0, when no key has expired.
fn run(store: &mut Store, words: &[&[u8]]) -> FeedReply {
    let mut reply = Vec::new();
    if let Some(run) = command::resolve(words).ok().and_then(|spec| spec.run) {
        run(&mut CommandContext {
            store,
            args: words,
            now: 0,
            out: &mut Writer::new(Protocol::Resp2, &mut reply),
            aux: 0,
        });
    }
    while store.entries_mut().reclaim(1024) {}
    read_reply(&mut &reply[..]).unwrap_or_else(|error| FeedReply::Error(error.to_string()))
}
