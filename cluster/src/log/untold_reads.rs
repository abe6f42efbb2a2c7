//! The [first reads](super::first_reads) that a link has yet to send.

use gridkv_engine::hash::KeyHash;

const MOST_WAITING_BYTES: usize = 1 << 20;

/// The hashes that wait for room in the window of a link.
#[derive(Clone, Debug, Default)]
pub(super) struct UntoldReads {
    pub(super) hashes: Vec<u8>,
    /// Whether the peer may have missed some, and has yet to be told so.
    pub(super) are_lost: bool,
}

impl UntoldReads {
    pub(super) fn add(&mut self, hash: KeyHash) {
        match self.hashes.len() < MOST_WAITING_BYTES {
            true => self.hashes.extend_from_slice(&hash.0.to_le_bytes()),
            false => self.are_lost = true,
        }
    }
}
