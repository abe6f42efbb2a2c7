//! Checks that a transport keeps the contract of [`Transport`](super::Transport). Call [`run`] from a test.
//!
//! The suite opens the transport on a few cores at 127.0.0.1, and drives them as a node does. Each
//! [check](ConformanceCheck) runs on every I/O driver that this machine allows. A transport that follows the cluster's
//! secret is checked without one and with one. It all takes a few seconds.
//!
//! The suite loses no packets, and does not see leaked memory.

mod checks;
mod ledger;
pub(super) mod rig;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use self::rig::{CheckOutcome, RigPlan};
use super::{TransportFactory, TransportSecurity};
use crate::ring::{Io, Ring, RingConfig};
use crate::trust::ClusterSecret;

/// The time for one check.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);

/// The checks, in their order. Each of them also verifies every byte, and the order of each pipe's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConformanceCheck {
    /// Many sends on several pipes at once arrive in order, in both directions.
    Order,
    /// Sends of any length arrive, from one byte to more than any buffer holds.
    Splits,
    /// A pipe arrives at the core that was dialled.
    RightCore,
    /// A core that does not run stops its sender within 128 MiB, holds up no other pipe, and gets all bytes later.
    StalledReader,
    /// Both ends get one `Closed`, whichever closes, and whenever.
    Closing,
    /// Ids of closed pipes and unknown ids have no effect, and no id is used again.
    StaleIds,
    /// Pipes and dials to a core that is gone can be closed, and its successor at the same port is reached.
    DeadPeer,
    /// A sleeping core is woken for each event.
    Waking,
    /// A core with idle pipes may sleep.
    Resting,
    /// Closed pipes leave no streams and descriptors.
    Leaks,
    /// With a secret: no byte passes to or from a node that has another one.
    Strangers,
    /// With a secret: pipes work in each step of its change, and those from before are outdated in the end.
    Rotation,
}

/// The first check that a transport has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the transport fails the check {check:?} on {}: {problem}", io.name())]
#[non_exhaustive]
pub struct ConformanceFailure {
    /// The check.
    pub check: ConformanceCheck,
    /// The driver on which it ran.
    pub io: Io,
    /// Whether the cores had a secret.
    pub has_secret: bool,
    /// What happened.
    pub problem: String,
}

/// Runs all checks on the transports of `factory`.
///
/// # Errors
/// The first check that fails, panics, or takes over 30 s. If a method of the transport blocks, its thread stays.
pub fn run(factory: impl TransportFactory) -> Result<(), ConformanceFailure> {
    run_within(Arc::new(factory), |_| PATIENCE)
}

fn run_within(
    factory: Arc<dyn TransportFactory>,
    patience: impl Fn(ConformanceCheck) -> Duration,
) -> Result<(), ConformanceFailure> {
    let secrets: &[bool] = match factory.security() {
        TransportSecurity::Open | TransportSecurity::Own => &[false],
        TransportSecurity::FollowsSecret => &[false, true],
        TransportSecurity::NeedsSecret => &[true],
    };
    let uring = Ring::with_io(RingConfig::default(), Io::IoUring).ok().map(|ring| ring.io());
    for io in [Io::Poll].into_iter().chain(uring) {
        for &has_secret in secrets {
            for (check, steps) in checks::ALL {
                let failed = |problem| ConformanceFailure { check, io, has_secret, problem };
                let secret = has_secret.then(ClusterSecret::random).transpose().map_err(|why| failed(why.problem))?;
                let plan = RigPlan { factory: factory.clone(), io, secret, until: Instant::now() + patience(check) };
                watched(2 * patience(check), move || steps(&plan)).map_err(failed)?;
            }
        }
    }
    Ok(())
}

/// Runs a check on a thread of its own, so that a transport which blocks or panics fails it.
fn watched(most: Duration, check: impl FnOnce() -> CheckOutcome + Send + 'static) -> CheckOutcome {
    let (tell, told) = channel();
    std::thread::spawn(move || tell.send(check()));
    told.recv_timeout(most).map_err(|error| match error {
        RecvTimeoutError::Timeout => "a method of the transport blocks",
        RecvTimeoutError::Disconnected => "the transport has panicked",
    })?
}
