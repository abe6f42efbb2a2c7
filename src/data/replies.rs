//! Writes the reply to a request: for a client, into a frame, for the replicated log, or into memory of its own.

use bytes::Bytes;
use gridkv_engine::buffer::{LONG, reserve_long};
use gridkv_engine::reply::{LongReply, Reply};
use gridkv_net::frame::{Batch, Frame, FrameHead, Frames, HAS_REST, ReplyStatus};
use gridkv_net::request::CallEnd;
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::session::is_outage;

use crate::Error;
use crate::metrics::Watch;

/// The protocol number of a `Command` frame that wants a [`ReplyStatus`] and bytes instead of RESP.
const NATIVE: u8 = 0;
/// A larger buffer for RESP is freed after its reply.
const KEPT_BUFFER: usize = 256 << 10;

/// An error in RESP.
pub(crate) fn error_reply(text: &str) -> Vec<u8> {
    let mut reply = Vec::new();
    Writer::new(Protocol::Resp2, &mut reply).error(text);
    reply
}

/// The reply of a command that a task has run, in RESP.
#[derive(Clone, Debug)]
pub(crate) struct TaskReply {
    pub(crate) bytes: Vec<u8>,
    /// Whether a script has made it. A script may give its errors any words.
    pub(crate) is_of_script: bool,
}

impl TaskReply {
    /// Whether the cluster could not serve the command.
    pub(crate) fn is_outage(&self) -> bool {
        !self.is_of_script && matches!(CallEnd::of_reply(&self.bytes), CallEnd::Failed(text) if is_outage(text))
    }
}

impl From<Vec<u8>> for TaskReply {
    fn from(bytes: Vec<u8>) -> TaskReply {
        TaskReply { bytes, is_of_script: false }
    }
}

/// Receives the reply to one request.
pub(crate) trait ReplySink {
    fn put_value(&mut self, value: Option<&[u8]>);
    fn put_done(&mut self);
    fn put_integer(&mut self, value: i64);
    fn put_error(&mut self, text: &str);
    /// Lets `run` write the reply of a command. Returns what `run` returns; after an error, take the reply back.
    fn put_command(&mut self, run: impl FnOnce(&mut dyn Reply) -> Result<i64, String>) -> Result<i64, String>;
    /// Lets `write` append RESP to a buffer.
    fn put_encoded(&mut self, write: impl FnOnce(&mut Vec<u8>));
    /// Discards a partial reply after its request has failed.
    fn take_back(&mut self);
    /// The error text, if the reply is an error.
    fn error_text(&self) -> Option<&[u8]>;

    /// The vector to which [`ReplySink::put_value`] appends a long value.
    fn buffer(&mut self) -> Option<&mut Vec<u8>> {
        None
    }

    /// How the request has ended.
    #[inline]
    fn end(&self) -> CallEnd<'_> {
        self.error_text().map_or(CallEnd::Done, CallEnd::Failed)
    }
}

/// A RESP reply for a client, behind earlier ones.
pub(crate) struct RespReply<'a> {
    protocol: Protocol,
    out: &'a mut Vec<u8>,
    start: usize,
}

impl<'a> RespReply<'a> {
    #[inline]
    pub(crate) fn new(protocol: Protocol, out: &'a mut Vec<u8>) -> RespReply<'a> {
        RespReply { protocol, start: out.len(), out }
    }

    #[inline]
    fn writer(&mut self) -> Writer<'_> {
        Writer::new(self.protocol, self.out)
    }
}

impl ReplySink for RespReply<'_> {
    fn buffer(&mut self) -> Option<&mut Vec<u8>> {
        Some(self.out)
    }
    #[inline]
    fn put_value(&mut self, value: Option<&[u8]>) {
        match value {
            Some(value) => self.writer().bulk(value),
            None => self.writer().null(),
        }
    }
    #[inline]
    fn put_done(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }
    fn put_integer(&mut self, value: i64) {
        self.writer().integer(value);
    }
    #[cold]
    fn put_error(&mut self, text: &str) {
        self.writer().error(text);
    }
    #[inline]
    fn put_command(&mut self, run: impl FnOnce(&mut dyn Reply) -> Result<i64, String>) -> Result<i64, String> {
        run(&mut self.writer())
    }
    fn put_encoded(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        write(self.out);
    }
    fn take_back(&mut self) {
        self.out.truncate(self.start);
    }
    #[inline]
    fn error_text(&self) -> Option<&[u8]> {
        if self.out.get(self.start) == Some(&b'-') { Some(self.out[self.start + 1..].trim_ascii_end()) } else { None }
    }
}

/// A reply as a frame, for a request that came as a frame.
pub(crate) struct FrameReply<'a> {
    to: &'a FrameHead,
    replies: &'a mut Batch,
    /// Holds RESP until its length is known.
    buffer: &'a mut Vec<u8>,
    start: usize,
    is_error: bool,
    /// Times a part of a command, whose reply tells how long it has taken.
    pub(crate) watch: Option<Watch>,
    /// Whether a client's connection takes a long reply over in its own buffer, so that no frame copies it.
    pub(crate) takes_long: bool,
}

impl<'a> FrameReply<'a> {
    #[inline]
    pub(crate) fn new(to: &'a FrameHead, replies: &'a mut Batch, buffer: &'a mut Vec<u8>) -> FrameReply<'a> {
        FrameReply {
            to,
            start: replies.bytes().len(),
            replies,
            buffer,
            is_error: false,
            watch: None,
            takes_long: false,
        }
    }

    fn put_buffer(&mut self, aux: i64) {
        self.is_error = self.buffer.first() == Some(&b'-');
        if self.takes_long && self.buffer.len() >= LONG && aux != HAS_REST && !self.is_error {
            self.replies.push_reply(self.to, ReplyStatus::Encoded, HAS_REST, b"");
            return self.replies.rests().push(LongReply::whole(std::mem::take(self.buffer)));
        }
        let took = self.watch.map(|watch| watch.elapsed()).unwrap_or_default();
        self.replies.push_timed_reply(self.to, ReplyStatus::Encoded, aux, self.buffer, took);
        if self.buffer.capacity() > KEPT_BUFFER {
            *self.buffer = Vec::new();
        }
    }
}

/// A frame is pushed only when its request has ended, so only the buffer has something to discard.
impl ReplySink for FrameReply<'_> {
    fn buffer(&mut self) -> Option<&mut Vec<u8>> {
        self.buffer.clear();
        self.takes_long.then_some(self.buffer)
    }
    #[inline]
    fn put_value(&mut self, value: Option<&[u8]>) {
        match value {
            // Both protocols write a string alike.
            Some(value) if self.takes_long && value.len() >= LONG => {
                self.put_encoded(|out| Writer::new(Protocol::Resp2, out).bulk(value));
            }
            Some(value) => self.replies.push_reply(self.to, ReplyStatus::Value, 0, value),
            None => self.replies.push_reply(self.to, ReplyStatus::Nil, 0, b""),
        }
    }
    #[inline]
    fn put_done(&mut self) {
        self.replies.push_reply(self.to, ReplyStatus::Done, 0, b"");
    }
    fn put_integer(&mut self, value: i64) {
        self.replies.push_reply(self.to, ReplyStatus::Integer, value, b"");
    }
    #[cold]
    fn put_error(&mut self, text: &str) {
        self.is_error = true;
        self.replies.push_reply(self.to, ReplyStatus::Error, 0, text.as_bytes());
    }
    fn put_command(&mut self, run: impl FnOnce(&mut dyn Reply) -> Result<i64, String>) -> Result<i64, String> {
        if self.to.flag == NATIVE {
            let mut reply = Scalar::default();
            let aux = run(&mut reply)?;
            self.is_error = reply.status == ReplyStatus::Error;
            self.replies.push_reply(self.to, reply.status, reply.aux, &reply.bytes);
            return Ok(aux);
        }
        self.buffer.clear();
        let aux = run(&mut Writer::new(Protocol::from_flag(self.to.flag), self.buffer))?;
        self.put_buffer(aux);
        Ok(aux)
    }
    fn put_encoded(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.buffer.clear();
        write(self.buffer);
        self.put_buffer(0);
    }
    fn take_back(&mut self) {
        *self.buffer = Vec::new();
    }
    #[inline]
    fn error_text(&self) -> Option<&[u8]> {
        if !self.is_error {
            return None;
        }
        let text = Frames::from(self.replies.bytes(), self.start).next()?.ok()?.payload;
        Some(text.strip_prefix(b"-").unwrap_or(text).trim_ascii_end())
    }
}

/// A reply whose bytes are appended to a buffer, beside its status and its number.
pub(crate) struct AppendedReply<'a> {
    /// As in the head of a `Command` frame.
    protocol: Option<Protocol>,
    out: &'a mut Vec<u8>,
    start: usize,
    pub(crate) status: ReplyStatus,
    pub(crate) aux: i64,
}

impl<'a> AppendedReply<'a> {
    #[inline]
    pub(crate) fn new(protocol: Option<Protocol>, out: &'a mut Vec<u8>) -> AppendedReply<'a> {
        AppendedReply { protocol, start: out.len(), out, status: ReplyStatus::Nil, aux: 0 }
    }
}

impl ReplySink for AppendedReply<'_> {
    fn buffer(&mut self) -> Option<&mut Vec<u8>> {
        Some(self.out)
    }
    #[inline]
    fn put_value(&mut self, value: Option<&[u8]>) {
        if let Some(value) = value {
            self.status = ReplyStatus::Value;
            reserve_long(self.out, value.len());
            self.out.extend_from_slice(value);
        }
    }
    #[inline]
    fn put_done(&mut self) {
        self.status = ReplyStatus::Done;
    }
    fn put_integer(&mut self, value: i64) {
        (self.status, self.aux) = (ReplyStatus::Integer, value);
    }
    #[cold]
    fn put_error(&mut self, text: &str) {
        self.status = ReplyStatus::Error;
        self.out.extend_from_slice(text.as_bytes());
    }
    fn put_command(&mut self, run: impl FnOnce(&mut dyn Reply) -> Result<i64, String>) -> Result<i64, String> {
        if let Some(protocol) = self.protocol {
            (self.status, self.aux) = (ReplyStatus::Encoded, run(&mut Writer::new(protocol, self.out))?);
            return Ok(self.aux);
        }
        let mut reply = Scalar::default();
        let aux = run(&mut reply)?;
        (self.status, self.aux) = (reply.status, reply.aux);
        self.out.extend_from_slice(&reply.bytes);
        Ok(aux)
    }
    fn put_encoded(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        self.status = ReplyStatus::Encoded;
        write(self.out);
    }
    fn take_back(&mut self) {
        (self.status, self.aux) = (ReplyStatus::Nil, 0);
        self.out.truncate(self.start);
    }
    fn error_text(&self) -> Option<&[u8]> {
        error_in(self.status, &self.out[self.start..])
    }
}

#[inline]
fn error_in(status: ReplyStatus, bytes: &[u8]) -> Option<&[u8]> {
    match (status, bytes) {
        (ReplyStatus::Error, text) | (ReplyStatus::Encoded, [b'-', text @ ..]) => Some(text.trim_ascii_end()),
        _ => None,
    }
}

/// A reply in memory of its own, for the handles.
#[derive(Debug, Default)]
pub(crate) struct OwnedReply {
    pub(crate) status: ReplyStatus,
    pub(crate) aux: i64,
    pub(crate) bytes: Bytes,
    /// What the caller must still write of a long reply in RESP.
    pub(crate) rest: Option<Box<LongReply>>,
}

impl OwnedReply {
    pub(crate) fn copied(frame: &Frame<'_>) -> OwnedReply {
        OwnedReply {
            status: frame.status(),
            aux: frame.head.aux,
            bytes: Bytes::copy_from_slice(frame.payload),
            rest: None,
        }
    }

    #[inline]
    pub(crate) fn value(self) -> Result<Option<Bytes>, Error> {
        match self.status {
            ReplyStatus::Value => Ok(Some(self.bytes)),
            ReplyStatus::Nil => Ok(None),
            _ => Err(Error::from_reply(&self.bytes)),
        }
    }

    pub(crate) fn done(self) -> Result<(), Error> {
        match self.status {
            ReplyStatus::Done => Ok(()),
            _ => Err(Error::from_reply(&self.bytes)),
        }
    }

    pub(crate) fn integer(self) -> Result<i64, Error> {
        match self.status {
            ReplyStatus::Integer => Ok(self.aux),
            _ => Err(Error::from_reply(&self.bytes)),
        }
    }
}

impl ReplySink for OwnedReply {
    #[inline]
    fn put_value(&mut self, value: Option<&[u8]>) {
        if let Some(value) = value {
            (self.status, self.bytes) = (ReplyStatus::Value, Box::<[u8]>::from(value).into());
        }
    }
    #[inline]
    fn put_done(&mut self) {
        self.status = ReplyStatus::Done;
    }
    fn put_integer(&mut self, value: i64) {
        (self.status, self.aux) = (ReplyStatus::Integer, value);
    }
    #[cold]
    fn put_error(&mut self, text: &str) {
        (self.status, self.bytes) = (ReplyStatus::Error, Bytes::copy_from_slice(text.as_bytes()));
    }
    fn put_command(&mut self, run: impl FnOnce(&mut dyn Reply) -> Result<i64, String>) -> Result<i64, String> {
        let mut reply = Scalar::default();
        let aux = run(&mut reply)?;
        *self = OwnedReply { status: reply.status, aux: reply.aux, bytes: Bytes::from(reply.bytes), rest: None };
        Ok(aux)
    }
    fn put_encoded(&mut self, write: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::new();
        write(&mut bytes);
        (self.status, self.bytes) = (ReplyStatus::Encoded, Bytes::from(bytes));
    }
    fn take_back(&mut self) {
        *self = OwnedReply::default();
    }
    #[inline]
    fn error_text(&self) -> Option<&[u8]> {
        error_in(self.status, &self.bytes)
    }
}

/// The reply of a command as a status, a number and bytes. Suits commands with one scalar as reply; of an array
/// only the last element would remain.
#[derive(Default)]
struct Scalar {
    status: ReplyStatus,
    aux: i64,
    bytes: Vec<u8>,
}

impl Scalar {
    fn put(&mut self, status: ReplyStatus, aux: i64, bytes: &[u8]) {
        self.status = status;
        self.aux = aux;
        self.bytes.clear();
        self.bytes.extend_from_slice(bytes);
    }
}

impl Reply for Scalar {
    fn simple(&mut self, _: &str) {
        self.put(ReplyStatus::Done, 0, b"");
    }
    fn error(&mut self, text: &str) {
        self.put(ReplyStatus::Error, 0, text.as_bytes());
    }
    fn integer(&mut self, value: i64) {
        self.put(ReplyStatus::Integer, value, b"");
    }
    fn bulk(&mut self, value: &[u8]) {
        self.put(ReplyStatus::Value, 0, value);
    }
    fn null(&mut self) {
        self.put(ReplyStatus::Nil, 0, b"");
    }
    fn null_array(&mut self) {
        self.null();
    }
    fn array(&mut self, _: usize) {}
    fn map(&mut self, _: usize) {}
    fn set(&mut self, _: usize) {}
    fn double(&mut self, value: f64) {
        self.put(ReplyStatus::Value, 0, value.to_string().as_bytes());
    }
    fn boolean(&mut self, value: bool) {
        self.put(ReplyStatus::Integer, i64::from(value), b"");
    }
    fn verbatim(&mut self, text: &str) {
        self.put(ReplyStatus::Value, 0, text.as_bytes());
    }
}
