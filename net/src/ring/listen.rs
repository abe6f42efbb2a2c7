//! The descriptors of a ring that are not connections: listeners, and descriptors that it only watches.
//!
//! Each has at most one operation at a time. Their indices are never used again, so a late completion matches nothing
//! else. Not here: how a listening socket is made (`socket`).

use std::os::fd::OwnedFd;

use socket2::{SockRef, Socket};

use super::conn::{ConnectionClass, ConnectionPhase};
use super::kernel::KernelOperation;
use super::tls::{Encryption, Tls};
use super::{ListenerId, RingEvent, RingPort, RingState, WatchId};

/// Connections above the limit that can be refused with a message at the same time. Further ones are closed at
/// once.
const OVER_LIMIT_PLACES: u32 = 64;

pub(super) struct Listener {
    /// `None` once closed.
    pub(super) socket: Option<Socket>,
    /// Whether the kernel has a multishot accept.
    pub(super) accepting: bool,
    /// Whether the kernel has the timer that ends a pause.
    pub(super) resting: bool,
    pub(super) closing: bool,
    /// The kind of connections that it accepts.
    pub(super) class: ConnectionClass,
    /// A Unix socket. The kernel does not spread its clients over the rings that share it, so each ring takes one
    /// client at a time, and then lets the others go first.
    pub(super) is_local: bool,
    /// Whether they are encrypted.
    pub(super) door: Encryption,
}

pub(super) struct WatchedDescriptor {
    /// `None` once unwatched.
    pub(super) fd: Option<OwnedFd>,
    /// Whether the kernel has a poll.
    pub(super) polling: bool,
    /// An eventfd that only ends waits: it is not reported, and nobody reads it.
    pub(super) is_alarm: bool,
}

impl RingState {
    pub(super) fn add_listener(&mut self, socket: Socket, class: ConnectionClass, is_local: bool) -> ListenerId {
        let (index, socket, door) = (self.listeners.len() as u32, Some(socket), Encryption::Plain);
        self.listeners.push(Listener {
            socket,
            accepting: false,
            resting: false,
            closing: false,
            class,
            is_local,
            door,
        });
        self.arm_accept(index);
        ListenerId(index)
    }

    pub(super) fn on_accept(
        &mut self,
        index: u32,
        socket: Result<OwnedFd, i32>,
        more: bool,
        on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>),
    ) {
        let errno = socket.as_ref().err().copied().unwrap_or(0);
        if let Ok(fd) = socket {
            self.counters.accepted += 1;
            if !self.listeners[index as usize].closing {
                self.welcome(ListenerId(index), fd, on);
            }
        } else if errno != libc::ECANCELED {
            self.counters.accept_errors += 1;
        }
        if more {
            return;
        }
        let listener = &mut self.listeners[index as usize];
        listener.accepting = false;
        if listener.closing {
            listener.socket = None;
            return;
        }
        match errno {
            // The peer gave up while it waited. The next accept may succeed.
            errno
                if errno == 0 || matches!(errno, libc::ECONNABORTED | libc::EPROTO | libc::EINTR | libc::ECANCELED) =>
            {
                self.arm_accept(index);
            }
            // Out of descriptors or memory. The connection still waits, and a retry at once would spin.
            _ => self.rest(index),
        }
    }

    fn welcome(&mut self, listener: ListenerId, fd: OwnedFd, on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>)) {
        let Listener { class, is_local, .. } = self.listeners[listener.0 as usize];
        let (live, limit) = (self.places.live_of(class), self.limit_of(class));
        if live >= (limit + OVER_LIMIT_PLACES) as usize {
            self.counters.dropped += 1;
            return;
        }
        // A peer that is already gone has no address.
        let peer = SockRef::from(&fd).peer_addr().ok().and_then(|peer| peer.as_socket());
        if peer.is_none() && !is_local {
            self.counters.dropped += 1;
            return;
        }
        let over_limit = live >= limit as usize;
        let conn = self.places.take(fd, ConnectionPhase::Open, class);
        let place = self.places.get_mut(conn).expect("just taken");
        place.reading = !over_limit;
        place.tls = Tls::accept(&self.listeners[listener.0 as usize].door);
        let event = match peer {
            Some(peer) => RingEvent::Accepted { conn, listener, peer, over_limit },
            None => RingEvent::AcceptedLocal { conn, listener, over_limit },
        };
        on(&mut RingPort { inner: self }, event);
        self.settle(conn);
    }

    pub(super) fn on_rested(&mut self, index: u32) {
        let listener = &mut self.listeners[index as usize];
        listener.resting = false;
        if listener.closing {
            listener.socket = None;
        } else {
            self.arm_accept(index);
        }
    }

    pub(super) fn on_poll(
        &mut self,
        index: u32,
        result: i32,
        more: bool,
        on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>),
    ) {
        let watch = &mut self.watches[index as usize];
        if more {
            return;
        }
        watch.polling = false;
        if watch.fd.is_none() {
            return;
        }
        // An error of the poll itself would repeat at once, and without a poll nothing can be reported. An alarm is
        // kept in any case: a core that polls is easy to see, one that nobody can wake is not.
        if result < 0 && result != -libc::ECANCELED && !watch.is_alarm {
            watch.fd = None;
            return;
        }
        if !watch.is_alarm {
            on(&mut RingPort { inner: self }, RingEvent::Readable { watch: WatchId(index) });
        }
        self.arm_poll(index);
    }

    pub(super) fn arm_accept(&mut self, index: u32) {
        self.listeners[index as usize].accepting = true;
        self.start(KernelOperation::Accept(index));
    }

    /// Arms one poll at a time, and again after each report, so that unread data is reported again.
    pub(super) fn arm_poll(&mut self, index: u32) {
        let watch = &mut self.watches[index as usize];
        if watch.fd.is_some() {
            watch.polling = true;
            self.start(KernelOperation::Watch(index));
        }
    }

    pub(super) fn unwatch(&mut self, index: u32) {
        if self.watches[index as usize].polling && self.watches[index as usize].fd.is_some() {
            self.cancel(KernelOperation::Watch(index));
        }
        self.watches[index as usize].fd = None;
    }

    fn rest(&mut self, index: u32) {
        self.listeners[index as usize].resting = true;
        self.start(KernelOperation::Rest(index));
    }

    pub(super) fn unlisten(&mut self, index: u32) {
        let listener = &mut self.listeners[index as usize];
        if listener.closing {
            return;
        }
        listener.closing = true;
        let (accepting, resting) = (listener.accepting, listener.resting);
        if accepting || resting {
            self.cancel(if accepting { KernelOperation::Accept(index) } else { KernelOperation::Rest(index) });
        } else {
            listener.socket = None;
        }
    }
}
