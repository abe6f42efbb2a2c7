//! The lease of a backup that is being made or read. Retention leaves alone the pieces that its holder writes, and
//! those of the backup that it names.
//!
//! A thread renews it. Others take it for abandoned after [`ABANDONED`] by the clock of the place, and its holder gives
//! up after half of that time without a renewal.

use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use super::format::{LEASES, LeaseNote, write_note};
use super::place::BackupPlace;
use crate::refusal::Refusal;

pub(super) const ABANDONED: Duration = Duration::from_secs(600);
const RENEWAL: Duration = Duration::from_secs(30);
const UNPOISONED: &str = "no thread panics with it";

/// Dropping it ends the lease.
pub(super) struct BackupLease {
    /// When the last renewal began, by a clock that goes on while the machine sleeps; `None` once it was too late.
    renewed: Arc<Mutex<Option<SystemTime>>>,
    /// The thread removes the lease when the sender is gone.
    renewer: Option<(Sender<()>, JoinHandle<()>)>,
}

pub(super) fn lease_object(run: u64) -> String {
    format!("{LEASES}/{run:016x}")
}

fn is_recent(renewed: Option<SystemTime>) -> bool {
    renewed.is_some_and(|at| at.elapsed().unwrap_or_default() < ABANDONED / 2)
}

impl BackupLease {
    pub(super) fn take(place: &Arc<dyn BackupPlace>, run: u64, note: &LeaseNote) -> Result<BackupLease, Refusal> {
        let (place, object, note) = (place.clone(), lease_object(run), write_note(note));
        let renewed = Arc::new(Mutex::new(Some(SystemTime::now())));
        place.write(&object, &note)?;
        let ((working, ended), shared) = (channel(), renewed.clone());
        let thread = std::thread::spawn(move || {
            while ended.recv_timeout(RENEWAL) == Err(RecvTimeoutError::Timeout) {
                let began = SystemTime::now();
                if place.write(&object, &note).is_ok() {
                    let renewed = &mut *shared.lock().expect(UNPOISONED);
                    *renewed = is_recent(*renewed).then_some(began);
                }
            }
            // One that stays is abandoned later.
            _ = place.remove(&object);
        });
        Ok(BackupLease { renewed, renewer: Some((working, thread)) })
    }

    /// Fails if others may have taken the lease for abandoned at any time.
    pub(super) fn require(&self) -> Result<(), Refusal> {
        match is_recent(*self.renewed.lock().expect(UNPOISONED)) {
            true => Ok(()),
            false => Err(Refusal::new("this backup could not reach its place for minutes, or was stopped for so long")
                .with_hint("run it again")),
        }
    }
}

impl Drop for BackupLease {
    fn drop(&mut self) {
        if let Some((working, thread)) = self.renewer.take() {
            drop(working);
            _ = thread.join();
        }
    }
}
