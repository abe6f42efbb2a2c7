//! The lanes in which the calls of an application's threads reach one core.
//!
//! ```text
//!   thread 0 ── [call][call] ──▶
//!   thread 1 ── [call] ────────▶  core: takes all lanes at once, and then the overflow
//!   thread 2 ── the overflow, from the moment when its lane is full until the core has caught up
//! ```
//!
//! A core has two lanes for each CPU, which get their memory with their first call. Further threads share them, so the
//! memory does not grow with the threads. A lane has a lock at each end, for such threads and for the end of the core.
//! Only a first call and the overflow take a lock that the core needs, too.
//!
//! The calls of a thread keep their order. And a call that its caller has dropped runs before the calls that begin
//! later, in any lane. So a write that has met a timeout does not replace the next write of its task, which may have
//! moved to another thread.
//!
//! Not here: waking the core ([`super::inbox`]), and what a call holds ([`crate::data::calls`]).

use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use gridkv_engine::hash::KeyHash;
use gridkv_net::frame::Batch;
use rtrb::{Consumer, Producer, PushError, RingBuffer};

use crate::cores::CoreRc;
use crate::data::calls::{CallPlace, ReplyTo};

const MOST_LANES: usize = 64;
/// Calls that fit into a lane, and into the overflow of all lanes. Further callers wait.
const LANE_CALLS: usize = 512;
const OVERFLOW_CALLS: usize = 4096;

#[inline]
pub(crate) fn hold<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    lock.lock().unwrap_or_else(PoisonError::into_inner)
}

/// All callers read the cache line of these counts.
#[inline]
fn copy_if_changed(count: u64, to: &AtomicU64) {
    if to.load(Ordering::Relaxed) != count {
        to.store(count, Ordering::Release);
    }
}

/// How many living threads have each number.
static THREADS: Mutex<[usize; MOST_LANES]> = Mutex::new([0; MOST_LANES]);

/// Frees a thread's number when the thread ends.
struct LaneNumber(usize);

impl LaneNumber {
    /// The lowest of those that the fewest threads have.
    fn take() -> LaneNumber {
        let mut threads = hold(&THREADS);
        let number = (0..MOST_LANES).min_by_key(|&number| threads[number]).unwrap_or(0);
        threads[number] += 1;
        LaneNumber(number)
    }

    #[inline]
    fn of_this_thread() -> usize {
        thread_local! {
            static TAKEN: LaneNumber = LaneNumber::take();
            /// It outlives `TAKEN`, for calls from the destructors of other thread-locals.
            static KNOWN: Cell<Option<usize>> = const { Cell::new(None) };
        }
        KNOWN.get().unwrap_or_else(|| {
            let number = TAKEN.try_with(|taken| taken.0).unwrap_or(0);
            KNOWN.set(Some(number));
            number
        })
    }
}

impl Drop for LaneNumber {
    fn drop(&mut self) {
        hold(&THREADS)[self.0] -= 1;
    }
}

/// What a thread wants of a core.
pub(crate) enum LaneWork {
    /// One request, with what the core needs to overlap its cache misses.
    Single(ReplyTo, KeyHash, CallPlace),
    Group(ReplyTo),
    Run(Box<dyn FnOnce(&CoreRc) + Send>),
}

/// It has a cache line to itself.
#[repr(align(64))]
pub(crate) struct LaneCall {
    pub(crate) work: LaneWork,
    /// [`CallLanes::dropped`] when it began.
    dropped: u64,
    _unserved: UnservedMark,
}

/// A thread posts no write that may overtake a call while that call holds its mark.
pub(crate) type UnservedMark = Option<Arc<()>>;

/// What a core has between taking calls and answering them.
#[derive(Default)]
pub(crate) struct TakenCalls {
    pub(crate) arrived: Vec<LaneCall>,
    /// So many of the first may run.
    pub(crate) due: usize,
    /// So many messages of the inbox run behind these.
    pub(crate) messages: usize,
    pub(crate) answered: Vec<ReplyTo>,
    /// An empty buffer for replies.
    pub(crate) spare: Batch,
}

/// A call for the overflow. While it exists, the later calls of its lane follow it.
pub(crate) struct OverflowCall {
    call: LaneCall,
    _counted: Arc<()>,
}

/// Has its cache lines to itself.
#[derive(Default)]
#[repr(align(128))]
struct LaneEnd<T>(Mutex<T>);

/// The ends of a lane's ring, each with the count of its overflowed calls.
type LaneEntry = (Producer<LaneCall>, Arc<()>);
type LaneExit = (Consumer<LaneCall>, Weak<()>);

pub(crate) struct CallLanes {
    /// Their number is a power of two.
    producers: Box<[LaneEnd<Option<LaneEntry>>]>,
    consumers: LaneEnd<Vec<LaneExit>>,
    is_used: AtomicBool,
    overflow: (flume::Sender<Box<OverflowCall>>, flume::Receiver<Box<OverflowCall>>),
    /// Calls that their callers have dropped unanswered.
    dropped: AtomicU64,
    /// That count at the core's last look, and at the last one whose calls have all run.
    looked: AtomicU64,
    served: AtomicU64,
    /// Threads that have given their CPU up for the core.
    giving_way: AtomicU64,
}

impl CallLanes {
    pub(crate) fn new(cpus: usize) -> CallLanes {
        let producers = (0..MOST_LANES.min((2 * cpus).next_power_of_two())).map(|_| LaneEnd::default()).collect();
        let (consumers, is_used, dropped, looked, served, giving_way) = Default::default();
        let overflow = flume::bounded(OVERFLOW_CALLS);
        CallLanes { producers, consumers, is_used, overflow, dropped, looked, served, giving_way }
    }

    /// Appends work of this thread, or returns it for [`CallLanes::wait_for_room`].
    #[inline]
    pub(crate) fn push(&self, work: LaneWork, mark: UnservedMark) -> Result<(), Box<OverflowCall>> {
        self.push_to(LaneNumber::of_this_thread() & (self.producers.len() - 1), work, mark)
    }

    #[inline]
    fn push_to(&self, lane: usize, work: LaneWork, mark: UnservedMark) -> Result<(), Box<OverflowCall>> {
        let mut end = hold(&self.producers[lane].0);
        let (ring, overflowed) = end.get_or_insert_with(|| self.open());
        let mut call = LaneCall { work, dropped: self.dropped.load(Ordering::SeqCst), _unserved: mark };
        if Arc::strong_count(overflowed) == 1 {
            let Err(PushError::Full(refused)) = ring.push(call) else { return Ok(()) };
            call = refused;
        }
        let call = Box::new(OverflowCall { call, _counted: overflowed.clone() });
        self.overflow.0.try_send(call).map_err(flume::TrySendError::into_inner)
    }

    #[cold]
    fn open(&self) -> LaneEntry {
        let ((producer, consumer), overflowed) = (RingBuffer::new(LANE_CALLS), Arc::new(()));
        hold(&self.consumers.0).push((consumer, Arc::downgrade(&overflowed)));
        self.is_used.store(true, Ordering::SeqCst);
        (producer, overflowed)
    }

    /// Poll it at once: that gives the call its place.
    pub(crate) async fn wait_for_room(&self, call: Box<OverflowCall>) {
        let _ = self.overflow.0.send_async(call).await;
    }

    /// A caller has dropped a call that may still be in its lane.
    pub(crate) fn on_dropped(&self) {
        self.dropped.fetch_add(1, Ordering::SeqCst);
    }

    /// Whether a dropped call may not have run.
    #[inline]
    pub(crate) fn has_dropped(&self) -> bool {
        self.dropped.load(Ordering::SeqCst) != self.served.load(Ordering::Acquire)
    }

    /// All calls that the core has taken have run.
    #[inline]
    pub(crate) fn on_served(&self) {
        copy_if_changed(self.looked.load(Ordering::Relaxed), &self.served);
    }

    /// Lets the core run, if it waits for the CPU of this thread.
    pub(crate) fn give_cpu(&self) {
        self.giving_way.fetch_add(1, Ordering::Relaxed);
        std::thread::yield_now();
        self.giving_way.fetch_sub(1, Ordering::Relaxed);
    }

    /// Lets such a thread go on. Returns whether there was one. The core calls this when it has run out of work.
    #[inline]
    pub(crate) fn return_cpu(&self) -> bool {
        (self.giving_way.load(Ordering::Relaxed) > 0).then(std::thread::yield_now).is_some()
    }

    /// The calls that the core has not taken.
    #[inline]
    pub(crate) fn waiting(&self) -> usize {
        if !self.is_used.load(Ordering::SeqCst) {
            return 0;
        }
        let consumers = hold(&self.consumers.0);
        self.overflowed(&consumers) + consumers.iter().map(|(ring, _)| ring.slots()).sum::<usize>()
    }

    #[inline]
    fn overflowed(&self, consumers: &[LaneExit]) -> usize {
        if consumers.iter().any(|(_, overflowed)| overflowed.strong_count() > 1) { self.overflow.1.len() } else { 0 }
    }

    /// Appends all calls to `arrived`, and returns how many of the first may run. The others have begun after a call
    /// was dropped that this look may have missed; leave them there for the next one.
    #[inline]
    pub(crate) fn take(&self, arrived: &mut Vec<LaneCall>) -> usize {
        let dropped = self.dropped.load(Ordering::SeqCst);
        copy_if_changed(dropped, &self.looked);
        let mut consumers = hold(&self.consumers.0);
        // First, so that the lanes have all that was sent before these.
        let overflowed = self.overflowed(&consumers);
        for (ring, _) in consumers.iter_mut().filter(|(ring, _)| !ring.is_empty()) {
            arrived.extend(ring.read_chunk(ring.slots()).expect("only this end takes calls out"));
        }
        drop(consumers);
        arrived.extend(self.overflow.1.try_iter().take(overflowed).map(|overflowed| overflowed.call));
        if arrived.iter().all(|call| call.dropped == dropped) {
            return arrived.len();
        }
        arrived.sort_by_key(|call| call.dropped);
        arrived.partition_point(|call| call.dropped <= dropped)
    }

    /// Drops all calls, also those that wait for room.
    #[cold]
    pub(crate) fn clear(&self) {
        self.take(&mut Vec::new());
        self.overflow.1.try_iter().for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::calls::tests::get;

    fn named(name: u64) -> LaneWork {
        LaneWork::Single(get(b"key").1, KeyHash(name), CallPlace::NOWHERE)
    }

    fn push(lanes: &CallLanes, lane: usize, name: u64) -> bool {
        lanes.push_to(lane, named(name), None).is_ok()
    }

    fn taken(lanes: &CallLanes, arrived: &mut Vec<LaneCall>) -> Vec<u64> {
        let due = lanes.take(arrived);
        let name = |call: LaneCall| if let LaneWork::Single(_, hash, _) = call.work { hash.0 } else { unreachable!() };
        arrived.drain(..due).map(name).collect()
    }

    #[test]
    fn a_full_lane_takes_the_overflow_whose_dropped_calls_go_before_those_of_other_lanes() {
        let (lanes, most) = (CallLanes::new(1), LANE_CALLS + OVERFLOW_CALLS);
        assert_eq!((0..).take_while(|&name| push(&lanes, 0, name)).count(), most);
        lanes.on_dropped();
        assert!(push(&lanes, 1, most as u64) && lanes.waiting() == most + 1);
        assert_eq!(taken(&lanes, &mut Vec::new()), Vec::from_iter(0..=most as u64));
        assert!(push(&lanes, 0, 0) && lanes.overflow.1.is_empty());
    }

    #[test]
    fn dropped_calls_keep_their_order_across_lanes_while_the_core_takes_them() {
        const CALLS: u64 = 20_000;
        let (lanes, mut arrived, mut all) = (CallLanes::new(2), Vec::new(), Vec::new());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for name in 0..CALLS {
                    while !push(&lanes, (name % 3) as usize, name) {
                        std::thread::yield_now();
                    }
                    lanes.on_dropped();
                }
            });
            while all.len() < CALLS as usize {
                all.extend(taken(&lanes, &mut arrived));
            }
        });
        assert!(all.is_sorted());
    }

    #[test]
    fn a_thousand_threads_share_a_few_lanes_and_give_their_numbers_back() {
        let lanes = Arc::new(CallLanes::new(2));
        for (name, own) in (0..1000).zip(std::iter::repeat(lanes.clone())) {
            assert!(std::thread::spawn(move || own.push(named(name), None).is_ok()).join().unwrap());
            assert_eq!(taken(&lanes, &mut Vec::new()), [name]);
        }
        assert!(hold(&lanes.consumers.0).len() <= 4 && THREADS.lock().unwrap().iter().sum::<usize>() < 500);
    }
}
