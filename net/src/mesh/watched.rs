//! The siblings whose lanes a core looks at in a turn: one bit for each, which siblings beyond the 64th share.
//!
//! A core watches a sibling from the first batch in either direction, until it goes to sleep with nothing under way
//! between the two. A sender rings the receiver's bell only if its bit is clear there, so busy cores only read it.
//!
//! ```text
//!   receiver, before it sleeps           sender
//!   clears the sender's bit              puts a batch into the lane
//!   fence                                fence
//!   lane empty?  no: watches on          bit set?  no: sets it
//! ```
//!
//! At least one of the two sees the other, as in [`crate::signal`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use super::CoreId;

/// In a node with no more cores, each always watches all others: a look at them costs less than a bell.
const FEW_CORES: usize = 4;
const BITS: usize = u64::BITS as usize;

/// The bits of the siblings that have sent a core something.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(super) struct SiblingBell(AtomicU64);

#[derive(Debug)]
pub(super) struct WatchedSiblings {
    here: usize,
    cores: usize,
    /// The bits that this core has set itself.
    own: u64,
    bell: Arc<SiblingBell>,
}

#[inline]
fn bit_of(core: usize) -> u64 {
    1 << (core % BITS)
}

impl WatchedSiblings {
    pub(super) fn new(here: usize, cores: usize, bell: Arc<SiblingBell>) -> WatchedSiblings {
        let own = if cores <= FEW_CORES { bit_of(cores) - 1 - bit_of(here) } else { 0 };
        WatchedSiblings { here, cores, own, bell }
    }

    #[inline]
    pub(super) fn add(&mut self, core: CoreId) {
        self.own |= bit_of(core.index());
    }

    /// Call this after a batch has gone to the sibling with that bell, and before the sibling is woken.
    #[inline]
    pub(super) fn ring(&self, bell: &SiblingBell) {
        if self.cores > FEW_CORES {
            fence(Ordering::SeqCst);
            if bell.0.load(Ordering::Relaxed) & bit_of(self.here) == 0 {
                bell.0.fetch_or(bit_of(self.here), Ordering::Release);
            }
        }
    }

    #[inline]
    fn bits(&self) -> u64 {
        self.own | self.bell.0.load(Ordering::Acquire)
    }

    #[inline]
    pub(super) fn iter(&self) -> impl Iterator<Item = CoreId> + use<> {
        self.named_by(self.bits())
    }

    #[inline]
    fn named_by(&self, mut bits: u64) -> impl Iterator<Item = CoreId> + use<> {
        let (here, cores, mut next) = (self.here, self.cores, usize::MAX);
        std::iter::from_fn(move || {
            loop {
                if next >= cores {
                    next = (bits != 0).then(|| bits.trailing_zeros() as usize)?;
                    bits &= bits - 1;
                }
                let core = next;
                next += BITS;
                if core != here {
                    return Some(CoreId(core as u16));
                }
            }
        })
    }

    /// Forgets all siblings but those that `stay`.
    pub(super) fn keep(&mut self, stays: impl Fn(CoreId) -> bool) {
        if self.cores <= FEW_CORES || self.bits() == 0 {
            return;
        }
        let watched = self.own | self.bell.0.swap(0, Ordering::Acquire);
        fence(Ordering::SeqCst);
        self.own = self.named_by(watched).filter(|&core| stays(core)).fold(0, |bits, core| bits | bit_of(core.index()));
    }
}
