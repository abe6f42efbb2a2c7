//! Releases before 0.1.2 gave every log of a start a part of each joint change, and named no members in its note.

/// The first shards of the logs that have a part of a change, from those that its note has `named`. `all` has those of
/// all logs of its start.
pub(crate) fn members_among(named: impl ExactSizeIterator<Item = u16>, all: &[u16]) -> Vec<u16> {
    if named.len() == 0 { all.to_vec() } else { named.collect() }
}
