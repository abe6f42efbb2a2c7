//! What a transaction asks of a place together with a lock, and what it is told. Pure.
//!
//! Not here: what the place does for that (`cluster/requests/spanning.rs`, `cores/transactions.rs`).

use gridkv_engine::Millis;
use gridkv_net::request::packed::joined;

use crate::data::atomic::AtomicWork;
use crate::data::share::{CheckReply, Preparation, PreparedShare, ShareRequest};

/// A step has its keys once more for their deadlines, if they have at most so many bytes.
const MOST_KEY_BYTES: usize = 4 << 20;

/// A place that refuses writes which need room.
#[derive(Clone, Debug)]
pub(super) struct FullPlace {
    /// The error for the client.
    pub(super) why: String,
    /// As [`PreparedShare::room_to_finish`].
    pub(super) room_to_finish: u64,
}

/// What a preparation adds to a check.
#[derive(Clone, Copy, Default)]
pub(super) struct LookAhead<'a> {
    /// The keys whose deadlines matter.
    pub(super) keys: &'a [&'a [u8]],
    /// As [`Preparation::rehearsed`].
    pub(super) rehearsed: u64,
    /// [`Preparation::time`] and [`Preparation::before`], if the keys are not locked.
    pub(super) times: Option<(Millis, Millis)>,
    /// [`Preparation::at`], once the time is known.
    pub(super) at: Option<Millis>,
    /// As [`Preparation::tells`].
    pub(super) tells: bool,
}

impl LookAhead<'_> {
    /// The bytes of the preparation.
    pub(super) fn around(self, check: ShareRequest<'_>, work: &AtomicWork) -> Vec<u8> {
        let keys = (self.keys.iter().map(|key| key.len()).sum::<usize>() <= MOST_KEY_BYTES).then(|| joined(self.keys));
        let (check, (time, before)) = (&check.to_bytes()[1..], self.times.unwrap_or((0, Millis::MAX)));
        let (keys, rehearsed, protocol, is_limited) = (keys.as_deref(), self.rehearsed, work.protocol, work.is_limited);
        let (at, tells) = (self.at.unwrap_or(Millis::MAX), self.tells);
        ShareRequest::Prepare(Preparation { check, keys, rehearsed, protocol, is_limited, time, before, at, tells })
            .to_bytes()
    }
}

/// The reply to a check that has passed.
pub(super) struct GrantedLock {
    /// `None` if no preparation was asked for.
    pub(super) prepared: Option<PreparedShare>,
    /// The keys of the database that was asked for.
    pub(super) keys: u64,
    pub(super) full: Option<FullPlace>,
}

impl GrantedLock {
    pub(super) fn read(mut reply: &[u8]) -> GrantedLock {
        let prepared = PreparedShare::take(&mut reply);
        let CheckReply::Passed { keys: [keys, _], full } = CheckReply::read(reply) else {
            return GrantedLock { prepared, keys: 0, full: None };
        };
        let room_to_finish = prepared.as_ref().map_or(0, |it| it.room_to_finish);
        GrantedLock { prepared, keys, full: full.map(|why| FullPlace { why, room_to_finish }) }
    }
}
