//! The methods that `Store` had in the release `a327891`, and that one of its owners has now. They only forward.
//!
//! Programs may call them through `gridkv::engine` (`docs/COMPATIBILITY.md`). The product calls the owners.

use super::{Digested, EventMark, KeyListener, ShardRole, Store, StoreError};
use crate::Millis;
use crate::backend::WantedEntries;
use crate::cold::{AwaitedValues, ColdError, ColdPlace, ColdValues};
use crate::collection::{Collection, CollectionView};
use crate::digest::Digest;
use crate::events::KeyEvent;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::{Hlc, TooFarAhead, Version};
use crate::journal::{Journal, JournalChange};
use crate::record::{Entry, Meta};

#[doc(hidden)]
impl Store {
    /// See [`StoredEntries::owns`].
    #[deprecated(note = "use `entries().owns`")]
    pub fn owns(&self, hash: KeyHash) -> bool {
        self.entries.owns(hash)
    }

    /// See [`StoredEntries::journal`].
    #[deprecated(note = "use `entries_mut().journal`")]
    pub fn journal(&mut self) -> Option<&mut Journal> {
        self.entries.journal()
    }

    /// See [`StoredEntries::last_hlc`].
    #[deprecated(note = "use `entries().last_hlc`")]
    pub fn last_hlc(&self) -> Hlc {
        self.entries.last_hlc()
    }

    /// See [`StoredEntries::mint`].
    #[deprecated(note = "use `entries_mut().mint`")]
    pub fn mint(&mut self, now: Millis) -> Version {
        self.entries.mint(now)
    }

    /// See [`StoredEntries::observe`].
    #[deprecated(note = "use `entries_mut().observe`")]
    pub fn observe(&mut self, version: Version, now: Millis) -> Result<(), TooFarAhead> {
        self.entries.observe(version, now)
    }

    /// See [`StoredEntries::settle_clock`].
    #[deprecated(note = "use `entries_mut().settle_clock`")]
    pub fn settle_clock(&mut self, now: Millis) {
        self.entries.settle_clock(now)
    }

    /// See [`StoredEntries::set_behind`].
    #[deprecated(note = "use `entries_mut().set_behind`")]
    pub fn set_behind(&mut self, ms: Millis) {
        self.entries.set_behind(ms)
    }

    /// See [`StoredEntries::prefetch_place`].
    #[deprecated(note = "use `entries().prefetch_place`")]
    pub fn prefetch_place(&self, hash: KeyHash) {
        self.entries.prefetch_place(hash)
    }

    /// See [`StoredEntries::prefetch_entry`].
    #[deprecated(note = "use `entries().prefetch_entry`")]
    pub fn prefetch_entry(&self, hash: KeyHash) {
        self.entries.prefetch_entry(hash)
    }

    /// See [`StoredEntries::raw`].
    #[deprecated(note = "use `entries_mut().raw`")]
    pub fn raw(&mut self, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        self.entries.raw(hash, key)
    }

    /// See [`StoredEntries::raw_used`].
    #[deprecated(note = "use `entries_mut().raw_used`")]
    pub fn raw_used(&mut self, hash: KeyHash, key: &[u8]) -> Option<Entry<'_>> {
        self.entries.raw_used(hash, key)
    }

    /// See [`StoredEntries::by_hash`].
    #[deprecated(note = "use `entries_mut().by_hash`")]
    pub fn by_hash(&mut self, shard: ShardId, hash: KeyHash, look: &mut dyn FnMut(Entry<'_>)) {
        self.entries.by_hash(shard, hash, look)
    }

    /// See [`StoredEntries::newest`].
    #[deprecated(note = "use `entries_mut().newest`")]
    pub fn newest(&mut self, hash: KeyHash, key: &[u8]) -> Version {
        self.entries.newest(hash, key)
    }

    /// See [`StoredEntries::uses`].
    #[deprecated(note = "use `entries().uses`")]
    pub(crate) fn uses(&self, hash: KeyHash, key: &[u8]) -> u8 {
        self.entries.uses(hash, key)
    }

    /// See [`StoredEntries::raw_collection`].
    #[deprecated(note = "use `entries_mut().raw_collection`")]
    pub fn raw_collection(&mut self, hash: KeyHash, key: &[u8]) -> Option<(CollectionView<'_>, Meta)> {
        self.entries.raw_collection(hash, key)
    }

    /// See [`StoredEntries::large_len`].
    #[deprecated(note = "use `entries_mut().large_len`")]
    pub(crate) fn large_len(&mut self, hash: KeyHash, key: &[u8]) -> usize {
        self.entries.large_len(hash, key)
    }

    /// See [`StoredEntries::tree_bytes`].
    #[deprecated(note = "use `entries().tree_bytes`")]
    pub(crate) fn tree_bytes(&self, hash: KeyHash, key: &[u8]) -> usize {
        self.entries.tree_bytes(hash, key)
    }

    /// See [`StoredEntries::take_read_samples`].
    #[deprecated(note = "use `entries_mut().take_read_samples`")]
    pub fn take_read_samples(&mut self) -> Vec<KeyHash> {
        self.entries.take_read_samples()
    }

    /// See [`StoredEntries::count_use`].
    #[deprecated(note = "use `entries_mut().count_use`")]
    pub fn count_use(&mut self, hash: KeyHash) {
        self.entries.count_use(hash)
    }

    /// See [`StoredEntries::table_bytes`].
    #[deprecated(note = "use `entries().table_bytes`")]
    pub fn table_bytes(&self) -> usize {
        self.entries.table_bytes()
    }

    /// See [`StoredEntries::held_bytes`].
    #[deprecated(note = "use `entries().held_bytes`")]
    pub fn held_bytes(&self) -> usize {
        self.entries.held_bytes()
    }

    /// See [`StoredEntries::reclaim`].
    #[deprecated(note = "use `entries_mut().reclaim`")]
    pub fn reclaim(&mut self, entries: usize) -> bool {
        self.entries.reclaim(entries)
    }

    /// See [`StoredEntries::tidy`].
    #[deprecated(note = "use `entries_mut().tidy`")]
    pub fn tidy(&mut self, entries: usize) -> bool {
        self.entries.tidy(entries)
    }

    /// See [`StoredEntries::expect`].
    #[deprecated(note = "use `entries_mut().expect`")]
    pub fn expect(&mut self, shard: ShardId, entries: u64) {
        self.entries.expect(shard, entries)
    }

    /// See [`StoredEntries::has_large_collections`].
    #[deprecated(note = "use `entries().has_large_collections`")]
    pub fn has_large_collections(&self) -> bool {
        self.entries.has_large_collections()
    }

    /// See [`StoredEntries::free_later`].
    #[deprecated(note = "use `entries_mut().free_later`")]
    pub fn free_later(&mut self, collection: Collection) {
        self.entries.free_later(collection)
    }

    /// See [`StoredEntries::free_dropped_trees`].
    #[deprecated(note = "use `entries_mut().free_dropped_trees`")]
    pub(crate) fn free_dropped_trees(&mut self) {
        self.entries.free_dropped_trees()
    }

    /// See [`StoredEntries::digest`].
    #[deprecated(note = "use `entries().digest`")]
    pub fn digest(&self, shard: ShardId) -> Digest {
        self.entries.digest(shard)
    }

    /// See [`StoredEntries::has_expiring`].
    #[deprecated(note = "use `entries().has_expiring`")]
    pub fn has_expiring(&self, shard: ShardId) -> bool {
        self.entries.has_expiring(shard)
    }

    /// See [`StoredEntries::tombstone_floor`].
    #[deprecated(note = "use `entries().tombstone_floor`")]
    pub fn tombstone_floor(&self, shard: ShardId) -> Version {
        self.entries.tombstone_floor(shard)
    }

    /// See [`StoredEntries::raise_floor`].
    #[deprecated(note = "use `entries_mut().raise_floor`")]
    pub fn raise_floor(&mut self, shard: ShardId, floor: Version) {
        self.entries.raise_floor(shard, floor)
    }

    /// See [`StoredEntries::below_floor`].
    #[deprecated(note = "use `entries().below_floor`")]
    pub fn below_floor(&self, shard: ShardId) -> u64 {
        self.entries.below_floor(shard)
    }

    /// See [`StoredEntries::tombstones`].
    #[deprecated(note = "use `entries().tombstones`")]
    pub fn tombstones(&self, shard: ShardId) -> u64 {
        self.entries.tombstones(shard)
    }

    /// See [`StoredEntries::oldest_tombstone`].
    #[deprecated(note = "use `entries().oldest_tombstone`")]
    pub fn oldest_tombstone(&self, shard: ShardId) -> Option<Version> {
        self.entries.oldest_tombstone(shard)
    }

    /// See [`StoredEntries::expired_until`].
    #[deprecated(note = "use `entries().expired_until`")]
    pub fn expired_until(&self) -> Millis {
        self.entries.expired_until()
    }

    /// See [`StoredEntries::shed_below`].
    #[deprecated(note = "use `entries_mut().shed_below`")]
    pub fn shed_below(&mut self, shard: ShardId, floor: Version) {
        self.entries.shed_below(shard, floor)
    }

    /// See [`StoredEntries::is_shedding`].
    #[deprecated(note = "use `entries().is_shedding`")]
    pub fn is_shedding(&self, shard: ShardId) -> bool {
        self.entries.is_shedding(shard)
    }

    /// See [`StoredEntries::is_tiered`].
    #[deprecated(note = "use `entries().is_tiered`")]
    pub fn is_tiered(&self) -> bool {
        self.entries.is_tiered()
    }

    /// See [`StoredEntries::keep_cold_in`].
    #[deprecated(note = "use `entries_mut().keep_cold_in`")]
    pub fn keep_cold_in(&mut self, cold: Box<dyn ColdValues>) {
        self.entries.keep_cold_in(cold)
    }

    /// See [`StoredEntries::is_cold`].
    #[deprecated(note = "use `entries().is_cold`")]
    pub fn is_cold(&self, hash: KeyHash, key: &[u8]) -> bool {
        self.entries.is_cold(hash, key)
    }

    /// See [`StoredEntries::cold_len`].
    #[deprecated(note = "use `entries_mut().cold_len`")]
    pub fn cold_len(&mut self, hash: KeyHash, key: &[u8]) -> Option<usize> {
        self.entries.cold_len(hash, key)
    }

    /// See [`StoredEntries::ask`].
    #[deprecated(note = "use `entries_mut().ask`")]
    pub fn ask(&mut self, hash: KeyHash, key: &[u8], ticket: u64) -> Option<usize> {
        self.entries.ask(hash, key, ticket)
    }

    /// See [`StoredEntries::ask_for_entries`].
    #[deprecated(note = "use `entries_mut().ask_for_entries`")]
    pub fn ask_for_entries(
        &mut self,
        wanted: WantedEntries<'_>,
        bytes: usize,
        ticket: u64,
    ) -> Result<AwaitedValues, ColdError> {
        self.entries.ask_for_entries(wanted, bytes, ticket)
    }

    /// See [`StoredEntries::arrived`].
    #[deprecated(note = "use `entries_mut().arrived`")]
    pub fn arrived(&mut self, look: &mut dyn FnMut(u64)) {
        self.entries.arrived(look)
    }

    /// See [`StoredEntries::cold_bytes`].
    #[deprecated(note = "use `entries().cold_bytes`")]
    pub fn cold_bytes(&self) -> u64 {
        self.entries.cold_bytes()
    }

    /// See [`StoredEntries::cold_place`].
    #[deprecated(note = "use `entries_mut().cold_place`")]
    pub(crate) fn cold_place(&mut self, hash: KeyHash, key: &[u8]) -> Option<ColdPlace> {
        self.entries.cold_place(hash, key)
    }

    /// See [`StoredEntries::move_cold`].
    #[deprecated(note = "use `entries_mut().move_cold`")]
    pub(crate) fn move_cold(&mut self, hash: KeyHash, key: &[u8], to: ColdPlace) {
        self.entries.move_cold(hash, key, to)
    }

    /// See [`StoredEntries::snapshot`].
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

    /// See [`StoredEntries::versions`].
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

    /// See [`StoredEntries::stream`].
    #[deprecated(note = "use `entries_mut().stream`")]
    pub fn stream(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        look: &mut dyn FnMut(KeyHash, Entry<'_>) -> bool,
    ) -> Option<KeyHash> {
        self.entries.stream(shard, from, look)
    }

    /// See [`StoredEntries::changes`].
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

    /// See [`StoredEntries::digest_until`].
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

    /// See [`ChangeRecorder::has_backlog`].
    #[deprecated(note = "use `recorder().has_backlog`")]
    pub fn has_backlog(&self) -> bool {
        self.recorder.has_backlog()
    }

    /// See [`ChangeRecorder::role`].
    #[deprecated(note = "use `recorder().role`")]
    pub fn role(&self, shard: ShardId) -> ShardRole {
        self.recorder.role(shard)
    }

    /// See [`ChangeRecorder::prefetch_recording`].
    #[deprecated(note = "use `recorder().prefetch_recording`")]
    pub fn prefetch_recording(&self, shard: ShardId) {
        self.recorder.prefetch_recording(shard)
    }

    /// See [`ChangeRecorder::has_changes`].
    #[deprecated(note = "use `recorder().has_changes`")]
    pub fn has_changes(&self) -> bool {
        self.recorder.has_changes()
    }

    /// See [`ChangeRecorder::next_changed`].
    #[deprecated(note = "use `recorder_mut().next_changed`")]
    pub fn next_changed(&mut self) -> Option<ShardId> {
        self.recorder.next_changed()
    }

    /// See [`ChangeRecorder::untaken_changes`].
    #[deprecated(note = "use `recorder().untaken_changes`")]
    pub fn untaken_changes(&self, shard: ShardId) -> &[u8] {
        self.recorder.untaken_changes(shard)
    }

    /// See [`ChangeRecorder::undo_bytes`].
    #[deprecated(note = "use `recorder().undo_bytes`")]
    pub fn undo_bytes(&self, shard: ShardId) -> usize {
        self.recorder.undo_bytes(shard)
    }

    /// See [`ChangeRecorder::is_uncommitted`].
    #[deprecated(note = "use `recorder().is_uncommitted`")]
    pub fn is_uncommitted(&self, hash: KeyHash) -> bool {
        self.recorder.is_uncommitted(hash)
    }

    /// See [`ChangeRecorder::is_attempting`].
    #[deprecated(note = "use `recorder().is_attempting`")]
    pub fn is_attempting(&self) -> bool {
        self.recorder.is_attempting()
    }

    /// See [`ChangeRecorder::attempt_on`].
    #[deprecated(note = "use `recorder_mut().attempt_on`")]
    pub fn attempt_on(&mut self, hash: KeyHash) {
        self.recorder.attempt_on(hash)
    }

    /// See [`ChangeRecorder::attempted_bytes`].
    #[deprecated(note = "use `recorder().attempted_bytes`")]
    pub fn attempted_bytes(&self) -> usize {
        self.recorder.attempted_bytes()
    }

    /// See [`ChangeRecorder::limit_backlog`].
    #[deprecated(note = "use `recorder_mut().limit_backlog`")]
    pub fn limit_backlog(&mut self, bytes: usize) {
        self.recorder.limit_backlog(bytes)
    }

    /// See [`ChangeRecorder::backlog_within`].
    #[deprecated(note = "use `recorder().backlog_within`")]
    pub fn backlog_within(&self, wanted: usize) -> usize {
        self.recorder.backlog_within(wanted)
    }

    /// See [`ChangeRecorder::backlog_bytes`].
    #[deprecated(note = "use `recorder().backlog_bytes`")]
    pub fn backlog_bytes(&self) -> usize {
        self.recorder.backlog_bytes()
    }

    /// See [`ChangeRecorder::end_backlog`].
    #[deprecated(note = "use `recorder_mut().end_backlog`")]
    pub fn end_backlog(&mut self, unless_read_since: Millis) {
        self.recorder.end_backlog(unless_read_since)
    }

    /// See [`KeyObservers::notes_events`].
    #[deprecated(note = "use `observers().notes_events`")]
    pub fn notes_events(&self) -> bool {
        self.observers.notes_events()
    }

    /// See [`KeyObservers::event_bytes`].
    #[deprecated(note = "use `observers().event_bytes`")]
    pub fn event_bytes(&self) -> usize {
        self.observers.event_bytes()
    }

    /// See [`KeyObservers::event_mark`].
    #[deprecated(note = "use `observers().event_mark`")]
    pub fn event_mark(&self) -> EventMark {
        self.observers.event_mark()
    }

    /// See [`KeyObservers::remove_events_since`].
    #[deprecated(note = "use `observers_mut().remove_events_since`")]
    pub fn remove_events_since(&mut self, mark: EventMark) -> Vec<KeyEvent> {
        self.observers.remove_events_since(mark)
    }

    /// See [`KeyObservers::credit_events`].
    #[deprecated(note = "use `observers_mut().credit_events`")]
    pub fn credit_events(&mut self, mark: EventMark, writer: (u16, u64)) {
        self.observers.credit_events(mark, writer)
    }

    /// See [`KeyObservers::await_key`].
    #[deprecated(note = "use `observers_mut().await_key`")]
    pub fn await_key(&mut self, listener: KeyListener, hash: KeyHash) {
        self.observers.await_key(listener, hash)
    }

    /// See [`KeyObservers::unawait_key`].
    #[deprecated(note = "use `observers_mut().unawait_key`")]
    pub fn unawait_key(&mut self, listener: KeyListener, hash: KeyHash) {
        self.observers.unawait_key(listener, hash)
    }

    /// See [`KeyObservers::has_awaited_changes`].
    #[deprecated(note = "use `observers().has_awaited_changes`")]
    pub fn has_awaited_changes(&self, listener: KeyListener) -> bool {
        self.observers.has_awaited_changes(listener)
    }

    /// See [`KeyObservers::take_awaited_changes`].
    #[deprecated(note = "use `observers_mut().take_awaited_changes`")]
    pub fn take_awaited_changes(&mut self, listener: KeyListener) -> Vec<KeyHash> {
        self.observers.take_awaited_changes(listener)
    }

    /// See [`KeyObservers::has_stamps`].
    #[deprecated(note = "use `observers().has_stamps`")]
    pub fn has_stamps(&self) -> bool {
        self.observers.has_stamps()
    }

    /// See [`KeyObservers::outdate`].
    #[deprecated(note = "use `observers_mut().outdate`")]
    pub fn outdate(&mut self, hash: Option<KeyHash>) {
        self.observers.outdate(hash)
    }

    /// See [`Tiers::most_brought`].
    #[deprecated(note = "use `tiers().most_brought`")]
    pub fn most_brought(&self) -> usize {
        self.tiers.most_brought()
    }

    /// See [`Tiers::set_most_brought`].
    #[deprecated(note = "use `tiers_mut().set_most_brought`")]
    pub fn set_most_brought(&mut self, bytes: usize) {
        self.tiers.set_most_brought(bytes)
    }

    /// See [`Tiers::set_log_behind`].
    #[deprecated(note = "use `tiers_mut().set_log_behind`")]
    pub fn set_log_behind(&mut self, is_behind: bool) {
        self.tiers.set_log_behind(is_behind)
    }

    /// See [`MemoryBudget::set_disk_full`].
    #[deprecated(note = "use `budget_mut().set_disk_full`")]
    pub fn set_disk_full(&mut self, full: bool) {
        self.budget.set_disk_full(full)
    }

    /// See [`MemoryBudget::is_disk_full`].
    #[deprecated(note = "use `budget().is_disk_full`")]
    pub fn is_disk_full(&self) -> bool {
        self.budget.is_disk_full()
    }

    /// See [`MemoryBudget::set_room_for_removals`].
    #[deprecated(note = "use `budget_mut().set_room_for_removals`")]
    pub fn set_room_for_removals(&mut self, bytes: u64) {
        self.budget.set_room_for_removals(bytes)
    }

    /// See [`MemoryBudget::has_room_for_removals`].
    #[deprecated(note = "use `budget().has_room_for_removals`")]
    pub fn has_room_for_removals(&self) -> bool {
        self.budget.has_room_for_removals()
    }

    /// See [`MemoryBudget::admit_deadline`].
    #[deprecated(note = "use `budget_mut().admit_deadline`")]
    pub(crate) fn admit_deadline(&mut self) -> Result<(), StoreError> {
        self.budget.admit_deadline()
    }

    /// See [`MemoryBudget::set_taken`].
    #[deprecated(note = "use `budget_mut().set_taken`")]
    pub fn set_taken(&mut self, bytes: u64) {
        self.budget.set_taken(bytes)
    }

    /// See [`MemoryBudget::taken_bytes`].
    #[deprecated(note = "use `budget().taken_bytes`")]
    pub fn taken_bytes(&self) -> u64 {
        self.budget.taken_bytes()
    }

    /// See [`MemoryBudget::limit_in_force`].
    #[deprecated(note = "use `budget().limit_in_force`")]
    pub fn limit_in_force(&self) -> u64 {
        self.budget.limit_in_force()
    }

    /// See [`MemoryBudget::max_memory`].
    #[deprecated(note = "use `budget().max_memory`")]
    pub fn max_memory(&self) -> u64 {
        self.budget.max_memory()
    }

    /// See [`MemoryBudget::set_longest_write`].
    #[deprecated(note = "use `budget_mut().set_longest_write`")]
    pub fn set_longest_write(&mut self, bytes: usize) {
        self.budget.set_longest_write(bytes)
    }

    /// See [`MemoryBudget::refuse_as`].
    #[deprecated(note = "use `budget_mut().refuse_as`")]
    pub fn refuse_as(&mut self, other: &Store) {
        self.budget.refuse_as(&other.budget)
    }

    /// See [`MemoryBudget::longest_value`].
    #[deprecated(note = "use `budget().longest_value`")]
    pub(crate) fn longest_value(&self) -> usize {
        self.budget.longest_value()
    }

    /// See [`MemoryBudget::check_write`].
    #[deprecated(note = "use `budget_mut().check_write`")]
    pub(crate) fn check_write(&mut self, key: &[u8], value_len: usize) -> Result<(), StoreError> {
        self.budget.check_write(key, value_len)
    }

    /// See [`MemoryBudget::pooled_limit`].
    #[deprecated(note = "use `budget().pooled_limit`")]
    pub fn pooled_limit(&self) -> u64 {
        self.budget.pooled_limit()
    }

    /// See [`MemoryBudget::draw`].
    #[deprecated(note = "use `budget_mut().draw`")]
    pub fn draw(&mut self) -> u64 {
        self.budget.draw()
    }

    /// See [`MemoryBudget::spare_restored`].
    #[deprecated(note = "use `budget_mut().spare_restored`")]
    pub fn spare_restored(&mut self, spares: bool) {
        self.budget.spare_restored(spares)
    }

    /// See [`MemoryBudget::hold_eviction`].
    #[deprecated(note = "use `budget_mut().hold_eviction`")]
    pub fn hold_eviction(&mut self, is_held: bool) {
        self.budget.hold_eviction(is_held)
    }

    /// See [`MemoryBudget::owes_room`].
    #[deprecated(note = "use `budget().owes_room`")]
    pub fn owes_room(&self) -> bool {
        self.budget.owes_room()
    }
}
