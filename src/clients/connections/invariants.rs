//! What holds for the connections of a core between two turns. Compiled only with `debug_assertions`.
//!
//! Not here: the rules within a session ([`gridkv_net::session::Session::invariants`]).

use gridkv_net::returns::ReturnedRequest;

use super::{ClientConnection, Connections};

/// The connections of one check. A leak stays, so a later check finds it in the others.
const CHECKED_AT_ONCE: usize = 16;

impl Connections {
    /// Checks the next few connections. Other parts of the core `may_owe` replies to them.
    pub(crate) fn invariants(&mut self, may_owe: bool) {
        let table = &mut self.table;
        let may_owe = may_owe || table.questions.len() + table.made.len() + table.unfinished.len() > 0;
        let (mut conns, mut held) = (table.conns.iter().skip(table.next_checked).flatten(), 0);
        for conn in conns.by_ref().take(CHECKED_AT_ONCE) {
            conn.invariants(may_owe);
            held += conn.held;
        }
        let next = conns.next().map_or(0, |conn| conn.id.index());
        if (table.next_checked, next) == (0, 0) {
            assert_eq!(table.held, held, "the bytes of all connections are counted");
        }
        table.next_checked = next;
    }
}

impl ClientConnection {
    fn invariants(&self, may_owe: bool) {
        let Some(session) = self.session() else { return };
        // A long reply that has failed keeps its slot until the socket is closed.
        session.invariants(may_owe || !self.returned.is_empty() || self.has_long_reply);
        self.memory.invariants();
        assert!(self.returned.is_empty() || session.is_waiting(), "a returned request has no reply yet");
        let bytes: usize = self.returned.iter().map(ReturnedRequest::bytes).sum();
        assert_eq!(self.returned_bytes, bytes, "the returned requests are counted");
    }
}
