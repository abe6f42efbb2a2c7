//! A piece of a run and its reply as bytes of the replicated log. Pure.
//!
//! ```text
//!   piece   u8 form │ u32 terms │ each request: u32 place, u32 length, bytes
//!   terms   needs lent keys (1 bit) │ may be sent again with more room (1) │ most bytes of its replies (30)
//!   place   is a part of its command (1 bit) │ no limit may stop its command halfway (1) │ its command (30)
//!   reply   each answer: u8 length, or 255 and u32 length; bytes │ the end of a value
//!   number  in that end, if the piece is a request of its own and is refused: the command (32) │ the refusal (8)
//! ```
//!
//! Requests, answers and that end are as in [`encoding`]. An error may take the place of the whole reply.

use gridkv_cluster::generation::PieceRefusal;
use gridkv_engine::coding::{take_field, take_u32};
use gridkv_net::frame::{Frame, ReplyStatus};
use gridkv_net::request::RemoteAnswer;

use super::super::encoding::{self, RequestPrefix};
use super::super::ending::{UNREADABLE, error};

const LONG_ANSWER: u8 = u8::MAX;

/// Where a request stands in its run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RequestPlace {
    /// The first request of its command or transaction.
    pub(super) command: u32,
    /// Whether that writes in several requests, which are done all or none.
    pub(super) is_in_whole: bool,
    /// Whether its answer is merged with others, by its number.
    pub(super) is_part: bool,
}

impl RequestPlace {
    fn to_word(self) -> u32 {
        u32::from(self.is_part) << 31 | u32::from(self.is_in_whole) << 30 | self.command
    }

    fn from_word(word: u32) -> RequestPlace {
        RequestPlace { command: word & (u32::MAX >> 2), is_in_whole: word >> 30 & 1 == 1, is_part: word >> 31 == 1 }
    }
}

/// What the client's node says about a piece.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PieceTerms {
    pub(super) most_replied: usize,
    /// Whether it wants nothing done, rather than a part, if the replies are longer.
    pub(super) may_grow: bool,
    /// Whether it has the keys of several cores.
    pub(super) needs_remote_reads: bool,
}

pub(super) fn begin_piece(out: &mut Vec<u8>, PieceTerms { most_replied, may_grow, needs_remote_reads }: PieceTerms) {
    out.push(encoding::RUN);
    out.extend((u32::from(needs_remote_reads) << 31 | u32::from(may_grow) << 30 | most_replied as u32).to_le_bytes());
}

/// That of [`PieceTerms`], from the bytes behind the form.
pub(crate) fn needs_remote_reads(bytes: &[u8]) -> bool {
    read_piece(bytes).is_some_and(|(terms, _)| terms.needs_remote_reads)
}

#[inline]
pub(super) fn push_request(out: &mut Vec<u8>, place: RequestPlace, frame: &Frame<'_>) {
    let prefix = RequestPrefix::of(frame.kind, &frame.head, true).expect("a session admits no longer key");
    let len = (prefix.bytes().len() + frame.payload.len()) as u32;
    out.extend_from_slice([place.to_word(), len].map(u32::to_le_bytes).as_flattened());
    out.extend_from_slice(prefix.bytes());
    out.extend_from_slice(frame.payload);
}

/// Its terms and its requests, from the bytes behind the form.
pub(super) fn read_piece(mut rest: &[u8]) -> Option<(PieceTerms, impl Iterator<Item = (RequestPlace, &[u8])> + Clone)> {
    let word = take_u32(&mut rest)?;
    let (most_replied, may_grow, needs_remote_reads) =
        ((word & (u32::MAX >> 2)) as usize, word >> 30 & 1 == 1, word >> 31 == 1);
    let next = move || Some((RequestPlace::from_word(take_u32(&mut rest)?), take_field(&mut rest)?));
    Some((PieceTerms { most_replied, may_grow, needs_remote_reads }, std::iter::from_fn(next)))
}

/// Makes room for the length of an answer. Returns where its bytes begin.
#[inline]
pub(super) fn begin_answer(out: &mut Vec<u8>) -> usize {
    out.push(0);
    out.len()
}

#[inline]
pub(super) fn end_answer(out: &mut Vec<u8>, start: usize, status: ReplyStatus, aux: i64) {
    encoding::end_reply(out, start, status, aux, (0, 0));
    let len = out.len() - start;
    out[start - 1] = u8::try_from(len).unwrap_or(LONG_ANSWER);
    if out[start - 1] == LONG_ANSWER {
        out.splice(start..start, (len as u32).to_le_bytes());
    }
}

/// Ends the reply whose answers begin at `start`. `reads` are the hits and the misses of all.
pub(super) fn end_reply(out: &mut Vec<u8>, start: usize, reads: (u64, u64)) {
    encoding::end_reply(out, start, ReplyStatus::Value, 0, reads);
}

/// Adds its refusal to the reply of a piece that is a request of its own. That reply may be empty.
#[cold]
pub(crate) fn note_refusal(reply: &mut Vec<u8>, (command, why): (u32, PieceRefusal)) {
    let (len, reads) = encoding::read_reply(reply).map_or((0, (0, 0)), |(all, reads)| (all.bytes.len(), reads));
    let (len, reads) = if command == 0 { (0, (0, 0)) } else { (len, reads) };
    reply.truncate(len);
    encoding::end_reply(reply, 0, ReplyStatus::Value, i64::from(command) << 8 | why as i64, reads);
}

/// The refusal in such a reply.
pub(super) fn refusal_in(reply: &[u8]) -> Option<(u32, PieceRefusal)> {
    let (all, _) = encoding::read_reply(reply).filter(|(all, _)| all.status == ReplyStatus::Value)?;
    Some(((all.aux >> 8) as u32, PieceRefusal::of_byte(all.aux as u8)?))
}

/// Replaces each error in the reply of a piece for which `rewrite` has another text.
pub(crate) fn rewrite_errors(reply: &mut Vec<u8>, rewrite: impl Fn(&[u8]) -> Option<String>) {
    let (all, reads) = PieceAnswers::read(reply);
    let answers = || {
        let mut rest = all;
        std::iter::from_fn(move || matches!(rest.0, Ok([_, ..])).then(|| rest.take()))
    };
    if !answers().any(|answer| answer.is_error()) {
        return;
    }
    let mut rewritten = Vec::with_capacity(reply.len());
    for answer in answers() {
        let (start, text) = (begin_answer(&mut rewritten), answer.is_error().then(|| rewrite(answer.bytes)).flatten());
        rewritten.extend_from_slice(text.as_ref().map_or(answer.bytes, String::as_bytes));
        end_answer(&mut rewritten, start, answer.status, answer.aux);
    }
    end_reply(&mut rewritten, 0, reads);
    refusal_in(reply).into_iter().for_each(|refused| note_refusal(&mut rewritten, refused));
    *reply = rewritten;
}

/// The answers of a piece that have yet to be taken, or the error for all its requests.
#[derive(Clone, Copy)]
pub(super) struct PieceAnswers<'a>(Result<&'a [u8], RemoteAnswer<'a>>);

impl<'a> PieceAnswers<'a> {
    pub(super) fn failed(text: &'a str) -> PieceAnswers<'a> {
        PieceAnswers(Err(error(text)))
    }

    /// With the hits and the misses of the piece.
    pub(super) fn read(reply: &'a [u8]) -> (PieceAnswers<'a>, (u64, u64)) {
        match encoding::read_reply(reply) {
            Some((RemoteAnswer { status: ReplyStatus::Value, bytes, .. }, reads)) => (PieceAnswers(Ok(bytes)), reads),
            Some((whole @ RemoteAnswer { status: ReplyStatus::Error, .. }, reads)) => {
                (PieceAnswers(Err(RemoteAnswer { aux: 0, ..whole })), reads)
            }
            _ => (PieceAnswers::failed(UNREADABLE), (0, 0)),
        }
    }

    /// The next answer. A missing or malformed one is an error, so that its request is not repeated.
    #[inline]
    pub(super) fn take(&mut self) -> RemoteAnswer<'a> {
        let answer = match &mut self.0 {
            Ok(answers) => take_answer(answers),
            Err(error) => return *error,
        };
        answer.unwrap_or_else(|| {
            *self = PieceAnswers::failed(UNREADABLE);
            error(UNREADABLE)
        })
    }
}

#[inline]
fn take_answer<'a>(answers: &mut &'a [u8]) -> Option<RemoteAnswer<'a>> {
    let len = *answers.split_off_first()?;
    let bytes = if len == LONG_ANSWER { take_field(answers) } else { answers.split_off(..usize::from(len)) };
    // A session takes that for a refusal.
    let is_usual = |answer: &RemoteAnswer<'_>| answer.status != ReplyStatus::Done || answer.aux == 0;
    encoding::read_reply(bytes?).map(|(answer, _)| answer).filter(is_usual)
}

#[cfg(test)]
mod tests {
    use gridkv_net::frame::{Batch, FrameHead};
    use gridkv_net::request::Request;

    use super::*;

    fn reply_of(answers: &[(ReplyStatus, &[u8])]) -> Vec<u8> {
        let mut out = Vec::new();
        for &(status, bytes) in answers {
            let start = begin_answer(&mut out);
            out.extend_from_slice(bytes);
            end_answer(&mut out, start, status, 0);
        }
        end_reply(&mut out, 0, (1, 0));
        out
    }

    #[test]
    fn a_refusal_keeps_the_answers_before_it_also_when_errors_are_rewritten() {
        let mut reply = reply_of(&[(ReplyStatus::Error, b"ERR short")]);
        assert_eq!(refusal_in(&reply), None);
        note_refusal(&mut reply, (1, PieceRefusal::Unfit));
        rewrite_errors(&mut reply, |_| Some("ERR longer".into()));
        assert_eq!(refusal_in(&reply), Some((1, PieceRefusal::Unfit)));
        assert_eq!(PieceAnswers::read(&reply).0.take().bytes, b"ERR longer");
    }

    #[test]
    fn a_piece_and_its_reply_have_these_bytes() {
        let (mut frames, mut piece) = (Batch::new(), Vec::new());
        Request::Set(b"k", b"v", 0).write(FrameHead::default(), &mut frames);
        Request::Get(b"k").write(FrameHead::default(), &mut frames);
        let places = [(1, true, false), (2, false, true)].map(|(command, is_in_whole, is_part)| RequestPlace {
            command,
            is_in_whole,
            is_part,
        });
        let terms = PieceTerms { most_replied: 0x4000, may_grow: true, needs_remote_reads: false };
        begin_piece(&mut piece, terms);
        frames.frames().zip(places).for_each(|(frame, place)| push_request(&mut piece, place, &frame.unwrap()));
        assert_eq!(piece, b"\x0b\x00\x40\0\x40\x01\0\0\x40\x05\0\0\0\x42\x01\0kv\x02\0\0\x80\x02\0\0\0\x41k");
        let (read, requests) = read_piece(&piece[1..]).unwrap();
        assert_eq!((read, Vec::from_iter(requests.map(|(place, _)| place))), (terms, places.to_vec()));

        let reply = reply_of(&[(ReplyStatus::Encoded, b"+OK\r\n"), (ReplyStatus::Value, b"v")]);
        let value = ReplyStatus::Value as u8;
        assert_eq!(reply, [1, 7, 2, b'v', value, value | 1 << 5]);
    }

    #[test]
    fn answers_of_any_length_are_read_as_they_were_written() {
        let values = [0, 1, 253, 254, 255, 256, 70_000].map(|len| vec![b'x'; len]);
        let reply = reply_of(&values.each_ref().map(|it| (ReplyStatus::Value, &it[..])));
        let (mut answers, reads) = PieceAnswers::read(&reply);
        assert!(values.iter().all(|value| answers.take().bytes == value) && reads == (1, 0));
        assert_eq!(answers.take().bytes, UNREADABLE.as_bytes());
    }

    #[test]
    fn a_request_behind_a_malformed_answer_gets_an_error() {
        let mut answers = PieceAnswers(Ok(&[9, 1, 7]));
        assert!((0..3).all(|_| answers.take().bytes == UNREADABLE.as_bytes()));
    }
}
