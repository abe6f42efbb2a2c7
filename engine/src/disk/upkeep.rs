//! The thread of a node that looks after the space of its data directory, each second: it removes the oldest history,
//! and takes the reserve again when there is room. Removing a large file takes long, so no core does it.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use super::{DataDirectory, DiskSpace};

const BETWEEN_ROUNDS: Duration = Duration::from_secs(1);

/// The running thread. Dropping it waits for its end.
#[derive(Debug)]
pub struct DiskUpkeep {
    running: Option<(Sender<()>, JoinHandle<()>)>,
}

impl DiskUpkeep {
    /// Does the first round, and starts the thread. History never takes the last `spared` bytes of the disk, nor more
    /// than half of those before them.
    ///
    /// # Errors
    /// If no thread can be started.
    pub fn start(place: &Arc<DataDirectory>, spared: u64) -> io::Result<DiskUpkeep> {
        round(place, spared);
        let ((stop, stopped), theirs) = (channel(), place.clone());
        let thread = place.writer_cpus().spawn("gridkv-upkeep".to_owned(), move || {
            while stopped.recv_timeout(BETWEEN_ROUNDS) == Err(RecvTimeoutError::Timeout) {
                round(&theirs, spared);
            }
        })?;
        Ok(DiskUpkeep { running: Some((stop, thread)) })
    }
}

impl Drop for DiskUpkeep {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

fn round(place: &DataDirectory, spared: u64) {
    let (now, kept) = (SystemTime::now(), place.history.kept());
    // After the clock was set back, a step is from the future.
    let age = |made| now.duration_since(made).unwrap_or_else(|ahead| ahead.duration());
    while place.history.remove_oldest(|made| age(made) >= kept || is_too_large(place.space(), spared)) {}
    place.keep_reserve();
}

fn is_too_large(space: DiskSpace, spared: u64) -> bool {
    space.history > space.free.saturating_sub(spared)
}
