//! Whether the node runs, is ready, stops or has failed; shared by all of its cores.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use gridkv_net::signal::Signal;

use crate::follow::CopyMark;

/// Each fact is set once and never reset, except `opening`, `in_trouble`, `keys_unusable`, `hanging_disks` and
/// `copy`. `answered` only grows.
pub(crate) struct Lifecycle {
    /// One per core; a core checks this struct after its signal was posted.
    signals: Box<[Arc<Signal>]>,
    stop: AtomicBool,
    is_shut_down: AtomicBool,
    /// See [`Lifecycle::is_ready`].
    ready: AtomicBool,
    opening: AtomicBool,
    in_trouble: AtomicBool,
    keys_unusable: AtomicBool,
    /// How many cores wait for a disk that takes no writes.
    hanging_disks: AtomicUsize,
    /// How many cores have answered their clients for the last time.
    answered: AtomicUsize,
    /// Why the node cannot go on, if that is why it stops.
    failure: OnceLock<&'static str>,
    /// Whether the data is only a part of a primary's.
    pub(crate) copy: Arc<CopyMark>,
}

impl Lifecycle {
    /// The state of a new node; `signals` wake its cores.
    pub(crate) fn new(signals: Box<[Arc<Signal>]>, ready: bool) -> Lifecycle {
        let (stop, ready, in_trouble) = (AtomicBool::new(false), AtomicBool::new(ready), AtomicBool::new(false));
        let answered = AtomicUsize::new(0);
        Lifecycle {
            signals,
            stop,
            is_shut_down: AtomicBool::new(false),
            ready,
            opening: AtomicBool::new(false),
            in_trouble,
            keys_unusable: AtomicBool::new(false),
            hanging_disks: AtomicUsize::new(0),
            answered,
            failure: OnceLock::new(),
            copy: Arc::default(),
        }
    }

    /// Tells every core to stop. Only the first call has an effect.
    pub(crate) fn stop(&self) {
        if !self.stop.swap(true, Ordering::AcqRel) {
            for signal in &self.signals {
                signal.post();
            }
        }
    }

    /// Stops the node because an operator shuts its cluster down.
    pub(crate) fn shut_down(&self) {
        self.is_shut_down.store(true, Ordering::Release);
        self.stop();
    }

    /// Whether that is why it stops.
    pub(crate) fn is_shut_down(&self) -> bool {
        self.is_shut_down.load(Ordering::Acquire)
    }

    /// Stops the node because it cannot go on. Callers that wait for its end get the reason.
    pub(crate) fn fail(&self, why: &'static str) {
        tracing::error!(why, "the node has failed and stops");
        self.stop_undone(why);
    }

    /// Stops the node with work left undone. Callers that wait for its end get the reason.
    pub(crate) fn stop_undone(&self, why: &'static str) {
        // Only the first reason is kept.
        let _ = self.failure.set(why);
        self.stop();
    }

    /// Why the node could not go on.
    pub(crate) fn failure(&self) -> Option<&'static str> {
        self.failure.get().copied()
    }

    /// Whether the node was told to stop. Cores check this after their signal was posted.
    #[inline]
    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// A core of a stopping node has answered its clients for the last time.
    pub(crate) fn note_answered(&self) {
        self.answered.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether all cores have, so that none needs another one any more.
    pub(crate) fn have_all_answered(&self) -> bool {
        self.answered.load(Ordering::Acquire) >= self.signals.len()
    }

    /// Whether clients may use this node: it was once found ready (a node that stands alone is ready
    /// from the start), it is not in trouble, and its data is whole.
    pub(crate) fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Relaxed)
            && !self.opening.load(Ordering::Relaxed)
            && !self.in_trouble.load(Ordering::Relaxed)
            && self.hanging_disks.load(Ordering::Relaxed) == 0
            && !self.copy.is_incomplete()
    }

    /// The disk of a core has begun to hang, or has ended that.
    pub(crate) fn on_disk_hanging(&self, is_hanging: bool) {
        match is_hanging {
            true => self.hanging_disks.fetch_add(1, Ordering::Relaxed),
            false => self.hanging_disks.fetch_sub(1, Ordering::Relaxed),
        };
    }

    /// Sets whether the ports are being opened. The node is not ready until every connection reaches a core.
    pub(crate) fn set_opening(&self, opening: bool) {
        self.opening.store(opening, Ordering::Relaxed);
    }

    /// Sets whether the node is cut off, has a wrong clock, or will stop.
    pub(crate) fn set_in_trouble(&self, in_trouble: bool) {
        self.in_trouble.store(in_trouble, Ordering::Relaxed);
    }

    /// Sets whether the files of the secret or the certificate are missing or do not fit: a start would fail.
    pub(crate) fn set_keys_unusable(&self, unusable: bool) {
        self.keys_unusable.store(unusable, Ordering::Relaxed);
    }

    pub(crate) fn are_keys_unusable(&self) -> bool {
        self.keys_unusable.load(Ordering::Relaxed)
    }

    /// Marks the node as ready, for the rest of its life. Returns whether that is new.
    pub(crate) fn set_ready(&self) -> bool {
        !self.ready.swap(true, Ordering::Relaxed)
    }
}
