//! Why a connection to the primary ends, and when the next one is tried. Pure.
//!
//! Connecting costs the primary nothing, so that is tried each second for ever. For a snapshot the primary forks, which
//! stops it for a moment and may double its memory. So after an attempt that has ordered one in vain the pause doubles,
//! and a few of them in a row end the attempts.

use std::io;
use std::time::Duration;

use gridkv_engine::rdb::RdbError;
use gridkv_net::errors::ErrorCode;

/// Pause after an attempt that has cost the primary nothing.
const PAUSE: Duration = Duration::from_secs(1);
/// A snapshot was not in vain if changes have followed it for this long, and twice as long as the copy took.
const STABLE: Duration = Duration::from_secs(10);

/// Why a connection to the primary ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("{0}: {1}")]
    Io(&'static str, io::Error),
    /// The operator must change a setting, here or at the primary.
    #[error("{problem}; {hint}")]
    Setup { problem: String, hint: &'static str },
    #[error("the primary answers {0:?}")]
    Refused(String),
    #[error("that is a GridKV node, which cannot be followed; import its backup, or copy keys with DUMP and RESTORE")]
    NoPrimary,
    #[error("the snapshot of the primary: {0}")]
    Snapshot(#[from] RdbError),
    /// The same bytes would come again at this position.
    #[error("the changes of the primary cannot be read: {0}")]
    Garbled(String),
    /// A change is missing here, and later ones may have been applied.
    #[error("this node cannot take the data: {0}")]
    NoRoom(String),
    /// As `NoRoom`, but the cause passes by itself, as a failover does.
    #[error("the cluster has not confirmed a change: {0}")]
    Unconfirmed(String),
    /// The link was told to end while it waited for the cluster's map.
    #[error("the link was stopped")]
    Stopped,
    #[error("the primary has exchanged databases or dropped slots")]
    Exchanged,
    /// The thread cannot go on.
    #[error("the connection to this node is broken: {0}")]
    Node(io::Error),
}

impl LinkError {
    /// For the error with which this node has answered a change.
    pub(super) fn of_refusal(text: String) -> LinkError {
        match ErrorCode::of(&text) {
            ErrorCode::Unknown | ErrorCode::TryAgain | ErrorCode::ClusterDown => LinkError::Unconfirmed(text),
            _ => LinkError::NoRoom(text),
        }
    }

    /// Whether only a new snapshot can make the copy level again.
    pub(super) fn ends_history(&self) -> bool {
        matches!(self, LinkError::Garbled(_) | LinkError::NoRoom(_) | LinkError::Unconfirmed(_) | LinkError::Exchanged)
    }

    /// The first pause in seconds, and how many attempts in a row may be in vain.
    fn patience(&self) -> (u64, u32) {
        match self {
            // The operator needs time to make room.
            LinkError::NoRoom(_) => (10, 5),
            LinkError::Unconfirmed(_) => (1, 10),
            LinkError::NoPrimary => (0, 1),
            LinkError::Snapshot(RdbError::Read { .. } | RdbError::Short { .. }) => (2, 8),
            LinkError::Snapshot(_) | LinkError::Garbled(_) => (2, 3),
            _ => (2, 8),
        }
    }
}

/// How far one connection came.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LinkAttempt {
    /// The primary may have begun a snapshot for it.
    pub(super) has_ordered: bool,
    /// How long the copy took, if there was a whole one.
    pub(super) copied_in: Option<Duration>,
    /// How long changes were applied.
    pub(super) up_for: Duration,
    /// The next connection can ask for the changes that follow.
    pub(super) can_continue: bool,
}

/// Counts the attempts that were in vain.
#[derive(Debug, Default)]
pub(super) struct LinkRetries {
    in_vain: u32,
    last_copy: Duration,
}

impl LinkRetries {
    /// The pause before the next attempt; `None` if there must be none.
    pub(super) fn after(&mut self, attempt: LinkAttempt, error: &LinkError) -> Option<Duration> {
        self.last_copy = attempt.copied_in.unwrap_or(self.last_copy);
        let was_stable = attempt.up_for >= STABLE.max(2 * self.last_copy);
        if was_stable {
            self.in_vain = 0;
        }
        if (was_stable || !attempt.has_ordered) && !matches!(error, LinkError::NoRoom(_)) {
            return Some(PAUSE);
        }
        self.in_vain += 1;
        let (first, most) = error.patience();
        match self.in_vain {
            // The sooner it asks, the likelier the primary still knows the position.
            1 if attempt.can_continue => Some(PAUSE),
            count if count < most => Some(Duration::from_secs(first << (count - 1))),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERED: LinkAttempt =
        LinkAttempt { has_ordered: true, copied_in: None, up_for: Duration::ZERO, can_continue: false };

    fn broken() -> LinkError {
        LinkError::Io("reading", io::ErrorKind::UnexpectedEof.into())
    }

    /// The pauses in seconds if the same happens again and again; at most ten.
    fn pauses(retries: &mut LinkRetries, attempt: LinkAttempt, error: &LinkError) -> Vec<u64> {
        std::iter::from_fn(|| retries.after(attempt, error)).take(10).map(|pause| pause.as_secs()).collect()
    }

    #[test]
    fn snapshots_in_vain_become_rare_and_end() {
        let copied = LinkAttempt { copied_in: Some(Duration::from_secs(60)), can_continue: true, ..ORDERED };
        let lasting = |seconds| LinkAttempt { up_for: Duration::from_secs(seconds), ..copied };
        for (attempt, error, expected) in [
            (LinkAttempt::default(), broken(), &[1; 10][..]),
            (ORDERED, broken(), &[2, 4, 8, 16, 32, 64, 128]),
            (ORDERED, RdbError::Short { position: 9 }.into(), &[2, 4, 8, 16, 32, 64, 128]),
            (ORDERED, LinkError::Exchanged, &[2, 4, 8, 16, 32, 64, 128]),
            (ORDERED, RdbError::Unknown { position: 9, code: 100 }.into(), &[2, 4]),
            (ORDERED, LinkError::Garbled(String::new()), &[2, 4]),
            (ORDERED, LinkError::NoRoom(String::new()), &[10, 20, 40, 80]),
            // The primary drops a replica whose changes have piled up during the copy.
            (lasting(119), broken(), &[1, 4, 8, 16, 32, 64, 128]),
            (lasting(120), broken(), &[1; 10]),
        ] {
            assert_eq!(pauses(&mut LinkRetries::default(), attempt, &error), expected, "{attempt:?} {error}");
        }
    }

    #[test]
    fn only_a_link_that_lasts_clears_the_count() {
        let mut retries = LinkRetries::default();
        let mut next = |attempt| retries.after(attempt, &broken()).map(|pause| pause.as_secs());
        assert_eq!([next(ORDERED), next(LinkAttempt::default()), next(ORDERED)], [Some(2), Some(1), Some(4)]);
        assert_eq!([next(LinkAttempt { up_for: STABLE, ..LinkAttempt::default() }), next(ORDERED)], [Some(1), Some(2)]);
    }
}
