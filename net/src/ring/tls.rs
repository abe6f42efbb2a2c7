//! TLS on one connection: received bytes are opened, bytes to send are sealed. Uses no socket and no clock.
//!
//! ```text
//!   kernel ── bytes ──▶ open ─┬─▶ plain bytes for the owner          owner ── buffer ──▶ put ─┐
//!                             └─▶ own bytes: handshake, alerts ──▶ next ◀── sealed by parts ──┘──▶ kernel
//! ```
//!
//! # Contract
//!
//! - The owner sees a connection as if it were plain. It sends one buffer at a time, and gets it back.
//! - An accepted connection is **undecided** until its first byte, which no other protocol of ours has: a
//!   handshake begins with 0x16. Then it is TLS or plain for ever.
//! - Own bytes leave before the owner's next part. The notice of the end leaves last.
//! - Kept at most: of input a record that is not complete yet, during the handshake [`MOST_GREETING`] bytes; of
//!   output a part of [`PART`] bytes and the owner's buffer.
//! - With the usual cipher, links and accepted connections leave the library after their first part, and go on with
//!   [`TlsRecords`].
//!
//! Only this file knows the library's connections. Its next version has two functions like [`Tls::open`] and
//! [`Tls::next`], and drops those that are used here.
//!
//! Not here: keys ([`crate::trust`]), and what the kernel does (`super`).

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use rustls::client::{ClientConnectionData, UnbufferedClientConnection};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncryptError, InsufficientSizeError, UnbufferedConnectionCommon, UnbufferedStatus,
};
use rustls::{
    AlertDescription, CipherSuite, Error as TlsLibraryError, InvalidMessage, PeerIncompatible, SupportedCipherSuite,
};

use super::overflow;
use super::records::{KeySchedule, RECORD_HEAD, TlsRecords};
use crate::trust::fault::certificate_fault;
use crate::trust::wear::KeyWear;
use crate::trust::{TlsKeys, TrustError};

/// The first byte of a handshake.
const HANDSHAKE: u8 = 0x16;
/// Most bytes of input kept during a handshake: a long chain of certificates, and a record.
const MOST_GREETING: usize = 34 << 10;
/// Plain bytes that are sealed at once: the kernel sends them while nothing else of the buffer is copied.
const PART: usize = 64 << 10;
/// What sealing adds to a part, at most: 32 bytes for each record of 16 KiB, and a change of keys.
const ADDED: usize = 32 * (PART / (16 << 10) + 1) + 64;

/// Whether the connections of a listener are encrypted.
#[derive(Clone, Debug, Default)]
pub enum Encryption {
    /// None is.
    #[default]
    Plain,
    /// The first byte of each connection decides.
    Tls {
        /// The keys for those that are.
        keys: Arc<TlsKeys>,
        /// What a peer reads that speaks no TLS, before its connection ends. `None` if it may.
        refusal: Option<&'static [u8]>,
    },
}

/// What opening brought, besides plain bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenedBytes {
    /// The peer speaks no TLS, and may do so. The bytes are untouched.
    Plain,
    /// They were TLS.
    Tls {
        /// The handshake has ended with these bytes.
        up: bool,
        /// The peer has said that it will send no more.
        eof: bool,
        /// So many further plain bytes lie at the start of the received ones.
        in_place: usize,
    },
}

/// Why a connection ends. The text is for the log, and speaks of another node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TlsFault {
    /// One side does not trust the other. That remains so until somebody changes a file.
    #[error("{0}")]
    Untrusted(&'static str),
    /// The peer speaks without TLS, and may not.
    #[error("it has no secret, or is no node: copy the same `secret_file` to all nodes")]
    NoTls,
    /// The peer is a node without a secret, and has said so.
    #[error("it has no secret: a running cluster gets its first one with `--peers either`")]
    NoSecret,
    /// The peer has ended the connection during the handshake.
    #[error("it ended the connection during the handshake")]
    CutOff,
    /// The peer has shown a key or a certificate that is not accepted, for that reason.
    #[error("it has another secret: copy the same `secret_file` to all nodes")]
    NotAccepted(String),
    /// Anything else.
    #[error("{0}")]
    Broken(String),
}

impl TlsFault {
    /// The same for a connection with a client, which has no secret.
    pub(super) fn of_client(self) -> TlsFault {
        TlsFault::Broken(match self {
            TlsFault::CutOff => {
                "it ended the connection during the handshake: perhaps it distrusts the certificate".into()
            }
            TlsFault::NoTls => "it does not speak TLS".into(),
            TlsFault::NotAccepted(why) => format!("its certificate is not accepted: {why}"),
            other => return other,
        })
    }

    fn too_long() -> TlsFault {
        TlsFault::Broken("its handshake is too long".into())
    }

    /// The same for the owner of a connection.
    pub(super) fn into_io(self) -> io::Error {
        let kind = match &self {
            TlsFault::Untrusted(_) | TlsFault::NoTls | TlsFault::NotAccepted(_) => io::ErrorKind::PermissionDenied,
            TlsFault::NoSecret => io::ErrorKind::Unsupported,
            TlsFault::Broken(_) | TlsFault::CutOff => io::ErrorKind::InvalidData,
        };
        io::Error::new(kind, self)
    }
}

enum TlsSide {
    Undecided(Encryption),
    Client(UnbufferedClientConnection),
    Server(UnbufferedServerConnection),
    /// With what the peer has shown.
    Own(Box<TlsRecords>, Vec<CertificateDer<'static>>),
}

/// The state of one connection.
pub struct Tls {
    side: TlsSide,
    /// Input that is not complete yet.
    rest: Vec<u8>,
    /// Own bytes to be sent: parts of the handshake, alerts, tickets.
    own: Vec<u8>,
    /// The owner's buffer, while it is being sent; and how much of it is sealed.
    plain: Vec<u8>,
    sealed: usize,
    /// Where the part begins that the kernel is sending.
    part: usize,
    /// The handshake is complete.
    up: bool,
    /// The connection leaves the library when that has sealed its first part. Until then the library may owe the peer a
    /// record, which it would forget.
    may_leave: bool,
    /// A notice of the end must leave after everything else.
    ending: bool,
    /// Only with TLS 1.2.
    wear: KeyWear,
    /// See [`Tls::on_cut`].
    is_cut: bool,
    /// The ring goes on with the handshake in the next turn.
    pub(super) waits: bool,
    /// Why the ring ends the connection.
    pub(super) fault: Option<TlsFault>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls").field("up", &self.up).finish_non_exhaustive()
    }
}

impl Tls {
    fn new(side: TlsSide) -> Box<Tls> {
        let (rest, own, plain) = (Vec::new(), Vec::new(), Vec::new());
        Box::new(Tls {
            side,
            rest,
            own,
            plain,
            sealed: 0,
            part: 0,
            up: false,
            may_leave: false,
            ending: false,
            wear: KeyWear::default(),
            is_cut: false,
            waits: false,
            fault: None,
        })
    }

    /// The state of a connection that came through `door`; none if it is plain.
    pub(super) fn accept(door: &Encryption) -> Option<Box<Tls>> {
        match door {
            Encryption::Plain => None,
            door => Some(Tls::new(TlsSide::Undecided(door.clone()))),
        }
    }

    /// The state of a connection to `addr`. The handshake is ready to be sent.
    pub(super) fn dial(keys: &TlsKeys, addr: SocketAddr) -> Result<Box<Tls>, TlsFault> {
        let config = keys.client().ok_or_else(|| TlsFault::Broken("these keys are for servers only".into()))?;
        // Clients look for the address in the certificate. Nodes know each other by their key alone.
        let may_leave = config.enable_secret_extraction;
        let conn = UnbufferedClientConnection::new(config, ServerName::from(addr.ip())).map_err(explain)?;
        let mut tls = Tls::new(TlsSide::Client(conn));
        tls.may_leave = may_leave;
        tls.open(&mut [], &mut Vec::new())?;
        Ok(tls)
    }

    /// Whether nothing was received yet. The owner speaks plain then, if it speaks first.
    pub(super) fn is_undecided(&self) -> bool {
        matches!(self.side, TlsSide::Undecided(Encryption::Tls { .. })) && self.rest.is_empty()
    }

    /// Whether this side began the connection.
    pub(super) fn is_dialled(&self) -> bool {
        match &self.side {
            TlsSide::Own(records, _) => matches!(records.schedule, KeySchedule::Client(_)),
            side => matches!(side, TlsSide::Client(_)),
        }
    }

    /// Whether the handshake is complete.
    pub(super) fn is_up(&self) -> bool {
        self.up
    }

    /// What the peer has shown: its certificate and those that lead to an authority, or on a link its public key.
    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        match &self.side {
            TlsSide::Client(conn) => conn.peer_certificates().unwrap_or_default(),
            TlsSide::Server(conn) => conn.peer_certificates().unwrap_or_default(),
            TlsSide::Own(_, shown) => shown,
            TlsSide::Undecided(_) => &[],
        }
    }

    /// The first of [`Tls::chain`].
    pub(super) fn shown(&self) -> Option<&[u8]> {
        self.chain().first().map(AsRef::as_ref)
    }

    /// Whether `wire` belongs to a handshake. Opening it takes much longer than anything else does.
    pub(super) fn greets(&self, wire: &[u8]) -> bool {
        !self.up && (!self.is_undecided() || self.first(wire) == Some(HANDSHAKE))
    }

    /// Keeps received bytes until [`Tls::open`] is called again.
    ///
    /// # Errors
    /// They are too many.
    pub(super) fn keep(&mut self, wire: &[u8]) -> Result<(), TlsFault> {
        self.rest.extend_from_slice(wire);
        if self.rest.len() > MOST_GREETING { Err(TlsFault::too_long()) } else { Ok(()) }
    }

    /// The first of all bytes that are not opened yet.
    fn first(&self, wire: &[u8]) -> Option<u8> {
        self.rest.first().or(wire.first()).copied()
    }

    /// Opens received bytes, in place, and puts the plain ones into the empty `plain`; more may follow in `wire`.
    ///
    /// # Errors
    /// The connection must end, after what [`Tls::next`] still has for the peer.
    pub(super) fn open(&mut self, wire: &mut [u8], plain: &mut Vec<u8>) -> Result<OpenedBytes, TlsFault> {
        if let TlsSide::Own(records, _) = &mut self.side {
            let had_ended = records.has_ended;
            let in_place = records.open(&mut self.rest, wire, plain).map_err(|error| {
                records.say_error(&error, &mut self.own);
                explain(error)
            })?;
            return Ok(OpenedBytes::Tls { up: false, eof: records.has_ended && !had_ended, in_place });
        }
        if let TlsSide::Undecided(Encryption::Tls { keys, refusal }) = &self.side {
            match (self.first(wire), refusal) {
                (Some(HANDSHAKE), _) => {
                    let config = keys.server();
                    let config = config.ok_or_else(|| TlsFault::Broken("these keys are for clients only".into()))?;
                    self.may_leave = config.enable_secret_extraction;
                    let conn = UnbufferedServerConnection::new(config).map_err(explain)?;
                    self.side = TlsSide::Server(conn);
                }
                (_, None) => return Ok(OpenedBytes::Plain),
                (_, Some(text)) => {
                    self.own.extend_from_slice(text);
                    return Err(TlsFault::NoTls);
                }
            }
        }
        let was_up = self.up;
        let mut eof = false;
        let mut at = 0;
        loop {
            if self.rest.is_empty() {
                let (used, ended) = self.process(&mut wire[at..], plain)?;
                eof |= ended;
                if let cut @ [_, ..] = &wire[at + used..] {
                    self.rest.reserve_exact(cut.len() + if self.up { missing(cut) } else { 0 });
                    self.rest.extend_from_slice(cut);
                }
                break;
            }
            // A record that a buffer's end has cut is completed here; the next one is opened in place again.
            let more = missing(&self.rest).min(wire.len() - at);
            self.rest.extend_from_slice(&wire[at..at + more]);
            at += more;
            let mut rest = std::mem::take(&mut self.rest);
            let (used, ended) = self.process(&mut rest, plain)?;
            eof |= ended;
            rest.drain(..used);
            self.rest = rest;
            if at == wire.len() {
                break;
            }
        }
        if !self.up && self.rest.len() > MOST_GREETING {
            return Err(TlsFault::too_long());
        }
        if self.rest.is_empty() {
            // An idle connection holds no memory for input.
            self.rest = Vec::new();
        }
        if self.up {
            self.may_leave = self.may_leave && !eof && self.has_usual_cipher();
        }
        Ok(OpenedBytes::Tls { up: self.up && !was_up, eof, in_place: 0 })
    }

    /// The cipher, while the library has the connection.
    fn suite(&self) -> Option<SupportedCipherSuite> {
        match &self.side {
            TlsSide::Client(conn) => conn.negotiated_cipher_suite(),
            TlsSide::Server(conn) => conn.negotiated_cipher_suite(),
            TlsSide::Undecided(_) | TlsSide::Own(..) => None,
        }
    }

    fn has_usual_cipher(&self) -> bool {
        self.suite().is_some_and(|suite| suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256)
    }

    /// Corrects the alert that the library has just made for a record that is too long. Nothing is sealed after it.
    #[cold]
    fn say_overflow(&mut self) {
        let (Some(suite), true) = (self.suite(), self.up) else { return overflow::replace_plain(&mut self.own) };
        // Without the keys the library's alert stays, and ends the connection as well.
        if let Ok((secrets, _)) = self.take_keys() {
            overflow::replace_sealed(&mut self.own, suite, secrets.tx);
        }
    }

    /// Takes over the keys of a connection whose handshake is complete.
    #[cold]
    fn leave_library(&mut self) -> Result<(), TlsLibraryError> {
        let shown = self.chain().to_vec();
        let (secrets, schedule) = self.take_keys()?;
        (self.side, self.up) = (TlsSide::Own(Box::new(TlsRecords::new(secrets, schedule)?), shown), true);
        Ok(())
    }

    /// Ends the library's connection for its keys. Nothing more is sealed, unless the caller goes on with them.
    fn take_keys(&mut self) -> Result<(rustls::ExtractedSecrets, KeySchedule), TlsLibraryError> {
        self.up = false;
        match std::mem::replace(&mut self.side, TlsSide::Undecided(Encryption::Plain)) {
            TlsSide::Client(conn) => {
                conn.dangerous_into_kernel_connection().map(|(secrets, keys)| (secrets, KeySchedule::Client(keys)))
            }
            TlsSide::Server(conn) => {
                conn.dangerous_into_kernel_connection().map(|(secrets, keys)| (secrets, KeySchedule::Server(keys)))
            }
            TlsSide::Undecided(_) | TlsSide::Own(..) => unreachable!("the library has done the handshake"),
        }
    }

    /// Returns how many bytes are done with, and whether the peer has said that it ends.
    fn process(&mut self, wire: &mut [u8], plain: &mut Vec<u8>) -> Result<(usize, bool), TlsFault> {
        let dialled = self.is_dialled();
        let Tls { side, own, up, .. } = self;
        // A stranger chooses these bytes. If the library panics, only this connection ends.
        let driven = catch_unwind(AssertUnwindSafe(|| match side {
            TlsSide::Client(conn) => drive(&mut **conn, wire, own, plain, up),
            TlsSide::Server(conn) => drive(&mut **conn, wire, own, plain, up),
            TlsSide::Undecided(_) | TlsSide::Own(..) => unreachable!("the library has this connection"),
        }));
        driven.map_err(|_| TlsFault::Broken("the TLS library panicked".into()))?.map_err(|error| match error {
            // This side offers the keys of nodes only, and a port for clients knows certificates only.
            TlsLibraryError::AlertReceived(AlertDescription::HandshakeFailure) if dialled => {
                TlsFault::Untrusted("it is a port for clients: name a --peer-listen address")
            }
            TlsLibraryError::AlertReceived(AlertDescription::AccessDenied) if dialled => TlsFault::NoSecret,
            TlsLibraryError::InvalidMessage(InvalidMessage::MessageTooLarge) => {
                self.say_overflow();
                explain(TlsLibraryError::PeerSentOversizedRecord)
            }
            error => explain(error),
        })
    }

    /// Whether the keys may seal a buffer of this length. If not, the connection must end.
    pub(super) fn admits(&mut self, bytes: usize) -> bool {
        !matches!(self.suite(), Some(SupportedCipherSuite::Tls12(_))) || self.wear.admits(bytes)
    }

    /// Takes the owner's next buffer.
    pub(super) fn put(&mut self, buf: Vec<u8>) {
        debug_assert!(!self.is_sending() && !buf.is_empty(), "one buffer at a time");
        (self.plain, self.sealed, self.part) = (buf, 0, 0);
    }

    /// Whether the owner waits for its buffer.
    pub(super) fn is_sending(&self) -> bool {
        !self.plain.is_empty()
    }

    /// How much of the owner's buffer the peer has, if the kernel has taken `sent` bytes of the current part.
    pub(super) fn sent(&self, sent: usize) -> usize {
        self.part + sent.min(self.sealed - self.part)
    }

    /// Announces the end of the connection after everything else, unless it has failed.
    pub(super) fn end(&mut self) {
        self.ending = self.up && !self.is_cut && self.fault.is_none();
    }

    /// The peer has closed its side without a notice, as most clients of Redis do. It expects none then.
    pub(super) fn on_cut(&mut self) {
        self.is_cut = true;
    }

    /// Whether [`Tls::next`] would return bytes.
    pub(super) fn has_output(&self) -> bool {
        // After its handshake this side has only a ticket to send, which leaves with the first reply.
        let can_wait = self.up && self.may_leave && !self.is_dialled() && self.fault.is_none();
        !self.own.is_empty() && !can_wait || self.up && (self.sealed < self.plain.len() || self.ending)
    }

    /// Replaces the content of `wire` by the next bytes for the kernel: own ones, then a part of the owner's buffer.
    ///
    /// # Errors
    /// The connection must end.
    pub(super) fn next(&mut self, wire: &mut Vec<u8>) -> Result<(), TlsFault> {
        let start = self.own.len();
        // Otherwise the library writes over the old bytes, which saves zeroing the room for it.
        if start > 0 || !self.up || self.sealed == self.plain.len() {
            wire.clone_from(&std::mem::take(&mut self.own));
        }
        self.part = self.sealed;
        if !self.up {
            return Ok(());
        }
        let Tls { side, rest, plain, sealed, ending, may_leave, .. } = self;
        let part = &plain[*sealed..plain.len().min(*sealed + PART)];
        *sealed += part.len();
        let leaves = !part.is_empty() && std::mem::take(may_leave);
        let ends = *sealed == plain.len() && std::mem::take(ending);
        match side {
            TlsSide::Client(conn) => seal_part(&mut **conn, rest, (part, ends), wire, start),
            TlsSide::Server(conn) => seal_part(&mut **conn, rest, (part, ends), wire, start),
            TlsSide::Own(records, _) => {
                wire.truncate(start);
                records.seal(part, wire).map(|()| {
                    if ends {
                        records.say_end(wire)
                    }
                })
            }
            TlsSide::Undecided(_) => unreachable!("a connection that is up is decided"),
        }
        .and_then(|()| if leaves && !ends { self.leave_library() } else { Ok(()) })
        .map_err(explain)
    }

    /// The kernel has taken all that [`Tls::next`] gave. Returns the owner's buffer, empty, if it is sent.
    pub(super) fn on_sent(&mut self) -> Option<Vec<u8>> {
        if self.plain.is_empty() || self.sealed < self.plain.len() {
            return None;
        }
        let mut buf = std::mem::take(&mut self.plain);
        buf.clear();
        (self.sealed, self.part) = (0, 0);
        Some(buf)
    }
}

/// How many bytes are missing to complete the last record of `rest`, or the head of the next one.
fn missing(rest: &[u8]) -> usize {
    let mut at = 0;
    loop {
        let Some(head) = rest[at..].first_chunk::<RECORD_HEAD>() else { return RECORD_HEAD - (rest.len() - at) };
        let end = at + RECORD_HEAD + usize::from(u16::from_be_bytes([head[3], head[4]]));
        if end > rest.len() {
            return end - rest.len();
        }
        at = end;
    }
}

/// Both sides of a connection, which have no function in common in the library.
trait Records<Side> {
    fn process<'c, 'i>(&'c mut self, wire: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Side>;
    /// Whether there is something to be encoded for the peer.
    fn has_output(&self) -> bool;
}

impl Records<ClientConnectionData> for UnbufferedConnectionCommon<ClientConnectionData> {
    fn has_output(&self) -> bool {
        self.wants_write()
    }

    fn process<'c, 'i>(&'c mut self, wire: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, ClientConnectionData> {
        self.process_tls_records(wire)
    }
}

impl Records<ServerConnectionData> for UnbufferedConnectionCommon<ServerConnectionData> {
    fn has_output(&self) -> bool {
        self.wants_write()
    }

    fn process<'c, 'i>(&'c mut self, wire: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, ServerConnectionData> {
        self.process_tls_records(wire)
    }
}

/// Lets the library do all that it can with `wire`.
fn drive<Side>(
    conn: &mut impl Records<Side>,
    wire: &mut [u8],
    own: &mut Vec<u8>,
    plain: &mut Vec<u8>,
    up: &mut bool,
) -> Result<(usize, bool), TlsLibraryError> {
    let (mut used, mut eof, mut failed) = (0, false, None);
    loop {
        // After an error only the alert for the peer is fetched. The library may still refer to bytes of the handshake,
        // and would panic if it looked for more of them.
        if let Some(error) = failed.take_if(|_| !conn.has_output()) {
            return Err(error);
        }
        let from = if failed.is_some() { wire.len() } else { used };
        let status = conn.process(&mut wire[from..]);
        let mut done = status.discard;
        match status.state {
            Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                while let Some(record) = traffic.next_record() {
                    let record = record?;
                    plain.extend_from_slice(record.payload);
                    done += record.discard;
                }
                if *up && used + done == wire.len() && failed.is_none() && !conn.has_output() {
                    // Another call would only say that there is nothing to do.
                    return Ok((used + done, eof));
                }
            }
            Ok(ConnectionState::EncodeTlsData(mut data)) => {
                write_behind(own, 0, |space| match data.encode(space) {
                    Ok(written) => Ok(written),
                    Err(EncodeError::InsufficientSize(size)) => Err(Some(size)),
                    Err(EncodeError::AlreadyEncoded) => Ok(0),
                })
                .expect("the library gives room for what it has encoded");
            }
            Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
            Ok(ConnectionState::PeerClosed) => eof = true,
            Ok(ConnectionState::WriteTraffic(_)) => {
                *up = true;
                return failed.map_or(Ok((used + done, eof)), Err);
            }
            Ok(ConnectionState::BlockedHandshake | ConnectionState::Closed) => {
                return failed.map_or(Ok((used + done, eof)), Err);
            }
            Ok(_) => return Err(TlsLibraryError::General("data came before the handshake".into())),
            Err(error) if failed.is_none() => failed = Some(error),
            Err(_) => return failed.map_or(Ok((used, eof)), Err),
        }
        used += done;
    }
}

/// Lets the library seal a part behind the first `start` bytes of `wire`, and then the notice if it `ends`.
fn seal_part<Side>(
    conn: &mut impl Records<Side>,
    rest: &mut [u8],
    (part, ends): (&[u8], bool),
    wire: &mut Vec<u8>,
    mut start: usize,
) -> Result<(), TlsLibraryError> {
    if !part.is_empty() {
        start = seal(conn, rest, part, wire, start)?;
    }
    wire.truncate(start);
    if ends {
        say_end(conn, rest, wire);
    }
    Ok(())
}

/// Seals `part` behind the first `start` bytes of `wire`. Returns where it ends; `wire` may be longer.
fn seal<Side>(
    conn: &mut impl Records<Side>,
    rest: &mut [u8],
    part: &[u8],
    wire: &mut Vec<u8>,
    start: usize,
) -> Result<usize, TlsLibraryError> {
    match conn.process(rest).state? {
        ConnectionState::WriteTraffic(mut traffic) => {
            write_from(wire, start, part.len() + ADDED.min(part.len() / 256 + 64), |space| {
                traffic.encrypt(part, space).map_err(needed_room)
            })
            .ok_or_else(|| TlsLibraryError::General("its keys have sealed too much".into()))
        }
        _ => Err(TlsLibraryError::General("it has ended".into())),
    }
}

fn say_end<Side>(conn: &mut impl Records<Side>, rest: &mut [u8], wire: &mut Vec<u8>) {
    // Without the notice the peer sees the same end, only less sure.
    if let Ok(ConnectionState::WriteTraffic(mut traffic)) = conn.process(rest).state {
        let _ = write_behind(wire, 64, |space| traffic.queue_close_notify(space).map_err(needed_room));
    }
}

fn needed_room(error: EncryptError) -> Option<InsufficientSizeError> {
    if let EncryptError::InsufficientSize(size) = error { Some(size) } else { None }
}

/// Appends what `write` writes; see [`write_from`].
fn write_behind(
    out: &mut Vec<u8>,
    room: usize,
    write: impl FnMut(&mut [u8]) -> Result<usize, Option<InsufficientSizeError>>,
) -> Option<()> {
    let start = out.len();
    let end = write_from(out, start, room, write);
    out.truncate(end.unwrap_or(start));
    end.map(drop)
}

/// Lets `write` write from `start` on, and returns where that ends. It says how much room it needs if `room` is too
/// little; `None` if nothing helps.
fn write_from(
    out: &mut Vec<u8>,
    start: usize,
    mut room: usize,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, Option<InsufficientSizeError>>,
) -> Option<usize> {
    loop {
        out.resize(out.len().max(start + room), 0);
        match write(&mut out[start..]) {
            Ok(written) => return Some(start + written),
            Err(Some(size)) if size.required_size > room => room = size.required_size,
            Err(_) => return None,
        }
    }
}

/// The library's error in words for whoever runs the node.
fn explain(error: TlsLibraryError) -> TlsFault {
    match error {
        TlsLibraryError::InvalidCertificate(why) => {
            let trust = "add its authority to `tls_client_ca`, or the certificate itself if it is self-signed";
            let TrustError { problem, hint } = certificate_fault(&why, trust, "connect to one of these names");
            TlsFault::NotAccepted(format!("it {problem}; {hint}"))
        }
        TlsLibraryError::NoCertificatesPresented => TlsFault::Broken(
            "it has shown no certificate; give it one with a key of ECDSA P-256 or P-384, of RSA, or of Ed25519: a \
             client shows none if its key is of P-521 or Ed448"
                .into(),
        ),
        TlsLibraryError::AlertReceived(AlertDescription::UnknownCA) => {
            TlsFault::Untrusted("it does not accept this side's key: it has another secret, or another ca.crt")
        }
        TlsLibraryError::PeerIncompatible(PeerIncompatible::IncorrectCertificateTypeExtension) => TlsFault::Broken(
            "it mistakes the port: nodes connect to --peer-listen, which seeds must name, and clients to --listen"
                .into(),
        ),
        TlsLibraryError::AlertReceived(alert) => TlsFault::Broken(format!("it ended TLS with the alert {alert:?}")),
        error => TlsFault::Broken(format!("TLS failed: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};
    use std::time::SystemTime;

    use proptest::prelude::*;

    use super::*;
    use crate::trust::authorities::TrustedAuthorities;
    use crate::trust::{ClusterSecret, certificate, cryptography};

    const ANYWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    fn links(secret: &ClusterSecret) -> Arc<TlsKeys> {
        Arc::new(TlsKeys::new(secret.link_keys().unwrap()))
    }

    fn door(keys: &Arc<TlsKeys>) -> Encryption {
        Encryption::Tls { keys: keys.clone(), refusal: Some(b"no") }
    }

    /// Everything that `from` has to send.
    fn output(from: &mut Tls) -> Vec<u8> {
        let mut wire = Vec::new();
        while from.has_output() {
            let mut part = b"sent before".repeat(500);
            from.next(&mut part).unwrap();
            wire.append(&mut part);
        }
        wire
    }

    /// The plain bytes of `wire`, and whether they end the connection.
    fn hear(to: &mut Tls, wire: &mut [u8]) -> Result<(Vec<u8>, bool), TlsFault> {
        let mut plain = Vec::new();
        let OpenedBytes::Tls { in_place, eof, .. } = to.open(wire, &mut plain)? else { panic!("it is TLS") };
        plain.extend_from_slice(&wire[..in_place]);
        Ok((plain, eof))
    }

    /// Passes output to and fro until there is none, in pieces of these lengths. Returns what each side heard.
    fn talk(one: &mut Tls, two: &mut Tls, cuts: &[usize]) -> Result<[Vec<u8>; 2], TlsFault> {
        let mut heard = [Vec::new(), Vec::new()];
        let mut cuts = cuts.iter().copied().cycle();
        loop {
            let said = [output(two), output(one)];
            if said.iter().all(Vec::is_empty) {
                return Ok(heard);
            }
            for ((mut bytes, heard), to) in said.into_iter().zip(&mut heard).zip([&mut *one, &mut *two]) {
                let mut rest = &mut bytes[..];
                while !rest.is_empty() {
                    let (piece, next) = rest.split_at_mut(cuts.next().unwrap_or(usize::MAX).min(rest.len()));
                    heard.append(&mut hear(to, piece)?.0);
                    rest = next;
                }
            }
        }
    }

    fn pair() -> (Box<Tls>, Box<Tls>) {
        let keys = links(&ClusterSecret::random().unwrap());
        (Tls::dial(&keys, ANYWHERE).unwrap(), Tls::accept(&door(&keys)).unwrap())
    }

    /// The handshake, and a first word of each side.
    fn greet(one: &mut Tls, two: &mut Tls) {
        [&mut *one, &mut *two].into_iter().for_each(|end| end.put(b"hello".to_vec()));
        assert_eq!(talk(one, two, &[]).unwrap(), [b"hello"; 2]);
        assert!(one.on_sent().is_some() && two.on_sent().is_some());
    }

    /// The two ends of a link. Those that are named keep their records in the library.
    fn link_with_library(at: [bool; 2]) -> [Box<Tls>; 2] {
        let (mut one, mut two) = pair();
        hear(&mut two, &mut output(&mut one)).unwrap();
        (one.may_leave, two.may_leave) = (!at[0], !at[1]);
        greet(&mut one, &mut two);
        assert_eq!([&one, &two].map(|end| !matches!(end.side, TlsSide::Own(..))), at);
        [one, two]
    }

    fn update_key(tls: &mut Tls) {
        fn ask<Side>(conn: &mut impl Records<Side>, own: &mut Vec<u8>) {
            let Ok(ConnectionState::WriteTraffic(traffic)) = conn.process(&mut []).state else { panic!("it is up") };
            traffic.refresh_traffic_keys().unwrap();
            drive(conn, &mut [], own, &mut Vec::new(), &mut true).unwrap();
        }
        match &mut tls.side {
            TlsSide::Client(conn) => ask(&mut **conn, &mut tls.own),
            TlsSide::Server(conn) => ask(&mut **conn, &mut tls.own),
            TlsSide::Own(records, _) => records.update_key(),
            TlsSide::Undecided(_) => panic!("it is up"),
        }
    }

    #[test]
    fn the_records_of_a_link_are_those_of_the_library_through_changes_of_keys_to_the_end() {
        for at in [[false, true], [true, false], [false, false]] {
            let [mut one, mut two] = link_with_library(at);
            assert!(one.is_dialled() && !two.is_dialled() && one.shown().is_some() && one.shown() == two.shown());
            for round in 0..8 {
                let said = [1, 2].map(|end| vec![end * round as u8; 1 + 9000 * round]);
                if round % 3 < 2 {
                    update_key([&mut one, &mut two][round % 3]);
                }
                two.put(said[0].clone());
                one.put(said[1].clone());
                assert!(talk(&mut one, &mut two, &[7000]).unwrap() == said, "{at:?}, round {round}");
                assert!(one.on_sent().is_some() && two.on_sent().is_some());
            }
            one.put(b"last".to_vec());
            one.end();
            assert_eq!(hear(&mut two, &mut output(&mut one)), Ok((b"last".to_vec(), true)), "{at:?}");
        }
    }

    /// The library owes the answer until it next seals. It was once lost with the library, and nothing opened any more.
    #[test]
    fn a_change_of_keys_may_be_requested_with_the_end_of_the_handshake() {
        let (mut one, mut two) = pair();
        one.may_leave = false;
        hear(&mut two, &mut output(&mut one)).unwrap();
        hear(&mut one, &mut output(&mut two)).unwrap();
        update_key(&mut one);
        hear(&mut two, &mut output(&mut one)).unwrap();
        for _ in 0..2 {
            two.put(b"answer".to_vec());
            assert_eq!(talk(&mut one, &mut two, &[]).unwrap()[0], b"answer");
            two.on_sent().unwrap();
        }
    }

    #[test]
    fn a_peer_with_the_keys_cannot_do_what_it_likes() {
        let heard = |records: &[(u8, &[u8])]| {
            let [mut one, mut two] = link_with_library([false; 2]);
            let TlsSide::Own(own, _) = &mut one.side else { unreachable!() };
            hear(
                &mut two,
                &mut records.iter().flat_map(|(kind, bytes)| own.any_record(*kind, bytes)).collect::<Vec<_>>(),
            )
        };
        assert_eq!(heard(&[(23, b""), (0, b"padded\x17\0\0"), (23, b"\0")]), Ok((b"padded\0".to_vec(), false)));
        assert_eq!(heard(&[(21, &[1, 90]), (21, &[1, 0]), (23, b"after the end")]), Ok((Vec::new(), true)));
        for wrong in [
            (0, &[0u8, 0][..]),
            (20, &[1]),
            (21, &[2, 40]),
            (21, &[1]),
            (23, &[7; (16 << 10) + 1]),
            (22, &[4, 0, 0, 0]),
            (22, &[24, 0, 0, 1, 2]),
        ] {
            assert!(heard(&[wrong]).is_err(), "{wrong:?}");
        }
        let [mut one, mut two] = link_with_library([false; 2]);
        let TlsSide::Own(own, _) = &mut one.side else { unreachable!() };
        let mut flood = Vec::new();
        for _ in 0..100 {
            own.update_key();
            own.seal(b"x", &mut flood).unwrap();
        }
        assert!(hear(&mut two, &mut flood).unwrap_err().to_string().contains("too many changes"));
    }

    /// For each cipher, a client that offers no other, and the node's end of its connection.
    fn clients() -> impl Iterator<Item = (SupportedCipherSuite, Box<Tls>, Box<Tls>)> {
        let secret = ClusterSecret::random().unwrap();
        let keys = Arc::new(TlsKeys::new(
            certificate::made_from(&secret, &["localhost".into()], None, SystemTime::now()).unwrap(),
        ));
        let roots = TrustedAuthorities::read(certificate::authorities(&secret).unwrap().as_bytes()).unwrap().roots;
        let is_for_ecdsa = |suite: &rustls::SupportedCipherSuite| !format!("{suite:?}").contains("_RSA_");
        cryptography().cipher_suites.into_iter().filter(is_for_ecdsa).map(move |suite| {
            let provider = rustls::crypto::CryptoProvider { cipher_suites: vec![suite], ..cryptography() };
            let config = rustls::ClientConfig::builder_with_provider(Arc::new(provider))
                .with_protocol_versions(&[suite.version()]);
            let config = Arc::new(config.unwrap().with_root_certificates(roots.clone()).with_no_client_auth());
            let conn = UnbufferedClientConnection::new(config, ServerName::try_from("localhost").unwrap()).unwrap();
            let mut client = Tls::new(TlsSide::Client(conn));
            hear(&mut client, &mut []).unwrap();
            (suite, client, Tls::accept(&door(&keys)).unwrap())
        })
    }

    #[test]
    fn a_record_that_is_too_long_is_called_so_with_each_version_and_cipher() {
        let head = |kind| [kind, 3, 3, 0xff, 0xff];
        for has_spoken in [false, true] {
            for (suite, mut client, mut node) in clients() {
                talk(&mut client, &mut node, &[]).unwrap();
                if has_spoken {
                    greet(&mut client, &mut node);
                }
                assert!(hear(&mut node, &mut head(23)).is_err());
                let alert = hear(&mut client, &mut output(&mut node)).unwrap_err().to_string();
                assert!(alert.ends_with("RecordOverflow"), "{suite:?}: {alert}");
            }
        }
        let (_, mut greeted) = pair();
        assert!(hear(&mut greeted, &mut head(HANDSHAKE)).is_err());
        assert_eq!(output(&mut greeted), [21, 3, 3, 0, 2, 2, 22]);
    }

    #[test]
    fn each_wrong_record_gets_the_alert_that_the_standard_names() {
        let alert = |wrong: &dyn Fn(&mut TlsRecords) -> Vec<u8>| {
            let [mut one, mut two] = link_with_library([false; 2]);
            let TlsSide::Own(own, _) = &mut one.side else { unreachable!() };
            hear(&mut two, &mut wrong(own)).unwrap_err();
            hear(&mut one, &mut output(&mut two)).unwrap_err().to_string()
        };
        let padded = [&b"x\x17"[..], &[0; 16 << 10]].concat();
        for (kind, content, name) in [
            (23, &[7; (16 << 10) + 1][..], "RecordOverflow"),
            (23, &[7; 17_000], "RecordOverflow"),
            (0, &padded, "RecordOverflow"),
            (0, &[], "UnexpectedMessage"),
            (20, &[1], "UnexpectedMessage"),
            (21, &[], "UnexpectedMessage"),
            (21, &[1, 0, 0], "DecodeError"),
            (22, &[4, 0, 0, 0], "UnexpectedMessage"),
            (22, &[24, 0, 0, 1, 2], "IllegalParameter"),
            (22, &[24, 0, 0, 2, 0, 0], "DecodeError"),
            (22, &[24, 0, 0, 1, 0, 24], "UnexpectedMessage"),
        ] {
            let said = alert(&|own| own.any_record(kind, content));
            assert!(said.ends_with(name), "{kind}, {} bytes: {said}", content.len());
        }
        assert!(alert(&|_| vec![23, 3, 3, 0, 1, 0]).ends_with("BadRecordMac"));
        assert!(alert(&|_| vec![20, 3, 3, 0, 1, 1]).ends_with("UnexpectedMessage"));
    }

    /// TLS 1.2 cannot change its keys. Short records wear them little, so their number ends no connection.
    #[test]
    fn keys_of_the_older_version_last_by_their_bytes_and_not_by_their_records() {
        for (suite, mut client, mut node) in clients() {
            greet(&mut client, &mut node);
            if let Some(SupportedCipherSuite::Tls12(used)) = node.suite() {
                assert_eq!(used.common.confidentiality_limit, u64::MAX, "{suite:?}");
            }
            node.wear = KeyWear::NEARLY_OUT;
            assert!(node.admits(1 << 20), "a buffer is sent whole");
            assert_eq!(node.admits(1), suite.tls13().is_some(), "{suite:?}");
        }
    }

    /// Whatever a client offers, it is understood: by the library, or with the usual cipher by our own records.
    #[test]
    fn a_client_is_served_with_each_version_and_cipher() {
        for (suite, mut client, mut node) in clients() {
            let said = [b"answer".repeat(9000), b"question".repeat(9000)];
            node.put(said[0].clone());
            client.put(said[1].clone());
            assert!(talk(&mut client, &mut node, &[5000]).unwrap() == said, "{suite:?}");
            assert_eq!(matches!(node.side, TlsSide::Own(..)), suite.suite() == CipherSuite::TLS13_AES_128_GCM_SHA256);
        }
    }

    #[test]
    fn a_record_of_a_link_is_heard_once_in_its_order_and_direction() {
        let says = |from: &mut Tls| {
            from.put(b"pay 7".to_vec());
            let wire = output(from);
            from.on_sent().map(|_| wire).unwrap()
        };
        let [mut one, mut two] = link_with_library([false; 2]);
        let (first, second) = (says(&mut one), says(&mut one));
        assert_ne!(first, second);
        assert!(hear(&mut one, &mut first.clone()).is_err(), "reflected");
        assert!(hear(&mut two, &mut first.clone()).is_ok());
        assert!(hear(&mut two, &mut first.clone()).is_err(), "repeated");
        let [mut one, mut two] = link_with_library([false; 2]);
        says(&mut one);
        assert!(hear(&mut two, &mut says(&mut one)).is_err(), "one was left out");
        assert!(hear(&mut one, &mut output(&mut two)).unwrap_err().to_string().contains("BadRecordMac"));
    }

    #[test]
    fn two_nodes_with_one_secret_understand_each_other() {
        let (mut one, mut two) = pair();
        one.put(b"a long journey".repeat(20_000));
        assert!(one.is_sending() && two.is_undecided());
        let heard = talk(&mut one, &mut two, &[]).unwrap();
        assert!(one.is_up() && two.is_up() && heard[0].is_empty());
        assert_eq!(heard[1], b"a long journey".repeat(20_000));
        assert_eq!(one.on_sent(), Some(Vec::new()));
        two.put(b"and back".to_vec());
        two.end();
        assert_eq!(talk(&mut one, &mut two, &[]).unwrap()[0], b"and back");
        assert!(one.rest.capacity() == 0 && two.rest.capacity() == 0, "idle connections hold no input");
    }

    #[test]
    fn another_secret_is_refused_and_both_sides_say_so() {
        let [ours, theirs] = [0, 1].map(|_| links(&ClusterSecret::random().unwrap()));
        let (mut one, mut two) = (Tls::dial(&ours, ANYWHERE).unwrap(), Tls::accept(&door(&theirs)).unwrap());
        let error = talk(&mut one, &mut two, &[]).unwrap_err();
        assert!(error.to_string().contains("has another secret"), "{error}");
        let error = two.open(&mut output(&mut one), &mut Vec::new()).unwrap_err();
        assert!(error.to_string().contains("does not accept this side's key"), "{error}");
        assert!(!one.is_up() && !two.is_up());
    }

    /// What a stranger without the secret may try on the port for nodes.
    #[test]
    fn a_stranger_gets_no_connection_whatever_it_says() {
        let secret = ClusterSecret::random().unwrap();
        let keys = links(&secret);
        let mut plain = Vec::new();
        let mut refused = |bytes: &mut [u8]| {
            let mut tls = Tls::accept(&door(&keys)).unwrap();
            let result = tls.open(bytes, &mut plain);
            assert!(!tls.is_up() && plain.is_empty());
            (result, output(&mut tls))
        };
        let (result, said) = refused(&mut b"gridlink and more".to_vec());
        assert!(result.is_err() && said == b"no");

        // A client that shows no key at all, with the newest TLS and with 1.2.
        let provider = Arc::new(cryptography());
        let roots = TrustedAuthorities::read(certificate::authorities(&secret).unwrap().as_bytes()).unwrap().roots;
        for versions in [&[&rustls::version::TLS13][..], &[&rustls::version::TLS12]] {
            let config = rustls::ClientConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(versions)
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_no_client_auth();
            let name = ServerName::try_from("gridkv").unwrap();
            let mut client = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
            let (mut tls, mut heard) = (Tls::accept(&door(&keys)).unwrap(), Vec::new());
            let alerted = loop {
                let mut wire = Vec::new();
                assert!(client.write_tls(&mut wire).unwrap() > 0, "it is never content");
                let result = tls.open(&mut wire, &mut heard);
                assert!(!tls.is_up() && heard.is_empty());
                client.read_tls(&mut &output(&mut tls)[..]).unwrap();
                let heard = client.process_new_packets();
                if result.is_err() {
                    break heard;
                }
                // The node may first ask for another key exchange.
                heard.unwrap();
            };
            assert!(matches!(alerted, Err(TlsLibraryError::AlertReceived(_))), "{alerted:?}");
        }

        // Our own first words, thrown back at us.
        let mut dialer = Tls::dial(&keys, ANYWHERE).unwrap();
        let mut hello = output(&mut dialer);
        assert!(dialer.open(&mut hello, &mut Vec::new()).is_err() && !dialer.is_up());
    }

    #[test]
    fn clients_without_encryption_are_served_where_they_may() {
        let secret = ClusterSecret::random().unwrap();
        let made = certificate::made_from(&secret, &["localhost".into()], None, SystemTime::now()).unwrap();
        let door = Encryption::Tls { keys: Arc::new(TlsKeys::new(made)), refusal: None };
        let mut bytes = b"PING\r\n".to_vec();
        let mut tls = Tls::accept(&door).unwrap();
        assert_eq!(tls.open(&mut bytes, &mut Vec::new()), Ok(OpenedBytes::Plain));
        assert_eq!(bytes, b"PING\r\n");
    }

    #[test]
    fn a_handshake_without_end_is_cut_off() {
        let (_, mut two) = pair();
        // Fragments of a message that announces 60 KB.
        let mut fragment = vec![0x16, 3, 1, 0x40, 0, 1, 0, 0xea, 0x60];
        fragment.resize(RECORD_HEAD + 0x4000, 0);
        let mut sent = 0;
        while two.open(&mut fragment.clone(), &mut Vec::new()).is_ok() {
            sent += fragment.len();
            assert!(sent <= 2 * MOST_GREETING);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn the_same_bytes_come_out_however_they_are_cut(
            cuts in proptest::collection::vec(1usize..20_000, 1..8),
            lengths in proptest::collection::vec(1usize..100_000, 1..5),
        ) {
            let (mut one, mut two) = pair();
            let (mut sent, mut heard) = (Vec::new(), Vec::new());
            for len in lengths {
                let bytes: Vec<u8> = (0..len).map(|at| (at * 31 + len) as u8).collect();
                sent.extend_from_slice(&bytes);
                one.put(bytes);
                heard.append(&mut talk(&mut one, &mut two, &cuts).unwrap()[1]);
                prop_assert!(one.on_sent().is_some());
            }
            prop_assert!(sent == heard);
        }

        #[test]
        fn bytes_that_were_changed_are_never_heard(at: prop::sample::Index, bit in 0u8..8) {
            let (mut one, mut two) = pair();
            greet(&mut one, &mut two);
            one.put(b"pay 7".to_vec());
            let mut wire = output(&mut one);
            let at = at.index(wire.len());
            wire[at] ^= 1 << bit;
            prop_assert!(hear(&mut two, &mut wire).map_or(true, |(heard, eof)| heard.is_empty() && !eof));
        }
    }
}
