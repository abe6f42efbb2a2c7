//! The buffer for a long frame, whose pages a thread touches in slices before it copies a request into them.
//!
//! It only changes how long that copy takes. Not here: the same for vectors ([`gridkv_engine::buffer`]).

use std::cell::RefCell;

use gridkv_engine::buffer::LONG;
use rkyv::util::AlignedVec;

/// Bytes that one call touches.
const SLICE: usize = LONG / 2;
/// For the frames that a batch has before the long one.
const ROOM_BEFORE: usize = LONG / 16;

struct ReadyFrame {
    /// Its length is that of the touched part.
    bytes: AlignedVec<16>,
    /// Whether a request has asked since the last [`free_unwanted`].
    is_wanted: bool,
}

thread_local! {
    static READY: RefCell<Option<ReadyFrame>> = const { RefCell::new(None) };
}

/// Touches a slice for a frame of so many bytes. Returns true if none is left: write the frame then.
pub fn prepare(len: usize) -> bool {
    len < LONG
        || READY.with_borrow_mut(|ready| {
            let room = len + ROOM_BEFORE;
            ready.take_if(|ready| ready.bytes.capacity() < room);
            let ready =
                ready.get_or_insert_with(|| ReadyFrame { bytes: AlignedVec::with_capacity(room), is_wanted: true });
            let touched = ready.bytes.len();
            ready.bytes.resize(room.min(touched + SLICE).max(touched), 0);
            ready.is_wanted = true;
            touched >= room
        })
}

/// Frees the buffer if nobody has asked for it since the last call.
pub fn free_unwanted() {
    READY.with_borrow_mut(|ready| ready.take_if(|ready| !std::mem::take(&mut ready.is_wanted)));
}

/// Makes room for so many further bytes; for many, in the prepared buffer if that suits them.
#[inline(always)]
pub(crate) fn reserve(bytes: &mut AlignedVec<16>, len: usize) {
    if len >= LONG {
        move_to_ready(bytes, len);
    }
    bytes.reserve(len);
}

#[cold]
fn move_to_ready(bytes: &mut AlignedVec<16>, len: usize) {
    let needed = bytes.len() + len;
    let suits = |ready: &mut ReadyFrame| (needed..=2 * needed).contains(&ready.bytes.capacity());
    if let Some(mut ready) = READY.with_borrow_mut(|ready| ready.take_if(suits)) {
        ready.bytes.clear();
        ready.bytes.extend_from_slice(bytes);
        *bytes = ready.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{Batch, FrameHead, FrameKind};

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_long_frame_goes_into_pages_that_were_touched_in_slices_behind_the_earlier_frames() {
        let (value, mut batch) = (vec![7; 2 * LONG], Batch::new());
        batch.push(FrameHead::default(), FrameKind::Get, &[b"key"]);
        assert_eq!((0..).find(|_| prepare(value.len())), Some(2 * LONG / SLICE + 1));
        let address = READY.with_borrow(|ready| ready.as_ref().unwrap().bytes.as_ptr());
        batch.push(FrameHead::default(), FrameKind::Set, &[&value]);
        assert_eq!(batch.bytes().as_ptr(), address);
        assert!(batch.frames().map(|frame| frame.unwrap().payload).eq([&b"key"[..], &value]));
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_buffer_is_freed_when_its_request_stays_away() {
        prepare(LONG);
        let is_kept = |()| {
            free_unwanted();
            READY.with_borrow(Option::is_some)
        };
        assert_eq!([(); 2].map(is_kept), [true, false]);
    }
}
