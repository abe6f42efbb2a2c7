//! Which core should serve a connection. Pure, but for the figures that the cores show each other.
//!
//! | of its last 64 requests | it goes |
//! |---|---|
//! | three quarters were for one core | to that core, if that is less than half busy; it is then *at its keys* |
//! | the same, but it is at its keys, and their core is nearly always busy | to a core that is less than half busy |
//! | no core had so many | to the core with the fewest such connections, if that has two fewer |
//!
//! Not here: how a connection moves, and which ones cannot (`connections/moves.rs`).

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicUsize};

use gridkv_net::mesh::CoreId;

const WINDOW: u32 = 64;
/// Percent of its time.
const HALF_BUSY: u8 = 50;
const OVERLOADED: u8 = 90;
/// What one connection is taken to cost.
const GUESSED: u8 = 12;

/// Where a connection's requests have gone lately.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyAffinity {
    own: u32,
    away: u32,
    /// The sibling that may have got most of them, and its lead over all others together (Boyer and Moore's vote).
    favourite: u16,
    lead: u32,
}

impl KeyAffinity {
    #[inline(always)]
    pub(crate) fn note_own(&mut self, requests: usize) {
        self.own = self.own.wrapping_add(requests as u32);
    }

    #[inline(always)]
    pub(crate) fn note(&mut self, to: CoreId, here: CoreId) {
        if to == here {
            return self.note_own(1);
        }
        self.favourite = if self.lead == 0 { to.0 } else { self.favourite };
        self.lead = self.lead.wrapping_add_signed(if self.favourite == to.0 { 1 } else { -1 });
        self.away = self.away.wrapping_add(1);
    }

    /// A request that any core can answer.
    #[inline(always)]
    pub(crate) fn note_anywhere(&mut self) {
        self.away = self.away.wrapping_add(1);
    }

    /// Whether there are enough for a choice.
    #[inline(always)]
    pub(crate) fn is_known(&self) -> bool {
        self.own.wrapping_add(self.away) >= WINDOW
    }

    /// The core that has got about three quarters of them, if any.
    pub(crate) fn core(&self, here: CoreId) -> Option<CoreId> {
        let [own, away, lead] = [self.own, self.away, self.lead].map(u64::from);
        let sibling = (2 * lead >= 3 * own + away).then_some(CoreId(self.favourite));
        (own >= 3 * away).then_some(here).or(sibling)
    }
}

/// What one core shows the others.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(crate) struct CoreBurden {
    /// Its clients that are not at their keys, with those on their way to it.
    pub(crate) spread: AtomicUsize,
    pub(crate) busy_percent: AtomicU8,
}

impl CoreBurden {
    /// Guesses the load after a connection has come or gone for its sake, until the core shows the real one.
    pub(crate) fn expect(&self, has_come: bool) {
        let changed = |it: u8| Some(if has_come { 100.min(it + GUESSED) } else { it.saturating_sub(GUESSED) });
        let _ = self.busy_percent.try_update(Relaxed, Relaxed, changed);
    }
}

/// The core with the fewest connections, among those that are less busy than this.
fn emptiest(cores: &[CoreBurden], busy_percent: u8) -> Option<(usize, CoreId)> {
    let calm = (0..).zip(cores).filter(|(_, core)| core.busy_percent.load(Relaxed) < busy_percent);
    calm.map(|(id, core)| (core.spread.load(Relaxed), CoreId(id))).min()
}

/// The core with at least so many connections fewer than this one, or else this one.
pub(crate) fn evener(cores: &[CoreBurden], here: CoreId, fewer: usize) -> CoreId {
    let own = cores[here.index()].spread.load(Relaxed);
    // The connections that are at their keys do not count, and may keep a core busy.
    let is_calm = cores[here.index()].busy_percent.load(Relaxed) < HALF_BUSY;
    emptiest(cores, if is_calm { OVERLOADED } else { u8::MAX })
        .filter(|(least, _)| least + fewer <= own)
        .map_or(here, |(_, core)| core)
}

/// The core for a connection whose keys are on core `keys`, or anywhere. It `has_company` where it is.
pub(crate) fn best_core(cores: &[CoreBurden], here: CoreId, keys: Option<CoreId>, has_company: bool) -> CoreId {
    let busy = |core: CoreId| cores[core.index()].busy_percent.load(Relaxed);
    match keys {
        Some(core) if core == here && has_company && busy(here) >= OVERLOADED => {
            emptiest(cores, HALF_BUSY).map_or(here, |(_, core)| core)
        }
        Some(core) if busy(core) < HALF_BUSY => core,
        Some(_) => here,
        None => evener(cores, here, 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_on_a_core_that_gets_three_quarters_of_the_requests() {
        for (pattern, core) in [
            ([2, 2, 0, 2], Some(2)),
            ([1, 2, 2, 2], Some(2)),
            ([0, 3, 0, 0], Some(0)),
            ([0, 1, 0, 1], None),
            ([1, 2, 1, 2], None),
        ] {
            let mut affinity = KeyAffinity::default();
            for to in pattern.repeat(16) {
                assert!(!affinity.is_known());
                affinity.note(CoreId(to), CoreId(0));
            }
            assert_eq!((affinity.is_known(), affinity.core(CoreId(0))), (true, core.map(CoreId)), "{pattern:?}");
        }
    }

    #[test]
    fn a_connection_goes_to_its_keys_unless_their_core_is_busy_and_else_where_there_are_fewest() {
        for (burdens, keys, has_company, best) in [
            ([(1, 0), (9, 49), (0, 0)], Some(1), true, 1),
            ([(5, 0), (0, 50), (0, 0)], Some(1), true, 0),
            ([(9, 89), (0, 0), (0, 0)], Some(0), true, 0),
            ([(0, 90), (0, 50), (3, 0)], Some(0), true, 2),
            ([(0, 99), (0, 0), (0, 0)], Some(0), false, 0),
            ([(3, 0), (2, 0), (2, 0)], None, true, 0),
            ([(3, 0), (2, 0), (0, 90)], None, true, 0),
            ([(3, 99), (2, 99), (1, 99)], None, true, 2),
        ] {
            let cores = burdens.map(|(spread, busy)| CoreBurden { spread: spread.into(), busy_percent: busy.into() });
            assert_eq!(best_core(&cores, CoreId(0), keys.map(CoreId), has_company), CoreId(best), "{burdens:?}");
        }
    }
}
