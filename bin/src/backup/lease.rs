//! The lease of a backup that is being made. Retention leaves its pieces alone, and those of the backup that it builds
//! on.
//!
//! A thread renews it. Others take it for abandoned after [`ABANDONED`] by the clock of the place, and its holder gives
//! up after half of that time without a renewal.

use std::sync::Mutex;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, SystemTime};

use super::format::{LEASES, LeaseNote, write_note};
use super::place::BackupPlace;
use crate::refusal::Refusal;

pub(super) const ABANDONED: Duration = Duration::from_secs(600);
const RENEWAL: Duration = Duration::from_secs(30);

/// See the file's head.
pub(super) struct BackupLease {
    /// When the last renewal began, by a clock that goes on while the machine sleeps; `None` once it was too late.
    renewed: Mutex<Option<SystemTime>>,
}

pub(super) fn lease_object(run: u64) -> String {
    format!("{LEASES}/{run:016x}")
}

impl BackupLease {
    /// Runs some work under a lease.
    pub(super) fn during<T>(
        place: &dyn BackupPlace,
        (run, note): (u64, &LeaseNote),
        work: impl FnOnce(&BackupLease) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let (object, note) = (&lease_object(run), &write_note(note));
        let lease = &BackupLease { renewed: Mutex::new(Some(SystemTime::now())) };
        place.write(object, note)?;
        let result = std::thread::scope(|threads| {
            let (_working, ended) = channel::<()>();
            threads.spawn(move || {
                while ended.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
                    let began = SystemTime::now();
                    if place.write(object, note).is_ok() {
                        let renewed = lease.require().ok().map(|()| began);
                        *lease.renewed.lock().expect("no thread panics with it") = renewed;
                    }
                }
            });
            work(lease)
        });
        // One that stays is abandoned later.
        _ = place.remove(object);
        result
    }

    /// Fails if others may have taken the lease for abandoned at any time.
    pub(super) fn require(&self) -> Result<(), Refusal> {
        let renewed = *self.renewed.lock().expect("no thread panics with it");
        match renewed.is_some_and(|at| at.elapsed().unwrap_or_default() < ABANDONED / 2) {
            true => Ok(()),
            false => Err(Refusal::new("this backup could not reach its place for minutes, or was stopped for so long")
                .with_hint("run it again")),
        }
    }
}
