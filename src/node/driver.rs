//! Chooses the I/O driver of a node, and starts the threads of its cores with it.
//!
//! All cores have the same driver. With [`Io::Auto`] that is io_uring if every core really gets its executor and its
//! ring: locked memory is shared by all processes of a user, so no limit tells in advance whether it is enough.
//! Otherwise the threads end before they have any data, and new ones start on `poll`.

use gridkv_net::ring::{Io, Ring, RingConfig};
use rustix::process::Resource;

use crate::clients::connections::ring_config;
use crate::config::settings::IoChoice;
use crate::error::{ConfigError, StartError};
use crate::executor::NO_URING_EXECUTOR;
use crate::node::platform::raise;
use crate::node::system::SmallPages;
use crate::node::threads::ExecutorThread;
use crate::{Config, Error};

/// Locked memory that an executor on io_uring needs to start.
const LOCKED_MEMORY: u64 = 512 << 10;
/// The oldest kernel with everything that the socket ring uses of io_uring.
const KERNEL: (u32, u32) = (6, 1);

/// Starts a thread for each of `cpus`, and logs which driver they have.
///
/// # Errors
/// The driver that the configuration demands cannot run here, or the system refuses a thread.
pub(crate) fn start_threads(config: &Config, cpus: &[Option<usize>]) -> Result<(Vec<ExecutorThread>, IoChoice), Error> {
    let (threads, io, reason) = match config.io {
        Io::Poll => (threads(config, cpus, Io::Poll)?, Io::Poll, "set by `io`".to_owned()),
        Io::IoUring => (on_io_uring(config, cpus)?, Io::IoUring, "set by `io`".to_owned()),
        _ => match on_io_uring(config, cpus) {
            Ok(threads) => (threads, Io::IoUring, "this machine allows it".to_owned()),
            Err(why) => (threads(config, cpus, Io::Poll)?, Io::Poll, why.to_string()),
        },
    };
    tracing::info!("I/O driver {io}: {reason}");
    Ok((threads, IoChoice { io, reason }))
}

fn on_io_uring(config: &Config, cpus: &[Option<usize>]) -> Result<Vec<ExecutorThread>, Error> {
    if let Some(why) = NO_URING_EXECUTOR {
        let error = ConfigError::new("io", format!("this program cannot use io_uring: {why}"));
        return Err(error.with_hint("set it to `auto`").into());
    }
    check_kernel(&rustix::system::uname().release().to_string_lossy())?;
    let locked = raise(Resource::Memlock, LOCKED_MEMORY);
    // A small ring is the only check that covers seccomp, sysctl and kernel. The executor would panic instead.
    let probe = Ring::new(RingConfig { entries: 8, buffers: 2, buffer_len: 4096, max_connections: 1 }).map(drop);
    if locked < LOCKED_MEMORY && !matches!(probe, Err(gridkv_net::ring::RingError::Forbidden { .. })) {
        return Err(StartError::LockedMemory { limit: locked, needed: LOCKED_MEMORY }.into());
    }
    probe?;
    let _small_pages = SmallPages::only();
    threads(config, cpus, Io::IoUring)
}

fn threads(config: &Config, cpus: &[Option<usize>], io: Io) -> Result<Vec<ExecutorThread>, Error> {
    let ring = config.needs_ring().then(|| ring_config(&config.limits));
    let start = |(core, cpu): (usize, &Option<usize>)| {
        ExecutorThread::start(&format!("{}-{core}", config.thread_name), core, *cpu, io, ring.clone())
    };
    cpus.iter().enumerate().map(start).collect()
}

fn check_kernel(release: &str) -> Result<(), StartError> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(|part| part.parse().unwrap_or(0));
    let version = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0));
    if version < KERNEL { Err(StartError::KernelTooOld { release: release.to_owned() }) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernels_are_compared_by_number() {
        for release in ["6.1.0", "6.10.3-generic", "6.1", "7.0.0-rc1", "10.2"] {
            assert_eq!(check_kernel(release), Ok(()), "{release}");
        }
        for release in ["6.0.9", "5.15.0-105-generic", "4.19", "", "unknown"] {
            assert_eq!(check_kernel(release), Err(StartError::KernelTooOld { release: release.into() }));
        }
    }
}
