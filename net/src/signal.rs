//! Waking a core, but only if it sleeps.
//!
//! A core without work announces that it will sleep, checks for work once more, and then sleeps on an eventfd. A
//! thread that gives it work checks the announcement afterwards. At least one of the two sees the other (Dekker's
//! argument, with a sequentially consistent fence on each side). So no wake-up is lost, and waking a busy core
//! costs one load instead of a system call.
//!
//! ```text
//!   sleeper                              waker
//!   asleep = true                        put work into the queue
//!   fence                                fence
//!   work there?  yes: asleep = false     asleep?  yes: asleep = false, write eventfd
//!                no:  read eventfd                no:  nothing to do
//! ```

use std::os::fd::{AsFd, OwnedFd};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::thread::{self, Thread};
use std::time::Duration;

/// The wake-up of one core. Shared by all threads that may give it work.
#[derive(Debug)]
pub struct Signal {
    asleep: AtomicBool,
    inbox: AtomicBool,
    eventfd: OwnedFd,
    /// Whether the core waits in [`Signal::park`] instead of reading the eventfd, and its thread.
    is_parked: AtomicBool,
    thread: OnceLock<Thread>,
}

impl Signal {
    /// A signal that writes to `eventfd`, which the core reads.
    pub fn new(eventfd: OwnedFd) -> Signal {
        let (asleep, inbox, is_parked, thread) = Default::default();
        Signal { asleep, inbox, eventfd, is_parked, thread }
    }

    /// Announces that the core will sleep. It must check for work between this call and sleeping.
    pub fn announce_sleep(&self) {
        self.asleep.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// Lets the thread of a core that has announced its sleep wait for this signal alone, for `time` at most. Returns
    /// whether it was woken; otherwise the announcement holds.
    pub fn park(&self, time: Duration) -> bool {
        self.thread.get_or_init(thread::current);
        self.is_parked.store(true, Ordering::SeqCst);
        if self.asleep.load(Ordering::SeqCst) {
            thread::park_timeout(time);
        }
        self.is_parked.store(false, Ordering::SeqCst);
        !self.asleep.load(Ordering::SeqCst)
    }

    /// Withdraws the announcement: the core is awake, or has found work.
    pub fn awake(&self) {
        self.asleep.store(false, Ordering::Relaxed);
    }

    /// Call this after giving work to the core: wakes it if it sleeps. Returns whether a system call was made.
    #[inline]
    pub fn wake(&self) -> bool {
        fence(Ordering::SeqCst);
        if !self.asleep.load(Ordering::Relaxed) || !self.asleep.swap(false, Ordering::SeqCst) {
            return false;
        }
        if self.is_parked.load(Ordering::SeqCst) {
            self.thread.get().into_iter().for_each(Thread::unpark);
            return true;
        }
        // A full counter (EAGAIN) means that a wake-up is already pending. No other error is possible on our own
        // eventfd.
        let _ = rustix::io::write(self.eventfd.as_fd(), &1u64.to_ne_bytes());
        true
    }

    /// Call this after a foreign thread has left a message in the core's queue: sets the flag, and wakes the core
    /// if it sleeps.
    pub fn post(&self) {
        self.post_and_tell();
    }

    /// As [`Signal::post`]. Returns whether the core was asleep.
    #[inline]
    pub fn post_and_tell(&self) -> bool {
        self.inbox.store(true, Ordering::Release);
        self.wake()
    }

    /// Whether messages of foreign threads may be waiting. Does not clear the flag.
    #[inline]
    pub fn has_post(&self) -> bool {
        self.inbox.load(Ordering::Relaxed)
    }

    /// Reads and clears the flag. Drain the queue after this call.
    #[inline]
    pub fn take_post(&self) -> bool {
        self.has_post() && self.inbox.swap(false, Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{EventfdFlags, eventfd};

    fn signal() -> (Signal, OwnedFd) {
        let fd = eventfd(0, EventfdFlags::NONBLOCK).unwrap();
        let reader = fd.try_clone().unwrap();
        (Signal::new(fd), reader)
    }

    fn pending(fd: &OwnedFd) -> bool {
        rustix::io::read(fd, &mut [0u8; 8]).is_ok()
    }

    #[test]
    fn a_core_that_is_awake_costs_no_system_call() {
        let (signal, fd) = signal();
        assert!(!signal.wake());
        assert!(!pending(&fd));
    }

    #[test]
    fn a_sleeper_is_woken_once() {
        let (signal, fd) = signal();
        signal.announce_sleep();
        assert!(signal.wake());
        assert!(!signal.wake(), "the first waker took the announcement");
        assert!(pending(&fd));
    }

    #[test]
    fn a_parked_core_is_woken_whether_the_call_comes_before_or_after_it_has_parked() {
        let ((signal, fd), long) = (signal(), Duration::from_secs(3600));
        signal.announce_sleep();
        assert!(!signal.park(Duration::ZERO) && signal.wake() && pending(&fd) && signal.park(long));
        signal.announce_sleep();
        thread::scope(|threads| {
            threads.spawn(|| {
                while !signal.is_parked.load(Ordering::SeqCst) {
                    thread::yield_now();
                }
                assert!(signal.wake());
            });
            while !signal.park(long) {}
        });
    }

    /// Two threads run the protocol against each other. A lost wake-up would leave the sleeper waiting for ever.
    #[test]
    fn no_wake_up_is_lost() {
        use std::sync::atomic::AtomicU64;
        let fd = eventfd(0, EventfdFlags::empty()).unwrap();
        let reader = fd.try_clone().unwrap();
        let signal = Signal::new(fd);
        let queue = AtomicU64::new(0);
        const ROUNDS: u64 = 20_000;
        std::thread::scope(|s| {
            s.spawn(|| {
                for round in 0..ROUNDS {
                    while queue.load(Ordering::Relaxed) != round {
                        std::hint::spin_loop();
                    }
                    queue.store(round + 1, Ordering::Relaxed);
                    signal.wake();
                    while queue.load(Ordering::Relaxed) == round + 1 && round + 1 < ROUNDS {
                        std::thread::yield_now();
                        if queue.load(Ordering::Relaxed) == round + 1 {
                            break;
                        }
                    }
                }
            });
            let mut seen = 0;
            while seen < ROUNDS {
                signal.announce_sleep();
                let now = queue.load(Ordering::Relaxed);
                if now != seen {
                    signal.awake();
                    seen = now;
                } else {
                    rustix::io::read(&reader, &mut [0u8; 8]).unwrap();
                }
            }
        });
    }
}
