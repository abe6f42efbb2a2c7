//! Where a client is, as logs and `CLIENT LIST` name it.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// One end of a client's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientAddress {
    Tcp(SocketAddr),
    /// The path of the node's Unix socket, for both ends.
    Unix(Arc<str>),
}

impl ClientAddress {
    /// Whether its bytes cross no network.
    pub(crate) fn is_on_this_machine(&self) -> bool {
        match self {
            ClientAddress::Tcp(addr) => addr.ip().to_canonical().is_loopback(),
            ClientAddress::Unix(_) => true,
        }
    }
}

impl From<SocketAddr> for ClientAddress {
    fn from(addr: SocketAddr) -> ClientAddress {
        ClientAddress::Tcp(addr)
    }
}

/// As Redis writes it: tools split it at the last colon.
impl fmt::Display for ClientAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientAddress::Tcp(addr) => addr.fmt(f),
            ClientAddress::Unix(path) => write!(f, "{path}:0"),
        }
    }
}
