//! What the ring asks of the kernel, and what it gets back, as plain values.
//!
//! ```text
//!   ring ── start(KernelOperation), cancel ──▶ Kernel ── reap ──▶ Completion ──▶ ring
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
use std::time::Duration;

use gridkv_engine::disk::FileRead;
use socket2::SockAddr;

use super::conn::{ConnId, Places};
use super::listen::{Listener, WatchedDescriptor};

pub(super) use super::uring::{Buffers as ReceiveBuffers, Lease as ReceivedBytes, Uring as Kernel};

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
    /// Accepts until it is cancelled, or fails.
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
}

impl<'a> Operands<'a> {
    /// The descriptor of an operation that is under way or begins.
    #[inline]
    pub(super) fn fd(self, operation: KernelOperation) -> BorrowedFd<'a> {
        let fd = match operation {
            KernelOperation::Recv(conn) | KernelOperation::Send(conn) | KernelOperation::Connect(conn) => {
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
