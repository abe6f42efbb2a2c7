//! The bytes of a [sequenced](crate::log::RequestKind::Sequenced) request and of its reply.
//!
//! ```text
//!   request   each piece: u16 shard, u32 length, bytes
//!   reply     u8 refusal, or 0 │ with a refusal: u32 command │ unless that is 0, for each piece: u32 length, bytes
//! ```
//!
//! A *piece* is what the request does on one core, which has the primary of that shard. No piece depends
//! on the result of another. The driver numbers the *commands* of a request from 0, and a command may have a part in
//! several pieces. If one piece refuses a command, no piece does that command or a later one.
//!
//! Integers are little endian. Not here: the bytes within a piece and its reply (the driver).

use std::sync::Arc;

use gridkv_engine::coding::{push_field, take_field, take_u16, take_u32};
use gridkv_engine::hash::ShardId;

/// How a request runs. All those of a batch run alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SequencedWay {
    /// Each piece on its core.
    InPieces,
    /// It has one piece, which may take long. That runs only once, in a batch of its own.
    Alone,
    /// It has one piece, which the lead runs on lent keys.
    OnLoan,
}

/// A request that its shard has admitted.
#[derive(Clone, Debug)]
pub(crate) struct SequencedRequest {
    /// That shard, which gets its record.
    pub(crate) home: ShardId,
    /// Its id there.
    pub(crate) id: u64,
    pub(crate) way: SequencedWay,
    pub(crate) bytes: Arc<[u8]>,
}

/// Why nothing of a request is done from some command on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PieceRefusal {
    /// That command must go another way.
    Unfit = 1,
    /// Something is in its way that passes.
    Contended = 2,
    /// Its sender must allow a longer reply.
    Cramped = 3,
}

impl PieceRefusal {
    /// That with this number.
    pub fn of_byte(byte: u8) -> Option<PieceRefusal> {
        [PieceRefusal::Unfit, PieceRefusal::Contended, PieceRefusal::Cramped].into_iter().find(|it| *it as u8 == byte)
    }
}

/// How far a piece has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PieceEnd {
    /// It has changed nothing for this command, or for a later one.
    pub untouched: u32,
    /// The command at which it has stopped, of which it may have done some.
    pub refused: Option<(u32, PieceRefusal)>,
}

impl PieceEnd {
    /// That of a piece with one command, which is done.
    pub const DONE: PieceEnd = PieceEnd { untouched: 1, refused: None };

    /// That of a piece which has done nothing.
    pub fn refusing(why: PieceRefusal) -> PieceEnd {
        PieceEnd { untouched: 0, refused: Some((0, why)) }
    }
}

/// Appends a piece to a request. `write` appends its bytes.
#[inline]
pub fn push_piece(request: &mut Vec<u8>, shard: ShardId, write: impl FnOnce(&mut Vec<u8>)) {
    request.extend(shard.0.to_le_bytes());
    push_written(request, write);
}

/// Appends the bytes of `write` behind their length.
#[inline]
pub(super) fn push_written(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    out.extend([0; 4]);
    let start = out.len();
    write(out);
    let len = (out.len() - start) as u32;
    out[start - 4..start].copy_from_slice(&len.to_le_bytes());
}

/// The pieces of a request, as far as they are whole.
#[inline]
pub(crate) fn pieces_of(mut request: &[u8]) -> impl Iterator<Item = (ShardId, &[u8])> + Clone {
    std::iter::from_fn(move || Some((ShardId(take_u16(&mut request)?), take_field(&mut request)?)))
}

/// Whether bytes are pieces for a cluster with so many shards, and nothing else.
pub(crate) fn are_pieces(request: &[u8], shards: usize) -> bool {
    let known = pieces_of(request).take(shards).filter(|(shard, _)| shard.index() < shards);
    !request.is_empty() && known.map(|(_, bytes)| 6 + bytes.len()).sum::<usize>() == request.len()
}

/// Appends the reply that consists of those of all pieces.
pub(crate) fn write_reply<'a>(
    out: &mut Vec<u8>,
    refused: Option<(u32, PieceRefusal)>,
    pieces: impl Iterator<Item = &'a [u8]>,
) {
    out.push(refused.map_or(0, |(_, why)| why as u8));
    out.extend(refused.into_iter().flat_map(|(command, _)| command.to_le_bytes()));
    pieces.take_while(|_| !matches!(refused, Some((0, _)))).for_each(|reply| push_field(out, reply));
}

/// Appends the reply to a request of which nothing is done.
pub(crate) fn write_refusal(out: &mut Vec<u8>, why: PieceRefusal) {
    write_reply(out, Some((0, why)), std::iter::empty());
}

/// The replies of a request's pieces, in their order.
#[derive(Clone, Debug)]
pub struct PieceReplies<'a> {
    /// The first command that is not done.
    pub refused: Option<(u32, PieceRefusal)>,
    rest: &'a [u8],
}

impl<'a> PieceReplies<'a> {
    /// `None` if the reply is malformed.
    #[inline]
    pub fn read(reply: &'a [u8]) -> Option<PieceReplies<'a>> {
        let (why, mut rest) = reply.split_first()?;
        let refused = match why {
            0 => None,
            _ => Some((take_u32(&mut rest)?, PieceRefusal::of_byte(*why)?)),
        };
        Some(PieceReplies { refused, rest })
    }
}

impl<'a> Iterator for PieceReplies<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        take_field(&mut self.rest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_and_its_replies_have_these_bytes() {
        let mut request = Vec::new();
        push_piece(&mut request, ShardId(3), |out| out.extend(b"ab"));
        push_piece(&mut request, ShardId(9), |_| {});
        assert_eq!(request, b"\x03\0\x02\0\0\0ab\x09\0\0\0\0\0");
        assert!(are_pieces(&request, 10) && !are_pieces(&request, 9));
        assert!([0, 1, 7, 9, 13].iter().all(|len| !are_pieces(&request[..*len], 10)));

        let cases = [
            (None, &b"\0\x01\0\0\0x\0\0\0\0"[..], 2),
            (Some((7, PieceRefusal::Unfit)), b"\x01\x07\0\0\0\x01\0\0\0x\0\0\0\0", 2),
            (Some((0, PieceRefusal::Contended)), b"\x02\0\0\0\0", 0),
        ];
        for (refused, bytes, pieces) in cases {
            let mut reply = Vec::new();
            write_reply(&mut reply, refused, [&b"x"[..], b""].into_iter());
            let read = PieceReplies::read(&reply).unwrap();
            assert_eq!((&reply[..], read.refused, read.count()), (bytes, refused, pieces));
        }
    }
}
