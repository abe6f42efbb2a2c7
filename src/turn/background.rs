//! Work that can wait: measuring the core's load, active expiry, freeing data after FLUSHALL, eviction, returning
//! idle memory, the memory limit, snapshots, and closing clients that are idle for too long or do not read.
//!
//! The core's timer begins a round ten times a second, and twice a second while nothing happens. A
//! slice handles a limited number of entries. If the first one of a round is not enough, a task does the others in a
//! queue that gets a small part of the core while there is foreground work, and all of it otherwise.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_cluster::log::{LogShards, REST_MS};
use gridkv_engine::evict::EvictionPolicy;

use crate::clock::unix_ms;
use crate::commands::{lag, sentinel};
use crate::config::{DISK_QUEUE, SystemMemory, format_size};
use crate::cores::slices::SlicePauses;
use crate::cores::{Core, CoreRc, Counted};
use crate::data::{CoreState, feed};
use crate::executor::BackgroundQueue;
use crate::turn::defragment::Defragmenter;
use crate::turn::first_reads::FirstReadWork;
use crate::turn::grouping::GroupingWork;
use crate::turn::snapshots;

/// The time between two rounds, unless the core rests.
const ROUND: Duration = Duration::from_millis(100);
/// Entries per slice: takes far less than half a millisecond, even with a cache miss each.
const SLICE_ENTRIES: usize = 512;

pub(super) struct BackgroundWork {
    queue: BackgroundQueue,
    /// The task that does further slices shares it.
    defragmenter: Rc<RefCell<Defragmenter>>,
    grouping: GroupingWork,
    first_reads: FirstReadWork,
    began: Instant,
    /// The core's [`activity`] at the last round.
    activity: u64,
    /// Set if the last round found nothing new, and nothing to come: when the next one begins, if it stays so.
    rests_until: Option<Instant>,
    /// When the allocator was last asked to return memory, and the most that the store has held since.
    asked: Instant,
    most_held: usize,
    /// What the log has been told of.
    refused: u64,
    faults: [u64; 3],
}

impl BackgroundWork {
    pub(super) fn new(core: &CoreRc) -> BackgroundWork {
        begin_limit(core);
        let (queue, now) = (BackgroundQueue::new(), Instant::now());
        let (defragmenter, activity, rests_until, most_held, refused, faults) = Default::default();
        BackgroundWork {
            queue,
            defragmenter,
            grouping: GroupingWork::default(),
            first_reads: FirstReadWork::new(core),
            began: now,
            activity,
            rests_until,
            asked: now,
            most_held,
            refused,
            faults,
        }
    }

    /// When the next round is due.
    pub(super) fn next_deadline(&self, core: &Core) -> Instant {
        let rests = self.rests_until.filter(|_| activity(core) == self.activity && !is_watchful(core));
        rests.unwrap_or(self.began + ROUND)
    }

    /// Does a round.
    pub(super) fn on_deadline(&mut self, core: &CoreRc, now: Instant) {
        // For as long as this round is late, the core has served nobody.
        let due = self.rests_until.unwrap_or(self.began + ROUND);
        close_clients(core, now.min(due).saturating_duration_since(self.began));
        core.state.borrow_mut().mesh.long_frame.free_unwanted();
        core.state.borrow_mut().attend_guard();
        core.count_cached_reads();
        feed::tidy(&mut core.state.borrow_mut(), core.topology.clock.now_ms());
        core.state.borrow_mut().store.attend_captures(core.topology.clock.now_ms());
        core.state.borrow_mut().store.count_views();
        report_refused(core, &mut self.refused);
        lag::report_faults(core, &mut self.faults);
        sentinel::attend(core);
        #[cfg(feature = "search")]
        crate::cores::indexes::attend(core, self.queue);
        self.attend_memory(core, now);
        self.grouping.on_round(core, now);
        self.first_reads.on_round(core, now);
        let has_task = Rc::strong_count(&self.defragmenter) > 1;
        if !has_task && slice(core, self.queue, &self.defragmenter) {
            let (working, queue, defragmenter) = (Counted::new(core), self.queue, self.defragmenter.clone());
            let core = core.clone();
            queue.spawn_later(async move {
                let (_working, mut pauses) = (working, SlicePauses::default());
                while !core.stopping() && slice(&core, queue, &defragmenter) {
                    pauses.pause(&core).await;
                }
            });
        }
        let is_new = std::mem::replace(&mut self.activity, activity(core)) != self.activity;
        let state = &mut *core.state.borrow_mut();
        let rests = !is_new && !state.store.may_expire_by(state.clock.now_ms() + REST_MS);
        if rests && self.rests_until.is_some() {
            state.mesh.free_buffers();
        }
        (self.began, self.rests_until) = (now, rests.then(|| next_rest(state.settings.facts.started, now)));
    }

    fn attend_memory(&mut self, core: &CoreRc, now: Instant) {
        let held = core.state.borrow().store.entries().held_bytes() + core.state.borrow().store.budget().index_bytes();
        self.most_held = held.max(self.most_held);
        // Whoever deletes most of the data expects the process to shrink, with the buffers that had brought it.
        let has_shrunk = held < self.most_held / 2;
        let has_overhead = limit_memory(core);
        if (has_overhead || has_shrunk) && now - self.asked >= BETWEEN_RETURNS {
            (self.asked, self.most_held) = (now, held);
            let give_back = core.state.borrow().settings.config.give_memory_back;
            give_back();
        }
        if has_overhead {
            self.defragmenter.borrow_mut().on_overhead(&core.state.borrow());
        }
    }
}

/// The first time after `now` at which all parts of a resting core wake, in a node that has `started` then.
fn next_rest(started: Instant, now: Instant) -> Instant {
    let ms = now.saturating_duration_since(started).as_millis() as u64;
    started + Duration::from_millis((ms + 1).next_multiple_of(REST_MS))
}

/// A number that changes when a client, a sibling or a thread asks this core for anything.
fn activity(core: &Core) -> u64 {
    let metrics = &core.state.borrow().metrics;
    metrics.bytes_in + metrics.bytes_out + metrics.hops_served + metrics.foreign + metrics.posted + core.visits.get()
}

/// Whether the core must not rest, although nobody asks it: tasks or other nodes may change its data, its disk has
/// work, threads read their caches on the strength of a lease, or Sentinel clients wait for events.
fn is_watchful(core: &Core) -> bool {
    let state = core.state.borrow();
    let has_lease = || core.topology.read_cache.as_ref().is_some_and(|cache| cache.used() > 0);
    core.tasks.get() > 0
        || sentinel::is_watching(core)
        || state.store.together().is_changing()
        || state.kept.as_ref().is_some_and(|kept| kept.awaits_time(&state.gate))
        || !state.solo && (!core.replicated_log().as_deref().is_some_and(LogShards::is_resting) || has_lease())
}

/// Does one slice. Returns whether there is more to do.
fn slice(core: &CoreRc, queue: BackgroundQueue, defragmenter: &RefCell<Defragmenter>) -> bool {
    snapshots::attend(core, queue);
    core.attend_timeline();
    core.catch_up_with_clock();
    let state = &mut *core.state.borrow_mut();
    state.metrics.note_traffic(Instant::now());
    let entries = state.store.entries_mut();
    let freeing = entries.reclaim(SLICE_ENTRIES) || entries.remove_stale_names(SLICE_ENTRIES / 2);
    let sweeping = state.settings.active_expire && state.store.sweep(state.now, SLICE_ENTRIES).more;
    let tidying = !freeing
        && (state.store.entries_mut().tidy(SLICE_ENTRIES) || defragmenter.borrow_mut().step(state, SLICE_ENTRIES));
    let evicting = state.free_room();
    let has_changes = state.store.recorder().has_changes() || state.store.has_events();
    if has_changes || state.blocked.has_work(&state.store) {
        // A turn makes records of them for the replicated log, and serves those who wait for the keys.
        core.kick();
    }
    freeing || sweeping || tidying || evicting
}

/// Gives the store its limits before its first request, and warns of those that will surprise.
fn begin_limit(core: &CoreRc) {
    let CoreState { store, settings, kept, .. } = &mut *core.state.borrow_mut();
    let may_evict = !settings.config.is_memory_automatic && !store.entries().is_tiered();
    settings.defers_limit = core.clustered && may_evict && !store.is_empty();
    settings.limit(store);
    let config = &settings.config;
    if let Some(kept) = kept.as_ref().filter(|_| config.is_memory_automatic) {
        kept.log.borrow_mut().limit_queues(DISK_QUEUE.max(store.budget().max_memory() / 64));
    }
    if core.id.index() == 0
        && let Some(warning) = config.memory_warning(SystemMemory::read())
    {
        tracing::warn!("{warning}");
    }
    if !config.is_memory_automatic || store.entries().is_tiered() || store.is_empty() {
        return;
    }
    let (core, keys, maxmemory) = (core.id.0, store.len(), format_size(config.max_memory));
    if store.memory_bytes() as u64 >= store.budget().pooled_limit() {
        tracing::warn!(
            core,
            keys,
            maxmemory,
            "the data from disk is larger than the automatic maxmemory: all keys stay, none of them is evicted, and \
             writes are refused; give the container more memory, delete keys, or set maxmemory"
        );
    } else if config.eviction != EvictionPolicy::NoEviction {
        tracing::warn!(
            core,
            keys,
            maxmemory,
            "the automatic maxmemory evicts no key that was read from disk, only those written from now on; set \
             maxmemory to let all be evicted"
        );
    }
}

/// Memory that a process uses besides data, in total and per core. This much does not count; more reduces the part
/// for data.
const BESIDES_DATA: u64 = 40 << 20;
const BESIDES_DATA_PER_CORE: u64 = 8 << 20;

/// Time between two requests to the allocator to return idle memory. Some may be freed buffers of clients.
const BETWEEN_RETURNS: Duration = Duration::from_secs(1);

/// Keeps the process within its memory limit, including client buffers and everything else. Returns whether it
/// uses much memory besides data.
fn limit_memory(core: &CoreRc) -> bool {
    let CoreState { store, settings, .. } = &mut *core.state.borrow_mut();
    let Some(held) = settings.facts.held.get(usize::from(core.id.0)) else { return false };
    // It follows the number of copies.
    store.budget_mut().set_longest_write(settings.longest_write());
    held.store((store.entries().held_bytes() + store.budget().index_bytes()) as u64, Ordering::Relaxed);
    let data: u64 = settings.facts.held.iter().map(|held| held.load(Ordering::Relaxed)).sum();
    let cores = settings.facts.held.len() as u64;
    // The read cache has a limit of its own, and must not push data out.
    let cached = core.topology.read_cache.as_ref().map_or(0, |cache| cache.used() as u64);
    let taken = resident_bytes().saturating_sub(data + cached + BESIDES_DATA + BESIDES_DATA_PER_CORE * cores);
    if settings.config.max_memory > 0 {
        // Half of the limit always remains for data. Otherwise nothing would be left of a small limit when clients
        // send much at once.
        store.budget_mut().set_taken(taken.min(settings.config.max_memory / 2) / cores);
    }
    taken > 0
}

/// The most that counts of the program's own pages. A debug build has so many that they would take the room of data.
const MOST_PROGRAM_BYTES: u64 = 16 << 20;

/// Resident memory of this process, as far as it counts; 0 if it cannot be read.
fn resident_bytes() -> u64 {
    let sizes = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    counted_bytes(&sizes, rustix::param::page_size() as u64)
}

/// The same from the text of `statm`, whose numbers are pages of `page` bytes.
fn counted_bytes(sizes: &str, page: u64) -> u64 {
    let pages = |nth| sizes.split(' ').nth(nth).and_then(|pages| pages.parse::<u64>().ok()).unwrap_or(0);
    let [all, of_files] = [1, 2].map(|nth| pages(nth) * page);
    all.saturating_sub(of_files.saturating_sub(MOST_PROGRAM_BYTES))
}

/// Logs that writes are refused for lack of memory, once for as long as it goes on. `before` are those already seen.
fn report_refused(core: &CoreRc, before: &mut u64) {
    let state = core.state.borrow();
    let stats = state.store.stats();
    let refused = stats.refused - stats.refused_by_disk;
    if refused > std::mem::replace(before, refused) && state.settings.facts.note_refused_write(unix_ms()) {
        let limit = state.settings.config.max_memory;
        let raise =
            if state.settings.config.is_memory_automatic { "the container's memory limit" } else { "maxmemory" };
        tracing::warn!(
            maxmemory = format_size(limit),
            maxmemory_overhead = state.store.budget().taken_bytes() * state.mesh.cores() as u64,
            full_replica = lag::of_core(core).fullest.map(tracing::field::display),
            "memory is full: writes are refused; raise {raise}, delete keys, or set maxmemory-policy where it is in force"
        );
    }
}

fn close_clients(core: &CoreRc, served: Duration) {
    let (timeout, need_login) = {
        let state = core.state.borrow();
        (state.settings.config.limits.timeout, state.needs_login(false) || state.needs_login(true))
    };
    let patience = (!timeout.is_zero()).then(|| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
    if let Some(connections) = &mut *core.connections.borrow_mut()
        && connections.kill_idle(core.topology.clock.now_ms(), patience)
            | connections.close_refused(core.topology.clock.now_ms())
            | connections.close_greedy(core.topology.clock.now_ms(), served.as_millis() as u64)
            | connections.close_slow_readers(core.topology.clock.now_ms())
            | connections.close_revoked()
            | connections.close_strangers(core.topology.clock.now_ms(), need_login)
    {
        core.kick();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_times_of_a_half_second_rest_until_its_end() {
        let started = Instant::now();
        let ends = [0, 499_999, 500_000, 1_250_000].map(|us| next_rest(started, started + Duration::from_micros(us)));
        assert_eq!(ends.map(|end| (end - started).as_millis()), [500, 500, 1000, 1500]);
    }

    #[test]
    fn all_anonymous_memory_counts_but_only_16_mib_of_the_program() {
        let mib = |sizes| counted_bytes(sizes, 1 << 20) >> 20;
        assert_eq!(["900 110 10 5 0", "900 116 16 5 0", "900 140 40 5 0", ""].map(mib), [110, 116, 116, 0]);
    }
}
