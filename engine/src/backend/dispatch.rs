//! How the store calls its backend: those of this crate directly, a custom one through the trait.

use super::{Backend, BackendError, EntryFacts, InMemory, Old, ValuePart};
use crate::hash::{KeyHash, ShardId};
use crate::journal::{Journal, JournalChange};
use crate::record::{Entry, Meta, Record};

/// A backend as the store holds it. The usual ones are called directly, so that the compiler can inline reads and
/// writes.
#[repr(u8)]
#[expect(clippy::large_enum_variant, reason = "a core has one, and a box would cost each request a load")]
pub(crate) enum BackendDispatch {
    InMemory(InMemory),
    Other(Box<dyn Backend>),
}

impl BackendDispatch {
    pub(crate) fn new(mut backend: Box<dyn Backend>) -> BackendDispatch {
        match backend.take_in_memory() {
            Some(tables) => BackendDispatch::InMemory(tables),
            None => BackendDispatch::Other(backend),
        }
    }

    /// As [`Backend::describe`], but counts a use of the entry if uses are counted.
    #[inline]
    pub(crate) fn describe_used(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<EntryFacts> {
        match self {
            BackendDispatch::InMemory(tables) => tables.read(hash, key).map(EntryFacts::of_record),
            BackendDispatch::Other(backend) => backend.describe(shard, hash, key),
        }
    }

    /// As [`Backend::get`], but counts a use of the entry if uses are counted.
    #[inline]
    pub(crate) fn get_used(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        match self {
            BackendDispatch::InMemory(tables) => {
                tables.bring(hash, key);
                tables.read(hash, key).map(Record::entry)
            }
            BackendDispatch::Other(backend) => backend.get(shard, hash, key),
        }
    }
}

macro_rules! either {
    ($self:ident, $backend:ident => $call:expr) => {
        match $self {
            BackendDispatch::InMemory($backend) => $call,
            BackendDispatch::Other($backend) => $call,
        }
    };
}

impl Backend for BackendDispatch {
    fn allows_read_cache(&self) -> bool {
        either!(self, backend => backend.allows_read_cache())
    }

    #[inline]
    fn get(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        either!(self, backend => backend.get(shard, hash, key))
    }

    fn describe(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Option<EntryFacts> {
        either!(self, backend => backend.describe(shard, hash, key))
    }

    #[inline]
    fn put(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        meta: Meta,
    ) -> Result<Option<Old>, BackendError> {
        either!(self, backend => backend.put(shard, hash, key, value, meta))
    }

    fn set_meta(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        meta: Meta,
    ) -> Result<Option<Meta>, BackendError> {
        either!(self, backend => backend.set_meta(shard, hash, key, meta))
    }

    fn edit(
        &mut self,
        shard: ShardId,
        hash: KeyHash,
        key: &[u8],
        part: ValuePart,
        meta: Meta,
        change: &mut dyn FnMut(&mut [u8]),
    ) -> Option<Meta> {
        either!(self, backend => backend.edit(shard, hash, key, part, meta, change))
    }

    fn remove(&mut self, shard: ShardId, hash: KeyHash, key: &[u8]) -> Result<Option<Old>, BackendError> {
        either!(self, backend => backend.remove(shard, hash, key))
    }

    fn visit(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash> {
        either!(self, backend => backend.visit(shard, from, limit, look))
    }

    fn visit_while(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        look: &mut dyn FnMut(KeyHash, Entry<'_>) -> bool,
    ) -> Option<KeyHash> {
        either!(self, backend => backend.visit_while(shard, from, look))
    }

    fn list(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Entry<'_>),
    ) -> Option<KeyHash> {
        either!(self, backend => backend.list(shard, from, limit, look))
    }

    fn changes(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(JournalChange<'_>),
    ) -> Option<KeyHash> {
        either!(self, backend => backend.changes(shard, from, limit, look))
    }

    fn by_hash(&mut self, shard: ShardId, hash: KeyHash, look: &mut dyn FnMut(Entry<'_>)) {
        either!(self, backend => backend.by_hash(shard, hash, look))
    }

    #[inline]
    fn prefetch_place(&self, shard: ShardId, hash: KeyHash) {
        either!(self, backend => backend.prefetch_place(shard, hash))
    }

    #[inline]
    fn prefetch_entry(&self, shard: ShardId, hash: KeyHash) {
        either!(self, backend => backend.prefetch_entry(shard, hash))
    }

    fn reserve(&mut self, shard: ShardId, entries: usize) {
        either!(self, backend => backend.reserve(shard, entries))
    }

    fn len(&self) -> usize {
        either!(self, backend => backend.len())
    }

    #[inline]
    fn memory_bytes(&self) -> usize {
        either!(self, backend => backend.memory_bytes())
    }

    fn table_bytes(&self) -> usize {
        either!(self, backend => backend.table_bytes())
    }

    fn held_bytes(&self) -> usize {
        either!(self, backend => backend.held_bytes())
    }

    fn clear(&mut self, shard: ShardId) -> Result<(), BackendError> {
        either!(self, backend => backend.clear(shard))
    }

    fn clear_all(&mut self) -> Result<bool, BackendError> {
        either!(self, backend => backend.clear_all())
    }

    fn reclaim(&mut self, entries: usize) -> bool {
        either!(self, backend => backend.reclaim(entries))
    }

    fn tidy(&mut self, entries: usize) -> bool {
        either!(self, backend => backend.tidy(entries))
    }

    fn journal(&mut self) -> Option<&mut Journal> {
        either!(self, backend => backend.journal())
    }
}
