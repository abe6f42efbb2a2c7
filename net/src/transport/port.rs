//! What a core lends its transport: streams, watched descriptors and a waker, all in the core's ring.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

use super::{PipeEvent, PipeId};
use crate::ring::{ConnId, Encryption, ListenerId, RingError, RingEvent, RingPort, WatchId, probe_port};
use crate::system::{AlarmEnds, alarm};
use crate::trust::TlsKeys;

/// Most connections waiting to be accepted.
const BACKLOG: i32 = 256;

/// The parts of a ring that belong to one transport.
#[derive(Debug, Default)]
pub(super) struct PortHoldings {
    pub(super) keys: Option<Arc<TlsKeys>>,
    listeners: Vec<ListenerId>,
    /// By index of the connection, until the ring reports its end.
    streams: Vec<Option<ConnId>>,
    watches: Vec<WatchId>,
    pub(super) is_readable: bool,
    alarm: Option<Arc<TransportAlarm>>,
}

#[derive(Debug)]
struct TransportAlarm {
    is_rung: AtomicBool,
    rung: OwnedFd,
}

impl Wake for TransportAlarm {
    fn wake(self: Arc<Self>) {
        if !self.is_rung.swap(true, Ordering::AcqRel) {
            // It fails only if a wake-up is pending, or the core has ended.
            let _ = rustix::io::write(&self.rung, &1u64.to_ne_bytes());
        }
    }
}

impl PortHoldings {
    #[inline]
    pub(super) fn owns(&self, event: &RingEvent<'_>) -> bool {
        match event {
            RingEvent::Accepted { listener, .. } => self.listeners.contains(listener),
            RingEvent::Readable { watch } => self.watches.contains(watch),
            event => event.conn().is_some_and(|conn| self.has(conn)),
        }
    }

    pub(super) fn is_woken(&self) -> bool {
        self.alarm.as_ref().is_some_and(|alarm| alarm.is_rung.load(Ordering::Relaxed))
    }

    pub(super) fn rearm(&self) {
        if let Some(alarm) = &self.alarm {
            // An exchange, so that the turn sees what the waking thread did before.
            alarm.is_rung.swap(false, Ordering::AcqRel);
        }
    }

    #[inline]
    fn has(&self, conn: ConnId) -> bool {
        self.streams.get(conn.index()) == Some(&Some(conn))
    }

    pub(super) fn hold(&mut self, conn: ConnId) -> PipeId {
        if self.streams.len() <= conn.index() {
            self.streams.resize(conn.index() + 1, None);
        }
        self.streams[conn.index()] = Some(conn);
        PipeId(conn.to_bits())
    }

    pub(super) fn release(&mut self, conn: ConnId) -> PipeId {
        self.streams[conn.index()] = None;
        PipeId(conn.to_bits())
    }
}

/// The core's I/O, for a [`Transport`](super::Transport). It is the same on both I/O drivers.
#[derive(Debug)]
pub struct TransportPort<'a> {
    pub(super) ring: RingPort<'a>,
    pub(super) held: &'a mut PortHoldings,
}

impl TransportPort<'_> {
    /// Makes a turn due whenever `fd` is readable, until the core ends. Pass a duplicate of a non-blocking socket, and
    /// read from the original. For descriptors that come and go, watch an epoll or kqueue that has them.
    pub fn watch(&mut self, fd: OwnedFd) {
        self.held.watches.push(self.ring.watch_as(fd, false));
    }

    /// Whether a watched descriptor was found readable since the last turn.
    pub fn is_readable(&self) -> bool {
        self.held.is_readable
    }

    /// A waker with which any thread makes a turn due.
    ///
    /// # Errors
    /// The process is out of descriptors.
    pub fn waker(&mut self) -> io::Result<Waker> {
        if let Some(alarm) = &self.held.alarm {
            return Ok(alarm.clone().into());
        }
        let AlarmEnds { heard, rung } = alarm()?;
        self.ring.watch_as(heard, true);
        Ok(self.held.alarm.insert(Arc::new(TransportAlarm { is_rung: AtomicBool::new(false), rung })).clone().into())
    }

    /// Accepts [streams](TransportPort::connect) at `addr`. Returns the address with the port that was chosen for 0.
    ///
    /// # Errors
    /// The address is taken, or not one of this machine.
    pub fn listen(&mut self, addr: SocketAddr) -> io::Result<SocketAddr> {
        self.listen_with(addr, Some(&[])).map_err(io::Error::other)
    }

    /// With keys, a dialer without TLS gets the `refusal`, or is let in if there is none.
    pub(super) fn listen_with(
        &mut self,
        addr: SocketAddr,
        refusal: Option<&'static [u8]>,
    ) -> Result<SocketAddr, RingError> {
        let door = self.held.keys.clone().map(|keys| Encryption::Tls { keys, refusal });
        let (listener, addr) = self.ring.listen_for_peers(probe_port(addr)?, BACKLOG, door)?;
        self.held.listeners.push(listener);
        Ok(addr)
    }

    /// Begins a *stream*: a TCP connection that keeps the contract of a pipe. If the node has a secret, the stream has
    /// TLS, and both ends prove that they are members. Its events go to [`on_stream`](super::Transport::on_stream).
    ///
    /// # Errors
    /// The core is out of descriptors or connections.
    pub fn connect(&mut self, to: SocketAddr) -> io::Result<PipeId> {
        let conn = self.ring.connect_peer(to, self.held.keys.as_deref()).map_err(io::Error::other)?;
        Ok(self.held.hold(conn))
    }

    /// As [`Transport::send`](super::Transport::send), on a stream.
    #[inline]
    pub fn send(&mut self, stream: PipeId, bytes: Vec<u8>) {
        if let Some(conn) = self.conn(stream) {
            // It is only refused if the connection is ending, which is reported.
            let _ = self.ring.send(conn, bytes);
        }
    }

    /// As [`Transport::close`](super::Transport::close), on a stream.
    pub fn close(&mut self, stream: PipeId) {
        if let Some(conn) = self.conn(stream) {
            self.ring.close(conn);
        }
    }

    /// As [`Transport::is_outdated`](super::Transport::is_outdated), of a stream.
    pub fn is_outdated(&self, stream: PipeId) -> bool {
        let shown = self.conn(stream).and_then(|conn| self.ring.shown(conn));
        shown.zip(self.held.keys.as_ref()).is_some_and(|(key, keys)| !keys.accepts(key))
    }

    /// The connection of a stream. No id gives a transport the connection of a client.
    #[inline]
    pub(super) fn conn(&self, stream: PipeId) -> Option<ConnId> {
        Some(ConnId::from_bits(stream.0)).filter(|conn| self.held.has(*conn))
    }

    /// Notes an event that the holdings own, and returns what it means for a stream.
    #[inline]
    pub(super) fn on_ring<'a>(&mut self, event: RingEvent<'a>) -> Option<PipeEvent<'a>> {
        let id = |conn: ConnId| PipeId(conn.to_bits());
        match event {
            RingEvent::Accepted { conn, peer, over_limit, .. } => {
                if over_limit {
                    self.ring.close(conn);
                }
                Some(PipeEvent::Accepted { pipe: self.held.hold(conn), from: peer })
            }
            RingEvent::Connected { conn } => Some(PipeEvent::Connected { pipe: id(conn) }),
            RingEvent::Data { conn, bytes } => Some(PipeEvent::Data { pipe: id(conn), bytes }),
            RingEvent::Sent { conn, buf } => Some(PipeEvent::Sent { pipe: id(conn), buf }),
            RingEvent::Closed { conn, error } => Some(PipeEvent::Closed { pipe: self.held.release(conn), error }),
            RingEvent::Eof { conn } => {
                self.ring.close(conn);
                None
            }
            RingEvent::Readable { .. } => {
                self.held.is_readable = true;
                None
            }
            RingEvent::Detached { .. }
            | RingEvent::AcceptedLocal { .. }
            | RingEvent::Certified { .. }
            | RingEvent::Reset { .. }
            | RingEvent::FileRead { .. } => None,
        }
    }
}
