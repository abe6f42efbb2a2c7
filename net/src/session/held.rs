//! Commands that have their reply slots, and wait for earlier ones of their pipeline.
//!
//! A message waits until all earlier replies are in. In a pipeline without runs, commands also wait for their keys
//! (`unsequenced`). Any other command that must wait stalls the session.
//!
//! Only answers start held commands, so no stall of the session can keep them. The oldest outstanding command never
//! stays held, even if its core has no room. So while any is held, an answer will come, or clients are paused.
//! Then the driver calls [`Session::retry_paused`].

use std::collections::VecDeque;

use gridkv_engine::hash::{KeyHash, NumberMap};
use gridkv_engine::reply::Reply;

use super::BEHIND_OUTAGE;
use super::claims::Touch;
use super::{Backplane, CallAccounts, Client, CommandLine, Dispatch, Listeners, Session, SessionNote};
use crate::frame::{Frame, FrameHead, FrameKind, HEAD_LEN, ReplyStatus};
use crate::request::{CallEnd, CallRefusal, RemoteAnswer, Request, StartObstacle};
use crate::resp::{Protocol, Writer};

/// Most commands in the line of a key.
pub(super) const LONGEST_LINE: usize = 4;

#[derive(Debug)]
pub(super) struct HeldCommand {
    kind: FrameKind,
    /// With its slot, its key's hash and its level.
    pub(super) head: FrameHead,
    payload: Vec<u8>,
    pub(super) touch: Touch,
}

impl HeldCommand {
    /// One without a slot.
    pub(super) fn new(hash: KeyHash, (request, touch): (Request<'_>, Touch), client: &Client) -> HeldCommand {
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

    pub(super) fn with<T>(&self, then: impl FnOnce(Request<'_>) -> T) -> T {
        let frame = Frame { kind: self.kind, head: self.head, payload: &self.payload, payload_at: HEAD_LEN };
        then(Request::read(&frame, &mut Vec::new()).expect("this session has written it"))
    }
}

/// The held commands of a connection. Each has a reply slot, so the limit of those is theirs, too.
#[derive(Debug, Default)]
pub(super) struct HeldCommands {
    /// By the hash of their key. None is empty.
    pub(super) lines: NumberMap<u64, VecDeque<HeldCommand>>,
    pub(super) messages: VecDeque<HeldCommand>,
    /// Of all commands.
    pub(super) bytes: usize,
    /// Whether a pause has kept one from starting.
    pub(super) is_paused: bool,
}

impl HeldCommands {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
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
            self.window.most = self.window.most.max((!self.is_waiting()).into());
        }
    }

    /// Starts what has waited for the answer in this slot, or for the end of a pause.
    #[inline(never)]
    pub(super) fn start_held(&mut self, answered: Option<u32>, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let released = answered.and_then(|slot| self.claims.release(slot));
        if let Some(keys) = released.filter(|_| !self.held.lines.is_empty()) {
            keys.as_slice().iter().for_each(|key| self.start_line(*key, back, out));
        }
        // A message and a refused command end at once, and another command is the oldest then.
        let mut tried = None;
        while let Some(first) = self.first_open().filter(|first| tried.replace(*first) != Some(*first)) {
            if self.held.messages.front().is_some_and(|message| message.head.slot == first) {
                self.start_message(back, out);
            } else if self.claims.is_held(first) {
                self.start_all_lines(back, out);
            }
        }
        back.set_level(self.client.level);
    }

    /// Starts the first message, which has the oldest slot.
    fn start_message(&mut self, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let message = self.held.messages.pop_front().expect("the caller has seen it");
        match message.with(|request| self.admit_again(request, back)) {
            _ if self.outage.is_behind => self.refuse_held(&message, &BEHIND_OUTAGE.into(), back, out),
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
    pub(super) fn refuse_held(
        &mut self,
        command: &HeldCommand,
        refusal: &CallRefusal,
        back: &mut impl CallAccounts,
        out: &mut Vec<u8>,
    ) {
        command.with(|request| self.account_refusal(request, refusal, back));
        self.claims.release(command.head.slot);
        let answer = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: refusal.text().as_bytes() };
        self.replies.answer(command.head.slot, 0, &answer, out, |_, _| {});
    }

    fn publish_held(
        &mut self,
        slot: u32,
        request: Request<'_>,
        back: &mut (impl Dispatch + Listeners + CallAccounts),
        out: &mut Vec<u8>,
    ) {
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
