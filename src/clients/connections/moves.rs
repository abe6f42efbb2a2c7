//! Moves a client's connection to another core, with its socket, its TLS state and its session.
//!
//! ```text
//!   at rest ─▶ leaving: the ring lets go, and bytes that still come are kept ─▶ inbox ─▶ the other core runs them
//! ```
//!
//! A connection leaves only when nothing on its core names it: no request is under way, and all replies are sent. So it
//! stays while it subscribes, tracks keys or gets another's invalidations. It also stays after a write that a failover
//! may undo, because the log notes that by the connection's place. Those of a core's own port stay, too.
//!
//! Not here: where it should go ([`crate::clients::balance`]).

use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use gridkv_net::mesh::CoreId;
use gridkv_net::ring::{ConnId, DetachedSocket, RingPort};

use super::{ClientConnection, ConnectionTable, Connections, live, mark};
use crate::clients::balance::{best_core, evener};
use crate::clients::writes::ConnectionWrites;
use crate::clients::{Clients, CoreParts};
use crate::cluster::requests::writer_of;

/// A new connection moves only to a core that has so many fewer: it may end before the move has paid.
const FEWER_FOR_NEW: usize = 3;

/// A connection's part of [`CoreBurden::spread`](crate::clients::balance::CoreBurden::spread).
pub(super) struct SpreadCount(Arc<Clients>, CoreId);

impl SpreadCount {
    fn new(clients: &Arc<Clients>, core: CoreId) -> SpreadCount {
        clients.burdens[core.index()].spread.fetch_add(1, Relaxed);
        SpreadCount(clients.clone(), core)
    }
}

impl Drop for SpreadCount {
    fn drop(&mut self) {
        self.0.burdens[self.1.index()].spread.fetch_sub(1, Relaxed);
    }
}

/// A move under way.
pub(super) struct ConnectionMove {
    to: CoreId,
    pub(super) received: Vec<u8>,
    clients: Arc<Clients>,
}

impl Drop for ConnectionMove {
    fn drop(&mut self) {
        self.clients.moves.fetch_sub(1, SeqCst);
    }
}

/// No move begins while one of these exists, so that a walk over all cores meets each connection once.
pub(crate) struct MovesPaused(Arc<Clients>);

impl MovesPaused {
    /// Whether the moves that had begun have ended.
    pub(crate) fn is_still(&self) -> bool {
        self.0.moves.load(SeqCst) == 0
    }
}

impl Drop for MovesPaused {
    fn drop(&mut self) {
        self.0.pauses.fetch_sub(1, SeqCst);
    }
}

/// A connection between two cores.
pub(crate) struct MovedConnection {
    conn: ClientConnection,
    socket: DetachedSocket,
}

fn are_on_majority(core: &CoreParts<'_>, writes: &ConnectionWrites) -> bool {
    let part = core.cluster_part.borrow();
    part.as_ref().is_none_or(|part| writes.levels().all(|level| part.written_to(level) > part.copies.most / 2))
}

impl ConnectionTable {
    /// Finds the core for a client that has just connected.
    pub(super) fn place_new(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, id: ConnId) {
        if let Some(conn) = live(&mut self.conns, id).filter(|conn| conn.session().is_some()) {
            conn.spread = Some(SpreadCount::new(&self.clients, core.id));
            self.leave(core, port, id, evener(&self.clients.burdens, core.id, FEWER_FOR_NEW));
        }
    }

    /// The same for one at rest that has sent enough requests.
    #[inline(never)]
    pub(super) fn place_anew(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, id: ConnId) {
        let Some(conn) = live(&mut self.conns, id) else { return };
        let keys = std::mem::take(&mut conn.affinity).core(core.id);
        if keys == Some(core.id) {
            conn.spread = None;
        } else {
            conn.spread.get_or_insert_with(|| SpreadCount::new(&self.clients, core.id));
        }
        let has_company = self.last_placed.replace(id).is_some_and(|last| last != id);
        let to = best_core(&self.clients.burdens, core.id, keys, has_company);
        if self.leave(core, port, id, to) && keys.is_some() {
            [core.id, to].into_iter().for_each(|it| self.clients.burdens[it.index()].expect(it == to));
        }
    }

    /// Begins a move, if the connection can move now.
    fn leave(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, id: ConnId, to: CoreId) -> bool {
        let Some(conn) = live(&mut self.conns, id).filter(|_| to != core.id) else { return false };
        let state = core.state.borrow();
        let is_free = conn.session().is_some_and(|session| session.may_move())
            && !(conn.eof || conn.paused || conn.refusing || conn.has_long_reply || conn.has_output())
            && conn.client.writes.get().is_none_or(|writes| are_on_majority(core, writes))
            // A publisher that has turned its replies off could overtake its own message.
            && !state.messages.has_unsent()
            && !state.messages.knows_connection(id.to_bits());
        if !is_free || self.limits.set.pin_connections || state.gate.is_congested() || core.lifecycle.is_stopping() {
            return false;
        }
        // Either a pause finds this move, or this finds the pause.
        self.clients.moves.fetch_add(1, SeqCst);
        let begun = ConnectionMove { to, received: Vec::new(), clients: self.clients.clone() };
        if self.clients.pauses.load(SeqCst) > 0 {
            return false;
        }
        (conn.leaving, conn.spread) = (Some(Box::new(begun)), Some(SpreadCount::new(&self.clients, to)));
        port.detach(id);
        true
    }

    #[cold]
    pub(super) fn on_detached(&mut self, core: &CoreParts<'_>, id: ConnId, socket: DetachedSocket) {
        let Some(conn) = self.conns.get_mut(id.index()).and_then(|conn| conn.take_if(|conn| conn.id == id)) else {
            return;
        };
        self.held -= conn.held;
        conn.stranger.into_iter().for_each(|number| self.strangers.remove(number));
        super::pushes::forget(core, id);
        core.state.borrow_mut().metrics.connections -= 1;
        let to = conn.leaving.as_ref().expect("only a move detaches a client").to;
        self.departures.push((to, Box::new(MovedConnection { conn, socket })));
    }
}

impl Connections {
    /// The next connection that has left, and the core that must [take](Connections::take_moved) it.
    #[inline]
    pub(crate) fn next_departure(&mut self) -> Option<(CoreId, Box<MovedConnection>)> {
        self.table.departures.pop()
    }

    /// Takes a connection over, and runs what its client has sent meanwhile.
    pub(crate) fn take_moved(&mut self, core: &CoreParts<'_>, MovedConnection { mut conn, socket }: MovedConnection) {
        let (table, port) = (&mut self.table, &mut self.ring.port());
        let (id, ended, created) = (port.adopt_client(socket), conn.leaving.take(), conn.client.created);
        // It is in no list of this core.
        (conn.marked, conn.waits, conn.listed, conn.early, conn.full, conn.pace) = Default::default();
        conn.id = id;
        if let Some(writes) = conn.client.writes.get() {
            writes.on_moved(writer_of(core.id, id.to_bits()), core.state.borrow().store.together().version());
        }
        conn.stranger = conn.stranger.map(|_| table.strangers.add(id, created));
        table.held += conn.held;
        if port.is_encrypted(id) {
            table.revocation.check_later(id, created);
        }
        mark(&mut table.marked, &mut conn);
        table.put(conn);
        {
            let metrics = &mut core.state.borrow_mut().metrics;
            (metrics.connections, metrics.connections_moved) = (metrics.connections + 1, metrics.connections_moved + 1);
        }
        if let Some(ended) = ended.filter(|ended| !ended.received.is_empty()) {
            table.on_data(core, port, id, &ended.received);
        }
    }

    pub(crate) fn pause_moves(&self) -> MovesPaused {
        self.table.clients.pauses.fetch_add(1, SeqCst);
        MovesPaused(self.table.clients.clone())
    }

    /// Shows the other cores how much of its time this one works.
    pub(crate) fn show_load(&self, here: CoreId, busy_percent: u8) {
        self.table.clients.burdens[here.index()].busy_percent.store(busy_percent, Relaxed);
    }
}
