//! How a core answers a question about some of its shards, so that the answer shows every acknowledged write and no
//! write that may still be undone.
//!
//! 1. The copies must be current: on a node that is alone the decided transactions run; in a cluster the log
//!    [clears](gridkv_cluster::log::LogShards::judge_whole_shards) each shard.
//! 2. The index catches up with the store, and answers for the cleared shards.
//! 3. What the answer may have seen must be committed, and in the core's log. No shard may have had a setback.
//!
//! The answer names its shards. The asker looks elsewhere for the others, or asks again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_cluster::log::WholeReadWait;
use gridkv_engine::database::Database;
use gridkv_engine::hash::ShardId;
use gridkv_search::{SearchMeter, ShardMask};

use super::arrears::{CatchUpGoal, IndexingError, KeptIndex};
use super::documents::StoreLoader;
use super::pacing::{GrowingPause, SlicedTask};
use super::room::QueryRoom;
use crate::cluster::requests::level_of;
use crate::cores::CoreRc;
use crate::cores::sequence::NewParts;

/// For so long a core waits for locks, commits or room. Then it says how far it is, and is asked again.
const PATIENCE: Duration = Duration::from_millis(250);

/// One round of a query.
#[derive(Debug)]
pub(crate) struct IndexQuestion {
    /// The id of the definition.
    pub(crate) index: u64,
    /// The consistency level, in the encoding of a frame head.
    pub(crate) level: u32,
    /// Whether an index that is behind may answer, as for `FT.INFO`.
    pub(crate) takes_any: bool,
    /// For so long an index catches up. A question that is asked again must wait for newer writes, too.
    pub(crate) patience: Duration,
    /// For [`gridkv_search::CoreIndex::answer`].
    pub(crate) bytes: Vec<u8>,
}

/// What one core, or several, have found.
#[derive(Debug, Default)]
pub(crate) struct IndexFindings {
    pub(crate) answers: Vec<Vec<u8>>,
    /// The shards that they are for, each with its setbacks. In a later round these need no echo.
    pub(crate) shards: Vec<(ShardId, u64)>,
    /// Whether an index has not caught up, and how many of the asked shards it has yet to walk.
    pub(crate) is_behind: bool,
    pub(crate) unbuilt: usize,
}

impl IndexFindings {
    /// Of its answers.
    pub(crate) fn bytes(&self) -> usize {
        self.answers.iter().map(Vec::len).sum()
    }

    pub(crate) fn add(&mut self, other: IndexFindings) {
        self.answers.extend(other.answers);
        self.shards.extend(other.shards);
        (self.is_behind, self.unbuilt) = (self.is_behind | other.is_behind, self.unbuilt + other.unbuilt);
    }
}

/// Answers for as many of these shards as this core can. Each has its setbacks if an earlier round has cleared it here.
///
/// # Errors
/// The text for the client.
pub(crate) async fn answer(
    core: &CoreRc,
    question: Arc<IndexQuestion>,
    room: Arc<QueryRoom>,
    shards: Vec<(ShardId, Option<u64>)>,
) -> Result<IndexFindings, String> {
    let Some(index) = core.index(question.index).transpose()? else { return Ok(IndexFindings::default()) };
    let (task, shards) = (SlicedTask::new(core), clear(core, &question, shards).await);
    if shards.is_empty() {
        return Ok(IndexFindings::default());
    }
    let (mask, began) = (ShardMask::from_iter(shards.iter().map(|(shard, _)| shard.0)), Instant::now());
    let goal = CatchUpGoal { load: index.next_load(), shards: Some(&mask), now: core.state.borrow().now };
    let (work, is_behind) = loop {
        let mut work = index.lock().await;
        let reached = index.catch_up(&task, &mut work, &goal).await;
        let is_before = |patience: Duration| began.elapsed() < patience && !core.stopping();
        match reached {
            _ if index.is_dropped() => return Ok(IndexFindings::default()),
            Ok(true) => break (work, false),
            Ok(false) if is_before(PATIENCE) => {}
            // The index of another copy may be built already.
            Ok(false) if (question.takes_any || work.unbuilt_in(&mask) == 0) && is_before(question.patience) => {}
            Err(IndexingError::NoRoom) if is_before(PATIENCE) && core.state.borrow().store.budget().owes_room() => {
                drop(work);
                core.kick();
                task.sleep(Duration::from_millis(1)).await;
            }
            Err(why) if !question.takes_any => return Err(why.to_string()),
            _ => break (work, true),
        }
    };
    let unbuilt = if is_behind { work.unbuilt_in(&mask) } else { 0 };
    if is_behind && !question.takes_any {
        return Ok(IndexFindings { is_behind, unbuilt, ..IndexFindings::default() });
    }
    let (mut loader, mut meter) = (StoreLoader::new(&task, &index.schema, goal.now), SearchMeter::within(room));
    let answer = task.run(work.index.answer(&question.bytes, &mask, &mut loader, &mut meter)).await;
    drop(work);
    let answer = answer.map_err(|error| error.to_string())?;
    if !is_committed(core, &index, &shards).await || !core.logged().await {
        return Ok(IndexFindings::default());
    }
    Ok(IndexFindings { answers: vec![answer], shards, is_behind, unbuilt })
}

/// The shards whose copies here have all that was acknowledged before this call, with their setbacks.
async fn clear(core: &CoreRc, question: &IndexQuestion, shards: Vec<(ShardId, Option<u64>)>) -> Vec<(ShardId, u64)> {
    core.catch_up_with_clock();
    core.take_shares(NewParts::Welcome);
    let (mut cleared, mut left) = (Vec::with_capacity(shards.len()), Vec::new());
    {
        let state = &mut *core.state.borrow_mut();
        for (shard, known) in shards {
            let setbacks = state.store.setbacks(shard);
            match state.solo {
                true if state.store.flushed_database(shard) == Some(Database::FIRST) => {}
                false if known != Some(setbacks) => left.push(shard),
                _ => cleared.push((shard, setbacks)),
            }
        }
    }
    let (mut read, mut pause, began) = (None, GrowingPause::default(), Instant::now());
    while !left.is_empty() {
        let news = {
            let (mut part, state) = (core.cluster_part.borrow_mut(), &mut *core.state.borrow_mut());
            let Some(part) = part.as_mut() else { break };
            match part.judge_whole_shards(state, &mut read, (level_of(question.level), &left)) {
                WholeReadWait::Echo => Some(part.await_copy_news()),
                WholeReadWait::Locks if began.elapsed() < PATIENCE => None,
                _ => break,
            }
        };
        core.kick();
        match news {
            Some(news) => {
                let Ok(()) = news.await else { break };
            }
            None => crate::executor::sleep(pause.next()).await,
        }
    }
    cleared.extend(read.into_iter().flat_map(|read| read.cleared));
    cleared
}

/// Waits until the documents that the store shows of these shards are committed. False if they may not be.
async fn is_committed(core: &CoreRc, index: &KeptIndex, shards: &[(ShardId, u64)]) -> bool {
    let mut tails = Vec::new();
    if let Some(log) = core.replicated_log() {
        let store = &core.state.borrow().store;
        let changing = shards.iter().filter(|(shard, _)| store.has_uncommitted(*shard, &index.schema.covered));
        tails.extend(changing.map(|(shard, _)| (*shard, log.shown_index(store, *shard))));
    }
    let (mut pause, began) = (GrowingPause::default(), Instant::now());
    loop {
        {
            let (log, state) = (core.replicated_log(), core.state.borrow());
            if index.is_dropped() || shards.iter().any(|(shard, setbacks)| state.store.setbacks(*shard) != *setbacks) {
                return false;
            }
            tails
                .retain(|(shard, last)| !state.solo && !log.as_ref().is_some_and(|it| it.has_committed(*shard, *last)));
        }
        if tails.is_empty() || began.elapsed() > 8 * PATIENCE || core.stopping() {
            return tails.is_empty();
        }
        crate::executor::sleep(pause.next()).await;
    }
}
