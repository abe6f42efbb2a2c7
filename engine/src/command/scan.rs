//! SCAN on one core: its cursor, its options, and one step over the keys of one store.
//!
//! A cursor is the number of a stop in hash space ([`KeyHash::stop_before`]). Stores are walked in that order, so
//! the server keeps no state, and growth does not disturb a cursor. A key that exists during the whole scan is
//! returned at least once. Cursors are below 2³², so clients that store or print numbers as floating point send them
//! back unchanged. The node goes from core to core, and passes on what is left of the step. A request with cursor 0
//! starts a scan; a reply with cursor 0 ends it.
//!
//! A client's COUNT is a wish. A step looks at [`MAX_COUNT`] keys at most, even if few match, so that it never
//! blocks a core for long. Keys of other databases lie between the wanted ones: a step looks at more keys where
//! the wanted ones are few.

use super::{glob, number};
use crate::Millis;
use crate::database::Database;
use crate::hash::KeyHash;
use crate::store::{Store, ValueType};

/// Keys that a step looks at by default.
pub const DEFAULT_COUNT: usize = 10;
/// Most keys that a step looks at.
pub const MAX_COUNT: usize = 10_000;

const SYNTAX: &str = "ERR syntax error";

/// The options of a SCAN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanOptions<'a> {
    /// Keys to look at in this step: 1 to [`MAX_COUNT`].
    pub count: usize,
    /// Only keys that match; `None` = all.
    pub pattern: Option<&'a [u8]>,
    /// Only values of some type; `None` = all.
    pub only: Option<Only>,
}

/// Whether `TYPE` asks for strings. [`ScanOptions::parse_typed`] tells all types apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Only {
    /// Strings.
    Strings,
    /// Another type: no value matches.
    Others,
}

impl<'a> ScanOptions<'a> {
    /// Parses the arguments after the cursor: `[MATCH pattern] [COUNT count] [TYPE type]`, in any order. The last
    /// of each counts.
    ///
    /// # Errors
    /// Redis's error text.
    pub fn parse(args: &[&'a [u8]]) -> Result<ScanOptions<'a>, &'static str> {
        let mut options = ScanOptions { count: DEFAULT_COUNT, pattern: None, only: None };
        let mut args = args.iter();
        while let Some(name) = args.next() {
            let Some(&value) = args.next() else { return Err(SYNTAX) };
            if name.eq_ignore_ascii_case(b"match") {
                glob::check(value)?;
                options.pattern = (value != b"*").then_some(value);
            } else if name.eq_ignore_ascii_case(b"count") {
                let count = number::parse_i64(value).ok_or("ERR value is not an integer or out of range")?;
                if count < 1 {
                    return Err(SYNTAX);
                }
                options.count = usize::try_from(count).map_or(MAX_COUNT, |count| count.min(MAX_COUNT));
            } else if name.eq_ignore_ascii_case(b"type") {
                options.only = Some(if value.eq_ignore_ascii_case(b"string") { Only::Strings } else { Only::Others });
            } else {
                return Err(SYNTAX);
            }
        }
        Ok(options)
    }

    /// The same, with the type that is asked for. `only` then stays set only for a name that is no type.
    ///
    /// # Errors
    /// As [`ScanOptions::parse`].
    pub fn parse_typed(args: &[&'a [u8]]) -> Result<(ScanOptions<'a>, Option<ValueType>), &'static str> {
        let options = ScanOptions::parse(args)?;
        let option = args.as_chunks().0.iter().rfind(|[name, _]| name.eq_ignore_ascii_case(b"type"));
        let wanted = option.and_then(|[_, name]| ValueType::named(name));
        Ok((ScanOptions { only: options.only.filter(|_| wanted.is_none()), ..options }, wanted))
    }
}

/// The position of a client's cursor.
///
/// # Errors
/// Redis's error text, unless the cursor is a number from 0 to 2³² − 1 in decimal digits.
pub fn parse_cursor(text: &[u8]) -> Result<KeyHash, &'static str> {
    let digits = text.first().is_some_and(u8::is_ascii_digit);
    let number = std::str::from_utf8(text).ok().filter(|_| digits).and_then(|text| text.parse().ok());
    number.and_then(KeyHash::of_cursor).ok_or("ERR invalid cursor")
}

/// The cursor for the next position; `None` is the end.
pub fn cursor(next: Option<KeyHash>) -> u64 {
    next.map_or(0, KeyHash::cursor)
}

/// One step: looks at about `limit` live keys of a database from `from` on, in hash order, and adds the matching
/// ones to `keys`. Returns the position to continue from, or `None` at the end of this store.
#[expect(clippy::too_many_arguments, reason = "a store, a place in it, and what is asked for")]
pub fn scan_part(
    store: &mut Store,
    database: Database,
    from: KeyHash,
    limit: usize,
    pattern: Option<&[u8]>,
    only: Option<Only>,
    now: Millis,
    keys: &mut Vec<Vec<u8>>,
) -> Option<KeyHash> {
    let wanted = only.map(|_| ValueType::String);
    scan_while(store, database, from, (&ScanOptions { count: limit, pattern, only }, wanted), now, &mut |key| {
        keys.push(key.to_vec());
        true
    })
}

/// Keys that a step looks at before it may end early.
const SLICE: usize = 128;

/// As [`scan_part`], but passes the keys to `take`. When that returns false, the step ends a few keys later.
pub fn scan_while(
    store: &mut Store,
    database: Database,
    from: KeyHash,
    (options, wanted): (&ScanOptions<'_>, Option<ValueType>),
    now: Millis,
    take: &mut dyn FnMut(&[u8]) -> bool,
) -> Option<KeyHash> {
    let ScanOptions { count: limit, pattern, only } = *options;
    if only == Some(Only::Others) || store.count(database).keys == 0 {
        return None;
    }
    let pattern = pattern.map(glob::GlobPattern::new);
    let (mut found, mut looked, mut next) = (0, 0_usize, Some(from));
    let mut goes_on = true;
    while goes_on && found < limit && looked < MAX_COUNT.max(limit) {
        // More each time, while the keys found belong to other databases.
        let slice = (limit - found).max(looked.saturating_sub(found)).min(SLICE);
        looked += slice;
        let mut untyped = Vec::new();
        next = store.scan(next?, slice, now, &mut |entry| {
            let (of, key) = Database::of(entry.key);
            found += usize::from(of == database);
            if of == database && pattern.as_ref().is_none_or(|pattern| pattern.matches(key)) {
                match wanted {
                    Some(_) => untyped.push(entry.key.to_vec()),
                    None => goes_on &= take(key),
                }
            }
        });
        for key in untyped.iter().filter(|key| Some(store.type_of(key)) == wanted) {
            goes_on &= take(Database::of(key).1);
        }
    }
    next
}

#[cfg(test)]
mod tests {
    use super::super::testing::Console;
    use super::*;

    #[test]
    fn options_are_read_as_in_redis() {
        let parse = |line: &'static str| {
            let args: Vec<&[u8]> = line.split(' ').filter(|arg| !arg.is_empty()).map(str::as_bytes).collect();
            ScanOptions::parse(&args)
        };
        let all = ScanOptions { count: DEFAULT_COUNT, pattern: None, only: None };
        assert_eq!(parse(""), Ok(all));
        assert_eq!(parse("MATCH *"), Ok(all));
        assert_eq!(parse("count 5 match a* COUNT 7"), Ok(ScanOptions { count: 7, pattern: Some(b"a*"), ..all }));
        assert_eq!(parse("count 9223372036854775807"), Ok(ScanOptions { count: MAX_COUNT, ..all }));
        assert_eq!(parse("type STRING"), Ok(ScanOptions { only: Some(Only::Strings), ..all }));
        assert_eq!(parse("type nope"), Ok(ScanOptions { only: Some(Only::Others), ..all }));
        for line in ["count 0", "count -1", "count", "match", "match a count", "novalues", "size 4"] {
            assert_eq!(parse(line), Err("ERR syntax error"), "{line}");
        }
        for line in ["count x", "count 99999999999999999999"] {
            assert_eq!(parse(line), Err("ERR value is not an integer or out of range"), "{line}");
        }
    }

    #[test]
    fn a_cursor_is_a_plain_number() {
        for number in [0, 1, 42 << 20, (1 << 32) - 1] {
            let position = parse_cursor(number.to_string().as_bytes()).unwrap();
            assert_eq!((position, cursor(Some(position))), (KeyHash(number << 32), number));
        }
        assert_eq!(cursor(None), 0);
        for text in ["", "x", "-1", "+1", " 1", "1 ", "1.0", "4294967296", "18446744073709551616", "\u{661}"] {
            assert_eq!(parse_cursor(text.as_bytes()), Err("ERR invalid cursor"), "{text}");
        }
    }

    /// Found in practice: node-redis keeps a cursor as a double, and missed 25 of 1000 keys. With the seed 0, each
    /// pair of these keys shares all hash bits that a cursor can contain.
    #[test]
    fn a_client_that_keeps_cursors_as_doubles_misses_nothing() {
        let together = [(66316272, 275169558), (35310742, 74300756), (120245455, 244595918), (140765523, 200222087)];
        let mut console = Console::new();
        for key in together.iter().flat_map(|&(one, other)| [one, other]).chain(0..500) {
            let key = key.to_string();
            let hash = console.store.locate(key.as_bytes());
            console.store.set(hash, key.as_bytes(), b"v", 0, console.now).unwrap();
        }
        for count in [1, 2, 7] {
            let (mut keys, mut from) = (Vec::new(), KeyHash::MIN);
            loop {
                let next =
                    scan_part(&mut console.store, Database::FIRST, from, count, None, None, console.now, &mut keys);
                let sent = cursor(next) as f64;
                if sent == 0.0 {
                    break;
                }
                from = parse_cursor(format!("{sent:.0}").as_bytes()).unwrap();
            }
            assert_eq!(keys.len(), 508, "each once, in steps of {count}");
            keys.sort();
            keys.dedup();
            assert_eq!(keys.len(), 508);
        }
    }

    #[test]
    fn steps_meet_every_key_once_while_the_table_grows_and_shrinks() {
        let mut console = Console::new();
        let put = |console: &mut Console, key: &str| {
            let hash = console.store.locate(key.as_bytes());
            console.store.set(hash, key.as_bytes(), b"v", 0, console.now).unwrap();
        };
        for n in 0..1000 {
            put(&mut console, &format!("there{n}"));
        }
        let (mut keys, mut from, mut steps) = (Vec::new(), KeyHash::MIN, 0);
        loop {
            let now = console.now;
            let before = keys.len();
            let (database, pattern) = (Database::FIRST, Some(&b"there*"[..]));
            let only = Some(Only::Strings);
            let next = scan_part(&mut console.store, database, from, 50, pattern, only, now, &mut keys);
            assert!(keys.len() - before <= 50, "no hashes are equal");
            let Some(next) = next else { break };
            from = next;
            steps += 1;
            for n in 0..200 {
                put(&mut console, &format!("late{steps}:{n}"));
                if steps % 2 == 0 {
                    let key = format!("late{}:{n}", steps - 1);
                    let hash = console.store.locate(key.as_bytes());
                    assert!(console.store.delete(hash, key.as_bytes(), now).unwrap());
                }
            }
        }
        assert!(steps >= 20, "{steps}");
        assert_eq!(keys.len(), 1000, "all that were there, and none of the late ones");
        keys.sort();
        keys.dedup();
        assert_eq!(keys.len(), 1000);
        let others = Some(Only::Others);
        let none = scan_part(&mut console.store, Database::FIRST, KeyHash::MIN, 50, None, others, 1, &mut keys);
        assert_eq!((none, keys.len()), (None, 1000));
    }

    #[test]
    fn a_small_database_is_walked_in_few_steps_beside_a_large_one() {
        let mut console = Console::new();
        let three = Database::new(3).unwrap();
        for n in 0..30_000 {
            let name = n.to_string();
            let key = if n % 1000 == 0 { three.inner(name.as_bytes()) } else { name.as_bytes().into() };
            let hash = console.store.locate(&key);
            console.store.set(hash, &key, b"v", 0, console.now).unwrap();
        }
        let (mut keys, mut from, mut steps) = (Vec::new(), Some(KeyHash::MIN), 0);
        while let Some(at) = from {
            from = scan_part(&mut console.store, three, at, 10, None, None, console.now, &mut keys);
            steps += 1;
        }
        keys.sort();
        keys.dedup();
        assert!(keys.len() == 30 && keys.iter().all(|key| key.ends_with(b"000") || key == b"0"), "{keys:?}");
        assert!(steps <= 5, "{steps}");
        let four = Database::new(4).unwrap();
        assert_eq!(scan_part(&mut console.store, four, KeyHash::MIN, 10, None, None, 1, &mut keys), None);
    }
}
