//! Commands on whole keys: delete, check, rename, copy, list, clear; and OBJECT and MEMORY.
//!
//! RENAME and COPY write the target first and remove the source last, so a refused write (memory limit, key too
//! long) changes nothing. At the memory limit a copy is refused and a rename is not, as in Redis.
//! [`crate::store::Store::rename`] has the limit for longer names.
//!
//! Not here: expiry ([`super::expire`]) and SCAN ([`super::scan`]).

use super::failure::{CommandFailure, CommandResult};
use super::{CommandContext, ahead, glob, number};
use crate::collection::CollectionDraft;
use crate::command::replay::{self, SentCommand, StreamChange};
use crate::database::Database;
use crate::evict::EvictionPolicy;
use crate::hash::KeyHash;
use crate::record::Entry;
use crate::reply::Reply;
use crate::store::{CopiedString, StoreError};

const RENAMED: [&str; 2] = ["rename_from", "rename_to"];
const NO_SUCH_KEY: CommandFailure = CommandFailure::Text("ERR no such key");
const SAME_OBJECTS: CommandFailure = CommandFailure::Text("ERR source and destination objects are the same");
const NOT_A_DB: CommandFailure =
    CommandFailure::Text("ERR value is out of range, value must between -2147483648 and 2147483647");

/// Longest value that Redis stores together with its header, as `OBJECT ENCODING` shows.
const EMBEDDED_MAX: usize = 44;

/// Bytes of a table per key: a bucket of 64 bytes has seven slots, of which two thirds are in use.
const TABLE_SHARE: usize = 64 * 3 / (7 * 2);

/// `DEL key...`, `UNLINK key...`
pub(super) fn del(ctx: &mut CommandContext<'_>) -> CommandResult {
    let mut deleted = 0;
    for key in &ctx.args[1..] {
        deleted += i64::from(ctx.store.delete(ctx.store.locate(key), key, ctx.now)?);
    }
    total(ctx, deleted);
    Ok(())
}

/// `TOUCH key...`
pub(super) fn touch(ctx: &mut CommandContext<'_>) {
    ctx.args[1..].iter().for_each(|key| ctx.store.note_read_of(ctx.store.locate(key), key, ctx.now));
    exists(ctx);
}

/// `EXISTS key...`: a key named twice counts twice.
pub(super) fn exists(ctx: &mut CommandContext<'_>) {
    let mut found = 0;
    for key in &ctx.args[1..] {
        found += i64::from(ctx.store.find(ctx.store.locate(key), key, ctx.now).is_some());
    }
    total(ctx, found);
}

/// `DBSIZE`
pub(super) fn dbsize(ctx: &mut CommandContext<'_>) {
    let count = ctx.store.count(ctx.database(1));
    total(ctx, count.keys as i64);
}

fn total(ctx: &mut CommandContext<'_>, sum: i64) {
    ctx.aux = sum;
    ctx.out.integer(sum);
}

/// `TYPE key`
pub(super) fn kind(ctx: &mut CommandContext<'_>) {
    let key = ctx.args[1];
    let found = ctx.store.find(ctx.store.locate(key), key, ctx.now).is_some();
    ctx.out.simple(if found { ctx.store.type_of(key).name() } else { "none" });
}

/// `RENAME key newkey`
pub(super) fn rename(ctx: &mut CommandContext<'_>) -> CommandResult {
    move_value(ctx, true, RENAMED)?;
    ctx.out.ok();
    Ok(())
}

/// `RENAMENX key newkey`
pub(super) fn renamenx(ctx: &mut CommandContext<'_>) -> CommandResult {
    let moved = move_value(ctx, false, RENAMED)?;
    ctx.out.integer(i64::from(moved));
    Ok(())
}

/// Renames the first argument to the second. False if the second exists and must stay.
fn move_value(ctx: &mut CommandContext<'_>, replace: bool, events: [&'static str; 2]) -> Result<bool, CommandFailure> {
    let (from, to) = (ctx.args[1], ctx.args[2]);
    let (from_hash, to_hash) = (ctx.store.locate(from), ctx.store.locate(to));
    if !ctx.store.exists(from_hash, from, ctx.now) {
        return Err(NO_SUCH_KEY);
    }
    if from == to {
        return Ok(replace);
    }
    if !replace && ctx.store.exists(to_hash, to, ctx.now) {
        return Ok(false);
    }
    ctx.notify(from, &events[..1]);
    ctx.notify(to, &events[1..]);
    let (from, to) = ((from_hash, from), (to_hash, to));
    Ok(match ahead::logged_copy(ctx, from.1) {
        _ if ahead::is_dry_run(ctx) => false,
        None => ctx.store.rename(from, to, ctx.now)?,
        copy => ctx.store.rename_collection(from, to, copy, ctx.now)?,
    })
}

/// `MOVE key db`. The session has replaced the number by the inner key in the other database.
pub(super) fn shift(ctx: &mut CommandContext<'_>) -> CommandResult {
    if ctx.args[1] == ctx.args[2] {
        return Err(SAME_OBJECTS);
    }
    let (hash, key) = (ctx.store.locate(ctx.args[1]), ctx.args[1]);
    let moved = ctx.store.exists(hash, key, ctx.now) && move_value(ctx, false, ["move_from", "move_to"])?;
    ctx.out.integer(i64::from(moved));
    Ok(())
}

/// `COPY source destination [DB number] [REPLACE]`. The session has made the destination an inner key of that
/// database.
pub(super) fn copy(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (from, to) = (ctx.args[1], ctx.args[2]);
    let replace = copy_options(&ctx.args[3..])?;
    if from == to {
        return Err(SAME_OBJECTS);
    }
    let (from_hash, to_hash) = (ctx.store.locate(from), ctx.store.locate(to));
    let copied =
        (replace || !ctx.store.exists(to_hash, to, ctx.now)) && copy_value(ctx, (from_hash, from), (to_hash, to))?;
    ctx.out.integer(i64::from(copied));
    Ok(())
}

/// Parses the options. Returns whether an existing destination may be replaced.
fn copy_options(options: &[&[u8]]) -> Result<bool, CommandFailure> {
    let mut replace = false;
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(b"replace") {
            replace = true;
            continue;
        }
        let (true, Some(db)) = (option.eq_ignore_ascii_case(b"db"), options.next()) else {
            return Err(CommandFailure::SYNTAX);
        };
        match i32::try_from(number::parse_i64(db).ok_or(CommandFailure::NOT_AN_INTEGER)?) {
            Ok(number) if Database::any(number).is_some() => {}
            Ok(_) => return Err(CommandFailure::Text("ERR DB index is out of range")),
            Err(_) => return Err(NOT_A_DB),
        }
    }
    Ok(replace)
}

/// Copies value and expiry to another key. False if the source does not exist.
fn copy_value(ctx: &mut CommandContext<'_>, from: (KeyHash, &[u8]), to: (KeyHash, &[u8])) -> Result<bool, StoreError> {
    let Some(source) = ctx.store.describe(from.0, from.1, ctx.now) else { return Ok(false) };
    if let Some(kind) = ctx.store.kind_of(from.0, from.1, ctx.now) {
        let Some(copy) = ctx.store.collection(from.1, kind, ctx.now)?.map(|view| view.freeze()) else {
            return Ok(false);
        };
        let copy = ahead::logged_copy(ctx, from.1).unwrap_or_else(|| CollectionDraft::new(copy));
        let is_real = !ahead::is_dry_run(ctx);
        is_real.then(|| ctx.store.install(to.1, copy, source.meta.expires_at, ctx.now)).transpose()?;
        return Ok(is_real);
    }
    ctx.store.foresee(to.0, to.1, source.value_len, ctx.now)?;
    ctx.store.note_read_of(from.0, from.1, ctx.now);
    let ahead = ctx.store.entries_mut().copied_ahead(from.0, from.1);
    let Some(entry) = ctx.store.peek(from.0, from.1, ctx.now) else { return Ok(false) };
    let (value, expires_at) = (CopiedString::of(entry.value, ahead), entry.expires_at);
    ctx.store.set(to.0, to.1, &value, expires_at, ctx.now)?;
    Ok(true)
}

/// `KEYS pattern`: writes only the elements, and counts them; see [`super::Merge::Concat`].
pub(super) fn keys(ctx: &mut CommandContext<'_>) {
    let (pattern, database) = (ctx.args[1], ctx.database(2));
    if let Err(text) = glob::check(pattern) {
        return ctx.out.error(text);
    }
    if glob::literal_prefix(pattern) == pattern {
        // At most one key matches. It is found without a walk, unless another core owns it.
        let inner = ctx.store.together().inner(database, pattern);
        let hash = ctx.store.locate(&inner);
        let shard = ctx.store.keyspace().shard(hash);
        if ctx.store.owned().contains(&shard.0) && ctx.store.exists(hash, &inner, ctx.now) {
            ctx.out.bulk(pattern);
            ctx.aux = 1;
        }
        return;
    }
    if ctx.store.count(database).keys == 0 {
        return;
    }
    let (pattern, out, found) = (glob::GlobPattern::new(pattern), &mut *ctx.out, &mut ctx.aux);
    let rest = ctx.store.scan(KeyHash::MIN, usize::MAX, ctx.now, &mut |entry| {
        let (of, key) = Database::of(entry.key);
        if of == database && pattern.matches(key) {
            out.bulk(key);
            *found += 1;
        }
    });
    debug_assert!(rest.is_none(), "a walk without limit reaches the end");
}

/// Checks the arguments of FLUSHDB and FLUSHALL: `[ASYNC | SYNC]`. With either option, readers find nothing any
/// more once the reply is sent.
pub fn accepts_flush(args: &[&[u8]]) -> bool {
    match args {
        [_] => true,
        [_, mode] => mode.eq_ignore_ascii_case(b"async") || mode.eq_ignore_ascii_case(b"sync"),
        _ => false,
    }
}

/// `FLUSHALL [ASYNC | SYNC]`: all databases.
pub(super) fn flushall(ctx: &mut CommandContext<'_>) -> CommandResult {
    if !accepts_flush(ctx.args) {
        return Err(CommandFailure::SYNTAX);
    }
    ctx.store.clear(ctx.now)?;
    ctx.out.ok();
    Ok(())
}

/// `OBJECT ENCODING key`: the encoding that Redis would report for such a value.
pub(super) fn object_encoding(ctx: &mut CommandContext<'_>) {
    let (hash, key) = (ctx.store.locate(ctx.args[2]), ctx.args[2]);
    match ctx.store.kind_of(hash, key, ctx.now).and_then(|_| ctx.store.entries_mut().raw_collection(hash, key)) {
        Some((view, _)) => ctx.out.bulk(view.encoding().as_bytes()),
        None => object(ctx, |entry, out| out.bulk(encoding(entry.value).as_bytes())),
    }
}

fn encoding(value: &[u8]) -> &'static str {
    match number::parse_i64(value) {
        Some(_) => "int",
        None if value.len() <= EMBEDDED_MAX => "embstr",
        None => "raw",
    }
}

/// `OBJECT REFCOUNT key`
pub(super) fn object_refcount(ctx: &mut CommandContext<'_>) {
    object(ctx, |_, out| out.integer(1));
}

/// `OBJECT IDLETIME key`: the time since the last write, or less if the key may have been read since.
pub(super) fn object_idletime(ctx: &mut CommandContext<'_>) {
    let (hash, key) = (ctx.store.locate(ctx.args[2]), ctx.args[2]);
    let Some(written) = ctx.store.version(hash, key, ctx.now) else { return ctx.out.null() };
    let used = ctx.store.read_at(hash, key, ctx.now).max(written.hlc.millis());
    ctx.out.integer((ctx.now.saturating_sub(used) / 1000) as i64);
}

/// `OBJECT FREQ key`: under an LFU policy the count by which keys are evicted. Otherwise the accesses a second of a hot
/// key, and 0 for other keys. Redis has an error there, at which `redis-cli --hotkeys` would stop.
pub(super) fn object_freq(ctx: &mut CommandContext<'_>) {
    let (hash, key) = (ctx.store.locate(ctx.args[2]), ctx.args[2]);
    let policy = ctx.store.config().eviction;
    match policy {
        _ if !ctx.store.exists(hash, key, ctx.now) => ctx.out.null(),
        EvictionPolicy::AllkeysLfu | EvictionPolicy::VolatileLfu => {
            ctx.out.integer(ctx.store.entries().uses(hash, key).into())
        }
        _ => ctx.out.integer(ctx.store.heat().per_second(hash, ctx.now).round() as i64),
    }
}

/// Replies with a fact about the value under the second argument, or null. That is no use of the key: a tool that looks
/// at all keys would change which are evicted.
fn object(ctx: &mut CommandContext<'_>, tell: fn(Entry<'_>, &mut dyn Reply)) {
    let key = ctx.args[2];
    match ctx.store.peek(ctx.store.locate(key), key, ctx.now) {
        Some(entry) => tell(entry, ctx.out),
        None => ctx.out.null(),
    }
}

/// `MEMORY USAGE key [SAMPLES count]`: exact, so samples are not needed.
pub(super) fn memory_usage(ctx: &mut CommandContext<'_>) -> CommandResult {
    let key = ctx.args[2];
    let mut options = ctx.args[3..].iter();
    while let Some(option) = options.next() {
        let (true, Some(samples)) = (option.eq_ignore_ascii_case(b"samples"), options.next()) else {
            return Err(CommandFailure::SYNTAX);
        };
        if number::parse_i64(samples).ok_or(CommandFailure::NOT_AN_INTEGER)? < 0 {
            return Err(CommandFailure::SYNTAX);
        }
    }
    let hash = ctx.store.locate(key);
    match ctx.store.describe(hash, key, ctx.now) {
        Some(entry) => {
            ctx.out.integer((entry.footprint + ctx.store.entries().tree_bytes(hash, key) + TABLE_SHARE) as i64)
        }
        None => ctx.out.null(),
    }
    Ok(())
}

pub(crate) fn replay_del(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    Some(StreamChange::Remove(&sent.words[1..=sent.spec.keys(sent.words).count()]))
}

/// For RENAME and COPY.
pub(crate) fn replay_carry(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    let &[_, from, to, ref options @ ..] = sent.words else { return None };
    let database =
        options.windows(2).rfind(|it| it[0].eq_ignore_ascii_case(b"db")).and_then(|it| replay::number(it[1]));
    Some(StreamChange::Carry { from, to, database, is_copy: !sent.spec.may_change_key(0) })
}

pub(crate) fn replay_move(sent: SentCommand<'_>) -> Option<StreamChange<'_>> {
    let (key, database) = (sent.words[1], Some(replay::number(sent.words[2])?));
    Some(StreamChange::Carry { from: key, to: key, database, is_copy: false })
}

#[cfg(test)]
mod tests {
    use super::super::testing::Console;
    use crate::database::Database;
    use crate::store::StoreConfig;

    #[test]
    fn keys_are_counted_deleted_and_typed() {
        Console::new().script(
            r#"
            dbsize => (integer) 0
            set a 1 => OK
            set b 2 => OK
            set c 3 => OK
            exists a b nope a => (integer) 3
            touch a nope => (integer) 1
            type a => string
            type nope => none
            dbsize => (integer) 3
            del a a nope => (integer) 1
            unlink b => (integer) 1
            exists a b c => (integer) 1
            flushall never => ERR syntax error
            flushall async sync => ERR syntax error
            dbsize => (integer) 1
            flushall ASYNC => OK
            dbsize => (integer) 0
            set a 1 => OK
            flushall => OK
            exists a => (integer) 0
            "#,
        );
    }

    #[test]
    fn what_expired_is_neither_counted_nor_copied_nor_in_the_way() {
        Console::new().script(
            r#"
            psetex {t}a 10 v => OK
            set {t}b v => OK
            wait 10
            del {t}a => (integer) 0
            psetex {t}a 10 v => OK
            wait 10
            rename {t}a {t}c => ERR no such key
            copy {t}a {t}c => (integer) 0
            renamenx {t}b {t}a => (integer) 1
            keys * => ["{t}a"]
            "#,
        );
    }

    #[test]
    fn a_renamed_or_copied_value_keeps_its_time_to_live() {
        Console::new().script(
            r#"
            rename nope nope => ERR no such key
            renamenx nope other => ERR no such key
            setex k 100 value => OK
            rename k k => OK
            renamenx k k => (integer) 0
            get k => "value"
            set other x => OK
            renamenx k other => (integer) 0
            rename k other => OK
            exists k => (integer) 0
            get other => "value"
            ttl other => (integer) 100
            set plain p => OK
            rename plain other => OK
            ttl other => (integer) -1
            renamenx other k => (integer) 1
            keys * => ["k"]

            expire k 50 => (integer) 1
            copy k k => ERR source and destination objects are the same
            copy nope nope2 => (integer) 0
            copy k c => (integer) 1
            ttl c => (integer) 50
            set k new => OK
            copy k c => (integer) 0
            get c => "p"
            copy k c DB 0 replace => (integer) 1
            get c => "new"
            ttl c => (integer) -1
            copy k d db 255 => ERR DB index is out of range
            copy k d db zero => ERR value is not an integer or out of range
            copy k d db 4294967296 => ERR value is out of range, value must between -2147483648 and 2147483647
            copy k d db => ERR syntax error
            copy k d over => ERR syntax error
            exists d => (integer) 0
            "#,
        );
    }

    /// The session passes keys of other databases as inner keys.
    #[test]
    fn a_key_moves_from_database_to_database() {
        Console::new().script(
            r#"
            setex k 100 v => OK
            move k "\xff\x01k" => (integer) 1
            move k "\xff\x01k" => (integer) 0
            exists k => (integer) 0
            ttl "\xff\x01k" => (integer) 100
            set k w => OK
            move "\xff\x01k" k => (integer) 0
            copy "\xff\x01k" k db 0 replace => (integer) 1
            get k => "v"
            move k k => ERR source and destination objects are the same
            "#,
        );
    }

    #[test]
    fn what_is_about_all_keys_is_about_those_of_one_database() {
        let mut console = Console::new();
        console.script(
            r#"
            mset a 1 b 2 "\xff\x01c" 3 "\xff\x00\xff\x01d" 4 => OK
            dbsize => (integer) 3
            keys a* => ["a"]
            keys "\xff*" => ["\xff\x01d"]
            keys c => []
            "#,
        );
        console.database = Database::new(1).unwrap();
        console.script("dbsize => (integer) 1\n keys * => [\"c\"]\n keys c => [\"c\"]\n keys a => []");
        console.database = Database::new(2).unwrap();
        console.script("dbsize => (integer) 0\n keys * => []");
    }

    #[test]
    fn a_refused_rename_loses_nothing() {
        let mut console = Console::new();
        console.run("set k value");
        console.run("set taken old");
        let long = [b"x".repeat(70_000), b"{".to_vec()].concat();
        assert!(console.run_args(&[b"rename", b"k", &long]).starts_with("ERR key is longer"));
        console.store.set_max_memory(1);
        let longer = [b"x".repeat(100), b"{".to_vec()].concat();
        assert!(console.run_args(&[b"renamenx", b"k", &longer]).starts_with("OOM "));
        assert_eq!(console.run("keys *").matches('"').count(), 4);
        assert_eq!((console.run("get k").as_str(), console.run("get taken").as_str()), ("\"value\"", "\"old\""));
    }

    #[test]
    fn at_the_memory_limit_a_rename_goes_through_and_a_copy_does_not() {
        let mut console = Console::new();
        console.run("setex k 100 value");
        console.run("set taken old");
        console.store.set_max_memory(console.store.memory_bytes() as u64);
        assert!(console.run("set k more").starts_with("OOM "));
        assert!(console.run("copy k taken replace").starts_with("OOM "));
        console.script(
            r#"
            renamenx k taken => (integer) 0
            renamenx k free => (integer) 1
            rename free taken => OK
            get taken => "value"
            ttl taken => (integer) 100
            keys * => ["taken"]
            "#,
        );
    }

    #[test]
    fn patterns_pick_keys() {
        let mut console = Console::new();
        for key in ["one", "two", "three", "th*ee", ""] {
            console.run_args(&[b"set", key.as_bytes(), b"v"]);
        }
        let mut picked = |pattern: &[u8]| {
            let reply = console.run_args(&[b"keys", pattern]);
            let mut keys: Vec<_> = reply.trim_matches(['[', ']']).split(", ").map(str::to_owned).collect();
            keys.sort();
            keys.join(" ")
        };
        assert_eq!(picked(b"t*"), r#""th*ee" "three" "two""#);
        assert_eq!(picked(b"th[^*]ee"), r#""three""#);
        assert_eq!(picked(b"th\\*ee"), r#""th*ee""#);
        assert_eq!(picked(b"one"), r#""one""#);
        assert_eq!(picked(b"on"), "");
        assert_eq!(picked(b""), r#""""#);
        assert_eq!(picked(b"*").matches(' ').count(), 4);
    }

    #[test]
    fn a_pattern_that_is_another_cores_key_finds_nothing() {
        let mut console = Console::with(StoreConfig { owned: 0..1, ..StoreConfig::default() });
        for n in 0..300 {
            assert_eq!(console.run(&format!("keys k{n}")), "[]");
        }
    }

    #[test]
    fn a_key_is_described_as_by_redis() {
        let mut console = Console::new();
        console.script(
            r#"
            object encoding nope => (nil)
            object refcount nope => (nil)
            object idletime nope => (nil)
            object freq nope => (nil)
            memory usage nope => (nil)
            set k 12345 => OK
            object encoding k => "int"
            set k -9223372036854775808 => OK
            object encoding k => "int"
            set k 9223372036854775808 => OK
            object encoding k => "embstr"
            set k 012 => OK
            object encoding k => "embstr"
            set k 12345678901234567890123456789012345678901234 => OK
            object encoding k => "embstr"
            append k 5 => (integer) 45
            object encoding k => "raw"
            object refcount k => (integer) 1
            wait 2999
            object idletime k => (integer) 2
            memory usage k samples 5 samples 0 => (integer) 77
            memory usage k samples -1 => ERR syntax error
            memory usage k samples => ERR syntax error
            memory usage k sample 1 => ERR syntax error
            memory usage k samples x => ERR value is not an integer or out of range
            "#,
        );
        assert_eq!(console.run("object freq k"), "(integer) 0");
    }
}
