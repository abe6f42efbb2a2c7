//! Those who must learn that a key has changed. The store tells them; they only take notes, and change no entry.
//!
//! | who | gets | where |
//! |---|---|---|
//! | the read caches of other threads | outdated stamps | here, and [`crate::changes`] |
//! | blocking commands | the changed keys that they wait for | `awaited.rs` |
//! | readers that wait at a stream | the entries that wake them | `arrivals.rs` |
//! | listeners to keyspace events | each change, once it cannot be undone | `events.rs` |
//!
//! A write pays one check for each kind that is absent.

pub(crate) mod arrivals;
mod awaited;
mod events;

use crate::changes::{ChangeStamp, ChangeTable, ChangeTracker};
use crate::hash::KeyHash;
use crate::store::StoredEntries;
use arrivals::StreamArrivals;
use awaited::AwaitedKeys;
use events::NotedEvents;

pub use awaited::KeyListener;
pub use events::{EventMark, TakenEvents};

/// The observers of one store's keys.
#[derive(Default)]
pub struct KeyObservers {
    /// Counts changes for the read caches of other threads, if there are any.
    changes: Option<ChangeTracker>,
    /// By [`KeyListener`]; `None` while nobody waits.
    awaited: Option<Box<[AwaitedKeys; 2]>>,
    /// Set while somebody listens to changes of keys.
    events: Option<Box<NotedEvents>>,
    /// Where the events were when each attempt began; the innermost is last.
    attempts: Vec<EventMark>,
    pub(super) arrivals: StreamArrivals,
}

impl KeyObservers {
    /// Counts changes in `table` from now on; `None` ends it. Returns whether changes are counted.
    pub(super) fn track_changes(&mut self, table: Option<&ChangeTable>) -> bool {
        match table {
            Some(table) => _ = self.changes.get_or_insert_with(|| ChangeTracker::new(table.clone())),
            None => self.changes = None,
        }
        self.changes.is_some()
    }

    /// The counter of a key as it is now; `None` if changes are not counted.
    #[inline]
    pub(super) fn stamp(&mut self, hash: KeyHash) -> Option<ChangeStamp> {
        self.changes.as_mut()?.stamp(hash)
    }

    /// Whether any stamp may be current.
    #[inline(always)]
    pub fn has_stamps(&self) -> bool {
        self.changes.as_ref().is_some_and(ChangeTracker::has_stamps)
    }

    /// Outdates the stamps of a key, or all stamps, for a change that this store does not show.
    pub fn outdate(&mut self, hash: Option<KeyHash>) {
        match hash {
            Some(hash) => self.changed(hash),
            None => self.changed_all(),
        }
    }

    #[inline(always)]
    pub(super) fn changed(&mut self, hash: KeyHash) {
        if let Some(changes) = &mut self.changes {
            changes.on_change(hash);
        }
        self.wake_waiters(hash);
    }

    #[inline(always)]
    pub(super) fn wake_waiters(&mut self, hash: KeyHash) {
        if self.awaited.is_some() {
            self.note_awaited(Some(hash));
        }
    }

    pub(super) fn changed_all(&mut self) {
        if let Some(changes) = &mut self.changes {
            changes.on_change_of_all();
        }
        self.note_awaited(None);
    }

    #[inline]
    pub(super) fn note_eviction(&mut self, entries: &StoredEntries) {
        if let Some(changes) = &mut self.changes {
            changes.on_eviction(|| entries.stored());
        }
    }
}
