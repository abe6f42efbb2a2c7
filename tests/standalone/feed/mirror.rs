//! A reader of `CHANGES` that keeps all keys in a map, as the manual describes it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use super::collections::MirroredCollection;
use crate::support::resp::{Client, Reply, ask, slot_of, text};
use crate::support::until;

/// Value and expiry, by database and key.
pub(crate) type Entries = BTreeMap<(i64, Vec<u8>), (Vec<u8>, i64)>;

#[derive(Default)]
pub(crate) struct Mirror {
    pub(crate) cursor: Option<String>,
    pub(crate) entries: Entries,
    pub(crate) collections: BTreeMap<Vec<u8>, MirroredCollection>,
    pub(crate) resets: Vec<RangeInclusive<u16>>,
}

impl Mirror {
    /// Reads one batch. Returns its state, or the error.
    pub(crate) fn read(&mut self, client: &mut Client, options: &[&str]) -> Result<String, Reply> {
        let reply = client.call(&[&["CHANGES", self.cursor.as_deref().unwrap_or("0")], options].concat());
        if reply.is_error() {
            return Err(reply);
        }
        let [cursor, state, changes] = reply.elements() else { panic!("{reply:?}") };
        for change in changes.elements().iter().map(Reply::elements) {
            match (text(&change[0]).as_str(), &change[1..]) {
                ("set", [database, key, value, expiry]) => {
                    let entry = (value.bytes().to_vec(), expiry.integer());
                    self.entries.insert((database.integer(), key.bytes().to_vec()), entry);
                }
                (kind @ ("new" | "edit"), [_, key, change @ ..]) => {
                    if kind == "new" {
                        self.collections.insert(key.bytes().to_vec(), MirroredCollection::default());
                    }
                    self.collections.get_mut(key.bytes()).into_iter().for_each(|copy| copy.apply(change));
                }
                ("remove", [database, key, _]) => {
                    self.collections.remove(key.bytes());
                    drop(self.entries.remove(&(database.integer(), key.bytes().to_vec())))
                }
                (kind @ ("clear" | "reset"), [first, last]) => {
                    let slots = first.integer() as u16..=last.integer() as u16;
                    self.entries.retain(|(_, key), _| !slots.contains(&slot_of(key)));
                    self.collections.retain(|key, _| !slots.contains(&slot_of(key)));
                    self.resets.extend((kind == "reset").then_some(slots));
                }
                _ => panic!("{change:?}"),
            }
        }
        self.cursor = Some(text(cursor));
        Ok(text(state))
    }

    /// Reads until it has every acknowledged write.
    pub(crate) fn catch_up(&mut self, client: &mut Client) {
        until("the reader is current", || self.read(client, &[]).ok().filter(|state| state == "current"));
    }

    /// Asserts that it has exactly what the cluster has of these keys, in the databases 0 and 5.
    pub(crate) fn assert_equal(&self, client: &mut Client, keys: impl Iterator<Item = String> + Clone) {
        let mut truth = Entries::new();
        for database in [5, 0] {
            ask(client, &format!("SELECT {database}"));
            let reads = |key: String| ["GET", "PEXPIRETIME"].map(|name| vec![name.into(), key.clone().into_bytes()]);
            let replies = client.pipeline(&keys.clone().flat_map(reads).collect::<Vec<_>>());
            for (key, pair) in keys.clone().zip(replies.chunks(2)).filter(|(_, pair)| pair[0] != Reply::Null) {
                truth.insert((database, key.into_bytes()), (pair[0].bytes().to_vec(), pair[1].integer().max(0)));
            }
        }
        let differs = |key: &&(i64, Vec<u8>)| truth.get(key) != self.entries.get(key);
        let wrong = truth.keys().chain(self.entries.keys()).find(differs);
        assert_eq!(wrong.map(|(database, key)| (database, String::from_utf8_lossy(key))), None);
        assert!(!truth.is_empty());
    }
}

/// The names of so many keys.
pub(crate) fn keys(count: u64) -> impl Iterator<Item = String> + Clone {
    (0..count).map(|n| format!("key:{n}"))
}

/// Sends so many random writes of all kinds, to [`keys`].
pub(crate) fn write(client: &mut Client, seed: &mut u64, (writes, keys): (usize, u64)) {
    let line = |_| {
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        let (key, n) = (format!("key:{}", (*seed >> 20) % keys), *seed >> 50);
        let line = match n % 12 {
            0..4 => format!("SET {key} {n:0100}"),
            4 => format!("SET {key} {n} EX {}", 10_000 + n),
            5 => format!("APPEND {key} {n}"),
            6 => format!("EXPIRE {key} {}", 10_000 + n),
            7 => format!("PERSIST {key}"),
            8 => format!("SETBIT {key} {} 1", n % 64),
            9 => format!("COPY {key} {key} DB 5 REPLACE"),
            10 => format!("INCR {key}"),
            _ => format!("DEL {key}"),
        };
        line.split(' ').map(Vec::from).collect()
    };
    client.pipeline(&(0..writes).map(line).collect::<Vec<_>>());
}
