//! The datagrams by which a member counts the packets that a link loses.
//!
//! ```text
//!   "GP" | cluster: u64 | sender: u16 | round: u64 | number: u8 | is an answer: u8        big endian
//! ```
//!
//! Not here: when they are sent, and what they show (`losses`).

use bytes::{Buf, BufMut};
use gridkv_engine::Millis;

use crate::ids::NodeNo;

const MAGIC: [u8; 2] = *b"GP";

/// A ping, or its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkPing {
    pub(super) cluster: u64,
    pub(super) sender: NodeNo,
    /// The time of the ping's round, by the clock of the member that asks.
    pub(super) round: Millis,
    /// Its place in that round.
    pub(super) number: u8,
    pub(super) is_answer: bool,
}

impl LinkPing {
    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64(self.cluster);
        bytes.put_u16(self.sender.0);
        bytes.put_u64(self.round);
        bytes.extend([self.number, self.is_answer.into()]);
        bytes
    }

    /// Reads a datagram, if it is a ping.
    pub(super) fn decode(bytes: &[u8]) -> Option<LinkPing> {
        let mut rest = bytes.strip_prefix(&MAGIC)?;
        let (cluster, sender, round) = (rest.try_get_u64().ok()?, rest.try_get_u16().ok()?, rest.try_get_u64().ok()?);
        let &[number, is_answer] = rest else { return None };
        Some(LinkPing { cluster, sender: NodeNo(sender), round, number, is_answer: is_answer != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::assert_recorded;

    #[test]
    fn a_ping_has_its_recorded_bytes_and_a_cut_one_is_none() {
        let ping = LinkPing { cluster: 7, sender: NodeNo(2), round: 3, number: 4, is_answer: true };
        let bytes = ping.encode();
        assert_eq!(LinkPing::decode(&bytes), Some(ping));
        assert!((0..bytes.len()).all(|len| LinkPing::decode(&bytes[..len]).is_none()));
        assert_recorded("pings-10.txt", &[ping], |ping, to| to.extend(ping.encode()));
    }
}
