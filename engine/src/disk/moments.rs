//! Reads the files of one node of a cluster so that each shard can end at a moment of its own. Changes no file.
//!
//! A log has the changes of one *turn* of its core in one or several frames, and only the last has a time. Turns are
//! numbered in the order of reading, and a shard can end after any of them.
//!
//! Not here: choosing those ends (`gridkv_cluster::spanning::cut`).

use std::cell::{Cell, RefCell};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::checksum::read_checked;
use super::entries::read_wanted;
use super::history::former_cold_files;
use super::read::{ReadingHooks, replay_with, shard_of};
use super::restore::{contents, go_back};
use super::{DataDirectory, DiskError, reopen, require_whole, write_whole};
use crate::Millis;
use crate::hash::{Keyspace, ShardId};
use crate::hlc::Hlc;
use crate::journal::{JournalChange, ShardNote};
use crate::store::Store;

/// What [`StoredNode::replay`] shows.
#[derive(Clone, Copy, Debug)]
pub enum StoredItem<'a> {
    /// A change of this shard.
    Change(ShardId, JournalChange<'a>),
    /// See [`ShardNote`].
    Note(ShardNote<'a>),
    /// The turn of this number ends, at this time.
    EndOfTurn(u64, Millis),
}

/// A directory of links, which is removed with this.
#[derive(Debug)]
struct LinkFolder(PathBuf);

impl Drop for LinkFolder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[derive(Debug)]
pub struct StoredNode {
    place: Arc<DataDirectory>,
    /// The lengths of the files that count, if they are not those of the directory.
    ends: Option<Vec<(String, u64)>>,
    _links: Option<LinkFolder>,
}

impl StoredNode {
    /// Those of a backup, or of a directory that no node uses.
    ///
    /// # Errors
    /// [`DiskError`]: it is in use, or a file is missing or damaged.
    pub fn open(dir: &Path) -> Result<StoredNode, DiskError> {
        require_whole(dir)?;
        Ok(StoredNode { place: Arc::new(reopen(dir)?), ends: None, _links: None })
    }

    /// Those of a backup, with what its logs have behind its moment.
    ///
    /// # Errors
    /// [`DiskError`]: a file is missing or damaged.
    pub fn with_tails(backup: &Path) -> Result<StoredNode, DiskError> {
        let ends = contents(backup)?.1.into_keys().map(|name| (name, u64::MAX)).collect();
        Ok(StoredNode { ends: Some(ends), ..StoredNode::open(backup)? })
    }

    /// Those of a backup and of its history whose snapshots are older than a moment. It makes the directory `links`.
    ///
    /// # Errors
    /// The same, and if the history does not reach that far.
    pub fn since(backup: &Path, moment: Millis, links: PathBuf) -> Result<StoredNode, DiskError> {
        require_whole(backup)?;
        let backup = &std::path::absolute(backup).map_err(DiskError::io("finding", backup))?;
        let (_, mut files) = contents(backup)?;
        go_back(backup, &mut files, moment)?;
        for (name, path) in former_cold_files(backup) {
            files.entry(name.to_string()).or_insert((path, None));
        }
        DirBuilder::new().mode(0o700).create(&links).map_err(DiskError::io("making", &links))?;
        let (links, mut ends) = (LinkFolder(links), Vec::new());
        for (name, (path, length)) in files {
            let found = fs::metadata(&path).map_err(|_| DiskError::Missing(path.clone()))?.len();
            if length.is_some_and(|length| found < length) {
                return Err(DiskError::damaged(&path, found, "it is shorter than when the backup was made"));
            }
            symlink(&path, links.0.join(&name)).map_err(DiskError::io("linking", &path))?;
            ends.extend(length.map(|length| (name, length)));
        }
        write_whole(&links.0.join("layout"), &read_checked(&backup.join("layout"))?)?;
        Ok(StoredNode { place: Arc::new(reopen(&links.0)?), ends: Some(ends), _links: Some(links) })
    }

    /// The mapping of keys to shards.
    pub fn keyspace(&self) -> Keyspace {
        self.place.keyspace
    }

    /// Where they are read.
    pub fn dir(&self) -> &Path {
        self.place.dir()
    }

    /// Shows all that a start would read.
    ///
    /// # Errors
    /// [`DiskError`]: a file is damaged, or `look` has found a note that makes no sense.
    pub fn replay(&self, look: impl FnMut(StoredItem<'_>) -> Result<(), &'static str>) -> Result<(), DiskError> {
        let (look, turn) = (RefCell::new(look), Cell::new(0));
        let show = |item: StoredItem<'_>| (look.borrow_mut())(item);
        let turns = &|time: Hlc| _ = show(StoredItem::EndOfTurn(turn.replace(turn.get() + 1), time.millis()));
        let hooks = ReadingHooks { ends: self.ends.as_deref(), notes: &mut |it| show(StoredItem::Note(it)), turns };
        replay_with(&self.place, hooks, |source, change| {
            let shard = shard_of(self.keyspace(), &change);
            if source.shards.has(shard) {
                _ = show(StoredItem::Change(ShardId(shard), change));
            }
            Ok(())
        })
        .map(drop)
    }

    /// A store with each change that `is_wanted` wants of its shard, after `notes` has seen all notes before it.
    ///
    /// # Errors
    /// [`DiskError`]: a file is damaged.
    pub fn read_by_notes(
        &self,
        mut notes: impl FnMut(ShardNote<'_>) -> Result<(), &'static str>,
        is_wanted: impl Fn(u16) -> bool,
    ) -> Result<Store, DiskError> {
        let hooks = ReadingHooks { ends: self.ends.as_deref(), notes: &mut notes, turns: &|_| {} };
        read_wanted(&self.place, hooks, is_wanted)
    }

    /// A store with the shards that have a last turn. Its other shards mean nothing. A shard ends sooner, in front of
    /// its next note, when it has had its `most_notes`.
    ///
    /// # Errors
    /// [`DiskError`]: a file is damaged.
    pub fn read(
        &self,
        last_turn: impl Fn(u16) -> Option<u64>,
        most_notes: impl Fn(u16) -> u64,
    ) -> Result<Store, DiskError> {
        let (turn, counts) = (Cell::new(0), vec![Cell::new(0); self.keyspace().shards.get().into()]);
        let turns = &|_| turn.set(turn.get() + 1);
        let notes = &mut |note: ShardNote<'_>| {
            counts[note.shard.index()].update(|count| count + 1);
            Ok(())
        };
        read_wanted(&self.place, ReadingHooks { ends: self.ends.as_deref(), notes, turns }, |shard| {
            last_turn(shard) >= Some(turn.get()) && counts[usize::from(shard)].get() <= most_notes(shard)
        })
    }
}
