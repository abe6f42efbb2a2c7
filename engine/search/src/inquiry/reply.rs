//! The reply of `FT.SEARCH`.
//!
//! ```text
//!   RESP2   [total, key, score?, payload?, sort key?, [name, value, …]?, key, …]
//!   RESP3   {attributes, format, results: [{id, score?, payload?, sortkey?, extra_attributes?, values}, …],
//!            total_results, warning}
//! ```

use super::hits::GatheredHits;
use crate::aggregate::number_text;
use crate::analysis::SortValue;
use crate::hit::FoundHit;
use crate::json_items::{append, copied, first_as_text};
use crate::query::{ReturnedValue, SearchRequest};
use crate::wire::{MOST_MESSAGE_BYTES, too_large};
use crate::{IndexDefinition, LoadedDocument, ReplyValue, SearchError, SearchMeter};

/// What a name and its value take in a reply beyond their texts.
const ATTRIBUTE_BYTES: usize = 96;
/// The same for a hit.
const HIT_BYTES: usize = 192;
/// The longest text of a distance.
const DISTANCE_BYTES: usize = 24;

/// Measures the reply before anything is copied, and reserves it as values and encoded. It may be far larger than the
/// answers: each hit repeats the names, and several names may have one value.
pub(super) async fn make_room(
    request: &SearchRequest,
    hits: &GatheredHits,
    meter: &mut SearchMeter,
) -> Result<(), SearchError> {
    let (mut texts, mut attributes) = (0, 0);
    for (hit, content) in hits.list.iter().map(Box::as_ref) {
        texts += hit.key.len();
        for (name, source) in &request.returned {
            let bytes = match *source {
                ReturnedValue::Distance(clause) => hit.distances[clause].map(|_| DISTANCE_BYTES),
                ReturnedValue::Loaded(at) => {
                    content.as_ref().and_then(|own| own.values.get(at)?.as_ref()).map(Vec::len)
                }
            };
            if let Some(bytes) = bytes {
                (texts, attributes) = (texts + name.len() + bytes, attributes + 1);
            }
        }
        for (name, value) in content.iter().flat_map(|own| &own.whole) {
            (texts, attributes) = (texts + name.len() + value.len(), attributes + 1);
            meter.spend(1).await;
        }
        if texts + attributes * ATTRIBUTE_BYTES > MOST_MESSAGE_BYTES {
            return Err(too_large());
        }
        meter.spend(4 + request.returned.len()).await;
    }
    meter.hold(2 * texts + attributes * ATTRIBUTE_BYTES + hits.list.len() * HIT_BYTES)
}

pub(super) async fn of_search(
    definition: &IndexDefinition,
    request: &SearchRequest,
    hits: &mut GatheredHits,
    is_resp3: bool,
    meter: &mut SearchMeter,
) -> ReplyValue {
    let total = ReplyValue::Integer(i64::try_from(hits.total).unwrap_or(i64::MAX));
    let mut items = Vec::with_capacity(1 + hits.list.len() * if is_resp3 { 1 } else { 5 });
    items.extend((!is_resp3).then(|| total.clone()));
    for (mut hit, content) in std::mem::take(&mut hits.list).into_iter().map(|hit| *hit) {
        let content = content.unwrap_or_default();
        let mut parts = vec![("id", ReplyValue::Bulk(std::mem::take(&mut hit.key)))];
        if request.shown.score {
            parts.push(("score", ReplyValue::Double(request.formula.shown(hit.score, hits.best_score))));
        }
        if request.shown.payload {
            let payload = match request.loaded_payload.and_then(|at| content.values.get(at)?.as_deref()) {
                Some(payload) => shown_value(payload, definition.is_json(), meter).await,
                None => ReplyValue::Null,
            };
            parts.push(("payload", payload));
        }
        if request.shown.sort_key {
            parts.push(("sortkey", hit.sort_value.as_ref().map_or(ReplyValue::Null, sort_key)));
        }
        if request.shown.content {
            parts.push((
                "extra_attributes",
                ReplyValue::Map(attributes(definition, request, &hit, content, meter).await),
            ));
        }
        if is_resp3 {
            items.push(ReplyValue::named(parts.into_iter().chain([("values", ReplyValue::Array(Vec::new()))])));
        } else {
            items.extend(parts.into_iter().map(|(_, value)| value));
        }
        meter.spend(30).await;
    }
    if !is_resp3 {
        return ReplyValue::Array(items);
    }
    ReplyValue::named([
        ("attributes", ReplyValue::Array(Vec::new())),
        ("format", ReplyValue::Simple("STRING")),
        ("results", ReplyValue::Array(items)),
        ("total_results", total),
        ("warning", ReplyValue::Array(Vec::new())),
    ])
}

fn sort_key(value: &SortValue) -> ReplyValue {
    ReplyValue::Bulk(match value {
        SortValue::Number(number) => format!("#{number}").into_bytes(),
        SortValue::Text(text) => [b"$", &text[..]].concat(),
    })
}

async fn shown_value(value: &[u8], is_first_match: bool, meter: &mut SearchMeter) -> ReplyValue {
    let text = if is_first_match { first_as_text(value, meter).await } else { Some(copied(value, meter).await) };
    text.map_or(ReplyValue::Null, ReplyValue::Bulk)
}

/// The names and values of a hit. A value that the document lacks is left out.
async fn attributes(
    definition: &IndexDefinition,
    request: &SearchRequest,
    hit: &FoundHit,
    content: LoadedDocument,
    meter: &mut SearchMeter,
) -> Vec<(ReplyValue, ReplyValue)> {
    let mut attributes = Vec::with_capacity(request.returned.len() + content.whole.len());
    for (name, source) in &request.returned {
        let value = match *source {
            ReturnedValue::Distance(clause) => {
                hit.distances[clause].map(|own| ReplyValue::Bulk(number_text(own).into()))
            }
            ReturnedValue::Loaded(at) => match content.values.get(at).and_then(Option::as_deref) {
                Some(value) => {
                    Some(shown_value(value, definition.is_json() && !request.shown.all_matches, meter).await)
                }
                None => None,
            },
        };
        attributes.extend(value.map(|value| (ReplyValue::bulk(name), value)));
        meter.spend(20 + name.len() / 32).await;
    }
    let (named, payload) = (attributes.len(), definition.payload_input.map(|input| &definition.inputs()[input]));
    for (name, mut value) in content.whole {
        meter.spend(2 + named).await;
        let is_shown = attributes[..named].iter().any(|own| matches!(&own.0, ReplyValue::Bulk(own) if *own == name));
        if is_shown || !definition.is_json() && payload == Some(&name) {
            continue;
        } else if definition.is_json() && request.shown.all_matches {
            let mut matches = Vec::with_capacity(value.len() + 2);
            for part in [&b"["[..], &value, b"]"] {
                append(&mut matches, part, meter).await;
            }
            value = matches;
        }
        attributes.push((ReplyValue::Bulk(name), ReplyValue::Bulk(value)));
    }
    attributes
}
