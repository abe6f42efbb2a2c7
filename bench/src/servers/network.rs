//! A small network on this machine that can be split: a namespace for each node, with two devices.
//!
//! ```text
//!   this process ── clients' bridge ──┬────────┬────────┬── … every node, always
//!                                   node 0   node 1   node 2
//!                   peers' bridge ────┴────────┴────────┘
//!   island ─────────  no node; a split moves the peers' devices of one side here
//! ```
//!
//! Messages between the sides vanish, as behind a broken switch. Hardware addresses are fixed, so that no node can
//! learn from address requests that the other side is gone. Clients reach both sides.
//!
//! If packets between nodes are to be late or lost, a relay (`relay`) takes the place of the peers' bridge.
//!
//! Needs root and `ip` of iproute2. All names contain the number of this process. Everything is removed when
//! [`SplitNetwork`] is dropped. If this process is killed, the remains are in `ip netns list` and `ip link`.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use crate::figures::failure::RunFailure;
use crate::servers::child::find;
use crate::servers::nodes::NodePlace;
use crate::servers::pin;
use crate::servers::relay::{Impairment, PacketRelay};

const CLIENT_PORT: u16 = 7379;
const PEER_PORT: u16 = 7380;

#[derive(Debug)]
pub(crate) struct SplitNetwork {
    pid: u32,
    nodes: usize,
    relay: Option<PacketRelay>,
}

impl SplitNetwork {
    /// Makes a network for that many nodes; with a relay if there is an impairment, even an empty one.
    pub(crate) fn new(nodes: usize, impairment: Option<Impairment>) -> Result<SplitNetwork, RunFailure> {
        if !rustix::process::geteuid().is_root() {
            return Err(RunFailure::Usage("only root can create network namespaces; run this with sudo".into()));
        }
        find("ip")?;
        // From here on, dropping this value removes what was made, even if a later step fails.
        let mut network = SplitNetwork { pid: std::process::id(), nodes, relay: None };
        if let Some(impairment) = impairment {
            let end = |node| (network.device(&format!("p{node}")), network.address(19, 10 + node));
            let relay = PacketRelay::start(&(0..nodes).map(end).collect::<Vec<_>>(), impairment);
            network.relay = Some(relay.map_err(RunFailure::io("making devices with /dev/net/tun"))?);
        }
        for bridge in ["c", "p", "i"] {
            let bridge = network.device(bridge);
            ip(&format!("link add {bridge} type bridge stp_state 0"))?;
            ip(&format!("link set {bridge} up"))?;
        }
        ip(&format!("addr add {}/24 dev {}", network.address(18, 1), network.device("c")))?;
        for node in 0..nodes {
            network.add(node)?;
        }
        Ok(network)
    }

    fn add(&self, node: usize) -> Result<(), RunFailure> {
        let space = self.space(node);
        ip(&format!("netns add {space}"))?;
        ip(&format!("-n {space} link set lo up"))?;
        for (kind, net) in [("c", 18), ("p", 19)] {
            let device = self.device(&format!("{kind}{node}"));
            if kind == "p" && self.relay.is_some() {
                ip(&format!("link set {device} netns {space}"))?;
                // A burst waits in this queue until the relay runs.
                ip(&format!("-n {space} link set {device} name p0 txqueuelen 10000"))?;
            } else {
                ip(&format!("link add {device} type veth peer name {kind}0 netns {space}"))?;
                ip(&format!("link set {device} master {} up", self.device(kind)))?;
                ip(&format!("-n {space} link set {kind}0 address {}", hardware(net, node)))?;
            }
            ip(&format!("-n {space} addr add {}/24 dev {kind}0", self.address(net, 10 + node)))?;
            ip(&format!("-n {space} link set {kind}0 up"))?;
        }
        for other in (0..self.nodes).filter(|&other| other != node && self.relay.is_none()) {
            let (address, hardware) = (self.address(19, 10 + other), hardware(19, other));
            ip(&format!("-n {space} neigh add {address} lladdr {hardware} nud permanent dev p0"))?;
        }
        Ok(())
    }

    pub(crate) fn places(&self) -> Result<Vec<NodePlace>, RunFailure> {
        let cpus = pin::allowed()?;
        let place = |node: usize| NodePlace {
            before: ["ip", "netns", "exec", &self.space(node)].map(str::to_owned).to_vec(),
            client: SocketAddr::from((self.address(18, 10 + node), CLIENT_PORT)),
            peer: SocketAddr::from((self.address(19, 10 + node), PEER_PORT)),
            cores: pin::turn(&cpus, node, 1),
            has_directory: true,
        };
        Ok((0..self.nodes).map(place).collect())
    }

    /// Separates these nodes from the others. They stay connected to each other.
    pub(crate) fn split(&self, side: &[usize]) -> Result<(), RunFailure> {
        self.set_apart(side, true)
    }

    /// Undoes a split.
    pub(crate) fn heal(&self, side: &[usize]) -> Result<(), RunFailure> {
        self.set_apart(side, false)
    }

    /// Sets whether the packets from one node to another vanish. It needs a relay.
    pub(crate) fn set_cut(&self, [from, to]: [usize; 2], is_cut: bool) {
        self.relay.as_ref().expect("the network has a relay").set_cut(from, to, is_cut);
    }

    /// Sets by how much the packets to a node are later than others. It needs a relay.
    pub(crate) fn set_delay(&self, to: usize, delay: Duration) {
        self.relay.as_ref().expect("the network has a relay").set_delay(to, delay);
    }

    /// How many packets between nodes were lost on purpose, of how many.
    pub(crate) fn losses(&self) -> [u64; 2] {
        self.relay.as_ref().map_or([0; 2], PacketRelay::losses)
    }

    fn set_apart(&self, side: &[usize], is_apart: bool) -> Result<(), RunFailure> {
        if let Some(relay) = &self.relay {
            side.iter().for_each(|node| relay.set_apart(*node, is_apart));
            return Ok(());
        }
        let bridge = self.device(if is_apart { "i" } else { "p" });
        side.iter().try_for_each(|node| ip(&format!("link set {} master {bridge}", self.device(&format!("p{node}")))))
    }

    /// A device's name has at most 15 characters.
    fn device(&self, what: &str) -> String {
        format!("gkv{}{what}", self.pid)
    }

    fn space(&self, node: usize) -> String {
        format!("gridkv-chaos-{}-{node}", self.pid)
    }

    /// An address in the networks reserved for measurements, 198.18 and 198.19.
    fn address(&self, net: u8, host: usize) -> Ipv4Addr {
        Ipv4Addr::new(198, net, self.pid as u8, host as u8)
    }
}

impl Drop for SplitNetwork {
    fn drop(&mut self) {
        self.relay = None;
        // Parts that are already gone, or were never made, cannot be removed. The rest is.
        for node in 0..self.nodes {
            let _ = ip(&format!("netns del {}", self.space(node)));
            for kind in ["c", "p"] {
                let device = self.device(&format!("{kind}{node}"));
                // The device goes with its namespace, but not at once.
                if fs::exists(format!("/sys/class/net/{device}")).unwrap_or(false) {
                    let _ = ip(&format!("link del {device}"));
                }
            }
        }
        for bridge in ["c", "p", "i"] {
            let _ = ip(&format!("link del {}", self.device(bridge)));
        }
    }
}

fn hardware(net: u8, node: usize) -> String {
    format!("02:00:00:{net:02x}:00:{:02x}", 10 + node)
}

fn ip(line: &str) -> Result<(), RunFailure> {
    let failed = |what: String| RunFailure::Program { program: format!("ip {line}"), what };
    let output = Command::new("ip").args(line.split_whitespace()).output();
    let output = output.map_err(|error| failed(error.to_string()))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(failed(String::from_utf8_lossy(&output.stderr).trim().to_owned())),
    }
}
