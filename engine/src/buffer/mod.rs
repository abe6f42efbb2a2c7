//! Buffers for long values: their room, and their pages.
//!
//! A copy into pages that the process has never touched takes several times as long as the copy itself. So a long copy
//! is foreseen, and a `ReadyBuffer` is touched for it in slices. Just before the copy it is *offered* in a
//! `ReadyMemory`, which the copying code gets as an argument. An offer changes only how long the copy takes.
//!
//! A request may copy its value more than once. Then the other copies are made ahead as a whole (`headed`). Long
//! elements have blocks of their own (`block`), and many arguments have tables (`table`).
//!
//! Not here: which requests make long copies (`command/copies.rs`), and when they wait (`store/ahead/`).

mod block;
mod headed;
mod table;

use std::ops::Range;
use std::sync::Arc;

use crate::work::{STEP_BYTES, WorkMeter};

pub(crate) use block::ReadyBlock;
pub(crate) use headed::{FilledCopy, HeadedBuffer};
pub(crate) use table::ArgumentMemory;
pub use table::{ArgumentNeed, ArgumentTable, KeptTables, LONG_TABLE};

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

#[derive(Debug)]
enum OfferedMemory {
    Buffer(Vec<u8>),
    Block(Arc<[u8]>),
    /// With the addresses of its source.
    Copy(Range<usize>, HeadedBuffer),
}

/// The memory that is ready for the request that runs next.
#[derive(Debug, Default)]
pub(crate) struct ReadyMemory(Vec<OfferedMemory>);

impl ReadyMemory {
    /// A touched buffer for so many bytes, if they are many.
    pub(crate) async fn in_slices(len: usize) -> ReadyMemory {
        let mut buffer = (len >= LONG).then(|| ReadyBuffer::new(len));
        while !buffer.as_mut().is_none_or(ReadyBuffer::touch_slice) {
            WorkMeter::pause().await;
        }
        ReadyMemory(Vec::from_iter(buffer.map(|buffer| OfferedMemory::Buffer(buffer.bytes))))
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(crate) fn pass_to(&mut self, other: &mut ReadyMemory) {
        if !self.is_empty() {
            other.0.append(&mut self.0);
        }
    }

    fn take(&mut self, is_wanted: impl FnMut(&OfferedMemory) -> bool) -> Option<OfferedMemory> {
        self.0.iter().position(is_wanted).map(|at| self.0.swap_remove(at))
    }

    /// As [`reserve_long`], but with an offered buffer of about that size, or not at all.
    #[cold]
    pub(crate) fn supply(&mut self, buffer: &mut Vec<u8>, len: usize) {
        let whole = buffer.len() + len;
        let is_wanted = |it: &OfferedMemory| matches!(it, OfferedMemory::Buffer(ready) if fits(ready, whole));
        if let Some(OfferedMemory::Buffer(mut ready)) = self.take(|it| buffer.capacity() < whole && is_wanted(it)) {
            ready.extend_from_slice(buffer);
            *buffer = ready;
        }
    }

    /// Appends bytes, in an offered buffer if they are many.
    #[inline]
    pub(crate) fn append(&mut self, buffer: &mut Vec<u8>, bytes: &[u8]) {
        if bytes.len() >= LONG {
            self.supply(buffer, bytes.len());
            reserve(buffer, bytes.len());
        }
        buffer.extend_from_slice(bytes);
    }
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
    buffer.reserve(if len < LONG { len } else { len + ROOM_BEHIND });
}

/// Call it between the slices that fill a buffer. To double a long one would copy all of it in one step.
#[inline]
pub fn reserve_ahead(buffer: &mut Vec<u8>) {
    if buffer.len() >= SLICE && buffer.capacity() < ROOM_AHEAD {
        // A system that has no addresses to spare lets it double.
        let _ = buffer.try_reserve_exact(ROOM_AHEAD - buffer.len());
    }
}

/// Makes room for `more` items in the list of a computation that can pause. A long list moves in steps, and always
/// keeps room for a step's worth of further items, which need no call.
#[inline]
pub(crate) async fn make_room<T: Copy>(list: &mut Vec<T>, more: usize) {
    let (wanted, of_step) = (list.len() + more, STEP_BYTES / size_of::<T>());
    if wanted > 2 * of_step && wanted + of_step > list.capacity() {
        Box::pin(move_in_steps(list, 2 * wanted)).await;
    }
}

async fn move_in_steps<T: Copy>(list: &mut Vec<T>, capacity: usize) {
    let old = std::mem::replace(list, Vec::with_capacity(capacity));
    // A copy is quicker than the work of a step on as many bytes.
    for step in old.chunks(2 * STEP_BYTES / size_of::<T>()) {
        list.extend_from_slice(step);
        WorkMeter::pause().await;
    }
}

/// A list of so many equal items, which is filled in steps.
pub(crate) async fn filled<T: Copy>(item: T, len: usize) -> Vec<T> {
    let (mut list, of_step) = (Vec::with_capacity(len), STEP_BYTES / size_of::<T>());
    while list.len() + of_step < len {
        list.resize(list.len() + of_step, item);
        WorkMeter::pause().await;
    }
    list.resize(len, item);
    list
}

/// Whether a buffer has room for so many bytes, and wastes no more than as many.
fn fits(buffer: &Vec<u8>, len: usize) -> bool {
    (len..=2 * len).contains(&buffer.capacity())
}

/// An empty buffer whose pages are touched in slices.
#[derive(Debug)]
pub(crate) struct ReadyBuffer {
    bytes: Vec<u8>,
    touched: usize,
}

impl ReadyBuffer {
    /// For a value of `len` bytes, with a key and some heads.
    pub(crate) fn new(len: usize) -> ReadyBuffer {
        ReadyBuffer { bytes: Vec::with_capacity(len + ROOM_BEHIND), touched: 0 }
    }

    /// Returns true, and touches nothing, once all is touched.
    pub(crate) fn touch_slice(&mut self) -> bool {
        let rest = &mut self.bytes.spare_capacity_mut()[self.touched..];
        let len = rest.len().min(SLICE);
        rest[..len].iter_mut().step_by(LEAST_PAGE).for_each(|byte| _ = std::hint::black_box(byte.write(0)));
        self.touched += len;
        len == 0
    }

    pub(crate) fn offer(self, ready: &mut ReadyMemory) {
        ready.0.push(OfferedMemory::Buffer(self.bytes));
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
        let (address, mut offers) = (ready.bytes.as_ptr(), ReadyMemory::default());
        ready.offer(&mut offers);
        offers.supply(&mut short, LONG);
        offers.supply(&mut long, 4 * LONG);
        assert_eq!((long.as_ptr(), &long[..]), (address, &b"head"[..]));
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

    #[test]
    fn a_long_list_grows_and_is_filled_with_a_pause_for_each_step() {
        use crate::work::advance;
        let steps = |work: std::pin::Pin<&mut dyn Future<Output = ()>>| {
            let mut work = work;
            (1..).find(|_| advance(work.as_mut(), 1).is_some()).unwrap()
        };
        let mut list = Vec::new();
        assert_eq!(steps(std::pin::pin!(async { list = filled(7_u32, 10 * STEP_BYTES).await })), 40);
        assert_eq!(steps(std::pin::pin!(make_room(&mut list, 1))), 21);
        assert_eq!(steps(std::pin::pin!(make_room(&mut list, STEP_BYTES))), 1);
        assert_eq!(list, vec![7; 10 * STEP_BYTES]);
    }
}
