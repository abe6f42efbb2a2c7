//! What a core does for the read caches of the application's threads: it gives stamps while it can count all changes,
//! and counts the reads that never reach it.

use gridkv_engine::command;
use gridkv_engine::hash::KeyHash;
use gridkv_net::frame::{Batch, Frame, FrameKind};

use crate::cluster::part::ClusterPart;
use crate::cores::Core;
use crate::data::CoreState;
use crate::data::fresh_values::{FreshValue, FreshValues};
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

    /// The table in which this core leaves new values for the threads, once one of them has wanted any.
    #[inline]
    pub(crate) fn fresh_values(&self) -> Option<&FreshValues> {
        self.topology.read_cache.as_ref()?.fresh_values(self.id)
    }

    /// Leaves the value of a key there if it is wanted. A request for the key has just run.
    #[inline]
    pub(crate) fn refresh(&self, state: &mut CoreState, frame: &Frame<'_>) -> Option<()> {
        let (hash, is_written) = (KeyHash(frame.head.hash), frame.kind == FrameKind::Set);
        let table = self.fresh_values().filter(|table| table.is_wanted(hash, is_written))?;
        let key = if is_written { frame.key_value().ok()?.0 } else { frame.payload };
        let stamp = state.store.stamp(hash, key).filter(|_| !state.store.entries().is_tiered())?;
        let value = state.store.peek_string(hash, key, state.now).ok()?.map(|entry| entry.value);
        match FreshValue::new(stamp, key, value)? {
            fresh if state.gate.may_shut() => state.fresh.push((hash, fresh)),
            fresh => table.put(hash, fresh),
        }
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
