//! The ends of requests on replicated data: accounts each once, and writes its reply into the batch of its origin.
//!
//! A request is accounted at the node that its client has asked, wherever it has run.

use std::time::Duration;

use gridkv_engine::coding::push_field;
use gridkv_engine::command::Spec;
use gridkv_engine::reply::LongReply;
use gridkv_net::budget::Reservation;
use gridkv_net::frame::{Batch, Frame, FrameHead, FrameKind, HEAD_LEN};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::{PartIndex, RemoteAnswer};
use slab::Slab;

use super::{Origin, encoding};
use crate::data::blocked::is_attempt;
use crate::data::calls::ReplyTo;
use crate::data::run::{CoreAccounts, account};
use crate::data::{CoreState, buffers};
use crate::metrics::slowlog;

/// The largest capacity that a batch for a sibling keeps.
const KEPT_BATCH: usize = 256 << 10;
/// To copy an argument of so many bytes takes longer than to abridge it.
const LONG_ARGUMENT: usize = 16 << 10;

/// A request, as far as accounting needs it.
#[derive(Clone, Copy)]
pub(crate) struct AskedRequest<'a> {
    pub(super) origin: Origin,
    pub(super) kind: FrameKind,
    pub(super) head: &'a FrameHead,
    /// The whole payload of a command or its [`abridged`] form; otherwise at least what the slow log shows.
    pub(super) payload: &'a [u8],
}

impl<'a> AskedRequest<'a> {
    pub(crate) fn of(origin: Origin, frame: &'a Frame<'_>) -> AskedRequest<'a> {
        AskedRequest { origin, kind: frame.kind, head: &frame.head, payload: frame.payload }
    }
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
    reserved: Vec<Reservation>,
    has_any: bool,
}

impl RequestReplies {
    /// Creates a group for `requests` requests of a foreign thread, which are answered together.
    pub(crate) fn group(&mut self, requests: usize, to: ReplyTo) -> u32 {
        self.groups.insert(ReplyGroup { requests, replies: buffers::take(), positions: Vec::new(), to }) as u32
    }

    /// Whether a foreign thread waits for replies.
    pub(crate) fn has_groups(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Writes the reply to a request of this node. `took` is the time of a part of a command, and otherwise zero.
    #[inline]
    pub(crate) fn put(
        &mut self,
        origin: Origin,
        head: &FrameHead,
        answer: RemoteAnswer<'_>,
        took: Duration,
        reserved: Reservation,
    ) {
        let RemoteAnswer { status, aux, bytes } = answer;
        self.has_any = true;
        if reserved.bytes() > 0 {
            self.reserved.push(reserved);
        }
        match origin {
            Origin::Here => self.here.push_timed_reply(head, status, aux, bytes, took),
            Origin::Sibling(core) => {
                if self.siblings.len() <= core.index() {
                    self.siblings.resize_with(core.index() + 1, Batch::new);
                }
                self.siblings[core.index()].push_timed_reply(head, status, aux, bytes, took);
            }
            Origin::Foreign(number, at) => {
                let Some(group) = self.groups.get_mut(number as usize) else { return };
                if !group.positions.is_empty() || at as usize != group.replies.len() {
                    group.positions.push(at);
                }
                group.replies.push_timed_reply(head, status, aux, bytes, took);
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
        self.foreign.drain(..).for_each(|replies| state.gated.replies.push(replies));
        for (to, replies) in (0..).map(CoreId).zip(&mut self.siblings).filter(|(_, replies)| !replies.is_empty()) {
            match state.mesh.replies(to) {
                lane if lane.is_empty() => std::mem::swap(lane, replies),
                lane => lane.append_replies(replies),
            }
            replies.clear(KEPT_BATCH);
        }
        Some(EndedRequests {
            here: std::mem::replace(&mut self.here, state.mesh.spare()),
            _reserved: std::mem::take(&mut self.reserved),
        })
    }

    /// Answers a request of this node, and accounts it unless its sender does.
    #[inline]
    pub(crate) fn end(
        &mut self,
        (accounts, here): (&mut CoreAccounts<'_>, CoreId),
        request: AskedRequest<'_>,
        took: Duration,
        answer: RemoteAnswer<'_>,
        reserved: Reservation,
    ) {
        let AskedRequest { origin, kind, head, .. } = request;
        let is_part = PartIndex::is_timed(head).is_some();
        if let Some(spec) = account::command_of(kind, head).filter(|_| !is_part && !is_attempt(head)) {
            accounts.account(
                origin.sender(head, here),
                spec,
                &|| shown(request, spec),
                Some(took.into()),
                answer.end(),
            );
        }
        self.put(origin, head, answer, if is_part { took } else { Duration::ZERO }, reserved);
    }
}

/// What the slow log needs of a command with a few long arguments; `None` for any other.
pub(super) fn abridged(args: &[&[u8]]) -> Option<Vec<u8>> {
    let mut payload = Vec::new();
    let has_long_arguments = args.iter().map(|arg| arg.len()).sum::<usize>() > LONG_ARGUMENT * args.len();
    has_long_arguments.then(|| slowlog::show(args, args.len(), |word| push_field(&mut payload, word)))?;
    Some(payload)
}

/// The arguments of a request as the slow log shows them.
fn shown(request: AskedRequest<'_>, spec: &Spec) -> Vec<Vec<u8>> {
    let (head, payload) = (*request.head, request.payload);
    let mut args = vec![spec.name.as_bytes()];
    match request.kind {
        FrameKind::Get | FrameKind::Delete => args.push(payload),
        FrameKind::Set => {
            let (key, value) = payload.split_at((head.a as usize).min(payload.len()));
            args.extend([key, value]);
        }
        FrameKind::Command if (1..head.len as usize).contains(&payload.len()) => {
            let copy = |words: Option<&[&[u8]]>| words.unwrap_or(&args).iter().map(|word| word.to_vec()).collect();
            return encoding::with_arguments(payload, (usize::MAX, None), copy);
        }
        FrameKind::Command => {
            // If a request ends while `run` uses its arguments, they are missing here.
            let frame = Frame { kind: request.kind, head, payload, payload_at: HEAD_LEN };
            match frame.first_args(spec.telling_arguments(), &mut args) {
                Ok(first) => return slowlog::shown_of(first, head.a as usize),
                Err(_) => args = vec![spec.name.as_bytes()],
            }
        }
        _ => {}
    }
    slowlog::shown(&args)
}

#[cfg(debug_assertions)]
impl RequestReplies {
    pub(crate) fn invariants(&self) {
        assert!(self.has_any || self.reserved.is_empty(), "the memory of a request leaves with its reply");
    }

    /// Whether replies wait for this core's sessions or futures.
    pub(crate) fn has_own(&self) -> bool {
        !self.here.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::command;

    use super::*;

    /// A long argument is copied only as far as it is shown. The name is always there.
    #[test]
    fn a_slow_request_is_told_briefly() {
        let spec = command::lookup(b"APPEND").unwrap();
        let mut batch = Batch::new();
        let args: [&[u8]; 3] = [b"append", b"k", &[b'v'; 1 << 20]];
        batch.push_command(FrameHead { spec: spec.id.0, ..FrameHead::default() }, &args);
        let frame = batch.frames().next().unwrap().unwrap();
        let request = AskedRequest::of(Origin::Here, &frame);
        let told = shown(request, spec);
        assert_eq!((told.len(), &*told[0], &*told[1]), (3, &b"append"[..], &b"k"[..]));
        assert!(told[2].len() < 200 && told[2].ends_with(b"more bytes)"));
        assert_eq!(shown(AskedRequest { payload: &abridged(&args).unwrap(), ..request }, spec), told);
        assert_eq!(shown(AskedRequest { payload: &[], ..request }, spec), [b"append"]);
    }

    #[test]
    fn the_arguments_that_are_not_read_of_a_slow_request_are_counted() {
        let (spec, mut batch, args) = (command::lookup(b"SADD").unwrap(), Batch::new(), [&b"sadd"[..]; 10_031]);
        batch.push_command(FrameHead { spec: spec.id.0, ..FrameHead::default() }, &args);
        let told = shown(AskedRequest::of(Origin::Here, &batch.frames().next().unwrap().unwrap()), spec);
        assert_eq!(told.last().unwrap(), b"... (10000 more arguments)");
        assert_eq!(told, slowlog::shown(&args));
    }
}
