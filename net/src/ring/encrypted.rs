//! The way of an encrypted connection's bytes through the ring: from the kernel through its [`super::Tls`] to the
//! owner, and back.
//!
//! Handshakes get a few steps in each turn, and no more. Not here: TLS itself (`tls`, `records`).

use super::conn::{ConnId, ConnectionClass, ConnectionPhase, RingConnection};
use super::tls::{OpenedBytes, TlsFault};
use super::{RingEvent, RingPort, RingState};

/// Buffers for encrypted bytes that are kept for the next connections to send, and the most bytes of one kept.
const SPARE_WIRES: usize = 16;
const KEEP_WIRE: usize = 128 << 10;
/// The same for short ones, of which a turn needs one for each connection.
const SPARE_SHORT_WIRES: usize = 256;
const SHORT_WIRE: usize = 4 << 10;
/// Most steps of TLS handshakes in a turn, at 0.1 to 0.4 ms each. The others wait, so that connections that work are
/// not held up.
pub(super) const MOST_GREETINGS: usize = 4;

impl RingState {
    /// Goes on with the handshakes for which the last turn had no time.
    #[cold]
    pub(super) fn greet(&mut self, on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>)) {
        self.greetings = 0;
        for _ in 0..self.greeting.len().min(MOST_GREETINGS) {
            let conn = self.greeting.pop_front().expect("its length was just asked");
            let waits = |place: &RingConnection| place.tls.as_ref().is_some_and(|tls| tls.waits);
            if self.hears(conn) && self.places.get(conn).is_some_and(waits) {
                self.on_wire(conn, &mut [], on);
            }
        }
    }

    /// Opens what came on a connection that is encrypted or may become so, and passes it on.
    pub(super) fn on_wire(
        &mut self,
        conn: ConnId,
        wire: &mut [u8],
        on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>),
    ) {
        let place = self.places.get_mut(conn).expect("the caller has just found it");
        let tls = place.tls.as_mut().expect("the caller has checked it");
        if tls.greets(wire) {
            if self.greetings >= MOST_GREETINGS {
                if let Err(fault) = tls.keep(wire) {
                    self.fail(conn, fault);
                } else if !std::mem::replace(&mut tls.waits, true) {
                    self.greeting.push_back(conn);
                }
                return;
            }
            self.greetings += 1;
        }
        tls.waits = false;
        let mut plain = std::mem::take(&mut self.opened);
        let is_dialled = tls.is_dialled();
        match tls.open(wire, &mut plain) {
            Ok(OpenedBytes::Plain) => {
                place.tls = None;
                on(&mut RingPort { inner: self }, RingEvent::Data { conn, bytes: wire });
            }
            Ok(OpenedBytes::Tls { up, eof, in_place }) => {
                let shown =
                    if up && !is_dialled && place.class == ConnectionClass::Client { tls.shown() } else { None };
                let certificate = shown.map(<[u8]>::to_vec);
                self.pump(conn);
                if up && is_dialled && self.hears(conn) {
                    on(&mut RingPort { inner: self }, RingEvent::Connected { conn });
                }
                if let Some(certificate) = certificate.filter(|_| self.hears(conn)) {
                    on(&mut RingPort { inner: self }, RingEvent::Certified { conn, certificate: &certificate });
                }
                for bytes in [&plain[..], &wire[..in_place]] {
                    if !bytes.is_empty() && self.hears(conn) {
                        on(&mut RingPort { inner: self }, RingEvent::Data { conn, bytes });
                    }
                }
                if eof && self.hears(conn) {
                    self.places.get_mut(conn).expect("it hears").eof = true;
                    on(&mut RingPort { inner: self }, RingEvent::Eof { conn });
                }
            }
            Err(fault) => self.fail(conn, fault),
        }
        plain.clear();
        plain.shrink_to(KEEP_WIRE);
        self.opened = plain;
    }

    /// Whether the owner still wants to hear of a connection.
    fn hears(&self, conn: ConnId) -> bool {
        self.places.get(conn).is_some_and(|place| place.phase == ConnectionPhase::Open && !place.finishing)
    }

    /// Ends an encrypted connection, after the alert that the peer gets.
    #[cold]
    pub(super) fn fail(&mut self, conn: ConnId, fault: TlsFault) {
        if let Some(tls) = self.places.get_mut(conn).and_then(|place| place.tls.as_mut()) {
            tls.fault = Some(fault);
        }
        RingPort { inner: self }.finish(conn);
    }

    /// Lets the kernel send what an encrypted connection has to send, if it sends nothing at the moment.
    pub(super) fn pump(&mut self, conn: ConnId) {
        let Some(place) = self.places.get_mut(conn) else { return };
        if place.sending || place.phase != ConnectionPhase::Open {
            return;
        }
        let Some(tls) = place.tls.as_mut().filter(|tls| tls.has_output()) else { return };
        let mut wire = self.wires.pop().unwrap_or_default();
        if let Err(fault) = tls.next(&mut wire) {
            tls.fault.get_or_insert(fault);
            return self.retire(conn, 0);
        }
        (place.buf, place.sent) = (wire, 0);
        self.push_send(conn);
    }

    /// The kernel has taken all that was sealed last.
    pub(super) fn on_wire_sent(&mut self, conn: ConnId, on: &mut impl FnMut(&mut RingPort<'_>, RingEvent<'_>)) {
        let place = self.places.get_mut(conn).expect("the caller has just found it");
        let wire = std::mem::take(&mut place.buf);
        let longest = if self.wires.len() < SPARE_WIRES { KEEP_WIRE } else { SHORT_WIRE };
        if wire.capacity() <= longest && self.wires.len() < SPARE_SHORT_WIRES {
            self.wires.push(wire);
        }
        let buf = place.tls.as_mut().and_then(|tls| tls.on_sent()).filter(|_| !place.finishing);
        if let Some(buf) = buf {
            on(&mut RingPort { inner: self }, RingEvent::Sent { conn, buf });
        }
        self.pump(conn);
        if self.places.get(conn).is_some_and(|place| place.finishing && !place.sending) {
            self.retire(conn, 0);
        }
        self.settle(conn);
    }
}
