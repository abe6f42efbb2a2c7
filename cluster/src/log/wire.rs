//! What cores say to each other under the replicated log: one head, then sections about shards. All is read in place.
//!
//! ```text
//!   head      round | echo_round | to:u16 shard:u16 0:u16 128:u8 flags:u8 | bytes | echo_bytes | term | room
//!             unless it is aside also: the number of its first item of the stream
//!   section   len:u32 shard:u16 kind:u8 flags:u8 | the words of its kind | `len` bytes | zeros up to a multiple of 8
//! ```
//!
//! Words are rkyv archives of `u64`. Byte 22 is the kind of a leaderless message, too, which is never 128.
//!
//! | section | says | answered by |
//! |---|---|---|
//! | `Record` | this is the next record | `Receipt`, or as an `Append` |
//! | `Advance` | write this record to your disk; its `Record` follows. Only for a core whose heads ask for them | |
//! | `Pause` | further records are not in the stream | |
//! | `Probe` | where does your log stand? | `Standing` |
//! | `Append` | these records follow that position | `Ack`, or `Standing` after a gap |
//! | `Fetch` | a new primary lacks records | `Append`, or `Standing` if they are gone |
//! | `Restart` | you are behind the backlog: follow from here, and sync | `Standing` |
//! | `PageWanted` | I have these versions in this range | `Page` |
//! | `PieceWanted` | I have so many bytes of the long collections of that page | `Piece` |
//! | `Forward` | run this request | `Reply` |
//! | `HasReply` | I have the reply that you have sent ahead of its record | |
//! | `Part` | these bytes belong to a long `Forward` or `Reply` | |
//! | `Where` | how far must I be for a linearizable read? | `At` |
//! | `LeaseWanted` | I have this map, and want leases | `Lease` |
//! | `Commit` | what you have of the records up to this one is committed | |
//! | `Reads` | these keys were read here | |
//! | `Horizon` | the keys that I evict were written so long ago | |
//! | `LeftBehind` | my disk has no room for the records of these shards | |
//! | `Await` | tell me when this key has another stamp | `Changed` |
//! | `Arrivals` | you are the next primary, and these readers wait at streams | |
//! | `Watermark` | all parts up to this batch are held | |
//! | `Letters` | these bytes belong to the letters of a spread generation | `Letters` |
//!
//! Any message may be lost, doubled or late. Every section names the term that its sender has adopted.

use gridkv_engine::Millis;
use gridkv_engine::buffer::reserve_long;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::hlc::{Hlc, Version};
use rkyv::Archived;
use rkyv::rancor::Failure;

use super::api::{DiskRoom, RequestKind};
use super::origins::OriginTable;
use super::record::MAX_ID;
use super::worth::CopyWorth;
use crate::generation::BatchNumber;
use crate::generation::letter_stream::LetterStretch;
use crate::ids::{LogPosition, NodeNo};

const KIND_AT: usize = 22;
const KIND: u8 = 128;
/// No index or term is higher, so that none overflows.
const MAX_NUMBER: u64 = 1 << 62;

/// Whether a message between nodes belongs to the replicated log.
#[inline]
pub fn is_log_message(bytes: &[u8]) -> bool {
    bytes.get(KIND_AT) == Some(&KIND)
}

/// A shard that both the core of its sender and that of its receiver own, if it is such a message.
#[inline]
pub fn shard_of_message(mut bytes: &[u8]) -> Option<ShardId> {
    BatchHead::read(&mut bytes).ok().map(|head| head.shard)
}

/// A message that breaks the format. Earlier sections of it may have been used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a message of the replicated log is malformed: a newer or a broken sender")]
pub struct LogWireError;

#[inline(always)]
fn take<const N: usize>(bytes: &mut &[u8]) -> Result<[u64; N], LogWireError> {
    let (raw, rest) = bytes.split_at_checked(8 * N).ok_or(LogWireError)?;
    *bytes = rest;
    Ok(rkyv::access::<Archived<[u64; N]>, Failure>(raw).map_err(|_| LogWireError)?.map(|word| word.to_native()))
}

#[inline]
fn bounded(number: u64) -> Result<u64, LogWireError> {
    (number <= MAX_NUMBER).then_some(number).ok_or(LogWireError)
}

#[inline]
fn put<const N: usize>(to: &mut Vec<u8>, words: [u64; N]) {
    to.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
}

/// What a message says about its link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchHead {
    /// The incarnation that it is for. Another one may have its address by now.
    pub(super) to: NodeNo,
    /// A shard that both cores own.
    pub(super) shard: ShardId,
    /// The sender's turn, and the latest one of the receiver that it has heard of.
    pub(super) round: u64,
    pub(super) echo_round: u64,
    /// Bytes sent on this link with this message, and the highest such number that the sender has got.
    pub(super) bytes: u64,
    pub(super) echo_bytes: u64,
    /// The epoch of the newest term that the sender has adopted for any of its shards.
    pub(super) term: u64,
    /// Bytes below the sender's memory limit; negative above it, `i64::MAX` without one.
    pub(super) room: i64,
    /// In the highest two bits of the flags.
    pub(super) disk: DiskRoom,
    /// The receiver is to answer, even if it has nothing to say.
    pub(super) wants_echo: bool,
    /// The sender's output waits for syncs, so it wants [advances](super::advance). A peer may ignore that.
    pub(super) wants_advances: bool,
    pub(super) place: StreamPlace,
}

/// Where a message stands in the [stream](super::stream) of its link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamPlace {
    /// Its first item has this number, or the next item will. With `is_continued`, its batch has further messages.
    Numbered { first: u64, is_continued: bool },
    /// It has only `Forward`s and `Advance`s, and may overtake other messages. Its head says nothing about the link.
    Aside,
}

impl BatchHead {
    pub(super) const MOST_BYTES: usize = 64;

    /// That of a message [aside](StreamPlace::Aside).
    pub(super) fn aside(to: NodeNo, shard: ShardId, term: u64) -> BatchHead {
        let (room, disk, wants_echo, place) = (i64::MAX, DiskRoom::Plenty, false, StreamPlace::Aside);
        let ([round, echo_round, bytes, echo_bytes], wants_advances) = ([0; 4], false);
        BatchHead {
            to,
            shard,
            round,
            echo_round,
            bytes,
            echo_bytes,
            term,
            room,
            disk,
            wants_echo,
            wants_advances,
            place,
        }
    }

    pub(super) fn write(&self, to: &mut Vec<u8>) {
        let place: u64 = match self.place {
            StreamPlace::Numbered { is_continued, .. } => 1 + u64::from(is_continued),
            StreamPlace::Aside => 3,
        };
        let flags =
            u64::from(self.wants_echo) | place << 1 | u64::from(self.wants_advances) << 3 | (self.disk as u64) << 6;
        let small = u64::from(self.to.0) | u64::from(self.shard.0) << 16 | u64::from(KIND) << 48 | flags << 56;
        put(to, [self.round, self.echo_round, small, self.bytes, self.echo_bytes, self.term, self.room as u64]);
        if let StreamPlace::Numbered { first, .. } = self.place {
            put(to, [first]);
        }
    }

    pub(super) fn read(message: &mut &[u8]) -> Result<BatchHead, LogWireError> {
        is_log_message(message).then_some(()).ok_or(LogWireError)?;
        let [round, echo_round, small, bytes, echo_bytes, term, room] = take(message)?;
        let (to, shard, wants_echo) = (NodeNo(small as u16), ShardId((small >> 16) as u16), small >> 56 & 1 != 0);
        let (room, disk, wants_advances) = (room as i64, DiskRoom::from_bits(small >> 62), small >> 59 & 1 != 0);
        let place = match small >> 57 & 3 {
            0 => return Err(LogWireError),
            3 => StreamPlace::Aside,
            numbered => StreamPlace::Numbered { first: bounded(take::<1>(message)?[0])?, is_continued: numbered == 2 },
        };
        Ok(BatchHead {
            to,
            shard,
            round,
            echo_round,
            bytes,
            echo_bytes,
            term,
            room,
            disk,
            wants_echo,
            wants_advances,
            place,
        })
    }
}

/// Where a replica's log stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogStanding {
    /// The last index that it has trimmed.
    pub(super) base: u64,
    pub(super) commit: LogPosition,
    pub(super) last: LogPosition,
    /// During a full sync: the highest position that it has ever confirmed.
    pub(super) claim: Option<LogPosition>,
    /// What it knows to be committed. Below `commit` only in a copy that is back from disk.
    pub(super) sure: LogPosition,
    pub(super) worth: CopyWorth,
}

/// Records, or a part of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Append<'a> {
    pub(super) prev: LogPosition,
    pub(super) offset: usize,
    pub(super) commit: u64,
    /// The sender and the receiver are a quorum: what a whole receiver holds of these records is committed.
    pub(super) commits: bool,
    /// It is to be confirmed even without records.
    pub(super) asks: bool,
    /// Disks are so full that the shard takes no more data. The receiver is to use its last room.
    pub(super) insists: bool,
    pub(super) bytes: &'a [u8],
}

/// One record in the [stream](super::stream) of a link. It and the record before it are of the section's term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StreamedRecord<'a> {
    /// Above 0.
    pub(super) index: u64,
    /// The hash of the key that it changes, if that is only one.
    pub(super) hash: Option<KeyHash>,
    /// As [`Append::commits`].
    pub(super) commits: bool,
    /// The sender has no later record, and gives the [promise](super::stream).
    pub(super) promises: bool,
    /// It is a request of the receiver, and stands for its `Reply` of the kind [`ReplyKind::AtCommit`].
    pub(super) answers: bool,
    /// It is committed once the receiver and its origin have it. So the receiver sends that node a `Commit`.
    pub(super) relays: bool,
    pub(super) bytes: &'a [u8],
}

impl<'a> StreamedRecord<'a> {
    /// The same for a replica that cannot take it in the usual way.
    pub(super) fn as_append(&self, term: u64) -> Append<'a> {
        let (prev, commits, bytes) = (LogPosition { term, index: self.index - 1 }, self.commits, self.bytes);
        Append { prev, offset: 0, commit: 0, commits, asks: false, insists: false, bytes }
    }
}

/// A replica's answer to an [`Append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ack {
    /// Its log is the primary's up to here.
    pub(super) index: u64,
    pub(super) applied: u64,
    /// It is in no full sync. Only then does it confirm the records.
    pub(super) is_whole: bool,
    /// Its full sync began because it differed.
    pub(super) differed: bool,
}

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    /// A write waits for its commit. A read is linearizable.
    Commit,
    /// A write waits for so many copies, and from a majority on for its commit. With 1, a read may be old.
    Copies(u8),
    /// A write waits until all replicas have applied it.
    Applied,
}

/// A request, wherever it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Forward<'a> {
    /// It rises with each request of the sender's core.
    pub(super) id: u64,
    /// Of a write: the id of the write that must run before it, or 0. Of a read that may be old: the index of the last
    /// write that its core has seen, in the section's term.
    pub(super) after: u64,
    pub(super) hash: KeyHash,
    pub(super) kind: RequestKind,
    pub(super) demand: Demand,
    /// It is a read that may rest on the primary's lease.
    pub(super) may_lease: bool,
    pub(super) bytes: &'a [u8],
}

/// What a `Reply` says of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum ReplyKind {
    /// This is the reply.
    Final = 0,
    /// This is the reply once the receiver has committed that index, in this term.
    AtCommit = 1,
    /// It was done; the reply is not known any more. This and `Unknown` have the primary's landmarks, by which the
    /// receiver can tell whether a reply of an earlier term holds.
    Lost = 2,
    /// The records that would tell are gone.
    Unknown = 3,
    /// A later write of its core has run without it, so it never will.
    Skipped = 4,
    /// This is the reply if a later `Lost` says that the log has this position. The receiver answers `HasReply`.
    Ahead = 5,
}

/// A [part](super::parts) of the bytes of a request or a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PayloadPart<'a> {
    /// Its sender has given this number to no other payload.
    pub(super) number: u64,
    /// That of the request.
    pub(super) id: u64,
    pub(super) is_reply: bool,
    pub(super) offset: usize,
    pub(super) total: usize,
    /// At the offset `total`: the section that the payload belongs to.
    pub(super) bytes: &'a [u8],
}

/// A question for [leases](super::lease). Only its sender gives the numbers a meaning; the answer repeats them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaseQuestion {
    pub(super) series: u64,
    pub(super) asked_at: Millis,
}

impl LeaseQuestion {
    /// The sender only tells its map, and wants no answer.
    pub(super) const NONE: LeaseQuestion = LeaseQuestion { series: 0, asked_at: 0 };
}

/// One thing that is said about a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LogSection<'a> {
    Record(StreamedRecord<'a>),
    /// The bytes of a record that the sender's disk may lack. It and the record before it are of the section's term.
    Advance {
        index: u64,
        bytes: &'a [u8],
    },
    Pause,
    /// The sender has taken the items of the stream from `first` on and before `end`, of whichever shards.
    Receipt {
        first: u64,
        end: u64,
    },
    Append(Append<'a>),
    Ack(Ack),
    Probe,
    Standing(LogStanding),
    /// `answers` is the commit of the `Standing` that it answers. See [`pack_origins`].
    Restart {
        base: LogPosition,
        answers: LogPosition,
        epoch: u64,
        origins: &'a [u8],
    },
    Fetch {
        after: u64,
        offset: usize,
    },
    /// See [`pack_version`]. `disputes`: the sender has had another digest than the primary. `only_kept`: it has no
    /// room for entries.
    PageWanted {
        number: u64,
        disputes: bool,
        only_kept: bool,
        from: KeyHash,
        until: Option<KeyHash>,
        versions: &'a [u8],
    },
    /// The committed state at `commit`, up to `next`. `kept` has a bit for each version of the question that is right.
    /// With `has_pieces` the page includes the hash `next`, whose long collections follow in pieces.
    Page {
        number: u64,
        commit: u64,
        next: Option<KeyHash>,
        has_pieces: bool,
        kept: &'a [u8],
        changes: &'a [u8],
    },
    /// `page` is the `number` and the `commit` of a page.
    PieceWanted {
        page: [u64; 2],
        offset: u64,
        len: usize,
    },
    /// Without bytes: the primary has given the transfer up.
    Piece {
        page: [u64; 2],
        offset: u64,
        is_last: bool,
        bytes: &'a [u8],
    },
    Forward(Forward<'a>),
    Reply {
        id: u64,
        index: u64,
        kind: ReplyKind,
        bytes: &'a [u8],
    },
    Where,
    Await {
        hash: KeyHash,
        stamp: u64,
    },
    Changed {
        hash: KeyHash,
        stamp: u64,
    },
    /// Hashes of 8 bytes, of any shards whose primary is the receiver.
    Reads {
        hashes: &'a [u8],
    },
    /// In milliseconds.
    Horizon {
        age: u64,
    },
    /// `round` is that of the message with the `Where`.
    At {
        round: u64,
        index: u64,
        /// As [`StreamedRecord::promises`].
        promises: bool,
    },
    /// All such shards of the sender's core, in two bytes each, ascending.
    LeftBehind {
        shards: &'a [u8],
    },
    /// From [`Store::pack_arrivals`](gridkv_engine::store::Store::pack_arrivals).
    Arrivals {
        bytes: &'a [u8],
    },
    Part(PayloadPart<'a>),
    /// The shards of which the sender wants grants, in two bytes each.
    LeaseWanted {
        epoch: u64,
        question: LeaseQuestion,
        shards: &'a [u8],
    },
    /// See [`pack_grant`].
    Lease {
        question: LeaseQuestion,
        grants: &'a [u8],
    },
    Commit {
        index: u64,
    },
    HasReply {
        id: u64,
    },
    Watermark(BatchNumber),
    Letters(LetterStretch<'a>),
}

const APPLIED: u8 = 15;
/// The kinds of the usual sections.
const FORWARD: u8 = 9;
const RECORD: u8 = 25;

impl<'a> LogSection<'a> {
    /// Appends it to the sections of a message.
    #[inline(always)]
    pub(super) fn write(&self, shard: ShardId, term: u64, to: &mut Vec<u8>) {
        let first_word = |kind: u8, flags: u8, len: usize| {
            len as u64 | u64::from(shard.0) << 32 | u64::from(kind) << 48 | u64::from(flags) << 56
        };
        let head = |to: &mut Vec<u8>, kind: u8, flags: u8, len: usize| put(to, [first_word(kind, flags, len), term]);
        let bits = |first: bool, second: bool| u8::from(first) | u8::from(second) << 1;
        let payload: &[u8] = match *self {
            LogSection::Record(StreamedRecord { index, hash, commits, promises, answers, relays, bytes }) => {
                let flags = bits(commits, promises) | bits(answers, hash.is_some()) << 2 | u8::from(relays) << 4;
                put(to, [first_word(RECORD, flags, bytes.len()), term, index, hash.map_or(0, |hash| hash.0)]);
                bytes
            }
            LogSection::Advance { index, bytes } => {
                put(to, [first_word(36, 0, bytes.len()), term, index]);
                bytes
            }
            LogSection::Pause => return head(to, 26, 0, 0),
            LogSection::Receipt { first, end } => {
                head(to, 27, 0, 0);
                return put(to, [first, end]);
            }
            LogSection::Append(Append { prev, offset, commit, commits, asks, insists, bytes }) => {
                head(to, 1, bits(commits, asks) | u8::from(insists) << 7, bytes.len());
                put(to, [prev.term, prev.index, offset as u64, commit]);
                bytes
            }
            LogSection::Ack(Ack { index, applied, is_whole, differed }) => {
                head(to, 2, bits(is_whole, differed), 0);
                return put(to, [index, applied]);
            }
            LogSection::Probe => return head(to, 3, 0, 0),
            LogSection::Standing(LogStanding { base, commit, last, claim, sure, worth }) => {
                head(to, 4, u8::from(claim.is_some()) | (worth as u8) << 1, 0);
                let claim = claim.unwrap_or_default();
                put(to, [base, commit.term, commit.index, last.term, last.index, claim.term, claim.index]);
                return put(to, [sure.term, sure.index]);
            }
            LogSection::Restart { base, answers, epoch, origins } => {
                head(to, 5, 0, origins.len());
                put(to, [base.term, base.index, answers.term, answers.index, epoch]);
                origins
            }
            LogSection::Fetch { after, offset } => {
                head(to, 6, 0, 0);
                return put(to, [after, offset as u64]);
            }
            LogSection::PageWanted { number, disputes, only_kept, from, until, versions } => {
                head(to, 7, bits(until.is_some(), disputes) | u8::from(only_kept) << 7, versions.len());
                put(to, [number, from.0, until.map_or(0, |until| until.0)]);
                versions
            }
            LogSection::Page { number, commit, next, has_pieces, kept, changes } => {
                head(to, 8, bits(next.is_some(), has_pieces), kept.len() + changes.len());
                put(to, [number, commit, next.map_or(0, |next| next.0), kept.len() as u64]);
                to.extend_from_slice(kept);
                changes
            }
            LogSection::Forward(Forward { id, after, hash, kind, demand, may_lease, bytes }) => {
                let demand = match demand {
                    Demand::Commit => 0,
                    Demand::Copies(copies) => copies,
                    Demand::Applied => APPLIED,
                };
                let flags = kind as u8 | u8::from(may_lease) << 3 | demand << 4;
                put(to, [first_word(FORWARD, flags, bytes.len()), term, id, after, hash.0]);
                bytes
            }
            LogSection::Reply { id, index, kind, bytes } => {
                head(to, 10, kind as u8, bytes.len());
                put(to, [id, index]);
                bytes
            }
            LogSection::Reads { hashes } => {
                head(to, 13, 0, hashes.len());
                hashes
            }
            LogSection::PieceWanted { page: [number, commit], offset, len } => {
                head(to, 14, 0, 0);
                return put(to, [number, commit, offset, len as u64]);
            }
            LogSection::Piece { page: [number, commit], offset, is_last, bytes } => {
                head(to, 15, u8::from(is_last), bytes.len());
                put(to, [number, commit, offset]);
                bytes
            }
            LogSection::Await { hash, stamp } => {
                head(to, 16, 0, 0);
                return put(to, [hash.0, stamp]);
            }
            LogSection::Changed { hash, stamp } => {
                head(to, 17, 0, 0);
                return put(to, [hash.0, stamp]);
            }
            LogSection::Arrivals { bytes } => {
                head(to, 33, 0, bytes.len());
                bytes
            }
            LogSection::LeftBehind { shards } => {
                head(to, 24, 0, shards.len());
                shards
            }
            LogSection::Part(PayloadPart { number, id, is_reply, offset, total, bytes }) => {
                head(to, 28, is_reply.into(), bytes.len());
                put(to, [number, id, offset as u64, total as u64]);
                bytes
            }
            LogSection::Horizon { age } => {
                head(to, 29, 0, 0);
                return put(to, [age]);
            }
            LogSection::LeaseWanted { epoch, question, shards } => {
                head(to, 30, 0, shards.len());
                put(to, [epoch, question.series, question.asked_at]);
                shards
            }
            LogSection::Lease { question, grants } => {
                head(to, 31, 0, grants.len());
                put(to, [question.series, question.asked_at]);
                grants
            }
            LogSection::Commit { index } => return put(to, [first_word(32, 0, 0), term, index]),
            LogSection::HasReply { id } => return put(to, [first_word(37, 0, 0), term, id]),
            LogSection::Watermark(batch) => {
                return put(to, [first_word(34, 0, 0), term, batch.generation, batch.number]);
            }
            LogSection::Letters(LetterStretch { generation, offset, received, bytes }) => {
                head(to, 35, 0, bytes.len());
                put(to, [generation, offset, received]);
                bytes
            }
            LogSection::Where => return head(to, 11, 0, 0),
            LogSection::At { round, index, promises } => {
                head(to, 12, promises.into(), 0);
                return put(to, [round, index]);
            }
        };
        reserve_long(to, payload.len());
        to.extend_from_slice(payload);
        let end = to.len().next_multiple_of(8);
        put(to, [0]);
        to.truncate(end);
    }

    /// Whether it is about one shard, in the term that its sender has adopted.
    #[inline(always)]
    pub(super) fn names_term(&self) -> bool {
        !matches!(
            self,
            LogSection::Receipt { .. }
                | LogSection::Reads { .. }
                | LogSection::Horizon { .. }
                | LogSection::LeftBehind { .. }
                | LogSection::LeaseWanted { .. }
                | LogSection::Lease { .. }
                | LogSection::Watermark(_)
                | LogSection::Letters(_)
        )
    }

    /// Passes over the next section if it is a `Record` or a `Forward`. Returns its shard, and the hash that it names
    /// or 0. That is only a hint of what to load: nothing is checked.
    #[inline(always)]
    pub(super) fn skim(message: &mut &[u8]) -> Option<(ShardId, KeyHash)> {
        let head = u64::from_le_bytes(*message.first_chunk()?);
        let words = match (head >> 48) as u8 {
            RECORD => 4,
            FORWARD => 5,
            _ => return None,
        };
        let (section, rest) = message.split_at_checked(8 * words + (head as u32 as usize).next_multiple_of(8))?;
        *message = rest;
        Some((ShardId((head >> 32) as u16), KeyHash(u64::from_le_bytes(*section[8 * words - 8..].first_chunk()?))))
    }

    /// Reads the next section, with its shard and its term.
    #[inline(always)]
    pub(super) fn read(message: &mut &'a [u8]) -> Result<(ShardId, u64, LogSection<'a>), LogWireError> {
        let [head, term] = take(message)?;
        let (len, shard, flags) = (head as u32 as usize, ShardId((head >> 32) as u16), (head >> 56) as u8);
        let payload = |message: &mut &'a [u8]| {
            let (padded, rest) = message.split_at_checked(len.next_multiple_of(8)).ok_or(LogWireError)?;
            *message = rest;
            Ok(&padded[..len])
        };
        let at = |term: u64, index: u64| {
            (term.max(index) <= MAX_NUMBER).then_some(LogPosition { term, index }).ok_or(LogWireError)
        };
        let (first, second) = (flags & 1 != 0, flags & 2 != 0);
        let section = match (head >> 48) as u8 {
            1 => {
                let [prev_term, prev_index, offset, commit] = take(message)?;
                let (prev, offset, bytes) = (at(prev_term, prev_index)?, offset as u32 as usize, payload(message)?);
                let insists = flags >> 7 != 0;
                LogSection::Append(Append { prev, offset, commit, commits: first, asks: second, insists, bytes })
            }
            2 => {
                let [index, applied] = take(message)?;
                LogSection::Ack(Ack { index, applied, is_whole: first, differed: second })
            }
            3 => LogSection::Probe,
            4 => {
                let [base, a, b, c, d, e, f, g, h] = take(message)?;
                let (claim, sure, worth) = (first.then_some(at(e, f)?), at(g, h)?, CopyWorth::from_bits(flags >> 1));
                LogSection::Standing(LogStanding { base, commit: at(a, b)?, last: at(c, d)?, claim, sure, worth })
            }
            5 => {
                let [a, b, c, d, epoch] = take(message)?;
                LogSection::Restart { base: at(a, b)?, answers: at(c, d)?, epoch, origins: payload(message)? }
            }
            6 => {
                let [after, offset] = take(message)?;
                LogSection::Fetch { after, offset: offset as u32 as usize }
            }
            7 => {
                let [number, from, until] = take(message)?;
                let (from, until) = (KeyHash(from), first.then_some(KeyHash(until)));
                let only_kept = flags >> 7 != 0;
                LogSection::PageWanted { number, disputes: second, only_kept, from, until, versions: payload(message)? }
            }
            8 => {
                let [number, commit, next, kept] = take(message)?;
                let (kept, changes) = payload(message)?.split_at_checked(kept as u32 as usize).ok_or(LogWireError)?;
                LogSection::Page {
                    number,
                    commit,
                    next: first.then_some(KeyHash(next)),
                    has_pieces: first && second,
                    kept,
                    changes,
                }
            }
            FORWARD => {
                use RequestKind::{Barrier, Blind, Check, Clear, Conditional, Read, Sequenced, Sync};
                let [id, after, hash] = take(message)?;
                let kind = [Read, Blind, Conditional, Clear, Check, Barrier, Sync, Sequenced][usize::from(flags & 7)];
                (id <= MAX_ID).then_some(()).ok_or(LogWireError)?;
                let demand = match flags >> 4 {
                    0 => Demand::Commit,
                    APPLIED => Demand::Applied,
                    copies => Demand::Copies(copies),
                };
                let (may_lease, bytes) = (flags & 8 != 0, payload(message)?);
                LogSection::Forward(Forward { id, after, hash: KeyHash(hash), kind, demand, may_lease, bytes })
            }
            10 => {
                use ReplyKind::{Ahead, AtCommit, Final, Lost, Skipped, Unknown};
                let [id, index] = take(message)?;
                let kind =
                    *[Final, AtCommit, Lost, Unknown, Skipped, Ahead].get(usize::from(flags)).ok_or(LogWireError)?;
                LogSection::Reply { id, index, kind, bytes: payload(message)? }
            }
            11 => LogSection::Where,
            12 => {
                let [round, index] = take(message)?;
                LogSection::At { round, index, promises: first }
            }
            13 => LogSection::Reads { hashes: payload(message)? },
            14 => {
                let [number, commit, offset, len] = take(message)?;
                LogSection::PieceWanted { page: [number, commit], offset, len: len as usize }
            }
            15 => {
                let [number, commit, offset] = take(message)?;
                LogSection::Piece { page: [number, commit], offset, is_last: first, bytes: payload(message)? }
            }
            16 => take(message).map(|[hash, stamp]| LogSection::Await { hash: KeyHash(hash), stamp })?,
            17 => take(message).map(|[hash, stamp]| LogSection::Changed { hash: KeyHash(hash), stamp })?,
            33 => LogSection::Arrivals { bytes: payload(message)? },
            24 => LogSection::LeftBehind { shards: payload(message)? },
            RECORD => {
                let [index, hash] = take(message)?;
                let index = bounded(index.wrapping_sub(1))? + 1;
                let (answers, hash, bytes) =
                    (flags & 4 != 0, (flags & 8 != 0).then_some(KeyHash(hash)), payload(message)?);
                let (commits, promises, relays) = (first, second, flags & 16 != 0);
                LogSection::Record(StreamedRecord { index, hash, commits, promises, answers, relays, bytes })
            }
            29 => take(message).map(|[age]| LogSection::Horizon { age })?,
            30 => {
                let [epoch, series, asked_at] = take(message)?;
                let question = LeaseQuestion { series, asked_at };
                LogSection::LeaseWanted { epoch, question, shards: payload(message)? }
            }
            31 => {
                let [series, asked_at] = take(message)?;
                LogSection::Lease { question: LeaseQuestion { series, asked_at }, grants: payload(message)? }
            }
            32 => take(message).map(|[index]| LogSection::Commit { index })?,
            34 => {
                let [generation, number] = take(message)?;
                LogSection::Watermark(BatchNumber { generation, number: bounded(number)? })
            }
            35 => {
                let [generation, offset, received] = take(message)?;
                LogSection::Letters(LetterStretch { generation, offset, received, bytes: payload(message)? })
            }
            36 => {
                let [index] = take(message)?;
                LogSection::Advance { index: bounded(index)?, bytes: payload(message)? }
            }
            37 => take(message).map(|[id]| LogSection::HasReply { id })?,
            26 => LogSection::Pause,
            27 => take(message).map(|[first, end]| LogSection::Receipt { first, end })?,
            28 => {
                let [number, id, offset, total] = take(message)?;
                let (offset, total, bytes) = (offset as u32 as usize, total as u32 as usize, payload(message)?);
                LogSection::Part(PayloadPart { number, id, is_reply: first, offset, total, bytes })
            }
            _ => return Err(LogWireError),
        };
        Ok((shard, term, section))
    }
}

/// The payload of a `Restart`: the highest forgotten incarnation, then an incarnation and an id for each origin. Each
/// of them is a pair of words. In a log that has had parts, two pairs without an incarnation follow: the last batch's
/// generation and number.
pub(super) fn pack_origins(origins: &OriginTable) -> Vec<u8> {
    let mut bytes = Vec::new();
    for &(origin, id) in std::iter::once(&(origins.forgotten, 0)).chain(&origins.last) {
        put(&mut bytes, [u64::from(origin.0), id]);
    }
    if origins.last_batch != BatchNumber::default() {
        put(&mut bytes, [0, origins.last_batch.generation, 0, origins.last_batch.number]);
    }
    bytes
}

/// The bytes need not be aligned: in a journal they are not.
pub(super) fn unpack_origins(bytes: &[u8]) -> OriginTable {
    let words = bytes.as_chunks::<8>().0.as_chunks::<2>().0.iter().map(|pair| pair.map(u64::from_le_bytes));
    let mut pairs = words.map(|[origin, id]| (NodeNo(origin as u16), id));
    let mut origins = OriginTable { forgotten: pairs.next().unwrap_or_default().0, ..OriginTable::default() };
    for pair in pairs {
        match pair {
            (NodeNo(0), generation) if origins.last_batch.generation == 0 => origins.last_batch.generation = generation,
            (NodeNo(0), number) => origins.last_batch.number = number,
            (origin, id) => origins.note(origin, id),
        }
    }
    origins
}

/// The payload of a `LeftBehind` or a `LeaseWanted`.
pub(super) fn unpack_shards(bytes: &[u8]) -> impl Iterator<Item = ShardId> {
    bytes.as_chunks().0.iter().map(|shard| ShardId(u16::from_le_bytes(*shard)))
}

/// Adds a grant to the payload of a `Lease`. It holds if the receiver has the record at `last`.
pub(super) fn pack_grant(to: &mut Vec<u8>, shard: ShardId, last: LogPosition) {
    put(to, [shard.0.into(), last.term, last.index]);
}

pub(super) fn unpack_grants(mut bytes: &[u8]) -> impl Iterator<Item = (ShardId, LogPosition)> {
    let grant = |[shard, term, index]: [u64; 3]| (ShardId(shard as u16), LogPosition { term, index });
    std::iter::from_fn(move || take(&mut bytes).ok()).map(grant)
}

/// Adds an entry to the payload of a `PageWanted`.
pub(super) fn pack_version(to: &mut Vec<u8>, hash: KeyHash, version: Version) {
    put(to, [hash.0, version.hlc.0, u64::from(version.node)]);
}

pub(super) fn unpack_versions(mut bytes: &[u8]) -> Vec<(KeyHash, Version)> {
    let version = |[hash, hlc, node]: [u64; 3]| (KeyHash(hash), Version { hlc: Hlc(hlc), node: node as u16 });
    std::iter::from_fn(|| take(&mut bytes).ok()).map(version).collect()
}

#[cfg(test)]
mod tests {
    use rkyv::util::AlignedVec;

    use super::*;
    use crate::recorded::{assert_each_variant, assert_recorded};

    fn each_kind_of_section() -> [LogSection<'static>; 18] {
        let (at, bytes) = (LogPosition { term: 3, index: 9 }, &b"thirteen byte"[..]);
        let (hash, demand) = (KeyHash(7), Demand::Copies(2));
        [
            LogSection::Append(Append {
                prev: at,
                offset: 4,
                commit: 8,
                commits: true,
                asks: false,
                insists: false,
                bytes,
            }),
            LogSection::Ack(Ack { index: 1, applied: 2, is_whole: false, differed: true }),
            LogSection::Probe,
            LogSection::Standing(LogStanding {
                base: 1,
                commit: at,
                last: LogPosition::default(),
                claim: Some(at),
                sure: at,
                worth: CopyWorth::Torn,
            }),
            LogSection::Restart { base: at, answers: LogPosition::default(), epoch: 5, origins: bytes },
            LogSection::Fetch { after: 1, offset: 2 },
            LogSection::PageWanted {
                number: 1,
                disputes: false,
                only_kept: false,
                from: hash,
                until: None,
                versions: bytes,
            },
            LogSection::Page { number: 1, commit: 2, next: Some(hash), has_pieces: false, kept: b"k", changes: bytes },
            LogSection::Forward(Forward {
                id: 1,
                after: 2,
                hash,
                kind: RequestKind::Clear,
                demand,
                may_lease: false,
                bytes,
            }),
            LogSection::Reply { id: 1, index: 2, kind: ReplyKind::Skipped, bytes },
            LogSection::Where,
            LogSection::At { round: 1, index: 2, promises: false },
            LogSection::Reads { hashes: b"one hash" },
            LogSection::Page { number: 1, commit: 2, next: Some(hash), has_pieces: true, kept: b"", changes: b"" },
            LogSection::PieceWanted { page: [1, 2], offset: 3, len: 4 },
            LogSection::Piece { page: [1, 2], offset: 3, is_last: true, bytes },
            LogSection::Await { hash, stamp: 1 },
            LogSection::Changed { hash, stamp: 1 },
        ]
    }

    /// Each kind of section, and each value of their flags.
    fn sections() -> Vec<LogSection<'static>> {
        use {CopyWorth::*, ReplyKind::*, RequestKind::*};
        let (kinds, demands) = (
            [Read, Blind, Conditional, Clear, Check, Barrier, Sync],
            [Demand::Commit, Demand::Applied, Demand::Copies(1)],
        );
        let (replies, worths) = ([Final, AtCommit, Lost, Unknown, Skipped], [Current, Intact, Torn, Short]);
        assert_each_variant!(
            [&kinds[..], &[Sequenced]].concat(),
            Read,
            Blind,
            Conditional,
            Clear,
            Check,
            Barrier,
            Sync,
            Sequenced
        );
        assert_each_variant!(demands, Demand::Commit, Demand::Applied, Demand::Copies(_));
        assert_each_variant!([&replies[..], &[Ahead]].concat(), Final, AtCommit, Lost, Unknown, Skipped, Ahead);
        assert_each_variant!(worths, Current, Intact, Torn, Short);
        let [commit, last, sure] = [2, 4, 6].map(|term| LogPosition { term, index: term + 1 });
        let forward =
            |(kind, demand)| Forward { id: 1, after: 2, hash: KeyHash(3), kind, demand, may_lease: false, bytes: b"" };
        let standing = |worth| LogStanding { base: 1, commit, last, claim: None, sure, worth };
        let mut sections = each_kind_of_section().to_vec();
        sections.extend(kinds.into_iter().zip(demands.into_iter().cycle()).map(forward).map(LogSection::Forward));
        sections.extend(replies.map(|kind| LogSection::Reply { id: 1, index: 2, kind, bytes: b"" }));
        sections.extend(worths.map(standing).map(LogSection::Standing));
        let (from, until) = (KeyHash(2), Some(KeyHash(3)));
        sections.push(LogSection::PageWanted {
            number: 1,
            disputes: false,
            only_kept: false,
            from,
            until,
            versions: b"",
        });
        let (prev, bytes) = (commit, &b""[..]);
        sections.extend([
            LogSection::Append(Append { prev, offset: 0, commit: 1, commits: false, asks: true, insists: true, bytes }),
            LogSection::PageWanted {
                number: 1,
                disputes: false,
                only_kept: true,
                from: KeyHash(2),
                until: None,
                versions: bytes,
            },
            LogSection::LeftBehind { shards: &[1, 0, 2, 0] },
        ]);
        sections
    }

    fn sections_of_leases() -> Vec<LogSection<'static>> {
        let (question, hash, bytes) = (LeaseQuestion { series: 1, asked_at: 2 }, KeyHash(3), b"bytes");
        let (kind, demand, commits, promises, answers) = (RequestKind::Read, Demand::Commit, false, false, false);
        let mut grants = Vec::new();
        pack_grant(&mut grants, ShardId(3), LogPosition { term: 4, index: 5 });
        vec![
            LogSection::Horizon { age: 1 },
            LogSection::LeaseWanted { epoch: 3, question, shards: &[4, 0] },
            LogSection::Lease { question, grants: grants.leak() },
            LogSection::Commit { index: 1 },
            LogSection::Forward(Forward { id: 1, after: 2, hash, kind, demand, may_lease: true, bytes }),
            LogSection::Record(StreamedRecord {
                index: 9,
                hash: None,
                commits,
                promises,
                answers,
                relays: true,
                bytes,
            }),
        ]
    }

    #[test]
    fn leases_have_their_recorded_bytes() {
        assert_recorded("log-9.txt", &sections_of_leases(), |it, to| it.write(ShardId(200), 6, to));
    }

    fn sections_of_generations() -> Vec<LogSection<'static>> {
        let (kind, demand, bytes) = (RequestKind::Sequenced, Demand::Commit, b"bytes");
        vec![
            LogSection::Arrivals { bytes },
            LogSection::Watermark(BatchNumber { generation: 1, number: 2 }),
            LogSection::Forward(Forward { id: 1, after: 2, hash: KeyHash(3), kind, demand, may_lease: false, bytes }),
            LogSection::Letters(LetterStretch { generation: 1, offset: 2, received: 3, bytes: b"thirteen byte" }),
        ]
    }

    #[test]
    fn generations_have_their_recorded_bytes() {
        assert_recorded("log-10.txt", &sections_of_generations(), |it, to| it.write(ShardId(200), 6, to));
        let (last, last_batch) = (vec![(NodeNo(2), 3)].into(), BatchNumber { generation: 4, number: 5 });
        assert_recorded("log-payloads-10.txt", &[OriginTable { last, forgotten: NodeNo(1), last_batch }], |it, to| {
            *to = pack_origins(it);
            assert_eq!(&unpack_origins(to), it);
        });
    }

    fn sections_of_streams() -> Vec<LogSection<'static>> {
        let (commits, promises, answers) = (false, false, false);
        let record =
            StreamedRecord { index: 9, hash: None, commits, promises, answers, relays: false, bytes: b"thirteen byte" };
        vec![
            LogSection::Record(StreamedRecord { commits: true, ..record }),
            LogSection::Record(StreamedRecord { promises: true, ..record }),
            LogSection::Record(StreamedRecord { answers: true, ..record }),
            LogSection::Record(StreamedRecord { hash: Some(KeyHash(7)), ..record }),
            LogSection::Pause,
            LogSection::Receipt { first: 1, end: 2 },
            LogSection::At { round: 1, index: 2, promises: true },
            LogSection::Part(PayloadPart { number: 1, id: 2, is_reply: true, offset: 3, total: 9, bytes: b"part" }),
        ]
    }

    #[test]
    fn streams_have_their_recorded_bytes() {
        let aside = BatchHead::aside(NodeNo(1), ShardId(2), 3);
        let numbered = |is_continued| BatchHead { place: StreamPlace::Numbered { first: 4, is_continued }, ..aside };
        let heads = [aside, numbered(false), numbered(true)];
        assert_recorded("log-stream-heads-8.txt", &heads, BatchHead::write);
        assert_recorded("log-streams-8.txt", &sections_of_streams(), |it, to| it.write(ShardId(200), 6, to));
        for head in heads {
            let (mut written, mut aligned) = (Vec::new(), AlignedVec::<8>::new());
            head.write(&mut written);
            aligned.extend_from_slice(&written);
            assert_eq!(BatchHead::read(&mut &aligned[..]), Ok(head));
            assert!((0..aligned.len()).all(|cut| BatchHead::read(&mut &aligned[..cut]).is_err()), "{head:?}");
        }
    }

    const ADVANCE: LogSection<'static> = LogSection::Advance { index: 9, bytes: b"thirteen byte" };

    #[test]
    fn advances_have_their_recorded_bytes() {
        let place = StreamPlace::Numbered { first: 4, is_continued: false };
        let head = BatchHead { wants_advances: true, place, ..BatchHead::aside(NodeNo(1), ShardId(2), 3) };
        assert_recorded("log-advances-11.txt", &[None, Some(ADVANCE)], |part, to| match part {
            None => head.write(to),
            Some(section) => section.write(ShardId(200), 6, to),
        });
        let (mut written, mut aligned) = (Vec::new(), AlignedVec::<8>::new());
        head.write(&mut written);
        ADVANCE.write(ShardId(200), 6, &mut written);
        aligned.extend_from_slice(&written);
        let message = &mut &aligned[..];
        assert_eq!((BatchHead::read(message), LogSection::read(message)), (Ok(head), Ok((ShardId(200), 6, ADVANCE))));
    }

    const HAS_REPLY: LogSection<'static> = LogSection::HasReply { id: 1 };

    #[test]
    fn replies_ahead_have_their_recorded_bytes() {
        let sections = [LogSection::Reply { id: 1, index: 2, kind: ReplyKind::Ahead, bytes: b"job" }, HAS_REPLY];
        assert_recorded("log-replies-11.txt", &sections, |section, to| {
            let mut aligned = AlignedVec::<8>::new();
            section.write(ShardId(200), 6, to);
            aligned.extend_from_slice(to);
            assert_eq!(LogSection::read(&mut &aligned[..]), Ok((ShardId(200), 6, *section)));
        });
    }

    #[test]
    fn each_section_has_its_recorded_bytes() {
        assert_each_variant!(
            [
                sections(),
                sections_of_streams(),
                sections_of_leases(),
                sections_of_generations(),
                vec![ADVANCE, HAS_REPLY]
            ]
            .concat(),
            LogSection::HasReply { .. },
            LogSection::Record(_),
            LogSection::Advance { .. },
            LogSection::Pause,
            LogSection::Receipt { .. },
            LogSection::Append(_),
            LogSection::Ack(_),
            LogSection::Probe,
            LogSection::Standing(_),
            LogSection::Restart { .. },
            LogSection::Fetch { .. },
            LogSection::PageWanted { .. },
            LogSection::Page { .. },
            LogSection::PieceWanted { .. },
            LogSection::Piece { .. },
            LogSection::Forward(_),
            LogSection::Reply { .. },
            LogSection::Where,
            LogSection::Await { .. },
            LogSection::Changed { .. },
            LogSection::Reads { .. },
            LogSection::Horizon { .. },
            LogSection::At { .. },
            LogSection::LeftBehind { .. },
            LogSection::Part(_),
            LogSection::LeaseWanted { .. },
            LogSection::Lease { .. },
            LogSection::Commit { .. },
            LogSection::Arrivals { .. },
            LogSection::Watermark(_),
            LogSection::Letters(_),
        );
        let (to, shard, [round, echo_round, bytes, echo_bytes, term]) = (NodeNo(1), ShardId(2), [3, 4, 5, 6, 7]);
        let (disk, place) = (DiskRoom::Plenty, StreamPlace::Numbered { first: 4, is_continued: false });
        let head = BatchHead {
            to,
            shard,
            round,
            echo_round,
            bytes,
            echo_bytes,
            term,
            room: -8,
            disk,
            wants_echo: true,
            wants_advances: false,
            place,
        };
        let heads = [DiskRoom::Removals, DiskRoom::Clearing, DiskRoom::Nothing].map(|disk| BatchHead { disk, ..head });
        assert_recorded("log-full-disks-8.txt", &heads, BatchHead::write);
        let parts = Vec::from_iter([None].into_iter().chain(sections().into_iter().map(Some)));
        assert_recorded("log-7.txt", &parts, |part, to| match part {
            None => head.write(to),
            Some(section) => section.write(ShardId(200), 6, to),
        });
        let origins = pack_origins(&OriginTable {
            last: vec![(NodeNo(2), 3)].into(),
            forgotten: NodeNo(1),
            ..OriginTable::default()
        });
        let mut versions = Vec::new();
        pack_version(&mut versions, KeyHash(1), Version { hlc: Hlc(2), node: 3 });
        assert_recorded("log-payloads-7.txt", &[origins, versions], |payload, to| to.extend(payload));
    }

    #[test]
    fn every_section_is_read_as_it_was_written_and_refused_when_cut() {
        for section in [sections(), sections_of_streams(), sections_of_leases(), sections_of_generations()].concat() {
            let (mut written, mut aligned) = (Vec::new(), AlignedVec::<8>::new());
            section.write(ShardId(200), 6, &mut written);
            aligned.extend_from_slice(&written);
            let mut rest = &aligned[..];
            assert_eq!((LogSection::read(&mut rest), rest.len()), (Ok((ShardId(200), 6, section)), 0));
            let (mut rest, hash) = (&aligned[..], |hash: Option<KeyHash>| (ShardId(200), hash.unwrap_or(KeyHash(0))));
            let skimmed = match section {
                LogSection::Record(record) => (Some(hash(record.hash)), 0),
                LogSection::Forward(request) => (Some(hash(Some(request.hash))), 0),
                _ => (None, aligned.len()),
            };
            assert_eq!((LogSection::skim(&mut rest), rest.len()), skimmed);
            assert!((0..aligned.len()).all(|cut| LogSection::read(&mut &aligned[..cut]).is_err()), "{section:?}");
        }
    }
}
