//! `gridkv-bench echo`: a server without a table. It reads every command and always sends the same reply. Its rate
//! is the limit of this machine's sockets and of this generator; a real server is slower.
//!
//! | command | reply |
//! |---|---|
//! | GET | a value of `--reply-size` bytes |
//! | all others | `+OK` |
//!
//! Commands are decoded as in the node. There is one thread with one ring; it sleeps after 50 µs without work.
//!
//! With `--blocking` it returns all bytes unchanged, through plain sockets with one thread each. This shares no
//! code with the node, so it is an independent reference for the ring.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use gridkv_net::resp::{ArgumentSpan, DecodeLimits, Decoder, ParsedInput};
use gridkv_net::ring::{ConnId, Io, Ring, RingConfig, RingEvent, RingPort, probe_port};

use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::units;
use crate::servers::pin;

/// How long to poll before sleeping, and how long to sleep before checking whether to stop.
const SPIN: Duration = Duration::from_micros(50);
const SLEEP: Duration = Duration::from_millis(100);
/// Most reply bytes that wait for a client that does not read. Above it the connection is closed.
const MOST_OWED: usize = 256 << 20;

/// Serve constant replies, to find the limit of the machine
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EchoArgs {
    /// Address to listen on
    #[arg(long, short, default_value = "127.0.0.1:7777", value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Length of the value in replies to GET
    #[arg(long, default_value = "64", value_parser = units::bytes_of, value_name = "BYTES")]
    reply_size: u64,
    /// Core to run on
    #[arg(long, value_name = "CORE")]
    core: Option<usize>,
    /// Use plain blocking sockets with one thread per connection, and send the bytes back unchanged
    #[arg(long)]
    blocking: bool,
}

struct EchoConnection {
    id: Option<ConnId>,
    decoder: Decoder,
    /// For the decoder: the arguments found so far.
    spans: Vec<ArgumentSpan>,
    /// The beginning of an incomplete command.
    held: Vec<u8>,
    out: Vec<u8>,
    spare: Vec<u8>,
    queued: bool,
    eof: bool,
}

impl EchoConnection {
    fn new(id: ConnId) -> EchoConnection {
        EchoConnection {
            id: Some(id),
            decoder: Decoder::new(),
            spans: Vec::new(),
            held: Vec::new(),
            out: Vec::new(),
            spare: Vec::new(),
            queued: false,
            eof: false,
        }
    }

    /// Answers each complete command. False if the bytes are not commands.
    fn take(&mut self, bytes: &[u8], value: &[u8]) -> bool {
        let held = std::mem::take(&mut self.held);
        if held.is_empty() {
            return match self.answer(bytes, value) {
                Some(used) => {
                    self.held.extend_from_slice(&bytes[used..]);
                    true
                }
                None => false,
            };
        }
        let mut all = held;
        all.extend_from_slice(bytes);
        let Some(used) = self.answer(&all, value) else { return false };
        all.drain(..used);
        self.held = all;
        true
    }

    /// Answers the complete commands at the start of `input`. Returns their length.
    fn answer(&mut self, input: &[u8], value: &[u8]) -> Option<usize> {
        let limits = DecodeLimits::default();
        let mut at = 0;
        loop {
            match self.decoder.parse(&input[at..], &limits, &mut self.spans) {
                Ok(ParsedInput::Command { consumed }) => {
                    let gets =
                        self.spans.first().is_some_and(|name| name.of(&input[at..]).eq_ignore_ascii_case(b"GET"));
                    self.out.extend_from_slice(if gets { value } else { b"+OK\r\n" });
                    at += consumed;
                }
                Ok(ParsedInput::Line { consumed }) => {
                    let gets = self
                        .spans
                        .first()
                        .is_some_and(|name| name.of(self.decoder.line()).eq_ignore_ascii_case(b"GET"));
                    self.out.extend_from_slice(if gets { value } else { b"+OK\r\n" });
                    at += consumed;
                }
                Ok(ParsedInput::Nothing { consumed }) => at += consumed,
                Ok(ParsedInput::Incomplete { .. }) => return Some(at),
                Err(_) => return None,
            }
        }
    }
}

/// The server. Must stay on the thread that made it.
pub(crate) struct EchoServer {
    ring: Ring,
    addr: SocketAddr,
    state: EchoState,
}

struct EchoState {
    conns: Vec<Option<EchoConnection>>,
    /// Connections with data to send after this turn.
    dirty: Vec<ConnId>,
    value: Vec<u8>,
}

impl EchoServer {
    pub(crate) fn listen(addr: SocketAddr, reply_size: usize) -> Result<EchoServer, RunFailure> {
        let mut ring = Ring::with_io(RingConfig::default(), Io::Auto)?;
        let (_, addr) = ring.listen(probe_port(addr)?, 1024)?;
        let mut value = format!("${reply_size}\r\n").into_bytes();
        value.resize(value.len() + reply_size, b'x');
        value.extend_from_slice(b"\r\n");
        Ok(EchoServer { ring, addr, state: EchoState { conns: Vec::new(), dirty: Vec::new(), value } })
    }

    /// The address on which it listens, with the actual port.
    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Serves until it is told to stop.
    pub(crate) fn serve(&mut self, stop: &AtomicBool) -> Result<(), RunFailure> {
        let mut idle_since = Instant::now();
        while !stop.load(Ordering::Relaxed) && !interrupt::requested() {
            let handled = self
                .ring
                .turn(&mut |port, event| self.state.on_event(port, event))
                .map_err(RunFailure::io("a turn of the ring"))?;
            self.state.flush(&mut self.ring);
            if handled > 0 || self.ring.has_work() {
                idle_since = Instant::now();
            } else if idle_since.elapsed() >= SPIN {
                self.ring.wait(Some(SLEEP)).map_err(RunFailure::io("waiting for the ring"))?;
                idle_since = Instant::now();
            } else {
                std::hint::spin_loop();
            }
        }
        Ok(())
    }
}

impl EchoState {
    fn on_event(&mut self, port: &mut RingPort<'_>, event: RingEvent<'_>) {
        match event {
            RingEvent::Accepted { conn, over_limit: true, .. } => port.close(conn),
            RingEvent::Accepted { conn, .. } => {
                if self.conns.len() <= conn.index() {
                    self.conns.resize_with(conn.index() + 1, || None);
                }
                self.conns[conn.index()] = Some(EchoConnection::new(conn));
            }
            RingEvent::Data { conn, bytes } => {
                let Some(state) = self.conns.get_mut(conn.index()).and_then(Option::as_mut) else { return };
                if !state.take(bytes, &self.value) || state.out.len() > MOST_OWED {
                    return port.close(conn);
                }
                self.mark(conn);
            }
            RingEvent::Sent { conn, buf } => {
                let Some(state) = self.conns.get_mut(conn.index()).and_then(Option::as_mut) else { return };
                state.spare = buf;
                if !state.out.is_empty() || state.eof {
                    self.mark(conn);
                }
            }
            RingEvent::Eof { conn } => {
                let Some(state) = self.conns.get_mut(conn.index()).and_then(Option::as_mut) else { return };
                state.eof = true;
                self.mark(conn);
            }
            RingEvent::Closed { conn, .. } => {
                if let Some(place) = self.conns.get_mut(conn.index()) {
                    *place = None;
                }
            }
            _ => {}
        }
    }

    fn mark(&mut self, conn: ConnId) {
        if let Some(state) = self.conns[conn.index()].as_mut()
            && !std::mem::replace(&mut state.queued, true)
        {
            self.dirty.push(conn);
        }
    }

    fn flush(&mut self, ring: &mut Ring) {
        for conn in self.dirty.drain(..) {
            let Some(state) = self.conns[conn.index()].as_mut() else { continue };
            state.queued = false;
            if state.id != Some(conn) || ring.port().is_sending(conn) {
                continue;
            }
            if state.out.is_empty() {
                if state.eof {
                    ring.port().close(conn);
                }
                continue;
            }
            let next = std::mem::take(&mut state.spare);
            if let Err(back) = ring.port().send(conn, std::mem::replace(&mut state.out, next)) {
                state.spare = back;
            }
        }
    }
}

/// Returns all bytes to the client until it disconnects.
fn return_all(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut bytes = [0; 16 << 10];
    loop {
        match stream.read(&mut bytes)? {
            0 => return Ok(()),
            len => stream.write_all(&bytes[..len])?,
        }
    }
}

/// Serves with blocking sockets until it is told to stop.
fn serve_blocking(addr: SocketAddr) -> Result<(), RunFailure> {
    let listener = TcpListener::bind(addr).map_err(RunFailure::io(format!("listening on {addr}")))?;
    // Ctrl-C does not end a blocked accept. So it has its own thread, which ends with the process.
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(|| return_all(stream));
        }
    });
    while !interrupt::requested() {
        thread::sleep(SLEEP);
    }
    Ok(())
}

pub(crate) fn run(args: EchoArgs) -> Result<(), RunFailure> {
    if let Some(core) = args.core {
        pin::this_thread(&[core])?;
    }
    if args.blocking {
        return serve_blocking(args.listen);
    }
    let mut echo = EchoServer::listen(args.listen, args.reply_size as usize)?;
    println!("echo on {}", echo.addr());
    echo.serve(&AtomicBool::new(false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_answered_however_they_are_cut() {
        let commands = b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\nbb\r\nPING\r\nget a\r\n";
        for piece in 1..commands.len() {
            let mut conn = EchoConnection::new(ConnId::from_bits(0));
            for bytes in commands.chunks(piece) {
                assert!(conn.take(bytes, b"$1\r\nx\r\n"));
            }
            assert_eq!(conn.out, b"$1\r\nx\r\n+OK\r\n+OK\r\n$1\r\nx\r\n", "in pieces of {piece}");
        }
        assert!(!EchoConnection::new(ConnId::from_bits(0)).take(b"*x\r\n", b""));
    }
}
