//! Which commands of a connection wait while clients are paused.

use gridkv_engine::command::{CommandId, Spec};

use super::{PausedCommands, Session};

impl Session {
    /// Whether its next command, or a held one, waits for the end of a pause.
    pub fn is_paused(&self) -> bool {
        self.is_paused | self.held.is_paused
    }

    /// Whether it reads no further command.
    pub fn is_closing(&self) -> bool {
        self.closing
    }

    /// Whether a command must wait for the end of a pause.
    #[cold]
    pub(super) fn meets_pause(&mut self, spec: &Spec, paused: PausedCommands) -> bool {
        let mut queued =
            self.transaction.multi.iter().filter(|_| spec.id == CommandId::EXEC).flat_map(|multi| &multi.queue);
        self.is_paused = !(self.client.is_primary || self.client.is_at_sentinel)
            && (paused.include(spec) || queued.any(|step| paused.include(step.spec)));
        self.is_paused
    }
}
