//! A transport in the ring of a core: decides when its methods are due. The links and the conformance suite both drive
//! transports through this, so the suite sees what a node sees.
//!
//! ```text
//!   ┌─▶ Ring::turn     events that it `owns` go to `on_ring`
//!   │   turn           does nothing unless it is due
//!   │   dial, send, close
//!   │   flush
//!   └── Ring::wait     unless it `has_work`, and until `next_deadline` at most
//! ```

use std::net::SocketAddr;
use std::time::Instant;
use std::{fmt, io};

use super::port::PortHoldings;
use super::{PipeEvent, PipeId, Transport, TransportFactory, TransportPort, TransportSetup};
use crate::ring::{RingEvent, RingPort};

/// A transport with its parts of a ring. All calls must get the same ring.
pub struct HostedTransport<T: ?Sized = dyn Transport> {
    pub(super) transport: Box<T>,
    pub(super) held: PortHoldings,
    wants_turn: bool,
    wants_flush: bool,
    deadline: Option<Instant>,
}

impl HostedTransport {
    /// See [`TransportFactory::open`].
    pub fn open(
        factory: &dyn TransportFactory,
        setup: &TransportSetup,
        ring: &mut RingPort<'_>,
    ) -> io::Result<HostedTransport> {
        let mut held = PortHoldings::default();
        held.keys = setup.keys.clone();
        let transport = factory.open(setup, &mut TransportPort { ring: ring.reborrow(), held: &mut held })?;
        Ok(HostedTransport::new(transport, held))
    }
}

impl<T: Transport + ?Sized> HostedTransport<T> {
    pub(super) fn new(transport: Box<T>, held: PortHoldings) -> HostedTransport<T> {
        HostedTransport { transport, held, wants_turn: true, wants_flush: false, deadline: None }
    }

    /// The transport and its port, for a call after which a flush and a turn are due.
    #[inline]
    pub(super) fn enter<'a>(&'a mut self, ring: &'a mut RingPort<'_>) -> (&'a mut T, TransportPort<'a>) {
        (self.wants_turn, self.wants_flush) = (true, true);
        (&mut self.transport, TransportPort { ring: ring.reborrow(), held: &mut self.held })
    }

    /// See [`Transport::local_port`].
    pub fn local_port(&self) -> u16 {
        self.transport.local_port()
    }

    /// Whether an event of the ring must go to [`HostedTransport::on_ring`].
    #[inline]
    pub fn owns(&self, event: &RingEvent<'_>) -> bool {
        self.held.owns(event)
    }

    /// Handles an event that it owns.
    #[inline]
    pub fn on_ring<'a>(&mut self, ring: &mut RingPort<'_>, event: RingEvent<'a>) -> Option<PipeEvent<'a>> {
        let (transport, mut port) = self.enter(ring);
        let event = port.on_ring(event)?;
        transport.on_stream(&mut port, event)
    }

    /// See [`Transport::dial`].
    pub fn dial(&mut self, ring: &mut RingPort<'_>, to: SocketAddr) -> io::Result<PipeId> {
        let (transport, mut port) = self.enter(ring);
        transport.dial(&mut port, to)
    }

    /// See [`Transport::send`].
    #[inline]
    pub fn send(&mut self, ring: &mut RingPort<'_>, pipe: PipeId, bytes: Vec<u8>) {
        let (transport, mut port) = self.enter(ring);
        transport.send(&mut port, pipe, bytes);
    }

    /// See [`Transport::close`].
    pub fn close(&mut self, ring: &mut RingPort<'_>, pipe: PipeId) {
        let (transport, mut port) = self.enter(ring);
        transport.close(&mut port, pipe);
    }

    /// See [`Transport::is_outdated`].
    pub fn is_outdated(&mut self, ring: &mut RingPort<'_>, pipe: PipeId) -> bool {
        self.transport.is_outdated(&TransportPort { ring: ring.reborrow(), held: &mut self.held }, pipe)
    }

    /// Runs [`Transport::turn`] if it is due, and returns whether it was.
    pub fn turn(&mut self, now: Instant, ring: &mut RingPort<'_>, on: &mut dyn FnMut(PipeEvent<'_>)) -> bool {
        if !self.wants_turn && !self.held.is_woken() && self.deadline.is_none_or(|at| now < at) {
            return false;
        }
        self.held.rearm();
        let (transport, mut port) = self.enter(ring);
        transport.turn(now, &mut port, on);
        (self.wants_turn, self.held.is_readable) = (false, false);
        true
    }

    /// Runs [`Transport::flush`] if it is due.
    pub fn flush(&mut self, ring: &mut RingPort<'_>) {
        if std::mem::take(&mut self.wants_flush) {
            self.transport.flush(Instant::now(), &mut TransportPort { ring: ring.reborrow(), held: &mut self.held });
            self.deadline = self.transport.next_deadline();
        }
    }

    /// Whether a turn or a flush is due, whatever the time.
    pub fn has_work(&self) -> bool {
        self.wants_turn || self.wants_flush || self.held.is_woken()
    }

    /// When a turn is due, as of the last flush.
    pub fn next_deadline(&self) -> Option<Instant> {
        self.deadline
    }
}

impl<T: ?Sized> fmt::Debug for HostedTransport<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostedTransport").field("deadline", &self.deadline).finish_non_exhaustive()
    }
}
