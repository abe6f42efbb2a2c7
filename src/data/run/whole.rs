//! A transaction that meets a limit of memory or work halfway is undone whole.
//!
//! A Redis server has no such limits, so no client expects a part of a transaction to fail for one: the `DEL` behind a
//! `COPY` would lose the value. The undo costs a copy of all that is replaced, so only a transaction in which a
//! refusable command follows a write gets it. That undo is its *guard*.
//!
//! Not here: the limits themselves (`room`, `terms`, and the store's budget), and those of scripts (`atomic/script`).

use gridkv_engine::command::{Flags, Property, Route, Spec};
use gridkv_engine::store::Store;
use gridkv_net::errors::{ErrorCause, ErrorCode, error_in};
use gridkv_net::request::packed::Transaction;

use crate::config::settings::Settings;

/// The most memory that a command takes for each byte of its arguments, unless it [amplifies].
const MOST_GROWTH: usize = 64;

/// The error in a command's reply, if that tells of a limit.
#[inline]
pub(crate) fn limit_in(reply: &[u8]) -> Option<String> {
    let text = error_in(reply)?;
    let is_limit = ErrorCode::of(text).lacks_room() || ErrorCause::of(text) == ErrorCause::TooMuchWork;
    is_limit.then(|| String::from_utf8_lossy(text).into_owned())
}

/// Whether a request that cannot be one step is refused. Who asks for `loose` or `leaderless` has chosen parts.
pub(crate) fn refuses_parts(settings: &Settings, store: &Store) -> bool {
    settings.config.limits.refuse_parts && !settings.is_leaderless && !store.together().is_loose()
}

pub(crate) fn writes(spec: &Spec) -> bool {
    spec.flags.contains(Flags::WRITE)
}

/// Whether a write may store, or work on, far more than its arguments.
fn amplifies(spec: &Spec, args: &[&[u8]]) -> bool {
    writes(spec) && (spec.route == Route::Shard || spec.may_work(args) || spec.may_be_prepared(args))
}

/// Whether the length of its reply or its work may refuse a command of a client.
pub(crate) fn may_meet_limit(spec: &Spec, args: &[&[u8]]) -> bool {
    match writes(spec) {
        true => {
            amplifies(spec, args) || spec.shows_strings(args) || spec.has(Property::SIZED) && spec.compares_value(args)
        }
        false => spec.shows_elements() || spec.needs_values(args),
    }
}

/// Whether a transaction of so many bytes needs a guard. `may_refuse` tells whether the store may refuse to grow by
/// some bytes.
pub(super) fn needs_guard(
    (transaction, bytes): (Transaction<'_>, usize),
    is_limited: bool,
    may_refuse: impl Fn(usize) -> bool,
) -> bool {
    let (is_tight, has_limit) = (may_refuse(bytes.saturating_mul(MOST_GROWTH)), may_refuse(usize::MAX));
    let mut has_written = false;
    transaction.any(|spec, args| {
        let follows_write = has_written;
        has_written |= writes(spec);
        follows_write
            && (is_limited && may_meet_limit(spec, args)
                || is_tight && writes(spec)
                || has_limit && amplifies(spec, args))
    })
}
