//! Coordination in a cluster. Work runs on the primary of its first key, within that shard, one work at a time.
//!
//! Work that names no key is tried here first: it ends, or tells the first key that it uses.

use std::time::Instant;

use gridkv_engine::hash::KeyHash;

use super::round::{RoundResults, WorkRound, failed, on_one_core};
use super::work::KeySet;
use super::{Coordination, WorkRetry};
use crate::cluster::requests::{LONG_COMMAND, MAX_MESSAGE, NO_LOG, ShardOrder, level_of};
use crate::cores::CoreRc;
use crate::cores::gather::on_core;
use crate::data::atomic::hold::CORE_LOST;
use crate::data::atomic::{WorkHalt, WorkResult, read_result};

const LEADERLESS: &str = "ERR a leaderless cluster runs no script that uses keys: switch it to the replicated log with \
    `gridkv-node admin replication log`";

pub(super) struct OnPrimary<'a>(pub(super) &'a CoreRc);

impl Coordination for OnPrimary<'_> {
    async fn run(&self, keys: &KeySet, round: &WorkRound) -> Result<RoundResults, WorkRetry> {
        let (core, placed, began) = (self.0, &round[0], Instant::now());
        let Some(hash) = keys.first else {
            let (results, mut keys) = (on_one_core(core, core.id, round, 1).await, keys.clone());
            let Err(WorkHalt::Beyond(key)) = &results[0].0 else { return Ok(results) };
            keys.add(core.topology.owners.keyspace().locate(key));
            return Err(WorkRetry::MissingKeys(keys));
        };
        if core.state.borrow().settings.is_leaderless {
            return Ok(failed(1, LEADERLESS));
        }
        let result = match at_primary(core, hash, placed.level, placed.work.to_bytes(false)).await {
            Err(WorkHalt::NoSource) => at_primary(core, hash, placed.level, placed.work.to_bytes(true)).await,
            result => result,
        };
        match result {
            Err(WorkHalt::Error(text)) if text == NO_LOG => Err(WorkRetry::Moved),
            result => Ok(vec![(result, began.elapsed())]),
        }
    }
}

async fn at_primary(core: &CoreRc, hash: KeyHash, level: u32, work: Vec<u8>) -> Result<WorkResult, WorkHalt> {
    if work.len() >= MAX_MESSAGE {
        return Err(WorkHalt::Error(LONG_COMMAND.into()));
    }
    let (shard, owner) = (core.topology.owners.keyspace().shard(hash), core.topology.owners.owner_of(hash));
    let order = move |core: &CoreRc| core.order_shard(shard, ShardOrder::Work(&work), level_of(level));
    let ordered = on_core(core, owner.index(), order).await.ok_or_else(|| WorkHalt::Error(CORE_LOST.into()))?;
    read_result(&ordered.await.map_err(WorkHalt::Error)?)
}
