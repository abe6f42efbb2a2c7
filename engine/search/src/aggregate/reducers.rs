//! The functions of `REDUCE`. A state takes rows, and *shares* of other states, in any order with the same result.
//!
//! A state is sent as many small shares, so that a large group can be written and merged with pauses. All reducers
//! but `COUNT` and `FIRST_VALUE` skip absent values, and take the items of a list one by one.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet, btree_map};

use rkyv::{Archive, Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::arguments::{WrittenReducer, bad_arguments, parse_count, parse_direction, property_name};
use super::exact_sum::ExactMoments;
use super::limits::{MAX_ROW_BYTES, check_held, check_size, hold, malformed_partial, units_for};
use super::value::{AggregateRow, PropertyScalar, PropertyValue, parse_number, text_bytes};
use crate::error::shown;
use crate::{SearchError, SearchMeter};

const MAX_SAMPLE: usize = 1000;
/// `COUNT_DISTINCTISH` keeps so many of the lowest hashes. It is exact below that, and has an error of 3 % above.
const SKETCH_HASHES: usize = 1024;
/// What an entry of a tree costs beyond its value, and what the tree's first node does.
const ENTRY_BYTES: usize = 40;
const ROOT_BYTES: usize = 400;
/// The units of the meter for a search in a tree.
pub(super) const LOOKUP_UNITS: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq)]
enum ReducerFunction {
    Count,
    CountDistinct,
    CountDistinctish,
    Sum,
    Average,
    Deviation,
    /// `MAX` if it descends.
    Extreme {
        is_descending: bool,
    },
    Quantile(f64),
    ToList,
    FirstValue {
        by: Option<usize>,
        is_descending: bool,
    },
    Sample(usize),
}

/// A function with the index of the property that it reads.
#[derive(Clone, Debug)]
pub(super) struct GroupReducer {
    function: ReducerFunction,
    property: usize,
}

/// The best row for `FIRST_VALUE` so far.
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub(super) struct FirstCandidate {
    by: PropertyValue,
    place: Vec<u8>,
    value: PropertyValue,
}

impl FirstCandidate {
    fn memory_bytes(&self) -> usize {
        self.by.memory_bytes() + text_bytes(&self.place) + self.value.memory_bytes()
    }
}

#[derive(Debug)]
pub(super) enum ReducerState {
    Count(u64),
    Moments(ExactMoments),
    Extreme(Option<PropertyScalar>),
    /// Each value with how often it came.
    Members(BTreeMap<PropertyScalar, u64>),
    First(Option<Box<FirstCandidate>>),
    /// The values with the lowest hashes.
    Lowest(BTreeSet<(u64, PropertyScalar)>),
}

/// A part of a [`ReducerState`].
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(super) enum ReducerShare {
    Count(u64),
    Moments(ExactMoments),
    Extreme(PropertyScalar),
    Member(PropertyScalar, u64),
    First(FirstCandidate),
    Hashed(u64, PropertyScalar),
}

impl ReducerShare {
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            ReducerShare::Count(_) => 0,
            ReducerShare::Moments(moments) => moments.heap_bytes(),
            ReducerShare::Extreme(value) | ReducerShare::Member(value, _) | ReducerShare::Hashed(_, value) => {
                value.memory_bytes()
            }
            ReducerShare::First(candidate) => candidate.memory_bytes(),
        }
    }
}

impl ReducerState {
    /// The bytes of a new state.
    pub(super) fn first_bytes(&self) -> usize {
        size_of::<ReducerState>() + ROOT_BYTES * usize::from(matches!(self, Self::Members(_) | Self::Lowest(_)))
    }

    pub(super) fn into_shares(self) -> Box<dyn Iterator<Item = ReducerShare> + Send> {
        match self {
            Self::Count(count) => Box::new([ReducerShare::Count(count)].into_iter()),
            Self::Moments(moments) => Box::new([ReducerShare::Moments(moments)].into_iter()),
            Self::Extreme(value) => Box::new(value.into_iter().map(ReducerShare::Extreme)),
            Self::Members(all) => Box::new(all.into_iter().map(|(value, count)| ReducerShare::Member(value, count))),
            Self::First(candidate) => Box::new(candidate.into_iter().map(|first| ReducerShare::First(*first))),
            Self::Lowest(all) => Box::new(all.into_iter().map(|(hash, value)| ReducerShare::Hashed(hash, value))),
        }
    }
}

impl GroupReducer {
    /// `find` gives the index of the property with a name.
    pub(super) fn parse(
        written: &WrittenReducer,
        mut find: impl FnMut(&[u8]) -> Result<usize, SearchError>,
    ) -> Result<GroupReducer, SearchError> {
        let name = shown(&written.function).to_ascii_uppercase();
        let bad = |why: &str| bad_arguments(&name, why);
        let function = match (&*name, &written.arguments[..]) {
            ("COUNT", []) => return Ok(GroupReducer { function: ReducerFunction::Count, property: 0 }),
            ("COUNT", _) => return Err(bad("it takes none")),
            ("COUNT_DISTINCT", [_]) => ReducerFunction::CountDistinct,
            ("COUNT_DISTINCTISH", [_]) => ReducerFunction::CountDistinctish,
            ("SUM", [_]) => ReducerFunction::Sum,
            ("AVG", [_]) => ReducerFunction::Average,
            ("STDDEV", [_]) => ReducerFunction::Deviation,
            ("MIN" | "MAX", [_]) => ReducerFunction::Extreme { is_descending: name == "MAX" },
            ("TOLIST", [_]) => ReducerFunction::ToList,
            ("COUNT_DISTINCT" | "COUNT_DISTINCTISH" | "SUM" | "AVG" | "STDDEV" | "MIN" | "MAX" | "TOLIST", _) => {
                return Err(bad("it takes one property"));
            }
            ("QUANTILE", words) => {
                let part = if let [_, part] = words { parse_number(part) } else { None };
                let part = part.filter(|part| (0.0..=1.0).contains(part));
                ReducerFunction::Quantile(part.ok_or_else(|| bad("it takes a property and a number from 0 to 1"))?)
            }
            ("RANDOM_SAMPLE", words) => {
                let size = if let [_, size] = words { parse_count(size) } else { None };
                let refusal = || bad(&format!("it takes a property and a size of at most {MAX_SAMPLE}"));
                ReducerFunction::Sample(size.filter(|&size| size <= MAX_SAMPLE).ok_or_else(refusal)?)
            }
            ("FIRST_VALUE", [_]) => ReducerFunction::FirstValue { by: None, is_descending: false },
            ("FIRST_VALUE", [_, keyword, by, rest @ ..]) if keyword.eq_ignore_ascii_case(b"BY") && rest.len() < 2 => {
                let direction = rest.first().map_or(Some(false), |word| parse_direction(word));
                let is_descending = direction.ok_or_else(|| bad("expected ASC or DESC"))?;
                ReducerFunction::FirstValue { by: Some(find(property_name(by))?), is_descending }
            }
            ("FIRST_VALUE", _) => return Err(bad("it takes property [BY property [ASC|DESC]]")),
            ("COLLECT", _) => return Err(SearchError::unsupported("COLLECT", "use TOLIST or FIRST_VALUE")),
            _ => return Err(SearchError::new(format!("ERR No such reducer: {name}"))),
        };
        Ok(GroupReducer { function, property: find(property_name(&written.arguments[0]))? })
    }

    pub(super) fn new_state(&self) -> ReducerState {
        use ReducerFunction as Function;
        match self.function {
            Function::Count => ReducerState::Count(0),
            Function::Sum | Function::Average | Function::Deviation => ReducerState::Moments(ExactMoments::default()),
            Function::Extreme { .. } => ReducerState::Extreme(None),
            Function::CountDistinct | Function::Quantile(_) | Function::ToList => {
                ReducerState::Members(BTreeMap::new())
            }
            Function::FirstValue { .. } => ReducerState::First(None),
            Function::CountDistinctish | Function::Sample(_) => ReducerState::Lowest(BTreeSet::new()),
        }
    }

    /// Adds a row. `held` counts the bytes of all groups.
    pub(super) async fn add(
        &self,
        state: &mut ReducerState,
        row: &AggregateRow,
        held: &mut usize,
        meter: &mut SearchMeter,
    ) -> Result<(), SearchError> {
        meter.work(2).await?;
        if self.function == ReducerFunction::Count {
            return self.merge(state, ReducerShare::Count(1), held);
        }
        let value = &row.values[self.property];
        if let ReducerFunction::FirstValue { by, .. } = self.function {
            let by = by.map_or(&PropertyValue::Missing, |by| &row.values[by]);
            let bytes = by.memory_bytes() + row.place.len() + value.memory_bytes();
            check_size(bytes, MAX_ROW_BYTES, "the value of FIRST_VALUE")?;
            meter.spend(units_for(bytes)).await;
            let candidate = FirstCandidate { by: by.clone(), place: row.place.clone(), value: value.clone() };
            return self.merge(state, ReducerShare::First(candidate), held);
        }
        for (index, item) in value.items().iter().enumerate() {
            meter.work(LOOKUP_UNITS + units_for(item.memory_bytes() + row.place.len())).await?;
            if let ReducerState::Moments(moments) = state {
                let before = moments.heap_bytes();
                if let Some(number) = item.as_number() {
                    moments.add(number, self.function == ReducerFunction::Deviation);
                }
                *held += moments.heap_bytes() - before;
            } else if let Some(share) = self.share_of(item, &row.place, index) {
                self.merge(state, share, held)?;
            }
        }
        hold(*held, meter)
    }

    /// The share of the item with this index in the row with this place.
    fn share_of(&self, item: &PropertyScalar, place: &[u8], index: usize) -> Option<ReducerShare> {
        let number = || item.as_number().filter(|number| !number.is_nan()).map(PropertyScalar::number);
        Some(match (self.function, item) {
            (ReducerFunction::Extreme { .. }, PropertyScalar::Text(_)) => {
                ReducerShare::Extreme(number().unwrap_or_else(|| item.clone()))
            }
            (ReducerFunction::Extreme { .. }, _) => ReducerShare::Extreme(number()?),
            (ReducerFunction::Quantile(_), _) => ReducerShare::Member(number()?, 1),
            (ReducerFunction::CountDistinctish, PropertyScalar::Text(text)) => {
                ReducerShare::Hashed(xxh3_64(text), PropertyScalar::Null)
            }
            (ReducerFunction::CountDistinctish, _) => {
                ReducerShare::Hashed(xxh3_64_with_seed(&item.as_number()?.to_le_bytes(), 1), PropertyScalar::Null)
            }
            (ReducerFunction::Sample(_), _) => {
                ReducerShare::Hashed(xxh3_64_with_seed(place, index as u64), item.clone())
            }
            _ => ReducerShare::Member(item.clone(), 1),
        })
    }

    /// Adds a share. `held` counts the bytes of all groups.
    pub(super) fn merge(
        &self,
        state: &mut ReducerState,
        share: ReducerShare,
        held: &mut usize,
    ) -> Result<(), SearchError> {
        use ReducerFunction::{Extreme, FirstValue};
        let bytes = share.memory_bytes();
        let is_descending =
            matches!(self.function, Extreme { is_descending: true } | FirstValue { is_descending: true, .. });
        match (state, share) {
            (ReducerState::Count(count), ReducerShare::Count(more)) => *count = count.saturating_add(more),
            (ReducerState::Moments(moments), ReducerShare::Moments(more)) if more.is_sound() => {
                *held -= moments.heap_bytes();
                moments.merge(&more);
                *held += moments.heap_bytes();
            }
            (ReducerState::Extreme(best), ReducerShare::Extreme(value)) => {
                // A text counts only in a group without numbers.
                let is_text = |value: &PropertyScalar| matches!(value, PropertyScalar::Text(_));
                let order = |best| if is_descending { Ord::cmp(best, &value) } else { value.cmp(best) };
                if best.as_ref().is_none_or(|best| is_text(&value).cmp(&is_text(best)).then(order(best)).is_lt()) {
                    *held = *held + bytes - best.replace(value).map_or(0, |former| former.memory_bytes());
                }
            }
            (ReducerState::Members(members), ReducerShare::Member(value, count)) => match members.entry(value) {
                btree_map::Entry::Occupied(mut known) => *known.get_mut() = known.get().saturating_add(count),
                btree_map::Entry::Vacant(new) => {
                    new.insert(count);
                    *held += ENTRY_BYTES + bytes;
                }
            },
            (ReducerState::First(best), ReducerShare::First(new)) => {
                let order = |best: &FirstCandidate| -> Ordering {
                    new.by.sort_order(&best.by, is_descending).then_with(|| new.place.cmp(&best.place))
                };
                if best.as_deref().is_none_or(|best| order(best).is_lt()) {
                    *held = *held + bytes - best.replace(Box::new(new)).map_or(0, |former| former.memory_bytes());
                }
            }
            (ReducerState::Lowest(lowest), ReducerShare::Hashed(hash, value)) => {
                let size = if let ReducerFunction::Sample(size) = self.function { size } else { SKETCH_HASHES };
                *held += (ENTRY_BYTES + bytes) * usize::from(lowest.insert((hash, value)));
                if lowest.len() > size {
                    *held -= lowest.pop_last().map_or(0, |(_, value)| ENTRY_BYTES + value.memory_bytes());
                }
            }
            _ => return Err(malformed_partial()),
        }
        check_held(*held)
    }

    pub(super) async fn result(&self, state: ReducerState, meter: &mut SearchMeter) -> PropertyValue {
        meter.spend(LOOKUP_UNITS).await;
        match state {
            ReducerState::Count(count) => PropertyValue::number(count as f64),
            ReducerState::Moments(moments) => {
                meter.spend(16 * moments.heap_bytes()).await;
                PropertyValue::number(match self.function {
                    ReducerFunction::Average => moments.average(),
                    ReducerFunction::Deviation => moments.deviation(),
                    _ => moments.sum(),
                })
            }
            ReducerState::Extreme(value) => value.map_or(PropertyValue::NULL, PropertyValue::One),
            ReducerState::First(first) => {
                first.map(|first| first.value).filter(|value| !value.is_absent()).unwrap_or(PropertyValue::NULL)
            }
            ReducerState::Members(members) => self.result_of_members(members, meter).await,
            ReducerState::Lowest(lowest) => {
                meter.spend(4 * lowest.len()).await;
                match (self.function, lowest.last()) {
                    (ReducerFunction::Sample(_), _) => {
                        PropertyValue::List(lowest.into_iter().map(|entry| entry.1).collect())
                    }
                    (_, Some((highest, _))) if lowest.len() == SKETCH_HASHES => {
                        let covered = *highest as f64 / u64::MAX as f64;
                        PropertyValue::number(((SKETCH_HASHES - 1) as f64 / covered).round())
                    }
                    _ => PropertyValue::number(lowest.len() as f64),
                }
            }
        }
    }

    async fn result_of_members(
        &self,
        members: BTreeMap<PropertyScalar, u64>,
        meter: &mut SearchMeter,
    ) -> PropertyValue {
        let (distinct, mut total) = (members.len(), 0_u64);
        let kept = if self.function == ReducerFunction::CountDistinct { 0 } else { distinct };
        let (mut values, mut ranks) = (Vec::with_capacity(kept), Vec::with_capacity(kept));
        for (value, count) in members {
            meter.spend(4).await;
            if self.function != ReducerFunction::CountDistinct {
                total = total.saturating_add(count);
                values.push(value);
                ranks.push(total);
            }
        }
        match self.function {
            ReducerFunction::CountDistinct => PropertyValue::number(distinct as f64),
            ReducerFunction::Quantile(part) => {
                // The lowest value that this part of all values does not exceed.
                let index = ranks.partition_point(|&rank| (rank as f64 / total as f64) < part);
                let quantile = values.get(index).and_then(PropertyScalar::as_number).unwrap_or(f64::NAN);
                meter.drop_each(values, 1).await;
                PropertyValue::number(quantile)
            }
            _ => PropertyValue::List(values),
        }
    }
}
