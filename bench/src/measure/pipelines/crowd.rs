//! Connections on one thread, each with one packet under way.
//!
//! The thread sleeps while no reply is there, because it may share its CPU with the server. Writes block, which is
//! safe while the replies to one packet fit into the buffers of its socket.
//!
//! Not here: what a packet holds (`cases`).

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;

use crate::figures::failure::RunFailure;
use crate::figures::latency::Latencies;
use crate::servers::pipeline::patient_stream;
use crate::servers::replies::{ReplyReader, ServerProtocol, ServerReply};

pub(super) const PATIENCE: Duration = Duration::from_secs(20);

/// The connections to one server. They cannot be used after an error.
pub(super) struct PacketCrowd {
    addr: SocketAddr,
    streams: Vec<TcpStream>,
    /// Whether a null is a right reply.
    may_miss: bool,
}

/// What the packets of one call of [`PacketCrowd::exchange`] came to.
#[derive(Default)]
pub(super) struct PacketsDone {
    pub(super) replies: u64,
    /// From the sending of each packet to its last reply.
    pub(super) round_trips: Latencies,
}

/// The packet that a connection has under way.
struct SentPacket {
    reader: ReplyReader,
    /// Replies that have not arrived; 0 if the connection is idle.
    missing: usize,
    sent: Instant,
}

impl PacketCrowd {
    pub(super) fn connect(addr: SocketAddr, connections: usize, may_miss: bool) -> Result<PacketCrowd, RunFailure> {
        let streams = (0..connections).map(|_| patient_stream(addr, PATIENCE)).collect::<io::Result<_>>();
        Ok(PacketCrowd { addr, streams: streams.map_err(|source| RunFailure::Connect { addr, source })?, may_miss })
    }

    /// Gives each idle connection the packet that `add_packet` writes, which returns the number of its replies. Ends
    /// when that number is 0 and all replies are there.
    pub(super) fn exchange(
        &self,
        mut add_packet: impl FnMut(&mut Vec<u8>) -> usize,
    ) -> Result<PacketsDone, RunFailure> {
        let (mut done, mut output, mut input) = (PacketsDone::default(), Vec::new(), vec![0; 64 << 10]);
        let mut send = |mut stream: &TcpStream, packet: &mut SentPacket| {
            output.clear();
            (packet.missing, packet.sent) = (add_packet(&mut output), Instant::now());
            stream.write_all(&output).map_err(|error| self.lost(&error))
        };
        let mut packets = Vec::new();
        for stream in &self.streams {
            let reader = ReplyReader::new(ServerProtocol::Resp, false);
            let mut packet = SentPacket { reader, missing: 0, sent: Instant::now() };
            send(stream, &mut packet)?;
            packets.push(packet);
        }
        let mut watched = Vec::from_iter(self.streams.iter().map(|stream| PollFd::new(stream, PollFlags::IN)));
        while packets.iter().any(|packet| packet.missing > 0) {
            self.wait(&mut watched)?;
            let all = self.streams.iter().zip(&mut packets).zip(&watched);
            for ((stream, packet), _) in all.filter(|(_, watch)| !watch.revents().is_empty()) {
                let replies = self.receive(stream, &mut packet.reader, &mut input)?;
                let unasked = || RunFailure::Malformed { addr: self.addr, what: "more replies than commands".into() };
                packet.missing = packet.missing.checked_sub(replies).ok_or_else(unasked)?;
                done.replies += replies as u64;
                if packet.missing == 0 {
                    done.round_trips.record(packet.sent.elapsed().as_nanos() as u64, 1);
                    send(stream, packet)?;
                }
            }
        }
        Ok(done)
    }

    /// Sleeps until a connection has something to read.
    fn wait(&self, watched: &mut [PollFd<'_>]) -> Result<(), RunFailure> {
        loop {
            match poll(watched, Some(&PATIENCE.try_into().expect("it is short"))) {
                Ok(0) => return Err(RunFailure::Slow { addr: self.addr, what: "reply", seconds: PATIENCE.as_secs() }),
                Ok(_) => return Ok(()),
                Err(Errno::INTR) => {}
                Err(error) => return Err(RunFailure::io("waiting for replies")(error.into())),
            }
        }
    }

    /// Reads once. Returns how many replies that has completed.
    fn receive(&self, mut stream: &TcpStream, reader: &mut ReplyReader, input: &mut [u8]) -> Result<usize, RunFailure> {
        let len = match stream.read(input) {
            Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
            other => other,
        };
        let bytes = &input[..len.map_err(|error| self.lost(&error))?];
        let (addr, mut replies, mut wrong) = (self.addr, 0, None);
        let fed = reader.feed(bytes, &mut |reply| match reply {
            ServerReply::Error(text) => _ = wrong.get_or_insert_with(|| String::from_utf8_lossy(text).into_owned()),
            ServerReply::Nil if !self.may_miss => _ = wrong.get_or_insert_with(|| "a null instead of a result".into()),
            _ => replies += 1,
        });
        fed.map_err(|malformed| RunFailure::Malformed { addr, what: malformed.0 })?;
        wrong
            .or_else(|| reader.take_inner_error())
            .map_or(Ok(replies), |reply| Err(RunFailure::Refused { addr, reply }))
    }

    fn lost(&self, error: &io::Error) -> RunFailure {
        RunFailure::HungUp { addr: self.addr, reason: error.to_string() }
    }
}
