//! What the directories of earlier releases lack.

use gridkv_engine::disk::DataDirectory;

use crate::{Error, ServerMode};

/// The server mode of a directory that has a map, and no file `server-mode`. It was the default of the releases up to
/// 0.1.2, which wrote no such file.
pub(crate) const UNRECORDED_MODE: ServerMode = ServerMode::Auto;

/// Refuses the data of b5790df for a member of a cluster: its shards do not follow the slots.
pub(crate) fn require_slots(place: &DataDirectory) -> Result<(), Error> {
    if place.keyspace().by_slots {
        return Ok(());
    }
    Err(Error::directory(
        place.dir(),
        "was made by an earlier version, with other shards than a cluster has",
        "start with `--peer-listen none`; or with an empty --dir, and `gridkv-node import OLD_DIR` sends the data there",
    ))
}
