//! The workloads. Each runs some clients on keys of its own, reads these keys at the end, and calls its judges.

mod bulky;
mod caches;
mod client;
mod documents;
mod groups;
mod lists;
mod messages;
mod private;
mod queries;
mod queues;
mod readers;
mod registers;
mod scans;
mod searches;
mod wake_ups;

use std::rc::Rc;

use crate::options::Workload;
use crate::stage::Stage;

/// The beginnings of the workloads' keys.
pub(crate) fn prefix(workload: Workload) -> &'static str {
    match workload {
        Workload::Lists => "list:",
        Workload::Registers => "register:",
        Workload::Groups => "group:",
        Workload::Private => "private:",
        Workload::Queues => "queue:",
        Workload::Messages => "log:",
        Workload::Caches => "cached:",
        Workload::Scans => "scanned:",
        Workload::Readers => "woken:",
        Workload::Searches => "searched:",
    }
}

pub(crate) async fn run(stage: Rc<Stage>, workload: Workload) {
    match workload {
        Workload::Lists => lists::run(&stage).await,
        Workload::Registers => registers::run(&stage).await,
        Workload::Groups => groups::run(&stage).await,
        Workload::Private => private::run(&stage).await,
        Workload::Queues => queues::run(&stage).await,
        Workload::Messages => messages::run(&stage).await,
        Workload::Caches => caches::run(&stage).await,
        Workload::Scans => scans::run(&stage).await,
        Workload::Readers => readers::run(&stage).await,
        Workload::Searches => searches::run(&stage).await,
    }
}
