//! Ports that stay free for a test until its process ends: before a node binds them, and while that node is down.
//!
//! They lie outside the kernel's ephemeral range, so no connection and no bind to port 0 gets one. A process reserves a
//! block of them by binding an abstract Unix socket with the block's name. Like a port, such a name belongs to the
//! network namespace, and the kernel frees it even if the process is killed.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::{Range, RangeInclusive};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};
use std::sync::{LazyLock, Mutex};

/// The ports in a block.
const BLOCK: u16 = 32;
/// The default ports of nodes and of most other servers are lower.
const LOWEST: u16 = 10_240;

/// A local address that is free for TCP and UDP. No other call returns its port, in any process.
pub fn free_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_ports(1)).into()
}

/// The same for a node's peers.
pub fn free_peer_address() -> SocketAddr {
    free_address()
}

/// The same with a loopback IP address that no other node has.
pub fn free_address_on_own_host() -> SocketAddr {
    let port = free_ports(1);
    let [high, low] = port.to_be_bytes();
    ([127, high, low, 1], port).into()
}

/// The first of two free ports in a row, for `--core-ports`.
pub fn free_port_pair() -> u16 {
    free_ports(2)
}

/// The first of so many free ports in a row.
pub fn free_ports(count: u16) -> u16 {
    // Processes begin at different blocks, so a port rests before another test gets it.
    static OWN: LazyLock<Mutex<ReservedPorts>> =
        LazyLock::new(|| Mutex::new(ReservedPorts::beginning_at(std::process::id() as usize)));
    OWN.lock().expect("ports were left").take(count)
}

/// The blocks of one process.
struct ReservedPorts {
    /// The first port of each block that was not tried yet.
    untried: Vec<u16>,
    held: Vec<UnixDatagram>,
    /// The rest of the newest block.
    unused: Range<u16>,
}

impl ReservedPorts {
    fn beginning_at(block: usize) -> ReservedPorts {
        let mut untried = blocks_outside(&ephemeral_range());
        let begin = block % untried.len();
        untried.rotate_left(begin);
        ReservedPorts { untried, held: Vec::new(), unused: 0..0 }
    }

    /// The first of so many ports in a row. It skips the ports that another program has.
    fn take(&mut self, count: u16) -> u16 {
        loop {
            while self.unused.len() < usize::from(count) {
                self.try_next_block();
            }
            let first = self.unused.start;
            self.unused.start += count;
            if (first..first + count).all(is_free) {
                return first;
            }
        }
    }

    fn try_next_block(&mut self) {
        let first = self.untried.pop().expect("the running tests leave a block of ports");
        let name = UnixAddress::from_abstract_name(format!("gridkv-test-ports-{first}")).expect("a short name");
        match UnixDatagram::bind_addr(&name) {
            Ok(socket) => {
                self.held.push(socket);
                self.unused = first..first + BLOCK;
            }
            Err(error) => assert_eq!(error.kind(), ErrorKind::AddrInUse, "ports cannot be reserved: {error}"),
        }
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

/// Linux's default, if the system does not tell.
fn ephemeral_range() -> RangeInclusive<u16> {
    let text = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let mut ends = text.split_whitespace().filter_map(|end| end.parse().ok());
    ends.next().unwrap_or(32_768)..=ends.next().unwrap_or(60_999)
}

/// The first port of each block. Where nearly all ports are ephemeral, tests must share them with the kernel.
fn blocks_outside(ephemeral: &RangeInclusive<u16>) -> Vec<u16> {
    let all = (LOWEST..u16::MAX - BLOCK).step_by(BLOCK.into());
    let outside =
        Vec::from_iter(all.clone().filter(|first| first + BLOCK <= *ephemeral.start() || first > ephemeral.end()));
    if outside.len() >= 100 { outside } else { all.collect() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Like two processes, the two owners share nothing but the kernel.
    #[test]
    fn two_owners_that_begin_at_one_block_get_no_port_twice() {
        let (mut owners, mut given) = ([0, 0].map(ReservedPorts::beginning_at), BTreeSet::new());
        for (turn, count) in [1, 2, 2].into_iter().cycle().take(100).enumerate() {
            let first = owners[turn % 2].take(count);
            assert!((first..first + count).all(|port| given.insert(port)), "{first}");
        }
    }

    #[test]
    fn ports_that_are_bound_for_tcp_or_udp_are_skipped() {
        let mut ports = ReservedPorts::beginning_at(50);
        let first = ports.take(4);
        let _tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, first + 1)).unwrap();
        let _udp = UdpSocket::bind((Ipv4Addr::LOCALHOST, first + 3)).unwrap();
        ports.unused.start = first;
        assert!(!(first..first + 4).contains(&ports.take(2)));
    }

    #[test]
    fn no_block_has_an_ephemeral_port_unless_too_few_others_are_left() {
        for range in [32_768..=60_999, 20_001..=65_535, 1024..=40_000] {
            let mut ports = blocks_outside(&range).into_iter().flat_map(|first| first..first + BLOCK);
            assert!(!ports.any(|port| range.contains(&port)), "{range:?}");
        }
        assert!(!blocks_outside(&(1024..=65_535)).is_empty());
    }
}
