//! Reads the positions that the exports of earlier releases left on their targets.
//! `tests/releases/export/` has samples.

use super::origin::SourceOrigin;
use crate::server::ServerFacts;

/// The origin of a position of the first format, which has no number, no origin, no period and no drafts. Its cursor
/// tells only the cluster of the source.
pub(super) fn unrecorded_origin(cursor: Option<&str>) -> Option<SourceOrigin> {
    SourceOrigin::of(cursor?, &ServerFacts::default())
}
