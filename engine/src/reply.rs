//! The reply of a command, independent of the wire format.
//!
//! A command pushes the parts of exactly one reply, in order. A composite announces its length first; its parts
//! follow. The encoder for the wire (RESP2, RESP3) is implemented elsewhere. Tests record the parts. When a
//! command ran on several cores, the merge drops the parts and reads [`crate::command::CommandContext::aux`].
//!
//! Implementations must not fail: the connection handles what cannot be sent, later.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use crate::collection::KeptView;
use crate::work::STEP_BYTES;

/// The error for a command that may not [spend](Reply::spend) more.
pub const TOO_MANY_STEPS: &str = "ERR this command, with those before it in its transaction or packet, would work on \
     more than 8 million elements while other clients wait; it has changed nothing: send it without MULTI and alone, \
     or ask for less";

/// The error of an `LCS` whose table would be too large.
pub const LCS_TOO_LONG: &str = "ERR String too long for LCS: the lengths' product is limited to 16777216";

/// Writes the next part of a reply, a hundred elements or so. Returns whether there is more.
pub(crate) type ReplyParts = Box<dyn FnMut(&mut dyn Reply) -> bool + Send>;

/// The rest of a reply. It owns frozen views, so any thread may write it, at any time.
pub struct LongReply {
    /// Never locked: it only lets a batch of replies be `Sync`.
    parts: Mutex<ReplyParts>,
    held_bytes: usize,
    is_computed: bool,
    is_encoded: bool,
    /// Those of its views that their store counts.
    pub(crate) views: Vec<Arc<KeptView>>,
}

impl LongReply {
    pub(crate) fn new(parts: ReplyParts, held_bytes: usize, is_computed: bool) -> LongReply {
        LongReply { parts: Mutex::new(parts), held_bytes, is_computed, is_encoded: false, views: Vec::new() }
    }

    /// This range of bytes, which are in the receiver's protocol already, and then the `end`.
    pub fn encoded(bytes: Vec<u8>, mut left: Range<usize>, end: &'static [u8]) -> LongReply {
        let held_bytes = bytes.len();
        let parts = move |out: &mut dyn Reply| {
            let piece = &bytes[left.start..left.end.min(left.start + STEP_BYTES)];
            left.start += piece.len();
            out.encoded(piece);
            if left.is_empty() {
                out.encoded(end);
            }
            !left.is_empty()
        };
        LongReply { is_encoded: true, ..LongReply::new(Box::new(parts), held_bytes, false) }
    }

    /// The same for all of the bytes.
    pub fn whole(bytes: Vec<u8>) -> LongReply {
        let all = 0..bytes.len();
        LongReply::encoded(bytes, all, b"")
    }

    /// Whether it is [encoded](LongReply::encoded), and so holds its memory alone from the start.
    pub fn is_encoded(&self) -> bool {
        self.is_encoded
    }

    /// Works for some microseconds. Returns whether there is more.
    pub fn write_next(&mut self, out: &mut dyn Reply) -> bool {
        self.parts.get_mut().unwrap_or_else(PoisonError::into_inner)(out)
    }

    /// About the most memory that it may come to hold alone.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Whether it keeps memory alive that a full store needs for data.
    pub fn is_burden(&self) -> bool {
        self.views.iter().any(|view| view.is_burden())
    }

    /// Whether it builds a result first, and so takes that memory in any case.
    pub fn is_computed(&self) -> bool {
        self.is_computed
    }
}

impl std::fmt::Debug for LongReply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LongReply").field("held_bytes", &self.held_bytes).finish_non_exhaustive()
    }
}

type PartsWriter<'a> = dyn FnMut(&mut dyn Reply) + 'a;

/// Turns parts of a reply into the bytes of a protocol, for a receiver that needs the whole reply at once.
#[derive(Clone, Copy, Debug)]
pub struct ReplyEncoder {
    /// As [`Reply::is_resp3`] of that receiver.
    pub is_resp3: bool,
    /// Appends what the last argument writes. The first one is `is_resp3`.
    pub append: fn(bool, &mut Vec<u8>, &mut PartsWriter<'_>),
}

/// Whether a receiver wants more of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyPressure {
    /// It does.
    None,
    /// Rather later, as a [`LongReply`].
    Enough,
    /// It drops all, and answers with an error.
    Refused,
}

/// Receiver of one reply.
pub trait Reply {
    /// A status, such as `OK`.
    fn simple(&mut self, text: &str);
    /// An error: one line of text, with its prefix (`ERR …`, `OOM …`).
    fn error(&mut self, text: &str);
    /// A number.
    fn integer(&mut self, value: i64);
    /// A byte string.
    fn bulk(&mut self, value: &[u8]);
    /// Null in place of a byte string.
    fn null(&mut self);
    /// Null in place of an array (an EXEC that was aborted).
    fn null_array(&mut self);
    /// `len` parts follow.
    fn array(&mut self, len: usize);
    /// `len` pairs follow: key, value, key, value.
    fn map(&mut self, len: usize);
    /// `len` distinct parts follow.
    fn set(&mut self, len: usize);
    /// A floating-point number; in RESP2 a byte string.
    fn double(&mut self, value: f64);
    /// A boolean; in RESP2 1 or 0.
    fn boolean(&mut self, value: bool);
    /// Text meant for people; in RESP2 a byte string.
    fn verbatim(&mut self, text: &str);

    /// Whether the client speaks RESP3, where some replies have another shape.
    fn is_resp3(&self) -> bool {
        false
    }

    /// A floating-point number with these digits; in RESP2 a byte string.
    fn decimal(&mut self, digits: &str) {
        match digits.parse() {
            Ok(value) if self.is_resp3() => self.double(value),
            _ => self.bulk(digits.as_bytes()),
        }
    }

    fn pressure(&self) -> ReplyPressure {
        ReplyPressure::None
    }

    /// Counts steps of work that holds the core, each of a hundred elements or so. Returns whether more is allowed.
    fn spend(&mut self, _steps: usize) -> bool {
        true
    }

    /// Takes the rest of the reply to write it later, or gives it back.
    fn take_rest(&mut self, rest: LongReply) -> Option<LongReply> {
        Some(rest)
    }

    /// Takes parts that a [`ReplyEncoder`] of its protocol has written. Returns false if it takes no bytes at all.
    fn encoded(&mut self, _bytes: &[u8]) -> bool {
        false
    }

    /// Takes the part of a byte string of `len` bytes that begins `at` an offset. The parts come in order, and none is
    /// empty. Returns false if it takes only whole strings.
    fn bulk_part(&mut self, _len: usize, _at: usize, _part: &[u8]) -> bool {
        false
    }

    /// The vector to which it appends RESP, so that a long reply can go on in touched pages. It does not count what
    /// is written there.
    fn buffer(&mut self) -> Option<&mut Vec<u8>> {
        None
    }

    /// The status `OK`.
    fn ok(&mut self) {
        self.simple("OK");
    }
}

/// A reply that nobody reads.
#[derive(Clone, Copy, Debug, Default)]
pub struct Discard;

impl Reply for Discard {
    fn simple(&mut self, _: &str) {}
    fn error(&mut self, _: &str) {}
    fn integer(&mut self, _: i64) {}
    fn bulk(&mut self, _: &[u8]) {}
    fn null(&mut self) {}
    fn null_array(&mut self) {}
    fn array(&mut self, _: usize) {}
    fn map(&mut self, _: usize) {}
    fn set(&mut self, _: usize) {}
    fn double(&mut self, _: f64) {}
    fn boolean(&mut self, _: bool) {}
    fn verbatim(&mut self, _: &str) {}
    fn bulk_part(&mut self, _: usize, _: usize, _: &[u8]) -> bool {
        true
    }
}
