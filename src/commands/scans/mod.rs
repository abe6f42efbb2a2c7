//! Scans of the whole cluster: asks each shard once, wherever its copies are.
//!
//! ```text
//!   plan ── question ──▶ the core of each shard ─┬─ solo: its own store
//!        ◀─ pages ─────                          ├─ the log: a read, on any replica
//!                                                └─ leaderless: a read quorum, merged
//! ```
//!
//! All nodes give a key the same hash, so a position means the same on each. A walk passes a position only with the
//! answer of its shard: one that cannot answer fails the step, and the cursor still holds.
//!
//! | file | contains |
//! |---|---|
//! | `plan` | which shards a step asks, and for how much |
//! | `commands` | `SCAN`, `KEYS`, `DBSIZE`, `RANDOMKEY` |
//!
//! Not here: what a shard answers ([`crate::data::scan`]), and scans of this node's own copies ([`super::keys`]).

pub(super) mod commands;
mod plan;

use std::time::{Duration, Instant};

use futures_lite::FutureExt;
use futures_lite::future::Boxed;
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_net::errors::ErrorCode;

use crate::cluster::Level;
use crate::cluster::requests::{OrderReply, ShardOrder};
use crate::cores::CoreRc;
use crate::cores::gather::{ASK_ANOTHER, on_core};
use crate::data::CoreState;
use crate::data::choice::KeyChoice;
use crate::data::scan::{self, KeyPage, PageLimits, UNREADABLE};
use crate::executor;
use plan::{ScanPlan, ShardSize};

/// Shards that are asked for their numbers of keys at the same time.
const COUNTED_AT_ONCE: usize = 256;
/// The pause before a shard is asked again.
const AGAIN: Duration = Duration::from_millis(20);

const CROWDED: &str = "TRYAGAIN too many scans wait for their shards on this core: repeat the command later";

/// Whether the scans of the application and of the common port ask other nodes.
pub(crate) fn covers_cluster(core: &CoreRc) -> bool {
    core.topology.flushes.is_shared() && core.state.borrow().settings.scans_cluster()
}

/// A scan of some shards. Its errors are texts for the client.
pub(crate) struct ShardScan<'a> {
    core: &'a CoreRc,
    /// In order.
    shards: Vec<ShardId>,
    choice: Vec<u8>,
    database: Option<Database>,
    level: Level,
}

impl<'a> ShardScan<'a> {
    /// A scan of all shards.
    pub(crate) fn new(core: &'a CoreRc, choice: &KeyChoice, level: Level) -> ShardScan<'a> {
        let shards = (0..core.topology.owners.keyspace().shards.get()).map(ShardId).collect();
        ShardScan { core, shards, choice: choice.to_bytes(), database: choice.database, level }
    }

    /// The part of this scan that is in one shard.
    pub(super) fn only(&self, shard: ShardId) -> ShardScan<'a> {
        let shards = self.shards.binary_search(&shard).iter().map(|_| shard).collect();
        ShardScan { shards, choice: self.choice.clone(), ..*self }
    }

    /// Looks at about `count` keys from a position on, and passes on their pages while `take` wants more. Returns where
    /// to go on, or `None` at the end.
    pub(crate) async fn step(
        &self,
        from: KeyHash,
        count: usize,
        mut take: impl FnMut(KeyPage) -> bool,
    ) -> Result<Option<KeyHash>, String> {
        let mut plan = ScanPlan::new(self.core.topology.owners.keyspace(), &self.shards, from, count);
        plan.expect(&self.sizes_here());
        while let Some((shards, question)) = plan.round(&self.choice) {
            for page in self.ask(shards, &question).await? {
                let goes_on = plan.on_page(&page).ok_or(UNREADABLE)?;
                if !take(page) {
                    return Ok(plan.position());
                } else if !goes_on {
                    break;
                }
            }
        }
        Ok(plan.position())
    }

    /// The sizes of this core's copies in the replicated log.
    fn sizes_here(&self) -> Vec<(ShardId, ShardSize)> {
        let Some(log) = self.core.replicated_log().filter(|_| self.shards.len() > 1) else { return Vec::new() };
        let (view, store) = (log.view(), &self.core.state.borrow().store);
        let is_here = |shard: &ShardId| view.map.placement(*shard).replicas.iter().any(|it| it.node == view.me);
        let size_of = |shard: ShardId| {
            let [keys, entries] = [self.database, None].map(|database| store.count_in(shard, database) as usize);
            (shard, ShardSize { keys, entries })
        };
        store.owned().map(ShardId).filter(is_here).map(size_of).collect()
    }

    /// How many keys the database has in each shard.
    async fn counts(&self) -> Result<Vec<u64>, String> {
        let (question, mut counts) = (PageLimits::COUNT.question(KeyHash::MIN, &self.choice), Vec::new());
        for shards in self.shards.chunks(COUNTED_AT_ONCE) {
            counts.extend(self.ask(shards, &question).await?.iter().map(|page| page.keys as u64));
        }
        Ok(counts)
    }

    /// One round: the page of each shard.
    async fn ask(&self, shards: &[ShardId], question: &[u8]) -> Result<Vec<KeyPage>, String> {
        let timeout = self.core.state.borrow().settings.config.cluster.as_ref().map(|cluster| cluster.timeout);
        let until = Instant::now() + timeout.unwrap_or_default();
        let (_permit, mut pages) = (self.core.rounds.take().await, Vec::with_capacity(shards.len()));
        // Otherwise the rounds of clients that have given up would pile up behind a shard that is down.
        if timeout.is_some() && Instant::now() >= until {
            return Err(CROWDED.to_owned());
        }
        for (shard, answer) in shards.iter().zip(self.begin(shards, question).await?) {
            let (mut answer, mut pause) = (answer.await, Duration::ZERO);
            while answer.as_ref().is_err_and(|why| ErrorCode::of(why) == ErrorCode::TryAgain) && Instant::now() < until
            {
                // The first repeat comes at once: the round may have waited for an earlier shard.
                executor::sleep(std::mem::replace(&mut pause, AGAIN)).await;
                answer = self.begin(&[*shard], question).await?.remove(0).await;
            }
            pages.push(KeyPage::read(&answer?).ok_or(UNREADABLE)?);
        }
        // This core may have answered at once, so let it serve others.
        futures_lite::future::yield_now().await;
        Ok(pages)
    }

    /// Gives the question to the core of each shard.
    async fn begin(&self, shards: &[ShardId], question: &[u8]) -> Result<Vec<Boxed<OrderReply>>, String> {
        let (owners, level, mut answers) = (&self.core.topology.owners, self.level, Vec::new());
        let owner_of = |shard: &ShardId| owners.owner_of(owners.keyspace().first_hash(*shard)).index();
        for its in shards.chunk_by(|a, b| owner_of(a) == owner_of(b)) {
            let (owner, its, question) = (owner_of(&its[0]), its.to_vec(), question.to_vec());
            let begin = move |core: &CoreRc| Vec::from_iter(its.iter().map(|it| ask_here(core, *it, &question, level)));
            answers.extend(on_core(self.core, owner, begin).await.ok_or(ASK_ANOTHER)?);
        }
        Ok(answers)
    }
}

fn ask_here(core: &CoreRc, shard: ShardId, question: &[u8], level: Level) -> Boxed<OrderReply> {
    if !core.state.borrow().solo {
        return core.order_shard(shard, ShardOrder::Scan(question), level).boxed();
    }
    let CoreState { store, now, .. } = &mut *core.state.borrow_mut();
    std::future::ready(scan::run_order(store, shard, question, *now)).boxed()
}
