//! Which connections a core admits, and when it closes those that have no right to stay: listeners, the limits on
//! their number, logins by certificate, and clients that are idle or do not log in.
//!
//! Connections over the limit get an error and are closed. HTTP connections have a small limit of their own: clients
//! that take all places must not make a liveness probe fail, and idle scrapers must not take the clients' places.
//!
//! Not here: how much memory an admitted client may hold (`limits`).

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;
use std::time::Duration;

use gridkv_engine::Millis;
use gridkv_engine::reply::Reply;
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::ring::{ConnId, ListenerId, RingConfig, RingPort};
use gridkv_net::session::Session;
use gridkv_net::trust::certificate::user_names;

use super::{ClientConnection, ConnectedClient, ConnectionKind, ConnectionTable, Connections, end, live, mark};
use crate::Error;
use crate::clients::http::{self, connection::Http};
use crate::clients::strangers::{HANDSHAKE_MS, Strangers};
use crate::clients::{ClientAddresses, Clients, CoreParts};
use crate::config::RequestLimits;
use crate::users::address::{ClientAddress, ClientLabel};
use crate::users::sentinel::AT_SENTINEL;

/// Connections waiting to be accepted.
const BACKLOG: i32 = 1024;
/// How long a client may be silent while it still has to send the rest of a refused request.
const REST_OF_REFUSED_MS: Millis = 500;
/// HTTP connections of a node, besides those of clients. One that is idle for `PAGE_IDLE_MS` is closed. If there
/// is no room for a new one, the one that was idle for longest is closed.
pub(crate) const MOST_PAGES: u32 = 64;
/// Connections per core that may wait to be refused inside TLS. Others are refused at once, in plain text.
const MOST_SURPLUS: usize = 4;
/// The least that the kernel may hold of a client's replies.
const LEAST_UNSENT: usize = 4 << 10;
const PAGE_IDLE_MS: Millis = 300_000;
const LOOK_AT_STRANGERS_MS: Millis = 500;
/// Error for a client without TLS on a port that demands it.
const TLS_ONLY: &[u8] = b"-ERR this port speaks TLS only: connect with --tls\r\n";
/// Error for a client beyond the limit.
const TOO_MANY: &[u8] = b"-ERR max number of clients reached\r\n";

/// The size of a core's ring. It has places for HTTP when the limit of clients is reached.
pub(crate) fn ring_config(limits: &RequestLimits) -> RingConfig {
    RingConfig { max_connections: limits.max_connections + MOST_PAGES, ..RingConfig::default() }
}

/// Bytes of replies that the kernel may hold for a new client while `open` others are there. The oldest n clients got
/// at most 1, 1/2 … 1/n of the first one's share, so thousands of them together have less than a third of `limit`.
fn kernel_share(limit: usize, open: u64) -> usize {
    (limit / 32 / (open as usize + 1)).max(LEAST_UNSENT)
}

/// A listener for RESP clients.
#[derive(Clone, Debug)]
pub(super) struct ClientListener {
    pub(super) id: ListenerId,
    addr: ClientAddress,
    port: ClientPort,
}

/// Whom a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientPort {
    Common,
    /// Clients of this core alone.
    OfCore,
    Sentinel,
}

impl ClientConnection {
    /// It no longer counts as one that has not logged in.
    pub(super) fn make_known(&mut self, strangers: &mut Strangers, clients: &Clients) {
        if let Some(number) = self.stranger.take() {
            strangers.remove(number);
            clients.strangers.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Tells it that there is no place.
    pub(super) fn refuse(&mut self) {
        self.kind = ConnectionKind::Refused;
        match self.page {
            true => http::refuse_connection(&mut self.out),
            false => self.out.extend_from_slice(TOO_MANY),
        }
    }
}

impl Connections {
    /// Starts to listen for clients.
    pub(crate) fn listen(
        &mut self,
        ClientAddresses { resp, own, http, sentinel, local }: ClientAddresses,
    ) -> Result<(), Error> {
        for (addr, port) in [(resp, ClientPort::Common), (own, ClientPort::OfCore), (sentinel, ClientPort::Sentinel)] {
            let Some(addr) = addr else { continue };
            let (listener, addr) = self.ring.listen(addr, BACKLOG)?;
            self.ring.guard(listener, self.keys.door(Some(TLS_ONLY)));
            self.table.resp.push(ClientListener { id: listener, addr: addr.into(), port });
        }
        if let Some(local) = local {
            let (id, path) = (self.ring.listen_locally(&local)?, local.path().to_string_lossy());
            self.table.resp.push(ClientListener {
                id,
                addr: ClientAddress::Unix(path.into()),
                port: ClientPort::Common,
            });
        }
        if let Some(addr) = http {
            let (listener, _) = self.ring.listen(addr, BACKLOG)?;
            self.ring.guard(listener, self.keys.door(None));
        }
        super::limits::keep_clients_alive(&mut self.ring, &self.table.limits.set);
        Ok(())
    }

    /// Notes a login at the web page without TLS.
    pub(crate) fn note_plain_login(&self, client: &ClientAddress) {
        self.table.clients.note_plain_login(client);
    }

    /// Takes the connection over which the changes of the node's primary arrive.
    pub(crate) fn take_primary(&mut self, core: &CoreParts<'_>, fd: OwnedFd) -> Result<(), Error> {
        let Connections { ring, table, .. } = self;
        let id = ring.port().adopt(fd)?;
        let state = &mut *core.state.borrow_mut();
        table.clients.open.fetch_add(1, Ordering::Relaxed);
        state.metrics.connections += 1;
        state.metrics.connections_total += 1;
        let number = table.clients.next_id(core);
        // It has no address, and CLIENT LIST does not show it.
        let addr = SocketAddr::from(([0, 0, 0, 0], 0)).into();
        let label = ClientLabel { id: number, addr, name: "primary".to_owned(), since: None }.into();
        let client = ConnectedClient {
            label,
            came_to: None,
            is_at_sentinel: false,
            created: state.now,
            last_active: state.now,
            writes: Default::default(),
        };
        table.insert(id, ConnectionKind::Resp(Box::new(Session::of_primary(number))), client, false);
        Ok(())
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
                        && !session.is_paused()
                        && !session.listening().is_subscribed
                        && !session.listening().is_monitor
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

    /// Closes clients that have stopped sending a refused request, or have no place and say nothing. Returns whether
    /// it closed any.
    pub(crate) fn close_refused(&mut self, now: Millis) -> bool {
        let Connections { ring, table, .. } = self;
        let before = table.refusing.len();
        table.refusing.retain(|&id| {
            let Some(conn) = live(&mut table.conns, id) else { return false };
            let is_silent = now.saturating_sub(conn.client.last_active) > REST_OF_REFUSED_MS;
            match &mut conn.kind {
                _ if !is_silent => {}
                // It ends when the earlier replies and the error are sent.
                ConnectionKind::Resp(session) => {
                    session.close();
                    mark(&mut table.marked, conn);
                }
                ConnectionKind::Surplus if !ring.port().is_greeting(id) => {
                    conn.refuse();
                    mark(&mut table.marked, conn);
                }
                _ => ring.port().finish(id),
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
            closed.extend(table.strangers.leaving(now, all, table.limits.set.max_connections.into()));
        }
        if !closed.is_empty()
            && let Some(left_out) = table.unknown.due(now)
        {
            let count = closed.len();
            tracing::warn!(count, left_out, "closed clients that did not log in, or did not end their TLS handshake");
        }
        closed.iter().for_each(|id| ring.port().close(*id));
        !closed.is_empty()
    }

    /// Closes clients whose certificates are no longer accepted ([`Revocation`]). Returns whether it closed any.
    pub(crate) fn close_revoked(&mut self) -> bool {
        let Connections { ring, table, keys, .. } = self;
        let Some(keys) = &keys.clients else { return false };
        let open = table.conns.iter().flatten().map(|conn| (conn.id, conn.client.created));
        let revoked = table.revocation.revoked(keys, &ring.port(), open);
        if let Some(conn) = revoked.first().and_then(|id| live(&mut table.conns, *id)) {
            let (first, count) = (&conn.client.label.addr, revoked.len());
            tracing::warn!(%first, count, "closed clients whose certificates are no longer accepted");
        }
        revoked.iter().for_each(|id| ring.port().close(*id));
        !revoked.is_empty()
    }
}

impl ConnectionTable {
    /// Logs in the user whom a client's certificate names. A certificate that names none changes nothing.
    pub(super) fn on_certificate(
        &mut self,
        core: &CoreParts<'_>,
        port: &mut RingPort<'_>,
        id: ConnId,
        certificate: &[u8],
    ) {
        let Some(conn) = live(&mut self.conns, id) else { return };
        // A handshake ends with the keys that it began with, and a resumed one checks no certificate at all.
        let now = core.state.borrow().now;
        if !self.tls_keys.as_ref().is_some_and(|keys| port.is_certified_by(id, keys, Duration::from_millis(now))) {
            if let Some(left_out) = self.failed_tls.due(now) {
                let client = &conn.client.label.addr;
                tracing::warn!(%client, left_out, "closed a client whose certificate has expired or lost its authority");
            }
            return port.close(id);
        }
        // The Sentinel port does not know the node's users.
        let (ConnectionKind::Resp(session), false) = (&mut conn.kind, conn.client.is_at_sentinel) else { return };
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
                let client = &conn.client.label.addr;
                tracing::warn!(%client, ?names, "a certificate names no user of this node: its client needs a password");
            }
            None => {}
        }
    }

    pub(super) fn on_accepted(
        &mut self,
        core: &CoreParts<'_>,
        port: &mut RingPort<'_>,
        id: ConnId,
        listener: ListenerId,
        peer: Option<SocketAddr>,
        over_limit: bool,
    ) {
        let state = &mut *core.state.borrow_mut();
        let door = self.resp.iter().find(|known| known.id == listener);
        let [is_at_core, is_at_sentinel] =
            [ClientPort::OfCore, ClientPort::Sentinel].map(|port| door.is_some_and(|door| door.port == port));
        let (is_resp, needs_login) = (door.is_some(), state.needs_login(is_at_sentinel));
        let came_to = door.map(|door| door.addr.clone());
        let addr = peer.map(ClientAddress::Tcp).or(came_to.clone()).expect("a Unix socket is for RESP clients");
        if is_resp && !over_limit && state.gate.is_congested() {
            // Clients that give up and connect again would each add their requests.
            port.pause_reads(id);
            self.held_back.push(id);
        }
        let full = if is_resp {
            let open = self.clients.open.fetch_add(1, Ordering::Relaxed);
            state.metrics.connections += 1;
            state.metrics.connections_total += 1;
            let config = &state.settings.config;
            if peer.is_none() || config.is_memory_automatic {
                port.limit_unsent(id, kernel_share(config.limits.maxmemory_clients, open));
            }
            let most = u64::from(config.limits.max_connections);
            // Clients that may need no login must leave places for the others.
            is_at_sentinel
                && self.clients.at_sentinel.fetch_add(1, Ordering::Relaxed) >= most.div_ceil(2)
                && !(needs_login && self.close_a_stranger(port))
                || (over_limit || open >= most) && !(state.users.need_login() && self.close_a_stranger(port))
        } else {
            self.clients.pages.fetch_add(1, Ordering::Relaxed) >= u64::from(MOST_PAGES) && !self.close_a_page(port)
        };
        let kind = if full {
            state.metrics.connections_refused += 1;
            ConnectionKind::Surplus
        } else if is_resp {
            let id = self.clients.next_id(core);
            ConnectionKind::Resp(Box::new(match is_at_sentinel {
                true => Session::at_sentinel(id, AT_SENTINEL.clone(), needs_login),
                false => Session::new(id, needs_login).at_core(is_at_core),
            }))
        } else {
            ConnectionKind::Http(Http::default())
        };
        let number = if let ConnectionKind::Resp(session) = &kind { session.client().id } else { 0 };
        let label = ClientLabel { id: number, addr, name: String::new(), since: Some(state.now) }.into();
        let client = ConnectedClient {
            label,
            came_to,
            is_at_sentinel,
            created: state.now,
            last_active: state.now,
            writes: Default::default(),
        };
        self.insert(id, kind, client, !is_resp);
        let Some(conn) = live(&mut self.conns, id) else { return };
        // A connection that waits for its refusal occupies a place. Many of them would keep the node full.
        if full && !(self.tls_keys.is_some() && peer.is_some() && self.refusing.len() < MOST_SURPLUS) {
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
        } else if is_resp && needs_login {
            conn.stranger = Some(self.strangers.add(id, state.now));
            self.clients.strangers.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Makes room for a client by closing one that has not logged in, if this core has one that must go.
    fn close_a_stranger(&mut self, port: &mut RingPort<'_>) -> bool {
        let all = self.clients.strangers.load(Ordering::Relaxed);
        let id = self.strangers.displaced(all, self.limits.set.max_connections.into());
        let Some(conn) = id.and_then(|id| live(&mut self.conns, id)) else { return false };
        conn.make_known(&mut self.strangers, &self.clients);
        port.close(conn.id);
        true
    }

    /// Makes room for an HTTP connection by closing the one that was idle for longest, if this core has an idle one.
    fn close_a_page(&mut self, port: &mut RingPort<'_>) -> bool {
        let conns = self.conns.iter_mut().flatten();
        let pages = conns.filter_map(|conn| match &mut conn.kind {
            ConnectionKind::Http(page) if page.can_give_way() && conn.out.is_empty() => {
                Some((conn.client.last_active, conn.id, page))
            }
            _ => None,
        });
        let Some((_, id, page)) = pages.min_by_key(|(active, ..)| *active) else { return false };
        page.last = true;
        port.close(id);
        true
    }

    pub(super) fn on_closed(&mut self, core: &CoreParts<'_>, id: ConnId, error: Option<io::Error>) {
        if let Some(conn) = live(&mut self.conns, id) {
            if let Some(why) = error.filter(|error| error.raw_os_error().is_none())
                && let Some(left_out) = self.failed_tls.due(core.state.borrow().now)
            {
                tracing::warn!(client = %conn.client.label.addr, left_out, "TLS with a client failed: {why}");
            }
            self.held -= conn.held;
            let page = conn.page;
            if conn.client.is_at_sentinel {
                self.clients.at_sentinel.fetch_sub(1, Ordering::Relaxed);
            }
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
