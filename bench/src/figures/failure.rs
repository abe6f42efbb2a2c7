//! Why a measurement failed. Each text names the attempt, the server, and the remedy.

use std::io;
use std::net::SocketAddr;

use gridkv_net::ring::RingError;

/// A run without a result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunFailure {
    /// The command line asks for something impossible.
    #[error("{0}")]
    Usage(String),
    /// The generator could not make a socket ring on this machine.
    #[error("the generator's sockets: {0}")]
    Ring(#[from] RingError),
    /// Nothing answers at that address.
    #[error("cannot connect to {addr}: {source}")]
    Connect { addr: SocketAddr, source: io::Error },
    /// No answer came in time.
    #[error("{addr} did not {what} within {seconds} s")]
    Slow { addr: SocketAddr, what: &'static str, seconds: u64 },
    /// The server refused the connection or the password.
    #[error("{addr} refused: {reply}")]
    Refused { addr: SocketAddr, reply: String },
    /// The server closed a connection during the run.
    #[error("{addr} closed a connection under load: {reason}")]
    HungUp { addr: SocketAddr, reason: String },
    /// The server sent an invalid reply.
    #[error("{addr} sent what is no reply: {what}")]
    Malformed { addr: SocketAddr, what: String },
    /// A program could not be run.
    #[error("{program}: {what}")]
    Program { program: String, what: String },
    /// The operating system reported an error.
    #[error("{doing}: {source}")]
    Io { doing: String, source: io::Error },
    /// An idle node answered too late in these cases.
    #[error("an idle node answers too late: {0}")]
    Late(String),
    /// A run found a broken promise, and has already reported which one.
    #[error("a promise was broken")]
    Broken,
    /// A store in this process answered a read of this key with no value, or with that of another key.
    #[cfg(feature = "embedded")]
    #[error("a read of {0} did not return a value that was written for it")]
    WrongValue(String),
    /// The embedded engine failed.
    #[cfg(feature = "embedded")]
    #[error("the embedded node: {0}")]
    Embedded(#[from] gridkv::Error),
}

impl RunFailure {
    pub(crate) fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> RunFailure {
        // Converted to text only in case of an error, because this is also used where errors are very rare.
        move |source| RunFailure::Io { doing: doing.into(), source }
    }
}
