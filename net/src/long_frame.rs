//! The buffer for a long frame, whose pages a core touches in slices before it copies a request into them.
//!
//! It only changes how long that copy takes. Not here: the same for vectors ([`gridkv_engine::buffer`]).

use gridkv_engine::buffer::LONG;
use rkyv::util::AlignedVec;

use crate::frame::{Batch, HEAD_LEN};

/// Bytes that one call touches.
const SLICE: usize = LONG / 2;
/// For the frames that a batch has before the long one.
const ROOM_BEFORE: usize = LONG / 16;

#[derive(Debug, Default)]
pub struct LongFrame {
    /// Its length is that of the touched part.
    bytes: AlignedVec<16>,
    /// Whether a request has asked since the last [`LongFrame::free_unwanted`].
    is_wanted: bool,
    /// The bytes of the frame that is written next, if the buffer is ready for it.
    due: Option<usize>,
}

impl LongFrame {
    /// Touches a slice for a payload of so many bytes. Returns true if none is left: write the frame then.
    pub(crate) fn prepare(&mut self, len: usize) -> bool {
        let room = len + ROOM_BEFORE;
        if self.bytes.capacity() < room {
            self.bytes = AlignedVec::with_capacity(room);
        }
        let touched = self.bytes.len();
        self.bytes.resize(room.min(touched + SLICE).max(touched), 0);
        (self.is_wanted, self.due) = (true, (touched >= room).then_some(HEAD_LEN + len + 8));
        self.due.is_some()
    }

    /// Moves a batch into the buffer, if that is ready for the next frame and suits both.
    pub fn give_to(&mut self, batch: &mut Batch) {
        let needed = self.due.take().map(|len| batch.bytes.len() + len);
        if needed.is_some_and(|needed| (needed..=2 * needed).contains(&self.bytes.capacity())) {
            self.bytes.clear();
            self.bytes.extend_from_slice(&batch.bytes);
            batch.bytes = std::mem::take(&mut self.bytes);
        }
    }

    /// Frees the buffer if nobody has asked for it since the last call.
    pub fn free_unwanted(&mut self) {
        if !std::mem::take(&mut self.is_wanted) {
            *self = LongFrame::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{FrameHead, FrameKind};

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_long_frame_goes_into_pages_that_were_touched_in_slices_behind_the_earlier_frames() {
        let (value, mut batch, mut long) = (vec![7; 2 * LONG], Batch::new(), LongFrame::default());
        batch.push(FrameHead::default(), FrameKind::Get, &[b"key"]);
        assert_eq!((0..).find(|_| long.prepare(value.len())), Some(2 * LONG / SLICE + 1));
        let address = long.bytes.as_ptr();
        long.give_to(&mut batch);
        batch.push(FrameHead::default(), FrameKind::Set, &[&value]);
        assert_eq!(batch.bytes().as_ptr(), address);
        assert!(batch.frames().map(|frame| frame.unwrap().payload).eq([&b"key"[..], &value]));
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_buffer_is_freed_when_its_request_stays_away() {
        let mut long = LongFrame::default();
        long.prepare(LONG);
        let is_kept = |()| {
            long.free_unwanted();
            long.bytes.capacity() > 0
        };
        assert_eq!([(); 2].map(is_kept), [true, false]);
    }
}
