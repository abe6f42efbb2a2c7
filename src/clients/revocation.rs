//! Which clients must go because the authority of their certificate is no longer trusted.
//!
//! TLS checks a certificate once, in the handshake. So after each change of the node's keys all open connections are
//! checked again, a few certificates at a time. The date of the connection counts: a certificate that has expired since
//! ends nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use gridkv_engine::Millis;
use gridkv_net::ring::{ConnId, RingPort};
use gridkv_net::trust::TlsKeys;

/// Different certificates that are checked in one call.
const CHECKS_AT_ONCE: usize = 8;

/// The progress of the check on one core.
#[derive(Debug, Default)]
pub(crate) struct Revocation {
    /// [`TlsKeys::changes`] when it began.
    changes: u64,
    /// With the time of their arrival.
    unchecked: Vec<(ConnId, Millis)>,
    /// By chain of certificates: the connections of one application share theirs.
    accepted: BTreeMap<Vec<u8>, bool>,
}

impl Revocation {
    /// Adds a connection that may have missed the check of another core.
    pub(crate) fn check_later(&mut self, id: ConnId, since: Millis) {
        self.unchecked.push((id, since));
    }

    /// Goes on with the check of the `open` connections. Returns those that must go.
    pub(crate) fn revoked(
        &mut self,
        keys: &TlsKeys,
        port: &RingPort<'_>,
        open: impl Iterator<Item = (ConnId, Millis)>,
    ) -> Vec<ConnId> {
        let changes = keys.changes();
        if changes != self.changes {
            *self = Revocation { changes, unchecked: open.collect(), accepted: BTreeMap::new() };
        }
        let (most, mut revoked) = (self.accepted.len() + CHECKS_AT_ONCE, Vec::new());
        self.unchecked.retain(|&(id, since)| {
            if self.accepted.len() == most {
                return true;
            }
            let check = || port.is_certified_by(id, keys, Duration::from_millis(since));
            let shown = port.certificates(id);
            if !shown.is_empty() && !*self.accepted.entry(shown).or_insert_with(check) {
                revoked.push(id);
            }
            false
        });
        if self.unchecked.is_empty() {
            self.accepted.clear();
        }
        revoked
    }
}
