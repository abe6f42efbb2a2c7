//! The reply to an attempt, in either version of RESP, and what it means. It may come from another node. Pure.

use std::sync::Arc;

use gridkv_engine::coding::{take_bulk, take_line};
use gridkv_engine::command::number::parse_i64;
use gridkv_engine::reply::Reply;
use gridkv_net::budget::{ClientBudget, FREE_BYTES, Reservation};
use gridkv_net::resp::{Protocol, Writer};

/// A reply that counts against the clients' memory.
#[derive(Default)]
pub(crate) struct AttemptReply {
    pub(crate) bytes: Vec<u8>,
    /// The number that its command has set besides.
    pub(crate) aux: i64,
    memory: Reservation,
}

/// The type of the first part, its line, and what follows.
fn first_line(mut bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    take_line(&mut bytes).map(|(kind, line)| (kind, line, bytes))
}

fn length(line: &[u8]) -> Option<usize> {
    u32::try_from(parse_i64(line)?).ok().map(|len| len as usize)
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
        let parts = || replies.iter().filter_map(|reply| first_line(&reply.bytes));
        let streams: usize = parts().filter_map(|(_, line, _)| length(line)).sum();
        let mut bytes = format!("{}{streams}\r\n", char::from(parts().next()?.0)).into_bytes();
        parts().for_each(|(.., streams)| bytes.extend_from_slice(streams));
        Some(AttemptReply::new(bytes, budget))
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.bytes == b":0\r\n"
    }

    pub(crate) fn is_null(&self) -> bool {
        matches!(&self.bytes[..], b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
    }

    pub(crate) fn error_text(&self) -> Option<&[u8]> {
        self.bytes.strip_prefix(b"-").map(<[u8]>::trim_ascii_end)
    }

    /// Whether it is an error with one of these first words.
    pub(crate) fn is_error_of(&self, kinds: &[&str]) -> bool {
        self.error_text().is_some_and(|text| kinds.iter().any(|kind| text.starts_with(kind.as_bytes())))
    }

    /// Whether nothing was done, for a reason that passes.
    pub(crate) fn is_passing_failure(&self) -> bool {
        self.is_error_of(&["TRYAGAIN", "TIMEOUT", "CLUSTERDOWN", "OVERLOADED", "LOADING"])
    }

    /// Its strings and scores, whatever arrays they are in.
    pub(crate) fn strings(&self) -> impl Iterator<Item = &[u8]> {
        let mut left = &self.bytes[..];
        std::iter::from_fn(move || {
            loop {
                match take_line(&mut left)? {
                    (b',', score) => return Some(score),
                    (b'$', len) => return take_bulk(&mut left, length(len)?),
                    _ => {}
                }
            }
        })
    }
}
