//! The way to the application around an embedded node in another process, which calls the crate for its clients.
//!
//! ```text
//!   a datagram there   number of the call, 8 bytes │ key, and for a write a space and the value
//!   and back           that number                 │ `+`, `_` for no value, `$` and a value, or `-` and an error
//! ```
//!
//! Datagrams need no thread for each connection, so a client that asks again meets a thread with a full read cache.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use super::link::ServerAnswer;

/// The hidden command of this program that is such an application.
pub(crate) const APPLICATION: &str = "embedded-node";
/// Most bytes of a datagram.
pub(crate) const LONGEST: usize = 1400;

/// A client's end. The application has the number of its node's port for clients.
#[derive(Debug)]
pub(crate) struct DoorLink {
    socket: UdpSocket,
    calls: u64,
}

impl DoorLink {
    /// Each reply may take up to `patience`.
    pub(crate) fn connect(node: SocketAddr, patience: Duration) -> io::Result<DoorLink> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.connect(node)?;
        socket.set_read_timeout(Some(patience))?;
        Ok(DoorLink { socket, calls: 0 })
    }

    /// Has the application run a `GET` or a `SET`. The link stays usable after an error.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> io::Result<ServerAnswer> {
        self.calls += 1;
        let (number, mut bytes) = (self.calls.to_le_bytes(), [0; LONGEST]);
        self.socket.send(&[&number[..], &words[1..].join(&b' ')].concat())?;
        loop {
            let len = self.socket.recv(&mut bytes)?;
            return Ok(match bytes[..len].strip_prefix(&number) {
                Some(b"+") => ServerAnswer::Done,
                Some(b"_") => ServerAnswer::Nothing,
                Some([b'$', value @ ..]) => ServerAnswer::Value(value.to_vec()),
                Some([b'-', text @ ..]) => ServerAnswer::Error(String::from_utf8_lossy(text).into_owned()),
                _ => continue,
            });
        }
    }
}
