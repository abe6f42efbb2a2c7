//! Transports: what carries the bytes of a link between two cores of different nodes.
//!
//! ```text
//!   links          greetings, frames, queues, pings, dialling again
//!     │ dial send close                 ▲ Accepted Connected Data Sent Closed
//!     ▼                                 │
//!   Transport      one on each core, made by a TransportFactory: only moves bytes
//!     │
//!     ▼
//!   TransportPort  the core's streams, watched descriptors and waker, on either I/O driver
//! ```
//!
//! [`Transport`] has the contract. Not here: what the bytes mean, and which transport a link uses (`peer`).

pub mod conformance;
mod hosted;
mod port;
#[cfg(feature = "quic")]
mod quic;
mod registry;
mod tcp;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

pub use hosted::HostedTransport;
pub use port::TransportPort;
#[cfg(feature = "quic")]
pub use quic::Quic;
pub use registry::TransportRegistry;
pub use tcp::{Tcp, TcpTransport};

use crate::trust::TlsKeys;

/// Names one end of a pipe. Its transport chooses the number, and never uses it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PipeId(pub u64);

/// What happens to a pipe: `Accepted` or `Connected`, then any `Data` and `Sent`, then `Closed`.
#[derive(Debug)]
#[non_exhaustive]
pub enum PipeEvent<'a> {
    /// A peer has dialled this core. The dialer sends first, so this event may wait for its first bytes.
    Accepted {
        /// The new pipe.
        pipe: PipeId,
        /// The peer's address, for the log.
        from: SocketAddr,
    },
    /// A dialled pipe is ready for sending.
    Connected {
        /// The pipe.
        pipe: PipeId,
    },
    /// The next bytes from the peer, split in any way.
    Data {
        /// The pipe.
        pipe: PipeId,
        /// Never empty.
        bytes: &'a [u8],
    },
    /// The transport has taken all bytes of [`Transport::send`], and has room for the next send.
    Sent {
        /// The pipe.
        pipe: PipeId,
        /// An empty buffer for the next send: the same one, if the transport has no more use for it.
        buf: Vec<u8>,
    },
    /// The last event of each pipe. It comes exactly once, also for a dial that fails and after [`Transport::close`].
    Closed {
        /// The pipe.
        pipe: PipeId,
        /// Why it broke; `None` if one of its ends closed it. `PermissionDenied` means that the peer is no member.
        error: Option<io::Error>,
    },
}

/// Carries bytes between this core and cores of other nodes, in *pipes*. A pipe is one ordered stream each way.
///
/// # Contract
///
/// - **Order.** Bytes arrive once, unchanged and in order, or the pipe closes. Nothing is missing in the middle.
/// - **No blocking.** All methods run on the core's thread, between its requests.
/// - **Back pressure.** A pipe has one send at a time. While the peer does not read, the transport takes a bounded
///   number of bytes, and then withholds [`PipeEvent::Sent`].
/// - **Closing** ends both directions, and may drop bytes under way. A peer that can be reached gets
///   [`PipeEvent::Closed`], too. The transport need not notice a dead peer: the links do.
/// - **Old ids** and unknown ones are harmless in every method.
/// - **No polling.** The core may sleep unless [`Transport::turn`] is due.
pub trait Transport {
    /// The port at which this core is dialled. Other nodes learn it from their links. It need not be a port of the
    /// system: any number will do that tells the cores at one IP address apart.
    fn local_port(&self) -> u16;

    /// Begins a pipe to the core that has this [`local_port`](Transport::local_port), on the node with this IP address.
    ///
    /// # Errors
    /// The pipe could not be begun. No event follows then.
    fn dial(&mut self, port: &mut TransportPort<'_>, to: SocketAddr) -> io::Result<PipeId>;

    /// Sends `bytes`, which are never empty, and may be many megabytes. The next send comes after [`PipeEvent::Sent`].
    /// The first comes after [`PipeEvent::Connected`], or on an accepted pipe after [`PipeEvent::Data`].
    /// A pipe that has ended drops the bytes.
    fn send(&mut self, port: &mut TransportPort<'_>, pipe: PipeId, bytes: Vec<u8>);

    /// Ends a pipe. Only [`PipeEvent::Closed`] follows.
    fn close(&mut self, port: &mut TransportPort<'_>, pipe: PipeId);

    /// Receives, acts on timers, and reports events to `on`. It is due:
    ///
    /// - while a [watched](TransportPort::watch) descriptor is readable;
    /// - after the [waker](TransportPort::waker) was woken;
    /// - at [`Transport::next_deadline`];
    /// - after the transport was opened, and after each `dial`, `send`, `close` and `on_stream`.
    ///
    /// Do a bounded amount of work, and ask for another turn with a deadline of `now`.
    fn turn(&mut self, now: Instant, port: &mut TransportPort<'_>, on: &mut dyn FnMut(PipeEvent<'_>));

    /// Sends what `turn`, `dial`, `send` and `close` have queued. It follows them at the end of the core's turn.
    fn flush(&mut self, now: Instant, port: &mut TransportPort<'_>) {
        let _ = (now, port);
    }

    /// When [`Transport::turn`] is due at the latest. The core asks after each `flush`, and wakes up within about a
    /// millisecond of that time.
    fn next_deadline(&self) -> Option<Instant> {
        None
    }

    /// Handles an event of one of the port's [streams](TransportPort::connect), and returns the event of a pipe that
    /// follows from it. By default each stream is a pipe.
    fn on_stream<'a>(&mut self, port: &mut TransportPort<'_>, event: PipeEvent<'a>) -> Option<PipeEvent<'a>> {
        let _ = port;
        Some(event)
    }

    /// Whether the peer proved itself with a key that is no longer accepted. Renewing the links replaces such pipes.
    fn is_outdated(&self, port: &TransportPort<'_>, pipe: PipeId) -> bool {
        let _ = (port, pipe);
        false
    }
}

/// How a transport keeps strangers from reading and changing its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TransportSecurity {
    /// It does not. A node with a secret refuses it, unless that node is `insecure`.
    Open,
    /// With the cluster's secret if the node has one, as the streams of [`TransportPort`] do.
    FollowsSecret,
    /// With the cluster's secret. A node without one refuses it.
    NeedsSecret,
    /// By its own means: it has its own keys, or its bytes never leave the process.
    Own,
}

/// What a core tells the factory of its transport.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TransportSetup {
    /// The number of the core in its node.
    pub core: u16,
    /// Where to listen: the node's IP address for peers, and this core's port, or 0 for any.
    pub listen: SocketAddr,
    /// The keys from the cluster's secret. They change while the node runs.
    pub(crate) keys: Option<Arc<TlsKeys>>,
}

impl TransportSetup {
    pub(crate) fn new(core: u16, listen: SocketAddr, keys: Option<Arc<TlsKeys>>) -> TransportSetup {
        TransportSetup { core, listen, keys }
    }
}

/// Makes the [`Transport`] of each core.
pub trait TransportFactory: Send + Sync + 'static {
    /// The name in settings, logs and metrics: up to 32 lower-case ASCII letters, digits, `-` and `_`. Two nodes use
    /// a transport if both have chosen the same name.
    fn name(&self) -> &'static str;

    /// How its pipes are protected.
    fn security(&self) -> TransportSecurity;

    /// Makes a transport that listens. Runs on the core's thread, where the transport stays.
    ///
    /// # Errors
    /// Any; the node does not start then.
    fn open(&self, setup: &TransportSetup, port: &mut TransportPort<'_>) -> io::Result<Box<dyn Transport>>;
}
