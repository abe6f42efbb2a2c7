//! Coordination on a node that is alone. Work runs on the core that has its keys. If they are on several, or it uses
//! others than it has named, it is passed on to `spanning`. If one is locked, it [waits](super::lock_waits).

use super::lock_waits::await_key_of_core;
use super::round::{RoundResults, WorkRound, on_one_core};
use super::work::KeySet;
use super::{Coordination, MOST_LOCK_WAITS, WorkRetry, spanning};
use crate::cores::CoreRc;
use crate::data::atomic::WorkHalt;

pub(super) struct OnCores<'a>(pub(super) &'a CoreRc);

impl Coordination for OnCores<'_> {
    async fn run(&self, keys: &KeySet, round: &WorkRound) -> Result<RoundResults, WorkRetry> {
        let (core, flushes) = (self.0, &self.0.topology.flushes);
        let Some(home) = keys.home(core) else {
            // No map shares a shard before this is dropped.
            let _alone = flushes.begin(1).then(|| flushes.part()).ok_or(WorkRetry::Moved)?;
            let results = spanning::run(core, round, true).await;
            core.state.borrow_mut().metrics.holds += results.len() as u64;
            return Ok(results);
        };
        let mut _claim = None;
        for _ in 0..MOST_LOCK_WAITS {
            let mut results = on_one_core(core, home, round, round.len()).await;
            let halt = results.pop_if(|(last, _)| {
                matches!(last, Err(WorkHalt::Beyond(_) | WorkHalt::AllShards(_) | WorkHalt::Locked(_)))
            });
            match halt {
                _ if !results.is_empty() => return Ok(results),
                Some((Err(WorkHalt::Locked(Some(key))), _)) if !round[0].is_impatient() => {
                    _claim = await_key_of_core(core, home, key).await;
                }
                Some((Err(WorkHalt::Locked(_)), _)) => break,
                _ => {
                    round[0].note_need_of_locks();
                    break;
                }
            }
        }
        Err(WorkRetry::MissingKeys(keys.opened()))
    }
}
