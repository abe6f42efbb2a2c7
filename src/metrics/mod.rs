//! The metrics of a core, and the page that shows them.
//!
//! Each core has plain numbers in its own memory ([`CoreMetrics`]), so recording is an addition, never an atomic
//! operation. To read the metrics, ask every core for a copy and put the copies side by side ([`NodeMetrics`]).
//! The reasons are in `docs/internals/decisions/0005-metrics-per-core.md`.
//!
//! [`render_prometheus`] writes them in Prometheus's text format. Every family appears twice: as `gridkv_core_…`
//! with a `core` label, and as the sum `gridkv_…`. So neither readers of the page nor `sum()` count anything
//! twice. We write the format ourselves, because a client library would need live, shared metrics, which cores
//! must not have. A test checks the format.
//!
//! Invariants: counters only rise; the buckets of a histogram add up to its count; the set of families does not
//! depend on what clients sent (unknown error prefixes count as `other`).
//!
//! `commands` explains which calls are timed, and which times are estimates.
//!
//! Not here: metrics of the cluster's state machines (`commands/cluster_metrics.rs` adds them to the same page);
//! `INFO`, which shows the same metrics under Redis's names; and the slow log.

pub(crate) mod commands;
mod error_codes;
pub(crate) mod latency;
mod posts;
pub(crate) mod rates;
mod read_cache;
mod report;
pub(crate) mod seldom;
pub(crate) mod slowlog;
pub(crate) mod timeline;
pub(crate) mod tools;

use std::fmt::{Display, Write};
use std::time::{Duration, Instant};

use gridkv_engine::Millis;
use gridkv_engine::command::{self, CommandId, Spec};
use gridkv_engine::disk::LogStats;
use gridkv_engine::store::{KeyCount, StoreStats};
use gridkv_net::errors::ErrorCode;
use gridkv_net::mesh::CoreId;
use hdrhistogram::Histogram;

pub(crate) use commands::{CallTime, Watch, is_refusal};
pub use commands::{Called, Times};
use commands::{Commands, place};
use error_codes::{ErrorCodes, LONGEST_CODE};
pub use gridkv_engine::hot::HotKey;
pub use posts::ShutReason;
use rates::Rates;
pub use rates::Traffic;
pub use read_cache::ReadCacheStats;

/// Prefixes of error replies that are counted by name.
pub const ERROR_KINDS: [&str; 20] = [
    "ERR",
    "WRONGTYPE",
    "OOM",
    "CROSSSLOT",
    "NOAUTH",
    "WRONGPASS",
    "NOPERM",
    "NOPROTO",
    "EXECABORT",
    "NOSCRIPT",
    "MISCONF",
    "BUSY",
    "LOADING",
    "CLUSTERDOWN",
    "TRYAGAIN",
    "TIMEOUT",
    "UNKNOWN",
    "OVERLOADED",
    "CLOCK",
    "other",
];

/// No turn should take longer, whatever a client or a disk does.
const LONG_TURN: Duration = Duration::from_millis(5);
/// Longer latencies are recorded as this.
const LONGEST: Duration = Duration::from_secs(60);
/// The latency quantiles that are reported; 1 is the maximum.
const QUANTILES: [f64; 5] = [0.5, 0.9, 0.99, 0.999, 1.0];
/// Upper bounds of the latency buckets on the metrics page, in nanoseconds.
const LATENCY_BOUNDS: [u64; 19] = [
    1_000,
    2_000,
    5_000,
    10_000,
    20_000,
    50_000,
    100_000,
    200_000,
    500_000,
    1_000_000,
    2_000_000,
    5_000_000,
    10_000_000,
    20_000_000,
    50_000_000,
    100_000_000,
    200_000_000,
    500_000_000,
    1_000_000_000,
];

/// The metrics of one core. Only its core changes them, without any sharing; a copy may go anywhere.
#[derive(Clone, Debug, Default)]
pub struct CoreMetrics {
    commands: Commands,
    /// Calls by code on the core that are not in `commands` yet, so that counting one is a single addition.
    pub(crate) gets_in_place: u64,
    pub(crate) sets_in_place: u64,
    /// The keys of the databases from 16 on. Those behind its end have none.
    pub(crate) further_databases: Vec<KeyCount>,
    errors: [u64; ERROR_KINDS.len()],
    /// The errors of the last kind, by their codes.
    other_errors: ErrorCodes,
    latency: RequestLatency,
    latency_sum_ns: u64,
    rates: Rates,
    /// Number of requests in each batch from siblings.
    pub batch_sizes: Sizes,
    /// Requests to siblings that were answered.
    pub hops: u64,
    /// Requests served for siblings.
    pub hops_served: u64,
    /// Requests served for foreign threads.
    pub foreign: u64,
    /// Writes that foreign threads have posted, instead of waiting for this core.
    pub posted: u64,
    /// Why the core takes no posted writes, or has not taken the last write that way. In a sum it is that of any core.
    pub shut_for: Option<ShutReason>,
    /// Reads of this core's keys in the caches of foreign threads.
    pub read_cache: ReadCacheStats,
    /// The data on disk.
    pub disk: OnDisk,
    /// Batches sent to siblings, with requests or replies.
    pub batches: u64,
    /// How often this core woke a sleeping sibling.
    pub wakes: u64,
    /// Turns that had work.
    pub busy_turns: u64,
    /// Their time.
    pub(crate) busy_time: Duration,
    /// Turns without work.
    pub idle_turns: u64,
    /// The longest time from one turn to the next while the core was awake: so long clients may have waited.
    pub longest_turn: Duration,
    /// Turns longer than 5 ms.
    pub long_turns: u64,
    /// How often this core went to sleep.
    pub sleeps: u64,
    /// System calls that have submitted the work of sockets, or waited for it.
    pub(crate) ring_calls: u64,
    /// Blocks that this core's thread has asked the allocator for, if that counts them.
    pub(crate) allocations: u64,
    /// Requests that panicked.
    pub panics: u64,
    /// Commands, transactions and scripts for which this core could hold others.
    pub holds: u64,
    /// Transactions that ran in parts.
    pub split_transactions: u64,
    /// Transactions over several shards of a cluster that this core has coordinated.
    pub spanning_transactions: u64,
    /// The time that they have taken.
    pub spanning_microseconds: u64,
    /// How often one of them has begun again.
    pub spanning_retries: u64,
    /// How often one has waited for a lock, and kept its own.
    pub spanning_waits: u64,
    /// Keys that linearizable reads have found under a [lease](crate::Builder::read_leases), in read caches too.
    pub leased_reads: u64,
    /// Keys that they have read without one, while leases were on. Reads at level `all` do not count.
    pub unleased_reads: u64,
    /// Changes given to readers of the change feed.
    pub feed_changes: u64,
    /// Of these, resets.
    pub feed_resets: u64,
    /// Open connections.
    pub connections: u64,
    /// Connections accepted.
    pub connections_total: u64,
    /// Connections that this core has taken over from a sibling.
    pub connections_moved: u64,
    /// GETs that it has answered from a copy of a sibling's hot key.
    pub hot_copy_hits: u64,
    /// Connections refused because the limit of clients or of HTTP was reached.
    pub connections_refused: u64,
    /// Bytes received from clients.
    pub bytes_in: u64,
    /// Bytes sent to clients.
    pub bytes_out: u64,
    /// Waiting messages of foreign threads.
    pub inbox_depth: u64,
    /// Pending requests to siblings.
    pub lane_depth: u64,
    /// Bytes of replies that wait for clients.
    pub output_bytes: u64,
    /// Bytes that count against `maxmemory_clients`. Core 0 reports those of the whole node.
    pub client_memory_bytes: u64,
    /// This core's part of the bytes besides data that count against `maxmemory`.
    pub memory_overhead_bytes: u64,
    /// The part of the store's bytes that its tables take.
    pub(crate) table_bytes: u64,
    /// Limit in bytes for this core's data; 0 means no limit.
    pub max_memory: u64,
    /// The store's metrics; filled in when a copy is made.
    pub store: StoreStats,
    /// The hot keys, the hottest first; filled in when a copy is made. They are users' data, so neither the metrics
    /// page nor `serde` shows them.
    pub hot_keys: Vec<HotKey>,
}

impl CoreMetrics {
    /// Creates metrics that are all zero.
    pub fn new() -> CoreMetrics {
        CoreMetrics::default()
    }

    /// Counts `count` calls of `spec`. Returns whether the last of them should be timed as a sample, with
    /// `Watch::sample`.
    #[inline]
    pub(crate) fn record_command(&mut self, spec: &Spec, count: u64) -> bool {
        self.commands.count(place(spec.id), count)
    }

    /// Counts `count` reads that were not commands of a client; otherwise as [`CoreMetrics::record_command`].
    #[inline]
    pub(crate) fn record_gets(&mut self, count: u64) -> bool {
        self.commands.count(place(CommandId::GET), count)
    }

    /// Uncounts a read that was begun and has to wait: it is counted again when it runs.
    pub(crate) fn take_back_get(&mut self) {
        self.commands.take_back(place(CommandId::GET));
    }

    /// Counts `count` writes that were not commands of a client; otherwise as [`CoreMetrics::record_command`].
    #[inline]
    pub(crate) fn record_sets(&mut self, count: u64) -> bool {
        self.commands.count(place(CommandId::SET), count)
    }

    /// Counts `count` deletes that were not commands of a client; otherwise as [`CoreMetrics::record_command`].
    #[inline]
    pub(crate) fn record_deletes(&mut self, count: u64) -> bool {
        self.commands.count(place(CommandId::DEL), count)
    }

    /// Adds the calls in place to those of their commands. Must run before the metrics are read.
    pub(crate) fn count_in_place(&mut self) {
        self.commands.count(place(CommandId::GET), std::mem::take(&mut self.gets_in_place));
        self.commands.count(place(CommandId::SET), std::mem::take(&mut self.sets_in_place));
    }

    /// Whether the next call of this command should be timed as a sample.
    #[inline]
    pub(crate) fn is_next_due(&self, id: CommandId) -> bool {
        self.commands.is_next_due(place(id))
    }

    /// Records the end of a counted and timed call, or of `together` calls.
    pub(crate) fn record_time(&mut self, id: CommandId, watch: &Watch, together: u64) {
        self.commands.stop(place(id), watch, together);
    }

    /// The time of a call that ends now.
    pub(crate) fn time_of(&mut self, watch: &Watch) -> CallTime {
        self.commands.time_of(watch)
    }

    /// Records the time of a counted call.
    pub(crate) fn record_took(&mut self, id: CommandId, time: impl Into<CallTime>) {
        self.commands.add_time(place(id), time.into(), 1);
    }

    /// Counts a request that was refused before it ran. [`CoreMetrics::record_error`] counts its error text.
    pub(crate) fn record_rejected(&mut self, id: CommandId) {
        self.commands.reject(place(id));
    }

    /// Counts a failed call, which was already counted as a call. [`CoreMetrics::record_error`] counts its error text.
    pub(crate) fn record_failed(&mut self, id: CommandId) {
        self.commands.fail(place(id));
    }

    /// Records that a counted call ended with the error `text`. If the text means that nothing was done, the call
    /// counts as rejected and no longer as a call; otherwise it has failed. Returns whether it is still a call.
    /// [`CoreMetrics::record_error`] counts the text itself.
    #[cold]
    pub(crate) fn record_end(&mut self, id: CommandId, text: &[u8]) -> bool {
        let ran = !is_refusal(text);
        if ran {
            self.commands.fail(place(id));
        } else {
            self.commands.take_back(place(id));
            self.commands.reject(place(id));
        }
        ran
    }

    /// Counts an error reply to a client; `text` begins with its prefix.
    #[cold]
    pub(crate) fn record_error(&mut self, text: &[u8]) {
        self.record_errors(text, 1);
    }

    /// Counts so many, or takes back one that nobody has seen yet.
    pub(crate) fn record_errors(&mut self, text: &[u8], errors: i64) {
        let (prefix, other) = (ErrorCode::word(text), ERROR_KINDS.len() - 1);
        let kind = match ERROR_KINDS[..other].iter().position(|kind| kind.as_bytes() == prefix) {
            Some(kind) => kind,
            // An error without a code counts as `ERR`.
            None if prefix.len() == text.len() || prefix.len() > LONGEST_CODE => 0,
            None => {
                self.other_errors.count(prefix, errors);
                other
            }
        };
        self.errors[kind] = self.errors[kind].saturating_add_signed(errors);
    }

    /// Records that `count` requests of clients were answered, each `elapsed` after it was read.
    #[inline]
    pub(crate) fn record_latency(&mut self, elapsed: Duration, count: u64) {
        let ns = (elapsed.as_nanos() as u64).max(1);
        self.latency_sum_ns = self.latency_sum_ns.saturating_add(ns.saturating_mul(count));
        self.latency.0.saturating_record_n(ns, count);
    }

    /// Records the end of a turn: whether it had work, the batches sent, and the siblings woken.
    #[inline]
    pub(crate) fn record_turn(&mut self, busy: bool, batches: u32, wakes: u32) {
        if busy {
            self.busy_turns += 1;
            self.batches += u64::from(batches);
            self.wakes += u64::from(wakes);
        } else {
            self.idle_turns += 1;
        }
    }

    /// Records how long a turn took, with the tasks that ran after the turn before it.
    #[inline]
    pub(crate) fn record_turn_time(&mut self, took: Duration) {
        if took > self.longest_turn {
            self.longest_turn = took;
        }
        self.long_turns += u64::from(took > LONG_TURN);
    }

    /// Counts a batch of `count` replies from a sibling.
    #[inline]
    pub(crate) fn record_replies(&mut self, _from: CoreId, count: usize) {
        self.hops += count as u64;
    }

    /// Counts a batch of `count` requests from a sibling.
    #[inline]
    pub(crate) fn record_served(&mut self, count: usize) {
        self.hops_served += count as u64;
        self.batch_sizes.record(count as u64);
    }

    /// Counts a batch of `count` requests from a foreign thread.
    #[inline]
    pub(crate) fn record_foreign(&mut self, count: usize) {
        self.foreign += count as u64;
    }

    /// The statistics of each command that was used.
    pub fn commands(&self) -> impl Iterator<Item = (&'static Spec, Called<'_>)> + '_ {
        let all = (0..self.commands.len()).map(|at| (at, self.commands.called(at)));
        let asked =
            all.filter(|(_, called)| called.calls + called.rejected + called.failed > 0 || called.times.is_some());
        asked.filter_map(|(at, called)| Some((command::by_id(CommandId(at as u16))?, called)))
    }

    /// Number of calls of all commands.
    pub fn operations(&self) -> u64 {
        self.commands.calls()
    }

    /// Error replies by prefix, in the order of [`ERROR_KINDS`].
    pub fn errors(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        ERROR_KINDS.into_iter().zip(self.errors)
    }

    /// The same, with each code of the kind `other` by itself, and without those that did not occur.
    pub(crate) fn errors_by_code(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let named = self.errors().take(ERROR_KINDS.len() - 1).filter(|(_, count)| *count > 0);
        named.map(|(kind, count)| (kind.as_bytes(), count)).chain(self.other_errors.iter())
    }

    /// Time from reading a request to having its answer, in nanoseconds.
    pub fn latency(&self) -> &Histogram<u64> {
        &self.latency.0
    }

    /// Records the present totals now and then, for [`CoreMetrics::per_second`].
    pub(crate) fn note_traffic(&mut self, now: Instant) {
        if self.rates.is_due(now) {
            self.count_in_place();
            let (operations, bytes_in, bytes_out) =
                (self.operations() as f64, self.bytes_in as f64, self.bytes_out as f64);
            self.rates.note(now, Traffic { operations, bytes_in, bytes_out });
        }
    }

    /// The core's present traffic, averaged over the last 1.5 s.
    pub fn per_second(&self) -> Traffic {
        self.rates.per_second()
    }

    /// Resets every counter to zero. States (connections, depths, data) stay.
    pub(crate) fn reset(&mut self) {
        let CoreMetrics { connections, inbox_depth, lane_depth, output_bytes, max_memory, store, .. } = *self;
        *self =
            CoreMetrics { connections, inbox_depth, lane_depth, output_bytes, max_memory, store, ..CoreMetrics::new() };
    }

    /// Adds the metrics of another core.
    pub fn add(&mut self, other: &CoreMetrics) {
        self.commands.add(&other.commands);
        for (sum, part) in self.errors.iter_mut().zip(other.errors) {
            *sum += part;
        }
        other.other_errors.iter().for_each(|(code, errors)| self.other_errors.count(code, errors as i64));
        self.latency.0.add(&other.latency.0).expect("all cores use the same bounds");
        self.latency_sum_ns = self.latency_sum_ns.saturating_add(other.latency_sum_ns);
        self.longest_turn = self.longest_turn.max(other.longest_turn);
        self.disk.log.longest_append = self.disk.log.longest_append.max(other.disk.log.longest_append);
        self.batch_sizes.add(&other.batch_sizes);
        self.table_bytes += other.table_bytes;
        self.shut_for = self.shut_for.or(other.shut_for);
        self.spanning_microseconds += other.spanning_microseconds;
        for number in &NUMBERS {
            (number.add)(self, (number.get)(other));
        }
        let further = &mut self.further_databases;
        further.resize(further.len().max(other.further_databases.len()), KeyCount::default());
        for (sum, part) in self.store.databases.iter_mut().chain(further).zip(other.keys_by_database()) {
            sum.keys += part.keys;
            sum.expiring += part.expiring;
        }
        self.hot_keys.extend_from_slice(&other.hot_keys);
        HotKey::rank(&mut self.hot_keys);
    }

    /// How many keys the databases have, from 0 on. Unlike `store.databases`, it goes beyond 15 if those have keys.
    pub fn keys_by_database(&self) -> impl Iterator<Item = &KeyCount> {
        self.store.databases.iter().chain(&self.further_databases)
    }
}

/// Times in nanoseconds, up to [`LONGEST`].
#[derive(Clone, Debug)]
struct RequestLatency(Histogram<u64>);

impl Default for RequestLatency {
    fn default() -> RequestLatency {
        RequestLatency(Histogram::new_with_bounds(1, LONGEST.as_nanos() as u64, 2).expect("the bounds are in order"))
    }
}

/// Metrics of a core's data on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OnDisk {
    /// Whether the core keeps data on disk.
    pub kept: bool,
    /// Statistics of its log and snapshots.
    pub log: LogStats,
    /// Whether a snapshot is being taken.
    pub snapshotting: bool,
    /// When the last snapshot ended, or the node started, in unix milliseconds.
    pub last_snapshot: Millis,
    /// Whether the last snapshot failed.
    pub failed: bool,
    /// Number of finished snapshots.
    pub snapshots: u64,
    /// How long the last one took.
    pub snapshot_took: Option<Duration>,
    /// Writes of this run that are in the last snapshot.
    pub snapshot_writes: u64,
    /// 1 while the core refuses writes because the disk is nearly full.
    pub full_cores: u64,
    /// 1 while its last snapshot has failed.
    pub failing_cores: u64,
    /// Free bytes of the disk. Only the first core tells them.
    pub free_bytes: u64,
    /// Bytes of replaced files that are still kept. Only the first core tells them.
    pub history_bytes: u64,
}

/// Counts sizes in classes that double: 1, 2, 3–4, 5–8, and so on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Class `i` counts sizes up to `2^i`; the last also counts everything larger.
    classes: [u64; SIZE_CLASSES],
    sum: u64,
}

/// Batches hold at most a few thousand requests, so the classes end at 2^15.
const SIZE_CLASSES: usize = 16;

impl Sizes {
    /// Records a batch of `size` requests; an empty one counts like size 1.
    #[inline]
    pub(crate) fn record(&mut self, size: u64) {
        let class = (u64::BITS - size.saturating_sub(1).leading_zeros()) as usize;
        self.classes[class.min(SIZE_CLASSES - 1)] += 1;
        self.sum += size;
    }

    /// Number of recorded sizes.
    pub fn count(&self) -> u64 {
        self.classes.iter().sum()
    }

    /// Sum of the recorded sizes.
    pub fn sum(&self) -> u64 {
        self.sum
    }

    fn add(&mut self, other: &Sizes) {
        for (sum, part) in self.classes.iter_mut().zip(other.classes) {
            *sum += part;
        }
        self.sum += other.sum;
    }
}

/// The metrics of a node: a copy from every core. Each copy is consistent, but they were made at slightly
/// different times.
///
/// `serde` uses the names of the metrics page without `gridkv_`: `total` for the sum of all cores, and `cores` for
/// each core.
#[derive(Clone, Debug)]
pub struct NodeMetrics {
    /// The metrics of each core, in order.
    pub cores: Vec<CoreMetrics>,
    /// Time since the node started.
    pub uptime: Duration,
}

impl NodeMetrics {
    /// The sum over all cores.
    pub fn total(&self) -> CoreMetrics {
        let mut total = CoreMetrics::new();
        for core in &self.cores {
            total.add(core);
        }
        total
    }

    /// The node's present traffic, averaged over the last 1.5 s.
    pub fn per_second(&self) -> Traffic {
        self.cores.iter().map(CoreMetrics::per_second).fold(Traffic::default(), Traffic::add)
    }

    /// The hot keys of all cores, the hottest first: each gets at least 0.5 % of the reads and writes of its core. In a
    /// cluster they come from the requests that this node's clients and application made.
    pub fn hot_keys(&self) -> Vec<HotKey> {
        let mut keys: Vec<HotKey> = self.cores.iter().flat_map(|core| &core.hot_keys).cloned().collect();
        HotKey::rank(&mut keys);
        keys
    }

    /// Number of keys in the node.
    pub fn keys(&self) -> u64 {
        self.cores.iter().map(|core| core.store.keys).sum()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetricKind {
    Counter,
    Gauge,
}

/// A metric on the page, read from each core's `T`.
pub(crate) struct Number<T> {
    /// Without the prefix `gridkv_` or `gridkv_core_`.
    pub(crate) name: &'static str,
    pub(crate) kind: MetricKind,
    pub(crate) help: &'static str,
    pub(crate) get: fn(&T) -> u64,
    pub(crate) add: fn(&mut T, u64),
}

macro_rules! number {
    ($kind:ident $name:literal $help:literal, $($field:tt)+) => {
        $crate::metrics::Number {
            name: $name,
            kind: $crate::metrics::MetricKind::$kind,
            help: $help,
            get: |metrics| metrics.$($field)+,
            add: |metrics, part| metrics.$($field)+ += part,
        }
    };
}
pub(crate) use number;

/// Every plain metric. The sum and the page both use this table, so they cannot differ.
static NUMBERS: [Number<CoreMetrics>; 62] = [
    number!(Gauge "keys" "Keys that can be read.", store.keys),
    number!(Gauge "expiring_keys" "Keys with an expiry.", store.expiring),
    number!(Gauge "tombstones" "Tombstones: deletes remembered for replicas.", store.tombstones),
    number!(Gauge "tombstone_bytes" "Bytes used by tombstones.", store.tombstone_bytes),
    number!(Gauge "memory_bytes" "Bytes used by entries and tables.", store.memory_bytes),
    number!(Gauge "memory_limit_bytes" "Memory limit for data; 0 means no limit.", max_memory),
    number!(Counter "hits_total" "Reads that found their key.", store.hits),
    number!(Counter "misses_total" "Reads that did not find their key.", store.misses),
    number!(Counter "writes_total" "Writes done, deletes included.", store.writes),
    number!(Counter "refused_writes_total" "Writes refused by the memory limit, or by a disk that is nearly full.", store.refused),
    number!(Counter "expired_keys_total" "Entries that expired.", store.expired),
    number!(Counter "evicted_keys_total" "Entries evicted to make room.", store.evicted),
    number!(Counter "panics_total" "Requests that panicked and were answered with an error.", panics),
    number!(Counter "connections_moved_total" "Connections that moved to another core.", connections_moved),
    number!(Counter "hot_copy_hits_total" "GETs answered from a copy of another core's hot key.", hot_copy_hits),
    number!(Counter "holds_total" "Commands, transactions and scripts that locked keys of several cores.", holds),
    number!(Counter "split_transactions_total" "Transactions that ran in parts, and so were not atomic.", split_transactions),
    number!(Counter "spanning_transactions_total" "Transactions over several shards of a cluster.", spanning_transactions),
    number!(Counter "spanning_retries_total" "Further tries of transactions over several shards.", spanning_retries),
    number!(Counter "spanning_waits_total" "Waits of transactions over several shards for a lock.", spanning_waits),
    number!(Counter "leased_reads_total" "Keys that were read under a lease, without a message.", leased_reads),
    number!(Counter "unleased_reads_total" "Keys that were read without a lease while leases were on.", unleased_reads),
    number!(Counter "feed_changes_total" "Changes given to readers of the change feed.", feed_changes),
    number!(Counter "feed_resets_total" "Resets given to readers of the change feed; a copy follows each.", feed_resets),
    number!(Gauge "connections" "Client connections open.", connections),
    number!(Counter "connections_total" "Client connections accepted.", connections_total),
    number!(Counter "connections_refused_total" "Connections refused because of a limit, HTTP included.",
        connections_refused),
    number!(Counter "received_bytes_total" "Bytes received from clients.", bytes_in),
    number!(Counter "sent_bytes_total" "Bytes sent to clients.", bytes_out),
    number!(Gauge "output_bytes" "Bytes held for clients that do not read: replies, and requests behind them.", output_bytes),
    number!(Gauge "client_memory_bytes" "Bytes that count against maxmemory_clients; all are shown at core 0.", client_memory_bytes),
    number!(Gauge "memory_overhead_bytes" "Bytes besides data that count against maxmemory.", memory_overhead_bytes),
    number!(Counter "hops_total" "Requests that other cores of this node answered.", hops),
    number!(Counter "hops_served_total" "Requests served for other cores of this node.", hops_served),
    number!(Counter "foreign_requests_total" "Requests served for threads of the application.", foreign),
    number!(Counter "posted_writes_total" "Writes that threads of the application did without waiting for a core.", posted),
    number!(Counter "read_cache_hits_total" "Reads that threads of the application answered from their caches.",
        read_cache.hits),
    number!(Counter "read_cache_misses_total" "Reads that missed those caches.", read_cache.misses),
    number!(Gauge "read_cache_bytes" "Bytes of those caches; all are shown at core 0.", read_cache.bytes),
    number!(Gauge "read_cache_limit_bytes" "Limit of those bytes, 0 if off; shown at core 0.", read_cache.limit_bytes),
    number!(Counter "batches_total" "Batches of requests sent to other cores of this node.", batches),
    number!(Counter "wakes_total" "Times that a core woke another one.", wakes),
    number!(Gauge "inbox_depth" "Messages from threads of the application that wait.", inbox_depth),
    number!(Gauge "lane_depth" "Requests on their way to other cores of this node.", lane_depth),
    number!(Counter "busy_turns_total" "Turns of the event loop that found work.", busy_turns),
    number!(Counter "idle_turns_total" "Turns of the event loop that found no work.", idle_turns),
    number!(Counter "long_turns_total" "Turns of the event loop that took longer than 5 ms.", long_turns),
    number!(Counter "sleeps_total" "Times that a core went to sleep.", sleeps),
    number!(Counter "ring_calls_total" "System calls that submitted the work of sockets, or waited for it.", ring_calls),
    number!(Counter "allocations_total" "Blocks that cores asked the allocator for; 0 in an application.", allocations),
    number!(Counter "log_written_bytes_total" "Bytes appended to the log on disk.", disk.log.written),
    number!(Counter "log_synced_bytes_total" "Bytes of the log that were synced to disk.", disk.log.synced),
    number!(Counter "log_syncs_total" "Times the log was synced.", disk.log.syncs),
    number!(Gauge "log_since_snapshot_bytes" "Bytes of the log since the last snapshot; a start has to read them.",
        disk.log.since_snapshot),
    number!(Counter "snapshots_total" "Snapshots finished.", disk.log.snapshots),
    number!(Counter "snapshots_failed_total" "Snapshots that failed.", disk.log.failed_snapshots),
    number!(Gauge "snapshot_bytes" "Size of the last snapshot.", disk.log.snapshot_bytes),
    number!(Gauge "snapshots_failing" "Cores whose last snapshot has failed.", disk.failing_cores),
    number!(Gauge "disk_full" "Cores that refuse writes because the disk is nearly full.", disk.full_cores),
    number!(Counter "disk_refused_writes_total" "Writes refused because the disk was nearly full.", store.refused_by_disk),
    number!(Gauge "disk_free_bytes" "Free bytes of the disk with the data; shown at core 0.", disk.free_bytes),
    number!(Gauge "history_bytes" "Bytes of replaced files that are still kept; shown at core 0.", disk.history_bytes),
];

/// The metrics page in Prometheus's text format, version 0.0.4.
pub fn render_prometheus(node: &NodeMetrics) -> String {
    page(node).text
}

/// Creates that page, to which more can be added.
pub(crate) fn page(node: &NodeMetrics) -> MetricsPage {
    let (cores, total) = (&node.cores, node.total());
    let mut page = MetricsPage { text: String::with_capacity(16 << 10) };
    page.family("gridkv_build_info", "gauge", "Always 1; the label is the version.");
    page.sample("gridkv_build_info", &[("version", env!("CARGO_PKG_VERSION"))], 1);
    page.family("gridkv_uptime_seconds", "gauge", "Time since the node started.");
    page.sample("gridkv_uptime_seconds", &[], node.uptime.as_secs_f64());
    page.family("gridkv_cores", "gauge", "Cores that own shards.");
    page.sample("gridkv_cores", &[], node.cores.len());

    page.numbers(&NUMBERS, cores, &total);
    if let Some(oldest) = cores.iter().filter(|core| core.disk.kept).map(|core| core.disk.last_snapshot).min() {
        let help = "The last time at which every core had a snapshot; without one, the node's start.";
        page.single("gridkv_last_snapshot_timestamp_seconds", MetricKind::Gauge, help, oldest / 1000);
    }
    let help = "Cores that take no posted writes of the application, by reason.";
    page.family("gridkv_shut_cores", "gauge", help);
    for reason in ShutReason::ALL {
        let shut = cores.iter().filter(|core| core.shut_for == Some(reason)).count();
        page.sample("gridkv_shut_cores", &[("reason", reason.name())], shut);
    }
    let help = "The longest turn of the event loop since the start or CONFIG RESETSTAT.";
    page.both("longest_turn_seconds", "gauge", help, cores, &total, |page, name, labels, metrics| {
        page.sample(name, labels, metrics.longest_turn.as_secs_f64());
    });
    let help = "The time that transactions over several shards have taken.";
    page.both("spanning_duration_seconds_total", "counter", help, cores, &total, |page, name, labels, metrics| {
        page.sample(name, labels, metrics.spanning_microseconds as f64 / 1e6);
    });
    let help = "The longest time that one append to a log has taken. Replies wait for it.";
    page.both("log_longest_append_seconds", "gauge", help, cores, &total, |page, name, labels, metrics| {
        page.sample(name, labels, metrics.disk.log.longest_append.as_secs_f64());
    });
    let mut by_command = |name: &str, help: &str, value: fn(Called<'_>) -> Option<f64>| {
        page.both(name, "counter", help, cores, &total, |page, name, labels, metrics| {
            for (command, value) in metrics.commands().filter_map(|(spec, called)| Some((spec.name, value(called)?))) {
                page.sample(name, &[labels, &[("command", command)]].concat(), value);
            }
        });
    };
    by_command("commands_total", "Calls by command.", |called| Some(called.calls as f64));
    let help = "Calls that failed, by command.";
    by_command("commands_failed_total", help, |called| (called.failed > 0).then_some(called.failed as f64));
    let help = "Requests refused before they ran, by command; not counted as calls.";
    by_command("commands_rejected_total", help, |called| (called.rejected > 0).then_some(called.rejected as f64));
    let help = "Time that calls took, by command; for short commands, estimated from a sample.";
    by_command("commands_duration_seconds_total", help, |called| Some(called.times?.total().as_secs_f64()));
    page.both("errors_total", "counter", "Error replies by prefix.", cores, &total, |page, name, labels, metrics| {
        for (kind, count) in metrics.errors() {
            page.sample(name, &[labels, &[("kind", kind)]].concat(), count);
        }
    });
    let help = "Requests per batch from another core of this node.";
    page.both("batch_size", "histogram", help, cores, &total, |page, name, labels, metrics| {
        let sizes = &metrics.batch_sizes;
        let last = SIZE_CLASSES - 1;
        let classes = sizes.classes[..last].iter().enumerate().map(|(i, count)| ((1u64 << i).to_string(), *count));
        page.histogram(name, labels, classes, sizes.count(), sizes.sum() as f64);
    });
    let help = "Time from reading a client's request until its answer is ready.";
    page.both("request_duration_seconds", "histogram", help, cores, &total, |page, name, labels, metrics| {
        let counts = within_bounds(metrics.latency());
        let buckets = LATENCY_BOUNDS.iter().zip(counts).map(|(ns, count)| ((*ns as f64 / 1e9).to_string(), count));
        page.histogram(name, labels, buckets, metrics.latency().len(), metrics.latency_sum_ns as f64 / 1e9);
    });
    let help = "Quantiles of the time of all requests since the start, accurate to 1 %.";
    let name = "gridkv_request_latency_seconds";
    page.family(name, "summary", help);
    for quantile in QUANTILES {
        let ns = total.latency.0.value_at_quantile(quantile);
        page.sample(name, &[("quantile", &quantile.to_string())], ns as f64 / 1e9);
    }
    page
}

/// Number of values in each interval of [`LATENCY_BOUNDS`]; omits larger values.
fn within_bounds(latency: &Histogram<u64>) -> [u64; LATENCY_BOUNDS.len()] {
    let mut counts = [0; LATENCY_BOUNDS.len()];
    for cell in latency.iter_recorded() {
        // A cell counts at its lower end, so that a bound inside a cell includes the values that are exactly on it.
        let from = latency.lowest_equivalent(cell.value_iterated_to());
        if let Some(bucket) = LATENCY_BOUNDS.iter().position(|bound| from <= *bound) {
            counts[bucket] += cell.count_since_last_iteration();
        }
    }
    counts
}

impl MetricKind {
    fn text(self) -> &'static str {
        match self {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
        }
    }
}

type Labels<'a> = &'a [(&'a str, &'a str)];

/// A page under construction.
pub(crate) struct MetricsPage {
    text: String,
}

impl MetricsPage {
    /// The text of the page.
    pub(crate) fn text(self) -> String {
        self.text
    }

    /// Writes plain metrics, per core and as a sum.
    pub(crate) fn numbers<T>(&mut self, numbers: &[Number<T>], cores: &[T], total: &T) {
        for number in numbers {
            self.both(number.name, number.kind.text(), number.help, cores, total, |page, name, labels, metrics| {
                page.sample(name, labels, (number.get)(metrics));
            });
        }
    }

    /// Writes a family with one sample.
    pub(crate) fn single(&mut self, name: &str, kind: MetricKind, help: &str, value: impl Display) {
        self.family(name, kind.text(), help);
        self.sample(name, &[], value);
    }

    /// Writes a family with a sample for each value of one label; nothing if there are none.
    pub(crate) fn labelled(
        &mut self,
        name: &str,
        kind: MetricKind,
        help: &str,
        label: &str,
        samples: impl Iterator<Item = (String, f64)>,
    ) {
        for (at, (text, value)) in samples.enumerate() {
            if at == 0 {
                self.family(name, kind.text(), help);
            }
            self.sample(name, &[(label, &text)], value);
        }
    }

    /// Writes a family per core, and one for the sum.
    fn both<T>(
        &mut self,
        name: &str,
        kind: &str,
        help: &str,
        cores: &[T],
        total: &T,
        write: impl Fn(&mut MetricsPage, &str, Labels<'_>, &T),
    ) {
        let sum = format!("gridkv_{name}");
        self.family(&sum, kind, help);
        write(self, &sum, &[], total);
        let each = format!("gridkv_core_{name}");
        self.family(&each, kind, &format!("Per core: {help}"));
        for (core, metrics) in cores.iter().enumerate() {
            write(self, &each, &[("core", &core.to_string())], metrics);
        }
    }

    fn family(&mut self, name: &str, kind: &str, help: &str) {
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        self.push(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
    }

    fn sample(&mut self, name: &str, labels: Labels<'_>, value: impl Display) {
        self.push(format_args!("{name}"));
        let mut before = '{';
        for (label, text) in labels {
            let text = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            self.push(format_args!("{before}{label}=\"{text}\""));
            before = ',';
        }
        let close = if labels.is_empty() { "" } else { "}" };
        self.push(format_args!("{close} {value}\n"));
    }

    /// Writes a histogram. `buckets` are upper bounds with the number of values in each, ascending, without the
    /// last (`+Inf`).
    fn histogram(
        &mut self,
        name: &str,
        labels: Labels<'_>,
        buckets: impl Iterator<Item = (String, u64)>,
        count: u64,
        sum: f64,
    ) {
        let bucket = format!("{name}_bucket");
        let mut below = 0;
        for (bound, inside) in buckets {
            below += inside;
            self.sample(&bucket, &[labels, &[("le", &bound)]].concat(), below);
        }
        self.sample(&bucket, &[labels, &[("le", "+Inf")]].concat(), count);
        self.sample(&format!("{name}_sum"), labels, sum);
        self.sample(&format!("{name}_count"), labels, count);
    }

    fn push(&mut self, text: std::fmt::Arguments<'_>) {
        self.text.write_fmt(text).expect("a String takes everything");
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn busy_core() -> CoreMetrics {
        let mut metrics = CoreMetrics::new();
        metrics.record_command(command::lookup(b"GET").unwrap(), 7);
        metrics.record_sets(3);
        metrics.record_error(b"OOM command not allowed");
        metrics.record_error(b"STRANGE thing");
        for (us, count) in [(1, 64), (30, 2), (1_500, 1), (120_000_000, 1)] {
            metrics.record_latency(Duration::from_micros(us), count);
        }
        metrics.record_served(1);
        metrics.record_served(64);
        metrics.record_served(1_000_000);
        metrics.record_turn(true, 2, 1);
        metrics.panics += 1;
        metrics.store = StoreStats { keys: 5, memory_bytes: 1 << 40, ..StoreStats::default() };
        metrics
    }

    pub(crate) fn node() -> NodeMetrics {
        NodeMetrics { cores: vec![busy_core(), CoreMetrics::new(), busy_core()], uptime: Duration::from_millis(1500) }
    }

    /// A parsed sample line.
    #[derive(Debug)]
    pub(crate) struct Sample {
        pub(crate) name: String,
        labels: Vec<(String, String)>,
        value: f64,
    }

    fn is_name(text: &str) -> bool {
        !text.is_empty()
            && !text.starts_with(|c: char| c.is_ascii_digit())
            && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == ':')
    }

    fn parse_sample(line: &str) -> Sample {
        let (series, value) = line.rsplit_once(' ').unwrap_or_else(|| panic!("no value: {line}"));
        let (name, labels) = match series.split_once('{') {
            Some((name, rest)) => (name, rest.strip_suffix('}').unwrap_or_else(|| panic!("labels end: {line}"))),
            None => (series, ""),
        };
        assert!(is_name(name), "{line}");
        let mut parsed = Vec::new();
        let mut rest = labels;
        while !rest.is_empty() {
            let (label, after) = rest.split_once("=\"").unwrap_or_else(|| panic!("a label has a value: {line}"));
            assert!(is_name(label) && !label.contains(':'), "{line}");
            let mut text = String::new();
            let mut chars = after.char_indices();
            let end = loop {
                match chars.next().unwrap_or_else(|| panic!("the value ends: {line}")) {
                    (at, '"') => break at,
                    (_, '\\') => match chars.next().map(|(_, c)| c) {
                        Some('n') => text.push('\n'),
                        Some(c @ ('\\' | '"')) => text.push(c),
                        other => panic!("escaped {other:?}: {line}"),
                    },
                    (_, c) => text.push(c),
                }
            };
            parsed.push((label.to_owned(), text));
            rest = &after[end + 1..];
            rest = match rest.strip_prefix(',') {
                Some(more) => more,
                None if rest.is_empty() => rest,
                None => panic!("a comma between labels: {line}"),
            };
        }
        let value = value.parse().unwrap_or_else(|_| panic!("a number: {line}"));
        Sample { name: name.to_owned(), labels: parsed, value }
    }

    /// Parses a page as strictly as the format's description: each family appears once and in one piece, described
    /// before its samples; no series appears twice; histograms add up.
    pub(crate) fn parse_page(page: &str) -> Vec<Sample> {
        assert!(page.ends_with('\n'));
        let mut kinds: BTreeMap<String, String> = BTreeMap::new();
        let mut series = BTreeSet::new();
        let mut samples: Vec<Sample> = Vec::new();
        let mut current = String::new();
        let mut help = None;
        for line in page.lines() {
            if let Some(text) = line.strip_prefix("# HELP ") {
                let (name, text) = text.split_once(' ').expect("a name and a text");
                assert!(is_name(name) && !text.is_empty(), "{line}");
                help = Some(name.to_owned());
            } else if let Some(text) = line.strip_prefix("# TYPE ") {
                let (name, kind) = text.split_once(' ').expect("a name and a type");
                assert_eq!(help.take().as_deref(), Some(name), "HELP comes before TYPE");
                assert!(["counter", "gauge", "histogram", "summary"].contains(&kind), "{line}");
                assert_eq!(kind == "counter", name.ends_with("_total"), "{line}");
                assert!(kinds.insert(name.to_owned(), kind.to_owned()).is_none(), "twice: {line}");
                current = name.to_owned();
            } else {
                let sample = parse_sample(line);
                let suffix = sample.name.strip_prefix(&current).unwrap_or_else(|| panic!("outside its family: {line}"));
                match kinds[&current].as_str() {
                    "histogram" => assert!(["_bucket", "_sum", "_count"].contains(&suffix), "{line}"),
                    _ => assert!(suffix.is_empty(), "{line}"),
                }
                let mut labels = sample.labels.clone();
                labels.sort();
                assert!(series.insert((sample.name.clone(), labels)), "twice: {line}");
                samples.push(sample);
            }
        }
        for (name, _) in kinds.iter().filter(|(_, kind)| *kind == "histogram") {
            let mut before = BTreeMap::new();
            for sample in samples.iter().filter(|sample| sample.name == format!("{name}_bucket")) {
                let (le, others): (Vec<_>, Vec<_>) =
                    sample.labels.iter().cloned().partition(|(label, _)| label == "le");
                let bound: f64 = le[0].1.parse().expect("a bound");
                let (last_bound, last) = before.insert(others, (bound, sample.value)).unwrap_or((-1.0, 0.0));
                assert!(bound > last_bound && sample.value >= last, "{sample:?}");
            }
            assert!(!before.is_empty());
            for (labels, (bound, count)) in before {
                assert_eq!(bound, f64::INFINITY);
                let same = |s: &&Sample| s.name == format!("{name}_count") && s.labels == labels;
                assert_eq!(samples.iter().find(same).expect("a count").value, count);
            }
        }
        samples
    }

    pub(crate) fn value(samples: &[Sample], name: &str, labels: &[(&str, &str)]) -> f64 {
        let labels: Vec<_> = labels.iter().map(|(a, b)| ((*a).to_owned(), (*b).to_owned())).collect();
        let found = samples.iter().find(|sample| sample.name == name && sample.labels == labels);
        found.unwrap_or_else(|| panic!("no {name} {labels:?}")).value
    }

    #[test]
    fn refusals_of_a_cluster_are_counted_by_name() {
        use gridkv_cluster::outbox::Failure;
        let refusals = [
            Failure::NoQuorum { shard: 7, have: 1, need: 2 },
            Failure::NoOrderer { shard: 7 },
            Failure::TimedOut { shard: 7 },
            Failure::Full,
            Failure::Clock,
            Failure::Busy,
            Failure::NotAdmitted,
        ];
        let mut metrics = CoreMetrics::new();
        for refusal in refusals {
            metrics.record_error(refusal.to_string().as_bytes());
        }
        metrics.record_error(b"UNKNOWN part of the keys was written");
        let counted: Vec<_> = metrics.errors().filter(|(_, count)| *count > 0).collect();
        let expected = ["OOM", "LOADING", "CLUSTERDOWN", "TRYAGAIN", "TIMEOUT", "UNKNOWN", "OVERLOADED", "CLOCK"];
        assert_eq!(counted, expected.map(|kind| (kind, 1)));
    }

    #[test]
    fn the_page_is_valid_and_adds_up() {
        let samples = parse_page(&render_prometheus(&node()));
        let at = |name: &str, labels: &[(&str, &str)]| value(&samples, name, labels);
        assert_eq!(at("gridkv_cores", &[]), 3.0);
        assert_eq!(at("gridkv_uptime_seconds", &[]), 1.5);
        assert_eq!(at("gridkv_keys", &[]), 10.0);
        assert_eq!(at("gridkv_core_keys", &[("core", "1")]), 0.0);
        assert_eq!(at("gridkv_memory_bytes", &[]), (2u64 << 40) as f64);
        assert_eq!(at("gridkv_commands_total", &[("command", "get")]), 14.0);
        assert_eq!(at("gridkv_core_commands_total", &[("core", "2"), ("command", "set")]), 3.0);
        assert_eq!(at("gridkv_errors_total", &[("kind", "OOM")]), 2.0);
        assert_eq!(at("gridkv_errors_total", &[("kind", "other")]), 2.0);
        assert_eq!(at("gridkv_core_panics_total", &[("core", "0")]), 1.0);

        let bucket = |le: &str| at("gridkv_request_duration_seconds_bucket", &[("le", le)]);
        assert_eq!(bucket("0.000001"), 128.0, "what is exactly on a bound is below it");
        assert_eq!(bucket("0.00005"), 132.0);
        assert_eq!(bucket("0.001"), 132.0);
        assert_eq!(bucket("1"), 134.0);
        assert_eq!(bucket("+Inf"), 136.0, "what is too long is counted too");
        assert_eq!(at("gridkv_core_request_duration_seconds_count", &[("core", "0")]), 68.0);
        let sizes = |le: &str| at("gridkv_batch_size_bucket", &[("le", le)]);
        assert_eq!([sizes("1"), sizes("32"), sizes("64"), sizes("+Inf")], [2.0, 2.0, 4.0, 6.0]);
        let median = at("gridkv_request_latency_seconds", &[("quantile", "0.5")]);
        assert!((median - 1e-6).abs() < 2e-8, "{median}");
    }

    #[test]
    fn label_values_and_help_are_escaped() {
        let mut page = MetricsPage { text: String::new() };
        page.family("x_total", "counter", "two\nlines and a \\");
        page.sample("x_total", &[("a", "q\"uo\\te\n"), ("b", "")], 1.5);
        assert_eq!(
            page.text,
            "# HELP x_total two\\nlines and a \\\\\n# TYPE x_total counter\nx_total{a=\"q\\\"uo\\\\te\\n\",b=\"\"} 1.5\n"
        );
        let samples = parse_page(&page.text);
        assert_eq!(value(&samples, "x_total", &[("a", "q\"uo\\te\n"), ("b", "")]), 1.5);
    }

    #[test]
    fn a_node_without_requests_has_a_valid_page_too() {
        let node = NodeMetrics { cores: vec![CoreMetrics::new()], uptime: Duration::ZERO };
        parse_page(&render_prometheus(&node));
    }

    #[test]
    fn sizes_fall_into_classes_that_double() {
        let mut sizes = Sizes::default();
        for (size, class) in [(0, 0), (1, 0), (2, 1), (3, 2), (4, 2), (5, 3), (64, 6), (65, 7), (u64::MAX >> 1, 15)] {
            let before = sizes.classes[class];
            sizes.record(size);
            assert_eq!(sizes.classes[class], before + 1, "{size}");
        }
    }

    #[test]
    fn a_reset_forgets_counts_and_keeps_states() {
        let mut metrics = busy_core();
        metrics.connections = 4;
        metrics.reset();
        assert_eq!((metrics.operations(), metrics.panics, metrics.latency().len()), (0, 0, 0));
        assert_eq!((metrics.connections, metrics.store.keys), (4, 5));
    }
}
