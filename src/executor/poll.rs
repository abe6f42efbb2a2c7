//! The executor where there is no io_uring: two queues of tasks, timers, and one descriptor to wait for.
//!
//! ```text
//!   this thread ── wake ──▶ foreground │ background ──▶ poll a task ──▶ none is ready: park in poll(2) until
//!   other threads ── wake ──▶ channel ──┘                               a timer, the descriptor, or the alarm
//! ```
//!
//! While both queues have tasks, they share the time as their shares say. A task is never interrupted.
//!
//! Futures stay in a table of this thread, and a waker only names a place in it. So a waker may outlive the executor,
//! on any thread, and every future is dropped where it was made.
//!
//! Not here: sockets. The core's ring has them all, and this waits for the ring's one descriptor.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use gridkv_net::signal::Signal;
use gridkv_net::system::{AlarmEnds, alarm, silence_alarm};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use slab::Slab;

use super::{BACKGROUND_SHARES, BoxedWork, FOREGROUND_SHARES};

/// How often the descriptor is checked while tasks keep the thread busy.
const BETWEEN_CHECKS: Duration = Duration::from_micros(50);
/// Longest wait of the background queue for its next turn. A slice that seems long has usually lost its CPU.
const LONGEST_PASS: Duration = Duration::from_millis(20);
/// Longest park: not every system takes a long time.
const LONGEST_PARK: Duration = Duration::from_secs(3600);

thread_local! {
    static CURRENT: RefCell<Option<Rc<Scheduler>>> = const { RefCell::new(None) };
}

/// The scheduler of this thread, if it has one.
#[inline]
pub(super) fn current() -> Option<Rc<Scheduler>> {
    CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
}

/// The queue of a task.
#[derive(Clone, Copy)]
pub(super) enum TaskClass {
    Foreground,
    Background,
}

/// Names a task. The serial number tells it from others that had its place.
#[derive(Clone, Copy)]
struct TaskName {
    place: usize,
    serial: u64,
    class: TaskClass,
}

/// How other threads reach a scheduler. The channel holds each task once at most.
struct SchedulerDoor {
    woken: flume::Sender<TaskName>,
    signal: Signal,
}

struct TaskWaker {
    name: TaskName,
    /// The task is in its queue or on the way there, or has ended.
    is_queued: AtomicBool,
    door: Arc<SchedulerDoor>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.is_queued.swap(true, Ordering::AcqRel) {
            return;
        }
        match current().filter(|scheduler| Arc::ptr_eq(&scheduler.door, &self.door)) {
            Some(scheduler) => scheduler.queue(self.name),
            None if self.door.woken.send(self.name).is_ok() => self.door.signal.post(),
            None => {}
        }
    }
}

struct LocalTask {
    future: BoxedWork,
    state: Arc<TaskWaker>,
    waker: Waker,
}

/// The descriptor that a task waits for.
struct AwaitedDescriptor {
    fd: Rc<OwnedFd>,
    waker: Waker,
    is_readable: bool,
}

/// The tasks and timers of one thread.
pub(super) struct Scheduler {
    /// The place of the task that runs is empty.
    tasks: RefCell<Slab<Option<LocalTask>>>,
    /// By [`TaskClass`].
    queues: RefCell<[VecDeque<TaskName>; 2]>,
    timers: RefCell<BTreeMap<(Instant, u64), Waker>>,
    awaited: RefCell<Option<AwaitedDescriptor>>,
    serial: Cell<u64>,
    door: Arc<SchedulerDoor>,
    woken: flume::Receiver<TaskName>,
    alarm: OwnedFd,
}

/// Does something when it is dropped.
struct AtEnd<F: FnMut()>(F);

impl<F: FnMut()> Drop for AtEnd<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

impl Scheduler {
    /// Adds a task, which begins after the caller has awaited.
    pub(super) fn spawn(&self, work: BoxedWork, class: TaskClass) {
        let mut tasks = self.tasks.borrow_mut();
        let place = tasks.vacant_entry();
        let name = TaskName { place: place.key(), serial: self.next_serial(), class };
        let state = Arc::new(TaskWaker { name, is_queued: AtomicBool::new(true), door: self.door.clone() });
        place.insert(Some(LocalTask { future: work, waker: state.clone().into(), state }));
        self.queue(name);
    }

    /// Ends at that time.
    pub(super) async fn timer(&self, until: Instant) {
        let key = (until, self.next_serial());
        let _entered = AtEnd(|| drop(self.timers.borrow_mut().remove(&key)));
        let mut has_waited = false;
        poll_fn(|cx| {
            // Also a time that is over lets other tasks run.
            if std::mem::replace(&mut has_waited, true) && Instant::now() >= until {
                return Poll::Ready(());
            }
            self.timers.borrow_mut().insert(key, cx.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Ends when `fd` is readable. Only one task may wait for a descriptor.
    pub(super) async fn readable(&self, fd: Rc<OwnedFd>) {
        let _entered = AtEnd(|| drop(self.awaited.take()));
        poll_fn(|cx| {
            let awaited = AwaitedDescriptor { fd: fd.clone(), waker: cx.waker().clone(), is_readable: false };
            let before = self.awaited.replace(Some(awaited));
            if before.is_some_and(|before| before.is_readable) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    fn next_serial(&self) -> u64 {
        self.serial.replace(self.serial.get() + 1)
    }

    #[inline]
    fn queue(&self, name: TaskName) {
        self.queues.borrow_mut()[name.class as usize].push_back(name);
    }

    /// Queues the tasks that other threads and timers have woken.
    #[inline]
    fn collect(&self, now: Instant) {
        if self.door.signal.take_post() {
            self.woken.drain().for_each(|name| self.queue(name));
        }
        let due =
            || self.timers.borrow_mut().first_entry().filter(|first| first.key().0 <= now).map(|due| due.remove());
        while let Some(waker) = due() {
            waker.wake();
        }
    }

    /// The task to run next.
    #[inline]
    fn next(&self, background_is_due: bool) -> Option<TaskName> {
        let [foreground, background] = &mut *self.queues.borrow_mut();
        let (first, second) = if background_is_due { (background, foreground) } else { (foreground, background) };
        first.pop_front().or_else(|| second.pop_front())
    }

    #[inline]
    fn poll_task(&self, name: TaskName) {
        let is_meant = |task: &mut LocalTask| task.state.name.serial == name.serial;
        let task = self.tasks.borrow_mut().get_mut(name.place).and_then(|place| place.take_if(is_meant));
        let Some(mut task) = task else { return };
        // An exchange, so that the task sees what its last waker did before.
        task.state.is_queued.swap(false, Ordering::AcqRel);
        if task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_pending() {
            self.tasks.borrow_mut()[name.place] = Some(task);
        } else {
            task.state.is_queued.store(true, Ordering::Relaxed);
            self.tasks.borrow_mut().remove(name.place);
        }
    }

    /// Waits until there may be something to do.
    fn park(&self, now: Instant) {
        let first = self.timers.borrow().first_key_value().map(|((until, _), _)| until.saturating_duration_since(now));
        self.door.signal.announce_sleep();
        if !self.door.signal.has_post() {
            self.check(first.map_or(LONGEST_PARK, |first| first.min(LONGEST_PARK)));
        }
        self.door.signal.awake();
    }

    /// Waits up to `most` for the alarm or the awaited descriptor, and wakes the task of that one.
    fn check(&self, most: Duration) {
        let mut awaited = self.awaited.borrow_mut();
        let fds = [&self.alarm, awaited.as_ref().map_or(&self.alarm, |awaited| &awaited.fd)];
        let mut fds = fds.map(|fd| PollFd::new(fd, PollFlags::IN));
        let most = Timespec::try_from(most).expect("an hour at most");
        // After an error, such as a signal, nothing is readable, and the caller comes back.
        let _ = poll(&mut fds[..1 + usize::from(awaited.is_some())], Some(&most));
        let [is_rung, is_readable] = fds.map(|fd| !fd.revents().is_empty());
        if is_rung {
            silence_alarm(self.alarm.as_fd());
        }
        if let Some(awaited) = awaited.as_mut().filter(|_| is_readable) {
            awaited.is_readable = true;
            awaited.waker.wake_by_ref();
        }
    }
}

/// Owns the scheduler of this thread. Tasks that are left when it is dropped are dropped, too.
pub(crate) struct PollExecutor(Rc<Scheduler>);

impl PollExecutor {
    pub(super) fn new() -> io::Result<PollExecutor> {
        let AlarmEnds { heard, rung, .. } = alarm()?;
        let (sender, woken) = flume::unbounded();
        let scheduler = Rc::new(Scheduler {
            tasks: RefCell::default(),
            queues: RefCell::default(),
            timers: RefCell::default(),
            awaited: RefCell::default(),
            serial: Cell::new(0),
            door: Arc::new(SchedulerDoor { woken: sender, signal: Signal::new(rung) }),
            woken,
            alarm: heard,
        });
        assert!(CURRENT.replace(Some(scheduler.clone())).is_none(), "a thread has one executor");
        Ok(PollExecutor(scheduler))
    }

    pub(super) fn run(&self, main: BoxedWork) {
        let (scheduler, has_ended) = (&*self.0, Rc::new(Cell::new(false)));
        let ends = has_ended.clone();
        let main = async move {
            main.await;
            ends.set(true);
        };
        scheduler.spawn(Box::pin(main), TaskClass::Foreground);
        let mut now = Instant::now();
        let (mut background_from, mut next_check) = (now, now);
        while !has_ended.get() {
            scheduler.collect(now);
            let (began, next) = (now, scheduler.next(now >= background_from));
            match next {
                Some(name) => scheduler.poll_task(name),
                None => scheduler.park(now),
            }
            now = Instant::now();
            if let Some(TaskName { class: TaskClass::Background, .. }) = next {
                background_from = now + ((now - began) * (FOREGROUND_SHARES / BACKGROUND_SHARES)).min(LONGEST_PASS);
            }
            if next.is_none() || scheduler.awaited.borrow().is_none() {
                next_check = now + BETWEEN_CHECKS;
            } else if now >= next_check {
                scheduler.check(Duration::ZERO);
                next_check = now + BETWEEN_CHECKS;
            }
        }
    }
}

impl Drop for PollExecutor {
    fn drop(&mut self) {
        // A future that is dropped may spawn another.
        while !self.0.tasks.borrow().is_empty() {
            drop(self.0.tasks.take());
        }
        CURRENT.take();
    }
}
