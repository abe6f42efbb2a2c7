//! Work that can pause: futures that wait for nothing, and yield after each few microseconds.
//!
//! The meter of a query also knows where its work must end, and asks the driver for its memory. A loop whose turns a
//! client can multiply calls `work`, and a list that a client can make long calls [`SearchMeter::hold`].

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crate::SearchError;

/// The units between two pauses. A unit is about 10 ns: a number in a list, or 32 dimensions of a distance.
const STEP: u64 = 4096;
/// Memory is asked for in such steps. The first is free, so a small query touches nothing that cores share.
const STEP_BYTES: usize = 64 << 10;

/// The memory that the driver has for a query. Several meters may share it. The driver alone gives it back.
pub trait SearchRoom: std::fmt::Debug + Send + Sync {
    /// Reserves so many further bytes.
    ///
    /// # Errors
    /// There is no room, and the query fails with this error.
    fn grant(&self, bytes: usize) -> Result<(), SearchError>;

    /// Notes that an answer has grown by so many bytes. It is not told of the last 64 KiB.
    ///
    /// # Errors
    /// The answers are too long for their way, and the query fails with this error.
    fn admit_answer(&self, bytes: usize) -> Result<(), SearchError>;
}

/// Counts the work of a computation. One that is pending can be polled again at once; it wakes nobody.
#[derive(Debug, Default)]
pub struct SearchMeter {
    spent: u64,
    /// The work is overdue when it has spent more.
    pub(crate) end: Option<u64>,
    pub(crate) room: Option<Arc<dyn SearchRoom>>,
    /// What the room has granted.
    granted: usize,
}

impl SearchMeter {
    /// A meter whose computation takes its memory from this room. The default one has no bound.
    pub fn within(room: Arc<dyn SearchRoom>) -> SearchMeter {
        SearchMeter { room: Some(room), ..SearchMeter::default() }
    }

    /// Says that the computation is about to hold so many bytes in all. The most that it has said stays reserved.
    ///
    /// # Errors
    /// That of the room.
    #[inline]
    pub fn hold(&mut self, bytes: usize) -> Result<(), SearchError> {
        if let Some(room) = self.room.as_ref().filter(|_| bytes > self.granted.max(STEP_BYTES)) {
            let more = (bytes - self.granted).max(STEP_BYTES);
            room.grant(more)?;
            self.granted += more;
        }
        Ok(())
    }

    /// As [`SearchMeter::spend`], but it fails once the work is overdue.
    #[inline]
    pub(crate) async fn work(&mut self, units: usize) -> Result<(), SearchError> {
        self.spend(units).await;
        if self.is_overdue() { Err(timed_out()) } else { Ok(()) }
    }

    /// A loop that cannot fail may then stop early, because no answer is made of overdue work.
    #[inline]
    pub(crate) fn is_overdue(&self) -> bool {
        self.end.is_some_and(|end| self.spent > end)
    }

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

#[cold]
fn timed_out() -> SearchError {
    SearchError::new("ERR Timeout limit was reached: narrow the query, or raise its TIMEOUT")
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
