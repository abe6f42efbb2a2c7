//! Reconciles the target after a reset or a flush: walks its keys, and removes those that the source lacks.
//!
//! It runs between batches, when no copy is under way. The source is asked as it is now, which is later than the
//! cursor. That is enough: the feed will replace a key that the source has made since, and remove one that it has lost.

use super::commands::is_draft;
use super::progress::ExportProgress;
use super::source::ExportSource;
use super::target::ExportTarget;
use crate::server::{ServerCommand, ServerFault};

/// Where a sweep is. It outlasts a connection, but a cursor holds only for one process of the target.
#[derive(Default)]
pub(super) struct TargetSweep {
    run_id: Option<String>,
    /// The databases that are left, and the cursor in the last of them.
    place: Option<(Vec<u32>, u64)>,
}

impl TargetSweep {
    pub(super) fn begin_again(&mut self) {
        self.place = None;
    }

    pub(super) fn on_connection(&mut self, target: &ExportTarget) {
        let run_id = target.link.facts.get("run_id").map(str::to_owned);
        if run_id.is_none() || run_id != self.run_id {
            *self = TargetSweep { run_id, place: None };
        }
    }

    /// Checks some keys, if the target must be swept.
    pub(super) fn step(
        &mut self,
        source: &mut ExportSource,
        target: &mut ExportTarget,
        progress: &mut ExportProgress,
    ) -> Result<(), ServerFault> {
        let Some(slots) = target.ledger.position.unswept.clone() else { return Ok(()) };
        if self.place.is_none() {
            target.link.read_facts()?;
            (progress.swept, progress.removed) = (0, 0);
        }
        let (databases, cursor) = self.place.get_or_insert_with(|| (target.link.facts.databases(), 0));
        let Some(&database) = databases.last() else {
            target.ledger.position.unswept = None;
            return target.commit(Vec::new()).map(drop);
        };
        let (next, mut keys) = target.link.scan(database, *cursor)?;
        progress.swept += keys.len();
        keys.retain(|key| slots.contains(&gridkv::slot_of(&key.name)));
        let surplus = source.lacking(keys)?;
        if !surplus.is_empty() {
            source.confirm_reads()?;
        }
        surplus.iter().for_each(|key| target.ledger.forget(key));
        target.commit(surplus.iter().map(|key| ServerCommand::on(key, "UNLINK", &[])).collect())?;
        progress.removed += surplus.len();
        *cursor = next;
        databases.pop_if(|_| next == 0);
        Ok(())
    }
}

/// Refuses a reset after which the source lacks nearly all of a sample of the target's keys. The source may have
/// restarted without its data, and the target then has the only copy.
pub(super) fn refuse_emptying(source: &mut ExportSource, target: &mut ExportTarget) -> Result<(), ServerFault> {
    let (mut known, mut lacking) = (0, 0);
    target.link.read_facts()?;
    for database in target.link.facts.databases() {
        let (mut cursor, mut keys) = target.link.scan(database, 0)?;
        while keys.is_empty() && cursor != 0 {
            (cursor, keys) = target.link.scan(database, cursor)?;
        }
        let listed = keys.len();
        keys.retain(|key| !is_draft(key));
        // Each sample stands for its whole database.
        let (all, asked) = (target.link.facts.keys_of(database).max(listed), keys.len());
        if let Some(missing) = (source.lacking(keys)?.len() * all).checked_div(asked) {
            (known, lacking) = (known + all, lacking + missing);
        }
    }
    if 10 * lacking <= 9 * known {
        return Ok(());
    }
    let (source, target) = (&source.link.address, &target.link.address);
    Err(ServerFault::lasting(
        format!("the feed was reset, and {source} lacks about {lacking} of {known} keys of {target}, which keeps them"),
        "the source may have lost its data, or be another one; if the target is to lose them too, add --allow-emptying",
    ))
}
