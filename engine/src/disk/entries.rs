//! Reads the entries of a backup, or of a directory that no node uses, for sending them elsewhere. Changes no file.
//!
//! It needs about as much memory as the node did: keys, and the values that are in logs and snapshots. Values in cold
//! files are read one by one.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use super::backup::{self, listed_files};
use super::check::{FileState, check, cold_values};
use super::names::Newest;
use super::read::{LogFrames, shard_of};
use super::{DiskError, reopen};
use crate::backend::{Registry, TIERED_BACKEND};
use crate::hlc::Hlc;
use crate::journal::Changes;
use crate::store::{Store, StoreConfig};

/// Returns a store of all shards with the entries in `dir`, which stays locked as long as the store lives.
///
/// # Errors
/// [`DiskError`]: the directory is in use, or a file in it is missing or damaged.
pub fn read_entries(dir: &Path) -> Result<Store, DiskError> {
    for report in check(dir)? {
        if let FileState::Faulty(error) = report.state {
            return Err(error);
        }
    }
    let place = Arc::new(reopen(dir)?);
    let keyspace = place.keyspace();
    let config = StoreConfig { keyspace, owned: 0..keyspace.shards.get(), ..StoreConfig::default() };
    let backend = Registry::default().make(TIERED_BACKEND, &config.backend()).expect("the backend exists");
    let mut store = Store::new(config, backend);
    store.keep_cold_in(Box::new(cold_values(&place)?));

    // The last logs of a backup have grown since.
    let list = fs::read_to_string(dir.join(backup::LIST)).unwrap_or_default();
    let lengths = listed_files(dir, &list)?;
    let names = place.names()?;
    let newest = Newest::new(&names);
    for name in names.iter().filter(|name| !newest.is_obsolete(name)) {
        let end = lengths.iter().find(|(file, _)| *file == name.to_string()).map_or(u64::MAX, |(_, length)| *length);
        let counts: Vec<bool> = (0..keyspace.shards.get()).map(|shard| newest.counts(name, shard)).collect();
        let mut frames = LogFrames::open(&place, name)?;
        while let Some((frame, records)) = frames.next()?.filter(|(frame, _)| frame.position < end) {
            let damaged = |why: String| DiskError::damaged(&place.path(name), frame.position, why);
            for change in Changes::new(records) {
                let change = change.map_err(|error| damaged(error.to_string()))?;
                if counts.get(usize::from(shard_of(keyspace, &change))) == Some(&true) {
                    store.restore(change).map_err(|error| damaged(error.to_string()))?;
                }
            }
        }
    }
    store.restored(Hlc::ZERO);
    Ok(store)
}
