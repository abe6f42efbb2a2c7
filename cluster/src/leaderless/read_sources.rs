//! Which replica the reads of each shard come from, so that reads below a majority do not go back.
//!
//! A replica's versions only rise, and a read repairs each replica that has answered it. So reads stay in order while
//! all of them include the same replica, the shard's *source*. If the source changes or is silent, the next one may
//! lack a value that was shown. The shard is then *in doubt*, and its reads ask every replica in reach.
//!
//! Not here: the reads, and how long they wait for those replicas (`coordinator`).

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use crate::ids::NodeNo;

/// Two cycles of the repair, which makes the replicas equal.
pub(super) const DOUBT_MS: Millis = 120_000;

#[derive(Clone, Copy, Debug, Default)]
struct ReadSource {
    node: Option<NodeNo>,
    doubted_until: Millis,
}

#[derive(Debug, Default)]
pub(super) struct ReadSources(Vec<ReadSource>);

impl ReadSources {
    /// A read asks this replica first. `is_silent` says that the read has to ask others instead.
    pub(super) fn on_read(&mut self, now: Millis, shard: ShardId, node: NodeNo, is_silent: bool) {
        self.0.resize(self.0.len().max(shard.index() + 1), ReadSource::default());
        let source = &mut self.0[shard.index()];
        if source.node.replace(node).is_some_and(|last| last != node) || is_silent {
            source.doubted_until = now + DOUBT_MS;
        }
    }

    pub(super) fn is_in_doubt(&self, now: Millis, shard: ShardId) -> bool {
        self.0.get(shard.index()).is_some_and(|source| now < source.doubted_until)
    }
}
