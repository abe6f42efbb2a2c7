//! Carries the traffic between the nodes of a cluster in steps, and counts those and the bytes.
//!
//! Two steps are a round trip. A node that needs less than the time of a step for its work adds nothing to the count.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use super::nodes::NodeProcesses;
use crate::figures::failure::RunFailure;

/// The address that a node advertises.
struct RelayDoor {
    listener: TcpListener,
    gossip: UdpSocket,
    behind: SocketAddr,
}

/// One direction of a connection.
struct HeldStream {
    from: TcpStream,
    to: TcpStream,
    held: Vec<u8>,
}

/// Its thread ends when it is dropped.
#[derive(Default)]
pub(crate) struct SteppedRelay {
    step_us: AtomicU64,
    steps: AtomicU64,
    bytes: AtomicU64,
}

impl SteppedRelay {
    /// Has nodes that do not run yet reach each other through a new relay.
    pub(crate) fn between(nodes: &mut NodeProcesses) -> Result<Arc<SteppedRelay>, RunFailure> {
        let peers = Vec::from_iter((0..nodes.count()).map(|at| nodes.peer(at)));
        let (relay, doors) = SteppedRelay::start(&peers).map_err(RunFailure::io("opening the ports of the relay"))?;
        doors.iter().enumerate().for_each(|(at, door)| nodes.set_own(at, Some(format!("--advertise={door}"))));
        nodes.set("--spin", "0us");
        Ok(relay)
    }

    /// Opens a door for each of these addresses of nodes. Returns those of the doors, too.
    fn start(nodes: &[SocketAddr]) -> io::Result<(Arc<SteppedRelay>, Vec<SocketAddr>)> {
        let open = |&behind: &SocketAddr| {
            let listener = TcpListener::bind((behind.ip(), 0))?;
            let gossip = UdpSocket::bind(listener.local_addr()?)?;
            listener.set_nonblocking(true).and_then(|()| gossip.set_nonblocking(true))?;
            Ok(RelayDoor { listener, gossip, behind })
        };
        let (doors, relay) = (nodes.iter().map(open).collect::<io::Result<Vec<_>>>()?, Arc::<SteppedRelay>::default());
        let (addresses, shared) = (doors.iter().map(|door| door.gossip.local_addr()).collect(), Arc::downgrade(&relay));
        std::thread::Builder::new().spawn(move || carry(&doors, &shared))?;
        Result::map(addresses, |addresses| (relay, addresses))
    }

    pub(crate) fn set_step(&self, step: Duration) {
        self.step_us.store(step.as_micros() as u64, Relaxed);
    }

    /// The round trips and the bytes so far.
    pub(crate) fn counts(&self) -> (f64, u64) {
        (self.steps.load(Relaxed) as f64 / 2.0, self.bytes.load(Relaxed))
    }

    /// Returns just after so many further steps.
    pub(crate) fn await_steps(&self, steps: u64) {
        let until = self.steps.load(Relaxed) + steps;
        while self.steps.load(Relaxed) < until {
            std::thread::sleep(LEAST_STEP);
        }
    }
}

const LEAST_STEP: Duration = Duration::from_micros(200);

fn accept(door: &RelayDoor) -> io::Result<[HeldStream; 2]> {
    let (near, far) = (door.listener.accept()?.0, TcpStream::connect(door.behind)?);
    let stream = |from: &TcpStream, to: &TcpStream| -> io::Result<HeldStream> {
        from.set_nonblocking(true).and_then(|()| from.set_nodelay(true))?;
        Ok(HeldStream { from: from.try_clone()?, to: to.try_clone()?, held: Vec::new() })
    };
    Ok([stream(&near, &far)?, stream(&far, &near)?])
}

fn carry(doors: &[RelayDoor], shared: &Weak<SteppedRelay>) {
    let (mut streams, mut packet) = (Vec::<HeldStream>::new(), vec![0; 1 << 16]);
    while let Some(relay) = shared.upgrade() {
        std::thread::sleep(Duration::from_micros(relay.step_us.load(Relaxed)).max(LEAST_STEP));
        for door in doors {
            while let Ok((len, sender)) = door.gossip.recv_from(&mut packet) {
                // The receiver must see the address that the sender advertises.
                let through = doors.iter().find(|it| it.behind == sender).unwrap_or(door);
                let _ = through.gossip.send_to(&packet[..len], door.behind);
            }
            streams.extend(std::iter::from_fn(|| accept(door).ok()).flatten());
        }
        // All is read before any is passed on, so nothing crosses twice in a step.
        streams.retain_mut(|stream| {
            let is_open = stream.from.read_to_end(&mut stream.held).is_err_and(|it| it.kind() == ErrorKind::WouldBlock);
            is_open || stream.to.shutdown(Shutdown::Both).is_ok_and(|()| false)
        });
        relay.steps.fetch_add(1, Relaxed);
        for stream in streams.iter_mut().filter(|stream| !stream.held.is_empty()) {
            let written = stream.to.write(&stream.held).unwrap_or(0);
            stream.held.drain(..written);
            relay.bytes.fetch_add(written as u64, Relaxed);
        }
    }
}
