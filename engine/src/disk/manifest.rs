//! The manifest of a cluster's backup: which node's part has each shard. Every part gets one, as its last file.
//!
//! ```text
//!   format = 1
//!   cluster = 3436707645712405516
//!   id = 77301823                 of the backup; the same in all parts
//!   made = 1798362216000
//!   this = 0                      the part that has this file
//!   part 10.0.0.1:7380            a line for each part, from part 0 on
//!   shard 0 4 1520                a line for each shard: its part, and the term and index of its last record
//!   checksum = 912384712          of all lines before
//! ```
//!
//! A part has its node's other copies too. They are of other moments, so only the named part counts for a shard.
//!
//! Not here: how the nodes agree on the moment, and the files of a part (`backup.rs`).

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

use super::{DiskError, backup, number_in, reopen, write_whole};
use crate::Millis;

const FILE: &str = "manifest";
const FORMAT: u64 = 1;
const CHECKSUM: &str = "checksum = ";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupManifest {
    /// The number of the cluster.
    pub cluster: u64,
    /// A random number of this backup.
    pub id: u64,
    /// When it was made.
    pub made: Millis,
    /// The part that has this manifest; an index into `parts`.
    pub this: usize,
    /// The peer address of each part's node.
    pub parts: Vec<String>,
    /// For each shard: its part, and the term and the index of its last record.
    pub shards: Vec<(usize, u64, u64)>,
}

impl BackupManifest {
    /// The text of the file.
    pub fn text(&self) -> String {
        let BackupManifest { cluster, id, made, this, .. } = self;
        let mut text = format!("format = {FORMAT}\ncluster = {cluster}\nid = {id}\nmade = {made}\nthis = {this}\n");
        text.extend(self.parts.iter().map(|node| format!("part {node}\n")));
        text.extend(self.shards.iter().map(|(part, term, index)| format!("shard {part} {term} {index}\n")));
        format!("{text}{CHECKSUM}{}\n", xxh3_64(text.as_bytes()))
    }

    /// Reads a text; `None` if it is not what [`BackupManifest::text`] wrote.
    pub fn parse(text: &str) -> Option<BackupManifest> {
        let lines = |word: &'static str| text.lines().filter_map(move |line| line.strip_prefix(word));
        let shard = |line: &str| {
            let mut words = line.split(' ');
            Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?, words.next()?.parse().ok()?))
        };
        let manifest = BackupManifest {
            cluster: number_in(text, "cluster")?,
            id: number_in(text, "id")?,
            made: number_in(text, "made")?,
            this: number_in(text, "this")?.try_into().ok()?,
            parts: lines("part ").map(str::to_owned).collect(),
            shards: lines("shard ").map(shard).collect::<Option<_>>()?,
        };
        let last_part = manifest.shards.iter().map(|shard| shard.0).fold(manifest.this, usize::max);
        (last_part < manifest.parts.len() && manifest.text() == text).then_some(manifest)
    }

    /// The manifest in a folder; `None` if the folder is no part of a cluster's backup.
    ///
    /// # Errors
    /// [`DiskError`]: it is damaged, of a later format, or belongs to other files than those beside it.
    pub fn read(part: &Path) -> Result<Option<BackupManifest>, DiskError> {
        let (path, list) = (part.join(FILE), part.join(backup::LIST));
        let text = match fs::read(&path) {
            Ok(text) => String::from_utf8_lossy(&text).into_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(DiskError::io("reading", &path)(error)),
        };
        if let Some(format) = number_in(&text, "format").filter(|format| *format != FORMAT) {
            let why = format!("its format is {format}, but this version reads only format {FORMAT}");
            return Err(DiskError::Layout { path, why });
        }
        let damaged = |why| DiskError::damaged(&path, 0, why);
        let manifest = BackupManifest::parse(&text).ok_or_else(|| damaged("it is not what was written"))?;
        let list = fs::read_to_string(&list).map_err(|error| match error.kind() {
            ErrorKind::NotFound => DiskError::Missing(list.clone()),
            _ => DiskError::io("reading", &list)(error),
        })?;
        let shards = usize::from(reopen(part)?.keyspace().shards.get());
        if number_in(&list, "made") != Some(manifest.made) || shards != manifest.shards.len() {
            return Err(damaged("it belongs to another backup than the files beside it"));
        }
        Ok(Some(manifest))
    }

    /// Whether a folder has a manifest, whole or not.
    pub fn is_in(part: &Path) -> bool {
        part.join(FILE).is_file() && (part.join(backup::LIST).is_file() || part.join("layout").is_file())
    }

    /// Writes the manifest into the folder of a part.
    ///
    /// # Errors
    /// [`DiskError`] if the file cannot be written.
    pub fn write(&self, part: &Path) -> Result<(), DiskError> {
        write_whole(&part.join(FILE), &self.text())
    }

    /// Whether the other manifest is one of the same backup.
    pub fn is_of_same_backup(&self, other: &BackupManifest) -> bool {
        *self == BackupManifest { this: self.this, ..other.clone() }
    }

    /// For each shard, whether it is read from this part.
    pub fn own_shards(&self) -> Vec<bool> {
        self.shards.iter().map(|shard| shard.0 == self.this).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_survives_its_text_and_no_changed_or_cut_text_is_read() {
        let parts = vec!["10.0.0.1:7380".to_owned(), "[::1]:7380".to_owned()];
        let manifest =
            BackupManifest { cluster: 7, id: 8, made: 9, this: 1, parts, shards: vec![(1, 2, 3), (0, 4, 5)] };
        let text = manifest.text();
        assert_eq!(BackupManifest::parse(&text).as_ref(), Some(&manifest));
        assert_eq!(manifest.own_shards(), [true, false]);
        for at in 0..text.len() {
            let mut changed = text.clone().into_bytes();
            changed[at] ^= 1;
            assert_eq!(BackupManifest::parse(&String::from_utf8_lossy(&changed)), None, "{at}");
            assert_eq!(BackupManifest::parse(&text[..at]), None, "{at}");
        }
        assert_eq!(BackupManifest::parse(&BackupManifest { this: 2, ..manifest }.text()), None);
    }
}
