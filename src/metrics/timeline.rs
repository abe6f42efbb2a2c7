//! The last minutes of a node, second by second: what the graphs of its web page show.
//!
//! ```text
//!   each core, when a second begins:  its totals ──▶ its place in the Timeline
//!   core 0, a moment later:           all places − those of a second ago ──▶ one TimelinePoint
//! ```
//!
//! Both happen in the cores' background tasks. No core wakes another or waits for it, and requests pay nothing. A core
//! that is late adds nothing to that second's rates.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use gridkv_engine::store::StoreStats;
use serde::Serialize;

use crate::metrics::CoreMetrics;

/// Seconds that are kept.
const KEPT_SECONDS: u64 = 300;
/// How long core 0 waits for the totals of a second. Each core notes them early in that second.
const SUM_AFTER: Duration = Duration::from_millis(200);
/// Latencies are counted in so many classes for each power of two: a quantile is at most a sixteenth too high.
const STEPS: u64 = 16;

/// The totals of one core at one moment.
#[derive(Debug, Default)]
pub(crate) struct CoreTotals {
    uptime: Duration,
    commands: u64,
    errors: u64,
    clients: u64,
    memory_limit: u64,
    store: StoreStats,
    /// Requests by [`class_of`] their latency.
    latencies: Vec<u64>,
    /// Transactions over several shards, their microseconds, their retries, and their waits.
    spanning: [u64; 4],
    /// Keys that were read with a lease, and without one.
    leases: [u64; 2],
}

impl CoreTotals {
    pub(crate) fn new(uptime: Duration, metrics: &CoreMetrics, store: StoreStats, memory_limit: u64) -> CoreTotals {
        let mut latencies = Vec::new();
        for found in metrics.latency.0.iter_recorded() {
            let class = class_of(found.value_iterated_to());
            latencies.resize(class + 1, 0);
            latencies[class] += found.count_at_value();
        }
        let (commands, errors) = (metrics.operations(), metrics.errors.iter().sum());
        let CoreMetrics { spanning_transactions, spanning_microseconds, spanning_retries, spanning_waits, .. } =
            *metrics;
        let spanning = [spanning_transactions, spanning_microseconds, spanning_retries, spanning_waits];
        let (clients, leases) = (metrics.connections, [metrics.leased_reads, metrics.unleased_reads]);
        CoreTotals { uptime, commands, errors, clients, memory_limit, store, latencies, spanning, leases }
    }
}

fn class_of(ns: u64) -> usize {
    let shift = (ns / STEPS).max(1).ilog2();
    (u64::from(shift) * STEPS + (ns >> shift)) as usize
}

/// The longest latency of a class.
fn end_of(class: usize) -> u64 {
    let shift = (class as u64 / STEPS).saturating_sub(1);
    ((class as u64 - shift * STEPS + 1) << shift) - 1
}

/// One second of the node. Rates are per second.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct TimelinePoint {
    /// Seconds since the start.
    at: u64,
    commands: f32,
    errors: f32,
    hits: f32,
    misses: f32,
    /// Latencies in nanoseconds; none without requests.
    p50: Option<u64>,
    p99: Option<u64>,
    memory: u64,
    memory_limit: u64,
    keys: u64,
    clients: u64,
    commands_total: u64,
    errors_total: u64,
    /// Transactions over several shards.
    spanning: f32,
    spanning_microseconds: f32,
    spanning_retries: f32,
    spanning_waits: f32,
    leased_reads: f32,
    unleased_reads: f32,
}

impl TimelinePoint {
    fn between(at: u64, before: &[Arc<CoreTotals>], after: &[Arc<CoreTotals>]) -> TimelinePoint {
        let mut point = TimelinePoint { at, ..TimelinePoint::default() };
        let mut latencies = vec![0; after.iter().map(|core| core.latencies.len()).max().unwrap_or(0)];
        for (before, after) in before.iter().zip(after) {
            let seconds = after.uptime.saturating_sub(before.uptime).as_secs_f32().max(f32::EPSILON);
            // `CONFIG RESETSTAT` makes totals fall.
            let rate = |of: fn(&CoreTotals) -> u64| of(after).saturating_sub(of(before)) as f32 / seconds;
            point.commands += rate(|core| core.commands);
            point.errors += rate(|core| core.errors);
            point.hits += rate(|core| core.store.hits);
            point.misses += rate(|core| core.store.misses);
            point.spanning += rate(|core| core.spanning[0]);
            point.spanning_microseconds += rate(|core| core.spanning[1]);
            point.spanning_retries += rate(|core| core.spanning[2]);
            point.spanning_waits += rate(|core| core.spanning[3]);
            point.leased_reads += rate(|core| core.leases[0]);
            point.unleased_reads += rate(|core| core.leases[1]);
            point.memory += after.store.memory_bytes;
            point.memory_limit += after.memory_limit;
            point.keys += after.store.keys;
            point.clients += after.clients;
            point.commands_total += after.commands;
            point.errors_total += after.errors;
            for (class, count) in after.latencies.iter().enumerate() {
                latencies[class] += count.saturating_sub(before.latencies.get(class).copied().unwrap_or(0));
            }
        }
        TimelinePoint { p50: percentile(&latencies, 50), p99: percentile(&latencies, 99), ..point }
    }
}

fn percentile(classes: &[u64], percent: u64) -> Option<u64> {
    let mut left = (classes.iter().sum::<u64>() * percent).div_ceil(100).max(1);
    let is_reached = |count: &u64| {
        left = left.saturating_sub(*count);
        left == 0
    };
    classes.iter().position(is_reached).map(end_of)
}

/// The last minutes, shared by all cores.
pub(crate) struct Timeline {
    /// Each is written by its core.
    latest: Box<[ArcSwap<CoreTotals>]>,
    /// Written by core 0.
    summed: ArcSwap<SummedSeconds>,
}

struct SummedSeconds {
    /// The oldest first.
    points: Vec<TimelinePoint>,
    /// What the last point was made of.
    totals: Vec<Arc<CoreTotals>>,
}

impl Timeline {
    pub(crate) fn new(cores: usize) -> Timeline {
        let summed = SummedSeconds { points: Vec::new(), totals: (0..cores).map(|_| Arc::default()).collect() };
        Timeline { latest: (0..cores).map(|_| ArcSwap::default()).collect(), summed: ArcSwap::from_pointee(summed) }
    }

    /// Does what is due for a core, which calls this several times a second.
    pub(crate) fn attend(&self, core: usize, uptime: Duration, totals: impl FnOnce() -> CoreTotals) {
        if self.latest[core].load().uptime.as_secs() < uptime.as_secs() {
            self.latest[core].store(Arc::new(totals()));
        }
        if core != 0 {
            return;
        }
        let (at, before) = (uptime.saturating_sub(SUM_AFTER).as_secs(), self.summed.load());
        if at > before.points.last().map_or(0, |point| point.at) {
            let totals: Vec<_> = self.latest.iter().map(|place| place.load_full()).collect();
            let kept = before.points.iter().filter(|point| point.at + KEPT_SECONDS > at).copied();
            let points = kept.chain([TimelinePoint::between(at, &before.totals, &totals)]).collect();
            self.summed.store(Arc::new(SummedSeconds { points, totals }));
        }
    }

    /// The points after that second, the oldest first.
    pub(crate) fn after(&self, second: u64) -> Vec<TimelinePoint> {
        let summed = self.summed.load();
        summed.points[summed.points.partition_point(|point| point.at <= second)..].to_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets the cores note their totals in a second, and returns its point.
    fn pass(timeline: &Timeline, second: u64, cores: &[CoreMetrics]) -> TimelinePoint {
        for uptime in [Duration::from_secs(second), Duration::from_secs(second) + SUM_AFTER] {
            for (core, metrics) in cores.iter().enumerate() {
                timeline.attend(core, uptime, || CoreTotals::new(uptime, metrics, StoreStats::default(), 0));
            }
        }
        timeline.after(second - 1)[0]
    }

    #[test]
    fn a_class_ends_at_most_a_sixteenth_above_its_latencies() {
        for ns in (0..5000).chain([1 << 20, (1 << 20) - 1, 60_000_000_000]) {
            assert!((ns..=ns + ns / STEPS).contains(&end_of(class_of(ns))), "{ns}");
        }
    }

    #[test]
    fn a_point_has_all_cores_and_only_its_own_second() {
        let (timeline, mut cores) = (Timeline::new(2), [CoreMetrics::new(), CoreMetrics::new()]);
        cores[0].record_gets(1000);
        cores[0].record_latency(Duration::from_secs(1), 1000);
        pass(&timeline, 1, &cores);
        for (core, count, ns) in [(0, 98, 1023), (1, 2, 8191)] {
            cores[core].record_gets(count);
            cores[core].record_latency(Duration::from_nanos(ns), count);
        }
        let point = pass(&timeline, 2, &cores);
        assert_eq!((point.commands, point.commands_total, point.p50, point.p99), (100.0, 1100, Some(1023), Some(8191)));
        // One core is reset, and the other is late.
        let point = pass(&timeline, 3, &[CoreMetrics::new()]);
        assert_eq!((point.commands, point.p99), (0.0, None));
    }

    #[test]
    fn old_seconds_are_dropped() {
        let (timeline, cores) = (Timeline::new(1), [CoreMetrics::new()]);
        for second in 1..=KEPT_SECONDS + 10 {
            pass(&timeline, second, &cores);
        }
        assert_eq!((timeline.after(0).len() as u64, timeline.after(0)[0].at), (KEPT_SECONDS, 11));
    }
}
