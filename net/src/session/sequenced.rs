//! On a node that is alone, `MGET`, `MSET`, `DEL` and their like run on all their cores at one place of the node's
//! [sequence](crate::sequence).
//!
//! Those that follow each other in a pipeline form a *run*, if all read or all write. A run begins when all earlier
//! replies are in, and nothing overtakes it. So a command that a core refuses can go to a task with those behind it,
//! which runs them with locks. Of a run that writes, all commands are refused or none; it is first tried again.

use std::ops::Range;

use gridkv_engine::buffer::LONG_TABLE;
use gridkv_engine::coding::push_field;
use gridkv_engine::command::{Flags, Merge, Route, Spec};
use gridkv_engine::reply::Reply;

use super::replies::Loudness;
use super::{Backplane, CommandOutcome, SMALL_ANSWER, ScriptTry, Session};
use crate::frame::{Frame, FrameHead, ReplyStatus};
use crate::mesh::CoreId;
use crate::request::packed::fields;
use crate::request::{CallEnd, Gathering, PartIndex, PartedCall, RemoteAnswer, Request, ShardSharing, SplitCommand};
use crate::resp::{Protocol, Writer};

/// The `slot` of the frames with keys to read. The others have the number of their command in the run.
const OF_KEYS: u32 = u32::MAX - 1;
/// A longer command takes locks.
const MOST_BYTES: usize = 256 << 10;
/// A lock is usually gone after a few round trips. Writers that took locks instead would hold up the next transaction.
const MOST_RETRIES: u8 = 16;
/// A session keeps the buffers of a run that are no larger.
const KEPT_BYTES: usize = 64 << 10;

/// What has come for a command.
#[derive(Debug)]
enum SequencedReply {
    /// A part of [`SequencedRun::values`].
    Values(Range<usize>),
    Parts(Gathering),
}

#[derive(Debug)]
struct SequencedCommand {
    slot: u32,
    call: PartedCall,
    /// Its arguments in [`SequencedRun::bytes`], as fields.
    args: Range<usize>,
    reply: SequencedReply,
    loudness: Loudness,
    is_refused: bool,
}

/// See the file's head.
#[derive(Debug, Default)]
pub(super) struct SequencedRun {
    commands: Vec<SequencedCommand>,
    /// The place in `bytes` of the value of each key that is read in a group.
    values: Vec<Option<Range<u32>>>,
    bytes: Vec<u8>,
    gathered_bytes: usize,
    /// Keys and parts without a reply; 0 if no run is under way.
    missing: usize,
    retries: u8,
}

impl SequencedRun {
    pub(super) fn held_bytes(&self) -> usize {
        let tables = self.commands.capacity() * size_of::<SequencedCommand>() + self.values.capacity() * 12;
        tables + self.bytes.capacity() + self.gathered_bytes
    }

    fn writes(&self) -> bool {
        self.commands[0].call.spec.flags.contains(Flags::WRITE)
    }

    /// Sends the writes of a run again, which are all refused.
    #[cold]
    fn retry(&mut self, protocol: Protocol, back: &mut impl Backplane) {
        let head = back.join_sequence(true, false);
        for (slot, command) in (0..).zip(&mut self.commands) {
            let args = fields(&self.bytes[command.args.clone()]).expect("they are whole");
            let Route::Split(merge) = command.call.spec.route_of(&args) else { unreachable!("it has been split") };
            let (parts, reply) = send_parts((&command.call, &args), merge, FrameHead { slot, ..head }, protocol, back);
            (command.reply, command.is_refused, self.missing) = (reply, false, self.missing + parts);
        }
        self.retries += 1;
    }

    #[inline]
    fn add(&mut self, frame: &Frame<'_>) {
        let (FrameHead { slot, index, aux, .. }, status) = (frame.head, frame.status());
        if status == ReplyStatus::Values {
            let start = self.bytes.len();
            self.bytes.extend_from_slice(frame.payload);
            for (index, at) in frame.values().map(|value| value.expect("batches inside a node are whole")) {
                self.values[index as usize] = at.map(|at| (start + at.start) as u32..(start + at.end) as u32);
                self.missing -= 1;
            }
            return;
        }
        self.missing -= 1;
        let is_meant = |command: &&mut SequencedCommand| match &command.reply {
            SequencedReply::Values(keys) => keys.contains(&(index as usize)),
            SequencedReply::Parts(_) => false,
        };
        let command = match slot {
            OF_KEYS => self.commands.iter_mut().find(is_meant).expect("each key has its command"),
            nth => &mut self.commands[nth as usize],
        };
        match &mut command.reply {
            SequencedReply::Parts(parts) if status != ReplyStatus::Done => {
                parts.add(PartIndex::number(index), &RemoteAnswer { status, aux, bytes: frame.payload });
                command.call.took = command.call.took.max(frame.took());
                self.gathered_bytes += frame.payload.len();
            }
            _ => command.is_refused = true,
        }
    }
}

/// Gives each core its part of a command. Returns their number, and the place for their replies.
fn send_parts(
    (call, args): (&PartedCall, &[&[u8]]),
    merge: Merge,
    head: FrameHead,
    protocol: Protocol,
    back: &mut impl Backplane,
) -> (usize, SequencedReply) {
    let (placement, mut parts) = (back.placement(), 0);
    let split = SplitCommand::new(call.spec, args, placement.keyspace(), |hash| placement.owner_of(hash).0);
    for (index, part) in (PartIndex::of(call, 0)..).zip(split.parts()) {
        let request = Request::Command(call.spec, &part.args, Some(protocol));
        request.write(FrameHead { hash: part.hash.0, index, ..head }, back.sequenced_part(CoreId(part.place)));
        parts += 1;
    }
    (parts, SequencedReply::Parts(split.gathering(merge)))
}

impl Session {
    /// Whether a run is under way. Then all replies of cores are for [`Session::answer_sequenced`].
    #[inline]
    pub fn is_sequenced(&self) -> bool {
        self.sequenced.as_ref().is_some_and(|run| run.missing > 0)
    }

    /// Begins a run with a command, or adds it to the one that has begun in this call. `None` if it needs a task.
    #[inline(never)]
    pub(super) fn sequence(
        &mut self,
        (spec, args): (&'static Spec, &[&[u8]]),
        merge: Merge,
        back: &mut impl Backplane,
    ) -> Option<CommandOutcome> {
        let (writes, len) = (spec.flags.contains(Flags::WRITE), args.iter().map(|arg| 4 + arg.len()).sum::<usize>());
        // Only the whole command knows what is wrong with it.
        let is_whole = spec.keys(args).last().is_some_and(|last| last + spec.step as usize <= args.len());
        let fits = is_whole && len <= MOST_BYTES && args.len() < LONG_TABLE;
        match self.sequenced.as_ref().filter(|run| !run.commands.is_empty()) {
            Some(run) if !fits || run.writes() != writes => {
                return Some(CommandOutcome::Later);
            }
            None if !fits || self.is_waiting() => return None,
            None if !back.has_room_in_sequence() => return Some(CommandOutcome::Later),
            _ => {}
        }
        let (head, mut call) = (back.join_sequence(writes, self.is_sequenced()), back.begin_parts(spec, args));
        // A sample stays due until it has ended, so all commands of its run would be timed.
        call.is_sample.take_if(|is_sample| *is_sample && self.is_sequenced());
        let (slot, keyspace, loudness) = (self.open_barrier(), back.placement().keyspace(), self.loudness());
        let run = self.sequenced.get_or_insert_default();
        self.batch = Some(slot);
        let reply = if merge == Merge::Array && call.is_sample.is_none() {
            let keys = run.values.len()..run.values.len() + args.len() - 1;
            for (index, key) in (keys.start as u32..).zip(&args[1..]) {
                let hash = keyspace.locate(key);
                let head = FrameHead { hash: hash.0, slot: OF_KEYS, index, ..head };
                back.sequenced_part(back.placement().owner_of(hash)).push_key(&head, key);
            }
            run.values.resize(keys.end, None);
            run.missing += keys.len();
            SequencedReply::Values(keys)
        } else {
            let head = FrameHead { slot: run.commands.len() as u32, ..head };
            let (parts, reply) = send_parts((&call, args), merge, head, self.client.protocol, back);
            run.missing += parts;
            reply
        };
        let start = run.bytes.len();
        run.bytes.reserve(len);
        args.iter().for_each(|arg| push_field(&mut run.bytes, arg));
        run.commands.push(SequencedCommand {
            slot,
            call,
            args: start..start + len,
            reply,
            loudness,
            is_refused: false,
        });
        Some(CommandOutcome::Done)
    }

    /// Takes a reply for the run. One with the status `Done` is a refusal.
    pub fn answer_sequenced(&mut self, frame: &Frame<'_>, back: &mut impl Backplane, out: &mut Vec<u8>) {
        self.sequenced.iter_mut().for_each(|run| run.add(frame));
        let Some(mut run) = self.sequenced.take_if(|run| run.missing == 0) else { return };
        let (protocol, mut needs_task) = (self.client.protocol, false);
        back.set_level(self.client.level);
        let is_admitted = |command: &SequencedCommand| {
            let args = fields(&run.bytes[command.args.clone()]).expect("they are whole");
            self.admit_again(Request::Command(command.call.spec, &args, None), back).is_ok()
        };
        // The task waits for the end of a pause, and gives the errors.
        let is_late = !run.commands.iter().skip_while(|command| !command.is_refused).all(is_admitted);
        let may_retry = run.commands[0].is_refused && run.writes() && run.retries < MOST_RETRIES;
        if may_retry && back.sharing() == ShardSharing::Alone && !is_late && back.has_room_in_sequence() {
            run.retry(protocol, back);
            self.sequenced = Some(run);
            return;
        }
        for SequencedCommand { slot, call, args, reply, loudness, is_refused } in run.commands.drain(..) {
            needs_task |= is_refused;
            if needs_task {
                self.promise(args.len());
                let args = fields(&run.bytes[args]).expect("they are whole");
                back.retry_script(slot, &self.client, call.spec, &args, ScriptTry { is_late, ..ScriptTry::default() });
                continue;
            }
            // Its slot is the first, so the reply need not pass through it.
            let start = out.len();
            match reply {
                SequencedReply::Parts(parts) => parts.finish(protocol, out),
                SequencedReply::Values(keys) => {
                    let mut writer = Writer::new(protocol, out);
                    writer.array(keys.len());
                    for value in &run.values[keys] {
                        match value {
                            Some(at) => writer.bulk(&run.bytes[at.start as usize..at.end as usize]),
                            None => writer.null(),
                        }
                    }
                }
            }
            back.end_parts(&call, CallEnd::of_reply(&out[start..]));
            let len = out.len() - start;
            out.truncate(if loudness == Loudness::Quiet { start } else { start + len });
            self.answer(slot, 0, &RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes: b"" }, back, out);
            if len > SMALL_ANSWER {
                self.window = self.window.min(back.limits().output_high_water / len).max(1);
            }
        }
        run.values.clear();
        run.bytes.clear();
        (run.gathered_bytes, run.retries) = (0, 0);
        self.sequenced = Some(run).filter(|run| run.held_bytes() <= KEPT_BYTES);
    }
}
