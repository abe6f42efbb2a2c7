//! Connections that wait, with a blocking command or for the end of a pause.
//!
//! A client that has closed its sending side counts as gone: TCP does not tell whether it still reads.

use std::time::Instant;

use gridkv_engine::Millis;
use gridkv_net::ring::ConnId;
use gridkv_net::session::Session;

use super::{ClientConnection, ConnectionKind, Connections, live};

impl ClientConnection {
    /// Whether a held command waits for the end of a pause.
    #[inline]
    pub(super) fn holds_paused(&self) -> bool {
        self.session().is_some_and(Session::holds_paused)
    }

    pub(super) fn session(&self) -> Option<&Session> {
        if let ConnectionKind::Resp(session) = &self.kind { Some(session) } else { None }
    }
}

impl Connections {
    /// The session of a client that has not hung up.
    fn listener(&self, id: ConnId) -> Option<&Session> {
        self.table
            .conns
            .get(id.index())?
            .as_ref()
            .filter(|conn| conn.id == id && !conn.eof)?
            .session()
            .filter(|session| !session.is_unheard())
    }

    /// Whether a reply would reach its client, as far as the node knows.
    pub(crate) fn is_listening(&self, id: ConnId) -> bool {
        self.listener(id).is_some()
    }

    /// Whether neither side has begun to end a connection.
    pub(crate) fn stays_open(&self, id: ConnId) -> bool {
        self.listener(id).is_some_and(|session| !session.is_closing())
    }

    /// The connections that either side has begun to end since the last flush.
    pub(crate) fn closing(&self) -> impl Iterator<Item = ConnId> {
        self.table.marked.iter().copied().filter(|id| !self.stays_open(*id))
    }

    /// The clients that wait for the end of a pause.
    pub(crate) fn paused_clients(&self) -> impl Iterator<Item = u64> {
        let sessions = self.table.conns.iter().flatten().filter_map(ClientConnection::session);
        sessions.filter(|session| session.is_paused()).map(|session| session.client().id)
    }

    /// The time for which a client has chosen to wait is no latency, so its open requests count from now.
    pub(crate) fn end_wait(&mut self, id: ConnId) {
        let Some(conn) = live(&mut self.table.conns, id) else { return };
        conn.read_at = Instant::now();
        conn.asked.iter_mut().for_each(|(since, _)| *since = conn.read_at);
    }

    /// Answers a blocking command. Without a reply the connection ends, and its later commands do not run.
    pub(crate) fn unblock(&mut self, id: ConnId, slot: u32, reply: Option<Vec<u8>>, now: Millis) {
        let Some(conn) = live(&mut self.table.conns, id) else { return };
        if let (ConnectionKind::Resp(session), None) = (&mut conn.kind, &reply) {
            session.close();
        }
        // The wait is no idleness.
        conn.client.last_active = now;
        self.end_wait(id);
        self.made_for_parts(id, slot, reply.unwrap_or_default());
    }
}
