//! Opening sockets for the ring.
//!
//! Sockets are made in blocking mode: io_uring then waits for readiness inside the operation. The other driver changes
//! the mode itself.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, TcpKeepalive, Type};

use super::error::RingError;
use crate::system::{TakenName, limit_tcp_unsent, take_name};

/// The usual silence before the first probe of keep-alive. A vanished peer frees its place after twice this time.
pub const KEEPALIVE_AFTER: Duration = Duration::from_secs(300);
const KEEPALIVE_TRIES: u32 = 3;
/// How many ports that are free for TCP to try for UDP.
const FREE_PORT_TRIES: u32 = 16;

/// Fails if another process already listens on `addr`. Returns the address for all cores to listen on, with port 0
/// replaced by a free port.
///
/// It is needed because the listeners share their port (`SO_REUSEPORT`). A second process of the same user would
/// silently share it too, and get half of the connections.
pub fn probe_port(addr: SocketAddr) -> Result<SocketAddr, RingError> {
    let bound = || {
        let socket = stream(addr)?;
        socket.set_reuse_address(true)?;
        socket.bind(&addr.into())?;
        local(&socket)
    };
    bound().map_err(|source| listen_error(addr, source))
}

/// Shows other nodes on this machine that a port is taken, from the first look at it until this is dropped. Between the
/// two moments the node may wait for its cluster, and nobody listens on the port yet.
#[derive(Debug)]
pub struct PortClaim {
    _name: TakenName,
}

impl PortClaim {
    /// Takes the port. `addr` must have one.
    ///
    /// # Errors
    /// [`RingError::AddressInUse`]: another node has it.
    pub fn new(addr: SocketAddr) -> Result<PortClaim, RingError> {
        take_name(&format!("gridkv {addr}"))
            .map(|_name| PortClaim { _name })
            .map_err(|source| listen_error(addr, source))
    }
}

/// As [`probe_port`], for an address of peers, which use one port for TCP and UDP. Port 0 becomes one that is free for
/// both.
pub fn probe_peer_port(addr: SocketAddr) -> Result<SocketAddr, RingError> {
    let mut tries = if addr.port() == 0 { FREE_PORT_TRIES } else { 1 };
    loop {
        let found = probe_port(addr)?;
        tries -= 1;
        match UdpSocket::bind(found) {
            Ok(_) => return Ok(found),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && tries > 0 => {}
            Err(source) => return Err(listen_error(found, source)),
        }
    }
}

/// A listener that shares its port with those of the other cores. Accepted sockets inherit `TCP_NODELAY` and
/// keep-alive from it, which saves system calls per connection.
pub(super) fn listener(addr: SocketAddr, backlog: i32) -> Result<(Socket, SocketAddr), RingError> {
    let listening = || {
        let socket = stream(addr)?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        socket.set_tcp_nodelay(true)?;
        keep_alive(&socket, KEEPALIVE_AFTER)?;
        socket.bind(&addr.into())?;
        socket.listen(backlog)?;
        let actual = local(&socket)?;
        Ok((socket, actual))
    };
    listening().map_err(|source| listen_error(addr, source))
}

/// Probes after so much silence, which the kernel counts in seconds; never if that is zero.
pub(super) fn keep_alive(socket: &Socket, after: Duration) -> io::Result<()> {
    if after.is_zero() {
        return socket.set_keepalive(false);
    }
    let [after, every] = [after, after / KEEPALIVE_TRIES].map(|time| time.max(Duration::from_secs(1)));
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(after).with_interval(every).with_retries(KEEPALIVE_TRIES))
}

/// A socket for connecting to `addr`.
pub(super) fn connector(addr: SocketAddr) -> Result<Socket, RingError> {
    let made = || {
        let socket = stream(addr)?;
        socket.set_tcp_nodelay(true)?;
        Ok(socket)
    };
    made().map_err(|source| RingError::Socket { addr, source })
}

/// See [`super::RingPort::limit_unsent`].
pub(super) fn limit_unsent(socket: &Socket, bytes: usize) -> io::Result<()> {
    if !socket.local_addr()?.is_unix() {
        // A smaller buffer would also limit what is on its way, and so the rate to a distant client.
        return limit_tcp_unsent(socket, bytes);
    }
    // Linux doubles the size, for its own bookkeeping.
    if bytes < socket.send_buffer_size()? { socket.set_send_buffer_size(bytes / 2) } else { Ok(()) }
}

fn stream(addr: SocketAddr) -> io::Result<Socket> {
    Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))
}

fn local(socket: &Socket) -> io::Result<SocketAddr> {
    socket.local_addr()?.as_socket().ok_or_else(|| io::Error::from(io::ErrorKind::AddrNotAvailable))
}

pub(crate) fn listen_error(addr: SocketAddr, source: io::Error) -> RingError {
    match source.kind() {
        io::ErrorKind::AddrInUse => RingError::AddressInUse { addr },
        _ => RingError::Listen { addr, source },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_taken_before_anybody_listens() {
        let addr = probe_port("127.0.0.1:0".parse().unwrap()).unwrap();
        let claim = PortClaim::new(addr).unwrap();
        assert!(matches!(PortClaim::new(addr), Err(RingError::AddressInUse { addr: taken }) if taken == addr));
        drop(claim);
        PortClaim::new(addr).unwrap();
    }

    #[test]
    fn accepted_sockets_inherit_what_the_listener_is_set_to() {
        let (listener, addr) = listener("127.0.0.1:0".parse().unwrap(), 1).unwrap();
        let _client = std::net::TcpStream::connect(addr).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        assert!(accepted.tcp_nodelay().unwrap() && accepted.keepalive().unwrap());
        assert_eq!(accepted.tcp_keepalive_time().unwrap(), KEEPALIVE_AFTER);
    }

    #[test]
    fn a_port_of_peers_is_free_for_tcp_and_udp() {
        // Other programs use ports too. So try until one stays free.
        let is_told_apart = |_| {
            let gossip = UdpSocket::bind("127.0.0.1:0").unwrap();
            let addr = gossip.local_addr().unwrap();
            let free = probe_port(addr).is_ok();
            let taken = matches!(probe_peer_port(addr), Err(RingError::AddressInUse { addr: a }) if a == addr);
            drop(gossip);
            free && taken && probe_peer_port(addr).is_ok_and(|found| found == addr)
        };
        assert!((0..100).any(is_told_apart));
        assert_ne!(probe_peer_port("127.0.0.1:0".parse().unwrap()).unwrap().port(), 0);
    }

    #[test]
    fn a_taken_port_is_found_though_ours_are_shared() {
        let any = "127.0.0.1:0".parse().unwrap();
        let free = probe_port(any).unwrap();
        assert_ne!(free.port(), 0);
        let (_first, addr) = listener(any, 1).unwrap();
        let (_second, same) = listener(addr, 1).unwrap();
        assert_eq!(addr, same);
        assert!(matches!(probe_port(addr), Err(RingError::AddressInUse { addr: a }) if a == addr));
    }
}
