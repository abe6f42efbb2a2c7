//! Which commands join a run, and what its cores are told about it.

use gridkv_engine::buffer::LONG_TABLE;
use gridkv_engine::command::{CommandId, Flags, Merge, Property, Route, Spec};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::primary_cores::PrimaryCores;
use gridkv_engine::reply::Reply;

use super::limits::{MOST_ARGUMENTS, MOST_BYTES, MOST_MADE};
use super::{INSISTS_AFTER, PipelineRun, RUN_BYTES, RunMark, RunReply};
use crate::frame::{Batch, FrameHead, GroupKey, NO_SLOT};
use crate::mesh::CoreId;
use crate::request::packed::{Packer, QueuedCommand, USUAL_ARGUMENTS};
use crate::request::{
    KeyPlacement, PartIndex, Request, RequestPlan, ShardSharing, SplitCommand, StartObstacle, TransactionPlan,
};
use crate::resp::{ArgumentSpan, ParsedInput, Protocol, Short, Writer};
use crate::sequence::{ClusterSequencer, KEYS_OF_MGET};
use crate::session::held::HeldCommand;
use crate::session::{
    Ahead, Backplane, CallAccounts, CommandLine, CommandOutcome, CoreFacts, Listeners, Push, ReplyMode, SequencedRuns,
    Session, SessionOrder,
};

fn writes(spec: &Spec) -> bool {
    spec.flags.contains(Flags::WRITE) || spec.has(Property::MAY_WRITE)
}

#[inline]
pub(in crate::session) fn has_runs(back: &(impl CoreFacts + SequencedRuns)) -> bool {
    back.sharing() == ShardSharing::Alone || back.sequencer() == ClusterSequencer::Present
}

/// Whether a command whose keys are on one core is plain.
#[inline]
fn is_plain(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.key_pattern(args).is_none() && spec.filled_bytes(args) <= MOST_MADE
}

/// The same for one like `MSET`. Only the whole command knows what is wrong with it.
fn is_plain_in_parts(spec: &'static Spec, args: &[&[u8]]) -> bool {
    let is_whole = match spec.step {
        1 => spec.keys(args).next().is_some(),
        step => spec.keys(args).last().is_some_and(|last| last + step as usize <= args.len()),
    };
    is_whole && args.len() < LONG_TABLE && args.iter().map(|arg| 4 + arg.len()).sum::<usize>() <= MOST_BYTES
}

/// Whether the memory and the work of a queued command have a bound, so that a promise can cover it.
fn is_bounded(spec: &'static Spec, args: &[&[u8]]) -> bool {
    match spec.route_of(args) {
        // One like `HMGET` may ask for the same long element again and again.
        Route::Key if args.len() > 3 && spec.shows_elements() && spec.flags.contains(Flags::FAST) => false,
        Route::Key => is_plain(spec, args) && !(writes(spec) && (spec.scans() || spec.may_be_prepared(args))),
        Route::Split(_) => is_plain_in_parts(spec, args),
        _ => false,
    }
}

/// The same for a transaction. Its cores know only the present values, so it may show little of what it makes itself.
/// `fits` may refuse a command, too.
pub(in crate::session) fn are_bounded(
    queue: &[QueuedCommand],
    mut fits: impl FnMut(&'static Spec, &[&[u8]]) -> bool,
) -> bool {
    let (mut args, mut made, mut shown) = (Vec::with_capacity(USUAL_ARGUMENTS), 0, 0);
    queue.iter().all(|step| {
        let (spec, args) = (step.spec, borrowed(step, &mut args));
        if !is_bounded(spec, args) || !fits(spec, args) {
            return false;
        }
        if spec.has(Property::LONG_REPLY) || spec.shows_elements() {
            shown += made * spec.keys(args).count();
        }
        if writes(spec) {
            made += args.iter().map(|arg| arg.len()).sum::<usize>() + spec.filled_bytes(args);
        }
        shown <= MOST_MADE
    })
}

impl PipelineRun {
    /// Makes a place for the reply to a further request, and returns the head of its frames.
    #[inline]
    fn expect(&mut self, hash: KeyHash, reply: RunReply) -> FrameHead {
        let slot = self.replies.len() as u32;
        self.replies.push((self.said.len() as u32, reply));
        FrameHead { hash: hash.0, slot, ..self.head }
    }

    /// The core that will run a request for this key: one of this node, or of a sequencer.
    #[inline(always)]
    fn core_of(&self, hash: KeyHash, placement: &KeyPlacement) -> CoreId {
        let Some(cores) = &self.terms.remote_cores else { return placement.owner_of(hash) };
        CoreId(cores.of(placement.keyspace().shard(hash)))
    }

    /// Whether one core has the primaries of all these keys.
    fn are_on_one_core<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, placement: &KeyPlacement) -> bool {
        let mut cores = keys.map(|key| self.core_of(placement.keyspace().locate(key), placement));
        self.terms.remote_cores.as_ref().is_some_and(|all| all.count() == 1)
            || cores.next().is_none_or(|first| cores.all(|core| core == first))
    }

    /// Where the frame of a request for this key goes.
    #[inline(always)]
    fn part_for<'b>(
        &self,
        hash: KeyHash,
        writes: bool,
        back: &'b mut (impl CoreFacts + SequencedRuns),
    ) -> &'b mut Batch {
        let owner = back.placement().owner_of(hash);
        if self.terms.is_remote() { back.remote_part(owner) } else { back.sequenced_part(owner, writes) }
    }

    /// No request so far may be refused after a later one has run.
    #[inline]
    fn on_write(&mut self) {
        (self.terms.firm, self.terms.costs) = (self.replies.len() as u32, self.costs);
    }

    fn add_array(&mut self, len: usize) {
        if self.reply_mode == ReplyMode::On {
            Writer::new(Protocol::from_flag(self.head.flag), &mut self.said).array(len);
        }
    }

    #[inline(always)]
    fn add_key(&mut self, slot: u32, (hash, key): (KeyHash, &[u8]), back: &mut (impl CoreFacts + SequencedRuns)) {
        let (index, head) = (self.expect(hash, RunReply::Missing).slot, FrameHead { slot, flag: 0, ..self.head });
        let part = self.part_for(hash, false, back);
        part.push_keys(&head, [GroupKey { hash: hash.0, index, bytes: key }].into_iter());
        (self.missing, self.costs.strings) = (self.missing + 1, self.costs.strings + 1);
    }

    #[inline(always)]
    fn add_request(
        &mut self,
        (hash, request): (KeyHash, Request<'_>),
        writes: bool,
        back: &mut (impl CoreFacts + SequencedRuns + CallAccounts),
    ) {
        let head = self.expect(hash, RunReply::Missing);
        request.write(head, self.part_for(hash, writes, back));
        self.missing += 1;
        if writes {
            self.on_write();
        }
    }

    fn add_command(
        &mut self,
        (spec, args): CommandLine<'_>,
        hash: KeyHash,
        back: &mut (impl CoreFacts + SequencedRuns + CallAccounts),
    ) {
        self.costs.add(spec, args);
        let request = Request::Command(spec, args, Some(Protocol::from_flag(self.head.flag)));
        self.add_request((hash, request), writes(spec), back);
    }

    /// Adds a command with several keys for a sequencer.
    fn add_whole(&mut self, (spec, args): CommandLine<'_>, back: &mut (impl CoreFacts + SequencedRuns + CallAccounts)) {
        if !self.are_on_one_core(spec.keys(args).map(|at| args[at]), back.placement()) {
            (self.terms.remote_cores, self.terms.needs_remote_reads) = (Some(PrimaryCores::default()), true);
        }
        let first = spec.keys(args).next().map_or(KeyHash::MIN, |at| back.placement().keyspace().locate(args[at]));
        self.add_command((spec, args), first, back);
    }

    /// Gives each core its part of a command.
    fn add_in_parts(
        &mut self,
        (spec, args): CommandLine<'_>,
        merge: Merge,
        back: &mut (impl CoreFacts + SequencedRuns + CallAccounts),
    ) {
        if self.terms.is_remote() && self.are_on_one_core(spec.keys(args).map(|at| args[at]), back.placement()) {
            return self.add_whole((spec, args), back);
        }
        let mut call = back.begin_parts(spec, args);
        // A sample stays due until it has ended, so all commands of its run would be timed.
        call.is_sample.take_if(|is_sample| *is_sample && self.missing > 0);
        let (placement, protocol) = (back.placement(), Protocol::from_flag(self.head.flag));
        let keyspace = placement.keyspace();
        if merge == Merge::Array && call.is_sample.is_none() && !self.terms.is_remote() {
            self.add_array(args.len() - 1);
            args[1..].iter().for_each(|key| self.add_key(KEYS_OF_MGET, (keyspace.locate(key), key), back));
            return self.reads.push((self.end.input, call));
        }
        self.costs.add(spec, args);
        let split = SplitCommand::new(spec, args, keyspace, |hash| self.core_of(hash, placement).0);
        let first = PartIndex::of(&call, 0);
        let head = self.expect(KeyHash::MIN, RunReply::Parts(self.parted.len()));
        self.parted.push((split.gathering(merge), call));
        for (index, part) in (first..).zip(split.parts()) {
            let (head, request) = (FrameHead { hash: part.hash.0, index, ..head }, (spec, &part.args));
            Request::Command(request.0, request.1, Some(protocol))
                .write(head, self.part_for(part.hash, writes(spec), back));
            self.missing += 1;
        }
        if writes(spec) {
            self.on_write();
        }
    }

    /// The requests from this one on are done all or none, if one of them writes.
    fn hold_together(&mut self, first: u32) {
        // A sequencer runs a single request all or none by itself.
        let is_single = || matches!(self.replies[first as usize..], [(_, RunReply::Missing)]);
        if self.terms.firm > first && !(self.terms.is_remote() && is_single()) {
            self.on_write();
            self.terms.wholes.push(first..self.terms.firm);
        }
    }
}

impl Session {
    /// Begins a run without commands. Returns false if the core takes none now.
    pub(in crate::session) fn open_run(&mut self, back: &mut (impl CoreFacts + SequencedRuns + Listeners)) -> bool {
        let Some(head) = back.begin_run() else { return false };
        let run = self.sequenced.get_or_insert_default();
        run.head = FrameHead { flag: self.client.protocol.flag(), ..head };
        (run.is_open, run.reply_mode) = (true, self.reply_mode);
        (run.terms.conn, run.terms.is_ordered) = (head.conn, self.order.way == SessionOrder::InRuns);
        run.exception_until = (self.listening.is_tracking && back.has_exception()).then_some(0);
        run.terms.is_insistent = self.runs.refusals >= INSISTS_AFTER;
        run.terms.lock_waits = self.runs.refusals;
        let is_remote = back.sharing() != ShardSharing::Alone;
        run.terms.remote_cores = is_remote.then(|| back.primary_cores());
        true
    }

    /// The open run, for a command that will have requests.
    fn join_run(&mut self) -> &mut PipelineRun {
        let run = self.sequenced.as_mut().expect("a run is open");
        run.starts.push(run.end);
        run
    }

    /// Whether a command over several cores may open a run.
    fn may_open_run(&mut self, back: &(impl CoreFacts + SequencedRuns)) -> bool {
        has_runs(back) && !self.is_waiting() && !std::mem::take(&mut self.runs.goes_alone)
    }

    /// Adds a command like `MSET` to the open run, or opens one. `None` if it needs a task.
    pub(in crate::session) fn sequence(
        &mut self,
        call @ (spec, args): CommandLine<'_>,
        merge: Merge,
        back: &mut (impl CoreFacts + SequencedRuns + Listeners + CallAccounts),
    ) -> Option<CommandOutcome> {
        if !is_plain_in_parts(spec, args) || !self.is_drafting() && !self.may_open_run(back) {
            return None;
        } else if !self.is_drafting() && !self.open_run(back) {
            return Some(CommandOutcome::Later);
        }
        let run = self.join_run();
        run.add_in_parts(call, merge, back);
        run.hold_together(run.end.replies);
        Some(CommandOutcome::Done)
    }

    /// Adds a command with this plan to the open run. It waits unless it is plain, or has no effect but its reply.
    #[inline(never)]
    pub(in crate::session) fn draft(
        &mut self,
        call @ (spec, args): CommandLine<'_>,
        plan: RequestPlan,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let is_ordered = self.order.way == SessionOrder::InRuns;
        let remote = self.sequenced.as_ref().filter(|run| run.terms.is_remote());
        match (plan, spec.route_of(args)) {
            // Under `loose`, keys with one owner on this node may have several primaries.
            (RequestPlan::Owner(_), Route::Split(merge))
                if remote.is_some() && back.placement().together.is_loose() =>
            {
                self.sequence(call, merge, back).unwrap_or(CommandOutcome::Later)
            }
            (RequestPlan::Owner(hash), route)
                if is_plain(spec, args) && (is_ordered || matches!(route, Route::Split(_))) =>
            {
                self.join_run().add_command(call, hash, back);
                CommandOutcome::Done
            }
            (RequestPlan::Coordinated | RequestPlan::Split(_), Route::Split(merge)) => {
                self.sequence(call, merge, back).unwrap_or(CommandOutcome::Later)
            }
            (RequestPlan::Coordinated, Route::Shard) if is_ordered && is_plain(spec, args) && remote.is_some() => {
                self.join_run().add_whole(call, back);
                CommandOutcome::Done
            }
            // A pop behind a write has its first attempt in the run. If it has to wait, it is refused, and comes first.
            (RequestPlan::Wait, _)
                if writes(spec) && spec.group != "stream" && remote.is_some_and(|run| run.terms.firm > 0) =>
            {
                self.join_run().add_whole(call, back);
                CommandOutcome::Done
            }
            // Its session publishes it when the run has ended.
            (RequestPlan::Node, _)
                if spec.has(Property::PUBLISHES)
                    && is_ordered
                    && self.plain
                    && remote.is_some_and(|run| run.missing > 0) =>
            {
                let message = HeldCommand::message(call, &self.client);
                let run = self.join_run();
                run.expect(KeyHash::MIN, RunReply::Message);
                run.held_apart += message.bytes();
                run.messages.push_back(message);
                CommandOutcome::Done
            }
            (RequestPlan::Session, _) if stays_in_run(spec) => self.own(spec, args, back, out),
            _ => CommandOutcome::Later,
        }
    }

    /// Adds the queued transaction to the open run, or opens one. `None` if it goes another way.
    pub(in crate::session) fn sequence_transaction(
        &mut self,
        plan: TransactionPlan,
        back: &mut (impl CoreFacts + SequencedRuns + Listeners + CallAccounts),
    ) -> Option<CommandOutcome> {
        let (multi, is_open) = (self.transaction.multi.as_ref()?, self.is_drafting());
        let is_meant = plan == TransactionPlan::Coordinated || is_open && matches!(plan, TransactionPlan::Owner(_));
        let is_plain = is_meant
            && has_runs(back)
            && self.transaction.watched.is_empty()
            && multi.bytes <= MOST_BYTES
            && are_bounded(&multi.queue, |_, _| true);
        if !is_plain || !is_open && !self.may_open_run(back) {
            return is_open.then_some(CommandOutcome::Later);
        } else if !is_open && !self.open_run(back) {
            return Some(CommandOutcome::Later);
        }
        let multi = self.end_multi()?;
        self.join_run();
        let mut run = self.sequenced.take()?;
        let is_packed = run.terms.is_remote()
            && multi.queue.iter().any(|step| writes(step.spec))
            && run.are_on_one_core(QueuedCommand::keys(&multi.queue, &[]), back.placement());
        match is_packed {
            true => self.add_packed(&mut run, &multi.queue, back),
            false => self.add_steps(&mut run, &multi.queue, back),
        }
        run.held_apart += multi.bytes;
        run.transactions.push((run.end.input, multi));
        self.sequenced = Some(run);
        Some(CommandOutcome::Done)
    }

    /// Adds a transaction as one request, so that the core of a sequencer can undo it at a limit.
    fn add_packed(
        &self,
        run: &mut PipelineRun,
        queue: &[QueuedCommand],
        back: &mut (impl CoreFacts + SequencedRuns + CallAccounts),
    ) {
        let mut packer = Packer::default();
        for step in queue {
            match self.obstacle_at_exec(step, None, back) {
                Some(StartObstacle::Refused(refusal)) => packer.raw(format!("-{}\r\n", refusal.text()).as_bytes()),
                _ => packer.command(step.spec, &step.args),
            }
        }
        let written = queue
            .iter()
            .filter(|step| writes(step.spec))
            .flat_map(|step| QueuedCommand::keys(std::slice::from_ref(step), &[]))
            .next();
        let hash = written.map_or(KeyHash::MIN, |key| back.placement().keyspace().locate(key));
        run.add_request((hash, Request::Exec(&packer.into_bytes(), self.client.protocol)), true, back);
    }

    /// Adds the commands of a transaction.
    fn add_steps(
        &self,
        run: &mut PipelineRun,
        queue: &[QueuedCommand],
        back: &mut (impl CoreFacts + SequencedRuns + CallAccounts),
    ) {
        let here =
            |run: &PipelineRun| RunMark { replies: run.replies.len() as u32, said: run.said.len() as u32, ..run.end };
        let first = here(run);
        run.add_array(queue.len());
        let mut args = Vec::with_capacity(USUAL_ARGUMENTS);
        for step in queue {
            // The EXEC has passed any pause just now.
            if let Some(StartObstacle::Refused(refusal)) = self.obstacle_at_exec(step, None, back) {
                let (protocol, is_heard) = (self.client.protocol, run.reply_mode == ReplyMode::On);
                is_heard.then(|| Writer::new(protocol, &mut run.said).error(refusal.text()));
                continue;
            }
            let call @ (spec, args) = (step.spec, borrowed(step, &mut args));
            run.costs.walks |= spec.shows_elements() && !spec.flags.contains(Flags::FAST);
            match (back.placement().plan(ShardSharing::Alone, spec, args, false), spec.route_of(args)) {
                (_, Route::Split(merge)) if run.terms.is_remote() => run.add_in_parts(call, merge, back),
                (Ok(RequestPlan::Owner(hash)), _) => run.add_command(call, hash, back),
                (_, Route::Split(merge)) => run.add_in_parts(call, merge, back),
                _ => unreachable!("a bounded command has one key, or independent ones"),
            }
        }
        run.hold_together(run.end.replies);
        if run.terms.is_remote() && here(run).replies > first.replies {
            run.arrays.push_back((first, here(run)));
        }
    }

    /// Takes a push for the client while a run is drafted: what its present command has invalidated.
    pub(in crate::session) fn push_in_run(&mut self, push: Push<'_>) {
        let (protocol, is_subscribed) = (self.client.protocol, self.listening.is_subscribed);
        let run = self.sequenced.as_mut().expect("a run is open");
        let start = run.said.len();
        push.write(protocol, is_subscribed, &mut run.said);
        run.invalidations.push((run.end.input, run.said[start..].to_vec()));
    }

    /// Fills the open run from the input, which begins with it, and sends it. Its first command has `first` bytes; 0 if
    /// it has none yet. Returns the bytes of the input that are done with: none, unless no core is needed.
    #[inline(never)]
    pub(in crate::session) fn fill_run(
        &mut self,
        (input, first): (&[u8], usize),
        (spans, is_fast): (&mut Vec<ArgumentSpan>, bool),
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> usize {
        let begun = self.client.commands - u64::from(first > 0);
        let (mut at, most) = (first, self.runs.most_requests.filter(|_| self.is_repeating()).unwrap_or(usize::MAX));
        // The next command would be heard, unlike the first.
        let goes_on = self.sequenced.as_ref().is_some_and(|run| run.reply_mode != ReplyMode::SkipNext);
        let (input, mut said) = (&input[..input.len().min(2 * RUN_BYTES).max(first)], Vec::new());
        let takes_short = is_fast && self.order.way == SessionOrder::InRuns;
        loop {
            let mut run = self.sequenced.take().expect("a run is open");
            run.said.append(&mut said);
            run.end = run.mark(at, self.client.commands - begun);
            if run.exception_until.is_some() && back.has_exception() {
                run.exception_until = Some(run.end.input);
            }
            if takes_short && self.plain && goes_on {
                at = self.draft_short(&mut run, (input, at), most, back);
            }
            let is_full = at >= input.len().min(RUN_BYTES) || run.replies.len() >= most || at > 0 && !goes_on;
            self.sequenced = Some(run);
            let Some(len) = (!is_full).then(|| self.draft_next(&input[at..], spans, back, &mut said)).flatten() else {
                break;
            };
            at += len;
        }
        self.send_run(back, out)
    }

    /// Adds GETs and SETs in their usual form. Returns the offset of the next command.
    #[inline]
    fn draft_short(
        &mut self,
        run: &mut PipelineRun,
        (input, mut at): (&[u8], usize),
        most: usize,
        back: &mut (impl CoreFacts + SequencedRuns + CallAccounts),
    ) -> usize {
        let (database, max_key) = (self.client.database, back.limits().max_key);
        while at < RUN_BYTES
            && run.replies.len() < most
            && let Some(Short { key, value, consumed }) = self.input.decoder.short(&input[at..], &back.limits().wire)
            && self.may_run_short(key.of(&input[at..]), value.is_some())
        {
            self.input.inner_keys.clear();
            let command = Ahead::new(input, at, (key, value), database, &mut self.input.inner_keys, back);
            let key = command.key.of(if command.made { &self.input.inner_keys } else { &input[at..] });
            if key.len() > max_key {
                break;
            }
            run.starts.push(run.end);
            match value {
                None => run.add_key(NO_SLOT, (command.hash, key), back),
                Some(value) => {
                    run.add_request((command.hash, Request::Set(key, value.of(&input[at..]), 0)), true, back)
                }
            }
            at += consumed;
            self.client.last = Some(if value.is_some() { CommandId::SET } else { CommandId::GET });
            self.client.commands += 1;
            run.end = run.mark(at, u64::from(run.end.commands) + 1);
        }
        self.input.inner_keys.clear();
        at
    }

    /// Offers the run any next command. Returns its bytes if the run has taken it.
    fn draft_next(
        &mut self,
        input: &[u8],
        spans: &mut Vec<ArgumentSpan>,
        back: &mut impl Backplane,
        said: &mut Vec<u8>,
    ) -> Option<usize> {
        let (len, outcome) = match self.input.decoder.parse(input, &back.limits().wire, spans) {
            Ok(ParsedInput::Command { consumed }) if consumed <= RUN_BYTES && spans.len() <= MOST_ARGUMENTS => {
                (consumed, self.dispatch(spans, input, back, said))
            }
            Ok(ParsedInput::Line { consumed }) if spans.len() <= MOST_ARGUMENTS => {
                let line = self.input.decoder.line().to_vec();
                (consumed, self.dispatch(spans, &line, back, said))
            }
            Ok(ParsedInput::Nothing { consumed }) => (consumed, CommandOutcome::Done),
            _ => (0, CommandOutcome::Later),
        };
        if outcome == CommandOutcome::Later {
            self.input.decoder.reset();
        }
        (outcome == CommandOutcome::Done).then_some(len)
    }

    fn send_run(&mut self, back: &mut (impl SequencedRuns + CallAccounts), out: &mut Vec<u8>) -> usize {
        let mut run = self.sequenced.take().expect("a run is open");
        run.is_open = false;
        let mut done = 0;
        if run.missing > 0 {
            run.terms.is_lone = run.starts.len() == 1;
            back.send_run(&run.terms);
            self.barrier.batch = Some(self.open_barrier());
        } else {
            out.extend_from_slice(&run.said);
            run.transactions.iter().for_each(|_| back.end(CommandId::EXEC.spec(), &[], crate::request::CallEnd::Done));
            done = run.end.input as usize;
            run.clear();
        }
        self.sequenced = Some(run);
        done
    }
}

impl PipelineRun {
    /// Its present end, behind so many bytes and commands.
    #[inline]
    fn mark(&self, input: usize, commands: u64) -> RunMark {
        let (replies, said) = (self.replies.len() as u32, self.said.len() as u32);
        RunMark { replies, commands: commands as u32, input: input as u32, said }
    }
}

/// Whether a command of the session may stand between those of a run.
pub(in crate::session) fn stays_in_run(spec: &Spec) -> bool {
    spec.id == CommandId::EXEC
        || spec.has(Property::STATELESS) && spec.flags.contains(Flags::FAST)
        || spec.name == "multi"
}

fn borrowed<'a, 'q>(step: &'q QueuedCommand, args: &'a mut Vec<&'q [u8]>) -> &'a [&'q [u8]] {
    args.clear();
    args.extend(step.args.iter().map(Vec::as_slice));
    args
}
