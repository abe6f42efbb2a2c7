//! What a connection keeps for `MULTI` and `WATCH`, and for an `EXEC` whose commands run one by one.
//!
//! Not here: those commands (`exec`).

use std::collections::VecDeque;

use gridkv_engine::database::Database;

use super::memory::PER_ARGUMENT;
use super::{Client, Dispatch};
use crate::request::packed::{QueuedCommand, Watched, WatchedState};
use crate::request::{CallEnd, RemoteAnswer};

#[derive(Debug, Default)]
pub(super) struct Multi {
    pub(super) queue: Vec<QueuedCommand>,
    /// The database of the next command to be queued.
    pub(super) database: Database,
    pub(super) bytes: usize,
    /// A command was refused, so EXEC will refuse all of them.
    pub(super) broken: bool,
    /// A write was queued behind a command that the cluster has failed.
    pub(super) is_behind_outage: bool,
}

/// A WATCH that waits for the versions of its keys.
#[derive(Debug)]
pub(super) struct Watching {
    pub(super) slot: u32,
    /// Number of missing versions.
    pub(super) missing: u32,
    /// Number of keys watched before it.
    pub(super) known: usize,
    /// The first error while reading a version.
    pub(super) failed: Option<Vec<u8>>,
}

/// What the session's own commands in a transaction can change. They run before it is known whether EXEC is aborted.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ClientChoices {
    database: Database,
    level: u32,
    names: [String; 3],
    flags: [bool; 2],
    is_ordered: Option<bool>,
}

impl ClientChoices {
    pub(super) fn of(client: &Client) -> ClientChoices {
        let names = [&client.name, &client.lib_name, &client.lib_ver].map(String::clone);
        ClientChoices {
            database: client.database,
            level: client.level,
            names,
            flags: [client.no_evict, client.no_touch],
            is_ordered: client.is_ordered,
        }
    }

    pub(super) fn restore(self, client: &mut Client, back: &mut impl Dispatch) {
        (client.database, client.level) = (self.database, self.level);
        [client.name, client.lib_name, client.lib_ver] = self.names;
        [client.no_evict, client.no_touch] = self.flags;
        client.is_ordered = self.is_ordered;
        back.set_level(self.level);
    }
}

/// Bytes that copies of these arguments take.
pub(super) fn bytes_of(args: &[impl AsRef<[u8]>]) -> usize {
    args.iter().map(|arg| arg.as_ref().len() + PER_ARGUMENT).sum()
}

#[derive(Debug, Default)]
pub(super) struct SessionTransaction {
    pub(super) multi: Option<Multi>,
    pub(super) watched: Vec<Watched>,
    pub(super) watched_bytes: usize,
    /// A WATCH that waits for versions.
    pub(super) watching: Option<Watching>,
    /// Set while an EXEC is pending that has changed the connection: what to return to if it is aborted.
    pub(super) before_exec: Option<Box<ClientChoices>>,
    /// The remaining commands of an EXEC that runs them one by one.
    pub(super) running: VecDeque<QueuedCommand>,
    pub(super) running_bytes: usize,
    /// Whether that transaction has a `CLIENT PAUSE`, and so would wait for itself.
    pub(super) is_pausing: bool,
}

impl SessionTransaction {
    #[inline]
    pub(super) fn held_bytes(&self) -> usize {
        self.multi.as_ref().map_or(0, |multi| multi.bytes) + self.running_bytes + self.watched_bytes
    }

    /// Whether that is the slot of a WATCH.
    #[inline]
    pub(super) fn awaits_versions(&self, slot: u32) -> bool {
        self.watching.as_ref().is_some_and(|watching| watching.slot == slot)
    }

    /// Takes the version of the watched key at this index. After the last one, returns how the WATCH has ended.
    pub(super) fn on_version(&mut self, index: u32, answer: &RemoteAnswer<'_>) -> Option<Result<(), Vec<u8>>> {
        let watching = self.watching.as_mut()?;
        if let CallEnd::Failed(text) = answer.end() {
            watching.failed.get_or_insert_with(|| text.to_vec());
        } else if let Some(key) = self.watched.get_mut(index as usize) {
            key.state = WatchedState::from_bytes(answer.bytes);
        }
        watching.missing -= 1;
        let Watching { known, failed, .. } = self.watching.take_if(|watching| watching.missing == 0)?;
        if failed.is_some() {
            // A key without a known version cannot be watched, so the whole WATCH fails.
            self.watched.truncate(known);
            self.watched_bytes = self.watched.iter().map(|key| bytes_of(&[&key.key])).sum();
        }
        Some(failed.map_or(Ok(()), Err))
    }

    pub(super) fn invariants(&self, has_barrier: bool) {
        assert!(
            has_barrier || self.watching.is_none() && self.before_exec.is_none(),
            "a WATCH or an EXEC that later commands depend on ends with its barrier"
        );
        assert!(self.watched_bytes == 0 || !self.watched.is_empty(), "memory for watched keys ends with them");
        assert!(self.running_bytes == 0 || !self.running.is_empty(), "memory for a transaction ends with its commands");
    }
}
