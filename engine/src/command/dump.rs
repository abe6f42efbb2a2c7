//! DUMP and RESTORE: a value in the format of Redis's RDB files, for moving values from and to Redis.
//!
//! Not here: the bytes of a payload (`rdb/payload.rs`).

use std::borrow::Cow;
use std::task::Poll;

use super::failure::{CommandFailure, CommandResult};
use super::long;
use super::number::parse_i64;
use super::{CommandContext, ahead};
use crate::Millis;
use crate::collection::CollectionKind;
use crate::command::forecast::{CommandForecast, KeyLengths};
use crate::command::replay::{SentCommand, StreamChange, number};
use crate::rdb::{DumpPayload, RdbError, STRING, dump_collection, dump_string, dump_string_in_slices, encoded_bytes};
use crate::store::StoreError;
use crate::types::string::Clause;
use crate::types::string::put;
use crate::work::advance;

pub(super) const BAD_FORMAT: CommandFailure = CommandFailure::Text("ERR Bad data format");
const BAD_SUM: CommandFailure = CommandFailure::Text("ERR DUMP payload version or checksum are wrong");
const MALFORMED: CommandFailure = CommandFailure::Text("ERR the stored value is malformed; replace it, or delete it");
const TOO_LARGE: CommandFailure =
    CommandFailure::Text("ERR the payload unpacks to more memory than one RESTORE may take; use `gridkv-node import`");
/// A restored collection takes at most so many times `max_value`, within these bounds.
const UNPACKED: (usize, usize, usize) = (4, 1 << 20, 1 << 30);

/// `DUMP key`
pub(super) fn dump(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    if let Some(kind) = ctx.store.kind_of(hash, key, ctx.now)
        && let Some(frozen) = ctx.store.collection(key, kind, ctx.now)?.map(|view| view.freeze())
    {
        let (mut room, bytes) = (ctx.store.result_room(), encoded_bytes(frozen.view()));
        let elements = if kind.module().is_some() { bytes / long::ELEMENT_BYTES } else { frozen.view().len() };
        return long::compute(ctx, elements, async move {
            room.hold(bytes)?;
            let payload = dump_collection(frozen.view()).await.ok_or(MALFORMED)?;
            Ok(long::keeping(room, long::bulk(payload).await))
        });
    }
    let ahead = ctx.store.entries_mut().copied_ahead(hash, key);
    match (ctx.store.get(hash, key, ctx.now), ahead) {
        (Some(_), Some(value)) => {
            return long::compute(ctx, value.len() / long::ELEMENT_BYTES, async move {
                let payload = dump_string_in_slices(&value).await;
                drop(value);
                Ok(long::bulk(payload).await)
            });
        }
        (Some(entry), None) => ctx.out.bulk(&dump_string(entry.value)),
        (None, _) => ctx.out.null(),
    }
    Ok(())
}

/// `RESTORE key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`
pub(super) fn restore(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (mut replace, mut absolute) = (false, false);
    let mut options = ctx.args[4..].iter();
    while let Some(option) = options.next() {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        if is("replace") {
            replace = true;
        } else if is("absttl") {
            absolute = true;
        } else if is("idletime") || is("freq") {
            // Eviction data of Redis: checked, but not used.
            let number = parse_i64(options.next().ok_or(CommandFailure::SYNTAX)?);
            match number.ok_or(CommandFailure::NOT_AN_INTEGER)? {
                0..=255 => {}
                256.. if is("idletime") => {}
                _ if is("idletime") => {
                    return Err(CommandFailure::Text("ERR Invalid IDLETIME value, must be >= 0"));
                }
                _ => return Err(CommandFailure::Text("ERR Invalid FREQ value, must be >= 0 and <= 255")),
            }
        } else {
            return Err(CommandFailure::SYNTAX);
        }
    }
    let key = ctx.args[1];
    let hash = ctx.store.locate(key);
    if !replace && ctx.store.exists(hash, key, ctx.now) {
        return Err(CommandFailure::Text("BUSYKEY Target key name already exists."));
    }
    let ttl = parse_i64(ctx.args[2]).ok_or(CommandFailure::NOT_AN_INTEGER)?;
    let ttl = u64::try_from(ttl).map_err(|_| CommandFailure::Text("ERR Invalid TTL value, must be >= 0"))?;
    let expires_at = if ttl == 0 || absolute { ttl } else { ttl.saturating_add(ctx.now) };
    if ctx.args[3].first() == Some(&STRING) {
        if let Some((value, _room)) = ahead::take_string(ctx) {
            return put(ctx, key, &value, expires_at).map(|()| ctx.out.ok());
        }
    } else if let Some(result) = ahead::take(ctx) {
        return long::store_and_reply(ctx, 1, (key, expires_at), result?);
    }
    let payload = DumpPayload::open(ctx.args[3]).ok_or(BAD_SUM)?;
    if let Some(kind) = payload.kind() {
        return restore_collection(ctx, payload, kind, expires_at);
    }
    if ahead::is_dry_run(ctx) {
        if let Some((len, work)) = payload.unpacking().filter(|_| ctx.args[3][0] == STRING) {
            let mut work = Box::pin(work);
            ahead::leave_string(ctx, key, len, move |_| advance(work.as_mut(), 1).map_or(Poll::Pending, Poll::Ready));
        }
        return Ok(());
    }
    // A few bytes can unpack to many.
    let most = ctx.store.budget().longest_value();
    let value = string_of(payload, most).or_else(|failure| {
        if failure == StoreError::ValueTooLong.into() {
            ctx.store.budget_mut().check_write(key, most + 1)?;
        }
        Err(failure)
    })?;
    put(ctx, key, &value, expires_at)?;
    ctx.out.ok();
    Ok(())
}

fn restore_collection(
    ctx: &mut CommandContext<'_>,
    payload: DumpPayload<'_>,
    kind: CollectionKind,
    expires_at: Millis,
) -> CommandResult {
    ctx.store.allows_collections()?;
    let (key, (times, least, most)) = (ctx.args[1], UNPACKED);
    let longest = ctx.store.budget().longest_value();
    let filled = payload.fill(ctx.store.new_draft(key, kind), (times * longest).clamp(least, most));
    // An empty draft removes the key.
    let expired = (1..=ctx.now).contains(&expires_at).then(|| ctx.store.new_draft(key, kind));
    long::compute_and_store_until(ctx, 1, (key, expires_at), async move {
        let draft =
            filled.await.map_err(|error| if let RdbError::TooLong { .. } = error { TOO_LARGE } else { BAD_FORMAT })?;
        if kind.description().rdb.is_some_and(|form| (form.value_len)(draft.view()) > longest) {
            return Err(StoreError::ValueTooLong.into());
        }
        Ok((expired.unwrap_or(draft), long::ok()))
    })
}

fn string_of(payload: DumpPayload<'_>, most: usize) -> Result<Cow<'_, [u8]>, CommandFailure> {
    payload.string(most).map_err(|error| match error {
        RdbError::TooLong { .. } => StoreError::ValueTooLong.into(),
        _ => BAD_FORMAT,
    })
}

pub(crate) fn costs(forecast: &mut CommandForecast, args: &[&[u8]], _: KeyLengths<'_>) {
    /// The second byte of a compressed string, and the most by which that can grow.
    const COMPRESSED: (u8, usize) = (0xC3, 88);
    forecast.made = args[3].len() * if args[3].get(1) == Some(&COMPRESSED.0) { COMPRESSED.1 } else { 1 };
    forecast.work = forecast.made - args[3].len();
}

pub(crate) fn is_short(args: &[&[u8]]) -> bool {
    args[3].len() <= super::Spec::SHORT_PAYLOAD || DumpPayload::is_plain_string(args[3])
}

pub(crate) fn replay(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    let &[_, key, time, payload, ref options @ ..] = sent.words else { return None };
    let clause =
        if options.iter().any(|it| it.eq_ignore_ascii_case(b"absttl")) { Clause::AtMilli } else { Clause::Millis };
    let expires_at = if number(time)? == 0 { 0 } else { clause.moment(time, sent.now)? };
    Some(StreamChange::Restore { key, payload, expires_at })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::testing::Console;
    use crate::rdb::crc64;

    fn read(bytes: &[u8], most: usize) -> Result<Vec<u8>, CommandFailure> {
        string_of(DumpPayload::open(bytes).ok_or(BAD_SUM)?, most).map(Cow::into_owned)
    }

    /// Payloads from redis-server 7.0.15: a short string, an integer, and a compressed string.
    #[test]
    fn what_redis_dumps_is_restored() {
        Console::new().script(
            r#"
            restore k0 0 "\x00\x05hello\x0a\x00cr\xdfve4 \x0a" => OK
            get k0 => "hello"
            restore k1 0 "\x00\xc0\xf9\x0a\x00^&\xd10\xd7\xa2B\xab" => OK
            get k1 => "-7"
            restore k2 0 "\x00\xc1,\x01\x0a\x00\x95Ba\xf2e\x82\x5c\x10" => OK
            get k2 => "300"
            restore k3 0 "\x00\xc2\xa0\x86\x01\x00\x0a\x00\xf1$\x03Po/\xa6t" => OK
            get k3 => "100000"
            restore k4 0 "\x00\x0b12345678901\x0a\x000NR\xd7'\x17e\x10" => OK
            get k4 => "12345678901"
            restore k5 0 "\x00\xc3\x09<\x01aa\xe0/\x00\x01aa\x0a\x00\xa6~\x08\xb2\x17\xd0\x97\x80" => OK
            get k5 => "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"
            restore k6 0 "\x00\xc3\x1c9\x07user:1;u\xe0\x04\x06\x08end of it\xe0\x10\x08\x01it\x0a\x00a\xf3i\x22\xd68\x1aP" => OK
            get k6 => "user:1;user:1;user:1;end of itend of itend of itend of it"
            restore k7 0 "\x00\x06\x00\xff\x00\xff\x22\x5c\x0a\x00Om]\xc94\x04\x8c\xce" => OK
            get k7 => "\x00\xff\x00\xff\"\\"
            "#,
        );
    }

    #[test]
    fn a_value_comes_back_with_its_time_to_live() {
        let mut console = Console::new();
        console.run("set k v");
        let payload = dump_string(b"v");
        let restore = |console: &mut Console, rest: &str| {
            let mut args: Vec<&[u8]> = vec![b"restore", b"k"];
            args.extend(rest.split(' ').map(str::as_bytes));
            args.insert(3, &payload);
            console.run_args(&args)
        };
        assert_eq!(restore(&mut console, "0"), "BUSYKEY Target key name already exists.");
        assert_eq!(restore(&mut console, "5000 REPLACE"), "OK");
        console.script("ttl k => (integer) 5\n get k => \"v\"");
        assert_eq!(restore(&mut console, "9000000 replace absttl freq 1"), "OK");
        console.script("pttl k => (integer) 8000000");
        assert_eq!(restore(&mut console, "1 absttl replace idletime 1000"), "OK");
        console.script("exists k => (integer) 0");
        for (rest, error) in [
            ("-1", "ERR Invalid TTL value, must be >= 0"),
            ("x", "ERR value is not an integer or out of range"),
            ("0 freq 256", "ERR Invalid FREQ value, must be >= 0 and <= 255"),
            ("0 idletime -1", "ERR Invalid IDLETIME value, must be >= 0"),
            ("0 freq", "ERR syntax error"),
            ("0 soon", "ERR syntax error"),
        ] {
            assert_eq!(restore(&mut console, rest), error);
        }
        console.script("dump k => (nil)");
    }

    fn sealed(string: &[u8]) -> Vec<u8> {
        let mut bytes = [string, &[6, 0]].concat();
        let sum = crc64(0, &bytes);
        bytes.extend_from_slice(&sum.to_le_bytes());
        bytes
    }

    #[test]
    fn what_cannot_be_a_string_is_refused() {
        let wrong = CommandFailure::Text("ERR DUMP payload version or checksum are wrong");
        let mut damaged = dump_string(b"value");
        damaged[3] ^= 1;
        for bytes in [&b""[..], b"short", &damaged] {
            assert_eq!(read(bytes, 100), Err(wrong.clone()));
        }
        for string in [
            &b""[..],
            b"\0",
            b"\0\x05four",
            b"\0\x03four",
            b"\0\xc4a",
            b"\0\x82abcd",
            b"\0\xc3\x02\x05\x20\x00",
            b"\0\xc3\x02\x01\x01a",
            b"\0\xc3\x02\x02\x00a",
            b"\0\x81\xff\xff\xff\xff\xff\xff\xff\xff",
        ] {
            assert_eq!(read(&sealed(string), 100), Err(BAD_FORMAT), "{string:?}");
        }
        let long = read(&sealed(b"\0\xc3\x02\x80\xff\xff\xff\xff\x00a"), 100);
        assert_eq!(long, Err(StoreError::ValueTooLong.into()));
    }

    proptest! {
        #[test]
        fn what_is_dumped_is_restored(byte in any::<u8>(), len in prop_oneof![0..70usize, 16_380..16_390usize]) {
            let value = vec![byte; len];
            prop_assert_eq!(read(&dump_string(&value), len), Ok(value));
        }

        #[test]
        fn whatever_is_announced_nothing_panics(string in proptest::collection::vec(any::<u8>(), 0..40)) {
            let _ = read(&sealed(&[&[STRING][..], &string].concat()), 1000);
        }
    }
}
