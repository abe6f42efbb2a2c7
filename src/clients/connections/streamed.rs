//! Replies that leave in parts while a task makes them.
//!
//! Such a reply waits until all earlier ones of its connection are written. Its parts then go straight to the output,
//! which is bounded, and its last part is the task's answer.

use gridkv_engine::Millis;
use gridkv_net::ring::ConnId;

use super::limits::settle;
use super::{ConnectionKind, Connections, KEEP_BUFFER, live, mark};

/// What has become of a part of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamedPart {
    Taken,
    /// The client must read first, or get earlier replies.
    Later,
    /// The connection is closing, or its client has turned replies off.
    Unwanted,
}

impl Connections {
    /// Offers the next part of the reply for a slot.
    pub(crate) fn stream(&mut self, (id, slot): (ConnId, u32), part: &[u8], now: Millis) -> StreamedPart {
        let table = &mut self.table;
        let Some(conn) = live(&mut table.conns, id) else { return StreamedPart::Unwanted };
        let ConnectionKind::Resp(session) = &conn.kind else { return StreamedPart::Unwanted };
        let is_first = session.first_open() == Some(slot);
        // A client that has only closed its sending side still gets what it has asked for.
        if session.is_closing() && !conn.eof || is_first && session.first_heard().is_none() {
            return StreamedPart::Unwanted;
        }
        if !is_first || conn.out.len() >= KEEP_BUFFER {
            return StreamedPart::Later;
        }
        conn.out.extend_from_slice(part);
        conn.client.last_active = now;
        settle(&mut table.held, conn);
        mark(&mut table.marked, conn);
        StreamedPart::Taken
    }

    /// Closes a connection at once, because the reply that it has begun to get cannot be finished.
    pub(crate) fn break_off(&mut self, id: ConnId) {
        if let Some(conn) = live(&mut self.table.conns, id) {
            if let ConnectionKind::Resp(session) = &mut conn.kind {
                session.close();
            }
            self.ring.port().close(id);
        }
    }
}
