//! The values of properties, their order and their text, and the rows that hold them.

use std::borrow::Cow;
use std::cmp::Ordering;

use rkyv::{Archive, Deserialize, Serialize};

use super::limits::{ALLOCATION_BYTES, units_for};
use crate::SearchMeter;

/// Longer texts are not numbers. The longest exact decimal of a double is shorter.
const MAX_NUMBER_BYTES: usize = 1100;

/// A value that is not a list. Numbers come before texts, and null is last.
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub(super) enum PropertyScalar {
    /// Made by [`PropertyScalar::number`], so that equal numbers have equal bits.
    Number(f64),
    Text(Vec<u8>),
    Null,
}

impl PropertyScalar {
    /// There is one zero and one NaN, which is the greatest number. Processors differ in the sign of a NaN.
    pub(super) fn number(number: f64) -> PropertyScalar {
        PropertyScalar::Number(if number.is_nan() { f64::NAN.abs() } else { number + 0.0 })
    }

    /// As in Redis, an empty text counts as 0.
    pub(super) fn as_number(&self) -> Option<f64> {
        match self {
            PropertyScalar::Number(number) => Some(*number),
            PropertyScalar::Text(text) if text.is_empty() => Some(0.0),
            PropertyScalar::Text(text) => parse_number(text),
            PropertyScalar::Null => None,
        }
    }

    pub(super) fn as_text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            PropertyScalar::Number(number) => Some(Cow::Owned(number_text(*number).into_bytes())),
            PropertyScalar::Text(text) => Some(Cow::Borrowed(text)),
            PropertyScalar::Null => None,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<PropertyScalar>() + if let PropertyScalar::Text(text) = self { text_bytes(text) } else { 0 }
    }
}

impl Ord for PropertyScalar {
    fn cmp(&self, other: &PropertyScalar) -> Ordering {
        use PropertyScalar::{Null, Number, Text};
        match (self, other) {
            (Number(a), Number(b)) => a.total_cmp(b),
            (Text(a), Text(b)) => a.cmp(b),
            (Null, Null) => Ordering::Equal,
            (Number(_), _) | (_, Null) => Ordering::Less,
            (_, Number(_)) | (Null, _) => Ordering::Greater,
        }
    }
}

impl PartialOrd for PropertyScalar {
    fn partial_cmp(&self, other: &PropertyScalar) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for PropertyScalar {
    fn eq(&self, other: &PropertyScalar) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for PropertyScalar {}

/// The value of a property in a row. Lists do not nest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub(super) enum PropertyValue {
    One(PropertyScalar),
    List(Vec<PropertyScalar>),
    /// The document has no such field. A reply leaves it out, whereas it shows a null.
    Missing,
}

impl PropertyValue {
    pub(super) const NULL: PropertyValue = PropertyValue::One(PropertyScalar::Null);

    pub(super) fn number(number: f64) -> PropertyValue {
        PropertyValue::One(PropertyScalar::number(number))
    }

    pub(super) fn text(text: impl Into<Vec<u8>>) -> PropertyValue {
        PropertyValue::One(PropertyScalar::Text(text.into()))
    }

    pub(super) fn truth(is_true: bool) -> PropertyValue {
        PropertyValue::number(u8::from(is_true).into())
    }

    pub(super) fn is_absent(&self) -> bool {
        matches!(self, PropertyValue::Missing | PropertyValue::One(PropertyScalar::Null))
    }

    pub(super) fn is_true(&self) -> bool {
        match self {
            PropertyValue::One(PropertyScalar::Number(number)) => *number != 0.0,
            PropertyValue::One(PropertyScalar::Text(text)) => !text.is_empty(),
            PropertyValue::List(items) => !items.is_empty(),
            _ => false,
        }
    }

    pub(super) fn as_number(&self) -> Option<f64> {
        if let PropertyValue::One(scalar) = self { scalar.as_number() } else { None }
    }

    /// The items of a list, or the value itself. A null has none.
    pub(super) fn items(&self) -> &[PropertyScalar] {
        match self {
            PropertyValue::Missing | PropertyValue::One(PropertyScalar::Null) => &[],
            PropertyValue::One(scalar) => std::slice::from_ref(scalar),
            PropertyValue::List(items) => items,
        }
    }

    /// Frees it with pauses, as a list may be long.
    pub(super) async fn shed(self, meter: &mut SearchMeter) {
        if let PropertyValue::List(items) = self {
            meter.drop_each(items, 2).await;
        }
    }

    /// The order of a sort. Absent values are last in both directions.
    pub(super) fn sort_order(&self, other: &PropertyValue, is_descending: bool) -> Ordering {
        match (self.is_absent(), other.is_absent()) {
            (false, false) if is_descending => other.cmp(self),
            (false, false) => self.cmp(other),
            (is_absent, other_is_absent) => is_absent.cmp(&other_is_absent),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<PropertyValue>()
            + match self {
                PropertyValue::One(PropertyScalar::Text(text)) => text_bytes(text),
                PropertyValue::List(items) => scalars_bytes(items),
                _ => 0,
            }
    }
}

/// A document or a group on its way through the steps.
#[derive(Clone, Debug, Archive, Serialize, Deserialize)]
pub(super) struct AggregateRow {
    /// Orders the rows, and differs in each: the document's key, or after a step that orders them the row's number.
    pub(super) place: Vec<u8>,
    /// The value of each property that the plan has between two groupings.
    pub(super) values: Vec<PropertyValue>,
    /// Names and values that only the reply reads, such as those of `LOAD *`.
    pub(super) extras: Vec<(Vec<u8>, Vec<u8>)>,
}

impl AggregateRow {
    /// Frees it with pauses.
    pub(super) async fn shed(self, meter: &mut SearchMeter) {
        meter.spend(units_for(self.memory_bytes())).await;
        for value in self.values {
            value.shed(meter).await;
        }
        meter.drop_each(self.extras, 4).await;
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<AggregateRow>()
            + text_bytes(&self.place)
            + ALLOCATION_BYTES
            + self.values.iter().map(PropertyValue::memory_bytes).sum::<usize>()
            + self.extras.iter().map(|(name, value)| pair_bytes(name, value)).sum::<usize>()
    }
}

/// Frees rows with pauses.
pub(super) async fn shed_rows(rows: impl IntoIterator<Item = AggregateRow>, meter: &mut SearchMeter) {
    for row in rows {
        row.shed(meter).await;
    }
}

/// The place of the row with this number.
pub(super) fn numbered_place(number: usize) -> Vec<u8> {
    (number as u64).to_be_bytes().to_vec()
}

pub(super) fn text_bytes(text: &[u8]) -> usize {
    ALLOCATION_BYTES + text.len()
}

pub(super) fn pair_bytes(name: &[u8], value: &[u8]) -> usize {
    2 * size_of::<Vec<u8>>() + text_bytes(name) + text_bytes(value)
}

pub(super) fn scalars_bytes(items: &[PropertyScalar]) -> usize {
    ALLOCATION_BYTES + items.iter().map(PropertyScalar::memory_bytes).sum::<usize>()
}

pub(super) fn parse_number(text: &[u8]) -> Option<f64> {
    if text.len() > MAX_NUMBER_BYTES {
        return None;
    }
    str::from_utf8(text.trim_ascii_start()).ok()?.parse().ok().filter(|number: &f64| !number.is_nan())
}

/// Whole numbers of 64 bits have all their digits, and the others twelve, as with `%.12g` in C.
pub(crate) fn number_text(number: f64) -> String {
    if !number.is_finite() {
        return number.to_string().to_lowercase();
    }
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let trimmed = |digits: &str| match digits.contains('.') {
        true => digits.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => digits.to_owned(),
    };
    let scientific = format!("{number:.11e}");
    let (digits, exponent) = scientific.split_once('e').expect("this format has an exponent");
    match exponent.parse::<i32>().expect("an exponent is a whole number") {
        exponent @ -4..12 => trimmed(&format!("{number:.*}", (11 - exponent) as usize)),
        exponent => format!("{}e{exponent:+03}", trimmed(digits)),
    }
}
