//! Single commands with what they mean, and random histories of a model of a server.

use std::collections::{BTreeMap, VecDeque};

use gridkv_engine::store::StoreError;
use proptest::prelude::*;

use super::*;

const NOW: Millis = 1000;
/// The longest value of the target.
const MOST: usize = 6;

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

#[test]
fn a_filter_that_refuses_items_is_left_out_unless_it_is_full_at_the_server_too() {
    let items = String::from_iter((0..3000).map(|n| format!(" i{n}")));
    // A command that is too long for the target is computed apart.
    for longest_command in [usize::MAX, 30_000] {
        for (option, is_kept) in [("EXPANSION 1", false), ("NONSCALING", true)] {
            let mut replay = Replay::new(ReplayedKeys::default(), 1 << 20).with_longest_command(longest_command);
            for line in [format!("BF.RESERVE f 0.01 10 {option}"), format!("BF.MADD f{items}"), "BF.ADD f x".into()] {
                replay.apply(&words(&line), NOW).unwrap();
            }
            replay.settle().unwrap();
            let exists = replay.target.ask(Database::FIRST, &words("EXISTS f")).unwrap();
            assert_eq!(exists, FeedReply::Number(is_kept.into()), "{option}");
            assert_eq!(replay.target.counts.left_out.is_empty(), is_kept, "{option}");
        }
    }
}

#[test]
fn commands_of_all_servers_have_a_meaning() {
    use StreamChange::{Carry, Combine, Expire, Nothing, Other, Remove, Spoil, Whole};
    let write = |expiry| StreamChange::Write(vec![(b"k", b"v")], expiry);
    let at = |moment| write(WrittenExpiry::At(moment));
    let restore = |expires_at| StreamChange::Restore { key: b"k", payload: b"p", expires_at };
    let combine = || Combine { to: b"k", from: vec![b"store"] };
    let k: &[&[u8]] = &[b"k"];
    for (lines, expected) in [
        (&["SET k v", "set k v NX GET", "SET k v IFEQ ex", "SETNX k v", "GETSET k v", "MSETNX k v"][..], at(0)),
        (&["SET k v EX 2", "SET k v xx PX 2000", "SETEX k 2 v", "PSETEX k 2000 v", "MSETEX 1 k v NX EX 2"], at(3000)),
        (&["SET k v EXAT 3", "SET k v IFDNE px PXAT 3000"], at(3000)),
        (&["SET k v KEEPTTL", "msetex 1 k v keepttl"], write(WrittenExpiry::Kept)),
        (
            &["EXPIRE k 2 GT", "PEXPIRE k 2000", "EXPIREAT k 3", "PEXPIREAT k 3000 nx", "GETEX k EX 2"],
            Expire(b"k", 3000),
        ),
        (&["PEXPIREAT k 0", "EXPIRE k -5"], Expire(b"k", 1)),
        (&["PERSIST k", "GETEX k persist"], Expire(b"k", 0)),
        (&["RESTORE k 2000 p", "RESTORE-ASKING k 3000 p REPLACE ABSTTL"], restore(3000)),
        (&["RESTORE k 0 p ABSTTL"], restore(0)),
        (&["DEL k", "UNLINK k", "GETDEL k", "DELEX k IFEQ v", "DELIFEQ k v"], Remove(k)),
        (&["COPY db k DB 20 REPLACE"], Carry { from: b"db", to: b"k", database: Some(20), is_copy: true }),
        (&["MOVE k 2"], Carry { from: b"k", to: b"k", database: Some(2), is_copy: false }),
        (&["SORT store BY store GET store STORE a LIMIT 0 1 STORE k", "ZRANGESTORE k store 0 1"], combine()),
        (&["GEORADIUS store 1 1 9 km COUNT 1 STORE k", "GEORADIUSBYMEMBER store store 9 km STOREDIST k"], combine()),
        (
            &["XNACK k g FAIL IDS 1 1", "SORT l BY w* STORE k", "PFDEBUG TODENSE k", "EVALSHA 0a 1 k a", "SET k v NEW"],
            Spoil(k),
        ),
        (&["SWAPDB 1 20"], Whole(WholeChange::Swap(1, 20))),
        (&["TRIMSLOTS RANGES 1 7 7", "CLUSTER FLUSHSLOT 7 ASYNC"], Whole(WholeChange::DropSlots(vec![7..=7]))),
        (&["PING", "MULTI", "EXEC", "PUBLISH __sentinel__:hello x"], Nothing),
        (&["TS.DEL k 0 1"], Other(Some(b"k"))),
        (&["SCRIPT FLUSH", "MSET k", "EXPIRE k soon", "EVAL x 9 k"], Other(None)),
    ] {
        for line in lines {
            assert_eq!(meaning(&words(line), NOW), expected, "{line}");
        }
    }
}

#[test]
fn a_long_bitfield_goes_in_parts_that_keep_their_overflow() {
    let line = format!("BITFIELD k GET u8 800 OVERFLOW SAT SET u4 #3 1{}", " INCRBY u8 0 1".repeat(1024));
    let words = words(&line);
    let StreamChange::Edit { commands, reach: 2, .. } = meaning(&words, NOW) else { panic!("two bytes are written") };
    assert_eq!((commands.len(), commands[1].join(&b' ')), (2, b"BITFIELD k OVERFLOW SAT INCRBY u8 0 1".to_vec()));
}

#[test]
fn a_command_that_is_too_long_for_the_target_is_run_here() {
    let mut replay = Replay::new(ReplayedKeys::default(), 100).with_longest_command(500);
    let (many, value) = (" a".repeat(40), "v".repeat(100));
    for line in [
        "RPUSH list first".to_owned(),
        "PEXPIREAT list 5000".to_owned(),
        format!("RPUSH list{many} last"),
        "SADD gone a".to_owned(),
        format!("SREM gone{many}"),
        format!("XADD wide 1{}", format!(" f {value}").repeat(6)),
        "XADD wide 2 f v".to_owned(),
    ] {
        replay.apply(&words(&line), NOW).unwrap();
    }
    for (line, number) in [("LPOS list last", 41), ("PEXPIRETIME list", 5000), ("EXISTS gone wide", 0)] {
        assert_eq!(replay.target.ask(Database::FIRST, &words(line)).unwrap(), FeedReply::Number(number), "{line}");
    }
    assert_eq!(replay.target.counts.to_string(), format!("1 {LOST_VALUES}, 1 {LONG_ELEMENTS}"));
}

/// A target whose replies come only when they are waited for.
#[derive(Default)]
struct LateTarget {
    /// As a node in a container does. Others let a value grow beyond the limit.
    refuses_growth: bool,
    strings: ReplayedKeys,
    under_way: VecDeque<(ReplayTicket, FeedReply)>,
    arrived: VecDeque<(ReplayTicket, FeedReply)>,
}

impl LateTarget {
    fn string(&mut self, database: u64, key: &str) -> Option<(Vec<u8>, Millis)> {
        let mut ask = |line: String| self.strings.ask(Database::any(database).unwrap(), &words(&line)).unwrap();
        match (ask(format!("GET {key}")), ask(format!("PEXPIRETIME {key}"))) {
            (FeedReply::Value(Some(value)), FeedReply::Number(at)) => Some((value, at.max(0) as Millis)),
            _ => None,
        }
    }
}

impl ReplayTarget for LateTarget {
    fn send(&mut self, database: Database, words: &[&[u8]], ticket: Option<ReplayTicket>) -> io::Result<()> {
        if let [b"APPEND", key, part] = words
            && self.refuses_growth
            && let FeedReply::Number(len) = self.strings.ask(database, &[b"STRLEN", key])?
            && len as usize + part.len() > MOST
        {
            self.under_way.push_back((ticket.unwrap(), FeedReply::Error(StoreError::ValueTooLong.to_string())));
            return Ok(());
        }
        self.strings.send(database, words, ticket)?;
        self.under_way.extend(self.strings.next_reply());
        Ok(())
    }

    fn ask(&mut self, database: Database, words: &[&[u8]]) -> io::Result<FeedReply> {
        self.arrived.append(&mut self.under_way);
        self.strings.ask(database, words)
    }

    fn next_reply(&mut self) -> Option<(ReplayTicket, FeedReply)> {
        self.arrived.pop_front()
    }

    fn remove_libraries(&mut self, name: Option<&[u8]>) -> io::Result<()> {
        self.strings.remove_libraries(name)
    }

    fn load_libraries(&mut self, libraries: LibraryCodes) -> io::Result<()> {
        self.strings.load_libraries(libraries)
    }

    fn leave_out(&mut self, what: &str) {
        self.strings.leave_out(what);
    }
}

/// A key of the model: a string, or a list of that many elements.
#[derive(Clone, Debug, Default)]
struct ModelKey {
    value: Vec<u8>,
    elements: usize,
    expires_at: Millis,
    /// The target cannot know it.
    is_unknown: bool,
}

/// A server with strings and lists, which passes on the commands that have changed something.
#[derive(Default)]
struct ModelServer {
    keys: BTreeMap<(u64, &'static str), ModelKey>,
}

/// What is done, in which database, to which key; another database and key; a value and a time.
type Step = (u8, u64, &'static str, u64, &'static str, String, Millis);

impl ModelServer {
    fn run(&mut self, (kind, database, key, other_database, other, text, time): &Step) -> Option<String> {
        let here = (*database, *key);
        let old = self.keys.get(&here).cloned();
        let string = old.clone().filter(|old| old.elements == 0);
        let as_string = || Some(old.clone().unwrap_or_default()).filter(|old| old.elements == 0);
        let fresh = ModelKey { value: text.clone().into_bytes(), ..ModelKey::default() };
        let mut place = here;
        let (line, new) = match kind {
            0 => (format!("SET {key} {text}"), Some(fresh)),
            1 => (format!("SET {key} {text} PX {time}"), Some(ModelKey { expires_at: NOW + time, ..fresh })),
            2 => {
                let ModelKey { expires_at, is_unknown, .. } = old.clone().unwrap_or_default();
                (format!("SET {key} {text} KEEPTTL"), Some(ModelKey { expires_at, is_unknown, ..fresh }))
            }
            3..=5 => {
                let mut new = as_string()?;
                new.value.extend_from_slice(text.as_bytes());
                (format!("APPEND {key} {text}"), Some(new))
            }
            6 => {
                let (mut new, at) = (as_string()?, *time as usize);
                new.value.resize(new.value.len().max(at + text.len()), 0);
                new.value[at..at + text.len()].copy_from_slice(text.as_bytes());
                (format!("SETRANGE {key} {at} {text}"), Some(new))
            }
            7 => (format!("DEL {key}"), old.map(|_| None)?),
            8 | 9 => (format!("PEXPIRE {key} {time}"), Some(ModelKey { expires_at: NOW + time, ..old? })),
            10 => (format!("PERSIST {key}"), Some(ModelKey { expires_at: 0, ..old? })),
            11 | 12 if string.is_none() => {
                let list = old.unwrap_or_default();
                (format!("RPUSH {key} x"), Some(ModelKey { elements: list.elements + 1, ..list }))
            }
            13 if string.is_none() => {
                let list = old?;
                let rest = ModelKey { elements: list.elements - 1, ..list };
                // The target never hears that an unknown list is gone.
                if rest.elements == 0 && rest.is_unknown {
                    return None;
                }
                (format!("LPOP {key}"), Some(rest).filter(|rest| rest.elements > 0))
            }
            14 => (
                format!("SORT l BY * STORE {key}"),
                Some(ModelKey { elements: 1, is_unknown: true, ..ModelKey::default() }),
            ),
            15 => (format!("EVAL script 1 {key}"), Some(ModelKey { is_unknown: true, ..fresh })),
            16..=18 => {
                let line;
                (line, place) = match kind {
                    16 => (format!("RENAME {key} {other}"), (*database, *other)),
                    17 => (format!("MOVE {key} {other_database}"), (*other_database, *key)),
                    _ => (format!("COPY {key} {other} DB {other_database} REPLACE"), (*other_database, *other)),
                };
                let old = old.filter(|_| place != here)?;
                if *kind != 18 {
                    self.keys.remove(&here);
                }
                (line, Some(old))
            }
            19 if *time == 1 => {
                self.keys.retain(|(of, _), _| of != database);
                return Some("FLUSHDB".to_owned());
            }
            _ => return None,
        };
        match new {
            Some(mut new) => {
                new.is_unknown |= new.value.len() > MOST || place.0 > 15;
                self.keys.insert(place, new);
            }
            None => _ = self.keys.remove(&place),
        }
        Some(line)
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let database = || prop::sample::select(&[0, 0, 0, 15, 16][..]);
    let key = || prop::sample::select(&["a", "b"][..]);
    let text = prop_oneof![9 => "[a-z]{1,3}", 1 => "[a-z]{7}"];
    prop::collection::vec((0..20u8, database(), key(), database(), key(), text, 1..6u64), 0..80)
}

proptest! {
    /// With room to list only one lost key, more may be absent; nothing may be false then either.
    #[test]
    fn a_string_is_exact_or_absent_and_counted(
        steps in steps(),
        is_cramped in prop::bool::weighted(0.2),
        refuses_growth: bool,
    ) {
        let mut server = ModelServer::default();
        let mut replay = Replay::new(LateTarget::default(), MOST).with_databases(16);
        replay.target.refuses_growth = refuses_growth;
        if is_cramped {
            replay.absent = AbsentKeys::new(1);
        }
        let (mut lines, mut ever) = (Vec::new(), HashSet::new());
        let places = || [0, 15].into_iter().flat_map(|database| ["a", "b"].map(|key| (database, key)));
        for step in &steps {
            let Some(line) = server.run(step) else { continue };
            replay.select(step.1);
            prop_assert_eq!(replay.apply(&words(&line), NOW).unwrap(), ReplayOutcome::Done);
            lines.push(format!("{}: {line}", step.1));
            ever.extend(server.keys.iter().map(|(place, key)| (*place, key.value.clone())));
            for place in places() {
                let value = replay.target.string(place.0, place.1).map(|(value, _)| (place, value));
                prop_assert!(value.is_none_or(|value| ever.contains(&value)), "a false value after {:?}", lines);
            }
        }
        replay.settle().unwrap();
        for place in places() {
            let there = server.keys.get(&place).filter(|key| key.elements == 0);
            let left_out = &replay.target.strings.counts.left_out;
            let is_counted = !left_out.is_empty();
            match (there, replay.target.string(place.0, place.1)) {
                (None, None) => {}
                (_, Some((value, _))) if value.len() > MOST => prop_assert!(false, "too long after {:?}", lines),
                (Some(there), None) if (there.is_unknown || is_cramped) && is_counted => {}
                (Some(there), Some((value, at))) if value == there.value && at == there.expires_at => {}
                (there, here) => prop_assert!(false, "{:?} is {:?}, and {:?} here, after {:?}", place, there, here, lines),
            }
        }
    }

    #[test]
    fn whatever_the_words_are_nothing_panics(
        name in "set|msetex|restore|bitfield|bitop|setrange|setbit|copy|move|sort|georadius|eval|trimslots|getex|expire",
        rest in prop::collection::vec("k|0|1|-1|9223372036854775807|#9223372036854775807|u8|set|ex|db|store|not|", 0..7),
    ) {
        let words: Vec<&[u8]> = std::iter::once(&name).chain(&rest).map(|word| word.as_bytes()).collect();
        let mut replay = Replay::new(ReplayedKeys::default(), MOST);
        prop_assert!(replay.apply(&words, NOW).is_ok() && replay.settle().is_ok());
    }
}
