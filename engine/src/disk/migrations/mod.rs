//! The migrations that read or write the files of earlier releases. The pure ones are in `engine/src/migrations/`.

mod old_keys;

use std::path::Path;

pub use self::old_keys::{KeyReport, OldKey, convert_keys};
pub(super) use self::old_keys::{StrayRecords, forget_moves_after, move_keys_in};
use super::{DiskError, cold_names};

/// The names of the cold files in a backup. The first lists named none of them.
pub(super) fn unlisted_cold_files(backup: &Path) -> Result<Vec<String>, DiskError> {
    Ok(cold_names(backup)?.iter().map(ToString::to_string).collect())
}
