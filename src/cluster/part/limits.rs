//! How a core divides its memory for other nodes among links, hints and logs.

use gridkv_cluster::leaderless::coordinator;
use gridkv_cluster::leaderless::shards::Limits;
use gridkv_cluster::log::LogLimits;
use gridkv_engine::Millis;
use gridkv_net::peer::LinkConfig;

use crate::clock::unix_ms;
use crate::cluster::requests::MAX_MESSAGE;
use crate::config::Config;

/// Parts of [`Config::memory_for_peers`], as divisors. Beside the hints it holds four queues: one for each of two other
/// replicas, one for answers, and one for answers that wait for the log.
const HINTS_PART: usize = 3;
const QUEUE_PART: usize = 6;
/// A shorter queue would refuse the pages of a fill, and the writes of an ordinary turn.
const LEAST_QUEUE: usize = 1 << 20;

/// The limits of a core's leaderless machines. `memory` is [`Config::memory_for_peers`].
pub(super) fn leaderless_limits(timeout_ms: Millis, memory: Option<usize>) -> Limits {
    let mut limits = Limits {
        coordinator: coordinator::Limits { timeout_ms, ..coordinator::Limits::default() },
        ..Limits::default()
    };
    if let Some(memory) = memory {
        limits.hints.bytes = limits.hints.bytes.min(memory / HINTS_PART);
        // Both may fill half of a link's queue. What they send beyond that is only copied and lost.
        limits.hints.bytes_under_way = link_queue(memory) / 4;
        limits.pages.pushed_bytes = link_queue(memory) / 4;
    }
    limits
}

/// Limits and timeouts of a core's links.
pub(crate) fn link_config(core: usize, config: &Config) -> LinkConfig {
    let most = LinkConfig::default();
    let max_queued_bytes = config.memory_for_peers.map_or(usize::MAX, link_queue).min(most.max_queued_bytes);
    let tcp_min_rto = Some(config.peer_tcp_min_rto).filter(|time| !time.is_zero());
    LinkConfig { seed: unix_ms() ^ (core as u64) << 48, redial_most: 1000, max_queued_bytes, tcp_min_rto, ..most }
}

/// The limits of a core's replicated logs. `timeout_ms` is for one attempt.
pub(super) fn log_limits(timeout_ms: Millis, config: &Config) -> LogLimits {
    let (most, queue) = (LogLimits::default(), config.memory_for_peers.map_or(usize::MAX, link_queue));
    LogLimits {
        timeout_ms: timeout_ms + timeout_ms / 2,
        // It may grow to twice as much, which is the part of hints in the other mode.
        backlog_bytes: config.backlog_size.min(queue),
        core_tail_bytes: most.core_tail_bytes.min(queue),
        shard_tail_bytes: most.shard_tail_bytes.min(queue / 4),
        // A full link would lose messages, which then have to be sent again.
        window_bytes: most.window_bytes.min(queue.min(LinkConfig::default().max_queued_bytes) / 2),
        message_bytes: MAX_MESSAGE,
        hot_bytes: config.hot_key_cache,
        patience_ms: config.cluster.as_ref().map_or(most.patience_ms, |of| of.replace_after.as_millis() as Millis),
        ..most
    }
}

/// Bytes of committed records that a core keeps.
pub(crate) fn backlog_bytes(config: &Config) -> usize {
    log_limits(0, config).backlog_bytes
}

/// Bytes of one queue of a core that has so much `memory` for other nodes.
pub(super) fn link_queue(memory: usize) -> usize {
    (memory / QUEUE_PART).max(LEAST_QUEUE)
}
