//! Message buffers between foreign threads and cores, which each thread keeps for reuse.
//!
//! ```text
//!   thread: take ── request ──▶ core: keeps the buffer, replies in one that it kept earlier
//!   thread: keep ◀── reply ────
//! ```
//!
//! Threads and cores follow the same rule. As many buffers go to a core as come back, so in the long run none is
//! allocated. Freeing them instead would cost more than the request: if one thread allocates a buffer and another
//! frees it, glibc's allocator takes a lock, and an application's `get` ran at half of its speed.
//!
//! Each thread keeps at most [`MOST_BUFFERS`] buffers of up to [`MOST_BYTES`] bytes.

use std::cell::RefCell;

use gridkv_net::frame::Batch;

/// Most buffers that a thread keeps, and the largest capacity of one.
const MOST_BUFFERS: usize = 32;
const MOST_BYTES: usize = 16 << 10;

thread_local! {
    static KEPT: RefCell<Vec<Batch>> = const { RefCell::new(Vec::new()) };
}

/// Returns an empty buffer.
pub(crate) fn take() -> Batch {
    KEPT.try_with(|kept| kept.borrow_mut().pop()).ok().flatten().unwrap_or_default()
}

/// Empties a buffer for reuse, and frees its memory if that is large.
#[inline]
pub(crate) fn empty(buffer: &mut Batch) {
    buffer.clear(MOST_BYTES);
}

/// Keeps a buffer for reuse if this thread has room for it.
pub(crate) fn keep(mut buffer: Batch) {
    // Fails while the thread ends; then the buffer is freed.
    let _ = KEPT.try_with(|kept| {
        let mut kept = kept.borrow_mut();
        if kept.len() < MOST_BUFFERS {
            empty(&mut buffer);
            kept.push(buffer);
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn buffer(room: usize) -> Batch {
        let mut batch = Batch::new();
        batch.reserve(1, room);
        batch
    }

    #[test]
    fn a_thread_reuses_what_it_read_within_its_bound() {
        for _ in 0..2 * MOST_BUFFERS {
            keep(buffer(100));
        }
        assert_eq!(KEPT.with_borrow(Vec::len), MOST_BUFFERS);
        let kept = take();
        assert!(kept.is_empty() && kept.capacity() >= 100);
        keep(buffer(2 * MOST_BYTES));
        assert_eq!(take().capacity(), 0, "a large buffer is not kept");
    }
}
