//! Which transport carries the links of a node, where it listens, and whether it fits the node's secret.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use gridkv_net::transport::{Tcp, TransportFactory, TransportSecurity};

use super::Config;
use crate::error::ConfigError;

const QUIC: [&str; 2] = ["quic", "quic-cubic"];
/// What Linux takes for the shortest retransmission timeout, if it ticks 1000 times a second.
const MIN_RTO: RangeInclusive<Duration> = Duration::from_millis(2)..=Duration::from_millis(200);

impl Config {
    /// The transport to which links move; `None` if they stay on TCP, or there are none.
    pub(crate) fn chosen_transport(&self) -> Option<&dyn TransportFactory> {
        self.transports
            .get(&self.peer_transport)
            .filter(|chosen| chosen.name() != Tcp::NAME && self.peer_port().is_some())
    }

    /// Whether the cores run a backend or a transport of the application.
    pub(crate) fn has_outside_code(&self) -> bool {
        !(super::BUILT_IN.contains(&self.backend.as_str()) || super::is_on_disk(&self.backend))
            || self.chosen_transport().is_some_and(|chosen| !QUIC.contains(&chosen.name()))
    }

    /// Whether the chosen transport shows to strangers what the secret should hide.
    pub(crate) fn is_transport_open(&self) -> bool {
        self.secret_file.is_some() && self.chosen_transport().is_some_and(|it| it.security() == TransportSecurity::Open)
    }

    /// That is no error: a node may go back to TCP by one flag, and keep its file.
    pub(crate) fn ignores_quic_ports(&self) -> bool {
        self.quic_ports != 0 && self.chosen_transport().is_none_or(|chosen| !QUIC.contains(&chosen.name()))
    }

    pub(super) fn validate_transport(&self) -> Result<(), ConfigError> {
        let name = &self.peer_transport;
        let wrong =
            |problem: String, hint: &str| Err(ConfigError::new("peer_transport", problem).with_hint(hint.to_owned()));
        if let Some(name) = self.transports.misnamed() {
            let hint = "use 1 to 32 lower-case ASCII letters, digits, `-` and `_`, and not `tcp`";
            return wrong(format!("a transport cannot have the name {name:?}"), hint);
        }
        if self.transports.get(name).is_none() {
            let hint = match name.as_str() {
                name if QUIC.contains(&name) => "turn on the feature `quic` of the crate `gridkv`".to_owned(),
                _ => format!("the transports are {}", self.transports.names().collect::<Vec<_>>().join(", ")),
            };
            return wrong(format!("there is no transport {name:?}"), &hint);
        }
        let needs_secret = self.chosen_transport().is_some_and(|it| it.security() == TransportSecurity::NeedsSecret);
        if needs_secret && self.secret_file.is_none() {
            let hint = "run `gridkv-node secret > cluster.secret` once, copy the file to every node, and set \
                        `secret_file` to it; or choose `tcp`";
            return wrong(format!("`{name}` needs the cluster's secret"), hint);
        }
        if self.is_transport_open() && !self.insecure {
            let hint =
                "choose another transport; if only trusted machines can reach the network, `insecure` allows this one";
            return wrong(format!("this node has a secret, but `{name}` neither authenticates nor encrypts"), hint);
        }
        if !self.peer_tcp_min_rto.is_zero() && !MIN_RTO.contains(&self.peer_tcp_min_rto) {
            let problem = format!("{:?} is not between 2ms and 200ms", self.peer_tcp_min_rto);
            return Err(ConfigError::new("peer_tcp_min_rto", problem).with_hint("`0` leaves the kernel's times"));
        }
        Ok(())
    }

    /// Where the chosen transport of a core listens, on a node that listens for peers at `peer`. Port 0 means any.
    ///
    /// # Errors
    /// The core's port does not exist, or is that of gossip.
    pub(crate) fn transport_address(&self, mut peer: SocketAddr, core: u16) -> Result<SocketAddr, ConfigError> {
        let first = self.quic_ports;
        let wrong = |why| Err(ConfigError::new("quic_ports", why).with_hint("choose a range of free UDP ports"));
        match first.checked_add(core) {
            _ if first == 0 || !QUIC.contains(&self.peer_transport.as_str()) => peer.set_port(0),
            None => return wrong(format!("each core needs a port from {first} on, and the last port is 65535")),
            Some(port) if port == peer.port() => return wrong(format!("core {core} would get {port}, the peer port")),
            Some(port) => peer.set_port(port),
        }
        Ok(peer)
    }
}
