//! MULTI, EXEC and WATCH.
//!
//! Not here: where a transaction runs, and whether as a whole ([`crate::request`]).

use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::{CommandId, Route, Spec};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::Reply;

use super::claims::Touch;
use super::commands::OwnResult;
use super::memory::{self, MemoryVerdict};
use super::route::touch_of;
use super::transaction::{ClientChoices, Watching, bytes_of};
use super::{
    Backplane, CallAccounts, CommandOutcome, CoreFacts, KeyedRequests, Multi, ReplyMemory, ReplyMode, Session,
    SessionNote, sentinel,
};
use crate::budget::{FREE_BYTES, MemoryNeed};
use crate::mesh::CoreId;
use crate::request::packed::{Packer, QueuedCommand, USUAL_ARGUMENTS, Watched, WatchedState, discarded};
use crate::request::{
    CallEnd, CallRefusal, ClientAccess, PausedCommands, Request, ShardSharing, StartObstacle, TransactionPlan, numbered,
};

/// Most bytes of replies to the session's own commands in a transaction.
const MAX_ANSWERED: usize = 16 << 20;
/// Most keys that a connection may watch. Each new key is compared with all others, so that none is watched twice.
const MAX_WATCHED: usize = 4096;
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// Whether the reply to an EXEC shows that the commands ran: it is neither null nor an error.
pub(super) fn has_run(answer: &[u8]) -> bool {
    answer.starts_with(b"*") && !answer.starts_with(b"*-")
}

/// The arguments of a queued command. Nothing blocks in a transaction: it gets the number of replicas at once.
fn without_waiting(step: &QueuedCommand) -> Vec<&[u8]> {
    let mut args: Vec<&[u8]> = step.args.iter().map(Vec::as_slice).collect();
    if step.spec.name == "wait" && parse_i64(args[1]).is_some() {
        args[1] = b"0";
    } else if step.spec.name == "waitaof"
        && matches!((parse_i64(args[1]), parse_i64(args[2])), (Some(0 | 1), Some(0..)))
    {
        args[1..3].fill(b"0");
    }
    args
}

impl Session {
    /// Queues a command for EXEC.
    pub(super) fn queue(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut (impl CoreFacts + ReplyMemory + CallAccounts),
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let limits = back.limits();
        let (most, most_bytes) = (limits.multi_queue, limits.query_buffer);
        let Some(multi) = &self.transaction.multi else { return CommandOutcome::Done };
        let bytes = if multi.broken { 0 } else { bytes_of(args) };
        if multi.queue.len() >= most || multi.bytes + bytes > most_bytes {
            let text =
                format!("ERR a transaction may queue {most} commands and {most_bytes} bytes; send fewer at once");
            self.refuse(&text, back, out);
            return CommandOutcome::Done;
        }
        let need = if multi.broken { MemoryNeed::default() } else { memory::of_copy(multi.bytes, args) };
        if let Some(step) = self.lacks_for_copy(need, back, out) {
            return step;
        }
        let Some(multi) = &mut self.transaction.multi else { return CommandOutcome::Done };
        multi.bytes += bytes;
        if spec.name == "select"
            && let Ok(database) = numbered(args[1], back.databases())
        {
            multi.database = database;
        }
        if !multi.broken {
            multi.queue.push(QueuedCommand { spec, args: args.iter().map(|arg| arg.to_vec()).collect() });
        }
        self.reply(out, |out| out.extend_from_slice(b"+QUEUED\r\n"));
        CommandOutcome::Done
    }

    pub(super) fn multi(&mut self) -> OwnResult {
        if self.transaction.multi.is_some() {
            // As in Redis, this does not abort the transaction.
            return Err("ERR MULTI calls can not be nested".into());
        }
        self.transaction.multi = Some(Multi { database: self.client.database, ..Multi::default() });
        self.update_plain();
        Ok(())
    }

    pub(super) fn end_multi(&mut self) -> Option<Multi> {
        let multi = self.transaction.multi.take();
        self.forget_watched();
        self.update_plain();
        multi
    }

    pub(super) fn forget_watched(&mut self) {
        (self.transaction.watched, self.transaction.watched_bytes) = (Vec::new(), 0);
    }

    /// The memory that the commands of a transaction need on the way to `owner`, and for their replies.
    fn need_of_queue(&self, queue: &[QueuedCommand], owner: Option<CoreId>, back: &mut impl ReplyMemory) -> MemoryNeed {
        let (mut need, mut args) = (MemoryNeed::default(), Vec::with_capacity(USUAL_ARGUMENTS));
        for step in queue {
            args.clear();
            args.extend(step.args.iter().map(Vec::as_slice));
            need = need.and(match (step.spec.route, owner) {
                (Route::Session, _) => memory::of_own(step.spec, &args),
                (Route::Node, _) => back.need_of_task(step.spec, &args),
                // A task asks for the others while they run.
                (_, None) => MemoryNeed::default(),
                (_, Some(owner)) => back.need_of(owner, KeyHash::MIN, &Request::Command(step.spec, &args, None)),
            });
        }
        need
    }

    pub(super) fn watch(
        &mut self,
        args: &[&[u8]],
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> OwnResult<CommandOutcome> {
        if self.transaction.multi.is_some() {
            return Err("ERR WATCH inside MULTI is not allowed".into());
        }
        // Versions are matched by position, so only one WATCH may wait at a time.
        if self.replies.open() > 0 {
            return Ok(CommandOutcome::Later);
        }
        if self.transaction.watched.len() + args.len() - 1 > MAX_WATCHED {
            return Err("ERR a connection may watch 4096 keys".into());
        }
        match self.reserve_copy(memory::of_copy(self.transaction.watched_bytes, &args[1..]), back, out) {
            MemoryVerdict::Granted => {}
            MemoryVerdict::Later => return Ok(CommandOutcome::Later),
            MemoryVerdict::Refused(why) => return Err(why.into_string().into()),
        }
        let keyspace = back.placement().keyspace();
        let known = self.transaction.watched.len();
        for &key in &args[1..] {
            let hash = keyspace.locate(key);
            if !self.transaction.watched.iter().any(|watched| watched.hash == hash && watched.key == key) {
                self.transaction.watched.push(Watched { key: key.to_vec(), hash, state: WatchedState::Absent });
            }
        }
        if !self.transaction.watched[known..].iter().all(|key| {
            let owner = back.placement().owner_of(key.hash);
            back.runs(owner) || back.has_room(owner)
        }) {
            self.transaction.watched.truncate(known);
            return Ok(CommandOutcome::Later);
        }
        self.transaction.watched_bytes +=
            self.transaction.watched[known..].iter().map(|key| bytes_of(&[&key.key])).sum::<usize>();
        let remote = self.transaction.watched[known..]
            .iter()
            .filter(|key| !back.runs(back.placement().owner_of(key.hash)))
            .count() as u32;
        for key in &mut self.transaction.watched[known..] {
            if back.runs(back.placement().owner_of(key.hash)) {
                key.state = back.watch(key.hash, &key.key);
            }
        }
        if remote == 0 {
            self.ok(out);
            return Ok(CommandOutcome::Done);
        }
        let slot = self.open_barrier();
        for (at, key) in self.transaction.watched.iter().enumerate().skip(known) {
            let owner = back.placement().owner_of(key.hash);
            if !back.runs(owner) {
                back.send(owner, key.hash, slot, at as u32, Request::Version(&key.key));
            }
        }
        self.transaction.watching = Some(Watching { slot, missing: remote, known, failed: None });
        Ok(CommandOutcome::Done)
    }

    /// Handles EXEC. One that is passed on as a whole is accounted where it ends.
    pub(super) fn exec(&mut self, back: &mut impl Backplane, out: &mut Vec<u8>) -> CommandOutcome {
        if !self.transaction.watched.is_empty() && self.is_drafting() {
            // Even an EXEC that fails would end the WATCH, and the run may be repeated.
            return CommandOutcome::Later;
        }
        let plan = self.plan_exec(back);
        if let Ok(plan) = plan
            && let Some(outcome) = self.sequence_transaction(plan, back)
        {
            return outcome;
        }
        let begun = plan.and_then(|plan| match plan {
            TransactionPlan::Coordinated => self.exec_whole(true, None, back, out),
            // Otherwise every other transaction of two random keys on two cores would end the batch.
            TransactionPlan::Owner(Some(_))
                if self.barrier.batch.is_some() && back.sharing() == ShardSharing::Alone =>
            {
                self.exec_whole(true, None, back, out)
            }
            _ if self.barrier.batch.is_some() => Ok(CommandOutcome::Later),
            TransactionPlan::Owner(hash) => self.exec_whole(false, hash, back, out),
            TransactionPlan::InParts { cause: Some(cause) } if back.refuses_parts() => {
                Err(discarded(&cause.refusal()).into())
            }
            TransactionPlan::InParts { cause } => {
                if cause.is_some() {
                    back.note(SessionNote::TransactionInParts);
                }
                let Multi { queue, bytes, .. } = self.end_multi().expect("it is planned");
                self.say(out, |w| w.array(queue.len()));
                self.transaction.is_pausing = queue.iter().any(|step| step.spec.name == "client|pause");
                (self.transaction.running, self.transaction.running_bytes) = (queue.into(), bytes);
                back.end(CommandId::EXEC.spec(), &[], CallEnd::Done);
                Ok(CommandOutcome::Done)
            }
        });
        begun.unwrap_or_else(|error| {
            if self.transaction.multi.is_some() {
                self.end_multi();
            }
            if !self.is_repeating() {
                back.end(CommandId::EXEC.spec(), &[], CallEnd::Failed(error.text().as_bytes()));
            }
            self.say_error(error.text(), back, out);
            CommandOutcome::Done
        })
    }

    fn plan_exec(&self, back: &mut (impl CoreFacts + CallAccounts)) -> OwnResult<TransactionPlan> {
        let Multi { queue, broken, .. } = self.transaction.multi.as_ref().ok_or("ERR EXEC without MULTI")?;
        if *broken {
            return Err(ABORTED.into());
        } else if self.writes_behind_outage() {
            return Err(super::BEHIND_OUTAGE.into());
        }
        // The node may have begun to follow a primary since the commands were queued.
        queue.iter().try_for_each(|step| self.requester().may_ask(back.access(), step.spec))?;
        if let Some(why) = sentinel::refusal_of_queue(&self.client.name, queue, back.access() != ClientAccess::Full) {
            back.note(SessionNote::SentinelRefused(why));
            return Err(discarded(why).into());
        }
        Ok(back.placement().plan_transaction(back.sharing(), queue, &self.transaction.watched, true)?)
    }

    /// Passes the transaction on in one piece: to a task, or else to the core of `hash`.
    fn exec_whole(
        &mut self,
        is_task: bool,
        hash: Option<KeyHash>,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> OwnResult<CommandOutcome> {
        let (multi, protocol) = (self.transaction.multi.as_ref().expect("it is planned"), self.client.protocol);
        let owner = hash.map_or(back.here(), |hash| back.placement().owner_of(hash));
        // Without a key it touches no data.
        let own = hash.is_none() || back.runs(owner);
        let mut keys = Vec::new();
        if back.sharing() != ShardSharing::Alone && !is_task {
            keys.extend(
                QueuedCommand::keys(&multi.queue, &self.transaction.watched)
                    .map(|key| back.placement().keyspace().locate(key)),
            );
        }
        let mut touches = multi.queue.iter().map(|step| touch_of(step.spec, back));
        let touch = touches.find(|touch| *touch != Touch::Read).unwrap_or(Touch::Read);
        if self.claims.forbid_any(keys.iter().copied(), touch)
            || multi.queue.iter().any(|step| self.held.may_concern(step.spec))
            || !own && !back.has_room(owner)
            || is_task && self.is_waiting() && self.barrier.batch.is_none()
        {
            return Ok(CommandOutcome::Later);
        }
        let (need, queued_bytes) = (self.need_of_queue(&multi.queue, (!is_task).then_some(owner), back), multi.bytes);
        if need.bytes > FREE_BYTES {
            match back.reserve(need, self.is_ahead(out)) {
                MemoryVerdict::Granted => {}
                MemoryVerdict::Later => return Ok(CommandOutcome::Later),
                MemoryVerdict::Refused(why) => return Err(discarded(&why).into()),
            }
        }
        let watched = std::mem::take(&mut self.transaction.watched);
        let queue = self.end_multi().expect("seen above").queue;
        let has_own = queue.iter().any(|step| step.spec.route == Route::Session);
        let before = has_own.then(|| ClientChoices::of(&self.client));
        let Some(packed) = self.pack(&watched, queue, back) else {
            if let Some(before) = before {
                before.restore(&mut self.client, back);
            }
            return Err("EXECABORT the replies of this transaction's own commands are too large; run them apart".into());
        };
        if own && !is_task && !hash.is_some_and(|hash| back.waits(hash, &Request::Exec(&packed, protocol))) {
            let ran = self.reply(out, |out| {
                let at = out.len();
                back.exec(&packed, protocol, out);
                has_run(&out[at..])
            });
            if let Some(before) = before.filter(|_| !ran) {
                before.restore(&mut self.client, back);
            }
            return Ok(CommandOutcome::Done);
        }
        let slot = self.open_slot();
        if let Some(before) = before.filter(|before| *before != ClientChoices::of(&self.client)) {
            // Later commands depend on whether this EXEC is aborted.
            (self.transaction.before_exec, self.barrier.slot) = (Some(Box::new(before)), Some(slot));
        }
        if is_task {
            self.promise(queued_bytes + need.bytes);
            (self.barrier.slot, self.barrier.batch) =
                (Some(slot), self.transaction.before_exec.is_none().then_some(slot));
            back.start_task(slot, &self.client, CommandId::EXEC.spec(), &[b"exec", &packed]);
        } else {
            self.claim(slot, keys, touch, back);
            back.send(owner, hash.unwrap_or(KeyHash::MIN), slot, 0, Request::Exec(&packed, protocol));
        }
        Ok(CommandOutcome::Done)
    }

    /// Admits a queued command again when it is to run: rights may have changed, or the user. Accounts a refusal.
    #[inline]
    pub(super) fn obstacle_at_exec(
        &self,
        step: &QueuedCommand,
        paused: Option<PausedCommands>,
        back: &mut (impl CoreFacts + CallAccounts),
    ) -> Option<StartObstacle> {
        let obstacle =
            self.requester().admit_again((back.access(), paused, back.databases()), step.spec, &step.args).err()?;
        let StartObstacle::Refused(refusal) = obstacle else { return Some(obstacle) };
        self.log_denial(&refusal, true, back);
        let text =
            if let CallRefusal::Denied(denial) = &refusal { denial.text_at_exec() } else { refusal.text().into() };
        if !self.is_repeating() {
            back.refuse(Some(step.spec.id), text.as_bytes());
        }
        Some(StartObstacle::Refused(text.into()))
    }

    /// Runs the session's own commands now, and packs the others for the shard's owner. `None` if the replies are
    /// too large for a transaction.
    fn pack(&mut self, watched: &[Watched], queue: Vec<QueuedCommand>, back: &mut impl Backplane) -> Option<Vec<u8>> {
        let mut packer = Packer::new(watched);
        let mut answered = 0;
        for step in queue {
            // The EXEC has passed any pause just now.
            if let Some(StartObstacle::Refused(refusal)) = self.obstacle_at_exec(&step, None, back) {
                packer.raw(format!("-{}\r\n", refusal.text()).as_bytes());
            } else if step.spec.route == Route::Session {
                let args: Vec<&[u8]> = step.args.iter().map(Vec::as_slice).collect();
                let before =
                    (std::mem::take(&mut self.replies), std::mem::replace(&mut self.reply_mode, ReplyMode::On));
                let mut reply = Vec::new();
                // The memory of these replies was asked for with the transaction.
                self.run_own(step.spec, &args, back, &mut reply);
                (self.replies, self.reply_mode) = before;
                self.update_plain();
                answered += reply.len();
                if answered > MAX_ANSWERED {
                    return None;
                }
                packer.raw(&reply);
            } else if step.spec.first_key == 0 {
                packer.command_in(self.client.database, step.spec, &without_waiting(&step));
            } else {
                packer.command(step.spec, &step.args);
            }
        }
        Some(packer.into_bytes())
    }

    /// Runs the next command of an EXEC whose commands run one by one.
    pub(super) fn run_queued(&mut self, back: &mut impl Backplane, out: &mut Vec<u8>) -> CommandOutcome {
        let Some(step) = self.transaction.running.pop_front() else { return CommandOutcome::Done };
        let args = without_waiting(&step);
        self.asked = Some(step.spec.id);
        let done = match self.obstacle_at_exec(&step, back.paused().filter(|_| !self.transaction.is_pausing), back) {
            Some(StartObstacle::Paused) => {
                self.is_paused = true;
                CommandOutcome::Later
            }
            Some(StartObstacle::Refused(refusal)) => {
                self.say_error(refusal.text(), back, out);
                CommandOutcome::Done
            }
            None if step.spec.scans() && !back.has_time(step.spec, &args) => CommandOutcome::Later,
            None => self.route((step.spec, &args), false, back, out),
        };
        if done == CommandOutcome::Later {
            self.transaction.running.push_front(step);
        } else if self.transaction.running.is_empty() {
            (self.transaction.running, self.transaction.running_bytes) = Default::default();
        } else {
            self.transaction.running_bytes -= bytes_of(&step.args);
        }
        done
    }
}
