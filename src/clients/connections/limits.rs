//! How much memory the clients of a core may hold, and what happens to those that hold more.
//!
//! **Clients and node never wait for each other for ever.** A client may write all its requests before it reads.
//! So its socket is read while replies wait; the session decides which requests run. The limit is the memory that
//! the client makes us hold, requests and replies together ([`ConnectionTable::allowance`]). At the limit we stop
//! reading; a client that reads its replies notices nothing else. A client that reads nothing for [`PATIENCE_MS`]
//! is then disconnected, with a line in the log.
//!
//! **All clients together** have [`gridkv_net::budget`]. While it is tight, nothing is done ahead of a client, idle
//! buffers are freed, and each client's limit is an equal share. A client that holds more and stalls, with replies that
//! it does not read, a request that it does not finish or a transaction that it does not end, is disconnected: after
//! [`PATIENCE_MS`], or sooner if another client waits for the memory.
//!
//! Only the client's own delay counts against it: not the time in which this core stood still, and not the time in
//! which the client read what the kernel held.

use std::sync::atomic::Ordering;

use gridkv_engine::Millis;
use gridkv_engine::record::{MAX_KEY_LEN, MAX_VALUE_LEN};
use gridkv_net::budget::FREE_BYTES;
use gridkv_net::resp::DecodeLimits as WireLimits;
use gridkv_net::ring::{ConnId, Ring, RingPort};
use gridkv_net::session::{Session, SessionLimits};

use super::{ClientConnection, ConnectionKind, ConnectionTable, Connections, KEEP_BUFFER, live};
use crate::clients::CoreParts;
use crate::cluster::ClusterPart;
use crate::config::{self, PATIENCE_MS, PipelineOrder};
use crate::data::CoreState;

/// Input kept for a stalled session before its socket is no longer read.
const PAUSE_ABOVE: usize = 256 << 10;
/// While the budget is tight: output above which requests wait, and outstanding replies. The first is also the
/// smallest allowance of a client.
const TIGHT_OUTPUT: usize = 16 << 10;
const TIGHT_PENDING: usize = 64;
/// Outstanding replies while the core has enough requests under way.
const SATURATED_PENDING: usize = 16;
/// Clients are read sparingly for so long after that.
const SATURATED_MS: Millis = 1000;
/// As [`PATIENCE_MS`], while a client waits for the memory of others.
const SHORT_PATIENCE_MS: Millis = 1000;
/// A client that holds more than its share of a tight budget stalls unless it moves this much within its time.
const LEAST_PROGRESS: u64 = 64 << 10;
/// The receive buffers of a ring.
const RECEIVED_AHEAD: usize = 4 << 20;
/// How long an idle client keeps its empty buffers.
const IDLE_BUFFERS_MS: Millis = 2000;

/// The limits on clients as they are set, and what follows from them for a session.
pub(super) struct ClientLimits {
    pub(super) set: config::RequestLimits,
    pub(super) usual: SessionLimits,
    /// As `usual`, but with little output per connection: while the budget is tight.
    tight: SessionLimits,
    /// As `usual`, but with few requests at a time: deep pipelines wait, and others pass them.
    saturated: SessionLimits,
}

impl ClientLimits {
    pub(super) fn of(limits: &config::RequestLimits, are_runs_ordered: bool) -> ClientLimits {
        let usual = SessionLimits {
            wire: WireLimits {
                max_args: u32::try_from(limits.max_args).unwrap_or(u32::MAX),
                max_bulk: u32::try_from(limits.max_value).unwrap_or(u32::MAX),
                ..WireLimits::default()
            },
            max_key: limits.max_key,
            query_buffer: limits.query_buffer,
            output_high_water: limits.output_high_water.min(limits.maxmemory_clients / 8),
            max_pending: limits.max_pending,
            multi_queue: limits.multi_queue,
            are_pipelines_ordered: limits.pipeline_order == PipelineOrder::On,
            are_runs_ordered,
        };
        let output_high_water = usual.output_high_water.min(TIGHT_OUTPUT);
        let tight = SessionLimits { output_high_water, max_pending: usual.max_pending.min(TIGHT_PENDING), ..usual };
        let saturated = SessionLimits { max_pending: usual.max_pending.min(SATURATED_PENDING), ..usual };
        ClientLimits { set: limits.clone(), usual, tight, saturated }
    }

    /// Those that hold at present.
    #[inline]
    pub(super) fn present(&self, is_tight: bool, core: &CoreParts<'_>) -> &SessionLimits {
        match () {
            () if is_tight => &self.tight,
            () if is_saturated(core) => &self.saturated,
            () => &self.usual,
        }
    }
}

pub(super) fn keep_clients_alive(ring: &mut Ring, limits: &config::RequestLimits) {
    if let Err(error) = ring.keep_clients_alive(limits.tcp_keepalive) {
        tracing::warn!(%error, "the system does not take `tcp_keepalive`");
    }
}

#[inline]
fn is_saturated(core: &CoreParts<'_>) -> bool {
    core.cluster_part.borrow().as_ref().is_some_and(ClusterPart::is_saturated)
}

impl Default for ClientLimits {
    fn default() -> ClientLimits {
        ClientLimits::of(&config::RequestLimits::default(), false)
    }
}

/// The limits of a session. Those on clients do not apply to the changes of the node's primary, which has accepted
/// them; a store still refuses a value above `max_value`. The link sends no command that is longer than this
/// `query_buffer`, which bounds the words, too.
#[inline]
pub(super) fn limits_of<'a>(session: &Session, of_clients: &'a SessionLimits) -> &'a SessionLimits {
    static OF_PRIMARY: SessionLimits = SessionLimits {
        wire: WireLimits { max_args: i32::MAX as u32, max_bulk: MAX_VALUE_LEN as u32, max_line: 64 << 10 },
        max_key: MAX_KEY_LEN,
        query_buffer: 2 * MAX_VALUE_LEN,
        output_high_water: 1 << 20,
        max_pending: 1024,
        multi_queue: 0,
        are_pipelines_ordered: false,
        are_runs_ordered: false,
    };
    // Anybody may be allowed to connect there.
    static AT_SENTINEL: SessionLimits = SessionLimits {
        wire: WireLimits { max_args: 64, max_bulk: 1 << 10, max_line: 4 << 10 },
        query_buffer: 8 << 20,
        output_high_water: TIGHT_OUTPUT,
        max_pending: TIGHT_PENDING,
        ..OF_PRIMARY
    };
    let client = session.client();
    match client.is_primary | client.is_at_sentinel {
        false => of_clients,
        true if client.is_primary => &OF_PRIMARY,
        true => &AT_SENTINEL,
    }
}

impl Connections {
    /// Bytes held for clients that do not read: replies, and the requests behind them.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.table.held as u64
    }

    /// Closes clients that hold too much and stall. Returns whether a turn has work: it closed any or may read
    /// one again, or a request waits for memory that another core may have freed. This core has served its clients for
    /// `served_ms` since the last call.
    pub(crate) fn close_greedy(&mut self, now: Millis, served_ms: Millis) -> bool {
        let Connections { ring, table, .. } = self;
        let (is_tight, share) = (table.budget.is_tight(), table.share());
        let is_hog = |conn: &ClientConnection| {
            let is_refusing = conn.refusing && conn.sending > 0;
            (is_tight && conn.memory.bytes() + conn.long_reply_bytes > share || is_refusing)
                && !conn.memory.is_unlimited()
        };
        let (is_due, mut some) = (now >= table.look_at_buffers, false);
        if is_tight || is_due {
            table.look_at_buffers = if is_due { now + IDLE_BUFFERS_MS } else { table.look_at_buffers };
            for conn in table.conns.iter_mut().flatten() {
                if conn.memory.bytes() > 0 && (is_tight || now >= conn.client.last_active + IDLE_BUFFERS_MS) {
                    conn.trim();
                    settle(&mut table.held, conn);
                }
                // Nothing else reads a blocked client on once there is room again. The turn ends a past saturation.
                let may_be_gone = is_due && conn.paused && conn.sending == 0 && conn.is_blocked();
                some |= may_be_gone;
                if is_hog(conn) || may_be_gone {
                    list_full(&mut table.full, conn);
                }
            }
        }
        let is_wanted = table.budget.is_wanted();
        some |= is_wanted;
        let patience = if is_wanted { SHORT_PATIENCE_MS } else { PATIENCE_MS };
        let mut full = std::mem::take(&mut table.full);
        full.retain(|&id| {
            // Its allowance may have grown.
            table.regulate(&mut ring.port(), id);
            let Some(conn) = live(&mut table.conns, id) else { return false };
            let is_hog = is_hog(conn);
            // If nothing is being sent, the client is the reason for the wait only if the node waits for nothing else.
            let (came, fault) = match conn.sending {
                0 if is_hog && conn.is_at_rest() && !table.held_back.contains(&id) => {
                    (conn.taken + conn.given, "holds memory and does not finish its request or transaction")
                }
                1.. if is_hog || conn.paused => {
                    let port = ring.port();
                    let read = port.delivered(id).unwrap_or(conn.taken + port.sent(id) as u64);
                    (read, "sends requests and does not read the replies")
                }
                _ => {
                    conn.full = None;
                    return false;
                }
            };
            let Some((before, stalled_ms)) = &mut conn.full else { return false };
            *stalled_ms += served_ms;
            if came.abs_diff(*before) >= if is_hog { LEAST_PROGRESS } else { 1 } {
                (*before, *stalled_ms) = (came, 0);
            } else if *stalled_ms > if is_hog { patience } else { PATIENCE_MS } {
                some = true;
                let own = table.limits.set.client_output_buffer_limit;
                let (setting, limit) = match is_hog || conn.held <= own {
                    true => ("maxmemory_clients", table.limits.set.maxmemory_clients),
                    false => ("client_output_buffer_limit", own),
                };
                if let Some(left_out) = table.greedy.due(now) {
                    let (client, held) = (&conn.client.label.addr, conn.memory.bytes());
                    tracing::warn!(%client, held, limit, setting, left_out, "closed a client that {fault}");
                }
                ring.port().close(id);
                return false;
            }
            true
        });
        table.full.append(&mut full);
        some
    }
}

impl ClientConnection {
    /// Whether the client has replies to read.
    #[inline]
    pub(super) fn has_output(&self) -> bool {
        self.sending > 0 || !self.out.is_empty()
    }

    fn is_blocked(&self) -> bool {
        matches!(&self.kind, ConnectionKind::Resp(session) if session.is_blocked())
    }

    /// Whether only the client can make anything happen.
    fn is_at_rest(&self) -> bool {
        !self.stalled && self.open == 0 && !self.has_output()
    }

    /// Frees buffers that hold nothing.
    fn trim(&mut self) {
        self.spare = Vec::new();
        if self.out.is_empty() {
            self.out = Vec::new();
        }
        if let ConnectionKind::Resp(session) = &mut self.kind {
            session.trim();
        }
    }
}

/// The memory of an output buffer. One that is too large to be reused was never touched behind its end.
#[inline]
pub(super) fn buffer_bytes(buffer: &Vec<u8>) -> usize {
    buffer.len().max(buffer.capacity().min(KEEP_BUFFER))
}

/// Updates the bytes held for a connection: all of them for the node's budget, and for its own limit the replies and
/// the requests behind them.
#[inline(always)]
pub(super) fn settle(held: &mut usize, conn: &mut ClientConnection) {
    let (behind, of_session) = match &conn.kind {
        ConnectionKind::Resp(session) if conn.stalled => {
            (session.input_bytes() + session.parked_bytes(), session.held_bytes())
        }
        ConnectionKind::Resp(session) => (0, session.held_bytes()),
        _ => (0, 0),
    };
    let holds = conn.out.len() + conn.sending + behind;
    *held = *held + holds - conn.held;
    conn.held = holds;
    let output = buffer_bytes(&conn.out) + conn.spare.capacity() + conn.sending_held;
    conn.memory.count(of_session + output + conn.returned_bytes + conn.names);
}

#[inline]
fn list_full(full: &mut Vec<ConnId>, conn: &mut ClientConnection) {
    if conn.full.is_none() {
        conn.full = Some((u64::MAX, 0));
        full.push(conn.id);
    }
}

impl ConnectionTable {
    /// Takes over changed settings.
    #[inline]
    pub(super) fn follow_limits(&mut self, ring: &mut Ring, state: &CoreState) {
        let config = &state.settings.config;
        if config.limits == self.limits.set && Some(config.max_memory) == self.max_memory {
            return;
        }
        keep_clients_alive(ring, &config.limits);
        self.limits = ClientLimits::of(&config.limits, state.settings.orders_runs());
        self.max_memory = Some(config.max_memory);
        self.budget = state.mesh.budget().clone();
        let passing = if config.max_memory == 0 { config.limits.max_value } else { 0 };
        self.budget.set_limit(config.limits.maxmemory_clients, passing);
    }

    /// Whether the budget could become tight by what the ring receives after sockets were paused, or the core has
    /// lately been saturated. Requests that must wait then do so in the kernel, and leave the CPU's cache to the
    /// others.
    #[inline]
    pub(super) fn must_spare(&mut self, core: &CoreParts<'_>) -> bool {
        if is_saturated(core) {
            self.saturated_at = Some(core.state.borrow().now);
        }
        self.saturated_at.take_if(|at| at.abs_diff(core.state.borrow().now) > SATURATED_MS);
        // Beginning to spare takes a step for each connection, so it does not end at the same point.
        let least_ease = if self.is_sparing { 2 * RECEIVED_AHEAD } else { RECEIVED_AHEAD };
        // A few requests fill a small budget at once, and an eighth of it is all that is kept for arrived input.
        self.is_sparing = self.budget.ease() < least_ease || self.budget.limit() / 8 < RECEIVED_AHEAD;
        self.is_sparing || self.saturated_at.is_some()
    }

    /// What each client may hold of a tight budget without being in the way of others.
    pub(super) fn share(&self) -> usize {
        let (limit, open) = (self.budget.limit(), self.clients.open.load(Ordering::Relaxed) as usize);
        (limit / 2 / open.max(8)).max(2 * FREE_BYTES)
    }

    /// How many bytes may be held for a connection before its socket is no longer read.
    fn allowance(&self, is_tight: bool) -> usize {
        let own = self.limits.set.client_output_buffer_limit;
        if is_tight { self.share().max(TIGHT_OUTPUT).min(own) } else { own }
    }

    /// Stops reading the socket of a stalled session when too much is held for it, and starts again afterwards.
    #[cold]
    pub(super) fn regulate(&mut self, port: &mut RingPort<'_>, id: ConnId) {
        let is_tight = self.budget.is_tight();
        let (limits, most_waiting) =
            if is_tight { (&self.limits.tight, TIGHT_OUTPUT) } else { (&self.limits.usual, PAUSE_ABOVE) };
        let most_waiting = if self.saturated_at.is_some() { TIGHT_OUTPUT } else { most_waiting };
        let (allowance, high_water) = (self.allowance(is_tight), limits.output_high_water);
        let (most_input, share) = (limits.query_buffer / 2, self.share());
        let Some(conn) = live(&mut self.conns, id) else { return };
        let ConnectionKind::Resp(session) = &conn.kind else { return };
        // Only the client can make room for replies, and it may have more to write first. Anything else that a
        // session waits for comes without the client, so little needs to be held meanwhile.
        let lacks = conn.memory.lacks() || !conn.returned.is_empty() || conn.has_long_reply;
        let for_client = session.waits_for_client(conn.out.len(), high_water) || lacks && conn.sending > 0;
        // A blocking command may wait for ever, and the end of its client shows only behind all of its input. With half
        // a share each, such clients do not make the budget tight.
        let reads_on = session.is_blocked() && self.saturated_at.is_none();
        let most_waiting = if reads_on { most_waiting.max(allowance.min(share / 2)) } else { most_waiting };
        let enough = if for_client { conn.held > allowance } else { session.input_bytes() > most_waiting };
        // The shares of all clients do not fit beside the replies that they wait for.
        let enough = enough || self.budget.is_crowded() && session.input_bytes() > TIGHT_OUTPUT;
        let pause = conn.stalled && (enough || conn.memory.waits_for_others() || session.input_bytes() > most_input);
        if pause {
            conn.note_paused_reads();
        }
        match (conn.paused, pause) {
            (false, true) => port.pause_reads(id),
            (true, false) => port.resume_reads(id),
            _ => {}
        }
        conn.paused = pause;
        if pause && for_client {
            list_full(&mut self.full, conn);
        }
    }
}
