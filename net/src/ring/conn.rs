//! One connection in the ring: a place in a table, and the operations that the kernel has for it.
//!
//! ```text
//!              accept ─┐                        ┌── close, finish, error
//!   Free ──────────────┼──▶ Open ───────────────┴──▶ Closing ──▶ Free, next generation
//!        └─ connect ─▶ Connecting ──▶ Open            │
//!                                                     └ left when recv, send and connect are all complete: only
//!                                                       then is the descriptor closed and the send buffer freed
//!
//!   receive:   Idle ──arm──▶ Armed ──pause──▶ Cancelling
//!               ▲              │                  │
//!               └──────────────┴──────────────────┘   a completion without "more" ends it
//! ```
//!
//! A detached connection ends the same way, but the owner gets its descriptor instead of the ring closing it.
//!
//! Contract: an id names one use of one place. When the place is freed its generation changes, so ids and late
//! completions of earlier uses match nothing. A place is never freed while the kernel has an operation for it.
//!
//! Pure: `super` decides what to ask of the kernel, and is the only part that talks to it.

use std::fmt;
use std::os::fd::OwnedFd;

use socket2::SockAddr;

use super::tls::Tls;

/// Most places, limited by the bits in an id.
pub(super) const MAX_PLACES: u32 = 1 << 24;

/// Names one connection. An id whose connection is gone is harmless everywhere.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ConnId(u64);

impl ConnId {
    pub(super) fn new(index: u32, generation: u32) -> ConnId {
        debug_assert!(index < MAX_PLACES);
        ConnId(u64::from(generation) << 24 | u64::from(index))
    }

    /// A small number that no other open connection of the ring has, as an index for the owner's own table. It is
    /// reused after [`super::RingEvent::Closed`].
    #[inline]
    pub fn index(self) -> usize {
        (self.0 & u64::from(MAX_PLACES - 1)) as usize
    }

    pub(super) fn generation(self) -> u32 {
        (self.0 >> 24) as u32
    }

    /// The id as a number below 2^56, unique while the ring exists (until one place was used 2^32 times).
    #[inline]
    pub fn to_bits(self) -> u64 {
        self.0
    }

    /// The inverse of [`ConnId::to_bits`]. A number that was never an id names nothing.
    #[inline]
    pub fn from_bits(bits: u64) -> ConnId {
        ConnId(bits & ((1 << 56) - 1))
    }
}

impl fmt::Debug for ConnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "conn {}.{}", self.index(), self.generation())
    }
}

/// Where a connection is in its life.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    #[default]
    Free,
    Connecting,
    Open,
    Closing,
}

/// The limit that a connection counts against. Clients and peers cannot take each other's places.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ConnectionClass {
    #[default]
    Client,
    Peer,
}

/// The multishot receive of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Recv {
    /// The kernel has none.
    #[default]
    Idle,
    /// The kernel has one.
    Armed,
    /// The kernel has one and was asked to cancel it.
    Cancelling,
}

/// What the ring knows of the end of a client's connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum HangUpWatch {
    /// It has not asked yet.
    #[default]
    Idle,
    /// The kernel will tell.
    Armed,
    /// The peer has closed, or the watch was cancelled.
    Over,
    /// The connection is reset.
    Reset,
}

/// A place of the table; a free one by default.
#[derive(Default)]
pub(super) struct RingConnection {
    pub(super) generation: u32,
    pub(super) phase: ConnectionPhase,
    pub(super) class: ConnectionClass,
    pub(super) recv: Recv,
    pub(super) hang_up: HangUpWatch,
    /// Whether its next receive ends after one buffer, and whether it waits for its turn to get one.
    pub(super) reads_once: bool,
    pub(super) awaits_turn: bool,
    /// Whether the owner wants data.
    pub(super) reading: bool,
    /// Whether the peer will send no more.
    pub(super) eof: bool,
    /// Whether the owner was told that the peer is gone.
    pub(super) is_reset: bool,
    /// Whether the kernel has a send of `buf[sent..]`.
    pub(super) sending: bool,
    /// Whether to close after the current send.
    pub(super) finishing: bool,
    /// The error that closes the connection, 0 for none.
    pub(super) errno: i32,
    pub(super) fd: Option<OwnedFd>,
    /// Whether the owner wants the descriptor once the kernel uses nothing of this place.
    pub(super) detaching: bool,
    /// The descriptor to be delivered to the owner.
    pub(super) detached: Option<OwnedFd>,
    /// Set while the connection is encrypted, or may become so.
    pub(super) tls: Option<Box<Tls>>,
    /// The bytes being sent: the owner's buffer, or what was sealed of it. While `sending`, the kernel reads them, so
    /// they must not be moved or freed.
    pub(super) buf: Vec<u8>,
    pub(super) sent: usize,
    /// The address for connecting, which the kernel may read.
    pub(super) target: Option<Box<SockAddr>>,
}

impl RingConnection {
    /// Whether the kernel has an operation that uses this place.
    pub(super) fn busy(&self) -> bool {
        self.recv != Recv::Idle || self.sending || self.target.is_some() || self.hang_up == HangUpWatch::Armed
    }

    /// Whether to start a receive.
    pub(super) fn wants_recv(&self) -> bool {
        self.phase == ConnectionPhase::Open
            && self.recv == Recv::Idle
            && self.reading
            && !self.eof
            && !self.detaching
            && !self.awaits_turn
    }

    /// Whether the ring has a buffer of the owner. A handshake sends, too, but nothing of the owner's.
    #[inline]
    pub(super) fn has_buffer(&self) -> bool {
        match &self.tls {
            None => self.sending,
            Some(tls) => tls.is_sending(),
        }
    }

    /// Whether a send may begin.
    pub(super) fn may_send(&self) -> bool {
        self.phase == ConnectionPhase::Open && !self.has_buffer() && !self.finishing && !self.detaching
    }

    pub(super) fn invariants(&self) {
        if self.phase == ConnectionPhase::Free {
            assert!(!self.busy() && self.fd.is_none() && self.buf.is_empty(), "a free place holds nothing");
        }
        assert!(!self.sending || self.sent < self.buf.len(), "a send under way has bytes left");
        assert!(
            self.target.is_some() || self.phase != ConnectionPhase::Connecting,
            "connecting is an operation under way"
        );
        assert!(
            !self.finishing || self.sending || self.phase == ConnectionPhase::Closing,
            "finishing waits for a send"
        );
    }
}

/// The table of connections.
#[derive(Default)]
pub(super) struct Places {
    places: Vec<RingConnection>,
    free: Vec<u32>,
    /// Places in use by [`ConnectionClass::Peer`].
    peers: usize,
}

impl Places {
    /// Places in use.
    pub(super) fn live(&self) -> usize {
        self.places.len() - self.free.len()
    }

    /// Places in use by one class.
    pub(super) fn live_of(&self, class: ConnectionClass) -> usize {
        match class {
            ConnectionClass::Client => self.live() - self.peers,
            ConnectionClass::Peer => self.peers,
        }
    }

    /// Takes a place for a new connection. The caller limits their number.
    pub(super) fn take(&mut self, fd: OwnedFd, phase: ConnectionPhase, class: ConnectionClass) -> ConnId {
        let index = self.free.pop().unwrap_or_else(|| {
            let index = self.places.len() as u32;
            assert!(index < MAX_PLACES, "the ring bounds its connections below what an id can name");
            self.places.push(RingConnection { generation: 1, ..RingConnection::default() });
            index
        });
        let conn = &mut self.places[index as usize];
        conn.fd = Some(fd);
        conn.phase = phase;
        conn.class = class;
        self.peers += usize::from(class == ConnectionClass::Peer);
        conn.reading = true;
        ConnId::new(index, conn.generation)
    }

    /// The place of `id`, as long as that connection exists (closing included).
    #[inline]
    pub(super) fn get(&self, id: ConnId) -> Option<&RingConnection> {
        self.places
            .get(id.index())
            .filter(|conn| conn.generation == id.generation() && conn.phase != ConnectionPhase::Free)
    }

    /// See [`Places::get`].
    #[inline]
    pub(super) fn get_mut(&mut self, id: ConnId) -> Option<&mut RingConnection> {
        self.places
            .get_mut(id.index())
            .filter(|conn| conn.generation == id.generation() && conn.phase != ConnectionPhase::Free)
    }

    /// Frees the place of `id`. The kernel must not use it any more.
    pub(super) fn release(&mut self, id: ConnId) {
        let conn = self.get_mut(id).expect("only a live place is released");
        assert!(!conn.busy(), "a place is released when the kernel is done with it");
        let (generation, class) = (conn.generation.wrapping_add(1), conn.class);
        *conn = RingConnection { generation, ..RingConnection::default() };
        self.peers -= usize::from(class == ConnectionClass::Peer);
        self.free.push(id.index() as u32);
    }

    /// Leaks the memory that the kernel may still use.
    pub(super) fn leak(&mut self) {
        for conn in &mut self.places {
            std::mem::forget(std::mem::take(&mut conn.buf));
            std::mem::forget(conn.target.take());
        }
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = ConnId> + '_ {
        self.places
            .iter()
            .enumerate()
            .filter(|(_, conn)| conn.phase != ConnectionPhase::Free)
            .map(|(index, conn)| ConnId::new(index as u32, conn.generation))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::OwnedFd;

    fn fd() -> OwnedFd {
        rustix::event::eventfd(0, rustix::event::EventfdFlags::CLOEXEC).unwrap()
    }

    #[test]
    fn an_id_of_an_earlier_life_names_nothing() {
        let mut places = Places::default();
        let first = places.take(fd(), ConnectionPhase::Open, ConnectionClass::Client);
        assert_eq!(places.live(), 1);
        places.release(first);
        let second = places.take(fd(), ConnectionPhase::Open, ConnectionClass::Client);
        assert_eq!(first.index(), second.index());
        assert!(places.get(first).is_none() && places.get(second).is_some());
        assert_eq!(ConnId::from_bits(second.to_bits()), second);
        assert_eq!(places.ids().collect::<Vec<_>>(), [second]);
    }

    #[test]
    fn classes_are_counted_apart() {
        let mut places = Places::default();
        let peer = places.take(fd(), ConnectionPhase::Open, ConnectionClass::Peer);
        places.take(fd(), ConnectionPhase::Open, ConnectionClass::Client);
        assert_eq!((places.live_of(ConnectionClass::Peer), places.live_of(ConnectionClass::Client)), (1, 1));
        places.release(peer);
        places.take(fd(), ConnectionPhase::Open, ConnectionClass::Client);
        assert_eq!((places.live_of(ConnectionClass::Peer), places.live_of(ConnectionClass::Client)), (0, 2));
    }

    #[test]
    #[should_panic(expected = "when the kernel is done with it")]
    fn a_place_with_an_operation_under_way_is_not_released() {
        let mut places = Places::default();
        let id = places.take(fd(), ConnectionPhase::Open, ConnectionClass::Client);
        places.get_mut(id).unwrap().recv = Recv::Armed;
        places.release(id);
    }
}
