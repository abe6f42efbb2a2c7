//! Takes the place of `uring` in a build without its executor. None can be made, so nothing else here is ever called.

use std::future::Future;
use std::os::fd::OwnedFd;
use std::time::Duration;

use gridkv_net::sleeper::Sleeper;

pub(super) use {NoExecutor as UringExecutor, NoQueue as UringQueue, NoReader as EventfdReader};

const WHY: &str = "it needs Linux, and a build with the feature `glommio` or `glommio-ng`";
/// Why this build cannot run on io_uring.
pub(crate) const WHY_ABSENT: Option<&str> = Some(WHY);
const NO_EXECUTOR: &str = "tasks and timers are used only inside an executor";

pub(crate) enum NoExecutor {}

impl NoExecutor {
    pub(super) fn new() -> Result<NoExecutor, String> {
        NoExecutor::preempted_after(Duration::ZERO)
    }

    pub(super) fn preempted_after(_: Duration) -> Result<NoExecutor, String> {
        Err(WHY.to_owned())
    }

    pub(super) fn run(&self, _: impl Future<Output = ()>) {
        match *self {}
    }
}

pub(super) fn spawn(_: impl Future<Output = ()>) {
    unreachable!("{NO_EXECUTOR}")
}

pub(super) async fn sleep(_: Duration) {
    unreachable!("{NO_EXECUTOR}")
}

pub(super) struct NoReader;

pub(super) fn sleeper(_: OwnedFd) -> (Sleeper, NoReader) {
    unreachable!("{NO_EXECUTOR}")
}

#[derive(Clone, Copy)]
pub(super) enum NoQueue {}

impl NoQueue {
    pub(super) fn background() -> NoQueue {
        unreachable!("{NO_EXECUTOR}")
    }

    pub(super) fn spawn(self, _: impl Future<Output = ()>) {
        match self {}
    }
}
