//! The bounds of one aggregation, and the refusals beyond them.

use crate::{SearchError, SearchMeter};

/// The steps that a client may write, and the bytes of all their words. They are parsed without a pause.
pub(super) const MAX_STEPS: usize = 256;
pub(super) const MAX_STEP_BYTES: usize = 128 << 10;
/// The properties of a row, and the words behind one `LOAD`, `GROUPBY`, `REDUCE` or `SORTBY`.
pub(super) const MAX_PROPERTIES: usize = 1024;
/// Brackets, calls, signs and powers inside each other.
pub(super) const MAX_DEPTH: usize = 64;
/// The result of an expression or of a function, and a text that a function reads to its end.
pub(super) const MAX_VALUE_BYTES: usize = 1 << 20;
/// What is loaded of a document, what `APPLY` adds to a row between two other steps, and all that one evaluation makes.
pub(crate) const MAX_ROW_BYTES: usize = 8 << 20;
/// The rows or groups that one step holds on one core, and the reply. It also bounds the time to free them.
pub(super) const MAX_HELD_BYTES: usize = 64 << 20;
/// The groups that one row joins, if it is grouped by lists.
pub(super) const MAX_GROUPS_OF_ROW: usize = 1 << 16;

/// What an allocation costs beyond its content.
pub(super) const ALLOCATION_BYTES: usize = 16;

/// Refuses `bytes` of `subject` above `limit`.
pub(super) fn check_size(bytes: usize, limit: usize, subject: &str) -> Result<(), SearchError> {
    if bytes > limit {
        return Err(SearchError::new(format!("ERR {subject} would exceed the limit of {limit} bytes")));
    }
    Ok(())
}

/// Refuses rows or groups above [`MAX_HELD_BYTES`].
pub(super) fn check_held(bytes: usize) -> Result<(), SearchError> {
    if bytes > MAX_HELD_BYTES {
        return Err(SearchError::new(format!(
            "ERR the aggregation would hold more than {MAX_HELD_BYTES} bytes: narrow the query, load less, or add LIMIT"
        )));
    }
    Ok(())
}

/// As [`check_held`], and reserves them twice: what a step makes of them, or their encoding, exists beside them.
pub(super) fn hold(bytes: usize, meter: &mut SearchMeter) -> Result<(), SearchError> {
    check_held(bytes)?;
    meter.hold(2 * bytes)
}

/// Refuses a `count` of `things` above `limit`.
pub(super) fn check_count(count: usize, limit: usize, things: &str) -> Result<(), SearchError> {
    if count > limit {
        return Err(SearchError::new(format!("ERR an aggregation may have at most {limit} {things}")));
    }
    Ok(())
}

/// The units of the meter to copy, compare or free something of this size.
pub(super) fn units_for(bytes: usize) -> usize {
    2 + bytes / 16
}

/// For a partial result that no core has made from this plan.
pub(super) fn malformed_partial() -> SearchError {
    SearchError::new("ERR a partial result does not fit this aggregation: try again")
}
