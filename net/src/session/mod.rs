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
mod stateless;
mod sync_wish;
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

use gridkv_engine::buffer::{LONG, LONG_TABLE};
use gridkv_engine::command::{self, CommandId, CommandRefusal, Flags, Property, Spec};
use gridkv_engine::database::{Database, KeyMark};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::Reply;

use crate::budget::FREE_BYTES;
use crate::frame::{OF_PRIMARY, ReplyStatus};
use crate::request::packed::discarded;
use crate::request::{CallEnd, ClientAccess, RemoteAnswer, Request, SessionUser};
use crate::resp::{
    ArgumentSpan, DecodeLimits as WireLimits, Decoder, ParsedInput, Protocol, ProtocolError, Short, Writer,
};

pub use crate::request::PausedCommands;
pub use backplane::{
    Backplane, CallAccounts, CoreFacts, DirectScripts, Dispatch, KeyHints, Listeners, NodeAppearance, NodeLogins,
    OwnCopies, OwnData, ReplyMemory, SequencedRuns, SessionNote,
};
pub use listening::{Listening, Push};
pub use memory::MemoryVerdict;
pub use outage::{BEHIND_OUTAGE, is_outage};
#[doc(hidden)]
pub use runs::limits as run_limits;
pub use scripts::{ScriptHome, ScriptTry};
pub use stateless::{answer_stateless, is_stateless};
pub use sync_wish::SyncWish;
pub use version::{REDIS_VERSION, RedisVersion};

use barrier::SessionBarrier;
use claims::{Claims, Touch};
use held::HeldCommands;
use input::SessionInput;
use order::{LogWait, PipelineCourse, SessionOrder};
use replies::{Loudness, ReplyQueue};
use runs::{PipelineRun, RUN_BYTES, RunHistory};
use transaction::{Multi, SessionTransaction};
use user::{SessionLogin, rules_of};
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
    pub sync_wish: SyncWish,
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

/// A GET or SET that was parsed, and waits while its key is prefetched.
#[derive(Clone, Copy, Debug)]
struct Ahead {
    hash: KeyHash,
    /// Offset of its command in the input.
    start: usize,
    key: ArgumentSpan,
    /// Whether the key is in `inner_keys` instead of the command.
    made: bool,
    /// `None` for a GET.
    value: Option<ArgumentSpan>,
}

impl Ahead {
    /// Locates the key of the command at `start`.
    #[inline(always)]
    fn new(
        input: &[u8],
        start: usize,
        (key, value): (ArgumentSpan, Option<ArgumentSpan>),
        database: Database,
        inner_keys: &mut Vec<u8>,
        back: &impl Backplane,
    ) -> Ahead {
        let name = key.of(&input[start..]);
        let mark = back.rules().mark(database, name);
        let (made, key) = (mark.is_some(), mark.map_or(key, |mark| add_inner(mark, name, inner_keys)));
        let hash = back.placement().keyspace().locate(if made { key.of(inner_keys) } else { name });
        Ahead { hash, start, key, made, value }
    }
}

/// Appends an inner key that differs from its key to a buffer. Returns its position.
#[inline(never)]
fn add_inner(mark: KeyMark, key: &[u8], inner_keys: &mut Vec<u8>) -> ArgumentSpan {
    let at = inner_keys.len();
    mark.write_before(key, inner_keys);
    ArgumentSpan { at: at as u32, len: (inner_keys.len() - at) as u32 }
}

/// Most commands that are parsed before the first of them runs.
const AHEAD: usize = 32;
/// Capacity that is kept for the inner keys of such commands.
const KEPT_INNER_KEYS: usize = 4 << 10;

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
    transaction: SessionTransaction,
    listening: Listening,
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
            transaction: SessionTransaction::default(),
            listening: Listening::default(),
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
            if is_outage(text) {
                self.on_outage(back);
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
            if self.barrier.on_answer(slot)
                && let Some(before) = self.transaction.before_exec.take()
                && !exec::has_run(answer.bytes)
            {
                before.restore(&mut self.client, back);
            }
        }
    }

    /// Runs commands until the input ends or a limit is reached. Returns the number of bytes consumed.
    ///
    /// GETs and SETs are read ahead: the places of their keys in the table are prefetched while the next commands
    /// are parsed, so that cache misses overlap. Other commands wait until those have run.
    fn advance(&mut self, input: &[u8], back: &mut impl Backplane, out: &mut Vec<u8>) -> usize {
        if back.rules().version() != self.layout_version && !self.follow_layout(back) {
            (self.stalled, self.input.awaited) = (true, 0);
            return 0;
        }
        let mut spans = std::mem::take(&mut self.input.spans);
        let mut ahead = std::mem::take(&mut self.input.ahead);
        let mut at = 0;
        (self.stalled, self.is_paused, self.input.awaited) = (false, false, 0);
        // Commands of other clients are checked one by one while the node follows a primary, or is paused.
        let is_open = (back.access() == ClientAccess::Full && back.paused().is_none() || self.client.is_primary)
            & !(back.is_monitored() | back.logs_all());
        // In an ordered pipeline: the commands that may begin without a further look.
        let (mut free, mut chosen) = (self.choose_order(0, back), (self.client.is_ordered, self.client.level));
        let mut is_fast = is_open & (self.order.way != SessionOrder::OneByOne);
        loop {
            if self.closing {
                break;
            }
            if ahead.is_empty() {
                if (self.client.is_ordered, self.client.level) != chosen {
                    (free, chosen) = (self.choose_order(at, back), (self.client.is_ordered, self.client.level));
                    is_fast = is_open & (self.order.way != SessionOrder::OneByOne);
                }
                let has_more = at < input.len() || !self.transaction.running.is_empty();
                if !self.may_go_on(input.len() - at, back, out)
                    || at >= free.end && has_more && self.awaits_last(back, out)
                {
                    self.stalled = true;
                    break;
                }
                if !has_more {
                    break;
                }
                if !self.transaction.running.is_empty() {
                    let mark = back.event_mark();
                    if self.run_queued(back, out) == CommandOutcome::Later {
                        self.stalled = true;
                        break;
                    }
                    self.after_queued(mark, back, out);
                    continue;
                }
            }
            let (start, is_free) = (at, at < free.end);
            if is_fast && self.plain {
                let (end, most) =
                    if is_free { (free.end.min(input.len()), AHEAD) } else { (input.len(), ahead.len() + 1) };
                if Decoder::may_be_short(&input[at..]) {
                    at = self.read_ahead(&mut ahead, (&input[..end], at), most, back);
                }
                if !is_free && at > start {
                    if at < input.len() {
                        ahead.clear();
                        self.input.inner_keys.clear();
                        at = start;
                        let Some(next) = self.next_span((input, &mut at), (&mut spans, is_fast), back, out) else {
                            break;
                        };
                        free = next;
                        continue;
                    }
                    free = self.go_alone(start..at);
                }
                if ahead.len() == AHEAD || at == free.end && !ahead.is_empty() {
                    if let Some(start) = self.run_ahead(&mut ahead, input, back, out) {
                        at = start;
                        break;
                    }
                    if at == input.len() { break } else { continue }
                }
            } else if is_open
                && self.plain
                && self.order.way == SessionOrder::OneByOne
                && let Some(next) = self.run_short_in_order(&mut ahead, (input, at), back, out)
            {
                at = next;
                if self.stalled { break } else { continue }
            }
            let wire = if self.login.is_authenticated { back.limits().wire } else { WireLimits::STRANGER };
            let parsed = self.input.decoder.parse(&input[at..], &wire, &mut spans);
            if at >= free.end
                && let Ok(ParsedInput::Command { consumed } | ParsedInput::Line { consumed }) = parsed
            {
                if at + consumed < input.len() && consumed <= RUN_BYTES {
                    let Some(next) = self.next_span((input, &mut at), (&mut spans, is_fast), back, out) else { break };
                    free = next;
                    continue;
                }
                free = self.go_alone(at..at + consumed);
            }
            if let Ok(ParsedInput::Command { consumed }) = parsed
                && is_fast
                && let Some(hot) = self.hot(&spans, &input[at..])
                && (consumed < LONG || !self.must_prepare(hot, &input[at..], back))
            {
                ahead.push(Ahead::new(input, at, hot, self.client.database, &mut self.input.inner_keys, back));
                (at, self.runs.goes_alone) = (at + consumed, false);
                if at >= free.end
                    && let Some(start) = self.run_ahead(&mut ahead, input, back, out)
                {
                    at = start;
                    break;
                }
                continue;
            }
            if !ahead.is_empty() {
                if let Some(start) = self.run_ahead(&mut ahead, input, back, out) {
                    at = start;
                    break;
                }
                if !self.may_go_on(input.len() - at, back, out) && !matches!(parsed, Ok(ParsedInput::Incomplete { .. }))
                {
                    self.input.decoder.reset();
                    self.stalled = true;
                    break;
                }
            }
            self.order.bytes_in_span = at.wrapping_sub(free.start);
            let before = at;
            let step = match parsed {
                Ok(ParsedInput::Command { consumed }) => {
                    self.look_ahead(input, at..at + consumed, back);
                    let step = match consumed < LONG && spans.len() < LONG_TABLE {
                        true => self.dispatch(&spans, &input[at..], back, out),
                        false => self.dispatch_long(&mut spans, (at, &input[at..at + consumed]), back, out),
                    };
                    at += if step == CommandOutcome::Done { consumed } else { 0 };
                    if self.barrier.slot.is_some() && step == CommandOutcome::Done && is_open && at < input.len() {
                        at += self.fill_batch(&input[at..], &mut spans, back, out);
                    }
                    step
                }
                Ok(ParsedInput::Line { consumed }) => {
                    let line = self.input.decoder.line().to_vec();
                    let step = self.dispatch(&spans, &line, back, out);
                    // A person may mistype. A connection whose first word is no command speaks another protocol.
                    let is_command = command::lookup(spans[0].of(&line)).is_some();
                    if !is_command && self.client.commands == 0 {
                        back.note(SessionNote::CutOff("its first line is no command"));
                        self.closing = true;
                    }
                    at += if step == CommandOutcome::Done { consumed } else { 0 };
                    step
                }
                Ok(ParsedInput::Nothing { consumed }) => {
                    at += consumed;
                    CommandOutcome::Done
                }
                Ok(ParsedInput::Incomplete { need }) => {
                    self.input.awaited = need;
                    break;
                }
                Err(error) => {
                    self.cut_off(&error.to_string(), back, out);
                    if let ProtocolError::LongBulk { len, .. } = error {
                        let here = input.len() - at - self.input.decoder.position();
                        self.input.unread = (len as usize + 2).saturating_sub(here);
                    }
                    break;
                }
            };
            if step == CommandOutcome::Later {
                self.stalled = true;
                break;
            }
            self.runs.goes_alone = false;
            if self.is_drafting() {
                at = before + self.fill_run((&input[before..], at - before), (&mut spans, is_fast), back, out);
            }
        }
        ahead.clear();
        self.input.inner_keys.clear();
        self.input.spans = spans;
        self.input.ahead = ahead;
        self.input.handled += at as u64;
        self.input.prepares_since.take_if(|_| at > 0);
        at
    }

    /// Whether another command may run now. `waiting` is the number of request bytes from it on.
    #[inline]
    fn may_go_on(&self, waiting: usize, back: &impl Backplane, out: &[u8]) -> bool {
        let limits = back.limits();
        self.barrier.slot.is_none()
            && out.len() + self.replies.parked() <= limits.output_high_water.max(waiting)
            && self.replies.open() < self.window.most.min(limits.max_pending)
    }

    /// Parses GETs and SETs while they come in their usual form and there is room for them. Returns the offset of
    /// the next command.
    #[inline(never)]
    fn read_ahead(
        &mut self,
        ahead: &mut Vec<Ahead>,
        (input, mut at): (&[u8], usize),
        most: usize,
        back: &impl Backplane,
    ) -> usize {
        let database = self.client.database;
        let limits = &back.limits().wire;
        while ahead.len() < most
            && let Some(Short { key, value, consumed }) = self.input.decoder.short(&input[at..], limits)
            && self.may_run_short(key.of(&input[at..]), value.is_some())
        {
            ahead.push(Ahead::new(input, at, (key, value), database, &mut self.input.inner_keys, back));
            at += consumed;
        }
        at
    }

    /// Key and value of a GET or SET that the fast parser did not take, such as one that came in pieces.
    fn hot(&self, spans: &[ArgumentSpan], bytes: &[u8]) -> Option<(ArgumentSpan, Option<ArgumentSpan>)> {
        let (key, value) = match *spans {
            [name, key] if self.plain && name.len == 3 && is(name.of(bytes), b"get") => (key, None),
            [name, key, value] if self.plain && name.len == 3 && is(name.of(bytes), b"set") => (key, Some(value)),
            _ => return None,
        };
        self.may_run_short(key.of(bytes), value.is_some()).then_some((key, value))
    }

    /// Whether such a SET runs here, and has to wait for its long copies. It does so like any other command.
    #[cold]
    fn must_prepare(
        &self,
        (key, value): (ArgumentSpan, Option<ArgumentSpan>),
        bytes: &[u8],
        back: &mut impl Backplane,
    ) -> bool {
        let key = back.rules().inner(self.client.database, key.of(bytes)).into_owned();
        let owner = back.placement().owner_of(back.placement().keyspace().locate(&key));
        value.is_some_and(|value| back.runs(owner) && back.awaits_copies(&Request::Set(&key, value.of(bytes), 0)))
    }

    /// Runs the commands that were read ahead. If one cannot run now, returns its offset; reading continues from
    /// there later.
    #[inline]
    fn run_ahead(
        &mut self,
        ahead: &mut Vec<Ahead>,
        input: &[u8],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let inner_keys = std::mem::take(&mut self.input.inner_keys);
        let key_of = |hot: &Ahead| hot.key.of(if hot.made { &inner_keys } else { &input[hot.start..] });
        let may_copy = back.has_hot_copies() && !self.is_waiting();
        let copied = if may_copy { self.read_hot((ahead, input), key_of, back, out) } else { 0 };
        let done = match &ahead[..] {
            _ if copied > 0 => copied,
            [only] => {
                // The lines of the record then come together, not one after the other.
                back.prefetch_entry(only.hash);
                0
            }
            all => self.read_together(all, key_of, back, out),
        };
        for (at, hot) in ahead.iter().enumerate().skip(done) {
            let (bytes, key) = (&input[hot.start..], key_of(hot));
            let step = if at > 0 && !self.may_go_on(bytes.len(), back, out) {
                CommandOutcome::Later
            } else if let Some(value) = hot.value {
                self.set(hot.hash, key, value.of(bytes), back, out)
            } else {
                self.get(hot.hash, key, back, out)
            };
            if step == CommandOutcome::Later {
                // The decoder's state belongs to a later command, and is useless now.
                self.input.decoder.reset();
                self.stalled = true;
                return Some(hot.start);
            }
        }
        ahead.clear();
        if inner_keys.capacity() <= KEPT_INNER_KEYS {
            self.input.inner_keys = inner_keys;
            self.input.inner_keys.clear();
        }
        None
    }

    #[inline]
    fn dispatch(
        &mut self,
        spans: &[ArgumentSpan],
        bytes: &[u8],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if spans.len() <= 8 {
            let mut args: [&[u8]; 8] = [b""; 8];
            for (arg, span) in args.iter_mut().zip(spans) {
                *arg = span.of(bytes);
            }
            self.command(&args[..spans.len()], back, out)
        } else if let Some(step) = self.lacks_tables(spans.len(), back, out) {
            step
        } else {
            let mut args = back.kept_tables().lend(spans.len());
            args.extend(spans.iter().map(|span| span.of(bytes)));
            self.command(&args, back, out)
        }
    }

    #[inline(always)]
    fn get(&mut self, hash: KeyHash, key: &[u8], back: &mut impl Backplane, out: &mut Vec<u8>) -> CommandOutcome {
        let owner = back.placement().owner_of(hash);
        let protocol = self.client.protocol;
        if key.len() > back.limits().max_key {
            self.asked = Some(CommandId::GET);
            self.refuse(&rules_of(back).key_too_long(key), back, out);
        } else if self.claims.forbid(hash, Touch::Read) {
            if self.hold(hash, (Request::Get(key), Touch::Read), back) == CommandOutcome::Later {
                return CommandOutcome::Later;
            }
        } else if back.runs(owner) && !back.waits(hash, &Request::Get(key)) || self.may_read_copy((hash, key), back) {
            let is_ahead = self.is_ahead(out);
            let verdict = self.replies.write(out, |out| back.get(hash, key, protocol, out, is_ahead));
            if !matches!(verdict, MemoryVerdict::Granted) {
                self.asked = Some(CommandId::GET);
                if self.follow(verdict, back, out) == Some(CommandOutcome::Later) {
                    return CommandOutcome::Later;
                }
            }
        } else if back.has_room(owner) {
            if back.runs(owner) {
                self.asked = Some(CommandId::GET);
                let need = back.need_of(owner, hash, &Request::Get(key));
                if let Some(step) = self.lacks(need, back, out) {
                    return step;
                }
            }
            let slot = self.replies.wait(protocol, Loudness::Heard);
            self.claim(slot, [hash], Touch::Read, back);
            back.send_get(owner, hash, slot, key);
        } else {
            return CommandOutcome::Later;
        }
        self.client.last = Some(CommandId::GET);
        self.client.commands += 1;
        CommandOutcome::Done
    }

    #[inline(always)]
    fn set(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let owner = back.placement().owner_of(hash);
        if key.len() > back.limits().max_key {
            self.asked = Some(CommandId::SET);
            self.refuse(&rules_of(back).key_too_long(key), back, out);
        } else if self.claims.forbid(hash, Touch::OrderedWrite) {
            if self.hold(hash, (Request::Set(key, value, 0), Touch::OrderedWrite), back) == CommandOutcome::Later {
                return CommandOutcome::Later;
            }
        } else if back.runs(owner) && !back.waits(hash, &Request::Set(key, value, 0)) {
            self.replies.write(out, |out| back.set(hash, key, value, out));
        } else if back.has_room(owner) {
            if value.len() > FREE_BYTES {
                self.asked = Some(CommandId::SET);
                let need = back.need_of(owner, hash, &Request::Set(key, value, 0));
                if let Some(step) = self.lacks_for_copy(need, back, out) {
                    return step;
                } else if value.len() >= LONG
                    && back.has_patience(&mut self.input.prepares_since)
                    && back.awaits_buffer(owner, hash, key.len() + value.len())
                {
                    return CommandOutcome::Later;
                }
            }
            let slot = self.replies.wait(self.client.protocol, Loudness::Heard);
            self.claim(slot, [hash], Touch::OrderedWrite, back);
            back.send(owner, hash, slot, 0, Request::Set(key, value, 0));
        } else {
            return CommandOutcome::Later;
        }
        self.client.last = Some(CommandId::SET);
        self.client.commands += 1;
        CommandOutcome::Done
    }

    /// Handles a command as received from the client.
    fn command(&mut self, args: &[&[u8]], back: &mut impl Backplane, out: &mut Vec<u8>) -> CommandOutcome {
        let skipping = self.reply_mode == ReplyMode::SkipNext;
        let spec = match command::resolve(args) {
            Ok(spec) => spec,
            Err(refusal) => {
                self.refuse_unknown(&refusal, back, out);
                self.after_skip(skipping);
                return CommandOutcome::Done;
            }
        };
        // Work that joins a batch does not run in this turn, and the batch has its own bounds.
        if !back.has_time(spec, args) && self.barrier.batch.is_none() && !self.keeps_core(spec, args, back) {
            return CommandOutcome::Later;
        }
        self.asked = Some(spec.id);
        let step = self.admit(spec, args, back, out);
        if step == CommandOutcome::Done {
            self.client.last = Some(spec.id);
            self.client.commands += 1;
            // A second SKIP is about the command behind it.
            self.after_skip(skipping && (spec.name != "client|reply" || !args[2].eq_ignore_ascii_case(b"skip")));
        }
        step
    }

    fn after_skip(&mut self, skipping: bool) {
        if skipping && self.reply_mode == ReplyMode::SkipNext {
            (self.reply_mode, self.order.log_wait) = (ReplyMode::On, LogWait::Unheard);
            self.update_plain();
        }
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

    /// Refuses an unknown command, or one with a wrong number of arguments.
    #[cold]
    fn refuse_unknown(&mut self, refusal: &CommandRefusal, back: &mut impl Backplane, out: &mut Vec<u8>) {
        self.asked = refusal.command();
        if self.asked == Some(CommandId::EXEC) {
            // Its sender takes the transaction for ended, whatever the reply.
            self.end_multi();
            return self.refuse(&discarded(refusal.text().trim_start_matches("ERR ")), back, out);
        }
        self.refuse(refusal.text(), back, out);
    }

    /// Passes a command on if it is admitted, and clients are not paused.
    fn admit(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if !self.plain && self.leaves_out(spec, back, out) {
            return CommandOutcome::Done;
        }
        let call = match self.requester().admit(&rules_of(back), spec, args) {
            Ok(call) => call,
            Err(refusal) => {
                self.log_denial(&refusal, self.transaction.multi.is_some(), back);
                self.refuse(refusal.text(), back, out);
                return CommandOutcome::Done;
            }
        };
        if back.paused().is_some_and(|paused| self.meets_pause(spec, paused)) {
            return CommandOutcome::Later;
        }
        let list = &mut back.kept_tables().lend(args.len());
        match self.listening.is_any() | back.is_monitored() {
            true => self.observed(spec, call.args(list), back, out),
            false => self.queue_or_route(spec, call.args(list), back, out),
        }
    }

    /// Ends a command that this port lacks, that follows an outage, or whose only effect would be a reply that nobody
    /// reads.
    #[inline]
    fn leaves_out(&mut self, spec: &Spec, back: &mut impl Backplane, out: &mut Vec<u8>) -> bool {
        if self.client.is_at_sentinel && !spec.has(Property::OF_SENTINEL) {
            self.refuse(&sentinel::unknown_at_port(spec), back, out);
            return true;
        } else if self.runs.is_behind_outage && self.stops_behind_outage(spec, back, out) {
            return true;
        }
        self.is_unheard
            && self.transaction.multi.is_none()
            && spec.flags.contains(Flags::READONLY)
            && !spec.awaits_keys()
    }

    /// Queues a command inside MULTI; otherwise routes it.
    #[inline]
    fn queue_or_route(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if self.transaction.multi.is_some() && !spec.has(Property::UNQUEUED) {
            if spec.flags.contains(Flags::NO_MULTI) && !self.keeps_replies_on(spec, args) {
                self.refuse("ERR Command not allowed inside a transaction", back, out);
                return CommandOutcome::Done;
            }
            return self.queue(spec, args, back, out);
        }
        self.route((spec, args), !self.client.is_primary, back, out)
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
    fn refuse(&mut self, text: &str, back: &mut impl Backplane, out: &mut Vec<u8>) {
        self.break_multi();
        if !self.is_repeating() {
            back.refuse(self.asked, text.as_bytes());
        }
        self.say_error(text, back, out);
    }

    #[cold]
    fn say_error(&mut self, text: &str, back: &mut impl Backplane, out: &mut Vec<u8>) {
        back.note(SessionNote::Error(text.as_bytes()));
        let protocol = self.client.protocol;
        self.reply(out, |out| Writer::new(protocol, out).error(text));
    }

    #[cold]
    fn error(&mut self, text: &str, back: &mut impl Backplane, out: &mut Vec<u8>) {
        // Its client hears it even if replies are off: the connection ends.
        (self.asked, self.reply_mode) = (None, ReplyMode::On);
        self.refuse(text, back, out);
    }

    /// Replies to a client that violates the protocol, and stops reading.
    #[cold]
    fn cut_off(&mut self, text: &str, back: &mut impl Backplane, out: &mut Vec<u8>) {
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
        self.plain &= !self.runs.is_behind_outage;
    }
}

/// Whether a name of three letters is `name` (lower case), in any case.
#[inline]
fn is(bytes: &[u8], name: &[u8; 3]) -> bool {
    bytes[0] | 0x20 == name[0] && bytes[1] | 0x20 == name[1] && bytes[2] | 0x20 == name[2]
}
