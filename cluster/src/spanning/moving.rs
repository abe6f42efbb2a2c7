//! Changes of the [layout]. Each is one transaction, so it may stop anywhere.
//!
//! | change | locks | writes |
//! |---|---|---|
//! | an edit of the rules | the copy of shard 0 | that copy |
//! | a step of a move | that copy; the shard of the position, whole; the new names | some keys under their new names, and both copies |
//! | a rest | all shards, whole | all copies but that of its anchor |
//!
//! A step raises the floor of its shard even if it finds no key: a request for an absent key must not create it under
//! its old name. A rest waits for the last locks of all steps. So no key is on its way in an even epoch.
//!
//! A step takes three round trips, and most shards have no key to move. So it may lock the next few shards, too, and
//! goes on to each as long as it has found no key.
//!
//! Nodes adopt a copy as soon as they see it. So the anchor of a change writes none: its record could still be undone.
//! The host must name each try by [`TxnTry::CHANGES_LAYOUT`], so that disks have each step before the next one begins.
//!
//! Not here: what a request does about a floor (the driver), and when rules change ([`crate::learning`]).

use std::collections::BTreeMap;
use std::ops::Range;

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::record::MAX_KEY_LEN;
use gridkv_engine::store::{MovingKeys, RemoteEntry};
use gridkv_engine::together::layout::{self, GroupLayout, LAYOUT_SHARD};

use super::coordinator::{TxnWork, WantedLocks, WorkVerdict};
use super::step::{LockScope, ShardShare, TxnTry};
use crate::planted::{Bug, Planted};

/// No move is asked to rest for longer.
pub const LONGEST_REST: Millis = 61_000;
/// No mover pauses for longer after a failure.
const LONGEST_PAUSE: Millis = 5000;
/// Most shards of one step.
const WIDEST_STEP: u16 = 8;

/// What a change of the layout needs of its node. Errors are texts for an operator.
pub trait LayoutHost {
    /// The newest layout that the node knows.
    fn known(&self) -> GroupLayout;

    /// How often the map has counted a loss in shard 0.
    fn losses(&self) -> u32;

    /// How the node's keys map to shards.
    fn keyspace(&self) -> Keyspace;

    /// The participant that has a hash.
    fn place(&self, hash: KeyHash) -> ShardId;

    /// The [check](LockScope::check) for keys that will arrive.
    fn room_check(&self) -> Vec<u8>;

    /// Why there is no room for them, by the reply to that check.
    fn lack_of_room(&self, reply: &[u8]) -> Option<String>;

    /// Reads the locked copy of shard 0. The node knows it from then on.
    fn read(&mut self) -> impl Future<Output = Result<(), String>>;

    /// Has the locked shard of a layout's position lend its next keys.
    fn lend_moving(&mut self, layout: &GroupLayout) -> impl Future<Output = Result<MovingKeys, String>>;

    /// The share by which a participant takes changes over. They belong to the commit of this layout.
    fn share(
        &mut self,
        place: ShardId,
        changes: Vec<RemoteEntry>,
        layout: &GroupLayout,
    ) -> impl Future<Output = Result<ShardShare<'static>, String>>;
}

/// An edit of the rules or their notes.
pub type LayoutEdit<'a> = dyn FnMut(&mut GroupLayout) -> Result<(), String> + 'a;

pub enum LayoutChange<'a> {
    /// It may run several times.
    Edit(&'a mut LayoutEdit<'a>),
    /// With the time in unix milliseconds, and the most shards that it passes. It does nothing if no move is due then.
    Step(Millis, u16),
    /// With an edit.
    Rest(&'a mut LayoutEdit<'a>),
}

/// The work of one change.
pub struct LayoutWork<'a, H> {
    /// Its node.
    pub host: H,
    change: LayoutChange<'a>,
    planted: Planted,
    /// The layout that it commits. `None` if it has found nothing to do.
    pub written: Option<GroupLayout>,
    /// Why it has ended without a commit.
    pub failure: Option<String>,
    /// The shards that a step has locked, and the keys that it has found in the last one that it has reached.
    sources: Range<u16>,
    anchor: ShardId,
    moving: Option<(GroupLayout, MovingKeys)>,
}

/// The shard where the next step of a layout's move begins.
pub fn source_of(layout: &GroupLayout) -> ShardId {
    layout.keyspace.shard(layout.moves.last().map_or(KeyHash::MIN, |step| step.position))
}

/// The version that follows the newest one that a node knows. Shard 0 may have lost a newer one, which other nodes
/// still use. So each of its losses begins a range of its own.
fn next_version(known: u64, losses: u32) -> u64 {
    // Odd and even ones alternate, because they choose the anchor of a rest.
    known.max((u64::from(losses) << 32) + known % 2) + 1
}

/// The most shards for the step after one that was allowed so many, and has changed a layout like this.
pub fn next_width(width: u16, before: &GroupLayout, after: &GroupLayout) -> u16 {
    let passed = source_of(after).0.saturating_sub(source_of(before).0);
    WIDEST_STEP.min(if passed >= width && after.moved_keys == before.moved_keys { 2 * width } else { passed.max(1) })
}

/// Whether no key may move at this time. A rest that ends too late was asked for by a wrong clock, and does not count.
pub fn is_resting(layout: &GroupLayout, now: Millis, planted: Planted) -> bool {
    now < layout.rests_until && (layout.rests_until - now <= LONGEST_REST || planted.has(Bug::RestTrustsClock))
}

/// For how long a mover pauses after a change that has failed, and has taken so long.
///
/// The releases of that change are still on their way. On a slow link the locks of the next one would wait behind them,
/// time out, and leave as many releases again. Meanwhile no client would get the shards.
pub fn pause_after_failure(took_ms: Millis) -> Millis {
    LONGEST_PAUSE.min(3 * took_ms)
}

/// Whether a shard with this floor must refuse a plain request whose keys were named by a layout of this version.
#[inline]
pub fn is_below_floor(version: u64, floor: u64, planted: Planted) -> bool {
    version < floor && !planted.has(Bug::RequestIgnoresFloor)
}

/// Whether a walk over all shards has missed no key. Its node knew `epoch` before it, and has read `present` after it.
pub fn is_whole_walk(epoch: u64, present: &GroupLayout, planted: Planted) -> bool {
    present.epoch == epoch && !present.is_moving() || planted.has(Bug::WalkIgnoresEpoch)
}

impl<'a, H: LayoutHost> LayoutWork<'a, H> {
    /// The work of a change.
    pub fn new(host: H, change: LayoutChange<'a>, planted: Planted) -> LayoutWork<'a, H> {
        let (sources, anchor) = (0..0, LAYOUT_SHARD);
        LayoutWork { host, change, planted, written: None, failure: None, sources, anchor, moving: None }
    }

    fn place_of(&self, shard: ShardId) -> ShardId {
        self.host.place(self.host.keyspace().first_hash(shard))
    }

    fn all_shards(&self) -> impl Iterator<Item = ShardId> + use<H> {
        (0..self.host.keyspace().shards.get()).map(ShardId)
    }

    async fn go_on(&mut self, granted: Vec<(ShardId, Vec<u8>)>) -> Result<WorkVerdict, String> {
        if let Some((layout, moving)) = self.moving.take() {
            granted.iter().find_map(|(_, reply)| self.host.lack_of_room(reply)).map_or(Ok(()), Err)?;
            return self.step(layout, moving).await;
        }
        self.host.read().await?;
        let (before, anchor) = (self.host.known(), self.anchor);
        let all = self.all_shards().filter(|shard| *shard != anchor);
        let mut layout = before.clone();
        let copies: Vec<ShardId> = match &mut self.change {
            LayoutChange::Edit(edit) => edit(&mut layout).map(|()| vec![LAYOUT_SHARD])?,
            LayoutChange::Rest(edit) => edit(&mut layout).map(|()| layout.rest()).map(|()| all.collect())?,
            LayoutChange::Step(now, _) if layout.moves.is_empty() || is_resting(&layout, *now, self.planted) => {
                Vec::new()
            }
            LayoutChange::Step(..) if source_of(&layout).0 != self.sources.start => return Ok(WorkVerdict::Again),
            LayoutChange::Step(..) => return self.lock_targets(layout).await,
        };
        if copies.len() <= 1 && layout == before {
            return Ok(WorkVerdict::Over);
        }
        layout.version = next_version(before.version, self.host.losses());
        let changes = copies.into_iter().map(|shard| RemoteEntry::of_layout(shard, &layout, false)).collect();
        self.commit(layout, changes).await
    }

    async fn lock_targets(&mut self, mut layout: GroupLayout) -> Result<WorkVerdict, String> {
        let (mut moving, mut wanted) = (self.host.lend_moving(&layout).await?, WantedLocks::new());
        while moving.entries.is_empty()
            && let Some(next) = moving.next
            && (source_of(&layout).0 + 1..self.sources.end).contains(&layout.keyspace.shard(next).0)
        {
            layout.advance(0, Some(next));
            moving = self.host.lend_moving(&layout).await?;
        }
        for target in moving.entries.iter().filter_map(|entry| layout.target_of(&entry.key)) {
            if target.len() > MAX_KEY_LEN {
                let (database, key) = Database::of(&target);
                let (database, start) = (database.index(), key[..32].escape_ascii());
                return Err(format!("a key is too long for a group: delete '{start}...' in database {database}"));
            }
            let new = || LockScope { check: self.host.room_check().into(), ..LockScope::default() };
            wanted
                .entry(self.host.place(self.host.keyspace().locate(&target)))
                .or_insert_with(new)
                .keys
                .push(target.into());
        }
        if wanted.is_empty() {
            return self.step(layout, moving).await;
        }
        self.moving = Some((layout, moving));
        Ok(WorkVerdict::More(wanted))
    }

    async fn step(
        &mut self,
        before: GroupLayout,
        MovingKeys { entries, next }: MovingKeys,
    ) -> Result<WorkVerdict, String> {
        let mut layout = GroupLayout { version: next_version(before.version, self.host.losses()), ..before.clone() };
        layout.advance(entries.len(), next);
        let has_floor = !(entries.is_empty() && self.planted.has(Bug::NoFloorWithoutKeys));
        // The copy comes first, so that a reader of the change feed never sees the removals.
        let passed = (self.sources.start..=source_of(&before).0).map(ShardId);
        let mut changes = Vec::from_iter(passed.map(|shard| RemoteEntry::of_layout(shard, &layout, has_floor)));
        changes.extend(
            (self.sources.start != LAYOUT_SHARD.0).then(|| RemoteEntry::of_layout(LAYOUT_SHARD, &layout, false)),
        );
        for (target, entry) in entries.into_iter().filter_map(|entry| Some((before.target_of(&entry.key)?, entry))) {
            let [removal, arrival] = entry.renamed(target);
            changes.extend((!self.planted.has(Bug::SourceKeepsKeys)).then_some(removal));
            changes.push(arrival);
        }
        self.commit(layout, changes).await
    }

    async fn commit(&mut self, layout: GroupLayout, changes: Vec<RemoteEntry>) -> Result<WorkVerdict, String> {
        let (mut by_place, mut shares) = (BTreeMap::<ShardId, Vec<RemoteEntry>>::new(), BTreeMap::new());
        for change in changes {
            by_place.entry(self.host.place(self.host.keyspace().locate(&change.key))).or_default().push(change);
        }
        for (place, changes) in by_place {
            shares.insert(place, self.host.share(place, changes, &layout).await?);
        }
        self.written = Some(layout);
        Ok(WorkVerdict::Ready { scope: LockScope::default(), shares })
    }
}

impl<H: LayoutHost> TxnWork for LayoutWork<'_, H> {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        let (first, shards) = (source_of(&self.host.known()).0, self.host.keyspace().shards.get());
        let width = if let LayoutChange::Step(_, width) = self.change { width } else { 0 };
        (self.written, self.moving, self.sources) = (None, None, first..shards.min(first + width));
        let sources = Vec::from_iter(self.sources.clone().map(ShardId));
        let mut wanted = WantedLocks::new();
        wanted.entry(self.place_of(LAYOUT_SHARD)).or_default().keys.push(layout::key_of(LAYOUT_SHARD).into());
        let other_than = |shard: ShardId| ShardId(if shard.0 == 1 { 2 } else { 1 });
        let whole;
        (self.anchor, whole) = match self.change {
            LayoutChange::Edit(_) => (other_than(LAYOUT_SHARD), Vec::new()),
            // Two rests in a row reach all shards.
            LayoutChange::Rest(_) => {
                (other_than(ShardId(self.host.known().version as u16 % 2)), self.all_shards().collect())
            }
            LayoutChange::Step(..) if self.planted.has(Bug::AnchorWritesLayout) => (LAYOUT_SHARD, sources),
            LayoutChange::Step(..) => (ShardId(if self.sources.contains(&1) { self.sources.end } else { 1 }), sources),
        };
        whole.into_iter().for_each(|shard| wanted.entry(self.place_of(shard)).or_default().is_whole = true);
        (self.place_of(self.anchor), wanted)
    }

    async fn run(&mut self, _: &TxnTry, granted: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        self.go_on(granted).await.unwrap_or_else(|why| {
            self.failure = Some(why);
            WorkVerdict::Over
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_after_a_loss_is_above_all_before_it_even_if_its_node_knows_none() {
        assert_eq!(next_version(7, 0), 8);
        let (first, second) = (next_version(0, 1), next_version(0, 2));
        assert!(first > u32::MAX.into() && next_version(first, 1) == first + 1 && second > first + 1_000_000_000);
    }
}
