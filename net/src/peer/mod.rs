//! Links: connections between a core of this node and a core of another node.
//!
//! ```text
//!   dialer (core i)                                    listener (core 0)           core k
//!     │ connect ────────────────────────────────────────▶ Accepted
//!     │ Hello {who, wants core k} ──────────────────────▶ judge ── no ──▶ Refuse {text}, close
//!     │ says nothing until the Welcome                      │ yes
//!     │                                                     └─ detach ─ HandOver ──▶ adopt
//!     │ ◀─────────────────────────────────────────────────────────────── Welcome {who} ┤
//!     │ ◀═════════════════════ messages and pings, both ways ═════════════════════════▶│
//! ```
//!
//! A link joins one core with one core, so a message reaches the core that serves it without a further hop. The
//! core that wants to ask dials: two cores that ask each other have two links. All connections to a node arrive at
//! its core 0, which reads the Hello and hands the socket to the core that it names.
//!
//! The core that drives the [`Ring`] also drives its [`Links`]: pass it the events that it [`Links::owns`], call
//! [`Links::flush`] at the end of a turn, and call [`Links::on_deadline`] when [`Links::next_deadline`] is
//! reached. `now` is in milliseconds of a clock that never goes back. Events go to a [`Peers`].
//!
//! # Contract
//!
//! - Messages of a link arrive once and in the order in which they were sent, or the link goes down. Messages in
//!   flight are then lost on both sides, and sends fail with [`SendError::Down`] until the link is up again.
//!   Nothing is sent again here.
//! - All messages of a turn leave with one send. The queue is limited: [`SendError::Full`] means that the peer is
//!   slow. Control messages have a small reserve above the limit.
//! - A dialled link keeps its id: it is dialled again, with growing pauses, until [`Links::hang_up`]. The id of an
//!   accepted link ends with its connection. Old ids are harmless.
//! - [`LinkEvent::Up`] and [`LinkEvent::Down`] alternate, and messages come between them.
//! - A side that has sent nothing for a while sends a ping. A side that hears nothing for longer ends the link.
//!   Only time in which this core ran counts, so its own stall does not look like a silent peer.
//! - A peer that violates the format is disconnected. The resources of unknown dialers are limited: connections
//!   without a Hello, their time, and their memory.
//!
//! - With keys ([`Links::secure`]), each link is encrypted, and both ends prove that they have the secret of the
//!   cluster before the Hello. So greetings and messages come from members only. But all members have the same
//!   key: someone in the middle can join a dial to another member than the one that was dialled. So the dialer
//!   asks its owner whether the node that answers belongs at that address ([`Peers::expects`]).
//! - A link keeps the keys that it began with. [`Links::renew`] replaces those that began with a secret that is not
//!   accepted any more (`renewal`).
//! - While a running cluster gets its first secret, some nodes cannot encrypt ([`LinkProtection::Either`]): a dial that
//!   finds no TLS is repeated without.
//! - Every link begins on TCP. With [`Links::choose`] it then moves to another transport (`moving`); the core must also
//!   call [`Links::turn`] then.
//!
//! Not here: which peers are accepted and what messages mean (the owner), gossip ([`crate::gossip`]), encryption
//! (`ring`), how bytes travel ([`crate::transport`]).

mod frame;
mod hello;
mod moving;
mod renewal;
#[cfg(test)]
mod tests;
mod visit;

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

pub use frame::{ALIGN, FrameReader, FrameWriter, LinkFrameError, LinkFrameKind, frame_len};
pub use hello::{HELLO_LEN, Hello, HelloError, PROTOCOL, PeerIdentity, REFUSE_LEN};
pub use moving::LinkCarrier;
pub use visit::ask_identity;

use gridkv_engine::hot::splitmix;
use moving::{ChosenTransport, LinkMove, LinkRoute};
use renewal::LinkRenewal;

use crate::ring::{DetachedSocket, MAX_PEERS, Ring, RingError, RingEvent, RingPort};
use crate::transport::{HostedTransport, PipeEvent, PipeId, Tcp, TcpTransport};
use crate::trust::TlsKeys;

/// What a node without a secret gets from one with a secret: the alert of TLS for a failed handshake.
const SECRET_NEEDED: &[u8] = &[0x15, 3, 3, 0, 2, 2, 0x28];
/// What a node with a secret gets from one without: the alert of TLS for denied access. Merely hanging up would look
/// like a proxy in front of a dead node.
const NO_SECRET: &[u8] = &[0x15, 3, 3, 0, 2, 2, 0x31];
/// How a handshake of TLS begins.
const TLS_HELLO: &[u8] = &[0x16, 3];
/// Messages of up to this many bytes are limited by their number only. Otherwise one long value on a link would make it
/// refuse the confirmations of all other writes.
const SHORT: usize = 256;
/// Larger send buffers are freed at once, smaller ones when their link is idle.
const KEEP_BUFFER: usize = 2 << 20;

/// Most bytes in a message, sent or received.
const MAX_FRAME: usize = (64 << 20) + (512 << 10);
/// The reserve for [`Priority::Control`] above the limits of a queue: this many bytes, and an eighth of the messages.
const CONTROL_BYTES: usize = 1 << 20;
/// Most milliseconds from the start of a connection to its Welcome.
const GREET_WITHIN: u64 = 3000;
/// Milliseconds without sending before a ping is sent.
const PING_AFTER: u64 = 1000;
/// Milliseconds without receiving before a link is considered dead.
const SILENT_AFTER: u64 = 3000;
/// Milliseconds before a link is dialled again: the first pause. It doubles up to [`LinkConfig::redial_most`].
const REDIAL_FIRST: u64 = 50;

/// When to look at a link that is up. All links and the rest of an idle core share these times, and so one wake-up.
fn next_look(now: u64) -> u64 {
    (now + 1).next_multiple_of(PING_AFTER / 2)
}

/// Limits and times for all links of a core.
#[derive(Clone, Debug)]
pub struct LinkConfig {
    /// Most bytes queued on a link before it is full. A single long message may exceed it, and short ones.
    pub max_queued_bytes: usize,
    /// Most messages queued on a link before it is full.
    pub max_queued_frames: usize,
    /// Most accepted connections without a Hello.
    pub max_waiting: usize,
    /// The longest pause before a link is dialled again, in milliseconds.
    pub redial_most: u64,
    /// Varies the pauses between cores.
    pub seed: u64,
    /// The shortest wait before TCP sends a lost packet again; `None` leaves the kernel's.
    pub tcp_min_rto: Option<Duration>,
}

impl Default for LinkConfig {
    fn default() -> LinkConfig {
        LinkConfig {
            max_queued_bytes: 4 << 20,
            max_queued_frames: 8192,
            max_waiting: 256,
            redial_most: 2000,
            seed: 0,
            tcp_min_rto: Some(Tcp::MIN_RTO),
        }
    }
}

/// How much of a link's queue a message may fill. The least important messages are refused first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Half: work that is retried anyway.
    Background,
    /// Three quarters: it can be refused, and the sender is told.
    Request,
    /// All: the work is done, and its result would be lost.
    Answer,
    /// All and a reserve: messages that everything else depends on. They arrive at [`Peers::on_control`].
    Control,
}

/// Names a link of a core; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LinkId {
    index: u32,
    generation: u32,
}

/// A connection on its way to the core that its Hello names: pass it to that core's [`Links::adopt`].
#[derive(Debug)]
pub struct HandOver {
    /// The dialer's Hello, already accepted.
    pub hello: Hello,
    /// The address of the connection. The peer listens on another one.
    pub from: SocketAddr,
    /// The socket.
    pub socket: DetachedSocket,
}

/// Why a link is down.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// The peer ended the connection.
    #[error("the peer hung up")]
    Closed,
    /// The connection broke, or could not be established.
    #[error("{0}")]
    Broken(String),
    /// The connection ended before or during the TLS handshake.
    #[error("{0}")]
    NoTls(String),
    /// The peer is a node without a secret, and this one has dialled it with TLS.
    #[error("{0}")]
    NoSecret(String),
    /// One of the two nodes does not have the secret of the other one's cluster.
    #[error("{0}")]
    Untrusted(String),
    /// The peer was silent for too long.
    #[error("the peer is silent")]
    Silent,
    /// The greeting took too long.
    #[error("no greeting in time")]
    TooSlow,
    /// This side ends the link, because it began with an old secret.
    #[error("it began with an old secret")]
    Outdated,
    /// The peer violated the format.
    #[error("{0}")]
    Format(#[from] LinkFrameError),
    /// The peer refused this node; its own text.
    #[error("refused: {0}")]
    Refused(String),
    /// This side refused the peer.
    #[error("turned away: {0}")]
    TurnedAway(String),
}

/// An event of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkEvent {
    /// The link is up; messages may be sent.
    Up {
        /// The link.
        link: LinkId,
        /// The peer's identity, as it reported it.
        peer: PeerIdentity,
        /// Whether this side dialled.
        dialled: bool,
    },
    /// The link was up and went down. A dialled link is dialled again; an accepted one is gone.
    Down {
        /// The link.
        link: LinkId,
        /// Why.
        reason: Reason,
    },
    /// A dialled link could not be established. It is dialled again.
    Failed {
        /// The link.
        link: LinkId,
        /// Why.
        reason: Reason,
    },
    /// An accepted connection was ended before it became a link.
    TurnedAway {
        /// Its address.
        from: SocketAddr,
        /// Why.
        reason: Reason,
    },
}

/// The owner of the links: it accepts or refuses peers, passes sockets to other cores, and handles messages.
///
/// These methods are called from inside [`Links`]' own methods. They may use the links that they get.
pub trait Peers {
    /// Decides whether to accept a dialer. The dialer receives the text of a refusal, up to [`REFUSE_LEN`] bytes.
    /// Version and core are already checked. Most owners begin with [`PeerIdentity::fits`].
    fn judge(&mut self, hello: &Hello, from: SocketAddr) -> Result<(), String>;

    /// Decides whether the node that answers at a dialled address is the one that belongs there.
    ///
    /// # Errors
    /// The reason in words; the link then ends.
    fn expects(&mut self, at: SocketAddr, peer: &PeerIdentity) -> Result<(), String> {
        let _ = (at, peer);
        Ok(())
    }

    /// Passes a connection to another core of this node.
    fn hand_over(&mut self, handed: HandOver);

    /// A link went up, went down, or failed.
    fn on_link(&mut self, links: &mut Links, event: LinkEvent);

    /// Handles a message. Its bytes start at a multiple of [`ALIGN`] and are borrowed for the call.
    fn on_frame(&mut self, links: &mut Links, link: LinkId, body: &[u8]);

    /// The same for a message that was sent with [`Priority::Control`].
    fn on_control(&mut self, links: &mut Links, link: LinkId, body: &[u8]) {
        self.on_frame(links, link, body);
    }
    /// A part of a message has come from this peer. Its later messages wait behind the rest.
    fn on_partial(&mut self, peer: &PeerIdentity) {
        let _ = peer;
    }
}

/// Why a message was not accepted. Nothing of it was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The queue is full. Try again after the peer has read some, or give up.
    #[error("the link is full")]
    Full,
    /// The link is down or no longer exists.
    #[error("the link is down")]
    Down,
    /// The message is longer than a frame may be.
    #[error("the message is longer than a frame may be")]
    TooLong,
}

/// Counters for the links of a core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkCounters {
    /// Connections begun.
    pub dialled: u64,
    /// Connections accepted.
    pub accepted: u64,
    /// Links that went up.
    pub ups: u64,
    /// Links that were up and went down.
    pub downs: u64,
    /// Links ended because the peer was silent.
    pub silent: u64,
    /// Links ended because the peer violated the format.
    pub malformed: u64,
    /// Refusals by peers.
    pub refused: u64,
    /// Connections of dialers that were turned away, for any reason.
    pub turned_away: u64,
    /// Messages received.
    pub frames_in: u64,
    /// Bytes of their bodies.
    pub bytes_in: u64,
    /// Messages accepted for sending.
    pub frames_out: u64,
    /// Bytes of their bodies.
    pub bytes_out: u64,
    /// The same bytes for each [`Priority`], in its order.
    pub bytes_out_at: [u64; 4],
    /// Messages refused because a link was full.
    pub full: u64,
}

/// The state of a link for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkView {
    /// Its id.
    pub link: LinkId,
    /// The address dialled, or that of an accepted connection.
    pub addr: SocketAddr,
    /// The dialled core of the peer; `None` if the peer dialled.
    pub dialled: Option<u16>,
    /// The peer, while the link is up.
    pub peer: Option<PeerIdentity>,
    /// Bytes queued or being sent.
    pub queued_bytes: usize,
}

impl PeerIdentity {
    /// Whether a node with that identity can be in the same cluster: it has the same shards and rules, and the
    /// same cluster or none yet.
    ///
    /// # Errors
    /// The reason in words.
    pub fn fits(&self, other: &PeerIdentity) -> Result<(), String> {
        if self.shards != other.shards && self.cluster == 0 && other.cluster == 0 {
            let (fewer, more) = (self.shards.min(other.shards), self.shards.max(other.shards));
            return Err(format!(
                "one of two new nodes has {fewer} shards and the other {more}: give all the same --shards"
            ));
        }
        if self.shards != other.shards {
            // A member may be the one that dials.
            let (member, node) = if self.cluster == 0 && other.cluster != 0 { (other, self) } else { (self, other) };
            return Err(format!(
                "the cluster has {} shards and the node {}: start it with --shards {0}",
                member.shards, node.shards
            ));
        }
        if self.cluster != 0 && other.cluster != 0 && self.cluster != other.cluster {
            return Err(format!(
                "cluster {:016x} does not take a node of cluster {:016x}: correct the seeds, or restart the nodes of the cluster that you do not want with empty directories; `gridkv-node import` brings over old ones with data",
                self.cluster, other.cluster
            ));
        }
        if self.rules != other.rules {
            let why = "the nodes differ in --together: start the new one with the rules that CONFIG GET together shows \
                       on the others; other rules need a new cluster";
            return Err(why.to_owned());
        }
        Ok(())
    }
}

/// Which links a node with a secret accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkProtection {
    /// Only those with nodes that have it, too.
    Secure,
    /// Also those without encryption, with anybody: while a running cluster gets its first secret.
    Either,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkStage {
    /// Will be dialled at `until`.
    Resting,
    /// The connection is being made.
    Connecting,
    /// The Hello is sent; a Welcome must come before `until`.
    Greeting,
    /// Accepted; a Hello must come before `until`.
    Awaiting,
    /// Being passed to another core.
    Leaving(Hello),
    Up,
}

/// What [`Links::flush`] does with a pipe. Events only note it, because a transport cannot be called during its turn.
enum PipeOrder {
    CloseTcp,
    /// Closes after these bytes.
    FinishTcp(Vec<u8>),
    DetachTcp,
    GreetChosen(Vec<u8>),
    CloseChosen,
}

struct PeerLink {
    /// The address and core that it dials.
    target: Option<(SocketAddr, u16)>,
    addr: SocketAddr,
    stage: LinkStage,
    until: u64,
    /// Its pipe of TCP.
    conn: Option<PipeId>,
    moving: Option<Box<LinkMove>>,
    peer: Option<PeerIdentity>,
    reader: FrameReader,
    writer: FrameWriter,
    out: Vec<u8>,
    out_frames: usize,
    /// Bytes and messages of the one send in progress.
    flying: usize,
    flying_frames: usize,
    spare: Vec<u8>,
    /// Whether it is on the list for [`Links::flush`].
    marked: bool,
    /// Milliseconds since the peer was heard, counting only time in which this core ran.
    silent: u64,
    sent_at: u64,
    up_since: u64,
    /// The next pause before dialling again.
    pause: u64,
    /// The next dial is not encrypted, because the last one found no TLS.
    is_plain: bool,
    /// Its owner takes it for up meanwhile, whatever its stage.
    renewal: Option<LinkRenewal>,
}

struct LinkSlot {
    generation: u32,
    link: Option<PeerLink>,
}

/// The links of one core.
pub struct Links {
    config: LinkConfig,
    me: PeerIdentity,
    core: u16,
    /// The keys for all links; without them nothing is encrypted.
    keys: Option<Arc<TlsKeys>>,
    protection: LinkProtection,
    /// When [`Links::renew`] begins with its next link.
    renew_at: Option<u64>,
    tcp: HostedTransport<TcpTransport>,
    chosen: Option<ChosenTransport>,
    slots: Vec<LinkSlot>,
    free: Vec<u32>,
    targets: BTreeMap<(SocketAddr, u16), LinkId>,
    /// By [`TcpTransport::index`].
    conns: Vec<Option<(PipeId, LinkId)>>,
    /// Links with work for [`Links::flush`].
    marked: Vec<LinkId>,
    orders: Vec<(PipeId, PipeOrder)>,
    /// Links in [`LinkStage::Awaiting`].
    awaiting: usize,
    now: u64,
    last_tick: u64,
    deadline: Option<u64>,
    random: u64,
    counters: LinkCounters,
}

impl Links {
    /// The links of core `core` on the node `me`.
    pub fn new(config: LinkConfig, me: PeerIdentity, core: u16) -> Links {
        Links {
            random: config.seed ^ u64::from(core).wrapping_mul(0x9e37_79b9_7f4a_7c15),
            tcp: HostedTransport::tcp(config.tcp_min_rto),
            config,
            me,
            core,
            keys: None,
            protection: LinkProtection::Secure,
            renew_at: None,
            chosen: None,
            slots: Vec::new(),
            free: Vec::new(),
            targets: BTreeMap::new(),
            conns: Vec::new(),
            marked: Vec::new(),
            orders: Vec::new(),
            awaiting: 0,
            now: 0,
            last_tick: 0,
            deadline: None,
            counters: LinkCounters::default(),
        }
    }

    /// Encrypts links, and accepts nodes that have the same secret. Call it before [`Links::listen`].
    pub fn secure(&mut self, keys: Arc<TlsKeys>, protection: LinkProtection) {
        self.tcp.secure(keys.clone());
        (self.keys, self.protection) = (Some(keys), protection);
    }

    /// Changes the identity for later greetings. Existing links stay.
    pub fn set_identity(&mut self, me: PeerIdentity) {
        self.me = me;
    }

    /// Listens for dialers, on core 0 only. Returns the actual address, with the port that was chosen for port 0.
    pub fn listen(&mut self, ring: &mut Ring, addr: SocketAddr) -> Result<SocketAddr, RingError> {
        self.tcp.listen(&mut ring.port(), addr, (self.protection == LinkProtection::Secure).then_some(SECRET_NEEDED))
    }

    /// Returns the link to that core of the node at that address. If there is none, makes one, which the next
    /// [`Links::flush`] dials.
    pub fn dial(&mut self, to: SocketAddr, core: u16) -> LinkId {
        if let Some(&link) = self.targets.get(&(to, core)) {
            return link;
        }
        let id = self.insert(PeerLink::new(to, Some((to, core)), LinkStage::Resting));
        self.targets.insert((to, core), id);
        self.mark(id);
        id
    }

    /// Ends a link, dialled or accepted, without another event. Its queue is dropped.
    pub fn hang_up(&mut self, link: LinkId) {
        self.disconnect(link);
        self.remove(link);
    }

    /// Bytes of answers that a link takes until it is full. One that is down is never full.
    pub fn room(&self, link: LinkId) -> usize {
        self.config.max_queued_bytes.saturating_sub(self.get(link).map_or(0, PeerLink::queued_bytes))
    }

    /// These nodes are known to live, though they may be too busy to send. Their links stay.
    pub fn excuse(&mut self, is_meant: impl Fn(&PeerIdentity) -> bool) {
        let links = self.slots.iter_mut().filter_map(|slot| slot.link.as_mut());
        links.filter(|link| link.peer.as_ref().is_some_and(&is_meant)).for_each(|link| link.silent = 0);
    }

    /// Whether the link is up.
    pub fn is_up(&self, link: LinkId) -> bool {
        self.get(link).is_some_and(PeerLink::is_up)
    }

    /// The peer of a link that is up.
    pub fn peer(&self, link: LinkId) -> Option<PeerIdentity> {
        self.get(link).and_then(|link| link.peer)
    }

    /// All links.
    pub fn views(&self) -> impl Iterator<Item = LinkView> + '_ {
        self.slots.iter().enumerate().filter_map(|(index, slot)| {
            let link = slot.link.as_ref()?;
            Some(LinkView {
                link: LinkId { index: index as u32, generation: slot.generation },
                addr: link.addr,
                dialled: link.target.map(|(_, core)| core),
                peer: link.peer,
                queued_bytes: link.queued_bytes(),
            })
        })
    }

    /// The counters.
    pub fn counters(&self) -> LinkCounters {
        self.counters
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one is violated.
    pub fn invariants(&self) {
        let waiting = self.slots.iter().flat_map(|slot| &slot.link).filter(|link| link.stage == LinkStage::Awaiting);
        assert_eq!(waiting.count(), self.awaiting, "strangers are counted");
        self.pipe_invariants();
        for (index, slot) in self.slots.iter().enumerate() {
            let Some(link) = &slot.link else { continue };
            let id = LinkId { index: index as u32, generation: slot.generation };
            assert_eq!(link.conn.is_none(), link.stage == LinkStage::Resting, "only a resting link has no connection");
            assert!(link.conn.is_none_or(|conn| self.link_of(conn) == Some(id)), "a connection knows its link");
            assert!(link.target.is_none_or(|to| self.targets.get(&to) == Some(&id)), "a target knows its link");
            assert!(link.stage == LinkStage::Up || link.peer.is_none(), "a peer is known while a link stands");
            let timed = !matches!(link.stage, LinkStage::Leaving(_)) && !link.marked;
            assert!(!timed || self.deadline.is_some(), "whatever waits has a deadline");
        }
    }

    /// Whether an event of the ring belongs to a link and must go to [`Links::on_event`].
    pub fn owns(&self, event: &RingEvent<'_>) -> bool {
        self.tcp.owns(event) || self.hosted().is_some_and(|hosted| hosted.owns(event))
    }

    /// Handles an event of the ring. Ignores events that do not belong to a link.
    pub fn on_event(&mut self, now: u64, port: &mut RingPort<'_>, event: RingEvent<'_>, peers: &mut impl Peers) {
        self.now = now;
        if !self.tcp.owns(&event) {
            let hosted = self.hosted_mut().filter(|hosted| hosted.owns(&event));
            if let Some(event) = hosted.and_then(|hosted| hosted.on_ring(port, event)) {
                self.on_pipe(event, peers);
            }
        } else if let RingEvent::Detached { conn, socket } = event {
            let conn = self.tcp.on_detached(conn);
            self.on_detached(conn, socket, peers);
        } else if let Some(event) = self.tcp.on_ring(port, event) {
            self.on_tcp(port, event, peers);
        }
    }

    fn on_tcp(&mut self, port: &mut RingPort<'_>, event: PipeEvent<'_>, peers: &mut impl Peers) {
        match event {
            PipeEvent::Accepted { pipe, from } => self.on_accepted(port, pipe, from, peers),
            PipeEvent::Connected { pipe } => self.on_connected(port, pipe),
            PipeEvent::Data { pipe, bytes } => {
                if let Some(id) = self.link_of(pipe).filter(|id| !self.get(*id).is_some_and(PeerLink::hears_pipe)) {
                    self.on_data(id, bytes, peers);
                }
            }
            PipeEvent::Sent { pipe, buf } => self.on_sent(port, pipe, buf),
            PipeEvent::Closed { pipe, error } => self.on_closed(pipe, error, peers),
        }
    }

    /// Takes over a connection that core 0 accepted for this core.
    pub fn adopt(&mut self, now: u64, port: &mut RingPort<'_>, handed: HandOver, peers: &mut impl Peers) {
        self.now = now;
        let HandOver { hello, from, socket } = handed;
        let adopted = if self.live() < MAX_PEERS as usize { self.tcp.adopt(port, socket).ok() } else { None };
        let Some(conn) = adopted else {
            self.counters.turned_away += 1;
            let reason = Reason::TurnedAway("no room for another link".into());
            return peers.on_link(self, LinkEvent::TurnedAway { from, reason });
        };
        let mut link = PeerLink::new(from, None, LinkStage::Awaiting);
        // The Hello was the dialer's first frame, and core 0 has already read it.
        link.reader.skip_one();
        let id = self.insert(link);
        self.awaiting += 1;
        self.bind(conn, id);
        self.welcome(id, &hello, peers);
    }

    /// Passes queued messages to the kernel, and begins new dials.
    pub fn flush(&mut self, now: u64, port: &mut RingPort<'_>, peers: &mut impl Peers) {
        self.now = now;
        let mut marked = std::mem::take(&mut self.marked);
        for id in marked.drain(..) {
            let Some(link) = self.get_mut(id) else { continue };
            link.marked = false;
            match link.stage {
                LinkStage::Resting if link.until <= now => self.begin(port, id, peers),
                LinkStage::Up => self.pump(port, id),
                _ => {}
            }
        }
        if self.marked.is_empty() {
            self.marked = marked;
        }
        if !self.orders.is_empty() {
            self.carry_out_orders(port);
        }
        if let Some(hosted) = self.hosted_mut() {
            hosted.flush(port);
        }
    }

    #[cold]
    fn carry_out_orders(&mut self, port: &mut RingPort<'_>) {
        for (pipe, order) in std::mem::take(&mut self.orders) {
            match order {
                PipeOrder::CloseTcp => self.tcp.close(port, pipe),
                PipeOrder::FinishTcp(last) => self.tcp.finish(port, pipe, last),
                PipeOrder::DetachTcp => self.tcp.detach(port, pipe),
                PipeOrder::GreetChosen(bytes) => self.hosted_mut().expect("it has a pipe").send(port, pipe, bytes),
                PipeOrder::CloseChosen => self.hosted_mut().expect("it has a pipe").close(port, pipe),
            }
        }
    }

    /// Whether [`Links::flush`] or [`Links::turn`] has something to do.
    pub fn has_work(&self) -> bool {
        !self.marked.is_empty() || !self.orders.is_empty() || self.hosted().is_some_and(HostedTransport::has_work)
    }

    /// When [`Links::on_deadline`] is due. Earlier calls do no harm.
    pub fn next_deadline(&self) -> Option<u64> {
        self.deadline
    }

    /// Does the work that is due: dials, sends pings, ends links that take too long.
    pub fn on_deadline(&mut self, now: u64, port: &mut RingPort<'_>, peers: &mut impl Peers) {
        self.now = now;
        // While this core did not run, it could not hear anything. So limit the time that counts.
        let passed = now.saturating_sub(self.last_tick).min(PING_AFTER);
        self.last_tick = now;
        self.deadline = None;
        for index in 0..self.slots.len() {
            let LinkSlot { generation, link: Some(link) } = &mut self.slots[index] else { continue };
            let id = LinkId { index: index as u32, generation: *generation };
            match link.stage {
                LinkStage::Resting if link.until <= now => self.begin(port, id, peers),
                LinkStage::Connecting | LinkStage::Greeting | LinkStage::Awaiting if link.until <= now => {
                    self.down(id, Reason::TooSlow, peers);
                }
                LinkStage::Resting | LinkStage::Connecting | LinkStage::Greeting | LinkStage::Awaiting => {
                    let until = link.until;
                    self.due(until);
                }
                LinkStage::Leaving(_) => {}
                LinkStage::Up if link.renewal.as_ref().is_some_and(|renewal| renewal.until <= now) => {
                    self.down(id, Reason::Outdated, peers);
                }
                LinkStage::Up => {
                    if link.silent > 0 {
                        link.reader.rest();
                    }
                    link.silent += passed;
                    if link.silent >= SILENT_AFTER {
                        self.down(id, Reason::Silent, peers);
                        continue;
                    }
                    let idle = link.out.is_empty() && link.flying == 0;
                    if idle && now.saturating_sub(link.sent_at) >= PING_AFTER {
                        link.give_back();
                        link.writer.push(&mut link.out, LinkFrameKind::Ping, &[]);
                        self.pump(port, id);
                    }
                    self.due(next_look(now));
                }
            }
        }
        self.move_on(port);
        self.renew_next(port);
    }
}

/// Starting and ending links.
impl Links {
    fn begin(&mut self, port: &mut RingPort<'_>, id: LinkId, peers: &mut impl Peers) {
        let Some(link) = self.get(id) else { return };
        let (Some((to, _)), is_plain) = (link.target, link.is_plain) else { return };
        self.counters.dialled += 1;
        let dialled = if is_plain { self.tcp.dial_plain(port, to) } else { self.tcp.dial(port, to) };
        match dialled {
            Ok(conn) => {
                self.bind(conn, id);
                let until = self.now + GREET_WITHIN;
                let link = self.get_mut(id).expect("just found");
                link.stage = LinkStage::Connecting;
                link.until = until;
                self.due(until);
            }
            Err(error) => self.down(id, Reason::Broken(error.to_string()), peers),
        }
    }

    fn on_accepted(&mut self, port: &mut RingPort<'_>, conn: PipeId, from: SocketAddr, peers: &mut impl Peers) {
        self.counters.accepted += 1;
        if self.awaiting >= self.config.max_waiting || self.live() >= MAX_PEERS as usize {
            self.tcp.close(port, conn);
            self.counters.turned_away += 1;
            let reason = Reason::TurnedAway("no room for another connection".into());
            return peers.on_link(self, LinkEvent::TurnedAway { from, reason });
        }
        let mut link = PeerLink::new(from, None, LinkStage::Awaiting);
        link.until = self.now + GREET_WITHIN;
        self.due(link.until);
        let id = self.insert(link);
        self.awaiting += 1;
        self.bind(conn, id);
    }

    fn on_connected(&mut self, port: &mut RingPort<'_>, conn: PipeId) {
        let from = self.me;
        let Some(link) = self.link_of(conn).and_then(|id| self.get_mut(id)) else { return };
        let Some((_, core)) = link.target else { return };
        link.stage = LinkStage::Greeting;
        let mut out = std::mem::take(&mut link.spare);
        link.writer.push(&mut out, LinkFrameKind::Hello, &Hello { from, core }.encode());
        link.flying = out.len();
        self.tcp.send(port, conn, out);
    }

    fn on_hello(&mut self, id: LinkId, body: &[u8], peers: &mut impl Peers) {
        let Some(link) = self.get(id) else { return };
        let (from, conn) = (link.addr, link.conn);
        let judged = match Hello::decode(body) {
            Err(HelloError::Malformed) => {
                return self.down(id, LinkFrameError::Body(LinkFrameKind::Hello).into(), peers);
            }
            Err(error @ HelloError::Version { .. }) => Err(error.to_string()),
            Ok(hello) if hello.core >= self.me.cores => {
                Err(format!("no core {} among the {} here", hello.core, self.me.cores))
            }
            Ok(hello) => peers.judge(&hello, from).map(|()| hello),
        };
        match judged {
            Err(text) => self.refuse(id, text, peers),
            Ok(hello) if hello.core == self.core => self.welcome(id, &hello, peers),
            Ok(hello) => {
                self.awaiting -= 1;
                self.get_mut(id).expect("judging has no hold of the links").stage = LinkStage::Leaving(hello);
                self.orders.push((conn.expect("a link that hears has a connection"), PipeOrder::DetachTcp));
            }
        }
    }

    fn refuse(&mut self, id: LinkId, mut text: String, peers: &mut impl Peers) {
        let mut end = text.len().min(REFUSE_LEN);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        text.truncate(end);
        let Some(link) = self.get_mut(id) else { return };
        let mut last = std::mem::take(&mut link.out);
        link.writer.push(&mut last, LinkFrameKind::Refuse, text.as_bytes());
        self.turn_away(id, last, Reason::TurnedAway(text), peers);
    }

    /// Ends an accepted connection after these `last` bytes.
    fn turn_away(&mut self, id: LinkId, last: Vec<u8>, reason: Reason, peers: &mut impl Peers) {
        let Some(link) = self.remove(id) else { return };
        let conn = link.conn.expect("only who was heard is refused");
        self.let_go(conn);
        self.orders.push((conn, PipeOrder::FinishTcp(last)));
        self.counters.turned_away += 1;
        peers.on_link(self, LinkEvent::TurnedAway { from: link.addr, reason });
    }

    fn welcome(&mut self, id: LinkId, hello: &Hello, peers: &mut impl Peers) {
        let body = Hello { from: self.me, core: 0 }.encode();
        let link = self.get_mut(id).expect("the caller has just found it");
        link.writer.push(&mut link.out, LinkFrameKind::Welcome, &body);
        self.awaiting -= 1;
        self.mark(id);
        self.up(id, hello.from, peers);
    }

    fn on_welcome(&mut self, id: LinkId, body: &[u8], peers: &mut impl Peers) {
        match Hello::decode(body) {
            Err(HelloError::Malformed) => self.down(id, LinkFrameError::Body(LinkFrameKind::Welcome).into(), peers),
            Err(error) => self.down(id, Reason::TurnedAway(error.to_string()), peers),
            Ok(welcome) => match self.belongs(id, &welcome.from, peers) {
                Err(text) => self.down(id, Reason::TurnedAway(text), peers),
                Ok(()) => self.up(id, welcome.from, peers),
            },
        }
    }

    /// Whether the node that has answered is one for this link.
    fn belongs(&self, id: LinkId, peer: &PeerIdentity, peers: &mut impl Peers) -> Result<(), String> {
        self.me.fits(peer)?;
        let link = self.get(id).expect("the caller has just found it");
        let before = link.renewal.as_ref().and_then(|renewal| renewal.peer);
        if before.is_some_and(|before| (before.node, before.boot) != (peer.node, peer.boot)) {
            return Err("the node was restarted while its link was renewed".into());
        }
        peers.expects(link.addr, peer)
    }

    fn up(&mut self, id: LinkId, peer: PeerIdentity, peers: &mut impl Peers) {
        let now = self.now;
        let link = self.get_mut(id).expect("the caller has just found it");
        link.stage = LinkStage::Up;
        link.peer = Some(peer);
        (link.silent, link.sent_at, link.up_since) = (0, now, now);
        let (dialled, renewal) = (link.target.is_some(), link.renewal.take());
        for (kind, message) in renewal.iter().flat_map(|renewal| &renewal.held) {
            link.writer.push(&mut link.out, *kind, message);
            link.out_frames += 1;
        }
        self.begin_move(id);
        self.due(next_look(now));
        if renewal.is_some() {
            return self.mark(id);
        }
        self.counters.ups += 1;
        if !dialled {
            self.dial_back(peer.peer);
        }
        peers.on_link(self, LinkEvent::Up { link: id, peer, dialled });
    }

    /// Cuts short the pauses of the links to a node that has just dialled: it is back, and waits for their answers.
    fn dial_back(&mut self, to: SocketAddr) {
        // Not at once, or two nodes whose links fall as they come up would dial each other in a tight loop.
        let soon = self.now + REDIAL_FIRST / 5;
        let links: Vec<LinkId> = self.targets.range((to, 0)..=(to, u16::MAX)).map(|(_, link)| *link).collect();
        for id in links {
            if let Some(link) = self.get_mut(id).filter(|link| link.stage == LinkStage::Resting) {
                link.until = link.until.min(soon);
                self.due(soon);
            }
        }
    }

    /// Ends the connection of a link, if it has one, and reports it.
    fn down(&mut self, id: LinkId, reason: Reason, peers: &mut impl Peers) {
        let now = self.now;
        let Some(link) = self.get_mut(id) else { return };
        let (was_up, dialled, addr) = (link.is_up(), link.target.is_some(), link.addr);
        self.disconnect(id);
        match &reason {
            Reason::Silent => self.counters.silent += 1,
            Reason::Format(_) => self.counters.malformed += 1,
            Reason::Refused(_) => self.counters.refused += 1,
            _ => {}
        }
        if dialled {
            self.rest(id, now, &reason);
        } else {
            self.remove(id);
        }
        let event = if was_up {
            self.counters.downs += 1;
            LinkEvent::Down { link: id, reason }
        } else if dialled {
            LinkEvent::Failed { link: id, reason }
        } else {
            self.counters.turned_away += 1;
            LinkEvent::TurnedAway { from: addr, reason }
        };
        peers.on_link(self, event);
    }

    /// Closes the pipes of a link that is about to be reset or removed.
    fn disconnect(&mut self, id: LinkId) {
        let Some((conn, pipe)) = self.get(id).map(|link| (link.conn, link.pipe())) else { return };
        if let Some(conn) = conn {
            self.let_go(conn);
            self.orders.push((conn, PipeOrder::CloseTcp));
        }
        pipe.into_iter().for_each(|pipe| self.close_pipe(pipe));
    }

    /// Resets a dialled link, and schedules the next dial after a pause.
    fn rest(&mut self, id: LinkId, now: u64, reason: &Reason) {
        let random = splitmix(&mut self.random);
        let (redial_most, protection) = (self.config.redial_most, self.protection);
        let link = self.get_mut(id).expect("the caller has just found it");
        let mut pause = link.pause;
        if link.stage == LinkStage::Up && now.saturating_sub(link.up_since) >= redial_most {
            pause = REDIAL_FIRST;
        }
        // A refused node is unlikely to be accepted a moment later.
        if matches!(reason, Reason::Refused(_) | Reason::TurnedAway(_) | Reason::Untrusted(_)) {
            pause = redial_most;
        }
        let half = pause / 2;
        let until = now + half + random % (pause - half + 1);
        let marked = link.marked;
        // The peer did answer, but not with TLS.
        let finds_no_tls = link.stage == LinkStage::Connecting
            && matches!(reason, Reason::NoTls(_) | Reason::NoSecret(_) | Reason::TooSlow);
        let is_plain = protection == LinkProtection::Either && finds_no_tls && !link.is_plain;
        *link = PeerLink {
            until,
            marked,
            is_plain,
            pause: (pause * 2).min(redial_most),
            ..PeerLink::new(link.addr, link.target, LinkStage::Resting)
        };
        self.due(until);
    }

    fn on_detached(&mut self, conn: PipeId, socket: DetachedSocket, peers: &mut impl Peers) {
        let id = self.let_go(conn);
        let Some(link) = id.and_then(|id| self.remove(id)) else { return };
        if let LinkStage::Leaving(hello) = link.stage {
            peers.hand_over(HandOver { hello, from: link.addr, socket });
        }
    }

    fn on_closed(&mut self, conn: PipeId, error: Option<io::Error>, peers: &mut impl Peers) {
        let id = self.let_go(conn);
        if let Some(id) = id {
            let link = self.get_mut(id).expect("a bound link lives");
            link.conn = None;
            let is_greeting = link.stage == LinkStage::Connecting;
            let reason = error.map_or(Reason::Closed, |error| match error.kind() {
                io::ErrorKind::PermissionDenied => Reason::Untrusted(error.to_string()),
                io::ErrorKind::Unsupported if is_greeting => Reason::NoSecret(error.to_string()),
                io::ErrorKind::InvalidData | io::ErrorKind::ConnectionReset if is_greeting => {
                    Reason::NoTls(error.to_string())
                }
                _ => Reason::Broken(error.to_string()),
            });
            self.down(id, reason, peers);
        }
    }
}

/// Receiving and sending.
impl Links {
    fn on_data(&mut self, id: LinkId, mut bytes: &[u8], peers: &mut impl Peers) {
        let link = self.get_mut(id).expect("a bound link lives");
        let conn = link.conn.expect("a link that hears has a connection");
        link.silent = 0;
        if link.stage == LinkStage::Greeting && bytes == SECRET_NEEDED {
            let why = "the node there has a secret: to join it, give this node its file with `secret_file`; but if this \
                       node runs in a cluster without a secret, start the other one with `--peers either`";
            let why = why.to_owned();
            return self.down(id, Reason::Untrusted(why), peers);
        }
        if link.stage == LinkStage::Awaiting && link.reader.held() == 0 && bytes.starts_with(TLS_HELLO) {
            let why = Reason::TurnedAway("it speaks TLS, and this node has no secret".into());
            return self.turn_away(id, NO_SECRET.to_vec(), why, peers);
        }
        // Taken out, so that the owner can use the links while it handles a message.
        let mut reader = std::mem::take(&mut link.reader);
        loop {
            let stage = self.get(id).expect("checked below").stage;
            if stage == LinkStage::Up {
                reader.set_max(MAX_FRAME);
            }
            match reader.next(&mut bytes) {
                Ok(None) => break,
                Ok(Some((kind, body))) => match (stage, kind) {
                    (LinkStage::Up, LinkFrameKind::Message | LinkFrameKind::Control) => {
                        self.counters.frames_in += 1;
                        self.counters.bytes_in += body.len() as u64;
                        match kind {
                            LinkFrameKind::Control => peers.on_control(self, id, body),
                            _ => peers.on_frame(self, id, body),
                        }
                    }
                    (LinkStage::Up, LinkFrameKind::Ping) => {}
                    (LinkStage::Up, LinkFrameKind::Renew) => self.on_renew(id),
                    (LinkStage::Up, LinkFrameKind::Drained) => self.on_drained(id),
                    (LinkStage::Up, LinkFrameKind::Offer) => self.on_offer(id, body, peers),
                    (LinkStage::Up, LinkFrameKind::Move) => self.on_move(id, peers),
                    (LinkStage::Awaiting, LinkFrameKind::Hello) if !bytes.is_empty() => {
                        self.down(id, LinkFrameError::Early.into(), peers);
                    }
                    (LinkStage::Awaiting, LinkFrameKind::Hello) => self.on_hello(id, body, peers),
                    (LinkStage::Greeting, LinkFrameKind::Welcome) => self.on_welcome(id, body, peers),
                    (LinkStage::Greeting, LinkFrameKind::Refuse) => {
                        self.down(id, Reason::Refused(hello::refusal(body)), peers);
                    }
                    (_, kind) => self.down(id, LinkFrameError::NotNow(kind).into(), peers),
                },
                Err(error) => self.down(id, error.into(), peers),
            }
            if self.link_of(conn) != Some(id) {
                return;
            }
        }
        let link = self.get_mut(id).expect("just found");
        if let Some(peer) = link.peer.as_ref().filter(|_| reader.held() > 0) {
            peers.on_partial(peer);
        }
        match link.stage {
            // Bytes came before the hand-over was complete: the dialer must not send anything after its Hello.
            LinkStage::Leaving(_) if reader.held() > 0 => self.down(id, LinkFrameError::Early.into(), peers),
            _ => link.reader = reader,
        }
    }

    /// Sends a message. It leaves with the next [`Links::flush`].
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn send(&mut self, id: LinkId, priority: Priority, body: &[u8]) -> Result<(), SendError> {
        let LinkConfig { max_queued_bytes, max_queued_frames, .. } = self.config;
        let (bytes, frames) = match priority {
            Priority::Control => (max_queued_bytes + CONTROL_BYTES, max_queued_frames + max_queued_frames / 8 + 1),
            Priority::Answer => (max_queued_bytes, max_queued_frames),
            Priority::Request => (max_queued_bytes / 4 * 3, max_queued_frames / 4 * 3),
            Priority::Background => (max_queued_bytes / 2, max_queued_frames / 2),
        };
        let kind = if priority == Priority::Control { LinkFrameKind::Control } else { LinkFrameKind::Message };
        let link = self.get_mut(id).filter(|link| link.is_up()).ok_or(SendError::Down)?;
        if body.len() > MAX_FRAME {
            return Err(SendError::TooLong);
        }
        let held = link.renewal.as_ref().map_or(0, |renewal| renewal.held.len());
        let is_long = body.len() > SHORT;
        if is_long && link.queued_bytes() >= bytes || link.out_frames + link.flying_frames + held >= frames {
            self.counters.full += 1;
            return Err(SendError::Full);
        }
        match &mut link.renewal {
            None => {
                link.writer.push(&mut link.out, kind, body);
                link.out_frames += 1;
            }
            // An accepted link ends with its connection.
            Some(_) if link.target.is_none() => return Err(SendError::Down),
            Some(renewal) => {
                renewal.held.push((kind, body.to_vec()));
                renewal.held_bytes += body.len();
            }
        }
        self.counters.frames_out += 1;
        self.counters.bytes_out += body.len() as u64;
        self.counters.bytes_out_at[priority as usize] += body.len() as u64;
        self.mark(id);
        Ok(())
    }

    /// Passes the queue to its transport, unless a send of this link is in progress.
    fn pump(&mut self, port: &mut RingPort<'_>, id: LinkId) {
        let now = self.now;
        let Some(link) = self.get_mut(id) else { return };
        let Some(conn) = link.conn else { return };
        if link.flying > 0 {
            return;
        }
        if let Some(moving) = link.moving.as_mut().filter(|moving| !moving.for_tcp.is_empty()) {
            let bytes = std::mem::take(&mut moving.for_tcp);
            link.flying = bytes.len();
            return self.tcp.send(port, conn, bytes);
        }
        let pipe = match link.route() {
            _ if link.out.is_empty() => return,
            LinkRoute::Held => return,
            LinkRoute::Tcp => None,
            LinkRoute::Pipe(pipe) => Some(pipe),
        };
        let out = std::mem::replace(&mut link.out, std::mem::take(&mut link.spare));
        link.flying = out.len();
        link.flying_frames = std::mem::take(&mut link.out_frames);
        link.sent_at = now;
        match pipe {
            None => self.tcp.send(port, conn, out),
            Some(pipe) => self.hosted_mut().expect("it has a pipe").send(port, pipe, out),
        }
    }

    fn on_sent(&mut self, port: &mut RingPort<'_>, conn: PipeId, buf: Vec<u8>) {
        let Some(id) = self.link_of(conn) else { return };
        let link = self.get_mut(id).expect("a bound link lives");
        link.on_sent(buf);
        if link.stage == LinkStage::Up {
            self.pump(port, id);
        }
    }
}

/// The tables.
impl Links {
    fn get(&self, id: LinkId) -> Option<&PeerLink> {
        let slot = self.slots.get(id.index as usize).filter(|slot| slot.generation == id.generation)?;
        slot.link.as_ref()
    }

    fn get_mut(&mut self, id: LinkId) -> Option<&mut PeerLink> {
        let slot = self.slots.get_mut(id.index as usize).filter(|slot| slot.generation == id.generation)?;
        slot.link.as_mut()
    }

    fn live(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    fn insert(&mut self, link: PeerLink) -> LinkId {
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(LinkSlot { generation: 0, link: None });
            self.slots.len() as u32 - 1
        });
        let slot = &mut self.slots[index as usize];
        slot.link = Some(link);
        LinkId { index, generation: slot.generation }
    }

    fn remove(&mut self, id: LinkId) -> Option<PeerLink> {
        let slot = self.slots.get_mut(id.index as usize).filter(|slot| slot.generation == id.generation)?;
        let link = slot.link.take()?;
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(id.index);
        if link.stage == LinkStage::Awaiting {
            self.awaiting -= 1;
        }
        if let Some(target) = &link.target {
            self.targets.remove(target);
        }
        Some(link)
    }

    fn link_of(&self, conn: PipeId) -> Option<LinkId> {
        let (held, link) = (*self.conns.get(TcpTransport::index(conn))?)?;
        (held == conn).then_some(link)
    }

    fn bind(&mut self, conn: PipeId, id: LinkId) {
        let index = TcpTransport::index(conn);
        if self.conns.len() <= index {
            self.conns.resize(index + 1, None);
        }
        self.conns[index] = Some((conn, id));
        self.get_mut(id).expect("the caller has just made it").conn = Some(conn);
    }

    /// Parts a connection from its link, and returns the link. Later events of the connection are ignored.
    fn let_go(&mut self, conn: PipeId) -> Option<LinkId> {
        self.link_of(conn).inspect(|_| self.conns[TcpTransport::index(conn)] = None)
    }

    fn mark(&mut self, id: LinkId) {
        if let Some(link) = self.get_mut(id)
            && !std::mem::replace(&mut link.marked, true)
        {
            self.marked.push(id);
        }
    }

    fn due(&mut self, at: u64) {
        self.deadline = Some(self.deadline.map_or(at, |deadline| deadline.min(at)));
    }
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Links { core, counters, .. } = self;
        f.debug_struct("Links").field("core", core).field("links", &self.live()).field("counters", counters).finish()
    }
}

impl PeerLink {
    fn is_up(&self) -> bool {
        self.stage == LinkStage::Up || self.renewal.is_some()
    }

    fn queued_bytes(&self) -> usize {
        let for_tcp = self.moving.as_ref().map_or(0, |moving| moving.for_tcp.len());
        self.out.len() + self.flying + for_tcp + self.renewal.as_ref().map_or(0, |renewal| renewal.held_bytes)
    }

    fn on_sent(&mut self, buf: Vec<u8>) {
        (self.flying, self.flying_frames) = (0, 0);
        if buf.capacity() <= KEEP_BUFFER {
            self.spare = buf;
        }
    }

    /// Frees send buffers that grew while there was much to send.
    fn give_back(&mut self) {
        for buffer in [&mut self.out, &mut self.spare] {
            if buffer.capacity() > frame::KEEP_RESTING {
                *buffer = Vec::new();
            }
        }
    }

    fn new(addr: SocketAddr, target: Option<(SocketAddr, u16)>, stage: LinkStage) -> PeerLink {
        PeerLink {
            target,
            addr,
            stage,
            until: 0,
            conn: None,
            moving: None,
            peer: None,
            // An unknown dialer may send no more than a greeting.
            reader: FrameReader::new(HELLO_LEN.max(REFUSE_LEN)),
            writer: FrameWriter::default(),
            out: Vec::new(),
            out_frames: 0,
            flying: 0,
            flying_frames: 0,
            spare: Vec::new(),
            marked: false,
            silent: 0,
            sent_at: 0,
            up_since: 0,
            pause: REDIAL_FIRST,
            is_plain: false,
            renewal: None,
        }
    }
}
