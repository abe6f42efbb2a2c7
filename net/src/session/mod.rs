//! One client connection: bytes in, replies out, in order. Pure: [`Backplane`] hides sockets, data and cores.
//!
//! ```text
//!   bytes ─▶ decoder ─▶ command ─┬─▶ here: run at once, reply appended
//!                                ├─▶ another core: a frame, and a slot that waits for its answer
//!                                ├─▶ several cores: one frame each, and a slot that gathers the parts
//!                                ├─▶ with its neighbours as one step: a part for each core, in their sequence (`runs`)
//!                                └─▶ the node: a task; reading goes on when it has answered
//! ```
//!
//! `advance` has the steps of that way; `short` and `admission` are its two branches.
//!
//! Guarantees:
//!
//! - One reply per request, in the order of the requests, however many cores answer (`replies`).
//! - Commands of one connection reach each core in the order in which they were sent. If that is not enough (a
//!   command for the whole node, WATCH), reading pauses until everything before has been answered. If requests may
//!   overtake each other ([`CoreFacts::sharing`]), a command waits for earlier ones that touch its keys
//!   (`claims`), and the others go on (`unsequenced`). In an ordered pipeline it follows all earlier ones (`order`,
//!   `outage`).
//! - All buffers are limited. If too much output is unread, too many replies are outstanding, or a sibling's lane is
//!   full, [`Session::feed`] keeps the rest of the input and [`Session::is_stalled`] returns true. Then call
//!   [`Session::resume`] when something has changed, and stop reading the socket when enough input is kept.
//! - A pipeline does not keep a core: it stalls when its time is over ([`CoreFacts::has_time`]), and has few commands
//!   that scan under way elsewhere.
//! - What is large is asked for before it is allocated (`memory`). A request that gets no room has no effect.
//! - A client may write all its requests before it reads a reply. While it does not read, a request runs as long
//!   as the waiting replies have fewer bytes than the waiting requests. So the smaller of the two limits the
//!   memory, both for requests of large values and for large requests with small replies.
//! - Another protocol ends the connection, and nothing of it runs: [`crate::resp::decode`] has the rule. A first
//!   line that is no command ends it too. An unknown command in a later line counts as a typing error, and gets an
//!   error reply.
//!
//! Not here: admitting and planning ([`crate::request`]), what commands do (the engine),
//! sockets ([`crate::ring`]), and the replies to commands of the node.

mod admission;
mod advance;
mod backplane;
mod barrier;
mod batch;
mod claims;
mod commands;
mod copies;
mod exec;
mod held;
mod input;
mod invariants;
mod layout;
mod listening;
mod long;
mod lookahead;
mod memory;
mod order;
mod outage;
mod pause;
mod reads;
mod replies;
mod route;
mod runs;
mod scripts;
pub mod sentinel;
mod short;
mod stateless;
mod sync_options;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod transaction;
mod unsequenced;
mod user;
mod version;
mod waited;
mod window;

use std::sync::Arc;
use std::time::Duration;

use gridkv_engine::command::{CommandId, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::reply::Reply;

use crate::frame::{OF_PRIMARY, ReplyStatus};
use crate::request::{CallEnd, RemoteAnswer, SessionUser};
use crate::resp::{DecodeLimits as WireLimits, Protocol, Writer};

pub use crate::request::PausedCommands;
pub use backplane::{
    Backplane, CallAccounts, CoreFacts, DirectScripts, Dispatch, KeyHints, Listeners, NodeAppearance, NodeLogins,
    OwnCopies, OwnData, ReplyMemory, SequencedRuns, SessionNote,
};
pub use listening::{Listening, Push};
pub use memory::MemoryVerdict;
pub use outage::{BEHIND_OUTAGE, is_outage};
pub use runs::limits as run_limits;
pub use scripts::{ScriptHome, ScriptTry};
pub use stateless::{answer_stateless, is_stateless};
pub use sync_options::SyncOptions;
pub use version::{REDIS_VERSION, RedisVersion};

use backplane::KeyedRequests;
use barrier::SessionBarrier;
use claims::Claims;
use held::HeldCommands;
use input::SessionInput;
use listening::TrackedWait;
use order::{LogWait, PipelineCourse, SessionOrder};
use outage::PipelineOutage;
use replies::{Loudness, ReplyQueue};
use runs::{PipelineRun, RunHistory};
use short::{AHEAD, Ahead};
use transaction::{Multi, SessionTransaction};
use user::SessionLogin;
use window::RequestWindow;

/// Limits of a connection. Each has its own error, or stops the reading.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionLimits {
    /// For one command: arguments, bytes per argument, bytes of a line.
    pub wire: WireLimits,
    /// Bytes of a key. Commands with longer keys are refused.
    pub max_key: usize,
    /// Bytes of requests that wait to be parsed. Above it the connection is closed.
    pub query_buffer: usize,
    /// Bytes of replies that the client has not taken. Above it requests wait, until they have more bytes than the
    /// replies.
    pub output_high_water: usize,
    /// Outstanding replies. Above it reading stops.
    pub max_pending: usize,
    /// Commands queued by MULTI. Further commands are refused.
    pub multi_queue: usize,
    /// Whether a request takes effect only after all earlier ones, unless its client has chosen otherwise.
    pub are_pipelines_ordered: bool,
    /// The same while the node is alone.
    pub are_runs_ordered: bool,
}

/// Data about a client.
#[derive(Clone, Debug, Default)]
pub struct Client {
    /// Its number, which no other client of the cluster has. It is not 0.
    pub id: u64,
    /// The protocol it speaks.
    pub protocol: Protocol,
    /// The name it gave itself.
    pub name: String,
    /// The library it uses.
    pub lib_name: String,
    /// The library's version.
    pub lib_ver: String,
    /// Whether the client has set CLIENT NO-EVICT.
    pub no_evict: bool,
    /// Whether the client has set CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT CONSISTENCY: how many replicas must answer; for [`crate::frame::FrameHead::level`].
    pub level: u32,
    /// The selected database.
    pub database: Database,
    /// The user; `None` before the first request.
    pub user: Option<Arc<SessionUser>>,
    /// The last command.
    pub last: Option<CommandId>,
    /// Number of commands so far.
    pub commands: u64,
    /// Whether it is the node's primary, whose changes are always accepted.
    pub is_primary: bool,
    /// Whether it came to the port of this core alone. Such a client asks each core for its keys, so it gets only those
    /// of this one.
    pub is_at_core: bool,
    /// Whether it came to the port for Sentinel clients, which has no data.
    pub is_at_sentinel: bool,
    /// SCANCLUSTER: its scans cover all keys, whatever the setting and the port.
    pub scans_cluster: bool,
    /// CLIENT ORDERED: its own choice instead of [`SessionLimits::are_pipelines_ordered`].
    pub is_ordered: Option<bool>,
    /// REPLCONF: what it expects of SYNC.
    pub sync_options: SyncOptions,
}

type CommandLine<'a> = (&'static Spec, &'a [&'a [u8]]);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ReplyMode {
    #[default]
    On,
    Off,
    /// The next command is answered silently.
    SkipNext,
}

/// Result of handling a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommandOutcome {
    /// The reply is written, or will come.
    Done,
    /// The command could not run yet, and nothing happened.
    Later,
}

/// A connection's state. Each part has its own invariants.
#[derive(Debug)]
pub struct Session {
    client: Client,
    login: SessionLogin,
    input: SessionInput,
    replies: ReplyQueue,
    window: RequestWindow,
    barrier: SessionBarrier,
    order: PipelineCourse,
    /// Keys of pending requests that may be overtaken.
    claims: Claims,
    held: HeldCommands,
    /// Its run of plain commands, or the buffers for the next one.
    sequenced: Option<Box<PipelineRun>>,
    runs: RunHistory,
    outage: PipelineOutage,
    transaction: SessionTransaction,
    listening: Listening,
    /// Set while its barrier is such a read.
    tracked_wait: Option<Box<TrackedWait>>,
    /// The version of the layout by which its pending requests, queued commands and watched keys are named.
    layout_version: u64,
    reply_mode: ReplyMode,
    /// The command that a refusal is counted for.
    asked: Option<CommandId>,
    stalled: bool,
    /// It is stalled by `CLIENT PAUSE`.
    is_paused: bool,
    closing: bool,
    /// Whether its client is gone. What it has sent still runs, except for reads.
    is_unheard: bool,
    /// Whether GET and SET may take the fast path: authenticated, no transaction, replies on.
    plain: bool,
}

impl Session {
    /// A new connection.
    pub fn new(id: u64, needs_password: bool) -> Session {
        Session {
            client: Client { id, ..Client::default() },
            login: SessionLogin { is_authenticated: !needs_password, ..SessionLogin::default() },
            input: SessionInput::new(),
            replies: ReplyQueue::default(),
            window: RequestWindow::new(),
            barrier: SessionBarrier::default(),
            order: PipelineCourse::default(),
            claims: Claims::default(),
            held: HeldCommands::default(),
            sequenced: None,
            runs: RunHistory::default(),
            outage: PipelineOutage::default(),
            transaction: SessionTransaction::default(),
            listening: Listening::default(),
            tracked_wait: None,
            layout_version: 0,
            reply_mode: ReplyMode::On,
            asked: None,
            stalled: false,
            is_paused: false,
            closing: false,
            is_unheard: false,
            plain: !needs_password,
        }
    }

    /// The connection over which the changes of the node's primary arrive.
    pub fn of_primary(id: u64) -> Session {
        let mut session = Session::new(id, false);
        session.client.is_primary = true;
        session.client.level = OF_PRIMARY;
        session
    }

    /// Marks the connection as one to this core alone; see [`Client::is_at_core`].
    pub fn at_core(mut self, is_at_core: bool) -> Session {
        self.client.is_at_core = is_at_core;
        self
    }

    /// A connection to the port for Sentinel clients.
    pub fn at_sentinel(id: u64, user: Arc<SessionUser>, needs_password: bool) -> Session {
        let mut session = Session::new(id, needs_password);
        (session.client.is_at_sentinel, session.client.user, session.plain) = (true, Some(user), false);
        session
    }

    /// The client.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Number of commands queued by MULTI, if a transaction is open.
    pub fn queued(&self) -> Option<usize> {
        self.transaction.multi.as_ref().map(|multi| multi.queue.len())
    }

    /// Number of watched keys.
    pub fn watched(&self) -> usize {
        self.transaction.watched.len()
    }

    /// Bytes of requests that wait here.
    pub fn input_bytes(&self) -> usize {
        self.input.waiting_bytes()
    }

    /// Whether it has a part of a request, and waits for the rest.
    pub fn awaits_input(&self) -> bool {
        self.input.awaited > 0 && self.input_bytes() > 0 || self.input.skipped.is_some()
    }

    /// Bytes of replies that wait for earlier ones.
    pub fn parked_bytes(&self) -> usize {
        self.replies.parked()
    }

    /// Whether replies are outstanding.
    pub fn is_waiting(&self) -> bool {
        self.replies.open() > 0
    }

    /// Number of replies that wait for tasks, other cores or other nodes.
    #[inline]
    pub fn open_replies(&self) -> usize {
        match self.replies.open() {
            1 if self.is_sequenced() => self.sequenced.as_ref().map_or(1, |run| run.commands()),
            open => open,
        }
    }

    /// Whether another core could go on with it now.
    pub fn may_move(&self) -> bool {
        let is_bound = self.client.is_at_core || self.client.is_primary || self.listening.is_any();
        !(is_bound || self.is_waiting() || self.stalled || self.closing || self.awaits_input())
    }

    /// Whether CLIENT REPLY OFF is on.
    pub fn is_silent(&self) -> bool {
        self.reply_mode == ReplyMode::Off
    }

    /// Whether to stop reading the socket; see [`Session::resume`].
    #[inline]
    pub fn is_stalled(&self) -> bool {
        self.stalled
    }

    /// Whether the client has to read replies before many more requests can run. `unread` is the length of the
    /// output, `high_water` is [`SessionLimits::output_high_water`].
    #[inline]
    pub fn waits_for_client(&self, unread: usize, high_water: usize) -> bool {
        unread + self.replies.parked() > high_water
    }

    /// Whether nothing more will come: close the connection when the output is sent.
    #[inline]
    pub fn is_finished(&self) -> bool {
        self.closing && self.replies.open() == 0
    }

    /// Whether the client is still sending a request that was refused. Close the connection when it has finished.
    #[inline]
    pub fn is_refusing(&self) -> bool {
        self.input.unread > 0
    }

    /// Stops reading. Pending requests are still answered.
    pub fn close(&mut self) {
        self.closing = true;
        self.input.unread = 0;
    }

    /// No reply will reach the client any more.
    pub fn on_reset(&mut self) {
        self.is_unheard = true;
        self.update_plain();
    }

    /// Whether that has happened.
    pub fn is_unheard(&self) -> bool {
        self.is_unheard
    }

    /// Whether it only waits for a reply that its client cannot get, and should end now. Further commands keep it, but
    /// not behind a wait that may never end. `has_all`: no more input will come.
    pub fn waits_in_vain(&self, has_all: bool) -> bool {
        self.is_unheard
            && self.barrier.slot.is_some()
            && self.replies.open() == 1
            && self.barrier.batch.is_none()
            && self.transaction.running.is_empty()
            && (has_all && self.input_bytes() == 0 || self.may_wait_for_ever())
    }

    /// Whether it waits in a blocking command, such as `BLPOP`.
    pub fn is_blocked(&self) -> bool {
        self.barrier.slot.is_some() && self.client.last.is_some_and(|last| last.spec().categories.contains("blocking"))
    }

    /// Whether its last command is a wait that need not end, and takes nothing: one like `WAIT`.
    pub fn may_wait_for_ever(&self) -> bool {
        let may_never_end = |spec: &Spec| spec.categories.contains("blocking") && !spec.awaits_keys();
        self.client.last.is_some_and(|last| may_never_end(last.spec()))
    }

    /// Takes received bytes. Replies are appended to `out`, which may still contain earlier ones.
    #[inline]
    pub fn feed(&mut self, bytes: &[u8], back: &mut impl Backplane, out: &mut Vec<u8>) {
        if self.input.unread > 0 {
            self.input.unread = self.input.unread.saturating_sub(bytes.len());
            return;
        }
        let bytes = if self.input.skipped.is_some() { self.skip(bytes, back, out) } else { bytes };
        self.follow_users(back);
        back.set_level(self.client.level);
        self.note_input();
        if self.input.buffer.is_empty() && !self.stalled {
            let consumed = self.advance(bytes, back, out);
            if consumed < bytes.len() && !self.closing {
                self.keep(&bytes[consumed..], back, out);
                self.await_rest(back, out);
            }
            self.forget_spans();
        } else if !self.closing {
            self.keep(bytes, back, out);
            self.resume(back, out);
        }
    }

    /// Continues after a stall.
    pub fn resume(&mut self, back: &mut impl Backplane, out: &mut Vec<u8>) {
        self.follow_users(back);
        back.set_level(self.client.level);
        let input = std::mem::take(&mut self.input.buffer);
        let consumed = self.advance(&input[self.input.at..], back, out);
        self.input.buffer = input;
        self.consume(consumed);
        self.await_rest(back, out);
    }

    /// Takes the time of a part of a command, before its [answer](Session::answer).
    pub fn note_time(&mut self, slot: u32, took: Duration) {
        self.replies.note_time(slot, took);
    }

    /// Takes the reply to a request that was sent away, and continues if the session waited for it.
    #[inline]
    pub fn answer(
        &mut self,
        slot: u32,
        index: u32,
        answer: &RemoteAnswer<'_>,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) {
        back.set_level(self.client.level);
        if self.barrier.scripts.is_some() && answer.status == ReplyStatus::Done {
            return self.on_returned_script(slot, answer, back);
        }
        if !self.window.is_draining() {
            self.window.on_answer(answer.bytes.len(), back.limits());
        } else if self.answer_withdrawn((slot, index), back, out) {
            return;
        }
        if let CallEnd::Failed(text) = answer.end() {
            back.note(SessionNote::Error(text));
            if answer.aux != RemoteAnswer::OF_SCRIPT && is_outage(text) {
                self.on_outage();
            }
        }
        let whole = if self.transaction.awaits_versions(slot) {
            let Some(result) = self.transaction.on_version(index, answer) else { return };
            let status = if result.is_err() { ReplyStatus::Error } else { ReplyStatus::Done };
            let text = result.err().inspect(|text| back.refuse(None, text)).unwrap_or_default();
            self.replies.answer(slot, 0, &RemoteAnswer { status, aux: 0, bytes: &text }, out, |_, _| {})
        } else {
            self.replies.answer(slot, index, answer, out, |call, end| back.end_parts(call, end))
        };
        if whole {
            if self.held.is_empty() {
                self.claims.release(slot);
            } else {
                self.start_held(Some(slot), back, out);
            }
            if !self.is_waiting() {
                self.window.end_drain();
            }
            if !self.barrier.on_answer(slot) {
                return;
            }
            if self.tracked_wait.is_some() {
                self.end_tracked_wait(out);
            }
            if let Some(before) = self.transaction.before_exec.take()
                && !exec::has_run(answer.bytes)
            {
                before.restore(&mut self.client, back);
            }
        }
    }

    /// Whether another command may run now. `waiting` is the number of request bytes from it on.
    #[inline]
    fn may_go_on(&self, waiting: usize, back: &impl CoreFacts, out: &[u8]) -> bool {
        let limits = back.limits();
        self.barrier.slot.is_none()
            && out.len() + self.replies.parked() <= limits.output_high_water.max(waiting)
            && self.replies.open() < self.window.most.min(limits.max_pending)
    }

    /// Opens a slot for the reply to the present command.
    #[inline]
    fn open_slot(&mut self) -> u32 {
        self.replies.wait(self.client.protocol, self.loudness())
    }

    /// The same, and no further command begins before that reply.
    fn open_barrier(&mut self) -> u32 {
        let slot = self.open_slot();
        *self.barrier.slot.insert(slot)
    }

    #[inline]
    fn loudness(&self) -> Loudness {
        if self.reply_mode == ReplyMode::On { Loudness::Heard } else { Loudness::Quiet }
    }

    /// Writes a reply that is already known.
    #[inline]
    fn reply<T>(&mut self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        match self.loudness() {
            Loudness::Heard => self.replies.write(out, write),
            Loudness::Quiet => self.replies.drop_reply(write),
        }
    }

    /// Replies with an error. Inside MULTI this also breaks the transaction.
    #[cold]
    fn refuse(&mut self, text: &str, back: &mut impl CallAccounts, out: &mut Vec<u8>) {
        self.break_multi();
        if !self.is_repeating() {
            back.refuse(self.asked, text.as_bytes());
        }
        self.say_error(text, back, out);
    }

    #[cold]
    fn say_error(&mut self, text: &str, back: &mut impl CallAccounts, out: &mut Vec<u8>) {
        back.note(SessionNote::Error(text.as_bytes()));
        let protocol = self.client.protocol;
        self.reply(out, |out| Writer::new(protocol, out).error(text));
    }

    #[cold]
    fn error(&mut self, text: &str, back: &mut impl CallAccounts, out: &mut Vec<u8>) {
        // Its client hears it even if replies are off: the connection ends.
        (self.asked, self.reply_mode) = (None, ReplyMode::On);
        self.refuse(text, back, out);
    }

    /// Replies to a client that violates the protocol, and stops reading.
    #[cold]
    fn cut_off(&mut self, text: &str, back: &mut impl CallAccounts, out: &mut Vec<u8>) {
        self.error(text, back, out);
        back.note(SessionNote::CutOff(text));
        self.closing = true;
    }

    fn break_multi(&mut self) {
        if let Some(multi) = self.transaction.multi.as_mut().filter(|multi| !multi.broken) {
            // EXEC will run none of them.
            (multi.broken, multi.bytes) = (true, 0);
            multi.queue.iter_mut().for_each(|step| step.args = Vec::new());
        }
    }

    fn update_plain(&mut self) {
        self.plain =
            self.login.is_authenticated && self.transaction.multi.is_none() && self.reply_mode == ReplyMode::On;
        self.plain &= !(self.listening.is_any() || self.client.is_at_sentinel || self.is_unheard);
        self.plain &= !self.outage.is_behind;
    }
}
