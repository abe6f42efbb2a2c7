//! Frames: the messages between cores.
//!
//! A batch is one buffer of consecutive frames. A frame is a fixed head, archived by rkyv and read in place,
//! followed by a payload of raw bytes. Nothing is decoded into owned values: the owner of a shard reads the key
//! where the sender wrote it.
//!
//! ```text
//!   0        8        16       24     28      32     36     40    42  43     44   48
//!   +--------+--------+--------+------+-------+------+------+-----+----+------+----+---------------+-----+
//!   | conn   | hash   | aux    | slot | index | len  | a    | spec|kind| flag | -- | payload (len) | pad |
//!   +--------+--------+--------+------+-------+------+------+-----+----+------+----+---------------+-----+
//!   every frame starts at a multiple of 8; all integers little endian
//! ```
//!
//! | kind | `a` | payload |
//! |---|---|---|
//! | `Get` | - | key |
//! | `Set` | key length | key, value; `aux` = expiry in unix ms, 0 = never |
//! | `Delete` | - | key |
//! | `Command` | number of arguments | each argument: u32 length, bytes; `spec` = command, `flag` = reply dialect |
//! | `Exec` | - | a [`crate::request::packed`] transaction; `flag` = reply dialect |
//! | `Version` | - | key |
//! | `Group` | number of keys | each key to read: u64 hash, u32 index, u32 length, bytes, padding to 8; `flag` = [`OWN_SLOTS`] |
//! | `Reply` | status | the reply's bytes; `aux` = the reply's number |
//!
//! Replies to a group have the status `Values`, each for some of its keys: u32 index, u32 length (all ones: no
//! value), bytes, padding to 8; `aux` = their number. So many keys share one head, and their values arrive in one
//! piece.
//!
//! Reading never trusts a length: [`Frames`] checks each head and each limit, because links between nodes use the
//! same decoder. Not here: which core gets a batch (see [`crate::mesh`]), and what a command does.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use gridkv_engine::coding::take_field;
use gridkv_engine::record::prefetch_to_write;
use gridkv_engine::reply::LongReply;
use rkyv::rancor::{Failure, Fallible};
use rkyv::ser::{Positional, Writer};
use rkyv::util::AlignedVec;
use rkyv::{Archive, Serialize};

use crate::budget::{ClientBudget, MemoryNeed, Reservation, Urgency};

/// The fixed part of a frame. `rkyv` derives the archived form that travels.
#[derive(Archive, Serialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[rkyv(derive(Debug))]
pub struct FrameHead {
    /// Who waits for the reply: a connection or a local waiter. The receiver does not interpret it, and sends it
    /// back.
    pub conn: u64,
    /// Hash of the key, computed once by the sender. The owner uses it to find shard and bucket. A `Reply` has
    /// nanoseconds here: [`Frame::took`].
    pub hash: u64,
    /// Kind-specific number (expiry of a `Set`, the number of a `Reply`).
    pub aux: i64,
    /// The reply slot of `conn`; sent back unchanged.
    pub slot: u32,
    /// Position inside a grouped request; sent back unchanged.
    pub index: u32,
    /// Bytes of payload.
    pub len: u32,
    /// Kind-specific count (key length of a `Set`, argument count of a `Command`, status of a `Reply`).
    pub a: u32,
    /// Command, for `Command` frames: index into the command table.
    pub spec: u16,
    /// A [`FrameKind`] as its number.
    pub kind: u8,
    /// Kind-specific flag (the reply dialect of a `Command`).
    pub flag: u8,
    /// How many replicas must answer, if other nodes hold copies: 0 for the cluster's default, or a level below.
    pub level: u32,
}

/// The `level` at which one replica must answer.
pub const LEVEL_ONE: u32 = 1;
/// All must answer.
pub const LEVEL_ALL: u32 = 2;
/// As many must answer as the lowest byte says.
pub const LEVEL_EXACTLY: u32 = 0x100;
/// The `level` of requests with the changes of the node's primary. They have the cluster's default.
pub const OF_PRIMARY: u32 = u32::MAX;

/// The `flag` of a group whose keys each have their own slot: the index of a key is then the number of its slot.
pub const OWN_SLOTS: u8 = 1;
/// The `slot` of such a group and of its values. No other group has it, so the two kinds never share a frame.
pub const NO_SLOT: u32 = u32::MAX;

impl FrameHead {
    /// The head of a single GET as a key of a group with [`OWN_SLOTS`], so that consecutive GETs share a frame.
    #[inline]
    pub fn in_group(&self) -> FrameHead {
        FrameHead { slot: NO_SLOT, index: self.slot, flag: OWN_SLOTS, ..*self }
    }

    /// The head for the reply to one key of a group.
    #[inline]
    pub fn of_key(&self, index: u32) -> FrameHead {
        match self.flag {
            OWN_SLOTS => FrameHead { slot: index, index: 0, ..*self },
            _ => FrameHead { index, ..*self },
        }
    }
}

/// Size of an archived [`FrameHead`].
pub const HEAD_LEN: usize = 48;
const _: () = assert!(size_of::<ArchivedFrameHead>() == HEAD_LEN && HEAD_LEN.is_multiple_of(8));

/// Kind of a request or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// Read one key.
    Get = 1,
    /// Write one key.
    Set = 2,
    /// Delete one key.
    Delete = 3,
    /// Run a command of the command table.
    Command = 4,
    /// Run a transaction of one shard.
    Exec = 5,
    /// Reply to any of the others.
    Reply = 6,
    /// The version of one key, for WATCH.
    Version = 7,
    /// Read many keys of one core.
    Group = 8,
}

impl FrameKind {
    fn from_u8(n: u8) -> Option<FrameKind> {
        Some(match n {
            1 => FrameKind::Get,
            2 => FrameKind::Set,
            3 => FrameKind::Delete,
            4 => FrameKind::Command,
            5 => FrameKind::Exec,
            6 => FrameKind::Reply,
            7 => FrameKind::Version,
            8 => FrameKind::Group,
            _ => return None,
        })
    }
}

/// How to read a [`FrameKind::Reply`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
// A whole word: a reply with a byte and padding is copied in overlapping parts, which stalls the CPU.
#[repr(u64)]
pub enum ReplyStatus {
    /// The key has no value.
    #[default]
    Nil = 0,
    /// The payload is a value.
    Value = 1,
    /// `aux` is an integer.
    Integer = 2,
    /// Done, without a result.
    Done = 3,
    /// The payload is an error text, beginning with its prefix (`ERR`, `OOM`, ...).
    Error = 4,
    /// The payload is RESP, in the dialect that was requested.
    Encoded = 5,
    /// The payload is values of a group.
    Values = 6,
}

impl ReplyStatus {
    /// The status with that number, if there is one.
    pub fn from_u8(n: u8) -> Option<ReplyStatus> {
        Some(match n {
            0 => ReplyStatus::Nil,
            1 => ReplyStatus::Value,
            2 => ReplyStatus::Integer,
            3 => ReplyStatus::Done,
            4 => ReplyStatus::Error,
            5 => ReplyStatus::Encoded,
            6 => ReplyStatus::Values,
            _ => return None,
        })
    }
}

/// A frame that violates the format. The rest of the batch cannot be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The buffer ends inside a head or a payload.
    #[error("frame is cut short at byte {at}")]
    Short {
        /// Offset of the frame in its batch.
        at: usize,
    },
    /// The kind in the head is unknown: the sender is newer, or broken.
    #[error("unknown frame kind {kind} at byte {at}")]
    Kind {
        /// Offset of the frame in its batch.
        at: usize,
        /// The number found.
        kind: u8,
    },
    /// A length inside the payload points outside of it.
    #[error("frame at byte {at} has a length that leaves its payload")]
    Length {
        /// Offset of the frame in its batch.
        at: usize,
    },
    /// The frame is a reply, a group, or a command that is not in the table.
    #[error("frame at byte {at} is no request of a known command")]
    NoRequest {
        /// Offset of the frame in its batch.
        at: usize,
    },
}

/// A buffer of frames. Frames are appended, and the whole buffer is handed over.
///
/// Cleared batches keep their allocation, so cores that talk often stop allocating.
#[derive(Debug, Default)]
pub struct Batch {
    pub(crate) bytes: AlignedVec<16>,
    /// Requests or replies; each key of a group counts.
    count: u32,
    /// The last frame, if it is a group or values and may still grow.
    open: Option<GrowingFrame>,
    groups: bool,
    /// What it holds for clients, beyond [`UNCOUNTED`].
    reserved: Reservation,
    /// Bytes of its replies that their connections have reserved.
    promised: usize,
    /// The rests of the replies whose number is [`HAS_REST`], in their order.
    rests: Vec<LongReply>,
}

/// The number of an encoded reply whose rest travels beside it. Such a reply never leaves its node.
pub const HAS_REST: i64 = i64::MIN;

/// A position between two requests of a batch: the offset of a frame and, if that is a group, how many of its keys
/// come before the position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mark {
    /// Offset of the frame.
    pub at: usize,
    /// Keys of the group that are done.
    pub keys: usize,
}

/// A frame at the end of a batch that may still grow: its offset, and its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct GrowingFrame {
    at: usize,
    conn: u64,
    slot: u32,
}

/// Offsets of the fields in the archived head that change as its frame grows.
const LEN_AT: usize = std::mem::offset_of!(ArchivedFrameHead, len);
const A_AT: usize = std::mem::offset_of!(ArchivedFrameHead, a);
const AUX_AT: usize = std::mem::offset_of!(ArchivedFrameHead, aux);

/// Most bytes of a batch that are prefetched. The CPU finds the rest of a long one by itself.
const PREFETCHED: usize = 16 << 10;
/// Bytes of a batch that need no room among the memory for clients, and the least that it reserves at once.
const UNCOUNTED: usize = 16 << 10;
const RESERVED_AT_ONCE: usize = 64 << 10;
/// The length that marks a key without a value.
const NOTHING: u32 = u32::MAX;
/// Above this size, a group or its values continue in another frame, so that lengths fit in 32 bits.
const FULL_GROUP: usize = 16 << 20;
/// Bytes before each key of a group, and before each value.
const KEY_HEAD: usize = 16;
const VALUE_HEAD: usize = 8;

/// Lets rkyv write a head at the end of a batch.
struct Tail<'a>(&'a mut AlignedVec<16>);

impl Fallible for Tail<'_> {
    type Error = Failure;
}
impl Positional for Tail<'_> {
    #[inline]
    fn pos(&self) -> usize {
        self.0.len()
    }
}
impl Writer<Failure> for Tail<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl Batch {
    /// An empty batch.
    pub fn new() -> Batch {
        Batch::default()
    }

    /// Reserves memory for that many frames with payloads of about `payload` bytes.
    pub fn reserve(&mut self, frames: usize, payload: usize) {
        self.bytes.reserve(frames * (HEAD_LEN + payload.next_multiple_of(8)));
    }

    /// Number of requests or replies; each key of a group counts.
    #[inline]
    pub fn len(&self) -> usize {
        self.count as usize
    }

    /// Whether there is no frame.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Bytes for which the batch has memory.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Bytes written so far, heads and padding included.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Has the CPU fetch the first `len` bytes of its memory, which another core had last.
    #[inline]
    pub fn prefetch(&self, len: usize) {
        prefetch_to_write(self.bytes.as_ptr(), len.min(self.capacity()).min(PREFETCHED));
    }

    /// Removes the frames. Keeps the memory, unless it is larger than `keep` bytes.
    pub fn clear(&mut self, keep: usize) {
        (self.count, self.open, self.groups, self.reserved) = (0, None, false, Reservation::default());
        self.promised = 0;
        if !self.rests.is_empty() {
            self.rests.clear();
        }
        if self.bytes.capacity() > keep {
            self.bytes = AlignedVec::new();
        } else {
            self.bytes.clear();
        }
    }

    /// The rests of its long replies. [`Batch::append`] does not copy them.
    #[inline]
    pub fn rests(&mut self) -> &mut Vec<LongReply> {
        &mut self.rests
    }

    /// As [`Batch::append`], and moves the rests.
    pub fn append_replies(&mut self, other: &mut Batch) {
        self.append(other);
        self.rests.append(&mut other.rests);
    }

    /// The memory for clients that is reserved until the batch is cleared or dropped.
    #[inline]
    pub fn reservation(&mut self) -> &mut Reservation {
        &mut self.reserved
    }

    /// The size of that reservation.
    pub fn reserved_bytes(&self) -> usize {
        self.reserved.bytes()
    }

    /// The connection of the next reply has reserved so many bytes for it, so the batch does not count them.
    pub fn add_promised(&mut self, bytes: usize) {
        self.promised += bytes;
    }

    /// Reserves room for a reply that is made ahead of its client. Returns whether there is any.
    #[inline]
    pub fn make_room(&mut self, budget: &Arc<ClientBudget>, bytes: usize) -> bool {
        let apart: usize = self.rests.iter().filter(|rest| rest.is_encoded()).map(LongReply::held_bytes).sum();
        let missing =
            (self.bytes.len() + apart + bytes).saturating_sub(self.reserved.bytes() + self.promised + UNCOUNTED);
        missing == 0 || budget.grant(&mut self.reserved, MemoryNeed::of(missing.max(RESERVED_AT_ONCE)), Urgency::Ahead)
    }

    /// Counts its frames as memory for clients, if they are many. Returns whether the count has grown.
    #[inline]
    pub fn count_in(&mut self, budget: &Arc<ClientBudget>) -> bool {
        let has_grown = self.bytes.len() > self.reserved.bytes() + self.promised + RESERVED_AT_ONCE;
        if has_grown {
            budget.count(&mut self.reserved, self.bytes.len() - self.promised);
        }
        has_grown
    }

    /// Reads a batch that another node wrote.
    ///
    /// # Errors
    /// [`FrameError`] if the bytes are not a valid batch.
    pub fn from_bytes(bytes: &[u8]) -> Result<Batch, FrameError> {
        let mut batch = Batch::new();
        batch.bytes.extend_from_slice(bytes);
        batch.count = batch.frames().try_fold(0, |count, frame| frame.map(|_| count + 1))?;
        Ok(batch)
    }

    /// Appends a frame whose payload is the concatenation of `parts`. Sets `head.len`.
    #[inline]
    pub fn push(&mut self, mut head: FrameHead, kind: FrameKind, parts: &[&[u8]]) {
        let len: usize = parts.iter().map(|p| p.len()).sum();
        head.kind = kind as u8;
        head.len = u32::try_from(len).expect("payloads are bounded by the limits on keys, values and arguments");
        self.bytes.reserve(HEAD_LEN + len + 8);
        self.write_head(&head);
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
        self.finish(len);
    }

    /// Appends a `Command` frame with the arguments of a command, its name first.
    #[inline]
    pub fn push_command(&mut self, head: FrameHead, args: &[&[u8]]) {
        self.push_arguments(head, args, &[]);
    }

    /// The same with `more` arguments behind its own.
    #[inline]
    pub(crate) fn push_arguments(&mut self, mut head: FrameHead, args: &[&[u8]], more: &[&[u8]]) {
        let len: usize = args.iter().chain(more).map(|p| 4 + p.len()).sum();
        head.kind = FrameKind::Command as u8;
        head.a = (args.len() + more.len()) as u32;
        head.len = u32::try_from(len).expect("payloads are bounded by the limits on keys, values and arguments");
        self.bytes.reserve(HEAD_LEN + len + 8);
        self.write_head(&head);
        args.iter().chain(more).for_each(|arg| {
            self.bytes.extend_from_slice(&(arg.len() as u32).to_le_bytes());
            self.bytes.extend_from_slice(arg);
        });
        self.finish(len);
    }

    /// Appends a `Reply` to the sender of `to`.
    #[inline]
    pub fn push_reply(&mut self, to: &FrameHead, status: ReplyStatus, aux: i64, payload: &[u8]) {
        self.push_timed_reply(to, status, aux, payload, Duration::ZERO);
    }

    /// The same for a part of a command, with the time that it has taken; see [`Frame::took`].
    #[inline]
    pub fn push_timed_reply(&mut self, to: &FrameHead, status: ReplyStatus, aux: i64, payload: &[u8], took: Duration) {
        let head = FrameHead {
            conn: to.conn,
            hash: took.as_nanos() as u64,
            aux,
            slot: to.slot,
            index: to.index,
            a: status as u32,
            ..FrameHead::default()
        };
        self.push(head, FrameKind::Reply, &[payload]);
    }

    /// Appends a GET of a key, with position `head.index` in the request of `head.conn` and `head.slot`. Uses the
    /// group at the end if it belongs to the same request, else begins a new one.
    #[inline(always)]
    pub fn push_key(&mut self, head: &FrameHead, key: &[u8]) {
        self.push_keys(head, [GroupKey { hash: head.hash, index: head.index, bytes: key }].into_iter());
    }

    /// As [`Batch::push_key`], for several keys, which must be less than a gibibyte together.
    #[inline(always)]
    pub fn push_keys<'k>(&mut self, head: &FrameHead, keys: impl ExactSizeIterator<Item = GroupKey<'k>>) {
        let at = self.grow(head, || FrameHead { kind: FrameKind::Group as u8, len: 0, a: 0, ..*head });
        let count = keys.len() as u32;
        for GroupKey { hash, index, bytes } in keys {
            self.bytes.extend_from_slice(&hash.to_le_bytes());
            self.put_part(index, bytes.len() as u32, bytes);
        }
        self.groups = true;
        self.grown(at, A_AT, count);
    }

    #[inline(always)]
    fn put_part(&mut self, index: u32, len: u32, bytes: &[u8]) {
        self.bytes.extend_from_slice(&(u64::from(index) | u64::from(len) << 32).to_le_bytes());
        self.bytes.extend_from_slice(bytes);
        self.pad(bytes.len());
    }

    /// Appends the reply for one key of the group of `to`.
    #[inline(always)]
    pub fn push_value(&mut self, to: &FrameHead, index: u32, value: Option<&[u8]>) {
        let bytes = value.unwrap_or_default();
        let (kind, a) = (FrameKind::Reply as u8, ReplyStatus::Values as u32);
        let at = self.grow(to, || FrameHead { conn: to.conn, slot: to.slot, kind, a, ..FrameHead::default() });
        let len = value.map_or(NOTHING, |value| value.len() as u32);
        self.put_part(index, len, bytes);
        self.grown(at, AUX_AT, 1);
    }

    /// Appends the error for one key of the group of `to`.
    #[cold]
    pub fn push_error_of_key(&mut self, to: &FrameHead, index: u32, text: &str) {
        let to = FrameHead { flag: if to.slot == NO_SLOT { OWN_SLOTS } else { 0 }, ..*to };
        self.push_reply(&to.of_key(index), ReplyStatus::Error, 0, text.as_bytes());
    }

    /// Returns the offset of the last frame if it is for the same slot and not too long. Otherwise begins a new
    /// frame and returns its offset.
    #[inline(always)]
    fn grow(&mut self, of: &FrameHead, head: impl FnOnce() -> FrameHead) -> usize {
        let at = self.bytes.len();
        match self.open {
            Some(open) if (open.conn, open.slot) == (of.conn, of.slot) && at - open.at < FULL_GROUP => open.at,
            _ => self.begin_growing(&head()),
        }
    }

    #[inline(never)]
    fn begin_growing(&mut self, head: &FrameHead) -> usize {
        let at = self.bytes.len();
        self.write_head(head);
        self.open = Some(GrowingFrame { at, conn: head.conn, slot: head.slot });
        at
    }

    /// Writes length and count of the frame at `at`, to which `parts` were added.
    #[inline(always)]
    fn grown(&mut self, at: usize, count_at: usize, parts: u32) {
        self.count += parts;
        let bytes = (self.bytes.len() - at - HEAD_LEN) as u32;
        let head = &mut self.bytes[at..at + HEAD_LEN];
        head[LEN_AT..][..4].copy_from_slice(&bytes.to_le_bytes());
        let count = &mut head[count_at..][..4];
        let next = u32::from_le_bytes(count.try_into().expect("four bytes")) + parts;
        count.copy_from_slice(&next.to_le_bytes());
    }

    /// The requests from a mark on, with one frame for each key of a group.
    pub fn flat(self, from: Mark) -> Batch {
        if !self.groups && from == Mark::default() {
            return self;
        }
        let mut flat = Batch::new();
        let mut done = from.keys;
        for frame in Frames::from(&self.bytes, from.at) {
            let frame = frame.expect("groups are made inside a node");
            if frame.kind == FrameKind::Group {
                for key in frame.keys(std::mem::take(&mut done)) {
                    let key = key.expect("groups are made inside a node");
                    flat.push(
                        FrameHead { hash: key.hash, a: 0, flag: 0, ..frame.head.of_key(key.index) },
                        FrameKind::Get,
                        &[key.bytes],
                    );
                }
            } else {
                flat.bytes.extend_from_slice(&self.bytes[frame.at()..frame.payload_at]);
                flat.bytes.extend_from_slice(frame.payload);
                flat.finish(frame.payload.len());
            }
        }
        flat
    }

    /// Appends all frames of another batch.
    pub fn append(&mut self, other: &Batch) {
        self.bytes.extend_from_slice(&other.bytes);
        self.count += other.count;
        self.groups |= other.groups;
        self.reserved.add_copy_of(&other.reserved);
        self.promised += other.promised;
        self.open = None;
    }

    /// Iterates over the frames in order.
    #[inline]
    pub fn frames(&self) -> Frames<'_> {
        Frames::new(&self.bytes)
    }

    #[inline]
    fn write_head(&mut self, head: &FrameHead) {
        let mut tail = Tail(&mut self.bytes);
        rkyv::api::serialize_using::<Tail<'_>, Failure>(head, &mut tail).expect("a vector takes every head");
    }

    #[inline]
    fn finish(&mut self, len: usize) {
        self.pad(len);
        self.count += 1;
        self.open = None;
    }

    #[inline(always)]
    fn pad(&mut self, len: usize) {
        // A whole word is one store. A part of one would be a call.
        let end = self.bytes.len() + (len.wrapping_neg() & 7);
        if end > self.bytes.len() {
            self.bytes.extend_from_slice(&[0; 8]);
            self.bytes.resize(end, 0);
        }
    }
}

impl AsRef<[u8]> for Batch {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// One frame, read in place.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    /// Kind of the request or reply.
    pub kind: FrameKind,
    /// Its head, copied (six words).
    pub head: FrameHead,
    /// Its payload, in place.
    pub payload: &'a [u8],
    /// Offset of the payload in the batch.
    pub payload_at: usize,
}

impl<'a> Frame<'a> {
    /// How long the part of a command has taken that this is the reply to; zero if it was not timed.
    #[inline]
    pub fn took(&self) -> Duration {
        Duration::from_nanos(self.head.hash)
    }

    /// Offset of the frame in the batch.
    #[inline]
    pub fn at(&self) -> usize {
        self.payload_at - HEAD_LEN
    }

    /// Reads the arguments of a `Command` frame into `args` (cleared first).
    ///
    /// # Errors
    /// [`FrameError::Length`] if the lengths inside do not fill the payload exactly.
    #[inline]
    pub fn args<'v>(&self, args: &'v mut Vec<&'a [u8]>) -> Result<&'v [&'a [u8]], FrameError> {
        self.first_args(usize::MAX, args)
    }

    /// The same for so many arguments at most.
    ///
    /// # Errors
    /// As [`Frame::args`], as far as it reads.
    #[inline]
    pub fn first_args<'v>(&self, most: usize, args: &'v mut Vec<&'a [u8]>) -> Result<&'v [&'a [u8]], FrameError> {
        let (bad, count) = (FrameError::Length { at: self.at() }, most.min(self.head.a as usize));
        args.clear();
        args.reserve(count.min(self.payload.len() / 4));
        let mut rest = self.payload;
        for _ in 0..count {
            args.push(take_field(&mut rest).ok_or(bad)?);
        }
        if rest.is_empty() || count < self.head.a as usize { Ok(args) } else { Err(bad) }
    }

    /// Key and value of a `Set` frame.
    ///
    /// # Errors
    /// [`FrameError::Length`] if the key is longer than the payload.
    #[inline]
    pub fn key_value(&self) -> Result<(&'a [u8], &'a [u8]), FrameError> {
        self.payload.split_at_checked(self.head.a as usize).ok_or(FrameError::Length { at: self.at() })
    }

    /// The keys of a `Group`, without the first `skip`. A length that exceeds the payload ends the iteration with
    /// [`FrameError::Length`].
    #[inline]
    pub fn keys(&self, skip: usize) -> impl Iterator<Item = Result<GroupKey<'a>, FrameError>> + use<'a> {
        let (payload, bad) = (self.payload, FrameError::Length { at: self.at() });
        Parts { payload, at: 0, head: KEY_HEAD, bad }.skip(skip).map(move |part| {
            let (head, _, bytes) = part?;
            let hash = u64::from_le_bytes(*head.first_chunk().ok_or(bad)?);
            let index = u32::from_le_bytes(*head[8..].first_chunk().ok_or(bad)?);
            Ok(GroupKey { hash, index, bytes: bytes.unwrap_or_default() })
        })
    }

    /// The values in a `Reply` with [`ReplyStatus::Values`]: the index of each key, and the range of its value in
    /// the payload. A length that exceeds the payload ends the iteration with [`FrameError::Length`].
    #[inline]
    pub fn values(&self) -> impl Iterator<Item = Result<(u32, Option<Range<usize>>), FrameError>> + use<'a> {
        let (payload, bad) = (self.payload, FrameError::Length { at: self.at() });
        Parts { payload, at: 0, head: VALUE_HEAD, bad }.map(move |part| {
            let (head, at, bytes) = part?;
            let index = u32::from_le_bytes(*head.first_chunk().ok_or(bad)?);
            Ok((index, bytes.map(|bytes| at..at + bytes.len())))
        })
    }

    /// Status of a `Reply` frame; an unknown number reads as an error.
    #[inline]
    pub fn status(&self) -> ReplyStatus {
        u8::try_from(self.head.a).ok().and_then(ReplyStatus::from_u8).unwrap_or(ReplyStatus::Error)
    }

    /// Whether a `Reply` frame goes on in the next of its batch's [rests](Batch::rests).
    #[inline]
    pub fn has_rest(&self) -> bool {
        self.head.aux == HAS_REST && self.status() == ReplyStatus::Encoded
    }
}

/// A key of a [`FrameKind::Group`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupKey<'a> {
    /// Its hash.
    pub hash: u64,
    /// Its position in the request; sent back unchanged.
    pub index: u32,
    /// The key, in place.
    pub bytes: &'a [u8],
}

/// The parts of a group or of its values. Each has a head whose last four bytes are a length, that many bytes, and
/// padding.
struct Parts<'a> {
    payload: &'a [u8],
    at: usize,
    head: usize,
    bad: FrameError,
}

impl<'a> Iterator for Parts<'a> {
    /// Head, offset of the bytes, the bytes; `None` for a key without a value.
    type Item = Result<(&'a [u8], usize, Option<&'a [u8]>), FrameError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let rest = self.payload.get(self.at..).filter(|rest| !rest.is_empty())?;
        let from = self.at + self.head;
        self.at = self.payload.len();
        let Some((head, rest)) = rest.split_at_checked(self.head) else { return Some(Err(self.bad)) };
        let len = u32::from_le_bytes(*head.last_chunk().expect("a head is longer than four bytes"));
        if len == NOTHING {
            self.at = from;
            return Some(Ok((head, from, None)));
        }
        let Some(bytes) = rest.get(..len as usize) else { return Some(Err(self.bad)) };
        self.at = from + (len as usize).next_multiple_of(8);
        Some(Ok((head, from, Some(bytes))))
    }
}

/// Iterator over the frames of a buffer. Stops after the first error.
#[derive(Clone, Debug)]
pub struct Frames<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Frames<'a> {
    /// Reads `bytes`, which must start at an address that is a multiple of eight (a [`Batch`] does).
    pub fn new(bytes: &'a [u8]) -> Frames<'a> {
        Frames { bytes, at: 0 }
    }

    /// Continues at `position`, after the frames that an earlier iteration has read.
    pub fn from(bytes: &'a [u8], position: usize) -> Frames<'a> {
        Frames { bytes, at: position }
    }

    #[inline]
    fn read(&mut self) -> Result<Frame<'a>, FrameError> {
        let at = self.at;
        self.at = self.bytes.len();
        let head_end = at + HEAD_LEN;
        let raw = self.bytes.get(at..head_end).ok_or(FrameError::Short { at })?;
        let head = rkyv::access::<ArchivedFrameHead, Failure>(raw).map_err(|_| FrameError::Short { at })?;
        let head = FrameHead {
            conn: head.conn.to_native(),
            hash: head.hash.to_native(),
            aux: head.aux.to_native(),
            slot: head.slot.to_native(),
            index: head.index.to_native(),
            len: head.len.to_native(),
            a: head.a.to_native(),
            spec: head.spec.to_native(),
            kind: head.kind,
            flag: head.flag,
            level: head.level.to_native(),
        };
        let kind = FrameKind::from_u8(head.kind).ok_or(FrameError::Kind { at, kind: head.kind })?;
        let len = head.len as usize;
        let payload = self.bytes.get(head_end..).and_then(|b| b.get(..len)).ok_or(FrameError::Short { at })?;
        let next = head_end + len + (len.wrapping_neg() & 7);
        if next > self.bytes.len() {
            return Err(FrameError::Short { at });
        }
        self.at = next;
        Ok(Frame { kind, head, payload, payload_at: head_end })
    }
}

impl<'a> Iterator for Frames<'a> {
    type Item = Result<Frame<'a>, FrameError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.bytes.len() { None } else { Some(self.read()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_room_for_one_long_reply_serves_no_second_one() {
        let (budget, mut batch, len) = (Arc::new(ClientBudget::default()), Batch::default(), 1 << 20);
        budget.set_limit(5 * len, 0);
        assert!(batch.make_room(&budget, len));
        batch.rests().push(LongReply::encoded(vec![0; len], 0..len, b""));
        assert!(!batch.make_room(&budget, len));
    }

    #[test]
    fn frames_come_out_as_they_went_in() {
        let mut batch = Batch::new();
        batch.push(FrameHead { conn: 7, hash: 9, slot: 3, ..FrameHead::default() }, FrameKind::Get, &[b"key"]);
        batch.push(FrameHead { a: 3, aux: -5, ..FrameHead::default() }, FrameKind::Set, &[b"key", b"value"]);
        batch.push_command(FrameHead { spec: 11, flag: 3, ..FrameHead::default() }, &[b"APPEND", b"k", b""]);
        let asked = batch.frames().next().unwrap().unwrap().head;
        batch.push_reply(&asked, ReplyStatus::Integer, 42, b"");

        assert_eq!(batch.len(), 4);
        let frames: Vec<_> = batch.frames().map(|f| f.unwrap()).collect();
        assert_eq!((frames[0].kind, frames[0].payload, frames[0].head.conn), (FrameKind::Get, &b"key"[..], 7));
        assert_eq!(frames[1].key_value().unwrap(), (&b"key"[..], &b"value"[..]));
        assert_eq!(frames[1].head.aux, -5);
        let mut args = Vec::new();
        assert_eq!(frames[2].args(&mut args).unwrap(), [&b"APPEND"[..], b"k", b""]);
        assert_eq!((frames[3].status(), frames[3].head.aux, frames[3].head.slot), (ReplyStatus::Integer, 42, 3));
        assert!(frames.iter().all(|f| f.payload_at % 8 == 0));
    }

    /// The keys and indices in the groups of a batch.
    fn asked(batch: &Batch) -> Vec<(u64, u32, Vec<u8>)> {
        let frames = batch.frames().map(Result::unwrap).filter(|frame| frame.kind == FrameKind::Group);
        let keys = frames.flat_map(|frame| frame.keys(0).map(Result::unwrap));
        keys.map(|key| (key.hash, key.index, key.bytes.to_vec())).collect()
    }

    #[test]
    fn a_group_is_one_frame_until_another_slot_or_request_comes() {
        let mut batch = Batch::new();
        let head = |slot, index| FrameHead {
            conn: 7,
            hash: 100 + u64::from(index),
            slot,
            index,
            level: 2,
            ..FrameHead::default()
        };
        let keys: [(u32, &[u8]); 5] = [(1, b"a"), (1, b""), (1, b"sixteen bytes key"), (2, b"b"), (2, b"c")];
        for (index, (slot, key)) in keys.iter().enumerate() {
            batch.push_key(&head(*slot, index as u32), key);
        }
        batch.push(head(2, 5), FrameKind::Get, &[b"d"]);
        batch.push_key(&head(2, 6), b"e");
        assert_eq!(batch.len(), 7, "each key counts");
        let frames: Vec<_> = batch.frames().map(Result::unwrap).collect();
        let seen: Vec<_> = frames.iter().map(|f| (f.kind, f.head.slot, f.head.a, f.head.level)).collect();
        let group = FrameKind::Group;
        assert_eq!(seen, [(group, 1, 3, 2), (group, 2, 2, 2), (FrameKind::Get, 2, 0, 2), (group, 2, 1, 2)]);
        let second: Vec<_> = frames[0].keys(1).map(|key| key.unwrap().bytes).collect();
        assert_eq!(second, [&b""[..], b"sixteen bytes key"]);

        let middle = Mark { at: frames[0].at(), keys: 2 };
        let (whole, rest) = (asked(&batch), asked(&batch_of(&batch).flat(middle)));
        assert_eq!(whole.len(), 6);
        assert!(rest.is_empty(), "no group is left");
        let flat = batch_of(&batch).flat(middle);
        let keys: Vec<_> = flat.frames().map(|f| f.unwrap()).map(|f| (f.kind, f.head.index, f.head.hash)).collect();
        assert_eq!(keys, [2, 3, 4, 5, 6].map(|index| (FrameKind::Get, index, 100 + u64::from(index))));
        assert_eq!(flat.len(), 5);
    }

    fn batch_of(batch: &Batch) -> Batch {
        Batch { groups: true, ..Batch::from_bytes(batch.bytes()).unwrap() }
    }

    #[test]
    fn values_of_a_group_say_which_keys_have_none() {
        let mut batch = Batch::new();
        let to = FrameHead { conn: 7, slot: 3, ..FrameHead::default() };
        let values: [(u32, Option<&[u8]>); 4] = [(5, Some(b"five")), (2, None), (9, Some(b"")), (1, Some(&[7; 100]))];
        values.iter().for_each(|&(index, value)| batch.push_value(&to, index, value));
        let frames: Vec<_> = batch.frames().map(Result::unwrap).collect();
        assert_eq!((frames.len(), batch.len()), (1, 4));
        assert_eq!((frames[0].status(), frames[0].head.aux, frames[0].head.slot), (ReplyStatus::Values, 4, 3));
        let payload = frames[0].payload;
        let read = frames[0].values().map(Result::unwrap).map(|(index, place)| (index, place.map(|at| &payload[at])));
        assert_eq!(read.collect::<Vec<_>>(), values);
    }

    #[test]
    fn a_long_group_goes_on_in_another_frame() {
        let mut batch = Batch::new();
        let large = vec![0; FULL_GROUP / 2];
        (0..5).for_each(|index| batch.push_value(&FrameHead::default(), index, Some(&large)));
        let counts: Vec<_> = batch.frames().map(|frame| frame.unwrap().head.aux).collect();
        assert_eq!(counts, [2, 2, 1]);
    }

    #[test]
    fn a_cut_batch_is_refused_at_every_byte_but_frame_ends() {
        let mut batch = Batch::new();
        batch.push_command(FrameHead::default(), &[b"SET", b"key", b"value"]);
        let whole = batch.bytes().len();
        for cut in 1..whole {
            assert!(Batch::from_bytes(&batch.bytes()[..cut]).is_err(), "cut at {cut}");
        }
        assert_eq!(Batch::from_bytes(batch.bytes()).unwrap().len(), 1);
    }

    #[test]
    fn a_cleared_batch_gives_back_what_one_huge_value_took() {
        let mut batch = Batch::new();
        batch.push(FrameHead::default(), FrameKind::Get, &[&vec![0; 1 << 20]]);
        batch.clear(64 << 10);
        assert!(batch.is_empty() && batch.bytes.capacity() <= 64 << 10);
    }

    proptest! {
        /// Reading any bytes ends, and never goes beyond the buffer.
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
            let mut aligned = AlignedVec::<16>::new();
            aligned.extend_from_slice(&bytes);
            let mut args = Vec::new();
            for frame in Frames::new(&aligned).map_while(Result::ok) {
                let _ = frame.args(&mut args);
                let _ = frame.key_value();
                let _ = frame.keys(0).map_while(Result::ok).count();
                for (_, place) in frame.values().map_while(Result::ok) {
                    prop_assert!(place.is_none_or(|place| place.end <= frame.payload.len()));
                }
                prop_assert!(frame.payload_at + frame.payload.len() <= bytes.len());
            }
        }
    }
}
