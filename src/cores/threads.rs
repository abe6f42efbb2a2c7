//! What a core does for the read caches of the application's threads: it gives stamps while it can count all changes,
//! shares copies of keys, and counts the reads that never reach it.

use gridkv_engine::command;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::posts::{PostBoard, PostedEntry};
use gridkv_net::frame::{Batch, Frame};

use crate::cluster::part::ClusterPart;
use crate::cores::Core;
use crate::data::CoreState;
use crate::data::lease::CachedLevels;

impl Core {
    /// Call this when the core begins or ceases to be solo, and after a new map, before it tells anybody. If other
    /// nodes hold copies, a write may complete without this core. So its stamps then serve only reads that may be old
    /// or have a read lease, and a leaderless core gives none.
    pub(crate) fn update_for_threads(&self) {
        self.follow_lease_setting();
        let CoreState { store, solo, .. } = &mut *self.state.borrow_mut();
        let levels = match self.replicated_log() {
            _ if *solo => Some(CachedLevels::All),
            Some(log) if log.may_default_be_old() => Some(CachedLevels::OneAndDefault),
            Some(_) => Some(CachedLevels::One),
            None => None,
        };
        let cache = self.topology.read_cache.as_ref().zip(levels);
        let is_tracked = store.track_changes(self.changes.as_ref().filter(|_| *solo || cache.is_some()));
        if let Some((cache, levels)) = cache {
            cache.lease(self.id).set_levels(levels, || store.observers_mut().outdate(None));
        }
        self.topology.inboxes[self.id.index()].set_gives_stamps(is_tracked && cache.is_some());
    }

    /// Turns this core's read leases on or off, for its own reads and those of the threads.
    pub(crate) fn follow_lease_setting(&self) {
        let CoreState { store, settings, .. } = &mut *self.state.borrow_mut();
        if let Some(log) = self.cluster_part.borrow_mut().as_mut().and_then(ClusterPart::log_mut) {
            self.topology.read_cache.iter().for_each(|cache| log.share_leases(cache.lease(self.id).ends.clone()));
            log.set_leases(store, settings.config.read_leases);
        }
    }

    /// Tells the threads that this core runs, and whether its node is cut off.
    #[inline]
    pub(crate) fn renew_for_threads(&self, part: &ClusterPart) {
        if let (Some(cache), Some(log)) = (&self.topology.read_cache, part.log()) {
            cache.lease(self.id).renew(log.view().isolated);
        }
    }

    /// The board for posted writes and shared copies, once a thread has wanted it.
    #[inline]
    pub(crate) fn board(&self) -> Option<&PostBoard> {
        self.changes.as_ref()?.board()
    }

    /// Gives the key of a request that has just run a shared copy, as soon as the log has its value.
    pub(crate) fn share_key_of(&self, state: &mut CoreState, frame: &Frame<'_>) {
        let hash = KeyHash(frame.head.hash);
        state.with_key_of(frame, |state, key| {
            if !state.gate.may_shut() {
                self.share(state, hash, key);
            } else if let Some(stamp) = state.store.stamp(hash, key) {
                state.gated.hot_keys.push((hash, key.into(), stamp.change));
            }
        });
    }

    /// Makes the copies that have waited for the log.
    pub(crate) fn share_logged(&self, state: &mut CoreState) {
        let gate = state.gate;
        state.gated.hot_keys.seal(gate.position());
        while let Some((hash, key, stamp)) = state.gated.hot_keys.pop(&gate) {
            if self.changes.as_ref().is_some_and(|changes| changes.counted(hash) == stamp) {
                self.share(state, hash, &key);
            }
        }
    }

    fn share(&self, CoreState { store, now, solo, .. }: &mut CoreState, hash: KeyHash, key: &[u8]) -> Option<()> {
        let board = self.board().filter(|_| *solo && !store.entries().is_tiered() && store.pins().is_empty())?;
        // A store that has given a stamp tells of its changes.
        let expires_at = store.stamp(hash, key)?.expires_at;
        let value = store.peek_string(hash, key, *now).ok()?.map(|entry| entry.value);
        self.keeper.borrow_mut().share(board, &PostedEntry { hash, key, value, expires_at, note: 0 });
        Some(())
    }

    /// Counts hits that a thread has reported, for eviction, hot keys and read leases.
    pub(crate) fn on_cache_hits(&self, hits: &Batch) {
        let CoreState { store, now, .. } = &mut *self.state.borrow_mut();
        let mut part = self.cluster_part.borrow_mut();
        let mut log = part.as_mut().and_then(ClusterPart::log_mut);
        for group in hits.frames().map(|group| group.expect("batches inside a node are whole")) {
            for key in group.keys(0).map_while(Result::ok) {
                store.note_reads(KeyHash(key.hash), key.bytes, key.index, *now);
                log.iter_mut().for_each(|log| log.on_cached_reads(KeyHash(key.hash), key.index));
            }
        }
    }

    /// Adds the reads in caches since the last call to the metrics. A hit counts as the read that it has replaced.
    /// The reads of the core itself with a lease and without one are added, too.
    pub(crate) fn count_cached_reads(&self) {
        if let Some(log) = self.cluster_part.borrow_mut().as_mut().and_then(ClusterPart::log_mut) {
            let (metrics, counts) = (&mut self.state.borrow_mut().metrics, log.take_lease_counts());
            metrics.leased_reads += counts.leased;
            metrics.unleased_reads += counts.unleased;
        }
        let Some(cache) = &self.topology.read_cache else { return };
        let state = &mut *self.state.borrow_mut();
        let CoreState { store, metrics, cached_reads, .. } = state;
        let now = cache.reads(self.id);
        let before = std::mem::replace(cached_reads, now);
        let (found, absent) = (now.found - before.found, now.absent - before.absent);
        store.count_reads(found, absent);
        metrics.read_cache.hits += found + absent;
        metrics.read_cache.misses += now.missed - before.missed;
        metrics.leased_reads += now.leased - before.leased;
        metrics.gets_in_place += now.gets - before.gets;
        if let Some(exists) = command::lookup(b"EXISTS").filter(|_| now.exists > before.exists) {
            state.accounts().count_cached(exists, now.exists - before.exists);
        }
    }
}
