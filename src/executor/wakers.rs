//! Cuts other threads off from a glommio executor before its eventfd is closed.
//!
//! A waker of glommio 0.9 may write to that eventfd, from any thread and at any later time. By then the number of the
//! descriptor may name a file. So tasks see wakers of ours, which reach those of glommio only while a fuse is whole.
//!
//! ```text
//!   any thread ── wake ──▶ FusedWaker ── fuse ──▶ glommio's waker ──▶ eventfd
//! ```
//!
//! Wake-ups share the lock of the fuse, so a running core never waits for it. Only [`WakerFuse::blow`] does.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, PoisonError, RwLock};
use std::task::{Context, Poll, Wake, Waker};

use super::BoxedWork;

/// Whether executors leave their eventfd open. The fork of glommio closes it, and needs no fuse.
pub(super) const LEAVES_EVENTFD: bool = cfg!(not(feature = "glommio-ng"));

/// Holds `true` once it is blown.
#[derive(Clone, Default)]
pub(super) struct WakerFuse(Arc<RwLock<bool>>);

impl WakerFuse {
    /// Waits for the wake-ups that are under way. Afterwards, the wakers behind this fuse do nothing.
    pub(super) fn blow(self) {
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = true;
    }
}

struct FusedWaker {
    inner: Waker,
    fuse: WakerFuse,
}

impl Wake for FusedWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let is_blown = self.fuse.0.read().unwrap_or_else(PoisonError::into_inner);
        if !*is_blown {
            self.inner.wake_by_ref();
        }
    }
}

impl Drop for FusedWaker {
    /// glommio wakes a task when its last waker is dropped.
    fn drop(&mut self) {
        let is_blown = self.fuse.0.read().unwrap_or_else(PoisonError::into_inner);
        let inner = std::mem::replace(&mut self.inner, Waker::noop().clone());
        if *is_blown {
            std::mem::forget(inner);
        } else {
            drop(inner);
        }
    }
}

/// The work of a task, with the waker that it sees. That waker keeps the task until the work ends or is dropped.
pub(super) struct FusedWork {
    work: BoxedWork,
    /// `None` if the work sees the waker of the executor.
    fuse: Option<WakerFuse>,
    /// Made at the first poll: a task of glommio has the same waker for its whole life.
    waker: Option<Waker>,
}

impl FusedWork {
    pub(super) fn new(work: BoxedWork, fuse: Option<WakerFuse>) -> FusedWork {
        FusedWork { work, fuse, waker: None }
    }
}

impl Future for FusedWork {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let FusedWork { work, fuse, waker } = self.get_mut();
        let Some(fuse) = fuse else { return work.as_mut().poll(cx) };
        let fused = || Arc::new(FusedWaker { inner: cx.waker().clone(), fuse: fuse.clone() }).into();
        work.as_mut().poll(&mut Context::from_waker(waker.get_or_insert_with(fused)))
    }
}
