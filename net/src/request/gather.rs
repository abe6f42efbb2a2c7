//! The answers to requests that have run elsewhere, and the one reply to a command that has run in parts.

use std::time::Duration;

use gridkv_engine::command::{Merge, Spec};
use gridkv_engine::reply::Reply;
use gridkv_engine::resp::RespToken;

use crate::errors::{ErrorCode, error_in};
use crate::frame::ReplyStatus;
use crate::resp::{Protocol, Writer};

/// How a command has ended. An error text begins with its code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallEnd<'a> {
    /// With a reply that is no error.
    Done,
    /// With this error.
    Failed(&'a [u8]),
}

impl CallEnd<'_> {
    /// The end of the command that has this reply in RESP.
    #[inline]
    pub fn of_reply(reply: &[u8]) -> CallEnd<'_> {
        error_in(reply).map_or(CallEnd::Done, CallEnd::Failed)
    }
}

/// What the statistics need of a command whose parts are under way. They count it once, when all parts have ended.
#[derive(Debug)]
pub struct PartedCall {
    /// The command.
    pub spec: &'static Spec,
    /// `None` if it is not timed; otherwise whether its time is a sample.
    pub is_sample: Option<bool>,
    /// The time of its longest part so far.
    pub took: Duration,
    /// Its arguments for the slow log, if it is timed.
    pub shown: Vec<u8>,
}

/// The reply to a request that another core or the node ran.
#[derive(Clone, Copy, Debug)]
pub struct RemoteAnswer<'a> {
    /// How to read `bytes`.
    pub status: ReplyStatus,
    /// The reply's number.
    pub aux: i64,
    /// The reply's bytes.
    pub bytes: &'a [u8],
}

impl<'a> RemoteAnswer<'a> {
    /// The number of a reply that a script has made. If it is an error, its words say nothing about the cluster.
    pub const OF_SCRIPT: i64 = i64::MIN;

    /// Whether the client gets an error.
    #[inline]
    pub fn is_error(&self) -> bool {
        self.end() != CallEnd::Done
    }

    /// How its command has ended.
    #[inline]
    pub fn end(&self) -> CallEnd<'a> {
        match self.status {
            ReplyStatus::Error => CallEnd::Failed(self.bytes),
            ReplyStatus::Encoded => CallEnd::of_reply(self.bytes),
            _ => CallEnd::Done,
        }
    }

    #[inline]
    pub(crate) fn render(&self, protocol: Protocol, out: &mut Vec<u8>) {
        let mut writer = Writer::new(protocol, out);
        match self.status {
            ReplyStatus::Nil => writer.null(),
            ReplyStatus::Value => writer.bulk(self.bytes),
            ReplyStatus::Integer => writer.integer(self.aux),
            ReplyStatus::Done => writer.ok(),
            ReplyStatus::Error => writer.error_bytes(self.bytes),
            ReplyStatus::Encoded => out.extend_from_slice(self.bytes),
            ReplyStatus::Values => writer.error("ERR internal error: the values of a group are answers of their own"),
        }
    }
}

/// A reply that is merged from the parts of several cores, or of several shards.
#[derive(Debug)]
pub struct Gathering {
    merge: Merge,
    missing: usize,
    sum: i64,
    /// Whether the command writes. Then the results of all parts decide which error is correct.
    writes: bool,
    /// Whether a part changed something.
    changed: bool,
    /// The error line for the client: one that leaves the outcome unknown, if there is one, else the first.
    error: Option<Vec<u8>>,
    /// For [`Merge::Array`]: the core of each key.
    order: Vec<u16>,
    /// Bytes by core, for [`Merge::Array`] and [`Merge::Concat`].
    parts: Vec<Vec<u8>>,
}

impl Gathering {
    /// Waits for `missing` parts, numbered from 0. `order` has the part of each key.
    pub fn new(merge: Merge, missing: usize, order: Vec<u16>, writes: bool) -> Gathering {
        let parts = if matches!(merge, Merge::Array | Merge::Concat) { vec![Vec::new(); missing] } else { Vec::new() };
        Gathering { merge, missing, sum: 0, writes, changed: false, error: None, order, parts }
    }

    /// Adds the part of one core.
    pub fn add(&mut self, core: usize, answer: &RemoteAnswer<'_>) {
        self.missing -= 1;
        if answer.is_error() {
            let mut line = Vec::new();
            answer.render(Protocol::Resp2, &mut line);
            if self.error.as_ref().is_none_or(|known| !is_unknown(known) && is_unknown(&line)) {
                self.error = Some(line);
            }
            return;
        }
        self.sum = self.sum.saturating_add(answer.aux);
        // A deletion that found no key changed nothing.
        self.changed |= self.writes && (self.merge != Merge::Sum || answer.aux != 0);
        if let Some(part) = self.parts.get_mut(core) {
            part.extend_from_slice(answer.bytes);
        }
    }

    /// Whether all parts are there.
    pub fn is_whole(&self) -> bool {
        self.missing == 0
    }

    /// The sum of the parts' numbers.
    pub fn sum(&self) -> i64 {
        self.sum
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.order.len() * size_of::<u16>() + self.parts.iter().map(Vec::len).sum::<usize>()
    }

    /// Writes the whole reply.
    pub fn finish(&self, protocol: Protocol, out: &mut Vec<u8>) {
        if let Some(error) = &self.error {
            if self.changed && !is_unknown(error) {
                // The error alone would say that nothing was changed.
                out.push(b'-');
                out.extend_from_slice(PART_WRITTEN.as_bytes());
                out.extend_from_slice(error.strip_prefix(b"-").unwrap_or(error));
            } else {
                out.extend_from_slice(error);
            }
            return;
        }
        let mut writer = Writer::new(protocol, out);
        match self.merge {
            Merge::Sum => writer.integer(self.sum),
            Merge::Ok => writer.ok(),
            Merge::One => writer.integer(1),
            Merge::Concat => {
                writer.array(usize::try_from(self.sum).unwrap_or(0));
                self.parts.iter().for_each(|part| out.extend_from_slice(part));
            }
            Merge::Array => {
                writer.array(self.order.len());
                out.reserve(self.held_bytes());
                // Each part is an array of its own. Its elements are sorted into the order of the keys.
                let mut rest: Vec<&[u8]> = self.parts.iter().map(|part| behind_token(part)).collect();
                for &core in &self.order {
                    let part = &mut rest[usize::from(core)];
                    let behind = behind_token(part);
                    out.extend_from_slice(&part[..part.len() - behind.len()]);
                    *part = behind;
                }
            }
        }
    }
}

/// Error prefix for a command that was done for some of its keys and refused for others. The refusal follows.
pub const PART_WRITTEN: &str =
    "UNKNOWN part of the keys was written: read to find out which; the others were refused with ";

/// Whether an error line says that the outcome is unknown.
fn is_unknown(line: &[u8]) -> bool {
    ErrorCode::in_reply(line) == Some(ErrorCode::Unknown)
}

/// The bytes behind the first token. None are if another node has sent something else.
#[inline]
fn behind_token(mut bytes: &[u8]) -> &[u8] {
    if RespToken::take(&mut bytes).is_ok() { bytes } else { &[] }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn integer(aux: i64) -> RemoteAnswer<'static> {
        RemoteAnswer { status: ReplyStatus::Integer, aux, bytes: b"" }
    }

    /// The client's reply for a command on two cores.
    fn merged(merge: Merge, writes: bool, first: &RemoteAnswer<'_>, second: &RemoteAnswer<'_>) -> String {
        let (mut gathering, mut out) = (Gathering::new(merge, 2, Vec::new(), writes), Vec::new());
        gathering.add(0, first);
        assert!(!gathering.is_whole());
        gathering.add(1, second);
        assert!(gathering.is_whole());
        gathering.finish(Protocol::Resp2, &mut out);
        String::from_utf8(out).unwrap().trim_end().to_owned()
    }

    #[test]
    fn a_part_of_a_read_that_failed_is_the_whole_reply() {
        let error = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: b"CLUSTERDOWN no" };
        assert_eq!(merged(Merge::Sum, false, &error, &integer(5)), "-CLUSTERDOWN no");
        assert_eq!(merged(Merge::Sum, false, &integer(5), &error), "-CLUSTERDOWN no");
    }

    #[test]
    fn a_write_is_refused_only_when_every_part_was() {
        let done = RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes: b"+OK\r\n" };
        let down = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: b"CLUSTERDOWN no" };
        let full = RemoteAnswer { status: ReplyStatus::Encoded, aux: 0, bytes: b"-OOM no\r\n" };
        let open = RemoteAnswer { status: ReplyStatus::Error, aux: 0, bytes: b"UNKNOWN 1 of 2" };
        let refused = |with: &str| format!("-{PART_WRITTEN}{with}");
        for (merge, one, other, expected) in [
            (Merge::Ok, &down, &open, "-UNKNOWN 1 of 2"),
            (Merge::Ok, &done, &open, "-UNKNOWN 1 of 2"),
            (Merge::Ok, &down, &done, &refused("CLUSTERDOWN no")),
            (Merge::Ok, &full, &done, &refused("OOM no")),
            (Merge::Sum, &full, &integer(5), &refused("OOM no")),
            (Merge::Ok, &full, &full, "-OOM no"),
            // There was no key to delete, so nothing was done.
            (Merge::Sum, &down, &integer(0), "-CLUSTERDOWN no"),
        ] {
            assert_eq!(merged(merge, true, one, other), expected);
            assert_eq!(merged(merge, true, other, one), expected);
        }
        assert!(is_unknown(format!("-{PART_WRITTEN}").as_bytes()));
    }
}
