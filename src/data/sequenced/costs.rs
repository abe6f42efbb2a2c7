//! How much a run may take of one core. It cannot be interrupted, so it ends before a command that would exceed this.

use gridkv_engine::Millis;
use gridkv_engine::command::{Flags, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::store::Store;
use gridkv_net::mesh::REPLIES_PER_TURN;

use crate::data::pace::MOST_RUN_WORK;
use crate::data::terms::PIECE;

/// Most bytes of its replies.
pub(super) const MOST_REPLY_BYTES: usize = REPLIES_PER_TURN;
/// Most steps of its replies about collections: some milliseconds.
const MOST_RUN_STEPS: usize = 1 << 10;

/// What the requests of a run have taken so far.
#[derive(Clone, Copy, Default)]
pub(super) struct RunSpending {
    pub(super) reply_bytes: usize,
    pub(super) work: usize,
    /// As in [`ReplyTerms`](crate::data::terms::ReplyTerms). They include replies that were begun and refused.
    pub(super) steps: usize,
}

impl RunSpending {
    /// Adds a request. Returns whether it fits.
    #[inline]
    pub(super) fn add(&mut self, reply_bytes: usize, work: usize) -> bool {
        (self.reply_bytes, self.work) = (self.reply_bytes + reply_bytes, self.work + work);
        self.reply_bytes <= MOST_REPLY_BYTES && self.work <= MOST_RUN_WORK && self.steps <= MOST_RUN_STEPS
    }
}

/// The bytes of the values under these inner keys.
pub(crate) fn value_bytes<K: AsRef<[u8]>>(store: &mut Store, now: Millis, keys: impl Iterator<Item = K>) -> usize {
    let bytes = |key: K| {
        let (hash, key) = (store.locate(key.as_ref()), key.as_ref());
        if store.entries().owns(hash) { store.value_bytes(hash, key, now) } else { 0 }
    };
    keys.map(bytes).sum()
}

/// The bytes that a command may go through, besides those of its request and its reply.
#[inline]
pub(super) fn work_of(store: &mut Store, now: Millis, spec: &Spec, args: &[&[u8]]) -> usize {
    if spec.may_work(args) { value_bytes(store, now, spec.keys(args).map(|at| args[at])) } else { 0 }
}

/// The same with its reply, for a command that runs in place. Without a `database` it has inner keys.
pub(crate) fn overtime_of(
    store: &mut Store,
    now: Millis,
    (spec, args): (&Spec, &[&[u8]]),
    database: Option<Database>,
) -> usize {
    let (least, most) = match spec.may_work(args) || spec.may_be_prepared(args) || spec.shows_strings(args) {
        true => (spec.filled_bytes(args), usize::MAX),
        // The rest of a long reply is written later.
        false if spec.shows_elements() && !spec.flags.contains(Flags::FAST) => (0, PIECE),
        false => return 0,
    };
    let inner = |at: usize| database.map_or(args[at].into(), |database| store.together().inner(database, args[at]));
    let keys = Vec::from_iter(spec.keys(args).map(inner));
    value_bytes(store, now, keys.into_iter()).clamp(least, most)
}
