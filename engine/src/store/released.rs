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

#[doc(hidden)]
impl Store {
    #[deprecated(note = "use `entries().owns`")]
    pub fn owns(&self, hash: KeyHash) -> bool {
        self.entries.owns(hash)
    }

    #[deprecated(note = "use `entries_mut().journal`")]
    pub fn journal(&mut self) -> Option<&mut Journal> {
        self.entries.journal()
    }

    #[deprecated(note = "use `entries().last_hlc`")]
    pub fn last_hlc(&self) -> Hlc {
        self.entries.last_hlc()
    }

    #[deprecated(note = "use `entries_mut().mint`")]
    pub fn mint(&mut self, now: Millis) -> Version {
        self.entries.mint(now)
    }

    #[deprecated(note = "use `entries_mut().observe`")]
    pub fn observe(&mut self, version: Version, now: Millis) -> Result<(), TooFarAhead> {
        self.entries.observe(version, now)
    }

    #[deprecated(note = "use `entries_mut().settle_clock`")]
    pub fn settle_clock(&mut self, now: Millis) {
        self.entries.settle_clock(now)
    }

    #[deprecated(note = "use `entries_mut().set_behind`")]
    pub fn set_behind(&mut self, ms: Millis) {
        self.entries.set_behind(ms)
    }

    #[deprecated(note = "use `entries().prefetch_place`")]
    pub fn prefetch_place(&self, hash: KeyHash) {
        self.entries.prefetch_place(hash)
    }

    #[deprecated(note = "use `entries().prefetch_entry`")]
    pub fn prefetch_entry(&self, hash: KeyHash) {
        self.entries.prefetch_entry(hash)
    }

    #[deprecated(note = "use `entries_mut().raw`")]
    pub fn raw(&mut self, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        self.entries.raw(hash, key)
    }

    #[deprecated(note = "use `entries_mut().raw_used`")]
    pub fn raw_used(&mut self, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        self.entries.raw_used(hash, key)
    }

    #[deprecated(note = "use `entries_mut().by_hash`")]
    pub fn by_hash(&mut self, shard: ShardId, hash: KeyHash, look: &mut dyn FnMut(Entry<'_>)) {
        self.entries.by_hash(shard, hash, look)
    }

    #[deprecated(note = "use `entries_mut().newest`")]
    pub fn newest(&mut self, hash: KeyHash, key: &[u8]) -> Version {
        self.entries.newest(hash, key)
    }

    #[deprecated(note = "use `entries_mut().raw_collection`")]
    pub fn raw_collection(&mut self, hash: KeyHash, key: &[u8]) -> Option<(CollectionView<'_>, Meta)> {
        self.entries.raw_collection(hash, key)
    }

    #[deprecated(note = "use `entries_mut().take_read_samples`")]
    pub fn take_read_samples(&mut self) -> Vec<KeyHash> {
        self.entries.take_read_samples()
    }

    #[deprecated(note = "use `entries_mut().count_use`")]
    pub fn count_use(&mut self, hash: KeyHash) {
        self.entries.count_use(hash)
    }

    #[deprecated(note = "use `entries().held_bytes`")]
    pub fn held_bytes(&self) -> usize {
        self.entries.held_bytes()
    }

    #[deprecated(note = "use `entries_mut().reclaim`")]
    pub fn reclaim(&mut self, entries: usize) -> bool {
        self.entries.reclaim(entries)
    }

    #[deprecated(note = "use `entries_mut().tidy`")]
    pub fn tidy(&mut self, entries: usize) -> bool {
        self.entries.tidy(entries)
    }

    #[deprecated(note = "use `entries_mut().expect`")]
    pub fn expect(&mut self, shard: ShardId, entries: u64) {
        self.entries.expect(shard, entries)
    }

    #[deprecated(note = "use `entries().has_large_collections`")]
    pub fn has_large_collections(&self) -> bool {
        self.entries.has_large_collections()
    }

    #[deprecated(note = "use `entries_mut().free_later`")]
    pub fn free_later(&mut self, collection: Collection) {
        self.entries.free_later(collection)
    }

    #[deprecated(note = "use `entries().digest`")]
    pub fn digest(&self, shard: ShardId) -> Digest {
        self.entries.digest(shard)
    }

    #[deprecated(note = "use `entries().has_expiring`")]
    pub fn has_expiring(&self, shard: ShardId) -> bool {
        self.entries.has_expiring(shard)
    }

    #[deprecated(note = "use `entries().tombstone_floor`")]
    pub fn tombstone_floor(&self, shard: ShardId) -> Version {
        self.entries.tombstone_floor(shard)
    }

    #[deprecated(note = "use `entries_mut().raise_floor`")]
    pub fn raise_floor(&mut self, shard: ShardId, floor: Version) {
        self.entries.raise_floor(shard, floor)
    }

    #[deprecated(note = "use `entries().below_floor`")]
    pub fn below_floor(&self, shard: ShardId) -> u64 {
        self.entries.below_floor(shard)
    }

    #[deprecated(note = "use `entries().tombstones`")]
    pub fn tombstones(&self, shard: ShardId) -> u64 {
        self.entries.tombstones(shard)
    }

    #[deprecated(note = "use `entries().oldest_tombstone`")]
    pub fn oldest_tombstone(&self, shard: ShardId) -> Option<Version> {
        self.entries.oldest_tombstone(shard)
    }

    #[deprecated(note = "use `entries().expired_until`")]
    pub fn expired_until(&self) -> Millis {
        self.entries.expired_until()
    }

    #[deprecated(note = "use `entries_mut().shed_below`")]
    pub fn shed_below(&mut self, shard: ShardId, floor: Version) {
        self.entries.shed_below(shard, floor)
    }

    #[deprecated(note = "use `entries().is_shedding`")]
    pub fn is_shedding(&self, shard: ShardId) -> bool {
        self.entries.is_shedding(shard)
    }

    #[deprecated(note = "use `entries().is_tiered`")]
    pub fn is_tiered(&self) -> bool {
        self.entries.is_tiered()
    }

    #[deprecated(note = "use `entries_mut().keep_cold_in`")]
    pub fn keep_cold_in(&mut self, cold: Box<dyn ColdValues>) {
        self.entries.keep_cold_in(cold)
    }

    #[deprecated(note = "use `entries().is_cold`")]
    pub fn is_cold(&self, hash: KeyHash, key: &[u8]) -> bool {
        self.entries.is_cold(hash, key)
    }

    #[deprecated(note = "use `entries_mut().cold_len`")]
    pub fn cold_len(&mut self, hash: KeyHash, key: &[u8]) -> Option<usize> {
        self.entries.cold_len(hash, key)
    }

    #[deprecated(note = "use `entries_mut().ask`")]
    pub fn ask(&mut self, hash: KeyHash, key: &[u8], ticket: u64) -> Option<usize> {
        self.entries.ask(hash, key, ticket)
    }

    #[deprecated(note = "use `entries_mut().ask_for_entries`")]
    pub fn ask_for_entries(
        &mut self,
        wanted: WantedEntries<'_>,
        bytes: usize,
        ticket: u64,
    ) -> Result<AwaitedValues, ColdError> {
        self.entries.ask_for_entries(wanted, bytes, ticket)
    }

    #[deprecated(note = "use `entries_mut().arrived`")]
    pub fn arrived(&mut self, look: &mut dyn FnMut(u64)) {
        self.entries.arrived(look)
    }

    #[deprecated(note = "use `entries().cold_bytes`")]
    pub fn cold_bytes(&self) -> u64 {
        self.entries.cold_bytes()
    }

    #[deprecated(note = "use `entries_mut().snapshot`")]
    pub fn snapshot(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(Entry<'_>),
    ) -> Option<KeyHash> {
        self.entries.snapshot(shard, from, limit, look)
    }

    #[deprecated(note = "use `entries_mut().versions`")]
    pub fn versions(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(KeyHash, Version),
    ) -> Option<KeyHash> {
        self.entries.versions(shard, from, limit, look)
    }

    #[deprecated(note = "use `entries_mut().stream`")]
    pub fn stream(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        look: &mut dyn FnMut(KeyHash, Entry<'_>) -> bool,
    ) -> Option<KeyHash> {
        self.entries.stream(shard, from, look)
    }

    #[deprecated(note = "use `entries_mut().changes`")]
    pub fn changes(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        limit: usize,
        look: &mut dyn FnMut(JournalChange<'_>),
    ) -> Option<KeyHash> {
        self.entries.changes(shard, from, limit, look)
    }

    #[deprecated(note = "use `entries_mut().digest_until`")]
    pub fn digest_until(
        &mut self,
        shard: ShardId,
        until: Version,
        from: KeyHash,
        budget: usize,
        digest: &mut Digest,
    ) -> Digested {
        self.entries.digest_until(shard, until, from, budget, digest)
    }

    #[deprecated(note = "use `recorder().has_backlog`")]
    pub fn has_backlog(&self) -> bool {
        self.recorder.has_backlog()
    }

    #[deprecated(note = "use `recorder().role`")]
    pub fn role(&self, shard: ShardId) -> ShardRole {
        self.recorder.role(shard)
    }

    #[deprecated(note = "use `recorder().prefetch_recording`")]
    pub fn prefetch_recording(&self, shard: ShardId) {
        self.recorder.prefetch_recording(shard)
    }

    #[deprecated(note = "use `recorder().has_changes`")]
    pub fn has_changes(&self) -> bool {
        self.recorder.has_changes()
    }

    #[deprecated(note = "use `recorder_mut().next_changed`")]
    pub fn next_changed(&mut self) -> Option<ShardId> {
        self.recorder.next_changed()
    }

    #[deprecated(note = "use `recorder().untaken_changes`")]
    pub fn untaken_changes(&self, shard: ShardId) -> &[u8] {
        self.recorder.untaken_changes(shard)
    }

    #[deprecated(note = "use `recorder().undo_bytes`")]
    pub fn undo_bytes(&self, shard: ShardId) -> usize {
        self.recorder.undo_bytes(shard)
    }

    #[deprecated(note = "use `recorder().is_uncommitted`")]
    pub fn is_uncommitted(&self, hash: KeyHash) -> bool {
        self.recorder.is_uncommitted(hash)
    }

    #[deprecated(note = "use `recorder_mut().limit_backlog`")]
    pub fn limit_backlog(&mut self, bytes: usize) {
        self.recorder.limit_backlog(bytes)
    }

    #[deprecated(note = "use `recorder().backlog_within`")]
    pub fn backlog_within(&self, wanted: usize) -> usize {
        self.recorder.backlog_within(wanted)
    }

    #[deprecated(note = "use `recorder().backlog_bytes`")]
    pub fn backlog_bytes(&self) -> usize {
        self.recorder.backlog_bytes()
    }

    #[deprecated(note = "use `recorder_mut().end_backlog`")]
    pub fn end_backlog(&mut self, unless_read_since: Millis) {
        self.recorder.end_backlog(unless_read_since)
    }

    #[deprecated(note = "use `observers().notes_events`")]
    pub fn notes_events(&self) -> bool {
        self.observers.notes_events()
    }

    #[deprecated(note = "use `observers().event_bytes`")]
    pub fn event_bytes(&self) -> usize {
        self.observers.event_bytes()
    }

    #[deprecated(note = "use `observers().event_mark`")]
    pub fn event_mark(&self) -> EventMark {
        self.observers.event_mark()
    }

    #[deprecated(note = "use `observers_mut().remove_events_since`")]
    pub fn remove_events_since(&mut self, mark: EventMark) -> Vec<KeyEvent> {
        self.observers.remove_events_since(mark)
    }

    #[deprecated(note = "use `observers_mut().credit_events`")]
    pub fn credit_events(&mut self, mark: EventMark, writer: (u16, u64)) {
        self.observers.credit_events(mark, writer)
    }

    #[deprecated(note = "use `observers().has_stamps`")]
    pub fn has_stamps(&self) -> bool {
        self.observers.has_stamps()
    }

    #[deprecated(note = "use `observers_mut().outdate`")]
    pub fn outdate(&mut self, hash: Option<KeyHash>) {
        self.observers.outdate(hash)
    }

    #[deprecated(note = "use `tiers().most_brought`")]
    pub fn most_brought(&self) -> usize {
        self.tiers.most_brought()
    }

    #[deprecated(note = "use `tiers_mut().set_most_brought`")]
    pub fn set_most_brought(&mut self, bytes: usize) {
        self.tiers.set_most_brought(bytes)
    }

    #[deprecated(note = "use `tiers_mut().set_log_behind`")]
    pub fn set_log_behind(&mut self, is_behind: bool) {
        self.tiers.set_log_behind(is_behind)
    }

    #[deprecated(note = "use `budget_mut().set_disk_full`")]
    pub fn set_disk_full(&mut self, full: bool) {
        self.budget.set_disk_full(full)
    }

    #[deprecated(note = "use `budget().is_disk_full`")]
    pub fn is_disk_full(&self) -> bool {
        self.budget.is_disk_full()
    }

    #[deprecated(note = "use `budget_mut().set_room_for_removals`")]
    pub fn set_room_for_removals(&mut self, bytes: u64) {
        self.budget.set_room_for_removals(bytes)
    }

    #[deprecated(note = "use `budget().has_room_for_removals`")]
    pub fn has_room_for_removals(&self) -> bool {
        self.budget.has_room_for_removals()
    }

    #[deprecated(note = "use `budget_mut().set_taken`")]
    pub fn set_taken(&mut self, bytes: u64) {
        self.budget.set_taken(bytes)
    }

    #[deprecated(note = "use `budget().limit_in_force`")]
    pub fn limit_in_force(&self) -> u64 {
        self.budget.limit_in_force()
    }

    #[deprecated(note = "use `budget().max_memory`")]
    pub fn max_memory(&self) -> u64 {
        self.budget.max_memory()
    }

    #[deprecated(note = "use `budget_mut().set_longest_write`")]
    pub fn set_longest_write(&mut self, bytes: usize) {
        self.budget.set_longest_write(bytes)
    }

    #[deprecated(note = "use `budget_mut().refuse_as`")]
    pub fn refuse_as(&mut self, other: &Store) {
        self.budget.refuse_as(&other.budget)
    }

    #[deprecated(note = "use `budget().pooled_limit`")]
    pub fn pooled_limit(&self) -> u64 {
        self.budget.pooled_limit()
    }

    #[deprecated(note = "use `budget_mut().draw`")]
    pub fn draw(&mut self) -> u64 {
        self.budget.draw()
    }

    #[deprecated(note = "use `budget_mut().spare_restored`")]
    pub fn spare_restored(&mut self, spares: bool) {
        self.budget.spare_restored(spares)
    }

    #[deprecated(note = "use `budget_mut().hold_eviction`")]
    pub fn hold_eviction(&mut self, is_held: bool) {
        self.budget.hold_eviction(is_held)
    }

    #[deprecated(note = "use `budget().owes_room`")]
    pub fn owes_room(&self) -> bool {
        self.budget.owes_room()
    }
}
