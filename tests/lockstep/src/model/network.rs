//! TCP and UDP between simulated hosts, with delays, split writes, small windows and cut links.
//!
//! ```text
//!   send ─▶ the sender's `flight` ── delay; a cut link holds it back ──▶ the receiver's `inbox` ─▶ receive
//! ```
//!
//! A stream keeps its order, and loses bytes only with a reset. A datagram on a cut link is lost. Acknowledgements
//! take no time and pass every cut. No function waits: `EAGAIN` says so, and [`Network::changes`] says when to retry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddrV4};

use libc::{EAGAIN, ECONNREFUSED, ECONNRESET, EPIPE};

use super::Errno;
use super::chance::Chance;
use super::time::{MILLI, NEVER, Nanos};

/// Bits of `poll` and `epoll`, which agree.
pub(crate) type Readiness = u32;
pub(crate) const READABLE: Readiness = libc::EPOLLIN as _;
pub(crate) const WRITABLE: Readiness = libc::EPOLLOUT as _;
pub(crate) const BROKEN: Readiness = (libc::EPOLLERR | libc::EPOLLHUP) as _;
const PEER_DONE: Readiness = libc::EPOLLRDHUP as _;

/// A socket drops the datagrams that it gets beyond so many unread ones.
const MOST_DATAGRAMS: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SocketId(usize);

/// How all links behave without a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkHabits {
    /// A packet takes at most this time.
    pub(crate) delay: Nanos,
    /// Whether most packets arrive at multiples of that time. Otherwise two requests seldom meet inside a node.
    pub(crate) has_bursts: bool,
    /// One write in so many arrives in pieces.
    pub(crate) split_one_in: u64,
    /// A stream takes no more bytes while so many are unread.
    pub(crate) window: usize,
}

/// What is wrong with one direction of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkFault {
    /// One packet in so many is lost, so 1 cuts the link.
    pub(crate) loss_one_in: u64,
    pub(crate) delay: Nanos,
}

#[derive(Debug)]
enum Segment {
    Open,
    Accepted,
    Bytes(Vec<u8>),
    End,
    Reset,
}

#[derive(Debug)]
enum Arrival {
    /// The first segment in this socket's flight.
    Segment(SocketId),
    Datagram {
        from: SocketAddrV4,
        to: SocketAddrV4,
        bytes: Vec<u8>,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SocketPhase {
    #[default]
    Unconnected,
    Datagrams,
    Listening,
    Connected,
    Broken,
    Closed,
}

#[derive(Debug, Default)]
struct SocketState {
    phase: SocketPhase,
    local: Option<SocketAddrV4>,
    remote: Option<SocketAddrV4>,
    peer: Option<SocketId>,
    /// Sent segments with their earliest arrivals. The first one has an entry in [`Network::arrivals`].
    flight: VecDeque<(Nanos, Segment)>,
    /// Bytes that this socket has sent, and that its peer has not read.
    unread: usize,
    /// Bytes of this socket that have reached its peer.
    delivered: u64,
    inbox: VecDeque<u8>,
    datagrams: VecDeque<(SocketAddrV4, Vec<u8>)>,
    unaccepted: VecDeque<SocketId>,
    has_sent_end: bool,
    has_got_end: bool,
    error: Option<Errno>,
}

#[derive(Debug)]
pub(crate) struct Network {
    habits: LinkHabits,
    /// By sender and receiver.
    pub(crate) faults: BTreeMap<(Ipv4Addr, Ipv4Addr), LinkFault>,
    /// Hosts without power, which do not even answer with a reset.
    pub(crate) unplugged: BTreeSet<Ipv4Addr>,
    /// Sockets that have just become ready, and for what. The owner of the network drains this.
    pub(crate) changes: Vec<(SocketId, Readiness)>,
    sockets: Vec<SocketState>,
    bound: Vec<SocketId>,
    /// By time, and then by a serial number.
    arrivals: BTreeMap<(Nanos, u64), Arrival>,
    serial: u64,
    chance: Chance,
}

impl Network {
    pub(crate) fn new(habits: LinkHabits, chance: Chance) -> Network {
        let (faults, unplugged, changes, sockets, bound, arrivals, serial) = Default::default();
        Network { habits, faults, unplugged, changes, sockets, bound, arrivals, serial, chance }
    }

    pub(crate) fn open(&mut self, host: Ipv4Addr, is_stream: bool) -> SocketId {
        let phase = if is_stream { SocketPhase::Unconnected } else { SocketPhase::Datagrams };
        let local = Some(SocketAddrV4::new(host, 32_768 + (self.sockets.len() % 28_000) as u16));
        self.sockets.push(SocketState { phase, local, ..SocketState::default() });
        SocketId(self.sockets.len() - 1)
    }

    pub(crate) fn open_pair(&mut self, host: Ipv4Addr) -> [SocketId; 2] {
        let ends = [(); 2].map(|()| self.open(host, true));
        self.join(ends[0], ends[1]);
        self.join(ends[1], ends[0]);
        ends
    }

    fn join(&mut self, id: SocketId, peer: SocketId) {
        let (remote, socket) = (self.local(peer), &mut self.sockets[id.0]);
        (socket.phase, socket.peer, socket.remote) = (SocketPhase::Connected, Some(peer), Some(remote));
    }

    pub(crate) fn local(&self, id: SocketId) -> SocketAddrV4 {
        self.sockets[id.0].local.expect("a socket is opened with an address")
    }

    pub(crate) fn remote(&self, id: SocketId) -> Option<SocketAddrV4> {
        self.sockets[id.0].remote.filter(|_| self.sockets[id.0].phase == SocketPhase::Connected)
    }

    pub(crate) fn take_error(&mut self, id: SocketId) -> Option<Errno> {
        self.sockets[id.0].error.take()
    }

    /// Whether the peer's close or reset has arrived, even behind unread bytes.
    pub(crate) fn has_got_end(&self, id: SocketId) -> bool {
        self.sockets[id.0].has_got_end
    }

    pub(crate) fn bytes_delivered(&self, id: SocketId) -> u64 {
        self.sockets[id.0].delivered
    }

    pub(crate) fn bytes_in_flight(&self, id: SocketId) -> usize {
        let len = |(_, segment): &(Nanos, Segment)| if let Segment::Bytes(bytes) = segment { bytes.len() } else { 0 };
        self.sockets[id.0].flight.iter().map(len).sum()
    }

    /// Sockets may share a port. The seed then chooses the one that gets a connection.
    pub(crate) fn bind(&mut self, id: SocketId, wanted: SocketAddrV4) {
        let host = if wanted.ip().is_unspecified() { *self.local(id).ip() } else { *wanted.ip() };
        let port = if wanted.port() == 0 { self.local(id).port() } else { wanted.port() };
        self.sockets[id.0].local = Some(SocketAddrV4::new(host, port));
        self.bound.push(id);
    }

    pub(crate) fn listen(&mut self, id: SocketId) {
        self.sockets[id.0].phase = SocketPhase::Listening;
    }

    pub(crate) fn accept(&mut self, id: SocketId) -> Result<SocketId, Errno> {
        let socket = &mut self.sockets[id.0];
        socket.unaccepted.pop_front().ok_or(if socket.phase == SocketPhase::Listening { EAGAIN } else { libc::EINVAL })
    }

    /// Begins to connect, or says how far that has got.
    pub(crate) fn connect(&mut self, now: Nanos, id: SocketId, to: SocketAddrV4) -> Result<(), Errno> {
        if self.sockets[id.0].phase != SocketPhase::Unconnected {
            return self.take_error(id).map_or(Ok(()), Err);
        }
        if self.sockets[id.0].remote.replace(to).is_none() {
            self.post(now, id, Segment::Open);
        }
        Err(EAGAIN)
    }

    pub(crate) fn send(&mut self, now: Nanos, id: SocketId, bytes: &[u8]) -> Result<usize, Errno> {
        let socket = &mut self.sockets[id.0];
        if socket.phase == SocketPhase::Broken || socket.has_sent_end {
            return Err(socket.error.take().unwrap_or(EPIPE));
        }
        if socket.phase != SocketPhase::Connected || socket.unread == self.habits.window {
            return Err(EAGAIN);
        }
        let taken = bytes.len().min(self.habits.window - socket.unread);
        socket.unread += taken;
        let mut rest = &bytes[..taken];
        while !rest.is_empty() {
            let is_split = self.chance.one_in(self.habits.split_one_in);
            let len = if is_split { 1 + self.chance.below(rest.len()) } else { rest.len() };
            self.post(now, id, Segment::Bytes(rest[..len].to_vec()));
            rest = &rest[len..];
        }
        Ok(taken)
    }

    pub(crate) fn send_datagram(&mut self, now: Nanos, id: SocketId, to: SocketAddrV4, bytes: Vec<u8>) {
        let from = self.local(id);
        if !self.chance.one_in(self.fault(from, to).loss_one_in) {
            let time = self.arrival_time(now, from, to);
            self.expect(time, Arrival::Datagram { from, to, bytes });
        }
    }

    /// Returns the bytes, which are none at the end of a stream, and the sender of a datagram.
    pub(crate) fn receive(&mut self, id: SocketId, most: usize) -> Result<(Vec<u8>, Option<SocketAddrV4>), Errno> {
        if let Some((from, mut bytes)) = self.sockets[id.0].datagrams.pop_front() {
            bytes.truncate(most);
            return Ok((bytes, Some(from)));
        }
        let bytes = self.peek(id, most)?;
        self.sockets[id.0].inbox.drain(..bytes.len());
        if let Some(peer) = self.sockets[id.0].peer {
            self.changes.extend((self.sockets[peer.0].unread == self.habits.window).then_some((peer, WRITABLE)));
            self.sockets[peer.0].unread -= bytes.len();
        }
        Ok((bytes, None))
    }

    pub(crate) fn peek(&mut self, id: SocketId, most: usize) -> Result<Vec<u8>, Errno> {
        let socket = &mut self.sockets[id.0];
        match socket.inbox.len() {
            0 if socket.has_got_end => socket.error.take().map_or(Ok(Vec::new()), Err),
            0 => Err(EAGAIN),
            len => Ok(socket.inbox.make_contiguous()[..len.min(most)].to_vec()),
        }
    }

    pub(crate) fn readiness(&self, id: SocketId) -> Readiness {
        let socket = &self.sockets[id.0];
        let has_input = socket.inbox.len() + socket.datagrams.len() + socket.unaccepted.len() > 0;
        let has_room = socket.phase == SocketPhase::Connected && socket.unread < self.habits.window;
        let facts = [
            (has_input, READABLE),
            (has_room || socket.has_sent_end || socket.phase == SocketPhase::Datagrams, WRITABLE),
            (socket.has_got_end, READABLE | PEER_DONE),
            (socket.has_got_end && socket.has_sent_end, libc::EPOLLHUP as _),
            (socket.error.is_some(), libc::EPOLLERR as _),
        ];
        facts.iter().filter(|(holds, _)| *holds).fold(0, |all, (_, bits)| all | bits)
    }

    pub(crate) fn shut_down(&mut self, now: Nanos, id: SocketId, how: i32) {
        let socket = &mut self.sockets[id.0];
        if socket.phase != SocketPhase::Connected {
            return self.reset(now, id);
        }
        socket.has_got_end |= how != libc::SHUT_WR;
        if how != libc::SHUT_RD && !std::mem::replace(&mut socket.has_sent_end, true) {
            self.post(now, id, Segment::End);
        }
        self.changes.push((id, self.readiness(id)));
    }

    /// As in Linux, unread input turns the close into a reset.
    pub(crate) fn close(&mut self, now: Nanos, id: SocketId) {
        match self.sockets[id.0].inbox.is_empty() {
            true => self.shut_down(now, id, libc::SHUT_RDWR),
            false => self.reset(now, id),
        }
        (self.sockets[id.0].phase, self.sockets[id.0].inbox) = (SocketPhase::Closed, VecDeque::new());
        self.bound.retain(|other| *other != id);
    }

    fn reset(&mut self, now: Nanos, id: SocketId) {
        for waiting in std::mem::take(&mut self.sockets[id.0].unaccepted) {
            self.reset(now, waiting);
        }
        self.post(now, id, Segment::Reset);
        self.break_off(id, ECONNRESET);
    }

    /// Resets the connections between two hosts, and loses the bytes on their way.
    pub(crate) fn reset_link(&mut self, now: Nanos, hosts: [Ipv4Addr; 2]) {
        for id in (0..self.sockets.len()).map(SocketId) {
            let ends = self.remote(id).map(|remote| [*self.local(id).ip(), *remote.ip()]);
            if ends.is_some_and(|[here, there]| hosts == [here, there] || hosts == [there, here]) {
                self.reset(now, id);
            }
        }
    }

    /// Makes a host lose the segments that it has not delivered. Its peers get resets in their place.
    pub(crate) fn lose_flights(&mut self, host: Ipv4Addr) {
        let sockets = self.sockets.iter_mut().filter(|socket| socket.local.is_some_and(|local| *local.ip() == host));
        sockets.flat_map(|socket| &mut socket.flight).for_each(|(_, segment)| *segment = Segment::Reset);
    }

    fn break_off(&mut self, id: SocketId, error: Errno) {
        let socket = &mut self.sockets[id.0];
        if !matches!(socket.phase, SocketPhase::Broken | SocketPhase::Closed) {
            (socket.phase, socket.error) = (SocketPhase::Broken, Some(error));
            (socket.has_got_end, socket.has_sent_end) = (true, true);
            self.changes.push((id, self.readiness(id)));
        }
    }

    fn fault(&self, from: SocketAddrV4, to: SocketAddrV4) -> LinkFault {
        if self.unplugged.contains(from.ip()) || self.unplugged.contains(to.ip()) {
            return LinkFault { loss_one_in: 1, delay: 0 };
        }
        self.faults.get(&(*from.ip(), *to.ip())).copied().unwrap_or_default()
    }

    fn arrival_time(&mut self, now: Nanos, from: SocketAddrV4, to: SocketAddrV4) -> Nanos {
        let most = if from.ip() == to.ip() { 0 } else { self.habits.delay };
        let is_in_burst = self.habits.has_bursts && most > 0 && !self.chance.one_in(8);
        let time = if is_in_burst { now.next_multiple_of(most) } else { now + self.chance.between(most / 4, most) };
        time + self.fault(from, to).delay
    }

    fn post(&mut self, now: Nanos, id: SocketId, segment: Segment) {
        let Some(remote) = self.sockets[id.0].remote else { return };
        let time = self.arrival_time(now, self.local(id), remote);
        if self.sockets[id.0].flight.is_empty() {
            self.expect(time, Arrival::Segment(id));
        }
        self.sockets[id.0].flight.push_back((time, segment));
    }

    fn expect(&mut self, time: Nanos, arrival: Arrival) {
        self.serial += 1;
        self.arrivals.insert((time, self.serial), arrival);
    }

    pub(crate) fn next_deadline(&self) -> Nanos {
        self.arrivals.first_key_value().map_or(NEVER, |((time, _), _)| *time)
    }

    pub(crate) fn on_deadline(&mut self, now: Nanos) {
        while let Some(first) = self.arrivals.first_entry().filter(|first| first.key().0 <= now) {
            match first.remove() {
                Arrival::Segment(sender) => self.on_segment_due(now, sender),
                Arrival::Datagram { from, to, bytes } => {
                    let Some(id) = self.bound_to(to, SocketPhase::Datagrams) else { continue };
                    self.sockets[id.0].datagrams.push_back((from, bytes));
                    self.sockets[id.0].datagrams.truncate(MOST_DATAGRAMS);
                    self.changes.push((id, READABLE));
                }
            }
        }
    }

    fn bound_to(&mut self, address: SocketAddrV4, phase: SocketPhase) -> Option<SocketId> {
        let fits = |id: &SocketId| self.local(*id) == address && self.sockets[id.0].phase == phase;
        let sockets: Vec<SocketId> = self.bound.iter().copied().filter(fits).collect();
        (!sockets.is_empty()).then(|| self.chance.pick(&sockets))
    }

    fn on_segment_due(&mut self, now: Nanos, sender: SocketId) {
        let to = self.sockets[sender.0].remote.expect("a segment has a destination");
        if self.chance.one_in(self.fault(self.local(sender), to).loss_one_in) {
            let resent = now + self.chance.magnitude(20 * MILLI, 400 * MILLI);
            return self.expect(resent, Arrival::Segment(sender));
        }
        let (_, segment) = self.sockets[sender.0].flight.pop_front().expect("an arrival stands for a segment");
        if let Some(&(time, _)) = self.sockets[sender.0].flight.front() {
            self.expect(time, Arrival::Segment(sender));
        }
        match (self.sockets[sender.0].peer, segment) {
            (None, Segment::Open) => self.on_open(now, sender, to),
            (None, _) => {}
            (Some(receiver), segment) => self.on_segment(now, sender, receiver, segment),
        }
    }

    fn on_open(&mut self, now: Nanos, sender: SocketId, to: SocketAddrV4) {
        let Some(listener) = self.bound_to(to, SocketPhase::Listening) else {
            return self.break_off(sender, ECONNREFUSED);
        };
        let accepted = self.open(*to.ip(), true);
        (self.sockets[accepted.0].local, self.sockets[sender.0].peer) = (Some(to), Some(accepted));
        self.join(accepted, sender);
        self.post(now, accepted, Segment::Accepted);
        self.sockets[listener.0].unaccepted.push_back(accepted);
        self.changes.push((listener, READABLE));
    }

    fn on_segment(&mut self, now: Nanos, sender: SocketId, receiver: SocketId, segment: Segment) {
        let socket = &mut self.sockets[receiver.0];
        match (socket.phase, segment) {
            (_, Segment::Reset) => self.break_off(receiver, ECONNRESET),
            (SocketPhase::Unconnected, Segment::Accepted) => {
                socket.phase = SocketPhase::Connected;
                self.changes.push((receiver, WRITABLE));
            }
            (SocketPhase::Connected, Segment::Bytes(bytes)) => {
                socket.inbox.extend(&bytes);
                self.sockets[sender.0].delivered += bytes.len() as u64;
                self.changes.push((receiver, READABLE));
            }
            (SocketPhase::Connected, Segment::End) => {
                socket.has_got_end = true;
                self.changes.push((receiver, self.readiness(receiver)));
            }
            _ => self.post(now, receiver, Segment::Reset),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::time::SECOND;

    const HOSTS: [Ipv4Addr; 2] = [Ipv4Addr::new(192, 0, 2, 1), Ipv4Addr::new(192, 0, 2, 2)];

    fn run_until(network: &mut Network, end: Nanos) {
        while network.next_deadline() <= end {
            network.on_deadline(network.next_deadline());
        }
    }

    fn connected() -> (Network, SocketId, SocketId) {
        let mut network = Network::new(
            LinkHabits { delay: MILLI, has_bursts: false, split_one_in: 1, window: 8 },
            Chance::new(1, ""),
        );
        let [client, listener] = HOSTS.map(|host| network.open(host, true));
        network.bind(listener, SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 7));
        network.listen(listener);
        assert_eq!(network.connect(0, client, network.local(listener)), Err(EAGAIN));
        run_until(&mut network, SECOND);
        let server = network.accept(listener).unwrap();
        (network, client, server)
    }

    #[test]
    fn a_stream_keeps_its_bytes_and_their_order_through_splits_and_a_cut() {
        let (mut network, client, server) = connected();
        network.faults.insert(HOSTS.into(), LinkFault { loss_one_in: 1, delay: 0 });
        assert_eq!(network.send(SECOND, client, b"abcdefgh"), Ok(8));
        network.close(SECOND, client);
        run_until(&mut network, 5 * SECOND);
        assert_eq!(network.receive(server, 99), Err(EAGAIN));
        network.faults.clear();
        run_until(&mut network, 6 * SECOND);
        assert_eq!([(); 2].map(|()| network.receive(server, 99).unwrap().0), [&b"abcdefgh"[..], b""]);
    }

    #[test]
    fn a_writer_at_a_full_window_is_told_when_the_reader_makes_room() {
        let (mut network, client, server) = connected();
        assert_eq!([(); 2].map(|()| network.send(SECOND, client, &[0; 20])), [Ok(8), Err(EAGAIN)]);
        run_until(&mut network, 2 * SECOND);
        network.changes.clear();
        network.receive(server, 3).unwrap();
        assert_eq!(network.changes, [(client, WRITABLE)]);
        assert_eq!(network.send(2 * SECOND, client, &[0; 20]), Ok(3));
    }

    #[test]
    fn a_close_with_unread_input_is_a_reset() {
        let (mut network, client, server) = connected();
        network.send(SECOND, client, b"a").unwrap();
        run_until(&mut network, 2 * SECOND);
        network.close(2 * SECOND, server);
        run_until(&mut network, 3 * SECOND);
        assert_eq!((network.receive(client, 1), network.send(3 * SECOND, client, b"b")), (Err(ECONNRESET), Err(EPIPE)));
    }
}
