//! Finds the parts of a cluster's backup in a folder, and decides whether they belong together and have all shards.
//!
//! The names of the subfolders mean nothing: each part's manifest says which one it is.

use std::fs;
use std::path::{Path, PathBuf};

use gridkv::StandInPart;
use gridkv_engine::disk::{BackupManifest, DataDirectory, DiskError};

use super::{DATA, refused, written};
use crate::refusal::Refusal;

/// How deep parts are looked for, to tell that they are misplaced: `NODE/data/backups/NAME`.
const DEEPEST: usize = 4;

/// The parts that were found, in the order of the manifest. They are of one backup, and there is at least one.
pub(crate) struct BackupParts(pub(crate) Vec<(PathBuf, BackupManifest)>);

impl BackupParts {
    /// The parts in the subfolders of `dir`, or `dir` itself if it is one. `None` if there is no part.
    pub(crate) fn find(dir: &Path) -> Result<Option<BackupParts>, Refusal> {
        let mut parts: Vec<(PathBuf, BackupManifest)> = Vec::new();
        for folder in folders(dir) {
            let Some(manifest) = BackupManifest::read(&folder).map_err(faulty)? else { continue };
            if let Some((other, first)) = parts.iter().find(|(_, first)| !first.is_of_same_backup(&manifest)) {
                let of = |path: &Path, of: &BackupManifest| format!("{} (made {})", path.display(), written(of.made));
                let (first, second) = (of(other, first), of(&folder, &manifest));
                return Err(Refusal::new(format!("{first} and {second} are parts of different backups"))
                    .with_hint("give each backup a folder of its own, with a subfolder for each of its parts"));
            }
            if let Some((other, _)) = parts.iter().find(|(_, known)| known.this == manifest.this) {
                let (first, second, node) = (other.display(), folder.display(), &manifest.parts[manifest.this]);
                return Err(Refusal::new(format!("{first} and {second} are both the part of {node}"))
                    .with_hint("remove one of them, and copy each node's part once"));
            }
            parts.push((folder, manifest));
        }
        if let Some(deeper) = parts.is_empty().then(|| deeper_part(dir, DEEPEST)).flatten() {
            let (dir, deeper) = (dir.display(), deeper.display());
            return Err(Refusal::new(format!("{deeper} is a part of a cluster's backup, but no subfolder of {dir}"))
                .with_hint("move all parts directly into one folder, and name that folder"));
        }
        parts.sort_by_key(|(_, manifest)| manifest.this);
        Ok((!parts.is_empty()).then_some(BackupParts(parts)))
    }

    fn lacks(&self, part: usize) -> bool {
        self.0.iter().all(|(_, manifest)| manifest.this != part)
    }

    /// Says which parts are missing, if any is.
    pub(crate) fn missing(&self) -> Option<String> {
        let nodes = &self.0[0].1.parts;
        let missing = Vec::from_iter((0..nodes.len()).filter(|part| self.lacks(*part)).map(|part| &*nodes[part]));
        let (all, names) = (nodes.len(), missing.join(", "));
        (!missing.is_empty())
            .then(|| format!("this backup of a cluster has {all} parts; missing are those of: {names}"))
    }

    /// The replicas that have the shards of the missing parts, each shard once. Refuses the backup if a shard has none.
    pub(crate) fn stand_ins(&self) -> Result<Vec<StandInPart>, Refusal> {
        let mut lacking = Vec::from_iter(self.0[0].1.shards.iter().map(|(part, ..)| self.lacks(*part)));
        let mut stand_ins = Vec::new();
        for (folder, manifest) in &self.0 {
            if lacking.contains(&true) {
                let mut part = StandInPart::open(folder, manifest).map_err(faulty)?;
                for (has, lacks) in part.has_shards.iter_mut().zip(&mut lacking) {
                    (*has, *lacks) = (*has && *lacks, *lacks && !*has);
                }
                stand_ins.extend(part.has_shards.contains(&true).then_some(part));
            }
        }
        let Some(first) = lacking.iter().position(|lacks| *lacks) else { return Ok(stand_ins) };
        let count = lacking.iter().filter(|lacks| **lacks).count();
        let why = format!("; the others lack {count} shards as of the backup's moment, such as shard {first}");
        self.require_all().map(|()| stand_ins).map_err(|refusal| Refusal { message: refusal.message + &why, ..refusal })
    }

    /// Refuses a backup that lacks a part.
    pub(crate) fn require_all(&self) -> Result<(), Refusal> {
        let Some(missing) = self.missing() else { return Ok(()) };
        Err(Refusal::new(missing).with_hint(
            "copy the backup's folder of each node into a subfolder of one folder, and name that folder. If a part is \
             lost, `gridkv-node restore PART NEW` makes a directory of one node's own copies, which `import` takes",
        ))
    }

    /// When the backup was made.
    pub(crate) fn made(&self) -> String {
        written(self.0[0].1.made)
    }
}

/// Whether `dir` has parts as subfolders.
pub(super) fn are_gathered_in(dir: &Path) -> bool {
    !BackupManifest::is_in(dir) && !folders(dir).is_empty()
}

/// Whether `dir` is one of several parts.
pub(super) fn has_siblings(dir: &Path) -> bool {
    BackupManifest::read(dir).is_ok_and(|manifest| manifest.is_some_and(|manifest| manifest.parts.len() > 1))
}

fn folders(dir: &Path) -> Vec<PathBuf> {
    if BackupManifest::is_in(dir) {
        return vec![dir.to_owned()];
    }
    // The caller reports a directory that cannot be read.
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut folders: Vec<PathBuf> =
        entries.map(|entry| entry.path()).filter(|path| BackupManifest::is_in(path)).collect();
    folders.sort();
    folders
}

/// A part that lies so many levels below `dir` at most, and not in the directory of a node.
fn deeper_part(dir: &Path, levels: usize) -> Option<PathBuf> {
    if BackupManifest::is_in(dir) {
        return Some(dir.to_owned());
    }
    if levels == 0 || DataDirectory::exists(dir) || DataDirectory::exists(&dir.join(DATA)) {
        return None;
    }
    fs::read_dir(dir).ok()?.flatten().find_map(|entry| deeper_part(&entry.path(), levels - 1))
}

/// The refusal for a part that cannot be read.
pub(crate) fn faulty(error: DiskError) -> Refusal {
    match error {
        DiskError::Missing(_) | DiskError::Damaged { .. } => Refusal::new(error.to_string()).with_hint(COPY_AGAIN),
        error => refused(error),
    }
}

pub(super) const COPY_AGAIN: &str = "copy that part again, or use another backup";
