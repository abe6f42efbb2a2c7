//! Datagrams between nodes: one UDP socket, read when the ring reports it, written at once.
//!
//! A node gets about ten packets a second from each other one, so this is an ordinary non-blocking socket. The ring
//! only watches it ([`Ring::watch`]), which wakes a sleeping core.
//!
//! Contract: no error here is fatal. A datagram that cannot be sent is counted, and lost like one that the network
//! drops. Each turn receives a limited number of datagrams; the ring then reports the rest again. A datagram
//! longer than [`MAX_DATAGRAM`] is not gossip and is dropped. With a [`Seal`], only datagrams of nodes with the same
//! secret are passed on, and each one once. While a running cluster gets its first secret ([`LinkProtection::Either`]),
//! nodes without it are heard, too, and get datagrams that they can read.
//!
//! Not here: the contents of the datagrams (the crate `cluster`), and their encryption ([`crate::seal`]).

use std::io;
use std::net::{SocketAddr, UdpSocket};

use crate::peer::LinkProtection;
use crate::ring::{Ring, RingError, RingEvent, WatchId, listen_error};
use crate::seal::{SEAL_LEN, Seal, SealFault};
use crate::trust::ClusterSecret;

/// The longest datagram received or sent.
pub const MAX_DATAGRAM: usize = 1500;
/// Most datagrams received per turn.
const PER_TURN: usize = 64;

/// Counters of a gossip socket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GossipCounters {
    /// Datagrams received.
    pub received: u64,
    /// Datagrams dropped because they were too long.
    pub too_long: u64,
    /// Datagrams dropped because their sender does not have the cluster's secret, or somebody changed them.
    pub foreign: u64,
    /// Datagrams dropped because they had been received before.
    pub repeated: u64,
    /// Failed receives.
    pub receive_errors: u64,
    /// Datagrams sent.
    pub sent: u64,
    /// Datagrams that were not sent.
    pub send_errors: u64,
}

/// The gossip socket of a node, on one core.
#[derive(Debug)]
pub struct Gossip {
    /// `None` on a node without a peer port.
    socket: Option<(UdpSocket, WatchId)>,
    buf: Box<[u8; MAX_DATAGRAM + 1]>,
    seal: Option<Seal>,
    protection: LinkProtection,
    /// The sealed form of the datagram that is being sent.
    sealed: Vec<u8>,
    counters: GossipCounters,
}

impl Gossip {
    /// Binds `addr` and registers the socket with `ring`. With `seal`, `protection` says who is heard.
    pub fn open(
        ring: &mut Ring,
        addr: SocketAddr,
        seal: Option<Seal>,
        protection: LinkProtection,
    ) -> Result<Gossip, RingError> {
        let bound = || {
            let socket = UdpSocket::bind(addr)?;
            socket.set_nonblocking(true)?;
            let watched = socket.try_clone()?;
            Ok((socket, watched))
        };
        let (socket, watched) = bound().map_err(|source| listen_error(addr, source))?;
        Ok(Gossip { socket: Some((socket, ring.watch(watched.into()))), protection, ..Gossip::closed(seal) })
    }

    /// For a node without a peer port. It receives nothing, and what it sends is lost.
    pub fn closed(seal: Option<Seal>) -> Gossip {
        let (buf, counters) = (Box::new([0; MAX_DATAGRAM + 1]), GossipCounters::default());
        Gossip { socket: None, buf, seal, protection: LinkProtection::Secure, sealed: Vec::new(), counters }
    }

    /// Seals with another secret from now on, if datagrams are sealed.
    pub fn replace_secret(&mut self, secret: &ClusterSecret) {
        if let Some(seal) = &mut self.seal {
            seal.replace(secret);
        }
    }

    /// Lets another thread send from this socket, with the present secret.
    ///
    /// # Errors
    /// The system has no further descriptor, or no random numbers.
    pub fn sender(&self) -> io::Result<GossipSender> {
        let seal = self.seal.as_ref().map(Seal::for_sending).transpose().map_err(io::Error::other)?;
        let sends_plain = seal.is_none() || self.protection == LinkProtection::Either;
        let socket = self.socket.as_ref().map(|(socket, _)| socket.try_clone()).transpose()?;
        Ok(GossipSender { socket, seal, sends_plain })
    }

    /// What seals the datagrams.
    pub fn seal(&self) -> Option<&Seal> {
        self.seal.as_ref()
    }

    /// The local address, with the actual port.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.as_ref().ok_or(io::ErrorKind::NotConnected)?.0.local_addr()
    }

    /// Whether this event is for [`Gossip::receive`].
    pub fn owns(&self, event: &RingEvent<'_>) -> bool {
        matches!(event, RingEvent::Readable { watch } if self.socket.as_ref().is_some_and(|(_, own)| own == watch))
    }

    /// Receives waiting datagrams, up to the limit per turn, and passes each to `on`.
    pub fn receive(&mut self, mut on: impl FnMut(SocketAddr, &[u8])) {
        let Some((socket, _)) = &self.socket else { return };
        for _ in 0..PER_TURN {
            match socket.recv_from(&mut self.buf[..]) {
                Ok((len, _)) if len > MAX_DATAGRAM => self.counters.too_long += 1,
                Ok((len, from)) => {
                    let datagram = &mut self.buf[..len];
                    let opened = match &mut self.seal {
                        None => Ok(&*datagram),
                        Some(seal) if self.protection == LinkProtection::Either && !Seal::is_sealed(datagram) => {
                            seal.forget(from);
                            Ok(&*datagram)
                        }
                        Some(seal) => seal.open(from, datagram),
                    };
                    match opened {
                        Ok(datagram) => {
                            self.counters.received += 1;
                            on(from, datagram);
                        }
                        Err(SealFault::Foreign) => self.counters.foreign += 1,
                        Err(SealFault::Repeated) => self.counters.repeated += 1,
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(_) => self.counters.receive_errors += 1,
            }
        }
    }

    /// Sends one datagram, or counts that it could not.
    pub fn send(&mut self, to: SocketAddr, bytes: &[u8]) {
        let is_unsure = |seal: &Seal| seal.has_same_file(to).is_none();
        if self.protection == LinkProtection::Either && self.seal.as_ref().is_some_and(is_unsure) {
            // Perhaps that node has no secret yet. If it has one, it answers the sealed datagram with sealed ones.
            self.pass(to, bytes, false);
        }
        self.pass(to, bytes, true);
    }

    fn pass(&mut self, to: SocketAddr, bytes: &[u8], may_seal: bool) {
        let bytes = match self.seal.as_mut().filter(|_| may_seal) {
            Some(seal) if bytes.len() + SEAL_LEN <= MAX_DATAGRAM => {
                seal.seal(bytes, &mut self.sealed);
                seal.on_sent(to);
                &self.sealed
            }
            Some(_) => {
                self.counters.send_errors += 1;
                return;
            }
            None => bytes,
        };
        let socket = self.socket.as_ref().filter(|_| bytes.len() <= MAX_DATAGRAM);
        if socket.is_some_and(|(socket, _)| socket.send_to(bytes, to).is_ok_and(|sent| sent == bytes.len())) {
            self.counters.sent += 1;
        } else {
            self.counters.send_errors += 1;
        }
    }

    /// The counters.
    pub fn counters(&self) -> GossipCounters {
        self.counters
    }
}

/// Sends datagrams from a [`Gossip`]'s socket, on any thread.
#[derive(Debug)]
pub struct GossipSender {
    socket: Option<UdpSocket>,
    seal: Option<Seal>,
    sends_plain: bool,
}

impl GossipSender {
    /// Sends a datagram to each address. One that cannot be sent is lost.
    pub fn send(&mut self, to: &[SocketAddr], bytes: &[u8]) {
        let Some(socket) = &self.socket else { return };
        let mut sealed = Vec::new();
        self.seal.iter_mut().for_each(|seal| seal.seal(bytes, &mut sealed));
        for datagram in self.sends_plain.then_some(bytes).into_iter().chain(self.seal.is_some().then_some(&sealed[..]))
        {
            to.iter().for_each(|to| _ = socket.send_to(datagram, to));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::RingConfig;
    use std::time::{Duration, Instant};

    fn ring() -> Ring {
        Ring::with_io(RingConfig { entries: 64, buffers: 16, ..RingConfig::default() }, crate::ring::Io::Auto).unwrap()
    }

    #[test]
    fn datagrams_arrive_through_the_ring_and_oversized_ones_do_not() {
        let mut ring = ring();
        let any = "127.0.0.1:0".parse().unwrap();
        let mut here = Gossip::open(&mut ring, any, None, LinkProtection::Secure).unwrap();
        let mut there = Gossip::open(&mut ring, any, None, LinkProtection::Secure).unwrap();
        let (to, from) = (here.local_addr().unwrap(), there.local_addr().unwrap());
        let stranger = UdpSocket::bind(any).unwrap();
        stranger.send_to(&[0; MAX_DATAGRAM + 100], to).unwrap();
        let most = PER_TURN + 10;
        for n in 0..most {
            there.send(to, &[n as u8; 100]);
        }
        there.send(to, &[7; MAX_DATAGRAM]);
        // Neither is fatal.
        there.send(to, &[0; MAX_DATAGRAM + 1]);
        there.send("[::1]:1".parse().unwrap(), b"an address of the other family");
        assert_eq!((there.counters().sent, there.counters().send_errors), (most as u64 + 1, 2));

        let (mut got, deadline) = (Vec::new(), Instant::now() + Duration::from_secs(20));
        while got.len() <= most {
            assert!(Instant::now() < deadline, "{:?}", here.counters());
            ring.wait(Some(Duration::from_millis(5))).unwrap();
            ring.turn(&mut |_, event| {
                if here.owns(&event) {
                    here.receive(|sender, bytes| got.push((sender, bytes.to_vec())));
                }
            })
            .unwrap();
        }
        assert!(got.iter().all(|(sender, _)| *sender == from));
        assert!((0..most).all(|n| got[n].1 == [n as u8; 100]) && got[most].1.len() == MAX_DATAGRAM);
        assert_eq!((here.counters().received, here.counters().too_long), (most as u64 + 1, 1));
    }

    #[test]
    fn a_sender_for_another_thread_seals_like_its_socket() {
        let (mut ring, secret) = (ring(), ClusterSecret::random().unwrap());
        let mut open = || {
            let seal = Some(Seal::new(&secret).unwrap());
            Gossip::open(&mut ring, "127.0.0.1:0".parse().unwrap(), seal, LinkProtection::Secure).unwrap()
        };
        let (mut here, mut there) = (open(), open());
        let (to, from) = (here.local_addr().unwrap(), there.local_addr().unwrap());
        there.send(to, b"own");
        there.sender().unwrap().send(&[to], b"other");
        let (mut got, deadline) = (Vec::new(), Instant::now() + Duration::from_secs(20));
        while got.len() < 2 {
            assert!(Instant::now() < deadline, "{:?}", here.counters());
            here.receive(|sender, bytes| got.push((sender, bytes.to_vec())));
        }
        assert_eq!((got, here.counters().foreign), (vec![(from, b"own".to_vec()), (from, b"other".to_vec())], 0));
    }

    /// An open cluster gets a secret node by node.
    #[test]
    fn nodes_with_and_without_a_secret_hear_each_other_while_they_may() {
        use LinkProtection::{Either, Secure};
        let mut ring = ring();
        let any = "127.0.0.1:0".parse().unwrap();
        let secret = ClusterSecret::random().unwrap();
        let mut open = |seal: bool, protection| {
            let seal = seal.then(|| Seal::new(&secret).unwrap());
            Gossip::open(&mut ring, any, seal, protection).unwrap()
        };
        let mut nodes = [open(false, Secure), open(true, Either), open(true, Either), open(true, Secure)];
        let at = nodes.each_ref().map(|node| node.local_addr().unwrap());
        let mut hears = |from: usize, to: usize| {
            nodes[from].send(at[to], b"GK");
            // The sender of a datagram over loopback has already delivered it.
            let mut heard = 0;
            nodes[to].receive(|_, bytes| heard += usize::from(bytes == b"GK"));
            heard > 0
        };
        assert!(hears(0, 1) && hears(1, 0), "without a secret, and with the first one");
        assert!(hears(1, 2) && hears(2, 1) && hears(3, 1) && hears(1, 3), "all that have it");
        assert!(!hears(0, 3), "a node that has left the change behind hears no stranger");
        let sent = nodes[1].counters().sent;
        nodes[1].send(at[2], b"GK");
        assert_eq!(nodes[1].counters().sent, sent + 1, "who is known to have it gets no plain datagram");
    }
}
