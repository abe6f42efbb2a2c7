//! The reply to an attempt, in either version of RESP, and what it means. It may come from another node. Pure.

use std::sync::Arc;

use gridkv_engine::reply::Reply;
use gridkv_engine::resp::{RespToken, is_null};
use gridkv_net::budget::{ClientBudget, FREE_BYTES, Reservation};
use gridkv_net::errors::{ErrorCode, error_in};
use gridkv_net::resp::{Protocol, Writer};

/// A reply that counts against the clients' memory.
#[derive(Default)]
pub(crate) struct AttemptReply {
    pub(crate) bytes: Vec<u8>,
    /// The number that its command has set besides.
    pub(crate) aux: i64,
    memory: Reservation,
}

/// The number of streams in a reply, and their bytes.
fn streams_of(mut bytes: &[u8]) -> Option<(usize, &[u8])> {
    let (RespToken::Array(count) | RespToken::Map(count)) = RespToken::take(&mut bytes).ok()? else { return None };
    Some((count, bytes))
}

impl AttemptReply {
    pub(crate) fn new(bytes: Vec<u8>, budget: &Arc<ClientBudget>) -> AttemptReply {
        let mut reply = AttemptReply { bytes, ..AttemptReply::default() };
        if reply.bytes.len() > FREE_BYTES {
            budget.count(&mut reply.memory, reply.bytes.len());
        }
        reply
    }

    pub(crate) fn with_aux(self, aux: i64) -> AttemptReply {
        AttemptReply { aux, ..self }
    }

    pub(crate) fn error(text: &str) -> AttemptReply {
        let mut reply = AttemptReply::default();
        Writer::new(Protocol::Resp2, &mut reply.bytes).error(text);
        reply
    }

    pub(crate) fn null(protocol: Protocol) -> AttemptReply {
        let mut reply = AttemptReply::default();
        Writer::new(protocol, &mut reply.bytes).null_array();
        reply
    }

    /// One reply with the streams of all; `None` without any.
    pub(crate) fn joined(mut replies: Vec<AttemptReply>, budget: &Arc<ClientBudget>) -> Option<AttemptReply> {
        if replies.len() <= 1 {
            return replies.pop();
        }
        let parts = || replies.iter().filter_map(|reply| streams_of(&reply.bytes));
        let count = parts().fold(0, |sum: usize, (count, _)| sum.saturating_add(count));
        let mut bytes = format!("{}{count}\r\n", char::from(*replies[0].bytes.first()?)).into_bytes();
        parts().for_each(|(_, streams)| bytes.extend_from_slice(streams));
        Some(AttemptReply::new(bytes, budget))
    }

    pub(crate) fn is_zero(&self) -> bool {
        RespToken::take(&mut &self.bytes[..]) == Ok(RespToken::Integer(0))
    }

    pub(crate) fn is_null(&self) -> bool {
        is_null(&self.bytes)
    }

    pub(crate) fn error_text(&self) -> Option<&[u8]> {
        error_in(&self.bytes)
    }

    pub(crate) fn error_code(&self) -> Option<ErrorCode> {
        ErrorCode::in_reply(&self.bytes)
    }

    /// Whether nothing was done, for a reason that passes.
    pub(crate) fn is_passing_failure(&self) -> bool {
        self.error_code().is_some_and(ErrorCode::is_passing)
    }

    /// Its strings and scores, whatever arrays they are in.
    pub(crate) fn strings(&self) -> impl Iterator<Item = &[u8]> {
        RespToken::all(&self.bytes).filter_map(|token| match token {
            RespToken::Double(string) | RespToken::Bulk(string) => Some(string),
            _ => None,
        })
    }
}
