//! The settings that decide which kind of Redis a client meets: one server, a Redis Cluster, or a Sentinel.
//!
//! Not here: the replies that follow from them (`commands/info.rs`, `commands/cluster.rs`, `commands/sentinel/`).

use super::Config;
use crate::error::ConfigError;

/// Which kind of Redis server a node says that it is. It serves all keys and databases in any case.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ServerMode {
    /// Also answers the clients of Redis Sentinel; and those of Redis Cluster, if the node has a
    /// [cluster](Config::cluster) or ports for its cores.
    Auto,
    /// One plain server, however many nodes there are. Clients of Redis Cluster cannot connect.
    Standalone,
    /// `Auto` with [`Config::core_ports`]. Otherwise the mode that the node's directory remembers, or that of the
    /// cluster which it joins. A new cluster is `Standalone`.
    #[default]
    Inherited,
}

impl ServerMode {
    /// As the setting is written.
    pub(crate) fn word(self) -> &'static str {
        match self {
            ServerMode::Auto => "auto",
            ServerMode::Standalone => "standalone",
            ServerMode::Inherited => "",
        }
    }
}

impl Config {
    /// The mode that the settings ask for, if they ask for one.
    pub(crate) fn named_mode(&self) -> Option<ServerMode> {
        match self.server_mode {
            ServerMode::Inherited => (self.core_ports != 0).then_some(ServerMode::Auto),
            named => Some(named),
        }
    }

    /// The mode in force.
    pub(crate) fn mode(&self) -> ServerMode {
        self.named_mode().unwrap_or(self.inherited_mode)
    }

    /// Whether the node has a cluster, and lets clients know.
    pub(crate) fn shows_cluster(&self) -> bool {
        self.cluster.is_some() && self.mode() == ServerMode::Auto
    }

    /// Whether the ports for data answer `SENTINEL`.
    pub(crate) fn shows_sentinel(&self) -> bool {
        self.mode() == ServerMode::Auto
            || !self.sentinel_name.is_empty()
            || self.sentinel_listen.or(self.advertise_sentinel).is_some()
            || self.sentinel_password.is_some()
    }

    /// The name under which Sentinel clients ask for a node.
    pub(crate) fn master_name(&self) -> &str {
        if self.sentinel_name.is_empty() { "mymaster" } else { &self.sentinel_name }
    }

    /// The name to which clients are sent, if there is one.
    pub(crate) fn hostname(&self) -> Option<String> {
        Some(self.advertise_hostname.clone()).filter(|name| !name.is_empty())
    }

    pub(crate) fn validate_appearance(&self) -> Result<(), ConfigError> {
        // Clients split the message `+switch-master` at spaces.
        let name = &self.sentinel_name;
        if name.len() > 128 || name.contains(|it: char| it.is_whitespace() || it.is_control()) {
            return Err(ConfigError::new("sentinel_name", "a name is one word of at most 128 bytes")
                .with_hint("for example `mymaster`"));
        }
        if self.server_mode == ServerMode::Standalone && self.core_ports != 0 {
            let problem = "`standalone` turns away the clients of Redis Cluster, for which `core_ports` is set";
            return Err(ConfigError::new("server_mode", problem).with_hint("leave one of the two out"));
        }
        if !(1..=4).contains(&self.search_default_dialect) {
            return Err(ConfigError::new("search_default_dialect", "argument must be between 1 and 4 inclusive"));
        }
        let host = &self.advertise_hostname;
        if host.len() > 253 || !host.chars().all(|it| it.is_ascii_alphanumeric() || "-._".contains(it)) {
            return Err(ConfigError::new("advertise_hostname", format!("{host:?} is not a host name"))
                .with_hint("write a name without a port, such as `node1.redis.example`"));
        }
        self.validate_sentinel_port()
    }

    fn validate_sentinel_port(&self) -> Result<(), ConfigError> {
        if let Some(addr) = self.advertise_sentinel.filter(|addr| addr.ip().is_unspecified() || addr.port() == 0) {
            return Err(ConfigError::new("advertise_sentinel", format!("{addr} is not an address to connect to"))
                .with_hint("give the address and port at which clients reach `sentinel_listen`"));
        }
        if self.sentinel_password.as_ref().is_some_and(|password| password.as_bytes().is_empty()) {
            return Err(ConfigError::new("sentinel_password", "an empty password protects nothing")
                .with_hint("choose a password, or leave the setting out to ask for none"));
        }
        let Some(own) = self.sentinel_listen else { return Ok(()) };
        let refuse = |problem: String, hint| Err(ConfigError::new("sentinel_listen", problem).with_hint(hint));
        let peer = self.peer_port();
        for (name, addr) in [("listen", self.listen), ("http", self.http), ("peer_listen", peer)] {
            let Some(addr) = addr.filter(|addr| addr.port() == own.port() && own.port() != 0) else { continue };
            if addr.ip() == own.ip() || addr.ip().is_unspecified() || own.ip().is_unspecified() {
                return refuse(format!("`{name}` already uses {addr}"), "choose another port, such as 26379");
            }
        }
        match self.listen {
            None => refuse("this node has no port to send Sentinel clients to".into(), "set `listen`, too"),
            Some(_) if self.hostname().is_some() => Ok(()),
            Some(listen) if listen.ip().is_unspecified() && peer.is_none() && self.advertise_client.is_none() => {
                refuse(
                    format!("Sentinel clients cannot be sent to {}", listen.ip()),
                    "set `advertise_client` to the address at which clients reach this node",
                )
            }
            Some(_) => Ok(()),
        }
    }
}
