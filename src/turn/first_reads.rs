//! Keeps a core's store informed for `OBJECT IDLETIME`: of reads that others have served, and of marks that it lacks.
//!
//! Not here: the marks (`store/idle.rs` of the engine), and the reads of other nodes (`log/first_reads.rs` of the
//! cluster).

use std::time::{Duration, Instant};

use gridkv_engine::store::CACHED_FOR_MS;

use crate::cores::CoreRc;
use crate::cores::gather::begin_on_core;

/// It leaves time for a round that is late.
const BETWEEN_REFILLS: Duration = Duration::from_millis(CACHED_FOR_MS - 10_000);

pub(super) struct FirstReadWork {
    /// When the caches of threads were last outdated. Their next reads then come to the store.
    refilled: Instant,
    /// The version of the layout. A key that moves loses its mark.
    layout: u64,
}

impl FirstReadWork {
    pub(super) fn new(core: &CoreRc) -> FirstReadWork {
        let store = &mut core.state.borrow_mut().store;
        store.doubt_reads(core.topology.clock.now_ms());
        FirstReadWork { refilled: Instant::now(), layout: store.together().version() }
    }

    pub(super) fn on_round(&mut self, core: &CoreRc, now: Instant) {
        let (wall, mut state) = (core.topology.clock.now_ms(), core.state.borrow_mut());
        if std::mem::replace(&mut self.layout, state.store.together().version()) != self.layout {
            state.store.doubt_reads(wall);
        }
        if core.topology.read_cache.is_some() && now - self.refilled >= BETWEEN_REFILLS {
            self.refilled = now;
            state.store.observers_mut().outdate(None);
        }
        let mut lent = state.tools.take_first_reads();
        drop(state);
        let owner = |hash: &_| core.topology.owners.owner_of(*hash).index();
        lent.sort_unstable_by_key(owner);
        for hashes in lent.chunk_by(|one, other| owner(one) == owner(other)).map(<[_]>::to_vec) {
            drop(begin_on_core(core, owner(&hashes[0]), move |core| {
                let store = &mut core.state.borrow_mut().store;
                hashes.into_iter().for_each(|hash| store.note_read(hash, wall));
            }));
        }
    }
}
