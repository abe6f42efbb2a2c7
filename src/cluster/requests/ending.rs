//! What every request of the replicated log needs at its end: the kind in its token, the parts of its core, and the
//! text of an error.

use std::sync::Arc;
use std::time::Duration;

use gridkv_cluster::log::RequestError;
use gridkv_cluster::outbox::Failure;
use gridkv_engine::hash::{Keyspace, ShardId};
use gridkv_net::budget::ClientBudget;
use gridkv_net::frame::ReplyStatus;
use gridkv_net::mesh::CoreId;
use gridkv_net::request::RemoteAnswer;
use gridkv_net::returns::Returning;

use super::replies::RequestReplies;
use super::{RequestContext, failure_text};
use crate::config::settings::Settings;
use crate::data::atomic::WorkError;
use crate::data::run::CoreAccounts;

/// A token has the number of its request in the low half, and that of its part above. Or it has this bit.
pub(super) const OF_ORDER: u64 = 1 << 62;
/// That of an order has this one, too, if it is a part of a transaction over several shards.
pub(super) const OF_SHARE: u64 = 1 << 61;
/// That of a [`ShareKind::OwedStep`] has both, and this one.
pub(super) const OF_OWED: u64 = 1 << 60;
/// That of a [`ShareKind::PrimaryRead`] has both, and this one. That of a search has the first, and this one.
pub(super) const AT_PRIMARY: u64 = 1 << 58;
/// That of a connection's run has these.
pub(super) const OF_RUN: u64 = OF_ORDER | 1 << 59;
pub(super) const UNREADABLE: &str =
    "UNKNOWN the reply of another node cannot be read; a write may have been done or not";

/// The parts of a core that ending a request needs.
pub(super) struct RequestEnding<'a> {
    /// As [`RequestContext::since`].
    pub(super) since: Duration,
    pub(super) accounts: CoreAccounts<'a>,
    pub(super) budget: &'a Arc<ClientBudget>,
    pub(super) replies: &'a mut RequestReplies,
    pub(super) returning: &'a mut Returning,
    pub(super) here: CoreId,
    pub(super) keyspace: Keyspace,
    /// Hits and misses of the requests that have ended.
    pub(super) reads: (u64, u64),
}

impl<'a> RequestEnding<'a> {
    #[inline]
    pub(super) fn of(lent: &'a mut RequestContext<'_>) -> RequestEnding<'a> {
        let RequestContext { since, store, accounts, replies, room, .. } = lent;
        let (budget, here, keyspace) = (room.budget, room.here, store.keyspace());
        RequestEnding {
            since: *since,
            accounts: accounts.lend(),
            budget,
            replies,
            returning: room.returning,
            here,
            keyspace,
            reads: (0, 0),
        }
    }
}

pub(super) fn error(text: &str) -> RemoteAnswer<'_> {
    RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: text.as_bytes() }
}

/// The error of a request that is a step of atomic work.
#[cold]
pub(super) fn work_error(error: RequestError, shard: ShardId, settings: &Settings) -> WorkError {
    let text = error_text(error, shard, settings);
    match error {
        RequestError::Unknown | RequestError::ReplyLost => WorkError::Unknown(text),
        RequestError::Failed(Failure::NoQuorum { .. } | Failure::NoOrderer { .. }) => WorkError::Unavailable(text),
        RequestError::Failed(_) => WorkError::Refused(text),
    }
}

#[cold]
pub(super) fn error_text(error: RequestError, ShardId(shard): ShardId, settings: &Settings) -> String {
    match error {
        RequestError::Failed(failure) => failure_text(failure, settings),
        RequestError::Unknown => format!(
            "UNKNOWN the primary and the replicas of shard {shard} did not confirm the write in time; \
             it may have been done or not: repeat it only if that is safe"
        ),
        RequestError::ReplyLost => format!(
            "UNKNOWN the write has run, but its reply was lost with the primary of shard {shard} or a link to it; \
             do not send it again: read to find out its result"
        ),
    }
}
