//! A session's input, and how far it is read. Its buffer grows in steps, for each of which the session has been granted
//! the memory.
//!
//! To move a long command at each step would hold the core. So such a one gets many addresses at once, which take no
//! memory until bytes arrive in them.

use std::ops::{Deref, DerefMut};

use gridkv_engine::Millis;
use gridkv_engine::buffer::ROOM_AHEAD;

use super::Ahead;
use crate::resp::{ArgumentSpan, Decoder, SkippedCommand};

/// So many bytes move in about a millisecond.
pub(super) const MOST_MOVED: usize = 1 << 20;

/// Every command that a session has not started waits here, as its bytes.
#[derive(Debug)]
pub(super) struct SessionInput {
    /// Bytes received and not parsed yet; valid from `at` on.
    pub(super) buffer: InputBuffer,
    pub(super) at: usize,
    pub(super) decoder: Decoder,
    pub(super) spans: Vec<ArgumentSpan>,
    pub(super) ahead: Vec<Ahead>,
    /// Inner keys for commands that are read ahead, if they differ from the keys received. Otherwise empty.
    pub(super) inner_keys: Vec<u8>,
    /// Bytes of the commands that have been handled.
    pub(super) handled: u64,
    /// The same count, up to the end of the commands whose keys have been prefetched.
    pub(super) skimmed: u64,
    /// Since when the next command waits for the memory that it will fill.
    pub(super) prepares_since: Option<Millis>,
    /// The length that the input must reach, if it ends in an unfinished command and nothing else waits; otherwise 0.
    pub(super) awaited: usize,
    /// The rest of a command that was refused for lack of memory.
    pub(super) skipped: Option<SkippedCommand>,
    /// Remaining bytes of a refused request. They are dropped as they arrive, because the client reads the error
    /// only after sending them.
    pub(super) unread: usize,
}

impl SessionInput {
    pub(super) fn new() -> SessionInput {
        let (buffer, at, spans, ahead, inner_keys, handled, skimmed, prepares_since, awaited, skipped, unread) =
            Default::default();
        let decoder = Decoder::new();
        SessionInput {
            buffer,
            at,
            decoder,
            spans,
            ahead,
            inner_keys,
            handled,
            skimmed,
            prepares_since,
            awaited,
            skipped,
            unread,
        }
    }

    #[inline]
    pub(super) fn waiting_bytes(&self) -> usize {
        self.buffer.len() - self.at
    }

    pub(super) fn invariants(&self) {
        assert!(self.at <= self.buffer.len(), "only received bytes are read");
        assert!(self.ahead.is_empty() && self.inner_keys.is_empty(), "commands are read ahead within one input");
    }
}

#[derive(Debug, Default)]
pub(super) struct InputBuffer {
    bytes: Vec<u8>,
    /// The part of their capacity that is only addresses.
    addresses: usize,
}

impl InputBuffer {
    /// The bytes that it may hold.
    #[inline]
    pub(super) fn room(&self) -> usize {
        self.bytes.capacity() - self.addresses
    }

    /// Gives it more room. `goes_on` tells whether its command will need further steps.
    pub(super) fn grow_to(&mut self, room: usize, goes_on: bool) {
        let len = self.bytes.len();
        if goes_on && len >= MOST_MOVED {
            // A system that has no addresses to spare lets it move.
            let _ = self.bytes.try_reserve_exact(ROOM_AHEAD.saturating_sub(len));
        }
        self.bytes.reserve_exact(room - len);
        self.addresses = self.bytes.capacity() - room;
    }

    /// Gives it less.
    pub(super) fn shrink_to(&mut self, room: usize) {
        self.bytes.shrink_to(room.min(self.room()));
        self.addresses = 0;
    }
}

impl Deref for InputBuffer {
    type Target = Vec<u8>;

    #[inline]
    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl DerefMut for InputBuffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_command_moves_only_while_it_is_short_and_counts_only_its_room() {
        let (mut input, mut room) = (InputBuffer::default(), 4096);
        while room < 16 * MOST_MOVED {
            let (len, address) = (input.len(), input.as_ptr());
            input.grow_to(room, true);
            assert!(len < 2 * MOST_MOVED || input.as_ptr() == address, "at {len} bytes");
            assert_eq!(input.room(), room);
            input.resize(room, 7);
            room += room / 4;
        }
        input.truncate(10);
        input.shrink_to(100);
        assert_eq!((input.room(), input.capacity()), (100, 100));
    }
}
