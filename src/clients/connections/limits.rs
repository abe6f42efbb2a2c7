//! How much memory the clients of a core may hold, and what happens to those that hold more.
//!
//! **Clients and node never wait for each other for ever.** A client may write all its requests before it reads.
//! So its socket is read while replies wait; the session decides which requests run. The limit is the memory that
//! the client makes us hold, requests and replies together ([`ConnectionTable::allowance`]). At the limit we stop
//! reading; a client that reads its replies notices nothing else. A client that reads nothing for [`PATIENCE_MS`]
//! is then disconnected, with a line in the log. If all clients of the node together hold too much, each one's
//! limit becomes an equal share and the time short: only greedy clients are disconnected.

use std::sync::atomic::Ordering;

use gridkv_engine::Millis;
use gridkv_net::resp::DecodeLimits as WireLimits;
use gridkv_net::ring::{ConnId, RingPort};
use gridkv_net::session::SessionLimits;

use super::{ClientConnection, ConnectionKind, ConnectionTable, Connections, live};
use crate::config::{self, PATIENCE_MS};

/// Input kept for a stalled session before its socket is no longer read.
const PAUSE_ABOVE: usize = 256 << 10;
/// Output above which requests wait while clients hold more than half of their common limit. Also the smallest
/// allowance of a client.
const TIGHT_OUTPUT: usize = 16 << 10;
/// As [`PATIENCE_MS`], while all clients together hold too much.
const SHORT_PATIENCE_MS: Millis = 1000;
/// Bytes of waiting replies above which a client is disconnected when another answer comes. Requests accepted
/// before the session's limits applied can produce more output than those allow.
pub(super) const MOST_OUTPUT: usize = 256 << 20;

pub(super) fn session_limits(limits: &config::RequestLimits) -> SessionLimits {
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

pub(super) fn tight(limits: SessionLimits) -> SessionLimits {
    SessionLimits { output_high_water: limits.output_high_water.min(TIGHT_OUTPUT), ..limits }
}

impl Connections {
    /// Bytes held for clients that do not read: replies, and the requests behind them.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.table.held as u64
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

/// Updates the bytes held for a connection. An unfinished request does not count: it has its own limits.
#[inline]
pub(super) fn settle(held: &mut usize, conn: &mut ClientConnection) {
    let behind = match &conn.kind {
        ConnectionKind::Resp(session) if conn.stalled => session.input_bytes() + session.parked_bytes(),
        _ => 0,
    };
    let holds = conn.out.len() + conn.sending + behind;
    *held = *held + holds - conn.held;
    conn.held = holds;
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
    pub(super) fn is_crowded(&self, parts: usize) -> bool {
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
    pub(super) fn regulate(&mut self, port: &mut RingPort<'_>, id: ConnId, now: Millis) {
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
}
