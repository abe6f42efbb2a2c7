//! Holds what the end of a stage needs of its rows: their groups, or those that a sort with a limit can still return.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::limits::{ALLOCATION_BYTES, MAX_GROUPS_OF_ROW, MAX_HELD_BYTES, check_count, check_held, hold, units_for};
use super::plan::{RowArrangement, RowGrouping};
use super::reducers::{GroupReducer, LOOKUP_UNITS, ReducerState};
use super::value::{AggregateRow, PropertyScalar, PropertyValue, numbered_place, scalars_bytes, shed_rows};
use crate::{SearchError, SearchMeter, sort_long_items};

/// What a group costs in its tree.
const GROUP_BYTES: usize = 80 + ALLOCATION_BYTES;

/// The rows that may be among the first of an arrangement.
#[derive(Debug, Default)]
pub(super) struct LeadingRows {
    rows: Vec<AggregateRow>,
    bytes: usize,
    /// Whether the list begins with as many sorted rows as the arrangement can return.
    has_threshold: bool,
}

fn row_order(arrangement: &RowArrangement, a: &AggregateRow, b: &AggregateRow) -> Ordering {
    let mut orders =
        arrangement.by.iter().map(|&(by, is_descending)| a.values[by].sort_order(&b.values[by], is_descending));
    orders.find(|order| order.is_ne()).unwrap_or_else(|| a.place.cmp(&b.place))
}

/// What a comparison of the row can read. A property takes longer than its bytes alone.
fn compared_bytes(arrangement: &RowArrangement, row: &AggregateRow) -> usize {
    row.place.len() + arrangement.by.iter().map(|&(by, _)| 4 * row.values[by].memory_bytes()).sum::<usize>()
}

impl LeadingRows {
    pub(super) async fn add(
        &mut self,
        arrangement: &RowArrangement,
        row: AggregateRow,
        meter: &mut SearchMeter,
    ) -> Result<(), SearchError> {
        let (bytes, end) = (row.memory_bytes(), arrangement.end);
        meter.spend(units_for(bytes + compared_bytes(arrangement, &row))).await;
        if end <= arrangement.offset || self.has_threshold && row_order(arrangement, &row, &self.rows[end - 1]).is_gt()
        {
            row.shed(meter).await;
            return meter.work(0).await;
        }
        self.bytes += bytes;
        meter.make_room(&mut self.rows).await;
        self.rows.push(row);
        // Each sort drops a fixed part of the rows, so all sorts together take little more time than one.
        let spare = if self.bytes > MAX_HELD_BYTES { end / 8 } else { end.max(16) };
        if self.rows.len() > end.saturating_add(spare) {
            self.cut(arrangement, meter).await;
        }
        hold(self.bytes, meter)?;
        meter.work(0).await
    }

    async fn cut(&mut self, arrangement: &RowArrangement, meter: &mut SearchMeter) {
        let bytes = |row: &AggregateRow| compared_bytes(arrangement, row);
        sort_long_items(&mut self.rows, meter, bytes, |a, b| row_order(arrangement, a, b)).await;
        while self.rows.len() > arrangement.end
            && let Some(row) = self.rows.pop()
        {
            self.bytes -= row.memory_bytes();
            self.has_threshold = true;
            row.shed(meter).await;
        }
    }

    pub(super) async fn shed(self, meter: &mut SearchMeter) {
        shed_rows(self.rows, meter).await;
    }

    /// The rows up to the arrangement's end, in any order.
    pub(super) async fn into_part(
        mut self,
        arrangement: &RowArrangement,
        meter: &mut SearchMeter,
    ) -> Vec<AggregateRow> {
        if self.rows.len() > arrangement.end {
            self.cut(arrangement, meter).await;
        }
        self.rows
    }

    /// The rows that the arrangement returns, in its order.
    pub(super) async fn finish(mut self, arrangement: &RowArrangement, meter: &mut SearchMeter) -> Vec<AggregateRow> {
        self.cut(arrangement, meter).await;
        let mut kept = Vec::with_capacity(self.rows.len().saturating_sub(arrangement.offset));
        for (number, row) in self.rows.into_iter().enumerate() {
            if number >= arrangement.offset {
                meter.spend(units_for(row.memory_bytes())).await;
                kept.push(AggregateRow { place: numbered_place(number), ..row });
            } else {
                row.shed(meter).await;
            }
        }
        kept
    }
}

/// The groups of a grouping, by their values.
#[derive(Debug, Default)]
pub(super) struct RowGroups {
    pub(super) groups: BTreeMap<Vec<PropertyScalar>, Vec<ReducerState>>,
    bytes: usize,
}

impl RowGroups {
    /// The states of a group, which may be new, and the bytes of all groups.
    pub(super) fn group(
        &mut self,
        grouping: &RowGrouping,
        values: Vec<PropertyScalar>,
    ) -> Result<(&mut [ReducerState], &mut usize), SearchError> {
        let states = self.groups.entry(values).or_insert_with_key(|values| {
            let states: Vec<ReducerState> = grouping.reducers.iter().map(GroupReducer::new_state).collect();
            self.bytes +=
                GROUP_BYTES + scalars_bytes(values) + states.iter().map(ReducerState::first_bytes).sum::<usize>();
            states
        });
        check_held(self.bytes)?;
        Ok((states, &mut self.bytes))
    }

    /// A row with lists joins one group for each combination of their items.
    pub(super) async fn add(
        &mut self,
        grouping: &RowGrouping,
        row: &AggregateRow,
        meter: &mut SearchMeter,
    ) -> Result<(), SearchError> {
        let choices = || grouping.by.iter().map(|&by| row.values[by].items());
        let combinations = choices().fold(1_usize, |product, items| product.saturating_mul(items.len().max(1)));
        check_count(combinations, MAX_GROUPS_OF_ROW, "groups for one row")?;
        for mut combination in 0..combinations {
            let (mut values, mut bytes) = (Vec::with_capacity(grouping.by.len()), 0);
            for items in choices() {
                let count = items.len().max(1);
                let item = items.get(combination % count).unwrap_or(&PropertyScalar::Null);
                combination /= count;
                bytes += item.memory_bytes();
                hold(bytes, meter)?;
                values.push(item.clone());
                meter.work(LOOKUP_UNITS + units_for(item.memory_bytes())).await?;
            }
            let (states, held) = self.group(grouping, values)?;
            for (reducer, state) in grouping.reducers.iter().zip(states) {
                reducer.add(state, row, held, meter).await?;
            }
            hold(*held, meter)?;
        }
        Ok(())
    }

    pub(super) async fn shed(self, meter: &mut SearchMeter) {
        for (values, states) in self.groups {
            meter.drop_each(values, 4).await;
            for share in states.into_iter().flat_map(ReducerState::into_shares) {
                meter.spend(4 + units_for(share.memory_bytes())).await;
            }
        }
    }

    /// One row for each group, in the order of their values. It lacks the properties of later steps.
    pub(super) async fn finish(
        mut self,
        grouping: &RowGrouping,
        meter: &mut SearchMeter,
    ) -> Result<Vec<AggregateRow>, SearchError> {
        let mut rows = Vec::with_capacity(self.groups.len());
        while let Some((values, states)) = self.groups.pop_first() {
            if let Err(error) = meter.work(LOOKUP_UNITS + values.len()).await {
                self.groups.insert(values, states);
                self.shed(meter).await;
                shed_rows(rows, meter).await;
                return Err(error);
            }
            let mut all = Vec::with_capacity(values.len() + states.len());
            all.extend(values.into_iter().map(PropertyValue::One));
            for (reducer, state) in grouping.reducers.iter().zip(states) {
                all.push(reducer.result(state, meter).await);
            }
            rows.push(AggregateRow { place: numbered_place(rows.len()), values: all, extras: Vec::new() });
        }
        Ok(rows)
    }
}
