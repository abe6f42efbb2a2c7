//! The hop: takes requests from an application's thread to the cores that own their keys, and waits for the replies.
//!
//! Not here: the order in which they arrive ([`crate::cores::lanes`]), and whether a caller yields, spins or parks
//! ([`super::waiting`]).

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use gridkv_engine::command::Route;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::KeyStamp;
use gridkv_net::frame::{Batch, FrameHead};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;

use crate::cores::inbox::{CoreInbox, CoreMessage};
use crate::cores::lanes::LaneWork;
use crate::cores::{CoreRc, spawn_counted};
use crate::data::calls::{CallHints, CallParcel, CallPlace, ReplyTicket};
use crate::data::replies::OwnedReply;
use crate::data::{LOCAL, buffers};
use crate::handle::blocking::refuse_deadlock;
use crate::handle::check_key;
use crate::handle::waiting::{self, CallNumber, CallerWait};
use crate::{Error, GridKv};

/// Limits for preallocating a batch: frames, and the expected bytes of a key.
const MOST_ROOM: usize = 1024;
const EXPECTED_KEY: usize = 32;

/// The requests of a call for one core.
pub(super) struct GroupPart<'k> {
    pub(super) core: CoreId,
    pub(super) requests: Batch,
    /// Keys for which the read cache wants stamps.
    pub(super) watched: Vec<(KeyHash, &'k [u8])>,
}

/// An empty batch with room for about so many keys.
pub(super) fn batch_for(keys: usize) -> Batch {
    let mut batch = buffers::take();
    batch.reserve((keys + keys / 4).min(MOST_ROOM), EXPECTED_KEY);
    batch
}

/// An inner key, with its owner and its hash.
pub(super) type OwnedKey<'k> = (CoreId, KeyHash, &'k [u8]);

/// A ticket that tells the lanes if it is given up.
struct SentCall<'a> {
    ticket: ReplyTicket,
    inbox: &'a CoreInbox,
}

impl SentCall<'_> {
    #[inline]
    fn is_answered(&self) -> bool {
        self.ticket.is_over()
    }
}

impl Drop for SentCall<'_> {
    #[inline]
    fn drop(&mut self) {
        if !self.is_answered() {
            self.inbox.lanes.on_dropped();
        }
    }
}

/// What the caller of a single request does when it is polled next.
enum HopStep<'a> {
    Fail(Box<Error>),
    /// It waits for room.
    Send(Pin<Box<dyn Future<Output = ()> + Send + 'a>>),
    Begin(CallerWait),
    /// The other tasks of its thread have run.
    LookAgain,
    Spin,
    Parked,
}

/// A single request on its way.
pub(super) struct Hop<'a> {
    sent: SentCall<'a>,
    number: CallNumber,
    place: CallPlace,
    spin: Duration,
    may_park: bool,
    step: HopStep<'a>,
}

impl Future for Hop<'_> {
    type Output = Result<(OwnedReply, Option<KeyStamp>), Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Hop { sent, number, place, spin, may_park, step } = &mut *self;
        match step {
            HopStep::Fail(error) => return Poll::Ready(Err(Error::clone(error))),
            HopStep::Send(sending) => ready!(waiting::keep_ready(sending.as_mut().poll(cx), *may_park, cx)),
            // A core that this call has woken may have run at once, on this CPU. Then the task does not park.
            HopStep::Begin(CallerWait::Park) if !sent.is_answered() => {}
            HopStep::Begin(CallerWait::Yield) => {
                *step = HopStep::LookAgain;
                waiting::on_yield(*number, *place);
                return waiting::yield_task(cx);
            }
            HopStep::Begin(_) if waiting::must_yield(waiting::HITS_PER_SPIN) => {
                *step = HopStep::Spin;
                return waiting::yield_task(cx);
            }
            HopStep::Begin(CallerWait::Spin) | HopStep::Spin => waiting::spin(*spin, || sent.is_answered()),
            HopStep::LookAgain => waiting::look_again(*number, &sent.inbox.lanes, *spin, || sent.is_answered()),
            HopStep::Begin(CallerWait::Park) | HopStep::Parked => {}
        }
        *step = HopStep::Parked;
        let Poll::Ready(parcel) = Pin::new(&mut sent.ticket).poll(cx) else {
            waiting::on_park();
            return waiting::keep_ready(Poll::Pending, *may_park, cx);
        };
        place.prefetch();
        waiting::on_reply(*number);
        Poll::Ready(parcel.map(|parcel| CallParcel::close(parcel, CallParcel::take_reply)).ok_or(Error::Closed))
    }
}

impl GridKv {
    #[inline]
    pub(super) fn locate<'k>(&self, key: &'k [u8]) -> OwnedKey<'k> {
        let owners = &self.topology().owners;
        let hash = owners.keyspace().locate(key);
        (owners.owner_of(hash), hash, key)
    }

    /// Sends one request about an inner key to its owner; poll the future at once.
    pub(super) fn hop(
        &self,
        (core, hash, key): OwnedKey<'_>,
        level: u32,
        request: &Request<'_>,
        hints: CallHints,
    ) -> Hop<'_> {
        let (inbox, spin) = (&self.topology().inboxes[core.index()], self.running.spin.min(waiting::SPIN));
        refuse_deadlock(inbox);
        let ((number, wait), may_park) = (waiting::on_call(!spin.is_zero()), self.handles.may_park);
        if let Err(error) = check_key(key) {
            let sent = SentCall { ticket: ReplyTicket::NONE, inbox };
            return Hop { sent, number, place: CallPlace::NOWHERE, spin, may_park, step: HopStep::Fail(error.into()) };
        }
        let head = FrameHead { conn: LOCAL, hash: hash.0, level, ..FrameHead::default() };
        let (ticket, call) = CallParcel::single(head, (key, request), hints);
        let place = call.place();
        let mark = match request {
            Request::Get(_) => None,
            Request::Set(..) | Request::Delete(_) => self.mark_call(core, Some(hash)),
            Request::Command(spec, ..) if spec.route == Route::Key => self.mark_call(core, Some(hash)),
            _ => self.mark_call(core, None),
        };
        let step = match inbox.try_call(LaneWork::Single(call, hash, place), mark) {
            Ok(false) => HopStep::Begin(wait),
            Ok(true) => HopStep::Begin(waiting::on_wake_up()),
            Err(unsent) => HopStep::Send(Box::pin(inbox.call_later(unsent))),
        };
        Hop { sent: SentCall { ticket, inbox }, number, place, spin, may_park, step }
    }

    /// Sends each part to its core and waits for the last reply, so the caller wakes up only once. Returns the replies
    /// and the stamps of each part. A core may leave out the requests behind `stop_at` bytes of its replies.
    pub(super) async fn hop_all(
        &self,
        parts: Vec<GroupPart<'_>>,
        stop_at: Option<usize>,
    ) -> Result<Vec<(Batch, Vec<Option<KeyStamp>>)>, Error> {
        parts.iter().for_each(|part| refuse_deadlock(&self.topology().inboxes[part.core.index()]));
        let (last, ended) = futures_channel::oneshot::channel();
        let (last, mut calls) = (Arc::new(last), Vec::with_capacity(parts.len()));
        let (number, wait) = waiting::on_call(!self.running.spin.is_zero());
        let mut may_spin = wait == CallerWait::Spin;
        for GroupPart { core, requests, watched } in parts {
            let inbox = &self.topology().inboxes[core.index()];
            let (ticket, call) = CallParcel::group(requests, &watched, stop_at, last.clone());
            calls.push(SentCall { ticket, inbox });
            match inbox.try_call(LaneWork::Group(call), self.mark_call(core, None)) {
                Ok(has_woken) => may_spin &= !has_woken,
                Err(unsent) => self.answer(inbox.call_later(unsent)).await,
            }
        }
        drop(last);
        if may_spin {
            waiting::give_way(waiting::HITS_PER_SPIN).await;
            waiting::spin(self.running.spin.min(waiting::SPIN), || calls.iter().all(SentCall::is_answered));
        }
        if calls.iter().all(SentCall::is_answered) {
            waiting::give_way(1).await;
        } else {
            waiting::on_park();
            // Nothing is ever sent here: the wait ends when all senders are dropped.
            let _ = self.answer(ended).await;
        }
        waiting::on_reply(number);
        let mut replies = Vec::with_capacity(calls.len());
        for mut call in calls {
            replies.push(CallParcel::close((&mut call.ticket).await.ok_or(Error::Closed)?, CallParcel::take_replies));
        }
        Ok(replies)
    }

    /// Has a core run code, behind the earlier calls of this thread and before its later ones.
    pub(super) async fn tell(&self, core: usize, run: impl FnOnce(&CoreRc) + Send + 'static) -> Result<(), Error> {
        let inbox = &self.topology().inboxes[core];
        refuse_deadlock(inbox);
        if inbox.is_closed() {
            return Err(Error::Closed);
        }
        if let Err(unsent) = inbox.try_call(LaneWork::Run(Box::new(run)), self.mark_call(CoreId(core as u16), None)) {
            self.answer(inbox.call_later(unsent)).await;
        }
        Ok(())
    }

    /// Has the first core finish work that its caller has given up. It is lost if that core is overloaded, or gone.
    pub(super) fn finish_alone(&self, work: impl Future<Output = ()> + Send + 'static) {
        let run = move |core: &CoreRc| drop(spawn_counted(core, async move |_| work.await));
        let _ = self.topology().inboxes[0].try_send(CoreMessage::Run(Box::new(run)));
    }

    /// Waits for something that a thread of the node does.
    pub(super) async fn answer<T>(&self, answer: impl Future<Output = T>) -> T {
        let mut answer = pin!(answer);
        poll_fn(|cx| waiting::keep_ready(answer.as_mut().poll(cx), self.handles.may_park, cx)).await
    }
}
