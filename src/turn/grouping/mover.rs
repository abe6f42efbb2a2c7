//! Moves keys step by step until they follow the rules, and keeps the copies of the layout up to date.
//!
//! Nothing is kept here: each step is a transaction, so another node may go on at any time.

use std::time::{Duration, Instant};

use gridkv_cluster::learning;
use gridkv_cluster::spanning::moving::{LayoutEdit, next_width, pause_after_failure, source_of};
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::together::layout::{GroupLayout, LAYOUT_SHARD};

use super::is_primary;
use crate::clock::unix_ms;
use crate::coordinate::layout::{self, LayoutFailure};
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::executor;

/// How long a move waits behind an obstacle before it tries again.
const BEHIND_OBSTACLE: Millis = 10_000;
/// How often a step is tried before that, and the pause: a store with values on disk needs a moment to make room.
const TRIES: (u32, Duration) = (20, Duration::from_millis(50));
/// How soon a pause notices that the node stops.
const PAUSE_SLICE: Duration = Duration::from_millis(50);

/// What there is to do.
pub(super) enum MoverTask {
    Move,
    /// A shard has lost its data, and its floor with it.
    Repair,
    /// No copy of this node shows the changes.
    Read,
}

/// The task of a core, if it has one. It `checks_copies` now and then.
pub(super) fn next_task(core: &CoreRc, checks_copies: bool) -> Option<MoverTask> {
    let rules = core.topology.owners.rules().clone();
    let is_due = |layout: &GroupLayout| layout.is_changing() && (layout.is_moving() || !layout::rests(layout));
    if core.id.0 == 0 && rules.layout().is_some_and(is_due) && is_primary(core, LAYOUT_SHARD) {
        return Some(MoverTask::Move);
    } else if !checks_copies || layout::may_change(core).is_err() {
        return None;
    }
    if rules.layout().is_some_and(|layout| layout.epoch > 0 && !layout.is_changing()) {
        let shards = core.state.borrow().store.owned().map(ShardId);
        let lacks_floor =
            |shard: ShardId| is_primary(core, shard) && core.state.borrow_mut().store.layout_floor(shard) == 0;
        if shards.into_iter().any(lacks_floor) {
            return Some(MoverTask::Repair);
        }
    }
    let log = core.replicated_log().filter(|_| core.id.0 == 0 && core.topology.flushes.is_shared())?;
    let mut has_copies = log.view().map.placements.iter().map(|placement| placement.names(log.view().me));
    // The last change of a move writes all copies but that of its anchor, shard 1 or 2.
    let is_blind = has_copies.next() == Some(false) && (rules.is_changing() || !has_copies.skip(2).any(|has| has));
    is_blind.then_some(MoverTask::Read)
}

impl MoverTask {
    /// After a failure the next round tries again.
    pub(super) async fn run(self, core: &CoreRc) {
        let failure = match self {
            MoverTask::Move => move_keys(core).await.err().map(|why| why.to_string()),
            MoverTask::Repair => rest(core, |_| true, &mut |_| Ok(())).await.err().map(|why| why.to_string()),
            MoverTask::Read => layout::read(core, LAYOUT_SHARD).await.err(),
        };
        if let Some(why) = failure {
            tracing::debug!(why, "a change of the layout of keys has failed, and is tried again");
        }
    }
}

async fn move_keys(core: &CoreRc) -> Result<(), LayoutFailure> {
    let (mut layout, mut tries, mut width) = (layout::known(core), 0, 1);
    while !core.stopping() && is_primary(core, LAYOUT_SHARD) && layout.is_changing() {
        if layout.moves.is_empty() || layout::rests(&layout) {
            let was_last = layout.moves.is_empty();
            let layout = rest(core, GroupLayout::is_moving, &mut |_| Ok(())).await?;
            if was_last {
                tracing::info!(keys = layout.moved_keys, "the keys have moved, and follow the rules of together");
            }
            break;
        } else if !layout.is_moving() {
            // A core may have sent the parts of a `KEYS` before it knew of the change. They run before the first step.
            for _ in 0..2 {
                each_core(core, |core| core.follow_layout()).await;
            }
        }
        let (began, before) = (Instant::now(), layout.clone());
        (layout, tries) = match pause_if_failed(core, began, layout::step(core, width).await).await {
            Err(LayoutFailure::Obstacle(_)) if tries < TRIES.0 && layout.obstacle.is_empty() => {
                executor::sleep(TRIES.1).await;
                (layout::known(core), tries + 1)
            }
            Err(LayoutFailure::Obstacle(why)) => return stop_at(core, &why).await,
            stepped => (stepped?, 0),
        };
        width = next_width(width, &before, &layout);
        match source_of(&layout) == source_of(&before) {
            // A large shard is locked for half of the time at most.
            true => executor::sleep(began.elapsed().min(Duration::from_secs(1))).await,
            false => futures_lite::future::yield_now().await,
        }
    }
    Ok(())
}

/// As [`layout::rest`], with a pause after a failure.
async fn rest(
    core: &CoreRc,
    is_needed: impl Fn(&GroupLayout) -> bool,
    edit: &mut LayoutEdit<'_>,
) -> Result<GroupLayout, LayoutFailure> {
    let began = Instant::now();
    pause_if_failed(core, began, layout::rest(core, is_needed, edit).await).await
}

/// Returns the result of a change that `began` then: after a passing failure, only when the next change may begin.
async fn pause_if_failed(
    core: &CoreRc,
    began: Instant,
    result: Result<GroupLayout, LayoutFailure>,
) -> Result<GroupLayout, LayoutFailure> {
    if matches!(result, Err(LayoutFailure::Passing(_))) {
        let until = Instant::now() + Duration::from_millis(pause_after_failure(began.elapsed().as_millis() as Millis));
        while Instant::now() < until && !core.stopping() {
            executor::sleep(PAUSE_SLICE).await;
        }
    }
    result
}

/// Lets the move wait. A change that learning has made is taken back instead.
async fn stop_at(core: &CoreRc, obstacle: &str) -> Result<(), LayoutFailure> {
    if layout::known(core).obstacle != obstacle {
        tracing::warn!(obstacle, "keys cannot move to the shards that the rules of together give them");
    }
    let stop = &mut |layout: &mut GroupLayout| {
        if !learning::take_back(layout, unix_ms()) {
            (layout.obstacle, layout.rests_until) = (obstacle.to_owned(), unix_ms() + BEHIND_OBSTACLE);
        }
        Ok(())
    };
    rest(core, |_| true, stop).await.map(drop)
}
