//! Buffers for long values: their room, and their pages.
//!
//! A copy into pages that the process has never touched takes several times as long as the copy itself. So a long copy
//! is foreseen, and a [`ReadyBuffer`] is touched for it in slices. It is *offered* to the thread just before the copy,
//! and the first vector that needs about so much room takes it. An offer changes only how long the copy takes.
//!
//! A request may copy its value more than once. Then the other copies are made ahead as a whole (`headed`). Long
//! elements have blocks of their own (`block`), and many arguments have tables (`table`).
//!
//! Not here: which requests make long copies (`command/copies.rs`), and when they wait (`store/ahead/`).

mod block;
mod headed;
mod table;

use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;

use crate::work::WorkMeter;

pub(crate) use block::{ReadyBlock, zeros};
pub use headed::append_to_reply;
pub(crate) use headed::{FilledCopy, HeadedBuffer};
pub(crate) use table::ArgumentMemory;
pub use table::{ArgumentNeed, ArgumentTable, LONG_TABLE};

/// So many bytes take a noticeable time to move.
pub const LONG: usize = if cfg!(test) { 256 << 10 } else { 4 << 20 };
/// Bytes that are touched or copied in one step. A huge page is no less, and comes whole.
pub(crate) const SLICE: usize = LONG / 2;
/// A vector that has grown for a long value is exactly full, and the next few bytes would move all of it once more.
const ROOM_BEHIND: usize = LONG / 16;
/// The room of a buffer whose final length nobody knows. It is only addresses, until they are written to.
pub const ROOM_AHEAD: usize = 32 * LONG;
/// No system has smaller pages.
const LEAST_PAGE: usize = 4096;

/// All memory that is ready for the request that runs next. Its takers are encoders and trees, which see no store.
#[derive(Default)]
struct OfferedMemory {
    buffers: Vec<Vec<u8>>,
    block: Option<Arc<[u8]>>,
    /// Each with the addresses of its source.
    copies: Vec<(Range<usize>, HeadedBuffer)>,
    /// It serves several turns, so [`withdraw_offers`] leaves it.
    arguments: ArgumentMemory,
}

thread_local! {
    static OFFERED: RefCell<OfferedMemory> = RefCell::default();
}

/// Call it before `len` bytes are appended. If they are many, it reserves them and some more.
#[inline]
pub fn reserve_long(buffer: &mut Vec<u8>, len: usize) {
    if len >= LONG && buffer.capacity() - buffer.len() < len {
        grow(buffer, len);
    }
}

/// As [`Vec::reserve`], and for many bytes as [`reserve_long`].
#[inline(always)]
pub fn reserve(buffer: &mut Vec<u8>, len: usize) {
    if buffer.capacity() - buffer.len() < len {
        grow(buffer, len);
    }
}

#[cold]
#[inline(never)]
fn grow(buffer: &mut Vec<u8>, len: usize) {
    if len < LONG {
        return buffer.reserve(len);
    }
    match take_offered(buffer.len() + len) {
        Some(mut ready) => {
            ready.extend_from_slice(buffer);
            *buffer = ready;
        }
        None => buffer.reserve(len + ROOM_BEHIND),
    }
}

/// Call it between the slices that fill a buffer. To double a long one would copy all of it in one step.
#[inline]
pub fn reserve_ahead(buffer: &mut Vec<u8>) {
    if buffer.len() >= SLICE && buffer.capacity() < ROOM_AHEAD {
        // A system that has no addresses to spare lets it double.
        let _ = buffer.try_reserve_exact(ROOM_AHEAD - buffer.len());
    }
}

/// Whether a buffer has room for so many bytes, and wastes no more than as many.
fn fits(buffer: &Vec<u8>, len: usize) -> bool {
    (len..=2 * len).contains(&buffer.capacity())
}

fn take_offered(len: usize) -> Option<Vec<u8>> {
    OFFERED.with_borrow_mut(|offered| match offered.buffers.iter().position(|buffer| fits(buffer, len)) {
        Some(at) => Some(offered.buffers.swap_remove(at)),
        None => offered.arguments.buffer.take_if(|buffer| fits(&buffer.bytes, len)).map(|buffer| buffer.bytes),
    })
}

/// Frees all that was offered, and that nothing has taken. Returns the number of those buffers.
pub(crate) fn withdraw_offers() -> usize {
    OFFERED.with_borrow_mut(|it| it.buffers.drain(..).len() + it.block.take().iter().len()) + FilledCopy::withdraw()
}

/// An empty buffer whose pages are touched in slices.
#[derive(Debug)]
pub struct ReadyBuffer {
    bytes: Vec<u8>,
    touched: usize,
}

impl ReadyBuffer {
    /// For a value of `len` bytes, with a key and some heads.
    pub fn new(len: usize) -> ReadyBuffer {
        ReadyBuffer { bytes: Vec::with_capacity(len + ROOM_BEHIND), touched: 0 }
    }

    /// The same, when all of it is touched; `None` for few bytes.
    pub(crate) async fn in_slices(len: usize) -> Option<ReadyBuffer> {
        let mut ready = (len >= LONG).then(|| ReadyBuffer::new(len))?;
        while !ready.touch_slice() {
            WorkMeter::pause().await;
        }
        Some(ready)
    }

    /// Returns true, and touches nothing, once all is touched.
    pub fn touch_slice(&mut self) -> bool {
        let rest = &mut self.bytes.spare_capacity_mut()[self.touched..];
        let len = rest.len().min(SLICE);
        rest[..len].iter_mut().step_by(LEAST_PAGE).for_each(|byte| _ = std::hint::black_box(byte.write(0)));
        self.touched += len;
        len == 0
    }

    /// Offers it until [`withdraw_offers`].
    pub(crate) fn offer(self) {
        OFFERED.with_borrow_mut(|offered| offered.buffers.push(self.bytes));
    }

    /// Offers it while `copy` runs.
    pub fn offer_during<T>(ready: Option<ReadyBuffer>, copy: impl FnOnce() -> T) -> T {
        let Some(ready) = ready else { return copy() };
        let address = ready.bytes.as_ptr();
        ready.offer();
        let result = copy();
        OFFERED.with_borrow_mut(|offered| offered.buffers.retain(|buffer| buffer.as_ptr() != address));
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::journal::JournalChange;
    use crate::record::Meta;

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_short_record_behind_a_long_one_needs_no_new_buffer() {
        let mut records = Vec::new();
        JournalChange::Put { key: b"new", value: &vec![0; LONG], meta: Meta::default() }.write(&mut records);
        let capacity = records.capacity();
        JournalChange::Remove { key: b"old" }.write(&mut records);
        assert_eq!(records.capacity(), capacity);
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn an_offered_buffer_goes_to_a_copy_of_about_its_size_and_keeps_the_bytes_before_it() {
        let (ready, mut short, mut long) = (ReadyBuffer::new(4 * LONG), Vec::new(), b"head".to_vec());
        let address = ready.bytes.as_ptr();
        ReadyBuffer::offer_during(Some(ready), || {
            reserve_long(&mut short, LONG);
            reserve_long(&mut long, 4 * LONG);
        });
        assert_eq!((long.as_ptr(), &long[..]), (address, &b"head"[..]));
        ReadyBuffer::offer_during(Some(ReadyBuffer::new(LONG)), || ());
        assert_eq!(withdraw_offers(), 0);
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_buffer_that_is_filled_in_slices_moves_only_while_it_is_short() {
        let mut buffer = Vec::new();
        while buffer.len() < 16 * LONG {
            let before = (buffer.len(), buffer.capacity());
            reserve_ahead(&mut buffer);
            buffer.extend_from_slice(&[7; 1000]);
            assert!(before.0 < LONG || before.1 == buffer.capacity(), "{before:?}");
        }
    }
}
