//! The connections of one core: passes events of the socket ring to sessions, and sends what the sessions write.
//!
//! ```text
//!   ring ─ Data ─▶ session.feed ─▶ out ─┐          siblings, tasks ─▶ session.answer ─▶ out ─┐
//!     ▲                                 └────────── marked, flushed once per turn ◀──────────┘
//!     └── one send per connection, the next when it is done; output beyond the bound stops the reading
//! ```
//!
//! Replies of a turn leave together. What has arrived is run even if its client is gone, up to a command that blocks,
//! unless the node has stood still (`abandoned`).
//!
//! A stalled session is tried again when something that it waits for has changed: after output was sent, after an
//! answer came, and every turn if it needs room in a lane or the memory of other clients. One whose time is over
//! ([`TurnPace`]) goes on in the next turn.
//!
//! The core's [`Gate`] decides which replies may leave. The rest stays in `out`, counts as output, and is checked
//! again when the gate has moved. So a closing connection still gets its waiting replies; if the client is gone,
//! they are dropped. HTTP pages do not wait for the gate: a probe is answered even if a disk hangs.
//!
//! Not here: what commands mean (the session), who is admitted (`admission`), how much a client may hold (`limits`),
//! and HTTP (`http`).

mod abandoned;
mod admission;
mod blocked;
mod ending;
#[cfg(debug_assertions)]
mod invariants;
mod limits;
mod long;
mod moves;
mod pushes;
mod relayed;
mod returned;
mod rights;
mod streamed;
mod under_way;

use std::collections::VecDeque;
use std::iter::Peekable;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Instant;

use gridkv_engine::Millis;
use gridkv_engine::reply::{LongReply, Reply};
use gridkv_net::budget::{ClientBudget, FREE_BYTES, Reservation};
use gridkv_net::frame::{Batch, Frame, NO_SLOT, ReplyStatus};
use gridkv_net::gossip::Gossip;
use gridkv_net::mesh::CoreId;
use gridkv_net::peer::Links;
use gridkv_net::request::RemoteAnswer;
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::returns::{self, ReturnedRequest};
use gridkv_net::ring::{ConnId, Ring, RingEvent, RingPort};
use gridkv_net::seal::Seal;
use gridkv_net::session::{Client, Session, SessionLimits};
use gridkv_net::trust::TlsKeys;

use crate::clients::backplane::CoreBackplane;
use crate::clients::balance::KeyAffinity;
use crate::clients::http::{
    self,
    connection::{Http, next_page},
};
use crate::clients::listening::ListeningView;
use crate::clients::memory::ConnectionMemory;
use crate::clients::revocation::Revocation;
use crate::clients::strangers::Strangers;
use crate::clients::{ClientView, Clients, ConnectionKeys, CoreParts, Question};
use crate::config::TlsMode;
use crate::data::CoreState;
use crate::data::blocked::is_attempt;
use crate::data::gate::{Gate, GatedOutput};
use crate::data::keep::CoreLog;
use crate::data::pace::TurnPace;
use crate::data::replies::TaskReply;
use crate::error::PANIC_REPLY;
use crate::metrics::seldom::Seldom;
use crate::users::address::{ClientAddress, ClientLabel};
use crate::{Error, config};

use admission::ClientListener;
pub(crate) use admission::{MOST_PAGES, ring_config};
use ending::EndingProgress;
pub(crate) use ending::OwedToClients;
use limits::{ClientLimits, buffer_bytes, limits_of, settle};
pub(crate) use long::UnfinishedReply;
use moves::{ConnectionMove, SpreadCount};
pub(crate) use moves::{MovedConnection, MovesPaused};
pub(crate) use streamed::StreamedPart;

/// Larger send buffers are freed.
pub(crate) const KEEP_BUFFER: usize = 256 << 10;
/// Replies that wait for the next ones of their pipeline: at most so many bytes, for so long. One send for all
/// costs half of two.
const FEW_REPLIES: usize = 16 << 10;
const WAIT_FOR_MORE_MS: Millis = 1;
/// Facts about a client that its session does not need.
pub(crate) struct ConnectedClient {
    /// Its name is the session's, as of the last output.
    pub(crate) label: Arc<ClientLabel>,
    /// The listening address that it connected to; none for HTTP.
    came_to: Option<ClientAddress>,
    /// Whether that is the port for Sentinel clients.
    pub(crate) is_at_sentinel: bool,
    created: Millis,
    last_active: Millis,
    /// Made when it is first needed.
    pub(crate) writes: std::cell::OnceCell<Arc<super::writes::ConnectionWrites>>,
}

enum ConnectionKind {
    Resp(Box<Session>),
    Http(Http),
    /// Has no place, and will be told so when its first bytes show whether it speaks TLS.
    Surplus,
    /// Got an error and is being closed: there was no place, or its session panicked.
    Refused,
}

struct ClientConnection {
    id: ConnId,
    kind: ConnectionKind,
    client: ConnectedClient,
    /// Counts as an HTTP connection, not as a client.
    page: bool,
    /// Its number among the clients that have not logged in, as long as it is one of them.
    stranger: Option<u64>,
    /// Replies not yet passed to the kernel.
    out: Vec<u8>,
    /// Which parts of `out` wait for the gate.
    gated: GatedOutput,
    /// Which wait until other nodes have its messages.
    relays: relayed::AwaitedRelays,
    /// In the list of connections that wait for the gate.
    waits: bool,
    spare: Vec<u8>,
    /// In the list of connections to flush.
    marked: bool,
    /// Bytes that the kernel is sending.
    sending: usize,
    /// The memory of that buffer.
    sending_held: usize,
    memory: ConnectionMemory,
    pace: TurnPace,
    /// Requests that other cores had no room for, and their bytes.
    returned: Vec<ReturnedRequest>,
    returned_bytes: usize,
    /// Whether it has an [`UnfinishedReply`], and the bytes that those had reserved at the last look.
    has_long_reply: bool,
    long_reply_bytes: usize,
    /// Its part of [`Clients::names`].
    names: usize,
    /// This connection's part of [`ConnectionTable::held`].
    held: usize,
    /// The session waits for something.
    stalled: bool,
    /// In the list of sessions to try again every turn.
    listed: bool,
    paused: bool,
    /// In the list of connections that send the rest of a refused request.
    refusing: bool,
    eof: bool,
    /// Bytes that the client has received.
    taken: u64,
    /// Bytes that it has sent.
    given: u64,
    /// Set while the connection is in the list of those at their limit: how far the client had come at the last
    /// progress, and for how long the core has served clients since.
    full: Option<(u64, Millis)>,
    /// Since when many of its messages are unread.
    slow_since: Option<Millis>,
    /// When the socket was last read.
    read_at: Instant,
    /// Waiting replies, grouped by when their requests were read, oldest first.
    asked: VecDeque<(Instant, usize)>,
    /// The number of waiting replies.
    open: usize,
    /// In the list of connections whose replies wait for more.
    early: bool,
    affinity: KeyAffinity,
    /// Set for a client that is not at its keys.
    spread: Option<SpreadCount>,
    leaving: Option<Box<ConnectionMove>>,
}

/// Requests answered in this turn, grouped by when they were read: for the latency histogram.
#[derive(Default)]
struct RequestTimes {
    /// When data was read in this turn.
    turn: Option<Instant>,
    answered: Vec<(Instant, u64)>,
}

impl RequestTimes {
    #[inline]
    fn add(&mut self, since: Instant, count: u64) {
        match self.answered.last_mut() {
            _ if count == 0 => {}
            Some((last, sum)) if *last == since => *sum += count,
            _ => self.answered.push((since, count)),
        }
    }

    /// Records that a session has begun `commands` since the last call, and now waits for `open` replies.
    #[inline]
    fn note(&mut self, conn: &mut ClientConnection, commands: u64, open: usize) {
        let began = open.saturating_sub(conn.open);
        if began > 0 {
            conn.asked.push_back((conn.read_at, began));
        }
        self.add(conn.read_at, commands.saturating_sub(began as u64));
        // Replies leave in the order of the requests, so the oldest is answered first.
        let mut came = conn.open.saturating_sub(open);
        while let Some((since, waiting)) = conn.asked.front_mut().filter(|_| came > 0) {
            let count = came.min(*waiting);
            self.add(*since, count as u64);
            (*waiting, came) = (*waiting - count, came - count);
            if *waiting == 0 {
                conn.asked.pop_front();
            }
        }
        conn.open = open;
    }
}

/// An answer made by a task.
struct MadeAnswer {
    conn: ConnId,
    slot: u32,
    reply: TaskReply,
    _counted: Reservation,
}

/// The connections of a core, and their ring.
pub(crate) struct Connections {
    ring: Ring,
    table: ConnectionTable,
    /// Links to other nodes, if this node is in a cluster.
    links: Option<Links>,
    keys: ConnectionKeys,
}

#[derive(Default)]
struct ConnectionTable {
    conns: Vec<Option<ClientConnection>>,
    marked: Vec<ConnId>,
    /// Sessions that wait for room in a lane.
    stalled: Vec<ConnId>,
    /// Connections whose time in this turn is over.
    out_of_time: Vec<ConnId>,
    /// Connections whose output waits for the gate.
    waiting: Vec<ConnId>,
    relaying: relayed::RelayingClients,
    standstill: abandoned::StandstillLookout,
    /// Connections that are not read until the disk has caught up with the log.
    held_back: Vec<ConnId>,
    /// Connections whose replies wait for more of them, and since when the first one does.
    early: Vec<ConnId>,
    early_since: Millis,
    /// The gate's safe position when `waiting` was last checked.
    safe: u64,
    /// The same for `stalled`.
    resumed_at: u64,
    /// Bytes that this core holds for clients that do not read: replies, and the requests behind them.
    held: usize,
    /// The memory for all clients of the node.
    budget: Arc<ClientBudget>,
    is_sparing: bool,
    /// The limit of data when the budget was last set; `None` before the first turn.
    max_memory: Option<u64>,
    /// When to look again for buffers that idle clients do not need.
    look_at_buffers: Millis,
    saturated_at: Option<Millis>,
    /// Connections at their limit.
    full: Vec<ConnId>,
    /// Connections to close when their clients have sent the rest of a refused request, or their first bytes.
    refusing: Vec<ConnId>,
    /// Set while the node stops.
    ending: Option<EndingProgress>,
    made: VecDeque<MadeAnswer>,
    unfinished: VecDeque<UnfinishedReply>,
    /// To be answered by tasks of the core.
    questions: Vec<Question>,
    /// The listeners for RESP clients; all others serve HTTP.
    resp: Vec<ClientListener>,
    limits: ClientLimits,
    clients: Arc<Clients>,
    strangers: Strangers,
    revocation: Revocation,
    /// The keys for clients, if they may speak TLS.
    tls_keys: Option<Arc<TlsKeys>>,
    /// Whether pages that say anything about the node need TLS.
    pages_need_tls: bool,
    /// When to look again for idle HTTP connections, and for clients that do not log in.
    look_at_pages: Millis,
    look_at_strangers: Millis,
    greedy: Seldom,
    unknown: Seldom,
    failed_tls: Seldom,
    times: RequestTimes,
    /// Connections that have left, with their new cores.
    departures: Vec<(CoreId, Box<MovedConnection>)>,
    /// The last one for which a core was chosen.
    last_placed: Option<ConnId>,
    /// The place in `conns` at which the next check of the invariants begins.
    #[cfg(debug_assertions)]
    next_checked: usize,
}

impl Connections {
    /// Creates the connections of one core; it does not listen yet.
    pub(crate) fn open(
        mut ring: Ring,
        limits: &config::RequestLimits,
        clients: Arc<Clients>,
        keys: ConnectionKeys,
    ) -> Connections {
        let table = ConnectionTable {
            limits: ClientLimits::of(limits, false),
            clients,
            tls_keys: keys.clients.clone(),
            pages_need_tls: keys.tls == TlsMode::Required,
            ..ConnectionTable::default()
        };
        ring.outlive_resets();
        Connections { ring, table, links: None, keys }
    }

    /// Starts the links to other nodes. Their connections arrive at `addr`, on core 0 only. Returns the address in use.
    pub(crate) fn open_links(
        &mut self,
        mut links: Links,
        addr: Option<SocketAddr>,
        seal: Option<Seal>,
    ) -> Result<Gossip, Error> {
        if let Some(keys) = &self.keys.links {
            links.secure(keys.clone(), self.keys.peers);
        }
        let opened = match addr {
            None => Gossip::closed(seal),
            Some(addr) => {
                let addr = links.listen(&mut self.ring, addr)?;
                Gossip::open(&mut self.ring, addr, seal, self.keys.peers)?
            }
        };
        self.links = Some(links);
        Ok(opened)
    }

    /// The links to other nodes, and their sockets.
    pub(crate) fn links(&mut self) -> Option<(&mut Links, RingPort<'_>)> {
        self.links.as_mut().map(|links| (links, self.ring.port()))
    }

    /// When the transport of the links needs a turn.
    pub(crate) fn transport_deadline(&self) -> Option<Instant> {
        self.links.as_ref()?.next_turn()
    }

    /// The ring, for the core to wait in.
    pub(crate) fn ring(&mut self) -> &mut Ring {
        &mut self.ring
    }

    /// Handles the events of the sockets, and passes those of other nodes to `of_peers`. Returns whether there
    /// were any. `catch_up` is called between the arrival of a client's requests and their run.
    pub(crate) fn turn(
        &mut self,
        core: &CoreParts<'_>,
        catch_up: impl Fn(),
        mut of_peers: impl FnMut(&mut Links, &mut RingPort<'_>, RingEvent<'_>),
    ) -> bool {
        let Connections { ring, table, links, .. } = self;
        table.follow_limits(ring, &core.state.borrow());
        while let Some(id) = table.out_of_time.pop() {
            if let Some(conn) = live(&mut table.conns, id) {
                conn.pace = TurnPace::default();
                mark(&mut table.marked, conn);
            }
        }
        ring.read_sparingly(table.must_spare(core));
        let handled = ring.turn(&mut |port, event| match links {
            Some(links) if links.owns(&event) || matches!(event, RingEvent::Readable { .. }) => {
                of_peers(links, port, event)
            }
            _ => {
                if matches!(event, RingEvent::Data { .. }) {
                    catch_up();
                }
                table.on_event(core, port, event);
            }
        });
        let handled = handled.unwrap_or_else(|error| {
            tracing::error!(core = core.id.0, %error, "a core's socket ring failed");
            core.lifecycle.fail("the socket ring of a core failed; the log has the error");
            0
        });
        handled > 0
    }

    /// The last step of a turn in which sessions run: takes the answers of tasks, and tries stalled sessions again.
    pub(crate) fn resume(&mut self, core: &CoreParts<'_>) -> bool {
        let has_continued = !self.table.unfinished.is_empty() && self.continue_replies(core);
        let Connections { ring, table, .. } = self;
        let work = has_continued || !table.made.is_empty();
        while let Some(MadeAnswer { conn, slot, reply, .. }) = table.made.pop_front() {
            table.on_made(core, conn, slot, reply);
        }
        let mut stalled = std::mem::take(&mut table.stalled);
        for conn in stalled.drain(..) {
            if let Some(conn) = live(&mut table.conns, conn) {
                conn.listed = false;
            }
            table.try_again(core, &mut ring.port(), conn);
        }
        if table.stalled.is_empty() {
            table.stalled = stalled;
        }
        for at in 0..table.marked.len() {
            let conn = table.marked[at];
            table.try_again(core, &mut ring.port(), conn);
        }
        work
    }

    /// Has the kernel begin to read what the core needs from its cold files.
    pub(crate) fn fetch(&mut self, kept: &mut CoreLog) {
        let mut any = false;
        while let Some((read, tag)) = kept.next_read() {
            self.ring.port().read_file(read, tag);
            any = true;
        }
        if any {
            // If it fails, the next turn reports it.
            let _ = self.ring.submit();
        }
    }

    /// Passes the output that may leave to the kernel.
    pub(crate) fn flush(&mut self, core: &CoreParts<'_>) -> bool {
        let Connections { ring, table, .. } = self;
        let gate = core.state.borrow().gate;
        // A session may wait for the log.
        let may_resume =
            !table.stalled.is_empty() && std::mem::replace(&mut table.resumed_at, gate.safe()) != gate.safe();
        table.look_at_gate(&gate);
        if !table.relaying.is_empty() {
            table.look_at_relays(core.state.borrow().messages.last_ended_relay());
        }
        while !gate.is_congested()
            && let Some(id) = table.held_back.pop()
        {
            if live(&mut table.conns, id).is_some_and(|conn| !conn.paused) {
                ring.port().resume_reads(id);
            }
        }
        let work = may_resume || !table.marked.is_empty();
        let mut marked = std::mem::take(&mut table.marked);
        for conn in marked.drain(..) {
            table.send(core, ring, conn, &gate, true);
        }
        table.marked = marked;
        if !table.early.is_empty() && core.state.borrow().now > table.early_since + WAIT_FOR_MORE_MS {
            self.send_early(core);
        }
        let table = &mut self.table;
        table.times.turn = None;
        if !table.times.answered.is_empty() {
            let (now, metrics) = (Instant::now(), &mut core.state.borrow_mut().metrics);
            for (since, count) in table.times.answered.drain(..) {
                metrics.record_latency(now.saturating_duration_since(since), count);
            }
        }
        // The system call of the next turn, which follows at once, submits it.
        work
    }

    /// Sends the replies that wait for more. A core calls it before it sleeps for an unknown time.
    pub(crate) fn send_early(&mut self, core: &CoreParts<'_>) {
        let Connections { ring, table, .. } = self;
        let gate = core.state.borrow().gate;
        let mut early = std::mem::take(&mut table.early);
        for id in early.drain(..) {
            if let Some(conn) = live(&mut table.conns, id) {
                conn.early = false;
                table.send(core, ring, id, &gate, false);
            }
        }
        table.early = early;
    }

    /// Submits queued output to the kernel when no turn follows. Events of the sockets are lost.
    pub(crate) fn submit(&mut self) {
        if let Err(error) = self.ring.turn(&mut |_, _| {}) {
            tracing::warn!(%error, "the last replies of a core could not be sent");
        }
    }

    /// Takes the questions of this turn.
    pub(crate) fn take_questions(&mut self) -> Vec<Question> {
        std::mem::take(&mut self.table.questions)
    }

    /// Whether a client must read before its next request may run; `None` if it is gone, or being closed.
    pub(crate) fn waits_for_client(&mut self, id: ConnId) -> Option<bool> {
        let conn = live(&mut self.table.conns, id)?;
        let ConnectionKind::Resp(session) = &conn.kind else { return None };
        let high_water = limits_of(session, &self.table.limits.usual).output_high_water;
        // A client that has only closed its sending side still gets what it has asked for.
        (!session.is_closing() || conn.eof)
            .then(|| session.waits_for_client(conn.out.len(), high_water.max(session.input_bytes())))
    }

    /// Whether a client has replies to read.
    pub(crate) fn has_output(&mut self, id: ConnId) -> bool {
        live(&mut self.table.conns, id).is_some_and(|conn| conn.has_output())
    }

    /// Stores the answer to a question, for the next turn.
    pub(crate) fn made(&mut self, conn: ConnId, slot: u32, reply: TaskReply) {
        let mut counted = Reservation::default();
        if reply.bytes.len() > FREE_BYTES {
            self.table.budget.count(&mut counted, reply.bytes.len());
        }
        self.table.made.push_back(MadeAnswer { conn, slot, reply, _counted: counted });
    }

    /// Passes the first replies of a batch to their sessions, as long as they are usual values for GETs, or short
    /// replies for runs that go on. Returns the offset of the rest.
    #[inline]
    pub(crate) fn answer_values(&mut self, replies: &Batch) -> usize {
        let table = &mut self.table;
        for frame in replies.frames().map(|frame| frame.expect("batches inside a node are whole")) {
            let Some(conn) = live(&mut table.conns, ConnId::from_bits(frame.head.conn)) else { return frame.at() };
            let (ConnectionKind::Resp(session), written) = (&mut conn.kind, conn.out.len()) else { return frame.at() };
            if !is_attempt(&frame.head) && session.answer_quietly(&frame) {
                continue;
            }
            if frame.head.slot != NO_SLOT
                || frame.status() != ReplyStatus::Values
                || !session.answer_values(&frame, table.limits.usual.max_pending, &mut conn.out)
            {
                return frame.at();
            }
            // A short value that waits for an earlier one is counted with that.
            if conn.out.len() > written || conn.stalled || session.parked_bytes() > FREE_BYTES {
                let open = session.open_replies();
                table.times.note(conn, 0, open);
                settle(&mut table.held, conn);
                mark(&mut table.marked, conn);
            }
        }
        replies.bytes().len()
    }

    /// Passes a sibling's answer to its session.
    ///
    /// The next ones of `more` go with it, as long as they are usual replies for the same connection.
    pub(crate) fn answer<'f>(
        &mut self,
        core: &CoreParts<'_>,
        first: Frame<'f>,
        more: &mut Peekable<impl Iterator<Item = Frame<'f>>>,
    ) {
        let (table, id) = (&mut self.table, ConnId::from_bits(first.head.conn));
        if ReturnedRequest::is(&first) {
            return table.on_returned(core, id, &first);
        }
        let Some(conn) = live(&mut table.conns, id) else { return };
        if let ConnectionKind::Resp(session) = &mut conn.kind
            && session.is_sequenced()
        {
            if !session.answer_quietly(&first) {
                table.answer_run(core, id, (&first, None));
            }
            return;
        }
        let is_alike =
            |next: &Frame<'_>| next.head.conn == id.to_bits() && !next.has_rest() && !ReturnedRequest::is(next);
        let shared = (&mut table.questions, &mut table.unfinished, &*table.clients, &table.limits.usual);
        conn.with_session(core, &mut core.state.borrow_mut(), shared, &mut table.times, |session, backplane, out| {
            for frame in std::iter::once(first).chain(std::iter::from_fn(|| more.next_if(is_alike))) {
                if frame.status() != ReplyStatus::Values {
                    if frame.head.hash != 0 {
                        session.note_time(frame.head.slot, frame.took());
                    }
                    let answer = RemoteAnswer { status: frame.status(), aux: frame.head.aux, bytes: frame.payload };
                    session.answer(frame.head.slot, returns::index_of(&frame.head), &answer, backplane, out);
                    continue;
                }
                for value in frame.values() {
                    let (slot, value) = value.expect("batches inside a node are whole");
                    let status = if value.is_some() { ReplyStatus::Value } else { ReplyStatus::Nil };
                    let answer = RemoteAnswer { status, aux: 0, bytes: &frame.payload[value.unwrap_or_default()] };
                    session.answer(slot, 0, &answer, backplane, out);
                }
            }
        });
        settle(&mut table.held, conn);
        mark(&mut table.marked, conn);
    }

    /// Address and name of a client, unless it has disconnected.
    pub(crate) fn who(&mut self, conn: u64) -> Option<(String, String)> {
        let conn = live(&mut self.table.conns, ConnId::from_bits(conn))?;
        Some((conn.client.label.addr.to_string(), conn.client.label.name.clone()))
    }

    pub(crate) fn has_work(&mut self) -> bool {
        self.ring.has_work()
            || !self.table.made.is_empty()
            || self.can_continue_replies()
            || !self.table.marked.is_empty()
            || !self.table.out_of_time.is_empty()
            || self.links.as_ref().is_some_and(Links::has_work)
    }

    /// Whether replies wait for more of them, which they may only for a moment.
    pub(crate) fn has_early_replies(&self) -> bool {
        !self.table.early.is_empty()
    }

    /// The RESP clients of this core.
    pub(crate) fn views(&self, core: usize) -> Vec<ClientView> {
        Self::views_of(self.table.conns.iter().flatten(), core)
    }

    /// The same for the `most` clients that have sent most commands, in any order.
    pub(crate) fn busiest(&self, core: usize, most: usize) -> Vec<ClientView> {
        let counted = self.table.conns.iter().flatten().filter_map(|conn| match &conn.kind {
            ConnectionKind::Resp(session) => Some((session.client().commands, conn)),
            _ => None,
        });
        let mut counted: Vec<_> = counted.collect();
        if counted.len() > most {
            counted.select_nth_unstable_by_key(most, |(commands, _)| std::cmp::Reverse(*commands));
        }
        Self::views_of(counted.into_iter().take(most).map(|(_, conn)| conn), core)
    }

    fn views_of<'a>(conns: impl Iterator<Item = &'a ClientConnection>, core: usize) -> Vec<ClientView> {
        let view = |conn: &ClientConnection| {
            let ConnectionKind::Resp(session) = &conn.kind else { return None };
            let client = session.client();
            Some(ClientView {
                id: client.id,
                addr: conn.client.label.addr.clone(),
                laddr: conn.client.came_to.clone()?,
                name: client.name.clone(),
                user: client.user_name().to_owned(),
                created: conn.client.created,
                last_active: conn.client.last_active,
                core,
                multi: session.queued().map_or(-1, |queued| queued as i64),
                watching: session.watched(),
                listening: ListeningView::new(conn.id.to_bits(), session.listening()),
                input_bytes: session.input_bytes(),
                output_bytes: conn.out.len() + session.parked_bytes(),
                last_command: client.last,
                protocol: client.protocol,
                lib_name: client.lib_name.clone(),
                lib_ver: client.lib_ver.clone(),
                is_blocked: false,
                no_evict: client.no_evict,
                no_touch: client.no_touch,
                reply_off: session.is_silent(),
                total_commands: client.commands,
                database: client.database,
            })
        };
        conns.filter_map(view).collect()
    }

    /// Closes those clients of this core after their present replies are sent, or at once if they do not read them.
    /// Returns how many there were.
    pub(crate) fn kill(&mut self, is_meant: impl Fn(&Client) -> bool) -> usize {
        let mut killed = 0;
        for conn in self.table.conns.iter_mut().flatten() {
            if let ConnectionKind::Resp(session) = &mut conn.kind
                && is_meant(session.client())
            {
                session.close();
                end(&mut self.ring, &mut self.table.marked, conn);
                killed += 1;
            }
        }
        killed
    }
}

#[inline]
fn live(conns: &mut [Option<ClientConnection>], id: ConnId) -> Option<&mut ClientConnection> {
    conns.get_mut(id.index())?.as_mut().filter(|conn| conn.id == id)
}

/// What the sessions of a core share: the questions for tasks, the replies that are unfinished, and the limits.
type SharedBySessions<'a> = (&'a mut Vec<Question>, &'a mut VecDeque<UnfinishedReply>, &'a Clients, &'a SessionLimits);

impl ClientConnection {
    /// Call it after each input while reads are paused: the ring still passes on what it has read before.
    fn note_paused_reads(&mut self) {
        if let ConnectionKind::Resp(session) = &mut self.kind {
            session.on_reads_paused();
        }
    }

    /// Runs code of its session, if it has one. A panic in a request is handled where the request runs. If the session
    /// itself panics, only this connection ends, with an error.
    #[inline(always)]
    fn with_session<T>(
        &mut self,
        core: &CoreParts<'_>,
        state: &mut CoreState,
        (questions, unfinished, clients, limits): SharedBySessions<'_>,
        times: &mut RequestTimes,
        work: impl FnOnce(&mut Session, &mut CoreBackplane<'_>, &mut Vec<u8>) -> T,
    ) -> Option<T> {
        let ClientConnection { kind: ConnectionKind::Resp(session), client, memory, pace, affinity, out, .. } = self
        else {
            return None;
        };
        let backplane = &mut CoreBackplane {
            core,
            state,
            questions,
            rest: None,
            unfinished,
            limits: limits_of(session, limits),
            conn: self.id,
            client,
            level: 0,
            watch: None,
            clients,
            memory,
            pace,
            affinity,
            is_sending: self.sending > 0,
            granted: 0,
            written: None,
        };
        let (written, begun) = (out.len(), session.client().commands);
        let Ok(result) = catch_unwind(AssertUnwindSafe(|| work(session, backplane, out))) else {
            out.truncate(written);
            backplane.state.metrics.panics += 1;
            Writer::new(Protocol::Resp2, out).error(PANIC_REPLY);
            (self.kind, self.stalled) = (ConnectionKind::Refused, false);
            return None;
        };
        if let Some(relay) = backplane.state.messages.take_relay_of(session.client().id) {
            self.relays.add(relay, written);
        }
        let (begun, open) = (session.client().commands.saturating_sub(begun), session.open_replies());
        #[cfg(debug_assertions)]
        if open == 0 {
            crate::data::invariants::enforce(|| session.invariants(false));
        }
        times.note(self, begun, open);
        Some(result)
    }
}

/// Ends a connection that is no longer read: at once if its client has not even received what was sent.
fn end(ring: &mut Ring, marked: &mut Vec<ConnId>, conn: &mut ClientConnection) {
    if ring.port().is_sending(conn.id) {
        ring.port().close(conn.id);
    } else {
        mark(marked, conn);
    }
}

#[inline]
fn mark(marked: &mut Vec<ConnId>, conn: &mut ClientConnection) {
    if !conn.marked {
        conn.marked = true;
        marked.push(conn.id);
    }
}

impl ConnectionTable {
    #[inline]
    fn on_event(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, event: RingEvent<'_>) {
        match event {
            RingEvent::Data { conn, bytes } => self.on_data(core, port, conn, bytes),
            RingEvent::Sent { conn, mut buf } => {
                let Some(conn) = live(&mut self.conns, conn) else { return };
                if buf.capacity() > KEEP_BUFFER || buf.capacity() > FREE_BYTES && self.budget.is_tight() {
                    buf = Vec::new();
                }
                conn.spare = buf;
                conn.taken += conn.sending as u64;
                (conn.sending, conn.sending_held) = (0, 0);
                if let ConnectionKind::Http(page) = &mut conn.kind {
                    next_page(core, &mut self.questions, conn.id, &conn.client.label.addr, page, &mut conn.out);
                }
                settle(&mut self.held, conn);
                mark(&mut self.marked, conn);
            }
            RingEvent::Accepted { conn, listener, peer, over_limit } => {
                self.on_accepted(core, port, conn, listener, Some(peer), over_limit);
                if !self.drop_if_of_backlog(core, port, conn) {
                    self.place_new(core, port, conn);
                }
            }
            RingEvent::AcceptedLocal { conn, listener, over_limit } => {
                self.on_accepted(core, port, conn, listener, None, over_limit);
                if !self.drop_if_of_backlog(core, port, conn) {
                    self.place_new(core, port, conn);
                }
            }
            RingEvent::Detached { conn, socket } => self.on_detached(core, conn, socket),
            RingEvent::Certified { conn, certificate } => self.on_certificate(core, port, conn, certificate),
            RingEvent::Eof { conn } => {
                pushes::forget(core, conn);
                core.state.borrow_mut().blocked.on_closing(conn);
                let Some(conn) = live(&mut self.conns, conn) else { return };
                conn.eof = true;
                mark(&mut self.marked, conn);
            }
            RingEvent::Reset { conn: id } => {
                pushes::forget(core, id);
                core.state.borrow_mut().blocked.on_closing(id);
                let Some(conn) = live(&mut self.conns, id) else { return };
                let ConnectionKind::Resp(session) = &mut conn.kind else { return port.close(id) };
                session.on_reset();
                mark(&mut self.marked, conn);
            }
            RingEvent::Closed { conn, error } => {
                self.abandon_returned(core, conn);
                if let Some(conn) = live(&mut self.conns, conn) {
                    self.clients.note_names(&mut conn.names, 0);
                }
                core.state.borrow_mut().blocked.on_closing(conn);
                pushes::forget(core, conn);
                self.on_closed(core, conn, error);
            }
            RingEvent::FileRead { tag, bytes } => {
                let state = &mut *core.state.borrow_mut();
                if let Some(kept) = &mut state.kept {
                    kept.on_read(&mut state.store, tag, bytes);
                }
            }
            _ => {}
        }
    }

    #[inline(always)]
    fn on_data(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, id: ConnId, bytes: &[u8]) {
        let read_at = self.time_of_input(core, port);
        self.collect_messages(core, port);
        let limits = self.limits.present(self.budget.is_tight(), core);
        let Some(conn) = live(&mut self.conns, id) else { return };
        if let Some(leaving) = &mut conn.leaving {
            return leaving.received.extend_from_slice(bytes);
        }
        let state = &mut *core.state.borrow_mut();
        state.metrics.bytes_in += bytes.len() as u64;
        match &mut conn.kind {
            ConnectionKind::Resp(_) => {
                conn.client.last_active = state.now;
                conn.given += bytes.len() as u64;
                conn.memory.retry();
                conn.read_at = read_at;
                let shared = (&mut self.questions, &mut self.unfinished, &*self.clients, limits);
                let fed = conn.with_session(core, state, shared, &mut self.times, |session, backplane, out| {
                    session.feed(bytes, backplane, out);
                    (session.is_stalled(), session.is_authenticated())
                });
                let Some((is_stalled, is_authenticated)) = fed else { return mark(&mut self.marked, conn) };
                conn.stalled = is_stalled;
                if conn.pace.pause() {
                    self.out_of_time.push(id);
                }
                if conn.stranger.is_some() && is_authenticated {
                    conn.make_known(&mut self.strangers, &self.clients);
                    if !port.is_encrypted(id) {
                        self.clients.note_plain_login(&conn.client.label.addr);
                    }
                }
            }
            ConnectionKind::Http(page) => {
                page.is_encrypted = port.is_encrypted(id);
                page.open = self.pages_need_tls && !page.is_encrypted;
                if page.input.len() + bytes.len() <= 2 * http::MAX_HEAD {
                    page.input.extend_from_slice(bytes);
                } else {
                    page.last = true;
                }
                conn.client.last_active = state.now;
                next_page(core, &mut self.questions, id, &conn.client.label.addr, page, &mut conn.out);
            }
            ConnectionKind::Surplus => conn.refuse(),
            ConnectionKind::Refused => {}
        }
        settle(&mut self.held, conn);
        mark(&mut self.marked, conn);
        if state.gate.is_congested() && !conn.page {
            port.pause_reads(id);
            conn.note_paused_reads();
            self.held_back.push(id);
        }
        if conn.stalled || conn.paused {
            self.regulate(port, id);
        }
    }

    /// Lets a stalled session continue if it can.
    #[inline(always)]
    fn try_again(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, id: ConnId) {
        let waits = |conn: &ClientConnection| {
            conn.stalled || conn.open > 0 && (!conn.returned.is_empty() || conn.holds_paused())
        };
        if live(&mut self.conns, id).is_some_and(|conn| waits(conn) && !conn.listed) {
            self.resume_stalled(core, port, id);
        }
    }

    #[inline(never)]
    fn resume_stalled(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, id: ConnId) {
        let Some(conn) = live(&mut self.conns, id) else { return };
        let now = core.state.borrow().now;
        if conn.holds_paused() {
            let (shared, open) =
                ((&mut self.questions, &mut self.unfinished, &*self.clients, &self.limits.usual), conn.open);
            conn.with_session(
                core,
                &mut core.state.borrow_mut(),
                shared,
                &mut self.times,
                |session, backplane, out| {
                    session.retry_paused(backplane, out);
                },
            );
            if conn.open != open {
                mark(&mut self.marked, conn);
            }
        }
        let is_ahead = conn.has_output() || conn.open > 0 && conn.returned.is_empty();
        let may_retry = conn.memory.may_retry(is_ahead, now);
        if !may_retry || !conn.returned.is_empty() {
            let is_paused = may_retry && self.send_again(core, id);
            let Some(conn) = live(&mut self.conns, id) else { return };
            settle(&mut self.held, conn);
            if is_paused || conn.holds_paused() || conn.memory.waits_for_others() {
                conn.listed = true;
                self.stalled.push(id);
            }
            return self.regulate(port, id);
        }
        let ConnectionKind::Resp(session) = &mut conn.kind else { return };
        let state = &mut *core.state.borrow_mut();
        if session.is_paused() {
            conn.client.last_active = now;
        }
        let limits = self.limits.present(self.budget.is_tight(), core);
        let shared = (&mut self.questions, &mut self.unfinished, &*self.clients, limits);
        let resumed = conn.with_session(core, state, shared, &mut self.times, |session, backplane, out| {
            session.resume(backplane, out);
            let waits_for_client = session.waits_for_client(out.len(), backplane.limits.output_high_water);
            (session.is_stalled(), !session.is_waiting() && !waits_for_client, session.is_finished())
        });
        let Some((is_stalled, waits_for_lane, finished)) = resumed else { return mark(&mut self.marked, conn) };
        conn.stalled = is_stalled;
        if conn.pace.pause() {
            self.out_of_time.push(id);
        }
        if conn.holds_paused()
            || conn.stalled && if conn.memory.lacks() { conn.memory.waits_for_others() } else { waits_for_lane }
        {
            // No event will wake it: it waits for room that others use, or for the end of a pause.
            conn.listed = true;
            self.stalled.push(id);
        }
        settle(&mut self.held, conn);
        // The last commands of a client that has left may have no reply, and no further event comes.
        if !conn.out.is_empty() || finished || conn.eof && !conn.stalled {
            mark(&mut self.marked, conn);
        }
        if conn.stalled || conn.paused {
            self.regulate(port, id);
        }
    }

    /// Passes a reply to the run of a session.
    fn answer_run(&mut self, core: &CoreParts<'_>, id: ConnId, reply: (&Frame<'_>, Option<LongReply>)) {
        let Some(conn) = live(&mut self.conns, id) else { return };
        let shared = (&mut self.questions, &mut self.unfinished, &*self.clients, &self.limits.usual);
        conn.with_session(core, &mut core.state.borrow_mut(), shared, &mut self.times, |session, backplane, out| {
            session.answer_sequenced(reply, backplane, out);
        });
        settle(&mut self.held, conn);
        mark(&mut self.marked, conn);
    }

    fn on_made(&mut self, core: &CoreParts<'_>, id: ConnId, slot: u32, reply: TaskReply) {
        let Some(conn) = live(&mut self.conns, id) else { return };
        match &mut conn.kind {
            ConnectionKind::Resp(_) => {
                let aux = if reply.is_of_script { RemoteAnswer::OF_SCRIPT } else { 0 };
                let answer = RemoteAnswer { status: ReplyStatus::Encoded, aux, bytes: &reply.bytes };
                let shared = (&mut self.questions, &mut self.unfinished, &*self.clients, &self.limits.usual);
                conn.with_session(
                    core,
                    &mut core.state.borrow_mut(),
                    shared,
                    &mut self.times,
                    |session, backplane, out| {
                        session.answer(slot, 0, &answer, backplane, out);
                    },
                );
            }
            ConnectionKind::Http(page) => {
                conn.out.extend_from_slice(&reply.bytes);
                page.busy = false;
                next_page(core, &mut self.questions, id, &conn.client.label.addr, page, &mut conn.out);
            }
            ConnectionKind::Surplus | ConnectionKind::Refused => {}
        }
        settle(&mut self.held, conn);
        mark(&mut self.marked, conn);
    }

    /// Marks connections whose output the gate has released.
    #[inline]
    fn look_at_gate(&mut self, gate: &Gate) {
        if self.waiting.is_empty() || self.safe == gate.safe() {
            return;
        }
        self.safe = gate.safe();
        let ConnectionTable { waiting, conns, marked, .. } = self;
        waiting.retain(|&id| {
            let Some(conn) = live(conns, id) else { return false };
            conn.waits = !conn.gated.passes(gate);
            if !conn.waits {
                mark(marked, conn);
            }
            conn.waits
        });
    }

    /// Passes the output that may leave to the kernel. Ends the connection if nothing more will come. A few replies
    /// `may_wait` for the next ones.
    #[inline]
    fn send(&mut self, core: &CoreParts<'_>, ring: &mut Ring, id: ConnId, gate: &Gate, may_wait: bool) {
        let Some(conn) = live(&mut self.conns, id) else { return };
        conn.marked = false;
        let held = !(conn.page || gate.is_open() && conn.gated.is_empty());
        if held {
            // Also while the kernel is sending, because output of a later turn may have to wait longer.
            conn.gated.seal(gate.position(), conn.out.len());
        }
        if ring.port().is_sending(id) || conn.leaving.is_some() {
            return;
        }
        let may_wait = may_wait && conn.returned.is_empty() && !conn.memory.lacks();
        if may_wait && conn.open > 0 && !held && (1..=FEW_REPLIES).contains(&conn.out.len()) {
            if !std::mem::replace(&mut conn.early, true) {
                if self.early.is_empty() {
                    self.early_since = core.state.borrow().now;
                }
                self.early.push(id);
            }
            return;
        }
        let mut leaves = if held { conn.gated.passing(gate) } else { conn.out.len() };
        if !conn.relays.is_empty() {
            let ended = core.state.borrow().messages.last_ended_relay();
            leaves = self.relaying.let_go((id.to_bits(), &mut conn.relays), ended, leaves);
        }
        if held {
            conn.gated.sent(leaves);
            if !conn.gated.is_empty() && !conn.waits {
                conn.waits = true;
                self.waiting.push(id);
            }
        }
        if leaves > 0 {
            let mut rest = std::mem::take(&mut conn.spare);
            rest.extend_from_slice(&conn.out[leaves..]);
            conn.out.truncate(leaves);
            let out = std::mem::replace(&mut conn.out, rest);
            core.state.borrow_mut().metrics.bytes_out += out.len() as u64;
            (conn.sending, conn.sending_held) = (out.len(), buffer_bytes(&out));
            if let Err(unsent) = ring.port().send(id, out) {
                drop(unsent);
                ring.port().close(id);
                return;
            }
        }
        let (finished, waiting) = match &mut conn.kind {
            ConnectionKind::Resp(session) => {
                if conn.eof && !conn.stalled {
                    session.close();
                }
                let Client { name, lib_name, lib_ver, .. } = session.client();
                if conn.client.label.name != *name {
                    Arc::make_mut(&mut conn.client.label).name.clone_from(name);
                }
                self.clients.note_names(&mut conn.names, name.len() + lib_name.len() + lib_ver.len());
                let refusing = session.is_refusing() && !conn.eof;
                if refusing && !conn.refusing {
                    conn.refusing = true;
                    self.refusing.push(id);
                }
                (
                    session.is_finished() && !refusing && self.ending.is_none() || session.waits_in_vain(conn.eof),
                    session.is_stalled() || session.is_waiting() || !conn.relays.is_empty(),
                )
            }
            ConnectionKind::Http(page) => {
                if std::mem::take(&mut page.strange) {
                    core.state
                        .borrow_mut()
                        .log_stranger(&conn.client.label.addr, "it did not send an HTTP request without a body");
                }
                (page.last && !page.busy, page.busy)
            }
            ConnectionKind::Surplus => (false, false),
            ConnectionKind::Refused => (true, false),
        };
        if conn.out.is_empty() && (finished || conn.eof && !waiting) {
            ring.port().finish(id);
        } else if leaves == 0 && conn.affinity.is_known() && !waiting && core.owners.cores() > 1 {
            self.place_anew(core, &mut ring.port(), id);
        }
    }

    fn insert(&mut self, id: ConnId, mut kind: ConnectionKind, client: ConnectedClient, page: bool) {
        if let (ConnectionKind::Resp(session), Some(_)) = (&mut kind, &self.ending) {
            session.close();
        }
        let is_primary = matches!(&kind, ConnectionKind::Resp(session) if session.client().is_primary);
        let conn = ClientConnection {
            id,
            kind,
            client,
            page,
            stranger: None,
            out: Vec::new(),
            gated: GatedOutput::default(),
            relays: relayed::AwaitedRelays::default(),
            waits: false,
            spare: Vec::new(),
            marked: false,
            sending: 0,
            sending_held: 0,
            memory: ConnectionMemory::new(self.budget.clone(), is_primary),
            pace: TurnPace::default(),
            returned: Vec::new(),
            returned_bytes: 0,
            has_long_reply: false,
            long_reply_bytes: 0,
            names: 0,
            given: 0,
            held: 0,
            stalled: false,
            listed: false,
            paused: false,
            refusing: false,
            eof: false,
            taken: 0,
            full: None,
            slow_since: None,
            read_at: Instant::now(),
            asked: VecDeque::new(),
            open: 0,
            early: false,
            affinity: KeyAffinity::default(),
            spread: None,
            leaving: None,
        };
        self.put(conn);
    }

    fn put(&mut self, conn: ClientConnection) {
        let at = conn.id.index();
        self.conns.resize_with(self.conns.len().max(at + 1), || None);
        self.conns[at] = Some(conn);
    }
}
