//! The shapes of the reply of an aggregation.
//!
//! ```text
//!   RESP2   [total, [name, value, …], …]
//!   RESP3   {attributes, format, results: [{extra_attributes: {name: value, …}, values}, …], total_results, warning}
//!   cursor  [one of those, id]
//! ```

use crate::ReplyValue;

/// The names and values of a row.
pub(super) type ShownRow = Vec<(ReplyValue, ReplyValue)>;

pub(super) fn row_reply(row: ShownRow, is_resp3: bool) -> ReplyValue {
    if !is_resp3 {
        return ReplyValue::Map(row);
    }
    ReplyValue::Map(vec![
        (ReplyValue::Simple("extra_attributes"), ReplyValue::Map(row)),
        (ReplyValue::Simple("values"), ReplyValue::Array(Vec::new())),
    ])
}

pub(super) fn rows_reply(mut rows: Vec<ReplyValue>, total: u64, is_resp3: bool) -> ReplyValue {
    let total = ReplyValue::Integer(total.try_into().unwrap_or(i64::MAX));
    if !is_resp3 {
        rows.insert(0, total);
        return ReplyValue::Array(rows);
    }
    ReplyValue::Map(vec![
        (ReplyValue::Simple("attributes"), ReplyValue::Array(Vec::new())),
        (ReplyValue::Simple("format"), ReplyValue::Simple("STRING")),
        (ReplyValue::Simple("results"), ReplyValue::Array(rows)),
        (ReplyValue::Simple("total_results"), total),
        (ReplyValue::Simple("warning"), ReplyValue::Array(Vec::new())),
    ])
}
