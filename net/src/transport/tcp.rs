//! TCP, with TLS if the node has a secret: each pipe is a stream of the core's ring.
//!
//! Every link begins here, at the one port that a node announces. So TCP can do more than the trait asks: it passes a
//! pipe to another core, says last words, and dials without TLS while a cluster gets its first secret.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::port::PortHoldings;
use super::{
    HostedTransport, PipeEvent, PipeId, Transport, TransportFactory, TransportPort, TransportSecurity, TransportSetup,
};
use crate::ring::{ConnId, DetachedSocket, RingError, RingPort};
use crate::trust::TlsKeys;

/// The default transport: TCP, with TLS if the node has a secret.
#[derive(Clone, Copy, Debug)]
pub struct Tcp {
    min_rto: Option<Duration>,
}

impl Tcp {
    /// Its name.
    pub const NAME: &'static str = "tcp";
    /// The default for the shortest wait before a lost packet is sent again. The kernel's own is 200 ms.
    pub const MIN_RTO: Duration = Duration::from_millis(20);
}

impl Default for Tcp {
    fn default() -> Tcp {
        Tcp { min_rto: Some(Tcp::MIN_RTO) }
    }
}

impl TransportFactory for Tcp {
    fn name(&self) -> &'static str {
        Tcp::NAME
    }

    fn security(&self) -> TransportSecurity {
        TransportSecurity::FollowsSecret
    }

    fn open(&self, setup: &TransportSetup, port: &mut TransportPort<'_>) -> io::Result<Box<dyn Transport>> {
        Ok(Box::new(TcpTransport { local_port: port.listen(setup.listen)?.port(), min_rto: self.min_rto }))
    }
}

/// TCP on one core.
#[derive(Debug)]
pub struct TcpTransport {
    local_port: u16,
    /// `None` leaves the kernel's times.
    min_rto: Option<Duration>,
}

impl TcpTransport {
    /// A small number that no other open pipe has, for tables.
    #[inline]
    pub fn index(pipe: PipeId) -> usize {
        ConnId::from_bits(pipe.0).index()
    }

    fn tune(&self, port: &mut TransportPort<'_>, pipe: PipeId) {
        if let Some((conn, time)) = port.conn(pipe).zip(self.min_rto) {
            port.ring.resend_after(conn, time);
        }
    }
}

impl Transport for TcpTransport {
    fn local_port(&self) -> u16 {
        self.local_port
    }

    fn dial(&mut self, port: &mut TransportPort<'_>, to: SocketAddr) -> io::Result<PipeId> {
        port.connect(to).inspect(|pipe| self.tune(port, *pipe))
    }

    #[inline]
    fn send(&mut self, port: &mut TransportPort<'_>, pipe: PipeId, bytes: Vec<u8>) {
        port.send(pipe, bytes);
    }

    fn close(&mut self, port: &mut TransportPort<'_>, pipe: PipeId) {
        port.close(pipe);
    }

    /// All events come from streams.
    fn turn(&mut self, _: Instant, _: &mut TransportPort<'_>, _: &mut dyn FnMut(PipeEvent<'_>)) {}

    #[inline]
    fn on_stream<'a>(&mut self, port: &mut TransportPort<'_>, event: PipeEvent<'a>) -> Option<PipeEvent<'a>> {
        if let PipeEvent::Accepted { pipe, .. } = event {
            self.tune(port, pipe);
        }
        Some(event)
    }

    fn is_outdated(&self, port: &TransportPort<'_>, pipe: PipeId) -> bool {
        port.is_outdated(pipe)
    }
}

impl HostedTransport<TcpTransport> {
    /// TCP that does not listen yet. It needs no turn and no flush.
    pub fn tcp(min_rto: Option<Duration>) -> Self {
        HostedTransport::new(Box::new(TcpTransport { local_port: 0, min_rto }), PortHoldings::default())
    }

    /// Encrypts later pipes.
    pub fn secure(&mut self, keys: Arc<TlsKeys>) {
        self.held.keys = Some(keys);
    }

    /// Listens. With keys, a dialer without TLS gets the `refusal`, or is let in if there is none.
    pub fn listen(
        &mut self,
        ring: &mut RingPort<'_>,
        addr: SocketAddr,
        refusal: Option<&'static [u8]>,
    ) -> Result<SocketAddr, RingError> {
        let (tcp, mut port) = self.enter(ring);
        port.listen_with(addr, refusal).inspect(|addr| tcp.local_port = addr.port())
    }

    /// Dials without TLS.
    pub fn dial_plain(&mut self, ring: &mut RingPort<'_>, to: SocketAddr) -> io::Result<PipeId> {
        let keys = self.held.keys.take();
        let dialled = self.dial(ring, to);
        self.held.keys = keys;
        dialled
    }

    /// Closes after a few `last` bytes. They fit into the kernel's buffer, even if the peer never reads them.
    pub fn finish(&mut self, ring: &mut RingPort<'_>, pipe: PipeId, last: Vec<u8>) {
        self.send(ring, pipe, last);
        ring.finish(ConnId::from_bits(pipe.0));
    }

    /// Asks for the socket of a pipe, as [`RingPort::detach`] does.
    pub fn detach(&mut self, ring: &mut RingPort<'_>, pipe: PipeId) {
        ring.detach(ConnId::from_bits(pipe.0));
    }

    /// The ring has given the socket away. Returns the pipe that this ends.
    pub fn on_detached(&mut self, conn: ConnId) -> PipeId {
        self.held.release(conn)
    }

    /// Goes on with a pipe that another core has detached.
    pub fn adopt(&mut self, ring: &mut RingPort<'_>, socket: DetachedSocket) -> Result<PipeId, RingError> {
        ring.adopt(socket).map(|conn| self.held.hold(conn))
    }
}
