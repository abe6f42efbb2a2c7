//! Reads the backups of a place: their list, and the pieces of one. Whatever it returns has passed its checksum.

use std::path::Path;

use super::format::{
    self, BackupContents, LONGEST_NOTE, MANIFESTS, OWNER, ObjectFault, PIECES, PieceName, PlaceOwner, RemoteManifest,
    is_backup_name,
};
use super::place::{self, BackupPlace};
use crate::refusal::Refusal;

const LATEST: &str = "latest";

/// What an object has, or why it is of no use. An error is one of the place.
pub(super) type ObjectRead<T> = Result<Result<T, ObjectFault>, Refusal>;

/// Splits `PLACE`, `PLACE/latest` or `PLACE/NAME` into the place and the name. `None` if it is a path of another kind.
pub(crate) fn locate(address: &str) -> Option<(&str, &str)> {
    let whole = address.trim_end_matches('/');
    let (place, name) = match whole.rsplit_once('/').unwrap_or((".", whole)) {
        (place, name) if (name == LATEST || is_backup_name(name)) && place != "s3:/" => (place, name),
        _ => (address, LATEST),
    };
    let has = |place: &str, name: &str| Path::new(place).join(name).exists();
    let is_place = |place: &&str| has(place, OWNER) || has(place, PIECES) && has(place, MANIFESTS);
    match place::is_url(address) {
        true => Some((place, name)),
        false if is_place(&address) => Some((address, LATEST)),
        // The path of a manifest names its backup, too.
        false => [place].into_iter().chain(place.strip_suffix("/backups")).find(is_place).map(|place| (place, name)),
    }
}

/// Refuses the address of a new backup that is probably a slip, or that [`locate`] would take for a backup.
pub(super) fn require_place(address: &str) -> Result<(), Refusal> {
    let last = address.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let (why, hint) = match () {
        () if last == LATEST || is_backup_name(last) => {
            (format!("`{last}` names a backup, and --to needs a place"), "leave that part of the address out")
        }
        () if address.starts_with("s3:") && !place::is_url(address) => {
            ("--to would be a folder of this machine".into(), "write s3://BUCKET/PREFIX, with two slashes")
        }
        () if address.starts_with('~') => ("--to would be a folder named with `~`".into(), "write the whole path"),
        () => return Ok(()),
    };
    Err(Refusal::new(why).with_hint(hint))
}

/// The backups that a place has.
#[derive(Default)]
pub(super) struct BackupShelf {
    /// With their names, the oldest first.
    pub(super) backups: Vec<(String, RemoteManifest)>,
    /// Those whose manifests cannot be used.
    pub(super) faulty: Vec<(String, ObjectFault)>,
}

pub(super) fn manifest_object(name: &str) -> String {
    format!("{MANIFESTS}/{name}")
}

pub(super) fn read_note<T: serde::de::DeserializeOwned>(place: &dyn BackupPlace, object: &str) -> ObjectRead<T> {
    Ok(place.read(object, LONGEST_NOTE)?.ok_or(ObjectFault::Missing).and_then(|note| format::read_note(&note.bytes)))
}

pub(super) fn read_piece(place: &dyn BackupPlace, name: &PieceName, seed: u64) -> ObjectRead<Vec<u8>> {
    let Some(piece) = place.read(&name.object(), name.bytes.saturating_add(1))? else {
        return Ok(Err(ObjectFault::Missing));
    };
    Ok(Some(piece.bytes).filter(|bytes| format::sum_of(bytes, seed) == name.sum).ok_or(ObjectFault::Damaged))
}

pub(super) fn read_contents(place: &dyn BackupPlace, manifest: &RemoteManifest) -> ObjectRead<BackupContents> {
    let parse = |piece: Vec<u8>| serde_json::from_slice(&format::block_of(&piece, 0)?).ok();
    Ok(read_piece(place, &manifest.contents, manifest.seed)?.and_then(|it| parse(it).ok_or(ObjectFault::Damaged)))
}

/// The refusal for an object that a backup needs.
pub(super) fn faulty(place: &dyn BackupPlace, object: &str, fault: ObjectFault) -> Refusal {
    Refusal::new(format!("{} {fault}", place.shown(object)))
        .with_hint("copy it again, or use another backup; `gridkv-node backups` lists them")
}

impl BackupShelf {
    pub(super) fn read(place: &dyn BackupPlace) -> Result<BackupShelf, Refusal> {
        let mut shelf = BackupShelf::default();
        for object in place.list(MANIFESTS)? {
            let name = &object.name[MANIFESTS.len() + 1..];
            if is_backup_name(name) {
                match read_note(place, &object.name)? {
                    Ok(manifest) => shelf.backups.push((name.to_owned(), manifest)),
                    // Retention has just removed it.
                    Err(ObjectFault::Missing) => {}
                    Err(fault) => shelf.faulty.push((name.to_owned(), fault)),
                }
            }
        }
        shelf.backups.sort_by_key(|(name, manifest)| (manifest.number, manifest.made, name.clone()));
        shelf.faulty.sort_by_key(|(name, _)| name.clone());
        Ok(shelf)
    }

    /// The newest backup of the place's owner, or else of anybody. Those of another cluster may have been copied here,
    /// and have their own numbers.
    pub(super) fn take_latest(&mut self, place: &dyn BackupPlace) -> Result<Option<(String, RemoteManifest)>, Refusal> {
        if let Ok(PlaceOwner { source }) = read_note(place, OWNER)? {
            self.backups.sort_by_key(|(_, manifest)| manifest.source == source);
        }
        Ok(self.backups.pop())
    }

    /// Finds the backup of a name, or the latest. An older one never stands in for one that is damaged.
    pub(super) fn find(place: &dyn BackupPlace, name: &str) -> Result<(String, RemoteManifest), Refusal> {
        let none = |what: &str| {
            Refusal::new(format!("{} has no backup{what}", place.shown("")))
                .with_hint("check the address; `gridkv-node backups` lists those of a place")
        };
        if name != LATEST {
            return match read_note(place, &manifest_object(name))? {
                Ok(manifest) => Ok((name.to_owned(), manifest)),
                Err(ObjectFault::Missing) => Err(none(&format!(" {name}"))),
                Err(fault) => Err(faulty(place, &manifest_object(name), fault)),
            };
        }
        let mut shelf = BackupShelf::read(place)?;
        let latest = shelf.take_latest(place)?;
        match shelf.faulty.pop().filter(|(name, _)| latest.as_ref().is_none_or(|(latest, _)| latest < name)) {
            Some((name, fault)) => Err(faulty(place, &manifest_object(&name), fault)),
            None => latest.ok_or_else(|| none("")),
        }
    }
}
