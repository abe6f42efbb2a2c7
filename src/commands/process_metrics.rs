//! The metrics `process_…`, under the names that Prometheus's client libraries give them.
//!
//! They are about the whole process, with the application that may embed the node. A value that the system does not
//! tell is left out.

use std::fs;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::process::{Resource, getrlimit};

use crate::clock::unix_ms;
use crate::commands::info::Process;
use crate::metrics::{MetricKind, MetricsPage};

const DESCRIPTORS: &str = "/proc/self/fd";
/// Descriptors that are counted between two turns of the core.
const STEP: u64 = 256;

/// Adds them to the page of a node that has run for `uptime`.
pub(super) async fn write(page: &mut MetricsPage, uptime: Duration) {
    let process = Some(Process::read()).filter(|process| process.threads > 0);
    if let Some(process) = process {
        let seconds = format!("{:.2}", process.cpu_user + process.cpu_system);
        page.single(
            "process_cpu_seconds_total",
            MetricKind::Counter,
            "CPU time used, in user and system mode.",
            seconds,
        );
    }
    let gauges = [
        ("process_resident_memory_bytes", "Memory of the process that is in RAM.", process.map(|it| it.rss_bytes)),
        ("process_virtual_memory_bytes", "Address space of the process.", process.map(|it| it.virtual_bytes)),
        ("process_virtual_memory_max_bytes", "Limit of that address space.", getrlimit(Resource::As).current),
        ("process_threads", "Threads of the process.", process.map(|it| it.threads)),
        ("process_open_fds", "Open file descriptors.", open_descriptors().await),
        ("process_max_fds", "Limit of open file descriptors.", getrlimit(Resource::Nofile).current),
        ("process_start_time_seconds", "When the process started, in Unix time.", Some(start_time(process, uptime))),
    ];
    for (name, help, value) in gauges {
        if let Some(value) = value {
            page.single(name, MetricKind::Gauge, help, value);
        }
    }
}

/// Found once, because rules take each change for a restart. If a sandbox hides the time of the boot, it is the node's.
fn start_time(process: Option<Process>, uptime: Duration) -> u64 {
    static STARTED: OnceLock<u64> = OnceLock::new();
    let of_process = || {
        let system = fs::read_to_string("/proc/stat").ok()?;
        let boot: u64 = system.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
        Some(boot + process?.started_after_boot as u64)
    };
    *STARTED.get_or_init(|| of_process().unwrap_or_else(|| (unix_ms() / 1000).saturating_sub(uptime.as_secs())))
}

async fn open_descriptors() -> Option<u64> {
    // From Linux 6.2 on the size of the folder is their number.
    let mut count = fs::metadata(DESCRIPTORS).ok()?.len();
    if count == 0 {
        // The listing has a descriptor of its own.
        for _ in fs::read_dir(DESCRIPTORS).ok()?.skip(1) {
            count += 1;
            if count.is_multiple_of(STEP) {
                futures_lite::future::yield_now().await;
            }
        }
    }
    Some(count)
}
