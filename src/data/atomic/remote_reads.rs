//! What a shard or a core lends to work that runs elsewhere: the values of some keys, and the names of others.
//!
//! Not here: the work that borrows them (`remote_keys`), and the locks that keep them unchanged meanwhile.

use std::ops::Range;

use gridkv_engine::Millis;
use gridkv_engine::coding::{push_field, take_numbers};
use gridkv_engine::command::glob::{self, GlobPattern};
use gridkv_engine::command::scan::{MAX_COUNT, ScanOptions, scan_while};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::store::{RemoteEntry, Store};
use gridkv_net::request::packed::{fields, joined};

/// A step of a scan ends at about so many bytes of keys.
const SCANNED_BYTES: usize = 256 << 10;

/// What work must know of a database besides the keys that it names. Its whole node or cluster is locked for that.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyListing {
    pub(crate) database: Database,
    pub(crate) extent: ListingExtent,
}

/// See [`KeyListing`]. A sample is only for the cores of a node that is alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListingExtent {
    /// The number of its keys.
    Count,
    /// The names that match a pattern.
    Matching(Vec<u8>),
    /// Those of one step of a scan, with its start and its count.
    Step(Vec<u8>, KeyHash, usize),
    /// One name, drawn with this seed.
    Sample(u64),
}

impl KeyListing {
    /// Empty for one that no shard is asked for.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let database = self.database.index() as u8;
        match &self.extent {
            ListingExtent::Count => vec![database],
            ListingExtent::Matching(pattern) => [&[database, 0], &pattern[..]].concat(),
            ListingExtent::Step(pattern, from, count) => {
                [&[database, 1], [from.0, *count as u64].map(u64::to_le_bytes).as_flattened(), pattern].concat()
            }
            ListingExtent::Sample(_) => Vec::new(),
        }
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<KeyListing> {
        let extent = match bytes.get(1..)? {
            [] => ListingExtent::Count,
            [1, rest @ ..] => {
                let mut pattern = rest;
                let [from, count] = take_numbers(&mut pattern)?;
                glob::check(pattern).ok()?;
                ListingExtent::Step(pattern.to_vec(), KeyHash(from), (count as usize).clamp(1, MAX_COUNT))
            }
            [_, pattern @ ..] => glob::check(pattern).ok().map(|()| ListingExtent::Matching(pattern.to_vec()))?,
        };
        Some(KeyListing { database: Database::any(bytes[0])?, extent })
    }

    /// Adds the inner keys that these shards have for it. Returns their count, or where a step has ended; else 0.
    fn list(&self, store: &mut Store, shards: Range<u16>, now: Millis, names: &mut Vec<Vec<u8>>) -> u64 {
        let (database, keyspace) = (self.database, store.keyspace());
        match &self.extent {
            ListingExtent::Count => return shards.map(|shard| store.count_in(ShardId(shard), Some(database))).sum(),
            ListingExtent::Matching(pattern) => {
                let pattern = GlobPattern::new(pattern);
                for shard in shards.map(ShardId) {
                    store.list_keys(shard, KeyHash::MIN, usize::MAX, now, &mut |_, entry, _| {
                        let (of, key) = Database::of(entry.key);
                        names.extend((of == database && pattern.matches(key)).then(|| entry.key.to_vec()));
                    });
                }
            }
            ListingExtent::Step(pattern, from, count) if shards.contains(&keyspace.shard(*from).0) => {
                let options = ScanOptions { count: *count, pattern: Some(pattern), only: None };
                let (rules, mut bytes) = (store.together().clone(), 0);
                // The store may have copies of the next shards, which are not this owner's to lend.
                let is_own = |hash| shards.contains(&keyspace.shard(hash).0);
                let next = scan_while(store, database, *from, (&options, None), now, &mut |key| {
                    let inner = rules.inner(database, key).into_owned();
                    let goes_on = is_own(keyspace.locate(&inner));
                    names.extend(goes_on.then_some(inner));
                    bytes += key.len();
                    goes_on && bytes < SCANNED_BYTES
                });
                let next = next.filter(|next| is_own(*next));
                let behind = (shards.end < keyspace.shards.get()).then(|| keyspace.first_hash(ShardId(shards.end)));
                return next.or(behind).map_or(0, |next| next.0);
            }
            ListingExtent::Step(..) => {}
            ListingExtent::Sample(seed) => {
                store.random_of(database, *seed, now, &mut |entry| names.push(entry.key.to_vec()));
            }
        }
        0
    }
}

/// What one shard or core has lent.
#[derive(Debug, Default)]
pub(crate) struct RemoteRead {
    pub(crate) entries: Vec<RemoteEntry>,
    /// Keys without their values.
    pub(crate) names: Vec<RemoteEntry>,
    /// One for each listing.
    pub(crate) numbers: Vec<u64>,
}

/// Why nothing is lent.
#[derive(Debug)]
pub(crate) enum RemoteReadRefusal {
    TooLarge,
    /// The error for the client.
    Failed(String),
}

impl RemoteRead {
    /// Lends keys of these shards as they are at a time, and further `names` without values. Each entry must be
    /// `allowed`.
    pub(crate) fn of(
        store: &mut Store,
        (shards, now): (Range<u16>, Millis),
        ([keys, mut names], listings): ([Vec<Vec<u8>>; 2], &[KeyListing]),
        allowed: &mut dyn FnMut(&RemoteEntry) -> Result<(), RemoteReadRefusal>,
    ) -> Result<RemoteRead, RemoteReadRefusal> {
        let numbers = listings.iter().map(|listing| listing.list(store, shards.clone(), now, &mut names)).collect();
        let mut lend_all = |keys: Vec<Vec<u8>>, needs_values: bool| {
            let lend = |key| {
                let entry =
                    store.lend(key, needs_values, now).map_err(|it| RemoteReadRefusal::Failed(it.to_string()))?;
                allowed(&entry).map(|()| entry)
            };
            keys.into_iter().map(lend).collect::<Result<Vec<RemoteEntry>, RemoteReadRefusal>>()
        };
        Ok(RemoteRead { entries: lend_all(keys, true)?, names: lend_all(names, false)?, numbers })
    }

    /// The bytes that it does not share with the stores.
    pub(crate) fn copied_bytes(&self) -> usize {
        self.entries.iter().chain(&self.names).map(RemoteEntry::copied_bytes).sum()
    }

    /// Appends a field with the entries, one with the names, and one with the numbers.
    pub(crate) fn write(&self, to: &mut Vec<u8>) {
        for entries in [&self.entries, &self.names] {
            let mut bytes = Vec::new();
            entries.iter().for_each(|entry| entry.write(&mut bytes));
            push_field(to, &bytes);
        }
        to.extend(joined([Vec::from_iter(self.numbers.iter().flat_map(|number| number.to_le_bytes()))]));
    }

    pub(crate) fn read(bytes: &[u8], keyspace: Keyspace) -> Option<RemoteRead> {
        let [entries, names, numbers] = fields(bytes)?[..] else { return None };
        let read = |bytes| RemoteEntry::read_all(bytes, keyspace, false);
        let numbers = numbers.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        Some(RemoteRead { entries: read(entries)?, names: read(names)?, numbers })
    }
}
