//! The replicas in one part of a cluster's backup, in the place of a part that is lost; for `gridkv-node import`.
//!
//! The manifest names the last record of each shard. A replica that has applied exactly that record has the keys that
//! its primary had at the backup's moment. It does so a little later, so the tails of the part's logs are read, too.
//!
//! Not here: adding those tails (`commands/backup_part.rs`).

use std::cell::Cell;
use std::path::{Path, PathBuf};

use gridkv_cluster::log::LogRecovery;
use gridkv_engine::disk::{BackupManifest, DiskError, StoredItem, StoredNode};
use gridkv_engine::journal::ShardNote;
use gridkv_engine::store::Store;

/// The replicas in one part of a backup, which stand in for a lost part.
#[derive(Debug)]
pub struct StandInPart {
    /// It is not kept open, because only one reader at a time may have it.
    part: PathBuf,
    manifest: BackupManifest,
    /// For each shard, whether the part has it as of the backup's moment.
    pub has_shards: Vec<bool>,
}

/// Where a replica is, seen from the last record of the backup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReplicaStage {
    Elsewhere,
    /// The changes of that record follow its note, so the reading goes on.
    AtLast,
    /// It has gone on with the next record, or is not wanted.
    Past,
}

/// Reads notes, and moves the stage of each shard.
fn follow<'a>(
    manifest: &'a BackupManifest,
    stages: &'a [Cell<ReplicaStage>],
) -> impl FnMut(ShardNote<'_>) -> Result<(), &'static str> + 'a {
    let mut logs = LogRecovery::new(0..stages.len() as u16, 0, false, 0);
    move |note| {
        logs.on_note(note)?;
        if let Some((stage, &(_, term, index))) = stages.iter().zip(&manifest.shards).nth(note.shard.index()) {
            stage.set(match (stage.get(), logs.position(note.shard)) {
                (ReplicaStage::Past, _) => ReplicaStage::Past,
                (_, Some(at)) if (at.term, at.index) == (term, index) => ReplicaStage::AtLast,
                (ReplicaStage::AtLast, Some(at)) if at.index == index + 1 => ReplicaStage::Past,
                // It is not there yet, has undone that record, or begins a full sync.
                _ => ReplicaStage::Elsewhere,
            });
        }
        Ok(())
    }
}

impl StandInPart {
    /// Looks through a part.
    ///
    /// # Errors
    /// [`DiskError`]: a file is missing or damaged.
    pub fn open(part: &Path, manifest: &BackupManifest) -> Result<StandInPart, DiskError> {
        let stages = vec![Cell::new(ReplicaStage::Elsewhere); manifest.shards.len()];
        let mut notes = follow(manifest, &stages);
        StoredNode::with_tails(part)?
            .replay(|item| if let StoredItem::Note(it) = item { notes(it) } else { Ok(()) })?;
        let has_shards = stages.iter().map(|stage| stage.get() != ReplicaStage::Elsewhere).collect();
        Ok(StandInPart { part: part.to_owned(), manifest: manifest.clone(), has_shards })
    }

    /// A store with the shards of [`StandInPart::has_shards`]. Its others mean nothing.
    ///
    /// # Errors
    /// [`DiskError`]: a file is damaged.
    pub fn read(&self) -> Result<Store, DiskError> {
        let first = |has: &bool| Cell::new(if *has { ReplicaStage::Elsewhere } else { ReplicaStage::Past });
        let stages = Vec::from_iter(self.has_shards.iter().map(first));
        let is_wanted = |shard: u16| stages.get(usize::from(shard)).is_some_and(|it| it.get() != ReplicaStage::Past);
        StoredNode::with_tails(&self.part)?.read_by_notes(follow(&self.manifest, &stages), is_wanted)
    }
}
