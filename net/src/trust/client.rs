//! TLS for tools that connect to a node: they trust the certificate of its cluster, and look for its name or address.

mod primary;

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::authorities::{ServerKind, TrustedAuthorities};
use super::fault::certificate_fault;
use super::{ClusterSecret, TlsKeySet, TrustError, cryptography, identity, internal};

/// The servers that a tool trusts.
#[derive(Clone)]
pub struct TrustedServers(Arc<ClientConfig>);

/// An encrypted connection. It blocks like the socket below it.
#[derive(Debug)]
pub struct TlsStream(StreamOwned<ClientConnection, TcpStream>);

impl std::fmt::Debug for TrustedServers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TrustedServers(..)")
    }
}

impl TrustedServers {
    /// Trusts the authorities in a PEM file, such as `gridkv-node secret ca` prints it.
    ///
    /// # Errors
    /// The text contains no certificate of an authority.
    pub fn new(pem: &[u8]) -> Result<TrustedServers, TrustError> {
        TrustedServers::made(pem, None, ServerKind::Node)
    }

    /// The same for a client that shows a certificate of its own: the texts of two PEM files.
    ///
    /// # Errors
    /// As [`TrustedServers::new`]; or the certificate and its key cannot be used.
    pub fn with_certificate(pem: &[u8], certificate: &[u8], key: &[u8]) -> Result<TrustedServers, TrustError> {
        TrustedServers::made(pem, Some((certificate, key)), ServerKind::Node)
    }

    /// Trusts the peer ports of the nodes that have this secret, and proves it to them.
    pub(crate) fn of_members(secret: &ClusterSecret) -> Result<TrustedServers, TrustError> {
        Ok(TrustedServers(secret.link_keys()?.client.expect("nodes dial each other")))
    }

    fn made(pem: &[u8], own: Option<(&[u8], &[u8])>, kind: ServerKind) -> Result<TrustedServers, TrustError> {
        let config = ClientConfig::builder_with_provider(Arc::new(cryptography()))
            .with_safe_default_protocol_versions()
            .map_err(|_| internal("TLS"))?
            .dangerous()
            .with_custom_certificate_verifier(TrustedAuthorities::read(pem)?.for_servers(kind)?);
        let config = match own {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => {
                let shown = SingleCertAndKey::from(identity::from_files(certificate, key)?);
                config.with_client_cert_resolver(Arc::new(shown))
            }
        };
        Ok(TrustedServers(Arc::new(config)))
    }

    /// Begins TLS on a new connection to `host`, a name or an address.
    ///
    /// # Errors
    /// The server does not speak TLS, or its certificate is not one for `host` that is trusted.
    pub fn connect(&self, host: &str, mut stream: TcpStream) -> io::Result<TlsStream> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))?;
        let mut conn = ClientConnection::new(self.0.clone(), name).map_err(io::Error::other)?;
        while conn.is_handshaking() {
            conn.complete_io(&mut stream)?;
        }
        Ok(TlsStream(StreamOwned::new(conn, stream)))
    }

    /// What is wrong and what helps, if [`TrustedServers::connect`] has refused the certificate of a node.
    pub fn fault_of_node(error: &io::Error) -> Option<TrustError> {
        let rustls::Error::InvalidCertificate(why) = error.get_ref()?.downcast_ref()? else { return None };
        let trust = "give --tls the authority of this cluster, or the node's certificate if it is self-signed";
        let name = "use a name in the node's certificate as its address; the node's flag --tls-names adds names";
        let TrustError { problem, hint } = certificate_fault(why, trust, name);
        Some(TrustError::new(format!("the node's certificate {problem}"), hint))
    }

    /// The same trust for connections of a [`crate::ring::Ring`].
    pub fn keys(&self) -> TlsKeySet {
        TlsKeySet { server: None, client: Some(self.0.clone()), members: None, judge: None }
    }
}

/// Bytes that are read from a socket at once.
const READ: usize = 32 << 10;

/// The end of a [`TlsStream`] that is written to.
#[derive(Debug)]
pub struct TlsWriter {
    conn: Arc<Mutex<ClientConnection>>,
    socket: TcpStream,
    wire: Vec<u8>,
}

/// The end of a [`TlsStream`] that is read from.
#[derive(Debug)]
pub struct TlsReader {
    conn: Arc<Mutex<ClientConnection>>,
    socket: TcpStream,
    wire: Box<[u8]>,
    /// Opened bytes that were not read yet, from `at` on.
    plain: Vec<u8>,
    at: usize,
}

impl TlsStream {
    /// The two ends, for two threads. Reading waits for as long as it takes.
    ///
    /// # Errors
    /// The socket cannot be shared.
    pub fn split(self) -> io::Result<(TlsWriter, TlsReader)> {
        let (mut conn, socket) = self.0.into_parts();
        socket.set_read_timeout(None)?;
        // What was opened already, and not read.
        let mut plain = Vec::new();
        take_plain(&mut conn, &mut plain)?;
        let (conn, copy) = (Arc::new(Mutex::new(conn)), socket.try_clone()?);
        let writer = TlsWriter { conn: conn.clone(), socket: copy, wire: Vec::new() };
        Ok((writer, TlsReader { conn, socket, wire: vec![0; READ].into(), plain, at: 0 }))
    }
}

/// Appends all bytes that are opened.
fn take_plain(conn: &mut ClientConnection, plain: &mut Vec<u8>) -> io::Result<()> {
    match conn.reader().read_to_end(plain) {
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => Ok(()),
    }
}

// Neither end holds the lock while it waits for the socket.
impl Write for TlsWriter {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        let written = {
            let conn = &mut *self.conn.lock().unwrap_or_else(PoisonError::into_inner);
            let written = conn.writer().write(buf)?;
            while conn.wants_write() {
                conn.write_tls(&mut self.wire)?;
            }
            written
        };
        self.socket.write_all(&self.wire)?;
        self.wire.clear();
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

impl Read for TlsReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        while self.at == self.plain.len() {
            self.plain.clear();
            self.at = 0;
            let len = self.socket.read(&mut self.wire)?;
            if len == 0 {
                return Ok(0);
            }
            let conn = &mut *self.conn.lock().unwrap_or_else(PoisonError::into_inner);
            let mut wire = &self.wire[..len];
            while !wire.is_empty() {
                conn.read_tls(&mut wire)?;
                conn.process_new_packets().map_err(io::Error::other)?;
                take_plain(conn, &mut self.plain)?;
            }
        }
        let len = (&self.plain[self.at..]).read(buf)?;
        self.at += len;
        Ok(len)
    }
}

impl Read for TlsStream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read(buf)
    }
}

impl Write for TlsStream {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.0.write(buf)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
