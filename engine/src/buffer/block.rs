//! Shared blocks of zeros for long elements, which are written in slices before a leaf needs them.

use std::mem::MaybeUninit;
use std::sync::Arc;

use super::{OfferedMemory, ROOM_BEHIND, ReadyMemory, SLICE};

/// What a leaf takes besides the name and the value of its element, at most.
const LEAF_ROOM: usize = 4096 + 64;

impl ReadyMemory {
    /// An offered block of zeros for an element of so many bytes.
    pub(crate) fn take_block(&mut self, len: usize) -> Option<Arc<[u8]>> {
        let sizes = len..=len + ROOM_BEHIND;
        let found = self.take(|it| matches!(it, OfferedMemory::Block(block) if sizes.contains(&block.len())));
        if let OfferedMemory::Block(block) = found? { Some(block) } else { None }
    }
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

    /// Offers it, if it is ready.
    pub(crate) fn offer(self, ready: &mut ReadyMemory) {
        if self.zeroed == self.bytes.len() {
            // SAFETY: `zero_slice` has written the first `zeroed` bytes, and those are all.
            ready.0.push(OfferedMemory::Block(unsafe { self.bytes.assume_init() }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_is_given_only_when_all_of_it_is_written_and_only_for_about_its_size() {
        let take = |slices, len| {
            let (mut block, mut ready) = (ReadyBlock::new(100), ReadyMemory::default());
            (0..slices).for_each(|_| _ = block.zero_slice());
            block.offer(&mut ready);
            ready.take_block(len)
        };
        assert_eq!([take(0, 100), take(1, 101 + LEAF_ROOM)], [None, None]);
        assert_eq!(*take(1, 100).unwrap(), [0; 100 + LEAF_ROOM]);
    }
}
