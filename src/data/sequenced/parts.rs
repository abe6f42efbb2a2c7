//! Runs a core's part of a batch, at its place in the sequence.
//!
//! A command meets the store's limits like any other, unless it belongs to a transaction or the like: those have a
//! promise. A read that no write follows has no effect, so a core may still refuse it here.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use gridkv_engine::command::Flags;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hlc::Hlc;
use gridkv_engine::store::{LiftedLimits, StoreError};
use gridkv_net::budget::{ClientBudget, FREE_BYTES, MemoryNeed, Reservation};
use gridkv_net::frame::{Batch, Frame, FrameHead, FrameKind, Frames, GroupKey, NO_SLOT, ReplyStatus};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::{CallEnd, PartIndex, Request};
use gridkv_net::sequence::{ALL_RUNS, RunRefusal};

use super::costs::{self, MOST_REPLY_BYTES, RunSpending};
use super::{HeldPart, PartOfRun, first_of, frames_of};
use crate::data::replies::{FrameReply, ReplySink};
use crate::data::run::{CallSender, ShortRunner, inject_fault};
use crate::data::serve::{self, Serving};
use crate::data::terms::ReplyTerms;
use crate::data::{CoreState, room};
use crate::messages::PartMark;

/// Keys whose cache misses overlap.
const WINDOW: usize = 16;
/// Replies of up to this size are made without room.
const SHORT_REPLY: usize = 256;

/// No waiting request has this number.
const NO_TICKET: u64 = 0;

/// How far this core has come with one run.
struct RunProgress<'a> {
    of: PartOfRun<'a>,
    /// The first request that is refused; `u32::MAX` if there is none.
    end: u32,
    why: RunRefusal,
    spent: RunSpending,
}

impl<'a> RunProgress<'a> {
    fn new(of: PartOfRun<'a>, refused: Option<(u32, RunRefusal)>) -> RunProgress<'a> {
        let (end, why) = refused.unwrap_or((u32::MAX, RunRefusal::Contended));
        RunProgress { of, end, why, spent: RunSpending::default() }
    }

    #[inline]
    fn is_firm(&self, request: u32) -> bool {
        request < self.of.run.firm
    }

    /// Nobody has promised such a run that no lock or move is in its way.
    #[inline]
    fn only_reads(&self) -> bool {
        self.of.run.firm == 0
    }

    fn refuse_from(&mut self, request: u32, why: RunRefusal) {
        if request < self.end {
            (self.end, self.why) = (request, why);
        }
    }

    /// Takes the memory for a reply of so many bytes, to a request with so much work. A request without room is refused
    /// if it may be.
    #[inline]
    fn admit(&mut self, request: u32, (bytes, work): (usize, usize), to: (&mut Batch, &Arc<ClientBudget>)) -> RunRoom {
        let ((replies, budget), fits) = (to, self.spent.add(bytes, work));
        let has_room = |replies: &mut Batch| bytes <= SHORT_REPLY || replies.make_room(budget, bytes);
        if (fits || self.is_firm(request)) && has_room(replies) {
            return RunRoom::Granted;
        }
        self.without_room(request, MemoryNeed::of_value(bytes), (replies, budget))
    }

    #[cold]
    fn without_room(&mut self, request: u32, need: MemoryNeed, to: (&mut Batch, &Arc<ClientBudget>)) -> RunRoom {
        let (replies, budget) = to;
        if !self.is_firm(request) {
            self.refuse_from(request, RunRefusal::TooMuch);
            return RunRoom::Refused;
        }
        // Its value has grown since the run was sent or voted on, or other clients have taken the memory.
        let is_owed = self.of.whole_of(request).is_some() && self.spent.reply_bytes <= 2 * MOST_REPLY_BYTES;
        if is_owed || need.bytes <= FREE_BYTES {
            return RunRoom::Granted;
        }
        room::insist(budget, replies.reservation(), need, (0, 0)).map_or_else(RunRoom::Failed, |()| RunRoom::Granted)
    }
}

/// Whether a request gets the memory for its reply.
enum RunRoom {
    Granted,
    /// It is done by a later run.
    Refused,
    /// It is not done, and gets this error.
    Failed(String),
}

impl CoreState {
    /// Advances the time of a core that cannot catch up now, unless a part with an earlier time may be waiting.
    pub(crate) fn read_clock(&mut self) {
        let now = self.clock.now_ms();
        if !self.sequence.lanes.bell.is_behind() {
            self.now = now;
        }
    }

    /// Runs a part that has this number. It refuses all requests that it may, unless it `may_read`.
    pub(crate) fn run_sequenced(&mut self, number: u64, part: HeldPart, may_read: bool) {
        let HeldPart { batch, here, promised, ticket, reserved, .. } = part;
        drop::<Reservation>(reserved);
        let (home, vetoed, time) = (batch.home, batch.ballot.refused(), batch.ballot.time(|| self.clock.now_ms()));
        let later = std::mem::replace(&mut self.now, time).max(time);
        let mut replies = std::mem::take(self.replies_to(home));
        self.store.keep_unsplit(true);
        let (mut args, mut progress, mut whole) = (Vec::new(), None::<RunProgress<'_>>, None);
        let (requests, mut fetched) = (&batch.parts[here.index()], 0);
        let is_merged = !batch.merging_cores.is_empty() && batch.writers.contains(&here);
        let is_tiered = self.store.entries().is_tiered();
        let end_of_part = PartMark { number, parts: batch.writers.len() as u16, place: None };
        if is_merged {
            self.stage_events();
        }
        for (of, frame) in frames_of(&batch, here) {
            if frame.kind != FrameKind::Group && frame.at() >= fetched {
                fetched = self.prefetch_from(requests, frame.at());
            }
            progress.take_if(|it| it.of.bit != of.bit);
            let run = progress.get_or_insert_with(|| {
                let mut run = RunProgress::new(of, of.refused(vetoed));
                if !(may_read && self.solo) {
                    run.refuse_from(of.run.firm, RunRefusal::Contended);
                }
                run
            });
            if frame.kind == FrameKind::Group {
                self.read_group(run, &frame, &mut replies);
            } else {
                let step = of.whole_of(frame.head.slot).map(|whole| (of.bit, whole.start));
                if whole.as_ref().map(|(step, _)| *step) != step {
                    self.end_whole(whole.take().map(|(_, limits)| limits));
                    whole = step.map(|step| (step, self.store.budget_mut().lift_limits()));
                }
                self.run_frame(run, (home, &frame), &mut args, &mut replies);
                if whole.is_none() {
                    self.serve_waiters();
                }
            }
            if is_tiered {
                // Values from disk give way now, so that the next write need not search for others.
                self.store.release(NO_TICKET);
            }
            if is_merged && self.store.has_events() {
                let place = Some(u64::from(of.bit.trailing_zeros()) << 32 | u64::from(first_of(&frame)));
                self.messages.mark_part(PartMark { place, ..end_of_part }, &batch.merging_cores);
                self.stage_events();
            }
        }
        if is_merged {
            self.messages.mark_part(end_of_part, &batch.merging_cores);
        }
        self.end_whole(whole.map(|(_, limits)| limits));
        let joint = batch.joint.as_ref().filter(|_| vetoed != ALL_RUNS && batch.writers.contains(&here));
        if let Some((kept, joint)) = self.kept.as_mut().zip(joint) {
            kept.keep_joint(&mut self.store, (number, joint), Hlc::at(time));
        }
        self.store.keep_unsplit(false);
        *self.replies_to(home) = replies;
        (self.now, self.sequence.promised) = (later, self.sequence.promised - promised);
        if home != here {
            self.metrics.record_served(requests.len());
        }
        ticket.inspect(|ticket| self.store.release(*ticket));
        drop(batch.keeps_alone.then(|| self.flushes.part()));
    }

    /// Ends a transaction or the like, if one is running.
    #[inline]
    fn end_whole(&mut self, limits: Option<LiftedLimits>) {
        if let Some(limits) = limits {
            self.store.budget_mut().restore_limits(limits);
            self.store.keep_arrivals(self.now);
            self.serve_waiters();
        }
    }

    /// Prefetches the keys of a window of frames. Returns the offset behind them.
    fn prefetch_from(&self, requests: &Batch, at: usize) -> usize {
        let (mut hashes, mut count) = ([KeyHash::MIN; WINDOW], 0);
        let mut frames = Frames::from(requests.bytes(), at).flatten();
        for (hash, frame) in hashes.iter_mut().zip(frames.by_ref().filter(|frame| frame.kind != FrameKind::Group)) {
            (*hash, count) = (KeyHash(frame.head.hash), count + 1);
            self.store.entries().prefetch_place(*hash);
        }
        hashes[..count].iter().for_each(|hash| self.store.entries().prefetch_entry(*hash));
        frames.next().map_or(usize::MAX, |frame| frame.at())
    }

    fn replies_to(&mut self, home: CoreId) -> &mut Batch {
        if home == self.mesh.here() { &mut self.sequence.own_replies } else { self.mesh.replies(home) }
    }

    fn run_frame<'f>(
        &mut self,
        run: &mut RunProgress<'_>,
        (home, frame): (CoreId, &Frame<'f>),
        args: &mut Vec<&'f [u8]>,
        replies: &mut Batch,
    ) {
        let (head, hash) = (&frame.head, KeyHash(frame.head.hash));
        if run.only_reads() && self.is_in_the_way(frame, false) {
            run.refuse_from(head.slot, RunRefusal::Contended);
        }
        if head.slot >= run.end {
            return run.why.reply(head.conn, head.slot, replies);
        }
        let (spec, args) = match Request::read(frame, args).expect("a session has written it") {
            Request::Command(spec, args, _) => (spec, args),
            Request::Set(key, value, at) => {
                let CoreState { store, metrics, now, buffer, .. } = self;
                let short = ShortRunner { store, metrics, now: *now };
                return short.set(hash, key, value, at, &mut FrameReply::new(head, replies, buffer));
            }
            _ => unreachable!("a run has commands, SETs and groups"),
        };
        let need = room::of_command(&mut self.store, self.now, spec, args).bytes;
        let work = if run.is_firm(head.slot) { 0 } else { costs::work_of(&mut self.store, self.now, spec, args) };
        let room = run.admit(head.slot, (need, work), (replies, self.mesh.budget()));
        let (is_whole, before) = (run.of.whole_of(head.slot).is_some(), replies.bytes().len());
        let Serving { mut runner, buffer, room: memory, .. } = self.serving(Some(home));
        runner.sender = CallSender::of(head, Some(home));
        let is_part = PartIndex::is_timed(head).is_some();
        let mut terms = ReplyTerms::new(memory.as_ref().map(|it| it.budget), !is_part).with_promise(need);
        terms.steps = run.spent.steps;
        match room {
            RunRoom::Refused => run.why.reply(head.conn, head.slot, replies),
            RunRoom::Failed(text) => {
                if !is_part {
                    runner.accounts.end(runner.sender, spec, &[], None, CallEnd::Failed(text.as_bytes()));
                }
                replies.push_reply(head, ReplyStatus::Error, 0, text.as_bytes());
            }
            RunRoom::Granted if is_whole && !is_part => {
                // Later commands may rely on what it reads. Waiting readers see only the end of a transaction.
                terms.reserved = if spec.flags.contains(Flags::WRITE) { 0 } else { MOST_REPLY_BYTES };
                let (watch, mut reply) = (runner.accounts.begin(spec, args), FrameReply::new(head, replies, buffer));
                runner.call(spec, args, &mut terms, &mut reply);
                runner.accounts.end(runner.sender, spec, args, watch, reply.end());
                replies.rests().extend(terms.rest.take());
            }
            RunRoom::Granted => {
                serve::answer(&mut runner, (head, Request::Command(spec, args, None)), &mut terms, buffer, replies);
            }
        }
        run.spent.steps = terms.steps;
        run.spent.add((replies.bytes().len() - before).saturating_sub(need), 0);
    }

    /// Reads the keys of GETs or of MGETs.
    fn read_group(&mut self, run: &mut RunProgress<'_>, frame: &Frame<'_>, replies: &mut Batch) {
        let mut keys = frame.keys(0).map_while(Result::ok);
        let mut window = [GroupKey { hash: 0, index: 0, bytes: b"" }; WINDOW];
        while let len @ 1.. = window.iter_mut().zip(&mut keys).map(|(place, key)| *place = key).count() {
            if self.may_be_in_the_way() && run.only_reads() {
                let is_met = |key: &&GroupKey<'_>| self.is_key_in_the_way((KeyHash(key.hash), key.bytes), false);
                let met = window[..len].iter().find(is_met);
                met.inspect(|key| run.refuse_from(key.index, RunRefusal::Contended));
            }
            let (allowed, before) =
                (&window[..window[..len].partition_point(|key| key.index < run.end)], replies.len());
            match frame.head.slot {
                _ if allowed.is_empty() => {}
                NO_SLOT => self.read_gets(run, (&frame.head, allowed), replies),
                _ => self.read_for_mget(run, (&frame.head, allowed), replies),
            }
            for key in &window[replies.len() - before..len] {
                run.why.reply(frame.head.conn, key.index, replies);
            }
        }
    }

    /// Answers the first keys, up to one that is refused.
    #[inline]
    fn read_gets(
        &mut self,
        run: &mut RunProgress<'_>,
        (head, keys): (&FrameHead, &[GroupKey<'_>]),
        replies: &mut Batch,
    ) {
        let (CoreState { store, metrics, now, mesh, .. }, mut is_refused) = (self, false);
        ShortRunner { store, metrics, now: *now }.get_many(
            keys,
            |key| (KeyHash(key.hash), key.bytes),
            #[inline(always)]
            |key, value| {
                is_refused = !put_value(run, (head, key.index), value, (replies, mesh.budget()));
                !is_refused
            },
        );
        if is_refused {
            ShortRunner { store, metrics, now: *now }.take_back_get();
        }
    }

    /// The same for keys that count as no commands, and have no value if they are of another type.
    fn read_for_mget(
        &mut self,
        run: &mut RunProgress<'_>,
        (head, keys): (&FrameHead, &[GroupKey<'_>]),
        replies: &mut Batch,
    ) {
        let (store, budget, now, before) = (&mut self.store, self.mesh.budget(), self.now, replies.len());
        let read = AssertUnwindSafe(|| {
            keys.iter().for_each(|key| inject_fault(&[key.bytes]));
            store.heat().note_reads(keys, |key| (KeyHash(key.hash), key.bytes));
            let put = |key: &GroupKey<'_>, value: Result<Option<&[u8]>, StoreError>| match value {
                Err(error) if error != StoreError::WrongType => false,
                value => put_value(run, (head, key.index), Ok(value.unwrap_or(None)), (replies, budget)),
            };
            store.values(keys, |key| (KeyHash(key.hash), key.bytes), now, put);
        });
        _ = catch_unwind(read);
        // A task reports the error for the whole command, unless writes follow.
        for key in &keys[replies.len() - before..] {
            if !run.is_firm(key.index) {
                return run.refuse_from(key.index, RunRefusal::TooMuch);
            }
            put_value(run, (head, key.index), Err(UNREADABLE), (replies, budget));
        }
    }
}

const UNREADABLE: &str = "ERR this value cannot be read; GET tells why";

/// Answers one key of a group. Returns false if it is refused instead.
#[inline(always)]
fn put_value(
    run: &mut RunProgress<'_>,
    (head, request): (&FrameHead, u32),
    value: Result<Option<&[u8]>, &str>,
    (replies, budget): (&mut Batch, &Arc<ClientBudget>),
) -> bool {
    let fail = |text: &str, replies: &mut Batch| {
        replies.push_reply(&FrameHead { slot: request, ..*head }, ReplyStatus::Error, 0, text.as_bytes());
    };
    match value {
        Ok(Some(bytes)) if bytes.len() > SHORT_REPLY => match run.admit(request, (bytes.len(), 0), (replies, budget)) {
            RunRoom::Granted => replies.push_value(head, request, Some(bytes)),
            RunRoom::Refused => return false,
            RunRoom::Failed(text) => fail(&text, replies),
        },
        Ok(value) => replies.push_value(head, request, value),
        Err(text) => fail(text, replies),
    }
    true
}
