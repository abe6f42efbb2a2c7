//! How long a coordinated read tries again when other clients hold the memory for its reply.
//!
//! A session waits for such memory before its request runs. Over several cores, only the run shows how much is needed.
//!
//! Not here: the wait of a session (`clients/memory.rs`).

use std::time::{Duration, Instant};

use gridkv_engine::command::{AtomicRole, Flags, Spec};
use gridkv_net::budget::RoomWanted;
use gridkv_net::errors::{ErrorCause, error_in};
use gridkv_net::ring::ConnId;

use crate::clients::memory::LONGEST_WAIT_MS;
use crate::clock::random_seed;
use crate::cores::CoreRc;

/// Since when the first call of a batch waits. While it wants room, clients that stall are closed sooner.
#[derive(Default)]
pub(super) struct RoomWait(Option<(Instant, Option<RoomWanted>)>);

impl RoomWait {
    /// The pause before the next try of a command with this reply. `None` if its client gets the reply.
    pub(super) fn pause_after(
        &mut self,
        (core, conn): (&CoreRc, ConnId),
        spec: &Spec,
        reply: &[u8],
    ) -> Option<Duration> {
        let waiting = self.0.take();
        let is_read = spec.flags.contains(Flags::READONLY) && spec.atomic_role() != AtomicRole::Script;
        let cause = error_in(reply).filter(|_| is_read).map(ErrorCause::of)?;
        (cause == ErrorCause::ClientMemory { is_held_by_others: true }).then_some(())?;
        let since = waiting.as_ref().map_or_else(Instant::now, |(since, _)| *since);
        let waited = Some(since.elapsed()).filter(|it| *it < Duration::from_millis(LONGEST_WAIT_MS))?;
        // Its own earlier replies may hold the room, and it must not have its own client closed.
        let is_ahead = core.connections.borrow_mut().as_mut().is_some_and(|all| all.has_output(conn));
        self.0 = Some((since, (!is_ahead).then(|| core.state.borrow().mesh.budget().want())));
        // Reads that come back together may each get the room for one part, and none for all.
        Some((Duration::from_millis(2) + waited / 8) * (random_seed() % 64) as u32 / 64)
    }
}
