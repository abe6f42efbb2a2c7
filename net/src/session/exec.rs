//! MULTI, EXEC and WATCH.
//!
//! Not here: where a transaction runs, and whether as a whole (`exec_plan`).

use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::{self, Route, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::Reply;

use super::claims::Touch;
use super::databases::numbered;
use super::exec_plan::{self, ExecPlan, ExecRunner};
use super::memory::{self, MemoryVerdict, PER_ARGUMENT};
use super::replies::Loudness;
use super::transaction::{self, Packer, Watched, WatchedState};
use super::{
    Backplane, Blame, Client, ClientAccess, CommandOutcome, Multi, Queued, Session, Watching, sentinel, touch_of,
};
use crate::budget::{FREE_BYTES, MemoryNeed};
use crate::mesh::CoreId;
use crate::request::Request;
use crate::resp::Writer;

/// Most bytes of replies to the session's own commands in a transaction.
const MAX_ANSWERED: usize = 16 << 20;
/// Most keys that a connection may watch. Each new key is compared with all others, so that none is watched twice.
const MAX_WATCHED: usize = 4096;
const ABORTED: &str = "EXECABORT Transaction discarded because of previous errors.";

/// What the session's own commands in a transaction can change. They run before it is known whether EXEC is aborted.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClientChoices {
    database: Database,
    level: u32,
    names: [String; 3],
    flags: [bool; 2],
}

impl ClientChoices {
    fn of(client: &Client) -> ClientChoices {
        let names = [&client.name, &client.lib_name, &client.lib_ver].map(String::clone);
        ClientChoices {
            database: client.database,
            level: client.level,
            names,
            flags: [client.no_evict, client.no_touch],
        }
    }

    pub(super) fn restore(self, client: &mut Client, back: &mut impl Backplane) {
        (client.database, client.level) = (self.database, self.level);
        [client.name, client.lib_name, client.lib_ver] = self.names;
        [client.no_evict, client.no_touch] = self.flags;
        back.set_level(self.level);
    }
}

/// Whether the reply to an EXEC shows that the commands ran: it is neither null nor an error.
pub(super) fn has_run(answer: &[u8]) -> bool {
    answer.starts_with(b"*") && !answer.starts_with(b"*-")
}

/// Bytes that copies of these arguments take.
fn bytes_of(args: &[impl AsRef<[u8]>]) -> usize {
    args.iter().map(|arg| arg.as_ref().len() + PER_ARGUMENT).sum()
}

/// The arguments of a queued command. Nothing blocks in a transaction: it gets the number of replicas at once.
fn without_waiting(step: &Queued) -> Vec<&[u8]> {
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
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let limits = back.limits();
        let (most, most_bytes) = (limits.multi_queue, limits.query_buffer);
        let Some(multi) = &self.multi else { return CommandOutcome::Done };
        let bytes = if multi.broken { 0 } else { bytes_of(args) };
        if multi.queue.len() >= most || multi.bytes + bytes > most_bytes {
            let text = format!("ERR a transaction may queue {most} commands and {most_bytes} bytes; run it in parts");
            self.refuse(&text, loudness, back, out);
            return CommandOutcome::Done;
        }
        let need = if multi.broken { MemoryNeed::default() } else { memory::of_copy(multi.bytes, args) };
        if let Some(step) = self.lacks_for_copy(need, loudness, back, out) {
            return step;
        }
        let Some(multi) = &mut self.multi else { return CommandOutcome::Done };
        multi.bytes += bytes;
        if spec.name == "select"
            && let Ok(database) = numbered(args[1])
        {
            multi.database = database;
        }
        if !multi.broken {
            multi.queue.push(Queued { spec, args: args.iter().map(|arg| arg.to_vec()).collect() });
        }
        self.reply(loudness, out, |out| out.extend_from_slice(b"+QUEUED\r\n"));
        CommandOutcome::Done
    }

    pub(super) fn multi(&mut self, loudness: Loudness, back: &mut impl Backplane, out: &mut Vec<u8>) {
        if self.multi.is_some() {
            // As in Redis, this does not abort the transaction.
            let text = "ERR MULTI calls can not be nested";
            back.count_error(self.blame, text.as_bytes());
            let protocol = self.client.protocol;
            return self.reply(loudness, out, |out| Writer::new(protocol, out).error(text));
        }
        self.multi = Some(Multi { database: self.client.database, ..Multi::default() });
        self.update_plain();
        self.ok(loudness, out);
    }

    pub(super) fn discard(&mut self, loudness: Loudness, back: &mut impl Backplane, out: &mut Vec<u8>) {
        if self.multi.is_none() {
            return self.refuse("ERR DISCARD without MULTI", loudness, back, out);
        }
        self.end_multi();
        self.ok(loudness, out);
    }

    pub(super) fn end_multi(&mut self) -> Option<Multi> {
        let multi = self.multi.take();
        self.forget_watched();
        self.update_plain();
        multi
    }

    pub(super) fn forget_watched(&mut self) {
        (self.watched, self.watched_bytes) = (Vec::new(), 0);
    }

    /// The memory that the commands of a transaction need on the way to `owner`, and for their replies.
    fn need_of_queue(&self, queue: &[Queued], owner: Option<CoreId>, back: &mut impl Backplane) -> MemoryNeed {
        let (mut need, mut args) = (MemoryNeed::default(), Vec::new());
        for step in queue {
            args.clear();
            args.extend(step.args.iter().map(Vec::as_slice));
            need = need.and(match (step.spec.route, owner) {
                (Route::Session, _) => memory::of_own(step.spec, &args),
                (Route::Node, _) => back.need_of_node(step.spec, &args),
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
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if self.multi.is_some() {
            let text = "ERR WATCH inside MULTI is not allowed";
            back.count_error(self.blame, text.as_bytes());
            let protocol = self.client.protocol;
            self.reply(loudness, out, |out| Writer::new(protocol, out).error(text));
            return CommandOutcome::Done;
        }
        // Versions are matched by position, so only one WATCH may wait at a time.
        if self.replies.open() > 0 {
            return CommandOutcome::Later;
        }
        if self.watched.len() + args.len() - 1 > MAX_WATCHED {
            self.refuse("ERR a connection may watch 4096 keys", loudness, back, out);
            return CommandOutcome::Done;
        }
        if let Some(step) = self.lacks_for_copy(memory::of_copy(self.watched_bytes, &args[1..]), loudness, back, out) {
            return step;
        }
        let keyspace = back.keyspace();
        let known = self.watched.len();
        for &key in &args[1..] {
            let hash = keyspace.locate(key);
            if !self.watched.iter().any(|watched| watched.hash == hash && watched.key == key) {
                self.watched.push(Watched { key: key.to_vec(), hash, state: WatchedState::Absent });
            }
        }
        if !self.watched[known..].iter().all(|key| {
            let owner = back.owner(key.hash);
            back.runs(owner) || back.has_room(owner)
        }) {
            self.watched.truncate(known);
            return CommandOutcome::Later;
        }
        self.watched_bytes += self.watched[known..].iter().map(|key| bytes_of(&[&key.key])).sum::<usize>();
        let remote = self.watched[known..].iter().filter(|key| !back.runs(back.owner(key.hash))).count() as u32;
        for key in &mut self.watched[known..] {
            if back.runs(back.owner(key.hash)) {
                key.state = back.version(key.hash, &key.key).into();
            }
        }
        if remote == 0 {
            self.ok(loudness, out);
            return CommandOutcome::Done;
        }
        let slot = self.replies.wait(self.client.protocol, loudness);
        for (at, key) in self.watched.iter().enumerate().skip(known) {
            let owner = back.owner(key.hash);
            if !back.runs(owner) {
                back.send(owner, key.hash, slot, at as u32, Request::Version(&key.key));
            }
        }
        self.watching = Some(Watching { slot, missing: remote, known, failed: None });
        self.barrier = Some(slot);
        CommandOutcome::Done
    }

    pub(super) fn exec(&mut self, loudness: Loudness, back: &mut impl Backplane, out: &mut Vec<u8>) -> CommandOutcome {
        let Some(multi) = &self.multi else {
            self.refuse("ERR EXEC without MULTI", loudness, back, out);
            return CommandOutcome::Done;
        };
        if multi.broken {
            self.end_multi();
            self.refuse(ABORTED, loudness, back, out);
            return CommandOutcome::Done;
        }
        // The node may have begun to follow a primary since the commands were queued.
        if let Some(text) = multi.queue.iter().find_map(|step| self.withheld(step.spec.flags, back)) {
            self.end_multi();
            self.refuse(text, loudness, back, out);
            return CommandOutcome::Done;
        }
        if let Some(why) =
            sentinel::refusal_of_queue(&self.client.name, &multi.queue, back.access() != ClientAccess::Full)
        {
            self.end_multi();
            back.refused_sentinel(why);
            self.refuse(&transaction::discarded(why), loudness, back, out);
            return CommandOutcome::Done;
        }
        match exec_plan::plan(&multi.queue, &self.watched, back) {
            ExecPlan::Refuse(text) => {
                self.end_multi();
                self.refuse(&text, loudness, back, out);
            }
            ExecPlan::Whole(runner) => return self.exec_whole(runner, loudness, back, out),
            ExecPlan::InParts { has_keys } => {
                if has_keys {
                    back.count_split_transaction();
                }
                let Multi { queue, bytes, .. } = self.end_multi().expect("seen above");
                let (len, protocol) = (queue.len(), self.client.protocol);
                self.running_bytes = bytes;
                self.reply(loudness, out, |out| Writer::new(protocol, out).array(len));
                self.running = queue.into();
            }
        }
        CommandOutcome::Done
    }

    /// Passes the transaction on in one piece.
    fn exec_whole(
        &mut self,
        runner: ExecRunner,
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let (multi, protocol) = (self.multi.as_ref().expect("it is planned"), self.client.protocol);
        let (is_task, hash) = match runner {
            ExecRunner::Owner(hash) => (false, hash),
            ExecRunner::Task => (true, None),
        };
        let owner = hash.map_or(back.here(), |hash| back.owner(hash));
        // Without a key it touches no data.
        let own = hash.is_none() || back.runs(owner);
        let mut keys = Vec::new();
        if back.may_overtake() && !is_task {
            keys.extend(exec_plan::keys(&multi.queue, &self.watched).map(|key| back.keyspace().locate(key)));
        }
        let mut touches = multi.queue.iter().map(|step| touch_of(step.spec, back));
        let touch = touches.find(|touch| *touch != Touch::Read).unwrap_or(Touch::Read);
        if self.are_claimed(keys.iter().copied(), touch)
            || !own && !back.has_room(owner)
            || is_task && self.is_waiting()
        {
            return CommandOutcome::Later;
        }
        let (need, queued_bytes) = (self.need_of_queue(&multi.queue, (!is_task).then_some(owner), back), multi.bytes);
        if need.bytes > FREE_BYTES {
            match back.reserve(need, self.is_ahead(out)) {
                MemoryVerdict::Granted => {}
                MemoryVerdict::Later => return CommandOutcome::Later,
                MemoryVerdict::Refused(why) => {
                    self.end_multi();
                    self.refuse(&transaction::discarded(&why), loudness, back, out);
                    return CommandOutcome::Done;
                }
            }
        }
        let watched = std::mem::take(&mut self.watched);
        let queue = self.end_multi().expect("seen above").queue;
        let has_own = queue.iter().any(|step| step.spec.route == Route::Session);
        let before = has_own.then(|| ClientChoices::of(&self.client));
        let Some(packed) = self.pack(&watched, queue, back) else {
            if let Some(before) = before {
                before.restore(&mut self.client, back);
            }
            let text = "EXECABORT the replies of this transaction's own commands are too large; run them apart";
            self.refuse(text, loudness, back, out);
            return CommandOutcome::Done;
        };
        if own && !is_task && !hash.is_some_and(|hash| back.waits(hash, &Request::Exec(&packed, protocol))) {
            let ran = self.reply(loudness, out, |out| {
                let at = out.len();
                back.exec(&packed, protocol, out);
                has_run(&out[at..])
            });
            if let Some(before) = before.filter(|_| !ran) {
                before.restore(&mut self.client, back);
            }
            return CommandOutcome::Done;
        }
        let slot = self.replies.wait(protocol, loudness);
        if let Some(before) = before.filter(|before| *before != ClientChoices::of(&self.client)) {
            // Later commands depend on whether this EXEC is aborted.
            (self.before_exec, self.barrier) = (Some(Box::new(before)), Some(slot));
        }
        if is_task {
            self.promise(queued_bytes + need.bytes);
            self.barrier = Some(slot);
            back.node(slot, &self.client, command::lookup(b"exec").expect("it is in the table"), &[b"exec", &packed]);
        } else {
            self.claim(slot, keys, touch, back);
            back.send(owner, hash.unwrap_or(KeyHash::MIN), slot, 0, Request::Exec(&packed, protocol));
        }
        CommandOutcome::Done
    }

    /// Runs the session's own commands now, and packs the others for the shard's owner. `None` if the replies are
    /// too large for a transaction.
    fn pack(&mut self, watched: &[Watched], queue: Vec<Queued>, back: &mut impl Backplane) -> Option<Vec<u8>> {
        let mut packer = Packer::new(watched, queue.len());
        let blame = self.blame;
        let mut answered = 0;
        for step in queue {
            if let Some(text) = self.forbids_queued(&step, back) {
                packer.raw(format!("-{text}\r\n").as_bytes());
            } else if step.spec.route == Route::Session {
                let args: Vec<&[u8]> = step.args.iter().map(Vec::as_slice).collect();
                let before = std::mem::take(&mut self.replies);
                let mut reply = Vec::new();
                // The memory of these replies was asked for with the transaction.
                self.run_own(step.spec, &args, Loudness::Heard, back, &mut reply);
                (self.replies, self.blame) = (before, blame);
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
        let Some(step) = self.running.pop_front() else { return CommandOutcome::Done };
        let args = without_waiting(&step);
        let loudness = if self.is_silent() { Loudness::Quiet } else { Loudness::Heard };
        self.blame = Blame::Refused(step.spec.id);
        let done = match self.forbids_queued(&step, back) {
            Some(text) => {
                self.refuse(text, loudness, back, out);
                CommandOutcome::Done
            }
            None if step.spec.scans() && !back.has_time(step.spec, &args) => CommandOutcome::Later,
            None => self.route(step.spec, &args, loudness, back, out),
        };
        if done == CommandOutcome::Later {
            self.running.push_front(step);
        } else if self.running.is_empty() {
            (self.running, self.running_bytes) = Default::default();
        } else {
            self.running_bytes -= bytes_of(&step.args);
        }
        done
    }
}
