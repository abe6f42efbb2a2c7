//! Carries the traffic between the nodes of a cluster, and counts the round trips that a client waits for.
//!
//! While it counts, bytes cross only in steps: when the nodes and the client sleep, all that they have sent is passed
//! on. Two steps are a round trip. Heartbeats and a busy machine can add steps, but no step can be missed. So a test
//! that counts runs under virtual time, or else alone (`.config/nextest.toml`).

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use crate::{Cluster, free_address};

/// The pause between two looks at the sockets or at the threads.
const LOOK: Duration = Duration::from_micros(300);
/// A thread that waits for a CPU counts as running. Bytes cross after this time all the same, or the nodes would take
/// their links for broken.
const LONGEST_STEP: Duration = Duration::from_millis(200);
/// What earlier work has left under way ends within so many steps. On a busy machine heartbeats never end.
const LEFT_STEPS: usize = 32;

/// The address that a node advertises.
struct NodeDoor {
    listener: TcpListener,
    gossip: UdpSocket,
    behind: SocketAddr,
}

/// One direction of a connection.
struct RelayedStream {
    from: TcpStream,
    to: TcpStream,
    held: Vec<u8>,
    /// The bytes that it has passed on, and an address that names its connection.
    passed: usize,
    pair: SocketAddr,
}

#[derive(Default)]
struct RelayedTraffic {
    doors: Vec<NodeDoor>,
    streams: Vec<RelayedStream>,
}

impl RelayedTraffic {
    /// Takes what the nodes have sent. Gossip goes on at once. Returns whether any bytes of links have come.
    fn gather(&mut self) -> bool {
        let (mut buffer, mut has_come) = ([0; 1 << 16], false);
        for door in &self.doors {
            while let Ok((len, sender)) = door.gossip.recv_from(&mut buffer) {
                // The receiver must see the address that the sender advertises.
                let through = self.doors.iter().find(|it| it.behind == sender).unwrap_or(door);
                let _ = through.gossip.send_to(&buffer[..len], door.behind);
            }
            while let Ok((near, _)) = door.listener.accept() {
                let Ok(far) = TcpStream::connect(door.behind) else { continue };
                let Ok(pair) = far.local_addr() else { continue };
                for (from, to) in [(&near, &far), (&far, &near)] {
                    from.set_nonblocking(true).and_then(|()| from.set_nodelay(true)).expect("a new socket");
                    let [from, to] = [from, to].map(|it| it.try_clone().expect("a free descriptor"));
                    self.streams.push(RelayedStream { from, to, held: Vec::new(), passed: 0, pair });
                }
            }
        }
        self.streams.retain_mut(|stream| {
            let had = stream.held.len();
            let is_open = stream.from.read_to_end(&mut stream.held).is_err_and(|it| it.kind() == ErrorKind::WouldBlock);
            has_come |= stream.held.len() > had;
            if !is_open {
                let _ = stream.to.write(&stream.held).and_then(|_| stream.to.shutdown(std::net::Shutdown::Both));
            }
            is_open
        });
        has_come
    }

    /// Gathers until the nodes and the client have nothing more to say.
    fn gather_all(&mut self, cluster: &Cluster, client: Option<&Path>) {
        let of_node = |pid: u32| std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        let threads = cluster.nodes.iter().flat_map(|node| of_node(node.pid())).map(|thread| thread.path());
        let threads: Vec<PathBuf> = threads.chain(client.map(Path::to_owned)).collect();
        let is_running =
            |thread: &PathBuf| std::fs::read_to_string(thread.join("stat")).is_ok_and(|stat| stat.contains(") R "));
        // One thread may wake another that has just been looked at.
        let (mut calm_looks, began) = (0, Instant::now());
        while calm_looks < 2 && began.elapsed() < LONGEST_STEP {
            std::thread::sleep(LOOK);
            calm_looks = if threads.iter().any(is_running) | self.gather() { 0 } else { calm_looks + 1 };
        }
    }

    /// The events after which it has something to do.
    fn awaited(&self) -> Vec<libc::pollfd> {
        let doors = self.doors.iter().flat_map(|door| [door.listener.as_raw_fd(), door.gossip.as_raw_fd()]);
        let inputs = doors.chain(self.streams.iter().map(|it| it.from.as_raw_fd())).map(|fd| (fd, libc::POLLIN));
        let outputs = self.streams.iter().filter(|it| !it.held.is_empty()).map(|it| (it.to.as_raw_fd(), libc::POLLOUT));
        inputs.chain(outputs).map(|(fd, events)| libc::pollfd { fd, events, revents: 0 }).collect()
    }

    /// Passes on what it holds. Returns whether there was anything.
    fn pass_on(&mut self) -> bool {
        let mut any = false;
        for stream in self.streams.iter_mut().filter(|stream| !stream.held.is_empty()) {
            stream.passed += stream.held.drain(..stream.to.write(&stream.held).unwrap_or(0)).len();
            any = true;
        }
        any
    }
}

/// Its thread ends when it is dropped.
pub struct Relay(Arc<Mutex<RelayedTraffic>>);

impl Relay {
    /// Starts the planned members of a cluster, each behind a door of the relay, and waits until it is whole.
    pub fn start(mut plan: Cluster) -> (Relay, Cluster) {
        let mut traffic = RelayedTraffic::default();
        for member in &mut plan.members {
            let (address, behind) = (free_address(), member.peer.parse().expect("an address"));
            let (listener, gossip) = (TcpListener::bind(address).unwrap(), UdpSocket::bind(address).unwrap());
            listener.set_nonblocking(true).and_then(|()| gossip.set_nonblocking(true)).expect("new sockets");
            traffic.doors.push(NodeDoor { listener, gossip, behind });
            *member = member.patient().with(&["--advertise", &address.to_string(), "--spin", "0"]);
        }
        let traffic = Arc::new(Mutex::new(traffic));
        let shared = Arc::downgrade(&traffic);
        std::thread::spawn(move || carry(&shared));
        let cluster = plan.start();
        cluster.until_whole();
        (Relay(traffic), cluster)
    }

    /// For each connection, the bytes in its two directions since the last call.
    pub fn take_bytes(&self) -> Vec<Vec<usize>> {
        let mut by_connection = BTreeMap::<_, Vec<_>>::new();
        for stream in &mut self.0.lock().expect("the relay works").streams {
            by_connection.entry(stream.pair).or_default().push(std::mem::take(&mut stream.passed));
        }
        by_connection.into_values().collect()
    }

    /// How many round trips between the nodes some work of a client waits for.
    pub fn round_trips(&self, cluster: &Cluster, work: impl FnOnce() + Send) -> f64 {
        let mut traffic = self.0.lock().expect("the relay works");
        // What earlier work has left under way does not count.
        traffic.gather_all(cluster, None);
        for _ in 0..LEFT_STEPS {
            if !traffic.pass_on() {
                break;
            }
            traffic.gather_all(cluster, None);
        }
        std::thread::scope(|scope| {
            let (tell, told) = std::sync::mpsc::channel();
            let client = scope.spawn(move || {
                tell.send(std::fs::canonicalize("/proc/thread-self").expect("this is Linux")).expect("it is awaited");
                work();
            });
            let (thread, mut steps) = (told.recv().expect("the client has begun"), 0);
            traffic.gather_all(cluster, Some(&thread));
            while !client.is_finished() {
                steps += u32::from(traffic.pass_on());
                traffic.gather_all(cluster, Some(&thread));
            }
            f64::from(steps) / 2.0
        })
    }
}

fn carry(shared: &Weak<Mutex<RelayedTraffic>>) {
    while let Some(traffic) = shared.upgrade() {
        let Ok(mut traffic) = traffic.lock() else { return };
        traffic.gather();
        traffic.pass_on();
        let mut awaited = traffic.awaited();
        drop(traffic);
        // A count may change the list meanwhile, so the wait ends after 10 ms.
        // SAFETY: the kernel uses only the entries of `awaited`, and only during this call.
        unsafe { libc::poll(awaited.as_mut_ptr(), awaited.len() as _, 10) };
        std::thread::sleep(LOOK);
    }
}
