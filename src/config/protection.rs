//! Whether strangers could get at the data through one of a node's ports.
//!
//! Not here: the users and their rights (`users/`), and the keys (`node/keys.rs`).

use std::net::SocketAddr;

use super::{Config, LinkProtection, TlsMode};
use crate::error::ConfigError;

/// Whether other machines may be able to connect to `addr`. Nothing else is guessed about the network: containers and
/// tunnels make a friend look like a stranger, and a stranger like a friend.
fn is_reachable(addr: &SocketAddr) -> bool {
    !addr.ip().to_canonical().is_loopback()
}

impl Config {
    /// Checks that something protects each port that other machines can reach, unless `insecure` allows the contrary.
    pub(crate) fn validate_protection(&self) -> Result<(), ConfigError> {
        // Whether a file of users lets anybody in is known when it has been read.
        let needs_login = self.requirepass.is_some() || self.aclfile.is_some();
        if self.insecure {
            return Ok(());
        }
        self.find_open_port(needs_login).and_then(|()| self.find_way_around(self.requirepass.is_some()))
    }

    /// Fails if other machines can reach a port that nothing protects. Clients may or may not have to log in.
    pub(crate) fn find_open_port(&self, needs_login: bool) -> Result<(), ConfigError> {
        let is_protected = needs_login || self.client_certificates() == TlsMode::Required;
        if let Some(listen) = self.listen.filter(|addr| is_reachable(addr) && !is_protected) {
            return Err(ConfigError::new(
                "listen",
                format!("other machines can reach {listen}, and everybody there could read and change all data"),
            )
            .with_hint(
                "set a password with `requirepass_file`, or `tls_clients = required`, or listen on 127.0.0.1; if only \
                 trusted machines can reach the network, as in a private container network, `insecure` opens the port \
                 without a password",
            ));
        }
        let peers = self.peer_port();
        if let Some(peers) = peers.filter(|addr| is_reachable(addr) && self.peers == LinkProtection::Either) {
            return Err(ConfigError::new(
                "peers",
                format!("other machines can reach {peers}, and while this is `either`, everybody there can still join"),
            )
            .with_hint(
                "keep `insecure` until all nodes have been started with the secret; then start them again without both",
            ));
        }
        if let Some(peers) = peers.filter(|addr| is_reachable(addr) && self.secret_file.is_none()) {
            return Err(ConfigError::new(
                "peer_listen",
                format!("other machines can reach {peers}, and everybody there could join and read all data"),
            )
            .with_hint(
                "run `gridkv-node secret > cluster.secret` once, copy the file to every node, and set `secret_file` to \
                 it; or listen on 127.0.0.1, or leave `peer_listen` out; if only trusted machines can reach \
                 the network, as in a private container network, `insecure` opens the port without a secret",
            ));
        }
        Ok(())
    }

    /// Fails if the peer port leads around a login. `is_restricted`: a client who has not logged in may not do
    /// everything. Any user of the machine can reach a port on loopback, and a node that joins gets all data.
    pub(crate) fn find_way_around(&self, is_restricted: bool) -> Result<(), ConfigError> {
        let is_open = self.secret_file.is_none() || self.peers == LinkProtection::Either;
        let needs_login = is_restricted || self.client_certificates() == TlsMode::Required;
        let Some(peers) = self.peer_port().filter(|_| is_open && needs_login) else { return Ok(()) };
        let problem = format!(
            "clients must log in, but a node without the secret could join at {peers}, and read all data without a login"
        );
        Err(ConfigError::new("peer_listen", problem).with_hint(
            "run `gridkv-node secret > cluster.secret` once, copy the file to every node, and set `secret_file` to it; \
             `insecure` accepts the risk, as while a running cluster gets its first secret",
        ))
    }

    /// Turns an open port into a warning, if `insecure` allows it.
    pub(crate) fn tolerate(&self, found: Result<(), ConfigError>) -> Result<(), ConfigError> {
        match found {
            Err(open) if self.insecure => tracing::warn!("insecure: {}", open.problem),
            found => found?,
        }
        Ok(())
    }
}
