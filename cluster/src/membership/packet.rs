//! The frame around gossip packets, and the list of members that two nodes exchange.
//!
//! ```text
//! frame   "GK" 2 · version 1 · kind 1 · cluster 8 · body
//! body    kind 1: a packet of the gossip library: header · [count 2 · members]
//!         kind 2: a list that wants one back        count 2 · members, the sender first
//!         kind 3: a list that wants none back       the same
//! ```
//!
//! Kind 1 travels as a datagram and, where loss would do harm, once more over the control link. Lists travel over
//! the control link only.

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message};

use super::identity::{Identity, MAX_MEMBER, Malformed, Wire};

/// Most bytes of a gossip packet without its frame. With the frame, and room for a signature, it fits in one
/// Ethernet frame.
pub(super) const MAX_PACKET: usize = 1232;
/// Bytes of the frame.
pub(super) const FRAME: usize = 12;
/// Most members that are remembered, including dead ones.
pub(super) const MAX_TABLE: usize = 2048;
/// Most bytes of a framed list.
pub(super) const MAX_LIST: usize = FRAME + 2 + (MAX_TABLE + 1) * MAX_MEMBER;

const MAGIC: [u8; 2] = *b"GK";
const VERSION: u8 = 1;

/// The kind of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PacketKind {
    Gossip,
    Ask,
    Answer,
}

/// Why a frame was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Malformed,
    Version,
    Cluster,
}

/// Adds the frame to a body.
pub(super) fn frame(cluster: u64, kind: PacketKind, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(FRAME + body.len());
    bytes.put_slice(&MAGIC);
    bytes.put_u8(VERSION);
    bytes.put_u8(match kind {
        PacketKind::Gossip => 1,
        PacketKind::Ask => 2,
        PacketKind::Answer => 3,
    });
    bytes.put_u64(cluster);
    bytes.put_slice(body);
    bytes
}

/// The cluster that a frame names.
pub(super) fn cluster_of(bytes: &[u8]) -> Option<u64> {
    bytes.get(FRAME - size_of::<u64>()..)?.try_get_u64().ok()
}

/// Checks and removes the frame.
pub(super) fn unframe(cluster: u64, mut bytes: &[u8]) -> Result<(PacketKind, &[u8]), Refusal> {
    if bytes.len() < FRAME || bytes[..2] != MAGIC {
        return Err(Refusal::Malformed);
    }
    bytes.advance(MAGIC.len());
    if bytes.get_u8() != VERSION {
        return Err(Refusal::Version);
    }
    let kind = match bytes.get_u8() {
        1 => PacketKind::Gossip,
        2 => PacketKind::Ask,
        3 => PacketKind::Answer,
        _ => return Err(Refusal::Malformed),
    };
    match bytes.get_u64() == cluster {
        true => Ok((kind, bytes)),
        false => Err(Refusal::Cluster),
    }
}

/// Reads a whole gossip packet. Returns its header and the members that it names.
pub(super) fn read_packet(mut body: &[u8]) -> Result<(Header<Identity>, Vec<Member<Identity>>), Malformed> {
    let header = Wire.decode_header(&mut body)?;
    // These messages have no list of members; all others have one with a count.
    let bare = matches!(header.message, Message::Announce | Message::TurnUndead);
    let members = if bare || body.is_empty() { Vec::new() } else { read_members(&mut body)? };
    if body.is_empty() { Ok((header, members)) } else { Err(Malformed::Unknown(body[0])) }
}

/// Writes the body of a list.
pub(super) fn write_list<'a>(members: impl Iterator<Item = &'a Member<Identity>>) -> Vec<u8> {
    let mut body = vec![0, 0];
    let mut count = 0_u16;
    for member in members.take(MAX_TABLE + 1) {
        Wire.encode_member(member, &mut body).expect("a vector has room");
        count += 1;
    }
    body[..2].copy_from_slice(&count.to_be_bytes());
    body
}

/// Reads the body of a list, which has at least its sender.
pub(super) fn read_list(mut body: &[u8]) -> Result<Vec<Member<Identity>>, Malformed> {
    let members = read_members(&mut body)?;
    if body.is_empty() && !members.is_empty() { Ok(members) } else { Err(Malformed::Short) }
}

fn read_members(body: &mut &[u8]) -> Result<Vec<Member<Identity>>, Malformed> {
    let count = body.try_get_u16()?;
    // No memory is reserved for a count that may be wrong.
    (0..count).map(|_| Wire.decode_member(&mut *body)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{NodeId, NodeNo};
    use crate::recorded::{assert_each_variant, assert_recorded};
    use foca::State;

    fn identity(peer: &str) -> Identity {
        Identity { id: NodeId(1), boot: 2, bump: 3, peer: peer.parse().unwrap(), no: NodeNo(4) }
    }

    #[test]
    fn each_packet_has_its_recorded_bytes() {
        use Message::*;
        let (src, dst, probe_number) = (identity("10.0.0.1:7380"), identity("[2001:db8::2]:7380"), 5);
        let messages = [
            Ping(probe_number),
            Ack(probe_number),
            PingReq { target: src, probe_number },
            IndirectPing { origin: src, probe_number },
            IndirectAck { target: src, probe_number },
            ForwardedAck { origin: src, probe_number },
            Announce,
            Feed,
            Gossip,
            Broadcast,
            TurnUndead,
        ];
        assert_each_variant!(
            &messages,
            Ping(_),
            Ack(_),
            PingReq { .. },
            IndirectPing { .. },
            IndirectAck { .. },
            ForwardedAck { .. },
            Announce,
            Feed,
            Gossip,
            Broadcast,
            TurnUndead,
        );
        assert_recorded("gossip-headers-6.txt", &messages, |message, to| {
            Wire.encode_header(&Header { src, src_incarnation: 6, dst, message: message.clone() }, to).unwrap();
        });
        let kinds = [PacketKind::Gossip, PacketKind::Ask, PacketKind::Answer];
        assert_each_variant!(kinds, PacketKind::Gossip, PacketKind::Ask, PacketKind::Answer);
        let list = write_list([State::Alive, State::Suspect, State::Down].map(|it| Member::new(src, 7, it)).iter());
        assert_recorded("gossip-frames-6.txt", &kinds, |kind, to| to.extend(frame(8, *kind, &list)));
    }
}
