//! What a core relies on, with each executor that this machine and this build have.

use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::rc::Rc;
use std::task::Poll;
use std::thread;
use std::time::{Duration, Instant};

use futures_lite::future::yield_now;
use gridkv_net::ring::{Io, Ring, RingConfig};
use gridkv_net::system::{AlarmEnds, alarm};

use crate::executor::*;
use crate::node::threads::ExecutorThread;

/// Runs `test` as the main task of each executor, and fails if it does not end.
fn on_each<F: Future<Output = ()> + 'static>(test: fn() -> F) {
    let has_uring = NO_URING_EXECUTOR.is_none() && Ring::new(RingConfig::default()).is_ok();
    for io in [Io::Poll].into_iter().chain(has_uring.then_some(Io::IoUring)) {
        let thread = ExecutorThread::start("test", 0, None, io, None).expect("it starts");
        let (pulse, (alive, ended)) = (thread.pulse.clone(), flume::bounded::<()>(0));
        let watched = ended.clone();
        thread::spawn(move || crate::turn::watch::watch(&[pulse], &crate::cluster::busy::BusyBoard::new(1), &watched));
        let thread = thread.run(move |executor, _| {
            let _alive = alive;
            executor.run(test());
        });
        assert_eq!(ended.recv_timeout(Duration::from_secs(60)), Err(flume::RecvTimeoutError::Disconnected), "{io}");
        assert!(thread.join().is_ok(), "{io}");
    }
}

#[test]
fn no_sleep_ends_early_or_keeps_a_shorter_one_waiting() {
    on_each(|| async {
        spawn(sleep(Duration::MAX));
        let (done, ended) = flume::unbounded();
        for time in [30, 0, 10].map(Duration::from_millis) {
            let (done, began) = (done.clone(), Instant::now());
            spawn(async move {
                sleep(time).await;
                done.send(began.elapsed() >= time).unwrap();
            });
        }
        for _ in 0..3 {
            assert!(ended.recv_async().await.unwrap());
        }
    });
}

#[test]
fn no_wake_up_from_another_thread_is_lost() {
    on_each(|| async {
        let ((ask, asked), (answer, answered)) = (flume::bounded(1), flume::bounded(1));
        let echo = thread::spawn(move || asked.iter().for_each(|round: u32| answer.send(round).unwrap()));
        for round in 0..2000 {
            ask.send(round).unwrap();
            assert_eq!(answered.recv_async().await, Ok(round));
        }
        drop(ask);
        echo.join().unwrap();
    });
}

#[test]
fn neither_queue_starves_the_other() {
    on_each(|| async {
        let slices = Rc::new(Cell::new(0));
        let counted = slices.clone();
        BackgroundQueue::new().spawn_later(async move {
            while counted.replace(counted.get() + 1) < 1000 {
                let began = Instant::now();
                while began.elapsed() < Duration::from_micros(200) {}
                yield_now().await;
            }
        });
        let mut turns = 0;
        while slices.get() < 10 {
            turns += 1;
            yield_now().await;
        }
        assert!(turns > slices.get(), "{turns} turns beside {} slices", slices.get());
    });
}

#[test]
fn a_core_hears_its_alarm_though_another_task_is_always_ready() {
    on_each(|| async {
        let AlarmEnds { heard, rung, .. } = alarm().unwrap();
        let core = CoreSleep::new(WokenBy::Alarm(heard));
        spawn(async {
            loop {
                yield_now().await;
            }
        });
        for _ in 0..20 {
            rustix::io::write(&rung, &1u64.to_ne_bytes()).unwrap();
            core.sleep(None).await;
        }
        core.kick();
        core.sleep(None).await;
    });
}

#[test]
fn the_thread_is_quiet_only_while_all_other_tasks_wait_for_timers() {
    on_each(|| async {
        let (hour, began) = (Duration::from_secs(3600), Instant::now());
        assert!(crate::executor::is_alone());
        spawn(sleep(2 * hour));
        assert!(!crate::executor::is_alone());
        spawn_later(sleep(hour));
        assert_eq!(quiet_until(), None, "one has not begun");
        while quiet_until().is_none() {
            yield_now().await;
        }
        assert!((began + hour..began + 2 * hour).contains(&quiet_until().unwrap()));

        let (tell, told) = flume::bounded::<()>(1);
        spawn(async move { told.recv_async().await.unwrap() });
        yield_now().await;
        assert_eq!(quiet_until(), None, "another thread may wake that one");
        tell.send(()).unwrap();
        while quiet_until().is_none() {
            yield_now().await;
        }
        note_application();
        assert_eq!(quiet_until(), None);
    });
}

#[test]
fn tasks_end_with_our_executor_and_their_wakers_stay_harmless() {
    let (held, waker) = (Rc::new(()), Rc::new(RefCell::new(None)));
    let executor = Executor::new(Io::Poll).unwrap();
    let (hold, keep) = (held.clone(), waker.clone());
    executor.run(async move {
        spawn(async move {
            let _hold = hold;
            *keep.borrow_mut() = Some(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await);
            pending::<()>().await;
        });
        yield_now().await;
    });
    assert_eq!(Rc::strong_count(&held), 2);
    drop(executor);
    assert_eq!(Rc::strong_count(&held), 1);
    let waker = waker.take().unwrap();
    thread::spawn(move || waker.wake()).join().unwrap();
}
