//! The tasks that change the rules of a world with lists, move its keys, and walk over them. Each is a future that runs
//! the product's [`LayoutWork`] as a node does.
//!
//! Not here: when they begin (`world/log/moves.rs`).

use gridkv_cluster::log::RequestKind;
use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{
    StepError, TxnCoordinator, TxnEnd, TxnHost, TxnWork, WantedLocks, WorkVerdict, scope_of,
};
use gridkv_cluster::spanning::moving::{
    LayoutChange, LayoutHost, LayoutWork, is_resting, is_whole_walk, next_width, pause_after_failure, source_of,
};
use gridkv_cluster::spanning::step::{LockScope, ShardShare, TxnTry};
use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::store::{MovingKeys, RemoteEntry};
use gridkv_engine::together::TogetherRules;
use gridkv_engine::together::layout::{GroupLayout, LAYOUT_SHARD, RuleSet};

use super::layouts::{EMPTY_SHARD, LayoutRequest, swept};
use super::transactions::{RequestForm, TaskHost};

/// For how long a walk has the keys stay where they are.
const WALK_PAUSE: Millis = 40;

/// What a node does besides the transactions of its clients.
#[derive(Clone, Debug)]
pub enum LayoutErrand {
    /// Steps until the keys follow the rules, while the node is the primary of shard 0.
    Move,
    /// Changes the rules to these.
    Edit(RuleSet),
    /// A rest without a cause, as that of a repair.
    Rest,
    /// Reads these shards and then the others, which are all together. It may first pause a move, by a clock that
    /// is so far ahead.
    Walk([Vec<ShardId>; 2], Option<Millis>),
    /// Empties the shards that have no key. The first is its anchor; the second, of plain requests, is left out.
    Flush(ShardId, ShardId),
}

impl LayoutErrand {
    /// Runs it to its end, or to its first failure.
    pub async fn run(self, host: TaskHost, timeout_ms: Millis, planted: Planted) -> Result<(), StepError> {
        let node = ErrandRunner { host, timeout_ms, planted };
        match self {
            LayoutErrand::Move => node.move_keys().await,
            LayoutErrand::Edit(rules) => {
                node.change(LayoutChange::Edit(&mut |layout| Ok(layout.change_to(rules.clone())?))).await
            }
            LayoutErrand::Rest => node.change(LayoutChange::Rest(&mut |_| Ok(()))).await,
            LayoutErrand::Walk(parts, pause) => node.walk(parts, pause).await,
            LayoutErrand::Flush(anchor, spared) => {
                let shards = node.host.keyspace().shards.get();
                node.transact(TxnTry::ANY_LAYOUT, &mut EmptyShards { anchor, spared, shards }).await;
                Ok(())
            }
        }
    }
}

/// Whether the primary of shard 0 must begin a [`LayoutErrand::Move`].
pub fn is_move_due(layout: &GroupLayout, wall: Millis, planted: Planted) -> bool {
    layout.is_changing() && (layout.is_moving() || !is_resting(layout, wall, planted))
}

struct ErrandRunner {
    host: TaskHost,
    timeout_ms: Millis,
    planted: Planted,
}

impl ErrandRunner {
    fn wall(&self) -> Millis {
        self.host.post.borrow().wall_us / 1000
    }

    async fn transact(&self, layout: u64, work: &mut impl TxnWork) -> TxnEnd {
        TxnCoordinator::new(TaskHost { layout, ..self.host.clone() }, 2 * self.timeout_ms, self.planted).run(work).await
    }

    async fn change(&self, change: LayoutChange<'_>) -> Result<(), StepError> {
        let is_step = matches!(change, LayoutChange::Step(..));
        let mut work = LayoutWork::new(self.host.clone(), change, self.planted);
        match (self.transact(TxnTry::CHANGES_LAYOUT, &mut work).await, work.written) {
            (TxnEnd::Committed(_), Some(layout)) => {
                let known = &mut *self.host.layouts.borrow_mut();
                if let Some(before) = known.by_version.get(&(layout.version - 1)).and_then(TogetherRules::layout) {
                    known.counts[0] += layout.moved_keys.saturating_sub(before.moved_keys);
                    known.counts[1] += u64::from(is_step && layout.moves.is_empty());
                }
                known.adopt(self.host.node, layout);
                Ok(())
            }
            (TxnEnd::Over, _) if work.failure.is_none() => Ok(()),
            _ => Err(StepError::Unknown),
        }
    }

    async fn change_or_pause(&self, change: LayoutChange<'_>) -> Result<(), StepError> {
        let began = self.host.now();
        let result = self.change(change).await;
        if result.is_err() {
            let until = self.host.now() + pause_after_failure(self.host.now() - began);
            while self.host.now() < until {
                self.host.clone().pause(1000 * (until - self.host.now())).await;
            }
        }
        result
    }

    async fn move_keys(&self) -> Result<(), StepError> {
        let is_primary = || {
            self.host.post.borrow().view.as_ref().is_some_and(|(map, me)| map.placement(LAYOUT_SHARD).primary == *me)
        };
        let mut width = 1;
        loop {
            let layout = self.host.known();
            if !is_primary() || !is_move_due(&layout, self.wall(), self.planted) {
                return Ok(());
            } else if layout.moves.is_empty() || is_resting(&layout, self.wall(), self.planted) {
                return self.change_or_pause(LayoutChange::Rest(&mut |_| Ok(()))).await;
            }
            self.change_or_pause(LayoutChange::Step(self.wall(), width)).await?;
            width = next_width(width, &layout, &self.host.known());
        }
    }

    async fn walk(&self, parts: [Vec<ShardId>; 2], pause: Option<Millis>) -> Result<(), StepError> {
        if let Some(ahead) = pause.filter(|_| self.host.known().is_changing()) {
            let pause = &mut |layout: &mut GroupLayout| {
                layout.rests_until = self.wall() + ahead + WALK_PAUSE;
                Ok(())
            };
            self.change(LayoutChange::Rest(pause)).await?;
        }
        let (epoch, mut found) = (self.host.known().epoch, Vec::new());
        let existing = self.host.cells.borrow().existing.clone();
        for shards in parts {
            let requests = shards.into_iter().map(|shard| (shard, LayoutRequest::Walk.to_bytes())).collect();
            for reply in self.host.request(RequestForm::Plain(RequestKind::Read, Level::All), requests).await {
                found.extend(reply?.into_iter().map(usize::from));
            }
            self.host.clone().pause(1000 * WALK_PAUSE / 4).await;
        }
        self.host.read_copy(LAYOUT_SHARD, Level::All, LayoutRequest::FinalCopy).await?;
        if is_whole_walk(epoch, &self.host.known(), self.planted) {
            let known = &mut *self.host.layouts.borrow_mut();
            known.counts[2] += 1;
            let times = |list: &usize| found.iter().filter(|other| *other == list).count();
            if let Some(list) = existing.iter().find(|list| times(list) != 1) {
                let what = format!("a walk in epoch {epoch} has found list {list} {} times", times(list));
                known.wrong_walk.get_or_insert((self.host.post.borrow().mono_us, what));
            }
        }
        Ok(())
    }
}

impl TaskHost {
    async fn read_at(&self, shard: ShardId, level: Level, request: LayoutRequest<'_>) -> Result<Vec<u8>, StepError> {
        self.request(RequestForm::Plain(RequestKind::Read, level), vec![(shard, request.to_bytes())])
            .await
            .swap_remove(0)
    }

    /// Makes a shard's copy known to the node.
    pub(super) async fn read_copy(
        &self,
        shard: ShardId,
        level: Level,
        how: LayoutRequest<'_>,
    ) -> Result<(), StepError> {
        let layout = GroupLayout::read(&self.read_at(shard, level, how).await?);
        layout.into_iter().for_each(|layout| self.layouts.borrow_mut().adopt(self.node, layout));
        Ok(())
    }
}

impl LayoutHost for TaskHost {
    fn known(&self) -> GroupLayout {
        let rules = self.layouts.borrow().of(self.node);
        rules.layout().cloned().unwrap_or_else(|| GroupLayout::of_setting(&rules, self.keyspace()))
    }

    fn losses(&self) -> u32 {
        self.post.borrow().view.as_ref().map_or(0, |(map, _)| map.placement(LAYOUT_SHARD).losses)
    }

    fn keyspace(&self) -> Keyspace {
        self.cells.borrow().keyspace
    }

    fn place(&self, hash: KeyHash) -> ShardId {
        self.keyspace().shard(hash)
    }

    fn room_check(&self) -> Vec<u8> {
        LayoutRequest::Check.to_bytes()
    }

    fn lack_of_room(&self, _: &[u8]) -> Option<String> {
        None
    }

    async fn read(&mut self) -> Result<(), String> {
        self.read_copy(LAYOUT_SHARD, Level::One, LayoutRequest::Copy).await.map_err(|error| format!("{error:?}"))
    }

    async fn lend_moving(&mut self, layout: &GroupLayout) -> Result<MovingKeys, String> {
        let reply = self.read_at(source_of(layout), Level::One, LayoutRequest::Sweep(&layout.to_bytes())).await;
        Ok(swept(&reply.map_err(|error| format!("{error:?}"))?, &self.cells.borrow()))
    }

    async fn share(
        &mut self,
        _: ShardId,
        changes: Vec<RemoteEntry>,
        _: &GroupLayout,
    ) -> Result<ShardShare<'static>, String> {
        let mut entries = Vec::new();
        changes.iter().for_each(|entry| entry.write(&mut entries));
        Ok(ShardShare::Run(LayoutRequest::Changes(&entries).to_bytes().into()))
    }
}

/// A `FLUSHDB` of a database that has no list: it empties shards that lists have left, or will come to.
struct EmptyShards {
    anchor: ShardId,
    spared: ShardId,
    shards: u16,
}

impl TxnWork for EmptyShards {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        let whole = LockScope { is_whole: true, ..scope_of([], LayoutRequest::Check.to_bytes()) };
        (self.anchor, (0..self.shards).map(|shard| (ShardId(shard), whole.clone())).collect())
    }

    async fn run(&mut self, _: &TxnTry, granted: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        let empty = granted.into_iter().filter(|(shard, reply)| *shard != self.spared && *reply == EMPTY_SHARD);
        let shares = empty.map(|(shard, _)| (shard, ShardShare::Clear)).collect();
        WorkVerdict::Ready { scope: LockScope::default(), shares }
    }
}
