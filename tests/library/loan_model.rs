//! The loan of a call to a core, in every order of its steps that loom can find.

#[path = "../../net/src/loan/cell.rs"]
#[expect(dead_code, unreachable_pub, reason = "its own crate exports all of it")]
mod cell;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use loom::cell::UnsafeCell;
use loom::sync::atomic::AtomicU8;

use cell::Lendable;

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn the_last_waker_is_woken_and_the_value_has_one_owner_until_it_is_freed() {
    for case in 0..12 {
        let (gives_back, gives_up, polls) = (case & 1 == 1, case & 2 == 2, case / 4);
        loom::model(move || {
            let (held, mut value) = (Arc::new(()), Lendable::<(u8, Arc<()>)>::default());
            value.1 = held.clone();
            let (mut claim, mut loan) = value.lend();
            let core = loom::thread::spawn(move || {
                loan.0 = 7;
                gives_back.then(|| loan.give_back())
            });
            let flags = Vec::from_iter((0..polls).map(|_| Arc::new(WakeFlag::default())));
            let mut poll =
                |waker: &Waker| Pin::new(&mut claim).poll(&mut Context::from_waker(waker)).map(|it| it.map(|it| it.0));
            let (early, right) =
                (flags.iter().map(|flag| poll(&flag.clone().into())).find(Poll::is_ready), gives_back.then_some(7));
            if early.is_some() || gives_up {
                assert!(early.is_none_or(|early| early == Poll::Ready(right)));
                drop(claim);
                core.join().unwrap();
            } else {
                core.join().unwrap();
                assert!(flags.last().is_none_or(|flag| flag.0.load(Ordering::Relaxed)));
                assert_eq!(poll(Waker::noop()), Poll::Ready(right));
            }
            assert!(Arc::strong_count(&held) == 1 && flags.iter().all(|flag| Arc::strong_count(flag) == 1));
        });
    }
}
