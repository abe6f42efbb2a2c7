//! The allocation that both ends of a loan share, and who may touch which part of it.
//!
//! | state | set by | the value belongs to | the waker belongs to |
//! |---|---|---|---|
//! | `LENT` | the claim | the loan | the claim |
//! | `PARKED` | the claim | the loan | the end that changes this state |
//! | `WAKING` | the loan | the loan | the loan |
//! | `RETURNED`, `DROPPED` | the loan, as its last access | the claim | the claim |
//! | `ABANDONED` | the claim, as its last access | the loan | the loan |
//!
//! The end that sees the other's last state frees the allocation. Every change releases, and every look acquires.

use std::marker::PhantomData;
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::ptr::NonNull;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::task::{Context, Poll, Waker};

use super::{AtomicU8, UnsafeCell};

const LENT: u8 = 0;
const PARKED: u8 = 1;
const WAKING: u8 = 2;
const ABANDONED: u8 = 3;
const RETURNED: u8 = 4;
const DROPPED: u8 = 5;

/// It shares no cache line with another.
#[derive(Debug, Default)]
#[repr(C, align(64))]
struct LoanCell<T> {
    state: AtomicU8,
    waker: UnsafeCell<Option<Waker>>,
    value: UnsafeCell<T>,
}

/// The pointer of an end. The cell lives until that end has made its last change of the state.
#[derive(Debug)]
struct SharedCell<T>(NonNull<LoanCell<T>>, PhantomData<T>);

// SAFETY: by the table above only one end at a time touches the value, so it is sent and never shared.
unsafe impl<T: Send> Send for SharedCell<T> {}
// SAFETY: a shared end gives access only to the state, and a loan to `&T`.
unsafe impl<T: Send + Sync> Sync for SharedCell<T> {}

impl<T> SharedCell<T> {
    #[inline]
    fn state(&self) -> &AtomicU8 {
        // SAFETY: the cell lives, as said above. The reference covers only the atomic, as that to an `Arc`'s count.
        unsafe { &(*self.0.as_ptr()).state }
    }

    #[inline]
    fn changes(&self, from: u8, to: u8) -> Result<u8, u8> {
        self.state().compare_exchange(from, to, AcqRel, Acquire)
    }

    /// # Safety
    /// The waker must belong to this end.
    #[inline]
    unsafe fn replace_waker(&self, waker: Option<Waker>) -> Option<Waker> {
        // SAFETY: the cell lives, and the caller has the only access to the waker.
        unsafe { (*self.0.as_ptr()).waker.with_mut(|own| own.replace(waker)) }
    }

    /// # Safety
    /// The other end must have made its last access, and this end must make no further one.
    #[inline]
    unsafe fn take(&self) -> Lendable<T> {
        // SAFETY: the pointer is that of a leaked box, and the caller is its only owner.
        Lendable(unsafe { Box::from_raw(self.0.as_ptr()) })
    }
}

/// A value on the heap that is not lent at present.
#[derive(Debug, Default)]
pub struct Lendable<T>(Box<LoanCell<T>>);

impl<T> Lendable<T> {
    /// Returns the lender's end and the borrower's.
    #[inline]
    pub fn lend(self) -> (LoanClaim<T>, Loan<T>) {
        self.0.state.store(LENT, Relaxed);
        let cell = NonNull::from(Box::leak(self.0));
        (LoanClaim(Some(SharedCell(cell, PhantomData))), Loan(SharedCell(cell, PhantomData)))
    }
}

impl<T> Deref for Lendable<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        // SAFETY: the box is the only way to the value, and is borrowed for as long as the result.
        self.0.value.with_mut(|value| unsafe { &*value })
    }
}

impl<T> DerefMut for Lendable<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: as in `deref`, and the borrow is exclusive.
        self.0.value.with_mut(|value| unsafe { &mut *value })
    }
}

/// The borrower's end. If it is dropped, the lender gets nothing back.
#[derive(Debug)]
pub struct Loan<T>(SharedCell<T>);

impl<T> Loan<T> {
    /// The size of the memory at [`Loan::address`].
    pub const BYTES: usize = size_of::<LoanCell<T>>();

    /// Where flag and value lie, for prefetching.
    #[inline]
    pub fn address(&self) -> usize {
        self.0.0.addr().get()
    }

    /// Ends the loan, and wakes the lender if it has parked.
    #[inline]
    pub fn give_back(self) {
        // SAFETY: the loan is not dropped, so this is its only end.
        unsafe { std::mem::ManuallyDrop::new(self).end(RETURNED) }
    }

    /// # Safety
    /// The loan must not be used afterwards.
    #[inline]
    unsafe fn end(&mut self, last: u8) {
        let cell = &self.0;
        loop {
            match cell.changes(LENT, last) {
                Ok(_) => return,
                Err(ABANDONED) => break,
                Err(_) if cell.changes(PARKED, WAKING).is_err() => {}
                Err(_) => {
                    // SAFETY: this end has changed `PARKED`.
                    let waker = unsafe { cell.replace_waker(None) };
                    match cell.changes(WAKING, last) {
                        Ok(_) => return waker.into_iter().for_each(Waker::wake),
                        Err(_) => break,
                    }
                }
            }
        }
        // SAFETY: the state is `ABANDONED`, and the caller makes no further access.
        drop(unsafe { cell.take() });
    }
}

impl<T> Deref for Loan<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        // SAFETY: cell and value belong to the loan until its end, which cannot come while it is borrowed.
        unsafe { (*self.0.0.as_ptr()).value.with_mut(|value| &*value) }
    }
}

impl<T> DerefMut for Loan<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        // SAFETY: as in `deref`, and the borrow is exclusive.
        unsafe { (*self.0.0.as_ptr()).value.with_mut(|value| &mut *value) }
    }
}

impl<T> Drop for Loan<T> {
    fn drop(&mut self) {
        // SAFETY: nothing follows a drop.
        unsafe { self.end(DROPPED) }
    }
}

/// The lender's end. It gives the value, or `None` if the loan was dropped. If the claim is dropped, the loan goes on.
#[derive(Debug)]
pub struct LoanClaim<T>(Option<SharedCell<T>>);

impl<T> LoanClaim<T> {
    /// A claim to nothing, which is over.
    pub const NONE: LoanClaim<T> = LoanClaim(None);

    /// Whether the future is ready.
    #[inline]
    pub fn is_over(&self) -> bool {
        self.0.as_ref().is_none_or(|cell| matches!(cell.state().load(Acquire), RETURNED | DROPPED))
    }
}

impl<T> Unpin for LoanClaim<T> {}

impl<T> Future for LoanClaim<T> {
    type Output = Option<Lendable<T>>;

    #[inline]
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(cell) = &self.0 else { return Poll::Ready(None) };
        let mut state = cell.state().load(Acquire);
        loop {
            state = match state {
                RETURNED | DROPPED => break,
                PARKED => cell.changes(PARKED, LENT).map_or_else(|now| now, |_| LENT),
                LENT => {
                    // SAFETY: the waker belongs to the claim in `LENT`, and in the states that the loan makes of it.
                    drop(unsafe { cell.replace_waker(Some(cx.waker().clone())) });
                    let Err(now) = cell.changes(LENT, PARKED) else { return Poll::Pending };
                    // SAFETY: the same.
                    drop(unsafe { cell.replace_waker(None) });
                    now
                }
                _ => {
                    // The loan is about to wake the earlier waker, which may be that of another task.
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
            };
        }
        // SAFETY: the loan has set its last state, and the claim gives up its pointer.
        Poll::Ready(self.0.take().map(|cell| unsafe { cell.take() }).filter(|_| state == RETURNED))
    }
}

impl<T> Drop for LoanClaim<T> {
    #[inline]
    fn drop(&mut self) {
        if let Some(cell) = self.0.take().filter(|it| matches!(it.state().swap(ABANDONED, AcqRel), RETURNED | DROPPED))
        {
            // SAFETY: the loan has set its last state, and the claim has given up its pointer.
            drop(unsafe { cell.take() });
        }
    }
}
