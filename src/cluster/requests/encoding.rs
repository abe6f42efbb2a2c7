//! Requests and replies as the bytes of the replicated log. Pure.
//!
//! ```text
//!   request   u8 tag: form (4 bits), protocol (2), a client's (1), a followed server's (1) │ the rest, by form
//!               get, delete, version   key
//!               set                    u16 length of the key, key, value
//!               expiring set           u64 expiry, then the same
//!               command                each argument: u32 length, bytes
//!               transaction            packed, as in a frame
//!               order, scan, feed      the bytes of that `ShardOrder`
//!               search                 the same; its tag is that of a scan with the protocol 1
//!               share                  a `ShareRequest`, whose reply has its own form
//!               run                    as in `runs/bytes.rs`
//!               stamped                u64 version of the layout by which its keys are named, then any other request
//!               signed                 u64 author, then any other request, also a stamped one
//!
//!   reply     bytes │ [number] │ [u32 hits, u32 misses] │ u8 tag: status (3 bits), forms of the two (2 each)
//! ```
//!
//! Integers are little endian. The reply of a write is stored in its record, so `OK` is the tag alone. That comes last,
//! because it is known last. Whatever is read may come from another node.

use gridkv_engine::Millis;
use gridkv_engine::buffer::{ArgumentNeed, ArgumentTable, KeptTables, LONG_TABLE};
use gridkv_engine::coding::take_field;
use gridkv_engine::command::{self, CommandId, Spec};
use gridkv_net::frame::{Frame, FrameHead, FrameKind, OF_PRIMARY, ReplyStatus};
use gridkv_net::request::{RemoteAnswer, Request};
use gridkv_net::resp::Protocol;

use crate::data::moved::MOVED;
use crate::data::share::{SHARE_FORM, ShareRequest};
use crate::messages::authors::KeyAuthor;

pub(super) const GET: u8 = 1;
const SET: u8 = 2;
const EXPIRING_SET: u8 = 3;
const DELETE: u8 = 4;
const VERSION: u8 = 5;
const COMMAND: u8 = 6;
const TRANSACTION: u8 = 7;
pub(super) const ORDER: u8 = 8;
pub(super) const SCAN: u8 = 9;
pub(super) const SEARCH: u8 = SCAN | 1 << 4;
pub(super) const FEED: u8 = 10;
pub(super) const RUN: u8 = 11;
pub(super) const WORK: u8 = 12;
const STAMPED: u8 = 14;
/// The bytes of a stamp.
pub(super) const STAMP_LEN: usize = 9;
const OF_CLIENT: u8 = 1 << 6;
const OF_FOLLOWED: u8 = 1 << 7;

/// The status of the reply `+OK`, without its bytes.
const ENCODED_OK: u8 = 7;
const OK: &[u8] = b"+OK\r\n";

/// Arguments that are read without an allocation.
const FEW_ARGS: usize = 8;
/// So many first ones tell how long the others are.
const MANY_ARGS: usize = 4096;
pub(super) const MALFORMED: &str = "ERR another node has sent a malformed request";

/// The bytes of a request that come before the payload of its frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestPrefix {
    bytes: [u8; 11],
    len: usize,
}

impl RequestPrefix {
    /// `None` if the frame is no single request, or its key is too long.
    #[inline]
    pub(super) fn of(kind: FrameKind, head: &FrameHead, is_client: bool) -> Option<RequestPrefix> {
        let mut bytes = [0; 11];
        let (form, len) = match kind {
            FrameKind::Get => (GET, 1),
            FrameKind::Delete => (DELETE, 1),
            FrameKind::Version => (VERSION, 1),
            FrameKind::Command => (COMMAND, 1),
            FrameKind::Exec => (TRANSACTION, 1),
            FrameKind::Set => {
                let (form, len) = if head.aux == 0 { (SET, 3) } else { (EXPIRING_SET, 11) };
                bytes[1..9].copy_from_slice(&head.aux.to_le_bytes());
                bytes[len - 2..len].copy_from_slice(&u16::try_from(head.a).ok()?.to_le_bytes());
                (form, len)
            }
            FrameKind::Group | FrameKind::Reply => return None,
        };
        bytes[0] = form | (head.flag & 3) << 4 | if is_client { OF_CLIENT } else { 0 };
        bytes[0] |= if head.level == OF_PRIMARY { OF_FOLLOWED } else { 0 };
        Some(RequestPrefix { bytes, len })
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes[..self.len]
    }
}

/// The time at which a request runs: see [`crate::data::run::time_of`].
#[inline]
pub(super) fn time_of(request: &[u8], now: Millis) -> Millis {
    if unstamped(request).1.first().is_some_and(|tag| tag & OF_FOLLOWED != 0) { 0 } else { now }
}

/// What stands before a request whose keys are named by this layout. Without one that is nothing.
#[derive(Clone, Copy, Debug)]
pub(super) struct LayoutStamp([u8; STAMP_LEN]);

impl LayoutStamp {
    #[inline]
    pub(super) fn of(version: u64) -> LayoutStamp {
        let mut bytes = [STAMPED; STAMP_LEN];
        bytes[1..].copy_from_slice(&version.to_le_bytes());
        LayoutStamp(bytes)
    }

    #[inline]
    pub(super) fn bytes(&self) -> &[u8] {
        if self.0[1..] == [0; 8] { &[] } else { &self.0 }
    }
}

/// The version in the stamp of a request, or 0; and the request itself, without that and a signature.
#[inline]
pub(super) fn unstamped(request: &[u8]) -> (u64, &[u8]) {
    // Nearly all requests end here.
    if request.first().is_none_or(|tag| tag | 1 != STAMPED | 1) {
        return (0, request);
    }
    let request = KeyAuthor::split_from(request).1;
    match request.split_first_chunk::<STAMP_LEN>() {
        Some(([STAMPED, version @ ..], rest)) => (u64::from_le_bytes(*version), rest),
        _ => (0, request),
    }
}

/// Appends the whole reply to a request whose stamp is below this floor.
#[cold]
pub(super) fn push_moved(out: &mut Vec<u8>, floor: u64) {
    let start = out.len();
    out.extend_from_slice(MOVED.as_bytes());
    end_reply(out, start, ReplyStatus::Error, floor as i64, (0, 0));
}

/// The floor, if this is such a reply.
#[inline]
pub(super) fn moved_floor(reply: &[u8]) -> Option<u64> {
    let (answer, _) = reply.starts_with(MOVED.as_bytes()).then(|| read_reply(reply))??;
    (answer.status == ReplyStatus::Error && answer.bytes == MOVED.as_bytes()).then_some(answer.aux as u64)
}

/// About how many arguments a command has. Those of a long one are taken to be like its first ones.
fn count_of(payload: &[u8]) -> usize {
    let mut rest = payload;
    let seen = std::iter::from_fn(|| take_field(&mut rest)).take(MANY_ARGS).count();
    seen + rest.len() * seen / (payload.len() - rest.len()).max(1)
}

/// The memory for the arguments of a request, if it is a command with very many.
#[inline]
pub(super) fn need_of_arguments(request: &[u8]) -> Option<ArgumentNeed> {
    let (tag, payload) = unstamped(request).1.split_first().filter(|_| request.len() >= 4 * LONG_TABLE)?;
    let count = (tag & 15 == COMMAND).then_some(payload).map(count_of).filter(|count| *count >= LONG_TABLE)?;
    Some(ArgumentNeed { count, tables: 1, bytes: payload.len() })
}

/// Where very many arguments get a touched table.
pub(super) type Tables<'a> = Option<&'a KeptTables>;

/// Calls `then` with at `most` so many arguments of a command, which are more than a few; with `None` if there are
/// none, or a length is wrong.
#[inline]
pub(super) fn with_arguments<'a, T>(
    payload: &'a [u8],
    (most, kept): (usize, Tables<'_>),
    then: impl FnOnce(Option<&[&'a [u8]]>) -> T,
) -> T {
    let (mut few, mut count, mut rest) = ([&[][..]; FEW_ARGS], 0, payload);
    while count < FEW_ARGS
        && let Some(argument) = take_field(&mut rest)
    {
        (few[count], count) = (argument, count + 1);
    }
    let mut many = ArgumentTable::default();
    if count == FEW_ARGS && !rest.is_empty() {
        // To double the table would copy it again and again.
        let expected = most.min(if payload.len() < 4 * LONG_TABLE { 2 * FEW_ARGS } else { count_of(payload) });
        many = kept.map(|kept| kept.lend(expected)).unwrap_or_default();
        many.reserve(expected);
        many.extend(few);
        many.extend(std::iter::from_fn(|| take_field(&mut rest)).take(most - FEW_ARGS));
        count = many.len();
    }
    then((count > 0 && (rest.is_empty() || count == most)).then(|| few.get(..count).unwrap_or(&many)))
}

/// Calls `then` with the request of a frame of this node; with `None` if it is no single request.
#[inline]
pub(super) fn with_request_of<T>(
    frame: &Frame<'_>,
    kept: Tables<'_>,
    then: impl FnOnce(Option<Request<'_>>) -> T,
) -> T {
    let Some(spec) = command::by_id(CommandId(frame.head.spec)).filter(|_| frame.kind == FrameKind::Command) else {
        return then(Request::read(frame, &mut Vec::new()).ok());
    };
    let protocol = (frame.head.flag != 0).then(|| Protocol::from_flag(frame.head.flag));
    with_arguments(frame.payload, (usize::MAX, kept), |args| {
        then(args.map(|args| Request::Command(spec, args, protocol)))
    })
}

/// A request that was read from the log's bytes.
#[derive(Clone, Copy, Debug)]
pub(super) enum LoggedRequest<'a> {
    /// With whether it is a client's, whose memory and work are limited.
    Keyed(Request<'a>, bool),
    Order(&'a [u8]),
    Work(&'a [u8]),
    Scan(&'a [u8]),
    Search,
    Feed(&'a [u8]),
    Share(ShareRequest<'a>),
    Run(&'a [u8]),
}

/// Calls `then` with a request, or with the error for its sender. A command is found by its name, and has the right
/// number of arguments.
#[inline]
pub(super) fn with_request<T>(
    bytes: &[u8],
    kept: Tables<'_>,
    then: impl FnOnce(Result<LoggedRequest<'_>, &str>) -> T,
) -> T {
    with_request_up_to(bytes, kept, |_| usize::MAX, then)
}

/// The same with only those arguments that [tell its keys](Spec::telling_arguments). It must not be run.
#[inline]
pub(super) fn with_start<T>(
    bytes: &[u8],
    kept: Tables<'_>,
    then: impl FnOnce(Result<LoggedRequest<'_>, &str>) -> T,
) -> T {
    let most = |mut payload: &[u8]| {
        let name = take_field(&mut payload).filter(|_| bytes.len() >= 4 * LONG_TABLE);
        name.and_then(command::lookup).map_or(usize::MAX, Spec::telling_arguments)
    };
    with_request_up_to(bytes, kept, most, then)
}

/// `most` says how many arguments to read of the payload of a command.
#[inline(always)]
fn with_request_up_to<T>(
    bytes: &[u8],
    kept: Tables<'_>,
    most: impl FnOnce(&[u8]) -> usize,
    then: impl FnOnce(Result<LoggedRequest<'_>, &str>) -> T,
) -> T {
    let Some((&tag, rest)) = unstamped(bytes).1.split_first() else { return then(Err(MALFORMED)) };
    let (flag, is_client) = (tag >> 4 & 3, tag & OF_CLIENT != 0);
    let request = match tag & 15 {
        GET => Some(Request::Get(rest)),
        DELETE => Some(Request::Delete(rest)),
        VERSION => Some(Request::Version(rest)),
        SET => read_set(rest, 0),
        EXPIRING_SET => rest.split_first_chunk().and_then(|(at, rest)| read_set(rest, u64::from_le_bytes(*at))),
        TRANSACTION => Some(Request::Exec(rest, Protocol::from_flag(flag))),
        WORK => return then(Ok(LoggedRequest::Work(rest))),
        RUN => return then(Ok(LoggedRequest::Run(rest))),
        ORDER => return then(Ok(LoggedRequest::Order(rest))),
        SCAN if tag == SEARCH => return then(Ok(LoggedRequest::Search)),
        SCAN => return then(Ok(LoggedRequest::Scan(rest))),
        FEED => return then(Ok(LoggedRequest::Feed(rest))),
        SHARE_FORM => return then(ShareRequest::read(rest).map(LoggedRequest::Share).ok_or(MALFORMED)),
        COMMAND => {
            let protocol = (flag != 0).then(|| Protocol::from_flag(flag));
            return with_arguments(rest, (most(rest), kept), |args| {
                match args.map(|args| (command::resolve(args), args)) {
                    Some((Ok(spec), args)) => {
                        then(Ok(LoggedRequest::Keyed(Request::Command(spec, args, protocol), is_client)))
                    }
                    Some((Err(refusal), _)) => then(Err(refusal.text())),
                    None => then(Err(MALFORMED)),
                }
            });
        }
        _ => None,
    };
    then(request.map(|request| LoggedRequest::Keyed(request, is_client)).ok_or(MALFORMED))
}

#[inline]
fn read_set(bytes: &[u8], expires_at: u64) -> Option<Request<'_>> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (key, value) = rest.split_at_checked(u16::from_le_bytes(*len).into())?;
    Some(Request::Set(key, value, expires_at))
}

/// Ends the reply whose bytes are those of `out` from `start` on. `reads` are its hits and its misses.
#[inline]
pub(super) fn end_reply(out: &mut Vec<u8>, start: usize, status: ReplyStatus, aux: i64, reads: (u64, u64)) {
    let mut status = status as u8;
    if status == ReplyStatus::Encoded as u8 && out[start..] == *OK {
        out.truncate(start);
        status = ENCODED_OK;
    }
    let number = match (aux, i32::try_from(aux)) {
        (0 | 1, _) => aux as u8,
        (_, Ok(short)) => {
            out.extend_from_slice(&short.to_le_bytes());
            2
        }
        (_, Err(_)) => {
            out.extend_from_slice(&aux.to_le_bytes());
            3
        }
    };
    let reads = match reads {
        (0, 0) => 0,
        (1, 0) => 1,
        (0, 1) => 2,
        (hits, misses) => {
            out.extend([hits, misses].into_iter().flat_map(|count| (count as u32).to_le_bytes()));
            3
        }
    };
    out.push(status | number << 3 | reads << 5);
}

/// Appends a whole reply that is an error.
#[cold]
pub(super) fn push_error(out: &mut Vec<u8>, text: &str) {
    let start = out.len();
    out.extend_from_slice(text.as_bytes());
    end_reply(out, start, ReplyStatus::Error, 0, (0, 0));
}

/// Appends a whole reply that stands for a value of this length, for which there is no memory. It never leaves its
/// core.
#[cold]
pub(super) fn push_dropped_value(out: &mut Vec<u8>, len: usize) {
    end_reply(out, out.len(), ReplyStatus::Nil, len as i64, (0, 0));
}

/// The length of that value, if this is such a reply to a `GET`.
#[inline]
pub(super) fn dropped_value(answer: &RemoteAnswer<'_>) -> Option<usize> {
    usize::try_from(answer.aux).ok().filter(|&len| len > 0 && answer.status == ReplyStatus::Nil)
}

/// Reads a reply, with its hits and its misses.
#[inline]
pub(super) fn read_reply(reply: &[u8]) -> Option<(RemoteAnswer<'_>, (u64, u64))> {
    let (&tag, mut bytes) = reply.split_last()?;
    let reads = match tag >> 5 & 3 {
        0 => (0, 0),
        1 => (1, 0),
        2 => (0, 1),
        _ => {
            let misses = u32::from_le_bytes(take_last(&mut bytes)?);
            (u32::from_le_bytes(take_last(&mut bytes)?).into(), misses.into())
        }
    };
    let aux = match tag >> 3 & 3 {
        2 => i32::from_le_bytes(take_last(&mut bytes)?).into(),
        3 => i64::from_le_bytes(take_last(&mut bytes)?),
        small => small.into(),
    };
    let (status, bytes) = match ReplyStatus::from_u8(tag & 7) {
        None => (ReplyStatus::Encoded, OK),
        // Inside a node these two would mean a group and a returned request.
        Some(ReplyStatus::Values) => return None,
        Some(ReplyStatus::Nil) if !bytes.is_empty() => return None,
        Some(status) => (status, bytes),
    };
    Some((RemoteAnswer { status, aux, bytes }, reads))
}

fn take_last<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (rest, last) = bytes.split_last_chunk()?;
    *bytes = rest;
    Some(*last)
}

#[cfg(test)]
mod tests {
    use gridkv_net::frame::Batch;
    use proptest::prelude::*;

    use super::*;
    use crate::recorded::{assert_each_variant, assert_recorded};

    fn encoded(request: Request<'_>, is_client: bool) -> Vec<u8> {
        let (kind, head) = request.head(FrameHead::default());
        let mut bytes = RequestPrefix::of(kind, &head, is_client).unwrap().bytes().to_vec();
        request.write_payload(&mut bytes);
        bytes
    }

    #[test]
    fn each_request_is_read_as_it_was_written() {
        let many: Vec<&[u8]> = [&b"MGET"[..]].into_iter().chain([&b"key"[..]; 20]).collect();
        let mget = command::resolve(&many).unwrap();
        let requests = [
            Request::Get(b"key"),
            Request::Get(b""),
            Request::Set(b"key", b"value", 0),
            Request::Set(b"", b"", 1 << 40),
            Request::Delete(b"key"),
            Request::Version(b"key"),
            Request::Command(mget, &many, Some(Protocol::Resp3)),
            Request::Command(mget, &many[..FEW_ARGS], Some(Protocol::Resp2)),
            Request::Command(mget, &many[..=FEW_ARGS], None),
            Request::Exec(b"packed", Protocol::Resp3),
        ];
        for (request, is_client) in requests.into_iter().flat_map(|request| [(request, false), (request, true)]) {
            let read = with_request(&encoded(request, is_client), None, |read| format!("{:?}", read.unwrap()));
            assert_eq!(read, format!("{:?}", LoggedRequest::Keyed(request, is_client)));
        }
    }

    #[test]
    fn the_keys_of_a_long_command_are_found_without_a_table_of_all_its_arguments() {
        for (name, seen) in [("SADD", MANY_ARGS + 1), ("DEL", 2 * LONG_TABLE)] {
            let mut args = vec![&b"item"[..]; 2 * LONG_TABLE];
            args[0] = name.as_bytes();
            let bytes = encoded(Request::Command(command::resolve(&args).unwrap(), &args, None), true);
            let count = |read: Result<LoggedRequest<'_>, &str>| match read {
                Ok(LoggedRequest::Keyed(Request::Command(_, args, _), _)) => args.len(),
                _ => 0,
            };
            assert_eq!([with_start(&bytes, None, count), with_request(&bytes, None, count)], [seen, args.len()]);
            assert_eq!(with_request(&bytes[..bytes.len() - 1], None, count), 0);
            assert_eq!(need_of_arguments(&bytes).unwrap().count / 100, args.len() / 100);
        }
        assert!(need_of_arguments(&encoded(Request::Set(b"key", &vec![0; 8 * LONG_TABLE], 0), true)).is_none());
    }

    /// A leaderless node forwards a request as its frame.
    #[test]
    fn requests_have_their_recorded_bytes_in_the_log_and_as_frames() {
        use Request::*;
        let words = [&b"incr"[..], b"key"];
        let incr = |protocol| Command(command::resolve(&words).unwrap(), &words, protocol);
        let requests = [
            Get(b"key"),
            Set(b"key", b"value", 0),
            Set(b"key", b"value", 9),
            Delete(b"key"),
            Version(b"key"),
            incr(None),
            incr(Some(Protocol::Resp2)),
            Exec(b"packed", Protocol::Resp3),
        ];
        assert_each_variant!(requests, Get(_), Set(..), Delete(_), Version(_), Command(..), Exec(..));
        let head = FrameHead { conn: 1, hash: 2, slot: 3, index: 4, level: OF_PRIMARY, ..FrameHead::default() };
        assert_recorded("requests-7.txt", &requests, |request, to| {
            let mut batch = Batch::new();
            request.write(head, &mut batch);
            let frame = batch.frames().next().unwrap().unwrap();
            assert_eq!(request.head(head), (frame.kind, frame.head));
            let of_followed = RequestPrefix::of(frame.kind, &frame.head, false).unwrap();
            to.extend([&encoded(*request, true), of_followed.bytes(), batch.bytes()].concat());
        });
        let forms = [8, 9, 10, 11, 12].map(|form| [form]);
        let kind = |form: &[u8; 1]| {
            with_request(form, None, |request| match request.unwrap() {
                LoggedRequest::Keyed(..) => "keyed",
                LoggedRequest::Order(_) => "order",
                LoggedRequest::Scan(_) => "scan",
                LoggedRequest::Feed(_) => "feed",
                LoggedRequest::Work(_) => "work",
                LoggedRequest::Share(_) => "share",
                LoggedRequest::Run(_) => "run",
                LoggedRequest::Search => "search",
            })
        };
        assert_eq!(forms.each_ref().map(kind), ["order", "scan", "feed", "run", "work"]);
    }

    #[test]
    fn replies_have_their_recorded_bytes() {
        use ReplyStatus::*;
        let replies = [
            (Nil, &b""[..], 0, (0, 1)),
            (Value, b"value", 0, (1, 0)),
            (Integer, b"", 1, (0, 0)),
            (Integer, b"", -2, (0, 0)),
            (Integer, b"", 1 << 40, (0, 0)),
            (Done, b"", 0, (0, 0)),
            (Error, b"ERR why", 0, (0, 0)),
            (Encoded, OK, 0, (0, 0)),
            (Encoded, b"*0\r\n", 0, (2, 3)),
            (Values, b"", 0, (0, 0)),
        ];
        assert_each_variant!(replies.map(|reply| reply.0), Nil, Value, Integer, Done, Error, Encoded, Values);
        assert_recorded("replies-7.txt", &replies, |&(status, bytes, aux, reads), to| {
            to.extend(bytes);
            end_reply(to, 0, status, aux, reads);
        });
    }

    #[test]
    fn a_stamp_and_its_refusal_have_their_recorded_bytes() {
        let mut refusal = Vec::new();
        push_moved(&mut refusal, 6);
        assert_recorded("stamps-8.txt", &[LayoutStamp::of(5).bytes().to_vec(), refusal], |bytes, to| to.extend(bytes));
    }

    #[test]
    fn ok_takes_one_byte_of_a_record() {
        for (status, bytes) in [(ReplyStatus::Done, &b""[..]), (ReplyStatus::Encoded, OK)] {
            let mut out = bytes.to_vec();
            end_reply(&mut out, 0, status, 0, (0, 0));
            let (read, _) = read_reply(&out).unwrap();
            assert_eq!((out.len(), read.status, read.bytes), (1, status, bytes));
        }
    }

    proptest! {
        #[test]
        fn each_reply_is_read_as_it_was_written(
            bytes in prop::collection::vec(any::<u8>(), 0..8),
            aux in prop_oneof![-2..3i64, any::<i32>().prop_map(i64::from), any::<i64>()],
            reads in (0..3u64, 0..3u64),
            status in 1..6u8,
        ) {
            let status = ReplyStatus::from_u8(status).unwrap();
            let mut out = [b"earlier", &bytes[..]].concat();
            end_reply(&mut out, 7, status, aux, reads);
            let (read, counted) = read_reply(&out[7..]).unwrap();
            prop_assert_eq!((read.status, read.aux, read.bytes, counted), (status, aux, &bytes[..], reads));
        }

        #[test]
        fn no_reply_looks_like_a_returned_request_or_a_group(bytes in prop::collection::vec(any::<u8>(), 0..24)) {
            with_request(&bytes, None, |_| ());
            if let Some((read, _)) = read_reply(&bytes) {
                prop_assert!(read.status != ReplyStatus::Values);
                prop_assert!(read.status != ReplyStatus::Nil || read.bytes.is_empty());
            }
        }
    }
}
