//! A reply as a value. The driver encodes it.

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

    /// A map whose names no client has chosen.
    pub(crate) fn named(entries: impl IntoIterator<Item = (&'static str, ReplyValue)>) -> ReplyValue {
        ReplyValue::Map(entries.into_iter().map(|(name, value)| (ReplyValue::Simple(name), value)).collect())
    }
}
