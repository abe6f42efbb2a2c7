//! What happens to a request before it runs, whoever has sent it: a client, a script, or the application. Pure.
//!
//! ```text
//!   words ──▶ admit ──▶ plan ──▶ Request ──▶ a call, a lane, an inbox or the log ──▶ run, account (crate gridkv)
//! ```
//!
//! | file | decides |
//! |---|---|
//! | `admit`, `rights`, `keys` | whether a command may run, and its inner keys |
//! | `plan`, `placement` | where a command or a transaction runs |
//! | `split`, `gather` | the parts of a command for several cores or shards, and their one reply |
//! | [`packed`] | a transaction as bytes |
//!
//! A [`Request`] is written into a batch as one frame, and read in place. The frame's head says who waits for the
//! reply, and how many replicas must answer.

mod admit;
mod again;
mod gather;
mod keys;
pub mod packed;
mod placement;
mod plan;
mod rights;
mod split;

use gridkv_engine::coding::push_field;
use gridkv_engine::command::{self, CommandId, Spec};

use crate::frame::{Batch, Frame, FrameError, FrameHead, FrameKind};
use crate::resp::Protocol;

pub use admit::{AdmittedCall, CallRefusal, ClientAccess, NodeRules, RequestSource, Requester};
pub use again::{PausedCommands, StartObstacle};
pub use gather::{CallEnd, Gathering, PART_WRITTEN, PartedCall, RemoteAnswer};
pub use keys::numbered;
pub use placement::{CoreId, KeyPlacement, KeysByOwner, PresentRules, shards_of};
pub use plan::{
    MOST_DIRECT_BYTES, MOST_SPANNING_BYTES, MOST_SPANNING_KEYS, PartsCause, RequestPlan, ShardSharing, TransactionPlan,
};
pub use rights::{AccessRefusal, CommandDenial, RefusalContext, RefusalKind, SessionUser};
pub use split::{CommandPart, PartIndex, SplitCommand};

/// A request to the core that owns its data.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// Read a key. The reply is a value or nil.
    Get(&'a [u8]),
    /// Write a value under a key. The number is the expiry in unix ms, 0 for none. The reply is `Done`.
    Set(&'a [u8], &'a [u8], u64),
    /// Delete a key. The reply is the number of keys deleted.
    Delete(&'a [u8]),
    /// Get the version of a key. The reply is [`packed::version_bytes`] or nil.
    Version(&'a [u8]),
    /// Run a command with its name and arguments. The reply is encoded in that protocol; without one, it is a
    /// scalar.
    Command(&'static Spec, &'a [&'a [u8]], Option<Protocol>),
    /// Run a [`packed`] transaction. The reply is encoded in that protocol.
    Exec(&'a [u8], Protocol),
}

impl<'a> Request<'a> {
    /// Appends the request to a batch. Sets the fields of `head` that depend on the kind of request.
    #[inline]
    pub fn write(self, head: FrameHead, batch: &mut Batch) {
        match self {
            Request::Get(key) => batch.push(head, FrameKind::Get, &[key]),
            Request::Set(key, value, expires_at) => {
                let head = FrameHead { a: key.len() as u32, aux: expires_at as i64, ..head };
                batch.push(head, FrameKind::Set, &[key, value]);
            }
            Request::Delete(key) => batch.push(head, FrameKind::Delete, &[key]),
            Request::Version(key) => batch.push(head, FrameKind::Version, &[key]),
            Request::Command(spec, args, protocol) => {
                let flag = protocol.map_or(0, Protocol::flag);
                batch.push_command(FrameHead { spec: spec.id.0, flag, ..head }, args);
            }
            Request::Exec(packed, protocol) => {
                batch.push(FrameHead { flag: protocol.flag(), ..head }, FrameKind::Exec, &[packed]);
            }
        }
    }

    /// The kind and the head of its frame, for a request that needs none.
    #[inline]
    pub fn head(self, head: FrameHead) -> (FrameKind, FrameHead) {
        let (kind, len, head) = match self {
            Request::Get(key) => (FrameKind::Get, key.len(), head),
            Request::Set(key, value, at) => {
                (FrameKind::Set, key.len() + value.len(), FrameHead { a: key.len() as u32, aux: at as i64, ..head })
            }
            Request::Delete(key) => (FrameKind::Delete, key.len(), head),
            Request::Version(key) => (FrameKind::Version, key.len(), head),
            Request::Command(spec, args, protocol) => {
                let (a, flag) = (args.len() as u32, protocol.map_or(0, Protocol::flag));
                let len = args.iter().map(|arg| 4 + arg.len()).sum();
                (FrameKind::Command, len, FrameHead { spec: spec.id.0, a, flag, ..head })
            }
            Request::Exec(packed, protocol) => {
                (FrameKind::Exec, packed.len(), FrameHead { flag: protocol.flag(), ..head })
            }
        };
        let len = u32::try_from(len).expect("payloads are bounded by the limits on keys, values and arguments");
        (kind, FrameHead { kind: kind as u8, len, ..head })
    }

    /// Appends the payload of that frame.
    #[inline]
    pub fn write_payload(self, to: &mut Vec<u8>) {
        match self {
            Request::Get(bytes) | Request::Delete(bytes) | Request::Version(bytes) | Request::Exec(bytes, _) => {
                to.extend_from_slice(bytes);
            }
            Request::Set(key, value, _) => [key, value].into_iter().for_each(|part| to.extend_from_slice(part)),
            Request::Command(_, args, _) => args.iter().for_each(|arg| push_field(to, arg)),
        }
    }

    /// Reads the request of a frame. `args` receives the arguments of a command.
    ///
    /// # Errors
    /// [`FrameError`] if a length is wrong, or if the frame is not a single request of a known command.
    #[inline]
    pub fn read<'f: 'a>(frame: &Frame<'f>, args: &'a mut Vec<&'f [u8]>) -> Result<Request<'a>, FrameError> {
        Request::read_up_to(frame, |_| usize::MAX, args)
    }

    /// The same with only those arguments that [tell its keys](Spec::telling_arguments). It must not be run.
    ///
    /// # Errors
    /// As [`Request::read`].
    #[inline]
    pub fn read_start<'f: 'a>(frame: &Frame<'f>, args: &'a mut Vec<&'f [u8]>) -> Result<Request<'a>, FrameError> {
        Request::read_up_to(frame, Spec::telling_arguments, args)
    }

    #[inline(always)]
    fn read_up_to<'f: 'a>(
        frame: &Frame<'f>,
        most: impl FnOnce(&Spec) -> usize,
        args: &'a mut Vec<&'f [u8]>,
    ) -> Result<Request<'a>, FrameError> {
        let head = &frame.head;
        Ok(match frame.kind {
            FrameKind::Get => Request::Get(frame.payload),
            FrameKind::Set => {
                let (key, value) = frame.key_value()?;
                Request::Set(key, value, head.aux as u64)
            }
            FrameKind::Delete => Request::Delete(frame.payload),
            FrameKind::Version => Request::Version(frame.payload),
            FrameKind::Command => {
                let spec = command::by_id(CommandId(head.spec));
                let args = frame.first_args(spec.map_or(usize::MAX, most), args)?;
                let spec = spec.ok_or(FrameError::NoRequest { at: frame.at() })?;
                Request::Command(spec, args, (head.flag != 0).then(|| Protocol::from_flag(head.flag)))
            }
            FrameKind::Exec => Request::Exec(frame.payload, Protocol::from_flag(head.flag)),
            FrameKind::Group | FrameKind::Reply => return Err(FrameError::NoRequest { at: frame.at() }),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_read_as_it_was_written() {
        let args: [&[u8]; 3] = [b"APPEND", b"key", b""];
        let append = command::lookup(b"append").unwrap();
        let requests = [
            Request::Get(b"key"),
            Request::Set(b"key", b"value", 7),
            Request::Delete(b"key"),
            Request::Version(b"key"),
            Request::Command(append, &args, None),
            Request::Command(append, &args, Some(Protocol::Resp2)),
            Request::Command(append, &args, Some(Protocol::Resp3)),
            Request::Exec(b"packed", Protocol::Resp3),
        ];
        let mut batch = Batch::new();
        requests
            .iter()
            .for_each(|request| request.write(FrameHead { hash: 9, slot: 3, ..FrameHead::default() }, &mut batch));
        assert_eq!(batch.len(), requests.len());
        for (frame, request) in batch.frames().map(Result::unwrap).zip(requests) {
            assert_eq!((frame.head.hash, frame.head.slot), (9, 3));
            let read = format!("{:?}", Request::read(&frame, &mut Vec::new()).unwrap());
            assert_eq!(read, format!("{request:?}"));
        }
    }

    #[test]
    fn a_reply_and_an_unknown_command_are_no_requests() {
        let mut batch = Batch::new();
        batch.push_reply(&FrameHead::default(), crate::frame::ReplyStatus::Done, 0, b"");
        batch.push_command(FrameHead { spec: u16::MAX, ..FrameHead::default() }, &[b"nosuch"]);
        batch.push_key(&FrameHead::default(), b"key");
        for frame in batch.frames().map(Result::unwrap) {
            let error = Request::read(&frame, &mut Vec::new()).unwrap_err();
            assert_eq!(error, FrameError::NoRequest { at: frame.at() });
        }
    }
}
