//! What QUIC must bear beyond the conformance suite: a bad network, garbage, and strangers.

use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::time::Instant;

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::endpoint::STRANGERS_OF_ONE;
use super::pipe::GREET_WITHIN;
use super::*;
use crate::ring::{Io, Ring, RingConfig};
use crate::transport::HostedTransport;
use crate::transport::conformance::rig::{CheckOutcome, RigPlan, TransportRig};
use crate::transport::conformance::{self, PATIENCE};
use crate::trust::{ClusterSecret, TlsKeys};

fn two_cores() -> CheckOutcome<TransportRig> {
    let plan = RigPlan {
        factory: Arc::new(Quic::default()),
        io: Io::Poll,
        secret: ClusterSecret::random().ok(),
        until: Instant::now() + PATIENCE,
    };
    plan.rig(2)
}

fn socket() -> UdpSocket {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Passes the datagrams of each of two `ends` to the other, as `treat` changes them.
fn relay(socket: &UdpSocket, ends: [SocketAddr; 2], mut treat: impl FnMut(usize, Vec<u8>) -> Vec<Vec<u8>>) {
    let mut bytes = [0; 9000];
    while let Ok((len, from)) = socket.recv_from(&mut bytes) {
        let Some(from) = ends.iter().position(|end| *end == from) else { continue };
        for datagram in treat(from, bytes[..len].to_vec()) {
            socket.send_to(&datagram, ends[1 - from]).unwrap();
        }
    }
}

#[test]
fn quic_conforms() {
    conformance::run(Quic::default()).unwrap();
}

#[test]
fn quic_conforms_with_cubic() {
    conformance::run(Quic::cubic()).unwrap();
}

#[test]
fn bytes_arrive_although_datagrams_are_lost_doubled_late_damaged_and_made_up() -> CheckOutcome {
    let (mut rig, middle) = (two_cores()?, socket());
    let (mut random, mut late) = (TestRng::deterministic_rng(RngAlgorithm::XorShift), [Vec::new(), Vec::new()]);
    let mut treat = |from: usize, datagram: Vec<u8>| {
        let mut garbage = vec![0; random.next_u32() as usize % 1500];
        random.fill_bytes(&mut garbage);
        let (mut damaged, at) = (datagram.clone(), random.next_u32() as usize % datagram.len());
        damaged[at] ^= 1;
        match random.next_u32() % 30 {
            0 => vec![],
            1 => vec![datagram.clone(), datagram],
            2 => vec![std::mem::replace(&mut late[from], datagram)],
            // Whoever can change the packets of a handshake can make it fail.
            3 if datagram[0] < 0x80 => vec![damaged],
            4 => vec![datagram[..at].to_vec(), Vec::new(), datagram],
            _ => vec![garbage, datagram],
        }
    };
    let (near, ends) = (rig.dial(0, middle.local_addr().unwrap())?, [rig.address(0), rig.address(1)]);
    rig.send(near, [20_000; 100]);
    rig.until("all bytes", |rig| {
        relay(&middle, ends, &mut treat);
        rig.other_end(near).is_some_and(|far| rig.has_delivered(near, far))
    })
}

#[test]
fn a_dial_to_a_node_with_another_secret_says_so() -> CheckOutcome {
    let mut rig = two_cores()?;
    let old = rig.plan.secret.clone().unwrap();
    // The second one accepts the listener, and shows a key that the listener does not know.
    for secret in [ClusterSecret::random().unwrap(), old.next().unwrap().next().unwrap()] {
        rig.change_secret(0, &secret)?;
        let near = rig.dial(0, rig.address(1))?;
        rig.until_closed(&[near])?;
        let error = rig.pipe(near).error.as_ref().unwrap();
        assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    }
    Ok(())
}

/// An endpoint whose tables a test can see, and whose clock it can put forward.
struct Probed {
    ring: Ring,
    hosted: HostedTransport<QuicEndpoint>,
    ahead: Duration,
    events: Vec<String>,
}

impl Probed {
    fn beside(rig: &TransportRig) -> Probed {
        let keys = Arc::new(TlsKeys::new(rig.plan.secret.as_ref().unwrap().link_keys().unwrap()));
        let endpoint = QuicEndpoint::bind(([127, 0, 0, 1], 0).into(), keys, Quic::default().tuning()).unwrap();
        let hosted = HostedTransport::new(Box::new(endpoint), Default::default());
        let ring = Ring::with_io(RingConfig::default(), Io::Poll).unwrap();
        Probed { ring, hosted, ahead: Duration::ZERO, events: Vec::new() }
    }

    fn address(&self) -> SocketAddr {
        self.hosted.transport.socket.addr
    }

    /// Returns its number of connections.
    fn turn(&mut self) -> usize {
        self.hosted.held.is_readable = true;
        let (now, mut ring) = (Instant::now() + self.ahead, self.ring.port());
        let (endpoint, mut port) = self.hosted.enter(&mut ring);
        endpoint.turn(now, &mut port, &mut |event| self.events.push(format!("{event:?}")));
        endpoint.flush(now, &mut port);
        endpoint.connections()
    }
}

#[test]
fn strangers_take_nothing_before_a_retry_and_are_limited_in_number_and_time_after_it() -> CheckOutcome {
    let (mut rig, middle) = (two_cores()?, socket());
    let mut listener = Probed::beside(&rig);
    let ends = [rig.address(0), listener.address()];
    let is_retry = |datagram: &[u8]| datagram[0] & 0xb0 == 0xb0;
    rig.dial(0, middle.local_addr().unwrap())?;
    let mut answer = None;
    rig.until("an answer", |_| {
        relay(&middle, ends, |from, datagram| match from {
            0 => vec![datagram],
            _ => {
                answer = Some(datagram);
                vec![]
            }
        });
        assert_eq!(listener.turn(), 0);
        answer.is_some()
    })?;
    assert!(is_retry(&answer.unwrap()));

    for _ in 0..STRANGERS_OF_ONE + 10 {
        rig.dial(0, middle.local_addr().unwrap())?;
    }
    let mut full_turns = 0;
    rig.until("as many strangers as may be", |_| {
        relay(&middle, ends, |from, datagram| if from == 0 || is_retry(&datagram) { vec![datagram] } else { vec![] });
        let strangers = listener.turn();
        assert!(strangers <= STRANGERS_OF_ONE);
        full_turns += usize::from(strangers == STRANGERS_OF_ONE);
        full_turns == 30
    })?;
    // Until its socket is empty.
    (0..1000).for_each(|_| _ = listener.turn());
    listener.ahead = GREET_WITHIN;
    assert_eq!(listener.turn(), 0);
    assert_eq!(listener.events, [""; 0]);
    rig.dial(1, listener.address())?;
    rig.until("a member's pipe", |_| listener.turn() == 1 && !listener.events.is_empty())
}

#[test]
fn a_closed_pipe_and_an_unanswered_dial_leave_no_connection_and_no_timer() -> CheckOutcome {
    let (mut rig, deaf) = (two_cores()?, socket());
    let mut probed = Probed::beside(&rig);
    let near = rig.dial(0, probed.address())?;
    rig.until("the pipe", |_| probed.turn() == 1 && !probed.events.is_empty())?;
    rig.close(near);
    rig.until("its end", |_| probed.turn() == 0)?;

    probed.hosted.dial(&mut probed.ring.port(), deaf.local_addr().unwrap()).unwrap();
    assert_eq!(probed.turn(), 1);
    probed.ahead = GREET_WITHIN;
    assert_eq!(probed.turn(), 0);
    assert!(probed.events.last().unwrap().contains("is that UDP port open?"), "{:?}", probed.events);
    assert_eq!(probed.hosted.transport.next_deadline(), None);
    Ok(())
}
