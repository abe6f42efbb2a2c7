//! The inbox of a core: its messages, and how to send one.
//!
//! Not here: the lanes of siblings ([`gridkv_net::mesh`]) and of the application's threads ([`super::lanes`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::time::Duration;

use gridkv_cluster::generation::SequenceLetter;
use gridkv_net::frame::Batch;
use gridkv_net::peer::HandOver;
use gridkv_net::signal::Signal;

use crate::Error;
use crate::clients::ClientAddresses;
use crate::clients::connections::MovedConnection;
use crate::cluster::control::{ControlInput, ControlNews};
use crate::cores::CoreRc;
use crate::cores::lanes::{CallLanes, LaneWork, OverflowCall, UnservedMark};
use crate::data::blocked::BlockedWork;
use crate::data::locks::DecidedShare;

/// Messages that fit into a core's inbox before foreign threads must wait.
const INBOX_MESSAGES: usize = 4096;
/// Messages that may be lost are taken while fewer than so many wait.
const OFFERS_BELOW: usize = 256;

/// A message from a foreign thread or another core.
pub(crate) enum CoreMessage {
    /// Keys that a thread has found in its read cache, as groups; the `index` of a key is its number of hits.
    CacheHits(Box<Batch>),
    /// Code to run on the core between two turns, such as a question about the whole node.
    Run(Box<dyn FnOnce(&CoreRc) + Send>),
    /// Start to listen for clients at these addresses. The answer says whether that worked.
    Listen(Box<Listen>),
    /// A link that another node has opened to this core. All links arrive at core 0 first.
    TakeLink(Box<HandOver>),
    /// A client's connection that has left another core.
    TakeClient(Box<MovedConnection>),
    /// News from the control plane, for every core.
    News(ControlNews),
    /// Input for the control plane, for core 0.
    Control(Box<ControlInput>),
}

// An inbox moves whole messages, so the rare kinds must not make it large.
const _: () = assert!(size_of::<CoreMessage>() <= 48);

/// Where a core must listen, and the sender for the result.
pub(crate) struct Listen {
    pub(crate) addresses: ClientAddresses,
    pub(crate) done: flume::Sender<Result<(), Error>>,
}

/// The sending end of one core's inbox, with the signal that wakes the core.
pub(crate) struct CoreInbox {
    sender: flume::Sender<CoreMessage>,
    /// Takes out what is left when the core has ended. A channel would keep it, and its senders would wait for ever.
    remains: flume::Receiver<CoreMessage>,
    /// Without a bound of its own: a future that is dropped cannot wait for room.
    blocked: (flume::Sender<BlockedWork>, flume::Receiver<BlockedWork>),
    has_blocked: AtomicBool,
    /// The locks of transactions bound these. A decision cannot wait for room.
    shares: (flume::Sender<DecidedShare>, flume::Receiver<DecidedShare>),
    has_shares: AtomicBool,
    /// The requests that the sequencer has admitted bound these. None may be lost.
    letters: (flume::Sender<SequenceLetter>, flume::Receiver<SequenceLetter>),
    has_letters: AtomicBool,
    is_closed: AtomicBool,
    gives_stamps: AtomicBool,
    pub(crate) lanes: CallLanes,
    pub(crate) signal: Arc<Signal>,
}

impl CoreInbox {
    /// An inbox, and the end for its core.
    pub(crate) fn new(signal: Arc<Signal>) -> (CoreInbox, flume::Receiver<CoreMessage>) {
        let (sender, receiver) = flume::bounded(INBOX_MESSAGES);
        let [is_closed, gives_stamps, has_blocked, has_shares, has_letters] = [false; 5].map(AtomicBool::new);
        let lanes = CallLanes::new(std::thread::available_parallelism().map_or(1, usize::from));
        let (remains, blocked, shares) = (receiver.clone(), flume::unbounded(), flume::unbounded());
        (
            CoreInbox {
                sender,
                remains,
                blocked,
                has_blocked,
                shares,
                has_shares,
                letters: flume::unbounded(),
                has_letters,
                is_closed,
                lanes,
                gives_stamps,
                signal,
            },
            receiver,
        )
    }

    /// Sends a message if there is room; otherwise returns it. Returns whether the core was asleep.
    pub(crate) fn try_send(&self, message: CoreMessage) -> Result<bool, flume::TrySendError<CoreMessage>> {
        self.enqueue(message)?;
        Ok(self.post())
    }

    /// The same for work of an application's thread, which takes that thread's lane. A core that is gone drops it.
    #[inline]
    pub(crate) fn try_call(&self, work: LaneWork, mark: UnservedMark) -> Result<bool, Box<OverflowCall>> {
        self.lanes.push(work, mark)?;
        let has_woken = self.signal.wake();
        self.drop_remains_if_closed();
        Ok(has_woken)
    }

    /// Sends what [`CoreInbox::try_call`] has returned.
    pub(crate) async fn call_later(&self, call: Box<OverflowCall>) {
        self.lanes.wait_for_room(call).await;
        self.post();
    }

    fn enqueue(&self, message: CoreMessage) -> Result<(), flume::TrySendError<CoreMessage>> {
        if self.is_closed() {
            return Err(flume::TrySendError::Disconnected(message));
        }
        self.sender.try_send(message)
    }

    /// Sends a message, and waits for room if necessary. Returns false if the core is gone.
    pub(crate) async fn send(&self, message: CoreMessage) -> bool {
        match self.try_send(message) {
            Ok(_) => true,
            Err(flume::TrySendError::Disconnected(_)) => false,
            Err(flume::TrySendError::Full(message)) => {
                let sent = self.sender.send_async(message).await.is_ok();
                self.post();
                sent
            }
        }
    }

    /// As [`CoreInbox::send`], for a thread that may block, for `patience` at most.
    pub(crate) fn send_blocking(&self, message: CoreMessage, patience: Option<Duration>) -> bool {
        let sent = !self.is_closed()
            && match patience {
                Some(patience) => self.sender.send_timeout(message, patience).is_ok(),
                None => self.sender.send(message).is_ok(),
            };
        self.post();
        sent
    }

    /// Sends work about a blocking command.
    pub(crate) fn send_blocked(&self, work: BlockedWork) {
        let _ = self.blocked.0.send(work);
        self.has_blocked.store(true, Ordering::SeqCst);
        self.post();
    }

    /// Takes that work, for the core.
    pub(crate) fn take_blocked(&self) -> impl Iterator<Item = BlockedWork> {
        let has_any = self.has_blocked.load(Ordering::SeqCst) && self.has_blocked.swap(false, Ordering::SeqCst);
        has_any.then(|| self.blocked.1.try_iter()).into_iter().flatten()
    }

    /// Adds the share of a transaction. [`CoreInbox::post`] tells the core.
    pub(crate) fn add_share(&self, share: DecidedShare) {
        let _ = self.shares.0.send(share);
        self.has_shares.store(true, Ordering::SeqCst);
    }

    #[inline]
    pub(crate) fn has_shares(&self) -> bool {
        self.has_shares.load(Ordering::SeqCst)
    }

    /// Takes those shares, for the core.
    #[inline]
    pub(crate) fn take_shares(&self) -> impl Iterator<Item = DecidedShare> {
        let has_any = self.has_shares() && self.has_shares.swap(false, Ordering::SeqCst);
        has_any.then(|| self.shares.1.try_iter()).into_iter().flatten()
    }

    /// Sends a letter of a cluster's sequence.
    pub(crate) fn send_letter(&self, letter: SequenceLetter) {
        let _ = self.letters.0.send(letter);
        self.has_letters.store(true, Ordering::SeqCst);
        self.post();
    }

    /// Takes those letters, for the core.
    #[inline]
    pub(crate) fn take_letters(&self) -> impl Iterator<Item = SequenceLetter> {
        let has_any = self.has_letters.load(Ordering::SeqCst) && self.has_letters.swap(false, Ordering::SeqCst);
        has_any.then(|| self.letters.1.try_iter()).into_iter().flatten()
    }

    /// Sends a message that may be lost: it never takes the room of another.
    pub(crate) fn offer(&self, message: CoreMessage) {
        if self.sender.len() < OFFERS_BELOW {
            let _ = self.try_send(message);
        }
    }

    /// Tells the core of its messages. Returns whether it was asleep.
    pub(crate) fn post(&self) -> bool {
        let has_woken = self.signal.post_and_tell();
        self.drop_remains_if_closed();
        has_woken
    }

    /// Either [`CoreInbox::close`] finds a message that was just posted, or this finds the inbox closed: the signal and
    /// `close` each have a fence between their write and their read.
    fn drop_remains_if_closed(&self) {
        if self.is_closed() {
            self.lanes.clear();
            self.remains.try_iter().for_each(drop);
            self.shares.1.try_iter().for_each(drop);
            self.letters.1.try_iter().for_each(drop);
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// The core has ended: drops its messages, now and in future, so that nobody waits for an answer.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        self.set_gives_stamps(false);
        self.drop_remains_if_closed();
    }

    /// Whether threads may cache what the core answers. It is a hint for senders, which may be out of date.
    #[inline]
    pub(crate) fn gives_stamps(&self) -> bool {
        self.gives_stamps.load(Ordering::Relaxed)
    }

    pub(crate) fn set_gives_stamps(&self, gives_stamps: bool) {
        self.gives_stamps.store(gives_stamps, Ordering::Relaxed);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::data::calls::tests::get;
    use rustix::event::{EventfdFlags, eventfd};

    /// An inbox without a core.
    pub(crate) fn inbox() -> CoreInbox {
        let fd = eventfd(0, EventfdFlags::CLOEXEC).expect("an eventfd can be made");
        CoreInbox::new(Arc::new(Signal::new(fd))).0
    }

    #[test]
    fn the_end_of_a_core_fails_the_calls_in_its_lanes_and_later_ones() {
        let (inbox, [(early, first), (late, second)]) = (inbox(), [b"a", b"b"].map(|key| get(key)));
        assert!(inbox.try_call(LaneWork::Group(first), None).is_ok() && !early.is_over());
        inbox.close();
        assert!(early.is_over());
        drop(inbox.try_call(LaneWork::Group(second), None));
        assert!(late.is_over());
    }

    #[test]
    fn the_end_of_a_core_drops_the_messages_that_wait_in_its_inbox_or_for_room() {
        let (inbox, held) = (inbox(), Arc::new(()));
        let message = |held: Arc<()>| CoreMessage::Run(Box::new(move |_| drop(held)));
        while inbox.try_send(message(held.clone())).is_ok() {}
        let mut waiting = Box::pin(inbox.send(message(held.clone())));
        assert_eq!(futures_lite::future::block_on(futures_lite::future::poll_once(&mut waiting)), None);
        inbox.close();
        futures_lite::future::block_on(waiting);
        assert!(inbox.try_send(message(held.clone())).is_err());
        assert_eq!(Arc::strong_count(&held), 1);
    }
}
