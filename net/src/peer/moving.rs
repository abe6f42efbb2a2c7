//! Moves a link from TCP to the transport that both nodes have chosen, without losing a message.
//!
//! ```text
//!   dialer                                     listener       ── TCP    ══ the chosen transport
//!     │ ◀────────── Offer {ticket, port, name} ───┤   follows the Welcome; messages go on over TCP
//!     ├═══ ticket ══════════════════════════════▶ │   pairs the pipe with its link
//!     │ ◀═══════════════════════════════ 1 byte ══┤   the pipe works both ways
//!     ├─── Move ────────────────────────────────▶ │   its last frame on TCP; further ones are held
//!     │ ◀───────────────────────────────── Move ──┤   the same
//!     ├═══ what it held, and a Ping ════════════▶ │
//!     │ ◀═════════════════════════ what it held ══┤
//! ```
//!
//! - The owner of the links notices only a pause of one round trip.
//! - A pipe that fails before the Move costs nothing: the link stays on TCP, and tries again. Afterwards it takes the
//!   link down, which is then dialled again over TCP.
//! - The TCP connection stays open, and its end takes the link down. So the peer's kernel reports a killed process at
//!   once, whatever the transport.
//! - The ticket is random, and only the link has carried it. So a pipe leads to the very node and core that were
//!   greeted and judged over TCP.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use ring::rand::{SecureRandom, SystemRandom};
use subtle::ConstantTimeEq;

use super::{
    GREET_WITHIN, LinkFrameError, LinkFrameKind, LinkId, LinkStage, Links, PeerLink, Peers, PipeOrder, Reason,
};
use crate::ring::RingPort;
use crate::transport::{HostedTransport, PipeEvent, PipeId, Tcp, TransportFactory, TransportSetup};

const TICKET_LEN: usize = 16;
/// The answer to a ticket.
const PAIRED: &[u8] = &[1];
/// Milliseconds before another pipe is dialled: at first, and after doubling.
const FIRST_PAUSE: u64 = 250;
const LONGEST_PAUSE: u64 = 4000;
/// Milliseconds between single bytes on the idle TCP connection, which a proxy or firewall would otherwise end.
const KEEP_TCP_EVERY: u64 = 10_000;

/// The transport that a core prefers to TCP.
pub(super) struct ChosenTransport {
    name: &'static str,
    local_port: u16,
    /// Taken out during its turn.
    hosted: Option<HostedTransport>,
    pipes: BTreeMap<PipeId, LinkId>,
    /// Accepted pipes without a whole ticket: when they are given up, and their bytes so far.
    strangers: BTreeMap<PipeId, (u64, Vec<u8>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveStage {
    /// A dialer has no offer of its transport. At `until` it says so.
    Unoffered,
    /// There is no pipe. A dialer dials one at `until`.
    Offered,
    /// A dialer waits for the answer to its ticket until `until`; a listener has given it.
    Pairing(PipeId),
    /// This side has written its Move.
    Holding(PipeId),
    /// At `until` a dialer keeps TCP alive.
    Moved(PipeId),
}

/// The way of one link to the chosen transport.
#[derive(Debug)]
pub(super) struct LinkMove {
    stage: MoveStage,
    until: u64,
    pause: u64,
    ticket: [u8; TICKET_LEN],
    peer_port: u16,
    /// The ticket or its answer is the pipe's one send.
    is_greeting: bool,
    /// Bytes that TCP must still carry.
    pub(super) for_tcp: Vec<u8>,
    /// Why a dialled link is still on TCP.
    problem: Option<String>,
}

/// Where the frames of a link go.
pub(super) enum LinkRoute {
    Tcp,
    Held,
    Pipe(PipeId),
}

/// What carries a link that is up.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkCarrier {
    /// The address at which the peer listens.
    pub peer: SocketAddr,
    /// The name of the transport.
    pub transport: &'static str,
    /// Why that is not the chosen one. Only the dialer knows.
    pub problem: Option<String>,
}

impl PeerLink {
    fn move_stage(&self) -> Option<MoveStage> {
        self.moving.as_ref().map(|moving| moving.stage)
    }

    pub(super) fn pipe(&self) -> Option<PipeId> {
        match self.move_stage()? {
            MoveStage::Unoffered | MoveStage::Offered => None,
            MoveStage::Pairing(pipe) | MoveStage::Holding(pipe) | MoveStage::Moved(pipe) => Some(pipe),
        }
    }

    fn has_moved(&self) -> bool {
        matches!(self.move_stage(), Some(MoveStage::Moved(_)))
    }

    /// Whether the peer's Move has come. Bytes on TCP mean nothing then.
    #[inline]
    pub(super) fn hears_pipe(&self) -> bool {
        self.has_moved() || matches!(self.move_stage(), Some(MoveStage::Holding(_))) && self.target.is_none()
    }

    #[inline]
    pub(super) fn route(&self) -> LinkRoute {
        match self.moving.as_deref() {
            Some(LinkMove { stage: MoveStage::Moved(pipe), is_greeting: false, .. }) => LinkRoute::Pipe(*pipe),
            Some(LinkMove { stage: MoveStage::Moved(_) | MoveStage::Holding(_), .. }) => LinkRoute::Held,
            _ => LinkRoute::Tcp,
        }
    }

    fn write_move(&mut self, pipe: PipeId) {
        self.writer.push(&mut self.out, LinkFrameKind::Move, &[]);
        let moving = self.moving.as_mut().expect("a link with a pipe moves");
        (moving.stage, moving.for_tcp) = (MoveStage::Holding(pipe), std::mem::take(&mut self.out));
    }
}

impl Links {
    /// Opens a transport at `listen`, and moves later links to it if their peers have chosen it, too. Call it after
    /// [`Links::secure`].
    ///
    /// # Errors
    /// Those of the factory.
    pub fn choose(
        &mut self,
        port: &mut RingPort<'_>,
        factory: &dyn TransportFactory,
        listen: SocketAddr,
    ) -> io::Result<()> {
        let hosted = HostedTransport::open(factory, &TransportSetup::new(self.core, listen, self.keys.clone()), port)?;
        self.chosen = Some(ChosenTransport {
            name: factory.name(),
            local_port: hosted.local_port(),
            hosted: Some(hosted),
            pipes: BTreeMap::new(),
            strangers: BTreeMap::new(),
        });
        Ok(())
    }

    /// Whether there is a transport besides TCP, which needs [`Links::turn`].
    #[inline]
    pub fn has_chosen(&self) -> bool {
        self.chosen.is_some()
    }

    /// Lets the chosen transport work, after each turn of the ring. Returns whether it had events.
    pub fn turn(&mut self, now: u64, port: &mut RingPort<'_>, peers: &mut impl Peers) -> bool {
        let Some(mut hosted) = self.chosen.as_mut().and_then(|chosen| chosen.hosted.take()) else { return false };
        self.now = now;
        let mut any = false;
        hosted.turn(Instant::now(), port, &mut |event| {
            any = true;
            self.on_pipe(event, peers);
        });
        self.chosen().hosted = Some(hosted);
        any
    }

    /// When [`Links::turn`] is due. It must end the core's sleep.
    #[inline]
    pub fn next_turn(&self) -> Option<Instant> {
        self.hosted()?.next_deadline()
    }

    /// What carries each link that is up.
    pub fn carriers(&self) -> impl Iterator<Item = LinkCarrier> + '_ {
        self.slots.iter().flat_map(|slot| &slot.link).filter_map(|link| {
            Some(LinkCarrier {
                peer: link.peer?.peer,
                transport: self.chosen.as_ref().filter(|_| link.has_moved()).map_or(Tcp::NAME, |chosen| chosen.name),
                problem: link.moving.as_ref().and_then(|moving| moving.problem.clone()),
            })
        })
    }

    #[inline]
    pub(super) fn hosted(&self) -> Option<&HostedTransport> {
        self.chosen.as_ref()?.hosted.as_ref()
    }

    #[inline]
    pub(super) fn hosted_mut(&mut self) -> Option<&mut HostedTransport> {
        self.chosen.as_mut()?.hosted.as_mut()
    }

    fn chosen(&mut self) -> &mut ChosenTransport {
        self.chosen.as_mut().expect("only a chosen transport has pipes and moves")
    }

    fn moving(&mut self, id: LinkId) -> &mut LinkMove {
        self.get_mut(id).and_then(|link| link.moving.as_deref_mut()).expect("the caller has just found it")
    }

    pub(super) fn pipe_invariants(&self) {
        let Some(chosen) = &self.chosen else { return };
        let piped = self.views().filter_map(|view| Some((self.get(view.link)?.pipe()?, view.link)));
        assert_eq!(piped.collect::<BTreeMap<_, _>>(), chosen.pipes, "pipes and links know each other");
        assert!(chosen.strangers.is_empty() || self.deadline.is_some(), "strangers are not waited for");
    }

    /// A link has come up: its listener makes the offer, and its dialer waits for it.
    pub(super) fn begin_move(&mut self, id: LinkId) {
        let Some(ChosenTransport { name, local_port, .. }) = self.chosen else { return };
        let until = self.now + GREET_WITHIN;
        let link = self.get_mut(id).expect("the caller has just found it");
        let (mut stage, mut ticket) = (MoveStage::Unoffered, [0; TICKET_LEN]);
        if link.target.is_none() {
            if SystemRandom::new().fill(&mut ticket).is_err() {
                return;
            }
            let offer = [&ticket[..], &local_port.to_le_bytes(), name.as_bytes()].concat();
            link.writer.push(&mut link.out, LinkFrameKind::Offer, &offer);
            stage = MoveStage::Offered;
        }
        link.moving = Some(Box::new(LinkMove {
            stage,
            until,
            pause: FIRST_PAUSE,
            ticket,
            peer_port: 0,
            is_greeting: false,
            for_tcp: Vec::new(),
            problem: None,
        }));
    }

    pub(super) fn on_offer(&mut self, id: LinkId, body: &[u8], peers: &mut impl Peers) {
        let Some((ticket, [low, high, name @ ..])) = body.split_first_chunk() else {
            return self.down(id, LinkFrameError::Body(LinkFrameKind::Offer).into(), peers);
        };
        let waits = self.get(id).and_then(PeerLink::move_stage) == Some(MoveStage::Unoffered);
        if waits && name == self.chosen().name.as_bytes() {
            let (now, moving) = (self.now, self.moving(id));
            (moving.stage, moving.until) = (MoveStage::Offered, now);
            (moving.ticket, moving.peer_port) = (*ticket, u16::from_le_bytes([*low, *high]));
            self.due(now);
        }
    }

    pub(super) fn on_move(&mut self, id: LinkId, peers: &mut impl Peers) {
        let until = self.now + KEEP_TCP_EVERY;
        let link = self.get_mut(id).expect("the caller has just found it");
        match (link.move_stage(), link.target) {
            (Some(MoveStage::Pairing(pipe)), None) => link.write_move(pipe),
            (Some(MoveStage::Offered), None) => {
                return self.down(id, Reason::Broken("its pipe ended while it moved".into()), peers);
            }
            (Some(MoveStage::Holding(pipe)), Some((peer, _))) => {
                link.writer.push(&mut link.out, LinkFrameKind::Ping, &[]);
                if !self.dialled_to(peer).any(PeerLink::has_moved) {
                    let (core, transport) = (self.core, self.chosen().name);
                    tracing::info!(core, %peer, transport, "links to a node move to the chosen transport");
                }
                let moving = self.moving(id);
                (moving.stage, moving.until, moving.problem) = (MoveStage::Moved(pipe), until, None);
            }
            _ => return self.down(id, LinkFrameError::NotNow(LinkFrameKind::Move).into(), peers),
        }
        self.mark(id);
    }

    fn dialled_to(&self, peer: SocketAddr) -> impl Iterator<Item = &PeerLink> {
        self.targets.range((peer, 0)..=(peer, u16::MAX)).filter_map(|(_, id)| self.get(*id))
    }

    /// Dials pipes, and gives up those that take too long.
    pub(super) fn move_on(&mut self, port: &mut RingPort<'_>) {
        let Some(chosen) = &self.chosen else { return };
        let strangers: Vec<_> = chosen.strangers.iter().map(|(pipe, (until, _))| (*pipe, *until)).collect();
        for (pipe, until) in strangers {
            if until <= self.now { self.turn_pipe_away(pipe) } else { self.due(until) }
        }
        let moves = |id: &LinkId| self.get(*id).is_some_and(|link| link.moving.is_some());
        for id in self.targets.values().copied().filter(moves).collect::<Vec<_>>() {
            if self.moving(id).until <= self.now {
                self.on_move_due(port, id);
            }
            let until = self.moving(id).until;
            self.due(until);
        }
    }

    fn on_move_due(&mut self, port: &mut RingPort<'_>, id: LinkId) {
        let (now, within) = (self.now, GREET_WITHIN);
        let mut to = self.get(id).expect("the caller has just found it").addr;
        let moving = self.moving(id);
        to.set_port(moving.peer_port);
        moving.until = now + within;
        match moving.stage {
            MoveStage::Unoffered => self.note_problem(id, "the node there has not chosen this transport".into()),
            MoveStage::Offered => match self.hosted_mut().expect("it is not in its turn").dial(port, to) {
                Ok(pipe) => self.pair(id, pipe),
                Err(error) => self.stay_on_tcp(id, &error.to_string()),
            },
            MoveStage::Pairing(_) => self.stay_on_tcp(id, "no answer in time"),
            // A Move that does not come is silence.
            MoveStage::Holding(_) => {}
            MoveStage::Moved(_) => {
                (moving.until, moving.for_tcp) = (now + KEEP_TCP_EVERY, vec![0]);
                self.mark(id);
            }
        }
    }

    /// Gives a link this pipe, in place of one that its dialer has given up.
    fn pair(&mut self, id: LinkId, pipe: PipeId) {
        self.get(id).and_then(PeerLink::pipe).into_iter().for_each(|old| self.close_pipe(old));
        self.chosen().pipes.insert(pipe, id);
        let moving = self.moving(id);
        (moving.stage, moving.is_greeting) = (MoveStage::Pairing(pipe), true);
    }

    /// Gives up the pipe of a link that has not written its Move.
    fn stay_on_tcp(&mut self, id: LinkId, why: &str) {
        self.get(id).and_then(PeerLink::pipe).into_iter().for_each(|pipe| self.close_pipe(pipe));
        let (now, moving) = (self.now, self.moving(id));
        let (until, problem) = (now + moving.pause, format!("port {}: {why}", moving.peer_port));
        (moving.stage, moving.until, moving.pause) = (MoveStage::Offered, until, (moving.pause * 2).min(LONGEST_PAUSE));
        self.due(until);
        self.note_problem(id, problem);
    }

    fn note_problem(&mut self, id: LinkId, problem: String) {
        let Some((peer, _)) = self.get(id).and_then(|link| link.target) else { return };
        // A transport may quote its peer.
        let problem = super::hello::refusal(problem.as_bytes());
        if !self.dialled_to(peer).flat_map(|link| &link.moving).any(|moving| moving.problem.is_some()) {
            let (core, chosen) = (self.core, self.chosen().name);
            tracing::warn!(core, %peer, chosen, problem, "links to a node stay on TCP");
        }
        self.moving(id).problem = Some(problem);
    }

    pub(super) fn close_pipe(&mut self, pipe: PipeId) {
        self.chosen().pipes.remove(&pipe);
        self.orders.push((pipe, PipeOrder::CloseChosen));
    }

    fn turn_pipe_away(&mut self, pipe: PipeId) {
        self.counters.turned_away += 1;
        self.chosen().strangers.remove(&pipe);
        self.close_pipe(pipe);
    }

    /// Handles an event of the chosen transport.
    pub(super) fn on_pipe(&mut self, event: PipeEvent<'_>, peers: &mut impl Peers) {
        let (PipeEvent::Accepted { pipe, .. }
        | PipeEvent::Connected { pipe }
        | PipeEvent::Data { pipe, .. }
        | PipeEvent::Sent { pipe, .. }
        | PipeEvent::Closed { pipe, .. }) = event;
        let Some(&id) = self.chosen().pipes.get(&pipe) else { return self.on_stranger(pipe, event) };
        let link = self.get_mut(id).expect("a link closes its pipe when it ends");
        let (hears_pipe, is_dialled) = (link.hears_pipe(), link.target.is_some());
        let moving = link.moving.as_deref_mut().expect("a link with a pipe moves");
        let is_pairing = moving.stage == MoveStage::Pairing(pipe);
        match event {
            PipeEvent::Accepted { .. } => {}
            PipeEvent::Connected { .. } => {
                let ticket = moving.ticket.to_vec();
                self.orders.push((pipe, PipeOrder::GreetChosen(ticket)));
            }
            PipeEvent::Data { bytes, .. } if hears_pipe => {
                if std::mem::replace(&mut moving.stage, MoveStage::Moved(pipe)) != MoveStage::Moved(pipe) {
                    self.mark(id);
                }
                self.on_data(id, bytes, peers);
            }
            PipeEvent::Data { bytes: PAIRED, .. } if is_pairing && is_dialled => {
                link.write_move(pipe);
                self.mark(id);
            }
            PipeEvent::Data { .. } if is_pairing => self.stay_on_tcp(id, "what answers there is no node"),
            PipeEvent::Data { .. } => self.down(id, LinkFrameError::Early.into(), peers),
            PipeEvent::Sent { mut buf, .. } => {
                if !std::mem::take(&mut moving.is_greeting) {
                    buf.clear();
                    link.on_sent(buf);
                }
                self.mark(id);
            }
            PipeEvent::Closed { error, .. } => {
                let reason = error.map_or(Reason::Closed, |error| Reason::Broken(error.to_string()));
                if is_pairing { self.stay_on_tcp(id, &reason.to_string()) } else { self.down(id, reason, peers) }
            }
        }
    }

    /// Handles an event of a pipe that has no link.
    fn on_stranger(&mut self, pipe: PipeId, event: PipeEvent<'_>) {
        let (until, most) = (self.now + GREET_WITHIN, self.config.max_waiting);
        let strangers = &mut self.chosen().strangers;
        match event {
            PipeEvent::Accepted { .. } if strangers.len() >= most => self.turn_pipe_away(pipe),
            PipeEvent::Accepted { .. } => {
                strangers.insert(pipe, (until, Vec::new()));
                self.due(until);
            }
            PipeEvent::Data { bytes, .. } => {
                let Some((_, shown)) = strangers.get_mut(&pipe) else { return };
                // One byte too many is enough to match no ticket.
                shown.extend(bytes.iter().take(TICKET_LEN + 1));
                if shown.len() >= TICKET_LEN {
                    let (_, shown) = strangers.remove(&pipe).expect("just found");
                    self.on_ticket(pipe, &shown);
                }
            }
            PipeEvent::Closed { .. } => drop(strangers.remove(&pipe)),
            PipeEvent::Connected { .. } | PipeEvent::Sent { .. } => {}
        }
    }

    fn on_ticket(&mut self, pipe: PipeId, shown: &[u8]) {
        let has_offered = |link: &PeerLink| {
            let waits = link.stage == LinkStage::Up && link.target.is_none() && !link.hears_pipe();
            waits && link.moving.as_ref().is_some_and(|moving| moving.ticket[..].ct_eq(shown).into())
        };
        let found = self.views().map(|view| view.link).find(|id| self.get(*id).is_some_and(has_offered));
        let Some(id) = found else { return self.turn_pipe_away(pipe) };
        self.pair(id, pipe);
        self.orders.push((pipe, PipeOrder::GreetChosen(PAIRED.to_vec())));
    }
}
