//! Checks that this machine can run the node before anything starts, so that the error can explain what is missing.
//!
//! The checks follow the order in which an operator would meet the problems: cores, open files, ports
//! (io_uring: `driver`). Limits that the process may raise are raised. If an ending process still holds a port
//! or directory, the start waits for it ([`Patience`]). Later errors of a core are only those that nobody could
//! foresee here.
//!
//! This module only reads the machine. [`CoreSet::choose`] chooses the cores, and the checks are functions of the
//! values read.

use std::cell::RefCell;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use gridkv_net::ring::{LocalSocket, PortClaim, probe_peer_port, probe_port};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::Error;
use crate::clients::connections::MOST_PAGES;
use crate::config::{Config, format_ranges, parse_ranges};
use crate::error::StartError;
use crate::node::system::CAN_PIN;

#[cfg(doc)]
use crate::config::CoreSet;

/// Open files of the process besides clients and cores: standard streams, the loader, a log.
const FILES_OF_PROCESS: u64 = 32;
/// Open files of a core: the executor's three rings and their eventfds, the socket ring, signals, two listeners.
const FILES_PER_CORE: u64 = 24;

/// How long a start waits for resources that another process holds.
const PATIENCE: Duration = Duration::from_secs(5);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(10);

/// Checks the machine against the configuration, raises limits where possible, and chooses the cores: for each,
/// the CPU to pin it to, or none.
///
/// Lowers `limits.max_connections`, with a warning, if the limit on open files requires it.
///
/// # Errors
/// [`Error::Start`]: the first thing that is missing, and how to get it.
pub(crate) fn prepare(config: &mut Config) -> Result<Vec<Option<usize>>, Error> {
    let (online, allowed) = cpus()?;
    // The standard library also reads the quota of the control group and its parents.
    let granted = std::thread::available_parallelism().map_or(allowed.len(), |count| count.get());
    let mut cpus = config.choose_cores(&online, &allowed, granted)?;
    if !CAN_PIN {
        cpus.fill(None);
    }
    let shards = u32::from(config.shards.get());
    if cpus.len() > shards as usize {
        return Err(StartError::TooFewShards { cores: cpus.len(), shards }.into());
    }
    if granted < cpus.len() && !config.oversubscribe {
        tracing::warn!(
            cores = cpus.len(),
            granted,
            "the control group grants less CPU time than the chosen cores can use, so cores will be throttled; choose \
             fewer cores"
        );
    }

    let serves = config.serves_clients() || config.http.is_some();
    let wanted = if serves { u64::from(config.limits.max_connections) } else { 0 };
    let own = FILES_OF_PROCESS + FILES_PER_CORE * cpus.len() as u64;
    let pages = if config.http.is_some() { u64::from(MOST_PAGES) } else { 0 };
    let files = raise(Resource::Nofile, own + pages + wanted);
    // HTTP has places of its own, unless the limit leaves almost nothing.
    let of_clients = files.saturating_sub(pages).max(files.min(own + 1));
    let connections = connections_within(of_clients, own, cpus.len(), wanted)?;
    if connections < wanted {
        tracing::warn!(
            max_connections = wanted,
            open_files = files,
            "the limit on open files allows only {connections} connections; to allow all of them, raise it (`ulimit -n {}`)",
            own + pages + wanted
        );
        config.limits.max_connections = connections as u32;
    }
    Ok(cpus)
}

/// How long a start waits for ports and directories of a killed process, or of a closed node in this process. The
/// kernel releases a ring and its sockets only some time after the process has ended.
///
/// All waits of a start end at the same moment, because a process releases everything at once.
#[derive(Debug)]
pub(crate) struct Patience {
    until: Instant,
    claims: RefCell<Vec<PortClaim>>,
}

impl Patience {
    pub(crate) fn new() -> Patience {
        Patience { until: Instant::now() + PATIENCE, claims: RefCell::default() }
    }

    /// Repeats `attempt` while another process holds what it needs. Logs that once.
    pub(crate) fn wait_for<T>(&self, mut attempt: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let mut told = false;
        loop {
            match attempt() {
                Err(Error::Start(error)) if error.is_held() && Instant::now() < self.until => {
                    if !told {
                        tracing::info!("{error}; waiting for it, up to {} s", PATIENCE.as_secs());
                        told = true;
                    }
                    std::thread::sleep(PAUSE);
                }
                outcome => return outcome,
            }
        }
    }

    /// Waits until the address is free to listen on. Port 0 becomes a free port.
    ///
    /// # Errors
    /// [`StartError::AddressInUse`], [`StartError::Listen`].
    pub(crate) fn port(&self, addr: SocketAddr) -> Result<SocketAddr, Error> {
        self.wait_for(|| self.claim(probe_port(addr)?))
    }

    /// Waits until no other process has this UDP port. Other problems show when it is used.
    ///
    /// # Errors
    /// [`StartError::QuicPortInUse`].
    pub(crate) fn udp_port(&self, addr: SocketAddr) -> Result<(), Error> {
        let is_taken =
            || std::net::UdpSocket::bind(addr).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse);
        self.wait_for(|| {
            if addr.port() != 0 && is_taken() { Err(StartError::QuicPortInUse { addr }.into()) } else { Ok(()) }
        })
    }

    /// Listens on a Unix socket, as soon as no other process does.
    ///
    /// # Errors
    /// [`StartError::UnixSocket`].
    pub(crate) fn local_socket(&self, path: &Path, mode: u32) -> Result<LocalSocket, Error> {
        self.wait_for(|| {
            LocalSocket::bind(path, mode).map_err(|error| {
                let is_in_use = error.kind() == std::io::ErrorKind::AddrInUse;
                StartError::UnixSocket { path: path.to_owned(), cause: error.to_string(), is_in_use }.into()
            })
        })
    }

    fn claim(&self, found: SocketAddr) -> Result<SocketAddr, Error> {
        self.claims.borrow_mut().push(PortClaim::new(found)?);
        Ok(found)
    }

    /// What keeps other nodes from the ports that were found. To be held as long as the node runs.
    pub(crate) fn into_claims(self) -> Vec<PortClaim> {
        self.claims.into_inner()
    }

    /// The same for an address for peers, which use the port with TCP and UDP.
    ///
    /// # Errors
    /// As [`Patience::port`].
    pub(crate) fn peer_port(&self, addr: SocketAddr) -> Result<SocketAddr, Error> {
        self.wait_for(|| self.claim(probe_peer_port(addr)?))
    }
}

/// The online CPUs, and those of them that this process may use, both ascending.
fn cpus() -> Result<(Vec<usize>, Vec<usize>), Error> {
    let mask = core_affinity::get_core_ids();
    let mask = mask.ok_or_else(|| Error::os("reading the CPU affinity mask", std::io::Error::last_os_error()))?;
    let allowed: Vec<usize> = mask.into_iter().map(|cpu| cpu.id).collect();
    // If /sys is hidden, only the mask is known.
    let online = fs::read_to_string("/sys/devices/system/cpu/online")
        .ok()
        .and_then(|list| parse_ranges(list.trim()).ok())
        .unwrap_or_else(|| allowed.clone());
    let allowed: Vec<usize> = allowed.into_iter().filter(|cpu| online.contains(cpu)).collect();
    tracing::debug!(online = format_ranges(&online), allowed = format_ranges(&allowed), "cores of this machine");
    Ok((online, allowed))
}

/// Raises a soft limit to `wanted`, or as far as the hard limit allows. Returns the new limit.
pub(super) fn raise(resource: Resource, wanted: u64) -> u64 {
    let limit = getrlimit(resource);
    let (soft, hard) = (limit.current.unwrap_or(u64::MAX), limit.maximum.unwrap_or(u64::MAX));
    if soft >= wanted {
        return soft;
    }
    let reachable = wanted.min(hard);
    let raised =
        reachable > soft && setrlimit(resource, Rlimit { current: Some(reachable), maximum: limit.maximum }).is_ok();
    if raised { reachable } else { soft }
}

/// How many of the `wanted` connections fit into a limit on open files, besides the node's `own` files.
fn connections_within(files: u64, own: u64, cores: usize, wanted: u64) -> Result<u64, StartError> {
    let room = files.saturating_sub(own);
    if files < own || (room == 0 && wanted > 0) {
        return Err(StartError::OpenFiles { limit: files, needed: own + wanted.min(1), cores });
    }
    Ok(room.min(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_files_bound_the_connections() {
        assert_eq!(connections_within(20_000, 80, 2, 10_000), Ok(10_000));
        assert_eq!(connections_within(1024, 80, 2, 10_000), Ok(944));
        assert_eq!(connections_within(80, 80, 2, 0), Ok(0));
        for files in [80, 79, 0] {
            let needed = 81;
            let refused = connections_within(files, 80, 2, 10_000);
            assert_eq!(refused, Err(StartError::OpenFiles { limit: files, needed, cores: 2 }));
        }
    }

    #[test]
    fn this_machine_has_cores() {
        let (online, allowed) = cpus().unwrap();
        assert!(!allowed.is_empty() && allowed.iter().all(|cpu| online.contains(cpu)));
    }

    #[test]
    fn a_soft_limit_is_raised_to_what_was_asked_or_to_the_hard_one() {
        let limit = getrlimit(Resource::Nofile);
        let hard = limit.maximum.unwrap_or(u64::MAX);
        let soft = limit.current.unwrap_or(u64::MAX);
        assert_eq!(raise(Resource::Nofile, 1), soft, "never lowered");
        let wanted = (soft + 1).min(hard);
        assert!(raise(Resource::Nofile, wanted) >= wanted.min(hard));
    }
}
