//! The connections of one core: passes events of the socket ring to sessions, and sends what the sessions write.
//!
//! ```text
//!   ring ─ Data ─▶ session.feed ─▶ out ─┐          siblings, tasks ─▶ session.answer ─▶ out ─┐
//!     ▲                                 └────────── marked, flushed once per turn ◀──────────┘
//!     └── one send per connection, the next when it is done; output beyond the bound stops the reading
//! ```
//!
//! Replies of a turn leave together.
//!
//! **Clients and node never wait for each other for ever.** A client may write all its requests before it reads.
//! So its socket is read while replies wait; the session decides which requests run. The limit is the memory that
//! the client makes us hold, requests and replies together ([`ConnectionTable::allowance`]). At the limit we stop
//! reading; a client that reads its replies notices nothing else. A client that reads nothing for [`PATIENCE_MS`]
//! is then disconnected, with a line in the log. If all clients of the node together hold too much, each one's
//! limit becomes an equal share and the time short: only greedy clients are disconnected.
//!
//! Connections over the limit get an error and are closed. HTTP connections have a small limit of their own: clients
//! that take all places must not make a liveness probe fail, and idle scrapers must not take the clients' places.
//!
//! A stalled session is tried again when something that it waits for has changed: after output was sent, after an
//! answer came, and every turn if it needs room in a lane.
//!
//! The core's [`Gate`] decides which replies may leave. The rest stays in `out`, counts as output, and is checked
//! again when the gate has moved. So a closing connection still gets its waiting replies; if the client is gone,
//! they are dropped. HTTP pages do not wait for the gate: a probe is answered even if a disk hangs.
//!
//! Not here: what commands mean (the session), and the content of HTTP pages (`http`).

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_engine::Millis;
use gridkv_engine::reply::Reply;
use gridkv_net::frame::{Frame, ReplyStatus};
use gridkv_net::gossip::Gossip;
use gridkv_net::peer::Links;
use gridkv_net::resp::{DecodeLimits as WireLimits, Protocol, Writer};
use gridkv_net::ring::{ConnId, ListenerId, Ring, RingConfig, RingEvent, RingPort};
use gridkv_net::seal::Seal;
use gridkv_net::session::{Client, RemoteAnswer, Session, SessionLimits};
use gridkv_net::trust::TlsKeys;
use gridkv_net::trust::certificate::user_names;

use crate::clients::backplane::CoreBackplane;
use crate::clients::http;
use crate::clients::revocation::Revocation;
use crate::clients::strangers::{HANDSHAKE_MS, Strangers};
use crate::clients::{About, ClientAddresses, ClientView, Clients, ConnectionKeys, CoreParts, Question};
use crate::config::{PATIENCE_MS, TlsMode};
use crate::data::gate::{Gate, GatedOutput};
use crate::data::keep::CoreLog;
use crate::error::PANIC_REPLY;
use crate::metrics::seldom::Seldom;
use crate::{Error, config};

/// Connections waiting to be accepted.
const BACKLOG: i32 = 1024;
/// Input kept for a stalled session before its socket is no longer read.
const PAUSE_ABOVE: usize = 256 << 10;
/// Output above which requests wait while clients hold more than half of their common limit. Also the smallest
/// allowance of a client.
const TIGHT_OUTPUT: usize = 16 << 10;
/// As [`PATIENCE_MS`], while all clients together hold too much.
const SHORT_PATIENCE_MS: Millis = 1000;
/// How long a client may be silent while it still has to send the rest of a refused request.
const REST_OF_REFUSED_MS: Millis = 500;
/// Larger send buffers are freed.
const KEEP_BUFFER: usize = 256 << 10;
/// Replies that wait for the next ones of their pipeline: at most so many bytes, for so long. One send for all
/// costs half of two.
const FEW_REPLIES: usize = 16 << 10;
const WAIT_FOR_MORE_MS: Millis = 1;
/// Output that an HTTP connection may hold when its next request is answered.
const PAGE_OUTPUT: usize = 64 << 10;
/// Bytes of waiting replies above which a client is disconnected when another answer comes. Requests accepted
/// before the session's limits applied can produce more output than those allow.
const MOST_OUTPUT: usize = 256 << 20;
/// HTTP connections of a node, besides those of clients. One that is idle for `PAGE_IDLE_MS` is closed. If there
/// is no room for a new one, the one that was idle for longest is closed.
pub(crate) const MOST_PAGES: u32 = 64;
/// Connections per core that may wait to be refused inside TLS. Others are refused at once, in plain text.
const MOST_SURPLUS: usize = 4;
const PAGE_IDLE_MS: Millis = 300_000;
const LOOK_AT_STRANGERS_MS: Millis = 500;
/// Error for a client without TLS on a port that demands it.
const TLS_ONLY: &[u8] = b"-ERR this port speaks TLS only: connect with --tls\r\n";
/// Error for a client beyond the limit.
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// Facts about a client that its session does not need.
pub(crate) struct ConnectedClient {
    pub(crate) addr: SocketAddr,
    /// The listening address that it connected to; none for HTTP.
    came_to: Option<SocketAddr>,
    /// The name that the client set, for the slow log.
    pub(crate) name: String,
    created: Millis,
    last_active: Millis,
}

enum ConnectionKind {
    Resp(Box<Session>),
    Http(Http),
    /// Has no place, and will be told so when its first bytes show whether it speaks TLS.
    Surplus,
    /// Got an error and is being closed: there was no place, or its session panicked.
    Refused,
}

/// An HTTP connection of a browser or a scraper.
#[derive(Default)]
struct Http {
    input: Vec<u8>,
    /// A task is making a page.
    busy: bool,
    last: bool,
    /// The input was not HTTP; this must be logged.
    strange: bool,
    /// Only probes are answered: the connection should be encrypted, and is not.
    open: bool,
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
    /// In the list of connections that wait for the gate.
    waits: bool,
    spare: Vec<u8>,
    /// In the list of connections to flush.
    marked: bool,
    /// Bytes that the kernel is sending.
    sending: usize,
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
    /// Set while the connection is in the list of those at their limit: how much the client had received at the
    /// last progress, and when that was seen.
    full: Option<(u64, Millis)>,
    /// When the socket was last read.
    read_at: Instant,
    /// Waiting replies, grouped by when their requests were read, oldest first.
    asked: VecDeque<(Instant, usize)>,
    /// The number of waiting replies.
    open: usize,
    /// In the list of connections whose replies wait for more.
    early: bool,
}

impl ClientConnection {
    /// It no longer counts as one that has not logged in.
    fn make_known(&mut self, strangers: &mut Strangers, clients: &Clients) {
        if let Some(number) = self.stranger.take() {
            strangers.remove(number);
            clients.strangers.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Tells it that there is no place.
    fn refuse(&mut self) {
        self.kind = ConnectionKind::Refused;
        match self.page {
            true => http::refuse_connection(&mut self.out),
            false => self.out.extend_from_slice(TOO_MANY),
        }
    }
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
    bytes: Vec<u8>,
}

/// The connections of a core, and their ring.
pub(crate) struct Connections {
    ring: Ring,
    table: ConnectionTable,
    /// Links to other nodes, if this node is in a cluster.
    links: Option<Links>,
    keys: ConnectionKeys,
}

struct ConnectionTable {
    conns: Vec<Option<ClientConnection>>,
    marked: Vec<ConnId>,
    /// Sessions that wait for room in a lane.
    stalled: Vec<ConnId>,
    /// Connections whose output waits for the gate.
    waiting: Vec<ConnId>,
    /// Connections that are not read until the disk has caught up with the log.
    held_back: Vec<ConnId>,
    /// Connections whose replies wait for more of them, and since when the first one does.
    early: Vec<ConnId>,
    early_since: Millis,
    /// The gate's safe position when `waiting` was last checked.
    safe: u64,
    /// Bytes that this core holds for clients that do not read: replies, and the requests behind them.
    held: usize,
    /// At the last look: this core's part of [`Clients::held`], and the part of the other cores.
    told: usize,
    elsewhere: usize,
    /// Connections at their limit.
    full: Vec<ConnId>,
    /// Connections to close when their clients have sent the rest of a refused request, or their first bytes.
    refusing: Vec<ConnId>,
    made: VecDeque<MadeAnswer>,
    /// To be answered by tasks of the core.
    questions: Vec<Question>,
    /// The listeners for RESP clients; all others serve HTTP.
    resp: Vec<ClientListener>,
    config_limits: config::RequestLimits,
    limits: SessionLimits,
    /// As `limits`, but with little output per connection.
    tight: SessionLimits,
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
}

/// A listener for RESP clients.
#[derive(Clone, Copy, Debug)]
struct ClientListener {
    id: ListenerId,
    addr: SocketAddr,
    /// Whether its port belongs to this core alone.
    is_at_core: bool,
}

fn session_limits(limits: &config::RequestLimits) -> SessionLimits {
    SessionLimits {
        wire: WireLimits {
            max_args: u32::try_from(limits.max_args).unwrap_or(u32::MAX),
            max_bulk: u32::try_from(limits.max_value).unwrap_or(u32::MAX),
            ..WireLimits::default()
        },
        max_key: limits.max_key,
        query_buffer: limits.query_buffer,
        output_high_water: limits.output_high_water,
        max_pending: limits.max_pending,
        multi_queue: limits.multi_queue,
    }
}

fn tight(limits: SessionLimits) -> SessionLimits {
    SessionLimits { output_high_water: limits.output_high_water.min(TIGHT_OUTPUT), ..limits }
}

impl Connections {
    /// Creates the connections of one core; it does not listen yet.
    pub(crate) fn open(
        limits: &config::RequestLimits,
        clients: Arc<Clients>,
        keys: ConnectionKeys,
    ) -> Result<Connections, Error> {
        // Leaves places for HTTP when the limit of clients is reached.
        let ring =
            Ring::new(RingConfig { max_connections: limits.max_connections + MOST_PAGES, ..RingConfig::default() })?;
        let table = ConnectionTable {
            conns: Vec::new(),
            marked: Vec::new(),
            stalled: Vec::new(),
            waiting: Vec::new(),
            held_back: Vec::new(),
            early: Vec::new(),
            early_since: 0,
            safe: 0,
            held: 0,
            told: 0,
            elsewhere: 0,
            full: Vec::new(),
            refusing: Vec::new(),
            made: VecDeque::new(),
            questions: Vec::new(),
            resp: Vec::new(),
            config_limits: limits.clone(),
            limits: session_limits(limits),
            tight: tight(session_limits(limits)),
            clients,
            strangers: Strangers::default(),
            revocation: Revocation::default(),
            tls_keys: keys.clients.clone(),
            pages_need_tls: keys.tls == TlsMode::Required,
            look_at_pages: 0,
            look_at_strangers: 0,
            greedy: Seldom::default(),
            unknown: Seldom::default(),
            failed_tls: Seldom::default(),
            times: RequestTimes::default(),
        };
        Ok(Connections { ring, table, links: None, keys })
    }

    /// Starts to listen for clients.
    pub(crate) fn listen(&mut self, ClientAddresses { resp, own, http }: ClientAddresses) -> Result<(), Error> {
        for (addr, is_at_core) in [(resp, false), (own, true)] {
            let Some(addr) = addr else { continue };
            let (listener, addr) = self.ring.listen(addr, BACKLOG)?;
            self.ring.guard(listener, self.keys.door(Some(TLS_ONLY)));
            self.table.resp.push(ClientListener { id: listener, addr, is_at_core });
        }
        if let Some(addr) = http {
            let (listener, _) = self.ring.listen(addr, BACKLOG)?;
            self.ring.guard(listener, self.keys.door(None));
        }
        Ok(())
    }

    /// Takes the connection over which the changes of the node's primary arrive.
    pub(crate) fn take_primary(&mut self, core: &CoreParts<'_>, fd: OwnedFd) -> Result<(), Error> {
        let Connections { ring, table, .. } = self;
        let id = ring.port().adopt(fd)?;
        let state = &mut *core.state.borrow_mut();
        table.clients.open.fetch_add(1, Ordering::Relaxed);
        state.metrics.connections += 1;
        state.metrics.connections_total += 1;
        let number = table.clients.next_id.fetch_add(1, Ordering::Relaxed) + 1;
        // It has no address, and CLIENT LIST does not show it.
        let addr = SocketAddr::from(([0, 0, 0, 0], 0));
        let name = "primary".to_owned();
        let client = ConnectedClient { addr, came_to: None, name, created: state.now, last_active: state.now };
        table.insert(id, ConnectionKind::Resp(Box::new(Session::of_primary(number))), client, false);
        Ok(())
    }

    /// Starts the links to other nodes. Their connections arrive at `addr`, on core 0 only. Returns the address in use.
    pub(crate) fn open_links(
        &mut self,
        mut links: Links,
        addr: Option<SocketAddr>,
        seal: Option<Seal>,
    ) -> Result<Option<(SocketAddr, Gossip)>, Error> {
        if let Some(keys) = &self.keys.links {
            links.secure(keys.clone(), self.keys.peers);
        }
        let opened = match addr {
            None => None,
            Some(addr) => {
                let addr = links.listen(&mut self.ring, addr)?;
                Some((addr, Gossip::open(&mut self.ring, addr, seal, self.keys.peers)?))
            }
        };
        self.links = Some(links);
        Ok(opened)
    }

    /// The links to other nodes, and their sockets.
    pub(crate) fn links(&mut self) -> Option<(&mut Links, RingPort<'_>)> {
        self.links.as_mut().map(|links| (links, self.ring.port()))
    }

    pub(crate) fn wake_fd(&self) -> Result<std::os::fd::OwnedFd, Error> {
        self.ring.wake_fd().try_clone_to_owned().map_err(|e| Error::os("duplicating an eventfd", e))
    }

    /// Handles the events of the sockets, and passes those of other nodes to `of_peers`. Returns whether there
    /// were any.
    pub(crate) fn turn(
        &mut self,
        core: &CoreParts<'_>,
        mut of_peers: impl FnMut(&mut Links, &mut RingPort<'_>, RingEvent<'_>),
    ) -> bool {
        let Connections { ring, table, links, .. } = self;
        {
            let settings = &core.state.borrow().settings;
            if settings.config.limits != table.config_limits {
                table.config_limits = settings.config.limits.clone();
                table.limits = session_limits(&settings.config.limits);
                table.tight = tight(table.limits.clone());
            }
        }
        let handled = ring.turn(&mut |port, event| match links {
            Some(links) if links.owns(&event) || matches!(event, RingEvent::Readable { .. }) => {
                of_peers(links, port, event)
            }
            _ => table.on_event(core, port, event),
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
        let Connections { ring, table, .. } = self;
        let work = !table.made.is_empty();
        while let Some(MadeAnswer { conn, slot, bytes }) = table.made.pop_front() {
            table.on_made(core, conn, slot, bytes);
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
        table.look_at_gate(&gate);
        while !gate.is_congested()
            && let Some(id) = table.held_back.pop()
        {
            if live(&mut table.conns, id).is_some_and(|conn| !conn.paused) {
                ring.port().resume_reads(id);
            }
        }
        let work = !table.marked.is_empty();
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

    /// Takes no further clients and reads no further requests. Each connection ends when its client has the replies to
    /// what was read. Returns whether some still wait.
    pub(crate) fn end_all(&mut self) -> bool {
        let Connections { ring, table, .. } = self;
        table.resp.iter().for_each(|door| ring.unlisten(door.id));
        table.held_back.clear();
        let mut waits = false;
        for conn in table.conns.iter_mut().flatten() {
            match &mut conn.kind {
                ConnectionKind::Resp(session) => {
                    session.close();
                    waits |= session.is_waiting();
                }
                ConnectionKind::Http(page) => page.last = true,
                ConnectionKind::Surplus | ConnectionKind::Refused => {}
            }
            waits |= conn.sending > 0 || !conn.out.is_empty();
            ring.pause_reads(conn.id);
            mark(&mut table.marked, conn);
        }
        waits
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

    /// Stores the answer to a question, for the next turn.
    pub(crate) fn made(&mut self, conn: ConnId, slot: u32, bytes: Vec<u8>) {
        self.table.made.push_back(MadeAnswer { conn, slot, bytes });
    }

    /// Passes a sibling's answer to its session.
    pub(crate) fn answer(&mut self, core: &CoreParts<'_>, frame: &Frame<'_>) {
        let table = &mut self.table;
        let id = ConnId::from_bits(frame.head.conn);
        let Some(conn) = live(&mut table.conns, id) else { return };
        let ConnectionKind::Resp(session) = &mut conn.kind else { return };
        if conn.out.len() + session.parked_bytes() > MOST_OUTPUT {
            tracing::warn!(client = session.client().id, "closed a client that requests more than it reads");
            conn.kind = ConnectionKind::Refused;
            return self.ring.close(id);
        }
        let state = &mut *core.state.borrow_mut();
        let mut backplane = CoreBackplane {
            core,
            state,
            questions: &mut table.questions,
            limits: &table.limits,
            conn: id,
            client: &conn.client,
            level: 0,
            watch: None,
        };
        if !shielded(&mut backplane, &mut conn.out, |backplane, out| {
            if frame.status() != ReplyStatus::Values {
                let answer = RemoteAnswer { status: frame.status(), aux: frame.head.aux, bytes: frame.payload };
                return session.answer(frame.head.slot, frame.head.index, &answer, backplane, out);
            }
            for value in frame.values() {
                let (slot, value) = value.expect("batches inside a node are whole");
                let status = if value.is_some() { ReplyStatus::Value } else { ReplyStatus::Nil };
                let answer = RemoteAnswer { status, aux: 0, bytes: &frame.payload[value.unwrap_or_default()] };
                session.answer(slot, 0, &answer, backplane, out);
            }
        }) {
            conn.kind = ConnectionKind::Refused;
        } else {
            let open = session.open_replies();
            table.times.note(conn, 0, open);
        }
        settle(&mut table.held, conn);
        mark(&mut table.marked, conn);
    }

    /// Address and name of a client, unless it has disconnected.
    pub(crate) fn who(&mut self, conn: u64) -> Option<(String, String)> {
        let conn = live(&mut self.table.conns, ConnId::from_bits(conn))?;
        Some((conn.client.addr.to_string(), conn.client.name.clone()))
    }

    pub(crate) fn has_work(&mut self) -> bool {
        self.ring.has_work()
            || !self.table.made.is_empty()
            || !self.table.marked.is_empty()
            || self.links.as_ref().is_some_and(Links::has_work)
    }

    /// Lets this eventfd end the core's waits.
    pub(crate) fn watch_alarm(&mut self, eventfd: OwnedFd) {
        self.ring.watch_alarm(eventfd);
    }

    /// Blocks this thread until there is work, or `most` is over.
    pub(crate) fn wait(&mut self, most: Duration) {
        // If it fails, the next turn reports it.
        let _ = self.ring.wait(Some(most));
    }

    pub(crate) fn set_wakeups(&mut self, on: bool) {
        self.ring.set_wakeups(on);
    }

    /// The RESP clients of this core.
    pub(crate) fn views(&self, core: usize) -> Vec<ClientView> {
        let view = |conn: &ClientConnection| {
            let ConnectionKind::Resp(session) = &conn.kind else { return None };
            let client = session.client();
            Some(ClientView {
                id: client.id,
                addr: conn.client.addr,
                laddr: conn.client.came_to?,
                name: client.name.clone(),
                user: client.user_name().to_owned(),
                created: conn.client.created,
                last_active: conn.client.last_active,
                core,
                multi: session.queued().map_or(-1, |queued| queued as i64),
                watching: session.watched(),
                input_bytes: session.input_bytes(),
                output_bytes: conn.out.len() + session.parked_bytes(),
                last_command: client.last,
                protocol: client.protocol,
                lib_name: client.lib_name.clone(),
                lib_ver: client.lib_ver.clone(),
                no_evict: client.no_evict,
                no_touch: client.no_touch,
                reply_off: session.is_silent(),
                total_commands: client.commands,
                database: client.database,
            })
        };
        self.table.conns.iter().flatten().filter_map(view).collect()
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

    /// Closes clients that were idle for `patience`, if set, and HTTP connections that were idle for too long.
    /// Returns whether it closed any.
    pub(crate) fn kill_idle(&mut self, now: Millis, patience: Option<Millis>) -> bool {
        let mut some = false;
        let look_at_pages = now >= self.table.look_at_pages;
        if look_at_pages {
            self.table.look_at_pages = now + PAGE_IDLE_MS / 8;
        }
        if patience.is_none() && !look_at_pages {
            return false;
        }
        for conn in self.table.conns.iter_mut().flatten() {
            let silent = now.saturating_sub(conn.client.last_active);
            match &mut conn.kind {
                ConnectionKind::Resp(session)
                    if patience.is_some_and(|most| silent > most)
                        && !session.is_waiting()
                        && !session.client().is_primary =>
                {
                    session.close();
                }
                ConnectionKind::Http(page) if silent > PAGE_IDLE_MS && !page.busy => page.last = true,
                _ => continue,
            }
            end(&mut self.ring, &mut self.table.marked, conn);
            some = true;
        }
        some
    }

    /// Bytes held for clients that do not read: replies, and the requests behind them.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.table.held as u64
    }

    /// Closes clients that have stopped sending a refused request, or have no place and say nothing. Returns whether
    /// it closed any.
    pub(crate) fn close_refused(&mut self, now: Millis) -> bool {
        let Connections { ring, table, .. } = self;
        let before = table.refusing.len();
        table.refusing.retain(|&id| {
            let Some(conn) = live(&mut table.conns, id) else { return false };
            let is_silent = now.saturating_sub(conn.client.last_active) > REST_OF_REFUSED_MS;
            match conn.kind {
                _ if !is_silent => {}
                ConnectionKind::Surplus if !ring.port().is_greeting(id) => {
                    conn.refuse();
                    mark(&mut table.marked, conn);
                }
                _ => ring.finish(id),
            }
            !is_silent
        });
        table.refusing.len() < before
    }

    /// Closes clients that do not log in or do not end their handshake ([`Strangers`]). Returns whether it closed any.
    pub(crate) fn close_strangers(&mut self, now: Millis, need_login: bool) -> bool {
        let Connections { ring, table, .. } = self;
        if now < table.look_at_strangers {
            return false;
        }
        table.look_at_strangers = now + LOOK_AT_STRANGERS_MS;
        let port = ring.port();
        let begun_before = |conn: &ClientConnection, most| now.saturating_sub(conn.client.created) > most;
        let conns = table.conns.iter().flatten();
        let slow = conns.filter(|conn| begun_before(conn, HANDSHAKE_MS) && port.is_greeting(conn.id));
        let mut closed: Vec<ConnId> = slow.map(|conn| conn.id).collect();
        let all = table.clients.strangers.load(Ordering::Relaxed);
        if need_login && all > 0 {
            closed.extend(table.strangers.leaving(now, all, table.config_limits.max_connections.into()));
        }
        if !closed.is_empty()
            && let Some(left_out) = table.unknown.due(now)
        {
            let count = closed.len();
            tracing::warn!(count, left_out, "closed clients that did not log in, or did not end their TLS handshake");
        }
        closed.iter().for_each(|id| ring.close(*id));
        !closed.is_empty()
    }

    /// Closes clients whose certificates are no longer accepted ([`Revocation`]). Returns whether it closed any.
    pub(crate) fn close_revoked(&mut self) -> bool {
        let Connections { ring, table, keys, .. } = self;
        let Some(keys) = &keys.clients else { return false };
        let open = table.conns.iter().flatten().map(|conn| (conn.id, conn.client.created));
        let revoked = table.revocation.revoked(keys, &ring.port(), open);
        if let Some(conn) = revoked.first().and_then(|id| live(&mut table.conns, *id)) {
            let (first, count) = (conn.client.addr, revoked.len());
            tracing::warn!(%first, count, "closed clients whose certificates are no longer accepted");
        }
        revoked.iter().for_each(|id| ring.close(*id));
        !revoked.is_empty()
    }

    /// Closes clients that are at their limit and read nothing. Returns whether it closed any.
    pub(crate) fn close_greedy(&mut self, now: Millis) -> bool {
        let Connections { ring, table, .. } = self;
        table.tell_held();
        let allowance = table.allowance();
        let crowded = table.is_crowded(1);
        if crowded {
            let ConnectionTable { conns, full, .. } = table;
            conns.iter_mut().flatten().filter(|conn| conn.held > allowance).for_each(|conn| list_full(full, conn, now));
        }
        let patience = if crowded { SHORT_PATIENCE_MS } else { PATIENCE_MS };
        let mut some = false;
        let mut full = std::mem::take(&mut table.full);
        full.retain(|&id| {
            // Its allowance may have grown.
            table.regulate(&mut ring.port(), id, now);
            let Some(conn) = live(&mut table.conns, id) else { return false };
            let Some((taken, since)) = &mut conn.full else { return false };
            // If nothing is being sent, the client is not the reason for the wait.
            if conn.sending == 0 || !(conn.paused || crowded && conn.held > allowance) {
                conn.full = None;
                return false;
            }
            let takes = conn.taken + ring.port().sent(id) as u64;
            if takes != *taken {
                (*taken, *since) = (takes, now);
            } else if now.saturating_sub(*since) > patience {
                some = true;
                let setting = if crowded { "maxmemory_clients" } else { "client_output_buffer_limit" };
                if let Some(left_out) = table.greedy.due(now) {
                    tracing::warn!(
                        client = %conn.client.addr,
                        held = conn.held,
                        limit = allowance,
                        setting,
                        left_out,
                        "closed a client that sends requests and does not read the replies"
                    );
                }
                ring.close(id);
                return false;
            }
            true
        });
        table.full.append(&mut full);
        some
    }
}

#[inline]
fn live(conns: &mut [Option<ClientConnection>], id: ConnId) -> Option<&mut ClientConnection> {
    conns.get_mut(id.index())?.as_mut().filter(|conn| conn.id == id)
}

/// Runs code of a session. A panic in a request is handled where the request runs. If the session itself panics,
/// only its connection ends, with an error, and this returns false.
#[inline]
fn shielded(
    backplane: &mut CoreBackplane<'_>,
    out: &mut Vec<u8>,
    work: impl FnOnce(&mut CoreBackplane<'_>, &mut Vec<u8>),
) -> bool {
    let before = out.len();
    if catch_unwind(AssertUnwindSafe(|| work(backplane, out))).is_ok() {
        return true;
    }
    out.truncate(before);
    backplane.state.metrics.panics += 1;
    Writer::new(Protocol::Resp2, out).error(PANIC_REPLY);
    false
}

/// Ends a connection that is no longer read: at once if its client has not even received what was sent.
fn end(ring: &mut Ring, marked: &mut Vec<ConnId>, conn: &mut ClientConnection) {
    if ring.is_sending(conn.id) {
        ring.close(conn.id);
    } else {
        mark(marked, conn);
    }
}

/// Updates the bytes held for a connection. An unfinished request does not count: it has its own limits.
#[inline]
fn settle(held: &mut usize, conn: &mut ClientConnection) {
    let behind = match &conn.kind {
        ConnectionKind::Resp(session) if conn.stalled => session.input_bytes() + session.parked_bytes(),
        _ => 0,
    };
    let holds = conn.out.len() + conn.sending + behind;
    *held = *held + holds - conn.held;
    conn.held = holds;
}

#[inline]
fn mark(marked: &mut Vec<ConnId>, conn: &mut ClientConnection) {
    if !conn.marked {
        conn.marked = true;
        marked.push(conn.id);
    }
}

#[inline]
fn list_full(full: &mut Vec<ConnId>, conn: &mut ClientConnection, now: Millis) {
    if conn.full.is_none() {
        conn.full = Some((u64::MAX, now));
        full.push(conn.id);
    }
}

impl ConnectionTable {
    /// Whether all clients of the node hold more than 1/`parts` of their common limit.
    #[inline]
    fn is_crowded(&self, parts: usize) -> bool {
        (self.elsewhere + self.held) * parts > self.config_limits.maxmemory_clients
    }

    /// How many bytes may be held for a connection before its socket is no longer read.
    fn allowance(&self) -> usize {
        let own = self.config_limits.client_output_buffer_limit;
        if !self.is_crowded(1) {
            return own;
        }
        let open = self.clients.open.load(Ordering::Relaxed).max(1) as usize;
        (self.config_limits.maxmemory_clients / open).clamp(TIGHT_OUTPUT.min(own), own)
    }

    /// Publishes how much this core holds, and learns how much the others hold.
    fn tell_held(&mut self) {
        let (now, before) = (self.held as u64, std::mem::replace(&mut self.told, self.held) as u64);
        let all = self.clients.held.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
        self.elsewhere = all.wrapping_sub(before) as usize;
    }

    /// Stops reading the socket of a stalled session when too much is held for it, and starts again afterwards.
    #[cold]
    fn regulate(&mut self, port: &mut RingPort<'_>, id: ConnId, now: Millis) {
        let limits = if self.is_crowded(2) { &self.tight } else { &self.limits };
        let (allowance, high_water) = (self.allowance(), limits.output_high_water);
        let most_input = limits.query_buffer / 2;
        let Some(conn) = live(&mut self.conns, id) else { return };
        let ConnectionKind::Resp(session) = &conn.kind else { return };
        // Only the client can make room for replies, and it may have more to write first. Anything else that a
        // session waits for comes without the client, so little needs to be held meanwhile.
        let for_client = session.waits_for_client(conn.out.len(), high_water);
        let enough = if for_client { conn.held > allowance } else { session.input_bytes() > PAUSE_ABOVE };
        let pause = conn.stalled && (enough || session.input_bytes() > most_input);
        match (conn.paused, pause) {
            (false, true) => port.pause_reads(id),
            (true, false) => port.resume_reads(id),
            _ => {}
        }
        conn.paused = pause;
        if pause && for_client {
            list_full(&mut self.full, conn, now);
        }
    }

    #[inline]
    fn on_event(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, event: RingEvent<'_>) {
        match event {
            RingEvent::Data { conn, bytes } => self.on_data(core, port, conn, bytes),
            RingEvent::Sent { conn, mut buf } => {
                let Some(conn) = live(&mut self.conns, conn) else { return };
                if buf.capacity() > KEEP_BUFFER {
                    buf = Vec::new();
                }
                conn.spare = buf;
                conn.taken += conn.sending as u64;
                conn.sending = 0;
                if let ConnectionKind::Http(page) = &mut conn.kind {
                    next_page(core, &mut self.questions, conn.id, page, &mut conn.out);
                }
                settle(&mut self.held, conn);
                mark(&mut self.marked, conn);
            }
            RingEvent::Accepted { conn, listener, peer, over_limit } => {
                self.on_accepted(core, port, conn, listener, peer, over_limit);
            }
            RingEvent::Certified { conn, certificate } => self.on_certificate(core, port, conn, certificate),
            RingEvent::Eof { conn } => {
                let Some(conn) = live(&mut self.conns, conn) else { return };
                conn.eof = true;
                mark(&mut self.marked, conn);
            }
            RingEvent::Closed { conn, error } => self.on_closed(core, conn, error),
            RingEvent::FileRead { tag, bytes } => {
                let state = &mut *core.state.borrow_mut();
                if let Some(kept) = &mut state.kept {
                    kept.on_read(&mut state.store, tag, bytes);
                }
            }
            _ => {}
        }
    }

    /// Logs in the user whom a client's certificate names. A certificate that names none changes nothing.
    fn on_certificate(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, id: ConnId, certificate: &[u8]) {
        let Some(conn) = live(&mut self.conns, id) else { return };
        // A handshake ends with the keys that it began with, and a resumed one checks no certificate at all.
        let now = core.state.borrow().now;
        if !self.tls_keys.as_ref().is_some_and(|keys| port.is_certified_by(id, keys, Duration::from_millis(now))) {
            if let Some(left_out) = self.failed_tls.due(now) {
                let client = conn.client.addr;
                tracing::warn!(%client, left_out, "closed a client whose certificate has expired or lost its authority");
            }
            return port.close(id);
        }
        let ConnectionKind::Resp(session) = &mut conn.kind else { return };
        let (state, names) = (core.state.borrow(), user_names(certificate));
        match state.users.certified(&names) {
            Some(Ok(user)) => {
                session.certify(user);
                conn.make_known(&mut self.strangers, &self.clients);
            }
            Some(Err(name)) => {
                let text = format!("WRONGPASS the user '{name}', whom your certificate names, is off");
                Writer::new(Protocol::Resp2, &mut conn.out).error(&text);
                conn.kind = ConnectionKind::Refused;
                mark(&mut self.marked, conn);
            }
            None if state.users.need_login() && !self.clients.met_nameless.swap(true, Ordering::Relaxed) => {
                let client = conn.client.addr;
                tracing::warn!(%client, ?names, "a certificate names no user of this node: its client needs a password");
            }
            None => {}
        }
    }

    #[inline]
    fn on_data(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, id: ConnId, bytes: &[u8]) {
        let limits = if self.is_crowded(2) { &self.tight } else { &self.limits };
        let Some(conn) = live(&mut self.conns, id) else { return };
        let state = &mut *core.state.borrow_mut();
        state.metrics.bytes_in += bytes.len() as u64;
        match &mut conn.kind {
            ConnectionKind::Resp(session) => {
                conn.client.last_active = state.now;
                let before = session.client().commands;
                conn.read_at = *self.times.turn.get_or_insert_with(Instant::now);
                let mut backplane = CoreBackplane {
                    core,
                    state,
                    questions: &mut self.questions,
                    limits,
                    conn: id,
                    client: &conn.client,
                    level: 0,
                    watch: None,
                };
                if !shielded(&mut backplane, &mut conn.out, |backplane, out| session.feed(bytes, backplane, out)) {
                    conn.kind = ConnectionKind::Refused;
                    mark(&mut self.marked, conn);
                    return;
                }
                let (begun, open) = (session.client().commands - before, session.open_replies());
                conn.stalled = session.is_stalled();
                if conn.stranger.is_some() && session.is_authenticated() {
                    conn.make_known(&mut self.strangers, &self.clients);
                    if !port.is_encrypted(id) {
                        self.clients.note_plain_login(conn.client.addr);
                    }
                }
                self.times.note(conn, begun, open);
            }
            ConnectionKind::Http(page) => {
                page.open = self.pages_need_tls && !port.is_encrypted(id);
                if page.input.len() + bytes.len() <= 2 * http::MAX_HEAD {
                    page.input.extend_from_slice(bytes);
                } else {
                    page.last = true;
                }
                conn.client.last_active = state.now;
                next_page(core, &mut self.questions, id, page, &mut conn.out);
            }
            ConnectionKind::Surplus => conn.refuse(),
            ConnectionKind::Refused => {}
        }
        settle(&mut self.held, conn);
        mark(&mut self.marked, conn);
        if state.gate.is_congested() && !conn.page {
            port.pause_reads(id);
            self.held_back.push(id);
        }
        if conn.stalled {
            let now = state.now;
            self.regulate(port, id, now);
        }
    }

    /// Lets a stalled session continue if it can.
    #[inline]
    fn try_again(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, id: ConnId) {
        let limits = if self.is_crowded(2) { &self.tight } else { &self.limits };
        let Some(conn) = live(&mut self.conns, id) else { return };
        if !conn.stalled || conn.listed {
            return;
        }
        let ConnectionKind::Resp(session) = &mut conn.kind else { return };
        let state = &mut *core.state.borrow_mut();
        let before = session.client().commands;
        let mut backplane = CoreBackplane {
            core,
            state,
            questions: &mut self.questions,
            limits,
            conn: id,
            client: &conn.client,
            level: 0,
            watch: None,
        };
        if !shielded(&mut backplane, &mut conn.out, |backplane, out| session.resume(backplane, out)) {
            (conn.kind, conn.stalled) = (ConnectionKind::Refused, false);
            return mark(&mut self.marked, conn);
        }
        let (begun, open) = (session.client().commands - before, session.open_replies());
        conn.stalled = session.is_stalled();
        if conn.stalled && !session.is_waiting() && !session.waits_for_client(conn.out.len(), limits.output_high_water)
        {
            // No event will wake it: it waits for room that others use.
            conn.listed = true;
            self.stalled.push(id);
        }
        let (finished, now) = (session.is_finished(), state.now);
        self.times.note(conn, begun, open);
        settle(&mut self.held, conn);
        if !conn.out.is_empty() || finished {
            mark(&mut self.marked, conn);
        }
        if conn.stalled || conn.paused {
            self.regulate(port, id, now);
        }
    }

    fn on_made(&mut self, core: &CoreParts<'_>, id: ConnId, slot: u32, bytes: Vec<u8>) {
        let Some(conn) = live(&mut self.conns, id) else { return };
        match &mut conn.kind {
            ConnectionKind::Resp(session) => {
                let answer = RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes: &bytes };
                let state = &mut *core.state.borrow_mut();
                let mut backplane = CoreBackplane {
                    core,
                    state,
                    questions: &mut self.questions,
                    limits: &self.limits,
                    conn: id,
                    client: &conn.client,
                    level: 0,
                    watch: None,
                };
                if !shielded(&mut backplane, &mut conn.out, |backplane, out| {
                    session.answer(slot, 0, &answer, backplane, out)
                }) {
                    conn.kind = ConnectionKind::Refused;
                } else {
                    let open = session.open_replies();
                    self.times.note(conn, 0, open);
                }
            }
            ConnectionKind::Http(page) => {
                conn.out.extend_from_slice(&bytes);
                page.busy = false;
                next_page(core, &mut self.questions, id, page, &mut conn.out);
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
        if ring.is_sending(id) {
            return;
        }
        if may_wait && conn.open > 0 && !held && (1..=FEW_REPLIES).contains(&conn.out.len()) {
            if !std::mem::replace(&mut conn.early, true) {
                if self.early.is_empty() {
                    self.early_since = core.state.borrow().now;
                }
                self.early.push(id);
            }
            return;
        }
        let leaves = if held { conn.gated.passing(gate) } else { conn.out.len() };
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
            conn.sending = out.len();
            if let Err(unsent) = ring.send(id, out) {
                drop(unsent);
                ring.close(id);
                return;
            }
        }
        let (finished, waiting) = match &mut conn.kind {
            ConnectionKind::Resp(session) => {
                if conn.eof && !conn.stalled {
                    session.close();
                }
                conn.client.name.clone_from(&session.client().name);
                let refusing = session.is_refusing() && !conn.eof;
                if refusing && !conn.refusing {
                    conn.refusing = true;
                    self.refusing.push(id);
                }
                (session.is_finished() && !refusing, session.is_stalled() || session.is_waiting())
            }
            ConnectionKind::Http(page) => {
                if std::mem::take(&mut page.strange) {
                    core.state
                        .borrow_mut()
                        .log_stranger(&conn.client.addr, "it did not send an HTTP request without a body");
                }
                (page.last && !page.busy, page.busy)
            }
            ConnectionKind::Surplus => (false, false),
            ConnectionKind::Refused => (true, false),
        };
        if conn.out.is_empty() && (finished || conn.eof && !waiting) {
            ring.finish(id);
        }
    }

    fn insert(&mut self, id: ConnId, kind: ConnectionKind, client: ConnectedClient, page: bool) {
        if self.conns.len() <= id.index() {
            self.conns.resize_with(id.index() + 1, || None);
        }
        let conn = ClientConnection {
            id,
            kind,
            client,
            page,
            stranger: None,
            out: Vec::new(),
            gated: GatedOutput::default(),
            waits: false,
            spare: Vec::new(),
            marked: false,
            sending: 0,
            held: 0,
            stalled: false,
            listed: false,
            paused: false,
            refusing: false,
            eof: false,
            taken: 0,
            full: None,
            read_at: Instant::now(),
            asked: VecDeque::new(),
            open: 0,
            early: false,
        };
        self.conns[id.index()] = Some(conn);
    }

    fn on_accepted(
        &mut self,
        core: &CoreParts<'_>,
        port: &mut RingPort<'_>,
        id: ConnId,
        listener: ListenerId,
        addr: SocketAddr,
        over_limit: bool,
    ) {
        let state = &mut *core.state.borrow_mut();
        let door = self.resp.iter().find(|known| known.id == listener).copied();
        let (came_to, is_resp) = (door.map(|door| door.addr), door.is_some());
        if is_resp && !over_limit && state.gate.is_congested() {
            // Clients that give up and connect again would each add their requests.
            port.pause_reads(id);
            self.held_back.push(id);
        }
        let full = if is_resp {
            let open = self.clients.open.fetch_add(1, Ordering::Relaxed);
            state.metrics.connections += 1;
            state.metrics.connections_total += 1;
            let is_full = over_limit || open >= u64::from(state.settings.config.limits.max_connections);
            is_full && !(state.users.need_login() && self.close_a_stranger(port))
        } else {
            self.clients.pages.fetch_add(1, Ordering::Relaxed) >= u64::from(MOST_PAGES) && !self.close_a_page(port)
        };
        let kind = if full {
            state.metrics.connections_refused += 1;
            ConnectionKind::Surplus
        } else if is_resp {
            let id = self.clients.next_id.fetch_add(1, Ordering::Relaxed) + 1;
            let is_at_core = door.is_some_and(|door| door.is_at_core);
            ConnectionKind::Resp(Box::new(Session::new(id, state.users.need_login()).at_core(is_at_core)))
        } else {
            ConnectionKind::Http(Http::default())
        };
        let client = ConnectedClient { addr, came_to, name: String::new(), created: state.now, last_active: state.now };
        self.insert(id, kind, client, !is_resp);
        let Some(conn) = live(&mut self.conns, id) else { return };
        // A connection that waits for its refusal occupies a place. Many of them would keep the node full.
        if full && !(self.tls_keys.is_some() && self.refusing.len() < MOST_SURPLUS) {
            conn.refuse();
            mark(&mut self.marked, conn);
            return port.pause_reads(id);
        }
        if over_limit {
            // Connections that are being closed occupy the places at the moment.
            port.resume_reads(id);
        }
        if full {
            self.refusing.push(id);
        } else if is_resp && state.users.need_login() {
            conn.stranger = Some(self.strangers.add(id, state.now));
            self.clients.strangers.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Makes room for a client by closing one that has not logged in, if this core has one that must go.
    fn close_a_stranger(&mut self, port: &mut RingPort<'_>) -> bool {
        let all = self.clients.strangers.load(Ordering::Relaxed);
        let id = self.strangers.displaced(all, self.config_limits.max_connections.into());
        let Some(conn) = id.and_then(|id| live(&mut self.conns, id)) else { return false };
        conn.make_known(&mut self.strangers, &self.clients);
        port.close(conn.id);
        true
    }

    /// Makes room for an HTTP connection by closing the one that was idle for longest, if this core has an idle one.
    fn close_a_page(&mut self, port: &mut RingPort<'_>) -> bool {
        let conns = self.conns.iter_mut().flatten();
        let pages = conns.filter_map(|conn| match &mut conn.kind {
            ConnectionKind::Http(page) if !page.busy && !page.last && conn.out.is_empty() => {
                Some((conn.client.last_active, conn.id, page))
            }
            _ => None,
        });
        let Some((_, id, page)) = pages.min_by_key(|(active, ..)| *active) else { return false };
        page.last = true;
        port.close(id);
        true
    }

    fn on_closed(&mut self, core: &CoreParts<'_>, id: ConnId, error: Option<io::Error>) {
        if let Some(conn) = live(&mut self.conns, id) {
            if let Some(why) = error.filter(|error| error.raw_os_error().is_none())
                && let Some(left_out) = self.failed_tls.due(core.state.borrow().now)
            {
                tracing::warn!(client = %conn.client.addr, left_out, "TLS with a client failed: {why}");
            }
            self.held -= conn.held;
            let page = conn.page;
            conn.make_known(&mut self.strangers, &self.clients);
            self.conns[id.index()] = None;
            if page {
                self.clients.pages.fetch_sub(1, Ordering::Relaxed);
            } else {
                self.clients.open.fetch_sub(1, Ordering::Relaxed);
                core.state.borrow_mut().metrics.connections -= 1;
            }
        }
    }
}

/// Answers the next request of an HTTP connection, if it is complete.
fn next_page(core: &CoreParts<'_>, questions: &mut Vec<Question>, conn: ConnId, page: &mut Http, out: &mut Vec<u8>) {
    while !page.busy && !page.last && out.len() <= PAGE_OUTPUT {
        let http::Parsed::Request(mut request) = http::parse(&page.input) else { return };
        if page.open && !matches!(request.page, http::Page::Health | http::Page::Ready) {
            request.page = http::Page::TlsOnly;
        }
        page.input.drain(..request.consumed.min(page.input.len()));
        page.last = !request.keep_alive;
        page.strange = request.page == http::Page::BadRequest;
        let goes_on = !core.lifecycle.is_stopping();
        let ready = goes_on && core.lifecycle.is_ready();
        let asks_cores = match request.page {
            http::Page::Metrics | http::Page::SafeToRestart => true,
            http::Page::Ready => goes_on && !ready,
            _ => false,
        };
        if !asks_cores {
            http::respond(&request, http::Content { text: "", yes: ready }, out);
            continue;
        }
        page.busy = true;
        questions.push(Question { conn, slot: 0, about: About::Page(request) });
    }
}
