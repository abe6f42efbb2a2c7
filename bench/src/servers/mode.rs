//! The replication mode of a measured cluster, and when its primaries have settled.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long the map must stay the same until primaries count as settled.
const STEADY: Duration = Duration::from_secs(1);

/// A value of `--replication`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ClusterMode {
    Log,
    Leaderless,
}

impl ClusterMode {
    pub(crate) fn name(self) -> &'static str {
        match self {
            ClusterMode::Log => "log",
            ClusterMode::Leaderless => "leaderless",
        }
    }
}

/// Watches the primaries of a cluster. Its first node begins as the primary of all shards. It hands them over, unless
/// it becomes the sequencer.
#[derive(Debug, Default)]
pub(crate) struct Settling {
    /// The epoch of the map, and since when it is known.
    seen: Option<(u64, Instant)>,
}

impl Settling {
    /// Whether the `primaries`, one for each shard, are spread over `nodes` nodes, and the map has come to rest.
    /// With a sequencer, `nodes` is 1.
    pub(crate) fn is_over(&mut self, now: Instant, epoch: u64, primaries: &[u64], nodes: usize) -> bool {
        let (_, since) = *self.seen.insert(self.seen.filter(|(seen, _)| *seen == epoch).unwrap_or((epoch, now)));
        let mut counts = BTreeMap::new();
        primaries.iter().for_each(|primary| *counts.entry(primary).or_insert(0) += 1);
        let most = primaries.len().div_ceil(nodes.max(1)) * 5 / 4 + 1;
        counts.len() <= nodes && counts.values().all(|&count| count <= most) && now - since >= STEADY
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn primaries_have_settled_when_they_are_spread_and_stay() {
        let (mut settling, start) = (Settling::default(), Instant::now());
        let mut at = |seconds, epoch, nodes: u64| {
            let primaries: Vec<u64> = (0..32).map(|shard| shard % nodes).collect();
            settling.is_over(start + Duration::from_secs(seconds), epoch, &primaries, 3)
        };
        assert!(!at(0, 1, 2) && !at(5, 1, 2), "one node has none");
        assert!(!at(6, 2, 3) && !at(7, 3, 3), "the map still changes");
        assert!(at(8, 3, 3));
    }
}
