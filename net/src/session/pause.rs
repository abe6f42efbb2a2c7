//! Which commands of a connection wait while clients are paused.

use gridkv_engine::command::{CommandId, Flags, Property, Spec};

use super::Session;

/// Which commands `CLIENT PAUSE` holds back. The stricter one is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum PausedCommands {
    /// Those that may write.
    Writes,
    /// All but those that are needed to end the pause.
    All,
}

/// Whether Redis counts a command as one that may write.
fn may_write(spec: &Spec) -> bool {
    spec.flags.contains(Flags::WRITE) || spec.has(Property::MAY_WRITE)
}

impl Session {
    /// Whether its next command waits for the end of a pause.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Whether it reads no further command.
    pub fn is_closing(&self) -> bool {
        self.closing
    }

    /// Whether a command must wait for the end of a pause.
    #[cold]
    pub(super) fn meets_pause(&mut self, spec: &Spec, paused: PausedCommands) -> bool {
        self.is_paused = match (paused, &self.multi) {
            _ if self.client.is_primary || self.client.is_at_sentinel => false,
            (PausedCommands::All, _) => spec.name != "client|unpause" && !spec.flags.contains(Flags::NO_AUTH),
            (_, Some(multi)) if spec.id == CommandId::EXEC => multi.queue.iter().any(|step| may_write(step.spec)),
            _ => may_write(spec),
        };
        self.is_paused
    }
}
