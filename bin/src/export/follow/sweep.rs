//! Reconciles the target after a reset or a flush: walks its keys, and removes those that the source lacks.
//!
//! It runs between batches, when no copy is under way. The source is asked as it is now, which is later than the
//! cursor. That is enough: the feed will replace a key that the source has made since, and remove one that it has lost.
//! For the same reason a sweep may also run ahead of a copy, to make room for it.

use super::commands::is_draft;
use super::progress::ExportProgress;
use super::source::ExportSource;
use super::target::ExportTarget;
use crate::server::{DatabaseKey, ServerCommand, ServerFault};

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
        if !self.remove_some(source, target, progress, |key| slots.contains(&gridkv::slot_of(&key.name)))? {
            target.ledger.position.unswept = None;
            target.commit(Vec::new())?;
        }
        Ok(())
    }

    /// Removes the next keys that `may_go`, and that the source lacks. Returns false if it has seen all keys.
    pub(super) fn remove_some(
        &mut self,
        source: &mut ExportSource,
        target: &mut ExportTarget,
        progress: &mut ExportProgress,
        may_go: impl Fn(&DatabaseKey) -> bool,
    ) -> Result<bool, ServerFault> {
        if self.place.is_none() {
            target.link.read_facts()?;
            (progress.swept, progress.removed) = (0, 0);
        }
        let (databases, cursor) = self.place.get_or_insert_with(|| (target.link.facts.databases(), 0));
        let Some(&database) = databases.last() else { return Ok(false) };
        let (next, mut keys) = target.link.scan(database, *cursor)?;
        progress.swept += keys.len();
        keys.retain(may_go);
        let surplus = source.lacking(keys)?;
        if !surplus.is_empty() {
            source.confirm_reads()?;
        }
        surplus.iter().for_each(|key| target.ledger.forget(key));
        target.commit(surplus.iter().map(|key| ServerCommand::on(key, "UNLINK", &[])).collect())?;
        progress.removed += surplus.len();
        *cursor = next;
        databases.pop_if(|_| next == 0);
        Ok(true)
    }
}

/// How many keys of one database the source lacks. If that is nearly all, `SWAPDB` may have moved them to another.
fn lacking_after_swap(source: &mut ExportSource, keys: Vec<DatabaseKey>) -> Result<usize, ServerFault> {
    let mut least = source.lacking(keys.clone())?.len();
    for database in source.link.facts.databases() {
        if 10 * least > 9 * keys.len() {
            let moved = keys.iter().map(|key| DatabaseKey { database, name: key.name.clone() });
            least = least.min(source.lacking(moved.collect())?.len());
        }
    }
    Ok(least)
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
        if let Some(missing) = (lacking_after_swap(source, keys)? * all).checked_div(asked) {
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
