//! A transport of your own: three nodes in one process, linked by channels, with a switch that cuts a link.
//!
//! ```text
//! cargo run --release --example custom_transport
//! cargo test --example custom_transport             the test that all transports of GridKV pass
//! ```
//!
//! Each core has its own transport, which only moves bytes. Nodes still meet over TCP; their links then move to the
//! channels, and return to TCP while those are cut.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use std::task::Waker;
use std::time::{Duration, Instant};

use gridkv::transport::{
    PipeEvent, PipeId, Transport, TransportFactory, TransportPort, TransportSecurity, TransportSetup, conformance,
};
use gridkv::{Error, GridKv};

/// What one end of a pipe tells the other.
enum Letter {
    /// With the dialer's port.
    Dial(u16),
    Answer,
    Bytes(Vec<u8>),
    /// The buffer returns when it was read. That is the back pressure, and it bounds the channels.
    Read(Vec<u8>),
    HangUp(Option<ErrorKind>),
}

/// The way to one core.
struct Mailbox {
    node: u8,
    letters: mpsc::Sender<(PipeId, Letter)>,
    waker: Waker,
}

#[derive(Default)]
struct Wiring {
    /// By port, from 1 on.
    mailboxes: Vec<Mailbox>,
    pipes: u64,
    /// The switch: two nodes between which no bytes pass.
    cut: Option<[u8; 2]>,
    /// Bytes that have passed between two nodes.
    carried: BTreeMap<[u8; 2], usize>,
}

/// What all nodes share. One lock is enough for an example; a fast transport has none.
#[derive(Clone, Default)]
struct Switchboard(Arc<Mutex<Wiring>>);

impl Switchboard {
    fn wiring(&self) -> MutexGuard<'_, Wiring> {
        self.0.lock().expect("nobody panics with it")
    }

    /// Passes a letter between two ports. `None` if it cannot arrive.
    fn post(&self, from: u16, to: u16, pipe: PipeId, letter: Letter) -> Option<()> {
        let Wiring { mailboxes, cut, carried, .. } = &mut *self.wiring();
        let mailbox = |port: u16| mailboxes.get(usize::from(port).checked_sub(1)?);
        let (from, to) = (mailbox(from)?, mailbox(to)?);
        let nodes = [from.node.min(to.node), from.node.max(to.node)];
        match &letter {
            Letter::Dial(_) | Letter::Bytes(_) if *cut == Some(nodes) => return None,
            Letter::Bytes(bytes) => *carried.entry(nodes).or_default() += bytes.len(),
            _ => {}
        }
        to.letters.send((pipe, letter)).ok()?;
        to.waker.wake_by_ref();
        Some(())
    }
}

/// The factory of one node.
struct Channels {
    board: Switchboard,
    node: u8,
}

impl TransportFactory for Channels {
    fn name(&self) -> &'static str {
        "channels"
    }

    /// The bytes never leave the process.
    fn security(&self) -> TransportSecurity {
        TransportSecurity::Own
    }

    fn open(&self, _: &TransportSetup, port: &mut TransportPort<'_>) -> io::Result<Box<dyn Transport>> {
        let (letters, inbox) = mpsc::channel();
        let mailboxes = &mut self.board.wiring().mailboxes;
        mailboxes.push(Mailbox { node: self.node, letters, waker: port.waker()? });
        let port = u16::try_from(mailboxes.len()).map_err(io::Error::other)?;
        Ok(Box::new(CoreChannels { board: self.board.clone(), port, inbox, pipes: BTreeMap::new(), ended: Vec::new() }))
    }
}

/// The transport of one core.
struct CoreChannels {
    board: Switchboard,
    port: u16,
    inbox: mpsc::Receiver<(PipeId, Letter)>,
    /// The port at the other end of each open pipe.
    pipes: BTreeMap<PipeId, u16>,
    /// Pipes whose end the next turn reports.
    ended: Vec<(PipeId, Option<ErrorKind>)>,
}

/// The ids of a pipe's two ends differ in the last bit.
fn other_end(pipe: PipeId) -> PipeId {
    PipeId(pipe.0 ^ 1)
}

impl CoreChannels {
    /// A lost letter ends its pipe: later bytes must not arrive without it.
    fn tell(&mut self, pipe: PipeId, letter: Letter) {
        if self.pipes.get(&pipe).is_some_and(|to| self.board.post(self.port, *to, other_end(pipe), letter).is_none()) {
            self.end(pipe, Some(ErrorKind::HostUnreachable));
        }
    }

    fn end(&mut self, pipe: PipeId, error: Option<ErrorKind>) {
        if let Some(to) = self.pipes.remove(&pipe) {
            self.board.post(self.port, to, other_end(pipe), Letter::HangUp(error));
            self.ended.push((pipe, error));
        }
    }
}

impl Transport for CoreChannels {
    fn local_port(&self) -> u16 {
        self.port
    }

    fn dial(&mut self, _: &mut TransportPort<'_>, to: SocketAddr) -> io::Result<PipeId> {
        let pipe = {
            let mut wiring = self.board.wiring();
            wiring.pipes += 1;
            PipeId(2 * wiring.pipes)
        };
        self.pipes.insert(pipe, to.port());
        self.tell(pipe, Letter::Dial(self.port));
        Ok(pipe)
    }

    fn send(&mut self, _: &mut TransportPort<'_>, pipe: PipeId, bytes: Vec<u8>) {
        self.tell(pipe, Letter::Bytes(bytes));
    }

    fn close(&mut self, _: &mut TransportPort<'_>, pipe: PipeId) {
        self.end(pipe, None);
    }

    fn turn(&mut self, _: Instant, _: &mut TransportPort<'_>, on: &mut dyn FnMut(PipeEvent<'_>)) {
        // Later letters wake the core again, so a busy peer cannot keep it here.
        for (pipe, letter) in self.inbox.try_iter().collect::<Vec<_>>() {
            match letter {
                Letter::Dial(from) => {
                    self.pipes.insert(pipe, from);
                    on(PipeEvent::Accepted { pipe, from: ([127, 0, 0, 1], from).into() });
                    self.tell(pipe, Letter::Answer);
                }
                _ if !self.pipes.contains_key(&pipe) => {}
                Letter::Answer => on(PipeEvent::Connected { pipe }),
                Letter::Bytes(mut bytes) => {
                    on(PipeEvent::Data { pipe, bytes: &bytes });
                    bytes.clear();
                    self.tell(pipe, Letter::Read(bytes));
                }
                Letter::Read(buf) => on(PipeEvent::Sent { pipe, buf }),
                Letter::HangUp(error) => self.end(pipe, error),
            }
        }
        for (pipe, error) in self.ended.drain(..) {
            on(PipeEvent::Closed { pipe, error: error.map(io::Error::from) });
        }
    }
}

/// Repeats `attempt` until it succeeds.
fn until(what: &str, mut attempt: impl FnMut() -> bool) {
    let began = Instant::now();
    while !attempt() {
        assert!(began.elapsed() < Duration::from_secs(60), "still not so: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
    println!("{what}");
}

fn three_nodes() -> Result<(), Error> {
    let (board, mut nodes) = (Switchboard::default(), Vec::<GridKv>::new());
    for node in 0..3 {
        let seed = nodes.first().and_then(GridKv::peer_addr).map(|addr| addr.to_string());
        let builder = GridKv::builder().cores("1")?.unpinned().shards(32)?.shutdown_timeout(Duration::ZERO);
        // Each write waits for all three copies, so it needs every link.
        let builder = builder.peer_listen(([127, 0, 0, 1], 0).into()).seeds(seed).replicas(3, 3, 1);
        nodes.push(builder.transport(Channels { board: board.clone(), node }).start()?);
    }
    let carried = || board.wiring().carried.get(&[0, 1]).copied().unwrap_or(0);
    let value = "x".repeat(10_000);
    // Writes some keys through node 0, and returns the bytes that the channels to node 1 carried meanwhile.
    let write = || {
        let before = carried();
        (0..32).all(|key| nodes[0].blocking().set(key.to_string(), &value).is_ok()).then(|| carried() - before)
    };
    until("writes travel through the channels", || write() > Some(8 * value.len()));
    board.wiring().cut = Some([0, 1]);
    until("the channels between two nodes are cut: writes go on over TCP", || write() == Some(0));
    board.wiring().cut = None;
    until("the cut is mended: their links move back", || write() > Some(8 * value.len()));
    Ok(())
}

fn check_conformance() {
    conformance::run(Channels { board: Switchboard::default(), node: 0 }).expect("it keeps the contract");
}

fn main() -> Result<(), Error> {
    check_conformance();
    println!("the transport passes the conformance suite");
    three_nodes()
}

#[test]
fn it_conforms() {
    check_conformance();
}

#[test]
fn links_move_to_it_and_back() {
    three_nodes().expect("the nodes start");
}
