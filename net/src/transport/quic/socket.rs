//! The UDP socket of a core. One system call sends many datagrams to a peer (GSO), and one receives many (GRO), where
//! the system can. No error is fatal: to QUIC it is a lost packet.

use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;

use quinn_proto::Transmit;
use quinn_udp::{BATCH_SIZE, EcnCodepoint, RecvMeta, UdpSocketState};
use socket2::{Domain, Socket, Type};

/// Most runs of datagrams in one receive, and the most bytes in a run.
const RUNS: usize = if BATCH_SIZE < 16 { BATCH_SIZE } else { 16 };
const RUN_LEN: usize = 64 << 10;
/// Most bytes in one send: with their headers they must fit an IP packet.
const SEND_LEN: usize = 65_000;
/// Bytes that the kernel is asked to hold in each direction. Linux grants at most `net.core.rmem_max` and `wmem_max`.
const KERNEL_BUFFER: usize = 4 << 20;

pub(super) struct QuicSocket {
    socket: UdpSocket,
    state: UdpSocketState,
    pub(super) addr: SocketAddr,
    /// The datagrams of the next send.
    out: Vec<u8>,
    /// The kernel had no room for `out`.
    refused: Option<Transmit>,
}

/// The datagrams of one receive.
#[derive(Default)]
pub(super) struct DatagramBatch {
    bytes: Vec<u8>,
    runs: Vec<RecvMeta>,
}

impl DatagramBatch {
    pub(super) fn datagrams(&self) -> impl Iterator<Item = (&RecvMeta, &[u8])> {
        let runs = self.runs.iter().zip(self.bytes.chunks(RUN_LEN));
        runs.flat_map(|(run, bytes)| bytes[..run.len].chunks(run.stride.max(1)).map(move |datagram| (run, datagram)))
    }

    /// Whether the socket may have more.
    pub(super) fn is_full(&self) -> bool {
        self.runs.len() == RUNS
    }
}

impl QuicSocket {
    pub(super) fn bind(addr: SocketAddr) -> io::Result<QuicSocket> {
        let socket = Socket::new(Domain::for_address(addr), Type::DGRAM, None)?;
        // Smaller buffers only lose more packets in a burst.
        let _ = (socket.set_recv_buffer_size(KERNEL_BUFFER), socket.set_send_buffer_size(KERNEL_BUFFER));
        socket.bind(&addr.into())?;
        let socket = UdpSocket::from(socket);
        let state = UdpSocketState::new((&socket).into())?;
        Ok(QuicSocket { addr: socket.local_addr()?, socket, state, out: Vec::new(), refused: None })
    }

    pub(super) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.socket.try_clone().map(OwnedFd::from)
    }

    /// Whether a datagram that is too long is dropped and not split, so that longer ones can be tried.
    pub(super) fn can_probe(&self) -> bool {
        !self.state.may_fragment()
    }

    /// A peer's address in the form in which this socket reports it.
    pub(super) fn route(&self, to: SocketAddr) -> io::Result<SocketAddr> {
        match (self.addr, to) {
            (SocketAddr::V6(_), SocketAddr::V4(to)) => Ok((to.ip().to_ipv6_mapped(), to.port()).into()),
            (SocketAddr::V4(_), SocketAddr::V6(_)) => {
                Err(io::Error::other("the peer has an address of IPv6, and `peer_listen` one of IPv4"))
            }
            _ => Ok(to),
        }
    }

    pub(super) fn receive(&self, batch: &mut DatagramBatch) {
        batch.bytes.resize(RUNS * RUN_LEN, 0);
        batch.runs.resize(RUNS, RecvMeta::default());
        let mut parts = batch.bytes.chunks_mut(RUN_LEN).map(IoSliceMut::new);
        let mut parts: [_; RUNS] = std::array::from_fn(|_| parts.next().expect("each run has a part"));
        let count = self.state.recv((&self.socket).into(), &mut parts, &mut batch.runs).unwrap_or(0);
        batch.runs.truncate(count);
    }

    /// Sends what `fill` writes, which gets a buffer and the most datagrams of `mtu` bytes that may go into it.
    /// Returns whether there was anything. The socket must not be full.
    pub(super) fn send(&mut self, mtu: u16, fill: impl FnOnce(&mut Vec<u8>, usize) -> Option<Transmit>) -> bool {
        debug_assert!(!self.is_full());
        self.out.clear();
        let most = self.state.max_gso_segments().min(SEND_LEN / usize::from(mtu));
        let Some(transmit) = fill(&mut self.out, most) else { return false };
        self.refused = (!self.offer(&transmit, &self.out)).then_some(transmit);
        true
    }

    /// Whether a send waits for [`QuicSocket::resume`].
    pub(super) fn is_full(&self) -> bool {
        self.refused.is_some()
    }

    pub(super) fn resume(&mut self) {
        self.refused = self.refused.take().filter(|transmit| !self.offer(transmit, &self.out));
    }

    /// Sends datagrams, unless the kernel has no room. Returns whether it had.
    pub(super) fn offer(&self, transmit: &Transmit, bytes: &[u8]) -> bool {
        let transmit = quinn_udp::Transmit {
            destination: transmit.destination,
            ecn: transmit.ecn.and_then(|ecn| EcnCodepoint::from_bits(ecn as u8)),
            contents: &bytes[..transmit.size],
            segment_size: transmit.segment_size,
            src_ip: transmit.src_ip,
        };
        let sent = self.state.try_send((&self.socket).into(), &transmit);
        !sent.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    }
}
