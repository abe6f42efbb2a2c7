//! Plays a Redis server that a node follows, so that it can fail at an exact byte.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::{PATIENCE, until};

/// A primary that does what the test says.
pub struct PlayedPrimary(pub TcpListener);

/// A connection of the node to it.
pub struct PlayedLink(pub BufReader<TcpStream>);

/// The position of every snapshot.
pub const POSITION: usize = 1000;

impl PlayedPrimary {
    pub fn listen() -> PlayedPrimary {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        PlayedPrimary(listener)
    }

    pub fn port(&self) -> u16 {
        self.0.local_addr().expect("an address").port()
    }

    pub fn accept(&self) -> PlayedLink {
        let (socket, _) = until("the node connects", || self.0.accept().ok());
        socket.set_nonblocking(false).and_then(|()| socket.set_read_timeout(Some(PATIENCE))).expect("a socket");
        PlayedLink(BufReader::new(socket))
    }

    /// Agrees to everything until the node sends PSYNC, which must have these arguments.
    pub fn until_psync(&self, arguments: &str) -> PlayedLink {
        let mut link = self.accept();
        loop {
            match link.command().strip_prefix("PSYNC ") {
                Some(found) => break assert_eq!(found, arguments),
                None => link.send(b"+OK\r\n"),
            }
        }
        link
    }
}

impl PlayedLink {
    pub fn command(&mut self) -> String {
        let mut line = || self.0.by_ref().lines().next().expect("the node goes on").expect("a line");
        let count: usize = line()[1..].parse().expect("a list");
        (0..count).map(|_| (line(), line()).1).collect::<Vec<_>>().join(" ")
    }

    /// The node may hang up at any byte.
    pub fn send(&mut self, bytes: &[u8]) {
        let _ = self.0.get_mut().write_all(bytes);
    }

    /// Sends a snapshot with these entries, except its last `missing` bytes.
    pub fn snapshot(&mut self, entries: &[u8], missing: usize) {
        let file = [b"REDIS0009\xfe\0", entries, b"\xff\0\0\0\0\0\0\0\0"].concat();
        self.send(format!("+FULLRESYNC first {POSITION}\r\n${}\r\n", file.len()).as_bytes());
        self.send(&file[..file.len() - missing]);
    }
}

/// Entries of a snapshot: the keys `k0` and so on, each with 60 bytes.
pub fn strings(count: usize) -> Vec<u8> {
    let entry = |key: String| [&[0, key.len() as u8], key.as_bytes(), &[60], &[b'v'; 60]].concat();
    (0..count).flat_map(|number| entry(format!("k{number}"))).collect()
}
