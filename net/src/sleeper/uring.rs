//! A sleeper that reads its eventfd through glommio, the executor on io_uring.
//!
//! A task reads the eventfd in a loop and calls `kick`. The sleep must not await the reads itself. A
//! read that stays pending across sleeps would get another clone of the sleeper's waker each time. glommio 0.9
//! keeps them all, and a task with 32767 of them panics.

use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};
use std::rc::Rc;
use std::time::Duration;

use glommio::io::BufferedFile;
#[cfg(feature = "glommio-ng")]
use glommio_ng as glommio;

use super::{Kick, Sleeper};

/// Pause after a read that failed.
const REST: Duration = Duration::from_millis(1);

impl Sleeper {
    /// Makes a sleeper for `eventfd`, which must be in blocking mode. Must be called inside the core's executor.
    pub fn new(eventfd: OwnedFd) -> Sleeper {
        let kick = Rc::new(Kick::default());
        // SAFETY: the descriptor was owned and is given up here, so the file is its only owner; it stays open
        // until the file is dropped. An eventfd is read with plain reads of eight bytes, whatever the offset.
        let file = unsafe { BufferedFile::from_raw_fd(eventfd.into_raw_fd()) };
        let sleeper = Rc::downgrade(&kick);
        glommio::spawn_local(async move {
            loop {
                // If reads fail, every sleep ends early. The core then polls, which is correct, and easy to
                // see in `top`.
                if file.read_at(0, 8).await.is_err() {
                    glommio::timer::sleep(REST).await;
                }
                let Some(kick) = sleeper.upgrade() else { return };
                kick.kick();
            }
        })
        .detach();
        Sleeper { kick }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::signal::Signal;
    use glommio::{LocalExecutorBuilder, Placement};
    use rustix::event::{EventfdFlags, eventfd};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[test]
    #[ignore = "needs io_uring"]
    fn a_parked_core_is_woken_by_a_signal_and_by_a_kick() {
        let fd = eventfd(0, EventfdFlags::empty()).unwrap();
        let signal = Arc::new(Signal::new(fd.try_clone().unwrap()));
        let waker = signal.clone();
        let done = Arc::new(AtomicBool::new(false));
        let finished = done.clone();
        let core = LocalExecutorBuilder::new(Placement::Unbound)
            .io_memory(64 << 10)
            .spawn(move || async move {
                let sleeper = Rc::new(Sleeper::new(fd));
                for _ in 0..100 {
                    signal.announce_sleep();
                    sleeper.sleep().await;
                    signal.awake();
                }
                // More often than a glommio task may have wakers, while the eventfd is not written.
                for _ in 0..40_000 {
                    let kicker = sleeper.clone();
                    glommio::spawn_local(async move {
                        glommio::executor().yield_task_queue_now().await;
                        kicker.kick();
                    })
                    .detach();
                    sleeper.sleep().await;
                }
                let kicker = sleeper.clone();
                glommio::spawn_local(async move { kicker.kick() }).detach();
                sleeper.sleep().await;
                done.store(true, Ordering::Release);
            })
            .unwrap();
        while !finished.load(Ordering::Acquire) {
            waker.wake();
            std::thread::yield_now();
        }
        core.join().unwrap();
    }
}
