//! What a store promises for [posted writes](crate::posts), which cannot be refused.

use super::Store;
use crate::Millis;
use crate::posts::{MOST_POSTED, PostedEntry};

/// At most this part of the limit is kept free for posts.
const EVICTED_AHEAD_PART: u64 = 16;

impl Store {
    /// Whether writes are noted in their order: for replicas, the change feed or keyspace events.
    pub fn notes_writes(&self) -> bool {
        self.recorder.may_record() || self.observers.notes_events()
    }

    /// Whether posted writes may take so many bytes. It evicts ahead for them, and counts no refusal.
    pub fn has_room_for_posts(&mut self, bytes: usize, now: Millis) -> bool {
        self.budget.longest_value() >= MOST_POSTED
            && (self.budget.fits_with_pool(&mut self.entries, bytes)
                || self.budget.evicts()
                    && bytes as u64 <= self.budget.limit_in_force() / EVICTED_AHEAD_PART
                    && self.evict_for(bytes as u64, None, now)
                    && self.budget.fits_headroom(&self.entries, bytes as u64))
    }

    /// Does a posted write.
    ///
    /// # Panics
    /// If the store refuses it all the same. Its caller has been told that it is done.
    #[inline]
    pub fn apply_post(&mut self, entry: &PostedEntry<'_>, now: Millis) {
        let PostedEntry { hash, key, value, expires_at, .. } = *entry;
        let done = match value {
            Some(value) if self.budget.fits(&self.entries, entry.bytes()) => {
                self.set(hash, key, value, expires_at, now).map(drop)
            }
            Some(value) => self.without_limits(|store| store.set(hash, key, value, expires_at, now)).map(drop),
            None => self.delete(hash, key, now).map(drop),
        };
        done.expect("a store in memory takes a short entry for which it has promised room");
    }
}
