//! The room that a client's node makes for the long reply of work which runs on a primary.
//!
//! Work names the longest reply that it has room for. A primary undoes work with a longer one, and tells its length.
//! The work then waits for its core's [window](crate::cluster::requests::ReplyWindow) and for memory, and is sent
//! again. A script remembers its long replies, so that it seldom runs twice.

use std::time::{Duration, Instant};

use futures_channel::oneshot;
use gridkv_net::budget::{MemoryNeed, Reservation, Urgency};

use crate::cluster::requests::WINDOW_BYTES;
use crate::cores::CoreRc;
use crate::data::atomic::ReplyAllowance;
use crate::executor;

/// Work waits for memory until it is so old, but at least for the second time. It looks again after the third.
const PATIENCE: (Duration, Duration, Duration) =
    (Duration::from_secs(5), Duration::from_millis(100), Duration::from_millis(2));

/// A share of a core's window, until it is dropped.
struct WindowShare {
    core: CoreRc,
    bytes: usize,
    /// Set while it stands in line.
    admission: Option<oneshot::Receiver<()>>,
}

impl WindowShare {
    async fn take(core: &CoreRc, bytes: usize) -> WindowShare {
        let mut share = WindowShare { core: core.clone(), bytes, admission: None };
        if !core.reply_window.borrow_mut().try_enter(bytes) {
            let (tell, told) = oneshot::channel();
            core.reply_window.borrow_mut().wait(bytes, tell);
            // The sender is dropped only with its core.
            _ = share.admission.insert(told).await;
            share.admission = None;
        }
        share
    }
}

impl Drop for WindowShare {
    fn drop(&mut self) {
        if self.admission.take().is_some_and(|mut told| told.try_recv() != Ok(Some(()))) {
            return;
        }
        let mut window = self.core.reply_window.borrow_mut();
        window.leave(self.bytes);
        while let Some((bytes, tell)) = window.admit() {
            if tell.send(()).is_err() {
                window.leave(bytes);
            }
        }
    }
}

pub(super) struct WorkReplyRoom {
    pub(super) allowance: ReplyAllowance,
    pub(super) reserved: Reservation,
    _share: Option<WindowShare>,
}

impl WorkReplyRoom {
    /// Takes nothing.
    pub(super) fn unreserved(allowance: ReplyAllowance) -> WorkReplyRoom {
        WorkReplyRoom { allowance, reserved: Reservation::default(), _share: None }
    }

    /// Waits for room for a reply of about so many bytes, to work that has begun at that time. One that
    /// `is_open_ended` takes the whole window, and may have any length.
    ///
    /// # Errors
    /// The text for the client.
    pub(super) async fn take(
        core: &CoreRc,
        (bytes, is_open_ended): (usize, bool),
        since: Instant,
    ) -> Result<WorkReplyRoom, String> {
        let (budget, need) = (core.state.borrow().mesh.budget().clone(), MemoryNeed::of(bytes));
        let mut reserved = Reservation::default();
        if !budget.could_grant(&reserved, need) {
            return Err(budget.refusal(&reserved, need));
        }
        let share = WindowShare::take(core, if is_open_ended { bytes.max(WINDOW_BYTES) } else { bytes }).await;
        let (until, mut wanted) = ((since + PATIENCE.0).max(Instant::now() + PATIENCE.1), None);
        while !budget.grant(&mut reserved, need, Urgency::Next) {
            if Instant::now() >= until {
                return Err(budget.refusal(&reserved, need));
            }
            wanted.get_or_insert_with(|| budget.want());
            executor::sleep(PATIENCE.2).await;
        }
        let allowance = if is_open_ended { ReplyAllowance::ANY } else { ReplyAllowance::at_least(bytes + bytes / 8) };
        Ok(WorkReplyRoom { allowance, reserved, _share: Some(share) })
    }
}
