//! Carries a command to where its plan says: the session, one core, several, or a task of the node.
//!
//! Its keys are inner keys, and its user may run it. Not here: the fast path of GET and SET, and EXEC (`exec`).

use gridkv_engine::buffer::LONG;
use gridkv_engine::command::{AtomicRole, Flags, Merge, Property, Route, Spec};
use gridkv_engine::hash::{KeyHash, Keyspace};

use super::claims::Touch;
use super::listening::TrackedWait;
use super::{
    Backplane, CallAccounts, CommandLine, CommandOutcome, CoreFacts, Dispatch, KeyedRequests, OwnData, ReplyMemory,
    Session, SessionNote, SessionOrder,
};
use crate::budget::MemoryNeed;
use crate::frame::ReplyStatus;
use crate::mesh::CoreId;
use crate::request::{
    CallEnd, CommandPart, Gathering, PartIndex, PartsCause, RemoteAnswer, Request, RequestPlan, ShardSharing,
    SplitCommand,
};

/// Most commands that scan, of one connection, on their way to other cores or nodes.
const MOST_SCANS: u8 = 16;

impl Session {
    /// Runs a command, or sends it to where it runs. One that blocks answers at once unless it `may_wait`.
    pub(super) fn route(
        &mut self,
        call @ (spec, args): CommandLine<'_>,
        may_wait: bool,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let plan = back.placement().plan(back.sharing(), spec, args, may_wait);
        if back.reads_copies()
            && !self.is_drafting()
            && matches!(plan, Ok(RequestPlan::Owner(_) | RequestPlan::Coordinated | RequestPlan::Split(_)))
            && let Some(outcome) = self.read_copies(call, back, out)
        {
            return outcome;
        }
        match plan {
            Ok(plan) if self.is_drafting() => self.draft(call, plan, back, out),
            Ok(RequestPlan::Coordinated) => {
                if let Route::Split(merge) = spec.route_of(args) {
                    // In a transaction that runs in parts, a further transaction for each command would only cost time.
                    if !may_wait {
                        return self.split(call, merge, back, out);
                    } else if let Some(outcome) = self.sequence(call, merge, back) {
                        return outcome;
                    }
                }
                if may_wait
                    && spec.atomic_role() == AtomicRole::Script
                    && let Some(outcome) = self.script(call, back, out)
                {
                    return outcome;
                }
                let outcome = self.in_task(call, back, out);
                self.barrier.batch = self.barrier.slot;
                outcome
            }
            Ok(RequestPlan::Owner(_)) if self.barrier.is_between_works => {
                let outcome = self.in_task(call, back, out);
                self.barrier.batch = self.barrier.slot;
                outcome
            }
            // Nothing else joins a batch.
            Ok(_) if self.barrier.batch.is_some() && spec.route != Route::Session => CommandOutcome::Later,
            Ok(plan) if self.order.way == SessionOrder::OneByOne && self.awaits_earlier(spec, &plan, back) => {
                CommandOutcome::Later
            }
            Ok(RequestPlan::Owner(hash)) => self.one(call, hash, back, out),
            // The client must not get a message that it has published before it has subscribed.
            Ok(RequestPlan::Session)
                if spec.has(Property::LISTENS) && self.is_waiting() && !self.listening.is_any() =>
            {
                CommandOutcome::Later
            }
            // Earlier commands may be admitted again, as those of the present user.
            Ok(RequestPlan::Session)
                if spec.flags.contains(Flags::NO_AUTH) && self.is_waiting() && spec.name != "quit" =>
            {
                CommandOutcome::Later
            }
            Ok(RequestPlan::Session) if may_wait && spec.name == "client|consistency" && back.is_ahead_of_copies() => {
                self.leave_sequence(call, back, out)
            }
            Ok(RequestPlan::Session) => self.own(spec, args, back, out),
            Ok(RequestPlan::Split(merge)) => {
                let cause = back.placement().why_split(back.sharing(), spec).filter(|_| may_wait);
                if let Some(cause) = cause.filter(|_| back.refuses_parts()) {
                    self.refuse(&cause.refusal(), back, out);
                    return CommandOutcome::Done;
                }
                let outcome = self.split(call, merge, back, out);
                if cause == Some(PartsCause::Size) && outcome == CommandOutcome::Done {
                    back.note(SessionNote::TransactionInParts);
                }
                outcome
            }
            Ok(RequestPlan::Every(merge)) if !back.needs_task(&self.client, spec) => self.every(call, merge, back, out),
            Ok(RequestPlan::Node) if spec.has(Property::PUBLISHES) && !self.is_waiting() => {
                self.run_own(spec, args, back, out)
            }
            Ok(RequestPlan::Node) if spec.has(Property::PUBLISHES) && self.plain => self.hold_message(spec, args, back),
            Ok(RequestPlan::Every(_) | RequestPlan::Node) => self.in_task(call, back, out),
            // It begins when all earlier replies are in, and nothing behind it runs before its own.
            Ok(RequestPlan::Wait) if self.is_waiting() => CommandOutcome::Later,
            Ok(RequestPlan::Wait) => {
                let slot = self.open_barrier();
                let is_tracked = self.listening.is_tracking && spec.flags.contains(Flags::READONLY);
                self.tracked_wait = is_tracked.then(|| Box::new(TrackedWait::of(spec, args)));
                back.block(slot, &self.client, spec, args);
                CommandOutcome::Done
            }
            Err(text) => {
                self.refuse(&text, back, out);
                CommandOutcome::Done
            }
        }
    }

    /// Leaves a command to a task of the node, between the commands before and behind it.
    pub(super) fn in_task(
        &mut self,
        (spec, args): CommandLine<'_>,
        back: &mut (impl Dispatch + ReplyMemory + CallAccounts),
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        // Only further work of a batch comes here behind a barrier.
        if self.is_waiting() && self.barrier.slot.is_none() {
            return CommandOutcome::Later;
        }
        let need = back.need_of_task(spec, args);
        if let Some(step) = self.lacks(need, back, out) {
            return step;
        }
        let slot = self.open_barrier();
        self.promise(need.bytes);
        back.start_task(slot, &self.client, spec, args);
        CommandOutcome::Done
    }

    /// Handles a command whose keys are all on one core.
    #[inline(always)]
    fn one(
        &mut self,
        (spec, args): CommandLine<'_>,
        hash: KeyHash,
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let (owner, keyspace) = (back.placement().owner_of(hash), back.placement().keyspace());
        let (protocol, touch) = (self.client.protocol, touch_of(spec, back));
        let request = Request::Command(spec, args, Some(protocol));
        if self.held.may_concern(spec) {
            return CommandOutcome::Later;
        } else if self.claims.forbid_any(hashes_of(spec, args, keyspace), touch) {
            let is_plain = spec.keys(args).nth(1).is_none() && !spec.scans() && !spec.has_patterns();
            return if is_plain { self.hold(hash, (request, touch), back) } else { CommandOutcome::Later };
        }
        let is_call = back.runs(owner) && !back.waits(hash, &request);
        if !is_call && (!back.has_room(owner) || !self.may_send(spec)) {
            return CommandOutcome::Later;
        }
        let need = back.need_of(owner, hash, &request);
        if let Some(step) = self.lacks(need, back, out) {
            return step;
        }
        if !is_call
            && let len @ LONG.. = args.iter().map(|arg| 4 + arg.len()).sum()
            && back.has_patience(&mut self.input.prepares_since)
            && back.awaits_buffer(owner, hash, len)
        {
            return CommandOutcome::Later;
        } else if !is_call {
            let slot = self.open_slot();
            // `hash` is that of the first key.
            let others = spec.keys(args).skip(1).map(|at| keyspace.locate(args[at]));
            let is_split = touch == Touch::Read
                && matches!(spec.route, Route::Split(_))
                && hashes_of(spec, args, keyspace).any(|other| keyspace.shard(other) != keyspace.shard(hash));
            self.claim(slot, [hash].into_iter().chain(others), if is_split { touch.unordered() } else { touch }, back);
            back.send(owner, hash, slot, 0, request);
        } else if back.awaits_copies(&request) {
            return CommandOutcome::Later;
        } else if self.reply(out, |out| back.run(spec, args, protocol, out)) {
            // The rest comes from a frozen view, so its neighbours can go on.
            let may_go_on = self.order.is_in_place && !self.is_waiting();
            back.finish_later(self.open_slot());
            if !may_go_on {
                self.drain();
            }
        }
        CommandOutcome::Done
    }

    /// Handles a command with independent keys: each core gets its own keys in one request.
    fn split(
        &mut self,
        call @ (spec, args): CommandLine<'_>,
        merge: Merge,
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let (keyspace, touch) = (back.placement().keyspace(), touch_of(spec, back));
        let split = SplitCommand::new(spec, args, keyspace, |hash| back.placement().owner_of(hash).0);
        let parts: Vec<CommandPart<'_>> = split.parts().collect();
        if self.claims.forbid_any(hashes_of(spec, args, keyspace), touch)
            || !parts.iter().all(|part| back.runs(CoreId(part.place)) || back.has_room(CoreId(part.place)))
        {
            return CommandOutcome::Later;
        }
        let (mut need, mut own) = (MemoryNeed::default(), None);
        for CommandPart { place, hash, args } in &parts {
            let request = Request::Command(spec, args, Some(self.client.protocol));
            need = need.and(back.need_of(CoreId(*place), KeyHash::MIN, &request));
            own = own.or((back.runs(CoreId(*place)) && !back.waits(*hash, &request)).then_some(*place));
        }
        if let Some(step) = self.lacks(need, back, out) {
            return step;
        }
        if let Some(slot) = self.in_parts(call, (&parts, own), split.gathering(merge), back, out) {
            self.claim(slot, hashes_of(spec, args, keyspace), touch.unordered(), back);
        }
        CommandOutcome::Done
    }

    /// Handles a command that runs on all cores.
    fn every(
        &mut self,
        call @ (spec, args): CommandLine<'_>,
        merge: Merge,
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let (here, writes) = (back.here().0, spec.flags.contains(Flags::WRITE));
        let is_own = self.client.is_at_core && !self.client.scans_cluster && !writes;
        let cores = if is_own { here..here + 1 } else { 0..back.placement().cores() as u16 };
        // No part of a write may be returned behind an earlier request, and wait for its client. No read may overtake
        // a write that waits.
        if self.is_waiting()
            || !cores.clone().all(|core| core == here || back.has_room(CoreId(core)))
            || !self.may_send(spec)
        {
            return CommandOutcome::Later;
        }
        let database = self.client.database.inner(b"");
        // Commands that write on all cores concern all databases.
        let about = if writes || database.is_empty() { &[][..] } else { &[&*database][..] };
        let args = [args, about].concat();
        let need = back.need_of(CoreId(here), KeyHash::MIN, &Request::Command(spec, &args, None));
        if let Some(step) = self.lacks(need, back, out) {
            return step;
        }
        if let Err(text) = back.begin_every(&self.client, spec) {
            self.refuse(text, back, out);
            return CommandOutcome::Done;
        }
        let parts: Vec<_> = cores.map(|place| CommandPart { place, hash: KeyHash::MIN, args: args.clone() }).collect();
        let gathering = Gathering::new(merge, parts.len(), Vec::new(), writes);
        let own = (!back.waits(KeyHash::MIN, &Request::Command(spec, &args, None))).then_some(here);
        let slot = self.in_parts(call, (&parts, own), gathering, back, out);
        // A part that writes may wait for the locks of its core.
        self.barrier.slot = slot.filter(|_| writes || back.sharing() != ShardSharing::Alone);
        CommandOutcome::Done
    }

    /// Runs the part of the core `own`, and sends the others. Returns the slot that gathers them, unless all is done.
    fn in_parts(
        &mut self,
        (spec, args): CommandLine<'_>,
        (parts, own): (&[CommandPart<'_>], Option<u16>),
        mut gathering: Gathering,
        back: &mut (impl OwnData + Dispatch + CallAccounts),
        out: &mut Vec<u8>,
    ) -> Option<u32> {
        let (protocol, mut call) = (self.client.protocol, back.begin_parts(spec, args));
        if let Some(number) = parts.iter().position(|part| Some(part.place) == own) {
            let mut bytes = Vec::new();
            let aux = back.run_part(&mut call, &parts[number].args, protocol, &mut bytes);
            gathering.add(number, &RemoteAnswer { status: ReplyStatus::Encoded, aux, bytes: &bytes });
        }
        if gathering.is_whole() {
            self.reply(out, |out| {
                let start = out.len();
                gathering.finish(protocol, out);
                back.end_parts(&call, CallEnd::of_reply(&out[start..]));
            });
            return None;
        }
        let first = PartIndex::of(&call, 0);
        let slot = self.replies.gather((gathering, call), protocol, self.loudness());
        for (index, part) in (first..).zip(parts).filter(|(_, part)| Some(part.place) != own) {
            back.send(CoreId(part.place), part.hash, slot, index, Request::Command(spec, &part.args, Some(protocol)));
        }
        Some(slot)
    }

    /// Whether a command may be sent away now. Requests of other clients wait behind it, so few of those that scan may.
    #[inline]
    fn may_send(&mut self, spec: &Spec) -> bool {
        if !spec.scans() {
            return true;
        }
        self.window.scans = if self.is_waiting() { self.window.scans.saturating_add(1) } else { 1 };
        self.window.scans <= MOST_SCANS
    }

    /// Records the keys of a request that is about to be sent.
    #[inline]
    pub(super) fn claim(
        &mut self,
        slot: u32,
        keys: impl IntoIterator<Item = KeyHash>,
        touch: Touch,
        back: &impl CoreFacts,
    ) {
        let touch = match back.sharing() {
            ShardSharing::Alone if self.order.is_in_place => return self.barrier.slot = Some(slot),
            ShardSharing::Alone => return,
            ShardSharing::Unordered => touch.unordered(),
            ShardSharing::Logged => touch,
        };
        self.claims.hold(slot, keys, touch);
    }
}

/// The hashes of a command's keys.
fn hashes_of(spec: &'static Spec, args: &[&[u8]], keyspace: Keyspace) -> impl Iterator<Item = KeyHash> {
    spec.keys(args).map(move |at| keyspace.locate(args[at]))
}

/// How a command uses its keys.
#[inline]
pub(super) fn touch_of(spec: &Spec, back: &impl CoreFacts) -> Touch {
    match spec.flags.contains(Flags::WRITE) {
        true if back.sharing() == ShardSharing::Logged => Touch::OrderedWrite,
        true => Touch::Write,
        false => Touch::Read,
    }
}
