//! What a core keeps for blocking commands.
//!
//! ```text
//!   home: the caller's core          owners: the cores of its keys, on the same node
//!     ── Visit ───────────────────▶  each in turn tries its keys, and puts the call into their lines
//!                                    a key changes: its owner claims the first call of the line, and tries again
//!     ◀─ Done ─────────────────────  and Leave to all owners
//! ```
//!
//! | file | decides |
//! |---|---|
//! | `call` | who may make an attempt for a call, or end it |
//! | `lines` | whose turn it is at a key |
//! | `at_once` | which calls are served before the next command |
//! | `probe` | what the keys of many shards have, which are asked side by side |
//! | `callers` | who gets the reply, and when its time is over |
//! | `reply` | what the reply to an attempt means |
//!
//! Not here: making attempts and delivering replies (`turn/blocked/`).

mod at_once;
pub(crate) mod call;
pub(crate) mod callers;
pub(crate) mod lines;
pub(crate) mod probe;
pub(crate) mod reply;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::LongReply;
use gridkv_engine::store::{KeyListener, Store};
use gridkv_net::frame::{Frame, FrameHead, NO_SLOT, ReplyStatus};
use gridkv_net::mesh::CoreId;
use gridkv_net::session::PausedCommands;
use slab::Slab;

use super::gate::GatedQueue;
use super::whole_reply::WholeReply;
use super::{CoreState, LOCAL};
use call::BlockedCall;
use callers::{BlockedCallers, CallRecipient};
use lines::{LineTurn, WaitingLines};
use probe::KeyProbe;
use reply::AttemptReply;

/// The slot in the frame of an attempt, whose `index` is its place in [`BlockedCalls::attempts`].
pub(crate) const ATTEMPT_SLOT: u32 = NO_SLOT - 1;

/// Whether a frame is an attempt, or the reply to one.
#[inline]
pub(crate) fn is_attempt(head: &FrameHead) -> bool {
    head.conn == LOCAL && head.slot == ATTEMPT_SLOT
}

/// How far the first pass over the keys of a call has come.
#[derive(Default)]
pub(crate) struct FirstPass {
    /// The first key of the present attempt, and the one behind its last.
    pub(crate) first_key: usize,
    pub(crate) next_key: usize,
    /// The entries that earlier streams had.
    pub(crate) found: Vec<AttemptReply>,
    /// After a probe: the only keys that are worth an attempt, ascending.
    pub(crate) candidates: Option<Vec<usize>>,
    /// Whether it has had a probe that is a hint.
    pub(crate) is_hinted: bool,
    /// Whether a probe has found its group in all streams.
    pub(crate) has_groups: bool,
}

/// Work for a core. A call causes few of these at a time, so the calls bound them.
pub(crate) enum BlockedWork {
    /// For the owner of the next key.
    Visit(Arc<BlockedCall>, FirstPass),
    /// For the owner of the key with this number.
    Probe(Arc<BlockedCall>, Arc<KeyProbe>, usize),
    /// For owners: the call was passed over while it was claimed, and is free now.
    Look(Arc<BlockedCall>),
    /// For owners: it has ended.
    Leave(Arc<BlockedCall>),
    /// For its home: it has ended, with a reply or by an interruption.
    Done(Arc<BlockedCall>, Option<AttemptReply>),
    /// For any core: nobody takes this reply, so its elements go back.
    Undo(Arc<BlockedCall>, AttemptReply),
    /// The call has got this turn between two commands, and could not use it there.
    Turn(Arc<BlockedCall>, LineTurn),
    /// It has got its reply there.
    Served(Arc<BlockedCall>, AttemptReply),
    /// The reply to an attempt of this core.
    Tried(usize, AttemptReply),
    /// Opens the lines of [`BlockedCalls::retried`].
    Retry,
    /// A command that has not become a call, and its error.
    Refused(CallRecipient, AttemptReply),
}

/// Why a command runs for a call.
pub(crate) enum AttemptPurpose {
    /// To learn what the `$` of this key stands for.
    Newest(FirstPass, usize),
    First(FirstPass),
    /// To learn whether the last keys of the pass are worth a transaction over all its keys.
    Trial(FirstPass),
    /// To learn what this key has.
    Probe(Arc<KeyProbe>, usize),
    Woken(LineTurn),
    /// The same, as a transaction with all earlier keys.
    WokenWithEarlier(LineTurn),
    Undo(AttemptReply),
}

/// `CLIENT PAUSE`.
#[derive(Clone, Copy)]
pub(crate) struct ClientPause {
    pub(crate) commands: PausedCommands,
    pub(crate) until: Instant,
}

/// The blocking commands of one core, as their home and as an owner.
#[derive(Default)]
pub(crate) struct BlockedCalls {
    /// False only if all other fields are empty.
    pub(crate) is_used: bool,
    pub(crate) callers: BlockedCallers,
    pub(crate) lines: WaitingLines,
    pub(crate) attempts: Slab<(Arc<BlockedCall>, AttemptPurpose)>,
    /// Attempts, by their numbers, whose long replies are being written.
    pub(crate) unwritten: VecDeque<(usize, WholeReply)>,
    pub(crate) work: VecDeque<BlockedWork>,
    /// Work for later, in the order of its times.
    pub(crate) delayed: VecDeque<(Instant, BlockedWork)>,
    /// Keys at which attempts are repeated without a change. If there are any, a `Retry` is under way.
    pub(crate) retried: BTreeSet<KeyHash>,
    /// Work for other cores waits for the log, because it may show a change.
    outgoing: GatedQueue<(CoreId, BlockedWork)>,
    outgoing_len: usize,
    pub(crate) pause: Option<ClientPause>,
}

impl BlockedCalls {
    /// Adds work for this core.
    pub(crate) fn push(&mut self, work: BlockedWork) {
        self.is_used = true;
        self.work.push_back(work);
    }

    /// Has later turns write the rest of the reply to the attempt with this number.
    pub(crate) fn write_later(&mut self, call: &BlockedCall, number: usize, bytes: Vec<u8>, rest: LongReply) {
        let may_fail = !call.writes() && call.terms.client.is_some();
        self.is_used = true;
        self.unwritten.push_back((number, WholeReply::new(bytes, call.terms.protocol, rest, may_fail)));
    }

    /// Adds work for any core, which gets it when the log has this core's changes so far.
    pub(crate) fn push_gated(&mut self, to: CoreId, work: BlockedWork) {
        self.outgoing.push((to, work));
        self.outgoing_len += 1;
    }

    /// Ends the wait of a call of this home. Returns whether it was the first to.
    pub(crate) fn interrupt(&mut self, call: &Arc<BlockedCall>, why: call::Interruption) -> bool {
        let is_first = matches!(call.interruption(), None | Some(call::Interruption::Moved));
        if call.interrupt(why) {
            self.push(BlockedWork::Done(call.clone(), None));
        }
        is_first
    }

    #[inline]
    pub(crate) fn has_work(&self, store: &Store) -> bool {
        self.is_used
            && (!self.work.is_empty()
                || !self.unwritten.is_empty()
                || store.observers().has_awaited_changes(KeyListener::Here)
                || self.pause.is_none() && self.lines.is_due())
    }

    /// When there will be work without any input.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let delayed = self.delayed.front().map(|(at, _)| *at);
        [self.callers.next_deadline(), delayed, self.pause.map(|pause| pause.until)].into_iter().flatten().min()
    }

    pub(crate) fn is_empty(&self) -> bool {
        let queued = self.attempts.len() + self.work.len() + self.delayed.len() + self.outgoing_len;
        queued == 0 && self.callers.is_empty() && self.lines.is_empty() && self.pause.is_none()
    }
}

impl CoreState {
    /// Takes the reply to a frame that [`is_attempt`].
    pub(crate) fn on_attempt_reply(&mut self, frame: &Frame<'_>, rest: Option<LongReply>) {
        let bytes = match frame.status() {
            ReplyStatus::Encoded => frame.payload.to_vec(),
            _ => [b"-", frame.payload, b"\r\n"].concat(),
        };
        let number = frame.head.index as usize;
        match rest {
            None => self.blocked.push(BlockedWork::Tried(
                number,
                AttemptReply::new(bytes, self.mesh.budget()).with_aux(frame.head.aux),
            )),
            Some(rest) => {
                let call = self.blocked.attempts[number].0.clone();
                self.blocked.write_later(&call, number, bytes, rest);
            }
        }
    }

    /// The next work that may leave. Call it when the log has got the turn's changes.
    pub(crate) fn next_blocked_output(&mut self) -> Option<(CoreId, BlockedWork)> {
        self.blocked.outgoing.seal(self.gate.position());
        self.blocked.outgoing.pop(&self.gate).inspect(|_| self.blocked.outgoing_len -= 1)
    }

    /// Begins, changes or ends a pause. Meanwhile expired keys stay, unseen.
    pub(crate) fn set_pause(&mut self, pause: Option<ClientPause>) {
        (self.blocked.pause, self.blocked.is_used) = (pause, true);
        self.store.pause_expiry(pause.is_some());
    }
}
