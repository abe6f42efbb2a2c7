//! The keys of the whole cluster by database, for `INFO keyspace` on a node that lacks some shards.
//!
//! One copy counts each shard, without a lock or a quorum. So `INFO` also answers in an outage, and then leaves out the
//! shards of which no copy does.
//!
//! Not here: `DBSIZE` (`scans`).

use std::collections::BTreeSet;
use std::time::Duration;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::map::Placement;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::KeyCount;

use super::inquiries::{Inquiry, ask, is_one_server, on_first_core, others};
use crate::clients::Caller;
use crate::cores::CoreRc;
use crate::cores::gather::each_core;

/// How long a member may take before other copies are asked.
const PATIENCE: Duration = Duration::from_millis(500);

/// By database: its keys, and those with an expiry.
type DatabaseCounts = Vec<(u64, u64)>;

/// `None` if the counts of this node's own copies are the answer.
pub(super) async fn of_cluster(core: &CoreRc, caller: &Caller) -> Option<Vec<KeyCount>> {
    let has_all = core.replicated_log().is_none_or(|log| {
        let view = log.view();
        view.map.placements.iter().all(|placement| placement.is_readable(view.me))
    });
    if has_all || !is_one_server(core, caller) {
        return None;
    }
    let counts = on_first_core(core, async |core| gather(core).await).await??;
    Some(counts.into_iter().map(|(keys, expiring)| KeyCount { keys, expiring }).collect())
}

async fn gather(core: &CoreRc) -> Option<DatabaseCounts> {
    let (map, me) = core.replicated_log().map(|log| (log.view().map.clone(), log.view().me))?;
    let (mut sum, mut members) = (DatabaseCounts::new(), others(core));
    let mut open = Vec::from_iter(map.placements.iter().map(Some));
    loop {
        let counter_of = |placement: &Placement| {
            let nodes = [me, placement.primary].into_iter().chain(placement.replicas.iter().map(|it| it.node));
            nodes
                .filter(|node| placement.is_readable(*node))
                .find(|no| *no == me || members.iter().any(|it| it.no == *no))
        };
        let counters = Vec::from_iter(open.iter().map(|it| it.and_then(counter_of).map_or(0, |node| node.0)));
        let chosen = BTreeSet::from_iter(counters.iter().copied().map(NodeNo));
        let asked = Vec::from_iter(members.iter().filter(|it| chosen.contains(&it.no)).cloned());
        add(&mut sum, count_here(core, counters.clone()).await);
        let mut silent = BTreeSet::from_iter(asked.iter().map(|it| it.no));
        for (member, counts) in ask(core, asked, &Inquiry::KeyCounts(counters.clone()), PATIENCE).await {
            silent.remove(&member.no);
            add(&mut sum, counts);
        }
        if silent.is_empty() {
            return Some(sum);
        }
        members.retain(|member| !silent.contains(&member.no));
        for (placement, counter) in open.iter_mut().zip(counters) {
            placement.take_if(|_| !silent.contains(&NodeNo(counter)));
        }
    }
}

/// Counts the shards for which `counters` has the number of this node.
pub(super) async fn count_here(core: &CoreRc, counters: Vec<u16>) -> DatabaseCounts {
    let look = move |core: &CoreRc| {
        let me = core.replicated_log().map(|log| log.view().me.0);
        let is_counted = |shard: ShardId| me.is_some() && counters.get(shard.index()).copied() == me;
        Vec::from_iter(core.state.borrow().store.counts_in(is_counted).iter().map(|it| (it.keys, it.expiring)))
    };
    let mut sum = DatabaseCounts::new();
    each_core(core, look).await.into_iter().for_each(|counts| add(&mut sum, counts));
    sum
}

fn add(sum: &mut DatabaseCounts, more: DatabaseCounts) {
    sum.resize(sum.len().max(more.len()), (0, 0));
    for (sum, (keys, expiring)) in sum.iter_mut().zip(more) {
        *sum = (sum.0.saturating_add(keys), sum.1.saturating_add(expiring));
    }
}
