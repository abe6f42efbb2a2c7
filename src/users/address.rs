//! Who and where a client is, as logs and `CLIENT LIST` name it.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use gridkv_engine::Millis;

/// One end of a client's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClientAddress {
    Tcp(SocketAddr),
    /// The path of the node's Unix socket, for both ends.
    Unix(Arc<str>),
    /// No connection of this node, but this sender.
    Inside(&'static str),
}

/// A client in the slow log, in `ACL LOG` and in the node's log.
#[derive(Clone, Debug)]
pub(crate) struct ClientLabel {
    /// As in `CLIENT ID`; 0 if it has no connection.
    pub(crate) id: u64,
    pub(crate) addr: ClientAddress,
    /// Set by `CLIENT SETNAME`; otherwise empty.
    pub(crate) name: String,
    /// When it connected.
    pub(crate) since: Option<Millis>,
}

/// The application that embeds the node.
pub(crate) static APPLICATION: ClientLabel =
    ClientLabel { id: 0, addr: ClientAddress::Inside("application"), name: String::new(), since: None };
/// A client of the cluster, to the primary that runs its commands and does not know it.
pub(crate) static OF_CLUSTER: ClientLabel =
    ClientLabel { id: 0, addr: ClientAddress::Inside("cluster"), name: String::new(), since: None };

impl ClientAddress {
    /// Whether its bytes cross no network.
    pub(crate) fn is_on_this_machine(&self) -> bool {
        match self {
            ClientAddress::Tcp(addr) => addr.ip().to_canonical().is_loopback(),
            ClientAddress::Unix(_) | ClientAddress::Inside(_) => true,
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
            ClientAddress::Inside(sender) => write!(f, "{sender}:0"),
        }
    }
}
