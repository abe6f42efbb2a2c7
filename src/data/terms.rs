//! The terms for a reply about a collection, whose size nobody knows before it is written.
//!
//! Its memory is granted while it grows. A read that gets none is refused. A write has happened by then, and shows only
//! data that was stored, so it goes on. Where the client's connection can take it, the rest of a long reply is not
//! written at all, but left as a [`LongReply`].
//!
//! Otherwise the work holds the core. The replies to a client's transaction or run, or a single one, get [`MOST_STEPS`]
//! of it.
//!
//! Not here: replies about strings ([`crate::data::room`]), and sending the rest (`clients/connections/long.rs`).

use std::sync::Arc;

use gridkv_engine::reply::{LongReply, Reply, ReplyPressure, TOO_MANY_STEPS};
use gridkv_net::budget::{ClientBudget, MemoryNeed, Reservation, Urgency};

/// So many bytes are written in one piece, and without a grant: a core writes one reply at a time.
pub(crate) const PIECE: usize = 64 << 10;
/// Bytes of a part besides its value, about.
const FRAMING: usize = 12;
/// Steps of 128 elements: a second or two.
const MOST_STEPS: usize = 1 << 16;
/// So many bytes of a reply that is refused count as a step.
const WASTED_PER_STEP: usize = 16 << 10;

/// By default a reply is written whole, however long.
#[derive(Default)]
pub(crate) struct ReplyTerms<'a> {
    pub(crate) budget: Option<&'a Arc<ClientBudget>>,
    takes_rest: bool,
    /// Without `takes_rest`: the steps that computed replies may still take. One that needs more becomes the `rest`.
    pub(crate) computing_steps: Option<usize>,
    /// Whether a client gets the reply while it is written.
    is_streamed: bool,
    /// The length of the longest string that has come in parts. The writer of the reply holds all of it.
    pub(crate) string_in_parts: usize,
    /// For a transaction: the bytes that were granted for its reply before it began.
    pub(crate) promised: usize,
    /// For a read that was returned and comes again: the bytes that its connection holds for this reply.
    pub(crate) reserved: usize,
    /// Of all replies under these terms.
    written: usize,
    pub(crate) steps: usize,
    granted: Reservation,
    pub(crate) rest: Option<LongReply>,
}

impl<'a> ReplyTerms<'a> {
    #[inline]
    pub(crate) fn new(budget: Option<&'a Arc<ClientBudget>>, takes_rest: bool) -> ReplyTerms<'a> {
        ReplyTerms { budget, takes_rest, ..ReplyTerms::default() }
    }

    /// The terms for a piece of a reply that its client gets before the next one is written.
    pub(crate) fn for_stream(budget: &'a Arc<ClientBudget>) -> ReplyTerms<'a> {
        ReplyTerms { is_streamed: true, ..ReplyTerms::new(Some(budget), false) }
    }

    /// The same with `bytes` that are [promised](ReplyTerms::promised).
    #[inline]
    pub(crate) fn with_promise(mut self, bytes: usize) -> ReplyTerms<'a> {
        self.promised = bytes;
        self
    }

    /// The terms for the commands of a transaction, whose replies are written whole.
    pub(crate) fn for_transaction(&self) -> ReplyTerms<'a> {
        ReplyTerms::new(self.budget, false).with_promise(self.promised)
    }

    /// Lets `write` reply under these terms.
    ///
    /// # Errors
    /// The text for the client, if the reply `may_fail` and is cut short.
    #[inline]
    pub(crate) fn write<T>(
        &mut self,
        out: &mut dyn Reply,
        may_fail: bool,
        write: impl FnOnce(&mut dyn Reply) -> T,
    ) -> Result<T, String> {
        let before = self.written;
        let mut reply = ReplyOnTerms { out, terms: self, start: before, may_fail, refusal: None };
        let result = write(&mut reply);
        let Some(refusal) = reply.refusal else { return Ok(result) };
        self.steps += (self.written - before) / WASTED_PER_STEP;
        (self.written, self.rest) = (before, None);
        if let Some(budget) = self.budget.filter(|_| self.granted.bytes() > before) {
            budget.count(&mut self.granted, before);
        }
        Err(refusal)
    }

    fn is_spent(&self) -> bool {
        self.budget.is_some() && self.steps > MOST_STEPS
    }
}

struct ReplyOnTerms<'a, 'b> {
    out: &'a mut dyn Reply,
    terms: &'a mut ReplyTerms<'b>,
    /// What earlier replies have written.
    start: usize,
    may_fail: bool,
    refusal: Option<String>,
}

impl ReplyOnTerms<'_, '_> {
    #[inline(always)]
    fn part(&mut self, bytes: usize, write: impl FnOnce(&mut dyn Reply)) {
        self.terms.written += bytes + FRAMING;
        if self.terms.written <= PIECE + self.terms.granted.bytes() || self.make_room(bytes) {
            write(self.out);
        }
    }

    #[cold]
    fn make_room(&mut self, bytes: usize) -> bool {
        // A short reply may cross the end of its grant, too.
        if self.terms.written - self.start > PIECE {
            self.spend(0);
        }
        let ReplyTerms { budget: Some(budget), written, granted, reserved, .. } = self.terms else { return true };
        let missing = *written - granted.bytes();
        let need = if bytes > *written / 2 { MemoryNeed::of_value(missing) } else { MemoryNeed::of(missing) };
        if !self.may_fail {
            budget.count(granted, *written);
        } else if self.refusal.is_none() && *written > *reserved && !budget.grant(granted, need, Urgency::Next) {
            self.refusal = Some(budget.refusal(granted, need));
        }
        self.refusal.is_none()
    }
}

impl Reply for ReplyOnTerms<'_, '_> {
    fn simple(&mut self, text: &str) {
        self.part(text.len(), |out| out.simple(text));
    }
    fn error(&mut self, text: &str) {
        self.part(text.len(), |out| out.error(text));
    }
    fn integer(&mut self, value: i64) {
        self.part(0, |out| out.integer(value));
    }
    fn bulk(&mut self, value: &[u8]) {
        self.part(value.len(), |out| out.bulk(value));
    }
    fn null(&mut self) {
        self.part(0, |out| out.null());
    }
    fn null_array(&mut self) {
        self.part(0, |out| out.null_array());
    }
    fn array(&mut self, len: usize) {
        self.part(0, |out| out.array(len));
    }
    fn map(&mut self, len: usize) {
        self.part(0, |out| out.map(len));
    }
    fn set(&mut self, len: usize) {
        self.part(0, |out| out.set(len));
    }
    fn double(&mut self, value: f64) {
        self.part(FRAMING, |out| out.double(value));
    }
    fn decimal(&mut self, digits: &str) {
        self.part(digits.len(), |out| out.decimal(digits));
    }
    fn boolean(&mut self, value: bool) {
        self.part(0, |out| out.boolean(value));
    }
    fn verbatim(&mut self, text: &str) {
        self.part(text.len(), |out| out.verbatim(text));
    }
    fn encoded(&mut self, bytes: &[u8]) -> bool {
        let mut takes = true;
        self.part(bytes.len(), |out| takes = out.encoded(bytes));
        takes
    }
    fn bulk_part(&mut self, len: usize, at: usize, part: &[u8]) -> bool {
        // A reply that must be whole asks for the room of a string at once, as for one value.
        if at == 0 && !self.terms.takes_rest && !self.terms.is_streamed {
            return false;
        }
        self.terms.string_in_parts = self.terms.string_in_parts.max(len);
        let mut takes = true;
        self.part(part.len(), |out| takes = out.bulk_part(len, at, part));
        takes
    }
    fn buffer(&mut self) -> Option<&mut Vec<u8>> {
        self.out.buffer()
    }
    fn is_resp3(&self) -> bool {
        self.out.is_resp3()
    }
    fn pressure(&self) -> ReplyPressure {
        match self.refusal {
            Some(_) => ReplyPressure::Refused,
            None if self.terms.written > PIECE => ReplyPressure::Enough,
            None => ReplyPressure::None,
        }
    }
    fn spend(&mut self, steps: usize) -> bool {
        self.terms.steps += steps;
        if self.may_fail && self.terms.is_spent() {
            self.refusal.get_or_insert_with(|| TOO_MANY_STEPS.to_owned());
        }
        !self.terms.is_spent()
    }
    fn take_rest(&mut self, mut rest: LongReply) -> Option<LongReply> {
        if !self.terms.takes_rest {
            let Some(steps) = self.terms.computing_steps.filter(|_| rest.is_computed()) else { return Some(rest) };
            for left in (0..steps).rev() {
                self.terms.computing_steps = Some(left);
                if self.refusal.is_some() || !rest.write_next(self) {
                    return None;
                }
            }
        }
        self.terms.rest.replace(rest)
    }
}
