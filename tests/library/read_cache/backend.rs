//! A backend whose values a test can change behind the store's back: a write whose invalidation is left out.

use std::collections::BTreeMap;
use std::sync::Mutex;

use gridkv::backend::{Backend, BackendConfig, BackendError, Entry, KeyHash, Meta, Old, ShardId, ValuePart};
use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};

/// Values that take the place of the stored ones, until the next write.
pub(crate) static BEHIND: Mutex<BTreeMap<Vec<u8>, Vec<u8>>> = Mutex::new(BTreeMap::new());

pub(crate) struct LeakyBackend<const ALLOWS_CACHE: bool> {
    inner: Box<dyn Backend>,
    shown: Option<Vec<u8>>,
}

impl<const ALLOWS_CACHE: bool> LeakyBackend<ALLOWS_CACHE> {
    pub(crate) fn make(config: &BackendConfig) -> Result<Box<dyn Backend>, BackendError> {
        let inner = Registry::default().make(DEFAULT_BACKEND, config).unwrap();
        Ok(Box::new(LeakyBackend::<ALLOWS_CACHE> { inner, shown: None }))
    }
}

impl<const ALLOWS_CACHE: bool> Backend for LeakyBackend<ALLOWS_CACHE> {
    fn allows_read_cache(&self) -> bool {
        ALLOWS_CACHE
    }

    fn get(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        self.shown = BEHIND.lock().unwrap().get(key).cloned();
        let entry = self.inner.get(shard, hash, key)?;
        Some(Entry { value: self.shown.as_deref().unwrap_or(entry.value), ..entry })
    }

    fn put(&mut self, s: ShardId, h: KeyHash, key: &[u8], v: &[u8], m: Meta) -> Result<Option<Old>, BackendError> {
        BEHIND.lock().unwrap().remove(key);
        self.inner.put(s, h, key, v, m)
    }

    fn set_meta(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        meta: Meta,
    ) -> Result<Option<Meta>, BackendError> {
        self.inner.set_meta(shard, hash, key, meta)
    }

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

    fn remove(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Result<Option<Old>, BackendError> {
        self.inner.remove(shard, hash, key)
    }

    fn visit(
        &mut self,
        s: ShardId,
        from: KeyHash,
        n: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash> {
        self.inner.visit(s, from, n, look)
    }

    fn len(&self) -> usize {
        self.inner.len()
    }

    fn memory_bytes(&self) -> usize {
        self.inner.memory_bytes()
    }

    fn clear(&mut self, shard: ShardId) -> Result<(), BackendError> {
        self.inner.clear(shard)
    }
}
