//! The calls that tell the time or wait: clocks, sleeps, futexes, `poll` and `epoll`.

use super::call::{CallContext, CallResult, FutexSleeper, NoResult, ProcessState};
use super::descriptors::Interest;
use crate::model::network::BROKEN;
use crate::model::scheduler::Scheduler;
use crate::model::time::{MILLI, NEVER, Nanos, SECOND};

/// The ways in which a call says how long it waits. A null pointer and a negative number mean for ever.
#[derive(Clone, Copy)]
pub(super) enum Timeout {
    Millis(u64),
    /// The address of a `timespec` with a duration.
    After(u64),
    /// The address of a `timespec` with a reading of a clock.
    At {
        address: u64,
        is_wall: bool,
    },
}

impl ProcessState {
    /// Wakes the threads that may be joining the one that has ended.
    pub(crate) fn on_thread_end(&mut self, scheduler: &mut Scheduler) {
        self.futex_sleepers.extract_if(.., |it| it.is_shared).for_each(|it| scheduler.wake(it.thread));
    }
}

impl CallContext<'_> {
    pub(super) fn read_clock(&self, clock: u64, target: u64, unit: Nanos) -> CallResult {
        let time = match clock as i32 {
            libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => self.hardware.clock.wall(self.now),
            libc::CLOCK_PROCESS_CPUTIME_ID => self.process.cpu_time,
            libc::CLOCK_THREAD_CPUTIME_ID => self.thread.cpu_time,
            _ => self.hardware.clock.monotonic(self.now),
        };
        self.store_words(target, &[time / SECOND, time % SECOND / unit])
    }

    pub(super) fn sleep(&mut self, timeout: Timeout) -> CallResult {
        let (clock, reading) = (self.hardware.clock, self.hardware.clock.monotonic(self.now));
        self.wait_until(|call| {
            Ok(clock.when(match timeout {
                Timeout::Millis(millis) => u64::try_from(millis as i32).map_or(NEVER, |it| reading + it * MILLI),
                Timeout::After(0) | Timeout::At { address: 0, .. } => NEVER,
                Timeout::After(address) => reading.saturating_add(call.load_time(address)?),
                Timeout::At { address, is_wall: false } => call.load_time(address)?,
                Timeout::At { address, is_wall: true } => call.load_time(address)?.saturating_sub(clock.wall_lead()),
            }))
        })
    }

    pub(super) fn futex(&mut self, address: u64, operation: i32, value: u32, time: u64) -> CallResult {
        let (thread, is_wall) = (self.caller, operation & libc::FUTEX_CLOCK_REALTIME != 0);
        let timeout = match operation & libc::FUTEX_CMD_MASK {
            libc::FUTEX_WAIT => Timeout::After(time),
            libc::FUTEX_WAIT_BITSET => Timeout::At { address: time, is_wall },
            libc::FUTEX_WAKE => {
                let woken = self.process.futex_sleepers.extract_if(.., |it| it.address == address).take(value as usize);
                return Ok(woken.inspect(|it| self.scheduler.wake(it.thread)).count() as i64);
            }
            _ => return Err(NoResult::Unknown),
        };
        if self.thread.deadline.is_none() {
            if self.load_int(address)? != value {
                return Err(libc::EAGAIN.into());
            }
            let is_shared = operation & libc::FUTEX_PRIVATE_FLAG == 0;
            self.process.futex_sleepers.push(FutexSleeper { thread, address, is_shared });
        }
        let Some(place) = self.process.futex_sleepers.iter().position(|it| it.thread == thread) else { return Ok(0) };
        let errno =
            if self.thread.is_signalled { libc::EINTR } else { self.sleep(timeout).and(Ok(libc::ETIMEDOUT))? };
        self.process.futex_sleepers.remove(place);
        Err(errno.into())
    }

    pub(super) fn poll(&mut self, list: u64, count: u64, timeout: Timeout) -> CallResult {
        // A `pollfd` has the descriptor in 32 bits, the wanted events in 16, and the found ones in 16.
        let mut entries = self.load_words(list, count)?;
        for entry in &mut entries {
            *entry &= (1 << 48) - 1;
            let Ok(id) = self.process.descriptors.find(*entry) else { continue };
            let found = self.process.descriptors.readiness(id, self.network) & ((*entry >> 32) as u32 | BROKEN);
            *entry |= u64::from(found) << 48;
            self.process.descriptors.sleep_on(id, self.caller);
        }
        let ready = entries.iter().filter(|entry| **entry >> 48 != 0).count();
        if ready == 0 {
            self.sleep(timeout)?;
        }
        self.store_words(list, &entries).and(Ok(ready as i64))
    }

    pub(super) fn epoll_control(&mut self, poller: u64, operation: i32, target: u64, event: u64) -> CallResult {
        let (poller, descriptor) = (self.process.descriptors.find(poller)?, target as i32);
        let interests = &mut self.process.descriptors.get(target)?.interests;
        let place = interests.iter().position(|it| (it.poller, it.descriptor) == (poller, descriptor));
        match (operation, place) {
            (libc::EPOLL_CTL_ADD, Some(_)) => return Err(libc::EEXIST.into()),
            (libc::EPOLL_CTL_ADD, None) => {}
            (_, None) => return Err(libc::ENOENT.into()),
            (_, Some(place)) => _ = interests.remove(place),
        }
        if operation != libc::EPOLL_CTL_DEL {
            let (events, token) = (self.load_int(event)?, self.load_words(event + 4, 1)?[0]);
            if events & libc::EPOLLONESHOT as u32 != 0 {
                return Err(NoResult::Unknown);
            }
            let (interest, descriptors) =
                (Interest { poller, descriptor, events, token }, &mut self.process.descriptors);
            let id = descriptors.find(target)?;
            descriptors.get(target)?.interests.push(interest);
            descriptors.tell_poller(id, interest, descriptors.readiness(id, self.network), self.scheduler);
        }
        Ok(0)
    }

    pub(super) fn epoll_wait(&mut self, poller: u64, target: u64, most: u64, timeout: Timeout) -> CallResult {
        let poller = self.process.descriptors.find(poller)?;
        let events = self.process.descriptors.take_events(poller, most as u32 as usize, self.network);
        if events.is_empty() {
            self.process.descriptors.sleep_on(poller, self.caller);
            return self.sleep(timeout);
        }
        let bytes = events.iter().flat_map(|(bits, token)| bits.to_le_bytes().into_iter().chain(token.to_le_bytes()));
        self.store(target, &Vec::from_iter(bytes)).and(Ok(events.len() as i64))
    }
}
