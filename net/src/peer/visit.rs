//! Asks a node who it is, without a ring and without a link that stays: one Hello, and its Welcome. It blocks.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use rkyv::util::AlignedVec;

use super::{ALIGN, FrameWriter, HELLO_LEN, Hello, LinkFrameKind, PeerIdentity, frame_len};
use crate::trust::ClusterSecret;
use crate::trust::client::TrustedServers;

/// The identity of the node that listens at this address. A node that does not prove the `secret` is asked once more
/// without it, because its cluster may be getting its first one.
///
/// # Errors
/// No node answers a step within `patience`, or it refuses `me`.
pub fn ask_identity(
    at: SocketAddr,
    me: PeerIdentity,
    secret: Option<&ClusterSecret>,
    patience: Duration,
) -> io::Result<PeerIdentity> {
    let dial = || {
        let stream = TcpStream::connect_timeout(&at, patience)?;
        stream.set_read_timeout(Some(patience)).map(|()| stream)
    };
    let stream = dial()?;
    let Some(secret) = secret else { return greet(stream, me) };
    match TrustedServers::of_members(secret).map_err(io::Error::other)?.connect(&at.ip().to_string(), stream) {
        Ok(stream) => greet(stream, me),
        Err(_) => greet(dial()?, me),
    }
}

fn greet(mut stream: impl Read + Write, me: PeerIdentity) -> io::Result<PeerIdentity> {
    let (mut hello, mut welcome) = (Vec::new(), AlignedVec::<ALIGN>::new());
    FrameWriter::default().push(&mut hello, LinkFrameKind::Hello, &Hello { from: me, core: 0 }.encode());
    stream.write_all(&hello)?;
    stream.flush()?;
    welcome.resize(frame_len(HELLO_LEN), 0);
    stream.read_exact(&mut welcome)?;
    // The body of no other frame is a greeting.
    Hello::decode(&welcome[frame_len(0)..]).map(|welcome| welcome.from).map_err(io::Error::other)
}
