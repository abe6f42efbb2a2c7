//! The full sync of a replica that is new, behind the backlog, or different.
//!
//! It follows the log all the time, and meanwhile pulls the shard's entries in the order of their hashes:
//!
//! ```text
//!   first hash ──────────────── cursor ──── asked range ──── last hash
//!    right at `applied`:           anything: changes of these keys are left out, for a page will have them
//!    records are applied
//! ```
//!
//! A question lists the versions that the replica has in a range, so only entries that differ travel. A page shows the
//! committed state at one index, and is installed when exactly the records up to it are applied.
//!
//! On a full disk the sync has a **gap**: it leaves out all that adds data. Records then only remove keys, wherever the
//! cursor is, and the remaining pages only remove what the primary does not have. The sync begins again when there is
//! room, or when the shard is emptied.
//!
//! Not here: when it begins (`replica`, `copy`), collections longer than a page (`transfer`), and how a store makes
//! a page.

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::hlc::Version;
use gridkv_engine::journal::{Changes, JournalChange};
use gridkv_engine::store::{CommittedPage, HashRange, PageObstacle, Store, StoreError};

use super::api::LogLimits;
use super::cold;
use super::context::{LONGEST_WAIT_MS, RETRY_MS, ShardContext};
use super::disk_room::{FOR_NOTES, FOR_REMOVALS};
use super::distance::TRIPS_FOR_PAGE;
use super::links::LinkIndex;
use super::transfer::{IncomingTransfer, OutgoingTransfer, TransferState};
use super::wire::{LogSection, pack_version};
use crate::ids::LogPosition;
use crate::planted::{Bug, Planted};

/// A new copy is filled up to this part above the limit, as a divisor.
const FILL_HEADROOM: u64 = 16;
/// Most times that a core has more syncs running because its primaries are far away.
pub(super) const MOST_MORE_SYNCS: usize = 8;
/// About what the log on disk takes for the removal of a key.
const REMOVAL_BYTES: usize = 128;

/// Whether a new copy must wait with its next page: this core is above its limit by more than replicas differ.
pub(super) fn is_too_full_to_fill(store: &Store, planted: Planted) -> bool {
    let used = store.needed_bytes() + if planted.has(Bug::RefillGrows) { store.needed_bytes() / 7 } else { 0 };
    store.own_limit().is_some_and(|limit| used > limit.saturating_add(limit / FILL_HEADROOM))
}

/// A page that has come.
#[derive(Clone, Debug)]
pub(super) struct SyncPage {
    pub(super) commit: u64,
    pub(super) next: Option<KeyHash>,
    pub(super) has_pieces: bool,
    pub(super) kept: Vec<u8>,
    pub(super) changes: Vec<u8>,
}

/// The question that is under way.
#[derive(Clone, Debug)]
struct PageQuestion {
    /// The round in which it was sent.
    number: u64,
    until: Option<KeyHash>,
    versions: Vec<(KeyHash, Version)>,
    expires_at: Millis,
    page: Option<SyncPage>,
}

#[derive(Clone, Copy, Debug)]
struct SyncGap {
    /// The bytes that had no room.
    bytes: usize,
    /// The store has no key that the primary has removed, so no page is needed.
    is_pruned: bool,
}

#[derive(Clone, Debug)]
pub(super) struct FullSync {
    pub(super) cursor: KeyHash,
    /// The highest position that this replica has confirmed. A promotion needs a whole replica that is as far.
    pub(super) claim: LogPosition,
    /// It began because the replica differed from its primary.
    pub(super) differed: bool,
    /// It was the digest that differed, so the primary may be the one that is wrong.
    pub(super) disputes: bool,
    question: Option<PageQuestion>,
    wait_ms: Millis,
    gap: Option<SyncGap>,
    /// The long collections at the cursor. There is no question meanwhile.
    pub(super) transfer: Option<IncomingTransfer>,
}

impl FullSync {
    pub(super) fn new(store: &Store, shard: ShardId, claim: LogPosition, differed: bool) -> Box<FullSync> {
        let cursor = store.keyspace().first_hash(shard);
        let wait_ms = 2 * RETRY_MS;
        Box::new(FullSync {
            cursor,
            claim,
            differed,
            disputes: false,
            question: None,
            wait_ms,
            gap: None,
            transfer: None,
        })
    }

    pub(super) fn has_gap(&self) -> bool {
        self.gap.is_some()
    }

    /// So many bytes have no room on the disk. `is_pruned` if the copy has missed no removal so far.
    pub(super) fn begin_gap(&mut self, cx: &mut ShardContext<'_>, bytes: usize, is_pruned: bool) {
        self.abandon_page(cx);
        self.gap = Some(SyncGap { bytes, is_pruned });
    }

    /// Begins a gap if the pieces of a collection have no room, and ends one if there is twice the room that is kept.
    pub(super) fn follow_room(&mut self, cx: &mut ShardContext<'_>) {
        match (self.gap, self.transfer.as_ref().map(IncomingTransfer::waiting_bytes)) {
            (Some(gap), _) if cx.has_room_in_log(gap.bytes, 2 * FOR_REMOVALS) => self.begin_again(cx),
            (None, Some(bytes)) if !cx.has_room_in_log(bytes, FOR_REMOVALS) => self.begin_gap(cx, bytes, false),
            _ => {}
        }
    }

    fn begin_again(&mut self, cx: &ShardContext<'_>) {
        *self = FullSync { disputes: self.disputes, ..*FullSync::new(cx.store, cx.shard, self.claim, self.differed) };
    }

    /// Whether a page is expected. No record may be applied meanwhile: the page could be older.
    pub(super) fn is_asking(&self) -> bool {
        self.question.is_some()
    }

    /// Whether it counts among the syncs of its core that run.
    pub(super) fn is_running(&self) -> bool {
        self.is_asking() || self.transfer.as_ref().is_some_and(IncomingTransfer::is_asking)
    }

    /// Gives up the page that is under way. Call it before the sync is dropped, and when the primary has changed.
    pub(super) fn abandon_page(&mut self, cx: &mut ShardContext<'_>) {
        self.question = None;
        if self.transfer.take().is_some() {
            // Only the backends in memory have parts, and they do not fail.
            let _ = cx.store.journaled(|store| store.drop_parts(cx.shard, self.cursor));
        }
    }

    /// Applies the changes of a record, as far as the sync has come.
    pub(super) fn replay(&mut self, cx: &mut ShardContext<'_>, changes: &[u8]) -> Result<(), StoreError> {
        if self.has_gap() {
            return self.replay_removals(cx, changes);
        }
        cx.store.journaled(|store| store.replay(cx.shard, changes, Some(self.cursor)))?;
        // A store that is ahead of its log may have listed versions which the page keeps, and which are gone now.
        let is_cleared = matches!(Changes::new(changes).next(), Some(Ok(JournalChange::Clear { .. })));
        self.question.take_if(|_| is_cleared);
        if self.transfer.as_mut().is_some_and(|transfer| !transfer.defer(cx, self.cursor, changes)) {
            self.abandon_page(cx);
        }
        Ok(())
    }

    #[cold]
    fn replay_removals(&mut self, cx: &mut ShardContext<'_>, changes: &[u8]) -> Result<(), StoreError> {
        let mut is_emptied = false;
        for change in Changes::new(changes).flatten() {
            match change {
                JournalChange::Remove { key } => {
                    let hash = Some(cx.store.locate(key)).filter(|&hash| cx.view.shard(hash) == cx.shard);
                    let is_here = hash.is_some_and(|hash| cx.store.describe(hash, key, 0).is_some());
                    if is_here && make_room_to_remove(cx, REMOVAL_BYTES + key.len())? {
                        replay_change(cx, change)?;
                    }
                }
                JournalChange::Clear { .. } => is_emptied = replay_change(cx, change).map(|()| true)?,
                _ => {}
            }
        }
        if is_emptied {
            self.begin_again(cx);
        }
        Ok(())
    }

    /// Does a step of the transfer, if there is one. Returns whether that has ended the sync.
    pub(super) fn step_transfer(&mut self, cx: &mut ShardContext<'_>) -> Result<bool, StoreError> {
        match self.transfer.as_mut().map(|transfer| transfer.step(cx)).transpose()? {
            None | Some(TransferState::Running) => {}
            Some(TransferState::Lost) => self.abandon_page(cx),
            Some(TransferState::Done) => {
                let next = self.cursor.next().filter(|next| cx.view.shard(*next) == cx.shard);
                (self.cursor, self.transfer) = (next.unwrap_or(self.cursor), None);
                cx.core.stats.synced_entries += 1;
                return Ok(next.is_none());
            }
        }
        Ok(false)
    }

    /// Gives up a question that has taken too long.
    pub(super) fn expire(&mut self, now: Millis) {
        if self.question.take_if(|question| question.expires_at <= now).is_some() {
            self.wait_ms = LONGEST_WAIT_MS.min(2 * self.wait_ms);
        }
    }

    /// Asks for the page at the cursor, or for its next piece.
    pub(super) fn ask(&mut self, cx: &mut ShardContext<'_>, primary: LinkIndex) {
        if let Some(transfer) = &mut self.transfer {
            return transfer.ask(cx, primary);
        }
        if self.gap.is_some_and(|gap| gap.is_pruned) {
            return;
        }
        let (mut versions, mut packed) = (Vec::new(), Vec::new());
        let mut look = |hash, version| versions.push((hash, version));
        let until = cx.store.entries_mut().versions(cx.shard, self.cursor, cx.core.limits.page_entries, &mut look);
        versions.sort_unstable();
        versions.iter().for_each(|&(hash, version)| pack_version(&mut packed, hash, version));
        let (number, disputes, only_kept) = (cx.core.links.round(), self.disputes, self.has_gap());
        let from = self.cursor;
        cx.send(primary, &LogSection::PageWanted { number, disputes, only_kept, from, until, versions: &packed });
        let expires_at = cx.now.mono + self.wait_ms + TRIPS_FOR_PAGE * cx.core.links[primary].distance.ms();
        self.question = Some(PageQuestion { number, until, versions, expires_at, page: None });
    }

    /// Keeps the answer to the question with that number, if it is within the range that was asked for.
    pub(super) fn on_page(&mut self, number: u64, page: SyncPage) {
        let Some(question) = self.question.as_mut().filter(|question| question.number == number) else { return };
        let is_within = match (page.next, question.until) {
            (Some(last), until) if page.has_pieces => last >= self.cursor && until.is_none_or(|until| last < until),
            (Some(next), until) => next > self.cursor && until.is_none_or(|until| next <= until),
            (None, until) => until.is_none(),
        };
        if is_within {
            question.page = Some(page);
        }
    }

    /// The index up to which records must be applied for the page that has come.
    pub(super) fn page_commit(&self) -> Option<u64> {
        Some(self.question.as_ref()?.page.as_ref()?.commit)
    }

    /// Installs the page that has come. Returns whether it was the last.
    pub(super) fn install(&mut self, cx: &mut ShardContext<'_>) -> Result<bool, StoreError> {
        let Some(PageQuestion { number, versions, page: Some(page), .. }) = self.question.take() else {
            return Ok(false);
        };
        let end = if page.has_pieces { page.next.and_then(KeyHash::next) } else { page.next };
        for (at, (hash, version)) in versions.into_iter().enumerate() {
            let is_kept = page.kept.get(at / 8).is_some_and(|bits| bits >> (at % 8) & 1 != 0);
            if !is_kept && end.is_none_or(|end| hash < end) {
                if !make_room_to_remove(cx, REMOVAL_BYTES)? {
                    self.begin_gap(cx, 0, true);
                    return Ok(false);
                }
                cx.store.journaled(|store| store.drop_version(cx.shard, hash, version))?;
            }
        }
        let bytes = page.changes.len();
        if !self.has_gap() && (bytes > 0 || page.has_pieces) && !cx.has_room_in_log(bytes, FOR_REMOVALS) {
            self.begin_gap(cx, bytes, false);
        }
        if let Some(gap) = &mut self.gap {
            let next = end.filter(|&next| cx.view.shard(next) == cx.shard);
            (self.cursor, self.wait_ms, gap.is_pruned) = (next.unwrap_or(self.cursor), 2 * RETRY_MS, next.is_none());
            return Ok(false);
        }
        cx.take_room_in_log(bytes);
        let entries = cx.store.journaled(|store| store.replay(cx.shard, &page.changes, end))?;
        cx.core.stats.synced_entries += entries as u64;
        cx.core.stats.synced_bytes += page.changes.len() as u64;
        (self.cursor, self.wait_ms) = (page.next.unwrap_or(self.cursor), 2 * RETRY_MS);
        self.transfer = page.has_pieces.then(|| IncomingTransfer::new([number, page.commit]));
        Ok(page.next.is_none())
    }
}

fn replay_change(cx: &mut ShardContext<'_>, change: JournalChange<'_>) -> Result<(), StoreError> {
    let mut bytes = Vec::new();
    change.write(&mut bytes);
    cx.store.journaled(|store| store.replay(cx.shard, &bytes, None)).map(drop)
}

/// Takes the room in the log for a removal. Without it the whole copy goes, which takes a few bytes and lets a snapshot
/// free the disk; it returns false then.
fn make_room_to_remove(cx: &mut ShardContext<'_>, bytes: usize) -> Result<bool, StoreError> {
    if !cx.has_room_in_log(bytes, FOR_NOTES) {
        return replay_change(cx, JournalChange::Clear { shard: cx.shard }).map(|()| false);
    }
    cx.take_room_in_log(bytes);
    Ok(true)
}

/// A replica's question, at the primary.
#[derive(Clone, Debug)]
pub(super) struct WantedPage {
    pub(super) number: u64,
    pub(super) disputes: bool,
    pub(super) only_kept: bool,
    pub(super) range: HashRange,
    pub(super) versions: Vec<(KeyHash, Version)>,
}

impl WantedPage {
    /// Sends the page, which shows the state at `commit`. Returns false if it must wait for values on disk.
    pub(super) fn answer(
        &self,
        cx: &mut ShardContext<'_>,
        to: LinkIndex,
        commit: u64,
        transfer: &mut OutgoingTransfer,
    ) -> bool {
        if transfer.is_as_new_as(self.number) {
            return true;
        }
        transfer.end(cx.store);
        let Some(ticket) = cx.core.cold.ticket_for((cx.shard, None)) else { return false };
        let mut kept = vec![0u8; self.versions.len().div_ceil(8)];
        let mut has = |hash, version| {
            self.versions.binary_search(&(hash, version)).map(|at| kept[at / 8] |= 1 << (at % 8)).is_ok()
                || self.only_kept
        };
        let LogLimits { page_bytes, page_entries, .. } = cx.core.limits;
        let bytes = cx.core.links.stretched(to, page_bytes);
        let size = (bytes, page_entries * bytes.div_ceil(page_bytes), ticket);
        let mut missing = 0;
        match cx.store.committed_page(cx.shard, self.range, size, &mut has) {
            Ok(CommittedPage { changes, next, pending, .. }) => {
                let (number, has_pieces) = (self.number, !pending.is_empty());
                cx.send(to, &LogSection::Page { number, commit, next, has_pieces, kept: &kept, changes: &changes });
                if has_pieces {
                    transfer.begin(cx.now.mono, [number, commit], pending);
                }
            }
            Err(PageObstacle::Awaited(values)) => missing = values,
            // If nobody can replace it, the replica asks in vain until the key is written again.
            Err(PageObstacle::Damaged(key)) => _ = cold::repairs(cx, &key),
            Err(_) => {}
        }
        if cx.store.entries().is_tiered() {
            cx.core.cold.expect((cx.shard, None), ticket, missing);
        }
        missing == 0
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;

    use crate::ids::NodeNo;
    use crate::log::testing::TrioWorld;
    use crate::map::{Map, Replica};

    /// Over a long link all shards are asked for at once, and each fits into one page.
    #[test]
    fn a_far_node_is_not_filled_far_beyond_its_limit() {
        const LIMIT: u64 = 1 << 20;
        let mut world = TrioWorld::new([0, 0, LIMIT], EvictionPolicy::NoEviction);
        let mut map = Map::clone(&world.nodes[0].0.view().map);
        let mut place = |world: &mut TrioWorld, nodes: u16| {
            map.epoch += 1;
            for placement in map.placements.iter_mut().filter(|it| it.primary != NodeNo(3)) {
                placement.replicas = (1..=nodes).map(|no| Replica { node: NodeNo(no), filling: no == 3 }).collect();
            }
            world.adopt(map.clone());
        };
        place(&mut world, 2);
        world.delays = [10; 3];
        for _ in 0..50 {
            world.run(1, 80);
            world.run(200, 0);
        }
        assert!(world.nodes[2].0.stretch() > 8 && world.nodes[2].1.needed_bytes() < LIMIT);
        place(&mut world, 3);
        world.run(2000, 0);
        let used = world.nodes[2].1.needed_bytes();
        assert!(used < LIMIT + LIMIT / 4 && world.nodes[2].0.stats().times_full > 0, "{used} bytes");
    }
}
