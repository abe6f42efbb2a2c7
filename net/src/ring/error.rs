//! Errors before data flows, with texts that tell an operator what to change.
//!
//! After any of these errors the ring is unchanged. Errors of one connection are not here; they arrive as
//! [`super::RingEvent::Closed`].

use std::io;
use std::net::SocketAddr;

/// A ring could not be made, or a socket not opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RingError {
    /// The kernel refuses io_uring to this process. Start it where io_uring is allowed.
    #[error("io_uring is forbidden here: {why} ({source})")]
    Forbidden {
        /// The setting that probably forbids it, and how to change it.
        why: String,
        /// The kernel's error.
        source: io::Error,
    },
    /// The kernel lacks features that the ring needs. Use Linux 6.1 or newer.
    #[error("this kernel ({release}) is too old for the socket ring: it needs Linux 6.1 or newer ({source})")]
    TooOld {
        /// The kernel's release name.
        release: String,
        /// The kernel's error.
        source: io::Error,
    },
    /// The kernel refused memory for the ring.
    #[error(
        "the socket ring got no memory for {what} ({source}); raise the locked-memory limit (`ulimit -l`, now {memlock}) \
         or the container's memory limit, or ask for fewer buffers"
    )]
    Memory {
        /// The purpose of the memory.
        what: &'static str,
        /// The limit on locked memory in words.
        memlock: String,
        /// The kernel's error.
        source: io::Error,
    },
    /// Another step of the setup failed.
    #[error("the socket ring could not {what} ({source})")]
    Setup {
        /// The step that failed.
        what: &'static str,
        /// The kernel's error.
        source: io::Error,
    },
    /// Another process listens there. Choose another port, or stop that process.
    #[error("address {addr} is already in use")]
    AddressInUse {
        /// The requested address.
        addr: SocketAddr,
    },
    /// Listening on the address failed.
    #[error("cannot listen on {addr} ({source})")]
    Listen {
        /// The requested address.
        addr: SocketAddr,
        /// The kernel's error.
        source: io::Error,
    },
    /// No socket could be made for an outgoing connection. Errors of connecting arrive as
    /// [`super::RingEvent::Closed`].
    #[error("no socket to connect to {addr} ({source})")]
    Socket {
        /// The address to connect to.
        addr: SocketAddr,
        /// The kernel's error.
        source: io::Error,
    },
    /// The ring has its maximum number of connections.
    #[error("the ring holds its {limit} connections already")]
    TooManyConnections {
        /// The configured limit.
        limit: u32,
    },
    /// The configuration is invalid.
    #[error("ring configuration: {0}")]
    Config(&'static str),
}
