//! Work that can pause: futures that wait for nothing, and yield after each few microseconds.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

/// The units between two pauses. A unit is about 10 ns: a number in a list, or 32 dimensions of a distance.
const STEP: u64 = 4096;

/// Counts the work of a computation. One that is pending can be polled again at once; it wakes nobody.
#[derive(Debug, Default)]
pub struct SearchMeter {
    spent: u64,
}

impl SearchMeter {
    /// Counts so many units of about 10 ns. The computation may pause here.
    #[inline]
    pub fn spend(&mut self, units: usize) -> impl Future<Output = ()> + use<> {
        let before = self.spent;
        self.spent += units as u64;
        let mut pauses = before / STEP != self.spent / STEP;
        std::future::poll_fn(move |_| if std::mem::take(&mut pauses) { Poll::Pending } else { Poll::Ready(()) })
    }

    /// Lets the computation pause here, however little it has done.
    pub fn pause(&mut self) -> impl Future<Output = ()> + use<> {
        self.spend(STEP as usize)
    }

    /// Makes room for one more item. A long list moves with pauses, because its new pages are slow at the first touch.
    pub(crate) async fn make_room<T>(&mut self, list: &mut Vec<T>) {
        if list.len() == list.capacity() && size_of_val(&list[..]) >= 64 << 10 {
            let larger = Vec::with_capacity(2 * list.len());
            for item in std::mem::replace(list, larger) {
                list.push(item);
                self.spend(1 + size_of::<T>() / 32).await;
            }
        }
    }

    /// Drops these things, each of which takes about so many units.
    pub(crate) async fn drop_each(&mut self, things: impl IntoIterator, units: usize) {
        for thing in things {
            drop(thing);
            self.spend(units).await;
        }
    }

    /// The units so far.
    pub fn spent(&self) -> u64 {
        self.spent
    }
}

/// Runs such a computation to its end.
pub fn without_pause<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return result;
        }
    }
}
