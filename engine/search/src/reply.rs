//! A reply as a value. The driver encodes it.

use crate::SearchMeter;

/// A reply. Where RESP2 and RESP3 have different shapes, its maker has chosen one.
#[derive(Clone, Debug, PartialEq)]
pub enum ReplyValue {
    /// No value.
    Null,
    /// A whole number.
    Integer(i64),
    /// A string in RESP2.
    Double(f64),
    /// A status: one line that no client has chosen.
    Simple(&'static str),
    /// A byte string.
    Bulk(Vec<u8>),
    /// Values in an order.
    Array(Vec<ReplyValue>),
    /// An array in RESP2.
    Set(Vec<ReplyValue>),
    /// In RESP2, an array of names and values in turn.
    Map(Vec<(ReplyValue, ReplyValue)>),
}

impl ReplyValue {
    /// A byte string.
    pub fn bulk(bytes: impl AsRef<[u8]>) -> ReplyValue {
        ReplyValue::Bulk(bytes.as_ref().to_vec())
    }

    /// Frees it with pauses. To drop a large reply would hold the core.
    pub async fn shed(self, meter: &mut SearchMeter) {
        let mut open = vec![self];
        while let Some(last) = open.last_mut() {
            match last {
                ReplyValue::Array(values) | ReplyValue::Set(values) if !values.is_empty() => {
                    let value = values.pop();
                    open.extend(value);
                }
                ReplyValue::Map(pairs) if !pairs.is_empty() => {
                    let pair = pairs.pop();
                    open.extend(pair.into_iter().flat_map(<[ReplyValue; 2]>::from));
                }
                _ => drop(open.pop()),
            }
            meter.spend(2).await;
        }
    }

    /// A map whose names no client has chosen.
    pub(crate) fn named(entries: impl IntoIterator<Item = (&'static str, ReplyValue)>) -> ReplyValue {
        ReplyValue::Map(entries.into_iter().map(|(name, value)| (ReplyValue::Simple(name), value)).collect())
    }
}
