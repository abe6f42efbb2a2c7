//! Removes the tombstones that the leaderless mode has left, a slice at each tick. The log makes none.
//!
//! Only a shard's primary does so, and the removals become ordinary records. A new primary goes on with what is left.
//!
//! Not here: expired entries, which the store's sweep removes in the same way.

use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::{ShardRole, Store};

use super::api::LogLimits;
use crate::view::View;

/// Entries of one look into a table.
const SLICE_ENTRIES: usize = 256;

/// Where the removal goes on.
#[derive(Clone, Debug, Default)]
pub(super) struct TombstoneRemoval(Option<(ShardId, KeyHash)>);

impl TombstoneRemoval {
    /// Removes about a page of tombstones. Returns whether there were any that this core may remove.
    pub(super) fn on_tick(&mut self, store: &mut Store, view: &View, limits: &LogLimits) -> bool {
        let is_due = |store: &Store, shard| {
            store.entries().tombstones(shard) > 0 && store.recorder().role(shard) != ShardRole::Closed
        };
        let mut looked = 0;
        while looked < limits.page_entries {
            let next = || view.owned.clone().map(ShardId).find(|&shard| is_due(store, shard));
            let at = self.0.take().filter(|at| is_due(store, at.0));
            let Some((shard, from)) = at.or_else(|| next().map(|shard| (shard, KeyHash::MIN))) else { break };
            // If the backend fails, the next tick tries again.
            let Ok(slice) = store.remove_tombstones(shard, from, SLICE_ENTRIES.min(limits.page_entries)) else { break };
            self.0 = slice.next.map(|next| (shard, next));
            looked += slice.looked.max(1);
            if store.recorder().untaken_changes(shard).len() >= limits.page_bytes {
                break;
            }
        }
        looked > 0
    }
}
