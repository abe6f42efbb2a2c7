//! Keeps compiled code, bounded by count and bytes. The least recently used entry goes first; the newest always stays.

use std::cell::Cell;
use std::collections::BTreeMap;

use crate::hash::ScriptHash;

const MOST_ENTRIES: usize = 1000;

pub(crate) struct CodeCache<T> {
    entries: BTreeMap<ScriptHash, CachedCode<T>>,
    /// The sum over the entries.
    bytes: usize,
    most_bytes: usize,
    uses: Cell<u64>,
}

struct CachedCode<T> {
    code: T,
    bytes: usize,
    last_use: Cell<u64>,
}

impl<T> CodeCache<T> {
    pub(crate) fn new(most_bytes: usize) -> Self {
        Self { entries: BTreeMap::new(), bytes: 0, most_bytes, uses: Cell::new(0) }
    }

    pub(crate) fn get(&self, hash: ScriptHash) -> Option<&T> {
        let entry = self.entries.get(&hash)?;
        entry.last_use.set(self.next_use());
        Some(&entry.code)
    }

    pub(crate) fn insert(&mut self, hash: ScriptHash, code: T, bytes: usize) {
        self.remove(hash);
        // The scan costs less than the compilation before it, and spares each hit the upkeep of a list.
        while (self.entries.len() >= MOST_ENTRIES || self.bytes + bytes > self.most_bytes)
            && let Some((&oldest, _)) = self.entries.iter().min_by_key(|(_, entry)| entry.last_use.get())
        {
            self.remove(oldest);
        }
        self.bytes += bytes;
        self.entries.insert(hash, CachedCode { code, bytes, last_use: Cell::new(self.next_use()) });
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.most_bytes);
    }

    fn remove(&mut self, hash: ScriptHash) {
        self.bytes -= self.entries.remove(&hash).map_or(0, |entry| entry.bytes);
    }

    fn next_use(&self) -> u64 {
        self.uses.replace(self.uses.get() + 1)
    }
}
