//! A reply while it is computed, and the errors of Redis that several commands share.
//!
//! A command collects the whole reply first, because it must not fail once it has begun to answer.

use std::ops::Range;

use super::canonical::JsonKind;
use super::meter::{JsonMeter, JsonResult};
use super::path::JsonPath;
use crate::buffer::{LONG, make_room};
use crate::command::failure::CommandFailure;
use crate::command::long::{self, ReplyParts, STEP, STEP_BYTES};
use crate::reply::Reply;
use crate::store::StoreError;

pub(super) const NO_KEY: CommandFailure =
    CommandFailure::Text("ERR could not perform this operation on a key that doesn't exist");
const WRONG_TYPE: CommandFailure = CommandFailure::Text("WRONGTYPE Existing key has wrong Redis type");

/// A refusal of the store, in the words of Redis's module.
pub(super) fn store_failure(error: StoreError) -> CommandFailure {
    if error == StoreError::WrongType { WRONG_TYPE } else { error.into() }
}

/// For a path of the old form without a fitting match. `or` is empty, or says what else may be wrong.
pub(super) fn no_path(path: &[u8], or: &str) -> CommandFailure {
    CommandFailure::Message(format!("ERR Path '{}' does not exist{or}", JsonPath::shown(path)))
}

pub(super) fn wrong_kind(expected: JsonKind, found: JsonKind) -> CommandFailure {
    let (expected, found) = (expected.name(), found.name());
    CommandFailure::Message(format!("WRONGTYPE wrong type of path value - expected {expected} but found {found}"))
}

/// A part of a reply.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum ReplyToken {
    Null,
    Integer(i64),
    Double(f64),
    Status(&'static str),
    Word(&'static str),
    Array(usize),
    /// Where a string begins and ends in the bytes of the reply.
    Bulk(usize, usize),
    Error(usize, usize),
}

impl ReplyToken {
    pub(super) fn bulk(range: Range<usize>) -> ReplyToken {
        ReplyToken::Bulk(range.start, range.end)
    }
}

#[derive(Debug, Default)]
pub(super) struct JsonReply {
    pub(super) tokens: Vec<ReplyToken>,
    pub(super) bytes: Vec<u8>,
    /// If the protocols differ: the tokens before this one are the reply in RESP2, and the others that in RESP3.
    /// A write may be computed before its protocol is known.
    pub(super) first_of_resp3: Option<usize>,
}

impl JsonReply {
    pub(super) fn of(token: ReplyToken) -> JsonReply {
        JsonReply { tokens: vec![token], ..JsonReply::default() }
    }

    pub(super) async fn push(&mut self, token: ReplyToken, meter: &mut JsonMeter) -> JsonResult<()> {
        meter.hold(size_of::<ReplyToken>())?;
        make_room(&mut self.tokens, 1).await;
        self.tokens.push(token);
        meter.tick(size_of::<ReplyToken>()).await
    }

    /// Adds the bytes from `start` on as a string.
    pub(super) async fn push_bulk_from(&mut self, start: usize, meter: &mut JsonMeter) -> JsonResult<()> {
        self.push(ReplyToken::bulk(start..self.bytes.len()), meter).await
    }

    /// What writes it. That keeps the room of the meter until then.
    pub(super) fn into_parts(self, meter: JsonMeter) -> ReplyParts {
        // The tokens that are written, and the bytes of the next one.
        let (mut written, mut begun) = (0, 0);
        let parts = move |out: &mut dyn Reply| {
            let tokens = match self.first_of_resp3 {
                Some(first) if out.is_resp3() => &self.tokens[first..],
                first => &self.tokens[..first.unwrap_or(self.tokens.len())],
            };
            let (end, mut bytes) = (tokens.len().min(written + STEP), 0);
            while written < end && bytes < STEP_BYTES {
                match tokens[written] {
                    ReplyToken::Null => out.null(),
                    ReplyToken::Integer(integer) => out.integer(integer),
                    ReplyToken::Double(double) => out.double(double),
                    ReplyToken::Status(status) => out.simple(status),
                    ReplyToken::Word(word) => out.bulk(word.as_bytes()),
                    ReplyToken::Array(len) => out.array(len),
                    ReplyToken::Error(start, end) => out.error(&String::from_utf8_lossy(&self.bytes[start..end])),
                    ReplyToken::Bulk(start, end) => {
                        if write_string(out, &self.bytes[start..end], &mut begun) {
                            return true;
                        }
                        bytes += end - start;
                    }
                }
                written += 1;
            }
            written < tokens.len()
        };
        long::keeping(meter.into_room(), Box::new(parts))
    }
}

/// Writes a string, or the next part of a long one, of which `begun` bytes are written. Returns whether there is more.
fn write_string(out: &mut dyn Reply, string: &[u8], begun: &mut usize) -> bool {
    let end = string.len().min(*begun + STEP_BYTES);
    if string.len() < LONG || !out.bulk_part(string.len(), *begun, &string[*begun..end]) {
        out.bulk(string);
        return false;
    }
    *begun = end % string.len();
    *begun > 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::long::ResultRoom;
    use crate::reply::Discard;

    #[test]
    fn a_long_string_takes_a_step_for_each_part() {
        let tokens = vec![ReplyToken::Array(2), ReplyToken::Bulk(0, LONG + 1), ReplyToken::Bulk(1, LONG + 1)];
        let reply = JsonReply { tokens, bytes: vec![b'x'; LONG + 1], first_of_resp3: None };
        let mut parts = reply.into_parts(JsonMeter::for_reads(ResultRoom::default()));
        assert_eq!((1..).find(|_| !parts(&mut Discard)), Some(2 * LONG / STEP_BYTES + 1));
    }
}
