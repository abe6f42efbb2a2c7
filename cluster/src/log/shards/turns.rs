//! The turn of a core's logs: the shards that are due, the requests that can go on, and one batch on each link.
//!
//! Not here: what a shard does in its turn (`shard`), or for one request (`shard/usual`).

use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::{KeyListener, Store};

use super::{AT_ONCE, LogShards};
use crate::ids::Now;
use crate::log::api::RequestRunner;
use crate::log::context::{LogCommons, ShardContext};
use crate::log::internal::InternalRunner;
use crate::log::request_table::RequestTable;
use crate::log::shard::LoggedShard;
use crate::outbox::Outbox;
use crate::planted::Bug;

type StepRunner<'a, R> = InternalRunner<'a, R>;

/// What the driver lends for one input.
pub(super) struct LentDriver<'a, R> {
    pub(super) now: Now,
    pub(super) store: &'a mut Store,
    pub(super) runner: &'a mut R,
    pub(super) out: &'a mut Outbox,
}

impl LogShards {
    /// Whether [`LogShards::turn`] has something to do, besides the store's own changes.
    #[inline]
    pub fn has_work(&self) -> bool {
        !self.due.is_empty()
            || !self.attended.is_empty()
            || !self.core.unfinished.is_empty()
            || !self.core.locks.flushing.is_empty()
            || self.core.leases.is_due
            || self.core.watermark.has_news()
            || self.batches.is_due
            || !self.core.batch.admitted.is_empty()
            || self.core.links.has_output()
    }

    /// Runs requests, applies records, ends requests, and sends one batch on each link that has something to say.
    pub fn turn(&mut self, now: Now, store: &mut Store, runner: &mut impl RequestRunner, out: &mut Outbox) {
        let driver = &mut LentDriver { now: self.time_for_requests(now), store, runner, out };
        self.core.wanted.drain(..).for_each(|hash| driver.store.entries().prefetch_entry(hash));
        self.prepare_for_requests(driver);
        // A follower that catches up would leave them no room.
        self.core.links.send_long_replies();
        while driver.runner.has_time() {
            if self.attends_first && !self.attended.is_empty() {
                self.attend_some(driver);
            } else if let Some(at) = self.due.pop_front() {
                self.load_due(driver.store);
                self.shards[usize::from(at)].is_due = false;
                self.step(usize::from(at), driver, |shard, cx, requests, runner| {
                    shard.turn(cx, requests, runner);
                    false
                });
            } else if !self.attended.is_empty() {
                self.attend_some(driver);
            } else {
                break;
            }
            self.record_upkeep(driver);
        }
        if !self.core.locks.flushing.is_empty() {
            self.continue_flushes(driver);
        }
        self.attend_sequence(driver, true);
        self.attends_first = !self.attends_first && !self.attended.is_empty();
        while let Some(at) = self.core.unfinished.pop().and_then(|shard| self.place(shard)) {
            self.mark(at);
        }
        let LentDriver { now, store, out, .. } = driver;
        self.core.cold.release(store);
        if store.observers().has_awaited_changes(KeyListener::Peers) {
            self.peer_awaits.on_changes(store, &mut self.core.links, &self.view);
        }
        self.trim(store);
        if !self.closing.is_empty() {
            self.go_on_closing(store, now.wall, out);
        }
        if self.core.leases.is_due {
            self.ask_for_leases(store);
        }
        if self.core.planted.has(Bug::LeasedReadsUntold) && self.uses_leases() {
            store.entries_mut().take_read_samples();
            store.take_first_reads(false);
        }
        let room = self.memory.report(*now, store, &mut self.core.links, &self.view);
        self.core.links.flush(now.mono, room, self.core.disks.own.room, out);
        self.look_for_freed_room();
    }

    /// After the switch, an entry that is a tombstone on any replica must be expired on all.
    #[inline]
    pub(super) fn time_for_requests(&self, now: Now) -> Now {
        Now { wall: now.wall.max(self.view.map.switch.expired_until), ..now }
    }

    /// Call it before requests run.
    #[inline]
    pub(super) fn prepare_for_requests(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>) {
        self.limit_memory(driver.now, driver.store);
        self.watch_disks(driver.now, driver.store);
        self.record_upkeep(driver);
    }

    /// Makes records of what expiry and eviction have changed.
    #[inline(always)]
    pub(super) fn record_upkeep(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>) {
        if driver.store.recorder().has_changes() {
            self.record_changes(driver);
        }
    }

    #[inline(never)]
    fn record_changes(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>) {
        while let Some(at) = driver.store.recorder_mut().next_changed().and_then(|shard| self.place(shard)) {
            self.step(at, driver, |shard, cx, requests, runner| {
                shard.on_upkeep(cx);
                shard.follow_up(cx, requests, runner)
            });
        }
    }

    /// Gives all shards a turn if room has been freed that any of them may wait for.
    #[inline]
    pub(super) fn look_for_freed_room(&mut self) {
        let (before, usage) = (std::mem::replace(&mut self.usage_seen, self.core.usage), self.core.usage);
        let frees_tail = before.tail_bytes >= self.core.limits.core_tail_bytes && usage.tail_bytes < before.tail_bytes;
        if frees_tail || usage.syncs < before.syncs {
            self.mark_all();
        }
    }

    /// Gives the shard at a place one input, which returns whether the shard needs a turn, and keeps the hub's books.
    #[inline(always)]
    pub(super) fn step<R: RequestRunner>(
        &mut self,
        at: usize,
        driver: &mut LentDriver<'_, R>,
        input: impl FnOnce(&mut LoggedShard, &mut ShardContext<'_>, &mut RequestTable, &mut StepRunner<'_, R>) -> bool,
    ) {
        let runner = &mut InternalRunner { runner: &mut *driver.runner, check: &mut self.check, refreshed: None };
        let (shard, mut cx) = lend!(self, at, driver.now, driver.store, driver.out);
        let mut needs_turn = input(shard, &mut cx, &mut self.requests, runner);
        if let Some(answer) = &runner.refreshed {
            let answer = if cx.placement().names(cx.view.me) { &[] } else { &answer[..] };
            let LogCommons { hot, limits, planted, .. } = cx.core;
            hot.on_answer(cx.store, (limits, *planted), shard.id, answer);
        }
        if let Some(key) = cx.core.cold.damaged.take() {
            shard.on_damaged(&mut cx, &mut self.requests, &key);
            needs_turn = true;
        }
        shard.recount(&mut cx);
        if let Some(primary) = shard.as_primary().filter(|primary| !primary.waiters.is_empty()) {
            self.is_busy = true;
            if primary.waiters.needs_echo() && !std::mem::replace(&mut shard.is_confirming, true) {
                self.confirming.push(at as u16);
            }
        }
        if needs_turn {
            self.mark(at);
        }
    }

    #[inline]
    pub(super) fn place_of(&self, hash: KeyHash) -> usize {
        usize::from(self.view.shard(hash).0 - self.view.owned.start)
    }

    /// Attends the next few requests.
    #[inline]
    fn attend_some(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>) {
        let count = self.attended.len().min(AT_ONCE);
        self.load_requests(driver.store, count);
        for _ in 0..count {
            let Some((id, hash)) = driver.runner.has_time().then(|| self.attended.pop_front()).flatten() else {
                return;
            };
            self.requests.get_mut(id).into_iter().for_each(|request| request.is_listed = false);
            self.step(self.place_of(hash), driver, |shard, cx, requests, runner| {
                shard.attend(cx, (requests, id), runner)
            });
            self.record_upkeep(driver);
        }
    }
}
