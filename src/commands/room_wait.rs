//! How long a coordinated read tries again when other clients hold the memory for its reply.
//!
//! A session waits for such memory before its request runs. Over several cores, only the run shows how much is needed.
//!
//! Not here: the wait of a session (`clients/memory.rs`).

use std::time::{Duration, Instant};

use gridkv_engine::command::{AtomicRole, Flags, Spec};
use gridkv_net::budget::{ClientBudget, RoomWanted};

use crate::clients::memory::LONGEST_WAIT_MS;
use crate::clock::random_seed;
use crate::cores::CoreRc;

/// Since when the first call of a batch waits. Clients that hold memory and stall are closed meanwhile.
#[derive(Default)]
pub(super) struct RoomWait(Option<(Instant, RoomWanted)>);

impl RoomWait {
    /// The pause before the next try of a command with this reply. `None` if its client gets the reply.
    pub(super) fn pause_after(&mut self, core: &CoreRc, spec: &Spec, reply: &[u8]) -> Option<Duration> {
        let waiting = self.0.take();
        let is_read = spec.flags.contains(Flags::READONLY) && spec.atomic_role() != AtomicRole::Script;
        (is_read && ClientBudget::blames_others(reply)).then_some(())?;
        let waiting = waiting.unwrap_or_else(|| (Instant::now(), core.state.borrow().mesh.budget().want()));
        let waited = Some(waiting.0.elapsed()).filter(|it| *it < Duration::from_millis(LONGEST_WAIT_MS))?;
        self.0 = Some(waiting);
        // Reads that come back together may each get the room for one part, and none for all.
        Some((Duration::from_millis(2) + waited / 8) * (random_seed() % 64) as u32 / 64)
    }
}
