//! When a connection waits: with a blocking command, or because clients are paused.
//!
//! A blocking command begins when all earlier replies are in, and nothing behind it runs before its own. Commands of a
//! transaction do not pass here, so they never wait.
//!
//! Not here: the wait itself ([`Backplane::block`]).

use gridkv_engine::command::{Flags, Property, Spec, blocking};

use super::replies::Loudness;
use super::{Backplane, CommandOutcome, Session};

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
            _ if self.client.is_primary => false,
            (PausedCommands::All, _) => spec.name != "client|unpause" && !spec.flags.contains(Flags::NO_AUTH),
            (_, Some(multi)) if spec.name == "exec" => multi.queue.iter().any(|step| may_write(step.spec)),
            _ => may_write(spec),
        };
        self.is_paused
    }

    /// Handles a command that [awaits keys](Spec::awaits_keys). In a cluster, a read of streams in several shards
    /// goes the same way even without `BLOCK`.
    #[inline(never)]
    pub(super) fn block(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let keyspace = back.keyspace();
        let mut shards = spec.keys(args).map(|at| keyspace.shard(keyspace.locate(args[at])));
        let is_spread = back.may_overtake() && shards.next().is_some_and(|first| shards.any(|shard| shard != first));
        if self.client.is_primary || !back.can_block() || !is_spread && !blocking::may_wait(spec, args) {
            return self.route(spec, args, loudness, back, out);
        }
        if self.replies.open() > 0 {
            return CommandOutcome::Later;
        }
        let slot = self.replies.wait(self.client.protocol, loudness);
        self.barrier = Some(slot);
        back.block(slot, &self.client, spec, args);
        CommandOutcome::Done
    }
}
