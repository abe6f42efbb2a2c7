//! Chooses where a node keeps its data, as far as its settings leave that open.
//!
//! | the first that applies | backend |
//! |---|---|
//! | `backend` is given | that one |
//! | the directory has data, or is that of a cluster on disk | `file`, or `tiered` if it has cold files |
//! | the directory is that of a cluster in memory; but not of a single node that had only the old default | in memory |
//! | a cluster has refused the node for its backend | the cluster's |
//! | `leaderless`, an `allkeys-*` policy, or an empty `dir` | in memory |
//! | otherwise | `file` |
//!
//! A backend on disk without `dir` gets `./gridkv-data`.

use std::path::{Path, PathBuf};

use gridkv::config::table::ProcessConfig;
use gridkv::config::{Config, FILE_BACKEND, SCRATCH_BACKEND, is_on_disk};
use gridkv::{DirectoryFacts, EvictionPolicy, ReplicationMode, StorageKind};

use crate::offline;

/// The directory of a node that is given none.
pub(crate) const DEFAULT_DIR: &str = "gridkv-data";

/// Completes `backend` and `dir`. `is_given` says which settings somebody has made, and `inspect` reads a directory.
/// Returns what the node's directory says.
pub(crate) fn choose(
    told: &mut ProcessConfig,
    is_given: impl Fn(&str) -> bool,
    inspect: impl FnOnce(&Path) -> DirectoryFacts,
    of_cluster: Option<StorageKind>,
) -> DirectoryFacts {
    let dir = if is_given("dir") { told.cluster.dir.clone() } else { Some(PathBuf::from(DEFAULT_DIR)) };
    let found = dir.as_deref().map(inspect).unwrap_or_default();
    let is_cache = told.node.eviction != EvictionPolicy::NoEviction && !told.node.eviction.is_volatile();
    let suits_memory = is_cache || told.cluster.replication == Some(ReplicationMode::Leaderless);
    let has_cluster = told.peer_listen.is_some() && ["peer_listen", "seed", "advertise"].into_iter().any(&is_given);
    let needs_disk = told.fsync.is_some() || !told.backup_interval.is_zero();
    let backend = match (&dir, of_cluster) {
        _ if is_given("backend") => None,
        (Some(dir), _) if found.is_on_disk => Some(offline::backend_for(&dir.join("data"))),
        (None, _) | (_, Some(StorageKind::Memory)) => None,
        _ if found.is_in_memory || found.was_in_memory && has_cluster => None,
        (_, None) if suits_memory && !needs_disk => None,
        _ => Some(FILE_BACKEND),
    };
    if let Some(backend) = backend {
        told.node.backend = backend.to_owned();
    }
    if is_on_disk(&told.node.backend) {
        told.cluster.dir = dir;
    }
    if told.cluster.dir.is_some() { found } else { DirectoryFacts::default() }
}

/// The part of the first line of the log that says where the data is, and how to change that.
pub(crate) fn describe(config: &Config) -> String {
    match config.data.as_ref().filter(|_| config.backend != SCRATCH_BACKEND).and_then(|data| data.dir.parent()) {
        Some(dir) => {
            let (dir, backend) = (std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()), &config.backend);
            format!("it keeps its data on disk, in {dir:?} (backend {backend}; to keep nothing: --backend memory)")
        }
        None => "it keeps its data in memory only, and loses it when it stops (on disk: --backend file)".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use gridkv::config::table::SETTINGS;

    use super::*;

    fn chosen(settings: &[(&str, &str)], found: DirectoryFacts, of_cluster: Option<StorageKind>) -> String {
        let mut told = ProcessConfig::default();
        for (name, text) in settings {
            SETTINGS.iter().find(|it| it.name == *name).unwrap().set(&mut told, text).unwrap();
        }
        choose(&mut told, |name| settings.iter().any(|it| it.0 == name), |_| found, of_cluster);
        format!("{} {}", told.node.backend, told.cluster.dir.unwrap_or_default().display())
    }

    #[test]
    fn a_first_start_is_on_disk_unless_a_setting_means_memory() {
        for (settings, expected) in [
            (&[][..], "file gridkv-data"),
            (&[("dir", "d")], "file d"),
            (&[("dir", "")], "memory-sharded "),
            (&[("backend", "memory")], "memory "),
            (&[("backend", "tiered")], "tiered gridkv-data"),
            (&[("replication", "leaderless")], "memory-sharded "),
            (&[("maxmemory_policy", "allkeys-lru"), ("dir", "d")], "memory-sharded d"),
            (&[("maxmemory_policy", "allkeys-lru"), ("fsync", "1s")], "file gridkv-data"),
            (&[("maxmemory_policy", "volatile-lru")], "file gridkv-data"),
        ] {
            assert_eq!(chosen(settings, DirectoryFacts::default(), None), expected, "{settings:?}");
        }
    }

    #[test]
    fn the_directory_decides_before_the_cluster_and_both_before_a_policy() {
        let (mut on_disk, mut in_memory) = <(DirectoryFacts, DirectoryFacts)>::default();
        (on_disk.is_on_disk, in_memory.is_in_memory) = (true, true);
        let (cache, new) = ([("maxmemory_policy", "allkeys-lfu")], DirectoryFacts::default());
        assert_eq!(chosen(&cache, on_disk, Some(StorageKind::Memory)), "file gridkv-data");
        assert_eq!(chosen(&[("dir", "d")], in_memory, Some(StorageKind::Disk)), "memory-sharded d");
        let mut by_old_default = new;
        by_old_default.was_in_memory = true;
        assert_eq!(chosen(&[("dir", "d")], by_old_default, None), "file d");
        assert_eq!(chosen(&[("dir", "d"), ("peer_listen", "127.0.0.1:1")], by_old_default, None), "memory-sharded d");
        assert_eq!(chosen(&cache, new, Some(StorageKind::Disk)), "file gridkv-data");
        assert_eq!(chosen(&[], new, Some(StorageKind::Memory)), "memory-sharded ");
        assert_eq!(chosen(&[("backend", "file")], new, Some(StorageKind::Memory)), "file gridkv-data");
    }
}
