//! What the hub lends to a machine for one input. It lies below the machines, so that none of them imports the hub.

use gridkv_engine::store::Store;

use crate::ids::Now;
use crate::leaderless::cold::ColdQuestions;
use crate::leaderless::hints::{Deliver, Hints};
use crate::outbox::Outbox;
use crate::planted::Planted;
use crate::view::View;

/// The bits of an operation number that say whose it is; none of them are the coordinator's.
pub(crate) const MACHINES: u64 = 0xf << 60;

/// Bytes of entries in one answer, about; the entry that crosses it is still in. It is copied in one turn of this core,
/// and stored in one turn of the other: clients' operations wait meanwhile, on both.
pub const ANSWER_BYTES: usize = 64 << 10;
/// Entries that one answer looks at, at most.
pub(crate) const ANSWER_ENTRIES: usize = 2048;

/// How much is done and sent at a time of what may be much. A simulated shard holds few entries, and still has to take
/// several pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pages {
    /// Bytes of entries in one answer, about; see [`ANSWER_BYTES`].
    pub bytes: usize,
    /// Entries that one answer looks at, at most.
    pub entries: usize,
    /// Hashes in one [`Message::Fetch`](super::wire::Message::Fetch).
    pub fetched: usize,
    /// Entries of this core that are compared at once.
    pub compared: usize,
    /// Writes under way to the peer of a conversation, at most.
    pub window: usize,
    /// Bytes of such writes from which on a comparison pauses.
    pub pushed_bytes: usize,
}

impl Default for Pages {
    fn default() -> Pages {
        let entries = ANSWER_ENTRIES;
        Pages { bytes: ANSWER_BYTES, entries, fetched: 512, compared: 512, window: 64, pushed_bytes: usize::MAX }
    }
}

/// What a machine is lent for one input.
pub(crate) struct Context<'a> {
    pub(crate) now: Now,
    pub(crate) store: &'a mut Store,
    pub(crate) view: &'a View,
    pub(crate) hints: &'a mut Hints,
    pub(crate) cold: &'a mut ColdQuestions,
    pub(crate) planted: Planted,
    pub(crate) pages: Pages,
    /// Clients work with the shards of this core.
    pub(crate) busy: bool,
    pub(crate) out: &'a mut Outbox,
}

impl<'a> Context<'a> {
    /// Delivers the hints of this context.
    pub(crate) fn deliver_hints(&mut self) {
        let mut cx = Deliver { now: self.now, view: self.view, out: self.out };
        self.hints.deliver(&mut cx);
    }
}
