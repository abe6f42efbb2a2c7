//! Removes old backups, and then the pieces that nothing needs. It runs only after a backup has succeeded.
//!
//! It takes no lock. A backup writes its lease, then checks that its base is still listed, and removes the lease only
//! after its manifest is written. A reader does the same with the backup that it reads. So this order misses no user of
//! a piece:
//!
//! ```text
//!   remove manifests ─▶ list pieces ─▶ read manifests ─▶ read leases ─▶ read manifests again ─▶ remove pieces
//! ```
//!
//! If it cannot tell what some backup needs, it removes no piece.

use std::collections::{BTreeSet, HashSet};

use super::format::{LEASES, LeaseNote, ObjectFault, PIECES, RemoteManifest, run_of};
use super::lease::{ABANDONED, lease_object};
use super::place::BackupPlace;
use super::shelf::{BackupShelf, manifest_object, read_contents, read_note};
use crate::refusal::Refusal;

const DAY_MS: u64 = 24 * 3600 * 1000;

/// Which backups stay. Without any number, all do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RetentionRule {
    /// So many of the newest.
    pub(super) last: Option<u32>,
    /// The newest of each of so many days in UTC that have one.
    pub(super) daily: Option<u32>,
}

impl RetentionRule {
    /// The backups that go, of a list that has the oldest first. The newest of each cluster always stays, and so do
    /// its newest one with keys, and the last one before each loss.
    fn outdated(self, backups: &[(String, RemoteManifest)]) -> Vec<&str> {
        let (mut days, mut sources, mut outdated) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
        let mut filled = BTreeSet::new();
        for (nth, (name, manifest)) in (0..).zip(backups.iter().rev()) {
            let is_daily = days.insert(manifest.made / DAY_MS) && days.len() as u64 <= self.daily.unwrap_or(0).into();
            let is_last_with_keys = manifest.keys > 0 && filled.insert(&manifest.source);
            let is_last = sources.insert((&manifest.source, manifest.losses))
                || is_last_with_keys
                || nth < self.last.unwrap_or(0);
            outdated.extend((self != RetentionRule::default() && !is_daily && !is_last).then_some(&**name));
        }
        outdated
    }

    /// Runs under the lease of the run that has made the backup `made`. Returns how many backups it has removed.
    pub(super) fn apply(self, place: &dyn BackupPlace, run: u64, made: &str) -> Result<usize, Refusal> {
        let shelf = BackupShelf::read(place)?;
        let outdated = Vec::from_iter(self.outdated(&shelf.backups).into_iter().filter(|name| *name != made));
        outdated.iter().rev().try_for_each(|name| place.remove(&manifest_object(name)))?;
        let (pieces, mut needed) = (place.list(PIECES)?, NeededPieces::default());
        needed.add_listed(place)?;
        let running = needed.add_leased(place, run)?;
        needed.add_listed(place)?;
        let is_free = |object: &str| run_of(object).is_some_and(|run| !running.contains(&run));
        for piece in pieces.iter().filter(|piece| is_free(&piece.name) && !needed.0.contains(&piece.name)) {
            place.remove(&piece.name)?;
        }
        Ok(outdated.len())
    }
}

/// The names of their objects.
#[derive(Default)]
struct NeededPieces(HashSet<String>);

fn unknown(place: &dyn BackupPlace, object: &str, fault: ObjectFault, note: &str) -> Refusal {
    let (object, note) = (place.shown(object), place.shown(note));
    Refusal::new(format!("{object} {fault}, so it is unknown which pieces are needed; to give that up, remove {note}"))
}

impl NeededPieces {
    /// Adds those of a backup, which the object `note` names.
    fn add(&mut self, place: &dyn BackupPlace, manifest: &RemoteManifest, note: &str) -> Result<(), Refusal> {
        if self.0.insert(manifest.contents.object()) {
            match read_contents(place, manifest)? {
                Ok(contents) => self.0.extend(contents.pieces.iter().map(|piece| piece.name.object())),
                // Another retention has removed that backup.
                Err(ObjectFault::Missing) if note.starts_with(LEASES) || place.read(note, 1)?.is_none() => {}
                Err(fault) => return Err(unknown(place, &manifest.contents.object(), fault, note)),
            }
        }
        Ok(())
    }

    fn add_listed(&mut self, place: &dyn BackupPlace) -> Result<(), Refusal> {
        let shelf = BackupShelf::read(place)?;
        if let Some((name, fault)) = shelf.faulty.first() {
            return Err(unknown(place, &manifest_object(name), *fault, &manifest_object(name)));
        }
        shelf.backups.iter().try_for_each(|(name, manifest)| self.add(place, manifest, &manifest_object(name)))
    }

    /// Adds the bases of the other runs that are under way, and returns those runs. Removes abandoned leases.
    fn add_leased(&mut self, place: &dyn BackupPlace, own: u64) -> Result<Vec<u64>, Refusal> {
        let (leases, mut running) = (place.list(LEASES)?, Vec::new());
        let now = leases.iter().find(|lease| lease.name == lease_object(own)).and_then(|lease| lease.written);
        for lease in &leases {
            let Some(run) = run_of(&lease.name).filter(|run| *run != own) else { continue };
            if now.zip(lease.written).is_some_and(|(now, written)| now > written + ABANDONED) {
                place.remove(&lease.name)?;
                continue;
            }
            running.push(run);
            match read_note(place, &lease.name)? {
                Ok(LeaseNote { base: Some(base) }) => self.add(place, &base, &lease.name)?,
                Ok(LeaseNote { base: None }) | Err(ObjectFault::Missing) => {}
                Err(fault) => return Err(unknown(place, &lease.name, fault, &lease.name)),
            }
        }
        Ok(running)
    }
}

#[cfg(test)]
mod tests {
    use super::super::format::PieceName;
    use super::*;

    #[test]
    fn the_newest_stay_and_one_of_each_day_and_of_each_cluster() {
        let contents = PieceName { run: 0, number: 0, bytes: 0, sum: String::new(), tag: String::new() };
        let backup = |name: &str| {
            let (source, made) = (name[..1].to_owned(), name[1..2].parse::<u64>().unwrap() * DAY_MS);
            let contents = contents.clone();
            let (number, losses, keys, bytes, sent, seed) = Default::default();
            (name.to_owned(), RemoteManifest { number, source, losses, made, keys, bytes, sent, seed, contents })
        };
        // The cluster, the day, and a letter.
        let all = ["x1a", "x1b", "y1c", "y2a", "y2b", "y7a", "y7b", "y7c"].map(backup);
        let outdated = |last, daily| RetentionRule { last, daily }.outdated(&all).join(" ");
        assert_eq!(outdated(None, None), "");
        assert_eq!(outdated(Some(1), None), "y7b y7a y2b y2a y1c x1a");
        assert_eq!(outdated(Some(2), Some(2)), "y7a y2a y1c x1a");
        assert_eq!(outdated(None, Some(9)), "y7b y7a y2a x1a");
    }
}
