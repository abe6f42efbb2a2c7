//! Writes messages to connections, and closes those that do not read them: no publisher waits for a subscriber.
//!
//! A subscriber is closed at Redis's limits. While the clients' memory is tight, its limit is its share of that.

use gridkv_engine::Millis;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::ring::{ConnId, RingPort};
use gridkv_net::session::{Push, Session};

use super::limits::settle;
use super::{ClientConnection, ConnectionKind, ConnectionTable, Connections, MadeAnswer, live, mark};
use crate::clients::CoreParts;
use crate::messages::topics::Subscriber;
use crate::messages::{CoreMessages, PushSink};

/// The connections of a core, if it has any, while messages are delivered.
struct ConnectionSink<'a> {
    table: Option<&'a mut ConnectionTable>,
    now: Millis,
    /// To be closed.
    ended: Vec<ConnId>,
}

impl PushSink for ConnectionSink<'_> {
    #[inline]
    fn push(&mut self, conn: u64, push: Push<'_>) {
        let (Some(table), id) = (&mut self.table, ConnId::from_bits(conn)) else { return };
        let limits = &table.limits.set;
        let [hard, soft] =
            [limits.pubsub_hard_limit, limits.pubsub_soft_limit].map(|it| if it == 0 { usize::MAX } else { it });
        let (most, patience) =
            (if table.budget.ease() == 0 { table.share().min(hard) } else { hard }, limits.pubsub_soft_time);
        let Some(conn) = live(&mut table.conns, id) else { return };
        let ConnectionKind::Resp(session) = &mut conn.kind else { return };
        let backlog = conn.out.len() + conn.sending + session.backlog_bytes();
        conn.slow_since = (backlog > soft).then(|| conn.slow_since.unwrap_or(self.now));
        if backlog > most
            || conn.slow_since.is_some_and(|since| u128::from(self.now.saturating_sub(since)) > patience.as_millis())
            || push.bytes() > FREE_BYTES && !conn.memory.take(MemoryNeed::of(push.bytes()), Urgency::Arrived)
        {
            if let Some(left_out) = table.greedy.due(self.now) {
                let (client, hint) = (
                    &conn.client.label.addr,
                    "let it read faster, or raise pubsub_hard_limit, pubsub_soft_limit or maxmemory_clients",
                );
                tracing::warn!(%client, backlog, hint, left_out, "closed a subscriber whose messages have no room");
            }
            self.ended.push(drop_session(conn));
        } else {
            if conn.has_long_reply || !session.push_past_wait(push, &mut conn.out) {
                session.push(push, &mut conn.out);
            }
            mark(&mut table.marked, conn);
        }
        settle(&mut table.held, conn);
    }

    fn disconnect(&mut self, conn: u64) {
        let (Some(table), id) = (&mut self.table, ConnId::from_bits(conn)) else { return };
        let Some(conn) = live(&mut table.conns, id).filter(|conn| conn.session().is_some()) else { return };
        if let Some(left_out) = table.greedy.due(self.now) {
            let (client, hint) = (&conn.client.label.addr, "see `gridkv-node admin status`, and docs/MESSAGES.md");
            tracing::warn!(%client, hint, left_out, "closed a subscriber whose messages were lost between nodes");
        }
        self.ended.push(drop_session(conn));
        settle(&mut table.held, conn);
    }

    fn confirm(&mut self, conn: u64, slot: u32) {
        if let Some(table) = &mut self.table {
            let conn = ConnId::from_bits(conn);
            table.made.push_back(MadeAnswer { conn, slot, reply: Vec::new().into(), _counted: Reservation::default() });
        }
    }
}

/// Drops the session and the output of a connection that is about to be closed.
fn drop_session(conn: &mut ClientConnection) -> ConnId {
    (conn.kind, conn.stalled) = (ConnectionKind::Refused, false);
    (conn.out, conn.gated) = Default::default();
    conn.id
}

impl ConnectionSink<'_> {
    fn close_ended(self, port: &mut RingPort<'_>, messages: &mut CoreMessages) {
        for id in self.ended {
            messages.leave(Subscriber::Connection(id.to_bits()));
            messages.closed += 1;
            port.close(id);
        }
    }
}

impl ConnectionTable {
    /// Delivers what siblings have sent before a request arrived, so that it comes before the reply.
    #[inline]
    pub(super) fn collect_messages(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>) {
        let state = &mut *core.state.borrow_mut();
        if state.messages.has_mail() {
            let mut sink = ConnectionSink { table: Some(self), now: state.now, ended: Vec::new() };
            state.messages.collect(state.now, &mut sink);
            sink.close_ended(port, &mut state.messages);
        }
    }
}

/// Ends the subscriptions of a connection.
pub(super) fn forget(core: &CoreParts<'_>, conn: ConnId) {
    core.state.borrow_mut().messages.leave(Subscriber::Connection(conn.to_bits()));
}

impl Connections {
    /// Runs [`CoreMessages::turn`].
    pub(crate) fn deliver(all: Option<&mut Self>, messages: &mut CoreMessages, now: Millis, gate: (u64, u64)) -> bool {
        let (ring, table) = all.map(|all| (&mut all.ring, &mut all.table)).unzip();
        let mut sink = ConnectionSink { table, now, ended: Vec::new() };
        let has_worked = messages.turn(now, gate, &mut sink);
        if let Some(ring) = ring {
            sink.close_ended(&mut ring.port(), messages);
        }
        has_worked
    }

    /// Puts invalidations behind the reply that a connection waits for.
    pub(crate) fn invalidate(&mut self, id: ConnId, all: &[Vec<u8>]) {
        if let Some(conn) = live(&mut self.table.conns, id)
            && let ConnectionKind::Resp(session) = &mut conn.kind
        {
            all.iter().for_each(|keys| session.push(Push::Invalidation(keys), &mut conn.out));
        }
    }

    /// The connection and the session of the client with this id.
    pub(crate) fn session_of(&mut self, client: u64) -> Option<(u64, &mut Session)> {
        self.table.conns.iter_mut().flatten().find_map(|conn| match &mut conn.kind {
            ConnectionKind::Resp(session) if session.client().id == client => Some((conn.id.to_bits(), &mut **session)),
            _ => None,
        })
    }
}
