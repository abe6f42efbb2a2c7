//! The errors that end atomic work. Their variants say what may have been done, and what a further try needs.
//!
//! Between nodes an error travels as the text for its client. [`WorkError::decode`] is the one place that reads it.

use gridkv_net::errors::{ErrorCause, ErrorCode};

use crate::data::moved::MOVED;

const CORE_LOST: &str =
    "UNKNOWN a core has stopped or failed during this command; a part may have been done: read to find out";
/// Other nodes send a script again at this very text.
pub(crate) const NO_LOG: &str = "TRYAGAIN this core does not use the log of the shard at present";
const LATE: &str = "TRYAGAIN other transactions have kept the keys of this one locked for too long, or one of its \
    shards is changing its primary; nothing was done";

/// Why atomic work has ended without a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum WorkError {
    /// Nothing was done, and the client or an operator must act.
    Refused(String),
    /// Nothing was done, and the cluster may serve a later try.
    Unavailable(String),
    /// The memory for clients has no room for a request, or for the reply to a step that has run.
    NoRoom(String),
    /// All or a part may have been done. The client must read to find out.
    Unknown(String),
    /// A key has a new name. Nothing was done; the next try needs the present layout.
    Moved,
    /// A core has begun or ceased to share its shards. The next try finds the new way.
    NoLog,
    /// It has waited for its keys as long as it may. Nothing was done.
    Late,
}

impl WorkError {
    pub(crate) fn core_lost() -> WorkError {
        WorkError::Unknown(CORE_LOST.into())
    }

    /// The error that a shard has answered with.
    pub(crate) fn decode(text: impl Into<String>) -> WorkError {
        let text = text.into();
        match (text.as_str(), ErrorCode::of(&text)) {
            (MOVED, _) => WorkError::Moved,
            (NO_LOG, _) => WorkError::NoLog,
            (LATE, _) => WorkError::Late,
            (_, ErrorCode::Unknown) => WorkError::Unknown(text),
            (_, ErrorCode::TryAgain | ErrorCode::ClusterDown) => WorkError::Unavailable(text),
            (whole, _) if matches!(ErrorCause::of(whole), ErrorCause::ClientMemory { .. }) => WorkError::NoRoom(text),
            _ => WorkError::Refused(text),
        }
    }

    /// Whether the node or the cluster has failed, and not the request.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, WorkError::Unavailable(_) | WorkError::Unknown(_) | WorkError::NoLog | WorkError::Late)
    }
}

/// The text for the client.
impl From<WorkError> for String {
    fn from(error: WorkError) -> String {
        match error {
            WorkError::Refused(text)
            | WorkError::Unavailable(text)
            | WorkError::NoRoom(text)
            | WorkError::Unknown(text) => text,
            WorkError::Moved => MOVED.into(),
            WorkError::NoLog => NO_LOG.into(),
            WorkError::Late => LATE.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use gridkv_net::errors::NO_ROOM;

    use super::WorkError::*;
    use super::*;

    #[test]
    fn each_error_keeps_its_variant_between_nodes() {
        let (refused, down) = (Refused("ERR no UNKNOWN".into()), Unavailable("CLUSTERDOWN no quorum".into()));
        for error in [refused, down, NoRoom(format!("{NO_ROOM} 1 byte")), WorkError::core_lost(), Moved, NoLog, Late] {
            assert_eq!(WorkError::decode(error.clone()), error);
        }
    }
}
