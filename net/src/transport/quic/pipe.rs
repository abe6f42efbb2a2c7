//! One connection as a pipe: turns its events into those of the contract, and feeds its stream.
//!
//! ```text
//!   Greeting ──▶ Open ──▶ Closing ──▶ Ended    the connection lingers, to repeat its close if that was lost
//!       └───────────────────▲                  an accepted one that never was open has no events at all
//! ```

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quinn_proto::{Connection, ConnectionError, Dir, Event, ReadError, Side, StreamEvent, StreamId, WriteError};

use super::socket::QuicSocket;
use crate::transport::{PipeEvent, PipeId};
use crate::trust::quic::is_distrust;

/// The time for a handshake.
pub(super) const GREET_WITHIN: Duration = Duration::from_secs(3);
/// About the most bytes that a pipe reports in a turn, and its most sends in a flush.
const READ_AT_ONCE: usize = 256 << 10;
const SENDS_AT_ONCE: usize = 4;

enum QuicPhase {
    Greeting,
    Open,
    /// `Closed` is still to be reported.
    Closing(Option<io::Error>),
    Ended,
}

pub(super) struct QuicPipe {
    pub(super) id: PipeId,
    pub(super) connection: Connection,
    phase: QuicPhase,
    /// When it is dropped, unless its peer has proved the secret.
    expires: Option<Instant>,
    /// The send in progress, and how much of it the stream has taken.
    sending: Option<(Vec<u8>, usize)>,
    is_readable: bool,
}

/// The dialer's first stream.
fn stream() -> StreamId {
    StreamId::new(Side::Client, Dir::Bi, 0)
}

fn broken_stream() -> Option<io::Error> {
    Some(io::Error::new(ErrorKind::InvalidData, "the peer has refused or ended its QUIC stream"))
}

fn as_io(reason: ConnectionError) -> Option<io::Error> {
    let denied = |why| Some(io::Error::new(ErrorKind::PermissionDenied, why));
    match reason {
        ConnectionError::ApplicationClosed(_) => None,
        ConnectionError::TransportError(own) if is_distrust(own.code) => {
            denied("it has another secret: copy the same `secret_file` to all nodes")
        }
        ConnectionError::ConnectionClosed(told) if is_distrust(told.error_code) => {
            denied("it does not accept this node's secret: copy the same `secret_file` to all nodes")
        }
        // Its own words are left out: they may be a stranger's.
        ConnectionError::ConnectionClosed(told) => {
            Some(io::Error::new(ErrorKind::ConnectionAborted, told.error_code.to_string()))
        }
        other => Some(other.into()),
    }
}

impl QuicPipe {
    pub(super) fn new(now: Instant, id: PipeId, connection: Connection) -> QuicPipe {
        let expires = Some(now + GREET_WITHIN);
        QuicPipe { id, connection, phase: QuicPhase::Greeting, expires, sending: None, is_readable: false }
    }

    /// Whether it was accepted, and its peer has not proved the secret.
    pub(super) fn is_stranger(&self) -> bool {
        self.expires.is_some() && self.connection.side().is_server()
    }

    pub(super) fn is_expired(&self, now: Instant) -> bool {
        self.expires.is_some_and(|at| at <= now)
    }

    pub(super) fn next_deadline(&mut self) -> Option<Instant> {
        self.connection.poll_timeout().into_iter().chain(self.expires).min()
    }

    pub(super) fn send(&mut self, now: Instant, bytes: Vec<u8>) {
        if matches!(self.phase, QuicPhase::Open) {
            assert!(self.sending.is_none(), "a pipe has one send at a time");
            self.sending = Some((bytes, 0));
            self.write(now);
        }
    }

    pub(super) fn close(&mut self, now: Instant, error: Option<io::Error>) {
        if matches!(self.phase, QuicPhase::Greeting | QuicPhase::Open) {
            self.connection.close(now, 0u32.into(), Bytes::new());
            self.phase = if self.is_stranger() { QuicPhase::Ended } else { QuicPhase::Closing(error) };
            (self.sending, self.is_readable) = (None, false);
        }
    }

    /// Whether [`QuicPipe::report`] has more, even if no datagram comes.
    pub(super) fn has_news(&self) -> bool {
        self.is_readable
            || self.connection.is_drained()
            || matches!(self.phase, QuicPhase::Closing(_))
            || self.sending.as_ref().is_some_and(|(bytes, taken)| *taken == bytes.len())
    }

    pub(super) fn report(&mut self, now: Instant, on: &mut dyn FnMut(PipeEvent<'_>)) {
        while let Some(event) = self.connection.poll() {
            match (event, &self.phase) {
                (Event::Connected, QuicPhase::Greeting) => self.on_connected(now, on),
                (Event::Stream(StreamEvent::Opened { .. } | StreamEvent::Readable { .. }), QuicPhase::Open) => {
                    self.is_readable = true;
                }
                (Event::ConnectionLost { reason }, _) => {
                    self.read(now, on);
                    self.close(now, as_io(reason));
                }
                _ => {}
            }
        }
        if self.is_expired(now) {
            let why = format!("no QUIC handshake with {}: is that UDP port open?", self.connection.remote_address());
            self.close(now, Some(io::Error::new(ErrorKind::TimedOut, why)));
        }
        self.read(now, on);
        self.write(now);
        if let Some((mut buf, _)) = self.sending.take_if(|(bytes, taken)| *taken == bytes.len()) {
            buf.clear();
            on(PipeEvent::Sent { pipe: self.id, buf });
        }
        if let QuicPhase::Closing(error) = &mut self.phase {
            let error = error.take();
            self.phase = QuicPhase::Ended;
            on(PipeEvent::Closed { pipe: self.id, error });
        }
    }

    fn on_connected(&mut self, now: Instant, on: &mut dyn FnMut(PipeEvent<'_>)) {
        (self.phase, self.expires) = (QuicPhase::Open, None);
        if self.connection.side().is_server() {
            on(PipeEvent::Accepted { pipe: self.id, from: self.connection.remote_address() });
        } else if self.connection.streams().open(Dir::Bi).is_some() {
            on(PipeEvent::Connected { pipe: self.id });
        } else if !self.connection.is_closed() {
            self.close(now, broken_stream());
        }
    }

    fn read(&mut self, now: Instant, on: &mut dyn FnMut(PipeEvent<'_>)) {
        if self.is_readable {
            // The library counts a stream of the peer only once it is accepted.
            self.connection.streams().accept(Dir::Bi);
            match self.read_some(on) {
                Some(has_more) => self.is_readable = has_more,
                None => self.close(now, broken_stream()),
            }
        }
    }

    /// Returns whether there may be more, or `None` if the stream has ended.
    fn read_some(&mut self, on: &mut dyn FnMut(PipeEvent<'_>)) -> Option<bool> {
        let mut stream = self.connection.recv_stream(stream());
        // Dropping these gives the peer room for as much as was read.
        let mut chunks = stream.read(true).ok()?;
        let mut read = 0;
        while read < READ_AT_ONCE {
            let chunk = match chunks.next(READ_AT_ONCE) {
                Err(ReadError::Blocked) => return Some(false),
                other => other.ok()??,
            };
            read += chunk.bytes.len();
            on(PipeEvent::Data { pipe: self.id, bytes: &chunk.bytes });
        }
        Some(true)
    }

    fn write(&mut self, now: Instant) {
        let Some((bytes, taken)) = self.sending.as_mut().filter(|(bytes, taken)| *taken < bytes.len()) else { return };
        match self.connection.send_stream(stream()).write(&bytes[*taken..]) {
            Ok(count) => *taken += count,
            Err(WriteError::Blocked) => {}
            Err(_) => self.close(now, broken_stream()),
        }
    }

    /// Sends packets. Returns whether more may be ready.
    pub(super) fn transmit(&mut self, now: Instant, socket: &mut QuicSocket) -> bool {
        let mtu = self.connection.current_mtu();
        (0..SENDS_AT_ONCE)
            .all(|_| socket.is_full() || socket.send(mtu, |out, most| self.connection.poll_transmit(now, most, out)))
    }
}
