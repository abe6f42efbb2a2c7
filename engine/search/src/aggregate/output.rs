//! Makes the reply of an aggregation from its last rows, at once or in the pages of a cursor.

use super::cursor::AggregateCursor;
use super::limits::{ALLOCATION_BYTES, hold, units_for};
use super::plan::AggregatePlan;
use super::shapes::{ShownRow, row_reply, rows_reply};
use super::value::{AggregateRow, PropertyScalar, PropertyValue, number_text, shed_rows, text_bytes};
use crate::{ReplyValue, SearchError, SearchMeter};

/// The units of the meter to write a number.
const NUMBER_UNITS: usize = 40;

/// The end of an aggregation.
#[derive(Debug)]
pub enum AggregateOutcome {
    /// The whole reply.
    Reply(ReplyValue),
    /// For `WITHCURSOR`. Its first page is the reply.
    Cursor(AggregateCursor),
}

pub(super) async fn outcome(
    plan: &AggregatePlan,
    rows: Vec<AggregateRow>,
    total: u64,
    is_resp3: bool,
    meter: &mut SearchMeter,
) -> Result<AggregateOutcome, SearchError> {
    let mut names = vec![None; rows.first().map_or(0, |row| row.values.len())];
    for (name, &property) in &plan.shown {
        if let Some(slot) = names.get_mut(property) {
            *slot = Some(&name[..]);
        }
    }
    let mut cursor = plan.paging.map(|paging| AggregateCursor::new(total, paging));
    let mut replies = Vec::with_capacity(if cursor.is_some() { 0 } else { rows.len() + 1 });
    let (mut rows, mut held) = (rows.into_iter(), 0);
    while let Some(row) = rows.next() {
        let before = held;
        let row = shown_row(plan, &names, row, &mut held, meter).await;
        match &mut cursor {
            Some(cursor) => cursor.push(row, held - before, meter).await,
            None => replies.push(row_reply(row, is_resp3)),
        }
        if let Err(error) = hold(held, meter) {
            shed_rows(rows, meter).await;
            ReplyValue::Array(replies).shed(meter).await;
            return Err(error);
        }
    }
    Ok(cursor.map_or_else(|| AggregateOutcome::Reply(rows_reply(replies, total, is_resp3)), AggregateOutcome::Cursor))
}

/// `names` has the name of each property that is shown. `held` counts the bytes of all rows.
async fn shown_row(
    plan: &AggregatePlan,
    names: &[Option<&[u8]>],
    row: AggregateRow,
    held: &mut usize,
    meter: &mut SearchMeter,
) -> ShownRow {
    let mut pairs = Vec::with_capacity(row.values.len() + row.extras.len());
    *held += ALLOCATION_BYTES + pairs.capacity() * size_of::<(ReplyValue, ReplyValue)>();
    meter.spend(16 + row.values.len()).await;
    for (name, value) in names.iter().zip(row.values) {
        let Some(name) = name else {
            value.shed(meter).await;
            continue;
        };
        let value = match value {
            PropertyValue::Missing => continue,
            PropertyValue::One(scalar) => scalar_reply(scalar, held),
            PropertyValue::List(items) => {
                *held += ALLOCATION_BYTES + items.len() * size_of::<ReplyValue>();
                let mut replies = Vec::with_capacity(items.len());
                for item in items {
                    replies.push(scalar_reply(item, held));
                    meter.spend(NUMBER_UNITS).await;
                }
                ReplyValue::Array(replies)
            }
        };
        *held += text_bytes(name);
        pairs.push((ReplyValue::bulk(name), value));
        meter.spend(NUMBER_UNITS + units_for(name.len())).await;
    }
    for (name, value) in row.extras {
        meter.spend(8).await;
        if !plan.shown.contains_key(&name) {
            *held += text_bytes(&name) + text_bytes(&value);
            pairs.push((ReplyValue::Bulk(name), ReplyValue::Bulk(value)));
        }
    }
    pairs
}

/// Numbers are strings in both protocols.
fn scalar_reply(scalar: PropertyScalar, held: &mut usize) -> ReplyValue {
    let text = match scalar {
        PropertyScalar::Number(number) => number_text(number).into_bytes(),
        PropertyScalar::Text(text) => text,
        PropertyScalar::Null => return ReplyValue::Null,
    };
    *held += text_bytes(&text);
    ReplyValue::Bulk(text)
}
