//! A call: requests of an application's thread on their way to a core, and their replies on the way back.
//!
//! ```text
//!   thread: fills a CallParcel ── ReplyTo ──▶ core: stamps, serves, puts the replies in
//!   thread: reads it, keeps it ◀── ReplyTicket ──┘
//! ```
//!
//! A parcel has one owner at a time, so it needs no lock. No call depends on another one being polled.
//!
//! Not here: the way to the core ([`crate::cores::lanes`]), and how a caller waits ([`crate::handle`]).

use std::cell::RefCell;
use std::sync::Arc;

use bytes::Bytes;
use futures_channel::oneshot;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::record::prefetch_to_write;
use gridkv_engine::store::KeyStamp;
use gridkv_net::frame::{Batch, Frame, FrameHead};
use gridkv_net::loan::{Lendable, Loan, LoanClaim};
use gridkv_net::request::Request;

use crate::data::buffers;
use crate::data::replies::OwnedReply;

/// Values up to this length are copied out of their reply.
const COPIED_BYTES: usize = 1 << 10;
/// Bytes of a call's frames that are prefetched. Replies up to this length take the place of their request.
const SHORT_FRAMES: usize = 192;
/// Most parcels that a thread keeps.
const MOST_KEPT: usize = 32;

thread_local! {
    static KEPT: RefCell<Vec<Lendable<CallParcel>>> = const { RefCell::new(Vec::new()) };
}

/// A caller's claim to its parcel. If it is dropped, the requests still run.
pub(crate) type ReplyTicket = LoanClaim<CallParcel>;
/// Shared by all cores that one call has asked. The caller wakes up only when the last core drops it.
pub(crate) type LastReply = Arc<oneshot::Sender<()>>;

/// It is small, because its cache lines move between the caller and the core.
#[derive(Debug, Default)]
pub(crate) struct CallParcel {
    /// The requests, and later their replies.
    frames: Batch,
    stamp: CallStamp,
    lists: Option<Box<CallLists>>,
    wants_copy: bool,
    /// A core that is alone may leave out the requests behind so many bytes of replies.
    stop_at: Option<usize>,
}

/// What the caller of a single request wants besides its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CallHints {
    /// A stamp of the key, for its read cache.
    pub(crate) stamp: bool,
    /// A shared copy of the key.
    pub(crate) copy: bool,
}

impl CallHints {
    pub(crate) const NONE: CallHints = CallHints { stamp: false, copy: false };
}

/// The stamp for the read cache of a single `Get` or `Set`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CallStamp {
    #[default]
    Absent,
    BeforeGet,
    AfterSet,
    Given(KeyStamp),
}

/// What other calls may need.
#[derive(Debug)]
struct CallLists {
    /// The keys whose replies a read cache wants to keep, as groups.
    watched: Batch,
    /// For each of them, from before the requests run.
    stamps: Vec<Option<KeyStamp>>,
}

impl CallLists {
    fn new(keys: &[(KeyHash, &[u8])]) -> Box<CallLists> {
        let mut watched = buffers::take();
        keys.iter().for_each(|(hash, key)| watched.push_key(&FrameHead { hash: hash.0, ..FrameHead::default() }, key));
        Box::new(CallLists { watched, stamps: Vec::with_capacity(keys.len()) })
    }

    fn into_stamps(self) -> Vec<Option<KeyStamp>> {
        buffers::keep(self.watched);
        self.stamps
    }
}

#[inline]
fn first_of(batch: &Batch) -> Frame<'_> {
    batch.frames().next().expect("each request is answered").expect("batches inside a node are whole")
}

impl CallParcel {
    /// Fills a parcel, and returns the two ends of its call.
    #[inline]
    fn open(last: Option<LastReply>, fill: impl FnOnce(&mut CallParcel)) -> (ReplyTicket, ReplyTo) {
        let mut parcel = KEPT.try_with(|kept| kept.borrow_mut().pop()).ok().flatten().unwrap_or_default();
        fill(&mut parcel);
        let (ticket, parcel) = parcel.lend();
        (ticket, ReplyTo { parcel, _last: last })
    }

    /// Reads a parcel that has come back, and keeps it for another call.
    #[inline]
    pub(crate) fn close<T>(mut parcel: Lendable<CallParcel>, read: impl FnOnce(&mut CallParcel) -> T) -> T {
        let read = read(&mut parcel);
        buffers::empty(&mut parcel.frames);
        // Fails while the thread ends; then the parcel is freed.
        let _ = KEPT.try_with(|kept| {
            let mut kept = kept.borrow_mut();
            if kept.len() < MOST_KEPT {
                kept.push(parcel);
            }
        });
        read
    }

    /// A single request for a key.
    #[inline]
    pub(crate) fn single(
        head: FrameHead,
        (key, request): (&[u8], &Request<'_>),
        hints: CallHints,
    ) -> (ReplyTicket, ReplyTo) {
        CallParcel::open(None, |parcel| {
            request.write(head, &mut parcel.frames);
            (parcel.wants_copy, parcel.stop_at) = (hints.copy, None);
            match (hints.stamp.then_some(key), request) {
                (None, _) => {}
                (_, Request::Get(_)) => parcel.stamp = CallStamp::BeforeGet,
                (_, Request::Set(..)) => parcel.stamp = CallStamp::AfterSet,
                (Some(key), _) => parcel.lists = Some(CallLists::new(&[(KeyHash(head.hash), key)])),
            }
        })
    }

    /// Only the way back, for requests that a task has on the core already.
    pub(crate) fn for_replies() -> (ReplyTicket, ReplyTo) {
        CallParcel::open(None, |_| {})
    }

    /// Requests that run together.
    pub(crate) fn group(
        requests: Batch,
        watched: &[(KeyHash, &[u8])],
        stop_at: Option<usize>,
        last: LastReply,
    ) -> (ReplyTicket, ReplyTo) {
        CallParcel::open(Some(last), |parcel| {
            (parcel.wants_copy, parcel.stop_at) = (false, stop_at);
            (parcel.frames, parcel.lists) = (requests, (!watched.is_empty()).then(|| CallLists::new(watched)));
        })
    }

    /// The reply to a single request, and its stamp if it has one. Its value is a copy, or refers to the buffer if that
    /// is hardly larger. So a small value that an application keeps never holds a large buffer.
    #[inline]
    pub(crate) fn take_reply(&mut self) -> (OwnedReply, Option<KeyStamp>) {
        let (rest, frame) = (self.frames.rests().pop().map(Box::new), first_of(&self.frames));
        let (status, aux, at, len) = (frame.status(), frame.head.aux, frame.payload_at, frame.payload.len());
        let bytes = match len {
            0 => Bytes::new(),
            _ if len <= COPIED_BYTES || len < self.frames.capacity() / 2 => Bytes::copy_from_slice(frame.payload),
            _ => Bytes::from_owner(std::mem::take(&mut self.frames)).slice(at..at + len),
        };
        let stamp = match std::mem::take(&mut self.stamp) {
            CallStamp::Given(stamp) => Some(stamp),
            _ => self.lists.take().and_then(|lists| lists.into_stamps().pop()?),
        };
        (OwnedReply { status, aux, bytes, rest }, stamp)
    }

    /// The replies to a group, and the stamps of the watched keys.
    pub(crate) fn take_replies(&mut self) -> (Batch, Vec<Option<KeyStamp>>) {
        (std::mem::take(&mut self.frames), self.lists.take().map(|lists| lists.into_stamps()).unwrap_or_default())
    }
}

/// The addresses of a parcel and of its frames. They are only prefetched, so they may be out of date.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallPlace([usize; 2]);

impl CallPlace {
    pub(crate) const NOWHERE: CallPlace = CallPlace([0; 2]);

    /// Has the CPU fetch what the other end of the call had last.
    #[inline]
    pub(crate) fn prefetch(self) {
        prefetch_to_write(std::ptr::without_provenance(self.0[0]), Loan::<CallParcel>::BYTES);
        prefetch_to_write(std::ptr::without_provenance(self.0[1]), SHORT_FRAMES);
    }
}

/// The core's end of a call. If it is dropped unused, the caller learns that no replies will come.
#[derive(Debug)]
pub(crate) struct ReplyTo {
    parcel: Loan<CallParcel>,
    _last: Option<LastReply>,
}

impl ReplyTo {
    #[inline]
    pub(crate) fn place(&self) -> CallPlace {
        CallPlace([self.parcel.address(), self.parcel.frames.bytes().as_ptr().addr()])
    }

    #[inline]
    pub(crate) fn requests(&self) -> &Batch {
        &self.parcel.frames
    }

    #[inline]
    pub(crate) fn wants_copy(&self) -> bool {
        self.parcel.wants_copy
    }

    /// The bytes of replies behind which its caller wants no further ones.
    pub(crate) fn stop_at(&self) -> usize {
        self.parcel.stop_at.unwrap_or(usize::MAX)
    }

    pub(crate) fn take_frames(&mut self) -> Batch {
        std::mem::take(&mut self.parcel.frames)
    }

    /// Stamps the watched keys. Call it before the requests run.
    #[inline]
    pub(crate) fn stamp_read(&mut self, mut stamp: impl FnMut(KeyHash, &[u8]) -> Option<KeyStamp>) {
        let parcel = &mut *self.parcel;
        if parcel.stamp == CallStamp::BeforeGet {
            let frame = first_of(&parcel.frames);
            parcel.stamp = stamp(KeyHash(frame.head.hash), frame.payload).map_or(CallStamp::Absent, CallStamp::Given);
        } else if let Some(lists) = &mut parcel.lists {
            for group in lists.watched.frames() {
                let keys = group.expect("batches inside a node are whole").keys(0).map_while(Result::ok);
                lists.stamps.extend(keys.map(|key| stamp(KeyHash(key.hash), key.bytes)));
            }
        }
    }

    /// Stamps a written value that the caller wants to keep. `stamp` gets its key and the value.
    #[inline]
    pub(crate) fn stamp_written(&mut self, stamp: impl FnOnce(KeyHash, &[u8], &[u8]) -> Option<KeyStamp>) {
        if self.parcel.stamp == CallStamp::AfterSet {
            let frame = first_of(&self.parcel.frames);
            let (key, value) = frame.key_value().expect("batches inside a node are whole");
            self.parcel.stamp = stamp(KeyHash(frame.head.hash), key, value).map_or(CallStamp::Absent, CallStamp::Given);
        }
    }

    /// Takes the replies in, and leaves an empty buffer.
    #[inline]
    pub(crate) fn load(&mut self, replies: &mut Batch) {
        let frames = &mut self.parcel.frames;
        if replies.bytes().len() <= SHORT_FRAMES
            && (SHORT_FRAMES..=COPIED_BYTES).contains(&frames.capacity())
            && replies.rests().is_empty()
        {
            frames.clear(usize::MAX);
            frames.append(replies);
        } else {
            std::mem::swap(frames, replies);
        }
        buffers::empty(replies);
    }

    /// Sends the replies that were loaded. Nobody waits any more if the caller's future was dropped.
    #[inline]
    pub(crate) fn send_loaded(self) {
        self.parcel.give_back();
    }

    /// Sends these replies.
    pub(crate) fn send(mut self, replies: Batch) {
        self.parcel.frames = replies;
        self.send_loaded();
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use futures_lite::future::block_on;
    use gridkv_net::frame::ReplyStatus;

    use super::*;

    pub(crate) fn get(key: &[u8]) -> (ReplyTicket, ReplyTo) {
        CallParcel::single(FrameHead::default(), (key, &Request::Get(key)), CallHints::NONE)
    }

    #[test]
    fn a_value_holds_no_buffer_that_is_much_larger() {
        for (len, room, is_lent) in [(COPIED_BYTES + 1, 100 << 10, false), (100 << 10, 0, true), (100, 0, false)] {
            let ((ticket, to), mut batch) = (get(b"key"), Batch::new());
            batch.reserve(1, room);
            batch.push_reply(&FrameHead::default(), ReplyStatus::Value, 0, &vec![7; len]);
            let buffer = batch.bytes().as_ptr_range();
            to.send(batch);
            let value = block_on(ticket).unwrap().take_reply().0.bytes;
            assert_eq!((buffer.contains(&value.as_ptr()), value.to_vec()), (is_lent, vec![7; len]));
        }
    }
}
