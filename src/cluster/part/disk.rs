//! A core's replicated logs and its data on disk: what a start hands over, and what snapshots and stops need.
//!
//! Not here: the notes themselves ([`gridkv_cluster::log`]), and the gate that holds all output for them
//! ([`crate::data::gate`]).

use std::path::Path;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::{LogRecovery, LogShards};
use gridkv_cluster::map::Map;
use gridkv_engine::disk::DataDirectory;
use gridkv_engine::store::Store;

use super::ClusterPart;
use crate::data::CoreState;

impl ClusterPart {
    /// Takes what the start has read. Call it before the first map.
    pub(crate) fn set_disk(&mut self, recovery: LogRecovery) {
        self.shards.set_disk(recovery);
    }

    /// Whether a snapshot may begin: not while positions from disk wait for the first map.
    pub(crate) fn allows_snapshot(&self) -> bool {
        !self.shards.holds_positions()
    }

    /// Gives the journal what expiry and eviction have changed since the last turn.
    pub(crate) fn record_changes(&mut self, state: &mut CoreState) {
        if state.store.recorder().has_changes() {
            self.turn_log(state);
        }
    }

    /// Whether the sequence allows the next slice of a snapshot, or its end once it `has_walked`.
    pub(crate) fn lets_snapshot_go_on(&mut self, store: &mut Store, has_walked: bool) -> bool {
        self.shards
            .log_mut()
            .is_none_or(|log| if has_walked { log.settle_snapshot(store) } else { !log.make_way_for_slice() })
    }

    /// A snapshot has begun a new log.
    pub(crate) fn on_new_log(&mut self, store: &mut Store) {
        self.shards.log_mut().into_iter().for_each(|log| log.note_states(store));
    }

    /// The core stops, and has had its last turn.
    pub(crate) fn close(&mut self, store: &mut Store) {
        self.shards.log_mut().into_iter().for_each(|log| log.close(store));
    }

    /// Logs what the copies from disk are worth. Call it when this core has adopted its first map.
    pub(super) fn tell_return(&self) {
        let Some(stats) = self.log().map(LogShards::stats) else { return };
        let (shards, until) = (stats.short_copies, "its copies count again when they have caught up with the others");
        if stats.old_copies > 0 {
            tracing::warn!(shards, "the data directory is old, for this node has run since without it: {until}");
        } else if shards > 0 {
            tracing::info!(shards, "this node did not stop cleanly, and may have lost its last writes: {until}");
        }
    }

    /// Prepares the directory for a map with the log, before this core adopts it.
    pub(super) fn prepare_disk(&self, state: &CoreState, map: &Map, me: NodeNo) {
        let known = &self.shards.view().map;
        if map.lineage.reunions > known.lineage.reunions && known.epoch > 0 && state.store.owned().start == 0 {
            tracing::warn!(
                "an old directory has split the history of the cluster in two: the part in which a node has started \
                 last goes on, and the writes of the other are lost"
            );
        }
        let Some(log) = state.kept.as_ref().map(|kept| kept.log.borrow()) else { return };
        if !self.is_logged() {
            log.announce_notes();
        }
        // A copy stops filling only when its disk has it.
        let last = &self.shards.view().map;
        let is_filling = |map: &Map| map.placements.iter().any(|placement| placement.is_filling(me));
        if state.store.owned().start == 0 && me != NodeNo(0) && is_filling(last) && !is_filling(map) {
            let (dir, losses) = (log.place().dir().to_owned(), map.losses());
            // Without a thread the files stay, which `admin status` shows.
            let _ = std::thread::Builder::new().name("gridkv-tidy".to_owned()).spawn(move || tidy(&dir, losses));
        }
    }
}

/// Removes the files that were set aside, unless the cluster has counted a loss since: they may have what is missing.
fn tidy(dir: &Path, losses: u64) {
    if DataDirectory::damaged_files(dir).is_none() || DataDirectory::may_have_lost_data(dir, losses) {
        return;
    }
    match DataDirectory::remove_damaged_files(dir) {
        Ok(()) => tracing::info!("this node has all its copies again: the damaged files are removed"),
        Err(error) => tracing::warn!(%error, "the damaged files are not needed any more: remove them"),
    }
}
