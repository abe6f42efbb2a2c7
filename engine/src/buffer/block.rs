//! Shared blocks of zeros for long elements, which are written in slices before a leaf needs them.

use std::mem::MaybeUninit;
use std::sync::Arc;

use super::{OFFERED, ROOM_BEHIND, SLICE};

/// What a leaf takes besides the name and the value of its element, at most.
const LEAF_ROOM: usize = 4096 + 64;

/// At least so many zeros. An offered block of about that size saves writing them.
pub(crate) fn zeros(len: usize) -> Arc<[u8]> {
    let fits = |block: &mut Arc<[u8]>| (len..=len + ROOM_BEHIND).contains(&block.len());
    let offered = OFFERED.with_borrow_mut(|offered| offered.block.take_if(fits));
    offered.unwrap_or_else(|| std::iter::repeat_n(0, len).collect())
}

/// A block whose first bytes are zeros.
#[derive(Debug)]
pub(crate) struct ReadyBlock {
    bytes: Arc<[MaybeUninit<u8>]>,
    zeroed: usize,
}

impl ReadyBlock {
    /// For an element of so many bytes.
    pub(crate) fn new(len: usize) -> ReadyBlock {
        ReadyBlock { bytes: Arc::new_uninit_slice(len + LEAF_ROOM), zeroed: 0 }
    }

    /// Returns true, and writes nothing, once all are zeros.
    pub(crate) fn zero_slice(&mut self) -> bool {
        let rest = &mut Arc::get_mut(&mut self.bytes).expect("it has no clone")[self.zeroed..];
        let len = rest.len().min(SLICE);
        rest[..len].fill(MaybeUninit::new(0));
        self.zeroed += len;
        len == 0
    }

    /// Offers it, if it is ready, until [`super::withdraw_offers`].
    pub(crate) fn offer(self) {
        if self.zeroed == self.bytes.len() {
            // SAFETY: `zero_slice` has written the first `zeroed` bytes, and those are all.
            OFFERED.with_borrow_mut(|offered| offered.block = Some(unsafe { self.bytes.assume_init() }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_given_only_when_all_of_it_is_written_and_only_for_about_its_size() {
        let offer = |slices| {
            let mut block = ReadyBlock::new(100);
            (0..slices).for_each(|_| _ = block.zero_slice());
            block.offer();
        };
        offer(0);
        assert_eq!(zeros(100).len(), 100);
        offer(1);
        assert_eq!(zeros(101 + LEAF_ROOM).len(), 101 + LEAF_ROOM);
        assert_eq!(*zeros(100), [0; 100 + LEAF_ROOM]);
        assert_eq!(crate::buffer::withdraw_offers(), 0);
    }
}
