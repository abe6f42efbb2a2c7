//! Lends a value to another thread, and waits until it comes back.
//!
//! ```text
//!   Lendable ── lend ─┬─ Loan, for the other thread ── give_back ─┐
//!      ▲              └─ LoanClaim, a future ◀────────────────────┘
//!      └──────────────────────┘
//! ```
//!
//! Unlike a one-shot channel it allocates nothing for each use, and the flag lies beside the value. A lender that does
//! not park makes no atomic write after the loan has begun.
//!
//! `tests/library/loan_model.rs` runs `cell.rs` under loom, with its own version of the two types below.

mod cell;

use std::sync::atomic::AtomicU8;

pub use cell::{Lendable, Loan, LoanClaim};

/// With the interface of loom's.
#[derive(Debug, Default)]
struct UnsafeCell<T>(std::cell::UnsafeCell<T>);

impl<T> UnsafeCell<T> {
    #[inline]
    fn with_mut<R>(&self, work: impl FnOnce(*mut T) -> R) -> R {
        work(self.0.get())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn a_value_comes_back_changed_or_is_freed_whichever_end_gives_up() {
        for (gives_back, polls) in [true, false].into_iter().flat_map(|it| [0, 1, 2, usize::MAX].map(|n| (it, n))) {
            let (mut claim, mut loan) = Lendable::<Vec<u8>>::default().lend();
            let borrower = std::thread::spawn(move || {
                loan.push(7);
                gives_back.then(|| loan.give_back())
            });
            let poll = |_| Pin::new(&mut claim).poll(&mut Context::from_waker(Waker::noop()));
            if let Some(Poll::Ready(back)) = (0..polls).map(poll).find(Poll::is_ready) {
                assert_eq!(back.map(|value| value.to_vec()), gives_back.then(|| vec![7]));
            }
            drop(claim);
            borrower.join().unwrap();
        }
    }
}
