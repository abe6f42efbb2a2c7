//! The ring over the loopback interface, with plain blocking sockets of the standard library at the other end.
//!
//! Every test runs the ring through [`World`], which checks the promised order of events, and waits for conditions
//! with one generous deadline.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::encrypted::MOST_GREETINGS;
use super::*;
use crate::trust::ClusterSecret;

const DEADLINE: Duration = Duration::from_secs(30);
/// When more output than this waits, an echo connection stops reading.
const HIGH_WATER: usize = 64 << 10;

#[derive(Default)]
struct Peer {
    out: Vec<u8>,
    paused: bool,
    eof: bool,
    over_limit: bool,
    received: usize,
}

/// An echo server with back-pressure, which also checks the order of events.
struct World {
    ring: Ring,
    peers: BTreeMap<ConnId, Peer>,
    /// Connections that were closed, with their errors.
    closed: Vec<(ConnId, Option<io::Error>)>,
    opened: usize,
    most_queued: usize,
    /// False: data is only counted.
    echo: bool,
}

impl World {
    fn new(config: RingConfig) -> (World, SocketAddr) {
        let (ring, _, addr) = listening(config, Io::Auto);
        (World::over(ring), addr)
    }

    fn over(ring: Ring) -> World {
        World { ring, peers: BTreeMap::new(), closed: Vec::new(), opened: 0, most_queued: 0, echo: true }
    }

    fn turn(&mut self) {
        let World { ring, peers, closed, opened, most_queued, echo } = self;
        ring.turn(&mut |port, event| match event {
            RingEvent::Accepted { conn, over_limit, .. } => {
                *opened += 1;
                assert!(peers.insert(conn, Peer { over_limit, ..Peer::default() }).is_none(), "accepted once");
                if over_limit {
                    port.send(conn, b"full".to_vec()).unwrap();
                    port.finish(conn);
                }
            }
            RingEvent::Reset { .. } => panic!("no connection here outlives a reset"),
            RingEvent::Connected { conn } => {
                assert!(peers.contains_key(&conn), "connect gave the id out");
            }
            RingEvent::Data { conn, bytes } => {
                let peer = peers.get_mut(&conn).expect("no data before the connection or after its end");
                assert!(!bytes.is_empty() && !peer.eof && !peer.over_limit);
                peer.received += bytes.len();
                if *echo {
                    peer.out.extend_from_slice(bytes);
                    *most_queued = peer.out.len().max(*most_queued);
                    if peer.out.len() >= HIGH_WATER && !peer.paused {
                        peer.paused = true;
                        port.pause_reads(conn);
                    }
                    pump(port, conn, peer, Vec::new());
                }
            }
            RingEvent::Sent { conn, buf } => {
                assert!(buf.is_empty() && buf.capacity() > 0, "the buffer comes back empty and reusable");
                let peer = peers.get_mut(&conn).expect("no send before the connection or after its end");
                pump(port, conn, peer, buf);
            }
            RingEvent::Eof { conn } => {
                let peer = peers.get_mut(&conn).expect("no end before the connection or after its end");
                assert!(!peer.eof, "the peer ends its side once");
                peer.eof = true;
                pump(port, conn, peer, Vec::new());
            }
            RingEvent::Closed { conn, error } => {
                peers.remove(&conn).expect("closed once, and only what was open");
                closed.push((conn, error));
            }
            RingEvent::AcceptedLocal { conn, .. } => {
                *opened += 1;
                assert!(peers.insert(conn, Peer::default()).is_none(), "accepted once");
            }
            RingEvent::Certified { .. }
            | RingEvent::Detached { .. }
            | RingEvent::Readable { .. }
            | RingEvent::FileRead { .. } => {
                unreachable!("nothing was certified, detached, watched or read")
            }
        })
        .unwrap();
    }

    fn connect(&mut self, addr: SocketAddr) -> ConnId {
        let conn = self.ring.port().connect(addr).unwrap();
        self.opened += 1;
        assert!(self.peers.insert(conn, Peer::default()).is_none());
        conn
    }

    fn until(&mut self, mut done: impl FnMut(&World) -> bool) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            self.turn();
            if done(self) {
                return;
            }
            assert!(Instant::now() < deadline, "waited too long: {:?}, {} peers", self.ring, self.peers.len());
            self.ring.wait(Some(Duration::from_millis(5))).unwrap();
        }
    }

    /// Serves so many clients, each a thread that gets its number, until all have ended.
    fn serve(&mut self, clients: u64, run: impl Fn(u64) + Copy + Send + 'static) {
        let threads: Vec<_> = (0..clients).map(|number| std::thread::spawn(move || run(number))).collect();
        threads.into_iter().for_each(|thread| self.join(thread));
    }

    /// Waits for the one open connection.
    fn accepted(&mut self) -> ConnId {
        self.until(|world| world.peers.len() == 1);
        *self.peers.keys().next().unwrap()
    }

    fn join<T>(&mut self, thread: JoinHandle<T>) -> T {
        self.until(|_| thread.is_finished());
        thread.join().unwrap()
    }
}

fn pump(port: &mut RingPort<'_>, conn: ConnId, peer: &mut Peer, spare: Vec<u8>) {
    if port.is_sending(conn) {
        return;
    }
    if !peer.out.is_empty() {
        port.send(conn, std::mem::replace(&mut peer.out, spare)).unwrap();
        if std::mem::take(&mut peer.paused) {
            port.resume_reads(conn);
        }
    } else if peer.eof {
        port.close(conn);
    }
}

fn small() -> RingConfig {
    RingConfig { entries: 64, buffers: 16, buffer_len: 4096, max_connections: 1000 }
}

fn listening(config: RingConfig, io: Io) -> (Ring, ListenerId, SocketAddr) {
    let mut ring = Ring::with_io(config, io).unwrap();
    let (listener, addr) = ring.listen("127.0.0.1:0".parse().unwrap(), 1024).unwrap();
    (ring, listener, addr)
}

struct Random(u64);

impl Random {
    fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % n
    }

    fn bytes(&mut self, n: usize) -> Vec<u8> {
        (0..n).map(|_| self.below(256) as u8).collect()
    }
}

fn client(addr: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(addr).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.set_write_timeout(Some(DEADLINE)).unwrap();
    stream
}

/// Writes from a second thread, so that neither side waits for the other to read.
fn round_trip(stream: &TcpStream, bytes: &[u8]) -> Vec<u8> {
    let mut back = vec![0; bytes.len()];
    std::thread::scope(|scope| {
        scope.spawn(|| (&*stream).write_all(bytes).unwrap());
        (&*stream).read_exact(&mut back).unwrap();
    });
    back
}

#[test]
fn what_is_sent_comes_back_at_any_size() {
    let (mut world, addr) = World::new(small());
    world.serve(4, move |seed| {
        let mut random = Random(seed + 1);
        let stream = client(addr);
        for _ in 0..30 {
            let below = [10, 5000, 300_000][random.below(3) as usize];
            let len = 1 + random.below(below) as usize;
            let bytes = random.bytes(len);
            assert!(round_trip(&stream, &bytes) == bytes, "echo differs");
        }
    });
    world.until(|world| world.closed.len() == 4);
    assert!(world.closed.iter().all(|(_, error)| error.is_none()));
}

#[test]
fn a_client_that_ends_its_side_after_pipelining_gets_all_its_replies() {
    let (mut world, addr) = World::new(small());
    let thread = std::thread::spawn(move || {
        let bytes = Random(7).bytes(3 << 20);
        let mut stream = client(addr);
        let mut back = Vec::new();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                (&stream).write_all(&bytes).unwrap();
                stream.shutdown(Shutdown::Write).unwrap();
            });
            (&stream).read_to_end(&mut back).unwrap();
        });
        assert!(back == bytes, "{} of {} bytes came back", back.len(), bytes.len());
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    });
    world.join(thread);
    world.until(|world| world.closed.len() == 1);
}

#[test]
fn a_peer_that_resets_is_closed_once_with_its_error() {
    let (mut world, addr) = World::new(small());
    let thread = std::thread::spawn(move || {
        let mut stream = client(addr);
        // With unread replies and no linger time, closing resets the connection.
        SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
        stream.write_all(&[1; 100_000]).unwrap();
        stream.read_exact(&mut [0]).unwrap();
    });
    world.join(thread);
    world.until(|world| world.closed.len() == 1);
    let error = world.closed[0].1.as_ref().expect("a reset is an error");
    assert!(matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe), "{error}");
    assert_eq!(world.ring.connections(), 0);
}

#[test]
fn a_peer_that_resets_before_it_is_accepted_is_never_seen() {
    let (mut world, addr) = World::new(small());
    let stream = client(addr);
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
    drop(stream);
    world.until(|world| world.ring.counters().dropped == 1);
    assert_eq!((world.opened, world.ring.connections()), (0, 0));
}

#[test]
fn a_client_that_never_reads_costs_bounded_memory_and_loses_nothing() {
    let (mut world, addr) = World::new(small());
    let total: usize = 40 << 20;
    let stream = client(addr);
    let mut writer = stream.try_clone().unwrap();
    let thread = std::thread::spawn(move || {
        let block: Vec<u8> = (0..1 << 20).map(|i| (i % 251) as u8).collect();
        for _ in 0..total / block.len() {
            writer.write_all(&block).unwrap();
        }
        writer.shutdown(Shutdown::Write).unwrap();
    });
    // The echo stops reading once a send makes no progress: then nothing moves, and not everything was received.
    let mut last = (0, Instant::now());
    world.until(|world| {
        let received = world.peers.values().map(|peer| peer.received).sum();
        if received != last.0 {
            last = (received, Instant::now());
        }
        received > 0 && last.1.elapsed() > Duration::from_millis(300)
    });
    assert!(last.0 < total && !thread.is_finished());
    let arrivals_after_pause = 16 * 4096;
    assert!(world.most_queued <= HIGH_WATER + arrivals_after_pause, "{}", world.most_queued);

    let reader = std::thread::spawn(move || {
        let mut stream = stream;
        let (mut seen, mut buf) = (0usize, vec![0; 1 << 16]);
        loop {
            let n = stream.read(&mut buf).unwrap();
            if n == 0 {
                return seen;
            }
            assert!(buf[..n].iter().enumerate().all(|(i, &b)| b == ((seen + i) % (1 << 20) % 251) as u8));
            seen += n;
        }
    });
    assert_eq!(world.join(reader), total);
    world.join(thread);
    world.until(|world| world.closed.len() == 1);
}

#[test]
fn a_paused_connection_gets_nothing_until_resumed() {
    let (mut world, addr) = World::new(small());
    world.echo = false;
    let mut stream = client(addr);
    let conn = world.accepted();
    world.ring.port().pause_reads(conn);
    world.ring.port().pause_reads(conn);
    world.until(|world| !world.ring.has_work());
    stream.write_all(b"later").unwrap();
    // Traffic on another connection shows that time has passed for this one too.
    let other = client(addr);
    let thread = std::thread::spawn(move || (&other).write_all(b"now").unwrap());
    world.join(thread);
    world.until(|world| world.peers.values().any(|peer| peer.received == 3) || world.closed.len() == 1);
    assert_eq!(world.peers[&conn].received, 0);
    world.ring.port().resume_reads(conn);
    world.ring.port().pause_reads(conn);
    world.ring.port().resume_reads(conn);
    world.until(|world| world.peers[&conn].received == 5);
}

#[test]
fn an_id_of_an_ended_connection_touches_nothing() {
    let (mut world, addr) = World::new(small());
    drop(client(addr));
    world.until(|world| world.closed.len() == 1);
    let stale = world.closed[0].0;
    let stream = client(addr);
    let fresh = world.accepted();
    assert_eq!(stale.index(), fresh.index(), "the place is used again");
    assert_eq!(world.ring.port().send(stale, b"x".to_vec()), Err(b"x".to_vec()));
    assert!(!world.ring.port().is_sending(stale));
    world.ring.port().pause_reads(stale);
    world.ring.port().finish(stale);
    world.ring.port().close(stale);
    world.ring.port().close(ConnId::from_bits(u64::MAX));
    let thread = std::thread::spawn(move || assert_eq!(round_trip(&stream, b"hello"), b"hello"));
    world.join(thread);
}

#[test]
fn connections_come_and_go_by_the_thousand() {
    let (mut world, addr) = World::new(small());
    world.serve(4, move |_| {
        for round in 0..300u32 {
            let mut stream = client(addr);
            match round % 3 {
                0 => {}
                1 => stream.write_all(b"bye").unwrap(),
                _ => assert_eq!(round_trip(&stream, b"ping"), b"ping"),
            }
        }
    });
    world.until(|world| world.ring.connections() == 0 && world.closed.len() == 1200);
    assert!(world.peers.is_empty());
    assert_eq!((world.opened, world.ring.counters().accepted), (1200, 1200));
}

#[test]
fn two_small_buffers_serve_twenty_connections() {
    let (mut world, addr) = World::new(RingConfig { buffers: 2, buffer_len: 512, ..small() });
    world.serve(20, move |seed| {
        let bytes = Random(seed + 1).bytes(50_000);
        assert!(round_trip(&client(addr), &bytes) == bytes);
    });
    assert_eq!(
        world.ring.counters().no_buffers > 0,
        world.ring.io() == Io::IoUring,
        "only the kernel runs out of them"
    );
}

#[test]
fn a_tiny_submission_queue_only_costs_system_calls() {
    let (mut world, addr) = World::new(RingConfig { entries: 1, ..small() });
    world.serve(30, move |seed| {
        let bytes = Random(seed + 1).bytes(20_000);
        assert!(round_trip(&client(addr), &bytes) == bytes);
    });
    world.until(|world| world.closed.len() == 30);
}

#[test]
fn beyond_the_limit_a_client_is_told_and_a_freed_place_serves_again() {
    let (mut world, addr) = World::new(RingConfig { max_connections: 2, ..small() });
    let first = client(addr);
    let second = client(addr);
    world.until(|world| world.peers.len() == 2);
    let thread = std::thread::spawn(move || {
        let mut text = String::new();
        client(addr).read_to_string(&mut text).unwrap();
        text
    });
    assert_eq!(world.join(thread), "full");
    world.until(|world| world.closed.len() == 1);
    assert!(matches!(world.ring.port().connect(addr), Err(RingError::TooManyConnections { limit: 2 })));
    drop(first);
    world.until(|world| world.closed.len() == 2);
    let third = client(addr);
    let thread = std::thread::spawn(move || (round_trip(&second, b"2"), round_trip(&third, b"3")));
    assert_eq!(world.join(thread), (b"2".to_vec(), b"3".to_vec()));
}

#[test]
fn one_ring_talks_to_itself_both_ways() {
    for addr in ["127.0.0.1:0", "[::1]:0"] {
        let mut ring = Ring::with_io(small(), Io::Auto).unwrap();
        let Ok((_, addr)) = ring.listen(addr.parse().unwrap(), 16) else {
            assert_eq!(addr, "[::1]:0", "a machine may lack IPv6");
            continue;
        };
        let mut world = World::over(ring);
        world.echo = false;
        let conn = world.connect(addr);
        assert_eq!(world.ring.port().send(conn, b"early".to_vec()), Err(b"early".to_vec()), "not yet connected");
        world.until(|world| world.peers.len() == 2 && !world.ring.has_work());
        world.ring.port().send(conn, b"hello".to_vec()).unwrap();
        assert_eq!(world.ring.port().send(conn, b"again".to_vec()), Err(b"again".to_vec()), "one at a time");
        world.until(|world| world.peers.values().any(|peer| peer.received == 5));
        world.ring.port().close(conn);
        world.until(|world| world.closed.len() == 2);
    }
}

#[test]
fn a_refused_connection_says_so() {
    let (ring, listener, addr) = listening(small(), Io::Auto);
    let mut world = World::over(ring);
    let open = client(addr);
    world.until(|world| world.peers.len() == 1);
    world.ring.unlisten(listener);
    world.ring.unlisten(listener);
    world.until(|world| !world.ring.has_work());
    let conn = world.connect(addr);
    world.until(|world| world.closed.len() == 1);
    let (closed, error) = &world.closed[0];
    assert_eq!(*closed, conn);
    assert_eq!(error.as_ref().unwrap().kind(), ErrorKind::ConnectionRefused);
    // Existing connections stay.
    let thread = std::thread::spawn(move || round_trip(&open, b"still here"));
    assert_eq!(world.join(thread), b"still here");
}

#[test]
fn finishing_sends_the_rest_and_closing_abandons_it() {
    let (mut world, addr) = World::new(small());
    world.echo = false;
    let reader = client(addr);
    let first = world.accepted();
    let deaf = client(addr);
    world.until(|world| world.peers.len() == 2);
    let second = *world.peers.keys().find(|conn| **conn != first).unwrap();
    for conn in [first, second] {
        world.ring.port().send(conn, vec![b'z'; 20 << 20]).unwrap();
    }
    world.ring.port().finish(first);
    world.ring.port().finish(second);
    assert_eq!(world.ring.port().send(first, b"more".to_vec()), Err(b"more".to_vec()), "nothing follows a finish");
    let thread = std::thread::spawn(move || {
        let mut all = Vec::new();
        (&reader).read_to_end(&mut all).unwrap();
        all.len()
    });
    assert_eq!(world.join(thread), 20 << 20);
    world.until(|world| world.closed.len() == 1);
    assert!(world.ring.port().is_sending(second), "who does not read keeps its connection until it is closed");
    world.ring.port().close(second);
    world.until(|world| world.closed.len() == 2);
    assert!(world.closed.iter().all(|(_, error)| error.is_none()));
    drop(deaf);
}

#[test]
fn a_sleeper_is_woken_and_an_awake_one_left_alone() {
    let (mut world, addr) = World::new(small());
    world.until(|world| !world.ring.has_work());
    let readable = |world: &World, millis: i64| {
        let timeout = Timespec { tv_sec: millis / 1000, tv_nsec: millis % 1000 * 1_000_000 };
        poll(&mut [PollFd::new(&world.ring.wake_fd(), PollFlags::IN)], Some(&timeout)).unwrap() == 1
    };
    let deadline = Instant::now() + DEADLINE;
    let mut stream = client(addr);
    let shares_memory = world.ring.io() == Io::IoUring;
    if shares_memory {
        while !world.ring.has_work() {
            assert!(Instant::now() < deadline);
            std::thread::yield_now();
        }
        assert!(!readable(&world, 0), "wake-ups are off, and shared memory tells");
    }
    world.until(|world| world.peers.len() == 1 && !world.ring.has_work());

    world.ring.set_wakeups(true);
    assert!(!world.ring.has_work() && !readable(&world, 0));
    stream.write_all(b"wake up").unwrap();
    assert!(readable(&world, 20_000), "the eventfd is written");
    assert_eq!(world.ring.has_work(), shares_memory);
    world.ring.set_wakeups(false);
    world.until(|world| world.peers.values().all(|peer| peer.received == 7));
}

#[test]
fn an_idle_turn_makes_no_system_call_but_a_look_now_and_then() {
    let (mut world, addr) = World::new(small());
    let _stream = client(addr);
    world.until(|world| world.peers.len() == 1 && !world.ring.has_work());
    let (before, began) = (world.ring.counters(), Instant::now());
    for _ in 0..1000 {
        world.turn();
    }
    let looks = world.ring.counters().enters - before.enters;
    let most = if world.ring.io() == Io::Poll {
        1 + began.elapsed().div_duration_f64(super::poll::BETWEEN_LOOKS) as u64
    } else {
        0
    };
    assert!(looks <= most, "{looks}");
    assert_eq!(RingCounters { enters: before.enters, ..world.ring.counters() }, before);
}

#[test]
fn a_panicking_handler_leaves_the_ring_whole() {
    let (mut world, addr) = World::new(RingConfig { buffers: 2, ..small() });
    world.echo = false;
    let mut stream = client(addr);
    world.until(|world| world.peers.len() == 1);
    // More panics than there are buffers: each buffer must have been returned.
    for _ in 0..5 {
        stream.write_all(b"boom").unwrap();
        let deadline = Instant::now() + DEADLINE;
        let mut boomed = false;
        while !boomed {
            assert!(Instant::now() < deadline);
            world.ring.wait(Some(Duration::from_millis(5))).unwrap();
            boomed = catch_unwind(AssertUnwindSafe(|| {
                world.ring.turn(&mut |_, _| std::panic::resume_unwind(Box::new("boom"))).unwrap();
            }))
            .is_err();
        }
    }
    world.echo = true;
    let thread = std::thread::spawn(move || round_trip(&stream, b"fine"));
    assert_eq!(world.join(thread), b"fine");
}

#[test]
fn a_dropped_ring_ends_what_is_under_way() {
    let (mut world, addr) = World::new(small());
    world.echo = false;
    let streams: Vec<_> = (0..20).map(|_| client(addr)).collect();
    world.until(|world| world.peers.len() == 20);
    for (at, conn) in world.peers.keys().copied().collect::<Vec<_>>().into_iter().enumerate() {
        if at % 2 == 0 {
            world.ring.port().send(conn, vec![1; 8 << 20]).unwrap();
        }
    }
    // A listener with a full backlog leaves further connections waiting. They must end, too.
    let (_full, full) = socket::listener("127.0.0.1:0".parse().unwrap(), 0).unwrap();
    for _ in 0..3 {
        world.connect(full);
    }
    world.turn();
    assert!(world.ring.drain(), "the kernel lets go of everything");
    drop(world);
    for mut stream in streams {
        // Data in transit arrives, followed by the end, orderly or not.
        let mut buf = vec![0; 1 << 16];
        while stream.read(&mut buf).is_ok_and(|n| n > 0) {}
    }
    assert!(TcpStream::connect(addr).is_err(), "nobody listens any more");
}

#[test]
fn whatever_the_owner_does_each_connection_is_closed_once() {
    let (mut world, addr) = World::new(RingConfig { entries: 8, buffers: 4, buffer_len: 256, max_connections: 100 });
    let clients: Vec<_> = (0..8u64)
        .map(|seed| {
            std::thread::spawn(move || {
                let mut random = Random(seed * 77 + 1);
                for _ in 0..40 {
                    let Ok(mut stream) = TcpStream::connect(addr) else { continue };
                    stream.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
                    // The owner may close the connection at any moment, so any error is allowed here.
                    let len = random.below(20_000) as usize;
                    let _ = stream.write_all(&random.bytes(len));
                    if random.below(2) == 0 {
                        let _ = stream.shutdown(Shutdown::Write);
                    }
                    let _ = stream.read(&mut [0; 4096]);
                    if random.below(4) == 0 {
                        let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
                    }
                }
            })
        })
        .collect();
    let mut random = Random(42);
    while !clients.iter().all(JoinHandle::is_finished) {
        world.turn();
        let conns: Vec<_> = world.peers.keys().copied().collect();
        for conn in conns {
            match random.below(60) {
                0 => world.ring.port().close(conn),
                1 => world.ring.port().finish(conn),
                2..10 => world.ring.port().pause_reads(conn),
                10..30 => world.ring.port().resume_reads(conn),
                30..33 => drop(world.ring.port().send(conn, vec![3; 100_000])),
                _ => {}
            }
        }
        world.ring.wait(Some(Duration::from_millis(1))).unwrap();
    }
    for conn in world.peers.keys().copied().collect::<Vec<_>>() {
        world.ring.port().close(conn);
    }
    world.until(|world| world.ring.connections() == 0 && !world.ring.has_work());
    assert_eq!(world.closed.len(), world.opened);
    assert!(world.peers.is_empty());
}

#[test]
fn nonsense_is_refused_before_the_kernel_sees_it() {
    for config in [
        RingConfig { entries: 0, ..small() },
        RingConfig { buffers: 3, ..small() },
        RingConfig { buffer_len: 0, ..small() },
        RingConfig { max_connections: 0, ..small() },
        RingConfig { buffers: 1 << 15, buffer_len: 1 << 20, ..small() },
    ] {
        assert!(matches!(Ring::with_io(config, Io::Auto), Err(RingError::Config(_))));
    }
}

/// Turns `ring` until `done`, which sees every event.
fn turn_until(ring: &mut Ring, mut done: impl FnMut(&mut RingPort<'_>, RingEvent<'_>) -> bool) {
    let deadline = Instant::now() + DEADLINE;
    let mut over = false;
    while !over {
        ring.turn(&mut |port, event| over |= done(port, event)).unwrap();
        assert!(Instant::now() < deadline, "waited too long: {ring:?}");
        ring.wait(Some(Duration::from_millis(5))).unwrap();
    }
}

#[test]
fn a_connection_moves_to_another_ring_and_goes_on() {
    let (mut first, _, addr) = listening(small(), Io::Auto);
    let mut second = Ring::with_io(small(), Io::Auto).unwrap();
    let mut client = TcpStream::connect(addr).unwrap();
    client.write_all(b"hello").unwrap();
    let (mut moved, mut seen) = (None, Vec::new());
    turn_until(&mut first, |port, event| match event {
        RingEvent::Data { conn, bytes } => {
            seen.extend_from_slice(bytes);
            port.send(conn, b"wait".to_vec()).unwrap();
            port.detach(conn);
            assert!(port.send(conn, b"more".to_vec()).is_err(), "it is leaving");
            false
        }
        RingEvent::Detached { socket, .. } => {
            moved = Some(socket);
            true
        }
        RingEvent::Closed { .. } => panic!("detached, not closed"),
        _ => false,
    });
    assert_eq!((seen.as_slice(), first.connections()), (&b"hello"[..], 0));
    drop(first);

    client.write_all(b"again").unwrap();
    let conn = second.port().adopt(moved.unwrap()).unwrap();
    turn_until(&mut second, |port, event| match event {
        RingEvent::Data { conn: from, bytes } => {
            assert_eq!((from, bytes), (conn, &b"again"[..]));
            port.send(conn, b"here".to_vec()).unwrap();
            false
        }
        RingEvent::Sent { .. } => true,
        other => panic!("{other:?}"),
    });
    let mut answer = [0; 8];
    client.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"waithere");
}

#[test]
fn a_connection_that_breaks_while_it_is_detached_is_closed() {
    let (mut ring, _, addr) = listening(small(), Io::Auto);
    let _client = TcpStream::connect(addr).unwrap();
    turn_until(&mut ring, |port, event| match event {
        RingEvent::Accepted { conn, .. } => {
            // More than the kernel takes at once, to a peer that never reads: the send stays in progress.
            port.send(conn, vec![0; 64 << 20]).unwrap();
            port.detach(conn);
            port.close(conn);
            false
        }
        RingEvent::Closed { .. } => true,
        other => panic!("{other:?}"),
    });
    assert_eq!(ring.connections(), 0);
}

#[test]
fn a_watched_socket_is_reported_until_it_is_read_empty() {
    let mut ring = Ring::with_io(small(), Io::Auto).unwrap();
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    let watch = ring.watch(socket.try_clone().unwrap().into());
    let sender = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for n in 0..3u8 {
        sender.send_to(&[n], socket.local_addr().unwrap()).unwrap();
    }
    let mut got = Vec::new();
    turn_until(&mut ring, |_, event| {
        assert!(matches!(event, RingEvent::Readable { watch: w } if w == watch));
        let mut byte = [0];
        // Read one at a time: the rest is reported again.
        if socket.recv(&mut byte).is_ok() {
            got.push(byte[0]);
        }
        got.len() == 3
    });
    assert_eq!(got, [0, 1, 2]);
    ring.inner.unwatch(watch.0);
    assert!(ring.drain(), "the kernel lets go of the poll");
}

#[test]
fn clients_do_not_take_the_places_of_peers() {
    let (mut ring, clients, addr) = listening(RingConfig { max_connections: 1, ..small() }, Io::Auto);
    let (peers, peer_addr) = ring.port().listen_for_peers("127.0.0.1:0".parse().unwrap(), 16, None).unwrap();
    let _streams = [TcpStream::connect(addr).unwrap(), TcpStream::connect(addr).unwrap()];
    let mut over = Vec::new();
    turn_until(&mut ring, |_, event| {
        let RingEvent::Accepted { listener, over_limit, .. } = event else { panic!("{event:?}") };
        assert_eq!(listener, clients);
        over.push(over_limit);
        over.len() == 2
    });
    assert_eq!(over, [false, true]);
    let _stream = TcpStream::connect(peer_addr).unwrap();
    turn_until(
        &mut ring,
        |_, event| matches!(event, RingEvent::Accepted { listener, over_limit: false, .. } if listener == peers),
    );
    assert!(matches!(ring.port().connect(addr), Err(RingError::TooManyConnections { limit: 1 })));
    assert!(ring.port().connect_peer(peer_addr, None).is_ok());
}

/// A step of a handshake takes as long as a hundred requests. After a restart all clients greet at once.
#[test]
fn a_crowd_of_handshakes_is_spread_over_turns() {
    let keys = Arc::new(TlsKeys::new(ClusterSecret::random().unwrap().link_keys().unwrap()));
    let (mut ring, listener, addr) = listening(small(), Io::Auto);
    ring.guard(listener, Encryption::Tls { keys: keys.clone(), refusal: None });
    let greet = |_| {
        let mut hello = Vec::new();
        Tls::dial(&keys, addr).unwrap().next(&mut hello).unwrap();
        let mut socket = TcpStream::connect(addr).unwrap();
        socket.write_all(&hello).unwrap();
        socket.set_nonblocking(true).unwrap();
        socket
    };
    let crowd: Vec<TcpStream> = (0..3 * MOST_GREETINGS).map(greet).collect();
    let is_answered = |socket: &TcpStream| socket.peek(&mut [0]).is_ok_and(|len| len == 1);
    let (deadline, mut waited) = (Instant::now() + DEADLINE, false);
    while !crowd.iter().all(is_answered) {
        assert!(Instant::now() < deadline, "{ring:?}");
        ring.turn(&mut |_, event| assert!(matches!(event, RingEvent::Accepted { .. }), "{event:?}")).unwrap();
        assert!(ring.inner.greetings <= MOST_GREETINGS);
        waited |= ring.has_work() && !ring.inner.greeting.is_empty();
        ring.wait(Some(Duration::from_millis(5))).unwrap();
    }
    assert!(waited, "they all came at once");
}

#[test]
fn files_are_read_between_the_sockets() {
    let path = std::env::temp_dir().join(format!("gridkv-ring-{}", std::process::id()));
    let written: Vec<u8> = (0..3_000_000u32).map(|n| (n.wrapping_mul(n) >> 7) as u8).collect();
    std::fs::write(&path, &written).unwrap();
    let file = gridkv_engine::disk::BlockFile::open(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    let mut ring = Ring::with_io(RingConfig { entries: 8, ..RingConfig::default() }, Io::Auto).unwrap();
    let parts: Vec<(usize, usize)> = (0..100).map(|n| (n * 7001, n * n * 200)).chain([(2_999_999, 2)]).collect();
    for (tag, (from, len)) in parts.iter().enumerate() {
        ring.port().read_file(file.read(*from as u64, *len), tag as u64);
    }
    let mut missing: std::collections::BTreeSet<u64> = (0..parts.len() as u64).collect();
    let deadline = Instant::now() + DEADLINE;
    while !missing.is_empty() {
        assert!(Instant::now() < deadline, "{missing:?} did not come");
        ring.wait(Some(Duration::from_millis(5))).unwrap();
        ring.turn(&mut |_, event| {
            let RingEvent::FileRead { tag, bytes } = event else { panic!("{event:?}") };
            assert!(missing.remove(&tag), "{tag} came twice");
            let (from, len) = parts[tag as usize];
            // The last one would go beyond the end of the file.
            assert!(bytes.unwrap() == &written[from..(from + len).min(written.len())], "{tag}");
        })
        .unwrap();
    }
    // A ring that is dropped waits for its reads.
    ring.port().read_file(file.read(0, written.len()), 0);
}

/// A signal rings once for each announced sleep. An owner that is woken and sees no work would sleep on, unannounced.
#[test]
fn an_alarm_that_ends_a_wait_is_work_for_a_turn() {
    for io in [Io::Auto, Io::Poll] {
        let (mut ring, alarm) = (Ring::with_io(small(), io).unwrap(), crate::system::alarm().unwrap());
        ring.watch_alarm(alarm.heard);
        for _ in 0..3 {
            while ring.turn(&mut |_, event| unreachable!("{event:?}")).unwrap() > 0 || ring.has_work() {}
            rustix::io::write(&alarm.rung, &1u64.to_ne_bytes()).unwrap();
            ring.wait(Some(DEADLINE)).unwrap();
            assert!(ring.has_work(), "{io}");
        }
    }
}

/// The end of a connection may come in the same event as its last bytes, and no further event follows.
#[test]
fn bytes_and_the_end_that_wait_together_both_arrive() {
    for io in [Io::Auto, Io::Poll] {
        for len in [1, 4096, 3 * 4096 + 1] {
            let (mut ring, _, addr) = listening(small(), io);
            client(addr).write_all(&vec![7; len]).unwrap();
            let mut received = 0;
            turn_until(&mut ring, |_, event| {
                if let RingEvent::Data { bytes, .. } = event {
                    received += bytes.len();
                }
                matches!(event, RingEvent::Eof { .. })
            });
            assert_eq!(received, len);
        }
    }
}

/// Readiness is reported once. Bytes that are left when the owner pauses must come without another report.
#[test]
fn what_is_left_at_a_pause_arrives_though_the_peer_sends_no_more() {
    for io in [Io::Auto, Io::Poll] {
        let (mut ring, _, addr) = listening(RingConfig { buffers: 2, buffer_len: 64, ..small() }, io);
        let mut stream = client(addr);
        stream.write_all(&[7; 10_000]).unwrap();
        let mut received = 0;
        while received < 10_000 {
            let mut paused = None;
            turn_until(&mut ring, |port, event| {
                if let RingEvent::Data { conn, bytes } = event {
                    received += bytes.len();
                    port.pause_reads(conn);
                    paused = Some(conn);
                }
                paused.is_some()
            });
            ring.port().resume_reads(paused.unwrap());
        }
    }
}

#[test]
fn a_ring_that_reads_sparingly_delivers_nothing_after_a_pause() {
    for io in [Io::Auto, Io::Poll] {
        let (mut ring, _, addr) = listening(RingConfig { buffers: 64, buffer_len: 64, ..small() }, io);
        let mut stream = client(addr);
        turn_until(&mut ring, |_, event| matches!(event, RingEvent::Accepted { .. }));
        ring.read_sparingly(true);
        while ring.has_work() {
            ring.turn(&mut |_, _| {}).unwrap();
        }
        stream.write_all(&[7; 2000]).unwrap();
        let mut received = 0;
        while received < 2000 {
            let mut paused = None;
            turn_until(&mut ring, |port, event| {
                if let RingEvent::Data { conn, bytes } = event {
                    assert!(paused.replace(conn).is_none(), "{io:?}: data came after the pause");
                    received += bytes.len();
                    port.pause_reads(conn);
                }
                paused.is_some()
            });
            ring.port().resume_reads(paused.unwrap());
        }
    }
}

/// A peer that has ended its side is readable for ever. That must not look like room to write.
#[test]
fn a_send_to_a_peer_that_has_ended_and_does_not_read_waits_quietly() {
    for io in [Io::Auto, Io::Poll] {
        let (mut ring, _, addr) = listening(small(), io);
        let stream = client(addr);
        stream.shutdown(Shutdown::Write).unwrap();
        turn_until(&mut ring, |port, event| match event {
            RingEvent::Eof { conn } => port.send(conn, vec![0; 64 << 20]).is_ok(),
            _ => false,
        });
        let (deadline, mut quiet_turns) = (Instant::now() + DEADLINE, 0);
        while quiet_turns < 10 {
            assert!(Instant::now() < deadline, "{io} keeps trying: {ring:?}");
            ring.wait(Some(Duration::from_millis(1))).unwrap();
            quiet_turns = if ring.turn(&mut |_, _| {}).unwrap() == 0 { quiet_turns + 1 } else { 0 };
        }
    }
}

#[test]
fn rings_that_share_a_unix_socket_take_its_clients_in_turns() {
    for io in [Io::Auto, Io::Poll] {
        let path = std::env::temp_dir().join(format!("gridkv-ring-{}-{io}.sock", std::process::id()));
        let local = LocalSocket::bind(&path, 0o700).unwrap();
        let mut worlds = [(), ()].map(|()| World::over(Ring::with_io(small(), io).unwrap()));
        for world in &mut worlds {
            world.ring.listen_locally(&local).unwrap();
        }
        let clients: Vec<_> = (0..40).map(|_| std::os::unix::net::UnixStream::connect(&path).unwrap()).collect();
        let echoes = std::thread::spawn(move || {
            for mut stream in clients {
                let mut back = [0; 5];
                stream.write_all(b"local").unwrap();
                stream.read_exact(&mut back).unwrap();
                assert_eq!(&back, b"local");
            }
        });
        let deadline = Instant::now() + DEADLINE;
        while !echoes.is_finished() {
            assert!(Instant::now() < deadline, "{io}");
            for world in &mut worlds {
                world.ring.wait(Some(Duration::from_millis(1))).unwrap();
                world.turn();
            }
        }
        echoes.join().unwrap();
        let opened = worlds.map(|world| world.opened);
        assert!(opened.iter().all(|count| *count >= 10), "{io}: {opened:?}");
    }
}

#[test]
fn a_reset_behind_unread_data_ends_the_connection_whether_or_not_it_is_read() {
    for (io, is_paused) in [Io::Auto, Io::Poll].into_iter().flat_map(|io| [(io, false), (io, true)]) {
        let (ring, _, addr) = listening(small(), io);
        let (mut world, mut stream) = (World { echo: false, ..World::over(ring) }, client(addr));
        let conn = world.accepted();
        if is_paused {
            world.ring.port().pause_reads(conn);
        }
        world.turn();
        // The ring's thread makes no system call meanwhile, so it finds the data and the reset together.
        let resets = std::thread::spawn(move || {
            SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
            stream.write_all(&[1; 10_000]).unwrap();
        });
        while !resets.is_finished() {
            std::hint::spin_loop();
        }
        world.until(|world| world.closed.len() == 1);
        assert_eq!(world.closed[0].1.as_ref().map(io::Error::kind), Some(ErrorKind::ConnectionReset));
    }
}

#[test]
fn a_link_overtakes_a_crowd_of_clients_and_each_of_these_gets_its_turn() {
    const CLIENTS: usize = 200;
    const EACH: usize = 32 << 10;
    for io in [Io::Auto, Io::Poll] {
        let (mut ring, _, addr) = listening(RingConfig::default(), io);
        let (_, for_peers) = ring.port().listen_for_peers("127.0.0.1:0".parse().unwrap(), 8, None).unwrap();
        let (mut world, mut link) = (World { echo: false, ..World::over(ring) }, client(for_peers));
        let peer = world.accepted();
        let mut crowd = Vec::from_iter((0..CLIENTS).map(|_| client(addr)));
        world.until(|world| world.peers.len() == CLIENTS + 1);
        world.turn();
        crowd.iter_mut().for_each(|stream| stream.write_all(&[1; EACH]).unwrap());
        link.write_all(b"!").unwrap();
        world.until(|world| world.peers[&peer].received == 1);
        let before = world.ring.counters().received;
        assert!(before <= 4 * MAX_RECEIVED, "{io:?}: the link has waited for {before} bytes");
        world.until(|world| world.peers.values().filter(|it| it.received == EACH).count() == CLIENTS);
    }
}
