//! Makes the reply of an aggregation from its last rows, at once or in the pages of a cursor.
//!
//! ```text
//!   RESP2   [total, [name, value, …], …]
//!   RESP3   {attributes, format, results: [{extra_attributes: {name: value, …}, values}, …], total_results, warning}
//!   cursor  [one of those, id]
//! ```

use std::collections::VecDeque;

use super::arguments::PagingOptions;
use super::limits::{ALLOCATION_BYTES, check_held, units_for};
use super::plan::AggregatePlan;
use super::value::{AggregateRow, PropertyScalar, PropertyValue, number_text, text_bytes};
use crate::{ReplyValue, SearchError, SearchMeter};

/// A page is made without a pause. So it ends at these bytes or rows, whatever its count is.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_ROWS: usize = 16_384;
/// The units of the meter to write a number.
const NUMBER_UNITS: usize = 40;

type ShownRow = Vec<(ReplyValue, ReplyValue)>;

/// The end of an aggregation.
#[derive(Debug)]
pub enum AggregateOutcome {
    /// The whole reply.
    Reply(ReplyValue),
    /// For `WITHCURSOR`. Its first page is the reply.
    Cursor(AggregateCursor),
}

/// The rows of an aggregation that a client has not read yet. Later writes do not change them.
#[derive(Debug)]
pub struct AggregateCursor {
    /// Each row with its bytes.
    rows: VecDeque<(ShownRow, usize)>,
    bytes: usize,
    total: u64,
    paging: PagingOptions,
}

impl AggregateCursor {
    /// The whole reply of `FT.AGGREGATE … WITHCURSOR` or `FT.CURSOR READ`: the next rows and `id`, or 0 after the last
    /// row. A `count` above 0 replaces the former one, also for later pages. A page that would be large has fewer.
    pub fn page(&mut self, count: Option<usize>, id: u64, is_resp3: bool) -> ReplyValue {
        self.paging.rows = count.filter(|&count| count > 0).unwrap_or(self.paging.rows);
        let (mut rows, mut page_bytes) = (Vec::new(), 0);
        while rows.len() < self.paging.rows.min(PAGE_ROWS)
            && page_bytes < PAGE_BYTES
            && let Some((row, bytes)) = self.rows.pop_front()
        {
            page_bytes += bytes;
            rows.push(row_reply(row, is_resp3));
        }
        self.bytes -= page_bytes;
        let id = if self.is_done() { 0 } else { id as i64 };
        ReplyValue::Array(vec![rows_reply(rows, self.total, is_resp3), ReplyValue::Integer(id)])
    }

    /// Whether all rows have been read.
    pub fn is_done(&self) -> bool {
        self.rows.is_empty()
    }

    /// How long it must be kept after a page.
    pub fn max_idle_ms(&self) -> u64 {
        self.paging.max_idle_ms
    }

    /// About what it holds. It shrinks with each page.
    pub fn memory_bytes(&self) -> usize {
        size_of::<AggregateCursor>() + self.rows.capacity() * size_of::<(ShownRow, usize)>() + self.bytes
    }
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
    let (mut shown, mut held) = (VecDeque::with_capacity(rows.len()), 0);
    for row in rows {
        let before = held;
        let row = shown_row(plan, &names, row, &mut held, meter).await?;
        shown.push_back((row, held - before));
    }
    if let Some(paging) = plan.paging {
        return Ok(AggregateOutcome::Cursor(AggregateCursor { rows: shown, bytes: held, total, paging }));
    }
    let mut replies = Vec::with_capacity(shown.len() + 1);
    for (row, _) in shown {
        meter.spend(8 + row.len()).await;
        replies.push(row_reply(row, is_resp3));
    }
    Ok(AggregateOutcome::Reply(rows_reply(replies, total, is_resp3)))
}

/// `names` has the name of each property that is shown. `held` counts the bytes of all rows.
async fn shown_row(
    plan: &AggregatePlan,
    names: &[Option<&[u8]>],
    row: AggregateRow,
    held: &mut usize,
    meter: &mut SearchMeter,
) -> Result<ShownRow, SearchError> {
    let mut pairs = Vec::with_capacity(row.values.len() + row.extras.len());
    *held += ALLOCATION_BYTES + pairs.capacity() * size_of::<(ReplyValue, ReplyValue)>();
    meter.spend(8 + row.values.len()).await;
    for (name, value) in names.iter().zip(row.values) {
        let Some(name) = name else { continue };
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
    check_held(*held).map(|()| pairs)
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

fn row_reply(row: ShownRow, is_resp3: bool) -> ReplyValue {
    if !is_resp3 {
        return ReplyValue::Map(row);
    }
    ReplyValue::Map(vec![
        (ReplyValue::Simple("extra_attributes"), ReplyValue::Map(row)),
        (ReplyValue::Simple("values"), ReplyValue::Array(Vec::new())),
    ])
}

fn rows_reply(mut rows: Vec<ReplyValue>, total: u64, is_resp3: bool) -> ReplyValue {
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
