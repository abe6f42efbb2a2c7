//! One connection to the primary: dialling, TLS, logging in, and reading with an eye on the order to stop.
//!
//! ```text
//!   AUTH [user] password ─▶ PING ─▶ is it a cluster? ─▶ REPLCONF listening-port, capa, version ─▶ ready for PSYNC
//! ```
//!
//! Files of certificates are read for each connection, so renewed ones need no order.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_net::feed::{FeedPart, FeedReply, read_part};
use gridkv_net::resp::encode_command;
use gridkv_net::text;
use gridkv_net::trust::client::{TlsStream, TrustedServers};

use super::failure::LinkError;
use super::refusals::PrimaryRefusal;
use super::{LinkSettings, LinkTls, PrimaryLink};
use crate::clock::unix_ms;

/// How long connecting may take, and each step of the handshake of TLS.
const CONNECTING: Duration = Duration::from_secs(5);
/// The thread looks this often whether it must stop.
pub(super) const LOOK: Duration = Duration::from_millis(100);
/// A primary that is silent for this long is gone. It sends a PING every ten seconds.
const SILENCE: Duration = Duration::from_secs(60);
/// Longest line of an answer.
const LONGEST_LINE: u64 = 1 << 10;
/// Bytes that are read from the primary at once.
pub(super) const CHUNK: usize = 256 << 10;
/// Valkey sends no snapshot with types that are newer than the version of its replica. This one's are all known here.
const VALKEY_VERSION: &[u8] = b"9.1.0";
/// Where Debian, Red Hat, and Alpine and macOS keep the authorities of the system.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];
/// Most bytes of a file with certificates.
const LONGEST_PEM: u64 = 4 << 20;

const LOG_IN: &str = "set masterauth, and masteruser if the primary has users (Redis 6 and later)";
const RIGHTS: &str = "the user that masteruser names needs the rights +psync +replconf +ping";

/// Reads from the primary, and looks now and then whether the thread must stop.
pub(super) struct PrimarySocket {
    socket: TcpStream,
    /// Has a copy of the socket.
    tls: Option<TlsStream>,
    link: Arc<PrimaryLink>,
    heard: Instant,
}

pub(super) type PrimaryReader = BufReader<PrimarySocket>;

impl PrimarySocket {
    /// Reads what has arrived; 0 if nothing comes within [`LOOK`].
    pub(super) fn look(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        if self.link.is_stopping() {
            return Err(io::Error::other("this node was told to stop"));
        }
        let read = match &mut self.tls {
            Some(tls) => tls.read(bytes),
            None => self.socket.read(bytes),
        };
        let closed = || io::Error::new(ErrorKind::UnexpectedEof, "the primary has closed the connection");
        match read {
            Ok(0) => Err(closed()),
            Ok(len) => {
                self.heard = Instant::now();
                self.link.heard.store(unix_ms(), Ordering::Relaxed);
                Ok(len)
            }
            Err(error) => match error.kind() {
                ErrorKind::WouldBlock | ErrorKind::TimedOut if self.heard.elapsed() > SILENCE => {
                    Err(ErrorKind::TimedOut.into())
                }
                ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted => Ok(0),
                ErrorKind::UnexpectedEof => Err(closed()),
                _ => Err(error),
            },
        }
    }

    /// Sends a command.
    pub(super) fn send(&mut self, words: &[&[u8]]) -> Result<(), LinkError> {
        let bytes = encode_command(words);
        let sent = match &mut self.tls {
            Some(tls) => tls.write_all(&bytes).and_then(|()| tls.flush()),
            None => self.socket.write_all(&bytes),
        };
        sent.map_err(|error| LinkError::Io("writing to the primary", error))
    }
}

impl Read for PrimarySocket {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.look(bytes)? {
                0 => {}
                len => {
                    self.link.copied_bytes.fetch_add(len as u64, Ordering::Relaxed);
                    return Ok(len);
                }
            }
        }
    }
}

impl Drop for PrimarySocket {
    fn drop(&mut self) {
        // The primary learns it at once, even if a copy of the socket is left.
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

/// Connects, logs in, and says what this node understands. `listens` is the port that the primary shows for it.
pub(super) fn open(link: &Arc<PrimaryLink>, settings: &LinkSettings, listens: u16) -> Result<PrimaryReader, LinkError> {
    let trusted = settings.tls.as_ref().map(|tls| Ok::<_, LinkError>((trust(tls)?, tls))).transpose()?;
    let socket = dial(link)?;
    let connecting = |error| LinkError::Io("connecting", error);
    let set = socket.set_read_timeout(Some(CONNECTING)).and_then(|()| socket.set_write_timeout(Some(SILENCE)));
    set.and_then(|()| socket.set_nodelay(true)).map_err(connecting)?;
    let mut tls = None;
    if let Some((trusted, LinkTls { name, .. })) = trusted {
        let name = if name.is_empty() { &link.host } else { name };
        let begun = trusted.connect(name, socket.try_clone().map_err(connecting)?);
        let no_tls = "if that port speaks no TLS, name the primary's tls-port, or CONFIG SET tls-replication no";
        tls = Some(begun.map_err(|error| tls_failure(&error, no_tls))?);
    }
    socket.set_read_timeout(Some(LOOK)).map_err(connecting)?;
    let mut primary =
        BufReader::with_capacity(CHUNK, PrimarySocket { socket, tls, link: link.clone(), heard: Instant::now() });
    greet(&mut primary, settings, listens)?;
    Ok(primary)
}

fn dial(link: &PrimaryLink) -> Result<TcpStream, LinkError> {
    let found = (link.host.trim_matches(['[', ']']), link.port).to_socket_addrs();
    let mut last = io::Error::new(ErrorKind::NotFound, "the name has no address");
    for addr in found.map_err(|error| LinkError::Io("looking up the primary", error))? {
        match TcpStream::connect_timeout(&addr, CONNECTING) {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(LinkError::Io("connecting", last))
}

/// Reads the files for TLS.
fn trust(tls: &LinkTls) -> Result<TrustedServers, LinkError> {
    let wrong = |problem: String, hint| LinkError::Setup { problem: format!("TLS: {problem}"), hint };
    let read = |path: &Path, hint| {
        let read = text::read_bytes(path, LONGEST_PEM);
        read.map_err(|error| wrong(format!("{}: {error}", path.display()), hint))
    };
    let authority = "set tls-ca-cert-file to the PEM file of the primary's authority";
    let of_system = || SYSTEM_AUTHORITIES.into_iter().map(PathBuf::from).find(|path| path.exists());
    let path = tls.ca.clone().or_else(of_system);
    let authorities = read(&path.ok_or_else(|| wrong("the system has no authorities".into(), authority))?, authority)?;
    let both = "set tls-client-cert-file and tls-client-key-file to the PEM files of a certificate and its key";
    let own = match (&tls.cert, &tls.key) {
        (Some(cert), Some(key)) => Some((read(cert, both)?, read(key, both)?)),
        (None, None) => None,
        _ => return Err(wrong("the client's certificate or its key is missing".into(), both)),
    };
    let own = own.as_ref().map(|(cert, key)| (&cert[..], &key[..]));
    TrustedServers::of_primary(&authorities, own, tls.ca.is_some()).map_err(|error| {
        let file =
            if TrustedServers::new(&authorities).is_err() { "tls-ca-cert-file" } else { "the client's certificate" };
        wrong(format!("{file}: {}", error.problem), error.hint)
    })
}

/// Says why TLS has failed. `otherwise` is the hint if the primary has not told why.
fn tls_failure(error: &io::Error, otherwise: &'static str) -> LinkError {
    let (problem, hint) = match TrustedServers::fault_of_primary(error) {
        Some(known) => (known.problem, known.hint),
        None if error.kind() == ErrorKind::WouldBlock => ("the primary does not answer".to_owned(), otherwise),
        None => (error.to_string(), otherwise),
    };
    LinkError::Setup { problem: format!("TLS: {problem}"), hint }
}

fn greet(primary: &mut PrimaryReader, settings: &LinkSettings, listens: u16) -> Result<(), LinkError> {
    let refused = |answer: String, hint| LinkError::Setup { problem: LinkError::Refused(answer).to_string(), hint };
    if let Some(password) = &settings.password {
        let (user, password) = (settings.user.as_bytes(), password.as_bytes());
        let words: &[&[u8]] = if user.is_empty() { &[b"AUTH", password] } else { &[b"AUTH", user, password] };
        let answer = ask_first(primary, words)?;
        if PrimaryRefusal::of(&answer).is_some_and(|why| why != PrimaryRefusal::HasNoPassword) {
            // The error about an unknown command quotes its arguments.
            let told = answer.split(", with args").next().unwrap_or_default();
            return Err(refused(told.to_owned(), LOG_IN));
        }
    }
    let answer = ask_first(primary, &[b"PING"])?;
    match PrimaryRefusal::of(&answer) {
        None | Some(PrimaryRefusal::NeedsRight | PrimaryRefusal::NoSuchCommand) => {}
        Some(PrimaryRefusal::NeedsLogin) => return Err(refused(answer, LOG_IN)),
        Some(_) => return Err(LinkError::Refused(answer)),
    }
    let is_cluster = is_cluster(primary)?;
    if is_cluster == Some(true) {
        let hint = "to move all keys, import a snapshot of each primary";
        tracing::warn!(hint, "the primary is a node of a Redis Cluster: only the keys of its own slots are copied");
    } else if settings.shows_cluster && is_cluster == Some(false) {
        let hint = "unless you will use cluster clients, start the nodes with --server-mode standalone";
        tracing::warn!(hint, "the primary is no Redis Cluster, and this node looks like one: programs may miss keys");
    }
    // Older servers refuse what they do not know, and offer less.
    let listens = listens.to_string();
    let offers: [&[&[u8]]; 3] = [
        &[b"REPLCONF", b"listening-port", listens.as_bytes()],
        &[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"],
        &[b"REPLCONF", b"version", VALKEY_VERSION],
    ];
    for words in offers {
        let answer = ask(primary, words)?;
        // It would ignore this node's acknowledgements, and drop it after each copy.
        if PrimaryRefusal::of(&answer) == Some(PrimaryRefusal::NeedsRight) {
            return Err(refused(answer, RIGHTS));
        }
    }
    Ok(())
}

/// Whether the primary is a node of a Redis Cluster; `None` if it does not tell.
fn is_cluster(primary: &mut PrimaryReader) -> Result<Option<bool>, LinkError> {
    // HELLO needs no right. Its reply has lists within lists.
    primary.get_mut().send(&[b"HELLO", b"2"])?;
    let waiting = |error| LinkError::Io("waiting for an answer", error);
    let (mut unread, mut follows_mode, mut found) = (1_usize, false, None);
    while unread > 0 {
        unread -= 1;
        match read_part(primary).map_err(waiting)? {
            FeedPart::List(count) => unread = unread.saturating_add(count),
            FeedPart::Scalar(FeedReply::Value(Some(word))) => {
                found = found.or(follows_mode.then(|| word == b"cluster"));
                follows_mode = word == b"mode";
            }
            FeedPart::Scalar(_) => {}
        }
    }
    if found.is_some() {
        return Ok(found);
    }
    // Before Redis 6 there are neither HELLO nor rights.
    let slot = ask(primary, &[b"CLUSTER", b"KEYSLOT", b""])?;
    let is_none = PrimaryRefusal::of(&slot) == Some(PrimaryRefusal::NoCluster);
    Ok(slot.starts_with(':').then_some(true).or(is_none.then_some(false)))
}

/// The error for a primary that has answered PSYNC with one.
pub(super) fn psync_refused(answer: String) -> LinkError {
    let hint = match PrimaryRefusal::of(&answer) {
        Some(PrimaryRefusal::NeedsRight) => RIGHTS,
        Some(PrimaryRefusal::NeedsLogin) => LOG_IN,
        Some(PrimaryRefusal::IsGridKv) => return LinkError::NoPrimary,
        Some(PrimaryRefusal::NoSuchCommand) => "this server takes no replicas: import a snapshot of it instead",
        _ => return LinkError::Refused(answer),
    };
    LinkError::Setup { problem: LinkError::Refused(answer).to_string(), hint }
}

/// Asks a server that has not shown yet that it speaks this protocol.
fn ask_first(primary: &mut PrimaryReader, words: &[&[u8]]) -> Result<String, LinkError> {
    let is_tls = primary.get_ref().tls.is_some();
    let if_tls = "if that port speaks TLS, CONFIG SET tls-replication yes";
    match ask(primary, words) {
        Ok(answer) if answer.starts_with(['+', '-']) => Ok(answer),
        Ok(_) => Err(LinkError::Setup { problem: "the answer is not that of a Redis server".into(), hint: if_tls }),
        // In TLS 1.3 a server judges the client's certificate after the client has ended the handshake.
        Err(LinkError::Io(_, error)) if is_tls => Err(tls_failure(
            &error,
            "if the primary demands a certificate (tls-auth-clients), set tls-client-cert-file and tls-client-key-file",
        )),
        Err(error) => Err(LinkError::Setup { problem: error.to_string(), hint: if_tls }),
    }
}

/// Sends a command, and returns the line of its answer.
pub(super) fn ask(primary: &mut PrimaryReader, words: &[&[u8]]) -> Result<String, LinkError> {
    primary.get_mut().send(words)?;
    line(primary)
}

/// The next line that is not empty. A primary that is busy sends empty ones.
pub(super) fn line(primary: &mut PrimaryReader) -> Result<String, LinkError> {
    loop {
        let mut bytes = Vec::new();
        let read = primary.by_ref().take(LONGEST_LINE).read_until(b'\n', &mut bytes);
        read.map_err(|error| LinkError::Io("waiting for an answer", error))?;
        let line = String::from_utf8_lossy(bytes.trim_ascii()).into_owned();
        if !line.is_empty() {
            return Ok(line);
        }
    }
}
