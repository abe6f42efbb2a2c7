//! A storage backend of your own: here an ordered map of the standard library, in a hundred lines.
//!
//! ```text
//! cargo run --release --example custom_backend
//! cargo test --example custom_backend             the test that all backends of GridKV pass
//! ```
//!
//! Each core has its own instance, so a backend needs no lock. It stores and finds entries; versions, expiry, limits
//! and commands are the node's work.

use std::collections::BTreeMap;

use gridkv::backend::{
    Backend, BackendConfig, BackendError, Entry, KeyHash, Keyspace, Meta, Old, ShardId, ValuePart, conformance,
};
use gridkv::{Error, GridKv};

/// Bytes of an entry besides its key and value, roughly.
const BESIDES: usize = 96;

struct OrderedMap {
    /// In hash order, because a node walks its entries in this order.
    entries: BTreeMap<(KeyHash, Vec<u8>), (Vec<u8>, Meta)>,
    keyspace: Keyspace,
    bytes: usize,
}

impl OrderedMap {
    fn make(config: &BackendConfig) -> Result<Box<dyn Backend>, BackendError> {
        Ok(Box::new(OrderedMap { entries: BTreeMap::new(), keyspace: config.keyspace, bytes: 0 }))
    }
}

fn entry<'a>(key: &'a [u8], (value, meta): &'a (Vec<u8>, Meta)) -> Entry<'a> {
    Entry { key, value, version: meta.version, expires_at: meta.expires_at, tombstone: meta.tombstone }
}

impl Backend for OrderedMap {
    fn get(&mut self, _: ShardId, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        let ((_, key), found) = self.entries.get_key_value(&(hash, key.to_vec()))?;
        Some(entry(key, found))
    }

    fn put(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        meta: Meta,
    ) -> Result<Option<Old>, BackendError> {
        let old = self.remove(shard, hash, key)?;
        self.bytes += BESIDES + key.len() + value.len();
        self.entries.insert((hash, key.to_vec()), (value.to_vec(), meta));
        Ok(old)
    }

    fn set_meta(&mut self, _: ShardId, hash: KeyHash, key: &[u8], meta: Meta) -> Result<Option<Meta>, BackendError> {
        let found = self.entries.get_mut(&(hash, key.to_vec()));
        Ok(found.map(|(_, known)| std::mem::replace(known, meta)))
    }

    /// Answers that it cannot: then the node reads the value and writes it again.
    fn edit(
        &mut self,
        _: ShardId,
        _: KeyHash,
        _: &[u8],
        _: ValuePart,
        _: Meta,
        _: &mut dyn FnMut(&mut [u8]),
    ) -> Option<Meta> {
        None
    }

    fn remove(&mut self, _: ShardId, hash: KeyHash, key: &[u8]) -> Result<Option<Old>, BackendError> {
        let Some((value, meta)) = self.entries.remove(&(hash, key.to_vec())) else { return Ok(None) };
        self.bytes -= BESIDES + key.len() + value.len();
        Ok(Some(Old { meta, value_len: value.len() }))
    }

    fn visit(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash> {
        let begin = (from.max(self.keyspace.first_hash(shard)), Vec::new());
        let mut last = None;
        for (seen, ((hash, key), found)) in self.entries.range(begin..).enumerate() {
            if self.keyspace.shard(*hash) != shard {
                return None;
            }
            // Equal hashes stay together.
            if seen >= limit && last != Some(*hash) {
                return Some(*hash);
            }
            look(*hash, entry(key, found));
            last = Some(*hash);
        }
        None
    }

    fn len(&self) -> usize {
        self.entries.len()
    }

    /// Only the node changes this map, so the application's threads may keep what they have read.
    fn allows_read_cache(&self) -> bool {
        true
    }

    fn memory_bytes(&self) -> usize {
        self.bytes
    }

    fn clear(&mut self, shard: ShardId) -> Result<(), BackendError> {
        let keyspace = self.keyspace;
        self.entries.retain(|(hash, _), _| keyspace.shard(*hash) != shard);
        self.bytes = self.entries.iter().map(|((_, key), (value, _))| BESIDES + key.len() + value.len()).sum();
        Ok(())
    }
}

fn main() -> Result<(), Error> {
    conformance::run(1, 20_000, |config| OrderedMap::make(config).expect("it needs nothing"));
    println!("the backend answers like the model of the conformance test");

    let db = GridKv::builder().custom_backend("ordered-map", OrderedMap::make).start()?;
    let db = db.blocking();
    db.set("greeting", "hello")?;
    println!("a node with it: greeting = {:?}, visits = {}", db.get("greeting")?, db.incr("visits", 1)?);
    Ok(())
}

#[test]
fn it_conforms() {
    for seed in 0..4 {
        conformance::run(seed, 20_000, |config| OrderedMap::make(config).expect("it needs nothing"));
    }
}
