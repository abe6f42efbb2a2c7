//! QUIC on one core: passes datagrams to their pipes, admits dialers, and keeps the pipes' timers.
//!
//! - A turn and a flush visit only the *busy* pipes: those that got a datagram, a call or a timeout.
//! - A dialer takes no memory until it has answered a Retry, which shows that its address is its own. It is then a
//!   *stranger* until it has proved the secret. Strangers are limited in number and time. One too many gets no answer,
//!   so a member repeats its first packet, and is let in a moment later.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn_proto::{
    ClientConfig, Connection, ConnectionHandle, DatagramEvent, EcnCodepoint, Endpoint, EndpointConfig, EndpointEvent,
    Incoming, ServerConfig, TransportConfig,
};
use quinn_udp::RecvMeta;

use super::LONGEST_DATAGRAM;
use super::pipe::QuicPipe;
use super::socket::{DatagramBatch, QuicSocket};
use crate::ring::MAX_PEERS;
use crate::transport::{PipeEvent, PipeId, Transport, TransportPort};
use crate::trust::TlsKeys;

/// Most strangers in a handshake, and as many again that wait for theirs to begin.
const STRANGERS: usize = 128;
/// Most of the former from one IP address.
pub(super) const STRANGERS_OF_ONE: usize = 32;
/// Most handshakes that begin in a turn: each takes as long as a hundred requests.
const GREETINGS: usize = 4;
/// When a send that the kernel had no room for is tried again.
const RESUME_AFTER: Duration = Duration::from_millis(1);
/// Most connections. A pipe's id is its connection's handle, plus a new multiple of this.
const CONNECTIONS: u64 = MAX_PEERS as u64;

struct QuicSlot {
    pipe: QuicPipe,
    /// Its entry in `timers`.
    timer: Option<Instant>,
    is_busy: bool,
}

pub(super) struct QuicEndpoint {
    pub(super) socket: QuicSocket,
    batch: DatagramBatch,
    endpoint: Endpoint,
    server: ServerConfig,
    keys: Arc<TlsKeys>,
    /// By the handles of their connections, as are the next three.
    slots: Vec<Option<Box<QuicSlot>>>,
    busy: VecDeque<usize>,
    timers: BTreeSet<(Instant, usize)>,
    strangers: BTreeMap<usize, IpAddr>,
    waiting: VecDeque<Incoming>,
    pipes_made: u64,
    /// Of the last turn or flush.
    now: Instant,
    /// When work is due that the last flush has left.
    again: Option<Instant>,
}

impl QuicEndpoint {
    pub(super) fn bind(addr: SocketAddr, keys: Arc<TlsKeys>, tuning: TransportConfig) -> io::Result<QuicEndpoint> {
        let socket = QuicSocket::bind(addr)?;
        let mut server = ServerConfig::with_crypto(keys.quic_server()?);
        // A member's greeting is one datagram, so nothing more is kept for a dialer that waits.
        server.transport_config(Arc::new(tuning)).migration(false).max_incoming(STRANGERS).incoming_buffer_size(0);
        // Tokens for later connections would spare them the Retry. Another crate's features may turn them on.
        server.validation_token.sent(0);
        let mut common = EndpointConfig::default();
        common.supported_versions(vec![1]).max_udp_payload_size(LONGEST_DATAGRAM).map_err(io::Error::other)?;
        Ok(QuicEndpoint {
            endpoint: Endpoint::new(Arc::new(common), Some(Arc::new(server.clone())), socket.can_probe(), None),
            socket,
            batch: DatagramBatch::default(),
            server,
            keys,
            slots: Vec::new(),
            busy: VecDeque::new(),
            timers: BTreeSet::new(),
            strangers: BTreeMap::new(),
            waiting: VecDeque::new(),
            pipes_made: 0,
            now: Instant::now(),
            again: None,
        })
    }

    pub(super) fn connections(&self) -> usize {
        self.endpoint.open_connections()
    }

    fn has_room(&self) -> bool {
        (self.connections() as u64) < CONNECTIONS
    }

    fn insert(&mut self, now: Instant, ConnectionHandle(at): ConnectionHandle, connection: Connection) -> PipeId {
        self.pipes_made += 1;
        let id = PipeId(self.pipes_made * CONNECTIONS + at as u64);
        self.slots.resize_with(self.slots.len().max(at + 1), || None);
        let pipe = QuicPipe::new(now, id, connection);
        self.slots[at] = Some(Box::new(QuicSlot { pipe, timer: None, is_busy: false }));
        self.touch(at);
        id
    }

    fn find(&self, id: PipeId) -> Option<(usize, &QuicPipe)> {
        let at = (id.0 % CONNECTIONS) as usize;
        self.slots.get(at)?.as_ref().filter(|slot| slot.pipe.id == id).map(|slot| (at, &slot.pipe))
    }

    /// Makes a pipe busy.
    fn touch(&mut self, at: usize) -> &mut QuicSlot {
        let slot = self.slots[at].as_mut().expect("each connection has its slot");
        if !std::mem::replace(&mut slot.is_busy, true) {
            self.busy.push_back(at);
        }
        slot
    }

    fn on_datagram(&mut self, from: &RecvMeta, datagram: &[u8]) {
        let (ecn, mut reply) = (from.ecn.and_then(|ecn| EcnCodepoint::from_bits(ecn as u8)), Vec::new());
        let answer = match self.endpoint.handle(self.now, from.addr, from.dst_ip, ecn, datagram.into(), &mut reply) {
            None => return,
            Some(DatagramEvent::ConnectionEvent(at, event)) => {
                return self.touch(at.0).pipe.connection.handle_event(event);
            }
            Some(DatagramEvent::Response(answer)) => answer,
            Some(DatagramEvent::NewConnection(dialer)) => match self.endpoint.retry(dialer, &mut reply) {
                Ok(retry) => retry,
                Err(has_answered) => return self.waiting.push_back(has_answered.into_incoming()),
            },
        };
        self.socket.offer(&answer, &reply);
    }

    /// Begins a handshake with the present keys, if there is room.
    fn greet(&mut self, dialer: Incoming) {
        let from = dialer.remote_address().ip();
        let has_room = self.has_room()
            && self.strangers.len() < STRANGERS
            && self.strangers.values().filter(|other| **other == from).count() < STRANGERS_OF_ONE;
        let (true, Ok(keys)) = (has_room, self.keys.quic_server()) else { return self.endpoint.ignore(dialer) };
        self.server.crypto = keys;
        let mut reply = Vec::new();
        match self.endpoint.accept(dialer, self.now, &mut reply, Some(Arc::new(self.server.clone()))) {
            Ok((at, connection)) => {
                self.strangers.insert(at.0, from);
                self.insert(self.now, at, connection);
            }
            Err(refusal) => {
                if let Some(answer) = refusal.response {
                    self.socket.offer(&answer, &reply);
                }
            }
        }
    }

    /// Reports the events of a busy pipe, and removes it if its connection is over. Returns whether it stays.
    fn serve(&mut self, at: usize, on: &mut dyn FnMut(PipeEvent<'_>)) -> bool {
        let QuicSlot { pipe, timer, .. } = &mut **self.slots[at].as_mut().expect("a busy pipe has its slot");
        pipe.report(self.now, on);
        let is_over = pipe.connection.is_drained() || pipe.is_expired(self.now);
        if is_over || !pipe.is_stranger() {
            self.strangers.remove(&at);
        }
        if is_over {
            self.endpoint.handle_event(ConnectionHandle(at), EndpointEvent::drained());
            if let Some(due) = *timer {
                self.timers.remove(&(due, at));
            }
            self.slots[at] = None;
            return false;
        }
        while let Some(event) = pipe.connection.poll_endpoint_events() {
            if let Some(answer) = self.endpoint.handle_event(ConnectionHandle(at), event) {
                pipe.connection.handle_event(answer);
            }
        }
        true
    }
}

impl Transport for QuicEndpoint {
    fn local_port(&self) -> u16 {
        self.socket.addr.port()
    }

    fn dial(&mut self, _: &mut TransportPort<'_>, to: SocketAddr) -> io::Result<PipeId> {
        if !self.has_room() {
            return Err(io::Error::other("this core has no room for another QUIC connection"));
        }
        let (now, mut client) = (Instant::now(), ClientConfig::new(self.keys.quic_client()?));
        client.transport_config(self.server.transport.clone());
        // The name is neither sent nor checked.
        let dialled = self.endpoint.connect(now, client, self.socket.route(to)?, "gridkv");
        dialled.map(|(at, connection)| self.insert(now, at, connection)).map_err(io::Error::other)
    }

    fn send(&mut self, _: &mut TransportPort<'_>, pipe: PipeId, bytes: Vec<u8>) {
        if let Some((at, _)) = self.find(pipe) {
            let now = self.now;
            self.touch(at).pipe.send(now, bytes);
        }
    }

    fn close(&mut self, _: &mut TransportPort<'_>, pipe: PipeId) {
        if let Some((at, _)) = self.find(pipe) {
            let pipe = &mut self.slots[at].as_mut().expect("just found").pipe;
            let now = Instant::now();
            pipe.close(now, None);
            // At once: if the core stalled before its flush, the connection would end without having told the peer.
            pipe.transmit(now, &mut self.socket);
            self.touch(at);
        }
    }

    fn turn(&mut self, now: Instant, port: &mut TransportPort<'_>, on: &mut dyn FnMut(PipeEvent<'_>)) {
        self.now = now;
        if port.is_readable() || self.batch.is_full() {
            let mut batch = std::mem::take(&mut self.batch);
            self.socket.receive(&mut batch);
            let datagrams = batch.datagrams().filter(|(_, datagram)| datagram.len() <= LONGEST_DATAGRAM.into());
            datagrams.for_each(|(from, datagram)| self.on_datagram(from, datagram));
            self.batch = batch;
        }
        for _ in 0..GREETINGS {
            let Some(dialer) = self.waiting.pop_front() else { break };
            self.greet(dialer);
        }
        while let Some(&(_, at)) = self.timers.first().filter(|(due, _)| *due <= now) {
            self.timers.pop_first();
            let slot = self.touch(at);
            slot.timer = None;
            slot.pipe.connection.handle_timeout(now);
        }
        let mut busy = std::mem::take(&mut self.busy);
        busy.retain(|at| self.serve(*at, on));
        self.busy = busy;
    }

    fn flush(&mut self, now: Instant, _: &mut TransportPort<'_>) {
        self.now = now;
        self.socket.resume();
        let mut has_news = self.batch.is_full() || !self.waiting.is_empty();
        self.busy.retain(|&at| {
            let QuicSlot { pipe, timer, is_busy } = &mut **self.slots[at].as_mut().expect("a busy pipe has its slot");
            *is_busy = pipe.transmit(now, &mut self.socket) || pipe.has_news();
            has_news |= pipe.has_news();
            let next = pipe.next_deadline();
            if next != *timer {
                if let Some(due) = std::mem::replace(timer, next) {
                    self.timers.remove(&(due, at));
                }
                self.timers.extend(next.map(|due| (due, at)));
            }
            *is_busy
        });
        // Otherwise the first pipe could take all the room of a full socket.
        self.busy.rotate_left(self.busy.len().min(1));
        self.again = match self.socket.is_full() && !has_news {
            true => Some(now + RESUME_AFTER),
            false => (has_news || !self.busy.is_empty()).then_some(now),
        };
    }

    fn next_deadline(&self) -> Option<Instant> {
        self.timers.first().map(|(due, _)| *due).into_iter().chain(self.again).min()
    }

    fn is_outdated(&self, _: &TransportPort<'_>, pipe: PipeId) -> bool {
        self.find(pipe).is_some_and(|(_, pipe)| self.keys.has_dropped(pipe.connection.crypto_session()))
    }
}

impl Drop for QuicEndpoint {
    fn drop(&mut self) {
        // The library warns of a dialer that is merely dropped.
        self.waiting.drain(..).for_each(|dialer| self.endpoint.ignore(dialer));
    }
}
