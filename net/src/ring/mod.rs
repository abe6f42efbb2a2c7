//! The sockets of one core: a ring that receives, sends, accepts and connects, driven turn by turn.
//!
//! ```text
//!        owner (a core's loop, a bench, an example)
//!          │ listen connect adopt send pause resume        ▲ Accepted Connected Data Sent Eof Detached Closed
//!          │ detach close watch                            │ Readable
//!          ▼                                               │
//!        Ring ── turn(): submit what was queued, reap what is there
//!          │                                               ▲
//!          ▼  operations and completions, as values (`kernel`)
//!        io_uring (`uring`), or epoll or kqueue (`poll`)
//! ```
//!
//! A turn submits everything queued since the last one and passes each completion to the owner's handler. The
//! handler may queue more, which leaves with the next turn. The owner cannot tell the two drivers ([`Io`]) apart.
//!
//! # Contract
//!
//! - [`Ring::turn`] never blocks. [`Ring::wait`] blocks, for owners with their own thread. On a shared thread,
//!   sleep on [`Ring::wake_fd`] instead, until [`Ring::deadline`] at most, after [`Ring::set_wakeups`]`(true)` and a
//!   last check of [`Ring::has_work`].
//! - **Data** is borrowed during the handler's call. After [`RingPort::pause_reads`], data that the kernel has already
//!   received still arrives; keep it.
//! - **One send at a time** per connection: pass a buffer, get it back empty with [`RingEvent::Sent`], pass the
//!   next. The ring continues short writes itself. So a client that never reads makes the ring hold one buffer at
//!   most. The owner holds the rest, and can limit it.
//! - **[`RingEvent::Eof`]** says that the peer will send no more, but may still read. Send the remaining replies,
//!   then close.
//! - **[`RingEvent::Closed`]** is the last event of a connection and comes exactly once, whoever closed it. Until
//!   then its place is taken.
//! - **[`RingPort::detach`]** takes an open connection out of the ring: [`RingEvent::Detached`] delivers its
//!   descriptor instead of `Closed`, and [`RingPort::adopt`] puts it into another ring.
//! - **Encryption** does not show ([`Ring::guard`], [`RingPort::connect_tls`]): the events and operations of a
//!   connection with TLS are those of a plain one. [`RingEvent::Connected`] comes after the handshake, data too. An
//!   accepted connection is reported before it, so the owner's limits for silent connections count for handshakes.
//! - **A reset** of a client's connection ends it. While its reads are paused, that holds unless the client has closed
//!   its side before. With [`Ring::outlive_resets`] the owner first gets all that has arrived.
//! - **Under overload** links and watched descriptors go first, and clients take turns (`lanes`, `fairness`).
//! - Ids of closed connections are harmless: every method ignores them.
//!
//! # Invariants
//!
//! - Memory that the kernel reads or writes is not moved or freed until the operation's last completion. Send
//!   buffers belong to the connection's place, receive buffers to `buffers`, and a place is freed only when the
//!   kernel uses nothing of it. A dropped ring waits for all operations to end. If they do not end, it leaks the
//!   memory instead of freeing it.
//! - A completion names its connection by place and generation, so a late one matches nothing.
//! - Each connection has at most one multishot receive and one send in progress.
//!
//! Not here: the meaning of the bytes (`resp`, `session`), scheduling (the driver), timeouts of connections, keys
//! (`trust`).

mod conn;
mod driver;
mod encrypted;
mod error;
mod fairness;
mod kernel;
mod lanes;
mod listen;
mod local;
mod overflow;
mod poll;
mod records;
mod socket;
#[cfg(test)]
mod tests;
mod tls;
#[cfg(target_os = "linux")]
mod uring;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::mem::ManuallyDrop;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use gridkv_engine::disk::FileRead;
use socket2::{SockAddr, SockRef};

pub use conn::ConnId;
pub use driver::Io;
pub use error::RingError;
pub use local::LocalSocket;
pub(crate) use socket::listen_error;
pub use socket::{KEEPALIVE_AFTER, PortClaim, probe_peer_port, probe_port};
pub use tls::{Encryption, Tls};

use conn::{ConnectionClass, ConnectionPhase, HangUpWatch, MAX_PLACES, Places, Recv, RingConnection};
use kernel::{Completion, Kernel, KernelOperation, Operands, ReceiveBuffers, ReceivedBytes};
use listen::{Listener, WatchedDescriptor};
use tls::TlsFault;

use crate::system::{has_hung_up, set_tcp_min_rto, tcp_acknowledged, unacknowledged};
use crate::trust::TlsKeys;

/// Size of a ring.
///
/// Locked memory with io_uring (`ulimit -l`, counted over all processes of a user without `CAP_IPC_LOCK`): about
/// 128 bytes per entry and 16 per buffer, 140 KiB by default. The kernel frees it a moment after the ring has ended.
#[derive(Clone, Debug)]
pub struct RingConfig {
    /// Submission queue entries, rounded up to a power of two. More operations in one turn cost another system
    /// call.
    pub entries: u32,
    /// Receive buffers, a power of two up to 32768. When all are in use, receives end and are restarted.
    pub buffers: u16,
    /// Bytes per receive buffer: the most in one [`RingEvent::Data`], and 16 KiB more if the connection is encrypted.
    pub buffer_len: u32,
    /// Limit for client connections. Above it, an accepted one is reported as `over_limit` and
    /// [`RingPort::connect`] fails. Connections to peers have their own limit, [`MAX_PEERS`].
    pub max_connections: u32,
}

impl Default for RingConfig {
    fn default() -> RingConfig {
        RingConfig { entries: 1024, buffers: 256, buffer_len: 16 << 10, max_connections: 10_000 }
    }
}

/// Most connections with peers in a ring, in addition to those with clients: those of listeners for peers,
/// [`RingPort::connect_peer`] and [`RingPort::adopt`]. So clients cannot keep nodes from talking with each other.
pub const MAX_PEERS: u32 = 16 << 10;
/// Most bytes of receive buffers in a ring.
const MAX_BUFFER_BYTES: u64 = 1 << 30;
/// Most bytes received in a turn, about. More waits for the next one: so the answers to the first of them leave early,
/// and a sender of much works while the receiver does.
const MAX_RECEIVED: u64 = 256 << 10;
/// How long a dropped ring waits for the next completion, and how many such waits may fail before it leaks.
const DRAIN_WAIT: Duration = Duration::from_millis(20);
const DRAIN_PATIENCE: u32 = 50;

/// The listener that accepted a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ListenerId(u32);

/// A descriptor that a ring watches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct WatchId(u32);

/// An event. The events of one connection come in the order in which they happened.
#[derive(Debug)]
#[non_exhaustive]
pub enum RingEvent<'a> {
    /// A peer connected. Receiving starts when the handler returns, unless it has paused or closed the connection,
    /// or `over_limit` is set.
    Accepted {
        /// The new connection.
        conn: ConnId,
        /// The listener that accepted it.
        listener: ListenerId,
        /// The peer's address.
        peer: SocketAddr,
        /// The ring is full. Close the connection; you may send the peer a message before ([`RingPort::send`],
        /// [`RingPort::finish`]).
        over_limit: bool,
    },
    /// As [`RingEvent::Accepted`], on a Unix socket, whose peers have no address.
    AcceptedLocal {
        /// The new connection.
        conn: ConnId,
        /// The listener that accepted it.
        listener: ListenerId,
        /// The ring is full.
        over_limit: bool,
    },
    /// An outgoing connection is established. Receiving starts when the handler returns.
    Connected {
        /// The connection.
        conn: ConnId,
    },
    /// The client of an accepted connection has shown a certificate that the keys of the listener trust. Comes before
    /// its data.
    Certified {
        /// The connection.
        conn: ConnId,
        /// The certificate, in DER.
        certificate: &'a [u8],
    },
    /// Data was received. Never empty.
    Data {
        /// The connection.
        conn: ConnId,
        /// The data, borrowed until the handler returns.
        bytes: &'a [u8],
    },
    /// The kernel has taken the whole buffer given to [`RingPort::send`]. The next send may follow.
    Sent {
        /// The connection.
        conn: ConnId,
        /// The buffer, empty, with its capacity.
        buf: Vec<u8>,
    },
    /// The peer will send no more. It may still read: send the remaining replies, then close.
    Eof {
        /// The connection.
        conn: ConnId,
    },
    /// With [`Ring::outlive_resets`]: the client is gone, and sends are dropped. The rest of its data and its `Eof`
    /// still come, unless they have.
    Reset {
        /// The connection.
        conn: ConnId,
    },
    /// The connection left the ring, as requested by [`RingPort::detach`]. Its id is invalid now. This is its last
    /// event, instead of `Closed`.
    Detached {
        /// The id it had.
        conn: ConnId,
        /// Its socket. Nothing else refers to it.
        socket: DetachedSocket,
    },
    /// A watched descriptor is readable. Read everything or a part: the event repeats while data is left.
    Readable {
        /// The id returned by [`Ring::watch`].
        watch: WatchId,
    },
    /// A read from a file has ended.
    FileRead {
        /// The tag given to [`RingPort::read_file`].
        tag: u64,
        /// All bytes that were asked for, up to the end of the file, or why there are none.
        bytes: io::Result<&'a [u8]>,
    },
    /// The connection is gone and its id invalid. The last event of every connection that was not detached.
    Closed {
        /// The id it had.
        conn: ConnId,
        /// The error that ended it; `None` if the owner closed it. An error of TLS has no number of the system.
        error: Option<io::Error>,
    },
}

impl RingEvent<'_> {
    /// The connection of the event, if it has one.
    pub fn conn(&self) -> Option<ConnId> {
        match self {
            RingEvent::Accepted { conn, .. }
            | RingEvent::AcceptedLocal { conn, .. }
            | RingEvent::Connected { conn }
            | RingEvent::Certified { conn, .. }
            | RingEvent::Data { conn, .. }
            | RingEvent::Sent { conn, .. }
            | RingEvent::Eof { conn }
            | RingEvent::Reset { conn }
            | RingEvent::Detached { conn, .. }
            | RingEvent::Closed { conn, .. } => Some(*conn),
            RingEvent::Readable { .. } | RingEvent::FileRead { .. } => None,
        }
    }
}

/// A connection between two rings.
#[derive(Debug)]
pub struct DetachedSocket {
    fd: OwnedFd,
    /// Its encryption goes on where it was.
    tls: Option<Box<Tls>>,
}

impl From<OwnedFd> for DetachedSocket {
    fn from(fd: OwnedFd) -> DetachedSocket {
        DetachedSocket { fd, tls: None }
    }
}

/// Counters of a ring.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RingCounters {
    /// System calls to submit and reap; with [`Io::Poll`], those that look for events.
    pub enters: u64,
    /// Completions reaped.
    pub completions: u64,
    /// Connections accepted, those over the limit included.
    pub accepted: u64,
    /// Connections closed at once: even the places for refusals were taken, or the peer had already reset the
    /// connection.
    pub dropped: u64,
    /// Failed accepts.
    pub accept_errors: u64,
    /// Receives that ended because no buffer was free.
    pub no_buffers: u64,
    /// Turns that have left received data to the next one.
    pub full_turns: u64,
    /// Bytes received.
    pub received: u64,
    /// Bytes sent.
    pub sent: u64,
}

/// All parts of a ring except the receive buffers, which an event borrows during the handler's call.
struct RingState {
    kernel: Kernel,
    places: Places,
    listeners: Vec<Listener>,
    watches: Vec<WatchedDescriptor>,
    /// Closed connections that the kernel no longer uses, still to be reported.
    closed: VecDeque<ConnId>,
    /// For the plain bytes of an encrypted connection while an event borrows them.
    opened: Vec<u8>,
    /// For encrypted bytes to be sent.
    wires: Vec<Vec<u8>>,
    /// Steps of handshakes in this turn, and the connections whose next step must wait for another one.
    greetings: usize,
    greeting: VecDeque<ConnId>,
    /// Clients that wait for a receive buffer, how many of them get one at a time, and its size.
    waiting: VecDeque<ConnId>,
    turns_at_once: usize,
    buffer_len: u32,
    /// See [`Ring::read_sparingly`].
    is_sparing: bool,
    /// See [`Ring::outlive_resets`].
    outlives_resets: bool,
    max_connections: u32,
    counters: RingCounters,
}

/// The sockets of one core. Must stay on the thread that made it.
pub struct Ring {
    inner: RingState,
    /// Freed in `drop`, or leaked if the kernel still uses them.
    buffers: ManuallyDrop<ReceiveBuffers>,
}

/// The operations of a ring, for use in an event handler.
pub struct RingPort<'a> {
    inner: &'a mut RingState,
}

impl Ring {
    /// A ring on io_uring for the calling thread.
    pub fn new(config: RingConfig) -> Result<Ring, RingError> {
        Ring::with_io(config, Io::IoUring)
    }

    /// A ring with that driver for the calling thread.
    pub fn with_io(config: RingConfig, io: Io) -> Result<Ring, RingError> {
        if config.entries == 0 || config.entries > 1 << 15 {
            return Err(RingError::Config("entries must lie in 1..=32768"));
        }
        if !config.buffers.is_power_of_two() || config.buffers > 1 << 15 {
            return Err(RingError::Config("buffers must be a power of two up to 32768"));
        }
        if config.buffer_len == 0 || u64::from(config.buffer_len) * u64::from(config.buffers) > MAX_BUFFER_BYTES {
            return Err(RingError::Config("buffers must hold something, and 1 GiB at most in all"));
        }
        if config.max_connections == 0 || config.max_connections > MAX_PLACES / 2 {
            return Err(RingError::Config("max_connections must lie in 1..=2^23"));
        }
        let (kernel, buffers) = Kernel::new(&config, io)?;
        Ok(Ring {
            inner: RingState {
                kernel,
                places: Places::default(),
                waiting: VecDeque::new(),
                turns_at_once: usize::from(config.buffers).div_ceil(2),
                buffer_len: config.buffer_len,
                is_sparing: false,
                outlives_resets: false,
                listeners: Vec::new(),
                watches: Vec::new(),
                closed: VecDeque::new(),
                opened: Vec::new(),
                wires: Vec::new(),
                greetings: 0,
                greeting: VecDeque::new(),
                max_connections: config.max_connections,
                counters: RingCounters::default(),
            },
            buffers: ManuallyDrop::new(buffers),
        })
    }

    /// The driver in use; never [`Io::Auto`].
    pub fn io(&self) -> Io {
        self.inner.kernel.io()
    }

    /// The operations on connections, as a handler gets them.
    #[inline]
    pub fn port(&mut self) -> RingPort<'_> {
        RingPort { inner: &mut self.inner }
    }

    /// Listens on `addr` and shares the port with the rings of other cores. Returns the actual address, with the
    /// port that was chosen for port 0. Call [`probe_port`] once before: otherwise a second process on the same
    /// port goes unnoticed.
    pub fn listen(&mut self, addr: SocketAddr, backlog: i32) -> Result<(ListenerId, SocketAddr), RingError> {
        let (socket, actual) = socket::listener(addr, backlog)?;
        Ok((self.inner.add_listener(socket, ConnectionClass::Client, false), actual))
    }

    /// Accepts clients on a Unix socket, in turns with the rings of other cores.
    pub fn listen_locally(&mut self, local: &LocalSocket) -> Result<ListenerId, RingError> {
        let socket = local.duplicate().map_err(|source| RingError::Setup { what: "share a Unix socket", source })?;
        Ok(self.inner.add_listener(socket, ConnectionClass::Client, true))
    }

    /// Sets the silence after which TCP probes the clients that connect from now on; zero means never.
    pub fn keep_clients_alive(&mut self, after: std::time::Duration) -> std::io::Result<()> {
        let listeners = self.inner.listeners.iter().filter(|it| it.class == ConnectionClass::Client && !it.is_local);
        listeners.filter_map(|it| it.socket.as_ref()).try_for_each(|socket| socket::keep_alive(socket, after))
    }

    /// Decides whether connections that `listener` accepts from now on are encrypted.
    pub fn guard(&mut self, listener: ListenerId, door: Encryption) {
        self.inner.listeners[listener.0 as usize].door = door;
    }

    /// Stops listening. Connections stay; those not yet accepted are reset by the kernel.
    pub fn unlisten(&mut self, listener: ListenerId) {
        self.inner.unlisten(listener.0);
    }

    /// Reports with [`RingEvent::Readable`] whenever `fd` can be read. This is for the few sockets that are not
    /// connections. The ring does not read from it: the owner does, through its own non-blocking descriptor of the
    /// same socket.
    pub fn watch(&mut self, fd: OwnedFd) -> WatchId {
        self.port().watch_as(fd, false)
    }

    /// Ends a [`Ring::wait`], or wakes who sleeps on [`Ring::wake_fd`], each time that somebody rings this
    /// [alarm](crate::system::alarm). The owner does not read it.
    pub fn watch_alarm(&mut self, eventfd: OwnedFd) {
        self.port().watch_as(eventfd, true);
    }

    /// From now on, the reset of a client's connection is a [`RingEvent::Reset`], and the owner must close it.
    pub fn outlive_resets(&mut self) {
        self.inner.outlives_resets = true;
    }

    /// While this is on, a client is read one buffer at a time, so nothing more arrives after it is paused. Otherwise
    /// the kernel may have filled all buffers of the ring from one client by then.
    #[inline]
    pub fn read_sparingly(&mut self, on: bool) {
        if std::mem::replace(&mut self.inner.is_sparing, on) || !on {
            return;
        }
        for conn in self.inner.places.ids().collect::<Vec<_>>() {
            if self.inner.places.get(conn).is_some_and(|place| place.class == ConnectionClass::Client && place.reading)
            {
                self.port().pause_reads(conn);
                self.port().resume_reads(conn);
            }
        }
    }

    /// Submits queued operations, takes the completions, and passes each event to `on`. Never blocks. Returns the
    /// number of completions handled. After some 256 KiB of received data the others wait for the next turn.
    ///
    /// Operations queued by `on` leave with the next turn; [`Ring::has_work`] then returns true.
    ///
    /// An error means that the ring itself is broken (the thread changed, the descriptor is gone) and cannot be
    /// used any more. If `on` panics, the ring stays valid, and the event counts as delivered.
    pub fn turn(&mut self, on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>)) -> io::Result<usize> {
        self.submit()?;
        Ok(self.reap(on))
    }

    /// Submits queued operations before the next turn. Errors are those of [`Ring::turn`].
    #[inline]
    pub fn submit(&mut self) -> io::Result<()> {
        if !self.inner.kernel.wants_enter() {
            return Ok(());
        }
        self.inner.counters.enters += 1;
        let (kernel, operands) = self.inner.driver();
        kernel.enter(operands)
    }

    /// Submits queued operations and blocks until there is work for a turn, or `timeout` is over (`None`: for
    /// ever). For owners with their own thread.
    pub fn wait(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        if !self.inner.has_rest() && self.inner.kernel.reapable() == 0 {
            self.inner.counters.enters += 1;
            let (kernel, operands) = self.inner.driver();
            kernel.enter_and_wait(timeout, operands)?;
        }
        Ok(())
    }

    /// Whether a turn has something to submit or to take. Only reads memory, so with [`Io::Poll`] it does not know
    /// of events since the last turn or wait.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.inner.kernel.has_news() || self.inner.has_rest()
    }

    /// While wake-ups are on, this becomes readable when a turn is due. With io_uring it is an eventfd in blocking
    /// mode, which the sleeper reads. With [`Io::Poll`] nobody reads it: a turn takes its events.
    pub fn wake_fd(&self) -> BorrowedFd<'_> {
        self.inner.kernel.wake_fd()
    }

    /// When a turn is due although [`Ring::wake_fd`] does not say so.
    pub fn deadline(&self) -> Option<Instant> {
        self.inner.kernel.deadline()
    }

    /// Turns writing of the eventfd on (before sleeping) or off (when awake; the initial state). After turning it
    /// on, check [`Ring::has_work`] once more, then sleep: later events write the eventfd.
    pub fn set_wakeups(&mut self, on: bool) {
        self.inner.kernel.set_wakeups(on);
    }

    /// Connections that have a place, including those being opened or closed and those over the limit.
    pub fn connections(&self) -> usize {
        self.inner.places.live()
    }

    /// The counters.
    pub fn counters(&self) -> RingCounters {
        self.inner.counters
    }

    fn reap(&mut self, on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>)) -> usize {
        let Ring { inner, buffers } = self;
        let ready = inner.kernel.reapable();
        if inner.greetings > 0 || !inner.greeting.is_empty() {
            inner.greet(on);
        }
        let (mut handled, enough) = (0, inner.counters.received + MAX_RECEIVED);
        while handled < ready && inner.counters.received < enough {
            let (kernel, operands) = inner.driver();
            let Some(completion) = kernel.reap(buffers, operands) else { break };
            handled += 1;
            inner.counters.completions += 1;
            match completion {
                Completion::Recv { conn, result, bytes, more } => inner.on_recv(conn, result, bytes, more, on),
                Completion::Send { conn, result } => inner.on_send(conn, result, on),
                Completion::Connect { conn, result } => inner.on_connect(conn, result, on),
                Completion::HangUp { conn, result } => inner.on_hang_up(conn, result, on),
                Completion::Accept { index, socket, more } => inner.on_accept(index, socket, more, on),
                Completion::Rest { index } => inner.on_rested(index),
                Completion::Watch { index, result, more } => inner.on_poll(index, result, more, on),
                Completion::Read { tag, read, result } => {
                    on(&mut RingPort { inner }, RingEvent::FileRead { tag, bytes: result.map(|()| read.bytes()) });
                }
                Completion::Nothing => {}
            }
        }
        if inner.counters.received >= enough {
            inner.counters.full_turns += 1;
            let (kernel, operands) = inner.driver();
            kernel.hurry(operands);
        }
        if !inner.waiting.is_empty() {
            inner.give_turns();
        }
        while let Some(conn) = inner.closed.pop_front() {
            let place = inner.places.get_mut(conn).expect("a closed connection keeps its place until it is reported");
            let fault = place.tls.as_mut().and_then(|tls| tls.fault.take());
            let error = match (fault, place.class) {
                (Some(fault), ConnectionClass::Client) => Some(fault.of_client().into_io()),
                (Some(fault), ConnectionClass::Peer) => Some(fault.into_io()),
                (None, _) => (place.errno != 0).then(|| io::Error::from_raw_os_error(place.errno)),
            };
            let event = match place.detached.take() {
                Some(fd) => RingEvent::Detached { conn, socket: DetachedSocket { fd, tls: place.tls.take() } },
                None => RingEvent::Closed { conn, error },
            };
            inner.places.release(conn);
            on(&mut RingPort { inner }, event);
        }
        handled
    }

    /// Ends all operations and waits until the kernel uses no memory of the ring. False if it does not finish.
    fn drain(&mut self) -> bool {
        for index in 0..self.inner.listeners.len() as u32 {
            self.inner.unlisten(index);
        }
        for index in 0..self.inner.watches.len() as u32 {
            self.inner.unwatch(index);
        }
        for conn in self.inner.places.ids().collect::<Vec<_>>() {
            self.inner.retire(conn, 0);
        }
        let mut patience = DRAIN_PATIENCE;
        loop {
            self.reap(&mut |_, _| {});
            let RingState { places, listeners, watches, kernel, .. } = &self.inner;
            let listening = listeners.iter().any(|l| l.accepting || l.resting);
            if places.live() == 0 && !listening && !watches.iter().any(|w| w.polling) && !kernel.is_reading() {
                return true;
            }
            let (kernel, operands) = self.inner.driver();
            if patience == 0 || kernel.enter_and_wait(Some(DRAIN_WAIT), operands).is_err() {
                return false;
            }
            if self.inner.kernel.reapable() == 0 {
                patience -= 1;
            }
        }
    }
}

impl Drop for Ring {
    fn drop(&mut self) {
        if self.drain() {
            // SAFETY: taken once, here; every operation has completed, and the ring ends.
            unsafe { self.inner.kernel.release(ManuallyDrop::take(&mut self.buffers)) };
        } else {
            // The kernel may still use the memory. Receive buffers have no destructor; those of sends are leaked here.
            self.inner.places.leak();
        }
    }
}

impl fmt::Debug for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring")
            .field("connections", &self.connections())
            .field("counters", &self.inner.counters)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for RingPort<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RingPort").field("connections", &self.inner.places.live()).finish_non_exhaustive()
    }
}

impl RingPort<'_> {
    #[inline]
    pub(crate) fn reborrow(&mut self) -> RingPort<'_> {
        RingPort { inner: self.inner }
    }

    /// See [`Ring::watch`] and [`Ring::watch_alarm`].
    pub(crate) fn watch_as(&mut self, fd: OwnedFd, is_alarm: bool) -> WatchId {
        let index = self.inner.watches.len() as u32;
        self.inner.watches.push(WatchedDescriptor { fd: Some(fd), polling: false, is_alarm });
        self.inner.arm_poll(index);
        WatchId(index)
    }

    /// As [`Ring::listen`] and [`Ring::guard`], for connections that count against [`MAX_PEERS`].
    pub(crate) fn listen_for_peers(
        &mut self,
        addr: SocketAddr,
        backlog: i32,
        door: Option<Encryption>,
    ) -> Result<(ListenerId, SocketAddr), RingError> {
        let (socket, actual) = socket::listener(addr, backlog)?;
        let listener = self.inner.add_listener(socket, ConnectionClass::Peer, false);
        if let Some(door) = door {
            self.inner.listeners[listener.0 as usize].door = door;
        }
        Ok((listener, actual))
    }

    /// Lets TCP send a lost packet again after so little time, and acknowledge within it, if the kernel can.
    pub(crate) fn resend_after(&mut self, conn: ConnId, time: Duration) {
        if let Some(fd) = self.inner.places.get(conn).and_then(|place| place.fd.as_ref()) {
            // An older kernel keeps its own times.
            let _ = set_tcp_min_rto(&SockRef::from(fd), time);
        }
    }

    /// Starts connecting to `addr`. [`RingEvent::Connected`] or [`RingEvent::Closed`] follows.
    pub fn connect(&mut self, addr: SocketAddr) -> Result<ConnId, RingError> {
        self.connect_as(ConnectionClass::Client, addr, None)
    }

    /// As [`RingPort::connect`], for an encrypted connection.
    pub fn connect_tls(&mut self, addr: SocketAddr, keys: &TlsKeys) -> Result<ConnId, RingError> {
        self.connect_as(ConnectionClass::Client, addr, Some(keys))
    }

    /// As [`RingPort::connect`], for a connection that counts against [`MAX_PEERS`]. With `keys` it is encrypted, and
    /// the peer must have fitting ones.
    pub fn connect_peer(&mut self, addr: SocketAddr, keys: Option<&TlsKeys>) -> Result<ConnId, RingError> {
        self.connect_as(ConnectionClass::Peer, addr, keys)
    }

    fn connect_as(
        &mut self,
        class: ConnectionClass,
        addr: SocketAddr,
        keys: Option<&TlsKeys>,
    ) -> Result<ConnId, RingError> {
        self.inner.room_for(class)?;
        let tls = keys.map(|keys| Tls::dial(keys, addr)).transpose();
        let tls = tls.map_err(|fault| RingError::Socket { addr, source: fault.into_io() })?;
        let socket = socket::connector(addr)?;
        let conn = self.inner.places.take(socket.into(), ConnectionPhase::Connecting, class);
        let place = self.inner.places.get_mut(conn).expect("just taken");
        place.tls = tls;
        place.target = Some(Box::new(SockAddr::from(addr)));
        self.inner.start(KernelOperation::Connect(conn));
        Ok(conn)
    }

    /// Takes over the socket of an established connection, from a ring with the same driver, or in blocking mode.
    /// Receiving starts at once. It counts against [`MAX_PEERS`].
    pub fn adopt(&mut self, socket: impl Into<DetachedSocket>) -> Result<ConnId, RingError> {
        self.inner.room_for(ConnectionClass::Peer)?;
        Ok(self.adopt_as(ConnectionClass::Peer, socket.into()))
    }

    /// The same for a client that another ring has admitted. The owner limits the clients of all its rings.
    pub fn adopt_client(&mut self, socket: DetachedSocket) -> ConnId {
        self.adopt_as(ConnectionClass::Client, socket)
    }

    fn adopt_as(&mut self, class: ConnectionClass, DetachedSocket { fd, tls }: DetachedSocket) -> ConnId {
        let conn = self.inner.places.take(fd, ConnectionPhase::Open, class);
        self.inner.places.get_mut(conn).expect("just taken").tls = tls;
        self.inner.settle(conn);
        conn
    }

    /// Requests the connection's socket. [`RingEvent::Detached`] delivers it once no operation is in progress: a
    /// receive is cancelled, a send is completed. Data that the kernel has already received comes first, as
    /// [`RingEvent::Data`].
    ///
    /// [`RingEvent::Closed`] comes instead if the connection breaks or is closed before that.
    pub fn detach(&mut self, conn: ConnId) {
        match self.inner.places.get_mut(conn) {
            Some(place) if place.phase == ConnectionPhase::Open && !place.finishing => place.detaching = true,
            _ => return,
        }
        self.pause_reads(conn);
        if self.inner.places.get(conn).is_some_and(|place| place.hang_up == HangUpWatch::Armed) {
            self.inner.cancel(KernelOperation::HangUp(conn));
        }
        self.inner.settle(conn);
    }

    /// Sends all of `buf`; [`RingEvent::Sent`] returns it empty.
    ///
    /// Returns `buf` unchanged if nothing can be sent: the connection is gone, closing, being detached or not yet
    /// connected, a send is still in progress, or `buf` is empty.
    pub fn send(&mut self, conn: ConnId, buf: Vec<u8>) -> Result<(), Vec<u8>> {
        match self.inner.places.get_mut(conn) {
            Some(place) if place.may_send() && !buf.is_empty() => {
                match &mut place.tls {
                    Some(tls) if !tls.is_undecided() => {
                        if !tls.admits(buf.len()) {
                            tracing::warn!("a connection ends: its keys of TLS 1.2 are worn out; TLS 1.3 changes them");
                            self.finish(conn);
                            return Err(buf);
                        }
                        tls.put(buf);
                        self.inner.pump(conn);
                        return Ok(());
                    }
                    // Whoever speaks before the peer's first byte speaks plain.
                    undecided => *undecided = None,
                }
                place.buf = buf;
                place.sent = 0;
                self.inner.push_send(conn);
                Ok(())
            }
            _ => Err(buf),
        }
    }

    /// Lets the kernel hold about so many bytes that the peer has no room for, instead of its default: a fifth of a
    /// megabyte on a Unix socket, and several megabytes with TCP. Control groups count that memory.
    pub fn limit_unsent(&mut self, conn: ConnId, bytes: usize) {
        if let Some(fd) = self.inner.places.get(conn).and_then(|place| place.fd.as_ref()) {
            // It fails for a connection that has ended, which holds nothing.
            let _ = socket::limit_unsent(&SockRef::from(fd), bytes);
        }
    }

    /// Whether a send is in progress.
    #[inline]
    pub fn is_sending(&self, conn: ConnId) -> bool {
        self.inner.places.get(conn).is_some_and(RingConnection::has_buffer)
    }

    fn tls(&self, conn: ConnId) -> Option<&Tls> {
        self.inner.places.get(conn)?.tls.as_deref()
    }

    /// Whether the connection is encrypted. Not known before the first [`RingEvent::Data`].
    pub fn is_encrypted(&self, conn: ConnId) -> bool {
        self.tls(conn).is_some_and(Tls::is_up)
    }

    /// Whether a TLS handshake has begun and not ended.
    pub fn is_greeting(&self, conn: ConnId) -> bool {
        self.tls(conn).is_some_and(|tls| !tls.is_up() && !tls.is_undecided())
    }

    /// What the peer of an encrypted connection has shown: its certificate, or on a link its public key.
    pub(crate) fn shown(&self, conn: ConnId) -> Option<&[u8]> {
        self.tls(conn)?.shown()
    }

    /// All certificates that a client has shown, end to end.
    pub fn certificates(&self, conn: ConnId) -> Vec<u8> {
        self.tls(conn).map_or(Vec::new(), |tls| tls.chain().iter().map(AsRef::as_ref).collect::<Vec<&[u8]>>().concat())
    }

    /// Whether `keys` would have accepted the certificate of this client `at` that Unix time. Checks signatures, which
    /// takes a tenth of a millisecond.
    pub fn is_certified_by(&self, conn: ConnId, keys: &TlsKeys, at: Duration) -> bool {
        self.tls(conn).is_some_and(|tls| keys.accepts_client(tls.chain(), at))
    }

    /// Bytes of the current send that the kernel has taken.
    pub fn sent(&self, conn: ConnId) -> usize {
        let place = self.inner.places.get(conn).filter(|place| place.has_buffer());
        place.map_or(0, |place| place.tls.as_ref().map_or(place.sent, |tls| tls.sent(place.sent)))
    }

    /// Bytes of all sends that have reached the peer, if the system tells. It takes a system call.
    ///
    /// While a peer reads slowly, this grows and [`RingPort::sent`] stands still: the kernel takes more only when a
    /// third of its buffer is free, which may be more than a megabyte.
    pub fn delivered(&self, conn: ConnId) -> Option<u64> {
        tcp_acknowledged(&SockRef::from(self.inner.places.get(conn)?.fd.as_ref()?))
    }

    /// Bytes that the kernel has taken and that have not reached the peer, if the system tells. It takes a system call.
    pub fn undelivered(&self, conn: ConnId) -> usize {
        self.inner
            .places
            .get(conn)
            .and_then(|place| place.fd.as_ref())
            .map_or(0, |fd| unacknowledged(&SockRef::from(fd)))
    }

    /// Whether the peer has closed at least its sending side, even if its last bytes are unread. A system call.
    pub fn has_hung_up(&self, conn: ConnId) -> bool {
        self.inner.places.get(conn).and_then(|place| place.fd.as_ref()).is_some_and(has_hung_up)
    }

    /// Reads a part of a file. [`RingEvent::FileRead`] returns it with the `tag`. The caller limits how many reads are
    /// under way: the kernel stops this thread when the queue of the device is full.
    pub fn read_file(&mut self, read: FileRead, tag: u64) {
        self.inner.kernel.read(read, tag);
    }

    /// Stops receiving. Data that the kernel has already received still arrives as [`RingEvent::Data`].
    pub fn pause_reads(&mut self, conn: ConnId) {
        let Some(place) = self.inner.places.get_mut(conn) else { return };
        place.reading = false;
        if place.recv == Recv::Armed && place.phase == ConnectionPhase::Open {
            place.recv = Recv::Cancelling;
            self.inner.cancel(KernelOperation::Recv(conn));
        }
    }

    /// Starts receiving again.
    pub fn resume_reads(&mut self, conn: ConnId) {
        let Some(place) = self.inner.places.get_mut(conn) else { return };
        place.reading = true;
        self.inner.settle(conn);
    }

    /// Closes after the current send is complete, or at once if there is none. Reading stops now. If the peer
    /// never reads, the connection stays until [`RingPort::close`].
    pub fn finish(&mut self, conn: ConnId) {
        if let Some(tls) = self.inner.places.get_mut(conn).and_then(|place| place.tls.as_mut()) {
            tls.end();
            self.inner.pump(conn);
        }
        match self.inner.places.get_mut(conn) {
            Some(place) if place.sending && place.phase == ConnectionPhase::Open => {
                place.finishing = true;
                self.pause_reads(conn);
            }
            Some(_) => self.inner.retire(conn, 0),
            None => {}
        }
    }

    /// Closes now, and abandons a send in progress. Only [`RingEvent::Closed`] follows.
    pub fn close(&mut self, conn: ConnId) {
        // Also one that is detached, and not reported yet.
        self.inner.places.get_mut(conn).into_iter().for_each(|place| place.detached = None);
        self.inner.retire(conn, 0);
    }
}

impl RingState {
    fn on_recv(
        &mut self,
        conn: ConnId,
        result: i32,
        mut lease: Option<ReceivedBytes<'_>>,
        more: bool,
        on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>),
    ) {
        let result = if result < 0 && self.outlives(conn, -result, on) { 0 } else { result };
        let Some(place) = self.places.get_mut(conn) else {
            unreachable!("a place outlives its receive");
        };
        let ended = !more;
        if ended {
            place.recv = Recv::Idle;
        }
        let (open, is_rationed) = (place.phase == ConnectionPhase::Open, place.reads_once);
        match (result, &mut lease) {
            (1.., Some(lease)) => {
                self.counters.received += result as u64;
                if open && !place.finishing {
                    if place.tls.is_some() {
                        self.on_wire(conn, lease.bytes(), on);
                    } else {
                        on(&mut RingPort { inner: self }, RingEvent::Data { conn, bytes: lease.bytes() });
                    }
                }
            }
            (0.., _) => {
                // A peer with TLS has usually said so before.
                let is_new = !std::mem::replace(&mut place.eof, true);
                if open && !place.finishing && is_new {
                    if place.tls.as_ref().is_some_and(|tls| !tls.is_up() && !tls.is_undecided()) {
                        self.fail(conn, TlsFault::CutOff);
                    } else {
                        place.tls.iter_mut().for_each(|tls| tls.on_cut());
                        on(&mut RingPort { inner: self }, RingEvent::Eof { conn });
                    }
                }
            }
            _ => match -result {
                // Paused, closing, or out of buffers. Buffers are free again when the next receive is submitted.
                libc::ECANCELED | libc::EAGAIN | libc::EINTR => {}
                libc::ENOBUFS => self.counters.no_buffers += 1,
                errno => self.retire(conn, errno),
            },
        }
        drop(lease);
        if ended {
            if result == -libc::ENOBUFS || is_rationed && result > 0 {
                self.on_rationed(conn, result < 0 || result as u32 == self.buffer_len);
            }
            self.settle(conn);
        }
    }

    fn on_send(&mut self, conn: ConnId, result: i32, on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>)) {
        let is_dropped = result < 0 && self.outlives(conn, -result, on);
        let Some(place) = self.places.get_mut(conn) else {
            unreachable!("a place outlives its send");
        };
        place.sending = false;
        match result {
            _ if is_dropped => place.sent = place.buf.len(),
            0 => self.retire(conn, libc::EPIPE),
            1.. => {
                place.sent += result as usize;
                self.counters.sent += result as u64;
            }
            _ if matches!(-result, libc::EAGAIN | libc::EINTR) => {}
            _ => self.retire(conn, -result),
        }
        let place = self.places.get_mut(conn).expect("retired places keep their id until reported");
        if place.phase != ConnectionPhase::Open {
            place.buf = Vec::new();
            place.finishing = false;
            return self.settle(conn);
        }
        if place.sent < place.buf.len() {
            return self.push_send(conn);
        }
        if place.tls.is_some() {
            return self.on_wire_sent(conn, on);
        }
        let mut buf = std::mem::take(&mut place.buf);
        buf.clear();
        if place.finishing {
            place.finishing = false;
            self.retire(conn, 0);
        } else {
            on(&mut RingPort { inner: self }, RingEvent::Sent { conn, buf });
            self.settle(conn);
        }
    }

    fn on_connect(&mut self, conn: ConnId, result: i32, on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>)) {
        let Some(place) = self.places.get_mut(conn) else {
            unreachable!("a place outlives its connect");
        };
        place.target = None;
        if place.phase == ConnectionPhase::Connecting {
            place.phase = ConnectionPhase::Open;
            if result < 0 {
                self.retire(conn, -result);
            } else if place.tls.is_some() {
                // The owner hears of it after the handshake.
                self.pump(conn);
            } else {
                on(&mut RingPort { inner: self }, RingEvent::Connected { conn });
            }
        }
        self.settle(conn);
    }

    /// Whether the next turn has something to do that the kernel does not know of.
    #[inline]
    fn has_rest(&self) -> bool {
        !self.closed.is_empty() || !self.greeting.is_empty() || !self.waiting.is_empty()
    }

    fn limit_of(&self, class: ConnectionClass) -> u32 {
        match class {
            ConnectionClass::Client => self.max_connections,
            ConnectionClass::Peer => MAX_PEERS,
        }
    }

    fn room_for(&self, class: ConnectionClass) -> Result<(), RingError> {
        let limit = self.limit_of(class);
        if self.places.live_of(class) < limit as usize { Ok(()) } else { Err(RingError::TooManyConnections { limit }) }
    }

    /// Does what the connection's state requires: starts receiving, or reports it as detached or closed.
    fn settle(&mut self, conn: ConnId) {
        let Some(place) = self.places.get_mut(conn) else { return };
        if cfg!(debug_assertions) {
            place.invariants();
        }
        if place.wants_recv() {
            place.recv = Recv::Armed;
            if place.hang_up == HangUpWatch::Idle {
                self.watch_hang_up(conn);
            }
            self.start(KernelOperation::Recv(conn));
        } else if place.hang_up == HangUpWatch::Reset && !place.reading && place.recv == Recv::Idle {
            // No receive will find the error.
            place.hang_up = HangUpWatch::Over;
            self.retire(conn, libc::ECONNRESET);
            self.settle(conn);
        } else if place.detaching
            && place.phase == ConnectionPhase::Open
            && !place.busy()
            && !place.tls.as_ref().is_some_and(|tls| tls.has_output())
        {
            let (kernel, operands) = self.driver();
            kernel.forget(conn, operands);
            let place = self.places.get_mut(conn).expect("just found");
            place.phase = ConnectionPhase::Closing;
            place.detached = place.fd.take();
            self.closed.push_back(conn);
        } else if place.phase == ConnectionPhase::Closing && !place.busy() && place.fd.take().is_some() {
            self.closed.push_back(conn);
        }
    }

    /// Begins to close a connection. Only `Closed` follows, once the kernel uses nothing of it.
    fn retire(&mut self, conn: ConnId, errno: i32) {
        let Some(place) = self.places.get_mut(conn) else { return };
        if place.phase == ConnectionPhase::Closing {
            return;
        }
        place.phase = ConnectionPhase::Closing;
        place.errno = errno;
        place.finishing = false;
        let (receiving, sending, connecting) = (place.recv != Recv::Idle, place.sending, place.target.is_some());
        let is_watched = place.hang_up == HangUpWatch::Armed;
        if receiving || sending || connecting {
            // Ends operations that a cancellation could miss because they are being retried. This fails harmlessly
            // if the peer is already gone.
            let _ =
                SockRef::from(place.fd.as_ref().expect("a live connection has a descriptor")).shutdown(Shutdown::Both);
        }
        if receiving {
            self.cancel(KernelOperation::Recv(conn));
        }
        if sending {
            self.cancel(KernelOperation::Send(conn));
        }
        if is_watched {
            self.cancel(KernelOperation::HangUp(conn));
        }
        if connecting {
            self.cancel(KernelOperation::Connect(conn));
        }
        self.settle(conn);
    }

    #[inline]
    fn driver(&mut self) -> (&mut Kernel, Operands<'_>) {
        let RingState { kernel, places, listeners, watches, is_sparing, .. } = self;
        (kernel, Operands { places, listeners, watches, is_sparing: *is_sparing })
    }

    #[inline(always)]
    fn start(&mut self, operation: KernelOperation) {
        let (kernel, operands) = self.driver();
        // SAFETY: the bytes of a send are the heap memory of `place.buf`, which is neither changed, moved out nor
        // dropped while `sending` is set: `send` refuses, `on_send` clears the flag first, and `Places::release`
        // asserts it. The target of a connect is boxed in the place, and only its completion takes the box out.
        unsafe { kernel.start(operation, operands) };
    }

    fn cancel(&mut self, operation: KernelOperation) {
        let (kernel, operands) = self.driver();
        kernel.cancel(operation, operands);
    }

    #[inline]
    fn push_send(&mut self, conn: ConnId) {
        self.places.get_mut(conn).expect("only a live connection sends").sending = true;
        self.start(KernelOperation::Send(conn));
    }
}
