//! Whether a node without seeds and without a past founds a cluster, or has one that it has forgotten.
//!
//! Such a node cannot tell its first start from a restart, and knows nobody to ask. But the members of its former
//! cluster still call its address, ten times a second.
//!
//! ```text
//!   Listening ── a node of some cluster calls ──▶ asks that node for admission ──▶ a member again
//!       │                                              │
//!       │ no call for LISTEN_MS                        │ no call for SILENT_MS
//!       ▼                                              ▼
//!   Founded, and alone ── an old member calls ──▶ calls back; if that node refuses the link, this one must stop
//! ```
//!
//! After the founding, a node of another cluster counts only if it cannot be a stranger that was given a wrong seed
//! since ([`CallerProof`]). That goes on after one restart. Nothing counts once another node has joined.
//!
//! Not here: how the node asks (`joining`), whom members call ([`crate::busy`]), and how the node stops (the driver).

use std::collections::BTreeMap;
use std::net::SocketAddr;

use gridkv_engine::Millis;

use super::incarnation::SILENT_MS;
use crate::busy::NOTICE_MS;

/// How long the node listens before it founds a cluster. Each old member sends three heartbeats in this time.
pub(super) const LISTEN_MS: Millis = 3 * NOTICE_MS + NOTICE_MS / 2;
/// Most callers that are remembered.
const MOST_CALLERS: usize = 8;

/// A datagram, a greeting or a message from a node that knows another cluster than this node's.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClusterCall {
    /// The caller's peer address.
    pub(super) from: SocketAddr,
    pub(super) proof: CallerProof,
}

/// How surely a caller is an old member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CallerProof {
    /// It may have been given this address as a seed.
    #[default]
    None,
    /// It is a member that ran before this process did.
    IsOlder,
    /// Its cluster has had a member at this address.
    KnowsAddress,
}

#[derive(Debug, Default)]
pub(super) struct OldMembers {
    /// When the node founds its cluster. `None` until it has begun to listen.
    found_at: Option<Millis>,
    /// Calls with less proof do not count. Before the founding all do.
    least_proof: CallerProof,
    /// When each address has last called.
    callers: BTreeMap<SocketAddr, Millis>,
}

impl OldMembers {
    /// For a founder that has restarted. A stranger may be older than this process, too.
    pub(super) fn after_restart() -> OldMembers {
        OldMembers { least_proof: CallerProof::KnowsAddress, ..OldMembers::default() }
    }

    /// Returns whether the caller is new, and should be contacted now.
    pub(super) fn on_call(&mut self, now: Millis, call: ClusterCall) -> bool {
        if call.proof < self.least_proof {
            return false;
        }
        self.found_at = Some(now + SILENT_MS);
        self.callers.retain(|_, at| *at + SILENT_MS > now);
        let has_room = self.callers.len() < MOST_CALLERS || self.callers.contains_key(&call.from);
        has_room && self.callers.insert(call.from, now).is_none()
    }

    /// Returns when to look again, or `None` if the node founds its cluster now or has done so.
    pub(super) fn on_deadline(&mut self, now: Millis) -> Option<Millis> {
        if !self.has_founded() && *self.found_at.get_or_insert(now + LISTEN_MS) <= now {
            self.least_proof = CallerProof::IsOlder;
            self.callers.clear();
        }
        self.found_at.filter(|_| !self.has_founded())
    }

    pub(super) fn has_founded(&self) -> bool {
        self.least_proof > CallerProof::None
    }

    /// The addresses to ask for admission.
    pub(super) fn to_ask(&self) -> impl Iterator<Item = SocketAddr> {
        self.callers.keys().copied().filter(|_| !self.has_founded())
    }

    /// Whether an old member has lately called from this address, too late to prevent the founding.
    pub(super) fn came_late(&self, now: Millis, from: SocketAddr) -> bool {
        self.has_founded() && self.callers.get(&from).is_some_and(|at| at + SILENT_MS > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(port: u16, is_old: bool) -> ClusterCall {
        let proof = if is_old { CallerProof::IsOlder } else { CallerProof::None };
        ClusterCall { from: ([10, 0, 0, 1], port).into(), proof }
    }

    #[test]
    fn a_call_puts_the_founding_off_until_the_caller_has_been_silent_for_long() {
        let mut old = OldMembers::default();
        assert_eq!(old.on_deadline(100), Some(100 + LISTEN_MS));
        assert_eq!([old.on_call(200, call(1, false)), old.on_call(300, call(1, false))], [true, false]);
        assert_eq!(old.on_deadline(100 + LISTEN_MS), Some(300 + SILENT_MS));
        assert_eq!((old.to_ask().count(), old.came_late(500, call(1, false).from)), (1, false));
        assert_eq!(old.on_deadline(300 + SILENT_MS), None);
        assert!(old.has_founded() && old.to_ask().next().is_none());
    }

    #[test]
    fn after_the_founding_only_old_members_count_and_few_are_remembered() {
        let mut old = OldMembers::default();
        assert_eq!([old.on_deadline(0), old.on_deadline(LISTEN_MS)], [Some(LISTEN_MS), None]);
        assert!(!old.on_call(1000, call(1, false)) && !old.came_late(1000, call(1, false).from));
        assert_eq!((1..100).filter(|&port| old.on_call(1000, call(port, true))).count(), MOST_CALLERS);
        assert_eq!([1000, 1000 + SILENT_MS].map(|now| old.came_late(now, call(1, true).from)), [true, false]);
        assert!(old.on_call(1000 + SILENT_MS, call(99, true)), "silent callers make room");
        assert_eq!(old.on_deadline(1000 + SILENT_MS), None);
    }
}
