//! What this core has promised to the cores whose leases rest on its answers.
//!
//! A bond ends when its time is over, or when its peer shows a later map. A closed link ends none: the peer's threads
//! may read on. Bonds outlast an incarnation, and a process begins with one for all that its predecessor may have
//! promised.

use gridkv_engine::Millis;

use crate::ids::NodeNo;

/// A core of another node: its incarnation, and its number there.
type BondPeer = (NodeNo, u16);

#[derive(Clone, Copy, Debug)]
struct LeaseBond {
    peer: BondPeer,
    /// That of the map in which the lease holds.
    epoch: u64,
    until: Millis,
}

/// There is one for each peer at most.
#[derive(Clone, Debug, Default)]
pub(in crate::log) struct LeaseBonds {
    all: Vec<LeaseBond>,
    /// Whether any peer has ever shown that it uses leases.
    pub(in crate::log) was_asked: bool,
}

impl LeaseBonds {
    /// A peer has a map, and so no lease of an earlier one. Returns whether that ends a bond.
    pub(in crate::log) fn on_map_of(&mut self, peer: BondPeer, epoch: u64) -> bool {
        self.all.extract_if(.., |bond| bond.peer == peer && bond.epoch < epoch).count() > 0
    }

    /// Makes or extends the bond to a peer.
    pub(in crate::log) fn add(&mut self, peer: BondPeer, epoch: u64, until: Millis) {
        match self.all.iter_mut().find(|bond| bond.peer == peer) {
            Some(bond) => bond.until = until.max(bond.until),
            None => self.all.push(LeaseBond { peer, epoch, until }),
        }
    }

    /// Until then, any core may have a lease that this one knows nothing of.
    pub(in crate::log) fn add_unknown(&mut self, until: Millis) {
        self.add((NodeNo(0), 0), 0, until);
    }

    /// Whether a lease may still run that is older than the map of this epoch.
    #[inline]
    pub(in crate::log) fn has_before(&self, now: Millis, epoch: u64) -> bool {
        self.all.iter().any(|bond| bond.epoch < epoch && now < bond.until)
    }

    /// When the next one ends.
    #[inline]
    pub(in crate::log) fn next_end(&self) -> Option<Millis> {
        self.all.iter().map(|bond| bond.until).min()
    }

    /// Forgets those that have ended. Returns whether one of them was older than the map of this epoch.
    pub(in crate::log) fn expire(&mut self, now: Millis, epoch: u64) -> bool {
        self.all.extract_if(.., |bond| bond.until <= now).filter(|bond| bond.epoch < epoch).count() > 0
    }

    /// Only a planted bug breaks the bonds to a node.
    pub(in crate::log) fn break_with(&mut self, is_meant: impl Fn(NodeNo) -> bool) {
        self.all.retain(|bond| !is_meant(bond.peer.0));
    }
}
