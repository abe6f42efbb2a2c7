//! Whether the application must wait for this node's copies after a call that a sequencer has answered.
//!
//! Those copies may get their parts later than the reply, and a read at level `one` must show the application's own
//! writes. Most applications never read so. Their calls only leave a mark, and the first such read waits for all
//! shards. From then on each call waits for its own. A connection does the same when it leaves the default level.
//!
//! Not here: the waiting itself (`coordinate/barriers.rs`).

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;

/// The application has read this node's copies.
const READS: u8 = 1;
/// A call has ended without waiting for them. It is never set after [`READS`].
const IS_AHEAD: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct CopyReaders(AtomicU8);

impl CopyReaders {
    /// Whether the application has ever read this node's copies.
    pub(crate) fn exist(&self) -> bool {
        self.0.load(SeqCst) & READS != 0
    }

    /// A sequencer has answered a call. Returns whether that call must wait for the copies.
    pub(crate) fn on_sequenced(&self) -> bool {
        self.0.try_update(SeqCst, SeqCst, |state| (state == 0).then_some(IS_AHEAD)).is_err_and(|it| it & READS != 0)
    }

    /// The application is about to read the copies. Returns whether it must first wait for those of all shards.
    #[inline]
    pub(crate) fn on_read(&self) -> bool {
        self.0.load(SeqCst) != READS && self.0.fetch_or(READS, SeqCst) & IS_AHEAD != 0
    }

    /// A reader has waited for all shards.
    pub(crate) fn on_caught_up(&self) {
        self.0.store(READS, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_the_call_waits_or_each_read_until_one_has_waited() {
        let readers = CopyReaders::default();
        assert!(!readers.on_sequenced() && !readers.on_sequenced() && !readers.exist());
        assert!(readers.on_read() && readers.on_read() && readers.on_sequenced());
        readers.on_caught_up();
        assert!(!readers.on_read() && readers.on_sequenced() && !readers.on_read());

        let early = CopyReaders::default();
        assert!(!early.on_read() && early.on_sequenced());
    }
}
