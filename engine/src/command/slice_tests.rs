//! The judge of slices: no command of the table holds its core for longer because a collection or a request is larger.
//!
//! Each line of [`LINES`] runs as the driver runs it, on a primary and its replica, with collections of two sizes. The
//! judge counts the elements that each uninterrupted step touches. It also compares the outcome with that of the same
//! command in one piece. A row of the table needs a line there, or a reason in [`UNCOUNTED`].
//!
//! Not here: the driver's own passes over the bytes of requests and values. `gridkv-bench stalls` times those.

use std::io::Write;

use super::table::SPECS;
use super::testing::Console;
use super::{CommandContext, Flags, resolve};
use crate::collection::{Collection, CollectionDraft, CollectionEdit, CollectionKind, Element};
use crate::hlc::Hlc;
use crate::reply::{LongReply, Reply, ReplyEncoder};
use crate::store::{ChangeRehearsal, MirroredChange, ShardRole, Store};
use crate::work::TOUCHES;

const SIZES: [usize; 2] = [2400, 7200];

/// The keys that all lines find. `:k` is a key of their shard, `#` is their size, and `@` stands for that many
/// numbers; `@@` has each twice, `@geo` gives each a position, and `@json` is a document with them.
const SETUP: &str = "HSET :h @@ last 1; HSETEX :old PX 5 FIELDS # @@; HSET :old last 1; RPUSH :l @; RPUSH :same @same; \
    SADD :s @; SADD :s2 @ more; ZADD :z @@; ZADD :lex @lex; GEOADD :g @geo; XGROUP CREATE :q new 0 MKSTREAM; \
    XGROUP CREATE :q old 0; @entries; XREADGROUP GROUP old c STREAMS :q >; COPY :q :q2; COPY :q :read; \
    XGROUP DESTROY :read new; BF.INSERT :bf CAPACITY 999999 ERROR 0.2 ITEMS @; JSON.SET :j $ @json";
const KEYS: &str = "h old l same s s2 z lex g q q2 read bf j to";

const LINES: [&str; 7] = [
    "MEMORY USAGE :z; DBSIZE; DEL :z :h; UNLINK :l; EXISTS :s; TOUCH :s; TYPE :s; RENAME :z :to; RENAMENX :q :to; \
     COPY :h :to; MOVE :l :to; DUMP :z; DUMP :q; DUMP :old; RESTORE :to 0 @dump; DUMPPART :z 100; EXPIRE :z 9; \
     PEXPIRE :z 0; EXPIREAT :z 9999; PEXPIREAT :z 9999999; TTL :z; PTTL :z; EXPIRETIME :z; PEXPIRETIME :z; PERSIST :z; \
     OBJECT ENCODING :s; OBJECT REFCOUNT :s; OBJECT IDLETIME :s; OBJECT FREQ :s; SET :z v; SORT :l DESC; \
     SORT :s ALPHA STORE :to; SORT_RO :z BY nosort; LCS :a :b; APPLYEDITS :l @edits; \
     APPLYEDITS :to @edits @anew @edits; RESTORE-ASKING :to 0 @dump",
    "HSET :h @@; HSET :to @@; HMSET :old @@; HSETNX :h 1 1; HGET :h 1; HMGET :h @; HEXISTS :h 1; HSTRLEN :h 1; \
     HLEN :h; HLEN :old; HDEL :h @; HINCRBY :h 1 1; HINCRBYFLOAT :h 1 1; HGETALL :h; HGETALL :old; HKEYS :old; \
     HVALS :h; HRANDFIELD :h # WITHVALUES; HRANDFIELD :old; HSCAN :h 0 COUNT #; HEXPIRE :h 9 FIELDS # @; \
     HPEXPIRE :h 0 FIELDS # @; HEXPIREAT :h 9999 NX FIELDS # @; HPEXPIREAT :old 9999999 FIELDS # @; \
     HPERSIST :h FIELDS # @; HTTL :h FIELDS # @; HPTTL :old FIELDS # @; HEXPIRETIME :h FIELDS # @; \
     HPEXPIRETIME :to FIELDS # @; HGETDEL :h FIELDS # @; HGETEX :h EX 9 FIELDS # @; HSETEX :h FXX EX 9 FIELDS # @@",
    "LPUSH :l @; RPUSH :to @; LPUSHX :to @; RPUSHX :l @; LPOP :l #; RPOP :l 2000; LMPOP 2 :to :l LEFT COUNT #; \
     LMOVE :l :same LEFT RIGHT; RPOPLPUSH :l :to; LLEN :l; LINDEX :l 1000; LSET :l 1000 v; LRANGE :l 0 -1; \
     LTRIM :l 5 9; LINSERT :l AFTER # v; LREM :same 0 7; LPOS :same 7 COUNT 0; BLPOP :l 0; BRPOP :l 0; \
     BLMPOP 0 1 :l RIGHT COUNT #; BLMOVE :l :to LEFT LEFT 0; BRPOPLPUSH :l :to 0; SADD :to @; SREM :s2 @; \
     SMOVE :s :s2 1; SCARD :s; SISMEMBER :s 1; SMISMEMBER :s @; SMEMBERS :s; SRANDMEMBER :s #; SPOP :s2 #; SPOP :s #; \
     SSCAN :s 0 COUNT #; SUNION :s :s2; SINTER :s :s2; SDIFF :s2 :s; SUNIONSTORE :to :s :s2; SINTERSTORE :to :s :s2; \
     SDIFFSTORE :to :s2 :s; SINTERCARD 2 :s :s2",
    "ZADD :lex @@; ZINCRBY :z 1 1; ZREM :z @; ZCARD :z; ZSCORE :z 1; ZMSCORE :z @; ZRANK :z #; ZREVRANK :z 1; \
     ZCOUNT :z 1 #; ZLEXCOUNT :lex - +; ZRANGE :z 0 -1; ZREVRANGE :z 0 -1; ZRANGEBYSCORE :z 1 #; \
     ZREVRANGEBYSCORE :z # 1; ZRANGEBYLEX :lex - +; ZREVRANGEBYLEX :lex + -; ZRANGESTORE :to :z 0 -1; \
     ZREMRANGEBYRANK :z 5 -5; ZREMRANGEBYSCORE :z 5 #; ZREMRANGEBYLEX :lex (1 +; ZPOPMIN :lex #; ZPOPMAX :z #; \
     ZMPOP 2 :to :z MIN COUNT #; ZRANDMEMBER :z #; ZSCAN :z 0 COUNT #; ZUNION 2 :z :s; ZUNIONSTORE :to 2 :z :s; \
     ZINTER 2 :z :s; ZINTERSTORE :to 2 :z :s; ZINTERCARD 2 :z :s; ZDIFF 2 :s2 :z; ZDIFFSTORE :to 2 :z :to; \
     BZPOPMIN :z 0; BZPOPMAX :z 0; BZMPOP 0 1 :z MAX COUNT #",
    "GEOADD :to @geo; GEOPOS :g @; GEOHASH :g @; GEODIST :g 1 2; GEOSEARCH :g FROMMEMBER 1 BYRADIUS 999 km ASC; \
     GEOSEARCHSTORE :to :g FROMMEMBER 1 BYBOX 999 999 km; GEORADIUS :g 0 0 999 km; GEORADIUS :g 0 0 999 km STORE :to; \
     GEORADIUS_RO :g 0 0 999 km; GEORADIUSBYMEMBER :g 1 999 km; GEORADIUSBYMEMBER_RO :g 1 999 km; \
     XADD :q MAXLEN 5 * f v; XLEN :q; XRANGE :q - +; XREVRANGE :q + -; XDEL :q @; XTRIM :q MINID #; XSETID :q 99999; \
     XREAD STREAMS :q :q2 0 0; XREADGROUP GROUP new c STREAMS :q >; XREADGROUP GROUP old c STREAMS :q 0; \
     XREADGROUP GROUP new c STREAMS :q :q2 > >; XACK :q old @; XPENDING :q old; XPENDING :q old IDLE 99 - + #; \
     XCLAIM :q old d 0 @; XAUTOCLAIM :q old d 0 - COUNT #; XGROUP CREATE :q third 0; XGROUP SETID :q old 5; \
     XGROUP DESTROY :q old; XGROUP CREATECONSUMER :q old d; XGROUP DELCONSUMER :q old c; \
     XINFO STREAM :q FULL COUNT 0; XINFO GROUPS :q; XINFO CONSUMERS :q old; XDELEX :q DELREF IDS # @; \
     XACKDEL :q old ACKED IDS # @; XTRIM :q MINID # DELREF; XTRIM :q MAXLEN 5 ACKED; XADD :q DELREF MAXLEN 5 * f v; \
     XTRIM :read MAXLEN 5 ACKED",
    "BF.RESERVE :to 0.01 99999999; BF.ADD :bf new; BF.MADD :to @; BF.INSERT :to CAPACITY 999999 ITEMS @; \
     BF.MADD :bf @lex; BF.EXISTS :bf 1; BF.MEXISTS :bf @; BF.CARD :bf; BF.INFO :bf; BF.DEBUG :bf; BF.SCANDUMP :bf 1; \
     BF.LOADCHUNK :bf 500000 @chunk; DUMP :bf",
    "JSON.SET :to $ @json; JSON.SET :j $.new @json; JSON.SET :j $.a[*] 0; JSON.SET :j $ 1; JSON.GET :j; \
     DUMP :j; \
     JSON.GET :j INDENT - $..x $.a[?@>5]; JSON.MGET :j :to $; JSON.MSET :to $ @json :j $.o 1; JSON.MERGE :j $ @json; \
     JSON.DEL :j $.o.*; JSON.FORGET :j; JSON.CLEAR :j $.*; JSON.TOGGLE :j $..*; JSON.TYPE :j $..*; \
     JSON.NUMINCRBY :j $..* 1; JSON.NUMMULTBY :j $.a[::2] 2; JSON.NUMPOWBY :j $.a[-1] 2; JSON.STRAPPEND :j $..* \"s\"; \
     JSON.STRLEN :j $..*; JSON.ARRAPPEND :j $.a @; JSON.ARRINDEX :j $.a #; JSON.ARRINSERT :j $.a 9 @; \
     JSON.ARRLEN :j $..*; JSON.ARRPOP :j $.a 9; JSON.ARRTRIM :j $.a 5 9; JSON.OBJKEYS :j $.o; JSON.OBJLEN :j $..*; \
     JSON.RESP :j; JSON.DEBUG MEMORY :j $.o",
];

/// Commands whose work is not on the elements of a collection, or is not sliced; and how `docs/TYPES.md` says so.
const UNCOUNTED: [(&str, &str); 6] = [
    ("`KEYS`", "keys"),
    ("`SWAPDB`, which is a transaction", "swapdb"),
    (
        "a string is one block",
        "get setnx setex psetex getset getdel getex mget mset msetnx msetex digest delex delifeq append strlen getrange \
         setrange substr incr decr incrby decrby increx incrbyfloat setbit getbit bitcount bitpos bitop bitfield \
         bitfield_ro pfadd pfcount pfmerge pfdebug",
    ),
    ("512 elements at most", "restorepart"),
    ("read the keys of one moment in steps", "sync dumpall"),
    ("walk the keys in steps", "flushall flushdb save scan delprefix cluster|countkeysinslot cluster|getkeysinslot"),
];

/// Takes a reply as lines of text, in parts or as bytes.
pub(super) struct ReplyLines<'a> {
    pub(super) text: &'a mut Vec<u8>,
    pub(super) rest: Option<LongReply>,
}

impl ReplyLines<'_> {
    const ENCODER: ReplyEncoder =
        ReplyEncoder { is_resp3: false, append: |_, text, write| write(&mut ReplyLines { text, rest: None }) };

    fn line(&mut self, kind: char, what: impl std::fmt::Display) {
        writeln!(self.text, "{kind}{what}").unwrap();
    }
}

#[rustfmt::skip]
impl Reply for ReplyLines<'_> {
    fn simple(&mut self, text: &str) { self.line('+', text) }
    fn error(&mut self, text: &str) { self.line('-', text) }
    fn integer(&mut self, value: i64) { self.line(':', value) }
    fn bulk(&mut self, value: &[u8]) { self.line('$', value.escape_ascii()) }
    fn null(&mut self) { self.line('_', "") }
    fn null_array(&mut self) { self.line('*', -1) }
    fn array(&mut self, len: usize) { self.line('*', len) }
    fn map(&mut self, len: usize) { self.line('%', len) }
    fn set(&mut self, len: usize) { self.line('~', len) }
    fn double(&mut self, value: f64) { self.line(',', value) }
    fn boolean(&mut self, value: bool) { self.line('#', value) }
    fn verbatim(&mut self, text: &str) { self.line('=', text) }
    fn take_rest(&mut self, rest: LongReply) -> Option<LongReply> { self.rest.replace(rest) }
    fn encoded(&mut self, bytes: &[u8]) -> bool { self.text.write_all(bytes).is_ok() }
}

/// The most elements that one step has touched, for each stage of a command.
#[derive(Debug, Default)]
struct LongestSteps([usize; 6]);

const STAGES: [&str; 6] = ["its arrival", "its computation", "its run", "its reply", "the replica", "the background"];

impl LongestSteps {
    fn of<T>(&mut self, stage: usize, step: impl FnOnce() -> T) -> T {
        let (before, result) = (TOUCHES.get(), step());
        self.0[stage] = self.0[stage].max(TOUCHES.get() - before);
        result
    }
}

/// The collections of [`SETUP`] at one size.
struct SetUpKeys {
    size: usize,
    /// A store that has them, and the time.
    console: Console,
}

fn key(name: &str) -> Vec<u8> {
    format!("{{t}}{name}").into_bytes()
}

fn collection_of(store: &mut Store, name: &str) -> Option<Collection> {
    store.frozen_collection(store.locate(&key(name)), &key(name))
}

impl SetUpKeys {
    fn new(size: usize) -> SetUpKeys {
        let mut keys = SetUpKeys { size, console: Console::new() };
        let entries = (1..=size).map(|id| format!("XADD :q {id} f v")).collect::<Vec<_>>().join("; ");
        for line in SETUP.replace("@entries", &entries).split("; ") {
            let words = keys.words(line);
            run(&mut keys.console.store, keys.console.now, &words, &mut LongestSteps::default());
        }
        keys.console.now += 100;
        keys
    }

    fn words(&mut self, line: &str) -> Vec<Vec<u8>> {
        let mut words = Vec::new();
        for word in line.split(' ') {
            let item: fn(usize) -> String = match word {
                "@" => |n| n.to_string(),
                "@@" => |n| format!("{n} {n}"),
                "@same" => |_| "7".into(),
                "@lex" => |n| format!("0 {n} 0 {n}+"),
                "@geo" => |n| format!("0.{n} 0.{} {n}", n % 89),
                _ => {
                    words.push(match word {
                        "#" => self.size.to_string().into_bytes(),
                        "@json" => self.document(),
                        "@dump" => self.dump(),
                        "@chunk" => vec![1; 60 * self.size],
                        "@edits" | "@anew" => self.change(word == "@anew", 1000 + words.len() as u64),
                        _ => word.strip_prefix(':').map_or(word.into(), key),
                    });
                    continue;
                }
            };
            (1..=self.size).map(item).for_each(|item| words.extend(item.split(' ').map(Vec::from)));
        }
        words
    }

    /// An array and an object with as many children as a collection has elements.
    fn document(&self) -> Vec<u8> {
        let all = |child: fn(usize) -> String| Vec::from_iter((1..=self.size).map(child)).join(",");
        format!(r#"{{"a":[{}],"o":{{{}}}}}"#, all(|n| n.to_string()), all(|n| format!(r#""{n}":{{"x":{n}}}"#))).into()
    }

    /// A payload that is too long to be restored at once.
    fn dump(&mut self) -> Vec<u8> {
        let set = collection_of(&mut self.console.store, "lex").unwrap();
        crate::work::without_pause(crate::rdb::dump_collection(set.view())).unwrap()
    }

    /// An argument of `APPLYEDITS` that appends as many items as a collection has.
    fn change(&self, replaces: bool, time: u64) -> Vec<u8> {
        let (kind, mut edits) = (CollectionKind::List, Vec::new());
        (0..self.size)
            .for_each(|n| CollectionEdit::Put(Element::plain(format!("{n:20}").as_bytes())).write(kind, &mut edits));
        MirroredChange { kind, replaces, version: Hlc::at(time), expires_at: u64::MAX / 4, edits: &edits }.to_bytes()
    }

    /// A store with the same collections, in the same versions as every other one.
    fn store(&mut self) -> Store {
        let mut store = Console::new().store;
        for name in KEYS.split(' ') {
            if let Some(collection) = collection_of(&mut self.console.store, name) {
                store.install(&key(name), CollectionDraft::new(collection), 0, 1).unwrap();
            }
        }
        ["a", "b"].map(key).iter().for_each(|key| _ = store.set(store.locate(key), key, &[key[3]; 600], 0, 1));
        store
    }

    /// Runs a line in slices, checks its outcome, and returns how long its steps were.
    fn steps_of(&mut self, line: &str) -> LongestSteps {
        let (words, now, mut steps) = (self.words(line), self.console.now, LongestSteps::default());
        let (args, [mut primary, mut replica, mut plain]) =
            (words.iter().map(Vec::as_slice).collect::<Vec<_>>(), [(); 3].map(|()| self.store()));
        let (spec, shard) = (resolve(&args).unwrap(), primary.keyspace().shard(primary.locate(&key(""))));
        primary.set_role(shard, ShardRole::Open);
        while steps.of(0, || spec.is_prepared(&args, &mut primary, now, Some(ReplyLines::ENCODER))) == Some(false) {
            while steps.of(1, || primary.step_prepared(now)) {}
        }
        // Replicas and logs take the reply to a write in one piece.
        let reply = match spec.flags.contains(Flags::WRITE) {
            true => steps.of(2, || run(&mut primary, now, &words, &mut LongestSteps::default())),
            false => run(&mut primary, now, &words, &mut steps),
        };
        let (changes, mut rehearsal) = (primary.recorder().untaken_changes(shard), ChangeRehearsal::default());
        while !steps.of(4, || replica.rehearse(&mut rehearsal, changes, 500)) {}
        replica.offer_rehearsal(rehearsal);
        steps.of(4, || replica.replay(shard, changes, None).unwrap());
        while steps.of(5, || replica.entries_mut().remove_stale_names(100)) {}

        assert!(!reply.starts_with(b"-"), "{line}: {}", reply.escape_ascii());
        if self.size == SIZES[0] {
            let is_random = line.contains("RAND") || line.starts_with("SPOP");
            let expected = run(&mut plain, now, &words, &mut LongestSteps::default());
            assert!(is_random || reply == expected, "{line}: another reply than in one piece");
            for name in KEYS.split(' ') {
                let [ours, theirs, expected] =
                    [&mut primary, &mut replica, &mut plain].map(|it| collection_of(it, name));
                let [ours, theirs, expected] = [&ours, &theirs, &expected].map(|it| it.as_ref().map(Collection::view));
                // The others share all their nodes.
                if line.contains(&format!(":{name}")) {
                    assert!(ours == theirs && (is_random || ours == expected), "{line}: the key {name} differs");
                }
                // A mirrored list has the version of its source.
                if line.starts_with(&format!("APPLYEDITS :{name} ")) {
                    let meta =
                        |store: &mut Store| store.describe(store.locate(&key(name)), &key(name), now).unwrap().meta;
                    assert_eq!(meta(&mut primary), meta(&mut plain), "{line}");
                }
            }
        }
        steps
    }
}

/// Runs a command, and writes all of its reply.
fn run(store: &mut Store, now: u64, words: &[Vec<u8>], steps: &mut LongestSteps) -> Vec<u8> {
    let (args, mut text) = (&words.iter().map(Vec::as_slice).collect::<Vec<_>>(), Vec::new());
    let (function, mut out) = (resolve(args).unwrap().run.unwrap(), ReplyLines { text: &mut text, rest: None });
    steps.of(2, || function(&mut CommandContext { store, args, now, out: &mut out, aux: 0 }));
    if let Some(mut rest) = out.rest.take() {
        while steps.of(3, || rest.write_next(&mut out)) {}
    }
    text
}

/// The lines of which a step grows with the collections, by half a touch for each element or more. Deeper trees
/// account for an eighth.
fn growing(lines: &str) -> Vec<String> {
    let mut keys = SIZES.map(SetUpKeys::new);
    let judge = |line: &str| {
        let [small, large] = keys.each_mut().map(|keys| keys.steps_of(line).0);
        let stage = (0..STAGES.len()).find(|&stage| large[stage] > small[stage] * 9 / 8 + (SIZES[1] - SIZES[0]) / 2)?;
        Some(format!("{line}: a step of {} grows from {} to {} elements", STAGES[stage], small[stage], large[stage]))
    };
    lines.split("; ").filter_map(judge).collect()
}

#[test]
fn commands_on_keys_go_in_slices() {
    assert_eq!(growing(LINES[0]), [""; 0]);
}

#[test]
fn commands_on_hashes_go_in_slices() {
    assert_eq!(growing(LINES[1]), [""; 0]);
}

#[test]
fn commands_on_lists_and_sets_go_in_slices() {
    assert_eq!(growing(LINES[2]), [""; 0]);
}

#[test]
fn commands_on_sorted_sets_go_in_slices() {
    assert_eq!(growing(LINES[3]), [""; 0]);
}

#[test]
fn commands_on_positions_and_streams_go_in_slices() {
    assert_eq!(growing(LINES[4]), [""; 0]);
}

#[test]
fn commands_on_documents_go_in_slices() {
    assert_eq!(growing(LINES[6]), [""; 0]);
}

#[test]
fn commands_on_bloom_filters_go_in_slices() {
    assert_eq!(growing(LINES[5]), [""; 0]);
}

/// Runs a write of a string in slices, and then in one piece. Returns how many steps it took.
fn steps_towards_string(args: &[&[u8]], mut between_steps: impl FnMut(&mut Store)) -> usize {
    let (mut console, spec, mut steps) = (Console::new(), resolve(args).unwrap(), 0);
    let (store, now) = (&mut console.store, console.now);
    for (name, len) in [("a", 300_001), ("b", 200_000), ("c", 5)] {
        let value = Vec::from_iter((0..len).map(|at: usize| (at * len / 97) as u8));
        store.set(store.locate(&key(name)), &key(name), &value, 0, now).unwrap();
    }
    while spec.is_prepared(args, store, now, None) == Some(false) {
        while store.step_prepared(now) {
            // The further steps touch the pages of its record.
            steps += usize::from(store.is_computing(store.locate(&key("to"))));
            between_steps(store);
        }
    }
    let words = Vec::from_iter(args.iter().map(|arg| arg.to_vec()));
    let [sliced, plain] = [(); 2].map(|()| {
        let reply = run(store, now, &words, &mut LongestSteps::default());
        assert!(!store.waits_for_prepared(store.locate(&key("to"))), "the result is taken");
        (reply, store.peek(store.locate(&key("to")), &key("to"), now).unwrap().value.to_vec())
    });
    assert!(sliced == plain, "another result than in one piece");
    steps
}

#[test]
fn bitop_goes_in_slices_and_begins_again_if_a_source_changes() {
    let [to, a, b, c] = ["to", "a", "b", "c"].map(key);
    assert_eq!(steps_towards_string(&[b"BITOP", b"NOT", &to, &a], |_| {}), 18);
    for operation in ["AND", "OR", "XOR", "DIFF", "DIFF1", "ANDOR", "ONE"] {
        assert_eq!(steps_towards_string(&[b"BITOP", operation.as_bytes(), &to, &b, &a], |_| {}), 18);
        assert_eq!(steps_towards_string(&[b"BITOP", operation.as_bytes(), &to, &a, &c, &b, &c], |_| {}), 18);
    }
    let evict = |store: &mut Store| _ = store.delete(store.locate(&b), &b, 1);
    assert_eq!(steps_towards_string(&[b"BITOP", b"XOR", &to, &a, &b], evict), 1 + 18);
}

#[test]
fn a_compressed_string_is_restored_in_slices() {
    // Two literal bytes, and then repeats of 264 bytes.
    let (packed, len) = ([&b"\x01ab"[..], &b"\xe0\xff\x01".repeat(12_000)].concat(), 2 + 264 * 12_000u32);
    let lengths = [packed.len() as u32, len].map(|len| [&[0x80][..], &len.to_be_bytes()].concat()).concat();
    let mut payload = [&b"\0\xc3"[..], &lengths, &packed, b"\x06\0"].concat();
    payload.extend(crate::rdb::crc64(0, &payload).to_le_bytes());
    assert_eq!(steps_towards_string(&[b"RESTORE", &key("to"), b"0", &payload, b"REPLACE"], |_| {}), len as usize >> 16);
}

/// The keys of a pattern are not known before, so nobody can keep them from changing between two slices.
#[test]
fn the_judge_sees_that_sort_with_a_pattern_holds_its_core() {
    assert_eq!(growing("SORT_RO :l BY {t}*; SORT_RO :l GET {t}*").len(), 2);
}

#[test]
fn every_command_is_judged_or_has_its_reason_in_the_manual() {
    let is_run_by = |line: &str, name: &str| line.to_lowercase().starts_with(&format!("{} ", name.replace('|', " ")));
    let has_line =
        |name: &str| LINES.iter().flat_map(|all| all.split("; ")).any(|it| is_run_by(&format!("{it} "), name));
    let mut known = Vec::new();
    let manual = include_str!("../../../docs/TYPES.md").split_whitespace().collect::<Vec<_>>().join(" ");
    for (reason, names) in UNCOUNTED {
        assert!(manual.contains(reason), "docs/TYPES.md does not say: {reason}");
        known.extend(names.split(' '));
    }
    let has_to_do_with_keys = |spec: &&super::Spec| spec.run.is_some() || spec.complexity.contains("N keys");
    let unknown = SPECS
        .iter()
        .filter(|spec| has_to_do_with_keys(spec) && spec.group != "test")
        .map(|spec| spec.name)
        .filter(|name| !has_line(name) && !known.contains(name));
    assert_eq!(unknown.collect::<Vec<_>>(), [""; 0], "add a line to `LINES` for each");
}
