//! Which requests of a core's clients are under way: they have started, and will end without a further admission, and
//! without any help of their clients.
//!
//! Not here: who waits for them (`commands/new_rules.rs`).

use std::collections::BTreeSet;

use gridkv_net::ring::ConnId;

use super::{ConnectionKind, Connections, live};

/// Requests, each by the bits of its connection and its reply slot.
pub(crate) type RequestSlots = BTreeSet<(u64, u32)>;

impl Connections {
    pub(crate) fn requests_under_way(&self) -> RequestSlots {
        let mut requests = RequestSlots::new();
        for conn in self.table.conns.iter().flatten() {
            let (Some(session), id) = (conn.session(), conn.id.to_bits()) else { continue };
            requests.extend(session.slots_under_way().map(|slot| (id, slot)));
            conn.returned.iter().for_each(|returned| _ = requests.remove(&(id, returned.slot)));
        }
        // These have run, and only their replies wait.
        self.table.unfinished.iter().for_each(|reply| _ = requests.remove(&(reply.conn.to_bits(), reply.slot)));
        requests
    }

    /// As [`Session::set_batch_waiting`](gridkv_net::session::Session::set_batch_waiting).
    pub(crate) fn set_batch_waiting(&mut self, id: ConnId, is_waiting: bool) {
        if let Some(ConnectionKind::Resp(session)) = live(&mut self.table.conns, id).map(|conn| &mut conn.kind) {
            session.set_batch_waiting(is_waiting);
        }
    }
}
