//! The methods that `Store` had in a release, and that one of its owners has now. They only forward.
//!
//! Programs may call them through `gridkv::engine` (`tests/releases/`). The product calls the owners.

use super::{Digested, EventMark, ShardRole, Store};
use crate::Millis;
use crate::backend::WantedEntries;
use crate::cold::{AwaitedValues, ColdError, ColdValues};
use crate::collection::{Collection, CollectionView};
use crate::digest::Digest;
use crate::events::KeyEvent;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::{Hlc, TooFarAhead, Version};
use crate::journal::{Journal, JournalChange};
use crate::record::{Entry, Meta};

/// Each group names the getter of an owner, its field, and how its methods take the store.
macro_rules! forward {
    ($($getter:ident, $owner:ident, $store:ty { $(fn $name:ident($($arg:ident: $ty:ty),*) $(-> $result:ty)?;)* })*) => {
        #[doc(hidden)]
        impl Store {$($(
            #[deprecated = concat!("use `", stringify!($getter), "().", stringify!($name), "`")]
            pub fn $name(self: $store, $($arg: $ty),*) $(-> $result)? {
                self.$owner.$name($($arg),*)
            }
        )*)*}
    };
}

forward! {
    budget, budget, &Self {
        fn is_disk_full() -> bool;
        fn has_room_for_removals() -> bool;
        fn limit_in_force() -> u64;
        fn max_memory() -> u64;
        fn pooled_limit() -> u64;
        fn owes_room() -> bool;
    }
    budget_mut, budget, &mut Self {
        fn set_disk_full(full: bool);
        fn set_room_for_removals(bytes: u64);
        fn set_taken(bytes: u64);
        fn set_longest_write(bytes: usize);
        fn draw() -> u64;
        fn spare_restored(spares: bool);
        fn hold_eviction(is_held: bool);
    }
    entries, entries, &Self {
        fn owns(hash: KeyHash) -> bool;
        fn last_hlc() -> Hlc;
        fn prefetch_place(hash: KeyHash);
        fn prefetch_entry(hash: KeyHash);
        fn held_bytes() -> usize;
        fn has_large_collections() -> bool;
        fn digest(shard: ShardId) -> Digest;
        fn has_expiring(shard: ShardId) -> bool;
        fn tombstone_floor(shard: ShardId) -> Version;
        fn below_floor(shard: ShardId) -> u64;
        fn tombstones(shard: ShardId) -> u64;
        fn oldest_tombstone(shard: ShardId) -> Option<Version>;
        fn expired_until() -> Millis;
        fn is_shedding(shard: ShardId) -> bool;
        fn is_tiered() -> bool;
        fn is_cold(hash: KeyHash, key: &[u8]) -> bool;
        fn cold_bytes() -> u64;
    }
    entries_mut, entries, &mut Self {
        fn journal() -> Option<&mut Journal>;
        fn mint(now: Millis) -> Version;
        fn observe(version: Version, now: Millis) -> Result<(), TooFarAhead>;
        fn settle_clock(now: Millis);
        fn set_behind(ms: Millis);
        fn raw(hash: KeyHash, key: &[u8]) -> Option<Entry<'_>>;
        fn raw_used(hash: KeyHash, key: &[u8]) -> Option<Entry<'_>>;
        fn by_hash(shard: ShardId, hash: KeyHash, look: &mut dyn FnMut(Entry<'_>));
        fn newest(hash: KeyHash, key: &[u8]) -> Version;
        fn raw_collection(hash: KeyHash, key: &[u8]) -> Option<(CollectionView<'_>, Meta)>;
        fn take_read_samples() -> Vec<KeyHash>;
        fn count_use(hash: KeyHash);
        fn reclaim(entries: usize) -> bool;
        fn tidy(entries: usize) -> bool;
        fn expect(shard: ShardId, entries: u64);
        fn free_later(collection: Collection);
        fn raise_floor(shard: ShardId, floor: Version);
        fn shed_below(shard: ShardId, floor: Version);
        fn keep_cold_in(cold: Box<dyn ColdValues>);
        fn cold_len(hash: KeyHash, key: &[u8]) -> Option<usize>;
        fn ask(hash: KeyHash, key: &[u8], ticket: u64) -> Option<usize>;
        fn ask_for_entries(wanted: WantedEntries<'_>, bytes: usize, ticket: u64) -> Result<AwaitedValues, ColdError>;
        fn arrived(look: &mut dyn FnMut(u64));
        fn snapshot(shard: ShardId, from: KeyHash, limit: usize, look: &mut dyn FnMut(Entry<'_>)) -> Option<KeyHash>;
        fn versions(shard: ShardId, from: KeyHash, limit: usize, look: &mut dyn FnMut(KeyHash, Version))
            -> Option<KeyHash>;
        fn stream(shard: ShardId, from: KeyHash, look: &mut dyn FnMut(KeyHash, Entry<'_>) -> bool) -> Option<KeyHash>;
        fn changes(shard: ShardId, from: KeyHash, limit: usize, look: &mut dyn FnMut(JournalChange<'_>))
            -> Option<KeyHash>;
        fn digest_until(shard: ShardId, until: Version, from: KeyHash, budget: usize, digest: &mut Digest) -> Digested;
    }
    observers, observers, &Self {
        fn notes_events() -> bool;
        fn event_bytes() -> usize;
        fn event_mark() -> EventMark;
        fn has_stamps() -> bool;
    }
    observers_mut, observers, &mut Self {
        fn remove_events_since(mark: EventMark) -> Vec<KeyEvent>;
        fn credit_events(mark: EventMark, writer: (u16, u64));
        fn outdate(hash: Option<KeyHash>);
    }
    recorder, recorder, &Self {
        fn has_backlog() -> bool;
        fn role(shard: ShardId) -> ShardRole;
        fn prefetch_recording(shard: ShardId);
        fn has_changes() -> bool;
        fn untaken_changes(shard: ShardId) -> &[u8];
        fn undo_bytes(shard: ShardId) -> usize;
        fn is_uncommitted(hash: KeyHash) -> bool;
        fn backlog_within(wanted: usize) -> usize;
        fn backlog_bytes() -> usize;
    }
    recorder_mut, recorder, &mut Self {
        fn next_changed() -> Option<ShardId>;
        fn limit_backlog(bytes: usize);
        fn end_backlog(unless_read_since: Millis);
    }
    tiers, tiers, &Self {
        fn most_brought() -> usize;
    }
    tiers_mut, tiers, &mut Self {
        fn set_most_brought(bytes: usize);
        fn set_log_behind(is_behind: bool);
    }
}

#[doc(hidden)]
impl Store {
    #[deprecated(note = "use `budget_mut().refuse_as`")]
    pub fn refuse_as(&mut self, other: &Store) {
        self.budget.refuse_as(&other.budget)
    }
}
