//! The other nodes in a core's turn: passes messages from their links to the state machines, and sends the output
//! of these.
//!
//! The control plane has its own part, on core 0 ([`control`]).

use std::net::SocketAddr;
use std::time::Instant;

use gridkv_cluster::busy::CoreStall;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::LogShards;
use gridkv_net::peer::{HandOver, Hello, LinkEvent, LinkId, Links, PeerIdentity, Peers, Reason};
use gridkv_net::ring::{RingEvent, RingPort};

use crate::clients::connections::Connections;
use crate::cluster::control::{ControlDriver, ControlNews};
use crate::cluster::requests::EndedRequests;
use crate::commands;
use crate::cores::inbox::CoreMessage;
use crate::cores::{Core, CoreRc};
use crate::messages::LinkEnding;
use crate::turn::{control, detours};

/// Passes events on the links of a core to the rest of the core.
struct PeerEvents<'a> {
    core: &'a Core,
}

impl Peers for PeerEvents<'_> {
    fn judge(&mut self, hello: &Hello, _from: SocketAddr) -> Result<(), String> {
        let part = self.core.cluster_part.borrow();
        let judged = part.as_ref().ok_or("this node is standalone")?.judge(hello);
        if let Some(control) = &mut *self.core.control.borrow_mut() {
            control.on_dialled(&hello.from, judged.as_ref().err().map(String::as_str));
        }
        judged
    }

    fn expects(&mut self, at: SocketAddr, peer: &PeerIdentity) -> Result<(), String> {
        self.core.cluster_part.borrow().as_ref().map_or(Ok(()), |part| part.expects(at, peer))
    }

    fn hand_over(&mut self, handed: HandOver) {
        let to = usize::from(handed.hello.core);
        if to < self.core.topology.cores() {
            self.core.topology.post(to, CoreMessage::TakeLink(Box::new(handed)));
        }
    }

    fn on_link(&mut self, links: &mut Links, event: LinkEvent) {
        if let Some(control) = &mut *self.core.control.borrow_mut() {
            control.on_link(links, &event);
        }
        let (link, up) = match &event {
            LinkEvent::Up { link, dialled: true, .. } => (*link, true),
            LinkEvent::Up { link, peer, dialled: false } => {
                if let Some(part) = &mut *self.core.cluster_part.borrow_mut() {
                    part.on_accepted(&mut self.core.state.borrow_mut(), *link, NodeNo(peer.number));
                }
                return;
            }
            LinkEvent::Down { link, reason } | LinkEvent::Failed { link, reason } => {
                tracing::debug!(core = self.core.id.0, %reason, "a peer link is down");
                (*link, false)
            }
            LinkEvent::TurnedAway { from, reason: reason @ Reason::Format(_) } => {
                return self.core.state.borrow_mut().log_stranger(from, &reason.to_string());
            }
            _ => return,
        };
        if let Some(part) = &mut *self.core.cluster_part.borrow_mut() {
            part.on_link(&mut self.core.state.borrow_mut(), link, up);
            let is_silent = matches!(event, LinkEvent::Down { reason: Reason::Silent, .. });
            let ended = (!up).then_some((link, if is_silent { LinkEnding::Silent } else { LinkEnding::Closed }));
            part.follow_brokers(&mut self.core.state.borrow_mut(), links, ended);
        }
    }

    fn on_frame(&mut self, links: &mut Links, link: LinkId, body: &[u8]) {
        if let Some(part) = &mut *self.core.cluster_part.borrow_mut() {
            part.on_frame(&mut self.core.state.borrow_mut(), links, link, body);
        }
    }

    fn on_partial(&mut self, peer: &PeerIdentity) {
        if let Some(part) = &mut *self.core.cluster_part.borrow_mut() {
            part.on_partial_message(peer);
        }
    }

    fn on_control(&mut self, links: &mut Links, link: LinkId, body: &[u8]) {
        if let (Some(control), Some(peer)) = (&mut *self.core.control.borrow_mut(), links.peer(link)) {
            control.on_message(peer.highest, body);
        }
    }
}

/// Handles an event on a socket of another node.
pub(crate) fn on_event(core: &Core, links: &mut Links, port: &mut RingPort<'_>, event: RingEvent<'_>) {
    if links.owns(&event) {
        links.on_event(mono(core), port, event, &mut PeerEvents { core });
    } else if let Some(control) = &mut *core.control.borrow_mut() {
        control.on_readable(&event);
    }
}

/// Lets a transport other than TCP receive. Returns whether it had events.
#[inline]
pub(crate) fn turn_transport(core: &Core, connections: &mut Connections) -> bool {
    let chosen = connections.links().filter(|(links, _)| links.has_chosen());
    chosen.is_some_and(|(links, mut port)| links.turn(mono(core), &mut port, &mut PeerEvents { core }))
}

/// Takes over a link that core 0 has accepted for this core.
pub(crate) fn take_link(core: &Core, handed: HandOver) {
    if let Some((links, mut port)) = core.connections.borrow_mut().as_mut().and_then(Connections::links) {
        links.adopt(mono(core), &mut port, handed, &mut PeerEvents { core });
    }
}

/// Applies news from the control plane, which goes to every core.
pub(crate) fn on_news(core: &Core, news: ControlNews) {
    let passed = core.cluster_part.borrow_mut().as_mut().and_then(|part| part.pass_news(&core.state.borrow(), news));
    passed.into_iter().for_each(|news| apply_news(core, news));
}

fn apply_news(core: &Core, news: ControlNews) {
    if let Some((links, _)) = core.connections.borrow_mut().as_mut().and_then(Connections::links)
        && let Some(part) = &mut *core.cluster_part.borrow_mut()
    {
        match part.on_news(&mut core.state.borrow_mut(), links, &core.topology.owners, news) {
            Ok(answer) => answer.into_iter().for_each(|answer| core.topology.tell_control(answer)),
            Err(error) => {
                tracing::error!(%error, "the store cannot be rebuilt with the cluster's hash seed");
                core.topology
                    .lifecycle
                    .fail("its store cannot be rebuilt with the cluster's hash seed; the log has the error");
            }
        }
        let state = &mut *core.state.borrow_mut();
        part.follow_brokers(state, links, None);
        // The store may be a new one, or have another mode.
        state.messages.on_settings();
    }
    core.update_for_threads();
}

/// The cluster's part of a turn, before output is sent. Deadlines are checked only when the turn reads the clock;
/// the first one after [`next_deadline`] does.
pub(crate) fn turn(core: &CoreRc, clock_due: bool) -> bool {
    attend_stalls(core, clock_due);
    let mut work = control::turn(core, clock_due);
    if clock_due {
        let due = core.cluster_part.borrow_mut().as_mut().and_then(|part| part.due_news(&mut core.state.borrow_mut()));
        due.into_iter().for_each(|news| apply_news(core, news));
    }
    let (ended, adopted) = {
        let mut part = core.cluster_part.borrow_mut();
        let Some(part) = &mut *part else { return work };
        if part.holds_reads()
            && let Some((links, _)) = core.connections.borrow_mut().as_mut().and_then(Connections::links)
        {
            work |= part.answer_reads(&mut core.state.borrow_mut(), links);
        }
        let state = &mut *core.state.borrow_mut();
        work |= part.pump(state, clock_due);
        if clock_due && !state.solo {
            core.renew_for_threads(part);
            core.topology.busy.set_held_up(core.id.index(), part.log().is_some_and(LogShards::is_held_up));
        }
        (part.take_ended(state), part.become_solo(state))
    };
    if let Some(adopted) = adopted {
        core.update_for_threads();
        core.topology.tell_control(adopted);
    }
    work |= detours::begin_errands(core) | crate::coordinate::start_run_errands(core);
    if core.replicated_log().is_some_and(|log| log.has_overdue()) {
        crate::coordinate::finish_overdue(core);
    }
    if !core.state.borrow().shelf.is_empty() {
        commands::coordinated::attend_shelf(core);
    }
    if core.cluster_part.borrow_mut().as_mut().is_some_and(|part| !part.searches().is_empty()) {
        commands::peer_searches::attend(core);
    }
    let Some(EndedRequests { mut here, _reserved }) = ended else { return work };
    core.give(&mut here);
    core.state.borrow_mut().mesh.recycle(here);
    true
}

/// Tells the log of the time in which this core or a sibling was busy. The first core reads the notices of other nodes.
#[inline]
fn attend_stalls(core: &Core, clock_due: bool) {
    let board = &core.topology.busy;
    let (own, is_any_busy) = (board.take_note(core.id.index()), clock_due && board.is_any_core_busy());
    if own.is_none() && !is_any_busy {
        return;
    }
    let are_unread = is_any_busy && core.id.0 > 0 && board.is_first_core_busy();
    if let (Some((CoreStall::Busy, ms)), Some(control)) = (own, &mut *core.control.borrow_mut()) {
        control.on_own_stall(ms);
    }
    if are_unread && let Some((links, _)) = core.connections.borrow_mut().as_mut().and_then(Connections::links) {
        links.excuse(|_| true);
    }
    if let Some(log) = core.cluster_part.borrow_mut().as_mut().and_then(|part| part.log_mut()) {
        own.into_iter().for_each(|(stall, ms)| log.on_own_stall(stall, ms));
        if are_unread {
            log.on_unread_notices();
        } else if is_any_busy {
            log.on_busy_sibling();
        }
    }
}

/// Passes the cluster's output to the links and the control plane. Call it when the log has got the turn's changes.
pub(crate) fn flush(core: &Core, links: &mut Links, port: &mut RingPort<'_>, clock_due: bool) {
    let now = {
        let mut part = core.cluster_part.borrow_mut();
        let Some(part) = &mut *part else { return };
        let mut state = core.state.borrow_mut();
        part.take_reports(&state).into_iter().for_each(|report| core.topology.tell_control(report));
        part.send(links, &state.gate);
        part.send_broker_messages(&mut state, links);
        if let Some(control) = &mut *core.control.borrow_mut() {
            control.send(links);
        }
        if !clock_due && !links.has_work() {
            return;
        }
        part.mono()
    };
    let mut events = PeerEvents { core };
    if links.next_deadline().is_some_and(|at| at <= now) {
        links.on_deadline(now, port, &mut events);
    }
    links.flush(now, port, &mut events);
}

/// This core's monotonic milliseconds, for its links.
fn mono(core: &Core) -> u64 {
    core.cluster_part.borrow().as_ref().map_or(0, |part| part.mono())
}

/// When the machines, the links or the control plane of this core need a turn.
pub(super) fn next_deadline(core: &Core) -> Option<Instant> {
    let of_links = core.connections.borrow_mut().as_mut().and_then(|it| it.links()?.0.next_deadline());
    let of_part = core.cluster_part.borrow().as_ref().and_then(|part| part.next_deadline(of_links));
    of_part.into_iter().chain(core.control.borrow().as_ref().and_then(ControlDriver::next_deadline)).min()
}
