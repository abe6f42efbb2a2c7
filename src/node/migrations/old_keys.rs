//! What a start does and says about keys that the first release stored with `0xFF` in front. The work is in
//! `engine/src/disk/migrations/old_keys/`.

use gridkv_engine::disk::DataDirectory;
use gridkv_engine::disk::migrations::KeyReport;
use gridkv_engine::store::Store;

use crate::Error;

/// Moves the keys that only the first release can have written to database 0, once.
pub(crate) fn migrate(place: DataDirectory) -> Result<DataDirectory, Error> {
    let (place, KeyReport { migrated, replaced, too_long, .. }) = place.migrate_keys()?;
    if migrated + replaced > 0 {
        tracing::info!(migrated, replaced, "keys of the first release that begin with 0xFF were moved to database 0");
    }
    if too_long > 0 {
        tracing::warn!(
            keys = too_long,
            "keys of the first release that begin with 0xFF cannot be read: they are longer than 65533 bytes"
        );
    }
    Ok(place)
}

/// Warns if a core has read keys that may be in the wrong database.
pub(crate) fn warn_of_doubt(core: u16, place: &DataDirectory, store: &mut Store) -> Result<(), Error> {
    let keys = place.keys_in_doubt(store)?;
    if keys > 0 {
        tracing::warn!(
            core,
            keys,
            dir = ?place.dir(),
            "keys may be in the wrong database: the first release stored keys that begin with 0xFF as databases are \
             stored now; stop the node, and `gridkv-node convert-keys DIR` shows them and converts or keeps them"
        );
    }
    Ok(())
}
