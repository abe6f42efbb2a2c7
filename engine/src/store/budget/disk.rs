//! Room on disk. A full disk refuses writes; deletes are accepted as long as the log has room for them.
//!
//! Not here: how much room there is ([`crate::disk`]).

use crate::store::{MemoryBudget, StoreError};

/// Most bytes that the log takes for a removal besides its key, and for an emptied shard.
const LOGGED_REMOVAL: u64 = 26;
const LOGGED_CLEARING: u64 = 4;
/// Removals of single keys leave so much room in the log, for emptying the whole store and for a shutdown.
const FOR_CLEARING: u64 = 256 << 10;

impl MemoryBudget {
    /// Sets whether the disk is full. While it is, writes that need room on it are refused.
    pub fn set_disk_full(&mut self, full: bool) {
        self.disk_full = full;
    }

    /// Whether writes that need room on disk are refused.
    pub fn is_disk_full(&self) -> bool {
        self.disk_full
    }

    /// Sets how many bytes deletes, expiry and eviction may add to the log from now on; at first `u64::MAX`. Beyond
    /// that, deletes are refused, and expired entries stay unseen until there is room.
    pub fn set_room_for_removals(&mut self, bytes: u64) {
        self.removal_room = bytes;
    }

    /// Whether the log on disk has room for removals, at least.
    pub fn has_room_for_removals(&self) -> bool {
        self.removal_room > FOR_CLEARING
    }

    /// The bytes that the log may still take while the disk is full; far more than any disk has otherwise.
    #[inline]
    pub fn room_in_log(&self) -> u64 {
        self.removal_room
    }

    /// Takes so many of them for changes that a primary has made.
    #[inline]
    pub fn take_room_in_log(&mut self, bytes: u64) {
        self.removal_room = self.removal_room.saturating_sub(bytes);
    }

    /// Sets whether expiry and eviction remove nothing by themselves, because replicas could not log that.
    pub fn hold_upkeep(&mut self, holds: bool) {
        self.holds_upkeep = holds;
    }

    /// Whether expiry and eviction may remove entries by themselves.
    pub(in crate::store) fn allows_upkeep(&self) -> bool {
        self.has_room_for_removals() && !self.holds_upkeep
    }

    /// Takes the room in the log for the removal of a key.
    #[inline]
    pub(in crate::store) fn admit_removal(&mut self, key: &[u8]) -> Result<(), StoreError> {
        if !self.has_room_for_removals() {
            return Err(StoreError::DiskFull);
        }
        self.removal_room = self.removal_room.saturating_sub(LOGGED_REMOVAL + key.len() as u64);
        Ok(())
    }

    /// The same for emptying all shards.
    pub(in crate::store) fn admit_clearing(&mut self) -> Result<(), StoreError> {
        let left = self.removal_room.saturating_sub(LOGGED_CLEARING * self.eviction.shards());
        if left < FOR_CLEARING / 2 {
            return Err(StoreError::DiskFull);
        }
        self.removal_room = left;
        Ok(())
    }

    /// Checks whether the expiry of a key or a field may be changed: that needs room on disk.
    pub(crate) fn admit_deadline(&mut self) -> Result<(), StoreError> {
        if self.disk_full { Err(self.refuse_for_disk()) } else { Ok(()) }
    }

    /// Counts a write that is refused for a full disk.
    #[cold]
    pub fn refuse_for_disk(&mut self) -> StoreError {
        self.counts.refused += 1;
        self.counts.refused_by_disk += 1;
        StoreError::DiskFull
    }

    /// Refuses writes as on a full disk, and removals too unless it `may_remove`, until
    /// [`MemoryBudget::end_shortage`]. For a write that the disks of replicas have no room for.
    pub fn begin_shortage(&mut self, may_remove: bool) -> (bool, Option<u64>) {
        (std::mem::replace(&mut self.disk_full, true), (!may_remove).then(|| std::mem::take(&mut self.removal_room)))
    }

    /// Ends that. It gets what the beginning has returned.
    pub fn end_shortage(&mut self, (disk_full, removal_room): (bool, Option<u64>)) {
        (self.disk_full, self.removal_room) = (disk_full, removal_room.unwrap_or(self.removal_room));
    }

    /// Refuses every write and every removal, until [`MemoryBudget::end_dry_run`].
    pub(in crate::store) fn begin_dry_run(&mut self) -> BudgetBeforeDryRun {
        let (disk_full, removal_room) = (self.disk_full, self.removal_room);
        (self.disk_full, self.removal_room) = (true, 0);
        BudgetBeforeDryRun { disk_full, removal_room, refused: [self.counts.refused, self.counts.refused_by_disk] }
    }

    /// Ends that. Its refusals do not count.
    pub(in crate::store) fn end_dry_run(&mut self, before: BudgetBeforeDryRun) {
        (self.disk_full, self.removal_room) = (before.disk_full, before.removal_room);
        [self.counts.refused, self.counts.refused_by_disk] = before.refused;
    }

    /// From now on no write is refused for lack of room, and none evicts.
    pub fn lift_limits(&mut self) -> LiftedLimits {
        let MemoryBudget { disk_full, removal_room, is_unlimited, .. } = *self;
        let before = LiftedLimits { disk_full, removal_room, is_unlimited, was_held: self.is_eviction_held() };
        (self.disk_full, self.removal_room, self.is_unlimited) = (false, u64::MAX, true);
        self.hold_eviction(true);
        before
    }

    /// Ends that. What removals have taken meanwhile is missing from their room.
    pub fn restore_limits(&mut self, before: LiftedLimits) {
        self.removal_room = before.removal_room.saturating_sub(u64::MAX - self.removal_room);
        (self.disk_full, self.is_unlimited) = (before.disk_full, before.is_unlimited);
        self.hold_eviction(before.was_held);
    }

    pub(in crate::store) fn is_unlimited(&self) -> bool {
        self.is_unlimited
    }
}

/// What [`MemoryBudget::restore_limits`] puts back.
#[derive(Clone, Copy, Debug)]
pub struct LiftedLimits {
    disk_full: bool,
    removal_room: u64,
    is_unlimited: bool,
    was_held: bool,
}

/// What a dry run changes of a budget.
#[derive(Clone, Copy, Debug)]
pub(in crate::store) struct BudgetBeforeDryRun {
    disk_full: bool,
    removal_room: u64,
    refused: [u64; 2],
}
