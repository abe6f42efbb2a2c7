//! Runs: on a node that is alone, the plain commands that arrive together take effect as one step.
//!
//! A command is *plain* if it never blocks, and has its keys on one core or is like `MSET`. A transaction of such
//! commands is plain, too. A run takes one place in the node's [sequence](crate::sequence), and each core that owns one
//! of its keys gets a part. It begins when all earlier replies are in, and nothing overtakes it.
//!
//! ```text
//!   input    SET a 1 │ GET b │ MULTI  INCR a  INCR b  EXEC │ BLPOP q 0
//!            └───────────────────── run ───────────────────┘
//!   core 0   SET a 1                  INCR a
//!   core 1             GET b                  INCR b
//! ```
//!
//! The bytes of a run stay in the input until it has ended. The cores may refuse it from some command on. Then the
//! session writes the replies before that command, and reads the rest of the input again, as if it had just come. So a
//! repeated command is admitted, named and planned by the present rules.
//!
//! In a cluster with a sequencer, those are the cores of that node. There each run costs a round trip, so it also takes
//! commands over several cores, and messages. Those are published when the run has ended.
//!
//! In an unordered pipeline, only commands and transactions over several cores form runs.
//!
//! | file | decides |
//! |---|---|
//! | this one | how the replies are gathered, and what follows a refusal |
//! | `lookahead` | whether a pipeline needs a run, or can stay on this core |
//! | `drafting` | which commands join a run, and what its cores are told |

mod drafting;
pub mod limits;
mod lookahead;

use std::collections::VecDeque;
use std::ops::Range;

use gridkv_engine::command::CommandId;
use gridkv_engine::reply::{LongReply, Reply};

use super::held::HeldCommand;
use super::{Backplane, CallAccounts, Listeners, LogWait, Multi, ReplyMode, Session, SessionNote, is_outage};
use crate::budget::FREE_BYTES;
use crate::frame::{Frame, FrameHead, ReplyStatus};
use crate::request::{CallEnd, Gathering, PartIndex, PartedCall, RemoteAnswer};
use crate::resp::{Protocol, Writer};
use crate::sequence::{RunCosts, RunRefusal, RunTerms};

pub(super) use drafting::{are_bounded, has_runs, stays_in_run};
pub(super) use lookahead::InputSpan;

/// A run takes no further command if it has so many bytes. Then a packet of half that size is whole, even behind
/// another one.
pub(super) const RUN_BYTES: usize = 32 << 10;
/// After so many refusals in a row, a run waits for locks, and transactions give way to it.
const INSISTS_AFTER: u8 = 2;
/// Code that uses keys in place, moves of keys and scripts can still refuse it. After so many, its first command goes
/// alone.
const GIVES_UP_AFTER: u8 = 64;
/// A run may always have so many requests, however long the replies before it were.
const LEAST_REQUESTS: usize = 64;
/// A session keeps the buffers of a run that are no larger.
const KEPT_BYTES: usize = 64 << 10;

/// What has come for one request of a run.
#[derive(Debug)]
enum RunReply {
    Missing,
    Null,
    Done,
    /// These two are in [`PipelineRun::bytes`].
    Value(Range<usize>),
    Encoded(Range<usize>),
    /// An index into [`PipelineRun::parted`].
    Parts(usize),
    /// The reply is in [`PipelineRun::long`].
    Long,
    /// No request: the next of [`PipelineRun::messages`].
    Message,
}

/// A place between two commands of a run.
#[derive(Clone, Copy, Debug, Default)]
struct RunMark {
    /// The numbers of replies and of commands before it.
    replies: u32,
    commands: u32,
    /// The bytes before it, in the input and in [`PipelineRun::said`].
    input: u32,
    said: u32,
}

#[derive(Debug, Default)]
pub(super) struct PipelineRun {
    /// Whether further commands may join it.
    is_open: bool,
    head: FrameHead,
    terms: RunTerms,
    /// Those of all its commands so far.
    costs: RunCosts,
    /// The beginning of each command that has a request, and the end of the run so far.
    starts: Vec<RunMark>,
    end: RunMark,
    /// What the session itself has written.
    said: Vec<u8>,
    /// Each with its place in `said`.
    replies: Vec<(u32, RunReply)>,
    bytes: Vec<u8>,
    parted: Vec<(Gathering, PartedCall)>,
    /// The request, the beginning and the rest of each long reply.
    long: Vec<(u32, (Vec<u8>, LongReply))>,
    messages: VecDeque<HeldCommand>,
    /// Bytes that parts, long replies and transactions hold.
    held_apart: usize,
    /// Requests without a reply.
    missing: usize,
    /// The first request that is refused.
    refused: Option<(u32, RunRefusal)>,
    has_errors: bool,
    /// The first error that says that the cluster has failed, and whether any request has got another reply.
    outage: Option<Vec<u8>>,
    has_run: bool,
    /// The beginning and the end of each transaction whose commands are requests of their own.
    arrays: VecDeque<(RunMark, RunMark)>,
    /// These three have the first byte of their command in the input: the `MGET`s that are sent as keys, the
    /// transactions, and what a command has invalidated in its client's cache.
    reads: Vec<(u32, PartedCall)>,
    transactions: Vec<(u32, Multi)>,
    invalidations: Vec<(u32, Vec<u8>)>,
    /// That of the client at its beginning.
    reply_mode: ReplyMode,
    /// The first byte of the last command for which the client's `CLIENT CACHING` has held.
    exception_until: Option<u32>,
}

/// What a session has learned from its last runs.
#[derive(Debug, Default)]
pub(super) struct RunHistory {
    /// Refusals in a row.
    refusals: u8,
    /// Whether the next command with keys takes no run.
    pub(super) goes_alone: bool,
    /// Most requests of a run, while commands behind long replies are repeated. Most of a longer one would be in vain.
    most_requests: Option<usize>,
    /// While [`Client::commands`](super::Client::commands) is below this, the session reads commands again.
    repeats_until: u64,
}

impl PipelineRun {
    #[inline]
    pub(super) fn held_bytes(&self) -> usize {
        let tables =
            self.starts.capacity() * size_of::<RunMark>() + self.replies.capacity() * size_of::<(u32, RunReply)>();
        let parted = self.parted.capacity() * size_of::<(Gathering, PartedCall)>();
        tables + parted + self.said.capacity() + self.bytes.capacity() + self.held_apart
    }

    /// Commands that wait for it.
    pub(super) fn commands(&self) -> usize {
        self.end.commands as usize
    }

    /// The number of requests that a frame answers.
    #[inline]
    fn requests_in(frame: &Frame<'_>) -> usize {
        if frame.status() == ReplyStatus::Values { frame.head.aux as usize } else { 1 }
    }

    #[inline]
    fn add(&mut self, frame: &Frame<'_>) {
        let (FrameHead { slot, index, aux, .. }, status, start) = (frame.head, frame.status(), self.bytes.len());
        self.missing -= PipelineRun::requests_in(frame);
        if status == ReplyStatus::Values {
            self.has_run = true;
            self.bytes.extend_from_slice(frame.payload);
            for (nth, at) in frame.values().map_while(Result::ok) {
                self.replies[nth as usize].1 =
                    at.map_or(RunReply::Null, |at| RunReply::Value(start + at.start..start + at.end));
            }
        } else if let Some(why) = RunRefusal::of_reply(frame) {
            self.refused = self.refused.into_iter().chain([(slot, why)]).min();
        } else {
            let answer = RemoteAnswer { status, aux, bytes: frame.payload };
            let end = answer.end();
            match end {
                CallEnd::Failed(text) => self.on_error(text),
                _ => self.has_run = true,
            }
            match &mut self.replies[slot as usize].1 {
                RunReply::Parts(at) => {
                    let (gathering, call) = &mut self.parted[*at];
                    gathering.add(PartIndex::number(index), &answer);
                    call.took = call.took.max(frame.took());
                    self.held_apart += frame.payload.len();
                }
                reply if status == ReplyStatus::Done => *reply = RunReply::Done,
                reply => {
                    answer.render(Protocol::from_flag(self.head.flag), &mut self.bytes);
                    self.has_errors |= matches!(end, CallEnd::Failed(_));
                    *reply = RunReply::Encoded(start..self.bytes.len());
                }
            }
        }
    }

    #[cold]
    fn on_error(&mut self, text: &[u8]) {
        match is_outage(text) {
            true => _ = self.outage.get_or_insert_with(|| text.to_vec()),
            false => self.has_run = true,
        }
    }

    /// Writes the replies from a place on, up to a long one, a message or `end`. Moves the place behind them.
    #[inline]
    fn write(&mut self, (from, end): (&mut RunMark, RunMark), back: &mut impl CallAccounts, out: &mut Vec<u8>) {
        if self.outage.is_some() && !self.has_run {
            self.write_failed_transactions((from, end), back, out);
        }
        self.write_each((from, end), back, out);
    }

    /// The cluster has failed the whole run. So each transaction gets one error: an array would say that it has run.
    #[cold]
    fn write_failed_transactions(
        &mut self,
        (from, end): (&mut RunMark, RunMark),
        back: &mut impl CallAccounts,
        out: &mut Vec<u8>,
    ) {
        while let Some(&(first, last)) = self.arrays.front().filter(|(_, last)| last.replies <= end.replies) {
            self.write_each((from, first), back, out);
            if from.replies < first.replies {
                return;
            }
            self.arrays.pop_front();
            self.write_each((from, last), back, &mut Vec::new());
            if let Some(text) = self.outage.as_ref().filter(|_| self.reply_mode == ReplyMode::On) {
                Writer::new(Protocol::from_flag(self.head.flag), out).error(&String::from_utf8_lossy(text));
            }
        }
    }

    fn write_each(&mut self, (from, end): (&mut RunMark, RunMark), back: &mut impl CallAccounts, out: &mut Vec<u8>) {
        let (protocol, is_heard) = (Protocol::from_flag(self.head.flag), self.reply_mode == ReplyMode::On);
        let is_usual = is_heard && !self.has_errors;
        for (place, reply) in &mut self.replies[from.replies as usize..end.replies as usize] {
            if *place > from.said {
                out.extend_from_slice(&self.said[from.said as usize..*place as usize]);
                from.said = *place;
            }
            let (start, mut writer) = (out.len(), Writer::new(protocol, out));
            match reply {
                RunReply::Value(at) => writer.bulk(&self.bytes[at.clone()]),
                RunReply::Null => writer.null(),
                RunReply::Done => writer.ok(),
                RunReply::Encoded(at) => out.extend_from_slice(&self.bytes[at.clone()]),
                RunReply::Parts(at) => {
                    let (gathering, call) = &mut self.parted[*at];
                    gathering.finish(protocol, out);
                    back.end_parts(call, CallEnd::of_reply(&out[start..]));
                }
                RunReply::Long if is_heard => return,
                RunReply::Long => {}
                RunReply::Message => return,
                RunReply::Missing => unreachable!("each request before a refused one has its reply"),
            }
            from.replies += 1;
            if is_usual {
                continue;
            } else if let CallEnd::Failed(text) = CallEnd::of_reply(&out[start..])
                && self.has_errors
            {
                back.note(SessionNote::Error(text));
            }
            if !is_heard {
                out.truncate(start);
            }
        }
        out.extend_from_slice(&self.said[from.said as usize..end.said as usize]);
        from.said = end.said;
    }

    fn clear(&mut self) {
        self.terms.clear();
        self.starts.clear();
        self.said.clear();
        self.replies.clear();
        self.bytes.clear();
        self.parted.clear();
        self.long.clear();
        self.messages.clear();
        self.reads.clear();
        self.transactions.clear();
        self.invalidations.clear();
        self.arrays.clear();
        (self.costs, self.end, self.held_apart, self.refused) = Default::default();
        (self.has_errors, self.outage, self.has_run) = Default::default();
    }
}

impl Session {
    /// Whether a run is under way. Then all replies of cores are for [`Session::answer_sequenced`].
    #[inline]
    pub fn is_sequenced(&self) -> bool {
        self.sequenced.as_ref().is_some_and(|run| run.missing > 0)
    }

    /// Whether a run is being drafted.
    #[inline]
    pub(super) fn is_drafting(&self) -> bool {
        self.sequenced.as_ref().is_some_and(|run| run.is_open)
    }

    /// Whether the present command was in a run that was refused. It is not shown or counted again.
    #[inline]
    pub(super) fn is_repeating(&self) -> bool {
        self.client.commands < self.runs.repeats_until
    }

    /// Takes a reply for the run, if it is short and not the last one. Returns whether it has.
    #[inline]
    pub fn answer_quietly(&mut self, frame: &Frame<'_>) -> bool {
        let is_usual = |run: &&mut Box<PipelineRun>| {
            run.missing > PipelineRun::requests_in(frame) && frame.payload.len() <= FREE_BYTES && !frame.has_rest()
        };
        self.sequenced.as_mut().filter(is_usual).map(|run| run.add(frame)).is_some()
    }

    /// Takes any reply for the run, with its rest if it has one.
    pub fn answer_sequenced(
        &mut self,
        (frame, rest): (&Frame<'_>, Option<LongReply>),
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) {
        let Some(run) = &mut self.sequenced else { return };
        match rest {
            None => run.add(frame),
            Some(rest) => {
                (run.missing, run.has_run) = (run.missing - 1, true);
                run.held_apart += frame.payload.len() + if rest.is_encoded() { rest.held_bytes() } else { 0 };
                run.replies[frame.head.slot as usize].1 = RunReply::Long;
                run.long.push((frame.head.slot, (frame.payload.to_vec(), rest)));
            }
        }
        if let Some(mut run) = self.sequenced.take_if(|run| run.missing == 0) {
            self.end_run(&mut run, back, out);
            run.clear();
            self.sequenced = Some(run).filter(|run| run.held_bytes() <= KEPT_BYTES);
        }
    }

    fn end_run(&mut self, run: &mut PipelineRun, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let start_of = |request: u32| run.starts[run.starts.partition_point(|it| it.replies <= request) - 1];
        let end = match run.refused {
            None => run.end,
            // The reads behind the last write are all done again, so that nobody comes between them.
            Some((request, RunRefusal::Contended)) => start_of(request.min(run.terms.firm)),
            Some((request, _)) => start_of(request),
        };
        if run.outage.is_some() {
            self.on_outage();
        }
        self.write_replies((run, end), back, out);
        for (_, call) in run.reads.iter().filter(|(at, _)| *at < end.input) {
            back.end_parts(call, CallEnd::Done);
        }
        for _ in run.transactions.iter().filter(|(at, _)| *at < end.input) {
            back.end(CommandId::EXEC.spec(), &[], CallEnd::Done);
        }
        match run.refused {
            Some((_, why)) => self.go_back((run, end), why, back, out),
            None => (self.runs.refusals, self.runs.most_requests) = (0, None),
        }
        self.write_deferred(out);
        self.order.log_wait = LogWait::Done;
        self.input.handled += u64::from(end.input);
        // The input is gone if the connection is being closed for lack of memory.
        self.consume(self.input_bytes().min(end.input as usize));
    }

    /// Writes the replies up to a place, and closes the slot of the run.
    fn write_replies(&mut self, (run, end): (&mut PipelineRun, RunMark), back: &mut impl Backplane, out: &mut Vec<u8>) {
        let (mut slot, mut at) = (self.barrier.slot.take(), RunMark::default());
        let window = self.window.most;
        self.barrier.batch = None;
        // Its slot is the first, so replies need not pass through it.
        run.write((&mut at, end), back, out);
        while at.replies < end.replies {
            let own = slot.take().unwrap_or_else(|| self.open_slot());
            match run.long.iter().position(|(request, _)| *request == at.replies) {
                Some(long) => back.finish_long(own, run.long.swap_remove(long).1),
                None => self.held.add_message(own, run.messages.pop_front().expect("nothing else interrupts it")),
            }
            at.replies += 1;
            self.replies.write(out, |out| run.write((&mut at, end), back, out));
            self.drain();
        }
        if let Some(slot) = slot {
            let nothing = RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes: b"" };
            self.replies.answer(slot, 0, &nothing, out, |_, _| {});
            self.window.end_drain();
        } else if !self.held.is_empty() {
            self.start_held(None, back, out);
            self.window.most = if self.is_waiting() { 0 } else { window.max(1) };
        }
    }

    /// Returns to the state before a refused command.
    #[cold]
    fn go_back(
        &mut self,
        (run, to): (&mut PipelineRun, RunMark),
        why: RunRefusal,
        back: &mut impl Listeners,
        out: &mut Vec<u8>,
    ) {
        // The core tells of each only once.
        for (_, push) in run.invalidations.iter().filter(|(at, _)| *at >= to.input) {
            self.replies.write(out, |out| out.extend_from_slice(push));
        }
        self.transaction.multi = run.transactions.drain(..).find(|(at, _)| *at == to.input).map(|(_, multi)| multi);
        if run.exception_until >= Some(to.input) {
            back.renew_exception();
        }
        self.reply_mode = run.reply_mode;
        self.update_plain();
        let history = &mut self.runs;
        history.repeats_until = history.repeats_until.max(self.client.commands);
        self.client.commands -= u64::from(run.end.commands - to.commands);
        history.refusals = if to.replies > 0 { 0 } else { history.refusals + 1 };
        if why == RunRefusal::TooMuch && to.replies > 0 {
            history.most_requests = Some((2 * to.replies as usize).max(LEAST_REQUESTS));
        }
        // Behind other commands it may fit into a run of its own.
        history.goes_alone = why == RunRefusal::TooMuch && to.replies == 0 || history.refusals >= GIVES_UP_AFTER;
        if history.goes_alone {
            history.refusals = 0;
        }
    }

    /// No command waits in the input any more.
    #[inline]
    pub(super) fn on_input_done(&mut self) {
        (self.runs.most_requests, self.runs.goes_alone) = (None, false);
        if self.outage.is_behind {
            self.end_outage_if_answered();
        }
    }
}
