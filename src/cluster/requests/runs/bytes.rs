//! A run and its reply as bytes of the replicated log. Pure.
//!
//! ```text
//!   run     u8 form │ u32 most bytes of its replies │ each request: u32 length, bytes
//!   reply   each answer: u8 length, or 255 and u32 length; bytes │ the end of a value, with the refusal or 0
//! ```
//!
//! Requests, answers and that end are as in [`encoding`]. The log's own errors take the place of the whole reply.

use gridkv_engine::coding::take_field;
use gridkv_net::frame::{Frame, ReplyStatus};
use gridkv_net::request::RemoteAnswer;
use gridkv_net::sequence::RunRefusal;

use super::super::encoding::{self, RequestPrefix};
use super::super::ending::{UNREADABLE, error};

const LONG_ANSWER: u8 = u8::MAX;

pub(super) fn begin_run(out: &mut Vec<u8>, most_replied: usize) {
    out.push(encoding::RUN);
    out.extend((most_replied as u32).to_le_bytes());
}

#[inline]
pub(super) fn push_request(out: &mut Vec<u8>, frame: &Frame<'_>) {
    let prefix = RequestPrefix::of(frame.kind, &frame.head, true).expect("a session admits no longer key");
    out.extend(((prefix.bytes().len() + frame.payload.len()) as u32).to_le_bytes());
    out.extend_from_slice(prefix.bytes());
    out.extend_from_slice(frame.payload);
}

/// The most bytes of its replies, and its requests, from the bytes behind the form.
pub(super) fn read_run(bytes: &[u8]) -> Option<(usize, impl Iterator<Item = &[u8]> + Clone)> {
    let (most, mut rest) = bytes.split_first_chunk()?;
    Some((u32::from_le_bytes(*most) as usize, std::iter::from_fn(move || take_field(&mut rest))))
}

/// Makes room for the length of an answer. Returns where its bytes begin.
#[inline]
pub(super) fn begin_answer(out: &mut Vec<u8>) -> usize {
    out.push(0);
    out.len()
}

#[inline]
pub(super) fn end_answer(out: &mut Vec<u8>, start: usize, status: ReplyStatus, aux: i64) {
    // The number of an encoded reply matters only for a part of a command.
    encoding::end_reply(out, start, status, if status == ReplyStatus::Encoded { 0 } else { aux }, (0, 0));
    let len = out.len() - start;
    out[start - 1] = u8::try_from(len).unwrap_or(LONG_ANSWER);
    if out[start - 1] == LONG_ANSWER {
        out.splice(start..start, (len as u32).to_le_bytes());
    }
}

/// Ends the reply whose answers begin at `start`. `reads` are the hits and the misses of all.
pub(super) fn end_reply(out: &mut Vec<u8>, start: usize, refusal: Option<RunRefusal>, reads: (u64, u64)) {
    encoding::end_reply(out, start, ReplyStatus::Value, refusal.map_or(0, |why| why as i64), reads);
}

pub(super) struct RunAnswers<'a> {
    /// Those of its first requests.
    pub(super) answers: &'a [u8],
    /// Why the others are not done, or their error.
    pub(super) rest: Result<RunRefusal, RemoteAnswer<'a>>,
    pub(super) reads: (u64, u64),
}

pub(super) fn read_reply(reply: &[u8]) -> Option<RunAnswers<'_>> {
    let (whole, reads) = encoding::read_reply(reply)?;
    let refusal = RunRefusal::from_number(whole.aux).ok_or(error(UNREADABLE));
    match whole.status {
        ReplyStatus::Value => Some(RunAnswers { answers: whole.bytes, rest: refusal, reads }),
        ReplyStatus::Error => Some(RunAnswers { answers: &[], rest: Err(error_of(whole)), reads }),
        _ => None,
    }
}

fn error_of(answer: RemoteAnswer<'_>) -> RemoteAnswer<'_> {
    RemoteAnswer { aux: 0, ..answer }
}

/// Takes the next answer, if there is one. A malformed one is an error, so that its request is not repeated.
#[inline]
pub(super) fn take_answer<'a>(answers: &mut &'a [u8]) -> Option<RemoteAnswer<'a>> {
    let (&len, mut rest) = answers.split_first()?;
    let bytes = if len == LONG_ANSWER { take_field(&mut rest) } else { rest.split_off(..usize::from(len)) };
    *answers = if bytes.is_some() { rest } else { &[LONG_ANSWER] };
    // A session takes that for a refusal.
    let is_usual = |answer: &RemoteAnswer<'_>| answer.status != ReplyStatus::Done || answer.aux == 0;
    Some(bytes.and_then(encoding::read_reply).map(|(answer, _)| answer).filter(is_usual).unwrap_or(error(UNREADABLE)))
}

#[cfg(test)]
mod tests {
    use gridkv_net::frame::{Batch, FrameHead};
    use gridkv_net::request::Request;

    use super::*;

    fn reply_of(answers: &[(ReplyStatus, &[u8])], refusal: Option<RunRefusal>) -> Vec<u8> {
        let mut out = Vec::new();
        for &(status, bytes) in answers {
            let start = begin_answer(&mut out);
            out.extend_from_slice(bytes);
            end_answer(&mut out, start, status, 0);
        }
        end_reply(&mut out, 0, refusal, (1, 0));
        out
    }

    #[test]
    fn a_run_and_its_reply_have_these_bytes() {
        let (mut frames, mut run) = (Batch::new(), Vec::new());
        Request::Set(b"k", b"v", 0).write(FrameHead::default(), &mut frames);
        Request::Get(b"k").write(FrameHead::default(), &mut frames);
        begin_run(&mut run, 0x4000);
        frames.frames().for_each(|frame| push_request(&mut run, &frame.unwrap()));
        assert_eq!(run, b"\x0b\x00\x40\0\0\x05\0\0\0\x42\x01\0kv\x02\0\0\0\x41k");
        let (most, requests) = read_run(&run[1..]).unwrap();
        assert_eq!((most, requests.count()), (0x4000, 2));

        let reply = reply_of(&[(ReplyStatus::Encoded, b"+OK\r\n"), (ReplyStatus::Value, b"v")], None);
        let value = ReplyStatus::Value as u8;
        assert_eq!(reply, [1, 7, 2, b'v', value, value | 1 << 5]);
    }

    #[test]
    fn answers_of_any_length_are_read_as_they_were_written() {
        let values = [0, 1, 253, 254, 255, 256, 70_000].map(|len| vec![b'x'; len]);
        let reply = reply_of(&values.each_ref().map(|it| (ReplyStatus::Value, &it[..])), Some(RunRefusal::TooMuch));
        let RunAnswers { mut answers, rest, reads } = read_reply(&reply).unwrap();
        let read = Vec::from_iter(std::iter::from_fn(|| take_answer(&mut answers)).map(|it| it.bytes));
        assert_eq!(
            (read, rest.ok(), reads),
            (Vec::from_iter(values.iter().map(|it| &it[..])), Some(RunRefusal::TooMuch), (1, 0))
        );
    }

    #[test]
    fn a_request_behind_a_malformed_answer_is_never_refused() {
        let mut answers = &[9, b'a'][..];
        assert!((0..3).all(|_| take_answer(&mut answers).unwrap().bytes == UNREADABLE.as_bytes()));
        assert!(read_reply(&reply_of(&[], None)).unwrap().rest.is_err());
    }
}
