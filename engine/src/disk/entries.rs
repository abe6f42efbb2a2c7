//! Reads the entries of a backup, or of a directory that no node uses, for sending them elsewhere. Changes no file.
//!
//! It needs about as much memory as the node did: keys, and the values that are in logs and snapshots. Values in cold
//! files are read one by one.

use std::path::Path;
use std::sync::Arc;

use super::check::{FileState, check};
use super::cold::cold_values;
use super::read::{ReadingHooks, replay_with, shard_of};
use super::{DataDirectory, DiskError, migrations, reopen};
use crate::backend::{Registry, TIERED_BACKEND};
use crate::hlc::Hlc;
use crate::store::{Store, StoreConfig};

/// Returns a store of all shards with the entries in `dir`, which stays locked as long as the store lives.
///
/// # Errors
/// [`DiskError`]: the directory is in use, or a file in it is missing or damaged.
pub fn read_entries(dir: &Path) -> Result<Store, DiskError> {
    super::unfinished::require_finished(dir)?;
    require_whole(dir)?;
    read_shards(dir, |_| true)
}

/// Reads all files in `dir`.
///
/// # Errors
/// As [`read_entries`].
pub fn require_whole(dir: &Path) -> Result<(), DiskError> {
    for report in check(dir)? {
        if let FileState::Faulty(error) = report.state {
            return Err(error);
        }
    }
    Ok(())
}

/// As [`read_entries`] after [`require_whole`], but takes memory only for the shards that are wanted. The other shards
/// of the store mean nothing.
///
/// # Errors
/// As [`read_entries`].
pub fn read_shards(dir: &Path, is_wanted: impl Fn(u16) -> bool) -> Result<Store, DiskError> {
    read_wanted(&Arc::new(reopen(dir)?), ReadingHooks { ends: None, notes: &mut |_| Ok(()), turns: &|_| {} }, is_wanted)
}

/// A store with each change whose shard is wanted when the change is read. It reads the directory's cold files.
pub(super) fn read_wanted(
    place: &Arc<DataDirectory>,
    hooks: ReadingHooks<'_>,
    is_wanted: impl Fn(u16) -> bool,
) -> Result<Store, DiskError> {
    let keyspace = place.keyspace();
    let config = StoreConfig { keyspace, owned: 0..keyspace.shards.get(), ..StoreConfig::default() };
    let backend = Registry::default().make(TIERED_BACKEND, &config.backend()).expect("the backend exists");
    let mut store = Store::new(config, backend);
    store.entries_mut().keep_cold_in(Box::new(cold_values(place)?));
    replay_with(place, hooks, |source, change| {
        let shard = shard_of(keyspace, &change);
        match source.shards.has(shard) && is_wanted(shard) {
            true => source.restore(&mut store, change),
            false => Ok(()),
        }
    })?;
    migrations::move_keys_in(place, &mut store)?;
    store.restored(Hlc::ZERO);
    store
        .finish_flushes(0)
        .map_err(std::io::Error::other)
        .map_err(DiskError::io("finishing a flush in", place.dir()))?;
    Ok(store)
}
