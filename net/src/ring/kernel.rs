//! What the ring asks of the kernel, and what it gets back, as plain values.
//!
//! ```text
//!   ring ── start(KernelOperation), cancel ──▶ Kernel ── reap ──▶ Completion ──▶ ring
//!                                              ├ Uring   the kernel does the operations
//!                                              └ Poller  this thread does them, when they will not block
//! ```
//!
//! # Contract
//!
//! - Each started operation has exactly one last completion, also if it is cancelled. A receive, an accept and the
//!   watch of an alarm may have others before, which say that there is `more`.
//! - Completions come only from `reap`, never from inside `start` or `cancel`.
//! - A result is a count, or the negated number of an error, as in the kernel's own calls. After `EAGAIN` or `EINTR`
//!   the ring starts the operation again.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use gridkv_engine::disk::FileRead;
use socket2::SockAddr;

use super::conn::{ConnId, ConnectionClass, Places};
use super::error::RingError;
use super::listen::{Listener, WatchedDescriptor};
use super::poll::Poller;
#[cfg(target_os = "linux")]
use super::uring::{Buffers, Lease, Uring};
use super::{Io, RingConfig};

/// Most bytes passed to the kernel in one send; the rest follows. [`super::RingPort::sent`] only changes when the peer
/// has taken that many bytes.
const MAX_SEND: usize = 256 << 10;
/// Pause of a listener after an error that would otherwise repeat at once.
pub(super) const ACCEPT_REST: Duration = Duration::from_millis(100);

/// An operation on a connection, or on a listener or watched descriptor by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KernelOperation {
    /// Receives until it is cancelled, or the connection ends.
    Recv(ConnId),
    /// Sends a part of what is left of the connection's buffer.
    Send(ConnId),
    /// Connects to the connection's target.
    Connect(ConnId),
    /// Waits until the connection is reset, or perhaps closed. The result has the events of `poll`.
    HangUp(ConnId),
    /// Accepts until it is cancelled, or fails; on a Unix socket it may end after each client.
    Accept(u32),
    /// Waits for [`ACCEPT_REST`].
    Rest(u32),
    /// Waits until the descriptor is readable; for an alarm, again and again.
    Watch(u32),
}

/// The tables that operations refer to.
#[derive(Clone, Copy)]
pub(super) struct Operands<'a> {
    pub(super) places: &'a Places,
    pub(super) listeners: &'a [Listener],
    pub(super) watches: &'a [WatchedDescriptor],
    /// Whether clients are read one buffer at a time.
    pub(super) is_sparing: bool,
}

impl<'a> Operands<'a> {
    /// Whether a receive ends after one buffer. Only io_uring asks: `poll` never reads ahead.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    #[inline]
    pub(super) fn reads_once(self, conn: ConnId) -> bool {
        let place = self.places.get(conn);
        place.is_some_and(|place| place.reads_once || self.is_sparing && place.class == ConnectionClass::Client)
    }

    /// Whether an operation belongs to a link or to a watched descriptor, and so goes before those of clients.
    pub(super) fn is_urgent(self, operation: KernelOperation) -> bool {
        match operation {
            KernelOperation::Watch(_) => true,
            KernelOperation::Accept(index) | KernelOperation::Rest(index) => {
                self.listeners[index as usize].class == ConnectionClass::Peer
            }
            KernelOperation::Recv(conn)
            | KernelOperation::Send(conn)
            | KernelOperation::Connect(conn)
            | KernelOperation::HangUp(conn) => {
                self.places.get(conn).is_some_and(|it| it.class == ConnectionClass::Peer)
            }
        }
    }

    /// The descriptor of an operation that is under way or begins.
    #[inline]
    pub(super) fn fd(self, operation: KernelOperation) -> BorrowedFd<'a> {
        let fd = match operation {
            KernelOperation::Recv(conn)
            | KernelOperation::Send(conn)
            | KernelOperation::Connect(conn)
            | KernelOperation::HangUp(conn) => {
                self.places.get(conn).and_then(|place| place.fd.as_ref()).map(AsFd::as_fd)
            }
            KernelOperation::Accept(index) | KernelOperation::Rest(index) => {
                self.listeners[index as usize].socket.as_ref().map(AsFd::as_fd)
            }
            KernelOperation::Watch(index) => self.watches[index as usize].fd.as_ref().map(AsFd::as_fd),
        };
        fd.expect("a descriptor outlives its operations")
    }

    /// The bytes for a send.
    #[inline]
    pub(super) fn part_to_send(self, conn: ConnId) -> &'a [u8] {
        let place = self.places.get(conn).expect("a place outlives its send");
        let rest = &place.buf[place.sent..];
        &rest[..rest.len().min(MAX_SEND)]
    }

    /// The address for a connect.
    pub(super) fn target(self, conn: ConnId) -> &'a SockAddr {
        self.places.get(conn).and_then(|place| place.target.as_deref()).expect("a target outlives its connect")
    }
}

/// What an operation has done.
pub(super) enum Completion<'a> {
    Recv {
        conn: ConnId,
        result: i32,
        bytes: Option<ReceivedBytes<'a>>,
        more: bool,
    },
    Send {
        conn: ConnId,
        result: i32,
    },
    Connect {
        conn: ConnId,
        result: i32,
    },
    HangUp {
        conn: ConnId,
        result: i32,
    },
    /// The new socket, or the number of the error.
    Accept {
        index: u32,
        socket: Result<OwnedFd, i32>,
        more: bool,
    },
    Rest {
        index: u32,
    },
    Watch {
        index: u32,
        result: i32,
        more: bool,
    },
    Read {
        tag: u64,
        read: Box<FileRead>,
        result: io::Result<()>,
    },
    /// Nothing that the ring must know.
    Nothing,
}

/// The memory for received bytes. It is apart from the [`Kernel`], because an event borrows it while its handler starts
/// operations.
pub(super) enum ReceiveBuffers {
    #[cfg(target_os = "linux")]
    Lent(Buffers),
    Own(Box<[u8]>),
}

/// Received bytes, in a buffer that is free again when this is dropped.
pub(super) enum ReceivedBytes<'a> {
    #[cfg(target_os = "linux")]
    Lent(Lease<'a>),
    Own(&'a mut [u8]),
}

impl ReceivedBytes<'_> {
    /// The bytes, which may be decrypted where they are.
    #[inline]
    pub(super) fn bytes(&mut self) -> &mut [u8] {
        match self {
            #[cfg(target_os = "linux")]
            ReceivedBytes::Lent(lease) => lease.bytes(),
            ReceivedBytes::Own(bytes) => bytes,
        }
    }
}

/// One of the two drivers. There is one for each core, so its size does not matter.
#[allow(clippy::large_enum_variant)]
pub(super) enum Kernel {
    #[cfg(target_os = "linux")]
    Uring(Uring),
    Poll(Poller),
}

/// A `match` on the driver, without the first arm on systems that have no io_uring.
macro_rules! by_driver {
    ($kernel:expr, $uring:pat => $on_uring:expr, $poller:pat => $on_poll:expr $(,)?) => {
        match $kernel {
            #[cfg(target_os = "linux")]
            Kernel::Uring($uring) => $on_uring,
            Kernel::Poll($poller) => $on_poll,
        }
    };
}

impl Kernel {
    /// A driver for the calling thread, and its buffers, which [`Kernel::release`] frees.
    pub(super) fn new(config: &RingConfig, io: Io) -> Result<(Kernel, ReceiveBuffers), RingError> {
        match io {
            Io::Auto => Kernel::new(config, Io::IoUring).or_else(|_| Kernel::new(config, Io::Poll)),
            #[cfg(target_os = "linux")]
            Io::IoUring => Uring::new(config).map(|(uring, lent)| (Kernel::Uring(uring), ReceiveBuffers::Lent(lent))),
            #[cfg(not(target_os = "linux"))]
            Io::IoUring => {
                Err(RingError::Forbidden { why: "only Linux has it".into(), source: io::ErrorKind::Unsupported.into() })
            }
            Io::Poll => {
                let buffer = vec![0; config.buffer_len as usize].into_boxed_slice();
                Ok((Kernel::Poll(Poller::new(config)?), ReceiveBuffers::Own(buffer)))
            }
        }
    }

    pub(super) fn io(&self) -> Io {
        by_driver!(self, _ => Io::IoUring, _ => Io::Poll)
    }

    /// Begins an operation.
    ///
    /// # Safety
    ///
    /// The buffer of a send and the target of a connect must stay unchanged and in place until the last completion.
    #[inline(always)]
    pub(super) unsafe fn start(&mut self, operation: KernelOperation, operands: Operands<'_>) {
        match self {
            #[cfg(target_os = "linux")]
            // SAFETY: passed on to the caller.
            Kernel::Uring(uring) => unsafe { uring.start(operation, operands) },
            Kernel::Poll(poller) => poller.start(operation, operands),
        }
    }

    /// Asks to end an operation. Its last completion still comes.
    pub(super) fn cancel(&mut self, operation: KernelOperation, operands: Operands<'_>) {
        by_driver!(self, uring => uring.cancel(operation), poller => poller.cancel(operation, operands));
    }

    /// Lets go of a connection without operations, whose socket stays open.
    pub(super) fn forget(&mut self, conn: ConnId, operands: Operands<'_>) {
        by_driver!(self, _ => (), poller => poller.forget(KernelOperation::Recv(conn), operands));
    }

    /// Begins to read a part of a file.
    pub(super) fn read(&mut self, read: FileRead, tag: u64) {
        by_driver!(self, uring => uring.read(read, tag), poller => poller.read(read, tag));
    }

    /// Whether the kernel writes into the memory of a read that the driver holds.
    pub(super) fn is_reading(&self) -> bool {
        by_driver!(self, uring => uring.is_reading(), _ => false)
    }

    /// Whether there is something to submit or to reap, as far as memory tells.
    #[inline]
    pub(super) fn has_news(&self) -> bool {
        by_driver!(self, uring => uring.lanes.len() > 0 || uring.queues.has_news(), poller => poller.has_news())
    }

    /// Whether an enter is due.
    #[inline]
    pub(super) fn wants_enter(&self) -> bool {
        by_driver!(self, uring => uring.queues.wants_enter(), poller => poller.wants_enter())
    }

    /// Submits the operations that were started, and learns what has happened. Never blocks.
    #[inline]
    pub(super) fn enter(&mut self, operands: Operands<'_>) -> io::Result<()> {
        by_driver!(self, uring => uring.queues.enter(), poller => poller.enter(operands))
    }

    /// As [`Kernel::enter`], but waits for an event or the end of `timeout`.
    pub(super) fn enter_and_wait(&mut self, timeout: Option<Duration>, operands: Operands<'_>) -> io::Result<()> {
        by_driver!(
            self,
            uring => uring.queues.enter_and_wait(timeout),
            poller => poller.enter_and_wait(timeout, operands),
        )
    }

    /// Most completions to reap in this turn; 0 if there is none.
    #[inline]
    pub(super) fn reapable(&mut self) -> usize {
        by_driver!(self, uring => uring.lanes.len() + uring.queues.reapable(), poller => poller.reapable())
    }

    /// Lets urgent completions overtake the others, until all that wait have been taken.
    #[cold]
    pub(super) fn hurry(&mut self, operands: Operands<'_>) {
        by_driver!(self, uring => uring.sort(operands), poller => poller.sort(operands));
    }

    /// Whether completions of clients have been overtaken, and still wait.
    pub(super) fn are_clients_behind(&self) -> bool {
        by_driver!(self, uring => uring.lanes.has_ordinary(), poller => poller.lanes.has_ordinary())
    }

    /// Takes one completion. Inlined, so that it never goes through memory.
    #[inline(always)]
    pub(super) fn reap<'a>(
        &mut self,
        buffers: &'a mut ReceiveBuffers,
        operands: Operands<'_>,
    ) -> Option<Completion<'a>> {
        match (self, buffers) {
            (Kernel::Poll(poller), ReceiveBuffers::Own(buffer)) => poller.reap(buffer, operands),
            #[cfg(target_os = "linux")]
            (Kernel::Uring(uring), ReceiveBuffers::Lent(buffers)) => uring.reap(buffers, operands),
            #[cfg(target_os = "linux")]
            _ => unreachable!("a driver has the buffers that were made with it"),
        }
    }

    pub(super) fn wake_fd(&self) -> BorrowedFd<'_> {
        by_driver!(self, uring => uring.queues.wake_fd(), poller => poller.wake_fd())
    }

    pub(super) fn set_wakeups(&mut self, on: bool) {
        by_driver!(self, uring => uring.queues.set_wakeups(on), poller => poller.set_wakeups(on));
    }

    /// When an enter is due although [`Kernel::wake_fd`] does not say so.
    pub(super) fn deadline(&self) -> Option<Instant> {
        by_driver!(self, _ => None, poller => poller.deadline())
    }

    /// Frees the receive buffers.
    ///
    /// # Safety
    ///
    /// Every receive must have had its last completion, and none may be started afterwards.
    pub(super) unsafe fn release(&mut self, buffers: ReceiveBuffers) {
        match (self, buffers) {
            #[cfg(target_os = "linux")]
            // SAFETY: passed on to the caller.
            (Kernel::Uring(uring), ReceiveBuffers::Lent(buffers)) => unsafe { uring.release(buffers) },
            (_, own) => drop(own),
        }
    }
}
