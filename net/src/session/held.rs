//! Commands that wait for earlier ones of their pipeline, while later ones go on.
//!
//! ```text
//!   INCR a, TTL a, INCR b, TTL b    first round trip: INCR a, INCR b    second: TTL a, TTL b
//! ```
//!
//! A short command for one key that may not start yet (`claims`) gets its reply slot, and joins the line of its key.
//! So does each later one for that key. A message waits until all earlier replies are in. Any other command that must
//! wait stalls the session.
//!
//! Only answers start held commands, so no stall of the session can keep them. The oldest outstanding command never
//! stays held, even if its core has no room. So while any is held, an answer will come, or clients are paused.
//! Then the driver calls [`Session::retry_paused`].

use std::collections::VecDeque;

use gridkv_engine::command::Spec;
use gridkv_engine::hash::{KeyHash, NumberMap};
use gridkv_engine::reply::Reply;

use super::BEHIND_OUTAGE;
use super::claims::Touch;
use super::{Backplane, Client, CommandLine, CommandOutcome, Session, SessionNote};
use crate::frame::{Frame, FrameHead, FrameKind, HEAD_LEN, ReplyStatus};
use crate::request::{CallEnd, CallRefusal, RemoteAnswer, Request, ShardSharing, StartObstacle};
use crate::resp::{Protocol, Writer};

/// Most bytes of a command that is held.
const LONGEST: usize = 1 << 10;
/// Most commands in the line of a key.
const LONGEST_LINE: usize = 4;

#[derive(Debug)]
pub(super) struct HeldCommand {
    kind: FrameKind,
    /// With its slot, its key's hash and its level.
    head: FrameHead,
    payload: Vec<u8>,
    touch: Touch,
}

impl HeldCommand {
    /// One without a slot.
    fn new(hash: KeyHash, (request, touch): (Request<'_>, Touch), client: &Client) -> HeldCommand {
        let (kind, head) = request.head(FrameHead { hash: hash.0, level: client.level, ..FrameHead::default() });
        let mut payload = Vec::with_capacity(head.len as usize);
        request.write_payload(&mut payload);
        HeldCommand { kind, head, payload, touch }
    }

    /// The same for a PUBLISH or SPUBLISH.
    pub(super) fn message((spec, args): CommandLine<'_>, client: &Client) -> HeldCommand {
        HeldCommand::new(KeyHash::MIN, (Request::Command(spec, args, Some(client.protocol)), Touch::Write), client)
    }

    pub(super) fn bytes(&self) -> usize {
        LONGEST_LINE * size_of::<HeldCommand>() + self.payload.len()
    }

    fn with<T>(&self, then: impl FnOnce(Request<'_>) -> T) -> T {
        let frame = Frame { kind: self.kind, head: self.head, payload: &self.payload, payload_at: HEAD_LEN };
        then(Request::read(&frame, &mut Vec::new()).expect("this session has written it"))
    }
}

/// The held commands of a connection. Each has a reply slot, so the limit of those is theirs, too.
#[derive(Debug, Default)]
pub(super) struct HeldCommands {
    /// By the hash of their key. None is empty.
    lines: NumberMap<u64, VecDeque<HeldCommand>>,
    messages: VecDeque<HeldCommand>,
    /// Of all commands.
    bytes: usize,
    /// Whether a pause has kept one from starting.
    pub(super) is_paused: bool,
}

impl HeldCommands {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Whether a command may use the key of a held one without naming it.
    #[inline]
    pub(super) fn may_concern(&self, spec: &Spec) -> bool {
        !self.is_empty() && spec.has_patterns()
    }

    /// Takes the message of a run, which has the newest slot.
    pub(super) fn add_message(&mut self, slot: u32, mut message: HeldCommand) {
        message.head.slot = slot;
        self.bytes += message.bytes();
        self.messages.push_back(message);
    }

    /// Whether the request of that slot is a held message.
    pub(super) fn has_message(&self, slot: u32) -> bool {
        self.messages.binary_search_by(|message| message.head.slot.wrapping_sub(slot).cast_signed().cmp(&0)).is_ok()
    }

    /// Bytes of its commands and tables, about.
    #[inline]
    pub(super) fn held_bytes(&self) -> usize {
        self.bytes
            + self.lines.capacity() * size_of::<(u64, VecDeque<HeldCommand>)>()
            + self.messages.capacity() * size_of::<HeldCommand>()
    }

    /// Frees empty tables.
    pub(super) fn trim(&mut self) {
        if self.is_empty() {
            *self = HeldCommands::default();
        }
    }
}

impl Session {
    /// Holds a request for one key that must wait for earlier ones, if it can be held.
    #[inline(never)]
    pub(super) fn hold(
        &mut self,
        hash: KeyHash,
        (request, touch): (Request<'_>, Touch),
        back: &impl Backplane,
    ) -> CommandOutcome {
        if self.held.lines.get(&hash.0).is_some_and(|line| line.len() >= LONGEST_LINE) {
            return CommandOutcome::Later;
        }
        let Some(command) = self.keep_command(hash, (request, touch), back) else { return CommandOutcome::Later };
        self.claims.hold(command.head.slot, [hash], Touch::Held);
        self.held.lines.entry(hash.0).or_default().push_back(command);
        CommandOutcome::Done
    }

    /// The same for a PUBLISH or SPUBLISH behind outstanding replies.
    #[inline(never)]
    pub(super) fn hold_message(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &impl Backplane,
    ) -> CommandOutcome {
        let request = Request::Command(spec, args, Some(self.client.protocol));
        let Some(command) = self.keep_command(KeyHash::MIN, (request, Touch::Write), back) else {
            return CommandOutcome::Later;
        };
        self.held.messages.push_back(command);
        CommandOutcome::Done
    }

    /// Copies a command and opens its slot, unless it must stall the session.
    fn keep_command(
        &mut self,
        hash: KeyHash,
        (request, touch): (Request<'_>, Touch),
        back: &impl Backplane,
    ) -> Option<HeldCommand> {
        let (_, head) = request.head(FrameHead::default());
        if head.len as usize > LONGEST || back.sharing() != ShardSharing::Logged || back.is_short_of_memory() {
            return None;
        }
        let mut command = HeldCommand::new(hash, (request, touch), &self.client);
        command.head.slot = self.open_slot();
        self.held.bytes += command.bytes();
        Some(command)
    }

    /// Whether a held command waits for the end of a pause.
    #[inline]
    pub fn holds_paused(&self) -> bool {
        self.held.is_paused
    }

    /// Starts those commands if the pause is over, and refuses them if the connection is being closed.
    #[cold]
    pub fn retry_paused(&mut self, back: &mut impl Backplane, out: &mut Vec<u8>) {
        if back.paused().is_none() || self.closing {
            self.held.is_paused = false;
            self.start_held(None, back, out);
            self.window = self.window.max((!self.is_waiting()).into());
        }
    }

    /// Starts what has waited for the answer in this slot, or for the end of a pause.
    #[inline(never)]
    pub(super) fn start_held(&mut self, answered: Option<u32>, back: &mut impl Backplane, out: &mut Vec<u8>) {
        if let Some(keys) = answered.and_then(|slot| self.claims.release(slot)) {
            keys.as_slice().iter().for_each(|key| self.start_line(*key, back, out));
        }
        // A message and a refused command end at once, and another command is the oldest then.
        let mut tried = None;
        while let Some(first) = self.first_open().filter(|first| tried.replace(*first) != Some(*first)) {
            if self.held.messages.front().is_some_and(|message| message.head.slot == first) {
                self.start_message(back, out);
            } else if self.claims.is_held(first) {
                // Lines have lacked room, or have waited for a request with too many keys to list.
                for key in Vec::from_iter(self.held.lines.keys().copied()) {
                    self.start_line(KeyHash(key), back, out);
                }
            }
        }
        back.set_level(self.client.level);
    }

    /// Starts the first commands for a key, as far as they depend on none that is under way.
    fn start_line(&mut self, key: KeyHash, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let owner = back.placement().owner_of(key);
        while let Some(first @ &HeldCommand { head, touch, .. }) = self.held.lines.get(&key.0).and_then(VecDeque::front)
        {
            let touch = if back.sharing() == ShardSharing::Logged { touch } else { Touch::Write };
            // While the session drains, a write could overtake one that has come back.
            if !(self.window > 0 && back.has_room(owner) || self.replies.first_open() == Some(head.slot)) {
                return;
            }
            let refusal = match first.with(|request| self.admit_again(request, back)) {
                Ok(()) if self.claims.start(head.slot, key, touch) => None,
                Ok(()) => return,
                Err(StartObstacle::Paused) => return self.held.is_paused = true,
                Err(StartObstacle::Refused(refusal)) => Some(refusal),
            };
            let command = self.held.lines.get_mut(&key.0).and_then(VecDeque::pop_front).expect("it is seen above");
            self.held.bytes -= command.bytes();
            back.set_level(head.level);
            match refusal {
                None => command.with(|request| back.send_beyond(owner, key, head.slot, request)),
                Some(refusal) => self.refuse_held(&command, &refusal, back, out),
            }
        }
        self.held.lines.remove(&key.0);
    }

    /// Starts the first message, which has the oldest slot.
    fn start_message(&mut self, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let message = self.held.messages.pop_front().expect("the caller has seen it");
        match message.with(|request| self.admit_again(request, back)) {
            _ if self.runs.is_behind_outage => self.refuse_held(&message, &BEHIND_OUTAGE.into(), back, out),
            Ok(()) => message.with(|request| self.publish_held(message.head.slot, request, back, out)),
            Err(StartObstacle::Refused(refusal)) => self.refuse_held(&message, &refusal, back, out),
            Err(StartObstacle::Paused) => {
                self.held.is_paused = true;
                return self.held.messages.push_front(message);
            }
        }
        self.held.bytes -= message.bytes();
    }

    #[cold]
    fn refuse_held(
        &mut self,
        command: &HeldCommand,
        refusal: &CallRefusal,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) {
        command.with(|request| self.account_refusal(request, refusal, back));
        self.claims.release(command.head.slot);
        let answer = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: refusal.text().as_bytes() };
        self.replies.answer(command.head.slot, 0, &answer, out, |_, _| {});
    }

    fn publish_held(&mut self, slot: u32, request: Request<'_>, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let Request::Command(spec, args, _) = request else { unreachable!("a message is a command") };
        let mut reply = Vec::new();
        back.begin(spec, args);
        match back.publish(spec, args) {
            // The task waits for room.
            Ok(None) => return back.start_task(slot, &self.client, spec, args),
            Ok(Some(receivers)) => Writer::new(Protocol::Resp2, &mut reply).integer(receivers as i64),
            Err(text) => {
                back.note(SessionNote::Error(text.as_bytes()));
                Writer::new(Protocol::Resp2, &mut reply).error(&text);
            }
        }
        back.end(spec, args, CallEnd::of_reply(&reply));
        let answer = RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes: &reply };
        self.replies.answer(slot, 0, &answer, out, |_, _| {});
    }
}

impl HeldCommands {
    pub(super) fn invariants(&self, is_open: impl Fn(u32) -> bool) {
        let mut bytes = 0;
        for command in self.lines.values().flatten().chain(&self.messages) {
            assert!(is_open(command.head.slot), "a held command has no reply yet");
            bytes += command.bytes();
        }
        assert_eq!(self.bytes, bytes, "the held commands are counted");
    }
}
