//! The memory of a session: what it holds, and how it asks for more.
//!
//! A request that gets no room waits, or is refused before anything of it runs; its core decides which
//! ([`Backplane::reserve`]). The room for a long argument is asked for when its length is known. A request that is
//! refused while it still arrives is skipped, and the connection goes on.
//!
//! Not here: the limit ([`crate::budget`]).

use gridkv_engine::command::Spec;

use super::input::{InputBuffer, MOST_MOVED};
use super::{Backplane, CallAccounts, CommandOutcome, ReplyMemory, Session};
use crate::budget::{FREE_BYTES, LITTLE, MemoryNeed};
use crate::resp::{ArgumentSpan, Protocol};

/// The answer to a session that asks for memory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemoryVerdict {
    /// The bytes are reserved.
    Granted,
    /// Not now: the request waits.
    Later,
    /// The request must be refused with this error.
    Refused(Box<str>),
}

/// Bytes that the tables of a command take for each argument while it runs.
pub(super) const PER_ARGUMENT: usize = 64;
/// Capacity that the input keeps when it is empty.
const KEPT_INPUT: usize = 64 << 10;
/// Room behind a long argument: for the options of its command, and the rest of the last read.
const INPUT_SLACK: usize = 16 << 10;
/// An empty one.
const SHORTEST_ARGUMENT: usize = "$0\r\n\r\n".len();
/// The most by which input grows beyond what has arrived, unless its command needs it.
const MOST_GROWTH: usize = 4 << 20;
/// Spans that are kept between two commands.
const KEPT_SPANS: usize = 256;
/// The replies of `COMMAND`: for all commands, and for one that is named.
const ALL_DESCRIPTIONS: usize = 96 << 10;
const ONE_DESCRIPTION: usize = 3 << 10;
/// The replies with the names of all commands, a help text, and the name of a client. Each alone needs no grant, but a
/// transaction adds them up.
const SHORT_TEXT: usize = FREE_BYTES;
const CLIENT_NAME: usize = 1 << 10;

impl Session {
    /// Bytes that the session holds, or has reserved for a reply that is being made.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        let queued = self.transaction.held_bytes();
        let tables = self.input.spans.capacity() * size_of::<ArgumentSpan>() + self.claims.held_bytes();
        let sequenced = self.sequenced.as_ref().map_or(0, |run| run.held_bytes());
        self.input.buffer.room() + queued + tables + sequenced + self.replies.held_bytes() + self.held.held_bytes()
    }

    /// Frees buffers that hold nothing.
    pub fn trim(&mut self) {
        if self.input.buffer.is_empty() {
            (self.input.buffer, self.input.spans) = Default::default();
        }
        if !self.is_sequenced() {
            self.sequenced = None;
        }
        self.replies.trim();
        self.claims.trim();
        self.held.trim();
    }

    /// The slot of the oldest outstanding reply.
    pub fn first_open(&self) -> Option<u32> {
        self.replies.first_open()
    }

    /// The protocol of that reply, unless the client has turned replies off.
    pub fn first_heard(&self) -> Option<Protocol> {
        self.replies.first_heard()
    }

    /// Holds these bytes until the oldest outstanding reply has come.
    pub fn promise(&mut self, bytes: usize) {
        self.replies.promise(bytes);
    }

    /// The reply for this slot has come, and somebody else counts its bytes until it is sent.
    pub fn redeem(&mut self, slot: u32, bytes: usize) {
        if self.first_open() == Some(slot) {
            self.replies.redeem(bytes);
        }
    }

    /// Begins no further request until all outstanding ones are answered; see [`crate::returns`].
    pub fn drain(&mut self) {
        if self.is_waiting() {
            self.window.most = 0;
        }
    }

    /// Whether the client has earlier replies to read.
    #[inline]
    pub(super) fn is_ahead(&self, out: &[u8]) -> bool {
        !out.is_empty() || self.is_waiting()
    }

    /// Asks for the memory of a command. `None` if the command may run; otherwise it has to wait, or was refused.
    #[inline]
    pub(super) fn lacks(
        &mut self,
        need: MemoryNeed,
        back: &mut (impl ReplyMemory + CallAccounts),
        out: &mut Vec<u8>,
    ) -> Option<CommandOutcome> {
        if need.bytes <= FREE_BYTES {
            return None;
        }
        let verdict = back.reserve(need, self.is_ahead(out));
        self.follow(verdict, back, out)
    }

    /// As [`Session::lacks`], for a copy of a request.
    pub(super) fn lacks_for_copy(
        &mut self,
        need: MemoryNeed,
        back: &mut (impl ReplyMemory + CallAccounts),
        out: &mut Vec<u8>,
    ) -> Option<CommandOutcome> {
        let verdict = self.reserve_copy(need, back, out);
        self.follow(verdict, back, out)
    }

    pub(super) fn reserve_copy(&self, need: MemoryNeed, back: &mut impl ReplyMemory, out: &[u8]) -> MemoryVerdict {
        if need.bytes == 0 { MemoryVerdict::Granted } else { back.reserve_input(need, self.is_ahead(out)) }
    }

    /// As [`Session::lacks`], when the core has answered.
    #[inline]
    pub(super) fn follow(
        &mut self,
        verdict: MemoryVerdict,
        back: &mut impl CallAccounts,
        out: &mut Vec<u8>,
    ) -> Option<CommandOutcome> {
        match verdict {
            MemoryVerdict::Granted => None,
            MemoryVerdict::Later => Some(CommandOutcome::Later),
            MemoryVerdict::Refused(text) => {
                self.refuse(&text, back, out);
                Some(CommandOutcome::Done)
            }
        }
    }

    /// Asks for the tables of a command with many arguments.
    pub(super) fn lacks_tables(
        &mut self,
        arguments: usize,
        back: &mut (impl ReplyMemory + CallAccounts),
        out: &mut Vec<u8>,
    ) -> Option<CommandOutcome> {
        let need = MemoryNeed::of(arguments * PER_ARGUMENT);
        // The tables of a usual command are gone at once, and there is one command at a time on a core.
        if need.bytes <= KEPT_INPUT {
            return None;
        }
        match back.reserve(need, self.is_ahead(out)) {
            MemoryVerdict::Granted => None,
            MemoryVerdict::Later => Some(CommandOutcome::Later),
            MemoryVerdict::Refused(text) => {
                self.refuse_unread(&text, back, out);
                Some(CommandOutcome::Done)
            }
        }
    }

    /// Refuses a command whose name was not looked at.
    #[cold]
    fn refuse_unread(&mut self, text: &str, back: &mut impl CallAccounts, out: &mut Vec<u8>) {
        self.asked = None;
        self.refuse(text, back, out);
        self.after_skip(true);
    }

    /// Keeps input that cannot run yet.
    pub(super) fn keep(&mut self, bytes: &[u8], back: &mut impl Backplane, out: &mut Vec<u8>) {
        if self.input_bytes() + bytes.len() > back.limits().query_buffer {
            return self.cut_off("ERR Protocol error: the query buffer is full", back, out);
        }
        let had = self.input.buffer.room();
        if self.input.buffer.len() + bytes.len() > had && self.input.at > had / 4 {
            self.input.buffer.drain(..std::mem::take(&mut self.input.at));
        }
        let least = self.input.buffer.len() + bytes.len();
        if least > had && least > FREE_BYTES {
            // Room to grow into must not be what the next client lacks for bytes that have arrived.
            let spare = if back.is_short_of_memory() { had / 16 } else { (had / 2).min(MOST_GROWTH) };
            let mut grow_to = |size: usize| back.reserve_arrived(MemoryNeed::of(size - had)).map(|()| size);
            match grow_to(least + spare).or_else(|_| grow_to(least)) {
                Ok(size) => self.input.buffer.grow_to(size, self.input.spans.len() > KEPT_SPANS),
                Err(text) => return self.refuse_input(&text, bytes, back, out),
            }
        }
        self.input.buffer.extend_from_slice(bytes);
    }

    /// Notes input that has run, and drops it if none is left. [`Session::await_rest`] takes care of a rest.
    pub(super) fn consume(&mut self, consumed: usize) {
        self.input.at += consumed;
        if self.input.at == self.input.buffer.len() || self.closing {
            self.input.at = 0;
            self.input.buffer.clear();
            self.on_input_done();
            if self.input.buffer.room() > KEPT_INPUT {
                self.input.buffer = InputBuffer::default();
            }
        }
        self.forget_spans();
    }

    /// Drops the input that has run, and the memory that the rest does not need.
    fn compact_input(&mut self, back: &impl ReplyMemory, out: &[u8]) {
        self.input.buffer.drain(..std::mem::take(&mut self.input.at));
        let needed = (self.input.buffer.len().max(self.input.awaited) + INPUT_SLACK).max(KEPT_INPUT);
        if self.input.buffer.room() > KEPT_INPUT && self.is_ahead(out) && back.is_short_of_memory() {
            // A lane, a transaction or a reply may have taken over the grant for this buffer. The next command must
            // ask for its own, or one grant would admit a whole pipeline.
            self.input.buffer.shrink_to(self.input.buffer.len() + INPUT_SLACK);
        } else if self.input.buffer.room() > 2 * needed {
            self.input.buffer.shrink_to(needed);
        }
    }

    /// Frees the spans of a long command that has run.
    #[inline]
    pub(super) fn forget_spans(&mut self) {
        if self.input.spans.capacity() > KEPT_SPANS && self.input.buffer.is_empty() {
            self.input.spans = Vec::new();
        }
    }

    /// Fits the input to what has not run. That makes room for the rest of an unfinished command, before it arrives.
    #[inline]
    pub(super) fn await_rest(&mut self, back: &mut impl Backplane, out: &mut Vec<u8>) {
        if self.input.at > self.input.buffer.len() / 2 {
            self.compact_input(back, out);
        }
        if self.input.awaited > INPUT_SLACK && !self.closing {
            self.make_room_for_rest(back, out);
        }
    }

    #[cold]
    fn make_room_for_rest(&mut self, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let (had, before) = (self.input.buffer.room(), self.input.decoder.position());
        // If arguments are short, the next read is what must fit.
        let least = if self.input.awaited - before > INPUT_SLACK {
            self.input.awaited
        } else {
            self.input.awaited + INPUT_SLACK
        };
        if self.input.at + least <= had || self.input.awaited > back.limits().query_buffer {
            return;
        }
        self.input.buffer.drain(..std::mem::take(&mut self.input.at));
        if least <= had {
            return;
        }
        // A command with many arguments grows by a part of its size, or copying it would take quadratic time.
        let size = (least + 2 * INPUT_SLACK).max(before + before / 4);
        // In small steps it would pass for a small request, and take the room that is kept for those.
        let size = size.max(before + self.input.decoder.missing().saturating_mul(SHORTEST_ARGUMENT).min(LITTLE));
        // The spans of short arguments take more than their text. Those to come are taken to be like those so far.
        let known = self.input.spans.len();
        let spans = match known > KEPT_SPANS && least > self.input.awaited {
            // To move their table at each step would hold the core.
            true if known * size_of::<ArgumentSpan>() >= MOST_MOVED / 2 => known + self.input.decoder.missing(),
            true => size / (before / known).max(1),
            false => 0,
        };
        let bytes = size - had + spans.saturating_sub(self.input.spans.capacity()) * size_of::<ArgumentSpan>();
        let need = MemoryNeed { bytes, is_one_value: before <= back.limits().max_key + INPUT_SLACK };
        match back.reserve_input(need, self.is_ahead(out)) {
            MemoryVerdict::Granted => {
                self.input.buffer.grow_to(size, self.input.spans.len() > KEPT_SPANS);
                self.input.spans.reserve_exact(spans.saturating_sub(known));
            }
            MemoryVerdict::Later => self.stalled = true,
            MemoryVerdict::Refused(text) => self.refuse_input(&text, b"", back, out),
        }
    }

    /// Refuses the unfinished command, of which `arrived` is the latest part. If whole commands wait instead, they
    /// cannot be answered without being kept, and the connection ends.
    #[cold]
    fn refuse_input(&mut self, text: &str, arrived: &[u8], back: &mut impl Backplane, out: &mut Vec<u8>) {
        let is_unfinished = std::mem::take(&mut self.input.awaited) > 0;
        let (input, at) = (std::mem::take(&mut self.input.buffer), std::mem::take(&mut self.input.at));
        let Some((skipped, from)) = self.input.decoder.give_up().filter(|_| is_unfinished) else {
            // The client reads the error only after it has sent everything.
            (self.closing, self.input.unread) = (true, usize::MAX);
            return self.error(text, back, out);
        };
        (self.input.skipped, self.stalled, self.input.spans) = (Some(skipped), false, Vec::new());
        self.refuse_unread(text, back, out);
        // The decoder has seen `arrived` already if nothing was kept before.
        let (kept, arrived) = match input[at..].split_at_checked(from) {
            Some((_, kept)) => (kept, arrived),
            None => (&[][..], &arrived[from - (input.len() - at)..]),
        };
        self.feed(kept, back, out);
        self.feed(arrived, back, out);
    }

    /// Drops bytes of a refused command. Returns those behind it.
    #[cold]
    pub(super) fn skip<'a>(&mut self, bytes: &'a [u8], back: &mut impl CallAccounts, out: &mut Vec<u8>) -> &'a [u8] {
        let Some(skipped) = &mut self.input.skipped else { return bytes };
        let rest = match skipped.skip(bytes) {
            Ok(None) => return b"",
            Ok(Some(rest)) => rest,
            Err(error) => {
                self.cut_off(&error.to_string(), back, out);
                b""
            }
        };
        self.input.skipped = None;
        rest
    }
}

/// The memory for the reply to a command that the session runs itself. Most replies are no longer than their requests,
/// whose memory they take over.
pub(super) fn of_own(spec: &Spec, args: &[&[u8]]) -> MemoryNeed {
    MemoryNeed::of(match spec.name {
        "command|info" | "command|docs" if args.len() > 2 => args.len().min(1 << 10) * ONE_DESCRIPTION,
        "command" | "command|info" | "command|docs" => ALL_DESCRIPTIONS,
        "command|list" => SHORT_TEXT,
        "client|getname" => CLIENT_NAME,
        name if name.ends_with("|help") => SHORT_TEXT,
        _ => 0,
    })
}

/// The memory to ask for when a session that holds `held` bytes of queued commands or watched keys copies `args` to
/// them. A long argument takes over the memory of the input, and short ones are asked for in steps.
pub(super) fn of_copy(held: usize, args: &[&[u8]]) -> MemoryNeed {
    let bytes: usize = args.iter().map(|arg| arg.len().min(INPUT_SLACK) + PER_ARGUMENT).sum();
    let is_step = (held + bytes) / FREE_BYTES > held / FREE_BYTES;
    MemoryNeed::of(if is_step { bytes.max(FREE_BYTES) } else { 0 })
}
