//! Each further lock costs a round trip. So before a transaction asks for the keys that a script has missed, its node
//! *scouts*: it runs the script on its own copies of those, without locks, to find the keys that follow from them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use gridkv_engine::hash::ShardId;
use gridkv_net::budget::FREE_BYTES;

use crate::coordinate::spanning::loans;
use crate::coordinate::spanning::values::LentWork;
use crate::data::atomic::lending::KeysOnLoan;

/// Most runs that scout, most keys that they read, and the longest run that is repeated for that.
const MOST_SCOUTS: usize = 4;
const MOST_SCOUTED: usize = 32;
const SHORT_RUN: Duration = Duration::from_millis(20);

impl LentWork<'_> {
    /// Adds the keys to those that were asked for that the work will probably miss once it has them.
    /// Its first run has taken so long.
    pub(in crate::coordinate::spanning) async fn scout(&mut self, took: Duration) {
        let is_script = self.round.iter().any(|placed| !placed.work.sources.is_empty());
        if !is_script || took >= SHORT_RUN || !self.asked.1.is_empty() || !self.lent.distant.is_empty() {
            return;
        }
        let (core, mut next, mut read) = (self.core, self.asked.0.clone(), BTreeSet::new());
        let is_here = |shard: &ShardId| {
            core.replicated_log().is_some_and(|log| log.view().map.placement(*shard).is_readable(log.view().me))
        };
        self.lent.is_scouting = true;
        for _ in 0..MOST_SCOUTS {
            let mut by_shard = BTreeMap::<_, Vec<_>>::new();
            next.iter().for_each(|key| by_shard.entry(self.shard_of(key)).or_default().push(&key[..]));
            if next.is_empty() || read.len() + next.len() > MOST_SCOUTED || !by_shard.keys().all(is_here) {
                break;
            }
            let loans = loans::of_shards((core, self.round[0]), (by_shard, &[]), |_| false).await.ok();
            let is_short = |all: &Vec<_>| all.iter().map(KeysOnLoan::copied_bytes).sum::<usize>() <= FREE_BYTES;
            let Some(loans) = loans.filter(is_short) else { break };
            self.lent.add(loans, &[]);
            read.append(&mut next);
            if self.run_once().await.is_ok_and(|(.., took)| took < SHORT_RUN) {
                next = std::mem::take(&mut self.lent.missing);
            }
        }
        self.lent.end_scouting(&read);
        self.asked.0.append(&mut read);
        self.asked.0.extend(next.into_iter().take(MOST_SCOUTED));
    }
}
