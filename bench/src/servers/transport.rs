//! The transport between measured nodes: asking for one, and seeing that the links use it.
//!
//! A link falls back to TCP where QUIC does not come up, so the flag alone proves nothing.

use std::time::Duration;

use gridkv_net::trust::ClusterSecret;

use crate::figures::failure::RunFailure;
use crate::servers::link::ServerAnswer;
use crate::servers::nodes::NodeProcesses;

/// Time limit until links that have fallen back use their transport again.
const PATIENCE: Duration = Duration::from_secs(60);

/// A value of `--peer-transport`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum LinkTransport {
    Tcp,
    Quic,
    QuicCubic,
}

impl LinkTransport {
    pub(crate) fn name(self) -> &'static str {
        match self {
            LinkTransport::Tcp => "tcp",
            LinkTransport::Quic => "quic",
            LinkTransport::QuicCubic => "quic-cubic",
        }
    }

    /// Gives the nodes this transport and a secret. QUIC needs one, and TCP is then encrypted like it.
    pub(crate) fn choose(self, nodes: &mut NodeProcesses) -> Result<(), RunFailure> {
        let secret = ClusterSecret::random().map_err(|error| RunFailure::Usage(error.to_string()))?;
        nodes.set_file("--secret-file", &secret.to_file())?;
        nodes.set("--peer-transport", self.name());
        Ok(())
    }

    /// The links on this transport, and all links, in a node's `INFO`.
    fn links(self, info: &str) -> [u64; 2] {
        let counts = info.lines().filter_map(|line| line.strip_prefix("peer_links_")?.split_once(':'));
        let counts = counts.filter_map(|(name, count)| Some((name, count.parse::<u64>().ok()?)));
        counts.fold([0; 2], |[own, all], (name, count)| [if name == self.name() { count } else { own }, all + count])
    }

    /// Waits until each running node has links, and all of them use this transport. Returns their number.
    pub(crate) fn wait_until_used(self, nodes: &NodeProcesses) -> Result<u64, RunFailure> {
        let (live, what) = (nodes.live(), format!("does not have all its links on {}", self.name()));
        let of = |&at: &usize| {
            nodes.wait(PATIENCE, at, &what, || {
                let ServerAnswer::Value(info) = nodes.call(at, &[b"INFO", b"cluster"])? else { return None };
                let [own, all] = self.links(&String::from_utf8_lossy(&info));
                (own == all && own + 1 >= live.len() as u64).then_some(own)
            })
        };
        live.iter().map(of).sum()
    }
}
