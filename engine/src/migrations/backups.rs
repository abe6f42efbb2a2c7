//! The backups and histories of earlier releases.

/// Whether a backup's list has the format that the releases up to 0.1.2 gave to a backup of plain strings. Its lines
/// mean the same as today's.
pub(crate) fn is_earlier_list(format: u64) -> bool {
    format == 1
}

/// Whether a release that knew no history has given the number of a `former` cold file to a `present` one. No step of
/// the history can be restored then.
pub(crate) fn has_reused_cold_numbers(mut former: impl Iterator<Item = u64>, present: &[u64]) -> bool {
    former.any(|number| present.contains(&number))
}
