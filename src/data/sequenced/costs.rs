//! How much a run may take of one core. It cannot be interrupted, so it ends before a command that would exceed this.

use gridkv_engine::Millis;
use gridkv_engine::command::forecast::ValueEffect;
use gridkv_engine::command::{Flags, Spec};
use gridkv_engine::store::Store;
use gridkv_net::mesh::REPLIES_PER_TURN;

use crate::data::pace::MOST_RUN_WORK;
use crate::data::terms::PIECE;

/// Most bytes of its replies.
pub(super) const MOST_REPLY_BYTES: usize = REPLIES_PER_TURN;

/// What the requests of a run have taken so far.
#[derive(Clone, Copy, Default)]
pub(super) struct RunSpending {
    pub(super) reply_bytes: usize,
    pub(super) work: usize,
}

impl RunSpending {
    /// Adds a request. Returns whether it fits.
    #[inline]
    pub(super) fn add(&mut self, reply_bytes: usize, work: usize) -> bool {
        (self.reply_bytes, self.work) = (self.reply_bytes + reply_bytes, self.work + work);
        self.reply_bytes <= MOST_REPLY_BYTES && self.work <= MOST_RUN_WORK
    }
}

/// The bytes of the values under these inner keys.
pub(super) fn value_bytes<'k>(store: &mut Store, now: Millis, keys: impl Iterator<Item = &'k [u8]>) -> usize {
    let bytes = |key| {
        let hash = store.locate(key);
        if store.entries().owns(hash) { store.value_bytes(hash, key, now) } else { 0 }
    };
    keys.map(bytes).sum()
}

/// The bytes that a command may go through, besides those of its request and its reply.
#[inline]
pub(super) fn work_of(store: &mut Store, now: Millis, spec: &Spec, args: &[&[u8]]) -> usize {
    if spec.may_work(args) { value_bytes(store, now, spec.keys(args).map(|at| args[at])) } else { 0 }
}

/// The same with its reply, for a command that runs in place. `keys` are its inner keys.
pub(crate) fn overtime_of<'k>(
    store: &mut Store,
    now: Millis,
    (spec, args): (&Spec, &[&[u8]]),
    keys: impl Iterator<Item = &'k [u8]>,
) -> usize {
    let made = spec.forecast(args, &mut |_| 0);
    let made = match made.effect {
        ValueEffect::Write(offset, len) => offset.saturating_add(len),
        _ => made.made,
    };
    match spec.may_work(args) || spec.may_be_prepared(args) || spec.shows_strings(args) {
        true => value_bytes(store, now, keys).max(made),
        // The rest of a long reply is written later.
        false if spec.shows_elements() && !spec.flags.contains(Flags::FAST) => value_bytes(store, now, keys).min(PIECE),
        false => 0,
    }
}
