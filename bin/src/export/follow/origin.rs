//! Decides whether a source still has the data that the target is a copy of. Pure.
//!
//! After a reset of the feed, a key that the source has lost looks like one that a client has deleted. Only the origin
//! of the data tells them apart.

use gridkv::ChangeCursor;
use serde::{Deserialize, Serialize};

use crate::server::ServerFacts;

/// Whose data a source has. A stored origin may tell only the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SourceOrigin {
    /// 0 for a node that is in no cluster.
    pub(super) cluster: u64,
    /// Names the node's directory, or the process of a node in memory.
    data_id: Option<u64>,
    /// How often a shard has lost data.
    losses: Option<u64>,
}

impl SourceOrigin {
    pub(super) fn of(cursor: &str, facts: &ServerFacts) -> Option<SourceOrigin> {
        let cluster = cursor.parse::<ChangeCursor>().ok()?.cluster();
        Some(SourceOrigin { cluster, data_id: facts.number("feed_data_id"), losses: facts.number("feed_shard_losses") })
    }

    /// The origin to store next; or, as the end of a sentence, why this source does not continue the stored one.
    pub(super) fn after(self, stored: SourceOrigin) -> Result<SourceOrigin, &'static str> {
        let is_same = match self.data_id.zip(stored.data_id) {
            // A node may also bootstrap a cluster with its data.
            Some((now, before)) if self.cluster == 0 || stored.cluster == 0 => now == before,
            _ => self.cluster == stored.cluster,
        };
        if !is_same {
            return Err("is of another cluster, was restored, or has restarted without its data");
        } else if stored.losses.is_some() && self.losses > stored.losses {
            return Err("has lost the data of a shard");
        }
        // A node may not know of the last loss yet.
        Ok(SourceOrigin { data_id: self.data_id.or(stored.data_id), losses: self.losses.max(stored.losses), ..self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_continues_only_its_own_data() {
        let origin = |cluster, id, losses| SourceOrigin { cluster, data_id: Some(id), losses: Some(losses) };
        let released = |cluster| SourceOrigin { cluster, data_id: None, losses: None };
        for (stored, now, continues) in [
            (origin(2, 1, 5), origin(2, 9, 4), true),
            (origin(2, 1, 5), origin(2, 1, 6), false),
            (origin(2, 1, 0), origin(4, 1, 0), false),
            (origin(0, 1, 0), origin(0, 9, 0), false),
            (origin(0, 1, 0), origin(2, 1, 0), true),
            (released(2), origin(2, 1, 5), true),
            (released(2), origin(0, 1, 0), false),
        ] {
            assert_eq!(now.after(stored).is_ok(), continues, "{stored:?} {now:?}");
        }
    }
}
