//! One pass over a connection's input: the steps that each command takes, in their order.
//!
//! ```text
//!   await_turn ─▶ run_transaction ─▶ read_short ─▶ decoder ─▶ choose_span ─▶ add_short ─▶ end_short ─▶ run_parsed
//!   (limits)      (EXEC in parts)    (GET, SET)               (runs)         (GET, SET)   (GET, SET)   (all others)
//! ```
//!
//! A step lets the next one go on, or ends the round: then the pass begins a further round, or stops. A *span* is the
//! part of the input whose commands may begin without a further look at the pipeline's order.
//!
//! Not here: what a GET or a SET does (`short`), the way of other commands (`admission`), and how spans are chosen
//! (`order`, `runs`).

use std::ops::ControlFlow::{self, Break, Continue};
use std::ops::Range;

use gridkv_engine::buffer::{LONG, LONG_TABLE};
use gridkv_engine::command;

use super::order::SessionOrder;
use super::runs::RUN_BYTES;
use super::short::{AHEAD, Ahead};
use super::{Backplane, CallAccounts, CommandOutcome, CoreFacts, KeyedRequests, SequencedRuns, Session, SessionNote};
use crate::request::ClientAccess;
use crate::resp::{ArgumentSpan, DecodeLimits, Decoder, ParsedInput, ProtocolError};

/// The state of one pass. All steps are inlined and none lends it out, so that it can stay in registers.
struct InputPass<'a> {
    input: &'a [u8],
    /// The offset of the first command that has neither begun nor been read ahead.
    at: usize,
    /// The arguments of the command that the decoder has parsed last.
    arguments: &'a mut Vec<ArgumentSpan>,
    /// The GETs and SETs before `at` that have not run yet.
    ahead: &'a mut Vec<Ahead>,
    span: Range<usize>,
    /// The client's `CLIENT ORDERED` and `CLIENT CONSISTENCY` for which the span was chosen.
    chosen_for: (Option<bool>, u32),
    /// Whether the node needs no look at each command. It does while it follows a primary, is paused or is monitored.
    is_open: bool,
    /// Whether GETs and SETs may be read ahead.
    reads_ahead: bool,
}

/// What follows a round that a step has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RoundEnd {
    NextRound,
    Stop,
}

type DecoderResult = Result<ParsedInput, ProtocolError>;

impl Session {
    /// Runs commands until the input ends or a limit is reached. Returns the number of bytes consumed.
    pub(super) fn advance(&mut self, input: &[u8], back: &mut impl Backplane, out: &mut Vec<u8>) -> usize {
        if back.rules().version() != self.layout_version && !self.follow_layout(back) {
            (self.stalled, self.input.awaited) = (true, 0);
            return 0;
        }
        let mut arguments = std::mem::take(&mut self.input.spans);
        let mut ahead = std::mem::take(&mut self.input.ahead);
        (self.stalled, self.is_paused, self.input.awaited) = (false, false, 0);
        let is_open = (back.access() == ClientAccess::Full && back.paused().is_none() || self.client.is_primary)
            & !(back.is_monitored() | back.logs_all());
        let mut pass = InputPass {
            input,
            at: 0,
            arguments: &mut arguments,
            ahead: &mut ahead,
            span: 0..0,
            chosen_for: (None, 0),
            is_open,
            reads_ahead: false,
        };
        self.follow_order(&mut pass, back);
        while !self.closing && self.round(&mut pass, back, out) != Break(RoundEnd::Stop) {}
        let consumed = pass.at;
        ahead.clear();
        self.input.inner_keys.clear();
        (self.input.spans, self.input.ahead) = (arguments, ahead);
        self.input.handled += consumed as u64;
        self.input.prepares_since.take_if(|_| consumed > 0);
        consumed
    }

    #[inline(always)]
    fn round(
        &mut self,
        pass: &mut InputPass<'_>,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        if pass.ahead.is_empty() {
            self.await_turn(pass, back, out)?;
            self.run_transaction(back, out)?;
        }
        if pass.reads_ahead && self.plain {
            self.read_short(pass, back, out)?;
        } else if pass.is_open && self.plain && self.order.way == SessionOrder::OneByOne {
            self.run_one_short(pass, back, out)?;
        }
        let limits = if self.login.is_authenticated { back.limits().wire } else { DecodeLimits::STRANGER };
        let parsed = self.input.decoder.parse(&pass.input[pass.at..], &limits, pass.arguments);
        self.choose_span(pass, &parsed, back, out)?;
        self.add_short(pass, &parsed, back, out)?;
        self.end_short(pass, &parsed, back, out)?;
        self.run_parsed(pass, parsed, back, out)
    }

    /// Takes over the order that the client or the node has chosen.
    #[inline(always)]
    fn follow_order(&mut self, pass: &mut InputPass<'_>, back: &(impl CoreFacts + SequencedRuns)) {
        pass.span = self.choose_order(pass.at, back);
        pass.chosen_for = (self.client.is_ordered, self.client.level);
        pass.reads_ahead = pass.is_open & (self.order.way != SessionOrder::OneByOne);
    }

    #[inline(always)]
    fn stall(&mut self) -> ControlFlow<RoundEnd> {
        self.stalled = true;
        Break(RoundEnd::Stop)
    }

    /// Stops at a limit, behind a command that the next one must follow, and at the end of the input.
    #[inline(always)]
    fn await_turn(
        &mut self,
        pass: &mut InputPass<'_>,
        back: &mut (impl CoreFacts + SequencedRuns),
        out: &[u8],
    ) -> ControlFlow<RoundEnd> {
        if (self.client.is_ordered, self.client.level) != pass.chosen_for {
            self.follow_order(pass, back);
        }
        let has_more = pass.at < pass.input.len() || !self.transaction.running.is_empty();
        if !self.may_go_on(pass.input.len() - pass.at, back, out)
            || pass.at >= pass.span.end && has_more && self.awaits_last(back, out)
        {
            return self.stall();
        }
        if has_more { Continue(()) } else { Break(RoundEnd::Stop) }
    }

    /// Runs the next command of a transaction that runs in parts.
    #[inline(always)]
    fn run_transaction(&mut self, back: &mut impl Backplane, out: &mut Vec<u8>) -> ControlFlow<RoundEnd> {
        if self.transaction.running.is_empty() {
            return Continue(());
        }
        let mark = back.event_mark();
        if self.run_queued(back, out) == CommandOutcome::Later {
            return self.stall();
        }
        self.after_queued(mark, back, out);
        Break(RoundEnd::NextRound)
    }

    /// Reads GETs and SETs ahead while they come in their usual form. Runs them when there is no room for more, or
    /// their span ends.
    #[inline(always)]
    fn read_short(
        &mut self,
        pass: &mut InputPass<'_>,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        let (input, start, is_in_span) = (pass.input, pass.at, pass.at < pass.span.end);
        // Outside a span, one command is enough to see whether it is alone.
        let (end, most) =
            if is_in_span { (pass.span.end.min(input.len()), AHEAD) } else { (input.len(), pass.ahead.len() + 1) };
        if Decoder::may_be_short(&input[start..]) {
            pass.at = self.read_ahead(pass.ahead, (&input[..end], start), most, back);
        }
        if !is_in_span && pass.at > start {
            if pass.at < input.len() {
                pass.ahead.clear();
                self.input.inner_keys.clear();
                pass.at = start;
                return self.enter_span(pass, back, out);
            }
            pass.span = self.go_alone(start..pass.at);
        }
        if pass.ahead.len() == AHEAD || pass.at == pass.span.end && !pass.ahead.is_empty() {
            self.run_short(pass, back, out)?;
            return Break(if pass.at == input.len() { RoundEnd::Stop } else { RoundEnd::NextRound });
        }
        Continue(())
    }

    /// Runs a GET or a SET of a pipeline whose commands go one by one.
    #[inline(always)]
    fn run_one_short(
        &mut self,
        pass: &mut InputPass<'_>,
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        let Some(next) = self.run_short_in_order(pass.ahead, (pass.input, pass.at), back, out) else {
            return Continue(());
        };
        pass.at = next;
        Break(if self.stalled { RoundEnd::Stop } else { RoundEnd::NextRound })
    }

    /// Runs the commands that were read ahead. If one cannot run now, the pass stops before it.
    #[inline(always)]
    fn run_short(
        &mut self,
        pass: &mut InputPass<'_>,
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        let Some(start) = self.run_ahead(pass.ahead, pass.input, back, out) else { return Continue(()) };
        pass.at = start;
        Break(RoundEnd::Stop)
    }

    /// Finds the span of a command that is in none. The last command of the input and a long one go alone.
    #[inline(always)]
    fn choose_span(
        &mut self,
        pass: &mut InputPass<'_>,
        parsed: &DecoderResult,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        if pass.at >= pass.span.end
            && let Ok(ParsedInput::Command { consumed } | ParsedInput::Line { consumed }) = *parsed
        {
            if pass.at + consumed < pass.input.len() && consumed <= RUN_BYTES {
                return self.enter_span(pass, back, out);
            }
            pass.span = self.go_alone(pass.at..pass.at + consumed);
        }
        Continue(())
    }

    /// Begins a span of several commands, which may send them away as a run.
    #[inline(always)]
    fn enter_span(
        &mut self,
        pass: &mut InputPass<'_>,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        let Some(span) = self.next_span((pass.input, pass.at), (pass.arguments, pass.reads_ahead), back, out) else {
            return self.stall();
        };
        (pass.at, pass.span) = (span.start, span);
        Break(RoundEnd::NextRound)
    }

    /// Adds a GET or a SET that needed the full decoder to those that are read ahead.
    #[inline(always)]
    fn add_short(
        &mut self,
        pass: &mut InputPass<'_>,
        parsed: &DecoderResult,
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        let (input, at) = (pass.input, pass.at);
        if let Ok(ParsedInput::Command { consumed }) = *parsed
            && pass.reads_ahead
            && let Some(hot) = self.hot(pass.arguments, &input[at..])
            && (consumed < LONG || !self.must_prepare(hot, &input[at..], back))
        {
            pass.ahead.push(Ahead::new(input, at, hot, self.client.database, &mut self.input.inner_keys, back));
            (pass.at, self.runs.goes_alone) = (at + consumed, false);
            if pass.at >= pass.span.end {
                self.run_short(pass, back, out)?;
            }
            return Break(RoundEnd::NextRound);
        }
        Continue(())
    }

    /// Runs the commands that were read ahead before any other, which then has to find room behind their replies.
    #[inline(always)]
    fn end_short(
        &mut self,
        pass: &mut InputPass<'_>,
        parsed: &DecoderResult,
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        if pass.ahead.is_empty() {
            return Continue(());
        }
        self.run_short(pass, back, out)?;
        if !self.may_go_on(pass.input.len() - pass.at, back, out)
            && !matches!(parsed, Ok(ParsedInput::Incomplete { .. }))
        {
            self.input.decoder.reset();
            return self.stall();
        }
        Continue(())
    }

    /// Acts on what the decoder has found. If a command opens a run, its successors join that.
    #[inline(always)]
    fn run_parsed(
        &mut self,
        pass: &mut InputPass<'_>,
        parsed: DecoderResult,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        let (input, start) = (pass.input, pass.at);
        self.order.bytes_in_span = start.wrapping_sub(pass.span.start);
        match parsed {
            Ok(ParsedInput::Command { consumed }) => self.run_command(pass, consumed, back, out)?,
            Ok(ParsedInput::Line { consumed }) => self.run_line(pass, consumed, back, out)?,
            Ok(ParsedInput::Nothing { consumed }) => pass.at += consumed,
            Ok(ParsedInput::Incomplete { need }) => {
                self.input.awaited = need;
                return Break(RoundEnd::Stop);
            }
            Err(error) => {
                self.on_protocol_error(&error, input.len() - start, back, out);
                return Break(RoundEnd::Stop);
            }
        }
        self.runs.goes_alone = false;
        if self.is_drafting() {
            let first = (&input[start..], pass.at - start);
            pass.at = start + self.fill_run(first, (pass.arguments, pass.reads_ahead), back, out);
        }
        Continue(())
    }

    /// Runs a command of so many bytes. If it opens a batch, its successors join that.
    #[inline(always)]
    fn run_command(
        &mut self,
        pass: &mut InputPass<'_>,
        len: usize,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        let (input, at) = (pass.input, pass.at);
        self.look_ahead(input, at..at + len, back);
        let outcome = match len < LONG && pass.arguments.len() < LONG_TABLE {
            true => self.dispatch(pass.arguments, &input[at..], back, out),
            false => self.dispatch_long(pass.arguments, (at, &input[at..at + len]), back, out),
        };
        if outcome == CommandOutcome::Later {
            return self.stall();
        }
        pass.at += len;
        if self.barrier.slot.is_some() && pass.is_open && pass.at < input.len() {
            pass.at += self.fill_batch(&input[pass.at..], pass.arguments, back, out);
        }
        Continue(())
    }

    /// Runs an inline command of so many bytes.
    #[inline(always)]
    fn run_line(
        &mut self,
        pass: &mut InputPass<'_>,
        len: usize,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> ControlFlow<RoundEnd> {
        let line = self.input.decoder.line().to_vec();
        let outcome = self.dispatch(pass.arguments, &line, back, out);
        // A person may mistype. A connection whose first word is no command speaks another protocol.
        if command::lookup(pass.arguments[0].of(&line)).is_none() && self.client.commands == 0 {
            back.note(SessionNote::CutOff("its first line is no command"));
            self.closing = true;
        }
        if outcome == CommandOutcome::Later {
            return self.stall();
        }
        pass.at += len;
        Continue(())
    }

    /// Ends the connection. `received` is the number of bytes from the start of the bad command on.
    #[cold]
    fn on_protocol_error(
        &mut self,
        error: &ProtocolError,
        received: usize,
        back: &mut impl CallAccounts,
        out: &mut Vec<u8>,
    ) {
        self.cut_off(&error.to_string(), back, out);
        if let ProtocolError::LongBulk { len, .. } = *error {
            self.input.unread = (len as usize + 2).saturating_sub(received - self.input.decoder.position());
        }
    }
}
