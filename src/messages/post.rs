//! Carries parcels of broker messages between the cores of a node, and knows how many bytes are on their way.
//!
//! Each core has one queue for all senders, and a parcel is in it before its publisher has the reply. So a message
//! that is published after that reply comes later, whichever cores are involved. A lane for each pair would not give
//! that order. Nothing is refused here: senders look at [`PostOffice::bytes`] before they make a message.

use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};

use gridkv_net::budget::Reservation;
use gridkv_net::signal::Signal;

/// Broker messages of one sender.
pub(super) struct Parcel {
    /// `None` for a thread of the application.
    pub(super) from: Option<u16>,
    pub(super) broker_messages: Vec<u8>,
    pub(super) _counted: Reservation,
}

#[repr(align(128))]
struct Mailbox {
    queue: (flume::Sender<Parcel>, flume::Receiver<Parcel>),
    has_mail: AtomicBool,
    /// A publisher of this core waits until fewer bytes are on their way.
    wants_room: AtomicBool,
    has_subscribers: AtomicBool,
    signal: Arc<Signal>,
}

pub(crate) struct PostOffice {
    /// Differs from that of any other node.
    pub(super) id: u64,
    boxes: Box<[Mailbox]>,
    bytes: AtomicUsize,
}

impl PostOffice {
    pub(crate) fn new(id: u64, signals: impl Iterator<Item = Arc<Signal>>) -> PostOffice {
        let mailbox = |signal| {
            let (has_mail, wants_room, has_subscribers) = Default::default();
            Mailbox { queue: flume::unbounded(), has_mail, wants_room, has_subscribers, signal }
        };
        PostOffice { id, boxes: signals.map(mailbox).collect(), bytes: 0.into() }
    }

    pub(super) fn cores(&self) -> usize {
        self.boxes.len()
    }

    pub(super) fn show_subscribers(&self, core: u16, has_any: bool) {
        let shown = &self.boxes[usize::from(core)].has_subscribers;
        if shown.load(Relaxed) != has_any {
            shown.store(has_any, SeqCst);
        }
    }

    pub(super) fn cores_with_subscribers(&self) -> impl Iterator<Item = u16> {
        (0..).zip(&self.boxes).filter(|(_, mailbox)| mailbox.has_subscribers.load(SeqCst)).map(|(core, _)| core)
    }

    /// Bytes that wait for a core, or for room on a link.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(SeqCst)
    }

    /// Whether fewer than `most` bytes are on their way. If not, the core is woken when some have arrived.
    pub(super) fn has_room(&self, core: u16, most: usize) -> bool {
        self.bytes() < most || {
            self.boxes[usize::from(core)].wants_room.store(true, SeqCst);
            self.bytes() < most
        }
    }

    /// Replaces one part of [`PostOffice::bytes`].
    pub(super) fn recount(&self, before: usize, now: usize) {
        if now != before {
            self.bytes.fetch_add(now.wrapping_sub(before), SeqCst);
        }
        if now < before {
            let waiting =
                self.boxes.iter().filter(|it| it.wants_room.load(SeqCst) && it.wants_room.swap(false, Relaxed));
            waiting.for_each(|mailbox| mailbox.signal.post());
        }
    }

    pub(super) fn send(&self, to: u16, parcel: Parcel) {
        let mailbox = &self.boxes[usize::from(to)];
        self.recount(0, parcel.broker_messages.len());
        assert!(mailbox.queue.0.send(parcel).is_ok(), "a mailbox keeps its receiver");
        mailbox.has_mail.store(true, SeqCst);
        mailbox.signal.post();
    }

    #[inline]
    pub(super) fn has_mail(&self, core: u16) -> bool {
        self.boxes[usize::from(core)].has_mail.load(Acquire)
    }

    /// Takes the parcels that are there now.
    pub(super) fn collect(&self, core: u16) -> Vec<Parcel> {
        let mailbox = &self.boxes[usize::from(core)];
        if !self.has_mail(core) || !mailbox.has_mail.swap(false, SeqCst) {
            return Vec::new();
        }
        let parcels: Vec<Parcel> = mailbox.queue.1.drain().collect();
        self.recount(parcels.iter().map(|parcel| parcel.broker_messages.len()).sum(), 0);
        parcels
    }
}
