//! Commands that wait for earlier ones with their key, while later ones go on.
//!
//! ```text
//!   INCR a, TTL a, INCR b, TTL b    first round trip: INCR a, INCR b    second: TTL a, TTL b
//! ```
//!
//! A short command for one key that may not start yet (`claims`) gets its reply slot, and joins the line of its key.
//! So does each later one for that key. Not here: who starts them, and their memory (`held`).

use std::collections::VecDeque;

use gridkv_engine::command::Spec;
use gridkv_engine::hash::KeyHash;

use crate::frame::FrameHead;
use crate::request::{Request, ShardSharing, StartObstacle};
use crate::session::claims::Touch;
use crate::session::held::{HeldCommand, HeldCommands, LONGEST_LINE};
use crate::session::{CallAccounts, CommandOutcome, CoreFacts, Dispatch, NodeLogins, ReplyMemory, Session};

/// Most bytes of a command that is held.
const LONGEST: usize = 1 << 10;

impl HeldCommands {
    /// Whether a command may use the key of a held one without naming it.
    #[inline]
    pub(in crate::session) fn may_concern(&self, spec: &Spec) -> bool {
        !self.is_empty() && spec.has_patterns()
    }
}

impl Session {
    /// Holds a request for one key that must wait for earlier ones, if it can be held.
    #[inline(never)]
    pub(in crate::session) fn hold(
        &mut self,
        hash: KeyHash,
        (request, touch): (Request<'_>, Touch),
        back: &(impl CoreFacts + ReplyMemory),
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
    pub(in crate::session) fn hold_message(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &(impl CoreFacts + ReplyMemory),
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
        back: &(impl CoreFacts + ReplyMemory),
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

    /// Lines have lacked room, or have waited for a request with too many keys to list.
    pub(in crate::session) fn start_all_lines(
        &mut self,
        back: &mut (impl CoreFacts + Dispatch + NodeLogins + CallAccounts),
        out: &mut Vec<u8>,
    ) {
        for key in Vec::from_iter(self.held.lines.keys().copied()) {
            self.start_line(KeyHash(key), back, out);
        }
    }

    /// Starts the first commands for a key, as far as they depend on none that is under way.
    pub(in crate::session) fn start_line(
        &mut self,
        key: KeyHash,
        back: &mut (impl CoreFacts + Dispatch + NodeLogins + CallAccounts),
        out: &mut Vec<u8>,
    ) {
        let owner = back.placement().owner_of(key);
        while let Some(first @ &HeldCommand { head, touch, .. }) = self.held.lines.get(&key.0).and_then(VecDeque::front)
        {
            let touch = if back.sharing() == ShardSharing::Logged { touch } else { Touch::Write };
            // While the session drains, a write could overtake one that has come back.
            if !(self.window.most > 0 && back.has_room(owner) || self.replies.first_open() == Some(head.slot)) {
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
}
