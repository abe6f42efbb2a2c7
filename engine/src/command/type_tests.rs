//! Commands on a key of each type. A new row of these groups fails here until somebody decides what it does there.

use std::collections::BTreeSet;

use super::table::SPECS;
use super::testing::Console;
use crate::collection::{CollectionKind, Element};
use crate::store::Growth;

/// For each type, lines that refuse a key `k` of any other. `own` has that type, and the element `x`.
#[rustfmt::skip]
const REFUSING: [(&str, &str); 4] = [
    ("string", "get k, set k v GET, set k v NX GET, set k v IFEQ \"\", set k v IFNE x, getset k v, getdel k, getex k, \
        getex k PERSIST, getex k PXAT 1, digest k, delex k IFNE x, delifeq k \"\", append k \"\", strlen k, \
        getrange k 0 1, substr k 0 1, setrange k 0 v, setrange k 0 \"\", incr k, decr k, incrby k 1, decrby k 1, \
        increx k, incrbyfloat k x, setbit k 0 0, getbit k 0, bitcount k, bitpos k 1, bitop OR own own k, bitfield k, \
        bitfield_ro k GET u8 0"),
    ("hash", "hset k a 1, hmset k a 1, hsetnx k a 1, hget k a, hmget k a, hexists k a, hstrlen k a, hlen k, hdel k a, \
        hincrby k a 1, hincrbyfloat k a 1, hgetall k, hkeys k, hvals k, hrandfield k 0, hscan k 0, \
        hexpire k 1 FIELDS 1 a, hpexpire k 1 FIELDS 1 a, hexpireat k 1 FIELDS 1 a, hpexpireat k 1 FIELDS 1 a, \
        hpersist k FIELDS 1 a, httl k FIELDS 1 a, hpttl k FIELDS 1 a, hexpiretime k FIELDS 1 a, \
        hpexpiretime k FIELDS 1 a, hgetdel k FIELDS 1 a, hgetex k EX x FIELDS 1 a, hsetex k NX FIELDS 1 a 1"),
    ("list", "lpush k a, rpush k a, lpushx k a, rpushx k a, lpop k, rpop k 0, lmpop 3 none k own LEFT, llen k, \
        lmove own k LEFT LEFT, rpoplpush k own, lindex k x, lset k 0 a, lrange k 1 0, ltrim k 1 0, \
        linsert k AFTER a b, lrem k 0 a, lpos k a, blpop none k 0, brpop k 0, blmpop 0 1 k LEFT, \
        blmove own k LEFT LEFT 0, brpoplpush k own 0"),
    ("set", "sadd k a, srem k a, smove own k x, smove own k y, smove k own x, scard k, sismember k a, smismember k a, \
        smembers k, srandmember k, spop k, spop k 9000, sscan k 0, sunion own k, sinter none k, sdiff none k, \
        sunionstore own k, sinterstore own none k, sdiffstore own k, sintercard 2 none k"),
];

/// Lines that do to a collection what they do to a string.
const INDIFFERENT: &str = "set k v, set k v NX, set k v XX KEEPTTL, setnx k v, setex k 9 v, psetex k 9 v, mset k v, \
    msetnx k v, msetex 1 k v NX, msetex 1 k v XX KEEPTTL, bitop NOT k own, delex k, del k, unlink k, exists k, \
    type k, rename k own, rename own k, renamenx k new, renamenx own k, copy k new, copy k own, copy k own REPLACE, \
    copy own k REPLACE, move k new, expire k 9, pexpire k 0, expireat k 9000, pexpireat k 9, ttl k, pttl k, \
    expiretime k, pexpiretime k, persist k, touch k, object refcount k, object idletime k, object freq k";

/// Tested below, or in their own files.
const PARTICULAR: &str = "mget, lcs, object encoding, memory usage, dump, restore, sort, sort_ro, \
    applyedits, dumppart, restorepart, restore-asking";

/// A console whose keys `k` and `own` have these types and an expiry, and `k` so many elements.
fn with_keys(types: [&str; 2], elements: usize) -> Console {
    let mut console = Console::new();
    for (key, name, elements) in [("k", types[0], elements), ("own", types[1], 1)] {
        if let Some(kind) = CollectionKind::ALL.into_iter().find(|kind| kind.name() == name) {
            let mut writer = console.store.write_collection(key.as_bytes(), kind, Growth::NONE, console.now).unwrap();
            (1..=elements).for_each(|len| _ = writer.put(Element::plain(&b"x".repeat(len))));
        } else {
            console.run(&format!("SET {key} {}", "x".repeat(elements)));
        }
        console.script(&format!("EXPIRE {key} 50 => (integer) 1 \n TYPE {key} => {name}"));
    }
    console
}

#[test]
fn every_command_with_keys_is_listed() {
    let lists = REFUSING.map(|(_, lines)| lines).into_iter().chain([INDIFFERENT, PARTICULAR]);
    let lines: BTreeSet<String> = lists.flat_map(|lines| lines.split(", ")).map(|line| format!("{line} ")).collect();
    let has_own_tests =
        |group| matches!(group, "sorted-set" | "geo" | "hyperloglog" | "stream" | "json" | "bf" | "test");
    for spec in SPECS.iter().filter(|spec| spec.run.is_some() && spec.first_key != 0 && !has_own_tests(spec.group)) {
        let start = spec.name.replace('|', " ") + " ";
        assert!(lines.iter().any(|line| line.starts_with(&start)), "{}", spec.name);
    }
}

#[test]
fn a_key_of_another_type_is_refused_and_nothing_is_written() {
    for (own, lines) in REFUSING {
        for other in CollectionKind::ALL.map(CollectionKind::name).into_iter().chain(["string"]).filter(|it| *it != own)
        {
            let mut console = with_keys([other, own], 1);
            let writes = console.store.stats().writes;
            for line in lines.split(", ") {
                assert!(console.run(line).starts_with("WRONGTYPE "), "{line} on a {other}");
                assert_eq!(console.store.stats().writes, writes, "{line} on a {other}");
            }
        }
    }
}

#[test]
fn commands_on_whole_keys_treat_a_collection_like_a_string() {
    for (line, elements) in INDIFFERENT.split(", ").flat_map(|line| [(line, 2), (line, 200)]) {
        let [string, list] = ["string", "list"].map(|name| {
            let mut console = with_keys([name, "string"], elements);
            let reply = console.run(line).replace(name, "its type");
            let keys = ["k", "own", "new"].map(|key| {
                let len = if console.run(&format!("TYPE {key}")) == "list" { "LLEN" } else { "STRLEN" };
                [len, "PTTL"].map(|command| console.run(&format!("{command} {key}")))
            });
            (reply, keys)
        });
        assert_eq!(string, list, "{line}");
    }
}

#[test]
fn a_collection_is_described_as_one_and_its_copy_is_independent() {
    let mut console = with_keys(["set", "string"], 200);
    console.script(
        r#"
        MGET k own => [(nil), "x"]
        LCS own k => ERR The specified keys must contain string values
        OBJECT ENCODING k => "hashtable"
        COPY k new => (integer) 1
        SREM new x => (integer) 1
        SCARD k => (integer) 200
        "#,
    );
    let bytes: usize = console.run("MEMORY USAGE k").trim_start_matches("(integer) ").parse().unwrap();
    assert!((20_100..40_000).contains(&bytes), "{bytes}");
    console.script("wait 50000 \n GET k => (nil) \n INCR new => (integer) 1");
}
