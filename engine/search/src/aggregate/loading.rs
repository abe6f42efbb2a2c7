//! Makes the first row of a matching document.

use super::functions::recased;
use super::limits::{MAX_ROW_BYTES, check_size, units_for};
use super::value::{AggregateRow, PropertyScalar, PropertyValue, pair_bytes, parse_number};
use crate::{LoadedDocument, SearchError, SearchMeter, WantedContent};

/// A document that matches the query.
#[derive(Clone, Debug, Default)]
pub struct AggregateInput {
    /// The key as clients write it.
    pub key: Vec<u8>,
    /// Any number, unless the plan needs scores.
    pub score: f64,
    /// The distances that the query yields, in the order of their names. `None` if the document has no such distance.
    pub distances: Vec<Option<f64>>,
    /// What the plan wants of it. The default will do if the plan wants nothing.
    pub document: LoadedDocument,
}

/// Where the first value of a property comes from.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum PropertySource {
    /// Nowhere: a step computes it, or no document can have it.
    Nothing,
    Key,
    Score,
    Distance(usize),
    /// The wanted identifier with this index.
    Content {
        index: usize,
        is_numeric: bool,
        is_folded: bool,
    },
}

/// What a plan reads of each document.
#[derive(Clone, Debug, Default)]
pub(super) struct RowRecipe {
    pub(super) is_json: bool,
    pub(super) wanted: WantedContent,
    /// One for each property before the first grouping.
    pub(super) sources: Vec<PropertySource>,
    /// The wanted identifiers that the reply shows as the loader gives them, each with its name there.
    pub(super) verbatim: Vec<(usize, Vec<u8>)>,
}

impl RowRecipe {
    /// The value of each property, and the bytes that were read for them.
    pub(super) async fn values(
        &self,
        (key, score, distances): (&[u8], f64, &[Option<f64>]),
        contents: &[Option<Vec<u8>>],
        meter: &mut SearchMeter,
    ) -> Result<(Vec<PropertyValue>, usize), SearchError> {
        let content = |index: usize| contents.get(index).and_then(Option::as_deref);
        let mut bytes = 0;
        let mut count = |more| count_loaded(&mut bytes, more);
        let mut values = Vec::with_capacity(self.sources.len());
        for source in &self.sources {
            let value = match *source {
                PropertySource::Nothing => None,
                PropertySource::Key => count(key.len()).map(|()| Some(PropertyValue::text(key)))?,
                PropertySource::Score => Some(PropertyValue::number(score)),
                PropertySource::Distance(index) => distances.get(index).copied().flatten().map(PropertyValue::number),
                PropertySource::Content { index, is_numeric, is_folded } => {
                    let Some(text) = content(index) else {
                        values.push(PropertyValue::Missing);
                        continue;
                    };
                    count(text.len())?;
                    let value = match self.is_json {
                        true => json_value(first_match(text, meter).await),
                        false => Some(field_value(text, is_numeric)),
                    };
                    meter.work(if is_folded { text.len() } else { units_for(text.len()) }).await?;
                    if is_folded { value.map(folded).transpose()? } else { value }
                }
            };
            values.push(value.unwrap_or(PropertyValue::Missing));
        }
        Ok((values, bytes))
    }

    pub(super) async fn row(
        &self,
        input: AggregateInput,
        meter: &mut SearchMeter,
    ) -> Result<AggregateRow, SearchError> {
        let AggregateInput { key, score, distances, document } = input;
        let (values, mut bytes) = self.values((&key, score, &distances), &document.values, meter).await?;
        let content = |index: usize| document.values.get(index).and_then(Option::as_deref);
        let mut count = |more| count_loaded(&mut bytes, more);
        let mut extras = Vec::new();
        for (index, name) in &self.verbatim {
            if let Some(text) = content(*index) {
                count(pair_bytes(name, text))?;
                extras.push((name.clone(), text.to_vec()));
            }
        }
        if self.wanted.whole {
            for (name, value) in document.whole {
                count(pair_bytes(&name, &value))?;
                extras.push((name, value));
                meter.spend(2).await;
            }
        }
        meter.hold(2 * bytes)?;
        meter.spend(units_for(bytes) + 4 * values.len()).await;
        Ok(AggregateRow { place: key, values, extras })
    }
}

fn count_loaded(bytes: &mut usize, more: usize) -> Result<(), SearchError> {
    *bytes += more;
    check_size(*bytes, MAX_ROW_BYTES, "what is loaded of a document")
}

fn field_value(text: &[u8], is_numeric: bool) -> PropertyValue {
    is_numeric.then(|| parse_number(text)).flatten().map_or_else(|| PropertyValue::text(text), PropertyValue::number)
}

fn folded(value: PropertyValue) -> Result<PropertyValue, SearchError> {
    match value {
        PropertyValue::One(PropertyScalar::Text(text)) => recased(&text, str::to_lowercase).map(PropertyValue::text),
        other => Ok(other),
    }
}

/// The text of the first element of a JSON array. The text is the store's own, so brackets and quotes suffice.
async fn first_match<'a>(array: &'a [u8], meter: &mut SearchMeter) -> &'a [u8] {
    let elements = array.get(1..).unwrap_or_default();
    let (mut depth, mut is_in_string, mut is_escaped) = (0_usize, false, false);
    for (index, byte) in elements.iter().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            b',' | b']' | b'}' if depth == 0 => return elements[..index].trim_ascii(),
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth -= 1,
            _ => {}
        }
        if index % 1024 == 1023 {
            meter.spend(256).await;
        }
    }
    elements
}

/// Booleans are 1 and 0. Arrays and objects stay JSON.
fn json_value(text: &[u8]) -> Option<PropertyValue> {
    Some(match text {
        [] => return None,
        b"null" => PropertyValue::NULL,
        b"true" | b"false" => PropertyValue::truth(text == b"true"),
        [b'"', ..] => {
            serde_json::from_slice::<String>(text).map_or_else(|_| PropertyValue::text(text), PropertyValue::text)
        }
        _ => field_value(text, true),
    })
}
