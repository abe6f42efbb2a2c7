//! Shared helpers for the tests of the store: small stores, short functions, and replicas that receive the same
//! writes in different orders.

use super::{Merged, Store, StoreConfig};
use crate::Millis;
use crate::backend::Registry;
use crate::digest::Digest;
use crate::hash::{KeyHash, Keyspace, ShardCount, ShardId};
use crate::hlc::{Hlc, Version};
use crate::record::Entry;
use proptest::prelude::*;

pub(crate) fn store(config: StoreConfig) -> Store {
    let backend = Registry::default().make("memory-sharded", &config.backend()).unwrap();
    Store::new(config, backend)
}

pub(crate) fn plain() -> Store {
    store(StoreConfig::default())
}

pub(super) fn replicated(node: u16) -> Store {
    store(StoreConfig { keep_tombstones: true, node, ..StoreConfig::default() })
}

/// A store with few shards, so that each has many entries.
pub(super) fn small(node: u16) -> Store {
    let keyspace = Keyspace { shards: ShardCount::new(32).unwrap(), ..Keyspace::default() };
    store(StoreConfig { keyspace, owned: 0..32, keep_tombstones: true, node, ..StoreConfig::default() })
}

impl Store {
    pub(super) fn put(&mut self, key: &str, value: &str, expires_at: Millis, now: Millis) {
        let hash = self.locate(key.as_bytes());
        self.set(hash, key.as_bytes(), value.as_bytes(), expires_at, now).unwrap();
    }

    pub(super) fn read(&mut self, key: &str, now: Millis) -> Option<String> {
        let hash = self.locate(key.as_bytes());
        let value = self.value(hash, key.as_bytes(), now).unwrap().map(<[u8]>::to_vec);
        assert_eq!(value.as_deref(), self.peek(hash, key.as_bytes(), now).map(|entry| entry.value), "{key}");
        value.map(|value| String::from_utf8(value).unwrap())
    }

    pub(super) fn del(&mut self, key: &str, now: Millis) -> bool {
        let hash = self.locate(key.as_bytes());
        self.delete(hash, key.as_bytes(), now).unwrap()
    }

    pub(super) fn digests(&self) -> Vec<Digest> {
        self.owned().map(|shard| self.entries.digest(ShardId(shard))).collect()
    }
}

impl Store {
    pub(super) fn clone_of(&mut self, key: u8, now: Millis) -> Option<Vec<u8>> {
        let hash = self.locate(&name(key));
        self.peek(hash, &name(key), now).map(|entry| entry.value.to_vec())
    }

    pub(super) fn contents(&mut self, now: Millis) -> Vec<Option<Vec<u8>>> {
        (0..12).map(|key| self.clone_of(key, now)).collect()
    }

    pub(super) fn purge_all(&mut self, floor: Version, budget: usize) {
        for shard in self.owned().map(ShardId) {
            let mut from = Some(KeyHash(0));
            while let Some(at) = from {
                from = self.purge_below(shard, floor, at, budget).unwrap().next;
            }
        }
    }
}

pub(super) fn copy(from: &mut Store, to: &mut Store, shard: ShardId, now: Millis) {
    let mut next = Some(KeyHash(0));
    while let Some(at) = next {
        next = from.entries_mut().snapshot(shard, at, 50, &mut |entry| {
            assert_eq!(to.fill(to.locate(entry.key), entry, now), Ok(Merged::Applied));
        });
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum What {
    Value,
    Delete,
    Expires(Millis),
}

/// A write to one of a few keys. Its version determines its value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) key: u8,
    pub(super) version: Version,
    pub(super) what: What,
}

impl Write {
    pub(super) fn apply(self, store: &mut Store, now: Millis) -> Merged {
        let (version, value) = (self.version, format!("{:?}", self.version));
        let (value, expires_at, tombstone) = match self.what {
            What::Value => (&value[..], 0, false),
            What::Delete => ("", 0, true),
            What::Expires(at) => (&value[..], at, false),
        };
        let entry = Entry { key: &name(self.key), value: value.as_bytes(), version, expires_at, tombstone };
        store.merge(entry, now).unwrap()
    }
}

/// The keys share a few shards.
pub(super) fn name(key: u8) -> Vec<u8> {
    format!("{{{}}}{key}", key % 3).into_bytes()
}

/// Writes of the first [`WRITTEN`] milliseconds by three nodes, without two equal versions for a key.
pub(super) fn writes() -> impl Strategy<Value = Vec<Write>> {
    let what = prop_oneof![
        2 => Just(What::Value),
        2 => Just(What::Delete),
        3 => (1..2 * WRITTEN).prop_map(What::Expires),
    ];
    proptest::collection::vec((0..12u8, 1..WRITTEN, 1..4u16, what), 1..80).prop_map(|all| {
        let mut known = std::collections::BTreeSet::new();
        let writes = all.into_iter().filter(|&(key, ms, node, _)| known.insert((key, ms, node)));
        let version = |ms, node| Version { hlc: Hlc::new(ms, 0), node };
        writes.map(|(key, ms, node, what)| Write { key, version: version(ms, node), what }).collect()
    })
}

pub(super) const WRITTEN: Millis = 400;

pub(super) const REPLICAS: usize = 3;

/// The schedule of one replica: the next write, the delay before it, and whether the replica then sweeps, reads,
/// or does nothing.
pub(super) fn deliveries() -> impl Strategy<Value = Vec<(prop::sample::Index, Millis, u8)>> {
    proptest::collection::vec((any::<prop::sample::Index>(), 0..12u64, 0..8u8), 20)
}

/// Delivers the writes to a replica in its own order, some of them twice, while its time passes and entries
/// expire.
pub(super) fn deliver(store: &mut Store, writes: &[Write], script: &[(prop::sample::Index, Millis, u8)]) {
    let mut left = writes.to_vec();
    let mut now = WRITTEN;
    for (at, (index, later, doing)) in script.iter().cycle().take(writes.len() * 2).enumerate() {
        now += later;
        let write = if at % 3 == 2 || left.is_empty() {
            writes[index.index(writes.len())]
        } else {
            left.swap_remove(index.index(left.len()))
        };
        write.apply(store, now);
        match doing {
            0 => _ = store.sweep(now, 300),
            1 => _ = store.get(store.locate(&name(write.key)), &name(write.key), now),
            _ => {}
        }
    }
    for write in left {
        write.apply(store, now);
    }
    store.invariants();
}

/// The readable values at `now` after all writes have arrived: the newest write of each key, unless it deletes the
/// key or has expired.
pub(super) fn expected(writes: &[Write], now: Millis) -> Vec<Option<Vec<u8>>> {
    let newest = |key| writes.iter().filter(|write| write.key == key).max_by_key(|write| write.version);
    let value = |write: &Write| match write.what {
        What::Delete => None,
        What::Expires(at) if at <= now => None,
        _ => Some(format!("{:?}", write.version).into_bytes()),
    };
    (0..12).map(|key| newest(key).and_then(value)).collect()
}
