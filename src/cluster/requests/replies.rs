//! The ends of requests on replicated data: counts each once, and writes its reply into the batch of its origin.
//!
//! A request is counted at the node that its client has asked, wherever it has run.

use std::time::Duration;

use gridkv_engine::command::{self, CommandId, Spec};
use gridkv_engine::reply::LongReply;
use gridkv_net::budget::Reservation;
use gridkv_net::frame::{Batch, Frame, FrameHead, FrameKind, HEAD_LEN, ReplyStatus};
use gridkv_net::mesh::CoreId;
use gridkv_net::session::RemoteAnswer;
use slab::Slab;

use super::Origin;
use crate::config::settings::Settings;
use crate::data::blocked::is_attempt;
use crate::data::exchange::ReplyTo;
use crate::data::run::SlowRequest;
use crate::data::{CoreState, LOCAL, buffers};
use crate::metrics::{CoreMetrics, slowlog};

/// The largest capacity that a batch for a sibling keeps.
const KEPT_BATCH: usize = 256 << 10;

/// A request, as far as counting needs it.
#[derive(Clone, Copy)]
pub(super) struct AskedRequest<'a> {
    pub(super) origin: Origin,
    pub(super) kind: FrameKind,
    pub(super) head: &'a FrameHead,
    /// The whole payload of a command; otherwise at least what the slow log shows.
    pub(super) payload: &'a [u8],
}

/// Requests of a foreign thread that are answered together, in their order.
struct ReplyGroup {
    requests: usize,
    /// In the order of their arrival.
    replies: Batch,
    /// The positions of the last replies, from the first that came out of order.
    positions: Vec<u32>,
    to: ReplyTo,
}

impl ReplyGroup {
    fn into_ordered(self) -> (Batch, ReplyTo) {
        if self.positions.is_empty() {
            return (self.replies, self.to);
        }
        let in_order = (self.requests - self.positions.len()) as u32;
        let mut frames: Vec<_> = (0..in_order).chain(self.positions).zip(self.replies.frames().flatten()).collect();
        frames.sort_unstable_by_key(|(at, _)| *at);
        let mut ordered = buffers::take();
        frames.iter().for_each(|(_, frame)| ordered.push(frame.head, frame.kind, &[frame.payload]));
        buffers::keep(self.replies);
        (ordered, self.to)
    }
}

/// What a core itself must do for the requests that have ended.
pub(crate) struct EndedRequests {
    /// Replies for its sessions and futures.
    pub(crate) here: Batch,
    /// For the slow log and the latency monitor.
    pub(crate) slow: Vec<SlowRequest>,
    /// The requests' memory for clients, until the replies are passed on.
    pub(crate) _reserved: Vec<Reservation>,
}

/// The replies of a turn, and the groups that still wait for some.
#[derive(Default)]
pub(crate) struct RequestReplies {
    here: Batch,
    /// By the number of the core.
    siblings: Vec<Batch>,
    groups: Slab<ReplyGroup>,
    foreign: Vec<(Batch, ReplyTo)>,
    slow: Vec<SlowRequest>,
    reserved: Vec<Reservation>,
    has_any: bool,
}

impl RequestReplies {
    /// Creates a group for `requests` requests of a foreign thread, which are answered together.
    pub(crate) fn group(&mut self, requests: usize, to: ReplyTo) -> u32 {
        self.groups.insert(ReplyGroup { requests, replies: buffers::take(), positions: Vec::new(), to }) as u32
    }

    /// Writes the reply to a request of this node.
    #[inline]
    pub(crate) fn put(&mut self, origin: Origin, head: &FrameHead, answer: RemoteAnswer<'_>, reserved: Reservation) {
        let RemoteAnswer { status, aux, bytes } = answer;
        self.has_any = true;
        if reserved.bytes() > 0 {
            self.reserved.push(reserved);
        }
        match origin {
            Origin::Here => self.here.push_reply(head, status, aux, bytes),
            Origin::Sibling(core) => {
                if self.siblings.len() <= core.index() {
                    self.siblings.resize_with(core.index() + 1, Batch::new);
                }
                self.siblings[core.index()].push_reply(head, status, aux, bytes);
            }
            Origin::Foreign(number, at) => {
                let Some(group) = self.groups.get_mut(number as usize) else { return };
                if !group.positions.is_empty() || at as usize != group.replies.len() {
                    group.positions.push(at);
                }
                group.replies.push_reply(head, status, aux, bytes);
                if group.replies.len() == group.requests {
                    self.foreign.push(self.groups.remove(number as usize).into_ordered());
                }
            }
            Origin::Peer(..) => debug_assert!(false, "the machines answer a peer"),
        }
    }

    /// Adds the rest of the reply that a client has just got.
    pub(super) fn put_rest(&mut self, origin: Origin, rest: LongReply) {
        let replies =
            if let Origin::Sibling(core) = origin { &mut self.siblings[core.index()] } else { &mut self.here };
        replies.rests().push(rest);
    }

    /// Whether [`RequestReplies::pass_on`] has something to do.
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_any
    }

    /// Passes the replies for siblings and foreign threads on, and returns the rest.
    pub(crate) fn pass_on(&mut self, state: &mut CoreState) -> Option<EndedRequests> {
        if !std::mem::take(&mut self.has_any) {
            return None;
        }
        self.foreign.drain(..).for_each(|replies| state.foreign.push(replies));
        for (to, replies) in (0..).map(CoreId).zip(&mut self.siblings).filter(|(_, replies)| !replies.is_empty()) {
            match state.mesh.replies(to) {
                lane if lane.is_empty() => std::mem::swap(lane, replies),
                lane => lane.append_replies(replies),
            }
            replies.clear(KEPT_BATCH);
        }
        Some(EndedRequests {
            here: std::mem::replace(&mut self.here, state.mesh.spare()),
            slow: std::mem::take(&mut self.slow),
            _reserved: std::mem::take(&mut self.reserved),
        })
    }

    /// Counts a finished request by its command.
    #[inline]
    pub(super) fn count(
        &mut self,
        metrics: &mut CoreMetrics,
        settings: &Settings,
        request: AskedRequest<'_>,
        took: Duration,
        answer: RemoteAnswer<'_>,
    ) {
        if is_attempt(request.head) {
            return;
        }
        let error = match answer.status {
            ReplyStatus::Error => Some(answer.bytes),
            ReplyStatus::Encoded => answer.bytes.strip_prefix(b"-"),
            _ => None,
        };
        let of_session = request.head.conn != LOCAL;
        // Sessions count the errors that they forward.
        if let Some(text) = error.filter(|_| !of_session) {
            metrics.record_error(text);
        }
        let id = command_of(request.kind, request.head, metrics);
        if of_session && settings.is_slow(took) {
            let is_kept = settings.config.slowlog_threshold.is_some_and(|least| took >= least);
            self.slow.extend(id.and_then(command::by_id).map(|spec| slow(request, spec, took, is_kept)));
        }
        match id {
            // The client's session counts the EXEC itself; an application has no session.
            Some(id) if request.kind == FrameKind::Exec => {
                if let Some(spec) = command::by_id(id).filter(|_| !of_session) {
                    metrics.record_command(spec, 1);
                }
                metrics.record_took(id, took);
                if error.is_some() {
                    metrics.record_failed(id);
                }
            }
            Some(id) => metrics.record_call(id, took, error),
            None => {}
        }
    }
}

/// The command that a request is counted as.
fn command_of(kind: FrameKind, head: &FrameHead, metrics: &CoreMetrics) -> Option<CommandId> {
    match kind {
        FrameKind::Get => Some(metrics.get_id()),
        FrameKind::Set => Some(metrics.set_id()),
        FrameKind::Delete => Some(metrics.delete_id()),
        FrameKind::Command => Some(CommandId(head.spec)),
        FrameKind::Exec => Some(metrics.exec_id()),
        FrameKind::Version | FrameKind::Group | FrameKind::Reply => None,
    }
}

/// Describes a slow request. Copies only as much of its arguments as the slow log shows, and nothing if the log
/// does not keep the request.
fn slow(request: AskedRequest<'_>, spec: &'static Spec, took: Duration, is_kept: bool) -> SlowRequest {
    let (head, payload) = (*request.head, request.payload);
    let mut args = vec![spec.name.as_bytes()];
    match request.kind {
        FrameKind::Get | FrameKind::Delete => args.push(payload),
        FrameKind::Set => {
            let (key, value) = payload.split_at((head.a as usize).min(payload.len()));
            args.extend([key, value]);
        }
        FrameKind::Command => {
            // If a request ends while `run` uses its arguments, they are missing here.
            let frame = Frame { kind: request.kind, head, payload, payload_at: HEAD_LEN };
            if frame.args(&mut args).is_err() {
                args = vec![spec.name.as_bytes()];
            }
        }
        _ => {}
    }
    let shown = if is_kept { slowlog::shown(&args) } else { Vec::new() };
    let core = if let Origin::Sibling(core) = request.origin { Some(core) } else { None };
    SlowRequest { core, conn: head.conn, spec, took, shown }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A long argument is copied only as far as it is shown, and not at all if nothing is kept. The name is always
    /// there.
    #[test]
    fn a_slow_request_is_told_briefly() {
        let spec = command::lookup(b"APPEND").unwrap();
        let mut batch = Batch::new();
        batch.push_command(FrameHead { spec: spec.id.0, ..FrameHead::default() }, &[b"append", b"k", &[b'v'; 1 << 20]]);
        let frame = batch.frames().next().unwrap().unwrap();
        let request =
            AskedRequest { origin: Origin::Here, kind: frame.kind, head: &frame.head, payload: frame.payload };
        let shown = slow(request, spec, Duration::ZERO, true).shown;
        assert_eq!((shown.len(), &*shown[0], &*shown[1]), (3, &b"append"[..], &b"k"[..]));
        assert!(shown[2].len() < 200 && shown[2].ends_with(b"more bytes)"));
        assert!(slow(request, spec, Duration::ZERO, false).shown.is_empty());
        assert_eq!(slow(AskedRequest { payload: &[], ..request }, spec, Duration::ZERO, true).shown, [b"append"]);
    }
}
