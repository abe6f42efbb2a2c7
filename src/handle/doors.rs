//! Sends the same request through every entrance: a client's socket, a foreign thread, application code on the
//! core that owns the key and on another core, and a cluster. The reply, the metrics and the effect of a panic
//! must always be the same.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;

use super::*;
use crate::fault::PANIC;

/// At least one call of each command that works on keys. `NUMBER`, `TEXT` and `ABSENT` are keys of one shard; the
/// first two have a value. A request panics at the argument `PANIC`; `PANICKING` is a key that begins with it.
const CALLS: [&str; 83] = [
    "GET NUMBER",
    "GET ABSENT",
    "GET PANICKING",
    "SET NUMBER v",
    "SET ABSENT v",
    "SET ABSENT PANIC",
    "SET NUMBER v NX",
    "SET NUMBER v NOSUCHOPTION",
    "DEL NUMBER",
    "DEL ABSENT",
    "DEL PANICKING",
    "DEL NUMBER ABSENT",
    "UNLINK TEXT",
    "EXISTS TEXT ABSENT",
    "TOUCH TEXT",
    "TYPE TEXT",
    "SETNX ABSENT v",
    "SETEX ABSENT 100 v",
    "SETEX ABSENT 0 v",
    "PSETEX ABSENT 100000 v",
    "GETSET TEXT v",
    "GETDEL TEXT",
    "GETEX TEXT PERSIST",
    "MGET TEXT ABSENT",
    "MSET TEXT a ABSENT b",
    "MSETNX TEXT a ABSENT b",
    "MSETEX 2 TEXT a ABSENT b EX 100",
    "DIGEST TEXT",
    "DELEX TEXT IFNE text",
    "DELIFEQ TEXT text",
    "APPEND TEXT v",
    "APPEND TEXT PANIC",
    "STRLEN TEXT",
    "STRLEN PANICKING",
    "GETRANGE TEXT 0 1",
    "SUBSTR TEXT 0 1",
    "SETRANGE TEXT 1 v",
    "INCR NUMBER",
    "INCR TEXT",
    "DECR NUMBER",
    "INCRBY NUMBER 7",
    "INCRBY NUMBER PANIC",
    "DECRBY NUMBER 7",
    "INCRBYFLOAT NUMBER 1.5",
    "INCREX NUMBER BYINT 2",
    "SETBIT TEXT 7 1",
    "GETBIT TEXT 7",
    "BITCOUNT TEXT",
    "BITPOS TEXT 1",
    "BITOP NOT ABSENT TEXT",
    "BITFIELD TEXT SET u8 0 1",
    "BITFIELD_RO TEXT GET u8 0",
    "LCS TEXT NUMBER",
    "DUMP TEXT",
    "RESTORE ABSENT 0 x",
    "RENAME TEXT ABSENT",
    "RENAME ABSENT TEXT",
    "RENAMENX TEXT NUMBER",
    "COPY TEXT ABSENT",
    "EXPIRE TEXT 100",
    "EXPIRE ABSENT 100",
    "EXPIRE TEXT 0",
    "PEXPIRE TEXT 100000",
    "EXPIREAT TEXT 9999999999",
    "PEXPIREAT TEXT 9999999999999",
    "TTL TEXT",
    "TTL ABSENT",
    "PTTL TEXT",
    "EXPIRETIME TEXT",
    "PEXPIRETIME TEXT",
    "PERSIST TEXT",
    "OBJECT ENCODING TEXT",
    "OBJECT ENCODING ABSENT",
    "OBJECT REFCOUNT TEXT",
    "OBJECT IDLETIME TEXT",
    "OBJECT FREQ ABSENT",
    "MEMORY USAGE TEXT",
    "MEMORY USAGE ABSENT",
    "GET NUMBER",
    "SET NUMBER 8",
    "INCR NUMBER",
    "DEL NUMBER",
    "EXISTS NUMBER",
];

/// How a request enters the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Door {
    /// A client, whose connection may be on any core.
    Socket,
    /// A foreign thread.
    Thread,
    /// Application code on this core.
    Core(usize),
    /// A foreign thread, using `GridKv::command`.
    Call,
}

/// The observable effects of a request.
#[derive(Debug, Default, PartialEq, Eq)]
struct Trace {
    /// A scalar reply, or the last element of an array.
    reply: String,
    /// Calls, refusals and failures of the command.
    fates: [u64; 3],
    /// Error replies by prefix.
    errors: Vec<(&'static str, u64)>,
    panics: u64,
    /// Reads that found their key, and reads that did not. Not compared if other nodes answer too.
    reads: [u64; 2],
}

fn keys_of(words: &str, core: usize, db: &GridKv) -> Vec<Vec<u8>> {
    let tag = (100..).map(|n| format!("{{{n}}}")).find(|tag| db.core_of(tag) == core).expect("each core owns keys");
    let word = |word: &str| match word {
        "NUMBER" | "TEXT" | "ABSENT" => format!("{tag}{word}").into_bytes(),
        "PANIC" => PANIC.to_vec(),
        "PANICKING" => [PANIC, tag.as_bytes()].concat(),
        word => word.as_bytes().to_vec(),
    };
    words.split(' ').map(word).collect()
}

/// A reply as text, in a form that all entrances share.
fn told(reply: Result<OwnedReply, Error>) -> String {
    match reply {
        Err(error) => format!("{error:?}"),
        Ok(reply) => match reply.status {
            ReplyStatus::Nil => "nil".into(),
            ReplyStatus::Done => "done".into(),
            ReplyStatus::Integer => reply.aux.to_string(),
            ReplyStatus::Error => format!("{:?}", Error::from_reply(&reply.bytes)),
            _ => String::from_utf8_lossy(&reply.bytes).into_owned(),
        },
    }
}

/// The same for a reply of `GridKv::command`.
fn told_typed(reply: Result<CommandReply, Error>) -> String {
    match reply {
        Err(error) => format!("{error:?}"),
        Ok(CommandReply::Nil) => "nil".into(),
        Ok(CommandReply::Status(_)) => "done".into(),
        Ok(CommandReply::Integer(number)) => number.to_string(),
        Ok(CommandReply::Value(value)) => String::from_utf8_lossy(&value).into_owned(),
        Ok(CommandReply::List(mut replies)) => replies.pop().map_or("nil".into(), |last| told_typed(Ok(last))),
    }
}

/// The same for a reply that a client reads.
fn read_reply(from: &mut impl BufRead) -> String {
    let mut line = String::new();
    from.read_line(&mut line).unwrap();
    let rest = line[1..].trim_end();
    match &line[..1] {
        "+" => "done".into(),
        "-" => format!("{:?}", Error::from_reply(rest.as_bytes())),
        "$" if rest != "-1" => {
            let mut bytes = vec![0; rest.parse::<usize>().unwrap() + 2];
            from.read_exact(&mut bytes).unwrap();
            String::from_utf8_lossy(&bytes[..bytes.len() - 2]).into_owned()
        }
        "*" if rest != "-1" => (0..rest.parse().unwrap()).map(|_| read_reply(from)).last().unwrap_or("nil".into()),
        ":" => rest.into(),
        _ => "nil".into(),
    }
}

/// Runs GET, SET and DEL with the handle's own methods, other commands with `run`. Works for both handles.
macro_rules! ask {
    ($handle:expr, $words:expr) => {{
        let (handle, words): (_, Vec<&[u8]>) = ($handle, $words.iter().map(Vec::as_slice).collect());
        let done = |status, aux| OwnedReply { status, aux, bytes: Bytes::new(), rest: None };
        let reply = match words[..] {
            [b"GET", key] => handle.get(key).await.map(|found| match found {
                Some(bytes) => OwnedReply { status: ReplyStatus::Value, aux: 0, bytes, rest: None },
                None => done(ReplyStatus::Nil, 0),
            }),
            [b"SET", key, value] => handle.set(key, value).await.map(|()| done(ReplyStatus::Done, 0)),
            [b"DEL", key] => handle.delete(key).await.map(|there| done(ReplyStatus::Integer, i64::from(there))),
            _ => {
                let first = command::resolve(&words).unwrap().keys(&words).next().unwrap();
                handle.run(words[first], &words).await
            }
        };
        told(reply)
    }};
}

struct Judge {
    db: GridKv,
    to: TcpStream,
    from: BufReader<TcpStream>,
}

impl Judge {
    fn new(db: &GridKv) -> Judge {
        let to = TcpStream::connect(db.resp_addr().unwrap()).unwrap();
        to.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        Judge { db: db.clone(), from: BufReader::new(to.try_clone().unwrap()), to }
    }

    fn ask(&mut self, words: Vec<Vec<u8>>, door: Door) -> String {
        match door {
            Door::Thread => block_on(async { ask!(&self.db, words) }),
            Door::Core(core) => {
                let asked = self.db.on_core(core, |handle| async move { ask!(&handle, words) });
                block_on(asked).unwrap_or_else(|error| format!("the task ended: {error:?}"))
            }
            Door::Call => told_typed(self.db.command(&words[0]).args(&words[1..]).wait()),
            Door::Socket => {
                self.to.write_all(&gridkv_net::resp::encode_command(&words)).unwrap();
                read_reply(&mut self.from)
            }
        }
    }

    /// Sends a call on keys of `core` and returns its effects.
    fn trace(&mut self, call: &str, core: usize, door: Door) -> Trace {
        for line in ["SET NUMBER 5", "SET TEXT text", "DEL ABSENT"] {
            self.ask(keys_of(line, core, &self.db), Door::Thread);
        }
        let words = keys_of(call, core, &self.db);
        let spec = command::resolve(&words.iter().map(Vec::as_slice).collect::<Vec<_>>()).unwrap();
        let count = |db: &GridKv| {
            let total = block_on(db.stats()).unwrap().total();
            let found = total.commands().find(|(found, _)| found.id == spec.id);
            let fates = found.map_or([0; 3], |(_, called)| [called.calls, called.rejected, called.failed]);
            (fates, total.errors().collect::<Vec<_>>(), total.panics, [total.store.hits, total.store.misses])
        };
        let before = count(&self.db);
        let reply = self.ask(words, door);
        let after = count(&self.db);
        let errors = after.1.iter().zip(before.1).map(|(after, before)| (after.0, after.1 - before.1));
        Trace {
            reply,
            fates: [0, 1, 2].map(|at| after.0[at] - before.0[at]),
            errors: errors.filter(|(_, count)| *count > 0).collect(),
            panics: after.2 - before.2,
            reads: [0, 1].map(|at| after.3[at] - before.3[at]),
        }
    }
}

fn builder() -> Builder {
    GridKv::builder().shards(32).unwrap().listen("127.0.0.1:0".parse().unwrap())
}

/// Compares each call with the first entrance and returns the differences.
fn differences(doors: &mut [(&str, Judge, usize, Door)], compare: impl Fn(Trace) -> Trace) -> Vec<String> {
    let mut found = Vec::new();
    for call in CALLS {
        let mut expected = None;
        for (name, judge, core, door) in doors.iter_mut() {
            let seen = compare(judge.trace(call, *core, *door));
            let expected = expected.get_or_insert_with(|| format!("{seen:?}"));
            if *expected != format!("{seen:?}") {
                found.push(format!("{call}\n   first: {expected}\n   {name}: {seen:?}"));
            }
        }
    }
    found
}

#[test]
fn every_command_on_keys_has_a_call() {
    let named = |call: &str| {
        let words: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
        command::resolve(&words).unwrap().id
    };
    // MOVE is missing because applications have only one database. Collections are refused by the leaderless
    // doors; `tests/library/handles.rs` and `tests/valkey/` have theirs.
    let missing: Vec<_> = command::all()
        .filter(|spec| spec.first_key != 0 && spec.run.is_some() && spec.name != "move" && !spec.shows_elements())
        .filter(|spec| !CALLS.iter().any(|call| named(call) == spec.id))
        .map(|spec| spec.name)
        .collect();
    assert!(missing.is_empty(), "no call of {missing:?}");
}

#[test]
fn a_request_is_the_same_through_every_door() {
    let one = builder().cores("1").unwrap().start().unwrap();
    let two = builder().cores("2").unwrap().start().unwrap();
    let mut doors = [
        ("socket, one core", Judge::new(&one), 0, Door::Socket),
        ("socket, core 0", Judge::new(&two), 0, Door::Socket),
        ("socket, core 1", Judge::new(&two), 1, Door::Socket),
        ("foreign thread", Judge::new(&two), 0, Door::Thread),
        ("any command", Judge::new(&two), 0, Door::Call),
        ("code on the owner", Judge::new(&two), 1, Door::Core(1)),
        ("code on the other core", Judge::new(&two), 1, Door::Core(0)),
    ];
    let found = differences(&mut doors, |trace| trace);
    assert!(found.is_empty(), "{} differences:\n{}", found.len(), found.join("\n"));
}

/// Two nodes with one core each; both hold every key.
fn pair() -> Vec<GridKv> {
    let any = "127.0.0.1:0".parse().unwrap();
    let builder = || builder().cores("1").unwrap().peer_listen(any).replicas(2, 2, 1);
    let first = builder().start().unwrap();
    let second = builder().seeds([first.peer_addr().unwrap().to_string()]).start().unwrap();
    let nodes = vec![first, second];
    let deadline = Instant::now() + Duration::from_secs(60);
    let is_whole = |db: &GridKv| {
        let view = block_on(db.cluster_status()).unwrap().expect("it is in a cluster");
        let holds_both = |placed: &crate::cluster::Placement| {
            placed.replicas.len() == 2
                && placed.replicas.iter().all(|replica| !replica.filling)
                && placed.joining.is_none()
        };
        view.map.placements.iter().all(holds_both) && view.alive.len() == 2
    };
    while !nodes.iter().all(is_whole) {
        assert!(Instant::now() < deadline, "two nodes hold every key both");
        std::thread::yield_now();
    }
    nodes
}

/// Other nodes take part: they read the store too, and a panic is counted where the command runs. GET, SET and DEL
/// run no code that could panic on purpose: they are messages to replicas.
#[test]
fn a_request_on_replicated_data_is_the_same_through_every_door() {
    let (one, nodes) = (builder().cores("1").unwrap().start().unwrap(), pair());
    let mut doors = [
        ("a node alone", Judge::new(&one), 0, Door::Socket),
        ("socket", Judge::new(&nodes[0]), 0, Door::Socket),
        ("socket of the other node", Judge::new(&nodes[1]), 0, Door::Socket),
        ("foreign thread", Judge::new(&nodes[0]), 0, Door::Thread),
        ("any command", Judge::new(&nodes[0]), 0, Door::Call),
        ("code on a core", Judge::new(&nodes[1]), 0, Door::Core(0)),
    ];
    let mut found = differences(&mut doors, |trace| Trace { reads: [0; 2], panics: 0, ..trace });
    let are_messages = ["GET PANICKING", "SET ABSENT PANIC", "DEL PANICKING"];
    found.retain(|difference| !are_messages.iter().any(|call| difference.starts_with(call)));
    assert!(found.is_empty(), "{} differences:\n{}", found.len(), found.join("\n"));
}

/// Methods for many keys, and methods for keys in place, count each key as a single request.
#[test]
fn groups_and_keys_in_place_are_counted_as_single_requests_are() {
    let db = builder().cores("2").unwrap().start().unwrap();
    let counted = || {
        let total = block_on(db.stats()).unwrap().total();
        let calls =
            |name: &str| total.commands().find(|(spec, _)| spec.name == name).map_or(0, |(_, called)| called.calls);
        [calls("get"), calls("set"), calls("del"), total.store.hits, total.store.misses, total.panics]
    };
    let of_core = |core| keys_of("NUMBER ABSENT PANICKING", core, &db);
    let changed = |work: &dyn Fn()| {
        let before = counted();
        work();
        let after = counted();
        std::array::from_fn::<_, 6, _>(|at| after[at] - before[at])
    };
    for owner in [0, 1] {
        let keys = of_core(owner);
        let (number, three) = (keys[0].clone(), keys.clone());
        let set = || block_on(async { drop(db.set_many(&[(&number, "5"), (&number, "6")]).await.unwrap()) });
        assert_eq!(changed(&set), [0, 2, 0, 0, 0, 0], "set_many");
        let get = || {
            let values = block_on(db.get_many(&three)).unwrap();
            assert_eq!(values.get(0), Some(&b"6"[..]));
            assert!(values.result(1).unwrap().is_none() && values.result(2).is_err());
        };
        assert_eq!(changed(&get), [3, 0, 0, 1, 1, 1], "get_many of a thread");
        for core in [0, 1] {
            let get = || {
                let keys = three.clone();
                let values =
                    block_on(db.on_core(core, |handle| async move { handle.get_many(&keys).await })).unwrap().unwrap();
                assert_eq!(values.get(0), Some(&b"6"[..]));
                assert!(values.result(1).unwrap().is_none() && values.result(2).is_err());
            };
            assert_eq!(changed(&get), [3, 0, 0, 1, 1, 1], "get_many on core {core} of keys of {owner}");
        }
        let in_place = || {
            let keys = three.clone();
            let work = db.on_core(owner, |handle| async move {
                handle.write(&keys[0], "7").unwrap();
                assert_eq!(handle.read(&keys[0], <[u8]>::len).unwrap(), Some(1));
                handle.read_many(&keys[..2], |_, _| {}).unwrap();
            });
            block_on(work).unwrap();
        };
        assert_eq!(changed(&in_place), [3, 1, 0, 2, 1, 0], "in place");
        let delete = || drop(block_on(db.delete_many(&three[..2])).unwrap());
        assert_eq!(changed(&delete), [0, 0, 2, 0, 0, 0], "delete_many");
    }
}

/// The slow log has a client's slow commands, whichever core runs them, also commands of a transaction.
#[test]
fn a_slow_command_is_noted_on_every_core() {
    let db = builder().cores("2").unwrap().start().unwrap();
    let mut judge = Judge::new(&db);
    let ask = |judge: &mut Judge, line: &str, core| judge.ask(keys_of(line, core, &db), Door::Socket);
    ask(&mut judge, "CONFIG SET slowlog-log-slower-than 0", 0);
    for (core, expected) in [(0, 2), (1, 2)] {
        ask(&mut judge, "SLOWLOG RESET", 0);
        ask(&mut judge, "APPEND TEXT v", core);
        for line in ["MULTI", "APPEND TEXT v", "EXEC"] {
            ask(&mut judge, line, core);
        }
        let deadline = Instant::now() + Duration::from_secs(60);
        loop {
            let noted = block_on(db.on_core(0, |handle| async move {
                let of = |core: &crate::cores::CoreRc| core.state.borrow().logs.slow.newest(100);
                crate::cores::gather::each_core(handle.core(), of).await.concat()
            }));
            let noted = noted.unwrap();
            let appends: Vec<_> = noted.iter().filter(|slow| slow.args[0].eq_ignore_ascii_case(b"append")).collect();
            if appends.len() == expected
                && appends.iter().all(|slow| slow.client_addr == judge.to.local_addr().unwrap().to_string())
            {
                break;
            }
            assert!(Instant::now() < deadline, "core {core}: {noted:?}");
        }
    }
}
